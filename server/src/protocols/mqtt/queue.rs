//! The messages with QoS 1 and 2 of one connection: those that are not acknowledged yet, and those that wait for that. Pure.

use super::hold::AckHold;
use super::message::Delivery;
use super::packet::{reason, PUBACK, PUBCOMP, PUBREC};
use super::session::is_live_only;
use hubbub_hub::Item;
use hubbub_shared::message::Message;
use hubbub_shared::message_id::MessageId;
use serde::{Deserialize, Serialize};
use std::collections::VecDeque;
use std::time::Instant;

/// Memory of an entry beside its texts. A guess.
const OVERHEAD_BYTES: usize = 256;

/// The id of a message and the number of a subscription.
pub type EntryId = (MessageId, u64);

/// The shared subscription through which a session got a message.
#[derive(Clone, Serialize, Deserialize)]
pub struct SharedGroup {
    /// Its internal name at that time. That changes with the client's rights.
    pub name: Box<str>,
    /// The topic filter, from which the name is derived.
    pub filter: Box<str>,
}

/// A message for one subscription.
#[derive(Clone, Default, Serialize, Deserialize)]
pub struct QueueEntry {
    /// Identifies it within its session.
    pub id: EntryId,
    /// How it is sent.
    pub delivery: Delivery,
    /// Its channel and its content, as long as it may have to be sent.
    pub message: Option<Box<(String, Message<'static>)>>,
    /// Its group, if the subscription is shared.
    pub group: Option<Box<SharedGroup>>,
    /// Whether the client has it, and only the last step of QoS 2 is left.
    pub is_released: bool,
    /// Whether it is in the session's durable queue, or on its way there.
    #[serde(skip)]
    pub is_stored: bool,
    /// Whether the stored copy lacks its packet id or its release.
    #[serde(skip)]
    pub is_dirty: bool,
    /// When it is stored, unless the client acknowledges it before.
    #[serde(skip)]
    pub store_at: Option<Instant>,
    /// Set if its publisher waits until it is acknowledged or committed.
    #[serde(skip)]
    pub hold: Option<AckHold>,
}

impl QueueEntry {
    /// An entry without its message.
    pub fn new(id: EntryId, delivery: Delivery) -> QueueEntry {
        QueueEntry { id, delivery, ..QueueEntry::default() }
    }

    /// The same with a copy of its message.
    pub fn with_message(self, channel: &str, item: &Item<'_>) -> QueueEntry {
        QueueEntry { message: Some(Box::new((channel.to_owned(), item.to_message()))), ..self }
    }

    /// Returns the group that gets the message if the session ends now. One with QoS 2 that was sent must not go to another
    /// member (MQTT 5.0, section 4.8.2), and one for connected clients only is not stored for that.
    pub fn redelivery_group(&self) -> Option<&SharedGroup> {
        let group = self.group.as_deref().filter(|_| self.delivery.qos == 1 || self.delivery.packet_id == 0)?;
        self.message.as_deref().is_some_and(|(channel, _)| !is_live_only(channel)).then_some(group)
    }

    /// Releases its [`AckHold`].
    pub fn release_hold(&self) {
        if let Some(hold) = &self.hold {
            hold.release();
        }
    }

    /// Its size.
    pub fn bytes(&self) -> usize {
        let group = self.group.as_ref().map_or(0, |group| group.name.len() + group.filter.len());
        self.message.as_deref().map_or(0, |(channel, message)| OVERHEAD_BYTES + group + channel.len() + message.bytes())
    }
}

/// The queue.
#[derive(Default)]
pub struct OutboundQueue {
    /// The first `sent` ones are in flight.
    entries: VecDeque<QueueEntry>,
    in_flight: usize,
    bytes: usize,
    last_packet_id: u16,
    /// Live messages of any QoS that wait until the retained ones are sent.
    deferred: VecDeque<QueueEntry>,
    deferred_bytes: usize,
}

/// What an acknowledgement has done.
pub enum AckOutcome<'a> {
    /// The message is delivered.
    Done(QueueEntry),
    /// The client has it, and waits for `PUBREL`.
    Released(&'a mut QueueEntry),
    /// Nothing, because the message waits for another kind of acknowledgement.
    Unexpected,
}

impl OutboundQueue {
    /// The size of its messages, without the deferred ones.
    pub fn bytes(&self) -> usize {
        self.bytes
    }

    /// How many are in flight.
    pub fn in_flight(&self) -> usize {
        self.in_flight
    }

    /// Whether some are not sent yet.
    pub fn has_unsent(&self) -> bool {
        self.in_flight < self.entries.len()
    }

    /// All entries with QoS 1 or 2, including the deferred ones.
    pub fn entries(&mut self) -> impl Iterator<Item = &mut QueueEntry> {
        self.entries.iter_mut().chain(self.deferred.iter_mut().filter(|entry| entry.delivery.qos > 0))
    }

    /// The size of the deferred messages.
    pub fn deferred_bytes(&self) -> usize {
        self.deferred_bytes
    }

    /// Sets an entry aside until [`OutboundQueue::pop_deferred`].
    pub fn defer(&mut self, entry: QueueEntry) {
        self.deferred_bytes += entry.bytes();
        self.deferred.push_back(entry);
    }

    /// Removes the oldest deferred entry.
    pub fn pop_deferred(&mut self) -> Option<QueueEntry> {
        let Some(entry) = self.deferred.pop_front() else {
            self.deferred.shrink_to_fit();
            return None;
        };
        self.deferred_bytes -= entry.bytes();
        Some(entry)
    }

    /// Adds an entry. Those of an earlier connection that have a packet id must come first.
    pub fn push(&mut self, entry: QueueEntry) {
        self.bytes += entry.bytes();
        self.entries.push_back(entry);
    }

    /// Adds entries in front of the others. None may be in flight yet.
    pub fn prepend(&mut self, entries: Vec<QueueEntry>) {
        for entry in entries.into_iter().rev() {
            self.bytes += entry.bytes();
            self.entries.push_front(entry);
        }
    }

    /// Counts the next entry as sent, and gives it a packet id.
    pub fn send_next(&mut self) -> Option<&mut QueueEntry> {
        let previous_id = self.entries.get(self.in_flight)?.delivery.packet_id;
        let mut packet_id = previous_id;
        while packet_id == 0 || self.find(packet_id).is_some() {
            self.last_packet_id = self.last_packet_id.wrapping_add(1);
            packet_id = self.last_packet_id;
        }
        let entry = &mut self.entries[self.in_flight];
        self.in_flight += 1;
        (entry.delivery.packet_id, entry.delivery.is_dup) = (packet_id, previous_id > 0);
        Some(entry)
    }

    /// Removes the entry that [`OutboundQueue::send_next`] has just returned.
    pub fn remove_last_sent(&mut self) -> Option<QueueEntry> {
        self.remove(self.in_flight.checked_sub(1)?)
    }

    /// Takes an acknowledgement. `None` if no message waits for it.
    pub fn ack(&mut self, kind: u8, packet_id: u16, code: u8) -> Option<AckOutcome<'_>> {
        let at = self.find(packet_id)?;
        match (kind, self.entries[at].delivery.qos, self.entries[at].is_released) {
            (PUBREC, 2, _) if code < reason::UNSPECIFIED => {
                let entry = &mut self.entries[at];
                self.bytes -= entry.bytes();
                (entry.is_released, entry.message) = (true, None);
                Some(AckOutcome::Released(entry))
            }
            (PUBACK, 1, _) | (PUBREC, 2, _) | (PUBCOMP, 2, true) => self.remove(at).map(AckOutcome::Done),
            _ => Some(AckOutcome::Unexpected),
        }
    }

    fn find(&self, packet_id: u16) -> Option<usize> {
        self.entries.range(..self.in_flight).position(|entry| entry.delivery.packet_id == packet_id)
    }

    fn remove(&mut self, at: usize) -> Option<QueueEntry> {
        let entry = self.entries.remove(at)?;
        (self.in_flight, self.bytes) = (self.in_flight - 1, self.bytes - entry.bytes());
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
        let group = Some(Box::new(SharedGroup { name: "g".into(), filter: "$share/g/#".into() }));
        let is_redelivered = |channel| {
            let entry = QueueEntry { group: group.clone(), ..QueueEntry::default() };
            entry.with_message(channel, &Item::new(Payload::Text("x"))).redelivery_group().is_some()
        };
        assert_eq!(["jobs", "$sys.clients"].map(is_redelivered), [true, false]);
    }

    proptest! {
        #[test]
        fn messages_are_sent_once_in_order_under_any_acks(
            steps in prop::collection::vec((1..3_u8, prop::sample::select(vec![PUBACK, PUBREC, PUBCOMP]), 0..9_u16), 0..60),
        ) {
            let (mut queue, mut unacked) = (OutboundQueue::default(), std::collections::BTreeMap::new());
            for (n, (qos, kind, packet_id)) in (0..).zip(steps) {
                // The ids are about to begin again.
                queue.last_packet_id = u16::MAX - 1;
                let entry = QueueEntry::new((MessageId::default(), n), Delivery { qos, ..Delivery::default() });
                queue.push(entry.with_message("a", &Item::new(Payload::Text("x"))));
                let sent = queue.send_next().expect("one waits");
                prop_assert!(sent.id.1 == n && sent.delivery.packet_id > 0 && unacked.insert(sent.delivery.packet_id, n).is_none());
                if let Some(AckOutcome::Done(entry)) = queue.ack(kind, packet_id, 0) {
                    prop_assert_eq!(unacked.remove(&packet_id), Some(entry.id.1));
                    prop_assert_eq!(entry.is_released, entry.delivery.qos == 2);
                }
            }
            for packet_id in unacked.into_keys() {
                [PUBACK, PUBREC, PUBCOMP].into_iter().for_each(|kind| drop(queue.ack(kind, packet_id, 0)));
            }
            prop_assert_eq!((queue.in_flight(), queue.bytes(), queue.has_unsent()), (0, 0, false));
        }
    }
}
