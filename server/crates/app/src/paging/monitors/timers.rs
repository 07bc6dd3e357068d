//! Handles the due timers of monitors.

use super::blind;
use super::cache::MonitorCache;
use super::impact::{self, Impact};
use super::monitor::Monitor;
use super::patterns::PatternMonitors;
use super::review::Review;
use super::rules::{PROBE_KEY, WARNING_PRIORITY};
use super::state::{self, Step};
use super::{db, history, texts};
use crate::context::{Result, Server, SqlResult};
use crate::paging::delivery::Wakeups;
use crate::paging::health::{liveness, unchecked};
use crate::paging::hub_message::HubMessage;
use hubbub_shared::Timestamp;
use hubbub_shared::message::alert::{self as header, AlertState, BLIND_KEY, HEARTBEAT_KEY};
use hubbub_shared::message::{Headers, ItemBuf};
use hubbub_shared::names::ClientName;
use hubbub_store::queue::{self, Job};
use hubbub_store::{HubLock, Urgency};
use std::mem;
use std::ops::Range;
use std::sync::Arc;
use std::time::Duration;

const LOOKAHEAD: Duration = Duration::from_secs(60);
/// How long a probe's alert for missing checks is put off. It exceeds [`LOOKAHEAD`], or two such
/// timers would keep making each other due.
const LAPSE_RECHECK: Duration = Duration::from_secs(300);
const MAX_MOVED_TIMERS: usize = 64;
/// The priority of a resolution, for which phones make no sound.
const RESOLUTION_PRIORITY: u8 = 2;

impl Server {
    /// Returns the messages that open or resolve the alerts of the monitors of `timers`, and sets
    /// the other timers anew.
    pub(crate) async fn handle_monitor_timers(
        self: Arc<Self>,
        timers: Vec<Job>,
    ) -> Result<Vec<HubMessage>> {
        // Pings are being rejected. The timers fire again when their leases expire.
        if self.store.is_replica_down() {
            return Ok(Vec::new());
        }
        self.save_activity().await?;
        let delivery = self.delivery.clone();
        let cache = self.effects.monitors.clone();
        let handle = self.store.transact_without_fsync(move |sql| {
            sql.set_urgency(Urgency::Critical)?;
            let sql = sql.lock_hub()?;
            // An outage that has just ended must be known before any deadline is judged.
            let now = delivery.liveness.stamp(sql, false)?;
            let outages = liveness::outages(sql)?;
            let patterns = cache.current_patterns(sql)?;

            let table = delivery.current_table(sql)?;
            let mut review = Review {
                sql,
                patterns: &patterns,
                table: &table,
                access: &delivery.access,
                now,
                wakeups: &mut Wakeups::default(),
                messages: &mut Vec::new(),
            };
            for timer in &timers {
                handle_timer(&mut review, &cache, &outages, timer)?;
            }
            if review.messages.is_empty() {
                move_upcoming_timers(review.sql, &patterns, now)?;
            }
            Ok((mem::take(review.messages), mem::take(review.wakeups)))
        });
        let (messages, wakeups) = handle.await?;
        self.delivery.wake(wakeups);
        Ok(messages)
    }
}

/// Brings the monitor of a timer up to date. Then either adds the message of its next step to the
/// `review`, or sets its timer.
fn handle_timer(
    review: &mut Review<'_>,
    cache: &Arc<MonitorCache>,
    outages: &[Range<Timestamp>],
    timer: &Job,
) -> SqlResult<()> {
    let now = review.now;
    let Some(stored) = db::find(review.sql, timer.key.as_deref().unwrap_or_default())? else {
        return queue::ack(review.sql, &[timer.lease]).map(drop);
    };
    let mut monitor = review.patterns.complete(stored.clone(), now);
    state::catch_up(&mut monitor, outages, now);
    review.update_hold(&mut monitor)?;
    let definition = &monitor.definition;
    if !stored.holds(&monitor) {
        db::update(review.sql, definition, &monitor.state)?;
    }
    history::record(review.sql, &monitor, now)?;

    match state::next_step(&monitor, now) {
        Step::Wait(_) if monitor.is_obsolete() => db::delete(review.sql, &definition.channel),
        Step::Wait(until) => db::set_timer(review.sql, definition, Some(until)),
        Step::Open(_) if is_lapse_reported(review.sql, &monitor)? => {
            db::set_timer(review.sql, definition, Some(now + LAPSE_RECHECK))
        }
        step => {
            let mut impact = None;
            if concerns_dependents(&monitor, &step) {
                impact = impact::assess(review, &definition.channel)?;
            }
            let mut item = alert_item(&monitor, &step, impact);
            if step == Step::OpenBlind {
                (item.headers).set(header::MEMBERS, &blind::members(&monitor, now));
            }
            let message = monitor_message(cache, &monitor, step, item);
            review.messages.push(message);
            Ok(())
        }
    }
}

/// Returns `true` if a step opens or resolves an alert that can hold those of the monitor's dependents.
fn concerns_dependents(monitor: &Monitor, step: &Step) -> bool {
    match step {
        Step::Open(_) | Step::Resolve => !monitor.definition.is_probe(),
        Step::OpenRule(key) | Step::ResolveRule(key) => {
            let mut rules = monitor.rules.iter();
            rules.any(|rule| rule.key() == key && !rule.is_warning)
        }
        _ => false,
    }
}

/// Returns `true` if a monitor is a probe whose missing checks need no alert of their own, because
/// the hub has reported its own fault, or the address is known to be down.
fn is_lapse_reported(sql: &mut dyn HubLock, monitor: &Monitor) -> SqlResult<bool> {
    if !monitor.definition.is_probe() {
        return Ok(false);
    }
    let probe = monitor.state.verdicts.rules.get(PROBE_KEY);
    Ok(probe.is_some_and(|rule| rule.is_open) || unchecked::is_reported(sql)?)
}

/// Sets the timers that would fire within [`LOOKAHEAD`] to their monitors' current deadlines. Moving
/// them one by one would cost two transactions each.
fn move_upcoming_timers(
    sql: &mut dyn HubLock,
    patterns: &PatternMonitors,
    now: Timestamp,
) -> SqlResult<()> {
    for row in db::with_timer_in(sql, now..now + LOOKAHEAD, MAX_MOVED_TIMERS)? {
        state::set_timer(sql, &patterns.complete(row, now), now)?;
    }
    Ok(())
}

/// Returns the message that carries out a monitor's `step`.
fn monitor_message(
    cache: &Arc<MonitorCache>,
    monitor: &Monitor,
    step: Step,
    item: ItemBuf<'static>,
) -> HubMessage {
    // The text of a failure is the job's output, which must not appear to come from the hub.
    let is_relayed = matches!(step, Step::Open(_)) && monitor.state.failure.is_some();
    let channel = monitor.definition.channel.clone();
    let cache = cache.clone();
    let mut message = HubMessage::new(&monitor.definition.channel, item, move |sql| {
        let Some(row) = db::find(sql, &channel)? else {
            return Ok(false);
        };
        let now = hubbub_store::now(sql)?;
        let mut monitor = cache.current_patterns(sql)?.complete(row, now);
        let is_current = state::next_step(&monitor, now) == step;
        if is_current {
            state::complete(&mut monitor, &step, now);
        }
        db::update(sql, &monitor.definition, &monitor.state)?;
        state::set_timer(sql, &monitor, now)?;
        Ok(is_current)
    });
    if is_relayed {
        message.from = ClientName::relay();
    }
    message
}

/// Composes the message with which a step opens or resolves an alert.
fn alert_item(monitor: &Monitor, step: &Step, impact: Option<Impact>) -> ItemBuf<'static> {
    let name = texts::name(&monitor.definition.channel);
    let mut priority = monitor.definition.priority;
    let (key, (mut title, mut text)) = match step {
        Step::Open(text) => (HEARTBEAT_KEY, (format!("{name} is down"), text.clone())),
        Step::Wait(_) => unreachable!("waiting publishes nothing"),
        Step::Resolve if monitor.definition.is_probe() => {
            let text = "Checks have a result again".to_owned();
            (HEARTBEAT_KEY, (format!("{name} is checked again"), text))
        }
        Step::Resolve => {
            let text = if monitor.definition.source.is_job() {
                "The job has reported a success"
            } else {
                "Messages are arriving again"
            };
            (HEARTBEAT_KEY, (format!("{name} is up"), text.to_owned()))
        }
        Step::OpenBlind => {
            priority = WARNING_PRIORITY;
            let title = format!("{name} cannot be judged");
            (BLIND_KEY, (title, blind::alert_text(monitor)))
        }
        Step::ResolveBlind => {
            let text = "No condition lacks usable values any longer".to_owned();
            (BLIND_KEY, (format!("{name} is judged again"), text))
        }
        Step::Retire(key) => {
            let title = format!("{name}: the monitor was changed or deleted");
            let text = "This alert no longer applies";
            (key.as_str(), (title, text.to_owned()))
        }
        Step::OpenRule(key) | Step::ResolveRule(key) => {
            let rule = monitor.rules.iter().find(|rule| rule.key() == key);
            let rule = rule.expect("a step names a rule of its monitor");
            let state = &monitor.state.verdicts.rules[key];
            let observation = state.unreported.as_ref().or(state.verdict.as_ref());
            let observation = observation.expect("a rule acts only on a verdict");
            let (title, mut text) = rule.describe(&name, observation);
            if let Some(probe) = monitor.definition.source.probe() {
                text = format!("{text}\n{}", probe.public_address());
            }
            priority = rule.priority;
            (key.as_str(), (title, text))
        }
    };

    let (state, mut priority) = match step {
        Step::Open(_) | Step::OpenRule(_) | Step::OpenBlind => (AlertState::Open, priority),
        _ => (AlertState::Resolved, RESOLUTION_PRIORITY),
    };
    if let Some(impact) = impact {
        if state == AlertState::Open {
            text = format!("{text}\n{}", impact.sentence);
            priority = priority.max(impact.priority);
        } else if let Some(reservation) = impact.reservation {
            title = format!("{title}, {reservation}");
        }
    }

    let mut headers = Headers::default();
    headers.set("title", &title);
    headers.set("priority", &priority.to_string());
    headers.set(header::STATE, state.as_str());
    headers.set(header::KEY, key);
    if !monitor.definition.source.is_job() || key != HEARTBEAT_KEY {
        headers.set(header::MONITOR, "true");
    }
    ItemBuf::text(text, headers)
}
