//! Asking a question, and waiting for its answer.

use crate::client::Client;
use crate::error::Error;
use crate::rt;
use hubbub_shared::duration::format_seconds;
use hubbub_shared::protocol::delivery::{AlertInfo, AlertReply};
use serde_json::json;
use std::collections::BTreeMap;
use std::time::Duration;

/// The pause before the next attempt while the hub is unavailable.
const RETRY_INTERVAL: Duration = Duration::from_millis(300);

/// A question for [`Client::ask`].
#[derive(Debug, Clone)]
pub struct NewQuestion {
    /// A channel, whose policy says who is asked, or `@NAME` for one person.
    pub recipient: String,
    /// What is asked.
    pub text: String,
    /// Up to three possible answers. Without any, they are `yes` and `no`.
    pub choices: Vec<String>,
    /// How long people may take to answer, in whole seconds.
    pub wait: Duration,
    /// Headers such as `title` and `priority`.
    pub headers: BTreeMap<String, String>,
}

impl Client {
    /// Asks a question. The hub withdraws it unless [`Client::wait_for_answer`] follows.
    ///
    /// # Errors
    /// - [`Error::Rejected`] if the hub refuses the question, or nobody would be asked.
    /// - [`Error::Timeout`] or [`Error::Disconnected`] if the hub stays unavailable.
    pub async fn ask(&self, question: &NewQuestion) -> Result<AlertReply, Error> {
        let args = json!({
            "channel": question.recipient,
            "text": question.text,
            "once": uuid::Uuid::now_v7().to_string(),
            "choices": question.choices,
            "wait": format_seconds(question.wait.as_secs()),
            "headers": question.headers,
        });
        self.call_with_retries("ask", args).await
    }

    /// Waits until `question` is answered or withdrawn, for as long as the hub is unavailable too.
    ///
    /// # Errors
    /// - [`Error::Rejected`] if the question no longer exists, or the login has been revoked.
    /// - [`Error::Disconnected`] if the client is closed.
    pub async fn wait_for_answer(&self, question: &AlertInfo) -> Result<AlertReply, Error> {
        let args = json!({ "channel": question.channel, "key": question.key });
        loop {
            match self.command::<AlertReply>("await", &args).await {
                Ok(reply) if reply.alert.resolved_at.is_none() => {}
                Err(error) if self.is_transient(&error) => rt::sleep(RETRY_INTERVAL).await,
                result => return result,
            }
        }
    }

    /// Withdraws `question`, unless it has ended, and returns how it has.
    ///
    /// # Errors
    /// Those of [`Client::command`].
    pub async fn withdraw_question(&self, question: &AlertInfo) -> Result<AlertReply, Error> {
        let args = json!({ "channel": question.channel, "key": question.key, "withdraw": true });
        self.command("await", args).await
    }
}
