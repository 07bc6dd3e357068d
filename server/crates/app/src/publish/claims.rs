//! Mutual exclusion between the servers that are about to publish under the same idempotency key.
//!
//! Each asks its peers whether they know the key, so two concurrent requests would both find it new.
//! As in the Ricart-Agrawala algorithm, the server with the earlier *claim* defers its answer until it
//! has published the message. The answer then has the receipt.

use futures::FutureExt;
use futures::channel::oneshot;
use futures::future::Shared;
use hubbub_shared::clock;
use parking_lot::Mutex;
use serde::{Deserialize, Serialize};
use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Instant;

/// The place of a claim in the order that all servers agree on.
#[derive(Debug, Clone, Default, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub(super) struct Ticket {
    /// A Lamport timestamp that keeps up with the wall clock's milliseconds.
    time: i64,
    origin: String,
}

/// The channel and the prefix of a key, and the ticket of a claim to it.
type ClaimId = (String, String, Ticket);

/// This server's claims.
#[derive(Default)]
pub(crate) struct Claims(Mutex<State>);

#[derive(Default)]
struct State {
    /// The latest time of any ticket that this server has issued or seen.
    time: i64,
    /// Each future resolves when its claim is dropped.
    held: BTreeMap<ClaimId, Shared<oneshot::Receiver<()>>>,
    resumed_at: Option<Instant>,
}

/// A claim to a key. Drop it once the message is in the deduplication cache.
pub(super) struct Claim {
    claims: Arc<Claims>,
    id: ClaimId,
    _held: oneshot::Sender<()>,
}

impl Claims {
    /// Claims a key for this server, which has this `origin`.
    pub(super) fn claim(self: &Arc<Self>, channel: &str, prefix: &str, origin: &str) -> Claim {
        let mut state = self.0.lock();
        state.time = (state.time + 1).max(clock::timestamp().unix_ms());
        let ticket = Ticket {
            time: state.time,
            origin: origin.to_owned(),
        };
        let id = (channel.to_owned(), prefix.to_owned(), ticket);
        let (sender, receiver) = oneshot::channel();
        state.held.insert(id.clone(), receiver.shared());
        Claim {
            claims: self.clone(),
            id,
            _held: sender,
        }
    }

    /// Records that this server has been suspended until now.
    pub(super) fn record_resumption(&self) {
        self.0.lock().resumed_at = Some(clock::now());
    }

    /// Returns the end of the latest suspension. The peers have not waited for earlier claims.
    pub(super) fn resumed_at(&self) -> Option<Instant> {
        self.0.lock().resumed_at
    }

    /// Waits until this server has no claim to a key that precedes a peer's `ticket`.
    pub(super) async fn wait_for_earlier(&self, channel: &str, prefix: &str, ticket: &Ticket) {
        let id = |ticket| (channel.to_owned(), prefix.to_owned(), ticket);
        let earlier = {
            let mut state = self.0.lock();
            state.time = state.time.max(ticket.time);
            let earlier = state.held.range(id(Ticket::default())..id(ticket.clone()));
            Vec::from_iter(earlier.map(|(_, dropped)| dropped.clone()))
        };
        for dropped in earlier {
            let _ = dropped.await;
        }
    }
}

impl Claim {
    pub(super) fn ticket(&self) -> &Ticket {
        &self.id.2
    }
}

impl Drop for Claim {
    fn drop(&mut self) {
        self.claims.0.lock().held.remove(&self.id);
    }
}
