"""Runs the MQTT scenario of tests/e2e/brokers/libraries.rs with paho: tour_paho.py CERTIFICATE PORT SECOND_PORT"""

import queue
import sys

import paho.mqtt.client as mqtt
from paho.mqtt.packettypes import PacketTypes
from paho.mqtt.properties import Properties

certificate, first_port, second_port = sys.argv[1:]
acks, messages = queue.Queue(), queue.Queue()


def connect(name, port, password="correct-horse", transport="tcp"):
    client = mqtt.Client(mqtt.CallbackAPIVersion.VERSION2, name, protocol=mqtt.MQTTv5, transport=transport, reconnect_on_failure=False)
    client.manual_ack_set(True)
    client.tls_set(certificate)
    client.username_pw_set("ann", password)
    if name == "sensor":
        client.will_set("team/will", "gone", 1)
    client.on_connect = lambda _, __, flags, code, ___: acks.put(code.value or str(flags.session_present).lower())
    client.on_subscribe = lambda _, __, ___, codes, ____: acks.put(codes[0].value)
    client.on_publish = lambda _, __, ___, code, ____: acks.put(code.value)
    client.on_message = lambda _, __, message: (client.ack(message.mid, message.qos), messages.put(message))
    connect_properties = Properties(PacketTypes.CONNECT)
    connect_properties.SessionExpiryInterval = 300
    client.connect("localhost", int(port), clean_start=False, properties=connect_properties)
    client.loop_start()
    return client, acks.get()


def wait_for_ack(_):
    """Returns the next acknowledgment. The argument is ignored, so that callers can wrap the call that they wait for."""
    return acks.get()


def print_next_message():
    message = messages.get()
    print(message.topic, message.payload.decode(), message.qos, int(message.retain))
    return message


print("wrong password", connect("nobody", first_port, "wrong")[1])
(sensor, _), (app, _) = connect("sensor", first_port, transport="websockets"), connect("app", first_port)
print("denied", wait_for_ack(app.subscribe("secret/#")), wait_for_ack(sensor.publish("secret", "x", 1)))
wait_for_ack(sensor.publish("team/state", "on", 1, True))
wait_for_ack(app.subscribe("team/+", 2))
print_next_message()
for qos in range(3):
    wait_for_ack(sensor.publish("team/t", "21", qos))
    print_next_message()
wait_for_ack(sensor.subscribe("$share/g/team/ask/#"))
request_properties = Properties(PacketTypes.PUBLISH)
request_properties.ResponseTopic = "team/answer"
wait_for_ack(app.publish("team/ask/t", "?", properties=request_properties))
wait_for_ack(sensor.publish(print_next_message().properties.ResponseTopic, "22"))
print_next_message()
sensor.disconnect(mqtt.ReasonCode(PacketTypes.DISCONNECT, "Disconnect with will message"))
print_next_message()
for step, port in [("restart", first_port), ("kill", second_port)]:
    # The SUBACK confirms that the hub has received all earlier acknowledgments.
    wait_for_ack(app.subscribe("team/none/a"))
    app.disconnect()
    app.loop_stop()
    # Prompts the Rust test to publish a message and to restart or kill the server. It writes a line when it is done.
    input(step + "\n")
    app, session_present = connect("app", port)
    print("session", session_present)
    print_next_message()
