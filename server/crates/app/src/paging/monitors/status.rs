//! The state of a monitor as lists show it.

use super::monitor::{Monitor, Run, State};
use super::rules::Rule;
use super::{history, state, texts};
use hubbub_shared::Timestamp;
use hubbub_shared::protocol::delivery::{MonitorState, RunStatus};
use hubbub_shared::protocol::uptime::PublicState;
use std::ops::Range;

/// Applies what the time has changed, such as a run that an outage excuses, before the monitor's timer
/// has stored that.
pub(super) fn anticipate(monitor: &mut Monitor, outages: &[Range<Timestamp>], now: Timestamp) {
    state::excuse(monitor, outages);
    state::age_values(monitor, outages, now);
}

/// Combines the state of a monitor's schedule with those of its rules. Also returns why it is not up,
/// if a reading or a check is the reason.
pub(super) fn status(monitor: &Monitor, now: Timestamp) -> (MonitorState, Option<String>) {
    let mut alerting = Vec::new();
    let mut faults = Vec::new();
    let mut unknown = None;
    let mut is_recovering = false;
    for (rule, state) in monitor.active_rules() {
        if state.is_some_and(|state| state.is_open || state.is_dismissed) {
            alerting.push(rule);
        }
        match state.and_then(|state| state.verdict.as_ref()) {
            Some(verdict) if !verdict.holds => faults.push(rule.describe("", verdict).1),
            Some(_) if state.is_some_and(|state| state.is_open) => is_recovering = true,
            Some(_) => {}
            None => unknown = unknown.or(Some(rule)),
        }
    }

    let has_readings = !monitor.state.verdicts.rules.is_empty();
    let has_published = has_readings || !monitor.definition.source.is_explicit();
    let spot = monitor.state.verdicts.blind.values().next();
    let no_data = match (spot, unknown.and_then(Rule::condition)) {
        (Some(spot), _) => Some(spot.text.clone()),
        (None, Some(condition)) if has_published => {
            Some(format!("Waiting for a value for {}", condition.text))
        }
        _ => None,
    };
    let is_pending = !faults.is_empty() || monitor.state.failure.is_some();
    let is_held = monitor.state.held_by().is_some() && history::is_up(monitor, now) == Some(false);
    let schedule_state = state::state(monitor, now);
    let state = match schedule_state {
        MonitorState::Down => MonitorState::Down,
        _ if is_held || alerting.iter().any(|rule| !rule.is_warning) => MonitorState::Down,
        _ if !alerting.is_empty() => MonitorState::Warning,
        _ if is_pending => MonitorState::Pending,
        state @ (MonitorState::Late | MonitorState::Running) => state,
        _ if no_data.is_some() => MonitorState::NoData,
        _ if unknown.is_some() => MonitorState::New,
        _ if has_readings && monitor.state.schedule.is_none() => MonitorState::Up,
        state => state,
    };
    let is_silent = schedule_state == MonitorState::Down && !monitor.state.has_failed();
    if is_silent && spot.is_none() && !monitor.definition.source.is_job() {
        let text = texts::lack(monitor).map(|lack| format!("No recent {lack}"));
        faults.insert(0, text.unwrap_or("It has stopped reporting".to_owned()));
    }
    if state == MonitorState::Down && monitor.definition.source.is_job() {
        faults.extend(describe_last_run(&monitor.state).map(str::to_owned));
    }
    let problem = if !faults.is_empty() {
        Some(faults.join("; "))
    } else if is_recovering && spot.is_none() {
        Some("It is good again, and the alert resolves if it stays so".to_owned())
    } else if monitor.definition.is_probe() && !has_readings {
        Some("Waiting for the first check".to_owned())
    } else {
        no_data
    };
    (state, problem)
}

/// Says what was wrong with a job's last finished run, if anything was.
fn describe_last_run(state: &State) -> Option<&'static str> {
    let is_finished = |run: &&Run| run.status != RunStatus::Running;
    match state.runs.iter().rfind(is_finished)?.status {
        RunStatus::Failure => Some("A run has failed"),
        RunStatus::Timeout => Some("A run has not ended in time"),
        RunStatus::Missed => Some("A run is missing"),
        RunStatus::Running | RunStatus::Success | RunStatus::Excused => None,
    }
}

/// Returns the cause that holds a monitor's alert, unless it has another that is no warning.
pub(super) fn held_by(monitor: &Monitor) -> Option<&str> {
    let mut errors = monitor.active_rules().filter(|(rule, _)| !rule.is_warning);
    let has_alert = errors.any(|(_, state)| state.is_some_and(|state| state.is_open));
    (monitor.state.held_by()).filter(|_| !has_alert && !monitor.state.is_down)
}

/// Returns the state that the status page shows, unless the monitor is silenced.
pub(super) fn public_state(monitor: &Monitor, now: Timestamp) -> PublicState {
    match (history::is_up(monitor, now), status(monitor, now).0) {
        (None, _) => PublicState::Unknown,
        (Some(true), MonitorState::Late) if monitor.definition.is_probe() => PublicState::Unknown,
        (Some(false), MonitorState::Down) => PublicState::Down,
        (Some(false), _) | (_, MonitorState::Down) => PublicState::Unstable,
        (Some(true), _) => PublicState::Up,
    }
}
