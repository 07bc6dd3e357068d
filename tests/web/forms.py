"""Tests that forms lose nothing: neither what was typed, nor a change that is newer than the form.

Usage: python3 forms.py http://127.0.0.1:7411 OPERATOR_TOKEN AXE_JS [SCREENSHOT_DIRECTORY]

The hub must start without accounts. Needs the prerequisites of browser.py.
"""

import http.server
import os
import re
import shutil
import socket
import socketserver
import struct
import sys
import threading
import time

from playwright.sync_api import expect, sync_playwright
from support import (
    DESKTOP,
    MailRelay,
    auditor,
    click,
    commander,
    expect_online,
    log_in,
    pick,
    serve,
)

HUB, OPERATOR_TOKEN = sys.argv[1:3]
command = commander(HUB, OPERATOR_TOKEN)
audit = auditor(*sys.argv[3:5])
CONFLICT = "Somebody else has changed the same setting"


class Site(http.server.BaseHTTPRequestHandler):
    def do_GET(self):
        if self.path == "/silent":
            time.sleep(3)
            return
        self.send_response(401)
        self.end_headers()
        self.wfile.write(b"Please log in")

    def log_message(self, *_):
        pass


class NameServer(socketserver.BaseRequestHandler):
    """Answers every question with the address 192.0.2.7."""

    def handle(self):
        query, sender = self.request
        question = query[12 : query.index(0, 12) + 5]
        answer = struct.pack("!HHHIH", 0xC00C, 1, 1, 60, 4) + socket.inet_aton("192.0.2.7")
        sender.sendto(query[:2] + struct.pack("!5H", 0x8180, 1, 1, 0, 0) + question + answer, self.client_address)


def visit(page, path):
    page.goto(f"{HUB}/{path}")
    expect_online(page)


def choose(page, label, value):
    page.get_by_role("combobox", name=label, exact=True).select_option(value)


def expect_outcome(page, text):
    expect(page.locator(".task").filter(has_text=text)).to_be_visible()


def policy_keeps_the_changes_of_others(page):
    def stored():
        return next((policy for policy in command("policies")["policies"] if policy["name"] == "ops"), None)

    command("policy", action="set", name="ops", channels="ops", steps=["person:ann"])
    visit(page, "?policy=ops")
    choose(page, "Repeat every", "600")
    command("policy", action="set", name="ops", steps=["person:ann", "5m=admins"])
    click(page, "Save policy")
    expect(page.get_by_role("link", name="New rotation")).to_be_visible()
    assert (stored()["repeat_s"], len(stored()["steps"])) == (600, 2)

    visit(page, "?policy=ops")
    choose(page, "Repeat every", "900")
    command("policy", action="set", name="ops", repeat="2m")
    click(page, "Save policy")
    expect_outcome(page, CONFLICT)
    audit(page, "conflict")
    assert stored()["repeat_s"] == 120

    command("policy", action="delete", name="ops")
    click(page, "Save policy")
    expect_outcome(page, "has been deleted")
    assert not stored()


def rotation_keeps_its_new_people_and_shows_its_warning(page):
    command("rotation", action="set", name="day", people=["ann"], tz="Europe/Berlin")
    visit(page, "?rotation=day")
    page.get_by_label("Time of the hand-over").fill("10:00")
    command("rotation", action="set", name="day", people=["ann", "bob"])
    click(page, "Save rotation")
    expect(page.locator("#warning")).to_contain_text("day")
    audit(page, "warning")
    [rotation] = command("rotations")["rotations"]
    assert (rotation["people"], rotation["from"], rotation["tz"]) == (["ann", "bob"], "Mon 10:00", "Europe/Berlin")


def contact_method_keeps_its_new_priority(page):
    visit(page, "?contacts")
    page.get_by_role("button", name="Edit http").click()
    page.get_by_label("Label").fill("Pager")
    command("contact", action="add", person="ann", target=PAGER, priority=5)
    click(page, "Save")
    expect(page.get_by_role("button", name="Edit Pager")).to_be_visible()
    assert command("contacts", person="ann")["contacts"][0]["priority"] == 5


def route_is_neither_reverted_nor_replaced(page):
    route = command("route", action="add", source="builds", target=PAGER)["route"]
    visit(page, "?admin=routes")
    click(page, "Edit")
    page.get_by_text("Highest only").click()
    command("route", action="set", route_id=route["id"], hours="8-22", tz="UTC")
    click(page, "Save")
    expect(page.get_by_role("button", name="New route")).to_be_visible()
    [edited] = command("routes")["routes"]
    assert (edited["priority"], edited["hours"]) == (5, "08:00-22:00"), edited

    click(page, "New route")
    pick(page, "Channel", "builds")
    page.get_by_role("radio", name="Webhook").check()
    page.get_by_label("URL").fill(PAGER)
    click(page, "Add route")
    expect_outcome(page, "already exists")
    assert command("routes")["routes"] == [edited]


def channel_settings_are_merged(page):
    command("create", channel="plans", keep="30d/4MiB", topic="Old")
    visit(page, "?channel=plans")
    page.get_by_role("textbox", name="Topic").fill("Mine")
    choose(page, "Period", "1year")
    command("create", channel="plans", keep="30d/1GiB", topic="Theirs")
    click(page, "Save topic")
    expect_outcome(page, CONFLICT)
    click(page, "Save history")
    expect_outcome(page, "Saved")
    [channel] = command("channels", match="plans")["channels"]
    assert (channel["topic"], channel["retention"]) == ("Theirs", "1year/1.0GiB"), channel


def provider_keeps_its_new_server(page):
    command("provider", action="set", kind="mail", url=f"smtp://{RELAYS[0]}?tls=none", **{"from": "old@example.org"})
    visit(page, "?admin=providers")
    click(page, "Edit or test")
    page.get_by_label("Send from").fill("new@example.org")
    page.get_by_label("Your address, for the test").fill("ann@example.org")
    command("provider", action="set", kind="mail", url=f"smtp://{RELAYS[1]}?tls=none")
    click(page, "Save and send a test")
    expect_outcome(page, "Accepted by")
    [provider] = command("providers")["providers"]
    assert provider["from"] == "new@example.org" and RELAYS[1] in provider["url"], provider


def deleted_rule_stays_deleted(page):
    command("allow", who="bob", subject="payroll", access="read")
    visit(page, "?admin=tokens")
    click(page.get_by_role("row").filter(has_text="payroll"), "Edit")
    choose(page, "May", "read-write")
    command("allow", who="bob", subject="payroll", access="default")
    click(page, "Save rule")
    expect_outcome(page, "has been deleted")


def canceled_message_is_not_scheduled_again(page):
    command("schedule", channel="plans", key="k", at="1h", data="tea")
    visit(page, "plans")
    click(page.locator(".scheduled"), "Edit")
    command("cancel", channel="plans", key="k")
    page.locator("textarea").first.fill("coffee")
    page.keyboard.press("Enter")
    expect(page.locator(".banner")).to_contain_text("Not saved")
    assert command("schedules")["schedules"] == []


def new_monitor(page, subject):
    visit(page, "?monitors")
    click(page, "New monitor")
    page.get_by_role("radio", name=subject).check()


def add_condition(page, field, words, limit):
    click(page, "Add a condition")
    row = page.locator(".condition").last
    choose(row, "Field", field)
    choose(row, "Comparison", words)
    row.get_by_label("Value").fill(limit)


def spec_of(channel):
    return command("monitors", match=channel)["monitors"][0]["spec"]


def single_reading_leads_to_conditions_in_words(page):
    command("publish", channel="pump", data='{"flow": "2,5 l/min", "errors": [], "seen": "2020-01-02T03:04:05Z"}')
    visit(page, "?preview#pump")
    expect(page.get_by_role("slider", name="Readings of pump")).to_have_attribute("aria-valuetext", re.compile("^2.5, "))
    audit(page, "chart-of-one-reading")
    page.get_by_role("link", name="Alert me when…").click()
    page.get_by_role("textbox", name="Value").fill("9")
    add_condition(page, "errors", "has a length above", "0")
    add_condition(page, "seen", "is older than", "26")
    expect(page.locator(".monitor-form")).to_contain_text("An age is a duration")
    page.get_by_role("textbox", name="Value").last.fill("26h")
    expect(page.locator(".verdicts .good")).to_contain_text(["flow is above 9", "errors has a length above 0"])
    expect(page.locator(".verdicts .bad")).to_contain_text("Alerts when seen is older than 26h")
    audit(page, "conditions")
    click(page, "Add monitor")
    expect(page.locator(".chart:visible .legend .limit")).to_have_count(1)
    assert spec_of("pump")["expect"] == ["flow <= 9", "length(errors) <= 0", "age(seen) < 26h"]


def saved_conditions_keep_their_spelling(page):
    conditions = ["age(seen) <= 90m", "length() != 0", "note not contains 'out of paper'", "state == not ready"]
    command("monitor", action="add", channel="printer", expect=conditions)
    visit(page, "?monitors=printer")
    click(page, "Edit")
    page.get_by_role("radio", name="A job").check()
    page.get_by_role("radio", name="A device").check()
    expect(page.locator(".condition")).to_have_count(4)
    page.get_by_role("textbox", name="Value").first.fill("2h")
    click(page, "Save")
    expect(page.locator(".monitor-form")).to_have_count(0)
    assert spec_of("printer")["expect"] == ["age(seen) <= 2h", *conditions[1:]]


def group_is_previewed_and_survives_a_change_of_kind(page):
    for room, temp in ("attic", 41), ("cellar", 35), ("hall", 20), ("study", 21):
        command("publish", channel=f"rooms.{room}", data=f'{{"temp": {temp}}}')
    new_monitor(page, "A job")
    page.get_by_role("textbox", name="Channel").fill("backups")
    page.get_by_label("Time of day").fill("02:30")
    page.get_by_role("radio", name="A group").check()
    pick(page, "Devices", "rooms.*")
    page.get_by_role("textbox", name="Value").fill("30")
    page.get_by_role("radio", name="An address").check()
    page.get_by_role("radio", name="A job").check()
    expect(page.get_by_role("textbox", name="Channel")).to_have_value("backups")
    expect(page.get_by_label("Time of day")).to_have_value("02:30")
    page.get_by_role("radio", name="A group").check()
    expect(page.get_by_role("textbox", name="Value")).to_have_value("30")
    expect(page.locator(".monitor-form")).to_contain_text("Of 4 devices, 2 would alert.")
    expect(page.locator(".verdicts .bad")).to_contain_text(["rooms.attic", "rooms.cellar"])
    audit(page, "preview-of-group")


def address_without_a_scheme_gets_advice(page):
    site = serve(Site)
    new_monitor(page, "An address")
    page.get_by_role("textbox", name="Address").fill(site)
    click(page, "Check now")
    expect_outcome(page, "Choose how to check this address.")
    audit(page, "address-without-scheme")
    click(page, "A website: http://")
    page.get_by_role("textbox", name="Address").fill(f"http://{site}/silent")
    choose(page, "Timeout", "1")
    click(page, "Check now")
    expect(page.locator(".monitor-form")).to_contain_text("no answer within 1 second")
    page.get_by_role("textbox", name="Address").fill(f"http://{site}")
    choose(page, "Timeout", "60")
    add_condition(page, "status", "is not", "2xx, 401")
    add_condition(page, "body", "contains", "<b>Error")
    click(page, "Check now")
    expect(page.locator(".verdicts .good")).to_contain_text(["HTTP status is not 2xx or 401", "response text contains <b>Error"])
    audit(page, "check-of-site")
    click(page, "Add monitor")
    row = page.locator(".monitor[open]")
    click(row, "Edit")
    expect(row.get_by_label("Timeout")).to_have_value("60")


def dns_record_is_checked(page):
    server = socketserver.UDPServer(("127.0.0.1", 0), NameServer)
    threading.Thread(target=server.serve_forever, daemon=True).start()
    new_monitor(page, "An address")
    page.get_by_role("textbox", name="Address").fill(f"dns://127.0.0.1:{server.server_address[1]}/example.org")
    add_condition(page, "answers", "does not contain", "192.0.2.7")
    click(page, "Check now")
    expect(page.locator(".monitor-form")).to_contain_text("Answers: 192.0.2.7")
    audit(page, "check-of-dns")
    click(page, "Add monitor")
    expect(page.locator(".monitor[open] .verdicts")).to_contain_text("the list of answers does not contain 192.0.2.7")
    assert spec_of("dns.example-org")["expect"] == ["answers contains 192.0.2.7"]


def monitor_keeps_its_new_condition(page):
    def stored():
        return command("monitors", match="freezer")["monitors"]

    command("monitor", action="add", channel="freezer", expect="temp < -15")
    visit(page, "?monitors=freezer")
    click(page, "Edit")
    choose(page, "Priority", "5")
    command("monitor", action="add", channel="freezer", warn="battery > 15")
    click(page, "Save")
    expect(page.locator(".monitor-form")).to_have_count(0)
    assert (stored()[0]["priority"], len(stored()[0]["conditions"])) == (5, 2), stored()


def deleted_monitor_stays_deleted(page):
    command("monitor", action="add", channel="nightly", every="1d")
    for path in "?monitors", "?monitors=nightly":
        visit(page, path)
        if path == "?monitors":
            page.locator(".monitor").filter(has_text="nightly").locator("summary").click()
        click(page, "Edit")
        choose(page, "Priority", "5")
        command("monitor", action="delete", channel="nightly")
        if path == "?monitors":
            expect(page.get_by_text("1 monitor", exact=True)).to_be_visible()
        click(page, "Save")
        expect_outcome(page, "has been deleted since you opened the form")
        assert command("monitor", action="add", channel="nightly", every="1d")["created"]


def unmuting_restores_the_level(page):
    visit(page, "plans")
    level = page.locator("#conversation-level select")
    level.select_option("all")
    page.locator("textarea").first.fill("/mute")
    page.keyboard.press("Enter")
    expect(level).to_have_value("muted")
    visit(page, "plans")
    expect(level).to_have_value("muted")
    page.locator("textarea").first.fill("/mute")
    page.keyboard.press("Enter")
    expect(level).to_have_value("all")
    visit(page, "plans")
    expect(level).to_have_value("all")


def errors_need_no_knowledge_of_commands(page):
    visit(page, "?admin=people")
    click(page, "Add a person")
    page.get_by_role("textbox", name="User name").fill("Bob")
    page.locator("form.opened").get_by_label("Password").fill("correct-horse")
    click(page, "Add person")
    expect_outcome(page, "choose another name, or change that account")

    visit(page, "?channel=plans")
    page.get_by_role("textbox", name="Topic").fill("é" * 515)
    click(page, "Save topic")
    expect_outcome(page, "is too long by 3 characters")


# It accepts connections and never answers, so no delivery fails while the test runs.
listener = socket.create_server(("127.0.0.1", 0))
PAGER = f"http://127.0.0.1:{listener.getsockname()[1]}/pager"
RELAYS = serve(MailRelay), serve(MailRelay)
for name in "ann", "bob":
    command("account", action="add", name=name, role="admin", password="correct-horse")
    command("contact", action="add", person=name, target=PAGER)
expect.set_options(timeout=30_000)
with sync_playwright() as playwright:
    browser = playwright.chromium.launch(executable_path=os.environ.get("CHROMIUM") or shutil.which("chromium"), args=["--no-sandbox"])
    page = browser.new_page(viewport=DESKTOP, timezone_id="America/New_York")
    log_in(page, HUB, "ann")
    for step in (
        policy_keeps_the_changes_of_others,
        rotation_keeps_its_new_people_and_shows_its_warning,
        contact_method_keeps_its_new_priority,
        route_is_neither_reverted_nor_replaced,
        channel_settings_are_merged,
        provider_keeps_its_new_server,
        deleted_rule_stays_deleted,
        monitor_keeps_its_new_condition,
        deleted_monitor_stays_deleted,
        unmuting_restores_the_level,
        errors_need_no_knowledge_of_commands,
        canceled_message_is_not_scheduled_again,
        single_reading_leads_to_conditions_in_words,
        saved_conditions_keep_their_spelling,
        group_is_previewed_and_survives_a_change_of_kind,
        address_without_a_scheme_gets_advice,
        dns_record_is_checked,
    ):
        step(page)
        print("ok", step.__name__)
