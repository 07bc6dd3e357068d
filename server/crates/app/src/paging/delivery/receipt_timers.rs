//! Asks Twilio for the results of calls and text messages, and records them.
//!
//! A timer that is not deleted fires again when its lease expires, so the lease duration is the
//! polling interval.

use super::db::destinations;
use super::dispatcher::recorder::Recorder;
use super::receipts::{Conclusion, Poll, Receipt};
use crate::context::{Result, Server, SqlResult};
use crate::paging::hub_message::HubMessage;
use crate::paging::{alerts, report};
use futures::{StreamExt, stream};
use hubbub_net::rt;
use hubbub_shared::message::alert::AlertState;
use hubbub_shared::{Timestamp, clock};
use hubbub_store::queue::{self, Job};
use std::sync::Arc;
use std::time::Duration;

/// Twilio has given up by then on a text message that is still in its queue.
const MAX_POLL_TIME: Duration = Duration::from_mins(6);
const CONCURRENCY: usize = 4;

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
        let poll = self.poll_receipt(receipt.id.clone()).await;
        let Some(conclusion) = Conclusion::new(poll, is_last) else {
            return Ok(());
        };

        let service = self.delivery.clone();
        let write = self.store.transact_without_fsync(move |sql| {
            let sql = sql.lock_hub()?;
            let table = service.current_table(sql)?;
            let mut recorder = Recorder::new(sql, &table, &service)?;
            // Another server may have taken over the timer.
            if queue::ack(recorder.sql, &[job.lease])? == [true] {
                record(&mut recorder, &receipt, &conclusion, job.created_at)?;
            }
            Ok(recorder.wakeups)
        });
        self.delivery.wake(write.await?);
        Ok(())
    }

    /// Asks Twilio for the status of what has this [receipt](hubbub_notify::SendOutcome::receipt).
    pub(super) async fn poll_receipt(&self, id: String) -> Poll {
        let service = self.delivery.clone();
        rt::unblock(move || service.sender.phone_status(&service.table().providers, &id)).await
    }
}

/// Records the result of what Twilio has accepted at `sent_at`.
fn record(
    recorder: &mut Recorder<'_>,
    receipt: &Receipt,
    conclusion: &Conclusion,
    sent_at: Timestamp,
) -> SqlResult<()> {
    let sql = &mut *recorder.sql;
    let id = receipt.destination;
    let has_failed = matches!(conclusion, Conclusion::Failed(_) | Conclusion::Unanswered);
    let alerts =
        alerts::db::settle_pages(sql, &receipt.pages, has_failed, conclusion.explanation())?;
    let Some(destination) = recorder.table.get(id) else {
        return Ok(());
    };

    let Conclusion::Failed(reason) = conclusion else {
        if destination.person().is_some() {
            report::db::add_pages(sql, &receipt.pages)?;
        }
        if conclusion.is_success() && !destinations::has_failed_since(sql, id, sent_at)? {
            return destinations::record_success(sql, &[id]);
        }
        return destinations::record_recovery(sql, &[id], sent_at);
    };

    destinations::record_error(sql, id, reason, false, Duration::ZERO)?;
    destinations::record_drop(sql, id)?;
    // The next contact method or step need not wait for this one any longer.
    for alert in alerts::db::load(sql, &alerts)? {
        if alert.state() == AlertState::Open {
            destinations::record_failed_page(sql, id, alert.priority)?;
            alerts::db::set_timer(sql, alert.id, alert.priority, recorder.now)?;
            recorder.wakeups.add_queue(alerts::db::TIMER_QUEUE);
        }
    }
    recorder.report_failure_once(destination, reason)
}
