"""The life cycle of a login in the web client: python3 sessions.py http://127.0.0.1:7411 OPERATOR_TOKEN

The hub has no accounts at the start. Has the same prerequisites as browser.py.
"""

import json
import os
import shutil
import sys
import urllib.request
import uuid

from playwright.sync_api import expect, sync_playwright

HUB, OPERATOR = sys.argv[1:]


def command(op, token=OPERATOR, **args):
    request = urllib.request.Request(f"{HUB}/v1/{op}", json.dumps(args).encode(), {"Authorization": f"Bearer {token}"})
    urllib.request.urlopen(request).close()


def enter(field, text):
    field.fill(text)
    field.press("Enter")


def expect_delivery(page):
    marker = uuid.uuid4().hex
    command("publish", channel="ops", data=marker)
    expect(page.locator(".log").get_by_text(marker)).to_be_visible()
    # Messages are rendered before the page is online, but the composer rejects commands until then.
    expect(page.locator(".me .fine")).to_be_attached()


def log_in(page, password):
    page.locator("#name").fill("ann")
    enter(page.locator("#password"), password)
    expect_delivery(page)


def log_out(page):
    page.get_by_role("button", name="Settings").click()
    with page.expect_navigation():
        page.get_by_role("button", name="Log out").click()
    expect(page.locator(".door")).to_be_visible()


def guests_use_a_hub_without_accounts(page, other):
    for one in (page, other):
        one.goto(f"{HUB}/ops")
        expect_delivery(one)
    enter(other.locator("textarea"), "/name guest")
    expect(other.locator(".say > .who")).to_have_text("guest")


def the_first_account_makes_guests_log_in(page, other):
    enter(page.locator("textarea"), f"/login {OPERATOR}")
    page.goto(f"{HUB}/?hub")
    accounts = page.locator("#accounts")
    accounts.get_by_role("button", name="New").click()
    accounts.get_by_label("Name").fill("ann")
    accounts.get_by_label("Role").select_option("admin")
    enter(accounts.get_by_label("Password"), "correct-horse")
    expect(other.locator(".door")).to_be_visible()
    expect(other.locator(".door .wrong")).to_be_empty()
    log_in(other, "correct-horse")


def the_operator_logs_out(page, _):
    log_out(page)
    page.goto(f"{HUB}/ops")
    log_in(page, "correct-horse")


def a_password_change_ends_only_other_logins(page, other):
    enter(page.locator("textarea"), "/password")
    page.get_by_label("Current").fill("correct-horse")
    enter(page.locator("#next"), "battery-stäple")
    expect(page.locator("#settings")).to_contain_text("new password counts")
    expect_delivery(page)
    page.reload()
    expect_delivery(page)
    expect(other.locator(".door")).to_be_visible()
    log_in(other, "battery-stäple")


def a_token_created_with_the_password_outlives_the_login(page, other):
    page.goto(f"{HUB}/?hub")
    tokens = page.locator("#tokens")
    tokens.get_by_role("button", name="New").click()
    tokens.get_by_label("Account").fill("ann")
    enter(tokens.get_by_label("Your password"), "battery-stäple")
    token = tokens.locator("output code").inner_text()
    log_out(page)
    assert "tk_" not in page.evaluate("JSON.stringify([localStorage, sessionStorage])")
    command("channels", token)
    expect_delivery(other)


expect.set_options(timeout=30_000)
with sync_playwright() as playwright:
    browser = playwright.chromium.launch(executable_path=os.environ.get("CHROMIUM") or shutil.which("chromium"), args=["--no-sandbox"])
    pages = browser.new_page(), browser.new_page()
    for step in (
        guests_use_a_hub_without_accounts,
        the_first_account_makes_guests_log_in,
        the_operator_logs_out,
        a_password_change_ends_only_other_logins,
        a_token_created_with_the_password_outlives_the_login,
    ):
        step(*pages)
        print("ok", step.__name__)
