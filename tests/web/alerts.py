"""Tests the web client's alerts, monitors, routes and push notifications.

Usage: python3 alerts.py http://127.0.0.1:7411 OPERATOR_TOKEN PATH_OF_AXE_MIN_JS [SCREENSHOT_DIRECTORY]

The hub must start without accounts. The prerequisites are those of browser.py.
"""

import http.server
import json
import os
import re
import shutil
import sys
import threading
import time

from playwright.sync_api import expect, sync_playwright
from support import auditor, click, commander, expect_online, fake_push_subscription, go_to, import_readings, log_in, pick

HUB, OPERATOR_TOKEN = sys.argv[1:3]
command, audit = commander(HUB, OPERATOR_TOKEN), auditor(*sys.argv[3:])


class Receiver(http.server.BaseHTTPRequestHandler):
    def do_POST(self):
        self.rfile.read(int(self.headers["Content-Length"]))
        self.send_response({"/rejecting": 400, "/gone": 410}.get(self.path, 202))
        self.end_headers()

    def log_message(self, *_):
        pass


def route_is_added_and_tested(page):
    log_in(page, f"{HUB}/?admin=routes", "ann")
    expect(page.get_by_text("No routes yet")).to_be_visible()
    click(page, "New route")
    pick(page, "Channel", "ops")
    page.get_by_role("radio", name="Webhook").check()
    page.get_by_label("URL").fill("nowhere")
    click(page, "Add route")
    expect(page.get_by_label("URL")).to_have_attribute("aria-invalid", "true")
    audit(page, "route")
    page.get_by_label("URL").fill(f"http://127.0.0.1:{receiver.server_port}/hook")
    page.get_by_role("radio", name="High and above").check()
    click(page, "Add route")
    expect(page.locator(".copy code")).to_contain_text("whsec_")
    expect(page.locator(".record")).to_contain_text(re.compile("Untested.*High priority and above"))
    click(page, "Test")
    expect(page.locator(".record output")).to_contain_text(re.compile("^Accepted by .*202"))


def route_is_edited_and_resumed(page):
    def lead_to(path):
        click(page, "Edit")
        click(page, "Replace")
        page.get_by_label("URL").fill(f"http://127.0.0.1:{receiver.server_port}/{path}")
        click(page, "Save")
        expect(page.locator(".record")).to_contain_text(re.compile("Untested.*High priority and above"))

    lead_to("rejecting")
    command("publish", channel="ops", data="lost", headers={"priority": "5"})
    expect(page.locator(".record")).to_contain_text(re.compile("Failing.*1 not sent"))
    lead_to("gone")
    command("publish", channel="ops", data="lost too", headers={"priority": "5"})
    expect(page.locator(".record")).to_contain_text(re.compile("Ended.*2 not sent"))
    click(page, "Edit")
    audit(page, "route-edit")
    click(page, "Cancel")
    click(page, "Resume")
    expect(page.locator(".record")).not_to_contain_text("Ended")
    lead_to("hook")
    page.get_by_role("link", name="Show them").click()
    expect(page.get_by_text("lost too")).to_be_visible()


def duplicate_does_not_reopen_acknowledged_alert(page):
    page.goto(f"{HUB}/ops")
    expect_online(page)
    command("alert", action="open", channel="ops", key="db1", text="<b>disk full</b>")
    expect(page.locator(".page-links .count")).to_contain_text("1")
    click(page.locator(".log"), "Acknowledge")
    expect(page.locator(".page-links .count")).to_have_count(0)
    command("alert", action="open", channel="ops", key="db1", text="<b>still full</b>")
    expect(page.locator(".log .message")).to_contain_text(["<b>still full</b>"])
    expect(page.locator(".log .badge")).to_have_text(["Acknowledged"])


def alert_is_resolved_and_shows_timeline(page):
    go_to(page, "Alerts")
    click(page, "New")
    pick(page, "Channel", "db", "The channels below db")
    click(page, "Silence")
    expect(page.locator(".record", has_text="Silenced")).to_contain_text("db.>")
    click(page, "Lift")
    expect(page.get_by_role("button", name="Lift")).to_have_count(0)
    click(page, "Resolve")
    expect(page.get_by_text("All clear")).to_be_visible()
    page.get_by_role("link", name="Resolved", exact=True).click()
    page.get_by_role("link", name="<b>still full</b>").click()
    for text in ("Opened by", "Accepted by the service", "Acknowledged by ann", "Resolved by ann"):
        expect(page.locator(".timeline")).to_contain_text(text)


def monitor_is_added_pinged_and_deleted(page):
    go_to(page, "Monitors")
    page.get_by_role("textbox", name="Channel").fill("https://example.org/health")
    click(page, "Add monitor")
    expect(page.locator("#delivery").get_by_role("alert")).to_contain_text("That looks like a web address")
    audit(page, "monitor-of-web-site")
    page.get_by_role("textbox", name="Channel").fill("backups")
    page.get_by_label("Time of day").fill("02:30")
    expect(page.locator("#delivery")).to_contain_text("Follows the policy default, which would now page nobody.")
    audit(page, "new-monitor")
    click(page, "Add monitor")
    row = page.locator(".monitor")
    expect(row.locator(".copy code")).to_contain_text(["/v1/ping/", "30 2 * * * hubbub run http", "30 2 * * * YOUR_COMMAND >backups.log"])
    url = f"{HUB}/v1/" + row.locator(".copy code").first.inner_text().partition("/v1/")[2]
    page.request.post(f"{url}/1", data="no space left")
    expect(row.locator(".output")).to_contain_text("no space left")
    audit(page, "monitor")
    row.get_by_role("link", name="View alert").click()
    expect(page.locator(".timeline")).to_contain_text("Opened by a monitored job")
    page.go_back()
    row.locator("summary").click()
    page.request.get(url)
    click(row, "Edit")
    row.get_by_label("Schedule").select_option("Every")
    click(row, "Save")
    expect(row.locator("summary")).to_contain_text(re.compile("^Up.*Every 1 h"))
    click(row, "All runs")
    expect(row.locator(".run-list li")).to_contain_text(["Succeeded", "Failed"])
    click(row, "Delete")
    click(row.locator(".problem"), "Delete")
    expect(page.get_by_text("No monitors yet")).to_be_visible()

    command("monitor", action="add", channel="home.cellar.temp", kind="activity", every="1h")
    page.get_by_role("radio", name="A device").check()
    pick(page, "Device", "home/cellar/temp")
    click(page, "Add monitor")
    expect(page.locator("#delivery").get_by_role("alert")).to_have_text("The channel home.cellar.temp already has a monitor.")


def new_monitor_is_scrolled_into_view(page):
    channels = [f"job{number:02}" for number in range(30)]
    for channel in channels:
        command("monitor", action="add", channel=channel, every="1d")
    page.goto(f"{HUB}/?monitors")
    click(page, "New monitor")
    page.get_by_role("textbox", name="Channel").fill("zebra")
    click(page, "Add monitor")
    expect(page.locator(".monitor .copy code").first).to_be_in_viewport()
    for channel in [*channels, "zebra"]:
        command("monitor", action="delete", channel=channel)


def chart_leads_to_condition_and_alert(page):
    import_readings(command, "freezer", [(age, '{"battery": 90, "temp": "-18"}') for age in (180, 120, 60)])
    page.goto(f"{HUB}/?preview#freezer")
    page.get_by_role("link", name="Alert me when…").click()
    page.get_by_role("textbox", name="Value").fill("-15")
    expect(page.locator(".verdicts .good")).to_contain_text("Alerts when temp is above -15")
    click(page, "Add monitor")
    expect(page.locator(".chart:visible .legend")).to_contain_text("Alerts when it is above -15")
    command("publish", channel="freezer", data='{"temp": -9.5}')
    page.get_by_role("link", name="View alert").click()
    plot = page.get_by_role("slider", name="Readings of freezer")
    expect(plot).to_have_attribute("aria-valuetext", re.compile("^-9.5, "))
    plot.press("ArrowLeft")
    expect(plot).to_have_attribute("aria-valuetext", re.compile("^-18, "))
    expect(page.locator(".chart:visible .legend")).to_contain_text("1 alert")
    audit(page, "alert-with-chart")
    command("monitor", action="delete", channel="freezer")


def paged_reader_acknowledges_in_banner(page):
    command("account", action="add", name="eve", role="member", password="correct-horse")
    command("allow", who="eve", access="read", subject="plant")
    command("contact", action="add", person="eve", target=f"http://127.0.0.1:{receiver.server_port}/eve")
    command("policy", action="set", name="plant", channels="plant", steps=["person:eve"])
    tab = page.context.browser.new_context(permissions=["notifications"]).new_page()
    tab.add_init_script("window.rung = []; window.Notification = class extends Notification { constructor(title) { super(title); rung.push(title); } }")
    log_in(tab, f"{HUB}/plant", "eve")
    tab.locator("#mute").click()
    command("alert", action="open", channel="plant", key="pump", text="pump stopped")
    click(tab.locator("#paged"), "Acknowledge")
    expect(tab.locator("#paged")).to_be_empty()
    assert tab.evaluate("rung") == ["You are paged for plant"]
    assert command("alerts", match="plant")["alerts"][0]["acked_by"] == "eve"
    tab.context.close()


def responses_apply_to_the_alerts_shown(page):
    def fire(*keys):
        for key in keys:
            command("alert", action="open", channel="plant", key=key, text=f"{key} stopped")

    def states():
        return {alert["key"]: alert["state"] for alert in command("alerts", match="plant")["alerts"]}

    tab = page.context.browser.new_context().new_page()
    log_in(tab, f"{HUB}/plant", "eve")
    fire("fan", "belt", "mixer")
    expect(tab.locator("#paged")).to_contain_text("and 2 more alerts")
    click(tab.locator("#paged"), "Acknowledge all")
    expect(tab.locator("#outcome")).to_contain_text("You acknowledged 3 alerts.")
    assert set(states().values()) == {"acked"}
    tab.context.close()

    command("alert", action="open", channel="plant", key="boiler", title="boiler", text="Too hot:\n- top\n- side\n\n-5 outside", priority="5")
    fire("saw", "drill")
    page.goto(f"{HUB}/?alerts")
    expect(page.locator(".record .text").first).to_have_text("Too hot: top · side · -5 outside")
    expect(page.locator(".record .title").first).to_contain_text("boiler")
    command("alert", action="resolve", channel="plant", key="boiler")
    expect(page.get_by_label("Select boiler")).to_have_count(0)
    page.get_by_label("Select saw stopped").press("Space")
    page.get_by_label("Select drill stopped").check()
    audit(page, "selection")

    # The alert fires again between the click and its command.
    page.evaluate("""() => {
        const { send } = WebSocket.prototype;
        WebSocket.prototype.send = function (line) {
            if (!line.includes('"ack"')) return send.call(this, line);
            WebSocket.prototype.send = send;
            window.release = () => send.call(this, line);
        };
    }""")
    click(page, "Acknowledge 2")
    command("alert", action="resolve", channel="plant", key="saw")
    fire("saw")
    page.evaluate("release()")
    expect(page.locator("#outcome")).to_contain_text(re.compile("You acknowledged 1 of 2 alerts.* One has fired again"))
    assert (states()["saw"], states()["drill"]) == ("open", "acked")
    audit(page, "outcome")
    click(page.locator("#outcome"), "Dismiss")

    expect(page.get_by_role("button", name="Acknowledge", exact=True)).to_have_count(1)
    page.get_by_label("Select these").check()
    fire("late")
    expect(page.get_by_label("Select late stopped")).not_to_be_checked()
    page.get_by_role("button", name=re.compile(r"Resolve \d")).click()
    expect(page.locator("#outcome")).to_contain_text("You resolved")
    assert states() == {"late": "open"}
    command("alert", action="resolve", channel="plant", key="late")


def card_shows_current_state_and_reporter(page):
    command("account", action="add", name="nagios", role="member")
    token = command("token", action="create", of="nagios")["token"]
    page.goto(f"{HUB}/kitchen")
    expect(page.get_by_role("heading", name="No messages yet")).to_be_visible()
    command("publish", token, channel="kitchen", data="oven is hot", headers={"priority": "5"})
    command("alert", token, action="open", channel="kitchen", key="kettle", text="kettle leaking", priority="2")
    card = page.locator(".log .message", has=page.locator(".alert-controls"))
    entry = page.locator(".navigation a", has_text="kitchen")
    expect(card).to_have_class(re.compile("max"))
    expect(entry.get_by_role("img", name="Open alert")).to_be_visible()
    audit(page, "open-card")
    click(card, "Acknowledge")
    expect(card).to_contain_text(re.compile("^nagioskettle leakingAcknowledged by ann"))
    expect(entry.get_by_role("img")).to_have_count(0)

    # Only the first message has the word "dripping", and the resolution is pages away from it.
    command("alert", token, action="open", channel="kitchen", key="tap", text="tap dripping")
    for number in range(250):
        command("publish", channel="kitchen", data=f"filler {number}")
    command("publish", token, channel="kitchen", data="fixed", headers={"alert": "resolved", "sequence": "tap", "title": "dry"})
    expect(page.locator(".log")).to_contain_text("Resolved by nagios: fixed")
    while not command("search", text="fixed")["messages"]:
        page.wait_for_timeout(50)
    page.goto(f"{HUB}/ops")
    page.locator("#toggle-search").click()
    page.locator("#search-text").fill("kettle")
    expect(card.locator(".sender")).to_have_text(["nagios"])
    audit(page, "found-card")
    command("alert", action="resolve", channel="kitchen", key="kettle")
    expect(card.locator(".badge")).to_have_text(["Resolved"])
    page.locator("#search-text").fill("dripping")
    expect(card).to_contain_text(re.compile("tap drippingResolved by nagios"))
    card.get_by_text("dripping").click()
    expect(page.locator(".log .highlighted")).to_contain_text(re.compile("^nagiostap drippingResolved by nagios"))
    expect(card.get_by_role("button", name=re.compile("Acknowledge|Resolve"))).to_have_count(0)


def chat_acknowledges_alerts_and_links_channels(page):
    def send(text):
        page.locator(".composer textarea").fill(text)
        page.locator(".composer textarea").press("Enter")

    page.goto(f"{HUB}/ops")
    expect_online(page)
    last = page.locator(".log .message").last
    send("/ack")
    expect(last).to_contain_text("No alert needs an acknowledgment.")
    first, _ = (command("alert", action="open", channel="ops", key=key, text=f"{key} is slow")["alert"]["id"] for key in ("web1", "web2"))
    send("/ack")
    expect(last).to_contain_text(f"/ack {first} for “web1 is slow” in ops")
    audit(page, "ack-choice")
    send(f"/ack {first}")
    expect(last).to_contain_text("You acknowledged “web1 is slow” in ops.")
    send("/ack")
    expect(last).to_contain_text("You acknowledged “web2 is slow” in ops.")

    send("/help all")
    expect(last).to_contain_text("acknowledge a job")
    send("/subscribe jobs group=workers ack=on")
    expect(page.locator("#conversation h1")).to_have_text("jobs")
    command("publish", channel="jobs", data="resize")
    send(page.locator(".log .source", has_text="/ack").inner_text())
    expect(last.locator(".sender")).to_have_text("ack")
    expect(last.locator(".error")).to_have_count(0)

    page.locator(".navigation a[href='/ops']").click()
    command("publish", channel="garden", data="roses")
    send("#1 is in #garden, not in `#kitchen`")
    expect(last.locator(".content a")).to_have_text(["#garden"])
    page.evaluate("window.isSamePage = true")
    last.get_by_role("link").click()
    expect(page.locator(".log")).to_contain_text("roses")
    assert page.evaluate("window.isSamePage")


def device_stays_registered_until_it_is_deleted(page):
    page.keyboard.press("Control+k")
    page.keyboard.insert_text("reached")
    page.keyboard.press("Enter")
    click(page, "Notify this device")
    row = page.locator(".methods > li", has_text="this device")
    expect(row.locator(".name")).to_have_text("Chrome on Linux")

    # A notification opens a new tab, which must be logged in.
    tab = page.context.new_page()
    tab.goto(f"{HUB}/?contacts")
    click(tab, "Test or delete Chrome on Linux")
    click(tab, "Delete")
    expect(tab.locator(".task .problem")).to_contain_text("default pages nobody")
    tab.close()

    page.goto("about:blank")
    [device] = command("contacts", person="ann")["contacts"]
    command("contact", action="delete", target=str(device["id"]))
    page.goto(f"{HUB}/?contacts")
    expect(page.locator(".device")).to_contain_text("was removed from your contact methods")
    assert command("contacts", person="ann")["contacts"] == []


def worker_shows_push_until_it_is_read(page):
    devtools = page.context.new_cdp_session(page)
    registrations = []
    devtools.on("ServiceWorker.workerRegistrationUpdated", lambda event: registrations.extend(event["registrations"]))
    devtools.send("ServiceWorker.enable")
    while not registrations:
        page.evaluate("navigator.serviceWorker.ready.then(() => {})")

    events = []
    devtools.on("BackgroundService.backgroundServiceEventReceived", lambda event: events.append(event["backgroundServiceEvent"]))
    devtools.send("BackgroundService.startObserving", {"service": "notifications"})
    devtools.send("BackgroundService.setRecording", {"service": "notifications", "shouldRecord": True})

    def push(**notification):
        """Waits until the notification is displayed. Chromium can lose it if `getNotifications` runs before then."""
        devtools.send("ServiceWorker.deliverPushMessage", {
            "origin": HUB,
            "registrationId": registrations[0]["registrationId"],
            "data": json.dumps({"web_push": 8030, "notification": notification}),
        })
        deadline = time.monotonic() + 30
        while not any(event["instanceId"] == notification["tag"] for event in events):
            assert time.monotonic() < deadline, events
            page.wait_for_timeout(10)

    def expect_shown(*expected):
        deadline, shown = time.monotonic() + 30, None
        while shown != list(expected):
            assert time.monotonic() < deadline, shown
            shown = page.evaluate("""navigator.serviceWorker.ready.then((worker) => worker.getNotifications())
                .then((all) => all.map(({ title, actions }) => [title, ...actions.map(({ title }) => title)].join()).sort())""")

    alert = {"channel": "pushes", "key": "disk"}
    alert_id = command("alert", action="open", text="disk full", **alert)["alert"]["id"]
    push(title="disk full", tag=f"alert-{alert_id}", data={"ack_url": f"{HUB}/v1/ack/x"})
    expect_shown("disk full,Acknowledge")

    # Another device reads the first of two messages.
    token = command("token", action="create", of="ann")["token"]
    marker, first, second = (command("publish", channel="dev", data="@ann")["id"] for _ in range(3))
    push(title="first", tag=first, navigate=f"{HUB}/dev")
    push(title="second", tag=second, navigate=f"{HUB}/dev")
    expect_shown("disk full,Acknowledge", "first", "second")
    command("conversation", token, action="add", channel="dev", read=marker)
    expect(page.locator('.navigation a[href="/dev"]')).to_contain_text("2 unread")
    command("read", token, channel="dev", message_id=first)
    expect_shown("disk full,Acknowledge", "second")

    command("alert", action="ack", **alert)
    expect_shown("second")
    command("alert", action="resolve", **alert)


def tab_is_told_of_changes_and_does_not_poll(page):
    tab = page.context.browser.new_page()
    sent = []
    tab.on("websocket", lambda socket: socket.on("framesent", lambda frame: sent.append(json.loads(frame)["op"])))
    tab.clock.install()
    log_in(tab, f"{HUB}/news", "ann")

    command("topic", channel="news", topic="Frozen until Monday")
    expect(tab.get_by_text("Frozen until Monday").first).to_be_visible()
    command("schedule", channel="news", at="1h", data="stand-up in the kitchen")
    expect(tab.get_by_text("stand-up in the kitchen")).to_be_attached()

    # Let the reloads that are waiting finish, and then let two minutes pass.
    for _ in range(2):
        sent.clear()
        for _ in range(24):
            tab.clock.run_for(5_000)
            tab.wait_for_timeout(50)
    assert set(sent) == {"ping"} and len(sent) <= 8, sent
    tab.close()


receiver = http.server.ThreadingHTTPServer(("127.0.0.1", 0), Receiver)
threading.Thread(target=receiver.serve_forever, daemon=True).start()
command("account", action="add", name="ann", role="admin", password="correct-horse")
expect.set_options(timeout=30_000)
with sync_playwright() as playwright:
    browser = playwright.chromium.launch(executable_path=os.environ.get("CHROMIUM") or shutil.which("chromium"), args=["--no-sandbox"])
    context = browser.new_context(permissions=["notifications"])
    fake_push_subscription(context, "https://push.invalid/1")
    errors = []
    context.on("weberror", lambda error: errors.append(error.error))
    page = context.new_page()
    for step in (
        route_is_added_and_tested,
        route_is_edited_and_resumed,
        duplicate_does_not_reopen_acknowledged_alert,
        alert_is_resolved_and_shows_timeline,
        monitor_is_added_pinged_and_deleted,
        new_monitor_is_scrolled_into_view,
        chart_leads_to_condition_and_alert,
        paged_reader_acknowledges_in_banner,
        responses_apply_to_the_alerts_shown,
        card_shows_current_state_and_reporter,
        chat_acknowledges_alerts_and_links_channels,
        device_stays_registered_until_it_is_deleted,
        worker_shows_push_until_it_is_read,
        tab_is_told_of_changes_and_does_not_poll,
    ):
        step(page)
        assert not errors, errors
        print("ok", step.__name__)
