"""Blocking clients with one interface, for each protocol that the proxy carries. All use TLS.

`publish` returns when the hub has acknowledged the message, and raises an exception otherwise.
"""

import asyncio
import contextlib
import json
import logging
import queue
import socket
import ssl

import httpx
import nats
from paho.mqtt import client as mqtt
from sandbox import host, in_background
from websockets.sync.client import connect

HOSTNAME = "hub.test"
TIMEOUT = 30

# The NATS library causes a harmless warning whenever a TLS connection closes.
logging.getLogger("asyncio").setLevel(logging.ERROR)


def tls_context():
    return ssl.create_default_context(cafile=host().ca)


class Native:
    def __init__(self, token, source_ip=""):
        self.open(source_ip)
        # Without direct messages, such as the notice of a new token.
        self.server = self.call(op="hello", token=token, direct=False)["server"]

    def open(self, source_ip):
        tcp = socket.create_connection((HOSTNAME, 7411), TIMEOUT, (source_ip, 0))
        self.socket = tls_context().wrap_socket(tcp, server_hostname=HOSTNAME)
        self.lines = self.socket.makefile()

    def write(self, line):
        self.socket.sendall(line.encode())

    def read(self):
        return self.lines.readline()

    def next_with(self, key):
        while key not in (frame := json.loads(self.read())):
            pass
        return frame

    def call(self, **command):
        self.write(json.dumps(command | {"id": 1}) + "\n")
        reply = self.next_with("re")
        assert "ok" in reply, reply
        return reply["ok"]

    def subscribe(self, channel):
        self.call(op="subscribe", channel=channel)

    def publish(self, channel, text):
        self.call(op="publish", channel=channel, data=text)

    def receive(self):
        return self.next_with("data")["data"]

    def close(self):
        self.lines.close()
        self.socket.close()


class WebSocket(Native):
    def open(self, source_ip):
        self.socket = connect(f"wss://{HOSTNAME}/v1/connect", ssl=tls_context(), ping_interval=None, proxy=None, legacy=True)

    def write(self, line):
        self.socket.send(line)

    def read(self):
        return self.socket.recv(TIMEOUT)

    def close(self):
        self.socket.close()


class Http:
    """Publishes with POST, and subscribes to server-sent events."""

    def __init__(self, token):
        headers = {"Authorization": f"Bearer {token}"}
        self.client = httpx.Client(
            base_url=f"https://{HOSTNAME}", headers=headers, verify=tls_context(), trust_env=False, timeout=TIMEOUT
        )

    def subscribe(self, channel):
        response = self.client.send(self.client.build_request("GET", f"/{channel}/sse"), stream=True).raise_for_status()
        self.events = (json.loads(line[5:]) for line in response.iter_lines() if line.startswith("data:"))
        assert next(self.events)["event"] == "open"

    def publish(self, channel, text):
        self.client.post(f"/{channel}", content=text).raise_for_status()

    def receive(self):
        return next(event["message"] for event in self.events if event["event"] == "message")

    def close(self):
        self.client.close()


class Mqtt:
    """An MQTT 3.1.1 client that uses QoS 1. With a `session` name, it is persistent and reconnects."""

    def __init__(self, token, session=""):
        self.messages, self.acks = queue.Queue(), queue.Queue()
        version = mqtt.CallbackAPIVersion.VERSION2
        self.client = mqtt.Client(version, session, clean_session=not session, reconnect_on_failure=bool(session))
        self.client.username_pw_set("ann", token)
        self.client.tls_set_context(tls_context())
        self.client.reconnect_delay_set(1, 1)
        self.client.on_message = lambda _client, _, message: self.messages.put(message.payload.decode())
        self.client.on_subscribe = self.client.on_publish = lambda *_: self.acks.put(True)
        self.client.on_disconnect = lambda *_: self.acks.put(False)
        # The long keep-alive interval makes the connection silent while it is idle.
        self.client.connect(HOSTNAME, 8883, keepalive=3600)
        self.client.loop_start()

    def subscribe(self, channel):
        self.client.subscribe(channel, qos=1)
        assert self.acks.get(timeout=TIMEOUT)

    def publish(self, channel, text):
        self.client.publish(channel, text, qos=1)
        assert self.acks.get(timeout=TIMEOUT)

    def receive(self):
        return self.messages.get(timeout=TIMEOUT)

    def close(self):
        self.client.disconnect()
        self.client.loop_stop()


class Nats:
    loop = asyncio.new_event_loop()
    in_background(loop.run_forever)

    def __init__(self, token):
        self.errors = []
        options = {"token": token, "tls": tls_context(), "allow_reconnect": False, "connect_timeout": TIMEOUT}
        self.client = self.wait(nats.connect(f"tls://{HOSTNAME}:4222", error_cb=self.record_error, **options))

    def wait(self, coroutine):
        return asyncio.run_coroutine_threadsafe(coroutine, self.loop).result(TIMEOUT)

    async def record_error(self, error):
        self.errors.append(error)

    def flush(self):
        # Flush twice, because the library may send the ping of a flush ahead of its buffered messages. It does not fail a
        # flush when the connection closes, so the timeout is short.
        for _ in range(2):
            self.wait(self.client.flush(5))
        assert not self.errors, self.errors

    def subscribe(self, channel):
        self.subscription = self.wait(self.client.subscribe(channel))
        self.flush()

    def publish(self, channel, text):
        self.wait(self.client.publish(channel, text.encode()))
        self.flush()

    def receive(self):
        return self.wait(self.subscription.next_msg(TIMEOUT)).data.decode()

    def close(self):
        with contextlib.suppress(OSError):
            self.wait(self.client.close())


PROTOCOLS = [Native, WebSocket, Http, Mqtt, Nats]
