"""Tests the second factor, the list of sessions and security notices in the web client.

Usage: python3 second_factor.py http://127.0.0.1:7411 OPERATOR_TOKEN AXE_JS [SCREENSHOT_DIR]

The hub must be new. The prerequisites are oathtool and those of browser.py.
"""

import base64
import os
import shutil
import subprocess
import sys
import time

from playwright.sync_api import expect, sync_playwright
from support import DESKTOP, auditor, click, commander, expect_online, log_in, log_out

HUB, OPERATOR_TOKEN = sys.argv[1:3]
command, audit = commander(HUB, OPERATOR_TOKEN), auditor(*sys.argv[3:])
# The codes of the authenticator app that have yet to be used, and the recovery codes.
codes, recovery_codes = [], []


def oathtool(secret, unix_time):
    return subprocess.check_output(["oathtool", "--totp", "--base32", f"--now=@{unix_time}", secret], text=True).strip()


def submit(field, text):
    field.fill(text)
    field.press("Enter")


def enter_password(page):
    page.locator("#name").fill("bob")
    submit(page.locator("#password"), "correct-horse")
    expect(page.locator("#code")).to_be_focused()
    expect(page.locator(".login .error")).to_be_empty()


def factor_is_turned_on(page, other):
    log_in(other, f"{HUB}/ops", "bob")
    log_in(page, f"{HUB}/ops", "bob")
    assert page.request.get(f"{HUB}/v1/channels", headers={"Authorization": f"Basic {base64.b64encode(b'bob:correct-horse').decode()}"}).ok
    click(page, "Settings")
    click(page, "Two-factor authentication")
    dialog = page.locator("#settings")
    submit(dialog.get_by_label("Current password"), "correct-horse")
    expect(dialog.locator(".problem")).to_contain_text("at 127.0.0.1")
    submit(dialog.get_by_label("Code", exact=True), "12345")
    expect(dialog.get_by_role("alert")).to_contain_text("clock must agree")
    audit(page, "second-factor")

    # The hub also accepts the next step's code, so nobody has to wait for it.
    secret, now = dialog.locator(".copy code").inner_text(), int(time.time())
    codes.append(oathtool(secret, now + 30))
    submit(dialog.get_by_label("Code", exact=True), oathtool(secret, now))
    with page.expect_download() as download:
        dialog.get_by_role("link", name="Download").click()
    recovery_codes.extend(download.value.path().read_text().split())
    assert len(recovery_codes) == 10 and recovery_codes == dialog.locator(".copy code").inner_text().split()
    expect(dialog).to_contain_text("1 other session")
    audit(page, "recovery-codes")
    click(dialog, "Done")


def code_works_once(page, _):
    log_out(page)
    enter_password(page)
    audit(page, "login")
    submit(page.locator("#code"), codes[0])
    expect_online(page)
    log_out(page)
    enter_password(page)
    submit(page.locator("#code"), codes[0])
    expect(page.locator(".login .error")).to_contain_text("has been used")


def recovery_code_logs_in(page, _):
    submit(page.locator("#code"), recovery_codes[0].upper())
    expect_online(page)


def other_sessions_are_ended(page, other):
    page.goto(f"{HUB}/?admin=tokens")
    expect_online(page)
    expect(page.get_by_role("row").filter(has_text="This session")).to_contain_text("from 127.0.0.1")
    click(page, "End all other sessions")
    audit(page, "sessions")
    click(page, "End sessions")
    expect(other.locator(".login")).to_be_visible()
    expect(page.get_by_role("cell", name="Session", exact=True)).to_have_count(0)
    expect_online(page)


def notice_appears_in_a_fresh_browser(*_):
    fresh.goto(HUB)
    enter_password(fresh)
    submit(fresh.locator("#code"), recovery_codes[1])
    expect_online(fresh)
    # The people load last, and move the link down.
    expect(fresh.locator(".navigation a")).to_contain_text(["ann", "Hubbub"])
    fresh.locator(".navigation a", has_text="Hubbub").click()
    expect(fresh.locator(".log .message", has_text="authentication was turned")).to_have_count(1)
    expect(fresh.locator("#leave")).to_be_hidden()
    audit(fresh, "notices")


def admin_removes_the_factor(page, _):
    log_out(page)
    log_in(page, f"{HUB}/?admin", "ann")
    badge = page.get_by_text("Two-factor", exact=True)
    expect(badge).to_have_count(1)
    click(page, "More for bob")
    click(page, "Remove two-factor")
    audit(page, "people")
    click(page, "Remove")
    expect(badge).to_have_count(0)
    expect(fresh.locator(".log .message", has_text="authentication was turned")).to_have_count(2)
    log_out(fresh)
    log_in(fresh, HUB, "bob")


for name, role in (("ann", "admin"), ("bob", "member")):
    command("account", action="add", name=name, role=role, password="correct-horse")

expect.set_options(timeout=30_000)
with sync_playwright() as playwright:
    browser = playwright.chromium.launch(executable_path=os.environ.get("CHROMIUM") or shutil.which("chromium"), args=["--no-sandbox"])
    pages, errors = [browser.new_page(viewport=DESKTOP) for _ in range(2)], []
    fresh = browser.new_page(viewport=DESKTOP)
    for page in (*pages, fresh):
        page.on("pageerror", lambda error: errors.append(error))
    for step in (
        factor_is_turned_on,
        code_works_once,
        recovery_code_logs_in,
        other_sessions_are_ended,
        notice_appears_in_a_fresh_browser,
        admin_removes_the_factor,
    ):
        step(*pages)
        assert not errors, errors
        print("ok", step.__name__)
