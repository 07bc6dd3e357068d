//! Services and questions across servers: tells linked servers which services are offered here, records theirs, and
//! forwards requests in both directions.

use super::dispatch::reply;
use super::pending::{Finish, Pending, Question, ReplyTo, Request, What};
use super::service::Service;
use super::{Services, ARCHIVE};
use hubbub_hub::{Batch, Hub, Keep, PendingCommand, Remote, Since};
use hubbub_shared::encoding::Payload;
use hubbub_shared::event::Message;
use hubbub_shared::message_id::MessageId;
use hubbub_shared::names::{ClientName, Pattern};
use hubbub_shared::refusal::{Code, Refusal};
use serde::{Deserialize, Serialize};
use std::collections::{BTreeMap, BTreeSet};
use std::ops::Bound;
use std::sync::Arc;
use std::time::Duration;

/// A linked server that can be sent requests.
pub trait RemoteServer: Remote {
    /// The round-trip time to it, in microseconds.
    fn distance(&self) -> u32;
    /// Appends a request in the encoding of the links.
    fn push_request(&self, request: &RemoteRequest<'_>, out: &mut Vec<u8>);
    /// Appends the reply to a request from that server.
    fn push_reply(&self, id: u64, result: Result<Payload<'_>, &Refusal>, out: &mut Vec<u8>);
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
    pub within: Duration,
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
pub const ASK_SERVER: &str = "$server.ask";

/// A question to other servers, and to this server's disk.
pub struct NewQuestion<'a> {
    /// The question, as JSON.
    pub question: &'a str,
    /// Who must answer.
    pub to: Asked,
    /// How long they may take.
    pub within: Duration,
    /// Whose command it belongs to.
    pub reply_to: ReplyTo,
    /// Uses the answers.
    pub finish: Finish,
}

/// A query for stored messages.
#[derive(Debug, Clone)]
pub enum LookUp {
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
        place: u64,
        /// The position after which durable messages are read.
        position: u64,
        /// Whether to fill in [`Page::evicted`].
        finds_evicted: bool,
    },
}

/// The retention of a non-durable channel, which covers its messages in memory and in the database together.
///
/// The database is written behind and trimmed lazily, so it may hold messages that newer ones have evicted.
#[derive(Debug, Clone)]
pub struct RetentionWindow {
    /// The maximum number of messages, and their maximum total size.
    pub limits: Keep,
    /// The ids of the messages in memory, and their sizes in bytes.
    pub in_memory: Vec<(MessageId, usize)>,
    /// The place up to which this server has lost messages that the database may never have had, or 0.
    pub evicted_place: u64,
}

impl RetentionWindow {
    /// Returns the ids of the newest messages that fit the limits, given the ids and sizes of those in the database.
    ///
    /// A message that alone exceeds the limit is not retained, and evicts nothing.
    pub fn retained(&self, stored: impl Iterator<Item = (MessageId, usize)>) -> BTreeSet<MessageId> {
        let all: BTreeMap<MessageId, usize> = stored.chain(self.in_memory.iter().copied()).collect();
        let mut total = 0;
        all.into_iter()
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
    pub fn cut(&mut self, limit: usize, max_bytes: usize) {
        let mut bytes = 0;
        let fits = self.messages.iter().take(limit).take_while(|message| {
            bytes += message_bytes(message);
            bytes <= max_bytes
        });
        let mut count = fits.count().max(1);
        let place = |index: usize| self.messages.get(index)?.id.map(|id| id.place);
        while place(count).is_some() && place(count) == place(count - 1) {
            count += 1;
        }
        if count < self.messages.len() {
            self.messages.truncate(count);
            self.until = self.messages.last().and_then(|last| last.id);
        }
    }

    /// Joins the pages of several sources. It covers only what all of them cover.
    pub fn join(pages: impl IntoIterator<Item = Page>) -> Page {
        let mut all = Page::default();
        for page in pages {
            all.is_known |= page.is_known;
            all.head = all.head.max(page.head);
            all.until = [all.until, page.until].into_iter().flatten().min();
            all.messages.extend(page.messages);
            all.evicted.extend(page.evicted);
        }
        all.messages.retain(|message| all.until.is_none_or(|until| message.id <= Some(until)));
        all.messages.sort_by_key(|message| message.id);
        all.messages.dedup_by_key(|message| message.id);
        all
    }
}

/// The approximate size of a message in a reply.
pub fn message_bytes(message: &Message) -> usize {
    250 + message.channel.len() + message.data.get().len() + message.headers.bytes()
}

/// How long the database may take to answer a question. A guess: a disk that is very busy.
pub const DISK_DEADLINE: Duration = Duration::from_secs(10);

/// The name of the database among the sources that did not answer. No server can have it, because it contains a space.
pub const DATABASE: &str = "the database";

/// Returns the error of a read that the database has failed, or not answered within [`DISK_DEADLINE`].
pub fn unreadable() -> Refusal {
    Refusal::new(Code::Storage, "the database cannot be read right now; try again later")
}

/// This server's disk.
pub trait Archive: Send + Sync {
    /// Queues a request of the tenant with this id. The answer arrives in [`Services::archive_answers`].
    fn look_up(&self, question: u64, tenant: u64, what: LookUp);
}

/// The servers to ask.
#[derive(Default)]
pub struct Asked {
    /// Those with a link.
    pub servers: Vec<Arc<dyn RemoteServer>>,
    /// The names of those that cannot be reached.
    pub missing: Vec<String>,
    /// What to look up on this server's disk.
    pub look_up: Option<LookUp>,
}

impl Asked {
    /// Whether nobody is asked.
    pub fn is_nobody(&self) -> bool {
        self.servers.is_empty() && self.look_up.is_none()
    }
}

impl Services {
    /// Asks other servers and the disk. The answers are used when all are there, or at the deadline. The disk has at least
    /// [`DISK_DEADLINE`], after which its answer is [`unreadable`].
    pub fn ask(&self, hub: &Hub, new: NewQuestion<'_>, batch: &mut Batch) {
        let NewQuestion { question, to, within, reply_to, finish } = new;
        let (from, tenant, _pending) = match &reply_to {
            ReplyTo::Client(client, _) => {
                (client.name().to_string(), client.tenant().id, Some(PendingCommand::new(client)))
            }
            ReplyTo::Server(server, _) => (server.name().to_string(), server.key(), None),
        };
        let question_to = |server: &Arc<dyn RemoteServer>| (server.key(), server.name().clone());
        let archive = self.archive.get().zip(to.look_up);
        let disk = archive.is_some().then(|| (ARCHIVE, Arc::from(hub.name.as_str())));
        let pending = Box::new(Pending {
            reply_to,
            started: batch.now.instant,
            deadline: batch.now.instant + within,
            what: What::Question(Question {
                waiting: to.servers.iter().map(question_to).chain(disk).collect(),
                missing: to.missing,
                answers: Vec::new(),
                finish,
                _pending,
            }),
        });
        let id = {
            let mut dispatch = self.dispatch.lock();
            self.wake_before(pending.deadline, &dispatch);
            dispatch.pending.add(pending).0
        };
        if let Some((archive, what)) = archive {
            archive.look_up(id, tenant, what);
        }
        let payload = Payload::Json(question);
        let request = RemoteRequest { id, service: ASK_SERVER, from: &from, payload, within };
        for server in to.servers {
            let remote: Arc<dyn Remote> = server.clone();
            batch.write_to(&remote, |out| server.push_request(&request, out));
        }
    }

    /// Whether a question still waits for the disk. It does not after its deadline, or once its client has left.
    pub fn awaits_archive(&self, id: u64) -> bool {
        self.dispatch.lock().pending.get(id, ARCHIVE).is_some()
    }

    /// Handles the disk's answer to a question.
    pub fn archive_answers(&self, hub: &Hub, id: u64, answer: Result<String, Refusal>, batch: &mut Batch) {
        let result = answer.as_ref().map(|answer| Payload::Text(answer)).map_err(Clone::clone);
        self.reply_of_server(hub, ARCHIVE, id, result, batch);
    }

    /// Starts to record changes for other servers.
    pub fn keep_log(&self) {
        self.dispatch.lock().changed.get_or_insert_default();
    }

    /// Stops recording changes, because there are no other servers.
    pub fn stop_log(&self) {
        self.dispatch.lock().changed = None;
    }

    /// Takes the services whose providers here changed since the last call.
    pub fn take_log(&self) -> BTreeSet<Arc<str>> {
        self.dispatch.lock().changed.as_mut().map(std::mem::take).unwrap_or_default()
    }

    /// The offer of clients here for one service.
    pub fn offer_of(&self, name: &str) -> Option<Offer> {
        self.dispatch.lock().services.get(name).and_then(Service::offer)
    }

    /// The next services in alphabetical order, with the offers of clients here.
    pub fn offers_after(&self, name: &str, most: usize) -> Vec<(Arc<str>, Option<Offer>)> {
        let dispatch = self.dispatch.lock();
        let next = dispatch.services.range::<str, _>((Bound::Excluded(name), Bound::Unbounded)).take(most);
        next.map(|(name, service)| (name.clone(), service.offer())).collect()
    }

    /// Records what another server offers.
    pub fn set_remote(&self, name: &str, server: &Arc<dyn RemoteServer>, offer: Option<Offer>) {
        let mut dispatch = self.dispatch.lock();
        if let Some(offer) = offer {
            let service = dispatch.services.entry(name.into()).or_insert_with(|| Service::new(&offer.about));
            service.servers.retain(|s| s.key() != server.key());
            service.servers.push(server.clone());
        } else if let Some(service) = dispatch.services.get_mut(name) {
            service.servers.retain(|s| s.key() != server.key());
            dispatch.remove_if_unused(name);
        }
    }

    /// Handles a lost link. Requests that the server had go to other providers, and its own requests are dropped.
    pub fn server_lost(&self, key: u64, hub: &Hub, batch: &mut Batch) {
        drop(self.dispatch.lock().pending.take_of_asker(key));
        self.orphan(key, hub, batch);
    }

    /// Handles a request that another server forwards.
    pub fn request_of_server(
        &self,
        hub: &Hub,
        server: &Arc<dyn RemoteServer>,
        request: &RemoteRequest<'_>,
        batch: &mut Batch,
    ) {
        let RemoteRequest { id, service, from, payload, within } = *request;
        let refuse = |refusal: &Refusal, batch: &mut Batch| {
            let remote: Arc<dyn Remote> = server.clone();
            batch.write_to(&remote, |out| server.push_reply(id, Err(refusal), out));
        };
        let Ok(from) = ClientName::parse(from) else {
            return refuse(&Refusal::new(Code::BadName, "the caller has no valid name"), batch);
        };
        if hub.is_draining() {
            return refuse(&Refusal::new(Code::NoResponders, hub.stops().message), batch);
        }
        let pending = Box::new(Pending {
            reply_to: ReplyTo::Server(server.clone(), id),
            started: batch.now.instant,
            deadline: batch.now.instant + within.min(hubbub_shared::limits::MAX_REQUEST_TIMEOUT),
            what: What::Request(Request {
                from,
                service: service.into(),
                payload: payload.to_buf().into(),
                weight: 0,
                _lease: Default::default(),
                turn: server.key(),
                tried: Vec::new(),
                once: None,
                ticket: None,
            }),
        });
        self.give(&mut self.dispatch.lock(), pending, hub, batch);
    }

    /// Handles another server's reply to a request or a question.
    pub fn reply_of_server(
        &self,
        hub: &Hub,
        server: u64,
        id: u64,
        result: Result<Payload<'_>, Refusal>,
        batch: &mut Batch,
    ) {
        let ended = {
            let mut dispatch = self.dispatch.lock();
            let Some(pending) = dispatch.pending.get(id, server) else { return };
            if let What::Question(question) = &mut pending.what {
                question.answers.push(result.map(|answer| answer.to_str().into_owned()));
                dispatch.pending.settle(id, server).map(|pending| (pending, Ok(Payload::Json("null"))))
            } else {
                let Some(pending) = dispatch.pending.take(id, server) else { return };
                // The server's last provider has gone, but other servers may have some.
                if result.as_ref().is_err_and(|refusal| refusal.code == Code::NoResponders) {
                    return dispatch.redeliver(pending, hub, batch);
                }
                dispatch.ended(&pending, result.is_ok(), batch);
                // Under the lock, so that a retry finds the request either pending or answered.
                if pending.has_key() {
                    return reply(pending, result.as_ref().copied(), hub, batch);
                }
                Some((pending, result))
            }
        };
        if let Some((pending, result)) = ended {
            reply(pending, result.as_ref().copied(), hub, batch);
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_page_is_not_cut_between_messages_with_the_same_place() {
        let message = |(place, server)| {
            let json = r#"{"channel":"a","from":"ann","seq":1,"origin":"o","at":"now","data":1}"#;
            Message {
                id: Some(MessageId { place, server }),
                ..serde_json::from_str(json).expect("a message")
            }
        };
        let messages = [(1, 1), (2, 1), (2, 2), (3, 1)].map(message).into();
        let mut page = Page { messages, ..Page::default() };

        page.cut(2, usize::MAX);
        assert_eq!((page.messages.len(), page.until), (3, Some(MessageId { place: 2, server: 2 })));
    }
}
