#!/usr/bin/env python3
"""An external worker that overrides the built-in `normalize` service, using the native JSON protocol.

The worker connects as an ordinary client, registers the service and responds to requests. Its normalization
is minimal: it applies NFKC, strips leading titles and capitalizes each word.

    python3 normalize_worker.py --at 127.0.0.1:7411

With --hold, the worker accepts requests but never responds, to test redelivery after a worker dies.
Exit codes: 0 the hub closed the connection, 1 registration rejected, 2 connection failed.
"""

import argparse
import json
import socket
import sys
import unicodedata

TITLES = {"mr", "mrs", "ms", "dr", "prof", "herr", "frau"}


def normalized(name):
    words = unicodedata.normalize("NFKC", name).split()
    while len(words) > 1 and words[0].rstrip(".").lower() in TITLES:
        words.pop(0)
    return " ".join(word.capitalize() for word in words)


def handle_request(data, worker):
    """Returns the response fields for a request: either `data` or `error`."""
    name = data if isinstance(data, str) else data.get("name") if isinstance(data, dict) else None
    if not isinstance(name, str) or not name.strip():
        return {"error": 'normalize requires a name: a string, or {"name":T}'}
    if isinstance(data, str):
        return {"data": normalized(name)}
    return {"data": {"name": name, "normalized": normalized(name), "kind": "person", "worker": worker}}


def serve(sock, args):
    def send(command):
        sock.sendall(json.dumps(command).encode() + b"\n")

    send({"op": "serve", "service": "normalize", "description": "normalizes names in an external worker", "id": "serve"})
    for line in sock.makefile("r", encoding="utf-8"):
        message = json.loads(line)
        if message.get("event") == "request" and message.get("service") == "normalize":
            print(f"request: {json.dumps(message['data'], ensure_ascii=False)}", flush=True)
            if not args.hold:
                result = handle_request(message["data"], args.name)
                send({"op": "respond", "request_id": message["request_id"], **result})
        elif "error" in message:
            print(f"error: {message['error']}", file=sys.stderr, flush=True)
            if message.get("re") == "serve":
                return 1
        elif message.get("re") == "serve":
            print("serving", flush=True)
    return 0


def main():
    parser = argparse.ArgumentParser(description=__doc__.splitlines()[0])
    parser.add_argument("--at", default="127.0.0.1:7411", help="the hub's address")
    parser.add_argument("--name", default="worker", help="the worker name to include in responses")
    parser.add_argument("--hold", action="store_true", help="accept requests but never respond")
    parser.add_argument("--wait-for-stdin", action="store_true", help="print ready, then wait for a line of input before connecting")
    args = parser.parse_args()
    if args.wait_for_stdin:
        print("ready", flush=True)
        sys.stdin.readline()
    host, _, port = args.at.rpartition(":")
    try:
        with socket.create_connection((host.strip("[]"), int(port)), timeout=60) as sock:
            sock.settimeout(None)
            return serve(sock, args)
    except OSError as error:
        print(f"error: {args.at}: {error}", file=sys.stderr)
        return 2


if __name__ == "__main__":
    sys.exit(main())
