//! The timers of emergency messages, which Pushover repeats by itself.
//!
//! A timer exists from before its message is sent for as long as that may ring. Its key is the
//! message's tag. `super::emergency_timers` handles the timers.

use super::Destination;
use super::db::destinations::{DestinationId, LEASE_DURATION};
use crate::paging::alerts::db::{Alert, AlertId};
use hubbub_auth::digest;
use hubbub_notify::{Emergency, SEND_TIMEOUT};
use hubbub_shared::Timestamp;
use hubbub_store::queue::{self, NewJob};
use hubbub_store::{Error, Sql};
use serde::{Deserialize, Serialize};
use std::time::Duration;

/// The name of the queue of timers.
pub(crate) const TIMER_QUEUE: &str = "emergency-timers";
/// The lowest priority of a page that is an emergency.
pub(super) const MIN_PRIORITY: u8 = 4;
/// Pushover asks for 5 seconds between two polls.
const FIRST_POLL: Duration = Duration::from_secs(5);

/// The metadata of a timer.
#[derive(Clone, Serialize, Deserialize)]
pub(crate) struct EmergencyTimer {
    pub tag: String,
    pub alert: AlertId,
    pub destination: DestinationId,
    /// The token of the page's acknowledgment link, if it has one.
    pub ack_token: Option<String>,
    /// The receipt of the latest message, unless the outcome of the first attempt is unknown.
    pub receipt: Option<String>,
}

impl EmergencyTimer {
    pub(super) fn new(alert: &Alert, destination: &Destination, ack_token: Option<String>) -> Self {
        // Several hubs may share an application.
        let context = destination.link_context(alert.opened_at, &[]);
        EmergencyTimer {
            tag: digest(&[&alert.id.to_string(), &context]),
            alert: alert.id,
            destination: destination.id,
            ack_token,
            receipt: None,
        }
    }

    /// Sets the timer before its message is sent, so that the message is canceled even if this
    /// server crashes. The receipt of an earlier message stays until the new one has one.
    pub(super) fn start(&self, sql: &mut dyn Sql, now: Timestamp) -> Result<Emergency, Error> {
        let timers = queue::open(sql, TIMER_QUEUE)?;
        let earlier = queue::get(sql, timers, &self.tag)?;
        let is_ringing = earlier.is_some();
        let earlier = earlier.and_then(|job| serde_json::from_str::<Self>(&job.metadata).ok());
        let timer = earlier.as_ref().unwrap_or(self);
        timer.set(sql, now + SEND_TIMEOUT + LEASE_DURATION)?;
        Ok(Emergency {
            tag: self.tag.clone(),
            is_ringing,
        })
    }

    /// Starts polling the receipt of a message that has been accepted.
    pub(super) fn poll(
        mut self,
        sql: &mut dyn Sql,
        receipt: Option<String>,
        now: Timestamp,
    ) -> Result<(), Error> {
        self.receipt = receipt;
        self.set(sql, now + FIRST_POLL)
    }

    fn set(&self, sql: &mut dyn Sql, due_at: Timestamp) -> Result<(), Error> {
        let timer = NewJob {
            key: Some(&self.tag),
            due_at: Some(due_at),
            metadata: &serde_json::to_string(self).expect("a timer serializes to JSON"),
            ..NewJob::default()
        };
        queue::set_timer(sql, TIMER_QUEUE, timer)
    }
}
