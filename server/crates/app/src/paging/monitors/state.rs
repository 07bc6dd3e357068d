//! The state machine of a monitor.
//!
//! A success does not move the monitor's timer. When the timer fires, [`catch_up`] accounts for
//! outages and clock corrections, and [`next_step`] decides whether to open an alert, resolve one or
//! keep waiting. Each rule has a state machine of its own, in [`super::rules`].

use super::blind;
use super::cron::CronSchedule;
use super::db::{self, MonitorRow, TIMER_QUEUE};
use super::definition::{MonitorDefinition, MonitorSchedule, Recurrence};
use super::monitor::{Monitor, Run, State};
use super::runs::{
    self, abandon_runs, add_run, fail, finish_run, start_run, started_at, time_out_runs,
};
use super::texts::{failure_alert_text, overdue_text, reported_failure};
use crate::paging::delivery::Wakeups;
use crate::paging::time::Zone;
use hubbub_broker::Item;
use hubbub_shared::Timestamp;
use hubbub_shared::encoding::Payload;
use hubbub_shared::message::Headers;
use hubbub_shared::message::alert::{BLIND_KEY, HEARTBEAT_KEY, RUN_ID};
use hubbub_shared::message::run::RunReport;
use hubbub_shared::protocol::delivery::{MonitorState, RunStatus};
use hubbub_store::{Error, HubLock};
use std::ops::Range;
use std::time::Duration;

/// How far ahead the timer of a monitor is set if it has no deadline.
const IDLE: Duration = Duration::from_secs(86_400);
/// How far from its due time a punctual job may report, because of clock skew and jitter.
const MAX_JITTER_MS: i64 = 60_000;
/// The longest pause between a device's attempts to reconnect, as in Eclipse Paho. Up to this limit,
/// exponential backoff makes the pause about as long as the outage.
const MAX_BACKOFF_MS: i64 = 120_000;

/// The age from which a result can be superseded. Younger ones count in the order of their arrival.
const MIN_LATE_RESULT_MS: u64 = 1_000;

/// How long after its due time and its timeout a probe's check may be recorded.
const PROBE_DELAY: Duration = Duration::from_secs(20);

/// The event that a message reports to a monitor.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Signal {
    /// A job has started.
    Start,
    /// A job has succeeded.
    Success,
    /// A job has failed.
    Failure,
    /// A person has interrupted a supervised run.
    Interruption,
    /// A device or a program has published.
    Activity,
}

/// The next action of a monitor.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) enum Step {
    /// Open the alert for a missed deadline or a failed job, with this text.
    Open(String),
    /// Resolve that alert.
    Resolve,
    /// Open the alert of the rule with this key.
    OpenRule(String),
    /// Resolve the alert of the rule with this key.
    ResolveRule(String),
    /// Open or update the alert for blind conditions.
    OpenBlind,
    /// Resolve that alert.
    ResolveBlind,
    /// Resolve the alert with this key, because its rule or schedule no longer applies.
    Retire(String),
    /// Nothing until this time.
    Wait(Timestamp),
}

/// Records that a device has published `at` an earlier time. Returns `true` if the monitor may have
/// to act before its timer fires.
pub(super) fn record_activity(monitor: &mut Monitor, at: Timestamp, now: Timestamp) -> bool {
    // Skip a message that a later one has overtaken, such as a failure. Times in the future are from
    // a clock that was ahead.
    let last_run_at = monitor.state.runs.last().map(|run| run.at);
    let last = monitor.state.success_at.max(last_run_at);
    if last.is_some_and(|last| at < last && last <= now) {
        return false;
    }
    record(monitor, Signal::Activity, &Item::new(Payload::Text("")), at)
}

/// Takes note that the alert with this key was resolved by hand, if it is the monitor's. The next
/// missed deadline or bad reading opens it again, and the monitor's state stays as it is.
pub(crate) fn rearm(
    sql: &mut dyn HubLock,
    row: &mut MonitorRow,
    key: &str,
    now: Timestamp,
    wakeups: &mut Wakeups,
) -> Result<(), Error> {
    let state = &mut row.state;
    if key == HEARTBEAT_KEY && state.is_down {
        state.is_down = false;
        state.armed_at = now;
        time_out_runs(state, now);
    } else if key == BLIND_KEY && state.verdicts.is_blind {
        state.verdicts.is_blind = false;
    } else if let Some(rule) = state.verdicts.rules.get_mut(key)
        && rule.is_open
    {
        rule.resolve(now);
    } else {
        return Ok(());
    }
    db::update(sql, &row.definition, state)?;
    wake(sql, &row.definition, wakeups)
}

/// Corrects the times that a clock that was ahead has left in the future, and excuses an overdue run
/// if one of the hub's `outages` explains it.
pub(crate) fn catch_up(monitor: &mut Monitor, outages: &[Range<Timestamp>], now: Timestamp) {
    let max_early_ms = if has_cron(&monitor.state) {
        MAX_JITTER_MS
    } else {
        0
    };
    if monitor.state.armed_at > now.add_ms(max_early_ms) {
        monitor.state.armed_at = now;
    }
    monitor.state.success_at = monitor.state.success_at.map(|at| at.min(now));
    if monitor.state.excused_at > Some(now.add_ms(MAX_JITTER_MS + MAX_BACKOFF_MS)) {
        monitor.state.excused_at = None;
    }
    for run in &mut monitor.state.runs {
        run.at = run.at.min(now);
    }
    monitor.state.verdicts.failed_at = monitor.state.verdicts.failed_at.min(now);
    for state in monitor.state.verdicts.rules.values_mut() {
        state.since = state.since.min(now);
    }
    age_values(monitor, outages, now);

    if deadline(monitor).is_some_and(|at| at <= now) {
        excuse(monitor, outages);
    }
}

/// Reverses the verdicts on values that have grown too old. After the last of the `outages`, the
/// device first gets time to reconnect.
pub(super) fn age_values(monitor: &mut Monitor, outages: &[Range<Timestamp>], now: Timestamp) {
    let outage = outages.last().map(|last| until_reconnected(monitor, last));
    let earliest = outage.map_or(Timestamp::EPOCH, |outage| outage.end);
    for rule in &monitor.rules {
        if let Some(state) = monitor.state.verdicts.rules.get_mut(rule.key()) {
            state.age(rule, earliest, now);
        }
    }
}

/// Excuses the runs whose reports were probably lost in one of the `outages`: it covers their due
/// time, or the end or most of their grace period. The monitor then expects the first run after
/// that outage.
///
/// Only one outage counts between two successes, so that frequent ones cannot hide a dead job.
/// `outages` must be sorted.
pub(crate) fn excuse(monitor: &mut Monitor, outages: &[Range<Timestamp>]) {
    let outages = &outages[outages.partition_point(|outage| outage.end <= since(&monitor.state))..];
    if outages.is_empty() || monitor.state.is_down || monitor.state.excused_at.is_some() {
        return;
    }
    let Some(due_at) = expected_at(&monitor.state) else {
        return;
    };
    let period_ms = due_after(&monitor.state, due_at)
        .unwrap_or(due_at)
        .ms_since(due_at);
    let jitter_ms = MAX_JITTER_MS.min(period_ms / 10);
    let unsupervised = runs::running(&monitor.state).filter(|run| !run.is_supervised);
    let first = unsupervised.map(|run| run.at).fold(due_at, Timestamp::min);
    let grace_ms = grace_ms(&monitor.state);
    let grace_end = first.add_ms(grace_ms);
    let explains = |outage: &Range<Timestamp>| {
        let covered_ms = outage.end.min(grace_end).ms_since(outage.start.max(first));
        let covers_due =
            (outage.start.sub_ms(jitter_ms)..=outage.end.add_ms(jitter_ms)).contains(&due_at);
        // A long job reports late in its grace period. A brief outage is unlikely to be the reason.
        let covers_end = outage.end >= grace_end && 10 * covered_ms > grace_ms;
        covers_due || covers_end || 2 * covered_ms > grace_ms
    };
    let mut outages = outages.iter().map(|it| until_reconnected(monitor, it));
    let Some(outage) = outages.rfind(explains) else {
        return;
    };

    monitor.state.excused_at = Some(outage.end.add_ms(jitter_ms));
    if !abandon_runs(&mut monitor.state, outage.end, RunStatus::Excused) {
        add_run(&mut monitor.state, due_at, RunStatus::Excused, None);
    }
}

/// Extends an outage by the time that a monitored device may take to reconnect.
fn until_reconnected(monitor: &Monitor, outage: &Range<Timestamp>) -> Range<Timestamp> {
    if monitor.definition.source.is_job() {
        return outage.clone();
    }
    let backoff_ms = outage.end.ms_since(outage.start).min(MAX_BACKOFF_MS);
    outage.start..outage.end.add_ms(backoff_ms)
}

/// Decides what a monitor must do at `now`.
pub(crate) fn next_step(monitor: &Monitor, now: Timestamp) -> Step {
    match (next_schedule_step(monitor, now), next_rule_step(monitor)) {
        (Step::Wait(_), Some((due_at, step))) if due_at <= now => step,
        (Step::Wait(until), Some((due_at, _))) => Step::Wait(until.min(due_at)),
        (step, _) => step,
    }
}

/// Decides what to do about the alert for a missed deadline or a failed job.
fn next_schedule_step(monitor: &Monitor, now: Timestamp) -> Step {
    let deadline = deadline(monitor).map(|at| at.max(monitor.state.held_until()));
    if let Some(failure) = &monitor.state.failure {
        return match deadline {
            Some(deadline) if now < deadline => Step::Wait(deadline),
            _ => Step::Open(failure_alert_text(failure)),
        };
    }
    if monitor.state.is_down && monitor.state.is_passing {
        return Step::Resolve;
    }
    if monitor.state.is_down && !may_be_down(monitor) {
        return Step::Retire(HEARTBEAT_KEY.to_owned());
    }

    match deadline {
        None => Step::Wait(now + IDLE),
        Some(deadline) if now < deadline => Step::Wait(deadline),
        Some(deadline) => Step::Open(overdue_text(monitor, deadline)),
    }
}

/// Returns `false` if a monitor no longer has a reason for the alert with [`HEARTBEAT_KEY`]: a
/// schedule, or a failure that its channel has reported.
pub(super) fn may_be_down(monitor: &Monitor) -> bool {
    monitor.state.schedule.is_some()
        || monitor.state.has_failed() && monitor.definition.source.is_channel()
}

/// Returns the earliest step that follows from the verdicts, with its due time.
pub(super) fn next_rule_step(monitor: &Monitor) -> Option<(Timestamp, Step)> {
    let mut steps = Vec::from_iter(blind::next_step(monitor));
    for (key, state) in &monitor.state.verdicts.rules {
        let Some(rule) = monitor.rules.iter().find(|rule| rule.key() == key) else {
            return Some((Timestamp::EPOCH, Step::Retire(key.clone())));
        };
        if let Some(mut at) = state.opens_at(rule) {
            if rule.may_be_held(state) && !state.is_open {
                at = at.max(monitor.state.held_until());
            }
            steps.push((at, Step::OpenRule(key.clone())));
        } else if let Some(at) = state.resolves_at(rule) {
            steps.push((at, Step::ResolveRule(key.clone())));
        }
        steps.extend(state.expires_at().map(|at| (at, Step::Wait(at))));
    }
    steps.into_iter().min_by_key(|(due_at, _)| *due_at)
}

/// Sets a monitor's timer to the time of its next step, or of its deletion.
pub(crate) fn set_timer(
    sql: &mut dyn HubLock,
    monitor: &Monitor,
    now: Timestamp,
) -> Result<(), Error> {
    let due_at = match next_step(monitor, now) {
        Step::Wait(until) if !monitor.is_obsolete() => Some(until),
        _ => None,
    };
    db::set_timer(sql, &monitor.definition, due_at)
}

/// Updates a monitor for a step whose message is being published.
pub(crate) fn complete(monitor: &mut Monitor, step: &Step, now: Timestamp) {
    match step {
        Step::Open(_) => {
            // After a reported failure, a success may already have arrived.
            if monitor.state.failure.take().is_none() {
                monitor.state.is_passing = false;
                if !time_out_runs(&mut monitor.state, now) {
                    let due_at = expected_at(&monitor.state).unwrap_or(now);
                    miss(&mut monitor.state, due_at);
                }
            }
            monitor.state.is_down = true;
        }
        Step::Resolve => monitor.state.is_down = false,
        Step::Retire(key) if key == HEARTBEAT_KEY => monitor.state.is_down = false,
        Step::Retire(key) => {
            monitor.state.verdicts.rules.remove(key);
        }
        Step::OpenRule(key) | Step::ResolveRule(key) => {
            let state = monitor.state.verdicts.rules.entry(key.clone()).or_default();
            match monitor.rules.iter().find(|rule| rule.key() == key) {
                Some(rule) if matches!(step, Step::OpenRule(_)) => state.open(rule, now),
                _ => state.resolve(now),
            }
        }
        Step::OpenBlind => blind::report(monitor, now),
        Step::ResolveBlind => monitor.state.verdicts.is_blind = false,
        Step::Wait(_) => {}
    }
}

/// Takes note that the report which was `due_at` this time is missing, unless that is known.
pub(super) fn miss(state: &mut State, due_at: Timestamp) {
    state.is_passing = false;
    let is_listed = |run: &Run| run.status == RunStatus::Missed && run.at == due_at;
    if !state.runs.iter().any(is_listed) {
        add_run(state, due_at, RunStatus::Missed, None);
    }
}

/// Returns when a monitor opens its alert for a missed deadline or a failed job, unless a message
/// arrives. Returns `None` while that alert is unresolved, and if silence is no fault.
pub(crate) fn deadline(monitor: &Monitor) -> Option<Timestamp> {
    if monitor.state.is_down {
        return None;
    }
    if monitor.state.failure.is_some() {
        return Some(
            monitor.state.verdicts.failed_at + Duration::from_secs(monitor.definition.for_s),
        );
    }
    let state = &monitor.state;
    let mut deadline = expected_at(state)?.add_ms(grace_ms(state));
    // A supervised run has until the next one's deadline. Only the first since the last success
    // counts, so that a job that keeps restarting does not postpone it again.
    let supervised = runs::running(state).filter(|run| run.is_supervised);
    let starts = supervised.map(|run| run.at);
    let reported_at = state.success_at.unwrap_or(state.armed_at);
    if let Some(started_at) = starts.filter(|at| *at >= reported_at).min() {
        deadline = deadline.max(deadline_of_next_run(state, started_at)?);
    }
    let limits = runs::running(state).filter_map(|run| runs::hung_at(state, run));
    limits.chain([deadline]).min()
}

/// Returns the deadline of the run that follows the one that has `started_at` this time.
pub(super) fn deadline_of_next_run(state: &State, started_at: Timestamp) -> Option<Timestamp> {
    deadline_after(state, early_run(state, started_at).unwrap_or(started_at))
}

/// Returns the deadline that a report `at` this time sets, if there is a schedule.
pub(super) fn deadline_after(state: &State, at: Timestamp) -> Option<Timestamp> {
    let due_at = match state.schedule.as_ref()?.every_s() {
        Some(every_s) => at + Duration::from_secs(every_s),
        None => due_after(state, at)?,
    };
    Some(due_at.add_ms(grace_ms(state)))
}

/// Returns `true` if somebody has resolved the alert for a missed deadline or a failed job, and no
/// success has followed.
fn is_dismissed(monitor: &Monitor) -> bool {
    let state = &monitor.state;
    let is_bad = |run: &Run| {
        matches!(
            run.status,
            RunStatus::Missed | RunStatus::Failure | RunStatus::Timeout
        )
    };
    let has_failed = !state.is_passing && state.runs.iter().any(is_bad);
    has_failed && state.failure.is_none() && may_be_down(monitor)
}

/// Returns `true` if a deadline has passed or a job has failed, and no success has followed.
pub(super) fn has_lapsed(monitor: &Monitor, now: Timestamp) -> bool {
    let state = &monitor.state;
    if state.is_down || state.failure.is_some() {
        return !state.is_passing;
    }
    is_dismissed(monitor) || deadline(monitor).is_some_and(|at| at <= now)
}

/// Returns the state that lists show for a monitor's schedule.
pub(crate) fn state(monitor: &Monitor, now: Timestamp) -> MonitorState {
    let probe = monitor.definition.source.probe();
    let delay = probe.map_or(Duration::ZERO, |probe| probe.timeout() + PROBE_DELAY);
    if monitor.state.is_down {
        MonitorState::Down
    } else if started_at(&monitor.state).is_some() {
        MonitorState::Running
    } else if is_dismissed(monitor) {
        MonitorState::Down
    } else if expected_at(&monitor.state).is_some_and(|at| at + delay <= now) {
        MonitorState::Late
    } else if monitor.state.is_passing {
        MonitorState::Up
    } else {
        MonitorState::New
    }
}

pub(super) fn grace_ms(state: &State) -> i64 {
    let schedule = state.schedule.as_ref();
    schedule.map_or(0, |schedule| schedule.grace_s as i64 * 1000)
}

/// Returns the time from which the schedule counts.
fn since(state: &State) -> Timestamp {
    state
        .armed_at
        .max(state.success_at.unwrap_or(Timestamp::EPOCH))
}

/// Returns when the next message is due.
pub(super) fn expected_at(state: &State) -> Option<Timestamp> {
    let excused_at = state.excused_at.unwrap_or(Timestamp::EPOCH);
    due_after(state, since(state).max(excused_at))
}

/// Returns the first time after `after` at which the schedule has a run.
fn due_after(state: &State, after: Timestamp) -> Option<Timestamp> {
    match &state.schedule.as_ref()?.times {
        Recurrence::Every(seconds) => {
            let every_ms = *seconds as i64 * 1000;
            let elapsed_ms = after.ms_since(since(state)).rem_euclid(every_ms);
            Some(after.add_ms(every_ms - elapsed_ms))
        }
        Recurrence::Cron { expression, tz } => {
            let zone = Zone::get(tz.as_deref()).ok()?;
            CronSchedule::parse(expression, zone)
                .ok()?
                .next_after(after)
        }
    }
}

fn has_cron(state: &State) -> bool {
    matches!(
        state.schedule,
        Some(MonitorSchedule {
            times: Recurrence::Cron { .. },
            ..
        })
    )
}

/// Returns the due time of the cron job's run for which a success at `now` is slightly early.
fn early_run(state: &State, now: Timestamp) -> Option<Timestamp> {
    if !has_cron(state) {
        return None;
    }
    let next = due_after(state, now).filter(|at| at.ms_since(now) <= MAX_JITTER_MS)?;
    let period_ms = due_after(state, next)?.ms_since(next);
    let is_late_run = !state.is_down && expected_at(state)? <= now;
    (!is_late_run && next.ms_since(now) <= period_ms / 2).then_some(next)
}

/// Applies one message. Returns `true` if the monitor may have to act before its timer fires.
pub(super) fn record(
    monitor: &mut Monitor,
    signal: Signal,
    item: &Item<'_>,
    now: Timestamp,
) -> bool {
    let headers = Headers::trusted(item.headers);
    let id = headers.get(RUN_ID);
    let id = id.as_deref();
    if monitor.state.is_down {
        time_out_runs(&mut monitor.state, now);
    }
    if let Some((id, report)) = id.zip(RunReport::from_headers(&headers))
        && signal != Signal::Activity
    {
        return record_supervised(monitor, signal, item, id, &report, now);
    }

    match signal {
        Signal::Failure => {
            finish_run(&mut monitor.state, id, RunStatus::Failure, now);
            fail(
                &mut monitor.state,
                reported_failure(item).unwrap_or_default(),
                now,
            );
            return true;
        }
        Signal::Start => {
            start_run(&mut monitor.state, id, now);
            return true;
        }
        Signal::Success => finish_run(&mut monitor.state, id, RunStatus::Success, now),
        Signal::Activity if !monitor.definition.source.is_job() => {
            // Record only the first of consecutive successes, which would otherwise push the missed
            // runs out of the history.
            if monitor.state.runs.last().map(|run| run.status) != Some(RunStatus::Success) {
                add_run(&mut monitor.state, now, RunStatus::Success, None);
            }
        }
        Signal::Activity | Signal::Interruption => return false,
    }
    record_success(monitor, signal, now)
}

/// Like [`record`], for a `report` about the supervised run `id`.
fn record_supervised(
    monitor: &mut Monitor,
    signal: Signal,
    item: &Item<'_>,
    id: &str,
    report: &RunReport,
    now: Timestamp,
) -> bool {
    let state = &mut monitor.state;
    let status = match signal {
        Signal::Start => RunStatus::Running,
        Signal::Success | Signal::Activity => RunStatus::Success,
        Signal::Failure => RunStatus::Failure,
        Signal::Interruption => {
            runs::forget_run(state, id);
            return true;
        }
    };
    let at = runs::event_time(report, now);
    let is_superseded = report.is_superseded
        || report.age_ms >= MIN_LATE_RESULT_MS && Some(at) < runs::last_result_at(state);
    if !runs::list_supervised(state, id, status, report, now) {
        return false;
    }

    // A success that is itself overdue would resolve the alert only to open it again.
    let is_overdue = state.is_down && deadline_after(state, at).is_some_and(|end| end <= now);
    match status {
        _ if is_superseded => {}
        RunStatus::Failure => fail(state, reported_failure(item).unwrap_or_default(), now),
        RunStatus::Success if is_overdue && report.age_ms >= MIN_LATE_RESULT_MS => {}
        RunStatus::Success => _ = record_success(monitor, signal, at),
        _ => {}
    }
    // The end of a run can bring the deadline forward.
    true
}

/// Notes a sign of life. Returns `true` if the monitor may have to act before its timer fires.
fn record_success(monitor: &mut Monitor, signal: Signal, now: Timestamp) -> bool {
    let is_tolerated = monitor.state.failure.is_some() && deadline(monitor) > Some(now);
    if is_tolerated {
        monitor.state.failure = None;
    }
    // A search of the schedule can be slow, so do it only once for a batch of a device's messages.
    let is_same_batch = signal == Signal::Activity && monitor.state.success_at == Some(now);
    if !is_same_batch && let Some(due_at) = early_run(&monitor.state, now) {
        monitor.state.armed_at = due_at;
    }
    monitor.state.success_at = Some(now);
    monitor.state.is_passing = true;
    let was_excused = monitor.state.excused_at.take().is_some();
    was_excused || monitor.state.is_down || is_tolerated || monitor.state.verdicts.hold.is_some()
}

/// Makes a monitor's timer due.
pub(super) fn wake(
    sql: &mut dyn HubLock,
    monitor: &MonitorDefinition,
    wakeups: &mut Wakeups,
) -> Result<(), Error> {
    wakeups.add_queue(TIMER_QUEUE);
    db::set_timer(sql, monitor, None)
}

#[cfg(test)]
mod tests {
    use super::*;
    use hubbub_shared::message::alert::HEARTBEAT;
    use hubbub_shared::protocol::limits::{MAX_CONCURRENT_RUNS, MAX_FINISHED_RUNS};

    fn at(seconds: i64) -> Timestamp {
        Timestamp::from_unix_ms(seconds * 1000)
    }

    /// Returns a monitor that was created at time 0, and expects a message every 100 s with 10 s of
    /// grace.
    fn monitor() -> Monitor {
        scheduled(Recurrence::Every(100), 10)
    }

    fn scheduled(times: Recurrence, grace_s: u64) -> Monitor {
        Monitor {
            definition: MonitorDefinition::default(),
            state: State {
                schedule: Some(MonitorSchedule { times, grace_s }),
                ..State::default()
            },
            rules: Vec::new(),
            needs: Vec::new(),
        }
    }

    fn ping(monitor: &mut Monitor, signal: &str, at_s: i64) {
        ping_run(monitor, signal, 0, at_s);
    }

    fn ping_run(monitor: &mut Monitor, signal: &str, id: usize, at_s: i64) {
        let headers = format!(r#"{{"{HEARTBEAT}":"{signal}","{RUN_ID}":"{id}"}}"#);
        let item = Item {
            headers: Some(&headers),
            ..Item::new(Payload::Text("exit status 3"))
        };
        let signal = match signal {
            "start" => Signal::Start,
            "success" => Signal::Success,
            _ => Signal::Failure,
        };
        record(monitor, signal, &item, at(at_s));
    }

    fn step(monitor: &mut Monitor, at_s: i64) -> Step {
        let step = next_step(monitor, at(at_s));
        complete(monitor, &step, at(at_s));
        step
    }

    #[test]
    fn job_that_never_ran_opens_once_and_resolves_on_success() {
        let mut monitor = monitor();
        assert_eq!(step(&mut monitor, 109), Step::Wait(at(110)));
        assert!(matches!(step(&mut monitor, 110), Step::Open(_)));
        assert!(matches!(step(&mut monitor, 500), Step::Wait(_)));

        ping(&mut monitor, "success", 600);
        assert_eq!(step(&mut monitor, 600), Step::Resolve);
        assert_eq!(step(&mut monitor, 600), Step::Wait(at(710)));
    }

    #[test]
    fn failure_is_reported_even_if_a_success_follows_at_once() {
        let mut monitor = monitor();
        ping(&mut monitor, "fail", 5);
        ping(&mut monitor, "success", 5);
        assert_eq!(
            step(&mut monitor, 5),
            Step::Open("The job failed: exit status 3".into())
        );
        assert_eq!(step(&mut monitor, 5), Step::Resolve);
    }

    #[test]
    fn failures_are_tolerated_from_the_first() {
        let mut monitor = monitor();
        monitor.definition.for_s = 250;
        ping(&mut monitor, "fail", 100);
        ping(&mut monitor, "success", 200);
        assert_eq!(step(&mut monitor, 200), Step::Wait(at(310)));

        for at_s in [300, 400, 500] {
            ping(&mut monitor, "fail", at_s);
            assert_eq!(step(&mut monitor, at_s), Step::Wait(at(550)));
        }
        assert!(matches!(step(&mut monitor, 550), Step::Open(_)));
    }

    #[test]
    fn outage_excuses_only_the_runs_that_it_explains() {
        for (start_s, outage_s, deadline_s) in [
            (None, 20..80, 110),
            (None, 99..101, 210),
            (None, 50..350, 410),
            // The run is due at 200 s too, but may be reported early.
            (None, 50..195, 310),
            (Some(20), 21..23, 30),
            (Some(20), 21..40, 110),
        ] {
            let mut monitor = monitor();
            if let Some(start_s) = start_s {
                ping(&mut monitor, "start", start_s);
            }
            let outage = at(outage_s.start)..at(outage_s.end);
            excuse(&mut monitor, &[outage]);
            assert_eq!(deadline(&monitor), Some(at(deadline_s)), "{outage_s:?}");
        }
    }

    #[test]
    fn early_ping_counts_unless_it_is_late_for_the_previous_run() {
        for (cron, ping_s, expected_s) in [
            ("0 1 * * *", 3_580, 90_000),
            ("0 1 * * *", 3_000, 3_600),
            ("* * * * *", 10, 60),
            ("* * * * *", 58, 120),
            ("* * * * *", 118, 120),
        ] {
            let times = Recurrence::Cron {
                expression: cron.to_owned(),
                tz: Some("UTC".to_owned()),
            };
            let mut monitor = scheduled(times, 0);
            ping(&mut monitor, "success", ping_s);
            catch_up(&mut monitor, &[], at(ping_s));
            assert_eq!(
                expected_at(&monitor.state),
                Some(at(expected_s)),
                "{ping_s}"
            );
        }
    }

    #[test]
    fn runs_are_bounded_but_none_in_progress_is_forgotten() {
        let mut monitor = monitor();
        ping(&mut monitor, "start", 1);
        for id in 1..100 {
            ping_run(&mut monitor, "success", id, 2);
        }
        assert_eq!(monitor.state.runs.len(), MAX_FINISHED_RUNS + 1);
        assert_eq!(step(&mut monitor, 2), Step::Wait(at(11)));

        for id in 1..100 {
            ping_run(&mut monitor, "start", id, 3);
        }
        assert_eq!(
            monitor.state.runs.len(),
            MAX_FINISHED_RUNS + MAX_CONCURRENT_RUNS
        );
        assert!(matches!(step(&mut monitor, 3), Step::Open(_)));
    }
}
