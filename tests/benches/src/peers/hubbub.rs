//! How the benchmark starts `hubbubd` and uses the three encodings of its native protocol.
//!
//! Publishers suppress replies, with `quiet on` or by omitting `id`, except in the durable
//! scenarios.

use super::{
    DURABLE_PREFIX, DurablePublish, Feature, Launch, Peer, Protocol, RequestReply, Role, SERVICE,
    line_len,
};
use crate::count::Framing;
use memchr::memmem;
use std::io;
use std::process::Command;

pub(super) const TEXT_PEER: Peer = peer("hubbub-text", "Hubbub, text", &Text);
pub(super) const JSON_PEER: Peer = peer("hubbub-json", "Hubbub, JSON", &Json { frames: false });
pub(super) const FRAME_PEER: Peer = peer("hubbub-frame", "Hubbub, frames", &Json { frames: true });
pub(super) const POSTGRES_PEER: Peer = Peer {
    key: "hubbub-postgres",
    title: "Hubbub, PostgreSQL",
    features: &[Feature::Durable, Feature::Postgres],
    ..JSON_PEER
};

/// The limit for [`POSTGRES_PEER`]: the same database, without the hub.
pub(super) const INSERTS_PEER: Peer = Peer {
    key: "postgres-inserts",
    title: "bare INSERTs",
    role: Role::Database,
    program: "postgres",
    ..POSTGRES_PEER
};

pub(super) const MQTT_PEER: Peer = Peer {
    features: &[
        Feature::PubSub,
        Feature::Binary,
        Feature::Durable,
        Feature::Mqtt,
    ],
    ..peer("hubbub-mqtt", "Hubbub, MQTT", &super::mqtt::Mqtt)
};
pub(super) const NATS_PEER: Peer = Peer {
    configure: |command, launch| {
        command.args(["--nats", &format!("127.0.0.1:{}", launch.port)]);
        configure(command, &Launch { port: 0, ..*launch })
    },
    features: &[Feature::PubSub, Feature::Binary, Feature::Cluster],
    ..peer("hubbub-nats", "Hubbub, NATS", super::nats::PEER.protocol)
};

pub(super) const NATS_NO_HISTORY_PEER: Peer = Peer {
    key: "hubbub-nats-no-history",
    title: "Hubbub, NATS, no history",
    role: Role::HubWithoutHistory,
    configure: |command, launch| (NATS_PEER.configure)(command.arg(NO_HISTORY), launch),
    ..NATS_PEER
};
pub(super) const MQTT_NO_HISTORY_PEER: Peer = Peer {
    key: "hubbub-mqtt-no-history",
    title: "Hubbub, MQTT, no history",
    role: Role::HubWithoutHistory,
    configure: |command, launch| configure(command.arg(NO_HISTORY), launch),
    ..MQTT_PEER
};

/// The option that disables the history of non-durable channels.
pub(super) const NO_HISTORY: &str = "--history-messages=0";

const fn peer(key: &'static str, title: &'static str, protocol: &'static dyn Protocol) -> Peer {
    Peer {
        key,
        title,
        role: Role::Hub,
        program: "hubbubd",
        install: "cargo build --release -p hubbub-server",
        version: &["--version"],
        configure,
        features: &[
            Feature::PubSub,
            Feature::Cluster,
            Feature::Durable,
            Feature::Tls,
        ],
        min_version: [0, 0],
        protocol,
    }
}

/// Uses the defaults, except for a line limit that fits the largest payload and a private runtime
/// directory.
fn configure(command: &mut Command, launch: &Launch<'_>) -> io::Result<()> {
    let Launch {
        dir,
        port,
        certificate,
        pair,
    } = launch;
    command.args([
        "--listen",
        &format!("127.0.0.1:{port}"),
        "--log-level",
        "warn",
        "--max-line",
        "128KiB",
    ]);
    // Use the environment variable instead of `--keep`, because older builds would reject the
    // option.
    command.env("HUBBUB_KEEP", format!("{DURABLE_PREFIX}>=forever"));
    command.arg("--data-dir").arg(dir.join("data"));
    let run_dir = pair.as_ref().map_or(*dir, |pair| pair.shared).join("run");
    command.arg("--run-dir").arg(run_dir);
    if let Some(pair) = pair {
        command.args(["--name", pair.name]);
    }
    if let Some(certificate) = certificate {
        command.arg("--tls-cert").arg(certificate);
    }
    let port = pair.as_ref().map_or(0, |pair| pair.port);
    command.args(["--peer-listen", &format!("127.0.0.1:{port}")]);
    Ok(())
}

struct Text;

impl Protocol for Text {
    fn hello(&self, name: &str, out: &mut Vec<u8>) {
        // Only publishers have names that start with `p`.
        if name.starts_with('p') {
            out.extend_from_slice(format!("name {name}\nquiet on\n").as_bytes());
        }
    }

    fn subscribe(&self, channels: &[String], out: &mut Vec<u8>) {
        out.extend_from_slice(format!("subscribe {}\n", channels.join(" ")).as_bytes());
    }

    fn barrier(&self, out: &mut Vec<u8>) {
        out.extend_from_slice(b"ping\n");
    }

    fn is_barrier(&self, packet: &[u8]) -> bool {
        packet == b"ok pong\n"
    }

    fn packet_len(&self, unread: &[u8]) -> Option<usize> {
        line_len(unread)
    }

    fn publish(&self, channel: &str, payload: &[u8], out: &mut Vec<u8>) {
        out.extend_from_slice(format!("publish {channel} ").as_bytes());
        out.extend_from_slice(payload);
        out.push(b'\n');
    }

    fn framing(&self, channel: &str, payload_len: usize) -> Framing {
        Framing::Fixed(format!("[{channel}] p000: \n").len() + payload_len)
    }

    fn payload<'a>(&self, packet: &'a [u8]) -> Option<&'a [u8]> {
        let start = memmem::find(packet.strip_prefix(b"[")?, b"] ")? + 3;
        text_after(&packet[start..], b": ")
    }

    fn request_reply(&self) -> Option<&dyn RequestReply> {
        Some(self)
    }
}

impl RequestReply for Text {
    fn serve(&self, out: &mut Vec<u8>) {
        out.extend_from_slice(format!("serve {SERVICE}\n").as_bytes());
    }

    fn prepare(&self, _out: &mut Vec<u8>) {}

    fn request(&self, _seq: u64, payload: &[u8], out: &mut Vec<u8>) {
        out.extend_from_slice(b"request ");
        out.extend_from_slice(SERVICE.as_bytes());
        out.push(b' ');
        out.extend_from_slice(payload);
        out.push(b'\n');
    }

    fn respond(&self, packet: &[u8], out: &mut Vec<u8>) -> bool {
        // request ID bench p000: payload
        if !packet.starts_with(b"request ") {
            return false;
        }
        let (Some(id), Some(payload)) = (
            packet.split(|b| *b == b' ').nth(1),
            text_after(packet, b": "),
        ) else {
            return false;
        };
        out.extend_from_slice(b"respond ");
        out.extend_from_slice(id);
        out.push(b' ');
        out.extend_from_slice(payload);
        out.push(b'\n');
        true
    }

    fn response_payload<'a>(&self, packet: &'a [u8]) -> Option<&'a [u8]> {
        packet
            .starts_with(b"ok bench: ")
            .then(|| text_after(packet, b": "))
            .flatten()
    }
}

/// JSON, as lines or as frames.
struct Json {
    frames: bool,
}

impl Json {
    fn push(&self, parts: &[&[u8]], out: &mut Vec<u8>) {
        if self.frames {
            let length: usize = parts.iter().map(|p| p.len()).sum();
            out.extend_from_slice(&(length as u32).to_be_bytes());
        }
        for part in parts {
            out.extend_from_slice(part);
        }
        if !self.frames {
            out.push(b'\n');
        }
    }

    /// Strips the length prefix, if any, from `packet`.
    fn object<'a>(&self, packet: &'a [u8]) -> &'a [u8] {
        if self.frames {
            packet.get(4..).unwrap_or_default()
        } else {
            packet
        }
    }
}

impl Protocol for Json {
    fn hello(&self, name: &str, out: &mut Vec<u8>) {
        if name.starts_with('p') {
            self.push(
                &[format!(r#"{{"op":"hello","name":"{name}","echo":false}}"#).as_bytes()],
                out,
            );
        }
    }

    fn subscribe(&self, channels: &[String], out: &mut Vec<u8>) {
        let list = channels.join(r#"",""#);
        self.push(
            &[format!(r#"{{"op":"subscribe","channels":["{list}"]}}"#).as_bytes()],
            out,
        );
    }

    fn barrier(&self, out: &mut Vec<u8>) {
        self.push(&[br#"{"op":"ping","id":"barrier"}"#], out);
    }

    fn is_barrier(&self, packet: &[u8]) -> bool {
        self.object(packet).starts_with(br#"{"re":"barrier","ok""#)
    }

    fn packet_len(&self, unread: &[u8]) -> Option<usize> {
        if !self.frames {
            return line_len(unread);
        }
        let length = 4 + u32::from_be_bytes(*unread.first_chunk::<4>()?) as usize;
        (unread.len() >= length).then_some(length)
    }

    fn publish(&self, channel: &str, payload: &[u8], out: &mut Vec<u8>) {
        let head = format!(r#"{{"op":"publish","channel":"{channel}","data":""#);
        self.push(&[head.as_bytes(), payload, br#""}"#], out);
    }

    fn framing(&self, _channel: &str, _payload_len: usize) -> Framing {
        // The length varies with the digits of `seq`, so fixed framing does not apply.
        if self.frames {
            Framing::Frames
        } else {
            Framing::Lines
        }
    }

    fn payload<'a>(&self, packet: &'a [u8]) -> Option<&'a [u8]> {
        self.object(packet)
            .starts_with(br#"{"event":"message""#)
            .then(|| string_value(packet, br#""data":""#))
            .flatten()
    }

    fn request_reply(&self) -> Option<&dyn RequestReply> {
        Some(self)
    }

    fn durable_publish(&self) -> Option<&dyn DurablePublish> {
        Some(self)
    }
}

impl DurablePublish for Json {
    fn store(&self, _client: usize, channel: &str, payload: &[u8], out: &mut Vec<u8>) {
        let head = format!(r#"{{"op":"publish","id":1,"channel":"{channel}","data":""#);
        self.push(&[head.as_bytes(), payload, br#""}"#], out);
    }

    fn is_stored(&self, packet: &[u8]) -> bool {
        self.object(packet)
            .starts_with(br#"{"re":1,"ok":{"origin""#)
    }
}

impl RequestReply for Json {
    fn serve(&self, out: &mut Vec<u8>) {
        self.push(
            &[format!(r#"{{"op":"serve","service":"{SERVICE}"}}"#).as_bytes()],
            out,
        );
    }

    fn prepare(&self, _out: &mut Vec<u8>) {}

    fn request(&self, seq: u64, payload: &[u8], out: &mut Vec<u8>) {
        let head = format!(r#"{{"op":"request","id":{seq},"service":"{SERVICE}","data":""#);
        self.push(&[head.as_bytes(), payload, br#""}"#], out);
    }

    fn respond(&self, packet: &[u8], out: &mut Vec<u8>) -> bool {
        let (Some(id), Some(payload)) = (
            string_value(packet, br#""request_id":""#),
            string_value(packet, br#""data":""#),
        ) else {
            return false;
        };
        self.push(
            &[
                br#"{"op":"respond","request_id":""#,
                id,
                br#"","data":""#,
                payload,
                br#""}"#,
            ],
            out,
        );
        true
    }

    fn response_payload<'a>(&self, packet: &'a [u8]) -> Option<&'a [u8]> {
        self.object(packet)
            .starts_with(br#"{"re":"#)
            .then(|| string_value(packet, br#""data":""#))
            .flatten()
    }
}

/// Returns the rest of `line` after `marker`, without the line feed.
fn text_after<'a>(line: &'a [u8], marker: &[u8]) -> Option<&'a [u8]> {
    line.strip_suffix(b"\n")?
        .get(memmem::find(line, marker)? + marker.len()..)
}

/// Returns the JSON string that follows `key`. The generator's strings contain no escapes.
fn string_value<'a>(object: &'a [u8], key: &[u8]) -> Option<&'a [u8]> {
    let value = object.get(memmem::find(object, key)? + key.len()..)?;
    value.get(..memchr::memchr(b'"', value)?)
}
