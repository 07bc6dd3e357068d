//! The headers that make a message part of an alert, or a signal to a monitor.
//!
//! An alert is identified by its channel and its key, which is the `sequence` header.

use crate::message::headers::Headers;
use crate::names::{HUB_SENDER, is_system_channel, quote};
use crate::protocol::error::ProtocolError;
use crate::timestamp::Timestamp;
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};
use std::collections::BTreeMap;
use std::fmt;
use std::str::FromStr;

/// The header that requests a state: `open`, `acked` or `resolved`.
pub const STATE: &str = "alert";
/// The header that holds the alert's key. If it is absent, the hub derives the key from the title
/// and the text.
pub const KEY: &str = "sequence";
/// The header that makes [`KEY`] local to the message's sender, as PagerDuty's `dedup_key` is. It holds
/// a hash of the routing key, which tells apart the senders that have no token. The hub removes
/// this header.
pub const ROUTING_KEY: &str = "alert-routing-key";
/// The header with a hash of a PagerDuty event's `source`, which tells apart two senders of one account.
pub const SOURCE: &str = "alert-source";
/// The header that limits an acknowledgment to a duration such as `2h`. The alert then reopens.
pub const ACK_FOR: &str = "alert-for";
/// The header that names members of an alert group: all that fire if the message opens the alert, and
/// those that it resolves otherwise. It is a comma-separated list, or a [`GroupReport`] as JSON. The
/// hub removes this header.
pub const MEMBERS: &str = "alert-members";
/// The header in which the hub stores the id of the alert's occurrence.
pub const ID: &str = "alert-id";
/// The header in which the hub stores how often the occurrence has been opened.
pub const COUNT: &str = "alert-count";
/// The header that the hub sets to `true` if a message did not change the alert's state. Clients
/// should not notify the user of such a message.
pub const DUPLICATE: &str = "alert-duplicate";
/// The header that the hub sets to `true` if it has taken a message's text from the reports about
/// an alert group. Deleting an earlier report also deletes such a message.
pub const COMBINED: &str = "alert-combined";
/// The header that holds the words with which the hub has reported an acknowledgment or a
/// resolution, such as `Acknowledged by ann`. They start the text if the hub has written that, and
/// otherwise the title. A colon and a space separate them from the rest.
pub const CHANGE: &str = "alert-change";
/// The header that the hub sets to `true` in every message about an alert of a device's monitor.
/// See [`is_monitor_alert`].
pub const MONITOR: &str = "alert-monitor";
/// The header in which the hub lists the choices of a question, separated by commas.
pub const CHOICES: &str = "alert-choices";
/// The header in which the hub gives the answer to a question.
pub const ANSWER: &str = "alert-answer";

/// The header that marks a message as a heartbeat ping: `success`, `start`, `fail` or `log`. Routes
/// do not send pings.
pub const HEARTBEAT: &str = "heartbeat";
/// The value of [`HEARTBEAT`] in a probe's reading. See [`is_probe_reading`].
pub const PROBE_SIGNAL: &str = "probe";
/// The header that holds the ID of the run that a ping is about.
pub const RUN_ID: &str = "heartbeat-rid";
/// The key of the alert that a monitor opens.
pub const HEARTBEAT_KEY: &str = "heartbeat";
/// The key of the alert for a monitor's conditions that get no usable values.
pub const BLIND_KEY: &str = "no-data";

/// The header that counts how many routes a message has passed through. It ends routing loops.
pub const HOPS: &str = "hops";
/// The HTTP or mail header that carries [`HOPS`] in the requests and mails of a route.
pub const HOPS_HTTP_HEADER: &str = "hubbub-hops";
/// The text before the domain in the `Message-ID` of a hub's mail. It identifies replies to that
/// mail, which have lost its [`HOPS`].
pub const MAIL_ID_MARK: &str = ".hubbub@";

/// The priority of an alert whose message has no `priority` header.
pub const DEFAULT_ALERT_PRIORITY: u8 = 4;

/// Members of an alert group, each with the time at which it started to fire. An unknown time is
/// [`Timestamp::EPOCH`].
pub type Members = BTreeMap<String, Timestamp>;

/// The members of an alert group, as one sender such as an Alertmanager reports them.
#[derive(Debug, Default, Serialize, Deserialize)]
pub struct GroupReport {
    /// Identifies the sender. Its replicas may use different values.
    pub sender: String,
    /// The sender's firing members.
    pub firing: Members,
    /// The number of further members, which may be firing.
    pub omitted: u32,
    /// The members that have stopped firing.
    pub resolved: Members,
    /// When the last of `resolved` stopped, or [`Timestamp::EPOCH`].
    #[serde(rename = "ended_ms")]
    pub ended_at: Timestamp,
}

/// The state of an alert.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "lowercase")]
pub enum AlertState {
    /// Nobody has acknowledged the alert, so routes repeat and escalate it.
    Open,
    /// Somebody has acknowledged the alert.
    Acked,
    /// The problem is over. Opening the same key again starts a new occurrence.
    Resolved,
}

impl AlertState {
    /// Returns the state's name, as used in the [`STATE`] header.
    pub fn as_str(self) -> &'static str {
        match self {
            AlertState::Open => "open",
            AlertState::Acked => "acked",
            AlertState::Resolved => "resolved",
        }
    }

    /// Returns the placeholder for the text of a message that acknowledges or resolves the alert
    /// `key`. The hub replaces it with a description of the alert.
    pub fn default_text(self, key: &str) -> Option<String> {
        match self {
            AlertState::Open => None,
            AlertState::Acked => Some(format!("acknowledged {key}")),
            AlertState::Resolved => Some(format!("resolved {key}")),
        }
    }

    /// Returns the state that a message requests, given the JSON of its headers. Returns `None` if
    /// the [`STATE`] header is absent or invalid.
    #[inline]
    pub fn from_headers(json: Option<&str>) -> Option<AlertState> {
        Headers::trusted(Some(json?)).get(STATE)?.parse().ok()
    }
}

impl FromStr for AlertState {
    type Err = ProtocolError;

    fn from_str(text: &str) -> Result<AlertState, ProtocolError> {
        [AlertState::Open, AlertState::Acked, AlertState::Resolved]
            .into_iter()
            .find(|state| state.as_str().eq_ignore_ascii_case(text))
            .ok_or_else(|| {
                ProtocolError::bad_argument(format!(
                    "the alert header must be open, acked or resolved, not {}",
                    quote(text)
                ))
            })
    }
}

impl fmt::Display for AlertState {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(self.as_str())
    }
}

/// Returns `true` if a message in `channel` is about an alert of a device's monitor, given the JSON
/// of its headers. Such a message is for people, and not for the programs that consume the device's
/// readings. Its dead letter is an ordinary message.
#[inline]
pub fn is_monitor_alert(channel: &str, headers: Option<&str>) -> bool {
    headers.is_some()
        && Headers::trusted(headers).get(MONITOR).is_some()
        && !is_system_channel(channel)
}

/// Returns `true` if a message is a probe's reading, given its sender and the JSON of its headers.
/// Readings are never unread, and notify nobody. The sender matters, because anybody can set the
/// header.
#[inline]
pub fn is_probe_reading(from: &str, headers: Option<&str>) -> bool {
    from == HUB_SENDER && Headers::trusted(headers).get(HEARTBEAT).as_deref() == Some(PROBE_SIGNAL)
}

/// Checks the values of the [`STATE`] and [`ACK_FOR`] headers, if they are present.
///
/// # Errors
///
/// Returns `bad-argument` with the expected form.
pub fn validate(headers: &Headers<'_>) -> Result<(), ProtocolError> {
    if let Some(state) = headers.get(STATE) {
        state.parse::<AlertState>()?;
    }

    match headers.get(ACK_FOR) {
        Some(text) if !crate::duration::parse(&text).is_ok_and(|time| !time.is_zero()) => {
            Err(ProtocolError::bad_argument(format!(
                "an acknowledgment must last for a duration such as 30m or 2h, not {}",
                quote(&text)
            )))
        }
        _ => Ok(()),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn state_is_found_however_its_name_is_escaped() {
        for json in [r#"{"alert":"open"}"#, r#"{"a":"b", "\u0061lert":"OPEN"}"#] {
            assert_eq!(AlertState::from_headers(Some(json)), Some(AlertState::Open));
        }
        for json in [r#"{"title":"alert"}"#, r#"{"alert":"yes"}"#] {
            assert_eq!(AlertState::from_headers(Some(json)), None);
        }
    }

    #[test]
    fn publishers_cannot_misspell_a_state() {
        for json in [
            r#"{"alert":"opne"}"#,
            r#"{"alert":"acked","alert-for":"soon"}"#,
        ] {
            assert!(Headers::parse(json).is_err(), "{json}");
        }
        assert!(Headers::parse(r#"{"alert":"acked","alert-for":"2h"}"#).is_ok());
    }
}
