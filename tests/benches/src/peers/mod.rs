//! The servers under test: how to start each, and how to encode and parse its protocol.
//!
//! Protocols perform no I/O. To add a server, add a module and an entry in [`PEERS`].

pub mod http;
mod hubbub;
mod kernel;
mod mosquitto;
pub(crate) mod mqtt;
mod nats;
mod ntfy;
mod redis;

use crate::count::Framing;
use serde::{Deserialize, Serialize};
use std::ops::Range;
use std::path::Path;
use std::process::Command;

pub(crate) use kernel::BARRIER as KERNEL_BARRIER;

/// A server under test, with one configuration and protocol.
#[derive(Clone, Copy)]
pub struct Peer {
    /// The name in `--peers` and in the JSON output.
    pub key: &'static str,
    /// The name in the table.
    pub title: &'static str,
    pub role: Role,
    /// The executable's name, looked up in `PATH`.
    pub program: &'static str,
    /// Installation instructions, shown if the program is missing or too old.
    pub install: &'static str,
    /// The arguments that print the version.
    pub version: &'static [&'static str],
    /// Adds the server's arguments to the command, and writes any configuration files.
    pub configure: fn(&mut Command, &Launch<'_>) -> std::io::Result<()>,
    /// The server's capabilities, which determine the scenarios that run against it.
    pub features: &'static [Feature],
    /// The oldest supported major and minor version.
    pub min_version: [u32; 2],
    pub protocol: &'static dyn Protocol,
}

/// A server capability that a scenario requires.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Feature {
    /// Basic publish/subscribe.
    PubSub,
    /// Payloads that are not UTF-8.
    Binary,
    /// A two-node cluster.
    Cluster,
    /// Acknowledgment of a publish once the message is stored.
    Durable,
    /// MQTT with QoS 1 and 2, persistent sessions and retained messages.
    Mqtt,
    /// Storage in PostgreSQL, with a synchronous replica.
    Postgres,
    /// Publish/subscribe over TLS.
    Tls,
    /// Subscriptions as HTTP streams.
    Http,
}

/// The launch parameters of one server process.
pub struct Launch<'a> {
    /// An empty directory for this server alone.
    pub dir: &'a Path,
    /// The port for clients.
    pub port: u16,
    /// The file with the certificate and key, if clients use TLS.
    pub certificate: Option<&'a Path>,
    /// The cluster settings, if the server is part of a two-node cluster.
    pub pair: Option<Pair<'a>>,
}

/// The settings of one member of a two-node cluster.
#[derive(Clone, Copy)]
pub struct Pair<'a> {
    /// A directory shared by both servers.
    pub shared: &'a Path,
    /// This server's name.
    pub name: &'a str,
    /// The port on which this server accepts connections from the other server.
    pub port: u16,
    /// The other server's `port`, if that server is already running.
    pub other_port: Option<u16>,
}

/// How a server is treated in the report's ratios.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum Role {
    /// The hub under test.
    Hub,
    /// The hub without history. It is compared only with the server whose protocol it speaks.
    HubWithoutHistory,
    /// A server that the hub is compared with.
    Competitor,
    /// PostgreSQL without a server in front of it: a limit, not a competitor.
    Database,
    /// The minimal relay, which approximates the kernel's limit.
    Kernel,
    /// Another build of the hub, selected with `--before`.
    Baseline,
    /// A configuration that acknowledges messages before they are on disk. It is shown, but
    /// excluded from the ratios.
    WeakerDurability,
}

/// All servers, in table order.
pub(crate) const PEERS: &[Peer] = &[
    hubbub::TEXT_PEER,
    hubbub::JSON_PEER,
    hubbub::FRAME_PEER,
    hubbub::NATS_PEER,
    hubbub::MQTT_PEER,
    hubbub::NATS_NO_HISTORY_PEER,
    hubbub::MQTT_NO_HISTORY_PEER,
    hubbub::POSTGRES_PEER,
    http::HUB_SSE,
    http::HUB_SSE_NO_HISTORY,
    http::HUB_WEBSOCKET,
    http::HUB_NATIVE_WEBSOCKET,
    nats::PEER,
    nats::TLS_PEER,
    nats::WEBSOCKET_PEER,
    redis::PEER,
    mosquitto::PEER,
    ntfy::PEER,
    ntfy::SQLITE_PEER,
    ntfy::WAL_PEER,
    ntfy::BATCHED_PEER,
    ntfy::WEBSOCKET_PEER,
    http::NCHAN_SSE,
    http::NCHAN_WEBSOCKET,
    nats::SYNCED_PEER,
    redis::SYNCED_PEER,
    nats::LAZY_SYNC_PEER,
    redis::LAZY_SYNC_PEER,
    hubbub::INSERTS_PEER,
    kernel::PEER,
];

/// Returns the server with this key. Panics if there is none.
pub fn peer(key: &str) -> &'static Peer {
    let peer = PEERS.iter().find(|peer| peer.key == key);
    peer.expect("the key is that of a peer")
}

impl Peer {
    /// Returns `true` for every configuration of the `hubbubd` under test.
    pub(crate) fn is_hub(&self) -> bool {
        matches!(self.role, Role::Hub | Role::HubWithoutHistory)
    }

    /// Returns this configuration of the hub, labeled as the `--before` build.
    pub(crate) fn as_baseline(&self) -> Peer {
        Peer {
            key: self.key.replace("hubbub", "before").leak(),
            title: self.title.replace("Hubbub", "before").leak(),
            role: Role::Baseline,
            ..*self
        }
    }
}

/// Encodes and parses one protocol.
///
/// A *packet* is any complete item sent by the server: a message, a reply or control traffic.
/// Encoding methods append to `out`.
pub trait Protocol {
    /// Encodes a request, such as a WebSocket upgrade, whose response must arrive before anything
    /// else is sent.
    fn handshake(&self, _name: &str, _out: &mut Vec<u8>) {}

    /// Encodes the client's greeting. `name` is four bytes long, and starts with `p` for a
    /// publisher.
    fn hello(&self, name: &str, out: &mut Vec<u8>);

    /// Encodes subscriptions to literal channels.
    fn subscribe(&self, channels: &[String], out: &mut Vec<u8>);

    /// Encodes a subscription to `w.N.*` for each `N` in `numbers`. None of them matches a
    /// published message.
    fn subscribe_wildcards(&self, numbers: Range<usize>, out: &mut Vec<u8>) {
        self.subscribe(
            &numbers.map(|n| format!("w.{n:06}.*")).collect::<Vec<_>>(),
            out,
        );
    }

    /// Encodes a request whose response proves that the server has processed all earlier input.
    fn barrier(&self, out: &mut Vec<u8>);

    /// Returns `true` if `packet` is the response to [`Protocol::barrier`].
    fn is_barrier(&self, packet: &[u8]) -> bool;

    /// Returns the length of the first packet in `unread`, or `None` if it is incomplete.
    fn packet_len(&self, unread: &[u8]) -> Option<usize>;

    /// Encodes a publish. The payload is printable ASCII, or arbitrary bytes with
    /// [`Feature::Binary`].
    fn publish(&self, channel: &str, payload: &[u8], out: &mut Vec<u8>);

    /// Returns how messages are delimited on a subscriber's connection, if their payloads are
    /// `payload_len` bytes long.
    fn framing(&self, channel: &str, payload_len: usize) -> Framing;

    /// Returns the payload if `packet` is a message.
    fn payload<'a>(&self, packet: &'a [u8]) -> Option<&'a [u8]>;

    /// Returns `true` if every publish gets a response, which must be read.
    fn acks_publish(&self) -> bool {
        false
    }

    /// Returns the request/reply encoding, if the protocol has one.
    fn request_reply(&self) -> Option<&dyn RequestReply> {
        None
    }

    /// Returns the encoding of durable publishes, if the protocol has one.
    fn durable_publish(&self) -> Option<&dyn DurablePublish> {
        None
    }
}

/// The request/reply part of a protocol.
pub trait RequestReply {
    /// Encodes the registration of the service.
    fn serve(&self, out: &mut Vec<u8>);

    /// Encodes the setup that a caller sends before its first request.
    fn prepare(&self, out: &mut Vec<u8>);

    /// Encodes a request to the service.
    fn request(&self, seq: u64, payload: &[u8], out: &mut Vec<u8>);

    /// If `packet` is a request, encodes a response that echoes its payload and returns `true`.
    fn respond(&self, packet: &[u8], out: &mut Vec<u8>) -> bool;

    /// Returns the payload if `packet` is a response.
    fn response_payload<'a>(&self, packet: &'a [u8]) -> Option<&'a [u8]>;
}

/// Publishes that are acknowledged once stored. A client receives its acknowledgments in order.
pub trait DurablePublish {
    /// Encodes the one-time server setup, such as creating a stream. Client 0 sends it, and the
    /// server acknowledges it like a publish.
    fn create(&self, _out: &mut Vec<u8>) {}

    /// Encodes the setup that each client sends before it publishes.
    fn prepare(&self, _client: usize, _out: &mut Vec<u8>) {}

    /// Encodes a publish that requests an acknowledgment.
    fn store(&self, client: usize, channel: &str, payload: &[u8], out: &mut Vec<u8>);

    /// Returns `true` if `packet` acknowledges that a message was stored.
    fn is_stored(&self, packet: &[u8]) -> bool;
}

/// The prefix of durable channel names.
pub(crate) const DURABLE_PREFIX: &str = "stored.";

/// The service name in request/reply scenarios.
pub(crate) const SERVICE: &str = "bench";

/// Returns the length of the first line, including its line feed.
fn line_len(unread: &[u8]) -> Option<usize> {
    memchr::memchr(b'\n', unread).map(|at| at + 1)
}

/// Parses an ASCII decimal number.
fn parse_number(digits: &[u8]) -> Option<usize> {
    std::str::from_utf8(digits).ok()?.parse().ok()
}
