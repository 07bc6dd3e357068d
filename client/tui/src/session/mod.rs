//! The connection state and command execution shared by the full-screen, line-based and
//! non-interactive front ends.
//!
//! A session does not access the terminal. It returns its output as bytes.

mod account;
mod help;

use self::help::push_help;
use crate::account::{AccountFeeds, resolve_channel_argument};
use crate::alerts;
use crate::format::push_incoming;
use crate::local_commands::{LOCAL_COMMANDS, LocalCommand};
use crate::parser::{
    Addressee, HubCommand, InputMode, ParseContext, ParsedLine, last_channel, parse_line,
    send_action,
};
use crate::reply::{push_done, push_reply};
use crate::stream::{SessionStream, StreamItem};
use crate::upload::LocalFile;
use futures::future::LocalBoxFuture;
use futures::{FutureExt, TryFutureExt};
use hubbub_client::direct::is_direct_channel;
use hubbub_client::notification::TYPED;
use hubbub_client::people::InviteInfo;
use hubbub_client::reply::{MsgReply, SearchReply};
use hubbub_client::{
    Client, DenialReason, Error, Event, MessageId, Options, ProtocolError, Requests, Subscription,
};
use hubbub_console::connect::{Globals, OnDisconnect};
use hubbub_console::exit::{Exit, Failure};
use hubbub_console::link;
use hubbub_console::output::{OutputFormat, push_json};
use hubbub_console::style::Style;
use hubbub_shared::encoding::escape::escape_text;
use hubbub_shared::encoding::text;
use hubbub_shared::encoding::text::quoted_list;
use hubbub_shared::names::Pattern;
use hubbub_shared::protocol::command::Op;
use hubbub_shared::protocol::error::Code;
use hubbub_shared::protocol::limits::DEFAULT_REQUEST_TIMEOUT;
use serde_json::json;
use serde_json::value::{RawValue, to_raw_value};
use std::collections::VecDeque;
use std::future::poll_fn;
use std::task::{Context, Poll};
use std::time::Duration;

/// Size limit of one batch of output: a few screens, so that writing it does not delay key presses.
const MAX_BATCH_BYTES: usize = 64 << 10;

/// Time without any data from the hub after which an interactive connection is considered dead. It
/// is short enough for users to notice an outage within 15 s, and long enough for a busy hub to
/// answer a ping.
const IDLE_TIMEOUT: Duration = Duration::from_secs(12);

/// Maximum number of messages buffered while the terminal cannot keep up. This is ten times the
/// client library's default, because a terminal on a slow connection can stall for seconds.
const QUEUE_CAPACITY: usize = 1_000_000;

/// Connects to the hub for a session on a terminal.
pub(crate) async fn connect_interactive(globals: &Globals) -> Result<Client, Failure> {
    let configure = |options: Options| {
        options
            // This user agent tells the hub that a person is typing, so that monitors do not count
            // the messages as activity.
            .agent(concat!("hubbub chat ", env!("CARGO_PKG_VERSION")))
            .direct_messages(true)
            .queue_capacity(QUEUE_CAPACITY)
            .idle_timeout(IDLE_TIMEOUT)
    };
    globals
        .connect_with(OnDisconnect::Reconnect, configure)
        .await
}

/// A connection to the hub, with its subscriptions and its target (the channel or user that
/// receives typed text).
pub(crate) struct ChatSession {
    client: Client,
    globals: Globals,
    mode: InputMode,
    format: OutputFormat,
    style: Style,
    full_screen: bool,
    pub stream: SessionStream,
    target: Option<Addressee>,
    /// Whether publish confirmations are suppressed.
    quiet: bool,
    draining: bool,
    /// Patterns for which the subscription was denied. They are retried after a login.
    denied: Vec<Pattern>,
    /// The texts of the direct messages that were typed here, and so need not be printed when they
    /// come back from the hub.
    pending_echoes: VecDeque<String>,
}

/// A direct message that the hub has accepted.
#[derive(Debug, Clone, Default)]
pub(crate) struct SentDirect {
    /// The recipient, as `NAME` or `NAME@SERVER`.
    pub to: String,
    pub text: String,
    /// The channel in which the hub has stored the message. The hub echoes only stored messages.
    pub channel: Option<String>,
}

/// The result of executing a line.
#[derive(Default)]
pub(crate) struct ChatOutcome {
    /// Output to display.
    pub lines: Vec<u8>,
    /// Errors to display.
    pub failures: Vec<Failure>,
    pub sent_direct: Option<SentDirect>,
    /// The id of a message that was published to a channel.
    pub published: Option<MessageId>,
    /// The patterns that the user has left.
    pub left: Vec<Pattern>,
    /// The user whose conversation was closed.
    pub closed_direct: Option<String>,
    changes: Vec<ChatChange>,
}

/// A state change that [`ChatSession::apply`] performs once a command has completed.
enum ChatChange {
    Denied(Pattern),
    Joined {
        pattern: Pattern,
        subscription: Subscription,
    },
    Feeds(AccountFeeds),
    Serving(String, Requests),
    Draining,
}

/// The future of a command that has been started.
pub(crate) type PendingOutcome = LocalBoxFuture<'static, ChatOutcome>;

/// A started command.
pub(crate) enum Execution {
    /// Later lines must wait for this future.
    Exclusive(PendingOutcome),
    /// Later lines may run concurrently with this future.
    Concurrent(PendingOutcome),
    Quit,
}

impl ChatSession {
    pub(crate) fn new(client: Client, globals: &Globals, mode: InputMode, style: Style) -> Self {
        let format = globals.output_format(false);
        ChatSession {
            stream: SessionStream::new(&client),
            client,
            globals: globals.clone(),
            mode,
            format,
            style,
            full_screen: false,
            target: None,
            quiet: false,
            draining: false,
            denied: Vec::new(),
            pending_echoes: VecDeque::new(),
        }
    }

    /// Creates a session for the full-screen interface.
    pub(crate) fn new_full_screen(client: Client, globals: &Globals) -> Self {
        let session = ChatSession::new(client, globals, InputMode::Interactive, Style::PLAIN);
        ChatSession {
            full_screen: true,
            format: OutputFormat::Human,
            ..session
        }
    }

    pub(crate) fn client(&self) -> &Client {
        &self.client
    }

    /// Returns the prompt, such as `bob@ops> ` or `bob to eve> `.
    pub(crate) fn prompt(&self) -> String {
        let name = escape_text(&display_name(
            &self.client.name(),
            self.client.account().as_deref(),
        ));
        match &self.target {
            Some(Addressee::Channel(channel)) => format!("{name}@{channel}> "),
            Some(Addressee::User(user)) => format!("{name} to {}> ", escape_text(user)),
            None => format!("{name}> "),
        }
    }

    /// Returns the recipient of lines that are not commands.
    pub(crate) fn target(&self) -> Option<&Addressee> {
        self.target.as_ref()
    }

    pub(crate) fn set_target(&mut self, target: Option<Addressee>) {
        self.target = target;
    }

    /// Returns `true` if this session has requested a drain or shutdown.
    pub(crate) fn is_draining(&self) -> bool {
        self.draining
    }

    /// Parses `line` and starts executing it.
    pub(crate) fn start(&mut self, line: &str) -> Execution {
        let joined: Vec<String> = self.stream.joined().map(Pattern::to_string).collect();
        let context = ParseContext {
            target: self.target.as_ref(),
            mode: self.mode,
            joined: &joined,
        };
        match parse_line(line, context) {
            Ok(ParsedLine::Quit) => Execution::Quit,
            Ok(ParsedLine::Forward(command)) if command.op == Op::Request => {
                Execution::Concurrent(self.forward(command))
            }
            Ok(action) => Execution::Exclusive(self.perform(action)),
            Err(error) => Execution::Exclusive(rejected(error)),
        }
    }

    /// Starts subscribing to `channels`.
    pub(crate) fn join(&mut self, channels: &[String]) -> PendingOutcome {
        match channels.iter().map(|c| Pattern::parse(c)).collect() {
            Ok(patterns) => self.subscribe(patterns, None),
            Err(error) => rejected(error),
        }
    }

    /// Starts subscribing to `patterns`, without making one of them the target.
    pub(crate) fn join_in_background(&mut self, patterns: Vec<Pattern>) -> PendingOutcome {
        let target = self.target.clone();
        let joined = self.subscribe(patterns, None);
        self.target = target;
        joined
    }

    fn perform(&mut self, action: ParsedLine) -> PendingOutcome {
        match action {
            ParsedLine::Empty | ParsedLine::Quit => completed(ChatOutcome::default()),
            ParsedLine::Publish { channel, text } => self.publish(channel, text),
            ParsedLine::Join { patterns, group } => self.subscribe(patterns, group),
            ParsedLine::Part { patterns } => self.unsubscribe(patterns),
            ParsedLine::Serve {
                service,
                description,
            } => {
                let client = self.client.clone();
                let lines = self.ok_line(format!(
                    "serving {service}; reply with /respond REQUEST_ID TEXT"
                ));
                catch_errors(async move {
                    let requests = client.serve(&service, &description).await?;
                    let mut outcome = ChatOutcome::output(lines);
                    outcome.changes.push(ChatChange::Serving(service, requests));
                    Ok(outcome)
                })
            }
            ParsedLine::Unserve { service } => {
                let Some(requests) = self.stream.unserve(&service) else {
                    let message = format!("this session does not serve {service}");
                    return rejected(ProtocolError::new(Code::NoSuchService, message));
                };
                let lines = self.ok_line(format!("no longer serving {service}"));
                catch_errors(requests.unserve().map_ok(|()| ChatOutcome::output(lines)))
            }
            ParsedLine::Respond { request_id, text } => {
                let Some(request) = self.stream.take_request(&request_id) else {
                    let message = format!("no pending request with ID {request_id}");
                    return rejected(ProtocolError::bad_argument(message));
                };
                let lines = self.ok_line(format!("responded to {request_id}"));
                let responded = request.respond(text);
                catch_errors(responded.map_ok(|()| ChatOutcome::output(lines)))
            }
            ParsedLine::AckPages => {
                let client = self.client.clone();
                let format = self.format;
                let paged = self.stream.paged.clone();
                let outcome = async move {
                    match alerts::acknowledge(&client, &paged).await {
                        Ok(summary) => ChatOutcome::output(ok_line(format, summary)),
                        Err(failure) => ChatOutcome::failed(failure),
                    }
                };
                outcome.boxed_local()
            }
            ParsedLine::Quiet(quiet) => {
                self.quiet = quiet;
                let lines = self.ok_line(format!("quiet {}", if quiet { "on" } else { "off" }));
                completed(ChatOutcome::output(lines))
            }
            ParsedLine::SwitchTarget { target, text } => {
                let action = text.map(|text| send_action(&target, &text));
                self.target = Some(target);
                match action {
                    Some(action) => self.perform(action),
                    None => completed(ChatOutcome::default()),
                }
            }
            ParsedLine::CloseDirect { user } => {
                self.target = None;
                self.ensure_target();
                completed(ChatOutcome {
                    lines: self.ok_line(format!("closed conversation with {user}")),
                    closed_direct: Some(user),
                    ..ChatOutcome::default()
                })
            }
            ParsedLine::Upload { target, path, text } => {
                let client = self.client.clone();
                let format = self.format;
                let full_screen = self.full_screen;
                let is_typed = self.mode == InputMode::Interactive;
                let sent = async move {
                    let file = LocalFile::read(&path)?;
                    file.send(&client, &target, &text, is_typed).await?;
                    if full_screen {
                        return Ok(ChatOutcome::default());
                    }
                    let summary = format!("sent {}", file.summary());
                    Ok(ChatOutcome::output(ok_line(format, summary)))
                };
                sent.unwrap_or_else(ChatOutcome::failed).boxed_local()
            }
            ParsedLine::Local(op, _) => {
                let row = LOCAL_COMMANDS.iter().find(|row| row.op == op);
                let usage = row.map(LocalCommand::usage_line).unwrap_or_default();
                let message = format!(
                    "/{usage} requires the full-screen interface: start hubbub without --plain"
                );
                rejected(ProtocolError::new(Code::BadCommand, message))
            }
            ParsedLine::Forward(command) if command.op == Op::Login => self.log_in(&command),
            ParsedLine::Forward(command) => {
                self.expect_echo(&command);
                self.forward(command)
            }
        }
    }

    fn publish(&self, channel: String, text: String) -> PendingOutcome {
        let client = self.client.clone();
        // Interactive users need no confirmation, because they already see what they typed.
        let confirm = self.mode == InputMode::Script && !self.quiet;
        let format = self.format;
        let is_typed = self.mode == InputMode::Interactive;
        catch_errors(async move {
            let mut message = client.publish_with(&channel, text);
            if is_typed {
                message = message.header(TYPED, "true");
            }
            let reply = message.send().await?;
            let mut lines = Vec::new();
            match format {
                _ if !confirm => {}
                OutputFormat::Json => {
                    lines.extend_from_slice(format!("{}\n", json!(reply)).as_bytes())
                }
                _ => text::push_published(&channel, reply.subscribers, &mut lines),
            }
            Ok(ChatOutcome {
                lines,
                published: Some(reply.id),
                ..ChatOutcome::default()
            })
        })
    }

    /// Starts subscribing to `patterns`, and makes the last one without wildcards the target.
    pub(crate) fn subscribe(
        &mut self,
        patterns: Vec<Pattern>,
        group: Option<String>,
    ) -> PendingOutcome {
        if let Some(channel) = last_channel(&patterns) {
            self.target = Some(Addressee::Channel(channel.as_str().to_owned()));
        }
        let new_patterns: Vec<Pattern> = patterns
            .iter()
            .filter(|p| !self.stream.is_joined(p.as_str()))
            .cloned()
            .collect();
        let client = self.client.clone();
        let format = self.format;
        async move {
            let mut outcome = ChatOutcome::default();
            let mut joined: Vec<&str> = patterns.iter().map(Pattern::as_str).collect();
            // Subscribe to one pattern at a time, so that each can later be unsubscribed on its
            // own.
            for pattern in new_patterns {
                let single = [pattern.as_str()];
                let subscribed = match &group {
                    Some(group) => client.subscribe_group(group, single).await,
                    None => client.subscribe(single).await,
                };
                match subscribed {
                    Ok(subscription) => outcome.changes.push(ChatChange::Joined {
                        pattern,
                        subscription,
                    }),
                    Err(e) => {
                        joined.retain(|p| *p != pattern.as_str());
                        let is_denied =
                            matches!(&e, Error::Rejected(error) if error.code == Code::NotAllowed);
                        outcome.failures.push(to_failure(e));
                        if is_denied {
                            outcome.changes.push(ChatChange::Denied(pattern));
                        }
                    }
                }
            }
            if !joined.is_empty() {
                outcome.lines = match format {
                    OutputFormat::Json => {
                        format!("{}\n", json!({ "channels": joined })).into_bytes()
                    }
                    _ => ok_line(format, format!("subscribed to {}", quoted_list(&joined))),
                };
            }
            outcome
        }
        .boxed_local()
    }

    fn unsubscribe(&mut self, patterns: Vec<Pattern>) -> PendingOutcome {
        let mut removed = Vec::new();
        let mut outcome = ChatOutcome::default();
        for pattern in patterns {
            match self.stream.leave(&pattern) {
                Some(subscription) => removed.push((pattern, subscription)),
                None => {
                    let message = format!("not subscribed to {pattern}");
                    let error = ProtocolError::new(Code::NotSubscribed, message);
                    outcome.failures.push(error.into());
                }
            }
        }
        self.ensure_target();
        let format = self.format;
        async move {
            let mut names = Vec::new();
            for (pattern, subscription) in removed {
                match subscription.unsubscribe().await {
                    Ok(()) => names.push(pattern.to_string()),
                    Err(e) => outcome.failures.push(e.into()),
                }
                outcome.left.push(pattern);
            }
            if !names.is_empty() {
                outcome.lines =
                    ok_line(format, format!("unsubscribed from {}", quoted_list(&names)));
            }
            outcome
        }
        .boxed_local()
    }

    fn forward(&self, mut command: HubCommand) -> PendingOutcome {
        if command.op == Op::Help
            && self.mode == InputMode::Interactive
            && let Some(explanation) = help::explain(command.text("command"))
        {
            return completed(ChatOutcome::output(self.ok_line(explanation)));
        }
        let client = self.client.clone();
        let globals = self.globals.clone();
        let format = self.format;
        let silent = self.quiet && command.op == Op::Publish;
        let is_interactive = self.mode == InputMode::Interactive;
        let full_screen = self.full_screen;

        // The command may need operator access. If the user is not logged in to an account, log in
        // with the operator token, provided that it is stored on this machine. Without the token,
        // the hub rejects the command.
        let needs_token = command.requires_operator && self.client.account().is_none();
        let token = needs_token
            .then(|| globals.operator_token(&self.client).ok().flatten())
            .flatten();

        catch_errors(async move {
            let mut outcome = ChatOutcome::default();
            if let Some(token) = token {
                let _: Box<RawValue> = client.command("login", json!({ "token": token })).await?;
            }

            if is_interactive {
                resolve_channel_argument(&client, &mut command.args).await?;
            }

            let reply: Box<RawValue> = match command.op {
                Op::Request => {
                    let timeout = globals.timeout.unwrap_or(DEFAULT_REQUEST_TIMEOUT);
                    let data = command.text("data");
                    let response = client
                        .request_timeout(command.text("service"), data, timeout)
                        .await?;
                    let reply = RawValue::from_string(format!("{{\"data\":{}}}", response.get()));
                    reply.map_err(|e| Error::BadReply(e.to_string()))?
                }
                Op::Invite if command.text("action").eq_ignore_ascii_case("create") => {
                    let mut reply: InviteInfo = client.command("invite", &command.args).await?;
                    reply
                        .url
                        .get_or_insert_with(|| link::invitation(&client.addr(), &reply.token));
                    to_raw_value(&reply).map_err(|e| Error::BadReply(e.to_string()))?
                }
                Op::Search => {
                    let mut page: SearchReply = client.command("search", &command.args).await?;
                    while let (Some(next), []) = (page.next, &page.messages[..]) {
                        command
                            .args
                            .insert("before".into(), next.to_string().into());
                        page = client.command("search", &command.args).await?;
                    }
                    to_raw_value(&page).map_err(|e| Error::BadReply(e.to_string()))?
                }
                _ => client.command(command.name, &command.args).await?,
            };

            if command.op == Op::Msg {
                let sent: MsgReply = serde_json::from_str(reply.get()).unwrap_or_default();
                outcome.sent_direct = Some(SentDirect {
                    to: command.text("to").to_owned(),
                    text: command.text("data").to_owned(),
                    channel: sent.stored.map(|stored| stored.channel),
                });
            }
            // The full-screen interface displays the effect of these commands instead.
            let has_visible_effect = matches!(command.op, Op::Msg | Op::Edit | Op::Redact);
            match format {
                _ if silent || (full_screen && has_visible_effect) => {}
                OutputFormat::Json => {
                    push_json(reply.get(), &mut outcome.lines);
                    outcome.lines.push(b'\n');
                }
                _ if is_interactive && command.op == Op::Help && command.args.is_empty() => {
                    push_help(full_screen, &mut outcome.lines);
                }
                _ => push_reply(&command, &reply, &mut outcome.lines)
                    .map_err(|e| Error::BadReply(e.to_string()))?,
            }

            if matches!(command.op, Op::Drain | Op::Shutdown) {
                outcome.changes.push(ChatChange::Draining);
            }
            Ok(outcome)
        })
    }

    /// Applies the state changes in `outcome`. The caller must then display `outcome.lines` and
    /// `outcome.failures`.
    pub(crate) fn apply(&mut self, outcome: &mut ChatOutcome) {
        for change in outcome.changes.drain(..) {
            match change {
                ChatChange::Joined {
                    pattern,
                    subscription,
                } => {
                    self.denied.retain(|denied| *denied != pattern);
                    self.stream.join(pattern, subscription);
                }
                ChatChange::Denied(pattern) if self.denied.contains(&pattern) => {}
                ChatChange::Denied(pattern) => self.denied.push(pattern),
                ChatChange::Feeds(feeds) => self.stream.set_feeds(feeds),
                ChatChange::Serving(service, requests) => self.stream.serve(service, requests),
                ChatChange::Draining => self.draining = true,
            }
        }
        self.ensure_target();
    }

    /// Makes the most recently joined channel the target, if there is no target or it is a channel
    /// that is no longer joined.
    fn ensure_target(&mut self) {
        let is_valid = match &self.target {
            Some(Addressee::Channel(name)) => self.stream.is_joined(name),
            Some(Addressee::User(_)) => true,
            None => false,
        };
        if !is_valid {
            let newest = self.stream.joined().rev().find_map(Pattern::to_channel);
            self.target = newest.map(|channel| Addressee::Channel(channel.as_str().to_owned()));
        }
    }

    /// Waits for incoming items and returns them formatted, up to about [`MAX_BATCH_BYTES`]. Stays
    /// pending forever after reporting that the connection has closed.
    pub(crate) async fn next_lines(&mut self) -> Vec<u8> {
        poll_fn(|cx| self.poll_lines(cx)).await
    }

    /// Like [`Self::next_lines`], but returns immediately.
    pub(crate) fn ready_lines(&mut self) -> Vec<u8> {
        self.next_lines().now_or_never().unwrap_or_default()
    }

    fn poll_lines(&mut self, cx: &mut Context<'_>) -> Poll<Vec<u8>> {
        let mut out = Vec::new();
        let mut closed = false;
        let identity = (self.mode == InputMode::Interactive).then(|| self.client.server_info());
        while out.len() < MAX_BATCH_BYTES {
            let Poll::Ready(incoming) = self.stream.poll(cx) else {
                break;
            };
            closed = closed || matches!(incoming, StreamItem::Closed);
            if matches!(
                incoming,
                StreamItem::Unsubscribed(_) | StreamItem::Event(Event::Notice(_))
            ) {
                // The target channel may have been unsubscribed.
                self.ensure_target();
            }
            match (&incoming, &identity) {
                (StreamItem::Message(m), Some(_)) if is_direct_channel(&m.channel) => {
                    if !self.take_echo(m) {
                        push_incoming(&incoming, self.format, self.style, &mut out);
                    }
                }
                // Do not print what the user has typed. The hub must still send them, because the
                // library needs every sequence number to detect gaps. `origin` identifies the
                // server that a message was published on.
                (StreamItem::Message(m), Some(identity))
                    if m.from == identity.name
                        && m.origin == identity.origin
                        && m.headers.get(TYPED).is_some() => {}
                _ => push_incoming(&incoming, self.format, self.style, &mut out),
            }
        }
        if out.is_empty() && !closed {
            Poll::Pending
        } else {
            Poll::Ready(out)
        }
    }

    fn ok_line(&self, summary: String) -> Vec<u8> {
        ok_line(self.format, summary)
    }

    /// Waits until the hub has processed all previous commands, and this session has received its
    /// own published messages.
    pub(crate) async fn flush(&self) -> Result<(), Failure> {
        Ok(self.client.flush().await?)
    }

    /// Closes the connection gracefully.
    pub(crate) async fn close(self) {
        let _ = self.client.close().await;
    }
}

impl ChatOutcome {
    fn output(lines: Vec<u8>) -> Self {
        Self {
            lines,
            ..Self::default()
        }
    }

    fn failed(failure: Failure) -> Self {
        Self {
            failures: vec![failure],
            ..Self::default()
        }
    }

    /// Returns the most severe exit code among the failures.
    pub(crate) fn exit(&self) -> Exit {
        self.failures
            .iter()
            .map(|failure| failure.exit)
            .max()
            .unwrap_or(Exit::Success)
    }
}

fn ok_line(format: OutputFormat, summary: String) -> Vec<u8> {
    let mut lines = Vec::new();
    match format {
        OutputFormat::Json => lines.extend_from_slice(b"{}\n"),
        _ => push_done(summary, &mut lines),
    }
    lines
}

/// Returns `name`, followed by the account in parentheses if the account has a different name.
pub(crate) fn display_name(name: &str, account: Option<&str>) -> String {
    match account.filter(|account| !account.eq_ignore_ascii_case(name)) {
        Some(account) => format!("{name} ({account})"),
        None => name.to_owned(),
    }
}

/// Converts `error`, adding a suggestion to use `/login` if the command requires a login.
fn to_failure(error: Error) -> Failure {
    let mut failure = Failure::from(error);
    if failure.denial == Some(DenialReason::LoginRequired) {
        failure.message += " (use /login NAME)";
    }
    failure
}

/// Returns a future that fails immediately with `error`.
fn rejected(error: ProtocolError) -> PendingOutcome {
    completed(ChatOutcome::failed(error.into()))
}

/// Returns a future that is immediately ready with `outcome`.
fn completed(outcome: ChatOutcome) -> PendingOutcome {
    Box::pin(std::future::ready(outcome))
}

/// Boxes `future`, converting its error into a failed [`ChatOutcome`].
fn catch_errors(
    future: impl std::future::Future<Output = Result<ChatOutcome, Error>> + 'static,
) -> PendingOutcome {
    future
        .map(|outcome| outcome.unwrap_or_else(|e| ChatOutcome::failed(to_failure(e))))
        .boxed_local()
}
