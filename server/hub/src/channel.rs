//! One channel: its message counter, subscribers and history, behind one lock.
//!
//! The lock puts the messages in order: a run is counted, encoded and queued under it, so that subscribers see each
//! origin's numbers in order. Nothing is written to a socket under it, and the only locks taken inside it are those
//! of patterns and outboxes.

mod durable;

use crate::batch::Batch;
use crate::client::{Client, Subscription};
use crate::fan_out::FanOut;
use crate::groups::group::ConsumerGroup;
use crate::history::{History, Past, Remembered, Since, FEW};
use crate::matcher::{Matcher, Matches, PatternNode};
use crate::message::{Item, Published, Publisher, Reach, Run, Wanted};
use crate::remote::{self, RemoteShares, Share};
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
const MAX_MATCHED: usize = 8;

/// The cost of a run to nobody, in the batch's unit of work: half a microsecond, more if the channel was not used for
/// long.
const PUBLISHED: usize = 128;
/// The cost of comparing a channel with one pattern, in the same unit. A guess.
const COMPARED: usize = 64;
/// Messages of a run while it is not known how many groups get them. A guess.
const FIRST_RUN: usize = 16;
/// Messages of a run, added up over the groups that get them. A guess at a millisecond.
const MAX_GROUP_MESSAGES: usize = 2_000;
/// No version of the patterns.
const UNKNOWN: u64 = u64::MAX;

/// A channel.
pub struct Channel {
    /// Its name.
    pub name: Arc<str>,
    /// When it was created, in milliseconds since 1970.
    pub created_ms: i64,
    /// Numbering starts after this one. It is at least the last number of any removed channel: this may be the same
    /// channel again, and a number must never identify two messages.
    base: u64,
    /// Messages of earlier runs of the server.
    earlier: u64,
    /// The key of its queue in [`crate::eviction::IdleChannels`].
    pub(crate) opener: u64,
    /// Its turn among the channels that may be removed; 0 if it is not one of them. The channel manager sets it.
    pub idle_turn: AtomicU64,
    /// The same for the channels that have a past of their own. The history sets it.
    pub past_turn: AtomicU64,
    /// Whether the history has it in the queue of those to be saved.
    pub is_queued: AtomicBool,
    /// Whether it was evicted for the limit on channels, which also deletes its stored history.
    pub is_discarded: AtomicBool,
    /// Whether its messages are committed to disk before they are delivered.
    is_durable: AtomicBool,
    /// Whether it was removed. Somebody may still have it.
    is_removed: AtomicBool,
    /// How many groups got its last message, and the version of the patterns then.
    groups: AtomicUsize,
    groups_at: AtomicU64,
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
    remote: Option<Box<RemoteShares>>,
    remembered: Remembered,
    /// The place of its last non-durable message, or 0 once that is saved.
    unsaved_place: u64,
    /// The greatest `seq` of a durable message that was seen. The database assigns these.
    durable_seq: u64,
    /// The number of durable messages that this server has committed.
    committed: u64,
    matched_at: Option<u64>,
    matched: Box<[Arc<PatternNode>]>,
    touched: bool,
    dead: bool,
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
pub struct Unsaved {
    /// The number of its last message.
    pub last_seq: u64,
    /// How many messages were ever published to it.
    pub messages: u64,
    /// The version of the metadata that the messages follow. A later deletion makes all of this obsolete.
    pub epoch: i64,
    /// Messages that are not on disk yet.
    pub new: Option<Arc<Past>>,
    /// A place up to which messages were dropped since the last save.
    pub dropped_until: Option<u64>,
    /// Whether it was removed from memory.
    pub is_gone: bool,
}

/// The channel has just been removed. Look it up again.
#[derive(Debug)]
pub struct Dead;

impl Channel {
    /// A new channel, or one of an earlier run, which had so many messages.
    pub fn new(name: Arc<str>, created_ms: i64, base: u64, earlier: u64) -> Self {
        let remembered = Remembered::after(base);
        let state = State { seq: base, epoch: i64::MAX, remembered, ..State::default() };
        Channel {
            name,
            created_ms,
            base,
            earlier,
            opener: 0,
            idle_turn: AtomicU64::new(0),
            past_turn: AtomicU64::new(0),
            is_queued: AtomicBool::new(false),
            is_discarded: AtomicBool::new(false),
            is_durable: AtomicBool::new(false),
            is_removed: AtomicBool::new(false),
            groups: AtomicUsize::new(0),
            groups_at: AtomicU64::new(UNKNOWN),
            state: Mutex::new(state),
        }
    }

    /// A channel for one run, which is in no table.
    pub fn passing(name: Arc<str>, now_ms: i64, base: u64) -> Self {
        Channel { is_removed: AtomicBool::new(true), ..Channel::new(name, now_ms, base, 0) }
    }

    /// Counts, encodes and queues a run of messages from one publisher. Also returns whether the log is full.
    pub fn publish(
        self: &Arc<Self>,
        publisher: &Publisher<'_>,
        items: &[Item<'_>],
        origin: &str,
        matcher: &Matcher,
        history: &History,
        batch: &mut Batch,
    ) -> Result<(Published, bool), Dead> {
        let mut state = self.state.lock();
        if state.dead {
            return Err(Dead);
        }
        let is_transient = publisher.reach == Reach::Live;
        debug_assert!(!is_transient || items.len() == 1);
        let first_seq = if is_transient { TRANSIENT_SEQ } else { state.seq + 1 };
        state.seq += if is_transient { 0 } else { items.len() as u64 };
        state.touched = true;

        batch.worked(PUBLISHED);
        let version = matcher.version_with_groups();
        let looked_up = state.refresh_matched(&self.name, matcher, batch);
        let state = &mut *state;
        let nodes: &[Arc<PatternNode>] = looked_up.as_deref().unwrap_or(&state.matched);
        let (at, first_id) = (batch.stamp, history.next_id(batch.now.unix_ms, items.len()));
        let run = Run {
            channel: &self.name,
            origin,
            from: publisher.name,
            at: &at,
            first_seq,
            first_id,
            items,
            once: publisher.once,
            previous: 0,
        };
        let (mut served, mut receivers, mut groups) = (None, 0, 0);
        if state.subscribers.is_some() || !nodes.is_empty() {
            let mut fan_out = FanOut::new(&run, publisher, None, batch);
            served = fan_out.local(state.subscribers.as_deref(), nodes);
            (receivers, groups) = (fan_out.receivers, fan_out.groups);
        }
        if publisher.reach != Reach::Server && (state.remote.is_some() || !nodes.is_empty()) {
            let exact = state.remote.iter().flat_map(|shares| shares.iter());
            let wild: SmallVec<[_; 4]> = nodes.iter().map(|node| node.remote.read()).collect();
            let shares = exact.chain(wild.iter().flat_map(|shares| shares.iter()));
            groups += shares.clone().map(|shares| shares.share.groups.len()).sum::<usize>();
            receivers += remote::send(
                &run,
                shares,
                |group| served.as_ref().is_some_and(|served| served.contains(group)),
                batch,
            );
        }
        self.groups.store(groups, Ordering::Relaxed);
        self.groups_at.store(version, Ordering::Relaxed);
        let published = Published { first_seq, first_id, receivers };
        if is_transient {
            return Ok((published, false));
        }

        let mut is_full = false;
        if history.keep.messages > 0 && !is_inbox(&self.name) {
            state.unsaved_place = first_id.place + (items.len() as u64).saturating_sub(1);
            let mut log = history.log.lock();
            let first = (first_seq, first_id.place, at.unix_ms());
            let from = state.remembered.append(&mut log, publisher, items, first, history.keep);
            if !std::mem::replace(&mut state.remembered.is_listed, true) {
                log.list(self.clone(), from);
                history.call_saver();
            }
            is_full = log.is_full();
        } else {
            // Its count is saved.
            history.note_changed(self);
        }
        Ok((published, is_full))
    }

    /// How many messages a run may have. Each group costs as much per message as a subscriber costs per run.
    #[inline]
    pub fn max_run(&self, matcher: &Matcher) -> usize {
        if self.groups_at.load(Ordering::Relaxed) != matcher.version_with_groups() {
            return FIRST_RUN;
        }
        MAX_GROUP_MESSAGES
            .checked_div(self.groups.load(Ordering::Relaxed))
            .map_or(usize::MAX, |most| most.max(1))
    }

    /// Queues a run that is already counted and stored to the subscribers here, and never forwards it.
    pub fn deliver(
        &self,
        run: &Run<'_>,
        publisher: &Publisher<'_>,
        wanted: Wanted<'_>,
        matcher: &Matcher,
        batch: &mut Batch,
    ) -> Result<u64, Dead> {
        let mut state = self.state.lock();
        if state.dead {
            return Err(Dead);
        }
        state.touched = true;
        if run.first_id.position().is_some() {
            state.durable_seq = state.durable_seq.max(run.last_seq());
        }
        let looked_up = state.refresh_matched(&self.name, matcher, batch);
        let nodes: &[Arc<PatternNode>] = looked_up.as_deref().unwrap_or(&state.matched);
        let mut fan_out = FanOut::new(run, publisher, Some(wanted), batch);
        fan_out.local(state.subscribers.as_deref(), nodes);
        Ok(fan_out.receivers)
    }

    /// Queues a run to a member of one group, here or else on another server. Returns whether the group has one.
    pub(crate) fn redeliver(
        &self,
        run: &Run<'_>,
        group: &str,
        matcher: &Matcher,
        batch: &mut Batch,
    ) -> Result<bool, Dead> {
        let wanted = Wanted { plain: false, groups: &[group] };
        if self.deliver(run, &Publisher::named(run.from, Reach::Server), wanted, matcher, batch)? > 0 {
            return Ok(true);
        }

        let (state, nodes) = (self.state.lock(), matcher.matching(&self.name).nodes);
        let exact = state.remote.iter().flat_map(|shares| shares.iter());
        let wild: SmallVec<[_; 4]> = nodes.iter().map(|node| node.remote.read()).collect();
        let shares = exact.chain(wild.iter().flat_map(|shares| shares.iter()));
        Ok(remote::send_to_group(run, shares, group, batch))
    }

    /// Replaces the list of subscribers on other servers.
    pub fn set_remote(&self, shares: RemoteShares) {
        self.state.lock().remote = (!shares.is_empty()).then(|| Box::new(shares));
        self.groups_at.store(UNKNOWN, Ordering::Relaxed);
    }

    /// How many clients here are subscribed to exactly this channel.
    pub fn share(&self) -> Share {
        self.state.lock().subscribers.as_deref().map(Subscribers::share).unwrap_or_default()
    }

    /// Adds a subscriber.
    pub fn subscribe(&self, client: &Arc<Client>, subscription: &Subscription) -> Result<(), Dead> {
        let mut state = self.state.lock();
        if state.dead {
            return Err(Dead);
        }
        state.subscribers.get_or_insert_default().add(client, subscription);
        if subscription.shortens_runs() {
            self.groups_at.store(UNKNOWN, Ordering::Relaxed);
        }
        Ok(())
    }

    /// Makes publishes match a consumer group.
    pub fn attach(&self, group: &Arc<ConsumerGroup>) -> Result<(), Dead> {
        let mut state = self.state.lock();
        if state.dead {
            return Err(Dead);
        }
        state.subscribers.get_or_insert_default().attach(group);
        self.groups_at.store(UNKNOWN, Ordering::Relaxed);
        Ok(())
    }

    /// Removes a consumer group.
    pub fn detach(&self, group: &ConsumerGroup) {
        let mut state = self.state.lock();
        if let Some(subscribers) = &mut state.subscribers {
            subscribers.detach(group);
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
        let transient =
            state.seq == self.base && self.earlier == 0 && state.durable_seq == 0 || is_inbox(&self.name);
        if transient && state.is_idle() {
            last_seq.fetch_max(state.seq, Ordering::AcqRel);
            state.dead = true;
            self.is_removed.store(true, Ordering::Relaxed);
        }
        state.dead
    }

    /// Applies the channel's settings.
    pub(crate) fn configure(&self, is_permanent: bool, is_durable: bool) -> Result<(), Dead> {
        let mut state = self.state.lock();
        if state.dead {
            return Err(Dead);
        }
        state.is_permanent = is_permanent;
        self.is_durable.store(is_durable, Ordering::Relaxed);
        Ok(())
    }

    /// Lowers the version of the metadata that its messages follow. A new channel has none.
    pub(crate) fn limit_epoch(&self, epoch: i64) {
        let mut state = self.state.lock();
        state.epoch = state.epoch.min(epoch);
    }

    /// Applies the deletion with this version, unless the channel is newer: drops the history, and removes the channel from
    /// use if it has no subscribers. Returns the bytes freed. `last_seq` is as for [`Channel::retire`].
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
            state.dead = true;
            self.is_removed.store(true, Ordering::Relaxed);
        }
        state.unsaved_place = 0;
        state.forget()
    }

    /// Messages published since it was created.
    pub fn messages(&self) -> u64 {
        let state = self.state.lock();
        self.earlier + state.seq - self.base + state.committed
    }

    /// The number of its last message.
    pub fn last_seq(&self) -> u64 {
        self.state.lock().seq
    }

    /// Whether a publisher has to look again: it is durable, or was removed.
    #[inline]
    pub fn is_special(&self) -> bool {
        self.is_durable.load(Ordering::Relaxed) || self.is_removed.load(Ordering::Relaxed)
    }

    /// Whether its messages are committed to disk before they are delivered.
    #[inline]
    pub fn is_durable(&self) -> bool {
        self.is_durable.load(Ordering::Relaxed)
    }

    /// The clients that are subscribed to exactly this channel, at most so many.
    pub fn clients(&self, most: usize) -> Vec<Arc<Client>> {
        let state = self.state.lock();
        state.subscribers.iter().flat_map(|all| all.everyone()).take(most).cloned().collect()
    }

    /// How many clients are subscribed to exactly this channel.
    pub fn subscriber_count(&self) -> usize {
        self.state.lock().subscribers.as_deref().map_or(0, Subscribers::len)
    }

    /// Copies the last messages since some point, at most `limit`. Replies are built from the copy, without the
    /// lock.
    pub fn past(&self, since: Since, limit: usize, history: &History) -> Past {
        let state = self.state.lock();
        state.remembered.read(&history.log.lock(), since, limit, state.seq, history.keep)
    }

    /// The log may drop what it has of this channel, or all of it is to be saved. Keeps what is still wanted, or lists
    /// the channel where that begins. Returns by how many bytes the channel's own past grew, if it did.
    pub fn leave_log(self: &Arc<Self>, history: &History, is_saving: bool) -> Option<isize> {
        let mut state = self.state.lock();
        let State { seq, is_permanent, dead, ref mut remembered, .. } = *state;
        let mut log = history.log.lock();
        let (new, from) = (remembered.only_in_log(seq), remembered.wanted_from());
        let is_wanted_later = !is_saving && new > 0 && !dead;
        if is_wanted_later && !log.is_oldest(from) {
            log.looked_at(0);
            log.list(self.clone(), from);
            return None;
        }
        if is_wanted_later && log.is_short() && !is_permanent && new > FEW {
            // It is busy, and somebody else's channel may be quiet.
            log.looked_at(0);
            let end = log.end();
            log.list(self.clone(), end);
            return None;
        }
        remembered.is_listed = false;
        if new == 0 || dead {
            log.looked_at(0);
            return None;
        }
        let before = remembered.memory();
        let bytes = remembered.keep(&log, seq, history.keep);
        log.looked_at(bytes);
        Some(remembered.memory() as isize - before as isize)
    }

    /// What is to be saved, after [`History::next_changed`].
    pub fn unsaved(&self) -> Unsaved {
        let state = self.state.lock();
        Unsaved {
            last_seq: state.seq,
            messages: self.earlier + state.seq - self.base + state.committed,
            epoch: state.epoch,
            new: state.remembered.unsaved(),
            dropped_until: if state.dead {
                Some(state.unsaved_place).filter(|place| *place > 0)
            } else {
                state.remembered.dropped_until()
            },
            is_gone: state.dead,
        }
    }

    /// Whether it has messages that are not in the log.
    pub fn has_past(&self) -> bool {
        self.state.lock().remembered.memory() > 0
    }

    /// The disk has its messages up to this number. Returns by how many bytes its own past grew.
    pub fn saved(&self, seq: u64) -> isize {
        let mut state = self.state.lock();
        let before = state.remembered.memory();
        state.remembered.saved(seq);
        if seq == state.seq {
            state.unsaved_place = 0;
        }
        state.remembered.memory() as isize - before as isize
    }

    /// Whether it may be removed: it is not permanent and has no subscribers.
    pub fn is_idle(&self) -> bool {
        let state = self.state.lock();
        !state.dead && state.is_idle()
    }

    /// Removes the channel from use if it is idle and nothing has happened to it since the last call, or in any case
    /// if `must_go`. Returns the bytes freed. `last_seq` gets its last number before anybody can see that it is gone.
    pub fn retire(&self, must_go: bool, last_seq: &AtomicU64) -> Option<usize> {
        let mut state = self.state.lock();
        if !state.is_idle() || std::mem::take(&mut state.touched) && !must_go {
            return None;
        }
        last_seq.fetch_max(state.seq, Ordering::AcqRel);
        state.dead = true;
        self.is_removed.store(true, Ordering::Relaxed);
        (state.matched, state.matched_at) = Default::default();
        Some(state.forget())
    }

    /// Drops the messages that are not in the log, if they take more than so many bytes. Those of a channel that
    /// somebody created are dropped only if any may go. Returns the bytes freed.
    pub fn forget_past(&self, more_than: usize) -> Option<usize> {
        let mut state = self.state.lock();
        let freed = state.remembered.memory();
        if more_than > 0 && (freed <= more_than || state.is_permanent) {
            return None;
        }
        state.remembered.forget_past();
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
        batch: &mut Batch,
    ) -> Option<Vec<Arc<PatternNode>>> {
        if self.matched_at == Some(matcher.version()) {
            return None;
        }
        let Matches { version, nodes, compared } = matcher.matching(name);
        batch.worked(COMPARED * compared);
        if nodes.len() > MAX_MATCHED {
            (self.matched_at, self.matched) = (None, Box::default());
            return Some(nodes);
        }
        (self.matched_at, self.matched) = (Some(version), nodes.into_boxed_slice());
        None
    }

    /// Forgets all messages. Returns the bytes freed.
    fn forget(&mut self) -> usize {
        let freed = self.remembered.memory();
        self.remembered.forget(self.seq);
        freed
    }
}
