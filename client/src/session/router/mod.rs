//! Routes incoming messages to subscriptions, detects gaps, and tracks where to resume after a
//! reconnect.
//!
//! The hub sends one copy of a message per connection, however many patterns match, so the router
//! fans it out locally. The matching subscriptions are cached per channel.
//!
//! After a reconnect, the hub replays the messages that the client missed. The replay may overlap
//! messages that were already delivered. To discard these duplicates, each subscription tracks
//! sequence numbers per channel and *origin* (the server process or database that assigned them).
//!
//! A subscription that was created with `since` also has an *initial replay* of history before it
//! becomes live. Messages that a subscription has missed in any other way are fetched by its
//! [`Backfill`].

mod recovery;
#[cfg(test)]
mod recovery_tests;

use crate::client::consumer::GroupMembership;
use crate::client::since::Since;
use crate::events::{Delivery, Gap};
use crate::queue::QueueSender;
use crate::session::backfill::Backfill;
use crate::session::gaps::{SeqStatus, SeqTracker, is_system_event};
use hubbub_shared::ProtocolError;
use hubbub_shared::message::cursor::Cursor;
use hubbub_shared::message::id::MessageId;
use hubbub_shared::names::{Pattern, is_inbox};
use hubbub_shared::protocol::event::Message;
use std::collections::{BTreeMap, HashMap, VecDeque};
use std::sync::Arc;

/// Capacity of the channel cache, equal to the hub's default channel limit. When it is full, the
/// cache is cleared and gap detection restarts with each channel's next message.
const MAX_CHANNELS: usize = 1 << 20;
/// The maximum number of sequence counters. There is one counter per subscription, channel and
/// origin. Every server restart creates a new origin, so stale counters accumulate. At the limit,
/// only the latest origin of each channel is retained.
const MAX_COUNTERS: usize = 2 * MAX_CHANNELS;
/// The maximum number of consecutive gap reports in a full queue. Further gaps are merged into the
/// last one.
const MAX_GAPS: usize = 64;

/// Identifies a subscription within one client.
pub(crate) type SubscriptionId = u64;

/// The arguments for restoring a subscription: its ID, patterns, group membership and resume point.
type RestoreArgs<'a> = (
    SubscriptionId,
    &'a [Pattern],
    Option<&'a GroupMembership>,
    Option<Since>,
);

#[derive(Debug, Default)]
pub(crate) struct Router {
    subscriptions: HashMap<SubscriptionId, SubscriptionState>,
    channels: HashMap<Box<str>, ChannelRoute>,
    /// An upper bound on the number of sequence counters. It grows with each new counter, and is
    /// corrected only by `prune_counters`.
    counter_estimate: usize,
    max_counters: usize,
    /// Disabled when the client does not receive its own messages, because they would appear as
    /// gaps.
    detect_gaps: bool,
    /// Whether missed messages are fetched from the history.
    may_backfill: bool,
    /// Members of consumer groups have no backfill, because other members may have received what
    /// they have not.
    backfills: BTreeMap<SubscriptionId, Backfill>,
    /// Subscriptions whose initial replay is in progress.
    replaying: Vec<SubscriptionId>,
    /// The subscription that most recently received a message of its initial replay.
    replay_started: Option<SubscriptionId>,
    /// The cursor shared by all live subscriptions.
    live_cursor: Option<Cursor>,
    /// The value of `live_cursor` when the connection was lost. Live subscriptions resume from
    /// here.
    resume_cursor: Option<Cursor>,
    /// Whether subscriptions are still being restored after a disconnect.
    is_restoring: bool,
    /// The total number of replayed messages received.
    replayed_count: u64,
    /// The full queues of lossless subscriptions. The connection stops reading until they have
    /// drained.
    full_queues: Vec<Arc<QueueSender<Delivery>>>,
}

#[derive(Debug)]
struct SubscriptionState {
    patterns: Vec<Pattern>,
    membership: Option<GroupMembership>,
    outlet: Outlet,
    stage: SubscriptionStage,
    /// The subscription receives only messages after this cursor.
    start: Option<Cursor>,
}

/// The producer's end of a subscription's stream.
#[derive(Debug, Clone)]
struct Outlet {
    queue: Arc<QueueSender<Delivery>>,
    /// Whether a full queue pauses reading from the hub instead of dropping messages.
    is_lossless: bool,
}

#[derive(Debug, PartialEq)]
enum SubscriptionStage {
    /// Not yet confirmed by the hub. Messages are ignored in this stage. They may have been sent
    /// for an earlier subscription, and would then give gap detection the wrong starting point.
    Unconfirmed,
    /// Receiving history. After a reconnect, the replay resumes from this point.
    Replaying(Since),
    Live,
}

impl SubscriptionState {
    fn has_pattern(&self, pattern: &str) -> bool {
        self.patterns.iter().any(|own| own.as_str() == pattern)
    }

    fn is_job_consumer(&self) -> bool {
        matches!(&self.membership, Some(membership) if membership.config.is_some())
    }
}

/// The cached subscriptions that match one channel.
#[derive(Debug, Default)]
struct ChannelRoute {
    targets: Vec<SubscriptionEntry>,
}

/// A subscription's entry in a [`ChannelRoute`].
#[derive(Debug)]
struct SubscriptionEntry {
    id: SubscriptionId,
    outlet: Outlet,
    /// `None` for consumer group members, which receive only some of the messages.
    tracker: Option<SeqTracker>,
    start: Option<Cursor>,
    is_replaying: bool,
}

impl Router {
    pub(crate) fn new(detect_gaps: bool) -> Self {
        Router {
            max_counters: MAX_COUNTERS,
            detect_gaps,
            may_backfill: detect_gaps,
            ..Router::default()
        }
    }

    /// Adds a subscription. If `since` is `None`, the subscription receives nothing until it is
    /// confirmed. Otherwise, no other subscription may use any of its patterns.
    pub(crate) fn add(
        &mut self,
        id: SubscriptionId,
        patterns: Vec<Pattern>,
        membership: Option<GroupMembership>,
        since: Option<Since>,
        queue: Arc<QueueSender<Delivery>>,
    ) {
        let stage = since.map_or(SubscriptionStage::Unconfirmed, SubscriptionStage::Replaying);
        let sub = SubscriptionState {
            patterns,
            membership,
            outlet: Outlet {
                queue,
                is_lossless: since.is_some(),
            },
            stage,
            start: None,
        };
        if let Some(since) = since {
            if self.may_backfill {
                self.backfills.insert(id, Backfill::new(since));
            }
            self.replaying.push(id);
            for_each_matching(&mut self.channels, &sub.patterns, |channel| {
                channel.add(id, &sub)
            });
        }
        self.subscriptions.insert(id, sub);
    }

    /// Marks a subscription as confirmed by the hub, initially or after a reconnect. Subsequent
    /// messages come after `start`.
    pub(crate) fn confirm(&mut self, id: SubscriptionId, start: Option<Cursor>) {
        let Some(sub) = self.subscriptions.get_mut(&id) else {
            return;
        };
        if sub.stage == SubscriptionStage::Unconfirmed {
            sub.start = start;
            if let Some(start) = start
                && self.may_backfill
                && sub.membership.is_none()
            {
                self.backfills.insert(id, Backfill::new(start.into()));
            }
        }
        if let Some((backfill, start)) = self.backfills.get_mut(&id).zip(start) {
            backfill.advance(start.id);
        }
        sub.stage = SubscriptionStage::Live;
        self.replaying.retain(|other| *other != id);
        if let Some(membership) = &mut sub.membership
            && let Some(config) = &mut membership.config
        {
            // The group now exists. If it is deleted during an outage, recreating it from the same
            // start would repeat jobs that were already acknowledged.
            config.since = None;
        }
        if let Some(start) = start {
            // Use the position from the hub's reply, even if it is behind the current one. The
            // position (in the commit order of durable messages) applies to the whole connection,
            // so it must move back if this subscription has not received all durable messages yet.
            self.live_cursor = Some(Cursor {
                id: Cursor::advance(self.live_cursor, start.id).id,
                ..start
            });
        }
        // Channels that are not cached pick up this subscription when their next message arrives.
        for_each_matching(&mut self.channels, &sub.patterns, |channel| {
            channel.add(id, sub)
        });
    }

    /// Removes a subscription and returns any of its patterns that are now unused.
    pub(crate) fn remove(
        &mut self,
        id: SubscriptionId,
        error: Option<&ProtocolError>,
    ) -> Vec<Pattern> {
        self.end_backfill(id);
        let Some(sub) = self.subscriptions.remove(&id) else {
            return Vec::new();
        };
        sub.outlet.queue.end(error);
        self.replaying.retain(|other| *other != id);
        for_each_matching(&mut self.channels, &sub.patterns, |channel| {
            channel.targets.retain(|target| target.id != id)
        });
        if sub.patterns.iter().any(Pattern::has_wildcards) {
            self.channels
                .retain(|_, channel| !channel.targets.is_empty());
        } else {
            for pattern in &sub.patterns {
                if self
                    .channels
                    .get(pattern.as_str())
                    .is_some_and(|channel| channel.targets.is_empty())
                {
                    self.channels.remove(pattern.as_str());
                }
            }
        }
        sub.patterns
            .into_iter()
            .filter(|p| self.existing_membership(p).is_none())
            .collect()
    }

    /// Removes a revoked pattern from all subscriptions, and returns any other patterns that are
    /// now unused.
    ///
    /// A subscription ends when it loses its last pattern. A lossless subscription ends as soon as
    /// it loses any pattern, because its consumer has a single cursor. Messages for the remaining
    /// patterns would advance that cursor past the messages missed on the revoked pattern.
    pub(crate) fn revoke(&mut self, pattern: &str, error: &ProtocolError) -> Vec<Pattern> {
        let mut unused = Vec::new();
        let affected = self
            .subscriptions
            .iter()
            .filter(|(_, sub)| sub.has_pattern(pattern));
        for id in affected.map(|(id, _)| *id).collect::<Vec<_>>() {
            let Some(sub) = self.subscriptions.get_mut(&id) else {
                continue;
            };
            sub.patterns.retain(|own| own.as_str() != pattern);
            if sub.patterns.is_empty() || sub.outlet.is_lossless {
                unused.extend(self.remove(id, Some(error)));
            }
        }
        if let Ok(pattern) = Pattern::parse(pattern) {
            // Invalidate the cache entries of the matching channels.
            self.evict_channels(|name| pattern.matches(name));
        }
        unused
    }

    /// Returns the group membership of the existing subscription to `pattern`, or `None` if there
    /// is no such subscription.
    pub(crate) fn existing_membership(
        &self,
        pattern: &Pattern,
    ) -> Option<Option<&GroupMembership>> {
        let mut subs = self.subscriptions.values();
        subs.find(|sub| sub.patterns.contains(pattern))
            .map(|sub| sub.membership.as_ref())
    }

    /// Returns the arguments for restoring every subscription on a new connection.
    ///
    /// Subscriptions that are still in their initial replay come last. The messages of an initial
    /// replay are delivered only to its own subscription. If that replay ran first, the other
    /// subscriptions would never receive the messages that they missed during the outage.
    pub(crate) fn restore_args(&self) -> Vec<RestoreArgs<'_>> {
        let mut args = Vec::new();
        for (id, sub) in &self.subscriptions {
            let since = match sub.stage {
                SubscriptionStage::Unconfirmed => None,
                SubscriptionStage::Replaying(since) => Some(since),
                SubscriptionStage::Live => self.resume_cursor.map(Since::from),
            };
            args.push((*id, sub.patterns.as_slice(), sub.membership.as_ref(), since));
        }
        args.sort_by_key(|(id, ..)| (self.replaying.contains(id), *id));
        args
    }

    /// Delivers a message other than a job to the matching subscriptions. Returns the preceding gap,
    /// if any.
    pub(crate) fn route_message(&mut self, message: Message) -> Option<Gap> {
        if self.counter_estimate >= self.max_counters {
            self.prune_counters();
        }
        let replay_target = if self.replaying.is_empty() {
            None
        } else {
            self.advance_replay(&message)
        };
        if let Some(id) = message.id
            && replay_target.is_none()
        {
            self.live_cursor = Some(Cursor::advance(self.live_cursor, id));
        }
        self.replayed_count += u64::from(replay_target.is_some() || self.is_restoring);

        let channel = match self.channels.get_mut(message.channel.as_str()) {
            Some(channel) => channel,
            None => {
                // Without a match, the message was in flight when its subscription ended, or the
                // subscription is unconfirmed.
                if !self.cache_channel(&message.channel) {
                    return None;
                }
                self.channels.get_mut(message.channel.as_str())?
            }
        };
        let mut first_gap = None;
        let mut last = None;
        for target in &mut channel.targets {
            let is_recipient = match replay_target {
                // The hub switches to live delivery before it confirms the replay, so this may be
                // the only copy of a live message.
                Some(id) => target.id == id || target.is_waiting_for(&message),
                None if target.is_replaying => false,
                None if self.is_restoring => {
                    target.accepts_replayed(&message, self.resume_cursor, &self.subscriptions)
                }
                None => true,
            };
            if !is_recipient {
                continue;
            }
            if let Some(tracker) = &mut target.tracker {
                let backfill = self.backfills.get_mut(&target.id);
                let origins_before = tracker.len();
                let status = tracker.record(&message, backfill.is_some());
                self.counter_estimate += tracker.len() - origins_before;
                match (status, backfill) {
                    (SeqStatus::Duplicate, _) => continue,
                    (SeqStatus::Hole, Some(backfill)) => {
                        backfill.add_hole(&message.channel);
                        // A round has to wait for the end of a replay, which may be long.
                        if !target.is_replaying {
                            backfill.start_holding();
                        }
                    }
                    (SeqStatus::Gap(missed), backfill)
                        if self.detect_gaps && !is_inbox(&message.channel) =>
                    {
                        let gap = gap_before(&message, missed);
                        let delivery = Delivery::Gap(gap.clone());
                        let outlet = &target.outlet;
                        outlet.push_or_hold(message.id, delivery, backfill, &mut self.full_queues);
                        first_gap.get_or_insert(gap);
                    }
                    _ => {}
                }
            }
            // Deliver to the previous recipient and defer this one. The last recipient can then
            // take the message without a clone.
            let target: &SubscriptionEntry = target;
            if let Some(previous) = last.replace(target) {
                previous.deliver(message.clone(), &mut self.backfills, &mut self.full_queues);
            }
        }
        if let Some(target) = last {
            target.deliver(message, &mut self.backfills, &mut self.full_queues);
        }
        first_gap
    }

    /// Adds a channel to the cache. Returns `false` if no subscription matches it.
    fn cache_channel(&mut self, name: &str) -> bool {
        if self.channels.contains_key(name) {
            return true;
        }
        let mut channel = ChannelRoute::default();
        for (id, sub) in &self.subscriptions {
            if sub.stage != SubscriptionStage::Unconfirmed
                && sub.patterns.iter().any(|pattern| pattern.matches(name))
            {
                channel.add(*id, sub);
            }
        }
        if channel.targets.is_empty() {
            return false;
        }

        if self.channels.len() >= MAX_CHANNELS {
            self.evict_channels(|_| true);
        }
        self.channels.insert(name.into(), channel);
        true
    }

    /// Removes channels from the cache, and with them the record of their received messages.
    fn evict_channels(&mut self, is_evicted: impl Fn(&str) -> bool) {
        for (_, channel) in self.channels.extract_if(|name, _| is_evicted(name)) {
            for target in channel.targets {
                if let Some(backfill) = self.backfills.get_mut(&target.id) {
                    backfill.skip_to_latest();
                }
            }
        }
    }

    /// Returns the subscription whose initial replay `message` belongs to, if any, and advances its
    /// resume point.
    ///
    /// The message's pattern identifies the subscription, because no other subscription shares its
    /// patterns.
    fn advance_replay(&mut self, message: &Message) -> Option<SubscriptionId> {
        let pattern = matched_pattern(message);
        for id in &self.replaying {
            let sub = match self.subscriptions.get_mut(id) {
                Some(sub) if sub.has_pattern(pattern) => sub,
                _ => continue,
            };
            if let (SubscriptionStage::Replaying(since), Some(id)) = (&mut sub.stage, message.id) {
                *since = since.advance(id);
            }
            self.replay_started = Some(*id);
            return Some(*id);
        }
        None
    }

    /// Returns the subscription that has received a message of its initial replay since the
    /// previous call, if any.
    pub(crate) fn take_replay_started(&mut self) -> Option<SubscriptionId> {
        self.replay_started.take()
    }

    /// Returns the total number of replayed messages, as a measure of progress.
    pub(crate) fn replayed_count(&self) -> u64 {
        self.replayed_count
    }

    /// Takes the full queues. The connection must wait for them to drain before it reads again.
    pub(crate) fn take_full_queues(&mut self) -> Vec<Arc<QueueSender<Delivery>>> {
        std::mem::take(&mut self.full_queues)
    }

    /// Delivers a job. If its subscription's queue is full, the hub redelivers it. If its
    /// subscription has ended, returns the delivery ID with which to release it.
    pub(crate) fn deliver_job(&self, message: Message) -> Option<String> {
        let accepts = |sub: &&SubscriptionState| {
            sub.is_job_consumer() && sub.has_pattern(matched_pattern(&message))
        };
        let Some(sub) = self.subscriptions.values().find(accepts) else {
            return message.delivery;
        };
        let _ = sub.outlet.queue.push(Delivery::Message(message));
        None
    }

    /// Recounts the sequence counters. If they exceed half of the limit, retains only the latest
    /// origin of each channel. This runs rarely, so the cost per message is negligible.
    fn prune_counters(&mut self) {
        let count = |channels: &HashMap<_, ChannelRoute>| {
            let targets = channels.values().flat_map(|channel| &channel.targets);
            targets
                .filter_map(|target| target.tracker.as_ref())
                .map(SeqTracker::len)
                .sum()
        };
        self.counter_estimate = count(&self.channels);
        if self.counter_estimate > self.max_counters / 2 {
            let targets = self
                .channels
                .values_mut()
                .flat_map(|channel| &mut channel.targets);
            targets
                .filter_map(|target| target.tracker.as_mut())
                .for_each(SeqTracker::retain_latest);
            self.counter_estimate = count(&self.channels);
        }
    }

    /// Saves the resume cursor after a disconnect. If `notify` is set, queues
    /// [`Delivery::Disconnected`] for every subscription.
    pub(crate) fn on_disconnected(&mut self, notify: bool) {
        // If the previous restore was interrupted, some subscriptions still need the old cursor.
        if !std::mem::replace(&mut self.is_restoring, true) {
            self.resume_cursor = self.live_cursor;
        }
        self.interrupt_backfills();
        if notify {
            self.notify_all(/* connected */ false);
        }
    }

    /// Finishes the restore and queues [`Delivery::Reconnected`] for every subscription.
    pub(crate) fn on_restored(&mut self) {
        self.is_restoring = false;
        self.notify_all(/* connected */ true);
    }

    fn notify_all(&mut self, connected: bool) {
        for (id, sub) in &self.subscriptions {
            let delivery = if connected {
                Delivery::Reconnected
            } else {
                Delivery::Disconnected
            };
            let backfill = self.backfills.get_mut(id);
            sub.outlet
                .push_or_hold(None, delivery, backfill, &mut self.full_queues);
        }
    }

    /// Ends every subscription.
    pub(crate) fn end(&mut self, error: Option<&ProtocolError>) {
        for id in Vec::from_iter(self.backfills.keys().copied()) {
            self.end_backfill(id);
        }
        for (_, sub) in self.subscriptions.drain() {
            sub.outlet.queue.end(error);
        }
        self.channels.clear();
        self.replaying.clear();
    }
}

impl ChannelRoute {
    /// Adds a subscription, or updates its replay state if it is already present.
    fn add(&mut self, id: SubscriptionId, sub: &SubscriptionState) {
        if sub.is_job_consumer() {
            return;
        }
        let is_replaying = matches!(sub.stage, SubscriptionStage::Replaying(_));
        match self.targets.iter_mut().find(|target| target.id == id) {
            Some(target) => target.is_replaying = is_replaying,
            None => self.targets.push(SubscriptionEntry {
                id,
                outlet: sub.outlet.clone(),
                tracker: sub.membership.is_none().then(SeqTracker::default),
                start: sub.start,
                is_replaying,
            }),
        }
    }
}

impl SubscriptionEntry {
    /// Passes a new message to the subscription.
    fn deliver(
        &self,
        message: Message,
        backfills: &mut BTreeMap<SubscriptionId, Backfill>,
        full_queues: &mut Vec<Arc<QueueSender<Delivery>>>,
    ) {
        let id = message.id;
        let mut backfill = backfills.get_mut(&self.id);
        if let (Some(backfill), Some(id)) = (&mut backfill, id) {
            backfill.advance(id);
        }
        self.outlet
            .push_or_hold(id, Delivery::Message(message), backfill, full_queues);
    }

    /// Returns `true` if the subscription is live, and `message` is the next one that it should
    /// receive from the message's origin.
    fn is_waiting_for(&self, message: &Message) -> bool {
        let tracker = match &self.tracker {
            Some(tracker) if !self.is_replaying => tracker,
            _ => return false,
        };
        match tracker.last_seq(&message.origin) {
            Some(last) => message.seq.distance_from(last) == 1,
            None => (self.start.zip(message.id)).is_some_and(|(start, id)| start.precedes(id)),
        }
    }

    /// Returns `true` if a message that arrives during a restore should be delivered to this
    /// subscription.
    ///
    /// The hub replays messages to the connection, not to one subscription. The replay may
    /// therefore include messages from before this subscription started, or messages that other
    /// members of its group have already received.
    fn accepts_replayed(
        &self,
        message: &Message,
        resume_cursor: Option<Cursor>,
        subscriptions: &HashMap<SubscriptionId, SubscriptionState>,
    ) -> bool {
        // Sequence numbers cannot deduplicate system events, so skip those up to the resume cursor.
        let resumed = resume_cursor.filter(|_| is_system_event(message));
        let mut lower_bounds = self.start.into_iter().chain(resumed);
        match self.tracker {
            Some(_) => message
                .id
                .is_none_or(|id| lower_bounds.all(|start| start.precedes(id))),
            None => subscriptions
                .get(&self.id)
                .is_some_and(|sub| sub.has_pattern(matched_pattern(message))),
        }
    }
}

/// Returns the pattern that the message matched.
fn matched_pattern(message: &Message) -> &str {
    message.via.as_deref().unwrap_or(&message.channel)
}

/// Calls `f` for every cached channel that matches one of `patterns`.
fn for_each_matching(
    channels: &mut HashMap<Box<str>, ChannelRoute>,
    patterns: &[Pattern],
    mut f: impl FnMut(&mut ChannelRoute),
) {
    for pattern in patterns {
        if pattern.has_wildcards() {
            for (name, channel) in channels.iter_mut() {
                if pattern.matches(name) {
                    f(channel);
                }
            }
        } else if let Some(channel) = channels.get_mut(pattern.as_str()) {
            f(channel);
        }
    }
}

fn gap_before(message: &Message, missed: u64) -> Gap {
    Gap {
        channel: message.channel.clone(),
        origin: message.origin.clone(),
        missed,
    }
}

impl Outlet {
    /// Queues an item. Adds the queue to `full_queues` if it needs backpressure.
    fn push(&self, delivery: Delivery, full_queues: &mut Vec<Arc<QueueSender<Delivery>>>) {
        let queue = &self.queue;
        match delivery {
            Delivery::Message(_) if self.is_lossless => {
                let is_full = queue.force_push(delivery);
                if is_full && !full_queues.iter().any(|full| Arc::ptr_eq(full, queue)) {
                    full_queues.push(queue.clone());
                }
            }
            Delivery::Message(_) => {
                if let Err(Delivery::Message(message)) = queue.push(delivery) {
                    push_gap(queue, gap_before(&message, 1));
                }
            }
            Delivery::Gap(gap) => push_gap(queue, gap),
            Delivery::Disconnected | Delivery::Reconnected => {
                let connected = matches!(delivery, Delivery::Reconnected);
                queue.edit_markers(|items| push_connection_state(items, connected));
            }
        }
    }

    /// Queues an item, unless `backfill` is holding live items back. See [`Backfill::hold`] for
    /// `place`.
    fn push_or_hold(
        &self,
        place: Option<MessageId>,
        delivery: Delivery,
        backfill: Option<&mut Backfill>,
        full_queues: &mut Vec<Arc<QueueSender<Delivery>>>,
    ) {
        let Some(backfill) = backfill.filter(|backfill| backfill.is_holding()) else {
            return self.push(delivery, full_queues);
        };
        backfill.hold(place, delivery);
        if backfill.is_full() {
            for delivery in backfill.take_all() {
                self.push(delivery, full_queues);
            }
        }
    }
}

/// Appends a gap to a queue, regardless of capacity. If possible, merges it into one of the gaps at
/// the end of the queue.
fn push_gap(queue: &QueueSender<Delivery>, gap: Gap) {
    queue.edit_markers(|items| {
        let mut gaps = 0;
        for item in items.iter_mut().rev().take(MAX_GAPS) {
            match item {
                Delivery::Gap(existing)
                    if existing.channel == gap.channel && existing.origin == gap.origin =>
                {
                    existing.missed += gap.missed;
                    return;
                }
                Delivery::Gap(_) => gaps += 1,
                _ => break,
            }
        }
        match items.back_mut() {
            Some(Delivery::Gap(existing)) if gaps == MAX_GAPS => {
                let missed = existing.missed + gap.missed;
                *existing = Gap {
                    channel: ">".into(),
                    origin: String::new(),
                    missed,
                };
            }
            _ => items.push_back(Delivery::Gap(gap)),
        }
    });
}

/// Appends a connection state change. If the consumer has not read the previous disconnect yet, the
/// two outages are merged, so that outage reports do not accumulate in the queue of a stalled
/// consumer.
fn push_connection_state(items: &mut VecDeque<Delivery>, connected: bool) {
    let mut tail = items.iter().rev();
    match (connected, tail.next(), tail.next()) {
        (false, Some(Delivery::Disconnected), _) => {}
        (false, Some(Delivery::Reconnected), Some(Delivery::Disconnected)) => {
            items.pop_back();
        }
        (false, ..) => items.push_back(Delivery::Disconnected),
        (true, ..) => items.push_back(Delivery::Reconnected),
    }
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used)]
    use super::*;
    use crate::client::consumer::ConsumerConfig;
    use crate::queue::{QueueReceiver, queue};
    use futures::{FutureExt, StreamExt};
    use hubbub_shared::message::TRANSIENT_SEQ;
    use hubbub_shared::message::id::Hlc;

    fn message(channel: &str, origin: &str, seq: u64) -> Message {
        let json = format!(
            "{{\"channel\":\"{channel}\",\"from\":\"bob\",\"seq\":{seq},\"origin\":\"{origin}\",\
             \"at\":\"now\",\"data\":1}}"
        );
        serde_json::from_str(&json).unwrap()
    }

    fn subscribe(
        router: &mut Router,
        id: SubscriptionId,
        patterns: &[&str],
        group: Option<&str>,
    ) -> QueueReceiver<Delivery> {
        let (sender, receiver) = queue(6, 1 << 20);
        let patterns: Vec<_> = patterns
            .iter()
            .map(|p| Pattern::parse(p).unwrap())
            .collect();
        let membership = group.map(|group| GroupMembership {
            group: group.to_owned(),
            config: None,
        });
        router.add(id, patterns, membership, None, sender);
        router.confirm(id, None);
        receiver
    }

    /// Drains the queued deliveries as strings such as `ops 3` (channel and sequence number),
    /// `gap ops 2` and `disconnected`.
    fn received(receiver: &mut QueueReceiver<Delivery>) -> Vec<String> {
        std::iter::from_fn(|| receiver.next().now_or_never().flatten())
            .map(|delivery| match delivery {
                Delivery::Message(m) => format!("{} {}", m.channel, m.seq),
                Delivery::Gap(g) => format!("gap {} {}", g.channel, g.missed),
                Delivery::Disconnected => "disconnected".into(),
                Delivery::Reconnected => "reconnected".into(),
            })
            .collect()
    }

    #[test]
    fn message_reaches_every_matching_subscription_once() {
        let mut router = Router::new(true);
        let mut exact = subscribe(&mut router, 1, &["ops.eu"], None);
        let mut wildcard = subscribe(&mut router, 2, &["ops.*", "ops.>"], None);
        let mut other = subscribe(&mut router, 3, &["deploys"], None);
        router.route_message(message("ops.eu", "a", 1));
        router.route_message(message("ops.us", "a", 1));
        assert_eq!(received(&mut exact), ["ops.eu 1"]);
        assert_eq!(received(&mut wildcard), ["ops.eu 1", "ops.us 1"]);
        assert!(received(&mut other).is_empty());
    }

    #[test]
    fn gaps_are_reported_and_duplicates_dropped() {
        let mut router = Router::new(true);
        let mut sub = subscribe(&mut router, 1, &[">"], None);
        assert_eq!(router.route_message(message("ops", "a", 5)), None);
        let gap = router.route_message(message("ops", "a", 8)).unwrap();
        assert_eq!(
            (gap.channel.as_str(), gap.origin.as_str(), gap.missed),
            ("ops", "a", 2)
        );
        router.route_message(message("ops", "a", 8));
        assert_eq!(received(&mut sub), ["ops 5", "gap ops 2", "ops 8"]);
    }

    #[test]
    fn reconnect_reports_gap_only_if_messages_were_missed() {
        let mut router = Router::new(true);
        let mut sub = subscribe(&mut router, 1, &["ops"], None);
        router.route_message(message("ops", "a", 1));
        router.on_disconnected(true);
        router.on_restored();
        router.route_message(message("ops", "a", 4));
        assert_eq!(
            received(&mut sub),
            ["ops 1", "disconnected", "reconnected", "gap ops 2", "ops 4"]
        );
        router.route_message(message("ops", "a-restarted", 1));
        assert_eq!(received(&mut sub), ["ops 1"]);
        for connected in [false, true, false, true, false] {
            if connected {
                router.on_restored()
            } else {
                router.on_disconnected(true)
            }
        }
        assert_eq!(
            received(&mut sub),
            ["disconnected"],
            "unread interruptions are merged"
        );
    }

    #[test]
    fn sequence_tracking_continues_on_another_server() {
        let mut router = Router::new(true);
        let mut one = subscribe(&mut router, 1, &["ops"], None);
        let mut two = subscribe(&mut router, 2, &[">"], None);
        for (origin, seq) in [("alpha", 1), ("beta", 7)] {
            router.route_message(message("ops", origin, seq));
        }
        assert_eq!((received(&mut one).len(), received(&mut two).len()), (2, 2));
        router.on_disconnected(true);
        router.on_restored();
        for (origin, seq) in [("beta", 7), ("beta", 8), ("alpha", 4)] {
            router.route_message(message("ops", origin, seq));
        }
        for sub in [&mut one, &mut two] {
            assert_eq!(
                received(sub),
                ["disconnected", "reconnected", "ops 8", "gap ops 2", "ops 4"]
            );
        }
    }

    #[test]
    fn stale_origins_are_pruned() {
        let mut router = Router::new(true);
        let mut sub = subscribe(&mut router, 1, &[">"], None);
        router.max_counters = 100;
        for incarnation in 0..50 {
            for channel in 0..10 {
                router.route_message(message(
                    &format!("c{channel}"),
                    &format!("alpha-{incarnation}"),
                    1,
                ));
            }
            let targets = router
                .channels
                .values()
                .flat_map(|channel| &channel.targets);
            let counters: usize = targets
                .map(|target| target.tracker.as_ref().unwrap().len())
                .sum();
            assert!(
                counters <= 100 && counters <= router.counter_estimate,
                "{counters} of {}",
                router.counter_estimate
            );
        }
        received(&mut sub);
        router.route_message(message("c3", "alpha-49", 3));
        assert_eq!(
            received(&mut sub),
            ["gap c3 1", "c3 3"],
            "live origins are still tracked"
        );
    }

    #[test]
    fn group_members_report_no_gaps() {
        let mut router = Router::new(true);
        let mut member = subscribe(&mut router, 1, &["jobs"], Some("workers"));
        assert_eq!(router.route_message(message("jobs", "a", 1)), None);
        assert_eq!(router.route_message(message("jobs", "a", 9)), None);
        assert_eq!(received(&mut member), ["jobs 1", "jobs 9"]);
        let mut ungrouped = subscribe(&mut router, 2, &["jobs"], None);
        router.route_message(message("jobs", "a", 20));
        router.route_message(message("jobs", "a", 22));
        assert_eq!(
            received(&mut ungrouped),
            ["jobs 20", "gap jobs 1", "jobs 22"]
        );
        assert_eq!(received(&mut member), ["jobs 20", "jobs 22"]);
    }

    #[test]
    fn job_is_routed_by_matched_pattern() {
        let mut router = Router::new(true);
        let mut add = |id, pattern: &str| {
            let (sender, receiver) = queue(6, 1 << 20);
            let membership = GroupMembership {
                group: format!("group-{id}"),
                config: Some(ConsumerConfig::default()),
            };
            router.add(
                id,
                vec![Pattern::parse(pattern).unwrap()],
                Some(membership),
                None,
                sender,
            );
            router.confirm(id, None);
            receiver
        };
        let mut wildcard = add(1, "jobs.*");
        let mut exact = add(2, "jobs.a");
        for (seq, via) in [
            (1, Some("jobs.*")),
            (2, None),
            (3, None),
            (4, Some("jobs.*")),
        ] {
            let via = via.map(str::to_owned);
            let delivery = Some(format!("{seq:08x}"));
            router.deliver_job(Message {
                via,
                delivery,
                ..message("jobs.a", "a", seq)
            });
        }
        assert_eq!(received(&mut wildcard), ["jobs.a 1", "jobs.a 4"]);
        assert_eq!(received(&mut exact), ["jobs.a 2", "jobs.a 3"]);
    }

    #[test]
    fn unconfirmed_subscription_ignores_messages() {
        let mut router = Router::new(true);
        drop(subscribe(&mut router, 1, &["ops"], None));
        router.route_message(message("ops", "a", 1));
        assert_eq!(router.remove(1, None), [Pattern::parse("ops").unwrap()]);
        assert!(router.channels.is_empty());
        let (sender, mut receiver) = queue(4, 1 << 20);
        router.add(2, vec![Pattern::parse("ops").unwrap()], None, None, sender);
        router.route_message(message("ops", "a", 2));
        router.confirm(2, None);
        router.route_message(message("ops", "a", 7));
        assert_eq!(received(&mut receiver), ["ops 7"]);
    }

    #[test]
    fn pattern_is_released_with_its_last_subscription() {
        let mut router = Router::new(true);
        let _first = subscribe(&mut router, 1, &["ops", "deploys"], None);
        let _second = subscribe(&mut router, 2, &["ops"], None);
        assert_eq!(router.remove(1, None), [Pattern::parse("deploys").unwrap()]);
        assert_eq!(router.remove(2, None), [Pattern::parse("ops").unwrap()]);
        assert!(router.remove(2, None).is_empty());
    }

    #[test]
    fn queue_overflow_is_reported_as_gap() {
        let mut router = Router::new(true);
        let mut sub = subscribe(&mut router, 1, &[">"], None);
        for seq in 1..=10 {
            router.route_message(message("ops", "a", seq));
        }
        assert_eq!(
            received(&mut sub),
            [
                "ops 1",
                "ops 2",
                "ops 3",
                "ops 4",
                "ops 5",
                "ops 6",
                "gap ops 4"
            ]
        );
        router.route_message(message("ops", "a", 11));
        assert_eq!(received(&mut sub), ["ops 11"]);
        for n in 0..500 {
            router.route_message(message(&format!("c{n}"), "a", 1));
        }
        let received = received(&mut sub);
        assert_eq!(received.len(), 6 + MAX_GAPS);
        assert_eq!(
            received.last().unwrap(),
            &format!("gap > {}", 494 - (MAX_GAPS - 1))
        );
    }

    #[test]
    fn gap_detection_is_disabled_without_echo() {
        let mut router = Router::new(false);
        let mut sub = subscribe(&mut router, 1, &["ops"], None);
        router.route_message(message("ops", "a", 1));
        assert_eq!(router.route_message(message("ops", "a", 3)), None);
        router.route_message(message("ops", "a", 3));
        assert_eq!(received(&mut sub), ["ops 1", "ops 3"]);
    }

    fn message_id(hlc: u64, server: u16) -> MessageId {
        let hlc = Hlc::new(hlc);
        MessageId { hlc, server }
    }

    /// Returns a message on `ops` that has an ID and matched `pattern`.
    fn message_with_id(hlc: u64, server: u16, pattern: &str, seq: u64) -> Message {
        let id = Some(message_id(hlc, server));
        let via = (pattern != "ops").then(|| pattern.to_owned());
        Message {
            id,
            via,
            ..message("ops", if server == 1 { "a" } else { "b" }, seq)
        }
    }

    #[test]
    fn subscription_resumes_from_cursor_after_reconnect() {
        let mut router = Router::new(true);
        let mut ops = subscribe(&mut router, 1, &["ops"], None);
        let since = |router: &Router| router.restore_args()[0].3.map(|since| since.to_string());
        assert_eq!(since(&router), None, "a hub without ids");
        let id = |hlc| message_id(hlc, 1);
        router.confirm(1, Some(id(10).into()));
        router.on_disconnected(true);
        assert_eq!(since(&router), Some(id(10).to_string()));
        router.on_restored();
        router.route_message(message_with_id(20, 1, "ops", 1));
        router.route_message(message_with_id(15, 2, "ops", 7));
        router.on_disconnected(true);
        assert_eq!(since(&router), Some(id(20).to_string()));
        assert_eq!(
            received(&mut ops),
            [
                "disconnected",
                "reconnected",
                "ops 1",
                "ops 7",
                "disconnected"
            ]
        );
        // The replay overlaps, and the connection is lost again before the restore completes.
        for (hlc, server, seq) in [(15, 2, 7), (18, 2, 8), (21, 1, 2)] {
            router.route_message(message_with_id(hlc, server, "ops", seq));
        }
        router.on_disconnected(true);
        assert_eq!(since(&router), Some(id(20).to_string()));
        assert_eq!(received(&mut ops), ["ops 8", "ops 2", "disconnected"]);
    }

    #[test]
    fn replay_skips_messages_older_than_subscription() {
        let mut router = Router::new(true);
        let (sender, mut ops) = queue(6, 1 << 20);
        router.add(1, vec![Pattern::parse("ops").unwrap()], None, None, sender);
        router.confirm(1, Some(message_id(10, 1).into()));
        let mut jobs = subscribe(&mut router, 2, &["ops"], Some("workers"));
        router.on_disconnected(false);
        router.route_message(message_with_id(9, 2, ">", 1));
        router.route_message(message_with_id(11, 2, ">", 2));
        assert_eq!(received(&mut ops), ["ops 2"]);
        assert!(
            received(&mut jobs).is_empty(),
            "another member may have received it"
        );
    }

    #[test]
    fn only_system_events_are_deduplicated_by_resume_cursor() {
        let mut router = Router::new(true);
        let patterns = ["ops", "$sys.>", "$dm.a~1.*", "$account.a~1"];
        let mut sub = subscribe(&mut router, 1, &patterns, None);
        router.route_message(message_with_id(10, 1, "ops", 1));
        router.on_disconnected(false);

        // These come from a server whose clock is behind the cursor.
        for (channel, seq) in [
            ("$sys.clients", 1),
            ("$dm.a~1.b~2", 1),
            ("$dm.a~1.b~2", 1),
            ("$account.a~1", TRANSIENT_SEQ.get()),
            ("$account.a~1", TRANSIENT_SEQ.get()),
        ] {
            let mut message = message(channel, "b", seq);
            message.id = Some(message_id(9, 2));
            assert_eq!(router.route_message(message), None);
        }
        assert_eq!(
            received(&mut sub),
            ["ops 1", "$dm.a~1.b~2 1", "$account.a~1 0", "$account.a~1 0"]
        );
    }

    #[test]
    fn live_message_at_end_of_replay_reaches_other_subscriptions() {
        let mut router = Router::new(true);
        let mut live = subscribe(&mut router, 1, &["*"], None);
        router.route_message(message_with_id(2, 1, "*", 2));
        let (sender, _replaying) = queue(9, 1 << 20);
        let hour = Since::from(std::time::Duration::from_secs(3600));
        let patterns = vec![Pattern::parse(">").unwrap()];
        router.add(2, patterns, None, Some(hour), sender);
        for (via, seq) in [(">", 1), (">", 2), (">", 3), ("*", 3), (">", 4)] {
            router.route_message(message_with_id(seq, 1, via, seq));
        }
        assert_eq!(received(&mut live), ["ops 2", "ops 3", "ops 4"]);
    }

    #[test]
    fn first_live_message_at_end_of_replay_reaches_other_subscriptions() {
        let mut router = Router::new(true);
        let (sender, mut live) = queue(9, 1 << 20);
        router.add(1, vec![Pattern::parse("*").unwrap()], None, None, sender);
        router.confirm(1, Some(message_id(2, 1).into()));
        let (sender, _replaying) = queue(9, 1 << 20);
        let hour = Since::from(std::time::Duration::from_secs(3600));
        router.add(
            2,
            vec![Pattern::parse(">").unwrap()],
            None,
            Some(hour),
            sender,
        );
        for seq in 1..=3 {
            router.route_message(message_with_id(seq, 1, ">", seq));
        }
        assert_eq!(received(&mut live), ["ops 3"]);
    }

    #[test]
    fn initial_replay_reaches_one_subscription_with_backpressure() {
        let mut router = Router::new(true);
        let mut live = subscribe(&mut router, 1, &["ops"], None);
        router.route_message(message_with_id(100, 1, "ops", 100));
        let (sender, mut replaying) = queue(2, 1 << 20);
        let hour = Since::from(std::time::Duration::from_secs(3600));
        router.add(
            2,
            vec![Pattern::parse(">").unwrap()],
            None,
            Some(hour),
            sender,
        );
        assert_eq!(router.take_replay_started(), None);
        router.route_message(message_with_id(50, 1, ">", 50));
        assert_eq!(
            (
                router.take_replay_started(),
                router.take_replay_started(),
                router.replayed_count()
            ),
            (Some(2), None, 1)
        );
        router.route_message(message_with_id(101, 1, "ops", 101));
        assert!(router.take_full_queues().is_empty());
        for seq in 51..=101 {
            router.route_message(message_with_id(seq, 1, ">", seq));
        }
        assert_eq!(
            (
                router.take_full_queues().len(),
                router.take_full_queues().len()
            ),
            (1, 0)
        );
        router.on_disconnected(false);
        let since: Vec<_> = router
            .restore_args()
            .iter()
            .map(|(id, _, _, since)| (*id, since.unwrap().to_string()))
            .collect();
        let id = message_id(101, 1).to_string();
        assert_eq!(since, [(1, id.clone()), (2, id)]);
        router.on_restored();
        router.confirm(2, None);
        router.route_message(message_with_id(102, 1, "ops", 102));
        assert_eq!(
            received(&mut live),
            ["ops 100", "ops 101", "reconnected", "ops 102"]
        );
        let expected = (50..=101)
            .map(|seq| format!("ops {seq}"))
            .chain(["reconnected".into(), "ops 102".into()]);
        assert_eq!(received(&mut replaying), expected.collect::<Vec<_>>());
    }
}
