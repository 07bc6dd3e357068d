//! Schedules cache refreshes.
//!
//! A cache is refreshed after each invalidation hint, which is a notice that the database has
//! changed. Hints can be lost, so the cache is also refreshed periodically.

use super::{Barrier, Engine, POLL_INTERVAL};
use futures::future::{Either, select};
use hubbub_cluster::ClusterView;
use hubbub_cluster::peers::hints::{Hint, HintSubscription};
use hubbub_net::writer::Writer;
use hubbub_runtime::rt;
use hubbub_shared::clock;
use hubbub_shared::protocol::error::ProtocolError;
use std::future::Future;
use std::pin::pin;
use std::sync::Arc;
use std::time::{Duration, Instant};

/// Maximum time to wait for peers to refresh a cache. After two poll intervals, even a server that
/// cannot be reached has polled the database.
pub(crate) const SYNC_TIMEOUT: Duration = POLL_INTERVAL.saturating_mul(2);

/// The event that triggered a cache refresh.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum RefreshTrigger {
    /// An invalidation hint arrived.
    Hint,
    /// [`POLL_INTERVAL`] has passed since the last poll.
    Poll,
}

/// The refresh schedule of one cache.
pub struct Poller {
    hints: HintSubscription,
    poll_at: Instant,
}

impl Poller {
    /// Creates a poller that also wakes on `hint`.
    pub fn new(engine: &Engine, hint: Hint) -> Poller {
        Poller {
            hints: engine.hints.subscribe(move |received| *received == hint),
            poll_at: clock::now() + POLL_INTERVAL,
        }
    }

    /// Waits until a refresh is due. Returns `None` if `deadline` passes or `interrupt` completes
    /// first.
    pub async fn wait(
        &mut self,
        deadline: Option<Instant>,
        interrupt: impl Future,
    ) -> Option<RefreshTrigger> {
        let deadline = deadline.map_or(self.poll_at, |at| at.min(self.poll_at));
        let is_hinted = matches!(
            rt::timeout_at(deadline, select(pin!(self.hints.next()), pin!(interrupt))).await,
            Some(Either::Left(_))
        );

        let now = clock::now();
        if self.poll_at <= now {
            self.poll_at = now + POLL_INTERVAL;
            return Some(RefreshTrigger::Poll);
        }
        is_hinted.then_some(RefreshTrigger::Hint)
    }
}

impl Barrier {
    /// Waits until all servers have applied a committed change to a cache, and returns the result
    /// of `refresh`, which updates the cache of this server.
    pub async fn propagate(
        &self,
        refresh: impl Future<Output = Result<(), ProtocolError>>,
    ) -> Result<(), ProtocolError> {
        let deadline = clock::now() + SYNC_TIMEOUT;
        let (refreshed, ()) = futures::join!(refresh, self.wait(SYNC_TIMEOUT));

        // A server that has missed the change sees it when it next polls the database.
        if refreshed.is_err() || self.has_unreachable_peers() {
            rt::sleep(deadline.saturating_duration_since(clock::now())).await;
        }
        refreshed
    }

    /// Starts a barrier that keeps a cache in sync with the database. `refresh` runs whenever a
    /// peer requests it, and once per [`POLL_INTERVAL`].
    pub fn start_for_cache<F: Future<Output = Result<(), ProtocolError>> + Send + 'static>(
        name: &'static str,
        cluster: &Arc<ClusterView>,
        writer: &Arc<Writer>,
        refresh: impl Fn(RefreshTrigger) -> F + Clone + Send + Sync + 'static,
    ) -> Arc<Barrier> {
        let poll = refresh.clone();
        rt::spawn(async move {
            loop {
                let _ = futures::join!(poll(RefreshTrigger::Poll), rt::sleep(POLL_INTERVAL));
            }
        });
        Barrier::start(name, cluster, writer, move || {
            let refreshed = refresh(RefreshTrigger::Hint);
            async move {
                if refreshed.await.is_err() {
                    // The refresh failed. Delay the acknowledgment, so that the next poll has a
                    // chance to apply the change before the peer continues.
                    rt::sleep(SYNC_TIMEOUT).await;
                }
            }
        })
    }
}
