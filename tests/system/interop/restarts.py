"""Runs an example of client/examples through restarts and broken connections, and compares its orders with those published.

Usage: restarts.py HUBBUBD INTERPRETER EXAMPLE

Each scenario has a new hub with the default settings. The example reaches it through a relay, which injects the faults.
"""

import contextlib
import json
import os
import queue
import socket
import socketserver
import sqlite3
import subprocess
import sys
import tempfile
import threading
import time
import urllib.request
from pathlib import Path

HUBBUBD, *EXAMPLE = sys.argv[1:]
ENVIRONMENT = {name: value for name, value in os.environ.items() if not name.startswith("HUBBUB_")}
TIMEOUT = 60
processes = []


def until(description, condition):
    deadline = time.monotonic() + TIMEOUT
    while not condition():
        assert time.monotonic() < deadline, f"waited for {description}"
        time.sleep(0.02)


class Hub:
    def __init__(self):
        self.address = None

    def start(self):
        ready = Path("ready.json")
        ready.unlink(missing_ok=True)
        places = ["--listen=127.0.0.1:0", "--peer-listen=127.0.0.1:0", "--data-dir=data", "--run-dir=run"]
        self.process = subprocess.Popen([HUBBUBD, *places, f"--ready-file={ready}", "--log-level=off"], env=ENVIRONMENT, stdout=sys.stderr)
        processes.append(self.process)
        until("the hub", ready.exists)
        self.address = json.loads(ready.read_text())["client_addr"]

    def stop(self, how):
        self.address = None
        getattr(self.process, how)()
        self.process.wait()

    def command(self, op, **args):
        headers = {"Authorization": f"Bearer {Path('data/operator.token').read_text().strip()}"}
        request = urllib.request.Request(f"http://{self.address}/v1/{op}", json.dumps(args).encode(), headers)
        with urllib.request.urlopen(request) as response:
            return json.load(response)

    def history(self):
        return [message["data"] for message in self.command("history", channel="orders", limit=1000)["messages"]]


class Relay(socketserver.BaseRequestHandler):
    """Forwards a connection to the hub, or answers 502 while that is down, as a reverse proxy does."""

    def handle(self):
        with contextlib.suppress(OSError):
            request = self.request.recv(65536)
            requests.append(request.split(b"\r\n")[0].decode())
            if not (address := hub.address):
                self.request.sendall(b"HTTP/1.1 502 Bad Gateway\r\nConnection: close\r\nContent-Length: 0\r\n\r\n")
                return
            with socket.create_connection(address.split(":")) as upstream:
                upstream.sendall(request)
                threading.Thread(target=self.forward_requests, args=[upstream], daemon=True).start()
                self.forward_responses(upstream, request.split(b" ")[0])

    def forward_requests(self, upstream):
        with contextlib.suppress(OSError):
            while data := self.request.recv(65536):
                upstream.sendall(data)
            upstream.shutdown(socket.SHUT_WR)

    def forward_responses(self, upstream, method):
        while data := upstream.recv(65536):
            for fault in [fault for fault in faults if fault[0] == method and fault[1] in data]:
                faults.remove(fault)
                _, marker, effect = fault
                if effect == "cut":
                    self.request.sendall(data[: data.index(marker)])
                elif effect == "redirect":
                    self.request.sendall(b"HTTP/1.1 302 Found\r\nLocation: /\r\nContent-Length: 0\r\n\r\n")
                elif effect == "stall":
                    while upstream.recv(65536):
                        pass
                return
            self.request.sendall(data)


class Example:
    def __init__(self, *args, **variables):
        environment = ENVIRONMENT | {"HUBBUB_SERVER": f"127.0.0.1:{relay.server_address[1]}"} | variables
        self.process = subprocess.Popen([*EXAMPLE, *args], env=environment, stdout=subprocess.PIPE, stderr=subprocess.STDOUT)
        processes.append(self.process)
        self.lines = queue.Queue()
        self.seen = []
        threading.Thread(target=self.read, daemon=True).start()

    def read(self):
        for line in self.process.stdout:
            self.lines.put(line.decode())
        self.lines.put(None)

    def expect(self, text):
        while not self.seen or text not in self.seen[-1]:
            line = self.lines.get(timeout=TIMEOUT)
            assert line is not None, f"ended without {text!r}: {self.seen}"
            self.seen.append(line)

    def finish(self, status=0):
        assert self.process.wait(TIMEOUT) == status, list(self.lines.queue)

    def kill(self):
        self.process.kill()
        self.process.wait()


def start_publisher(key, text=None, **variables):
    published[key] = text or f"text of {key}"
    return Example("publish", key, published[key], **variables)


def publish(key, text=None, **variables):
    start_publisher(key, text, **variables).finish()


def consumed():
    with contextlib.closing(sqlite3.connect("orders.db", timeout=TIMEOUT)) as db:
        return db.execute("SELECT * FROM orders ORDER BY rowid").fetchall()


def expect_all_once(consumer, **variables):
    """Publishes one more order, which any repetition would precede, and compares the lists."""
    key = f"end-{len(published)}"
    publish(key, **variables)
    consumer.expect(key)
    until("the commit", lambda: key in dict(consumed()))
    assert consumed() == list(published.items()), (consumed(), published)


def first_run_gets_earlier_orders_and_the_next_continues():
    publish("early", "long" * 10_000)
    consumer = Example("consume")
    expect_all_once(consumer)
    consumer.kill()
    publish("meanwhile")
    consumer = Example("consume")
    expect_all_once(consumer)
    assert [line.split()[0] for line in consumer.seen] == ["meanwhile", "end-3"], consumer.seen
    assert "since=all" not in [request for request in requests if request.startswith("GET")][-1]


def both_sides_wait_for_a_hub_that_is_stopped_or_killed():
    hub.stop("terminate")
    consumer = Example("consume")
    consumer.expect("502")
    hub.start()
    for how in ("terminate", "kill"):
        expect_all_once(consumer)
        hub.stop(how)
        publisher = start_publisher(f"during-{how}")
        publisher.expect("retrying")
        hub.start()
        publisher.finish()
        # The order arrives without a later one to push it.
        consumer.expect(f"during-{how}")
    expect_all_once(consumer)


def lost_reply_and_second_run_publish_once():
    faults.append((b"PUT", b"200 OK", "drop"))
    publisher = start_publisher("unanswered")
    publisher.expect("retrying")
    publisher.kill()
    hub.stop("kill")
    hub.start()
    publish("unanswered")
    assert hub.history() == ["text of unanswered"]
    expect_all_once(Example("consume"))


def order_delivered_but_not_saved_before_a_crash_is_handled_once():
    consumer = Example("consume")
    expect_all_once(consumer)
    with contextlib.closing(sqlite3.connect("data/hubbub.db", timeout=TIMEOUT)) as db:
        db.execute("BEGIN IMMEDIATE")
        publisher = start_publisher("unsaved")
        consumer.expect("unsaved")
        hub.stop("kill")
    hub.start()
    publisher.finish()
    expect_all_once(consumer)
    assert sum("unsaved" in line for line in consumer.seen) == 1, consumer.seen


def death_before_the_commit_repeats_only_the_printing():
    consumer = Example("consume")
    expect_all_once(consumer)
    # A reader keeps the consumer from committing.
    with contextlib.closing(sqlite3.connect("orders.db", timeout=TIMEOUT)) as db:
        db.execute("BEGIN")
        db.execute("SELECT * FROM orders").fetchall()
        publish("uncommitted")
        consumer.expect("uncommitted")
        consumer.kill()
    assert "uncommitted" not in dict(consumed())
    consumer = Example("consume")
    consumer.expect("uncommitted")
    expect_all_once(consumer)


def stream_resumes_after_half_a_line_and_before_its_first_message():
    consumer = Example("consume")
    expect_all_once(consumer)
    faults.append((b"GET", b"text of halved", "cut"))
    faults.append((b"GET", b'"open"', "cut"))
    publish("halved")
    expect_all_once(consumer)
    assert not faults
    assert len({request for request in requests if "since=" in request}) == 2, requests


def silent_connection_is_replaced():
    faults.append((b"GET", b"text of unheard", "stall"))
    # A faster clock shortens the consumer's minute of waiting.
    library = next(Path("/usr/lib").glob("*/faketime/libfaketimeMT.so.1"))
    consumer = Example("consume", LD_PRELOAD=str(library), FAKETIME="+0 x20")
    publish("unheard")
    consumer.expect("unheard")
    assert not faults


def any_text_and_any_sender_are_handled():
    consumer = Example("consume")
    publish("odd", 'two\nlines, \u2028 "100 %s" \\n ' + "🍕" * 7000)
    published[hub.command("publish", channel="orders", data="without a key")["id"]] = "without a key"
    expect_all_once(consumer)


def expired_orders_are_reported():
    consumer = Example("consume")
    expect_all_once(consumer)
    consumer.kill()
    publish("expired")
    hub.command("create", channel="orders", keep="1s", force=True)
    until("the expiry", lambda: not hub.history())
    Example("consume").expect("gap: ")


def token_logs_in_and_a_refusal_is_final():
    hub.command("account", action="add", name="root", role="admin")
    hub.command("account", action="add", name="shop", can="read-write=orders")
    hub.command("deny", who="everyone", subject=">")
    for args in (["consume"], ["publish", "refused", "text"]):
        refused = Example(*args)
        refused.expect("status 40")
        refused.finish(1)
    faults.append((b"PUT", b"HTTP/1.1 40", "redirect"))
    redirected = Example("publish", "redirected", "text")
    redirected.expect("status 302")
    redirected.finish(1)
    login = {"HUBBUB_TOKEN": hub.command("token", action="create", of="shop")["token"], "HUBBUB_SERVER": f"http://{hub.address}"}
    expect_all_once(Example("consume", **login), **login)


def kills_amid_concurrent_publishers_lose_and_repeat_nothing():
    consumer = Example("consume")
    for wave in range(4):
        publishers = {key: start_publisher(key) for key in (f"order-{wave}-{n}" for n in range(6))}
        consumer.expect(f"order-{wave}-")
        hub.stop("kill")
        consumer.kill()
        consumer = Example("consume")
        for key in list(publishers)[::2]:
            publishers[key].kill()
            publishers[key] = start_publisher(key)
        hub.start()
        for publisher in publishers.values():
            publisher.finish()
    publish("end")
    until("the last order", lambda: "end" in dict(consumed()))
    assert sorted(consumed()) == sorted(published.items()), consumed()


relay = socketserver.ThreadingTCPServer(("127.0.0.1", 0), Relay)
relay.daemon_threads = True
relay.socket.listen(64)
threading.Thread(target=relay.serve_forever, daemon=True).start()
for scenario in (
    first_run_gets_earlier_orders_and_the_next_continues,
    both_sides_wait_for_a_hub_that_is_stopped_or_killed,
    lost_reply_and_second_run_publish_once,
    order_delivered_but_not_saved_before_a_crash_is_handled_once,
    death_before_the_commit_repeats_only_the_printing,
    stream_resumes_after_half_a_line_and_before_its_first_message,
    silent_connection_is_replaced,
    any_text_and_any_sender_are_handled,
    expired_orders_are_reported,
    token_logs_in_and_a_refusal_is_final,
    kills_amid_concurrent_publishers_lose_and_repeat_nothing,
):
    # A fault is a method, the bytes of the response that trigger it, and its effect. It happens once.
    hub, published, faults, requests = Hub(), {}, [], []
    with tempfile.TemporaryDirectory() as directory, contextlib.chdir(directory):
        try:
            hub.start()
            scenario()
        finally:
            for process in processes:
                process.kill()
                process.wait()
    print("ok", scenario.__name__, flush=True)
