//! The legacy "persistent" protocol, in which a client sends many small framed requests over one
//! long-lived connection.
//!
//! It shares the main client port and is detected from the first frame. Its codec is in
//! `hubbub_shared::legacy::persistent`.
//!
//! Existing clients match responses to requests by order, so requests are executed one at a time.
//! While one is pending, further frames remain in the read buffer and the socket.

use super::HALF_CLOSE_TIMEOUT;
use hubbub_app::{DEFAULT_DRAIN_TIMEOUT, NewRequest, Server};
use hubbub_broker::{Client, CloseReason, Format, TurnContext};
use hubbub_net::connection_handler::{
    CLOSED_BY_CLIENT, Detection, Input, LARGE_FRAME_THRESHOLD, Protocol,
};
use hubbub_net::logging::audit;
use hubbub_shared::encoding::{Decoded, Decoder, Outgoing, Payload};
use hubbub_shared::legacy::persistent::{
    CLOSE, Dialect, LegacyMessage, OPEN, PING, SHUTDOWN, classes, push_error, push_response,
    status_code,
};
use hubbub_shared::protocol::error::{Code, ProtocolError};
use hubbub_shared::protocol::limits::DEFAULT_REQUEST_TIMEOUT;
use hubbub_shared::{Encoding, clock};
use serde::Deserialize;
use std::sync::Arc;
use std::time::{Duration, Instant};

/// The format of the plain dialect, whose frames identify their message type by name.
static PLAIN: Format = Format::replies_only("persistent", |outgoing, out| {
    push(Dialect::Plain, outgoing, out)
});
/// The format of the jsonpickle dialect, whose frames identify their message type by Python class.
static PICKLE: Format = Format::replies_only("persistent", |outgoing, out| {
    push(Dialect::Pickle, outgoing, out)
});

/// The length to which an unknown name is truncated in error messages.
const MAX_ECHOED_NAME_CHARS: usize = 64;
/// The work budget charged for formatting an error, in addition to its bytes.
const ERROR_COST: usize = 2 << 10;

/// The [`Protocol`] of a client of the persistent protocol.
struct PersistentConnection {
    server: Arc<Server>,
    client: Arc<Client>,
    dialect: Dialect,
    state: PersistentPhase,
    decoder: Decoder,
    /// When the last data arrived, or the last response was sent.
    last_activity: Instant,
    last_frame_was_large: bool,
    /// Whether unconsumed input follows the pending request.
    has_buffered_input: bool,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum PersistentPhase {
    AwaitingOpen,
    Open,
    /// Waiting for a service's reply.
    AwaitingReply,
    Closed,
}

/// Checks whether a connection starts with a frame of this protocol.
pub fn detect(server: &Arc<Server>, client: &Arc<Client>, bytes: &[u8]) -> Detection {
    let mut decoder = Decoder::default();
    let decoded = decoder.decode(bytes, &server.broker.limits);
    if decoder.encoding() != Some(Encoding::Frame) {
        return Detection::No;
    }
    let dialect = match decoded {
        Decoded::Incomplete => return Detection::Incomplete,
        Decoded::Fatal(_) => return Detection::No,
        Decoded::Complete(frame, _) => Dialect::detect(frame),
    };
    let Some(dialect) = dialect else {
        return Detection::No;
    };
    client.set_format(match dialect {
        Dialect::Plain => &PLAIN,
        Dialect::Pickle => &PICKLE,
    });
    Detection::Yes(Box::new(PersistentConnection {
        server: server.clone(),
        client: client.clone(),
        dialect,
        state: PersistentPhase::AwaitingOpen,
        decoder: Decoder::default(),
        last_activity: clock::now(),
        last_frame_was_large: false,
        has_buffered_input: false,
    }))
}

impl PersistentConnection {
    fn handle_frame(&mut self, frame: &[u8], turn: &mut TurnContext) {
        self.server.broker.flush_counters(turn);
        let parsed = match simdutf8::basic::from_utf8(frame) {
            Ok(text) => LegacyMessage::parse(text, self.dialect),
            Err(_) => Err(ProtocolError::new(
                Code::NotUtf8,
                "message is not valid UTF-8",
            )),
        };
        match parsed {
            Ok(message) => self.handle_message(&message, turn),
            Err(error) if self.state == PersistentPhase::AwaitingOpen => {
                // An unparsable first frame has no name to echo, so report the parse error instead.
                self.reject(&error, turn);
                self.close(CloseReason::Silent("invalid open request"), turn);
            }
            Err(error) => self.reject(&error, turn),
        }
    }

    fn handle_message(&mut self, message: &LegacyMessage<'_>, turn: &mut TurnContext) {
        let request_name = message.request_name();
        let response_type = message.response_type_name();
        let request_name = request_name.as_deref().unwrap_or_default();
        let response_type = response_type.as_deref().unwrap_or_default();
        if self.state == PersistentPhase::AwaitingOpen && request_name != OPEN {
            let description = match (self.dialect, request_name) {
                (Dialect::Plain, _) | (Dialect::Pickle, "") => truncate_name(&message.type_name),
                (Dialect::Pickle, name) => truncate_name(&format!("{name}-req")),
            };
            let description = format!("Invalid open request: {description}");
            return self.refuse_open(&description, "invalid open request", turn);
        }

        match request_name {
            OPEN => self.handle_open(message, response_type, turn),
            PING => self.send_response(response_type, "null", turn),
            CLOSE => {
                self.send_response(response_type, "null", turn);
                self.close(CloseReason::Silent(CLOSED_BY_CLIENT), turn);
            }
            SHUTDOWN => self.handle_shutdown(message, response_type, turn),
            "" => {
                let message = format!("unknown request {}", truncate_name(&message.type_name));
                self.reject(&ProtocolError::new(Code::NoSuchService, message), turn);
            }
            service => {
                let payload = message.payload();
                let request = NewRequest {
                    service,
                    payload: Payload::Json(&payload),
                    timeout: DEFAULT_REQUEST_TIMEOUT,
                    command_id: Some(response_type),
                    fairness_key: None,
                    idempotency_key: None,
                };
                match self.server.request(&self.client, &request, turn) {
                    Ok(()) => self.state = PersistentPhase::AwaitingReply,
                    Err(error) => self.reject(&error, turn),
                }
            }
        }
    }

    fn handle_open(
        &mut self,
        message: &LegacyMessage<'_>,
        response_type: &str,
        turn: &mut TurnContext,
    ) {
        if self.server.broker.is_draining() || self.server.drain_timeout().is_some() {
            let description = "Shutting down, not accepting connections.";
            return self.refuse_open(description, "open request during shutdown", turn);
        }

        self.state = PersistentPhase::Open;
        self.client.set_close_frame(self.close_frame(message));
        let process_id = std::process::id();
        self.send_response(
            response_type,
            &format!(r#"{{"status":"OK","process_id":{process_id}}}"#),
            turn,
        );
    }

    /// Encodes the close response that is sent when the connection ends. In the jsonpickle dialect,
    /// the response's Python class must have the same module prefix as the class of the `open`
    /// request.
    fn close_frame(&self, open: &LegacyMessage<'_>) -> Box<[u8]> {
        let response_type = match self.dialect {
            Dialect::Plain => "close-res".to_owned(),
            Dialect::Pickle => {
                let modules =
                    classes::RequestClass::parse(&open.type_name).map(|class| class.module_prefix);
                classes::response_class(modules.unwrap_or(classes::DEFAULT_MODULE_PREFIX), "Close")
            }
        };
        let mut out = Vec::new();
        push_response(
            self.dialect,
            &response_type,
            Payload::Json("null"),
            &mut out,
        );
        out.into()
    }

    /// Shuts down the server. The request must have the operator token, unless it comes from a
    /// loopback address and the configuration allows that.
    fn handle_shutdown(
        &mut self,
        message: &LegacyMessage<'_>,
        response_type: &str,
        turn: &mut TurnContext,
    ) {
        #[derive(Deserialize)]
        struct ShutdownRequest {
            token: String,
        }
        let request = serde_json::from_str::<ShutdownRequest>(&message.payload()).ok();
        let server = &self.server;
        if let Err(error) = server
            .access
            .authorize_shutdown(&self.client, request.as_ref().map(|s| &*s.token))
        {
            audit::login_failed(&self.client, "token", None, &error);
            return self.reject(&error, turn);
        }

        log::info!(
            by = self.client.name().as_str(), addr:% = self.client.addr;
            "shutdown requested"
        );
        self.send_response(response_type, "null", turn);
        server.request_drain(DEFAULT_DRAIN_TIMEOUT);
    }

    fn send_response(&self, response_type: &str, json: &str, turn: &mut TurnContext) {
        turn.write(&self.client, 0, |out| {
            push_response(self.dialect, response_type, Payload::Json(json), out)
        });
    }

    fn reject(&self, error: &ProtocolError, turn: &mut TurnContext) {
        turn.consume_budget(ERROR_COST);
        self.server
            .broker
            .send_error(&self.client, None, error, turn);
    }

    /// Sends error 400 with a `description` that the protocol defines, and closes the connection.
    fn refuse_open(&mut self, description: &str, reason: &'static str, turn: &mut TurnContext) {
        self.server.broker.counters.errors.add(1);
        turn.consume_budget(ERROR_COST);
        turn.write(&self.client, 0, |out| {
            push_error(
                self.dialect,
                status_code(Code::BadArgument),
                description,
                out,
            )
        });
        self.close(CloseReason::Silent(reason), turn);
    }

    fn timeout(&self) -> Duration {
        Duration::from_secs(self.server.broker.limits.persistent_timeout_s)
    }

    fn has_reply(&self) -> bool {
        !self.client.is_waiting()
    }

    fn close(&mut self, reason: CloseReason, turn: &mut TurnContext) {
        self.state = PersistentPhase::Closed;
        self.server.broker.close(&self.client, reason, turn);
    }
}

impl Protocol for PersistentConnection {
    fn on_data(&mut self, turn: &mut TurnContext, input: Input<'_>) -> usize {
        let unread = input.unread();
        self.last_activity = turn.now.instant;
        let mut used = 0;
        while self.state != PersistentPhase::Closed && !turn.should_yield() {
            if self.state == PersistentPhase::AwaitingReply {
                if !self.has_reply() {
                    break;
                }
                self.state = PersistentPhase::Open;
            }
            // Stop if the hub has closed the client, for example because it is not reading its
            // responses.
            if !self.client.may_run_commands() {
                break;
            }
            match self
                .decoder
                .decode(&unread[used..], &self.server.broker.limits)
            {
                Decoded::Incomplete => break,
                Decoded::Complete(frame, length) => {
                    used += length;
                    self.last_frame_was_large = length >= LARGE_FRAME_THRESHOLD;
                    self.handle_frame(frame, turn);
                }
                Decoded::Fatal(error) => {
                    self.reject(&error, turn);
                    self.close(CloseReason::Silent("frame too large"), turn);
                }
            }
        }
        self.has_buffered_input = used < unread.len();
        used
    }

    fn is_finished(&self) -> bool {
        self.state == PersistentPhase::Closed
    }

    /// Reading continues while a request is pending, so that a disconnect is detected and cancels
    /// the request. It pauses only once more input has arrived.
    fn is_blocked(&self) -> bool {
        self.state == PersistentPhase::AwaitingReply && self.has_buffered_input && !self.has_reply()
    }

    fn has_work(&self) -> bool {
        self.state == PersistentPhase::AwaitingReply && self.has_reply()
    }

    fn needs_quick_ack(&self) -> bool {
        self.state != PersistentPhase::AwaitingReply
    }

    fn half_close_timeout(&self) -> Duration {
        HALF_CLOSE_TIMEOUT
    }

    fn last_frame_was_large(&self) -> bool {
        self.last_frame_was_large
    }

    fn deadline(&self) -> Option<Instant> {
        (self.state != PersistentPhase::AwaitingReply).then(|| self.last_activity + self.timeout())
    }

    fn on_deadline(&mut self, turn: &mut TurnContext) {
        let message = format!("no data received for {} s", self.timeout().as_secs());
        self.close(
            CloseReason::Error(ProtocolError::new(Code::Timeout, message)),
            turn,
        );
    }

    fn on_eof(&mut self, unread: &[u8], turn: &mut TurnContext) {
        if !unread.is_empty() && self.state != PersistentPhase::Closed {
            let message = "the last frame is incomplete and was not executed";
            self.reject(&ProtocolError::new(Code::BadCommand, message), turn);
        }
    }
}

/// Truncates a name for use in an error message.
fn truncate_name(name: &str) -> String {
    match name.char_indices().nth(MAX_ECHOED_NAME_CHARS) {
        Some((end, _)) => format!("{}…", &name[..end]),
        None => name.to_owned(),
    }
}

/// Appends a response or error. Close reasons are not sent, because the close frame was prepared
/// when the client opened the connection.
fn push(dialect: Dialect, outgoing: &Outgoing<'_>, out: &mut Vec<u8>) {
    match outgoing {
        Outgoing::Response(Some(response_type), _, payload) => {
            push_response(dialect, response_type, *payload, out)
        }
        Outgoing::Error(_, error) => {
            push_error(dialect, status_code(error.code), &error.message, out)
        }
        _ => {}
    }
}
