"""Tests the web client's list of monitors, their dependencies and their public names.

Usage: python3 monitors.py http://127.0.0.1:7411 OPERATOR_TOKEN PATH_OF_AXE_MIN_JS [SCREENSHOT_DIRECTORY]

The hub must start without accounts. The prerequisites are those of browser.py.
"""

import http.server
import os
import re
import shutil
import sys
import urllib.request

from playwright.sync_api import expect, sync_playwright
from support import PHONE, auditor, click, commander, log_in, pick, serve

HUB, OPERATOR_TOKEN = sys.argv[1:3]
command, audit = commander(HUB, OPERATOR_TOKEN), auditor(*sys.argv[3:])
LAPTOP = {"width": 1366, "height": 768}


class Receiver(http.server.BaseHTTPRequestHandler):
    def do_POST(self):
        self.rfile.read(int(self.headers["Content-Length"]))
        self.send_response(204)
        self.end_headers()

    def do_GET(self):
        """Hangs up without an answer."""

    def log_message(self, *_):
        pass


def add_job(channel, status=0, **options):
    url = command("monitor", action="add", channel=channel, every="1d", **options)["ping_url"]
    urllib.request.urlopen(f"{HUB}/v1/{url.partition('/v1/')[2]}/{status}").close()


def spec_of(channel):
    return command("monitors", match=channel)["monitors"][0]["spec"]


def row_of(page, channel):
    return page.locator(".monitor").filter(has=page.locator(".name").get_by_text(channel, exact=True))


def save(page):
    click(page, "Save")
    expect(page.locator(".monitor-form")).to_have_count(0)


def thirty_fit_with_the_cause_on_top(page):
    # The hub holds an alert only for a cause that pages somebody.
    command("route", action="add", source="net.router", target=f"http://{receiver}/hook")
    add_job("net.router", 1)
    add_job("apps.wiki", 1, needs="net.router")
    add_job("mail", 1)
    command("silence", channel="apps.shop", **{"for": "1h"})
    add_job("apps.shop", 1)
    for number in range(26):
        add_job(f"{['apps', 'backups', 'home', 'net', 'web'][number % 5]}.job{number}")

    # The banner of a page would take the room of two rows.
    for alert in command("alerts")["alerts"]:
        command("alert", action="ack", channel=alert["channel"], key=alert["key"])

    log_in(page, f"{HUB}/?monitors", "ann")
    expect(page.locator(".monitor-group h2")).to_have_text(["Faults", "apps", "backups", "home", "net", "web"])
    expect(page.locator(".monitor-group").first.locator(".name")).to_have_text(["net.router", "apps.wiki", "mail"])
    expect(row_of(page, "apps.wiki")).to_contain_text("held by net.router")
    expect(row_of(page, "apps.shop")).to_contain_text("Maintenance")
    expect(row_of(page, "web.job4")).to_contain_text("100 %")
    expect(row_of(page, "mail").get_by_role("img", name="Failed for")).to_be_visible()
    expect(page.locator(".monitor").nth(29)).to_be_in_viewport(ratio=1)
    expect(page.get_by_role("link", name="Status page")).to_have_count(0)
    audit(page, "monitors")


def details_show_uptime_and_dependencies(page):
    page.get_by_role("link", name="24 hours").click()
    row = row_of(page, "apps.wiki")
    row.locator("summary").click()
    expect(row).to_contain_text(re.compile("0.00 % in the last (24 h|1 d)"))
    audit(page, "held-monitor")
    row.get_by_role("link", name="net.router").first.click()
    expect(page.locator(".line", has_text="Needed by").get_by_role("link")).to_have_text(["apps.wiki"])


def probe_without_an_answer_claims_none(page):
    command("monitor", action="add", channel="web.gone", probe=f"http://{receiver}/", **{"for": "0s"})
    page.goto(f"{HUB}/?monitors=web.gone")
    expect(page.get_by_role("link", name="View alert")).to_be_visible()
    command("alert", action="resolve", channel="web.gone", key="probe")
    page.reload()
    expect(page.locator(".monitor")).to_contain_text("No good answer yet")
    expect(page.locator(".monitor")).not_to_contain_text("Last ")

    # An address that stays the same needs no check before the form is saved.
    click(page, "Edit")
    pick(page, "Needs", "net.router")
    save(page)
    assert spec_of("web.gone")["needs"] == ["net.router"], spec_of("web.gone")


def form_sends_only_what_has_changed(page):
    add_job("#lan/switch")
    page.goto(f"{HUB}/?monitors=mail")
    click(page, "Edit")
    pick(page, "Needs", "net.router")
    pick(page, "Needs", "lan/switch")
    page.get_by_role("textbox", name="Public name").fill("<b>Mail</b>")
    page.get_by_role("textbox", name="Public note").fill("Back at noon")
    audit(page, "monitor-needs")
    save(page)
    assert spec_of("mail")["needs"] == ["net.router", "#lan/switch"], spec_of("mail")
    expect(page.get_by_role("link", name="<b>Mail</b>")).to_have_attribute("href", "/v1/status")

    click(page, "Edit")
    command("monitor", action="add", channel="mail", note="Back at one")
    click(page, "Remove net.router")
    save(page)
    assert (spec_of("mail")["needs"], spec_of("mail")["note"]) == (["#lan/switch"], "Back at one"), spec_of("mail")


def status_page_is_linked_while_a_monitor_is_public(page):
    page.goto(f"{HUB}/?monitors")
    with page.expect_popup() as popup:
        page.get_by_role("link", name="Status page").click()
    expect(popup.value.get_by_role("heading", name="<b>Mail</b>")).to_be_visible()
    popup.value.close()

    row_of(page, "mail").locator("summary").click()
    click(page, "Edit")
    page.get_by_role("textbox", name="Public name").fill("")
    click(page, "Remove lan/switch")
    save(page)
    assert not {"needs", "public", "note"} & spec_of("mail").keys(), spec_of("mail")
    expect(page.get_by_role("link", name="Status page")).to_have_count(0)


def long_list_is_narrowed_down(page):
    for number in range(20):
        add_job(f"lab.job{number}")
    page.set_viewport_size(PHONE)
    page.get_by_role("searchbox", name="Find a monitor").fill("LAB.job1")
    expect(page.locator(".monitor")).to_have_count(11)
    assert page.locator("#delivery .page").evaluate("page => page.scrollWidth <= page.clientWidth")


def member_chooses_needs_but_no_public_name(_):
    page = browser.new_page()
    log_in(page, f"{HUB}/?monitors", "bob")
    click(page, "New monitor")
    page.get_by_role("textbox", name="Channel").fill("laptop")
    pick(page, "Needs", "net.router")
    expect(page.get_by_role("textbox", name="Public name")).to_have_count(0)
    click(page, "Add monitor")
    expect(page.locator(".monitor[open]").get_by_role("link", name="net.router")).to_be_visible()


receiver = serve(Receiver)
command("account", action="add", name="ann", role="admin", password="correct-horse")
command("account", action="add", name="bob", role="member", password="correct-horse")
expect.set_options(timeout=30_000)
with sync_playwright() as playwright:
    browser = playwright.chromium.launch(executable_path=os.environ.get("CHROMIUM") or shutil.which("chromium"), args=["--no-sandbox"])
    context = browser.new_context(viewport=LAPTOP)
    errors = []
    context.on("weberror", lambda error: errors.append(error.error))
    page = context.new_page()
    for step in (
        thirty_fit_with_the_cause_on_top,
        details_show_uptime_and_dependencies,
        probe_without_an_answer_claims_none,
        form_sends_only_what_has_changed,
        status_page_is_linked_while_a_monitor_is_public,
        long_list_is_narrowed_down,
        member_chooses_needs_but_no_public_name,
    ):
        step(page)
        assert not errors, errors
        print("ok", step.__name__)
