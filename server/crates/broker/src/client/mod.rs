//! A connected client: its identity, subscriptions and outbox (output queue).

pub(crate) mod admission;
pub(crate) mod manager;
pub(crate) mod pending;
pub(crate) mod reply;

use crate::client::admission::Admission;
use crate::client::pending::{ClientWaker, Concurrency};
use crate::client::reply::HttpOutput;
use crate::outbox::Outbox;
use crate::outbox::format::Format;
use crate::outbox::pipe::Pipe;
use crate::outbox::stream::Stream;
use crate::quota::{Quota, QuotaPermit, RateLimiter, Resource, Tenant};
use crate::time::{Now, seconds};
use crate::turn::TurnContext;
use crossbeam_utils::atomic::AtomicCell;
use event_listener::{Event, EventListener};
use hubbub_shared::encoding::{MessageRef, Outgoing};
use hubbub_shared::names::{ClientName, Pattern};
use hubbub_shared::principal::Principal;
use hubbub_shared::protocol::error::{Code, ProtocolError};
use hubbub_shared::protocol::limits::{MAX_PENDING_BATCHES, MAX_PENDING_COMMANDS};
use hubbub_shared::protocol::reply::ClientInfo;
use parking_lot::Mutex;
use std::collections::HashSet;
use std::net::{IpAddr, Ipv4Addr, SocketAddr};
use std::ops::Range;
use std::sync::atomic::{AtomicBool, AtomicU8, AtomicU32, AtomicU64, Ordering};
use std::sync::{Arc, OnceLock};
use std::time::Duration;
use uuid::Uuid;

/// Maximum size of the sets that record who has seen a welcome text, which is shown once to each
/// sender of a direct message. Once a set is full, no more texts are shown.
const MAX_WELCOMED: usize = 1_000;

/// A connected client.
pub struct Client {
    /// The connection ID used on the wire.
    pub id: Uuid,
    /// A compact, process-local ID, used as the key in subscriber tables.
    pub key: u64,
    pub addr: SocketAddr,
    /// When the client connected.
    pub connected: Now,
    pub outbox: Outbox,
    /// Number of messages that the client has published or sent.
    pub messages_in: AtomicU64,
    /// Bytes held by requests that are awaiting a reply.
    pub pending_bytes: AtomicU64,
    /// The number of live [`PendingCommand`](crate::PendingCommand) guards of each [`Concurrency`].
    pub(crate) pending: [AtomicU32; 4],
    /// Whether a command with a lot of output is waiting for the outbox to drain.
    pub awaits_drain: AtomicBool,
    /// Whether a stopping server only waits for the pending replies, and runs no further command.
    pub is_input_stopped: AtomicBool,
    /// Woken when the client is closed, a pending command ends, or the outbox has drained.
    pub waker: ClientWaker,
    /// The client's quota, and the parts of it that this connection is using. No other client lock
    /// may be acquired while this one is held.
    pub admission: Mutex<Admission>,
    /// Set while the client is anonymous and its address has too many connections. Logging in is
    /// then the only command allowed.
    pub is_over_quota: AtomicBool,
    /// Whether the client has logged in or sent a command, which a connection needs to stop being
    /// provisional. It is `false` while the head of an HTTP request is incomplete.
    pub has_request: AtomicBool,
    /// Whether the client has sent any bytes. If not, an error that closes the connection is not
    /// logged.
    pub has_input: AtomicBool,
    stream: Option<Box<dyn Stream>>,
    /// Set for an HTTP connection. Boxed, to keep other clients small.
    http: OnceLock<Box<HttpOutput>>,
    /// The port's default format until the protocol is detected.
    format: AtomicCell<&'static Format>,
    is_protocol_detected: AtomicBool,
    /// Overrides `format` while an HTTP connection is streaming messages.
    stream_format: AtomicCell<Option<&'static Format>>,
    /// Whether the client has requested message IDs.
    wants_ids: AtomicBool,
    /// Why the connection receives no direct messages, as a set of [`DirectBlock`] bits.
    direct_blocks: AtomicU8,
    closed: Event,
    state: Mutex<ClientInner>,
}

/// A reason why a connection receives no direct messages.
enum DirectBlock {
    OptedOut = 0b01,
    Unauthorized = 0b10,
}

struct ClientInner {
    name: ClientName,
    login: Option<Arc<Login>>,
    is_closed: bool,
    /// Sorted by subscription number.
    subscriptions: Vec<ClientSubscription>,
    /// Boxed because few clients need it.
    extra: Option<Box<ExtraState>>,
}

impl ClientInner {
    /// Returns the index of the subscription that `new` replaces.
    ///
    /// A subscription with a handler can only replace one with the same number, so a binary search
    /// suffices in that case.
    fn find(&self, new: &ClientSubscription) -> Option<usize> {
        let range = if new.handler.is_some() {
            self.range_with_number(new.number)
        } else {
            0..self.subscriptions.len()
        };
        range
            .into_iter()
            .find(|index| self.subscriptions[*index].replaces(new))
    }

    /// Returns the index range of the subscriptions with the given number.
    fn range_with_number(&self, number: u64) -> Range<usize> {
        let subscriptions = &self.subscriptions;
        subscriptions.partition_point(|existing| existing.number < number)
            ..subscriptions.partition_point(|existing| existing.number <= number)
    }

    fn insert(&mut self, new: ClientSubscription) {
        /// Shorter lists grow one element at a time, because spare capacity adds up over many
        /// clients.
        const EXACT_GROWTH_LIMIT: usize = 64;
        if self.subscriptions.len() < EXACT_GROWTH_LIMIT {
            self.subscriptions.reserve_exact(1);
        }
        self.subscriptions
            .insert(self.range_with_number(new.number).end, new);
    }
}

#[derive(Default)]
struct ExtraState {
    /// The text shown to other clients the first time they send this client a direct message.
    welcome: Option<String>,
    agent: Option<String>,
    /// The original client address, as reported by a proxy.
    forwarded_ip: Option<IpAddr>,
    /// Keys of the local clients whose welcome text this client has been shown.
    welcomed_by: HashSet<u64>,
    /// IDs of the remote clients that have been shown this client's welcome text.
    welcomed_senders: HashSet<Box<str>>,
    /// Protocol-specific bytes to send instead of the encoded error when the connection is closed.
    close_frame: Option<Box<[u8]>>,
    trailer: Option<Trailer>,
}

/// A callback that appends the last bytes to send on a connection. It receives the error code if
/// the connection was closed with an error.
type Trailer = Box<dyn FnOnce(Option<Code>, &mut Vec<u8>) + Send>;

/// The authentication state of a connection.
#[derive(Debug)]
pub struct Login {
    /// An ID that is unique to each login, so that cached authorization decisions can be tied to
    /// it.
    pub number: u32,
    pub principal: Principal,
    /// How a login with a password has also proved the account's second factor.
    pub proof: Option<FactorProof>,
}

/// The proof of an account's second factor.
#[derive(Debug, Clone)]
pub enum FactorProof {
    /// A one-time code.
    Code,
    /// The session with this token ID, with which the connection had logged in. The proof ends with
    /// that session.
    Session(Box<str>),
}

/// The owner of a connection. Connections with the same owner may share a name.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord)]
pub enum Owner {
    Account(Arc<str>),
    /// An anonymous client, identified by its address.
    Address(IpAddr),
}

impl Owner {
    /// Returns the owner for an account or, failing that, an address. All loopback addresses are
    /// treated as one.
    pub fn new(account: Option<Arc<str>>, ip: IpAddr) -> Owner {
        match (account, ip.to_canonical()) {
            (Some(account), _) => Owner::Account(account),
            (None, ip) if ip.is_loopback() => Owner::Address(Ipv4Addr::LOCALHOST.into()),
            (None, ip) => Owner::Address(ip),
        }
    }

    /// Replaces a loopback address with `host`, the address of the server that the client is
    /// connected to. Owners can then be compared across servers.
    pub fn with_host(self, host: IpAddr) -> Owner {
        match self {
            Owner::Address(ip) if ip.is_loopback() => Owner::new(None, host),
            owner => owner,
        }
    }
}

impl Login {
    pub fn is_authenticated(&self) -> bool {
        self.principal != Principal::Anonymous
    }

    /// Returns the account name, if the principal is an account.
    pub fn account(&self) -> Option<&str> {
        self.principal.account().map(|account| &*account.name)
    }
}

/// Delivery settings for one member of a consumer group.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct MemberConfig {
    /// Maximum number of unacknowledged jobs.
    pub max_in_flight: usize,
    pub ack_timeout: Duration,
    /// Maximum number of delivery attempts per job.
    pub max_attempts: u32,
}

/// Intercepts a subscription's messages before they are queued, for protocols that count deliveries
/// or await acknowledgments.
///
/// Handlers run under the channel's lock, so they must not publish or subscribe.
pub trait Handler: Send + Sync {
    /// Decides how to deliver a batch. `publisher` is the [`Client::key`] of the publisher, if it
    /// is local.
    fn on_messages<'a>(
        &self,
        messages: &mut dyn ExactSizeIterator<Item = MessageRef<'a>>,
        publisher: Option<u64>,
        turn: &mut TurnContext,
    ) -> HandlerAction;

    /// Returns the filter that a batch's channel must pass before the handler is called.
    fn filter(&self) -> Option<&dyn ChannelFilter> {
        None
    }

    /// Called when the subscription joins a group, with the value of [`ClientSubscription::group`].
    fn set_group(&self, _group: &Arc<str>) {}

    /// Returns `true` if the subscription can accept another message from its group.
    fn has_capacity(&self) -> bool {
        true
    }

    /// Called instead of [`Handler::on_messages`] for batches with very large messages.
    ///
    /// Each message is encoded only once. All subscriptions share the encoded bytes, except for a
    /// short prefix that each of them replaces in [`Handler::rewrite_prefix`].
    ///
    /// Returns how many of the `count` messages to deliver, and the subscription number to encode
    /// them with. Handlers that return the same subscription number share one encoding. Returning
    /// `None` falls back to `on_messages`.
    fn on_large_messages(&self, _count: usize) -> Option<(usize, u64)> {
        None
    }

    /// Appends this subscription's replacement for the start of an encoded message to `out`.
    /// Returns the length of the replaced prefix. The rest of the message is sent unchanged.
    fn rewrite_prefix(&self, _encoded: &[u8], _out: &mut Vec<u8>) -> usize {
        0
    }
}

/// Restricts a wildcard subscription to the channels that its client may read. It runs under the
/// channel's lock.
pub trait ChannelFilter {
    /// Returns `true` if the subscription may receive messages from `channel`.
    fn passes(&self, channel: &str, turn: &mut TurnContext) -> bool;
}

/// The result of [`Handler::on_messages`].
pub enum HandlerAction {
    /// `Deliver(count, number)`: the broker queues the first `count` messages of the batch, encoded
    /// with `number` as the subscription number. Clients can share the encoded bytes.
    Deliver(usize, u64),
    /// The handler has queued the messages itself.
    Handled,
}

/// A client's subscription to a channel or pattern.
#[derive(Clone)]
pub struct ClientSubscription {
    pub pattern: Pattern,
    /// The internal name of the subscription's group, if any. Each message goes to only one member
    /// of a group.
    pub group: Option<Arc<str>>,
    /// The group name as the client spelled it. Set only for groups without acknowledgments, whose
    /// internal name is derived from this name and the client's permissions.
    pub group_name: Option<Arc<str>>,
    /// A client-assigned identifier, which some protocols include in each message.
    pub number: u64,
    /// Set if the client is a member of a consumer group (see [`crate::groups`]).
    pub consumer_config: Option<MemberConfig>,
    /// Intercepts the subscription's messages.
    ///
    /// A client receives a separate copy of a message for each matching subscription that has a
    /// handler, but only one copy in total for those without. Subscriptions with handlers may share
    /// a pattern if their numbers differ.
    pub handler: Option<Arc<dyn Handler>>,
    /// Whether the client has presented a secret for this channel, so that the ACLs do not apply.
    pub has_capability: bool,
    /// The charges against the client's quota for the subscription's memory, channel and group, in
    /// that order. Set when the subscription is added, and released on drop.
    pub permits: [QuotaPermit; 3],
}

impl ClientSubscription {
    /// Creates a subscription without a group, number or handler.
    pub fn new(pattern: Pattern) -> Self {
        Self {
            pattern,
            group: None,
            group_name: None,
            number: 0,
            consumer_config: None,
            handler: None,
            has_capability: false,
            permits: Default::default(),
        }
    }

    /// Returns `true` if the subscription may need work for every message instead of once per
    /// batch. This applies if it has a group, a handler, or a number (which some formats use to
    /// select a filter).
    pub(crate) fn limits_batch_size(&self) -> bool {
        self.group.is_some() || self.handler.is_some() || self.number != 0
    }

    /// Returns `true` if adding this subscription would replace `other`.
    pub fn replaces(&self, other: &ClientSubscription) -> bool {
        (self.handler.is_none() || self.number == other.number) && self.pattern == other.pattern
    }
}

/// The state of a closed client that is still needed for cleanup.
pub struct ClosedClient {
    pub name: ClientName,
    pub subscriptions: Vec<ClientSubscription>,
    /// Protocol-specific bytes to send instead of the encoded error.
    pub close_frame: Option<Box<[u8]>>,
    /// See [`Client::set_trailer`].
    pub trailer: Option<Trailer>,
}

impl Client {
    /// Creates a client. Without a `stream`, as in tests, its output is never written.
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
            pending: Default::default(),
            awaits_drain: AtomicBool::new(false),
            is_input_stopped: AtomicBool::new(false),
            waker: ClientWaker::default(),
            admission: Mutex::default(),
            is_over_quota: AtomicBool::new(false),
            has_request: AtomicBool::new(false),
            has_input: AtomicBool::new(false),
            stream,
            http: OnceLock::new(),
            format: AtomicCell::new(initial_format),
            is_protocol_detected: AtomicBool::new(false),
            stream_format: AtomicCell::new(None),
            wants_ids: AtomicBool::new(false),
            direct_blocks: AtomicU8::new(0),
            closed: Event::new(),
            state: Mutex::new(ClientInner {
                name,
                login: None,
                is_closed: false,
                subscriptions: Vec::new(),
                extra: None,
            }),
        }
    }

    pub fn stream(&self) -> Option<&dyn Stream> {
        self.stream.as_deref()
    }

    /// Redirects the client's output from its stream to an in-memory [`Pipe`], until
    /// [`Pipe::detach`] is called.
    pub fn redirect(&self) -> Arc<Pipe> {
        self.http.get_or_init(Box::default).pipe.clone()
    }

    /// Returns the destination of the outbox: the pipe if one is attached, or else the stream.
    pub fn output(&self) -> Option<&dyn Stream> {
        match self.http.get() {
            Some(http) if !http.pipe.is_detached() => Some(&*http.pipe),
            _ => self.stream(),
        }
    }

    /// Returns `true` if this is an HTTP connection that is neither streaming nor upgraded.
    #[inline]
    pub(crate) fn is_plain_http(&self) -> bool {
        self.http.get().is_some_and(|http| !http.pipe.is_detached())
            && self.stream_format.load().is_none()
    }

    /// Returns `true` if this is an HTTP connection between requests.
    pub fn is_idle_http(&self) -> bool {
        self.is_plain_http() && !self.is_waiting()
    }

    /// Returns the current output format.
    #[inline]
    pub fn format(&self) -> &'static Format {
        let format = self
            .stream_format
            .load()
            .unwrap_or_else(|| self.format.load());
        match format.with_ids {
            Some(with_ids) if self.wants_ids.load(Ordering::Relaxed) => with_ids,
            _ => format,
        }
    }

    /// Sets whether the messages of future subscriptions include their IDs.
    pub fn set_wants_ids(&self, wants_ids: bool) {
        self.wants_ids.store(wants_ids, Ordering::Relaxed);
    }

    /// Returns the address reported by a proxy, or else the socket's peer address.
    pub fn ip(&self) -> IpAddr {
        let state = self.state.lock();
        let forwarded = state.extra.as_ref().and_then(|extra| extra.forwarded_ip);
        forwarded.unwrap_or_else(|| self.addr.ip())
    }

    /// Sets the client address reported by a proxy.
    pub fn set_ip(&self, ip: IpAddr) {
        self.state.lock().extra.get_or_insert_default().forwarded_ip = Some(ip);
    }

    /// Returns `true` if the client is connected through a TCP proxy. The servers' own addresses
    /// are not advertised to such a client, because it may be unable to reach them.
    pub fn is_proxied(&self) -> bool {
        self.stream().is_some_and(Stream::is_proxied)
    }

    /// Returns `true` if the connection has completed a TLS handshake.
    pub fn is_encrypted(&self) -> bool {
        self.stream().is_some_and(Stream::is_encrypted)
    }

    /// Returns `true` if direct messages can be delivered to this connection.
    pub fn accepts_direct(&self) -> bool {
        self.format().receives_messages && self.direct_blocks.load(Ordering::Relaxed) == 0
    }

    /// Sets whether the principal is authorized to receive direct messages.
    pub fn set_direct_allowed(&self, is_allowed: bool) {
        self.set_direct_block(DirectBlock::Unauthorized, !is_allowed);
    }

    /// Opts this connection in to or out of direct messages.
    pub fn set_accepts_direct(&self, accepts_direct: bool) {
        self.set_direct_block(DirectBlock::OptedOut, !accepts_direct);
    }

    fn set_direct_block(&self, block: DirectBlock, is_set: bool) {
        let bit = block as u8;
        if is_set {
            self.direct_blocks.fetch_or(bit, Ordering::Relaxed);
        } else {
            self.direct_blocks.fetch_and(!bit, Ordering::Relaxed);
        }
    }

    /// Sets the format once the protocol is detected. Later calls have no effect.
    pub fn set_format(&self, format: &'static Format) {
        if !self.is_protocol_detected.swap(true, Ordering::Relaxed) {
            self.format.store(format);
        }
    }

    /// Overrides the format while the connection streams messages instead of replies.
    pub fn begin_stream(&self, format: &'static Format) {
        self.stream_format.store(Some(format));
    }

    /// Reverts [`Client::begin_stream`]. The client must have no subscriptions.
    pub fn end_stream(&self) {
        self.stream_format.store(None);
    }

    /// Appends `output` to `out` in the client's format.
    pub fn encode(&self, output: &Outgoing<'_>, out: &mut Vec<u8>) {
        (self.format().encode_output)(output, out);
    }

    /// Returns `true` until the hub closes the connection or its outbox overflows.
    ///
    /// A failed write ends only the output: a client may send commands and leave without reading.
    #[inline]
    pub fn may_run_commands(&self) -> bool {
        self.outbox.is_open() || (self.outbox.has_write_failed() && !self.is_closed())
    }

    /// Returns the number of [pipelined](Concurrency::Pipelined) commands that are pending.
    #[inline]
    pub fn pending_commands(&self) -> u32 {
        self.pending[Concurrency::Pipelined as usize].load(Ordering::Acquire)
    }

    /// Returns `true` if a pipelined command is pending, or a message waits for the journal.
    #[inline]
    pub fn has_pipeline(&self) -> bool {
        self.pending_commands() > 0 || self.pending_batches() > 0
    }

    /// Returns `true` if the client's next command must wait until a pending one has finished.
    #[inline]
    pub fn is_pipeline_full(&self) -> bool {
        self.pending_commands() >= MAX_PENDING_COMMANDS
            || self.pending_batches() >= MAX_PENDING_BATCHES
    }

    #[inline]
    fn pending_batches(&self) -> u32 {
        self.pending[Concurrency::Journaling as usize].load(Ordering::Acquire)
    }

    /// Returns `true` if a command is running that the client's next one must wait for.
    pub fn has_exclusive_command(&self) -> bool {
        self.pending[Concurrency::Exclusive as usize].load(Ordering::Acquire) > 0
    }

    /// Returns `true` if any request or command is still pending.
    pub fn is_waiting(&self) -> bool {
        let is_pending = |count: &AtomicU32| count.load(Ordering::Acquire) > 0;
        self.pending_bytes.load(Ordering::Acquire) > 0 || self.pending.iter().any(is_pending)
    }

    /// Returns `true` if so much output is queued that a command should not add more. The client is
    /// then woken when the outbox has drained.
    pub fn is_backlogged(&self) -> bool {
        !self.is_drained() && self.outbox.is_backlogged()
    }

    /// Returns `true` if all output has been sent. If it has not, the connection's task is woken
    /// when the outbox has drained.
    pub fn is_drained(&self) -> bool {
        // Set the flag before checking. Otherwise, the outbox could drain in between and the wakeup
        // would be lost.
        self.awaits_drain.store(true, Ordering::SeqCst);
        self.unsent_bytes() == 0
    }

    /// Returns an upper bound on the output that has not been written to the socket, in bytes.
    pub fn unsent_bytes(&self) -> usize {
        self.outbox.queued() + self.http.get().map_or(0, |http| http.unsent_bytes())
    }

    pub fn name(&self) -> ClientName {
        self.state.lock().name.clone()
    }

    /// Sets the name without checking ownership. See
    /// [`ClientManager::rename`](crate::ClientManager::rename).
    pub fn set_name(&self, name: ClientName) {
        self.state.lock().name = name;
    }

    pub fn login(&self) -> Option<Arc<Login>> {
        self.state.lock().login.clone()
    }

    pub fn set_login(&self, login: Arc<Login>) {
        self.state.lock().login = Some(login);
    }

    /// Returns the name of the authenticated account, if any.
    pub fn account(&self) -> Option<Arc<str>> {
        self.state.lock().login.as_ref()?.account().map(Arc::from)
    }

    pub fn principal(&self) -> Principal {
        self.login()
            .map(|login| login.principal.clone())
            .unwrap_or_default()
    }

    pub fn owner(&self) -> Owner {
        Owner::new(self.account(), self.ip())
    }

    /// Returns the quota that the client's resources are charged to.
    pub fn quota(&self) -> Option<Quota> {
        self.admission.lock().quota.clone()
    }

    pub fn tenant(&self) -> Tenant {
        let quota = &self.admission.lock().quota;
        quota.as_ref().map(|quota| quota.tenant).unwrap_or_default()
    }

    /// Returns the tenant's rate limiter, if a rate limit applies.
    pub fn rate_limiter(&self) -> Option<Arc<RateLimiter>> {
        self.admission.lock().quota.as_ref()?.rate.clone()
    }

    /// Charges `bytes` of memory to the client's quota. Fails with `too-many` if that exceeds the
    /// quota.
    pub fn reserve_memory(&self, bytes: usize) -> Result<QuotaPermit, ProtocolError> {
        let quota = &self.admission.lock().quota;
        quota.as_ref().map_or(Ok(QuotaPermit::default()), |quota| {
            quota.acquire(Resource::Memory, bytes)
        })
    }

    /// Charges a channel or filter to the client's quota. An `item` that is already charged does
    /// not count again. Fails with `too-many` if the quota would be exceeded.
    pub fn reserve_shared(
        &self,
        resource: Resource,
        item: impl std::hash::Hash,
    ) -> Result<QuotaPermit, ProtocolError> {
        let quota = &self.admission.lock().quota;
        quota.as_ref().map_or(Ok(QuotaPermit::default()), |quota| {
            quota.acquire_shared(resource, item)
        })
    }

    /// Charges a subscription of size `bytes` to the client's quota. If it replaces an existing
    /// subscription, it takes over that subscription's charges for memory and the channel.
    pub(crate) fn reserve_subscription(
        &self,
        new: &ClientSubscription,
        replaced: Option<ClientSubscription>,
        bytes: usize,
    ) -> Result<[QuotaPermit; 3], ProtocolError> {
        let Some(quota) = self.quota().filter(|quota| quota.tenant.is_limited()) else {
            return Ok(Default::default());
        };
        let pattern = new.pattern.as_str();
        let group = match &new.group {
            Some(group) => quota.acquire_group(pattern, group)?,
            None => QuotaPermit::default(),
        };
        if let Some(old) = replaced {
            let [memory, channel, _] = old.permits;
            return Ok([memory, channel, group]);
        }

        let memory = quota.acquire(Resource::Memory, bytes)?;
        let mut channel = QuotaPermit::default();
        if !new.pattern.has_wildcards() {
            channel = quota.acquire_shared(Resource::Channels, pattern)?;
        }
        Ok([memory, channel, group])
    }

    pub fn is_closed(&self) -> bool {
        self.state.lock().is_closed
    }

    /// Returns a future that completes when the client is closed, or `None` if it already is.
    pub fn on_close(&self) -> Option<EventListener> {
        let listener = self.closed.listen();
        (!self.is_closed()).then_some(listener)
    }

    /// Marks the client as closed, after which no subscription or service can be added. Returns
    /// `None` if it was already closed.
    pub fn mark_closed(&self) -> Option<ClosedClient> {
        let mut state = self.state.lock();
        if std::mem::replace(&mut state.is_closed, true) {
            return None;
        }
        self.closed.notify(usize::MAX);
        Some(ClosedClient {
            name: state.name.clone(),
            subscriptions: std::mem::take(&mut state.subscriptions),
            close_frame: state
                .extra
                .as_mut()
                .and_then(|extra| extra.close_frame.take()),
            trailer: state.extra.as_mut().and_then(|extra| extra.trailer.take()),
        })
    }

    /// Returns the existing subscription that `new` would replace.
    pub fn replaced_by(&self, new: &ClientSubscription) -> Option<ClientSubscription> {
        let state = self.state.lock();
        state
            .find(new)
            .map(|index| state.subscriptions[index].clone())
    }

    /// Adds or replaces a subscription. Fails with `too-many` if that would exceed `max`
    /// subscriptions.
    ///
    /// `register` receives the old and the new subscription, and adds the new one to its channel or
    /// pattern. It runs under the client's lock, so that a concurrent close cannot leak the
    /// subscription.
    pub fn subscribe(
        &self,
        new: ClientSubscription,
        max: usize,
        register: impl FnOnce(Option<&ClientSubscription>, &ClientSubscription),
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

    /// Removes the handler from the subscription to `pattern`. Calls `update` first, under the
    /// client's lock.
    pub(crate) fn remove_handler(
        &self,
        pattern: &Pattern,
        update: impl FnOnce(&ClientSubscription),
    ) {
        let mut state = self.state.lock();
        let has_handler = |existing: &&mut ClientSubscription| {
            existing.handler.is_some() && existing.pattern == *pattern
        };
        if let Some(subscription) = state.subscriptions.iter_mut().find(has_handler) {
            update(subscription);
            subscription.handler = None;
        }
    }

    /// Removes and returns the first subscription that matches `predicate`.
    pub fn unsubscribe(
        &self,
        predicate: impl Fn(&ClientSubscription) -> bool,
    ) -> Option<ClientSubscription> {
        let mut state = self.state.lock();
        let index = state.subscriptions.iter().position(predicate)?;
        Some(state.subscriptions.remove(index))
    }

    pub fn subscription_count(&self) -> usize {
        self.state.lock().subscriptions.len()
    }

    pub fn subscriptions(&self) -> Vec<ClientSubscription> {
        self.state.lock().subscriptions.clone()
    }

    pub fn welcome(&self) -> Option<String> {
        self.state.lock().extra.as_ref()?.welcome.clone()
    }

    /// Sets the client's welcome text. An empty string removes it.
    pub fn set_welcome(&self, text: &str) {
        let welcome = (!text.is_empty()).then(|| text.to_owned());
        self.state.lock().extra.get_or_insert_default().welcome = welcome;
    }

    /// Sets the user agent sent with `hello`.
    pub fn set_agent(&self, agent: String) {
        self.state.lock().extra.get_or_insert_default().agent = Some(agent);
    }

    /// Returns `true` if the user agent starts with one of `prefixes`.
    pub fn has_agent(&self, prefixes: &[&str]) -> bool {
        let state = self.state.lock();
        let agent = state.extra.as_ref().and_then(|extra| extra.agent.as_ref());
        agent.is_some_and(|agent| prefixes.iter().any(|prefix| agent.starts_with(prefix)))
    }

    /// Sets protocol-specific bytes to send instead of the encoded error when the connection is
    /// closed.
    pub fn set_close_frame(&self, frame: Box<[u8]>) {
        self.state.lock().extra.get_or_insert_default().close_frame = Some(frame);
    }

    /// Sets a callback that appends the transport's final bytes, such as a WebSocket close frame.
    /// It runs regardless of the close reason.
    pub fn set_trailer(&self, trailer: impl FnOnce(Option<Code>, &mut Vec<u8>) + Send + 'static) {
        self.state.lock().extra.get_or_insert_default().trailer = Some(Box::new(trailer));
    }

    /// Records that this client sent a direct message to a local client. Returns `true` the first
    /// time, in which case the recipient's welcome text should be shown.
    pub fn record_recipient(&self, recipient_key: u64) -> bool {
        let mut state = self.state.lock();
        let welcomed = &mut state.extra.get_or_insert_default().welcomed_by;
        welcomed.len() < MAX_WELCOMED && welcomed.insert(recipient_key)
    }

    /// Records that a client on another server sent this client a direct message. Returns `true`
    /// the first time, in which case this client's welcome text should be shown.
    pub fn record_remote_sender(&self, sender_id: &str) -> bool {
        let mut state = self.state.lock();
        let senders = &mut state.extra.get_or_insert_default().welcomed_senders;
        senders.len() < MAX_WELCOMED && senders.insert(sender_id.into())
    }

    /// Returns the details shown by `whoami`, `whois` and `clients`.
    pub fn info(&self, server: &str, now: Now) -> ClientInfo {
        let account = self.account().map(|account| account.to_string());
        let ip = self.ip().to_string();
        let state = self.state.lock();
        let extra = state.extra.as_ref();
        ClientInfo {
            client_id: self.id.to_string(),
            name: state.name.to_string(),
            account,
            ip,
            port: self.addr.port(),
            connected_at: self.connected.wall,
            duration_s: seconds(now.since(self.connected)),
            connections: None,
            server: server.to_owned(),
            encoding: self.format().name.to_owned(),
            channels: state
                .subscriptions
                .iter()
                .map(|s| s.pattern.to_string())
                .collect(),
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
