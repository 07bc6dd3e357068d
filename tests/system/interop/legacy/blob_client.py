#!/usr/bin/env python3
"""A client for the legacy blob protocol, written from its specification alone.

A request is a 4-byte little-endian length followed by a JSON object with one key. The response has the
same framing, after which the server closes the connection. By default, the client sends one request of
each kind, each on a new connection, and logs requests and responses with timestamps.

    python3 blob_client.py --at 127.0.0.1:9500
    python3 blob_client.py --at 127.0.0.1:9500 --send '{"factor": 75}' --check
    python3 blob_client.py --at 127.0.0.1:9500 --clients 100

Exit codes: 0 success, 1 error response or wrong result, 2 connection or protocol failure.
"""

import argparse
import json
import logging
import os
import socket
import struct
import sys

DEFAULT_REQUESTS = ['{"factor": 75}', '{"palindrome": "was it a cat i saw"}', '{"fibonacci": 12}']


class ProtocolError(Exception):
    """The server violated the protocol."""


def read_exactly(sock, count):
    chunks = b""
    while len(chunks) < count:
        chunk = sock.recv(count - len(chunks))
        if not chunk:
            raise ProtocolError(f"connection closed with {count - len(chunks)} bytes outstanding")
        chunks += chunk
    return chunks


def send_request(address, request, bare, timeout):
    """Sends one request on a new connection, and returns the response's JSON text."""
    with socket.create_connection(address, timeout=timeout) as sock:
        body = request.encode()
        sock.sendall(body + b"\n" if bare else struct.pack("<I", len(body)) + body)
        logging.info("Sent %d bytes: %s", len(body), request)
        if bare:
            response = b""
            while chunk := sock.recv(65536):
                response += chunk
            if not response.endswith(b"\n"):
                raise ProtocolError("unframed response does not end with a newline")
            response = response[:-1]
        else:
            (length,) = struct.unpack("<I", read_exactly(sock, 4))
            response = read_exactly(sock, length)
            if extra := sock.recv(1):
                raise ProtocolError(f"expected EOF after the response, got {extra!r}")
    text = response.decode()
    logging.info("Received %d bytes: %s", len(response), text)
    return text


def fibonacci(n):
    """Returns (F(n), F(n + 1)) by fast doubling, as an independent check of the server's result."""
    if n == 0:
        return (0, 1)
    a, b = fibonacci(n // 2)
    c, d = a * (2 * b - a), a * a + b * b
    return (d, c + d) if n % 2 else (c, d)


def is_prime(n):
    """Miller-Rabin primality test, deterministic below 3.3e24 with these bases."""
    if n < 2:
        return False
    bases = (2, 3, 5, 7, 11, 13, 17, 19, 23, 29, 31, 37, 41)
    if n in bases:
        return True
    if any(n % base == 0 for base in bases):
        return False
    odd, twos = n - 1, 0
    while odd % 2 == 0:
        odd, twos = odd // 2, twos + 1
    for base in bases:
        x = pow(base, odd, n)
        if x in (1, n - 1):
            continue
        for _ in range(twos - 1):
            x = x * x % n
            if x == n - 1:
                break
        else:
            return False
    return True


def is_correct(request, response):
    """Whether a response is correct and has the same whitespace as the legacy server's."""
    (key, argument), result = list(json.loads(request).items())[0], json.loads(response)
    if json.dumps(result) != response:
        return False
    if key == "factor":
        product = 1
        for prime in result:
            product *= prime
        return product == argument and result == sorted(result) and all(map(is_prime, result))
    if key == "palindrome":
        text = "".join(argument.split())
        return result is (text == text[::-1])
    return result == fibonacci(argument)[0]


def run_client(args):
    """Sends all requests of one client; returns its exit code."""
    host, _, port = args.at.rpartition(":")
    failed = False
    for request in args.send or DEFAULT_REQUESTS:
        try:
            response = send_request((host.strip("[]"), int(port)), request, args.bare, args.timeout)
            if response.startswith('{"error"'):
                failed = True
            elif args.check and not is_correct(request, response):
                print(f"wrong response to {request}: {response[:80]}", file=sys.stderr)
                failed = True
        except (OSError, ProtocolError, ValueError) as error:
            print(f"error: {args.at}: {error}", file=sys.stderr)
            return 2
    return 1 if failed else 0


def main():
    parser = argparse.ArgumentParser(description=__doc__.splitlines()[0])
    parser.add_argument("--at", default="127.0.0.1:9500", help="the server's address")
    parser.add_argument("--send", action="append", metavar="JSON", help="send this request instead of the defaults")
    parser.add_argument("--bare", action="store_true", help="send JSON without a length prefix")
    parser.add_argument("--check", action="store_true", help="verify the responses locally")
    parser.add_argument("--clients", type=int, default=1, metavar="N", help="number of concurrent client processes")
    parser.add_argument("--timeout", type=float, default=60, help="seconds")
    args = parser.parse_args()
    if hasattr(sys, "set_int_max_str_digits"):
        sys.set_int_max_str_digits(0)
    logging.basicConfig(level=logging.INFO, stream=sys.stdout, format="%(asctime)s %(message)s")
    if args.clients == 1:
        return run_client(args)
    children = []
    for _ in range(args.clients):
        child = os.fork()
        if child == 0:
            os._exit(run_client(args))
        children.append(child)
    codes = [os.waitstatus_to_exitcode(os.waitpid(child, 0)[1]) for child in children]
    logging.info("%d clients, %d of them answered", len(codes), codes.count(0))
    return max(codes, key=abs)


if __name__ == "__main__":
    sys.exit(main())
