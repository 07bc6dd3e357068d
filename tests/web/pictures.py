"""Retakes the pictures in docs/images, by following "Set up a team" in docs/getting-started.md on a new hub, and then using it.

Usage: python3 pictures.py DIRECTORY_OF_HUBBUBD_AND_HUBBUB

Needs the prerequisites of browser.py, the Python package pyte, and the Debian packages pngquant, fonts-inter,
fonts-jetbrains-mono and fonts-noto-color-emoji. Runs in its own network namespace, where the hub is https://hub.example.org.
"""

import base64
import fcntl
import html
import http.server
import math
import os
import re
import select
import shutil
import sqlite3
import ssl
import struct
import subprocess
import sys
import tempfile
import termios
import threading
import time
import urllib.request
from pathlib import Path

import pyte
from playwright.sync_api import expect, sync_playwright
from support import click, commander, connect_script, expect_online, fake_push_subscription, go_to, import_readings, log_in, pick

BINARIES = Path(sys.argv[1]).resolve()
IMAGES = Path(__file__).resolve().parents[2] / "docs/images"
HOST = "hub.example.org"
HUB = f"https://{HOST}"
LOCAL_HUB = "http://127.0.0.1:443"
# The hub sends a member's notifications only to a public address.
PUSH_ADDRESS = "11.0.0.1"
PHONE = {"width": 375, "height": 680}
# A terminal theme for the basic colors, which pyte reports with the values of xterm.
PALETTE = {"0000ee": "14566b", "ff00ff": "f5a9e1", "cd0000": "ff8a75", "ff0000": "ff8a75", "cdcd00": "e8c468"}

FONTS = """<fontconfig>
  <dir>/usr/share/fonts</dir>
  <cachedir prefix="xdg">fontconfig</cachedir>
  <alias binding="strong"><family>system-ui</family><prefer><family>Inter</family></prefer></alias>
  <alias binding="strong"><family>sans</family><prefer><family>Inter</family></prefer></alias>
  <alias binding="strong"><family>sans-serif</family><prefer><family>Inter</family></prefer></alias>
  <alias binding="strong"><family>monospace</family><prefer><family>JetBrains Mono</family></prefer></alias>
</fontconfig>"""

FRAMES = """
  body { margin: 0 }
  main { display: inline-flex; align-items: center; gap: 28px; padding: 32px; border-radius: 16px; background: #d5e8ea }
  img { display: block; zoom: 0.5 }
  .window, .phone { flex: none; overflow: hidden; box-shadow: 0 6px 16px #04303840 }
  .window { border-radius: 10px }
  .window header { padding: 8px; background: #1d2b2e; color: #c5d3d5; font: 13px/16px Inter; text-align: center }
  .phone { padding: 0 9px 9px; border-radius: 36px; background: #1d2b2e }
  .phone::before { content: ""; display: block; width: 56px; height: 5px; margin: 12px auto; border-radius: 3px; background: #4a5b5e }
  .phone img { border-radius: 24px 24px 54px 54px }
  pre { margin: 0; padding: 10px 12px; background: #11191b; color: #dbe4e5; font: 15px/20px "JetBrains Mono" }
  pre span { display: inline-block; width: 9px; font-variant-ligatures: none }
"""


class PushService(http.server.BaseHTTPRequestHandler):
    def do_POST(self):
        self.rfile.read(int(self.headers["Content-Length"]))
        self.send_response(201)
        self.send_header("Content-Length", "0")
        self.end_headers()

    def log_message(self, *_):
        pass


def start_push_service():
    server = http.server.ThreadingHTTPServer((PUSH_ADDRESS, 0), PushService)
    tls = ssl.SSLContext(ssl.PROTOCOL_TLS_SERVER)
    tls.load_cert_chain("cert.pem", "key.pem")
    server.socket = tls.wrap_socket(server.socket, server_side=True)
    threading.Thread(target=server.serve_forever, daemon=True).start()
    return f"https://{PUSH_ADDRESS}:{server.server_port}"


def start_hub():
    """Returns the process and its set-up link."""
    options = f"--name alpha --data-dir data --run-dir run --listen 127.0.0.1:443 --base-url {HUB} --tls-cert cert.pem --tls-key key.pem"
    with open("log", "w") as log:
        hub = subprocess.Popen([BINARIES / "hubbubd", *options.split()], stdout=log, env=os.environ | {"SSL_CERT_FILE": "cert.pem"})
    while not (link := re.search(r"https://\S+/\?invite#\w+", Path("log").read_text())):
        assert hub.poll() is None, Path("log").read_text()
        time.sleep(0.1)
    return hub, link[0]


def open_device(name, viewport, **options):
    context = browser.new_context(viewport=viewport, device_scale_factor=2, locale="en-GB", permissions=["notifications"], **options)
    fake_push_subscription(context, f"{push_service}/{name}")
    return context.new_page()


def open_phone(name):
    return open_device(name, PHONE, is_mobile=True, has_touch=True, user_agent=playwright.devices["Pixel 7"]["user_agent"])


def capture(page):
    page.mouse.move(0, 0)
    page.evaluate("document.activeElement.blur()")
    page.wait_for_timeout(700)
    return f'<img src="data:image/png;base64,{base64.b64encode(page.screenshot(animations="disabled")).decode()}">'


def window(content, title=HOST):
    return f'<div class="window"><header>{title}</header>{content}</div>'


def phone(page):
    return f'<div class="phone">{capture(page)}</div>'


def save(name, *frames):
    page = browser.new_page(viewport={"width": 1600, "height": 900}, device_scale_factor=2)
    page.set_content(f"<style>{FRAMES}</style><main>{''.join(frames)}</main>")
    picture = page.locator("main").screenshot(omit_background=True)
    page.close()
    (IMAGES / f"{name}.png").write_bytes(subprocess.check_output(["pngquant", "--nofs", "--strip", "-"], input=picture))


def terminal(token, columns=112, rows=17):
    """Runs the terminal client, and returns its screen as HTML."""
    outside, inside = os.openpty()
    fcntl.ioctl(inside, termios.TIOCSWINSZ, struct.pack("4H", rows, columns, 0, 0))
    environment = {"TERM": "xterm-256color", "COLORTERM": "truecolor", "LANG": "C.UTF-8", "HOME": os.getcwd(), "HUBBUB_TOKEN": token}
    arguments = ["setsid", "--ctty", BINARIES / "hubbub", "--server", "127.0.0.1:443", "--join", "ops"]
    client = subprocess.Popen(arguments, stdin=inside, stdout=inside, stderr=inside, env=environment)
    screen = pyte.Screen(columns, rows)
    stream = pyte.ByteStream(screen)
    for keys in (b"", b"Shall I tell the customers now, or after us-1?"):
        os.write(outside, keys)
        deadline = time.monotonic() + 4
        while time.monotonic() < deadline:
            if select.select([outside], [], [], 0.1)[0]:
                stream.feed(os.read(outside, 65536))
    client.kill()

    def cell(char):
        pairs = ((char.fg, "dbe4e5"), (char.bg, "11191b"))
        colors = [default if color == "default" else PALETTE.get(color, color) for color, default in pairs]
        color, background = reversed(colors) if char.reverse else colors
        style = f"color: #{color}; background: #{background}; font-weight: {700 if char.bold else 400}"
        return f'<span style="{style}">{html.escape(char.data)}</span>'

    return "<pre>" + "\n".join("".join(cell(screen.buffer[y][x]) for x in range(columns)) for y in range(rows)) + "</pre>"


def fill_in_signup(page, display_name):
    form = page.locator(".signup")
    form.get_by_label("Display name").fill(display_name)
    form.get_by_label("Password").fill("correct-horse")


def notify_this_device(page):
    click(page, "Notify this device")
    expect(page.get_by_text("The push service accepted")).to_be_visible()


def set_up_team(setup_link):
    ann, bob = open_device("ann", {"width": 1040, "height": 690}), open_phone("bob")
    ann.goto(setup_link)
    fill_in_signup(ann, "Ann Lee")
    click(ann, "Create admin")
    notify_this_device(ann)
    click(ann.get_by_role("listitem").filter(has_text="Set up mail"), "Skip")
    click(ann, "Create link")
    invitation = ann.locator(".checklist code").inner_text()
    save("setup-checklist", window(capture(ann)))

    bob.goto(invitation)
    fill_in_signup(bob, "Bob Okafor")
    frames = [phone(bob)]
    click(bob, "Create account")
    expect(bob.get_by_role("button", name="Notify this device")).to_be_visible()
    frames.append(phone(bob))
    notify_this_device(bob)
    save("setup-join", *frames, phone(bob))
    click(bob, "Continue")

    go_to(ann, "On call")
    ann.get_by_role("link", name="New policy").click()
    ann.get_by_role("textbox", name="Name").fill("team")
    pick(ann, "Channels", "general")
    pick(ann, "Who step 1 pages", "Bob")
    ann.set_viewport_size({"width": 1040, "height": 600})
    save("setup-policy", window(capture(ann)))
    click(ann, "Save policy")
    expect(ann.get_by_role("link", name="Edit policy team")).to_be_visible()

    ann.set_viewport_size({"width": 900, "height": 622})
    go_to(ann, "Set-up")
    click(ann, "Send a test page")
    expect(bob.locator("#paged")).to_contain_text("You are paged")
    ann.get_by_text("Paged Bob Okafor").scroll_into_view_if_needed()
    save("setup-page", window(capture(ann)), phone(bob))
    click(bob.locator("#paged"), "Acknowledge")
    expect(bob.locator("#paged")).to_be_empty()
    click(bob, "Resolve")

    ann.set_viewport_size({"width": 1040, "height": 600})
    ann.goto(f"{HUB}/general")
    expect_online(ann)
    click(ann.locator("#conversation header"), "Connect a script")
    dialog = connect_script(ann, "nas")
    options = "--cacert cert.pem --connect-to ::127.0.0.1: --noproxy '*' -fso /dev/null"
    subprocess.run(f"{dialog.locator('code').inner_text()} {options}", shell=True, check=True)
    expect(dialog).to_contain_text("The first message has arrived")
    save("setup-script", window(capture(ann)))
    ann.context.close()
    bob.context.close()


def show_working_day(command):
    command("account", action="add", name="carol", role="member", password="correct-horse")
    command("profile", account="carol", display_name="Carol Díaz")
    for name in ("ci", "backup", "db1"):
        command("account", action="add", name=name, can="write=>")
    tokens = {name: command("token", action="create", of=name)["token"] for name in ("ann", "bob", "carol", "ci", "backup", "db1")}

    def publish(sender, text, channel="ops", **headers):
        command("publish", tokens[sender], channel=channel, data=text, headers=headers)

    command("policy", action="set", name="ops", channels=["ops"], steps=["person:ann", "10m=person:bob"])
    command("create", channel="ops", topic="Release 4.2 ships today")
    for channel in ("backups", "dev", "office.sensors"):
        command("create", channel=channel)
    for name in ("ann", "bob", "carol"):
        for channel in ("backups", "dev", "general", "office.sensors", "ops"):
            command("conversation", tokens[name], action="add", channel=channel)

    ann, bob, carol = open_phone("ann"), open_phone("bob"), open_device("carol", {"width": 880, "height": 640})
    for name, page in (("ann", ann), ("bob", bob), ("carol", carol)):
        log_in(page, f"{HUB}/ops", name)
        expect(page.get_by_label("Message to ops")).to_be_visible()

    publish("backup", "The database is saved", "backups")
    publish("bob", "@carol could you review the clock fix?", "dev")
    publish("backup", "41 GB in 12 minutes", title="Backup finished")
    publish("carol", "We ship as soon as the build is green.")
    failure = "\x1b[1;31mFAIL\x1b[0m clock_test  \x1b[32m4030 passed\x1b[0m, \x1b[31m1 failed\x1b[0m"
    publish("ci", failure, title="Build 512 failed", tags="main")
    publish("bob", "That's my change. The fix is on its way.")
    publish("ci", "All 4031 tests passed", title="✅ Build 513 passed", tags="main")
    publish("carol", "Rolling out to eu-1 now 🚀")
    publish("ci", "eu-1: 8 of 8 machines run 4.2")
    alert = {"title": "Disk almost full", "text": "/var is at 98% and growing", "priority": "5"}
    command("alert", tokens["db1"], action="open", channel="ops", key="db1-disk", **alert)
    publish("bob", "Ann is on call. The old logs can go.")
    publish("carol", "I'll hold us-1 until that is fixed.")

    expect(ann.locator("#paged")).to_contain_text("You are paged")
    for channel in ("backups", "dev", "general", "ops"):
        command("read", tokens["ann"], channel=channel)
    ann.locator("#paged").get_by_role("link").click()
    expect(ann.locator(".timeline")).to_contain_text("Accepted by the service")
    save("web-client", window(capture(carol)), phone(ann))
    save("terminal", window(terminal(tokens["carol"]), "hubbub --join ops"))
    for page in (ann, bob, carol):
        page.context.close()
    return tokens


def show_chat_tasks():
    carol, carols_phone = open_device("carol", {"width": 880, "height": 640}), open_phone("carols-phone")
    log_in(carols_phone, f"{HUB}/?contacts", "carol")
    click(carols_phone, "Notify this device")
    click(carols_phone, "Send a test")
    expect(carols_phone.get_by_text("The push service accepted")).to_be_visible()
    carols_phone.reload()
    expect(carols_phone.locator(".methods")).to_contain_text("this device")
    log_in(carol, f"{HUB}/ops", "carol")
    expect(carol.get_by_label("Message to ops")).to_be_visible()
    carol.set_viewport_size({"width": 1040, "height": 640})
    if not carol.locator("#conversation-level").is_visible():
        carol.locator("#toggle-members").click()
    carol.locator("#conversation-level select").select_option("all")
    save("notifications", window(capture(carol)), phone(carols_phone))

    carol.locator("#toggle-members").click()
    carol.set_viewport_size({"width": 1040, "height": 460})
    carol.keyboard.press("Control+f")
    carol.locator("#search-text").fill("clock")
    expect(carol.locator(".log")).to_contain_text("could you review")
    save("search", window(capture(carol)))
    carol.context.close()
    carols_phone.context.close()


def freezer_temperature(age):
    """The compressor cycles, until the door is left ajar three hours ago."""
    warming = 12.4 * (1 - math.exp(min(0, age - 3 * 3600) / 6000))
    return round(-19 + warming + math.sin(age / 800) * 0.8 * (1 - warming / 12), 1)


def add_history(failures):
    """Makes every monitor a month old. Each failure is a channel, its age in days and its duration in minutes."""
    now_ms, day_ms = int(time.time() * 1000), 86_400_000
    insert = "INSERT INTO monitor_change (channel, at_ms, is_up) VALUES (?, ?, ?)"
    with sqlite3.connect("data/hubbub.db") as database:
        # The time before the hub's first start counts as an outage.
        database.execute("DELETE FROM outage")
        database.execute("DELETE FROM monitor_change WHERE is_up IS NULL")
        for (channel,) in database.execute("SELECT channel FROM monitor").fetchall():
            database.execute(insert, (channel, now_ms - 31 * day_ms, True))
        for channel, days, minutes in failures:
            start_ms = now_ms - int(days * day_ms)
            database.executemany(insert, [(channel, start_ms, False), (channel, start_ms + minutes * 60_000, True)])


def show_monitors(command, tokens, page):
    for name in "hub", "shop", "wiki":
        command("monitor", action="add", channel=f"web.{name}", probe=f"https://{HOST}/v1/health", public=name.title())
    for name in "dns", "router", "switch", "wifi":
        command("monitor", action="add", channel=f"net.{name}", probe="tcp://127.0.0.1:443")
    url = command("monitor", action="add", channel="backups.offsite", every="1d", needs="backups.photos")["ping_url"]
    urllib.request.urlopen(f"{url.replace(HUB, LOCAL_HUB)}/1").close()
    command("silence", channel="web.wiki", reason="Upgrade", **{"for": "2h"})
    command("monitor", action="add", channel="zigbee2mqtt/+", expect="water_leak == false", warn="battery >= 15")
    for name, battery in (("bath", 84), ("cellar", 9), ("kitchen", 97)):
        command("publish", channel=f"zigbee2mqtt.{name}", data={"battery": battery, "water_leak": False})
    freezer, ages = "home.freezer.temp", range(26 * 3600, 0, -300)
    import_readings(command, freezer, [(age, str(freezer_temperature(age))) for age in ages])
    command("publish", channel=freezer, data=str(freezer_temperature(0)))
    command("monitor", tokens["bob"], action="add", channel=freezer, every="10m", expect="<= -15")
    command("publish", channel=freezer, data=str(freezer_temperature(0)))

    add_history([("web.shop", 12.5, 9), ("web.shop", 4.5, 190), ("web.hub", 20.5, 3), ("backups.db", 17.5, 1440), (freezer, 0.1, 143)])

    go_to(page, "Monitors")
    expect(page.locator(".page:visible")).to_contain_text("should be")
    # The hub cannot open an alert in the past.
    warm_for = max(age for age in ages if freezer_temperature(age) > -15)
    with sqlite3.connect("data/hubbub.db") as database:
        database.execute("UPDATE alert SET opened_ms = opened_ms - ? WHERE channel = ?", (warm_for * 1000, freezer))
    page.set_viewport_size({"width": 1240, "height": 600})
    save("monitors", window(capture(page)))
    page.set_viewport_size({"width": 940, "height": 660})
    page.goto(f"{HUB}/?monitors={freezer}")
    expect(page.locator(".chart .legend")).to_contain_text("1 alert")

    ann = open_phone("ann")
    log_in(ann, f"{HUB}/?alerts", "ann")
    ann.locator(".page:visible").get_by_role("link", name="should be at most -15").click()
    expect(ann.locator(".chart .legend")).to_be_visible()
    save("chart", window(capture(page)), phone(ann))
    ann.context.close()


def show_paging(command, tokens):
    command("rotation", action="set", name="ops", people=["ann", "bob", "carol"], every="1w", **{"from": "Mon 09:00"})
    command("policy", action="set", name="ops", channels=["ops", "backups.>"], steps=["rotation:ops", "10m=person:bob"])
    command("policy", action="delete", name="team")
    command("alert", tokens["ci"], action="open", channel="ops", key="staging", title="Staging is slow", text="Requests take 4 s")
    command("alert", tokens["bob"], action="ack", channel="ops", key="staging")
    for channel, schedule, statuses in (
        ("backups.db", {"cron": "30 2 * * *"}, [0] * 12),
        ("backups.photos", {"every": "1d"}, [0] * 8 + [1]),
        ("certificates", {"every": "7d"}, [0] * 4),
        ("reports", {"cron": "0 6 * * 1-5"}, [0] * 10),
    ):
        url = command("monitor", action="add", channel=channel, **schedule)["ping_url"].replace(HUB, LOCAL_HUB)
        for status in statuses:
            urllib.request.urlopen(f"{url}/{status}").close()

    bob = open_device("bob", {"width": 1040, "height": 640})
    log_in(bob, f"{HUB}/?alerts", "bob")
    expect(bob.locator(".page:visible")).to_contain_text("backups.photos")
    save("alerts", window(capture(bob)))
    for alert in command("alerts")["alerts"]:
        if alert["state"] == "open":
            command("alert", tokens["ann"], action="ack", channel=alert["channel"], key=alert["key"])
    show_monitors(command, tokens, bob)

    ann = open_device("ann", {"width": 1040, "height": 900})
    log_in(ann, f"{HUB}/?oncall", "ann")
    expect(ann.get_by_role("link", name="Edit policy ops")).to_be_visible()
    save("on-call", window(capture(ann)))
    ann.set_viewport_size({"width": 1040, "height": 640})
    ann.goto(f"{HUB}/?admin=people")
    expect(ann.locator(".page:visible")).to_contain_text("Carol Díaz")
    save("people", window(capture(ann)))


if "IN_NAMESPACE" not in os.environ:
    os.execvpe("unshare", ["unshare", "--map-root-user", "--net", "--mount", sys.executable, *sys.argv], os.environ | {"IN_NAMESPACE": "1"})

with tempfile.TemporaryDirectory() as directory, sync_playwright() as playwright:
    os.chdir(directory)
    Path("fonts.conf").write_text(FONTS)
    Path("hosts").write_text(f"127.0.0.1 localhost {HOST}\n")
    for line in (
        "mount --bind hosts /etc/hosts",
        "ip link set lo up",
        f"ip address add {PUSH_ADDRESS}/32 dev lo",
        f"openssl req -x509 -newkey rsa:2048 -nodes -days 90 -keyout key.pem -out cert.pem -subj /CN={HOST}"
        f" -addext subjectAltName=DNS:{HOST},IP:{PUSH_ADDRESS} -addext basicConstraints=CA:FALSE",
    ):
        subprocess.run(line.split(), check=True, capture_output=True)
    push_service = start_push_service()
    browser = playwright.chromium.launch(
        executable_path=os.environ.get("CHROMIUM") or shutil.which("chromium"),
        args=["--no-sandbox", "--no-proxy-server", "--ignore-certificate-errors", f"--host-resolver-rules=MAP {HOST} 127.0.0.1"],
        env=os.environ | {"FONTCONFIG_FILE": f"{directory}/fonts.conf"},
    )
    expect.set_options(timeout=30_000)
    hub, setup_link = start_hub()
    try:
        set_up_team(setup_link)
        command = commander(LOCAL_HUB, Path("data/operator.token").read_text().strip())
        tokens = show_working_day(command)
        show_chat_tasks()
        show_paging(command, tokens)
    finally:
        hub.terminate()
        hub.wait()
