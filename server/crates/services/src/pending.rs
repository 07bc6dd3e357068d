//! The table of pending replies: the service requests that a provider, a peer or the worker pool is
//! handling.
//!
//! A response, a timeout or a disconnect completes an entry. Each of them removes the entry from
//! the table before acting on it, so an entry is completed exactly once.

use super::RemoteServer;
use super::pool::JobHandle;
use hubbub_broker::Client;
use hubbub_broker::quota::QuotaPermit;
use hubbub_shared::clock;
use hubbub_shared::encoding::PayloadBuf;
use hubbub_shared::names::ClientName;
use hubbub_shared::protocol::limits::MAX_ORPHANED_REQUEST_BYTES;
use std::collections::{BTreeSet, HashMap};
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Instant;

/// The recipient of a reply.
pub(super) enum ReplyTo {
    /// A local client and the ID of its command.
    Client(Arc<Client>, Option<Box<str>>),
    /// The peer that forwarded the request, and the ID that the peer assigned to the request.
    Server(Arc<dyn RemoteServer>, u64),
}

impl ReplyTo {
    /// Returns the key of the client or peer.
    pub(super) fn key(&self) -> u64 {
        match self {
            ReplyTo::Client(client, _) => client.key,
            ReplyTo::Server(server, _) => server.key(),
        }
    }
}

/// A request to a service. It goes to one provider at a time, and fails over to the next.
pub(super) struct Pending {
    pub reply_to: ReplyTo,
    /// When the request arrived.
    pub started: Instant,
    pub deadline: Instant,
    /// The caller's name.
    pub from: ClientName,
    pub service: Arc<str>,
    /// Retained for redelivery to another provider.
    pub payload: Arc<PayloadBuf<'static>>,
    /// Bytes counted toward the caller's limit on pending requests.
    pub charged_bytes: u64,
    /// Reserves `charged_bytes` of the caller's memory quota until the request is dropped.
    pub _memory_charge: QuotaPermit,
    /// Identifies the caller for fair queuing in the pool.
    pub fairness_key: u64,
    /// The keys of all providers tried so far, ending with the current one.
    pub tried: Vec<u64>,
    pub idempotency_key: Option<Box<str>>,
    /// The job in the worker pool, for a built-in service. Dropping it cancels the job.
    pub ticket: Option<JobHandle>,
}

impl Pending {
    /// Returns the key of the client, peer or pool whose response is outstanding.
    fn responder(&self) -> Option<u64> {
        self.tried.last().copied()
    }
}

/// Pending replies, indexed by ID, idempotency key, caller, responder and deadline.
#[derive(Default)]
pub(super) struct PendingReplies {
    last_id: u64,
    /// Entries are boxed because they are moved several times.
    by_id: HashMap<u64, Box<Pending>, foldhash::fast::RandomState>,
    by_idempotency_key: HashMap<Box<str>, u64>,
    by_caller: BTreeSet<(u64, u64)>,
    by_responder: BTreeSet<(u64, u64)>,
    by_deadline: BTreeSet<(Instant, u64)>,
    /// Requests whose caller disconnected but may reconnect and retry, oldest first.
    detached: BTreeSet<u64>,
    detached_bytes: u64,
}

impl PendingReplies {
    /// Inserts an entry and returns its new ID.
    pub(super) fn insert(&mut self, pending: Box<Pending>) -> (u64, &mut Pending) {
        // IDs start at a value that differs between runs, so that a provider that reconnects does
        // not mistake a new request for one from before the restart.
        if self.last_id == 0 {
            self.last_id = clock::timestamp().unix_ms() as u64 & 0xff_ffff;
        }
        self.last_id += 1;
        let id = self.last_id;
        if let Some(key) = &pending.idempotency_key {
            self.by_idempotency_key.insert(key.clone(), id);
            // A request stays detached if it fails over after its caller has disconnected.
            if matches!(&pending.reply_to, ReplyTo::Client(client, _) if client.is_closed()) {
                self.detached.insert(id);
                self.detached_bytes += pending.charged_bytes;
            }
        }
        self.by_caller.insert((pending.reply_to.key(), id));
        self.by_responder
            .extend(pending.responder().map(|key| (key, id)));
        self.by_deadline.insert((pending.deadline, id));
        (id, self.by_id.entry(id).or_insert(pending))
    }

    /// Returns the number of entries.
    pub(super) fn len(&self) -> usize {
        self.by_id.len()
    }

    /// Removes the entry with this ID if it is waiting for `responder`.
    pub(super) fn take(&mut self, id: u64, responder: u64) -> Option<Box<Pending>> {
        self.get(id, responder)?;
        self.remove(id)
    }

    /// Returns the entry with this ID if it is waiting for `responder`.
    pub(super) fn get(&self, id: u64, responder: u64) -> Option<&Pending> {
        let pending = self.by_id.get(&id)?;
        (pending.responder() == Some(responder)).then_some(pending)
    }

    /// Returns `true` if the entry with this ID exists and is not detached. Removes a detached one,
    /// so that the caller's retry starts a new request.
    pub(super) fn retain_if_wanted(&mut self, id: u64) -> bool {
        if self.detached.contains(&id) {
            self.remove(id);
        }
        self.by_id.contains_key(&id)
    }

    /// Returns the ID of the oldest entry that is waiting for the client or peer `key`.
    pub(super) fn first_assigned_to(&self, key: u64) -> Option<u64> {
        ids_for_key(&self.by_responder, key).next()
    }

    /// Returns `true` if any entry is waiting for the client or peer `key`.
    pub(super) fn has_assigned(&self, key: u64) -> bool {
        self.first_assigned_to(key).is_some()
    }

    /// Removes all entries created by a client or peer.
    pub(super) fn remove_by_caller(&mut self, caller: u64) {
        for id in Vec::from_iter(ids_for_key(&self.by_caller, caller)) {
            self.remove(id);
        }
    }

    /// Removes the entries of a disconnected client.
    ///
    /// A request with an idempotency key is detached instead, unless it runs in the worker pool. It
    /// stays in the table until `retry_deadline`, so that the client can reconnect and retry it. If
    /// the detached requests exceed their total size limit, the oldest are removed.
    pub(super) fn detach_client(&mut self, client: u64, retry_deadline: Instant) {
        for id in Vec::from_iter(ids_for_key(&self.by_caller, client)) {
            match self.by_id.get(&id) {
                Some(request) if request.idempotency_key.is_some() && request.ticket.is_none() => {
                    if self.detached.insert(id) {
                        self.detached_bytes += request.charged_bytes;
                    }
                    self.set_deadline(id, |deadline| deadline.min(retry_deadline));
                }
                _ => drop(self.remove(id)),
            }
        }
        while self.detached_bytes > MAX_ORPHANED_REQUEST_BYTES
            && let Some(&oldest) = self.detached.first()
        {
            self.remove(oldest);
        }
    }

    fn set_deadline(&mut self, id: u64, change: impl FnOnce(Instant) -> Instant) {
        let Some(pending) = self.by_id.get_mut(&id) else {
            return;
        };
        self.by_deadline.remove(&(pending.deadline, id));
        pending.deadline = change(pending.deadline);
        self.by_deadline.insert((pending.deadline, id));
    }

    /// Handles a retry of a pending request: redirects the reply to the caller's new connection and
    /// resets the deadline. Returns `false` if no request with this idempotency key is pending.
    pub(super) fn reattach(
        &mut self,
        key: &str,
        client: &Arc<Client>,
        command_id: Option<&str>,
        deadline: Instant,
    ) -> bool {
        let Some(id) = self.by_idempotency_key.get(key).copied() else {
            return false;
        };
        self.set_deadline(id, |_| deadline);
        let Some(pending) = self.by_id.get_mut(&id) else {
            return false;
        };
        if let ReplyTo::Client(previous, _) = &pending.reply_to {
            previous
                .pending_bytes
                .fetch_sub(pending.charged_bytes, Ordering::Release);
            previous.waker.wake();
            client
                .pending_bytes
                .fetch_add(pending.charged_bytes, Ordering::Relaxed);
            if self.detached.remove(&id) {
                self.detached_bytes -= pending.charged_bytes;
            }
        }
        self.by_caller.remove(&(pending.reply_to.key(), id));
        pending.reply_to = ReplyTo::Client(client.clone(), command_id.map(Into::into));
        self.by_caller.insert((client.key, id));
        true
    }

    /// Removes all entries created by local clients.
    #[allow(clippy::vec_box)] // they are boxed already
    pub(super) fn take_local(&mut self) -> Vec<Box<Pending>> {
        let local = self
            .by_id
            .iter()
            .filter(|(_, pending)| matches!(pending.reply_to, ReplyTo::Client(..)));
        let ids: BTreeSet<u64> = local.map(|(id, _)| *id).collect();
        ids.into_iter().filter_map(|id| self.remove(id)).collect()
    }

    /// Removes one entry whose deadline has passed.
    pub(super) fn take_expired(&mut self, now: Instant) -> Option<Box<Pending>> {
        let (deadline, id) = *self.by_deadline.first()?;
        if deadline > now {
            return None;
        }
        self.remove(id)
    }

    /// Returns the earliest deadline.
    pub(super) fn next_deadline(&self) -> Option<Instant> {
        self.by_deadline.first().map(|(deadline, _)| *deadline)
    }

    fn remove(&mut self, id: u64) -> Option<Box<Pending>> {
        let pending = self.by_id.remove(&id)?;
        if let Some(key) = &pending.idempotency_key {
            self.by_idempotency_key.remove(key);
        }
        if self.detached.remove(&id) {
            self.detached_bytes -= pending.charged_bytes;
        }
        self.by_caller.remove(&(pending.reply_to.key(), id));
        if let Some(key) = pending.responder() {
            self.by_responder.remove(&(key, id));
        }
        self.by_deadline.remove(&(pending.deadline, id));
        Some(pending)
    }
}

/// Returns the IDs stored under `key` in a `(key, id)` index.
fn ids_for_key(set: &BTreeSet<(u64, u64)>, key: u64) -> impl Iterator<Item = u64> {
    set.range((key, 0)..=(key, u64::MAX)).map(|(_, id)| *id)
}
