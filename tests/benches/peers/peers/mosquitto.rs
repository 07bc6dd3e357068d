//! How the benchmark starts mosquitto and uses MQTT 3.1.1.
//!
//! Messages have QoS 0 unless the scenario needs acknowledgments. MQTT 3.1.1 has no request/reply.

use super::{
    DurablePublish, Feature, Launch, Peer, PersistentSession, Protocol, Role, SESSION_NAME,
};
use crate::count::Framing;
use std::io;
use std::ops::Range;
use std::process::Command;

pub(super) const PEER: Peer = Peer {
    key: "mosquitto",
    title: "mosquitto",
    role: Role::Competitor,
    program: "mosquitto",
    install: "apt install mosquitto",
    version: &["-h"],
    configure,
    features: &[Feature::PubSub, Feature::Binary, Feature::Sessions],
    min_version: [0, 0],
    protocol: &Mqtt,
};

/// Disables persistence, and removes the queue limits so that no message is dropped.
fn configure(command: &mut Command, &Launch { dir, port, .. }: &Launch<'_>) -> io::Result<()> {
    let config = dir.join("mosquitto.conf");
    let text = format!(
        "listener {port} 127.0.0.1\nallow_anonymous true\npersistence false\nset_tcp_nodelay true\n\
         max_queued_messages 0\nmax_queued_bytes 0\nmax_inflight_messages 0\nlog_type error\n"
    );
    std::fs::write(&config, text)?;
    command.arg("-c").arg(config);
    Ok(())
}

struct Mqtt;

const CONNECT: u8 = 0x10;
const PUBLISH: u8 = 0x30;
const PUBLISH_QOS_1: u8 = 0x32;
const PUBACK: u8 = 0x40;
const SUBSCRIBE: u8 = 0x82;
const PINGREQ: u8 = 0xc0;
const PINGRESP: u8 = 0xd0;
const CLEAN_SESSION: u8 = 0x02;

impl Protocol for Mqtt {
    fn hello(&self, name: &str, out: &mut Vec<u8>) {
        let is_persistent = name == SESSION_NAME;
        let mut body = b"\x00\x04MQTT\x04".to_vec();
        body.extend([if is_persistent { 0 } else { CLEAN_SESSION }, 0, 0]);
        // An empty client ID makes the server assign a unique one. Publishers send their names
        // instead, which start with `p` and are already unique.
        push_string(
            if is_persistent || name.starts_with('p') {
                name
            } else {
                ""
            },
            &mut body,
        );
        push_packet(CONNECT, &[&body], out);
    }

    fn subscribe(&self, channels: &[String], out: &mut Vec<u8>) {
        let mut body = vec![0, 1];
        for channel in channels {
            push_string(channel, &mut body);
            body.push(0);
        }
        push_packet(SUBSCRIBE, &[&body], out);
    }

    fn subscribe_wildcards(&self, numbers: Range<usize>, out: &mut Vec<u8>) {
        self.subscribe(
            &numbers.map(|n| format!("w/{n:06}/+")).collect::<Vec<_>>(),
            out,
        );
    }

    fn barrier(&self, out: &mut Vec<u8>) {
        push_packet(PINGREQ, &[], out);
    }

    fn is_barrier(&self, packet: &[u8]) -> bool {
        packet == [PINGRESP, 0]
    }

    fn packet_len(&self, unread: &[u8]) -> Option<usize> {
        let (head, body) = header(unread)?;
        (unread.len() >= head + body).then_some(head + body)
    }

    fn publish(&self, channel: &str, payload: &[u8], out: &mut Vec<u8>) {
        let mut topic = Vec::new();
        push_string(channel, &mut topic);
        push_packet(PUBLISH, &[&topic, payload], out);
    }

    fn framing(&self, channel: &str, payload_len: usize) -> Framing {
        // A QoS 0 message is delivered exactly as it was published.
        let mut message = Vec::new();
        self.publish(channel, &vec![b'x'; payload_len], &mut message);
        Framing::Fixed(message.len())
    }

    fn payload<'a>(&self, packet: &'a [u8]) -> Option<&'a [u8]> {
        if packet.first() != Some(&PUBLISH) {
            return None;
        }
        let (head, _) = header(packet)?;
        let topic = usize::from(u16::from_be_bytes(*packet.get(head..)?.first_chunk::<2>()?));
        packet.get(head + 2 + topic..)
    }

    fn durable_publish(&self) -> Option<&dyn DurablePublish> {
        Some(self)
    }

    fn persistent_session(&self) -> Option<&dyn PersistentSession> {
        Some(self)
    }
}

impl DurablePublish for Mqtt {
    fn store(&self, _client: usize, channel: &str, payload: &[u8], out: &mut Vec<u8>) {
        let mut topic = Vec::new();
        push_string(&channel.replace('.', "/"), &mut topic);
        push_packet(PUBLISH_QOS_1, &[&topic, &[0, 1], payload], out);
    }

    fn is_stored(&self, packet: &[u8]) -> bool {
        packet == [PUBACK, 2, 0, 1]
    }
}

impl PersistentSession for Mqtt {
    fn subscribe_prefix(&self, prefix: &str, out: &mut Vec<u8>) {
        let mut filter = Vec::new();
        push_string(&format!("{}#", prefix.replace('.', "/")), &mut filter);
        push_packet(SUBSCRIBE, &[&[0, 1], &filter, &[1]], out);
    }

    fn acknowledge(&self, packet: &[u8], out: &mut Vec<u8>) -> bool {
        let packet_id = || {
            let (head, _) = header(packet).filter(|_| packet[0] == PUBLISH_QOS_1)?;
            let topic = usize::from(u16::from_be_bytes(*packet.get(head..)?.first_chunk::<2>()?));
            packet.get(head + 2 + topic..)?.first_chunk::<2>()
        };
        let Some(id) = packet_id() else {
            return false;
        };
        push_packet(PUBACK, &[id], out);
        true
    }
}

/// Returns the length of the fixed header and the Remaining Length.
fn header(unread: &[u8]) -> Option<(usize, usize)> {
    let mut length = 0;
    for (n, byte) in unread.get(1..)?.iter().take(4).enumerate() {
        length |= usize::from(byte & 0x7f) << (7 * n);
        if byte & 0x80 == 0 {
            return Some((n + 2, length));
        }
    }
    None
}

fn push_packet(kind: u8, parts: &[&[u8]], out: &mut Vec<u8>) {
    out.push(kind);
    let mut length: usize = parts.iter().map(|p| p.len()).sum();
    loop {
        let more = length >= 0x80;
        out.push((length & 0x7f) as u8 | if more { 0x80 } else { 0 });
        length >>= 7;
        if !more {
            break;
        }
    }
    for part in parts {
        out.extend_from_slice(part);
    }
}

fn push_string(value: &str, out: &mut Vec<u8>) {
    out.extend_from_slice(&(value.len() as u16).to_be_bytes());
    out.extend_from_slice(value.as_bytes());
}
