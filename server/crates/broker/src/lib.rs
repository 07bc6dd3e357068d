//! Routes messages within one server: connected clients, their subscriptions, and fan-out.
//!
//! This crate is synchronous and performs no I/O. Work happens in *turns*: a turn is one scheduling
//! slice of a connection. Callers pass in a [`TurnContext`], which supplies the current time and
//! collects the outboxes (output queues) that need flushing.
//!
//! The rest of the server plugs in through traits: a [`Stream`] carries bytes, a [`Format`] encodes
//! messages for one protocol, a [`Remote`] represents another server of the cluster (a *peer*), and
//! an [`Observer`] receives client lifecycle events.

pub mod channel;
mod client;
mod commit;
mod counters;
pub mod dedup;
pub mod fair_queue;
pub mod groups;
mod history;
mod message;
pub mod outbox;
pub mod quota;
pub mod retention;
mod routing;
mod sys_event;
pub mod time;
mod turn;

pub use channel::manager::{ChannelManager, ChannelPolicy, RestoredChannel, SubscriberSet};
pub use channel::metadata::{Metadata, MetadataCache};
pub use channel::{Channel, UnsavedState};
pub use client::admission::Admission;
pub use client::manager::{ClientManager, random_name};
pub use client::pending::{Concurrency, PendingCommand};
pub use client::reply::{CommandResult, HttpReply};
pub use client::{
    ChannelFilter, Client, ClientSubscription, FactorProof, Handler, HandlerAction, Login,
    MemberConfig, Owner,
};
pub use commit::{CommitCallback, CommitStatus};
pub use counters::{Counters, Traffic};
pub use history::clock_monitor::ClockMonitor;
pub use history::{
    ActivityIndex, Backlog, CachedRecord, History, HistoryLimits, ReadStart, RecordBuffer,
};
pub use hubbub_shared::names::ANONYMOUS_PREFIX;
pub use hubbub_shared::principal::{AccountId, Credential, Principal};
pub use message::{
    AcceptedBatch, Audience, CommitInfo, Delivered, DeliveryScope, Item, MessageBatch,
    PublishOutcome, Publisher,
};
pub use outbox::format::Format;
pub use outbox::pipe::{FlowControl, Pipe};
pub use outbox::size::{check_size, escaped_len};
pub use outbox::stream::Stream;
pub use quota::log_limit::LogLimit;
pub use routing::matcher::PatternTree;
pub use routing::private::PrivateChannels;
pub use routing::remote::{Interest, Remote};
pub use sys_event::SysEvent;
pub use time::{Now, Rfc3339, seconds};
pub use turn::{DirtyOutboxes, ENTRY_COST, MAX_WORK, NANOS_PER_WORK_UNIT, TurnContext};

use dedup::DedupCache;
use groups::Groups;
use hubbub_shared::encoding::{DirectRef, Outgoing, Payload};
use hubbub_shared::protocol::access::{PING_KEY_PREFIX, TOKEN_PREFIX};
use hubbub_shared::protocol::error::{Code, ProtocolError};
use hubbub_shared::protocol::limits::Limits;
use hubbub_shared::protocol::reply::ClientInfo;
use hubbub_shared::{Timestamp, clock};
use parking_lot::Mutex;
use std::collections::BTreeMap;
use std::net::SocketAddr;
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, OnceLock};
use std::time::Instant;

/// Estimated cost of closing a client (about 30 µs), in the work units of a turn's budget.
const CLOSE_COST: usize = 8 << 10;
/// Estimated cost of removing one subscription, in work units (about 1 µs).
const UNSUBSCRIBE_COST: usize = 256;

/// The reason for closing a connection.
pub enum CloseReason {
    /// The connection is closed without sending an error, for example because the client has
    /// already disconnected. The text is recorded as the reason.
    Silent(&'static str),
    /// The server closes the connection and sends this error.
    Error(ProtocolError),
    /// The server closes the connection and asks the client to reconnect. Holds the error, the
    /// delay before reconnecting in milliseconds, and the alternative servers.
    Reconnect(ProtocolError, u64, Vec<String>),
}

/// Receives the broker's events synchronously, during the turn in which they occur.
pub trait Observer: Send + Sync {
    /// Called when a client connects or its identity changes.
    fn client_updated(&self, _hub: &Broker, _client: &Arc<Client>, _turn: &mut TurnContext) {}
    /// Called after a client is closed. Its outbox no longer accepts data.
    fn client_closed(
        &self,
        broker: &Broker,
        client: &Arc<Client>,
        info: &ClientInfo,
        turn: &mut TurnContext,
    );
    /// Called after this server commits a batch of messages to a durable channel.
    fn batch_committed(&self, _batch: &MessageBatch<'_>, _turn: &mut TurnContext) {}
    /// Called at the end of each turn, before outboxes are flushed.
    fn turn_ended(&self, _hub: &Broker, _turn: &mut TurnContext) {}
}

/// A hook that stores messages for offline subscribers. It runs after delivery to the connected
/// subscribers, outside the channel's lock.
pub trait PublishHook: Send + Sync {
    /// Handles a batch published on this server. Returns the number of offline subscribers it was
    /// stored for.
    fn on_accepted(&self, batch: &AcceptedBatch<'_>, turn: &mut TurnContext) -> u64;
    /// Handles a batch that a peer forwarded for the subscribers in `audience`. This includes
    /// batches that must not be stored (see [`DeliveryScope::Transient`]).
    fn on_forwarded(
        &self,
        batch: &MessageBatch<'_>,
        audience: Audience<'_>,
        turn: &mut TurnContext,
    );
}

/// The clients and channels of one server, and the routing between them.
pub struct Broker {
    /// This server's name.
    pub name: String,
    /// A unique ID, generated each time this server starts. Messages carry it in their `origin`
    /// field to show which process assigned their sequence numbers.
    pub origin: String,
    pub clients: ClientManager,
    /// Connections that may be evicted when the server is full, usually because they have not
    /// logged in yet.
    pub provisional: quota::ProvisionalConnections<Client>,
    pub channels: ChannelManager,
    /// Recently used idempotency keys. This lock is acquired before any channel's lock, and is held
    /// while a batch with keys is published.
    pub dedup: Mutex<DedupCache>,
    /// Consumer groups: work queues whose members acknowledge each message.
    pub groups: Groups,
    /// Set after construction, because the hook itself uses the broker.
    pub publish_hook: OnceLock<Arc<dyn PublishHook>>,
    pub counters: Counters,
    pub limits: Limits,
    observers: Vec<Arc<dyn Observer>>,
    draining: AtomicBool,
    close_log_limit: Mutex<LogLimit>,
    /// Rate-limits [`Broker::log_failure`] for each protocol, so that one cannot drown out another.
    failure_log_limits: Mutex<BTreeMap<&'static str, LogLimit>>,
}

impl Broker {
    pub fn new(
        name: &str,
        origin: &str,
        limits: Limits,
        policy: ChannelPolicy,
        observers: Vec<Arc<dyn Observer>>,
    ) -> Self {
        Broker {
            name: name.to_owned(),
            origin: origin.to_owned(),
            clients: ClientManager::new(limits.max_queue),
            provisional: quota::ProvisionalConnections::default(),
            channels: ChannelManager::new(&limits, policy),
            dedup: Mutex::default(),
            groups: Groups::default(),
            publish_hook: OnceLock::new(),
            counters: Counters::default(),
            limits,
            observers,
            draining: AtomicBool::new(false),
            close_log_limit: Mutex::default(),
            failure_log_limits: Mutex::default(),
        }
    }

    /// Registers a new connection. Output is encoded in `format` until the client's protocol is
    /// detected.
    pub fn open(
        &self,
        addr: SocketAddr,
        stream: Option<Box<dyn Stream>>,
        format: &'static Format,
        turn: &mut TurnContext,
    ) -> Arc<Client> {
        let client = self.clients.open(addr, stream, format, turn.now);
        self.counters.clients_total.add(1);
        let name = client.name();
        let event = SysEvent::ClientOpened {
            client_id: client.id,
            name: name.as_str(),
            ip: addr.ip(),
            port: addr.port(),
            server: &self.name,
        };
        self.publish_sys_event(&event, turn);
        self.notify_client_updated(&client, turn);
        client
    }

    /// Publishes the system event for a client's name change and notifies the observers.
    pub fn publish_rename_event(&self, client: &Arc<Client>, old: &str, turn: &mut TurnContext) {
        let name = client.name();
        let event = SysEvent::ClientNamed {
            client_id: client.id,
            old,
            name: name.as_str(),
        };
        self.publish_sys_event(&event, turn);
        self.notify_client_updated(client, turn);
    }

    /// Notifies the observers that a client has connected or changed its identity.
    pub fn notify_client_updated(&self, client: &Arc<Client>, turn: &mut TurnContext) {
        for observer in &self.observers {
            observer.client_updated(self, client, turn);
        }
    }

    /// Closes a connection: removes the client and its subscriptions, queues the close reason, and
    /// closes the outbox.
    ///
    /// Messages still queued for a slow consumer are dropped.
    pub fn close(&self, client: &Arc<Client>, reason: CloseReason, turn: &mut TurnContext) {
        let (description, code) = match &reason {
            CloseReason::Silent(text) => ((*text).to_owned(), None),
            CloseReason::Error(error) | CloseReason::Reconnect(error, ..) => {
                (error.to_string(), Some(error.code))
            }
        };
        let is_slow_consumer = code == Some(Code::SlowConsumer);
        let Some((mut closed, info)) =
            self.clients
                .close(client, &description, &self.name, turn.now)
        else {
            return;
        };
        client.admission.lock().connection = None;

        let [messages_in, messages_out] =
            [info.messages_in, info.messages_out].map(Option::unwrap_or_default);
        self.counters
            .closed_traffic
            .lock()
            .entry(client.format().name)
            .or_default()
            .add(messages_in, messages_out);
        if is_slow_consumer {
            self.counters.slow_consumers.add(1);
        }

        turn.consume_budget(CLOSE_COST + UNSUBSCRIBE_COST * closed.subscriptions.len());
        for subscription in &closed.subscriptions {
            self.channels.remove_subscription(client, subscription);
        }

        let closing = match &reason {
            CloseReason::Silent(_) => None,
            CloseReason::Error(error) => Some(Outgoing::Closing(error, 0, &[])),
            CloseReason::Reconnect(error, retry_ms, servers) => {
                Some(Outgoing::Closing(error, *retry_ms, servers))
            }
        };
        if let Some(closing) = &closing
            && client.is_plain_http()
        {
            client.put_reply(closing, turn);
        }

        let trailer = closed.trailer.take();
        let push = client.outbox.close(is_slow_consumer, |out| {
            match (closing, &closed.close_frame) {
                (None, _) => {}
                (Some(_), Some(frame)) => out.extend_from_slice(frame),
                (Some(closing), None) => client.encode(&closing, out),
            }
            if let Some(trailer) = trailer {
                trailer(code, out);
            }
        });
        turn.record_push(client, push);
        client.waker.wake();
        self.groups.deliveries.client_closed(client, turn);

        // Do not log connections that sent no bytes, such as health checks and port scans.
        let is_failure = code.is_some_and(|code| code != Code::Draining);
        if is_failure && client.has_input.load(Ordering::Relaxed) {
            self.log_failure(client, &description);
        }

        let suppressed = self.close_log_limit.lock().try_acquire(turn.now.instant);
        if let Some(clients) = suppressed.filter(|clients| *clients > 0) {
            log::debug!(clients; "suppressed log lines for closed clients");
        }
        if suppressed.is_some() {
            log::debug!(
                client = info.name.as_str(),
                id = info.client_id.as_str(),
                addr:% = client.addr,
                encoding = info.encoding.as_str(),
                seconds = info.duration_s,
                reason = description.as_str(),
                messages_in = info.messages_in,
                messages_out = info.messages_out;
                "client closed"
            );
        }

        let event = SysEvent::ClientClosed {
            client_id: client.id,
            name: &info.name,
            ip: client.ip(),
            port: client.addr.port(),
            server: &info.server,
            duration_s: info.duration_s,
            reason: &description,
            messages_in: info.messages_in,
            messages_out: info.messages_out,
        };
        self.publish_sys_event(&event, turn);
        for observer in &self.observers {
            observer.client_closed(self, client, &info, turn);
        }
    }

    /// Returns `true` if old data may be deleted now. Expiry is paused for an hour after the wall
    /// clock jumps.
    pub fn may_expire(&self, now: Now) -> bool {
        self.channels.history.clock.lock().is_steady(now)
    }

    /// Returns a channel's expiry cutoff: older messages have expired. Returns [`Timestamp::MIN`]
    /// if there is no age limit or expiry is paused.
    pub fn expired_before(&self, channel: &str, now: Now) -> Timestamp {
        let default = Some(self.limits.history_age_s);
        let seconds = self
            .channels
            .retention(channel)
            .map_or(default, |retention| retention.seconds);
        let age_ms = seconds.and_then(|seconds| i64::try_from(seconds.saturating_mul(1000)).ok());
        match age_ms {
            Some(ms) if self.may_expire(now) => now.wall.sub_ms(ms),
            _ => Timestamp::MIN,
        }
    }

    /// Publishes a system event about this server.
    pub fn publish_sys_event(&self, event: &SysEvent<'_>, turn: &mut TurnContext) {
        self.publish_sys_event_for(&self.name, event, turn);
    }

    /// Publishes a system event about `server`, to local subscribers only.
    pub fn publish_sys_event_for(
        &self,
        server: &str,
        event: &SysEvent<'_>,
        turn: &mut TurnContext,
    ) {
        let Ok(channel) = self.channels.open(event.channel(), turn.now) else {
            return;
        };
        let Ok(data) = serde_json::to_string(event) else {
            return;
        };
        let publisher = Publisher::named(server, DeliveryScope::Server);
        let item = Item::new(Payload::Json(&data));
        // Fails only if the channel cannot be created, in which case it has no subscribers.
        let _ = self.publish(&channel, &publisher, &[item], turn);
    }

    /// Publishes a batch of messages. The caller must have authorized the publisher.
    #[inline(always)]
    pub fn publish(
        &self,
        channel: &Arc<Channel>,
        publisher: &Publisher<'_>,
        items: &[Item<'_>],
        turn: &mut TurnContext,
    ) -> Result<Delivered, ProtocolError> {
        let channels = &self.channels;
        let mut delivered = channels.publish(channel, publisher, items, &self.origin, turn)?;
        let needs_enqueue = publisher.will_enqueue_routes || delivered.consumer_groups > 0;
        let outcome = &mut delivered.outcome;
        self.finish_publish(channel, publisher, items, outcome, needs_enqueue, turn);
        Ok(delivered)
    }

    /// Delivers a batch that has been committed, together with its jobs.
    pub fn publish_committed(
        &self,
        channel: &Arc<Channel>,
        publisher: &Publisher<'_>,
        items: &[Item<'_>],
        commit: CommitInfo,
        turn: &mut TurnContext,
    ) -> Result<PublishOutcome, ProtocolError> {
        // Without a shared database, the channel numbers the batch like any other.
        let Some(origin) = self.channels.tail.origin() else {
            return Ok(self.publish(channel, publisher, items, turn)?.outcome);
        };
        let batch = MessageBatch {
            channel: &channel.name,
            origin,
            from: publisher.name,
            at: &commit.at,
            first_seq: commit.first_seq,
            first_id: commit.first_id,
            items,
            idempotency_keys: &[],
            previous_position: commit.previous_position,
        };
        for observer in &self.observers {
            observer.batch_committed(&batch, turn);
        }
        let receivers = self
            .channels
            .publish_committed(channel, publisher, &batch, turn)?;
        let mut outcome = PublishOutcome {
            first_seq: commit.first_seq,
            first_id: commit.first_id,
            receivers,
        };
        self.finish_publish(channel, publisher, items, &mut outcome, false, turn);
        Ok(outcome)
    }

    /// Counts a delivered batch, and passes it to the publish hook, which may add receivers.
    #[inline(always)]
    fn finish_publish(
        &self,
        channel: &Channel,
        publisher: &Publisher<'_>,
        items: &[Item<'_>],
        outcome: &mut PublishOutcome,
        needs_enqueue: bool,
        turn: &mut TurnContext,
    ) {
        turn.messages_out += outcome.receivers * items.len() as u64;
        if publisher.scope != DeliveryScope::Server {
            turn.messages_in += items.len() as u64;
        }

        if publisher.scope == DeliveryScope::Cluster
            && let Some(hook) = self.publish_hook.get()
        {
            let batch = AcceptedBatch {
                channel: &channel.name,
                first_id: outcome.first_id,
                items,
                publisher: publisher.client,
                commit_status: publisher.commit_status,
                needs_enqueue,
            };
            outcome.receivers += hook.on_accepted(&batch, turn);
        }
    }

    /// Moves the turn's message counts into the server's counters.
    pub fn flush_counters(&self, turn: &mut TurnContext) {
        self.counters
            .messages_in
            .add(std::mem::take(&mut turn.messages_in));
        self.counters
            .messages_out
            .add(std::mem::take(&mut turn.messages_out));
    }

    /// Encodes `output` in the client's format and queues it, or keeps it for
    /// [`Client::take_reply`] if the client uses HTTP. Returns `true` if it was accepted.
    ///
    /// `messages` is added to the number of messages that the client has received.
    pub fn send(
        &self,
        client: &Arc<Client>,
        output: &Outgoing<'_>,
        messages: u64,
        turn: &mut TurnContext,
    ) -> bool {
        if client.is_plain_http() {
            return client.put_reply(output, turn);
        }
        turn.write(client, messages, |out| client.encode(output, out))
    }

    /// Queues a direct message to one connection.
    pub fn send_direct(
        &self,
        recipient: &Arc<Client>,
        direct: DirectRef<'_>,
        turn: &mut TurnContext,
    ) -> Result<(), ProtocolError> {
        if !recipient.accepts_direct() {
            let name = recipient.name();
            let format = recipient.format();
            let message = if format.receives_messages {
                format!("{name} does not accept direct messages")
            } else {
                let protocol = format.name;
                format!(
                    "{name} uses the {protocol} protocol, which does not support direct messages"
                )
            };
            return Err(ProtocolError::new(Code::NotAllowed, message));
        }

        if !self.send(recipient, &Outgoing::Direct(direct), 1, turn) {
            let name = recipient.name();
            let message = format!("{name} is a slow consumer and is being disconnected");
            return Err(ProtocolError::new(Code::NoSuchClient, message));
        }
        self.counters.messages_out.add(1);
        Ok(())
    }

    /// Queues a direct message to each of `recipients` and returns the IDs of the clients that
    /// accepted it.
    ///
    /// Fails only if every recipient rejects the message. If the idempotency `key` was used
    /// recently, the message is a duplicate and is not delivered again.
    pub fn send_direct_to_all(
        &self,
        recipients: &[Arc<Client>],
        direct: DirectRef<'_>,
        key: Option<&str>,
        turn: &mut TurnContext,
    ) -> Result<Vec<String>, ProtocolError> {
        let now = turn.now.instant;
        let mut dedup = key.map(|key| (key, self.dedup.lock()));
        if let Some((key, dedup)) = &mut dedup
            && dedup.contains_direct(key, now)
        {
            let accepting = recipients.iter().filter(|client| client.accepts_direct());
            return Ok(accepting.map(|client| client.id.to_string()).collect());
        }

        let mut delivered = Vec::new();
        let mut last_error = None;
        for client in recipients {
            match self.send_direct(client, direct, turn) {
                Ok(()) => delivered.push(client.id.to_string()),
                Err(error) => last_error = Some(error),
            }
        }
        if let Some(error) = last_error
            && delivered.is_empty()
        {
            return Err(error);
        }

        if let Some((key, dedup)) = &mut dedup {
            dedup.record_direct(key, now);
        }
        Ok(delivered)
    }

    /// Returns `true` if this server recently accepted a direct message with this idempotency key.
    pub fn has_direct_key(&self, key: &str, now: Instant) -> bool {
        self.dedup.lock().contains_direct(key, now)
    }

    /// Records the idempotency key of a direct message that was stored for later delivery.
    pub fn record_direct_key(&self, key: &str, now: Instant) {
        let mut dedup = self.dedup.lock();
        if !dedup.contains_direct(key, now) {
            dedup.record_direct(key, now);
        }
    }

    /// Logs why a client's connection or message has failed, subject to a rate limit. Devices rarely
    /// show the reason, and some protocols cannot carry it. `reason` must not contain payloads. It
    /// may quote a token or a ping key that was sent in the wrong place, which is left out.
    pub fn log_failure(&self, client: &Client, reason: &str) {
        let protocol = client.format().name;
        let is_public =
            |word: &&str| !word.contains(TOKEN_PREFIX) && !word.contains(PING_KEY_PREFIX);
        let words = Vec::from_iter(reason.split(' ').filter(is_public));
        let reason = &*format!("{:.500}", words.join(" "));
        let mut limits = self.failure_log_limits.lock();
        let limit = limits.entry(protocol).or_default();
        let suppressed = limit.try_acquire_for(quota::network(client.ip()), reason, clock::now());
        drop(limits);
        if let Some(suppressed) = suppressed {
            let name = client.name();
            log::info!(
                addr:% = client.ip(), client = name.as_str(), protocol, reason, suppressed;
                "client failed"
            );
        }
    }

    /// Queues an error reply to a client. Returns `true` if it was queued.
    pub fn send_error(
        &self,
        client: &Arc<Client>,
        id: Option<&str>,
        error: &ProtocolError,
        turn: &mut TurnContext,
    ) -> bool {
        self.counters.errors.add(1);
        self.send(client, &Outgoing::Error(id, error), 0, turn)
    }

    /// Notifies the observers and updates the counters at the end of a turn. Must be called before
    /// flushing outboxes.
    pub fn finish_turn(&self, turn: &mut TurnContext) {
        for observer in &self.observers {
            observer.turn_ended(self, turn);
        }
        self.flush_counters(turn);
    }

    /// Disconnects a client whose outbox has overflowed.
    pub fn close_overflowed(&self, client: &Arc<Client>, turn: &mut TurnContext) {
        let max = self.limits.max_queue;
        let message = if quota::memory::may_hold(max) {
            format!("slow consumer: more than {max} bytes were queued")
        } else {
            "slow consumer: too much data was queued while this server was low on memory".to_owned()
        };
        let error = ProtocolError::new(Code::SlowConsumer, message);
        self.close(client, CloseReason::Error(error), turn);
    }

    /// Starts draining, after which the server accepts no new clients or commands.
    pub fn begin_drain(&self, turn: &mut TurnContext) {
        if !self.draining.swap(true, Ordering::Relaxed) {
            let Broker { name, origin, .. } = self;
            self.publish_sys_event(&SysEvent::ServerLeft { name, origin }, turn);
        }
    }

    pub fn is_draining(&self) -> bool {
        self.draining.load(Ordering::Relaxed)
    }

    /// Returns the error that new clients and commands receive while the server is draining.
    pub fn draining_error(&self) -> ProtocolError {
        ProtocolError::new(Code::Draining, format!("{} is shutting down", self.name))
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use hubbub_shared::names::ClientName;

    #[test]
    fn direct_message_fails_only_if_no_connection_accepts_it() {
        static REPLIES_ONLY: Format = Format::replies_only("old", |_, _| {});
        let broker = Broker::new("alpha", "a", Limits::default(), Default::default(), vec![]);
        let mut turn = TurnContext::new(Now::read());
        let turn = &mut turn;
        let [legacy, native] = [&REPLIES_ONLY, &outbox::format::TEXT].map(|format| {
            let client = broker.open(SocketAddr::from(([127, 0, 0, 1], 9)), None, format, turn);
            broker
                .clients
                .rename(
                    &client,
                    ClientName::parse("bob").expect("valid name"),
                    false,
                )
                .expect("name is available");
            client
        });
        let direct = DirectRef {
            stored: None,
            is_quiet: false,
            from: "eve",
            origin: "a",
            at: "now",
            payload: Payload::Text("hi"),
        };
        let error = broker
            .send_direct_to_all(std::slice::from_ref(&legacy), direct, Some("a1"), turn)
            .expect_err("protocol has no direct messages");
        assert_eq!(error.code, Code::NotAllowed);
        for _ in 0..2 {
            let recipient_ids = broker
                .send_direct_to_all(&broker.clients.find("bob"), direct, Some("a1"), turn)
                .expect("one connection accepts it");
            assert_eq!(recipient_ids, [native.id.to_string()]);
        }
        assert_eq!((native.outbox.messages(), legacy.outbox.messages()), (1, 0));
    }
}
