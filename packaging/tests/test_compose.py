"""Tests packaging/compose, set up as docs/guides/compose.md describes. All clients connect through the proxy."""

import contextlib
import itertools
import json
import os
import random
import re
import shutil
import signal
import subprocess
import threading
import time
import unittest

from clients import HOSTNAME, PROTOCOLS, Mqtt, Native, Nats, tls_context
from compose import Project
from features import PASSWORD, Features
from sandbox import HOST_IP, REPOSITORY, documented, host, in_background, run, wait_until

SERVERS = ["hub1", "hub2", "hub3"]


class Publisher(threading.Thread):
    """Publishes numbered messages until it is stopped, and reconnects after any failure."""

    def __init__(self, protocol, token, channel):
        super().__init__(daemon=True)
        self.protocol, self.token, self.channel = protocol, token, channel
        self.acknowledged, self.stopped = [], threading.Event()
        self.start()

    def run(self):
        texts = (f"{self.protocol.__name__}-{number}" for number in itertools.count())
        while not self.stopped.wait(0.1):
            with contextlib.suppress(Exception), contextlib.closing(self.protocol(self.token)) as client:
                while not self.stopped.wait(0.02):
                    client.publish(self.channel, text := next(texts))
                    self.acknowledged.append(text)


class Compose(Features, unittest.TestCase):
    url = f"https://{HOSTNAME}"

    @classmethod
    def setUpClass(cls):
        cls.tls = tls_context()
        cls.directory = host().new_directory() / "hubbub"
        shutil.copytree(REPOSITORY / "packaging/compose", cls.directory, ignore=shutil.ignore_patterns(".env", "tls"))

        settings = (cls.directory / ".env.example").read_text()
        settings = settings.replace("hub.example.org", HOSTNAME).replace("PGPASSWORD=", "PGPASSWORD=database-password")
        (cls.directory / ".env").write_text(settings + "HUBBUB_KEEP='orders=30d,payments=30d'\n")

        (cls.directory / "tls").mkdir()
        for source, name in [(host().certificate, "fullchain.pem"), (host().key, "privkey.pem")]:
            run("install", "--owner=1000", "--mode=600", source, cls.directory / "tls" / name)
        run("sh", "-ec", documented("compose.md", "chown -R 65532 tls").removeprefix("sudo "), cwd=cls.directory)

        cls.project = Project(cls.directory)
        cls.addClassCleanup(cls.project.network.remove)
        cls.addClassCleanup(cls.project.down, kill=True)
        cls.project.up()
        cls.token = cls().add_admin()

    def setUp(self):
        self.project.up()
        self.wait_until_balanced()

    def hubbub(self, *arguments, input=""):
        return self.project.containers["hub1"].exec("/hubbub", *arguments, input=input)

    def connect(self, protocol, **options):
        return self.enterContext(contextlib.closing(protocol(self.token, **options)))

    def wait_until_balanced(self):
        """Waits until the proxy sends clients to every server."""
        # The connections stay open, because the proxy prefers servers that have few.
        with contextlib.ExitStack() as connections:
            seen = set()

            def poll():
                with contextlib.suppress(ValueError):
                    seen.add(connections.enter_context(contextlib.closing(Native(self.token))).server)
                return seen == set(SERVERS)

            wait_until("the proxy to use every server", poll)

    def subscribers(self, channel):
        """Subscribes with every protocol, on every server."""
        clients = [self.connect(protocol) for protocol in PROTOCOLS for _ in SERVERS]
        for client in clients:
            client.subscribe(channel)
        return clients

    def test_database_password_grants_no_superuser_access(self):
        query = "SELECT rolname, rolsuper FROM pg_authid WHERE rolpassword IS NOT NULL"
        roles = self.project.containers["postgres"].exec("psql", "--username=postgres", "-Atc", query)
        self.assertEqual(roles.split(), ["hubbub|f"])

    def test_features(self):
        self.check_features()

    def test_messages_between_all_protocols(self):
        subscribers = self.subscribers("news")
        for protocol in PROTOCOLS:
            self.connect(protocol).publish("news", protocol.__name__)
            self.assertEqual([client.receive() for client in subscribers], [protocol.__name__] * len(subscribers))

    def test_servers_see_client_addresses(self):
        subscribers = self.subscribers("news")
        remote = [client for client in self.query("clients")["clients"] if client["ip"] != "127.0.0.1"]
        self.assertGreaterEqual(len(remote), len(subscribers))
        self.assertEqual({client["ip"] for client in remote}, {HOST_IP})
        self.assertEqual({client["server"] for client in remote}, set(SERVERS))

        self.hubbub("ban", "198.51.100.2")
        with self.assertRaises((OSError, ValueError, AssertionError)):
            self.connect(Native, source_ip="198.51.100.2")
        self.connect(Native, source_ip="198.51.100.3")
        self.request("GET", "/v1/stats", auth=("ann", PASSWORD), headers={"X-Forwarded-For": "198.51.100.2"})

    def test_internal_addresses_are_not_advertised(self):
        self.assertEqual(self.connect(Nats).client.discovered_servers, [])

    def test_largest_attachment(self):
        content = random.Random(1).randbytes(16 << 20)
        message = self.request("PUT", "/photos", content=content, headers={"Filename": "big.bin"}, auth=("ann", PASSWORD))
        for _ in SERVERS:
            self.assertTrue(self.request("GET", message.json()["attachment"]["url"]).content == content)

    def test_idle_subscribers_outlive_proxy_timeouts(self):
        timeouts = re.findall(r"^\s*timeout (?!tunnel)\S+ (\S+)", (self.directory / "haproxy.cfg").read_text(), re.MULTILINE)
        subscribers = self.subscribers("quiet")
        time.sleep(max(int(timeout.removesuffix("s")) for timeout in timeouts) + 5)

        self.hubbub("pub", "quiet", "still there")
        self.assertEqual({client.receive() for client in subscribers}, {"still there"})

    def test_proxy_disconnects_clients_of_frozen_server(self):
        clients = [self.connect(Native) for _ in range(2 * len(SERVERS))]
        client = next(client for client in clients if client.server == "hub2")
        os.kill(self.project.containers["hub2"].pid, signal.SIGSTOP)
        self.addCleanup(os.kill, self.project.containers["hub2"].pid, signal.SIGCONT)

        client.socket.settimeout(60)
        with contextlib.suppress(ConnectionResetError):
            client.lines.read()
        self.assertNotEqual(self.connect(Native).server, "hub2")

    def test_killed_servers_lose_no_acknowledged_message(self):
        with self.assert_no_loss("orders") as wait_for_progress:
            for name in SERVERS:
                self.project.stop(name, kill=True)
                wait_for_progress()
                self.project.up()
                self.wait_until_balanced()

    def test_rolling_restart_loses_no_acknowledged_message(self):
        with self.assert_no_loss("payments") as wait_for_progress:
            for name in SERVERS:
                self.assertEqual(self.project.stop(name), 0)
                self.project.up()
                wait_for_progress()

    def test_volumes_outlive_containers(self):
        self.hubbub("pub", "archive", "before the restart")
        self.project.down()
        self.project.up()
        self.assertIn("before the restart", self.hubbub("history", "archive"))
        self.connect(Native)

    @contextlib.contextmanager
    def assert_no_loss(self, channel):
        """Publishes with every protocol during the block, and yields a function that waits until all make progress.

        Afterward, every acknowledged message must be in the history, and must have reached `hubbub sub` and a persistent MQTT
        session, which both reconnect on their own.
        """
        session = self.connect(Mqtt, session=channel)
        session.subscribe(channel)
        subscriber, lines = self.start_subscriber(channel), []
        in_background(lambda: lines.extend(subscriber.stdout))
        publishers = [Publisher(protocol, self.token, channel) for protocol in PROTOCOLS]

        def wait_for_progress():
            for publisher, count in [(publisher, len(publisher.acknowledged)) for publisher in publishers]:
                wait_until(f"{publisher.protocol.__name__} to publish", lambda: len(publisher.acknowledged) > count + 20)

        try:
            wait_for_progress()
            yield wait_for_progress
            wait_for_progress()
        finally:
            for publisher in publishers:
                publisher.stopped.set()
            for publisher in publishers:
                publisher.join()

        acknowledged = {text for publisher in publishers for text in publisher.acknowledged}
        history = self.request("GET", f"/{channel}/json?poll=1&since=all", auth=("ann", PASSWORD)).text
        self.assertEqual(acknowledged - {json.loads(line).get("message") for line in history.splitlines()}, set())

        wait_until("hubbub sub to receive every message", lambda: acknowledged <= {line.strip() for line in list(lines)})
        self.assertEqual(len(lines), len(set(lines)), "hubbub sub printed duplicates")
        while acknowledged:
            acknowledged.discard(session.receive())

    def start_subscriber(self, channel):
        command = [self.project.images["hubbub"].root / "hubbub", "--server", f"tls://{HOSTNAME}", "sub", "--raw", "--since=1h", channel]
        environment = {"HUBBUB_TOKEN": self.token, "SSL_CERT_FILE": host().ca, "HOME": host().new_directory()}
        subscriber = subprocess.Popen(command, env=environment, stdout=subprocess.PIPE, stderr=subprocess.DEVNULL, text=True)
        self.enterContext(subscriber)
        self.addCleanup(subscriber.kill)
        return subscriber
