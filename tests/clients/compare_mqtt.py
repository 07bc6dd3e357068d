"""Uses MQTT through paho, and prints what it sees. The hub and mosquitto must give the same output. Argument: the port."""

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


for version in [mqtt.MQTTv31, mqtt.MQTTv311, mqtt.MQTTv5]:
    print("version", int(version))
    every_version(version)
version_5()
