//! A channel: its sequence counter, subscribers and history, behind one lock.
//!
//! The lock orders messages. Each batch is numbered, encoded and queued while the lock is held, so
//! subscribers receive the messages of any one server in sequence order. No socket I/O happens
//! under the lock.
//!
//! Recent messages are cached in a log that all channels share. Before the log drops a channel's
//! messages, they are *spilled*: copied to a per-channel buffer. See [`History`].

mod durable;
pub(crate) mod eviction;
pub(crate) mod manager;
pub(crate) mod metadata;
pub mod tail;
mod unsaved;

pub use unsaved::UnsavedState;

use crate::client::{Client, ClientSubscription};
use crate::groups::group::ConsumerGroup;
use crate::history::{
    ActivityIndex, History, HistoryIndex, QUIET_CHANNEL_MESSAGES, ReadStart, RecordBuffer,
};
use crate::message::{
    Audience, Delivered, DeliveryScope, Item, MessageBatch, PublishOutcome, Publisher, ServedGroups,
};
use crate::routing::fan_out::FanOut;
use crate::routing::matcher::{Matcher, PatternMatches, PatternNode};
use crate::routing::remote::{self, Interest, RemoteInterests};
use crate::routing::subscribers::Subscribers;
use crate::turn::TurnContext;
use hubbub_shared::Timestamp;
use hubbub_shared::message::id::{Hlc, Position};
use hubbub_shared::message::{Seq, TRANSIENT_SEQ};
use hubbub_shared::names::is_inbox;
use parking_lot::{Mutex, MutexGuard};
use smallvec::SmallVec;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU64, AtomicUsize, Ordering};

/// Maximum number of matching patterns cached per channel, to bound memory. Beyond it, every batch
/// repeats the lookup.
const MAX_CACHED_MATCHES: usize = 8;

/// Cost of publishing a batch to a channel without subscribers (about 0.5 µs with warm caches).
/// Costs are in work units, and count against the budget of the current turn.
const PUBLISH_COST: usize = 128;
/// Estimated cost of comparing a channel with one pattern, in work units.
const PATTERN_COMPARE_COST: usize = 64;
/// Maximum batch length while the number of receiving groups is unknown.
const INITIAL_BATCH_LEN: usize = 16;
/// Limit on the number of messages in a batch multiplied by the number of groups that receive it.
/// Amounts to about a millisecond of work.
const MAX_GROUP_MESSAGES: usize = 2_000;
/// A value that never equals a matcher version.
const UNKNOWN_VERSION: u64 = u64::MAX;

/// A named channel and its local state.
pub struct Channel {
    pub name: Arc<str>,
    pub created_at: Timestamp,
    /// Sequence numbers start after this value. It is at least the last sequence number of any
    /// removed channel, so a recreated channel never reuses one.
    base_seq: Seq,
    /// Number of messages published before the server last started.
    restored_messages: u64,
    /// Selects the channel's queue in [`crate::channel::eviction::IdleChannels`].
    pub(crate) eviction_key: u64,
    /// The channel's key in the eviction queue of idle channels, or 0 if it is not queued.
    pub idle_ticket: AtomicU64,
    /// The channel's key in the eviction queue of channels with spilled history, or 0 if it is not
    /// queued.
    pub spill_ticket: AtomicU64,
    /// A cache of what the server's routes need from this channel. Its format is up to the server,
    /// and it is 0 in a new channel.
    pub route_summary: AtomicU64,
    /// Whether the channel is waiting for the history writer to save it to the database.
    pub is_dirty: AtomicBool,
    /// Whether the channel was evicted because of the channel limit, which also deletes its stored
    /// history.
    pub is_discarded: AtomicBool,
    /// Whether messages are committed to the database before delivery.
    is_durable: AtomicBool,
    is_monitored: AtomicBool,
    /// Whether the channel is no longer in the channel table. References to it may still exist.
    is_removed: AtomicBool,
    /// Number of groups that received the last batch.
    group_count: AtomicUsize,
    /// The version of the pattern [`Matcher`] for which `group_count` is valid.
    group_count_version: AtomicU64,
    state: Mutex<ChannelInner>,
}

#[derive(Default)]
struct ChannelInner {
    seq: Seq,
    is_permanent: bool,
    /// The version of the database's channel metadata when this channel was created or last
    /// cleared. Deletions up to this version predate the channel's messages, and are ignored.
    epoch: i64,
    subscribers: Option<Box<Subscribers>>,
    /// The non-wildcard subscriptions of peers (other servers) to this channel.
    remote: Option<Box<RemoteInterests>>,
    history_index: HistoryIndex,
    /// The hybrid logical clock (HLC) value of the last non-durable message, or 0 once that message
    /// is saved.
    unsaved_hlc: Hlc,
    /// The last unsaved message that was not meant for the database's journal, or 0.
    write_behind_seq: Seq,
    /// Whether any message since the channel was opened or cleared was not meant for the journal.
    has_had_write_behind: bool,
    /// The last unsaved message whose commit to the journal has failed, or 0.
    refused_seq: Seq,
    /// The channel's key in the [`ActivityIndex`], or 0.
    activity_key: Hlc,
    /// The highest sequence number seen on a durable message. The database assigns these.
    durable_seq: Seq,
    /// The values of `seq` and `durable_seq` when the channel was deleted while it had subscribers.
    seqs_at_deletion: Option<(Seq, Seq)>,
    /// Number of durable messages committed by this server.
    committed_count: u64,
    /// The matcher version for which `matched` is valid.
    matched_version: Option<u64>,
    /// The cached wildcard patterns that match the channel.
    matched: Box<[Arc<PatternNode>]>,
    recently_used: bool,
    is_removed: bool,
}

/// Whom a batch has reached, on this server and on its peers.
#[derive(Default)]
struct Reach {
    /// Number of clients that each message was queued to.
    receivers: u64,
    /// Number of consumer groups that take the batch.
    consumer_groups: usize,
    /// The work per message; see [`FanOut::per_message_load`].
    load: usize,
}

/// The channel was removed concurrently and must be looked up again.
#[derive(Debug)]
pub struct ChannelRemoved;

impl Channel {
    /// Creates a channel. `restored_messages` is the number of messages published to it before the
    /// server last started.
    pub fn new(
        name: Arc<str>,
        created_at: Timestamp,
        base_seq: Seq,
        restored_messages: u64,
    ) -> Self {
        let history_index = HistoryIndex::starting_after(base_seq);
        let state = ChannelInner {
            seq: base_seq,
            epoch: i64::MAX,
            history_index,
            ..ChannelInner::default()
        };
        Channel {
            name,
            created_at,
            base_seq,
            restored_messages,
            eviction_key: 0,
            idle_ticket: AtomicU64::new(0),
            spill_ticket: AtomicU64::new(0),
            route_summary: AtomicU64::new(0),
            is_dirty: AtomicBool::new(false),
            is_discarded: AtomicBool::new(false),
            is_durable: AtomicBool::new(false),
            is_monitored: AtomicBool::new(false),
            is_removed: AtomicBool::new(false),
            group_count: AtomicUsize::new(0),
            group_count_version: AtomicU64::new(UNKNOWN_VERSION),
            state: Mutex::new(state),
        }
    }

    /// Creates a temporary channel that serves one batch and is not in the channel table.
    pub fn unregistered(name: Arc<str>, now: Timestamp, base_seq: Seq) -> Self {
        Channel {
            is_removed: AtomicBool::new(true),
            ..Channel::new(name, now, base_seq, 0)
        }
    }

    /// Locks the state, or fails if the channel has been removed.
    #[inline(always)]
    fn lock_live(&self) -> Result<MutexGuard<'_, ChannelInner>, ChannelRemoved> {
        let state = self.state.lock();
        if state.is_removed {
            return Err(ChannelRemoved);
        }
        Ok(state)
    }

    /// Assigns sequence numbers to a batch, delivers it and appends it to the history. `origin` is
    /// the ID of this server process.
    ///
    /// Returns the outcome, and whether the history log is now full.
    pub fn publish(
        self: &Arc<Self>,
        publisher: &Publisher<'_>,
        items: &[Item<'_>],
        origin: &str,
        matcher: &Matcher,
        history: &History,
        turn: &mut TurnContext,
    ) -> Result<(Delivered, bool), ChannelRemoved> {
        let mut state = self.lock_live()?;

        let is_transient = publisher.scope == DeliveryScope::Transient;
        debug_assert!(!is_transient || items.len() == 1);
        let first_seq = if is_transient {
            TRANSIENT_SEQ
        } else {
            state.seq + 1
        };
        state.seq += if is_transient { 0 } else { items.len() as u64 };
        state.recently_used = true;

        // Index the channel before matching it. A replay that subscribes in between then finds the
        // batch in the history.
        let first_id = history.next_id(turn.now.wall, items.len());
        let last_hlc = first_id.hlc + (items.len() as u64).saturating_sub(1);
        if ActivityIndex::is_stale(state.activity_key, last_hlc)
            && !items.is_empty()
            && !is_inbox(&self.name)
        {
            history
                .activity
                .update(self, &mut state.activity_key, last_hlc);
        }

        turn.consume_budget(PUBLISH_COST);
        let version = matcher.version_with_groups();
        let reach = if state.has_no_receivers(matcher) {
            Reach::default()
        } else {
            let at = turn.timestamp;
            let batch = MessageBatch {
                channel: &self.name,
                origin,
                from: publisher.name,
                at: &at,
                first_seq,
                first_id,
                items,
                idempotency_keys: publisher.idempotency_keys,
                previous_position: Position::ZERO,
            };
            state.fan_out(&batch, publisher, matcher, turn)
        };

        self.group_count.store(reach.load, Ordering::Relaxed);
        self.group_count_version.store(version, Ordering::Relaxed);
        let delivered = Delivered {
            outcome: PublishOutcome {
                first_seq,
                first_id,
                receivers: reach.receivers,
            },
            consumer_groups: reach.consumer_groups,
        };
        if is_transient {
            return Ok((delivered, false));
        }

        let mut is_log_full = false;
        if history.is_kept(&self.name) {
            state.unsaved_hlc = last_hlc;
            if !publisher.will_journal {
                state.write_behind_seq = state.seq;
            }
            let mut log = history.log.lock();
            let first = (first_seq, first_id.hlc, turn.timestamp.at());
            let index = &mut state.history_index;
            let first_offset = index.append(&mut log, publisher, items, first, history.limits);
            if !std::mem::replace(&mut index.is_registered, true) {
                log.register(self.clone(), first_offset);
                history.notify_writer();
            }
            is_log_full = log.is_full();
            if !publisher.will_journal && !std::mem::replace(&mut state.has_had_write_behind, true)
            {
                history.count_write_behind_channel(&self.name);
            }
        } else {
            // The message count must still be saved.
            history.mark_changed(self);
        }
        Ok((delivered, is_log_full))
    }

    /// Returns the maximum batch length.
    ///
    /// The limit shrinks as the number of groups grows. An ordinary subscriber is served once per
    /// batch, but a group must select a member for every message.
    #[inline]
    pub fn max_batch_len(&self, matcher: &Matcher) -> usize {
        if self.group_count_version.load(Ordering::Relaxed) != matcher.version_with_groups() {
            return INITIAL_BATCH_LEN;
        }
        MAX_GROUP_MESSAGES
            .checked_div(self.group_count.load(Ordering::Relaxed))
            .map_or(usize::MAX, |len| len.max(1))
    }

    /// Delivers an already numbered batch to local subscribers, without storing or forwarding it.
    pub fn deliver_numbered(
        &self,
        batch: &MessageBatch<'_>,
        publisher: &Publisher<'_>,
        audience: Audience<'_>,
        matcher: &Matcher,
        turn: &mut TurnContext,
    ) -> Result<u64, ChannelRemoved> {
        let mut state = self.lock_live()?;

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

    /// Delivers a batch to one member of `group`, preferring local members. Returns `false` if
    /// there is no member.
    pub(crate) fn redeliver(
        &self,
        batch: &MessageBatch<'_>,
        group: &str,
        matcher: &Matcher,
        turn: &mut TurnContext,
    ) -> Result<bool, ChannelRemoved> {
        let audience = Audience {
            ungrouped: false,
            groups: &[group],
        };
        let publisher = Publisher::named(batch.from, DeliveryScope::Server);
        if self.deliver_numbered(batch, &publisher, audience, matcher, turn)? > 0 {
            return Ok(true);
        }

        let state = self.state.lock();
        let nodes = matcher.matching(&self.name).nodes;
        let exact = state.remote.iter().flat_map(|interests| interests.iter());
        let wildcard: SmallVec<[_; 4]> = nodes.iter().map(|node| node.remote.read()).collect();
        let interests = exact.chain(wildcard.iter().flat_map(|interests| interests.iter()));
        Ok(remote::forward_to_group(batch, interests, group, turn))
    }

    /// Replaces the peers' subscriber counts for this channel.
    pub fn set_remote(&self, interests: RemoteInterests) {
        self.state.lock().remote = (!interests.is_empty()).then(|| Box::new(interests));
        self.invalidate_group_count();
    }

    /// Limits batches to [`INITIAL_BATCH_LEN`] until the next publish has counted the groups.
    fn invalidate_group_count(&self) {
        self.group_count_version
            .store(UNKNOWN_VERSION, Ordering::Relaxed);
    }

    /// Returns the local subscriber counts, excluding wildcard subscriptions.
    pub fn interest(&self) -> Interest {
        self.state
            .lock()
            .subscribers
            .as_deref()
            .map(Subscribers::interest)
            .unwrap_or_default()
    }

    pub fn subscribe(
        &self,
        client: &Arc<Client>,
        subscription: &ClientSubscription,
    ) -> Result<(), ChannelRemoved> {
        let mut state = self.lock_live()?;
        state.subscribers_mut().add(client, subscription);
        if subscription.limits_batch_size() {
            self.invalidate_group_count();
        }
        Ok(())
    }

    pub fn attach_group(&self, group: &Arc<ConsumerGroup>) -> Result<(), ChannelRemoved> {
        let mut state = self.lock_live()?;
        state.subscribers_mut().attach_group(group);
        self.invalidate_group_count();
        Ok(())
    }

    pub fn detach_group(&self, group: &ConsumerGroup) {
        let mut state = self.state.lock();
        if let Some(subscribers) = &mut state.subscribers {
            subscribers.detach_group(group);
            if subscribers.is_empty() {
                state.subscribers = None;
            }
        }
    }

    /// Calls `flush` with delivery blocked, and then removes a subscription's handler.
    pub(crate) fn remove_handler(
        &self,
        client: &Arc<Client>,
        subscription: &ClientSubscription,
        flush: impl FnOnce(),
    ) {
        if let Some(subscribers) = &mut self.state.lock().subscribers {
            subscribers.remove_handler(client, subscription, flush);
        }
    }

    /// Removes a subscriber. Returns `true` if the channel is now removed.
    ///
    /// An idle channel is removed if it is an inbox (a temporary reply channel), or was not published
    /// to since its creation or deletion. `seq_watermark` is then raised to the channel's last
    /// sequence number.
    pub fn unsubscribe(
        &self,
        client: &Client,
        subscription: &ClientSubscription,
        seq_watermark: &AtomicU64,
    ) -> bool {
        let mut state = self.state.lock();
        if let Some(subscribers) = state.subscribers.as_mut() {
            subscribers.remove(client, subscription);
            if subscribers.is_empty() {
                state.subscribers = None;
            }
        }

        let seqs = (state.seq, state.durable_seq);
        let is_unused = seqs == (self.base_seq, Seq::ZERO) && self.restored_messages == 0;
        let is_deleted = state.seqs_at_deletion == Some(seqs);
        let is_disposable = is_unused || is_deleted || is_inbox(&self.name);
        if is_disposable && state.is_idle() {
            self.mark_removed(&mut state, seq_watermark);
        }
        state.is_removed
    }

    pub(crate) fn configure(
        &self,
        is_permanent: bool,
        is_durable: bool,
        is_monitored: bool,
    ) -> Result<(), ChannelRemoved> {
        let mut state = self.lock_live()?;
        state.is_permanent = is_permanent;
        self.is_durable.store(is_durable, Ordering::Relaxed);
        self.is_monitored.store(is_monitored, Ordering::Relaxed);
        Ok(())
    }

    /// Lowers the channel's epoch, the metadata version at which it was created, to at most
    /// `epoch`. A new channel starts at `i64::MAX`.
    pub(crate) fn clamp_epoch(&self, epoch: i64) {
        let mut state = self.state.lock();
        state.epoch = state.epoch.min(epoch);
    }

    /// Applies a deletion that happened at metadata version `version`, unless the channel was
    /// created after it. Returns the number of bytes freed.
    ///
    /// Drops the history, and removes the channel if it has no subscribers. See
    /// [`Channel::try_evict`] for `seq_watermark`.
    pub(crate) fn delete(&self, version: i64, seq_watermark: &AtomicU64) -> usize {
        let mut state = self.state.lock();
        if state.epoch >= version {
            return 0;
        }
        if state.subscribers.is_some() {
            state.epoch = version;
            state.seqs_at_deletion = Some((state.seq, state.durable_seq));
        } else {
            // Leave the epoch unchanged. The history writer then treats the channel's counts as
            // obsolete and does not save them.
            self.mark_removed(&mut state, seq_watermark);
        }
        state.unsaved_hlc = Hlc::ZERO;
        state.write_behind_seq = Seq::ZERO;
        state.has_had_write_behind = false;
        state.refused_seq = Seq::ZERO;
        state.clear_history()
    }

    /// Returns the total number of messages published since the channel was created.
    pub fn message_count(&self) -> u64 {
        self.count_messages(&self.state.lock())
    }

    fn count_messages(&self, state: &ChannelInner) -> u64 {
        self.restored_messages + (state.seq - self.base_seq) + state.committed_count
    }

    /// Returns `true` if this server knows of no message before the one that it numbered `seq`.
    /// Takes no lock.
    #[inline]
    pub fn starts_at(&self, seq: Seq) -> bool {
        self.restored_messages == 0 && seq == self.base_seq + 1
    }

    pub(crate) fn activity_key(&self) -> Hlc {
        self.state.lock().activity_key
    }

    /// Returns `true` if the channel is durable, monitored or removed, so that publishers cannot use
    /// the fast path.
    #[inline]
    pub fn needs_slow_path(&self) -> bool {
        self.is_durable() || self.is_monitored() || self.is_removed()
    }

    /// Returns `true` if the channel is no longer in the channel table.
    #[inline]
    pub fn is_removed(&self) -> bool {
        self.is_removed.load(Ordering::Relaxed)
    }

    /// Returns `true` if a monitor must learn of the channel's messages.
    #[inline]
    pub fn is_monitored(&self) -> bool {
        self.is_monitored.load(Ordering::Relaxed)
    }

    /// Returns `true` if messages are committed to the database before delivery.
    #[inline]
    pub fn is_durable(&self) -> bool {
        self.is_durable.load(Ordering::Relaxed)
    }

    /// Returns up to `limit` subscribers, excluding wildcard subscriptions.
    pub fn clients(&self, limit: usize) -> Vec<Arc<Client>> {
        let state = self.state.lock();
        let subscribers = state.subscribers.as_deref();
        subscribers.map_or_else(Vec::new, |subscribers| subscribers.clients(limit))
    }

    /// Returns the number of subscribers, excluding wildcard subscriptions.
    pub fn subscriber_count(&self) -> usize {
        self.state
            .lock()
            .subscribers
            .as_deref()
            .map_or(0, Subscribers::len)
    }

    /// Copies the newest `limit` messages that match `since`, so that a reply can be built without
    /// holding the lock.
    pub fn read_history(&self, since: ReadStart, limit: usize, history: &History) -> RecordBuffer {
        let state = self.state.lock();
        state
            .history_index
            .read(&history.log.lock(), since, limit, state.seq, history.limits)
    }

    /// Makes reads take the messages up to `seq` from the database, where one of them was changed.
    pub fn invalidate_history(&self, seq: Seq) {
        self.state.lock().history_index.invalidate(seq);
    }

    /// Spills the channel's messages, after [`History`] has taken the channel from the log's list
    /// of registered channels. This happens before the log drops a segment, and before the channel
    /// is saved. `is_saving` is set in the latter case.
    ///
    /// If the messages can stay in the log for now, the channel is registered with a later segment
    /// instead. Returns the change in the spill buffer's size in bytes, or `None` if nothing was
    /// spilled.
    pub fn spill_from_log(self: &Arc<Self>, history: &History, is_saving: bool) -> Option<isize> {
        let state = &mut *self.state.lock();
        let seq = state.seq;
        let history_index = &mut state.history_index;
        let mut log = history.log.lock();
        let unspilled = history_index.unspilled_count(seq);
        let needed_from = history_index.needed_from();
        let is_still_needed = !is_saving && unspilled > 0 && !state.is_removed;

        if is_still_needed && !log.is_in_oldest_segment(needed_from) {
            log.check_in(0);
            log.register(self.clone(), needed_from);
            return None;
        }
        if is_still_needed
            && log.is_under_pressure()
            && !state.is_permanent
            && unspilled > QUIET_CHANNEL_MESSAGES
        {
            // Spill space is scarce, so reserve it for channels with few messages. This channel
            // loses the messages in the oldest segment.
            log.check_in(0);
            let newest_segment = log.newest_segment_start();
            log.register(self.clone(), newest_segment);
            return None;
        }

        history_index.is_registered = false;
        if unspilled == 0 || state.is_removed {
            log.check_in(0);
            return None;
        }

        let before = history_index.memory();
        let bytes = history_index.spill(&log, seq, history.limits);
        // Saving copies the records however long the log is, so it is no reason to grow the log.
        log.check_in(if is_saving { 0 } else { bytes });
        Some(history_index.memory() as isize - before as isize)
    }

    /// Spills the messages that exist only in the log, while the channel stays registered with it.
    /// Returns the change in the spill buffer's size in bytes, or `None` if nothing was spilled.
    pub(crate) fn spill_early(&self, history: &History) -> Option<isize> {
        let mut state = self.state.lock();
        let seq = state.seq;
        if state.is_removed || state.history_index.unspilled_count(seq) == 0 {
            return None;
        }

        let index = &mut state.history_index;
        let before = index.memory();
        index.spill(&history.log.lock(), seq, history.limits);
        index.is_spilled_early = true;
        Some(index.memory() as isize - before as isize)
    }

    /// Returns `true` if nothing has been spilled since [`Channel::spill_early`].
    pub(crate) fn is_spilled_early(&self) -> bool {
        self.state.lock().history_index.is_spilled_early
    }

    pub fn has_spilled(&self) -> bool {
        self.state.lock().history_index.memory() > 0
    }

    /// Returns `true` if the channel can be evicted: it is not permanent and has no subscribers.
    pub fn is_idle(&self) -> bool {
        let state = self.state.lock();
        !state.is_removed && state.is_idle()
    }

    /// Removes the channel if it is idle and was not used since the last call. With `force`, recent
    /// use is ignored. Returns the number of bytes freed, or `None` if the channel remains.
    ///
    /// `seq_watermark` is raised to the channel's last sequence number before the removal becomes
    /// visible, so that a recreated channel never reuses a number.
    pub fn try_evict(&self, force: bool, seq_watermark: &AtomicU64) -> Option<usize> {
        let mut state = self.state.lock();
        if !state.is_idle() || std::mem::take(&mut state.recently_used) && !force {
            return None;
        }

        self.mark_removed(&mut state, seq_watermark);
        (state.matched, state.matched_version) = Default::default();
        Some(state.clear_history())
    }

    /// Marks the channel as removed, after raising `seq_watermark` to its last sequence number.
    fn mark_removed(&self, state: &mut ChannelInner, seq_watermark: &AtomicU64) {
        seq_watermark.fetch_max(state.seq.get(), Ordering::AcqRel);
        state.is_removed = true;
        self.is_removed.store(true, Ordering::Relaxed);
    }

    /// Drops the spill buffer if it exceeds `threshold` bytes and the channel is not permanent. A
    /// `threshold` of 0 drops it unconditionally.
    ///
    /// Returns the number of bytes freed, or `None` if the buffer was not dropped.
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

impl ChannelInner {
    fn subscribers_mut(&mut self) -> &mut Subscribers {
        self.subscribers.get_or_insert_default()
    }

    fn is_idle(&self) -> bool {
        self.subscribers.is_none() && !self.is_permanent
    }

    /// Returns `true` if the channel is known to have no subscribers on any server.
    #[inline]
    fn has_no_receivers(&self, matcher: &Matcher) -> bool {
        self.subscribers.is_none()
            && self.remote.is_none()
            && self.matched.is_empty()
            && self.matched_version == Some(matcher.version())
    }

    /// Delivers a batch to local subscribers and forwards it to peers.
    #[inline(never)]
    fn fan_out(
        &mut self,
        batch: &MessageBatch<'_>,
        publisher: &Publisher<'_>,
        matcher: &Matcher,
        turn: &mut TurnContext,
    ) -> Reach {
        let uncached = self.refresh_matched(batch.channel, matcher, turn);
        let nodes: &[Arc<PatternNode>] = uncached.as_deref().unwrap_or(&self.matched);

        let mut served = None;
        let mut reach = Reach::default();
        if self.subscribers.is_some() || !nodes.is_empty() {
            let mut fan_out = FanOut::new(batch, publisher, None, turn);
            served = fan_out.deliver_local(self.subscribers.as_deref(), nodes);
            reach.receivers = fan_out.receivers;
            reach.consumer_groups = fan_out.consumer_groups;
            reach.load = fan_out.per_message_load;
        }

        if publisher.scope != DeliveryScope::Server && (self.remote.is_some() || !nodes.is_empty())
        {
            let (remote_receivers, remote_groups) = self.forward(batch, nodes, &served, turn);
            reach.receivers += remote_receivers;
            reach.load += remote_groups;
        }
        reach
    }

    /// Forwards a batch to the peers that subscribe to the channel or to one of the matching
    /// patterns (`nodes`). Returns the number of receivers and the number of groups on those peers.
    #[inline]
    fn forward(
        &self,
        batch: &MessageBatch<'_>,
        nodes: &[Arc<PatternNode>],
        served: &ServedGroups,
        turn: &mut TurnContext,
    ) -> (u64, usize) {
        let exact = self.remote.iter().flat_map(|interests| interests.iter());
        let wildcard: SmallVec<[_; 4]> = nodes.iter().map(|node| node.remote.read()).collect();
        let interests = exact.chain(wildcard.iter().flat_map(|interests| interests.iter()));
        let groups = interests
            .clone()
            .map(|entry| entry.interest.groups.len())
            .sum();
        (remote::forward(batch, interests, served, turn), groups)
    }

    /// Refreshes the cache of matching patterns. If there are too many to cache, returns them
    /// instead.
    #[inline]
    fn refresh_matched(
        &mut self,
        name: &str,
        matcher: &Matcher,
        turn: &mut TurnContext,
    ) -> Option<Vec<Arc<PatternNode>>> {
        if self.matched_version == Some(matcher.version()) {
            return None;
        }
        self.match_patterns(name, matcher, turn)
    }

    #[cold]
    fn match_patterns(
        &mut self,
        name: &str,
        matcher: &Matcher,
        turn: &mut TurnContext,
    ) -> Option<Vec<Arc<PatternNode>>> {
        let PatternMatches {
            version,
            nodes,
            compared,
        } = matcher.matching(name);
        turn.consume_budget(PATTERN_COMPARE_COST * compared);
        if nodes.len() > MAX_CACHED_MATCHES {
            (self.matched_version, self.matched) = (None, Box::default());
            return Some(nodes);
        }
        (self.matched_version, self.matched) = (Some(version), nodes.into_boxed_slice());
        None
    }

    /// Drops all messages and returns the number of bytes freed.
    fn clear_history(&mut self) -> usize {
        let freed = self.history_index.memory();
        self.history_index.clear(self.seq);
        freed
    }
}
