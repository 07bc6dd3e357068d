//! The core of the server: who is connected, who is subscribed to what, and delivering messages to subscribers. It
//! is synchronous: it opens no socket or file, starts no task, and takes the time from the [`Batch`] of its caller.
//! The batch also collects which outboxes have something to write.
//!
//! The rest of the server implements its traits: a [`Stream`] carries bytes, a [`Format`] writes the messages of
//! one protocol, a [`Remote`] is another server, and an [`Observer`] is notified about clients.

mod batch;
pub mod block;
pub mod buffers;
mod channel;
mod channel_manager;
mod client;
mod client_manager;
mod clock;
mod counters;
mod eviction;
mod expiry;
mod fan_out;
pub mod format;
pub mod groups;
mod history;
mod interest;
mod log_limit;
mod matcher;
pub mod memory;
mod message;
mod metadata;
pub mod once;
pub mod outbox;
mod pending;
mod pipe;
mod principal;
pub mod quota;
mod remote;
mod size;
mod stream;
mod subscribers;
mod sys_event;
pub mod tail;
pub mod time;

pub use batch::{Batch, Dirty, MAX_WORK, NANOSECONDS_A_UNIT};
pub use channel::{Channel, Retention, Unsaved};
pub use channel_manager::{is_servers_own, ChannelManager, Restored, Source};
pub use client::{ChannelFilter, Client, Handler, Login, Owner, Subscription, Take, Terms};
pub use client_manager::{new_name, ClientManager, UNNAMED};
pub use clock::ClockMonitor;
pub use counters::{Counters, Traffic};
pub use format::Format;
pub use history::{History, Keep, Past, Record, Since};
pub use log_limit::LogLimit;
pub use matcher::PatternTree;
pub use message::{Accepted, Committed, Item, Published, Publisher, Reach, Run, Wanted};
pub use metadata::{Metadata, MetadataCache, Topic};
pub use pending::{CommitReceipt, Completion, PendingCommand};
pub use pipe::{Flow, Pipe};
pub use principal::{AccountId, Credential, Principal};
pub use remote::{Remote, Share};
pub use size::{check_size, escaped_len};
pub use stream::Stream;
pub use sys_event::SysEvent;
pub use time::{seconds, Now, Stamp};

use groups::Groups;
use hubbub_shared::encoding::{Direct, Out, Payload};
use hubbub_shared::limits::Limits;
use hubbub_shared::refusal::{Code, Refusal};
use hubbub_shared::reply::ClientInfo;
use once::{Keys, Once, Taken};
use parking_lot::Mutex;
use std::net::SocketAddr;
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, OnceLock};
use std::time::Instant;

/// The work of removing a client, and each of its subscriptions, in the batch's unit. A guess at 30 and 1 µs.
const CLOSED: usize = 8 << 10;
const SUBSCRIPTION: usize = 256;

/// The keys of direct messages are remembered under this name, which no channel can have.
const DIRECT: &str = "$msg";

/// Why a connection ends.
pub enum Farewell {
    /// The client closed it or asked to. Nothing is sent.
    Left(&'static str),
    /// The hub closes it and sends the reason.
    Sent(Refusal),
    /// The same, with when to reconnect, in milliseconds, and to which servers.
    Away(Refusal, u64, Vec<String>),
}

/// Is notified when clients come, change their name, or go, within the batch in which that happens.
pub trait Observer: Send + Sync {
    /// A client has connected, or has a new name.
    fn client_is(&self, _hub: &Hub, _client: &Arc<Client>, _batch: &mut Batch) {}
    /// A client has gone. Nothing can be queued to it any more.
    fn client_closed(&self, hub: &Hub, client: &Arc<Client>, info: &ClientInfo, batch: &mut Batch);
    /// This server has committed a run of durable messages.
    fn committed(&self, _run: &Run<'_>, _batch: &mut Batch) {}
    /// A batch is about to end.
    fn batch_ends(&self, _hub: &Hub, _batch: &mut Batch) {}
}

/// Keeps messages for subscribers that are not connected. It is called after the fan-out, outside the channel's lock.
pub trait PublishHook: Send + Sync {
    /// Handles a run that this server has accepted. Returns for how many absent subscribers it is kept.
    fn accepted(&self, run: &Accepted<'_>, batch: &mut Batch) -> u64;
    /// Handles a run that another server has accepted, and has forwarded for the subscribers in `wanted`. It may be transient.
    fn forwarded(&self, run: &Run<'_>, wanted: Wanted<'_>, batch: &mut Batch);
}

/// The state that all connections of one server share.
pub struct Hub {
    /// This server's name.
    pub name: String,
    /// The id of this run of the server: the `origin` of its messages.
    pub origin: String,
    /// The connected clients.
    pub clients: ClientManager,
    /// The connections that are evicted when the server is full.
    pub provisional: quota::Provisional<Client>,
    /// The channels and their subscribers.
    pub channels: ChannelManager,
    /// What was published with a key. Taken before the locks of channels, and held while such a run is published.
    pub once: Mutex<Once>,
    /// The groups whose members acknowledge messages.
    pub groups: Groups,
    /// Sees the messages that this server accepts.
    pub publish_hook: OnceLock<Arc<dyn PublishHook>>,
    /// Counters for `stats`.
    pub counters: Counters,
    /// The configured limits.
    pub limits: Limits,
    observers: Vec<Arc<dyn Observer>>,
    draining: AtomicBool,
    closings: Mutex<LogLimit>,
    /// For the clients that have exceeded a limit, so that ordinary closings do not displace their lines.
    evictions: Mutex<LogLimit>,
}

impl Hub {
    /// A hub without clients.
    pub fn new(name: &str, origin: &str, limits: Limits, observers: Vec<Arc<dyn Observer>>) -> Self {
        Hub {
            name: name.to_owned(),
            origin: origin.to_owned(),
            clients: ClientManager::new(limits.max_queue),
            provisional: quota::Provisional::default(),
            channels: ChannelManager::new(&limits),
            once: Mutex::default(),
            groups: Groups::default(),
            publish_hook: OnceLock::new(),
            counters: Counters::default(),
            limits,
            observers,
            draining: AtomicBool::new(false),
            closings: Mutex::default(),
            evictions: Mutex::default(),
        }
    }

    /// Adds a connection. `format` is used until the client's protocol is known.
    pub fn open(
        &self,
        addr: SocketAddr,
        stream: Option<Box<dyn Stream>>,
        format: &'static Format,
        batch: &mut Batch,
    ) -> Arc<Client> {
        let client = self.clients.open(addr, stream, format, batch.now);
        self.counters.clients_total.add(1);
        let name = client.name();
        let opened = SysEvent::ClientOpened {
            client_id: client.id,
            name: name.as_str(),
            ip: addr.ip(),
            port: addr.port(),
            server: &self.name,
        };
        self.announce(&opened, batch);
        self.client_is(&client, batch);
        client
    }

    /// Announces a client's new name.
    pub fn renamed(&self, client: &Arc<Client>, old: &str, batch: &mut Batch) {
        let name = client.name();
        let named = SysEvent::ClientNamed { client_id: client.id, old, name: name.as_str() };
        self.announce(&named, batch);
        self.client_is(client, batch);
    }

    /// Tells the observers who a client is now.
    pub fn client_is(&self, client: &Arc<Client>, batch: &mut Batch) {
        self.observers.iter().for_each(|observer| observer.client_is(self, client, batch));
    }

    /// Closes a connection. The client is removed from everything at once, and its outbox closes after a last
    /// message with the reason. Messages still queued to a slow consumer are dropped.
    pub fn close(&self, client: &Arc<Client>, farewell: Farewell, batch: &mut Batch) {
        let (reason, code) = match &farewell {
            Farewell::Left(reason) => ((*reason).to_owned(), None),
            Farewell::Sent(refusal) | Farewell::Away(refusal, ..) => {
                (refusal.to_string(), Some(refusal.code))
            }
        };
        let slow = code == Some(Code::SlowConsumer);
        let Some((mut belongings, info)) = self.clients.close(client, &reason, &self.name, batch.now) else {
            return;
        };
        client.admission.lock().connection = None;
        let [messages_in, messages_out] =
            [info.messages_in, info.messages_out].map(Option::unwrap_or_default);
        self.counters.closed.lock().entry(client.format().name).or_default().add(messages_in, messages_out);
        if slow {
            self.counters.slow_consumers.add(1);
        }
        batch.worked(CLOSED + SUBSCRIPTION * belongings.subscriptions.len());
        for subscription in &belongings.subscriptions {
            self.channels.leave(client, subscription);
        }
        let trailer = belongings.trailer.take();
        let push = client.outbox.close(slow, |out| {
            let closing = match &farewell {
                Farewell::Left(_) => None,
                Farewell::Sent(refusal) => Some(Out::Closing(refusal, 0, &[])),
                Farewell::Away(refusal, retry_ms, to) => Some(Out::Closing(refusal, *retry_ms, to)),
            };
            match (closing, &belongings.last_words) {
                (None, _) => {}
                (Some(_), Some(words)) => out.extend_from_slice(words),
                (Some(closing), None) => client.push(&closing, out),
            }
            if let Some(trailer) = trailer {
                trailer(code, out);
            }
        });
        batch.pushed(client, push);
        client.task.wake();
        self.groups.deliveries.client_closed(client, batch);
        if slow || code == Some(Code::TooLarge) {
            // Many clients do not show the reason, and MQTT before version 5 cannot send it.
            if let Some(left_out) = self.evictions.lock().one_more(batch.now.instant) {
                log::info!(
                    client = info.name.as_str(), addr:% = client.addr, encoding = info.encoding.as_str(),
                    reason = reason.as_str(), left_out;
                    "closed a client that exceeded a limit"
                );
            }
        }
        let left_out = self.closings.lock().one_more(batch.now.instant);
        if let Some(clients) = left_out.filter(|clients| *clients > 0) {
            log::debug!(clients; "more clients were closed before");
        }
        if left_out.is_some() {
            log::debug!(
                client = info.name.as_str(), id = info.client_id.as_str(), addr:% = client.addr,
                encoding = info.encoding.as_str(), seconds = info.duration_s, reason = reason.as_str(),
                messages_in = info.messages_in, messages_out = info.messages_out;
                "client closed"
            );
        }
        let closed = SysEvent::ClientClosed {
            client_id: client.id,
            name: &info.name,
            ip: client.ip(),
            port: client.addr.port(),
            server: &info.server,
            duration_s: info.duration_s,
            reason: &reason,
            messages_in: info.messages_in,
            messages_out: info.messages_out,
        };
        self.announce(&closed, batch);
        self.observers.iter().for_each(|observer| observer.client_closed(self, client, &info, batch));
    }

    /// Returns whether data may be deleted for its age. It may not for an hour after the wall clock has jumped.
    pub fn may_expire(&self, now: Now) -> bool {
        self.channels.history.clock.lock().is_steady(now)
    }

    /// Returns the time before which the messages of a channel have expired, in milliseconds since the Unix epoch.
    pub fn expired_before(&self, channel: &str, now: Now) -> i64 {
        let default = Some(self.limits.history_age_s as u64);
        let seconds = self.channels.retention(channel).map_or(default, |retention| retention.seconds);
        let age_ms = seconds.and_then(|seconds| i64::try_from(seconds.saturating_mul(1000)).ok());
        age_ms.filter(|_| self.may_expire(now)).map_or(i64::MIN, |ms| now.unix_ms - ms)
    }

    /// Publishes an event about this server.
    pub fn announce(&self, event: &SysEvent<'_>, batch: &mut Batch) {
        self.announce_of(&self.name, event, batch);
    }

    /// Publishes an event about another server. Each server tells only its own clients.
    pub fn announce_of(&self, server: &str, event: &SysEvent<'_>, batch: &mut Batch) {
        let Ok(channel) = self.channels.open(event.channel(), batch.now) else { return };
        let Ok(data) = serde_json::to_string(event) else { return };
        let publisher = Publisher::named(server, Reach::Server);
        // This fails only if there is no room for the channel, and then it has no subscribers.
        let _ = self.publish(&channel, &publisher, &[Item::new(Payload::Json(&data))], batch);
    }

    /// Publishes a run of messages. The caller must have checked that the publisher may use the channel.
    pub fn publish(
        &self,
        channel: &Arc<Channel>,
        publisher: &Publisher<'_>,
        items: &[Item<'_>],
        batch: &mut Batch,
    ) -> Result<Published, Refusal> {
        let mut published = match publisher.committed.zip(self.channels.tail.origin()) {
            Some((Committed { first_seq, first_id, at, previous }, origin)) => {
                let (name, from) = (&*channel.name, publisher.name);
                let run = Run {
                    channel: name,
                    origin,
                    from,
                    at: &at,
                    first_seq,
                    first_id,
                    items,
                    once: &[],
                    previous,
                };
                self.observers.iter().for_each(|observer| observer.committed(&run, batch));
                let receivers = self.channels.publish_committed(channel, publisher, &run, batch)?;
                Published { first_seq, first_id, receivers }
            }
            None => self.channels.publish(channel, publisher, items, &self.origin, batch)?,
        };
        batch.messages_out += published.receivers * items.len() as u64;
        if publisher.reach != Reach::Server {
            batch.messages_in += items.len() as u64;
        }
        if publisher.reach == Reach::Cluster {
            if let Some(hook) = self.publish_hook.get() {
                let (channel, first_id) = (&*channel.name, published.first_id);
                let run = Accepted {
                    channel,
                    first_id,
                    items,
                    publisher: publisher.client,
                    receipt: publisher.receipt,
                };
                published.receivers += hook.accepted(&run, batch);
            }
        }
        Ok(published)
    }

    /// Adds the messages of the batch to the counters.
    pub fn count(&self, batch: &mut Batch) {
        self.counters.messages_in.add(std::mem::take(&mut batch.messages_in));
        self.counters.messages_out.add(std::mem::take(&mut batch.messages_out));
    }

    /// Queues something to a client. Returns whether it was queued.
    pub fn tell(&self, client: &Arc<Client>, what: &Out<'_>, messages: u64, batch: &mut Batch) -> bool {
        batch.write(client, messages, |out| client.push(what, out))
    }

    /// Queues a direct message to a client.
    pub fn direct(&self, to: &Arc<Client>, direct: Direct<'_>, batch: &mut Batch) -> Result<(), Refusal> {
        if !to.takes_direct() {
            let message = match to.format() {
                format if format.takes_messages => format!("{} does not take direct messages", to.name()),
                format => {
                    format!("{} uses the {} protocol, which has none to clients", to.name(), format.name)
                }
            };
            return Err(Refusal::new(Code::NotAllowed, message));
        }
        if !self.tell(to, &Out::Direct(direct), 1, batch) {
            let message = format!("{} is being closed: it does not read what it is sent", to.name());
            return Err(Refusal::new(Code::NoSuchClient, message));
        }
        self.counters.messages_out.add(1);
        Ok(())
    }

    /// Queues a direct message to the connections of a person. Returns the ids of those that get it, and refuses only if
    /// none does. If the message has a key, it may come again, and is delivered once.
    pub fn direct_to(
        &self,
        to: &[Arc<Client>],
        direct: Direct<'_>,
        key: Option<&str>,
        batch: &mut Batch,
    ) -> Result<Vec<String>, Refusal> {
        let keys = key.map(|key| Keys::split(key.into(), 0));
        let (keys, now) = (keys.as_slice(), batch.now.instant);
        let mut once = (!keys.is_empty()).then(|| self.once.lock());
        if let Some(once) = &mut once {
            if has_come(once, keys, now) {
                let got_it = to.iter().filter(|client| client.takes_direct());
                return Ok(got_it.map(|client| client.id.to_string()).collect());
            }
        }
        let (mut delivered, mut refused) = (Vec::new(), None);
        for client in to {
            match self.direct(client, direct, batch) {
                Ok(()) => delivered.push(client.id.to_string()),
                Err(refusal) => refused = Some(refusal),
            }
        }
        if let Some(refusal) = refused.filter(|_| delivered.is_empty()) {
            return Err(refusal);
        }
        if let Some(once) = &mut once {
            note(once, keys, now);
        }
        Ok(delivered)
    }

    /// Returns whether this server has recently accepted a direct message with this idempotency key.
    pub fn has_direct_key(&self, key: &str, now: Instant) -> bool {
        has_come(&mut self.once.lock(), &[Keys::split(key.into(), 0)], now)
    }

    /// Records the idempotency key of a direct message that was stored.
    pub fn note_direct_key(&self, key: &str, now: Instant) {
        let (mut once, keys) = (self.once.lock(), [Keys::split(key.into(), 0)]);
        if !has_come(&mut once, &keys, now) {
            note(&mut once, &keys, now);
        }
    }

    /// Queues a refusal to a client.
    pub fn refuse(
        &self,
        client: &Arc<Client>,
        id: Option<&str>,
        refusal: &Refusal,
        batch: &mut Batch,
    ) -> bool {
        self.counters.refusals.add(1);
        self.tell(client, &Out::Error(id, refusal), 0, batch)
    }

    /// Ends a batch. Call it before the receivers are written to.
    pub fn settle(&self, batch: &mut Batch) {
        self.observers.iter().for_each(|observer| observer.batch_ends(self, batch));
        self.count(batch);
    }

    /// Closes a client whose queue exceeded its limit.
    pub fn close_overflowed(&self, client: &Arc<Client>, batch: &mut Batch) {
        let message = if memory::may_hold(self.limits.max_queue) {
            format!("you read too slowly: more than {} bytes were waiting", self.limits.max_queue)
        } else {
            "this server is short of memory, and too much was waiting for you".to_owned()
        };
        self.close(client, Farewell::Sent(Refusal::new(Code::SlowConsumer, message)), batch);
    }

    /// Starts to drain: the server accepts no new clients or commands from now on.
    pub fn begin_drain(&self, batch: &mut Batch) {
        if !self.draining.swap(true, Ordering::Relaxed) {
            self.announce(&SysEvent::ServerLeft { name: &self.name, origin: &self.origin }, batch);
        }
    }

    /// Whether the server is draining.
    pub fn is_draining(&self) -> bool {
        self.draining.load(Ordering::Relaxed)
    }

    /// The refusal for new clients and commands while the server drains.
    pub fn stops(&self) -> Refusal {
        Refusal::new(Code::Draining, format!("{} is shutting down", self.name))
    }
}

/// Whether a direct message with this key has come before.
fn has_come(once: &mut Once, keys: &[Keys], now: Instant) -> bool {
    once.parts(DIRECT, keys, 1, now).iter().any(|part| part.taken.is_some())
}

/// Notes the key of a direct message.
fn note(once: &mut Once, keys: &[Keys], now: Instant) {
    for key in keys {
        // Numbered like their keys, so that they are one entry.
        let published = Published { first_seq: key.number, receivers: 1, ..Published::default() };
        once.note(DIRECT, keys, &Taken { origin: None, published }, now);
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use hubbub_shared::names::ClientName;

    #[test]
    fn a_direct_message_is_refused_only_if_no_connection_of_the_person_can_take_it() {
        static OLD: Format = Format::replies_only("old", |_, _| {});
        let (hub, mut batch) = (Hub::new("alpha", "a", Limits::default(), vec![]), Batch::new(Now::read()));
        let batch = &mut batch;
        let [old, new] = [&OLD, &format::TEXT].map(|format| {
            let client = hub.open(SocketAddr::from(([127, 0, 0, 1], 9)), None, format, batch);
            hub.clients.rename(&client, ClientName::parse("bob").expect("a name"), false).expect("free");
            client
        });
        let direct = Direct { from: "eve", origin: "a", at: "now", payload: Payload::Text("hi") };
        let refused =
            hub.direct_to(std::slice::from_ref(&old), direct, Some("a1"), batch).expect_err("it cannot");
        assert_eq!(refused.code, Code::NotAllowed);
        for _ in 0..2 {
            let got_it = hub.direct_to(&hub.clients.find("bob"), direct, Some("a1"), batch).expect("one can");
            assert_eq!(got_it, [new.id.to_string()]);
        }
        assert_eq!((new.outbox.messages(), old.outbox.messages()), (1, 0));
    }
}
