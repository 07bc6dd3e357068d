//! The bounded list of a job's latest runs.

use super::monitor::{Run, State};
use super::state::{deadline_of_next_run, grace_ms};
use hubbub_shared::Timestamp;
use hubbub_shared::message::run::RunReport;
use hubbub_shared::protocol::delivery::RunStatus;
use hubbub_shared::protocol::limits::{MAX_CONCURRENT_RUNS, MAX_FINISHED_RUNS};

/// The longest age, duration or time limit of a run that is believed: about 30 years.
const MAX_REPORTED_MS: u64 = 1_000_000_000_000;

pub(super) fn fail(state: &mut State, description: String, now: Timestamp) {
    if state.failure.replace(description).is_none() {
        state.verdicts.failed_at = now;
    }
    state.is_passing = false;
}

pub(super) fn running(state: &State) -> impl Iterator<Item = &Run> {
    let runs = state.runs.iter();
    runs.filter(|run| run.status == RunStatus::Running)
}

/// Returns when the oldest run in progress started.
pub(super) fn started_at(state: &State) -> Option<Timestamp> {
    running(state).map(|run| run.at).min()
}

/// Returns when a run in progress counts as hung by its own time, whatever the schedule expects.
pub(super) fn hung_at(state: &State, run: &Run) -> Option<Timestamp> {
    let limit_ms = if run.is_supervised { run.limit_ms? } else { 0 };
    Some(run.at.add_ms(to_offset(limit_ms) + grace_ms(state)))
}

/// Returns when the event happened about which `report` has arrived `now`.
pub(super) fn event_time(report: &RunReport, now: Timestamp) -> Timestamp {
    now.sub_ms(to_offset(report.age_ms))
}

fn to_offset(reported_ms: u64) -> i64 {
    reported_ms.min(MAX_REPORTED_MS) as i64
}

/// Returns when the latest success or failure was.
pub(super) fn last_result_at(state: &State) -> Option<Timestamp> {
    let failures = (state.runs.iter()).filter(|run| run.status == RunStatus::Failure);
    let ends = failures.map(|run| run.at.add_ms(to_offset(run.duration_ms.unwrap_or(0))));
    ends.max().max(state.success_at)
}

/// Lists a supervised run with the `status` that a report gives it. Returns `false` if the report is
/// no news, because it is a retry, or a start that has arrived after the end.
pub(super) fn list_supervised(
    state: &mut State,
    id: &str,
    status: RunStatus,
    report: &RunReport,
    now: Timestamp,
) -> bool {
    let is_start = status == RunStatus::Running;
    if let Some(index) = (state.runs.iter()).position(|run| run.id.as_deref() == Some(id)) {
        if is_start || state.runs[index].duration_ms.is_some() {
            return false;
        }
        state.runs.remove(index);
    }
    time_out_lost_runs(state, now);
    if is_start && !has_room(state, now) {
        return true;
    }

    let duration_ms = report.duration_ms.unwrap_or(0);
    let run = Run {
        at: event_time(report, now).sub_ms(to_offset(duration_ms)),
        status,
        duration_ms: (!is_start).then_some(duration_ms),
        id: Some(id.to_owned()),
        is_supervised: true,
        limit_ms: report.limit_ms,
    };
    // A result can be late. It must still follow the missed deadlines that preceded its end.
    let happened_at = event_time(report, now);
    let index = state.runs.iter().rposition(|other| other.at <= happened_at);
    state.runs.insert(index.map_or(0, |index| index + 1), run);
    drop_oldest(state);
    true
}

/// Forgets a run in progress that a person has interrupted. It has neither succeeded nor failed.
pub(super) fn forget_run(state: &mut State, id: &str) {
    let runs = &mut state.runs;
    runs.retain(|run| run.status != RunStatus::Running || run.id.as_deref() != Some(id));
}

/// Ends the overdue supervised runs without a time limit that a success has overtaken, as after a
/// reboot. They open no alert, because the job works.
fn time_out_lost_runs(state: &mut State, now: Timestamp) {
    time_out_where(state, |state, run| {
        let is_overtaken = Some(run.at) < state.success_at;
        is_overtaken && hung_at(state, run).is_none() && is_overdue(state, run, now)
    });
}

fn is_overdue(state: &State, run: &Run, now: Timestamp) -> bool {
    let next_deadline = deadline_of_next_run(state, run.at).filter(|_| run.is_supervised);
    let mut deadlines = hung_at(state, run).into_iter().chain(next_deadline);
    deadlines.any(|deadline| deadline <= now)
}

/// Returns `true` if another run may start. Otherwise, the job has failed.
fn has_room(state: &mut State, now: Timestamp) -> bool {
    let has_room = running(state).count() < MAX_CONCURRENT_RUNS;
    if !has_room {
        let description = format!("more than {MAX_CONCURRENT_RUNS} runs are in progress");
        fail(state, description, now);
    }
    has_room
}

pub(super) fn start_run(state: &mut State, id: Option<&str>, now: Timestamp) {
    // A job that keeps restarting must not postpone its deadline.
    if running(state).any(|run| run.id.as_deref() == id) {
        return;
    }
    if has_room(state, now) {
        add_run(state, now, RunStatus::Running, id);
    }
}

pub(super) fn finish_run(state: &mut State, id: Option<&str>, status: RunStatus, now: Timestamp) {
    let is_match = |run: &&mut Run| run.status == RunStatus::Running && run.id.as_deref() == id;
    let Some(run) = state.runs.iter_mut().find(is_match) else {
        return add_run(state, now, status, None);
    };
    run.status = status;
    run.duration_ms = u64::try_from(now.ms_since(run.at)).ok();
    run.id = None;
}

/// Ends the runs whose time is over. Returns `true` if there were any.
pub(super) fn time_out_runs(state: &mut State, now: Timestamp) -> bool {
    time_out_where(state, |state, run| is_overdue(state, run, now))
}

fn time_out_where(state: &mut State, is_over: impl Fn(&State, &Run) -> bool) -> bool {
    let mut has_any = false;
    for index in 0..state.runs.len() {
        let run = &state.runs[index];
        if run.status == RunStatus::Running && is_over(state, run) {
            abandon(&mut state.runs[index], RunStatus::Timeout);
            has_any = true;
        }
    }
    has_any
}

fn abandon(run: &mut Run, status: RunStatus) {
    run.status = status;
    // The result of a supervised run may still arrive from its spool.
    if !run.is_supervised {
        run.id = None;
    }
}

/// Ends the runs in progress that had started by `until`. Returns `true` if there were any.
pub(super) fn abandon_runs(state: &mut State, until: Timestamp, status: RunStatus) -> bool {
    let mut has_any = false;
    for run in &mut state.runs {
        if run.status == RunStatus::Running && run.at <= until {
            abandon(run, status);
            has_any = true;
        }
    }
    has_any
}

pub(super) fn add_run(state: &mut State, at: Timestamp, status: RunStatus, id: Option<&str>) {
    state.runs.push(Run {
        at,
        status,
        duration_ms: None,
        id: id.map(str::to_owned),
        is_supervised: false,
        limit_ms: None,
    });
    drop_oldest(state);
}

fn drop_oldest(state: &mut State) {
    let finished = state.runs.len() - running(state).count();
    let excess = finished.saturating_sub(MAX_FINISHED_RUNS);
    let runs = &mut state.runs;
    let oldest = runs.extract_if(.., |run| run.status != RunStatus::Running);
    oldest.take(excess).for_each(drop);
}
