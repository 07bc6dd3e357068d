"""Enables Web Push in Firefox through the web client, closes the tab, and reports the notifications that Firefox displays.

Usage: python3 firefox.py FIREFOX EMPTY_PROFILE_DIR http://127.0.0.1:7411 ann correct-horse

Prints JSON lines: one for each step of the setup, of which the last is `closed the tab`, and then one for each notification.

Only Mozilla's push service is replaced. Its stand-in forwards the encrypted bodies, and never has the keys to read them.
"""

import ctypes
import json
import os
import signal
import socket
import subprocess
import sys
import threading
import time
import uuid
from pathlib import Path

from push_service import PushService, encode
from websockets.sync.server import serve

FIREFOX, PROFILE, HUB, NAME, PASSWORD = sys.argv[1:]
PR_SET_PDEATHSIG = 1
# In seconds. It is shorter than the test's timeout, so that a failure is reported with its cause.
TIMEOUT = 120

PREFERENCES = {
    "marionette.port": 0,
    # Marionette's default preferences disable push.
    "dom.push.connection.enabled": True,
    "dom.push.testing.allowInsecureServerURL": True,
    "permissions.default.desktop-notification": 1,
    # Stay online on a machine that has only a loopback interface.
    "network.manage-offline-status": False,
    # Keep Firefox's background requests off the internet.
    "network.proxy.type": 0,
    "network.dns.forceResolve": "127.0.0.1",
    # Display notifications in Firefox's own windows, because there is no desktop.
    "alerts.useSystemBackend": False,
    # Start fewer processes.
    "dom.ipc.processPrelaunch.enabled": False,
    "fission.autostart": False,
}

# Runs with the browser's privileges, and records the text of each notification window.
WATCH_NOTIFICATIONS = """
const displayed = (window.displayedNotifications = []);
Services.obs.addObserver((opened) => {
  opened.addEventListener("load", () => window.setTimeout(() => {
    if (opened.location.href !== "chrome://global/content/alerts/alert.xhtml") return;
    const [title, body] = ["alertTitleLabel", "alertTextLabel"].map((id) => opened.document.getElementById(id));
    displayed.push({ title: title.getAttribute("value"), body: body.textContent });
    window.onNotificationDisplayed?.();
  }));
}, "domwindowopened");
"""
NEXT_NOTIFICATION = """
const [resolve] = arguments;
window.onNotificationDisplayed = () => {
  if (window.displayedNotifications.length === 0) return;
  window.onNotificationDisplayed = null;
  resolve(window.displayedNotifications.shift());
};
window.onNotificationDisplayed();
"""


def report(**fields):
    # A single write, because several threads report.
    sys.stdout.write(json.dumps(fields) + "\n")


def wait_until(description, poll):
    deadline = time.monotonic() + TIMEOUT
    while not (value := poll()):
        if time.monotonic() > deadline:
            raise TimeoutError(f"waited {TIMEOUT} s for {description}")
        time.sleep(0.1)
    return value


class Autopush:
    """The WebSocket protocol between Firefox and its push service."""

    def __init__(self):
        self.browser = None
        self.uaid = uuid.uuid4().hex
        self.service = PushService(self.deliver, lambda reason: report(error=reason))
        server = serve(self.handle, "127.0.0.1", 0, subprotocols=["push-notification"], ping_interval=None)
        self.url = f"ws://127.0.0.1:{server.socket.getsockname()[1]}/"
        threading.Thread(target=server.serve_forever, daemon=True).start()

    def handle(self, browser):
        for message in map(json.loads, browser):
            kind, channel = message.get("messageType"), message.get("channelID")
            reply = {"messageType": kind, "status": 200}
            if kind == "hello":
                browser.send(json.dumps(reply | {"uaid": self.uaid, "use_webpush": True}))
                self.browser = browser
            elif kind == "register":
                endpoint = self.service.subscribe(channel, message["key"])
                browser.send(json.dumps(reply | {"channelID": channel, "pushEndpoint": endpoint}))
            elif kind == "unregister":
                browser.send(json.dumps(reply | {"channelID": channel}))
            elif kind == "nack" or (kind == "ack" and message["updates"][0]["code"] != 100):
                report(error=f"Firefox failed to decrypt or handle a push: {message}")

    def deliver(self, channel, body):
        message = {"messageType": "notification", "channelID": channel, "version": uuid.uuid4().hex}
        self.browser.send(json.dumps(message | {"data": encode(body), "headers": {"encoding": "aes128gcm"}}))


class StaleElement(Exception):
    """The page has replaced an element since it was found."""


class Marionette:
    """A client for Firefox's remote control protocol, whose packets are JSON prefixed with `LENGTH:`."""

    def __init__(self, port):
        self.stream = socket.create_connection(("127.0.0.1", port)).makefile("rwb")
        self.receive()
        self.call("WebDriver:NewSession", timeouts={"script": 60 * 60 * 1000})

    def receive(self):
        length = b"".join(iter(lambda: self.stream.read(1) or sys.exit("Firefox closed the connection"), b":"))
        return json.loads(self.stream.read(int(length)))

    def call(self, command, **parameters):
        packet = json.dumps([0, 0, command, parameters]).encode()
        self.stream.write(b"%d:%s" % (len(packet), packet))
        self.stream.flush()
        _, _, error, result = self.receive()
        if error and error["error"] == "stale element reference":
            raise StaleElement
        if error:
            raise RuntimeError(f"{command}: {error['error']}: {error['message']}")
        return result.get("value", result) if isinstance(result, dict) else result

    def find(self, xpath):
        """Waits for a visible and enabled element, and returns its id."""

        def poll():
            script = """
                const matches = document.evaluate(arguments[0], document);
                for (let element; (element = matches.iterateNext()); ) {
                  if (element.checkVisibility() && !element.disabled) return element;
                }"""
            return self.call("WebDriver:ExecuteScript", script=script, args=[xpath])

        (element,) = wait_until(xpath, poll).values()
        return element

    def fill(self, field, text):
        self.call("WebDriver:ElementSendKeys", id=self.find(f"//input[@id='{field}']"), text=text)

    def click(self, label):
        try:
            self.call("WebDriver:ElementClick", id=self.find(f"//button[normalize-space()='{label}']"))
        except StaleElement:
            self.click(label)


def start_firefox(push_url):
    """Starts Firefox, which is killed when this process ends, and returns the port of its Marionette server."""
    preferences = PREFERENCES | {"dom.push.serverURL": push_url}
    lines = (f"user_pref({json.dumps(name)}, {json.dumps(value)});\n" for name, value in preferences.items())
    Path(PROFILE, "user.js").write_text("".join(lines))

    prctl = ctypes.CDLL(None).prctl
    subprocess.Popen(
        [FIREFOX, "--headless", "--no-remote", "--profile", PROFILE, "--marionette", "--remote-allow-system-access"],
        env=os.environ | {"HOME": PROFILE},
        stdin=subprocess.DEVNULL,
        stdout=sys.stderr,
        preexec_fn=lambda: prctl(PR_SET_PDEATHSIG, signal.SIGKILL),
    )
    port_file = Path(PROFILE, "MarionetteActivePort")
    return int(wait_until("Firefox to start", lambda: port_file.exists() and port_file.read_text()))


def main():
    autopush = Autopush()
    firefox = Marionette(start_firefox(autopush.url))
    report(step="started Firefox")
    # A subscription that is requested before the handshake never completes.
    wait_until("Firefox to connect to the push service", lambda: autopush.browser)

    firefox.call("WebDriver:Navigate", url=f"{HUB}/?contacts")
    firefox.fill("name", NAME)
    firefox.fill("password", PASSWORD)
    firefox.click("Log in")
    report(step="submitted the login form")

    firefox.click("Notify this device")
    firefox.find("//button[.='Turn off']")
    report(step="enabled the device")

    blank_tab = firefox.call("WebDriver:NewWindow", type="tab")["handle"]
    assert firefox.call("WebDriver:CloseWindow") == [blank_tab]
    firefox.call("WebDriver:SwitchToWindow", handle=blank_tab)
    firefox.call("Marionette:SetContext", value="chrome")
    firefox.call("WebDriver:ExecuteScript", script=WATCH_NOTIFICATIONS, args=[])
    report(step="closed the tab")

    while True:
        report(**firefox.call("WebDriver:ExecuteAsyncScript", script=NEXT_NOTIFICATION, args=[]))


try:
    main()
except Exception as error:
    report(error=repr(error))
    raise
