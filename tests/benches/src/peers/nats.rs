//! How the benchmark starts nats-server and uses the NATS protocol: plain, with TLS, with
//! JetStream, and over a WebSocket.

use super::http::{UPGRADE, frame_head, is_response, message_len, push_frame};
use super::{
    DURABLE_PREFIX, DurablePublish, Feature, Launch, Peer, Protocol, RequestReply, Role, SERVICE,
    line_len, parse_number,
};
use crate::count::Framing;
use memchr::memmem;
use std::fs::OpenOptions;
use std::io::{self, Write};
use std::process::Command;

pub(super) const PEER: Peer = Peer {
    key: "nats",
    title: "nats-server",
    role: Role::Competitor,
    program: "nats-server",
    install: "apt install nats-server",
    version: &["--version"],
    configure,
    features: &[Feature::PubSub, Feature::Binary, Feature::Cluster],
    min_version: [0, 0],
    protocol: &Nats,
};

pub(super) const TLS_PEER: Peer = Peer {
    key: "nats-tls",
    install: "handshake_first requires nats-server 2.10",
    features: &[Feature::Tls],
    min_version: [2, 10],
    ..PEER
};

pub(super) const SYNCED_PEER: Peer = Peer {
    key: "jetstream",
    title: "JetStream, sync_interval: always",
    install: "sync_interval requires nats-server 2.10",
    configure: |command, launch| configure_jetstream(command, launch, "sync_interval: always"),
    features: &[Feature::Durable],
    min_version: [2, 10],
    ..PEER
};

pub(super) const LAZY_SYNC_PEER: Peer = Peer {
    key: "jetstream-later",
    title: "JetStream, deferred sync",
    role: Role::WeakerDurability,
    configure: |command, launch| configure_jetstream(command, launch, ""),
    features: &[Feature::Durable],
    ..PEER
};

pub(super) const WEBSOCKET_PEER: Peer = Peer {
    key: "nats-ws",
    title: "nats-server, WebSocket",
    configure: |command, Launch { dir, port, .. }| {
        let config = dir.join("nats.conf");
        let socket = format!("port: {port}\n no_tls: true");
        std::fs::write(
            &config,
            format!("listen: 127.0.0.1:-1\n{LIMITS}websocket {{\n {socket}\n}}\n"),
        )?;
        command.arg("-c").arg(config);
        Ok(())
    },
    features: &[Feature::Http],
    protocol: &WebSocket,
    ..PEER
};

/// Limits high enough that a slow client is never disconnected. The load generator bounds the data
/// in flight.
const LIMITS: &str = "max_pending: 1GB\nwrite_deadline: \"60s\"\nmax_connections: 200000\n";

fn configure(command: &mut Command, launch: &Launch<'_>) -> io::Result<()> {
    let Launch {
        dir,
        port,
        certificate,
        pair,
    } = launch;
    let config = dir.join("nats.conf");
    let mut text = format!("listen: 127.0.0.1:{port}\n{LIMITS}");
    if let Some(file) = certificate {
        text += &format!(
            "tls {{\n cert_file: {file:?}\n key_file: {file:?}\n handshake_first: true\n}}\n"
        );
    }
    std::fs::write(&config, text)?;
    command.arg("-c").arg(config);
    if let Some(pair) = pair {
        command.args([
            "-cluster",
            &format!("nats://127.0.0.1:{}", pair.port),
            "-cluster_name",
            "bench",
        ]);
        if let Some(other) = pair.other_port {
            command.args(["-routes", &format!("nats://127.0.0.1:{other}")]);
        }
    }
    Ok(())
}

fn configure_jetstream(command: &mut Command, launch: &Launch<'_>, sync: &str) -> io::Result<()> {
    configure(command, launch)?;
    let mut config = OpenOptions::new()
        .append(true)
        .open(launch.dir.join("nats.conf"))?;
    writeln!(
        config,
        "jetstream {{\n store_dir: {:?}\n {sync}\n}}",
        launch.dir.join("data")
    )
}

struct Nats;

impl Protocol for Nats {
    fn hello(&self, name: &str, out: &mut Vec<u8>) {
        let text =
            format!("CONNECT {{\"verbose\":false,\"pedantic\":false,\"name\":\"{name}\"}}\r\n");
        out.extend_from_slice(text.as_bytes());
    }

    fn subscribe(&self, channels: &[String], out: &mut Vec<u8>) {
        for (sid, channel) in channels.iter().enumerate() {
            out.extend_from_slice(format!("SUB {channel} {sid}\r\n").as_bytes());
        }
    }

    fn barrier(&self, out: &mut Vec<u8>) {
        out.extend_from_slice(b"PING\r\n");
    }

    fn is_barrier(&self, packet: &[u8]) -> bool {
        packet == b"PONG\r\n"
    }

    fn packet_len(&self, unread: &[u8]) -> Option<usize> {
        let head = line_len(unread)?;
        if !unread.starts_with(b"MSG ") {
            return Some(head);
        }
        let length = head + parse_number(unread[..head - 2].rsplit(|b| *b == b' ').next()?)? + 2;
        (unread.len() >= length).then_some(length)
    }

    fn publish(&self, channel: &str, payload: &[u8], out: &mut Vec<u8>) {
        publish(channel, payload, out);
    }

    fn framing(&self, _channel: &str, _payload_len: usize) -> Framing {
        // The server interleaves a PING two seconds after the client connects.
        Framing::Packets
    }

    fn payload<'a>(&self, packet: &'a [u8]) -> Option<&'a [u8]> {
        if !packet.starts_with(b"MSG ") {
            return None;
        }
        packet.get(line_len(packet)?..packet.len() - 2)
    }

    fn request_reply(&self) -> Option<&dyn RequestReply> {
        Some(self)
    }

    fn durable_publish(&self) -> Option<&dyn DurablePublish> {
        Some(self)
    }
}

/// NATS over a WebSocket. A frame may contain several messages, so each frame header is parsed as a
/// separate packet.
struct WebSocket;

impl Protocol for WebSocket {
    fn handshake(&self, _name: &str, out: &mut Vec<u8>) {
        out.extend_from_slice(format!("GET /{UPGRADE}").as_bytes());
    }

    fn hello(&self, name: &str, out: &mut Vec<u8>) {
        in_frame(out, |out| Nats.hello(name, out));
    }

    fn subscribe(&self, channels: &[String], out: &mut Vec<u8>) {
        in_frame(out, |out| Nats.subscribe(channels, out));
    }

    fn barrier(&self, out: &mut Vec<u8>) {
        in_frame(out, |out| Nats.barrier(out));
    }

    fn is_barrier(&self, packet: &[u8]) -> bool {
        Nats.is_barrier(packet)
    }

    fn packet_len(&self, unread: &[u8]) -> Option<usize> {
        match unread.first()? {
            // A frame header starts with a non-ASCII byte.
            0x80.. => frame_head(unread).map(|(start, _)| start),
            _ if is_response(unread) => message_len(unread),
            _ => Nats.packet_len(unread),
        }
    }

    fn publish(&self, channel: &str, payload: &[u8], out: &mut Vec<u8>) {
        in_frame(out, |out| Nats.publish(channel, payload, out));
    }

    fn framing(&self, channel: &str, payload_len: usize) -> Framing {
        Nats.framing(channel, payload_len)
    }

    fn payload<'a>(&self, packet: &'a [u8]) -> Option<&'a [u8]> {
        Nats.payload(packet)
    }
}

fn in_frame(out: &mut Vec<u8>, write: impl FnOnce(&mut Vec<u8>)) {
    let mut payload = Vec::new();
    write(&mut payload);
    push_frame(&[&payload], out);
}

impl DurablePublish for Nats {
    fn create(&self, out: &mut Vec<u8>) {
        let stream =
            format!(r#"{{"name":"bench","subjects":["{DURABLE_PREFIX}>"],"storage":"file"}}"#);
        publish(
            "$JS.API.STREAM.CREATE.bench _INBOX.bench.0",
            stream.as_bytes(),
            out,
        );
    }

    fn prepare(&self, client: usize, out: &mut Vec<u8>) {
        self.subscribe(&[format!("_INBOX.bench.{client}")], out);
    }

    fn store(&self, client: usize, channel: &str, payload: &[u8], out: &mut Vec<u8>) {
        publish(&format!("{channel} _INBOX.bench.{client}"), payload, out);
    }

    fn is_stored(&self, packet: &[u8]) -> bool {
        self.payload(packet)
            .is_some_and(|ack| memmem::find(ack, br#""error":"#).is_none())
    }
}

impl RequestReply for Nats {
    fn serve(&self, out: &mut Vec<u8>) {
        self.subscribe(&[SERVICE.to_owned()], out);
    }

    fn prepare(&self, out: &mut Vec<u8>) {
        self.subscribe(&["_INBOX.bench.*".to_owned()], out);
    }

    fn request(&self, seq: u64, payload: &[u8], out: &mut Vec<u8>) {
        let head = format!("PUB {SERVICE} _INBOX.bench.{seq} {}\r\n", payload.len());
        out.extend_from_slice(head.as_bytes());
        out.extend_from_slice(payload);
        out.extend_from_slice(b"\r\n");
    }

    fn respond(&self, packet: &[u8], out: &mut Vec<u8>) -> bool {
        let Some(payload) = self.payload(packet) else {
            return false;
        };
        let mut words = packet[..packet.len() - payload.len()].split(|b| *b == b' ');
        let Some(inbox) = words.nth(3).and_then(|w| std::str::from_utf8(w).ok()) else {
            return false;
        };
        publish(inbox, payload, out);
        true
    }

    fn response_payload<'a>(&self, packet: &'a [u8]) -> Option<&'a [u8]> {
        self.payload(packet)
    }
}

fn publish(subject: &str, payload: &[u8], out: &mut Vec<u8>) {
    out.extend_from_slice(b"PUB ");
    out.extend_from_slice(subject.as_bytes());
    out.extend_from_slice(format!(" {}\r\n", payload.len()).as_bytes());
    out.extend_from_slice(payload);
    out.extend_from_slice(b"\r\n");
}
