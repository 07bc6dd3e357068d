//! One channel: its message counter, subscribers and history, behind one lock.
//!
//! The lock puts the messages in order: a run is counted, encoded and queued under it, so that subscribers see each
//! origin's numbers in order. Nothing is written to a socket under it, and the only locks taken inside it are those
//! of patterns and outboxes.

mod durable;

use crate::batch::TurnContext;
use crate::client::{Client, Subscription};
use crate::fan_out::FanOut;
use crate::groups::group::ConsumerGroup;
use crate::history::{History, RecordBuffer, HistoryIndex, Since, QUIET_CHANNEL_MESSAGES};
use crate::matcher::{Matcher, Matches, PatternNode};
use crate::message::{Item, PublishOutcome, Publisher, DeliveryScope, MessageBatch, Audience};
use crate::remote::{self, RemoteInterests, Interest};
use crate::subscribers::Subscribers;
use hubbub_shared::message::TRANSIENT_SEQ;
use hubbub_shared::names::is_inbox;
use parking_lot::Mutex;
use serde::{Deserialize, Serialize};
use smallvec::SmallVec;
use std::sync::atomic::{AtomicBool, AtomicU64, AtomicUsize, Ordering};
use std::sync::Arc;

/// How many matching patterns a channel remembers. If there are more, each run looks them up again, so that
/// channels times patterns cannot fill the memory. A guess.
const MAX_CACHED_MATCHES: usize = 8;

/// The cost of a run to nobody, in the batch's unit of work: half a microsecond, more if the channel was not used for
/// long.
const PUBLISH_COST: usize = 128;
/// The cost of comparing a channel with one pattern, in the same unit. A guess.
const PATTERN_COMPARE_COST: usize = 64;
/// Messages of a run while it is not known how many groups get them. A guess.
const INITIAL_BATCH_LEN: usize = 16;
/// Messages of a run, added up over the groups that get them. A guess at a millisecond.
const MAX_GROUP_MESSAGES: usize = 2_000;
/// No version of the patterns.
const UNKNOWN_VERSION: u64 = u64::MAX;

/// A channel.
pub struct Channel {
    /// Its name.
    pub name: Arc<str>,
    /// When it was created, in milliseconds since 1970.
    pub created_ms: i64,
    /// Numbering starts after this one. It is at least the last number of any removed channel: this may be the same
    /// channel again, and a number must never identify two messages.
    base_seq: u64,
    /// Messages of earlier runs of the server.
    restored_messages: u64,
    /// The key of its queue in [`crate::eviction::IdleChannels`].
    pub(crate) eviction_key: u64,
    /// Its turn among the channels that may be removed; 0 if it is not one of them. The channel manager sets it.
    pub idle_ticket: AtomicU64,
    /// The same for the channels that have a past of their own. The history sets it.
    pub spill_ticket: AtomicU64,
    /// Whether the history has it in the queue of those to be saved.
    pub is_dirty: AtomicBool,
    /// Whether it was evicted for the limit on channels, which also deletes its stored history.
    pub is_discarded: AtomicBool,
    /// Whether its messages are committed to disk before they are delivered.
    is_durable: AtomicBool,
    /// Whether it was removed. Somebody may still have it.
    is_removed: AtomicBool,
    /// How many groups got its last message, and the version of the patterns then.
    group_count: AtomicUsize,
    group_count_version: AtomicU64,
    state: Mutex<State>,
}

#[derive(Default)]
struct State {
    seq: u64,
    is_permanent: bool,
    /// Its messages were all published after the deletions up to this version of the metadata.
    epoch: i64,
    subscribers: Option<Box<Subscribers>>,
    /// Subscribers to exactly this channel on other servers.
    remote: Option<Box<RemoteInterests>>,
    history_index: HistoryIndex,
    /// The place of its last non-durable message, or 0 once that is saved.
    unsaved_hlc: u64,
    /// The greatest `seq` of a durable message that was seen. The database assigns these.
    durable_seq: u64,
    /// The number of durable messages that this server has committed.
    committed_count: u64,
    matched_version: Option<u64>,
    matched: Box<[Arc<PatternNode>]>,
    recently_used: bool,
    is_removed: bool,
}

/// How long a durable channel keeps its messages.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default, Serialize, Deserialize)]
pub struct Retention {
    /// For so many seconds; `None` is for ever.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub seconds: Option<u64>,
    /// At most so many bytes.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub bytes: Option<u64>,
}

/// What is to be saved of a channel.
#[derive(Debug)]
pub struct UnsavedState {
    /// The number of its last message.
    pub last_seq: u64,
    /// How many messages were ever published to it.
    pub message_count: u64,
    /// The version of the metadata that the messages follow. A later deletion makes all of this obsolete.
    pub epoch: i64,
    /// Messages that are not on disk yet.
    pub records: Option<Arc<RecordBuffer>>,
    /// A place up to which messages were dropped since the last save.
    pub dropped_until: Option<u64>,
    /// Whether it was removed from memory.
    pub is_removed: bool,
}

/// The channel has just been removed. Look it up again.
#[derive(Debug)]
pub struct ChannelRemoved;

impl Channel {
    /// A new channel, or one of an earlier run, which had so many messages.
    pub fn new(name: Arc<str>, created_ms: i64, base_seq: u64, restored_messages: u64) -> Self {
        let history_index = HistoryIndex::starting_after(base_seq);
        let state = State { seq: base_seq, epoch: i64::MAX, history_index, ..State::default() };
        Channel {
            name,
            created_ms,
            base_seq,
            restored_messages,
            eviction_key: 0,
            idle_ticket: AtomicU64::new(0),
            spill_ticket: AtomicU64::new(0),
            is_dirty: AtomicBool::new(false),
            is_discarded: AtomicBool::new(false),
            is_durable: AtomicBool::new(false),
            is_removed: AtomicBool::new(false),
            group_count: AtomicUsize::new(0),
            group_count_version: AtomicU64::new(UNKNOWN_VERSION),
            state: Mutex::new(state),
        }
    }

    /// A channel for one run, which is in no table.
    pub fn unregistered(name: Arc<str>, now_ms: i64, base_seq: u64) -> Self {
        Channel { is_removed: AtomicBool::new(true), ..Channel::new(name, now_ms, base_seq, 0) }
    }

    /// Counts, encodes and queues a run of messages from one publisher. Also returns whether the log is full.
    pub fn publish(
        self: &Arc<Self>,
        publisher: &Publisher<'_>,
        items: &[Item<'_>],
        origin: &str,
        matcher: &Matcher,
        history: &History,
        turn: &mut TurnContext,
    ) -> Result<(PublishOutcome, bool), ChannelRemoved> {
        let mut state = self.state.lock();
        if state.is_removed {
            return Err(ChannelRemoved);
        }
        let is_transient = publisher.scope == DeliveryScope::Transient;
        debug_assert!(!is_transient || items.len() == 1);
        let first_seq = if is_transient { TRANSIENT_SEQ } else { state.seq + 1 };
        state.seq += if is_transient { 0 } else { items.len() as u64 };
        state.recently_used = true;

        turn.consume_budget(PUBLISH_COST);
        let version = matcher.version_with_groups();
        let uncached = state.refresh_matched(&self.name, matcher, turn);
        let state = &mut *state;
        let nodes: &[Arc<PatternNode>] = uncached.as_deref().unwrap_or(&state.matched);
        let (at, first_id) = (turn.timestamp, history.next_id(turn.now.unix_ms, items.len()));
        let batch = MessageBatch {
            channel: &self.name,
            origin,
            from: publisher.name,
            at: &at,
            first_seq,
            first_id,
            items,
            idempotency_keys: publisher.idempotency_keys,
            previous_position: 0,
        };
        let (mut served, mut receivers, mut groups) = (None, 0, 0);
        if state.subscribers.is_some() || !nodes.is_empty() {
            let mut fan_out = FanOut::new(&batch, publisher, None, turn);
            served = fan_out.deliver_local(state.subscribers.as_deref(), nodes);
            (receivers, groups) = (fan_out.receivers, fan_out.per_message_load);
        }
        if publisher.scope != DeliveryScope::Server && (state.remote.is_some() || !nodes.is_empty()) {
            let exact = state.remote.iter().flat_map(|interests| interests.iter());
            let wildcard: SmallVec<[_; 4]> = nodes.iter().map(|node| node.remote.read()).collect();
            let interests = exact.chain(wildcard.iter().flat_map(|interests| interests.iter()));
            groups += interests.clone().map(|entry| entry.interest.groups.len()).sum::<usize>();
            receivers += remote::forward(
                &batch,
                interests,
                |group| served.as_ref().is_some_and(|served| served.contains(group)),
                turn,
            );
        }
        self.group_count.store(groups, Ordering::Relaxed);
        self.group_count_version.store(version, Ordering::Relaxed);
        let published = PublishOutcome { first_seq, first_id, receivers };
        if is_transient {
            return Ok((published, false));
        }

        let mut is_full = false;
        if history.limits.messages > 0 && !is_inbox(&self.name) {
            state.unsaved_hlc = first_id.hlc + (items.len() as u64).saturating_sub(1);
            let mut log = history.log.lock();
            let first = (first_seq, first_id.hlc, at.unix_ms());
            let first_offset = state.history_index.append(&mut log, publisher, items, first, history.limits);
            if !std::mem::replace(&mut state.history_index.is_registered, true) {
                log.register(self.clone(), first_offset);
                history.notify_writer();
            }
            is_full = log.is_full();
        } else {
            // Its count is saved.
            history.mark_changed(self);
        }
        Ok((published, is_full))
    }

    /// How many messages a run may have. Each group costs as much per message as a subscriber costs per run.
    #[inline]
    pub fn max_batch_len(&self, matcher: &Matcher) -> usize {
        if self.group_count_version.load(Ordering::Relaxed) != matcher.version_with_groups() {
            return INITIAL_BATCH_LEN;
        }
        MAX_GROUP_MESSAGES
            .checked_div(self.group_count.load(Ordering::Relaxed))
            .map_or(usize::MAX, |len| len.max(1))
    }

    /// Queues a run that is already counted and stored to the subscribers here, and never forwards it.
    pub fn deliver(
        &self,
        batch: &MessageBatch<'_>,
        publisher: &Publisher<'_>,
        audience: Audience<'_>,
        matcher: &Matcher,
        turn: &mut TurnContext,
    ) -> Result<u64, ChannelRemoved> {
        let mut state = self.state.lock();
        if state.is_removed {
            return Err(ChannelRemoved);
        }
        state.recently_used = true;
        if batch.first_id.position().is_some() {
            state.durable_seq = state.durable_seq.max(batch.last_seq());
        }
        let uncached = state.refresh_matched(&self.name, matcher, turn);
        let nodes: &[Arc<PatternNode>] = uncached.as_deref().unwrap_or(&state.matched);
        let mut fan_out = FanOut::new(batch, publisher, Some(audience), turn);
        fan_out.deliver_local(state.subscribers.as_deref(), nodes);
        Ok(fan_out.receivers)
    }

    /// Queues a run to a member of one group, here or else on another server. Returns whether the group has one.
    pub(crate) fn redeliver(
        &self,
        batch: &MessageBatch<'_>,
        group: &str,
        matcher: &Matcher,
        turn: &mut TurnContext,
    ) -> Result<bool, ChannelRemoved> {
        let audience = Audience { ungrouped: false, groups: &[group] };
        if self.deliver(batch, &Publisher::named(batch.from, DeliveryScope::Server), audience, matcher, turn)? > 0 {
            return Ok(true);
        }

        let (state, nodes) = (self.state.lock(), matcher.matching(&self.name).nodes);
        let exact = state.remote.iter().flat_map(|interests| interests.iter());
        let wildcard: SmallVec<[_; 4]> = nodes.iter().map(|node| node.remote.read()).collect();
        let interests = exact.chain(wildcard.iter().flat_map(|interests| interests.iter()));
        Ok(remote::forward_to_group(batch, interests, group, turn))
    }

    /// Replaces the list of subscribers on other servers.
    pub fn set_remote(&self, interests: RemoteInterests) {
        self.state.lock().remote = (!interests.is_empty()).then(|| Box::new(interests));
        self.group_count_version.store(UNKNOWN_VERSION, Ordering::Relaxed);
    }

    /// How many clients here are subscribed to exactly this channel.
    pub fn interest(&self) -> Interest {
        self.state.lock().subscribers.as_deref().map(Subscribers::interest).unwrap_or_default()
    }

    /// Adds a subscriber.
    pub fn subscribe(&self, client: &Arc<Client>, subscription: &Subscription) -> Result<(), ChannelRemoved> {
        let mut state = self.state.lock();
        if state.is_removed {
            return Err(ChannelRemoved);
        }
        state.subscribers.get_or_insert_default().add(client, subscription);
        if subscription.limits_batch_size() {
            self.group_count_version.store(UNKNOWN_VERSION, Ordering::Relaxed);
        }
        Ok(())
    }

    /// Makes publishes match a consumer group.
    pub fn attach_group(&self, group: &Arc<ConsumerGroup>) -> Result<(), ChannelRemoved> {
        let mut state = self.state.lock();
        if state.is_removed {
            return Err(ChannelRemoved);
        }
        state.subscribers.get_or_insert_default().attach_group(group);
        self.group_count_version.store(UNKNOWN_VERSION, Ordering::Relaxed);
        Ok(())
    }

    /// Removes a consumer group.
    pub fn detach_group(&self, group: &ConsumerGroup) {
        let mut state = self.state.lock();
        if let Some(subscribers) = &mut state.subscribers {
            subscribers.detach_group(group);
            if subscribers.is_empty() {
                state.subscribers = None;
            }
        }
    }

    /// Removes the handler of a subscription. Nothing is delivered while `flush` runs.
    pub(crate) fn remove_handler(
        &self,
        client: &Arc<Client>,
        subscription: &Subscription,
        flush: impl FnOnce(),
    ) {
        if let Some(subscribers) = &mut self.state.lock().subscribers {
            subscribers.remove_handler(client, subscription, flush);
        }
    }

    /// Removes a subscriber. Returns whether the channel is unused now: no subscribers, never created or given a
    /// topic, and never published to (or an inbox). An unused channel is dead, and `last_seq` has its last number.
    pub fn unsubscribe(&self, client: &Client, subscription: &Subscription, last_seq: &AtomicU64) -> bool {
        let mut state = self.state.lock();
        if let Some(subscribers) = state.subscribers.as_mut() {
            subscribers.remove(client, subscription);
            if subscribers.is_empty() {
                state.subscribers = None;
            }
        }
        let is_disposable =
            state.seq == self.base_seq && self.restored_messages == 0 && state.durable_seq == 0 || is_inbox(&self.name);
        if is_disposable && state.is_idle() {
            last_seq.fetch_max(state.seq, Ordering::AcqRel);
            state.is_removed = true;
            self.is_removed.store(true, Ordering::Relaxed);
        }
        state.is_removed
    }

    /// Applies the channel's settings.
    pub(crate) fn configure(&self, is_permanent: bool, is_durable: bool) -> Result<(), ChannelRemoved> {
        let mut state = self.state.lock();
        if state.is_removed {
            return Err(ChannelRemoved);
        }
        state.is_permanent = is_permanent;
        self.is_durable.store(is_durable, Ordering::Relaxed);
        Ok(())
    }

    /// Lowers the version of the metadata that its messages follow. A new channel has none.
    pub(crate) fn clamp_epoch(&self, epoch: i64) {
        let mut state = self.state.lock();
        state.epoch = state.epoch.min(epoch);
    }

    /// Applies the deletion with this version, unless the channel is newer: drops the history, and removes the channel from
    /// use if it has no subscribers. Returns the bytes freed. `last_seq` is as for [`Channel::try_evict`].
    pub(crate) fn delete(&self, version: i64, last_seq: &AtomicU64) -> usize {
        let mut state = self.state.lock();
        if state.epoch >= version {
            return 0;
        }
        if state.subscribers.is_some() {
            state.epoch = version;
        } else {
            // The old epoch keeps the saver from writing its counts.
            last_seq.fetch_max(state.seq, Ordering::AcqRel);
            state.is_removed = true;
            self.is_removed.store(true, Ordering::Relaxed);
        }
        state.unsaved_hlc = 0;
        state.clear_history()
    }

    /// Messages published since it was created.
    pub fn message_count(&self) -> u64 {
        let state = self.state.lock();
        self.restored_messages + state.seq - self.base_seq + state.committed_count
    }

    /// The number of its last message.
    pub fn last_seq(&self) -> u64 {
        self.state.lock().seq
    }

    /// Whether a publisher has to look again: it is durable, or was removed.
    #[inline]
    pub fn needs_slow_path(&self) -> bool {
        self.is_durable.load(Ordering::Relaxed) || self.is_removed.load(Ordering::Relaxed)
    }

    /// Whether its messages are committed to disk before they are delivered.
    #[inline]
    pub fn is_durable(&self) -> bool {
        self.is_durable.load(Ordering::Relaxed)
    }

    /// The clients that are subscribed to exactly this channel, at most so many.
    pub fn clients(&self, limit: usize) -> Vec<Arc<Client>> {
        let state = self.state.lock();
        state.subscribers.iter().flat_map(|subscribers| subscribers.clients()).take(limit).cloned().collect()
    }

    /// How many clients are subscribed to exactly this channel.
    pub fn subscriber_count(&self) -> usize {
        self.state.lock().subscribers.as_deref().map_or(0, Subscribers::len)
    }

    /// Copies the last messages since some point, at most `limit`. Replies are built from the copy, without the
    /// lock.
    pub fn read_history(&self, since: Since, limit: usize, history: &History) -> RecordBuffer {
        let state = self.state.lock();
        state.history_index.read(&history.log.lock(), since, limit, state.seq, history.limits)
    }

    /// The log may drop what it has of this channel, or all of it is to be saved. Keeps what is still wanted, or lists
    /// the channel where that begins. Returns by how many bytes the channel's own past grew, if it did.
    pub fn spill_from_log(self: &Arc<Self>, history: &History, is_saving: bool) -> Option<isize> {
        let mut state = self.state.lock();
        let State { seq, is_permanent, is_removed, ref mut history_index, .. } = *state;
        let mut log = history.log.lock();
        let (log_only, needed_from) = (history_index.unspilled_count(seq), history_index.needed_from());
        let is_still_needed = !is_saving && log_only > 0 && !is_removed;
        if is_still_needed && !log.is_in_oldest_segment(needed_from) {
            log.check_in(0);
            log.register(self.clone(), needed_from);
            return None;
        }
        if is_still_needed && log.is_under_pressure() && !is_permanent && log_only > QUIET_CHANNEL_MESSAGES {
            // It is busy, and somebody else's channel may be quiet.
            log.check_in(0);
            let end = log.end();
            log.register(self.clone(), end);
            return None;
        }
        history_index.is_registered = false;
        if log_only == 0 || is_removed {
            log.check_in(0);
            return None;
        }
        let before = history_index.memory();
        let bytes = history_index.spill(&log, seq, history.limits);
        log.check_in(bytes);
        Some(history_index.memory() as isize - before as isize)
    }

    /// What is to be saved, after [`History::next_changed`].
    pub fn unsaved(&self) -> UnsavedState {
        let state = self.state.lock();
        UnsavedState {
            last_seq: state.seq,
            message_count: self.restored_messages + state.seq - self.base_seq + state.committed_count,
            epoch: state.epoch,
            records: state.history_index.unsaved(),
            dropped_until: if state.is_removed {
                Some(state.unsaved_hlc).filter(|hlc| *hlc > 0)
            } else {
                state.history_index.dropped_until()
            },
            is_removed: state.is_removed,
        }
    }

    /// Whether it has messages that are not in the log.
    pub fn has_spilled(&self) -> bool {
        self.state.lock().history_index.memory() > 0
    }

    /// The disk has its messages up to this number. Returns by how many bytes its own past grew.
    pub fn mark_saved(&self, seq: u64) -> isize {
        let mut state = self.state.lock();
        let before = state.history_index.memory();
        state.history_index.mark_saved(seq);
        if seq == state.seq {
            state.unsaved_hlc = 0;
        }
        state.history_index.memory() as isize - before as isize
    }

    /// Whether it may be removed: it is not permanent and has no subscribers.
    pub fn is_idle(&self) -> bool {
        let state = self.state.lock();
        !state.is_removed && state.is_idle()
    }

    /// Removes the channel from use if it is idle and nothing has happened to it since the last call, or in any case
    /// if `force`. Returns the bytes freed. `last_seq` gets its last number before anybody can see that it is gone.
    pub fn try_evict(&self, force: bool, last_seq: &AtomicU64) -> Option<usize> {
        let mut state = self.state.lock();
        if !state.is_idle() || std::mem::take(&mut state.recently_used) && !force {
            return None;
        }
        last_seq.fetch_max(state.seq, Ordering::AcqRel);
        state.is_removed = true;
        self.is_removed.store(true, Ordering::Relaxed);
        (state.matched, state.matched_version) = Default::default();
        Some(state.clear_history())
    }

    /// Drops the messages that are not in the log, if they take more than so many bytes. Those of a channel that
    /// somebody created are dropped only if any may go. Returns the bytes freed.
    pub fn drop_spilled(&self, threshold: usize) -> Option<usize> {
        let mut state = self.state.lock();
        let freed = state.history_index.memory();
        if threshold > 0 && (freed <= threshold || state.is_permanent) {
            return None;
        }
        state.history_index.drop_spilled();
        Some(freed)
    }
}

impl State {
    fn is_idle(&self) -> bool {
        self.subscribers.is_none() && !self.is_permanent
    }

    /// Updates `matched`, the patterns that cover the channel. Returns them instead if they are too many to
    /// remember.
    fn refresh_matched(
        &mut self,
        name: &str,
        matcher: &Matcher,
        turn: &mut TurnContext,
    ) -> Option<Vec<Arc<PatternNode>>> {
        if self.matched_version == Some(matcher.version()) {
            return None;
        }
        let Matches { version, nodes, compared } = matcher.matching(name);
        turn.consume_budget(PATTERN_COMPARE_COST * compared);
        if nodes.len() > MAX_CACHED_MATCHES {
            (self.matched_version, self.matched) = (None, Box::default());
            return Some(nodes);
        }
        (self.matched_version, self.matched) = (Some(version), nodes.into_boxed_slice());
        None
    }

    /// Forgets all messages. Returns the bytes freed.
    fn clear_history(&mut self) -> usize {
        let freed = self.history_index.memory();
        self.history_index.clear(self.seq);
        freed
    }
}
