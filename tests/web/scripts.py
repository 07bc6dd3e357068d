"""Tests a new hub's first pages, and the dialog that connects a script. Sends a message as each of its tabs says.

Usage: python3 scripts.py http://127.0.0.1:7411 OPERATOR_TOKEN SMTP_ADDRESS PATH_OF_AXE_MIN_JS [SCREENSHOT_DIRECTORY]

The hub must start without accounts. Needs curl, Apprise and paho-mqtt, and the prerequisites of browser.py.
"""

import json
import os
import re
import shutil
import smtplib
import subprocess
import sys
import urllib.error
import urllib.parse
import urllib.request

import paho.mqtt.publish
import yaml
from playwright.sync_api import expect, sync_playwright
from support import DESKTOP, PHONE, auditor, click, commander, connect_script, expect_online, fake_push_subscription, go_to, log_in, log_out

HUB, OPERATOR_TOKEN, SMTP_ADDRESS = sys.argv[1:4]
command, audit = commander(HUB, OPERATOR_TOKEN), auditor(*sys.argv[4:])
ALERT_GROUP = {"status": "firing", "alerts": [{"status": "firing", "labels": {"alertname": "DiskFull"}}]}


def shell(line):
    """Runs a command, in which the job fails and the journal has one line."""
    stand_ins = "YOUR_COMMAND() { echo broken; false; }; journalctl() { echo broken; }; "
    path = f"{os.path.dirname(sys.executable)}:{os.environ['PATH']}"
    subprocess.run(stand_ins + line, shell=True, check=True, capture_output=True, env=os.environ | {"PATH": path})


def post(url, body, headers=None):
    headers = {"Content-Type": "application/json", **(headers or {})}
    urllib.request.urlopen(urllib.request.Request(url, json.dumps(body).encode(), headers)).close()


def bearer(token):
    return token and {"Authorization": f"Bearer {token}"}


def send_as_alertmanager(text):
    [webhook] = yaml.safe_load(text)["receivers"][0]["webhook_configs"]
    token = webhook.get("http_config", {}).get("authorization", {}).get("credentials")
    post(webhook["url"], ALERT_GROUP | {"groupKey": "alertmanager"}, bearer(token))


def send_as_home_assistant(text):
    [service] = yaml.safe_load(text)["notify"]
    post(service["resource"], {"message": "Hello", service["title_param_name"]: "Home"}, service.get("headers"))


def send_as_gotify(server, token):
    post(f"{server}/message?token={token}", {"message": "Hello"})


def send_as_shoutrrr(url):
    server, token = re.fullmatch(r"gotify(://.+)/(A\w{14})\?disabletls=yes", url).groups()
    send_as_gotify(f"http{server}", token)


def send_as_pagerduty(url, key):
    payload = {"summary": "disk full", "severity": "critical", "source": "db1"}
    post(url, {"routing_key": key, "event_action": "trigger", "payload": payload})


def send_over_mqtt(broker, topic, username=None, password=None):
    address = urllib.parse.urlsplit(broker)
    transport = "websockets" if address.scheme == "ws" else "tcp"
    auth = username and {"username": username, "password": password}
    paho.mqtt.publish.single(topic, "Hello", qos=1, hostname=address.hostname, port=address.port, auth=auth, transport=transport)


def send_mail(host, recipient):
    with smtplib.SMTP(host, int(SMTP_ADDRESS.rpartition(":")[2])) as smtp:
        smtp.sendmail("root@nas", [recipient], "Subject: Backup\r\n\r\nfailed")


# Each takes the values of its tab, and does what the program would do with them.
SENDERS = {
    "curl": shell,
    "cron": lambda _, line: shell(line.split(" ", 5)[5].replace("\\%", "%")),
    "systemd": lambda unit, _: shell(re.search("ExecStart=sh -c '(.+)'", unit)[1]),
    "Alertmanager": send_as_alertmanager,
    "Apprise": shell,
    "Gitea": lambda url: post(url, {"text": "Hello"}),
    "Grafana": lambda url, token=None: post(url, ALERT_GROUP | {"groupKey": "grafana"}, bearer(token)),
    "Home Assistant": send_as_home_assistant,
    "Netdata": lambda text: post(re.search('SLACK_WEBHOOK_URL="(.+)"', text)[1], {"text": "Hello"}),
    "Node-RED": send_over_mqtt,
    "shoutrrr": send_as_shoutrrr,
    "Uptime Kuma": lambda key, url: send_as_pagerduty(url, key),
    "ntfy": lambda server, topic, token=None: post(server, {"topic": topic, "message": "Hello"}, bearer(token)),
    "Gotify": send_as_gotify,
    "Slack": lambda url: post(url, {"text": "Hello"}),
    "Discord": lambda url: post(url, {"content": "Hello"}),
    "PagerDuty": send_as_pagerduty,
    "MQTT": send_over_mqtt,
    "Mail": send_mail,
}


def open_dialog(page, channel):
    page.goto(f"{HUB}/{channel}")
    expect_online(page)
    click(page.locator("#conversation header"), "Connect a script")


def curl_line(dialog):
    return dialog.locator(".copy code").inner_text()


def token_of(dialog):
    return re.search(r"tk_\w+", curl_line(dialog))[0]


def is_allowed(op, token, **args):
    try:
        command(op, token, **args)
    except urllib.error.HTTPError as error:
        assert error.code in (401, 403), error
        return False
    return True


def try_every_tab(dialog):
    expect(dialog.locator(".segments label")).to_have_text(list(SENDERS))
    messages = dialog.page.locator(".log .message[data-id]")
    for count, (name, send) in enumerate(SENDERS.items(), 1):
        dialog.get_by_role("radio", name=name, exact=True).check()
        send(*dialog.locator(".copy code").all_inner_texts())
        expect(messages, name).to_have_count(count)


def expect_no_warnings(page, links):
    for link in links.all():
        link.click()
        expect(link).to_have_attribute("aria-current", "page")
        expect(page.get_by_text("Loading…")).to_have_count(0)
        expect(page.locator(":is(.trouble, .problem, .warn:not(:empty), .bad, .warning):visible")).to_have_text([])


def new_hub_shows_no_warning(page):
    page.goto(f"{HUB}/?oncall")
    expect(page.get_by_text("To be paged for alerts, create the first admin")).to_be_visible()
    audit(page, "new-hub")
    expect_no_warnings(page, page.locator(".page-links a").filter(has_not_text="Set-up"))


def hub_without_accounts_needs_no_token(page):
    page.goto(f"{HUB}/home.nas")
    expect(page.get_by_role("heading", name="No messages yet")).to_be_visible()
    audit(page, "empty-channel")
    click(page.locator(".log"), "Connect a script")
    audit(page, "script-name")
    dialog = connect_script(page, "Nightly backup")
    assert curl_line(dialog) == f'curl -fsS -m 30 --retry 7 --retry-all-errors -u nightly-backup: -d "Hello" {HUB}/home.nas'
    expect(dialog).to_contain_text("works only on this machine")
    audit(page, "script-without-accounts")
    click(dialog, "Notify me in this browser")
    expect(dialog).to_contain_text("This tab notifies you")
    try_every_tab(dialog)
    expect(page.locator(".log .sender").first).to_have_text("nightly-backup")
    for alert in command("alerts")["alerts"]:
        command("alert", action="resolve", channel=alert["channel"], alert_id=alert["id"])


def first_admin_sees_no_warning(page):
    page.goto("about:blank")
    command("account", action="add", name="ann", role="admin", password="correct-horse")
    log_in(page, f"{HUB}/?oncall", "ann")
    expect(page.get_by_text("To be paged for alerts, turn on notifications")).to_be_visible()
    expect_no_warnings(page, page.locator(".page-links a"))
    expect_no_warnings(page, page.get_by_role("navigation", name="Sections").get_by_role("link"))

    command("account", action="add", name="bob", role="member", password="correct-horse")
    go_to(page, "Set-up")
    expect(page.locator(".page-links .trouble")).to_be_visible()
    click(page, "Send a test page")
    expect(page.locator(".checklist")).to_contain_text("The test reaches ann only while Hubbub is open")
    audit(page, "test-page-in-open-tab")
    click(page.locator("#paged"), "Acknowledge")


def admin_gets_program_token(page):
    open_dialog(page, "ops.db")
    expect(connect_script(page, "Bob")).to_contain_text("The name bob is taken")
    audit(page, "script-name-taken")
    dialog = connect_script(page, "backup")
    token = token_of(dialog)
    expect(dialog).to_contain_text("No device gets your notifications yet")
    expect(page.locator("#conversation-level select")).to_have_value("all")
    assert not is_allowed("history", token, channel="ops.db") and not is_allowed("publish", token, channel="ops", data="hi")

    command("publish", channel="ops.db", data="from somebody else")
    expect(page.locator(".log")).to_contain_text("from somebody else")
    expect(dialog).to_contain_text("Waiting for the first message")
    audit(page, "script-waiting")
    shell(curl_line(dialog))
    expect(dialog).to_contain_text("The first message has arrived: “Hello”")
    # A message that has been read would not be sent to the phone.
    expect(page.locator(".navigation a", has_text="ops.db")).to_contain_text("2 unread")
    dialog.get_by_role("radio", name="Node-RED").check()
    audit(page, "script-fields")
    dialog.get_by_role("radio", name="systemd").check()
    audit(page, "script-files")
    click(dialog, "Done")
    expect(page.locator("body")).not_to_contain_text(token)

    # Whoever has lost the command gets another, but a program does not gain a channel unnoticed.
    open_dialog(page, "ops.db")
    assert token_of(connect_script(page, "backup")) != token
    open_dialog(page, "dev")
    expect(connect_script(page, "backup")).to_contain_text("The name backup is taken")

    click(connect_script(page, "ci"), "Notify this device")
    expect(dialog).to_contain_text("Notifications go to Chrome on Linux")


def program_writes_to_private_channel(page):
    command("private", action="create", channel="leads", members=["ann", "bob"])
    open_dialog(page, "leads")
    page.get_by_label("Notify me of all messages").uncheck()
    dialog = connect_script(page, "reports")
    assert not is_allowed("history", token_of(dialog), channel="leads")
    expect(page.locator("#conversation-level select")).to_have_value("mentions")
    try_every_tab(dialog)
    click(dialog, "Done")
    log_out(page, warning="Pages to this device stop")


def member_gets_token_that_outlasts_password(page):
    log_in(page, f"{HUB}/builds", "bob")
    page.set_viewport_size(PHONE)
    click(page.locator("#conversation header"), "Connect a script")
    dialog = connect_script(page, "My builds")
    token = token_of(dialog)
    assert not is_allowed("history", token, channel="builds")
    try_every_tab(dialog)
    page.goto("about:blank")
    command("account", action="change", name="bob", password="correct-horse")
    assert is_allowed("publish", token, channel="builds", data="passed")


def member_cannot_connect_to_read_only_channel(page):
    command("allow", who="bob", subject="news", access="read")
    log_in(page, f"{HUB}/news", "bob")
    click(page.locator("#conversation header"), "Connect a script")
    expect(page.get_by_role("dialog")).to_contain_text("You cannot post to news")
    audit(page, "script-read-only")


expect.set_options(timeout=30_000)
with sync_playwright() as playwright:
    browser = playwright.chromium.launch(executable_path=os.environ.get("CHROMIUM") or shutil.which("chromium"), args=["--no-sandbox"])
    context = browser.new_context(viewport=DESKTOP, permissions=["notifications"])
    fake_push_subscription(context, "https://push.invalid/1")
    page, errors = context.new_page(), []
    page.on("pageerror", lambda error: errors.append(error))
    for step in (
        new_hub_shows_no_warning,
        hub_without_accounts_needs_no_token,
        first_admin_sees_no_warning,
        admin_gets_program_token,
        program_writes_to_private_channel,
        member_gets_token_that_outlasts_password,
        member_cannot_connect_to_read_only_channel,
    ):
        step(page)
        assert not errors, errors
        print("ok", step.__name__)
