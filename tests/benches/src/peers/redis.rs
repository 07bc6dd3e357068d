//! How the benchmark starts redis-server and uses its protocol, RESP2.
//!
//! Redis pub/sub has no request/reply, and the durable scenarios use Redis streams.

use super::{DurablePublish, Feature, Launch, Peer, Protocol, Role, line_len, parse_number};
use crate::count::Framing;
use std::io;
use std::ops::Range;
use std::process::Command;

pub(super) const PEER: Peer = Peer {
    key: "redis",
    title: "Redis",
    role: Role::Competitor,
    program: "redis-server",
    install: "apt install redis-server",
    version: &["--version"],
    configure,
    features: &[Feature::PubSub],
    min_version: [0, 0],
    protocol: &Redis,
};

pub(super) const SYNCED_PEER: Peer = Peer {
    key: "redis-always",
    title: "Redis, appendfsync always",
    configure: |command, launch| configure_aof(command, launch, "always"),
    features: &[Feature::Durable],
    ..PEER
};

pub(super) const LAZY_SYNC_PEER: Peer = Peer {
    key: "redis-later",
    title: "Redis, deferred sync",
    role: Role::WeakerDurability,
    configure: |command, launch| configure_aof(command, launch, "everysec"),
    features: &[Feature::Durable],
    ..PEER
};

/// Disables persistence and the output buffer limit, and enlarges the backlog for connection
/// bursts.
fn configure(command: &mut Command, &Launch { dir, port, .. }: &Launch<'_>) -> io::Result<()> {
    command.args([
        "--bind",
        "127.0.0.1",
        "--port",
        &port.to_string(),
        "--save",
        "",
        "--appendonly",
        "no",
    ]);
    command.args(["--maxclients", "200000", "--tcp-backlog", "4096"]);
    command
        .args(["--client-output-buffer-limit", "pubsub 0 0 0"])
        .arg("--dir")
        .arg(dir);
    Ok(())
}

fn configure_aof(command: &mut Command, launch: &Launch<'_>, sync: &str) -> io::Result<()> {
    configure(command, launch)?;
    command.args(["--appendonly", "yes", "--appendfsync", sync]);
    // Rewriting the log would compress the payloads, and fail the check of the files' size.
    command.args(["--rdbcompression", "no"]);
    Ok(())
}

struct Redis;

impl Protocol for Redis {
    fn hello(&self, _name: &str, _out: &mut Vec<u8>) {}

    fn subscribe(&self, channels: &[String], out: &mut Vec<u8>) {
        subscribe(b"SUBSCRIBE", channels, out);
    }

    fn subscribe_wildcards(&self, numbers: Range<usize>, out: &mut Vec<u8>) {
        subscribe(
            b"PSUBSCRIBE",
            &numbers.map(|n| format!("w.{n:06}.*")).collect::<Vec<_>>(),
            out,
        );
    }

    fn barrier(&self, out: &mut Vec<u8>) {
        out.extend_from_slice(b"*2\r\n$4\r\nPING\r\n$7\r\nbarrier\r\n");
    }

    fn is_barrier(&self, packet: &[u8]) -> bool {
        // The reply is an array on a subscribed connection, and a bulk string otherwise.
        packet == b"$7\r\nbarrier\r\n" || packet == b"*2\r\n$4\r\npong\r\n$7\r\nbarrier\r\n"
    }

    fn packet_len(&self, unread: &[u8]) -> Option<usize> {
        let head = line_len(unread)?;
        let count = || parse_number(unread.get(1..head - 2)?);
        match unread[0] {
            b'$' => {
                let length = head + count()? + 2;
                (unread.len() >= length).then_some(length)
            }
            b'*' => {
                let mut offset = head;
                for _ in 0..count()? {
                    offset += self.packet_len(&unread[offset..])?;
                }
                Some(offset)
            }
            _ => Some(head),
        }
    }

    fn publish(&self, channel: &str, payload: &[u8], out: &mut Vec<u8>) {
        out.extend_from_slice(b"*3\r\n$7\r\nPUBLISH\r\n");
        push_bulk(channel.as_bytes(), out);
        push_bulk(payload, out);
    }

    fn framing(&self, channel: &str, payload_len: usize) -> Framing {
        let mut message = Vec::new();
        push_message(channel, &vec![b'x'; payload_len], &mut message);
        Framing::Fixed(message.len())
    }

    fn payload<'a>(&self, packet: &'a [u8]) -> Option<&'a [u8]> {
        let rest = packet.strip_prefix(b"*3\r\n$7\r\nmessage\r\n")?;
        let rest = rest.get(self.packet_len(rest)?..)?;
        rest.get(line_len(rest)?..rest.len() - 2)
    }

    fn acks_publish(&self) -> bool {
        true
    }

    fn durable_publish(&self) -> Option<&dyn DurablePublish> {
        Some(self)
    }
}

impl DurablePublish for Redis {
    fn store(&self, _client: usize, channel: &str, payload: &[u8], out: &mut Vec<u8>) {
        out.extend_from_slice(b"*5\r\n$4\r\nXADD\r\n");
        for part in [channel.as_bytes(), b"*", b"data", payload] {
            push_bulk(part, out);
        }
    }

    fn is_stored(&self, packet: &[u8]) -> bool {
        // XADD replies with the entry's ID.
        packet.starts_with(b"$")
            && memchr::memchr(b'-', packet).is_some_and(|dash| packet[dash - 1].is_ascii_digit())
    }
}

fn subscribe(command: &[u8], names: &[String], out: &mut Vec<u8>) {
    out.extend_from_slice(format!("*{}\r\n", names.len() + 1).as_bytes());
    push_bulk(command, out);
    for name in names {
        push_bulk(name.as_bytes(), out);
    }
}

fn push_bulk(bytes: &[u8], out: &mut Vec<u8>) {
    out.extend_from_slice(format!("${}\r\n", bytes.len()).as_bytes());
    out.extend_from_slice(bytes);
    out.extend_from_slice(b"\r\n");
}

fn push_message(channel: &str, payload: &[u8], out: &mut Vec<u8>) {
    out.extend_from_slice(b"*3\r\n$7\r\nmessage\r\n");
    push_bulk(channel.as_bytes(), out);
    push_bulk(payload, out);
}
