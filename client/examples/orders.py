"""Publishes and consumes orders, without loss or repetition when this program or the hub restarts.

    python3 orders.py publish order-17 'Two pizzas'
    python3 orders.py consume

Reads HUBBUB_SERVER and HUBBUB_TOKEN. Needs Python 3.11 or later, and no packages.
"""

import json
import os
import sqlite3
import sys
import time
from collections.abc import Iterator
from http.client import HTTPException
from typing import Any
from urllib.error import HTTPError
from urllib.parse import quote, urljoin
from urllib.request import Request, urlopen

SERVER = os.environ.get("HUBBUB_SERVER", "127.0.0.1:7411")
CHANNEL_URL = f"{SERVER}/orders" if "://" in SERVER else f"http://{SERVER}/orders"
TOKEN = os.environ.get("HUBBUB_TOKEN")
LOGIN = {"Authorization": f"Bearer {TOKEN}"} if TOKEN else {}
# A stream has a keepalive every 45 s, so a longer silence means that the connection is dead.
TIMEOUT_SECONDS = 60


def wait_to_retry(error: Exception) -> None:
    """Waits a second, or exits if the hub would refuse the request again."""
    if isinstance(error, HTTPError) and error.code < 500 and error.code not in (408, 429):
        sys.exit(f"status {error.code}: {error.read().decode()}")
    print(f"retrying: {error}", file=sys.stderr)
    time.sleep(1)


def publish(key: str, text: str) -> None:
    """Returns when the hub has saved the order. If in doubt, call it again with the same key."""
    # The hub drops a repeated idempotency key for two minutes. The sequence ID reaches the
    # consumer, which drops any other repetition.
    headers = {**LOGIN, "Idempotency-Key": key, "Sequence-ID": key}
    # A POST would follow a redirect to a proxy's login page, and seem to succeed.
    request = Request(CHANNEL_URL, text.encode(), headers, method="PUT")
    while True:
        try:
            with urlopen(request, timeout=TIMEOUT_SECONDS):
                return
        except (OSError, HTTPException) as error:
            wait_to_retry(error)


def read_text(event: dict[str, Any]) -> str:
    """Returns the text of a message. The hub stores one of more than 32 KiB as a file."""
    if event["message"] != "You received a file" or "attachment" not in event:
        return str(event["message"])
    name = quote(event["attachment"]["url"].rpartition("/")[2])
    with urlopen(urljoin(CHANNEL_URL, f"file/{name}"), timeout=TIMEOUT_SECONDS) as file:
        return str(file.read().decode(errors="replace"))


def subscribe(since: str) -> Iterator[tuple[str, str, str]]:
    """Yields the ID, key and text of each message after the ID `since`, and reconnects forever."""
    while True:
        request = Request(f"{CHANNEL_URL}/json?since={since}", headers=LOGIN)
        try:
            with urlopen(request, timeout=TIMEOUT_SECONDS) as stream:
                # A broken connection can end in the middle of a line.
                while (line := stream.readline()).endswith(b"\n"):
                    event = json.loads(line)
                    if event["event"] == "message":
                        yield event["id"], event.get("sequence_id", event["id"]), read_text(event)
                        since = event["id"]
                    elif event["event"] in ("gap", "error"):
                        print(f"{event['event']}: {event['message']}", file=sys.stderr)
            raise ConnectionError("the stream has ended")
        except (OSError, HTTPException) as error:
            wait_to_retry(error)


def handle(db: sqlite3.Connection, key: str, text: str) -> None:
    """Does the work for one order, in the transaction that saves the consumer's place.

    What it writes to `db` happens exactly once. Anything else, such as printing, happens again if
    the program dies before the commit.
    """
    db.execute("INSERT INTO orders VALUES (?, ?)", (key, text))
    print(key, text, flush=True)


def consume() -> None:
    """Handles each order, starting after the last one in `orders.db`."""
    db = sqlite3.connect("orders.db")
    db.execute("CREATE TABLE IF NOT EXISTS orders (key TEXT, text TEXT)")
    db.execute("CREATE TABLE IF NOT EXISTS handled (key TEXT PRIMARY KEY, id TEXT)")
    last = db.execute("SELECT id FROM handled ORDER BY rowid DESC LIMIT 1").fetchone()
    for message_id, key, text in subscribe(last[0] if last else "all"):
        with db:
            added = db.execute("INSERT OR IGNORE INTO handled VALUES (?, ?)", (key, message_id))
            if added.rowcount:
                handle(db, key, text)


if __name__ == "__main__":
    match sys.argv[1:]:
        case ["publish", key, text]:
            publish(key, text)
        case ["consume"]:
            consume()
        case _:
            sys.exit("usage: orders.py publish KEY TEXT | consume")
