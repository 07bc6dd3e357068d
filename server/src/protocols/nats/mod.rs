//! The client protocol of NATS, without JetStream. Subjects are channels, queue groups are groups, and a request reaches
//! subscribers or a service of the hub. This file has one client's connection; `docs/guides/nats.md` says what clients see.

mod info;
mod options;
mod publish;
mod read;
mod services;
mod subscription;
mod write;

pub use info::Nats;
pub use subscription::FORMAT;

use crate::access::ReadFilter;
use crate::net::connection::{Input, Protocol, LONG_UNIT};
use crate::net::listener::Start;
use crate::operations::{short_text, Caller, Check, Ongoing, Run, Server};
use crate::translate::{self, SUBJECTS};
use hubbub_hub::{Batch, Client, Farewell, Handler, Subscription};
use hubbub_shared::limits::{MAX_ID_BYTES, MAX_OPEN_QUESTIONS};
use hubbub_shared::refusal::{Code, Refusal};
use options::Options;
use read::Op;
use std::collections::HashMap;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::sync::Arc;
use std::time::{Duration, Instant};
use subscription::{send, Sub, FRAMED};
use write::{push_error, violation};

/// A silent client gets a ping after this time, and is closed when it has missed so many. nats-server's defaults.
const PING_EVERY: Duration = Duration::from_secs(120);
const MAX_PINGS: u8 = 2;
/// The work of looking at one subscription, in the batch's unit. A guess.
const LOOK: usize = 16;

/// Starts the connections of a port, or of WebSockets. The server speaks first, unless `--tls nats-first` is set.
pub fn start(nats: &Arc<Nats>, is_websocket: bool) -> Start {
    let nats = nats.clone();
    Box::new(move |client, batch| {
        if is_websocket {
            client.begin_stream(&FRAMED);
        }
        if nats.is_lame_duck() {
            nats.server.hub.close(client, Farewell::Sent(nats.server.hub.stops()), batch);
        }
        let awaits_tls = !is_websocket && nats.server.cluster.tls.get().is_some_and(|tls| tls.is_nats_first);
        if !awaits_tls {
            nats.tell(client, batch);
        }
        Box::new(Connection {
            nats: nats.clone(),
            client: client.clone(),
            caller: Caller::new(client.clone()),
            options: Options::default(),
            awaits_tls,
            check: None,
            is_in: false,
            subs: HashMap::new(),
            last_number: 0,
            has_ended: Arc::default(),
            is_service: false,
            has_subscribed: false,
            waits: false,
            ongoing: Ongoing::default(),
            sends_long_units: false,
            last_sign: batch.now.instant,
            pings: 0,
        })
    })
}

struct Connection {
    nats: Arc<Nats>,
    client: Arc<Client>,
    caller: Caller,
    options: Options,
    /// Whether `INFO` is withheld until the TLS handshake has completed.
    awaits_tls: bool,
    /// A password that is being checked.
    check: Option<Box<Check>>,
    is_in: bool,
    /// Its subscriptions, by their ids.
    subs: HashMap<Arc<str>, Arc<Sub>>,
    last_number: u64,
    /// Whether one of them has had all its messages.
    has_ended: Arc<AtomicBool>,
    /// Whether it answers `$SRV`. Then its endpoints are services of the hub.
    is_service: bool,
    /// Whether it has subscribed since its last ping.
    has_subscribed: bool,
    /// Whether the next operation has begun, and is read again when nothing is pending.
    waits: bool,
    ongoing: Ongoing,
    sends_long_units: bool,
    last_sign: Instant,
    /// Pings since then.
    pings: u8,
}

impl Connection {
    fn say(&self, line: &[u8], batch: &mut Batch) {
        send(&self.client, 0, batch, |out| out.extend_from_slice(line));
    }

    #[inline]
    fn ok(&self, batch: &mut Batch) {
        if self.options.verbose {
            self.say(b"+OK\r\n", batch);
        }
    }

    fn refuse(&self, error: &str, batch: &mut Batch) {
        self.nats.server.hub.counters.refusals.add(1);
        send(&self.client, 0, batch, |out| push_error(error, out));
    }

    /// Runs one operation. An error ends the connection.
    #[inline]
    fn run<'b>(
        &mut self,
        op: Op<'b>,
        run: &mut Run<'b>,
        server: &Server,
        batch: &mut Batch,
    ) -> Result<(), Refusal> {
        if !self.is_in && !matches!(op, Op::Connect(_)) {
            server.let_in(&mut self.caller, "", batch)?;
            self.is_in = true;
        }
        if !matches!(op, Op::Publish(_)) {
            self.flush(run, server, batch);
            batch.ran_command();
        }
        match op {
            Op::Publish(publish) if publish.headers.is_some() && !self.options.headers => {
                return Err(Refusal::bad_argument("HPUB requires the option headers in CONNECT"));
            }
            Op::Publish(publish) => self.publish(&publish, run, server, batch),
            Op::Connect(options) => self.connect(options, server, batch)?,
            Op::Subscribe(subject, group, sid) => match self.subscribe(subject, group, sid, server, batch) {
                Ok(()) => self.ok(batch),
                Err(_) if !is_subject(subject) => self.refuse("Invalid Subject", batch),
                Err(refusal) => self.refuse(&violation("Subscription", subject, Some(&refusal)), batch),
            },
            Op::Unsubscribe(sid, most) => {
                if let Some(sub) = self.subs.get(sid).cloned() {
                    sub.most.store(most, Ordering::Relaxed);
                    self.remove_if_ended(&sub, server, batch);
                }
                self.ok(batch);
            }
            Op::Ping => self.ping(server, batch),
            Op::Pong => {}
        }
        Ok(())
    }

    fn connect(&mut self, options: &[u8], server: &Server, batch: &mut Batch) -> Result<(), Refusal> {
        let identity = self.options.update(options)?;
        if !self.is_in {
            if self.check.is_none() {
                let secret = if identity.pass.is_empty() { &identity.auth_token } else { &identity.pass };
                self.check = server.identify(&self.client, &identity.user, secret, batch)?.map(Box::new);
            }
            if let Some(check) = &mut self.check {
                let Some(checked) = check.poll(server, &self.client, batch) else {
                    self.waits = true;
                    return Ok(());
                };
                checked?;
            }
            server.let_in(&mut self.caller, &identity.name, batch)?;
            (self.check, self.is_in) = (None, true);
            let agent = short_text(&[identity.lang, identity.version].join(" "), "client");
            agent
                .into_iter()
                .filter(|agent| !agent.is_empty())
                .for_each(|agent| self.client.set_agent(agent));
        }
        self.ok(batch);
        Ok(())
    }

    /// Libraries flush with a ping. So the answer waits until all servers know the subscriptions, and kept channels have
    /// the messages on disk.
    fn ping(&mut self, server: &Server, batch: &mut Batch) {
        if std::mem::take(&mut self.has_subscribed) {
            server.await_servers(&self.caller, batch);
        }
        self.waits = self.client.pending_commands() > 0;
        if !self.waits {
            self.say(b"PONG\r\n", batch);
            if std::mem::take(&mut self.options.wants_info) {
                self.nats.keep_telling(&self.client, batch);
            }
        }
    }

    fn subscribe(
        &mut self,
        subject: &str,
        group: Option<&str>,
        sid: &str,
        server: &Server,
        batch: &mut Batch,
    ) -> Result<(), Refusal> {
        self.remove_ended(server, batch);
        if self.subs.contains_key(sid) {
            return Ok(());
        }
        let (pattern, max) = (SUBJECTS.pattern(subject)?, server.hub.limits.max_subscriptions);
        if self.subs.len() >= max || sid.len() > MAX_ID_BYTES {
            let message =
                format!("a client may have {max} subscriptions, with ids of up to {MAX_ID_BYTES} bytes");
            return Err(Refusal::new(Code::TooMany, message));
        }
        self.last_number += 1;
        let sub = Arc::new(Sub {
            client: self.client.clone(),
            sid: sid.into(),
            numeric: sid.parse().ok().filter(|number: &u32| itoa::Buffer::new().format(*number) == sid),
            number: self.last_number,
            pattern: pattern.clone(),
            acl: ReadFilter::new(&server.access, &self.client, &pattern),
            may_be_endpoint: group.is_some() && !pattern.is_wild(),
            takes_headers: self.options.headers,
            count: AtomicU64::new(0),
            most: AtomicU64::new(u64::MAX),
            has_ended: self.has_ended.clone(),
        });
        let (group, number) = (group.map(translate::group), sub.number);
        let new = Subscription { group, number, handler: Some(sub.clone()), ..Subscription::to(pattern) };
        server.subscribe(&self.client, &[new], batch)?;
        self.has_subscribed = true;
        self.offer(&sub, server);
        self.subs.insert(sub.sid.clone(), sub);
        if subject == "$SRV.PING" && !std::mem::replace(&mut self.is_service, true) {
            self.subs.values().for_each(|sub| self.offer(sub, server));
        }
        Ok(())
    }

    /// Makes an endpoint a service of the hub. If that is refused, NATS clients still reach it.
    fn offer(&self, sub: &Sub, server: &Server) {
        if self.is_service && sub.may_be_endpoint {
            let name = sub.pattern.as_str();
            let _ = server.serve(
                &self.caller,
                name,
                services::ABOUT,
                &format!("{} {}", SUBJECTS.name(name), sub.sid),
            );
        }
    }

    fn remove_ended(&mut self, server: &Server, batch: &mut Batch) {
        if self.has_ended.swap(false, Ordering::AcqRel) {
            let ended: Vec<_> = self.subs.values().filter(|sub| !sub.wants_more()).cloned().collect();
            ended.iter().for_each(|sub| self.remove_if_ended(sub, server, batch));
        }
    }

    fn remove_if_ended(&mut self, sub: &Sub, server: &Server, batch: &mut Batch) {
        if sub.wants_more() {
            return;
        }
        batch.worked(LOOK * self.subs.len());
        self.subs.remove(&sub.sid);
        server.hub.channels.unsubscribe_number(&self.client, sub.number);
        if self.is_service && server.services.withdraw(&self.client, sub.pattern.as_str()).is_ok() {
            self.subs
                .values()
                .filter(|other| other.pattern == sub.pattern)
                .for_each(|other| self.offer(other, server));
        }
    }
}

/// Whether nats-server would take it for a subject.
fn is_subject(subject: &str) -> bool {
    !subject.split('.').any(str::is_empty) && !subject.rsplit('.').skip(1).any(|token| token == ">")
}

impl Protocol for Connection {
    fn on_data(&mut self, batch: &mut Batch, input: Input<'_>) -> usize {
        let (unread, server, mut used) = (input.unread(), self.nats.server.clone(), 0);
        if self.awaits_tls {
            if !self.client.stream().is_some_and(|stream| stream.is_encrypted()) {
                if !unread.is_empty() {
                    server.hub.close(&self.client, Farewell::Left("no TLS handshake came first"), batch);
                }
                return unread.len();
            }
            self.awaits_tls = false;
            self.nats.tell(&self.client, batch);
        }
        self.caller.refresh();
        self.waits = false;
        self.remove_ended(&server, batch);
        self.ongoing.go_on(&mut self.caller, &server, batch);
        let (mut run, mut result) = (Run::new(input.received()), Ok(()));
        while result.is_ok() && !batch.is_long() && !self.waits && self.ongoing.is_none() {
            let limits = if self.is_in { &server.hub.limits } else { server.limits_of(&self.caller) };
            match read::read(&unread[used..], limits.max_frame) {
                Ok(None) => break,
                Ok(Some((op, length))) => {
                    (self.last_sign, self.pings, self.sends_long_units) =
                        (batch.now.instant, 0, length >= LONG_UNIT);
                    result = self.run(op, &mut run, &server, batch);
                    used += if self.waits { 0 } else { length };
                    self.waits |= self.client.pending_commands() >= MAX_OPEN_QUESTIONS;
                }
                Err(error) => result = Err(error),
            }
        }
        self.flush(&mut run, &server, batch);
        if let Err(refusal) = result {
            server.hub.close(&self.client, Farewell::Sent(refusal), batch);
        }
        used
    }

    fn is_finished(&self) -> bool {
        false
    }

    fn is_blocked(&self) -> bool {
        match self.ongoing.is_none() {
            true => self.waits && self.client.pending_commands() > 0,
            false => self.ongoing.is_blocked(&self.client),
        }
    }

    fn has_work(&self) -> bool {
        let owes_info = self.awaits_tls && self.client.stream().is_some_and(|stream| stream.is_encrypted());
        owes_info || self.waits || !self.ongoing.is_none() || self.has_ended.load(Ordering::Acquire)
    }

    fn sends_long_units(&self) -> bool {
        self.sends_long_units
    }

    fn deadline(&self) -> Option<Instant> {
        let at_first = Duration::from_secs(self.nats.server.hub.limits.idle_timeout_s);
        Some(self.last_sign + if self.is_in { PING_EVERY } else { at_first })
    }

    fn on_deadline(&mut self, batch: &mut Batch) {
        if !self.is_in || self.pings == MAX_PINGS {
            let refusal = Refusal::new(Code::Timeout, "the client was silent for too long");
            return self.nats.server.hub.close(&self.client, Farewell::Sent(refusal), batch);
        }
        (self.last_sign, self.pings) = (batch.now.instant, self.pings + 1);
        self.say(b"PING\r\n", batch);
    }

    fn half_close_timeout(&self) -> Duration {
        Duration::ZERO
    }

    fn on_disconnect(&mut self, _: &'static str, _: &mut Batch) {
        self.nats.remove(&self.client);
    }
}
