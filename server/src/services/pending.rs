//! The table of pending replies: requests to services, work for the pool, and questions to other servers. Each has
//! a deadline. Whatever ends one (an answer, the deadline, a lost connection) removes it first, so each is answered
//! exactly once. Used only by [`super`], under its lock.

use super::pool::Ticket;
use super::{RemoteServer, ARCHIVE_KEY, DATABASE_TIMEOUT};
use hubbub_hub::quota::Lease;
use hubbub_hub::{TurnContext, Client, Hub, PendingCommand};
use hubbub_shared::encoding::PayloadBuf;
use hubbub_shared::limits::MAX_ORPHANED_REQUEST_BYTES;
use hubbub_shared::names::ClientName;
use hubbub_shared::refusal::ProtocolError;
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
    pub kind: PendingKind,
}

impl Pending {
    /// Whether it is a request with an idempotency key.
    pub fn has_idempotency_key(&self) -> bool {
        matches!(&self.kind, PendingKind::Request(request) if request.idempotency_key.is_some())
    }
}

/// What a reply waits for.
pub enum PendingKind {
    /// One provider of a service. If that one goes, the next.
    Request(Request),
    /// Several servers.
    ScatterGather(ScatterGather),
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
    pub charged_bytes: u64,
    /// The charge of `weight` to the quota of the caller's tenant.
    pub _lease: Lease,
    /// Whose turn it counts for in the pool.
    pub fairness_key: u64,
    /// The keys of all providers that have had it, the current one last.
    pub tried: Vec<u64>,
    /// Its key, if it may come again.
    pub idempotency_key: Option<Box<str>>,
    /// The work in the pool, if the service is built in. Dropping it cancels the work.
    pub ticket: Option<Ticket>,
}

/// A question to several servers.
pub struct ScatterGather {
    /// The keys and names of servers that have not answered yet.
    pub waiting: Vec<(u64, Arc<str>)>,
    /// The names of servers that will not answer.
    pub missing: Vec<String>,
    /// The answers so far, as JSON.
    pub responses: Vec<Result<String, ProtocolError>>,
    /// Builds the reply.
    pub on_complete: GatherCallback,
    /// Makes the client that asks wait.
    pub _pending_command: Option<PendingCommand>,
}

/// Uses the answers to a question.
pub type GatherCallback = Box<dyn FnOnce(GatheredResponses<'_>) -> Result<GatherOutcome, ProtocolError> + Send>;

/// What follows from the answers to a question.
pub enum GatherOutcome {
    /// The reply to a client.
    Reply(Reply),
    /// Nothing is sent: the command goes on with them.
    Deferred,
}

/// The result of a question.
pub struct GatheredResponses<'a> {
    /// The hub.
    pub hub: &'a Hub,
    /// The answers as JSON, in order of arrival.
    pub responses: Vec<Result<String, ProtocolError>>,
    /// The names of the servers that did not answer.
    pub missing: Vec<String>,
    /// The current batch.
    pub turn: &'a mut TurnContext,
}

impl PendingKind {
    /// The keys of those that must answer.
    fn responders(&self) -> impl Iterator<Item = u64> + '_ {
        let (provider, peers) = match self {
            PendingKind::Request(request) => (request.tried.last().copied(), [].as_slice()),
            PendingKind::ScatterGather(gather) => (None, gather.waiting.as_slice()),
        };
        provider.into_iter().chain(peers.iter().map(|(key, _)| *key))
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
    by_idempotency_key: HashMap<Box<str>, u64>,
    by_caller: BTreeSet<(u64, u64)>,
    by_responder: BTreeSet<(u64, u64)>,
    by_deadline: BTreeSet<(Instant, u64)>,
    /// Requests whose clients have gone, but may come again, the oldest first; and how much they count.
    detached: BTreeSet<u64>,
    detached_bytes: u64,
}

impl PendingReplies {
    /// Adds one.
    pub fn insert(&mut self, pending: Box<Pending>) -> (u64, &mut Pending) {
        self.last_id += 1;
        let id = self.last_id;
        if let PendingKind::Request(request) = &pending.kind {
            self.requests += 1;
            self.by_idempotency_key.extend(request.idempotency_key.clone().map(|key| (key, id)));
        }
        self.by_caller.insert((pending.reply_to.key(), id));
        self.by_responder.extend(pending.kind.responders().map(|key| (key, id)));
        self.by_deadline.insert((pending.deadline, id));
        if let (PendingKind::Request(request), ReplyTo::Client(client, _)) = (&pending.kind, &pending.reply_to) {
            // Its provider has gone too, and it goes to the next one.
            if request.idempotency_key.is_some() && client.is_closed() {
                self.detached.insert(id);
                self.detached_bytes += request.charged_bytes;
            }
        }
        (id, self.by_id.entry(id).or_insert(pending))
    }

    /// The pending reply with this id, if this client or server must answer it.
    pub fn get(&mut self, id: u64, responder: u64) -> Option<&mut Pending> {
        self.by_id
            .get_mut(&id)
            .map(|pending| &mut **pending)
            .filter(|pending| pending.kind.responders().any(|key| key == responder))
    }

    /// Removes the pending reply with this id, if this client or server must answer it.
    pub fn take(&mut self, id: u64, responder: u64) -> Option<Box<Pending>> {
        self.get(id, responder)?;
        self.remove(id)
    }

    /// Records that a server has answered a question, or never will. Removes the question after the last one.
    pub fn mark_responded(&mut self, id: u64, server: u64) -> Option<Box<Pending>> {
        self.by_responder.remove(&(server, id));
        let PendingKind::ScatterGather(gather) = &mut self.by_id.get_mut(&id)?.kind else { return None };
        gather.waiting.retain(|(key, _)| *key != server);
        gather.waiting.is_empty().then(|| self.remove(id))?
    }

    /// The first reply that a client or server must answer.
    pub fn first_assigned_to(&self, key: u64) -> Option<u64> {
        self.by_responder.range((key, 0)..=(key, u64::MAX)).next().map(|(_, id)| *id)
    }

    /// Whether a client or server must answer anything.
    pub fn has_assigned(&self, key: u64) -> bool {
        self.first_assigned_to(key).is_some()
    }

    /// Removes everything that a client or server has asked.
    #[allow(clippy::vec_box)] // they are boxed already
    pub fn take_by_caller(&mut self, caller: u64) -> Vec<Box<Pending>> {
        ids_for_key(&self.by_caller, caller).into_iter().filter_map(|id| self.remove(id)).collect()
    }

    /// The same, except requests to clients that may come again on another connection, until some deadline. If too many
    /// wait for that, the oldest are removed.
    #[allow(clippy::vec_box)] // they are boxed already
    pub fn detach_client(&mut self, client: u64, retry_deadline: Instant) -> Vec<Box<Pending>> {
        let mut removed = Vec::new();
        for id in ids_for_key(&self.by_caller, client) {
            match self.by_id.get(&id).map(|pending| &pending.kind) {
                Some(PendingKind::Request(request)) if request.idempotency_key.is_some() && request.ticket.is_none() => {
                    if self.detached.insert(id) {
                        self.detached_bytes += request.charged_bytes;
                    }
                    self.set_deadline(id, |deadline| deadline.min(retry_deadline));
                }
                _ => removed.extend(self.remove(id)),
            }
        }
        while self.detached_bytes > MAX_ORPHANED_REQUEST_BYTES {
            let Some(oldest) = self.detached.first().copied() else { break };
            removed.extend(self.remove(oldest));
        }
        removed
    }

    fn set_deadline(&mut self, id: u64, change: impl FnOnce(Instant) -> Instant) {
        let Some(pending) = self.by_id.get_mut(&id) else { return };
        self.by_deadline.remove(&(pending.deadline, id));
        pending.deadline = change(pending.deadline);
        self.by_deadline.insert((pending.deadline, id));
    }

    /// A request has come again: the reply goes to its new connection, until a new deadline. Returns false if none is
    /// pending with this key.
    pub fn reattach(
        &mut self,
        key: &str,
        client: &Arc<Client>,
        command_id: Option<&str>,
        deadline: Instant,
    ) -> bool {
        let Some(id) = self.by_idempotency_key.get(key).copied() else { return false };
        self.set_deadline(id, |_| deadline);
        let Some(pending) = self.by_id.get_mut(&id) else { return false };
        if let (PendingKind::Request(request), ReplyTo::Client(previous, _)) = (&pending.kind, &pending.reply_to) {
            previous.pending_bytes.fetch_sub(request.charged_bytes, Ordering::Release);
            previous.waker.wake();
            client.pending_bytes.fetch_add(request.charged_bytes, Ordering::Relaxed);
            if self.detached.remove(&id) {
                self.detached_bytes -= request.charged_bytes;
            }
        }
        self.by_caller.remove(&(pending.reply_to.key(), id));
        pending.reply_to = ReplyTo::Client(client.clone(), command_id.map(Into::into));
        self.by_caller.insert((client.key, id));
        true
    }

    /// Removes everything that clients of this server have asked.
    #[allow(clippy::vec_box)] // they are boxed already
    pub fn take_local(&mut self) -> Vec<Box<Pending>> {
        let local = self.by_id.iter().filter(|(_, pending)| matches!(pending.reply_to, ReplyTo::Client(..)));
        let ids: BTreeSet<u64> = local.map(|(id, _)| *id).collect();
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
        let Some(Pending { started, kind: PendingKind::ScatterGather(gather), .. }) = self.get(id, ARCHIVE_KEY) else {
            return false;
        };
        let deadline = *started + DATABASE_TIMEOUT;
        if deadline <= now {
            return false;
        }

        let late: Vec<_> = gather.waiting.extract_if(.., |(key, _)| *key != ARCHIVE_KEY).collect();
        gather.missing.extend(late.iter().map(|(_, name)| name.to_string()));
        for (key, _) in late {
            self.by_responder.remove(&(key, id));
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
        if let PendingKind::Request(request) = &pending.kind {
            self.requests -= 1;
            if let Some(key) = &request.idempotency_key {
                self.by_idempotency_key.remove(key);
            }
            if self.detached.remove(&id) {
                self.detached_bytes -= request.charged_bytes;
            }
        }
        self.by_caller.remove(&(pending.reply_to.key(), id));
        pending.kind.responders().for_each(|key| {
            self.by_responder.remove(&(key, id));
        });
        self.by_deadline.remove(&(pending.deadline, id));
        Some(pending)
    }
}

/// The ids that belong to a key.
fn ids_for_key(set: &BTreeSet<(u64, u64)>, key: u64) -> Vec<u64> {
    set.range((key, 0)..=(key, u64::MAX)).map(|(_, id)| *id).collect()
}
