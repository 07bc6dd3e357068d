"""Tests the web client's alerts, monitors, routes and push notifications.

Usage: python3 alerts.py http://127.0.0.1:7411 OPERATOR_TOKEN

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
import urllib.request

from playwright.sync_api import expect, sync_playwright

HUB, OPERATOR_TOKEN = sys.argv[1:]

# Chromium can subscribe only through Google's service. The keys are those of RFC 8291, section 5.
FAKE_PUSH_SERVICE = """
  const subscription = () => localStorage.pushKey && {
    endpoint: "https://push.invalid/1",
    options: { applicationServerKey: new Uint8Array(JSON.parse(localStorage.pushKey)).buffer },
    toJSON: () => ({
      endpoint: "https://push.invalid/1",
      keys: {
        p256dh: "BCVxsr7N_eNgVRqvHtD0zTZsEc6-VV-JvLexhqUzORcxaOzi6-AYWXvTBHm4bjyPjs7Vd8pZGH6SRpkNtoIAiw4",
        auth: "BTBZMqHH6r4Tts7J_aSIgg",
      },
    }),
    unsubscribe: async () => delete localStorage.pushKey,
  };
  PushManager.prototype.getSubscription = async () => subscription() ?? null;
  PushManager.prototype.subscribe = async ({ applicationServerKey }) => {
    localStorage.pushKey = JSON.stringify([...applicationServerKey]);
    return subscription();
  };
"""


class Receiver(http.server.BaseHTTPRequestHandler):
    def do_POST(self):
        self.rfile.read(int(self.headers["Content-Length"]))
        self.send_response(202)
        self.end_headers()

    def log_message(self, *_):
        pass


def command(op, token=OPERATOR_TOKEN, **args):
    request = urllib.request.Request(f"{HUB}/v1/{op}", json.dumps(args).encode(), {"Authorization": f"Bearer {token}"})
    with urllib.request.urlopen(request) as response:
        return json.load(response)


def click(scope, name):
    scope.get_by_role("button", name=name, exact=True).click()


def go_to(page, title):
    page.locator(".page-links").get_by_role("link", name=title).click()


def create(page, **fields):
    click(page, "New")
    for name, value in fields.items():
        page.locator(f".page [name={name}]").fill(value)
    click(page, "Create")


def route_is_added_and_tested(page):
    page.goto(f"{HUB}/?routes")
    page.locator("#name").fill("ann")
    page.locator("#password").fill("correct-horse")
    click(page, "Log in")
    expect(page.get_by_text("No routes yet")).to_be_visible()
    create(page, source="ops", target="nowhere")
    expect(page.locator(".edit-form .error")).to_be_visible()
    create(page, source="ops", target=f"http://127.0.0.1:{receiver.server_port}/hook", repeat="5m")
    expect(page.locator(".copyable code")).to_contain_text("whsec_")
    expect(page.locator(".record")).to_contain_text("repeated every 5 min")
    click(page, "Test")
    expect(page.locator(".record output")).to_contain_text(re.compile("^Accepted by .*202"))


def duplicate_does_not_reopen_acknowledged_alert(page):
    page.goto(f"{HUB}/ops")
    expect(page.locator(".session .online")).to_be_attached()
    command("alert", action="open", channel="ops", key="db1", text="<b>disk full</b>")
    expect(page.locator(".page-links .count")).to_contain_text("1")
    click(page.locator(".log"), "Acknowledge")
    expect(page.locator(".page-links .count")).to_have_count(0)
    command("alert", action="open", channel="ops", key="db1", text="<b>still full</b>")
    expect(page.locator(".log .message")).to_contain_text(["<b>still full</b>"])
    expect(page.locator(".log .badge")).to_have_text(["Acknowledged"])


def alert_is_resolved_and_shows_timeline(page):
    go_to(page, "Alerts")
    create(page, channel="db.>", **{"for": "2h"})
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
    create(page, channel="backups", every="90m")
    expect(page.locator(".copyable code")).to_contain_text("/v1/ping/")
    path = page.locator(".copyable code").inner_text().partition("/v1/")[2]
    page.request.get(f"{HUB}/v1/{path}")
    go_to(page, "Monitors")
    expect(page.locator(".record .badge")).to_have_text("Up")
    expect(page.locator(".record")).to_contain_text("Every 1 h 30 min")
    click(page, "Runs")
    expect(page.locator(".record table")).to_contain_text("Succeeded")
    click(page, "Delete")
    click(page.locator(".prompt"), "Delete")
    expect(page.get_by_text("No monitors yet")).to_be_visible()


def device_stays_registered_until_its_route_is_deleted(page):
    go_to(page, "Routes")
    click(page, "Notify this device")
    expect(page.locator(".record", has_text="this device")).to_contain_text("person:ann")

    # A notification opens a new tab, which must be logged in.
    tab = page.context.new_page()
    tab.goto(f"{HUB}/ops")
    tab.get_by_label("Notify my devices of").select_option("only alerts")
    page.bring_to_front()
    go_to(page, "Routes")
    expect(page.locator(".record", has_text="ops → person:ann")).to_contain_text("Only alerts")
    tab.close()

    page.goto("about:blank")
    [device] = [route for route in command("routes")["routes"] if route["kind"] == "webpush"]
    command("route", action="delete", route_id=device["id"])
    page.goto(f"{HUB}/?routes")
    expect(page.locator(".device")).to_contain_text("was removed from your routes")
    assert "webpush" not in [route["kind"] for route in command("routes")["routes"]]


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

    push(title="disk full", tag="alert-1", data={"ack_url": f"{HUB}/v1/ack/x"})
    expect_shown("disk full,Acknowledge")

    # Another device reads the first of two messages.
    token = command("token", action="create", of="ann")["token"]
    marker, first, second = (command("publish", channel="dev", data="@ann")["id"] for _ in range(3))
    push(title="first", tag=first, navigate=f"{HUB}/dev")
    push(title="second", tag=second, navigate=f"{HUB}/dev")
    expect_shown("disk full,Acknowledge", "first", "second")
    command("conversation", token, action="add", channel="dev", read=marker)
    expect(page.locator(".navigation a", has_text="dev")).to_contain_text("2 unread")
    command("read", token, channel="dev", message_id=first)
    expect_shown("disk full,Acknowledge", "second")


receiver = http.server.ThreadingHTTPServer(("127.0.0.1", 0), Receiver)
threading.Thread(target=receiver.serve_forever, daemon=True).start()
command("account", action="add", name="ann", role="admin", password="correct-horse")
expect.set_options(timeout=30_000)
with sync_playwright() as playwright:
    browser = playwright.chromium.launch(executable_path=os.environ.get("CHROMIUM") or shutil.which("chromium"), args=["--no-sandbox"])
    context = browser.new_context(permissions=["notifications"])
    context.add_init_script(f"if (window.PushManager) {{ {FAKE_PUSH_SERVICE} }}")
    errors = []
    context.on("weberror", lambda error: errors.append(error.error))
    page = context.new_page()
    for step in (
        route_is_added_and_tested,
        duplicate_does_not_reopen_acknowledged_alert,
        alert_is_resolved_and_shows_timeline,
        monitor_is_added_pinged_and_deleted,
        device_stays_registered_until_its_route_is_deleted,
        worker_shows_push_until_it_is_read,
    ):
        step(page)
        assert not errors, errors
        print("ok", step.__name__)
