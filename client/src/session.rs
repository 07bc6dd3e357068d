//! The state of a client across connections: pending replies, subscriptions, services and event streams. It does no
//! I/O and reads no clock. The connection's task passes in what the hub sends; the client's handles use it for
//! everything else.

mod retry;

pub(crate) use retry::Repeat;

use crate::addresses::Known;
use crate::error::Error;
use crate::events::{self, Event};
use crate::line::{self, Line};
use crate::login::Login;
use crate::outgoing::checkpoint;
use crate::queue::{Queue, Receiver};
use crate::routes::{Id, Routes};
use futures::channel::oneshot;
use hubbub_shared::cursor::Cursor;
use hubbub_shared::event::{self, Closing, Incoming, Notice, Request};
use hubbub_shared::reply::{HelloReply, SubscribedReply};
use hubbub_shared::{Code, Refusal};
use serde_json::value::RawValue;
use std::collections::{BTreeMap, HashMap};
use std::net::SocketAddr;
use std::sync::Arc;

/// The reply to a command.
pub(crate) type Answer = Result<Box<RawValue>, Error>;

#[derive(Debug)]
pub(crate) struct Session {
    pub(crate) routes: Routes,
    hello: HelloReply,
    /// The address of the current connection.
    addr: String,
    /// The local and the peer address of its socket.
    pub(crate) socket_addrs: Option<(SocketAddr, SocketAddr)>,
    /// The server of the previous connection, and its run.
    before: String,
    before_origin: String,
    /// Whether the client wants its own messages.
    echo: bool,
    /// Other addresses of the cluster.
    pub(crate) known: Known,
    /// Whether the user chose the name, so that it must be restored.
    named: bool,
    /// Whether publishes have keys, and are kept until the hub has them.
    pub(crate) keeps_publishes: bool,
    /// What to log in with on a new connection.
    pub(crate) login: Option<Login>,
    /// The `id` of the last command. `hello` has 0.
    last_id: u64,
    pending: HashMap<u64, Pending>,
    services: BTreeMap<String, Service>,
    listeners: Vec<Arc<Queue<Event>>>,
    /// The first event stream, which contains the events since connecting.
    first: Option<Receiver<Event>>,
    /// How many commands that restore the state are still unanswered.
    restoring: usize,
    ended: bool,
    /// The first refusal of something whose sender did not wait, until the next flush.
    refused: Option<Refusal>,
    /// The client has sent `close`, so the end of this connection is no loss.
    pub(crate) leaving: bool,
}

#[derive(Debug)]
struct Pending {
    to: Option<oneshot::Sender<Answer>>,
    about: About,
    /// Whether it restores the client's state on a new connection.
    restores: bool,
    /// What to send again after a `storage` refusal or a lost connection.
    repeat: Option<Repeat>,
}

/// What the session must do when a reply arrives.
#[derive(Debug, Clone)]
pub(crate) enum About {
    /// Nothing.
    Other,
    /// Confirm a subscription, or end it.
    Subscribe(Id),
    /// Confirm a service, or end it.
    Serve(String),
}

#[derive(Debug)]
struct Service {
    about: String,
    queue: Arc<Queue<Request>>,
}

/// What the connection's task must do after a call.
#[derive(Debug, Default)]
pub(crate) struct Effects {
    /// Lines to send.
    pub(crate) lines: Vec<u8>,
    /// All subscriptions and services are restored.
    pub(crate) restored: bool,
    /// How many lines without acknowledgement the hub has, if it told.
    pub(crate) passed: Option<u64>,
    /// The hub's closing event.
    pub(crate) closing: Option<Closing>,
    /// The hub has refused a command with `storage`, which is to be retried.
    pub(crate) retries: bool,
    /// The `storage` refusal of a publish without acknowledgement.
    pub(crate) unidentified: Option<Refusal>,
    /// Bytes of adopted publishes that have ended.
    pub(crate) released: usize,
}

impl Session {
    /// The session of a new client, from the reply to its first `hello`.
    pub(crate) fn new(hello: HelloReply, named: bool, echo: bool) -> Self {
        let (listener, first) = events::listener();
        Session {
            routes: Routes::new(echo),
            before: hello.server.clone(),
            before_origin: String::new(),
            echo,
            hello,
            addr: String::new(),
            socket_addrs: None,
            known: Known::default(),
            named,
            keeps_publishes: false,
            login: None,
            last_id: 0,
            pending: HashMap::new(),
            services: BTreeMap::new(),
            listeners: vec![listener],
            first: Some(first),
            restoring: 0,
            ended: false,
            refused: None,
            leaving: false,
        }
    }

    /// The hub's last reply to `hello`. The name in it is kept up to date.
    pub(crate) fn hello(&self) -> &HelloReply {
        &self.hello
    }

    /// The address of the current connection, as it was tried.
    pub(crate) fn addr(&self) -> &str {
        &self.addr
    }

    /// The name to ask for on a new connection.
    pub(crate) fn wanted_name(&self) -> Option<&str> {
        self.named.then_some(self.hello.name.as_str())
    }

    /// The client has a new name.
    pub(crate) fn rename(&mut self, name: String) {
        self.hello.name = name;
        self.named = true;
    }

    /// The client has logged in, and does so again on a new connection. The operator token ends with the server, so a login
    /// without an account does not last.
    pub(crate) fn logged_in(&mut self, hello: HelloReply, login: Login) {
        self.login = Some(login).filter(|_| hello.account.is_some());
        self.hello = hello;
    }

    /// The `id` for a new command.
    pub(crate) fn next_id(&mut self) -> u64 {
        self.last_id += 1;
        self.last_id
    }

    /// Registers the receiver of a reply. Call it when the command is sent.
    pub(crate) fn expect(
        &mut self,
        id: u64,
        to: oneshot::Sender<Answer>,
        about: About,
        repeat: Option<Repeat>,
    ) {
        self.pending.insert(id, Pending { to: Some(to), about, restores: false, repeat });
    }

    /// Removes the receiver of a reply. A command that was answered early stays.
    pub(crate) fn forget(&mut self, id: u64) {
        if self.pending.get(&id).is_some_and(|pending| pending.to.is_some()) {
            self.pending.remove(&id);
        }
    }

    /// Adds a service. Returns false if this client already offers it.
    pub(crate) fn serve(&mut self, service: &str, about: &str, queue: Arc<Queue<Request>>) -> bool {
        let free = !self.services.contains_key(service);
        if free {
            self.services.insert(service.to_owned(), Service { about: about.to_owned(), queue });
        }
        free
    }

    /// Removes a service. Returns false if this client did not offer it.
    pub(crate) fn unserve(&mut self, service: &str, refusal: Option<&Refusal>) -> bool {
        self.services.remove(service).map(|service| service.queue.end(refusal)).is_some()
    }

    /// A new event stream. The first has the events since connecting, later ones only new events.
    pub(crate) fn listen(&mut self) -> Receiver<Event> {
        self.first.take().unwrap_or_else(|| {
            let (listener, receiver) = events::listener();
            match self.ended {
                true => listener.end(None),
                false => self.listeners.push(listener),
            }
            receiver
        })
    }

    /// Sends an event to all event streams.
    pub(crate) fn tell(&mut self, event: Event) {
        self.listeners.retain(|listener| !listener.is_abandoned());
        for listener in &self.listeners {
            events::push(listener, event.clone());
        }
    }

    /// The first refusal, since the last call, of something whose sender did not wait.
    pub(crate) fn take_refused(&mut self) -> Option<Refusal> {
        self.refused.take()
    }

    /// Handles an event or a reply from the hub.
    pub(crate) fn handle(&mut self, incoming: Incoming, effects: &mut Effects) {
        match incoming {
            Incoming::Event(event::Event::Message(message)) => {
                // Somebody has to do a job, whoever published it.
                if !self.echo && message.delivery.is_none() && self.is_own_again(&message) {
                    return;
                }
                if let Some(gap) = self.routes.deliver(message) {
                    self.tell(Event::Gap(gap));
                }
                if let Some(id) = self.routes.began() {
                    self.began(id);
                }
            }
            Incoming::Reply { re, result } => self.answered(re.as_deref(), result, effects),
            Incoming::Event(event::Event::Direct(direct)) => self.tell(Event::Direct(direct)),
            Incoming::Event(event::Event::Request(request)) => self.requested(request, &mut effects.lines),
            Incoming::Event(event::Event::Notice(notice)) => {
                self.tell(Event::Notice(notice.clone()));
                if notice.code == "access" {
                    self.revoke(notice, &mut effects.lines);
                }
            }
            Incoming::Event(event::Event::Closing(closing)) => {
                self.tell(Event::Closing(closing.clone()));
                effects.closing = Some(closing);
            }
            // Any byte answers a heartbeat, and the hub ignores blank lines.
            Incoming::Event(event::Event::Ping) => effects.lines.push(b'\n'),
            Incoming::Event(event::Event::Unknown(name)) => {
                log::debug!("ignored an event of another release: {name}");
            }
        }
    }

    /// Ends the subscription or the service that an `access` notice names.
    fn revoke(&mut self, notice: Notice, lines: &mut Vec<u8>) {
        let refusal = Refusal::new(Code::NotAllowed, notice.message);
        if let Some(channel) = &notice.channel {
            let unused = self.routes.close(channel, &refusal);
            if !unused.is_empty() {
                lines.extend(line::unsubscribe(&unused, self.next_id()));
            }
        }
        if let Some(service) = &notice.service {
            self.unserve(service, Some(&refusal));
        }
    }

    /// Whether this client has published a message. The hub does not send it back unless it replays, for a subscription
    /// that is not confirmed yet. Any other message under its name comes from another connection that uses it.
    fn is_own_again(&self, message: &event::Message) -> bool {
        message.from == self.hello.name
            && (message.origin == self.hello.origin
                || message.origin == self.before_origin
                || message.id.is_some_and(|id| id.position().is_some()))
            && self.pending.values().any(|pending| matches!(pending.about, About::Subscribe(_)))
    }

    /// A subscription has got its first message from the past. The reply comes after the last one, and somebody must read
    /// them before: so the caller gets the subscription now.
    fn began(&mut self, id: Id) {
        let is_it = |pending: &&mut Pending| matches!(pending.about, About::Subscribe(other) if other == id);
        let waiting = self.pending.values_mut().find(is_it).and_then(|pending| pending.to.take());
        if let Some(to) = waiting {
            drop(to.send(Ok(RawValue::NULL.to_owned())));
        }
    }

    fn answered(
        &mut self,
        re: Option<&RawValue>,
        result: Result<Box<RawValue>, Refusal>,
        effects: &mut Effects,
    ) {
        let Some(re) = re.filter(|re| re.get() != "null") else {
            match result {
                Err(refusal) if refusal.code == Code::Storage && self.keeps_publishes => {
                    effects.retries = true;
                    effects.unidentified.get_or_insert(refusal);
                }
                Err(refusal) => self.report(refusal),
                Ok(_) => {}
            }
            return;
        };
        let Ok(id) = re.get().parse::<u64>() else {
            effects.passed = checkpoint(re.get()).or(effects.passed);
            return;
        };
        // If nobody waits for it, it arrived after its timeout.
        let Some(mut pending) = self.pending.remove(&id) else { return };
        if let (Some(repeat), Err(refusal)) = (&mut pending.repeat, &result) {
            let retries = refusal.code == Code::Storage && repeat.retry_after(refusal);
            // A draining hub did nothing, and is about to close the connection.
            if retries || refusal.code == Code::Draining && repeat.survives_disconnect {
                effects.retries |= retries;
                self.pending.insert(id, pending);
                return;
            }
        }
        if let Some(bytes @ 1..) = pending.repeat.as_ref().map(Repeat::detached_bytes) {
            effects.released += bytes;
            return result.map_or_else(|refusal| self.report(refusal), drop);
        }
        match (&pending.about, &result) {
            (About::Other, _) => {}
            (About::Subscribe(id), Ok(ok)) => self.routes.confirm(*id, start(ok)),
            (About::Subscribe(id), Err(refusal)) => self.unsubscribe(*id, Some(refusal), &mut effects.lines),
            (About::Serve(_), Ok(_)) => {}
            (About::Serve(service), Err(refusal)) => drop(self.unserve(service, Some(refusal))),
        }
        match pending.to {
            Some(to) => drop(to.send(result.map_err(Error::Refused))),
            None => {
                if let Err(refusal) = result {
                    self.tell(Event::Refused(refusal));
                }
                if pending.restores {
                    self.restoring -= 1;
                    effects.restored |= self.restoring == 0;
                }
            }
        }
    }

    fn requested(&mut self, request: Request, lines: &mut Vec<u8>) {
        let (request, why) = match self.services.get(&request.service) {
            None => (request, "this client no longer offers that service"),
            Some(service) => match service.queue.push(request) {
                Ok(()) => return,
                Err(request) => (request, "this client has too many requests waiting already"),
            },
        };
        lines.extend(line::respond_error(&request.request_id, why, self.next_id()));
    }

    /// Ends a subscription here. Also unsubscribes from those patterns at the hub that no other subscription has.
    pub(crate) fn unsubscribe(&mut self, id: Id, refusal: Option<&Refusal>, lines: &mut Vec<u8>) {
        let gone = self.routes.remove(id, refusal);
        if !gone.is_empty() {
            lines.extend(line::unsubscribe(&gone, self.next_id()));
        }
    }

    /// The connection is lost. Pending commands fail, except those that the next connection repeats.
    pub(crate) fn lost(&mut self, why: &str) {
        let survives = |pending: &Pending| pending.repeat.as_ref().is_some_and(|it| it.survives_disconnect);
        for (_, pending) in self.pending.extract_if(|_, pending| !survives(pending)) {
            if let Some(to) = pending.to {
                drop(to.send(Err(Error::disconnected(why))));
            }
        }
        self.restoring = 0;
        self.routes.lost(!self.leaving);
        if !self.leaving {
            self.tell(Event::Disconnected { why: why.to_owned() });
        }
    }

    /// There is a new connection. Writes the lines that restore the client's state, and returns whether there are
    /// none.
    pub(crate) fn restore(&mut self, hello: HelloReply, addr: &str, lines: &mut Vec<u8>) -> bool {
        if let Some(wanted) = self.wanted_name().filter(|wanted| *wanted != hello.name) {
            let message = format!("{wanted} is taken on this server; the name is {} now", hello.name);
            self.named = false;
            self.tell(Event::Notice(Notice { code: "rename".into(), message, channel: None, service: None }));
        }
        self.known.remember(&hello.servers);
        self.addr = addr.to_owned();
        let before = std::mem::replace(&mut self.hello, hello);
        (self.before, self.before_origin) = (before.server, before.origin);
        let mut id = self.last_id;
        let mut expect = |about| {
            id += 1;
            self.pending.insert(id, Pending { to: None, about, restores: true, repeat: None });
            id
        };
        for (sub, patterns, member, since) in self.routes.all() {
            let line = Line::subscribe(patterns, member, since);
            lines.extend(line.finish(Some(expect(About::Subscribe(sub)))));
        }
        for (name, service) in &self.services {
            lines.extend(Line::serve(name, &service.about).finish(Some(expect(About::Serve(name.clone())))));
        }
        self.restoring = (id - self.last_id) as usize;
        self.last_id = id;
        self.restoring == 0
    }

    /// Everything is restored.
    pub(crate) fn reconnected(&mut self) {
        self.routes.restored();
        let (name, server) = (self.hello.name.clone(), self.hello.server.clone());
        let (addr, before) = (self.addr.clone(), self.before.clone());
        self.tell(Event::Reconnected { name, server, addr, before });
    }

    /// The client is closed for good. All streams end, with the refusal if the hub has refused its login.
    pub(crate) fn end(&mut self, refusal: Option<&Refusal>) {
        self.ended = true;
        self.pending.clear();
        self.routes.end(refusal);
        for (_, service) in std::mem::take(&mut self.services) {
            service.queue.end(refusal);
        }
        for listener in self.listeners.drain(..) {
            listener.end(None);
        }
    }
}

/// Where a subscription starts, from the reply to `subscribe`.
pub(crate) fn start(reply: &RawValue) -> Option<Cursor> {
    let SubscribedReply { id, position, .. } = serde_json::from_str(reply.get()).ok()?;
    Some(Cursor { id: id?, position: position.map(|id| id.place) })
}

#[cfg(test)]
mod tests;
