//! Opening, acknowledging, resolving and awaiting alerts.

use crate::client::Client;
use crate::error::Error;
use crate::rt;
use hubbub_shared::message::alert::AlertState;
use hubbub_shared::protocol::delivery::{AlertInfo, AlertReply, AlertsReply};
use hubbub_shared::{Code, ProtocolError};
use serde::Serialize;
use serde::de::DeserializeOwned;
use serde_json::json;
use std::collections::{BTreeMap, HashSet};
use std::time::Duration;

/// The delay between two queries for an alert's state, and between two attempts of a command.
const POLL_INTERVAL: Duration = Duration::from_millis(300);
/// The longest pause for the rate limit that [`Client::change_alert`] accepts.
const MAX_RATE_LIMIT_PAUSE: Duration = Duration::from_secs(60);

/// Selects the alerts that [`Client::alerts`] lists.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize)]
#[serde(rename_all = "lowercase")]
pub enum AlertFilter {
    /// Open and acknowledged alerts.
    Unresolved,
    /// Alerts that are waiting for an acknowledgment.
    Open,
    /// Resolved alerts that the hub still retains.
    Resolved,
    /// Alerts in any state.
    All,
}

/// A builder for opening an alert, returned by [`Client::alert`].
///
/// ```no_run
/// use hubbub_client::Client;
/// use std::time::Duration;
///
/// # async_std::task::block_on(async {
/// # let addr = "127.0.0.1:7411";
/// let client = Client::connect(addr).await?;
/// let opened = client.alert("ops", "disk full").key("db1-disk").open().await?;
/// let alert = client.wait_for_alert(&opened.alert, Duration::from_secs(600)).await?;
/// println!("acknowledged by {:?}", alert.acked_by);
/// # Ok::<(), Box<dyn std::error::Error>>(())
/// # }).unwrap();
/// ```
#[derive(Debug)]
#[must_use = "the alert is not opened until `open` is called"]
pub struct AlertBuilder<'a> {
    client: &'a Client,
    args: AlertParams<'a>,
}

/// The arguments of the `alert` command.
#[derive(Debug, Default, Serialize)]
struct AlertParams<'a> {
    action: &'a str,
    channel: &'a str,
    #[serde(skip_serializing_if = "Option::is_none")]
    key: Option<&'a str>,
    #[serde(skip_serializing_if = "Option::is_none")]
    text: Option<&'a str>,
    #[serde(rename = "for", skip_serializing_if = "Option::is_none")]
    duration: Option<String>,
    #[serde(skip_serializing_if = "BTreeMap::is_empty")]
    headers: BTreeMap<String, String>,
}

impl<'a> AlertBuilder<'a> {
    /// Sets the key that identifies the alert within its channel. By default, the hub derives the
    /// key from the title and the text.
    pub fn key(mut self, key: &'a str) -> Self {
        self.args.key = Some(key);
        self
    }

    /// Sets a header such as `title`, `priority` or `click`, replacing any previous value for
    /// `name`. The default priority is `high`.
    pub fn header(mut self, name: &str, value: &str) -> Self {
        self.args.headers.insert(name.to_owned(), value.to_owned());
        self
    }

    /// Opens the alert. If it is already unresolved, updates its text and count without notifying
    /// anyone again.
    ///
    /// The command is retried until the command timeout if the connection is lost or the database
    /// is unavailable. A retry may increment the alert's count twice.
    ///
    /// # Errors
    /// - [`Error::Rejected`] if the hub rejects the alert.
    /// - [`Error::Timeout`] or [`Error::Disconnected`], in which case the alert may or may not have
    ///   been opened.
    pub async fn open(self) -> Result<AlertReply, Error> {
        self.client.call_with_retries("alert", &self.args).await
    }
}

impl Client {
    /// Returns a builder for opening an alert: a message that stays open until it is resolved.
    pub fn alert<'a>(&'a self, channel: &'a str, text: &'a str) -> AlertBuilder<'a> {
        AlertBuilder {
            client: self,
            args: AlertParams {
                action: "open",
                channel,
                text: Some(text),
                ..AlertParams::default()
            },
        }
    }

    /// Acknowledges an alert, which stops its repeats and escalation.
    ///
    /// Without a `key`, acknowledges the channel's only unresolved alert. With a `duration`, the
    /// alert reopens after that time.
    ///
    /// # Errors
    /// Returns [`Error::Rejected`] if there is no such alert, or if the client is not one of its
    /// recipients and may not write to the channel.
    pub async fn ack_alert(
        &self,
        channel: &str,
        key: Option<&str>,
        duration: Option<Duration>,
    ) -> Result<AlertReply, Error> {
        let args = AlertParams {
            action: "ack",
            channel,
            key,
            duration: duration.map(|duration| format!("{}ms", duration.as_millis())),
            ..AlertParams::default()
        };
        self.command("alert", args).await
    }

    /// Resolves an alert. Without a `key`, resolves the channel's only unresolved alert.
    ///
    /// # Errors
    /// Returns [`Error::Rejected`] if there is no such alert, or if the client may not write to the
    /// channel.
    pub async fn resolve_alert(
        &self,
        channel: &str,
        key: Option<&str>,
    ) -> Result<AlertReply, Error> {
        let args = AlertParams {
            action: "resolve",
            channel,
            key,
            ..AlertParams::default()
        };
        self.command("alert", args).await
    }

    /// Runs the `alert` command with `args`, as one of a series: if the hub's rate limit rejects
    /// it, waits as long as the hub asks, and sends it again.
    ///
    /// # Errors
    /// Returns [`Error::Rejected`] if the hub refuses the change, or asks to wait for over a minute.
    pub async fn change_alert(&self, args: impl Serialize) -> Result<AlertReply, Error> {
        let mut waited = Duration::ZERO;
        loop {
            match self.command("alert", &args).await {
                Err(Error::Rejected(error)) if error.code == Code::RateLimited => {
                    let pause = error.retry_ms.map_or(POLL_INTERVAL, Duration::from_millis);
                    waited += pause.max(Duration::from_millis(1));
                    if waited > MAX_RATE_LIMIT_PAUSE {
                        return Err(error.into());
                    }
                    rt::sleep(pause).await;
                }
                result => return result,
            }
        }
    }

    /// Lists all alerts of the readable channels that match `pattern`, however many requests that
    /// takes: your own and then the others, each with the most urgent first. Without a pattern,
    /// lists those of all readable channels.
    ///
    /// # Errors
    /// Returns [`Error::Rejected`] if the pattern is invalid.
    pub async fn alerts(
        &self,
        pattern: Option<&str>,
        filter: AlertFilter,
    ) -> Result<AlertsReply, Error> {
        let mut args = json!({ "match": pattern, "state": filter });
        let mut list: AlertsReply = self.call_with_retries("alerts", &args).await?;
        while let Some(next) = list.next.take() {
            args["after"] = next.into();
            let page: AlertsReply = self.call_with_retries("alerts", &args).await?;
            list.alerts.extend(page.alerts);
            (list.next, list.truncated) = (page.next, page.truncated);
        }

        // An alert that was acknowledged between two requests has moved to a later page.
        let mut seen = HashSet::new();
        list.alerts.retain(|alert| seen.insert(alert.id));
        list.alerts.sort_by_key(|alert| !alert.mine);
        list.total = list.alerts.len() as u64;
        Ok(list)
    }

    /// Returns the latest alert with this key, in any state, with its deliveries.
    ///
    /// # Errors
    /// Returns [`Error::Rejected`] if the channel is invalid.
    pub async fn find_alert(&self, channel: &str, key: &str) -> Result<Option<AlertInfo>, Error> {
        let args = json!({ "match": channel, "key": key });
        let reply: AlertsReply = self.call_with_retries("alerts", args).await?;
        Ok(reply.alerts.into_iter().next())
    }

    /// Returns one occurrence of an alert, in any state, with its deliveries.
    ///
    /// # Errors
    /// Returns [`Error::Rejected`] if the hub's database is unavailable.
    pub async fn alert_by_id(&self, id: u64) -> Result<Option<AlertInfo>, Error> {
        let args = json!({ "alert_id": id });
        let reply: AlertsReply = self.call_with_retries("alerts", args).await?;
        Ok(reply.alerts.into_iter().next())
    }

    /// Waits until `alert` is acknowledged or resolved, and returns its new state.
    ///
    /// Polls the hub about three times per second, and continues across reconnects and database
    /// outages. Write access to the alert's channel is sufficient.
    ///
    /// # Errors
    /// - [`Error::Timeout`] if the alert is not known to have changed within `timeout`.
    /// - [`Error::Rejected`] if the alert no longer exists, or the client has lost access to it.
    /// - [`Error::Disconnected`] if the client is closed.
    pub async fn wait_for_alert(
        &self,
        alert: &AlertInfo,
        timeout: Duration,
    ) -> Result<AlertInfo, Error> {
        if alert.state != AlertState::Open {
            return Ok(alert.clone());
        }

        let result = rt::timeout(timeout, self.poll_while_open(alert)).await;
        result.unwrap_or_else(|| Err(Error::timeout("waiting for an acknowledgment", timeout)))
    }

    async fn poll_while_open(&self, alert: &AlertInfo) -> Result<AlertInfo, Error> {
        let args = json!({ "alert_id": alert.id });
        loop {
            rt::sleep(POLL_INTERVAL).await;
            let reply: AlertsReply = match self.command("alerts", &args).await {
                Ok(reply) => reply,
                Err(error) if self.is_transient(&error) => continue,
                Err(error) => return Err(error),
            };

            // A hub that has lost its database assigns the same IDs again.
            let is_same = |other: &AlertInfo| other.opened_at == alert.opened_at;
            let Some(current) = reply.alerts.into_iter().find(is_same) else {
                let message = format!("alert {} no longer exists", alert.id);
                return Err(ProtocolError::bad_argument(message).into());
            };
            if current.state != AlertState::Open {
                return Ok(current);
            }
        }
    }

    /// Sends an idempotent command, retrying transient failures until the command timeout.
    pub(super) async fn call_with_retries<T: DeserializeOwned>(
        &self,
        op: &str,
        args: impl Serialize,
    ) -> Result<T, Error> {
        let timeout = self.command_timeout();
        let mut rejection = None;
        let attempts = async {
            loop {
                match self.command(op, &args).await {
                    Err(error) if self.is_transient(&error) => {
                        if let Error::Rejected(error) = error {
                            rejection = Some(error);
                        }
                    }
                    result => return result,
                }
                rt::sleep(POLL_INTERVAL).await;
            }
        };

        let result = rt::timeout(timeout, attempts).await;
        result.unwrap_or_else(|| {
            Err(rejection.map_or_else(|| Error::timeout(op, timeout), Error::Rejected))
        })
    }

    /// Returns `true` if a command that failed with `error` may succeed later.
    pub(super) fn is_transient(&self, error: &Error) -> bool {
        match error {
            Error::Rejected(error) => matches!(
                error.code,
                Code::Storage | Code::Draining | Code::RateLimited
            ),
            Error::Timeout { .. } | Error::Disconnected { .. } => {
                !self.handle.shared.send_buffer.is_closed()
            }
            _ => false,
        }
    }
}
