"""The tour of MQTT (tests/brokers/tours.rs) with paho. Arguments: the certificate, and the ports of two servers."""

import queue
import sys

import paho.mqtt.client as mqtt
from paho.mqtt.packettypes import PacketTypes
from paho.mqtt.properties import Properties

certificate, first, second = sys.argv[1:]
answers, messages = queue.Queue(), queue.Queue()


def connect(name, port, password="correct-horse", transport="tcp"):
    client = mqtt.Client(mqtt.CallbackAPIVersion.VERSION2, name, protocol=mqtt.MQTTv5, transport=transport, reconnect_on_failure=False)
    client.manual_ack_set(True)
    client.tls_set(certificate)
    client.username_pw_set("ann", password)
    if name == "sensor":
        client.will_set("team/will", "gone", 1)
    client.on_connect = lambda _, __, flags, code, ___: answers.put(code.value or str(flags.session_present).lower())
    client.on_subscribe = lambda _, __, ___, codes, ____: answers.put(codes[0].value)
    client.on_publish = lambda _, __, ___, code, ____: answers.put(code.value)
    client.on_message = lambda _, __, message: (client.ack(message.mid, message.qos), messages.put(message))
    wishes = Properties(PacketTypes.CONNECT)
    wishes.SessionExpiryInterval = 300
    client.connect("localhost", int(port), clean_start=False, properties=wishes)
    client.loop_start()
    return client, answers.get()


def answer(_):
    return answers.get()


def show():
    message = messages.get()
    print(message.topic, message.payload.decode(), message.qos, int(message.retain))
    return message


print("wrong password", connect("nobody", first, "wrong")[1])
(sensor, _), (app, _) = connect("sensor", first, transport="websockets"), connect("app", first)
print("closed", answer(app.subscribe("secret/#")), answer(sensor.publish("secret", "x", 1)))
answer(sensor.publish("team/state", "on", 1, True))
answer(app.subscribe("team/+", 2))
show()
for qos in range(3):
    answer(sensor.publish("team/t", "21", qos))
    show()
answer(sensor.subscribe("$share/g/team/ask/#"))
asking = Properties(PacketTypes.PUBLISH)
asking.ResponseTopic = "team/answer"
answer(app.publish("team/ask/t", "?", properties=asking))
answer(sensor.publish(show().properties.ResponseTopic, "22"))
show()
sensor.disconnect(mqtt.ReasonCode(PacketTypes.DISCONNECT, "Disconnect with will message"))
show()
for step, port in [("restart", first), ("kill", second)]:
    # Once this is answered, the hub has all acknowledgements.
    answer(app.subscribe("team/none/a"))
    app.disconnect()
    app.loop_stop()
    input(step + "\n")
    app, was_there = connect("app", port)
    print("session", was_there)
    show()
