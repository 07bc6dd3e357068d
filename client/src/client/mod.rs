//! The [`Client`] handle and its command methods.

pub(crate) mod alerts;
pub(crate) mod consumer;
mod conversations;
pub(crate) mod jobs;
pub(crate) mod progress;
pub(crate) mod publish;
pub(crate) mod questions;
pub(crate) mod search;
pub(crate) mod service;
pub(crate) mod since;
pub(crate) mod subscription;

use crate::client::consumer::GroupMembership;
use crate::client::progress::Progress;
use crate::client::publish::PublishBuilder;
use crate::client::service::Requests;
use crate::client::since::Since;
use crate::client::subscription::Subscription;
use crate::connection::line::{self, CommandLine, KeyCounters};
use crate::connection::login::{LoginIdentity, LoginSecret};
use crate::connection::send_buffer::SendBuffer;
use crate::connection::supervisor;
use crate::error::Error;
use crate::events::Events;
use crate::options::Options;
use crate::queue::queue;
use crate::rt;
use crate::session::{self, ClientSession, CommandKind, ReplyResult, Resend};
use crate::transport::http;
use futures::channel::oneshot;
use futures::pin_mut;
use hubbub_shared::encoding::json;
use hubbub_shared::message::Headers;
use hubbub_shared::message::notification::Attachment;
use hubbub_shared::names::Pattern;
use hubbub_shared::protocol::reply::{
    HelloReply, MsgReply, NameReply, PublishedReply, RequestReply, TextReply,
};
use hubbub_shared::{Code, CommandSpec, Op, ProtocolError};
use parking_lot::Mutex;
use serde::Serialize;
use serde::de::{DeserializeOwned, IgnoredAny};
use serde_json::value::RawValue;
use std::fmt;
use std::future::Future;
use std::net::SocketAddr;
use std::sync::Arc;
use std::time::Duration;
use uuid::Uuid;

/// The minimum timeout of a command that waits for an outside target: twice the time that the hub
/// gives a target to respond.
const TARGET_TIMEOUT: Duration = Duration::from_secs(30);

/// Added to the client-side timeout of a request, so that the hub's timeout error arrives first.
const TIMEOUT_GRACE: Duration = Duration::from_secs(1);

/// A handle to a connection to a hub.
///
/// Clones share the connection, as do subscriptions, services and incoming requests. The connection
/// closes when the last of them is dropped.
#[derive(Clone)]
pub struct Client {
    handle: Arc<Handle>,
}

/// State shared between the client handles and the connection supervisor.
#[derive(Debug)]
pub(crate) struct ClientShared {
    pub(crate) options: Options,
    pub(crate) send_buffer: SendBuffer,
    /// Hold this lock only briefly: the longest use is processing the data from one socket read.
    /// When taking both locks, lock `send_buffer` first.
    pub(crate) session: Mutex<ClientSession>,
    /// Notified when a subscription's backfill may have work to do.
    pub(crate) backfill_needed: event_listener::Event,
    /// The random prefix of this client's idempotency keys.
    key_prefix: String,
    key_counters: Mutex<KeyCounters>,
}

/// Closes the client when the last handle is dropped.
struct Handle {
    shared: Arc<ClientShared>,
    task: Mutex<Option<rt::JoinHandle<()>>>,
}

impl Drop for Handle {
    fn drop(&mut self) {
        self.shared
            .send_buffer
            .close("all client handles were dropped");
    }
}

/// Where a new subscription starts.
#[derive(Clone, Copy)]
pub(crate) enum Start<'a> {
    Now,
    Since(Since),
    Resume(&'a Progress),
}

impl fmt::Debug for Client {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let hello = self.server_info();
        f.debug_struct("Client")
            .field("name", &hello.name)
            .field("server", &hello.server)
            .finish()
    }
}

impl Client {
    /// Connects to `HOST:PORT` with the default [`Options`].
    ///
    /// # Errors
    /// See [`Options::connect`].
    pub async fn connect(addr: &str) -> Result<Client, Error> {
        Options::new(addr).connect().await
    }

    pub(crate) async fn open(options: Options) -> Result<Client, Error> {
        let connection = supervisor::connect(&options).await?;

        let mut session = ClientSession::new(
            connection.hello.clone(),
            options.name.is_some(),
            options.echo,
        );
        session.login = options.login.clone();
        session.resends_publishes = options.reconnect;
        let send_buffer = SendBuffer::new(options.reconnect);

        let key_prefix = format!("{:x}-", Uuid::now_v7().as_u64_pair().1);
        let session = Mutex::new(session);
        let shared = Arc::new(ClientShared {
            options,
            send_buffer,
            session,
            backfill_needed: event_listener::Event::new(),
            key_prefix,
            key_counters: Mutex::default(),
        });

        supervisor::attach(&shared, &connection, /* is_first */ true);
        let task = rt::spawn(supervisor::run(shared.clone(), connection));
        Ok(Client {
            handle: Arc::new(Handle {
                shared,
                task: Mutex::new(Some(task)),
            }),
        })
    }

    /// Returns the UUID that the hub assigned to the current connection.
    pub fn client_id(&self) -> String {
        self.with_session(|session| session.hello().client_id.clone())
    }

    /// Returns the account that the client is logged in to, if any.
    pub fn account(&self) -> Option<String> {
        self.with_session(|session| session.hello().account.clone())
    }

    /// Returns the client's current name.
    pub fn name(&self) -> String {
        self.with_session(|session| session.hello().name.clone())
    }

    /// Logs in with an account name and password, and stores them for use after a reconnect.
    ///
    /// # Errors
    /// Returns [`Error::Rejected`] if the credentials are invalid. The previous login stays in
    /// effect.
    pub async fn login(&self, name: &str, password: &str) -> Result<(), Error> {
        self.authenticate(LoginSecret::Password {
            name: name.to_owned(),
            password: password.to_owned(),
            code: None,
        })
        .await
    }

    /// Logs in with an access token, and stores it for use after a reconnect.
    ///
    /// The [operator token](hubbub_shared::run_file::TOKEN_FILE) is accepted too. It is not stored,
    /// because it changes whenever the server restarts.
    ///
    /// # Errors
    /// See [`Self::login`].
    pub async fn login_with_token(&self, token: &str) -> Result<(), Error> {
        self.authenticate(LoginSecret::Token(token.to_owned()))
            .await
    }

    async fn authenticate(&self, login: LoginSecret) -> Result<(), Error> {
        let identity = LoginIdentity {
            name: None,
            login: Some(&login),
        };
        let hello: HelloReply = self
            .call("hello", identity.add_to(CommandLine::new("hello")))
            .await?;
        self.with_session(|session| session.on_login(hello, login));
        Ok(())
    }

    /// Returns the hub's latest reply to `hello`, which includes the server's name and limits.
    pub fn server_info(&self) -> HelloReply {
        self.with_session(|session| session.hello().clone())
    }

    /// Returns the address of the current or most recent connection.
    ///
    /// This is either a configured address or, after a redirect or failover, an address advertised
    /// by the hub.
    pub fn addr(&self) -> String {
        self.with_session(|session| session.addr().to_owned())
    }

    /// Returns the local and peer socket addresses of the current or most recent connection.
    pub fn socket_addrs(&self) -> Option<(SocketAddr, SocketAddr)> {
        self.with_session(|session| session.socket_addrs)
    }

    /// Uploads a file to be attached to a message on `channel`. For a direct message, pass
    /// `person:NAME` as the channel.
    ///
    /// Serialize the returned value as JSON into the message's `attachment` header. The upload is a
    /// separate HTTP request to the current server, authenticated with the credentials in the
    /// client's [`Options`]. It is not retried.
    ///
    /// # Errors
    /// - [`Error::Rejected`] if the client may not publish to `channel`, or the file is too large.
    /// - [`Error::Connect`] or [`Error::Timeout`] if the HTTP request fails.
    pub async fn upload(
        &self,
        channel: &str,
        name: &str,
        content: &[u8],
    ) -> Result<Attachment, Error> {
        let addr = self.addr();
        let timeout = self.command_timeout();
        let origin = self.server_info().origin;
        let upload = http::upload(&addr, &origin, self.options(), channel, name, content);
        let result = rt::timeout(timeout, upload).await;
        result.unwrap_or_else(|| Err(Error::timeout("upload", timeout)))
    }

    /// Downloads an attachment that the hub stores. The request goes to the current server, whatever
    /// host the attachment's URL names. It is not retried.
    ///
    /// # Errors
    /// - [`Error::Rejected`] if the hub has no such file.
    /// - [`Error::Connect`] or [`Error::Timeout`] if the HTTP request fails.
    pub async fn download(&self, attachment: &Attachment) -> Result<Vec<u8>, Error> {
        let addr = self.addr();
        let timeout = self.command_timeout();
        let name = attachment.url.rsplit('/').next().unwrap_or_default();
        let result = rt::timeout(timeout, http::download(&addr, self.options(), name)).await;
        result.unwrap_or_else(|| Err(Error::timeout("download", timeout)))
    }

    /// Sends an arbitrary command and deserializes its reply.
    ///
    /// `args` must serialize to a JSON object; pass `()` for no arguments. The reply types are in
    /// [`crate::reply`], [`crate::delivery`], [`crate::conversation`] and [`crate::people`]. Use
    /// [`serde::de::IgnoredAny`] to discard the reply.
    ///
    /// A command that sends a test notification or a verification code waits for at least 30 s,
    /// regardless of the command timeout. The hub runs later commands only after it.
    ///
    /// # Errors
    /// - [`Error::BadArgument`] for `hello`, `subscribe`, `unsubscribe`, `serve`, `unserve` and
    ///   `close`. These change the client's state and have dedicated methods.
    /// - [`Error::Rejected`] if the hub rejects the command.
    /// - [`Error::BadReply`] if the reply cannot be deserialized as `T`.
    /// - [`Error::Timeout`] or [`Error::Disconnected`] if no reply arrives.
    ///
    /// # Examples
    ///
    /// ```no_run
    /// use hubbub_client::{reply::NameReply, Client};
    /// use serde_json::json;
    ///
    /// # async_std::task::block_on(async {
    /// # let addr = "127.0.0.1:7411";
    /// let client = Client::connect(addr).await?;
    /// let NameReply { name } = client.command("name", json!({"name": "carol"})).await?;
    /// assert_eq!(name, client.name());
    /// # Ok::<(), Box<dyn std::error::Error>>(())
    /// # }).unwrap();
    /// ```
    pub async fn command<T: DeserializeOwned>(
        &self,
        op: &str,
        args: impl Serialize,
    ) -> Result<T, Error> {
        let known_op = CommandSpec::find(op).map(|spec| spec.op);
        let alternative = match known_op {
            Some(Op::Hello) => Some("Options"),
            Some(Op::Subscribe) => Some("Client::subscribe"),
            Some(Op::Unsubscribe) => Some("Subscription::unsubscribe"),
            Some(Op::Serve) => Some("Client::serve"),
            Some(Op::Unserve) => Some("Requests::unserve"),
            Some(Op::Close) => Some("Client::close"),
            _ => None,
        };
        if let Some(alternative) = alternative {
            return Err(Error::BadArgument(format!(
                "{op} has its own method: use {alternative}"
            )));
        }

        let mut line = CommandLine::with_args(op, &args)?;
        let has_key = || serde_json::to_value(&args).is_ok_and(|args| args.get("once").is_some());
        if known_op == Some(Op::Msg) && !has_key() {
            line = self.with_idempotency_key(line);
        }
        let mut timeout = self.command_timeout();
        if known_op.is_some_and(|op| waits_for_target(op, &args)) {
            timeout = timeout.max(TARGET_TIMEOUT);
        } else if known_op == Some(Op::Await) {
            timeout += hubbub_shared::protocol::limits::AWAIT_TIME;
        }
        let reply = self.exchange(op, line, CommandKind::Other, timeout).await?;
        if known_op == Some(Op::Name) {
            let NameReply { name } = parse_reply(op, &reply)?;
            self.with_session(|session| session.rename(name));
        }
        if known_op == Some(Op::Welcome) && !has_server_scope(&args) {
            let TextReply { text } = parse_reply(op, &reply)?;
            self.with_session(|session| session.welcome = text);
        }
        parse_reply(op, &reply)
    }

    /// Publishes a message and waits for the hub's acknowledgment.
    ///
    /// The reply contains the message's sequence number and the number of subscribers.
    ///
    /// # Errors
    /// See [`PublishBuilder::send`].
    pub async fn publish(
        &self,
        channel: &str,
        data: impl Serialize,
    ) -> Result<PublishedReply, Error> {
        self.publish_with(channel, data).send().await
    }

    /// Returns a builder for publishing with headers, with a reply channel, or without
    /// acknowledgment.
    pub fn publish_with(&self, channel: &str, data: impl Serialize) -> PublishBuilder<'_> {
        PublishBuilder::new(self, channel, data)
    }

    /// Waits until the hub has processed all previously sent commands.
    ///
    /// # Errors
    /// Reports failures of messages sent with [`PublishBuilder::send_unacked`] since the last
    /// flush:
    ///
    /// - [`Error::Rejected`] with the first rejection. A `storage` error is reported only after
    ///   retrying for the command timeout.
    /// - [`Error::Disconnected`] if reconnection is disabled and messages may have been lost with
    ///   the connection.
    ///
    /// The flush itself can also fail with [`Error::Timeout`] or [`Error::Disconnected`].
    pub async fn flush(&self) -> Result<(), Error> {
        let send_buffer = &self.handle.shared.send_buffer;
        let sent = send_buffer.unacked_sent();
        self.ping().await?;
        self.wait_for_retries().await?;

        if let Some(reason) = send_buffer.confirm(sent) {
            return Err(Error::disconnected(format!(
                "messages may have been lost: {reason}"
            )));
        }
        match self.with_session(ClientSession::take_unacked_error) {
            Some(error) => Err(Error::Rejected(error)),
            None => Ok(()),
        }
    }

    /// Waits until the client has finished retrying the messages that were sent with
    /// [`PublishBuilder::send_unacked`] and failed with a `storage` error.
    async fn wait_for_retries(&self) -> Result<(), Error> {
        let retries = self.handle.shared.send_buffer.wait_for_retries();
        let result = self
            .with_timeout(self.command_timeout(), "flush", retries)
            .await;
        if let Err(Error::Timeout { .. }) = result
            && let Some(rejection) = self.with_session(|session| session.oldest_adopted_error())
        {
            return Err(Error::Rejected(rejection));
        }
        result
    }

    /// Subscribes to the channels that match `patterns`.
    ///
    /// In a pattern, `*` matches one token and `>` matches all remaining tokens. The subscription
    /// receives every message published after this method returns.
    ///
    /// # Errors
    /// Returns [`Error::Rejected`] if a pattern is invalid or the hub's subscription limit is
    /// exceeded.
    pub async fn subscribe<P>(&self, patterns: P) -> Result<Subscription, Error>
    where
        P: IntoIterator,
        P::Item: AsRef<str>,
    {
        self.subscribe_inner(parse_patterns(patterns)?, None, Start::Now)
            .await
    }

    /// Subscribes to the channels that match `patterns`, first replaying their history from
    /// `since`.
    ///
    /// `since` is a message ID, a point in time or an age. Stored messages are delivered oldest
    /// first, followed by live messages with no gap in between.
    ///
    /// The subscription is lossless: when its [queue](crate::Options::queue_capacity) is full, the
    /// client stops reading from the connection. That also stalls the client's other subscriptions
    /// and its commands. In addition, commands wait until the replay has finished. To publish or
    /// send requests while consuming this subscription, use a second client.
    ///
    /// In a cluster, the replay may repeat non-durable messages that were published up to five
    /// seconds before the message with the given ID.
    ///
    /// # Examples
    ///
    /// ```no_run
    /// use futures::StreamExt;
    /// use hubbub_client::{Client, Delivery, Since};
    /// use std::time::Duration;
    ///
    /// # async_std::task::block_on(async {
    /// # let addr = "127.0.0.1:7411";
    /// let client = Client::connect(addr).await?;
    /// let mut since = Since::from(Duration::from_secs(600));
    /// let mut ops = client.subscribe_since(["ops"], since).await?;
    /// if let Some(Delivery::Message(message)) = ops.next().await {
    ///     since = message.id.map_or(since, |id| since.advance(id));
    /// }
    /// drop(ops);
    /// // Resume after that message, possibly in another process.
    /// let ops = client.subscribe_since(["ops"], since).await?;
    /// # Ok::<(), Box<dyn std::error::Error>>(())
    /// # }).unwrap();
    /// ```
    ///
    /// # Errors
    /// Fails like [`Self::subscribe`], and with [`Error::BadArgument`] if the client is already
    /// subscribed to one of the patterns.
    pub async fn subscribe_since<P>(
        &self,
        patterns: P,
        since: impl Into<Since>,
    ) -> Result<Subscription, Error>
    where
        P: IntoIterator,
        P::Item: AsRef<str>,
    {
        self.replay(parse_patterns(patterns)?, Start::Since(since.into()))
            .await
    }

    /// Like [`Self::subscribe_since`], but continues where an earlier subscription has stopped.
    ///
    /// Messages that `progress` has recorded are not repeated. Those that the earlier subscription
    /// missed are fetched, even if it went on to receive later ones.
    ///
    /// # Errors
    /// See [`Self::subscribe_since`].
    pub async fn resume<P>(&self, patterns: P, progress: &Progress) -> Result<Subscription, Error>
    where
        P: IntoIterator,
        P::Item: AsRef<str>,
    {
        self.replay(parse_patterns(patterns)?, Start::Resume(progress))
            .await
    }

    async fn replay(
        &self,
        patterns: Vec<Pattern>,
        start: Start<'_>,
    ) -> Result<Subscription, Error> {
        // Messages for an earlier subscription to the same channels may still be in flight, and
        // must not be mistaken for the replay. They all arrive before the reply to this ping.
        self.ping().await?;
        self.subscribe_inner(patterns, None, start).await
    }

    /// Subscribes as a member of a consumer group. Each message is delivered to one member.
    ///
    /// # Errors
    /// Fails like [`Self::subscribe`], and with [`Error::BadArgument`] if the client is already
    /// subscribed to one of the patterns with a different group or without a group. The hub allows
    /// one subscription per pattern and connection.
    pub async fn subscribe_group<P>(&self, group: &str, patterns: P) -> Result<Subscription, Error>
    where
        P: IntoIterator,
        P::Item: AsRef<str>,
    {
        let membership = GroupMembership {
            group: group.to_owned(),
            config: None,
        };
        self.subscribe_inner(parse_patterns(patterns)?, Some(membership), Start::Now)
            .await
    }

    pub(crate) async fn subscribe_inner(
        &self,
        patterns: Vec<Pattern>,
        membership: Option<GroupMembership>,
        start: Start<'_>,
    ) -> Result<Subscription, Error> {
        let since = match start {
            Start::Now => None,
            Start::Since(since) => Some(since),
            Start::Resume(progress) => Some(progress.since),
        };
        if patterns.is_empty() {
            return Err(Error::BadArgument(
                "at least one channel is required to subscribe".into(),
            ));
        }

        let options = self.options();
        let (sender, receiver) = queue(options.queue_capacity, options.queue_bytes);
        let (id, line) = self.with_session(|session| {
            // The hub allows one subscription per pattern and connection.
            let conflicts = |pattern: &&Pattern| {
                session
                    .router
                    .existing_membership(pattern)
                    .is_some_and(|existing| existing != membership.as_ref() || since.is_some())
            };
            if let Some(pattern) = patterns.iter().find(conflicts) {
                let detail = if since.is_some() {
                    "so its history cannot be replayed"
                } else {
                    "with a different group or without a group"
                };
                return Err(Error::BadArgument(format!(
                    "this client is already subscribed to {pattern}, {detail}"
                )));
            }

            let id = session.next_id();
            let line = CommandLine::subscribe(&patterns, membership.as_ref(), since);
            session.router.add(id, patterns, membership, since, sender);
            if let Start::Resume(progress) = start {
                session.router.resume(id, progress);
            }
            Ok((id, line))
        })?;

        // Create the `Subscription` before sending the command. If the command fails or is
        // canceled, dropping the `Subscription` unsubscribes.
        let mut subscription = Subscription {
            client: self.clone(),
            id,
            start: None,
            receiver,
        };
        let timeout = options.command_timeout;
        let reply = self
            .exchange("subscribe", line, CommandKind::Subscribe(id), timeout)
            .await?;
        if since.is_none() {
            subscription.start = session::start_cursor(&reply);
        }
        Ok(subscription)
    }

    pub(crate) fn end_subscription(&self, id: u64) {
        self.send_now(|session, lines| session.unsubscribe(id, None, lines));
    }

    /// Sends a direct message to the client or account named `NAME` or `NAME@SERVER`.
    ///
    /// A message between two accounts is stored; see [`MsgReply::stored`].
    ///
    /// # Errors
    /// Returns [`Error::Rejected`] if the recipient is unknown or ambiguous.
    pub async fn send_direct(&self, to: &str, data: impl Serialize) -> Result<MsgReply, Error> {
        self.send_direct_with(to, data, &Headers::default()).await
    }

    /// Sends a direct message with headers, such as `attachment`. The recipient gets the headers
    /// only if the message is stored, on the conversation's [channel](Self::direct_channel).
    ///
    /// # Errors
    /// See [`Self::send_direct`].
    pub async fn send_direct_with(
        &self,
        to: &str,
        data: impl Serialize,
        headers: &Headers<'_>,
    ) -> Result<MsgReply, Error> {
        let mut line = CommandLine::new("msg").text("to", to).value("data", data)?;
        if !headers.is_none() {
            line = line.value("headers", headers)?;
        }
        self.call("msg", self.with_idempotency_key(line)).await
    }

    /// Sends a request to a service and waits for the response, up to the command timeout.
    ///
    /// # Errors
    /// See [`Self::request_timeout`].
    ///
    /// # Examples
    /// ```no_run
    /// use hubbub_client::Client;
    ///
    /// # async_std::task::block_on(async {
    /// # let addr = "127.0.0.1:7411";
    /// let client = Client::connect(addr).await?;
    /// let response = client.request("reverse", "hello").await?;
    /// let text: String = serde_json::from_str(response.get())?;
    /// assert_eq!(text, "olleh");
    /// # Ok::<(), Box<dyn std::error::Error>>(())
    /// # }).unwrap();
    /// ```
    pub async fn request(
        &self,
        service: &str,
        data: impl Serialize,
    ) -> Result<Box<RawValue>, Error> {
        self.request_timeout(service, data, self.command_timeout())
            .await
    }

    /// Sends a request to a service and waits for the response, up to `timeout`.
    ///
    /// # Errors
    /// - [`Error::Timeout`] if no response arrives in time.
    /// - [`Error::Rejected`] if the service has no provider, or the provider responds with an
    ///   error.
    pub async fn request_timeout(
        &self,
        service: &str,
        data: impl Serialize,
        timeout: Duration,
    ) -> Result<Box<RawValue>, Error> {
        let timeout_ms = u64::try_from(timeout.as_millis()).unwrap_or(u64::MAX);
        let line = CommandLine::new("request")
            .text("service", service)
            .number("timeout_ms", timeout_ms);
        let line = self.with_idempotency_key(line.value("data", data)?);
        let limit = timeout.saturating_add(TIMEOUT_GRACE);
        let reply = self.exchange("request", line, CommandKind::Other, limit);
        match reply.await {
            Ok(reply) => Ok(parse_reply::<RequestReply>("request", &reply)?.data),
            Err(Error::Rejected(error)) if error.code == Code::Timeout => {
                Err(Error::timeout(format!("request to {service}"), timeout))
            }
            Err(error) => Err(error),
        }
    }

    /// Registers this client as a provider of `service` and returns the stream of its requests.
    ///
    /// `description` is a human-readable summary of the service and may be empty.
    ///
    /// # Errors
    /// Returns [`Error::BadArgument`] if the client already provides the service.
    pub async fn serve(&self, service: &str, description: &str) -> Result<Requests, Error> {
        let (sender, receiver) = queue(service::MAX_REQUESTS, service::MAX_BYTES);
        if !self.with_session(|session| session.serve(service, description, sender)) {
            return Err(Error::BadArgument(format!(
                "this client already offers {service}"
            )));
        }

        // Create the stream before sending the command. If the command fails or is canceled,
        // dropping the stream unregisters the service.
        let requests = Requests {
            client: self.clone(),
            service: service.to_owned(),
            receiver,
        };
        let line = CommandLine::serve(service, description);
        let kind = CommandKind::Serve(service.to_owned());
        self.exchange("serve", line, kind, self.command_timeout())
            .await?;
        Ok(requests)
    }

    pub(crate) fn end_service(&self, service: &str) {
        self.send_now(|session, lines| {
            if session.unserve(service, None) {
                lines.extend(line::unserve(service, session.next_id()));
            }
        });
    }

    /// Returns a stream of direct messages, amendments, notices, gaps and connection state changes.
    ///
    /// The first stream yields all events since the client connected. Later streams yield only new
    /// events.
    pub fn events(&self) -> Events {
        Events(self.with_session(ClientSession::event_stream))
    }

    /// Closes the connection after the hub has processed all previously sent commands.
    ///
    /// This closes the client for all of its handles. Messages that were rejected with a `storage`
    /// error are no longer retried; call [`Self::flush`] first to wait for them.
    ///
    /// # Errors
    /// Returns [`Error::Timeout`] if the hub does not reply in time. The connection is closed
    /// regardless.
    pub async fn close(self) -> Result<(), Error> {
        let shared = &self.handle.shared;
        self.with_session(|session| session.is_closing = true);
        let result = if shared.send_buffer.is_connected() {
            self.call_raw("close", CommandLine::new("close")).await
        } else {
            Err(Error::disconnected("not connected"))
        };

        shared.send_buffer.close("closed by this client");
        let task = self.handle.task.lock().take();
        if let Some(task) = task {
            task.await;
        }

        match result {
            Ok(_) | Err(Error::Disconnected { .. }) => Ok(()),
            Err(error) => Err(error),
        }
    }

    pub(crate) async fn ping(&self) -> Result<(), Error> {
        let _: IgnoredAny = self.call("ping", CommandLine::new("ping")).await?;
        Ok(())
    }

    /// Sends a command and deserializes its reply.
    pub(crate) async fn call<T: DeserializeOwned>(
        &self,
        op: &str,
        line: CommandLine,
    ) -> Result<T, Error> {
        parse_reply(op, &self.call_raw(op, line).await?)
    }

    /// Sends a command and returns its reply as raw JSON.
    pub(crate) async fn call_raw(&self, op: &str, line: CommandLine) -> ReplyResult {
        self.exchange(op, line, CommandKind::Other, self.command_timeout())
            .await
    }

    /// Sends a command and waits for its reply. If the command times out while it is being retried,
    /// returns the error that caused the retries instead of a timeout.
    async fn exchange(
        &self,
        op: &str,
        line: CommandLine,
        kind: CommandKind,
        timeout: Duration,
    ) -> ReplyResult {
        let shared = &self.handle.shared;
        let id = self.with_session(ClientSession::next_id);
        let known_op = CommandSpec::find(op).map(|spec| spec.op);
        let reconnects = shared.options.reconnect;
        let has_key = line.has_key();
        let line = Arc::new(line.finish(Some(id)));
        self.check_length(&line)?;
        check_parses_up_to_id(&line, id)?;

        let (sender, receiver) = oneshot::channel();
        let mut waiter = Some((sender, kind));
        let _guard = PendingGuard { shared, id };
        let round_trip = async {
            let register = |unacked_before| {
                if let Some((sender, kind)) = waiter.take() {
                    let resend = known_op.and_then(|op| {
                        Resend::new(op, line.clone(), has_key, reconnects, unacked_before)
                    });
                    shared.session.lock().add_pending(id, sender, kind, resend);
                }
            };
            shared
                .send_buffer
                .send(&line, /* is_unacked */ false, register)
                .await?;
            receiver
                .await
                .unwrap_or_else(|_| Err(Error::disconnected("the client is closed")))
        };
        let reply = self.with_timeout(timeout, op, round_trip).await;
        reply.map_err(|error| {
            self.with_session(|session| session.retry_error(id))
                .map_or(error, Error::Rejected)
        })
    }

    /// Runs `future` with a timeout. The timeout is extended as long as replayed history keeps
    /// arriving, because the hub does not process commands during a replay.
    async fn with_timeout<T>(
        &self,
        timeout: Duration,
        operation: &str,
        future: impl Future<Output = Result<T, Error>>,
    ) -> Result<T, Error> {
        pin_mut!(future);
        loop {
            let replayed_before = self.with_session(|session| session.router.replayed_count());
            if let Some(result) = rt::timeout(timeout, &mut future).await {
                return result;
            }
            if self.with_session(|session| session.router.replayed_count()) == replayed_before {
                return Err(Error::timeout(operation, timeout));
            }
        }
    }

    /// Adds an idempotency key to a command, so that it can be resent after a reconnect.
    pub(crate) fn with_idempotency_key(&self, line: CommandLine) -> CommandLine {
        match self.next_key("") {
            Some((prefix, number)) => line.idempotency_key(prefix, number),
            None => line,
        }
    }

    /// Returns the prefix and number of a new idempotency key, or `None` if reconnection is
    /// disabled.
    ///
    /// `channel` is empty for commands other than `publish`.
    pub(crate) fn next_key(&self, channel: &str) -> Option<(&str, u64)> {
        let shared = &self.handle.shared;
        if !shared.options.reconnect {
            return None;
        }
        Some((&shared.key_prefix, shared.key_counters.lock().next(channel)))
    }

    /// Queues an *unacked* command, which has no ID and gets no reply on success. Waits for space
    /// in the send buffer.
    pub(crate) async fn send_unacked(&self, line: Vec<u8>) -> Result<(), Error> {
        self.check_length(&line)?;
        let send_buffer = &self.handle.shared.send_buffer;
        let sent = send_buffer.send(&line, /* is_unacked */ true, |_| ());
        let operation = "waiting for send buffer space";
        self.with_timeout(self.command_timeout(), operation, sent)
            .await
    }

    /// Queues the lines that `write` appends, without waiting. They are discarded if there is no
    /// connection.
    pub(crate) fn send_now(&self, write: impl FnOnce(&mut ClientSession, &mut Vec<u8>)) {
        let shared = &self.handle.shared;
        shared
            .send_buffer
            .send_now(|lines| write(&mut shared.session.lock(), lines));
    }

    /// Queues a command without waiting, and ignores its reply.
    pub(crate) fn send_and_forget(&self, line: CommandLine) {
        self.send_now(|session, lines| lines.extend(line.finish(Some(session.next_id()))));
    }

    /// Rejects an oversized line, which would make the hub close the connection.
    fn check_length(&self, line: &[u8]) -> Result<(), Error> {
        // Leave space for the fields that are added when the line is resent.
        let max = self.handle.shared.send_buffer.max_line() - line::MAX_RESEND_OVERHEAD;
        if line.len() - 1 <= max {
            return Ok(());
        }
        let message = format!(
            "command is too large: the limit is {max} bytes, got {}",
            line.len() - 1
        );
        Err(Error::Rejected(ProtocolError::new(Code::TooLarge, message)))
    }

    fn options(&self) -> &Options {
        &self.handle.shared.options
    }

    fn command_timeout(&self) -> Duration {
        self.options().command_timeout
    }

    fn with_session<T>(&self, f: impl FnOnce(&mut ClientSession) -> T) -> T {
        f(&mut self.handle.shared.session.lock())
    }
}

/// Rejects a command if the hub's parser would fail before reaching the `id`, which is the last
/// field.
///
/// The hub's error reply to such a command has no `id`, so the caller would wait until the timeout.
/// All other validation is left to the hub.
fn check_parses_up_to_id(line: &[u8], id: u64) -> Result<(), Error> {
    let text = std::str::from_utf8(line)
        .map_err(|error| ProtocolError::new(Code::NotUtf8, error.to_string()))?;
    match json::parse(text) {
        Err(failure) if failure.id != Some(id.to_string().as_str()) => Err(failure.error.into()),
        _ => Ok(()),
    }
}

/// Unregisters a pending command when its caller stops waiting.
struct PendingGuard<'a> {
    shared: &'a ClientShared,
    id: u64,
}

impl Drop for PendingGuard<'_> {
    fn drop(&mut self) {
        self.shared.session.lock().cancel_pending(self.id);
    }
}

/// Parses patterns, removing duplicates.
pub(crate) fn parse_patterns<P>(patterns: P) -> Result<Vec<Pattern>, Error>
where
    P: IntoIterator,
    P::Item: AsRef<str>,
{
    let mut parsed = Vec::new();
    for pattern in patterns {
        let pattern = Pattern::parse(pattern.as_ref())?;
        if !parsed.contains(&pattern) {
            parsed.push(pattern);
        }
    }
    Ok(parsed)
}

fn parse_reply<T: DeserializeOwned>(op: &str, reply: &RawValue) -> Result<T, Error> {
    serde_json::from_str(reply.get()).map_err(|error| Error::BadReply(format!("{op}: {error}")))
}

/// Returns `true` if the hub replies to a command only once an outside target has responded.
fn waits_for_target(op: Op, args: impl Serialize) -> bool {
    let actions: &[&str] = match op {
        Op::Route | Op::Policy | Op::Provider => &["test"],
        Op::Contact => &["test", "add", "verify"],
        _ => return false,
    };
    let args = serde_json::to_value(args).unwrap_or_default();
    let action = args["action"].as_str().unwrap_or_default();
    actions.iter().any(|it| it.eq_ignore_ascii_case(action))
}

/// Returns `true` if the arguments of `welcome` select the server's greeting instead of the
/// client's own text.
fn has_server_scope(args: impl Serialize) -> bool {
    let args = serde_json::to_value(args).unwrap_or_default();
    let scope = args["scope"].as_str().unwrap_or_default();
    scope.eq_ignore_ascii_case("server")
}
