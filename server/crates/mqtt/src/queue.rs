//! The outgoing message queue of one connection.
//!
//! It holds the QoS 1 and 2 messages that are in flight or waiting to be sent. It also holds
//! *deferred* messages, which wait until a new subscription's retained messages have been sent.

use super::codec::message::{MessageAttributes, PublishFields};
use super::codec::packet::{PUBACK, PUBCOMP, PUBREC, reason};
use super::filter::TopicFilter;
use super::session::is_live_only;
use super::sessions::hold::AckHold;
use hubbub_broker::Item;
use hubbub_shared::message::ItemBuf;
use hubbub_shared::message::id::MessageId;
use serde::{Deserialize, Serialize};
use std::collections::VecDeque;
use std::time::Instant;

/// The estimated memory of an entry, excluding its strings and payload.
const OVERHEAD_BYTES: usize = 256;

/// A message ID and a subscription number, which together are unique within a session.
pub(super) type EntryId = (MessageId, u64);

/// The shared subscription through which a session received a message.
#[derive(Clone, Serialize, Deserialize)]
pub(super) struct SharedGroup {
    /// The group's internal name at the time of delivery. The name depends on the client's
    /// permissions, so it can change.
    pub name: Box<str>,
    /// The topic filter, from which the name is derived.
    pub filter: Box<str>,
}

/// A message queued for one subscription.
#[derive(Clone, Default, Serialize, Deserialize)]
pub(super) struct QueueEntry {
    pub id: EntryId,
    pub delivery: PublishFields,
    /// The channel and content, or `None` if the message will not be sent again.
    pub message: Option<Box<(String, ItemBuf<'static>)>>,
    /// The group, if the subscription is shared.
    pub group: Option<Box<SharedGroup>>,
    /// Whether the client has sent `PUBREC`, so that only `PUBREL` and `PUBCOMP` remain.
    pub is_released: bool,
    /// Whether the entry is in the session's durable queue, or has been submitted to it.
    #[serde(skip)]
    pub is_stored: bool,
    /// Whether the stored copy has an outdated packet ID or release state.
    #[serde(skip)]
    pub is_dirty: bool,
    /// When a persistent session queued the entry, until the client first acknowledges it.
    #[serde(skip)]
    pub queued_at: Option<Instant>,
    /// When the entry will be stored, unless it is acknowledged first.
    #[serde(skip)]
    pub store_at: Option<Instant>,
    /// Withholds the publisher's acknowledgment until this entry is committed to the database or
    /// the subscriber acknowledges it.
    #[serde(skip)]
    pub hold: Option<AckHold>,
}

impl QueueEntry {
    /// Creates an entry without content, for a message that matches `filter`. `group` is set if
    /// the subscription is shared.
    pub(super) fn for_filter(
        id: MessageId,
        attrs: &MessageAttributes,
        filter: &TopicFilter,
        group: Option<Box<SharedGroup>>,
    ) -> QueueEntry {
        QueueEntry {
            id: (id, filter.number),
            delivery: filter.delivery(attrs),
            group,
            ..QueueEntry::default()
        }
    }

    /// Attaches a copy of the message's content.
    pub(super) fn with_message(self, channel: &str, item: &Item<'_>) -> QueueEntry {
        QueueEntry {
            message: Some(Box::new((channel.to_owned(), item.to_message()))),
            ..self
        }
    }

    /// Returns the group to which the message is redelivered if the session ends now.
    ///
    /// A QoS 2 message that has been sent must not go to another member (MQTT 5.0, section 4.8.2).
    /// Server events and inbox messages are never stored, so they are never redelivered.
    pub(super) fn redelivery_group(&self) -> Option<&SharedGroup> {
        let group = self.group.as_deref()?;
        let (channel, _) = self.message.as_deref()?;
        let is_sent_qos2 = self.delivery.qos != 1 && self.delivery.packet_id != 0;
        (!is_sent_qos2 && !is_live_only(channel)).then_some(group)
    }

    /// Releases the entry's [`AckHold`], if any.
    pub(super) fn release_hold(&self) {
        if let Some(hold) = &self.hold {
            hold.release();
        }
    }

    /// Returns the estimated memory use in bytes.
    pub(super) fn bytes(&self) -> usize {
        let group = self.group.as_ref();
        let group_bytes = group.map_or(0, |group| group.name.len() + group.filter.len());
        self.message.as_deref().map_or(0, |(channel, message)| {
            OVERHEAD_BYTES + group_bytes + channel.len() + message.byte_len()
        })
    }
}

/// The messages of one connection that have yet to be sent or acknowledged.
#[derive(Default)]
pub(super) struct OutboundQueue {
    /// The first `in_flight` entries have been sent.
    entries: VecDeque<QueueEntry>,
    in_flight: usize,
    bytes: usize,
    last_packet_id: u16,
    /// Live messages of any QoS that must wait until the retained messages have been sent.
    deferred: VecDeque<QueueEntry>,
    deferred_bytes: usize,
}

/// The effect of an acknowledgment.
pub(super) enum AckOutcome<'a> {
    /// Delivery is complete.
    Done(QueueEntry),
    /// The client has sent `PUBREC` for a QoS 2 message, and awaits `PUBREL`.
    Released(&'a mut QueueEntry),
    /// The message expects a different kind of acknowledgment, and is unchanged.
    WrongAckType,
}

impl OutboundQueue {
    /// Returns the size of the queued messages in bytes, excluding deferred ones.
    pub(super) fn bytes(&self) -> usize {
        self.bytes
    }

    /// Returns the number of messages that are sent but not acknowledged.
    pub(super) fn in_flight(&self) -> usize {
        self.in_flight
    }

    pub(super) fn has_unsent(&self) -> bool {
        self.in_flight < self.entries.len()
    }

    /// Iterates over all QoS 1 and 2 entries, including deferred ones.
    pub(super) fn entries(&mut self) -> impl Iterator<Item = &mut QueueEntry> {
        let deferred = self.deferred.iter_mut().filter(|it| it.delivery.qos > 0);
        self.entries.iter_mut().chain(deferred)
    }

    pub(super) fn deferred_bytes(&self) -> usize {
        self.deferred_bytes
    }

    /// Holds back an entry until [`OutboundQueue::pop_deferred`].
    pub(super) fn defer(&mut self, entry: QueueEntry) {
        self.deferred_bytes += entry.bytes();
        self.deferred.push_back(entry);
    }

    /// Removes the oldest deferred entry.
    pub(super) fn pop_deferred(&mut self) -> Option<QueueEntry> {
        let Some(entry) = self.deferred.pop_front() else {
            self.deferred.shrink_to_fit();
            return None;
        };
        self.deferred_bytes -= entry.bytes();
        Some(entry)
    }

    /// Appends an entry. The caller must push retransmissions, which already have a packet ID,
    /// before any new entries.
    pub(super) fn push(&mut self, entry: QueueEntry) {
        self.bytes += entry.bytes();
        self.entries.push_back(entry);
    }

    /// Inserts entries at the front. Call this only while no entry is in flight.
    pub(super) fn prepend(&mut self, entries: Vec<QueueEntry>) {
        for entry in entries.into_iter().rev() {
            self.bytes += entry.bytes();
            self.entries.push_front(entry);
        }
    }

    /// Marks the next entry as in flight, assigning it a packet ID if necessary.
    pub(super) fn send_next(&mut self) -> Option<&mut QueueEntry> {
        let previous_id = self.entries.get(self.in_flight)?.delivery.packet_id;
        let mut packet_id = previous_id;
        while packet_id == 0 || self.find(packet_id).is_some() {
            self.last_packet_id = self.last_packet_id.wrapping_add(1);
            packet_id = self.last_packet_id;
        }

        let entry = &mut self.entries[self.in_flight];
        self.in_flight += 1;
        entry.delivery.packet_id = packet_id;
        entry.delivery.is_dup = previous_id > 0;
        Some(entry)
    }

    /// Removes the entry most recently returned by [`OutboundQueue::send_next`].
    pub(super) fn remove_last_sent(&mut self) -> Option<QueueEntry> {
        self.remove(self.in_flight.checked_sub(1)?)
    }

    /// Applies an acknowledgment. Returns `None` if no message in flight has this packet ID.
    pub(super) fn ack(&mut self, kind: u8, packet_id: u16, code: u8) -> Option<AckOutcome<'_>> {
        let at = self.find(packet_id)?;
        let entry = &self.entries[at];
        match (kind, entry.delivery.qos, entry.is_released) {
            (PUBREC, 2, _) if code < reason::UNSPECIFIED => {
                let entry = &mut self.entries[at];
                self.bytes -= entry.bytes();
                entry.is_released = true;
                entry.message = None;
                Some(AckOutcome::Released(entry))
            }
            (PUBACK, 1, _) | (PUBREC, 2, _) | (PUBCOMP, 2, true) => {
                self.remove(at).map(AckOutcome::Done)
            }
            _ => Some(AckOutcome::WrongAckType),
        }
    }

    fn find(&self, packet_id: u16) -> Option<usize> {
        self.entries
            .range(..self.in_flight)
            .position(|entry| entry.delivery.packet_id == packet_id)
    }

    fn remove(&mut self, at: usize) -> Option<QueueEntry> {
        let entry = self.entries.remove(at)?;
        self.in_flight -= 1;
        self.bytes -= entry.bytes();
        if self.entries.is_empty() {
            self.entries.shrink_to(16);
        }
        Some(entry)
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use hubbub_shared::encoding::Payload;
    use proptest::prelude::*;

    #[test]
    fn server_events_are_not_redelivered() {
        let group = Some(Box::new(SharedGroup {
            name: "g".into(),
            filter: "$share/g/#".into(),
        }));
        let is_redelivered = |channel| {
            let entry = QueueEntry {
                group: group.clone(),
                ..QueueEntry::default()
            };
            entry
                .with_message(channel, &Item::new(Payload::Text("x")))
                .redelivery_group()
                .is_some()
        };
        assert_eq!(["jobs", "$sys.clients"].map(is_redelivered), [true, false]);
    }

    proptest! {
        #[test]
        fn arbitrary_acks_never_reorder_or_duplicate_messages(
            steps in prop::collection::vec(
                (1..3_u8, prop::sample::select(vec![PUBACK, PUBREC, PUBCOMP]), 0..9_u16),
                0..60,
            ),
        ) {
            let mut queue = OutboundQueue::default();
            let mut unacked = std::collections::BTreeMap::new();
            for (n, (qos, kind, packet_id)) in (0..).zip(steps) {
                // Force the packet IDs to wrap around.
                queue.last_packet_id = u16::MAX - 1;
                let delivery = PublishFields { qos, ..PublishFields::default() };
                let entry = QueueEntry { id: (MessageId::default(), n), delivery, ..QueueEntry::default() };
                queue.push(entry.with_message("a", &Item::new(Payload::Text("x"))));
                let sent = queue.send_next().expect("an entry was just pushed");
                prop_assert_eq!(sent.id.1, n);
                prop_assert!(sent.delivery.packet_id > 0);
                prop_assert!(unacked.insert(sent.delivery.packet_id, n).is_none());
                if let Some(AckOutcome::Done(entry)) = queue.ack(kind, packet_id, 0) {
                    prop_assert_eq!(unacked.remove(&packet_id), Some(entry.id.1));
                    prop_assert_eq!(entry.is_released, entry.delivery.qos == 2);
                }
            }
            for packet_id in unacked.into_keys() {
                for kind in [PUBACK, PUBREC, PUBCOMP] {
                    queue.ack(kind, packet_id, 0);
                }
            }
            prop_assert_eq!((queue.in_flight(), queue.bytes(), queue.has_unsent()), (0, 0, false));
        }
    }
}
