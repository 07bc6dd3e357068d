"""Exercises a NATS server through nats-py and raw sockets, and prints the results. Usage: compare_nats.py PORT

The hub and nats-server must produce the same output. Deliberate differences are asserted instead, at least one for each row of
the table in docs/reference/nats.md.
"""

import asyncio
import json
import re
import socket
import sys
from pathlib import Path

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

    async def flush_all():
        # Flush each client twice, because the library may send the ping of a flush ahead of its buffered messages.
        for client in (bob, bob, ann, ann, bob):
            await client.flush()

    async def drain(sub):
        await flush_all()
        return [(m.subject, m.reply, m.data, m.headers) for m in [await sub.next_msg() for _ in range(sub.pending_msgs)]]

    subs = [await bob.subscribe(subject) for subject in ("a.b", "a.b", "a.*", "a.>", "*.b", ">", "a.ü#$%")]
    await flush_all()
    for subject in ("a", "a.b", "a.b.c", "a.ü#$%", "a.b*", "$x.b", "A.b", "a/b", "a.%2E"):
        await ann.publish(subject)
    await bob.publish("a.b", b"no echo")
    for sub in subs:
        print("subject", sub.subject, await drain(sub), await sub.unsubscribe())

    sub = await ann.subscribe("p")
    for payload in (b"", bytes(range(256)), "zürich\r\n\0".encode(), b'"quoted"', b"aGk="):
        for headers in (None, {"A": "1", "b": "x: y", "encoding": "base64"}):
            await ann.publish("p", payload, reply="answers.ü", headers=headers)
    print("payloads", await drain(sub))
    for byte in (b"x", b"\xff"):
        await bob.publish("p", byte * bob.max_payload)
        print("largest", bob.max_payload, (await sub.next_msg(15)).data == byte * bob.max_payload)

    members = [await client.subscribe("jobs", queue="the:workers") for client in (ann, bob, bob)]
    other_subs = [await bob.subscribe("jobs", queue="audit"), await bob.subscribe("jobs")]
    await flush_all()
    for n in range(150):
        await ann.publish("jobs", b"%d" % n)
    counts = [len(await drain(member)) for member in members]
    print("groups", sum(counts), min(counts) > 0, [len(await drain(other)) for other in other_subs])

    async def upper(request):
        await (request.respond(request.data.upper()) if request.data else request.respond_error("400", "empty request"))

    echo = await bob.subscribe("echo", cb=upper)
    service = await nats.micro.add_service(bob, name="shout", version="1.0.0")
    await service.add_endpoint(name="shout", handler=upper)
    await flush_all()
    for subject, data in [("echo", b"\xffhi"), ("nobody", b""), ("shout", b"\xffhi"), ("shout", b""), ("$SRV.PING.none", b"")]:
        print("request", subject, [await outcome(ann.request(subject, data, 15, old_style=old)) for old in (False, True)])
    print("stats", json.loads((await ann.request("$SRV.STATS.shout", b"", 15)).data)["endpoints"][0]["num_requests"])
    print("jetstream", await outcome(ann.jetstream().account_info()))
    await echo.unsubscribe()
    await flush_all()
    for client in (ann, bob):
        await client.close()


def connect():
    """Returns a socket, its reader, and the server's INFO."""
    connection = socket.create_connection(("127.0.0.1", PORT))
    reader = connection.makefile("rb")
    return connection, reader, json.loads(reader.readline().removeprefix(b"INFO"))


def raw_exchange(text):
    """Sends `text` and a ping, and returns the server's output up to the pong. `|` stands for CRLF in both directions.

    If the server closes the connection first, the result ends with "CLOSED".
    """
    connection, reader, _ = connect()
    received, pending_pongs = "", 1 + text.count("|PING")
    with connection, reader:
        try:
            connection.sendall(f"{text}|PING|".replace("|", "\r\n").encode("latin-1"))
            for line in reader:
                pending_pongs -= line == b"PONG\r\n"
                if pending_pongs == 0:
                    return received
                if not line.startswith((b"PING", b"INFO")):
                    received += line.decode("latin-1").replace("\r\n", "|")
        except ConnectionError:
            pass
    return received + "CLOSED"


def hpub(block):
    """Returns an HPUB to `a` with the header block `block` and the payload `x`."""
    size = len(block.replace("|", "\r\n"))
    return f"HPUB a {size} {size + 1}|{block}x"


CONNECT_QUIETLY = 'CONNECT {"verbose":false,"pedantic":false,"headers":true,"no_responders":true}|'
# A subscription to `a` may still exist shortly after its connection has closed. Requests and queue groups therefore use other
# subjects.
CONNECT_AND_SUBSCRIBE = CONNECT_QUIETLY + "SUB a 1|"

SESSIONS = [
    "sub a one|pub a 2|hi|unsub one|UNSUB none",
    CONNECT_QUIETLY + "SUB\tb  007|SUB c 007|PUB b 0||PUB c 0|",
    CONNECT_QUIETLY + "SUB d 1|PUB d 1|1|UNSUB 1 3|PUB d 1|2|PUB d 1|3|PUB d 1|4|SUB d 1|PUB d 1|5",
    CONNECT_QUIETLY + "SUB a.b* 1|PUB a.b* 0||PUB a.bc 0|",
    CONNECT_QUIETLY + "SUB e g 1|UNSUB 1 1|PUB e 1|1|PUB e 1|2",
    CONNECT_QUIETLY + "SUB f 1|HPUB f 33 34|NATS/1.0 404 None|A: 1|A: 2||x",
    CONNECT_QUIETLY + "SUB in.* 1|PUB nobody in.1 0||PUB no..body in.2 0|",
    "CONNECT {}|SUB w.> 1|PUB w.* 0||PUB w.>.x 0||PUB w..x 0||PUB w.x r.* 0|",
    "CONNECT {}|+OK|PONG|INFO {}|SUB a..b 1",
    'CONNECT {"verbose":false}|CONNECT {}|SUB a 1',
    "CONNECT {}|" + hpub("NATS/1.0||"),
    hpub("NATS/1.0||"),
    "CONNECT",
    "CONNECTx",
    "CONNECT{}",
    "connect\t{}",
    "GET / HTTP/1.1|",
]

# Each is sent after CONNECT_AND_SUBSCRIBE.
OPERATIONS = [
    # Operation names.
    *["", "\n", " PING", "PIN", "PINGx", "PING x", "PING\nPONG", "PONGx", "+OK", "+OKx", "+O", "HELLO", "x" * 5000],
    *["-ERR", "-ERR 'x'", "INFO", "INFO x", "INFO {}", "INFO{}", "MSG a 1 0|", "RS+ a", "A+ a", "LMSG a"],
    *[verb + suffix for verb in ("PUB", "HPUB", "SUB", "UNSUB") for suffix in ("", " ", "a 0|", " a b c 0 0|")],
    # Subscriptions.
    *["SUB b", "SUB b\f2", "SUB b\r2|PUB b 0|", "SUB b 2\nPUB b 0|", "SUB q g.* 2|PUB q 0|", "SUB a..b 1"],
    *[f"SUB {subject} 2" for subject in ("a..b", "a..b g", ".", "a.", ".a", ">.a", "a.>.b", "$SYS.>")],
    *[f"UNSUB 1 {limit}|PUB a 0|" for limit in ("0", "x", "-1", "+2", "2 3", "9" * 9, "1" + "0" * 9, "9" * 20)],
    "UNSUB 1 1|UNSUB 1 2|PUB a 0||PUB a 0||PUB a 0|",
    # Sizes, whitespace and line endings.
    *[f"PUB a {size}|x" for size in ("", "-1", "+1", "1x", "0" * 9 + "1", "1048577", "9" * 9, "1" + "0" * 9, "1 ")],
    *["PUB a 1\nx", "PUB a 1|x\nPONG", "PUB a 1|xx", "PUB a 2|x", "PUB a 1|x\rx"],
    *["PUB \t a  1|x", "PUB a\r1|x", "PUB a\f1|x", "PUB a 1\r|x"],
    *[f"HPUB a {sizes}|x" for sizes in ("1", "0 1", "2 1", "-1 1", "1 1048577", "1048578 1048577")],
    hpub("NATS/1.0 503||"),
    # Subjects.
    *[f"PUB {subject} 0|" for subject in ("a..b", "a.", ".a", ">", "a b.*", "a >")],
    # Arguments at the length limit, and one byte over it.
    *[line for size in (4096, 4097) for line in ("UNSUB " + "1" * size, "PUB a" + " " * (size - 2) + "0|")],
    "SUB " + "x" * 5000,
]

CONNECT_OPTIONS = [
    *["", "x", "[]", "1", "null", "{", "{}", "{} x", '{"x":[1]}', "{" + " " * 4094 + "}", "{" + " " * 4095 + "}"],
    *['{"Verbose":false}', '{"verbose":null}', '{"verbose":true,"verbose":false}', '{"name":"a b"}', '{"name":"\xff"}'],
    *['{"%s":1}' % key for key in "verbose pedantic echo headers no_responders tls_required new_account".split()],
    *['{"%s":1}' % key for key in "user pass auth_token name lang version jwt nkey sig account".split()],
    *['{"protocol":%s}' % version for version in ("0", "1", "2", "-1", "1.0", '"1"')],
    *['{"no_responders":true}', '{"account":"x"}', '{"new_account":true}', '{"user":"a","pass":"b"}', '{"jwt":"x"}'],
]

DENIED = "-ERR 'Permissions Violation for "
UNKNOWN = "-ERR 'Unknown Protocol Operation'|CLOSED"
MANY_TOKENS = ".".join("x" * 40)

# Each entry: documentation row, input sent after CONNECT_AND_SUBSCRIBE, response prefix of nats-server, response prefix of the hub.
DIFFERENCES = [
    ("subject", f"SUB {'x' * 2000} 2|PUB a 0|", "MSG a 1", DENIED),
    ("subject", f"SUB {MANY_TOKENS} 2|PUB a 0|", "MSG a 1", DENIED),
    ("subject", "PUB a b..c 0|", "MSG a 1 b..c 0", DENIED),
    ("subject", "SUB c\0 2|PUB c\0 0|", "MSG c\0 2", "MSG c%00 2"),
    ("a line that is not UTF-8", "PUB a \xff 0|", "MSG a 1 \xff 0", "-ERR 'Parser Error: a line must be UTF-8'|CLOSED"),
    ("a message or subscription beyond a limit", "PUB a " + "x" * 2000 + " 0|", "MSG a 1", DENIED + 'Publish to "a" ('),
    ("a leading wildcard, as in `>`", "SUB *.b 2|PUB _INBOX.b 0||PUB a 0|", "MSG _INBOX.b 2", "MSG a 1"),
    ("subscription ID", f"SUB b {'x' * 257}|PUB b 0|", "MSG b xxx", DENIED),
    ("reserved names", "SUB $sys.a 2|PUB $sys.a 0|", "MSG $sys.a 2", DENIED),
    ("reserved names", "PUB a _R_.a 0|", DENIED, "MSG a 1 _R_.a 0"),
    ("reserved names", "PUB a $JS.ACK.a 0|", DENIED, "MSG a 1 $JS.ACK.a 0"),
    ("reserved names", f"PUB a _GR_.{'x' * 20} 0|", DENIED, "MSG a 1 _GR_."),
    ("reserved names", "PUB $NRG.a 0||PUB a 0|", DENIED, "MSG a 1"),
    ("reserved names", "SUB s _sys_ 2|PUB s 0|", DENIED, "MSG s 2"),
    *[
        ("headers", hpub(block), "HMSG a 1", DENIED)
        for block in ("x", "NATS/1.1||", "NATS/1.0|A||", "NATS/1.0|A: \xff||", "NATS/1.0|" + "A: 1|" * 57 + "|")
    ],
    ("message formatting", "PUB a 01|x", "MSG a 1 01|x|", "MSG a 1 1|x|"),
    ("message formatting", hpub("NATS/1.0|A:1||"), "HMSG a 1 17 18|NATS/1.0|A:1||x|", "HMSG a 1 18 19|NATS/1.0|A: 1||x|"),
    *[
        ("message formatting", hpub(block), "HMSG a 1", "MSG a 1 1|x|")
        for block in ("NATS/1.0||", "NATS/1.0 x||", "NATS/1.0|A B: 1||", "NATS/1.0|\xc3\xbc: 1||")
    ],
    ("a second `CONNECT`", "CONNECT {}|SUB b 2|PUB a 0||PUB b 0|", "MSG b 2", "MSG a 1"),
    ("JSON", 'CONNECT {"name":"\\ud800"}|SUB b 2|PUB b 0|', "MSG b 2", "CLOSED"),
    ("JSON", 'INFO {"port":"x"}|PUB a 0|', "CLOSED", "MSG a 1"),
    ("`HMSG` from a client", "HMSG a 1 0 0||PUB a 0|", "MSG a 1", UNKNOWN),
    ("padding in a control line", f"PUB{' ' * 5000}a 0|", "MSG a 1", "-ERR 'maximum control line"),
    ("subscriptions per client", "".join(f"SUB b {n}|" for n in range(2, 10_002)) + "PUB a 0|", "MSG a 1", DENIED),
    ("a request to `echo` or another built-in service", "SUB r 2|PUB echo r 2|ab", "HMSG r 2 ", "MSG r 2 2|ab|"),
    (
        "JetStream, key-value and object stores",
        "SUB r 2|PUB $JS.API.STREAM.LIST r 0|",
        "HMSG r 2 ",
        "MSG r 2 ",
    ),
]

# These rows need a configured hub, so tests/e2e/brokers asserts them.
TESTED_ELSEWHERE = ("NKeys", "WebSockets", "a slow client", "lame duck mode", "a wildcard in a queue group")


def check_differences():
    connection, reader, info = connect()
    connection.close(), reader.close()
    is_hub = "hubbub" in info
    for row, text, nats_prefix, hub_prefix in DIFFERENCES:
        received = raw_exchange(CONNECT_AND_SUBSCRIBE + text)
        assert received.startswith(hub_prefix if is_hub else nats_prefix), (row, text[:80], received[:200])

    assert (info["version"] == "2.10.0") == is_hub, info
    # The hub uses round-robin. nats-server picks at random, which alternates strictly with probability 2^-59.
    members = raw_exchange(CONNECT_QUIETLY + "SUB turns g 1|SUB turns g 2|" + "PUB turns 0||PING|" * 60 + "PONG")
    order = re.findall(r"MSG turns (.)", members)
    assert len(order) == 60 and all(a != b for a, b in zip(order, order[1:])) == is_hub, order

    tested = {row for row, *_ in DIFFERENCES} | {"`version` in `INFO`", "members of a queue group"}
    table = (Path(__file__).parents[3] / "docs/reference/nats.md").read_text().split("## Differences from nats-server")[1]
    documented = {row.split("|")[1].strip() for row in table.splitlines() if row.startswith("| ")} - {""}
    documented = {row for row in documented if not row.startswith(TESTED_ELSEWHERE)}
    assert tested == documented, tested ^ documented


asyncio.run(with_library())
for text in [
    *SESSIONS,
    *(CONNECT_AND_SUBSCRIBE + line for line in OPERATIONS),
    *(f"CONNECT {options}" for options in CONNECT_OPTIONS),
]:
    print(ascii(text.removeprefix(CONNECT_QUIETLY)[:100]), len(text), ascii(raw_exchange(text)))
check_differences()
