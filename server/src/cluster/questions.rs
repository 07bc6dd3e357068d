//! The questions that servers ask each other, so that lists and names cover the whole cluster. A question
//! travels as a request to the service [`ASK_SERVER`](crate::services::ASK_SERVER), as JSON, and so does the
//! answer. [`crate::operations`] asks, [`super::answers`] answers.

use super::lists::{self, Listing};
use crate::access::{Access, View};
use crate::services::{Services, DISK_DEADLINE};
use hubbub_hub::groups::GroupDefinition;
use hubbub_hub::once::Taken;
use hubbub_hub::{Batch, Client, Hub, Principal, Since, Stamp};
use hubbub_shared::encoding::scan::Scanner;
use hubbub_shared::encoding::{Direct, Payload, PayloadBuf};
use hubbub_shared::limits::{MAX_LIST_ROWS, MAX_RECIPIENTS};
use hubbub_shared::message_id::MessageId;
use hubbub_shared::names::{client_str, Pattern};
use hubbub_shared::refusal::{Code, Refusal};
use hubbub_shared::reply::ClientInfo;
use serde::{Deserialize, Serialize};
use std::sync::Arc;
use std::time::Duration;

/// A question to another server.
#[derive(Debug, Clone, Serialize, Deserialize)]
pub enum Question {
    /// Clients of the server.
    Clients {
        /// `open`, `closed` or `all`.
        state: String,
        /// A pattern for names.
        matching: Option<String>,
        /// The most rows.
        limit: usize,
    },
    /// Channels of the server.
    Channels {
        /// A pattern for names.
        matching: Option<String>,
    },
    /// The server's clients that receive a channel's messages; null if it has no such channel.
    Who {
        /// The channel.
        channel: String,
    },
    /// Whoever has a name on the server.
    Whois {
        /// The name.
        name: String,
    },
    /// The messages of a channel that the server accepted; null if it has no such channel.
    History {
        /// The channel.
        channel: String,
        /// The most messages, latest first.
        limit: usize,
        /// The earliest message.
        since: Since,
    },
    /// The first messages after an id that the server accepted, in all channels that the patterns cover: a [`Page`](crate::services::Page).
    After {
        /// The channels and patterns.
        patterns: Vec<String>,
        /// The id.
        id: MessageId,
    },
    /// A direct message to whoever has a name on the server. The answer is [`Delivered`].
    Direct(DirectFrom),
    /// Services offered on the server.
    Services,
    /// The id and the number of members of each consumer group that has members on the server.
    GroupMembers,
    /// Adds committed consumer groups to the server's cache. Answered once its publishes match them.
    AddGroups(Vec<GroupDefinition>),
    /// What the server knows of messages with keys: a list of [`TakenThere`].
    Once {
        /// The channel.
        channel: String,
        /// What the keys have in common.
        stem: String,
        /// The number of the first key.
        number: u64,
    },
    /// Answered when everything sent before has arrived.
    Sync,
    /// A list, restricted to the rows that a caller may see.
    Filtered(Principal, Box<Question>),
}

/// Messages with keys that a server knows.
#[derive(Debug, Serialize, Deserialize)]
pub struct TakenThere {
    /// The number of the first key.
    pub number: u64,
    /// How many.
    pub count: u64,
    /// Whether this server took them.
    pub is_own: bool,
    /// The server run that took them.
    pub origin: String,
    /// The `seq` of the first message.
    pub seq: u64,
    /// The id of the first message.
    pub id: MessageId,
    /// How many clients each was queued to.
    pub subscribers: u64,
}

/// A direct message from a client of another server.
#[derive(Debug, Clone, Serialize, Deserialize)]
pub struct DirectFrom {
    /// The recipient's name.
    pub to: String,
    /// The sender's name.
    pub from: String,
    /// The sender's id, which decides whether the two have met.
    pub from_id: String,
    /// When it was sent, in milliseconds since 1970.
    pub at_ms: i64,
    /// The payload.
    pub payload: PayloadBuf<'static>,
    /// Its key, if it may come again.
    pub once: Option<String>,
}

/// The answer to a direct message that was queued for somebody's connections on one server.
#[derive(Debug, Serialize, Deserialize)]
pub struct Delivered {
    /// Their ids.
    pub delivered_to: Vec<String>,
    /// The name, in its own spelling.
    pub name: String,
    /// The welcome, if the sender has not seen it yet.
    pub welcome: Option<String>,
}

impl Question {
    /// Adds the caller's ACL filter if the other server truncates this list.
    pub fn filtered(self, view: &View) -> Question {
        match (&self, view.viewer()) {
            (Question::History { .. }, _) | (_, None) => self,
            (_, Some(viewer)) => Question::Filtered(viewer, Box::new(self)),
        }
    }

    /// Whether the answer may be long. Such answers wait until the link has room for them.
    pub fn is_long(&self) -> bool {
        !matches!(self, Question::Direct(_) | Question::Once { .. } | Question::AddGroups(_) | Question::Sync)
    }

    /// The most rows of the list.
    pub fn limit(&self) -> usize {
        match self {
            Question::Clients { limit, .. } | Question::History { limit, .. } => *limit,
            _ => MAX_LIST_ROWS,
        }
    }

    /// The channel of a list about one channel.
    pub fn channel(&self) -> Option<&str> {
        match self {
            Question::Who { channel } | Question::History { channel, .. } => Some(channel),
            _ => None,
        }
    }

    /// Returns how long the other servers have to answer, given this server's `--peer-timeout`.
    pub fn deadline(&self, peer_timeout: Duration) -> Duration {
        match self {
            // A late confirmation is followed by a gap notice, so a subscription need not wait as long as a list.
            Question::Sync => peer_timeout / 4,
            Question::After { .. } => peer_timeout.max(DISK_DEADLINE),
            _ => peer_timeout,
        }
    }
}

/// The answer to a question, as JSON. Each call makes a part of it, as for a [`Listing`].
pub type Answer = Box<dyn FnMut(&Hub, &Services, &mut Batch) -> Option<Result<String, Refusal>> + Send>;

/// How to answer another server's question with this server's data.
pub fn answer(question: Question, origin: &Arc<str>, access: &Arc<Access>) -> Result<Answer, Refusal> {
    let (question, view) = match question {
        Question::Filtered(viewer, question) => (*question, View::remote(access, viewer)),
        question => (question, View::default()),
    };
    Ok(match question {
        Question::Filtered(..) => return Err(Refusal::bad_argument("a list has at most one filter")),
        Question::Clients { state, matching, limit } => listed(lists::clients(&state, matching, limit, view)),
        Question::Channels { matching } => {
            listed(lists::channels(matching.as_deref().map(Pattern::parse).transpose()?, view))
        }
        Question::Who { channel } => listed(lists::who(channel, view)),
        Question::History { channel, limit, since } => Box::new(move |hub, _, batch| {
            // The server that asks reads the database itself.
            Some(to_json(&lists::history(hub, &channel, limit, since, batch).0))
        }),
        Question::After { patterns, id } => {
            let patterns: Vec<_> =
                patterns.iter().map(|text| Pattern::parse(text)).collect::<Result<_, _>>()?;
            let mut list = None;
            Box::new(move |hub, services, batch| {
                let place = lists::place_after(id, hub);
                let list = list.get_or_insert_with(|| lists::after(patterns.clone(), place));
                Some(to_json(&list(hub, services, batch)?.unwrap_or_default()))
            })
        }
        Question::Services => listed(lists::services(view)),
        Question::GroupMembers => Box::new(|hub, _, _| Some(to_json(&hub.groups.member_counts()))),
        Question::AddGroups(mut groups) => Box::new(move |hub, _, batch| {
            let mut unknown = groups.drain(..).filter(|group| hub.groups.get(group.id).is_none());
            Some(
                unknown
                    .try_for_each(|group| hub.groups.add(group, &hub.channels, batch))
                    .and_then(|()| to_json(&())),
            )
        }),
        Question::Whois { name } => Box::new(move |hub, _, batch| {
            let info = person(&hub.clients.find(&name), hub, batch);
            Some(info.ok_or_else(|| nobody(hub, &name)).and_then(|info| to_json(&info)))
        }),
        Question::Direct(message) => {
            let origin = origin.clone();
            Box::new(move |hub, _, batch| {
                Some(deliver_from(&message, &origin, hub, batch).and_then(|done| to_json(&done)))
            })
        }
        Question::Once { channel, stem, number } => Box::new(move |hub, _, _| {
            let known = hub.once.lock().since(&channel, &stem, number, MAX_LIST_ROWS);
            let row = |(number, count, taken): (u64, u64, Taken)| TakenThere {
                number,
                count,
                is_own: taken.origin.is_none(),
                origin: taken.origin.map_or_else(|| hub.origin.clone(), |origin| origin.to_string()),
                seq: taken.published.first_seq,
                id: taken.published.first_id,
                subscribers: taken.published.receivers,
            };
            Some(to_json(&known.into_iter().map(row).collect::<Vec<_>>()))
        }),
        Question::Sync => Box::new(|_, _, _| Some(to_json(&()))),
    })
}

fn listed<L: Serialize + 'static>(mut list: Listing<L>) -> Answer {
    Box::new(move |hub, services, batch| list(hub, services, batch).map(|list| to_json(&list)))
}

/// The row of whoever has a name on this server: that of the latest connection, and how many there are.
pub fn person(clients: &[Arc<Client>], hub: &Hub, batch: &mut Batch) -> Option<ClientInfo> {
    let mut info = clients.first()?.info(&hub.name, batch.now);
    info.connections = Some(clients.len() as u64);
    batch.worked(lists::row_bytes(&info));
    Some(info)
}

/// Queues a direct message for somebody's connections on this server. `meets` is whether the sender has not seen the
/// welcome of a connection yet.
pub fn deliver(
    to: &[Arc<Client>],
    direct: Direct<'_>,
    once: Option<&str>,
    meets: impl Fn(&Client) -> bool,
    hub: &Hub,
    batch: &mut Batch,
) -> Result<Delivered, Refusal> {
    let to = &to[..to.len().min(MAX_RECIPIENTS)];
    let delivered_to = hub.direct_to(to, direct, once, batch)?;
    let welcome = to.iter().find_map(|client| client.welcome().filter(|_| meets(client)));
    let name = to.first().map(|client| client.name().to_string()).unwrap_or_default();
    Ok(Delivered { delivered_to, name, welcome })
}

fn deliver_from(
    message: &DirectFrom,
    origin: &str,
    hub: &Hub,
    batch: &mut Batch,
) -> Result<Delivered, Refusal> {
    let DirectFrom { to, from, from_id, at_ms, payload, once } = message;
    let clients = hub.clients.find(to);
    if clients.is_empty() {
        return Err(nobody(hub, to));
    }
    let payload = payload.get();
    if client_str(from).is_err()
        || matches!(payload, Payload::Json(raw) if Scanner::new(raw).value().is_err())
    {
        return Err(Refusal::new(Code::BadArgument, "the message is not valid"));
    }
    let at = Stamp::of(*at_ms);
    let direct = Direct { from, origin, at: at.as_str(), payload };
    deliver(&clients, direct, once.as_deref(), |client| client.is_met_by(from_id), hub, batch)
}

fn to_json(answer: &impl Serialize) -> Result<String, Refusal> {
    serde_json::to_string(answer).map_err(|e| Refusal::new(Code::Internal, e.to_string()))
}

fn nobody(hub: &Hub, name: &str) -> Refusal {
    let server = &hub.name;
    Refusal::new(
        Code::NoSuchClient,
        format!("no client called {name} is connected to {server}; the command clients lists all"),
    )
}
