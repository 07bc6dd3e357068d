"""Tests the inbox, how notifications are displayed, and the chores of somebody who runs a hub alone.

Usage: python3 inbox.py http://127.0.0.1:7411 OPERATOR_TOKEN PATH_OF_AXE

The hub must start without accounts. Needs the prerequisites of browser.py.
"""

import json
import os
import re
import shutil
import sys

from playwright.sync_api import expect, sync_playwright
from support import DESKTOP, PHONE, auditor, click, commander, log_in

HUB, OPERATOR_TOKEN, AXE = sys.argv[1:4]
command = commander(HUB, OPERATOR_TOKEN)
audit = auditor(AXE)
CHANNELS = [f"job{n}" for n in range(36)]
RICH = {
    "title": "Disk full",
    "tags": "fire,instance=db1",
    "click": "https://graphs.example/disk",
    "icon": "https://icons.example/disk.png",
    "content-type": "text/markdown",
    "actions": json.dumps([{"action": "view", "label": "Runbook", "url": "https://wiki.example/disk"}]),
}

RECORD_NOTIFICATIONS = """
window.Notification = class {
  static permission = "granted";
  static requestPermission = async () => "granted";
  constructor(title, options) { window.shown = Object.assign(this, options); }
  close() {}
};
window.open = (url) => { window.opened = url; };
"""


def send(channel, text, **headers):
    command("publish", tokens["ci"], channel=channel, data=text, headers=headers)


def say(channel, text):
    command("publish", tokens["bob"], channel=channel, data=text, headers={"typed": "true"})


def cards(page):
    return page.locator(".inbox .message")


def scroll_to_end(page, count):
    while (shown := cards(page).count()) < count:
        cards(page).last.scroll_into_view_if_needed()
        page.mouse.move(600, 400)
        page.mouse.wheel(0, 500)
        expect(cards(page).nth(shown)).to_be_attached()
    expect(cards(page)).to_have_count(count)


def lists_all_channels_newest_first(desk, phone):
    expect(desk.locator(".inbox-link")).to_contain_text("99+")
    expect(cards(desk).first).to_contain_text("@ann look")
    scroll_to_end(desk, 253)
    expect(cards(desk).locator(".content")).to_have_text(["@ann look", *(f"run {n}" for n in reversed(range(252)))])


def search_lists_results_in_place_and_reads_nothing(desk, phone):
    unread = command("conversations", tokens["ann"])["conversations"]
    desk.keyboard.press("Control+f")
    expect(desk.get_by_role("searchbox", name="Search")).to_be_focused()
    desk.keyboard.type("run")
    expect(cards(desk).first).to_contain_text("run 251")
    expect(cards(desk).first).to_be_in_viewport()
    expect(cards(desk).first.locator("mark")).to_have_text("run")
    scroll_to_end(desk, 252)
    desk.get_by_role("searchbox", name="Search").fill("run 137")
    expect(cards(desk).locator(".content")).to_have_text(["run 137"])
    desk.keyboard.press("ArrowDown")
    expect(cards(desk)).to_be_focused()
    audit(desk, "inbox-search")
    for _ in range(2):
        desk.keyboard.press("Escape")
    expect(desk.get_by_role("search")).to_be_hidden()
    expect(desk.locator(".inbox")).to_be_focused()
    expect(cards(desk).first).to_contain_text("@ann look")

    click(phone, "Search (Ctrl F)")
    phone.keyboard.type("nowhere")
    expect(phone.get_by_role("search")).to_contain_text("No results")
    phone.get_by_role("link", name="Unread", exact=True).click()
    expect(phone.get_by_role("search")).to_be_hidden()
    expect(cards(phone).first).to_contain_text("@ann look")
    assert command("conversations", tokens["ann"])["conversations"] == unread


def updates_live_and_renders_every_field(desk, phone):
    send("ops", "_97 %_ of the **disk**", **RICH)
    card = cards(phone).first
    expect(card).to_contain_text("97 % of the disk")
    expect(card.get_by_role("link", name="🔥 Disk full (graphs.example)")).to_be_visible()
    expect(card.get_by_role("link", name="Runbook (wiki.example)")).to_be_visible()
    expect(card.get_by_role("button", name="Load icon from icons.example")).to_be_visible()
    expect(card.locator(".tag b")).to_have_text("db1")
    audit(phone, "inbox")


def mark_all_read_empties_every_device_and_spares_later_chat(desk, phone):
    say("ops", "later")
    expect(desk.locator(".navigation a", has_text="ops")).to_contain_text("3 unread")
    # The phone has not loaded all messages, and in `busy` the chat fills more than a page.
    click(phone, "Mark all read")
    for page in (phone, desk):
        expect(page.get_by_text("Nothing unread")).to_be_visible()
    channels = [it for it in command("conversations", tokens["ann"])["conversations"] if "with" not in it]
    unread = {it["channel"]: it["unread"] for it in channels if it["unread"]}
    assert unread == {"ops": 1, "busy": 110}, unread


def earlier_entries_open_by_keyboard(desk, phone):
    desk.get_by_role("link", name="All", exact=True).click()
    desk.reload()
    expect(cards(desk).nth(1)).to_contain_text("@ann look")
    for key in ("ArrowDown", "ArrowDown", "Enter"):
        desk.keyboard.press(key)
    expect(desk.locator(".log .highlighted")).to_contain_text("@ann look")
    expect(desk.locator(".log .card time")).to_be_visible()


def search_result_opens_its_conversation(desk, phone):
    command("msg", tokens["bob"], to="ann", data="the spare key")
    desk.keyboard.press("Control+f")
    desk.keyboard.type("run 137")
    expect(desk.locator(".log .message .content")).to_have_text([re.compile("run 137")])
    desk.keyboard.press("Alt+n")
    expect(desk.get_by_role("search")).to_be_hidden()
    desk.keyboard.press("Control+f")
    desk.keyboard.type("spare")
    expect(cards(desk).get_by_role("link")).to_have_text(["bob"])
    cards(desk).locator(".content").click()
    expect(desk.locator(".log .highlighted")).to_contain_text("the spare key")
    expect(desk.get_by_role("search")).to_be_hidden()


def ctrl_f_opens_a_search_or_reaches_the_browser(desk, phone):
    def is_taken(page):
        """Presses Ctrl F, and returns whether the client has kept it from the browser."""
        page.evaluate("addEventListener('keydown', (event) => { window.lastKey = event; }, true)")
        page.keyboard.press("Control+f")
        return page.evaluate("lastKey.defaultPrevented")

    names = desk.evaluate("""async () => {
      const main = document.querySelector("script[type=module]").src;
      return Object.keys((await import(new URL("core/names.js", main))).PAGE_TITLES);
    }""")
    for page in (desk, phone):
        for url in (*(f"/?{name}" for name in names), "/?list", "/ops"):
            page.evaluate("(url) => { history.pushState(null, '', url); dispatchEvent(new Event('popstate')); }", url)
            has_search = url in ("/?inbox", "/ops") or (url == "/?list" and page is desk)
            assert is_taken(page) == has_search, url
            if has_search:
                expect(page.get_by_role("searchbox", name="Search")).to_be_focused()
                assert not is_taken(page), f"{url}: the second press"
                page.keyboard.press("Escape")
        for keys in ("F1", "Control+k"):
            page.keyboard.press(keys)
            expect(page.get_by_role("dialog")).to_be_visible()
            assert not is_taken(page), keys
            page.keyboard.press("Escape")
    phone.keyboard.press("Alt+n")


def desktop_notification_has_no_markdown_and_opens_the_link(desk, phone):
    desk.get_by_role("button", name="Settings").click()
    desk.locator("#notify").check()
    desk.keyboard.press("Escape")
    send("job0", "**97 %** _full_", priority="5", **RICH)
    desk.wait_for_function("() => window.shown")
    assert desk.evaluate("shown.body") == "Opens graphs.example\n97 % full\ninstance=db1"
    assert desk.evaluate("shown.onclick(), opened") == RICH["click"]


def alert_keeps_its_links_and_labels(desk, phone):
    send("ops", "**97 %** full", alert="open", **RICH)
    [alert] = command("alerts", match="ops")["alerts"]
    command("alert", action="ack", channel="ops", alert_id=alert["id"])
    for url in ("/ops", f"/?alerts={alert['id']}"):
        desk.goto(HUB + url)
        card = desk.locator(".card, .record").filter(has_text="Acknowledged").filter(has_text="Disk full")
        expect(card).to_contain_text("97 % full")
        expect(card.locator(".tag b")).to_have_text("db1")
        for name in ("Runbook (wiki.example)", "graphs.example"):
            expect(card.get_by_role("link", name=name)).to_be_visible()
    audit(desk, "alert")


def pattern_shows_earlier_messages(desk, phone):
    for n in range(120):
        send(f"yard.{n % 2}", f"earlier {n}")
    desk.goto(f"{HUB}/#yard.*")
    expect(desk.locator(".log .message").last).to_contain_text("earlier 119")
    desk.wait_for_function("""() => {
      const log = document.querySelector(".log");
      log.scrollTop = -log.scrollHeight;
      return log.textContent.includes("earlier 0");
    }""")
    expect(desk.locator(".log .divider.gap")).to_have_count(0)


def enter_of_an_input_method_only_confirms_the_word(desk, phone):
    desk.goto(f"{HUB}/ops")
    confirm = """(field) => field.dispatchEvent(
      new KeyboardEvent("keydown", { key: "Enter", keyCode: 229, bubbles: true, cancelable: true }))"""
    composer = desk.get_by_role("textbox", name="Message to")
    composer.fill("明日")
    composer.evaluate(confirm)
    expect(composer).to_have_value("明日")
    desk.keyboard.press("Control+k")
    desk.get_by_role("combobox", name="Go to").evaluate(confirm)
    expect(desk.get_by_role("dialog", name="Go to")).to_be_visible()


def device_with_a_password_is_not_among_the_people(desk, phone):
    for name in ("plug", "eve"):
        command("account", action="add", name=name, can="read-write=>", password="correct-horse")
    command("conversation", command("token", action="create", of="eve")["token"], action="add", channel="ops")
    desk.goto(f"{HUB}/#@plug")
    expect(desk.locator(".navigation h2:text('People') + ul a")).to_have_text(["bob", "eve"])
    expect(desk.locator(".navigation h2:text('Programs') + ul a")).to_have_text(["plug"])


def every_step_of_the_checklist_can_be_skipped(desk, phone):
    desk.goto(f"{HUB}/?setup")
    expect(desk.get_by_text("2 of 5 done")).to_be_visible()
    for total in (4, 3, 2):
        desk.get_by_role("button", name="Skip").first.click()
        expect(desk.get_by_text(f"2 of {total} done")).to_be_visible()
    expect(desk.locator(".page-links")).not_to_contain_text("Set-up")


def admin_deletes_a_channel_after_a_question(desk, phone):
    send("job1", "doomed")
    expect(cards(phone).first).to_contain_text("doomed")
    desk.goto(f"{HUB}/?channel=job1")
    click(desk, "Delete channel…")
    assert command("channels", match="job1")["channels"]
    click(desk, "Delete for everybody")
    expect(desk.get_by_role("textbox", name="Message to")).to_be_visible()
    expect(cards(phone).filter(has_text="doomed")).to_have_count(0)
    desk.goto(f"{HUB}/?channels")
    expect(desk.locator("#channel-results").get_by_role("link", name="job10")).to_be_visible()
    expect(desk.get_by_role("link", name="job1", exact=True)).to_have_count(0)


command("account", action="add", name="ann", role="admin", password="correct-horse")
command("account", action="add", name="bob", role="member")
command("account", action="add", name="ci", can="write=>")
tokens = {name: command("token", action="create", of=name)["token"] for name in ("ann", "bob", "ci")}
for channel in ("ops", "busy", *CHANNELS):
    command("conversation", tokens["ann"], action="add", channel=channel)
send("busy", "run 0")
for n in range(1, 252):
    send("job0" if n % 2 else CHANNELS[n // 2 % len(CHANNELS)], f"run {n}")
for n in range(110):
    say("busy", "chat")
say("ops", "@ann look")

expect.set_options(timeout=30_000)
with sync_playwright() as playwright:
    browser = playwright.chromium.launch(executable_path=os.environ.get("CHROMIUM") or shutil.which("chromium"), args=["--no-sandbox"])
    pages = [browser.new_page(viewport=size) for size in (DESKTOP, PHONE)]
    for page in pages:
        page.add_init_script(RECORD_NOTIFICATIONS)
        log_in(page, f"{HUB}/?inbox", "ann")
    for step in (
        lists_all_channels_newest_first,
        search_lists_results_in_place_and_reads_nothing,
        updates_live_and_renders_every_field,
        mark_all_read_empties_every_device_and_spares_later_chat,
        earlier_entries_open_by_keyboard,
        search_result_opens_its_conversation,
        ctrl_f_opens_a_search_or_reaches_the_browser,
        desktop_notification_has_no_markdown_and_opens_the_link,
        alert_keeps_its_links_and_labels,
        pattern_shows_earlier_messages,
        enter_of_an_input_method_only_confirms_the_word,
        device_with_a_password_is_not_among_the_people,
        every_step_of_the_checklist_can_be_skipped,
        admin_deletes_a_channel_after_a_question,
    ):
        step(*pages)
        print("ok", step.__name__, flush=True)
