"""End-to-end test of the web client with two users.

Usage: python3 browser.py http://127.0.0.1:7411 [SCREENSHOT_DIRECTORY]

Needs a running hub, Playwright (pip install playwright) and Chromium. Set CHROMIUM to override the browser's path.
Prints one line per step and exits with status 1 if any step failed.
"""

import os
import re
import shutil
import sys
import uuid

from playwright.sync_api import expect, sync_playwright
from support import expect_online

HUB = sys.argv[1].rstrip("/")
SCREENSHOT_DIRECTORY = sys.argv[2] if len(sys.argv) > 2 else None
CHANNEL = "web-" + uuid.uuid4().hex[:8]
WIDE_NAME = "W" * 32
STEPS = []


def step(function):
    """Registers a step. Steps share state and run in definition order."""
    STEPS.append(function)
    return function


# Injected into each page to simulate an outage with network.disconnect() and network.restore().
NETWORK_CONTROL = """
  const sockets = new Set();
  let isOffline = false;
  window.WebSocket = class extends WebSocket {
    constructor(url) {
      super(url);
      sockets.add(this);
      if (isOffline) this.close();
    }
  };
  window.network = {
    disconnect() {
      isOffline = true;
      for (const socket of sockets) socket.close();
    },
    restore: () => (isOffline = false),
  };
"""


class User:
    """A page in its own browser context."""

    def __init__(self, browser, name, **settings):
        self.name = name
        self.context = browser.new_context(locale="en-GB", **settings)
        self.page = self.context.new_page()
        self.errors = []
        self.page.on("pageerror", lambda error: self.errors.append(str(error)))
        self.page.on("console", self.on_console)
        self.page.add_init_script(NETWORK_CONTROL)
        self.page.goto(f"{HUB}/{CHANNEL}")
        self.composer = self.page.locator("textarea")
        self.messages = self.page.locator(".log .message")

    def on_console(self, message):
        if message.type == "error" and "closed before the connection is established" not in message.text:
            self.errors.append(message.text)

    def send(self, text):
        self.composer.fill(text)
        self.composer.press("Enter")

    def expect_message(self, text):
        expect(self.messages.filter(has_text=text).last).to_be_visible()

    def switch_to(self, name):
        self.page.keyboard.press("Control+k")
        self.page.keyboard.type(name)
        expect(self.page.locator("#destinations [aria-selected=true]")).to_contain_text(name)
        self.page.keyboard.press("Enter")

    def screenshot(self, name):
        if SCREENSHOT_DIRECTORY:
            self.page.screenshot(path=os.path.join(SCREENSHOT_DIRECTORY, f"{name}.png"))


@step
def empty_channel_offers_to_connect_a_script(ann, bob):
    expect(ann.page.get_by_role("heading", name="No messages yet")).to_be_visible()
    expect(ann.page.locator(".log").get_by_role("button", name="Connect a script")).to_be_visible()
    ann.screenshot("empty")


@step
def users_set_names(ann, bob):
    for user in (ann, bob):
        expect_online(user.page)
        user.send(f"/name {user.name}")
        expect(user.page.locator(".composer > .sender")).to_have_text(user.name)


@step
def messages_are_delivered_and_formatted(ann, bob):
    ann.send("4.2 is **tagged**, see https://example.org/4.2")
    bob.expect_message("4.2 is tagged")
    expect(bob.messages.locator("b", has_text="tagged")).to_be_visible()
    expect(bob.page.get_by_role("link", name="https://example.org/4.2")).to_be_visible()
    bob.send("good, @ann")
    ann.expect_message("good, @ann")
    expect(ann.page.locator(".content mark")).to_have_text("ann")
    expect(bob.messages.filter(has_text="good, @ann")).to_have_count(1)


@step
def html_is_displayed_as_text(ann, bob):
    ann.send('<img src=x onerror="document.title=1"><b>bold</b>')
    bob.expect_message('<img src=x onerror="document.title=1"><b>bold</b>')


@step
def title_priority_and_tags_are_displayed(ann, bob):
    ann.page.get_by_role("button", name="Title, priority, tags").click()
    ann.page.get_by_label("Title", exact=True).fill("Build 512 failed")
    ann.page.get_by_label("Priority").select_option("High")
    ann.page.get_by_label("Tags").fill("warning, ci, release")
    ann.send("the runner is full")
    row = bob.page.locator(".message.high")
    expect(row.locator(".title")).to_have_text("⚠️ Build 512 failed")
    expect(row.locator(".tag")).to_have_text(["ci", "release"])
    expect(row.get_by_role("img", name="High priority")).to_be_visible()
    bob.screenshot("conversation")


@step
def commands_are_completed_and_run(ann, bob):
    ann.composer.fill("")
    options = ann.page.get_by_role("listbox").get_by_role("option")
    ann.composer.press_sequentially("/")
    expect(options).to_have_count(12)
    ann.composer.press_sequentially("he")
    expect(options).to_have_text(["/help List these commands"])
    ann.composer.press("Enter")
    ann.composer.press("Enter")
    expect(ann.messages.last.locator("tbody tr")).to_have_count(12)
    ann.composer.press_sequentially("/who")
    expect(options).to_have_count(0)
    ann.composer.press("Enter")
    expect(ann.messages.last.locator("table")).to_contain_text("bob")
    ann.send("/token create")
    expect(ann.messages.last).to_contain_text("usage: token create|delete")
    ann.composer.fill("")
    ann.send("/subcribe x")
    expect(ann.messages.last).to_contain_text("did you mean subscribe?")
    for line, answer in ("/schedule later key=k 1h tea", "at"), ("/cancel channel=later key=k", re.compile("Done|cancel+ed")):
        ann.send(line)
        expect(ann.messages.last).to_contain_text(answer)
    expect(ann.messages.last.locator(".error")).to_have_count(0)


@step
def option_buttons_focus_fields_and_escape_closes_panel(ann, bob):
    options, schedule = (ann.page.get_by_role("button", name=name) for name in ("Title, priority, tags", "Send later"))
    options.click()
    schedule.click()
    expect(ann.page.get_by_label("Send at")).to_be_focused()
    expect(schedule).to_have_attribute("aria-pressed", "true")
    ann.page.keyboard.press("Escape")
    expect(ann.page.locator(".message-options")).to_be_hidden()
    expect(schedule).to_have_attribute("aria-pressed", "false")
    expect(ann.composer).to_be_focused()


@step
def scheduled_message_can_be_canceled(ann, bob):
    ann.page.get_by_role("button", name="Send later").click()
    ann.send("thank you all")
    scheduled = ann.page.locator(".scheduled")
    expect(scheduled).to_contain_text("thank you all")
    bob.page.reload()
    expect(bob.page.locator(".scheduled")).to_contain_text("thank you all")
    expect(bob.page.locator(".scheduled button")).to_have_count(0)
    scheduled.get_by_role("button", name="Cancel").click()
    expect(scheduled).to_have_count(0)


@step
def direct_message_counts_as_unread_until_opened(ann, bob):
    ann.switch_to("bob")
    ann.send("lunch?")
    ann.expect_message("lunch?")
    entry = bob.page.locator(".navigation a", has_text="ann")
    expect(entry.locator(".count")).to_contain_text("1")
    expect(bob.page).to_have_title(re.compile(r"^\(1\) "))
    entry.click()
    bob.expect_message("lunch?")
    expect(entry.locator(".count")).to_have_count(0)
    for user in (ann, bob):
        user.switch_to(CHANNEL)


@step
def files_are_delivered_to_channels_and_users(ann, bob):
    def attach(name):
        with ann.page.expect_file_chooser() as chooser:
            ann.page.locator(".attach:visible").click()
        chooser.value.set_files({"name": name, "mimeType": "text/plain", "buffer": name.encode()})
        expect(ann.page.locator(".file-previews")).to_contain_text(name)
        ann.composer.press("Enter")

    def download():
        link = bob.messages.locator("a[href*='/file/']").last
        return bob.page.request.get(link.evaluate("(a) => a.href")).text()

    attach("notes.txt")
    assert download() == "notes.txt"
    ann.switch_to("bob")
    bob.switch_to("ann")
    bob.expect_message("lunch?")
    attach("private.txt")
    assert download() == "private.txt"
    for user in (ann, bob):
        user.switch_to(CHANNEL)


@step
def reload_preserves_messages_and_draft(ann, bob):
    bob.composer.fill("not yet sent")
    bob.page.reload()
    expect(bob.composer).to_have_value("not yet sent")
    bob.expect_message("the runner is full")
    expect(bob.page.locator(".composer > .sender")).to_have_text("bob")
    bob.composer.fill("")


@step
def search_result_reveals_message(ann, bob):
    bob.page.keyboard.press("Control+f")
    bob.page.keyboard.type("tagged")
    expect(bob.messages).to_have_count(1)
    expect(bob.page.locator("search output")).to_have_text("1 result")
    bob.screenshot("search")
    bob.messages.first.click()
    expect(bob.page.locator(".message:focus")).to_contain_text("tagged")
    bob.expect_message("the runner is full")


@step
def messages_are_replayed_and_sent_after_reconnect(ann, bob):
    bob.page.evaluate("network.disconnect()")
    expect(bob.page.locator(".banner")).to_contain_text("Offline since")
    for text in ("sent first", "sent second"):
        bob.send(text)
    bob.composer.fill("not sent")
    expect(bob.page.get_by_role("img", name="Waiting for connection")).to_have_count(2)
    ann.send("published during outage")
    ann.expect_message("published during outage")
    expect(ann.page.locator(".message.pending")).to_have_count(0)  # the hub has acknowledged the message
    bob.page.evaluate("network.restore()")
    expect(bob.page.locator(".divider.gap")).to_contain_text("1 message recovered")
    bob.expect_message("published during outage")
    expect(bob.messages.filter(has_text="published during outage")).to_have_count(1)
    for user in (ann, bob):
        user.expect_message("sent second")
        expect(user.messages.filter(has_text="sent ")).to_have_text([re.compile("sent first"), re.compile("sent second")])
    expect(bob.page.get_by_role("img", name="Waiting for connection")).to_have_count(0)
    expect(bob.composer).to_have_value("not sent")
    bob.composer.fill("")


@step
def queued_message_survives_reload(ann, bob):
    bob.page.evaluate("network.disconnect()")
    expect(bob.page.locator(".banner")).to_contain_text("Offline since")
    bob.send("sent before the reload")
    bob.page.reload()
    for user in (ann, bob):
        user.expect_message("sent before the reload")
        expect(user.messages.filter(has_text="sent before the reload")).to_have_count(1)


@step
def long_conversation_is_virtualized(ann, bob):
    script = """async (channel) => {
      const socket = new WebSocket(`${location.origin.replace("http", "ws")}/v1/connect`);
      await new Promise((open) => (socket.onopen = open));
      for (let n = 1; n <= 3000; n++) socket.send(JSON.stringify({ op: "publish", channel, data: `number ${n}`, id: n }));
      await new Promise((done) => (socket.onmessage = ({ data }) => JSON.parse(data).re === 3000 && done()));
      socket.close();
    }"""
    ann.page.evaluate(script, CHANNEL)
    bob.expect_message("number 3000")
    assert bob.page.locator(".log li").count() < 500, "the list is not virtualized"
    for _ in range(20):
        # Scrolls by script, because Chromium can take seconds per mouse wheel event.
        bob.page.locator(".log").evaluate("(list) => list.scrollBy(0, -1500)")
        bob.page.wait_for_timeout(30)
    expect(bob.page.locator(".jump-to-latest")).to_be_visible()
    bob.page.locator(".jump-to-latest").click()
    bob.expect_message("number 3000")


@step
def long_names_and_words_do_not_overflow(ann, bob):
    ann.send(f"/name {WIDE_NAME}")
    ann.send("x" * 3000)
    bob.expect_message("xxxx")
    for user in (ann, bob):
        width = user.page.evaluate("document.documentElement.scrollWidth - innerWidth")
        assert width <= 0, f"the page is {width} px too wide"
    bob.screenshot("wide")


@step
def narrow_screen_shows_one_pane(ann, bob):
    bob.page.set_viewport_size({"width": 390, "height": 844})
    expect(bob.page.locator(".sidebar")).to_be_hidden()
    bob.screenshot("phone")
    bob.page.get_by_role("link", name="Conversations").click()
    expect(bob.page.locator("#conversation")).to_be_hidden()
    bob.screenshot("phone-list")
    bob.page.locator(".navigation a", has_text=CHANNEL).click()
    expect(bob.page.locator("#conversation")).to_be_visible()
    bob.page.set_viewport_size({"width": 1280, "height": 800})


@step
def new_user_picks_channel(ann, bob):
    context = bob.page.context.browser.new_context()
    page = context.new_page()
    page.goto(HUB)
    page.get_by_role("link", name=CHANNEL).click()
    expect(page.locator(".log .message").last).to_be_visible()
    expect(page.locator(".navigation a")).to_have_text([CHANNEL])
    context.close()


@step
def servers_tab_lists_clients_and_channels(ann, bob):
    ann.switch_to("Servers")
    clients = ann.page.get_by_role("region", name="Clients", exact=True)
    expect(clients).to_contain_text("bob")
    expect(ann.page.get_by_role("region", name="Channels", exact=True)).to_contain_text(CHANNEL)
    ann.screenshot("hub")


def main():
    failed = 0
    # On an overloaded machine, a page can lag more than ten seconds behind a flood of messages.
    expect.set_options(timeout=60_000)
    with sync_playwright() as playwright:
        chromium = os.environ.get("CHROMIUM") or shutil.which("chromium") or shutil.which("google-chrome")
        browser = playwright.chromium.launch(executable_path=chromium, args=["--no-sandbox"])
        ann, bob = User(browser, "ann"), User(browser, "bob", color_scheme="dark")
        for run_step in STEPS:
            name = run_step.__name__.replace("_", " ")
            try:
                run_step(ann, bob)
                errors = ann.errors + bob.errors
                ann.errors, bob.errors = [], []
                assert not errors, "\n".join(errors)
                print(f"ok      {name}")
            except Exception as error:  # report the failure and continue with the next step
                failed += 1
                print(f"FAILED  {name}", *str(error).splitlines()[:4], sep="\n          ")
                ann.screenshot(f"failed-{failed}-ann")
                bob.screenshot(f"failed-{failed}-bob")
        browser.close()
    sys.exit(1 if failed else 0)


if __name__ == "__main__":
    main()
