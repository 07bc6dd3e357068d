//! HTTP publishing and streaming, and the configurations of the hub and of Nchan that use it.
//!
//! All servers accept publishes as `POST /CHANNEL`, and stream server-sent events or WebSocket
//! frames. The hub has the same paths as ntfy, and nginx is configured with them.

use super::{DurablePublish, Feature, Launch, Peer, Protocol, Role, hubbub};
use crate::count::Framing;
use memchr::{memchr2, memmem};
use std::io;
use std::process::Command;

pub(super) const NTFY_SSE: Http = Http {
    stream: "sse",
    payload_prefix: br#""message":""#,
    awaits_open_event: false,
};

pub(super) const NTFY_WEBSOCKET: Http = Http {
    stream: "ws",
    awaits_open_event: true,
    ..NTFY_SSE
};

pub(super) const HUB_SSE: Peer = Peer {
    key: "hubbub-sse",
    title: "Hubbub, HTTP",
    features: &[Feature::Http],
    protocol: &NTFY_SSE,
    ..hubbub::TEXT_PEER
};

pub(super) const HUB_SSE_NO_HISTORY: Peer = Peer {
    key: "hubbub-sse-no-history",
    title: "Hubbub, HTTP, no history",
    role: Role::HubWithoutHistory,
    configure: |command, launch| (HUB_SSE.configure)(command.arg(hubbub::NO_HISTORY), launch),
    ..HUB_SSE
};

pub(super) const HUB_WEBSOCKET: Peer = Peer {
    key: "hubbub-ws",
    title: "Hubbub, WebSocket",
    protocol: &NTFY_WEBSOCKET,
    ..HUB_SSE
};

pub(super) const HUB_NATIVE_WEBSOCKET: Peer = Peer {
    key: "hubbub-native-ws",
    title: "Hubbub, JSON over WebSocket",
    protocol: &WebSocket,
    ..HUB_SSE
};

pub(super) const NCHAN_SSE: Peer = Peer {
    key: "nchan-sse",
    title: "Nchan, in memory",
    role: Role::Competitor,
    program: "nginx",
    install: "apt install libnginx-mod-nchan",
    version: &["-v"],
    configure: configure_nchan,
    features: &[Feature::Http],
    min_version: [0, 0],
    protocol: &Http {
        stream: "sse",
        payload_prefix: b"data: ",
        awaits_open_event: false,
    },
};

pub(super) const NCHAN_WEBSOCKET: Peer = Peer {
    key: "nchan-ws",
    title: "Nchan, WebSocket",
    protocol: &Http {
        stream: "ws",
        payload_prefix: b"",
        awaits_open_event: false,
    },
    ..NCHAN_SSE
};

/// The part of a server-sent events request that follows the path.
const SSE_REQUEST: &str = " HTTP/1.1\r\nHost: localhost\r\nAccept: text/event-stream\r\n\r\n";

/// The part of a WebSocket upgrade request that follows the path.
pub const UPGRADE: &str = " HTTP/1.1\r\nHost: localhost\r\n\
    Upgrade: websocket\r\nConnection: Upgrade\r\n\
    Sec-WebSocket-Version: 13\r\nSec-WebSocket-Key: dGhlIHNhbXBsZSBub25jZQ==\r\n\r\n";

/// Configures nginx with one worker, because servers get one core. The access log is off, because
/// the hub does not log requests in this benchmark either.
///
/// The message buffer must hold all messages in flight, or slow subscribers would miss some.
fn configure_nchan(command: &mut Command, launch: &Launch<'_>) -> io::Result<()> {
    let Launch { dir, port, .. } = launch;
    let config = dir.join("nginx.conf");
    let location = |path, directive| {
        format!(
            "  location ~ ^/(\\w+){path}$ {{ {directive}; nchan_channel_id $1; \
             nchan_message_buffer_length 1000; }}\n"
        )
    };
    let text = format!(
        "load_module /usr/lib/nginx/modules/ngx_nchan_module.so;\ndaemon off;\nmaster_process \
         off;\nworker_processes 1;\nworker_rlimit_nofile 20000;\npid {dir:?}/pid;\nevents {{ \
         worker_connections 12000; multi_accept on; }}\nhttp {{\n access_log off;\n \
         keepalive_requests 1000000000;\n client_body_temp_path {dir:?}/body;\n \
         nchan_shared_memory_size 1G;\n server {{\n  listen 127.0.0.1:{port} \
         backlog=4096;\n{}{}{} }}\n}}\n",
        location("/sse", "nchan_subscriber eventsource"),
        location("/ws", "nchan_subscriber websocket"),
        location("", "nchan_publisher"),
    );
    std::fs::write(&config, text.replace('"', ""))?;
    command
        .arg("-c")
        .arg(config)
        .arg("-e")
        .arg(dir.join("error"));
    Ok(())
}

/// The hub's WebSocket streams. Publishers use the native protocol over a WebSocket, for parity
/// with nats-server.
struct WebSocket;

impl Protocol for WebSocket {
    fn handshake(&self, name: &str, out: &mut Vec<u8>) {
        // Only publishers have names that start with `p`.
        if name.starts_with('p') {
            out.extend_from_slice(format!("GET /v1/connect{UPGRADE}").as_bytes());
        }
    }

    fn hello(&self, _name: &str, _out: &mut Vec<u8>) {}

    fn subscribe(&self, channels: &[String], out: &mut Vec<u8>) {
        NTFY_WEBSOCKET.subscribe(channels, out);
    }

    fn barrier(&self, out: &mut Vec<u8>) {
        // A barrier is a request whose response confirms the client's setup. A subscriber needs no
        // extra request, because its stream begins with an `open` event.
        if out.is_empty() {
            push_frame(&[br#"{"op":"ping","id":"barrier"}"#], out);
        }
    }

    fn is_barrier(&self, packet: &[u8]) -> bool {
        [&br#""event":"open""#[..], br#"{"re":"barrier","ok""#]
            .iter()
            .any(|needle| memmem::find(packet, needle).is_some())
    }

    fn packet_len(&self, unread: &[u8]) -> Option<usize> {
        NTFY_WEBSOCKET.packet_len(unread)
    }

    fn publish(&self, channel: &str, payload: &[u8], out: &mut Vec<u8>) {
        let head = format!(r#"{{"op":"publish","channel":"{channel}","data":""#);
        push_frame(&[head.as_bytes(), payload, br#""}"#], out);
    }

    fn framing(&self, _channel: &str, _payload_len: usize) -> Framing {
        Framing::Packets
    }

    fn payload<'a>(&self, packet: &'a [u8]) -> Option<&'a [u8]> {
        NTFY_WEBSOCKET.payload(packet)
    }
}

/// Appends a client's WebSocket frame. The mask is zero, so that the sequence number in the payload
/// can be updated in place.
pub fn push_frame(parts: &[&[u8]], out: &mut Vec<u8>) {
    let length: usize = parts.iter().map(|part| part.len()).sum();
    out.extend_from_slice(&[0x81, 0x80 | 126]);
    out.extend_from_slice(&(length as u16).to_be_bytes());
    out.extend_from_slice(&[0; 4]);
    for part in parts {
        out.extend_from_slice(part);
    }
}

pub(super) struct Http {
    /// The last segment of a stream's path.
    stream: &'static str,
    /// The bytes that precede the payload in a message.
    payload_prefix: &'static [u8],
    /// Whether only the `open` event confirms a subscription. ntfy completes the WebSocket
    /// handshake before it subscribes the client.
    awaits_open_event: bool,
}

impl Protocol for Http {
    fn hello(&self, _name: &str, _out: &mut Vec<u8>) {}

    fn subscribe(&self, channels: &[String], out: &mut Vec<u8>) {
        let end = if self.stream == "ws" {
            UPGRADE
        } else {
            SSE_REQUEST
        };
        out.extend_from_slice(
            format!("GET /{}/{}{end}", channels.join(","), self.stream).as_bytes(),
        );
    }

    /// For a subscriber, the response to its stream request already confirms the setup. A publisher
    /// has sent nothing yet, so it requests a nonexistent page and waits for the 404.
    fn barrier(&self, out: &mut Vec<u8>) {
        if out.is_empty() {
            out.extend_from_slice(b"GET /no/such/page HTTP/1.1\r\nHost: localhost\r\n\r\n");
        }
    }

    fn is_barrier(&self, packet: &[u8]) -> bool {
        let contains = |needle: &[u8]| memmem::find(packet, needle).is_some();
        let is_subscribed = if self.awaits_open_event {
            contains(br#""event":"open""#)
        } else {
            packet.starts_with(b"HTTP/1.1 101")
                || is_response(packet) && contains(b"text/event-stream")
        };
        is_subscribed || packet.starts_with(b"HTTP/1.1 404")
    }

    fn packet_len(&self, unread: &[u8]) -> Option<usize> {
        if is_response(unread) {
            message_len(unread)
        } else if self.stream == "ws" {
            frame_len(unread)
        } else {
            memmem::find(unread, b"\n\n").map(|at| at + 2)
        }
    }

    fn publish(&self, channel: &str, payload: &[u8], out: &mut Vec<u8>) {
        let length = payload.len();
        let head = format!(
            "POST /{channel} HTTP/1.1\r\nHost: localhost\r\nContent-Length: {length}\r\n\r\n"
        );
        out.extend_from_slice(head.as_bytes());
        out.extend_from_slice(payload);
    }

    fn framing(&self, _channel: &str, _payload_len: usize) -> Framing {
        Framing::Packets
    }

    fn payload<'a>(&self, packet: &'a [u8]) -> Option<&'a [u8]> {
        if is_response(packet) {
            return None;
        }
        let message = &packet[if self.stream == "ws" {
            frame_head(packet)?.0
        } else {
            0
        }..];
        let payload =
            &message[memmem::find(message, self.payload_prefix)? + self.payload_prefix.len()..];
        Some(&payload[..memchr2(b'"', b'\n', payload).unwrap_or(payload.len())])
    }

    fn acks_publish(&self) -> bool {
        true
    }

    fn durable_publish(&self) -> Option<&dyn DurablePublish> {
        Some(self)
    }
}

impl DurablePublish for Http {
    fn store(&self, _client: usize, channel: &str, payload: &[u8], out: &mut Vec<u8>) {
        self.publish(channel, payload, out);
    }

    fn is_stored(&self, packet: &[u8]) -> bool {
        packet.starts_with(b"HTTP/1.1 200")
    }
}

/// Returns `true` if `packet` is an HTTP response, as opposed to a frame or an event.
pub(super) fn is_response(packet: &[u8]) -> bool {
    packet.starts_with(b"HTTP/")
}

/// Returns the length of the HTTP request or response in `unread`, or `None` if it is incomplete.
pub fn message_len(unread: &[u8]) -> Option<usize> {
    let head = memmem::find(unread, b"\r\n\r\n")? + 4;
    let name = b"Content-Length: ";
    // The hub's webhooks have lowercase header names.
    let at = memmem::find(&unread[..head], name)
        .or_else(|| memmem::find(&unread[..head], b"content-length: "));
    let body = at.map_or(Some(0), |at| {
        let digits = unread[at + name.len()..]
            .split(|byte| *byte == b'\r')
            .next()?;
        super::parse_number(digits)
    })?;
    (unread.len() >= head + body).then_some(head + body)
}

/// Returns the header length and the payload length of a server's WebSocket frame.
pub fn frame_head(unread: &[u8]) -> Option<(usize, usize)> {
    match *unread {
        [_, 126, a, b, ..] => Some((4, u16::from_be_bytes([a, b]).into())),
        [_, 127, ref rest @ ..] => Some((10, u64::from_be_bytes(*rest.first_chunk()?) as usize)),
        [_, length, ..] if length < 126 => Some((2, length.into())),
        _ => None,
    }
}

pub fn frame_len(unread: &[u8]) -> Option<usize> {
    let (start, length) = frame_head(unread)?;
    (unread.len() >= start + length).then_some(start + length)
}
