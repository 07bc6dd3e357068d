//! One connected client as the hub sees it: its name, its subscriptions, its outbox.

use crate::batch::TurnContext;
use crate::format::Format;
use crate::outbox::Outbox;
use crate::pipe::Pipe;
use crate::principal::Principal;
use crate::quota::{Admission, Lease, Quota, RateLimiter, Resource, Tenant};
use crate::stream::Stream;
use crate::time::{seconds, Now, Timestamp};
use crossbeam_utils::atomic::AtomicCell;
use futures::task::AtomicWaker;
use hubbub_shared::encoding::{MessageRef, Outgoing};
use hubbub_shared::names::{ClientName, Pattern};
use hubbub_shared::refusal::{Code, ProtocolError};
use hubbub_shared::reply::ClientInfo;
use parking_lot::Mutex;
use std::collections::HashSet;
use std::net::{IpAddr, Ipv4Addr, SocketAddr};
use std::ops::Range;
use std::sync::atomic::{AtomicBool, AtomicU32, AtomicU64, Ordering};
use std::sync::{Arc, OnceLock};
use std::time::Duration;
use uuid::Uuid;

/// How many clients a client can be shown the welcome of. Beyond it, welcomes are no longer shown. A guess that
/// bounds the memory of a client that messages everybody.
const MAX_WELCOMED: usize = 1_000;

/// One connected client.
pub struct Client {
    /// The connection's uuid, as the wire shows it.
    pub id: Uuid,
    /// A small number with the same purpose: the key in tables of subscribers.
    pub key: u64,
    /// Its address.
    pub addr: SocketAddr,
    /// When it connected.
    pub connected: Now,
    /// What waits to be sent to it.
    pub outbox: Outbox,
    /// Messages that it published or sent.
    pub messages_in: AtomicU64,
    /// Bytes held by its requests that wait for a reply.
    pub pending_bytes: AtomicU64,
    /// The number of its [`PendingCommand`](crate::PendingCommand) guards.
    pub(crate) pending: AtomicU32,
    /// Whether a command that sends much waits until the client has read what is queued.
    pub awaits_drain: AtomicBool,
    /// Wakes the connection's task when the hub closes the connection, or when a reply arrives that the task waits
    /// for.
    pub waker: AtomicWaker,
    /// Its quota and connection leases. No other lock of the client is taken inside this one.
    pub admission: Mutex<Admission>,
    /// Set while it is anonymous and its address has too many connections. It may then only log in.
    pub is_over_quota: AtomicBool,
    stream: Option<Box<dyn Stream>>,
    pipe: OnceLock<Arc<Pipe>>,
    /// The format until the client's protocol is known.
    initial_format: &'static Format,
    format: OnceLock<&'static Format>,
    /// The format while an HTTP connection is a stream of messages.
    stream_format: AtomicCell<Option<&'static Format>>,
    /// Whether it wants the ids of messages.
    wants_ids: AtomicBool,
    /// Whether direct messages are for the person's other connections only.
    direct_disabled: AtomicBool,
    /// Whether its principal may receive direct messages.
    direct_allowed: AtomicBool,
    state: Mutex<State>,
}

struct State {
    name: ClientName,
    login: Option<Arc<Login>>,
    is_closed: bool,
    /// Sorted by number.
    subscriptions: Vec<Subscription>,
    /// State that few clients need.
    extra: Option<Box<ExtraState>>,
}

impl State {
    /// Returns the index of the subscription that `new` replaces. For one with a handler, this is a binary search.
    fn find(&self, new: &Subscription) -> Option<usize> {
        let range =
            if new.handler.is_some() { self.range_with_number(new.number) } else { 0..self.subscriptions.len() };
        range.into_iter().find(|index| self.subscriptions[*index].replaces(new))
    }

    /// Returns the indexes of the subscriptions with a number.
    fn range_with_number(&self, number: u64) -> Range<usize> {
        let subscriptions = &self.subscriptions;
        subscriptions.partition_point(|existing| existing.number < number)..subscriptions.partition_point(|existing| existing.number <= number)
    }

    fn insert(&mut self, new: Subscription) {
        /// There are many clients, and most have fewer subscriptions. Their lists have no spare capacity.
        const EXACT_GROWTH_LIMIT: usize = 64;
        if self.subscriptions.len() < EXACT_GROWTH_LIMIT {
            self.subscriptions.reserve_exact(1);
        }
        self.subscriptions.insert(self.range_with_number(new.number).end, new);
    }
}

#[derive(Default)]
struct ExtraState {
    welcome: Option<String>,
    agent: Option<String>,
    /// The address for which a proxy has made the connection.
    forwarded_ip: Option<IpAddr>,
    welcomed_by: HashSet<u64>,
    /// Clients of other servers that have been shown its welcome.
    greeted: HashSet<Box<str>>,
    /// What its protocol sends at the end of a connection in place of the reason.
    close_frame: Option<Box<[u8]>>,
    trailer: Option<Trailer>,
}

/// Appends the last bytes of a connection, given the error code if the hub closes it with one.
type Trailer = Box<dyn FnOnce(Option<Code>, &mut Vec<u8>) + Send>;

/// Whose connection it is.
#[derive(Debug)]
pub struct Login {
    /// Differs from that of every other login.
    pub number: u32,
    /// The identity that the connection acts under.
    pub principal: Principal,
}

/// Whose connection it is. Connections of the same owner may use one name.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord)]
pub enum Owner {
    /// An account.
    Account(Arc<str>),
    /// Whoever is at this address, without an account.
    Address(IpAddr),
}

impl Owner {
    /// The owner of a connection from this address. All loopback addresses are one.
    pub fn new(account: Option<Arc<str>>, ip: IpAddr) -> Owner {
        match (account, ip.to_canonical()) {
            (Some(account), _) => Owner::Account(account),
            (None, ip) if ip.is_loopback() => Owner::Address(Ipv4Addr::LOCALHOST.into()),
            (None, ip) => Owner::Address(ip),
        }
    }

    /// The same, as the whole cluster sees it: a loopback address there is that of the server's `machine`.
    pub fn with_host(self, host: IpAddr) -> Owner {
        match self {
            Owner::Address(ip) if ip.is_loopback() => Owner::new(None, host),
            owner => owner,
        }
    }
}

impl Login {
    /// Whether somebody has logged in.
    pub fn is_authenticated(&self) -> bool {
        self.principal != Principal::Anonymous
    }

    /// Returns the name of the account, if there is one.
    pub fn account(&self) -> Option<&str> {
        self.principal.account().map(|account| &*account.name)
    }
}

/// On which terms a member of a group takes its messages as jobs, and acknowledges them.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct ConsumerConfig {
    /// How many it may have at a time.
    pub max_in_flight: usize,
    /// How long it may take to answer.
    pub ack_timeout: Duration,
    /// How often a job is tried.
    pub max_attempts: u32,
}

/// Sees the messages of one subscription before they are queued. It is for protocols that count deliveries, or wait for
/// acknowledgements. It runs under the channel's lock, so it must not publish or subscribe.
pub trait Handler: Send + Sync {
    /// Decides about a run of messages. `publisher` is the key of the client here that has published them.
    fn on_messages<'a>(
        &self,
        messages: &mut dyn ExactSizeIterator<Item = MessageRef<'a>>,
        publisher: Option<u64>,
        turn: &mut TurnContext,
    ) -> HandlerAction;

    /// Returns the filter that the channel of a run must pass before the handler sees it.
    fn filter(&self) -> Option<&dyn ChannelFilter> {
        None
    }

    /// Receives the internal name of the subscription's group, whenever it joins one.
    fn set_group(&self, _group: &Arc<str>) {}

    /// Whether a group may choose it for the next message.
    fn has_capacity(&self) -> bool {
        true
    }

    /// Replaces [`Handler::take`] for a run with very large messages, so that subscriptions share their bytes.
    ///
    /// Returns how many of `count` messages it takes, and the number with which the format encodes a template of each.
    /// Handlers that return the same number share the template. `None` leaves the decision to `take`.
    fn accept_templates(&self, _count: usize) -> Option<(usize, u64)> {
        None
    }

    /// Appends this subscription's version of the start of a template, and returns the offset of the unchanged rest.
    fn rewrite_head(&self, _template: &[u8], _out: &mut Vec<u8>) -> usize {
        0
    }
}

/// Restricts a wildcard subscription to the channels that its client may read. It runs under the channel's lock.
pub trait ChannelFilter {
    /// Returns whether the subscription gets the messages of a channel.
    fn passes(&self, channel: &str, turn: &mut TurnContext) -> bool;
}

/// What a [`Handler`] has decided.
pub enum HandlerAction {
    /// The hub queues so many of the first messages in the client's format, with this number. Clients share these bytes.
    QueueFirst(usize, u64),
    /// The handler has queued the messages itself.
    Handled,
}

/// One subscription of a client.
#[derive(Clone)]
pub struct Subscription {
    /// The channel or pattern.
    pub pattern: Pattern,
    /// The group that shares the messages, if any.
    pub group: Option<Arc<str>>,
    /// The name that the client gave for a group without acknowledgement. `group` is derived from it and the client's rights.
    pub group_name: Option<Arc<str>>,
    /// The client's own number for it. Some protocols have such numbers and repeat them in each message.
    pub number: u64,
    /// If it acknowledges the messages of the group ([`crate::groups`]), on which terms.
    pub consumer_config: Option<ConsumerConfig>,
    /// With a handler, it gets its own copy of each message, and the client may have others of the same pattern under other
    /// numbers. Without one, the client gets one copy for all its subscriptions.
    pub handler: Option<Arc<dyn Handler>>,
    /// The quota charges for its memory, its channel and its group, set when it is added.
    pub leases: [Lease; 3],
}

impl Subscription {
    /// A subscription without group or number.
    pub fn new(pattern: Pattern) -> Subscription {
        Subscription {
            pattern,
            group: None,
            group_name: None,
            number: 0,
            consumer_config: None,
            handler: None,
            leases: Default::default(),
        }
    }

    /// Whether it may need work of its own for each message: a group, a handler or a filter.
    pub(crate) fn limits_batch_size(&self) -> bool {
        self.group.is_some() || self.handler.is_some() || self.number != 0
    }

    /// Whether one replaces the other.
    pub fn replaces(&self, other: &Subscription) -> bool {
        (self.handler.is_none() || self.number == other.number) && self.pattern == other.pattern
    }
}

/// What remains to be cleaned up after a client has gone.
pub struct ClosedClient {
    /// Its last name.
    pub name: ClientName,
    /// Its subscriptions.
    pub subscriptions: Vec<Subscription>,
    /// What to send at the end in place of the reason, if its protocol has its own message for that.
    pub close_frame: Option<Box<[u8]>>,
    /// See [`Client::set_trailer`].
    pub trailer: Option<Trailer>,
}

impl Client {
    /// A client that has just connected. Tests pass no stream; then nothing is written.
    pub fn new(
        key: u64,
        name: ClientName,
        addr: SocketAddr,
        stream: Option<Box<dyn Stream>>,
        initial_format: &'static Format,
        max_queue: usize,
        now: Now,
    ) -> Client {
        Client {
            id: Uuid::now_v7(),
            key,
            addr,
            connected: now,
            outbox: Outbox::new(max_queue),
            messages_in: AtomicU64::new(0),
            pending_bytes: AtomicU64::new(0),
            pending: AtomicU32::new(0),
            awaits_drain: AtomicBool::new(false),
            waker: AtomicWaker::new(),
            admission: Mutex::default(),
            is_over_quota: AtomicBool::new(false),
            stream,
            pipe: OnceLock::new(),
            initial_format,
            format: OnceLock::new(),
            stream_format: AtomicCell::new(None),
            wants_ids: AtomicBool::new(false),
            direct_disabled: AtomicBool::new(false),
            direct_allowed: AtomicBool::new(true),
            state: Mutex::new(State {
                name,
                login: None,
                is_closed: false,
                subscriptions: Vec::new(),
                extra: None,
            }),
        }
    }

    /// The stream that carries its bytes.
    pub fn stream(&self) -> Option<&dyn Stream> {
        self.stream.as_deref()
    }

    /// Sends its output to a pipe instead of its stream, until the pipe is detached.
    pub fn redirect(&self) -> Arc<Pipe> {
        self.pipe.get_or_init(Arc::default).clone()
    }

    /// Returns where its outbox is written to.
    pub fn output(&self) -> Option<&dyn Stream> {
        match self.pipe.get() {
            Some(pipe) if !pipe.is_detached() => Some(&**pipe),
            _ => self.stream(),
        }
    }

    /// Returns whether it is an HTTP connection between two requests.
    pub fn is_idle_http(&self) -> bool {
        self.pipe.get().is_some_and(|pipe| !pipe.is_detached())
            && self.stream_format.load().is_none()
            && !self.is_waiting()
    }

    /// The format in which it is written to.
    #[inline]
    pub fn format(&self) -> &'static Format {
        let format = self.stream_format.load().or(self.format.get().copied()).unwrap_or(self.initial_format);
        match format.with_ids {
            Some(with_ids) if self.wants_ids.load(Ordering::Relaxed) => with_ids,
            _ => format,
        }
    }

    /// Has its future subscriptions include the ids of messages, or not.
    pub fn set_wants_ids(&self, wants_ids: bool) {
        self.wants_ids.store(wants_ids, Ordering::Relaxed);
    }

    /// The address of whoever uses it: that of the connection, unless a proxy has told another.
    pub fn ip(&self) -> IpAddr {
        let forwarded = self.state.lock().extra.as_ref().and_then(|extra| extra.forwarded_ip);
        forwarded.unwrap_or_else(|| self.addr.ip())
    }

    /// Sets the address that a proxy has told.
    pub fn set_ip(&self, ip: IpAddr) {
        self.state.lock().extra.get_or_insert_default().forwarded_ip = Some(ip);
    }

    /// Whether somebody sees the direct messages that it is sent.
    pub fn accepts_direct(&self) -> bool {
        self.format().receives_messages
            && !self.direct_disabled.load(Ordering::Relaxed)
            && self.direct_allowed.load(Ordering::Relaxed)
    }

    /// Sets whether its principal may receive direct messages, whatever the client itself asks for.
    pub fn set_direct_allowed(&self, is_allowed: bool) {
        self.direct_allowed.store(is_allowed, Ordering::Relaxed);
    }

    /// Sets whether it takes direct messages.
    pub fn set_accepts_direct(&self, accepts_direct: bool) {
        self.direct_disabled.store(!accepts_direct, Ordering::Relaxed);
    }

    /// Sets the format when the client's protocol is known. Only the first call counts.
    pub fn set_format(&self, format: &'static Format) {
        let _ = self.format.set(format);
    }

    /// Changes the format, because the connection receives messages from now on and not replies.
    pub fn begin_stream(&self, format: &'static Format) {
        self.stream_format.store(Some(format));
    }

    /// Reverts [`Client::begin_stream`]. The client must have no subscriptions.
    pub fn end_stream(&self) {
        self.stream_format.store(None);
    }

    /// Appends something for the client, in its format.
    pub fn encode(&self, output: &Outgoing<'_>, out: &mut Vec<u8>) {
        (self.format().encode_output)(output, out);
    }

    /// Returns how many of its commands wait for the database, other servers or a task.
    #[inline]
    pub fn pending_commands(&self) -> u32 {
        self.pending.load(Ordering::Acquire)
    }

    /// Whether it waits for a reply.
    pub fn is_waiting(&self) -> bool {
        self.pending_bytes.load(Ordering::Acquire) > 0 || self.pending_commands() > 0
    }

    /// Whether nothing waits to be sent to it. If something does, its task is woken when all is sent.
    pub fn is_drained(&self) -> bool {
        // In this order, or the last of it may be sent in between.
        self.awaits_drain.store(true, Ordering::SeqCst);
        self.outbox.queued() == 0 && !self.pipe.get().is_some_and(|pipe| pipe.has_unsent())
    }

    /// Its current name.
    pub fn name(&self) -> ClientName {
        self.state.lock().name.clone()
    }

    /// Sets the name. The client manager ensures that a name has one owner.
    pub fn set_name(&self, name: ClientName) {
        self.state.lock().name = name;
    }

    /// Who has logged in on it, if anybody.
    pub fn login(&self) -> Option<Arc<Login>> {
        self.state.lock().login.clone()
    }

    /// Sets who has logged in on it.
    pub fn set_login(&self, login: Arc<Login>) {
        self.state.lock().login = Some(login);
    }

    /// The account that it belongs to.
    pub fn account(&self) -> Option<Arc<str>> {
        Some(self.state.lock().login.as_ref()?.principal.account()?.name.as_ref().into())
    }

    /// Returns the identity that the connection acts under.
    pub fn principal(&self) -> Principal {
        self.login().map(|login| login.principal.clone()).unwrap_or_default()
    }

    /// Whose connection it is.
    pub fn owner(&self) -> Owner {
        Owner::new(self.account(), self.ip())
    }

    /// The quota that its resources are charged to.
    pub fn quota(&self) -> Option<Quota> {
        self.admission.lock().quota.clone()
    }

    /// The tenant of its quota.
    pub fn tenant(&self) -> Tenant {
        self.admission.lock().quota.as_ref().map(|quota| quota.tenant).unwrap_or_default()
    }

    /// The rate limiter of its tenant, if rates are limited.
    pub fn rate_limiter(&self) -> Option<Arc<RateLimiter>> {
        self.admission.lock().quota.as_ref()?.rate.clone()
    }

    /// Charges `bytes` of memory to its quota. Fails with `too-many` if that is used up.
    pub fn lease_memory(&self, bytes: usize) -> Result<Lease, ProtocolError> {
        let quota = &self.admission.lock().quota;
        quota.as_ref().map_or(Ok(Lease::default()), |quota| quota.acquire(Resource::Memory, bytes))
    }

    /// Charges a channel or filter to its quota. Fails with `too-many` if that is used up.
    pub fn lease_shared(&self, resource: Resource, item: impl std::hash::Hash) -> Result<Lease, ProtocolError> {
        let quota = &self.admission.lock().quota;
        quota.as_ref().map_or(Ok(Lease::default()), |quota| quota.acquire_shared(resource, item))
    }

    /// Returns the leases for a subscription of `bytes`, reusing those of the one that it replaces.
    pub(crate) fn lease_subscription(&self, new: &Subscription, bytes: usize) -> Result<[Lease; 3], ProtocolError> {
        let Some(quota) = self.quota().filter(|quota| quota.tenant.is_limited()) else {
            return Ok(Default::default());
        };
        let pattern = new.pattern.as_str();
        let group = new
            .group
            .as_ref()
            .map(|group| quota.acquire_group(pattern, group))
            .transpose()?
            .unwrap_or_default();
        if let Some(old) = self.replaced_by(new) {
            let [memory, channel, _] = old.leases;
            return Ok([memory, channel, group]);
        }

        let channel = (!new.pattern.has_wildcards()).then(|| quota.acquire_shared(Resource::Channels, pattern));
        Ok([quota.acquire(Resource::Memory, bytes)?, channel.transpose()?.unwrap_or_default(), group])
    }

    /// Whether it was removed from the hub.
    pub fn is_closed(&self) -> bool {
        self.state.lock().is_closed
    }

    /// Marks it as gone. Only the first caller gets its belongings. No subscription or service can be added
    /// afterwards.
    pub fn mark_closed(&self) -> Option<ClosedClient> {
        let mut state = self.state.lock();
        if std::mem::replace(&mut state.is_closed, true) {
            return None;
        }
        Some(ClosedClient {
            name: state.name.clone(),
            subscriptions: std::mem::take(&mut state.subscriptions),
            close_frame: state.extra.as_mut().and_then(|extra| extra.close_frame.take()),
            trailer: state.extra.as_mut().and_then(|extra| extra.trailer.take()),
        })
    }

    /// Whether it may have one more subscription.
    pub fn can_subscribe(&self, new: &Subscription, max: usize) -> bool {
        let state = self.state.lock();
        state.subscriptions.len() < max || state.find(new).is_some()
    }

    /// Returns the subscription that `new` would replace.
    pub fn replaced_by(&self, new: &Subscription) -> Option<Subscription> {
        let state = self.state.lock();
        state.find(new).map(|index| state.subscriptions[index].clone())
    }

    /// Records a subscription and runs the closure under the same lock, so that a client that leaves at this moment
    /// leaves nothing behind. Returns the subscription that it replaces.
    pub fn subscribe(
        &self,
        new: Subscription,
        max: usize,
        register: impl FnOnce(Option<&Subscription>, &Subscription),
    ) -> Result<(), Code> {
        let mut state = self.state.lock();
        if state.is_closed {
            return Ok(());
        }
        match state.find(&new) {
            Some(index) => {
                register(Some(&state.subscriptions[index]), &new);
                if state.subscriptions[index].number == new.number {
                    state.subscriptions[index] = new;
                } else {
                    state.subscriptions.remove(index);
                    state.insert(new);
                }
            }
            None if state.subscriptions.len() >= max => return Err(Code::TooMany),
            None => {
                register(None, &new);
                state.insert(new);
            }
        }
        Ok(())
    }

    /// Removes the handler of its subscription to `pattern`. `update` gets the subscription before the change, under the same lock.
    pub(crate) fn remove_handler(&self, pattern: &Pattern, update: impl FnOnce(&Subscription)) {
        let mut state = self.state.lock();
        let has_handler = |existing: &&mut Subscription| existing.handler.is_some() && existing.pattern == *pattern;
        if let Some(subscription) = state.subscriptions.iter_mut().find(has_handler) {
            update(subscription);
            subscription.handler = None;
        }
    }

    /// Removes the first such subscription from its list.
    pub fn unsubscribe(&self, predicate: impl Fn(&Subscription) -> bool) -> Option<Subscription> {
        let mut state = self.state.lock();
        let index = state.subscriptions.iter().position(predicate)?;
        Some(state.subscriptions.remove(index))
    }

    /// How many subscriptions it has.
    pub fn subscription_count(&self) -> usize {
        self.state.lock().subscriptions.len()
    }

    /// Its current subscriptions.
    pub fn subscriptions(&self) -> Vec<Subscription> {
        self.state.lock().subscriptions.clone()
    }

    /// Its own welcome text.
    pub fn welcome(&self) -> Option<String> {
        self.state.lock().extra.as_ref()?.welcome.clone()
    }

    /// Sets its own welcome text. An empty text removes it.
    pub fn set_welcome(&self, text: &str) {
        let welcome = (!text.is_empty()).then(|| text.to_owned());
        self.state.lock().extra.get_or_insert_default().welcome = welcome;
    }

    /// Sets the agent that it sent with `hello`.
    pub fn set_agent(&self, agent: String) {
        self.state.lock().extra.get_or_insert_default().agent = Some(agent);
    }

    /// Sets what its protocol sends at the end of a connection in place of the reason.
    pub fn set_close_frame(&self, frame: Box<[u8]>) {
        self.state.lock().extra.get_or_insert_default().close_frame = Some(frame);
    }

    /// Sets what its transport sends after all other output, however the connection ends: a WebSocket's close frame.
    pub fn set_trailer(&self, trailer: impl FnOnce(Option<Code>, &mut Vec<u8>) + Send + 'static) {
        self.state.lock().extra.get_or_insert_default().trailer = Some(Box::new(trailer));
    }

    /// Whether this is the first time that it messages the client with that key.
    pub fn record_recipient(&self, recipient_key: u64) -> bool {
        let mut state = self.state.lock();
        let welcomed = &mut state.extra.get_or_insert_default().welcomed_by;
        welcomed.len() < MAX_WELCOMED && welcomed.insert(recipient_key)
    }

    /// Whether this is the first time that a client of another server, given by its id, messages it.
    pub fn record_remote_sender(&self, sender_id: &str) -> bool {
        let mut state = self.state.lock();
        let greeted = &mut state.extra.get_or_insert_default().greeted;
        greeted.len() < MAX_WELCOMED && greeted.insert(sender_id.into())
    }

    /// The row that `whoami`, `whois` and `clients` show.
    pub fn info(&self, server: &str, now: Now) -> ClientInfo {
        let account = self.account().map(|account| account.to_string());
        let state = self.state.lock();
        let extra = state.extra.as_ref();
        ClientInfo {
            client_id: self.id.to_string(),
            name: state.name.to_string(),
            account,
            ip: extra.and_then(|extra| extra.forwarded_ip).unwrap_or(self.addr.ip()).to_string(),
            port: self.addr.port(),
            connected_at: Timestamp::from_unix_ms(self.connected.unix_ms).to_string(),
            duration_s: seconds(now.since(self.connected)),
            connections: None,
            server: server.to_owned(),
            encoding: self.format().name.to_owned(),
            channels: state.subscriptions.iter().map(|s| s.pattern.to_string()).collect(),
            welcome: extra.and_then(|e| e.welcome.clone()),
            client: extra.and_then(|e| e.agent.clone()),
            closed_at: None,
            reason: None,
            messages_in: None,
            messages_out: None,
        }
    }
}

impl std::fmt::Debug for Client {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        write!(f, "Client({} {})", self.name(), self.addr)
    }
}
