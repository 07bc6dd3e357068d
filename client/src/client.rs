//! [`Client`], the handle that users hold: one method per command, and the subscriptions and services that the
//! library restores for them.

use crate::error::Error;
use crate::events::Events;
use crate::http;
use crate::line::{self, LastKeys, Line};
use crate::login::{Login, Who};
use crate::options::Options;
use crate::outgoing::Outgoing;
use crate::publish::PublishBuilder;
use crate::queue::queue;
use crate::service::Requests;
use crate::session::{self, About, Answer, Repeat, Session};
use crate::since::Since;
use crate::subscription::Subscription;
use crate::terms::Member;
use crate::{keeper, rt, service};
use futures::channel::oneshot;
use futures::pin_mut;
use hubbub_shared::encoding::json;
use hubbub_shared::names::Pattern;
use hubbub_shared::notification::Attachment;
use hubbub_shared::reply::{HelloReply, MsgReply, NameReply, PublishedReply, RequestReply};
use hubbub_shared::{Code, Op, Refusal, Verb};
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
const GRACE: Duration = Duration::from_secs(1);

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
    pub(crate) out: Outgoing,
    /// Locked only briefly, at most for the messages of one read. If both locks are needed, `out` is taken first.
    pub(crate) session: Mutex<Session>,
    /// The start of the keys by which a hub recognises what this client repeats. Nobody else can guess them.
    keys: String,
    last_keys: Mutex<LastKeys>,
}

/// Closes the client when the last handle is dropped.
struct Handle {
    shared: Arc<Shared>,
    task: Mutex<Option<rt::JoinHandle<()>>>,
}

impl Drop for Handle {
    fn drop(&mut self) {
        self.shared.out.close("every handle to the client was dropped");
    }
}

impl fmt::Debug for Client {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let hello = self.server();
        f.debug_struct("Client").field("name", &hello.name).field("server", &hello.server).finish()
    }
}

impl Client {
    /// Connects to `HOST:PORT` with default settings. See [`Options`] for others.
    ///
    /// # Errors
    /// As for [`Options::connect`].
    pub async fn connect(addr: &str) -> Result<Client, Error> {
        Options::new(addr).connect().await
    }

    pub(crate) async fn open(options: Options) -> Result<Client, Error> {
        let connection = keeper::first(&options).await?;
        let mut session = Session::new(connection.hello.clone(), options.name.is_some(), options.echo);
        session.login = options.login.clone();
        session.keeps_publishes = options.reconnect;
        let out = Outgoing::new(options.reconnect);
        let keys = format!("{:x}-", Uuid::now_v7().as_u64_pair().1);
        let session = Mutex::new(session);
        let shared = Arc::new(Shared { options, out, session, keys, last_keys: Mutex::default() });
        keeper::attach(&shared, &connection, true);
        let task = rt::spawn(keeper::keep(shared.clone(), connection));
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
    /// [`Error::Refused`] for a wrong name or password. The client stays what it was.
    pub async fn login(&self, name: &str, password: &str) -> Result<(), Error> {
        self.log_in(Login::Password { name: name.to_owned(), password: password.to_owned() }).await
    }

    /// The same with a token. The operator token works too, but not again after a reconnect, because each start of a server
    /// makes a new one.
    ///
    /// # Errors
    /// As for [`Self::login`].
    pub async fn login_with_token(&self, token: &str) -> Result<(), Error> {
        self.log_in(Login::Token(token.to_owned())).await
    }

    async fn log_in(&self, login: Login) -> Result<(), Error> {
        let who = Who { name: None, login: Some(&login) };
        let hello: HelloReply = self.asked("hello", who.add_to(Line::new("hello"))).await?;
        self.session(|session| session.logged_in(hello, login));
        Ok(())
    }

    /// The hub's last reply to `hello`: the server's name and limits.
    pub fn server(&self) -> HelloReply {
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
    /// [`Error::Refused`] without the right to publish there, or if the file is too large; [`Error::Connect`] or
    /// [`Error::Timeout`] if the request fails. It is not retried.
    pub async fn upload(&self, channel: &str, name: &str, content: &[u8]) -> Result<Attachment, Error> {
        let (addr, options) = (self.addr(), &self.handle.shared.options);
        let after = options.command_timeout;
        let uploaded = rt::within(after, http::upload(&addr, options, channel, name, content)).await;
        uploaded.unwrap_or_else(|| Err(Error::Timeout { what: "the upload".to_owned(), after }))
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
        let verb = Verb::find(op).map(|verb| verb.op);
        let instead = match verb {
            Some(Op::Hello) => Some("Options"),
            Some(Op::Subscribe) => Some("Client::subscribe"),
            Some(Op::Unsubscribe) => Some("Subscription::unsubscribe"),
            Some(Op::Serve) => Some("Client::serve"),
            Some(Op::Unserve) => Some("Requests::unserve"),
            Some(Op::Close) => Some("Client::close"),
            _ => None,
        };
        if let Some(instead) = instead {
            return Err(Error::BadArgument(format!("{op} has its own method: use {instead}")));
        }
        let answer = self.ask(op, Line::with_args(op, args)?).await?;
        if verb == Some(Op::Name) {
            let NameReply { name } = read(op, &answer)?;
            self.session(|session| session.rename(name));
        }
        read(op, &answer)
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
    /// Errors of messages that were sent without acknowledgement since the last flush: [`Error::Refused`] with the
    /// first refusal, which is `storage` only after retrying for the command timeout; [`Error::Disconnected`] if some may have been lost with a connection, and this client does not
    /// reconnect. Otherwise as for any command.
    pub async fn flush(&self) -> Result<(), Error> {
        let out = &self.handle.shared.out;
        let sent = out.forgotten();
        self.ping().await?;
        self.retried().await?;
        if let Some(why) = out.confirm(sent) {
            return Err(Error::disconnected(format!("messages may be lost: {why}")));
        }
        match self.session(Session::take_refused) {
            Some(refusal) => Err(Error::Refused(refusal)),
            None => Ok(()),
        }
    }

    /// Waits until no message without acknowledgement is being retried.
    async fn retried(&self) -> Result<(), Error> {
        let Shared { options, out, .. } = &*self.handle.shared;
        let retried = self.within(options.command_timeout, "flush", out.retried()).await;
        retried.map_err(|error| match (&error, self.session(|session| session.detached_refusal())) {
            (Error::Timeout { .. }, Some(refusal)) => Error::Refused(refusal),
            _ => error,
        })
    }

    /// Subscribes to channels. In a pattern, `*` stands for one token and `>` for all that follow. Everything
    /// published after this returns is received.
    ///
    /// # Errors
    /// [`Error::Refused`] for invalid patterns, or more subscriptions than the hub allows.
    pub async fn subscribe<P>(&self, patterns: P) -> Result<Subscription, Error>
    where
        P: IntoIterator,
        P::Item: AsRef<str>,
    {
        self.subscribe_as(parse(patterns)?, None, None).await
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
        let (patterns, since) = (parse(patterns)?, since.into());
        // Messages of an earlier subscription to the same channels may be on their way. They come before the answer.
        self.ping().await?;
        self.subscribe_as(patterns, None, Some(since)).await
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
        self.subscribe_as(parse(patterns)?, Some(Member { group: group.to_owned(), terms: None }), None).await
    }

    pub(crate) async fn subscribe_as(
        &self,
        patterns: Vec<Pattern>,
        member: Option<Member>,
        since: Option<Since>,
    ) -> Result<Subscription, Error> {
        if patterns.is_empty() {
            return Err(Error::BadArgument("name at least one channel to subscribe to".into()));
        }
        let options = &self.handle.shared.options;
        let (sender, receiver) = queue(options.queue, options.queue_bytes);
        let (id, lines) = self.session(|session| {
            // The hub keeps one subscription for each pattern.
            let other = |p: &&Pattern| {
                session.routes.holder(p).is_some_and(|holder| holder != member.as_ref() || since.is_some())
            };
            if let Some(pattern) = patterns.iter().find(other) {
                let how = if since.is_some() {
                    "so this one cannot start in the past"
                } else {
                    "in another group or in none"
                };
                return Err(Error::BadArgument(format!(
                    "this client is already subscribed to {pattern}, {how}"
                )));
            }
            let id = session.next_id();
            let line = Line::subscribe(&patterns, member.as_ref(), since);
            session.routes.add(id, patterns, member, since, sender);
            Ok((id, line))
        })?;
        // From here on, dropping it unsubscribes.
        let mut subscription = Subscription { client: self.clone(), id, start: None, receiver };
        let limit = options.command_timeout;
        let reply = self.exchange("subscribe", lines, About::Subscribe(id), limit).await?;
        subscription.start = session::start(&reply).filter(|_| since.is_none());
        Ok(subscription)
    }

    pub(crate) fn end_subscription(&self, id: u64) {
        let shared = &self.handle.shared;
        shared.out.send_now(|lines| shared.session.lock().unsubscribe(id, None, lines));
    }

    /// Sends a message to one client, `NAME` or `NAME@SERVER`.
    ///
    /// # Errors
    /// [`Error::Refused`] if there is no such client, or more than one.
    pub async fn message(&self, to: &str, data: impl Serialize) -> Result<MsgReply, Error> {
        let line = self.once(Line::new("msg").text("to", to).value("data", data)?);
        self.asked("msg", line).await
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
    /// [`Error::Timeout`] if there is no reply in time, [`Error::Refused`] if nobody offers the service or it
    /// replies with an error.
    pub async fn request_timeout(
        &self,
        service: &str,
        data: impl Serialize,
        limit: Duration,
    ) -> Result<Box<RawValue>, Error> {
        let ms = u64::try_from(limit.as_millis()).unwrap_or(u64::MAX);
        let line = Line::new("request").text("service", service).number("timeout_ms", ms);
        let line = self.once(line.value("data", data)?);
        match self.exchange("request", line, About::Other, limit.saturating_add(GRACE)).await {
            Ok(answer) => Ok(read::<RequestReply>("request", &answer)?.data),
            Err(Error::Refused(refusal)) if refusal.code == Code::Timeout => {
                Err(Error::Timeout { what: format!("the answer of {service}"), after: limit })
            }
            Err(why) => Err(why),
        }
    }

    /// Offers a service. The returned stream yields its requests. `about` describes the service, and may be empty.
    ///
    /// # Errors
    /// [`Error::BadArgument`] if this client already offers it.
    pub async fn serve(&self, service: &str, about: &str) -> Result<Requests, Error> {
        let (sender, receiver) = queue(service::MAX_REQUESTS, service::MAX_BYTES);
        if !self.session(|session| session.serve(service, about, sender)) {
            return Err(Error::BadArgument(format!("this client already offers {service}")));
        }
        // From here on, dropping it ends the service.
        let requests = Requests { client: self.clone(), service: service.to_owned(), receiver };
        let limit = self.handle.shared.options.command_timeout;
        self.exchange("serve", Line::serve(service, about), About::Serve(service.to_owned()), limit).await?;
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
        Events(self.session(Session::listen))
    }

    /// Closes the connection after everything sent before has been processed, and waits for that. All other handles
    /// end as well. Messages that the hub has refused with `storage` are not retried any longer: [`Self::flush`] waits for them.
    ///
    /// # Errors
    /// [`Error::Timeout`] if the hub does not answer in time. The connection is closed anyway.
    pub async fn close(self) -> Result<(), Error> {
        let shared = &self.handle.shared;
        self.session(|session| session.leaving = true);
        let said = match shared.out.is_connected() {
            true => self.ask("close", Line::new("close")).await,
            false => Err(Error::disconnected("there is no connection")),
        };
        shared.out.close("closed by this client");
        let task = self.handle.task.lock().take();
        if let Some(task) = task {
            task.await;
        }
        match said {
            Ok(_) | Err(Error::Disconnected { .. }) => Ok(()),
            Err(why) => Err(why),
        }
    }

    pub(crate) async fn ping(&self) -> Result<(), Error> {
        let _: IgnoredAny = self.asked("ping", Line::new("ping")).await?;
        Ok(())
    }

    /// Sends a command, and parses its reply.
    pub(crate) async fn asked<T: DeserializeOwned>(&self, op: &str, line: Line) -> Result<T, Error> {
        read(op, &self.ask(op, line).await?)
    }

    /// Sends a command.
    pub(crate) async fn ask(&self, op: &str, line: Line) -> Answer {
        self.exchange(op, line, About::Other, self.handle.shared.options.command_timeout).await
    }

    async fn exchange(&self, op: &str, line: Line, about: About, limit: Duration) -> Answer {
        let shared = &self.handle.shared;
        let id = self.session(Session::next_id);
        let (verb, has_key) = (Verb::find(op), line.has_key());
        let line = Arc::new(line.finish(Some(id)));
        self.check_length(&line)?;
        check_answerable(&line, id)?;
        let (sender, receiver) = oneshot::channel();
        let mut waiter = Some((sender, about));
        let _waiting = Waiting { shared, id };
        let answered = async {
            let expect = |after| {
                if let Some((sender, about)) = waiter.take() {
                    let repeat = verb.and_then(|verb| {
                        Repeat::new(verb.op, line.clone(), has_key, shared.options.reconnect, after)
                    });
                    shared.session.lock().expect(id, sender, about, repeat);
                }
            };
            shared.out.send(&line, false, expect).await?;
            receiver.await.unwrap_or_else(|_| Err(Error::disconnected("the client is closed")))
        };
        let answer = self.within(limit, op, answered).await;
        answer.map_err(|error| self.session(|session| session.refusal_of(id)).map_or(error, Error::Refused))
    }

    /// Waits for something, up to this limit. While the hub sends what was missed, it does nothing else, so that time does
    /// not count.
    async fn within<T>(
        &self,
        limit: Duration,
        what: &str,
        work: impl Future<Output = Result<T, Error>>,
    ) -> Result<T, Error> {
        pin_mut!(work);
        loop {
            let before = self.session(|session| session.routes.replayed());
            if let Some(done) = rt::within(limit, &mut work).await {
                return done;
            }
            if self.session(|session| session.routes.replayed()) == before {
                return Err(Error::Timeout { what: what.to_owned(), after: limit });
            }
        }
    }

    /// Adds a key to a command, so that it can be repeated if its connection is lost.
    pub(crate) fn once(&self, line: Line) -> Line {
        match self.next_key("") {
            Some((start, number)) => line.once(start, number),
            None => line,
        }
    }

    /// A new key for a message to a channel, or for another command, whose channel is empty. Without reconnecting nothing is
    /// repeated, and there are none.
    pub(crate) fn next_key(&self, channel: &str) -> Option<(&str, u64)> {
        let Shared { options, keys, last_keys, .. } = &*self.handle.shared;
        options.reconnect.then(|| (keys.as_str(), last_keys.lock().next(channel)))
    }

    /// Sends a line that gets no reply, as soon as there is room.
    pub(crate) async fn send_unanswered(&self, line: Vec<u8>) -> Result<(), Error> {
        self.check_length(&line)?;
        let shared = &self.handle.shared;
        let limit = shared.options.command_timeout;
        self.within(limit, "waiting for room to send", shared.out.send(&line, true, |_| ())).await
    }

    /// Sends the lines that the session creates, if there is a connection.
    pub(crate) fn send_now(&self, make: impl FnOnce(&mut Session) -> Vec<u8>) {
        let shared = &self.handle.shared;
        shared.out.send_now(|lines| lines.extend(make(&mut shared.session.lock())));
    }

    /// Refuses lines that are too long. The hub would close the connection.
    fn check_length(&self, line: &[u8]) -> Result<(), Error> {
        // There must be room to repeat it.
        let max = self.handle.shared.out.max_line() - line::MAX_GROWTH;
        if line.len() - 1 <= max {
            return Ok(());
        }
        let message = format!("a command may have at most {max} bytes, and this one has {}", line.len() - 1);
        Err(Error::Refused(Refusal::new(Code::TooLarge, message)))
    }

    fn session<T>(&self, look: impl FnOnce(&mut Session) -> T) -> T {
        look(&mut self.handle.shared.session.lock())
    }
}

/// Refuses commands that the hub could not parse up to their `id`, which comes last. Its refusal would have no
/// `id`, and the command would wait until its timeout. The hub itself refuses everything else.
fn check_answerable(line: &[u8], id: u64) -> Result<(), Error> {
    let text = std::str::from_utf8(line).map_err(|why| Refusal::new(Code::NotUtf8, why.to_string()))?;
    match json::parse(text) {
        Err(misread) if misread.id != Some(id.to_string().as_str()) => Err(misread.refusal.into()),
        _ => Ok(()),
    }
}

/// Removes the pending reply if the caller stops waiting.
struct Waiting<'a> {
    shared: &'a Shared,
    id: u64,
}

impl Drop for Waiting<'_> {
    fn drop(&mut self) {
        self.shared.session.lock().forget(self.id);
    }
}

pub(crate) fn parse<P>(patterns: P) -> Result<Vec<Pattern>, Error>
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

fn read<T: DeserializeOwned>(op: &str, answer: &RawValue) -> Result<T, Error> {
    serde_json::from_str(answer.get()).map_err(|why| Error::BadReply(format!("{op}: {why}")))
}
