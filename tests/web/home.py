"""Follows docs/guides/home.md, from the set-up link to a silent sensor whose page is acknowledged in the notification.

Usage: python3 home.py cookie|basic SETUP_LINK HUB_ADDRESS OPERATOR_TOKEN SENSOR_NAMESPACE PUSH_ADDRESS

Starts Caddy ($CADDY) on port 443 with the guide's configuration, and Tinyproxy on port 3128, so it needs its own network
namespace. The working directory must have cert.pem and key.pem, for hub.example.org and PUSH_ADDRESS.
"""

import http.server
import os
import re
import socket
import subprocess
import sys
import time
from pathlib import Path

from playwright.sync_api import expect, sync_playwright
from push import pushes, start_push_service, watch_notifications
from support import DESKTOP, click, commander, fake_push_subscription, serve

LOGIN, SETUP_LINK, HUB_ADDRESS, OPERATOR_TOKEN, SENSOR_NAMESPACE, PUSH_ADDRESS = sys.argv[1:]
HUB = "https://hub.example.org"
REPOSITORY = Path(__file__).parents[2]
# The password is "front door", at bcrypt's lowest cost.
BASIC_AUTH = "basicauth @people {\nporter $2b$04$abcdefghijklmnopqrstuuzXGVaBkMBZQ.9QIaPhKaT/b25uObgzq\n}"
command = commander(f"http://{HUB_ADDRESS}:7411", OPERATOR_TOKEN)


class CookieCheck(http.server.BaseHTTPRequestHandler):
    """Answers Caddy's forward_auth as Authelia does."""

    def do_GET(self):
        self.send_response(200 if "session=open" in self.headers.get("Cookie", "") else 302)
        self.send_header("Location", "https://login.example.org/")
        self.end_headers()

    def log_message(self, *_):
        pass


def start(port, *args):
    """Starts a server that ends with this script, and waits until it listens."""
    directories = {"XDG_DATA_HOME": os.getcwd(), "XDG_CONFIG_HOME": os.getcwd()}
    server = subprocess.Popen(["setpriv", "--pdeathsig=KILL", *args], env=os.environ | directories, stdout=sys.stderr)
    while True:
        with socket.socket() as probe:
            if probe.connect_ex(("127.0.0.1", port)) == 0:
                return
        assert server.poll() is None, f"{args[0]} has exited"
        time.sleep(0.05)


def start_proxies():
    site = re.findall(r"```caddy\n(.*?)```", (REPOSITORY / "docs/guides/home.md").read_text(), re.S)[-1]
    site = site.replace("127.0.0.1:7411", f"{HUB_ADDRESS}:7411\ntls cert.pem key.pem")
    site = site.replace("127.0.0.1:9091", serve(CookieCheck))
    # The web client must work without these exemptions.
    site = site.replace("/v1/ack/*", "").replace("/file/*", "").replace("not path /v1/*", "not path /v1/* /garage")
    if LOGIN == "basic":
        site = re.sub(r"forward_auth.*?}", BASIC_AUTH, site, flags=re.S)
    Path("Caddyfile").write_text(site)
    start(443, os.environ["CADDY"], "run")

    Path("tinyproxy.conf").write_text("Port 3128\nTimeout 600\nBasicAuth hub secret\n")
    start(3128, "tinyproxy", "-d", "-c", "tinyproxy.conf")


def status_of(path, *args):
    """Sends a request as a script does, which cannot log in at the proxy."""
    curl = ["curl", "-s", "-o/dev/null", "-w%{http_code}", "--cacert", "cert.pem", "--connect-to", "::127.0.0.1:"]
    return int(subprocess.check_output([*curl, *args, HUB + path]))


def send_reading(*credentials):
    publish = ["mosquitto_pub", "-h", HUB_ADDRESS, "-q", "1", "-t", "home/freezer", "-m", "minus 18", *credentials]
    return subprocess.run(["ip", "netns", "exec", SENSOR_NAMESPACE, *publish]).returncode == 0


def new_token(name, access):
    command("account", action="add", name=name, can=access)
    return command("token", action="create", of=name)["token"]


def new_hub_admits_nobody(page):
    assert status_of("/") == {"cookie": 302, "basic": 401}[LOGIN]
    assert status_of("/general", "-d", "hi") == 401
    assert not send_reading()


def admin_turns_on_notifications(page):
    page.goto(SETUP_LINK)
    form = page.locator(".signup")
    form.get_by_label("Display name").fill("Ann")
    form.get_by_label("Password").fill("correct-horse")
    click(form, "Create admin")
    click(page, "Notify this device")
    assert pushes["/ann"].get(timeout=30)
    assert "Hubbub" in page.context.new_cdp_session(page).send("Page.getAppManifest")["data"]


def script_and_its_button_publish(page):
    token = new_token("door", "read-write=>")
    action = f"Actions: http, Shut, {HUB}/garage, body=shut, headers.Authorization=Bearer {token}"
    assert status_of("/general", "-u", f"door:{token}", "-H", action, "-d", "The garage is open") == 200
    for channels in ("general", "v1%2Fhealth,general"):
        assert status_of(f"/{channels}/json?poll=1", "-u", f"door:{token}") != 200, channels
    assert status_of("/v1/calendar/?action=create", "-u", f"door:{token}", "-XPOST") == status_of("/")
    feed = command("calendar", command("token", action="create", of="ann")["token"], action="create")["url"]
    assert status_of(feed.removeprefix(HUB)) == 200
    topic = re.search(r"hubbub_\w+", str(command("contact", action="add", person="ann", target="ntfy")))[0]
    assert status_of(f"/{topic}/json?poll=1") == 200
    assert status_of(f"/v1/slack/builds/{token}", "-d", '{"text":"done"}') == 200

    page.goto(f"{HUB}/general")
    click(page, "Shut")
    click(page.get_by_role("dialog"), "Send")
    expect(page.locator(".actions output")).to_have_text("Done")


def picture_is_uploaded_and_shown(page):
    with page.expect_file_chooser() as chooser:
        page.locator(".attach:visible").click()
    chooser.value.set_files(REPOSITORY / "server/web/icons/apple-touch.png")
    page.get_by_role("textbox", name="Message to").press("Enter")
    expect(page.locator(".log").get_by_alt_text("apple-touch.png")).to_be_visible()


def silent_sensor_pages_until_acknowledged(page):
    acknowledge = watch_notifications(page, HUB)
    page.goto(f"{HUB}/home.freezer")
    assert send_reading("-u", "freezer", "-P", new_token("freezer", "write=home.>"))
    expect(page.locator(".log")).to_contain_text("minus 18")

    # Only the service worker runs, as on a locked phone.
    page.goto("about:blank")
    command("monitor", action="add", channel="home.freezer", every="1s", grace="1s", kind="activity")
    while "ack_url" not in (push := pushes["/ann"].get(timeout=60)):
        pass
    acknowledge(push)
    page.goto(f"{HUB}/home.freezer")
    expect(page.locator(".log")).to_contain_text(re.compile("Acknowledged by ann", re.I))
    visitor_sees_only_the_status_page(page)


def visitor_sees_only_the_status_page(page):
    assert status_of("/v1/status") == 404
    command("monitor", action="add", channel="home.freezer", every="1s", grace="1s", kind="activity", public="Cold store")
    visitor = page.context.browser.new_page()
    requested = set()
    visitor.on("request", lambda request: requested.add(request.url))
    deadline = time.monotonic() + 30
    while status_of("/v1/status") != 200:
        assert time.monotonic() < deadline, "the status page has not appeared"
        time.sleep(0.05)

    visitor.goto(f"{HUB}/v1/status", wait_until="networkidle")
    expect(visitor.get_by_role("listitem")).to_contain_text(re.compile("Cold store.*Down", re.S))
    assert "freezer" not in visitor.content()
    # Any other request would end at the proxy's login.
    assert requested == {f"{HUB}/v1/status"}
    assert status_of("/v1/monitors") == status_of("/") != 200

    # A browser that has logged in at the proxy also sends those credentials.
    page.goto(f"{HUB}/v1/status")
    expect(page.get_by_role("listitem")).to_contain_text("Cold store")


start_proxies()
expect.set_options(timeout=30_000)
with sync_playwright() as playwright:
    browser = playwright.chromium.launch(
        executable_path=os.environ["CHROMIUM"],
        args=["--no-sandbox", "--disable-quic", "--host-resolver-rules=MAP hub.example.org 127.0.0.1", "--ignore-certificate-errors"],
    )
    context = browser.new_context(viewport=DESKTOP, permissions=["notifications"])
    fake_push_subscription(context, start_push_service(PUSH_ADDRESS, "cert.pem", "key.pem") + "/ann")
    page = context.new_page()
    if LOGIN == "basic":
        # The browser remembers these as if they had been typed into its prompt.
        page.goto("https://porter:front%20door@hub.example.org/v1/version")
    else:
        context.add_cookies([{"name": "session", "value": "open", "url": HUB, "httpOnly": True}])

    for step in (
        new_hub_admits_nobody,
        admin_turns_on_notifications,
        script_and_its_button_publish,
        picture_is_uploaded_and_shown,
        silent_sensor_pages_until_acknowledged,
    ):
        step(page)
        print("ok", step.__name__)
