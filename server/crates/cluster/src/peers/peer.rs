//! The state of one link (TCP connection) to another server: its outbox and the replicas of that
//! server's tables.

use super::snapshot::Snapshot;
use super::tables::ReplicatedTable;
use crate::link::frame::{self, StoreStatus};
use crate::membership::member::Member;
use crate::rpc::LinkCalls;
use futures::task::AtomicWaker;
use hubbub_broker::outbox::Outbox;
use hubbub_broker::{Audience, Client, Interest, MessageBatch, Remote, Stream};
use hubbub_services::{Offer, RemoteRequest, RemoteServer};
use hubbub_shared::encoding::Payload;
use hubbub_shared::fingerprint::Fingerprint;
use hubbub_shared::protocol::error::ProtocolError;
use hubbub_shared::protocol::limits::MAX_LINK_QUEUE_BYTES;
use parking_lot::Mutex;
use std::collections::BTreeMap;
use std::net::{Shutdown, SocketAddr};
use std::sync::atomic::{AtomicBool, AtomicU32, AtomicU64, Ordering};
use std::sync::{Arc, OnceLock};

/// Set in the key of every peer, so that keys of peers and clients never collide.
const PEER_KEY_BIT: u64 = 1 << 63;

/// A link is congested while more than this many bytes are queued for the peer. Adding the largest
/// result of a call to that many cannot overflow its outbox.
const CONGESTION_THRESHOLD: usize = 4 << 20;

/// A server at the other end of a link. Each new link creates a new `Peer`.
pub struct Peer {
    /// The link ID with [`PEER_KEY_BIT`] set, which distinguishes it from client keys.
    pub key: u64,
    pub member: Member,
    pub name: Arc<str>,
    /// The string that identifies the peer's process in the `origin` field of its messages.
    pub origin: Arc<str>,
    /// The fingerprint of the peer's certificate at the time of the handshake.
    pub tls: Option<Fingerprint>,
    /// The address of the peer's NATS listener.
    pub nats_addr: OnceLock<SocketAddr>,
    /// Frames queued for the peer.
    pub outbox: Outbox,
    /// Whether the peer has sent its `Leaving` frame, which follows all of its messages.
    pub leaving_received: AtomicBool,
    /// Wakes the link's read task.
    pub reader_waker: AtomicWaker,
    /// The round-trip time in microseconds, or `u32::MAX` before the first measurement.
    pub rtt_us: AtomicU32,
    /// Local clients with subscriptions that the peer has not acknowledged, by client key.
    ///
    /// The `u64` in each value is the time when the client's subscriptions were last sent, in
    /// microseconds since this server started.
    pub unconfirmed: Mutex<BTreeMap<u64, (Arc<Client>, u64)>>,
    /// When data was last received, in milliseconds since this server started.
    pub last_received_ms: AtomicU64,
    /// The state of the peer's database at its latest heartbeat.
    pub store: Mutex<StoreStatus>,
    pub replicas: Mutex<Replicas>,
    /// Whether this is the active link to the peer. The lock is held while a frame is processed, so
    /// that a frame cannot add state after the link has been deactivated.
    pub is_active: Mutex<bool>,
    /// The snapshot of this server's tables that is being sent to the peer, if any.
    pub snapshot: Mutex<Option<Snapshot>>,
    /// Whether a task is sending `snapshot`.
    pub(crate) has_snapshot_task: AtomicBool,
    pub(crate) calls: LinkCalls,
    stream: Option<Box<dyn Stream>>,
}

/// The local replicas of two of a peer's tables: the patterns that it has subscribers for
/// (`interest`), and its services.
#[derive(Default)]
pub struct Replicas {
    pub interest: ReplicatedTable<Interest>,
    pub services: ReplicatedTable<Offer>,
    /// Whether a full snapshot has been received, and no other is requested or in progress.
    pub is_complete: bool,
}

impl Peer {
    /// Creates a peer after a successful handshake. `stream` is `None` only in tests.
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
            reader_waker: AtomicWaker::new(),
            rtt_us: AtomicU32::new(u32::MAX),
            unconfirmed: Mutex::default(),
            last_received_ms: AtomicU64::new(0),
            store: Mutex::default(),
            replicas: Mutex::default(),
            is_active: Mutex::new(false),
            snapshot: Mutex::default(),
            has_snapshot_task: AtomicBool::new(false),
            calls: LinkCalls::default(),
            stream,
        }
    }

    /// Shuts down the link in both directions. The read task performs the cleanup.
    pub fn close(&self) {
        self.outbox.fail();
        self.reader_waker.wake();
        if let Some(stream) = &self.stream {
            stream.shutdown(Shutdown::Both);
        }
    }

    /// Marks the subscriptions that were sent at or before `sent_us` as acknowledged.
    ///
    /// Returns the clients that own those subscriptions. They may have missed messages in the
    /// meantime.
    pub fn confirm(&self, sent_us: u64) -> Vec<Arc<Client>> {
        let mut unconfirmed = self.unconfirmed.lock();
        let acknowledged = unconfirmed.extract_if(.., |_, (_, since)| *since <= sent_us);
        acknowledged.map(|(_, (client, _))| client).collect()
    }

    /// Returns `true` once the peer has acknowledged a heartbeat. From then on, each server has
    /// received the other's subscriptions.
    pub fn is_confirmed(&self) -> bool {
        self.rtt_us() != u32::MAX
    }

    /// Returns `true` if snapshots and large results must wait, so that messages still fit into the
    /// outbox.
    pub(crate) fn is_congested(&self) -> bool {
        self.outbox.queued() > CONGESTION_THRESHOLD
    }

    pub fn link_id(&self) -> u64 {
        self.key & !PEER_KEY_BIT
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
        self.reader_waker.wake();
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
