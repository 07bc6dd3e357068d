#!/usr/bin/env python3
"""A client for the legacy persistent-connection protocol, written from its specification alone.

A frame is a 4-byte big-endian length followed by a JSON object with `name` and `data`. With --pickle,
messages carry jsonpickle class names instead, which are only compared and never imported.
The arguments are steps, which run in order on one connection:

    python3 persistent_client.py --at 127.0.0.1:7411 open ping uuid=book normalize='dr. JOHN SMITH' close
    python3 persistent_client.py --pickle open idle=12 ping close
    python3 persistent_client.py open ask:factor=75 close

`idle=SECONDS` sends only a ping every --ping-every seconds. `until-closed` waits for the server's close-res.
Each step prints one line. Exit codes: 0 success, 1 error response or protocol violation, 2 connection failure.
"""

import argparse
import json
import os
import re
import socket
import struct
import sys
import time

DEFAULT_STEPS = ["open", "ping", "uuid=a book", "normalize=prof. dr.-ing. HANS MÜLLER", "close"]
REQUESTS, RESPONSES = "pc_protocol.mrequests", "pc_protocol.mresponses"


class ProtocolError(Exception):
    """The server violated the protocol."""


class ErrorResponse(Exception):
    """The server sent an error response."""


class PlainCodec:
    """The plain format, in which `name` identifies the message type."""

    def request(self, name, data):
        return {"name": f"{name}-req", "data": data}

    def response(self, name, message):
        if message.get("name") == "error":
            raise ErrorResponse(f"{message['data']['code']}: {message['data']['description']}")
        if message.get("name") != f"{name}-res" or set(message) != {"name", "data"}:
            raise ProtocolError(f"unexpected response to {name}: {message}")
        return message["data"]


class PickleCodec:
    """The jsonpickle format, in which a class name identifies the message type."""

    def class_prefix(self, name):
        return "UUID" if name == "uuid" else name.capitalize()

    def request(self, name, data):
        class_prefix = self.class_prefix(name)
        if isinstance(data, dict):
            data = {"py/object": f"{REQUESTS}.{class_prefix}Request.{class_prefix}Data", **data}
        return {"py/object": f"{REQUESTS}.{class_prefix}Request", "data": data}

    def response(self, name, message):
        kind, data = message.get("py/object"), message.get("data")
        if kind == "pc_protocol.error.ErrorResponse":
            if data.get("py/object") != "pc_protocol.error.ErrorResponse.ErrorData":
                raise ProtocolError(f"missing or wrong class name in error: {message}")
            raise ErrorResponse(f"{data['code']}: {data['description']}")
        class_prefix = self.class_prefix(name)
        if kind != f"{RESPONSES}.{class_prefix}Response" or list(message) != ["py/object", "data"]:
            raise ProtocolError(f"unexpected response to {name}: {message}")
        if isinstance(data, dict):
            if data.pop("py/object", None) != f"{RESPONSES}.{class_prefix}Response.{class_prefix}Data":
                raise ProtocolError(f"missing or wrong class name in data: {message}")
        return data


class Connection:
    def __init__(self, sock, codec):
        self.sock, self.codec = sock, codec

    def send(self, message):
        body = json.dumps(message).encode()
        self.sock.sendall(struct.pack(">I", len(body)) + body)

    def read_exactly(self, count):
        chunks = b""
        while len(chunks) < count:
            chunk = self.sock.recv(count - len(chunks))
            if not chunk:
                raise ProtocolError(f"connection closed with {count - len(chunks)} bytes outstanding")
            chunks += chunk
        return chunks

    def receive(self):
        (length,) = struct.unpack(">I", self.read_exactly(4))
        return json.loads(self.read_exactly(length))

    def call(self, name, data=None):
        self.send(self.codec.request(name, data))
        return self.codec.response(name, self.receive())

    def expect_eof(self):
        if extra := self.sock.recv(1):
            raise ProtocolError(f"expected EOF after the last response, got {extra!r}")


def run_step(connection, step, ping_every):
    action, _, argument = step.partition("=")
    if action == "open":
        data = connection.call("open")
        if data.get("status") != "OK" or not isinstance(data.get("process_id"), int):
            raise ProtocolError(f"unexpected response to open: {data}")
        return f"open: OK, process {data['process_id']}"
    if action in ("ping", "close", "shutdown"):
        if (data := connection.call(action)) is not None:
            raise ProtocolError(f"unexpected response to {action}: {data}")
        if action == "close":
            connection.expect_eof()
        return action
    if action == "uuid":
        data = connection.call("uuid", {"title": argument})
        if data["title"] != argument or not re.fullmatch("[0-9a-f]{32}", data["uuid"]):
            raise ProtocolError(f"unexpected response to uuid: {data}")
        return f"uuid: {data['uuid']}"
    if action == "normalize":
        data = connection.call("normalize", {"name": argument})
        if data["name"] != argument:
            raise ProtocolError(f"unexpected response to normalize: {data}")
        return "normalize: " + json.dumps(data, ensure_ascii=False)
    if action == "idle":
        deadline, pings = time.monotonic() + float(argument), 0
        while (remaining := deadline - time.monotonic()) > 0:
            time.sleep(min(remaining, ping_every))
            connection.call("ping")
            pings += 1
        return f"idle: {pings} pings"
    if action == "until-closed":
        connection.codec.response("close", connection.receive())
        connection.expect_eof()
        return "closed by the server"
    if action == "quit":
        os._exit(0)  # simulates a crash: no close request is sent
    if action.startswith("ask:"):
        data = connection.call(action[4:], json.loads(argument) if argument else None)
        return f"{action[4:]}: " + json.dumps(data, ensure_ascii=False)
    raise ProtocolError(f"unknown step {step}: expected open, ping, uuid=, normalize=, ask:SERVICE=, idle=, close, shutdown")


def main():
    parser = argparse.ArgumentParser(description=__doc__.splitlines()[0])
    parser.add_argument("--at", default="127.0.0.1:7411", help="the server's address")
    parser.add_argument("--pickle", action="store_true", help="use the jsonpickle format")
    parser.add_argument("--ping-every", type=float, default=5, help="seconds between pings when idle")
    parser.add_argument("--keep-going", action="store_true", help="continue after an error response")
    parser.add_argument("steps", nargs="*", default=DEFAULT_STEPS, metavar="STEP", help="the steps to run")
    args = parser.parse_args()
    host, _, port = args.at.rpartition(":")
    try:
        with socket.create_connection((host.strip("[]"), int(port)), timeout=60) as sock:
            sock.setsockopt(socket.IPPROTO_TCP, socket.TCP_NODELAY, 1)
            connection = Connection(sock, PickleCodec() if args.pickle else PlainCodec())
            for step in args.steps:
                try:
                    print(run_step(connection, step, args.ping_every), flush=True)
                except ErrorResponse as error:
                    print(f"rejected: {error}", flush=True)
                    if not args.keep_going:
                        return 1
    except (OSError, ProtocolError, ValueError, KeyError) as error:
        is_protocol_error = isinstance(error, (ProtocolError, ValueError, KeyError))
        print(f"error: {args.at}: {error}", file=sys.stderr)
        return 1 if is_protocol_error and "connection closed" not in str(error) else 2
    return 0


if __name__ == "__main__":
    sys.exit(main())
