//! The timers of calls and text messages, which Twilio accepts before it knows whether they arrive.
//!
//! Such a page is *waiting* until its timer learns the result. `super::receipt_timers` handles the timers.

use super::db::destinations::DestinationId;
use hubbub_notify::{PhoneStatus, SendOutcome, Verdict};
use hubbub_shared::Timestamp;
use hubbub_store::queue::{self, NewJob};
use hubbub_store::{Error, Sql};
use serde::{Deserialize, Serialize};
use std::time::Duration;

/// The name of the queue of timers.
pub(crate) const TIMER_QUEUE: &str = "receipt-timers";
/// Most text messages are delivered or blocked within this time.
const FIRST_POLL: Duration = Duration::from_secs(3);

/// The metadata of a timer.
#[derive(Serialize, Deserialize)]
pub(super) struct Receipt {
    /// See [`SendOutcome::receipt`].
    pub id: String,
    pub destination: DestinationId,
    /// The records of the page and of those that it counts. Empty if it is no page.
    pub pages: Vec<i64>,
}

impl Receipt {
    /// Starts to poll for the result.
    pub(super) fn follow(&self, sql: &mut dyn Sql, now: Timestamp) -> Result<(), Error> {
        let timer = NewJob {
            due_at: Some(now + FIRST_POLL),
            metadata: &serde_json::to_string(self).expect("a receipt serializes to JSON"),
            ..NewJob::default()
        };
        queue::set_timer(sql, TIMER_QUEUE, timer)
    }
}

/// The result of one request for the status.
pub(super) type Poll = Result<PhoneStatus, SendOutcome>;

/// The final result of a call or a text message.
pub(super) enum Conclusion {
    Delivered,
    /// The carrier has it, and reports nothing more.
    Sent,
    /// Twilio cannot be asked, for this reason.
    Unknown(String),
    /// The phone has rung, but the call reached nobody.
    Unanswered,
    Failed(String),
}

impl Conclusion {
    /// Interprets a poll. Returns `None` if another should follow.
    pub(super) fn new(poll: Poll, is_last: bool) -> Option<Conclusion> {
        Some(match poll {
            Ok(PhoneStatus::Delivered) => Conclusion::Delivered,
            Ok(PhoneStatus::Unanswered) => Conclusion::Unanswered,
            Ok(PhoneStatus::Failed(reason)) => Conclusion::Failed(reason),
            Ok(_) if !is_last => return None,
            Ok(PhoneStatus::Queued) => Conclusion::Failed("Twilio has not sent it".to_owned()),
            Ok(PhoneStatus::Sent) => Conclusion::Sent,
            Err(outcome) if !is_last && matches!(outcome.verdict, Verdict::Retry(_)) => {
                return None;
            }
            Err(SendOutcome { response, .. }) => Conclusion::Unknown(format!(
                "Twilio does not say whether it arrived ({response})"
            )),
        })
    }

    /// Returns `true` if it shows that the number can be reached.
    pub(super) fn is_success(&self) -> bool {
        matches!(self, Conclusion::Delivered | Conclusion::Sent)
    }

    /// Returns what people are told, unless it was delivered.
    pub(super) fn explanation(&self) -> Option<&str> {
        match self {
            Conclusion::Delivered => None,
            Conclusion::Sent => Some("it was sent, but its arrival is not confirmed"),
            Conclusion::Unanswered => Some("nobody answered the call"),
            Conclusion::Unknown(reason) | Conclusion::Failed(reason) => Some(reason),
        }
    }
}
