//! Services: built-in ones ([`hubbub_builtin`]), which the server runs at once or in its [`pool`], and those that
//! clients offer, whose requests and replies are forwarded. One table ([`pending`]) has every reply that is sent
//! later, including answers from other servers.

mod dispatch;
pub mod fair_queue;
mod pending;
pub mod pool;
mod remote;
mod service;

pub use pending::{Answers, Finished, ReplyTo};
pub use remote::{
    message_bytes, unreadable, Archive, Asked, LookUp, NewQuestion, Offer, Page, RemoteRequest, RemoteServer,
    RetentionWindow, ASK_SERVER, DATABASE, DISK_DEADLINE,
};

use dispatch::{builtin, builtins, reply, Dispatch};
use event_listener::Event;
use hubbub_builtin::{Builtin, Effort, Task};
use hubbub_hub::check_size;
use hubbub_hub::{memory, Batch, Client, Hub, Observer, NANOSECONDS_A_UNIT};
use hubbub_shared::access::Right;
use hubbub_shared::encoding::{Out, Payload};
use hubbub_shared::limits::{MAX_SERVICES_PER_CLIENT, MAX_SHORT_TEXT};
use hubbub_shared::names::{channel_str, is_hubs_own};
use hubbub_shared::refusal::{Code, Refusal};
use hubbub_shared::reply::{ClientInfo, ServiceInfo};
use parking_lot::{Mutex, MutexGuard};
use pending::{Pending, PendingReplies, Request, What};
use pool::{Outcome, Pool};
use service::Service;
use std::collections::{HashMap, VecDeque};
use std::ops::Bound;
use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::{Arc, OnceLock};
use std::time::{Duration, Instant};

/// Bytes that a pending request counts in addition to its payload. A guess at its share of the tables.
const REQUEST_WEIGHT: u64 = 768;

/// How long a request with a key goes on without its client, which may come back and ask again. A guess: clients reconnect
/// within seconds.
const MAY_COME_AGAIN: Duration = Duration::from_secs(30);

/// The work of ending a pending reply or passing it on, in the batch's unit. A guess at two microseconds.
const PENDING: usize = 512;

/// Memory that a service takes. A guess, with a long description.
const SERVICE_BYTES: usize = 4 << 10;

/// How many names of services are remembered after their last provider has gone. A guess. They allow a clearer
/// refusal.
const MAX_DEPARTED: usize = 1_000;

/// The pool's key, among the keys of clients and servers.
const POOL: u64 = u64::MAX;
/// The same for the disk.
const ARCHIVE: u64 = u64::MAX - 1;

/// A request from a client.
pub struct NewRequest<'a> {
    /// The service.
    pub service: &'a str,
    /// The payload.
    pub payload: Payload<'a>,
    /// The timeout.
    pub within: Duration,
    /// The id of its command.
    pub re: Option<&'a str>,
    /// Whose turn the request counts for in the pool, if not the client's: some protocols open a connection per
    /// request.
    pub turn: Option<u64>,
    /// Its key, if it may come again.
    pub once: Option<&'a str>,
}

/// Checks a client's right to the named service at a time, in milliseconds since 1970: `Write` to use it, `Read` to offer it.
pub type Authorizer = Box<dyn Fn(&Client, Right, &str, i64) -> Result<(), Refusal> + Send>;

/// All services of one server.
pub struct Services {
    dispatch: Mutex<Dispatch>,
    /// Notified when a pending reply has an earlier deadline than all others.
    pub alarm: Event,
    /// Notified while the server drains, after each batch in which a pending reply was completed.
    pub settled: Event,
    /// How many replies had been sent at the last batch of a drain.
    replies: AtomicU64,
    /// Runs slow requests to built-in services.
    pub pool: Arc<Pool>,
    /// The disk, if the server has a database.
    pub archive: OnceLock<Arc<dyn Archive>>,
}

impl Default for Services {
    /// Only the built-in services.
    fn default() -> Self {
        let pool = Arc::<Pool>::default();
        let dispatch = Dispatch {
            services: builtins().map(|own| (own.name.into(), Service::new(own.about))).collect(),
            changed: None,
            pending: PendingReplies::default(),
            pool: pool.clone(),
            requests: 0,
            orphaned: Vec::new(),
            departed: VecDeque::new(),
            offered: HashMap::new(),
            authorizer: None,
        };
        Services {
            dispatch: Mutex::new(dispatch),
            alarm: Event::new(),
            settled: Event::new(),
            replies: AtomicU64::new(0),
            pool,
            archive: OnceLock::new(),
        }
    }
}

impl Services {
    /// Registers a client as a provider of a service. Its requests name the service by `alias`, if it has one.
    pub fn offer(
        &self,
        client: &Arc<Client>,
        name: &str,
        about: &str,
        alias: Option<&str>,
    ) -> Result<(), Refusal> {
        let name = check_name(name)?;
        if builtin(name).is_some_and(|own| !own.replaceable) {
            let message = format!("{name} is a service of the hub; choose another name");
            return Err(Refusal::new(Code::NotAllowed, message));
        }
        if about.len() > MAX_SHORT_TEXT {
            let message = format!("a description may have at most {MAX_SHORT_TEXT} bytes");
            return Err(Refusal::new(Code::TooLarge, message));
        }
        let name: Arc<str> = name.into();
        let lease = client.lease_memory(SERVICE_BYTES)?;
        let mut dispatch = self.dispatch.lock();
        // If the client leaves right after this check, its removal waits for this lock, and finds the new service.
        if client.is_gone() {
            return Ok(());
        }
        let offered = dispatch.offered.entry(client.key).or_default();
        if !offered.contains(&name) {
            if !memory::may_hold(offered.len() * SERVICE_BYTES) {
                return Err(memory::refusal());
            }
            if offered.len() >= MAX_SERVICES_PER_CLIENT {
                let message = format!("a client may offer at most {MAX_SERVICES_PER_CLIENT} services");
                return Err(Refusal::new(Code::TooMany, message));
            }
            offered.push(name.clone());
        }
        let service = dispatch.services.entry(name.clone()).or_insert_with(|| Service::new(""));
        if !about.is_empty() {
            service.about = about.to_owned();
        }
        if !service.providers.iter().any(|p| p.key == client.key) {
            service.providers.push(client.clone());
            service.leases.insert(client.key, lease);
        }
        service.aliases.extend(alias.map(|alias| (client.key, alias.into())));
        dispatch.note(&name);
        Ok(())
    }

    /// Removes a client as a provider of a service. It may still answer the requests that it has.
    pub fn withdraw(&self, client: &Client, name: &str) -> Result<(), Refusal> {
        let name = check_name(name)?;
        let mut dispatch = self.dispatch.lock();
        let offered = dispatch.offered.get_mut(&client.key);
        let at = offered.as_ref().and_then(|offered| offered.iter().position(|n| **n == *name));
        let (Some(offered), Some(at)) = (offered, at) else {
            return Err(Refusal::new(Code::NoSuchService, format!("you do not offer {name}")));
        };
        offered.swap_remove(at);
        if offered.is_empty() {
            dispatch.offered.remove(&client.key);
        }
        dispatch.remove_provider(name, client.key);
        Ok(())
    }

    /// Whether there is such a service, on any server.
    pub fn has(&self, name: &str) -> bool {
        self.dispatch.lock().services.contains_key(name)
    }

    /// Returns the description of a service, if clients on any server offer it.
    pub fn offered_as(&self, name: &str) -> Option<String> {
        let dispatch = self.dispatch.lock();
        dispatch
            .services
            .get(name)
            .filter(|service| service.is_offered())
            .map(|service| service.about.clone())
    }

    /// The services that a client offers.
    pub fn offered_by(&self, client: &Client) -> Vec<Arc<str>> {
        self.dispatch.lock().offered.get(&client.key).cloned().unwrap_or_default()
    }

    /// Whether a client waits for a reply or owes one.
    pub fn is_busy(&self, client: &Client) -> bool {
        client.is_waiting() || self.dispatch.lock().pending.is_awaited(client.key)
    }

    /// Refuses all pending requests of clients here.
    pub fn give_up(&self, why: &Refusal, hub: &Hub, batch: &mut Batch) {
        let mut dispatch = self.dispatch.lock();
        for pending in dispatch.pending.take_of_clients() {
            dispatch.fail(pending, why, hub, batch);
        }
    }

    /// Sends a request to a service. The reply goes to the caller's connection.
    pub fn request(
        &self,
        hub: &Hub,
        caller: &Arc<Client>,
        request: &NewRequest<'_>,
        batch: &mut Batch,
    ) -> Result<(), Refusal> {
        let NewRequest { payload, within, re, turn, .. } = *request;
        check_size(payload, None, &hub.limits)?;
        let name = check_name(request.service)?;
        if let Some(key) = request.once {
            let deadline = batch.now.instant + within;
            let mut dispatch = self.dispatch.lock();
            self.wake_before(deadline, &dispatch);
            if dispatch.pending.readdress(key, caller, re, deadline) {
                return Ok(());
            }
            drop(dispatch);
            if let Some(answer) = hub.once.lock().answer(key, batch.now.instant) {
                hub.tell(caller, &Out::Answered(re, name, Payload::Json(&answer?)), 0, batch);
                return Ok(());
            }
        }
        if hub.is_draining() {
            return Err(hub.stops());
        }
        let own = builtin(name);
        if let Some(own) = own.filter(|own| !own.replaceable || !self.is_offered(own.name)) {
            let task = Task::new(payload, &hub.limits);
            if (own.effort)(&task) == Effort::Inline {
                let answer = self.answer_at_once(own, &task, batch)?;
                hub.tell(caller, &Out::Answered(re, name, Payload::Json(&answer)), 0, batch);
                return Ok(());
            }
        }
        let weight = REQUEST_WEIGHT + payload.len() as u64;
        // The pending requests of a caller may take as much memory as its outbox.
        let pending = caller.pending_bytes.load(Ordering::Relaxed) + weight;
        if !memory::may_hold(pending as usize) {
            return Err(memory::refusal());
        }
        if pending > hub.limits.max_queue as u64 {
            let message = "too many of your requests are pending; wait for some of the replies";
            return Err(Refusal::new(Code::TooMany, message));
        }
        let (lease, tenant) = (caller.lease_memory(weight as usize)?, caller.tenant());
        let from = caller.name();
        let mut dispatch = self.dispatch.lock();
        if !caller.outbox.is_open() {
            return Ok(()); // it is being closed, and nothing would remove the request
        }
        let Some((service, _)) = dispatch.services.get_key_value(name) else {
            let (code, message) = if dispatch.departed.iter().any(|gone| **gone == *name) {
                (Code::NoResponders, format!("all providers of {name} are gone"))
            } else {
                (Code::NoSuchService, format!("there is no service {name}; the command services lists all"))
            };
            return Err(Refusal::new(code, message));
        };
        let pending = Box::new(Pending {
            reply_to: ReplyTo::Client(caller.clone(), re.map(Into::into)),
            started: batch.now.instant,
            deadline: batch.now.instant + within,
            what: What::Request(Request {
                from,
                service: service.clone(),
                payload: payload.to_buf().into(),
                weight,
                _lease: lease,
                turn: if tenant.is_limited() { tenant.id } else { turn.unwrap_or(caller.key) },
                tried: Vec::new(),
                once: request.once.map(Box::from),
                ticket: None,
            }),
        });
        caller.pending_bytes.fetch_add(weight, Ordering::Relaxed);
        self.give(&mut dispatch, pending, hub, batch);
        Ok(())
    }

    /// Sets the check that is repeated before a request is redelivered, and before a provider's reply is accepted.
    pub fn set_authorizer(&self, authorizer: Authorizer) {
        self.dispatch.lock().authorizer = Some(authorizer);
    }

    /// Runs a built-in service right here, and counts the request.
    fn answer_at_once(&self, own: &Builtin, task: &Task<'_>, batch: &mut Batch) -> Result<String, Refusal> {
        let started = Instant::now();
        let answer = pool::guarded(|| (own.answer)(task));
        let took = started.elapsed();
        batch.worked(took.as_nanos() as usize / NANOSECONDS_A_UNIT);
        let mut dispatch = self.dispatch.lock();
        dispatch.requests += 1;
        if let Some(service) = dispatch.services.get_mut(own.name) {
            service.requests += 1;
            service.finished(took, answer.is_ok());
        }
        answer
    }

    /// Whether clients offer a service, on any server.
    fn is_offered(&self, name: &str) -> bool {
        self.dispatch.lock().services.get(name).is_some_and(Service::is_offered)
    }

    /// Handles the pool's result for a request. The caller may be gone by now.
    pub fn worked(&self, outcome: &Outcome, hub: &Hub, batch: &mut Batch) {
        let result = outcome.answer.as_ref().map(|answer| Payload::Json(answer));
        let mut dispatch = self.dispatch.lock();
        if let Some(pending) = dispatch.pending.take(outcome.request, POOL) {
            Self::complete(dispatch, pending, result, hub, batch);
        }
    }

    /// Counts a finished request, and replies to its caller.
    ///
    /// A reply may be long, so the lock is released first, unless the request has an idempotency key: a retry must find it
    /// either pending or answered.
    fn complete(
        mut dispatch: MutexGuard<'_, Dispatch>,
        pending: Box<Pending>,
        result: Result<Payload<'_>, &Refusal>,
        hub: &Hub,
        batch: &mut Batch,
    ) {
        dispatch.ended(&pending, result.is_ok(), batch);
        let _guard = pending.has_key().then_some(dispatch);
        reply(pending, result, hub, batch);
    }

    /// Counts a new request, and gives it to a provider.
    fn give(&self, dispatch: &mut Dispatch, pending: Box<Pending>, hub: &Hub, batch: &mut Batch) {
        let What::Request(request) = &pending.what else { return };
        dispatch.requests += 1;
        if let Some(service) = dispatch.services.get_mut(&request.service) {
            service.requests += 1;
        }
        self.wake_before(pending.deadline, dispatch);
        dispatch.pass_on(pending, hub, batch);
    }

    /// Wakes the task that waits for deadlines if this one is earlier than all others.
    fn wake_before(&self, deadline: Instant, dispatch: &Dispatch) {
        if dispatch.pending.next_deadline().is_none_or(|next| deadline < next) {
            self.alarm.notify(1);
        }
    }

    /// Handles a provider's reply: a payload, or an error message of its own.
    pub fn respond(
        &self,
        provider: &Client,
        request_id: &str,
        answer: Result<Payload<'_>, &str>,
        hub: &Hub,
        batch: &mut Batch,
    ) -> Result<(), Refusal> {
        check_size(answer.unwrap_or_else(Payload::Text), None, &hub.limits)?;
        let id = u64::from_str_radix(request_id, 16).ok();
        let mut dispatch = self.dispatch.lock();
        let Some(pending) = id.and_then(|id| dispatch.pending.take(id, provider.key)) else {
            let message = "you have no such request; it may have timed out or been given to another provider";
            return Err(Refusal::bad_argument(message));
        };
        if let Err(refusal) = dispatch.reauthorize(provider, Right::Read, &pending, batch) {
            dispatch.redeliver(pending, hub, batch);
            return Err(refusal);
        }

        let result = answer.map_err(|text| match &pending.what {
            What::Request(Request { service, .. }) => {
                Refusal::new(Code::Internal, format!("{service}: {text}"))
            }
            What::Question(_) => Refusal::new(Code::Internal, text.to_owned()),
        });
        Self::complete(dispatch, pending, result.as_ref().copied(), hub, batch);
        Ok(())
    }

    /// When to call [`Services::expire`] next.
    pub fn next_deadline(&self) -> Option<Instant> {
        let dispatch = self.dispatch.lock();
        dispatch.orphaned.last().map(|(_, since)| *since).or_else(|| dispatch.pending.next_deadline())
    }

    /// Ends pending replies whose deadline has passed, and goes on without those who have gone, until the batch is long.
    /// What is left is due at once.
    pub fn expire(&self, hub: &Hub, batch: &mut Batch) {
        let next = |batch: &mut Batch| {
            if batch.is_long() {
                return None;
            }
            let mut dispatch = self.dispatch.lock();
            let pending = dispatch.pending.take_expired(batch.now.instant)?;
            dispatch.ended(&pending, false, batch);
            // The answers so far will be merged.
            let answers = match &pending.what {
                What::Question(question) => question.answers.iter().flatten().map(String::len).sum(),
                What::Request(_) => 0,
            };
            batch.worked(PENDING + answers);
            let waits =
                matches!(&pending.what, What::Request(Request { ticket: Some(t), .. }) if t.is_waiting());
            Some((pending, waits))
        };
        // All of them first: a reply ends its work, and a worker then takes the next.
        let expired: Vec<(Box<Pending>, bool)> = std::iter::from_fn(|| next(batch)).collect();
        for (mut pending, waits) in expired {
            let ms = pending.deadline.saturating_duration_since(pending.started).as_millis();
            match &mut pending.what {
                What::Request(Request { service, .. }) => {
                    let refusal = if waits {
                        let message =
                            format!("{service} did not start within {ms} ms, because the server is busy");
                        Refusal::new(Code::TooMany, message)
                    } else {
                        Refusal::new(Code::Timeout, format!("{service} did not answer within {ms} ms"))
                    };
                    reply(pending, Err(&refusal), hub, batch);
                }
                What::Question(question) => {
                    for (key, name) in question.waiting.drain(..) {
                        if key == ARCHIVE {
                            question.answers.push(Err(unreadable()));
                        } else {
                            question.missing.push(name.to_string());
                        }
                    }
                    reply(pending, Ok(Payload::Json("null")), hub, batch);
                }
            }
        }
        self.pass_on_orphans(hub, batch);
    }

    /// Goes on without the clients and servers that have gone: gives their requests to others, until the batch is long.
    fn pass_on_orphans(&self, hub: &Hub, batch: &mut Batch) {
        while !batch.is_long() {
            let mut dispatch = self.dispatch.lock();
            let Some((gone, _)) = dispatch.orphaned.last().copied() else { return };
            let Some(id) = dispatch.pending.first_owed_by(gone) else {
                dispatch.orphaned.pop();
                continue;
            };
            batch.worked(PENDING);
            if let Some(What::Question(question)) = dispatch.pending.get(id, gone).map(|one| &mut one.what) {
                let name = question.waiting.iter().find(|(waiting, _)| *waiting == gone);
                question.missing.extend(name.map(|(_, name)| name.to_string()));
                let ended = dispatch.pending.settle(id, gone);
                drop(dispatch);
                ended.into_iter().for_each(|pending| reply(pending, Ok(Payload::Json("null")), hub, batch));
            } else if let Some(pending) = dispatch.pending.take(id, gone) {
                dispatch.redeliver(pending, hub, batch);
            }
        }
        self.alarm.notify(1);
    }

    /// A client or server that must answer something has gone.
    fn orphan(&self, key: u64, hub: &Hub, batch: &mut Batch) {
        self.dispatch.lock().orphaned.push((key, batch.now.instant));
        self.pass_on_orphans(hub, batch);
    }

    /// The next services in alphabetical order, with their rows of `services`. Those that only other servers offer
    /// have none.
    pub fn after(&self, name: &str, most: usize) -> Vec<(Arc<str>, Option<ServiceInfo>)> {
        let dispatch = self.dispatch.lock();
        let row = |name: &Arc<str>, service: &Service| ServiceInfo {
            name: name.to_string(),
            about: service.about.clone(),
            providers: service.providers.len() as u64 + u64::from(is_hubs_to_answer(name, service)),
            requests: service.requests,
            errors: service.errors,
            p50_us: service.times.value_at_quantile(0.5),
            p99_us: service.times.value_at_quantile(0.99),
        };
        let is_here =
            |name: &str, service: &Service| !service.providers.is_empty() || builtin(name).is_some();
        let next = dispatch.services.range::<str, _>((Bound::Excluded(name), Bound::Unbounded)).take(most);
        next.map(|(name, service)| (name.clone(), is_here(name, service).then(|| row(name, service))))
            .collect()
    }

    /// How many services there are, how many requests are pending, and how many there have been.
    pub fn counts(&self) -> (u64, u64, u64) {
        let dispatch = self.dispatch.lock();
        (dispatch.services.len() as u64, dispatch.pending.requests as u64, dispatch.requests)
    }
}

impl Observer for Services {
    /// Removes its services, gives its requests to other providers, and drops the requests that it made, unless they may
    /// come again.
    fn client_closed(&self, hub: &Hub, client: &Arc<Client>, _: &ClientInfo, batch: &mut Batch) {
        let mut dispatch = self.dispatch.lock();
        for name in dispatch.offered.remove(&client.key).unwrap_or_default() {
            dispatch.remove_provider(&name, client.key);
        }
        let until = batch.now.instant + MAY_COME_AGAIN;
        drop(dispatch.pending.take_of_client(client.key, until));
        if dispatch.pending.next_deadline() == Some(until) {
            self.alarm.notify(1);
        }
        let is_awaited = dispatch.pending.is_awaited(client.key);
        drop(dispatch);
        if is_awaited {
            self.orphan(client.key, hub, batch);
        }
    }

    /// A draining server waits for pending replies.
    fn batch_ends(&self, hub: &Hub, _: &mut Batch) {
        if hub.is_draining() {
            let replies = hub.counters.replies.get();
            if self.replies.swap(replies, Ordering::Relaxed) != replies {
                self.settled.notify(usize::MAX);
            }
        }
    }
}

/// Whether the server itself handles requests to a service now.
fn is_hubs_to_answer(name: &str, service: &Service) -> bool {
    builtin(name).is_some_and(|own| !own.replaceable || !service.is_offered())
}

fn check_name(name: &str) -> Result<&str, Refusal> {
    let name = channel_str(name).map_err(|refusal| {
        Refusal::new(refusal.code, format!("{}; service names follow the same rules", refusal.message))
    })?;
    if is_hubs_own(name) {
        return Err(Refusal::new(Code::NotAllowed, "names that start with $ belong to the hub"));
    }
    Ok(name)
}

#[cfg(test)]
mod tests;
