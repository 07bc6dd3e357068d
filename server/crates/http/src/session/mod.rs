//! Per-connection state: authenticates each request and executes commands for the handlers.

pub(crate) mod completion;
pub(crate) mod credentials;
pub(crate) mod origin;
pub(crate) mod proxy;

use self::completion::ResponseTask;
use self::credentials::Credentials;
use super::error::HttpError;
use super::request::HttpRequest;
use super::routes::metrics::Metrics;
use super::transport::SharedSocket;
use crate::routes::status::StatusCache;
use hubbub_services::pool::WorkerPool;
use hubbub_shared::clock;

use crate::WebConfig;
use hubbub_app::attachments::Attachments;
use hubbub_app::{Call, Caller, CommandSlot, Outcome, PendingLogin, Server};
use hubbub_broker::{
    ANONYMOUS_PREFIX, Client, CommandResult, FlowControl, Now, PendingCommand, TurnContext,
};
use hubbub_net::connection_handler::{PUBLISHER_PAUSE, Protocol, wait_until};
use hubbub_net::listener::ProtocolFactory;
use hubbub_net::rt;
use hubbub_shared::names::ClientName;
use hubbub_shared::protocol::command::Command;
use hubbub_shared::protocol::error::ProtocolError;
use std::net::IpAddr;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};

/// State shared by all HTTP connections.
pub struct HttpContext {
    pub server: Arc<Server>,
    /// The HTTP configuration, including the base URL, allowed origins and trusted proxies.
    pub web: WebConfig,
    /// The attachment store, or `None` if attachments are disabled.
    pub files: Option<Arc<Attachments>>,
    /// State retained between scrapes of `/metrics`.
    pub metrics: Metrics,
    /// The rendered status page.
    pub status: StatusCache,
    /// A dedicated thread for rendering ntfy message templates, so that notifications do not wait
    /// behind other work.
    pub template_pool: WorkerPool,
    /// Creates the native protocol for WebSockets at `/v1/connect`.
    pub native_protocol: ProtocolFactory,
    /// Other protocols available over WebSockets, by name. The name is both the URL path and the
    /// WebSocket subprotocol. These protocols receive raw message payloads and write WebSocket
    /// frames themselves.
    pub websocket_protocols: Vec<(&'static str, ProtocolFactory)>,
    /// The total number of requests counted by [`HttpSession::count_request`].
    pub request_count: AtomicU64,
}

/// The protocol that takes over a connection after a response.
pub(super) enum Successor {
    /// A protocol whose output becomes the response body.
    Body(Box<dyn Protocol>),
    /// A protocol that takes over the socket after a 101 response.
    Upgrade(Box<dyn Protocol>),
}

/// The state of one HTTP connection.
pub(super) struct HttpSession {
    pub shared: Arc<HttpContext>,
    pub client: Arc<Client>,
    pub caller: Caller,
    pub socket: Arc<SharedSocket>,
    /// Whether the current request body is large enough to fill subscribers' outboxes.
    pub has_large_body: bool,
    /// Whether the current request is pipelined and may skip the wait for its messages to be
    /// flushed to subscribers. Only the first request in each batch of pipelined requests waits.
    pub is_batched: bool,
    /// The remaining work for the current response.
    pub completion: Option<ResponseTask>,
    /// The protocol to which the current response passes the connection.
    pub successor: Option<Successor>,
    /// The credentials of the last login. A proxy may send requests from many users over one
    /// connection.
    credentials: Option<Credentials>,
    /// The ACL version at the last login. When it changes, the credentials are verified again.
    acl_version: u64,
    /// Whether the previous request gave the client a name, through the user name in its
    /// credentials.
    is_named: bool,
    /// Whether a trusted proxy has forwarded a request on this connection.
    is_forwarded: bool,
    /// The value of [`HttpContext::request_count`] at this connection's previous request.
    last_request_count: Option<u64>,
}

impl HttpSession {
    pub(super) fn new(shared: &Arc<HttpContext>, socket: &Arc<SharedSocket>) -> Self {
        Self {
            shared: shared.clone(),
            client: socket.client.clone(),
            caller: Caller::new(socket.client.clone()),
            socket: socket.clone(),
            has_large_body: false,
            is_batched: false,
            completion: None,
            successor: None,
            credentials: None,
            acl_version: 0,
            is_named: false,
            is_forwarded: false,
            last_request_count: None,
        }
    }

    /// Counts a request. Returns `true` if any other connection has received a request since the
    /// previous request on this connection.
    pub(super) fn count_request(&mut self) -> bool {
        let count = self.shared.request_count.fetch_add(1, Ordering::Relaxed);
        self.last_request_count
            .replace(count)
            .is_some_and(|last| last + 1 < count)
    }

    /// Fails with 503 if the hub has closed the client. A closed client must not run commands,
    /// because its permissions are no longer updated.
    pub(super) fn require_open(&self) -> Result<(), HttpError> {
        if self.client.outbox.is_open() {
            Ok(())
        } else {
            Err(closed_error())
        }
    }

    /// Runs `work` in a turn. Then waits until any output that `work` queued for other clients has
    /// been flushed.
    ///
    /// Fails without running `work` if the client is closed.
    pub(super) async fn run_turn<T>(
        &mut self,
        work: impl FnOnce(&mut HttpSession, &mut TurnContext) -> Result<T, HttpError>,
    ) -> Result<T, HttpError> {
        let writer = self.shared.server.writer.clone();
        if self.has_large_body && writer.is_overloaded() {
            rt::acquire_time_slice().await;
        }
        self.require_open()?;
        self.caller.refresh();

        let mut turn = TurnContext::new(Now::read());
        turn.start_timing();
        let ((result, should_yield, has_output), flush) = writer.run_turn(turn, |turn| {
            let result = work(self, turn);
            turn.record_command();
            (result, turn.should_yield(), turn.take_dirty(&self.client))
        });
        if has_output {
            // Flushing this client's own output only copies it to the pipe, so there is no reason
            // to defer it.
            writer.flush(&self.client);
        }

        let needs_backpressure = flush.congested && (should_yield || self.has_large_body);
        if !self.is_batched || should_yield || self.has_large_body {
            flush.wait(&writer).await;
        }
        if needs_backpressure {
            rt::sleep(PUBLISHER_PAUSE).await;
        } else if should_yield {
            rt::acquire_time_slice().await;
        }
        result
    }

    /// Starts a command by calling `start`, drives it to completion, and returns its result.
    ///
    /// The outer error means that `start` has refused the command, or that the client was closed
    /// without a reason. The inner one is the command's reply.
    pub(super) async fn execute(
        &mut self,
        command: &Command<'_>,
        start: impl FnOnce(Call<'_>) -> Result<Outcome, ProtocolError>,
    ) -> Result<CommandResult, HttpError> {
        let client = self.client.clone();
        self.run_turn(|Self { shared, caller, .. }, turn| {
            let server = &shared.server;
            let outcome = start(Call {
                server,
                caller,
                command,
                turn,
            })?;
            CommandSlot::default().handle_outcome(&client, None, outcome, server, turn);
            Ok(())
        })
        .await?;

        // The next request must not overtake work that is still pending from this one.
        wait_until(&client, || client.has_reply() && !client.is_waiting()).await;
        client.take_reply().ok_or_else(closed_error)
    }

    /// Awaits server-side work. In the meantime the connection does not time out, and a graceful
    /// shutdown (drain) waits for the work to finish.
    pub(super) async fn wait_for<T>(&self, work: impl Future<Output = T>) -> T {
        let pending = PendingCommand::new(&self.client);
        let output = work.await;
        drop(pending);
        // A draining server watches this counter to detect that pending work has finished.
        self.shared.server.broker.counters.deferred_replies.add(1);
        output
    }

    /// Hands the connection to the protocol created by `start` after `101 Switching Protocols`.
    pub(super) async fn upgrade(
        &mut self,
        start: impl FnOnce(&mut HttpSession, &mut TurnContext) -> Result<Box<dyn Protocol>, HttpError>,
    ) -> Result<(), HttpError> {
        self.socket.pipe.set_flow(FlowControl::Paused);
        let protocol = self.run_turn(start).await;
        let protocol = protocol.inspect_err(|_| self.socket.pipe.set_flow(FlowControl::Bounded))?;
        self.successor = Some(Successor::Upgrade(protocol));
        Ok(())
    }

    /// Lets the protocol created by `start` write the response body until the connection closes.
    pub(super) async fn stream_body(
        &mut self,
        start: impl FnOnce(&mut HttpSession, &mut TurnContext) -> Result<Box<dyn Protocol>, HttpError>,
    ) -> Result<(), HttpError> {
        let protocol = self.run_turn(start).await?;
        self.successor = Some(Successor::Body(protocol));
        Ok(())
    }

    /// Logs in with a request's `credentials`, or logs out if it has none, and checks the sender's
    /// quota. Also rejects cross-site requests from browsers.
    ///
    /// A request for a capability URL is served even if anonymous clients have used up their quota, so
    /// that they cannot block pings and acknowledgments. Its connection then stays provisional.
    pub(super) async fn admit(
        &mut self,
        request: &HttpRequest<'_>,
        credentials: Option<Credentials>,
        is_capability_url: bool,
    ) -> Result<(), HttpError> {
        let shared = self.shared.clone();
        let HttpContext { server, web, .. } = &*shared;
        let forwarded = proxy::forwarded_for(&web.trusted_proxies, request, self.client.addr.ip());
        self.is_forwarded |= forwarded.is_some();
        let login = if self.is_forwarded || self.is_named || !self.is_logged_in_with(&credentials) {
            let login = self.run_turn(|session, turn| {
                session.apply_forwarded_addr(forwarded, server, turn)?;
                session.begin_login(credentials, server, turn)
            });
            login.await?
        } else {
            // The credentials are the same as in the previous request, so skip the login.
            self.require_open()?;
            self.caller.refresh();
            None
        };
        if let Some((pending_login, credentials)) = login {
            let result = pending_login
                .finish(server, &self.client, &self.caller.zone)
                .await;
            self.require_open()?;
            self.finish_login(result, credentials)?;
        }

        let mut admitted = Ok(());
        if self.is_forwarded {
            admitted =
                server.assign_tenant(&self.client, self.caller.login.as_deref(), clock::now());
            self.caller.refresh();
        }
        if !is_capability_url {
            admitted?;
            server.require_admitted(Some(&self.client))?;
        }
        let is_authenticated = self.is_authenticated();
        if !is_authenticated && !origin::is_public(request) {
            origin::check(web, request, server.access.has_any_permission(None, None))?;
            if server.access.is_open() && !web.is_insecure && proxy::is_from_elsewhere(request) {
                let message = "this hub has no accounts, so it serves only its own machine; start it \
                               with --base-url and its public address, and create an admin";
                return Err(HttpError::new(40301, message));
            }
        }
        origin::check_get_publish(request, is_authenticated)
    }

    /// Calls [`Server::admit_public`] for this connection.
    pub(super) fn admit_public(&self) -> Result<(), ProtocolError> {
        self.shared.server.admit_public(&self.client, clock::now())
    }

    /// Returns `true` if the current request has logged in.
    pub(super) fn is_authenticated(&self) -> bool {
        let login = self.caller.login.as_ref();
        login.is_some_and(|login| login.is_authenticated())
    }

    /// Releases the quota that the finished request held. A connection from a proxy also stops
    /// counting against its tenant's quotas, because the next request may come from another tenant.
    pub(super) fn release_quota(&self) {
        self.shared.server.revoke_public_admission(&self.client);
        if self.is_forwarded && self.successor.is_none() {
            self.shared.server.park(&self.client, clock::now());
        }
    }

    /// On a connection from a proxy, sets the client's address to the address from which the
    /// request originated. Fails if that address is banned.
    fn apply_forwarded_addr(
        &mut self,
        forwarded: Option<IpAddr>,
        server: &Server,
        turn: &mut TurnContext,
    ) -> Result<(), HttpError> {
        if !self.is_forwarded {
            return Ok(());
        }

        let addr = forwarded.unwrap_or(self.client.addr.ip());
        if addr != self.client.ip() {
            self.client.set_ip(addr);
            // A request from a new address inherits no state from the previous request. Log out, so
            // that even identical credentials are subject to the login rate limit.
            self.credentials = None;
            server.log_out(&self.client, turn);
            // Ignore the error, because an address that is over quota may still log in.
            let _ = server.assign_tenant(&self.client, None, turn.now.instant);
            server.broker.notify_client_updated(&self.client, turn);
            self.caller.refresh();
        }
        server.access.check_address(addr, turn.now.wall)?;
        Ok(())
    }

    /// Renames the client if `name` is valid and available.
    fn try_set_name(&mut self, name: &str, server: &Server, turn: &mut TurnContext) {
        if let Ok(name) = ClientName::parse(name)
            && name != self.client.name()
        {
            let _ = server.rename(&mut self.caller, name, turn);
        }
    }

    /// Returns `true` if the credentials are those of the last login and need not be verified
    /// again.
    fn is_logged_in_with(&self, credentials: &Option<Credentials>) -> bool {
        *credentials == self.credentials
            && (credentials.is_none()
                || self.acl_version == self.shared.server.access.acl_version(None))
    }

    /// Logs in with a request's credentials, unless the previous request had the same ones. Returns
    /// the pending login if the password is still being verified.
    fn begin_login(
        &mut self,
        mut credentials: Option<Credentials>,
        server: &Server,
        turn: &mut TurnContext,
    ) -> Result<Option<(PendingLogin, Credentials)>, HttpError> {
        if !server.access.has_accounts() {
            // Without accounts there is nothing to verify, but the user name still becomes the
            // client name.
            let named = credentials.take_if(|credentials| credentials.name.is_some());
            match named.and_then(|credentials| credentials.name) {
                Some(name) => self.try_set_name(&name, server, turn),
                // The previous request may have come from a different user.
                None if self.is_named => {
                    server.log_out(&self.client, turn);
                    self.caller.refresh();
                }
                None => {}
            }
            let is_generated = self.client.name().as_str().starts_with(ANONYMOUS_PREFIX);
            self.is_named = self.credentials.is_none() && !is_generated;
        }
        if self.is_logged_in_with(&credentials) {
            return Ok(None);
        }

        if self.credentials.take().is_some() {
            server.log_out(&self.client, turn);
            self.caller.refresh();
        }
        let Some(credentials) = credentials else {
            return Ok(None);
        };
        let name = credentials.name.as_deref();
        match server.log_in(&self.client, name, &credentials.secret, turn) {
            Ok(Some(pending_login)) => Ok(Some((pending_login, credentials))),
            result => self
                .finish_login(result.map(drop), credentials)
                .map(|()| None),
        }
    }

    fn finish_login(
        &mut self,
        result: Result<(), ProtocolError>,
        credentials: Credentials,
    ) -> Result<(), HttpError> {
        let server = &self.shared.server;
        self.caller.refresh();
        match result {
            Ok(()) => {
                self.credentials = Some(credentials);
                self.acl_version = server.access.acl_version(None);
            }
            // A hub without accounts ignores invalid credentials.
            Err(_) if !server.access.has_accounts() => {}
            Err(rejection) => {
                let error = HttpError::from(rejection);
                return Err(HttpError {
                    // ntfy's codes for "too many failed logins" and "unauthorized".
                    code: if error.status() == 429 { 42909 } else { 40101 },
                    ..error
                });
            }
        }
        Ok(())
    }
}

fn closed_error() -> HttpError {
    HttpError::new(50301, "connection closed by the hub; retry the request")
}
