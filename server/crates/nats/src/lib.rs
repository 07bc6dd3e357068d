//! The NATS client protocol, without JetStream.
//!
//! Subjects map to channels, and queue groups map to hub groups, which deliver each message to one
//! member. A request reaches either subscribers or a hub service. See `docs/reference/nats.md` for
//! the behavior that clients observe.

mod decode;
mod encode;
mod info;
mod options;
mod publish;
mod services;
mod subscription;

pub use info::Nats;
pub use subscription::FORMAT;

use decode::Op;
use encode::{permissions_violation, push_error};
use hubbub_app::interop::translate::{self, SUBJECTS};
use hubbub_app::{Caller, CommandSlot, PendingLogin, PublishBatch, Server, validate_short_text};
use hubbub_auth::ReadFilter;
use hubbub_broker::{Client, ClientSubscription, CloseReason, Handler, TurnContext};
use hubbub_net::connection_handler::{Input, LARGE_FRAME_THRESHOLD, Protocol};
use hubbub_net::listener::ProtocolFactory;
use hubbub_shared::protocol::error::{Code, ProtocolError};
use hubbub_shared::protocol::limits::{MAX_ID_BYTES, MAX_PENDING_COMMANDS};
use options::NatsOptions;
use services::SERVICE_DESCRIPTION;
use std::collections::HashMap;
use std::fmt::NumBuffer;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::time::{Duration, Instant};
use subscription::{NatsSubscription, WEBSOCKET_FORMAT, send};

/// The idle time after which a client is pinged. Matches nats-server's default.
const PING_INTERVAL: Duration = Duration::from_secs(120);
/// The number of unanswered pings after which a client is disconnected. Matches nats-server's
/// default.
const MAX_PINGS_OUT: u8 = 2;
/// The work budget charged for examining one subscription.
const SUBSCRIPTION_SCAN_COST: usize = 16;

/// Returns the factory for NATS connections over TCP or WebSocket.
///
/// The server sends `INFO` immediately. With `--tls nats-first`, it waits for the TLS handshake
/// instead.
pub fn factory(nats: &Arc<Nats>, is_websocket: bool) -> ProtocolFactory {
    let nats = nats.clone();
    Box::new(move |client, turn| {
        if is_websocket {
            client.begin_stream(&WEBSOCKET_FORMAT);
        }
        let Server {
            broker, cluster, ..
        } = &*nats.server;
        if nats.is_lame_duck() {
            broker.close(client, CloseReason::Error(broker.draining_error()), turn);
        }
        let tls = cluster.tls.as_ref();
        let awaits_tls = !is_websocket && tls.is_some_and(|tls| tls.nats_handshake_first);
        if !awaits_tls {
            nats.send_info(client, turn);
        }

        Box::new(NatsSession {
            server: nats.server.clone(),
            nats: nats.clone(),
            client: client.clone(),
            caller: Caller::new(client.clone()),
            options: NatsOptions::default(),
            awaits_tls,
            pending_login: None,
            is_connected: false,
            subscriptions: HashMap::new(),
            last_subscription_number: 0,
            has_exhausted_subscriptions: Arc::default(),
            is_service: false,
            needs_subscription_sync: false,
            is_paused: false,
            command_slot: CommandSlot::default(),
            last_frame_was_large: false,
            last_activity: turn.now.instant,
            pings_out: 0,
        })
    })
}

/// The protocol state of one NATS connection.
struct NatsSession {
    server: Arc<Server>,
    nats: Arc<Nats>,
    client: Arc<Client>,
    caller: Caller,
    options: NatsOptions,
    /// Whether `INFO` is withheld until the TLS handshake has completed.
    awaits_tls: bool,
    /// The password verification in progress, if any.
    pending_login: Option<Box<PendingLogin>>,
    /// Whether the client has been admitted. `CONNECT` is optional, so any first operation can
    /// admit it.
    is_connected: bool,
    /// Subscriptions by their client-chosen ID (`sid`).
    subscriptions: HashMap<Arc<str>, Arc<NatsSubscription>>,
    last_subscription_number: u64,
    /// Set when a subscription reaches its auto-unsubscribe limit.
    has_exhausted_subscriptions: Arc<AtomicBool>,
    /// Whether the client has subscribed to `$SRV.PING`, which marks it as a NATS service. Its
    /// queue subscriptions are then the service's endpoints, and are registered as hub services.
    is_service: bool,
    /// Whether the client has subscribed since its last `PING`.
    needs_subscription_sync: bool,
    /// Whether parsing is paused until the client's asynchronous work, such as a login or a commit,
    /// completes. An operation that could not finish is parsed again afterwards.
    is_paused: bool,
    command_slot: CommandSlot,
    last_frame_was_large: bool,
    last_activity: Instant,
    /// Pings sent since the client's last operation.
    pings_out: u8,
}

impl NatsSession {
    fn send_line(&self, line: &[u8], turn: &mut TurnContext) {
        send(&self.client, 0, turn, |out| out.extend_from_slice(line));
    }

    #[inline]
    fn send_ok(&self, turn: &mut TurnContext) {
        if self.options.verbose {
            self.send_line(b"+OK\r\n", turn);
        }
    }

    fn send_error(&self, error: &str, turn: &mut TurnContext) {
        self.server.broker.counters.errors.add(1);
        self.server.broker.log_failure(&self.client, error);
        send(&self.client, 0, turn, |out| push_error(error, out));
    }

    fn close(&self, error: ProtocolError, turn: &mut TurnContext) {
        let reason = CloseReason::Error(error);
        self.server.broker.close(&self.client, reason, turn);
    }

    /// Executes one operation. An error closes the connection.
    #[inline]
    fn execute<'b>(
        &mut self,
        op: Op<'b>,
        batch: &mut PublishBatch<'b>,
        turn: &mut TurnContext,
    ) -> Result<(), ProtocolError> {
        if !self.is_connected && !matches!(op, Op::Connect(_)) {
            self.server.finish_connect(&mut self.caller, "", turn)?;
            self.is_connected = true;
        }
        if !matches!(op, Op::Publish(_)) {
            self.flush(batch, turn);
            turn.record_command();
        }

        match op {
            Op::Publish(publish) if publish.headers.is_some() && !self.options.headers => {
                return Err(ProtocolError::bad_argument(
                    "HPUB requires the headers option in CONNECT",
                ));
            }
            Op::Publish(publish) => self.publish(&publish, batch, turn),
            Op::Connect(options) => self.connect(options, turn)?,
            Op::Subscribe(subject, group, sid) => match self.subscribe(subject, group, sid, turn) {
                Ok(()) => self.send_ok(turn),
                Err(_) if !is_valid_subject(subject) => self.send_error("Invalid Subject", turn),
                Err(error) => {
                    let text = permissions_violation("Subscription", subject, Some(&error));
                    self.send_error(&text, turn);
                }
            },
            Op::Unsubscribe(sid, max_messages) => {
                if let Some(sub) = self.subscriptions.get(sid).cloned() {
                    sub.max_messages.store(max_messages, Ordering::Relaxed);
                    if !sub.has_capacity() {
                        self.remove(&sub, turn);
                    }
                }
                self.send_ok(turn);
            }
            Op::Ping => self.ping(turn),
            Op::Pong => {}
        }
        Ok(())
    }

    fn connect(&mut self, options: &[u8], turn: &mut TurnContext) -> Result<(), ProtocolError> {
        let identity = self.options.update(options)?;
        if !self.is_connected {
            if self.pending_login.is_none() {
                self.pending_login = self
                    .server
                    .authenticate(&self.client, &identity.user, &identity.pass, turn)?
                    .map(Box::new);
            }
            if let Some(login) = &mut self.pending_login {
                let Some(result) = login.poll(&self.server, &self.client, turn) else {
                    self.is_paused = true;
                    return Ok(());
                };
                result?;
            }
            self.server
                .finish_connect(&mut self.caller, &identity.name, turn)?;
            self.pending_login = None;
            self.is_connected = true;

            let agent = validate_short_text(&[identity.lang, identity.version].join(" "), "client");
            if let Some(agent) = agent.ok().filter(|agent| !agent.is_empty()) {
                self.client.set_agent(agent);
            }
        }
        self.send_ok(turn);
        Ok(())
    }

    /// Handles a `PING`.
    ///
    /// Client libraries use `PING` to flush. The `PONG` is therefore withheld until the client's
    /// earlier subscriptions have reached the other servers, and its earlier messages to durable
    /// channels have been committed.
    fn ping(&mut self, turn: &mut TurnContext) {
        if std::mem::take(&mut self.needs_subscription_sync) {
            self.server.sync_subscriptions(&self.client);
        }
        self.is_paused = self.client.pending_commands() > 0;
        if !self.is_paused {
            self.send_line(b"PONG\r\n", turn);
            if std::mem::take(&mut self.options.supports_async_info) {
                self.nats.subscribe_to_info(&self.client, turn);
            }
        }
    }

    fn subscribe(
        &mut self,
        subject: &str,
        group: Option<&str>,
        sid: &str,
        turn: &mut TurnContext,
    ) -> Result<(), ProtocolError> {
        self.remove_exhausted(turn);
        if self.subscriptions.contains_key(sid) {
            return Ok(());
        }
        let pattern = SUBJECTS.pattern(subject)?;
        let max = self.server.broker.limits.max_subscriptions;
        if self.subscriptions.len() >= max || sid.len() > MAX_ID_BYTES {
            let message = format!(
                "a client may have at most {max} subscriptions, with IDs of up to {MAX_ID_BYTES} \
                 bytes"
            );
            return Err(ProtocolError::new(Code::TooMany, message));
        }

        self.last_subscription_number += 1;
        let sub = Arc::new(NatsSubscription {
            client: self.client.clone(),
            sid: sid.into(),
            numeric_sid: sid
                .parse()
                .ok()
                .filter(|number: &u32| number.format_into(&mut NumBuffer::new()) == sid),
            number: self.last_subscription_number,
            pattern: pattern.clone(),
            acl: ReadFilter::new(&self.server.access, &self.client, &pattern),
            may_be_endpoint: group.is_some() && !pattern.has_wildcards(),
            supports_headers: self.options.headers,
            matched: AtomicU64::new(0),
            max_messages: AtomicU64::new(u64::MAX),
            exhausted_flag: self.has_exhausted_subscriptions.clone(),
        });
        let subscription = ClientSubscription {
            group: group.map(translate::group_name),
            number: sub.number,
            handler: Some(sub.clone()),
            ..ClientSubscription::new(pattern)
        };
        self.server.subscribe(&self.client, &[subscription], turn)?;

        self.needs_subscription_sync = true;
        self.register_endpoint(&sub);
        self.subscriptions.insert(sub.sid.clone(), sub);
        if subject == "$SRV.PING" && !std::mem::replace(&mut self.is_service, true) {
            for sub in self.subscriptions.values() {
                self.register_endpoint(sub);
            }
        }
        Ok(())
    }

    /// Registers a subscription as a hub service if it is an endpoint of a NATS service. Errors are
    /// ignored, since NATS clients can still reach the endpoint.
    fn register_endpoint(&self, sub: &NatsSubscription) {
        if self.is_service && sub.may_be_endpoint {
            let name = sub.pattern.as_str();
            let address = format!("{} {}", SUBJECTS.name(name), sub.sid);
            let _ = self
                .server
                .serve(&self.caller, name, SERVICE_DESCRIPTION, &address);
        }
    }

    /// Removes the subscriptions that have reached their auto-unsubscribe limit.
    fn remove_exhausted(&mut self, turn: &mut TurnContext) {
        if self
            .has_exhausted_subscriptions
            .swap(false, Ordering::AcqRel)
        {
            let subscriptions = self.subscriptions.values();
            let exhausted = subscriptions.filter(|sub| !sub.has_capacity());
            for sub in Vec::from_iter(exhausted.cloned()) {
                self.remove(&sub, turn);
            }
        }
    }

    fn remove(&mut self, sub: &NatsSubscription, turn: &mut TurnContext) {
        turn.consume_budget(SUBSCRIPTION_SCAN_COST * self.subscriptions.len());
        self.subscriptions.remove(&sub.sid);
        let Server {
            broker, services, ..
        } = &*self.server;
        broker.channels.unsubscribe_number(&self.client, sub.number);

        let name = sub.pattern.as_str();
        if self.is_service && services.withdraw(&self.client, name).is_ok() {
            // Another subscription to the same subject can take over the service.
            for other in self.subscriptions.values() {
                if other.pattern == sub.pattern {
                    self.register_endpoint(other);
                }
            }
        }
    }
}

/// Returns `true` if nats-server would accept `subject`.
fn is_valid_subject(subject: &str) -> bool {
    !has_empty_token(subject) && !subject.rsplit('.').skip(1).any(|token| token == ">")
}

#[inline]
fn has_empty_token(subject: &str) -> bool {
    // Splitting bytes is several times faster than splitting a `str`.
    let mut tokens = subject.as_bytes().split(|byte| *byte == b'.');
    tokens.any(<[u8]>::is_empty)
}

/// Returns `true` if `subject` has neither empty tokens nor wildcards.
fn is_literal_subject(subject: &str) -> bool {
    let mut tokens = subject.as_bytes().split(|byte| *byte == b'.');
    !tokens.any(|token| matches!(token, b"" | b"*" | b">"))
}

impl Protocol for NatsSession {
    fn on_data(&mut self, turn: &mut TurnContext, input: Input<'_>) -> usize {
        let unread = input.unread();
        let mut consumed = 0;
        if self.awaits_tls {
            if !self.client.is_encrypted() {
                if !unread.is_empty() {
                    let text = "expected a TLS handshake first";
                    let reason = CloseReason::Silent(text);
                    self.server.broker.log_failure(&self.client, text);
                    self.server.broker.close(&self.client, reason, turn);
                }
                return unread.len();
            }
            self.awaits_tls = false;
            self.nats.send_info(&self.client, turn);
        }

        self.caller.refresh();
        self.is_paused = false;
        self.remove_exhausted(turn);
        self.command_slot.release(&mut self.caller);

        let mut batch = PublishBatch::new(input.receive_buffer());
        let mut result = Ok(());
        while result.is_ok()
            && !turn.should_yield()
            && !self.is_paused
            && self.command_slot.is_empty()
        {
            let limits = if self.is_connected {
                &self.server.broker.limits
            } else {
                self.server.limits_for(&self.caller)
            };
            match decode::decode(&unread[consumed..], limits.max_frame) {
                Ok(None) => break,
                Ok(Some((op, length))) => {
                    self.last_activity = turn.now.instant;
                    self.pings_out = 0;
                    self.last_frame_was_large = length >= LARGE_FRAME_THRESHOLD;
                    result = self.execute(op, &mut batch, turn);
                    consumed += if self.is_paused { 0 } else { length };
                    self.is_paused |= self.client.pending_commands() >= MAX_PENDING_COMMANDS;
                }
                Err(error) => result = Err(error),
            }
        }

        self.flush(&mut batch, turn);
        if let Err(error) = result {
            self.close(error, turn);
        }
        consumed
    }

    fn is_finished(&self) -> bool {
        false
    }

    fn is_blocked(&self) -> bool {
        if self.command_slot.is_empty() {
            self.is_paused && self.client.pending_commands() > 0
        } else {
            self.command_slot.is_blocked(&self.client)
        }
    }

    fn has_work(&self) -> bool {
        let needs_info = self.awaits_tls && self.client.is_encrypted();
        needs_info
            || self.is_paused
            || !self.command_slot.is_empty()
            || self.has_exhausted_subscriptions.load(Ordering::Acquire)
    }

    fn last_frame_was_large(&self) -> bool {
        self.last_frame_was_large
    }

    fn deadline(&self) -> Option<Instant> {
        let timeout = if self.is_connected {
            PING_INTERVAL
        } else {
            Duration::from_secs(self.server.broker.limits.idle_timeout_s)
        };
        Some(self.last_activity + timeout)
    }

    fn on_deadline(&mut self, turn: &mut TurnContext) {
        if !self.is_connected || self.pings_out == MAX_PINGS_OUT {
            let error = ProtocolError::new(Code::Timeout, "the client was idle for too long");
            return self.close(error, turn);
        }
        self.last_activity = turn.now.instant;
        self.pings_out += 1;
        self.send_line(b"PING\r\n", turn);
    }

    fn half_close_timeout(&self) -> Duration {
        Duration::ZERO
    }

    fn on_disconnect(&mut self, _: &'static str, _: &mut TurnContext) {
        self.nats.remove(&self.client);
    }
}
