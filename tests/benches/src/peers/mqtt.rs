//! Encodes and parses MQTT 3.1.1, which has no request/reply.
//!
//! Messages have QoS 0 unless the scenario needs acknowledgments.

use super::{DurablePublish, Protocol};
use crate::count::Framing;
use std::ops::Range;

/// The name of the client whose session is persistent.
pub(crate) const PERSISTENT_CLIENT: &str = "sess";

const CONNECT: u8 = 0x10;
const PUBLISH: u8 = 0x30;
const PUBACK: u8 = 0x40;
const PUBREC: u8 = 0x50;
const PUBREL: u8 = 0x62;
const PUBCOMP: u8 = 0x70;
const SUBSCRIBE: u8 = 0x82;
const SUBACK: u8 = 0x90;
const UNSUBSCRIBE: u8 = 0xa2;
const UNSUBACK: u8 = 0xb0;
const PINGREQ: u8 = 0xc0;
const PINGRESP: u8 = 0xd0;
const CLEAN_SESSION: u8 = 0x02;
const RETAIN: u8 = 0x01;

/// A packet from the server. The number in an acknowledgment is its packet identifier.
#[derive(Debug, PartialEq, Eq)]
pub(crate) enum Packet<'a> {
    /// A delivery. With QoS 0, `id` is zero.
    Publish {
        qos: u8,
        id: u16,
        payload: &'a [u8],
    },
    PubAck(u16),
    PubRec(u16),
    PubRel(u16),
    PubComp(u16),
    SubAck,
    UnsubAck,
}

impl Packet<'_> {
    /// Encodes the next step of the QoS 1 or QoS 2 exchange, if there is one.
    pub(crate) fn respond(&self, out: &mut Vec<u8>) {
        let (kind, id) = match *self {
            Packet::Publish { qos: 1, id, .. } => (PUBACK, id),
            Packet::Publish { qos: 2, id, .. } => (PUBREC, id),
            Packet::PubRec(id) => (PUBREL, id),
            Packet::PubRel(id) => (PUBCOMP, id),
            _ => return,
        };
        push_packet(kind, &[&id.to_be_bytes()], out);
    }
}

/// Parses a complete packet. Returns `None` if it is malformed or of another type.
pub(crate) fn parse(packet: &[u8]) -> Option<Packet<'_>> {
    let (number, rest) = split_u16(packet.get(header(packet)?.0..)?)?;
    match packet[0] {
        PUBACK => Some(Packet::PubAck(number)),
        PUBREC => Some(Packet::PubRec(number)),
        PUBREL => Some(Packet::PubRel(number)),
        PUBCOMP => Some(Packet::PubComp(number)),
        SUBACK => Some(Packet::SubAck),
        UNSUBACK => Some(Packet::UnsubAck),
        kind if kind & 0xf0 == PUBLISH => {
            let qos = (kind >> 1) & 3;
            let after_topic = rest.get(number.into()..)?;
            let (id, payload) = match qos {
                0 => (0, after_topic),
                _ => split_u16(after_topic)?,
            };
            Some(Packet::Publish { qos, id, payload })
        }
        _ => None,
    }
}

/// Encodes a publish with QoS 1 or 2.
pub(crate) fn publish(qos: u8, id: u16, topic: &str, payload: &[u8], out: &mut Vec<u8>) {
    let length = (topic.len() as u16).to_be_bytes();
    let parts = [&length, topic.as_bytes(), &id.to_be_bytes(), payload];
    push_packet(PUBLISH | (qos << 1), &parts, out);
}

/// Encodes a retained publish with QoS 1.
pub(crate) fn retain(id: u16, topic: &str, payload: &[u8], out: &mut Vec<u8>) {
    let start = out.len();
    publish(1, id, topic, payload, out);
    out[start] |= RETAIN;
}

pub(crate) fn subscribe(filters: &[String], qos: u8, out: &mut Vec<u8>) {
    let mut body = vec![0, 1];
    for filter in filters {
        push_string(filter, &mut body);
        body.push(qos);
    }
    push_packet(SUBSCRIBE, &[&body], out);
}

pub(crate) fn unsubscribe(filters: &[String], out: &mut Vec<u8>) {
    let mut body = vec![0, 1];
    for filter in filters {
        push_string(filter, &mut body);
    }
    push_packet(UNSUBSCRIBE, &[&body], out);
}

pub(super) struct Mqtt;

impl Protocol for Mqtt {
    fn hello(&self, name: &str, out: &mut Vec<u8>) {
        let is_persistent = name == PERSISTENT_CLIENT;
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
        subscribe(channels, 0, out);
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
        match parse(packet)? {
            Packet::Publish { payload, .. } => Some(payload),
            _ => None,
        }
    }

    fn durable_publish(&self) -> Option<&dyn DurablePublish> {
        Some(self)
    }
}

impl DurablePublish for Mqtt {
    fn store(&self, _client: usize, channel: &str, payload: &[u8], out: &mut Vec<u8>) {
        publish(1, 1, &channel.replace('.', "/"), payload, out);
    }

    fn is_stored(&self, packet: &[u8]) -> bool {
        packet == [PUBACK, 2, 0, 1]
    }
}

fn split_u16(bytes: &[u8]) -> Option<(u16, &[u8])> {
    let (number, rest) = bytes.split_first_chunk()?;
    Some((u16::from_be_bytes(*number), rest))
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
