//! Carries a fault over from a condition to the one that replaces it.
//!
//! A new limit resolves the old one's alert. The device may not report again for hours, and its last
//! reading may have left the history, so the new limit judges the value that the fault has stored.

use super::condition::{Condition, Operator, Reading};
use super::db;
use super::definition::MonitorDefinition;
use super::monitor::{Monitor, State};
use super::patterns::PatternMonitors;
use super::rules::RuleState;
use crate::context::SqlResult;
use hubbub_shared::Timestamp;
use hubbub_shared::names::Pattern;
use hubbub_store::HubLock;

/// Gives a verdict to each of a monitor's conditions that has none, if one of `old` had a fault in
/// the same field.
pub(super) fn take_over(monitor: &mut Monitor, old: &MonitorDefinition, old_state: &State) {
    let states = &mut monitor.state.verdicts.rules;
    for condition in monitor.rules.iter().filter_map(|rule| rule.condition()) {
        if states.contains_key(&*condition.key) {
            continue;
        }
        let successor = |previous: &Condition| {
            let state = old_state.verdicts.rules.get(&*previous.key)?;
            succeed(condition, previous, state)
        };
        if let Some(state) = old.conditions().find_map(successor) {
            states.insert(condition.key.to_string(), state);
        }
    }
}

/// Returns the first state of `condition`, if the `state` of `previous` has a value for it.
fn succeed(condition: &Condition, previous: &Condition, state: &RuleState) -> Option<RuleState> {
    // A search for a text neither stores the value, nor can do with its start.
    let is_search = [condition, previous]
        .map(|it| it.operator)
        .contains(&Operator::Contains);
    if is_search || condition.field != previous.field {
        return None;
    }
    let value = Reading::new(&state.fault()?.value);
    Some(RuleState {
        verdict: Some(condition.judge_field(&value, None)?),
        since: state.since,
        hlc: state.hlc,
        ..RuleState::default()
    })
}

/// Applies [`take_over`] to the alerting devices of a pattern, whose monitor was `old` before
/// `patterns`. Returns the number of their alerts that no longer apply.
pub(super) fn take_over_for_devices(
    sql: &mut dyn HubLock,
    patterns: &PatternMonitors,
    old: &MonitorDefinition,
    now: Timestamp,
) -> SqlResult<usize> {
    let mut resolved = 0;
    for row in db::alerting(sql, &Pattern::parse(&old.channel)?)? {
        let mut device = patterns.complete(row.clone(), now);
        take_over(&mut device, old, &row.state);
        db::update(sql, &device.definition, &device.state)?;
        resolved += old
            .conditions()
            .filter(|it| device.retires(&it.key))
            .count();
    }
    Ok(resolved)
}
