//! The messages with QoS 1 and 2 of one connection: those that are not acknowledged yet, and those that wait for that. Pure.

use super::hold::Hold;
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
const OVERHEAD: usize = 256;

/// The id of a message and the number of a subscription.
pub type EntryId = (MessageId, u64);

/// The shared subscription through which a session got a message.
#[derive(Clone, Serialize, Deserialize)]
pub struct Group {
    /// Its internal name at that time. That changes with the client's rights.
    pub name: Box<str>,
    /// The topic filter, from which the name is derived.
    pub filter: Box<str>,
}

/// A message for one subscription.
#[derive(Clone, Default, Serialize, Deserialize)]
pub struct Entry {
    /// Identifies it within its session.
    pub id: EntryId,
    /// How it is sent.
    pub delivery: Delivery,
    /// Its channel and its content, as long as it may have to be sent.
    pub message: Option<Box<(String, Message<'static>)>>,
    /// Its group, if the subscription is shared.
    pub group: Option<Box<Group>>,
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
    pub hold: Option<Hold>,
}

impl Entry {
    /// An entry without its message.
    pub fn new(id: EntryId, delivery: Delivery) -> Entry {
        Entry { id, delivery, ..Entry::default() }
    }

    /// The same with a copy of its message.
    pub fn with(self, channel: &str, item: &Item<'_>) -> Entry {
        Entry { message: Some(Box::new((channel.to_owned(), item.to_message()))), ..self }
    }

    /// Returns the group that gets the message if the session ends now. One with QoS 2 that was sent must not go to another
    /// member (MQTT 5.0, section 4.8.2), and one for connected clients only is not stored for that.
    pub fn redelivery_group(&self) -> Option<&Group> {
        let group = self.group.as_deref().filter(|_| self.delivery.qos == 1 || self.delivery.packet == 0)?;
        self.message.as_deref().is_some_and(|(channel, _)| !is_live_only(channel)).then_some(group)
    }

    /// Releases its [`Hold`].
    pub fn release_hold(&self) {
        if let Some(hold) = &self.hold {
            hold.release();
        }
    }

    /// Its size.
    pub fn bytes(&self) -> usize {
        let group = self.group.as_ref().map_or(0, |group| group.name.len() + group.filter.len());
        self.message.as_deref().map_or(0, |(channel, draft)| OVERHEAD + group + channel.len() + draft.bytes())
    }
}

/// The queue.
#[derive(Default)]
pub struct Queue {
    /// The first `sent` ones are in flight.
    entries: VecDeque<Entry>,
    sent: usize,
    bytes: usize,
    last_packet: u16,
    /// Live messages of any QoS that wait until the retained ones are sent.
    deferred: VecDeque<Entry>,
    deferred_bytes: usize,
}

/// What an acknowledgement has done.
pub enum Acked<'a> {
    /// The message is delivered.
    Done(Entry),
    /// The client has it, and waits for `PUBREL`.
    Released(&'a mut Entry),
    /// Nothing, because the message waits for another kind of acknowledgement.
    Unexpected,
}

impl Queue {
    /// The size of its messages, without the deferred ones.
    pub fn bytes(&self) -> usize {
        self.bytes
    }

    /// How many are in flight.
    pub fn sent(&self) -> usize {
        self.sent
    }

    /// Whether some are not sent yet.
    pub fn has_waiting(&self) -> bool {
        self.sent < self.entries.len()
    }

    /// All entries with QoS 1 or 2, including the deferred ones.
    pub fn entries(&mut self) -> impl Iterator<Item = &mut Entry> {
        self.entries.iter_mut().chain(self.deferred.iter_mut().filter(|entry| entry.delivery.qos > 0))
    }

    /// The size of the deferred messages.
    pub fn deferred_bytes(&self) -> usize {
        self.deferred_bytes
    }

    /// Sets an entry aside until [`Queue::pop_deferred`].
    pub fn defer(&mut self, entry: Entry) {
        self.deferred_bytes += entry.bytes();
        self.deferred.push_back(entry);
    }

    /// Removes the oldest deferred entry.
    pub fn pop_deferred(&mut self) -> Option<Entry> {
        let Some(entry) = self.deferred.pop_front() else {
            self.deferred.shrink_to_fit();
            return None;
        };
        self.deferred_bytes -= entry.bytes();
        Some(entry)
    }

    /// Adds an entry. Those of an earlier connection that have a packet id must come first.
    pub fn push(&mut self, entry: Entry) {
        self.bytes += entry.bytes();
        self.entries.push_back(entry);
    }

    /// Adds entries in front of the others. None may be in flight yet.
    pub fn prepend(&mut self, entries: Vec<Entry>) {
        for entry in entries.into_iter().rev() {
            self.bytes += entry.bytes();
            self.entries.push_front(entry);
        }
    }

    /// Counts the next entry as sent, and gives it a packet id.
    pub fn send(&mut self) -> Option<&mut Entry> {
        let known = self.entries.get(self.sent)?.delivery.packet;
        let mut packet = known;
        while packet == 0 || self.find(packet).is_some() {
            self.last_packet = self.last_packet.wrapping_add(1);
            packet = self.last_packet;
        }
        let entry = &mut self.entries[self.sent];
        self.sent += 1;
        (entry.delivery.packet, entry.delivery.is_repeated) = (packet, known > 0);
        Some(entry)
    }

    /// Removes the entry that [`Queue::send`] has just returned.
    pub fn take_back(&mut self) -> Option<Entry> {
        self.remove(self.sent.checked_sub(1)?)
    }

    /// Takes an acknowledgement. `None` if no message waits for it.
    pub fn ack(&mut self, kind: u8, packet: u16, code: u8) -> Option<Acked<'_>> {
        let at = self.find(packet)?;
        match (kind, self.entries[at].delivery.qos, self.entries[at].is_released) {
            (PUBREC, 2, _) if code < reason::UNSPECIFIED => {
                let entry = &mut self.entries[at];
                self.bytes -= entry.bytes();
                (entry.is_released, entry.message) = (true, None);
                Some(Acked::Released(entry))
            }
            (PUBACK, 1, _) | (PUBREC, 2, _) | (PUBCOMP, 2, true) => self.remove(at).map(Acked::Done),
            _ => Some(Acked::Unexpected),
        }
    }

    fn find(&self, packet: u16) -> Option<usize> {
        self.entries.range(..self.sent).position(|entry| entry.delivery.packet == packet)
    }

    fn remove(&mut self, at: usize) -> Option<Entry> {
        let entry = self.entries.remove(at)?;
        (self.sent, self.bytes) = (self.sent - 1, self.bytes - entry.bytes());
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
    fn the_events_of_a_server_are_not_redelivered() {
        let group = Some(Box::new(Group { name: "g".into(), filter: "$share/g/#".into() }));
        let is_redelivered = |channel| {
            let entry = Entry { group: group.clone(), ..Entry::default() };
            entry.with(channel, &Item::new(Payload::Text("x"))).redelivery_group().is_some()
        };
        assert_eq!(["jobs", "$sys.clients"].map(is_redelivered), [true, false]);
    }

    proptest! {
        #[test]
        fn each_message_is_sent_once_in_order_whatever_is_acknowledged(
            steps in prop::collection::vec((1..3_u8, prop::sample::select(vec![PUBACK, PUBREC, PUBCOMP]), 0..9_u16), 0..60),
        ) {
            let (mut queue, mut open) = (Queue::default(), std::collections::BTreeMap::new());
            for (n, (qos, kind, packet)) in (0..).zip(steps) {
                // The ids are about to begin again.
                queue.last_packet = u16::MAX - 1;
                let entry = Entry::new((MessageId::default(), n), Delivery { qos, ..Delivery::default() });
                queue.push(entry.with("a", &Item::new(Payload::Text("x"))));
                let sent = queue.send().expect("one waits");
                prop_assert!(sent.id.1 == n && sent.delivery.packet > 0 && open.insert(sent.delivery.packet, n).is_none());
                if let Some(Acked::Done(entry)) = queue.ack(kind, packet, 0) {
                    prop_assert_eq!(open.remove(&packet), Some(entry.id.1));
                    prop_assert_eq!(entry.is_released, entry.delivery.qos == 2);
                }
            }
            for packet in open.into_keys() {
                [PUBACK, PUBREC, PUBCOMP].into_iter().for_each(|kind| drop(queue.ack(kind, packet, 0)));
            }
            prop_assert_eq!((queue.sent(), queue.bytes(), queue.has_waiting()), (0, 0, false));
        }
    }
}
