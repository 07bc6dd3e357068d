//! Decides when a cache reads the database: after a hint, and at an interval in case a hint was lost.

use super::{Engine, POLL_INTERVAL};
use crate::cluster::hints::{Hint, HintSubscription};
use crate::rt;
use futures::future::{select, Either};
use std::future::Future;
use std::pin::pin;
use std::time::Instant;

/// Why a cache must be refreshed.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Refresh {
    /// A hint has arrived.
    Hint,
    /// [`POLL_INTERVAL`] has passed since the last poll.
    Poll,
}

/// The schedule of one cache's refreshes.
pub struct Poller {
    hints: HintSubscription,
    poll_at: Instant,
}

impl Poller {
    /// Subscribes to a hint.
    pub fn new(engine: &Engine, hint: Hint) -> Poller {
        Poller {
            hints: engine.hints.subscribe(move |it| *it == hint),
            poll_at: Instant::now() + POLL_INTERVAL,
        }
    }

    /// Waits until a refresh is due. Returns `None` if `deadline` or `other` comes first.
    pub async fn wait(&mut self, deadline: Option<Instant>, other: impl Future) -> Option<Refresh> {
        let deadline = deadline.map_or(self.poll_at, |at| at.min(self.poll_at));
        let is_hinted = matches!(
            rt::before(deadline, select(pin!(self.hints.next()), pin!(other))).await,
            Some(Either::Left(_))
        );

        let now = Instant::now();
        if self.poll_at <= now {
            self.poll_at = now + POLL_INTERVAL;
            return Some(Refresh::Poll);
        }
        is_hinted.then_some(Refresh::Hint)
    }
}
