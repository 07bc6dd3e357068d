"""What the browser tests have in common."""

import base64
import email
import email.policy
import json
import os
import queue
import socketserver
import string
import threading
import time
import urllib.request
from datetime import datetime, timezone

from playwright.sync_api import expect

DESKTOP, PHONE = {"width": 1200, "height": 750}, {"width": 390, "height": 780}

# Runs all rules in the light theme. The dark theme differs only in its colors.
AUDIT = """async () => {
  const found = [];
  for (const [theme, runOnly] of [["light"], ["dark", ["color-contrast", "link-in-text-block"]]]) {
    document.documentElement.dataset.theme = theme;
    for (const transition of document.getAnimations()) transition.finish();
    const { violations } = await axe.run({ runOnly, resultTypes: ["violations"], preload: false });
    found.push(...violations.flatMap(({ id, nodes }) => nodes.map(({ html }) => `${theme} ${id}: ${html}`)));
  }
  delete document.documentElement.dataset.theme;
  return found;
}"""

# The keys of the user agent in RFC 8291, section 5.
PUSH_KEYS = {
    "p256dh": "BCVxsr7N_eNgVRqvHtD0zTZsEc6-VV-JvLexhqUzORcxaOzi6-AYWXvTBHm4bjyPjs7Vd8pZGH6SRpkNtoIAiw4",
    "auth": "BTBZMqHH6r4Tts7J_aSIgg",
}
PUSH_PRIVATE_KEY = "q1dXpw3UpT5VOmu_cf_v6ih07Aems3njxI-JWgLcM94"

FAKE_PUSH_MANAGER = """({ endpoint, keys }) => {
  if (!window.PushManager) return;
  const subscription = () => localStorage.pushKey && {
    endpoint,
    options: { applicationServerKey: new Uint8Array(JSON.parse(localStorage.pushKey)).buffer },
    toJSON: () => ({ endpoint, keys }),
    unsubscribe: async () => delete localStorage.pushKey,
  };
  PushManager.prototype.getSubscription = async () => subscription() ?? null;
  PushManager.prototype.subscribe = async ({ applicationServerKey }) => {
    localStorage.pushKey = JSON.stringify([...applicationServerKey]);
    return subscription();
  };
}"""

MAIL_PASSWORD = "p@ss: w/rd#"
mails = queue.Queue()


class MailRelay(socketserver.StreamRequestHandler):
    def handle(self):
        self.wfile.write(b"220 relay\r\n")
        for line in self.rfile:
            if line.startswith(b"EHLO"):
                self.wfile.write(b"250-relay\r\n250 AUTH PLAIN\r\n")
                continue
            if line.startswith(b"AUTH"):
                is_valid = base64.b64decode(line.split()[2]) == f"\0hub@example.org\0{MAIL_PASSWORD}".encode()
                self.wfile.write(b"235 welcome\r\n" if is_valid else b"535 wrong password\r\n")
                continue
            if line.upper().startswith(b"DATA"):
                self.wfile.write(b"354 go on\r\n")
                message = email.message_from_bytes(b"".join(iter(self.rfile.readline, b".\r\n")), policy=email.policy.default)
                mails.put(message.get_body(("plain",)).get_content())
            self.wfile.write(b"221 bye\r\n" if line.upper().startswith(b"QUIT") else b"250 ok\r\n")


def serve(handler):
    server = socketserver.ThreadingTCPServer(("127.0.0.1", 0), handler)
    server.daemon_threads = True
    # Over HTTP/2, a browser requests all modules at once, which overflows the default backlog of 5.
    server.socket.listen(1024)
    threading.Thread(target=server.serve_forever, daemon=True).start()
    return f"127.0.0.1:{server.server_address[1]}"


def fake_push_subscription(context, endpoint):
    """Makes the pages of a context subscribe at `endpoint`. Chromium itself can subscribe only through Google's service."""
    context.add_init_script(f"({FAKE_PUSH_MANAGER})({json.dumps({'endpoint': endpoint, 'keys': PUSH_KEYS})})")


def commander(hub, operator_token):
    """Returns a function that runs a command over HTTP, by default as the operator."""

    def command(op, token=operator_token, **args):
        request = urllib.request.Request(f"{hub}/v1/{op}", json.dumps(args).encode(), {"Authorization": f"Bearer {token}"})
        with urllib.request.urlopen(request) as response:
            return json.load(response)

    return command


def import_readings(command, channel, readings, sender="sensor", **headers):
    """Adds past messages to a channel. Each reading is its age in seconds and its payload, oldest first."""
    digits = string.digits + string.ascii_uppercase + string.ascii_lowercase
    now, messages = time.time(), []
    for seq, (age, data) in enumerate(readings, 1):
        ms = int((now - age) * 1000)
        message_id = "".join(digits[ms // 62**power % 62] for power in range(6, -1, -1)) + "00001"
        at = datetime.fromtimestamp(ms / 1000, timezone.utc).isoformat(timespec="milliseconds").replace("+00:00", "Z")
        messages.append({"id": message_id, "channel": channel, "from": sender, "origin": "past-1", "seq": seq, "at": at, "data": data, "headers": headers})
    for start in range(0, len(messages), 500):
        command("import", messages=messages[start : start + 500])


def auditor(axe_path, screenshot_directory=None):
    """Returns a function that checks a page with axe-core, and saves screenshots if there is a directory for them."""

    def audit(page, name):
        if not page.evaluate("'axe' in window"):
            with open(axe_path) as source:
                page.evaluate(source.read())
        violations = page.evaluate(AUDIT)
        assert not violations, "\n".join([name, *violations])
        if page.locator(".page:visible").count():
            assert page.evaluate("document.documentElement.scrollHeight <= innerHeight"), f"{name}: the document scrolls"
        if screenshot_directory:
            original = page.viewport_size
            for suffix, size in (("phone", PHONE), ("desktop", DESKTOP)):
                page.set_viewport_size(size)
                page.screenshot(path=os.path.join(screenshot_directory, f"{name}-{suffix}.png"), animations="disabled")
            page.set_viewport_size(original)

    return audit


def expect_online(page):
    """Waits for the end of the handshake. The page is rendered before that, but rejects commands."""
    expect(page.locator(".session .online")).to_be_attached()


def click(scope, name):
    scope.get_by_role("button", name=name, exact=True).click()


def go_to(page, title):
    page.locator(".page-links").get_by_role("link", name=title).click()


def pick(page, label, text, option=None):
    """Types into a picker, and chooses the first option that contains `option`."""
    page.get_by_role("combobox", name=label, exact=True).fill(text)
    page.locator(".picker").get_by_role("option", name=option or text).first.click()


def connect_script(page, name):
    """Fills in the open dialog that connects a script, and returns it."""
    dialog = page.get_by_role("dialog", name="Connect a script")
    dialog.get_by_role("textbox", name="Name").fill(name)
    click(dialog, "Connect")
    return dialog


def log_out(page, warning=None):
    page.get_by_role("button", name="Settings").click()
    if warning:
        click(page, "Log out")
        expect(page.get_by_role("dialog")).to_contain_text(warning)
    with page.expect_navigation():
        click(page, "Log out anyway" if warning else "Log out")


def log_in(page, url, name):
    page.goto(url)
    page.locator("#name").fill(name)
    page.locator("#password").fill("correct-horse")
    click(page, "Log in")
    expect_online(page)
