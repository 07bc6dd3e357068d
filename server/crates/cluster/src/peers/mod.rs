//! The peers that this server has a link (TCP connection) to, and the state that is replicated over
//! those links.
//!
//! Each server replicates three tables: its *interest* (the patterns that it has subscribers for),
//! its services and its clients. It sends a snapshot of them over a new link, followed by
//! incremental updates. Heartbeats carry table digests, and a mismatch triggers a new snapshot.
//!
//! This module only queues frames and performs no I/O.

pub(crate) mod directory;
pub mod partitions;
pub(crate) mod peer;
pub(crate) mod snapshot;
pub mod tables;

use self::directory::ClientDirectory;
use self::partitions::Partitions;
use self::peer::Peer;
use self::snapshot::Snapshot;
use self::tables::{ClientRow, ClosedRow, ReplicatedTable};
use super::link::frame::{self, Control, Frame, MAX_ROWS, RowUpdate};
use super::rpc::Handlers;
use crate::config::LocalServer;
use event_listener::Event;
use hubbub_broker::dedup::{IdempotencyKeys, PublishReceipt};
use hubbub_broker::outbox::block::{Block, EncodedBlock};
use hubbub_broker::{
    Audience, Broker, Client, Interest, MessageBatch, Now, PublishOutcome, Remote, Rfc3339,
    SysEvent, TurnContext, seconds,
};
use hubbub_net::rt;
use hubbub_services::{Offer, RemoteServer, Services};
use hubbub_shared::RunId;
use hubbub_shared::encoding::Outgoing;
use hubbub_shared::names::{Pattern, validate_channel_name, validate_client_name};
use hubbub_shared::protocol::limits::MAX_LINK_QUEUE_BYTES;
use hubbub_shared::protocol::reply::ClientInfo;
use hubbub_store::hints::{Hint, Hints};
use parking_lot::{Mutex, RwLock};
use std::collections::HashSet;
use std::net::SocketAddr;
use std::ops::Range;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;
use uuid::Uuid;

/// The maximum number of clients that receive a gap notice, which warns that messages may be
/// missing. The remaining clients must detect the gap from sequence numbers.
const MAX_GAP_NOTICES: usize = 10_000;

/// The cost of sending or applying one row, which takes roughly two microseconds. It is charged to
/// the work budget of the current turn.
pub(crate) const ROW_COST: usize = 512;

/// The interval at which bulk transfers check whether a link is still congested.
pub(crate) const CONGESTION_BACKOFF: Duration = Duration::from_millis(5);

/// The peers that have an active link.
pub struct Peers {
    services: Arc<Services>,
    started: Now,
    /// Only written while `local_tables` is locked.
    has_links: AtomicBool,
    list: RwLock<Vec<Arc<Peer>>>,
    /// This server's tables as last sent. The lock is held while sending, so that all peers receive
    /// the same updates in the same order.
    local_tables: Mutex<LocalTables>,
    directory: Mutex<ClientDirectory>,
    /// Servers whose link was lost without a `Leaving` frame, and that have not reconnected or left
    /// since.
    interrupted: Mutex<HashSet<RunId>>,
    /// The periods in which local subscribers may have missed the messages of peers.
    pub partitions: Partitions,
    /// Notified when a peer first acknowledges a heartbeat, when a link is lost, and when the
    /// member list is updated.
    pub changed: Event,
    /// Distributes notices that cached data has changed in the database, from this server and its
    /// peers.
    pub hints: Arc<Hints>,
    /// The address of this server's NATS listener.
    pub nats_addr: Option<SocketAddr>,
    pub(crate) handlers: Handlers,
}

/// This server's tables as replicated to its peers. Maintained only while at least one link is
/// active.
#[derive(Default)]
struct LocalTables {
    interest: ReplicatedTable<Interest>,
    services: ReplicatedTable<Offer>,
    clients: ReplicatedTable<ClientRow>,
}

impl Peers {
    pub fn new(services: Arc<Services>, local: &LocalServer) -> Peers {
        Peers {
            services,
            started: local.started,
            has_links: AtomicBool::new(false),
            list: RwLock::default(),
            local_tables: Mutex::default(),
            directory: Mutex::default(),
            interrupted: Mutex::default(),
            partitions: Partitions::new(local.started.wall),
            changed: Event::new(),
            hints: Arc::default(),
            nats_addr: local.nats_addr,
            handlers: Handlers::default(),
        }
    }

    /// Returns the microseconds elapsed since this server started, as sent in heartbeats.
    pub fn clock_us(&self, now: Now) -> u64 {
        now.since(self.started).as_micros() as u64
    }

    /// Returns `true` if at least one peer is linked.
    #[inline]
    pub fn has_links(&self) -> bool {
        self.has_links.load(Ordering::Acquire)
    }

    /// Returns all linked peers.
    pub fn all(&self) -> Vec<Arc<Peer>> {
        self.list.read().clone()
    }

    /// Returns the linked peer whose run ID is `server`.
    pub fn get(&self, server: RunId) -> Option<Arc<Peer>> {
        self.list
            .read()
            .iter()
            .find(|peer| peer.member.id == server)
            .cloned()
    }

    /// Returns the origins of all linked peers.
    pub fn origins(&self) -> Vec<Arc<str>> {
        self.list
            .read()
            .iter()
            .map(|peer| peer.origin.clone())
            .collect()
    }

    /// Returns `true` if the server with this origin is linked.
    pub fn is_linked(&self, origin: &str) -> bool {
        self.has_links() && self.list.read().iter().any(|peer| *peer.origin == *origin)
    }

    /// Locks the directory of remote clients.
    pub fn directory(&self) -> parking_lot::MutexGuard<'_, ClientDirectory> {
        self.directory.lock()
    }

    /// Activates a link and starts sending a snapshot of this server's tables. Until the peer has
    /// received the snapshot, local subscribers may miss messages published on that peer.
    pub fn activate(&self, broker: &Broker, peer: &Arc<Peer>, turn: &mut TurnContext) {
        *peer.is_active.lock() = true;
        self.interrupted.lock().remove(&peer.member.id);
        let now = broker.channels.history.next_id(turn.now.wall, 1).hlc;
        (self.partitions).on_linked(&peer.name, peer.member.id.started_at(), now);
        peer.outbox.set_max(
            MAX_LINK_QUEUE_BYTES.max(2 * broker.limits.max_frame.max(broker.limits.max_packet)),
        );
        {
            let _tables = self.local_tables.lock();
            if !self.has_links.swap(true, Ordering::AcqRel) {
                broker.channels.interest.enable();
                self.services.start_change_tracking();
            }
            self.list.write().push(peer.clone());
        }

        let now_us = self.clock_us(turn.now);
        // Only existing subscriptions can miss messages. A subscription made from now on waits
        // until the new peer confirms it.
        *peer.unconfirmed.lock() = local_subscribers(broker)
            .map(|client| (client.key, (client, now_us)))
            .collect();
        if let Some(addr) = self.nats_addr {
            send(peer, &Control::NatsAddr(addr), turn);
        }
        self.begin_snapshot(broker, peer, turn);
    }

    fn begin_snapshot(&self, broker: &Broker, peer: &Arc<Peer>, turn: &mut TurnContext) {
        send(peer, &Control::SnapshotBegin, turn);
        *peer.snapshot.lock() = Some(Snapshot::default());
        self.send_snapshot(broker, peer, turn);
    }

    /// Continues sending the snapshot. Returns `true` if work remains.
    pub fn send_snapshot(&self, broker: &Broker, peer: &Arc<Peer>, turn: &mut TurnContext) -> bool {
        while peer.snapshot.lock().is_some() {
            if turn.should_yield() || peer.is_congested() {
                return peer.outbox.is_open();
            }
            self.send_snapshot_chunk(broker, peer, turn);
        }
        false
    }

    fn send_snapshot_chunk(&self, broker: &Broker, peer: &Arc<Peer>, turn: &mut TurnContext) {
        let mut tables = self.local_tables.lock();
        let mut snapshot = peer.snapshot.lock();
        let Some(rows) = snapshot
            .as_mut()
            .and_then(|snapshot| snapshot.next_chunk(broker, &self.services))
        else {
            send(peer, &Control::SnapshotEnd, turn);
            let heartbeat = tables.heartbeat(broker, self.clock_us(turn.now), turn.now);
            send(peer, &heartbeat, turn);
            if let Some(sent_us) = snapshot.take().and_then(|sent| sent.pending_heartbeat) {
                send_heartbeat_ack(broker, peer, sent_us, turn);
            }
            return;
        };

        turn.consume_budget(ROW_COST * rows.len().max(1));
        // A row that differs from `local_tables` has not been replicated yet, so every peer needs
        // it. The other rows go only to this peer.
        let (new, existing): (Vec<RowUpdate>, Vec<RowUpdate>) =
            rows.into_iter().partition(|row| tables.apply(row));
        self.broadcast_rows(&new, turn);
        if !existing.is_empty() {
            send(peer, &Control::Rows(existing), turn);
        }
    }

    /// Records that `servers` did not confirm a client's subscription in time. When one of them
    /// confirms it later, the client is notified that messages may be missing.
    pub fn mark_unconfirmed(&self, servers: &[String], client: &Arc<Client>, now: Now) {
        for peer in self.list.read().iter() {
            if servers.iter().any(|name| **name == *peer.name) {
                let entry = (client.clone(), self.clock_us(now));
                peer.unconfirmed.lock().insert(client.key, entry);
            }
        }
    }

    /// Deactivates a link, removing the peer's interest and services and failing the requests in
    /// flight to it.
    pub fn deactivate(&self, broker: &Broker, peer: &Arc<Peer>, turn: &mut TurnContext) {
        *peer.is_active.lock() = false;
        if !peer.leaving_received.load(Ordering::Relaxed) {
            self.interrupted.lock().insert(peer.member.id);
        }
        {
            let mut tables = self.local_tables.lock();
            let mut list = self.list.write();
            list.retain(|p| p.key != peer.key);
            self.has_links.store(!list.is_empty(), Ordering::Release);
            if list.is_empty() {
                // Without peers, the change logs would grow without being drained.
                broker.channels.interest.disable();
                self.services.stop_change_tracking();
                // Dropping a million rows here would stall the executor.
                rt::drop_in_background(std::mem::take(&mut *tables));
            }
        }

        let replicas = std::mem::take(&mut *peer.replicas.lock());
        let patterns = replicas.interest.keys();
        self.withdraw(broker, peer, patterns, replicas.services.keys());
        peer.calls.cancel_all();
        self.services.on_peer_lost(peer.key, broker, turn);
        self.changed.notify(usize::MAX);
    }

    /// Returns `true` if the link to a departed server ended without a `Leaving` frame, in which
    /// case messages may have been lost. Also removes the server from `interrupted`.
    pub fn take_interrupted(&self, id: RunId) -> bool {
        let left_cleanly = |peer: Arc<Peer>| peer.leaving_received.load(Ordering::Relaxed);
        self.interrupted.lock().remove(&id) || self.get(id).is_some_and(|peer| !left_cleanly(peer))
    }

    /// Removes a departed server's clients from the directory and publishes a close event for each.
    pub fn remove_server(
        &self,
        broker: &Broker,
        id: RunId,
        name: &str,
        reason: &str,
        turn: &mut TurnContext,
    ) {
        let removed = self.directory.lock().remove_server(id);
        for (client_id, row) in removed {
            publish_client_closed(broker, name, &client_id, &row, None, reason, turn);
        }
    }

    /// Sends the interest and service changes since the last call. Called at the end of every turn.
    pub fn replicate_changes(&self, broker: &Broker, turn: &mut TurnContext) {
        let mut tables = self.local_tables.lock();
        if !self.has_links() {
            return;
        }

        let mut rows = Vec::new();
        for pattern in broker.channels.interest.take() {
            let interest = broker.channels.interest(&pattern);
            let interest = (!interest.is_empty()).then_some(interest);
            if tables.interest.set(pattern.as_str(), interest.clone()).0 {
                rows.push(RowUpdate::Interest(pattern.to_string(), interest));
            }
        }
        for name in self.services.take_changes() {
            let offer = self.services.local_offer(&name);
            if tables.services.set(&name, offer.clone()).0 {
                rows.push(RowUpdate::Service(name.to_string(), offer));
            }
        }
        self.broadcast_rows(&rows, turn);
    }

    /// Replicates a local client after it connects, changes its name or logs in.
    pub fn replicate_client(&self, client: &Client, turn: &mut TurnContext) {
        if self.has_links() {
            let id = client.id.to_string();
            let row = client_row(client);
            let mut tables = self.local_tables.lock();
            // Skip closed clients, since their `Closed` row may already have been sent.
            if !client.is_closed() && tables.clients.set(&id, Some(row.clone())).0 {
                self.broadcast_rows(&[RowUpdate::Client(id, row)], turn);
            }
        }
    }

    /// Replicates the disconnection of a local client.
    pub fn replicate_client_close(&self, info: &ClientInfo, reason: &str, turn: &mut TurnContext) {
        if self.has_links() {
            let mut tables = self.local_tables.lock();
            tables.clients.set(&info.client_id, None);
            let closed = ClosedRow {
                reason: reason.to_owned(),
                duration_s: info.duration_s,
                messages_in: info.messages_in.unwrap_or_default(),
                messages_out: info.messages_out.unwrap_or_default(),
            };
            self.broadcast_rows(&[RowUpdate::Closed(info.client_id.clone(), closed)], turn);
        }
    }

    /// Sends a batch of durable messages to all peers. Peers without subscribers receive it too,
    /// because they need every batch in order to detect gaps.
    pub fn send_committed(&self, batch: &MessageBatch<'_>, turn: &mut TurnContext) {
        if self.has_links() {
            let mut bytes = Vec::new();
            frame::encode_batch(batch, Audience::UNGROUPED, &mut bytes);
            self.broadcast_block(&EncodedBlock::new(Block::from(bytes)), turn);
        }
    }

    /// Sends the keys of delivered messages to all peers, also to those without subscribers. They then
    /// recognize a retry even if this server never commits the messages, or stops responding.
    pub fn send_keys(
        &self,
        channel: &str,
        keys: &[IdempotencyKeys<'_>],
        published: PublishOutcome,
        turn: &mut TurnContext,
    ) {
        if self.has_links() && !keys.is_empty() {
            let control = Control::Keys {
                channel: channel.to_owned(),
                keys: keys.iter().map(IdempotencyKeys::to_owned).collect(),
                published,
            };
            self.broadcast(&control, turn);
        }
    }

    /// Forwards cache invalidation hints to all peers.
    pub fn send_hints(&self, hints: Vec<Hint>, turn: &mut TurnContext) {
        if self.has_links() {
            self.broadcast(&Control::Changed(hints), turn);
        }
    }

    /// Notifies all peers that this server is about to close its links.
    pub fn send_leaving(&self, turn: &mut TurnContext) {
        self.broadcast(&Control::Leaving, turn);
    }

    /// Sends a heartbeat to all peers, with the digests of the tables sent so far.
    pub fn send_heartbeat(&self, broker: &Broker, sent_us: u64, turn: &mut TurnContext) {
        let heartbeat = encode(
            &self
                .local_tables
                .lock()
                .heartbeat(broker, sent_us, turn.now),
        );
        let peers = self.all();
        // The digests are meaningless to a peer that is still receiving a snapshot.
        let synced = peers.iter().filter(|peer| peer.snapshot.lock().is_none());
        for peer in synced {
            enqueue(peer, &heartbeat, turn);
        }
    }

    fn broadcast_rows(&self, rows: &[RowUpdate], turn: &mut TurnContext) {
        for rows in rows.chunks(MAX_ROWS) {
            self.broadcast(&Control::Rows(rows.to_vec()), turn);
        }
    }

    pub(crate) fn broadcast(&self, control: &Control, turn: &mut TurnContext) {
        self.broadcast_block(&encode(control), turn);
    }

    fn broadcast_block(&self, block: &EncodedBlock, turn: &mut TurnContext) {
        for peer in self.list.read().iter() {
            enqueue(peer, block, turn);
        }
    }

    /// Processes a frame from a peer.
    ///
    /// Frames from an inactive link are ignored, because the peer's state may already have been
    /// removed or taken over by another link.
    pub fn handle_frame(
        &self,
        broker: &Broker,
        peer: &Arc<Peer>,
        frame: Frame<'_>,
        turn: &mut TurnContext,
    ) {
        let is_active = peer.is_active.lock();
        if !*is_active {
            return;
        }
        match frame {
            Frame::Adopt => {}
            Frame::Messages(batch) => receive_batch(broker, peer, &batch, turn),
            Frame::Call(call) => self.handlers.dispatch(peer, &call, turn),
            Frame::Return { id, result } => {
                let json = result.map(|json| json.to_str().into_owned());
                peer.calls.complete(id, json);
            }
            Frame::Request(request) => {
                let server: Arc<dyn RemoteServer> = peer.clone();
                self.services
                    .on_peer_request(broker, &server, &request, turn);
            }
            Frame::Response { id, result } => self
                .services
                .on_peer_reply(broker, peer.key, id, result, turn),
            Frame::Control(control) => self.handle_control(broker, peer, control, turn),
        }
    }

    fn handle_control(
        &self,
        broker: &Broker,
        peer: &Arc<Peer>,
        control: Control,
        turn: &mut TurnContext,
    ) {
        match control {
            Control::Rows(rows) => {
                turn.consume_budget(ROW_COST * rows.len());
                for row in rows {
                    self.apply_row(broker, peer, row, turn);
                }
            }
            Control::Changed(hints) => {
                for hint in &hints {
                    self.hints.notify_local(hint);
                }
            }
            Control::Keys {
                channel,
                keys,
                published,
            } => {
                let mut dedup = broker.dedup.lock();
                for range in keys {
                    let receipt = PublishReceipt {
                        origin: Some(peer.origin.clone()),
                        published: published.advanced_by(range.index),
                    };
                    let range = IdempotencyKeys { index: 0, ..range };
                    dedup.record_remote(&channel, &range, &receipt, turn.now.instant);
                }
            }
            Control::Store(status) => *peer.store.lock() = status,
            Control::NatsAddr(addr) => {
                let _ = peer.nats_addr.set(addr);
                self.changed.notify(usize::MAX);
            }
            Control::SnapshotBegin => self.begin_replica_snapshot(peer),
            Control::SnapshotEnd => self.end_replica_snapshot(broker, peer, turn),
            Control::Heartbeat {
                digests,
                sent_us,
                id_clock,
            } => {
                broker.channels.history.observe(id_clock);
                if !peer.leaving_received.load(Ordering::Relaxed) {
                    self.partitions.on_heartbeat(&peer.name, id_clock);
                }
                match &mut *peer.snapshot.lock() {
                    Some(snapshot) => snapshot.pending_heartbeat = Some(sent_us),
                    None => send_heartbeat_ack(broker, peer, sent_us, turn),
                }
                self.verify_replicas(peer, digests, turn);
            }
            Control::HeartbeatAck { sent_us, is_new } => {
                let rtt_us = self.clock_us(turn.now).saturating_sub(sent_us);
                let rtt_us = u32::try_from(rtt_us).unwrap_or(u32::MAX);
                // `u32::MAX` means that this is the first acknowledgment.
                if peer.rtt_us.swap(rtt_us, Ordering::Relaxed) == u32::MAX {
                    self.changed.notify(usize::MAX);
                }
                let confirmed = peer.confirm(sent_us);
                if !is_new {
                    let reason = "the server was unreachable";
                    notify_gap(broker, &peer.name, reason, confirmed, turn);
                }
            }
            Control::Resync => self.begin_snapshot(broker, peer, turn),
            Control::Leaving => {
                log::info!(server = &*peer.name; "peer is shutting down");
                peer.leaving_received.store(true, Ordering::Relaxed);
                self.partitions.on_leaving(&peer.name);
                let reason = "the server is shutting down";
                notify_gap(broker, &peer.name, reason, peer.confirm(u64::MAX), turn);
            }
        }
    }

    /// Requests a snapshot if the replicas of the peer's tables do not have the `expected` digests.
    fn verify_replicas(&self, peer: &Arc<Peer>, expected: [u64; 3], turn: &mut TurnContext) {
        let mut replicas = peer.replicas.lock();
        let digests = [
            replicas.interest.digest(),
            replicas.services.digest(),
            self.directory.lock().digest(peer.member.id),
        ];
        if replicas.is_complete && digests != expected {
            // Request only one resync. The next snapshot sets `is_complete` again.
            replicas.is_complete = false;
            drop(replicas);
            log::warn!(server = &*peer.name; "table digests differ; requesting a snapshot");
            send(peer, &Control::Resync, turn);
        }
    }

    fn apply_row(&self, broker: &Broker, peer: &Arc<Peer>, row: RowUpdate, turn: &mut TurnContext) {
        match row {
            RowUpdate::Interest(pattern, interest) => {
                let Ok(parsed) = Pattern::parse(&pattern) else {
                    return;
                };
                let interest = interest
                    .map(retain_valid_groups)
                    .filter(|interest| !interest.is_empty());
                peer.replicas
                    .lock()
                    .interest
                    .set(&pattern, interest.clone());
                let remote: Arc<dyn Remote> = peer.clone();
                broker.channels.set_remote(&parsed, &remote, interest);
            }
            RowUpdate::Service(name, offer) => {
                if validate_channel_name(&name).is_err() {
                    return;
                }
                peer.replicas.lock().services.set(&name, offer.clone());
                let server: Arc<dyn RemoteServer> = peer.clone();
                self.services.set_remote(&name, &server, offer);
            }
            RowUpdate::Client(id, row) => {
                if validate_client_name(&row.name).is_err() {
                    return;
                }
                let change = self.directory().set(peer.member.id, &peer.name, &id, row);
                if let Some(change) = change
                    && let Ok(client_id) = Uuid::parse_str(&id)
                {
                    let event = change.to_event(client_id, &peer.name);
                    broker.publish_sys_event_for(&peer.name, &event, turn);
                }
            }
            RowUpdate::Closed(id, closed) => {
                let row = self.directory().remove_client(peer.member.id, &id);
                if let Some(row) = row {
                    let reason = &closed.reason;
                    publish_client_closed(
                        broker,
                        &peer.name,
                        &id,
                        &row,
                        Some(&closed),
                        reason,
                        turn,
                    );
                }
            }
        }
    }

    /// Starts receiving a snapshot of the peer's tables.
    fn begin_replica_snapshot(&self, peer: &Peer) {
        let mut replicas = peer.replicas.lock();
        replicas.is_complete = false;
        replicas.interest.begin_snapshot();
        replicas.services.begin_snapshot();
        self.directory().begin_snapshot(peer.member.id);
    }

    /// Removes the rows that the peer's snapshot did not contain.
    fn end_replica_snapshot(&self, broker: &Broker, peer: &Arc<Peer>, turn: &mut TurnContext) {
        let mut replicas = peer.replicas.lock();
        replicas.is_complete = true;
        let patterns = replicas.interest.end_snapshot();
        let services = replicas.services.end_snapshot();
        drop(replicas);

        let patterns = patterns.iter().map(|(pattern, _)| pattern);
        self.withdraw(
            broker,
            peer,
            patterns,
            services.iter().map(|(name, _)| name),
        );
        let removed = self.directory().end_snapshot(peer.member.id);
        for (id, row) in removed {
            let reason = "server was unreachable";
            publish_client_closed(broker, &peer.name, &id, &row, None, reason, turn);
        }
    }

    /// Removes a peer's interest in `patterns` and its offers of `services`.
    fn withdraw<'a>(
        &self,
        broker: &Broker,
        peer: &Arc<Peer>,
        patterns: impl Iterator<Item = &'a String>,
        services: impl Iterator<Item = &'a String>,
    ) {
        let remote: Arc<dyn Remote> = peer.clone();
        let server: Arc<dyn RemoteServer> = peer.clone();
        for pattern in patterns.filter_map(|key| Pattern::parse(key).ok()) {
            broker.channels.set_remote(&pattern, &remote, None);
        }
        for name in services {
            self.services.set_remote(name, &server, None);
        }
    }
}

impl LocalTables {
    fn heartbeat(&self, broker: &Broker, sent_us: u64, now: Now) -> Control {
        let digests = [
            self.interest.digest(),
            self.services.digest(),
            self.clients.digest(),
        ];
        Control::Heartbeat {
            digests,
            sent_us,
            id_clock: broker.channels.history.next_id(now.wall, 1).hlc,
        }
    }

    /// Applies a row that is about to be sent. Returns `true` if it changed the table.
    fn apply(&mut self, row: &RowUpdate) -> bool {
        match row {
            RowUpdate::Interest(pattern, interest) => {
                self.interest.set(pattern, interest.clone()).0
            }
            RowUpdate::Service(name, offer) => self.services.set(name, offer.clone()).0,
            RowUpdate::Client(id, row) => self.clients.set(id, Some(row.clone())).0,
            RowUpdate::Closed(..) => false,
        }
    }
}

/// Acknowledges the heartbeat with the timestamp `sent_us`.
fn send_heartbeat_ack(broker: &Broker, peer: &Arc<Peer>, sent_us: u64, turn: &mut TurnContext) {
    let is_new = broker.counters.clients_total.get() == 0;
    send(peer, &Control::HeartbeatAck { sent_us, is_new }, turn);
}

/// Returns the local clients that have subscriptions, at most [`MAX_GAP_NOTICES`] of them.
pub fn local_subscribers(broker: &Broker) -> impl Iterator<Item = Arc<Client>> {
    let subscribed = broker
        .clients
        .all()
        .into_iter()
        .filter(|client| client.subscription_count() > 0);
    subscribed.take(MAX_GAP_NOTICES)
}

/// Notifies `clients` that messages from `server` may be missing.
pub fn notify_gap(
    broker: &Broker,
    server: &str,
    reason: &str,
    clients: impl IntoIterator<Item = Arc<Client>>,
    turn: &mut TurnContext,
) {
    let notice = format!("messages from {server} may be missing: {reason}");
    for client in clients {
        broker.send(&client, &Outgoing::Notice("gap", &notice), 0, turn);
    }
}

/// Queues a control frame for one peer.
fn send(peer: &Arc<Peer>, control: &Control, turn: &mut TurnContext) {
    enqueue(peer, &encode(control), turn);
}

/// Queues an encoded frame for one peer.
pub fn enqueue(peer: &Arc<Peer>, frame: &EncodedBlock, turn: &mut TurnContext) {
    let remote: Arc<dyn Remote> = peer.clone();
    turn.send_to_peer(&remote, frame);
}

fn encode(control: &Control) -> EncodedBlock {
    let mut bytes = Vec::new();
    frame::encode_control(control, &mut bytes);
    EncodedBlock::new(Block::from(bytes))
}

/// Removes the queue groups that are empty or have an invalid name.
fn retain_valid_groups(mut interest: Interest) -> Interest {
    interest
        .groups
        .retain(|name, members| validate_client_name(name).is_ok() && *members > 0);
    interest
}

/// Builds the replicated row of a local client.
pub fn client_row(client: &Client) -> ClientRow {
    ClientRow {
        name: client.name().to_string(),
        ip: client.ip(),
        port: client.addr.port(),
        since: client.connected.wall,
        account: client.account().as_deref().map(str::to_owned),
    }
}

/// Delivers a peer's batch to local subscribers, without forwarding it further.
///
/// Skips messages whose idempotency key is recorded for another message. Such duplicates occur when a
/// publisher retries on a different server.
fn receive_batch(
    broker: &Broker,
    peer: &Arc<Peer>,
    batch: &frame::RemoteBatch<'_>,
    turn: &mut TurnContext,
) {
    if batch.keys.is_empty() {
        deliver_range(broker, peer, batch, 0..batch.items.len(), turn);
        return;
    }

    let mut dedup = broker.dedup.lock();
    let now = turn.now.instant;
    for segment in dedup.partition(batch.channel, &batch.keys, batch.items.len(), now) {
        if let Some(receipt) = segment.receipt {
            // The key may have overtaken its message, by way of the database or a third server.
            let id = batch.first_id.offset_by(segment.messages.start);
            if receipt.published.first_id == id && id.position().is_none() {
                deliver_range(broker, peer, batch, segment.messages, turn);
            }
            continue;
        }
        let receivers = deliver_range(broker, peer, batch, segment.messages.clone(), turn);
        let first_seq = batch.first_seq + segment.messages.start as u64;
        let receipt = PublishReceipt {
            origin: Some(peer.origin.clone()),
            published: PublishOutcome {
                first_seq,
                first_id: batch.first_id.offset_by(segment.messages.start),
                receivers,
            },
        };
        let keys: Vec<_> = batch
            .keys
            .iter()
            .filter_map(|keys| keys.slice(&segment.messages))
            .collect();
        dedup.record(batch.channel, &keys, &receipt, now);
    }
}

/// Delivers a range of a batch and returns the number of receivers.
fn deliver_range(
    broker: &Broker,
    peer: &Arc<Peer>,
    batch: &frame::RemoteBatch<'_>,
    range: Range<usize>,
    turn: &mut TurnContext,
) -> u64 {
    let at = Rfc3339::new(batch.at);
    // Durable messages are numbered by the database, so their origin is the database rather than
    // the peer.
    let origin = match broker.channels.tail.origin() {
        Some(origin) if batch.first_id.position().is_some() => origin,
        _ => &peer.origin,
    };
    let messages = MessageBatch {
        channel: batch.channel,
        origin,
        from: batch.from,
        at: &at,
        first_seq: batch.first_seq + range.start as u64,
        first_id: batch.first_id.offset_by(range.start),
        items: &batch.items[range],
        idempotency_keys: &[],
        previous_position: batch.previous_position,
    };

    let audience = Audience {
        ungrouped: batch.ungrouped,
        groups: &batch.groups,
    };
    let delivered = broker.channels.deliver_from_peer(&messages, audience, turn);
    if let Some(hook) = broker.publish_hook.get() {
        hook.on_forwarded(&messages, audience, turn);
    }
    match delivered {
        Ok(receivers) => {
            turn.messages_out += receivers * messages.items.len() as u64;
            receivers
        }
        Err(error) => {
            log::debug!(server = &*peer.name; "cannot deliver a forwarded message: {error}");
            0
        }
    }
}

fn publish_client_closed(
    broker: &Broker,
    server: &str,
    id: &str,
    row: &ClientRow,
    closed: Option<&ClosedRow>,
    reason: &str,
    turn: &mut TurnContext,
) {
    let Ok(client_id) = Uuid::parse_str(id) else {
        return;
    };
    let duration = turn.now.wall.since(row.since);
    let event = SysEvent::ClientClosed {
        client_id,
        name: &row.name,
        ip: row.ip,
        port: row.port,
        server,
        duration_s: closed.map_or_else(|| seconds(duration), |closed| closed.duration_s),
        reason,
        messages_in: closed.map(|closed| closed.messages_in),
        messages_out: closed.map(|closed| closed.messages_out),
    };
    broker.publish_sys_event_for(server, &event, turn);
}
