"""Follows a new colleague from the invitation to the channel browser, and checks each view with axe-core.

Usage: python3 onboarding.py http://127.0.0.1:7411 OPERATOR_TOKEN PATH_OF_AXE_MIN_JS [SCREENSHOT_DIRECTORY]

The hub must start without accounts. The other prerequisites are those of browser.py.
"""

import base64
import os
import shutil
import socket
import struct
import sys
import urllib.parse

from playwright.sync_api import expect, sync_playwright
from support import DESKTOP, PHONE, auditor, click, commander, log_in, log_out, pick

HUB, OPERATOR_TOKEN, AXE = sys.argv[1:4]
SCREENSHOT_DIRECTORY = sys.argv[4] if len(sys.argv) > 4 else None
command, audit = commander(HUB, OPERATOR_TOKEN), auditor(AXE, SCREENSHOT_DIRECTORY)
PNG = base64.b64decode("iVBORw0KGgoAAAANSUhEUgAAAAEAAAABCAYAAAAfFcSJAAAADUlEQVR42mNkyKj6DwADqgHjqAnzBAAAAABJRU5ErkJggg==")


def publish_retained(token, messages):
    """Publishes (topic, payload) pairs over MQTT 3.1.1, and waits until the hub has acknowledged the last one."""

    def string(text):
        return struct.pack(">H", len(text)) + text.encode()

    def packet(header, body):
        return bytes([header, len(body) % 128 | 128, len(body) // 128] if len(body) > 127 else [header, len(body)]) + body

    *others, (last_topic, last_payload) = messages
    packets = [packet(0x10, string("MQTT") + b"\x04\xc2\0\0" + string("gateway") + string("gateway") + string(token))]
    packets += [packet(0x31, string(topic) + payload) for topic, payload in others]
    packets.append(packet(0x33, string(last_topic) + b"\0\1" + last_payload))
    address = urllib.parse.urlsplit(HUB)
    with socket.create_connection((address.hostname, address.port)) as connection:
        connection.sendall(b"".join(packets))
        assert connection.makefile("rb").read(8) == b"\x20\2\0\0\x40\2\0\1", "expected CONNACK and PUBACK"


def switcher(page, text):
    page.keyboard.press("Control+k")
    page.keyboard.insert_text(text)
    return page.locator("#destinations").get_by_role("option")


def admin_creates_invitation(page):
    log_in(page, f"{HUB}/?admin=people", "ann")
    section = page.get_by_role("region", name="Invite people")
    for label, uses in (("Everybody", "50"), ("Zoë", "1")):
        click(section, "New link")
        section.get_by_label("For", exact=True).fill(label)
        section.get_by_label("Number of people").fill(uses)
        audit(page, "new-invitation")
        click(section, "Create link")
        expect(section.locator(".line", has_text=label)).to_contain_text(f"Used 0 of {uses} times")
    page.reload()
    click(section.locator(".line", has_text="Everybody"), "Delete")
    click(section, "Delete link")
    expect(section.locator("code")).to_have_count(1)
    click(section, "Show QR code")
    expect(section.get_by_role("img", name="QR code")).to_be_visible()
    expect(section).to_contain_text("in general")
    links.append(section.locator("code").inner_text())
    audit(page, "invitation")

    page.goto(links[0])
    expect(page.get_by_role("heading", name="You are already logged in")).to_be_visible()
    page.get_by_role("link", name="Continue as ann").click()
    log_out(page)
    page.get_by_text("Forgot your password?").click()
    expect(page.get_by_text("Ask an admin to set a new one")).to_be_visible()
    audit(page, "login")


def colleague_signs_up(page):
    page.goto(links[0])
    form = page.locator(".signup")
    expect(form.locator(".intro")).to_have_text("ann invites you to 127.0.0.1, a hub for team chat and alerts. You start in #general.")
    form.get_by_label("Display name").fill("Zoë Müller")
    expect(page).to_have_url(f"{HUB}/?invite")
    expect(form.get_by_label("User name")).to_have_value("zoe")
    form.get_by_label("User name").fill("ivan")
    form.get_by_label("Password").fill("not-ivans-password")
    page.keyboard.press("Enter")
    expect(form.get_by_role("alert")).to_contain_text("taken")
    expect(form.get_by_label("Stay logged in")).to_be_checked()
    audit(page, "signup")
    form.get_by_label("User name").fill("zoe")
    form.get_by_label("Password").fill("correct-horse")
    page.keyboard.press("Enter")
    expect(page.get_by_role("link", name="Use e-mail or another way")).to_have_attribute("href", "/?contacts")
    click(page, "Not now")
    composer = page.get_by_label("Message to general")
    expect(composer).to_be_visible()
    assert composer.evaluate("input => input.scrollHeight <= input.clientHeight"), "the placeholder is cut off"
    expect(page.get_by_role("heading", name="No messages yet")).to_be_visible()


def switcher_opens_offline_person(page):
    expect(page.locator(".navigation")).to_contain_text("Иван Петров")
    expect(switcher(page, "иван")).to_contain_text(["Иван Петров", "Create public channel", "Create private channel"])
    audit(page, "switcher")
    page.keyboard.press("Enter")
    expect(page).to_have_url(f"{HUB}/#%40ivan")


def private_channel_is_made_by_picking_members(page):
    switcher(page, "launch").filter(has_text="Create private channel").click()
    dialog = page.locator("#channel-dialog")
    dialog.get_by_label("Иван Петров").check()
    audit(page, "new-channel")
    dialog.get_by_role("button", name="Create private channel").click()
    expect(page.locator(".navigation a", has_text="launch").get_by_role("img", name="Private channel")).to_be_visible()
    expect(page.locator(".members li")).to_contain_text(["Иван Петров", "Zoë Müller"])
    assert "launch" not in [row["name"] for row in command("channels", tokens["bob"], match="launch")["channels"]]

    page.get_by_role("link", name="Channel settings").click()
    pick(page, "Add people", "bob")
    click(page, "Add")
    members = page.get_by_role("region", name="3 members")
    click(members.get_by_role("row", name="Иван Петров"), "Remove")
    audit(page, "channel-settings")
    click(members.locator(".problem"), "Remove")
    expect(page.get_by_role("heading", name="2 members")).to_be_visible()
    page.go_back()
    assert command("members", channel="launch")["members"] == ["bob", "zoe"]


def text_and_files_are_displayed_faithfully(page):
    colors = " ".join(f"\x1b[{code}m{code}\x1b[0m" for code in [*range(30, 38), *range(40, 48)])
    command("publish", tokens["bob"], channel="launch", data=f"\x1b[2K{colors}", headers={"priority": "5"})
    expect(page.locator(".log .ansi-red")).to_have_text(["31", "41"])

    composer = page.locator(".composer textarea")
    composer.fill("ask @петр")
    page.keyboard.press("Enter")
    expect(composer).to_have_value("ask @ivan ")
    composer.fill("/route add launch https://example.org/secret")
    page.evaluate("dispatchEvent(new Event('pagehide'))")  # saves the drafts
    assert "secret" not in page.evaluate("JSON.stringify(localStorage)")

    with page.expect_file_chooser() as chooser:
        page.locator(".attach:visible").click()
    chooser.value.set_files([{"name": name, "mimeType": "image/png", "buffer": PNG} for name in ("wrong.png", "plan.png")])
    composer.fill("**Never** rm -rf /var/*/tmp/*.log")
    audit(page, "private-channel")
    page.get_by_role("button", name="Remove wrong.png").click()
    page.keyboard.press("Enter")
    expect(page.locator(".log").get_by_alt_text("plan.png")).to_be_visible()
    expect(page.locator(".log")).to_contain_text("Never rm -rf /var/*/tmp/*.log")
    expect(page.locator(".log")).not_to_contain_text("wrong.png")


def conversation_views_are_accessible(page):
    message = page.locator(".log .message", has_text="Never")
    message.hover()
    message.get_by_role("button", name="Message actions").click()
    message.get_by_role("button", name="Edit", exact=True).click()
    page.get_by_label("Edit message").fill("Never delete the logs")
    audit(page, "edit")
    page.keyboard.press("Enter")
    expect(message).to_contain_text("(edited)")

    page.get_by_role("button", name="Search (Ctrl F)").click()
    page.keyboard.insert_text("logs never")
    expect(page.locator("#search-bar output")).to_have_text("1 result")
    audit(page, "search")
    page.keyboard.press("Escape")

    message.hover()
    message.get_by_role("button", name="Message actions").click()
    message.get_by_role("button", name="Delete", exact=True).click()
    message.get_by_role("button", name="Delete for everyone").click()
    expect(page.locator(".log .deleted")).to_be_visible()
    command("msg", tokens["bob"], to="zoe", data="lunch?")
    expect(page.locator(".navigation .mentioned")).to_contain_text("bob")
    audit(page, "deleted-and-unread")


def sensor_topics_stay_collapsed(page):
    sensors = [(f"plant/zone{n // 200}/probe{n}", f"{n} rpm".encode()) for n in range(4000)]
    publish_retained(tokens["gateway"], [*sensors, ("door/camera", PNG)])
    # The hub stores retained values in the background.
    while not all(command("retained", match=name)["retained"] for name in ("door.camera", "plant.zone19.probe3800")):
        page.wait_for_timeout(50)
    page.get_by_role("link", name="All channels").click()
    rows = page.locator(".tree-row")
    expect(rows).to_contain_text(["general", "launch", "door.camera", "plant4,000 channels"])
    expect(rows).to_have_count(4)
    page.get_by_role("button", name="plant").click()
    page.get_by_role("button", name="zone19").click()
    expect(rows.filter(has_text="probe3800")).to_contain_text("3800 rpm")
    expect(rows).to_have_count(4 + 20 + 100)
    page.get_by_label("Filter channels").fill("probe77")
    expect(rows).to_have_count(11)
    audit(page, "channel-browser")

    # Looking at a topic does not join it, even across a reload.
    sidebar, join = page.locator(".navigation"), page.get_by_role("button", name="Join", exact=True)
    rows.filter(has_text="77 rpm").first.click()
    expect(page.locator(".retained")).to_contain_text("77 rpm")
    page.reload()
    expect(page.locator(".log")).to_contain_text("77 rpm")
    audit(page, "preview")
    expect(sidebar).not_to_contain_text("probe77")
    assert not command("channels", match="plant.zone0.probe77")["channels"][0].get("followers")
    join.click()
    expect(sidebar).to_contain_text("probe77")
    expect(join).to_be_hidden()

    expect(switcher(page, "probe")).to_have_count(1 + 3 + 1 + 2)
    page.locator("#switcher input").fill("door.camera")
    page.keyboard.press("Enter")
    for place in (".log", ".retained"):
        expect(page.locator(place).get_by_alt_text("PNG image")).to_be_visible()
    audit(page, "retained")


def member_leaves_and_link_is_spent(page):
    page.locator(".navigation a", has_text="launch").click()
    expect(page.get_by_role("link", name="Channel settings")).to_be_visible()
    page.get_by_role("button", name="Leave launch").click()
    page.get_by_role("button", name="Leave", exact=True).click()
    expect(page.locator(".navigation a", has_text="launch")).to_have_count(0)
    assert command("members", channel="launch")["members"] == ["bob"]
    expect(page.locator(".banner")).to_be_hidden()

    command("private", tokens["bob"], action="add", channel="launch", members=["zoe"])
    page.locator(".navigation a", has_text="launch").click()
    expect(page.get_by_role("link", name="Channel settings")).to_be_visible()
    command("private", action="remove", channel="launch", members=["zoe"])
    expect(page.locator(".banner")).to_have_text("You were removed from the private channel launch.")
    page.set_viewport_size(PHONE)
    page.get_by_role("link", name="Conversations").click()
    expect(page.get_by_role("main", name="Conversations")).to_be_visible()
    audit(page, "conversation-list")

    page.goto(links[0])
    expect(page.get_by_role("heading", name="This invitation is no longer valid")).to_be_visible()
    audit(page, "invitation-used")


links, tokens = [], {}
command("account", action="add", name="ann", role="admin", password="correct-horse")
command("account", action="add", name="ivan", role="member", password="correct-horse")
command("profile", account="ivan", display_name="Иван Петров")
for name in ("bob", "gateway"):
    command("account", action="add", name=name, role="member")
    tokens[name] = command("token", action="create", of=name)["token"]

expect.set_options(timeout=30_000)
with sync_playwright() as playwright:
    browser = playwright.chromium.launch(executable_path=os.environ.get("CHROMIUM") or shutil.which("chromium"), args=["--no-sandbox"])
    page, errors = browser.new_page(viewport=DESKTOP), []
    page.on("pageerror", lambda error: errors.append(error))
    for step in (
        admin_creates_invitation,
        colleague_signs_up,
        switcher_opens_offline_person,
        private_channel_is_made_by_picking_members,
        text_and_files_are_displayed_faithfully,
        conversation_views_are_accessible,
        sensor_topics_stay_collapsed,
        member_leaves_and_link_is_spent,
    ):
        step(page)
        assert not errors, errors
        print("ok", step.__name__)
