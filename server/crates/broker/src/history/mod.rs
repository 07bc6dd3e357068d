//! The history cache, which holds each channel's recent messages in memory.
//!
//! New messages are appended to one [`Log`] shared by all channels. When the log is full it drops
//! its oldest segment. Records that a channel still needs are first *spilled*, that is, copied to a
//! per-channel [`RecordBuffer`].
//!
//! With a database, the history writer calls [`History::backlog`] in the background to save
//! changed channels. Spilled records are dropped once they are saved.
//!
//! Locks are acquired in this order: a channel's state, then the log, then the queues in
//! [`History`].

mod activity;
pub(crate) mod clock_monitor;
mod eviction_queue;
mod index;
mod log;
mod record;
mod record_buffer;

pub use activity::ActivityIndex;
pub(crate) use eviction_queue::EvictionQueue;
pub(crate) use index::HistoryIndex;
pub(crate) use log::Log;
pub use record::CachedRecord;
pub use record_buffer::RecordBuffer;

use crate::channel::Channel;
use crate::history::clock_monitor::ClockMonitor;
use crate::quota::memory;
use crate::time::Now;
use futures::task::AtomicWaker;
use hubbub_shared::message::Seq;
use hubbub_shared::message::id::{Hlc, MessageId};
use hubbub_shared::names::direct::{TOPIC_CHANNEL_PREFIX, is_direct_channel};
use hubbub_shared::names::{
    HUB_ALERTS, Pattern, is_dead_letter_channel, is_inbox, is_server_local,
};
use hubbub_shared::protocol::limits::{
    CONSUMER_GROUP_TTL, Limits, MAX_DEAD_LETTER_BYTES, MAX_DIRECT_HISTORY_BYTES,
    MAX_PRIVATE_TOPIC_BYTES, PRIVATE_TOPIC_TTL,
};
use hubbub_shared::{Retention, Timestamp};
use parking_lot::Mutex;
use serde::{Deserialize, Serialize};
use std::collections::{BTreeMap, VecDeque};
use std::ops::Bound;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicIsize, AtomicU32, AtomicU64, Ordering};
use std::task::Waker;

/// Number of channels spilled per publish while the log is full. Each publish can register one more
/// channel with the log, so this must exceed 1 for the backlog to shrink.
const RECLAIM_STEPS: usize = 8;
/// A channel with at most this many unspilled messages counts as quiet. When spill space is scarce,
/// only quiet channels are spilled, and busy channels lose their oldest messages.
pub(crate) const QUIET_CHANNEL_MESSAGES: u64 = 4;
/// Number of channels that an eviction may examine before it stops sparing small buffers and
/// permanent channels. Bounds the latency of a publish.
const MAX_SECOND_CHANCES: usize = 64;

/// Maximum number of channels that [`History::newest_unsaved_loss`] examines (about 0.1 ms of
/// work).
const MAX_EXAMINED: usize = 1_000;

/// The starting point of a history read.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub enum ReadStart {
    /// At the oldest message.
    Start,
    /// After the message with this sequence number.
    AfterSeq(Seq),
    /// At this time.
    Time(Timestamp),
    /// After the message with this id.
    AfterId(MessageId),
}

impl ReadStart {
    /// Returns `true` if a message lies at or after this starting point.
    pub fn includes(self, seq: Seq, hlc: Hlc, at: Timestamp) -> bool {
        match self {
            Self::Start => true,
            Self::AfterSeq(after) => seq > after,
            Self::Time(from) => at >= from,
            Self::AfterId(id) => hlc > id.hlc,
        }
    }
}

/// Per-channel limits of the history cache.
#[derive(Debug, Clone, Copy)]
pub struct HistoryLimits {
    pub messages: usize,
    pub bytes: usize,
}

/// The history cache for all channels of one server.
pub struct History {
    pub log: Mutex<Log>,
    pub limits: HistoryLimits,
    pub activity: ActivityIndex,
    /// Pauses expiry after the wall clock has jumped.
    pub(crate) clock: Mutex<ClockMonitor>,
    max_spilled_bytes: isize,
    /// Channels with spilled records, in eviction order.
    spilled_channels: Mutex<EvictionQueue>,
    spilled_bytes: AtomicIsize,
    /// The hybrid logical clock (HLC) that generates message IDs: the highest value assigned or
    /// seen.
    last_hlc: AtomicU64,
    /// This server's number, as embedded in message IDs.
    server_number: AtomicU32,
    /// The `--keep` rules, which make channels durable based on their names.
    rules: Vec<(Pattern, Retention)>,
    /// Whether a history writer saves changes to a database.
    is_persistent: AtomicBool,
    /// Whether the history writer is waiting for the next change.
    is_writer_waiting: AtomicBool,
    writer_waker: AtomicWaker,
    /// See [`History::write_behind_channels`].
    write_behind_channels: AtomicU64,
    /// Wakes the history writer when `write_behind_channels` grows.
    pub write_behind_waker: AtomicWaker,
    /// Channels that need saving. Channels registered with the log need saving too, but are not
    /// listed here.
    changed: Mutex<VecDeque<Arc<Channel>>>,
    /// Channels that were evicted with unsaved messages. Maps each name to the sequence number and
    /// HLC value of the channel's last message.
    evicted: Mutex<BTreeMap<Arc<str>, (Seq, Hlc)>>,
}

impl History {
    pub fn new(limits: &Limits, rules: Vec<(Pattern, Retention)>) -> History {
        // A quarter of the budget is for spilled records.
        let spill_budget = limits.history_total_bytes / 4;
        History {
            log: Mutex::new(Log::new(limits.history_total_bytes - spill_budget)),
            limits: HistoryLimits {
                messages: limits.history_messages,
                bytes: limits.history_bytes.min(isize::MAX as u64) as usize,
            },
            activity: ActivityIndex::default(),
            clock: Mutex::new(ClockMonitor::new(Now::read())),
            max_spilled_bytes: isize::try_from(spill_budget).unwrap_or(isize::MAX),
            spilled_channels: Mutex::new(EvictionQueue::new(|channel| &channel.spill_ticket)),
            spilled_bytes: AtomicIsize::new(0),
            last_hlc: AtomicU64::new(0),
            server_number: AtomicU32::new(fastrand::u32(1..=u32::from(u16::MAX))),
            rules,
            is_persistent: AtomicBool::new(false),
            is_writer_waiting: AtomicBool::new(false),
            writer_waker: AtomicWaker::new(),
            write_behind_channels: AtomicU64::new(0),
            write_behind_waker: AtomicWaker::new(),
            changed: Mutex::default(),
            evicted: Mutex::default(),
        }
    }

    /// Restores the server's number and the HLC after a restart, and enables change tracking for
    /// the history writer.
    pub fn resume(&self, server: u16, last_hlc: Hlc) {
        self.server_number
            .store(u32::from(server), Ordering::Relaxed);
        self.last_hlc.fetch_max(last_hlc.get(), Ordering::Relaxed);
        self.is_persistent.store(true, Ordering::Relaxed);
    }

    /// Returns the retention from the first rule that matches the channel, or else the default
    /// retention. A retention stored in the database overrides the result.
    pub fn configured_retention(&self, channel: &str) -> Option<Retention> {
        if is_inbox(channel) || !self.is_persistent() {
            return None;
        }
        let rule = self
            .rules
            .iter()
            .find(|(pattern, _)| pattern.matches(channel))
            .map(|(_, retention)| *retention);
        rule.or_else(|| self.default_retention(channel))
    }

    /// Returns the retention of a channel that matches no rule. This is `None`, except for dead
    /// letters, the hub's alerts, direct conversations and private topics on a server with a database.
    pub fn default_retention(&self, channel: &str) -> Option<Retention> {
        let (seconds, bytes) = if is_dead_letter_channel(channel) || channel == HUB_ALERTS {
            (Some(CONSUMER_GROUP_TTL.as_secs()), MAX_DEAD_LETTER_BYTES)
        } else if is_direct_channel(channel) {
            (None, MAX_DIRECT_HISTORY_BYTES)
        } else if channel.starts_with(TOPIC_CHANNEL_PREFIX) {
            (Some(PRIVATE_TOPIC_TTL.as_secs()), MAX_PRIVATE_TOPIC_BYTES)
        } else {
            return None;
        };
        let bytes = Some(bytes);
        self.is_persistent().then_some(Retention { seconds, bytes })
    }

    /// Returns `true` if the non-durable channel `name` has a history.
    #[inline]
    pub fn is_kept(&self, name: &str) -> bool {
        self.limits.messages > 0 && self.limits.bytes > 0 && !is_inbox(name)
    }

    /// Allocates `messages` consecutive IDs and returns the first.
    #[inline]
    pub fn next_id(&self, at: Timestamp, messages: usize) -> MessageId {
        let earliest = Hlc::at(at);
        let first_after = |last| earliest.max(Hlc::new(last) + 1);
        let advance = |last| (first_after(last) + messages as u64 - 1).get();
        let last = self
            .last_hlc
            .update(Ordering::Relaxed, Ordering::Relaxed, advance);
        self.id(first_after(last))
    }

    /// Advances the HLC to at least `hlc`, a value that another server or the database has used.
    /// Returns the previous value.
    #[inline]
    pub fn observe(&self, hlc: Hlc) -> Hlc {
        Hlc::new(self.last_hlc.fetch_max(hlc.get(), Ordering::Relaxed))
    }

    /// Returns the HLC's time, or `now` if that is later.
    /// This server has seen no message ID with a later time.
    pub fn clock_at(&self, now: Timestamp) -> Timestamp {
        now.max(Hlc::new(self.last_hlc.load(Ordering::Relaxed)).timestamp())
    }

    /// Returns this server's number in message IDs.
    pub fn server(&self) -> u16 {
        self.server_number.load(Ordering::Relaxed) as u16
    }

    /// Returns this server's message ID for an HLC value.
    pub fn id(&self, hlc: Hlc) -> MessageId {
        MessageId {
            hlc,
            server: self.server(),
        }
    }

    /// Returns the memory used, in bytes.
    pub fn memory(&self) -> u64 {
        self.log.lock().memory() as u64 + self.spilled_bytes.load(Ordering::Relaxed).max(0) as u64
    }

    /// Incrementally shrinks a full log. Call this after each publish that finds the log full.
    #[cold]
    pub fn reclaim(&self) {
        for _ in 0..RECLAIM_STEPS {
            let Some(channel) = self.log.lock().reclaim() else {
                break;
            };
            self.spill(&channel, false);
        }
        if memory::is_low() {
            self.log.lock().shrink();
        }
    }

    /// Spills the records of a channel returned by [`Log::reclaim`] or [`Log::check_out`], unless
    /// they can stay in the log for now. `is_saving` is set if the channel is about to be saved.
    fn spill(&self, channel: &Arc<Channel>, is_saving: bool) {
        let delta = channel.spill_from_log(self, is_saving);
        if let Some(delta) = delta {
            self.record_spill(channel, delta);
            if !is_saving && self.is_persistent() {
                self.mark_changed(channel);
            }
        }
    }

    /// Accounts for a change of `delta` bytes in a channel's spill buffer, and evicts spilled
    /// records if over budget.
    pub fn record_spill(&self, channel: &Arc<Channel>, delta: isize) {
        let total = self.spilled_bytes.fetch_add(delta, Ordering::Relaxed) + delta;
        self.spilled_channels
            .lock()
            .set(channel, channel.has_spilled());
        if delta > 0 && (total > self.max_spilled_bytes || memory::is_low()) {
            self.evict_spilled();
        }
    }

    /// Evicts spill buffers until they fit the budget. Prefers larger-than-average buffers to
    /// protect quiet channels, and evicts from permanent channels last.
    fn evict_spilled(&self) {
        for step in 1..=2 * MAX_SECOND_CHANCES {
            let mut spilled_channels = self.spilled_channels.lock();
            let count = spilled_channels.len();
            let Some(channel) = spilled_channels.pop_front() else {
                return;
            };
            drop(spilled_channels);

            let average = self.spilled_bytes.load(Ordering::Relaxed).max(0) as usize / count;
            let threshold = if step >= MAX_SECOND_CHANCES {
                0
            } else {
                average
            };
            let Some(freed) = channel.drop_spilled(threshold) else {
                self.spilled_channels.lock().set(&channel, true);
                continue;
            };
            let freed = freed as isize;
            let remaining = self.spilled_bytes.fetch_sub(freed, Ordering::Relaxed) - freed;
            if remaining <= self.max_spilled_bytes && !memory::is_low() {
                return;
            }
        }
    }

    /// Queues a channel for the history writer.
    pub fn mark_changed(&self, channel: &Arc<Channel>) {
        let should_save = self.is_persistent() && !is_inbox(&channel.name);
        if should_save && !channel.is_dirty.swap(true, Ordering::AcqRel) {
            self.changed.lock().push_back(channel.clone());
            self.notify_writer();
        }
    }

    /// Queues an evicted channel for the history writer. If the eviction dropped unsaved messages,
    /// the loss is tracked until [`History::mark_eviction_saved`] is called.
    pub(crate) fn record_eviction(&self, channel: &Arc<Channel>) {
        let unsaved = channel.unsaved();
        if let Some(hlc) = unsaved.dropped_until
            && self.is_persistent()
        {
            self.evicted
                .lock()
                .insert(channel.name.clone(), (unsaved.last_seq, hlc));
        }
        self.mark_changed(channel);
    }

    /// Stops tracking an evicted channel's lost messages once the database has recorded the loss up
    /// to `last_seq`.
    pub fn mark_eviction_saved(&self, name: &str, last_seq: Seq) {
        let mut evicted = self.evicted.lock();
        if evicted.get(name).is_some_and(|(seq, _)| *seq == last_seq) {
            evicted.remove(name);
        }
    }

    /// Returns the HLC value of the newest message that was lost to eviction, among the channels
    /// that match `pattern`. Considers only losses that the database has not recorded yet.
    ///
    /// `prefix` is the pattern up to its first wildcard. If too many evicted channels have that
    /// prefix, the result is only an upper bound.
    pub fn newest_unsaved_loss(&self, pattern: &Pattern, prefix: &str) -> Option<Hlc> {
        let evicted = self.evicted.lock();
        let end = if pattern.has_wildcards() {
            Bound::Unbounded
        } else {
            Bound::Included(prefix)
        };
        let candidates = evicted.range::<str, _>((Bound::Included(prefix), end));
        let mut candidates = candidates.take_while(|(name, _)| name.starts_with(prefix));
        let matching = candidates
            .by_ref()
            .take(MAX_EXAMINED)
            .filter(|(name, _)| pattern.matches(name));
        let hlc = matching.map(|(_, (_, hlc))| *hlc).max();
        candidates
            .next()
            .map(|_| Hlc::new(self.last_hlc.load(Ordering::Relaxed)))
            .or(hlc)
    }

    /// Returns `true` if a channel has changed since [`History::request_notification`]. Otherwise,
    /// the next change wakes `waker`.
    pub fn poll_changed(&self, waker: &Waker) -> bool {
        self.writer_waker.register(waker);
        !self.is_writer_waiting.load(Ordering::Acquire)
    }

    /// Starts waiting for the next change. Returns `true` if changes are already pending.
    pub fn request_notification(&self) -> bool {
        self.is_writer_waiting.store(true, Ordering::SeqCst);
        !self.backlog().is_empty()
    }

    /// Wakes the history writer if it is waiting.
    #[inline]
    pub fn notify_writer(&self) {
        if self.is_writer_waiting.load(Ordering::Relaxed)
            && self.is_writer_waiting.swap(false, Ordering::AcqRel)
        {
            self.writer_waker.wake();
        }
    }

    /// Returns how many times a channel has got its first message that is not meant for the journal.
    /// Those channels are in the [`History::backlog`], unless they have been saved.
    pub fn write_behind_channels(&self) -> u64 {
        self.write_behind_channels.load(Ordering::Acquire)
    }

    /// Adds the channel `name` to [`History::write_behind_channels`].
    #[cold]
    pub(crate) fn count_write_behind_channel(&self, name: &str) {
        // Every server has these, so they would make every early crash suspect.
        if !is_server_local(name) {
            self.write_behind_channels.fetch_add(1, Ordering::Release);
            self.write_behind_waker.wake();
        }
    }

    /// Returns `true` if there is a database, which may hold channels that are not in memory.
    pub fn is_persistent(&self) -> bool {
        self.is_persistent.load(Ordering::Relaxed)
    }

    /// Returns the channels that have changed so far.
    pub fn backlog(&self) -> Backlog<'_> {
        // Channels move from the log to the queue, so count them in that order.
        let registered = self.log.lock().registered_count();
        Backlog {
            history: self,
            queued: self.changed.lock().len(),
            registered,
        }
    }

    /// Takes the channel that was last registered with the log, to be saved before the rest of the
    /// backlog. Returns `None` until the database has recorded all messages that were lost to
    /// eviction, because an evicted channel may have been reopened since.
    pub fn newest_changed(&self) -> Option<Arc<Channel>> {
        if !self.evicted.lock().is_empty() {
            return None;
        }
        self.next_in_log(Log::check_out_newest)
    }

    fn next_in_log(&self, check_out: fn(&mut Log) -> Option<Arc<Channel>>) -> Option<Arc<Channel>> {
        loop {
            let channel = check_out(&mut self.log.lock())?;
            self.spill(&channel, true);
            if !channel.is_spilled_early() {
                return Some(channel);
            }
        }
    }

    /// Makes a channel's new messages available from [`Channel::unsaved`] before the backlog
    /// reaches the channel. The caller must then call [`History::mark_saved`] or
    /// [`History::mark_changed`].
    pub fn prepare_early_save(&self, channel: &Arc<Channel>) {
        if let Some(delta) = channel.spill_early(self) {
            self.record_spill(channel, delta);
        }
    }

    /// Records that a channel's messages up to `seq` are in the database.
    pub fn mark_saved(&self, channel: &Arc<Channel>, seq: Seq) {
        let delta = channel.mark_saved(seq);
        self.record_spill(channel, delta);
    }
}

/// An iterator that takes the channels to save, oldest first. Their new messages are available from
/// [`Channel::unsaved`]. A channel can occur more than once.
///
/// The queue and the log are counted separately, so that a channel that is queued again and again
/// does not take the place of those in the log.
pub struct Backlog<'a> {
    history: &'a History,
    queued: usize,
    registered: usize,
}

impl Backlog<'_> {
    /// Returns the number of channels that remain, which can count one channel twice.
    pub fn len(&self) -> usize {
        self.queued + self.registered
    }

    /// Returns `true` if all channels have been taken.
    pub fn is_empty(&self) -> bool {
        self.len() == 0
    }
}

impl Iterator for Backlog<'_> {
    type Item = Arc<Channel>;

    fn next(&mut self) -> Option<Arc<Channel>> {
        if self.queued > 0 {
            self.queued -= 1;
            let channel = self.history.changed.lock().pop_front()?;
            channel.is_dirty.store(false, Ordering::Release);
            return Some(channel);
        }

        self.registered = self.registered.checked_sub(1)?;
        let channel = self.history.next_in_log(Log::check_out);
        if channel.is_none() || self.registered == 0 {
            // A full log may have moved channels to the queue in the meantime.
            self.registered = 0;
            self.queued = self.history.changed.lock().len();
        }
        channel.or_else(|| self.next())
    }
}

#[cfg(test)]
mod tests;
