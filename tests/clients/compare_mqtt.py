"""Uses MQTT through paho and through plain sockets, and prints what it sees. Argument: the port.

The hub and mosquitto must give the same output. Deliberate differences are asserted instead, and listed in docs/guides/mqtt.md.
"""

import queue
import socket
import sys

import paho.mqtt.client as mqtt
from paho.mqtt.packettypes import PacketTypes
from paho.mqtt.properties import Properties
from paho.mqtt.subscribeoptions import SubscribeOptions


def properties(kind, **values):
    made = Properties(kind)
    for name, value in values.items():
        setattr(made, name, value)
    return made


class Client:
    """A client whose calls wait for their answers."""

    def __init__(self, name, version, stays=False, will=None, **more):
        self.name, self.answers, self.messages = name, queue.Queue(), queue.Queue()
        is_v5 = version == mqtt.MQTTv5
        self.paho = paho = mqtt.Client(
            mqtt.CallbackAPIVersion.VERSION2, name, None if is_v5 else not stays, protocol=version, reconnect_on_failure=False
        )
        paho.on_connect = lambda _, __, flags, *___: self.answers.put(flags.session_present)
        paho.on_subscribe = paho.on_unsubscribe = lambda _, __, ___, codes, ____: self.answers.put([c.value for c in codes])
        paho.on_publish = lambda _, __, ___, code, ____: self.answers.put(code.value)
        paho.on_message = lambda _, __, message: self.messages.put(message)
        paho.on_disconnect = lambda *_: self.answers.put("gone")
        if will:
            paho.will_set(*will)
        wishes = properties(PacketTypes.CONNECT, SessionExpiryInterval=300 * stays, **more)
        paho.connect("127.0.0.1", int(sys.argv[1]), **({"clean_start": not stays, "properties": wishes} if is_v5 else {}))
        paho.socket().setsockopt(socket.IPPROTO_TCP, socket.TCP_NODELAY, 1)
        paho.loop_start()
        self.was_there = self.answers.get(timeout=15)
        self.subscribe(f"end/{name}", 2)

    def __getattr__(self, call):
        return lambda *args, **more: (getattr(self.paho, call)(*args, **more), self.answers.get(timeout=15))[1]

    def heard(self, via=None):
        """Everything that has come so far, of itself or of another publisher."""
        (via or self).publish(f"end/{self.name}", qos=2)
        found = []
        while not (message := self.messages.get(timeout=15)).topic.startswith("end/"):
            found.append(shown(message))
        return found

    def next(self):
        return shown(self.messages.get(timeout=15))

    def crash(self):
        self.paho.socket().shutdown(socket.SHUT_RDWR)


def shown(message):
    more = message.properties.json() if message.properties else {}
    if "MessageExpiryInterval" in more:
        more["MessageExpiryInterval"] = round(more["MessageExpiryInterval"], -2)
    return f"{message.topic} {message.payload} qos={message.qos} retain={message.retain} {sorted(more.items())}"


def every_version(version):
    ann, bob = Client("ann", version), Client("bob", version)
    topics = ["a", "a/b", "a/b/c", "a/", "a//c", "/a", "a.b", "a/ü ß", "a/*", "a/>", "a/50%", "a/%2F", "$x/b", "A/b"]
    for wanted in ["a/#", "a/+", "+/b", "+", "/+", "a/+/c", "a.b", "a/*", "$x/#"]:
        bob.subscribe(wanted)
        for topic in topics:
            ann.publish(topic)
        print("filter", wanted, bob.heard(ann), bob.unsubscribe(wanted))
    for wanted in range(3):
        print("granted", bob.subscribe("q", wanted), [ann.publish("q", "x", qos) for qos in range(3)], bob.heard(ann))
    for payload in [b"", bytes(range(256)), "zürich\n\0".encode(), b'"quoted"']:
        print("payload", ann.publish("q", payload, 1), bob.heard())
    print("nobody", ann.publish("nobody", "x", 1), bob.unsubscribe("never"))

    for topic, payload, qos in [("r", "0", 1), ("r/a", "old", 0), ("r/a", "new", 1), ("r/b", b"\xff", 2), ("rr", "no", 1)]:
        ann.publish(topic, payload, qos, True)
    ann.publish("r/a", "not retained", 1)
    print("retained", bob.subscribe("r/#", 1), sorted(bob.heard()))
    print("live", ann.publish("r/a", "", 1, True), bob.heard(), "again", bob.subscribe("r/#", 0), sorted(bob.heard()))

    members = [Client(f"member{n}", version) for n in range(2)]
    print("shared", [member.subscribe("$share/the workers/jobs/+", 1) for member in members])
    for n in range(6):
        ann.publish("jobs/new", n, 1)
    print("shares", sorted(member.heard() for member in members), [member.disconnect() for member in members])

    bob.subscribe("will/+", 1)
    Client("polite", version, will=("will/polite", "gone", 1)).disconnect()
    Client("broken", version, will=("will/broken", b"\xfe", 1, True)).crash()
    print("will", bob.next(), ann.subscribe("will/+"), ann.heard(), ann.publish("will/broken", "", 1, True), bob.heard())
    first, second = Client("twin", version), Client("twin", version)
    print("taken over", first.answers.get(timeout=15), second.disconnect())

    away = Client("away", version, stays=True)
    print("session", away.was_there, away.subscribe("s/#", 2), away.disconnect())
    ann.heard()
    for n, qos in enumerate([1, 1, 2, 2]):
        ann.publish("s/a", n, qos)
    away = Client("away", version, stays=True)
    print("resumed", away.was_there or version == mqtt.MQTTv31, away.heard(), away.disconnect(), ann.publish("s/a", "lost", 1))
    away = Client("away", version)
    print("clean", away.was_there, away.heard(), [client.disconnect() for client in (away, ann, bob)])


def version_5(version=mqtt.MQTTv5):
    ann, bob, old = Client("ann", version), Client("bob", version), Client("old", mqtt.MQTTv311)
    pairs = [("a", "1"), ("b", "2"), ("a", "3"), ("encoding", "base64"), ("content-type", "own"), ("", "")]
    rich = properties(
        PacketTypes.PUBLISH, PayloadFormatIndicator=1, MessageExpiryInterval=1000, ContentType="text/plain",
        ResponseTopic="answers/a.b", CorrelationData=b"\x00\xff", UserProperty=pairs,
    )
    bob.subscribe("p", 1), old.subscribe("p", 1), ann.publish("p", "aGk=", 1, True, rich)
    print("properties", bob.heard(), old.heard(), "retained", bob.subscribe("p"), bob.heard())
    for number, wanted in [(7, "i/+"), (200_000, "i/#")]:
        bob.subscribe(wanted, properties=properties(PacketTypes.SUBSCRIBE, SubscriptionIdentifier=number))
    print("identifiers", ann.publish("i/a", "x", 1), sorted(bob.heard()))
    bob.subscribe("o", options=SubscribeOptions(noLocal=True, retainAsPublished=True))
    bob.publish("o", "own"), ann.publish("o", "other", 1, True)
    print("options", bob.heard())
    for handling in [1, 1, 2, 0]:
        print("handling", handling, ann.subscribe("o", options=SubscribeOptions(retainHandling=handling)), ann.heard())
    for topic in ["p", ""]:
        ann.publish(topic, "by alias", 1, properties=properties(PacketTypes.PUBLISH, TopicAlias=3))
    print("alias", bob.heard())
    small = Client("small", version, MaximumPacketSize=100)
    small.subscribe("size", 1), ann.publish("size", "x" * 100, 1), ann.publish("size", "fits", 1)
    print("size", small.heard())
    bob.subscribe("late")
    late = properties(PacketTypes.WILLMESSAGE, WillDelayInterval=1, UserProperty=[("why", "power")])
    Client("late", version, stays=True, will=("late", "gone", 0, False, late)).crash()
    print("delayed will", bob.next())


CLOSED, PING = "closed", b"\xc0\0"


def text(value):
    value = value.encode() if isinstance(value, str) else value
    return len(value).to_bytes(2, "big") + value


def packet(kind, *parts):
    body, head = b"".join(parts), [kind]
    length = len(body)
    while length > 127:
        head.append(length & 127 | 128)
        length >>= 7
    return bytes(head + [length]) + body


def ack(kind, number, *code):
    return packet(kind, bytes([0, number, *code]))


class Raw:
    """A client that sends only what it is told. Packets are shown as their first byte in hex, and their body."""

    def __init__(self, level, name="raw", stays=False, more=b"", will=None, will_more=b"", flags=0):
        self.level, self.socket = level, socket.create_connection(("127.0.0.1", int(sys.argv[1])), timeout=15)
        self.socket.setsockopt(socket.IPPROTO_TCP, socket.TCP_NODELAY, 1)
        self.input = self.socket.makefile("rb")
        flags |= (0 if stays else 2) | (0 if will is None else 4)
        more = self.properties((b"\x11\0\0\0\xff" if stays else b"") + more)
        last = b"" if will is None else self.properties(will_more) + text(will) + text("gone")
        self.send(packet(0x10, text("MQIsdp" if level == 3 else "MQTT"), bytes([level, flags, 0, 0]), more, text(name), last))
        answer = self.read()
        self.connack, self.granted = (answer[1][:2], answer[1][3:]) if answer else (CLOSED, b"")

    def properties(self, given):
        return bytes([len(given)]) + given if self.level == 5 else b""

    def send(self, *packets):
        self.socket.sendall(b"".join(packets))
        return self

    def read(self):
        try:
            kind, length, shift = self.input.read(1)[0], 0, 0
            while (byte := self.input.read(1)[0]) > 127:
                length, shift = length | (byte & 127) << shift, shift + 7
            return kind, self.input.read(length | byte << shift)
        except (IndexError, ConnectionResetError):
            return None

    def next(self):
        if not (found := self.read()):
            return CLOSED
        kind, body = found
        # The reason string is for people.
        return f"{kind:x} {(body[:1] if kind == 0xE0 else body).hex()}"

    def ask(self, *packets):
        return self.send(*packets).next()

    def until_pong(self, *packets):
        """Sends packets and a ping, and returns what comes before the answer or the end."""
        found = [self.ask(*packets, PING)]
        while found[-1] not in ("d0 ", CLOSED) and not found[-1].startswith("e0"):
            found.append(self.next())
        return found

    def message(self, topic, qos=0, number=1, payload=b"x", flags=0, more=b""):
        return packet(0x30 | qos << 1 | flags, text(topic), bytes([0, number]) if qos else b"", self.properties(more), payload)

    def request(self, *filters, kind=0x82, options=0, number=1, more=b""):
        options = bytes([options]) if kind >> 4 == 8 else b""
        return packet(kind, bytes([0, number]), self.properties(more), *(text(one) + options for one in filters))

    def subscribe(self, *filters, **more):
        return self.ask(self.request(*filters, **more))

    def publish(self, topic, qos=1, **more):
        """Returns once the broker has passed the message on."""
        answer = self.ask(self.message(topic, qos, **more) + (PING if qos == 0 else b""))
        return [answer, self.ask(ack(0x62, 1))] if qos == 2 else answer

    def leave(self, last=b"\xe0\0"):
        self.send(last)
        while self.read():
            pass


def differs(name, seen, hub, mosquitto):
    """Asserts a deliberate difference. `mosquitto` is None where its releases disagree."""
    expected = hub if IS_HUB else mosquitto
    assert expected is None or seen == expected, f"{name}: {seen}, not {expected}"


def malformed(level):
    make = Raw(level)
    cases = {
        "second CONNECT": packet(0x10, text("MQTT"), bytes([level, 2, 0, 0]), make.properties(b""), text("raw")),
        "reserved type": b"\0\0",
        "SUBACK": ack(0x90, 1, 0),
        "UNSUBACK": ack(0xB0, 1),
        "QoS 3": make.message("a", 3),
        "PUBLISH 0": make.message("a", 1, 0),
        "PUBACK 0": ack(0x40, 0),
        "PUBREL flags": ack(0x60, 1),
        "short PUBLISH": b"\x32\x03\0\x01a",
        "SUBSCRIBE 0": make.request("a", number=0),
        "UNSUBSCRIBE 0": make.request("a", kind=0xA2, number=0),
        "SUBSCRIBE flags": make.request("a", kind=0x80),
        "UNSUBSCRIBE flags": make.request("a", kind=0xA0),
        "SUBSCRIBE QoS 3": make.request("a", options=3),
        "stray PUBACK": ack(0x40, 9),
        "stray PUBREL": ack(0x62, 9),
        "stray PUBCOMP": ack(0x70, 9),
    }
    for name in [b"", b"a/+", b"#", b"a\0", b"a\x01", b"a\x7f", b"\xc2\x9f", b"\xed\xa0\x80", b"\xef\xbf\xbf", b"\xff"]:
        cases[f"topic {name}"] = make.message(name, 1)
    for name in [b"", b"a+", b"#/a", b"a#", b"a\0", b"a\x01", b"\xc2\x9f", b"\xff"]:
        cases[f"filter {name}"] = make.request(name)
        cases[f"unsubscribe {name}"] = make.request(name, kind=0xA2)
    if level == 5:
        cases |= {
            "retain handling 3": make.request("a", options=0x30),
            "reserved options": make.request("a", options=0xC0),
            "alias 0": make.message("a", more=b"\x23\0\0"),
            "alias too high": make.message("a", more=b"\x23\x01\0"),
            "property twice": make.message("a", more=b"\x01\x01\x01\x01"),
            "property cut": make.message("a", payload=b"", more=b"\x02\0"),
            "expiry only at the end": packet(0xE0, b"\0\x05\x11\0\0\0\x01"),
        }
    make.leave()
    # Older releases of mosquitto answer these differently.
    codes = dict.fromkeys(["topic b''", "topic b'a/+'", "topic b'#'", "PUBREL flags"], "81") | {"alias 0": "94"}
    codes |= dict.fromkeys(["property twice", "second CONNECT", "SUBACK", "UNSUBACK", "PUBACK 0"], "82")
    for name, sent in cases.items():
        seen = Raw(level).until_pong(sent)
        if name in codes:
            differs(name, seen, [f"e0 {codes[name]}" if level == 5 else CLOSED], None)
        else:
            print("malformed", level, name, seen)


def exchanges(level):
    writer, reader = Raw(level, "writer"), Raw(level, "reader")
    print("several filters", reader.subscribe("x/a", "x/b", "x/a", options=2), reader.ask(reader.request("x/b", "x/c", kind=0xA2)))
    print("repeated", [writer.ask(writer.message("x/a", 2, flags=dup)) for dup in (0, 8)], writer.ask(ack(0x62, 1)))
    print("once", reader.until_pong(), reader.ask(ack(0x50, 1)), reader.until_pong(ack(0x70, 1)))
    reader.leave()
    for qos, wrong in [(1, 0x50), (1, 0x70), (2, 0x40), (2, 0x70)]:
        reader = Raw(level, "reader")
        reader.subscribe("x/a", options=2), writer.publish("x/a", qos), reader.next()
        seen = reader.until_pong(ack(wrong, 1))
        differs("wrong acknowledgement", seen, ["e0 82" if level == 5 else CLOSED], None)
        reader.socket.close()

    for qos in (1, 2):
        reader = Raw(level, f"resumes{level}{qos}", stays=True)
        reader.subscribe("y", options=qos), writer.publish("y", qos)
        print("in flight", reader.next())
        reader = Raw(level, f"resumes{level}{qos}", stays=True)
        print("again", reader.connack, reader.next(), reader.until_pong(ack(0x30 + 0x10 * qos, 1)))
        reader = Raw(level, f"resumes{level}{qos}", stays=True)
        print("released", reader.until_pong(), reader.until_pong(ack(0x70, 1)))
        print("discarded", Raw(level, f"resumes{level}{qos}").connack)

    reader, sensor = Raw(level, "reader"), Raw(level, f"sensor{level}", stays=True)
    reader.subscribe("z"), sensor.ask(sensor.message("z", 2))
    sensor = Raw(level, f"sensor{level}", stays=True)
    print("resent", sensor.ask(sensor.message("z", 2, flags=8)), sensor.ask(ack(0x62, 1)), reader.until_pong())

    topics = ["$SYS/broker/uptime", "$SYS/broker/connection/me/state", "$share/g/a", "$own/a"]
    reader.leave()
    print("dollars", [writer.publish(topic) for topic in topics])


def wills(level):
    reader = Raw(level, "reader")
    reader.subscribe("w")
    for first, second in [(False, False), (False, True), (True, False), (True, True)]:
        name = f"device{level}{first}{second}"
        old, new = Raw(level, name, first, will="w"), Raw(level, name, second)
        print("takeover", first, second, new.connack, new.publish("w", payload=b"here"), reader.until_pong())
        new.leave(), old.socket.close()
    Raw(level, "broken", will="w").leave(b"\0\0")
    print("will after an error", reader.next())
    if level == 5:
        Raw(level, "asks", will="w").leave(b"\xe0\x01\x04")
        print("will on request", reader.next())
    reader.leave()

    for name, more in [("no topic", {"will": ""}), ("wildcard", {"will": "#"}), ("QoS only", {"flags": 8}), ("reserved", {"flags": 1})]:
        differs(f"CONNECT with {name}", Raw(level, **more).connack, b"\0\x81" if level == 5 else CLOSED, None if level == 5 else CLOSED)


def shared_subscriptions():
    writer, members = Raw(5, "writer"), [Raw(5, f"member{n}") for n in range(2)]
    print("granted", [member.subscribe("$share/g/work", options=2 * n) for n, member in enumerate(members)])
    print("own QoS", writer.publish("work"), writer.publish("work"), [member.until_pong() for member in members])
    print("left", members[1].until_pong(ack(0x40, 1), members[1].request("$share/g/work", "work", kind=0xA2)))
    print("alone", writer.publish("work", flags=1), [member.until_pong() for member in members])
    differs("shared retained", members[1].until_pong(members[1].request("$share/h/work")), ["90 00010000", "d0 "], None)
    differs("shared with No Local", Raw(5).subscribe("$share/g/work", options=4), "e0 82", None)
    for member in members:
        member.leave()

    member, other = Raw(5, "member0"), Raw(5, "member1")
    member.subscribe("$share/g/task", options=1), writer.publish("task"), member.next()
    other.subscribe("$share/g/task"), member.leave()
    differs("redelivery", other.next() if IS_HUB else other.ask(PING), "30 00047461736b0078", "d0 ")


def details_of_version_5():
    writer, reader = Raw(5, "writer"), Raw(5, "reader", more=b"\x21\0\x02")
    reader.subscribe("v", options=2)
    for n in range(4):
        writer.publish("v", 2, payload=b"%d" % n)
    print("receive maximum", reader.until_pong(), reader.until_pong(ack(0x50, 1)))
    seen = [len(reader.until_pong(answer)) - 1 for answer in (ack(0x70, 1), ack(0x50, 2, 0x80))]
    differs("one more for each completed or refused message", seen, [1, 1], None)
    reader.leave()

    print("no local", writer.subscribe("mine", options=5), writer.publish("mine"), writer.until_pong())
    for number in (1, 2):
        print("new identifier", writer.subscribe("id", more=bytes([0x0B, number])), writer.until_pong(writer.message("id")))
    brief = Raw(5, "brief", stays=True)
    brief.leave(packet(0xE0, b"\0\x05\x11\0\0\0\0"))
    print("ended by DISCONNECT", Raw(5, "brief", stays=True).connack)


def differences():
    echo = Raw(4, "echo")
    echo.subscribe("e")
    differs("QoS 2 before PUBREL", len(echo.until_pong(echo.message("e", 2))), 3, 2)
    differs("QoS 2 repeated often", echo.until_pong(*[echo.message("e", 2, flags=8)] * 3), ["50 0001"] * 3 + ["d0 "], None)
    differs("session expiry", b"\x11\0\x27\x8d\0" in Raw(5, "long", more=b"\x11\xff\xff\xff\xff").granted, True, False)
    differs("long filter", Raw(4).subscribe("x" * 2_000), "90 000180", "90 000100")
    differs("subscription identifier 0", Raw(5).subscribe("a", more=b"\x0b\0"), "e0 82", "e0 81")
    differs("misplaced property", Raw(5).publish("a", more=b"\x11\0\0\0\0"), "e0 81", None)
    differs("subscription identifier in PUBLISH", Raw(5).publish("a", more=b"\x0b\x01"), "e0 81", None)
    differs("topic alias 64", Raw(5).publish("a", more=b"\x23\0\x40"), "40 000110", "e0 94")
    differs("control character in a client id", Raw(4, "a\x01").connack, b"\0\0", CLOSED)

    # The packet has 7 bytes and its payload.
    small, writer = Raw(5, "small", more=b"\x27\0\0\0\x20"), Raw(5, "writer")
    small.subscribe("sm"), writer.publish("sm", payload=bytes(25)), writer.publish("sm", payload=bytes(26))
    differs("maximum packet size", len(small.until_pong()), 2, None)

    reader, delay = Raw(5, "reader"), b"\x18\0\0\0\xff"
    reader.subscribe("late")
    Raw(5, "no session", will="late", will_more=delay).leave(b"\xe0\x01\x04")
    Raw(5, "discarded", stays=True, will="late", will_more=delay).leave(b"\xe0\x01\x04")
    Raw(5, "discarded").publish("late", payload=b"here")
    differs("delayed wills of ended sessions", len(reader.until_pong()), 4, None)


IS_HUB = Raw(5).granted.startswith(b"\x22\0\x40")
for version in [mqtt.MQTTv31, mqtt.MQTTv311, mqtt.MQTTv5]:
    print("version", int(version))
    every_version(version)
version_5()
for level in (4, 5):
    malformed(level), exchanges(level), wills(level)
print("client ids", [Raw(level, "", stays).connack for level in (3, 4, 5) for stays in (False, True)])
print("unknown version", Raw(6).connack)
shared_subscriptions(), details_of_version_5(), differences()
