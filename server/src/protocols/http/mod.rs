//! HTTP/1.1 on the port of all other protocols. [`Http`] answers one request after the other; a request for a stream or a
//! WebSocket makes the connection one.

mod commands;
mod connect;
mod credentials;
mod detect;
mod files;
mod metrics;
mod ntfy;
mod openapi;
mod origin;
mod problem;
mod proxy;
mod request;
mod response;
mod routes;
mod web;

pub use detect::{detect, refuse};
pub use response::RESPONSES;

use crate::config::Web;
use crate::engine::attachments::{Attachments, MAX_FILE};
use crate::net::connection::{Input, Protocol, LONG_UNIT};
use crate::net::listener::Start;
use crate::operations::{Caller, Check, ClientTask, Ongoing, Server};
use credentials::Credentials;
use hubbub_hub::{Batch, Client, Farewell, UNNAMED};
use hubbub_shared::names::ClientName;
use hubbub_shared::notification::Attachment;
use problem::Problem;
use request::{ChunkCursor, Request, MAX_HEAD};
use response::{push_last_problem, push_problem, Response};
use std::sync::Arc;
use std::time::{Duration, Instant};

/// What HTTP connections share.
pub struct Site {
    /// The server.
    pub server: Arc<Server>,
    /// Which web pages may use the hub, and under which name.
    pub web: Web,
    /// The files of messages, if any are kept.
    pub files: Option<Arc<Attachments>>,
    /// Starts the protocol of JSON lines, for WebSockets that speak it.
    pub lines: Start,
    /// Other protocols over WebSockets, by their name, which is their path and their subprotocol. They get the bytes of the
    /// messages, and write frames.
    pub sockets: Vec<(&'static str, Start)>,
}

/// A connection that sends requests.
pub struct Http {
    site: Arc<Site>,
    client: Arc<Client>,
    caller: Caller,
    /// Who has logged in: a proxy may send the requests of many people over one connection.
    credentials: Option<Credentials>,
    /// The rights then: when they change, the credentials are checked again.
    stamp: u64,
    /// A password that is being checked. The request waits.
    check: Option<Check>,
    /// A file that is being written to the database. Its request waits.
    upload: Option<ClientTask<Result<Attachment, Problem>>>,
    ongoing: Ongoing,
    successor: Option<Box<dyn Protocol>>,
    /// When it received something last.
    last_sign: Instant,
    /// Whether the client was told to send the body of the current request.
    is_encouraged: bool,
    /// Whether the current request has a long body.
    is_long: bool,
    chunks: ChunkCursor,
    is_over: bool,
    /// Whether the last request came with a name.
    is_named: bool,
    /// Whether a trusted proxy has forwarded a request on it.
    is_forwarded: bool,
}

/// How a request ended. `Err` is answered, and closes the connection if the body has not arrived.
type Answered = Result<(), Problem>;

impl Http {
    /// A client that has begun to send a request.
    pub fn new(site: &Arc<Site>, client: &Arc<Client>) -> Http {
        client.set_format(&response::RESPONSES);
        Http {
            site: site.clone(),
            client: client.clone(),
            caller: Caller::new(client.clone()),
            credentials: None,
            stamp: 0,
            check: None,
            upload: None,
            ongoing: Ongoing::default(),
            successor: None,
            last_sign: Instant::now(),
            is_encouraged: false,
            is_long: false,
            chunks: ChunkCursor::default(),
            is_over: false,
            is_named: false,
            is_forwarded: false,
        }
    }

    fn respond(&self, response: Response<'_>, batch: &mut Batch) {
        batch.write(&self.client, 0, |out| response.push(false, out));
    }

    /// Answers the first request of these bytes, and returns its length; 0 if it is not complete or must wait.
    fn next(&mut self, bytes: &[u8], batch: &mut Batch) -> Result<usize, Problem> {
        // Some old clients send an empty line after a body.
        let blank = bytes.iter().take_while(|byte| byte.is_ascii_whitespace()).count();
        if blank > 0 {
            return Ok(blank);
        }
        let Some(request) = Request::read(bytes)? else { return Ok(0) };
        self.last_sign = batch.now.instant;
        let site = self.site.clone();
        self.locate(&request, &site, batch)?;
        if !self.identify(&request, &site.server, batch)? {
            return Ok(0);
        }
        if self.is_forwarded {
            site.server.assign(&self.client, self.caller.login.as_deref(), batch.now.instant)?;
            self.caller.refresh();
        }
        site.server.require_admitted(Some(&self.client))?;
        let access = &site.server.access;
        let is_known = self.caller.login.as_ref().is_some_and(|login| login.is_somebody());
        if !is_known && !origin::is_public(&request) {
            origin::check(&site.web, &request, access.may_something(None, None))?;
        }
        origin::check_get_publish(&request, is_known)?;
        let limits = site.server.limits_of(&self.caller);
        let takes_files =
            site.files.is_some() && (request.is_upload() || ntfy::publication::may_be_file(&request));
        // Strangers have other limits.
        let is_trusted = std::ptr::eq(limits, &site.server.hub.limits);
        let max = if takes_files && is_trusted { limits.max_frame.max(MAX_FILE) } else { limits.max_frame };
        let authorized = self.authorize_head(&request);
        let body = match &authorized {
            Ok(()) => request.body(bytes, max, &mut self.chunks)?,
            // A short body is skipped, so that the connection stays usable.
            Err(problem) => {
                request.body(bytes, max.min(MAX_HEAD), &mut self.chunks).map_err(|_| problem.clone())?
            }
        };
        self.is_long = body.is_none() && bytes.len() >= LONG_UNIT;
        let Some((body, length)) = body else {
            let waits =
                request.header("expect").is_some_and(|text| text.eq_ignore_ascii_case("100-continue"));
            if waits && !std::mem::replace(&mut self.is_encouraged, true) {
                authorized?;
                batch.write(&self.client, 0, |out| out.extend_from_slice(b"HTTP/1.1 100 Continue\r\n\r\n"));
            }
            return Ok(0);
        };
        self.is_encouraged = false;
        site.server.hub.count(batch);
        let answered = authorized.and_then(|()| self.answer(&request, body, &site, batch));
        if self.upload.is_some() && answered.is_ok() {
            return Ok(0);
        }
        self.upload = None;
        if let Err(problem) = answered {
            site.server.hub.counters.refusals.add(1);
            batch.write(&self.client, 0, |out| push_problem(&problem, request.method == "HEAD", out));
        }
        batch.ran_command();
        self.is_over |= !request.keeps_alive;
        Ok(length)
    }

    /// Sets the client's address to that of the request's sender. Fails if the address is banned.
    fn locate(&mut self, request: &Request<'_>, site: &Site, batch: &mut Batch) -> Answered {
        let (server, peer) = (&site.server, self.client.addr.ip());
        let forwarded = proxy::forwarded_for(&site.web.trusted_proxies, request, peer);
        self.is_forwarded |= forwarded.is_some();
        if !self.is_forwarded {
            return Ok(());
        }

        let addr = forwarded.unwrap_or(peer);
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

    /// Finds out who sends a request. Returns false while a password is being checked.
    fn identify(
        &mut self,
        request: &Request<'_>,
        server: &Server,
        batch: &mut Batch,
    ) -> Result<bool, Problem> {
        let mut given = Credentials::of(request);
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
        let logged_in = match &mut self.check {
            Some(check) => match check.poll(server, &self.client, batch) {
                None => return Ok(false),
                Some(result) => result,
            },
            None if given == self.credentials
                && (given.is_none() || self.stamp == server.access.stamp(None)) =>
            {
                return Ok(true);
            }
            None => {
                if self.credentials.take().is_some() {
                    server.log_out(&self.client, batch);
                    self.caller.refresh();
                }
                match &given {
                    None => return Ok(true),
                    Some(Credentials { name, secret }) => {
                        match server.log_in(&self.client, name.as_deref(), secret, batch) {
                            Ok(Some(check)) => {
                                self.check = Some(check);
                                return Ok(false);
                            }
                            result => result.map(drop),
                        }
                    }
                }
            }
        };
        self.check = None;
        self.caller.refresh();
        match logged_in {
            Ok(()) => (self.credentials, self.stamp) = (given, server.access.stamp(None)),
            // Nobody has anything to prove on a hub without accounts.
            Err(_) if !server.access.has_accounts() => {}
            Err(refusal) => {
                let problem = Problem::from(refusal);
                return Err(Problem { code: if problem.status() == 429 { 42909 } else { 40101 }, ..problem });
            }
        }
        Ok(true)
    }
}

impl Protocol for Http {
    fn on_data(&mut self, batch: &mut Batch, input: Input<'_>) -> usize {
        let (unread, mut used) = (input.unread(), 0);
        // An incomplete head does not extend the idle timeout.
        if unread.is_empty() {
            self.last_sign = batch.now.instant;
        }
        self.caller.refresh();
        let server = self.site.server.clone();
        self.ongoing.go_on(&mut self.caller, &server, batch);
        while !self.is_over
            && self.successor.is_none()
            && !batch.is_long()
            && !self.is_blocked()
            && self.ongoing.is_none()
        {
            match self.next(&unread[used..], batch) {
                Ok(0) => break,
                Ok(length) => used += length,
                Err(problem) => {
                    // What follows cannot be told from the body of this request.
                    server.hub.counters.refusals.add(1);
                    batch.write(&self.client, 0, |out| push_last_problem(&problem, out));
                    self.is_over = true;
                }
            }
        }
        let is_idle =
            || used == unread.len() && self.successor.is_none() && !self.is_blocked() && !self.has_work();
        if self.is_forwarded && is_idle() {
            server.park(&self.client, batch.now.instant);
        }
        used
    }

    fn successor(&mut self) -> Option<Box<dyn Protocol>> {
        self.successor.take()
    }

    fn is_finished(&self) -> bool {
        self.is_over && !self.is_blocked() && self.ongoing.is_none() && self.client.has_read_all()
    }

    /// Requests are answered one after the other.
    fn is_blocked(&self) -> bool {
        if self.ongoing.is_none() {
            self.client.is_waiting() || self.is_over && !self.client.has_read_all()
        } else {
            self.ongoing.is_blocked(&self.client)
        }
    }

    fn has_work(&self) -> bool {
        !self.ongoing.is_none() || self.check.is_some() || self.upload.is_some()
    }

    /// A file is collected in one buffer.
    fn sends_long_units(&self) -> bool {
        self.is_long
    }

    fn deadline(&self) -> Option<Instant> {
        Some(self.last_sign + Duration::from_secs(self.site.server.hub.limits.idle_timeout_s))
    }

    /// A browser keeps connections that it may not need. They end without a word.
    fn on_deadline(&mut self, _: &mut Batch) {
        self.is_over = true;
    }

    fn on_disconnect(&mut self, reason: &'static str, batch: &mut Batch) {
        let reason = if self.is_over { "closed by client" } else { reason };
        self.site.server.hub.close(&self.client, Farewell::Left(reason), batch);
    }
}
