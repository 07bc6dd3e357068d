//! What the generator knows of each server: how to start it, and the bytes that its protocol has
//! for the few things a benchmark does. A protocol is pure: it appends bytes and looks at bytes, and
//! never touches a socket or a process. Called by the works; a new peer is one file and one row.

mod http;
mod hubbub;
mod kernel;
mod mosquitto;
mod nats;
mod redis;

use crate::count::Framing;
use std::ops::Range;
use std::path::Path;
use std::process::Command;

/// What the relay looks for.
pub use kernel::BARRIER as KERNEL_BARRIER;

/// One server, as one protocol speaks to it.
pub struct Peer {
    /// What `--peers` and the JSON output call it.
    pub key: &'static str,
    /// What the table calls it.
    pub title: &'static str,
    /// Its part in the ratios.
    pub role: Role,
    /// The program, looked up in `PATH`; what to do where it is missing.
    pub program: &'static str,
    /// How to get it.
    pub install: &'static str,
    /// The arguments that print the version.
    pub version: &'static [&'static str],
    /// Completes the command.
    pub configure: fn(&mut Command, &Launch<'_>) -> std::io::Result<()>,
    /// The works that it can do.
    pub features: &'static [Feature],
    /// The oldest version that can do them.
    pub min_version: [u32; 2],
    /// Its protocol.
    pub protocol: &'static dyn Protocol,
}

/// What a work needs of a server.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Feature {
    /// It passes messages on.
    PubSub,
    /// It does so with payloads that are not UTF-8.
    Binary,
    /// Two of its servers do so as one.
    Cluster,
    /// It answers a publish when the message is stored.
    Durable,
    /// It delivers to persistent sessions, which acknowledge each message.
    Sessions,
    /// It stores messages in PostgreSQL, with a synchronous replica.
    Postgres,
    /// It passes messages on over TLS.
    Tls,
    /// It passes messages on as streams over HTTP.
    Http,
}

/// Where one server is to live.
pub struct Launch<'a> {
    /// Empty, and its own.
    pub dir: &'a Path,
    /// A free port, for clients.
    pub port: u16,
    /// The file with its certificate and key, where clients speak TLS.
    pub certificate: Option<&'a Path>,
    /// Where it is one of two that behave as one.
    pub pair: Option<Pair<'a>>,
}

/// What one of two servers knows of the other.
#[derive(Clone, Copy)]
pub struct Pair<'a> {
    /// A folder of both.
    pub shared: &'a Path,
    /// Its name.
    pub name: &'a str,
    /// A free port, for the other server.
    pub port: u16,
    /// The other's port for this one, once it runs.
    pub other_port: Option<u16>,
}

/// A server's part in the ratios.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Role {
    /// What is being judged.
    Hub,
    /// What it is judged against.
    Competitor,
    /// What the kernel allows.
    Kernel,
    /// Another build of the hub, to see what a change costs.
    Baseline,
    /// It promises less, and is only shown.
    WeakerDurability,
}

/// All of them, in the order of the table.
pub const PEERS: &[Peer] = &[
    hubbub::TEXT_PEER,
    hubbub::JSON_PEER,
    hubbub::FRAME_PEER,
    hubbub::MQTT_PEER,
    hubbub::NATS_PEER,
    nats::PEER,
    nats::TLS_PEER,
    redis::PEER,
    mosquitto::PEER,
    kernel::PEER,
    hubbub::POSTGRES_PEER,
    nats::SYNCED_PEER,
    redis::SYNCED_PEER,
    nats::LAZY_SYNC_PEER,
    redis::LAZY_SYNC_PEER,
    http::HUB_SSE,
    http::HUB_WEBSOCKET,
    http::NCHAN_SSE,
    http::NCHAN_WEBSOCKET,
    nats::WEBSOCKET_PEER,
];

/// The hub as another build has it, beside those of [`PEERS`].
pub const BASELINES: &[Peer] = &[
    Peer { key: "before-text", title: "before, text", role: Role::Baseline, ..hubbub::TEXT_PEER },
    Peer { key: "before-json", title: "before, JSON", role: Role::Baseline, ..hubbub::JSON_PEER },
    Peer { key: "before-frame", title: "before, frames", role: Role::Baseline, ..hubbub::FRAME_PEER },
    Peer { key: "before-mqtt", title: "before, MQTT", role: Role::Baseline, ..hubbub::MQTT_PEER },
    Peer { key: "before-postgres", title: "before, PostgreSQL", role: Role::Baseline, ..hubbub::POSTGRES_PEER },
    Peer { key: "before-sse", title: "before, SSE", role: Role::Baseline, ..http::HUB_SSE },
    Peer { key: "before-ws", title: "before, WebSocket", role: Role::Baseline, ..http::HUB_WEBSOCKET },
];

/// The bytes of one protocol. A unit is what the server sends as one piece: a message or a reply.
pub trait Protocol {
    /// What has to be answered before a connection may say anything else.
    fn handshake(&self, _name: &str, _out: &mut Vec<u8>) {}

    /// What a connection says first. Names are four bytes.
    fn hello(&self, name: &str, out: &mut Vec<u8>);

    /// Subscribes to literal channels.
    fn subscribe(&self, channels: &[String], out: &mut Vec<u8>);

    /// Subscribes to wildcards that match nothing of what is published: one for each number.
    fn subscribe_wildcards(&self, numbers: Range<usize>, out: &mut Vec<u8>) {
        self.subscribe(&numbers.map(|n| format!("w.{n:06}.*")).collect::<Vec<_>>(), out);
    }

    /// Asks for a unit that the server sends when it is done with everything said before.
    fn barrier(&self, out: &mut Vec<u8>);

    /// Whether a unit is the answer to [`Protocol::barrier`].
    fn is_barrier(&self, unit: &[u8]) -> bool;

    /// Bytes of the first unit of what is unread; `None` while it is not whole.
    fn unit_len(&self, unread: &[u8]) -> Option<usize>;

    /// Publishes a payload of printable ASCII, or any bytes with [`Feature::Binary`].
    fn publish(&self, channel: &str, payload: &[u8], out: &mut Vec<u8>);

    /// How messages of this size follow each other on a subscriber's connection.
    fn framing(&self, channel: &str, payload: usize) -> Framing;

    /// The payload of a message; `None` for any other unit.
    fn payload<'a>(&self, unit: &'a [u8]) -> Option<&'a [u8]>;

    /// Whether a publish is answered with a line of its own that has to be read.
    fn acks_publish(&self) -> bool {
        false
    }

    /// Requests and replies, where the protocol has them.
    fn request_reply(&self) -> Option<&dyn RequestReply> {
        None
    }

    /// Publishes that are answered when the message is stored, where the protocol has them.
    fn durable_publish(&self) -> Option<&dyn DurablePublish> {
        None
    }

    /// Persistent sessions, where the protocol has them.
    fn persistent_session(&self) -> Option<&dyn PersistentSession> {
        None
    }
}

/// The bytes of requests and replies.
pub trait RequestReply {
    /// Offers the service.
    fn serve(&self, out: &mut Vec<u8>);

    /// What a caller says once, before its first request.
    fn prepare(&self, out: &mut Vec<u8>);

    /// Asks the service.
    fn request(&self, seq: u64, payload: &[u8], out: &mut Vec<u8>);

    /// Answers a request with its own payload; whether the unit was one.
    fn respond(&self, unit: &[u8], out: &mut Vec<u8>) -> bool;

    /// The payload of an answer; `None` for any other unit.
    fn response_payload<'a>(&self, unit: &'a [u8]) -> Option<&'a [u8]>;
}

/// The bytes of publishes that are answered when the message is stored. A client has one open at a time.
pub trait DurablePublish {
    /// What has to be said once to a fresh server, by its client 0, and is answered like a publish.
    fn create(&self, _out: &mut Vec<u8>) {}

    /// What each client says before it publishes.
    fn prepare(&self, _client: usize, _out: &mut Vec<u8>) {}

    /// Publishes, and asks for an acknowledgement.
    fn store(&self, client: usize, channel: &str, payload: &[u8], out: &mut Vec<u8>);

    /// Whether a unit says that the message is stored.
    fn is_stored(&self, unit: &[u8]) -> bool;
}

/// The bytes of a persistent session. Its connection has the name [`SESSION_NAME`].
pub trait PersistentSession: DurablePublish {
    /// Subscribes to all channels that start with `prefix`, with acknowledgement.
    fn subscribe_prefix(&self, prefix: &str, out: &mut Vec<u8>);

    /// Acknowledges a delivery. Returns false for any other unit.
    fn acknowledge(&self, unit: &[u8], out: &mut Vec<u8>) -> bool;
}

/// The name of the client with a persistent session.
pub const SESSION_NAME: &str = "sess";

/// What the names of channels start with whose messages are stored.
pub const DURABLE_PREFIX: &str = "stored.";

/// The service of the request row.
pub const SERVICE: &str = "bench";

/// A line with its line end.
fn line_len(unread: &[u8]) -> Option<usize> {
    memchr::memchr(b'\n', unread).map(|at| at + 1)
}

/// The number that some ASCII digits are.
fn parse_number(digits: &[u8]) -> Option<usize> {
    std::str::from_utf8(digits).ok()?.parse().ok()
}
