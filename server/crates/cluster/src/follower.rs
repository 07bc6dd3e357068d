//! Keeps caches in step with the database's change feeds.
//!
//! A cache is refreshed when a peer reports a change. That report can be lost, so the cache is also
//! refreshed when the database is polled.

use crate::ClusterView;
use crate::rpc::{Procedure, Rpc};
use futures::future::{Either, select};
use hubbub_net::rt;
use hubbub_net::writer::SocketWriter;
use hubbub_shared::clock;
use hubbub_shared::protocol::error::ProtocolError;
use hubbub_store::Store;
use hubbub_store::hints::{Hint, HintSubscription, POLL_INTERVAL};
use std::pin::pin;
use std::sync::Arc;
use std::time::{Duration, Instant};

/// Maximum time to wait for peers to refresh a cache. After two poll intervals, even a server that
/// cannot be reached has polled the database.
pub const SYNC_TIMEOUT: Duration = POLL_INTERVAL.saturating_mul(2);

/// The event that triggered a cache refresh.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum RefreshTrigger {
    /// An invalidation hint arrived.
    Hint,
    /// A poll is due, or has found a change.
    Poll,
}

/// The refresh schedule of a cache that holds leases or entries that expire. Unlike a [`Follower`],
/// it is refreshed once per [`POLL_INTERVAL`] even if the database has not changed.
pub struct Poller {
    hints: HintSubscription,
    poll_at: Instant,
}

impl Poller {
    /// Creates a poller that also wakes on `hint`.
    pub fn new(store: &Store, hint: Hint) -> Poller {
        Poller {
            hints: store.hints.subscribe(move |received| *received == hint),
            poll_at: rt::next_tick(POLL_INTERVAL),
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

        if self.poll_at <= clock::now() {
            self.poll_at = rt::next_tick(POLL_INTERVAL);
            return Some(RefreshTrigger::Poll);
        }
        is_hinted.then_some(RefreshTrigger::Hint)
    }
}

/// Refreshes a cache whose changes must take effect on all servers before they are confirmed.
pub struct Follower {
    /// Makes a peer refresh its cache.
    refresh: Procedure<(), ()>,
    rpc: Rpc,
    cluster: Arc<ClusterView>,
}

impl Follower {
    /// Creates this server's follower of the feed `name`.
    pub fn new(
        name: &'static str,
        cluster: &Arc<ClusterView>,
        writer: &Arc<SocketWriter>,
    ) -> Follower {
        Follower {
            refresh: Procedure::new(name),
            rpc: Rpc::new(cluster, writer),
            cluster: cluster.clone(),
        }
    }

    /// Calls `refresh` whenever a peer waits for it, and after each [`Hint::Poll`]. Call this
    /// before the first peer connects.
    pub fn start<C, F>(&self, cache: &Arc<C>, refresh: fn(Arc<C>, RefreshTrigger) -> F)
    where
        C: Send + Sync + 'static,
        F: Future<Output = Result<(), ProtocolError>> + Send + 'static,
    {
        let polled = cache.clone();
        let polls = self.cluster.peers.hints.follow(Hint::Poll);
        rt::spawn(async move {
            loop {
                match refresh(polled.clone(), RefreshTrigger::Poll).await {
                    Ok(()) => drop(polls.next().await),
                    Err(_) => rt::tick(POLL_INTERVAL).await,
                }
            }
        });

        let cache = cache.clone();
        self.rpc.serve(&self.refresh, move |()| {
            let refreshed = refresh(cache.clone(), RefreshTrigger::Hint);
            async move {
                if refreshed.await.is_err() {
                    // Give the next poll a chance to apply the change before the peer continues.
                    rt::sleep(SYNC_TIMEOUT).await;
                }
                Ok(())
            }
        });
    }

    /// Waits until each connected peer has refreshed its cache, disconnected or timed out.
    pub async fn refresh_peers(&self) {
        let peers = self.cluster.peers.all().into();
        self.rpc
            .gather(&self.refresh, &(), peers, SYNC_TIMEOUT)
            .await;
    }

    /// Waits until all servers, including unreachable ones, have applied a committed change.
    /// Returns the result of `refresh`, which updates the cache of this server.
    pub async fn propagate(
        &self,
        refresh: impl Future<Output = Result<(), ProtocolError>>,
    ) -> Result<(), ProtocolError> {
        let started = clock::now();
        let (refreshed, ()) = futures::join!(refresh, self.refresh_peers());

        // A server that has missed the change sees it when it next polls the database.
        if refreshed.is_err() || !self.cluster.all_targets().missing.is_empty() {
            rt::sleep(SYNC_TIMEOUT.saturating_sub(clock::since(started))).await;
        }
        refreshed
    }
}
