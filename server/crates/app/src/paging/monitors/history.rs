//! The changes of each monitor's state, from which its [uptime](super::uptime) is computed.
//!
//! The state follows the verdicts, and not the alerts. So a fault counts although it is tolerated,
//! held or resolved by hand.

use super::monitor::Monitor;
use super::{db, state};
use hubbub_shared::Timestamp;
use hubbub_shared::protocol::limits::{MAX_STATE_CHANGES, MAX_UPTIME_SPAN};
use hubbub_store::{Error, HubLock, Sql, SqlExt, feed};
use std::collections::HashMap;
use std::ops::Range;

/// A time, and whether a monitor was up from then on. That is `None` if it is unknown.
pub(super) type StateChange = (Timestamp, Option<bool>);

/// Returns whether all is as a monitor expects, or `None` if it has no evidence.
pub(super) fn is_up(monitor: &Monitor, now: Timestamp) -> Option<bool> {
    if state::has_lapsed(monitor, now) {
        // That a probe makes no checks says nothing about its target.
        return (!monitor.definition.is_probe()).then_some(false);
    }
    if monitor.breaks_expectation() {
        return Some(false);
    }

    let verdicts = &monitor.state.verdicts;
    let mut expectations = monitor.active_rules().filter(|(rule, _)| !rule.is_warning);
    let is_judged = expectations.all(|(rule, state)| {
        state.is_some_and(|state| state.verdict.is_some())
            && !verdicts.blind.contains_key(rule.key())
    });
    let has_reported = monitor.state.is_passing || !verdicts.rules.is_empty();
    (is_judged && has_reported).then_some(true)
}

/// Stores the state of a channel's monitor, if it has changed. The monitor must have its row.
pub(super) fn record(
    sql: &mut dyn HubLock,
    monitor: &Monitor,
    now: Timestamp,
) -> Result<(), Error> {
    let channel = &monitor.definition.channel;
    let is_up = is_up(monitor, now);
    let select =
        "SELECT at_ms, is_up FROM monitor_change WHERE channel = $1 ORDER BY at_ms DESC LIMIT 1";
    let last: Option<StateChange> = sql.query_opt(select, &[channel])?;
    if last.is_some_and(|(_, was_up)| was_up == is_up) {
        return Ok(());
    }

    // A check that fails may take until its timeout to say so.
    let at = match (last, monitor.state.success_at) {
        (Some(_), Some(checked_at)) if monitor.definition.is_probe() && is_up.is_some() => {
            checked_at
        }
        _ => now,
    };
    let at = last.map_or(at, |(last_at, _)| at.max(last_at));
    let upsert = "INSERT INTO monitor_change (channel, at_ms, is_up) VALUES ($1, $2, $3)
        ON CONFLICT (channel, at_ms) DO UPDATE SET is_up = excluded.is_up";
    sql.send(upsert, &[channel, &at, &is_up])?;
    db::touch(sql, channel)?;

    // The last change before the longest span gives the state at its start.
    let trim = "DELETE FROM monitor_change WHERE channel = $1 AND at_ms < (
        SELECT max(at_ms) FROM (
            SELECT max(at_ms) AS at_ms FROM monitor_change WHERE channel = $1 AND at_ms <= $2
            UNION ALL SELECT at_ms FROM (SELECT at_ms FROM monitor_change WHERE channel = $1
                ORDER BY at_ms DESC LIMIT 1 OFFSET $3) AS oldest
        ) AS bounds)";
    let expiry = now - MAX_UPTIME_SPAN;
    sql.send(trim, &[channel, &expiry, &(MAX_STATE_CHANGES - 1)])
}

/// Returns the changes of the monitors of `channels`, each oldest first.
pub(super) fn load(
    sql: &mut dyn Sql,
    channels: &[String],
) -> Result<HashMap<String, Vec<StateChange>>, Error> {
    let select = "SELECT channel, at_ms, is_up FROM monitor_change WHERE channel = ANY($1)
        ORDER BY channel, at_ms";
    let mut changes = HashMap::<_, Vec<_>>::new();
    if channels.is_empty() {
        return Ok(changes);
    }
    for (channel, change) in sql.query::<(String, StateChange)>(select, &[&channels])? {
        changes.entry(channel).or_default().push(change);
    }
    Ok(changes)
}

/// Returns the periods in which a channel's monitor was down that began after `since`, oldest first.
/// One that lasts ends at [`Timestamp::MAX`].
pub(super) fn outages(
    sql: &mut dyn Sql,
    channel: &str,
    since: Timestamp,
) -> Result<Vec<Range<Timestamp>>, Error> {
    let select =
        "SELECT at_ms, is_up FROM monitor_change WHERE channel = $1 AND at_ms > $2 ORDER BY at_ms";
    let changes: Vec<StateChange> = sql.query(select, &[&channel, &since])?;
    let ends = changes.iter().skip(1).map(|(at, _)| *at);
    let periods = changes.iter().zip(ends.chain([Timestamp::MAX]));
    let outages = periods.filter(|((_, is_up), _)| *is_up == Some(false));
    Ok(outages.map(|((start, _), end)| *start..end).collect())
}

/// Deletes the changes that a clock that was ahead has left in the future. The timers of the monitors
/// then store their states again.
pub(crate) fn rewind(sql: &mut dyn HubLock, now: Timestamp) -> Result<(), Error> {
    sql.send("DELETE FROM monitor_change WHERE at_ms > $1", &[&now])?;
    feed::advance(sql, db::DELETIONS).map(drop)
}
