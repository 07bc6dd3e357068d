//! Request-reply services.
//!
//! Built-in services ([`builtin`]) run inline or in the worker [`pool`]. Requests for other
//! services are forwarded to the clients that provide them. The [`pending`] table tracks the
//! requests that await a response.

pub mod builtin;
mod dispatch;
mod pending;
pub mod pool;
mod remote;
mod service;

pub use remote::{Offer, RemoteRequest, RemoteServer};

use builtin::{Builtin, Cost, Task};
use dispatch::{ServiceDispatcher, builtins, find_builtin, reply};
use event_listener::Event;
use hubbub_broker::quota::memory;
use hubbub_broker::{Broker, Client, NANOS_PER_WORK_UNIT, Observer, TurnContext, check_size};
use hubbub_shared::encoding::{Outgoing, Payload};
use hubbub_shared::names::{is_system_channel, validate_channel_name};
use hubbub_shared::protocol::access::Permission;
use hubbub_shared::protocol::error::{Code, ProtocolError};
use hubbub_shared::protocol::limits::{MAX_SERVICES_PER_CLIENT, MAX_SHORT_TEXT_BYTES};
use hubbub_shared::protocol::reply::{ClientInfo, ServiceInfo};
use hubbub_shared::{Timestamp, clock};
use parking_lot::{Mutex, MutexGuard};
use pending::{Pending, PendingReplies, ReplyTo};
use pool::{JobHandle, ServiceResult, WorkerPool};
use service::{LocalProvider, Service};
use std::collections::{HashMap, VecDeque};
use std::ops::Bound;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::{Duration, Instant};

/// Estimated bookkeeping overhead of a pending request, in bytes, charged in addition to its
/// payload.
const REQUEST_OVERHEAD: u64 = 768;

/// How long a request with an idempotency key outlives its caller's connection, so that the caller
/// can reconnect and retry.
const RETRY_WINDOW: Duration = Duration::from_secs(30);

/// The cost of completing or reassigning one pending reply, which takes roughly 2 µs. It is charged
/// to the work budget of the current turn.
const PENDING_REPLY_COST: usize = 512;
/// The cost of removing a provider from one service, which takes up to 1 µs.
const WITHDRAW_COST: usize = 256;

/// The memory charged for each offered service, in bytes. The estimate assumes a long description.
const SERVICE_BYTES: usize = 4 << 10;

/// The maximum number of removed services whose names are retained, so that requests for them fail
/// with `no-responders` rather than `no-such-service`.
const MAX_DEPARTED: usize = 1_000;

/// Pending replies identify their responder by a client or peer key. This reserved key stands for
/// the worker pool.
const POOL_KEY: u64 = u64::MAX;

const UNKNOWN_REQUEST: &str =
    "unknown request ID; the request may have timed out or been reassigned";

/// A client's request to a service.
pub struct NewRequest<'a> {
    pub service: &'a str,
    pub payload: Payload<'a>,
    pub timeout: Duration,
    /// The command ID to echo in the reply.
    pub command_id: Option<&'a str>,
    /// Identifies the caller for fair queuing in the worker pool. Defaults to the client's key.
    /// Protocols that open a connection per request set it, so that all of a caller's requests
    /// count together.
    pub fairness_key: Option<u64>,
    /// Identifies retries of this request.
    pub idempotency_key: Option<&'a str>,
}

/// Checks a client's permission on the named service. The last argument is the current time.
/// Calling a service requires `Write`, and providing it requires `Read`.
pub type Authorizer =
    Box<dyn Fn(&Client, Permission, &str, Timestamp) -> Result<(), ProtocolError> + Send>;

/// The service registry and request router of one server.
pub struct Services {
    dispatcher: Mutex<ServiceDispatcher>,
    /// Notified when a new deadline is earlier than all others.
    pub deadline_changed: Event,
    /// While the server is draining, notified after each turn that completed a pending reply.
    pub reply_sent: Event,
    /// The broker's reply counter at the end of the previous turn. Updated only while the server is
    /// draining.
    last_reply_count: AtomicU64,
    /// Runs slow requests to built-in services.
    pub pool: Arc<WorkerPool>,
}

impl Services {
    /// Creates a registry with only the built-in services, which run on up to `workers` threads.
    ///
    /// `authorizer` runs before a request is redelivered to another provider, and before a
    /// provider's response is accepted.
    pub fn new(workers: usize, authorizer: Authorizer) -> Self {
        let pool = Arc::new(WorkerPool::new(pool::ThreadPriority::Low, workers));
        let dispatcher = ServiceDispatcher {
            services: builtins()
                .map(|builtin| (builtin.name.into(), Service::new(builtin.description)))
                .collect(),
            changed: None,
            pending: PendingReplies::default(),
            pool: pool.clone(),
            requests: 0,
            lost_responders: Vec::new(),
            departed: VecDeque::new(),
            offered: HashMap::new(),
            authorizer,
        };
        Services {
            dispatcher: Mutex::new(dispatcher),
            deadline_changed: Event::new(),
            reply_sent: Event::new(),
            last_reply_count: AtomicU64::new(0),
            pool,
        }
    }

    /// Registers a client as a provider of a service. If `alias` is set, the requests that this
    /// client receives carry the alias in place of the service name.
    pub fn offer(
        &self,
        client: &Arc<Client>,
        name: &str,
        description: &str,
        alias: Option<&str>,
    ) -> Result<(), ProtocolError> {
        let name = validate_name(name)?;
        if find_builtin(name).is_some_and(|builtin| !builtin.replaceable) {
            let message = format!("{name} is a built-in service; choose another name");
            return Err(ProtocolError::new(Code::NotAllowed, message));
        }
        if description.len() > MAX_SHORT_TEXT_BYTES {
            let message =
                format!("description too long: the limit is {MAX_SHORT_TEXT_BYTES} bytes");
            return Err(ProtocolError::new(Code::TooLarge, message));
        }

        let name: Arc<str> = name.into();
        let memory_charge = client.reserve_memory(SERVICE_BYTES)?;
        let mut dispatcher = self.dispatcher.lock();
        // If the client closes right after this check, `client_closed` waits for the lock and then
        // removes the new service.
        if client.is_closed() {
            return Ok(());
        }

        let offered = dispatcher.offered.entry(client.key).or_default();
        if !offered.contains(&name) {
            if !memory::may_hold(offered.len() * SERVICE_BYTES) {
                return Err(memory::exhausted_error());
            }
            if offered.len() >= MAX_SERVICES_PER_CLIENT {
                let message =
                    format!("a client may offer at most {MAX_SERVICES_PER_CLIENT} services");
                return Err(ProtocolError::new(Code::TooMany, message));
            }
            offered.push(name.clone());
        }

        let service = dispatcher
            .services
            .entry(name.clone())
            .or_insert_with(|| Service::new(""));
        if !description.is_empty() {
            service.description = description.to_owned();
        }
        let provider = service
            .providers
            .entry(client.key)
            .or_insert_with(|| LocalProvider {
                client: client.clone(),
                alias: None,
                _memory_charge: memory_charge,
            });
        if let Some(alias) = alias {
            provider.alias = Some(alias.into());
        }
        dispatcher.mark_changed(&name);
        Ok(())
    }

    /// Unregisters a client as a provider of a service. The client may still respond to requests
    /// that are already assigned to it.
    pub fn withdraw(&self, client: &Client, name: &str) -> Result<(), ProtocolError> {
        let name = validate_name(name)?;
        let mut dispatcher = self.dispatcher.lock();
        if let Some(offered) = dispatcher.offered.get_mut(&client.key)
            && let Some(index) = offered.iter().position(|other| **other == *name)
        {
            let name = offered.swap_remove(index);
            if offered.is_empty() {
                dispatcher.offered.remove(&client.key);
            }
            dispatcher.remove_provider(&name, client.key);
            return Ok(());
        }
        let message = format!("you do not offer {name}");
        Err(ProtocolError::new(Code::NoSuchService, message))
    }

    /// Returns `true` if the service exists on any server.
    pub fn contains(&self, name: &str) -> bool {
        self.dispatcher.lock().services.contains_key(name)
    }

    /// Returns the description of a service, if clients on any server offer it.
    pub fn description(&self, name: &str) -> Option<String> {
        let dispatcher = self.dispatcher.lock();
        let service = dispatcher.services.get(name)?;
        service.is_offered().then(|| service.description.clone())
    }

    /// Returns the services that a client offers.
    pub fn offered_by(&self, client: &Client) -> Vec<Arc<str>> {
        self.dispatcher
            .lock()
            .offered
            .get(&client.key)
            .cloned()
            .unwrap_or_default()
    }

    /// Returns `true` if a client has yet to respond to a request that was assigned to it.
    pub fn has_assigned(&self, client: &Client) -> bool {
        self.dispatcher.lock().pending.has_assigned(client.key)
    }

    /// Fails all pending requests of local clients with `error`.
    pub fn fail_all(&self, error: &ProtocolError, broker: &Broker, turn: &mut TurnContext) {
        let mut dispatcher = self.dispatcher.lock();
        for pending in dispatcher.pending.take_local() {
            dispatcher.fail(pending, error, broker, turn);
        }
    }

    /// Sends a request to a service. The reply goes to the caller's connection.
    pub fn request(
        &self,
        broker: &Broker,
        caller: &Arc<Client>,
        request: &NewRequest<'_>,
        turn: &mut TurnContext,
    ) -> Result<(), ProtocolError> {
        let payload = request.payload;
        let command_id = request.command_id;
        let deadline = turn.now.instant + request.timeout;
        check_size(payload, None, &broker.limits)?;
        let name = validate_name(request.service)?;

        if let Some(key) = request.idempotency_key {
            let mut dispatcher = self.dispatcher.lock();
            self.notify_if_earliest(deadline, &dispatcher);
            let pending = &mut dispatcher.pending;
            if pending.reattach(key, caller, command_id, deadline) {
                return Ok(());
            }
            drop(dispatcher);
            if let Some(response) = broker.dedup.lock().response(key, turn.now.instant) {
                let response = response?;
                let output = Outgoing::Response(command_id, name, Payload::Json(&response));
                broker.send(caller, &output, 0, turn);
                return Ok(());
            }
        }

        if broker.is_draining() {
            return Err(broker.draining_error());
        }
        if let Some(builtin) = find_builtin(name)
            && (!builtin.replaceable || !self.is_offered(name))
        {
            let task = Task::new(payload, &broker.limits);
            if (builtin.cost)(&task) == Cost::Inline {
                let response = self.run_inline(builtin, &task, turn)?;
                let output = Outgoing::Response(command_id, name, Payload::Json(&response));
                broker.send(caller, &output, 0, turn);
                return Ok(());
            }
        }

        let charged_bytes = REQUEST_OVERHEAD + payload.len() as u64;
        // Limit the total size of a caller's pending requests to the size limit of its outbox.
        let pending_bytes = caller.pending_bytes.load(Ordering::Relaxed) + charged_bytes;
        if !memory::may_hold(pending_bytes as usize) {
            return Err(memory::exhausted_error());
        }
        if pending_bytes > broker.limits.max_queue as u64 {
            let message = "too many pending requests; wait for some replies";
            return Err(ProtocolError::new(Code::TooMany, message));
        }

        let memory_charge = caller.reserve_memory(charged_bytes as usize)?;
        let tenant = caller.tenant();
        let from = caller.name();
        let mut dispatcher = self.dispatcher.lock();
        if !caller.may_run_commands() {
            return Ok(()); // the caller is closing, so the request would never be cleaned up
        }
        let Some((service, _)) = dispatcher.services.get_key_value(name) else {
            return Err(dispatcher.unknown_service_error(name));
        };

        let pending = Box::new(Pending {
            reply_to: ReplyTo::Client(caller.clone(), command_id.map(Into::into)),
            started: turn.now.instant,
            deadline,
            from,
            service: service.clone(),
            payload: payload.to_buf().into(),
            charged_bytes,
            _memory_charge: memory_charge,
            fairness_key: if tenant.is_limited() {
                tenant.id
            } else {
                request.fairness_key.unwrap_or(caller.key)
            },
            tried: Vec::new(),
            idempotency_key: request.idempotency_key.map(Box::from),
            ticket: None,
        });
        caller
            .pending_bytes
            .fetch_add(charged_bytes, Ordering::Relaxed);
        self.start_request(&mut dispatcher, pending, broker, turn);
        Ok(())
    }

    /// Runs a built-in service on the current thread and updates its statistics.
    fn run_inline(
        &self,
        builtin: &Builtin,
        task: &Task<'_>,
        turn: &mut TurnContext,
    ) -> Result<String, ProtocolError> {
        let started = clock::now();
        let response = pool::catch_panic(|| (builtin.handler)(task));
        let elapsed = clock::since(started);
        turn.consume_budget(elapsed.as_nanos() as usize / NANOS_PER_WORK_UNIT);
        let mut dispatcher = self.dispatcher.lock();
        dispatcher.requests += 1;
        if let Some(service) = dispatcher.services.get_mut(builtin.name) {
            service.requests += 1;
            service.record_completion(elapsed, response.is_ok());
        }
        response
    }

    /// Returns `true` if a client on any server offers the service.
    fn is_offered(&self, name: &str) -> bool {
        self.dispatcher
            .lock()
            .services
            .get(name)
            .is_some_and(Service::is_offered)
    }

    /// Completes a request with a result from the worker pool, unless it is no longer pending.
    pub fn on_pool_outcome(
        &self,
        outcome: &ServiceResult,
        broker: &Broker,
        turn: &mut TurnContext,
    ) {
        let result = outcome.response.as_deref().map(Payload::Json);
        let mut dispatcher = self.dispatcher.lock();
        if let Some(pending) = dispatcher.pending.take(outcome.request_id, POOL_KEY) {
            Self::complete(dispatcher, pending, result, broker, turn);
        }
    }

    /// Records a finished request and replies to its caller.
    ///
    /// The reply may be large, so the lock is normally released first. For a request with an
    /// idempotency key, the lock is held until the response is cached. A retry thus always finds
    /// either the pending request or its response.
    fn complete(
        mut dispatcher: MutexGuard<'_, ServiceDispatcher>,
        pending: Box<Pending>,
        result: Result<Payload<'_>, &ProtocolError>,
        broker: &Broker,
        turn: &mut TurnContext,
    ) {
        dispatcher.record_completion(&pending, result.is_ok(), turn);
        let _guard = pending.idempotency_key.is_some().then_some(dispatcher);
        reply(pending, result, broker, turn);
    }

    /// Counts a new request and routes it to a provider.
    fn start_request(
        &self,
        dispatcher: &mut ServiceDispatcher,
        pending: Box<Pending>,
        broker: &Broker,
        turn: &mut TurnContext,
    ) {
        dispatcher.requests += 1;
        if let Some(service) = dispatcher.services.get_mut(&pending.service) {
            service.requests += 1;
        }
        self.notify_if_earliest(pending.deadline, dispatcher);
        dispatcher.route(pending, broker, turn);
    }

    /// Wakes the expiry task if `deadline` is earlier than all pending deadlines.
    fn notify_if_earliest(&self, deadline: Instant, dispatcher: &ServiceDispatcher) {
        let next = dispatcher.pending.next_deadline();
        if next.is_none_or(|next| deadline < next) {
            self.deadline_changed.notify(1);
        }
    }

    /// Handles a provider's response, which is either a payload or an error message.
    pub fn respond(
        &self,
        provider: &Client,
        request_id: &str,
        response: Result<Payload<'_>, &str>,
        broker: &Broker,
        turn: &mut TurnContext,
    ) -> Result<(), ProtocolError> {
        check_size(response.unwrap_or_else(Payload::Text), None, &broker.limits)?;
        let id = u64::from_str_radix(request_id, 16).ok();
        let mut dispatcher = self.dispatcher.lock();
        let Some(pending) = id.and_then(|id| dispatcher.pending.take(id, provider.key)) else {
            return Err(ProtocolError::bad_argument(UNKNOWN_REQUEST));
        };
        if let Err(error) = dispatcher.reauthorize(provider, Permission::Read, &pending, turn) {
            dispatcher.redeliver(pending, broker, turn);
            return Err(error);
        }

        let service = &pending.service;
        let result = response
            .map_err(|text| ProtocolError::new(Code::Internal, format!("{service}: {text}")));
        Self::complete(dispatcher, pending, result.as_ref().copied(), broker, turn);
        Ok(())
    }

    /// Finds the caller of a request that is assigned to `provider`. Returns the name of the caller's
    /// server, or `None` for this one, and the ID of the request there.
    pub fn locate_caller(
        &self,
        provider: &Client,
        request_id: &str,
    ) -> Option<(Option<Arc<str>>, u64)> {
        let id = u64::from_str_radix(request_id, 16).ok()?;
        let dispatcher = self.dispatcher.lock();
        Some(match &dispatcher.pending.get(id, provider.key)?.reply_to {
            ReplyTo::Client(..) => (None, id),
            ReplyTo::Server(server, id) => (Some(server.name().clone()), *id),
        })
    }

    /// Returns `true` if a client of this server still waits for the request `id`, which its
    /// provider has not started. Otherwise, forgets the request.
    pub fn retain_if_wanted(&self, id: u64) -> bool {
        self.dispatcher.lock().pending.retain_if_wanted(id)
    }

    /// Passes a request that `provider` has not started to another provider. Fails with
    /// `bad-argument` if the request is not assigned to it.
    pub fn release(
        &self,
        provider: &Client,
        request_id: &str,
        broker: &Broker,
        turn: &mut TurnContext,
    ) -> Result<(), ProtocolError> {
        let id = u64::from_str_radix(request_id, 16).ok();
        let mut dispatcher = self.dispatcher.lock();
        let pending = id.and_then(|id| dispatcher.pending.take(id, provider.key));
        let pending = pending.ok_or_else(|| ProtocolError::bad_argument(UNKNOWN_REQUEST))?;
        dispatcher.redeliver(pending, broker, turn);
        Ok(())
    }

    /// Returns when to call [`Services::expire`] next.
    pub fn next_deadline(&self) -> Option<Instant> {
        let dispatcher = self.dispatcher.lock();
        dispatcher
            .lost_responders
            .last()
            .map(|(_, since)| *since)
            .or_else(|| dispatcher.pending.next_deadline())
    }

    /// Times out overdue replies and reassigns the requests of disconnected providers, until the
    /// turn's budget is exhausted. If work remains, [`Services::next_deadline`] returns a time in
    /// the past.
    pub fn expire(&self, broker: &Broker, turn: &mut TurnContext) {
        // Remove the expired requests before replying to any of them. A reply cancels the request's
        // job, and the freed worker could otherwise start a job that has also expired.
        let mut expired = Vec::new();
        while !turn.should_yield() {
            let mut dispatcher = self.dispatcher.lock();
            let Some(pending) = dispatcher.pending.take_expired(turn.now.instant) else {
                break;
            };
            dispatcher.record_completion(&pending, /* is_ok */ false, turn);
            turn.consume_budget(PENDING_REPLY_COST);
            expired.push((timeout_error(&pending), pending));
        }

        for (error, pending) in expired {
            reply(pending, Err(&error), broker, turn);
        }
        self.reassign_orphans(broker, turn);
    }

    /// Reassigns the requests that disconnected clients and peers were handling, until the turn's
    /// budget is exhausted.
    fn reassign_orphans(&self, broker: &Broker, turn: &mut TurnContext) {
        while !turn.should_yield() {
            let mut dispatcher = self.dispatcher.lock();
            let Some((key, _)) = dispatcher.lost_responders.last().copied() else {
                return;
            };
            let Some(id) = dispatcher.pending.first_assigned_to(key) else {
                dispatcher.lost_responders.pop();
                continue;
            };
            turn.consume_budget(PENDING_REPLY_COST);
            if let Some(pending) = dispatcher.pending.take(id, key) {
                dispatcher.redeliver(pending, broker, turn);
            }
        }
        self.deadline_changed.notify(1);
    }

    /// Handles the disconnection of a client or peer that still has requests assigned.
    fn on_responder_lost(&self, key: u64, broker: &Broker, turn: &mut TurnContext) {
        self.dispatcher
            .lock()
            .lost_responders
            .push((key, turn.now.instant));
        self.reassign_orphans(broker, turn);
    }

    /// Returns up to `limit` services whose names sort after `name`, in alphabetical order. The
    /// details are `None` for services offered only on other servers.
    pub fn list_after(&self, name: &str, limit: usize) -> Vec<(Arc<str>, Option<ServiceInfo>)> {
        let dispatcher = self.dispatcher.lock();
        let range = (Bound::Excluded(name), Bound::Unbounded);
        let next = dispatcher.services.range::<str, _>(range).take(limit);
        next.map(|(name, service)| (name.clone(), service.info(name)))
            .collect()
    }

    /// Returns the number of services, the number of pending requests, and the total number of
    /// requests since startup.
    pub fn counts(&self) -> (u64, u64, u64) {
        let dispatcher = self.dispatcher.lock();
        (
            dispatcher.services.len() as u64,
            dispatcher.pending.len() as u64,
            dispatcher.requests,
        )
    }
}

impl Observer for Services {
    /// Unregisters the client's services and reassigns the requests that it was handling. The
    /// client's own requests are dropped, except those with an idempotency key, which it may retry.
    fn client_closed(
        &self,
        broker: &Broker,
        client: &Arc<Client>,
        _: &ClientInfo,
        turn: &mut TurnContext,
    ) {
        let mut dispatcher = self.dispatcher.lock();
        for name in dispatcher.offered.remove(&client.key).unwrap_or_default() {
            dispatcher.remove_provider(&name, client.key);
            turn.consume_budget(WITHDRAW_COST);
        }
        let until = turn.now.instant + RETRY_WINDOW;
        dispatcher.pending.detach_client(client.key, until);
        if dispatcher.pending.next_deadline() == Some(until) {
            self.deadline_changed.notify(1);
        }
        let has_assigned = dispatcher.pending.has_assigned(client.key);
        drop(dispatcher);
        if has_assigned {
            self.on_responder_lost(client.key, broker, turn);
        }
    }

    /// Wakes a draining server that is waiting for pending replies.
    fn turn_ended(&self, broker: &Broker, _: &mut TurnContext) {
        if broker.is_draining() {
            let replies = broker.counters.deferred_replies.get();
            if self.last_reply_count.swap(replies, Ordering::Relaxed) != replies {
                self.reply_sent.notify(usize::MAX);
            }
        }
    }
}

/// Returns the error for a request whose deadline has passed.
fn timeout_error(pending: &Pending) -> ProtocolError {
    let service = &pending.service;
    let ms = (pending.deadline - pending.started).as_millis();
    if pending.ticket.as_ref().is_some_and(JobHandle::is_waiting) {
        let message = format!("{service} did not start within {ms} ms, because the server is busy");
        return ProtocolError::new(Code::TooMany, message);
    }
    let message = format!("{service} did not respond within {ms} ms");
    ProtocolError::new(Code::Timeout, message)
}

fn validate_name(name: &str) -> Result<&str, ProtocolError> {
    let name = validate_channel_name(name).map_err(|error| {
        let message = format!("{}; service names follow the same rules", error.message);
        ProtocolError::new(error.code, message)
    })?;
    if is_system_channel(name) {
        let message = "names starting with $ are reserved for the hub";
        return Err(ProtocolError::new(Code::NotAllowed, message));
    }
    Ok(name)
}

#[cfg(test)]
mod tests;
