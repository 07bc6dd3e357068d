"""Drives one person's desktop and phone for tests/e2e/conversations/devices.rs.

Usage: python3 devices.py DESKTOP_HUB PHONE_HUB TOKEN [SCREENSHOT_DIRECTORY]

Reads the names of steps from standard input, and prints each name once its step has passed. The caller plays the
colleagues and the terminal in between. The prerequisites are those of browser.py.
"""

import json
import os
import re
import shutil
import sys

from playwright.sync_api import expect, sync_playwright

DESKTOP_HUB, PHONE_HUB, TOKEN = sys.argv[1:4]
COMMAND = "rm -rf /var/*/tmp/*.log"
SECRET = "the password is hunter2"


class Device:
    """A page in its own browser context."""

    def __init__(self, browser, name, url, **settings):
        self.name = name
        self.errors = []
        self.page = browser.new_context(locale="en-GB", **settings).new_page()
        self.page.on("pageerror", lambda error: self.errors.append(str(error)))
        self.page.add_init_script(f"sessionStorage.token = {json.dumps(TOKEN)}")
        self.page.goto(url)
        self.log = self.page.locator(".log")
        self.texts = self.log.locator(".message[data-id] .content")
        self.composer = self.page.locator(".composer textarea")

    def entry(self, name):
        return self.page.locator(".navigation a", has_text=name)

    def message(self, text):
        return self.log.locator(".message", has=self.page.get_by_text(text, exact=True))

    def open(self, name):
        if self.page.locator("#conversation .back").is_visible():
            self.page.locator("#conversation .back").click()
        self.entry(name).click()
        expect(self.page.locator("#conversation h1")).to_have_text(name)

    def send(self, text):
        self.composer.fill(text)
        self.composer.press("Enter")
        expect(self.message(text)).not_to_have_class(re.compile("pending"))

    def scroll_until(self, text, direction):
        """Scrolls to the end of the rendered rows, again and again, until a message is among them."""
        script = """async ([text, direction]) => {
          const log = document.querySelector(".log");
          const deadline = Date.now() + 30_000;
          while (![...log.querySelectorAll(".content")].some((row) => row.textContent === text)) {
            if (Date.now() > deadline) throw new Error(`scrolling did not reach "${text}"`);
            log.scrollBy(0, direction * log.scrollHeight);
            log.dispatchEvent(new WheelEvent("wheel"));
            await new Promise(requestAnimationFrame);
          }
        }"""
        self.page.evaluate(script, [text, direction])

    def screenshot(self, view):
        if len(sys.argv) > 4:
            self.page.screenshot(path=os.path.join(sys.argv[4], f"{view}-{self.name}.png"))


def count_the_weekend(desktop, phone):
    for device in (desktop, phone):
        expect(device.entry("ops")).to_contain_text("500 unread")
        expect(device.entry("ops")).to_contain_text("1 mention")
        device.screenshot("unread")


def read_the_weekend(desktop, phone):
    desktop.open("ops")
    expect(desktop.log.locator(".divider.new + .message")).to_contain_text("update 1.")
    expect(desktop.message("update 1.")).to_be_in_viewport()
    # The other devices count only what is still below the screen.
    expect(phone.entry("ops")).to_contain_text(re.compile(r"4\d\d unread"))
    desktop.screenshot("first-unread")

    desktop.scroll_until("@ann the certificate expired", 1)
    expect(desktop.log.locator("mark")).to_have_text("ann")
    desktop.page.get_by_role("button", name="Jump to latest").click()
    expect(desktop.message("update 500.")).to_be_in_viewport()
    for device in (desktop, phone):
        expect(device.entry("ops").locator(".count")).to_have_count(0)

    phone.open("ops")
    expect(phone.message("update 500.")).to_be_in_viewport()
    phone.scroll_until("have a nice weekend", -1)


def answer_bob(desktop, _):
    desktop.open("bob")
    expect(desktop.texts).to_have_text(["can I restart db1?"])
    desktop.send("NO, wait until 3")


def see_both_directions(desktop, phone):
    phone.page.reload()
    phone.open("bob")
    for device in (desktop, phone):
        expect(device.texts).to_have_text(["can I restart db1?", "NO, wait until 3", "ok"])
        device.screenshot("direct")


def write_to_offline_colleague(desktop, phone):
    for device in (desktop, phone):
        device.page.keyboard.press("Control+k")
        device.page.keyboard.type("carol")
        expect(device.page.locator("#destinations [aria-selected=true]")).to_contain_text("carol")
        device.page.keyboard.press("Enter")
        expect(device.page.locator("#topic")).to_have_text("Direct conversation with @carol")
        device.send(f"hello from the {device.name}")
    for device in (desktop, phone):
        expect(device.texts).to_have_text([f"hello from the {name}" for name in ("terminal", "desktop", "phone")])


def exchange_commands(desktop, phone):
    for device in (desktop, phone):
        device.open("general")
    desktop.send(COMMAND)
    phone.send(SECRET)
    for device in (desktop, phone):
        expect(device.texts).to_have_text([f"sudo {COMMAND}", COMMAND, SECRET])


def edit_and_delete(desktop, phone):
    desktop.composer.press("ArrowUp")
    editor = desktop.page.get_by_label("Edit message")
    expect(editor).to_have_value(SECRET)
    editor.fill(f"{SECRET}!")
    desktop.screenshot("edit")
    editor.press("Enter")
    expect(phone.texts.last).to_have_text(f"{SECRET}! (edited)")

    desktop.page.keyboard.press("Control+f")
    desktop.page.keyboard.type("hunter2")
    expect(desktop.page.locator("#search-bar output")).to_have_text("1 result")
    phone.texts.last.tap()
    phone.page.get_by_role("button", name="Message actions").tap()
    phone.screenshot("menu")
    phone.page.get_by_role("button", name="Delete").tap()
    phone.page.get_by_role("button", name="Delete for everyone").tap()
    expect(desktop.page.locator("#search-bar output")).to_have_text("No results")
    desktop.page.keyboard.press("Escape")
    for device in (desktop, phone):
        expect(device.texts.last).to_have_text("Deleted")
        assert "hunter2" not in device.page.evaluate("document.body.textContent + JSON.stringify(localStorage)")


def search_and_mute(desktop, phone):
    phone.page.get_by_role("button", name="Search").tap()
    phone.page.get_by_role("searchbox").fill("expired certificate")
    expect(phone.texts).to_have_text(["ops@ann the certificate expired"])
    phone.page.get_by_role("button", name="Filters").tap()
    phone.screenshot("search")
    phone.texts.tap()
    expect(phone.log.locator(".highlighted")).to_contain_text("the certificate expired")
    expect(phone.message("update 251.")).to_be_in_viewport()

    phone.page.get_by_role("button", name="Mute").tap()
    expect(desktop.entry("ops")).to_have_class(re.compile("muted"))


def preview_a_search_result(desktop, phone):
    desktop.page.keyboard.press("Control+f")
    desktop.page.get_by_role("searchbox").fill("lunch")
    expect(desktop.texts).to_have_text(["foodlunch is here"])
    desktop.texts.click()
    expect(desktop.log.locator(".highlighted")).to_contain_text("lunch is here")
    expect(desktop.page.get_by_role("button", name="Join", exact=True)).to_be_visible()
    expect(desktop.entry("food")).to_have_count(0)


def join_by_sending(desktop, phone):
    expect(desktop.texts).to_have_text(["lunch is here", "it is pizza"])
    desktop.send("coming")
    expect(desktop.page.get_by_role("button", name="Join", exact=True)).to_be_hidden()
    for device in (desktop, phone):
        expect(device.entry("food")).to_have_text("food")


expect.set_options(timeout=30_000)
with sync_playwright() as playwright:
    browser = playwright.chromium.launch(executable_path=os.environ.get("CHROMIUM") or shutil.which("chromium"), args=["--no-sandbox"])
    devices = (
        Device(browser, "desktop", f"{DESKTOP_HUB}/general"),
        Device(browser, "phone", f"{PHONE_HUB}/?list", viewport={"width": 390, "height": 844}, has_touch=True, is_mobile=True),
    )
    for line in sys.stdin:
        try:
            globals()[line.strip()](*devices)
        except Exception:
            for device in devices:
                device.screenshot("failed")
            raise
        assert not any(device.errors for device in devices), [device.errors for device in devices]
        print(line.strip())
