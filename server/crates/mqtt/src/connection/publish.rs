//! Handling of incoming `PUBLISH` packets: batching, retained updates and acknowledgments.

use super::responses::Response;
use super::{ActiveConnection, MAX_TOPIC_ALIASES};
use crate::codec::decode::{ApplicationMessage, validate_topic};
use crate::codec::message;
use crate::codec::packet::reason::*;
use crate::codec::packet::*;
use crate::filter::SHARE_PREFIX;
use crate::sessions::packet_ids::PacketIds;
use hubbub_app::interop::translate::TOPICS;
use hubbub_app::mqtt::db::sessions::PACKET_BYTES;
use hubbub_app::{PublishBatch, Server};
use hubbub_broker::outbox::buffers::ReceiveBuffer;
use hubbub_broker::{CommitStatus, PendingCommand, PublishOutcome, TurnContext, check_size};
use hubbub_shared::message::ItemBuf;
use hubbub_shared::protocol::error::{Code, ProtocolError};
use hubbub_shared::protocol::limits::MAX_ENCODED_CHANNEL_BYTES;
use std::borrow::Cow;

/// The number of QoS 2 packet IDs that a persistent session may hold while awaiting `PUBREL`, even
/// if it is over quota. A typical client has about this many messages in flight.
const UNCHARGED_PACKET_IDS: usize = 64;

/// Consecutive messages to one topic, and the acknowledgments that they require.
pub(super) struct PendingPublishes<'b> {
    batch: PublishBatch<'b>,
    /// `(packet type, packet ID)` for each message with QoS 1 or 2.
    acks: Vec<(u8, u16)>,
    /// Records whether the batch's commit fails. `None` if no message requires an acknowledgment.
    commit_status: Option<CommitStatus>,
}

impl<'b> PendingPublishes<'b> {
    pub(super) fn new(receive_buffer: Option<&'b ReceiveBuffer>) -> Self {
        PendingPublishes {
            batch: PublishBatch::new(receive_buffer),
            acks: Vec::new(),
            commit_status: None,
        }
    }

    /// Returns the packet IDs of the messages with QoS 2.
    fn qos2_ids(&self) -> impl Iterator<Item = u16> {
        let acks = self.acks.iter().filter(|(kind, _)| *kind == PUBREC);
        acks.map(|(_, packet_id)| *packet_id)
    }
}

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
        if !(1..=MAX_TOPIC_ALIASES.into()).contains(&alias) {
            let message = "a topic alias must be from 1 to 64";
            return Err(MqttError(BAD_ALIAS, message.into()));
        }
        if incoming.topic.len() > MAX_ENCODED_CHANNEL_BYTES {
            let message = "a topic may have at most 1024 bytes";
            return Err(MqttError(BAD_TOPIC, message.into()));
        }
        if !incoming.topic.is_empty() {
            self.aliases.insert(alias, incoming.topic.into());
        }
        match self.aliases.get(&alias) {
            Some(topic) => Ok(topic.to_string().into()),
            None => protocol_error("a topic alias must be defined before it is used"),
        }
    }

    /// Adds a message to the pending batch. A retained message is published immediately, in a batch
    /// of its own.
    #[inline]
    pub(super) fn publish<'b>(
        &mut self,
        incoming: &ApplicationMessage<'b>,
        packet_id: u16,
        pending: &mut PendingPublishes<'b>,
        turn: &mut TurnContext,
    ) -> Result<(), MqttError> {
        let topic = self.resolve_topic(incoming)?;
        let mut message = convert(incoming, &self.mqtt.server, turn);
        let is_duplicate = incoming.qos == 2 && self.session.is_unreleased(packet_id);
        let fits = (message.as_ref()).is_ok_and(|message| pending.batch.accepts(&topic, message));
        if !fits || incoming.retain || is_duplicate {
            self.flush(pending, turn)?;
            validate_topic(&topic)?;
            if is_duplicate {
                self.responses
                    .push(Response::ack(PUBREC, packet_id, SUCCESS));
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
                    .begin(topic, &TOPICS, &self.caller, &self.mqtt.server, turn)
                    .and(message)
            };
        }

        if incoming.qos == 2 {
            self.hold_packet_id(packet_id)?;
        }
        if incoming.qos > 0 {
            let kind = if incoming.qos == 1 { PUBACK } else { PUBREC };
            pending.acks.push((kind, packet_id));
            pending.commit_status.get_or_insert_default();
        }

        let published = match message {
            Ok(message) if incoming.retain => self.publish_retained(message, pending, turn),
            Ok(message) => {
                pending.batch.messages.push(message);
                return Ok(());
            }
            Err(error) => Err(error),
        };
        self.finish_batch(published, pending, turn)
    }

    /// Marks a QoS 2 packet ID as in use until its `PUBREL`. Fails if the session is over quota.
    fn hold_packet_id(&self, packet_id: u16) -> Result<(), ProtocolError> {
        let state = &self.session.state;
        let unreleased = state.lock().unreleased_packet_ids.len();
        if unreleased >= UNCHARGED_PACKET_IDS {
            self.check_quota(PACKET_BYTES * unreleased)?;
        }
        state.lock().unreleased_packet_ids.insert(packet_id);
        Ok(())
    }

    /// Publishes `message` as the only one in its batch, and retains it.
    fn publish_retained<'b>(
        &self,
        message: ItemBuf<'b>,
        pending: &mut PendingPublishes<'b>,
        turn: &mut TurnContext,
    ) -> Result<Option<PublishOutcome>, ProtocolError> {
        turn.record_command();
        let retained = &self.mqtt.retained;
        let owner = self.client.tenant();
        retained.check(owner, pending.batch.channel(), &message)?;

        let commit_status = self.track_packet_ids(pending);
        let batch = &mut pending.batch;
        batch.messages.push(message.clone());
        let Some(commit_status) = commit_status else {
            let published = self.publish_batch(batch, None, turn)?;
            retained.set(owner, batch.channel(), message);
            return Ok(published);
        };
        let publisher = PendingCommand::with_status(&self.client, Some(&commit_status));
        let commit_status = retained.hold(owner, batch.channel(), message, publisher);
        self.publish_batch(batch, Some(&commit_status), turn)
    }

    /// Publishes the pending batch and queues its acknowledgments.
    #[inline]
    pub(super) fn flush(
        &mut self,
        pending: &mut PendingPublishes<'_>,
        turn: &mut TurnContext,
    ) -> Result<(), MqttError> {
        if pending.batch.messages.is_empty() {
            return Ok(());
        }
        let commit_status = self.track_packet_ids(pending);
        let published = self.publish_batch(&mut pending.batch, commit_status.as_ref(), turn);
        self.finish_batch(published, pending, turn)
    }

    /// Publishes `batch`. If that fails immediately, the error is also recorded in `commit_status`.
    #[inline]
    fn publish_batch(
        &self,
        batch: &mut PublishBatch<'_>,
        commit_status: Option<&CommitStatus>,
        turn: &mut TurnContext,
    ) -> Result<Option<PublishOutcome>, ProtocolError> {
        // If the whole batch is stored in a single transaction, store its QoS 2 packet IDs in the
        // same one.
        batch.session = match PacketIds::from_status(commit_status) {
            Some(ids)
                if batch.is_durable() && !self.mqtt.has_offline_group(batch.channel(), turn) =>
            {
                Some(ids.claim())
            }
            _ => None,
        };
        let echo = true;
        let published = batch.publish(echo, commit_status, &self.caller, &self.mqtt.server, turn);
        if let (Err(error), Some(commit_status)) = (&published, commit_status) {
            commit_status.fail(error);
        }
        published
    }

    /// Returns a commit status that wraps the batch's, and persists its QoS 2 packet IDs. Returns
    /// `None` if no message requires an acknowledgment.
    #[inline]
    fn track_packet_ids(&self, pending: &PendingPublishes<'_>) -> Option<CommitStatus> {
        let commit_status = pending.commit_status.as_ref()?;
        let ids = pending.qos2_ids();
        Some(PacketIds::track(
            ids,
            &self.session,
            self.wire.is_v5,
            commit_status,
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
            for packet_id in pending.qos2_ids() {
                self.session.release_packet_id(packet_id);
            }
        }

        let Some(commit_status) = pending.commit_status.take() else {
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
                    Response::Ack {
                        kind,
                        packet_id,
                        code,
                        commit: Some(commit_status.clone()),
                    }
                }
                // Before MQTT 5, an acknowledgment cannot report a failure. Only an unauthorized
                // message may be acknowledged and dropped (MQTT 3.1.1, section 3.3.5).
                Err(error) if !self.wire.is_v5 && error.code != Code::NotAllowed => {
                    return Err(error.clone().into());
                }
                Err(error) => Response::ack(kind, packet_id, reason_code(error.code)),
            });
        }
        Ok(())
    }
}

/// Converts an incoming message, and checks its size, so that it cannot fail the rest of its batch.
#[inline]
fn convert<'b>(
    incoming: &ApplicationMessage<'b>,
    server: &Server,
    turn: &TurnContext,
) -> Result<ItemBuf<'b>, ProtocolError> {
    let message = message::to_hub_message(incoming, Some(turn.now.wall))?;
    let limits = &server.broker.limits;
    check_size(message.payload.get(), message.headers.as_json(), limits)?;
    Ok(message)
}
