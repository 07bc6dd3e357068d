//! Recognizes the retries of HTTP requests and mails that were refused.
//!
//! While the database is down, a message is delivered and its sender gets an error. A message is a
//! retry if it equals its sender's latest one on the channel, and that was refused. So ON, OFF, ON
//! stays three messages. A message with a key is also recognized after later ones. Refusals are
//! shared with the peers, because a load balancer may send the retry to any of them.

use hubbub_broker::PublishOutcome;
use hubbub_broker::dedup::PublishReceipt;
use hubbub_cluster::ClusterView;
use hubbub_cluster::rpc::{Procedure, Rpc};
use hubbub_net::rt;
use hubbub_shared::clock;
use hubbub_shared::message::id::MessageId;
use hubbub_shared::protocol::limits::MAX_UNACKNOWLEDGED_SENDERS;
use parking_lot::Mutex;
use serde::{Deserialize, Serialize};
use std::collections::HashMap;
use std::hash::{DefaultHasher, Hash, Hasher};
use std::sync::Arc;
use std::time::{Duration, Instant};

/// A message that has waited this long for its commit counts as refused, because its sender may have
/// timed out. The hub cannot see that, as it answers connections that are half-closed.
const MAX_COMMIT_WAIT: Duration = Duration::from_secs(2);

/// Tells a peer that a sender's latest message was refused.
pub(super) const REFUSED: Procedure<(SenderId, Latest), ()> = Procedure::new("refused");
/// Tells a peer that a sender's message with this ID, or a later one, needs no retry.
pub(super) const SETTLED: Procedure<(SenderId, MessageId), ()> = Procedure::new("settled");

/// Describes a message whose retries are recognized by their content.
#[derive(Debug, Clone, Copy, Serialize, Deserialize)]
pub struct Attempt {
    fingerprint: u64,
    key: Option<u64>,
    window: Duration,
}

impl Attempt {
    /// A retry has the same `content`, and follows a refusal within `window`.
    pub fn new(content: impl Hash, window: Duration) -> Attempt {
        Attempt {
            fingerprint: hash(content),
            key: None,
            window,
        }
    }

    /// Adds a key, by which a retry is recognized even if other messages have followed.
    pub fn with_key(self, key: impl Hash) -> Attempt {
        Attempt {
            key: Some(hash(key)),
            ..self
        }
    }

    /// Returns the IDs under which the message is recorded. Each key counts as a sender of its own.
    fn senders(self, sender: SenderId) -> impl Iterator<Item = SenderId> {
        let keyed = self.key.map(|key| SenderId::new((sender, key)));
        keyed.into_iter().chain([sender])
    }
}

/// A hash of a sender's account and address, and of a channel.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub(super) struct SenderId(u64);

impl SenderId {
    pub(super) fn new(sender: impl Hash) -> SenderId {
        SenderId(hash(sender))
    }
}

/// A sender's latest message on a channel.
#[derive(Clone, Serialize, Deserialize)]
pub(super) struct Latest {
    attempt: Attempt,
    /// The origin of the server that has delivered it, or `None` for this one.
    origin: Option<String>,
    published: PublishOutcome,
}

/// A latest message that has not been acknowledged.
struct Unacknowledged {
    latest: Latest,
    is_refused: bool,
    /// When it was accepted, or last refused.
    since: Instant,
}

impl Unacknowledged {
    fn has_expired(&self, now: Instant) -> bool {
        now > self.since + self.latest.attempt.window
    }
}

/// The latest messages of the senders who may retry them.
pub(crate) struct Retries {
    senders: Mutex<HashMap<SenderId, Unacknowledged, foldhash::fast::RandomState>>,
    pub(super) cluster: Arc<ClusterView>,
    rpc: Rpc,
}

impl Retries {
    pub(crate) fn new(cluster: Arc<ClusterView>, rpc: Rpc) -> Retries {
        Retries {
            senders: Mutex::default(),
            cluster,
            rpc,
        }
    }

    /// Returns the receipt of the message that `attempt` repeats, if it is a retry.
    pub(super) fn find(
        &self,
        sender: SenderId,
        attempt: Attempt,
        now: Instant,
    ) -> Option<PublishReceipt> {
        let senders = self.senders.lock();
        let mut entries = attempt.senders(sender).filter_map(|id| senders.get(&id));
        let entry = entries.find(|entry| {
            let has_failed = entry.is_refused || now >= entry.since + MAX_COMMIT_WAIT;
            let is_same = entry.latest.attempt.fingerprint == attempt.fingerprint;
            has_failed && is_same && !entry.has_expired(now)
        })?;
        Some(PublishReceipt {
            origin: entry.latest.origin.as_deref().map(Arc::from),
            published: entry.latest.published,
        })
    }

    /// Records that this server has delivered a sender's new message, whose commit is pending.
    pub(super) fn begin(
        &self,
        sender: SenderId,
        attempt: Attempt,
        published: PublishOutcome,
        now: Instant,
    ) {
        let latest = Latest {
            attempt,
            origin: None,
            published,
        };
        for sender in attempt.senders(sender) {
            let entry = Unacknowledged {
                latest: latest.clone(),
                is_refused: false,
                since: now,
            };
            let previous = self.insert(sender, entry);
            self.announce_settled(sender, previous);
        }
    }

    /// Records that a sender has published a message that is not an [`Attempt`].
    pub(super) fn supersede(&self, sender: SenderId) {
        let previous = self.senders.lock().remove(&sender);
        self.announce_settled(sender, previous);
    }

    /// Records the result of the commit for a sender's message `id`.
    pub(super) fn finish(&self, sender: SenderId, attempt: Attempt, id: MessageId, is_saved: bool) {
        for sender in attempt.senders(sender) {
            self.record_result(sender, id, is_saved);
        }
    }

    fn record_result(&self, sender: SenderId, id: MessageId, is_saved: bool) {
        let mut senders = self.senders.lock();
        let Some(entry) = senders.get_mut(&sender) else {
            return;
        };
        if entry.latest.published.first_id != id {
            return;
        }
        if is_saved {
            let previous = senders.remove(&sender);
            drop(senders);
            return self.announce_settled(sender, previous);
        }

        entry.is_refused = true;
        entry.since = clock::now();
        let mut latest = entry.latest.clone();
        drop(senders);
        latest.origin.get_or_insert(self.cluster.origin.clone());
        self.broadcast(&REFUSED, &(sender, latest));
    }

    fn insert(&self, sender: SenderId, entry: Unacknowledged) -> Option<Unacknowledged> {
        let mut senders = self.senders.lock();
        if senders.len() >= MAX_UNACKNOWLEDGED_SENDERS {
            senders.retain(|_, other| !other.has_expired(entry.since));
            // Otherwise, the next few messages would each scan all entries again.
            if senders.len() >= MAX_UNACKNOWLEDGED_SENDERS / 2 {
                senders.clear();
            }
        }
        senders.insert(sender, entry)
    }

    /// Tells the peers to forget `previous`, if they know of it.
    fn announce_settled(&self, sender: SenderId, previous: Option<Unacknowledged>) {
        if let Some(previous) = previous
            && previous.is_refused
        {
            self.broadcast(&SETTLED, &(sender, previous.latest.published.first_id));
        }
    }

    fn broadcast<A: Serialize + 'static>(&self, procedure: &Procedure<A, ()>, argument: &A) {
        let peers = self.cluster.peers.all();
        if !peers.is_empty() {
            let timeout = self.cluster.peer_timeout;
            let responses = self.rpc.gather(procedure, argument, peers.into(), timeout);
            rt::spawn(async move { drop(responses.await) });
        }
    }

    /// Removes a sender's entry, unless its message is newer than `id`. Returns `false` if it is.
    pub(super) fn forget_until(&self, sender: SenderId, id: MessageId) -> bool {
        let mut senders = self.senders.lock();
        let is_newer = |entry: &Unacknowledged| entry.latest.published.first_id > id;
        if senders.get(&sender).is_some_and(is_newer) {
            return false;
        }
        senders.remove(&sender);
        true
    }

    /// Records a refusal by a peer.
    pub(super) fn record_refusal(&self, sender: SenderId, latest: Latest) {
        if self.forget_until(sender, latest.published.first_id) {
            let entry = Unacknowledged {
                latest,
                is_refused: true,
                since: clock::now(),
            };
            self.insert(sender, entry);
        }
    }
}

/// Returns a hash that all servers of one release agree on.
fn hash(value: impl Hash) -> u64 {
    let mut hasher = DefaultHasher::new();
    value.hash(&mut hasher);
    hasher.finish()
}
