//! Cache invalidation hints: notices that something in the database has changed.
//!
//! A hint does not contain the changed data. It can be lost if the connection between two servers
//! is down or the sending server crashes, so subscribers must also react to [`Hint::Poll`]. For that,
//! each server checks once a second whether anything was committed.

use crate::queue::QueueId;
use crate::sql::SqlDialect;
use crate::{SqlExt, Store};
use event_listener::Event;
use hubbub_broker::quota::Tenant;
use hubbub_net::rt;
use hubbub_shared::{Timestamp, clock};
use parking_lot::Mutex;
use serde::{Deserialize, Serialize};
use std::collections::BTreeSet;
use std::sync::{Arc, Weak};
use std::time::{Duration, Instant};

/// Interval at which a server checks whether the database has changed. Changes are normally signaled
/// immediately by an invalidation hint (a best-effort notification), but a hint can be lost.
pub const POLL_INTERVAL: Duration = Duration::from_secs(1);

/// The kind of data that has changed.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub enum Hint {
    /// The queue of a consumer group has new or released jobs.
    Queue(QueueId),
    /// The queue with this name has new or released jobs.
    NamedQueue(String),
    /// The account with this name has a new offline message.
    Mailbox(String),
    /// A consumer group was created or deleted, or has a new owner.
    Groups,
    /// MQTT retained messages have changed.
    Retained,
    /// Persistent MQTT sessions or their queues have changed.
    Sessions,
    /// Anything may have changed, or the database's clock has jumped. See [`poll_database`].
    Poll,
    /// Clients have come, gone, or changed their names or subscriptions.
    Clients,
    /// A question has been answered or withdrawn.
    Questions,
    /// A page waits for a fresh check by the probe of this channel.
    Check(String),
}

/// Sends [`Hint::Poll`] to this server within [`POLL_INTERVAL`] of any commit by any process, and
/// continuously while the database fails. Never returns.
pub async fn poll_database(store: Arc<Store>) {
    /// The database's clock has jumped if it deviates from the expected time by more than this.
    const MAX_DRIFT_MS: i64 = 250;

    let mut last: Option<(String, Timestamp, Instant)> = None;
    loop {
        rt::tick(POLL_INTERVAL).await;
        let read = store.query(Tenant::default().id, |sql| {
            let select = match sql.dialect() {
                SqlDialect::Sqlite => {
                    "SELECT CAST(data_version AS TEXT), now_ms() FROM pragma_data_version"
                }
                SqlDialect::Postgres => "SELECT pg_current_snapshot()::text, now_ms()",
            };
            sql.query_one::<(String, Timestamp)>(select, &[])
        });
        match (read.await, &last) {
            (Ok((version, now)), Some((last_version, at, instant)))
                if version == *last_version
                    && now.ms_since(*at + clock::since(*instant)).abs() <= MAX_DRIFT_MS => {}
            (result, _) => {
                last = result.ok().map(|(version, at)| (version, at, clock::now()));
                store.hints.notify_local(&Hint::Poll);
            }
        }
    }
}

/// Distributes hints to subscribers on this server and its peers.
#[derive(Default)]
pub struct Hints {
    subscribers: Mutex<Vec<(Weak<HintQueue>, HintFilter)>>,
    outgoing: Arc<HintQueue>,
}

type HintFilter = Box<dyn Fn(&Hint) -> bool + Send>;

#[derive(Default)]
struct HintQueue {
    pending: Mutex<BTreeSet<Hint>>,
    changed: Event,
}

impl HintQueue {
    fn push(&self, hint: Hint) {
        if self.pending.lock().insert(hint) {
            self.changed.notify(usize::MAX);
        }
    }
}

impl Hints {
    /// Sends a hint to all servers, including this one. Call it after the change is committed.
    pub fn broadcast(&self, hint: Hint) {
        self.notify_local(&hint);
        self.outgoing.push(hint);
    }

    /// Sends a hint to the subscribers on this server only.
    pub fn notify_local(&self, hint: &Hint) {
        self.subscribers.lock().retain(|(queue, filter)| {
            let Some(queue) = queue.upgrade() else {
                return false;
            };
            if filter(hint) {
                queue.push(hint.clone());
            }
            true
        });
    }

    /// Subscribes to the hints that `filter` accepts, until the subscription is dropped.
    pub fn subscribe(&self, filter: impl Fn(&Hint) -> bool + Send + 'static) -> HintSubscription {
        let queue = Arc::<HintQueue>::default();
        let mut subscribers = self.subscribers.lock();
        subscribers.retain(|(queue, _)| queue.strong_count() > 0);
        subscribers.push((Arc::downgrade(&queue), Box::new(filter)));
        HintSubscription(queue)
    }

    /// Subscribes to `hint` and to [`Hint::Poll`], which stands in for it if it is lost.
    pub fn follow(&self, hint: Hint) -> HintSubscription {
        self.subscribe(move |received| *received == hint || *received == Hint::Poll)
    }

    /// Returns a subscription to the hints that this server broadcasts, for the task that forwards
    /// them to peers.
    pub fn outgoing(&self) -> HintSubscription {
        HintSubscription(self.outgoing.clone())
    }
}

/// A receiver of hints. Equal hints are coalesced until they are received.
pub struct HintSubscription(Arc<HintQueue>);

impl HintSubscription {
    /// Waits for hints and returns all that are pending. Cancel-safe.
    pub async fn next(&self) -> BTreeSet<Hint> {
        loop {
            let changed = self.0.changed.listen();
            let hints = std::mem::take(&mut *self.0.pending.lock());
            if !hints.is_empty() {
                return hints;
            }
            changed.await;
        }
    }
}
