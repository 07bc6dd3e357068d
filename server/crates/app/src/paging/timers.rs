//! The handlers for the timers of alerts, rotations and monitors.
//!
//! A first transaction handles the timers that need no message. Each of the others stays leased
//! until the transaction of its message, which checks the state again and sets the timer anew.

use super::alerts::db::Alert;
use super::alerts::escalation::{Pager, expiry_ms};
use super::alerts::{self, reminder, transition};
use super::delivery::Wakeups;
use super::health::liveness;
use super::monitors;
use super::monitors::db::Monitor;
use super::monitors::state::Step;
use super::oncall::hand_over;
use crate::context::{Result, Server, SqlResult};
use crate::publish::effects::AlertAuthor;
use crate::publish::single::SingleMessage;
use crate::publish::submission::PublishFuture;
use hubbub_broker::TurnContext;
use hubbub_shared::clock;
use hubbub_shared::message::alert::{self as header, AlertState};
use hubbub_shared::message::{Headers, ItemBuf};
use hubbub_shared::names::{ClientName, HUB_SENDER};
use hubbub_store::queue::{self, Job};
use hubbub_store::{Transaction, Urgency, lock_hub};
use std::sync::Arc;
use std::time::Duration;

/// How long one batch of alert timers may occupy the database. The rest return to their queue.
const TIME_BUDGET: Duration = Duration::from_millis(20);

/// A message that the hub composes in order to change an alert.
pub(crate) struct HubMessage {
    channel: String,
    item: ItemBuf<'static>,
    pub from: ClientName,
    pub author: AlertAuthor,
}

impl HubMessage {
    /// Creates a message from the hub, which is charged to nobody. It is published only if
    /// `precondition` returns `true` in its transaction.
    pub(super) fn new(
        channel: &str,
        item: ItemBuf<'static>,
        precondition: impl Fn(&mut dyn Transaction) -> SqlResult<bool> + Send + Sync + 'static,
    ) -> HubMessage {
        HubMessage {
            channel: channel.to_owned(),
            item,
            from: ClientName::hub(),
            author: AlertAuthor {
                tenant: None,
                actor: None,
                precondition: Some(Arc::new(precondition)),
            },
        }
    }
}

/// Returns a text message that requests `state` for an alert.
pub(super) fn alert_item(state: AlertState, text: String) -> ItemBuf<'static> {
    let mut headers = Headers::default();
    headers.set(header::STATE, state.as_str());
    ItemBuf::text(text, headers)
}

impl Server {
    /// Creates the pages and reminders that are due for the alerts of `timers`, deletes expired alerts, and
    /// announces the hand-overs of their rotations.
    ///
    /// Returns the messages that reopen alerts; see [`transition::is_reopening_due`].
    pub(super) async fn handle_alert_timers(
        self: Arc<Self>,
        timers: Vec<Job>,
    ) -> Result<Vec<HubMessage>> {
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
            let mut pager = Pager::new(sql, &delivery, &table, &mut wakeups)?;
            let now_ms = pager.now_ms;
            for name in rotations {
                pager.advance_rotation(name)?;
            }

            let mut messages = Vec::new();
            let started = clock::now();
            for timer in &timers {
                if hand_over::rotation_of(timer).is_some() {
                    continue;
                }
                if clock::since(started) > TIME_BUDGET {
                    queue::release(sql, &[timer.lease])?;
                    continue;
                }
                let id = timer.key.as_ref().and_then(|key| key.parse().ok());
                match alerts::db::get(sql, id.unwrap_or(0))? {
                    None => drop(queue::ack(sql, &[timer.lease])?),
                    Some(alert) if transition::is_reopening_due(&alert, now_ms) => {
                        messages.push(reopening(&alert));
                    }
                    Some(alert) if may_expire && expiry_ms(&alert) <= now_ms => {
                        alerts::db::delete(sql, &[alert.id])?;
                    }
                    Some(mut alert) => {
                        let mut pager = Pager::new(sql, &delivery, &table, &mut wakeups)?;
                        if reminder::due_ms(&alert).is_some_and(|due_ms| due_ms <= now_ms) {
                            reminder::send(&mut pager, &alert)?;
                            alert.reminded_ms = Some(now_ms);
                        }
                        pager.advance(&mut alert)?;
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
    ) -> Result<Vec<HubMessage>> {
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
                let Some(stored) =
                    monitors::db::get(sql, timer.key.as_deref().unwrap_or_default())?
                else {
                    queue::ack(sql, &[timer.lease])?;
                    continue;
                };
                let mut monitor = stored.clone();
                monitors::state::catch_up(&mut monitor, &outages, now_ms);
                if monitor != stored {
                    monitors::db::update(sql, &monitor)?;
                }
                match monitors::state::next_step(&monitor, now_ms) {
                    Step::Wait(until_ms) => monitors::db::set_timer(sql, &monitor, Some(until_ms))?,
                    step => messages.push(monitor_message(&monitor, step)),
                }
            }
            Ok(messages)
        });
        handle.await
    }

    /// Publishes a message like [`Server::publish_message`]. Also fails with `too-many` if the server
    /// has no room for its channel.
    pub(super) fn publish_hub_message(
        &self,
        message: HubMessage,
        turn: &mut TurnContext,
    ) -> Result<PublishFuture> {
        let channel = self.hub.channels.open(&message.channel, turn.now)?;
        let mut single = SingleMessage::new(channel, &message.from, message.item.item());
        single.author = message.author;
        self.publish_message(single, turn)
    }
}

/// Returns the message that reopens an alert whose acknowledgment has expired, or that announces
/// its deferred news.
pub(super) fn reopening(alert: &Alert) -> HubMessage {
    let mut headers = Headers::trusted(alert.headers.clone());
    headers.set(header::STATE, AlertState::Open.as_str());

    let item = ItemBuf {
        payload: alert.payload().to_buf(),
        headers,
        reply: None,
    };

    // If the precondition fails because the state has changed, that change has set the timer anew.
    let reload = transition::reloader(alert);
    let mut message = HubMessage::new(&alert.channel, item, move |sql| {
        let now_ms = hubbub_store::now_ms(sql)?;
        Ok(reload(sql)?.is_some_and(|alert| transition::is_reopening_due(&alert, now_ms)))
    });
    if alert.sender != HUB_SENDER {
        message.from = ClientName::parse(&alert.sender).unwrap_or_else(|_| ClientName::relay());
    }
    message
}

/// Returns the message that carries out a monitor's `step`.
fn monitor_message(monitor: &Monitor, step: Step) -> HubMessage {
    let recovery = if monitor.counts_activity {
        "Resolved: messages are arriving again"
    } else {
        "Resolved: the job has reported a success"
    };
    let (state, condition, priority, text) = match &step {
        Step::Open(text) => (AlertState::Open, "down", monitor.priority, text.clone()),
        _ => (AlertState::Resolved, "up", 2, recovery.to_owned()),
    };
    let mut headers = Headers::default();
    headers.set("title", &format!("{} is {condition}", monitor.channel));
    headers.set("priority", &priority.to_string());
    headers.set(header::STATE, state.as_str());
    headers.set(header::KEY, header::HEARTBEAT_KEY);

    let channel = monitor.channel.clone();
    let item = ItemBuf::text(text, headers);
    let mut message = HubMessage::new(&monitor.channel, item, move |sql| {
        let Some(mut monitor) = monitors::db::get(sql, &channel)? else {
            return Ok(false);
        };
        let now_ms = hubbub_store::now_ms(sql)?;
        let is_current = monitors::state::next_step(&monitor, now_ms) == step;
        if is_current {
            monitors::state::complete(&mut monitor, &step, now_ms);
            monitors::db::update(sql, &monitor)?;
        }
        monitors::state::set_timer(sql, &monitor, now_ms)?;
        Ok(is_current)
    });
    // The text of a failure is the job's output, which must not appear to come from the hub.
    if monitor.failure.is_some() {
        message.from = ClientName::relay();
    }
    message
}
