//! Routes a NATS `PUB`.
//!
//! Most messages go to a channel. A message can also be a request to a hub service, or the response
//! of a service that this client provides.

use super::decode::{self, Publish};
use super::encode::permissions_violation;
use super::services::{
    DISCOVERY_PREFIX, ERROR_HEADER, NO_JETSTREAM_REPLY, RESPONSE_PREFIX, ReplyTarget,
    SERVICE_DESCRIPTION,
};
use super::subscription::send;
use super::{NatsSession, SUBSCRIPTION_SCAN_COST, has_empty_token, is_literal_subject};
use hubbub_app::interop::translate::SUBJECTS;
use hubbub_app::{Call, NewRequest, PublishBatch};
use hubbub_broker::{Handler, TurnContext, check_size};
use hubbub_shared::encoding::Payload;
use hubbub_shared::message::ItemBuf;
use hubbub_shared::protocol::command::{Command, Op};
use hubbub_shared::protocol::error::{Code, ProtocolError};
use std::time::Duration;

/// The timeout for requests to hub services. NATS requests do not carry one.
const REQUEST_TIMEOUT: Duration = Duration::from_secs(60);

/// The maximum number of comparisons between reply subjects and subscriptions per batch: roughly a
/// millisecond of work.
const MAX_INBOX_LOOKUPS: usize = 10_000;

impl NatsSession {
    /// Handles a `PUB` or `HPUB`.
    #[inline]
    pub(super) fn publish<'b>(
        &mut self,
        publish: &Publish<'b>,
        batch: &mut PublishBatch<'b>,
        turn: &mut TurnContext,
    ) {
        let subject = publish.subject;
        if self.options.pedantic && !is_literal_subject(subject) {
            self.flush(batch, turn);
            // nats-server reports the error but still processes the message.
            self.send_error("Invalid Publish Subject", turn);
        }
        match self.add_to_batch(publish, batch, turn) {
            Ok(()) if self.options.verbose => {
                self.send_ok(turn);
                self.flush(batch, turn);
            }
            Ok(()) => {}
            Err(error) => {
                self.flush(batch, turn);
                self.reject_publish(subject, &error, turn);
            }
        }
    }

    #[inline]
    fn add_to_batch<'b>(
        &mut self,
        publish: &Publish<'b>,
        batch: &mut PublishBatch<'b>,
        turn: &mut TurnContext,
    ) -> Result<(), ProtocolError> {
        let subject = publish.subject;
        let reply = publish
            .reply
            .map(|reply| SUBJECTS.valid_channel(reply))
            .transpose()?;
        let message = ItemBuf::from_bytes(
            publish.payload,
            decode::parse_headers(publish.headers.unwrap_or_default())?,
            reply,
        );
        // Checked early, so that an oversized message does not fail the rest of its batch.
        check_size(
            message.payload.get(),
            message.headers.as_json(),
            &self.server.broker.limits,
        )?;

        let is_same_kind = |first: &ItemBuf<'_>| first.reply.is_some() == message.reply.is_some();
        if !batch.accepts(subject, &message) || !batch.messages.first().is_some_and(is_same_kind) {
            self.flush(batch, turn);
            if has_empty_token(subject) {
                // No subscription matches such a subject.
                let reason = "dropped a message, because its subject has an empty token";
                self.server.broker.log_failure(&self.client, reason);
                if self.options.no_responders
                    && let Some(reply) = message.reply.as_deref()
                    && let Some(target) = self.reply_target(subject, reply, true, turn)
                {
                    send(&self.client, 0, turn, |out| target.push_no_responders(out));
                }
                turn.record_command();
                return Ok(());
            }
            if self.try_handle_internally(subject, &message, turn) {
                turn.record_command();
                return Ok(());
            }
            batch.begin(subject.into(), &SUBJECTS, &self.caller, &self.server, turn)?;
        }

        // If a request has no responders, all of the client's subscriptions are searched for its
        // reply subject. Flush early to bound that work.
        let is_costly = message.reply.is_some()
            && batch.messages.len() * self.subscriptions.len() > MAX_INBOX_LOOKUPS;
        batch.messages.push(message);
        if is_costly || subject.starts_with(DISCOVERY_PREFIX) {
            self.flush(batch, turn);
        }
        Ok(())
    }

    /// Handles a service response, a service request or a JetStream request.
    ///
    /// Returns `false` if the message should be published to a channel instead.
    #[inline]
    fn try_handle_internally(
        &self,
        subject: &str,
        message: &ItemBuf<'_>,
        turn: &mut TurnContext,
    ) -> bool {
        let text = match message.payload.get() {
            Payload::Bytes(_) => Err("hub services accept and return only UTF-8"),
            text => Ok(text),
        };
        if let Some(id) = subject.strip_prefix(RESPONSE_PREFIX) {
            if let Err(error) = self
                .caller
                .charge_rate_limit(1, || message.byte_len(), turn.now)
            {
                self.reject_publish(subject, &error, turn);
                return true;
            }
            let error = message.headers.get(ERROR_HEADER);
            // This fails if the request has timed out. NATS does not report that to the responder.
            let _ = self.server.services.respond(
                &self.client,
                id,
                error.as_deref().map_or(text, Err),
                &self.server.broker,
                turn,
            );
            return true;
        }

        let Some(reply) = &message.reply else {
            return false;
        };
        let service = SUBJECTS.channel(subject);
        let is_jetstream = subject.starts_with("$JS.");
        if !is_jetstream && !self.server.is_for_service(&service, SERVICE_DESCRIPTION) {
            return false;
        }
        let Some(target) = self.reply_target(subject, reply, true, turn) else {
            return false;
        };
        if is_jetstream {
            send(&self.client, 1, turn, |out| {
                target.push_reply(Ok(Payload::Text(NO_JETSTREAM_REPLY)), out)
            });
            return true;
        }

        let id = target.to_command_id();
        let result = text
            .map_err(|reason| ProtocolError::new(Code::NotUtf8, reason))
            .and_then(|payload| {
                let request = NewRequest {
                    service: &service,
                    payload,
                    timeout: REQUEST_TIMEOUT,
                    command_id: Some(&id),
                    fairness_key: None,
                    idempotency_key: None,
                };
                self.server.request(&self.client, &request, turn)
            });
        if let Err(error) = result {
            self.server.reject(&self.client, Some(&id), &error, turn);
        }
        true
    }

    /// Finds the subscription of this client that should receive a reply generated by the hub.
    ///
    /// `is_sole_responder` means that no subscriber received the request, so only the hub will
    /// reply.
    fn reply_target(
        &self,
        subject: &str,
        reply: &str,
        is_sole_responder: bool,
        turn: &mut TurnContext,
    ) -> Option<ReplyTarget> {
        turn.consume_budget(SUBSCRIPTION_SCAN_COST * self.subscriptions.len());
        let candidates = self
            .subscriptions
            .values()
            .filter(|sub| sub.has_capacity() && sub.pattern.matches(reply));
        // The longest pattern is most likely the client's inbox rather than a catch-all.
        let sub = candidates.max_by_key(|sub| sub.pattern.as_str().len())?;
        sub.count_against_limit(usize::from(is_sole_responder));
        Some(ReplyTarget {
            address: format!("{} {}", SUBJECTS.name(reply), sub.sid),
            subject: subject.to_owned(),
            supports_headers: self.options.headers,
            no_responders: self.options.no_responders && is_sole_responder,
            has_subscribers: !is_sole_responder,
            started: self.server.cluster.started.rfc3339().to_string(),
        })
    }

    /// Publishes `batch`, then replies to its discovery requests and to requests that have no
    /// responders.
    pub(super) fn flush(&mut self, batch: &mut PublishBatch<'_>, turn: &mut TurnContext) {
        if batch.messages.is_empty() {
            return;
        }
        let has_no_receivers =
            match batch.publish(self.options.echo, None, &self.caller, &self.server, turn) {
                Ok(published) => published.is_some_and(|published| published.receivers == 0),
                Err(error) => {
                    self.reject_publish(&batch.name, &error, turn);
                    return batch.messages.clear();
                }
            };

        let is_discovery = batch.name.starts_with(DISCOVERY_PREFIX);
        if is_discovery || has_no_receivers && self.options.no_responders {
            for reply in batch
                .messages
                .iter()
                .map_while(|message| message.reply.as_deref())
            {
                match self.reply_target(&batch.name, reply, has_no_receivers, turn) {
                    Some(target) if is_discovery => {
                        self.list_services(&target.to_command_id(), turn)
                    }
                    Some(target) => {
                        send(&self.client, 0, turn, |out| target.push_no_responders(out))
                    }
                    None => {}
                }
            }
        }
        batch.messages.clear();
    }

    /// Runs the hub's `services` command. Its result is sent to the client as discovery replies.
    fn list_services(&mut self, id: &str, turn: &mut TurnContext) {
        let command = Command {
            id: Some(id),
            ..Command::new(Op::Services)
        };
        match hubbub_app::run(Call {
            server: &self.server,
            caller: &mut self.caller,
            command: &command,
            turn,
        }) {
            Ok(outcome) => self.command_slot.handle_outcome(
                &self.client,
                Some(id),
                outcome,
                &self.server,
                turn,
            ),
            Err(error) => self.server.reject(&self.client, Some(id), &error, turn),
        }
        turn.record_command();
    }

    /// Tells the client that its message to `subject` was rejected.
    fn reject_publish(&self, subject: &str, error: &ProtocolError, turn: &mut TurnContext) {
        let text = permissions_violation("Publish", subject, Some(error));
        self.send_error(&text, turn);
    }
}
