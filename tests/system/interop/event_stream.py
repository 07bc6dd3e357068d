"""Prints the server-sent events that httpx-sse receives: event_stream.py URL"""

import sys

import httpx
from httpx_sse import connect_sse

with httpx.Client(timeout=None) as client, connect_sse(client, "GET", sys.argv[1]) as events:
    for event in events.iter_sse():
        print(event.event, event.id or "-", event.json().get("message"))
