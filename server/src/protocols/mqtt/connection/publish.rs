//! The messages that an MQTT client publishes: collects them into runs, retains them, and notes their acknowledgements.

use super::super::filter::SHARE;
use super::super::message;
use super::super::packet::reason::*;
use super::super::packet::*;
use super::super::packet_ids::PacketIds;
use super::super::read::{check_topic, Message};
use super::{Answer, Connection, Messages, MAX_ALIASES};
use crate::operations::{Run, Server};
use crate::translate::TOPICS;
use hubbub_hub::check_size;
use hubbub_hub::{Batch, CommitReceipt, PendingCommand, Published};
use hubbub_shared::limits::MAX_ENCODED_CHANNEL_BYTES;
use hubbub_shared::refusal::{Code, Refusal};
use hubbub_store::repository::sessions::PACKET_BYTES;
use std::borrow::Cow;

/// The unreleased packet ids that a persistent session may have even while its quota is used up. A guess at a usual window.
const UNCHARGED_PACKETS: usize = 64;

impl Connection {
    /// The topic of a message, which an alias may stand for.
    #[inline]
    fn topic<'b>(&mut self, message: &Message<'b>) -> Result<Cow<'b, str>, Failure> {
        let Some(alias) = message.properties.number(property::TOPIC_ALIAS) else {
            return Ok(message.topic.into());
        };
        ensure(
            (1..=MAX_ALIASES.into()).contains(&alias),
            BAD_ALIAS,
            "a topic alias is a number from 1 to 64",
        )?;
        ensure(
            message.topic.len() <= MAX_ENCODED_CHANNEL_BYTES,
            BAD_TOPIC,
            "a topic has at most 1024 bytes",
        )?;
        if !message.topic.is_empty() {
            self.aliases.insert(alias, message.topic.into());
        }
        let topic = self.aliases.get(&alias).map(|topic| topic.to_string().into());
        topic.ok_or(Failure(PROTOCOL_ERROR, "a topic alias must first come with its topic".into()))
    }

    /// Adds a message to the run.
    #[inline]
    pub(super) fn publish<'b>(
        &mut self,
        message: &Message<'b>,
        packet: u16,
        messages: &mut Messages<'b>,
        server: &Server,
        batch: &mut Batch,
    ) -> Result<(), Failure> {
        let topic = self.topic(message)?;
        // Checked early, so that an oversized message does not fail the rest of its run.
        let mut draft = message::draft(message, Some(batch.now.unix_ms)).and_then(|draft| {
            check_size(draft.payload.get(), draft.headers.as_json(), &server.hub.limits).map(|()| draft)
        });
        let is_repeated = message.qos == 2 && self.session.state.lock().received.contains(&packet);
        if !messages.run.takes(&topic) || message.retain || is_repeated || draft.is_err() {
            self.flush(messages, server, batch)?;
            check_topic(&topic)?;
            if is_repeated {
                self.answers.push(Answer::Ack(PUBREC, packet, SUCCESS));
                return Ok(());
            }
            draft = if topic.starts_with(SHARE) {
                Err(Refusal::new(Code::NotAllowed, "$share/ is for filters; publish to the topic itself"))
            } else {
                messages.run.begin(topic, &TOPICS, &self.caller, server, batch).and(draft)
            };
        }
        if message.qos == 2 {
            let unreleased = self.session.state.lock().received.len();
            if self.session.fence.is_some() && unreleased >= UNCHARGED_PACKETS {
                self.mqtt.check_growth(self.client.tenant(), PACKET_BYTES * unreleased)?;
            }
            self.session.state.lock().received.insert(packet);
        }
        let Messages { run, acks, receipt } = messages;
        if message.qos > 0 {
            acks.push((if message.qos == 1 { PUBACK } else { PUBREC }, packet));
            receipt.get_or_insert_default();
        }
        let published = match draft {
            Ok(draft) if message.retain => {
                batch.ran_command();
                let (retained, owner) = (&self.mqtt.retained, self.client.tenant());
                retained.check(owner, run.channel(), &draft).and_then(|()| {
                    run.drafts.push(draft.clone());
                    let Some(receipt) = self.track_packet_ids(acks, receipt) else {
                        let published = self.publish_run(run, None, server, batch);
                        return published.inspect(|_| retained.set(owner, run.channel(), draft));
                    };
                    let publisher = PendingCommand::with_receipt(&self.client, Some(&receipt));
                    let staged = retained.stage(owner, run.channel(), draft, publisher);
                    self.publish_run(run, Some(&staged), server, batch)
                })
            }
            Ok(draft) => {
                run.drafts.push(draft);
                return Ok(());
            }
            Err(refusal) => Err(refusal),
        };
        self.published(published, messages, batch)
    }

    /// Publishes the run.
    #[inline]
    pub(super) fn flush(
        &mut self,
        messages: &mut Messages<'_>,
        server: &Server,
        batch: &mut Batch,
    ) -> Result<(), Failure> {
        if messages.run.drafts.is_empty() {
            return Ok(());
        }
        let Messages { run, acks, receipt } = messages;
        let receipt = self.track_packet_ids(acks, receipt);
        let published = self.publish_run(run, receipt.as_ref(), server, batch);
        self.published(published, messages, batch)
    }

    /// Publishes a run. An immediate refusal goes to `receipt` too.
    #[inline]
    fn publish_run(
        &self,
        run: &mut Run<'_>,
        receipt: Option<&CommitReceipt>,
        server: &Server,
        batch: &mut Batch,
    ) -> Result<Option<Published>, Refusal> {
        run.session = PacketIds::of(receipt)
            .filter(|_| run.is_durable() && !self.mqtt.has_absent_group(run.channel(), batch))
            .map(PacketIds::claim);
        let published = run.publish(true, receipt, &self.caller, server, batch);
        if let (Err(refusal), Some(receipt)) = (&published, receipt) {
            receipt.fail(refusal);
        }
        published
    }

    /// Returns the receipt to publish a run with, if any of its messages wants an answer.
    #[inline]
    fn track_packet_ids(&self, acks: &[(u8, u16)], answer: &Option<CommitReceipt>) -> Option<CommitReceipt> {
        let packets = acks.iter().filter(|(kind, _)| *kind == PUBREC).map(|(_, packet)| *packet);
        Some(PacketIds::track(packets, &self.session, self.wire.is_v5, answer.as_ref()?))
    }

    /// Notes the answers to a run, and empties it.
    fn published(
        &mut self,
        published: Result<Option<Published>, Refusal>,
        messages: &mut Messages<'_>,
        batch: &mut Batch,
    ) -> Result<(), Failure> {
        messages.run.drafts.clear();
        if let Err(refusal) = &published {
            self.mqtt.log(self.caller.name.as_str(), refusal, batch);
            for (_, packet) in messages.acks.iter().filter(|(kind, _)| *kind == PUBREC) {
                self.forget(*packet);
            }
        }
        let Some(receipt) = messages.receipt.take() else { return Ok(()) };
        for (kind, packet) in messages.acks.drain(..) {
            self.answers.push(match &published {
                Ok(published) => {
                    let is_unheard = kind == PUBACK && published.is_some_and(|it| it.receivers == 0);
                    let code = if is_unheard { NO_SUBSCRIBERS } else { SUCCESS };
                    Answer::Accepted(kind, packet, code, receipt.clone())
                }
                // Before MQTT 5, an acknowledgement cannot report a failure. Only an unauthorized message may be
                // acknowledged and dropped (MQTT 3.1.1, section 3.3.5).
                Err(refusal) if !self.wire.is_v5 && refusal.code != Code::NotAllowed => {
                    return Err(refusal.clone().into())
                }
                Err(refusal) => Answer::Ack(kind, packet, reason_of(refusal.code)),
            });
        }
        Ok(())
    }
}
