//! The graph of the monitors that need others.
//!
//! A monitor's *causes* are those that it needs, directly or not. It is their *dependent*.

use super::db::{self, TIMER_QUEUE};
use super::definition::MonitorDefinition;
use super::monitor::Monitor;
use super::patterns::PatternMonitors;
use crate::context::SqlResult;
use crate::paging::delivery::Wakeups;
use hubbub_shared::Timestamp;
use hubbub_shared::names::Pattern;
use hubbub_shared::protocol::error::ProtocolError;
use hubbub_store::{HubLock, Sql};
use std::collections::BTreeSet;

/// Returns the monitors of `needs`, and all their causes. The nearest come first.
pub(super) fn causes(
    sql: &mut dyn Sql,
    patterns: &PatternMonitors,
    needs: &[String],
    now: Timestamp,
) -> SqlResult<Vec<Monitor>> {
    let mut causes = Vec::new();
    let mut seen = BTreeSet::new();
    let mut next = needs.to_vec();
    loop {
        next.retain(|channel| seen.insert(channel.clone()));
        if next.is_empty() {
            return Ok(causes);
        }
        for row in db::load(sql, &std::mem::take(&mut next))? {
            let cause = patterns.complete(row, now);
            if !cause.is_obsolete() {
                next.extend(cause.needs.iter().cloned());
                causes.push(cause);
            }
        }
    }
}

/// Returns the channels and patterns of the dependents of `causes`, without those themselves.
pub(crate) fn dependents(sql: &mut dyn Sql, causes: &[String]) -> SqlResult<BTreeSet<String>> {
    let mut dependents = BTreeSet::new();
    let mut next = causes.to_vec();
    while !next.is_empty() {
        next = db::needing(sql, &next)?;
        next.retain(|name| !causes.contains(name) && dependents.insert(name.clone()));
    }
    Ok(dependents)
}

/// Makes the dependents of a channel's monitor decide again whether their alerts are held.
pub(crate) fn wake_dependents(
    sql: &mut dyn HubLock,
    channel: &str,
    wakeups: &mut Wakeups,
) -> SqlResult<()> {
    for dependent in dependents(sql, &[channel.to_owned()])? {
        db::expedite_timers(sql, &Pattern::parse(&dependent)?)?;
        wakeups.add_queue(TIMER_QUEUE);
    }
    Ok(())
}

/// Fails with `bad-argument` if the needs of `monitor` would form a cycle, or if one of those that
/// `must_exist` has no monitor.
pub(super) fn check(
    sql: &mut dyn Sql,
    patterns: &PatternMonitors,
    monitor: &MonitorDefinition,
    must_exist: impl Fn(&String) -> bool,
    now: Timestamp,
) -> SqlResult<()> {
    let channel = &monitor.channel;
    let is_changed = monitor.source.is_pattern() && !monitor.needs.is_empty();
    let changed = is_changed.then(|| patterns.with(monitor));
    let patterns = changed.as_ref().unwrap_or(patterns);
    for need in &monitor.needs {
        let causes = causes(sql, patterns, std::slice::from_ref(need), now)?;
        // A device of the pattern would lead back to the need itself.
        let closes_cycle = |cause: &Monitor| {
            cause.needs.contains(channel) || changed.is_some() && cause.needs.contains(need)
        };
        let message = if need == channel {
            format!("{channel} cannot need itself")
        } else if causes.iter().any(closes_cycle) {
            format!("{channel} cannot need {need}, which already needs it; that would be a cycle")
        } else if causes.is_empty() && must_exist(need) {
            format!("{need} has no monitor; add that first, so that {channel} can need it")
        } else {
            continue;
        };
        return Err(ProtocolError::bad_argument(message).into());
    }
    Ok(())
}
