"""Tests loading, login, logout, token revocation and unattended tabs in the web client.

Usage: python3 sessions.py http://127.0.0.1:7411 OPERATOR_TOKEN

The hub must start without accounts. The prerequisites are those of browser.py.
"""

import base64
import json
import os
import re
import shutil
import sys
import urllib.request
import uuid

from playwright.sync_api import expect, sync_playwright
from support import PHONE, expect_online

HUB, OPERATOR_TOKEN = sys.argv[1:]

# Injected into each page. After goOffline(), it cannot connect until it is reloaded.
NETWORK_CONTROL = """
  let socket, isOffline;
  window.WebSocket = class extends WebSocket {
    constructor(url) {
      super(url);
      socket = this;
      if (isOffline) this.close();
    }
  };
  window.goOffline = () => {
    isOffline = true;
    socket.close();
  };
"""


def command(op, token=OPERATOR_TOKEN, **args):
    request = urllib.request.Request(f"{HUB}/v1/{op}", json.dumps(args).encode(), {"Authorization": f"Bearer {token}"})
    with urllib.request.urlopen(request) as response:
        return json.load(response)


def submit(field, text):
    field.fill(text)
    field.press("Enter")


def expect_delivery(page):
    marker = uuid.uuid4().hex
    command("publish", channel="ops", data=marker)
    expect(page.locator(".log").get_by_text(marker)).to_be_visible()
    expect_online(page)


def log_in(page, password):
    page.locator("#name").fill("ann")
    submit(page.locator("#password"), password)
    expect_delivery(page)


def log_in_by_command(page, credentials):
    """Returns once the login is saved, so that it survives a navigation. The browser must not have one."""
    expect_online(page)
    submit(page.locator("textarea"), f"/login {credentials}")
    # Playwright compiles a bare expression again for each poll, which the page's Content Security Policy forbids.
    page.wait_for_function("() => localStorage['hubbub-login']")


def log_out(page):
    page.get_by_role("button", name="Settings").click()
    with page.expect_navigation():
        page.get_by_role("button", name="Log out").click()
    expect(page.locator(".login")).to_be_visible()
    expect(page.locator(".login .error")).not_to_contain_text("could not end")


def page_recovers_from_a_failed_request(page, _):
    page.route("**/core/store.js", lambda route: route.abort(), times=1)
    page.goto(f"{HUB}/ops")
    expect(page.locator("#conversation h1")).to_have_text("ops")


def anonymous_access_works_without_accounts(page, other):
    for tab in (page, other):
        tab.goto(f"{HUB}/ops")
        expect_delivery(tab)
    submit(other.locator("textarea"), "/name bob")
    expect(other.locator(".composer > .sender")).to_have_text("bob")
    submit(other.locator("textarea"), "/go dev")
    other.get_by_role("button", name="Mute").click()
    other.locator(".navigation a", has_text="ops").click()


def first_account_forces_anonymous_users_to_log_in(page, other):
    log_in_by_command(page, OPERATOR_TOKEN)
    page.goto(f"{HUB}/?admin")
    expect_online(page)
    accounts = page.locator("#delivery")
    accounts.get_by_role("button", name="Add a person").click()
    accounts.get_by_label("User name").fill("ann")
    submit(accounts.get_by_label("Password"), "correct-horse")
    expect(other.locator(".login")).to_be_visible()
    expect(other.locator(".login .error")).to_be_empty()
    log_in(other, "correct-horse")


def operator_logs_out(page, _):
    log_out(page)
    page.goto(f"{HUB}/ops")
    log_in(page, "correct-horse")
    # The other browser has added the conversations that it had before its first login.
    expect(page.locator(".navigation a.muted")).to_have_text("dev")


def kick_keeps_the_login_and_drafts(page, other):
    page.locator("textarea").fill("unsent")
    command("kick", name="ann", reason="take a break")
    for tab in (page, other):
        expect(tab.locator(".banner")).to_contain_text("take a break")
        expect_delivery(tab)
    expect(page.locator("textarea")).to_have_value("unsent")


def password_change_revokes_only_other_sessions(page, other):
    tab = page.context.new_page()
    tab.goto(f"{HUB}/ops")
    expect_delivery(tab)
    submit(page.locator("textarea"), "/password")
    page.get_by_label("Current password").fill("correct-horse")
    submit(page.locator("#new-password"), "battery-stäple")
    expect(page.locator("#settings")).to_contain_text("password has been changed")
    expect_delivery(page)
    expect_online(tab)
    tab.close()
    page.reload()
    expect_delivery(page)
    expect(other.locator(".login")).to_be_visible()
    other.goto(f"{HUB}/ops")
    log_in(other, "battery-stäple")


def token_survives_logout(page, other):
    page.goto(f"{HUB}/?admin=tokens")
    expect_online(page)
    tokens = page.get_by_role("region", name="Tokens")
    tokens.get_by_role("button", name="New token").click()
    tokens.get_by_role("button", name="Create token").click()
    expect(tokens.get_by_role("status")).to_contain_text("It does not expire")
    token = tokens.locator(".copy code").inner_text()
    count = len(command("access")["tokens"])
    log_out(page)
    assert len(command("access")["tokens"]) == count - 1

    page.goto(f"{HUB}/ops")
    page.get_by_role("button", name="Use a token").click()
    submit(page.locator("#token"), token)
    expect_delivery(page)
    log_out(page)
    assert "tk_" not in page.evaluate("JSON.stringify([localStorage, sessionStorage])")
    command("channels", token)
    expect_delivery(other)

    page.goto(f"{HUB}/ops")
    log_in(page, password=token)
    log_out(page)
    command("channels", token)


def queue_is_sent_only_by_its_author(_, page):
    def queue_and_reload(text, token):
        page.evaluate("goOffline()")
        expect(page.locator(".banner")).to_contain_text("Offline since")
        submit(page.locator("textarea"), text)
        page.evaluate("async token => (await import('/static/core/storage.js')).saveLogin({ token })", token)
        page.reload()

    queue_and_reload("queued until ann logs in again", None)
    log_in(page, "battery-stäple")

    command("allow", who="everyone", subject="ops", access="read-write")
    queue_and_reload("queued before an anonymous session", None)
    expect(page.locator(".banner")).to_have_text("Not sent: your login has changed")
    expect(page.locator("textarea")).to_have_value("queued before an anonymous session")

    log_in_by_command(page, "ann battery-stäple")
    expect_delivery(page)
    queue_and_reload("queued before the operator", OPERATOR_TOKEN)
    # Until the handshake, the sidebar has ann's link, and the page then leaves her conversations.
    expect_online(page)
    page.get_by_role("link", name="ops").click()
    expect_delivery(page)
    expect(page.locator("textarea")).to_be_empty()

    sent = [(row["from"], row["data"]) for row in command("history", channel="ops")["messages"] if "queued" in row["data"]]
    assert sent == [("ann", "queued until ann logs in again")], sent
    command("allow", who="everyone", subject="ops", access="default")


def tabs_share_a_login_until_the_browser_closes(page, _):
    context = page.context.browser.new_context()
    first, waiting = context.new_page(), context.new_page()
    for tab in (first, waiting):
        tab.goto(f"{HUB}/?alerts" if tab is waiting else f"{HUB}/ops")
        expect(tab.locator(".login")).to_be_visible()
    log_in(first, "battery-stäple")
    expect(waiting.get_by_role("heading", name="Alerts", level=1)).to_be_visible()
    assert "tk_" not in first.evaluate("JSON.stringify([localStorage, sessionStorage, document.cookie])")

    # A mistake in one tab does not end the login of the others.
    submit(first.locator("textarea"), "/login tk_wrong")
    expect(first.locator(".login .error")).not_to_be_empty()
    for tab in (first, waiting):
        tab.close()

    mail = context.new_page()
    mail.set_content(f'<a href="{HUB}/ops" target="_blank" rel="noreferrer">Open</a>')
    with context.expect_page() as opened:
        mail.get_by_role("link").click()
    expect_delivery(opened.value)

    assert [cookie["expires"] for cookie in context.cookies()] == [-1]
    context.clear_cookies()
    opened.value.reload()
    expect(opened.value.locator(".login")).to_be_visible()
    context.close()


def news_waits_for_a_person(page, _):
    def unread():
        return command("conversations", ann, channel="ops")["conversations"][0]["unread"]

    # Unlike another token, a session causes no unread message from the hub.
    login = {"Authorization": f"Basic {base64.b64encode('ann:battery-stäple'.encode()).decode()}"}
    ann = page.request.post(f"{HUB}/v1/token?action=create&of=ann", headers=login).json()["token"]
    [notices] = (it for it in command("conversations", ann)["conversations"] if it.get("with") == "$hub")
    command("read", ann, channel=notices["channel"], message_id=notices["last"])
    command("conversation", ann, action="add", channel="db")
    context = page.context.browser.new_context(viewport=PHONE)
    context.clock.install()
    phone = context.new_page()
    phone.goto(f"{HUB}/ops")
    log_in(phone, "battery-stäple")
    back = phone.locator("#conversation .back")
    expect(back).to_have_text("Conversations")

    context.clock.fast_forward("00:31")
    command("publish", channel="ops", data="@ann the shop is down")
    expect(phone).to_have_title(re.compile(r"^\(1\) "))
    command("alert", action="open", channel="db", text="disk full")
    expect(back).to_contain_text("1 unread1 open alert")
    expect(back.locator(".trouble")).to_be_visible()
    expect(back.locator("> .count")).to_have_css("font-size", "0px")  # not "1 ops"
    assert unread() == 1

    phone.mouse.move(100, 200)
    expect(phone.locator(".log .divider.new + .message")).to_contain_text("the shop is down")
    while unread():
        phone.wait_for_timeout(50)
    context.close()


def connection_failure_is_explained(_, page):
    page.goto(f"{HUB}/?alerts")
    expect_online(page)
    page.evaluate("goOffline()")
    failure = page.locator("#connection-failure")
    expect(failure).to_contain_text("does not forward WebSockets")

    # The hub's answer if a proxy has replaced the Host header.
    page.route("**/v1/ping", lambda route: route.fulfill(response=route.fetch(headers={"Origin": "https://hub.example.org"})))
    page.evaluate("setInterval(() => dispatchEvent(new Event('online')), 200)")  # skips the backoff
    expect(failure).to_contain_text(f"--base-url {HUB}")
    page.unroute_all(behavior="ignoreErrors")
    page.close()


def every_end_of_a_login_clears_all_tabs(page, _):
    def revoke(_):
        command("token", action="delete", of=second.evaluate("JSON.parse(localStorage['hubbub-login']).token"))

    def revoke_while_offline(tab):
        second.evaluate("goOffline()")
        revoke(tab)
        for each in (tab, second):
            expect(each.locator(".login .error")).to_contain_text("This login was ended")

    def expire_while_offline(_):
        for tab in (first, second):
            tab.evaluate("goOffline()")
        context.clock.fast_forward("25:00:00")

    command("publish", channel="layoffs", data="about carol")
    for end, stays in ((log_out, False), (revoke, True), (revoke_while_offline, True), (expire_while_offline, False)):
        context = page.context.browser.new_context()
        context.add_init_script(NETWORK_CONTROL)
        context.clock.install()
        first, second = context.new_page(), context.new_page()
        first.goto(f"{HUB}/ops")
        first.locator("#stay-logged-in").set_checked(stays)
        log_in(first, "battery-stäple")
        first.wait_for_function("() => JSON.parse(localStorage.hubbub).session.author")
        second.goto(f"{HUB}/layoffs")
        expect(second.locator(".log")).to_contain_text("about carol")
        second.locator("textarea").fill("a draft about carol")

        end(first)
        for tab in (first, second):
            expect(tab.locator(".login")).to_be_visible()
            assert "carol" not in tab.content() + tab.locator("textarea").input_value(), end
        if stays:
            expect(second.locator(".login .error")).to_contain_text("drafts and unsent messages were deleted")
        if end is expire_while_offline:
            # The draft is kept only until somebody else logs in.
            first.get_by_role("button", name="Use a token").click()
            submit(first.locator("#token"), OPERATOR_TOKEN)
            expect_online(second)
            assert "draft about" not in second.evaluate("JSON.stringify(localStorage)")
            expect_online(first)
            with second.expect_navigation():
                log_out(first)
        # Leaving the page saves its state.
        second.reload()
        stored = second.evaluate("JSON.stringify([localStorage, sessionStorage])")
        assert not any(word in stored for word in ("carol", "layoffs", "tk_", "masked")), (end, stored)
        assert not context.cookies(), end
        context.close()
        print("ok", end.__name__)


expect.set_options(timeout=30_000)
with sync_playwright() as playwright:
    browser = playwright.chromium.launch(executable_path=os.environ.get("CHROMIUM") or shutil.which("chromium"), args=["--no-sandbox"])
    pages = browser.new_context().new_page(), browser.new_page()
    pages[1].add_init_script(NETWORK_CONTROL)
    for step in (
        page_recovers_from_a_failed_request,
        anonymous_access_works_without_accounts,
        first_account_forces_anonymous_users_to_log_in,
        operator_logs_out,
        kick_keeps_the_login_and_drafts,
        password_change_revokes_only_other_sessions,
        token_survives_logout,
        queue_is_sent_only_by_its_author,
        tabs_share_a_login_until_the_browser_closes,
        connection_failure_is_explained,
        news_waits_for_a_person,
        every_end_of_a_login_clears_all_tabs,
    ):
        step(*pages)
        print("ok", step.__name__)
