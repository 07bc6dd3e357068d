//! Where a NATS client's `PUB` goes: to a channel, to a service of the hub, or back to a caller of the client's own service.

use super::read::{self, Publish};
use super::services::{Waiting, ABOUT, DISCOVERY, ERROR, NO_JETSTREAM, RESPOND};
use super::subscription::send;
use super::write::violation;
use super::{is_subject, Connection, LOOK};
use crate::operations::{self, Call, NewRequest, Run, Server};
use crate::translate::SUBJECTS;
use hubbub_hub::check_size;
use hubbub_hub::{Batch, Handler};
use hubbub_shared::command::{Command, Verb, MAX_ARGS};
use hubbub_shared::encoding::Payload;
use hubbub_shared::message::Message;
use hubbub_shared::refusal::{Code, Refusal};
use std::time::Duration;

/// How long a service may take. NATS clients do not say how long they wait. A guess.
const WITHIN: Duration = Duration::from_secs(60);

/// Subscriptions that the requests of one run may be compared with. A guess at a millisecond.
const MAX_INBOX_LOOKUPS: usize = 10_000;

impl Connection {
    /// Handles one message.
    #[inline]
    pub(super) fn publish<'b>(
        &mut self,
        publish: &Publish<'b>,
        run: &mut Run<'b>,
        server: &Server,
        batch: &mut Batch,
    ) {
        let subject = publish.subject;
        if self.options.pedantic
            && (!is_subject(subject) || subject.split('.').any(|token| matches!(token, "*" | ">")))
        {
            self.flush(run, server, batch);
            // nats-server reports it, and processes the message all the same.
            self.refuse("Invalid Publish Subject", batch);
        }
        match self.add(publish, run, server, batch) {
            Ok(()) if self.options.verbose => {
                self.ok(batch);
                self.flush(run, server, batch);
            }
            Ok(()) => {}
            Err(refusal) => {
                self.flush(run, server, batch);
                self.refuse(&violation("Publish", subject, Some(&refusal)), batch);
            }
        }
    }

    #[inline]
    fn add<'b>(
        &mut self,
        publish: &Publish<'b>,
        run: &mut Run<'b>,
        server: &Server,
        batch: &mut Batch,
    ) -> Result<(), Refusal> {
        let subject = publish.subject;
        let reply = publish.reply.map(|reply| SUBJECTS.valid_channel(reply)).transpose()?;
        let draft =
            Message::from_bytes(publish.payload, read::headers(publish.headers.unwrap_or_default())?, reply);
        // Checked early, so that an oversized message does not fail the rest of its run.
        check_size(draft.payload.get(), draft.headers.as_json(), &server.hub.limits)?;
        let is_alike = |first: &Message<'_>| first.reply.is_some() == draft.reply.is_some();
        if !run.takes(subject) || !run.drafts.first().is_some_and(is_alike) {
            self.flush(run, server, batch);
            if subject.split('.').any(str::is_empty) {
                // No subscription matches such a subject.
                let reply = draft.reply.as_deref().filter(|_| self.options.no_responders);
                if let Some(waiting) = reply.and_then(|reply| self.waiting(subject, reply, true, batch)) {
                    send(&self.client, 0, batch, |out| waiting.push_nobody(out));
                }
                batch.ran_command();
                return Ok(());
            }
            if self.is_for_hub(subject, &draft, server, batch) {
                batch.ran_command();
                return Ok(());
            }
            run.begin(subject.into(), &SUBJECTS, &self.caller, server, batch)?;
        }
        // Each unanswered request searches all subscriptions for its inbox.
        let is_costly = draft.reply.is_some() && run.drafts.len() * self.subs.len() > MAX_INBOX_LOOKUPS;
        run.drafts.push(draft);
        if is_costly || subject.starts_with(DISCOVERY) {
            self.flush(run, server, batch);
        }
        Ok(())
    }

    /// Handles a message that is for no channel. Returns whether it was one.
    #[inline]
    fn is_for_hub(&self, subject: &str, draft: &Message<'_>, server: &Server, batch: &mut Batch) -> bool {
        let text = match draft.payload.get() {
            Payload::Bytes(_) => Err("services of the hub take and return UTF-8"),
            text => Ok(text),
        };
        if let Some(id) = subject.strip_prefix(RESPOND) {
            if let Err(refusal) = self.caller.spend(1, || draft.bytes(), batch.now) {
                self.refuse(&violation("Publish", subject, Some(&refusal)), batch);
                return true;
            }
            let error = draft.headers.get(ERROR);
            // The caller may have given up. NATS says nothing then.
            let _ = server.services.respond(
                &self.client,
                id,
                error.as_deref().map_or(text, Err),
                &server.hub,
                batch,
            );
            return true;
        }
        let Some(reply) = &draft.reply else { return false };
        let (service, is_jetstream) = (SUBJECTS.channel(subject), subject.starts_with("$JS."));
        if !is_jetstream && !server.is_for_service(&service, ABOUT) {
            return false;
        }
        let Some(waiting) = self.waiting(subject, reply, true, batch) else { return false };
        if is_jetstream {
            send(&self.client, 1, batch, |out| waiting.push(Ok(Payload::Text(NO_JETSTREAM)), out));
            return true;
        }
        let id = waiting.to_id();
        let asked = text.map_err(|why| Refusal::new(Code::NotUtf8, why)).and_then(|payload| {
            let request = NewRequest {
                service: &service,
                payload,
                within: WITHIN,
                re: Some(&id),
                turn: None,
                once: None,
            };
            server.request(&self.client, &request, batch)
        });
        if let Err(refusal) = asked {
            server.refuse(&self.client, Some(&id), &refusal, batch);
        }
        true
    }

    /// Where the hub's own reply to a request goes: to a subscription of this client. `is_only` says that nobody else replies.
    fn waiting(&self, subject: &str, reply: &str, is_only: bool, batch: &mut Batch) -> Option<Waiting> {
        batch.worked(LOOK * self.subs.len());
        let subs = self.subs.values().filter(|sub| sub.wants_more() && sub.pattern.matches(reply));
        // Its inbox, and not a subscription to everything.
        let sub = subs.max_by_key(|sub| sub.pattern.as_str().len())?;
        sub.admit(usize::from(is_only));
        Some(Waiting {
            address: format!("{} {}", SUBJECTS.name(reply), sub.sid),
            subject: subject.to_owned(),
            takes_headers: self.options.headers,
            no_responders: self.options.no_responders && is_only,
            has_subscribers: !is_only,
            started: self.nats.server.cluster.started.stamp().to_string(),
        })
    }

    /// Publishes the run, and answers the requests in it that nobody else will.
    pub(super) fn flush(&mut self, run: &mut Run<'_>, server: &Server, batch: &mut Batch) {
        if run.drafts.is_empty() {
            return;
        }
        let is_unheard = match run.publish(self.options.echo, None, &self.caller, server, batch) {
            Ok(published) => published.is_some_and(|published| published.receivers == 0),
            Err(refusal) => {
                self.refuse(&violation("Publish", &run.name, Some(&refusal)), batch);
                return run.drafts.clear();
            }
        };
        let is_discovery = run.name.starts_with(DISCOVERY);
        if is_discovery || is_unheard && self.options.no_responders {
            for reply in run.drafts.iter().map_while(|draft| draft.reply.as_deref()) {
                match self.waiting(&run.name, reply, is_unheard, batch) {
                    Some(waiting) if is_discovery => self.list_services(&waiting.to_id(), server, batch),
                    Some(waiting) => send(&self.client, 0, batch, |out| waiting.push_nobody(out)),
                    None => {}
                }
            }
        }
        run.drafts.clear();
    }

    fn list_services(&mut self, id: &str, server: &Server, batch: &mut Batch) {
        let verb = Verb::find("services").expect("it is in the table");
        let command = Command { verb, id: Some(id), values: [None; MAX_ARGS] };
        match operations::run(Call { server, caller: &mut self.caller, command: &command, batch }) {
            Ok(outcome) => self.ongoing.settle(&self.client, Some(id), outcome, server, batch),
            Err(refusal) => server.refuse(&self.client, Some(id), &refusal, batch),
        }
        batch.ran_command();
    }
}
