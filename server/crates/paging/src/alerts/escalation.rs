//! Creates the notifications about an alert: first pages, escalations, repeats and follow-ups.
//!
//! The pages that are due are a function of the time and the current routes. The database rejects a
//! page that a destination already has, so [`Pager::advance`] can run at any time and on any server.

use super::transition;
use crate::delivery::job::{self, AlertNotice, JobSubject, RouteJob, alert_job_key};
use crate::delivery::{Path, RouteTable, Wakeups};
use hubbub_auth::AccessControl;
use hubbub_engine::Envelope;
use hubbub_hub::Item;
use hubbub_shared::message::alert::AlertState;
use hubbub_shared::message::id::MessageId;
use hubbub_shared::message::{Headers, Seq};
use hubbub_shared::protocol::delivery::{DeliveryReason, DeliveryState};
use hubbub_shared::protocol::limits::{MAX_HOPS, RESOLVED_ALERT_TTL};
use hubbub_store::repository::alerts::{self, Alert, NewDelivery, TIMER_QUEUE};
use hubbub_store::repository::queue;
use hubbub_store::{Error, Sql};
use std::collections::HashSet;

/// How far ahead the timer of an alert is set if nothing is pending.
const IDLE_MS: i64 = 86_400_000;
/// How often an open alert checks whether a route without permission has regained it.
const PERMISSION_RECHECK_MS: i64 = 60_000;
/// The steps under which follow-ups are recorded. Pages have non-negative steps.
const ACKED_STEP: i64 = -1;
const RESOLVED_STEP: i64 = -2;
/// The number of notifications from earlier rounds that an alert's timeline retains.
const RETAINED_DELIVERIES: usize = 200;
/// The priority of a notification that needs no action, so that it makes no sound.
const FOLLOW_UP_PRIORITY: &str = "2";

/// A transaction that holds the hub lock, and the state that it needs to create notifications.
pub struct Pager<'a> {
    pub sql: &'a mut dyn Sql,
    pub table: &'a RouteTable,
    pub access: &'a AccessControl,
    /// The database time, in milliseconds since the Unix epoch.
    pub now_ms: i64,
    pub wakeups: &'a mut Wakeups,
}

/// The pages of one path at one moment. Times are in milliseconds after the start of the round.
#[derive(Debug, PartialEq, Eq)]
struct Steps {
    /// The latest page that is due. Earlier ones that were missed are not made up for.
    due: Option<i64>,
    next: Option<i64>,
}

impl Steps {
    /// `repeat_s` holds the interval of the repeats and how long they continue.
    fn at(elapsed_ms: i64, after_s: u64, repeat_s: Option<(u64, u64)>) -> Steps {
        let first = after_s as i64 * 1000;
        if elapsed_ms < first {
            return Steps {
                due: None,
                next: Some(first),
            };
        }

        let (interval, repeats) = repeat_s.map_or((1, 0), |(every_s, until_s)| {
            (
                every_s.max(1) as i64 * 1000,
                (until_s / every_s.max(1)) as i64,
            )
        });
        let done = ((elapsed_ms - first) / interval).min(repeats);
        Steps {
            due: Some(first + done * interval),
            next: (done < repeats).then_some(first + (done + 1) * interval),
        }
    }
}

impl Pager<'_> {
    /// Creates the pages that are due for an alert, if it is open, and sets its timer to the next
    /// event in any state.
    pub fn advance(&mut self, alert: &mut Alert) -> Result<(), Error> {
        let next_ms = match alert.state() {
            AlertState::Open => self.page(alert)?,
            AlertState::Acked => alert.acked_until_ms,
            AlertState::Resolved => Some(expiry_ms(alert)),
        };
        if next_ms.is_some() && alert.state() != AlertState::Resolved {
            self.wakeups.add_queue(TIMER_QUEUE);
        }

        let next_ms = next_ms.filter(|next_ms| *next_ms > self.now_ms);
        let due_ms = match next_ms {
            None if transition::is_ack_expired(alert, self.now_ms) => self.now_ms,
            next_ms => next_ms.unwrap_or(self.now_ms + IDLE_MS),
        };
        alerts::set_timer(self.sql, alert.id, due_ms)
    }

    /// Makes an alert's pages start again from the first step. The caller must store the alert.
    pub(super) fn start_round(&mut self, alert: &mut Alert) -> Result<(), Error> {
        alert.round += 1;
        alert.paging_since_ms = None;
        alerts::trim_deliveries(self.sql, alert.id, alert.round, RETAINED_DELIVERIES)
    }

    /// Notifies the recipients of an alert that the message `id` has acknowledged or resolved it.
    ///
    /// Everyone who was paged learns of the resolution. An acknowledgment goes only to shared
    /// targets that take all of the channel's messages, such as a team's chat.
    pub(super) fn follow_up(
        &mut self,
        alert: &Alert,
        reason: DeliveryReason,
        id: MessageId,
        by: &str,
    ) -> Result<(), Error> {
        for paged in alerts::recipients(self.sql, alert.id)? {
            // A page that is waiting for a retry is now either canceled or sent at once.
            let key = alert_job_key(alert.id, DeliveryReason::Opened);
            if queue::expedite(self.sql, paged.route, &key)? {
                self.wakeups.add_route(paged.route, 0, true);
            }

            let Some(route) = self.table.get(paged.route) else {
                continue;
            };
            let path = Path::direct(route);
            let is_shared = route.person().is_none()
                && path.takes_ordinary_messages()
                && path.repeat_s().is_none()
                && (route.endpoint.target())
                    .is_some_and(|target| !target.is_private() && !target.needs_channel());
            if route.definition.is_ended || reason == DeliveryReason::Acked && !is_shared {
                continue;
            }

            let delivery = NewDelivery {
                round: alert.round,
                step: if reason == DeliveryReason::Acked {
                    ACKED_STEP
                } else {
                    RESOLVED_STEP
                },
                reason,
                ..paged
            };
            self.enqueue(alert, &delivery, id, Some(by))?;
        }
        Ok(())
    }

    /// Creates the pages that are due. Returns when the next one is.
    fn page(&mut self, alert: &mut Alert) -> Result<Option<i64>, Error> {
        let table = self.table;
        let now_ms = self.now_ms;
        if job::hops(&Headers::trusted(alert.headers.as_deref())) >= MAX_HOPS {
            return Ok(None);
        }
        if let Some(until_ms) = table.silenced_until(&alert.channel, now_ms) {
            if alert.paging_since_ms.is_some() {
                self.start_round(alert)?;
                alerts::update(self.sql, alert)?;
            }
            return Ok(Some(until_ms));
        }
        // After a silence, the first recipient gets the usual time before the alert escalates.
        if alert.paging_since_ms.is_none() {
            alert.paging_since_ms = Some(now_ms);
            alerts::update(self.sql, alert)?;
        }
        let since_ms = alert.paging_since_ms.unwrap_or(now_ms);

        let mut next = Vec::new();
        let mut paged = HashSet::new();
        for path in table.paths(&alert.channel) {
            if alert.priority < path.min_priority() {
                continue;
            }
            if path
                .authorize(Some(&alert.channel), self.access, now_ms)
                .is_err()
            {
                // It is normal for a pattern to match some channels that its owner may not read.
                if path.first.authorize_source(self.access, now_ms).is_err() {
                    next.push(now_ms + PERMISSION_RECHECK_MS);
                }
                continue;
            }

            let steps = Steps::at((now_ms - since_ms).max(0), path.after_s(), path.repeat_s());
            next.extend(steps.next.map(|step| since_ms + step));
            let Some(step) = steps.due else {
                continue;
            };

            if let Some(until_ms) = path.quiet_until(alert.priority, now_ms) {
                next.push(until_ms);
                continue;
            }
            if paged.insert((step, &path.last.definition.fingerprint)) {
                let id = alert.message_id.parse().unwrap_or_default();
                self.enqueue(alert, &new_page(alert, &path, step), id, None)?;
            }
            if let Some(person) = path.first.assignee(&alert.channel, self.access) {
                let assigner = path.first.owner.principal.to_json();
                alerts::assign(self.sql, alert.id, person, &assigner)?;
            }
        }
        Ok(next.into_iter().min())
    }

    /// Records a notification about the message `id` and adds its job, unless its destination
    /// already has it.
    fn enqueue(
        &mut self,
        alert: &Alert,
        delivery: &NewDelivery,
        id: MessageId,
        by: Option<&str>,
    ) -> Result<(), Error> {
        let Some(record) = alerts::add_delivery(self.sql, delivery)? else {
            return Ok(());
        };
        let NewDelivery {
            route,
            step,
            reason,
            ..
        } = *delivery;

        // The new job replaces one that is still being retried.
        let replaced = queue::get(self.sql, route, &alert_job_key(alert.id, reason))?;
        if let Some(replaced) = replaced.as_ref().and_then(RouteJob::of)
            && let Some(notice) = replaced.alert().filter(|notice| notice.record != record)
        {
            alerts::update_delivery(self.sql, notice.record, DeliveryState::Canceled, None)?;
        }

        let mut headers = Headers::trusted(alert.headers.as_deref());
        if !reason.is_page() {
            headers.set("priority", FOLLOW_UP_PRIORITY);
        }
        let item = Item {
            headers: headers.as_json(),
            ..Item::new(transition::payload(alert))
        };
        let job = RouteJob {
            message: Envelope {
                id,
                origin: String::new(),
                seq: Seq::ZERO,
                at_ms: alert
                    .resolved_ms
                    .or(alert.acked_ms)
                    .unwrap_or(alert.opened_ms),
                from: alert.sender.clone(),
                failure: None,
            },
            notification_id: match (delivery.round, step) {
                (_, ..0) | (0, 0) => format!("msg_{id}"),
                (round, step) => format!("msg_{id}_{round}_{step}"),
            },
            subject: JobSubject::Alert(AlertNotice {
                alert: alert.id,
                record,
                key: alert.key.clone(),
                reason,
                count: alert.open_count,
                by: by.map(str::to_owned),
            }),
            via: delivery.via,
            more: 0,
        }
        .encode(Some(&alert.channel), item);

        self.wakeups.add_route(route, job.to_row().bytes(), true);
        queue::enqueue(self.sql, route, &[job.to_row()])
    }
}

/// Returns when a resolved alert is deleted, in milliseconds since the Unix epoch.
pub fn expiry_ms(alert: &Alert) -> i64 {
    alert.resolved_ms.map_or(i64::MAX, |at_ms| {
        at_ms + RESOLVED_ALERT_TTL.as_millis() as i64
    })
}

/// Describes the page on `path` that is due `step_ms` after the start of the round.
fn new_page(alert: &Alert, path: &Path<'_>, step_ms: i64) -> NewDelivery {
    let step = step_ms / 1000;
    let reason = if step == 0 {
        DeliveryReason::Opened
    } else if step as u64 == path.after_s() {
        DeliveryReason::Escalated
    } else {
        DeliveryReason::Repeated
    };
    NewDelivery {
        alert: alert.id,
        round: alert.round,
        step,
        fingerprint: path.last.definition.fingerprint.clone(),
        route: path.last.id,
        via: path.first.id,
        kind: path.last.endpoint.kind().to_owned(),
        person: path.last.person().map(str::to_owned),
        reason,
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn pages_follow_the_delay_and_repeat_until_the_limit() {
        for (elapsed_s, after_s, repeat_s, due_s, next_s) in [
            (0, 0, None, Some(0), None),
            (899, 900, None, None, Some(900)),
            (5_000, 900, None, Some(900), None),
            (0, 0, Some((300, 900)), Some(0), Some(300)),
            (659, 60, Some((300, 900)), Some(360), Some(660)),
            (99_999, 60, Some((300, 900)), Some(960), None),
        ] {
            let expected = Steps {
                due: due_s.map(|s: i64| s * 1000),
                next: next_s.map(|s: i64| s * 1000),
            };
            assert_eq!(Steps::at(elapsed_s * 1000, after_s, repeat_s), expected);
        }
    }
}
