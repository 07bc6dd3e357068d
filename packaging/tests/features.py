"""Checks of the features that depend on how the server is built, packaged and confined."""

import json
import re
import ssl
import uuid
from datetime import datetime

import httpx
from sandbox import REPOSITORY, Webhooks, wait_until
from standardwebhooks import Webhook

PASSWORD = "correct horse"


class Features:
    """A mixin for test cases.

    The test case provides `url`, the server's public URL, and `hubbub`, which runs the packaged client as the operator.
    """

    tls: ssl.SSLContext | bool = False

    def query(self, *arguments):
        return json.loads(self.hubbub("--json", *arguments))

    def add_admin(self):
        self.hubbub("account", "add", "ann", "--admin", input=PASSWORD)
        return self.query("token", "create", "ann")["token"]

    def request(self, method, url, **options):
        url = url if "://" in url else self.url + url
        return httpx.request(method, url, verify=self.tls, trust_env=False, timeout=60, **options).raise_for_status()

    def check_features(self):
        """Runs all checks. The account `ann` must exist."""
        for check in [
            self.check_webhook_and_alert,
            self.check_certificate_verification,
            self.check_monitor,
            self.check_web_push,
            self.check_web_client,
            self.check_search,
            self.check_invitation,
        ]:
            with self.subTest(check.__name__):
                check()

    def add_target(self, *command, target):
        """Runs a command with a target at a new path, and returns the reply and a function that lists the requests for that path."""
        path = f"/{uuid.uuid4()}"
        reply = self.query(*command, target.format(path=path))
        return reply, lambda: [request[1:] for request in Webhooks.requests if request[0] == path]

    def check_webhook_and_alert(self):
        route, requests = self.add_target("route", "add", "disks", target="https://hook.test:8443{path}")
        alert = self.query("alert", "disks", "disk full")["alert"]
        wait_until("the alert's webhook", requests)
        self.hubbub("alerts", "resolve", "disks", alert["key"])
        wait_until("the resolution's webhook", lambda: len(requests()) >= 2)

        events = [Webhook(route["secret"]).verify(body, headers) for headers, body in requests()]
        self.assertEqual([event["type"] for event in events], ["alert.opened", "alert.resolved"])
        self.assertTrue(events[0]["url"].startswith(self.url), events[0])

    def check_certificate_verification(self):
        route, requests = self.add_target("route", "add", "unused", target="https://impostor.test:8443{path}")
        with self.assertRaisesRegex(AssertionError, "certificate"):
            self.hubbub("route", "test", route["route"]["id"])
        self.assertEqual(requests(), [])

    def check_monitor(self):
        schedule = ["--cron", "0 6 * * *", "--tz", "Asia/Kathmandu", "--grace", "1h"]
        monitor = self.query("monitor", "add", "backups", *schedule)
        # Kathmandu is 5:45 ahead of UTC all year.
        deadline = datetime.fromisoformat(monitor["monitor"]["deadline"])
        self.assertEqual((deadline.hour, deadline.minute), (1, 15))

        self.request("GET", monitor["ping_url"] + "/fail")
        wait_until("the monitor's alert", lambda: self.query("alerts", "backups")["alerts"])

    def push_key(self):
        return self.request("GET", "/v1/pushkey", auth=("ann", PASSWORD)).json()["key"]

    def check_web_push(self):
        # The server's public key is also a valid key for a browser.
        key = self.push_key()
        target = f"webpush:https://hook.test:8443{{path}}#p256dh={key}&auth={'A' * 22}"
        # An admin would also be paged about the alerts of the other checks.
        self.hubbub("account", "add", "cat", input=PASSWORD)
        added, requests = self.add_target("contact", "add", "--person", "cat", target=target)
        self.hubbub("contact", "test", added["contact"]["id"])

        [(headers, _)] = requests()
        self.assertEqual(headers["content-encoding"], "aes128gcm")
        self.assertIn(f"k={key}", headers["authorization"])

    def check_web_client(self):
        web = REPOSITORY / "server/web"
        page = self.request("GET", "/", headers={"Accept": "text/html"}).text
        # The page names its files under a hash of all of them.
        [prefix] = set(re.findall(r"/static/v[0-9a-f]{16}", page))
        for path in web.rglob("*"):
            if path.suffix in [".js", ".css", ".png", ".svg"]:
                self.assertEqual(self.request("GET", f"{prefix}/{path.relative_to(web)}").content, path.read_bytes(), path)

    def check_search(self):
        self.hubbub("pub", "notes", "Die Übergabe ist erledigt")
        wait_until("the search result", lambda: "erledigt" in self.hubbub("search", "übergabe"))

    def check_invitation(self):
        invitation = self.query("invite", "Bob")
        self.assertTrue(invitation["url"].startswith(self.url), invitation)
        self.request("POST", "/v1/signup", json={"token": invitation["token"], "name": "bob", "password": PASSWORD})
        self.request("POST", "/general", content="hello", auth=("bob", PASSWORD))
