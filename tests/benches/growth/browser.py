"""Loads pages of the web client, and prints the bytes that each receives over its WebSocket.

Usage: python3 browser.py PATH_OF_CHROMIUM

Each line of the input has a URL and a token.
"""

import json
import sys
import time

from playwright.sync_api import sync_playwright

# A page has loaded when it has had no request in progress for this long.
QUIET_S = 0.3
TIMEOUT_S = 40


class Traffic:
    def __init__(self):
        self.received, self.pending, self.active_at = 0, set(), None

    def watch(self, socket):
        socket.on("framesent", self.on_sent)
        socket.on("framereceived", self.on_received)

    def on_sent(self, frame):
        if (request := json.loads(frame).get("id")) is not None:
            self.pending.add(request)

    def on_received(self, frame):
        self.received += len(frame.encode())
        if (request := json.loads(frame).get("re")) is not None:
            self.pending.discard(request)
            self.active_at = time.monotonic()

    def has_ended(self):
        return self.active_at and not self.pending and time.monotonic() - self.active_at > QUIET_S


def load(browser, url, token):
    traffic, deadline = Traffic(), time.monotonic() + TIMEOUT_S
    with browser.new_context(viewport={"width": 1200, "height": 750}, service_workers="block") as context:
        context.add_init_script(f"sessionStorage.setItem('token', {json.dumps(token)})")
        page = context.new_page()
        page.on("websocket", lambda socket: traffic.watch(socket))
        page.goto(url)
        page.locator(".session .online").wait_for(state="attached")
        while not traffic.has_ended():
            assert time.monotonic() < deadline, f"{url} keeps loading"
            page.wait_for_timeout(50)
    return traffic.received


with sync_playwright() as playwright:
    chromium = playwright.chromium.launch(executable_path=sys.argv[1], args=["--no-sandbox"])
    for line in sys.stdin:
        print(load(chromium, *line.split()))
