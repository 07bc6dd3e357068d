//! A persistent MQTT session moves between the servers while messages are published with QoS 1.

use super::{Check, Run};
use hubbub_simulation::{Pipe, World};
use hubbub_tests::Socket;
use hubbub_tests::client::brokers::{Message, Mqtt, packet, text};
use std::io::Write;
use std::rc::Rc;

const CONNACK: u8 = 0x20;
const PUBLISH_QOS_1: u8 = 0x32;
const PUBACK: u8 = 0x40;
const DISCONNECT: u8 = 0xe0;
/// The lowest reason code that reports a failure.
const FAILURE: u8 = 0x80;

pub(super) fn start(world: &World, run: &Rc<Run>) -> Check {
    let mut device = blocking_client(run, run.connect().unwrap(), "device");
    assert_eq!(device.subscribe("sensors/#", 1), 1);
    device.disconnect();

    run.operator()
        .call("create sensors.durable keep=forever")
        .ok();
    run.produce(world, publish_reading);
    run.consume(world, receive);
    |run| run.assert_implies("acknowledged by the broker", "received by the session")
}

/// Connects a client that runs the simulation while it waits.
pub(super) fn blocking_client(run: &Run, pipe: Pipe, id: &str) -> Mqtt {
    let mut client = Mqtt {
        socket: Socket::new(pipe),
        session_present: false,
        code: 0,
    };
    client.socket.send(connect_packet(run, id));
    client.expect(CONNACK);
    client
}

async fn publish_reading(run: &Run, number: u32) -> Option<()> {
    let topic = fastrand::choice(["sensors/durable", "sensors/plain"])?;
    publish(run, topic, &number.to_string(), /* retain */ false).await?;
    run.record("acknowledged by the broker", format!("{topic} {number}"));
    Some(())
}

/// Publishes with QoS 1 on a random server. Returns `None` unless it is known to have succeeded.
pub(super) async fn publish(run: &Run, topic: &str, payload: &str, retain: bool) -> Option<()> {
    let mut connection = MqttConnection::open(run, "").await?;
    connection.send(
        PUBLISH_QOS_1 | u8::from(retain),
        &[&text(topic), &[0, 1, 0], payload.as_bytes()],
    )?;
    let (kind, body) = connection.packet().await?;
    assert_eq!(kind, PUBACK);
    body.get(2).is_none_or(|code| *code < FAILURE).then_some(())
}

async fn receive(run: &Run) -> Option<()> {
    let mut connection = MqttConnection::open(run, "device").await?;
    loop {
        let (kind, body) = connection.packet().await?;
        if run.should_disconnect() {
            return None;
        }
        let message = Message::decode(kind, &body);
        run.record("received by the session", message.text);
        connection.send(PUBACK, &[&message.packet_id])?;
    }
}

/// Encodes an MQTT 5 `CONNECT`. The session never expires, unless `id` is empty.
fn connect_packet(run: &Run, id: &str) -> Vec<u8> {
    let (flags, expiry_s) = if id.is_empty() {
        (0x42, 0)
    } else {
        (0x40, u32::MAX)
    };
    let header = [5, flags, 0, 0, 5, 0x11];
    packet(
        0x10,
        &[
            &text("MQTT"),
            &header,
            &expiry_s.to_be_bytes(),
            &text(id),
            &text(&run.token),
        ],
    )
}

struct MqttConnection {
    pipe: Pipe,
    input: Vec<u8>,
}

impl MqttConnection {
    async fn open(run: &Run, id: &str) -> Option<MqttConnection> {
        let mut connection = MqttConnection {
            pipe: run.connect()?,
            input: Vec::new(),
        };
        connection.pipe.write_all(&connect_packet(run, id)).ok()?;
        let (kind, body) = connection.packet().await?;
        if kind != CONNACK || body[1] >= FAILURE {
            return None;
        }
        assert!(id.is_empty() || body[0] == 1, "the session is lost");
        Some(connection)
    }

    fn send(&mut self, kind: u8, parts: &[&[u8]]) -> Option<()> {
        self.pipe.write_all(&packet(kind, parts)).ok()
    }

    /// Returns the first byte and the body of the next packet, or `None` after a disconnect.
    async fn packet(&mut self) -> Option<(u8, Vec<u8>)> {
        let kind = self.bytes(1).await?[0];
        let mut length = 0;
        for shift in [0, 7, 14, 21] {
            let byte = self.bytes(1).await?[0];
            length |= usize::from(byte & 0x7f) << shift;
            if byte < 0x80 {
                break;
            }
        }
        (kind != DISCONNECT).then_some((kind, self.bytes(length).await?))
    }

    async fn bytes(&mut self, count: usize) -> Option<Vec<u8>> {
        while self.input.len() < count {
            self.pipe.receive(&mut self.input).await?;
        }
        Some(self.input.drain(..count).collect())
    }
}
