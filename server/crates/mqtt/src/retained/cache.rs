//! The retained message cache: the database's contents, overlaid with unsaved updates.

use super::super::quota::TenantBytes;
use super::index::{ChannelMap, index_bytes};
use crate::codec::message::MessageAttributes;
use hubbub_app::mqtt::db::retained::Retained;
use hubbub_broker::quota::Tenant;
use hubbub_shared::message::ItemBuf;
use hubbub_shared::{Timestamp, clock};
use std::collections::{BTreeSet, HashMap};
use std::sync::Arc;
use std::time::Instant;

/// The estimated memory of a cached message, excluding its channel and content.
const OVERHEAD_BYTES: usize = 128;

pub(crate) struct RetainedMessage {
    pub content: ItemBuf<'static>,
    /// The expiry time, or [`Timestamp::MAX`] for none.
    pub expires_at: Timestamp,
    pub(super) owner: Tenant,
    /// When this server accepted the message or read it from the database.
    pub(super) seen_at: Instant,
}

impl RetainedMessage {
    /// Wraps a message that is charged to `owner`.
    pub(super) fn new(content: ItemBuf<'static>, owner: Tenant) -> Arc<RetainedMessage> {
        Arc::new(RetainedMessage {
            expires_at: MessageAttributes::of(&content).expires_at,
            content,
            owner,
            seen_at: clock::now(),
        })
    }

    pub(super) fn from_row(row: Retained) -> Arc<RetainedMessage> {
        RetainedMessage::new(row.message, row.owner)
    }

    pub(super) fn to_row(&self) -> Retained {
        Retained {
            owner: self.owner,
            expires_at: Some(self.expires_at).filter(|at| *at < Timestamp::MAX),
            message: self.content.clone(),
        }
    }
}

/// Returns the bytes that a message counts against its owner's quota.
pub(super) fn charged_bytes(channel: &str, message: &ItemBuf<'_>) -> usize {
    OVERHEAD_BYTES + index_bytes(channel) + channel.len() + message.byte_len()
}

/// An update to a channel's retained message that has not been saved yet.
#[derive(Clone)]
pub(super) struct BufferedUpdate {
    /// The sequence number of the update, across all channels.
    pub number: u64,
    /// The message, or `None` for a deletion.
    pub message: Option<Arc<RetainedMessage>>,
    /// When the update was published.
    pub at: Instant,
    /// A lower bound for the timestamp with which the update is saved, on the database's clock. It
    /// orders the update after those that this server has already saved for the channel.
    pub not_before: Timestamp,
}

/// The retained messages by channel, with their unsaved updates.
#[derive(Default)]
pub(super) struct RetainedCache {
    /// The latest message of each channel, including unsaved updates.
    pub messages: ChannelMap<Arc<RetainedMessage>>,
    /// The bytes of `messages` charged to each tenant.
    pub usage: TenantBytes,
    /// The database time of the previous save.
    pub saved_at: Timestamp,
    /// When the newest message entered the cache: the maximum [`RetainedMessage::seen_at`].
    pub last_seen_at: Option<Instant>,
    expiries: BTreeSet<(Timestamp, Arc<str>)>,
    unsaved: HashMap<Arc<str>, Unsaved>,
    last_number: u64,
}

struct Unsaved {
    /// The state to restore if all `updates` are rolled back.
    stored: Option<Arc<RetainedMessage>>,
    /// Oldest first, and never empty.
    updates: Vec<BufferedUpdate>,
}

impl RetainedCache {
    /// Returns each channel that has buffered updates, with its updates from oldest to newest.
    pub(super) fn unsaved(&self) -> impl ExactSizeIterator<Item = (&Arc<str>, &[BufferedUpdate])> {
        self.unsaved
            .iter()
            .map(|(channel, unsaved)| (channel, &unsaved.updates[..]))
    }

    /// Applies an update that may be rolled back, and returns its number.
    pub(super) fn push(
        &mut self,
        channel: &Arc<str>,
        message: Option<Arc<RetainedMessage>>,
        at: Instant,
    ) -> u64 {
        self.last_number += 1;
        let update = BufferedUpdate {
            number: self.last_number,
            message: message.clone(),
            at,
            not_before: self.saved_at,
        };
        let stored = self.put(channel, message);
        let entry = self.unsaved.entry(channel.clone());
        let unsaved = entry.or_insert_with(|| Unsaved {
            stored,
            updates: Vec::with_capacity(1),
        });
        unsaved.updates.push(update);
        self.last_number
    }

    /// Applies an update that cannot be rolled back, discarding the channel's earlier updates.
    pub(super) fn replace(
        &mut self,
        channel: &Arc<str>,
        message: Option<Arc<RetainedMessage>>,
        at: Instant,
    ) {
        self.unsaved.remove(channel);
        self.push(channel, message, at);
        if let Some(unsaved) = self.unsaved.get_mut(channel) {
            unsaved.stored = None;
        }
    }

    /// Marks an update as saved with the timestamp `published_at`. Earlier updates are discarded,
    /// and later ones will not be given an earlier timestamp.
    pub(super) fn commit(&mut self, channel: &Arc<str>, number: u64, published_at: Timestamp) {
        self.remove_updates(channel, |unsaved| {
            let count = unsaved.updates.partition_point(|it| it.number <= number);
            if let Some(saved) = unsaved.updates.drain(..count).next_back() {
                unsaved.stored = saved.message;
            }
            for later in &mut unsaved.updates {
                later.not_before = later.not_before.max(published_at);
            }
        });
    }

    pub(super) fn roll_back(&mut self, channel: &Arc<str>, number: u64) {
        self.remove_updates(channel, |unsaved| {
            unsaved.updates.retain(|update| update.number != number)
        });
    }

    /// Applies a database row. Any buffered updates of the channel still take precedence.
    pub(super) fn put_stored(&mut self, channel: &Arc<str>, message: Option<Arc<RetainedMessage>>) {
        match self.unsaved.get_mut(channel) {
            Some(unsaved) => unsaved.stored = message,
            None => drop(self.put(channel, message)),
        }
    }

    /// Drops the messages that have expired by `now`. Returns whether there were any.
    pub(super) fn expire(&mut self, now: Timestamp) -> bool {
        let count = self.expiries.len();
        while let Some((at, channel)) = self.expiries.first()
            && *at <= now
        {
            self.put(&channel.clone(), None);
        }
        self.expiries.len() < count
    }

    fn remove_updates(&mut self, channel: &Arc<str>, remove: impl FnOnce(&mut Unsaved)) {
        let Some(unsaved) = self.unsaved.get_mut(channel) else {
            return;
        };
        remove(unsaved);
        let last = unsaved.updates.last();
        let latest = last.map_or(&unsaved.stored, |it| &it.message).clone();
        if unsaved.updates.is_empty() {
            self.unsaved.remove(channel);
        }
        if self.messages.get(channel).map(Arc::as_ptr) != latest.as_ref().map(Arc::as_ptr) {
            self.put(channel, latest);
        }
    }

    /// Sets the latest state of a channel, and returns the previous one.
    fn put(
        &mut self,
        channel: &Arc<str>,
        message: Option<Arc<RetainedMessage>>,
    ) -> Option<Arc<RetainedMessage>> {
        let old = match &message {
            Some(new) => self.messages.insert(channel, new.clone()),
            None => self.messages.remove(channel),
        };
        if let Some(old) = &old {
            self.usage
                .remove(old.owner, charged_bytes(channel, &old.content));
            self.expiries.remove(&(old.expires_at, channel.clone()));
        }
        if let Some(new) = message {
            self.last_seen_at = self.last_seen_at.max(Some(new.seen_at));
            self.usage
                .add(new.owner, charged_bytes(channel, &new.content));
            if new.expires_at < Timestamp::MAX {
                self.expiries.insert((new.expires_at, channel.clone()));
            }
        }
        old
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use hubbub_shared::message::Headers;

    fn message(text: &'static str) -> Option<Arc<RetainedMessage>> {
        Some(RetainedMessage::new(
            ItemBuf::from_bytes(text.as_bytes(), Headers::default(), None),
            Tenant::default(),
        ))
    }

    #[test]
    fn rollback_restores_latest_remaining_state() {
        let mut cache = RetainedCache::default();
        let channel = Arc::from("a");
        let now = clock::now();
        let latest = |cache: &RetainedCache| {
            let message = cache.messages.get("a").expect("a message is retained");
            message.content.to_bytes().into_owned()
        };
        let [first, second, third] =
            [message("1"), message("2"), None].map(|value| cache.push(&channel, value, now));
        cache.put_stored(&channel, message("stored"));

        cache.roll_back(&channel, second);
        assert!(cache.messages.get("a").is_none());
        cache.roll_back(&channel, third);
        assert_eq!(latest(&cache), b"1");
        cache.roll_back(&channel, first);
        assert_eq!(latest(&cache), b"stored");

        let [first, second, third] =
            ["1", "2", "3"].map(|text| cache.push(&channel, message(text), now));
        cache.commit(&channel, second, Timestamp::EPOCH);
        cache.commit(&channel, first, Timestamp::EPOCH);
        assert_eq!(latest(&cache), b"3");
        cache.roll_back(&channel, third);
        assert_eq!((latest(&cache), cache.unsaved().len()), (b"2".to_vec(), 0));
    }
}
