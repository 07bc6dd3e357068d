//! Creates the notifications about an alert: first pages, escalations, repeats and follow-ups.
//!
//! The pages that are due are a function of the time, the current coverage and the earlier pages. The
//! database rejects a page that a destination already has, so [`Pager::advance`] can run at any time
//! and on any server.
//!
//! There is one page per alert, round, step and destination. A *round* is one run of an alert's
//! escalation. Reopening the alert starts another.

use super::db::{self, Alert, NewDelivery, PageSummary, TIMER_QUEUE};
use super::{clock, question, reminder, timeline, transition};
use crate::paging::delivery::db::destinations::{self, MAX_PAGE_PAUSE};
use crate::paging::delivery::job::{
    AlertNotice, COUNTED_OWNER, DeliveryJob, FOLLOW_UP_JOB_PRIORITY, JobSubject, QUESTION_OWNER,
    alert_job_key,
};
use crate::paging::delivery::{DeliveryService, DeliveryTable, Destination, Skip, Wakeups};
use crate::paging::health::liveness::Liveness;
use crate::paging::oncall::coverage::{Coverage, Reach, StepCoverage, paged_destinations};
use crate::paging::oncall::policy::Policy;
use crate::paging::{monitors, report};
use crate::queues::job::Envelope;
use hubbub_auth::AccessControl;
use hubbub_broker::Item;
use hubbub_shared::Timestamp;
use hubbub_shared::encoding::text::approximate_duration;
use hubbub_shared::message::alert::{AlertState, HEARTBEAT_KEY, MONITOR};
use hubbub_shared::message::id::MessageId;
use hubbub_shared::protocol::conversation::PageEvent;
use hubbub_shared::protocol::delivery::{AlertEventKind, DeliveryReason, PagingStatus};
use hubbub_shared::protocol::limits::{MIN_PAID_PAGE_INTERVAL, RESOLVED_ALERT_TTL};
use hubbub_shared::protocol::oncall::Obstacle;
use hubbub_store::queue::{self, Job, NewJob};
use hubbub_store::{Error, HubLock};
use std::collections::{BTreeSet, HashMap, HashSet};
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Duration;

/// How far ahead the timer of an alert is set if nothing is pending.
const IDLE: Duration = Duration::from_secs(86_400);
/// How often an open alert checks whether the ban of a recipient has expired.
const BAN_RECHECK: Duration = Duration::from_secs(60);
/// The bounds of the interval of repeats, unless a policy sets it. It doubles with each repeat.
const MIN_REPEAT_MS: i64 = 300_000;
const MAX_REPEAT_MS: i64 = 3_600_000;
/// An alert that returns to a policy this soon after its last page continues its escalation.
const FLAPPING: Duration = Duration::from_secs(3_600);
/// From this priority on, an alert that all recipients filter out has the status "pages nobody"
/// instead of "below priority".
const MUST_PAGE_PRIORITY: u8 = 4;
/// The steps under which follow-ups are recorded. Pages have non-negative steps.
const ACKED_STEP: i64 = -1;
const RESOLVED_STEP: i64 = -2;
/// The number of repeats and of notifications from earlier rounds that an alert's timeline retains.
const RETAINED_DELIVERIES: usize = 200;
/// The longest summary of an alert in a [`PageEvent`].
const MAX_SUMMARY_BYTES: usize = 300;
/// The resolutions of bundled alerts are collected, and sent at multiples of this interval.
const COLLECTION_MS: i64 = 20_000;
/// The priority of a notification that needs no action, so that it makes no sound.
const FOLLOW_UP_PRIORITY: &str = "2";

/// A transaction, and the state that it needs to create notifications.
pub(crate) struct Pager<'a> {
    pub sql: &'a mut dyn HubLock,
    pub table: &'a DeliveryTable,
    pub access: &'a Arc<AccessControl>,
    /// The database time.
    pub now: Timestamp,
    pub wakeups: &'a mut Wakeups,
    /// See [`DeliveryService::available_since_ms`].
    available_since_ms: Timestamp,
    liveness: &'a Liveness,
}

/// The next page and the next timer of an open alert.
#[derive(Default)]
struct Plan {
    /// The status with the time of the next page. An active page takes precedence over one that a
    /// silence or quiet hours delay.
    page: Option<(PagingStatus, Timestamp)>,
    /// The time of the next event of any kind.
    timer_at: Option<Timestamp>,
    /// Whether somebody would be paged if the priority were higher.
    is_below_priority: bool,
    /// Whether an alert that [notifies once](Alert::notifies_once) has done so.
    has_notified: bool,
}

impl Plan {
    fn wake_at(&mut self, at: Timestamp) {
        self.timer_at = Some(self.timer_at.map_or(at, |timer_at| timer_at.min(at)));
    }

    fn page_at(&mut self, status: PagingStatus, at: Timestamp) {
        let rank = |(status, at): (PagingStatus, Timestamp)| (status != PagingStatus::Active, at);
        let page = (status, at);
        if self.page.is_none_or(|next| rank(page) < rank(next)) {
            self.page = Some(page);
        }
        self.wake_at(at);
    }

    /// Returns the new value of [`Alert::paging`].
    fn status(&self, alert: &Alert, now: Timestamp) -> (PagingStatus, Timestamp) {
        let status = match self.page {
            Some(page) => return page,
            None if self.has_notified => PagingStatus::Notified,
            None if self.is_below_priority && alert.priority < MUST_PAGE_PRIORITY => {
                PagingStatus::BelowPriority
            }
            None => PagingStatus::Nobody,
        };
        match alert.paging {
            Some((previous, since)) if previous == status => (status, since),
            _ => (status, now),
        }
    }
}

/// Why a notification is created now.
#[derive(Clone, Copy)]
enum Context<'a> {
    /// A page is due. It `is_early` if the step before its own reaches nobody.
    Page { is_early: bool },
    /// This message, by this author, has acknowledged or resolved the alert.
    FollowUp(MessageId, &'a str),
    /// Like `FollowUp`, for a resolution to a target that knows the alert only from a bundle, or
    /// not at all.
    Counted(MessageId, &'a str),
}

/// The outcome of [`Pager::withdraw_page`].
#[derive(Clone, Copy, PartialEq, Eq)]
enum Withdrawal {
    /// There was none, or it is canceled.
    Done,
    /// It is being sent, the destination [wants every page](Destination::keeps_record), or it reports
    /// [a brief fault](Alert::is_brief_fault).
    Remains,
    /// It is canceled, because a monitor has recovered while the destination was failing.
    Overtaken,
}

/// The progress of one call of [`Pager::page`].
#[derive(Default)]
struct Round {
    /// The time at which the escalation clock read zero.
    since: Timestamp,
    /// The pages of each address, by its fingerprint.
    pages: HashMap<String, PageSummary>,
    /// The accounts that this call has paged or skipped. Their open clients show the page.
    people: BTreeSet<Box<str>>,
    plan: Plan,
}

impl<'a> Pager<'a> {
    /// Creates a pager. `table` must be current in the transaction `sql`.
    pub(crate) fn new(
        sql: &'a mut dyn HubLock,
        service: &'a DeliveryService,
        table: &'a DeliveryTable,
        wakeups: &'a mut Wakeups,
    ) -> Result<Pager<'a>, Error> {
        Ok(Pager {
            now: hubbub_store::now(sql)?,
            sql,
            table,
            access: &service.access,
            liveness: &service.liveness,
            wakeups,
            available_since_ms: Timestamp::from_unix_ms(
                service.available_since_ms.load(Ordering::Relaxed),
            ),
        })
    }

    /// Creates the pages that are due for an alert, if it is open, and sets its timer to the next
    /// event in any state.
    pub(crate) fn advance(&mut self, alert: &mut Alert) -> Result<(), Error> {
        let skipped = alert.skipped.clone();
        let (paging, next) = match alert.state() {
            AlertState::Open => {
                let plan = self.page(alert)?;
                (Some(plan.status(alert, self.now)), plan.timer_at)
            }
            AlertState::Acked => (None, alert.acked_until.or(reminder::due_at(alert))),
            AlertState::Resolved => (None, Some(expiry_at(alert))),
        };
        let previous = std::mem::replace(&mut alert.paging, paging);
        if previous != paging || alert.skipped != skipped {
            db::update_paging(self.sql, alert)?;
        }
        // An alert that is not open has no status, but may have been silenced or resolved.
        let may_have_changed = paging.is_none() || previous.unzip().0 != paging.unzip().0;
        if may_have_changed && alert.tenant.is_none() {
            monitors::needs::wake_dependents(self.sql, &alert.channel, self.wakeups)?;
        }
        if alert.is_unresolved() && !matches!(paging, Some((PagingStatus::Active, _))) {
            self.plan_take_over(alert)?;
        }
        let news_at = transition::deferred_news_at(alert);
        let withdrawal_at = question::withdrawal_at(alert);
        let next = next.into_iter().chain(news_at).chain(withdrawal_at).min();
        if next.is_some() && alert.state() != AlertState::Resolved {
            self.wakeups.add_queue(TIMER_QUEUE);
        }

        let next = next.filter(|next| *next > self.now);
        let due_at = match next {
            None if transition::is_reopening_due(alert, self.now) => self.now,
            None if withdrawal_at.is_some() => self.now,
            next => next.unwrap_or(self.now + IDLE),
        };
        db::set_timer(self.sql, alert.id, alert.priority, due_at)
    }

    /// Returns the reading of an alert's [`clock`] at which its next step starts, among those that
    /// reach somebody.
    fn next_step_ms(&mut self, alert: &Alert) -> Result<Option<i64>, Error> {
        let Some(policy) = self.table.policy_of(alert, self.now) else {
            return Ok(None);
        };
        let elapsed_ms = clock::elapsed_ms(alert, self.now).unwrap_or(0);
        let round = Round {
            since: self.now.sub_ms(elapsed_ms),
            pages: db::page_summaries(self.sql, alert)?,
            ..Round::default()
        };
        let steps = self.cover(policy, alert, &round)?;
        let reaching = steps.iter().filter(|step| step.reaches_anybody());
        let starts = reaching.map(|step| step.starts_s as i64 * 1000);
        Ok(starts.filter(|start_ms| *start_ms > elapsed_ms).min())
    }

    /// Starts the step that follows those which had started when `seen` was read, on behalf of `by`.
    /// Returns `false` if there is none, or the alert has been resolved or deleted.
    ///
    /// An acknowledgment expires, so the step starts once the alert has been reopened.
    pub(crate) fn escalate(&mut self, seen: &Alert, by: &str) -> Result<bool, Error> {
        let current = db::get(self.sql, seen.id)?.filter(Alert::is_unresolved);
        let (Some(mut alert), Some(step_ms)) = (current, self.next_step_ms(seen)?) else {
            return Ok(false);
        };
        let elapsed_ms = clock::elapsed_ms(&alert, self.now).unwrap_or(0);
        clock::set(&mut alert, step_ms.max(elapsed_ms), self.now);
        alert.escalated_by = Some(by.to_owned());
        alert.escalated_at = Some(self.now);
        if alert.state() == AlertState::Acked {
            alert.acked_until = alert.escalated_at;
        }
        db::update(self.sql, &alert)?;
        self.record(&alert, AlertEventKind::Escalated, by)?;
        self.advance(&mut alert)?;
        Ok(true)
    }

    /// Adds a change that `author` has just made to the timeline of an alert.
    pub(super) fn record(
        &mut self,
        alert: &Alert,
        kind: AlertEventKind,
        author: &str,
    ) -> Result<(), Error> {
        timeline::add_change(self.sql, alert, kind, author, self.now)
    }

    /// Counts an alert in the reports about its policy, once. A question is no incident.
    pub(super) fn count(&mut self, alert: &Alert) -> Result<(), Error> {
        let policy = self.table.policy_of(alert, self.now);
        let Some(policy) = policy.filter(|_| alert.question.is_none()) else {
            return Ok(());
        };
        report::db::add_alert(self.sql, alert, &policy.name, &transition::headline(alert))
    }

    /// Makes the steps of an alert that have started page again. The caller must store the alert.
    pub(super) fn start_round(&mut self, alert: &mut Alert) -> Result<(), Error> {
        alert.round += 1;
        db::trim_deliveries(self.sql, alert.id, alert.round, RETAINED_DELIVERIES)
    }

    /// Notifies the recipients of an alert that the message `id` has acknowledged or resolved it.
    ///
    /// A resolution goes to every destination that has received a page, even in a bundle, except calls
    /// and text messages. An acknowledgment goes only to routes. Pages that are still waiting are dropped.
    pub(super) fn follow_up(
        &mut self,
        alert: &Alert,
        reason: DeliveryReason,
        id: MessageId,
        by: &str,
    ) -> Result<(), Error> {
        for paged in db::recipients(self.sql, alert.id)? {
            let Some(destination) = self.table.get(paged.destination) else {
                continue;
            };
            let withdrawal = self.withdraw_page(alert, destination)?;
            if destination.definition.is_ended
                || destination.target.is_paid()
                || reason == DeliveryReason::Acked && destination.source().is_none()
            {
                continue;
            }
            let wants_follow_up = withdrawal == Withdrawal::Remains
                || db::wants_follow_up(self.sql, alert.id, destination.id)?;
            // A program may have received a page whose attempt has timed out, and needs its end.
            let is_missed = withdrawal == Withdrawal::Overtaken
                && db::latest_sent_page(self.sql, alert.id, destination.id)?.is_none()
                && (destination.can_bundle() || !wants_follow_up);
            let context = if is_missed {
                Context::Counted(id, by)
            } else if wants_follow_up {
                Context::FollowUp(id, by)
            } else if reason == DeliveryReason::Resolved
                && db::was_counted(self.sql, alert.id, destination.id)?
            {
                Context::Counted(id, by)
            } else {
                continue;
            };

            let delivery = NewDelivery {
                round: alert.round,
                step: match reason {
                    DeliveryReason::Acked => ACKED_STEP,
                    _ => RESOLVED_STEP,
                },
                reason,
                ..paged
            };
            let missed = is_missed.then(|| missed(alert, self.now));
            self.enqueue(missed.as_ref().unwrap_or(alert), &delivery, context)?;
        }
        Ok(())
    }

    /// Cancels the page that is waiting on a destination, now that its alert is no longer open.
    fn withdraw_page(
        &mut self,
        alert: &Alert,
        destination: &Destination,
    ) -> Result<Withdrawal, Error> {
        let key = alert_job_key(alert.id, DeliveryReason::Opened);
        let Some(job) = queue::get(self.sql, destination.id, &key)? else {
            return Ok(Withdrawal::Done);
        };
        let is_overtaken = alert.has_recovered()
            && destination.has_delayed(self.sql, &job)?
            && (!alert.is_brief_fault() || monitors::recheck::is_probed(self.sql, alert)?);
        if job.is_leased || destination.keeps_record() || alert.is_brief_fault() && !is_overtaken {
            if queue::expedite(self.sql, destination.id, &key, FOLLOW_UP_JOB_PRIORITY)? {
                self.wakeups.add_destination(destination.id, 0, true);
            }
            return Ok(Withdrawal::Remains);
        }
        queue::ack(self.sql, &[job.lease])?;
        self.cancel_record(&job, None)?;
        Ok(if is_overtaken {
            Withdrawal::Overtaken
        } else {
            Withdrawal::Done
        })
    }

    /// Cancels the resolution of an alert's previous occurrence, if it waits to be bundled. It could
    /// otherwise arrive after the new page.
    fn withdraw_resolution(&mut self, page: &NewDelivery) -> Result<(), Error> {
        for notice in db::pending_notices(self.sql, page.alert, page.destination)? {
            let key = alert_job_key(notice.alert, notice.reason);
            if notice.reason == DeliveryReason::Resolved
                && let Some(job) = queue::get(self.sql, page.destination, &key)?
                && job.owner.as_deref() == Some(COUNTED_OWNER)
                && !job.is_leased
            {
                queue::ack(self.sql, &[job.lease])?;
                self.cancel_record(&job, None)?;
            }
        }
        Ok(())
    }

    /// Marks the notification of a job as canceled, unless its record is `reused` by a new job.
    fn cancel_record(&mut self, job: &Job, reused: Option<i64>) -> Result<(), Error> {
        match DeliveryJob::of(job).as_ref().and_then(DeliveryJob::alert) {
            Some(notice) if Some(notice.record) != reused => {
                db::cancel_delivery(self.sql, notice.record, job.attempts, None)
            }
            _ => Ok(()),
        }
    }

    /// Creates the pages that are due, and plans the next ones.
    fn page(&mut self, alert: &mut Alert) -> Result<Plan, Error> {
        let table = self.table;
        let now = self.now;
        let mut plan = Plan::default();
        if transition::is_looping(alert) {
            return Ok(plan);
        }
        if let Some(until) = self.apply_silence(alert)? {
            plan.page_at(PagingStatus::Silenced, until);
            return Ok(plan);
        }
        plan.timer_at = table.next_silence(&alert.channel, now);

        let policy = table.policy_of(alert, now);
        let stored_clock = (alert.paging_since, alert.paused_after_ms);
        let is_new_policy = match policy {
            Some(policy) => self.follow(alert, policy)?,
            None => false,
        };
        let elapsed_ms = clock::elapsed_ms(alert, now);
        let pages = match elapsed_ms {
            Some(_) => db::page_summaries(self.sql, alert)?,
            None => {
                self.liveness.ensure_stamp(self.sql, now)?;
                HashMap::new()
            }
        };
        if pages.values().map(|pages| pages.count).sum::<usize>() > RETAINED_DELIVERIES {
            db::trim_deliveries(self.sql, alert.id, alert.round, RETAINED_DELIVERIES)?;
        }
        let mut round = Round {
            since: now.sub_ms(elapsed_ms.unwrap_or(0)),
            pages,
            people: BTreeSet::new(),
            plan,
        };

        if let Some(policy) = policy {
            let mut steps = self.cover(policy, alert, &round)?;
            let missed_ms = self.missed_ms(alert, &steps, round.since);
            round.since = round.since.add_ms(missed_ms);
            clock::set(alert, now.ms_since(round.since), now);

            let reached_ms = reached_ms(policy, now.ms_since(round.since));
            let is_waiting = is_waiting(&steps, reached_ms);
            if is_waiting {
                steps.retain(|step| step.has_started(reached_ms));
            }
            if is_waiting || paged_destinations(&steps).next().is_none() {
                alert.paused_after_ms = Some(reached_ms);
            }
            if alert.notifies_once() {
                keep_first_pages(&mut steps);
            }
            for step in &steps {
                for reach in &step.reaches {
                    self.page_recipient(alert, policy, step, reach, &mut round)?;
                }
            }
        } else {
            alert.paused_after_ms = elapsed_ms;
            round.plan.is_below_priority = true;
        }
        if is_new_policy {
            self.count(alert)?;
        }
        if is_new_policy || stored_clock != (alert.paging_since, alert.paused_after_ms) {
            db::update(self.sql, alert)?;
        }
        let change = table.next_change(policy, &alert.channel, now);
        if change < Timestamp::MAX {
            round.plan.wake_at(change);
        }
        self.forward(alert, &mut round)?;

        for person in round.people {
            self.wakeups.pages.push((person, page_event(alert)));
        }
        Ok(round.plan)
    }

    /// Makes an alert begin at the first step of `policy`, if it has followed another policy or other
    /// steps. Returns whether the alert has changed.
    fn follow(&mut self, alert: &mut Alert, policy: &Policy) -> Result<bool, Error> {
        let Some(previous) = alert.policy_digest.replace(policy.digest()) else {
            return Ok(true);
        };
        if Some(&previous) == alert.policy_digest.as_ref() {
            return Ok(false);
        }
        let Some(elapsed_ms) = clock::elapsed_ms(alert, self.now) else {
            return Ok(true);
        };
        let is_edit = previous.split(' ').next() == Some(&policy.name);
        let since = self.now - FLAPPING;
        match db::last_step(self.sql, alert.id, &policy.name, since)? {
            // A priority that flaps between two policies must not keep an alert at their first steps.
            // Each return starts at most one further step.
            Some(reached_s) if !is_edit => {
                let next = policy.steps.iter().find(|step| step.after_s > reached_s);
                let next_ms = next.map_or(i64::MAX, |step| step.after_s as i64 * 1000);
                clock::set(alert, elapsed_ms.min(next_ms), self.now);
            }
            _ => {
                self.start_round(alert)?;
                db::carry_over_forwards(self.sql, alert)?;
                clock::reset(alert);
            }
        }
        Ok(true)
    }

    /// Returns for how many milliseconds a step has been due, if an outage of the hub has kept it from
    /// starting. That step starts now, and the later ones wait for it.
    fn missed_ms(&self, alert: &Alert, steps: &[StepCoverage<'_>], since: Timestamp) -> i64 {
        let Some((PagingStatus::Active, next_page_at)) = alert.paging else {
            return 0;
        };
        let outage = next_page_at..self.available_since_ms.min(self.now);
        let starts = steps
            .iter()
            .map(|it| since.add_ms(it.starts_s as i64 * 1000));
        let missed = starts.filter(|start| outage.contains(start));
        missed.min().map_or(0, |start| self.now.ms_since(start))
    }

    /// Returns the end of the silence that holds an alert, if any.
    ///
    /// A silence stops the escalation [`clock`]. When it ends, the steps that have started page again.
    fn apply_silence(&mut self, alert: &mut Alert) -> Result<Option<Timestamp>, Error> {
        let now = self.now;
        let Some(silence) = self.table.silence(&alert.channel, now) else {
            return Ok(None);
        };
        self.report_silence(alert, silence)?;
        let is_new = !matches!(alert.paging, Some((PagingStatus::Silenced, _)));
        if is_new && let Some(elapsed_ms) = clock::elapsed_ms(alert, now) {
            self.start_round(alert)?;
            alert.paused_after_ms = Some(elapsed_ms);
            db::update(self.sql, alert)?;
        }
        let skip = Skip {
            recipient: silence.author.clone(),
            obstacle: Obstacle::Silenced,
            round: alert.round,
            at: now,
        };
        skip.record(alert);
        Ok(Some(silence.period(now).end))
    }

    /// Returns the steps of an alert's policy. A destination counts as failing if it has failed since
    /// shortly before the round began, or if the limit of paid pages holds back its first one.
    fn cover(
        &mut self,
        policy: &'a Policy,
        alert: &Alert,
        round: &Round,
    ) -> Result<Vec<StepCoverage<'a>>, Error> {
        let mut coverage = Coverage::new(self.table, self.access);
        let steps = coverage.steps(policy, &alert.channel, alert.priority, self.now);
        let ids: Vec<_> = paged_destinations(&steps).map(|it| it.id).collect();
        if ids.is_empty() {
            return Ok(steps);
        }
        let since = round.since - MAX_PAGE_PAUSE;
        coverage.failing = HashSet::from_iter(destinations::failing(self.sql, &ids, since)?);
        let key = alert_job_key(alert.id, DeliveryReason::Opened);
        let soon = self.now + MIN_PAID_PAGE_INTERVAL;
        for paid in paged_destinations(&steps).filter(|it| it.target.is_paid()) {
            let pages = round.pages.get(&paid.definition.fingerprint);
            if pages.is_some_and(|pages| pages.count == 1)
                && queue::get(self.sql, paid.id, &key)?.is_some_and(|job| job.due_at > soon)
            {
                coverage.failing.insert(paid.id);
            }
        }
        if coverage.failing.is_empty() {
            return Ok(steps);
        }
        Ok(coverage.steps(policy, &alert.channel, alert.priority, self.now))
    }

    /// Creates the pages that are due for one recipient of a step, or records that it is skipped.
    fn page_recipient(
        &mut self,
        alert: &mut Alert,
        policy: &Policy,
        step: &StepCoverage<'_>,
        reach: &Reach<'_>,
        round: &mut Round,
    ) -> Result<(), Error> {
        let now = self.now;
        let start = round.since.add_ms(step.starts_s as i64 * 1000);
        let mut is_news = false;
        for (destination, starts_s) in &reach.methods {
            let fingerprint = &destination.definition.fingerprint;
            let mut due_at = start.add_ms(*starts_s as i64 * 1000);
            // A manual escalation advances the clock to the next step. That must not make the
            // delayed contact methods of earlier steps due at once.
            if let Some(at) = alert.escalated_at
                && (start.add_ms(1)..=now).contains(&at)
                && !round.pages.contains_key(fingerprint)
            {
                due_at = due_at.max(at.add_ms(MIN_REPEAT_MS));
            }
            let delay_s = (step.after_s + destination.definition.after_s) as i64;
            let page = new_page(alert, destination, Some(policy), delay_s);
            if due_at > now {
                round.plan.page_at(PagingStatus::Active, due_at);
            } else {
                let is_early = now < round.since.add_ms(step.after_s as i64 * 1000);
                let context = Context::Page { is_early };
                is_news |= self.page_first(alert, &page, context, round)?;
            }
            // An address that was paged early keeps getting repeats, even if the step before it
            // becomes reachable again.
            if alert.notifies_once() {
                round.plan.has_notified |= round.pages.contains_key(fingerprint);
            } else if let Some(pages) = round.pages.get_mut(fingerprint)
                && (due_at <= now || pages.last_step >= delay_s)
            {
                if next_repeat_at(policy, pages) <= now {
                    is_news |= self.repeat(alert, page, pages, round.since)?;
                }
                let repeat_at = next_repeat_at(policy, pages);
                round.plan.page_at(PagingStatus::Active, repeat_at);
            }
            // Once quiet hours begin, another method or step may have to take over.
            round.plan.wake_at(destination.filter.is_open(now).1);
        }
        if let Some(until) = reach.quiet_until {
            let due_at = until.max(start);
            round.plan.page_at(PagingStatus::QuietHours, due_at);
        }

        let name = reach.person.as_ref().map(|account| account.name.clone());
        if let Some(obstacle) = reach.obstacle
            && reach.methods.is_empty()
        {
            round.plan.is_below_priority |= obstacle == Obstacle::BelowPriority;
            if obstacle == Obstacle::Banned {
                round.plan.wake_at(now + BAN_RECHECK);
            }
            if now < start {
                round.plan.wake_at(start);
                return Ok(());
            }
            let recipient = name
                .as_deref()
                .map_or(reach.recipient.to_string(), Into::into);
            let skip = Skip {
                recipient,
                obstacle,
                round: alert.round,
                at: now,
            };
            let rings = skip.rings();
            is_news = skip.record(alert) && rings;
        }
        if is_news {
            round.people.extend(name);
        }
        Ok(())
    }

    /// Creates a step's first `page`, unless its address has had it. Returns whether it did.
    /// Afterwards, the address is in [`Round::pages`].
    fn page_first(
        &mut self,
        alert: &Alert,
        page: &NewDelivery,
        context: Context<'_>,
        round: &mut Round,
    ) -> Result<bool, Error> {
        let now = self.now;
        let is_first = self.enqueue(alert, page, context)?;
        let entry = round.pages.entry(page.fingerprint.clone());
        let pages = entry.or_insert(PageSummary {
            count: 1,
            first: now,
            last: now,
            last_step: page.step,
        });
        if is_first {
            pages.last = now;
        }
        Ok(is_first)
    }

    /// Repeats the `first` page of an address, unless a page is still waiting. Returns whether it did.
    fn repeat(
        &mut self,
        alert: &Alert,
        first: NewDelivery,
        pages: &mut PageSummary,
        since: Timestamp,
    ) -> Result<bool, Error> {
        pages.last = self.now;
        let key = alert_job_key(alert.id, first.reason);
        if queue::get(self.sql, first.destination, &key)?.is_some() {
            return Ok(false);
        }
        let repeat = NewDelivery {
            step: (self.now.ms_since(since) / 1000).max(pages.last_step + 1),
            reason: DeliveryReason::Repeated,
            ..first
        };
        self.enqueue(alert, &repeat, Context::Page { is_early: false })
    }

    /// Sends an alert once per round to the routes of its channel and to those who follow it, unless
    /// its policy has paged them.
    fn forward(&mut self, alert: &Alert, round: &mut Round) -> Result<(), Error> {
        let table = self.table;
        for destination in table.subscribers(&alert.channel, self.access, self.now) {
            if !destination.forwards_everything(&alert.channel) {
                continue;
            }
            let filter = &destination.filter;
            let fingerprint = &destination.definition.fingerprint;
            // A page to the same address may have withheld the text of a private channel.
            let is_withheld = |it: &Arc<Destination>| {
                it.definition.fingerprint == *fingerprint
                    && table.withholds(it, &alert.channel, self.access)
            };
            let is_paged = round.pages.contains_key(fingerprint)
                && !(self.access.is_private(&alert.channel)
                    && table.destinations().any(is_withheld));
            if alert.priority < filter.min_priority() || is_paged {
                continue;
            }
            if let Some(until) = filter.quiet_until(alert.priority, self.now) {
                round.plan.wake_at(until);
                continue;
            }
            let delivery = NewDelivery {
                // A distinct fingerprint keeps a later page to this address from counting as a
                // duplicate.
                fingerprint: format!("forward {fingerprint}"),
                ..new_page(alert, destination, None, 0)
            };
            self.enqueue(alert, &delivery, Context::Page { is_early: false })?;
        }
        Ok(())
    }

    /// Records a notification and adds its job, unless its destination
    /// already has it. Returns whether it did.
    fn enqueue(
        &mut self,
        alert: &Alert,
        delivery: &NewDelivery,
        context: Context<'_>,
    ) -> Result<bool, Error> {
        let (id, by) = match context {
            Context::FollowUp(id, by) | Context::Counted(id, by) => (id, Some(by)),
            _ => (alert.message_id.parse().unwrap_or_default(), None),
        };
        let Some(record) = db::add_delivery(self.sql, delivery)? else {
            return Ok(false);
        };
        let destination = delivery.destination;
        let reason = delivery.reason;

        // The new job replaces one that is still being retried.
        let key = alert_job_key(alert.id, reason);
        if let Some(replaced) = queue::get(self.sql, destination, &key)? {
            self.cancel_record(&replaced, Some(record))?;
        }
        if reason.is_page()
            && self
                .table
                .get(destination)
                .is_some_and(|target| target.can_bundle())
        {
            self.withdraw_resolution(delivery)?;
        }

        let mut headers = alert.headers();
        // The target may be another hub, which refuses reserved headers.
        headers.remove(MONITOR);
        if !reason.is_page() {
            headers.set("priority", FOLLOW_UP_PRIORITY);
        }
        let item = Item {
            headers: headers.as_json(),
            ..Item::new(alert.payload())
        };
        let changed_at = alert.resolved_at.or(alert.acked_at);
        let at = changed_at.unwrap_or(alert.opened_at);
        let job = DeliveryJob {
            message: Envelope::unsequenced(id, at, &alert.sender),
            notification_id: match (delivery.round, delivery.step) {
                (_, ..0) | (0, 0) => format!("msg_{id}"),
                (round, step) => format!("msg_{id}_{round}_{step}"),
            },
            subject: JobSubject::Alert(AlertNotice {
                alert: alert.id,
                record,
                key: alert.key.clone(),
                reason,
                is_forwarded: delivery.policy.is_none(),
                count: alert.open_count,
                by: by.map(str::to_owned),
                is_early: matches!(context, Context::Page { is_early: true }),
                question: alert
                    .question
                    .as_ref()
                    .map(|question| question.info.clone()),
            }),
            more: 0,
            span: None,
        }
        .encode(Some(&alert.channel), item);

        self.wakeups
            .add_destination(destination, job.to_row().bytes(), true);
        // The job's owner identifies the alert's sender, because pages are bundled by sender. Its
        // prefix cannot occur in the name of an account.
        let monitor = if alert.tenant.is_none() || alert.key == HEARTBEAT_KEY {
            monitors::db::find(self.sql, &alert.channel)?
        } else {
            None
        };
        let sender = match monitor {
            Some(monitor) => monitor.definition.tenant.to_string(),
            None => db::tenant_key(alert.tenant) + &alert.token,
        };
        // Nobody may hide another's report among their own by opening its alert in advance.
        let others = alert.reporters.get(1..).unwrap_or_default().join(",");
        let owner = format!("$alerts/{sender}{others}");
        let mut row = NewJob {
            owner: Some(&owner),
            ..job.to_row()
        };
        if alert.question.is_some() {
            row.owner = Some(QUESTION_OWNER);
        } else if let Context::Counted(..) = context {
            row.owner = Some(COUNTED_OWNER);
            row.due_at = Some(
                self.now
                    .add_ms(COLLECTION_MS - self.now.unix_ms() % COLLECTION_MS),
            );
        }
        queue::enqueue(self.sql, destination, &[row])?;
        Ok(true)
    }
}

/// Returns a resolved alert as it is shown to somebody whom none of its pages has reached.
fn missed(alert: &Alert, now: Timestamp) -> Alert {
    let duration = approximate_duration(now.since(alert.opened_at));
    let text = alert.payload().to_text();
    Alert {
        payload: format!("This was open for {duration}, while you could not be reached:\n{text}"),
        is_json: false,
        ..alert.clone()
    }
}

/// Returns when a resolved alert is deleted.
pub(crate) fn expiry_at(alert: &Alert) -> Timestamp {
    alert
        .resolved_at
        .map_or(Timestamp::MAX, |at| at + RESOLVED_ALERT_TTL)
}

/// Returns the reading of the escalation clock, or the delay of the first step if that is later. That
/// delay only gives the problem time to go away, so it passes even if nobody can be paged.
pub(super) fn reached_ms(policy: &Policy, elapsed_ms: i64) -> i64 {
    elapsed_ms.max(policy.steps[0].after_s as i64 * 1000)
}

/// Returns `true` if none of the steps that have started reaches anybody, and one of them waits for
/// the end of quiet hours.
fn is_waiting(steps: &[StepCoverage<'_>], elapsed_ms: i64) -> bool {
    let mut started = steps.iter().filter(|step| step.has_started(elapsed_ms));
    started.clone().any(|step| step.waits_until.is_some())
        && !started.any(StepCoverage::reaches_anybody)
}

/// Removes the steps and the contact methods that would follow the first pages.
fn keep_first_pages(steps: &mut Vec<StepCoverage<'_>>) {
    let starts = steps.iter().flat_map(|step| {
        let methods = step.reaches.iter().flat_map(|reach| &reach.methods);
        methods.map(|(_, delay_s)| step.starts_s + delay_s)
    });
    let Some(first_s) = starts.min() else {
        return;
    };
    steps.retain(|step| step.starts_s <= first_s);
    for step in steps {
        for reach in &mut step.reaches {
            (reach.methods).retain(|(_, delay_s)| step.starts_s + delay_s == first_s);
        }
    }
}

/// Returns when a policy repeats the `pages` of an address.
fn next_repeat_at(policy: &Policy, pages: &PageSummary) -> Timestamp {
    let growing_ms = pages
        .last
        .ms_since(pages.first)
        .clamp(MIN_REPEAT_MS, MAX_REPEAT_MS);
    let fixed_ms = policy.repeat_s.map(|seconds| seconds as i64 * 1000);
    pages.last.add_ms(fixed_ms.unwrap_or(growing_ms))
}

/// Describes the first page to a destination. Its `step` is the configured delay in seconds.
fn new_page(
    alert: &Alert,
    destination: &Destination,
    policy: Option<&Policy>,
    step: i64,
) -> NewDelivery {
    NewDelivery {
        alert: alert.id,
        round: alert.round,
        step,
        fingerprint: destination.definition.fingerprint.clone(),
        destination: destination.id,
        policy: policy.map(|policy| policy.name.clone()),
        kind: destination.target.kind().to_owned(),
        person: destination.person().map(str::to_owned),
        reason: match step {
            0 => DeliveryReason::Opened,
            _ => DeliveryReason::Escalated,
        },
    }
}

fn page_event(alert: &Alert) -> PageEvent {
    let mut summary = transition::summary(alert);
    if alert.question.is_none() {
        summary.truncate(summary.floor_char_boundary(MAX_SUMMARY_BYTES));
    } else if alert.headers().get("title").is_some() {
        // Nobody should answer a question of which they see only a part.
        summary += &format!(": {}", alert.payload);
    }
    PageEvent {
        alert_id: alert.id as u64,
        channel: alert.channel.clone(),
        key: alert.key.clone(),
        summary,
        priority: alert.priority,
        choices: (alert.question.as_ref()).map_or_default(|question| question.info.choices.clone()),
        more: 0,
        more_ids: Vec::new(),
    }
}
