//! Checks that everything the hub acknowledged arrives, as docs/reference/guarantees.md promises.
//!
//! Each operation has an ID, which its payload carries as a [`tag`]. An entry leaves the ledger
//! when it has arrived or after [`DEADLINE`], so the ledger's size does not depend on the length of
//! the run.

use serde::Serialize;
use std::collections::{BTreeMap, btree_map};
use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::{Mutex, MutexGuard, PoisonError};
use std::time::{Duration, Instant};

/// The time after which something that has not arrived counts as lost. It covers a restart and a
/// route's first two retries (after 5 s and 30 s), and is shorter than the hub's retention.
pub(crate) const DEADLINE: Duration = Duration::from_secs(120);

/// How long before a crash an ordinary message may be lost. The hub usually saves it within 2 s.
const UNSAVED_WINDOW: Duration = Duration::from_secs(5);

const TAG_PREFIX: &str = "soak-";

/// The guarantee for an operation that the hub has acknowledged.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Serialize)]
pub(crate) enum Promise {
    /// A subscriber that resumes from its cursor receives a durable message exactly once.
    DurableDelivery,
    /// An `EventSource` that resumes from its last event receives a durable message.
    DurableEventStream,
    /// A durable message is in the history.
    DurableHistory,
    /// A non-durable message is in the history, unless its server crashed before saving it.
    OrdinaryHistory,
    /// A worker completes a job, or the job becomes a dead letter.
    Job,
    /// A scheduled message is published to its durable channel exactly once.
    Schedule,
    /// A persistent MQTT session receives a QoS 1 message.
    MqttQos1,
    /// A persistent MQTT session receives a QoS 2 message exactly once, unless a server crashes.
    MqttQos2,
    /// A new MQTT subscription receives a retained message.
    MqttRetained,
    /// An attachment can be downloaded.
    Attachment,
    /// An offline account receives a direct message after logging in.
    OfflineDirect,
    /// A direct message is in the history of its conversation.
    DirectHistory,
    /// A search finds a durable message.
    Search,
    /// The history has the new form of an edited or deleted message.
    Amendment,
    /// A webhook accepts a routed message.
    Webhook,
    /// A webhook accepts the page of an opened alert.
    AlertPage,
    /// A webhook accepts the escalation of an unacknowledged alert.
    AlertEscalation,
    /// The contact method of a rotation's first person accepts a page for an unacknowledged alert.
    FirstPersonPage,
    /// So does that of its second person. The policy has one step for each of the two.
    SecondPersonPage,
    /// A webhook accepts the resolution of an alert whose page it has accepted.
    AlertResolution,
    /// A webhook accepts the page for a monitor whose pings have stopped.
    MissedHeartbeat,
    /// A webhook accepts the page for a sensor whose readings break a condition.
    ConditionPage,
    /// It then accepts the resolution, once the readings are good again.
    ConditionRecovery,
    /// Some server checks a probe's address again.
    ProbeCheck,
    /// A webhook accepts the page for a probe whose address fails.
    ProbePage,
    /// It then accepts the resolution, once the address works again.
    ProbeRecovery,
}

impl Promise {
    const ALL: [Promise; 26] = [
        Promise::DurableDelivery,
        Promise::DurableEventStream,
        Promise::DurableHistory,
        Promise::OrdinaryHistory,
        Promise::Job,
        Promise::Schedule,
        Promise::MqttQos1,
        Promise::MqttQos2,
        Promise::MqttRetained,
        Promise::Attachment,
        Promise::OfflineDirect,
        Promise::DirectHistory,
        Promise::Search,
        Promise::Amendment,
        Promise::Webhook,
        Promise::AlertPage,
        Promise::AlertEscalation,
        Promise::FirstPersonPage,
        Promise::SecondPersonPage,
        Promise::AlertResolution,
        Promise::MissedHeartbeat,
        Promise::ConditionPage,
        Promise::ConditionRecovery,
        Promise::ProbeCheck,
        Promise::ProbePage,
        Promise::ProbeRecovery,
    ];

    fn allows_duplicates(self, is_after_crash: bool) -> bool {
        match self {
            Promise::DurableDelivery | Promise::DurableHistory | Promise::Schedule => false,
            Promise::MqttQos2 => is_after_crash,
            _ => true,
        }
    }
}

/// The outcomes for one [`Promise`].
#[derive(Debug, Clone, Copy, Default, Serialize)]
pub(crate) struct Tally {
    pub arrived: u64,
    pub lost: u64,
    /// Ordinary messages that a crash lost, as the guarantees allow.
    pub allowed_losses: u64,
    pub allowed_duplicates: u64,
    pub forbidden_duplicates: u64,
}

/// Returns the text that identifies operation `id` in a payload.
pub(crate) fn tag(id: u64) -> String {
    format!("{TAG_PREFIX}{id}")
}

/// Returns the ID of the first [`tag`] in `text`.
pub(crate) fn find_tag(text: &str) -> Option<u64> {
    let (_, rest) = text.split_once(TAG_PREFIX)?;
    let digits = rest.split(|c: char| !c.is_ascii_digit()).next()?;
    digits.parse().ok()
}

struct Entry {
    sent_at: Instant,
    /// The server that was sent the operation, if known.
    server: Option<usize>,
    /// The hub's reply, or `None` while the operation may or may not have taken effect.
    receipt: Option<String>,
    /// Whether a crash may have lost the message.
    is_excused: bool,
}

#[derive(Default)]
struct State {
    entries: BTreeMap<(u64, Promise), Entry>,
    tallies: BTreeMap<Promise, Tally>,
    last_crash: Option<Instant>,
    /// The violations that [`Ledger::take_violations`] has not returned yet.
    violations: Vec<String>,
}

/// The operations that have been sent and have not arrived yet.
#[derive(Default)]
pub(crate) struct Ledger {
    last_id: AtomicU64,
    state: Mutex<State>,
}

impl Ledger {
    /// Records an operation before it is sent to `server`, and returns its ID.
    pub(crate) fn begin(&self, promises: &[Promise], server: Option<usize>) -> u64 {
        let id = self.last_id.fetch_add(1, Ordering::Relaxed) + 1;
        self.extend(id, promises, server);
        id
    }

    /// Like [`Ledger::begin`], for a further operation whose payload has the tag of `id`.
    pub(crate) fn extend(&self, id: u64, promises: &[Promise], server: Option<usize>) {
        let mut state = self.lock();
        for promise in promises {
            let entry = Entry {
                sent_at: Instant::now(),
                server,
                receipt: None,
                is_excused: false,
            };
            state.entries.insert((id, *promise), entry);
        }
    }

    /// Records the hub's acknowledgment, after which the promises of `id` must be kept.
    /// [`Ledger::awaiting`] returns the `receipt`.
    pub(crate) fn acknowledge(&self, id: u64, receipt: &str) {
        for (_, entry) in self.lock().entries_of(id) {
            entry.receipt = Some(receipt.to_owned());
        }
    }

    /// Removes a promise that, according to the hub's reply, does not apply.
    pub(crate) fn withdraw(&self, id: u64, promise: Promise) {
        self.lock().entries.remove(&(id, promise));
    }

    /// Records that a promise was kept. This may precede the acknowledgment.
    pub(crate) fn arrive(&self, id: u64, promise: Promise) {
        let state = &mut *self.lock();
        let is_after_crash = state
            .last_crash
            .is_some_and(|at| at.elapsed() < DEADLINE / 4);
        let tally = state.tallies.entry(promise).or_default();
        if state.entries.remove(&(id, promise)).is_some() {
            tally.arrived += 1;
        } else if promise.allows_duplicates(is_after_crash) {
            tally.allowed_duplicates += 1;
        } else {
            tally.forbidden_duplicates += 1;
            let violation = format!("{promise:?}: {} arrived twice or too late", tag(id));
            state.violations.push(violation);
        }
    }

    /// Like [`Ledger::arrive`], for the operation whose tag is in `text`, if there is one.
    pub(crate) fn arrive_tagged(&self, text: &str, promise: Promise) {
        if let Some(id) = find_tag(text) {
            self.arrive(id, promise);
        }
    }

    /// Returns the IDs and receipts of the acknowledged operations that were sent at least
    /// `min_age` ago and still have to keep `promise`.
    pub(crate) fn awaiting(&self, promise: Promise, min_age: Duration) -> Vec<(u64, String)> {
        let state = self.lock();
        let entries = state.entries.iter();
        entries
            .filter(|((_, kind), entry)| *kind == promise && entry.sent_at.elapsed() >= min_age)
            .filter_map(|((id, _), entry)| Some((*id, entry.receipt.clone()?)))
            .collect()
    }

    /// Returns `true` if `id` has not kept `promise` yet, whether or not it was acknowledged.
    pub(crate) fn is_pending(&self, id: u64, promise: Promise) -> bool {
        self.lock().entries.contains_key(&(id, promise))
    }

    /// Records that `server` has just been killed.
    pub(crate) fn record_crash(&self, server: usize) {
        let mut state = self.lock();
        state.last_crash = Some(Instant::now());
        for ((_, promise), entry) in &mut state.entries {
            entry.is_excused |= *promise == Promise::OrdinaryHistory
                && entry.server.is_none_or(|own| own == server)
                && entry.sent_at.elapsed() < UNSAVED_WINDOW;
        }
    }

    /// Removes the entries that are past the [`DEADLINE`]. Returns the losses and forbidden
    /// duplicates since the last call.
    pub(crate) fn take_violations(&self) -> Vec<String> {
        let state = &mut *self.lock();
        let is_overdue = |_: &_, entry: &mut Entry| entry.sent_at.elapsed() > DEADLINE;
        for ((id, promise), entry) in state.entries.extract_if(.., is_overdue) {
            let tally = state.tallies.entry(promise).or_default();
            match entry.receipt {
                None => {}
                Some(_) if entry.is_excused => tally.allowed_losses += 1,
                Some(receipt) => {
                    tally.lost += 1;
                    state.violations.push(format!(
                        "{promise:?}: {} was lost; it was acknowledged {:.0?} ago ({receipt})",
                        tag(id),
                        entry.sent_at.elapsed()
                    ));
                }
            }
        }
        std::mem::take(&mut state.violations)
    }

    /// Returns `true` if nothing acknowledged is outstanding.
    pub(crate) fn is_settled(&self) -> bool {
        let state = self.lock();
        state.entries.values().all(|entry| entry.receipt.is_none())
    }

    /// Returns the outcomes of every promise.
    pub(crate) fn tallies(&self) -> BTreeMap<Promise, Tally> {
        let mut tallies = self.lock().tallies.clone();
        for promise in Promise::ALL {
            tallies.entry(promise).or_default();
        }
        tallies
    }

    fn lock(&self) -> MutexGuard<'_, State> {
        self.state.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

impl State {
    fn entries_of(&mut self, id: u64) -> btree_map::RangeMut<'_, (u64, Promise), Entry> {
        let first = Promise::ALL[0];
        self.entries.range_mut((id, first)..(id + 1, first))
    }
}
