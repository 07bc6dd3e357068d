//! The lifecycle of MQTT sessions: opening, takeover, persistence and termination.
//!
//! The database holds all persistent sessions, and every server keeps an index of their
//! subscriptions. The server that accepts a message delivers it to each matching session by exactly
//! one of two paths:
//!
//! - directly, if the session is connected to that server;
//! - otherwise, through the session's durable queue, which is read by the server that the session
//!   is connected to.
//!
//! A disconnected session therefore belongs to no server. Messages on durable channels always take
//! the second path, and are queued in the transaction that commits them.

pub(crate) mod buffer;
mod commit;
mod dispatch;
pub(crate) mod hold;
pub(crate) mod index;
mod lease;
pub(crate) mod packet_ids;
pub(crate) mod record;
mod redelivery;
mod relay;
mod stored_wills;
mod sync;
mod timers;

use self::buffer::WriteBuffer;
use self::index::{SESSION_BYTES, SessionIndex, StoredSession};
use self::record::{PendingWill, SessionKey, Will};
use self::stored_wills::InterruptedWill;
use super::queue::QueueEntry;
use super::quota;
use super::retained::RetainedStore;
use super::session::{LiveSession, MESSAGE_COST, Outbound, SessionState};
use futures::future::{FutureExt, ready};
use hubbub_app::history::tail::await_commits;
use hubbub_app::mqtt::db::session_queue;
use hubbub_app::mqtt::db::sessions::{
    self, AttachOutcome, AttachRequest, Fence, MqttIdentity, Mutation, SessionId,
};
use hubbub_app::{Server, WillStore};
use hubbub_broker::quota::{Tenant, Tier, exceeded};
use hubbub_broker::{Client, CloseReason, LogLimit, TurnContext};
use hubbub_net::rt;
use hubbub_shared::protocol::access::SubjectKind;
use hubbub_shared::protocol::error::{Code, ProtocolError};
use hubbub_shared::{Timestamp, clock};
use hubbub_store::hints::Hint;
use parking_lot::{Mutex, RwLock};
use std::collections::HashMap;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicUsize, Ordering};
use std::time::{Duration, Instant};

/// The maximum number of attempts to claim a session under contention.
const ATTACH_ATTEMPTS: usize = 3;

/// The state shared by all MQTT connections of a server.
pub struct Mqtt {
    pub(super) server: Arc<Server>,
    pub(super) retained: Arc<RetainedStore>,
    /// The sessions connected to this server. No other lock is acquired while this one is held.
    connected: Mutex<HashMap<SessionKey, Arc<LiveSession>>>,
    /// The number of connections that are claiming a stored session.
    opening: AtomicUsize,
    index: RwLock<SessionIndex>,
    /// When `index` must be refreshed before more QoS 1 and 2 messages are accepted (see the
    /// [`lease`] module). `None` during a database outage, or if the database is not shared.
    index_expiry: Mutex<Option<Instant>>,
    /// Mirrors [`SessionIndex::has_targets`], so that a hub without persistent sessions pays only
    /// one atomic load per batch.
    has_targets: AtomicBool,
    buffer: Arc<WriteBuffer>,
    log_limit: Mutex<LogLimit>,
    pub(super) will_store: WillStore,
    /// The wills of the connections that have ended while the server drains.
    interrupted_wills: Mutex<Vec<InterruptedWill>>,
}

/// The session parameters from a client's `CONNECT`.
pub(super) struct SessionRequest {
    pub client: Arc<Client>,
    pub key: SessionKey,
    pub client_id: String,
    /// Whether to discard any existing session.
    pub clean_start: bool,
    /// The session expiry interval in seconds.
    pub expiry_s: u32,
    pub will: Option<Box<Will>>,
    pub outbound: Outbound,
    /// The connection being replaced and its will, set by [`Mqtt::prepare_open`]. The will is
    /// published only if the new connection fails to open the session.
    pub replaced: Option<(Arc<LiveSession>, Box<Will>)>,
}

/// A session that is open, but whose `CONNACK` has not been sent.
pub(super) struct OpenedSession {
    session: Arc<LiveSession>,
    /// Whether an existing session was resumed.
    pub is_resumed: bool,
    will: Option<Box<Will>>,
    /// The messages that were stored in the session's durable queue.
    backlog: Vec<QueueEntry>,
    /// The queue position of the last message in `backlog`.
    position: i64,
}

impl Mqtt {
    /// Loads the stored state and starts the background tasks. Call this before the first peer or
    /// client connects. Fails with `storage` if the database cannot be read.
    pub async fn start(server: &Arc<Server>) -> Result<Arc<Mqtt>, ProtocolError> {
        let mqtt = Arc::new(Mqtt {
            server: server.clone(),
            retained: RetainedStore::new(server),
            connected: Mutex::default(),
            opening: AtomicUsize::new(0),
            index: RwLock::default(),
            index_expiry: Mutex::default(),
            has_targets: AtomicBool::new(false),
            buffer: Arc::default(),
            log_limit: Mutex::default(),
            will_store: WillStore::new(server.clone()),
            interrupted_wills: Mutex::default(),
        });

        let buffer = mqtt.buffer.clone();
        server.rpc.serve(&lease::SYNC, move |()| {
            buffer.sync().map(|result| Ok(result.is_ok()))
        });
        let this = mqtt.clone();
        server.rpc.serve(&lease::PUSH, move |row| {
            this.receive_session(row, &mut this.server.writer.turn());
            ready(Ok(()))
        });
        let this = mqtt.clone();
        server.rpc.serve(&relay::RELAY, move |request| {
            this.receive_relayed(request, &mut this.server.writer.turn())
                .map(Ok)
        });

        mqtt.retained.start().await?;
        mqtt.start_sync().await?;
        server.store.set_commit_hook(mqtt.clone());
        let _ = server.broker.publish_hook.set(mqtt.clone());
        Ok(mqtt)
    }

    /// Refreshes the session index and starts processing delayed wills and redeliveries. Call this
    /// after connecting to the peers.
    pub async fn on_peers_connected(self: &Arc<Self>) {
        // Peers could not notify this server of session changes before it was connected to them.
        let _ = self.buffer.sync().await;
        rt::spawn(timers::expire_sessions(self.server.store.clone()));
        rt::spawn(self.clone().publish_delayed_wills());
        rt::spawn(self.clone().run_redelivery());
        rt::spawn(self.clone().keep_wills_stored());
    }

    /// Detaches all connected sessions and flushes the write-behind buffers.
    pub async fn flush(&self) {
        let writer = &self.server.writer;
        let mut turn = writer.turn();
        let connected: Vec<_> = self.connected.lock().values().cloned().collect();
        for session in connected {
            self.detach(&session, &mut turn);
            turn.yield_if_needed().await;
        }
        drop(turn);
        let _ = self.buffer.sync().await;
        self.retained.flush().await;
        self.save_wills().await;
    }

    /// Logs a rejected packet. Before MQTT 5, clients receive no reason, so the log is the only
    /// record of it.
    pub(super) fn log_rejection(
        &self,
        client: &Client,
        error: &ProtocolError,
        turn: &mut TurnContext,
    ) {
        turn.consume_budget(MESSAGE_COST);
        self.server.broker.counters.errors.add(1);
        self.server.broker.log_failure(client, &error.to_string());
    }

    /// Closes a client's connection with `error`.
    pub(super) fn close(&self, client: &Arc<Client>, error: ProtocolError, turn: &mut TurnContext) {
        let broker = &self.server.broker;
        broker.close(client, CloseReason::Error(error), turn);
    }

    /// Logs the loss of a message from or to a session, which may have no connection.
    fn log_loss(&self, client: &str, error: &ProtocolError, turn: &mut TurnContext) {
        turn.consume_budget(MESSAGE_COST);
        self.server.broker.counters.errors.add(1);
        if let Some(suppressed) = self.log_limit.lock().try_acquire(turn.now.instant) {
            log::info!(client, reason:% = error, suppressed; "dropped an MQTT message");
        }
    }

    /// Authorizes a request to open a session, and closes any local connection to the same session.
    ///
    /// Returns `true` if the caller must continue with [`Mqtt::open_stored`], and `false` if it
    /// must continue with [`Mqtt::open_in_memory`].
    pub(super) fn prepare_open(
        &self,
        request: &mut SessionRequest,
        turn: &mut TurnContext,
    ) -> Result<bool, ProtocolError> {
        let old = self.connected_session(request.key);
        let stored = self.stored_session(request.key);
        self.check_takeover(&request.client, old.as_deref(), stored.as_deref())?;
        if request.expiry_s > 0 {
            self.check_open_quota(request, stored.as_deref())?;
        }

        if let Some(old) = &old {
            // As in Mosquitto, a client that resumes its session does not trigger its will.
            if old.is_persistent() && !request.clean_start {
                let will = old.state.lock().will.take();
                request.replaced = will.map(|will| (old.clone(), will));
            }
            self.close_taken_over(old, turn);
        }
        let was_persistent = stored.is_some() || old.is_some_and(|old| old.is_persistent());
        Ok(request.expiry_s > 0 || was_persistent)
    }

    /// Opens a session that ends with its connection.
    pub(super) fn open_in_memory(
        &self,
        request: SessionRequest,
        turn: &mut TurnContext,
    ) -> OpenedSession {
        self.register(request, AttachOutcome::default(), turn)
    }

    /// Creates, resumes or discards a stored session.
    ///
    /// # Errors
    /// Returns a `storage` error if the database is unavailable or another connection wins the
    /// session, and `not-allowed` if the takeover is denied.
    pub(super) async fn open_stored(
        &self,
        mut request: SessionRequest,
    ) -> Result<OpenedSession, ProtocolError> {
        let server = &self.server;
        self.opening.fetch_add(1, Ordering::Relaxed);
        let attached = self.attach(&request).await;

        // Another connection attempt may have succeeded in the meantime.
        if attached.is_err()
            && let Some((old, will)) = request.replaced.take()
            && self.connected_session(old.key).is_none()
        {
            self.restore_will(&old, will, &mut server.writer.turn());
        }

        let opened = attached.map(|attached| {
            let mut turn = server.writer.turn();
            if let Some(json) = &attached.will
                && let Ok(will) = serde_json::from_str(json)
            {
                drop(self.publish_will(will, None, &mut turn));
            }
            let opened = self.register(request, attached, &mut turn);
            if !opened.session.client.may_run_commands() {
                // The connection closed before the session was registered, so its disconnect
                // handler found nothing to detach.
                self.detach(&opened.session, &mut turn);
            }
            opened
        });
        self.opening.fetch_sub(1, Ordering::Relaxed);
        let mut opened = opened?;

        // Wait for all servers to apply the takeover. Before it responds, the server that had the
        // previous connection closes that connection and commits the session's queue.
        server.store.hints.broadcast(Hint::Sessions);
        let _ = futures::join!(self.buffer.sync(), self.await_peers(&[]));
        let Some(fence) = opened.session.fence else {
            return Ok(opened);
        };
        let stored = self.stored_session(opened.session.key);
        if stored.is_some_and(|stored| stored.fence.token > fence.token) {
            let message = "another connection has taken over this client ID";
            return Err(ProtocolError::new(Code::Storage, message));
        }

        if opened.is_resumed {
            (opened.backlog, opened.position) = self.read_queue(&opened.session, fence, 0).await?;
        }
        Ok(opened)
    }

    /// Starts delivering messages. Call this after sending `CONNACK`.
    pub(super) fn start_delivery(
        &self,
        opened: OpenedSession,
        turn: &mut TurnContext,
    ) -> Arc<LiveSession> {
        let session = opened.session;
        if let Some(will) = opened.will {
            let channel = will.channel.clone();
            session.state.lock().will = Some(will);
            self.will_store.touch(&channel, false);
        }
        session.load_stored(opened.backlog, opened.position, turn);
        session.register_filters(turn);
        if session.is_persistent() {
            // Peers may have queued more messages since the backlog was read.
            self.server.store.hints.notify_local(&Hint::Sessions);
        }
        session
    }

    /// Closes a client whose connection has ended, and detaches it from its session, unless another
    /// connection has taken that over.
    pub(super) fn disconnect(
        &self,
        key: SessionKey,
        client: &Arc<Client>,
        reason: &'static str,
        turn: &mut TurnContext,
    ) {
        // Close first, so that the client does not receive its own will.
        self.server
            .broker
            .close(client, CloseReason::Silent(reason), turn);
        if let Some(session) = self.connected_session(key)
            && session.client.key == client.key
        {
            self.detach(&session, turn);
        }
    }

    /// Withholds a client's acknowledgments until the retained messages are up to date. See
    /// [`RetainedStore::catch_up`].
    pub(super) fn catch_up_retained(self: &Arc<Self>, client: &Arc<Client>) {
        self.retained
            .catch_up(client, self.clone().await_stored_messages());
    }

    /// Waits until messages routed through the database have reached local subscriptions.
    ///
    /// This covers the durable messages and session queue entries that have been committed or
    /// submitted so far.
    async fn await_stored_messages(self: Arc<Self>) {
        let store = &self.server.store;
        // Transactions complete in order, so an empty one waits for all earlier ones.
        let _ = store.transact_without_fsync(|_| Ok(())).await;
        await_commits(store, &self.server.broker).await;
        if self.has_targets.load(Ordering::Acquire) {
            let _ = self.buffer.sync().await;
        }
    }

    /// Checks that a tenant's persistent sessions may grow by `bytes`. Fails with `too-many`.
    pub(super) fn check_session_quota(
        &self,
        owner: Tenant,
        bytes: usize,
    ) -> Result<(), ProtocolError> {
        let capacity = quota::capacity(&self.server.broker.limits) / 2;
        let usage = &self.index.read().usage;
        usage.check(owner, bytes, capacity, "persistent sessions")
    }

    fn connected_session(&self, key: SessionKey) -> Option<Arc<LiveSession>> {
        self.connected.lock().get(&key).cloned()
    }

    /// Returns the locally connected session for `key`, provided that its database ID is `id`.
    fn connected_session_by_id(&self, key: SessionKey, id: SessionId) -> Option<Arc<LiveSession>> {
        self.connected_session(key)
            .filter(|session| session.fence.is_some_and(|fence| fence.session == id))
    }

    /// Returns the locally connected session for `key`, provided that it has this fencing token.
    fn connected_session_by_token(&self, key: SessionKey, token: i64) -> Option<Arc<LiveSession>> {
        let session = self.connected_session(key)?;
        (session.fence?.token == token).then_some(session)
    }

    fn stored_session(&self, key: SessionKey) -> Option<Arc<StoredSession>> {
        self.index.read().get(key).cloned()
    }

    /// Returns how long to wait for a peer, or for a subscriber during a database outage.
    fn timeout(&self) -> Duration {
        self.server.cluster.peer_timeout.max(lease::INDEX_LEASE)
    }

    /// Claims a stored session by acquiring its next fencing token.
    async fn attach(&self, request: &SessionRequest) -> Result<AttachOutcome, ProtocolError> {
        let SessionRequest { client, key, .. } = request;
        let identity = MqttIdentity {
            key: key.to_string(),
            client_id: request.client_id.clone(),
            name: client.name().to_string(),
            principal: client.principal(),
            owner: client.tenant(),
            extra_bytes: extra_bytes(request),
            connected_server: Some(self.server.broker.origin.clone()),
            expiry_s: request.expiry_s,
        };

        for _ in 0..ATTACH_ATTEMPTS {
            let _ = self.buffer.sync().await;
            let stored = self.stored_session(*key);
            self.check_takeover(client, None, stored.as_deref())?;
            let is_revoked = stored
                .as_ref()
                .is_some_and(|old| self.is_revoked(old, clock::timestamp()));
            let store = &self.server.store;
            let claim = AttachRequest {
                identity: identity.clone(),
                is_clean: request.clean_start || is_revoked,
                expected: stored.map(|old| old.fence),
                discard_if_expired: store.may_expire(),
            };
            let attach = store.transact(move |sql| sessions::attach(sql, &claim));
            if let Some(attached) = attach.await? {
                return Ok(attached);
            }
        }
        let message = "other connections keep taking over this client ID; try again";
        Err(ProtocolError::new(Code::Storage, message))
    }

    /// Returns `true` if the principal of a session's last login is revoked or unknown.
    fn is_revoked(&self, session: &StoredSession, now: Timestamp) -> bool {
        let access = &self.server.access;
        let principal = &session.login.principal;
        access.check_not_revoked(principal, now).is_err()
    }

    /// Starts reading the entries of a session's stored queue that follow the position `after`. The
    /// future resolves to those that are not already in memory, and the last position.
    fn read_queue(
        &self,
        session: &LiveSession,
        fence: Fence,
        after: i64,
    ) -> impl Future<Output = Result<(Vec<QueueEntry>, i64), ProtocolError>> + use<> {
        let tenant = session.client.tenant().id;
        self.server.store.query(tenant, move |sql| {
            let jobs = session_queue::read(sql, fence.session, after)?;
            // A session's queue stores each job's position in `due_at`.
            let position = jobs.last().map_or(after, |job| job.due_at.unix_ms());
            let entries = jobs
                .iter()
                .filter_map(|job| record::decode(job, fence.token));
            Ok((entries.collect(), position))
        })
    }

    /// Creates the in-memory session, and closes any local connection that it replaces.
    fn register(
        &self,
        request: SessionRequest,
        attached: AttachOutcome,
        turn: &mut TurnContext,
    ) -> OpenedSession {
        let key = request.key;
        let state = SessionState {
            outbound: Some(request.outbound),
            filters: attached.subscriptions.into_iter().map(Into::into).collect(),
            unreleased_packet_ids: attached.received.into_iter().collect(),
            expiry_s: request.expiry_s,
            // The previous connection's will applies until `CONNACK` is sent.
            will: request.replaced.map(|(_, will)| will),
            ..SessionState::default()
        };
        let session = Arc::new(LiveSession {
            key,
            server: self.server.clone(),
            client: request.client,
            fence: attached.fence,
            buffer: self.buffer.clone(),
            is_deferring: AtomicBool::new(false),
            state: Mutex::new(state),
        });

        let old = self.connected.lock().insert(key, session.clone());
        if let Some(old) = old {
            self.close_taken_over(&old, turn);
        }
        OpenedSession {
            session,
            is_resumed: attached.is_resumed,
            will: request.will,
            backlog: Vec::new(),
            position: 0,
        }
    }

    fn check_open_quota(
        &self,
        request: &SessionRequest,
        old: Option<&StoredSession>,
    ) -> Result<(), ProtocolError> {
        let owner = request.client.tenant();
        if old.is_some_and(|old| old.owner == owner) {
            // A client over quota may still resume its session, but may not add a large will.
            return match extra_bytes(request) {
                ..=SESSION_BYTES => Ok(()),
                bytes => self.check_session_quota(owner, bytes),
            };
        }
        // An anonymous address has the same limit for persistent sessions as for connections. A
        // limit of 0 means unlimited.
        let max = self.server.access.quota.connections as usize;
        if owner.tier == Tier::Anonymous
            && (1..=self.index.read().counts.used_by(owner)).contains(&max)
        {
            return Err(exceeded("persistent sessions"));
        }
        let bytes = SESSION_BYTES + extra_bytes(request) + old.map_or(0, |old| old.bytes());
        self.check_session_quota(owner, bytes)
    }

    /// Checks that a client may take over a session. Only a client whose access token has fewer
    /// permissions than its account can fail this check.
    ///
    /// If the session was opened with another credential, the token must have read permission for
    /// all of the session's filters. Otherwise, the takeover would discard messages that the token
    /// has no access to.
    fn check_takeover(
        &self,
        client: &Client,
        connected: Option<&LiveSession>,
        stored: Option<&StoredSession>,
    ) -> Result<(), ProtocolError> {
        let access = &self.server.access;
        let login = client.login();
        if !access.is_restricted(login.as_deref()) {
            return Ok(());
        }
        let (principal, filters) = match (connected, stored) {
            (Some(session), _) => (
                session.client.principal(),
                session.state.lock().filters.clone(),
            ),
            (None, Some(stored)) => (stored.login.principal.clone(), stored.filters()),
            (None, None) => return Ok(()),
        };

        let mut patterns = filters
            .iter()
            .filter_map(|filter| Some(filter.parse().ok()?.pattern));
        if principal == client.principal()
            || patterns.all(|pattern| {
                access.can_see(login.as_deref(), SubjectKind::Channel, pattern.as_str())
            })
        {
            return Ok(());
        }
        let message =
            "this client ID has a session that your token may not read; choose another client ID";
        Err(ProtocolError::new(Code::NotAllowed, message))
    }

    /// Closes a connection whose client ID was claimed by a new one.
    fn close_taken_over(&self, session: &Arc<LiveSession>, turn: &mut TurnContext) {
        let error =
            ProtocolError::new(Code::NameTaken, "another connection has the same client ID");
        self.close(&session.client, error, turn);
        self.detach(session, turn);
    }

    /// Detaches a session from its connection, stores its unacknowledged messages, and publishes or
    /// schedules its will.
    fn detach(&self, session: &Arc<LiveSession>, turn: &mut TurnContext) {
        if !session.is_persistent() {
            self.queue_redelivery(session, turn);
        }

        let will = self.take_will(session);
        let mut will = will.map(|will| session.pending_will(will));
        let mut state = session.state.lock();
        if let Some(mut outbound) = state.outbound.take() {
            session.submit_progress(&mut outbound, true, turn);
            self.push_detach(session, state.expiry_s, &mut will, turn);
        }
        drop(state);

        let mut connected = self.connected.lock();
        let current = connected.get(&session.key);
        if current.is_some_and(|current| Arc::ptr_eq(current, session)) {
            connected.remove(&session.key);
        }
        drop(connected);

        if let Some(will) = will {
            drop(self.publish_will(will, None, turn));
        }
    }

    /// Publishes or schedules the will of a replaced connection whose successor failed to open the
    /// session.
    fn restore_will(&self, old: &LiveSession, will: Box<Will>, turn: &mut TurnContext) {
        let mut will = Some(old.pending_will(will));
        let expiry_s = old.state.lock().expiry_s;
        self.push_detach(old, expiry_s, &mut will, turn);
        if let Some(will) = will {
            drop(self.publish_will(will, None, turn));
        }
    }

    /// Buffers the write that detaches a persistent session. If `will` has a delay, it is taken and
    /// stored in the same write.
    fn push_detach(
        &self,
        session: &LiveSession,
        expiry_s: u32,
        will: &mut Option<PendingWill>,
        turn: &TurnContext,
    ) {
        let Some(fence) = session.fence else {
            return;
        };
        let delayed = will.take_if(|pending| pending.will.delay_s > 0 && expiry_s > 0);
        let will = delayed.map(|pending| {
            let json = serde_json::to_string(&pending).expect("a will serializes to JSON");
            (pending.will.delay_s, json)
        });
        let detach = Mutation::Detach { expiry_s, will };
        self.buffer
            .push_change(session.key, fence, detach, turn.now.instant);
    }
}

/// Returns the bytes that a session is charged for its client ID and its will.
fn extra_bytes(request: &SessionRequest) -> usize {
    let will = request.will.as_ref();
    request.client_id.len() + will.map_or(0, |will| will.message.byte_len())
}
