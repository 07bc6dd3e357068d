"""Tests NATS over WebSocket and over handshake-first TLS. Arguments: client port, NATS port, certificate."""

import asyncio
import ssl
import sys

import nats
from websockets.asyncio.client import connect

CLIENT_PORT, NATS_PORT, CERTIFICATE = sys.argv[1:]


async def main():
    tls = ssl.create_default_context(cafile=CERTIFICATE)
    tls_client = await nats.connect(f"tls://localhost:{NATS_PORT}", tls=tls, tls_handshake_first=True, connect_timeout=30)
    async with connect(f"ws://127.0.0.1:{CLIENT_PORT}/nats", ping_interval=None) as socket:

        async def exchange(lines):
            """Sends each line as a WebSocket message, followed by a ping. Returns the bytes before the pong."""
            for line in [*lines, b"PING"]:
                await socket.send(line + b"\r\n")
            received = b""
            while not received.endswith(b"PONG\r\n"):
                received += await socket.recv()
            return received.removesuffix(b"PONG\r\n")

        info = await socket.recv()
        assert info.startswith(b"INFO {") and b'"tls_required":false' in info, info
        received = await exchange([b"CONNECT {}", b"SUB a 1", b"SUB a word", b"SUB a..b 2", b"SUB r 3"])
        assert received == b"+OK\r\n" * 3 + b"-ERR 'Invalid Subject'\r\n+OK\r\n", received

        # Covers all three WebSocket length encodings. At the largest size, both subscriptions share one payload buffer.
        for size in (1, 200, 100_000):
            payload = b"\xff" * size
            await tls_client.publish("a", payload)
            # Flush twice, because the library may send the ping of a flush ahead of its buffered messages.
            await tls_client.flush(30)
            await tls_client.flush(30)
            first, second = [b"MSG a %s %d\r\n%s\r\n" % (sid, size, payload) for sid in (b"1", b"word")]
            assert await exchange([]) in (first + second, second + first), size

        received = await exchange([b"PUB echo r 2", b"hi"])
        assert b"MSG r 3 2\r\nhi\r\n" in received, received
    await tls_client.close()


asyncio.run(main())
