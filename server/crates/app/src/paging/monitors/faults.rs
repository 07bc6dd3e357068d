//! Carries faults, deadlines and blind spots over from a condition to the one that replaces it.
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

/// Gives each of a monitor's new conditions what one that it has lost from `old` knew about the same
/// field. Returns `true` if there is any such thing.
pub(super) fn take_over(monitor: &mut Monitor, old: &MonitorDefinition, old_state: &State) -> bool {
    let is_lost = |it: &&Condition| monitor.rules.iter().all(|rule| rule.key() != &*it.key);
    let lost = Vec::from_iter(old.conditions().filter(is_lost));
    let (verdicts, old_verdicts) = (&mut monitor.state.verdicts, &old_state.verdicts);
    let count = verdicts.rules.len() + verdicts.blind.len();
    for condition in monitor.rules.iter().filter_map(|rule| rule.condition()) {
        let key = condition.key.to_string();
        if verdicts.rules.contains_key(&key) || verdicts.blind.contains_key(&key) {
            continue;
        }
        let predecessors = lost.iter().filter(|it| it.field == condition.field);
        let states = predecessors.clone().filter_map(|previous| {
            let state = old_verdicts.rules.get(&*previous.key)?;
            Some(succeed(condition, previous, state))
        });
        if let Some(state) = states.max_by_key(|state| state.verdict.is_some()) {
            verdicts.rules.insert(key.clone(), state);
        }
        for previous in predecessors {
            if let Some(mut spot) = old_verdicts.blind.get(&*previous.key).cloned() {
                spot.text = spot.text.replacen(&previous.text, &condition.text, 1);
                verdicts.blind.insert(key.clone(), spot);
            }
        }
    }
    verdicts.rules.len() + verdicts.blind.len() > count
}

/// Returns the first state of `condition`. It has a verdict if the `state` of `previous` has a value.
fn succeed(condition: &Condition, previous: &Condition, state: &RuleState) -> RuleState {
    // A search for a text neither stores the value, nor can do with its start.
    let is_comparable = !condition.operator.is_search()
        && !previous.operator.is_search()
        && condition.function == previous.function;
    let fault = state.fault().filter(|_| is_comparable);
    RuleState {
        verdict: fault.and_then(|fault| condition.judge_operand(&fault.value, clock::timestamp())),
        since: state.since,
        bad_ms: state.bad_ms,
        hlc: state.hlc,
        fresh_at: state.fresh_at,
        ..RuleState::default()
    }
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
