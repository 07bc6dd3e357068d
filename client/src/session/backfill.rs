//! Fetches the messages that a subscription has missed from the history.
//!
//! A `gap` notice does not say what was lost, and a jump in `seq` reveals only a part of it. A
//! *round* therefore reads the recent history of all the subscription's patterns, from its
//! *horizon* on, and the router discards what the subscription has received already. What a
//! complete round does not find is lost. An incomplete round is repeated. If the hub says that the
//! horizon lies in a network partition, the round starts over from the start of that.
//!
//! Live messages are held back meanwhile, so that all are delivered in the order of their IDs. That
//! lasts only briefly: an alert must not wait for a database that is down.

use crate::client::since::Since;
use crate::events::Delivery;
use crate::queue::QueueItem;
use hubbub_shared::message::cursor::Cursor;
use hubbub_shared::message::id::MessageId;
use hubbub_shared::names::Pattern;
use std::collections::BTreeSet;
use std::time::{Duration, Instant};

/// The minimum distance from the horizon to the newest message, in milliseconds. Servers notice a
/// hung peer within about ten seconds, and their IDs may be another five apart.
const HORIZON_MS: i64 = 30_000;
/// The horizon stays at least this many messages back, which costs a round less than one page. A
/// quiet subscription thus also recovers from a loss that is reported much later.
const HORIZON_MESSAGES: u32 = 256;
/// How long live messages are held back while the history does not respond.
const MAX_HOLD: Duration = Duration::from_secs(3);
/// The maximum size of the held messages: two pages of the history, at the hub's default limits.
const MAX_HELD_BYTES: usize = 4 << 20;
/// The delay after an incomplete round. It doubles up to [`MAX_RETRY_DELAY`].
const INITIAL_RETRY_DELAY: Duration = Duration::from_millis(250);
const MAX_RETRY_DELAY: Duration = Duration::from_secs(8);

/// The state of one subscription's backfill.
#[derive(Debug)]
pub(crate) struct Backfill {
    /// The point from which the received messages are on record. No round starts before it.
    floor: Since,
    /// Where a round starts. Nothing before it is missing, except in a known hole or a partition.
    horizon: Since,
    /// The next horizon, and the number of messages received since.
    next_horizon: Option<(MessageId, u32)>,
    /// The greatest ID that the subscription has reached.
    pub(super) latest: MessageId,
    /// The channels in which holes have been found.
    pub(super) holed_channels: BTreeSet<String>,
    /// How far the next round must read, if one is needed.
    requested: Option<Extent>,
    round: Option<Round>,
    /// The number of consecutive incomplete rounds.
    failures: u32,
    retry_at: Option<Instant>,
    /// The undelivered items, each with the ID that determines its place.
    held: Vec<(MessageId, Delivery)>,
    held_bytes: usize,
    hold: Hold,
}

/// How far a round reads.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum Extent {
    /// Up to this ID, after which a replay has covered the history.
    Until(MessageId),
    All,
}

/// Whether live messages are held back.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Hold {
    Off,
    /// [`Backfill::take_overdue`] will set the deadline.
    Starting,
    Until(Instant),
}

#[derive(Debug)]
struct Round {
    extent: Extent,
    /// The value of [`Backfill::latest`] at the start.
    started_at: MessageId,
    /// Each unfinished channel or pattern, and the ID after which its next page starts. `None`
    /// stands for a horizon that is a time.
    reads: BTreeSet<(Option<MessageId>, String)>,
    /// Whether the round has started over because of a partition.
    is_rewound: bool,
    is_waiting: bool,
    is_complete: bool,
}

/// The outcome of a request for a page.
#[derive(Debug, Clone, Copy)]
pub(crate) struct PageEnd {
    /// The ID after which the next page starts, if there is one.
    pub(crate) until: Option<MessageId>,
    /// The start of a network partition that was in progress at the start of the page.
    pub(crate) partition_start: Option<MessageId>,
    /// Whether the database and all servers have responded.
    pub(crate) is_complete: bool,
}

impl Backfill {
    /// Creates the backfill of a subscription that starts at `start`.
    pub(crate) fn new(start: Since) -> Self {
        Backfill::resume(start, start)
    }

    /// Creates the backfill of a subscription that has a record of its messages since `floor`, and has
    /// missed nothing before `horizon`.
    pub(crate) fn resume(floor: Since, horizon: Since) -> Self {
        Backfill {
            floor,
            horizon,
            next_horizon: None,
            latest: MessageId::default(),
            holed_channels: BTreeSet::new(),
            requested: None,
            round: None,
            failures: 0,
            retry_at: None,
            held: Vec::new(),
            held_bytes: 0,
            hold: Hold::Off,
        }
    }

    pub(crate) fn floor(&self) -> Since {
        self.floor
    }

    pub(crate) fn horizon(&self) -> Since {
        self.horizon
    }

    /// Returns `true` if a round is due or in progress.
    pub(crate) fn is_active(&self) -> bool {
        self.requested.is_some() || self.round.is_some()
    }

    /// Returns `true` if the latest round was the first in a row to be incomplete.
    pub(crate) fn has_just_failed(&self) -> bool {
        self.round.is_none() && self.failures == 1
    }

    /// Records that the subscription has reached `id`, and lets the horizon follow at a distance.
    pub(crate) fn advance(&mut self, id: MessageId) {
        self.latest = self.latest.max(id);
        let is_active = self.is_active();
        let (next, count) = self.next_horizon.get_or_insert((id, 0));
        *count = count.saturating_add(1);
        let is_due =
            *count >= HORIZON_MESSAGES && id.timestamp().ms_since(next.timestamp()) >= HORIZON_MS;
        if is_due && !is_active {
            self.horizon = self.horizon.advance(*next);
            self.next_horizon = Some((id, 0));
        }
    }

    /// Moves the horizon to the newest message. Call this after discarding the record of received
    /// messages, which a round would then deliver again.
    pub(crate) fn skip_to_latest(&mut self) {
        self.horizon = self.horizon.advance(self.latest);
        self.floor = self.horizon;
    }

    /// Requests a round. One that is in progress may have passed the missing messages already.
    pub(crate) fn request(&mut self, extent: Extent) {
        self.requested = self.requested.max(Some(extent));
    }

    /// Requests a round for a hole that has been found in `channel`.
    pub(crate) fn add_hole(&mut self, channel: &str) {
        self.holed_channels.insert(channel.to_owned());
        self.request(Extent::All);
    }

    /// Starts holding back live messages, unless the history is known to be unreadable.
    pub(crate) fn start_holding(&mut self) {
        if self.hold == Hold::Off && self.failures == 0 {
            self.hold = Hold::Starting;
        }
    }

    pub(crate) fn is_holding(&self) -> bool {
        self.hold != Hold::Off
    }

    /// Adds an item for later delivery, after the messages up to the ID `place`. By default, it
    /// follows all items so far.
    pub(crate) fn hold(&mut self, place: Option<MessageId>, delivery: Delivery) {
        self.held_bytes += delivery.cost();
        self.held.push((place.unwrap_or(self.latest), delivery));
    }

    /// Returns `true` if no more items may be held.
    pub(crate) fn is_full(&self) -> bool {
        self.held_bytes > MAX_HELD_BYTES
    }

    /// Stops holding, and returns all held items.
    pub(crate) fn take_all(&mut self) -> Vec<Delivery> {
        self.hold = Hold::Off;
        self.take_until(None)
    }

    /// Returns the held items if they have waited too long.
    pub(crate) fn take_overdue(&mut self, now: Instant) -> Vec<Delivery> {
        match self.hold {
            Hold::Starting => self.hold = Hold::Until(now + MAX_HOLD),
            Hold::Until(deadline) if now >= deadline => return self.take_all(),
            Hold::Until(_) | Hold::Off => {}
        }
        Vec::new()
    }

    /// Returns the held items that no message can precede anymore. Call this after each page.
    pub(crate) fn take_ready(&mut self) -> Vec<Delivery> {
        if !self.is_holding() || !self.is_active() {
            return self.take_all();
        }
        // A partition may have lasted for days, and live messages must not wait for all of that.
        let round = (self.round.as_ref()).filter(|round| round.is_complete && !round.is_rewound);
        let Some(&(Some(read), _)) = round.and_then(|round| round.reads.first()) else {
            return Vec::new();
        };
        // The round is making progress, so keep waiting for it.
        self.hold = Hold::Starting;
        self.take_until(Some(read))
    }

    fn take_until(&mut self, until: Option<MessageId>) -> Vec<Delivery> {
        self.held.sort_by_key(|(place, _)| *place);
        let is_ready = |(place, _): &(MessageId, _)| until.is_none_or(|until| *place <= until);
        let ready = self.held.drain(..self.held.partition_point(is_ready));
        let ready: Vec<Delivery> = ready.map(|(_, delivery)| delivery).collect();
        self.held_bytes -= ready.iter().map(Delivery::cost).sum::<usize>();
        ready
    }

    /// Returns `true` if a round should be started now.
    pub(crate) fn is_round_due(&mut self, now: Instant) -> bool {
        if self.requested.is_none() || self.round.is_some() {
            return false;
        }
        if self.failures == 0 {
            return true;
        }
        let delay = INITIAL_RETRY_DELAY.saturating_mul(2u32.saturating_pow(self.failures - 1));
        let due = now + delay.min(MAX_RETRY_DELAY);
        now >= *self.retry_at.get_or_insert(due)
    }

    /// Starts the requested round. `holes` lists channels, each with the ID after which its first
    /// hole starts.
    pub(crate) fn start_round(&mut self, patterns: &[Pattern], holes: Vec<(MessageId, String)>) {
        let horizon = self.horizon.cursor().map(|cursor| cursor.id);
        let mut reads = BTreeSet::new();
        for pattern in patterns {
            reads.insert((horizon, pattern.to_string()));
        }
        for (after, channel) in holes {
            // Do not go back that far for all the channels of a pattern.
            if Some(after) < horizon {
                reads.insert((Some(after), channel));
            }
        }

        self.retry_at = None;
        self.round = self.requested.take().map(|extent| Round {
            extent,
            started_at: self.latest,
            reads,
            is_rewound: false,
            is_waiting: false,
            is_complete: true,
        });
    }

    /// Returns the pattern and the start of the page to request next, unless one is outstanding.
    pub(crate) fn next_page(&mut self) -> Option<(&str, Since)> {
        let round = self.round.as_mut().filter(|round| !round.is_waiting)?;
        round.is_waiting = true;
        // Continue the read that is furthest behind, which merges the patterns by ID.
        let (after, pattern) = round.reads.first()?;
        Some((pattern, after.map_or(self.horizon, Since::from)))
    }

    /// Moves the horizon and the round back to the start of a partition. Returns `false` if the round
    /// covers that already, in which case the caller proceeds with its page.
    pub(crate) fn rewind(&mut self, partition_start: MessageId, patterns: &[Pattern]) -> bool {
        // Any partition that overlaps only with this one has had a round of its own.
        let Some(round) = self.round.as_mut().filter(|round| !round.is_rewound) else {
            return false;
        };
        let is_earlier = |horizon: Cursor| partition_start < horizon.id;
        if !self.horizon.cursor().is_some_and(is_earlier) {
            return false;
        }

        self.horizon = if self.floor.precedes(partition_start) {
            partition_start.into()
        } else {
            self.floor
        };
        let horizon = self.horizon.cursor().map(|cursor| cursor.id);
        for pattern in patterns {
            let pattern = pattern.to_string();
            (round.reads).retain(|(after, name)| *name != pattern || *after < horizon);
            round.reads.insert((horizon, pattern));
        }
        round.is_rewound = true;
        round.is_waiting = false;
        true
    }

    /// Records the outcome of [`Self::next_page`]. Returns `true` if that completes a round.
    pub(crate) fn end_page(&mut self, page: PageEnd) -> bool {
        let Some(mut round) = self.round.take() else {
            return false;
        };
        let (_, pattern) = round.reads.pop_first().expect("a round has a read");
        round.is_waiting = false;
        round.is_complete &= page.is_complete;
        if let Some(until) = page.until
            && Extent::Until(until) < round.extent
        {
            round.reads.insert((Some(until), pattern));
        }
        if !round.reads.is_empty() {
            self.round = Some(round);
            return false;
        }

        if !round.is_complete {
            self.failures += 1;
            self.request(round.extent);
            return false;
        }
        self.failures = 0;
        if self.requested.is_none() {
            let covered = round.started_at.timestamp().sub_ms(HORIZON_MS);
            let covered = MessageId::first_at(covered);
            if self.horizon.precedes(covered) {
                self.horizon = covered.into();
            }
        }
        true
    }

    /// Abandons the round in progress, and requests it again.
    pub(crate) fn on_disconnected(&mut self) {
        if let Some(round) = self.round.take() {
            self.request(round.extent);
        }
        // Another server may be able to read the history.
        self.retry_at = None;
    }

    /// Returns the next time at which something is due.
    pub(crate) fn deadline(&self) -> Option<Instant> {
        let hold = match self.hold {
            Hold::Until(deadline) => Some(deadline),
            Hold::Off | Hold::Starting => None,
        };
        hold.into_iter().chain(self.retry_at).min()
    }
}
