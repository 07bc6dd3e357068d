//! Connects each subscription's [`Backfill`] to its record of received messages and to its stream.

use super::{Router, SubscriptionId, SubscriptionStage};
use crate::client::progress::{Progress, Settled};
use crate::connection::line::CommandLine;
use crate::events::{Delivery, Event, Gap};
use crate::session::backfill::{Backfill, Extent, PageEnd};
use crate::session::gaps::{Hole, SeqStatus, SeqTracker, is_backfilled};
use hubbub_shared::encoding::text::pluralize;
use hubbub_shared::message::id::MessageId;
use hubbub_shared::protocol::event::{Message, Notice};
use std::time::Instant;

impl Router {
    /// Makes new subscriptions report their gaps at once, for a hub that has no history.
    pub(crate) fn disable_backfill(&mut self) {
        self.may_backfill = false;
    }

    /// Makes the new subscription `id` continue from `progress`.
    pub(crate) fn resume(&mut self, id: SubscriptionId, progress: &Progress) {
        let Some(sub) = self.subscriptions.get(&id) else {
            return;
        };
        let mut backfill = progress.to_backfill(&sub.patterns);
        for (channel, recorded) in &progress.channels {
            self.cache_channel(channel);
            let Some(tracker) = self.tracker(id, channel) else {
                continue;
            };
            *tracker = recorded.clone();
            self.counter_estimate += recorded.len();
            if recorded.holes().next().is_some() {
                backfill.add_hole(channel);
            }
        }

        // The earlier subscription may have ended before it learned of a loss.
        if let Some(cursor) = progress.since.cursor()
            && backfill.horizon().precedes(cursor.id)
        {
            backfill.request(Extent::Until(cursor.id));
        }
        if backfill.is_active() {
            backfill.start_holding();
        }
        if self.may_backfill {
            self.backfills.insert(id, backfill);
        }
    }

    /// Requests a round for every subscription, after a `gap` notice. Returns `false` if some
    /// subscription cannot recover the messages that it may have missed.
    pub(crate) fn backfill_all(&mut self) -> bool {
        let mut is_covered = true;
        for (id, sub) in &self.subscriptions {
            let Some(backfill) = self.backfills.get_mut(id) else {
                // The database keeps the jobs, and an unconfirmed subscription has not begun.
                is_covered &= sub.is_job_consumer() || sub.stage == SubscriptionStage::Unconfirmed;
                continue;
            };
            backfill.request(Extent::All);
            if sub.stage == SubscriptionStage::Live {
                backfill.start_holding();
            }
        }
        is_covered
    }

    /// Requests a round for the messages before the resume cursor, which no replay covers.
    pub(crate) fn backfill_before_resume(&mut self) {
        let Some(cursor) = self.resume_cursor else {
            return;
        };
        for backfill in self.backfills.values_mut() {
            if backfill.horizon().precedes(cursor.id) {
                backfill.request(Extent::Until(cursor.id));
            }
        }
    }

    /// Returns `true` if [`Self::poll_backfills`] may have work to do.
    pub(crate) fn is_backfilling(&self) -> bool {
        self.backfills.values().any(Backfill::is_active)
    }

    /// Delivers the messages that have been held too long, and returns the commands that are due.
    /// Pass their replies to [`Self::handle_page`].
    pub(crate) fn poll_backfills(&mut self, now: Instant) -> Vec<(SubscriptionId, CommandLine)> {
        let active = self.backfills.iter();
        let active = active.filter(|(_, backfill)| backfill.is_active());
        let mut commands = Vec::new();
        for id in Vec::from_iter(active.map(|(id, _)| *id)) {
            self.release(id, |backfill| backfill.take_overdue(now));
            commands.extend(self.next_command(id, now).map(|line| (id, line)));
        }
        commands
    }

    /// Returns the time at which [`Self::poll_backfills`] must be called again.
    pub(crate) fn backfill_deadline(&self) -> Option<Instant> {
        self.backfills.values().filter_map(Backfill::deadline).min()
    }

    /// Delivers the messages of a page that the subscription `id` has missed. Returns the events to
    /// emit.
    pub(crate) fn handle_page(
        &mut self,
        id: SubscriptionId,
        messages: Vec<Message>,
        end: PageEnd,
    ) -> Vec<Event> {
        if let Some(start) = end.partition_start
            && let Some(sub) = self.subscriptions.get(&id)
            && let Some(backfill) = self.backfills.get_mut(&id)
            && backfill.rewind(start, &sub.patterns)
        {
            return Vec::new();
        }

        for message in messages {
            self.hold_if_missed(id, message);
        }
        let Some(backfill) = self.backfills.get_mut(&id) else {
            return Vec::new();
        };

        let mut events = Vec::new();
        if backfill.end_page(end) {
            events.extend(self.close_holes(id).into_iter().map(Event::Gap));
        } else if backfill.has_just_failed() {
            events.extend(self.delay_notice(id).map(Event::Notice));
        }
        self.release(id, Backfill::take_ready);
        events
    }

    /// Returns how far the subscription `id` has come, unless a replay or a round may still deliver
    /// stored messages.
    pub(crate) fn settled(&self, id: SubscriptionId) -> Option<Settled> {
        let backfill = self.backfills.get(&id)?;
        let patterns = self.subscriptions.get(&id)?.patterns.iter();
        (self.is_live(id) && !backfill.is_active()).then(|| Settled {
            patterns: patterns.map(ToString::to_string).collect(),
            floor: backfill.floor(),
            horizon: backfill.horizon(),
            latest: backfill.latest,
        })
    }

    /// Delivers all held messages after a disconnect. The rounds start over on the next connection.
    pub(super) fn interrupt_backfills(&mut self) {
        for id in Vec::from_iter(self.backfills.keys().copied()) {
            self.release(id, |backfill| {
                backfill.on_disconnected();
                backfill.take_all()
            });
        }
    }

    /// Delivers the held messages of a subscription that is ending, and reports its holes.
    pub(super) fn end_backfill(&mut self, id: SubscriptionId) {
        // A lossless subscription can be resumed, so its holes are not lost yet.
        let sub = self.subscriptions.get(&id);
        if sub.is_some_and(|sub| !sub.outlet.is_lossless) {
            self.search_holes(id);
            self.close_holes(id);
        }
        self.release(id, Backfill::take_all);
        self.backfills.remove(&id);
    }

    fn next_command(&mut self, id: SubscriptionId, now: Instant) -> Option<CommandLine> {
        if !self.is_live(id) {
            return None;
        }
        if self.backfills.get_mut(&id)?.is_round_due(now) {
            let holes = self.search_holes(id);
            let patterns = &self.subscriptions.get(&id)?.patterns;
            self.backfills.get_mut(&id)?.start_round(patterns, holes);
        }
        let (pattern, after) = self.backfills.get_mut(&id)?.next_page()?;
        Some(CommandLine::history_after(pattern, after))
    }

    /// Adds a stored message to the held ones, unless the subscription `id` has received it.
    fn hold_if_missed(&mut self, id: SubscriptionId, mut message: Message) -> Option<()> {
        let message_id = message.id.filter(|_| is_backfilled(&message))?;
        let horizon = self.backfills.get(&id)?.horizon().cursor();
        self.cache_channel(&message.channel);
        let tracker = self.tracker(id, &message.channel)?;

        // Before the horizon, only a known origin proves that a message was missed.
        let is_after_horizon = horizon.is_none_or(|horizon| horizon.id < message_id);
        let origins_before = tracker.len();
        let status = if is_after_horizon && !tracker.may_have_evicted(&message) {
            tracker.record_late(&message)
        } else {
            tracker.last_seq(&message.origin)?;
            tracker.record(&message, /* backfills */ true)
        };
        self.counter_estimate += tracker.len() - origins_before;

        let backfill = self.backfills.get_mut(&id)?;
        match status {
            SeqStatus::Duplicate => return None,
            SeqStatus::Hole => backfill.add_hole(&message.channel),
            SeqStatus::InOrder | SeqStatus::Gap(_) => {}
        }

        // Like the hub, prefer the channel's own name to a pattern with wildcards.
        let patterns = self.subscriptions.get(&id)?.patterns.iter();
        let matching = patterns.filter(|pattern| pattern.matches(&message.channel));
        let pattern = matching.min_by_key(|pattern| pattern.has_wildcards())?;
        message.via = pattern.has_wildcards().then(|| pattern.to_string());
        backfill.advance(message_id);
        backfill.hold(Some(message_id), Delivery::Message(message));
        Some(())
    }

    /// Marks the holes of the subscription `id` as searched. Returns their channels, each with the ID
    /// after which its first hole starts.
    fn search_holes(&mut self, id: SubscriptionId) -> Vec<(MessageId, String)> {
        let mut holes = Vec::new();
        for channel in self.holed_channels(id) {
            let tracker = self.tracker(id, &channel);
            if let Some(after) = tracker.and_then(SeqTracker::search_holes) {
                holes.push((after, channel));
            }
        }
        holes
    }

    /// Gives up on the searched holes. Adds them to the held items as gaps, and returns those.
    fn close_holes(&mut self, id: SubscriptionId) -> Vec<Gap> {
        let Some(mut backfill) = self.backfills.remove(&id) else {
            return Vec::new();
        };
        let mut gaps = Vec::new();
        for channel in std::mem::take(&mut backfill.holed_channels) {
            let Some(tracker) = self.tracker(id, &channel) else {
                continue;
            };
            for (origin, hole) in tracker.take_searched_holes() {
                let gap = Gap {
                    channel: channel.clone(),
                    origin,
                    missed: hole.len(),
                };
                backfill.hold(Some(hole.after), Delivery::Gap(gap.clone()));
                gaps.push(gap);
            }
            if tracker.holes().next().is_some() {
                backfill.add_hole(&channel);
            }
        }
        self.backfills.insert(id, backfill);
        gaps
    }

    /// Returns the notice that messages will be late, if any are known to be missing.
    fn delay_notice(&mut self, id: SubscriptionId) -> Option<Notice> {
        let mut missing = 0;
        for channel in self.holed_channels(id) {
            if let Some(tracker) = self.tracker(id, &channel) {
                missing += tracker.holes().map(Hole::len).sum::<u64>();
            }
        }
        let messages = pluralize(missing, "missed message");
        (missing > 0).then(|| Notice {
            code: "backfill".into(),
            message: format!("cannot fetch {messages} from the history yet; retrying"),
            channel: None,
            group: None,
            service: None,
        })
    }

    /// Delivers the items that `take` removes from the backfill of the subscription `id`.
    fn release(&mut self, id: SubscriptionId, take: impl FnOnce(&mut Backfill) -> Vec<Delivery>) {
        if let Some((backfill, sub)) = self.backfills.get_mut(&id).zip(self.subscriptions.get(&id))
        {
            for delivery in take(backfill) {
                sub.outlet.push(delivery, &mut self.full_queues);
            }
        }
    }

    fn holed_channels(&self, id: SubscriptionId) -> Vec<String> {
        let backfill = self.backfills.get(&id).into_iter();
        let channels = backfill.flat_map(|backfill| &backfill.holed_channels);
        channels.cloned().collect()
    }

    fn is_live(&self, id: SubscriptionId) -> bool {
        let sub = self.subscriptions.get(&id);
        !self.is_restoring && sub.is_some_and(|sub| sub.stage == SubscriptionStage::Live)
    }

    /// Returns the record of what the subscription `id` has received on a cached channel.
    fn tracker(&mut self, id: SubscriptionId, channel: &str) -> Option<&mut SeqTracker> {
        let targets = &mut self.channels.get_mut(channel)?.targets;
        let target = targets.iter_mut().find(|target| target.id == id)?;
        target.tracker.as_mut()
    }
}
