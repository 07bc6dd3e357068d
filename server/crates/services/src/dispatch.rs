//! Routes service requests to providers and sends replies to callers.

use super::fair_queue::Flow;
use super::pending::{
    GatheredResponses, Pending, PendingKind, PendingReplies, ReplyTo, RoutedRequest,
};
use super::pool::WorkerPool;
use super::remote::{RemoteRequest, RemoteServer};
use super::service::{Provider, Service};
use super::{Authorizer, MAX_DEPARTED, POOL_KEY};
use hubbub_builtin::{BUILTINS, Builtin, CancellationFlag, Cost, Task};
use hubbub_hub::{Client, Hub, Remote, TurnContext};
use hubbub_shared::encoding::{Outgoing, Payload, json};
use hubbub_shared::protocol::access::Permission;
use hubbub_shared::protocol::error::{Code, ProtocolError};
use std::collections::{BTreeMap, BTreeSet, HashMap, VecDeque};
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Instant;

/// The built-in services. Test builds add services that panic or never finish.
const BUILTIN_TABLES: &[&[Builtin]] = &[
    BUILTINS,
    #[cfg(test)]
    super::tests::BUILTINS,
];

pub(super) fn builtins() -> impl Iterator<Item = &'static Builtin> {
    BUILTIN_TABLES.iter().copied().flatten()
}

pub(super) fn find_builtin(name: &str) -> Option<&'static Builtin> {
    builtins().find(|builtin| builtin.name == name)
}

/// The state of all services and pending replies, guarded by one lock.
pub(super) struct ServiceDispatcher {
    pub services: BTreeMap<Arc<str>, Service>,
    /// Services whose local providers changed since peers were last updated. `None` while there are
    /// no peers.
    pub changed: Option<BTreeSet<Arc<str>>>,
    pub pending: PendingReplies,
    pub pool: Arc<WorkerPool>,
    /// The total number of requests since startup.
    pub requests: u64,
    /// Providers that disconnected while requests were still assigned to them. Each entry holds the
    /// key of the client or peer, and the time at which it disconnected.
    pub lost_responders: Vec<(u64, Instant)>,
    /// Services that recently lost their last provider, oldest first. A name may occur repeatedly.
    pub departed: VecDeque<Arc<str>>,
    /// The services offered by each client, by client key.
    pub offered: HashMap<u64, Vec<Arc<str>>>,
    pub authorizer: Authorizer,
}

impl ServiceDispatcher {
    /// Checks that `client` still has `permission` on the service of a pending request.
    pub(super) fn reauthorize(
        &self,
        client: &Client,
        permission: Permission,
        pending: &Pending,
        turn: &TurnContext,
    ) -> Result<(), ProtocolError> {
        match &pending.kind {
            PendingKind::Request(request) => {
                (self.authorizer)(client, permission, &request.service, turn.now.unix_ms)
            }
            _ => Ok(()),
        }
    }

    /// Routes an unanswered request to another provider, or fails it if the caller is no longer
    /// authorized.
    pub(super) fn redeliver(&mut self, pending: Box<Pending>, hub: &Hub, turn: &mut TurnContext) {
        if let ReplyTo::Client(caller, _) = &pending.reply_to
            && let Err(error) = self.reauthorize(caller, Permission::Write, &pending, turn)
        {
            return self.fail(pending, &error, hub, turn);
        }
        self.route(pending, hub, turn);
    }

    /// Records that a service's local providers changed.
    pub(super) fn mark_changed(&mut self, name: &Arc<str>) {
        if let Some(changed) = &mut self.changed {
            changed.insert(name.clone());
        }
    }

    pub(super) fn remove_provider(&mut self, name: &Arc<str>, key: u64) {
        let Some(service) = self.services.get_mut(name) else {
            return;
        };
        service.providers.swap_remove(&key);
        if let Some(builtin) = find_builtin(name)
            && service.providers.is_empty()
        {
            service.description = builtin.description.to_owned();
        }
        self.mark_changed(name);
        self.remove_if_unused(name);
    }

    pub(super) fn remove_if_unused(&mut self, name: &str) {
        if self
            .services
            .get(name)
            .is_some_and(|service| !service.is_offered())
            && find_builtin(name).is_none()
        {
            self.services.remove(name);
            self.departed.push_back(name.into());
            if self.departed.len() > MAX_DEPARTED {
                self.departed.pop_front();
            }
        }
    }

    /// Sends a request to a provider that has not received it yet. If none remains, a built-in
    /// service falls back to the worker pool and any other request fails.
    pub(super) fn route(&mut self, mut pending: Box<Pending>, hub: &Hub, turn: &mut TurnContext) {
        let PendingKind::Request(request) = &mut pending.kind else {
            return;
        };
        let builtin = find_builtin(&request.service);
        let may_forward = matches!(pending.reply_to, ReplyTo::Client(..));
        let allows_providers = builtin.is_none_or(|builtin| builtin.replaceable);
        let provider = match self.services.get_mut(&request.service) {
            Some(service) if allows_providers => service.next_provider(&request.tried, may_forward),
            _ => None,
        };
        let Some(provider) = provider else {
            return match builtin {
                // Only requests from local clients fall back to the pool. A request forwarded by a
                // peer fails instead, and that peer then runs it in its own pool.
                Some(builtin) if may_forward => self.submit_to_pool(builtin, pending, hub, turn),
                _ => {
                    let message = format!(
                        "all providers of {} disconnected without responding",
                        request.service
                    );
                    self.fail(
                        pending,
                        &ProtocolError::new(Code::NoResponders, message),
                        hub,
                        turn,
                    )
                }
            };
        };
        request.tried.push(provider.key());
        let (id, pending) = self.pending.insert(pending);
        let (deadline, PendingKind::Request(request)) = (pending.deadline, &pending.kind) else {
            return;
        };
        match provider {
            Provider::Client(client, alias) => {
                let id = format!("{id:x}");
                let service = alias.as_ref().unwrap_or(&request.service);
                let request =
                    Outgoing::Request(&id, service, request.from.as_str(), request.payload.get());
                hub.send(&client, &request, 1, turn);
            }
            Provider::Server(server) => {
                let request = RemoteRequest {
                    id,
                    service: &request.service,
                    from: request.from.as_str(),
                    payload: request.payload.get(),
                    timeout: deadline.saturating_duration_since(turn.now.instant),
                };
                let remote: Arc<dyn Remote> = server.clone();
                turn.write_to_peer(&remote, |out| server.push_request(&request, out));
            }
        }
    }

    /// Submits a request for a built-in service to the worker pool.
    fn submit_to_pool(
        &mut self,
        builtin: &'static Builtin,
        mut pending: Box<Pending>,
        hub: &Hub,
        turn: &mut TurnContext,
    ) {
        let PendingKind::Request(request) = &mut pending.kind else {
            return;
        };
        request.tried.push(POOL_KEY);
        let payload = request.payload.clone();
        let limits = hub.limits.clone();
        let work = move |cancelled: &CancellationFlag| {
            (builtin.handler)(&Task {
                payload: payload.get(),
                limits: &limits,
                cancellation: cancelled,
            })
        };
        let task = Task::new(request.payload.get(), &hub.limits);
        let flow = Flow {
            caller: request.fairness_key,
            is_long: (builtin.cost)(&task) == Cost::Long,
        };
        let (id, pending) = self.pending.insert(pending);
        match (self.pool.submit(flow, id, work), &mut pending.kind) {
            (Ok(ticket), PendingKind::Request(request)) => request.ticket = Some(ticket),
            (Ok(_), _) => {}
            (Err(error), _) => {
                if let Some(pending) = self.pending.take(id, POOL_KEY) {
                    self.fail(pending, &error, hub, turn);
                }
            }
        }
    }

    /// Updates the service's statistics for a finished request.
    pub(super) fn record_completion(&mut self, pending: &Pending, is_ok: bool, turn: &TurnContext) {
        let PendingKind::Request(request) = &pending.kind else {
            return;
        };
        if let Some(service) = self.services.get_mut(&request.service) {
            service.record_completion(
                turn.now.instant.saturating_duration_since(pending.started),
                is_ok,
            );
        }
    }

    pub(super) fn fail(
        &mut self,
        pending: Box<Pending>,
        error: &ProtocolError,
        hub: &Hub,
        turn: &mut TurnContext,
    ) {
        self.record_completion(&pending, /* is_ok */ false, turn);
        reply(pending, Err(error), hub, turn);
    }
}

/// Sends `result` to the caller.
///
/// For a scatter-gather query, the payload of an `Ok` result is ignored. The reply is built from
/// the responses received so far.
#[allow(clippy::boxed_local)] // unboxing would copy it
pub(super) fn reply(
    pending: Box<Pending>,
    result: Result<Payload<'_>, &ProtocolError>,
    hub: &Hub,
    turn: &mut TurnContext,
) {
    let Pending { reply_to, kind, .. } = *pending;
    match kind {
        PendingKind::Request(RoutedRequest {
            service,
            charged_bytes,
            idempotency_key,
            ..
        }) => match &reply_to {
            ReplyTo::Client(client, command_id) => {
                // Cache only results that a retry must not change: successes, and errors that the
                // service itself returned, which have the code `Internal`.
                let is_final = result
                    .as_ref()
                    .map_or_else(|error| error.code == Code::Internal, |_| true);
                if is_final && let Some(key) = idempotency_key {
                    let mut text = Vec::new();
                    let response = result.map(|payload| json::push_payload(payload, &mut text));
                    let response = response.map(|()| String::from_utf8_lossy(&text));
                    hub.dedup.lock().record_response(
                        &key,
                        response.as_deref().map_err(|error| *error),
                        turn.now.instant,
                    );
                }
                let outgoing = match result {
                    Ok(payload) => Outgoing::Response(command_id.as_deref(), &service, payload),
                    Err(error) => Outgoing::Error(command_id.as_deref(), error),
                };
                hub.send(client, &outgoing, 0, turn);
                client
                    .pending_bytes
                    .fetch_sub(charged_bytes, Ordering::Release);
            }
            ReplyTo::Server(server, id) => push_reply(server, *id, result, turn),
            ReplyTo::Nobody => {}
        },
        PendingKind::ScatterGather(gather) => {
            let outcome = result.map_err(Clone::clone).and_then(|_| {
                let responses = gather.responses;
                let mut missing = gather.missing;
                missing.sort();
                (gather.on_complete)(GatheredResponses {
                    hub,
                    responses,
                    missing,
                    turn: &mut *turn,
                })
            });
            match (&reply_to, outcome) {
                (ReplyTo::Client(client, command_id), Ok(Some(reply))) => {
                    hub.send(
                        client,
                        &Outgoing::Ok(command_id.as_deref(), &reply),
                        0,
                        turn,
                    );
                }
                (ReplyTo::Client(client, command_id), Err(error)) => {
                    hub.send_error(client, command_id.as_deref(), &error, turn);
                }
                _ => {}
            }
        }
    }
    if let ReplyTo::Client(client, _) = &reply_to {
        hub.counters.deferred_replies.add(1);
        client.waker.wake();
    }
}

pub(super) fn push_reply(
    server: &Arc<dyn RemoteServer>,
    id: u64,
    result: Result<Payload<'_>, &ProtocolError>,
    turn: &mut TurnContext,
) {
    let remote: Arc<dyn Remote> = server.clone();
    turn.write_to_peer(&remote, |out| server.push_reply(id, result, out));
}
