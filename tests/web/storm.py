"""Tests that the web client shows only what it knows: to a visitor, offline, and in a storm of alerts.

Usage: python3 storm.py http://127.0.0.1:7411 OPERATOR_TOKEN PATH_OF_AXE_MIN_JS [SCREENSHOT_DIRECTORY]

The hub must start without accounts. The prerequisites are those of browser.py.
"""

import http.server
import os
import shutil
import sys

from playwright.sync_api import expect, sync_playwright
from support import DESKTOP, auditor, click, commander, serve

HUB, OPERATOR_TOKEN = sys.argv[1:3]
command, audit = commander(HUB, OPERATOR_TOKEN), auditor(*sys.argv[3:])
# More than one reply of the hub holds.
WARNINGS = 1020


class Receiver(http.server.BaseHTTPRequestHandler):
    def do_POST(self):
        self.rfile.read(int(self.headers["Content-Length"]))
        self.send_response(202)
        self.end_headers()

    def log_message(self, *_):
        pass


def open_alert(channel, key, text, priority="4"):
    return command("alert", action="open", channel=channel, key=key, text=text, priority=priority)["alert"]["id"]


def log_in_from_bar(page, name):
    click(page, "Log in")
    page.locator("#name").fill(name)
    page.locator("#password").fill("correct-horse")
    click(page, "Log in")
    expect(page.locator(".app")).to_be_visible()
    expect(page.locator("#visitor")).to_be_hidden()


def visitor_logs_in_and_returns_to_the_link(page):
    alert = open_alert("ops", "disk", "disk full")
    page.goto(f"{HUB}/?alerts")
    expect(page.get_by_text("Nothing is unresolved in the channels that you can read")).to_be_visible()
    audit(page, "visitor")
    page.goto(f"{HUB}/?alerts={alert}")
    expect(page.get_by_text("Log in to see this alert.")).to_be_visible()
    log_in_from_bar(page, "ann")
    expect(page.locator(".record .title")).to_contain_text("disk full")


def banner_sends_the_typed_note(page):
    note = page.get_by_label("Note", exact=True)
    note.fill("Deleting old logs")
    click(page.locator("#paged"), "Acknowledge")
    expect(page.locator(".timeline")).to_contain_text("Deleting old logs")
    expect(note).to_have_value("")


def show_fetches_the_same_period_again(page):
    page.goto(f"{HUB}/?alerts&report")
    figure = page.get_by_role("region", name="Policy ops").locator(".figures .lead").first
    expect(figure).to_have_text("1")
    open_alert("ops", "fan", "fan stopped")
    click(page, "Show")
    expect(figure).to_have_text("2")


def all_is_clear_only_while_connected(page):
    for alert in command("alerts")["alerts"]:
        command("alert", action="resolve", channel=alert["channel"], alert_id=alert["id"])
    other = page.context.new_page()
    sockets = []

    def pass_first(socket):
        sockets.append(socket)
        if len(sockets) == 1:
            socket.connect_to_server()

    other.route_web_socket("**/v1/connect", pass_first)
    other.goto(f"{HUB}/?alerts")
    expect(other.get_by_text("All clear")).to_be_visible()
    sockets[0].close()
    expect(other.get_by_text("The alerts are unknown")).to_be_visible()
    audit(other, "offline")
    other.close()


def member_is_not_told_all_clear(page):
    other = page.context.browser.new_page()
    other.goto(f"{HUB}/?alerts")
    log_in_from_bar(other, "bob")
    expect(other.get_by_text("Nothing is unresolved in the channels that you can read")).to_be_visible()
    other.close()


def storm_hides_nothing(page):
    page.goto("about:blank")
    open_alert("ops", "smoke", "Smoke in the server room", "5")
    for number in range(WARNINGS):
        open_alert("meters", f"m{number}", f"battery of unit{number}x is low", "2")
    page.goto(f"{HUB}/?alerts")
    titles = page.locator(".record .title a")
    expect(titles.first).to_have_text("Smoke in the server room")
    expect(page.locator(".page-links a", has_text="Alerts")).to_contain_text(f"{WARNINGS + 1:,} open alerts")
    expect(page.locator("#paged")).to_contain_text(f"and {WARNINGS:,} more alerts")
    for shown in (50, 100, 150):
        click(page, f"{WARNINGS + 1 - shown:,} more")
    expect(titles).to_have_count(200)

    page.get_by_label("Filter the alerts").fill("unit0x")
    expect(titles).to_have_text(["battery of unit0x is low"])
    page.get_by_label("Filter the alerts").fill("")
    expect(titles.first).to_have_text("Smoke in the server room")


def bulk_action_ends_the_storm(page):
    page.reload()
    page.get_by_label("Select all").check()
    button = page.get_by_role("button", name=f"Acknowledge {WARNINGS + 1:,}")
    expect(button).to_be_visible()
    audit(page, "storm")
    button.click()
    expect(page.locator("#outcome")).to_contain_text("Working")
    expect(page.locator("#outcome")).to_contain_text(f"You acknowledged {WARNINGS + 1:,} alerts.", timeout=240_000)
    assert command("alerts", state="open")["total"] == 0


for name, role in (("ann", "admin"), ("bob", "member")):
    command("account", action="add", name=name, role=role, password="correct-horse")
command("allow", who="everyone", subject="status", access="read")
command("publish", channel="status", data="all systems are up")
# Otherwise, the hub would add alerts of its own.
command("contact", action="add", person="ann", target=f"http://{serve(Receiver)}/ann")
command("policy", action="set", name="ops", channels="ops,meters", steps=["person:ann"])

expect.set_options(timeout=30_000)
with sync_playwright() as playwright:
    browser = playwright.chromium.launch(executable_path=os.environ.get("CHROMIUM") or shutil.which("chromium"), args=["--no-sandbox"])
    context = browser.new_context(viewport=DESKTOP, locale="en-US")
    errors = []
    context.on("weberror", lambda error: errors.append(error.error))
    page = context.new_page()
    for step in (
        visitor_logs_in_and_returns_to_the_link,
        banner_sends_the_typed_note,
        show_fetches_the_same_period_again,
        all_is_clear_only_while_connected,
        member_is_not_told_all_clear,
        storm_hides_nothing,
        bulk_action_ends_the_storm,
    ):
        step(page)
        assert not errors, errors
        print("ok", step.__name__)
