"""Runs the NATS scenario of tests/e2e/brokers/libraries.rs with nats-py: tour_nats.py CERTIFICATE PORT"""

import asyncio
import ssl
import sys

import nats
import nats.micro


async def main(certificate, port):
    errors, reconnects = asyncio.Queue(), asyncio.Queue()

    async def reconnected():
        await reconnects.put(None)

    async def connect(password, **options):
        tls = ssl.create_default_context(cafile=certificate)
        return await nats.connect(f"tls://127.0.0.1:{port}", user="ann", password=password, tls=tls, connect_timeout=15, **options)

    try:
        await connect("wrong", allow_reconnect=False)
    except nats.errors.Error as error:
        print("wrong password" if "Authorization Violation" in str(error) else error)
    client = await connect("correct-horse", error_cb=errors.put, reconnected_cb=reconnected, reconnect_time_wait=0.1)
    await client.publish("secret")
    print("denied" if 'violation for publish to "secret"' in str(await errors.get()) else "allowed")
    subs = [await client.subscribe("team.*"), await client.subscribe("team.t", queue="g")]
    await client.publish("team.t", b"21", headers={"unit": "C"})
    for sub in subs:
        message = await sub.next_msg(15)
        print(message.subject, message.data.decode(), message.headers["unit"])

    async def twice(request):
        await request.respond(request.data * 2)

    service = await nats.micro.add_service(client, name="twice", version="1.0.0")
    await service.add_endpoint(name="twice", subject="team.do.twice", handler=twice)
    for subject in ("team.do.twice", "upper"):
        print((await client.request(subject, b"hi", 15)).data.decode())
    # These lines prompt the Rust test to call the `twice` service, and then to kill this client's server.
    print("call")
    print("kill")
    await reconnects.get()
    await client.flush()
    # The client has reconnected to the other server. This line prompts the Rust test to publish a message.
    print("moved")
    print((await subs[0].next_msg(15)).data.decode())
    await client.close()


asyncio.run(main(*sys.argv[1:]))
