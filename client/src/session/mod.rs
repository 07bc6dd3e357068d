//! Client state that outlives a connection: pending commands, subscriptions, services and event
//! streams.
//!
//! The session is sans-I/O. The connection passes it each [`Incoming`] item and carries out the
//! resulting [`SessionEffects`].

pub(crate) mod backfill;
pub(crate) mod gaps;
mod retry;
pub(crate) mod router;

pub(crate) use retry::Resend;

use crate::connection::line::{self, CommandLine};
use crate::connection::login::LoginSecret;
use crate::connection::send_buffer::parse_checkpoint;
use crate::error::Error;
use crate::events::{self, Event};
use crate::queue::{QueueReceiver, QueueSender};
use crate::session::backfill::PageEnd;
use crate::session::router::{Router, SubscriptionId};
use crate::transport::addresses::ClusterAddrs;
use futures::channel::oneshot;
use hubbub_shared::message::cursor::Cursor;
use hubbub_shared::message::id::Position;
use hubbub_shared::protocol::event::{self, Closing, Incoming, Notice, Request};
use hubbub_shared::protocol::reply::{HelloReply, HistoryReply, SubscribedReply};
use hubbub_shared::{Code, ProtocolError};
use serde_json::value::RawValue;
use std::collections::{BTreeMap, HashMap};
use std::net::SocketAddr;
use std::sync::Arc;
use std::time::Instant;

/// The outcome of a command: its reply as raw JSON, or an error.
pub(crate) type ReplyResult = Result<Box<RawValue>, Error>;

#[derive(Debug)]
pub(crate) struct ClientSession {
    pub(crate) router: Router,
    hello: HelloReply,
    /// The address of the current connection.
    addr: String,
    /// The local and peer socket addresses of the current connection.
    pub(crate) socket_addrs: Option<(SocketAddr, SocketAddr)>,
    /// The name of the previous connection's server.
    previous_server: String,
    /// The `origin` field (the server's ID) in the messages that the previous server accepted.
    previous_origin: String,
    /// Whether subscriptions receive the client's own messages.
    echo: bool,
    /// Server addresses advertised by the cluster.
    pub(crate) cluster_addrs: ClusterAddrs,
    /// Whether the user chose the name, which is then requested again after a reconnect.
    has_explicit_name: bool,
    /// The client's welcome text, which is set again after a reconnect. Empty if there is none.
    pub(crate) welcome: String,
    /// Whether publishes carry idempotency keys and are buffered for resending until the hub
    /// confirms them.
    pub(crate) resends_publishes: bool,
    /// The credentials for the next connection.
    pub(crate) login: Option<LoginSecret>,
    /// The most recently assigned command ID. The initial `hello` uses 0.
    last_id: u64,
    pending: HashMap<u64, InFlightCommand>,
    services: BTreeMap<String, ProvidedService>,
    event_queues: Vec<Arc<QueueSender<Event>>>,
    /// The first event stream, which buffers events until the user requests it.
    first_event_stream: Option<QueueReceiver<Event>>,
    /// The number of commands that were sent to restore the session after a reconnect, and that are
    /// still awaiting a reply.
    pending_restores: usize,
    ended: bool,
    /// The first rejection of an *unacked* command (one sent without an ID) since the last flush.
    unacked_error: Option<ProtocolError>,
    /// Set once `close` has been sent, so that the disconnect is not reported as a failure.
    pub(crate) is_closing: bool,
}

/// A command awaiting its reply.
#[derive(Debug)]
struct InFlightCommand {
    reply_tx: Option<oneshot::Sender<ReplyResult>>,
    kind: CommandKind,
    /// Whether the command restores a part of the session after a reconnect.
    is_restore: bool,
    /// Set if the command can be resent after a `storage` error or a reconnect.
    resend: Option<Resend>,
}

/// Determines how a command's reply affects the session.
#[derive(Debug, Clone, PartialEq)]
pub(crate) enum CommandKind {
    /// The reply is only forwarded to the caller.
    Other,
    /// The reply confirms or ends a subscription.
    Subscribe(SubscriptionId),
    /// The reply confirms or ends a service.
    Serve(String),
    /// The reply is a page of the history, which may have messages that a subscription has missed.
    Backfill(SubscriptionId),
}

#[derive(Debug)]
struct ProvidedService {
    description: String,
    queue: Arc<QueueSender<Request>>,
}

/// Actions that the connection must take after [`ClientSession::handle`].
#[derive(Debug, Default)]
pub(crate) struct SessionEffects {
    /// Lines to send.
    pub(crate) lines: Vec<u8>,
    /// Whether the last subscription or service has just been restored.
    pub(crate) restored: bool,
    /// The number of unacked lines that the hub has processed. Set when the reply to one of the
    /// send buffer's checkpoint pings arrives.
    pub(crate) checkpoint: Option<u64>,
    /// The hub's closing event.
    pub(crate) closing: Option<Closing>,
    /// Whether a command failed with a `storage` error and must be retried.
    pub(crate) needs_retry: bool,
    /// A `storage` error without a command ID, caused by an unacked publish.
    pub(crate) unacked_storage_error: Option<ProtocolError>,
    /// The total size of the unacked publishes whose retries have finished. These bytes no longer
    /// count against the send buffer's limit.
    pub(crate) released_bytes: usize,
}

impl ClientSession {
    /// Creates a session from the reply to the client's first `hello`.
    pub(crate) fn new(hello: HelloReply, has_explicit_name: bool, echo: bool) -> Self {
        let (event_queue, first_event_stream) = events::event_queue();
        let mut router = Router::new(echo);
        if hello.limits.history_messages == 0 {
            router.disable_backfill();
        }
        Self {
            router,
            previous_server: hello.server.clone(),
            previous_origin: String::new(),
            echo,
            hello,
            addr: String::new(),
            socket_addrs: None,
            cluster_addrs: ClusterAddrs::default(),
            has_explicit_name,
            welcome: String::new(),
            resends_publishes: false,
            login: None,
            last_id: 0,
            pending: HashMap::new(),
            services: BTreeMap::new(),
            event_queues: vec![event_queue],
            first_event_stream: Some(first_event_stream),
            pending_restores: 0,
            ended: false,
            unacked_error: None,
            is_closing: false,
        }
    }

    /// Returns the latest reply to `hello`, updated with the client's current name.
    pub(crate) fn hello(&self) -> &HelloReply {
        &self.hello
    }

    /// Returns the address that was dialed for the current connection.
    pub(crate) fn addr(&self) -> &str {
        &self.addr
    }

    /// Returns the name to request on the next connection.
    pub(crate) fn requested_name(&self) -> Option<&str> {
        self.has_explicit_name.then_some(self.hello.name.as_str())
    }

    /// Records a name chosen by the user.
    pub(crate) fn rename(&mut self, name: String) {
        self.hello.name = name;
        self.has_explicit_name = true;
    }

    /// Records a successful login for reuse after a reconnect.
    ///
    /// If `hello` names no account, the client logged in with the operator token. That token
    /// is not stored, because it changes when the server restarts.
    pub(crate) fn on_login(&mut self, hello: HelloReply, login: LoginSecret) {
        self.login = hello.account.is_some().then_some(login);
        self.hello = hello;
    }

    /// Allocates a command ID.
    pub(crate) fn next_id(&mut self) -> u64 {
        self.last_id += 1;
        self.last_id
    }

    /// Registers a pending command. Must be called as the command is queued for sending.
    pub(crate) fn add_pending(
        &mut self,
        id: u64,
        reply_tx: oneshot::Sender<ReplyResult>,
        kind: CommandKind,
        resend: Option<Resend>,
    ) {
        let command = InFlightCommand {
            reply_tx: Some(reply_tx),
            kind,
            is_restore: false,
            resend,
        };
        self.pending.insert(id, command);
    }

    /// Unregisters a command whose caller has stopped waiting.
    ///
    /// The exception is a `subscribe` that [`Self::on_replay_started`] has completed early. It
    /// stays registered until the hub's reply arrives.
    pub(crate) fn cancel_pending(&mut self, id: u64) {
        if matches!(self.pending.get(&id), Some(pending) if pending.reply_tx.is_some()) {
            self.pending.remove(&id);
        }
    }

    /// Registers a service. Returns `false` if it is already registered.
    pub(crate) fn serve(
        &mut self,
        service: &str,
        description: &str,
        queue: Arc<QueueSender<Request>>,
    ) -> bool {
        if self.services.contains_key(service) {
            return false;
        }
        let description = description.to_owned();
        self.services
            .insert(service.to_owned(), ProvidedService { description, queue });
        true
    }

    /// Unregisters a service. Returns `false` if it was not registered.
    pub(crate) fn unserve(&mut self, service: &str, error: Option<&ProtocolError>) -> bool {
        let Some(service) = self.services.remove(service) else {
            return false;
        };
        service.queue.end(error);
        true
    }

    /// Returns a new event stream. Only the first one includes earlier events.
    pub(crate) fn event_stream(&mut self) -> QueueReceiver<Event> {
        self.first_event_stream.take().unwrap_or_else(|| {
            let (event_queue, receiver) = events::event_queue();
            if self.ended {
                event_queue.end(None);
            } else {
                self.event_queues.push(event_queue);
            }
            receiver
        })
    }

    /// Sends an event to all event streams.
    pub(crate) fn emit(&mut self, event: Event) {
        self.event_queues
            .retain(|event_queue| !event_queue.is_receiver_dropped());
        for event_queue in &self.event_queues {
            events::push(event_queue, event.clone());
        }
    }

    /// Takes the first rejection of an unacked command since the previous call.
    pub(crate) fn take_unacked_error(&mut self) -> Option<ProtocolError> {
        self.unacked_error.take()
    }

    /// Handles an event or a reply from the hub.
    pub(crate) fn handle(&mut self, incoming: Incoming, effects: &mut SessionEffects) {
        match incoming {
            // Jobs are delivered even if this client published them.
            Incoming::Event(event::ServerEvent::Message(job)) if job.delivery.is_some() => {
                if let Some(delivery) = self.router.deliver_job(job) {
                    let line = CommandLine::release_job(&delivery);
                    effects.lines.extend(line.finish(Some(self.next_id())));
                }
            }
            Incoming::Event(event::ServerEvent::Message(message)) => {
                if !self.echo && self.is_own_replayed(&message) {
                    return;
                }
                if let Some(gap) = self.router.route_message(message) {
                    self.emit(Event::Gap(gap));
                }
                if let Some(id) = self.router.take_replay_started() {
                    self.on_replay_started(id);
                }
            }
            Incoming::Reply { re, result } => self.handle_reply(re.as_deref(), result, effects),
            Incoming::Event(event::ServerEvent::Amended(message)) => {
                self.emit(Event::Amended(message))
            }
            Incoming::Event(event::ServerEvent::Direct(direct)) => self.emit(Event::Direct(direct)),
            Incoming::Event(event::ServerEvent::Request(request)) => {
                self.handle_request(request, &mut effects.lines)
            }
            Incoming::Event(event::ServerEvent::Notice(notice)) if notice.is_recoverable_gap() => {
                if !self.router.backfill_all() {
                    self.emit(Event::Notice(notice));
                }
            }
            Incoming::Event(event::ServerEvent::Notice(notice)) => {
                self.emit(Event::Notice(notice.clone()));
                if notice.code == "access" {
                    self.revoke(notice, &mut effects.lines);
                }
            }
            Incoming::Event(event::ServerEvent::Closing(closing)) => {
                self.emit(Event::Closing(closing.clone()));
                effects.closing = Some(closing);
            }
            // Any byte counts as a heartbeat response, and the hub ignores blank lines.
            Incoming::Event(event::ServerEvent::Ping) => effects.lines.push(b'\n'),
            Incoming::Event(event::ServerEvent::Unknown(name)) => {
                log::debug!("ignoring unknown event: {name}");
            }
        }
    }

    /// Ends the subscription or service named in an `access` notice, which the hub sends when it
    /// revokes a permission.
    fn revoke(&mut self, notice: Notice, lines: &mut Vec<u8>) {
        let error = ProtocolError::new(Code::NotAllowed, notice.message);
        if let Some(channel) = &notice.channel {
            let unused = self.router.revoke(channel, &error);
            if !unused.is_empty() {
                lines.extend(line::unsubscribe(&unused, self.next_id()));
            }
        }
        if let Some(service) = &notice.service {
            self.unserve(service, Some(&error));
        }
    }

    /// Returns `true` if `message` is a replay of one of this client's own messages.
    ///
    /// With echo disabled, the hub sends the client's own messages only during a replay. A replay
    /// is possible only while a `subscribe` is awaiting its reply. At any other time, a message
    /// with this client's name comes from another connection with the same name.
    fn is_own_replayed(&self, message: &event::Message) -> bool {
        message.from == self.hello.name
            && (message.origin == self.hello.origin
                || message.origin == self.previous_origin
                || message.id.is_some_and(|id| id.position().is_some()))
            && self
                .pending
                .values()
                .any(|pending| matches!(pending.kind, CommandKind::Subscribe(_)))
    }

    /// Completes a pending `subscribe` as soon as its replay starts.
    ///
    /// The hub replies to `subscribe` only after the last replayed message. The caller cannot wait
    /// for that reply, because it must consume the stream for the replay to make progress.
    fn on_replay_started(&mut self, id: SubscriptionId) {
        let mut commands = self.pending.values_mut();
        if let Some(command) = commands.find(|command| command.kind == CommandKind::Subscribe(id))
            && let Some(reply_tx) = command.reply_tx.take()
        {
            drop(reply_tx.send(Ok(RawValue::NULL.to_owned())));
        }
    }

    fn handle_reply(
        &mut self,
        re: Option<&RawValue>,
        result: Result<Box<RawValue>, ProtocolError>,
        effects: &mut SessionEffects,
    ) {
        let Some(re) = re.filter(|re| re.get() != "null") else {
            match result {
                Err(error) if error.code == Code::Storage && self.resends_publishes => {
                    effects.needs_retry = true;
                    effects.unacked_storage_error.get_or_insert(error);
                }
                Err(error) => self.report_unacked_error(error),
                Ok(_) => {}
            }
            return;
        };

        let Ok(id) = re.get().parse::<u64>() else {
            effects.checkpoint = parse_checkpoint(re.get()).or(effects.checkpoint);
            return;
        };

        // An unknown ID belongs to a command that has timed out.
        let Some(mut pending) = self.pending.remove(&id) else {
            return;
        };
        if let (Some(resend), Err(error)) = (&mut pending.resend, &result) {
            let should_retry = error.code == Code::Storage && resend.record_failure(error);
            // A draining hub has not executed the command and is about to close the connection.
            if should_retry || error.code == Code::Draining && resend.survives_disconnect {
                effects.needs_retry |= should_retry;
                self.pending.insert(id, pending);
                return;
            }
        }

        // A retried unacked publish has no caller to notify.
        if let Some(bytes @ 1..) = pending.resend.as_ref().map(Resend::adopted_bytes) {
            effects.released_bytes += bytes;
            if let Err(error) = result {
                self.report_unacked_error(error);
            }
            return;
        }

        match (&pending.kind, &result) {
            (CommandKind::Other, _) => {}
            (CommandKind::Backfill(id), _) => return self.handle_page(*id, result),
            // The caller already holds the stream, which the next connection restores.
            (_, Err(error)) if error.code == Code::Draining && pending.reply_tx.is_none() => return,
            (CommandKind::Subscribe(id), Ok(ok)) => self.router.confirm(*id, start_cursor(ok)),
            (CommandKind::Subscribe(id), Err(error)) => {
                self.unsubscribe(*id, Some(error), &mut effects.lines)
            }
            (CommandKind::Serve(_), Ok(_)) => {}
            (CommandKind::Serve(service), Err(error)) => drop(self.unserve(service, Some(error))),
        }

        match pending.reply_tx {
            Some(reply_tx) => drop(reply_tx.send(result.map_err(Error::Rejected))),
            None => {
                if let Err(error) = result {
                    self.emit(Event::Rejected(error));
                }
                if pending.is_restore {
                    self.pending_restores -= 1;
                    effects.restored |= self.pending_restores == 0;
                }
            }
        }
    }

    /// Writes the `history` commands that are due, and returns the time at which to call it again.
    pub(crate) fn poll_backfills(&mut self, now: Instant, lines: &mut Vec<u8>) -> Option<Instant> {
        for (subscription, line) in self.router.poll_backfills(now) {
            let id = self.next_id();
            let command = InFlightCommand {
                reply_tx: None,
                kind: CommandKind::Backfill(subscription),
                is_restore: false,
                resend: None,
            };
            self.pending.insert(id, command);
            lines.extend(line.finish(Some(id)));
        }
        self.router.backfill_deadline()
    }

    /// Handles the reply to a command from [`Self::poll_backfills`].
    fn handle_page(&mut self, id: SubscriptionId, result: Result<Box<RawValue>, ProtocolError>) {
        let (page, is_complete) = match result {
            Ok(reply) => {
                let page: HistoryReply = serde_json::from_str(reply.get()).unwrap_or_default();
                let is_complete = page.missing.is_empty();
                (page, is_complete)
            }
            // Any other error means that there is no history, or none that this client may read.
            Err(error) => (HistoryReply::default(), !is_temporary(&error)),
        };
        let end = PageEnd {
            until: page.until,
            partition_start: page.partition_start,
            is_complete,
        };
        for event in self.router.handle_page(id, page.messages, end) {
            self.emit(event);
        }
    }

    fn handle_request(&mut self, request: Request, lines: &mut Vec<u8>) {
        let line = match self.services.get(&request.service) {
            None => CommandLine::release_request(&request.request_id),
            Some(service) => match service.queue.push(request) {
                Ok(()) => return,
                Err(request) => {
                    let reason = "the provider has too many requests queued";
                    CommandLine::respond_error(&request.request_id, reason)
                }
            },
        };
        lines.extend(line.finish(Some(self.next_id())));
    }

    /// Removes a subscription, and writes an `unsubscribe` command for any of its patterns that are
    /// now unused.
    pub(crate) fn unsubscribe(
        &mut self,
        id: SubscriptionId,
        error: Option<&ProtocolError>,
        lines: &mut Vec<u8>,
    ) {
        let unused = self.router.remove(id, error);
        if !unused.is_empty() {
            lines.extend(line::unsubscribe(&unused, self.next_id()));
        }
    }

    /// Handles a lost connection. Fails all pending commands except those that will be resent.
    pub(crate) fn on_disconnected(&mut self, reason: &str) {
        let survives = |pending: &InFlightCommand| {
            let resend = pending.resend.as_ref();
            resend.is_some_and(|resend| resend.survives_disconnect)
        };
        for (_, pending) in self.pending.extract_if(|_, pending| !survives(pending)) {
            if let Some(reply_tx) = pending.reply_tx {
                drop(reply_tx.send(Err(Error::disconnected(reason))));
            }
        }

        self.pending_restores = 0;
        self.router.on_disconnected(!self.is_closing);
        if !self.is_closing {
            self.emit(Event::Disconnected {
                reason: reason.to_owned(),
            });
        }
    }

    /// Switches to a new connection and writes the commands that restore the welcome text,
    /// subscriptions and services. Returns `true` if the restore is already complete because there
    /// are none.
    pub(crate) fn restore(&mut self, hello: HelloReply, addr: &str, lines: &mut Vec<u8>) -> bool {
        if let Some(requested) = self.requested_name()
            && requested != hello.name
        {
            let message = format!(
                "{requested} is taken on this server; renamed to {}",
                hello.name
            );
            self.has_explicit_name = false;
            self.emit(Event::Notice(Notice {
                code: "rename".into(),
                message,
                channel: None,
                group: None,
                service: None,
            }));
        }

        self.cluster_addrs.update(&hello.servers);
        self.addr = addr.to_owned();
        let previous = std::mem::replace(&mut self.hello, hello);
        // The previous server may have missed messages of a peer, and not have said so yet. Behind
        // a proxy, the list is empty.
        if previous.servers.len() != 1 || self.hello.servers.len() != 1 {
            self.router.backfill_before_resume();
        }
        self.previous_server = previous.server;
        self.previous_origin = previous.origin;

        let mut id = self.last_id;
        let mut add_restore = |kind| {
            id += 1;
            let command = InFlightCommand {
                reply_tx: None,
                kind,
                is_restore: true,
                resend: None,
            };
            self.pending.insert(id, command);
            id
        };
        if !self.welcome.is_empty() {
            let line = CommandLine::new("welcome").text("text", &self.welcome);
            lines.extend(line.finish(Some(add_restore(CommandKind::Other))));
        }
        for (sub, patterns, membership, since) in self.router.restore_args() {
            let line = CommandLine::subscribe(patterns, membership, since);
            lines.extend(line.finish(Some(add_restore(CommandKind::Subscribe(sub)))));
        }
        for (name, service) in &self.services {
            let line = CommandLine::serve(name, &service.description);
            lines.extend(line.finish(Some(add_restore(CommandKind::Serve(name.clone())))));
        }

        self.pending_restores = (id - self.last_id) as usize;
        self.last_id = id;
        self.pending_restores == 0
    }

    /// Notifies all streams that the session has been restored.
    pub(crate) fn on_reconnected(&mut self) {
        self.router.on_restored();
        self.emit(Event::Reconnected {
            name: self.hello.name.clone(),
            server: self.hello.server.clone(),
            addr: self.addr.clone(),
            previous_server: self.previous_server.clone(),
        });
    }

    /// Ends all streams permanently. `error` is set if the hub rejected the client's login.
    pub(crate) fn end(&mut self, error: Option<&ProtocolError>) {
        self.ended = true;
        self.pending.clear();
        self.router.end(error);
        for (_, service) in std::mem::take(&mut self.services) {
            service.queue.end(error);
        }
        for event_queue in self.event_queues.drain(..) {
            event_queue.end(None);
        }
    }
}

/// Returns `true` if a command that has failed with `error` may succeed later.
fn is_temporary(error: &ProtocolError) -> bool {
    use Code::{Draining, Internal, RateLimited, Storage, Timeout, TooMany};
    matches!(
        error.code,
        Storage | Timeout | TooMany | RateLimited | Draining | Internal
    )
}

/// Extracts the starting cursor from the reply to `subscribe`.
pub(crate) fn start_cursor(reply: &RawValue) -> Option<Cursor> {
    let SubscribedReply { id, position, .. } = serde_json::from_str(reply.get()).ok()?;
    Some(Cursor {
        id: id?,
        position: position.map(|id| Position::from_hlc(id.hlc)),
    })
}

#[cfg(test)]
mod tests;
