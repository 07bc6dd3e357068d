"""Tests that the web client says when a token cannot publish, and asks before a logout that leaves nobody to page.

Usage: python3 consequences.py http://127.0.0.1:7411 OPERATOR_TOKEN

The hub must start without accounts. Needs the prerequisites of browser.py.
"""

import os
import shutil
import socket
import sys

from playwright.sync_api import expect, sync_playwright
from support import (
    DESKTOP,
    click,
    commander,
    expect_online,
    fake_push_subscription,
    log_in,
    log_out,
)

HUB, OPERATOR_TOKEN = sys.argv[1:3]
command = commander(HUB, OPERATOR_TOKEN)


def token_for_a_private_channel_is_marked(page):
    command("private", action="create", channel="board", members=["ann"])
    command("account", action="add", name="backup", can="write=board")
    log_in(page, f"{HUB}/?admin=tokens", "ann")
    program = page.get_by_role("row").filter(has_text="New token")
    expect(program).to_contain_text("cannot publish to board")
    expect(program).not_to_contain_text("Publish:")

    click(program, "New token")
    click(page, "Create token")
    # The program, its rule, the new token, and its row in the list.
    expect(page.get_by_text("cannot publish to board")).to_have_count(4)


def register_device(page):
    page.get_by_role("button", name="Settings").click()
    click(page.get_by_role("dialog"), "Notify this device")
    expect(page.get_by_role("dialog").get_by_role("button", name="Turn off")).to_be_enabled()
    page.keyboard.press("Escape")


def logout_asks_before_it_removes_the_last_contact_method(page):
    register_device(page)
    command("policy", action="set", name="default", steps=["person:ann"])
    page.get_by_role("button", name="Settings").click()
    click(page, "Log out")
    expect(page.get_by_role("dialog")).to_contain_text("nobody")
    click(page, "Stay logged in")
    expect_online(page)
    assert len(command("contacts", person="ann")["contacts"]) == 1


def logout_does_not_ask_if_another_method_pages(page):
    command("contact", action="add", person="ann", target=f"http://{address}/pager")
    log_out(page)
    assert len(command("contacts", person="ann")["contacts"]) == 1


# It accepts connections and never answers, so no delivery fails while the test runs.
listener = socket.create_server(("127.0.0.1", 0))
address = f"127.0.0.1:{listener.getsockname()[1]}"
command("account", action="add", name="ann", role="admin", password="correct-horse")
expect.set_options(timeout=30_000)
with sync_playwright() as playwright:
    browser = playwright.chromium.launch(executable_path=os.environ.get("CHROMIUM") or shutil.which("chromium"), args=["--no-sandbox"])
    context = browser.new_context(viewport=DESKTOP, permissions=["notifications"])
    fake_push_subscription(context, f"https://{address}/push")
    page = context.new_page()
    for step in (
        token_for_a_private_channel_is_marked,
        logout_asks_before_it_removes_the_last_contact_method,
        logout_does_not_ask_if_another_method_pages,
    ):
        step(page)
        print("ok", step.__name__)
