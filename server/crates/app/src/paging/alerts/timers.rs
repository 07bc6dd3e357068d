//! Handles the due timers of alerts and rotations.

use super::db::{self, Alert};
use super::escalation::{Pager, expiry_at};
use super::{answers, outsiders, question, reminder, transition};
use crate::context::{Result, Server};
use crate::paging::delivery::Wakeups;
use crate::paging::hub_message::HubMessage;
use crate::paging::oncall::{hand_over, take_over};
use hubbub_shared::message::alert::{self as header, AlertState};
use hubbub_shared::message::{Headers, ItemBuf};
use hubbub_shared::names::{ClientName, HUB_SENDER};
use hubbub_shared::{Timestamp, clock};
use hubbub_store::Urgency;
use hubbub_store::queue::{self, Job};
use std::sync::Arc;
use std::time::Duration;

/// How long one batch of alert timers may occupy the database. The rest return to their queue.
const TIME_BUDGET: Duration = Duration::from_millis(20);

impl Server {
    /// Creates the pages and notices that are due for the alerts of `timers`, deletes expired
    /// alerts, and announces the hand-overs of their rotations.
    ///
    /// Returns the messages that withdraw questions, and those that reopen alerts; see
    /// [`transition::is_reopening_due`].
    pub(crate) async fn handle_alert_timers(
        self: Arc<Self>,
        timers: Vec<Job>,
    ) -> Result<Vec<HubMessage>> {
        let store = &self.store;
        let delivery = self.delivery.clone();
        let may_expire = store.may_expire();
        let handle = store.transact_without_fsync(move |sql| {
            sql.set_urgency(Urgency::Critical)?;
            let sql = sql.lock_hub()?;
            // A step of the clock makes timers due, and must be accounted for first.
            delivery.liveness.now(sql)?;
            let rotations: Vec<_> = timers.iter().filter_map(hand_over::rotation_of).collect();
            if !rotations.is_empty() {
                // If the clock is later set back, this stamp reveals it, and the timers fire again.
                delivery.liveness.stamp(sql, false)?;
            }
            let table = delivery.current_table(sql)?;
            let mut wakeups = Wakeups::default();
            let mut pager = Pager::new(sql, &delivery, &table, &mut wakeups)?;
            let now = pager.now;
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
                if let Some(change) = take_over::change_of(timer) {
                    Pager::new(sql, &delivery, &table, &mut wakeups)?
                        .announce_take_over(timer, change)?;
                    continue;
                }
                let key = timer.key.as_deref().unwrap_or_default();
                if key.starts_with(outsiders::KEY_PREFIX) {
                    Pager::new(sql, &delivery, &table, &mut wakeups)?
                        .send_outsider_notices(timer)?;
                    continue;
                }
                match db::get(sql, key.parse().unwrap_or(0))? {
                    None => drop(queue::ack(sql, &[timer.lease])?),
                    Some(alert) if question::withdrawal_at(&alert).is_some_and(|at| at <= now) => {
                        messages.extend(answers::expire(sql, &delivery.liveness, alert, now)?);
                    }
                    Some(alert) if transition::is_reopening_due(&alert, now) => {
                        messages.push(reopening(&alert));
                    }
                    Some(alert) if may_expire && expiry_at(&alert) <= now => {
                        db::delete(sql, &[alert.id])?;
                    }
                    Some(mut alert) => {
                        let mut pager = Pager::new(sql, &delivery, &table, &mut wakeups)?;
                        if reminder::due_at(&alert).is_some_and(|due_at| due_at <= now) {
                            reminder::send(&mut pager, &alert)?;
                            alert.reminded_at = Some(now);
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
}

/// Returns the message that reopens an alert whose acknowledgment has expired, or that announces
/// its deferred news.
pub(crate) fn reopening(alert: &Alert) -> HubMessage {
    // If the precondition fails because the state has changed, that change has set the timer anew.
    repetition(
        alert,
        alert.headers().into_owned(),
        transition::is_reopening_due,
    )
}

/// Returns the message that raises the priority of an unresolved alert, so that it pages again.
pub(crate) fn raising(alert: &Alert, priority: u8) -> HubMessage {
    let mut headers = alert.headers().into_owned();
    headers.set("priority", &priority.to_string());
    repetition(alert, headers, move |alert, _| {
        alert.is_unresolved() && alert.priority < priority
    })
}

/// Returns a message that opens an alert again with its text, if `is_due` holds for it then.
fn repetition(
    alert: &Alert,
    mut headers: Headers<'static>,
    is_due: impl Fn(&Alert, Timestamp) -> bool + Send + Sync + 'static,
) -> HubMessage {
    headers.set(header::STATE, AlertState::Open.as_str());
    let item = ItemBuf {
        payload: alert.payload().to_buf(),
        headers,
        reply: None,
    };

    let reload = transition::reloader(alert);
    let mut message = HubMessage::new(&alert.channel, item, move |sql| {
        let now = hubbub_store::now(sql)?;
        Ok(reload(sql)?.is_some_and(|alert| is_due(&alert, now)))
    });
    if alert.sender != HUB_SENDER {
        message.from = ClientName::parse(&alert.sender).unwrap_or_else(|_| ClientName::relay());
    }
    message
}
