"""Tests the web client's admin area and channel settings.

Usage: python3 admin.py http://127.0.0.1:7411 OPERATOR_TOKEN AXE_JS [SCREENSHOT_DIR]

The hub must be new. The prerequisites are those of browser.py.
"""

import base64
import os
import re
import shutil
import sys

from playwright.sync_api import expect, sync_playwright
from support import DESKTOP, auditor, click, commander, expect_online, log_in, pick

HUB, OPERATOR_TOKEN = sys.argv[1:3]
command, audit = commander(HUB, OPERATOR_TOKEN), auditor(*sys.argv[3:])


def roles():
    return {account["name"]: account["role"] for account in command("access")["accounts"]}


def retention(channel):
    return command("channels", match=channel)["channels"][0]["retention"]


def switch_to(page, title):
    page.keyboard.press("Control+k")
    page.keyboard.insert_text(title)
    page.locator("#destinations").get_by_role("option", name=title).first.click()


def row(page, name):
    return page.get_by_role("row").filter(has=page.get_by_role("rowheader", name=name, exact=True))


def demotion_asks_in_its_row(page):
    log_in(page, f"{HUB}/?admin", "ann")
    expect(row(page, "bob")).to_contain_text("ops, now")
    expect(row(page, "ann")).to_contain_text("Cannot be paged")
    role = page.get_by_label("Role of Erin Walsh")
    role.select_option("member")
    expect(page.locator(".problem")).to_contain_text("pages nobody")
    expect(role).to_have_value("member")
    audit(page, "people")
    click(page, "Keep as admin")
    expect(role).to_have_value("admin")
    assert roles()["erin"] == "admin"
    role.select_option("member")
    click(page, "Make member")
    expect(page.locator(".below")).to_have_count(0)
    assert roles()["erin"] == "member"


def arrow_key_changes_no_role(page):
    page.get_by_label("Role of bob").press("ArrowDown")
    expect(page.locator(".problem")).to_contain_text("Make bob a user?")
    click(page, "Keep as member")
    assert roles()["bob"] == "member"


def person_is_added_reset_banned_and_deleted(page):
    click(page, "Add a person")
    for label, text in (("User name", "zoe"), ("Full name", "Zoë Müller"), ("Password", "correct-horse")):
        page.locator("#delivery").get_by_label(label).fill(text)
    click(page, "Add person")
    page.get_by_label("Find a person").fill("mull")
    expect(page.get_by_role("rowheader")).to_have_text(["Zoë Müller"])

    click(page, "More for Zoë Müller")
    click(page, "Reset password")
    page.locator("#delivery").get_by_label("New password").fill("battery-staple")
    click(page, "Continue")
    click(page, "Reset password")
    expect(page.get_by_text("The password was reset")).to_be_visible()
    login = {"Authorization": f"Basic {base64.b64encode(b'zoe:battery-staple').decode()}"}
    assert page.request.get(f"{HUB}/v1/channels", headers=login).ok

    page.get_by_label("Find a person").fill("bob")
    click(page, "More for bob")
    click(page, "Ban")
    click(page, "Ban")
    expect(page.locator(".problem")).to_contain_text("bob is banned")
    click(page, "Ban anyway")
    click(page, "Lift the ban")
    expect(row(page, "bob")).not_to_contain_text("Banned")
    click(page, "More for bob")
    click(page, "Delete")
    expect(page.locator(".problem")).to_contain_text("policy ops")
    assert "bob" in roles()
    click(page, "Delete")
    expect(page.get_by_text("Nobody found")).to_be_visible()


def program_gets_a_token_and_rules(page):
    switch_to(page, "Tokens and access")
    click(page, "Add a program")
    page.locator("#delivery").get_by_label("Name", exact=True).fill("deploy")
    page.get_by_role("combobox", name="Channel").fill("builds.>")  # without choosing the suggestion
    click(page, "Add and create a token")
    page.get_by_label("Label").fill("CI")
    click(page, "Create token")
    command("publish", page.locator(".copy code").inner_text(), channel="builds.main", data="ok")

    rules = page.get_by_role("region", name="Access rules")
    click(rules, "New rule")
    rules.get_by_label("Who").select_option("ann")
    pick(page, "Channel", "payroll")
    rules.get_by_label("May").select_option("none")
    audit(page, "tokens")
    click(rules, "Save rule")
    expect(page.locator("#warning")).to_contain_text("ann is an admin")
    click(page.locator("#warning"), "Dismiss")
    expect(page.locator("#warning")).to_be_hidden()

    click(row(page, "deploy"), "Edit")
    rules.get_by_label("May").select_option("read")
    click(rules, "Save rule")
    click(rules, "Check access")
    rules.get_by_label("Who").select_option("deploy")
    pick(page, "Channel", "builds.main")
    click(rules, "Check")
    expect(rules.get_by_role("status")).to_contain_text("No (deploy")

    click(page.get_by_role("row").filter(has=page.get_by_role("cell", name="CI, from ann")), "Delete")
    click(page.locator(".problem"), "Delete")
    expect(page.get_by_role("cell", name="CI, from ann")).to_have_count(0)
    switch_to(page, "Servers")
    expect(page.get_by_role("region", name="Channels", exact=True)).to_contain_text("builds.main")
    audit(page, "servers")


def new_channel_keeps_its_history_until_that_is_changed(page):
    page.goto(f"{HUB}/chat")
    expect_online(page)
    page.get_by_label("Message to chat").fill("hello")
    page.keyboard.press("Enter")
    click(page, "New channel")
    page.get_by_role("dialog").get_by_role("textbox", name="Name").fill("decisions")
    click(page, "Create public channel")
    page.get_by_role("link", name="Channel settings").click()
    page.get_by_role("textbox", name="Topic").fill("What we agreed on")
    click(page, "Save topic")
    expect(page.get_by_role("button", name="Save topic")).to_have_count(0)
    assert command("topic", channel="decisions")["topic"] == "What we agreed on"
    assert [retention("chat"), retention("decisions")] == ["forever/256.0MiB"] * 2

    page.get_by_label("Period").select_option("6months")
    click(page, "Save history")
    audit(page, "retention")
    click(page, "Shorten")
    expect(page.get_by_role("button", name="Save history")).to_have_count(0)
    assert retention("decisions") == "6months/256.0MiB"


def private_channel_needs_a_new_name(page):
    click(page, "New channel")
    dialog = page.get_by_role("dialog")
    dialog.get_by_role("textbox", name="Name").fill("chat")
    dialog.get_by_role("radio", name="Private").check()
    click(page, "Create private channel")
    expect(dialog).to_contain_text("chat already exists")
    assert not command("members", channel="chat")["private"]
    dialog.get_by_role("textbox", name="Name").fill("leads")
    click(page, "Create private channel")
    page.get_by_label("Message to leads").fill("salaries")
    page.keyboard.press("Enter")


def open_page_follows_changes_of_access(page):
    command("account", action="add", name="joe", role="member", password="correct-horse")
    command("allow", who="joe", subject="vault", access="none")
    command("publish", channel="vault", data="gold")
    other = page.context.browser.new_page(viewport=DESKTOP)
    log_in(other, f"{HUB}/chat", "joe")
    for channel, text, grant in (
        ("vault", "gold", lambda: command("allow", who="joe", subject="vault", access="default")),
        ("leads", "salaries", lambda: command("private", action="add", channel="leads", members=["joe"])),
    ):
        other.goto(f"{HUB}/{channel}")
        refusal = other.locator(".banner")
        expect(refusal).to_contain_text(channel)
        grant()
        expect(other.locator("#conversation").get_by_text(text, exact=True)).to_be_visible()
        expect(refusal).to_be_hidden()
        command("publish", channel=channel, data="live")
        expect(other.locator("#conversation").get_by_text("live", exact=True)).to_be_visible()

    link = other.locator(".sidebar").get_by_role("link", name="leads")
    expect(link).to_be_visible()
    command("private", action="create", channel="leads", members=["ann"], replace=True)
    expect(link).to_have_count(0)
    command("private", action="add", channel="leads", members=["joe"])
    link.click()
    expect(other.locator("#conversation")).to_contain_text("salaries")
    other.close()


def deleted_channel_leaves_open_pages(page):
    for path in ("logs.db", "logs.%3E", "?preview#logs.web"):
        channel = "logs.web" if "preview" in path else "logs.db"
        command("publish", channel=channel, data="old news")
        page.goto(f"{HUB}/{path}")
        message = page.locator("#conversation").get_by_text("old news", exact=True)
        expect(message).to_be_visible()
        command("publish", channel=channel, data="fresh news")
        expect(page.locator("#conversation")).to_contain_text("fresh news")
        command("delete", channel=channel)
        expect(page.locator("#conversation")).not_to_contain_text(re.compile("(old|fresh) news"))


for name, role in (("ann", "admin"), ("erin", "admin"), ("bob", "member")):
    command("account", action="add", name=name, role=role, password="correct-horse")
command("profile", account="erin", display_name="Erin Walsh")
for name in ("erin", "bob"):
    command("contact", action="add", person=name, target=f"https://{name}.invalid/hook")
command("rotation", action="set", name="ops", people=["bob"], tz="UTC")
command("policy", action="set", name="ops", channels=["ops"], steps=["rotation:ops"])

expect.set_options(timeout=30_000)
with sync_playwright() as playwright:
    browser = playwright.chromium.launch(executable_path=os.environ.get("CHROMIUM") or shutil.which("chromium"), args=["--no-sandbox"])
    page, errors = browser.new_page(viewport=DESKTOP), []
    page.on("pageerror", lambda error: errors.append(error))
    for step in (
        demotion_asks_in_its_row,
        arrow_key_changes_no_role,
        person_is_added_reset_banned_and_deleted,
        program_gets_a_token_and_rules,
        new_channel_keeps_its_history_until_that_is_changed,
        private_channel_needs_a_new_name,
        open_page_follows_changes_of_access,
        deleted_channel_leaves_open_pages,
    ):
        step(page)
        assert not errors, errors
        print("ok", step.__name__)
