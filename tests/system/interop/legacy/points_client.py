#!/usr/bin/env python3
"""A client for the legacy random points protocol, written from its specification alone.

The server sends 81 bytes and closes the connection. The 16 bytes at offset 34 are four unsigned 32-bit integers,
each mapped linearly onto [-1, 1].

    python3 points_client.py --at 127.0.0.1:5000
    python3 points_client.py --at 127.0.0.1:5000 --concurrency 200

Exit codes: 0 success, 1 missing or invalid response, 2 connection failed.
"""

import argparse
import selectors
import socket
import struct
import sys
import time

PREFIX = b"You requested some random bytes:\n\n"
SUFFIX = b"  \n\nYou want fries with that?\n\n"


def parse_points(response):
    """Parses a response into two (x, y) points."""
    if len(response) != 81:
        raise ValueError(f"expected 81 bytes, got {len(response)}")
    if not (response.startswith(PREFIX) and response.endswith(SUFFIX)):
        raise ValueError(f"unexpected text around the random bytes: {response!r}")
    numbers = [n / 0xFFFFFFFF * 2 - 1 for n in struct.unpack("<4I", response[34:50])]
    return numbers[:2], numbers[2:]


def fetch_one(address, timeout):
    with socket.create_connection(address, timeout=timeout) as sock:
        response = b""
        while chunk := sock.recv(4096):
            response += chunk
    first, second = parse_points(response)
    print("First point:  A ( %.12f, %.12f )" % tuple(first))
    print("Second point: B ( %.12f, %.12f )" % tuple(second))


def fetch_concurrently(address, count, timeout):
    """Opens `count` connections before reading any. Returns the distinct random payloads and the errors."""
    selector = selectors.DefaultSelector()
    socks, failures, payloads = [], [], set()
    for _ in range(count):
        try:
            socks.append(socket.create_connection(address, timeout=timeout))
        except OSError as error:
            failures.append(str(error))
    for sock in socks:
        sock.setblocking(False)
        selector.register(sock, selectors.EVENT_READ, bytearray())
    pending, deadline = len(socks), time.monotonic() + timeout
    while pending and time.monotonic() < deadline:
        for key, _ in selector.select(timeout=0.5):
            try:
                chunk = key.fileobj.recv(4096)
            except OSError as error:
                chunk, key.data[:] = b"", b""
                failures.append(str(error))
                selector.unregister(key.fileobj)
                pending -= 1
                continue
            key.data.extend(chunk)
            if chunk:
                continue
            selector.unregister(key.fileobj)
            pending -= 1
            try:
                parse_points(bytes(key.data))
                payloads.add(bytes(key.data[34:50]))
            except ValueError as error:
                failures.append(str(error))
    failures += ["timed out waiting for a response"] * pending
    for sock in socks:
        sock.close()
    return payloads, failures


def main():
    parser = argparse.ArgumentParser(description=__doc__.splitlines()[0])
    parser.add_argument("--at", default="127.0.0.1:5000", help="the server's address")
    parser.add_argument("--concurrency", type=int, metavar="N", help="number of concurrent connections")
    parser.add_argument("--timeout", type=float, default=60, help="seconds")
    args = parser.parse_args()
    host, _, port = args.at.rpartition(":")
    address = (host.strip("[]"), int(port))
    try:
        if args.concurrency is None:
            fetch_one(address, args.timeout)
            return 0
    except ValueError as error:
        print(f"error: {args.at}: {error}", file=sys.stderr)
        return 1
    except OSError as error:
        print(f"error: {args.at}: {error}", file=sys.stderr)
        return 2
    payloads, failures = fetch_concurrently(address, args.concurrency, args.timeout)
    print(f"served {args.concurrency - len(failures)}, failed {len(failures)}, different {len(payloads)}")
    for failure in sorted(set(failures)):
        print(f"error: {failure}", file=sys.stderr)
    return 1 if failures or len(payloads) != args.concurrency else 0


if __name__ == "__main__":
    sys.exit(main())
