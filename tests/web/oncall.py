"""Follows a team from its first rotation to an acknowledged page, and checks each view with axe-core.

Usage: python3 oncall.py PATH_OF_AXE_MIN_JS [SCREENSHOT_DIRECTORY]

The script stands in for a mail relay, Twilio and Pushover. It prints the options with which the hub must start, and then
reads the hub's URL and operator token from one line of its input. The prerequisites are those of browser.py.
"""

import http.server
import json
import os
import queue
import re
import shutil
import sys
import urllib.parse
import urllib.request

from playwright.sync_api import expect, sync_playwright
from support import DESKTOP, MAIL_PASSWORD, PHONE, MailRelay, auditor, click, commander, go_to, log_in, mails, pick, serve

PUBLIC_URL = "http://hub.example.org"
calls, pushes, cancellations = (queue.Queue() for _ in range(3))


class PhoneServices(http.server.BaseHTTPRequestHandler):
    def do_POST(self):
        form = dict(urllib.parse.parse_qsl(self.rfile.read(int(self.headers["Content-Length"])).decode()))
        if self.path.endswith("/Calls.json"):
            calls.put(form)
        elif self.path == "/1/messages.json" and form.get("priority") == "2":
            pushes.put(form)
        elif "/cancel_by_tag/" in self.path:
            cancellations.put(self.path)
        self.do_GET()

    def do_GET(self):
        body = json.dumps({"status": 1, "receipt": "receipt1", "acknowledged": 0}).encode()
        self.send_response(200)
        self.send_header("Content-Length", str(len(body)))
        self.end_headers()
        self.wfile.write(body)

    def log_message(self, *_):
        pass


def region(page, name):
    return page.get_by_role("region", name=name, exact=True)


def local_url(text, pattern):
    """Returns the link in `text` whose path matches `pattern`, with the address at which the hub really listens."""
    return HUB + re.search(f"{re.escape(PUBLIC_URL)}({pattern})", text)[1]


def admin_builds_rotation(ann, bob):
    log_in(ann, f"{HUB}/?oncall", "ann")
    expect(region(ann, "Coverage")).to_contain_text("The policy default pages nobody now.")
    expect(region(ann, "Escalation policies")).to_contain_text("Every alert pages the admins.")
    ann.get_by_role("link", name="New rotation").click()
    ann.get_by_label("Day of the hand-over").select_option("Thu")
    ann.get_by_label("Length of a shift").select_option("Monthly")
    expect(ann.get_by_label("Day of the hand-over").locator(":checked")).to_have_text("on the 1st")
    for length in ("Daily", "Weekly"):
        ann.get_by_label("Length of a shift").select_option(length)
    expect(ann.get_by_label("Day of the hand-over")).to_have_value("Thu")
    hand_over = ann.get_by_label("Time of the hand-over")
    ann.get_by_role("radio", name="Weekly hours").check()
    expect(hand_over).to_have_value("08:00")
    region(ann, "When").get_by_label("From").fill("07:00")
    expect(hand_over).to_have_value("07:00")
    hand_over.fill("09:00")
    region(ann, "When").get_by_label("From").fill("06:00")
    expect(hand_over).to_have_value("09:00")
    ann.get_by_role("radio", name="At all hours").check()
    ann.get_by_role("textbox", name="Name").fill("ops")
    pick(ann, "People", "Bob")
    pick(ann, "People", "Dave")
    click(ann, "Move Dave Novák up")
    expect(region(ann, "Preview").locator("li b")).to_have_text(["Dave Novák", "Bob Okafor"] * 2)
    audit(ann, "rotation")
    click(ann, "Save rotation")
    expect(region(ann, "Coverage")).to_contain_text("The rotation ops pages nobody")
    expect(region(ann, "Now")).to_have_count(0)
    audit(ann, "unused")
    click(ann, "Use it in the default policy")
    expect(region(ann, "Escalation policies")).to_contain_text(re.compile("On call for ops.*After 15 minAll admins"))
    expect(region(ann, "Now")).to_contain_text(re.compile("Dave Novák.*then Bob Okafor.*Has no contact method"))
    command("policy", action="delete", name="default")


def admin_builds_policy(ann, bob):
    ann.get_by_role("link", name="New policy").click()
    ann.get_by_role("textbox", name="Name").fill("Default")
    expect(ann.get_by_text("The name default is taken.")).to_be_visible()
    ann.get_by_role("textbox", name="Name").fill("ops")
    pick(ann, "Channels", "ops", "ops and the channels below it")
    pick(ann, "Who step 1 pages", "Dave")
    click(ann, "Add a step")
    pick(ann, "Who step 2 pages", "On call for ops")
    click(ann, "Add a step")
    pick(ann, "Who step 3 pages", "webhook")
    ann.get_by_role("radio", name="Webhook").check()
    ann.get_by_label("URL").fill(f"http://{services}/hook?a,b")
    expect(region(ann, "Preview")).to_contain_text("Add somebody to step 3.")
    click(ann, "Save policy")
    expect(ann.locator(".steps").get_by_role("alert")).to_be_in_viewport()
    click(ann, "Add to the step")
    expect(region(ann, "Preview")).to_contain_text(re.compile("Dave Novák is skipped.*Webhook at once"))
    ann.get_by_role("combobox", name="Who step 3 pages").click()
    audit(ann, "policy")
    click(ann, "Save policy")
    expect(ann.locator(".task .problem")).to_contain_text("dave has no contact method")
    click(ann, "Save anyway")
    expect(ann.locator(".copy code")).to_contain_text("whsec_")

    # The stored webhook survives an edit, although the editor never sees its address.
    go_to(ann, "On call")
    ann.get_by_role("link", name="Edit policy ops").click()
    ann.get_by_label("Delay of step 3").select_option("30 min")
    ann.get_by_label("Acknowledgment timeout").select_option("4 h")
    expect(region(ann, "Preview")).to_contain_text("Step 3 will page, after 30 min: Webhook")
    click(ann, "Save policy")
    expect(region(ann, "Escalation policies")).to_contain_text("After 30 minWebhook")
    expect(region(ann, "Escalation policies")).to_contain_text("An acknowledgment lasts 4 h.")
    policy = command("policies")["policies"][0]
    assert (policy["channels"], [step["after_s"] for step in policy["steps"]]) == (["ops", "ops.>"], [0, 600, 1800]), policy


def admin_sets_up_mail(ann, bob):
    go_to(ann, "How I am reached")
    ann.get_by_role("radio", name="E-mail").check()
    ann.get_by_role("link", name="Set up mail and phone").click()
    mail = region(ann, "Mail")
    click(mail, "Set up")
    server, password = mail.get_by_label("SMTP server"), mail.get_by_label("Password")
    server.fill(relay)
    mail.get_by_label("Security").select_option("None, port 25")
    mail.get_by_label("User name").fill("hub@example.org")
    password.fill("hunter2")
    mail.get_by_label("Send from").fill("hub@example.org")
    mail.get_by_label("Your address").fill("ann@example.org")
    click(mail, "Save and send a test")
    expect(password).to_have_accessible_description(re.compile("logging in.*535.*wrong password"))
    expect(mail).to_contain_text("The latest attempt failed")
    audit(ann, "providers")
    password.fill(MAIL_PASSWORD)
    click(mail, "Save and send a test")
    expect(mail).to_contain_text("Working")
    assert "This test is from ann" in mails.get(timeout=30)

    # The stored password serves for another sender, but not for another server.
    click(mail, "Close")
    click(mail, "Edit or test")
    mail.get_by_label("Send from").fill("Hubbub <pager@example.org>")
    mail.get_by_label("Your address").fill("ann@example.org")
    server.fill("localhost:9")
    click(mail, "Save and send a test")
    expect(password).to_have_accessible_description(re.compile("Enter the password again"))
    server.fill(relay)
    click(mail, "Save and send a test")
    expect(mail).to_contain_text(re.compile("from Hubbub <pager@example.org>.*Accepted by mailto:ann@example.org"))
    mails.get(timeout=30)


def admin_adds_phone_for_member(ann, bob):
    go_to(ann, "How I am reached")
    ann.get_by_label("Person").select_option("Bob Okafor")
    expect(ann.get_by_role("heading", name="Bob Okafor cannot be paged")).to_be_visible()
    ann.get_by_role("radio", name="Call").check()
    ann.get_by_label("Number").fill("202 555 0142")
    click(ann, "Add")
    expect(ann.get_by_label("Number")).to_have_attribute("aria-invalid", "true")
    ann.get_by_label("Number").fill("+1 202 555 0142")
    click(ann, "Add")
    expect(ann.locator(".methods > li")).to_have_count(1)
    command("contact", action="add", person="bob", target="pushover:" + "u" * 30)


def member_adds_and_verifies_mail_address(ann, bob):
    log_in(bob, f"{HUB}/?contacts", "bob")
    bob.get_by_role("radio", name="Telegram").check()
    expect(bob.get_by_text("Ask an admin to set it up")).to_be_visible()
    bob.get_by_role("radio", name="E-mail").check()
    bob.get_by_label("Address").fill("bob@example.org")
    click(bob, "Add and send a code")
    row = bob.locator(".methods > li", has_text="bob@example.org")
    row.get_by_label("Verification code").fill("wrong")
    click(row, "Verify")
    expect(row).to_contain_text("not the latest code")
    click(row, "Edit bob@example.org")
    row.get_by_label("Delay").select_option("After 5 min")
    row.get_by_role("radio", name="Weekly hours").check()
    audit(bob, "contacts")
    click(row, "Save")
    expect(row).to_contain_text(re.compile("After 5 min.*Mon to Fri 08:00 to 20:00"))

    # The link opens in a browser that has been closed since the login.
    bob.context.clear_cookies()
    log_in(bob, local_url(mails.get(timeout=30), r"/\?contacts=\d+-\d+"), "bob")
    expect(bob.get_by_text("The address is verified.")).to_be_visible()
    expect(row).not_to_contain_text("Not verified")


def member_takes_shift(ann, bob):
    bob.set_viewport_size(PHONE)
    bob.goto(f"{HUB}/?oncall")
    expect(bob.get_by_role("link", name="New policy")).to_have_count(0)
    click(bob, "Take a shift")
    expect(region(bob, "Take a shift")).to_contain_text("Bob Okafor will be on call from")
    audit(bob, "take")
    click(bob, "Take this shift")
    expect(region(bob, "Now").locator(".lead")).to_have_text("Bob Okafor")
    assert bob.locator("#delivery .page").evaluate("(page) => page.scrollWidth <= page.clientWidth")
    bob.set_viewport_size(DESKTOP)

    click(bob, "Cancel override")
    expect(bob.locator(".task .problem")).to_contain_text("dave has no contact method")
    click(bob, "Keep it")


def alert_skips_unreachable_person_and_key_press_acknowledges(ann, bob):
    command("alert", action="open", channel="ops.db", key="disk", text="disk full", priority="5")
    expect(bob.locator("#paged")).to_contain_text("You are paged for ops.db: disk full")
    bob.reload()
    expect(bob.locator("#paged")).to_contain_text("You are paged for ops.db: disk full")
    expect(bob).to_have_title(re.compile("^Paged: disk full"))
    bob.locator("#paged").get_by_role("link").click()
    expect(bob.locator(".timeline")).to_contain_text("Dave Novák has no contact methodSkipped")
    expect(bob.locator(".timeline")).to_contain_text(re.compile("to Bob Okafor by callAccepted by the servicePolicy ops"))
    audit(bob, "paged")

    tags.append(pushes.get(timeout=30)["tags"])
    while not cancellations.empty():
        cancellations.get()
    urllib.request.urlopen(local_url(calls.get(timeout=30)["Twiml"], '/v1/ack/[^"]+'), b"Digits=1").close()
    expect(bob.locator(".timeline")).to_contain_text("Acknowledged by Bob Okafor")
    expect(bob.locator("#paged")).to_be_empty()

    click(bob, "Escalate now")
    expect(bob.locator(".timeline")).to_contain_text(re.compile("Escalated by Bob Okafor.*Escalation .*webhook", re.I))
    expect(bob.get_by_role("button", name="Escalate now")).to_have_count(0)
    audit(bob, "escalated")
    command("alert", action="ack", channel="ops.db", key="disk")


def member_subscribes_to_calendar(ann, bob):
    go_to(bob, "On call")
    click(bob, "Subscribe in your calendar")
    bob.get_by_label("Shifts in the calendar").select_option("Only my shifts")
    expect(bob.locator(".copy code")).to_contain_text("?person=bob")
    url = local_url(bob.locator(".copy code").inner_text(), ".+")
    assert "BEGIN:VEVENT" in bob.request.get(url).text()
    audit(bob, "oncall")
    click(bob, "Delete the URL")
    expect(bob.get_by_text("The URL no longer works.")).to_be_visible()
    assert not bob.request.get(url).ok


def planned_silence_shows_in_conversation_until_canceled(ann, bob):
    bob.goto(f"{HUB}/ops.db")
    expect(bob.locator(".log")).to_contain_text("disk full")
    go_to(ann, "Alerts")
    click(ann, "New")
    pick(ann, "Channel", "ops.db")
    ann.get_by_role("radio", name="Later").check()
    ann.get_by_label("Reason").fill("new disk")
    audit(ann, "silence")
    click(ann, "Silence")
    expect(bob.locator("#silences")).to_contain_text(re.compile("Ann Lee silenced ops.db from .* until .*: new disk"), timeout=10_000)
    click(ann.locator(".record", has_text="Planned"), "Cancel")
    expect(bob.locator("#silences")).to_be_empty(timeout=10_000)


def slash_commands_are_readable(ann, bob):
    ann.goto(f"{HUB}/ops.db")
    expect(ann.locator(".log")).to_contain_text("disk full")
    composer = ann.locator("textarea").first
    for line, text in (
        ("/oncall ops.db", "rotation:ops"),
        ("/rotations ops", "override"),
        ("/rotation set spare dry_run=on bob", "spare"),
        ("/policy set extra channels=extra dry_run=on person:bob", "extra"),
        ("/contacts", "bob@example.org"),
        ("/alerts ops.db disk", "accepted"),
    ):
        composer.fill(line)
        composer.press("Enter")
        expect(ann.locator(".log")).to_contain_text(text)
    expect(ann.locator(".log")).not_to_contain_text('{"')
    composer.fill("/list policies")
    composer.press("Enter")
    expect(region(ann, "Escalation policies")).to_be_visible()


def pushover_repeats_have_stopped(ann, bob):
    assert cancellations.get(timeout=30) == f"/1/receipts/cancel_by_tag/{tags[0]}.json"


services = serve(PhoneServices)
relay = serve(MailRelay)
print(f"--base-url {PUBLIC_URL}")
HUB, OPERATOR_TOKEN = input().split()
command, audit, tags = commander(HUB, OPERATOR_TOKEN), auditor(*sys.argv[1:]), []
command("provider", action="set", kind="twilio", url=f"http://AC123:secret@{services}", **{"from": "+12025550100"})
command("provider", action="set", kind="pushover", url=f"http://{'a' * 30}@{services}")
for name, role, display_name in (("ann", "admin", "Ann Lee"), ("bob", "member", "Bob Okafor"), ("dave", "member", "Dave Novák")):
    command("account", action="add", name=name, role=role, password="correct-horse")
    command("profile", account=name, display_name=display_name)

expect.set_options(timeout=30_000)
with sync_playwright() as playwright:
    browser = playwright.chromium.launch(executable_path=os.environ.get("CHROMIUM") or shutil.which("chromium"), args=["--no-sandbox"])
    errors, pages = [], []
    for zone in ("Europe/Berlin", "America/New_York"):
        context = browser.new_context(viewport=DESKTOP, timezone_id=zone)
        context.on("weberror", lambda error: errors.append(error.error))
        pages.append(context.new_page())
    for step in (
        admin_builds_rotation,
        admin_builds_policy,
        admin_sets_up_mail,
        admin_adds_phone_for_member,
        member_adds_and_verifies_mail_address,
        member_takes_shift,
        alert_skips_unreachable_person_and_key_press_acknowledges,
        member_subscribes_to_calendar,
        planned_silence_shows_in_conversation_until_canceled,
        slash_commands_are_readable,
        pushover_repeats_have_stopped,
    ):
        step(*pages)
        assert not errors, errors
        print("ok", step.__name__)
