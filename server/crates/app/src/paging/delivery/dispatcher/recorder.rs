//! Writes the results of deliveries: acknowledgments, retries, dead letters and the status of
//! destinations.

use super::bundle;
use crate::paging::alerts::db::{Alert, AlertId};
use crate::paging::delivery::db::destinations::{
    self, Definition, DestinationId, MAX_PAGE_PAUSE, PURGE_QUEUE,
};
use crate::paging::delivery::destination::{Destination, Purpose};
use crate::paging::delivery::emergency::{self, EmergencyTimer};
use crate::paging::delivery::enqueue::Notice;
use crate::paging::delivery::job::{
    self, AlertNotice, COUNTED_OWNER, DeliveryJob, FOLLOW_UP_JOB_PRIORITY, JobSubject,
    alert_job_key,
};
use crate::paging::delivery::receipts::{self, Receipt};
use crate::paging::delivery::{DeliveryService, DeliveryTable, Wakeups, quota};
use crate::paging::oncall::hand_over;
use crate::paging::{alerts, report};
use crate::queues;
use crate::queues::db::DEAD_LETTER_QUEUE;
use crate::queues::job::{Envelope, JobFailure};
use hubbub_auth::records::Account;
use hubbub_notify::{SendOutcome, ServiceQuota, Target, Verdict};
use hubbub_shared::Timestamp;
use hubbub_shared::message::ItemBuf;
use hubbub_shared::message::alert::{AlertState, DEFAULT_ALERT_PRIORITY};
use hubbub_shared::protocol::delivery::{DeliveryReason, DeliveryState};
use hubbub_store::queue::{self, Job, Lease, envelope};
use hubbub_store::{Error, HubLock};
use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::Duration;

/// The delays after the first failed attempts, in seconds. The last one repeats.
const BACKOFF_S: [u64; 5] = [5, 30, 120, 600, 3_600];
/// The delays for a page with at least [`FAST_RETRY_PRIORITY`].
const FAST_BACKOFF_S: [u64; 4] = [5, 15, 30, MAX_PAGE_PAUSE.as_secs()];
const FAST_RETRY_PRIORITY: u8 = 4;
/// The admins are told of a destination that will delay a page by at least this long.
const OVERDUE: Duration = Duration::from_secs(30);
/// How long a target may temporarily refuse a notification before that is reported, as during a
/// deployment or with greylisting.
const MAX_UNREPORTED_REFUSAL_MS: i64 = 10 * 60_000;
/// A page is retried as long as its alert is open. Any other delivery is retried until it has had
/// this many attempts and has reached [`MIN_RETRY_PERIOD_MS`].
const MIN_ATTEMPTS: u32 = BACKOFF_S.len() as u32 + 24;
/// Short `Retry-After` delays and manual retries must not make a delivery fail early.
const MIN_RETRY_PERIOD_MS: i64 = 86_400_000;
/// How soon an alert looks for other recipients after a page was denied.
const REPAGE_DELAY: Duration = Duration::from_secs(1);

/// A claimed job, without its content.
#[derive(Clone)]
pub(super) struct Attempt {
    pub destination: Arc<Destination>,
    pub lease: Lease,
    /// The number of times that the job has been claimed.
    pub attempts: u32,
    /// The enqueue time.
    pub created_at: Timestamp,
    pub claimed_at: Timestamp,
    pub alert: Option<AlertNotice>,
    /// Whether the job tests a contact method before a hand-over.
    pub is_test: bool,
    /// The priority of a page, from 1 to 5. It is 1 for a follow-up, and otherwise 0.
    pub priority: u8,
    /// The other pages or resolutions that are bundled into this one.
    pub bundled: Arc<[Lease]>,
    /// Set if the page is sent as an emergency message.
    pub emergency: Option<Box<EmergencyTimer>>,
    /// Whether the send has run out of time, so that the target may have received it after all.
    pub has_timed_out: bool,
    /// Whether a private topic gets it without waking an iPhone, to keep the quota's reserve.
    pub skips_wake_up: bool,
}

impl Attempt {
    pub(super) fn new(
        destination: &Arc<Destination>,
        job: &Job,
        content: Option<&(DeliveryJob, ItemBuf<'_>)>,
        claimed_at: Timestamp,
    ) -> Attempt {
        Attempt {
            destination: destination.clone(),
            lease: job.lease,
            attempts: job.attempts,
            created_at: job.created_at,
            claimed_at,
            alert: content.and_then(|(delivery, _)| delivery.alert().cloned()),
            is_test: content
                .is_some_and(|(delivery, _)| matches!(delivery.subject, JobSubject::Test)),
            priority: content.map_or(0, |(delivery, message)| delivery.priority(&message.headers)),
            bundled: Arc::default(),
            emergency: None,
            has_timed_out: false,
            skips_wake_up: false,
        }
    }

    pub(super) fn is_page(&self) -> bool {
        let notice = self.alert.as_ref();
        notice.is_some_and(|notice| notice.reason.is_page())
    }

    /// Returns the delay before the next attempt, given the `pause` that the service has asked for.
    fn retry_delay(&self, pause: Duration) -> Duration {
        let is_fast = self.priority >= FAST_RETRY_PRIORITY;
        let backoff_s: &[_] = if is_fast { &FAST_BACKOFF_S } else { &BACKOFF_S };
        let delay = |index: usize| Duration::from_secs(backoff_s[index.min(backoff_s.len() - 1)]);
        if pause.is_zero() {
            delay(self.attempts.saturating_sub(1) as usize)
        } else if is_fast {
            pause.min(MAX_PAGE_PAUSE)
        } else {
            pause
        }
    }
}

/// A transaction, and the state that it needs to record results.
pub(in crate::paging::delivery) struct Recorder<'a> {
    pub sql: &'a mut dyn HubLock,
    pub table: &'a DeliveryTable,
    pub service: &'a DeliveryService,
    /// The database time.
    pub now: Timestamp,
    pub wakeups: Wakeups,
}

impl<'a> Recorder<'a> {
    /// Creates a recorder at the current database time.
    pub(in crate::paging::delivery) fn new(
        sql: &'a mut dyn HubLock,
        table: &'a DeliveryTable,
        service: &'a DeliveryService,
    ) -> Result<Recorder<'a>, Error> {
        Ok(Recorder {
            now: hubbub_store::now(sql)?,
            sql,
            table,
            service,
            wakeups: Wakeups::default(),
        })
    }

    /// Records the outcomes of attempts, which are in the order of their completion.
    pub(super) fn record(&mut self, attempts: &[(Attempt, SendOutcome)]) -> Result<(), Error> {
        let accepted: Vec<_> = attempts
            .iter()
            .filter(|(_, outcome)| outcome.verdict == Verdict::Accepted)
            .map(|(attempt, _)| attempt.lease)
            .collect();
        queue::ack(self.sql, &accepted)?;

        // The destinations with a success that has yet to be stored.
        let mut working = BTreeSet::new();
        for (attempt, outcome) in attempts {
            let destination = attempt.destination.id;
            let has_arrived = outcome.verdict == Verdict::Accepted && !outcome.is_partial;
            if !has_arrived && working.remove(&destination) {
                destinations::record_success(self.sql, &[destination])?;
            }
            if outcome.verdict != Verdict::Accepted {
                self.record_failure(attempt, outcome)?;
            } else if self.record_acceptance(attempt, outcome)? {
                working.insert(destination);
            }

            if let Some(report) = outcome.quota {
                let quotas = self.quotas(attempt);
                quota::correct(self.sql, &quotas, report, self.now)?;
            }
            if let Some(target) = &outcome.moved_to {
                self.move_destination(destination, target)?;
            }
        }
        destinations::record_success(self.sql, &Vec::from_iter(working))
    }

    /// Removes a job from the limits that its claim was charged to. Call this only if it has certainly
    /// not been sent.
    pub(super) fn refund(&mut self, attempt: &Attempt) -> Result<(), Error> {
        if attempt.is_page() {
            bundle::refund(self.sql, &attempt.destination)?;
        }
        if attempt.skips_wake_up {
            return Ok(());
        }
        let quotas = self.quotas(attempt);
        quota::refund(self.sql, &quotas, attempt.claimed_at)
    }

    /// Deletes a job that has become obsolete after `attempts` had begun.
    pub(super) fn cancel(
        &mut self,
        attempt: &Attempt,
        attempts: u32,
        reason: Option<&str>,
    ) -> Result<(), Error> {
        queue::ack(self.sql, &[attempt.lease])?;
        let Some(notice) = &attempt.alert else {
            return Ok(());
        };
        if reason.is_some() {
            let due_at = self.now + REPAGE_DELAY;
            alerts::db::set_timer(self.sql, notice.alert, attempt.priority, due_at)?;
        }
        alerts::db::cancel_delivery(self.sql, notice.record, attempts, reason)?;
        self.expedite_successor(attempt, notice)
    }

    /// Makes a destination's job with this key the next of at least `priority`.
    pub(super) fn expedite(
        &mut self,
        destination: DestinationId,
        key: &str,
        priority: u8,
    ) -> Result<(), Error> {
        if queue::expedite(self.sql, destination, key, priority)? {
            self.wakeups.add_destination(destination, 0, true);
        }
        Ok(())
    }

    /// Gives up on a job, and tells its person or the admins unless that has happened since the
    /// destination last worked.
    ///
    /// The job of a route becomes a dead letter, unless its alert was deleted with its channel.
    /// Other jobs are deleted, because admins can read dead letters.
    pub(super) fn fail(&mut self, attempt: &Attempt, reason: &str) -> Result<(), Error> {
        let Some((metadata, _)) = queues::db::lock_job(self.sql, attempt.lease)? else {
            return Ok(());
        };
        let destination = &attempt.destination;
        let failure = JobFailure {
            group: format!("route-{}", destination.id),
            pattern: destination.definition.source.clone().unwrap_or_default(),
            reason: reason.to_owned(),
            attempts: attempt.attempts,
        };

        let dead_letter = envelope::update(&metadata, |envelope: &mut Envelope| {
            envelope.failure = Some(failure.clone());
        });
        let has_channel = match &attempt.alert {
            Some(notice) => alerts::db::get(self.sql, notice.alert)?.is_some(),
            None => true,
        };
        if let Some(metadata) = dead_letter
            && destination.source().is_some()
            && has_channel
        {
            queues::db::dead_letter(self.sql, attempt.lease.job, &metadata)?;
            self.wakeups.add_queue(DEAD_LETTER_QUEUE);
        } else {
            queue::ack(self.sql, &[attempt.lease])?;
        }

        self.close(attempt, DeliveryState::Failed, Some(reason))?;
        destinations::record_drop(self.sql, destination.id)?;
        self.report_failure_once(destination, reason)
    }

    /// Fails the jobs with these ids because their destination's backlog is too large. The pages of
    /// open alerts are spared; the quota of alerts bounds them.
    pub(super) fn evict(
        &mut self,
        destination: &Arc<Destination>,
        jobs: &[i64],
    ) -> Result<(), Error> {
        const REASON: &str = "too many notifications were waiting";

        for job in queue::load(self.sql, jobs)? {
            let content = envelope::decode::<DeliveryJob>(&job).ok();
            let attempt = Attempt::new(destination, &job, content.as_ref(), self.now);
            let paged = self.paged_alert(&attempt)?;
            if paged.as_ref().map(Alert::state) != Some(AlertState::Open) {
                self.fail(&attempt, REASON)?;
            }
        }
        Ok(())
    }

    fn quotas(&self, attempt: &Attempt) -> Vec<ServiceQuota> {
        attempt.destination.target.quotas(&self.table.providers)
    }

    /// Records an attempt that the service has accepted. Returns `true` if that shows that the
    /// destination works, which the caller must store.
    fn record_acceptance(
        &mut self,
        attempt: &Attempt,
        outcome: &SendOutcome,
    ) -> Result<bool, Error> {
        let destination = &attempt.destination;
        let receipt = outcome
            .receipt
            .clone()
            .filter(|_| destination.target.is_paid());
        let is_in_topic = self
            .service
            .is_waiting(self.sql, destination, attempt.claimed_at)?;
        let is_waiting = is_in_topic || receipt.is_some();
        let state = if is_waiting {
            DeliveryState::Waiting
        } else {
            DeliveryState::Accepted
        };
        let error = outcome.is_partial.then_some(outcome.response.as_str());
        self.close(attempt, state, error)?;

        if is_in_topic && !attempt.skips_wake_up {
            destinations::record_recovery(self.sql, &[destination.id], self.now)?;
        }
        if let Some(error) = error
            && destinations::record_partial_success(self.sql, destination.id, error)?
        {
            self.report_failure(destination, error)?;
        }

        let mut pages = self.close_bundle(attempt)?;
        pages.extend(attempt.alert.as_ref().map(|notice| notice.record));
        if let Some(id) = receipt {
            let receipt = Receipt {
                id,
                destination: destination.id,
                pages,
            };
            receipt.follow(self.sql, self.now)?;
            self.wakeups.add_queue(receipts::TIMER_QUEUE);
        } else if attempt.is_page() && destination.person().is_some() {
            report::db::add_pages(self.sql, &pages)?;
        }
        if let Some(timer) = attempt.emergency.clone() {
            timer.poll(self.sql, outcome.receipt.clone(), self.now)?;
            self.wakeups.add_queue(emergency::TIMER_QUEUE);
        }
        Ok(!is_waiting && !outcome.is_partial)
    }

    fn record_failure(&mut self, attempt: &Attempt, outcome: &SendOutcome) -> Result<(), Error> {
        let destination = attempt.destination.id;
        let error = outcome.response.as_str();
        let pause = outcome.verdict.pause().unwrap_or_default();
        destinations::record_error(self.sql, destination, error, outcome.is_outage, pause)?;
        if attempt.is_page() {
            self.wakeups.add_queue(alerts::db::TIMER_QUEUE);
        }
        if !attempt.has_timed_out {
            self.refund(attempt)?;
        } else if let Some(notice) = &attempt.alert {
            alerts::db::mark_unconfirmed(self.sql, notice.record)?;
        }

        let age_ms = self.now.ms_since(attempt.created_at);
        let delay = attempt.retry_delay(pause);
        let paged = self.paged_alert(attempt)?;
        let must_arrive = paged.as_ref().map(Alert::state) == Some(AlertState::Open);
        let is_overdue = Duration::from_millis(age_ms.max(0) as u64) + delay >= OVERDUE;
        // An alert that is only forwarded to a follower of its channel is not a page, so its
        // failure does not alert the admins.
        let is_forwarded = attempt.alert.as_ref().is_some_and(|it| it.is_forwarded);
        let is_chat = is_forwarded && attempt.destination.person().is_some();
        if must_arrive && !is_chat && (is_overdue || outcome.verdict == Verdict::Gone) {
            destinations::record_failed_page(self.sql, destination, attempt.priority)?;
        }
        if attempt.is_test && (is_overdue || !matches!(outcome.verdict, Verdict::Retry(_))) {
            self.record_failed_test(&attempt.destination)?;
        }

        // A follow-up is retried even after a rejection, or the target would keep showing the alert
        // as open.
        let is_follow_up = attempt.alert.is_some() && !attempt.is_page();
        let is_refused = outcome.verdict == Verdict::Refused;
        let is_worth_retrying =
            is_follow_up || is_refused || matches!(outcome.verdict, Verdict::Retry(_));
        // The jobs of a target that refuses all take turns, so each has few attempts.
        let has_had_attempts = is_refused || attempt.attempts >= MIN_ATTEMPTS;
        let is_expired = has_had_attempts && age_ms >= MIN_RETRY_PERIOD_MS;
        // A target that answers, but keeps refusing, will not mend itself. If it takes other messages,
        // this one is reported only as a dead letter.
        let keeps_refusing = matches!(outcome.verdict, Verdict::Retry(_))
            && !outcome.is_outage
            && age_ms >= MAX_UNREPORTED_REFUSAL_MS
            && !destinations::has_worked_since(self.sql, destination, attempt.created_at)?;
        if (is_refused || keeps_refusing) && !must_arrive {
            self.report_failure_once(&attempt.destination, error)?;
        }
        match outcome.verdict {
            Verdict::Gone => self.end_destination(attempt, error),
            _ if must_arrive || is_worth_retrying && !is_expired => {
                let is_obsolete = attempt.is_page()
                    && !must_arrive
                    && !attempt.destination.keeps_record()
                    && !paged.is_some_and(|alert| alert.is_brief_fault());
                self.retry(attempt, delay, error, is_obsolete)
            }
            _ => self.fail(attempt, error),
        }
    }

    /// Records failed pages, which alerts the admins, if every tested contact method of the same
    /// person is failing. Methods that are restricted to priority 5 count only if there are no
    /// others.
    fn record_failed_test(&mut self, contact: &Destination) -> Result<(), Error> {
        let contacts = self.table.contacts_of(contact.person().unwrap_or_default());
        let tested = contacts
            .iter()
            .filter(|it| hand_over::is_tested(it, self.now));
        let (usual, urgent): (Vec<_>, Vec<_>) =
            tested.partition(|it| it.filter.min_priority() <= DEFAULT_ALERT_PRIORITY);
        let deciding = if usual.is_empty() { urgent } else { usual };
        let ids: Vec<_> = deciding.iter().map(|it| it.id).collect();
        if destinations::failing(self.sql, &ids, Timestamp::EPOCH)?.len() == ids.len() {
            for id in ids {
                destinations::record_failed_page(self.sql, id, DEFAULT_ALERT_PRIORITY)?;
            }
        }
        Ok(())
    }

    /// Returns a failed job to its queue, unless it `is_obsolete` or would delay a later
    /// notification about its alert.
    fn retry(
        &mut self,
        attempt: &Attempt,
        delay: Duration,
        error: &str,
        is_obsolete: bool,
    ) -> Result<(), Error> {
        let Some(notice) = &attempt.alert else {
            return queue::nack(self.sql, &[attempt.lease], delay).map(drop);
        };
        if queues::db::lock_job(self.sql, attempt.lease)?.is_none() {
            return Ok(());
        }
        let state = DeliveryState::Retrying;
        alerts::db::update_delivery(self.sql, notice.record, state, Some(error))?;

        let pending = alerts::db::pending_notices(self.sql, notice.alert, attempt.destination.id)?;
        let mut later = pending.iter().filter(|other| other.record > notice.record);
        if is_obsolete || later.any(|other| other.reason.is_page() || !attempt.is_page()) {
            return self.cancel(attempt, attempt.attempts, None);
        }
        queue::nack(self.sql, &[attempt.lease], delay).map(drop)
    }

    /// Returns the alert of an attempt that is a page.
    fn paged_alert(&mut self, attempt: &Attempt) -> Result<Option<Alert>, Error> {
        match &attempt.alert {
            Some(notice) if notice.reason.is_page() => alerts::db::get(self.sql, notice.alert),
            _ => Ok(None),
        }
    }

    /// Deletes a device whose subscription has expired, or disables any other destination.
    fn end_destination(&mut self, attempt: &Attempt, error: &str) -> Result<(), Error> {
        let id = attempt.destination.id;
        let Some(mut definition) = self.definition(id)? else {
            return Ok(());
        };
        let consequence = if definition.is_device {
            "the device was removed, so turn on its notifications again"
        } else {
            "it is disabled until you retry it, or it passes a test"
        };
        self.fail(attempt, &format!("{error}; {consequence}"))?;

        if definition.is_device {
            self.wakeups.add_queue(PURGE_QUEUE);
            return destinations::delete(self.sql, &[id]);
        }
        definition.is_ended = true;
        destinations::update(self.sql, id, &definition)?;
        // The remaining jobs fail when they are claimed.
        destinations::retry_now(self.sql, id)
    }

    /// Stores the new address of a target that has moved.
    fn move_destination(&mut self, id: DestinationId, target: &str) -> Result<(), Error> {
        let (Some(mut definition), Ok(parsed)) = (self.definition(id)?, Target::parse(target))
        else {
            return Ok(());
        };
        definition.target = target.to_owned();
        definition.fingerprint = parsed.fingerprint();
        destinations::update(self.sql, id, &definition)
    }

    fn definition(&mut self, id: DestinationId) -> Result<Option<Definition>, Error> {
        let stored = destinations::load(self.sql, &[id])?.pop();
        Ok(stored.map(|destination| destination.definition))
    }

    /// Records the final state of a delivery, if it is about an alert.
    fn close(
        &mut self,
        attempt: &Attempt,
        state: DeliveryState,
        error: Option<&str>,
    ) -> Result<(), Error> {
        let Some(notice) = &attempt.alert else {
            return Ok(());
        };
        alerts::db::update_delivery(self.sql, notice.record, state, error)?;
        if attempt.is_page() && attempt.attempts > 1 {
            // The next page is planned anew, because it counts from this one.
            alerts::db::set_timer(self.sql, notice.alert, attempt.priority, self.now)?;
        }
        self.expedite_successor(attempt, notice)
    }

    /// Deletes the jobs that were bundled into an accepted one. Returns the ids of their records.
    fn close_bundle(&mut self, attempt: &Attempt) -> Result<Vec<i64>, Error> {
        if attempt.bundled.is_empty() {
            return Ok(Vec::new());
        }
        let keys = queue::ack_keyed(self.sql, &attempt.bundled)?;
        let alerts = Vec::from_iter(keys.iter().filter_map(|key| job::alert_of_key(key)));
        if attempt.is_page() {
            // A brief fault has been resolved before its page is sent.
            let key = |alert: &AlertId| alert_job_key(*alert, DeliveryReason::Resolved);
            let keys = Vec::from_iter(alerts.iter().map(key));
            destinations::reassign_jobs(self.sql, attempt.destination.id, &keys, COUNTED_OWNER)?;
        }
        alerts::db::mark_bundled(self.sql, attempt.destination.id, &alerts, attempt.is_page())
    }

    /// Releases the notification that was waiting behind a finished one.
    fn expedite_successor(&mut self, attempt: &Attempt, notice: &AlertNotice) -> Result<(), Error> {
        let destination = attempt.destination.id;
        let pending = alerts::db::pending_notices(self.sql, notice.alert, destination)?;
        // Also wake the last pending page, so that the jobs before it inherit its priority.
        let page = pending.iter().rfind(|other| other.reason.is_page());
        for next in pending.first().into_iter().chain(page) {
            let key = alert_job_key(next.alert, next.reason);
            self.expedite(destination, &key, FOLLOW_UP_JOB_PRIORITY)?;
        }
        Ok(())
    }

    /// Reports a failure, unless that has happened since the destination last worked.
    pub(in crate::paging::delivery) fn report_failure_once(
        &mut self,
        destination: &Destination,
        reason: &str,
    ) -> Result<(), Error> {
        if destinations::mark_failure_reported(self.sql, destination.id)? {
            self.report_failure(destination, reason)?;
        }
        Ok(())
    }

    /// Tells a contact method's person, or else the admins, that a notification has not arrived.
    fn report_failure(&mut self, destination: &Destination, reason: &str) -> Result<(), Error> {
        let (owner, section) = match destination.purpose {
            Purpose::ContactMethod { .. } => ("your", "How I am reached"),
            Purpose::Route(_) => ("the", "Routes"),
            Purpose::PolicyTarget => ("the", "On call"),
        };
        let text = format!(
            "A notification could not be sent through {owner} {}.\nReason: {reason}\n\
             You can check it under \"{section}\".",
            destination.describe()
        );
        let cache = self.service.access.cache();
        let recipients = match destination.person() {
            Some(person) => Vec::from_iter(cache.account(person).map(Account::id)),
            None => cache.admin_ids(),
        };
        drop(cache);

        let notice = Notice::new(&text, Some(destination.id));
        notice.send(self.sql, self.table, &recipients, &mut self.wakeups)
    }
}
