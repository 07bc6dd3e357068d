//! The context of a command: [`Server`], [`Caller`] and [`Call`].

pub(crate) mod lists;
mod owned;
mod read_queue;
pub(crate) mod slot;
pub(crate) mod task;
pub mod usage;

pub use self::owned::OwnedCall;
pub(crate) use self::owned::SqlResult;

use self::owned::RunningCommands;
use super::publish::effects::EffectContext;
use crate::accounts::oidc::{OidcConfig, RelyingParty};
use crate::accounts::state::{AccountsState, InvitationDefaults};
use crate::accounts::sync::AclSync;
use crate::channels::sync::ChannelSync;
use crate::chat::state::ChatState;
use crate::chat::sync::Conversations;
use crate::clients::state::Watchers;
use crate::paging::delivery::DeliveryService;
use crate::paging::monitors::cache::MonitorCache;
use crate::paging::state::PagingState;
use crate::publish::claims::Claims;
use crate::publish::retries::Retries;
use crate::schedules::timers::Schedules;
use event_listener::Event;
use futures::future::BoxFuture;
use hubbub_auth::{AccessControl, OPERATOR_NAME, Visibility};
use hubbub_broker::outbox::format;
use hubbub_broker::quota::{Quotas, RateLimiter};
use hubbub_broker::{
    Broker, ChannelPolicy, Client, CloseReason, CommitStatus, Login, Now, Principal, TurnContext,
    random_name,
};
use hubbub_cluster::rpc::{Procedure, Rpc};
use hubbub_cluster::{ClusterView, LocalServer};
use hubbub_net::files::data_dir::Marker;
use hubbub_net::logging::audit::Actor;
use hubbub_net::rt;
use hubbub_net::writer::SocketWriter;
use hubbub_services::{Authorizer, Services};
use hubbub_shared::Timestamp;
use hubbub_shared::datetime::{Tense, When};
use hubbub_shared::encoding::text::pluralize;
use hubbub_shared::encoding::{Outgoing, Payload};
use hubbub_shared::message::{Headers, alert};
use hubbub_shared::names::{ClientName, Pattern, quote};
use hubbub_shared::protocol::access::{Permission, SubjectKind};
use hubbub_shared::protocol::command::{ArgKind, Command, CommandFlag, RequiredAccess, Value};
use hubbub_shared::protocol::error::{Code, DenialReason, ProtocolError};
use hubbub_shared::protocol::limits::{Limits, MAX_COMMAND_CHANNELS};
use hubbub_shared::protocol::reply::{Done, Reply};
use hubbub_shared::zone::ClientZone;
use hubbub_store::Database;
use hubbub_store::messages::retention::policy::RetentionPolicy;
use hubbub_store::{Store, run_store_callbacks};
use parking_lot::Mutex;
use read_queue::ReadQueue;
use serde::Serialize;
use serde::de::DeserializeOwned;
use std::sync::atomic::AtomicBool;
use std::sync::atomic::Ordering;
use std::sync::{Arc, OnceLock};
use std::time::Duration;

/// Maximum size of a line or frame from a client that must still log in, in bytes. Passwords are at
/// most 1,000 bytes.
const MAX_PRE_LOGIN_BYTES: usize = 4 << 10;

/// An index of the channels that have a retained message.
pub trait RetainedChannels: Send + Sync {
    /// Makes all servers save the updates that they have accepted, and refreshes the index. Times
    /// out if the database or a peer is unavailable.
    fn flush_all_servers(self: Arc<Self>) -> BoxFuture<'static, ()>;

    /// Returns the first `limit` visible channels that match `pattern`, in byte order. Unless the
    /// database is failing, it then contains their messages.
    fn find(
        self: Arc<Self>,
        pattern: Pattern,
        visibility: Visibility,
        limit: usize,
    ) -> BoxFuture<'static, Vec<String>>;
}

/// The identity and options of a [`Server`].
pub struct ServerConfig {
    pub local: LocalServer,
    pub access: AccessControl,
    pub limits: Limits,
    pub retention: RetentionPolicy,
    /// See [`Server::has_shared_database`].
    pub has_shared_database: bool,
    /// The database's marker file, or `None` for an in-memory database.
    pub marker: Option<Marker>,
    /// The maximum number of threads for CPU-intensive requests.
    pub workers: usize,
    pub invitation_defaults: InvitationDefaults,
    /// The identity provider for single sign-on, if there is one.
    pub oidc: Option<OidcConfig>,
    pub delivery: hubbub_notify::SenderConfig,
}

/// The components of a server that protocols and commands operate on.
pub struct Server {
    /// Clients, channels and subscriptions.
    pub broker: Arc<Broker>,
    /// Sends the queued output of clients and peers.
    pub writer: Arc<SocketWriter>,
    /// Registered services and pending requests.
    pub services: Arc<Services>,
    /// Cluster membership and the connections to other servers.
    pub cluster: Arc<ClusterView>,
    /// Calls procedures on peers.
    pub rpc: Rpc,
    /// Authentication and authorization.
    pub access: Arc<AccessControl>,
    /// The resources that each tenant holds.
    pub quotas: Arc<Quotas>,
    read_queue: Arc<ReadQueue>,
    running: RunningCommands,
    /// Whether the last read of stored history has failed. Consecutive failures are logged once.
    pub(super) is_history_failing: Arc<AtomicBool>,
    /// Commits changes to channel metadata, and applies those made by peers.
    pub channel_sync: Arc<ChannelSync>,
    /// Delivers messages and pages to targets outside the hub.
    pub delivery: Arc<DeliveryService>,
    /// The components that a durable publish updates in its transaction.
    pub effects: Arc<EffectContext>,
    /// Recognizes retries that have no idempotency key.
    pub(crate) retries: Arc<Retries>,
    pub(crate) claims: Arc<Claims>,
    /// Runs transactions and queries.
    pub store: Arc<Store>,
    /// Logins, tokens and invitations.
    pub accounts: AccountsState,
    pub(crate) chat: ChatState,
    pub(crate) paging: PagingState,
    /// The clients that are told when lists change.
    pub(crate) watchers: Watchers,
    pub schedules: Schedules,
    /// The index of MQTT's retained messages, which registers itself when that protocol starts.
    pub retained_channels: OnceLock<Arc<dyn RetainedChannels>>,
    /// Notified when a drain (a graceful shutdown) is requested.
    drain_requested: Event,
    drain_timeout: Mutex<Option<Duration>>,
    /// The reduced limits for clients that must log in before they can do anything else.
    pre_login_limits: Limits,
}

impl Server {
    /// Restores a server from its database, and starts the store and the writer. Fails if the
    /// database cannot be read.
    pub fn new(
        config: ServerConfig,
        mut database: Box<dyn Database>,
    ) -> std::result::Result<Arc<Server>, hubbub_store::Error> {
        let mut access = config.access;
        let relying_party = config.oidc.map(|oidc| {
            access.enable_sso();
            Arc::new(RelyingParty::new(oidc, &config.delivery))
        });
        let access = Arc::new(access);
        let authorizer = service_authorizer(access.clone());
        let services = Arc::new(Services::new(config.workers, authorizer));
        let cluster = Arc::new(ClusterView::new(
            config.local,
            services.clone(),
            access.clone(),
        ));
        let policy = ChannelPolicy {
            private: access.private.clone(),
            retention_rules: config.retention.rules.clone(),
        };
        let broker = Arc::new(Broker::new(
            &cluster.name,
            &cluster.origin,
            config.limits,
            policy,
            vec![services.clone(), cluster.clone()],
        ));
        let mut setup_key = None;
        if config.has_shared_database {
            hubbub_store::restore(&mut *database, &config.retention, &broker)?;
            crate::accounts::db::acl::restore(&mut *database.reader()?, &access)?;
            setup_key = crate::accounts::setup_key::load(&mut *database);
        }

        let writer = SocketWriter::start(broker.clone());
        let store = Arc::new(Store::start(
            database,
            config.marker,
            &broker,
            cluster.peers.hints.clone(),
            Some(access.clone()),
        )?);
        rt::spawn(run_store_callbacks(store.clone(), writer.clone()));

        let max_frame = broker.limits.max_frame.min(MAX_PRE_LOGIN_BYTES);
        let quotas = Quotas::new(broker.limits.clone(), cluster.access.quota);
        let conversations = Conversations::new(cluster.clone(), store.clone(), writer.clone());
        let conversations = Arc::new(conversations);
        let monitors = Arc::new(MonitorCache::new(access.private.clone()));
        let channel_sync = Arc::new(ChannelSync::new(
            &cluster,
            store.clone(),
            &writer,
            conversations.clone(),
            quotas.clone(),
            monitors.clone(),
        ));
        let delivery = DeliveryService::new(&cluster, store.clone(), &writer, config.delivery);
        let delivery = Arc::new(delivery);
        Ok(Arc::new(Server {
            rpc: Rpc::new(&cluster, &writer),
            retries: Arc::new(Retries::new(cluster.clone(), Rpc::new(&cluster, &writer))),
            claims: Arc::default(),
            pre_login_limits: Limits {
                max_line: broker.limits.max_line.min(MAX_PRE_LOGIN_BYTES),
                max_frame,
                max_packet: max_frame,
                ..broker.limits.clone()
            },
            effects: Arc::new(EffectContext {
                cluster: cluster.clone(),
                delivery: delivery.clone(),
                channel_sync: channel_sync.clone(),
                monitors,
                quotas: quotas.clone(),
                access: access.clone(),
                default_channels: config.invitation_defaults.channels.clone(),
            }),
            delivery,
            channel_sync,
            quotas,
            read_queue: ReadQueue::new(broker.limits.max_memory).into(),
            running: RunningCommands::default(),
            is_history_failing: Arc::default(),
            retained_channels: OnceLock::new(),
            accounts: AccountsState::new(
                AclSync::new(cluster.clone(), store.clone(), &writer),
                config.workers,
                relying_party,
                config.invitation_defaults,
                setup_key,
            ),
            chat: ChatState::new(conversations),
            paging: PagingState::default(),
            watchers: Watchers::default(),
            schedules: Schedules::new(&store),
            writer,
            broker,
            services,
            access,
            cluster,
            store,
            drain_requested: Event::new(),
            drain_timeout: Mutex::default(),
        }))
    }

    /// Registers the handler of a procedure that peers call.
    pub(crate) fn serve_procedure<A, R, F>(
        self: &Arc<Self>,
        procedure: &Procedure<A, R>,
        handler: impl Fn(Arc<Server>, A) -> F + Send + Sync + 'static,
    ) where
        A: DeserializeOwned,
        R: Serialize,
        F: Future<Output = Result<R>> + Send + 'static,
    {
        // Weak, because the server owns its handlers.
        let server = Arc::downgrade(self);
        self.rpc.serve(procedure, move |argument| {
            let result = server.upgrade().map(|server| handler(server, argument));
            async {
                let stopped = || ProtocolError::new(Code::Draining, "the server has stopped");
                result.ok_or_else(stopped)?.await
            }
        });
    }

    /// Returns `false` in a cluster with `--store memory`. Each of its servers has a database of its
    /// own, which holds only that server's MQTT sessions and retained messages.
    pub fn has_shared_database(&self) -> bool {
        self.broker.channels.tail.origin().is_some()
    }

    /// Fails with `storage` unless the servers [share a database](Server::has_shared_database).
    /// Call this before using state that must be the same on all servers.
    pub fn require_shared_database(&self) -> Result<()> {
        if self.has_shared_database() {
            return Ok(());
        }
        let message = "this operation requires a shared database, but the cluster runs with \
                       --store memory; use --store postgres://…";
        Err(ProtocolError::new(Code::Storage, message))
    }

    /// Fails with `not-allowed` unless `caller` has `permission` on a channel or pattern.
    #[inline]
    pub fn authorize(&self, caller: &Caller, permission: Permission, channel: &str) -> Result<()> {
        caller.authorize(permission, SubjectKind::Channel, channel, &self.access)
    }

    /// Returns `true` if `login` has a restricted token, or is a [program](Server::is_program).
    pub(crate) fn is_script(&self, login: Option<&Login>) -> bool {
        let account = login.and_then(Login::account);
        self.access.is_restricted(login) || account.is_some_and(|name| self.is_program(name))
    }

    /// Returns `true` if the account with this name exists, and
    /// [is a program's](crate::paging::delivery::DeliveryTable::is_program).
    pub(crate) fn is_program(&self, name: &str) -> bool {
        let table = self.delivery.table();
        let cache = self.access.cache();
        cache.account(name).is_some_and(|it| table.is_program(it))
    }

    /// Returns the limits that apply to a caller. Clients that must still log in get smaller
    /// buffers.
    pub fn limits_for(&self, caller: &Caller) -> &Limits {
        if caller.is_authenticated() || self.access.has_any_permission(None, None) {
            &self.broker.limits
        } else {
            &self.pre_login_limits
        }
    }

    /// Requests a drain, after which the server stops within `timeout`.
    pub fn request_drain(&self, timeout: Duration) {
        self.drain_timeout.lock().get_or_insert(timeout);
        self.cluster.set_leaving();
        self.drain_requested.notify(usize::MAX);
    }

    /// Waits until a drain has been requested.
    pub async fn drain_requested(&self) {
        let requested = self.drain_requested.listen();
        if self.drain_timeout().is_none() {
            requested.await;
        }
    }

    /// Returns the time within which the server must stop, if a drain was requested.
    pub fn drain_timeout(&self) -> Option<Duration> {
        *self.drain_timeout.lock()
    }

    /// Closes all clients, with advice on when and where to reconnect. The suggested delays are
    /// jittered to avoid a thundering herd.
    ///
    /// If `skip_busy` is set, a client stays connected while it is waiting for a service response,
    /// or still owes a response or a job acknowledgment. Call this method again as those complete.
    /// If `skip_busy` is not set, pending requests and reads fail with `draining`.
    /// Any other command gets no reply, because it may yet commit.
    pub fn drain_clients(&self, skip_busy: bool, turn: &mut TurnContext) {
        let Server {
            broker, services, ..
        } = self;
        broker.begin_drain(turn);
        if !skip_busy {
            services.fail_all(&broker.draining_error(), broker, turn);
            self.running.cancel_all(turn);
        }

        for client in broker.clients.all() {
            if skip_busy
                && (services.has_assigned(&client)
                    || broker.groups.deliveries.has_in_flight(&client))
            {
                continue;
            }
            if skip_busy && client.is_waiting() {
                // A busy publisher would otherwise never stop waiting.
                if client.has_pipeline() {
                    client.is_input_stopped.store(true, Ordering::Relaxed);
                }
                continue;
            }

            let mut alternatives = self.cluster.drain_targets();
            // Clients can reconnect sooner if another server is available.
            let (advice, retry_ms) = match alternatives.first() {
                Some(_) if client.is_proxied() => {
                    alternatives.clear();
                    ("reconnect now".to_owned(), fastrand::u64(0..200))
                }
                Some(addr) => (format!("reconnect to {addr}"), fastrand::u64(0..200)),
                None => ("reconnect shortly".to_owned(), fastrand::u64(200..1500)),
            };
            let notice = format!("{} is shutting down; {advice}", broker.name);
            broker.send(&client, &Outgoing::Notice("drain", &notice), 0, turn);
            let reason = CloseReason::Reconnect(broker.draining_error(), retry_ms, alternatives);
            broker.close(&client, reason, turn);
        }
    }
}

/// The identity on whose behalf a command runs.
#[derive(Clone)]
pub struct Caller {
    /// The display name.
    pub name: ClientName,
    /// The login, if the caller has one.
    pub login: Option<Arc<Login>>,
    /// The connection, or `None` for deferred work such as a scheduled message.
    pub client: Option<Arc<Client>>,
    /// The rate limiter that the caller's messages are charged to, if any.
    pub rate: Option<Arc<RateLimiter>>,
    /// Set if the client has asked for its durable publishes to stay in order. Once a commit fails,
    /// this commit status records the failure, and the publishes queued behind that commit fail too.
    pub pipeline_status: Option<CommitStatus>,
    /// The number of routes that the current HTTP request has passed through, if a route sent it.
    pub hops: Option<u8>,
    /// Whether the caller is sending a UnifiedPush message, for which
    /// [`AccessControl::may_only_push`] is sufficient.
    pub is_pushing: bool,
    /// Whether activity monitors ignore the caller's messages.
    pub skips_monitor: bool,
    /// The zone of the times that the caller types, and of those in the sentences that it gets.
    pub zone: ClientZone,
}

impl Caller {
    /// Creates a caller from the current state of a connection.
    pub fn new(client: Arc<Client>) -> Caller {
        Caller {
            name: client.name(),
            login: client.login(),
            rate: client.rate_limiter(),
            client: Some(client),
            pipeline_status: None,
            hops: None,
            is_pushing: false,
            skips_monitor: false,
            zone: ClientZone::default(),
        }
    }

    /// Creates a caller without a connection, for deferred work such as a scheduled message or an
    /// MQTT will. Call this when the work runs.
    ///
    /// If an account has reserved `name` since the work was deferred, the caller gets its default
    /// name instead.
    ///
    /// # Errors
    /// `not-allowed` if the principal was revoked.
    pub fn deferred(
        name: ClientName,
        login: Arc<Login>,
        access: &AccessControl,
        now: Timestamp,
    ) -> Result<Caller> {
        access.check_not_revoked(&login.principal, now)?;
        let name = match access.check_name(&name, Some(&login)) {
            Ok(_) => name,
            Err(error) => default_name(&login.principal).ok_or(error)?,
        };
        Ok(Caller {
            name,
            login: Some(login),
            client: None,
            rate: None,
            pipeline_status: None,
            hops: None,
            is_pushing: false,
            skips_monitor: false,
            zone: ClientZone::default(),
        })
    }

    /// Adds [`Caller::hops`] to the headers of a message that the caller publishes, so that routing
    /// loops end.
    pub fn add_hops(&self, headers: &mut Headers<'_>) {
        if let Some(hops) = self.hops {
            headers.set(alert::HOPS, &hops.to_string());
        }
    }

    /// Returns the identity that the caller acts under.
    pub fn principal(&self) -> &Principal {
        self.login
            .as_ref()
            .map_or(&Principal::Anonymous, |login| &login.principal)
    }

    /// Returns `true` if the caller is an account or the operator.
    pub(crate) fn is_authenticated(&self) -> bool {
        *self.principal() != Principal::Anonymous
    }

    /// Returns the caller as the author of a change.
    pub(crate) fn actor(&self) -> Actor {
        let addr = self.client.as_ref().map(|client| client.ip());
        Actor::new(self.principal(), self.name.as_str(), addr)
    }

    /// Returns `true` if the caller uses the native text protocol.
    pub fn uses_text_protocol(&self) -> bool {
        self.client
            .as_ref()
            .is_some_and(|client| *client.format() == format::TEXT)
    }

    /// Reloads the name, login and rate limiter from the connection, for example after a login.
    pub fn refresh(&mut self) {
        if let Some(client) = &self.client {
            self.name = client.name();
            self.login = client.login();
            self.rate = client.rate_limiter();
        }
    }

    /// Charges outgoing messages to the caller's rate limit, if it has one. Fails with
    /// `rate-limited` if the limit is exceeded.
    #[inline]
    pub fn charge_rate_limit(
        &self,
        messages: usize,
        bytes: impl FnOnce() -> usize,
        now: Now,
    ) -> Result<()> {
        match &self.rate {
            Some(rate) => rate.try_acquire(messages as u64, bytes() as u64, now.instant),
            None => Ok(()),
        }
    }

    /// Returns the largest number of messages that may be charged to the rate limit in one batch.
    #[inline]
    pub(super) fn max_batch_len(&self) -> usize {
        self.rate
            .as_ref()
            .map_or(usize::MAX, |rate| rate.max_batch_len())
    }

    /// Checks that the caller has `permission` on a channel, a service or a user.
    #[inline]
    pub fn authorize(
        &self,
        permission: Permission,
        kind: SubjectKind,
        name: &str,
        access: &AccessControl,
    ) -> Result<()> {
        let login = self.login.as_deref();
        access.authorize(login, self.client.as_deref(), permission, kind, name)
    }

    /// Returns the caller's connection. Fails with `not-allowed` if it has none.
    pub fn client(&self) -> Result<&Arc<Client>> {
        let message = "this operation requires an open connection";
        self.client
            .as_ref()
            .ok_or_else(|| ProtocolError::new(Code::NotAllowed, message))
    }
}

/// Returns the name that a principal's connection has unless it chooses another.
pub(super) fn default_name(principal: &Principal) -> Option<ClientName> {
    match principal {
        Principal::Account(account, _) => ClientName::parse(&account.name).ok(),
        Principal::Operator => ClientName::parse(OPERATOR_NAME).ok(),
        Principal::Anonymous => random_name(),
    }
}

/// One invocation of a command.
pub struct Call<'a> {
    pub server: &'a Arc<Server>,
    pub caller: &'a mut Caller,
    pub command: &'a Command<'a>,
    pub turn: &'a mut TurnContext,
}

/// The state of a command when [`run`](crate::run) returns.
#[allow(clippy::large_enum_variant)] // most commands reply at once, and a box would allocate
pub enum Outcome {
    /// The command is complete.
    Reply(Reply),
    /// The reply will be sent on the caller's connection. The caller's next command may run.
    Deferred,
    /// The reply will be sent on the caller's connection. The caller's next command must wait; see
    /// [`CommandSlot`](crate::CommandSlot).
    Running,
}

/// The result of an operation.
pub type Result<T> = std::result::Result<T, ProtocolError>;

/// Returns a reply that has only a summary.
pub fn text_reply(text: impl Into<String>) -> Reply {
    Reply::Done(Done::new(text.into()))
}

/// Completes a command without data. Clients of the text protocol receive `text`.
pub fn reply_done(text: impl Into<String>) -> Result<Outcome> {
    Ok(Outcome::Reply(text_reply(text)))
}

/// Returns the error for a channel that exists on no server.
pub(super) fn no_such_channel(name: &str) -> ProtocolError {
    let message = format!("channel {} does not exist", quote(name));
    ProtocolError::new(Code::NoSuchChannel, message)
}

/// Parses an optional argument that is a point in time. This may read files.
///
/// # Errors
/// `bad-argument` if it is not a time, or is a local time in an unknown `zone`.
pub(crate) fn parse_time(
    command: &Command<'_>,
    name: &str,
    tense: Tense,
    zone: &ClientZone,
    now: Timestamp,
) -> Result<Option<Timestamp>> {
    let Some(text) = command.word(name)? else {
        return Ok(None);
    };
    let when: When = text.parse()?;
    when.resolve(now, tense, || zone.rules()).map(Some)
}

/// Trims a short stored string, such as a topic, and checks its length. `field` names it in the
/// error message.
pub fn validate_short_text(text: &str, field: &str) -> Result<String> {
    let max = hubbub_shared::protocol::limits::MAX_SHORT_TEXT_BYTES;
    let text = text.trim();
    if text.len() > max {
        let excess = text[text.floor_char_boundary(max)..].chars().count();
        let message = format!("{field} is too long by {}", pluralize(excess, "character"));
        return Err(ProtocolError::new(Code::TooLarge, message));
    }
    Ok(text.to_owned())
}

/// Returns an optional argument that has passed [`validate_short_text`].
pub(crate) fn short_text(command: &Command<'_>, name: &str, field: &str) -> Result<Option<String>> {
    let text = command.text(name)?;
    text.map(|it| validate_short_text(&it, field)).transpose()
}

/// Returns an argument that may be text or any JSON value.
pub(super) fn payload<'a>(command: &Command<'a>, name: &str) -> Option<Payload<'a>> {
    command.value(name).map(|value| match value {
        Value::Text(text) => Payload::Text(text),
        Value::Json(raw) => Payload::Json(raw),
    })
}

/// Parses an optional argument as a channel pattern.
pub(crate) fn optional_pattern(command: &Command<'_>, name: &str) -> Result<Option<Pattern>> {
    let text = command.text(name)?;
    text.as_deref().map(Pattern::parse).transpose()
}

/// Checks that the caller has the permissions that the command's
/// [`CommandSpec`](hubbub_shared::protocol::command::CommandSpec) requires, according to `access`.
pub(crate) fn check_permissions(
    server: &Server,
    access: &AccessControl,
    caller: &Caller,
    command: &Command<'_>,
) -> Result<()> {
    check_required_access(server, access, caller, command)?;
    if command.spec.has(CommandFlag::Scripts) || !server.is_script(caller.login.as_deref()) {
        return Ok(());
    }
    let message = format!(
        "{} is for people, and not for a restricted token or a program's token; log in to a \
         person's account, or ask an admin",
        command.spec.name
    );
    Err(ProtocolError::denied(DenialReason::AccessDenied, message))
}

fn check_required_access(
    server: &Server,
    access: &AccessControl,
    caller: &Caller,
    command: &Command<'_>,
) -> Result<()> {
    let login = caller.login.as_deref();
    let (permission, kind) = match command.spec.required_access {
        RequiredAccess::Public => return Ok(()),
        RequiredAccess::Admin => return access.require_admin(login, command.spec.name),
        RequiredAccess::AnyPermission => return access.require_any_permission(login),
        RequiredAccess::Read(kind) => (Permission::Read, kind),
        RequiredAccess::Write(kind) => (Permission::Write, kind),
    };

    for arg in command.spec.subject_args(kind) {
        let words = match arg.kind {
            ArgKind::Words | ArgKind::JsonOnly => command.words(arg.name)?,
            _ => command.text(arg.name)?.into_iter().collect(),
        };
        check_channel_count(words.len(), server.broker.limits.max_subscriptions)?;
        for word in words {
            // A client name may be qualified with a server, as in `bob@alpha`.
            let name = if kind == SubjectKind::Person {
                word.split('@').next().unwrap_or_default()
            } else {
                &word
            };
            caller.authorize(permission, kind, name, access)?;
        }
    }
    Ok(())
}

/// Fails with `too-many` if `count` exceeds `max` or [`MAX_COMMAND_CHANNELS`]. Call this before
/// authorizing the individual channels.
pub fn check_channel_count(count: usize, max: usize) -> Result<()> {
    let max = max.min(MAX_COMMAND_CHANNELS);
    if count > max {
        return Err(ProtocolError::new(
            Code::TooMany,
            format!("one command may name at most {max} channels"),
        ));
    }
    Ok(())
}

/// Returns a callback that re-authorizes pending requests. The caller or the provider may have lost
/// a permission or its login since the request was sent.
fn service_authorizer(access: Arc<AccessControl>) -> Authorizer {
    Box::new(move |client, permission, service, now| {
        if access.is_open() {
            return Ok(());
        }
        let login = client.login();
        access.check_address(client.ip(), now)?;
        if let Some(login) = &login {
            access.check_not_revoked(&login.principal, now)?;
        }
        access.authorize(
            login.as_deref(),
            Some(client),
            permission,
            SubjectKind::Service,
            service,
        )
    })
}
