//! MQTT: all QoS levels, persistent sessions that move between servers, and retained messages.

use super::{AUDIT_DELAY, Spawner, Tokens};
use crate::ledger::{Promise, find_tag, tag};
use crate::rig::STEADY;
use crate::worker::{Role, Worker};
use hubbub_tests::Socket;
use hubbub_tests::client::brokers::{Connect, Message, Mqtt, packet, text};
use std::collections::HashSet;
use std::net::SocketAddr;
use std::time::Duration;

// The first bytes of packets (MQTT 5.0 §2.1.2).
const PUBLISH: u8 = 0x30;
const PUBACK: u8 = 0x40;
const PUBREC: u8 = 0x50;
const PUBREL: u8 = 0x62;
const PUBCOMP: u8 = 0x70;

// Flags in the first byte of `PUBLISH`.
const DUP: u8 = 0x08;
const QOS_2: u8 = 0x04;
const RETAIN: u8 = 0x01;

/// The client IDs of the persistent sessions.
const DEVICE: &str = "device";
const METER: &str = "meter";

/// A QoS 2 publish that is in progress. A client must complete it after reconnecting.
#[derive(Clone, Copy)]
enum InFlight {
    /// The operation with this ID awaits `PUBREC`.
    Publish(u64),
    /// `PUBREL` awaits `PUBCOMP`.
    Release,
}

pub(super) fn start(spawner: &mut Spawner<'_>) {
    let addr = spawner.run.addrs[STEADY].client;
    let token = &spawner.tokens.ann;
    let mut device = connect_persistent(addr, DEVICE, token);
    assert_eq!(device.subscribe("commands/#", 2), 2);
    device.disconnect();
    connect_persistent(addr, METER, token).disconnect();

    let mut unreleased = HashSet::new();
    spawner.spawn("MQTT: session", Role::Consumer, move |worker, tokens| {
        receive(worker, tokens, &mut unreleased);
    });
    let mut in_flight = None;
    spawner.spawn("MQTT: QoS 2", Role::Producer, move |worker, tokens| {
        publish_qos_2(worker, tokens, &mut in_flight);
    });
    spawner.spawn("MQTT: QoS 1", Role::Producer, publish_qos_1);
    spawner.spawn("MQTT: QoS 0", Role::Producer, echo_qos_0);
    spawner.spawn("MQTT: retain", Role::Producer, retain);
    spawner.spawn("MQTT: read retained", Role::Consumer, read_retained);
}

/// Connects without a persistent session.
pub(super) fn connect_clean(worker: &Worker, token: &str) -> Mqtt {
    let connect = Connect {
        token,
        ..Connect::default()
    };
    let client = connect.connect_on(Socket::connect(worker.addrs().client));
    check(client.code);
    client
}

/// Panics if a reason code reports a failure.
pub(super) fn check(code: u8) {
    assert!(code < 0x80, "the hub replied with reason code {code:#x}");
}

fn connect_persistent(addr: SocketAddr, id: &str, token: &str) -> Mqtt {
    let connect = Connect {
        id,
        token,
        expiry_s: u8::MAX,
        ..Connect::default()
    };
    let client = connect.connect_on(Socket::connect(addr));
    check(client.code);
    client
}

fn resume(worker: &Worker, id: &str, token: &str) -> Mqtt {
    let client = connect_persistent(worker.addrs().client, id, token);
    if !client.session_present {
        worker.run.fail(format!("the MQTT session {id} was lost"));
    }
    client
}

/// Receives the messages of a persistent session, after being offline for a while. `unreleased`
/// holds the packet IDs of the QoS 2 messages that await `PUBREL`.
fn receive(worker: &mut Worker, tokens: &Tokens, unreleased: &mut HashSet<[u8; 2]>) {
    worker.pause(3_000);
    let mut client = resume(worker, DEVICE, &tokens.ann);
    while worker.in_session() {
        let (kind, body) = client.packet();
        if kind == PUBREL {
            unreleased.remove(&body[..2]);
            client.socket.send(packet(PUBCOMP, &[&body[..2]]));
            continue;
        }

        let message = Message::decode(kind, &body);
        let ledger = worker.ledger();
        let reply = if message.flags & QOS_2 == 0 {
            ledger.arrive_tagged(&message.text, Promise::MqttQos1);
            PUBACK
        } else {
            if unreleased.insert(message.packet_id) {
                ledger.arrive_tagged(&message.text, Promise::MqttQos2);
            }
            PUBREC
        };
        client.socket.send(packet(reply, &[&message.packet_id]));
        worker.progress();
    }
}

fn publish_qos_1(worker: &mut Worker, tokens: &Tokens) {
    let mut client = connect_clean(worker, &tokens.ann);
    while worker.pause(500) {
        let id = worker.ledger().begin(&[Promise::MqttQos1], None);
        check(client.publish("commands/light", &worker.payload(id), false));
        worker.ledger().acknowledge(id, "PUBACK");
        worker.progress();
    }
}

fn publish_qos_2(worker: &mut Worker, tokens: &Tokens, in_flight: &mut Option<InFlight>) {
    const PACKET_ID: [u8; 2] = [0, 1];
    let mut client = resume(worker, METER, &tokens.ann);
    while worker.pause(500) {
        let flags = if in_flight.is_some() { DUP } else { 0 };
        let begin = || InFlight::Publish(worker.ledger().begin(&[Promise::MqttQos2], None));
        if let InFlight::Publish(id) = *in_flight.get_or_insert_with(begin) {
            let topic = text("commands/meter");
            let payload = tag(id);
            let parts: [&[u8]; 4] = [&topic, &PACKET_ID, &[0], payload.as_bytes()];
            client.socket.send(packet(PUBLISH | QOS_2 | flags, &parts));
            let code = client.expect(PUBREC).get(2).copied().unwrap_or(0);
            // A rejection ends the exchange.
            *in_flight = None;
            check(code);
            worker.ledger().acknowledge(id, "PUBREC");
            *in_flight = Some(InFlight::Release);
        }

        client.socket.send(packet(PUBREL, &[&PACKET_ID]));
        client.expect(PUBCOMP);
        *in_flight = None;
        worker.progress();
    }
}

/// Overwrites a sensor's retained reading, and receives it through a subscription.
fn echo_qos_0(worker: &mut Worker, tokens: &Tokens) {
    let mut client = connect_clean(worker, &tokens.ann);
    // Retain Handling 2 suppresses the retained messages.
    check(client.subscribe("sensors/+", 0x20));
    while worker.pause(500) {
        let topic = text(&format!("sensors/{}", worker.rng.u32(..20)));
        let reading = packet(PUBLISH | RETAIN, &[&topic, &[0], b"21.5"]);
        client.socket.send(reading);
        client.message();
        worker.progress();
    }
}

/// Publishes retained messages, each to a new topic.
fn retain(worker: &mut Worker, tokens: &Tokens) {
    let mut client = connect_clean(worker, &tokens.visitor);
    while worker.pause(1_000) {
        let id = worker.ledger().begin(&[Promise::MqttRetained], None);
        let topic = format!("state/{id}");
        check(client.publish(&topic, &worker.payload(id), true));
        worker.ledger().acknowledge(id, &topic);
        worker.progress();
    }
}

/// Reads the retained messages of [`retain`], and then deletes them.
fn read_retained(worker: &mut Worker, tokens: &Tokens) {
    worker.pause(3_000);
    let mut cleaner = connect_clean(worker, &tokens.visitor);
    for (id, topic) in worker.ledger().awaiting(Promise::MqttRetained, AUDIT_DELAY) {
        let mut reader = connect_clean(worker, &tokens.visitor);
        check(reader.subscribe(&topic, 0));
        reader.socket.timeout = Duration::from_secs(10);
        assert_eq!(find_tag(&reader.message().text), Some(id));
        worker.ledger().arrive(id, Promise::MqttRetained);
        check(cleaner.publish(&topic, "", true));
        worker.progress();
    }
}
