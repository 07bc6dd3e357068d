//! The specs of stored policies and rotations, and the defaults that they leave out.

use crate::paging::delivery::DeliveryTable;
use crate::paging::oncall::policy::{Policy, PolicyStep, Recipient};
use crate::paging::oncall::rotation::{Rotation, RotationSchedule};
use crate::paging::time::{Hours, TimeSpec};
use hubbub_shared::duration::{format_seconds, whole_months};
use hubbub_shared::names::literal;
use hubbub_shared::protocol::delivery::Conditions;
use hubbub_shared::protocol::spec::{PolicySpec, Priority, RotationSpec, Seconds};
use jiff::civil::Weekday;

/// The time of day of a hand-over in a rotation without hours, in milliseconds since midnight.
const DEFAULT_TIME_MS: i64 = 9 * 3_600_000;
/// The default length of a shift, in seconds.
pub(super) const DEFAULT_SHIFT_S: u64 = 7 * 86_400;

/// Returns the options of a policy. Each outside target is `target:ID`.
pub(super) fn of_policy(policy: &Policy) -> PolicySpec {
    let Conditions {
        priority,
        hours,
        tz,
    } = policy.filter.conditions();
    let steps = policy.steps.iter();
    PolicySpec {
        channels: policy
            .channels
            .iter()
            .map(|pattern| literal(pattern.as_str()))
            .collect(),
        priority: priority.map(Priority),
        hours,
        tz,
        steps: steps
            .map(|step| format_step(step, Recipient::to_string))
            .collect(),
        repeat: policy.repeat_s.map(Seconds),
        ack_timeout: policy.ack_timeout_s.map(Seconds),
    }
}

/// Like [`of_policy`], with the masked address of each outside target.
pub(super) fn of_policy_for_people(policy: &Policy, table: &DeliveryTable) -> PolicySpec {
    let recipient = |recipient: &Recipient| match recipient {
        Recipient::Target(id) if let Some(stored) = table.get(*id) => stored.target.masked(),
        _ => recipient.to_string(),
    };
    let steps = policy.steps.iter().map(|step| format_step(step, recipient));
    PolicySpec {
        steps: steps.collect(),
        ..of_policy(policy)
    }
}

/// Formats a step as `policy set` takes it.
fn format_step(step: &PolicyStep, recipient: impl Fn(&Recipient) -> String) -> String {
    let recipients = Vec::from_iter(step.recipients.iter().map(recipient)).join(",");
    match step.after_s {
        0 => recipients,
        after_s => format!("{}={recipients}", format_seconds(after_s)),
    }
}

/// Returns the time of a hand-over for a rotation that names none.
pub(super) fn default_hand_over(every_s: u64, hours: Option<Hours>) -> TimeSpec {
    let time_ms = hours.map_or(DEFAULT_TIME_MS, |hours| hours.start_ms());
    match whole_months(every_s) {
        // Monthly shifts begin on the first day of the month.
        Some(_) => TimeSpec::Daily(time_ms),
        None => TimeSpec::weekly(Weekday::Monday, time_ms),
    }
}

/// Returns the options of a rotation's latest schedule.
pub(super) fn of_rotation(rotation: &Rotation) -> RotationSpec {
    let RotationSchedule {
        people,
        every_s,
        from,
        zone,
        hours,
    } = rotation.schedule().0;
    RotationSpec {
        people: people
            .iter()
            .map(|person| person.name.to_string())
            .collect(),
        every: (*every_s != DEFAULT_SHIFT_S).then_some(Seconds(*every_s)),
        from: (*from != default_hand_over(*every_s, *hours)).then(|| from.to_string()),
        hours: hours.map(|hours| hours.to_string()),
        tz: Some(zone.name().to_owned()),
        start: Some(TimeSpec::Once(rotation.start()).to_string()),
    }
}
