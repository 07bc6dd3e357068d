//! Services and questions across servers: tells linked servers which services are offered here, records theirs, and
//! forwards requests in both directions.

use super::dispatch::reply;
use super::pending::{GatherCallback, Pending, ScatterGather, ReplyTo, Request, PendingKind};
use super::service::Service;
use super::{Services, ARCHIVE_KEY};
use hubbub_hub::{TurnContext, Hub, HistoryLimits, PendingCommand, Remote, Since};
use hubbub_shared::encoding::Payload;
use hubbub_shared::event::Message;
use hubbub_shared::message_id::MessageId;
use hubbub_shared::names::{ClientName, Pattern};
use hubbub_shared::refusal::{Code, ProtocolError};
use serde::{Deserialize, Serialize};
use std::collections::{BTreeMap, BTreeSet};
use std::ops::Bound;
use std::sync::Arc;
use std::time::Duration;

/// A linked server that can be sent requests.
pub trait RemoteServer: Remote {
    /// The round-trip time to it, in microseconds.
    fn rtt_us(&self) -> u32;
    /// Appends a request in the encoding of the links.
    fn push_request(&self, request: &RemoteRequest<'_>, out: &mut Vec<u8>);
    /// Appends the reply to a request from that server.
    fn push_reply(&self, id: u64, result: Result<Payload<'_>, &ProtocolError>, out: &mut Vec<u8>);
}

/// A request as one server forwards it to another.
#[derive(Debug, Clone, Copy, PartialEq)]
pub struct RemoteRequest<'a> {
    /// Its id on the server that sent it.
    pub id: u64,
    /// The service.
    pub service: &'a str,
    /// The caller's name.
    pub from: &'a str,
    /// The payload.
    pub payload: Payload<'a>,
    /// The remaining timeout.
    pub timeout: Duration,
}

/// A service that clients of one server offer.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Offer {
    /// What it does.
    pub about: String,
    /// How many clients offer it.
    pub providers: u32,
}

/// The service by which servers ask each other about themselves. Clients can neither offer nor request it.
pub const PEER_QUERY_SERVICE: &str = "$server.ask";

/// A question to other servers, and to this server's disk.
pub struct GatherRequest<'a> {
    /// The question, as JSON.
    pub query: &'a str,
    /// Who must answer.
    pub targets: GatherTargets,
    /// How long they may take.
    pub timeout: Duration,
    /// Whose command it belongs to.
    pub reply_to: ReplyTo,
    /// Uses the answers.
    pub on_complete: GatherCallback,
}

/// A query for stored messages.
#[derive(Debug, Clone)]
pub enum Lookup {
    /// The last messages of a channel since some point, at most `limit`. The answer is a [`HistoryReply`], or null if
    /// the disk does not know the channel.
    ///
    /// [`HistoryReply`]: hubbub_shared::reply::HistoryReply
    Last {
        /// The channel.
        channel: String,
        /// The earliest message.
        since: Since,
        /// The most messages.
        limit: usize,
        /// The retention to apply, unless the channel is durable.
        window: Option<RetentionWindow>,
    },
    /// The first messages after a place in the channels that the patterns cover. The answer is a [`Page`].
    After {
        /// The channels and patterns.
        patterns: Vec<Pattern>,
        /// The place after which non-durable messages are read.
        hlc: u64,
        /// The position after which durable messages are read.
        position: u64,
        /// Whether to fill in [`Page::evicted`].
        include_evicted: bool,
    },
}

/// The retention of a non-durable channel, which covers its messages in memory and in the database together.
///
/// The database is written behind and trimmed lazily, so it may hold messages that newer ones have evicted.
#[derive(Debug, Clone)]
pub struct RetentionWindow {
    /// The maximum number of messages, and their maximum total size.
    pub limits: HistoryLimits,
    /// The ids of the messages in memory, and their sizes in bytes.
    pub in_memory: Vec<(MessageId, usize)>,
    /// The place up to which this server has lost messages that the database may never have had, or 0.
    pub evicted_hlc: u64,
}

impl RetentionWindow {
    /// Returns the ids of the newest messages that fit the limits, given the ids and sizes of those in the database.
    ///
    /// A message that alone exceeds the limit is not retained, and evicts nothing.
    pub fn retained(&self, stored: impl Iterator<Item = (MessageId, usize)>) -> BTreeSet<MessageId> {
        let sizes: BTreeMap<MessageId, usize> = stored.chain(self.in_memory.iter().copied()).collect();
        let mut total = 0;
        sizes.into_iter()
            .rev()
            .filter(|(_, bytes)| *bytes <= self.limits.bytes)
            .take(self.limits.messages)
            .take_while(|(_, bytes)| {
                total += bytes;
                total <= self.limits.bytes
            })
            .map(|(id, _)| id)
            .collect()
    }
}

/// Messages in the order of their ids.
#[derive(Debug, Default, Serialize, Deserialize)]
pub struct Page {
    /// The messages.
    pub messages: Vec<Message>,
    /// The last id that it covers, if there are later messages.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub until: Option<MessageId>,
    /// Whether a server has one of the channels, even if it has no messages.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub is_known: bool,
    /// The last position of a durable message, if the database was read.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub head: Option<u64>,
    /// The channels that have lost messages after the start of the page to their retention, with the id of the last one.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub evicted: Vec<(String, MessageId)>,
}

impl Page {
    /// Keeps the first messages within these limits, at least one. The page covers no more than these then.
    ///
    /// Messages of several servers with the same `place` stay together, because the next page is read after a place.
    pub fn truncate(&mut self, limit: usize, max_bytes: usize) {
        let mut bytes = 0;
        let fits = self.messages.iter().take(limit).take_while(|message| {
            bytes += message_bytes(message);
            bytes <= max_bytes
        });
        let mut count = fits.count().max(1);
        let hlc = |index: usize| self.messages.get(index)?.id.map(|id| id.hlc);
        while hlc(count).is_some() && hlc(count) == hlc(count - 1) {
            count += 1;
        }
        if count < self.messages.len() {
            self.messages.truncate(count);
            self.until = self.messages.last().and_then(|last| last.id);
        }
    }

    /// Joins the pages of several sources. It covers only what all of them cover.
    pub fn merge(pages: impl IntoIterator<Item = Page>) -> Page {
        let mut merged = Page::default();
        for page in pages {
            merged.is_known |= page.is_known;
            merged.head = merged.head.max(page.head);
            merged.until = [merged.until, page.until].into_iter().flatten().min();
            merged.messages.extend(page.messages);
            merged.evicted.extend(page.evicted);
        }
        merged.messages.retain(|message| merged.until.is_none_or(|until| message.id <= Some(until)));
        merged.messages.sort_by_key(|message| message.id);
        merged.messages.dedup_by_key(|message| message.id);
        merged
    }
}

/// The approximate size of a message in a reply.
pub fn message_bytes(message: &Message) -> usize {
    250 + message.channel.len() + message.data.get().len() + message.headers.bytes()
}

/// How long the database may take to answer a question. A guess: a disk that is very busy.
pub const DATABASE_TIMEOUT: Duration = Duration::from_secs(10);

/// The name of the database among the sources that did not answer. No server can have it, because it contains a space.
pub const DATABASE_SOURCE: &str = "the database";

/// Returns the error of a read that the database has failed, or not answered within [`DATABASE_TIMEOUT`].
pub fn database_read_error() -> ProtocolError {
    ProtocolError::new(Code::Storage, "the database cannot be read right now; try again later")
}

/// This server's disk.
pub trait Archive: Send + Sync {
    /// Queues a request of the tenant with this id. The answer arrives in [`Services::on_archive_response`].
    fn lookup(&self, query_id: u64, tenant: u64, lookup: Lookup);
}

/// The servers to ask.
#[derive(Default)]
pub struct GatherTargets {
    /// Those with a link.
    pub servers: Vec<Arc<dyn RemoteServer>>,
    /// The names of those that cannot be reached.
    pub missing: Vec<String>,
    /// What to look up on this server's disk.
    pub lookup: Option<Lookup>,
}

impl GatherTargets {
    /// Whether nobody is asked.
    pub fn is_empty(&self) -> bool {
        self.servers.is_empty() && self.lookup.is_none()
    }
}

impl Services {
    /// Asks other servers and the disk. The answers are used when all are there, or at the deadline. The disk has at least
    /// [`DATABASE_TIMEOUT`], after which its answer is [`database_read_error`].
    pub fn scatter_gather(&self, hub: &Hub, gather: GatherRequest<'_>, turn: &mut TurnContext) {
        let GatherRequest { query, targets, timeout, reply_to, on_complete } = gather;
        let (from, tenant, _pending_command) = match &reply_to {
            ReplyTo::Client(client, _) => {
                (client.name().to_string(), client.tenant().id, Some(PendingCommand::new(client)))
            }
            ReplyTo::Server(server, _) => (server.name().to_string(), server.key(), None),
        };
        let key_and_name = |server: &Arc<dyn RemoteServer>| (server.key(), server.name().clone());
        let archive = self.archive.get().zip(targets.lookup);
        let database = archive.is_some().then(|| (ARCHIVE_KEY, Arc::from(hub.name.as_str())));
        let pending = Box::new(Pending {
            reply_to,
            started: turn.now.instant,
            deadline: turn.now.instant + timeout,
            kind: PendingKind::ScatterGather(ScatterGather {
                waiting: targets.servers.iter().map(key_and_name).chain(database).collect(),
                missing: targets.missing,
                responses: Vec::new(),
                on_complete,
                _pending_command,
            }),
        });
        let id = {
            let mut dispatch = self.dispatch.lock();
            self.notify_if_earliest(pending.deadline, &dispatch);
            dispatch.pending.insert(pending).0
        };
        if let Some((archive, lookup)) = archive {
            archive.lookup(id, tenant, lookup);
        }
        let payload = Payload::Json(query);
        let request = RemoteRequest { id, service: PEER_QUERY_SERVICE, from: &from, payload, timeout };
        for server in targets.servers {
            let remote: Arc<dyn Remote> = server.clone();
            turn.write_to_peer(&remote, |out| server.push_request(&request, out));
        }
    }

    /// Whether a question still waits for the disk. It does not after its deadline, or once its client has left.
    pub fn is_waiting_for_archive(&self, id: u64) -> bool {
        self.dispatch.lock().pending.get(id, ARCHIVE_KEY).is_some()
    }

    /// Handles the disk's answer to a question.
    pub fn on_archive_response(&self, hub: &Hub, id: u64, response: Result<String, ProtocolError>, turn: &mut TurnContext) {
        let result = response.as_ref().map(|response| Payload::Text(response)).map_err(Clone::clone);
        self.on_peer_reply(hub, ARCHIVE_KEY, id, result, turn);
    }

    /// Starts to record changes for other servers.
    pub fn start_change_tracking(&self) {
        self.dispatch.lock().changed.get_or_insert_default();
    }

    /// Stops recording changes, because there are no other servers.
    pub fn stop_change_tracking(&self) {
        self.dispatch.lock().changed = None;
    }

    /// Takes the services whose providers here changed since the last call.
    pub fn take_changes(&self) -> BTreeSet<Arc<str>> {
        self.dispatch.lock().changed.as_mut().map(std::mem::take).unwrap_or_default()
    }

    /// The offer of clients here for one service.
    pub fn local_offer(&self, name: &str) -> Option<Offer> {
        self.dispatch.lock().services.get(name).and_then(Service::offer)
    }

    /// The next services in alphabetical order, with the offers of clients here.
    pub fn offers_after(&self, name: &str, limit: usize) -> Vec<(Arc<str>, Option<Offer>)> {
        let dispatch = self.dispatch.lock();
        let next = dispatch.services.range::<str, _>((Bound::Excluded(name), Bound::Unbounded)).take(limit);
        next.map(|(name, service)| (name.clone(), service.offer())).collect()
    }

    /// Records what another server offers.
    pub fn set_remote(&self, name: &str, server: &Arc<dyn RemoteServer>, offer: Option<Offer>) {
        let mut dispatch = self.dispatch.lock();
        if let Some(offer) = offer {
            let service = dispatch.services.entry(name.into()).or_insert_with(|| Service::new(&offer.about));
            service.servers.retain(|other| other.key() != server.key());
            service.servers.push(server.clone());
        } else if let Some(service) = dispatch.services.get_mut(name) {
            service.servers.retain(|other| other.key() != server.key());
            dispatch.remove_if_unused(name);
        }
    }

    /// Handles a lost link. Requests that the server had go to other providers, and its own requests are dropped.
    pub fn on_peer_lost(&self, key: u64, hub: &Hub, turn: &mut TurnContext) {
        drop(self.dispatch.lock().pending.take_by_caller(key));
        self.on_responder_lost(key, hub, turn);
    }

    /// Handles a request that another server forwards.
    pub fn on_peer_request(
        &self,
        hub: &Hub,
        server: &Arc<dyn RemoteServer>,
        request: &RemoteRequest<'_>,
        turn: &mut TurnContext,
    ) {
        let RemoteRequest { id, service, from, payload, timeout } = *request;
        let reject = |error: &ProtocolError, turn: &mut TurnContext| {
            let remote: Arc<dyn Remote> = server.clone();
            turn.write_to_peer(&remote, |out| server.push_reply(id, Err(error), out));
        };
        let Ok(from) = ClientName::parse(from) else {
            return reject(&ProtocolError::new(Code::BadName, "the caller has no valid name"), turn);
        };
        if hub.is_draining() {
            return reject(&ProtocolError::new(Code::NoResponders, hub.draining_error().message), turn);
        }
        let pending = Box::new(Pending {
            reply_to: ReplyTo::Server(server.clone(), id),
            started: turn.now.instant,
            deadline: turn.now.instant + timeout.min(hubbub_shared::limits::MAX_REQUEST_TIMEOUT),
            kind: PendingKind::Request(Request {
                from,
                service: service.into(),
                payload: payload.to_buf().into(),
                charged_bytes: 0,
                _lease: Default::default(),
                fairness_key: server.key(),
                tried: Vec::new(),
                idempotency_key: None,
                ticket: None,
            }),
        });
        self.start_request(&mut self.dispatch.lock(), pending, hub, turn);
    }

    /// Handles another server's reply to a request or a question.
    pub fn on_peer_reply(
        &self,
        hub: &Hub,
        server: u64,
        id: u64,
        result: Result<Payload<'_>, ProtocolError>,
        turn: &mut TurnContext,
    ) {
        let completed = {
            let mut dispatch = self.dispatch.lock();
            let Some(pending) = dispatch.pending.get(id, server) else { return };
            if let PendingKind::ScatterGather(gather) = &mut pending.kind {
                gather.responses.push(result.map(|response| response.to_str().into_owned()));
                dispatch.pending.mark_responded(id, server).map(|pending| (pending, Ok(Payload::Json("null"))))
            } else {
                let Some(pending) = dispatch.pending.take(id, server) else { return };
                // The server's last provider has gone, but other servers may have some.
                if result.as_ref().is_err_and(|error| error.code == Code::NoResponders) {
                    return dispatch.redeliver(pending, hub, turn);
                }
                dispatch.record_completion(&pending, result.is_ok(), turn);
                // Under the lock, so that a retry finds the request either pending or answered.
                if pending.has_idempotency_key() {
                    return reply(pending, result.as_ref().copied(), hub, turn);
                }
                Some((pending, result))
            }
        };
        if let Some((pending, result)) = completed {
            reply(pending, result.as_ref().copied(), hub, turn);
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn truncation_keeps_equal_clock_values_together() {
        let message = |(hlc, server)| {
            let json = r#"{"channel":"a","from":"ann","seq":1,"origin":"o","at":"now","data":1}"#;
            Message {
                id: Some(MessageId { hlc, server }),
                ..serde_json::from_str(json).expect("a message")
            }
        };
        let messages = [(1, 1), (2, 1), (2, 2), (3, 1)].map(message).into();
        let mut page = Page { messages, ..Page::default() };

        page.truncate(2, usize::MAX);
        assert_eq!((page.messages.len(), page.until), (3, Some(MessageId { hlc: 2, server: 2 })));
    }
}
