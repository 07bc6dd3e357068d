//! The table of pending replies: requests to services, work for the pool, and questions to other servers. Each has
//! a deadline. Whatever ends one (an answer, the deadline, a lost connection) removes it first, so each is answered
//! exactly once. Used only by [`super`], under its lock.

use super::pool::Ticket;
use super::{RemoteServer, ARCHIVE, DISK_DEADLINE};
use hubbub_hub::quota::Lease;
use hubbub_hub::{Batch, Client, Hub, PendingCommand};
use hubbub_shared::encoding::PayloadBuf;
use hubbub_shared::limits::MAX_REQUESTS_LEFT;
use hubbub_shared::names::ClientName;
use hubbub_shared::refusal::Refusal;
use hubbub_shared::reply::Reply;
use std::collections::{BTreeSet, HashMap};
use std::sync::atomic::Ordering;
use std::sync::Arc;
use std::time::Instant;

/// Who gets the reply.
pub enum ReplyTo {
    /// A client of this server, with the id of its command.
    Client(Arc<Client>, Option<Box<str>>),
    /// Another server whose client made the request, with that server's number for it.
    Server(Arc<dyn RemoteServer>, u64),
}

impl ReplyTo {
    /// Its key among clients and servers.
    pub fn key(&self) -> u64 {
        match self {
            ReplyTo::Client(client, _) => client.key,
            ReplyTo::Server(server, _) => server.key(),
        }
    }
}

/// A pending reply.
pub struct Pending {
    /// Who gets it.
    pub reply_to: ReplyTo,
    /// When the request arrived.
    pub started: Instant,
    /// When it times out.
    pub deadline: Instant,
    /// What it waits for.
    pub what: What,
}

impl Pending {
    /// Whether it is a request with an idempotency key.
    pub fn has_key(&self) -> bool {
        matches!(&self.what, What::Request(request) if request.once.is_some())
    }
}

/// What a reply waits for.
pub enum What {
    /// One provider of a service. If that one goes, the next.
    Request(Request),
    /// Several servers.
    Question(Question),
}

/// A request to a service.
pub struct Request {
    /// The caller's name.
    pub from: ClientName,
    /// The service.
    pub service: Arc<str>,
    /// Kept for the next provider in case this one goes.
    pub payload: Arc<PayloadBuf<'static>>,
    /// How much it counts towards the caller's limit.
    pub weight: u64,
    /// The charge of `weight` to the quota of the caller's tenant.
    pub _lease: Lease,
    /// Whose turn it counts for in the pool.
    pub turn: u64,
    /// The keys of all providers that have had it, the current one last.
    pub tried: Vec<u64>,
    /// Its key, if it may come again.
    pub once: Option<Box<str>>,
    /// The work in the pool, if the service is built in. Dropping it cancels the work.
    pub ticket: Option<Ticket>,
}

/// A question to several servers.
pub struct Question {
    /// The keys and names of servers that have not answered yet.
    pub waiting: Vec<(u64, Arc<str>)>,
    /// The names of servers that will not answer.
    pub missing: Vec<String>,
    /// The answers so far, as JSON.
    pub answers: Vec<Result<String, Refusal>>,
    /// Builds the reply.
    pub finish: Finish,
    /// Makes the client that asks wait.
    pub _pending: Option<PendingCommand>,
}

/// Uses the answers to a question.
pub type Finish = Box<dyn FnOnce(Answers<'_>) -> Result<Finished, Refusal> + Send>;

/// What follows from the answers to a question.
pub enum Finished {
    /// The reply to a client.
    Reply(Reply),
    /// Nothing is sent: the command goes on with them.
    GoesOn,
}

/// The result of a question.
pub struct Answers<'a> {
    /// The hub.
    pub hub: &'a Hub,
    /// The answers as JSON, in order of arrival.
    pub answers: Vec<Result<String, Refusal>>,
    /// The names of the servers that did not answer.
    pub missing: Vec<String>,
    /// The current batch.
    pub batch: &'a mut Batch,
}

impl What {
    /// The keys of those that must answer.
    fn awaited(&self) -> impl Iterator<Item = u64> + '_ {
        let (one, several) = match self {
            What::Request(request) => (request.tried.last().copied(), [].as_slice()),
            What::Question(question) => (None, question.waiting.as_slice()),
        };
        one.into_iter().chain(several.iter().map(|(key, _)| *key))
    }
}

/// All pending replies.
#[derive(Default)]
pub struct PendingReplies {
    last_id: u64,
    /// How many are requests to services.
    pub requests: usize,
    /// Boxed, because they are moved several times.
    by_id: HashMap<u64, Box<Pending>, foldhash::fast::RandomState>,
    /// The requests with a key.
    by_key: HashMap<Box<str>, u64>,
    by_asker: BTreeSet<(u64, u64)>,
    by_awaited: BTreeSet<(u64, u64)>,
    by_deadline: BTreeSet<(Instant, u64)>,
    /// Requests whose clients have gone, but may come again, the oldest first; and how much they count.
    left: BTreeSet<u64>,
    left_weight: u64,
}

impl PendingReplies {
    /// Adds one.
    pub fn add(&mut self, pending: Box<Pending>) -> (u64, &mut Pending) {
        self.last_id += 1;
        let id = self.last_id;
        if let What::Request(request) = &pending.what {
            self.requests += 1;
            self.by_key.extend(request.once.clone().map(|key| (key, id)));
        }
        self.by_asker.insert((pending.reply_to.key(), id));
        self.by_awaited.extend(pending.what.awaited().map(|key| (key, id)));
        self.by_deadline.insert((pending.deadline, id));
        if let (What::Request(request), ReplyTo::Client(client, _)) = (&pending.what, &pending.reply_to) {
            // Its provider has gone too, and it goes to the next one.
            if request.once.is_some() && client.is_gone() {
                self.left.insert(id);
                self.left_weight += request.weight;
            }
        }
        (id, self.by_id.entry(id).or_insert(pending))
    }

    /// The pending reply with this id, if this client or server must answer it.
    pub fn get(&mut self, id: u64, awaited: u64) -> Option<&mut Pending> {
        self.by_id
            .get_mut(&id)
            .map(|pending| &mut **pending)
            .filter(|pending| pending.what.awaited().any(|key| key == awaited))
    }

    /// Removes the pending reply with this id, if this client or server must answer it.
    pub fn take(&mut self, id: u64, awaited: u64) -> Option<Box<Pending>> {
        self.get(id, awaited)?;
        self.remove(id)
    }

    /// Records that a server has answered a question, or never will. Removes the question after the last one.
    pub fn settle(&mut self, id: u64, server: u64) -> Option<Box<Pending>> {
        self.by_awaited.remove(&(server, id));
        let What::Question(question) = &mut self.by_id.get_mut(&id)?.what else { return None };
        question.waiting.retain(|(key, _)| *key != server);
        question.waiting.is_empty().then(|| self.remove(id))?
    }

    /// The first reply that a client or server must answer.
    pub fn first_owed_by(&self, key: u64) -> Option<u64> {
        self.by_awaited.range((key, 0)..=(key, u64::MAX)).next().map(|(_, id)| *id)
    }

    /// Whether a client or server must answer anything.
    pub fn is_awaited(&self, key: u64) -> bool {
        self.first_owed_by(key).is_some()
    }

    /// Removes everything that a client or server has asked.
    #[allow(clippy::vec_box)] // they are boxed already
    pub fn take_of_asker(&mut self, asker: u64) -> Vec<Box<Pending>> {
        of(&self.by_asker, asker).into_iter().filter_map(|id| self.remove(id)).collect()
    }

    /// The same, except requests to clients that may come again on another connection, until some deadline. If too many
    /// wait for that, the oldest are removed.
    #[allow(clippy::vec_box)] // they are boxed already
    pub fn take_of_client(&mut self, client: u64, until: Instant) -> Vec<Box<Pending>> {
        let mut taken = Vec::new();
        for id in of(&self.by_asker, client) {
            match self.by_id.get(&id).map(|pending| &pending.what) {
                Some(What::Request(request)) if request.once.is_some() && request.ticket.is_none() => {
                    if self.left.insert(id) {
                        self.left_weight += request.weight;
                    }
                    self.set_deadline(id, |deadline| deadline.min(until));
                }
                _ => taken.extend(self.remove(id)),
            }
        }
        while self.left_weight > MAX_REQUESTS_LEFT {
            let Some(oldest) = self.left.first().copied() else { break };
            taken.extend(self.remove(oldest));
        }
        taken
    }

    fn set_deadline(&mut self, id: u64, change: impl FnOnce(Instant) -> Instant) {
        let Some(pending) = self.by_id.get_mut(&id) else { return };
        self.by_deadline.remove(&(pending.deadline, id));
        pending.deadline = change(pending.deadline);
        self.by_deadline.insert((pending.deadline, id));
    }

    /// A request has come again: the reply goes to its new connection, until a new deadline. Returns false if none is
    /// pending with this key.
    pub fn readdress(
        &mut self,
        key: &str,
        client: &Arc<Client>,
        re: Option<&str>,
        deadline: Instant,
    ) -> bool {
        let Some(id) = self.by_key.get(key).copied() else { return false };
        self.set_deadline(id, |_| deadline);
        let Some(pending) = self.by_id.get_mut(&id) else { return false };
        if let (What::Request(request), ReplyTo::Client(before, _)) = (&pending.what, &pending.reply_to) {
            before.pending_bytes.fetch_sub(request.weight, Ordering::Release);
            before.task.wake();
            client.pending_bytes.fetch_add(request.weight, Ordering::Relaxed);
            if self.left.remove(&id) {
                self.left_weight -= request.weight;
            }
        }
        self.by_asker.remove(&(pending.reply_to.key(), id));
        pending.reply_to = ReplyTo::Client(client.clone(), re.map(Into::into));
        self.by_asker.insert((client.key, id));
        true
    }

    /// Removes everything that clients of this server have asked.
    #[allow(clippy::vec_box)] // they are boxed already
    pub fn take_of_clients(&mut self) -> Vec<Box<Pending>> {
        let of_clients = self.by_id.iter().filter(|(_, one)| matches!(one.reply_to, ReplyTo::Client(..)));
        let ids: BTreeSet<u64> = of_clients.map(|(id, _)| *id).collect();
        ids.into_iter().filter_map(|id| self.remove(id)).collect()
    }

    /// Removes one whose deadline has passed.
    pub fn take_expired(&mut self, now: Instant) -> Option<Box<Pending>> {
        loop {
            let (_, id) = *self.by_deadline.first().filter(|(deadline, _)| *deadline <= now)?;
            if !self.extend_for_archive(id, now) {
                return self.remove(id);
            }
        }
    }

    /// If a question waits for the database, and that has time left, makes it wait for nothing else. Returns whether it does.
    fn extend_for_archive(&mut self, id: u64, now: Instant) -> bool {
        let Some(Pending { started, what: What::Question(question), .. }) = self.get(id, ARCHIVE) else {
            return false;
        };
        let deadline = *started + DISK_DEADLINE;
        if deadline <= now {
            return false;
        }

        let late: Vec<_> = question.waiting.extract_if(.., |(key, _)| *key != ARCHIVE).collect();
        question.missing.extend(late.iter().map(|(_, name)| name.to_string()));
        for (key, _) in late {
            self.by_awaited.remove(&(key, id));
        }
        self.set_deadline(id, |_| deadline);
        true
    }

    /// The next deadline.
    pub fn next_deadline(&self) -> Option<Instant> {
        self.by_deadline.first().map(|(deadline, _)| *deadline)
    }

    fn remove(&mut self, id: u64) -> Option<Box<Pending>> {
        let pending = self.by_id.remove(&id)?;
        if let What::Request(request) = &pending.what {
            self.requests -= 1;
            if let Some(key) = &request.once {
                self.by_key.remove(key);
            }
            if self.left.remove(&id) {
                self.left_weight -= request.weight;
            }
        }
        self.by_asker.remove(&(pending.reply_to.key(), id));
        pending.what.awaited().for_each(|key| {
            self.by_awaited.remove(&(key, id));
        });
        self.by_deadline.remove(&(pending.deadline, id));
        Some(pending)
    }
}

/// The ids that belong to a key.
fn of(set: &BTreeSet<(u64, u64)>, key: u64) -> Vec<u64> {
    set.range((key, 0)..=(key, u64::MAX)).map(|(_, id)| *id).collect()
}
