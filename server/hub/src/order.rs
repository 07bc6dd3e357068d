//! The order of durable channels where all servers share a database. It numbers their messages, and each server delivers them by
//! these numbers, whoever has accepted them. What arrives before its turn is not kept: the server reads the channel from the
//! database, from where it is. So a lost link, a lost server and a message that an application has written are the same case.

use crate::channel::Channel;
use futures::task::AtomicWaker;
use hubbub_shared::message_id::MessageId;
use parking_lot::Mutex;
use serde::{Deserialize, Serialize};
use std::collections::HashMap;
use std::sync::atomic::{AtomicI64, Ordering};
use std::sync::{Arc, OnceLock};
use std::task::{Context, Poll};

/// The clocks of servers differ by less than this, it is hoped. A guess.
const CLOCKS_DIFFER_MS: i64 = 5_000;
/// A server that has not seen the database for longer was away. It looks once a second.
const AWAY_MS: i64 = 2_000;
/// At least so many removed channels are remembered. A guess.
const MAX_REMOVED: usize = 50_000;

/// How far a channel is.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default, Serialize, Deserialize)]
pub struct End {
    /// The number of a message; 0 if it is not known.
    pub seq: u64,
    /// Its place.
    pub place: u64,
}

impl End {
    /// Before everything that any server has accepted since a time.
    pub(crate) fn before(at_ms: i64) -> End {
        End { seq: 0, place: MessageId::place_at(at_ms - CLOCKS_DIFFER_MS) }
    }
}

/// What a server has to do to keep the order.
#[derive(Default)]
pub struct Order {
    /// The `origin` of all these messages.
    origin: OnceLock<Arc<str>>,
    /// Channels that must be read from the database.
    behind: Mutex<Vec<Arc<Channel>>>,
    task: AtomicWaker,
    /// What was committed here, for the other servers.
    news: Mutex<HashMap<Arc<str>, End>>,
    /// How far the channels were that were removed from memory: the latest, and those before.
    removed: Mutex<[HashMap<Arc<str>, End>; 2]>,
    /// When this server last saw how far all channels are, in milliseconds since 1970.
    pub looked_ms: AtomicI64,
}

impl Order {
    /// All servers share a database from now on. Call it before any client comes.
    pub fn begin(&self, origin: &str) {
        let _ = self.origin.set(origin.into());
    }

    /// The `origin` of the messages that the servers number together, if they do.
    #[inline]
    pub fn origin(&self) -> Option<&Arc<str>> {
        self.origin.get()
    }

    pub(crate) fn note_removed(&self, name: &Arc<str>, end: End) {
        let [latest, earlier] = &mut *self.removed.lock();
        if latest.len() >= MAX_REMOVED {
            *earlier = std::mem::take(latest);
        }
        latest.insert(name.clone(), end);
    }

    /// Where a channel that is not in memory begins, if not now: where it was, or where this server was before it was away.
    pub(crate) fn start_of(&self, name: &str, now_ms: i64) -> Option<End> {
        self.origin()?;
        let known = self.removed.lock().iter().find_map(|removed| removed.get(name).copied());
        let looked_ms = self.looked_ms.load(Ordering::Relaxed);
        known.or_else(|| (looked_ms > 0 && now_ms - looked_ms > AWAY_MS).then(|| End::before(looked_ms)))
    }

    pub(crate) fn note_behind(&self, channel: &Arc<Channel>) {
        self.behind.lock().push(channel.clone());
        self.task.wake();
    }

    /// The channels that must be read from the database, as soon as there are any.
    pub fn poll_behind(&self, context: &mut Context<'_>) -> Poll<Vec<Arc<Channel>>> {
        self.task.register(context.waker());
        let behind = std::mem::take(&mut *self.behind.lock());
        if behind.is_empty() {
            Poll::Pending
        } else {
            Poll::Ready(behind)
        }
    }

    pub(crate) fn committed(&self, channel: &Arc<str>, end: End) {
        self.news.lock().insert(channel.clone(), end);
    }

    /// What was committed here since the last call.
    pub fn take_news(&self) -> Vec<(Arc<str>, End)> {
        match self.origin() {
            Some(_) => self.news.lock().drain().collect(),
            None => Vec::new(),
        }
    }
}
