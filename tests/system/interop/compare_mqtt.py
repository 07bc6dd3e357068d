"""Exercises an MQTT broker through paho and raw sockets, and prints the results. Usage: compare_mqtt.py PORT

The hub and mosquitto must produce the same output. Deliberate differences are asserted instead, and listed in docs/reference/mqtt.md.
"""

import queue
import socket
import sys

import paho.mqtt.client as mqtt
from paho.mqtt.packettypes import PacketTypes
from paho.mqtt.properties import Properties
from paho.mqtt.subscribeoptions import SubscribeOptions


def properties(kind, **values):
    result = Properties(kind)
    for name, value in values.items():
        setattr(result, name, value)
    return result


class Client:
    """A blocking wrapper around paho: each call returns the broker's acknowledgment."""

    def __init__(self, name, version, persistent=False, will=None, **kwargs):
        self.name, self.acks, self.messages = name, queue.Queue(), queue.Queue()
        is_v5 = version == mqtt.MQTTv5
        self.paho = paho = mqtt.Client(
            mqtt.CallbackAPIVersion.VERSION2, name, None if is_v5 else not persistent, protocol=version, reconnect_on_failure=False
        )
        paho.on_connect = lambda _, __, flags, *___: self.acks.put(flags.session_present)
        paho.on_subscribe = paho.on_unsubscribe = lambda _, __, ___, codes, ____: self.acks.put([c.value for c in codes])
        paho.on_publish = lambda _, __, ___, code, ____: self.acks.put(code.value)
        paho.on_message = lambda _, __, message: self.messages.put(message)
        paho.on_disconnect = lambda *_: self.acks.put("disconnected")
        if will:
            paho.will_set(*will)
        connect_properties = properties(PacketTypes.CONNECT, SessionExpiryInterval=300 * persistent, **kwargs)
        v5_options = {"clean_start": not persistent, "properties": connect_properties} if is_v5 else {}
        paho.connect("127.0.0.1", int(sys.argv[1]), **v5_options)
        paho.socket().setsockopt(socket.IPPROTO_TCP, socket.TCP_NODELAY, 1)
        paho.loop_start()
        self.session_present = self.acks.get(timeout=15)
        self.subscribe(f"end/{name}", 2)

    def __getattr__(self, call):
        return lambda *args, **kwargs: (getattr(self.paho, call)(*args, **kwargs), self.acks.get(timeout=15))[1]

    def drain(self, via=None):
        """Returns the messages received before an end marker, which `via` (by default this client) publishes."""
        (via or self).publish(f"end/{self.name}", qos=2)
        received = []
        while not (message := self.messages.get(timeout=15)).topic.startswith("end/"):
            received.append(format_message(message))
        return received

    def next(self):
        return format_message(self.messages.get(timeout=15))

    def crash(self):
        self.paho.socket().shutdown(socket.SHUT_RDWR)


def format_message(message):
    fields = message.properties.json() if message.properties else {}
    if "MessageExpiryInterval" in fields:
        fields["MessageExpiryInterval"] = round(fields["MessageExpiryInterval"], -2)
    return f"{message.topic} {message.payload} qos={message.qos} retain={message.retain} {sorted(fields.items())}"


def common_features(version):
    ann, bob = Client("ann", version), Client("bob", version)
    topics = ["a", "a/b", "a/b/c", "a/", "a//c", "/a", "a.b", "a/ü ß", "a/*", "a/>", "a/50%", "a/%2F", "$x/b", "A/b"]
    for topic_filter in ["a/#", "a/+", "+/b", "+", "/+", "a/+/c", "a.b", "a/*", "$x/#"]:
        bob.subscribe(topic_filter)
        for topic in topics:
            ann.publish(topic)
        print("filter", topic_filter, bob.drain(ann), bob.unsubscribe(topic_filter))
    for max_qos in range(3):
        print("granted", bob.subscribe("q", max_qos), [ann.publish("q", "x", qos) for qos in range(3)], bob.drain(ann))
    for payload in [b"", bytes(range(256)), "zürich\n\0".encode(), b'"quoted"']:
        print("payload", ann.publish("q", payload, 1), bob.drain())
    print("no subscribers", ann.publish("nobody", "x", 1), bob.unsubscribe("never"))

    for topic, payload, qos in [("r", "0", 1), ("r/a", "old", 0), ("r/a", "new", 1), ("r/b", b"\xff", 2), ("rr", "no", 1)]:
        ann.publish(topic, payload, qos, True)
    ann.publish("r/a", "not retained", 1)
    print("retained", bob.subscribe("r/#", 1), sorted(bob.drain()))
    print("live", ann.publish("r/a", "", 1, True), bob.drain(), "resubscribed", bob.subscribe("r/#", 0), sorted(bob.drain()))

    members = [Client(f"member{n}", version) for n in range(2)]
    print("shared", [member.subscribe("$share/the workers/jobs/+", 1) for member in members])
    for n in range(6):
        ann.publish("jobs/new", n, 1)
    print("shares", sorted(member.drain() for member in members), [member.disconnect() for member in members])

    bob.subscribe("will/+", 1)
    Client("graceful", version, will=("will/graceful", "gone", 1)).disconnect()
    Client("broken", version, will=("will/broken", b"\xfe", 1, True)).crash()
    print("will", bob.next(), ann.subscribe("will/+"), ann.drain(), ann.publish("will/broken", "", 1, True), bob.drain())
    first, second = Client("twin", version), Client("twin", version)
    print("taken over", first.acks.get(timeout=15), second.disconnect())

    offline = Client("away", version, persistent=True)
    print("session", offline.session_present, offline.subscribe("s/#", 2), offline.disconnect())
    ann.drain()
    for n, qos in enumerate([1, 1, 2, 2]):
        ann.publish("s/a", n, qos)
    offline = Client("away", version, persistent=True)
    resumed = offline.session_present or version == mqtt.MQTTv31
    print("resumed", resumed, offline.drain(), offline.disconnect(), ann.publish("s/a", "lost", 1))
    offline = Client("away", version)
    print("clean", offline.session_present, offline.drain(), [client.disconnect() for client in (offline, ann, bob)])


def v5_features(version=mqtt.MQTTv5):
    ann, bob, v3_client = Client("ann", version), Client("bob", version), Client("old", mqtt.MQTTv311)
    pairs = [("a", "1"), ("b", "2"), ("a", "3"), ("encoding", "base64"), ("content-type", "own"), ("", "")]
    all_properties = properties(
        PacketTypes.PUBLISH, PayloadFormatIndicator=1, MessageExpiryInterval=1000, ContentType="text/plain",
        ResponseTopic="answers/a.b", CorrelationData=b"\x00\xff", UserProperty=pairs,
    )
    bob.subscribe("p", 1), v3_client.subscribe("p", 1), ann.publish("p", "aGk=", 1, True, all_properties)
    print("properties", bob.drain(), v3_client.drain(), "retained", bob.subscribe("p"), bob.drain())
    for identifier, topic_filter in [(7, "i/+"), (200_000, "i/#")]:
        bob.subscribe(topic_filter, properties=properties(PacketTypes.SUBSCRIBE, SubscriptionIdentifier=identifier))
    print("identifiers", ann.publish("i/a", "x", 1), sorted(bob.drain()))
    bob.subscribe("o", options=SubscribeOptions(noLocal=True, retainAsPublished=True))
    bob.publish("o", "own"), ann.publish("o", "other", 1, True)
    print("options", bob.drain())
    for handling in [1, 1, 2, 0]:
        print("handling", handling, ann.subscribe("o", options=SubscribeOptions(retainHandling=handling)), ann.drain())
    for topic in ["p", ""]:
        ann.publish(topic, "by alias", 1, properties=properties(PacketTypes.PUBLISH, TopicAlias=3))
    print("alias", bob.drain())
    small = Client("small", version, MaximumPacketSize=100)
    small.subscribe("size", 1), ann.publish("size", "x" * 100, 1), ann.publish("size", "fits", 1)
    print("size", small.drain())
    bob.subscribe("late")
    will_properties = properties(PacketTypes.WILLMESSAGE, WillDelayInterval=1, UserProperty=[("why", "power")])
    Client("late", version, persistent=True, will=("late", "gone", 0, False, will_properties)).crash()
    print("delayed will", bob.next())


CLOSED, PING = "closed", b"\xc0\0"
PUBACK, PUBREC, PUBREL, PUBCOMP = 0x40, 0x50, 0x62, 0x70


def mqtt_string(value):
    value = value.encode() if isinstance(value, str) else value
    return len(value).to_bytes(2, "big") + value


def packet(kind, *parts):
    body, head = b"".join(parts), [kind]
    length = len(body)
    while length > 127:
        head.append(length & 127 | 128)
        length >>= 7
    return bytes(head + [length]) + body


def ack(kind, identifier, *code):
    return packet(kind, bytes([0, identifier, *code]))


class RawClient:
    """A raw socket client. `level` is the protocol level: 3 for MQTT 3.1, 4 for 3.1.1, and 5 for 5.0.

    Received packets are formatted as the first byte and the body, both in hex. For example, "d0 " is a PINGRESP, and "e0 82" is
    a DISCONNECT with reason code 0x82. `props` arguments are encoded properties (MQTT 5.0 §2.2.2.2).
    """

    def __init__(self, level, name="raw", persistent=False, props=b"", will=None, will_props=b"", flags=0):
        self.level, self.socket = level, socket.create_connection(("127.0.0.1", int(sys.argv[1])), timeout=15)
        self.socket.setsockopt(socket.IPPROTO_TCP, socket.TCP_NODELAY, 1)
        self.input = self.socket.makefile("rb")
        flags |= (0 if persistent else 2) | (0 if will is None else 4)
        props = self.properties((b"\x11\0\0\0\xff" if persistent else b"") + props)
        will_fields = b"" if will is None else self.properties(will_props) + mqtt_string(will) + mqtt_string("gone")
        protocol = mqtt_string("MQIsdp" if level == 3 else "MQTT")
        self.send(packet(0x10, protocol, bytes([level, flags, 0, 0]), props, mqtt_string(name), will_fields))
        response = self.read()
        self.connack, self.connack_properties = (response[1][:2], response[1][3:]) if response else (CLOSED, b"")

    def properties(self, encoded):
        return bytes([len(encoded)]) + encoded if self.level == 5 else b""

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
        if not (response := self.read()):
            return CLOSED
        kind, body = response
        # Omit the reason string of a DISCONNECT, which differs between brokers.
        return f"{kind:x} {(body[:1] if kind == 0xE0 else body).hex()}"

    def round_trip(self, *packets):
        return self.send(*packets).next()

    def until_pong(self, *packets):
        """Sends packets and a ping, and returns all packets up to the PINGRESP or the disconnect."""
        received = [self.round_trip(*packets, PING)]
        while received[-1] not in ("d0 ", CLOSED) and not received[-1].startswith("e0"):
            received.append(self.next())
        return received

    def message(self, topic, qos=0, identifier=1, payload=b"x", flags=0, props=b""):
        packet_id = bytes([0, identifier]) if qos else b""
        return packet(0x30 | qos << 1 | flags, mqtt_string(topic), packet_id, self.properties(props), payload)

    def subscribe_packet(self, *filters, kind=0x82, options=0, identifier=1, props=b""):
        options = bytes([options]) if kind >> 4 == 8 else b""
        return packet(kind, bytes([0, identifier]), self.properties(props), *(mqtt_string(name) + options for name in filters))

    def subscribe(self, *filters, **kwargs):
        return self.round_trip(self.subscribe_packet(*filters, **kwargs))

    def publish(self, topic, qos=1, **kwargs):
        """Publishes a message and waits until the broker has forwarded it."""
        response = self.round_trip(self.message(topic, qos, **kwargs) + (PING if qos == 0 else b""))
        return [response, self.round_trip(ack(PUBREL, 1))] if qos == 2 else response

    def disconnect(self, final_packet=b"\xe0\0"):
        self.send(final_packet)
        while self.read():
            pass


def assert_difference(name, actual, hub, mosquitto):
    """Asserts a deliberate difference. `mosquitto` is None, and is not checked, if the result depends on its release."""
    expected = hub if IS_HUB else mosquitto
    assert expected is None or actual == expected, f"{name}: expected {expected}, got {actual}"


def malformed(level):
    builder = RawClient(level)
    cases = {
        "second CONNECT": packet(0x10, mqtt_string("MQTT"), bytes([level, 2, 0, 0]), builder.properties(b""), mqtt_string("raw")),
        "reserved type": b"\0\0",
        "SUBACK": ack(0x90, 1, 0),
        "UNSUBACK": ack(0xB0, 1),
        "QoS 3": builder.message("a", 3),
        "PUBLISH 0": builder.message("a", 1, 0),
        "PUBACK 0": ack(PUBACK, 0),
        "PUBREL flags": ack(0x60, 1),
        "short PUBLISH": b"\x32\x03\0\x01a",
        "SUBSCRIBE 0": builder.subscribe_packet("a", identifier=0),
        "UNSUBSCRIBE 0": builder.subscribe_packet("a", kind=0xA2, identifier=0),
        "SUBSCRIBE flags": builder.subscribe_packet("a", kind=0x80),
        "UNSUBSCRIBE flags": builder.subscribe_packet("a", kind=0xA0),
        "SUBSCRIBE QoS 3": builder.subscribe_packet("a", options=3),
        "stray PUBACK": ack(PUBACK, 9),
        "stray PUBREL": ack(PUBREL, 9),
        "stray PUBCOMP": ack(PUBCOMP, 9),
    }
    for name in [b"", b"a/+", b"#", b"a\0", b"a\x01", b"a\x7f", b"\xc2\x9f", b"\xed\xa0\x80", b"\xef\xbf\xbf", b"\xff"]:
        cases[f"topic {name}"] = builder.message(name, 1)
    for name in [b"", b"a+", b"#/a", b"a#", b"a\0", b"a\x01", b"\xc2\x9f", b"\xff"]:
        cases[f"filter {name}"] = builder.subscribe_packet(name)
        cases[f"unsubscribe {name}"] = builder.subscribe_packet(name, kind=0xA2)
    if level == 5:
        cases |= {
            "retain handling 3": builder.subscribe_packet("a", options=0x30),
            "reserved options": builder.subscribe_packet("a", options=0xC0),
            "alias 0": builder.message("a", props=b"\x23\0\0"),
            "alias too high": builder.message("a", props=b"\x23\x01\0"),
            "property twice": builder.message("a", props=b"\x01\x01\x01\x01"),
            "truncated property": builder.message("a", payload=b"", props=b"\x02\0"),
            "session expiry only in DISCONNECT": packet(0xE0, b"\0\x05\x11\0\0\0\x01"),
        }
    builder.disconnect()
    # Mosquitto's response to these cases depends on its release, so only the hub's reason code is checked.
    reason_codes = dict.fromkeys(["topic b''", "topic b'a/+'", "topic b'#'", "PUBREL flags"], "81") | {"alias 0": "94"}
    reason_codes |= dict.fromkeys(["property twice", "second CONNECT", "SUBACK", "UNSUBACK", "PUBACK 0"], "82")
    for name, sent in cases.items():
        actual = RawClient(level).until_pong(sent)
        if name in reason_codes:
            assert_difference(name, actual, [f"e0 {reason_codes[name]}" if level == 5 else CLOSED], None)
        else:
            print("malformed", level, name, actual)


def qos_flows(level):
    writer, reader = RawClient(level, "writer"), RawClient(level, "reader")
    suback = reader.subscribe("x/a", "x/b", "x/a", options=2)
    print("several filters", suback, reader.round_trip(reader.subscribe_packet("x/b", "x/c", kind=0xA2)))
    print("repeated", [writer.round_trip(writer.message("x/a", 2, flags=dup)) for dup in (0, 8)], writer.round_trip(ack(PUBREL, 1)))
    print("exactly once", reader.until_pong(), reader.round_trip(ack(PUBREC, 1)), reader.until_pong(ack(PUBCOMP, 1)))
    reader.disconnect()
    for qos, wrong_type in [(1, PUBREC), (1, PUBCOMP), (2, PUBACK), (2, PUBCOMP)]:
        reader = RawClient(level, "reader")
        reader.subscribe("x/a", options=2), writer.publish("x/a", qos), reader.next()
        actual = reader.until_pong(ack(wrong_type, 1))
        assert_difference("wrong acknowledgment", actual, ["e0 82" if level == 5 else CLOSED], None)
        reader.socket.close()

    for qos in (1, 2):
        reader = RawClient(level, f"resumes{level}{qos}", persistent=True)
        reader.subscribe("y", options=qos), writer.publish("y", qos)
        print("in flight", reader.next())
        reader = RawClient(level, f"resumes{level}{qos}", persistent=True)
        print("redelivered", reader.connack, reader.next(), reader.until_pong(ack(PUBACK if qos == 1 else PUBREC, 1)))
        reader = RawClient(level, f"resumes{level}{qos}", persistent=True)
        print("released", reader.until_pong(), reader.until_pong(ack(PUBCOMP, 1)))
        print("discarded", RawClient(level, f"resumes{level}{qos}").connack)

    reader, sensor = RawClient(level, "reader"), RawClient(level, f"sensor{level}", persistent=True)
    reader.subscribe("z"), sensor.round_trip(sensor.message("z", 2))
    sensor = RawClient(level, f"sensor{level}", persistent=True)
    print("resent", sensor.round_trip(sensor.message("z", 2, flags=8)), sensor.round_trip(ack(PUBREL, 1)), reader.until_pong())

    topics = ["$SYS/broker/uptime", "$SYS/broker/connection/me/state", "$share/g/a", "$own/a"]
    reader.disconnect()
    print("dollar topics", [writer.publish(topic) for topic in topics])


def wills(level):
    reader = RawClient(level, "reader")
    reader.subscribe("w")
    for was_persistent, is_persistent in [(False, False), (False, True), (True, False), (True, True)]:
        name = f"device{level}{was_persistent}{is_persistent}"
        old, new = RawClient(level, name, was_persistent, will="w"), RawClient(level, name, is_persistent)
        print("takeover", was_persistent, is_persistent, new.connack, new.publish("w", payload=b"here"), reader.until_pong())
        new.disconnect(), old.socket.close()
    RawClient(level, "broken", will="w").disconnect(b"\0\0")
    print("will after an error", reader.next())
    if level == 5:
        RawClient(level, "asks", will="w").disconnect(b"\xe0\x01\x04")
        print("will on request", reader.next())
    reader.disconnect()

    cases = [("no topic", {"will": ""}), ("wildcard", {"will": "#"}), ("QoS only", {"flags": 8}), ("reserved", {"flags": 1})]
    for name, kwargs in cases:
        connack = RawClient(level, **kwargs).connack
        assert_difference(f"CONNECT with {name}", connack, b"\0\x81" if level == 5 else CLOSED, None if level == 5 else CLOSED)


def shared_subscriptions():
    writer, members = RawClient(5, "writer"), [RawClient(5, f"member{n}") for n in range(2)]
    print("granted", [member.subscribe("$share/g/work", options=2 * n) for n, member in enumerate(members)])
    print("own QoS", writer.publish("work"), writer.publish("work"), [member.until_pong() for member in members])
    print("unsubscribed", members[1].until_pong(ack(PUBACK, 1), members[1].subscribe_packet("$share/g/work", "work", kind=0xA2)))
    print("last member", writer.publish("work", flags=1), [member.until_pong() for member in members])
    actual = members[1].until_pong(members[1].subscribe_packet("$share/h/work"))
    assert_difference("shared retained", actual, ["90 00010000", "d0 "], None)
    assert_difference("shared with No Local", RawClient(5).subscribe("$share/g/work", options=4), "e0 82", None)
    for member in members:
        member.disconnect()

    member, other = RawClient(5, "member0"), RawClient(5, "member1")
    member.subscribe("$share/g/task", options=1), writer.publish("task"), member.next()
    other.subscribe("$share/g/task"), member.disconnect()
    assert_difference("redelivery", other.next() if IS_HUB else other.round_trip(PING), "30 00047461736b0078", "d0 ")


def v5_edge_cases():
    writer, reader = RawClient(5, "writer"), RawClient(5, "reader", props=b"\x21\0\x02")  # Receive Maximum: 2
    reader.subscribe("v", options=2)
    for n in range(4):
        writer.publish("v", 2, payload=b"%d" % n)
    print("receive maximum", reader.until_pong(), reader.until_pong(ack(PUBREC, 1)))
    actual = [len(reader.until_pong(sent)) - 1 for sent in (ack(PUBCOMP, 1), ack(PUBREC, 2, 0x80))]
    assert_difference("send quota after PUBCOMP or failed PUBREC", actual, [1, 1], None)
    reader.disconnect()

    print("no local", writer.subscribe("mine", options=5), writer.publish("mine"), writer.until_pong())
    for identifier in (1, 2):
        print("new identifier", writer.subscribe("id", props=bytes([0x0B, identifier])), writer.until_pong(writer.message("id")))
    short_lived = RawClient(5, "brief", persistent=True)
    short_lived.disconnect(packet(0xE0, b"\0\x05\x11\0\0\0\0"))
    print("ended by DISCONNECT", RawClient(5, "brief", persistent=True).connack)


def differences():
    echo = RawClient(4, "echo")
    echo.subscribe("e")
    assert_difference("QoS 2 before PUBREL", len(echo.until_pong(echo.message("e", 2))), 3, 2)
    assert_difference("QoS 2 repeated often", echo.until_pong(*[echo.message("e", 2, flags=8)] * 3), ["50 0001"] * 3 + ["d0 "], None)
    granted = RawClient(5, "long", props=b"\x11\xff\xff\xff\xff").connack_properties
    assert_difference("session expiry", b"\x11\0\x27\x8d\0" in granted, True, False)
    assert_difference("long filter", RawClient(4).subscribe("x" * 2_000), "90 000180", "90 000100")
    assert_difference("subscription identifier 0", RawClient(5).subscribe("a", props=b"\x0b\0"), "e0 82", "e0 81")
    assert_difference("misplaced property", RawClient(5).publish("a", props=b"\x11\0\0\0\0"), "e0 81", None)
    assert_difference("subscription identifier in PUBLISH", RawClient(5).publish("a", props=b"\x0b\x01"), "e0 81", None)
    assert_difference("topic alias 64", RawClient(5).publish("a", props=b"\x23\0\x40"), "40 000110", "e0 94")
    assert_difference("control character in a client id", RawClient(4, "a\x01").connack, b"\0\0", CLOSED)

    # With a Maximum Packet Size of 32 and 7 bytes of overhead, a payload of 25 bytes fits and one of 26 does not.
    small, writer = RawClient(5, "small", props=b"\x27\0\0\0\x20"), RawClient(5, "writer")
    small.subscribe("sm"), writer.publish("sm", payload=bytes(25)), writer.publish("sm", payload=bytes(26))
    assert_difference("maximum packet size", len(small.until_pong()), 2, None)

    reader, delay = RawClient(5, "reader"), b"\x18\0\0\0\xff"  # Will Delay Interval: 255 s
    reader.subscribe("late")
    RawClient(5, "no session", will="late", will_props=delay).disconnect(b"\xe0\x01\x04")
    RawClient(5, "discarded", persistent=True, will="late", will_props=delay).disconnect(b"\xe0\x01\x04")
    RawClient(5, "discarded").publish("late", payload=b"here")
    assert_difference("delayed wills of ended sessions", len(reader.until_pong()), 4, None)


# The hub is recognized by its first CONNACK property: a Topic Alias Maximum of 64.
IS_HUB = RawClient(5).connack_properties.startswith(b"\x22\0\x40")
for version in [mqtt.MQTTv31, mqtt.MQTTv311, mqtt.MQTTv5]:
    print("version", int(version))
    common_features(version)
v5_features()
for level in (4, 5):
    malformed(level), qos_flows(level), wills(level)
print("client ids", [RawClient(level, "", persistent).connack for level in (3, 4, 5) for persistent in (False, True)])
print("unknown version", RawClient(6).connack)
shared_subscriptions(), v5_edge_cases(), differences()
