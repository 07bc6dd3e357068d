//! The cluster side of services: exchanging offers with peers, forwarding requests, and
//! scatter-gather queries to peers and the database.

use super::dispatch::reply;
use super::pending::{GatherCallback, Pending, PendingKind, ReplyTo, Request, ScatterGather};
use super::service::Service;
use super::{DATABASE_KEY, Services};
use hubbub_hub::{HistoryLimits, Hub, PendingCommand, Remote, Since, TurnContext};
use hubbub_shared::encoding::Payload;
use hubbub_shared::message::id::MessageId;
use hubbub_shared::names::{ClientName, Pattern};
use hubbub_shared::protocol::error::{Code, ProtocolError};
use hubbub_shared::protocol::event::Message;
use serde::{Deserialize, Serialize};
use std::collections::{BTreeMap, BTreeSet};
use std::ops::Bound;
use std::sync::Arc;
use std::time::Duration;

/// A peer that accepts forwarded requests.
pub trait RemoteServer: Remote {
    /// Returns the round-trip time, in microseconds.
    fn rtt_us(&self) -> u32;
    /// Appends a request to `out`, encoded for the connection to this peer.
    fn push_request(&self, request: &RemoteRequest<'_>, out: &mut Vec<u8>);
    /// Appends the reply to a request from this peer.
    fn push_reply(&self, id: u64, result: Result<Payload<'_>, &ProtocolError>, out: &mut Vec<u8>);
}

/// A request forwarded between servers.
#[derive(Debug, Clone, Copy, PartialEq)]
pub struct RemoteRequest<'a> {
    /// The request's ID on the sending server.
    pub id: u64,
    pub service: &'a str,
    /// The caller's name.
    pub from: &'a str,
    pub payload: Payload<'a>,
    /// The remaining timeout.
    pub timeout: Duration,
}

/// A summary of one server's providers for a service.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Offer {
    /// The service's description.
    pub about: String,
    /// The number of clients that provide the service.
    pub providers: u32,
}

/// The internal service that carries scatter-gather queries. Clients can neither offer nor call it.
pub const PEER_QUERY_SERVICE: &str = "$server.ask";

/// A scatter-gather query to peers and, optionally, the database.
pub struct GatherRequest<'a> {
    /// The query sent to peers, as JSON.
    pub query: &'a str,
    pub targets: GatherTargets,
    /// How long to wait for peers.
    pub timeout: Duration,
    pub reply_to: ReplyTo,
    pub on_complete: GatherCallback,
}

/// A query for stored messages.
#[derive(Debug, Clone)]
pub enum Lookup {
    /// The latest messages of a channel, at most `limit`. The result is a [`HistoryReply`], or null
    /// if no stored messages match.
    ///
    /// [`HistoryReply`]: hubbub_shared::protocol::reply::HistoryReply
    Last {
        channel: String,
        /// Only messages after this point are returned.
        since: Since,
        limit: usize,
        /// The retention to apply, unless the channel is durable.
        window: Option<RetentionWindow>,
    },
    /// The next messages in the channels that match `patterns`. The result is a [`Page`].
    After {
        patterns: Vec<Pattern>,
        /// Non-durable messages are returned if the hybrid logical clock (HLC) timestamp in their
        /// ID is greater than this value.
        hlc: u64,
        /// Durable messages are returned if their position in the global order is greater than this
        /// value.
        position: u64,
        /// Whether to fill in [`Page::evicted`].
        include_evicted: bool,
    },
}

/// The retention limits of a non-durable channel, which apply to its messages in memory and in the
/// database combined.
///
/// Old messages are deleted from the database lazily. A lookup uses this window to skip those that
/// are already outside the limits.
#[derive(Debug, Clone)]
pub struct RetentionWindow {
    /// The maximum number of messages, and their maximum total size.
    pub limits: HistoryLimits,
    /// The IDs and sizes in bytes of the messages in memory.
    pub in_memory: Vec<(MessageId, usize)>,
    /// The HLC timestamp of the newest message that this server evicted from memory, or 0 if there
    /// is none. Messages up to that timestamp may never have been written to the database.
    pub evicted_hlc: u64,
}

impl RetentionWindow {
    /// Returns the IDs of the newest messages that fit the limits, given the IDs and sizes of the
    /// stored messages.
    ///
    /// A message that exceeds the size limit on its own is skipped without evicting others.
    pub fn retained(
        &self,
        stored: impl Iterator<Item = (MessageId, usize)>,
    ) -> BTreeSet<MessageId> {
        let sizes: BTreeMap<MessageId, usize> =
            stored.chain(self.in_memory.iter().copied()).collect();
        let mut total = 0;
        sizes
            .into_iter()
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

/// A page of messages, ordered by ID.
#[derive(Debug, Default, Serialize, Deserialize)]
pub struct Page {
    pub messages: Vec<Message>,
    /// The last ID covered by this page, or `None` if no messages follow.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub until: Option<MessageId>,
    /// Whether at least one of the requested channels exists on some server, even if it has no
    /// messages.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub is_known: bool,
    /// The position of the newest durable message, or `None` if the database was not read.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub head: Option<u64>,
    /// The channels that have a gap, because retention removed messages that come after the start
    /// of the page. Each is paired with the ID of its last removed message.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub evicted: Vec<(String, MessageId)>,
}

impl Page {
    /// Truncates the page to the given limits, retaining at least one message, and updates `until`.
    ///
    /// Messages whose IDs have the same HLC timestamp stay on one page, because the next page
    /// starts after that timestamp.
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

    /// Merges pages from several sources, limited to the range that all of them cover.
    pub fn merge(pages: impl IntoIterator<Item = Page>) -> Page {
        let mut merged = Page::default();
        for page in pages {
            merged.is_known |= page.is_known;
            merged.head = merged.head.max(page.head);
            merged.until = [merged.until, page.until].into_iter().flatten().min();
            merged.messages.extend(page.messages);
            merged.evicted.extend(page.evicted);
        }
        merged
            .messages
            .retain(|message| merged.until.is_none_or(|until| message.id <= Some(until)));
        merged.messages.sort_by_key(|message| message.id);
        merged.messages.dedup_by_key(|message| message.id);
        merged
    }
}

/// Returns the approximate size of a message in a reply, in bytes.
pub fn message_bytes(message: &Message) -> usize {
    250 + message.channel.len() + message.data.get().len() + message.headers.byte_len()
}

/// Timeout for the database's part of a scatter-gather query, long enough for a heavily loaded
/// disk.
pub const DATABASE_TIMEOUT: Duration = Duration::from_secs(10);

/// The name that represents the database in a list of sources that did not respond. Server names
/// cannot contain spaces, so it cannot collide with one.
pub const DATABASE_SOURCE: &str = "the database";

/// Returns the error for a database read that failed or exceeded [`DATABASE_TIMEOUT`].
pub fn database_read_error() -> ProtocolError {
    ProtocolError::new(
        Code::Storage,
        "cannot read from the database; try again later",
    )
}

/// The interface through which scatter-gather queries read stored messages from the database.
pub trait Archive: Send + Sync {
    /// Queues a lookup that counts toward the quota of `tenant`, an account or IP address. The
    /// result is passed to [`Services::on_archive_response`].
    fn lookup(&self, query_id: u64, tenant: u64, lookup: Lookup);
}

/// The targets of a scatter-gather query.
#[derive(Default)]
pub struct GatherTargets {
    /// The peers that this server is connected to.
    pub servers: Vec<Arc<dyn RemoteServer>>,
    /// The names of unreachable servers.
    pub missing: Vec<String>,
    /// The database lookup to run, if any.
    pub lookup: Option<Lookup>,
}

impl GatherTargets {
    /// Returns `true` if there is neither a peer nor a lookup.
    pub fn is_empty(&self) -> bool {
        self.servers.is_empty() && self.lookup.is_none()
    }
}

impl Services {
    /// Sends a query to peers and the database, and calls `on_complete` once all have responded or
    /// the timeout expires.
    ///
    /// The database is allowed at least [`DATABASE_TIMEOUT`], after which its response is
    /// [`database_read_error`].
    pub fn scatter_gather(&self, hub: &Hub, gather: GatherRequest<'_>, turn: &mut TurnContext) {
        let GatherRequest {
            query,
            targets,
            timeout,
            reply_to,
            on_complete,
        } = gather;
        let (from, tenant, _pending_command) = match &reply_to {
            ReplyTo::Client(client, _) => (
                client.name().to_string(),
                client.tenant().id,
                Some(PendingCommand::new(client)),
            ),
            _ => ("server".to_owned(), 0, None),
        };

        let key_and_name = |server: &Arc<dyn RemoteServer>| (server.key(), server.name().clone());
        let archive = self.archive.get().zip(targets.lookup);
        let database = archive
            .is_some()
            .then(|| (DATABASE_KEY, Arc::from(hub.name.as_str())));
        let pending = Box::new(Pending {
            reply_to,
            started: turn.now.instant,
            deadline: turn.now.instant + timeout,
            kind: PendingKind::ScatterGather(ScatterGather {
                waiting: targets
                    .servers
                    .iter()
                    .map(key_and_name)
                    .chain(database)
                    .collect(),
                missing: targets.missing,
                responses: Vec::new(),
                on_complete,
                _pending_command,
            }),
        });

        let id = {
            let mut dispatcher = self.dispatcher.lock();
            self.notify_if_earliest(pending.deadline, &dispatcher);
            dispatcher.pending.insert(pending).0
        };

        if let Some((archive, lookup)) = archive {
            archive.lookup(id, tenant, lookup);
        }
        let payload = Payload::Json(query);
        let request = RemoteRequest {
            id,
            service: PEER_QUERY_SERVICE,
            from: &from,
            payload,
            timeout,
        };
        for server in targets.servers {
            let remote: Arc<dyn Remote> = server.clone();
            turn.write_to_peer(&remote, |out| server.push_request(&request, out));
        }
    }

    /// Returns `true` if a query is still waiting for the database, meaning that it has not timed
    /// out and its client is still connected.
    pub fn is_waiting_for_archive(&self, id: u64) -> bool {
        self.dispatcher
            .lock()
            .pending
            .get(id, DATABASE_KEY)
            .is_some()
    }

    /// Handles the database's response to a scatter-gather query.
    pub fn on_archive_response(
        &self,
        hub: &Hub,
        id: u64,
        response: Result<String, ProtocolError>,
        turn: &mut TurnContext,
    ) {
        let result = response
            .as_ref()
            .map(|response| Payload::Text(response))
            .map_err(Clone::clone);
        self.on_peer_reply(hub, DATABASE_KEY, id, result, turn);
    }

    /// Starts recording provider changes for peers.
    pub fn start_change_tracking(&self) {
        self.dispatcher.lock().changed.get_or_insert_default();
    }

    /// Stops recording provider changes, once no peers remain.
    pub fn stop_change_tracking(&self) {
        self.dispatcher.lock().changed = None;
    }

    /// Returns the services whose local providers changed since the last call.
    pub fn take_changes(&self) -> BTreeSet<Arc<str>> {
        self.dispatcher
            .lock()
            .changed
            .as_mut()
            .map(std::mem::take)
            .unwrap_or_default()
    }

    /// Returns this server's offer for a service, if it has local providers.
    pub fn local_offer(&self, name: &str) -> Option<Offer> {
        self.dispatcher
            .lock()
            .services
            .get(name)
            .and_then(Service::offer)
    }

    /// Returns up to `limit` services whose names sort after `name`, in alphabetical order. Each is
    /// paired with this server's offer, if it has one.
    pub fn offers_after(&self, name: &str, limit: usize) -> Vec<(Arc<str>, Option<Offer>)> {
        let dispatcher = self.dispatcher.lock();
        let next = dispatcher
            .services
            .range::<str, _>((Bound::Excluded(name), Bound::Unbounded))
            .take(limit);
        next.map(|(name, service)| (name.clone(), service.offer()))
            .collect()
    }

    /// Records a peer's offer for a service, or removes it if `offer` is `None`.
    pub fn set_remote(&self, name: &str, server: &Arc<dyn RemoteServer>, offer: Option<Offer>) {
        let mut dispatcher = self.dispatcher.lock();
        if let Some(offer) = offer {
            let service = dispatcher
                .services
                .entry(name.into())
                .or_insert_with(|| Service::new(&offer.about));
            service.servers.retain(|other| other.key() != server.key());
            service.servers.push(server.clone());
        } else if let Some(service) = dispatcher.services.get_mut(name) {
            service.servers.retain(|other| other.key() != server.key());
            dispatcher.remove_if_unused(name);
        }
    }

    /// Handles a lost connection to a peer. Reassigns the requests that were forwarded to the peer,
    /// and drops the requests that were received from it.
    pub fn on_peer_lost(&self, key: u64, hub: &Hub, turn: &mut TurnContext) {
        drop(self.dispatcher.lock().pending.take_by_caller(key));
        self.on_responder_lost(key, hub, turn);
    }

    /// Handles a request forwarded by a peer.
    pub fn on_peer_request(
        &self,
        hub: &Hub,
        server: &Arc<dyn RemoteServer>,
        request: &RemoteRequest<'_>,
        turn: &mut TurnContext,
    ) {
        let RemoteRequest {
            id,
            service,
            from,
            payload,
            timeout,
        } = *request;
        let reject = |error: &ProtocolError, turn: &mut TurnContext| {
            let remote: Arc<dyn Remote> = server.clone();
            turn.write_to_peer(&remote, |out| server.push_reply(id, Err(error), out));
        };
        let Ok(from) = ClientName::parse(from) else {
            return reject(
                &ProtocolError::new(Code::BadName, "invalid caller name"),
                turn,
            );
        };
        if hub.is_draining() {
            return reject(
                &ProtocolError::new(Code::NoResponders, hub.draining_error().message),
                turn,
            );
        }

        let pending = Box::new(Pending {
            reply_to: ReplyTo::Server(server.clone(), id),
            started: turn.now.instant,
            deadline: turn.now.instant
                + timeout.min(hubbub_shared::protocol::limits::MAX_REQUEST_TIMEOUT),
            kind: PendingKind::Request(Request {
                from,
                service: service.into(),
                payload: payload.to_buf().into(),
                charged_bytes: 0,
                _memory_charge: Default::default(),
                fairness_key: server.key(),
                tried: Vec::new(),
                idempotency_key: None,
                ticket: None,
            }),
        });
        self.start_request(&mut self.dispatcher.lock(), pending, hub, turn);
    }

    /// Handles a peer's reply to a forwarded request or a scatter-gather query.
    pub fn on_peer_reply(
        &self,
        hub: &Hub,
        server: u64,
        id: u64,
        result: Result<Payload<'_>, ProtocolError>,
        turn: &mut TurnContext,
    ) {
        let completed = {
            let mut dispatcher = self.dispatcher.lock();
            let Some(pending) = dispatcher.pending.get(id, server) else {
                return;
            };
            if let PendingKind::ScatterGather(gather) = &mut pending.kind {
                if result.is_err() && server != DATABASE_KEY {
                    let failed = gather.waiting.iter().find(|(key, _)| *key == server);
                    gather
                        .missing
                        .extend(failed.map(|(_, name)| name.to_string()));
                }
                gather
                    .responses
                    .push(result.map(|response| response.to_str().into_owned()));
                dispatcher
                    .pending
                    .mark_responded(id, server)
                    .map(|pending| (pending, Ok(Payload::Json("null"))))
            } else {
                let Some(pending) = dispatcher.pending.take(id, server) else {
                    return;
                };
                // The peer lost its last provider, but other servers may still have one.
                if result
                    .as_ref()
                    .is_err_and(|error| error.code == Code::NoResponders)
                {
                    return dispatcher.redeliver(pending, hub, turn);
                }
                dispatcher.record_completion(&pending, result.is_ok(), turn);
                // Reply under the lock, so that a retry finds the request either pending or cached.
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
        let mut page = Page {
            messages,
            ..Page::default()
        };

        page.truncate(2, usize::MAX);
        assert_eq!(
            (page.messages.len(), page.until),
            (3, Some(MessageId { hlc: 2, server: 2 }))
        );
    }
}
