//! Warns of a change that moves alerts to another policy, or leaves a policy or a rotation unused.

use crate::paging::delivery::DeliveryTable;
use crate::paging::oncall::forecast::{Forecast, followed_policies, is_shadowed};
use crate::paging::oncall::policy::Policy;
use hubbub_shared::Timestamp;
use hubbub_shared::encoding::text::oncall::{unused_policy, unused_rotation};
use hubbub_shared::protocol::oncall::Impact;
use std::collections::{BTreeMap, BTreeSet};

/// Returns a warning for each policy that takes over alerts from a changed one, and for each policy
/// or rotation that the change leaves unused. `forecast` is that of `new`.
pub(crate) fn policy_warnings(
    old: &DeliveryTable,
    new: &DeliveryTable,
    forecast: &Forecast,
    now: Timestamp,
) -> Vec<String> {
    let [before, after] = [old, new].map(|it| &it.policies);
    let mut warnings = Vec::new();
    if before.iter().eq(after.iter()) {
        return warnings;
    }

    for policy in before.iter().filter(|it| after.get(&it.name) != Some(it)) {
        warnings.extend(describe_narrowing(old, new, policy, forecast, now));
    }
    for policy in after.iter().filter(|it| is_shadowed(new, it, now)) {
        if before.get(&policy.name) != Some(policy) || !is_shadowed(old, policy, now) {
            warnings.push(unused_policy(&policy.name));
        }
    }
    for name in new.rotations.values().map(|it| &it.name) {
        if before.user_of(name).is_some() && after.user_of(name).is_none() {
            warnings.push(unused_rotation(name));
        }
    }
    warnings
}

/// Returns a sentence for each policy that takes over alerts from the `old` version of `policy`.
fn describe_narrowing(
    old: &DeliveryTable,
    new: &DeliveryTable,
    policy: &Policy,
    forecast: &Forecast,
    now: Timestamp,
) -> Vec<String> {
    let name = &policy.name;
    let mut moved = BTreeMap::<_, BTreeSet<_>>::new();
    for pattern in policy.patterns() {
        for [before, after] in followed_policies([old, new], pattern, now) {
            let successor = after.map(|it| &it.name);
            if before == Some(policy) && successor != Some(name) {
                let place = match pattern {
                    ">" => "any channel",
                    _ => pattern,
                };
                moved.entry(successor).or_default().insert(place);
            }
        }
    }

    let mut sentences = Vec::new();
    for (successor, places) in moved {
        let places = Vec::from_iter(places).join(", ");
        let alerts = format!("alerts in {places} that policy {name} no longer covers");
        let Some(successor) = successor else {
            sentences.push(format!("{alerts} now page nobody"));
            continue;
        };
        let mut sentence = format!("{alerts} now follow policy {successor}");
        // The successor's gap may have existed before, in which case no other warning mentions it.
        let mut problems = forecast.problems();
        if let Some(gap) =
            problems.find(|it| it.policy == *successor && it.impact == Impact::NobodyPaged)
        {
            sentence += &format!(", and {gap}");
        } else if new.policies.get(successor) == Some(&Policy::default()) {
            sentence += ", which pages the admins";
        }
        sentences.push(sentence);
    }
    sentences
}
