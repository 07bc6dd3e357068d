//! Creates the notifications about an alert: first pages, escalations, repeats and follow-ups.
//!
//! The pages that are due are a function of the time, the current destinations and the earlier pages. The
//! database rejects a page that a destination already has, so [`Pager::advance`] can run at any time
//! and on any server.

use super::transition;
use crate::delivery::job::{
    self, AlertNotice, DeliveryJob, FOLLOW_UP_JOB_PRIORITY, JobSubject, alert_job_key,
};
use crate::delivery::{DeliveryTable, Destination, MAX_PAGE_DELAY_MS, Path, Wakeups};
use hubbub_auth::AccessControl;
use hubbub_engine::Envelope;
use hubbub_hub::Item;
use hubbub_shared::message::alert::{AlertState, HEARTBEAT_KEY};
use hubbub_shared::message::id::MessageId;
use hubbub_shared::message::{Headers, Seq};
use hubbub_shared::protocol::delivery::{DeliveryReason, PagingStatus};
use hubbub_shared::protocol::limits::{MAX_HOPS, RESOLVED_ALERT_TTL};
use hubbub_store::repository::alerts::{self, Alert, NewDelivery, PageSummary, TIMER_QUEUE};
use hubbub_store::repository::monitors;
use hubbub_store::repository::queue::{self, Job, NewJob};
use hubbub_store::{Error, Sql};
use std::collections::{HashMap, HashSet};

/// How far ahead the timer of an alert is set if nothing is pending.
const IDLE_MS: i64 = 86_400_000;
/// How often an open alert checks whether a destination without permission has regained it.
const PERMISSION_RECHECK_MS: i64 = 60_000;
/// The bounds of the interval of repeats, unless a destination sets it. It doubles with each repeat.
const MIN_REPEAT_MS: i64 = 300_000;
const MAX_REPEAT_MS: i64 = 3_600_000;
/// An alert with at least this priority must page somebody, whatever its destinations filter out.
const MUST_PAGE_PRIORITY: u8 = 4;
/// The steps under which follow-ups are recorded. Pages have non-negative steps.
const ACKED_STEP: i64 = -1;
const RESOLVED_STEP: i64 = -2;
/// The number of repeats and of notifications from earlier rounds that an alert's timeline retains.
const RETAINED_DELIVERIES: usize = 200;
/// The priority of a notification that needs no action, so that it makes no sound.
const FOLLOW_UP_PRIORITY: &str = "2";

/// A transaction that holds the hub lock, and the state that it needs to create notifications.
pub struct Pager<'a> {
    pub sql: &'a mut dyn Sql,
    pub table: &'a DeliveryTable,
    pub access: &'a AccessControl,
    /// The database time, in milliseconds since the Unix epoch.
    pub now_ms: i64,
    pub wakeups: &'a mut Wakeups,
}

/// The next page and the next timer of an open alert.
#[derive(Default)]
struct Plan {
    /// The next page on a path that does not only forward: its time, and what holds it until then.
    page: Option<(PagingStatus, i64)>,
    /// The time of the next event of any kind.
    timer_ms: Option<i64>,
    /// Whether a path would page if the priority were higher.
    is_below_priority: bool,
}

impl Plan {
    fn wake_at(&mut self, at_ms: i64) {
        self.timer_ms = Some(self.timer_ms.map_or(at_ms, |timer_ms| timer_ms.min(at_ms)));
    }

    fn page_at(&mut self, status: PagingStatus, at_ms: i64) {
        if self.page.is_none_or(|(_, next_ms)| at_ms < next_ms) {
            self.page = Some((status, at_ms));
        }
        self.wake_at(at_ms);
    }

    /// Returns the new value of [`Alert::paging`].
    fn status(&self, alert: &Alert, now_ms: i64) -> (PagingStatus, i64) {
        let status = match self.page {
            Some(page) => return page,
            None if self.is_below_priority && alert.priority < MUST_PAGE_PRIORITY => {
                PagingStatus::BelowPriority
            }
            None => PagingStatus::Nobody,
        };
        match alert.paging {
            Some((previous, since_ms)) if previous == status => (status, since_ms),
            _ => (status, now_ms),
        }
    }
}

/// The progress of one call of [`Pager::page`].
struct Round<'a> {
    /// The time from which escalations are measured.
    since_ms: i64,
    /// The pages of each destination, by its fingerprint.
    pages: HashMap<String, PageSummary>,
    /// The first pages that were already attempted, by step and fingerprint.
    started: HashSet<(i64, &'a str)>,
}

impl<'a> Pager<'a> {
    /// Creates the pages that are due for an alert, if it is open, and sets its timer to the next
    /// event in any state.
    pub fn advance(&mut self, alert: &mut Alert) -> Result<(), Error> {
        let (paging, next_ms) = match alert.state() {
            AlertState::Open => {
                let plan = self.page(alert)?;
                (Some(plan.status(alert, self.now_ms)), plan.timer_ms)
            }
            AlertState::Acked => (None, alert.acked_until_ms),
            AlertState::Resolved => (None, Some(expiry_ms(alert))),
        };
        if std::mem::replace(&mut alert.paging, paging) != paging {
            alerts::update_paging(self.sql, alert)?;
        }
        let news_ms = transition::deferred_news_ms(alert);
        let next_ms = next_ms.into_iter().chain(news_ms).min();
        if next_ms.is_some() && alert.state() != AlertState::Resolved {
            self.wakeups.add_queue(TIMER_QUEUE);
        }

        let next_ms = next_ms.filter(|next_ms| *next_ms > self.now_ms);
        let due_ms = match next_ms {
            None if transition::is_reopening_due(alert, self.now_ms) => self.now_ms,
            next_ms => next_ms.unwrap_or(self.now_ms + IDLE_MS),
        };
        alerts::set_timer(self.sql, alert.id, alert.priority, due_ms)
    }

    /// Makes an alert's pages start again from the first step. The caller must store the alert.
    pub(super) fn start_round(&mut self, alert: &mut Alert) -> Result<(), Error> {
        alert.round += 1;
        alert.paging_since_ms = None;
        alerts::trim_deliveries(self.sql, alert.id, alert.round, RETAINED_DELIVERIES)
    }

    /// Notifies the recipients of an alert that the message `id` has acknowledged or resolved it.
    ///
    /// Everyone whom a page has reached learns of the resolution. An acknowledgment goes only to
    /// the destinations that [only forward](Path::only_forwards). Pages that are still waiting are dropped.
    pub(super) fn follow_up(
        &mut self,
        alert: &Alert,
        reason: DeliveryReason,
        id: MessageId,
        by: &str,
    ) -> Result<(), Error> {
        for paged in alerts::recipients(self.sql, alert.id)? {
            let Some(destination) = self.table.get(paged.destination) else {
                continue;
            };
            let is_pending = self.withdraw_page(alert, destination)?;
            if destination.definition.is_ended
                || reason == DeliveryReason::Acked && !Path::direct(destination).only_forwards()
                || !is_pending && !alerts::wants_follow_up(self.sql, alert.id, destination.id)?
            {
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

    /// Cancels the page that is waiting on a destination, now that its alert is no longer open. Returns
    /// `true` if there is one that stays, because it is being sent or belongs to a program's record.
    fn withdraw_page(&mut self, alert: &Alert, destination: &Destination) -> Result<bool, Error> {
        let key = alert_job_key(alert.id, DeliveryReason::Opened);
        let Some(job) = queue::get(self.sql, destination.id, &key)? else {
            return Ok(false);
        };
        if job.is_leased || destination.keeps_record() {
            if queue::expedite(self.sql, destination.id, &key, FOLLOW_UP_JOB_PRIORITY)? {
                self.wakeups.add_destination(destination.id, 0, true);
            }
            return Ok(true);
        }
        queue::ack(self.sql, &[job.lease])?;
        self.cancel_record(&job, None)?;
        Ok(false)
    }

    /// Marks the notification of a job as canceled, unless its record is `reused` by a new job.
    fn cancel_record(&mut self, job: &Job, reused: Option<i64>) -> Result<(), Error> {
        match DeliveryJob::of(job).as_ref().and_then(DeliveryJob::alert) {
            Some(notice) if Some(notice.record) != reused => {
                alerts::cancel_delivery(self.sql, notice.record, job.attempts, None)
            }
            _ => Ok(()),
        }
    }

    /// Creates the pages that are due, and plans the next ones.
    fn page(&mut self, alert: &mut Alert) -> Result<Plan, Error> {
        let table = self.table;
        let now_ms = self.now_ms;
        let mut plan = Plan::default();
        if job::hops(&Headers::trusted(alert.headers.as_deref())) >= MAX_HOPS {
            return Ok(plan);
        }
        if let Some(until_ms) = table.silenced_until(&alert.channel, now_ms) {
            if alert.paging_since_ms.is_some() {
                self.start_round(alert)?;
                alerts::update(self.sql, alert)?;
            }
            plan.page_at(PagingStatus::Silenced, until_ms);
            return Ok(plan);
        }

        let pages = match alert.paging_since_ms {
            Some(_) => alerts::page_summaries(self.sql, alert)?,
            None => HashMap::new(),
        };
        // After a silence, the first recipient gets the usual time before the alert escalates.
        if alert.paging_since_ms.is_none() {
            alert.paging_since_ms = Some(now_ms);
            alerts::update(self.sql, alert)?;
        }
        if pages.values().map(|pages| pages.count).sum::<usize>() > RETAINED_DELIVERIES {
            alerts::trim_deliveries(self.sql, alert.id, alert.round, RETAINED_DELIVERIES)?;
        }
        let mut round = Round {
            since_ms: alert.paging_since_ms.unwrap_or(now_ms),
            pages,
            started: HashSet::new(),
        };

        for path in table.paths(&alert.channel) {
            let channel = Some(alert.channel.as_str());
            if path.authorize(channel, self.access, now_ms).is_err() {
                // It is normal for a pattern to match some channels that its owner may not read.
                if path.first.authorize_source(self.access, now_ms).is_err() {
                    plan.wake_at(now_ms + PERMISSION_RECHECK_MS);
                }
            } else if alert.priority < path.min_priority() {
                plan.is_below_priority |= !path.only_forwards();
            } else {
                match self.page_path(alert, path, &mut round)? {
                    Some((PagingStatus::Nobody, at_ms)) => plan.wake_at(at_ms),
                    Some((_, at_ms)) if path.only_forwards() => plan.wake_at(at_ms),
                    Some((status, at_ms)) => plan.page_at(status, at_ms),
                    None => {}
                }
            }
        }
        Ok(plan)
    }

    /// Creates the page that is due on a path, if any. Returns what the next one is waiting for.
    fn page_path(
        &mut self,
        alert: &Alert,
        path: Path<'a>,
        round: &mut Round<'a>,
    ) -> Result<Option<(PagingStatus, i64)>, Error> {
        let now_ms = self.now_ms;
        let step = path.after_s() as i64;
        let first_ms = round.since_ms + step * 1000;
        // A distant escalation must not hide that nobody is being paged.
        if first_ms - now_ms > MAX_PAGE_DELAY_MS {
            return Ok(Some((PagingStatus::Nobody, first_ms - MAX_PAGE_DELAY_MS)));
        }
        if now_ms < first_ms {
            return Ok(Some((PagingStatus::Active, first_ms)));
        }
        if let Some(until_ms) = path.quiet_until(alert.priority, now_ms) {
            return Ok(Some((PagingStatus::QuietHours, until_ms)));
        }

        let fingerprint = &path.last.definition.fingerprint;
        let id = alert.message_id.parse().unwrap_or_default();
        let reason = match step {
            0 => DeliveryReason::Opened,
            _ => DeliveryReason::Escalated,
        };
        let is_first = round.started.insert((step, fingerprint))
            && self.enqueue(alert, &new_page(alert, &path, step, reason), id, None)?;
        let pages = round
            .pages
            .entry(fingerprint.clone())
            .or_insert(PageSummary {
                count: 1,
                first_ms: now_ms,
                last_ms: now_ms,
                last_step: step,
            });

        if is_first {
            pages.last_ms = now_ms;
        } else if next_repeat_ms(&path, pages, now_ms).is_some_and(|at_ms| at_ms <= now_ms) {
            // A page that is still waiting needs no repeat.
            let key = alert_job_key(alert.id, reason);
            if queue::get(self.sql, path.last.id, &key)?.is_none() {
                let step = ((now_ms - round.since_ms) / 1000).max(pages.last_step + 1);
                let repeat = new_page(alert, &path, step, DeliveryReason::Repeated);
                self.enqueue(alert, &repeat, id, None)?;
            }
            pages.last_ms = now_ms;
        }
        if let Some(person) = path.first.assignee(&alert.channel, self.access) {
            let assigner = path.first.owner.principal.to_json();
            alerts::assign(self.sql, alert.id, person, &assigner)?;
        }
        Ok(next_repeat_ms(&path, pages, now_ms).map(|at_ms| (PagingStatus::Active, at_ms)))
    }

    /// Records a notification about the message `id` and adds its job, unless its destination
    /// already has it. Returns whether it did.
    fn enqueue(
        &mut self,
        alert: &Alert,
        delivery: &NewDelivery,
        id: MessageId,
        by: Option<&str>,
    ) -> Result<bool, Error> {
        let Some(record) = alerts::add_delivery(self.sql, delivery)? else {
            return Ok(false);
        };
        let NewDelivery {
            destination,
            step,
            reason,
            ..
        } = *delivery;

        // The new job replaces one that is still being retried.
        if let Some(replaced) = queue::get(self.sql, destination, &alert_job_key(alert.id, reason))?
        {
            self.cancel_record(&replaced, Some(record))?;
        }

        let mut headers = Headers::trusted(alert.headers.as_deref());
        if !reason.is_page() {
            headers.set("priority", FOLLOW_UP_PRIORITY);
        }
        let item = Item {
            headers: headers.as_json(),
            ..Item::new(transition::payload(alert))
        };
        let job = DeliveryJob {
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

        self.wakeups
            .add_destination(destination, job.to_row().bytes(), true);
        // A bundle tells the senders of alerts apart. No account has such a name.
        let sender = match alert.key.as_str() {
            HEARTBEAT_KEY => monitors::get(self.sql, &alert.channel)?.map(|monitor| monitor.tenant),
            _ => Some(alert.tenant.clone()),
        };
        let owner = format!("$alerts/{}", sender.unwrap_or_default());
        let row = NewJob {
            owner: Some(&owner),
            ..job.to_row()
        };
        queue::enqueue(self.sql, destination, &[row])?;
        Ok(true)
    }
}

/// Returns when a resolved alert is deleted, in milliseconds since the Unix epoch.
pub fn expiry_ms(alert: &Alert) -> i64 {
    alert.resolved_ms.map_or(i64::MAX, |at_ms| {
        at_ms + RESOLVED_ALERT_TTL.as_millis() as i64
    })
}

/// Returns when a path repeats the `pages` of its destination, or `None` if it does not. Times are
/// in milliseconds since the Unix epoch.
fn next_repeat_ms(path: &Path<'_>, pages: &PageSummary, now_ms: i64) -> Option<i64> {
    if path.only_forwards() {
        return None;
    }
    // After the clock has been set back, it is unknown how long ago the last page was.
    if pages.last_ms > now_ms {
        return Some(now_ms);
    }

    let elapsed_ms = pages.last_ms - pages.first_ms;
    let Some((every_s, until_s)) = path.repeat_s() else {
        return Some(pages.last_ms + elapsed_ms.clamp(MIN_REPEAT_MS, MAX_REPEAT_MS));
    };
    let interval_ms = every_s as i64 * 1000;
    // Each repeat is a little late, so the limit is rounded to the nearest one.
    let is_over =
        until_s.is_some_and(|until_s| elapsed_ms + interval_ms / 2 > until_s as i64 * 1000);
    (!is_over).then_some(pages.last_ms + interval_ms)
}

/// Describes a page on `path`. Its `step` is the number of seconds since the start of the round.
fn new_page(alert: &Alert, path: &Path<'_>, step: i64, reason: DeliveryReason) -> NewDelivery {
    NewDelivery {
        alert: alert.id,
        round: alert.round,
        step,
        fingerprint: path.last.definition.fingerprint.clone(),
        destination: path.last.id,
        via: path.first.id,
        kind: path.last.endpoint.kind().to_owned(),
        person: path.last.person().map(str::to_owned),
        reason,
    }
}
