//! A server that this one has a link to: its outbox, and copies of its subscriptions and services. Created by
//! [`super::link_id`]; a new link makes a new peer.

use super::answers::ResponseQueue;
use super::frame;
use super::member::Member;
use super::snapshot::Snapshot;
use super::tables::Table;
use crate::services::{Offer, RemoteRequest, RemoteServer};
use futures::task::AtomicWaker;
use hubbub_hub::outbox::Outbox;
use hubbub_hub::{Client, Remote, MessageBatch, Interest, Stream, Audience};
use hubbub_shared::encoding::Payload;
use hubbub_shared::fingerprint::Fingerprint;
use hubbub_shared::limits::MAX_LINK_QUEUE_BYTES;
use hubbub_shared::refusal::ProtocolError;
use parking_lot::Mutex;
use std::collections::{BTreeMap, HashSet};
use std::net::{Shutdown, SocketAddr};
use std::sync::atomic::{AtomicBool, AtomicU32, AtomicU64, Ordering};
use std::sync::{Arc, OnceLock};

/// Set in the key of every peer, so that keys of peers and clients never collide.
const PEER_KEY_BIT: u64 = 1 << 63;

/// A server with a link to this one.
pub struct Peer {
    /// Identifies the link.
    pub key: u64,
    /// The server.
    pub member: Member,
    /// Its name.
    pub name: Arc<str>,
    /// The `origin` of its messages.
    pub origin: Arc<str>,
    /// The fingerprint of its certificate when the link began.
    pub tls: Option<Fingerprint>,
    /// Where clients reach it with NATS.
    pub nats_addr: OnceLock<SocketAddr>,
    /// Frames to send to it.
    pub outbox: Outbox,
    /// Whether it is about to stop, and everything that it had to send has arrived.
    pub leaving_received: AtomicBool,
    /// Wakes the link's task.
    pub task: AtomicWaker,
    /// The round-trip time in microseconds; `u32::MAX` until it is known.
    pub rtt_us: AtomicU32,
    /// Clients here with subscriptions that it may not know yet, by key, and when they were last sent to it, in
    /// microseconds of this server's clock.
    pub unconfirmed: Mutex<BTreeMap<u64, (Arc<Client>, u64)>>,
    /// When something last arrived from it, in milliseconds of this server's clock.
    pub last_received_ms: AtomicU64,
    /// Copies of its tables.
    pub replicas: Mutex<Replicas>,
    /// Whether the link is in use. Held while a frame from the link is handled, so that nothing is added
    /// after the link's end has been cleaned up.
    pub is_active: Mutex<bool>,
    /// What it must still be told after the link began.
    pub snapshot: Mutex<Option<Snapshot>>,
    /// The lists that it waits for.
    pub responses: Mutex<ResponseQueue>,
    stream: Option<Box<dyn Stream>>,
}

/// The tables of another server, as received over this link.
#[derive(Default)]
pub struct Replicas {
    /// Its subscriptions.
    pub interest: Table<Interest>,
    /// Its services.
    pub services: Table<Offer>,
    /// The rows received so far, while a snapshot arrives.
    pub snapshot: Option<HashSet<(TableKind, String)>>,
    /// Whether a complete snapshot has arrived.
    pub is_complete: bool,
}

/// Which table a row belongs to.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash)]
pub enum TableKind {
    /// Subscriptions.
    Interest,
    /// Services.
    Services,
}

impl Peer {
    /// A peer after a successful handshake. Without a stream, nothing is ever written (for tests).
    pub fn new(link_id: u64, member: Member, stream: Option<Box<dyn Stream>>) -> Peer {
        Peer {
            key: PEER_KEY_BIT | link_id,
            name: member.name.as_str().into(),
            origin: member.origin().into(),
            member,
            tls: None,
            nats_addr: OnceLock::new(),
            outbox: Outbox::for_peer(MAX_LINK_QUEUE_BYTES),
            leaving_received: AtomicBool::new(false),
            task: AtomicWaker::new(),
            rtt_us: AtomicU32::new(u32::MAX),
            unconfirmed: Mutex::default(),
            last_received_ms: AtomicU64::new(0),
            replicas: Mutex::default(),
            is_active: Mutex::new(false),
            snapshot: Mutex::default(),
            responses: Mutex::default(),
            stream,
        }
    }

    /// Shuts the link down in both directions. Its task cleans up.
    pub fn close(&self) {
        self.outbox.fail();
        self.task.wake();
        if let Some(stream) = &self.stream {
            stream.shutdown(Shutdown::Both);
        }
    }

    /// It knows the subscriptions that were sent to it before this time. Returns the clients that may have missed
    /// messages until then.
    pub fn confirm(&self, sent_us: u64) -> Vec<Arc<Client>> {
        let mut unconfirmed = self.unconfirmed.lock();
        let acknowledged = unconfirmed.extract_if(.., |_, (_, since)| *since <= sent_us);
        acknowledged.map(|(_, (client, _))| client).collect()
    }

    /// Whether both servers know each other's subscriptions. Each sends them before its first heartbeat.
    pub fn is_confirmed(&self) -> bool {
        self.rtt_us() != u32::MAX
    }

    /// The link's number.
    pub fn link_id(&self) -> u64 {
        self.key & !PEER_KEY_BIT
    }
}

impl Replicas {
    /// Notes a row of the snapshot that arrives.
    pub fn record_snapshot_key(&mut self, kind: TableKind, key: &str) {
        if let Some(snapshot) = &mut self.snapshot {
            snapshot.insert((kind, key.to_owned()));
        }
    }

    /// Removes and returns the patterns and services that were not in the snapshot.
    pub fn end_snapshot(&mut self) -> (Vec<String>, Vec<String>) {
        let Some(received) = self.snapshot.take() else { return Default::default() };
        self.is_complete = true;
        let missing = |kind: TableKind, keys: Vec<String>| -> Vec<String> {
            keys.into_iter().filter(|key| !received.contains(&(kind, key.clone()))).collect()
        };
        let patterns = missing(TableKind::Interest, self.interest.keys().cloned().collect());
        let services = missing(TableKind::Services, self.services.keys().cloned().collect());
        patterns.iter().for_each(|key| drop(self.interest.set(key, None)));
        services.iter().for_each(|key| drop(self.services.set(key, None)));
        (patterns, services)
    }
}

impl Remote for Peer {
    fn key(&self) -> u64 {
        self.key
    }

    fn name(&self) -> &Arc<str> {
        &self.name
    }

    fn outbox(&self) -> &Outbox {
        &self.outbox
    }

    fn stream(&self) -> Option<&dyn Stream> {
        self.stream.as_deref()
    }

    fn wake(&self) {
        self.task.wake();
    }

    fn encode_batch(&self, batch: &MessageBatch<'_>, audience: Audience<'_>, out: &mut Vec<u8>) {
        frame::encode_batch(batch, audience, out);
    }
}

impl RemoteServer for Peer {
    fn rtt_us(&self) -> u32 {
        self.rtt_us.load(Ordering::Relaxed)
    }

    fn push_request(&self, request: &RemoteRequest<'_>, out: &mut Vec<u8>) {
        frame::encode_request(request, out);
    }

    fn push_reply(&self, id: u64, result: Result<Payload<'_>, &ProtocolError>, out: &mut Vec<u8>) {
        frame::encode_response(id, result, out);
    }
}

impl std::fmt::Debug for Peer {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        write!(f, "Peer({} {})", self.name, self.member.peer_addr)
    }
}
