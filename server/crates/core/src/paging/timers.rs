//! The handlers for the timers of alerts, rotations and monitors.
//!
//! A first transaction handles the timers that need no message. Each of the others stays leased
//! until the transaction of its message, which checks the state again and sets the timer anew.

use crate::context::{Result, Server};
use crate::publish::effects::{AlertAuthor, Precondition};
use crate::publish::single::SingleMessage;
use crate::publish::submission::PublishFuture;
use hubbub_hub::TurnContext;
use hubbub_paging::alerts::escalation::{Pager, expiry_ms};
use hubbub_paging::alerts::monitor::{self, Step};
use hubbub_paging::alerts::transition;
use hubbub_paging::delivery::hand_over::{self, Announcer};
use hubbub_paging::delivery::{Wakeups, reminder};
use hubbub_shared::clock;
use hubbub_shared::message::alert::{self as header, AlertState};
use hubbub_shared::message::{Headers, ItemBuf};
use hubbub_shared::names::{ClientName, HUB_SENDER};
use hubbub_store::Urgency;
use hubbub_store::repository::alerts::{self, Alert};
use hubbub_store::repository::monitors::{self, Monitor};
use hubbub_store::repository::queue::{self, Job};
use hubbub_store::repository::{self, liveness, lock_hub};
use std::sync::Arc;
use std::time::Duration;

/// How long one batch of alert timers may occupy the database. The rest return to their queue.
const TIME_BUDGET: Duration = Duration::from_millis(20);

/// A message that the hub publishes because a timer has fired.
pub(super) struct TimerMessage {
    pub channel: String,
    pub from: ClientName,
    pub message: ItemBuf<'static>,
    pub precondition: Precondition,
}

impl Server {
    /// Creates the pages and reminders that are due for the alerts of `timers`, deletes expired alerts, and
    /// announces the hand-overs of their rotations.
    ///
    /// Returns the messages that reopen alerts; see [`transition::is_reopening_due`].
    pub(super) async fn handle_alert_timers(
        self: Arc<Self>,
        timers: Vec<Job>,
    ) -> Result<Vec<TimerMessage>> {
        let store = &self.store;
        let delivery = self.delivery.clone();
        let may_expire = store.may_expire();
        let handle = store.transact_without_fsync(move |sql| {
            sql.set_urgency(Urgency::Critical)?;
            lock_hub(sql)?;
            let rotations: Vec<_> = timers.iter().filter_map(hand_over::rotation_of).collect();
            if !rotations.is_empty() {
                // If the clock is later set back, this stamp reveals it, and the timers fire again.
                liveness::stamp(sql, false)?;
            }
            let table = delivery.current_table(sql)?;
            let mut wakeups = Wakeups::default();
            let now_ms = repository::now_ms(sql)?;
            let mut announcer = Announcer {
                sql,
                table: &table,
                access: &delivery.access,
                now_ms,
                wakeups: &mut wakeups,
            };
            for name in rotations {
                announcer.advance(name)?;
            }

            let mut messages = Vec::new();
            let started = clock::now();
            for timer in timers
                .iter()
                .filter(|it| hand_over::rotation_of(it).is_none())
            {
                if clock::since(started) > TIME_BUDGET {
                    queue::release(sql, &[timer.lease])?;
                    continue;
                }
                let id = timer.key.as_ref().and_then(|key| key.parse().ok());
                match alerts::get(sql, id.unwrap_or(0))? {
                    None => drop(queue::ack(sql, &[timer.lease])?),
                    Some(alert) if transition::is_reopening_due(&alert, now_ms) => {
                        messages.push(reopening(&alert));
                    }
                    Some(alert) if may_expire && expiry_ms(&alert) <= now_ms => {
                        alerts::delete(sql, &[alert.id])?;
                    }
                    Some(mut alert) => {
                        if reminder::due_ms(&alert).is_some_and(|due_ms| due_ms <= now_ms) {
                            reminder::send(sql, &table, &delivery.access, &alert, &mut wakeups)?;
                            alert.reminded_ms = Some(now_ms);
                        }
                        Pager::new(sql, &delivery, &table, &mut wakeups)?.advance(&mut alert)?;
                    }
                }
            }
            Ok((messages, wakeups))
        });

        let (messages, wakeups) = handle.await?;
        self.delivery.wake(wakeups);
        Ok(messages)
    }

    /// Returns the messages that open or resolve the alerts of the monitors of `timers`, and sets
    /// the other timers anew.
    pub(super) async fn handle_monitor_timers(
        self: Arc<Self>,
        timers: Vec<Job>,
    ) -> Result<Vec<TimerMessage>> {
        // Pings are being rejected. The timers fire again when their leases expire.
        if self.store.is_replica_down() {
            return Ok(Vec::new());
        }
        let handle = self.store.transact_without_fsync(move |sql| {
            sql.set_urgency(Urgency::Critical)?;
            // An outage that has just ended must be known before any deadline is judged.
            let now_ms = liveness::stamp(sql, false)?;
            let outages = liveness::outages(sql)?;

            let mut messages = Vec::new();
            for timer in &timers {
                let Some(stored) = monitors::get(sql, timer.key.as_deref().unwrap_or_default())?
                else {
                    queue::ack(sql, &[timer.lease])?;
                    continue;
                };
                let mut monitor = stored.clone();
                monitor::catch_up(&mut monitor, &outages, now_ms);
                if monitor != stored {
                    monitors::update(sql, &monitor)?;
                }
                match monitor::next_step(&monitor, now_ms) {
                    Step::Wait(until_ms) => monitors::set_timer(sql, &monitor, Some(until_ms))?,
                    step => messages.push(monitor_message(&monitor, step)),
                }
            }
            Ok(messages)
        });
        handle.await
    }

    /// Publishes a timer's message. If that fails, the timer fires again when its lease expires.
    pub(super) fn publish_timer_message(
        &self,
        TimerMessage {
            channel,
            from,
            message,
            precondition,
        }: TimerMessage,
        turn: &mut TurnContext,
    ) -> Result<PublishFuture> {
        let channel = self.hub.channels.open(&channel, turn.now)?;
        let mut message = SingleMessage::new(channel, &from, message.item());
        message.author = AlertAuthor {
            tenant: None,
            actor: None,
            precondition: Some(precondition),
        };
        self.publish_message(message, turn)
    }
}

/// Returns the message that reopens an alert whose acknowledgment has expired, or that announces
/// its deferred news.
pub(super) fn reopening(alert: &Alert) -> TimerMessage {
    let mut headers = Headers::trusted(alert.headers.clone());
    headers.set(header::STATE, AlertState::Open.as_str());

    let reload = transition::reloader(alert);
    TimerMessage {
        channel: alert.channel.clone(),
        from: if alert.sender == HUB_SENDER {
            ClientName::hub()
        } else {
            ClientName::parse(&alert.sender).unwrap_or_else(|_| ClientName::relay())
        },
        message: ItemBuf {
            payload: transition::payload(alert).to_buf(),
            headers,
            reply: None,
        },
        // A change of state has also set the timer. Otherwise it fires when its lease expires.
        precondition: Arc::new(move |sql| {
            let now_ms = repository::now_ms(sql)?;
            Ok(reload(sql)?.is_some_and(|alert| transition::is_reopening_due(&alert, now_ms)))
        }),
    }
}

/// Returns the message that carries out a monitor's `step`.
fn monitor_message(monitor: &Monitor, step: Step) -> TimerMessage {
    let (state, condition, priority, text) = match &step {
        Step::Open(text) => (AlertState::Open, "down", monitor.priority, text.clone()),
        _ if monitor.counts_activity => (
            AlertState::Resolved,
            "up",
            2,
            "Resolved: messages are arriving again".to_owned(),
        ),
        _ => (
            AlertState::Resolved,
            "up",
            2,
            "Resolved: the job has reported a success".to_owned(),
        ),
    };
    let mut headers = Headers::default();
    headers.set("title", &format!("{} is {condition}", monitor.channel));
    headers.set("priority", &priority.to_string());
    headers.set(header::STATE, state.as_str());
    headers.set(header::KEY, header::HEARTBEAT_KEY);

    let channel = monitor.channel.clone();
    TimerMessage {
        channel: channel.clone(),
        // The text of a failure comes from whoever has reported it.
        from: if monitor.failure.is_some() {
            ClientName::relay()
        } else {
            ClientName::hub()
        },
        message: ItemBuf::text(text, headers),
        precondition: Arc::new(move |sql| {
            let Some(mut monitor) = monitors::get(sql, &channel)? else {
                return Ok(false);
            };
            let now_ms = repository::now_ms(sql)?;
            let is_current = monitor::next_step(&monitor, now_ms) == step;
            if is_current {
                monitor::complete(&mut monitor, &step, now_ms);
                monitors::update(sql, &monitor)?;
            }
            monitor::set_timer(sql, &monitor, now_ms)?;
            Ok(is_current)
        }),
    }
}
