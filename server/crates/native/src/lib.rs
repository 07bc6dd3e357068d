//! The native protocol, in its text, JSON and framed encodings.
//!
//! A [`NativeSession`] parses one client's commands and batches its publishes. It also handles the
//! greeting, the idle timeout and heartbeats.

mod idempotency;

use hubbub_app::{
    Acknowledgment, Acks, Call, Caller, CommandSlot, Messages, Outcome, PublishGrant, Published,
    Segment, Server, reply_done, validate_short_text,
};
use hubbub_broker::dedup::{IdempotencyKeys, PublishReceipt};
use hubbub_broker::outbox::buffers::ReceiveBuffer;
use hubbub_broker::outbox::format;
use hubbub_broker::{Client, CloseReason, Item, Now, TurnContext, check_size};
use hubbub_net::connection_handler::{CLOSED_BY_CLIENT, Input, LARGE_FRAME_THRESHOLD, Protocol};
use hubbub_shared::encoding::{
    Decoded, Decoder, Outgoing, ParseError, Payload, PublishPrefix, PublishedRef, Utf8Window,
};
use hubbub_shared::message::Headers;
use hubbub_shared::names::{ClientName, has_prefix, strip_hash, validate_channel_name};
use hubbub_shared::protocol::command::{Command, Value};
use hubbub_shared::protocol::error::{Code, ProtocolError};
use hubbub_shared::protocol::limits::{MAX_FAILED_LOGINS, MAX_HEARTBEAT_S, MAX_MISSED_HEARTBEATS};
use hubbub_shared::zone::ClientZone;
use hubbub_shared::{Encoding, Op};
use idempotency::IdempotencyState;
use std::borrow::Cow;
use std::ops::Range;
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::{Duration, Instant};

/// The protocol state of one native connection.
pub struct NativeSession {
    server: Arc<Server>,
    client: Arc<Client>,
    caller: Caller,
    decoder: Decoder,
    /// The authorization to publish to the channel of the previous publish, if known.
    last_grant: Option<PublishGrant>,
    /// The leading bytes of the previous publish. A publish that starts with the same bytes skips
    /// parsing.
    prefix: PublishPrefix,
    /// Whether the client receives its own messages.
    echo: bool,
    /// Whether to omit the `ok` replies to publishes. Applies only to the text encoding.
    quiet: bool,
    received_line: bool,
    is_greeted: bool,
    received_hello: bool,
    /// Whether a complete command has arrived, which disables the idle timeout.
    received_command: bool,
    /// Whether a `close` command is waiting for the replies to earlier commands.
    is_quitting: bool,
    /// Set once the connection is to be closed.
    close_reason: Option<Box<CloseReason>>,
    /// Allocated on the first publish that has an idempotency key.
    idempotency: Option<Box<IdempotencyState>>,
    command_slot: CommandSlot,
    /// Whether the last command was large enough to be forwarded without copying.
    last_frame_was_large: bool,
    /// The idle time after which the server pings the client, if requested in `hello`.
    heartbeat: Option<Duration>,
    missed_heartbeats: u8,
    failed_logins: u8,
    /// When the last data arrived, or the last ping was sent.
    last_activity: Instant,
}

/// Consecutive publishes to one channel, which are sequenced, encoded and queued together.
#[derive(Default)]
struct PendingBatch<'b> {
    grant: Option<PublishGrant>,
    items: Vec<Item<'b>>,
    /// The number of messages at which the batch is flushed.
    max_len: usize,
    /// `(message index, command ID)` for each publish that has an ID.
    ids: Vec<(usize, &'b str)>,
    idempotency_keys: Vec<IdempotencyKeys<'b>>,
    receive_buffer: Option<&'b ReceiveBuffer>,
}

impl PendingBatch<'_> {
    #[inline]
    fn begin(&mut self, grant: PublishGrant, server: &Server) {
        self.max_len = server.max_batch_len(&grant);
        self.grant = Some(grant);
    }

    /// Returns the name of the batch's channel, or `None` if the batch has not begun.
    #[inline]
    fn channel(&self) -> Option<&str> {
        self.grant.as_ref().map(|grant| grant.name())
    }

    /// Returns `true` if the batch has begun on the channel of `grant`.
    #[inline]
    fn is_for(&self, grant: &PublishGrant) -> bool {
        self.grant
            .as_ref()
            .is_some_and(|current| current.is_same_channel(grant))
    }
}

// The positions of the arguments of `publish` in its `CommandSpec`. On the wire, the idempotency
// key is called `once`.
const CHANNEL: usize = 0;
const DATA: usize = 1;
const HEADERS: usize = 2;
const REPLY: usize = 3;
const IDEMPOTENCY_KEY: usize = 4;
const RESUME: usize = 6;

impl NativeSession {
    /// Creates the session for a newly accepted client.
    pub fn new(server: &Arc<Server>, client: &Arc<Client>, now: Now) -> Self {
        Self {
            server: server.clone(),
            client: client.clone(),
            caller: Caller::new(client.clone()),
            decoder: Decoder::default(),
            last_grant: None,
            prefix: PublishPrefix::default(),
            echo: true,
            quiet: false,
            received_line: false,
            is_greeted: false,
            received_hello: false,
            received_command: false,
            is_quitting: false,
            close_reason: None,
            idempotency: None,
            command_slot: CommandSlot::default(),
            last_frame_was_large: false,
            heartbeat: None,
            missed_heartbeats: 0,
            failed_logins: 0,
            last_activity: now.instant,
        }
    }

    fn encoding(&self) -> Encoding {
        self.decoder.encoding().unwrap_or(Encoding::Text)
    }

    /// Returns `true` if a text client has yet to be greeted.
    ///
    /// The greeting is sent after the first reply, because a script may read only one line and
    /// expect it to be the reply.
    fn needs_greeting(&self) -> bool {
        self.received_line
            && !self.is_greeted
            && self.close_reason.is_none()
            && self.decoder.encoding() == Some(Encoding::Text)
            && !self.client.is_waiting()
    }

    fn greet(&mut self, turn: &mut TurnContext) {
        if self.needs_greeting() {
            self.is_greeted = true;
            let server_name = &self.server.broker.name;
            let version = env!("CARGO_PKG_VERSION");
            let name = &self.caller.name;
            let line = format!(
                "welcome to {server_name}, a Hubbub hub ({version}); you are {name}; help lists the \
                 commands"
            );
            self.send_welcome(&line, turn);
            self.send_welcome(&self.server.access.welcome(), turn);
        }
    }

    fn send_welcome(&self, line: &str, turn: &mut TurnContext) {
        if !line.is_empty() {
            self.send(&Outgoing::Notice("welcome", line), turn);
        }
    }

    fn send(&self, output: &Outgoing<'_>, turn: &mut TurnContext) {
        self.server.broker.send(&self.client, output, 0, turn);
    }

    /// Defers closing to the end of the turn, because removing a client with many subscriptions is
    /// slow.
    fn close_after_turn(&mut self, reason: CloseReason) {
        self.close_reason.get_or_insert_with(|| Box::new(reason));
    }

    fn reject(&self, id: Option<&str>, error: &ProtocolError, turn: &mut TurnContext) {
        self.server.reject(&self.client, id, error, turn);
    }

    fn handle_command(&mut self, command: &Command<'_>, turn: &mut TurnContext) {
        self.received_command = true;
        self.server.broker.flush_counters(turn);
        let result = match command.spec.op {
            Op::Hello => self.handle_hello(command, turn),
            Op::Quiet => self.set_quiet(command),
            Op::Close => {
                self.close_after_turn(CloseReason::Silent(CLOSED_BY_CLIENT));
                reply_done("bye")
            }
            _ => hubbub_app::run(self.call(command, turn)),
        };

        match result {
            Ok(outcome) => {
                let slot = &mut self.command_slot;
                slot.handle_outcome(&self.client, command.id, outcome, &self.server, turn);
                if command.spec.op == Op::Hello {
                    self.send_welcome(&self.server.access.welcome(), turn);
                }
            }
            Err(error) => {
                self.reject(command.id, &error, turn);
                if matches!(command.spec.op, Op::Login | Op::Hello)
                    && error.code == Code::NotAllowed
                {
                    self.record_failed_login();
                }
            }
        }
    }

    fn call<'a>(&'a mut self, command: &'a Command<'a>, turn: &'a mut TurnContext) -> Call<'a> {
        Call {
            server: &self.server,
            caller: &mut self.caller,
            command,
            turn,
        }
    }

    fn record_failed_login(&mut self) {
        self.failed_logins = self.failed_logins.saturating_add(1);
        if self.failed_logins >= MAX_FAILED_LOGINS {
            let error = ProtocolError::new(Code::NotAllowed, "too many failed logins");
            self.close_after_turn(CloseReason::Error(error));
        }
    }

    /// Applies the client's name, credentials and options. All arguments are parsed before any
    /// takes effect.
    fn handle_hello(
        &mut self,
        command: &Command<'_>,
        turn: &mut TurnContext,
    ) -> Result<Outcome, ProtocolError> {
        let name = command
            .text("name")?
            .map(|n| ClientName::parse(&n))
            .transpose()?;
        let agent = command
            .text("client")?
            .map(|a| validate_short_text(&a, "client"))
            .transpose()?;
        let zone = command.text("tz")?;
        let echo = command.flag("echo")?;
        let follows_redirects = command.flag("follow")?.unwrap_or(false);
        let ids = command.flag("ids")?;
        let direct = command.flag("direct")?;
        let ordered = command.flag("ordered")?;
        let heartbeat = match command.number("heartbeat")? {
            None => self.heartbeat,
            Some(0) => None,
            Some(s @ 1..=MAX_HEARTBEAT_S) => Some(Duration::from_secs(s)),
            Some(_) => {
                let message = format!(
                    "heartbeat must be from 1 to {MAX_HEARTBEAT_S} seconds, or 0 to disable it"
                );
                return Err(ProtocolError::bad_argument(message));
            }
        };

        let is_first = !std::mem::replace(&mut self.received_hello, true);
        let broker = &self.server.broker;
        if follows_redirects
            && is_first
            && !self.client.is_proxied()
            && let Some(targets) = self.server.cluster.redirect_targets(broker.clients.count())
        {
            let server_name = &broker.name;
            let alternatives = targets.join(" or ");
            let message = format!(
                "{server_name} has more than its share of the clients; reconnect to {alternatives}"
            );
            let error = ProtocolError::new(Code::TooMany, message);
            self.close_after_turn(CloseReason::Reconnect(error.clone(), 0, targets));
            return Err(error);
        }

        let secret = match (command.text("token")?, command.text("password")?, &name) {
            (None, None, _) => None,
            (Some(token), None, _) => Some((None, token)),
            (None, Some(password), Some(name)) => Some((Some(name.as_str()), password)),
            _ => {
                return Err(ProtocolError::bad_argument(
                    "hello accepts either a token, or a name and a password",
                ));
            }
        };
        // Set before logging in, which may deliver offline messages immediately.
        if let Some(direct) = direct {
            self.client.set_accepts_direct(direct);
        }
        if let Some(agent) = agent {
            self.client.set_agent(agent);
        }
        if zone.is_some() {
            self.caller.zone = ClientZone::new(zone.as_deref());
        }
        let code = command.text("code")?;
        let pending_login = match secret {
            Some((name, secret)) => {
                let server = &self.server;
                server.log_in_with_code(&self.client, name, &secret, code.as_deref(), turn)?
            }
            None => None,
        };

        if let Some(ids) = ids {
            self.client.set_wants_ids(ids);
        }
        if let Some(ordered) = ordered {
            self.caller.pipeline_status = ordered.then(Default::default);
        }
        self.echo = echo.unwrap_or(self.echo);
        self.heartbeat = heartbeat;

        let Some(pending_login) = pending_login else {
            let reply = self.server.hello(&self.client, name, turn);
            // The login has taken effect even if the name was rejected.
            self.caller.refresh();
            return reply.map(Outcome::Reply);
        };
        let outcome = self.call(command, turn).spawn(|call| async move {
            pending_login
                .finish(&call.server, &call.client, &call.caller.zone)
                .await?;
            // Logging in has already renamed the client to its account name.
            call.turn(|turn| call.server.hello(&call.client, None, turn))
        });
        self.caller.refresh();
        outcome
    }

    fn set_quiet(&mut self, command: &Command<'_>) -> Result<Outcome, ProtocolError> {
        self.quiet = command.choice("state", &["on", "off"])? == Some("on");
        reply_done(if self.quiet { "quiet on" } else { "quiet off" })
    }

    /// Adds a publish to `batch`, flushing the batch first if the channel differs.
    ///
    /// Returns `false` if the command must be retried once the flushed batch has been replied to.
    fn publish<'b>(
        &mut self,
        command: &Command<'b>,
        batch: &mut PendingBatch<'b>,
        turn: &mut TurnContext,
    ) -> Result<bool, ProtocolError> {
        self.received_command = true;
        // A client that set `ordered` in `hello` has a fence: once one of its publishes fails, the
        // later ones are rejected too. A publish with `resume` resets the fence.
        if command.values[RESUME].is_some() && command.flag("resume")? == Some(true) {
            self.flush_batch(batch, turn);
            self.caller.pipeline_status = Some(Default::default());
        }

        let name = match command.values[CHANNEL] {
            Some(Value::Text(name)) => Cow::Borrowed(name),
            _ => command.required("channel")?,
        };
        let payload = match command.values[DATA] {
            Some(Value::Text(text)) => Payload::Text(text),
            Some(Value::Json(raw)) => Payload::Json(raw),
            None => return Err(command.missing_argument("data")),
        };
        let headers = match command.values[HEADERS] {
            None | Some(Value::Json("null")) => None,
            Some(Value::Text(raw) | Value::Json(raw)) => Headers::parse(raw).map(|_| Some(raw))?,
        };
        // Checked early, so that an oversized message does not fail the rest of its batch.
        check_size(payload, headers, &self.server.broker.limits)?;
        let reply = if command.values[REPLY].is_some() {
            command.text("reply")?
        } else {
            None
        };
        if let Some(reply) = &reply {
            validate_channel_name(reply)?;
        }

        let channel = strip_hash(&name);
        let is_alone = hubbub_app::needs_own_batch(headers);
        if is_alone || batch.channel() != Some(channel) {
            if !self.flush_in_order(batch, turn) {
                return Ok(false);
            }
            let grant = match self.last_grant.take() {
                Some(last) if last.name() == channel => last,
                _ => self
                    .server
                    .authorize_publish(&self.caller, &name, turn.now)?,
            };
            batch.begin(grant, &self.server);
        }

        if command.values[IDEMPOTENCY_KEY].is_some()
            && !self.check_idempotency_key(command, batch, turn)?
        {
            // A peer lookup has started. `on_data` detects that, and retries the command
            // afterwards.
            return Ok(true);
        }
        if let Some(id) = command.id {
            batch.ids.push((batch.items.len(), id));
        }
        self.last_grant.clone_from(&batch.grant);
        if is_alone {
            batch.max_len = 1;
        }
        let item = Item {
            payload,
            headers,
            reply,
        };
        self.push_message(item, batch, turn);
        Ok(true)
    }

    /// Appends a message to `batch`, and flushes the batch if it is full.
    #[inline]
    fn push_message<'b>(
        &mut self,
        item: Item<'b>,
        batch: &mut PendingBatch<'b>,
        turn: &mut TurnContext,
    ) {
        batch.items.push(item);
        if batch.items.len() >= batch.max_len {
            self.flush_batch(batch, turn);
        }
    }

    /// Handles a publish without parsing it, if it differs from the previous one only in its
    /// payload and channel.
    ///
    /// Returns `false` if `raw_command` must be parsed in full.
    #[inline]
    fn try_fast_publish<'b>(
        &mut self,
        raw_command: &'b str,
        batch: &mut PendingBatch<'b>,
        turn: &mut TurnContext,
    ) -> bool {
        let encoding = self.encoding();
        let (payload, grant) = if let Some(payload) = self.prefix.match_exact(encoding, raw_command)
        {
            let Some(last) = &self.last_grant else {
                return false;
            };
            (payload, (!batch.is_for(last)).then(|| last.clone()))
        } else {
            // `Some(None)` means that the batch already has the right grant, and `None` that the
            // fast path does not apply.
            let find_grant = |name: &str| match &batch.grant {
                Some(grant) if grant.name() == name => Some(None),
                _ if has_prefix(name, b"#") => None,
                _ => self
                    .server
                    .authorize_publish_existing(&self.caller, name)
                    .map(Some),
            };
            let Some((payload, grant)) =
                self.prefix
                    .match_any_name(encoding, raw_command, find_grant)
            else {
                return self.try_fast_publish_with_key(raw_command, batch, turn);
            };
            // Cache the channel on the second consecutive publish to it.
            if let (None, Some(grant)) = (&grant, &batch.grant) {
                self.prefix.set_name(grant.name());
                self.last_grant = Some(grant.clone());
            }
            (payload, grant)
        };

        if check_size(payload, None, &self.server.broker.limits).is_err() {
            return false;
        }
        if let Some(grant) = grant {
            if !self.flush_in_order(batch, turn) {
                return false;
            }
            batch.begin(grant, &self.server);
        }
        self.push_message(Item::new(payload), batch, turn);
        true
    }

    /// Flushes `batch` and returns `true` if the next command may run.
    ///
    /// Text replies have no IDs, so they must be sent in order. If the batch is acknowledged only
    /// after a commit, a text client's next command must wait for that.
    #[inline]
    fn flush_in_order(&mut self, batch: &mut PendingBatch<'_>, turn: &mut TurnContext) -> bool {
        self.flush_batch(batch, turn);
        self.encoding() != Encoding::Text || !self.is_blocked()
    }

    /// Publishes `batch` and replies to the commands that expect a reply.
    fn flush_batch(&mut self, batch: &mut PendingBatch<'_>, turn: &mut TurnContext) {
        let Some(grant) = batch.grant.take() else {
            return;
        };
        if batch.items.is_empty() {
            return;
        }

        // Text clients get a reply to every publish. Their commands have no IDs.
        let acks = if self.encoding() == Encoding::Text && !self.quiet {
            Acks::All(None)
        } else {
            Acks::ById(&batch.ids)
        };
        let all = 0..batch.items.len();
        // A publisher that sets keys without IDs takes the reply to a later `ping` for their
        // acknowledgment, as the client library does.
        let acknowledgment = if acks.count(&all) > 0 || !batch.idempotency_keys.is_empty() {
            Acknowledgment::Flushed
        } else {
            Acknowledgment::None
        };
        let messages = Messages {
            keys: &batch.idempotency_keys,
            acks,
            acknowledgment,
            echo: self.echo,
            receive_buffer: batch.receive_buffer,
            ..Messages::new(&batch.items)
        };
        match self.server.publish(&self.caller, &grant, messages, turn) {
            Ok(Published::Delivered(published)) => {
                let receipt = PublishReceipt {
                    origin: None,
                    published,
                };
                self.acknowledge(&grant, acks, all, &receipt, turn);
            }
            Ok(Published::Journaling(_) | Published::Enqueuing(_) | Published::Committing) => {}
            Ok(Published::Segments(segments)) => {
                for Segment { messages, result } in segments {
                    match result {
                        Ok(receipt) => self.acknowledge(&grant, acks, messages, &receipt, turn),
                        Err(error) => self.reject_publishes(&batch.ids, messages, &error, turn),
                    }
                }
            }
            Err(error) => self.reject_publishes(&batch.ids, all, &error, turn),
        }

        batch.items.clear();
        batch.ids.clear();
        batch.idempotency_keys.clear();
    }

    /// Acknowledges the publishes in `range`, the first of which has this `receipt`.
    #[inline]
    fn acknowledge(
        &self,
        grant: &PublishGrant,
        acks: Acks<'_>,
        range: Range<usize>,
        receipt: &PublishReceipt,
        turn: &mut TurnContext,
    ) {
        if acks.count(&range) == 0 {
            return;
        }
        let origin = receipt
            .origin
            .as_deref()
            .unwrap_or(&self.server.broker.origin);
        let encode = self.client.format().encode_output;
        turn.write(&self.client, 0, |out| {
            acks.for_each(range, |index, id| {
                let published = PublishedRef {
                    origin,
                    seq: receipt.published.first_seq + index as u64,
                    id: receipt.published.first_id.offset_by(index),
                    subscribers: receipt.published.receivers,
                };
                encode(&Outgoing::Published(id, grant.name(), published), out);
            });
        });
    }

    /// Sends `error` once for each publish in `range`, whether or not it is among the `ids`.
    fn reject_publishes(
        &self,
        ids: &[(usize, &str)],
        range: Range<usize>,
        error: &ProtocolError,
        turn: &mut TurnContext,
    ) {
        for index in range {
            let position = ids.binary_search_by_key(&index, |(index, _)| *index);
            let id = position.ok().map(|position| ids[position].1);
            self.reject(id, error, turn);
        }
    }

    /// Handles one complete line or frame. Returns `false` if it must be retried after the pending
    /// replies are sent.
    fn handle_raw_command<'b>(
        &mut self,
        raw_command: &'b [u8],
        batch: &mut PendingBatch<'b>,
        turn: &mut TurnContext,
    ) -> bool {
        match self.encoding().parse(raw_command) {
            None => {}
            Some(Ok(command)) if command.spec.op == Op::Publish => {
                match self.publish(&command, batch, turn) {
                    Ok(false) => return false,
                    Ok(true) => {
                        self.prefix.update(raw_command, &command);
                        if let Some(idempotency) = &mut self.idempotency {
                            idempotency.prefix.update_with_key(raw_command, &command);
                        }
                    }
                    Err(error) => {
                        self.prefix.clear();
                        if let Some(idempotency) = &mut self.idempotency {
                            idempotency.prefix.clear();
                        }
                        if !self.flush_in_order(batch, turn) {
                            return false;
                        }
                        self.reject(command.id, &error, turn);
                    }
                }
            }
            Some(_) if !self.flush_in_order(batch, turn) => return false,
            Some(Ok(command)) if command.spec.op == Op::Close && self.client.is_waiting() => {
                self.is_quitting = true;
                return false;
            }
            Some(Ok(command)) => self.handle_command(&command, turn),
            Some(Err(ParseError { error, id })) => self.reject(id, &error, turn),
        }
        turn.record_command();
        true
    }

    fn idle_timeout(&self) -> Duration {
        Duration::from_secs(self.server.broker.limits.idle_timeout_s)
    }
}

impl Protocol for NativeSession {
    /// Stops early if the turn's budget is exhausted or the client is not reading its replies.
    fn on_data(&mut self, turn: &mut TurnContext, input: Input<'_>) -> usize {
        let unread = input.unread();
        let server = self.server.clone();
        if self.received_command {
            self.last_activity = turn.now.instant;
        }
        self.caller.refresh();
        self.missed_heartbeats = 0;
        let was_encoding_unknown = self.decoder.encoding().is_none();
        self.command_slot.release(&mut self.caller);

        let mut consumed = 0;
        let mut batch = PendingBatch {
            receive_buffer: input.receive_buffer(),
            ..PendingBatch::default()
        };
        let mut limits = server.limits_for(&self.caller);
        let mut utf8 = Utf8Window::new(unread);
        while self.close_reason.is_none()
            && !turn.should_yield()
            && !self.is_blocked()
            && self.command_slot.is_empty()
        {
            let decoded = self.decoder.decode(&unread[consumed..], limits);
            if was_encoding_unknown && let Some(encoding) = self.decoder.encoding() {
                self.client.set_format(format::for_encoding(encoding));
                if self.server.log_in_with_certificate(&self.client, turn) {
                    self.caller.refresh();
                }
            }
            match decoded {
                Decoded::Incomplete => break,
                Decoded::Complete(raw_command, length) => {
                    consumed += length;
                    self.last_frame_was_large = length >= LARGE_FRAME_THRESHOLD;
                    if utf8.text(raw_command).is_some_and(|raw_command| {
                        self.try_fast_publish(raw_command, &mut batch, turn)
                    }) {
                        continue;
                    }
                    // The hub closes a client that does not read its replies.
                    if !self.client.may_run_commands() {
                        break;
                    }
                    self.clear_awaiting_peers();
                    let is_handled = self.handle_raw_command(raw_command, &mut batch, turn);
                    limits = server.limits_for(&self.caller);
                    if !is_handled || self.is_awaiting_peers() {
                        consumed -= length;
                    }
                }
                Decoded::Fatal(error) => {
                    self.flush_batch(&mut batch, turn);
                    self.reject(None, &error, turn);
                    self.close_after_turn(CloseReason::Error(error));
                }
            }
        }

        self.flush_batch(&mut batch, turn);
        self.received_line |= consumed > 0;
        self.greet(turn);
        consumed
    }

    fn has_work(&self) -> bool {
        self.needs_greeting() || !self.command_slot.is_empty()
    }

    fn is_finished(&self) -> bool {
        self.close_reason.is_some()
    }

    fn on_disconnect(&mut self, _: &'static str, turn: &mut TurnContext) {
        if let Some(reason) = self.close_reason.take() {
            self.server.broker.close(&self.client, *reason, turn);
        }
    }

    /// A text client blocks on any pending reply, because its replies have no IDs and must be sent
    /// in order. Other clients block once their pipeline is full.
    fn is_blocked(&self) -> bool {
        if self.is_quitting {
            return self.client.is_waiting();
        }
        if !self.command_slot.is_empty() {
            return self.command_slot.is_blocked(&self.client);
        }
        self.client.has_pipeline()
            && (self.encoding() == Encoding::Text
                || self.client.is_pipeline_full()
                || self.is_awaiting_peers())
            || self.client.is_input_stopped.load(Ordering::Relaxed)
    }

    fn last_frame_was_large(&self) -> bool {
        self.last_frame_was_large
    }

    fn send_keepalive(&mut self, turn: &mut TurnContext) {
        let message = "still waiting for the reply to your command";
        self.send(&Outgoing::Notice("waiting", message), turn);
    }

    fn deadline(&self) -> Option<Instant> {
        if self.received_command {
            self.heartbeat.map(|interval| self.last_activity + interval)
        } else {
            Some(self.last_activity + self.idle_timeout())
        }
    }

    fn on_deadline(&mut self, turn: &mut TurnContext) {
        let message = if !self.received_command {
            let timeout_s = self.idle_timeout().as_secs();
            format!("no command received within {timeout_s} s")
        } else if self.missed_heartbeats == MAX_MISSED_HEARTBEATS {
            format!("no response to {MAX_MISSED_HEARTBEATS} heartbeats")
        } else {
            // Restart the interval now, so that the client has a full interval to respond even if
            // the server process was suspended.
            self.missed_heartbeats += 1;
            self.last_activity = turn.now.instant;
            return self.send(&Outgoing::Ping, turn);
        };
        let error = ProtocolError::new(Code::Timeout, message);
        self.close_after_turn(CloseReason::Error(error));
    }

    /// Rejects an incomplete last line or frame, since the missing bytes could change its meaning.
    fn on_eof(&mut self, unread: &[u8], turn: &mut TurnContext) {
        if !unread.trim_ascii().is_empty() {
            let message = "the last line has no line feed, so it was not executed";
            self.reject(None, &ProtocolError::new(Code::BadCommand, message), turn);
        }
    }
}

#[cfg(test)]
mod tests;
