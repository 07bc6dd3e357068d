//! The linked servers, and the state exchanged with them. Subscriptions, services and clients are sent as
//! they change, all of them over a new link, and again if the digests differ. [`super::shell`] and
//! [`super::link`] call this. Synchronous, without I/O.

use super::answers;
use super::directory::{Change, Directory};
use super::frame::{self, Control, Frame, Row, MAX_ROWS};
use super::hints::{Hint, Hints};
use super::peer::{Copies, Kind, Peer};
use super::snapshot::Snapshot;
use super::tables::{ClientRow, Closed, Table};
use crate::access::Access;
use crate::rt;
use crate::services::{Offer, RemoteServer, Services, ASK_SERVER};
use event_listener::Event;
use hubbub_hub::block::{Block, Encoded};
use hubbub_hub::once::Taken;
use hubbub_hub::{seconds, Batch, Client, Hub, Now, Published, Remote, Run, Share, Stamp, SysEvent, Wanted};
use hubbub_shared::encoding::Out;
use hubbub_shared::limits::MAX_LINK_QUEUE;
use hubbub_shared::names::{channel_str, client_str, Pattern};
use hubbub_shared::reply::ClientInfo;
use parking_lot::{Mutex, RwLock};
use serde::de::DeserializeOwned;
use serde::Serialize;
use std::collections::{HashMap, HashSet};
use std::net::SocketAddr;
use std::ops::Range;
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, OnceLock};
use std::time::Duration;
use uuid::Uuid;

/// The most clients that get a notice about a possible gap. A guess: any others have to notice it by the
/// sequence numbers.
const MAX_TOLD_OF_GAP: usize = 10_000;

/// The work of telling or hearing one row, in the batch's unit. A guess at two microseconds.
const ROW: usize = 512;

/// The linked servers.
pub struct Peers {
    services: Arc<Services>,
    access: Arc<Access>,
    started: Now,
    /// Changes only while `told` is locked.
    any: AtomicBool,
    list: RwLock<Vec<Arc<Peer>>>,
    /// This server's tables as sent. Locked while sending, so that all peers get the same changes in the same
    /// order.
    told: Mutex<Own>,
    directory: Mutex<Directory>,
    /// Servers whose link was lost. They come back or are declared gone.
    cut_off: Mutex<HashSet<Uuid>>,
    /// Notified when a server has been linked, and when others have come or gone.
    pub changed: Event,
    /// The hints of this server and of linked ones.
    pub hints: Arc<Hints>,
    /// Where clients reach this server with NATS. Set it before the first link.
    pub nats_addr: OnceLock<SocketAddr>,
    protocol_handlers: RwLock<HashMap<&'static str, ProtocolHandler>>,
}

/// Receives a [`Control::Protocol`]: the origin of its sender, and its body.
type ProtocolHandler = Box<dyn Fn(&Arc<str>, &str, &mut Batch) + Send + Sync>;

/// This server's tables as the others know them. Kept from the first link until the last one ends.
#[derive(Default)]
struct Own {
    interest: Table<Share>,
    services: Table<Offer>,
    clients: Table<ClientRow>,
}

impl Peers {
    /// Starts without any links.
    pub fn new(services: Arc<Services>, access: Arc<Access>, started: Now) -> Peers {
        Peers {
            services,
            access,
            started,
            any: AtomicBool::new(false),
            list: RwLock::default(),
            told: Mutex::default(),
            directory: Mutex::default(),
            cut_off: Mutex::default(),
            changed: Event::new(),
            hints: Arc::default(),
            nats_addr: OnceLock::new(),
            protocol_handlers: RwLock::default(),
        }
    }

    /// Microseconds since the start: the clock in heartbeats.
    pub fn clock_us(&self, now: Now) -> u64 {
        now.since(self.started).as_micros() as u64
    }

    /// Whether any server is linked.
    #[inline]
    pub fn any(&self) -> bool {
        self.any.load(Ordering::Acquire)
    }

    /// All linked servers.
    pub fn all(&self) -> Vec<Arc<Peer>> {
        self.list.read().clone()
    }

    /// The peer for a server, if it is linked.
    pub fn of(&self, server: Uuid) -> Option<Arc<Peer>> {
        self.list.read().iter().find(|peer| peer.member.id == server).cloned()
    }

    /// Returns the origins of all linked servers.
    pub fn origins(&self) -> Vec<Arc<str>> {
        self.list.read().iter().map(|peer| peer.origin.clone()).collect()
    }

    /// Returns whether the server with this origin is linked.
    pub fn is_linked(&self, origin: &str) -> bool {
        self.any() && self.list.read().iter().any(|peer| *peer.origin == *origin)
    }

    /// Registers the handler of a topic's messages. It gets the sender's origin, and must not block.
    pub fn on_protocol_message<T: DeserializeOwned>(
        &self,
        topic: &'static str,
        handle: impl Fn(&Arc<str>, T, &mut Batch) + Send + Sync + 'static,
    ) {
        let handler: ProtocolHandler = Box::new(move |from, body, batch| {
            if let Ok(message) = serde_json::from_str(body) {
                handle(from, message, batch);
            }
        });
        self.protocol_handlers.write().insert(topic, handler);
    }

    /// Sends a message to a topic's handler on the server with the origin `to`. Does nothing unless that is linked.
    pub fn send_protocol_message(&self, to: &str, topic: &str, message: &impl Serialize, batch: &mut Batch) {
        let Some(peer) = self.all().into_iter().find(|peer| *peer.origin == *to) else { return };
        let body = serde_json::to_string(message).expect("protocol messages serialize to JSON");
        send(&peer, &Control::Protocol(topic.to_owned(), body), batch);
    }

    /// The directory of clients on other servers.
    pub fn directory(&self) -> parking_lot::MutexGuard<'_, Directory> {
        self.directory.lock()
    }

    /// Starts using a link: begins to send its server a snapshot. Until it has that, the subscribers here may miss
    /// messages.
    pub fn joined(&self, hub: &Hub, peer: &Arc<Peer>, batch: &mut Batch) {
        *peer.in_use.lock() = true;
        self.cut_off.lock().remove(&peer.member.id);
        peer.outbox.set_max(MAX_LINK_QUEUE.max(2 * hub.limits.max_frame.max(hub.limits.max_packet)));
        {
            let _own = self.told.lock();
            if !self.any.swap(true, Ordering::AcqRel) {
                hub.channels.interest.keep();
                self.services.keep_log();
            }
            self.list.write().push(peer.clone());
        }
        let now_us = self.clock_us(batch.now);
        // Those who subscribe from now on wait for the new server.
        *peer.unconfirmed.lock() = subscribers(hub).map(|client| (client.key, (client, now_us))).collect();
        if let Some(addr) = self.nats_addr.get() {
            send(peer, &Control::NatsAddr(*addr), batch);
        }
        self.begin_snapshot(hub, peer, batch);
    }

    fn begin_snapshot(&self, hub: &Hub, peer: &Arc<Peer>, batch: &mut Batch) {
        send(peer, &Control::SnapshotBegin, batch);
        *peer.snapshot.lock() = Some(Snapshot::default());
        self.go_on(hub, peer, batch);
    }

    /// Goes on with the snapshot and the lists that a server waits for. Returns whether there is more to do.
    pub fn go_on(&self, hub: &Hub, peer: &Arc<Peer>, batch: &mut Batch) -> bool {
        while peer.snapshot.lock().is_some() {
            if batch.is_long() || answers::is_full(peer) {
                return peer.outbox.is_open();
            }
            self.send_part(hub, peer, batch);
        }
        answers::go_on(hub, &self.services, peer, batch)
    }

    fn send_part(&self, hub: &Hub, peer: &Arc<Peer>, batch: &mut Batch) {
        let mut own = self.told.lock();
        let mut snapshot = peer.snapshot.lock();
        let Some(rows) = snapshot.as_mut().and_then(|snapshot| snapshot.next(hub, &self.services)) else {
            send(peer, &Control::SnapshotEnd, batch);
            send(peer, &own.heartbeat(hub, self.clock_us(batch.now), batch.now), batch);
            let heartbeat = snapshot.take().and_then(|snapshot| snapshot.heartbeat);
            return heartbeat.into_iter().for_each(|sent_us| acknowledge(hub, peer, sent_us, batch));
        };
        batch.worked(ROW * rows.len().max(1));
        // Nobody knows the new ones yet.
        let (new, known): (Vec<Row>, Vec<Row>) = rows.into_iter().partition(|row| own.note(row));
        self.tell(&new, batch);
        if !known.is_empty() {
            send(peer, &Control::Rows(known), batch);
        }
    }

    /// These servers did not confirm a new subscription in time. The client gets a notice when they know it.
    pub fn unconfirmed(&self, servers: &[String], client: &Arc<Client>, now: Now) {
        for peer in self.list.read().iter().filter(|peer| servers.iter().any(|name| **name == *peer.name)) {
            peer.unconfirmed.lock().insert(client.key, (client.clone(), self.clock_us(now)));
        }
    }

    /// Stops using a link: sends nothing more over it, and fails the requests that wait for its answers.
    pub fn parted(&self, hub: &Hub, peer: &Arc<Peer>, batch: &mut Batch) {
        *peer.in_use.lock() = false;
        if !peer.has_said_all.load(Ordering::Relaxed) {
            self.cut_off.lock().insert(peer.member.id);
        }
        {
            let mut own = self.told.lock();
            let mut list = self.list.write();
            list.retain(|p| p.key != peer.key);
            self.any.store(!list.is_empty(), Ordering::Release);
            if list.is_empty() {
                // Nobody would drain these logs from now on.
                hub.channels.interest.stop();
                self.services.stop_log();
                // There may be a million rows.
                rt::free(std::mem::take(&mut *own));
            }
        }
        let Copies { interest, services, .. } = std::mem::take(&mut *peer.copies.lock());
        self.withdraw(hub, peer, interest.keys(), services.keys());
        self.services.server_lost(peer.key, hub, batch);
        self.changed.notify(usize::MAX);
    }

    /// Whether a server that has stopped may have had something left to send.
    pub fn was_cut_off(&self, id: Uuid) -> bool {
        let has_said_all = |peer: Arc<Peer>| peer.has_said_all.load(Ordering::Relaxed);
        self.cut_off.lock().remove(&id) || self.of(id).is_some_and(|peer| !has_said_all(peer))
    }

    /// Closes the clients of a server that is gone, once each.
    pub fn server_gone(&self, hub: &Hub, id: Uuid, name: &str, reason: &str, batch: &mut Batch) {
        let lost = self.directory.lock().lost(id);
        for (client_id, row) in lost {
            announce_closed(hub, name, &client_id, &row, None, reason, batch);
        }
    }

    /// Sends what has changed since the last call. Called at the end of every batch.
    pub fn tell_changes(&self, hub: &Hub, batch: &mut Batch) {
        let mut own = self.told.lock();
        if !self.any() {
            return;
        }
        let mut rows = Vec::new();
        for pattern in hub.channels.interest.take() {
            let share = shared(hub, &pattern);
            if own.interest.set(pattern.as_str(), share.clone()).0 {
                rows.push(Row::Interest(pattern.to_string(), share));
            }
        }
        for name in self.services.take_log() {
            let offer = self.services.offer_of(&name);
            if own.services.set(&name, offer.clone()).0 {
                rows.push(Row::Service(name.to_string(), offer));
            }
        }
        self.tell(&rows, batch);
    }

    /// A client connected, changed its name or logged in.
    pub fn client_is(&self, client: &Client, batch: &mut Batch) {
        if self.any() {
            let (id, row) = (client.id.to_string(), row(client));
            let mut own = self.told.lock();
            // Skips a client that is gone by now: its end may already have been sent.
            if !client.is_gone() && own.clients.set(&id, Some(row.clone())).0 {
                self.tell(&[Row::Client(id, row)], batch);
            }
        }
    }

    /// A client disconnected.
    pub fn client_closed(&self, info: &ClientInfo, reason: &str, batch: &mut Batch) {
        if self.any() {
            let mut own = self.told.lock();
            own.clients.set(&info.client_id, None);
            let closed = Closed {
                reason: reason.to_owned(),
                duration_s: info.duration_s,
                messages_in: info.messages_in.unwrap_or_default(),
                messages_out: info.messages_out.unwrap_or_default(),
            };
            self.tell(&[Row::Closed(info.client_id.clone(), closed)], batch);
        }
    }

    /// Sends a durable run to all peers, even those without subscribers: each needs all runs to know that it has missed none.
    pub fn send_committed(&self, run: &Run<'_>, batch: &mut Batch) {
        if self.any() {
            let mut bytes = Vec::new();
            frame::push_run(run, Wanted { plain: true, groups: &[] }, &mut bytes);
            let block = Encoded::new(Block::from(bytes));
            self.list.read().iter().for_each(|peer| queue(peer, &block, batch));
        }
    }

    /// Forwards hints to all peers.
    pub fn send_hints(&self, hints: Vec<Hint>, batch: &mut Batch) {
        if self.any() {
            self.send_all(&Control::Changed(hints), batch);
        }
    }

    /// Announces to all peers that the links are about to end.
    pub fn tell_leaving(&self, batch: &mut Batch) {
        self.send_all(&Control::Leaving, batch);
    }

    /// Sends a heartbeat to all peers, with the digests of the tables sent so far.
    pub fn send_heartbeat(&self, hub: &Hub, sent_us: u64, batch: &mut Batch) {
        let heartbeat = encoded(&self.told.lock().heartbeat(hub, sent_us, batch.now));
        let peers = self.all();
        // The tables are not complete while a snapshot is under way.
        let told = peers.iter().filter(|peer| peer.snapshot.lock().is_none());
        told.for_each(|peer| queue(peer, &heartbeat, batch));
    }

    fn tell(&self, rows: &[Row], batch: &mut Batch) {
        for rows in rows.chunks(MAX_ROWS) {
            self.send_all(&Control::Rows(rows.to_vec()), batch);
        }
    }

    fn send_all(&self, what: &Control, batch: &mut Batch) {
        let block = encoded(what);
        self.list.read().iter().for_each(|peer| queue(peer, &block, batch));
    }

    /// Handles a frame from a linked server. Ignores frames that are read after the link ended: by then the
    /// server may be gone with its clients closed, or another link may be in use.
    pub fn hear(&self, hub: &Hub, peer: &Arc<Peer>, frame: Frame<'_>, batch: &mut Batch) {
        let in_use = peer.in_use.lock();
        if !*in_use {
            return;
        }
        match frame {
            Frame::Adopt => {}
            Frame::Run(run) => deliver(hub, peer, &run, batch),
            Frame::Request(request) if request.service == ASK_SERVER => {
                answers::answer(hub, &self.services, &self.access, peer, &request, batch)
            }
            Frame::Request(request) => {
                let server: Arc<dyn RemoteServer> = peer.clone();
                self.services.request_of_server(hub, &server, &request, batch);
            }
            Frame::Respond { id, result } => self.services.reply_of_server(hub, peer.key, id, result, batch),
            Frame::Control(Control::Rows(rows)) => {
                batch.worked(ROW * rows.len());
                rows.into_iter().for_each(|row| self.hear_row(hub, peer, row, batch));
            }
            Frame::Control(Control::Changed(hints)) => {
                hints.iter().for_each(|hint| self.hints.notify_local(hint))
            }
            Frame::Control(Control::NatsAddr(addr)) => {
                let _ = peer.nats_addr.set(addr);
                self.changed.notify(usize::MAX);
            }
            Frame::Control(Control::Protocol(topic, body)) => {
                batch.worked(ROW + body.len());
                if let Some(handle) = self.protocol_handlers.read().get(&*topic) {
                    handle(&peer.origin, &body, batch);
                }
            }
            Frame::Control(Control::SnapshotBegin) => {
                peer.copies.lock().snapshot = Some(HashSet::new());
                self.directory.lock().begin_snapshot(peer.member.id);
            }
            Frame::Control(Control::SnapshotEnd) => self.end_snapshot(hub, peer, batch),
            Frame::Control(Control::Heartbeat { digests, sent_us, id_clock }) => {
                hub.channels.history.observe(id_clock);
                match &mut *peer.snapshot.lock() {
                    Some(snapshot) => snapshot.heartbeat = Some(sent_us),
                    None => acknowledge(hub, peer, sent_us, batch),
                }
                let mut copies = peer.copies.lock();
                let known = [
                    copies.interest.digest(),
                    copies.services.digest(),
                    self.directory.lock().digest(peer.member.id),
                ];
                if copies.is_whole && copies.snapshot.is_none() && known != digests {
                    // Ask once; `is_whole` is set again when the next snapshot has arrived.
                    copies.is_whole = false;
                    drop(copies);
                    log::warn!(server = &*peer.name; "the copies of its tables differ; requested a snapshot");
                    send(peer, &Control::Resync, batch);
                }
            }
            Frame::Control(Control::HeartbeatAck { sent_us, is_new }) => {
                let took = self.clock_us(batch.now).saturating_sub(sent_us);
                let took = u32::try_from(took).unwrap_or(u32::MAX);
                if peer.rtt_us.swap(took, Ordering::Relaxed) == u32::MAX {
                    self.changed.notify(usize::MAX);
                }
                let confirmed = peer.confirm(sent_us);
                if !is_new {
                    tell_gap(hub, &peer.name, "it was out of reach", confirmed, batch);
                }
            }
            Frame::Control(Control::Resync) => self.begin_snapshot(hub, peer, batch),
            Frame::Control(Control::Leaving) => {
                log::info!(server = &*peer.name; "about to stop");
                peer.has_said_all.store(true, Ordering::Relaxed);
                tell_gap(hub, &peer.name, "it stops", peer.confirm(u64::MAX), batch);
            }
        }
    }

    fn hear_row(&self, hub: &Hub, peer: &Arc<Peer>, row: Row, batch: &mut Batch) {
        match row {
            Row::Interest(pattern, share) => {
                let Ok(parsed) = Pattern::parse(&pattern) else { return };
                let share = share.map(known_groups).filter(|share| !share.is_empty());
                {
                    let mut copies = peer.copies.lock();
                    copies.saw(Kind::Interest, &pattern);
                    copies.interest.set(&pattern, share.clone());
                }
                let remote: Arc<dyn Remote> = peer.clone();
                hub.channels.set_remote(&parsed, &remote, share);
            }
            Row::Service(name, offer) => {
                if channel_str(&name).is_err() {
                    return;
                }
                {
                    let mut copies = peer.copies.lock();
                    copies.saw(Kind::Services, &name);
                    copies.services.set(&name, offer.clone());
                }
                let server: Arc<dyn RemoteServer> = peer.clone();
                self.services.set_remote(&name, &server, offer);
            }
            Row::Client(id, row) => {
                if client_str(&row.name).is_err() {
                    return;
                }
                let change = self.directory.lock().set(peer.member.id, &peer.name, &id, row);
                let Some(change) = change else { return };
                let Ok(client_id) = Uuid::parse_str(&id) else { return };
                let server = &*peer.name;
                match &change {
                    Change::Opened(ClientRow { name, ip, port, .. }) => {
                        let opened = SysEvent::ClientOpened { client_id, name, ip: *ip, port: *port, server };
                        hub.announce_of(server, &opened, batch);
                    }
                    Change::Named(old, row) => {
                        let named = SysEvent::ClientNamed { client_id, old, name: &row.name };
                        hub.announce_of(server, &named, batch);
                    }
                }
            }
            Row::Closed(id, closed) => {
                let row = self.directory.lock().close(peer.member.id, &id);
                if let Some(row) = row {
                    announce_closed(hub, &peer.name, &id, &row, Some(&closed), &closed.reason, batch);
                }
            }
        }
    }

    fn end_snapshot(&self, hub: &Hub, peer: &Arc<Peer>, batch: &mut Batch) {
        let (patterns, services) = peer.copies.lock().end_snapshot();
        self.withdraw(hub, peer, patterns.iter(), services.iter());
        let gone = self.directory.lock().end_snapshot(peer.member.id);
        for (id, row) in gone {
            announce_closed(hub, &peer.name, &id, &row, None, "server was out of reach", batch);
        }
    }

    /// Removes subscriptions and services that a server no longer has.
    fn withdraw<'a>(
        &self,
        hub: &Hub,
        peer: &Arc<Peer>,
        patterns: impl Iterator<Item = &'a String>,
        services: impl Iterator<Item = &'a String>,
    ) {
        let (remote, server): (Arc<dyn Remote>, Arc<dyn RemoteServer>) = (peer.clone(), peer.clone());
        for pattern in patterns.filter_map(|key| Pattern::parse(key).ok()) {
            hub.channels.set_remote(&pattern, &remote, None);
        }
        services.for_each(|name| self.services.set_remote(name, &server, None));
    }
}

impl Own {
    fn heartbeat(&self, hub: &Hub, sent_us: u64, now: Now) -> Control {
        let digests = [self.interest.digest(), self.services.digest(), self.clients.digest()];
        Control::Heartbeat { digests, sent_us, id_clock: hub.channels.history.next_id(now.unix_ms, 1).place }
    }

    /// Notes a row that is about to be told. Returns whether it is new.
    fn note(&mut self, row: &Row) -> bool {
        match row {
            Row::Interest(pattern, share) => self.interest.set(pattern, share.clone()).0,
            Row::Service(name, offer) => self.services.set(name, offer.clone()).0,
            Row::Client(id, row) => self.clients.set(id, Some(row.clone())).0,
            Row::Closed(..) => false,
        }
    }
}

/// Tells a server that everything sent before its heartbeat has arrived.
fn acknowledge(hub: &Hub, peer: &Arc<Peer>, sent_us: u64, batch: &mut Batch) {
    let is_new = hub.counters.clients_total.get() == 0;
    send(peer, &Control::HeartbeatAck { sent_us, is_new }, batch);
}

/// The clients here that have subscriptions.
pub fn subscribers(hub: &Hub) -> impl Iterator<Item = Arc<Client>> {
    let subscribed = hub.clients.all().into_iter().filter(|client| client.subscription_count() > 0);
    subscribed.take(MAX_TOLD_OF_GAP)
}

/// Notifies clients that messages from a server may be missing, and why.
pub fn tell_gap(
    hub: &Hub,
    server: &str,
    why: &str,
    clients: impl IntoIterator<Item = Arc<Client>>,
    batch: &mut Batch,
) {
    let notice = format!("messages from {server} may be missing: {why}");
    for client in clients {
        hub.tell(&client, &Out::Notice("gap", &notice), 0, batch);
    }
}

/// Queues a control frame for one server.
fn send(peer: &Arc<Peer>, what: &Control, batch: &mut Batch) {
    queue(peer, &encoded(what), batch);
}

/// Queues a frame for one server.
pub fn queue(peer: &Arc<Peer>, frame: &Encoded, batch: &mut Batch) {
    let remote: Arc<dyn Remote> = peer.clone();
    batch.send(&remote, frame);
}

fn encoded(what: &Control) -> Encoded {
    let mut bytes = Vec::new();
    frame::push_control(what, &mut bytes);
    Encoded::new(Block::from(bytes))
}

fn shared(hub: &Hub, pattern: &Pattern) -> Option<Share> {
    Some(hub.channels.share(pattern)).filter(|share| !share.is_empty())
}

/// Drops invalid group names: no client can be in such a group.
fn known_groups(mut share: Share) -> Share {
    share.groups.retain(|name, members| client_str(name).is_ok() && *members > 0);
    share
}

/// The row of a client here.
pub fn row(client: &Client) -> ClientRow {
    ClientRow {
        name: client.name().to_string(),
        ip: client.ip(),
        port: client.addr.port(),
        since_ms: client.connected.unix_ms,
        account: client.account().as_deref().map(str::to_owned),
    }
}

/// Delivers messages that another server accepted to the subscribers here. Never forwards them. Those with a key that
/// is known are left out: their publisher has repeated them at another server, because it had no answer.
fn deliver(hub: &Hub, peer: &Arc<Peer>, run: &frame::Run<'_>, batch: &mut Batch) {
    if run.once.is_empty() {
        deliver_part(hub, peer, run, 0..run.items.len(), batch);
        return;
    }
    let mut once = hub.once.lock();
    for part in once.parts(run.channel, &run.once, run.items.len(), batch.now.instant) {
        if part.taken.is_some() {
            continue;
        }
        let receivers = deliver_part(hub, peer, run, part.messages.clone(), batch);
        let first_seq = run.first_seq + part.messages.start as u64;
        let taken = Taken {
            origin: Some(peer.origin.clone()),
            published: Published { first_seq, first_id: run.first_id.after(part.messages.start), receivers },
        };
        let keys: Vec<_> = run.once.iter().filter_map(|keys| keys.within(&part.messages)).collect();
        once.note(run.channel, &keys, &taken, batch.now.instant);
    }
}

/// Delivers a part of a run. Returns to how many clients.
fn deliver_part(
    hub: &Hub,
    peer: &Arc<Peer>,
    run: &frame::Run<'_>,
    part: Range<usize>,
    batch: &mut Batch,
) -> u64 {
    let at = Stamp::of(run.at_ms);
    let common = hub.channels.tail.origin().filter(|_| run.first_id.position().is_some());
    let arrived = Run {
        channel: run.channel,
        origin: common.unwrap_or(&peer.origin),
        from: run.from,
        at: &at,
        first_seq: run.first_seq + part.start as u64,
        first_id: run.first_id.after(part.start),
        items: &run.items[part],
        once: &[],
        previous: run.previous,
    };
    let wanted = Wanted { plain: run.plain, groups: &run.groups };
    let delivered = hub.channels.deliver(&arrived, wanted, batch);
    if let Some(hook) = hub.publish_hook.get() {
        hook.forwarded(&arrived, wanted, batch);
    }
    match delivered {
        Ok(receivers) => {
            batch.messages_out += receivers * arrived.items.len() as u64;
            receivers
        }
        Err(refusal) => {
            log::debug!(server = &*peer.name; "cannot deliver a message from it: {refusal}");
            0
        }
    }
}

fn announce_closed(
    hub: &Hub,
    server: &str,
    id: &str,
    row: &ClientRow,
    closed: Option<&Closed>,
    reason: &str,
    batch: &mut Batch,
) {
    let Ok(client_id) = Uuid::parse_str(id) else { return };
    let since = Duration::from_millis(batch.now.unix_ms.saturating_sub(row.since_ms).max(0) as u64);
    let event = SysEvent::ClientClosed {
        client_id,
        name: &row.name,
        ip: row.ip,
        port: row.port,
        server,
        duration_s: closed.map_or_else(|| seconds(since), |closed| closed.duration_s),
        reason,
        messages_in: closed.map(|closed| closed.messages_in),
        messages_out: closed.map(|closed| closed.messages_out),
    };
    hub.announce_of(server, &event, batch);
}
