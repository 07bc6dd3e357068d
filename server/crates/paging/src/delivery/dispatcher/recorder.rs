//! Writes the results of deliveries: acknowledgments, retries, dead letters and the status of
//! routes.

use crate::delivery::enqueue::enqueue_report;
use crate::delivery::job::{AlertNotice, RouteJob, alert_job_key};
use crate::delivery::route::{Route, RouteTarget};
use crate::delivery::table::RouteTable;
use crate::delivery::wakeups::Wakeups;
use hubbub_auth::AccessControl;
use hubbub_auth::records::{Account, Role};
use hubbub_engine::{Envelope, JobFailure};
use hubbub_notify::{SendOutcome, Verdict};
use hubbub_shared::message::alert::AlertState;
use hubbub_shared::protocol::delivery::{DeliveryReason, DeliveryState};
use hubbub_store::repository::groups::{self, DEAD_LETTER_QUEUE};
use hubbub_store::repository::queue::{self, Job, Lease};
use hubbub_store::repository::routes::{self, Definition, PURGE_QUEUE, RouteId};
use hubbub_store::repository::{self, alerts, envelope};
use hubbub_store::{Error, Transaction};
use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::Duration;

/// The delays after the first failed attempts, in seconds. The last one repeats.
const BACKOFF_S: [u64; 5] = [5, 30, 120, 600, 3_600];
/// A delivery is retried until it has had this many attempts and has reached [`MIN_RETRY_PERIOD_MS`].
const MIN_ATTEMPTS: u32 = BACKOFF_S.len() as u32 + 24;
/// Short `Retry-After` delays and manual retries must not make a delivery fail early.
const MIN_RETRY_PERIOD_MS: i64 = 86_400_000;
/// How soon an alert looks for other recipients after a page was denied.
const REPAGE_DELAY_MS: i64 = 1_000;

/// A claimed job, without its content.
#[derive(Clone)]
pub(super) struct Attempt {
    pub route: Arc<Route>,
    pub lease: Lease,
    /// The number of times that the job has been claimed.
    pub attempts: u32,
    /// The enqueue time, in milliseconds since the Unix epoch.
    pub created_ms: i64,
    pub alert: Option<AlertNotice>,
}

impl Attempt {
    pub(super) fn new(route: &Arc<Route>, job: &Job, delivery: Option<&RouteJob>) -> Attempt {
        Attempt {
            route: route.clone(),
            lease: job.lease,
            attempts: job.attempts,
            created_ms: job.created_ms,
            alert: delivery.and_then(RouteJob::alert).cloned(),
        }
    }
}

/// A transaction that holds the hub lock, and the state that it needs to record results.
pub(super) struct Recorder<'a> {
    pub sql: &'a mut dyn Transaction,
    pub table: &'a RouteTable,
    pub access: &'a AccessControl,
    /// The database time, in milliseconds since the Unix epoch.
    pub now_ms: i64,
    pub wakeups: Wakeups,
}

impl<'a> Recorder<'a> {
    /// Creates a recorder in a transaction that holds the hub lock.
    pub(super) fn new(
        sql: &'a mut dyn Transaction,
        table: &'a RouteTable,
        access: &'a AccessControl,
    ) -> Result<Recorder<'a>, Error> {
        Ok(Recorder {
            now_ms: repository::now_ms(sql)?,
            sql,
            table,
            access,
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

        // The routes with a success that has yet to be stored.
        let mut working = BTreeSet::new();
        for (attempt, outcome) in attempts {
            let route = attempt.route.id;
            if let Some(target) = &outcome.moved_to {
                self.move_route(route, target)?;
            }
            if outcome.verdict == Verdict::Accepted {
                working.insert(route);
                self.close(attempt, DeliveryState::Accepted, None)?;
                continue;
            }

            if working.remove(&route) {
                routes::record_success(self.sql, &[route])?;
            }
            self.record_failure(attempt, outcome)?;
        }
        routes::record_success(self.sql, &Vec::from_iter(working))
    }

    /// Deletes a job that has become obsolete.
    pub(super) fn cancel(&mut self, attempt: &Attempt, reason: Option<&str>) -> Result<(), Error> {
        queue::ack(self.sql, &[attempt.lease])?;
        if let Some(notice) = &attempt.alert
            && reason.is_some()
        {
            alerts::set_timer(self.sql, notice.alert, self.now_ms + REPAGE_DELAY_MS)?;
        }
        self.close(attempt, DeliveryState::Canceled, reason)
    }

    /// Gives up on a job, and notifies the route's owner unless that has happened since the route
    /// last worked.
    ///
    /// The job of a route from a channel becomes a dead letter. What is addressed to a person does
    /// not, because admins can read dead letters.
    pub(super) fn fail(&mut self, attempt: &Attempt, reason: &str) -> Result<(), Error> {
        let Some((metadata, _)) = groups::lock_job(self.sql, attempt.lease)? else {
            return Ok(());
        };
        let route = &attempt.route;
        let failure = JobFailure {
            group: format!("route-{}", route.id),
            reason: reason.to_owned(),
            attempts: attempt.attempts,
        };
        let mut text = format!(
            "route {} from {} to {} has given up on a notification: {reason}",
            route.id,
            route.source,
            route.endpoint.masked()
        );

        let dead_letter = envelope::update(&metadata, |envelope: &mut Envelope| {
            envelope.failure = Some(failure.clone());
        });
        if let Some(metadata) = dead_letter
            && route.person().is_none()
        {
            groups::dead_letter(self.sql, attempt.lease.job, &metadata)?;
            self.wakeups.add_queue(DEAD_LETTER_QUEUE);
            text += &format!(" (see $dead.{})", failure.group);
        } else {
            queue::ack(self.sql, &[attempt.lease])?;
        }

        self.close(attempt, DeliveryState::Failed, Some(reason))?;
        if routes::mark_failure_reported(self.sql, route.id)? {
            self.notify_owner(route, &text)?;
        }
        Ok(())
    }

    /// Fails the jobs with these ids because their route's backlog is too large. The pages of open
    /// alerts are spared; the quota of alerts bounds them.
    pub(super) fn evict(&mut self, route: &Arc<Route>, jobs: &[i64]) -> Result<(), Error> {
        const REASON: &str = "too many notifications were waiting";

        for job in queue::load(self.sql, jobs)? {
            let attempt = Attempt::new(route, &job, RouteJob::of(&job).as_ref());
            let alert = match &attempt.alert {
                Some(notice) => alerts::get(self.sql, notice.alert)?,
                None => None,
            };
            if alert.is_none_or(|alert| alert.state() != AlertState::Open) {
                self.fail(&attempt, REASON)?;
            }
        }
        Ok(())
    }

    fn record_failure(&mut self, attempt: &Attempt, outcome: &SendOutcome) -> Result<(), Error> {
        let route = attempt.route.id;
        let error = outcome.response.as_str();
        let pause = match outcome.verdict {
            Verdict::Retry(Some(pause)) => pause,
            _ => Duration::ZERO,
        };
        routes::record_error(self.sql, route, error, pause)?;

        let age_ms = self.now_ms - attempt.created_ms;
        match outcome.verdict {
            Verdict::Retry(_)
                if attempt.attempts < MIN_ATTEMPTS || age_ms < MIN_RETRY_PERIOD_MS =>
            {
                let index = (attempt.attempts.max(1) as usize).min(BACKOFF_S.len()) - 1;
                // A service that names a delay knows best when it is ready again.
                let delay = if pause.is_zero() {
                    Duration::from_secs(BACKOFF_S[index])
                } else {
                    pause
                };
                let is_valid = queue::nack(self.sql, &[attempt.lease], delay)? == [true];
                if is_valid && let Some(notice) = &attempt.alert {
                    let state = DeliveryState::Retrying;
                    alerts::update_delivery(self.sql, notice.record, state, Some(error))?;
                }
                Ok(())
            }
            Verdict::Gone => self.end_route(attempt, error),
            _ => self.fail(attempt, error),
        }
    }

    /// Deletes a device whose subscription has expired, or disables any other route.
    fn end_route(&mut self, attempt: &Attempt, error: &str) -> Result<(), Error> {
        let id = attempt.route.id;
        let Some(definition) = self.definition(id)? else {
            return Ok(());
        };
        let consequence = if definition.is_device {
            "the device was removed"
        } else {
            "the route is disabled until you retry it"
        };
        self.fail(attempt, &format!("{error}; {consequence}"))?;

        if definition.is_device {
            self.wakeups.add_queue(PURGE_QUEUE);
            return routes::delete(self.sql, &[id]);
        }
        let definition = Definition {
            is_ended: true,
            ..definition
        };
        routes::update(self.sql, id, &definition)?;
        // The remaining jobs fail when they are claimed.
        routes::retry_now(self.sql, id)
    }

    /// Stores the new address of a target that has moved.
    fn move_route(&mut self, id: RouteId, target: &str) -> Result<(), Error> {
        let (Some(definition), Ok(endpoint)) = (self.definition(id)?, RouteTarget::parse(target))
        else {
            return Ok(());
        };
        let definition = Definition {
            target: target.to_owned(),
            fingerprint: endpoint.fingerprint(),
            ..definition
        };
        routes::update(self.sql, id, &definition)
    }

    fn definition(&mut self, id: RouteId) -> Result<Option<Definition>, Error> {
        Ok(routes::load(self.sql, &[id])?
            .pop()
            .map(|route| route.definition))
    }

    /// Records the final state of a delivery about an alert, and releases the jobs that were waiting
    /// behind it.
    fn close(
        &mut self,
        attempt: &Attempt,
        state: DeliveryState,
        error: Option<&str>,
    ) -> Result<(), Error> {
        let Some(notice) = &attempt.alert else {
            return Ok(());
        };
        alerts::update_delivery(self.sql, notice.record, state, error)?;

        let route = attempt.route.id;
        for reason in [DeliveryReason::Acked, DeliveryReason::Resolved] {
            if queue::expedite(self.sql, route, &alert_job_key(notice.alert, reason))? {
                self.wakeups.add_route(route, 0, true);
            }
        }
        Ok(())
    }

    /// Sends a direct message to a route's owner, or to the admins if the operator owns it. The
    /// person that the route leads from receives it too.
    fn notify_owner(&mut self, route: &Route, text: &str) -> Result<(), Error> {
        let owner = route.owner.principal.account();
        let recipients: Vec<_> = self
            .access
            .cache()
            .accounts()
            .filter(|account| {
                let is_owner = owner.map_or(account.role == Role::Admin, |id| *id == account.id());
                is_owner || route.is_for(&account.password_principal())
            })
            .map(Account::id)
            .collect();

        enqueue_report(
            self.sql,
            self.table,
            &recipients,
            text,
            Some(route.id),
            &mut self.wakeups,
        )
    }
}
