//! Finds the [messages that update](hubbub_shared::message::update) which no client displays.

use hubbub_shared::message::Headers;
use hubbub_shared::message::id::MessageId;
use hubbub_shared::message::update::{control_event, series_name};
use std::collections::HashMap;
use std::collections::hash_map::Entry;

/// The messages that a later one has replaced, and the control events. The tombstone of a deleted
/// message is one, with a key.
#[derive(Debug, Default)]
pub(crate) struct Replaced {
    /// The sender of each of them.
    pub senders: HashMap<MessageId, String>,
    /// The id of the latest message of each series.
    latest: HashMap<String, MessageId>,
}

impl Replaced {
    /// Adds a message to its series, if it has one. The order of the calls does not matter.
    pub(super) fn add(&mut self, channel: &str, id: MessageId, sender: &str, headers: &str) {
        let headers = Headers::trusted(Some(headers));
        if control_event(&headers).is_some() {
            self.senders.insert(id, sender.to_owned());
        }
        let Some(series) = series_name(channel, sender, &headers) else {
            return;
        };
        match self.latest.entry(series) {
            Entry::Vacant(entry) => drop(entry.insert(id)),
            Entry::Occupied(mut latest) => {
                let other = *latest.get();
                latest.insert(id.max(other));
                self.senders.insert(id.min(other), sender.to_owned());
            }
        }
    }
}
