"""Follows a new hub from its set-up link to a page that an invited member acknowledges on a phone, and to the
notifications that people get from their own scripts.

Usage: python3 first_visit.py SETUP_LINK HUB_ROOT_CERTIFICATE PUSH_ADDRESS PUSH_CERTIFICATE PUSH_KEY PATH_OF_AXE_MIN_JS
                              [SCREENSHOT_DIRECTORY]

The script has no token, and does only what people can do in a browser. It stands in for a mail relay and, at the public
PUSH_ADDRESS, for a push service. The hub must listen on 127.0.0.1. The other prerequisites are those of browser.py.
"""

import base64
import hashlib
import json
import os
import re
import shutil
import socket
import ssl
import subprocess
import sys
import tempfile
import urllib.parse

from cryptography import x509
from cryptography.hazmat.primitives.serialization import Encoding, PublicFormat
from playwright.sync_api import expect, sync_playwright
from push import pushes, start_push_service, watch_notifications
from support import (
    DESKTOP,
    PHONE,
    MailRelay,
    auditor,
    click,
    connect_script,
    expect_online,
    fake_push_subscription,
    go_to,
    log_in,
    log_out,
    mails,
    pick,
    serve,
)

SETUP_LINK, HUB_ROOT, PUSH_ADDRESS, PUSH_CERTIFICATE, PUSH_KEY = sys.argv[1:6]
HUB = SETUP_LINK.partition("/?")[0]
ADDRESS = urllib.parse.urlsplit(HUB)
audit = auditor(*sys.argv[6:])
commands = {}


def verified_key_digest():
    """Verifies the hub's certificate against its root, and returns the digest with which Chromium trusts just that key."""
    tls = ssl.create_default_context(cafile=HUB_ROOT)
    with tls.wrap_socket(socket.create_connection(("127.0.0.1", ADDRESS.port)), server_hostname=ADDRESS.hostname) as connection:
        key = x509.load_der_x509_certificate(connection.getpeercert(binary_form=True)).public_key()
    return base64.b64encode(hashlib.sha256(key.public_bytes(Encoding.DER, PublicFormat.SubjectPublicKeyInfo)).digest()).decode()


def step(page, title):
    return page.locator(".checklist > li", has=page.get_by_role("heading", name=title))


def expect_done(page, title, is_done=True):
    expect(step(page, title)).to_have_class("line done" if is_done else "line")


def sign_up(page, display_name, button):
    form = page.locator(".signup")
    form.get_by_label("Display name").fill(display_name)
    form.get_by_label("Password").fill("correct-horse")
    click(form, button)


def notify_this_device(page, path):
    expect_done(page, "Notify this device", False)
    click(page, "Notify this device")
    expect_done(page, "Notify this device")
    assert json.loads(pushes[path].get(timeout=30))["notification"]["title"]


def open_browser(path, viewport):
    context = browser.new_context(viewport=viewport, permissions=["notifications", "clipboard-read", "clipboard-write"])
    context.on("weberror", lambda error: errors.append(error.error))
    fake_push_subscription(context, push_service + path)
    return context.new_page()


def copy_command(dialog):
    click(dialog, "Copy")
    expect(dialog.get_by_role("button", name="Copied")).to_be_visible()
    return dialog.page.evaluate("navigator.clipboard.readText()")


def run_in_shell(command):
    """Runs a command as it is. curl's own configuration file lets it find and trust the hub."""
    with tempfile.TemporaryDirectory() as home:
        with open(os.path.join(home, ".curlrc"), "w") as curlrc:
            curlrc.write(f'fail\nnoproxy = "*"\ncacert = "{HUB_ROOT}"\nconnect-to = "::127.0.0.1:"\n')
        subprocess.run(command, shell=True, check=True, capture_output=True, env=os.environ | {"CURL_HOME": home})


def expect_push(path, text):
    """Skips the earlier notifications of a device."""
    while text not in pushes[path].get(timeout=30):
        pass


def stranger_is_told_how_to_begin(ann, bob):
    bob.goto(HUB)
    bob.get_by_label("Set-up code").fill("setup_guessed")
    sign_up(bob, "Eve", "Create admin")
    expect(bob.locator(".signup").get_by_role("alert")).to_contain_text("not the hub's set-up code")
    assert bob.evaluate("fetch('/general', { method: 'POST', body: 'hi', credentials: 'omit' }).then(({ status }) => status)") in (401, 403)


def link_creates_admin_once(ann, bob):
    ann.goto(SETUP_LINK)
    expect(ann.get_by_label("Set-up code")).to_have_value(SETUP_LINK.partition("#")[2])
    audit(ann, "first-admin")
    sign_up(ann, "Ann Lee", "Create admin")
    expect(ann.get_by_role("heading", name="Your hub is running, Ann Lee")).to_be_visible()
    expect(ann.locator("#delivery .topic")).to_have_text("0 of 5 done")
    bob.goto(SETUP_LINK)
    expect(bob.get_by_role("heading", name="This set-up link is not valid")).to_be_visible()


def admin_sets_up_device_and_mail(ann, bob):
    notify_this_device(ann, "/ann")
    audit(ann, "checklist")
    ann.get_by_label("SMTP server").fill(serve(MailRelay))
    ann.get_by_label("Security").select_option("None, port 25")
    ann.get_by_label("Send from").fill("hub@example.org")
    ann.get_by_label("Your address, for the test").fill("ann@example.org")
    click(ann, "Save and send a test")
    expect_done(ann, "Set up mail")
    assert mails.get(timeout=30)
    expect(step(ann, "Set up mail").get_by_role("link", name="How I am reached")).to_be_visible()


def invited_member_turns_on_notifications(ann, bob):
    click(ann, "Create link")
    link = step(ann, "Invite the team").locator("code").inner_text()
    expect_done(ann, "Invite the team", False)
    bob.goto(link)
    expect(bob.locator(".signup")).to_contain_text(f"Ann Lee invites you to {ADDRESS.hostname}")
    audit(bob, "invited")
    sign_up(bob, "Bob Okafor", "Create account")
    notify_this_device(bob, "/bob")
    audit(bob, "welcome")
    click(bob, "Continue")
    expect(bob.get_by_label("Message to general")).to_be_visible()
    expect_done(ann, "Invite the team")
    expect(step(ann, "Invite the team")).to_contain_text("Used 1 of 10 times")


def monitor_and_message_count_once_they_arrive(ann, bob):
    ann.get_by_role("link", name="New monitor").click()
    ann.get_by_role("textbox", name="Channel").fill("backups")
    click(ann, "Add monitor")
    ping_url = ann.locator(".monitor .copy code").first.inner_text()
    go_to(ann, "Set-up")
    expect(step(ann, "Add a first monitor")).to_contain_text("Waiting for the first ping")
    ann.evaluate("(url) => fetch(url)", ping_url)
    expect_done(ann, "Add a first monitor")

    expect_done(ann, "Send a first message", False)
    click(ann, "Connect a script")
    dialog = connect_script(ann, "backup")
    commands["ann"] = copy_command(dialog)
    run_in_shell(commands["ann"])
    expect(dialog).to_contain_text("The first message has arrived")
    expect(dialog).to_contain_text("Notifications go to Chrome on Linux")
    expect_push("/ann", "Hello")
    audit(ann, "script-connected")
    click(dialog, "Done")
    expect(ann.locator("#delivery .topic")).to_have_text("5 of 5 done")
    expect(ann.locator(".page-links")).not_to_contain_text("Set-up")


def member_acknowledges_page_in_notification(ann, bob):
    go_to(ann, "On call")
    ann.get_by_role("link", name="New policy").click()
    ann.get_by_role("textbox", name="Name").fill("team")
    pick(ann, "Channels", "general")
    pick(ann, "Who step 1 pages", "Bob")
    click(ann, "Save policy")
    expect(ann.get_by_role("link", name="Edit policy team")).to_be_visible()

    acknowledge = watch_notifications(bob, HUB)
    bob.goto("about:blank")

    ann.goto(f"{HUB}/?setup")
    expect_online(ann)
    click(ann, "Send a test page")
    expect(step(ann, "Send a first message")).to_contain_text("Paged Bob Okafor")
    step(ann, "Send a first message").get_by_role("link", name="Alerts").click()
    push = pushes["/bob"].get(timeout=30)
    assert "This is a test page" in push, push
    acknowledge(push)
    expect(ann.locator("#delivery")).to_contain_text(re.compile("Acknowledged.*by (bob|Bob Okafor)"))


def admins_script_notifies_her_phone_after_she_logs_out(ann, bob):
    phone = open_browser("/ann-phone", PHONE)
    log_in(phone, f"{HUB}/?setup", "ann")
    notify_this_device(phone, "/ann-phone")
    phone.goto("about:blank")

    log_out(ann)
    run_in_shell(commands["ann"])
    expect_push("/ann-phone", "Hello")


def members_script_notifies_his_phone_after_he_logs_out(laptop, phone):
    log_in(laptop, f"{HUB}/builds", "bob")
    click(laptop.locator("#conversation header"), "Connect a script")
    dialog = connect_script(laptop, "My builds")
    command = copy_command(dialog)
    click(dialog, "Done")

    log_out(laptop)
    run_in_shell(command)
    expect_push("/bob", "Hello")


push_service = start_push_service(PUSH_ADDRESS, PUSH_CERTIFICATE, PUSH_KEY)
expect.set_options(timeout=30_000)
with sync_playwright() as playwright:
    browser = playwright.chromium.launch(
        executable_path=os.environ.get("CHROMIUM") or shutil.which("chromium"),
        args=[
            "--no-sandbox",
            "--no-proxy-server",
            f"--host-resolver-rules=MAP {ADDRESS.hostname} 127.0.0.1",
            f"--ignore-certificate-errors-spki-list={verified_key_digest()}",
        ],
    )
    errors = []
    pages = open_browser("/ann", DESKTOP), open_browser("/bob", PHONE)
    for run in (
        stranger_is_told_how_to_begin,
        link_creates_admin_once,
        admin_sets_up_device_and_mail,
        invited_member_turns_on_notifications,
        monitor_and_message_count_once_they_arrive,
        member_acknowledges_page_in_notification,
        admins_script_notifies_her_phone_after_she_logs_out,
        members_script_notifies_his_phone_after_he_logs_out,
    ):
        run(*pages)
        assert not errors, errors
        print("ok", run.__name__)
