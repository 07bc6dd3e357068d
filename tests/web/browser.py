"""Two people meet in the web client: python3 browser.py http://127.0.0.1:7411 [folder for pictures]

Opens two pages of a running hub in Chromium, talks between them, and checks what a person would see. Prints what failed and
exits with 1. Needs playwright (pip install playwright) and Chromium (CHROMIUM names its program).
"""

import os
import re
import shutil
import sys
import uuid

from playwright.sync_api import expect, sync_playwright

HUB = sys.argv[1].rstrip("/")
PICTURES = sys.argv[2] if len(sys.argv) > 2 else None
CHANNEL = "web-" + uuid.uuid4().hex[:8]
WIDE = "W" * 32
STEPS = []


def step(function):
    """Steps run in the order in which they stand here, each after the others."""
    STEPS.append(function)
    return function


# Lets a test cut what lies between a page and the hub: line.cut() and line.mend() in the page.
LINE = """
  const sockets = new Set();
  let isCut = false;
  window.WebSocket = class extends WebSocket {
    constructor(url) {
      super(url);
      sockets.add(this);
      if (isCut) this.close();
    }
  };
  window.line = {
    cut() {
      isCut = true;
      for (const socket of sockets) socket.close();
    },
    mend: () => (isCut = false),
  };
"""


class Person:
    """A page in a browser of its own."""

    def __init__(self, browser, name, **settings):
        self.name = name
        self.context = browser.new_context(locale="en-GB", **settings)
        self.page = self.context.new_page()
        self.problems = []
        self.page.on("pageerror", lambda error: self.problems.append(str(error)))
        self.page.on("console", self.hear)
        self.page.add_init_script(LINE)
        self.page.goto(f"{HUB}/{CHANNEL}")
        self.box = self.page.locator("textarea")
        self.messages = self.page.locator(".log .msg")

    def hear(self, message):
        if message.type == "error" and "closed before the connection is established" not in message.text:
            self.problems.append(message.text)

    def says(self, text):
        self.box.fill(text)
        self.box.press("Enter")

    def sees(self, text):
        expect(self.messages.filter(has_text=text).last).to_be_visible()

    def goes(self, name):
        self.page.keyboard.press("Control+k")
        self.page.keyboard.type(name)
        expect(self.page.locator("#places [aria-selected=true]")).to_contain_text(name)
        self.page.keyboard.press("Enter")

    def picture(self, name):
        if PICTURES:
            self.page.screenshot(path=os.path.join(PICTURES, f"{name}.png"))


@step
def an_empty_channel_says_how_to_begin(ann, bob):
    expect(ann.page.get_by_role("heading", name="Say the first word")).to_be_visible()
    expect(ann.page.locator(".cmd").first).to_contain_text(f"/{CHANNEL}")
    ann.picture("empty")


@step
def people_take_names(ann, bob):
    for person in (ann, bob):
        # The composer rejects commands until the page is online.
        expect(person.page.locator(".me .fine")).to_be_attached()
        person.says(f"/name {person.name}")
        expect(person.page.locator(".say > .who")).to_have_text(person.name)


@step
def what_one_says_the_other_sees(ann, bob):
    ann.says("4.2 is **tagged**, see https://example.org/4.2")
    bob.sees("4.2 is tagged")
    expect(bob.messages.locator("b", has_text="tagged")).to_be_visible()
    expect(bob.page.get_by_role("link", name="https://example.org/4.2")).to_be_visible()
    bob.says("good, ann")
    ann.sees("good, ann")
    expect(ann.page.locator(".what mark")).to_have_text("ann")
    expect(bob.messages.filter(has_text="good, ann")).to_have_count(1)


@step
def html_stays_text(ann, bob):
    ann.says('<img src=x onerror="document.title=1"><b>bold</b>')
    bob.sees('<img src=x onerror="document.title=1"><b>bold</b>')


@step
def a_title_and_a_priority_stand_out(ann, bob):
    ann.page.get_by_role("button", name="Title, priority, tags").click()
    ann.page.get_by_label("Title", exact=True).fill("Build 512 failed")
    ann.page.get_by_label("Priority").select_option("High")
    ann.page.get_by_label("Tags").fill("warning, ci, release")
    ann.says("the runner is full")
    row = bob.page.locator(".msg.high")
    expect(row.locator(".title")).to_have_text("⚠️ Build 512 failed")
    expect(row.locator(".tag")).to_have_text(["ci", "release"])
    expect(row.get_by_role("img", name="High priority")).to_be_visible()
    bob.picture("conversation")


@step
def commands_are_completed_and_answered(ann, bob):
    ann.box.fill("")
    ann.box.press_sequentially("/who")
    expect(ann.page.get_by_role("option").first).to_contain_text("who")
    ann.box.press("Escape")
    ann.box.press("Enter")
    expect(ann.messages.last.locator("table")).to_contain_text("bob")
    ann.says("/token create")
    expect(ann.messages.last).to_contain_text("The command is /token create|delete ACCOUNT")
    ann.box.fill("")
    ann.says("/subcribe x")
    expect(ann.messages.last).to_contain_text("no command /subcribe")
    ann.box.fill("")


@step
def each_sign_opens_its_field_and_escape_closes_all(ann, bob):
    flag, clock = (ann.page.get_by_role("button", name=name) for name in ("Title, priority, tags", "Send later"))
    flag.click()
    clock.click()
    expect(ann.page.get_by_label("Send at")).to_be_focused()
    expect(clock).to_have_attribute("aria-pressed", "true")
    ann.page.keyboard.press("Escape")
    expect(ann.page.locator(".extra")).to_be_hidden()
    expect(clock).to_have_attribute("aria-pressed", "false")
    expect(ann.box).to_be_focused()


@step
def a_message_for_later_waits_and_can_be_cancelled(ann, bob):
    ann.page.get_by_role("button", name="Send later").click()
    ann.says("thank you all")
    later = ann.page.locator(".later")
    expect(later).to_contain_text("thank you all")
    bob.page.reload()
    expect(bob.page.locator(".later")).to_contain_text("thank you all")
    expect(bob.page.locator(".later button")).to_have_count(0)
    later.get_by_role("button", name="Cancel").click()
    expect(later).to_have_count(0)


@step
def a_direct_message_is_counted_until_it_is_read(ann, bob):
    ann.goes("bob")
    ann.says("lunch?")
    ann.sees("lunch?")
    entry = bob.page.locator(".talks a", has_text="ann")
    expect(entry.locator(".count")).to_contain_text("1")
    expect(bob.page).to_have_title(re.compile(r"^\(1\) "))
    entry.click()
    bob.sees("lunch?")
    expect(entry.locator(".count")).to_have_count(0)
    for person in (ann, bob):
        person.goes(CHANNEL)


@step
def files_reach_channels_and_people(ann, bob):
    def attach(name):
        with ann.page.expect_file_chooser() as chooser:
            ann.page.locator(".attach:visible").click()
        chooser.value.set_files({"name": name, "mimeType": "text/plain", "buffer": name.encode()})

    def download():
        link = bob.messages.locator("a[href*='/file/']").last
        return bob.page.request.get(link.evaluate("(a) => a.href")).text()

    attach("notes.txt")
    assert download() == "notes.txt"
    ann.goes("bob")
    bob.goes("ann")
    attach("private.txt")
    assert download() == "private.txt"
    for person in (ann, bob):
        person.goes(CHANNEL)


@step
def a_reload_keeps_messages_and_what_was_typed(ann, bob):
    bob.box.fill("not yet sent")
    bob.page.reload()
    expect(bob.box).to_have_value("not yet sent")
    bob.sees("the runner is full")
    expect(bob.page.locator(".say > .who")).to_have_text("bob")
    bob.box.fill("")


@step
def a_search_leads_to_the_message(ann, bob):
    bob.page.keyboard.press("Control+f")
    bob.page.keyboard.type("tagged")
    expect(bob.messages).to_have_count(1)
    expect(bob.page.locator("search output")).to_have_text("1 message")
    bob.picture("search")
    bob.messages.first.click()
    expect(bob.page.locator(".msg:focus")).to_contain_text("tagged")
    bob.sees("the runner is full")


@step
def what_was_said_while_offline_comes_after(ann, bob):
    bob.page.evaluate("line.cut()")
    expect(bob.page.locator(".foot .lost")).to_contain_text("Offline since")
    for text in ("sent first", "sent second"):
        bob.says(text)
    bob.box.fill("not sent")
    expect(bob.page.get_by_role("img", name="Waits for the connection")).to_have_count(2)
    ann.says("said meanwhile")
    ann.sees("said meanwhile")
    expect(ann.page.locator(".msg.pending")).to_have_count(0)  # the hub has acknowledged the message
    bob.page.evaluate("line.mend()")
    expect(bob.page.locator(".rule.gap")).to_contain_text("1 message fetched")
    bob.sees("said meanwhile")
    expect(bob.messages.filter(has_text="said meanwhile")).to_have_count(1)
    for person in (ann, bob):
        person.sees("sent second")
        expect(person.messages.filter(has_text="sent ")).to_have_text([re.compile("sent first"), re.compile("sent second")])
    expect(bob.page.get_by_role("img", name="Waits for the connection")).to_have_count(0)
    expect(bob.box).to_have_value("not sent")
    bob.box.fill("")


@step
def what_waits_outlives_the_page(ann, bob):
    bob.page.evaluate("line.cut()")
    expect(bob.page.locator(".foot .lost")).to_contain_text("Offline since")
    bob.says("sent before the reload")
    bob.page.reload()
    for person in (ann, bob):
        person.sees("sent before the reload")
        expect(person.messages.filter(has_text="sent before the reload")).to_have_count(1)


@step
def many_messages_stay_light(ann, bob):
    send = """async (channel) => {
      const socket = new WebSocket(`${location.origin.replace("http", "ws")}/v1/connect`);
      await new Promise((open) => (socket.onopen = open));
      for (let n = 1; n <= 3000; n++) socket.send(JSON.stringify({ op: "publish", channel, data: `number ${n}`, id: n }));
      await new Promise((done) => (socket.onmessage = ({ data }) => JSON.parse(data).re === 3000 && done()));
      socket.close();
    }"""
    ann.page.evaluate(send, CHANNEL)
    bob.sees("number 3000")
    assert bob.page.locator(".log li").count() < 500, "all messages are in the page"
    for _ in range(20):
        # Chromium may take seconds for each turn of a wheel.
        bob.page.locator(".log").evaluate("(log) => log.scrollBy(0, -1500)")
        bob.page.wait_for_timeout(30)
    expect(bob.page.locator(".newer")).to_be_visible()
    bob.page.locator(".newer").click()
    bob.sees("number 3000")


@step
def a_wide_name_and_a_long_word_fit(ann, bob):
    ann.says(f"/name {WIDE}")
    ann.says("x" * 3000)
    bob.sees("xxxx")
    for person in (ann, bob):
        width = person.page.evaluate("document.documentElement.scrollWidth - innerWidth")
        assert width <= 0, f"the page is {width} px too wide"
    bob.picture("wide")


@step
def a_phone_shows_one_thing_at_a_time(ann, bob):
    bob.page.set_viewport_size({"width": 390, "height": 844})
    expect(bob.page.locator(".side")).to_be_hidden()
    bob.picture("phone")
    bob.page.get_by_role("link", name="Conversations").click()
    expect(bob.page.locator("#talk")).to_be_hidden()
    bob.picture("phone-list")
    bob.page.locator(".talks a", has_text=CHANNEL).click()
    expect(bob.page.locator("#talk")).to_be_visible()
    bob.page.set_viewport_size({"width": 1280, "height": 800})


@step
def somebody_new_chooses_a_channel(ann, bob):
    context = bob.page.context.browser.new_context()
    page = context.new_page()
    page.goto(HUB)
    page.get_by_role("link", name=CHANNEL).click()
    expect(page.locator(".log .msg").last).to_be_visible()
    expect(page.locator(".talks a")).to_have_text([CHANNEL])
    context.close()


@step
def the_hub_shows_itself(ann, bob):
    ann.goes("The hub")
    clients = ann.page.locator("#clients")
    expect(clients).to_contain_text("bob")
    expect(ann.page.locator("#channels")).to_contain_text(CHANNEL)
    ann.picture("hub")


def main():
    failed = 0
    # Far longer than anything takes on a busy machine.
    expect.set_options(timeout=15_000)
    with sync_playwright() as playwright:
        chromium = os.environ.get("CHROMIUM") or shutil.which("chromium") or shutil.which("google-chrome")
        browser = playwright.chromium.launch(executable_path=chromium, args=["--no-sandbox"])
        ann, bob = Person(browser, "ann"), Person(browser, "bob", color_scheme="dark")
        for run in STEPS:
            name = run.__name__.replace("_", " ")
            try:
                run(ann, bob)
                problems = ann.problems + bob.problems
                ann.problems, bob.problems = [], []
                assert not problems, "\n".join(problems)
                print(f"ok      {name}")
            except Exception as error:  # every kind of failure is one line here, and the next step still runs
                failed += 1
                print(f"FAILED  {name}", *str(error).splitlines()[:4], sep="\n          ")
                ann.picture(f"failed-{failed}-ann")
                bob.picture(f"failed-{failed}-bob")
        browser.close()
    sys.exit(1 if failed else 0)


if __name__ == "__main__":
    main()
