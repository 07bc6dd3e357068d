//! What the hub remembers of its channels. New messages go to one [`Log`] for all channels. The log drops its oldest
//! part when it is full, and what a channel still wants of that part becomes the channel's own [`RecordBuffer`].
//!
//! If there is a disk, somebody calls [`History::next_changed`] in the background, and saves what has changed. A channel's
//! own past is dropped when the disk has it.
//!
//! Locks are taken in this order: a channel's state, the log, the lists of channels.

mod log;
mod past;
mod record;
mod remembered;
mod turns;

pub use log::Log;
pub use past::RecordBuffer;
pub use record::Record;
pub use remembered::HistoryIndex;
pub use turns::EvictionQueue;

use crate::channel::{Channel, Retention};
use crate::clock::ClockMonitor;
use crate::memory;
use crate::time::Now;
use hubbub_shared::limits::{Limits, MAX_DEAD_LETTER_BYTES, CONSUMER_GROUP_TTL};
use hubbub_shared::message_id::MessageId;
use hubbub_shared::names::{is_dead_letter_channel, is_inbox, Pattern};
use parking_lot::Mutex;
use serde::{Deserialize, Serialize};
use std::collections::{BTreeMap, VecDeque};
use std::ops::Bound;
use std::sync::atomic::{AtomicBool, AtomicIsize, AtomicU32, AtomicU64, Ordering};
use std::sync::{Arc, OnceLock};

/// Listed channels that a publish looks at when the log is full: more than one, so that the list becomes shorter. A
/// guess.
const RECLAIM_STEPS: usize = 8;
/// A channel with so few new messages is quiet: they are kept even if the log is as long as it may be. A guess.
pub const QUIET_CHANNEL_MESSAGES: u64 = 4;
/// Channels that get a second chance before their past is dropped. It bounds the time of one publish. A guess.
const MAX_SECOND_CHANCES: usize = 64;

/// Channels that [`History::unsaved_evictions`] examines. A guess at a tenth of a millisecond.
const MAX_EXAMINED: usize = 1_000;

/// Where to start reading.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub enum Since {
    /// At the oldest message.
    Start,
    /// After the message with this number.
    AfterSeq(u64),
    /// At a time, in milliseconds since 1970.
    Time(i64),
    /// After the message with this id.
    AfterId(MessageId),
}

impl Since {
    /// Whether it includes a message.
    pub fn includes(self, seq: u64, hlc: u64, at_ms: i64) -> bool {
        match self {
            Since::Start => true,
            Since::AfterSeq(after) => seq > after,
            Since::Time(from) => at_ms >= from,
            Since::AfterId(id) => hlc > id.hlc,
        }
    }
}

/// How much of each channel is remembered.
#[derive(Debug, Clone, Copy)]
pub struct HistoryLimits {
    /// Messages per channel.
    pub messages: usize,
    /// Bytes per channel.
    pub bytes: usize,
}

/// The history of all channels of this server.
pub struct History {
    /// The newest messages.
    pub log: Mutex<Log>,
    /// The limits of each channel.
    pub limits: HistoryLimits,
    /// Pauses expiry after the wall clock has jumped.
    pub(crate) clock: Mutex<ClockMonitor>,
    max_spilled_bytes: isize,
    /// Channels with a past of their own, which is dropped when there is too much.
    spilled_channels: Mutex<EvictionQueue>,
    spilled_bytes: AtomicIsize,
    /// The place of the newest message.
    last_hlc: AtomicU64,
    /// The number of this server in the ids of messages.
    server: AtomicU32,
    /// Which channels are durable by their names.
    rules: OnceLock<Vec<(Pattern, Retention)>>,
    /// Whether somebody saves what has changed.
    is_persistent: AtomicBool,
    /// Whether whoever does that waits for the next change, and how to call it.
    is_writer_waiting: AtomicBool,
    callback: OnceLock<Box<dyn Fn() + Send + Sync>>,
    /// Channels that changed, besides those that the log lists.
    changed: Mutex<VecDeque<Arc<Channel>>>,
    /// Those of them that were evicted with unsaved messages, with the `seq` and the place of the last one.
    evicted: Mutex<BTreeMap<Arc<str>, (u64, u64)>>,
}

impl History {
    /// An empty history.
    pub fn new(limits: &Limits) -> History {
        // A quarter is for what channels keep themselves.
        let spill_budget = limits.history_total_bytes / 4;
        History {
            log: Mutex::new(Log::new(limits.history_total_bytes - spill_budget)),
            limits: HistoryLimits { messages: limits.history_messages, bytes: limits.history_bytes },
            clock: Mutex::new(ClockMonitor::new(Now::read())),
            max_spilled_bytes: isize::try_from(spill_budget).unwrap_or(isize::MAX),
            spilled_channels: Mutex::new(EvictionQueue::new(|channel| &channel.spill_ticket)),
            spilled_bytes: AtomicIsize::new(0),
            last_hlc: AtomicU64::new(0),
            server: AtomicU32::new(fastrand::u32(1..=u32::from(u16::MAX))),
            rules: OnceLock::new(),
            is_persistent: AtomicBool::new(false),
            is_writer_waiting: AtomicBool::new(false),
            callback: OnceLock::new(),
            changed: Mutex::default(),
            evicted: Mutex::default(),
        }
    }

    /// Makes the channels durable that a rule covers. Call it before any client comes.
    pub fn set_rules(&self, rules: Vec<(Pattern, Retention)>) {
        let _ = self.rules.set(rules);
    }

    /// Goes on after the last run of this server. From now on, somebody saves what has changed.
    pub fn resume(&self, server: u16, last_hlc: u64) {
        self.server.store(u32::from(server), Ordering::Relaxed);
        self.last_hlc.fetch_max(last_hlc, Ordering::Relaxed);
        self.is_persistent.store(true, Ordering::Relaxed);
    }

    /// Returns the retention of a channel that has no stored one: that of the first matching rule, or the default.
    pub fn rule(&self, channel: &str) -> Option<Retention> {
        let rules = self.rules.get().filter(|_| !is_inbox(channel))?;
        let rule =
            rules.iter().find(|(pattern, _)| pattern.matches(channel)).map(|(_, retention)| *retention);
        rule.or_else(|| self.default_retention(channel))
    }

    /// Returns the retention of a channel that no rule covers. Only dead letters have one, and only with a database.
    pub fn default_retention(&self, channel: &str) -> Option<Retention> {
        let retention =
            Retention { seconds: Some(CONSUMER_GROUP_TTL.as_secs()), bytes: Some(MAX_DEAD_LETTER_BYTES) };
        (is_dead_letter_channel(channel) && self.is_persistent()).then_some(retention)
    }

    /// The ids of the next messages: the first one. The others follow it.
    #[inline]
    pub fn next_id(&self, at_ms: i64, messages: usize) -> MessageId {
        let earliest = MessageId::hlc_at(at_ms);
        let mut last = self.last_hlc.load(Ordering::Relaxed);
        loop {
            let hlc = earliest.max(last + 1);
            let newest = hlc + messages as u64 - 1;
            match self.last_hlc.compare_exchange_weak(last, newest, Ordering::Relaxed, Ordering::Relaxed) {
                Ok(_) => return self.id(hlc),
                Err(current) => last = current,
            }
        }
    }

    /// Advances the id clock to a place that another server or the database has used. Returns the greatest place seen before.
    #[inline]
    pub fn observe(&self, hlc: u64) -> u64 {
        self.last_hlc.fetch_max(hlc, Ordering::Relaxed)
    }

    /// Reads the id clock, in milliseconds since the Unix epoch. No id seen here is later.
    pub fn clock_ms(&self, now_ms: i64) -> i64 {
        now_ms.max(self.id(self.last_hlc.load(Ordering::Relaxed)).unix_ms())
    }

    /// The id of a message of this server.
    pub fn id(&self, hlc: u64) -> MessageId {
        MessageId { hlc, server: self.server.load(Ordering::Relaxed) as u16 }
    }

    /// Memory used, in bytes.
    pub fn memory(&self) -> u64 {
        self.log.lock().memory() as u64 + self.spilled_bytes.load(Ordering::Relaxed).max(0) as u64
    }

    /// Shortens a full log, by a little at a time. Call it after each publish that found it full.
    #[cold]
    pub fn reclaim(&self) {
        for _ in 0..RECLAIM_STEPS {
            let Some(channel) = self.log.lock().reclaim() else { break };
            self.spill(&channel, false);
        }
        if memory::is_low() {
            self.log.lock().shrink();
        }
    }

    /// A channel was taken from a list of the log: keeps what it still wants, or lists it again.
    fn spill(&self, channel: &Arc<Channel>, is_saving: bool) {
        let delta = channel.spill_from_log(self, is_saving);
        if let Some(delta) = delta {
            self.record_spill(channel, delta);
            if !is_saving && self.is_persistent.load(Ordering::Relaxed) {
                self.mark_changed(channel);
            }
        }
    }

    /// Counts by how much a channel's own past has grown, and makes room if that is too much.
    pub fn record_spill(&self, channel: &Arc<Channel>, delta: isize) {
        let total = self.spilled_bytes.fetch_add(delta, Ordering::Relaxed) + delta;
        self.spilled_channels.lock().set(channel, channel.has_spilled());
        if delta > 0 && (total > self.max_spilled_bytes || memory::is_low()) {
            self.evict_spilled();
        }
    }

    /// Drops the past of channels, at least one: of those that have more than others, so that quiet ones keep theirs.
    /// Channels that somebody created come last.
    fn evict_spilled(&self) {
        for step in 1..=2 * MAX_SECOND_CHANCES {
            let (channel, count) = {
                let mut spilled_channels = self.spilled_channels.lock();
                let Some(channel) = spilled_channels.pop_front() else { return };
                (channel, spilled_channels.len() + 1)
            };
            let average = self.spilled_bytes.load(Ordering::Relaxed).max(0) as usize / count;
            let threshold = if step >= MAX_SECOND_CHANCES { 0 } else { average };
            match channel.drop_spilled(threshold) {
                Some(freed) => {
                    let remaining = self.spilled_bytes.fetch_sub(freed as isize, Ordering::Relaxed) - freed as isize;
                    if remaining <= self.max_spilled_bytes && !memory::is_low() {
                        return;
                    }
                }
                None => self.spilled_channels.lock().set(&channel, true),
            }
        }
    }

    /// A channel has changed, and should be saved.
    pub fn mark_changed(&self, channel: &Arc<Channel>) {
        let should_save = self.is_persistent.load(Ordering::Relaxed) && !is_inbox(&channel.name);
        if should_save && !channel.is_dirty.swap(true, Ordering::AcqRel) {
            self.changed.lock().push_back(channel.clone());
            self.notify_writer();
        }
    }

    /// Queues an evicted channel for the saver, and remembers what it has lost until [`History::eviction_saved`].
    pub(crate) fn record_eviction(&self, channel: &Arc<Channel>) {
        let unsaved = channel.unsaved();
        if let Some(hlc) = unsaved.dropped_until.filter(|_| self.is_persistent()) {
            self.evicted.lock().insert(channel.name.clone(), (unsaved.last_seq, hlc));
        }
        self.mark_changed(channel);
    }

    /// Forgets the loss of an evicted channel whose last message had this `seq`, because the database has recorded it.
    pub fn eviction_saved(&self, name: &str, last_seq: u64) {
        let mut evicted = self.evicted.lock();
        if evicted.get(name).is_some_and(|(seq, _)| *seq == last_seq) {
            evicted.remove(name);
        }
    }

    /// Returns the greatest place that the channels of a pattern have lost by an eviction that the database does not know yet.
    ///
    /// `prefix` is the pattern up to its first wildcard. If too many channels begin with it, the result is only an upper bound.
    pub fn unsaved_evictions(&self, pattern: &Pattern, prefix: &str) -> Option<u64> {
        let evicted = self.evicted.lock();
        let end = if pattern.has_wildcards() { Bound::Unbounded } else { Bound::Included(prefix) };
        let candidates = evicted.range::<str, _>((Bound::Included(prefix), end));
        let mut candidates = candidates.take_while(|(name, _)| name.starts_with(prefix));
        let matching = candidates.by_ref().take(MAX_EXAMINED).filter(|(name, _)| pattern.matches(name));
        let hlc = matching.map(|(_, (_, hlc))| *hlc).max();
        candidates.next().map(|_| self.last_hlc.load(Ordering::Relaxed)).or(hlc)
    }

    /// Sets what is called at the first change after [`History::request_notification`].
    pub fn on_change(&self, callback: Box<dyn Fn() + Send + Sync>) {
        let _ = self.callback.set(callback);
    }

    /// Whoever saves the channels waits for the next change. Returns whether there is something already.
    pub fn request_notification(&self) -> bool {
        self.is_writer_waiting.store(true, Ordering::SeqCst);
        self.changed_count() > 0
    }

    /// Calls whoever saves the channels, if it waits.
    #[inline]
    pub fn notify_writer(&self) {
        if self.is_writer_waiting.load(Ordering::Relaxed) && self.is_writer_waiting.swap(false, Ordering::AcqRel) {
            self.callback.get().into_iter().for_each(|callback| callback());
        }
    }

    /// Whether there is a database, which may know channels that are not in memory.
    pub fn is_persistent(&self) -> bool {
        self.is_persistent.load(Ordering::Relaxed)
    }

    /// How many channels wait to be saved, at most.
    pub fn changed_count(&self) -> usize {
        self.changed.lock().len() + self.log.lock().registered_count()
    }

    /// The next channel to save. Its new messages are in [`Channel::unsaved`].
    pub fn next_changed(&self) -> Option<Arc<Channel>> {
        let queued = self.changed.lock().pop_front();
        let channel = match queued {
            Some(channel) => channel,
            None => {
                let channel = self.log.lock().check_out()?;
                self.spill(&channel, true);
                channel
            }
        };
        channel.is_dirty.store(false, Ordering::Release);
        Some(channel)
    }

    /// The disk has a channel's messages up to this number.
    pub fn mark_saved(&self, channel: &Arc<Channel>, seq: u64) {
        let delta = channel.mark_saved(seq);
        self.record_spill(channel, delta);
    }
}

#[cfg(test)]
mod tests;
