//! Warns of a change that leaves alerts to another policy, or leaves a policy or a rotation unused.

use super::problem_warning;
use crate::paging::delivery::DeliveryTable;
use crate::paging::oncall::forecast::{Forecast, SampleAlert, followed_policies, is_shadowed};
use crate::paging::oncall::policy::{Policy, Recipient};
use hubbub_shared::Timestamp;
use hubbub_shared::encoding::text::oncall::{unused_policy, unused_rotation};
use hubbub_shared::protocol::feedback::{Warning, WarningCode};
use hubbub_shared::protocol::oncall::Impact;
use hubbub_shared::zone::ClientZone;
use std::collections::{BTreeMap, BTreeSet};

/// Returns a warning for each policy that gets alerts instead of a changed one, and for each policy
/// or rotation that the change leaves unused. `forecast` is that of `new`.
pub(crate) fn policy_warnings(
    old: &DeliveryTable,
    new: &DeliveryTable,
    forecast: &Forecast,
    zone: &ClientZone,
    now: Timestamp,
) -> Vec<Warning> {
    let [before, after] = [old, new].map(|it| &it.policies);
    let mut warnings = Vec::new();
    if before.iter().eq(after.iter()) {
        return warnings;
    }

    for policy in before.iter().filter(|it| after.get(&it.name) != Some(it)) {
        let alerts = format!("that policy {} no longer covers now", policy.name);
        let changed = after.get(&policy.name);
        let is_dropped = |alert: &SampleAlert<'_, 2>| {
            alert.policies[0] == Some(policy) && !changed.is_some_and(|it| excludes(it, alert))
        };
        for (successor, places) in successors([old, new], policy, is_dropped, now) {
            let effect = describe_successor(new, successor, forecast, zone);
            warnings.push(
                WarningCode::Coverage.saying(format!("alerts in {places} {alerts} {effect}")),
            );
        }
    }
    for policy in after.iter().filter(|it| before.get(&it.name) != Some(it)) {
        let alerts = match (policy.filter.min_priority(), policy.filter.has_hours()) {
            (1, false) => continue,
            (1, true) => "outside the hours",
            (_, false) => "below the priority",
            (_, true) => "below the priority or outside the hours",
        };
        let is_excluded = |alert: &SampleAlert<'_, 2>| excludes(policy, alert);
        let successors = successors([old, new], policy, is_excluded, now);
        for (successor, places) in &successors {
            let mut effect = describe_successor(new, *successor, forecast, zone);
            if successor.is_none() && successors.len() > 1 {
                effect += " if no other policy covers them";
            }
            let name = &policy.name;
            warnings.push(WarningCode::Coverage.saying(format!(
                "alerts in {places} {alerts} of policy {name} {effect}"
            )));
        }
    }
    for policy in after.iter().filter(|it| is_shadowed(new, it, now)) {
        if before.get(&policy.name) != Some(policy) || !is_shadowed(old, policy, now) {
            warnings.push(WarningCode::NoEffect.saying(unused_policy(&policy.name)));
        }
    }
    warnings.extend(describe_ties(old, new, now));
    for name in new.rotations.values().map(|it| &it.name) {
        if before.user_of(name).is_some() && after.user_of(name).is_none() {
            warnings.push(WarningCode::NoEffect.saying(unused_rotation(name)));
        }
    }
    warnings
}

/// Returns a warning for each pattern that a changed policy shares with another one of the same
/// conditions, so that only their names decide. A policy that gets no alerts has its own warning.
fn describe_ties(old: &DeliveryTable, new: &DeliveryTable, now: Timestamp) -> Vec<Warning> {
    let is_changed = |policy: &Policy| old.policies.get(&policy.name) != Some(policy);
    let mut warnings = Vec::new();
    for winner in new.policies.iter() {
        for loser in new.policies.iter().filter(|it| it.name > winner.name) {
            let mut patterns = winner.channels.iter();
            if let Some(pattern) = patterns.find(|it| loser.channels.contains(it))
                && winner.filter == loser.filter
                && (is_changed(winner) || is_changed(loser))
                && !is_shadowed(new, loser, now)
            {
                warnings.push(WarningCode::Coverage.saying(format!(
                    "the policies {0} and {1} both name {pattern}, and only {0} gets its alerts",
                    winner.name, loser.name
                )));
            }
        }
    }
    warnings
}

/// Returns `true` if the priority or the hours of `policy` leave out an alert.
fn excludes(policy: &Policy, alert: &SampleAlert<'_, 2>) -> bool {
    alert.priority < policy.filter.min_priority() || !policy.filter.is_open(alert.at).0
}

/// Finds the alerts in the channels of `policy` that match `predicate`, and do not follow it after a
/// change. Returns the name of each policy that they follow instead, with a list of the channels.
fn successors<'a>(
    tables: [&'a DeliveryTable; 2],
    policy: &Policy,
    predicate: impl Fn(&SampleAlert<'_, 2>) -> bool,
    now: Timestamp,
) -> Vec<(Option<&'a str>, String)> {
    let mut places = BTreeMap::<_, BTreeSet<_>>::new();
    for pattern in policy.patterns() {
        let place = match pattern {
            ">" => "any channel",
            _ => pattern,
        };
        for alert in followed_policies(tables, pattern, now).filter(&predicate) {
            let after = alert.policies[1].map(|it| &*it.name);
            if after != Some(&policy.name) {
                places.entry(after).or_default().insert(place);
            }
        }
    }
    let places = places.into_iter();
    places
        .map(|(name, places)| (name, Vec::from_iter(places).join(", ")))
        .collect()
}

/// Says whom alerts page under the policy with this name, as in `follow policy ops, which pages ann`.
fn describe_successor(
    table: &DeliveryTable,
    name: Option<&str>,
    forecast: &Forecast,
    zone: &ClientZone,
) -> String {
    let Some(policy) = name.and_then(|name| table.policies.get(name)) else {
        return "page nobody".to_owned();
    };
    let name = &policy.name;
    // The gap may have existed before, in which case no other warning mentions it.
    let mut problems = forecast.problems();
    if let Some(gap) = problems.find(|it| it.policy == *name && it.impact == Impact::NobodyPaged) {
        return format!(
            "follow policy {name}, and {}",
            problem_warning(&gap, zone).message
        );
    }

    let recipients = policy.steps[0].recipients.iter().map(|it| match it {
        Recipient::Admins => "the admins".to_owned(),
        Recipient::Person(account) => account.name.to_string(),
        Recipient::OnCall(name) => format!("whoever is on call in rotation {name}"),
        Recipient::NextOnCall(name) => format!("the backup in rotation {name}"),
        Recipient::Target(_) => "an outside target".to_owned(),
        Recipient::Addressee => "the person who is asked".to_owned(),
    });
    let recipients = Vec::from_iter(recipients).join(" and ");
    let condition = match policy.filter.min_priority() {
        1 => String::new(),
        lowest => format!(" from priority {lowest}"),
    };
    format!("follow policy {name}{condition}, which pages {recipients}")
}
