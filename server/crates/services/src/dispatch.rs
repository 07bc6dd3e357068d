//! Routes service requests to providers and sends replies to callers.

use super::pending::{Pending, PendingReplies, ReplyTo};
use super::pool::WorkerPool;
use super::remote::{RemoteRequest, RemoteServer};
use super::service::Service;
use super::{Authorizer, MAX_DEPARTED, POOL_KEY};
use crate::builtin::{BUILTINS, Builtin, CancellationFlag, Cost, Task};
use hubbub_broker::fair_queue::Flow;
use hubbub_broker::{Broker, Client, Remote, TurnContext};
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
        (self.authorizer)(client, permission, &pending.service, turn.now.wall)
    }

    /// Routes an unanswered request to another provider, or fails it if the caller is no longer
    /// authorized.
    pub(super) fn redeliver(
        &mut self,
        pending: Box<Pending>,
        broker: &Broker,
        turn: &mut TurnContext,
    ) {
        if let ReplyTo::Client(caller, _) = &pending.reply_to
            && let Err(error) = self.reauthorize(caller, Permission::Write, &pending, turn)
        {
            return self.fail(pending, &error, broker, turn);
        }
        self.route(pending, broker, turn);
    }

    /// Returns the error for a request to a service that does not exist.
    pub(super) fn unknown_service_error(&self, name: &str) -> ProtocolError {
        if self.departed.iter().any(|departed| **departed == *name) {
            let message = format!("all providers of {name} have disconnected");
            return ProtocolError::new(Code::NoResponders, message);
        }
        let message = format!("no such service: {name}; list them with the services command");
        ProtocolError::new(Code::NoSuchService, message)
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
        if let Some(service) = self.services.get(name)
            && !service.is_offered()
            && find_builtin(name).is_none()
        {
            self.services.remove(name);
            self.departed.push_back(name.into());
            if self.departed.len() > MAX_DEPARTED {
                self.departed.pop_front();
            }
        }
    }

    /// Sends a request to a provider that has not received it yet, preferring local clients to peers.
    /// If none remains, a built-in service falls back to the worker pool and any other request fails.
    pub(super) fn route(
        &mut self,
        mut pending: Box<Pending>,
        broker: &Broker,
        turn: &mut TurnContext,
    ) {
        let builtin = find_builtin(&pending.service);
        // A peer's request is never forwarded again, which prevents routing loops. Nor does it fall
        // back to the pool: it fails instead, and the peer then runs it in its own pool.
        let is_local = matches!(pending.reply_to, ReplyTo::Client(..));

        if builtin.is_none_or(|builtin| builtin.replaceable)
            && let Some(service) = self.services.get_mut(&pending.service)
        {
            if let Some(provider) = service.next_provider(&pending.tried) {
                pending.tried.push(provider.client.key);
                let (id, pending) = self.pending.insert(pending);
                let id = format!("{id:x}");
                let name = provider.alias.as_ref().unwrap_or(&pending.service);
                let request =
                    Outgoing::Request(&id, name, pending.from.as_str(), pending.payload.get());
                broker.send(&provider.client, &request, 1, turn);
                return;
            }
            if is_local && let Some(server) = service.nearest_peer(&pending.tried) {
                pending.tried.push(server.key());
                let (id, pending) = self.pending.insert(pending);
                return push_request(server, id, pending, turn);
            }
        }

        if is_local && let Some(builtin) = builtin {
            return self.submit_to_pool(builtin, pending, broker, turn);
        }
        let name = &pending.service;
        let message = format!("all providers of {name} disconnected without responding");
        let error = ProtocolError::new(Code::NoResponders, message);
        self.fail(pending, &error, broker, turn);
    }

    /// Submits a request for a built-in service to the worker pool.
    fn submit_to_pool(
        &mut self,
        builtin: &'static Builtin,
        mut pending: Box<Pending>,
        broker: &Broker,
        turn: &mut TurnContext,
    ) {
        pending.tried.push(POOL_KEY);
        let payload = pending.payload.clone();
        let limits = broker.limits.clone();
        let work = move |cancelled: &CancellationFlag| {
            (builtin.handler)(&Task {
                payload: payload.get(),
                limits: &limits,
                cancellation: cancelled,
            })
        };
        let task = Task::new(pending.payload.get(), &broker.limits);
        let flow = Flow {
            caller: pending.fairness_key,
            is_long: (builtin.cost)(&task) == Cost::Long,
        };
        let (id, pending) = self.pending.insert(pending);
        match self.pool.submit(flow, id, work) {
            Ok(ticket) => pending.ticket = Some(ticket),
            Err(error) => {
                if let Some(pending) = self.pending.take(id, POOL_KEY) {
                    self.fail(pending, &error, broker, turn);
                }
            }
        }
    }

    /// Updates the service's statistics for a finished request.
    pub(super) fn record_completion(&mut self, pending: &Pending, is_ok: bool, turn: &TurnContext) {
        if let Some(service) = self.services.get_mut(&pending.service) {
            let elapsed = turn.now.instant.saturating_duration_since(pending.started);
            service.record_completion(elapsed, is_ok);
        }
    }

    pub(super) fn fail(
        &mut self,
        pending: Box<Pending>,
        error: &ProtocolError,
        broker: &Broker,
        turn: &mut TurnContext,
    ) {
        self.record_completion(&pending, /* is_ok */ false, turn);
        reply(pending, Err(error), broker, turn);
    }
}

/// Sends `result` to the caller.
#[allow(clippy::boxed_local)] // unboxing would copy it
pub(super) fn reply(
    pending: Box<Pending>,
    result: Result<Payload<'_>, &ProtocolError>,
    broker: &Broker,
    turn: &mut TurnContext,
) {
    let (client, command_id) = match &pending.reply_to {
        ReplyTo::Client(client, command_id) => (client, command_id.as_deref()),
        ReplyTo::Server(server, id) => return push_reply(server, *id, result, turn),
    };

    // Cache only results that a retry must not change: successes, and errors that the service itself
    // returned, which have the code `Internal`.
    let is_final = result.map_or_else(|error| error.code == Code::Internal, |_| true);
    if is_final && let Some(key) = &pending.idempotency_key {
        let mut text = Vec::new();
        let response = result.map(|payload| json::push_payload(payload, &mut text));
        let response = response.map(|()| String::from_utf8_lossy(&text));
        let response = response.as_deref().map_err(|error| *error);
        broker
            .dedup
            .lock()
            .record_response(key, response, turn.now.instant);
    }

    let outgoing = match result {
        Ok(payload) => Outgoing::Response(command_id, &pending.service, payload),
        Err(error) => Outgoing::Error(command_id, error),
    };
    broker.send(client, &outgoing, 0, turn);
    client
        .pending_bytes
        .fetch_sub(pending.charged_bytes, Ordering::Release);
    broker.counters.deferred_replies.add(1);
    client.waker.wake();
}

fn push_request(
    server: &Arc<dyn RemoteServer>,
    id: u64,
    pending: &Pending,
    turn: &mut TurnContext,
) {
    let request = RemoteRequest {
        id,
        service: &pending.service,
        from: pending.from.as_str(),
        payload: pending.payload.get(),
        timeout: pending.deadline.saturating_duration_since(turn.now.instant),
    };
    let remote: Arc<dyn Remote> = server.clone();
    turn.write_to_peer(&remote, |out| server.push_request(&request, out));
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
