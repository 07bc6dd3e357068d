"""A new member of a team opens the web client: python3 member.py http://127.0.0.1:7411 ann correct-horse

The hub has accounts, and the channel `ops`, whose topic is `Release day`. Afterwards the password is `battery-staple`. Needs what
browser.py needs.
"""

import os
import shutil
import sys

from playwright.sync_api import expect, sync_playwright

HUB, NAME, PASSWORD = sys.argv[1:]


def log_in(page):
    page.get_by_label("Name").fill(NAME)
    page.get_by_label("Password").fill(PASSWORD)
    page.get_by_role("button", name="Log in").click()


def chooses_a_channel(page):
    page.goto(HUB)
    log_in(page)
    page.get_by_role("link", name="Release day").click()
    expect(page.get_by_role("heading", name="ops")).to_be_visible()
    expect(page.locator(".talks a")).to_have_text(["ops"])


def changes_the_password(page):
    page.reload()  # from now on the page has a token and not the password
    # The composer rejects commands until the page is online.
    expect(page.locator(".me .fine")).to_be_attached()
    box = page.get_by_label("Message to ops")
    box.fill("/password correct-horse battery-staple")
    box.press("Enter")
    current, new = page.get_by_label("Current"), page.get_by_label("New", exact=True)
    expect(current).to_have_value("")
    for password, answer in (("wrong-horse", "not your current password"), (PASSWORD, "new password counts")):
        current.fill(password)
        new.fill("battery-staple")
        new.press("Enter")
        expect(page.locator("#settings")).to_contain_text(answer)


def sees_who_is_here(page):
    page.goto(f"{HUB}/?hub#accounts")
    expect(page.locator("#accounts")).to_contain_text(NAME)
    expect(page.locator("#accounts")).to_be_in_viewport()
    expect(page.locator(".talks [aria-current]")).to_contain_text("Accounts")


expect.set_options(timeout=15_000)
with sync_playwright() as playwright:
    chromium = os.environ.get("CHROMIUM") or shutil.which("chromium") or shutil.which("google-chrome")
    page = playwright.chromium.launch(executable_path=chromium, args=["--no-sandbox"]).new_page()
    for step in (chooses_a_channel, changes_the_password, sees_who_is_here):
        step(page)
        print("ok", step.__name__.replace("_", " "))
