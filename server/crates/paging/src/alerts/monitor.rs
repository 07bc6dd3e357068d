//! The state machine of a heartbeat monitor.
//!
//! The transaction that stores a message on a monitored channel also records it in the monitor's
//! row. A success does not move the monitor's timer. When the timer fires, [`next_step`] decides
//! whether to open the alert, resolve it or keep waiting.

use super::schedule::CronSchedule;
use crate::delivery::Wakeups;
use crate::delivery::hours::time_zone;
use hubbub_hub::{Item, Timestamp};
use hubbub_shared::message::Headers;
use hubbub_shared::message::alert::HEARTBEAT;
use hubbub_shared::protocol::delivery::HeartbeatState;
use hubbub_shared::protocol::limits::MAX_SHORT_TEXT_BYTES;
use hubbub_store::repository::monitors::{self, Monitor, TIMER_QUEUE};
use hubbub_store::repository::{self, lock_hub};
use hubbub_store::{Error, Sql};

/// How far ahead the timer of a monitor is set if it has no deadline.
const IDLE_MS: i64 = 86_400_000;

/// What a monitor must do next.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Step {
    /// Open the alert, with this text.
    Open(String),
    Resolve,
    /// Nothing until this time, in milliseconds since the Unix epoch.
    Wait(i64),
}

/// Records a monitored channel's new messages, other than those of alerts.
pub fn record_messages<'a>(
    sql: &mut dyn Sql,
    channel: &str,
    items: impl Iterator<Item = &'a Item<'a>>,
    wakeups: &mut Wakeups,
) -> Result<(), Error> {
    lock_hub(sql)?;
    let Some(mut monitor) = monitors::get(sql, channel)? else {
        return Ok(());
    };

    let now_ms = repository::now_ms(sql)?;
    let mut is_urgent = false;
    for item in items {
        is_urgent |= record(&mut monitor, item, now_ms);
    }
    monitors::update(sql, &monitor)?;
    if is_urgent {
        wake(sql, channel, wakeups)?;
    }
    Ok(())
}

/// Restarts the clock of a monitor whose alert was resolved by hand, so that the next missed
/// deadline opens it again.
pub(super) fn rearm(
    sql: &mut dyn Sql,
    channel: &str,
    now_ms: i64,
    wakeups: &mut Wakeups,
) -> Result<(), Error> {
    let Some(mut monitor) = monitors::get(sql, channel)?.filter(|monitor| monitor.is_down) else {
        return Ok(());
    };
    (monitor.is_down, monitor.armed_ms, monitor.started_ms) = (false, now_ms, None);
    monitors::update(sql, &monitor)?;
    wake(sql, channel, wakeups)
}

/// Decides what a monitor must do at `now_ms`. `resumed_ms` is the end of the hub's last outage.
pub fn next_step(monitor: &Monitor, resumed_ms: i64, now_ms: i64) -> Step {
    if let Some(failure) = &monitor.failure {
        return Step::Open(failure_alert_text(failure));
    }
    if monitor.is_down && monitor.is_passing {
        return Step::Resolve;
    }

    let time = |unix_ms| format!("{}Z", &Timestamp::from_unix_ms(unix_ms).as_str()[..19]);
    match deadline_ms(monitor, resumed_ms) {
        None => Step::Wait(now_ms + IDLE_MS),
        Some(deadline_ms) if now_ms < deadline_ms => Step::Wait(deadline_ms),
        Some(_) => Step::Open(match (monitor.started_ms, monitor.success_ms) {
            (Some(at_ms), _) => format!("The job started at {} but has not finished", time(at_ms)),
            (None, Some(at_ms)) => format!("No heartbeat since {}", time(at_ms)),
            (None, None) => format!(
                "No heartbeat since the monitor was created at {}",
                time(monitor.created_ms)
            ),
        }),
    }
}

/// Returns the description that a monitor stores, if `item` reports a failure.
pub fn reported_failure(item: &Item<'_>) -> Option<String> {
    let is_failure = Headers::trusted(item.headers).get(HEARTBEAT)? == "fail";
    let text = item.payload.to_text();
    is_failure.then(|| text[..text.floor_char_boundary(MAX_SHORT_TEXT_BYTES)].to_owned())
}

/// Returns the text of the alert for a [`reported_failure`].
pub fn failure_alert_text(failure: &str) -> String {
    format!("The job failed: {failure}")
}

/// Sets a monitor's timer to the time of its next step.
pub fn set_timer(
    sql: &mut dyn Sql,
    monitor: &Monitor,
    resumed_ms: i64,
    now_ms: i64,
) -> Result<(), Error> {
    let due_ms = match next_step(monitor, resumed_ms, now_ms) {
        Step::Wait(until_ms) => Some(until_ms),
        Step::Open(_) | Step::Resolve => None,
    };
    monitors::set_timer(sql, &monitor.channel, due_ms)
}

/// Updates a monitor for a step whose message is being published.
pub fn complete(monitor: &mut Monitor, step: &Step) {
    match step {
        Step::Open(_) => {
            // After a reported failure, a success may already have arrived.
            if monitor.failure.take().is_none() {
                (monitor.is_passing, monitor.started_ms) = (false, None);
            }
            monitor.is_down = true;
        }
        Step::Resolve => monitor.is_down = false,
        Step::Wait(_) => {}
    }
}

/// Returns when a monitor opens its alert unless a message arrives, in milliseconds since the Unix
/// epoch. Returns `None` while it is down.
///
/// Messages may have been lost during an outage, so the deadline is at least one grace period after
/// `resumed_ms`.
pub fn deadline_ms(monitor: &Monitor, resumed_ms: i64) -> Option<i64> {
    let expected_ms = expected_ms(monitor)
        .into_iter()
        .chain(monitor.started_ms)
        .min()?;
    (!monitor.is_down).then(|| expected_ms.max(resumed_ms) + monitor.grace_s as i64 * 1000)
}

/// Returns the state that lists show.
pub fn state(monitor: &Monitor, now_ms: i64) -> HeartbeatState {
    if monitor.is_down {
        HeartbeatState::Down
    } else if monitor.started_ms.is_some() {
        HeartbeatState::Running
    } else if expected_ms(monitor).is_some_and(|at_ms| at_ms <= now_ms) {
        HeartbeatState::Late
    } else if monitor.is_passing {
        HeartbeatState::Up
    } else {
        HeartbeatState::New
    }
}

/// Returns when the next message is due.
fn expected_ms(monitor: &Monitor) -> Option<i64> {
    let since_ms = monitor.armed_ms.max(monitor.success_ms.unwrap_or(0));
    let Some(cron) = &monitor.cron else {
        return Some(since_ms + monitor.every_s? as i64 * 1000);
    };
    let (zone, _) = time_zone(monitor.tz.as_deref()).ok()?;
    CronSchedule::parse(cron, zone).ok()?.next_after(since_ms)
}

/// Applies one message. Returns `true` if the monitor may have to act before its timer fires.
fn record(monitor: &mut Monitor, item: &Item<'_>, now_ms: i64) -> bool {
    match Headers::trusted(item.headers).get(HEARTBEAT).as_deref() {
        Some("log") => false,
        Some("start") => {
            // A job that keeps restarting must not postpone its deadline.
            monitor.started_ms.get_or_insert(now_ms);
            true
        }
        Some("fail") => {
            monitor.failure = reported_failure(item);
            (monitor.is_passing, monitor.started_ms) = (false, None);
            true
        }
        _ => {
            (monitor.success_ms, monitor.started_ms) = (Some(now_ms), None);
            monitor.is_passing = true;
            monitor.is_down
        }
    }
}

fn wake(sql: &mut dyn Sql, channel: &str, wakeups: &mut Wakeups) -> Result<(), Error> {
    wakeups.add_queue(TIMER_QUEUE);
    monitors::set_timer(sql, channel, None)
}

#[cfg(test)]
mod tests {
    use super::*;
    use hubbub_shared::encoding::Payload;

    /// Returns a monitor that was created at time 0, and expects a message every 100 s with 10 s of
    /// grace.
    fn monitor() -> Monitor {
        Monitor {
            every_s: Some(100),
            grace_s: 10,
            ..Monitor::default()
        }
    }

    fn ping(monitor: &mut Monitor, signal: &str, at_s: i64) {
        let headers = format!(r#"{{"heartbeat":"{signal}"}}"#);
        let item = Item {
            headers: Some(&headers),
            ..Item::new(Payload::Text("exit status 3"))
        };
        record(monitor, &item, at_s * 1000);
    }

    fn step(monitor: &mut Monitor, at_s: i64) -> Step {
        let step = next_step(monitor, 0, at_s * 1000);
        complete(monitor, &step);
        step
    }

    #[test]
    fn job_that_never_ran_opens_once_and_resolves_on_success() {
        let mut monitor = monitor();
        ping(&mut monitor, "log", 50);
        assert_eq!(step(&mut monitor, 109), Step::Wait(110_000));
        assert!(matches!(step(&mut monitor, 110), Step::Open(_)));
        assert!(matches!(step(&mut monitor, 500), Step::Wait(_)));

        ping(&mut monitor, "success", 600);
        assert_eq!(step(&mut monitor, 600), Step::Resolve);
        assert_eq!(step(&mut monitor, 600), Step::Wait(710_000));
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
    fn grace_limits_the_run_time_and_follows_an_outage() {
        let mut monitor = monitor();
        assert_eq!(deadline_ms(&monitor, 300_000), Some(310_000));
        ping(&mut monitor, "start", 20);
        assert_eq!(deadline_ms(&monitor, 0), Some(30_000));
    }
}
