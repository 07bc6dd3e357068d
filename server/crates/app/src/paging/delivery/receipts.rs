//! Follows calls and text messages, which Twilio accepts before it knows whether they arrive.
//!
//! Such a page is *waiting* until its timer learns the result. A timer that is not deleted fires again
//! when its lease expires, so the lease duration is the polling interval.

use super::db::destinations::{self, DestinationId};
use super::dispatcher::recorder::Recorder;
use crate::context::{Result, Server};
use crate::paging::hub_message::HubMessage;
use crate::paging::{alerts, report};
use futures::{StreamExt, stream};
use hubbub_net::rt;
use hubbub_notify::{Progress, SendOutcome, Verdict};
use hubbub_shared::message::alert::AlertState;
use hubbub_shared::{Timestamp, clock};
use hubbub_store::queue::{self, Job, NewJob};
use hubbub_store::{Error, HubLock};
use serde::{Deserialize, Serialize};
use std::sync::Arc;
use std::time::Duration;

/// The name of the queue of timers.
pub(crate) const TIMER_QUEUE: &str = "receipt-timers";
/// Most text messages are delivered or blocked within this time.
const FIRST_POLL: Duration = Duration::from_secs(3);
/// Twilio has given up by then on a text message that is still in its queue.
const MAX_POLL_TIME: Duration = Duration::from_mins(6);
const CONCURRENCY: usize = 4;

/// The metadata of a timer.
#[derive(Serialize, Deserialize)]
pub(super) struct Receipt {
    /// See [`SendOutcome::receipt`].
    pub id: String,
    pub destination: DestinationId,
    /// The records of the page and of those that it counts. Empty if it is no page.
    pub pages: Vec<i64>,
    pub is_for_person: bool,
}

/// The final result of a call or a text message.
#[derive(Clone)]
pub(super) enum Conclusion {
    Delivered,
    /// Nothing shows that it has failed, and nothing more can be learned, for this reason.
    Unconfirmed(String),
    /// The number works, but the call reached nobody.
    Unanswered,
    Failed(String),
}

impl Conclusion {
    /// Interprets the result of a poll. Returns `None` if another should follow.
    pub(super) fn new(
        progress: std::result::Result<Progress, SendOutcome>,
        is_last: bool,
    ) -> Option<Conclusion> {
        Some(match progress {
            Ok(Progress::Delivered) => Conclusion::Delivered,
            Ok(Progress::Unanswered) => Conclusion::Unanswered,
            Ok(Progress::Failed(reason)) => Conclusion::Failed(reason),
            Ok(_) if !is_last => return None,
            Ok(Progress::Queued) => Conclusion::Failed("Twilio has not sent it".to_owned()),
            Ok(Progress::Sent) => {
                Conclusion::Unconfirmed("it was sent, but its arrival is not confirmed".to_owned())
            }
            Err(outcome) if !is_last && matches!(outcome.verdict, Verdict::Retry(_)) => {
                return None;
            }
            Err(SendOutcome { response, .. }) => Conclusion::Unconfirmed(format!(
                "Twilio does not say whether it arrived ({response})"
            )),
        })
    }

    /// Returns what people are told, unless it was delivered.
    pub(super) fn explanation(&self) -> Option<&str> {
        match self {
            Conclusion::Delivered => None,
            Conclusion::Unanswered => Some("nobody answered the call"),
            Conclusion::Unconfirmed(reason) | Conclusion::Failed(reason) => Some(reason),
        }
    }
}

impl Receipt {
    /// Starts to poll for the result.
    pub(super) fn follow(
        &self,
        sql: &mut dyn HubLock,
        now: Timestamp,
    ) -> std::result::Result<(), Error> {
        let timer = NewJob {
            due_at: Some(now + FIRST_POLL),
            metadata: &serde_json::to_string(self).expect("a receipt serializes to JSON"),
            ..NewJob::default()
        };
        queue::set_timer(sql, TIMER_QUEUE, timer)
    }

    /// Records the result of what Twilio has accepted at `sent_at`.
    fn record(
        &self,
        recorder: &mut Recorder<'_>,
        conclusion: &Conclusion,
        sent_at: Timestamp,
    ) -> std::result::Result<(), Error> {
        let sql = &mut *recorder.sql;
        let has_failed = matches!(conclusion, Conclusion::Failed(_) | Conclusion::Unanswered);
        let alerts =
            alerts::db::settle_pages(sql, &self.pages, has_failed, conclusion.explanation())?;
        let Conclusion::Failed(reason) = conclusion else {
            if self.is_for_person {
                report::db::add_pages(sql, &self.pages)?;
            }
            if destinations::has_failed_since(sql, self.destination, sent_at)? {
                return Ok(());
            }
            return destinations::record_success(sql, &[self.destination]);
        };

        destinations::record_error(sql, self.destination, reason, false, Duration::ZERO)?;
        destinations::record_drop(sql, self.destination)?;
        // The next contact method or step need not wait for this one any longer.
        for alert in alerts::db::load(sql, &alerts)? {
            if alert.state() == AlertState::Open {
                destinations::record_failed_page(sql, self.destination, alert.priority)?;
                alerts::db::set_timer(sql, alert.id, alert.priority, recorder.now)?;
                recorder.wakeups.add_queue(alerts::db::TIMER_QUEUE);
            }
        }
        match recorder.table.get(self.destination) {
            Some(destination) => recorder.report_failure_once(destination, reason),
            None => Ok(()),
        }
    }
}

impl Server {
    /// Handles timers of receipts, and deletes those that are done. Returns no messages.
    pub(crate) async fn handle_receipt_timers(
        self: Arc<Self>,
        timers: Vec<Job>,
    ) -> Result<Vec<HubMessage>> {
        let handled = stream::iter(timers).for_each_concurrent(CONCURRENCY, async |job| {
            // After an error, the timer fires again.
            let _ = self.handle_receipt_timer(job).await;
        });
        handled.await;
        Ok(Vec::new())
    }

    async fn handle_receipt_timer(&self, job: Job) -> Result<()> {
        let Ok(receipt) = serde_json::from_str::<Receipt>(&job.metadata) else {
            return self.ack_job(None, Some(job.lease)).await.map(drop);
        };
        let is_last = clock::timestamp().since(job.created_at) >= MAX_POLL_TIME;
        let progress = self.poll_receipt(receipt.id.clone()).await;
        let Some(conclusion) = Conclusion::new(progress, is_last) else {
            return Ok(());
        };

        let service = self.delivery.clone();
        let record = self.store.transact_without_fsync(move |sql| {
            let sql = sql.lock_hub()?;
            let table = service.current_table(sql)?;
            let mut recorder = Recorder::new(sql, &table, &service)?;
            // Another server may have taken over the timer.
            if queue::ack(recorder.sql, &[job.lease])? == [true] {
                receipt.record(&mut recorder, &conclusion, job.created_at)?;
            }
            Ok(recorder.wakeups)
        });
        self.delivery.wake(record.await?);
        Ok(())
    }

    /// Asks Twilio for the progress of what has this [receipt](SendOutcome::receipt).
    pub(super) async fn poll_receipt(
        &self,
        id: String,
    ) -> std::result::Result<Progress, SendOutcome> {
        let service = self.delivery.clone();
        rt::unblock(move || service.sender.progress(&service.table().providers, &id)).await
    }
}
