//! The native protocol: text lines, JSON lines and frames. A [`Session`] parses one client's commands, collects its
//! publishes into runs, and handles what concerns only the connection: greeting, idle timeout, heartbeat.

mod once;

use crate::net::connection::{Input, Protocol, LONG_UNIT};
use crate::operations::{
    self, done, short_text, Ack, Asker, Call, Caller, Grant, Messages, Ongoing, Outcome, Server,
};
use hubbub_hub::buffers::Received;
use hubbub_hub::check_size;
use hubbub_hub::once::{Keys, Taken};
use hubbub_hub::{format, Batch, Client, Farewell, Item, Now};
use hubbub_shared::command::{Command, Value};
use hubbub_shared::encoding::{Decoder, Head, Misread, Out, Payload, PublishedRef, Step, Utf8Window};
use hubbub_shared::limits::{MAX_HEARTBEAT_S, MAX_MISSED_HEARTBEATS, MAX_OPEN_QUESTIONS, MAX_WRONG_LOGINS};
use hubbub_shared::message::Headers;
use hubbub_shared::names::{channel_str, ClientName};
use hubbub_shared::refusal::{Code, Refusal};
use hubbub_shared::reply::{Done, Reply};
use hubbub_shared::{Encoding, Op};
use once::Keyed;
use std::borrow::Cow;
use std::ops::Range;
use std::sync::Arc;
use std::time::{Duration, Instant};

/// One client's connection.
pub struct Session {
    server: Arc<Server>,
    client: Arc<Client>,
    caller: Caller,
    decoder: Decoder,
    /// The channel of publishes that start with the remembered head, if known.
    last_grant: Option<Grant>,
    head: Head,
    /// Whether it receives its own publishes.
    echo: bool,
    /// Whether to leave out the `ok` lines for publishes. Text only.
    quiet: bool,
    has_sent_line: bool,
    is_greeted: bool,
    said_hello: bool,
    /// Whether a complete command has arrived. After that, the client may be silent forever.
    has_spoken: bool,
    /// Why it ends, once it does.
    farewell: Option<Box<Farewell>>,
    /// Set by its first publish with a key.
    keyed: Option<Box<Keyed>>,
    ongoing: Ongoing,
    /// Whether the last unit was long enough for keeping parts of it by reference.
    sends_long_units: bool,
    /// The client asked for a ping after this much silence.
    heartbeat: Option<Duration>,
    missed_heartbeats: u8,
    wrong_logins: u8,
    /// When the last data arrived, or the last ping was sent.
    last_sign: Instant,
}

/// Consecutive publishes to one channel. They are counted, encoded and queued together.
#[derive(Default)]
struct Run<'b> {
    grant: Option<Grant>,
    items: Vec<Item<'b>>,
    /// How many messages it may have.
    most: usize,
    /// The ids of commands that have one, with the indexes of their messages.
    ids: Vec<(usize, &'b str)>,
    /// The keys of messages that may come again.
    once: Vec<Keys<'b>>,
    received: Option<&'b Received>,
}

impl Run<'_> {
    #[inline]
    fn begin(&mut self, grant: Grant, server: &Server) {
        self.most = server.max_run(&grant);
        self.grant = Some(grant);
    }
}

/// What to do after a command about the session.
enum Next {
    Go(Outcome),
    /// Reply and close.
    Close(Reply),
    /// Refuse, and send the client to other servers.
    Away(Refusal, Vec<String>),
}

/// Indexes of the arguments of `publish` in the table of commands.
const CHANNEL: usize = 0;
const DATA: usize = 1;
const HEADERS: usize = 2;
const REPLY: usize = 3;
const ONCE: usize = 4;
const RESUME: usize = 6;

impl Session {
    /// A new connection.
    pub fn new(server: &Arc<Server>, client: &Arc<Client>, now: Now) -> Self {
        Session {
            server: server.clone(),
            client: client.clone(),
            caller: Caller::new(client.clone()),
            decoder: Decoder::default(),
            last_grant: None,
            head: Head::default(),
            echo: true,
            quiet: false,
            has_sent_line: false,
            is_greeted: false,
            said_hello: false,
            has_spoken: false,
            farewell: None,
            keyed: None,
            ongoing: Ongoing::default(),
            sends_long_units: false,
            heartbeat: None,
            missed_heartbeats: 0,
            wrong_logins: 0,
            last_sign: now.instant,
        }
    }

    fn encoding(&self) -> Encoding {
        self.decoder.encoding().unwrap_or(Encoding::Text)
    }

    /// Whether a text client must still be greeted. The greeting follows the reply to its first line, because a
    /// script may read only that line.
    fn owes_greeting(&self) -> bool {
        self.has_sent_line
            && !self.is_greeted
            && self.farewell.is_none()
            && self.decoder.encoding() == Some(Encoding::Text)
            && !self.client.is_waiting()
    }

    fn greet(&mut self, server: &Server, batch: &mut Batch) {
        if self.owes_greeting() {
            self.is_greeted = true;
            let (hub, version, name) = (&server.hub.name, env!("CARGO_PKG_VERSION"), &self.caller.name);
            let line = format!(
                "welcome to {hub}, a Hubbub hub ({version}); you are {name}; help lists the commands"
            );
            self.notice(&line, server, batch);
            let welcome = server.access.welcome();
            self.notice(&welcome, server, batch);
        }
    }

    fn notice(&self, line: &str, server: &Server, batch: &mut Batch) {
        if !line.is_empty() {
            server.hub.tell(&self.client, &Out::Notice("welcome", line), 0, batch);
        }
    }

    /// Ends the connection after this batch: removing a client with many subscriptions takes a while.
    fn end(&mut self, farewell: Farewell) {
        self.farewell.get_or_insert_with(|| Box::new(farewell));
    }

    fn refuse(&self, id: Option<&str>, refusal: &Refusal, server: &Server, batch: &mut Batch) {
        server.refuse(&self.client, id, refusal, batch);
    }

    fn command(&mut self, command: &Command<'_>, server: &Server, batch: &mut Batch) {
        self.has_spoken = true;
        server.hub.count(batch);
        let next = match command.verb.op {
            Op::Hello => self.hello(command, server, batch),
            Op::Quiet => self.set_quiet(command),
            Op::Close => Ok(Next::Close(Reply::Done(Done { said: "bye".to_owned() }))),
            _ => operations::run(Call { server, caller: &mut self.caller, command, batch }).map(Next::Go),
        };
        match next {
            Ok(Next::Go(outcome)) => {
                self.ongoing.settle(&self.client, command.id, outcome, server, batch);
                if command.verb.op == Op::Hello {
                    let welcome = server.access.welcome();
                    self.notice(&welcome, server, batch);
                }
            }
            Ok(Next::Away(refusal, to)) => {
                self.refuse(command.id, &refusal, server, batch);
                self.end(Farewell::Away(refusal, 0, to));
            }
            Ok(Next::Close(reply)) => {
                server.hub.tell(&self.client, &Out::Ok(command.id, &reply), 0, batch);
                self.end(Farewell::Left("closed by client"));
            }
            Err(refusal) => {
                self.refuse(command.id, &refusal, server, batch);
                if matches!(command.verb.op, Op::Login | Op::Hello) && refusal.code == Code::NotAllowed {
                    self.wrong_logins = self.wrong_logins.saturating_add(1);
                    if self.wrong_logins >= MAX_WRONG_LOGINS {
                        let message = "too many failed logins";
                        self.end(Farewell::Sent(Refusal::new(Code::NotAllowed, message)));
                    }
                }
            }
        }
    }

    /// Sets the client's name and options. Checks all arguments before it changes anything.
    fn hello(&mut self, command: &Command<'_>, server: &Server, batch: &mut Batch) -> Result<Next, Refusal> {
        let (hub, cluster) = (&server.hub, &server.cluster);
        let name = command.text("name")?.map(|n| ClientName::parse(&n)).transpose()?;
        let agent = command.text("client")?.map(|a| short_text(&a, "client")).transpose()?;
        let echo = command.flag("echo")?;
        let follows = command.flag("follow")?.unwrap_or(false);
        let ids = command.flag("ids")?;
        let direct = command.flag("direct")?;
        let ordered = command.flag("ordered")?;
        let heartbeat = match command.number("heartbeat")? {
            None => self.heartbeat,
            Some(0) => None,
            Some(s @ 1..=MAX_HEARTBEAT_S) => Some(Duration::from_secs(s)),
            Some(_) => {
                let message = format!("heartbeat must be seconds from 1 to {MAX_HEARTBEAT_S}, or 0 for none");
                return Err(Refusal::bad_argument(message));
            }
        };
        let is_first = !std::mem::replace(&mut self.said_hello, true);
        if let Some(to) = (follows && is_first).then(|| cluster.place(hub.clients.count())).flatten() {
            let (hub, others) = (&hub.name, to.join(" or "));
            let message = format!("{hub} has more than its share of the clients; go on at {others}");
            return Ok(Next::Away(Refusal::new(Code::TooMany, message), to));
        }
        let secret = match (command.text("token")?, command.text("password")?, &name) {
            (None, None, _) => None,
            (Some(token), None, _) => Some((None, token)),
            (None, Some(password), Some(name)) => Some((Some(name.as_str()), password)),
            _ => return Err(Refusal::bad_argument("hello takes a token, or a name and a password")),
        };
        // Whoever logs in may be given messages at once.
        direct.into_iter().for_each(|direct| self.client.set_takes_direct(direct));
        let check = match secret {
            Some((name, secret)) => server.log_in(&self.client, name, &secret, batch)?,
            None => None,
        };
        if let Some(agent) = agent {
            self.client.set_agent(agent);
        }
        if let Some(ids) = ids {
            self.client.set_wants_ids(ids);
        }
        if let Some(ordered) = ordered {
            self.caller.fence = ordered.then(Default::default);
        }
        self.echo = echo.unwrap_or(self.echo);
        self.heartbeat = heartbeat;
        let client = self.client.clone();
        let Some(mut check) = check else {
            let reply = server.introduce(&client, name, batch);
            // The login has taken effect even if the name was refused.
            self.caller.refresh();
            return Ok(Next::Go(Outcome::Reply(reply?)));
        };
        Ok(Next::Go(Outcome::Unfinished(Box::new(move |Asker { server, batch, .. }| {
            let checked = check.poll(server, &client, batch)?;
            // It has the account's name already.
            let reply = checked.and_then(|()| server.introduce(&client, None, batch));
            Some(reply.map(Outcome::Reply))
        }))))
    }

    fn set_quiet(&mut self, command: &Command<'_>) -> Result<Next, Refusal> {
        self.quiet = command.choice("state", &["on", "off"])? == Some("on");
        done(if self.quiet { "quiet on" } else { "quiet off" }).map(Next::Go)
    }

    /// Adds a publish to the run. A run is published when the channel changes. Returns false if the command must wait
    /// for the replies to that run.
    fn publish<'b>(
        &mut self,
        command: &Command<'b>,
        run: &mut Run<'b>,
        server: &Server,
        batch: &mut Batch,
    ) -> Result<bool, Refusal> {
        self.has_spoken = true;
        if command.values[RESUME].is_some() && command.flag("resume")? == Some(true) {
            self.flush_run(run, server, batch);
            self.caller.fence = Some(Default::default());
        }
        let name = match command.values[CHANNEL] {
            Some(Value::Text(name)) => Cow::Borrowed(name),
            _ => command.required("channel")?,
        };
        let payload = match command.values[DATA] {
            Some(Value::Text(text)) => Payload::Text(text),
            Some(Value::Json(raw)) => Payload::Json(raw),
            None => return Err(command.missing("data")),
        };
        let headers = match command.values[HEADERS] {
            None | Some(Value::Json("null")) => None,
            Some(Value::Text(raw) | Value::Json(raw)) => Headers::parse(raw).map(|_| Some(raw))?,
        };
        // Checked early, so that an oversized message does not fail the rest of its run.
        check_size(payload, headers, &server.hub.limits)?;
        let reply = if command.values[REPLY].is_some() { command.text("reply")? } else { None };
        if let Some(reply) = &reply {
            channel_str(reply)?;
        }
        let bare = name.strip_prefix('#').unwrap_or(&name);
        if run.grant.as_ref().is_none_or(|grant| grant.name() != bare) {
            if !self.flush_in_order(run, server, batch) {
                return Ok(false);
            }
            let grant = match self.last_grant.take().filter(|grant| grant.name() == bare) {
                Some(last) => last,
                None => server.authorize(&self.caller, &name, batch.now)?,
            };
            run.begin(grant, server);
        }
        if command.values[ONCE].is_some() && !self.check_once(command, run, server, batch)? {
            return Ok(true);
        }
        if let Some(id) = command.id {
            run.ids.push((run.items.len(), id));
        }
        self.last_grant.clone_from(&run.grant);
        self.add(Item { payload, headers, reply }, run, server, batch);
        Ok(true)
    }

    /// Adds a message to the run, which is published when it is long enough.
    #[inline]
    fn add<'b>(&mut self, item: Item<'b>, run: &mut Run<'b>, server: &Server, batch: &mut Batch) {
        run.items.push(item);
        if run.items.len() >= run.most {
            self.flush_run(run, server, batch);
        }
    }

    /// Fast path for a publish that looks like the last one, possibly to another channel. Returns whether it
    /// applied.
    #[inline]
    fn publish_again<'b>(
        &mut self,
        unit: &'b str,
        run: &mut Run<'b>,
        server: &Server,
        batch: &mut Batch,
    ) -> bool {
        let encoding = self.encoding();
        let (payload, grant) = if let Some(payload) = self.head.payload(encoding, unit) {
            let Some(last) = &self.last_grant else { return false };
            let is_same = run.grant.as_ref().is_some_and(|grant| grant.is_for(last));
            (payload, (!is_same).then(|| last.clone()))
        } else {
            let find = |name: &str| match &run.grant {
                Some(grant) if grant.name() == name => Some(None),
                _ if name.starts_with('#') => None,
                _ => server.authorize_existing(&self.caller, name).map(Some),
            };
            let Some((payload, grant)) = self.head.payload_elsewhere(encoding, unit, find) else {
                return self.publish_next_key(unit, run, server, batch);
            };
            // A channel is remembered from its second publish on.
            if let (None, Some(grant)) = (&grant, &run.grant) {
                self.head.rename(grant.name());
                self.last_grant = Some(grant.clone());
            }
            (payload, grant)
        };
        if check_size(payload, None, &server.hub.limits).is_err() {
            return false;
        }
        if let Some(grant) = grant {
            if !self.flush_in_order(run, server, batch) {
                return false;
            }
            run.begin(grant, server);
        }
        self.add(Item::new(payload), run, server, batch);
        true
    }

    /// Publishes the run, and returns whether the next command may run. Text replies have no ids, so that command must
    /// wait if the run is answered after a commit.
    #[inline]
    fn flush_in_order(&mut self, run: &mut Run<'_>, server: &Server, batch: &mut Batch) -> bool {
        self.flush_run(run, server, batch);
        self.encoding() != Encoding::Text || !self.is_blocked()
    }

    /// Publishes the run, and replies to those of its commands that want a reply.
    fn flush_run(&mut self, run: &mut Run<'_>, server: &Server, batch: &mut Batch) {
        let Some(grant) = run.grant.take() else { return };
        if run.items.is_empty() {
            return;
        }
        let Run { items, ids, once, received, .. } = &*run;
        let of = |part: &Range<usize>| {
            let [from, to] = [part.start, part.end].map(|at| ids.partition_point(|(n, _)| *n < at));
            &ids[from..to]
        };
        // For text, every message has one.
        let wants_all = self.encoding() == Encoding::Text && !self.quiet;
        let acks = |part: &Range<usize>| -> Vec<Ack> {
            match wants_all {
                true => (0..part.len()).map(|n| Ack { n, id: None }).collect(),
                false => {
                    of(part).iter().map(|(n, id)| Ack { n: n - part.start, id: Some((*id).into()) }).collect()
                }
            }
        };
        let caller = &self.caller;
        let messages = Messages { echo: self.echo, received: *received, ..Messages::new(items) };
        if once.is_empty() {
            let all = 0..items.len();
            let published = server.publish(caller, &grant, messages, || acks(&all), batch);
            if let Some(published) = published.transpose() {
                let taken = published.map(|published| Taken { origin: None, published });
                self.answer(&grant, all, ids, taken, server, batch);
            }
        } else {
            for (part, taken) in server.publish_once(caller, &grant, messages, once, acks, batch) {
                if let Some(taken) = taken.transpose() {
                    self.answer(&grant, part.clone(), of(&part), taken, server, batch);
                }
            }
        }
        run.items.clear();
        run.ids.clear();
        run.once.clear();
    }

    /// Replies to the publishes of a part of a run.
    fn answer(
        &self,
        grant: &Grant,
        part: Range<usize>,
        ids: &[(usize, &str)],
        taken: Result<Taken, Refusal>,
        server: &Server,
        batch: &mut Batch,
    ) {
        match taken {
            Ok(Taken { origin, published }) => {
                let (encoding, origin) = (self.encoding(), origin.as_deref().unwrap_or(&server.hub.origin));
                let reply = |id, n: usize, out: &mut Vec<u8>| {
                    let published = PublishedRef {
                        origin,
                        seq: published.first_seq + (n - part.start) as u64,
                        id: published.first_id.after(n - part.start),
                        subscribers: published.receivers,
                    };
                    (self.client.format().push)(&Out::Published(id, grant.name(), published), out);
                };
                if encoding == Encoding::Text && !self.quiet {
                    batch.write(&self.client, 0, |out| part.clone().for_each(|n| reply(None, n, out)));
                } else if !ids.is_empty() {
                    batch.write(&self.client, 0, |out| {
                        ids.iter().for_each(|(n, id)| reply(Some(*id), *n, out))
                    });
                }
            }
            Err(refusal) => {
                let mut ids = ids.iter().peekable();
                for n in part {
                    let id = ids.next_if(|(at, _)| *at == n).map(|(_, id)| *id);
                    self.refuse(id, &refusal, server, batch);
                }
            }
        }
    }

    /// Handles one complete unit. Returns false if it must be handled again once the pending replies are sent.
    fn unit<'b>(&mut self, unit: &'b [u8], run: &mut Run<'b>, server: &Server, batch: &mut Batch) -> bool {
        match self.encoding().parse(unit) {
            None => {}
            Some(Ok(command)) if command.verb.op == Op::Publish => {
                match self.publish(&command, run, server, batch) {
                    Ok(false) => return false,
                    Ok(true) => {
                        self.head.learn(unit, &command);
                        self.keyed.iter_mut().for_each(|keyed| keyed.head.learn_key(unit, &command));
                    }
                    Err(refusal) => {
                        self.head.forget();
                        self.keyed.iter_mut().for_each(|keyed| keyed.head.forget());
                        if !self.flush_in_order(run, server, batch) {
                            return false;
                        }
                        self.refuse(command.id, &refusal, server, batch);
                    }
                }
            }
            Some(_) if !self.flush_in_order(run, server, batch) => return false,
            Some(Ok(command)) => self.command(&command, server, batch),
            Some(Err(Misread { refusal, id })) => self.refuse(id, &refusal, server, batch),
        }
        batch.ran_command();
        true
    }

    fn idle_timeout(&self) -> Duration {
        Duration::from_secs(self.server.hub.limits.idle_timeout_s)
    }
}

impl Protocol for Session {
    /// Stops early if the batch has become long, or if the client does not read its replies.
    fn on_data(&mut self, batch: &mut Batch, input: Input<'_>) -> usize {
        let (unread, server) = (input.unread(), self.server.clone());
        if self.has_spoken {
            self.last_sign = batch.now.instant;
        }
        self.caller.refresh();
        self.missed_heartbeats = 0;
        let undecided = self.decoder.encoding().is_none();
        self.ongoing.go_on(&mut self.caller, &server, batch);
        let mut used = 0;
        let mut run = Run { received: input.received(), ..Run::default() };
        let (mut limits, mut utf8) = (server.limits_of(&self.caller), Utf8Window::new(unread));
        while self.farewell.is_none() && !batch.is_long() && !self.is_blocked() && self.ongoing.is_none() {
            let step = self.decoder.step(&unread[used..], limits);
            if let Some(encoding) = self.decoder.encoding().filter(|_| undecided) {
                self.client.set_format(format::of(encoding));
                let is_known = self.caller.login.as_ref().is_some_and(|login| login.is_somebody());
                if !is_known && server.recognise(&self.client, batch) {
                    self.caller.refresh();
                }
            }
            match step {
                Step::More => break,
                Step::Unit(unit, length) => {
                    used += length;
                    self.sends_long_units = length >= LONG_UNIT;
                    if utf8.text(unit).is_some_and(|unit| self.publish_again(unit, &mut run, &server, batch))
                    {
                        continue;
                    }
                    // Clients that do not read their replies get no more.
                    if !self.client.outbox.is_open() {
                        break;
                    }
                    self.stops_asking();
                    let is_handled = self.unit(unit, &mut run, &server, batch);
                    limits = server.limits_of(&self.caller);
                    if !is_handled || self.is_asking() {
                        used -= length;
                    }
                }
                Step::Broken(refusal) => {
                    self.flush_run(&mut run, &server, batch);
                    self.refuse(None, &refusal, &server, batch);
                    self.end(Farewell::Sent(refusal));
                }
            }
        }
        self.flush_run(&mut run, &server, batch);
        self.has_sent_line |= used > 0;
        self.greet(&server, batch);
        used
    }

    fn has_work(&self) -> bool {
        self.owes_greeting() || !self.ongoing.is_none()
    }

    fn is_finished(&self) -> bool {
        self.farewell.is_some()
    }

    fn on_disconnect(&mut self, _: &'static str, batch: &mut Batch) {
        if let Some(farewell) = self.farewell.take() {
            self.server.hub.close(&self.client, *farewell, batch);
        }
    }

    /// Text clients wait for pending replies before their next command runs, because text has no ids and replies
    /// must come in order. Other clients may have a few pending at once.
    fn is_blocked(&self) -> bool {
        if !self.ongoing.is_none() {
            return self.ongoing.is_blocked(&self.client);
        }
        let pending = self.client.pending_commands();
        pending > 0
            && (self.encoding() == Encoding::Text || pending >= MAX_OPEN_QUESTIONS || self.is_asking())
    }

    fn sends_long_units(&self) -> bool {
        self.sends_long_units
    }

    fn send_keepalive(&mut self, batch: &mut Batch) {
        let message = "still waiting for the reply to your command";
        self.server.hub.tell(&self.client, &Out::Notice("waiting", message), 0, batch);
    }

    fn deadline(&self) -> Option<Instant> {
        if self.has_spoken {
            self.heartbeat.map(|every| self.last_sign + every)
        } else {
            Some(self.last_sign + self.idle_timeout())
        }
    }

    fn on_deadline(&mut self, batch: &mut Batch) {
        let message = if !self.has_spoken {
            format!("no command came within {} s", self.idle_timeout().as_secs())
        } else if self.missed_heartbeats == MAX_MISSED_HEARTBEATS {
            format!("{MAX_MISSED_HEARTBEATS} heartbeats stayed unanswered")
        } else {
            // The client gets the full interval after each ping, even if the server was suspended.
            self.missed_heartbeats += 1;
            self.last_sign = batch.now.instant;
            self.server.hub.tell(&self.client, &Out::Ping, 0, batch);
            return;
        };
        self.end(Farewell::Sent(Refusal::new(Code::Timeout, message)));
    }

    /// An incomplete unit is never run: the missing part could change its meaning.
    fn on_eof(&mut self, unread: &[u8], batch: &mut Batch) {
        if !unread.trim_ascii().is_empty() {
            let message = "the last line has no line feed, so it was not run";
            self.refuse(None, &Refusal::new(Code::BadCommand, message), &self.server, batch);
        }
    }
}

#[cfg(test)]
mod tests;
