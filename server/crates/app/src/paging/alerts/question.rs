//! Questions: alerts with choices, which only an answer or a withdrawal ends.
//!
//! No header makes a question or an answer. They reach [`transition`](super::transition) as a
//! [`QuestionStep`], which only the hub's own code can attach to a message. The asker holds a lease,
//! so that nobody is asked on behalf of a script that has gone.

use super::db::Alert;
use hubbub_shared::Timestamp;
use hubbub_shared::message::Headers;
use hubbub_shared::message::alert::{self as header, AlertState};
use hubbub_shared::names::{HUB_SENDER, display_name};
use hubbub_shared::protocol::error::ProtocolError;
use hubbub_shared::protocol::limits::QUESTION_LEASE;
use hubbub_shared::protocol::question::QuestionInfo;
use serde::{Deserialize, Serialize};

/// The stored part of an alert that makes it a question.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Question {
    #[serde(flatten)]
    pub info: QuestionInfo,
    /// The [credential](super::answers::credential_of) of the asker.
    pub asker: String,
    /// When the asker was last known to wait.
    #[serde(rename = "renewed_ms")]
    pub renewed_at: Timestamp,
}

impl Question {
    /// Returns when the question is withdrawn, unless its asker renews it.
    pub(super) fn ends_at(&self) -> Timestamp {
        self.info.expires_at.min(self.renewed_at + QUESTION_LEASE)
    }
}

/// What a message does to a question.
#[derive(Clone)]
pub(crate) enum QuestionStep {
    /// Opens an alert as this question.
    Ask(Question),
    /// Resolves the question with this choice.
    Answer(String),
}

/// Returns the words which report how a resolved alert has ended, if it is a question.
pub(super) fn describe_end(alert: &Alert) -> Option<String> {
    let by = alert.resolved_by.as_deref()?;
    let person = (by != HUB_SENDER).then(|| display_name(by));
    Some(alert.question.as_ref()?.info.describe_end(person))
}

/// Returns why a publisher's message with these `headers` may not change `alert`, if it may not.
pub(crate) fn change_denial(alert: &Alert, headers: &Headers<'_>) -> Option<ProtocolError> {
    let is_report = AlertState::from_headers(headers.as_json()) == Some(AlertState::Open)
        || headers.get(header::MEMBERS).is_some();
    let message = "this key belongs to a question, whose text cannot change";
    (alert.question.is_some() && is_report).then(|| ProtocolError::bad_argument(message))
}

/// Returns when the hub withdraws an alert, if it is an unresolved question.
pub(super) fn withdrawal_at(alert: &Alert) -> Option<Timestamp> {
    let question = alert.question.as_ref().filter(|_| alert.is_unresolved());
    question.map(Question::ends_at)
}
