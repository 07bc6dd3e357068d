//! Conditions that get no usable values, and the one alert in which a monitor says so.

use super::condition::NoValue;
use super::monitor::Monitor;
use super::state::{self, Step};
use hubbub_shared::Timestamp;
use hubbub_shared::message::id::Hlc;
use serde::{Deserialize, Serialize};
use std::time::Duration;

/// How long a condition may lack a usable value, unless its schedule allows more.
const MIN_TOLERANCE: Duration = Duration::from_secs(3600);

/// The lack of a usable value for a condition. It ends with the next usable one.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct BlindSpot {
    /// When the first reading without a usable value arrived.
    #[serde(rename = "since_ms")]
    pub since: Timestamp,
    /// The ID of that reading.
    pub hlc: Hlc,
    pub cause: NoValue,
    /// A sentence that quotes the first reading with this cause, so that others write nothing.
    pub text: String,
    /// Whether the alert has named it. It does not open the alert again.
    pub is_reported: bool,
}

/// Makes the conditions that [can hardly fail](super::rules::Rule::vacuity) blind from `now` on, unless
/// they are.
pub(super) fn mark_vacuous(monitor: &mut Monitor, now: Timestamp) {
    let verdicts = &mut monitor.state.verdicts;
    for rule in &monitor.rules {
        if let Some((condition, advice)) = rule.condition().zip(rule.vacuity)
            && (rule.pattern.is_none() || verdicts.rules.contains_key(rule.key()))
        {
            let spot = verdicts.blind.entry(rule.key().to_owned());
            spot.or_insert_with(|| BlindSpot {
                since: now,
                hlc: Hlc::ZERO,
                cause: NoValue::Unusable,
                text: format!("'{}' can hardly fail: {advice}", condition.text),
                is_reported: false,
            });
        }
    }
}

/// Returns the next step of the alert, with its due time.
pub(super) fn next_step(monitor: &Monitor) -> Option<(Timestamp, Step)> {
    let verdicts = &monitor.state.verdicts;
    let spots = verdicts.blind.values();
    if verdicts.is_blind && !spots.clone().any(|spot| spot.is_reported) {
        return Some((Timestamp::EPOCH, Step::ResolveBlind));
    }
    // The alert for the missed deadline has already told of this fault.
    if monitor.state.is_down {
        return None;
    }
    let unreported = spots.filter(|spot| !spot.is_reported);
    let since = unreported.map(|spot| spot.since).min()?;
    Some((due_at(monitor, since), Step::OpenBlind))
}

/// Returns when a condition that has lacked a value `since` then is blind.
fn due_at(monitor: &Monitor, since: Timestamp) -> Timestamp {
    let deadline = state::deadline_after(&monitor.state, since);
    (since + MIN_TOLERANCE).max(deadline.unwrap_or(since))
}

/// Returns the text of the alert.
pub(super) fn alert_text(monitor: &Monitor) -> String {
    let spots = monitor.state.verdicts.blind.values();
    Vec::from_iter(spots.map(|spot| spot.text.as_str())).join("\n")
}

/// Returns the [members](hubbub_shared::message::alert::MEMBERS) of the alert that opens `now`, so that each further one notifies.
pub(super) fn members(monitor: &Monitor, now: Timestamp) -> String {
    let spots = monitor.state.verdicts.blind.iter();
    let due = spots.filter(|(_, spot)| spot.is_reported || due_at(monitor, spot.since) <= now);
    Vec::from_iter(due.map(|(key, _)| key.replace(',', ";"))).join(",")
}

/// Takes note that the alert opens `now`.
pub(super) fn report(monitor: &mut Monitor, now: Timestamp) {
    let mut spots = monitor.state.verdicts.blind.clone();
    for spot in spots.values_mut() {
        spot.is_reported |= due_at(monitor, spot.since) <= now;
    }
    monitor.state.verdicts.blind = spots;
    monitor.state.verdicts.is_blind = true;
}
