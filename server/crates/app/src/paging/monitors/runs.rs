//! The bounded list of a job's latest runs.

use super::monitor::{Run, State};
use super::state::grace_ms;
use hubbub_shared::Timestamp;
use hubbub_shared::protocol::delivery::RunStatus;
use hubbub_shared::protocol::limits::{MAX_CONCURRENT_RUNS, MAX_FINISHED_RUNS};

pub(super) fn fail(state: &mut State, description: String, now: Timestamp) {
    if state.failure.replace(description).is_none() {
        state.verdicts.failed_at = now;
    }
    state.is_passing = false;
}

fn running(state: &State) -> impl Iterator<Item = &Run> {
    let runs = state.runs.iter();
    runs.filter(|run| run.status == RunStatus::Running)
}

/// Returns when the oldest run in progress started.
pub(super) fn started_at(state: &State) -> Option<Timestamp> {
    running(state).map(|run| run.at).min()
}

pub(super) fn start_run(state: &mut State, id: Option<&str>, now: Timestamp) {
    // A job that keeps restarting must not postpone its deadline.
    if running(state).any(|run| run.id.as_deref() == id) {
        return;
    }
    if running(state).count() < MAX_CONCURRENT_RUNS {
        add_run(state, now, RunStatus::Running, id);
    } else {
        let description = format!("more than {MAX_CONCURRENT_RUNS} runs are in progress");
        fail(state, description, now);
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

/// Ends the runs whose grace period is over. Returns `true` if there were any.
pub(super) fn time_out_runs(state: &mut State, now: Timestamp) -> bool {
    abandon_runs(state, now.sub_ms(grace_ms(state)), RunStatus::Timeout)
}

/// Ends the runs in progress that had started by `until`. Returns `true` if there were any.
pub(super) fn abandon_runs(state: &mut State, until: Timestamp, status: RunStatus) -> bool {
    let mut has_any = false;
    for run in &mut state.runs {
        if run.status == RunStatus::Running && run.at <= until {
            run.status = status;
            run.id = None;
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
    });
    let finished = state.runs.len() - running(state).count();
    let excess = finished.saturating_sub(MAX_FINISHED_RUNS);
    let runs = &mut state.runs;
    let oldest = runs.extract_if(.., |run| run.status != RunStatus::Running);
    oldest.take(excess).for_each(drop);
}
