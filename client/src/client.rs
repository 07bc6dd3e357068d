//! [`Client`], the handle that users hold: one method per command, and the subscriptions and services that the
//! library restores for them.

use crate::error::Error;
use crate::events::Events;
use crate::http;
use crate::line::{self, KeyCounters, Line};
use crate::login::{Login, Identity};
use crate::options::Options;
use crate::outgoing::SendBuffer;
use crate::publish::PublishBuilder;
use crate::queue::queue;
use crate::service::Requests;
use crate::session::{self, CommandKind, ReplyResult, Resend, Session};
use crate::since::Since;
use crate::subscription::Subscription;
use crate::terms::Membership;
use crate::{keeper, rt, service};
use futures::channel::oneshot;
use futures::pin_mut;
use hubbub_shared::encoding::json;
use hubbub_shared::names::Pattern;
use hubbub_shared::notification::Attachment;
use hubbub_shared::reply::{HelloReply, MsgReply, NameReply, PublishedReply, RequestReply};
use hubbub_shared::{Code, Op, ProtocolError, CommandSpec};
use parking_lot::Mutex;
use serde::de::{DeserializeOwned, IgnoredAny};
use serde::Serialize;
use serde_json::value::RawValue;
use std::fmt;
use std::future::Future;
use std::net::SocketAddr;
use std::sync::Arc;
use std::time::Duration;
use uuid::Uuid;

/// How much longer than the hub's own timeout a request waits, so that the hub's error arrives first.
const TIMEOUT_GRACE: Duration = Duration::from_secs(1);

/// A connection to a hub. Clones are handles to the same connection, and so are subscriptions, services and pending
/// requests. It closes when the last of them is dropped.
#[derive(Clone)]
pub struct Client {
    handle: Arc<Handle>,
}

/// The state shared by all handles and the client's task.
#[derive(Debug)]
pub(crate) struct Shared {
    pub(crate) options: Options,
    pub(crate) send_buffer: SendBuffer,
    /// Locked only briefly, at most for the messages of one read. If both locks are needed, `out` is taken first.
    pub(crate) session: Mutex<Session>,
    /// The start of the keys by which a hub recognises what this client repeats. Nobody else can guess them.
    key_prefix: String,
    key_counters: Mutex<KeyCounters>,
}

/// Closes the client when the last handle is dropped.
struct Handle {
    shared: Arc<Shared>,
    task: Mutex<Option<rt::JoinHandle<()>>>,
}

impl Drop for Handle {
    fn drop(&mut self) {
        self.shared.send_buffer.close("every handle to the client was dropped");
    }
}

impl fmt::Debug for Client {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let hello = self.server_info();
        f.debug_struct("Client").field("name", &hello.name).field("server", &hello.server).finish()
    }
}

impl Client {
    /// Connects to `HOST:DEFAULT_PORT` with default settings. See [`Options`] for others.
    ///
    /// # Errors
    /// As for [`Options::connect`].
    pub async fn connect(addr: &str) -> Result<Client, Error> {
        Options::new(addr).connect().await
    }

    pub(crate) async fn open(options: Options) -> Result<Client, Error> {
        let connection = keeper::connect(&options).await?;
        let mut session = Session::new(connection.hello.clone(), options.name.is_some(), options.echo);
        session.login = options.login.clone();
        session.resends_publishes = options.reconnect;
        let send_buffer = SendBuffer::new(options.reconnect);
        let key_prefix = format!("{:x}-", Uuid::now_v7().as_u64_pair().1);
        let session = Mutex::new(session);
        let shared = Arc::new(Shared { options, send_buffer, session, key_prefix, key_counters: Mutex::default() });
        keeper::attach(&shared, &connection, true);
        let task = rt::spawn(keeper::run(shared.clone(), connection));
        Ok(Client { handle: Arc::new(Handle { shared, task: Mutex::new(Some(task)) }) })
    }

    /// The uuid of the current connection.
    pub fn client_id(&self) -> String {
        self.session(|session| session.hello().client_id.clone())
    }

    /// The account that this client has logged in with.
    pub fn account(&self) -> Option<String> {
        self.session(|session| session.hello().account.clone())
    }

    /// The client's current name.
    pub fn name(&self) -> String {
        self.session(|session| session.hello().name.clone())
    }

    /// Logs in with the name and the password of an account. The client does so again whenever it reconnects.
    ///
    /// # Errors
    /// [`Error::Rejected`] for a wrong name or password. The client stays what it was.
    pub async fn login(&self, name: &str, password: &str) -> Result<(), Error> {
        self.authenticate(Login::Password { name: name.to_owned(), password: password.to_owned() }).await
    }

    /// The same with a token. The operator token works too, but not again after a reconnect, because each start of a server
    /// makes a new one.
    ///
    /// # Errors
    /// As for [`Self::login`].
    pub async fn login_with_token(&self, token: &str) -> Result<(), Error> {
        self.authenticate(Login::Token(token.to_owned())).await
    }

    async fn authenticate(&self, login: Login) -> Result<(), Error> {
        let identity = Identity { name: None, login: Some(&login) };
        let hello: HelloReply = self.call("hello", identity.add_to(Line::new("hello"))).await?;
        self.session(|session| session.on_login(hello, login));
        Ok(())
    }

    /// The hub's last reply to `hello`: the server's name and limits.
    pub fn server_info(&self) -> HelloReply {
        self.session(|session| session.hello().clone())
    }

    /// The address of the current connection, or of the last one. It is the address that the user gave or, after
    /// moving to another server, the one that a hub gave.
    pub fn addr(&self) -> String {
        self.session(|session| session.addr().to_owned())
    }

    /// The local and the peer address of the socket of the current connection, or of the last one.
    pub fn socket_addrs(&self) -> Option<(SocketAddr, SocketAddr)> {
        self.session(|session| session.socket_addrs)
    }

    /// Stores a file on the hub for a message to `channel`, and returns what belongs in that message's `attachment` header, as
    /// JSON. This is an HTTP request to the current hub, with the login of the client's [`Options`].
    ///
    /// # Errors
    /// [`Error::Rejected`] without the right to publish there, or if the file is too large; [`Error::Connect`] or
    /// [`Error::Timeout`] if the request fails. It is not retried.
    pub async fn upload(&self, channel: &str, name: &str, content: &[u8]) -> Result<Attachment, Error> {
        let (addr, options) = (self.addr(), &self.handle.shared.options);
        let timeout = options.command_timeout;
        let result = rt::timeout(timeout, http::upload(&addr, options, channel, name, content)).await;
        result.unwrap_or_else(|| Err(Error::Timeout { operation: "the upload".to_owned(), after: timeout }))
    }

    /// Sends any command that needs no state in this library. `args` is an object with its arguments, or `()` for
    /// none. The types of the replies are in [`crate::reply`]; use [`serde::de::IgnoredAny`] if you do not need the
    /// reply.
    ///
    /// # Errors
    /// [`Error::BadArgument`] for `hello`, `subscribe`, `unsubscribe`, `serve`, `unserve` and `close`, which have
    /// their own methods; otherwise as for any command.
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
    pub async fn command<T: DeserializeOwned>(&self, op: &str, args: impl Serialize) -> Result<T, Error> {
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
            return Err(Error::BadArgument(format!("{op} has its own method: use {alternative}")));
        }
        let reply = self.call_raw(op, Line::with_args(op, args)?).await?;
        if known_op == Some(Op::Name) {
            let NameReply { name } = parse_reply(op, &reply)?;
            self.session(|session| session.rename(name));
        }
        parse_reply(op, &reply)
    }

    /// Publishes a message, and waits for the hub's reply: the message's `seq`, and the number of subscribers.
    ///
    /// # Errors
    /// As for [`PublishBuilder::send`].
    pub async fn publish(&self, channel: &str, data: impl Serialize) -> Result<PublishedReply, Error> {
        self.publish_with(channel, data).send().await
    }

    /// Starts a message with headers, a reply channel or no acknowledgement.
    pub fn publish_with(&self, channel: &str, data: impl Serialize) -> PublishBuilder<'_> {
        PublishBuilder::new(self, channel, data)
    }

    /// Waits until the hub has processed everything sent before.
    ///
    /// # Errors
    /// Errors of messages that were sent without acknowledgement since the last flush: [`Error::Rejected`] with the
    /// first refusal, which is `storage` only after retrying for the command timeout; [`Error::Disconnected`] if some may have been lost with a connection, and this client does not
    /// reconnect. Otherwise as for any command.
    pub async fn flush(&self) -> Result<(), Error> {
        let send_buffer = &self.handle.shared.send_buffer;
        let sent = send_buffer.unacked_sent();
        self.ping().await?;
        self.wait_for_retries().await?;
        if let Some(reason) = send_buffer.confirm(sent) {
            return Err(Error::disconnected(format!("messages may be lost: {reason}")));
        }
        match self.session(Session::take_unacked_error) {
            Some(error) => Err(Error::Rejected(error)),
            None => Ok(()),
        }
    }

    /// Waits until no message without acknowledgement is being retried.
    async fn wait_for_retries(&self) -> Result<(), Error> {
        let Shared { options, send_buffer, .. } = &*self.handle.shared;
        let result = self.with_timeout(options.command_timeout, "flush", send_buffer.wait_for_retries()).await;
        result.map_err(|error| match (&error, self.session(|session| session.adopted_error())) {
            (Error::Timeout { .. }, Some(rejection)) => Error::Rejected(rejection),
            _ => error,
        })
    }

    /// Subscribes to channels. In a pattern, `*` stands for one token and `>` for all that follow. Everything
    /// published after this returns is received.
    ///
    /// # Errors
    /// [`Error::Rejected`] for invalid patterns, or more subscriptions than the hub allows.
    pub async fn subscribe<P>(&self, patterns: P) -> Result<Subscription, Error>
    where
        P: IntoIterator,
        P::Item: AsRef<str>,
    {
        self.subscribe_inner(parse_patterns(patterns)?, None, None).await
    }

    /// Subscribes to channels, and first gets what was published since some point in the past: after a message's id, since a
    /// time, or for some time. The past comes first, the oldest message first, and then the live messages, without a hole
    /// in between.
    ///
    /// Such a subscription loses nothing, however slow you are: if its [queue](crate::Options::queue) is full, the client
    /// reads nothing more from the hub, and its other subscriptions and commands wait too. Commands also wait until the
    /// past has come. So if you publish or request something for each message, use a second client for that.
    ///
    /// With several servers, non-durable messages of the last five seconds before a cursor may come again.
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
    /// // Later, or in another program: resumes after that message.
    /// let ops = client.subscribe_since(["ops"], since).await?;
    /// # Ok::<(), Box<dyn std::error::Error>>(())
    /// # }).unwrap();
    /// ```
    ///
    /// # Errors
    /// As for [`Self::subscribe`], and [`Error::BadArgument`] if this client is already subscribed to one of the
    /// patterns.
    pub async fn subscribe_since<P>(
        &self,
        patterns: P,
        since: impl Into<Since>,
    ) -> Result<Subscription, Error>
    where
        P: IntoIterator,
        P::Item: AsRef<str>,
    {
        let (patterns, since) = (parse_patterns(patterns)?, since.into());
        // Messages of an earlier subscription to the same channels may be on their way. They come before the answer.
        self.ping().await?;
        self.subscribe_inner(patterns, None, Some(since)).await
    }

    /// Subscribes as a member of a group. Each message goes to one member.
    ///
    /// # Errors
    /// As for [`Self::subscribe`], and [`Error::BadArgument`] if this client is already subscribed to one of the
    /// patterns, with another group or without one. The hub keeps one subscription per pattern.
    pub async fn subscribe_group<P>(&self, group: &str, patterns: P) -> Result<Subscription, Error>
    where
        P: IntoIterator,
        P::Item: AsRef<str>,
    {
        self.subscribe_inner(parse_patterns(patterns)?, Some(Membership { group: group.to_owned(), config: None }), None).await
    }

    pub(crate) async fn subscribe_inner(
        &self,
        patterns: Vec<Pattern>,
        membership: Option<Membership>,
        since: Option<Since>,
    ) -> Result<Subscription, Error> {
        if patterns.is_empty() {
            return Err(Error::BadArgument("name at least one channel to subscribe to".into()));
        }
        let options = &self.handle.shared.options;
        let (sender, receiver) = queue(options.queue_capacity, options.queue_bytes);
        let (id, line) = self.session(|session| {
            // The hub keeps one subscription for each pattern.
            let conflicts = |pattern: &&Pattern| {
                session.router.existing_membership(pattern).is_some_and(|existing| existing != membership.as_ref() || since.is_some())
            };
            if let Some(pattern) = patterns.iter().find(conflicts) {
                let detail = if since.is_some() {
                    "so this one cannot start in the past"
                } else {
                    "in another group or in none"
                };
                return Err(Error::BadArgument(format!(
                    "this client is already subscribed to {pattern}, {detail}"
                )));
            }
            let id = session.next_id();
            let line = Line::subscribe(&patterns, membership.as_ref(), since);
            session.router.add(id, patterns, membership, since, sender);
            Ok((id, line))
        })?;
        // From here on, dropping it unsubscribes.
        let mut subscription = Subscription { client: self.clone(), id, start: None, receiver };
        let timeout = options.command_timeout;
        let reply = self.exchange("subscribe", line, CommandKind::Subscribe(id), timeout).await?;
        subscription.start = session::start_cursor(&reply).filter(|_| since.is_none());
        Ok(subscription)
    }

    pub(crate) fn end_subscription(&self, id: u64) {
        let shared = &self.handle.shared;
        shared.send_buffer.send_now(|lines| shared.session.lock().unsubscribe(id, None, lines));
    }

    /// Sends a message to one client, `NAME` or `NAME@SERVER`.
    ///
    /// # Errors
    /// [`Error::Rejected`] if there is no such client, or more than one.
    pub async fn send_direct(&self, to: &str, data: impl Serialize) -> Result<MsgReply, Error> {
        let line = self.with_idempotency_key(Line::new("msg").text("to", to).value("data", data)?);
        self.call("msg", line).await
    }

    /// Sends a request to a service, and waits for the reply, up to the client's command timeout.
    ///
    /// # Errors
    /// As for [`Self::request_timeout`].
    ///
    /// ```no_run
    /// use hubbub_client::Client;
    ///
    /// # async_std::task::block_on(async {
    /// # let addr = "127.0.0.1:7411";
    /// let client = Client::connect(addr).await?;
    /// let answer = client.request("reverse", "hello").await?;
    /// let text: String = serde_json::from_str(answer.get())?;
    /// assert_eq!(text, "olleh");
    /// # Ok::<(), Box<dyn std::error::Error>>(())
    /// # }).unwrap();
    /// ```
    pub async fn request(&self, service: &str, data: impl Serialize) -> Result<Box<RawValue>, Error> {
        self.request_timeout(service, data, self.handle.shared.options.command_timeout).await
    }

    /// Sends a request to a service, with its own timeout.
    ///
    /// # Errors
    /// [`Error::Timeout`] if there is no reply in time, [`Error::Rejected`] if nobody offers the service or it
    /// replies with an error.
    pub async fn request_timeout(
        &self,
        service: &str,
        data: impl Serialize,
        timeout: Duration,
    ) -> Result<Box<RawValue>, Error> {
        let timeout_ms = u64::try_from(timeout.as_millis()).unwrap_or(u64::MAX);
        let line = Line::new("request").text("service", service).number("timeout_ms", timeout_ms);
        let line = self.with_idempotency_key(line.value("data", data)?);
        match self.exchange("request", line, CommandKind::Other, timeout.saturating_add(TIMEOUT_GRACE)).await {
            Ok(reply) => Ok(parse_reply::<RequestReply>("request", &reply)?.data),
            Err(Error::Rejected(error)) if error.code == Code::Timeout => {
                Err(Error::Timeout { operation: format!("the answer of {service}"), after: timeout })
            }
            Err(error) => Err(error),
        }
    }

    /// Offers a service. The returned stream yields its requests. `about` describes the service, and may be empty.
    ///
    /// # Errors
    /// [`Error::BadArgument`] if this client already offers it.
    pub async fn serve(&self, service: &str, description: &str) -> Result<Requests, Error> {
        let (sender, receiver) = queue(service::MAX_REQUESTS, service::MAX_BYTES);
        if !self.session(|session| session.serve(service, description, sender)) {
            return Err(Error::BadArgument(format!("this client already offers {service}")));
        }
        // From here on, dropping it ends the service.
        let requests = Requests { client: self.clone(), service: service.to_owned(), receiver };
        let timeout = self.handle.shared.options.command_timeout;
        self.exchange("serve", Line::serve(service, description), CommandKind::Serve(service.to_owned()), timeout).await?;
        Ok(requests)
    }

    pub(crate) fn end_service(&self, service: &str) {
        self.send_now(|session| match session.unserve(service, None) {
            true => line::unserve(service, session.next_id()),
            false => Vec::new(),
        });
    }

    /// Everything except the messages of subscriptions: direct messages, notices, gaps, and changes of the
    /// connection. The first stream starts with the events since connecting, later ones with new events.
    pub fn events(&self) -> Events {
        Events(self.session(Session::event_stream))
    }

    /// Closes the connection after everything sent before has been processed, and waits for that. All other handles
    /// end as well. Messages that the hub has refused with `storage` are not retried any longer: [`Self::flush`] waits for them.
    ///
    /// # Errors
    /// [`Error::Timeout`] if the hub does not answer in time. The connection is closed anyway.
    pub async fn close(self) -> Result<(), Error> {
        let shared = &self.handle.shared;
        self.session(|session| session.is_closing = true);
        let result = match shared.send_buffer.is_connected() {
            true => self.call_raw("close", Line::new("close")).await,
            false => Err(Error::disconnected("there is no connection")),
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
        let _: IgnoredAny = self.call("ping", Line::new("ping")).await?;
        Ok(())
    }

    /// Sends a command, and parses its reply.
    pub(crate) async fn call<T: DeserializeOwned>(&self, op: &str, line: Line) -> Result<T, Error> {
        parse_reply(op, &self.call_raw(op, line).await?)
    }

    /// Sends a command.
    pub(crate) async fn call_raw(&self, op: &str, line: Line) -> ReplyResult {
        self.exchange(op, line, CommandKind::Other, self.handle.shared.options.command_timeout).await
    }

    async fn exchange(&self, op: &str, line: Line, kind: CommandKind, timeout: Duration) -> ReplyResult {
        let shared = &self.handle.shared;
        let id = self.session(Session::next_id);
        let (spec, has_key) = (CommandSpec::find(op), line.has_key());
        let line = Arc::new(line.finish(Some(id)));
        self.check_length(&line)?;
        check_id_parses(&line, id)?;
        let (sender, receiver) = oneshot::channel();
        let mut waiter = Some((sender, kind));
        let _guard = PendingGuard { shared, id };
        let round_trip = async {
            let register = |unacked_before| {
                if let Some((sender, kind)) = waiter.take() {
                    let resend = spec.and_then(|spec| {
                        Resend::new(spec.op, line.clone(), has_key, shared.options.reconnect, unacked_before)
                    });
                    shared.session.lock().add_pending(id, sender, kind, resend);
                }
            };
            shared.send_buffer.send(&line, false, register).await?;
            receiver.await.unwrap_or_else(|_| Err(Error::disconnected("the client is closed")))
        };
        let reply = self.with_timeout(timeout, op, round_trip).await;
        reply.map_err(|error| self.session(|session| session.retry_error(id)).map_or(error, Error::Rejected))
    }

    /// Waits for something, up to this limit. While the hub sends what was missed, it does nothing else, so that time does
    /// not count.
    async fn with_timeout<T>(
        &self,
        timeout: Duration,
        operation: &str,
        future: impl Future<Output = Result<T, Error>>,
    ) -> Result<T, Error> {
        pin_mut!(future);
        loop {
            let replayed_before = self.session(|session| session.router.replayed_count());
            if let Some(result) = rt::timeout(timeout, &mut future).await {
                return result;
            }
            if self.session(|session| session.router.replayed_count()) == replayed_before {
                return Err(Error::Timeout { operation: operation.to_owned(), after: timeout });
            }
        }
    }

    /// Adds a key to a command, so that it can be repeated if its connection is lost.
    pub(crate) fn with_idempotency_key(&self, line: Line) -> Line {
        match self.next_key("") {
            Some((prefix, number)) => line.idempotency_key(prefix, number),
            None => line,
        }
    }

    /// A new key for a message to a channel, or for another command, whose channel is empty. Without reconnecting nothing is
    /// repeated, and there are none.
    pub(crate) fn next_key(&self, channel: &str) -> Option<(&str, u64)> {
        let Shared { options, key_prefix, key_counters, .. } = &*self.handle.shared;
        options.reconnect.then(|| (key_prefix.as_str(), key_counters.lock().next(channel)))
    }

    /// Sends a line that gets no reply, as soon as there is room.
    pub(crate) async fn send_unacked(&self, line: Vec<u8>) -> Result<(), Error> {
        self.check_length(&line)?;
        let shared = &self.handle.shared;
        let timeout = shared.options.command_timeout;
        self.with_timeout(timeout, "waiting for room to send", shared.send_buffer.send(&line, true, |_| ())).await
    }

    /// Sends the lines that the session creates, if there is a connection.
    pub(crate) fn send_now(&self, build: impl FnOnce(&mut Session) -> Vec<u8>) {
        let shared = &self.handle.shared;
        shared.send_buffer.send_now(|lines| lines.extend(build(&mut shared.session.lock())));
    }

    /// Refuses lines that are too long. The hub would close the connection.
    fn check_length(&self, line: &[u8]) -> Result<(), Error> {
        // There must be room to repeat it.
        let max = self.handle.shared.send_buffer.max_line() - line::MAX_GROWTH;
        if line.len() - 1 <= max {
            return Ok(());
        }
        let message = format!("a command may have at most {max} bytes, and this one has {}", line.len() - 1);
        Err(Error::Rejected(ProtocolError::new(Code::TooLarge, message)))
    }

    fn session<T>(&self, f: impl FnOnce(&mut Session) -> T) -> T {
        f(&mut self.handle.shared.session.lock())
    }
}

/// Refuses commands that the hub could not parse up to their `id`, which comes last. Its refusal would have no
/// `id`, and the command would wait until its timeout. The hub itself refuses everything else.
fn check_id_parses(line: &[u8], id: u64) -> Result<(), Error> {
    let text = std::str::from_utf8(line).map_err(|error| ProtocolError::new(Code::NotUtf8, error.to_string()))?;
    match json::parse(text) {
        Err(failure) if failure.id != Some(id.to_string().as_str()) => Err(failure.error.into()),
        _ => Ok(()),
    }
}

/// Removes the pending reply if the caller stops waiting.
struct PendingGuard<'a> {
    shared: &'a Shared,
    id: u64,
}

impl Drop for PendingGuard<'_> {
    fn drop(&mut self) {
        self.shared.session.lock().cancel_pending(self.id);
    }
}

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
