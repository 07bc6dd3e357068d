//! The state that all services share, under one lock: providers, pending replies, and the choice of a provider for
//! each request. Used only by [`super`].

use super::fair_queue::Turn;
use super::pending::{Answers, Finished, Pending, PendingReplies, ReplyTo, Request, What};
use super::pool::Pool;
use super::remote::{RemoteRequest, RemoteServer};
use super::service::{Provider, Service};
use super::{Authorizer, MAX_DEPARTED, POOL};
use hubbub_builtin::{Builtin, Cancelled, Effort, Task, BUILTINS};
use hubbub_hub::{Batch, Client, Hub, Remote};
use hubbub_shared::access::Right;
use hubbub_shared::encoding::{json, Out, Payload};
use hubbub_shared::refusal::{Code, Refusal};
use std::collections::{BTreeMap, BTreeSet, HashMap, VecDeque};
use std::sync::atomic::Ordering;
use std::sync::Arc;
use std::time::Instant;

/// The built-in services. Tests add some that fail or never end.
const TABLES: &[&[Builtin]] = &[
    BUILTINS,
    #[cfg(test)]
    super::tests::BUILTINS,
];

pub(super) fn builtins() -> impl Iterator<Item = &'static Builtin> {
    TABLES.iter().copied().flatten()
}

pub(super) fn builtin(name: &str) -> Option<&'static Builtin> {
    builtins().find(|builtin| builtin.name == name)
}

/// All services and pending replies.
pub(super) struct Dispatch {
    pub services: BTreeMap<Arc<str>, Service>,
    /// Services whose providers here changed since other servers were last told; `None` while there are no other
    /// servers.
    pub changed: Option<BTreeSet<Arc<str>>>,
    pub pending: PendingReplies,
    pub pool: Arc<Pool>,
    pub requests: u64,
    /// Providers that have gone and still have requests, with when that was.
    pub orphaned: Vec<(u64, Instant)>,
    /// Services whose last provider has gone, the latest last.
    pub departed: VecDeque<Arc<str>>,
    /// The services that each client offers, by the client's key.
    pub offered: HashMap<u64, Vec<Arc<str>>>,
    pub authorizer: Option<Authorizer>,
}

impl Dispatch {
    /// Checks that a client still has a right to the service of a pending request.
    pub fn reauthorize(
        &self,
        client: &Client,
        right: Right,
        pending: &Pending,
        batch: &Batch,
    ) -> Result<(), Refusal> {
        match (&self.authorizer, &pending.what) {
            (Some(authorize), What::Request(request)) => {
                authorize(client, right, &request.service, batch.now.unix_ms)
            }
            _ => Ok(()),
        }
    }

    /// Like [`Dispatch::pass_on`] for a request that a provider has left unanswered. Fails it if its caller has lost the right.
    pub fn redeliver(&mut self, pending: Box<Pending>, hub: &Hub, batch: &mut Batch) {
        if let ReplyTo::Client(caller, _) = &pending.reply_to {
            if let Err(refusal) = self.reauthorize(caller, Right::Write, &pending, batch) {
                return self.fail(pending, &refusal, hub, batch);
            }
        }
        self.pass_on(pending, hub, batch);
    }

    /// Records that the providers of a service here have changed.
    pub fn note(&mut self, name: &Arc<str>) {
        if let Some(changed) = &mut self.changed {
            changed.insert(name.clone());
        }
    }

    pub fn remove_provider(&mut self, name: &str, key: u64) {
        let Some(service) = self.services.get_mut(name) else { return };
        service.providers.retain(|p| p.key != key);
        service.aliases.remove(&key);
        service.leases.remove(&key);
        if let Some(builtin) = builtin(name).filter(|_| service.providers.is_empty()) {
            service.about = builtin.about.to_owned();
        }
        self.note(&name.into());
        self.remove_if_unused(name);
    }

    pub fn remove_if_unused(&mut self, name: &str) {
        if self.services.get(name).is_some_and(|service| !service.is_offered()) && builtin(name).is_none() {
            self.services.remove(name);
            self.departed.retain(|gone| **gone != *name);
            self.departed.push_back(name.into());
            if self.departed.len() > MAX_DEPARTED {
                self.departed.pop_front();
            }
        }
    }

    /// Gives a request to a provider that has not had it yet. If there is none, the pool handles it if the service
    /// is built in; otherwise the request fails.
    pub fn pass_on(&mut self, mut pending: Box<Pending>, hub: &Hub, batch: &mut Batch) {
        let What::Request(request) = &mut pending.what else { return };
        let builtin = builtin(&request.service);
        let may_leave = matches!(pending.reply_to, ReplyTo::Client(..));
        let is_offered = builtin.is_none_or(|builtin| builtin.replaceable);
        let next = self.services.get_mut(&request.service).filter(|_| is_offered);
        let Some(provider) = next.and_then(|service| service.next(&request.tried, may_leave)) else {
            return match builtin {
                // Other servers handle requests to their built-in services themselves.
                Some(builtin) if may_leave => self.work_on(builtin, pending, hub, batch),
                _ => {
                    let message = format!("all providers of {} are gone without an answer", request.service);
                    self.fail(pending, &Refusal::new(Code::NoResponders, message), hub, batch)
                }
            };
        };
        request.tried.push(provider.key());
        let (id, pending) = self.pending.add(pending);
        let (deadline, What::Request(request)) = (pending.deadline, &pending.what) else { return };
        match provider {
            Provider::Client(client, alias) => {
                let (id, service) = (format!("{id:x}"), alias.as_ref().unwrap_or(&request.service));
                let request = Out::Request(&id, service, request.from.as_str(), request.payload.get());
                hub.tell(&client, &request, 1, batch);
            }
            Provider::Server(server) => {
                let request = RemoteRequest {
                    id,
                    service: &request.service,
                    from: request.from.as_str(),
                    payload: request.payload.get(),
                    within: deadline.saturating_duration_since(batch.now.instant),
                };
                let remote: Arc<dyn Remote> = server.clone();
                batch.write_to(&remote, |out| server.push_request(&request, out));
            }
        }
    }

    /// Has the pool handle a request to a built-in service.
    fn work_on(
        &mut self,
        builtin: &'static Builtin,
        mut pending: Box<Pending>,
        hub: &Hub,
        batch: &mut Batch,
    ) {
        let What::Request(request) = &mut pending.what else { return };
        request.tried.push(POOL);
        let (payload, limits) = (request.payload.clone(), hub.limits.clone());
        let work = move |cancelled: &Cancelled| {
            (builtin.answer)(&Task { payload: payload.get(), limits: &limits, cancelled })
        };
        let task = Task::new(request.payload.get(), &hub.limits);
        let turn = Turn { caller: request.turn, is_long: (builtin.effort)(&task) == Effort::Long };
        let (id, pending) = self.pending.add(pending);
        match (self.pool.submit(turn, id, work), &mut pending.what) {
            (Ok(ticket), What::Request(request)) => request.ticket = Some(ticket),
            (Ok(_), _) => {}
            (Err(refusal), _) => {
                if let Some(pending) = self.pending.take(id, POOL) {
                    self.fail(pending, &refusal, hub, batch);
                }
            }
        }
    }

    /// Counts a finished request.
    pub fn ended(&mut self, pending: &Pending, is_ok: bool, batch: &Batch) {
        let What::Request(request) = &pending.what else { return };
        if let Some(service) = self.services.get_mut(&request.service) {
            service.finished(batch.now.instant.saturating_duration_since(pending.started), is_ok);
        }
    }

    pub fn fail(&mut self, pending: Box<Pending>, refusal: &Refusal, hub: &Hub, batch: &mut Batch) {
        self.ended(&pending, false, batch);
        reply(pending, Err(refusal), hub, batch);
    }
}

/// Sends the result to the caller. A question to several servers is answered from the answers
/// received so far, unless it is refused.
#[allow(clippy::boxed_local)] // unboxing would copy it
pub(super) fn reply(
    pending: Box<Pending>,
    result: Result<Payload<'_>, &Refusal>,
    hub: &Hub,
    batch: &mut Batch,
) {
    let Pending { reply_to, what, .. } = *pending;
    match what {
        What::Request(Request { service, weight, once, .. }) => match &reply_to {
            ReplyTo::Client(client, re) => {
                // What was refused may be tried again, unless the service itself did that.
                let is_final =
                    result.as_ref().map_or_else(|refusal| refusal.code == Code::Internal, |_| true);
                if let Some(key) = once.filter(|_| is_final) {
                    let mut text = Vec::new();
                    let answer = result.map(|payload| json::push_payload(payload, &mut text));
                    let answer = answer.map(|()| String::from_utf8_lossy(&text));
                    hub.once.lock().answered(
                        &key,
                        answer.as_deref().map_err(|refusal| *refusal),
                        batch.now.instant,
                    );
                }
                match result {
                    Ok(payload) => {
                        hub.tell(client, &Out::Answered(re.as_deref(), &service, payload), 0, batch)
                    }
                    Err(refusal) => hub.tell(client, &Out::Error(re.as_deref(), refusal), 0, batch),
                };
                client.pending_bytes.fetch_sub(weight, Ordering::Release);
            }
            ReplyTo::Server(server, id) => push_reply(server, *id, result, batch),
        },
        What::Question(question) => {
            let finished = result.map_err(Clone::clone).and_then(|_| {
                let (answers, mut missing) = (question.answers, question.missing);
                missing.sort();
                (question.finish)(Answers { hub, answers, missing, batch: &mut *batch })
            });
            match (&reply_to, finished) {
                (ReplyTo::Client(client, re), Ok(Finished::Reply(reply))) => {
                    hub.tell(client, &Out::Ok(re.as_deref(), &reply), 0, batch);
                }
                (ReplyTo::Client(client, re), Err(refusal)) => {
                    hub.refuse(client, re.as_deref(), &refusal, batch);
                }
                _ => {}
            }
        }
    }
    if let ReplyTo::Client(client, _) = &reply_to {
        hub.counters.replies.add(1);
        client.task.wake();
    }
}

fn push_reply(
    server: &Arc<dyn RemoteServer>,
    id: u64,
    result: Result<Payload<'_>, &Refusal>,
    batch: &mut Batch,
) {
    let remote: Arc<dyn Remote> = server.clone();
    batch.write_to(&remote, |out| server.push_reply(id, result, out));
}
