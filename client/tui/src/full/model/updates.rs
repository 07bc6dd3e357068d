//! [Messages that update](hubbub_shared::message::update): only the latest of a series is displayed
//! and counted.
//!
//! The hub numbers all of them, so the replaced ones are remembered.

use super::conversation::Conversation;
use super::entry::ChatMessage;
use super::scroll_position::ScrollPosition;
use hubbub_client::MessageId;
use hubbub_shared::Timestamp;
use hubbub_shared::message::Seq;
use hubbub_shared::message::update::Version;
use std::collections::{BTreeMap, HashMap};
use std::ops::Bound;

/// The maximum number of series, and of replaced messages, that a conversation remembers.
const MAX_REMEMBERED: usize = 10_000;

/// The series of a conversation.
#[derive(Debug, Default)]
pub(crate) struct Updates {
    /// The latest message of each series.
    latest: HashMap<Box<str>, Summary>,
    /// The messages that are not displayed.
    hidden: BTreeMap<MessageId, Summary>,
    /// The greatest id that was evicted from `hidden`.
    forgotten: Option<MessageId>,
}

/// What is remembered of a message. See [`ChatMessage`] for the fields that both have.
#[derive(Debug, Clone)]
pub(super) struct Summary {
    pub id: MessageId,
    pub mention: bool,
    /// Whether the hub counts it while it is the latest, and after the read marker.
    is_countable: bool,
    /// The message that has replaced it, if this one was known to be the latest until then.
    successor: Option<MessageId>,
    version: Version,
    is_removal: bool,
    channel: Option<Box<str>>,
    origin_seq: Option<(Box<str>, Seq)>,
}

impl Summary {
    /// Returns `true` if a hidden message is part of the hub's count from `marker` to `last`.
    pub(super) fn is_counted(&self, marker: Option<MessageId>, last: Option<MessageId>) -> bool {
        let id = Some(self.id);
        self.is_countable && marker < id && id <= last && last < self.successor
    }
}

impl Updates {
    /// Returns `true` if a live message must not ring, because its series already has.
    pub(crate) fn is_silent(&self, timestamp: i64, message: &ChatMessage) -> bool {
        let Some(series) = &message.series else {
            return false;
        };
        message.is_removal
            || self.latest.get(series).is_some_and(|latest| {
                let is_news = latest.is_removal
                    || message.mention && !latest.mention
                    || version(timestamp, message).notifies_again(latest.version);
                // A page of the history can overtake a live message, or its successor.
                Some(latest.id) > message.id || Some(latest.id) < message.id && !is_news
            })
    }

    /// Returns the hidden messages that the hub has counted after `marker`, up to `last`.
    pub(super) fn counted(
        &self,
        marker: MessageId,
        last: Option<MessageId>,
    ) -> impl Iterator<Item = &Summary> {
        self.hidden
            .range((Bound::Excluded(marker), Bound::Unbounded))
            .map(|(_, summary)| summary)
            .filter(move |summary| summary.is_counted(Some(marker), last))
    }

    /// Returns how many of the messages that are missing directly before `message` are hidden.
    fn count_hidden_before(&self, message: &ChatMessage) -> u64 {
        let (Some(id), Some((origin, seq))) = (message.id, &message.origin_seq) else {
            return 0;
        };
        let distances = self.hidden.range(..id).rev().filter_map(|(_, hidden)| {
            let (hidden_origin, hidden_seq) = hidden.origin_seq.as_ref()?;
            let is_same_source = hidden.channel == message.channel && hidden_origin == origin;
            is_same_source.then(|| seq.distance_from(*hidden_seq))
        });
        let in_gap = distances.take_while(|distance| *distance <= message.missing_before);
        in_gap.count() as u64
    }
}

impl Conversation {
    /// Adds a message to its series, if it has one, and hides the one that is no longer the latest.
    /// Returns `false` if `message` itself is not to be displayed.
    pub(super) fn supersede(&mut self, timestamp: i64, message: &ChatMessage) -> bool {
        let (Some(series), Some(id)) = (&message.series, message.id) else {
            return true;
        };
        let summary = Summary {
            id,
            mention: message.mention,
            is_countable: message.origin_seq.is_some() && self.is_unread(message),
            successor: None,
            version: version(timestamp, message),
            is_removal: message.is_removal,
            channel: message.channel.clone(),
            origin_seq: message.origin_seq.clone(),
        };
        let latest = &mut self.updates.latest;
        if latest.get(series).is_some_and(|latest| latest.id > id) {
            self.hide(summary);
            return false;
        }

        if latest.len() >= MAX_REMEMBERED {
            latest.clear();
        }
        let replaced = latest.insert(series.clone(), summary.clone());
        match replaced {
            Some(replaced) if replaced.id == id => {}
            Some(replaced) => self.hide(Summary {
                successor: Some(id),
                ..replaced
            }),
            // It may replace a message that the hub has counted, and that is not loaded.
            None if self.unread > 0 && self.read.is_uncounted(id) => {
                self.sync.stale |= !(self.paging.loaded && self.has_first_unread());
            }
            None => {}
        }
        if message.is_removal {
            self.hide(summary);
        }
        !message.is_removal
    }

    /// Takes a message out of the scrollback and the counts.
    fn hide(&mut self, summary: Summary) {
        if self.updates.hidden.contains_key(&summary.id) {
            return;
        }
        self.uncount(&summary);
        if let Some((removed, index)) = self.scrollback.remove_message(summary.id) {
            // Keep the view where it is, and the separator above the unread messages.
            let entry_at = |index| self.scrollback.get(index).map(|entry| entry.id);
            if matches!(self.scroll, ScrollPosition::Anchored { id, .. } if id == removed) {
                self.scroll = match entry_at(index.saturating_sub(1)) {
                    Some(id) => ScrollPosition::Anchored { id, rows_below: 0 },
                    None => ScrollPosition::Newest,
                };
            }
            if self.first_unread == Some(removed) {
                self.first_unread = entry_at(index);
            }
            self.undrawn = self.undrawn.saturating_sub(1);
        }

        let updates = &mut self.updates;
        updates.hidden.insert(summary.id, summary);
        if updates.hidden.len() > MAX_REMEMBERED {
            let oldest = updates.hidden.pop_first().map(|(id, _)| id);
            updates.forgotten = updates.forgotten.max(oldest);
        }
    }

    /// Corrects the gaps that the scrollback has just marked, because hidden messages are not missing.
    pub(super) fn close_gaps(&mut self) {
        let mut previous = None;
        for message in self.scrollback.messages_mut() {
            if previous < self.updates.forgotten {
                message.missing_before = 0;
            } else if message.missing_before > 0 {
                let hidden = self.updates.count_hidden_before(message);
                message.missing_before = message.missing_before.saturating_sub(hidden);
            }
            previous = previous.max(message.id);
        }
    }
}

fn version(timestamp: i64, message: &ChatMessage) -> Version {
    Version {
        priority: message.priority,
        at: Timestamp::from_unix_ms(timestamp),
    }
}
