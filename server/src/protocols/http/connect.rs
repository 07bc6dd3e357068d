//! A protocol over a WebSocket. In the hub's own, each message is one JSON object, in both directions. Others get the bytes
//! of all messages as one stream. It wraps the protocol of a plain connection, which is passed in.

use super::problem::Problem;
use super::request::Request;
use super::response::{self, Response, ResponseExt};
use crate::net::connection::{Input, Protocol, CLOSED_BY_CLIENT};
use crate::net::websocket::{push_pong, push_text, Close, Decoder, Received};
use crate::operations::{Caller, Server};
use hubbub_hub::quota::Lease;
use hubbub_hub::{memory, Batch, Client, Farewell, Format};
use hubbub_shared::encoding::{Encoding, Out};
use hubbub_shared::refusal::{Code, Refusal};
use hyper::{header, StatusCode};
use std::sync::Arc;
use std::time::Instant;
use tungstenite::handshake::derive_accept_key;

/// How many bytes of commands run together, as on a plain connection.
const TOGETHER: usize = 64 << 10;

macro_rules! frames {
    ($has_ids:literal, $with_ids:expr) => {
        Format {
            name: "websocket",
            message: |message, _, out| {
                push_text(out, |out| in_one_line(out, |out| Encoding::Json.push_message(message, out)))
            },
            push: |what, out| push_text(out, |out| in_one_line(out, |out| Encoding::Json.push(what, out))),
            run: None,
            verbatim: None,
            filter: None,
            takes_messages: true,
            has_ids: $has_ids,
            with_ids: $with_ids,
        }
    };
}

/// How these clients are written to.
pub static JSON: Format = frames!(false, Some(&WITH_IDS));
static WITH_IDS: Format = frames!(true, None);

/// Without the line end: the frame shows where an object ends.
fn in_one_line(out: &mut Vec<u8>, write: impl FnOnce(&mut Vec<u8>)) {
    write(out);
    out.pop_if(|last| *last == b'\n');
}

/// Returns the response to the handshake of a WebSocket (RFC 6455, section 4.2). It selects the first subprotocol that starts
/// with `protocol`.
pub fn upgrade(request: &Request<'_>, protocol: Option<&str>) -> Result<Response, Problem> {
    let is_handshake = request.wants_websocket() && !request.is_head && !request.is_http_10;
    let key = request.header("sec-websocket-key").filter(|_| is_handshake);
    let key = key.ok_or_else(|| Problem::new(40016, "this address is for WebSockets"))?;
    if request.header("sec-websocket-version").is_some_and(|version| version != "13") {
        return Err(Problem::new(42600, "this server speaks version 13 of WebSocket"));
    }

    let response = response::empty(StatusCode::SWITCHING_PROTOCOLS)
        .with(header::UPGRADE, "websocket")
        .with(header::CONNECTION, "Upgrade")
        .with_value(header::SEC_WEBSOCKET_ACCEPT, derive_accept_key(key.as_bytes()));
    let mut offered = request.header("sec-websocket-protocol").unwrap_or_default().split(',').map(str::trim);
    Ok(match protocol.and_then(|name| offered.find(|offered| offered.starts_with(name))) {
        Some(selected) => response.with_value(header::SEC_WEBSOCKET_PROTOCOL, selected),
        None => response,
    })
}

/// One client.
pub struct Connect {
    server: Arc<Server>,
    client: Arc<Client>,
    caller: Caller,
    inner: Box<dyn Protocol>,
    /// Whether that is the protocol of JSON lines.
    is_lines: bool,
    decoder: Decoder,
    /// What was received and has not run.
    waiting: Vec<u8>,
    /// Whether there may be whole commands in that.
    has_commands: bool,
    /// The charge for `waiting` and for the fragments in `decoder`.
    lease: Lease,
    /// Whether the client has sent a close frame, or an invalid one. The commands before it still run.
    is_over: bool,
}

impl Connect {
    /// A connection of the hub's own protocol, after the handshake.
    pub fn of_lines(server: Arc<Server>, client: &Arc<Client>, lines: Box<dyn Protocol>) -> Connect {
        client.begin_stream(&JSON);
        Connect { is_lines: true, ..Connect::of_bytes(server, client, lines) }
    }

    /// The same for another protocol.
    pub fn of_bytes(server: Arc<Server>, client: &Arc<Client>, inner: Box<dyn Protocol>) -> Connect {
        client.set_trailer(|error, out| error.map_or(Close::NORMAL, Close::from).push(out));
        Connect {
            server,
            client: client.clone(),
            caller: Caller::new(client.clone()),
            inner,
            is_lines: false,
            has_commands: false,
            decoder: Decoder::default(),
            waiting: Vec::new(),
            lease: Lease::default(),
            is_over: false,
        }
    }

    /// Runs the commands that wait, as far as that is possible now.
    fn run(&mut self, batch: &mut Batch) {
        let ran = self.inner.on_data(batch, Input::Lent(&self.waiting));
        self.waiting.drain(..ran);
        if let Some(next) = self.inner.successor() {
            self.inner = next;
            return self.run(batch);
        }
        let has_stopped =
            self.is_lines || batch.is_long() || self.inner.is_blocked() || self.inner.has_work();
        self.has_commands = has_stopped && !self.waiting.is_empty();
    }

    /// Charges incomplete input to the client's memory quota. Fails with `too-many` if that is used up.
    fn charge_buffers(&mut self) -> Result<(), Refusal> {
        self.lease = Lease::default();
        let bytes = self.waiting.len() + self.decoder.buffered();
        if !self.has_commands && !memory::may_hold(bytes) {
            return Err(memory::refusal());
        }
        if bytes > 0 {
            self.lease = self.client.lease_memory(bytes)?;
        }
        Ok(())
    }

    fn add(&mut self, message: &[u8], batch: &mut Batch) {
        if !self.is_lines {
            self.has_commands = true;
            return self.waiting.extend_from_slice(message);
        }
        let message = message.trim_ascii_start();
        // Clients answer heartbeats with a blank message. It is not passed on: as a first line, it would select the text encoding.
        if message.is_empty() {
            return;
        }
        if !message.starts_with(b"{") {
            self.run(batch);
            let message = r#"a message is one JSON object, such as {"op":"help","id":1}"#;
            let refusal = Refusal::new(Code::BadJson, message);
            self.server.hub.tell(&self.client, &Out::Error(None, &refusal), 0, batch);
            return;
        }
        let start = self.waiting.len();
        self.waiting.extend_from_slice(message);
        // Between the tokens of JSON, a line end is white space.
        for byte in &mut self.waiting[start..] {
            *byte = if matches!(byte, b'\n' | b'\r') { b' ' } else { *byte };
        }
        self.waiting.push(b'\n');
        self.has_commands = true;
    }
}

impl Protocol for Connect {
    fn on_data(&mut self, batch: &mut Batch, input: Input<'_>) -> usize {
        let (unread, mut used) = (input.unread(), 0);
        loop {
            self.run(batch);
            // Clients that do not read their replies get no more, and their commands wait.
            if self.is_over || self.is_finished() || self.has_commands {
                break;
            }
            self.caller.refresh();
            let (before, limits) = (used, self.server.limits_of(&self.caller));
            // A message of MQTT may hold several packets, so a small `max_packet` does not lower the limit.
            let max = if self.is_lines { limits.max_frame } else { limits.max_frame.max(limits.max_packet) };
            // Messages that follow each other run together: what they publish to one channel is written once.
            while used - before < TOGETHER && !self.is_over {
                let Some((received, length)) = self.decoder.next(&unread[used..], max) else { break };
                match received {
                    Received::Nothing => {}
                    Received::Message(_, message) => self.add(&message, batch),
                    // It is decoded again when the commands before it have run.
                    Received::Ping(_) if self.has_commands => break,
                    Received::Ping(payload) => {
                        batch.write(&self.client, 0, |out| push_pong(&payload, out));
                    }
                    Received::Close(close) => {
                        close.send_last(&self.client);
                        self.is_over = true;
                    }
                }
                used += length;
            }
            if used == before {
                break;
            }
        }
        self.waiting.shrink_to(2 * self.waiting.len());
        if let Err(refusal) = self.charge_buffers() {
            self.server.hub.close(&self.client, Farewell::Sent(refusal), batch);
        }
        used
    }

    fn is_finished(&self) -> bool {
        self.is_over && !self.has_commands || self.inner.is_finished()
    }

    fn deadline(&self) -> Option<Instant> {
        self.inner.deadline()
    }

    fn on_deadline(&mut self, batch: &mut Batch) {
        self.inner.on_deadline(batch);
    }

    fn on_disconnect(&mut self, reason: &'static str, batch: &mut Batch) {
        self.inner.on_disconnect(reason, batch);
        if self.is_over {
            self.server.hub.close(&self.client, Farewell::Left(CLOSED_BY_CLIENT), batch);
        }
    }

    fn is_blocked(&self) -> bool {
        self.inner.is_blocked()
    }

    fn has_work(&self) -> bool {
        self.has_commands || self.inner.has_work()
    }

    fn send_keepalive(&mut self, batch: &mut Batch) {
        self.inner.send_keepalive(batch);
    }
}
