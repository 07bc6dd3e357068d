//! Carries a fault over from a condition to the one that replaces it.
//!
//! A new limit resolves the old one's alert. The device may not report again for hours, and its last
//! reading may have left the history, so the new limit judges the value that the fault has stored.

use super::condition::Condition;
use super::db;
use super::definition::MonitorDefinition;
use super::monitor::{Monitor, State};
use super::patterns::PatternMonitors;
use super::rules::RuleState;
use crate::context::SqlResult;
use hubbub_shared::names::Pattern;
use hubbub_shared::{Timestamp, clock};
use hubbub_store::HubLock;

/// Gives a verdict to each of a monitor's conditions that has none, if one that it has lost from
/// `old` had a fault in the same field. Returns `true` if there is any.
pub(super) fn take_over(monitor: &mut Monitor, old: &MonitorDefinition, old_state: &State) -> bool {
    let is_lost = |it: &&Condition| monitor.rules.iter().all(|rule| rule.key() != &*it.key);
    let lost = Vec::from_iter(old.conditions().filter(is_lost));
    let states = &mut monitor.state.verdicts.rules;
    let count = states.len();
    for condition in monitor.rules.iter().filter_map(|rule| rule.condition()) {
        let successor = lost.iter().find_map(|previous| {
            let state = old_state.verdicts.rules.get(&*previous.key)?;
            succeed(condition, previous, state)
        });
        if let Some(state) = successor {
            states.entry(condition.key.to_string()).or_insert(state);
        }
    }
    states.len() > count
}

/// Returns the first state of `condition`, if the `state` of `previous` has a value for it.
fn succeed(condition: &Condition, previous: &Condition, state: &RuleState) -> Option<RuleState> {
    // A search for a text neither stores the value, nor can do with its start.
    let is_search = condition.operator.is_search() || previous.operator.is_search();
    if is_search || condition.field != previous.field || condition.function != previous.function {
        return None;
    }
    let value = &state.fault()?.value;
    Some(RuleState {
        verdict: Some(condition.judge_operand(value, clock::timestamp())?),
        since: state.since,
        bad_ms: state.bad_ms,
        hlc: state.hlc,
        ..RuleState::default()
    })
}

/// Applies [`take_over`] to the devices of a pattern, whose monitor was `old` before `patterns`.
pub(super) fn take_over_for_devices(
    sql: &mut dyn HubLock,
    patterns: &PatternMonitors,
    old: &MonitorDefinition,
    now: Timestamp,
) -> SqlResult<()> {
    let channels = db::matching(sql, &Pattern::parse(&old.channel)?)?;
    for row in db::load(sql, &channels)? {
        let old_state = row.state.clone();
        let mut device = patterns.complete(row, now);
        if take_over(&mut device, old, &old_state) {
            db::update(sql, &device.definition, &device.state)?;
        }
    }
    Ok(())
}
