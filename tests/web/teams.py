"""Tests the web client of a hub that two teams share, and checks each view with axe-core.

Usage: python3 teams.py http://127.0.0.1:7411 OPERATOR_TOKEN PATH_OF_AXE_MIN_JS [SCREENSHOT_DIRECTORY]

The hub must start without accounts. The prerequisites are those of browser.py.
"""

import datetime
import http.server
import os
import re
import shutil
import sys

from playwright.sync_api import expect, sync_playwright
from support import DESKTOP, PHONE, auditor, click, commander, expect_online, go_to, log_in, pick, serve

HUB, OPERATOR_TOKEN = sys.argv[1:3]
command, audit = commander(HUB, OPERATOR_TOKEN), auditor(*sys.argv[3:])


class Receiver(http.server.BaseHTTPRequestHandler):
    def do_POST(self):
        self.rfile.read(int(self.headers["Content-Length"]))
        self.send_response(202)
        self.end_headers()

    def log_message(self, *_):
        pass


def region(page, name):
    return page.get_by_role("region", name=name, exact=True)


def open_keys():
    return {alert["key"] for alert in command("alerts")["alerts"] if alert["state"] == "open"}


def expect_to_fit_phone(page):
    page.set_viewport_size(PHONE)
    assert page.locator("#delivery .page").evaluate("(page) => page.scrollWidth <= page.clientWidth")
    page.set_viewport_size(DESKTOP)


def bulk_action_takes_own_alerts_within_filter(page):
    for channel, key, priority in (("shop", "cart", "3"), ("shop", "disk1", "4"), ("shop", "disk2", "4"), ("db", "disk3", "5")):
        command("alert", action="open", channel=channel, key=key, text=f"{key} is full", priority=priority)
    log_in(page, f"{HUB}/?alerts", "ann")
    titles = page.locator(".record .title a")
    expect(titles).to_have_text([f"{key} is full" for key in ("disk2", "disk1", "cart", "disk3")])
    expect(page.locator(".page-links a", has_text="Alerts")).to_contain_text("3 open alerts")
    audit(page, "two-teams")
    expect_to_fit_phone(page)

    # An alert that the filter hides stays open, although it is selected.
    page.get_by_label("Select all of yours").check()
    page.get_by_label("Filter the alerts").fill("disk")
    expect(titles).to_have_count(3)
    click(page, "Acknowledge 2")
    expect(page.locator("#outcome")).to_contain_text("Still open: 1 of yours and 1 of other people's.")
    assert open_keys() == {"cart", "disk3"}


def outsider_acknowledges_with_note(page):
    region(page, "Other people's alerts").get_by_role("link", name="disk3 is full").click()
    expect(page.locator(".record")).to_contain_text("This alert is not yours.")
    note = page.get_by_label("Note", exact=True)
    note.fill("Bob is on a <b>plane</b>")
    click(page.locator(".record"), "Acknowledge")
    expect(page.locator("#outcome")).to_contain_text("whoever it was paging is told")
    expect(note).to_have_value("")
    note.fill("Deleted old logs")
    note.press("Enter")
    story = "Opened by.*Acknowledged by ann.*Note from annBob is on a <b>plane</b>.*Note from annDeleted old logs"
    expect(page.locator(".timeline")).to_contain_text(re.compile(story))
    audit(page, "notes")


def admin_adds_and_removes_recurring_silence(page):
    go_to(page, "Alerts")
    click(page, "New")
    pick(page, "Channel", "db")
    page.get_by_role("radio", name="Every week").check()
    page.get_by_label("Time zone").select_option("Asia/Tokyo")
    audit(page, "recurring-silence")
    click(page, "Silence")
    row = page.locator(".record", has_text="Every week")
    expect(row).to_contain_text("Sun 02:00 to 04:00 (Asia/Tokyo)")
    click(row, "Remove")
    expect(row).to_have_count(0)


def report_counts_by_policy_and_keeps_period_in_url(page):
    page.get_by_role("link", name="Report").click()
    shop = region(page, "Policy shop")
    expect(shop.locator(".figures")).to_contain_text(re.compile("^Alerts3.*of 2 alerts"))
    expect(shop.get_by_role("figure").get_by_role("listitem")).to_have_count(30)
    expect(shop.get_by_role("table", name="Noisiest alerts")).to_contain_text("cart is full")
    expect(region(page, "Policy db").locator(".figures")).to_contain_text("Alerts1")
    audit(page, "report")
    expect_to_fit_phone(page)

    period = page.get_by_label("Period")
    [month] = period.select_option(index=5)
    click(page, "Show")
    expect(page).to_have_url(f"{HUB}/?alerts&report&month={month}")
    page.reload()
    expect_online(page)
    expect(period).to_have_value(month)
    expect(page.get_by_text("There were no alerts in this period.")).to_be_visible()


def preview_waits_for_quiet_hours(page):
    now = datetime.datetime.now(datetime.timezone.utc)
    hours = "-".join(f"{now + datetime.timedelta(hours=offset):%H:%M}" for offset in (2, 4))
    command("contact", action="add", person="dave", target=f"http://{receiver}/dave", hours=hours, tz="UTC")
    command("policy", action="set", name="docs", channels="docs", steps=["person:dave", "10m=person:bob"])
    page.goto(f"{HUB}/?policy=docs")
    expect_online(page)
    page.get_by_label("Priority of the alert").select_option("3")
    expect(region(page, "Preview")).to_contain_text(re.compile("daveWaits for quiet hours to end.*later2bob"))
    audit(page, "waiting-step")

    page.get_by_role("radio", name="High and above").check()
    click(page, "Save policy")
    expect(page.locator(".task .problem")).to_contain_text(re.compile("alerts in docs .*follow policy default"))


def giving_shift_away_warns_of_missing_backup(page):
    command("rotation", action="set", name="shop", people=["ann", "bob"], every="1w")
    command("policy", action="set", name="shop", channels="shop", steps=["rotation:shop", "10m=rotation:shop+1"])
    go_to(page, "On call")
    click(page, "Take a shift")
    form = region(page, "Take a shift")
    form.get_by_label("Shift", exact=True).select_option(index=0)
    form.get_by_label("Taken by").select_option("bob")
    expect(form).to_contain_text(re.compile("bob will be on call from .*nobody is left to back up bob.*shop", re.S))
    click(form, "Hand over this shift")
    expect(form.locator(".problem")).to_contain_text("nobody is left to back up bob")
    audit(page, "no-backup")


receiver = serve(Receiver)
for name, role in (("ann", "admin"), ("bob", "member"), ("dave", "member")):
    command("account", action="add", name=name, role=role, password="correct-horse")
for name, policy in (("ann", "shop"), ("bob", "db")):
    command("contact", action="add", person=name, target=f"http://{receiver}/{name}")
    command("policy", action="set", name=policy, channels=policy, steps=[f"person:{name}"])

expect.set_options(timeout=30_000)
with sync_playwright() as playwright:
    browser = playwright.chromium.launch(executable_path=os.environ.get("CHROMIUM") or shutil.which("chromium"), args=["--no-sandbox"])
    context = browser.new_context(viewport=DESKTOP, timezone_id="America/New_York")
    errors = []
    context.on("weberror", lambda error: errors.append(error.error))
    page = context.new_page()
    for step in (
        bulk_action_takes_own_alerts_within_filter,
        outsider_acknowledges_with_note,
        admin_adds_and_removes_recurring_silence,
        report_counts_by_policy_and_keeps_period_in_url,
        preview_waits_for_quiet_hours,
        giving_shift_away_warns_of_missing_backup,
    ):
        step(page)
        assert not errors, errors
        print("ok", step.__name__)
