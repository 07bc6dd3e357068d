//! Handling of incoming `PUBLISH` packets: batching, retained updates and acknowledgments.

use super::super::filter::SHARE_PREFIX;
use super::{ActiveConnection, MAX_TOPIC_ALIASES, PendingPublishes, QueuedResponse};
use crate::codec::decode::{ApplicationMessage, validate_topic};
use crate::codec::message;
use crate::codec::packet::reason::*;
use crate::codec::packet::*;
use crate::sessions::packet_ids::PacketIds;
use hubbub_core::translate::TOPICS;
use hubbub_core::{PublishBatch, Server};
use hubbub_hub::{CommitReceipt, PendingCommand, PublishOutcome, TurnContext, check_size};
use hubbub_shared::protocol::error::{Code, ProtocolError};
use hubbub_shared::protocol::limits::MAX_ENCODED_CHANNEL_BYTES;
use hubbub_store::repository::mqtt::sessions::PACKET_BYTES;
use std::borrow::Cow;

/// The number of QoS 2 packet IDs that a persistent session may hold while awaiting `PUBREL`, even
/// if it is over quota. A typical client has about this many messages in flight.
const UNCHARGED_PACKET_IDS: usize = 64;

impl ActiveConnection {
    /// Returns the message's topic, registering or resolving its topic alias if it has one.
    #[inline]
    fn resolve_topic<'b>(
        &mut self,
        incoming: &ApplicationMessage<'b>,
    ) -> Result<Cow<'b, str>, MqttError> {
        let Some(alias) = incoming.properties.number(property::TOPIC_ALIAS) else {
            return Ok(incoming.topic.into());
        };
        ensure(
            (1..=MAX_TOPIC_ALIASES.into()).contains(&alias),
            BAD_ALIAS,
            "a topic alias must be from 1 to 64",
        )?;
        ensure(
            incoming.topic.len() <= MAX_ENCODED_CHANNEL_BYTES,
            BAD_TOPIC,
            "a topic may have at most 1024 bytes",
        )?;
        if !incoming.topic.is_empty() {
            self.aliases.insert(alias, incoming.topic.into());
        }
        let topic = self
            .aliases
            .get(&alias)
            .map(|topic| topic.to_string().into());
        topic.ok_or(MqttError(
            PROTOCOL_ERROR,
            "a topic alias must be defined before it is used".into(),
        ))
    }

    /// Adds a message to the pending batch. A retained message is published immediately, in a batch
    /// of its own.
    #[inline]
    pub(super) fn publish<'b>(
        &mut self,
        incoming: &ApplicationMessage<'b>,
        packet_id: u16,
        pending: &mut PendingPublishes<'b>,
        server: &Server,
        turn: &mut TurnContext,
    ) -> Result<(), MqttError> {
        let topic = self.resolve_topic(incoming)?;
        // Checked early, so that an oversized message does not fail the rest of its batch.
        let mut message =
            message::to_hub_message(incoming, Some(turn.now.unix_ms)).and_then(|message| {
                check_size(
                    message.payload.get(),
                    message.headers.as_json(),
                    &server.hub.limits,
                )
                .map(|()| message)
            });
        let is_duplicate = incoming.qos == 2
            && self
                .session
                .state
                .lock()
                .unreleased_packet_ids
                .contains(&packet_id);
        let fits = (message.as_ref()).is_ok_and(|message| pending.batch.accepts(&topic, message));
        if !fits || incoming.retain || is_duplicate {
            self.flush(pending, server, turn)?;
            validate_topic(&topic)?;
            if is_duplicate {
                self.responses
                    .push(QueuedResponse::Ack(PUBREC, packet_id, SUCCESS));
                return Ok(());
            }
            message = if topic.starts_with(SHARE_PREFIX) {
                Err(ProtocolError::new(
                    Code::NotAllowed,
                    "$share/ is for filters; publish to the topic itself",
                ))
            } else {
                pending
                    .batch
                    .begin(topic, &TOPICS, &self.caller, server, turn)
                    .and(message)
            };
        }

        if incoming.qos == 2 {
            let unreleased = self.session.state.lock().unreleased_packet_ids.len();
            if self.session.is_persistent() && unreleased >= UNCHARGED_PACKET_IDS {
                self.mqtt
                    .check_session_quota(self.client.tenant(), PACKET_BYTES * unreleased)?;
            }
            self.session
                .state
                .lock()
                .unreleased_packet_ids
                .insert(packet_id);
        }

        let PendingPublishes {
            batch,
            acks,
            receipt,
        } = pending;
        if incoming.qos > 0 {
            acks.push((if incoming.qos == 1 { PUBACK } else { PUBREC }, packet_id));
            receipt.get_or_insert_default();
        }

        let published = match message {
            Ok(message) if incoming.retain => {
                turn.record_command();
                let retained = &self.mqtt.retained;
                let owner = self.client.tenant();
                retained
                    .check(owner, batch.channel(), &message)
                    .and_then(|()| {
                        batch.messages.push(message.clone());
                        let Some(receipt) = self.track_packet_ids(acks, receipt) else {
                            let published = self.publish_batch(batch, None, server, turn);
                            return published
                                .inspect(|_| retained.set(owner, batch.channel(), message));
                        };
                        let publisher = PendingCommand::with_receipt(&self.client, Some(&receipt));
                        let staged = retained.stage(owner, batch.channel(), message, publisher);
                        self.publish_batch(batch, Some(&staged), server, turn)
                    })
            }
            Ok(message) => {
                batch.messages.push(message);
                return Ok(());
            }
            Err(error) => Err(error),
        };
        self.finish_batch(published, pending, turn)
    }

    /// Publishes the pending batch and queues its acknowledgments.
    #[inline]
    pub(super) fn flush(
        &mut self,
        pending: &mut PendingPublishes<'_>,
        server: &Server,
        turn: &mut TurnContext,
    ) -> Result<(), MqttError> {
        if pending.batch.messages.is_empty() {
            return Ok(());
        }
        let PendingPublishes {
            batch,
            acks,
            receipt,
        } = pending;
        let receipt = self.track_packet_ids(acks, receipt);
        let published = self.publish_batch(batch, receipt.as_ref(), server, turn);
        self.finish_batch(published, pending, turn)
    }

    /// Publishes `batch`. If that fails immediately, the error is also recorded in `receipt`.
    #[inline]
    fn publish_batch(
        &self,
        batch: &mut PublishBatch<'_>,
        receipt: Option<&CommitReceipt>,
        server: &Server,
        turn: &mut TurnContext,
    ) -> Result<Option<PublishOutcome>, ProtocolError> {
        // If the whole batch is stored in a single transaction, store its QoS 2 packet IDs in the
        // same one.
        batch.session = match PacketIds::from_receipt(receipt) {
            Some(ids)
                if batch.is_durable() && !self.mqtt.has_offline_group(batch.channel(), turn) =>
            {
                Some(ids.claim())
            }
            _ => None,
        };
        let echo = true;
        let published = batch.publish(echo, receipt, &self.caller, server, turn);
        if let (Err(error), Some(receipt)) = (&published, receipt) {
            receipt.fail(error);
        }
        published
    }

    /// Returns a receipt that wraps `receipt` and persists the batch's QoS 2 packet IDs. Returns
    /// `None` if no message requires an acknowledgment.
    #[inline]
    fn track_packet_ids(
        &self,
        acks: &[(u8, u16)],
        receipt: &Option<CommitReceipt>,
    ) -> Option<CommitReceipt> {
        let packet_ids = acks
            .iter()
            .filter(|(kind, _)| *kind == PUBREC)
            .map(|(_, packet_id)| *packet_id);
        Some(PacketIds::track(
            packet_ids,
            &self.session,
            self.wire.is_v5,
            receipt.as_ref()?,
        ))
    }

    /// Queues the acknowledgments for a published batch and clears it.
    fn finish_batch(
        &mut self,
        published: Result<Option<PublishOutcome>, ProtocolError>,
        pending: &mut PendingPublishes<'_>,
        turn: &mut TurnContext,
    ) -> Result<(), MqttError> {
        pending.batch.messages.clear();
        if let Err(error) = &published {
            self.mqtt.log_rejection(&self.client, error, turn);
            for (_, packet_id) in pending.acks.iter().filter(|(kind, _)| *kind == PUBREC) {
                self.release_packet_id(*packet_id);
            }
        }

        let Some(receipt) = pending.receipt.take() else {
            return Ok(());
        };
        for (kind, packet_id) in pending.acks.drain(..) {
            self.responses.push(match &published {
                Ok(published) => {
                    let has_no_receivers =
                        kind == PUBACK && published.is_some_and(|outcome| outcome.receivers == 0);
                    let code = if has_no_receivers {
                        NO_SUBSCRIBERS
                    } else {
                        SUCCESS
                    };
                    QueuedResponse::Accepted(kind, packet_id, code, receipt.clone())
                }
                // Before MQTT 5, an acknowledgment cannot report a failure. Only an unauthorized
                // message may be acknowledged and dropped (MQTT 3.1.1, section 3.3.5).
                Err(error) if !self.wire.is_v5 && error.code != Code::NotAllowed => {
                    return Err(error.clone().into());
                }
                Err(error) => QueuedResponse::Ack(kind, packet_id, reason_code(error.code)),
            });
        }
        Ok(())
    }
}
