"""Uses NATS through nats-py and by hand, and prints what it sees. The hub and nats-server must give the same output.
Argument: the port."""

import asyncio
import json
import sys

import nats
import nats.micro

PORT = int(sys.argv[1])


async def outcome(call):
    try:
        reply = await call
        return reply.data, reply.headers
    except Exception as error:
        return type(error).__name__


async def with_library():
    ann, bob = [await nats.connect(f"127.0.0.1:{PORT}", name=name, no_echo=name == "bob") for name in ("ann", "bob")]

    async def settle():
        # The library may send a ping ahead of what it has buffered.
        for client in (bob, bob, ann, ann, bob):
            await client.flush()

    async def heard(sub):
        await settle()
        return [(m.subject, m.reply, m.data, m.headers) for m in [await sub.next_msg() for _ in range(sub.pending_msgs)]]

    subs = [await bob.subscribe(subject) for subject in ("a.b", "a.b", "a.*", "a.>", "*.b", ">", "a.ü#$%")]
    await settle()
    for subject in ("a", "a.b", "a.b.c", "a.ü#$%", "a.b*", "$x.b", "A.b", "a/b", "a.%2E"):
        await ann.publish(subject)
    await bob.publish("a.b", b"no echo")
    for sub in subs:
        print("subject", sub.subject, await heard(sub), await sub.unsubscribe())

    sub = await ann.subscribe("p")
    for payload in (b"", bytes(range(256)), "zürich\r\n\0".encode(), b'"quoted"', b"aGk="):
        for headers in (None, {"A": "1", "b": "x: y", "encoding": "base64"}):
            await ann.publish("p", payload, reply="answers.ü", headers=headers)
    print("payloads", await heard(sub))
    for byte in (b"x", b"\xff"):
        await bob.publish("p", byte * bob.max_payload)
        print("largest", bob.max_payload, (await sub.next_msg(15)).data == byte * bob.max_payload)

    members = [await client.subscribe("jobs", queue="the:workers") for client in (ann, bob, bob)]
    others = [await bob.subscribe("jobs", queue="audit"), await bob.subscribe("jobs")]
    await settle()
    for n in range(150):
        await ann.publish("jobs", b"%d" % n)
    shares = [len(await heard(member)) for member in members]
    print("groups", sum(shares), min(shares) > 0, [len(await heard(other)) for other in others])

    async def upper(request):
        await (request.respond(request.data.upper()) if request.data else request.respond_error("400", "say something"))

    await bob.subscribe("echo", cb=upper)
    service = await nats.micro.add_service(bob, name="shout", version="1.0.0")
    await service.add_endpoint(name="shout", handler=upper)
    await settle()
    for subject, data in [("echo", b"\xffhi"), ("nobody", b""), ("shout", b"\xffhi"), ("shout", b""), ("$SRV.PING.none", b"")]:
        print("request", subject, [await outcome(ann.request(subject, data, 15, old_style=old)) for old in (False, True)])
    print("stats", json.loads((await ann.request("$SRV.STATS.shout", b"", 15)).data)["endpoints"][0]["num_requests"])
    print("jetstream", await outcome(ann.jetstream().account_info()))
    for client in (ann, bob):
        await client.close()


async def by_hand(text):
    reader, writer = await asyncio.open_connection("127.0.0.1", PORT)
    await reader.readline()
    writer.write((text + "|PING|").replace("|", "\r\n").encode())
    lines = []
    while (line := await reader.readline()) and line != b"PONG\r\n":
        lines.append(line)
    print(text, lines, "open" if line else "closed")
    writer.close()


async def main():
    await with_library()
    quiet = 'CONNECT {"verbose":false,"pedantic":false,"headers":true,"no_responders":true}|'
    for text in [
        "sub a one|pub a 2|hi|unsub one|UNSUB none",
        quiet + "SUB\tb  007|SUB c 007|PUB b 0||PUB c 0|",
        quiet + "SUB d 1|PUB d 1|1|UNSUB 1 3|PUB d 1|2|PUB d 1|3|PUB d 1|4|SUB d 1|PUB d 1|5",
        quiet + "SUB a.b* 1|PUB a.b* 0||PUB a.bc 0|",
        quiet + "SUB e g 1|UNSUB 1 1|PUB e 1|1|PUB e 1|2",
        quiet + "SUB f 1|HPUB f 33 34|NATS/1.0 404 None|A: 1|A: 2||x",
        quiet + "SUB in.* 1|PUB nobody in.1 0|",
        quiet + "SUB a..b 1|SUB a.>.b 2",
        'CONNECT {"verbose":false,"pedantic":true}|PUB a.* 0|',
        quiet + "PUB a 1048577",
        quiet + "HELLO",
    ]:
        await by_hand(text)


asyncio.run(main())
