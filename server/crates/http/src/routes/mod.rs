//! Request routing and handlers.
//!
//! In the ntfy-compatible routes, a *topic* is a channel. A *sequence id* is a name that a
//! publisher gives a notification in order to replace or delete it later.

mod ack;
mod ask;
pub(crate) mod attachments;
mod calendar;
pub(crate) mod commands;
mod idempotency;
mod inbound;
pub(crate) mod metrics;
pub(crate) mod openapi;
mod ping;
mod push;
mod readings;
mod redirect;
mod sso;
pub(crate) mod status;
pub(crate) mod websocket;

use self::attachments::{NewFile, StoredFile};
use self::commands::Arguments;
use self::idempotency::{identify_command, identify_publication};
use self::inbound::{gotify, pagerduty};
use self::websocket::handshake_response;
use super::body::RequestBody;
use super::endpoint::{Endpoint, PingCredential, WebhookFormat};
use super::error::HttpError;
use super::request::{HttpRequest, MAX_HEAD};
use super::response::{self, JSON, Response, ResponseExt, TEXT};
use super::session::HttpSession;
use super::session::credentials::{Credentials, may_challenge};
use super::web;
use crate::body::MAX_TEXT;
use crate::ntfy::account;
use crate::ntfy::message::{JsonEvent, MatrixResponse};
use crate::ntfy::publication::{self, Publication, PublishDraft};
use crate::ntfy::stream::{self, StreamRequest};
use bytes::Bytes;
use futures::{StreamExt, TryStreamExt};
use hubbub_app::attachments::UNUSED_LIFETIME_MS;
use hubbub_app::{BlockingTask, Call, Outcome, RequestIdentity};
use hubbub_broker::{DeliveryScope, HttpReply, Now, TurnContext};
use hubbub_net::rt;
use hubbub_shared::names::direct::is_private_topic;
use hubbub_shared::names::validate_channel_name;
use hubbub_shared::protocol::access::{Permission, Subject, SubjectKind};
use hubbub_shared::protocol::command::{Command, CommandSpec, Value};
use hubbub_shared::protocol::error::{Code, ProtocolError};
use hubbub_shared::protocol::limits::MAX_ALERT_BODY_BYTES;
use hubbub_shared::protocol::reply::{Reply, StatsReply};
use hubbub_shared::{Op, clock};
use hyper::body::Incoming;
use hyper::{StatusCode, header};
use serde_json::json;

/// Parsing a body of at least this size counts as long-running work. It is estimated to take 0.1 ms
/// or more.
const LARGE_BODY_BYTES: usize = 32 << 10;

/// Asks for a name and a password (RFC 7617).
const BASIC_CHALLENGE: &str = r#"Basic realm="Hubbub", charset="UTF-8""#;

/// A function that converts an error to a response.
type ErrorFormat = fn(&HttpError) -> Response;

impl HttpSession {
    /// Handles one request.
    pub(crate) async fn handle(&mut self, request: hyper::Request<Incoming>) -> Response {
        self.shared.server.writer.input_gate.wait().await;
        let (parts, incoming) = request.into_parts();
        self.has_large_body = false;
        let mut body = RequestBody::new(incoming, &self.socket);
        let mut should_close = true;
        let mut error_response: ErrorFormat = response::error;
        let mut secret = None;
        let mut is_admitted = false;
        let result = async {
            let request = HttpRequest::new(&parts)?;
            request.require_uncompressed()?;
            self.caller.hops = request.hops()?;
            self.caller.zone = request.zone();
            let result = if let Some(endpoint) = Endpoint::parse(&request) {
                error_response = error_format(endpoint, self.shared.server.is_drill());
                self.require_ready()?;
                secret = endpoint.secret(&request);
                let credentials = Box::pin(credentials_for(endpoint, &request, &mut body)).await?;
                self.admit(&request, credentials, endpoint.is_capability_url())
                    .await?;
                Box::pin(self.dispatch_endpoint(endpoint, &request, &mut body)).await
            } else if request.is_status_page() {
                // Credentials are ignored, because they may be those of a login proxy.
                self.admit(&request, None, false).await?;
                (self.shared.status).respond(&self.shared.server, &request)
            } else {
                let path = parts.uri.path();
                if !path.starts_with("/v1/health") && path != "/metrics" {
                    self.require_ready()?;
                }
                self.admit(&request, Credentials::from_request(&request), false)
                    .await?;
                self.dispatch(&request, &mut body).await
            };
            is_admitted = true;
            if result.is_err() && request.header("expect").is_none() {
                // Consume a short body so that the connection can be reused.
                body.discard_if_unread(MAX_HEAD.min(self.max_body())).await;
            }
            should_close = !body.is_fully_received();
            result
        }
        .await;
        self.socket.activity.lock().finish_request();

        let mut response = result.unwrap_or_else(|error| {
            let server = &self.shared.server;
            server.broker.counters.errors.add(1);
            if is_publish(&parts) {
                server.broker.log_failure(&self.client, error.log_message());
            }
            // Only failures are throttled, so that nobody can block the pings of a shared address.
            if let Some(secret) = &secret
                && matches!(error.status(), 401 | 404)
                && !self.is_authenticated()
                && let Err(throttled) = server
                    .accounts
                    .passwords
                    .throttle_wrong_url(&self.client, secret)
            {
                return error_response(&throttled.into());
            }
            // A login also lifts the check of the host name, but not a ban.
            let needs_login = match error.status() {
                401 | 403 => is_admitted,
                status => status == 421,
            };
            if needs_login && secret.is_none() && self.should_challenge(&parts) {
                return error_response(&HttpError::new(40101, error.message))
                    .with_header(header::WWW_AUTHENTICATE, BASIC_CHALLENGE);
            }
            error_response(&error)
        });

        // A handler that changed the output format without setting a completion has started an
        // open-ended stream. Such a stream lasts until the connection closes.
        should_close |= self.completion.is_none() && *self.client.format() != crate::FORMAT;
        if should_close && response.status() != StatusCode::SWITCHING_PROTOCOLS {
            response = response.with_header(header::CONNECTION, "close");
        } else if !should_close && self.completion.is_none() {
            self.release_quota();
        }

        // Browsers ignore this header on a connection without TLS (RFC 6797, section 8.1).
        if self.shared.web.redirects_http {
            response = response.with_header(header::STRICT_TRANSPORT_SECURITY, "max-age=31536000");
        }
        // Any page may read the response, because `admit` has already rejected unwanted cross-site
        // requests. `nosniff` stops browsers from interpreting untrusted text as a script or HTML.
        response
            .with_header(header::ACCESS_CONTROL_ALLOW_ORIGIN, "*")
            .with_header(header::X_CONTENT_TYPE_OPTIONS, "nosniff")
    }

    /// Returns `true` for a script's publish without credentials, on a hub that has logins. Clients
    /// such as wget send their password only after a challenge (RFC 9110, section 11.6.1).
    fn should_challenge(&self, parts: &hyper::http::request::Parts) -> bool {
        is_publish(parts)
            && !self.is_authenticated()
            && !self.shared.server.access.is_open()
            && HttpRequest::new(parts).is_ok_and(|request| may_challenge(&request))
    }

    /// Fails with `storage` if this server has lost the database, so that the client tries another.
    /// If the request waited for the database, the load balancer might end its connection, after
    /// which curl does not retry.
    fn require_ready(&self) -> Result<(), ProtocolError> {
        self.readiness()
            .map_err(|reason| ProtocolError::new(Code::Storage, reason))
    }

    fn readiness(&self) -> Result<(), &'static str> {
        if !self.shared.server.cluster.is_ready() {
            return Err("this server has lost the database; try again or use another one");
        }
        Ok(())
    }

    /// Handles an inbound webhook, a ping, an acknowledgment link or a calendar feed.
    async fn dispatch_endpoint(
        &mut self,
        endpoint: Endpoint<'_>,
        request: &HttpRequest<'_>,
        body: &mut RequestBody,
    ) -> Result<Response, HttpError> {
        match endpoint {
            Endpoint::Webhook {
                format, channel, ..
            } => self.receive_webhook(format, channel, request, body).await,
            Endpoint::Ping {
                credential,
                channel,
                signal,
            } => self.ping(credential, channel, signal, request, body).await,
            Endpoint::Ack {
                token,
                is_call: true,
            } => self.press_key(token, body).await,
            Endpoint::Ack { token, .. } => self.open_ack_link(token, request, body).await,
            Endpoint::Calendar { secret } => self.calendar(secret, request).await,
        }
    }

    /// Authorizes and handles a request. Routes whose body may be a file are handled here, and all
    /// others in [`HttpSession::route`].
    async fn dispatch(
        &mut self,
        request: &HttpRequest<'_>,
        body: &mut RequestBody,
    ) -> Result<Response, HttpError> {
        if let ("PUT" | "POST", [topic]) = (request.method, &request.path[..])
            && self.may_only_push(topic)
        {
            return Box::pin(self.push(topic, false, request, body)).await;
        }
        self.authorize_path(request)?;
        let path: Vec<&str> = request.path.iter().map(|segment| &**segment).collect();
        let (topic, sequence_id) = match (request.method, &path[..]) {
            _ if request.is_upload() => return Box::pin(self.upload(request, body)).await,
            ("PUT" | "POST", &[topic]) if topic != "v1" => (topic, None),
            ("PUT" | "POST", &[topic, sequence_id]) if topic != "v1" => (topic, Some(sequence_id)),
            ("GET", &[topic, "publish" | "send" | "trigger"])
                if !["v1", "static", "file"].contains(&topic) =>
            {
                if request.is_head {
                    return Err(HttpError::new(40500, "a HEAD request cannot publish"));
                }
                (topic, None)
            }
            _ => return Box::pin(self.route(&path, request, body)).await,
        };

        let mut draft = PublishDraft::new(topic, request);
        let bytes = if draft.is_alert_text() {
            Some(self.read_alert_body(body).await?)
        } else if self.shared.files.is_some() && draft.may_be_file() {
            self.read_text(body).await?
        } else {
            Some(self.read_body(body).await?)
        };
        let bytes = match bytes {
            Some(bytes) if !draft.is_unified_push() => Some(request.to_utf8(bytes)),
            verbatim => verbatim,
        };
        draft.set_body(bytes.as_deref());
        if let Some(sequence_id) = sequence_id {
            draft.set_sequence_id(sequence_id);
        }
        let publication = self.finish_draft(draft).await?;
        Ok(self.publish(publication, request, body).await??)
    }

    fn max_body(&self) -> usize {
        self.shared.server.limits_for(&self.caller).max_frame
    }

    /// Reads the entire body, up to the caller's size limit.
    async fn read_body(&mut self, body: &mut RequestBody) -> Result<Bytes, HttpError> {
        let bytes = body.peek_all(self.max_body()).await;
        self.after_read(bytes).await
    }

    /// Reads a body that may open an alert, and so has a higher size limit. The caller must be
    /// authorized to publish.
    async fn read_alert_body(&mut self, body: &mut RequestBody) -> Result<Bytes, HttpError> {
        let bytes = body
            .peek_all(self.max_body().max(MAX_ALERT_BODY_BYTES))
            .await;
        self.after_read(bytes).await.map_err(HttpError::retryable)
    }

    /// Reads the body, or returns `None` if it is longer than [`MAX_TEXT`].
    async fn read_text(&mut self, body: &mut RequestBody) -> Result<Option<Bytes>, HttpError> {
        if body.known_length() > MAX_TEXT {
            return Ok(None);
        }
        let prefix = body.peek(MAX_TEXT + 1).await;
        Ok(Some(self.after_read(prefix).await?).filter(|bytes| bytes.len() <= MAX_TEXT))
    }

    /// Checks that the client is still open after a body read, and refreshes its permissions. If
    /// the body is large, first yields to other connections.
    async fn after_read(&mut self, bytes: Result<Bytes, HttpError>) -> Result<Bytes, HttpError> {
        self.require_open()?;
        let bytes = bytes?;
        self.has_large_body = bytes.len() >= LARGE_BODY_BYTES;
        if self.has_large_body {
            rt::acquire_time_slice().await;
        }
        self.caller.refresh();
        Ok(bytes)
    }

    /// Checks that the caller has `permission` for `channel`.
    fn authorize(&self, permission: Permission, channel: &str) -> Result<(), ProtocolError> {
        let access = &self.shared.server.access;
        self.caller
            .authorize(permission, SubjectKind::Channel, channel, access)
    }

    /// Checks write permission for the channel in the request path or, for a subscription, the
    /// list of channels. Runs before the body is buffered or parsed.
    fn authorize_path(&self, request: &HttpRequest<'_>) -> Result<(), HttpError> {
        let server = &self.shared.server;
        let segment = |index: usize| request.path.get(index).map(|segment| &**segment);
        match (request.method, segment(0), segment(1)) {
            // Commands, uploads and the Matrix gateway do not specify their channel in the path.
            (_, Some("v1"), _) => {}
            (_, Some("_matrix"), _) if request.path.len() == 4 => {}
            ("PUT" | "POST" | "DELETE", Some(topic), _)
            | ("GET", Some(topic), Some("publish" | "send" | "trigger")) => {
                self.authorize(Permission::Write, validate_channel_name(topic)?)?;
            }
            // A login proxy decodes the path before it applies its exemptions. It would take
            // `/file%2Fx,ops/json` for a file, and let it read `ops`.
            (_, Some(topics), _) if topics.contains(',') && topics.contains('/') => {
                let message = "a channel with / in its name needs a request of its own";
                return Err(HttpError::new(40009, message));
            }
            (_, Some(topics), _) => {
                hubbub_app::check_channel_count(
                    topics.split(',').count(),
                    server.broker.limits.max_subscriptions,
                )?;
            }
            _ => {}
        }
        Ok(())
    }

    /// Stores a file for the channel or user given in the query string, without publishing a
    /// message.
    async fn upload(
        &mut self,
        request: &HttpRequest<'_>,
        body: &mut RequestBody,
    ) -> Result<Response, HttpError> {
        // The `person:` prefix denotes a user.
        let usage = || {
            ProtocolError::bad_argument(
                "missing or invalid recipient: expected ?for=CHANNEL or ?for=person:NAME",
            )
        };
        let Subject { kind, pattern } = request
            .query_parameter(&["for"])
            .ok_or_else(usage)?
            .parse()?;
        if kind == SubjectKind::Service {
            return Err(usage().into());
        }
        let name = request
            .parameter(publication::parameter_names("filename"))
            .unwrap_or_default();
        let file = NewFile {
            name: &name,
            kind,
            subject: &pattern,
            message_bytes: 0,
        };
        let StoredFile {
            attachment, upload, ..
        } = self.store_file(file, request, body).await?;
        self.wait_for(upload.accept()).await;
        Ok(response::json(&attachments::UploadResponse { attachment }))
    }

    /// Routes a request whose body cannot be a file upload.
    async fn route(
        &mut self,
        path: &[&str],
        request: &HttpRequest<'_>,
        raw_body: &mut RequestBody,
    ) -> Result<Response, HttpError> {
        let body = &request.to_utf8(self.read_body(raw_body).await?);
        let publication = match (request.method, path) {
            ("PUT" | "POST", []) => {
                self.finish_draft(PublishDraft::from_json(request, body)?)
                    .await?
            }
            ("POST", ["_matrix", "push", "v1", "notify"]) => {
                // A push key contains the host name with which the phone has registered.
                let url = request
                    .header("host")
                    .and_then(|it| self.shared.web.other_url(it));
                match publication::from_matrix(body, &url.unwrap_or(self.base_url(request)))? {
                    Ok(Publication { channel, .. }) if self.may_only_push(&channel) => {
                        return Box::pin(self.push(&channel, true, request, raw_body)).await;
                    }
                    Ok(publication) => publication,
                    Err(pushkey) => return Ok(response::json(&json!({"rejected": [pushkey]}))),
                }
            }
            ("OPTIONS", _) => {
                return Ok(response::empty(StatusCode::OK)
                    .with_header(
                        header::ACCESS_CONTROL_ALLOW_METHODS,
                        "GET, PUT, POST, PATCH, DELETE",
                    )
                    .with_header(header::ACCESS_CONTROL_ALLOW_HEADERS, "*, Authorization")
                    .with_header(header::ACCESS_CONTROL_MAX_AGE, "86400"));
            }
            (_, ["v1", rest @ ..]) if request.method != "GET" || !rest.is_empty() => {
                return Box::pin(self.route_api(rest, request, body)).await;
            }
            ("GET", _) => return Box::pin(self.route_get(path, request)).await,
            ("PUT" | "POST", [topic, sequence_id, "clear" | "read"]) => {
                publication::control_message(topic, "message_clear", sequence_id)?
            }
            ("DELETE", [topic, sequence_id]) => {
                return Box::pin(self.delete(topic, sequence_id)).await;
            }
            _ => return Err(HttpError::not_found()),
        };
        Ok(self.publish(publication, request, raw_body).await??)
    }

    /// Routes a request under `/v1`.
    async fn route_api(
        &mut self,
        path: &[&str],
        request: &HttpRequest<'_>,
        body: &Bytes,
    ) -> Result<Response, HttpError> {
        match (request.method, path) {
            ("GET", ["stats"]) => Ok(response::json(&account::Stats::from(self.stats().await?))),
            ("GET", ["connect"]) => {
                let shared = self.shared.clone();
                self.open_tunnel(request, None, &shared.native_protocol)
                    .await
            }
            ("GET", ["health"]) => Ok(response::json(&account::Health::new(&self.shared.server))),
            ("GET", ["health", "ready"]) => Ok(check_response(self.readiness())),
            ("GET", ["health", "paging"]) => Ok(check_response(self.shared.server.paging_health())),
            ("GET", ["version"]) => Ok(response::json(&account::VERSION)),
            ("GET", ["gotify", .., "version"]) => Ok(gotify::version()),
            ("GET", ["gotify", .., "health"]) => Ok(gotify::health(&self.shared.server)),
            ("GET", ["account"]) => Ok(response::json(&account::AccountResponse::new(
                &self.caller,
                &self.shared.server,
            ))),
            ("POST", ["account", "token"]) => {
                let arguments = account::token_arguments(&self.caller, body)?;
                self.run_command(Op::Token.spec(), request, arguments.as_bytes())
                    .await
            }
            ("POST", ["ask", recipient]) => self.ask(recipient, request, body).await,
            (_, ["ask", ..]) => Err(HttpError::new(
                40500,
                "to ask a question, POST its text to /v1/ask/CHANNEL",
            )),
            (_, ["sso", rest @ ..]) => self.route_sso(rest, request, body).await,
            (_, [name]) => self.run_command(commands::find(name)?, request, body).await,
            _ => Err(HttpError::not_found()),
        }
    }

    /// Routes a `GET` or `HEAD` request outside `/v1`.
    async fn route_get(
        &mut self,
        path: &[&str],
        request: &HttpRequest<'_>,
    ) -> Result<Response, HttpError> {
        let shared = self.shared.clone();
        let server = &shared.server;
        let is_drill = server.is_drill();
        Ok(match path {
            [] | [_] if request.is_websocket_upgrade() => {
                // Many clients are configured with only a host and port, so the root path selects
                // the first protocol.
                let found = shared
                    .websocket_protocols
                    .iter()
                    .find(|(name, _)| path.first().is_none_or(|path| path == name));
                let (name, factory) = found.ok_or_else(|| {
                    HttpError::new(
                        40401,
                        "unknown WebSocket endpoint; subscribe to a channel at /CHANNEL/ws",
                    )
                })?;
                self.open_tunnel(request, Some(name), factory).await?
            }
            ["openapi.json"] => response::ok(JSON, openapi::document().await),
            ["metrics"] => {
                let stats = self.stats().await?;
                if stats.redacted {
                    let message = "metrics require the token of an admin, which may be restricted";
                    return Err(HttpError::new(40301, message));
                }
                let scrape = shared
                    .metrics
                    .scrape(server, &stats, self.client.tenant().id);
                response::ok(metrics::MEDIA_TYPE, self.wait_for(scrape).await)
            }
            [_] if request.is_enabled(&["up", "unifiedpush"]) => {
                response::ok(JSON, "{\"unifiedpush\":{\"version\":1}}\n")
            }
            [name] if is_private_topic(name) => {
                let is_valid = server.find_topic(name).is_some();
                ack::page::private_topic(server.delivery.sender.hub_url(), name, is_valid, is_drill)
            }
            // Browsers get the web client, both at the root and at any channel path.
            [] | [_] if request.accepts_html() => {
                web::respond("index.html", request, is_drill).await?
            }
            ["version"] => gotify::version(),
            ["health"] => gotify::health(server),
            [] | [_] => response::ok(TEXT, format!("{PLAIN_TEXT_INDEX}{}\n", server.broker.name)),
            ["static", file @ ..] => web::respond(&file.join("/"), request, is_drill).await?,
            ["_matrix", "push", "v1", "notify"] => {
                response::ok(JSON, "{\"unifiedpush\":{\"gateway\":\"matrix\"}}\n")
            }
            ["file", name] => {
                let files = shared.files.clone().ok_or_else(|| {
                    HttpError::new(40401, "attachments are disabled on this server")
                })?;
                self.admit_public()?;
                let file = self
                    .wait_for(files.find((*name).to_owned(), self.client.tenant().id))
                    .await?;
                let file = file.ok_or_else(|| HttpError::new(40401, "file not found"))?;
                attachments::download(files, name, file, request, self)?
            }
            [topics, "auth"] => {
                for topic in topics.split(',') {
                    if is_private_topic(topic) {
                        stream::find_private_topic(server, topic)?;
                    } else {
                        self.authorize(Permission::Read, topic)?;
                    }
                }
                response::json(&account::Authorized { success: true })
            }
            [topics, name] => match stream::STREAM_KINDS.iter().find(|kind| kind.name == *name) {
                Some(kind) => self.subscribe(kind, topics, request).await?,
                None => return Err(HttpError::not_found()),
            },
            _ => return Err(HttpError::not_found()),
        })
    }

    /// Responds with a message stream.
    async fn subscribe(
        &mut self,
        kind: &'static stream::StreamKind,
        topics: &str,
        request: &HttpRequest<'_>,
    ) -> Result<Response, HttpError> {
        let server = self.shared.server.clone();
        let handshake = (kind.name == "ws")
            .then(|| handshake_response(request, None))
            .transpose()?;
        let mut stream_request =
            StreamRequest::parse(&server, &self.client, kind, topics, request)?;
        if stream_request.has_private_topics() && !request.is_head {
            self.admit_public()?;
            self.wait_for(stream_request.take_private_topics(&server, request))
                .await;
        }
        if stream_request.reads_history_only() {
            // Check up front, because an HTTP status is the only error signal that all clients
            // understand.
            self.wait_for(hubbub_app::check_database(&server, &self.caller))
                .await?;
        }
        if let Some(patterns) = stream_request.scheduled_patterns(request) {
            let scheduled = hubbub_app::list_scheduled(&server, &self.caller, patterns);
            stream_request.add_scheduled(&self.wait_for(scheduled).await?);
        }

        let is_poll = stream_request.is_poll();
        let start = |session: &mut HttpSession, turn: &mut TurnContext| {
            stream_request.start(&server, &session.client, turn)
        };
        if let Some(response) = handshake {
            self.upgrade(start).await?;
            return Ok(response);
        }

        let pipe = self.socket.pipe.clone();
        let body =
            futures::stream::poll_fn(move |context| pipe.poll_take(context)).map_ok(Bytes::from);
        let response = if request.is_head {
            response::stream(kind.media_type, body)
        } else if is_poll {
            response::stream(
                kind.media_type,
                body.take_until(self.begin_ntfy_poll(start).await?),
            )
        } else {
            self.stream_body(start).await?;
            response::stream(kind.media_type, body)
        };
        // `X-Accel-Buffering` stops nginx from buffering the stream.
        Ok(response
            .with_header(header::CACHE_CONTROL, "no-cache")
            .with_header("x-accel-buffering", "no"))
    }

    /// Returns the server's statistics, if the caller is permitted to read them.
    async fn stats(&mut self) -> Result<StatsReply, HttpError> {
        self.run_turn(|Self { shared, caller, .. }, turn| {
            match hubbub_app::run(Call {
                server: &shared.server,
                caller,
                command: &Command::new(Op::Stats),
                turn,
            })? {
                Outcome::Reply(Reply::Stats(stats)) => Ok(*stats),
                _ => Err(HttpError::new(50001, "statistics are unavailable")),
            }
        })
        .await
    }

    /// Renders the draft's templates on the worker thread and validates the result.
    async fn finish_draft<'a>(
        &self,
        mut draft: PublishDraft<'_, 'a>,
    ) -> Result<Publication<'a>, HttpError> {
        if let Some(job) = draft.take_template() {
            // A JSON body specifies its own channel, which `authorize_path` has not checked.
            self.authorize(Permission::Write, validate_channel_name(&draft.channel)?)?;
            draft.set_rendered(self.render(move || job.render()).await?);
        }
        draft.finish()
    }

    /// Runs `work` on the thread that renders templates and calendars.
    async fn render<T: Send + 'static>(
        &self,
        work: impl FnOnce() -> Result<T, HttpError> + Send + 'static,
    ) -> Result<T, HttpError> {
        let rendering = BlockingTask::start(&self.shared.template_pool, &self.client, work)
            .map_err(|error| HttpError::from(error).retryable())?;
        rendering
            .join()
            .await
            .ok_or_else(|| HttpError::new(50001, "template rendering failed"))?
    }

    /// Publishes or schedules a message, and echoes it in the response. If the publication has an
    /// attached file, the file's content is read from `body`.
    ///
    /// The two errors are those of [`HttpSession::execute`].
    async fn publish(
        &mut self,
        publication: Publication<'_>,
        request: &HttpRequest<'_>,
        body: &mut RequestBody,
    ) -> Result<Result<Response, ProtocolError>, HttpError> {
        let (mut file, mut reading) = (None, None);
        if publication.filename.is_some() {
            reading = Box::pin(self.peek_reading(&publication, body)).await?;
            file = Some(Box::pin(self.store_attachment(&publication, request, body)).await?);
        }
        let checksum = file.as_ref().map(|file| file.checksum);
        let identity = identify_publication(request, &publication, checksum);
        let Some(reading) = reading else {
            return self.publish_with_file(publication, file, identity).await;
        };
        Box::pin(self.publish_reading(publication, file, identity, &reading)).await
    }

    /// Like [`HttpSession::publish`], once any file has been stored.
    async fn publish_with_file(
        &mut self,
        mut publication: Publication<'_>,
        file: Option<StoredFile>,
        mut identity: RequestIdentity,
    ) -> Result<Result<Response, ProtocolError>, HttpError> {
        if let Some(file) = &file {
            let attachment = serde_json::to_string(&file.attachment).unwrap_or_default();
            publication.headers.set("attachment", &attachment);
        }

        let due = publication.due.take();
        if due.is_none() {
            self.check_request_key(&publication.channel, &mut identity)
                .await?;
        } else if let Some(id) = identity.key_id()
            && publication.headers.get("sequence").is_none()
        {
            // A retry then replaces the schedule.
            publication.headers.set("sequence", id);
        }
        let scope = if publication.is_transient {
            DeliveryScope::Transient
        } else {
            DeliveryScope::Cluster
        };
        let sequence_id = publication.headers.get("sequence");
        let op = if due.is_some() {
            Op::Schedule
        } else {
            Op::Publish
        };
        let command = publish_command(op, &publication, sequence_id.as_deref());
        let published = self.execute(&command, |call| {
            if file.is_some() {
                // The rate limit was already charged before the upload, so disable it for this
                // command. It is restored before the connection's next command.
                call.caller.rate = None;
            }
            match due {
                Some(due) => hubbub_app::schedule_notification(call, due),
                None => hubbub_app::publish_command(call, scope, identity),
            }
        });
        let result = published.await;

        // A 4xx status means that the message was rejected, so its file can be dropped. After any
        // other failure, the message may have been delivered.
        let status = match &result {
            Ok(Ok(_)) => 200,
            Ok(Err(error)) => HttpError::from(error.clone()).status(),
            Err(error) => error.status(),
        };
        if let Some(file) = file
            && !(400..500).contains(&status)
        {
            Box::pin(self.wait_for(file.upload.accept())).await;
        }
        Ok(result?.map(|reply| echo(&reply, &publication)))
    }

    /// Stores `body` as the file of `publication`.
    async fn store_attachment(
        &mut self,
        publication: &Publication<'_>,
        request: &HttpRequest<'_>,
        body: &mut RequestBody,
    ) -> Result<StoredFile, HttpError> {
        if let Some(due) = &publication.due
            && due.at >= clock::timestamp().add_ms(UNUSED_LIFETIME_MS)
        {
            let message = "the attachment would expire before the message is published; \
                           a message with a file must be due within 7 days";
            return Err(HttpError::new(40015, message));
        }

        let server = &self.shared.server;
        let grant = server.authorize_publish(&self.caller, &publication.channel, Now::read())?;
        let file = NewFile {
            name: publication.filename.as_deref().unwrap_or_default(),
            kind: SubjectKind::Channel,
            subject: grant.name(),
            message_bytes: publication.text.len() + publication.headers.byte_len(),
        };
        self.store_file(file, request, body).await
    }

    /// Cancels any scheduled message with the given sequence id. Then publishes an event that makes
    /// subscribers remove the notification.
    async fn delete(&mut self, topic: &str, sequence_id: &str) -> Result<Response, HttpError> {
        let event = publication::control_message(topic, "message_delete", sequence_id)?;
        let server = &self.shared.server;
        let canceled = hubbub_app::cancel_notification(server, &self.caller, topic, sequence_id);
        let was_never_published = self.wait_for(canceled).await?;
        let command = publish_command(Op::Publish, &event, None);
        let deleted = self.execute(&command, |call| {
            if was_never_published {
                return hubbub_app::reply_done("");
            }
            let identity = RequestIdentity::new(None, &["message_delete", sequence_id]);
            hubbub_app::publish_command(call, DeliveryScope::Cluster, identity)
        });
        Ok(match deleted.await? {
            Ok(reply) => echo(&reply, &event),
            Err(error) => response::error(&error.into()),
        })
    }

    /// Returns the hub's base URL as seen by the sender of `request`.
    pub(crate) fn base_url(&self, request: &HttpRequest<'_>) -> String {
        if let Some(url) = &self.shared.web.base_url {
            return url.clone();
        }
        let is_encrypted =
            self.client.is_encrypted() || request.header("x-forwarded-proto") == Some("https");
        let scheme = if is_encrypted { "https" } else { "http" };
        format!("{scheme}://{}", request.header("host").unwrap_or_default())
    }

    /// Executes a hub command and returns its reply as the response.
    async fn run_command(
        &mut self,
        spec: &'static CommandSpec,
        request: &HttpRequest<'_>,
        body: &[u8],
    ) -> Result<Response, HttpError> {
        let arguments = Arguments::parse(spec, request, body)?;
        let command = &arguments.to_command(spec)?;
        // `topic` and `welcome` are read-only unless their second argument sets a new text.
        if request.method == "GET"
            && matches!(spec.op, Op::Topic | Op::Welcome)
            && command.values[1].is_some()
        {
            return Err(HttpError::new(
                40500,
                format!("send a POST request to change the {}", spec.name),
            ));
        }
        let result = if spec.op == Op::Publish {
            // `hubbub_app::run` leaves this command to the protocols.
            let mut identity = identify_command(request, command);
            self.check_request_key(&command.required("channel")?, &mut identity)
                .await?;
            self.execute(command, |call| {
                hubbub_app::publish_command(call, DeliveryScope::Cluster, identity)
            })
            .await
        } else {
            self.execute(command, hubbub_app::run).await
        };
        Ok(response::reply(result?))
    }
}

/// The text served to non-browser clients in place of the web client. The hub's name is appended.
const PLAIN_TEXT_INDEX: &str = "This is a Hubbub hub.\n\n  \
    curl -d 'disk full' HOST/ops      publish to the channel ops\n  \
    curl -N HOST/ops/json             receive its messages, also as sse, raw and ws\n  \
    curl HOST/v1/channels             run a command; see /openapi.json\n\nName: ";

/// Returns the credentials of a request to `endpoint`. Like those in a header, they apply to this
/// request only.
async fn credentials_for(
    endpoint: Endpoint<'_>,
    request: &HttpRequest<'_>,
    body: &mut RequestBody,
) -> Result<Option<Credentials>, HttpError> {
    Ok(match endpoint {
        Endpoint::Webhook {
            token: Some(token), ..
        }
        | Endpoint::Ping {
            credential: PingCredential::Token(token),
            ..
        } => Some(Credentials::token(token)),
        Endpoint::Webhook {
            format: WebhookFormat::Gotify,
            ..
        } => Credentials::from_gotify(request).or_else(|| Credentials::from_request(request)),
        Endpoint::Webhook { format, .. } => match Credentials::from_request(request) {
            None if format == WebhookFormat::PagerDuty => pagerduty::peek_routing_key(body)
                .await?
                .map(Credentials::token),
            credentials => credentials,
        },
        Endpoint::Ping { .. } | Endpoint::Ack { .. } | Endpoint::Calendar { .. } => None,
    })
}

/// Returns the error format that the users of `endpoint` expect.
fn error_format(endpoint: Endpoint<'_>, is_drill: bool) -> ErrorFormat {
    match endpoint {
        Endpoint::Webhook { format, .. } => match format {
            WebhookFormat::PagerDuty => pagerduty::error_response,
            WebhookFormat::Gotify => gotify::error_response,
            WebhookFormat::Alertmanager | WebhookFormat::Grafana => {
                |error| response::error(&error.clone().retryable())
            }
            WebhookFormat::Discord | WebhookFormat::Slack => response::error,
        },
        Endpoint::Calendar { .. } => response::error,
        Endpoint::Ping { .. } => ping::error_response,
        Endpoint::Ack { .. } if is_drill => |error| ack::error_response(error, true),
        Endpoint::Ack { .. } => |error| ack::error_response(error, false),
    }
}

/// Returns status 200 for a health check that has passed, and otherwise 503.
fn check_response(result: Result<(), &'static str>) -> Response {
    let reason = result.err();
    let healthy = reason.is_none();
    let status = reason.map_or(StatusCode::OK, |_| StatusCode::SERVICE_UNAVAILABLE);
    response::json(&account::CheckResult { healthy, reason }).with_status(status)
}

/// Returns `true` if a request is meant as a publish, a webhook or a ping.
fn is_publish(request: &hyper::http::request::Parts) -> bool {
    match Vec::from_iter(request.uri.path().split('/').skip(1))[..] {
        ["v1", "ping", _, ..] | [_, "publish" | "trigger"] => true,
        ["v1", _] | ["v1", "account" | "ack" | "sso", ..] => false,
        [_, "send"] => true,
        _ => !request.method.is_safe(),
    }
}

/// Builds the command `op`, ignoring any `arguments` that this command does not accept.
fn build_command<'a>(op: Op, arguments: &[(&str, Option<Value<'a>>)]) -> Command<'a> {
    let mut command = Command::new(op);
    for (name, value) in arguments {
        if let Some(index) = command.spec.args.iter().position(|arg| arg.name == *name) {
            command.values[index] = *value;
        }
    }
    command
}

/// Builds the command `publish` or `schedule` for a message. `key` identifies a schedule.
fn publish_command<'a>(op: Op, message: &'a Publication<'_>, key: Option<&'a str>) -> Command<'a> {
    let arguments = [
        ("channel", Some(Value::Text(&message.channel))),
        ("key", key.map(Value::Text)),
        ("data", Some(Value::Text(&message.text))),
        ("headers", message.headers.as_json().map(Value::Json)),
    ];
    build_command(op, &arguments)
}

/// Returns the response to a successful publish.
fn echo(reply: &HttpReply, publication: &Publication<'_>) -> Response {
    if publication.is_matrix {
        response::json(&MatrixResponse::new(reply))
    } else {
        response::json(&JsonEvent::echo(reply, publication))
    }
}
