//! Records the periods in which this server had no link to a peer that may have been running.
//!
//! Messages from such a *partition* can enter the history long after their IDs were assigned. A
//! subscriber that has moved past them learns from the record how far back it must read.
//!
//! Clients fill gaps from the last 30 s of the history, and only a partition hides older messages from
//! them. The reply to `history` tells them of it.

use event_listener::Event;
use hubbub_shared::Timestamp;
use hubbub_shared::message::id::Hlc;
use hubbub_shared::protocol::limits::MAX_PARTITIONS;
use parking_lot::Mutex;
use std::collections::{BTreeSet, HashMap};
use std::sync::Arc;

/// A shorter partition is not recorded, because subscribers read at least 30 s back in any case.
const MIN_LENGTH_MS: i64 = 10_000;

/// A partition that has ended. Its bounds are HLC values of message IDs.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub struct Partition {
    /// When the link was established. Partitions are ordered by this field.
    pub end: Hlc,
    /// The value up to which the peer's messages had arrived.
    pub start: Hlc,
}

/// The partitions that this server knows of.
pub struct Partitions {
    started_at: Timestamp,
    /// Each peer's ID clock at its latest heartbeat. The key is the name, because a subscriber may
    /// have outlasted the peer's process.
    last_heard: Mutex<HashMap<Arc<str>, Hlc>>,
    ended: Mutex<BTreeSet<Partition>>,
    /// Notified when a partition of this server has ended.
    pub healed: Event,
}

impl Partitions {
    /// Creates the record of a server that started at `started_at`.
    pub(super) fn new(started_at: Timestamp) -> Partitions {
        Partitions {
            started_at,
            last_heard: Mutex::default(),
            ended: Mutex::default(),
            healed: Event::new(),
        }
    }

    /// Returns the earliest start of the partitions that were in progress at `hlc`.
    pub fn start_of(&self, hlc: Hlc) -> Option<Hlc> {
        let ended = self.ended.lock();
        let later = ended.iter().rev().take_while(|ended| ended.end > hlc);
        let start = later.map(|partition| partition.start).min()?;
        (start < hlc).then_some(start)
    }

    /// Returns the partitions that have ended, oldest first.
    pub fn list(&self) -> Vec<Partition> {
        self.ended.lock().iter().copied().collect()
    }

    /// Adds a partition. Beyond [`MAX_PARTITIONS`], the oldest is forgotten.
    pub fn insert(&self, partition: Partition) {
        let mut ended = self.ended.lock();
        ended.insert(partition);
        if ended.len() > MAX_PARTITIONS {
            ended.pop_first();
        }
    }

    /// Records that a peer's messages up to `id_clock` have arrived.
    pub(super) fn on_heartbeat(&self, name: &Arc<str>, id_clock: Hlc) {
        self.last_heard.lock().insert(name.clone(), id_clock);
    }

    /// Records that a peer has sent all its messages, and stops.
    pub(super) fn on_leaving(&self, name: &str) {
        self.last_heard.lock().remove(name);
    }

    /// Ends any partition from a peer that started at `started_at`.
    pub(super) fn on_linked(&self, name: &str, started_at: Option<Timestamp>, now: Hlc) {
        let both_running = started_at.map(|at| Hlc::at(at.max(self.started_at)));
        let last_heard = self.last_heard.lock().get(name).copied();
        if let Some(start) = last_heard.or(both_running)
            && now.timestamp().ms_since(start.timestamp()) >= MIN_LENGTH_MS
        {
            self.insert(Partition { start, end: now });
            self.healed.notify(usize::MAX);
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn time(second: i64) -> Timestamp {
        Timestamp::from_unix_ms(1_000 * second)
    }

    fn hlc(second: i64) -> Hlc {
        Hlc::at(time(second))
    }

    #[test]
    fn overlapping_partitions_yield_the_earliest_start() {
        let partitions = Partitions::new(time(0));
        partitions.on_heartbeat(&"b".into(), hlc(100));
        partitions.on_heartbeat(&"c".into(), hlc(200));
        partitions.on_linked("b", Some(time(0)), hlc(300));
        partitions.on_linked("c", Some(time(0)), hlc(400));
        assert_eq!(
            [50, 150, 250, 350, 450].map(|second| partitions.start_of(hlc(second))),
            [None, Some(100), Some(100), Some(200), None].map(|second| second.map(hlc))
        );
    }

    #[test]
    fn first_link_ends_a_partition_only_if_both_servers_have_been_running() {
        let partitions = Partitions::new(time(100));
        partitions.on_linked("older", Some(time(0)), hlc(101));
        partitions.on_linked("new", Some(time(500)), hlc(501));
        assert_eq!(partitions.list(), []);

        partitions.on_linked("behind-a-firewall", Some(time(200)), hlc(600));
        assert_eq!(partitions.start_of(hlc(599)), Some(hlc(200)));
    }

    #[test]
    fn clean_restart_is_no_partition() {
        let partitions = Partitions::new(time(0));
        partitions.on_heartbeat(&"b".into(), hlc(100));
        partitions.on_leaving("b");
        partitions.on_linked("b", Some(time(500)), hlc(501));
        assert_eq!(partitions.list(), []);
    }
}
