//! The state that the requests of one connection share. It authenticates each request, and runs commands for the handlers.

use super::completion::Completion;
use super::credentials::Credentials;
use super::metrics::Metrics;
use super::problem::Problem;
use super::request::Request;
use super::response::{self, Response};
use super::transport::Activity;
use super::{origin, proxy};
use crate::config::Web;
use crate::engine::attachments::Attachments;
use crate::net::connection::{answered, Protocol, PUBLISHER_PAUSE};
use crate::net::listener::Start;
use crate::net::writer::Writer;
use crate::operations::{Caller, Check, Ongoing, Outcome, Server};
use crate::rt;
use hubbub_hub::{Batch, Client, Flow, Now, PendingCommand, Pipe, UNNAMED};
use hubbub_shared::names::ClientName;
use hubbub_shared::refusal::Refusal;
use parking_lot::Mutex;
use std::future::{poll_fn, Future};
use std::net::IpAddr;
use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::Arc;

/// What HTTP connections share.
pub struct Site {
    /// The server.
    pub server: Arc<Server>,
    /// Which web pages may use the hub, and under which name.
    pub web: Web,
    /// The files of messages, if any are kept.
    pub files: Option<Arc<Attachments>>,
    /// The state of `/metrics`.
    pub metrics: Metrics,
    /// Starts the protocol of JSON lines, for WebSockets that speak it.
    pub lines: Start,
    /// Other protocols over WebSockets, by their name, which is their path and their subprotocol. They get the bytes of the
    /// messages, and write frames.
    pub sockets: Vec<(&'static str, Start)>,
    /// Counts requests, for [`Session::count_request`].
    pub requests: AtomicU64,
}

/// The protocol that a connection continues with after a response.
pub enum Successor {
    /// Its output is the body of the response.
    Body(Box<dyn Protocol>),
    /// It gets the socket after a 101 response.
    Upgrade(Box<dyn Protocol>),
}

/// One connection, between and during its requests.
pub struct Session {
    pub site: Arc<Site>,
    pub client: Arc<Client>,
    pub caller: Caller,
    pub pipe: Arc<Pipe>,
    pub activity: Arc<Mutex<Activity>>,
    /// Whether the body of the current request is large enough to fill the queues of subscribers.
    pub is_bulky: bool,
    /// Whether the current request need not wait for the writes to subscribers, because a later pipelined one does.
    pub is_batched: bool,
    /// What is left to do for the current response.
    pub completion: Option<Completion>,
    writer: Arc<Writer>,
    successor: Arc<Mutex<Option<Successor>>>,
    /// The credentials of the last login. A proxy may send the requests of many people over one connection.
    credentials: Option<Credentials>,
    /// The version of the ACLs at that login. The credentials are checked again when it changes.
    acl_version: u64,
    /// Whether the last request came with a name.
    is_named: bool,
    /// Whether a trusted proxy has forwarded a request on this connection.
    is_forwarded: bool,
    /// The value of [`Site::requests`] at the last request.
    last_request: Option<u64>,
}

impl Session {
    /// Creates the session of a client whose output goes to `pipe`.
    pub fn new(
        site: &Arc<Site>,
        writer: &Arc<Writer>,
        client: &Arc<Client>,
        pipe: &Arc<Pipe>,
        activity: &Arc<Mutex<Activity>>,
        successor: &Arc<Mutex<Option<Successor>>>,
    ) -> Session {
        Session {
            site: site.clone(),
            client: client.clone(),
            caller: Caller::new(client.clone()),
            pipe: pipe.clone(),
            activity: activity.clone(),
            is_bulky: false,
            is_batched: false,
            completion: None,
            writer: writer.clone(),
            successor: successor.clone(),
            credentials: None,
            acl_version: 0,
            is_named: false,
            is_forwarded: false,
            last_request: None,
        }
    }

    /// Counts a request, and returns whether another connection has had one since the previous request of this one.
    pub fn count_request(&mut self) -> bool {
        let number = self.site.requests.fetch_add(1, Ordering::Relaxed);
        self.last_request.replace(number).is_some_and(|last| last + 1 < number)
    }

    /// Fails with 503 if the hub has closed the client, whose rights then follow no changes any more.
    pub fn require_open(&self) -> Result<(), Problem> {
        self.client.outbox.is_open().then_some(()).ok_or_else(closed)
    }

    /// Runs `work` in a batch, and waits until the clients that it has queued to are written to.
    ///
    /// Fails like [`Session::require_open`], without running it.
    pub async fn in_batch<T>(
        &mut self,
        work: impl FnOnce(&mut Session, &mut Batch) -> Result<T, Problem>,
    ) -> Result<T, Problem> {
        if self.is_bulky && self.writer.is_crowded() {
            rt::turn_of_long_work().await;
        }
        self.require_open()?;
        self.caller.refresh();

        let (writer, mut batch) = (self.writer.clone(), Batch::new(Now::read()));
        batch.watch_clock();
        let ((result, is_long, has_output), turn) = writer.run(batch, |batch| {
            let result = work(self, batch);
            batch.ran_command();
            (result, batch.is_long(), batch.take_receiver(&self.client))
        });
        if has_output {
            // That is a copy to the pipe, which gains nothing from waiting for the end of the turn.
            writer.flush(&self.client);
        }

        let is_pressed = turn.pressed && (is_long || self.is_bulky);
        if !self.is_batched || is_long || self.is_bulky {
            turn.written(&writer).await;
        }
        if is_pressed {
            rt::sleep(PUBLISHER_PAUSE).await;
        } else if is_long {
            rt::turn_of_long_work().await;
        }
        result
    }

    /// Runs a command to its end, and returns its reply. `id` is as for [`response::REPLIES`].
    pub async fn execute(
        &mut self,
        id: Option<&str>,
        start: impl FnOnce(&Server, &mut Caller, &mut Batch) -> Result<Outcome, Refusal>,
    ) -> Result<Response, Problem> {
        let (client, mut ongoing) = (self.client.clone(), Ongoing::default());
        self.in_batch(|Session { site, caller, .. }, batch| {
            let outcome = start(&site.server, caller, batch)?;
            ongoing.settle(&client, id, outcome, &site.server, batch);
            Ok(())
        })
        .await?;
        while !ongoing.is_none() {
            answered(&client, || !ongoing.is_blocked(&client)).await;
            let resumed = self.in_batch(|Session { site, caller, .. }, batch| {
                ongoing.go_on(caller, &site.server, batch);
                Ok(())
            });
            if resumed.await.is_err() {
                break;
            }
        }
        drop(ongoing);

        let mut received = Vec::new();
        while let Some(Ok(bytes)) = poll_fn(|context| self.pipe.poll_take(context)).await {
            received = if received.is_empty() { bytes } else { [received, bytes].concat() };
            if let Some(response) = response::decode_reply(&mut received) {
                // The next request must not overtake work that this one has left.
                answered(&client, || !client.is_waiting()).await;
                return Ok(response);
            }
        }
        Err(closed())
    }

    /// Waits for work of the server. Meanwhile the connection does not time out, and a drain waits for it.
    pub async fn wait_for<T>(&self, work: impl Future<Output = T>) -> T {
        let pending = PendingCommand::new(&self.client);
        let output = work.await;
        drop(pending);
        // A draining server waits for this counter to change.
        self.site.server.hub.counters.replies.add(1);
        output
    }

    /// Passes the connection to the protocol that `start` creates, once the response has begun.
    pub async fn switch(
        &mut self,
        is_upgrade: bool,
        start: impl FnOnce(&mut Session, &mut Batch) -> Result<Box<dyn Protocol>, Problem>,
    ) -> Result<(), Problem> {
        let protocol =
            self.start_protocol(if is_upgrade { Flow::Paused } else { Flow::Bounded }, start).await?;
        *self.successor.lock() =
            Some(if is_upgrade { Successor::Upgrade(protocol) } else { Successor::Body(protocol) });
        Ok(())
    }

    /// Runs `start`, from which on the pipe has this `flow`.
    pub async fn start_protocol(
        &mut self,
        flow: Flow,
        start: impl FnOnce(&mut Session, &mut Batch) -> Result<Box<dyn Protocol>, Problem>,
    ) -> Result<Box<dyn Protocol>, Problem> {
        self.pipe.set_flow(flow);
        self.in_batch(start).await.inspect_err(|_| self.pipe.set_flow(Flow::Unbounded))
    }

    /// Determines who sends a request, and checks their quota and the page that it comes from.
    pub async fn admit(&mut self, request: &Request<'_>) -> Result<(), Problem> {
        let site = self.site.clone();
        let Site { server, web, .. } = &*site;
        let forwarded = proxy::forwarded_for(&web.trusted_proxies, request, self.client.addr.ip());
        self.is_forwarded |= forwarded.is_some();
        let given = Credentials::of(request);
        let login = if self.is_forwarded || self.is_named || !self.is_logged_in_with(&given) {
            let login = self.in_batch(|this, batch| {
                this.locate(forwarded, server, batch)?;
                this.begin_login(given, server, batch)
            });
            login.await?
        } else {
            // The sender is that of the last request, which needs no batch.
            self.require_open()?;
            self.caller.refresh();
            None
        };
        if let Some((mut check, given)) = login {
            loop {
                answered(&self.client, || !self.client.is_waiting()).await;
                let polled = self.in_batch(|this, batch| Ok(check.poll(server, &this.client, batch)));
                if let Some(result) = polled.await? {
                    break self.finish_login(result, given, server)?;
                }
            }
        }

        if self.is_forwarded {
            server.assign(&self.client, self.caller.login.as_deref(), Now::read().instant)?;
            self.caller.refresh();
        }
        server.require_admitted(Some(&self.client))?;
        let is_authenticated = self.caller.login.as_ref().is_some_and(|login| login.is_somebody());
        if !is_authenticated && !origin::is_public(request) {
            origin::check(web, request, server.access.may_something(None, None))?;
        }
        origin::check_get_publish(request, is_authenticated)
    }

    /// Releases the leases of a request. On a proxy's connection that is all of them, because the next request may be of another
    /// tenant.
    pub fn release(&self) {
        self.site.server.end_public(&self.client);
        if self.is_forwarded && self.successor.lock().is_none() {
            self.site.server.park(&self.client, Now::read().instant);
        }
    }

    /// Sets the client's address to that of the request's sender. Fails if the address is banned.
    fn locate(
        &mut self,
        forwarded: Option<IpAddr>,
        server: &Server,
        batch: &mut Batch,
    ) -> Result<(), Problem> {
        if !self.is_forwarded {
            return Ok(());
        }

        let addr = forwarded.unwrap_or(self.client.addr.ip());
        if addr != self.client.ip() {
            self.client.set_ip(addr);
            // A visitor inherits nothing from the previous one. Even equal credentials must pass the login throttle.
            self.credentials = None;
            server.log_out(&self.client, batch);
            // An address that is over quota may still log in.
            let _ = server.assign(&self.client, None, batch.now.instant);
            server.hub.client_is(&self.client, batch);
            self.caller.refresh();
        }
        server.access.may_connect(addr, batch.now.unix_ms)?;
        Ok(())
    }

    /// Takes a name, if it is free.
    fn be_called(&mut self, name: &str, server: &Server, batch: &mut Batch) {
        if let Some(name) = ClientName::parse(name).ok().filter(|name| *name != self.client.name()) {
            let _ = server.rename(&mut self.caller, name, batch);
        }
    }

    /// Returns whether these are the credentials of the last login, and need not be checked again.
    fn is_logged_in_with(&self, given: &Option<Credentials>) -> bool {
        *given == self.credentials
            && (given.is_none() || self.acl_version == self.site.server.access.stamp(None))
    }

    /// Logs in with the credentials of a request, unless they are those of the last one. Returns the check of a password that
    /// has to be awaited.
    fn begin_login(
        &mut self,
        mut given: Option<Credentials>,
        server: &Server,
        batch: &mut Batch,
    ) -> Result<Option<(Check, Credentials)>, Problem> {
        if !server.access.has_accounts() {
            // There is nothing to prove, but a name is still a name.
            match given.take_if(|given| given.name.is_some()).and_then(|given| given.name) {
                Some(name) => self.be_called(&name, server, batch),
                // The last request may have been somebody else's.
                None if self.is_named => {
                    server.log_out(&self.client, batch);
                    self.caller.refresh();
                }
                None => {}
            }
            self.is_named = !self.client.name().as_str().starts_with(UNNAMED);
        }
        if self.is_logged_in_with(&given) {
            return Ok(None);
        }

        if self.credentials.take().is_some() {
            server.log_out(&self.client, batch);
            self.caller.refresh();
        }
        let Some(given) = given else { return Ok(None) };
        match server.log_in(&self.client, given.name.as_deref(), &given.secret, batch) {
            Ok(Some(check)) => Ok(Some((check, given))),
            result => self.finish_login(result.map(drop), given, server).map(|()| None),
        }
    }

    fn finish_login(
        &mut self,
        result: Result<(), Refusal>,
        given: Credentials,
        server: &Server,
    ) -> Result<(), Problem> {
        self.caller.refresh();
        match result {
            Ok(()) => (self.credentials, self.acl_version) = (Some(given), server.access.stamp(None)),
            // Nobody has anything to prove on a hub without accounts.
            Err(_) if !server.access.has_accounts() => {}
            Err(refusal) => {
                let problem = Problem::from(refusal);
                return Err(Problem { code: if problem.status() == 429 { 42909 } else { 40101 }, ..problem });
            }
        }
        Ok(())
    }
}

fn closed() -> Problem {
    Problem::new(50301, "the hub has closed this connection; send the request again")
}
