//! Messages that update.
//!
//! A message with a *key* replaces its sender's earlier message with that key in the same channel.
//! Together they are a *series*. Alerts have keys too, but follow their own rules.

use super::alert::{KEY, STATE};
use super::headers::Headers;
use crate::Timestamp;
use crate::names::{ANONYMOUS_PREFIX, fold_case};
use serde::{Deserialize, Serialize};
use std::time::Duration;

/// The maximum length of a key in bytes. A message with a longer one replaces nothing.
pub const MAX_KEY_BYTES: usize = 256;

/// The time without an update after which the next one notifies again.
pub const RENOTIFY_AFTER: Duration = Duration::from_mins(15);

/// The header that marks a message as a control event, which deletes or clears an earlier
/// notification.
pub const EVENT: &str = "event";

/// Returns `message_delete` or `message_clear` if the headers mark a control event. Other values of
/// [`EVENT`] are application-defined.
pub fn control_event(headers: &Headers<'_>) -> Option<&'static str> {
    let event = headers.get(EVENT)?;
    ["message_delete", "message_clear"]
        .into_iter()
        .find(|name| *name == event)
}

/// Returns `true` if a message has a key, and is not about an alert.
pub fn has_key(headers: &Headers<'_>) -> bool {
    let is_valid = |key: &str| key.len() <= MAX_KEY_BYTES && !key.trim().is_empty();
    headers.get(KEY).is_some_and(|key| is_valid(&key)) && headers.get(STATE).is_none()
}

/// Returns a text that is equal for the messages of one series, or `None` unless the message
/// [has a key](has_key).
pub fn series_name(channel: &str, sender: &str, headers: &Headers<'_>) -> Option<String> {
    let key = headers.get(KEY).filter(|_| has_key(headers))?;
    // All unnamed senders count as one, because each connection gets a new name.
    let sender = if sender.starts_with(ANONYMOUS_PREFIX) {
        ANONYMOUS_PREFIX.into()
    } else {
        fold_case(sender)
    };
    Some(format!("{channel}\n{sender}\n{key}"))
}

/// What decides whether a message of a series notifies.
#[derive(Debug, Clone, Copy, Serialize, Deserialize)]
pub struct Version {
    /// From 1 to 5.
    pub priority: u8,
    /// When the hub accepted the message.
    pub at: Timestamp,
}

impl Version {
    /// Returns `true` if the message notifies those who were notified of the one that it `replaces`.
    pub fn notifies_again(self, replaces: Version) -> bool {
        self.priority > replaces.priority || self.at.since(replaces.at) >= RENOTIFY_AFTER
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use serde_json::json;

    #[test]
    fn series_has_one_channel_sender_and_key() {
        let name = |channel, sender, headers: serde_json::Value| {
            let headers = Headers::trusted(Some(headers.to_string()));
            series_name(channel, sender, &headers)
        };
        let keyed = |channel, sender, key: &str| name(channel, sender, json!({"sequence": key}));
        assert_eq!(keyed("ci", "Ann", "a"), keyed("ci", "ann", "a"));
        assert_eq!(keyed("ci", "anon-1", "a"), keyed("ci", "anon-2", "a"));
        for (channel, sender, key) in [("cd", "ann", "a"), ("ci", "bob", "a"), ("ci", "ann", "A")] {
            assert_ne!(keyed(channel, sender, key), keyed("ci", "ann", "a"));
        }

        assert_eq!(keyed("ci", "ann", " "), None);
        assert_eq!(keyed("ci", "ann", &"a".repeat(MAX_KEY_BYTES + 1)), None);
        let alert = json!({"sequence": "a", "alert": "open"});
        assert_eq!(name("ci", "ann", alert), None);
    }
}
