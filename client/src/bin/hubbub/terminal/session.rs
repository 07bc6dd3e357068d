//! What all shells of the terminal share: one connection, the current target, and running a line. It owns no
//! input and no output: it returns bytes.

use super::inbox::{Arrival, Inbox};
use super::line::{channel_of, interpret, say_to, Action, Ask, Here, Marked, Target};
use super::local::{Local, LOCALS};
use super::reply::{push_done, push_reply, typed_here};
use super::wording::push_arrival;
use crate::connect::Globals;
use crate::exit::{Exit, Failure};
use crate::output::{push_json, Form};
use crate::style::Style;
use futures::future::LocalBoxFuture;
use futures::{FutureExt, TryFutureExt};
use hubbub_client::{Client, Error, Event, Refusal, Requests, Subscription};
use hubbub_shared::command::Op;
use hubbub_shared::encoding::escape::shown;
use hubbub_shared::encoding::text;
use hubbub_shared::encoding::text::quoted_list;
use hubbub_shared::limits::DEFAULT_REQUEST_TIMEOUT;
use hubbub_shared::names::Pattern;
use hubbub_shared::refusal::Code;
use serde_json::json;
use serde_json::value::RawValue;
use std::future::poll_fn;
use std::task::{Context, Poll};
use std::time::Duration;

/// What the hub's own help does not say.
const HELP: &str = "\
* commands start with /; other lines go to the channel or person in the prompt
* /join CHANNEL and /query NAME change that, // starts a text with a slash, Ctrl-D quits
";
/// The same for the full screen, which shows the last line first.
const FULL_HELP: &str =
    "commands start with /, other lines go to the current conversation, // starts a text with a slash, F1 shows the keys";

/// Bytes of one batch of lines. A guess: a few screens, written in a few milliseconds, so that keys never
/// wait long.
const MAX_BATCH: usize = 64 << 10;

/// After how long a silence the connection of a person counts as dead. A guess: people should see it within
/// 15 s, and a hub that is merely busy answers a ping sooner.
pub const DEAD_AFTER: Duration = Duration::from_secs(12);

/// One connection and its state.
pub struct Session {
    client: Client,
    globals: Globals,
    marked: Marked,
    form: Form,
    style: Style,
    /// Whether this is the full-screen terminal, which can do more.
    full: bool,
    /// What arrives.
    pub inbox: Inbox,
    current: Option<Target>,
    quiet: bool,
    draining: bool,
    /// What the user wanted to join and may not yet. A login tries again.
    closed: Vec<Pattern>,
}

/// What came of a line.
#[derive(Default)]
pub struct Outcome {
    /// For standard output.
    pub lines: Vec<u8>,
    /// Why the line failed, for the user.
    pub failures: Vec<Failure>,
    /// The receiver and text of a direct message. The hub does not echo those.
    pub told: Option<(String, String)>,
    /// The person whose conversation was closed.
    pub forgot: Option<String>,
    changes: Vec<Change>,
}

enum Change {
    Closed(Pattern),
    Joined(Pattern, Subscription),
    Serving(String, Requests),
    Draining,
}

/// What to do next with a line.
pub enum Started {
    /// It runs; other lines wait for it.
    Alone(LocalBoxFuture<'static, Outcome>),
    /// It runs, and others may run at the same time.
    Beside(LocalBoxFuture<'static, Outcome>),
    /// The user wants to quit.
    Quit,
}

impl Session {
    /// A session on a connection.
    pub fn new(client: Client, globals: &Globals, marked: Marked, style: Style) -> Self {
        let form = globals.form(false);
        Session {
            inbox: Inbox::new(&client),
            client,
            globals: globals.clone(),
            marked,
            form,
            style,
            full: false,
            current: None,
            quiet: false,
            draining: false,
            closed: Vec::new(),
        }
    }

    /// The session of a person with the whole screen.
    pub fn full(client: Client, globals: &Globals) -> Self {
        let session = Session::new(client, globals, Marked::BySlash, Style::PLAIN);
        Session { full: true, form: Form::People, ..session }
    }

    /// The connection.
    pub fn client(&self) -> &Client {
        &self.client
    }

    /// `bob@ops> `; `bob to eve> `
    pub fn prompt(&self) -> String {
        let name = shown(&called(&self.client.name(), self.client.account().as_deref()));
        match &self.current {
            Some(Target::Channel(channel)) => format!("{name}@{channel}> "),
            Some(Target::Person(person)) => format!("{name} to {}> ", shown(person)),
            None => format!("{name}> "),
        }
    }

    /// Where plain lines go.
    pub fn current(&self) -> Option<&Target> {
        self.current.as_ref()
    }

    /// Sends plain lines to another target, or nowhere.
    pub fn turn_to(&mut self, target: Option<Target>) {
        self.current = target;
    }

    /// Whether this session told the hub to drain.
    pub fn is_draining(&self) -> bool {
        self.draining
    }

    /// Whether a successful publish prints a line. A person sees what they typed.
    fn says_published(&self) -> bool {
        self.marked == Marked::ByVerb && !self.quiet
    }

    /// Starts to run a line.
    pub fn start(&mut self, line: &str) -> Started {
        let joined: Vec<String> = self.inbox.joined().map(Pattern::to_string).collect();
        let here = Here { current: self.current.as_ref(), marked: self.marked, joined: &joined };
        match interpret(line, here) {
            Ok(Action::Quit) => Started::Quit,
            Ok(Action::Ask(ask)) if ask.op == Op::Request => Started::Beside(self.ask(ask)),
            Ok(action) => Started::Alone(self.perform(action)),
            Err(refusal) => Started::Alone(refused(refusal)),
        }
    }

    /// Starts to join some channels.
    pub fn join(&mut self, channels: &[String]) -> LocalBoxFuture<'static, Outcome> {
        match channels.iter().map(|c| Pattern::parse(c)).collect() {
            Ok(patterns) => self.perform(Action::Join { patterns, group: None }),
            Err(refusal) => refused(refusal),
        }
    }

    fn perform(&mut self, action: Action) -> LocalBoxFuture<'static, Outcome> {
        match action {
            Action::Nothing | Action::Quit => async { Outcome::default() }.boxed_local(),
            Action::Say { channel, text } => self.say(channel, text),
            Action::Join { patterns, group } => self.subscribe(patterns, group),
            Action::Part { patterns } => self.unsubscribe(patterns),
            Action::Serve { service, about } => {
                let client = self.client.clone();
                let lines = self.done(format!("serving {service}; answer with /respond REQUEST_ID TEXT"));
                attempt(async move {
                    let requests = client.serve(&service, &about).await?;
                    let changes = vec![Change::Serving(service, requests)];
                    Ok(Outcome { lines, changes, ..Outcome::default() })
                })
            }
            Action::Unserve { service } => {
                let Some(requests) = self.inbox.unserve(&service) else {
                    let message = format!("{service} is not offered here");
                    return refused(Refusal::new(Code::NoSuchService, message));
                };
                let lines = self.done(format!("no longer serving {service}"));
                attempt(requests.unserve().map_ok(|()| Outcome { lines, ..Outcome::default() }))
            }
            Action::Respond { request_id, text } => {
                let Some(request) = self.inbox.take_request(&request_id) else {
                    let message = format!("there is no open request {request_id}");
                    return refused(Refusal::bad_argument(message));
                };
                let lines = self.done(format!("responded to {request_id}"));
                attempt(request.respond(text).map_ok(|()| Outcome { lines, ..Outcome::default() }))
            }
            Action::Quiet(quiet) => {
                self.quiet = quiet;
                let lines = self.done(format!("quiet {}", if quiet { "on" } else { "off" }));
                async { Outcome { lines, ..Outcome::default() } }.boxed_local()
            }
            Action::Turn { target, text } => {
                let said = text.map(|text| say_to(&target, &text));
                self.current = Some(target);
                match said {
                    Some(Ok(action)) => self.perform(action),
                    Some(Err(refusal)) => refused(refusal),
                    None => async { Outcome::default() }.boxed_local(),
                }
            }
            Action::Forget { person } => {
                self.current = None;
                self.settle_current();
                let lines = self.done(format!("no longer talking to {person}"));
                async { Outcome { lines, forgot: Some(person), ..Outcome::default() } }.boxed_local()
            }
            Action::Local(op, _) => {
                let row = LOCALS.iter().find(|row| row.op == op);
                let usage = row.map(Local::usage_line).unwrap_or_default();
                let message = format!("/{usage} needs the whole screen: start hubbub without --plain");
                refused(Refusal::new(Code::BadCommand, message))
            }
            Action::Ask(ask) if ask.op == Op::Login => self.log_in(&ask),
            Action::Ask(ask) => self.ask(ask),
        }
    }

    /// Logs in, and then joins what was closed before.
    fn log_in(&mut self, ask: &Ask) -> LocalBoxFuture<'static, Outcome> {
        let (token, password) = (ask.text("token").to_owned(), ask.text("password").to_owned());
        if token.is_empty() {
            return refused(Refusal::bad_argument(
                "say /login NAME; the password comes next, and is not shown",
            ));
        }
        let (client, form, closed) = (self.client.clone(), self.form, self.closed.clone());
        let joining = if closed.is_empty() { None } else { Some(self.subscribe(closed, None)) };
        attempt(async move {
            match password.as_str() {
                "" => client.login_with_token(&token).await?,
                password => client.login(&token, password).await?,
            }
            let said =
                client.account().map_or("you are an operator".to_owned(), |name| format!("you are {name}"));
            let mut outcome = match joining {
                Some(joining) => joining.await,
                None => Outcome::default(),
            };
            outcome.lines.splice(..0, done(form, said));
            Ok(outcome)
        })
    }

    fn say(&self, channel: String, text: String) -> LocalBoxFuture<'static, Outcome> {
        let (client, says, form) = (self.client.clone(), self.says_published(), self.form);
        attempt(async move {
            let reply = client.publish(&channel, text).await?;
            let mut lines = Vec::new();
            match form {
                _ if !says => {}
                Form::Json => lines.extend_from_slice(format!("{}\n", json!(reply)).as_bytes()),
                _ => text::push_published(&channel, reply.subscribers, &mut lines),
            }
            Ok(Outcome { lines, ..Outcome::default() })
        })
    }

    fn subscribe(
        &mut self,
        patterns: Vec<Pattern>,
        group: Option<String>,
    ) -> LocalBoxFuture<'static, Outcome> {
        if let Some(channel) = channel_of(&patterns) {
            self.current = Some(Target::Channel(channel.as_str().to_owned()));
        }
        let new: Vec<Pattern> =
            patterns.iter().filter(|p| !self.inbox.is_joined(p.as_str())).cloned().collect();
        let (client, form) = (self.client.clone(), self.form);
        async move {
            let mut outcome = Outcome::default();
            let mut joined: Vec<&str> = patterns.iter().map(Pattern::as_str).collect();
            // One subscription for each pattern, so that each can be left on its own.
            for pattern in new {
                let one = [pattern.as_str()];
                let subscribed = match &group {
                    Some(group) => client.subscribe_group(group, one).await,
                    None => client.subscribe(one).await,
                };
                match subscribed {
                    Ok(subscription) => outcome.changes.push(Change::Joined(pattern, subscription)),
                    Err(e) => {
                        joined.retain(|p| *p != pattern.as_str());
                        let is_closed = matches!(&e, Error::Refused(why) if why.code == Code::NotAllowed);
                        outcome.failures.push(failed(e));
                        if is_closed {
                            outcome.changes.push(Change::Closed(pattern));
                        }
                    }
                }
            }
            if !joined.is_empty() {
                outcome.lines = match form {
                    Form::Json => format!("{}\n", json!({ "channels": joined })).into_bytes(),
                    _ => done(form, format!("subscribed to {}", quoted_list(&joined))),
                };
            }
            outcome
        }
        .boxed_local()
    }

    fn unsubscribe(&mut self, patterns: Vec<Pattern>) -> LocalBoxFuture<'static, Outcome> {
        let (mut left, mut failures) = (Vec::new(), Vec::new());
        for pattern in patterns {
            match self.inbox.leave(&pattern) {
                Some(subscription) => left.push((pattern, subscription)),
                None => {
                    let message = format!("you are not subscribed to {pattern}");
                    failures.push(Refusal::new(Code::NotSubscribed, message).into());
                }
            }
        }
        self.settle_current();
        let form = self.form;
        async move {
            let mut outcome = Outcome { failures, ..Outcome::default() };
            let mut names = Vec::new();
            for (pattern, subscription) in left {
                match subscription.unsubscribe().await {
                    Ok(()) => names.push(pattern.to_string()),
                    Err(e) => outcome.failures.push(e.into()),
                }
            }
            if !names.is_empty() {
                outcome.lines = done(form, format!("unsubscribed from {}", quoted_list(&names)));
            }
            outcome
        }
        .boxed_local()
    }

    fn ask(&self, ask: Ask) -> LocalBoxFuture<'static, Outcome> {
        let (client, globals) = (self.client.clone(), self.globals.clone());
        let (form, silent) = (self.form, self.quiet && ask.op == Op::Publish);
        let (helps, full) = (self.marked == Marked::BySlash, self.full);
        // If the token is on this machine, it is sent along. If not, the hub's refusal is the answer. Who has an account
        // acts in its name.
        let needs_token = ask.operator && self.client.account().is_none();
        let token = needs_token.then(|| globals.operator_token(&self.client).ok().flatten()).flatten();
        attempt(async move {
            let mut outcome = Outcome::default();
            if let Some(token) = token {
                let _: Box<RawValue> = client.command("login", json!({ "token": token })).await?;
            }
            let reply: Box<RawValue> = match ask.op {
                Op::Request => {
                    let limit = globals.timeout.unwrap_or(DEFAULT_REQUEST_TIMEOUT);
                    let data = ask.text("data");
                    let answer = client.request_timeout(ask.text("service"), data, limit).await?;
                    let reply = RawValue::from_string(format!("{{\"data\":{}}}", answer.get()));
                    reply.map_err(|e| Error::BadReply(e.to_string()))?
                }
                _ => client.command(ask.name, &ask.args).await?,
            };
            if ask.op == Op::Msg {
                outcome.told = Some((ask.text("to").to_owned(), ask.text("data").to_owned()));
            }
            match form {
                // The screen shows it as a message.
                _ if silent || (full && ask.op == Op::Msg) => {}
                Form::Json => {
                    push_json(reply.get(), &mut outcome.lines);
                    outcome.lines.push(b'\n');
                }
                _ if full && ask.op == Op::Help && ask.args.is_empty() => {
                    push_full_help(&reply, &mut outcome.lines).map_err(|e| Error::BadReply(e.to_string()))?;
                }
                _ => {
                    let shown = push_reply(&ask, &reply, &mut outcome.lines);
                    shown.map_err(|e| Error::BadReply(e.to_string()))?;
                    if helps && ask.op == Op::Help && ask.args.is_empty() {
                        push_help(&mut outcome.lines);
                    }
                }
            }
            if matches!(ask.op, Op::Drain | Op::Shutdown) {
                outcome.changes.push(Change::Draining);
            }
            Ok(outcome)
        })
    }

    /// Applies the result of a line. The shell shows its `lines` and `failures`.
    pub fn apply(&mut self, outcome: &mut Outcome) {
        for change in outcome.changes.drain(..) {
            match change {
                Change::Joined(pattern, subscription) => {
                    self.closed.retain(|closed| *closed != pattern);
                    self.inbox.join(pattern, subscription);
                }
                Change::Closed(pattern) if self.closed.contains(&pattern) => {}
                Change::Closed(pattern) => self.closed.push(pattern),
                Change::Serving(service, requests) => self.inbox.serve(service, requests),
                Change::Draining => self.draining = true,
            }
        }
        self.settle_current();
    }

    /// Plain lines go to a joined channel: the one named last, or else the newest.
    fn settle_current(&mut self) {
        let stands = match &self.current {
            Some(Target::Channel(name)) => self.inbox.is_joined(name),
            Some(Target::Person(_)) => true,
            None => false,
        };
        if !stands {
            let newest = self.inbox.joined().rev().find_map(Pattern::to_channel);
            self.current = newest.map(|channel| Target::Channel(channel.as_str().to_owned()));
        }
    }

    /// Waits until something arrives, and returns the lines of all that is there, up to a few screens. Never
    /// ready again once the connection has ended.
    pub async fn next_lines(&mut self) -> Vec<u8> {
        poll_fn(|cx| self.poll_lines(cx)).await
    }

    /// The lines of what has already arrived.
    pub fn lines_now(&mut self) -> Vec<u8> {
        self.next_lines().now_or_never().unwrap_or_default()
    }

    fn poll_lines(&mut self, cx: &mut Context<'_>) -> Poll<Vec<u8>> {
        let (mut out, mut arrived) = (Vec::new(), false);
        let own = (self.marked == Marked::BySlash).then(|| self.client.server());
        while out.len() < MAX_BATCH {
            let Poll::Ready(arrival) = self.inbox.poll(cx) else { break };
            arrived = arrived || matches!(arrival, Arrival::Ended);
            if matches!(arrival, Arrival::Parted(_) | Arrival::Event(Event::Notice(_))) {
                // The current channel may be closed now.
                self.settle_current();
            }
            match (&arrival, &own) {
                // A person has already seen the line they typed. It is skipped here and not by the hub,
                // because the library needs it to detect gaps.
                (Arrival::Message(m), Some(own)) if m.from == own.name && m.origin == own.origin => {}
                _ => push_arrival(&arrival, self.form, self.style, &mut out),
            }
        }
        match out.is_empty() && !arrived {
            true => Poll::Pending,
            false => Poll::Ready(out),
        }
    }

    fn done(&self, said: String) -> Vec<u8> {
        done(self.form, said)
    }

    /// Waits until the hub has processed everything sent so far, so that its echo has arrived too.
    pub async fn flush(&self) -> Result<(), Failure> {
        Ok(self.client.flush().await?)
    }

    /// Says goodbye.
    pub async fn close(self) {
        let _ = self.client.close().await;
    }
}

impl Outcome {
    /// The worst of what went wrong.
    pub fn exit(&self) -> Exit {
        self.failures.iter().map(|failure| failure.exit).max().unwrap_or(Exit::Done)
    }
}

/// Adds how to type here, and the shell's own commands, to the list of the hub's.
fn push_help(lines: &mut Vec<u8>) {
    lines.extend_from_slice(HELP.as_bytes());
    for local in LOCALS.iter().filter(|local| !local.full) {
        lines.extend_from_slice(format!("* /{}: {}\n", local.usage_line(), local.about).as_bytes());
    }
}

/// All commands for the full screen, which wraps the lines itself.
fn push_full_help(reply: &RawValue, lines: &mut Vec<u8>) -> serde_json::Result<()> {
    let hubs = typed_here(serde_json::from_str(reply.get())?).commands;
    let hubs = hubs.iter().map(|row| (format!("{} {}", row.name, row.usage), row.about.as_str()));
    let all: Vec<_> = hubs.chain(LOCALS.iter().map(|local| (local.usage_line(), local.about))).collect();
    for (usage, about) in &all {
        lines.extend_from_slice(format!("  {}: {about}\n", usage.trim_end()).as_bytes());
    }
    lines.extend_from_slice(format!("ok {} commands; {FULL_HELP}\n", all.len()).as_bytes());
    Ok(())
}

fn done(form: Form, said: String) -> Vec<u8> {
    let mut lines = Vec::new();
    match form {
        Form::Json => lines.extend_from_slice(b"{}\n"),
        _ => push_done(said, &mut lines),
    }
    lines
}

/// Somebody's name, and the account if that is called otherwise.
pub fn called(name: &str, account: Option<&str>) -> String {
    match account.filter(|account| !account.eq_ignore_ascii_case(name)) {
        Some(account) => format!("{name} ({account})"),
        None => name.to_owned(),
    }
}

/// A failure, with how to log in here if that would help.
fn failed(error: Error) -> Failure {
    let mut failure = Failure::from(error);
    if failure.message.starts_with("not-allowed: ") && failure.message.ends_with("log in first") {
        failure.message += ": /login NAME";
    }
    failure
}

fn refused(refusal: Refusal) -> LocalBoxFuture<'static, Outcome> {
    async { Outcome { failures: vec![refusal.into()], ..Outcome::default() } }.boxed_local()
}

fn attempt(
    doing: impl std::future::Future<Output = Result<Outcome, Error>> + 'static,
) -> LocalBoxFuture<'static, Outcome> {
    doing
        .map(|outcome| {
            outcome.unwrap_or_else(|e| Outcome { failures: vec![failed(e)], ..Outcome::default() })
        })
        .boxed_local()
}
