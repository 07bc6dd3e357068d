//! Polls Pushover's emergency messages, which ring until they are acknowledged. An acknowledgment
//! in the app acknowledges the page's alerts. A message is canceled once its alert no longer pages
//! its recipient.
//!
//! A timer that is not deleted fires again when its lease expires, so the lease duration is the
//! polling interval.

use super::emergency::EmergencyTimer;
use crate::context::{Result, Server};
use crate::paging::alerts;
use crate::paging::hub_message::HubMessage;
use crate::paging::oncall::coverage::Coverage;
use futures::{StreamExt, stream};
use hubbub_broker::quota::Tenant;
use hubbub_net::rt;
use hubbub_notify::{EMERGENCY_DURATION, Verdict};
use hubbub_shared::message::alert::AlertState;
use hubbub_store::queue::Job;
use std::sync::Arc;

/// Pushover allows two requests at once.
const CONCURRENCY: usize = 2;

impl Server {
    /// Handles timers of emergency messages, and deletes those that are done. Returns no messages.
    pub(crate) async fn handle_emergency_timers(
        self: Arc<Self>,
        timers: Vec<Job>,
    ) -> Result<Vec<HubMessage>> {
        let handled = stream::iter(timers)
            .for_each_concurrent(CONCURRENCY, |job| self.handle_emergency_timer(job));
        handled.await;
        Ok(Vec::new())
    }

    async fn handle_emergency_timer(&self, job: Job) {
        if let Ok(true) = self.follow_emergency(&job).await {
            let _ = self.ack_job(None, Some(job.lease)).await;
        }
    }

    /// Polls or cancels the message of a timer. Returns `true` if the message has been acknowledged
    /// or canceled, has expired, or cannot be followed.
    async fn follow_emergency(&self, job: &Job) -> Result<bool> {
        let Ok(timer) = serde_json::from_str::<EmergencyTimer>(&job.metadata) else {
            return Ok(true);
        };
        let destination = timer.destination;

        let service = self.delivery.clone();
        let read = self.store.query(Tenant::default().id, move |sql| {
            let now = hubbub_store::now(sql)?;
            let table = service.current_table(sql)?;
            let should_ring = alerts::db::get(sql, timer.alert)?.is_some_and(|alert| {
                alert.state() == AlertState::Open
                    && table.silenced_until(&alert.channel, now).is_none()
                    && Coverage::new(&table, &service.access).pages(&alert, destination, now)
            });
            Ok((should_ring, now))
        });
        let (should_ring, now) = read.await?;
        let has_expired = now.since(job.created_at) > EMERGENCY_DURATION;

        let service = self.delivery.clone();
        let request = rt::unblock(move || {
            let sender = &service.sender;
            let providers = &service.table().providers;
            match timer.receipt {
                _ if !should_ring => sender
                    .cancel_emergency(providers, &timer.tag)
                    .map(|()| true),
                Some(receipt) => sender.is_acknowledged(providers, &receipt),
                None => Ok(false),
            }
        });
        let has_stopped = match request.await {
            Ok(has_stopped) => has_stopped,
            Err(outcome) => {
                log::warn!(destination; "cannot follow an emergency message: {}", outcome.response);
                // Pushover blocks an address that keeps repeating a rejected request.
                return Ok(has_expired || outcome.verdict == Verdict::Rejected);
            }
        };

        if should_ring
            && has_stopped
            && let Some(token) = timer.ack_token
            && let Some(link) = self.find_link(&token, Tenant::default().id).await?
            && link.pending().next().is_some()
        {
            self.acknowledge_link(&link, None).await?;
        }
        Ok(has_stopped || has_expired)
    }
}
