//! What the hub remembers of its channels. New messages go to one [`Log`] for all channels. The log drops its oldest
//! part when it is full, and what a channel still wants of that part becomes the channel's own [`Past`].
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
pub use past::Past;
pub use record::Record;
pub use remembered::Remembered;
pub use turns::Turns;

use crate::channel::{Channel, Retention};
use crate::clock::ClockMonitor;
use crate::memory;
use crate::time::Now;
use hubbub_shared::limits::{Limits, MAX_DEAD_LETTER_BYTES, QUEUE_LIVES};
use hubbub_shared::message_id::MessageId;
use hubbub_shared::names::{is_dead, is_inbox, Pattern};
use parking_lot::Mutex;
use serde::{Deserialize, Serialize};
use std::collections::{BTreeMap, VecDeque};
use std::ops::Bound;
use std::sync::atomic::{AtomicBool, AtomicIsize, AtomicU32, AtomicU64, Ordering};
use std::sync::{Arc, OnceLock};

/// Listed channels that a publish looks at when the log is full: more than one, so that the list becomes shorter. A
/// guess.
const STEPS: usize = 8;
/// A channel with so few new messages is quiet: they are kept even if the log is as long as it may be. A guess.
pub const FEW: u64 = 4;
/// Channels that get a second chance before their past is dropped. It bounds the time of one publish. A guess.
const MAX_STEPS: usize = 64;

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
    pub fn covers(self, seq: u64, place: u64, at_ms: i64) -> bool {
        match self {
            Since::Start => true,
            Since::AfterSeq(after) => seq > after,
            Since::Time(from) => at_ms >= from,
            Since::AfterId(id) => place > id.place,
        }
    }
}

/// How much of each channel is remembered.
#[derive(Debug, Clone, Copy)]
pub struct Keep {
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
    pub keep: Keep,
    /// Pauses expiry after the wall clock has jumped.
    pub(crate) clock: Mutex<ClockMonitor>,
    max_bytes: isize,
    /// Channels with a past of their own, which is dropped when there is too much.
    with_past: Mutex<Turns>,
    past_bytes: AtomicIsize,
    /// The place of the newest message.
    last_place: AtomicU64,
    /// The number of this server in the ids of messages.
    server: AtomicU32,
    /// Which channels are durable by their names.
    rules: OnceLock<Vec<(Pattern, Retention)>>,
    /// Whether somebody saves what has changed.
    is_saved: AtomicBool,
    /// Whether whoever does that waits for the next change, and how to call it.
    is_awaited: AtomicBool,
    call: OnceLock<Box<dyn Fn() + Send + Sync>>,
    /// Channels that changed, besides those that the log lists.
    changed: Mutex<VecDeque<Arc<Channel>>>,
    /// Those of them that were evicted with unsaved messages, with the `seq` and the place of the last one.
    evicted: Mutex<BTreeMap<Arc<str>, (u64, u64)>>,
}

impl History {
    /// An empty history.
    pub fn new(limits: &Limits) -> History {
        // A quarter is for what channels keep themselves.
        let past_bytes = limits.history_total_bytes / 4;
        History {
            log: Mutex::new(Log::new(limits.history_total_bytes - past_bytes)),
            keep: Keep { messages: limits.history_messages, bytes: limits.history_bytes },
            clock: Mutex::new(ClockMonitor::new(Now::read())),
            max_bytes: isize::try_from(past_bytes).unwrap_or(isize::MAX),
            with_past: Mutex::new(Turns::new(|channel| &channel.past_turn)),
            past_bytes: AtomicIsize::new(0),
            last_place: AtomicU64::new(0),
            server: AtomicU32::new(fastrand::u32(1..=u32::from(u16::MAX))),
            rules: OnceLock::new(),
            is_saved: AtomicBool::new(false),
            is_awaited: AtomicBool::new(false),
            call: OnceLock::new(),
            changed: Mutex::default(),
            evicted: Mutex::default(),
        }
    }

    /// Makes the channels durable that a rule covers. Call it before any client comes.
    pub fn set_rules(&self, rules: Vec<(Pattern, Retention)>) {
        let _ = self.rules.set(rules);
    }

    /// Goes on after the last run of this server. From now on, somebody saves what has changed.
    pub fn resume(&self, server: u16, last_place: u64) {
        self.server.store(u32::from(server), Ordering::Relaxed);
        self.last_place.fetch_max(last_place, Ordering::Relaxed);
        self.is_saved.store(true, Ordering::Relaxed);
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
            Retention { seconds: Some(QUEUE_LIVES.as_secs()), bytes: Some(MAX_DEAD_LETTER_BYTES) };
        (is_dead(channel) && self.is_saved()).then_some(retention)
    }

    /// The ids of the next messages: the first one. The others follow it.
    #[inline]
    pub fn next_id(&self, at_ms: i64, messages: usize) -> MessageId {
        let earliest = MessageId::place_at(at_ms);
        let mut last = self.last_place.load(Ordering::Relaxed);
        loop {
            let place = earliest.max(last + 1);
            let newest = place + messages as u64 - 1;
            match self.last_place.compare_exchange_weak(last, newest, Ordering::Relaxed, Ordering::Relaxed) {
                Ok(_) => return self.id(place),
                Err(now) => last = now,
            }
        }
    }

    /// Advances the id clock to a place that another server or the database has used. Returns the greatest place seen before.
    #[inline]
    pub fn observe(&self, place: u64) -> u64 {
        self.last_place.fetch_max(place, Ordering::Relaxed)
    }

    /// Reads the id clock, in milliseconds since the Unix epoch. No id seen here is later.
    pub fn clock_ms(&self, now_ms: i64) -> i64 {
        now_ms.max(self.id(self.last_place.load(Ordering::Relaxed)).unix_ms())
    }

    /// The id of a message of this server.
    pub fn id(&self, place: u64) -> MessageId {
        MessageId { place, server: self.server.load(Ordering::Relaxed) as u16 }
    }

    /// Memory used, in bytes.
    pub fn memory(&self) -> u64 {
        self.log.lock().memory() as u64 + self.past_bytes.load(Ordering::Relaxed).max(0) as u64
    }

    /// Shortens a full log, by a little at a time. Call it after each publish that found it full.
    #[cold]
    pub fn make_room(&self) {
        for _ in 0..STEPS {
            let Some(channel) = self.log.lock().make_room() else { break };
            self.keep_past(&channel, false);
        }
        if memory::is_short() {
            self.log.lock().shorten();
        }
    }

    /// A channel was taken from a list of the log: keeps what it still wants, or lists it again.
    fn keep_past(&self, channel: &Arc<Channel>, is_saving: bool) {
        let grew = channel.leave_log(self, is_saving);
        if let Some(grew) = grew {
            self.note_past(channel, grew);
            if !is_saving && self.is_saved.load(Ordering::Relaxed) {
                self.note_changed(channel);
            }
        }
    }

    /// Counts by how much a channel's own past has grown, and makes room if that is too much.
    pub fn note_past(&self, channel: &Arc<Channel>, grew: isize) {
        let total = self.past_bytes.fetch_add(grew, Ordering::Relaxed) + grew;
        self.with_past.lock().set(channel, channel.has_past());
        if grew > 0 && (total > self.max_bytes || memory::is_short()) {
            self.drop_past();
        }
    }

    /// Drops the past of channels, at least one: of those that have more than others, so that quiet ones keep theirs.
    /// Channels that somebody created come last.
    fn drop_past(&self) {
        for step in 1..=2 * MAX_STEPS {
            let (channel, count) = {
                let mut with_past = self.with_past.lock();
                let Some(channel) = with_past.take_first() else { return };
                (channel, with_past.len() + 1)
            };
            let average = self.past_bytes.load(Ordering::Relaxed).max(0) as usize / count;
            let more_than = if step >= MAX_STEPS { 0 } else { average };
            match channel.forget_past(more_than) {
                Some(freed) => {
                    let left = self.past_bytes.fetch_sub(freed as isize, Ordering::Relaxed) - freed as isize;
                    if left <= self.max_bytes && !memory::is_short() {
                        return;
                    }
                }
                None => self.with_past.lock().set(&channel, true),
            }
        }
    }

    /// A channel has changed, and should be saved.
    pub fn note_changed(&self, channel: &Arc<Channel>) {
        let is_saved = self.is_saved.load(Ordering::Relaxed) && !is_inbox(&channel.name);
        if is_saved && !channel.is_queued.swap(true, Ordering::AcqRel) {
            self.changed.lock().push_back(channel.clone());
            self.call_saver();
        }
    }

    /// Queues an evicted channel for the saver, and remembers what it has lost until [`History::eviction_saved`].
    pub(crate) fn note_evicted(&self, channel: &Arc<Channel>) {
        let unsaved = channel.unsaved();
        if let Some(place) = unsaved.dropped_until.filter(|_| self.is_saved()) {
            self.evicted.lock().insert(channel.name.clone(), (unsaved.last_seq, place));
        }
        self.note_changed(channel);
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
        let end = if pattern.is_wild() { Bound::Unbounded } else { Bound::Included(prefix) };
        let candidates = evicted.range::<str, _>((Bound::Included(prefix), end));
        let mut candidates = candidates.take_while(|(name, _)| name.starts_with(prefix));
        let matching = candidates.by_ref().take(MAX_EXAMINED).filter(|(name, _)| pattern.matches(name));
        let place = matching.map(|(_, (_, place))| *place).max();
        candidates.next().map(|_| self.last_place.load(Ordering::Relaxed)).or(place)
    }

    /// Sets what is called at the first change after [`History::await_change`].
    pub fn on_change(&self, call: Box<dyn Fn() + Send + Sync>) {
        let _ = self.call.set(call);
    }

    /// Whoever saves the channels waits for the next change. Returns whether there is something already.
    pub fn await_change(&self) -> bool {
        self.is_awaited.store(true, Ordering::SeqCst);
        self.changed() > 0
    }

    /// Calls whoever saves the channels, if it waits.
    #[inline]
    pub fn call_saver(&self) {
        if self.is_awaited.load(Ordering::Relaxed) && self.is_awaited.swap(false, Ordering::AcqRel) {
            self.call.get().into_iter().for_each(|call| call());
        }
    }

    /// Whether there is a database, which may know channels that are not in memory.
    pub fn is_saved(&self) -> bool {
        self.is_saved.load(Ordering::Relaxed)
    }

    /// How many channels wait to be saved, at most.
    pub fn changed(&self) -> usize {
        self.changed.lock().len() + self.log.lock().listed()
    }

    /// The next channel to save. Its new messages are in [`Channel::unsaved`].
    pub fn next_changed(&self) -> Option<Arc<Channel>> {
        let queued = self.changed.lock().pop_front();
        let channel = match queued {
            Some(channel) => channel,
            None => {
                let listed = self.log.lock().take_listed()?;
                self.keep_past(&listed, true);
                listed
            }
        };
        channel.is_queued.store(false, Ordering::Release);
        Some(channel)
    }

    /// The disk has a channel's messages up to this number.
    pub fn saved(&self, channel: &Arc<Channel>, seq: u64) {
        let grew = channel.saved(seq);
        self.note_past(channel, grew);
    }
}

#[cfg(test)]
mod tests;
