"""Tests that the web client loses nothing that was typed, and is right about what was sent.

Usage: python3 drafts.py http://127.0.0.1:7411 OPERATOR_TOKEN PATH_OF_AXE [SCREENSHOT_DIRECTORY]

The hub must start without accounts. Needs the prerequisites of browser.py.
"""

import contextlib
import json
import os
import shutil
import socket
import socketserver
import sys
import threading
import time
from typing import ClassVar
from urllib.error import HTTPError
from urllib.parse import urlsplit

from playwright.sync_api import expect, sync_playwright
from support import DESKTOP, auditor, click, commander, expect_online, log_in, log_out, serve

HUB, OPERATOR_TOKEN, AXE = sys.argv[1:4]
command = commander(HUB, OPERATOR_TOKEN)
audit = auditor(AXE, *sys.argv[4:])
LATER = time.strftime("%Y-%m-%dT09:30", time.localtime(time.time() + 3 * 86400))


class Network(socketserver.BaseRequestHandler):
    """Relays between the browser and the hub."""

    is_down = False
    drops_replies = False
    # The network goes down as soon as the browser sends these bytes.
    fails_at = None
    sockets: ClassVar[list[socket.socket]] = []

    @classmethod
    def cut(cls):
        cls.is_down = True
        while cls.sockets:
            with contextlib.suppress(OSError):
                cls.sockets.pop().shutdown(socket.SHUT_RDWR)

    @classmethod
    def restore(cls, *pages):
        cls.is_down, cls.drops_replies, cls.fails_at = False, False, None
        for page in pages:
            page.evaluate("dispatchEvent(new Event('online'))")
            expect_online(page)

    def handle(self):
        address = urlsplit(HUB)
        with socket.create_connection((address.hostname, address.port)) as hub, contextlib.suppress(OSError):
            Network.sockets += [hub, self.request]
            threading.Thread(target=self.relay_replies, args=(hub,), daemon=True).start()
            while not Network.is_down and (data := self.request.recv(65536)):
                if Network.fails_at and Network.fails_at in data:
                    Network.cut()
                hub.sendall(data)
            hub.shutdown(socket.SHUT_RDWR)

    def relay_replies(self, hub):
        with contextlib.suppress(OSError):
            while data := hub.recv(65536):
                if not Network.drops_replies:
                    self.request.sendall(data)
            self.request.shutdown(socket.SHUT_RDWR)


URL = f"http://{serve(Network)}"


def box(page):
    return page.get_by_role("textbox", name="Message to")


def send(page, text):
    box(page).fill(text)
    box(page).press("Enter")


def switch_to(page, name):
    page.get_by_role("navigation", name="Conversations").get_by_text(name, exact=True).first.click()
    expect(box(page)).to_have_attribute("aria-label", f"Message to {name}")


def open_tab(context, path):
    page = context.new_page()
    page.goto(f"{URL}/{path}")
    expect_online(page)
    return page


def log_in_as_bob(page):
    """Returns another browser, and its tab."""
    context = page.context.browser.new_context(viewport=DESKTOP)
    tab = context.new_page()
    log_in(tab, f"{URL}/general", "bob")
    return context, tab


def go_offline(*pages):
    Network.cut()
    for page in pages:
        expect(page.locator(".banner")).to_contain_text("Offline since")


def attach(page, *names):
    with page.expect_file_chooser() as chooser:
        page.locator(".input-box .attach").click()
    chooser.value.set_files([{"name": name, "mimeType": "text/plain", "buffer": b"contents"} for name in names])
    expect(page.locator(".file-previews li")).to_have_count(len(names))


def expect_saved_files(page, count):
    """Waits until IndexedDB has this many files."""
    count_files = """() => new Promise((resolve) => {
      indexedDB.open("hubbub").onsuccess = ({ target: { result: database } }) => {
        database.transaction("files").objectStore("files").count().onsuccess = ({ target }) => resolve(target.result);
        database.close();
      };
    })"""
    wait_until(page, lambda: page.evaluate(count_files) == count)


def fill_options(page, title):
    click(page, "Title, priority, tags")
    page.locator("#title").fill(title)
    page.locator("#priority").select_option("High")
    page.locator("#tags").fill("hr")


def expect_options(page, title):
    expect(page.locator("#title")).to_be_visible()
    for field, value in ("#title", title), ("#priority", "4"), ("#tags", "hr"):
        expect(page.locator(field)).to_have_value(value)


def expect_delivered(page, text):
    expect(page.locator(".log .message:not(.pending, .scheduled)", has_text=text)).to_have_count(1)
    expect(page.locator(".log .pending")).to_have_count(0)


def history(channel):
    return command("history", channel=channel, limit=100)["messages"]


def texts(channel):
    return [message["data"] for message in history(channel)]


def wait_until(page, condition):
    deadline = time.monotonic() + 30
    while not condition():
        assert time.monotonic() < deadline, "timed out"
        page.wait_for_timeout(50)


def draft_stays_in_its_conversation_with_every_option(page):
    switch_to(page, "staff")
    fill_options(page, "Layoffs")
    page.locator("#send-at").fill(LATER)
    attach(page, "names.txt")
    box(page).fill("not yet public")

    for name, text in ("bob", "my salary is 91k"), ("general", "good morning"):
        switch_to(page, name)
        expect(box(page)).to_be_empty()
        expect(page.locator(".message-options")).to_be_hidden()
        expect(page.locator(".file-previews")).to_be_hidden()
        send(page, text)
        expect_delivered(page, text)
    assert command("schedules")["schedules"] == []
    assert history("general")[-1]["headers"].keys() == {"typed", "typed-id"}

    switch_to(page, "staff")
    expect(page.locator(".file-previews")).to_contain_text("names.txt")
    audit(page, "draft")
    click(page, "Remove names.txt")
    page.reload()
    expect_online(page)
    expect_options(page, "Layoffs")
    expect(page.locator("#send-at")).to_have_value(LATER)
    expect(box(page)).to_have_value("not yet public")
    box(page).press("Enter")
    expect(page.locator(".scheduled")).to_contain_text("not yet public")
    expect(page.locator(".message-options")).to_be_hidden()
    [scheduled] = command("schedules")["schedules"]
    assert (scheduled["channel"], scheduled["headers"]["title"]) == ("staff", "Layoffs"), scheduled


def editing_a_scheduled_message_spares_it_and_the_draft(page):
    [original] = command("schedules")["schedules"]
    box(page).fill("half a thought")
    click(page.locator(".scheduled"), "Edit")
    expect_options(page, "Layoffs")
    box(page).fill("never mind")
    audit(page, "edit")
    box(page).press("Escape")
    expect(box(page)).to_have_value("half a thought")
    expect(page.locator(".message-options")).to_be_hidden()
    assert command("schedules")["schedules"] == [original]

    click(page.locator(".scheduled"), "Edit")
    page.locator("#send-at").fill("2020-01-01T09:30")
    send(page, "still not public")
    expect(page.locator(".banner")).to_contain_text("in the past")
    assert command("schedules")["schedules"] == [original]
    page.locator("#send-at").fill(LATER)
    box(page).press("Enter")
    expect(page.locator(".scheduled")).to_contain_text("still not public")
    expect(box(page)).to_have_value("half a thought")
    [edited] = command("schedules")["schedules"]
    assert all(edited[field] == original[field] for field in ("id", "at", "headers")), edited

    click(page.locator(".scheduled"), "Edit")
    click(page, "Now")
    box(page).press("Enter")
    expect_delivered(page, "still not public")
    expect(box(page)).to_have_value("half a thought")
    assert command("schedules")["schedules"] == []


def edit_of_a_sent_message_waits_like_a_draft(page):
    def editor(tab):
        return tab.get_by_role("textbox", name="Edit message")

    switch_to(page, "general")
    expect_delivered(page, "good morning")
    box(page).press("ArrowUp")
    editor(page).fill("good evening")
    switch_to(page, "ops")
    expect(editor(page)).to_have_count(0)
    page.go_back()
    expect(editor(page)).to_have_value("good evening")

    # After a forced switch, an editor that took the focus would get keys meant for other readers.
    page.reload()
    expect_online(page)
    expect(editor(page)).to_have_value("good evening")
    expect(editor(page)).not_to_be_focused()

    other_row = page.locator(".log .message", has_text="hello")
    other_row.hover()
    click(other_row, "Message actions")
    click(other_row, "Cancel")
    expect(editor(page)).to_have_value("good evening")

    tab = open_tab(page.context, "general")
    editor(tab).fill("good night")
    expect(editor(page)).to_have_value("good night")
    editor(tab).press("Enter")
    for each in tab, page:
        expect(editor(each)).to_have_count(0)
    assert texts("general")[-1] == "good night"
    tab.close()

    box(page).press("ArrowUp")
    editor(page).fill("never mind")
    editor(page).press("Escape")
    expect(box(page)).to_be_focused()
    expect(editor(page)).to_have_count(0)
    assert "never mind" not in page.evaluate("JSON.stringify(localStorage)")

    # The form of a change that has succeeded closes although the reply is lost.
    def lose_reply(button, result):
        Network.drops_replies = True
        click(page.locator(".message-panel"), button)
        wait_until(page, lambda: texts("general")[-1] == result)
        go_offline(page)
        expect(page.locator(".message-panel")).to_contain_text("connection lost")
        Network.restore(page)
        expect(page.locator(".log .message").last).to_contain_text(result or "Deleted")
        expect(page.locator(".message-panel")).to_have_count(0)

    send(page, "tpyo")
    expect_delivered(page, "tpyo")
    box(page).press("ArrowUp")
    editor(page).fill("typo ")
    lose_reply("Save", "typo")
    box(page).press("ArrowUp")
    editor(page).fill("")
    editor(page).press("Enter")
    lose_reply("Delete for everyone", "")


def two_tabs_send_through_an_outage(page):
    first, second, third = (open_tab(page.context, "ops") for _ in range(3))
    go_offline(first, second, third)
    lines = ["one", "two", "three", "four", "five"]
    for tab, text in zip((first, second, first, second, third), lines):
        send(tab, text)
        # The tabs share the draft, so the next one waits until it has seen this one send.
        for other in first, second, third:
            other.wait_for_function("text => JSON.stringify(localStorage).includes(`data\\\\\":\\\\\"${text}`)", arg=text)
            expect(box(other)).to_be_empty()
    third.close()
    box(first).fill("a draft for ops")
    switch_to(second, "general")
    box(second).fill("a draft for general")

    Network.restore(first, second, page)
    for text in lines:
        expect_delivered(first, text)
    assert texts("ops") == ["hello", *lines], texts("ops")
    for tab, text in (first, "a draft for ops"), (second, "a draft for general"):
        tab.reload()
        expect(box(tab)).to_have_value(text)

    # What one tab sends is no longer a draft in the other.
    expect_online(second)
    switch_to(second, "ops")
    box(second).press("Enter")
    expect_delivered(first, "a draft for ops")
    expect(box(first)).to_be_empty()
    first.close()
    second.close()


def failed_upload_returns_to_the_draft(page):
    switch_to(page, "ops")
    fill_options(page, "Logs")
    attach(page, "a.txt", "b.txt", "c.txt")
    Network.fails_at = b"filename=b.txt"
    send(page, "see these")
    expect(page.locator(".banner")).to_contain_text("Offline since")
    expect(page.locator(".banner")).to_contain_text("could not upload b.txt")
    expect(page.locator(".file-previews bdi")).to_have_text(["b.txt", "c.txt"])
    audit(page, "upload")

    # Neither the outage nor another page hides an error.
    page.locator("#mute").click()
    expect(page.locator(".banner")).to_contain_text("Notifications not changed")
    page.get_by_role("link", name="Inbox").click()
    expect(box(page)).to_be_hidden()
    page.keyboard.press("Alt+m")
    expect(page.locator("#warning")).to_contain_text("Notifications not changed")
    page.go_back()
    box(page).press("Enter")
    expect(page.locator(".banner")).to_contain_text("you are offline")

    Network.restore(page)
    expect(page.locator(".banner")).not_to_contain_text("you are offline")
    expect(page.locator("#warning")).to_be_hidden()
    expect(page.locator(".banner")).to_contain_text("could not upload b.txt")
    expect_options(page, "Logs")
    box(page).press("Enter")
    wait_until(page, lambda: "c.txt" in texts("ops"))
    assert texts("ops")[-3:] == ["see these", "b.txt", "c.txt"], texts("ops")
    expect(page.locator(".banner")).to_be_hidden()


def files_outlast_a_reload_but_not_a_logout(page):
    context, tab = log_in_as_bob(page)
    attach(tab, "a.txt", "b.txt")
    with tab.expect_file_chooser() as chooser:
        tab.locator(".input-box .attach").click()
    chooser.value.set_files({"name": "c.png", "mimeType": "image/png", "buffer": tab.request.get(f"{URL}/static/icons/badge.png").body()})
    expect_saved_files(tab, 3)
    tab.reload()
    expect_online(tab)
    expect(tab.locator(".file-previews bdi")).to_have_text(["a.txt", "b.txt", "c.png"])
    wait_until(tab, lambda: tab.locator(".file-previews img").evaluate("image => image.naturalWidth"))
    click(tab, "Remove c.png")
    expect_saved_files(tab, 2)

    # The page is left during the upload, and another tab sends the files.
    Network.drops_replies = True
    send(tab, "two files")
    expect(tab.locator(".log .pending")).to_contain_text("a.txt")
    tab.goto("about:blank")
    Network.cut()
    Network.restore()
    tab = open_tab(context, "general")
    expect(tab.locator(".file-previews bdi")).to_have_text(["a.txt", "b.txt"])
    box(tab).press("Enter")
    wait_until(tab, lambda: texts("general")[-2:] == ["two files", "b.txt"])
    url = json.loads(history("general")[-1]["headers"]["attachment"])["url"]
    assert tab.request.get(HUB + urlsplit(url).path).text() == "contents"
    expect_saved_files(tab, 0)
    expect_delivered(tab, "b.txt")

    attach(tab, "private.txt")
    expect_saved_files(tab, 1)
    log_out(tab)
    expect_saved_files(tab, 0)
    context.close()


def refused_message_returns_whole(page):
    sockets = []
    page.on("websocket", lambda opened: sockets.append(opened))
    fill_options(page, "A long log")
    send(page, "é" * 600_000)
    expect(page.locator(".banner")).to_contain_text("Not sent: the message is too large")
    expect_options(page, "A long log")
    assert len(box(page).input_value()) == 600_000

    send(page, "a short log")
    expect_delivered(page, "a short log")
    assert history("ops")[-1]["headers"]["title"] == "A long log"
    assert not sockets, "the connection was lost"


def stored_message_is_recognized_after_a_long_stall(page):
    tab = open_tab(page.context, "ops")
    published = []
    tab.on("websocket", lambda opened: opened.on("framesent", lambda frame: published.append(json.loads(frame).get("data"))))
    Network.drops_replies = True
    send(tab, "stored")
    wait_until(tab, lambda: "stored" in texts("ops"))
    go_offline(tab)
    send(tab, "queued")
    page.goto("about:blank")
    tab.evaluate("() => { const now = Date.now; Date.now = () => now() + 180_000; }")

    Network.restore(tab)
    expect_delivered(tab, "queued")
    expect_delivered(tab, "stored")
    expect(tab.locator(".banner")).to_be_hidden()
    expect(box(tab)).to_be_empty()
    # The hub's clock has not advanced, so it would hide a retry that it would otherwise double.
    assert list(filter(None, published)) == ["queued"], published
    tab.close()


def offline_page_recovers_in_a_direct_conversation(page):
    def unread():
        return command("conversations", ann, channel="#ops")["conversations"][0]["unread"]

    # What is read during an outage stays read, and what is missed does not become so.
    page.goto(f"{URL}/ops")
    expect_delivered(page, "queued")
    switch_to(page, "general")
    command("publish", bob, channel="ops", data="seen")
    link = page.locator(".navigation a", has_text="ops")
    expect(link).to_contain_text("1 unread")
    go_offline(page)
    command("publish", bob, channel="ops", data="missed")
    switch_to(page, "ops")
    expect(link).not_to_contain_text("unread")
    switch_to(page, "general")
    Network.restore(page)
    expect(link).to_contain_text("1 unread")
    wait_until(page, lambda: unread() == 1)

    page.goto(f"{URL}/#%40bob")
    page.evaluate("navigator.serviceWorker.ready.then(() => {})")
    Network.cut()
    page.reload()
    expect(page.get_by_role("heading", name="The hub is unreachable")).to_be_visible()
    Network.restore()
    expect(box(page)).to_have_attribute("aria-label", "Message to bob")


def keys_in_flight_go_nowhere_when_a_channel_is_lost(page):
    context, tab = log_in_as_bob(page)
    command("private", ann, action="create", channel="hr", members=["bob"])
    switch_to(tab, "hr")
    box(tab).fill("we will let")
    command("private", ann, action="remove", channel="hr", members=["bob"])
    expect(box(tab)).not_to_have_attribute("aria-label", "Message to hr")
    tab.keyboard.type(" carol go")
    expect(box(tab)).to_be_empty()
    expect(box(tab)).not_to_be_focused()
    tab.keyboard.press("Alt+ArrowDown")
    expect(box(tab)).to_be_focused()
    context.close()


def own_switch_keeps_the_cursor(page):
    context = page.context.browser.new_context(viewport=DESKTOP, has_touch=True, is_mobile=True)
    tab = context.new_page()
    log_in(tab, f"{URL}/general", "bob")
    assert not tab.evaluate("matchMedia('(hover: hover)').matches")
    command("private", ann, action="create", channel="party", members=["bob"])
    switch_to(tab, "party")
    box(tab).focus()
    for switch, name in (
        (tab.go_back, "general"),
        (tab.go_forward, "party"),
        (lambda: send(tab, "/leave"), "general"),
        (lambda: tab.keyboard.press("Alt+ArrowDown"), "ann"),
    ):
        switch()
        expect(box(tab)).to_have_attribute("aria-label", f"Message to {name}")
        expect(box(tab)).to_be_focused()
    context.close()


def recovered_message_keeps_its_attachment(page):
    context, tab = log_in_as_bob(page)
    attach(tab, "plan.txt")
    send(tab, "the plan")
    expect_delivered(tab, "the plan")
    attachment = history("general")[-1]["headers"]["attachment"]
    # The hub refuses this message of an earlier page load, because of its time.
    unsent = {"channel": "#general", "data": "again", "headers": {"attachment": attachment}, "dueAt": "2020-01-01T09:30:00Z"}
    tab.evaluate("it => localStorage['hubbub-unsent:1'] = JSON.stringify({ ...it, once: '1', author: 'bob', queuedAt: 1 })", unsent)
    for _ in range(2):
        tab.reload()
        expect_online(tab)
        expect(box(tab)).to_have_value("again")
        expect(tab.locator(".file-previews bdi")).to_have_text(["plan.txt"])
    click(tab, "Now")
    box(tab).press("Enter")
    expect_delivered(tab, "again")
    assert json.loads(history("general")[-1]["headers"]["attachment"]) == json.loads(attachment)
    context.close()


def input_outlasts_an_expired_login(page):
    context, tab = log_in_as_bob(page)
    go_offline(tab)
    send(tab, "queued before the expiry")
    box(tab).fill("a draft before the expiry")
    attach(tab, "kept.txt")
    expect_saved_files(tab, 1)
    tab.goto("about:blank")
    Network.restore()
    tab.goto(f"{URL}/static/icon.svg")
    tab.evaluate("localStorage['hubbub-login'] = JSON.stringify({ ...JSON.parse(localStorage['hubbub-login']), expiresAt: 1 })")
    tab.goto(f"{URL}/general")
    expect(tab.locator(".login .error")).to_contain_text("Log in again to get back your drafts")
    assert "before the expiry" not in tab.content()
    log_in(tab, f"{URL}/general", "bob")
    expect_delivered(tab, "queued before the expiry")
    expect(box(tab)).to_have_value("a draft before the expiry")
    box(tab).press("Enter")
    expect_delivered(tab, "a draft before the expiry")
    assert "kept.txt" in history("general")[-1]["headers"]["attachment"]
    context.close()


def offline_logout_asks_and_says_that_the_login_is_valid(page):
    context, tab = log_in_as_bob(page)
    tab.evaluate("navigator.serviceWorker.ready.then(() => {})")
    go_offline(tab)
    send(tab, "never sent")
    click(tab, "Settings")
    click(tab, "Log out")
    expect(tab.locator("#settings")).to_contain_text("deletes 1 unsent message")
    expect(tab.locator("#settings")).to_contain_text("hubbub token logout")
    audit(tab, "logout")
    with tab.expect_navigation():
        click(tab, "Log out anyway")
    Network.restore()
    expect(tab.locator(".login .error")).to_contain_text("the hub could not end it")

    # Without a WebSocket, as at the start of a ban, the token's secret ends the login.
    log_in(tab, f"{URL}/general", "bob")
    token = tab.evaluate("import('/static/core/storage.js').then(({ loadLogin }) => loadLogin().token)")
    tab.evaluate("() => { window.WebSocket = class { close() {} }; }")
    go_offline(tab)
    Network.restore()
    click(tab, "Settings")
    click(tab, "Log out")
    with tab.expect_navigation():
        click(tab, "Log out anyway")
    expect(tab.locator(".login")).to_be_visible()
    expect(tab.locator(".login .error")).to_be_empty()
    with contextlib.suppress(HTTPError):
        command("channels", token)
        raise AssertionError("the login is still valid")
    context.close()


for name, role in ("ann", "admin"), ("bob", "member"):
    command("account", action="add", name=name, password="correct-horse", role=role)
ann, bob = (command("token", action="create", of=name)["token"] for name in ("ann", "bob"))
command("private", ann, action="create", channel="staff", members=[])
command("msg", bob, to="ann", data="hello")
for channel in "general", "ops", "staff":
    command("publish", ann, channel=channel, data="hello")
    command("conversation", ann, action="add", channel=channel)

expect.set_options(timeout=30_000)
with sync_playwright() as playwright:
    browser = playwright.chromium.launch(executable_path=os.environ.get("CHROMIUM") or shutil.which("chromium"), args=["--no-sandbox"])
    context = browser.new_context(viewport=DESKTOP)
    errors = []
    context.on("weberror", lambda error: errors.append(error.error))
    page = context.new_page()
    log_in(page, f"{URL}/general", "ann")
    for step in (
        draft_stays_in_its_conversation_with_every_option,
        editing_a_scheduled_message_spares_it_and_the_draft,
        edit_of_a_sent_message_waits_like_a_draft,
        two_tabs_send_through_an_outage,
        failed_upload_returns_to_the_draft,
        files_outlast_a_reload_but_not_a_logout,
        refused_message_returns_whole,
        stored_message_is_recognized_after_a_long_stall,
        offline_page_recovers_in_a_direct_conversation,
        keys_in_flight_go_nowhere_when_a_channel_is_lost,
        own_switch_keeps_the_cursor,
        recovered_message_keeps_its_attachment,
        input_outlasts_an_expired_login,
        offline_logout_asks_and_says_that_the_login_is_valid,
    ):
        step(page)
        assert not errors, errors
        print("ok", step.__name__)
