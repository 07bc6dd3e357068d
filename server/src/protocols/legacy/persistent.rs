//! The persistent system: many small requests over one connection, in frames on the client port. The first frame
//! identifies it. `hubbub_shared::persistent` parses and writes its messages; services answer the requests.
//!
//! The old clients match responses to requests by their order, so requests run one at a time. While one is pending,
//! the next frame waits in the read buffer, and later ones in the socket.

use super::HALF_CLOSE_TIMEOUT;
use crate::logging::audit;
use crate::net::connection::{Detected, Input, Protocol, LONG_UNIT};
use crate::operations::{NewRequest, Server, DEFAULT_DRAIN};
use hubbub_hub::{Batch, Client, Farewell, Format, Now};
use hubbub_shared::encoding::{Decoder, Out, Payload, Step};
use hubbub_shared::limits::DEFAULT_REQUEST_TIMEOUT;
use hubbub_shared::persistent::{
    classes, number, push_answer, push_error, Form, Message, CLOSE, OPEN, PING, SHUTDOWN,
};
use hubbub_shared::refusal::{Code, Refusal};
use hubbub_shared::Encoding;
use serde::Deserialize;
use std::sync::Arc;
use std::time::{Duration, Instant};

/// The plain format: frames with a name.
static PLAIN: Format = Format::replies_only("persistent", |what, out| push(Form::Plain, what, out));
/// The format of jsonpickle: frames with a class.
static PICKLE: Format = Format::replies_only("persistent", |what, out| push(Form::Pickle, what, out));

/// How much of an unknown name an error repeats, in characters. A guess.
const MAX_SHOWN: usize = 64;
/// The cost of an error, not counting its bytes: formatting the message.
const REFUSAL: usize = 2 << 10;

/// One connection.
struct Persistent {
    server: Arc<Server>,
    client: Arc<Client>,
    form: Form,
    state: State,
    decoder: Decoder,
    /// When the last data arrived, or the last response was sent.
    last_sign: Instant,
    sends_long_units: bool,
    /// Whether more frames wait behind the pending request.
    has_more: bool,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum State {
    /// No message yet.
    Fresh,
    Open,
    /// Waiting for a service's reply.
    Asked,
    Over,
}

/// Checks whether a connection starts with a frame of this protocol.
pub fn detect(server: &Arc<Server>, client: &Arc<Client>, bytes: &[u8]) -> Detected {
    let mut decoder = Decoder::default();
    let step = decoder.step(bytes, &server.hub.limits);
    if decoder.encoding() != Some(Encoding::Frame) {
        return Detected::No;
    }
    let form = match step {
        Step::More => return Detected::Incomplete,
        Step::Broken(_) => return Detected::No,
        Step::Unit(frame, _) => Form::of_first(frame),
    };
    let Some(form) = form else { return Detected::No };
    client.set_format(match form {
        Form::Plain => &PLAIN,
        Form::Pickle => &PICKLE,
    });
    Detected::Yes(Box::new(Persistent {
        server: server.clone(),
        client: client.clone(),
        form,
        state: State::Fresh,
        decoder: Decoder::default(),
        last_sign: Now::read().instant,
        sends_long_units: false,
        has_more: false,
    }))
}

impl Persistent {
    fn frame(&mut self, frame: &[u8], batch: &mut Batch) {
        self.server.hub.count(batch);
        let read = match simdutf8::basic::from_utf8(frame) {
            Ok(text) => Message::read(text, self.form),
            Err(_) => Err(Refusal::new(Code::NotUtf8, "messages are UTF-8, and this one is not")),
        };
        match read {
            Ok(message) => self.message(&message, batch),
            Err(refusal) if self.state == State::Fresh => {
                // There is no name to respond to. Say what is wrong with the frame instead.
                self.refuse(&refusal, batch);
                self.end(Farewell::Left("invalid open request"), batch);
            }
            Err(refusal) => self.refuse(&refusal, batch),
        }
    }

    fn message(&mut self, message: &Message<'_>, batch: &mut Batch) {
        let (asks, answer) = (message.asks(), message.answer());
        let (asks, answer) = (asks.as_deref().unwrap_or_default(), answer.as_deref().unwrap_or_default());
        if self.state == State::Fresh && asks != OPEN {
            let words = match (self.form, asks) {
                (Form::Plain, _) | (Form::Pickle, "") => cut(&message.title),
                (Form::Pickle, name) => cut(&format!("{name}-req")),
            };
            let words = format!("Invalid open request: {words}");
            self.error(number(Code::BadArgument), &words, batch);
            return self.end(Farewell::Left("invalid open request"), batch);
        }
        match asks {
            OPEN => self.open(message, answer, batch),
            PING => self.answer(answer, "null", batch),
            CLOSE => {
                self.answer(answer, "null", batch);
                self.end(Farewell::Left("closed by client"), batch);
            }
            SHUTDOWN => self.shutdown(message, answer, batch),
            "" => {
                let message = format!("there is no request {}", cut(&message.title));
                self.refuse(&Refusal::new(Code::NoSuchService, message), batch);
            }
            service => {
                let payload = message.payload();
                let request = NewRequest {
                    service,
                    payload: Payload::Json(&payload),
                    within: DEFAULT_REQUEST_TIMEOUT,
                    re: Some(answer),
                    turn: None,
                    once: None,
                };
                match self.server.request(&self.client, &request, batch) {
                    Ok(()) => self.state = State::Asked,
                    Err(refusal) => self.refuse(&refusal, batch),
                }
            }
        }
    }

    fn open(&mut self, message: &Message<'_>, answer: &str, batch: &mut Batch) {
        if self.server.hub.is_draining() || self.server.drain_asked().is_some() {
            let words = "Shutting down, not accepting connections.";
            self.error(number(Code::BadArgument), words, batch);
            return self.end(Farewell::Left("opened while the server stops"), batch);
        }
        self.state = State::Open;
        self.client.set_last_words(self.last_words(message));
        let process = std::process::id();
        self.answer(answer, &format!(r#"{{"status":"OK","process_id":{process}}}"#), batch);
    }

    /// The close message for the end of the connection. Its class must be in the modules that this client uses.
    fn last_words(&self, open: &Message<'_>) -> Box<[u8]> {
        let title = match self.form {
            Form::Plain => "close-res".to_owned(),
            Form::Pickle => {
                let modules = classes::RequestClass::parse(&open.title).map(|class| class.modules);
                classes::answer_class(modules.unwrap_or(classes::MODULES), "Close")
            }
        };
        let mut out = Vec::new();
        push_answer(self.form, &title, Payload::Json("null"), &mut out);
        out.into()
    }

    /// Stops the server, for callers with the operator token, or for all on loopback if an option allows it.
    fn shutdown(&mut self, message: &Message<'_>, answer: &str, batch: &mut Batch) {
        #[derive(Deserialize)]
        struct Shown {
            token: String,
        }
        let shown = serde_json::from_str::<Shown>(&message.payload()).ok();
        let server = &self.server;
        if let Err(refusal) = server.access.may_shut_down(&self.client, shown.as_ref().map(|s| &*s.token)) {
            audit::login_failed(&self.client, "token", None, &refusal);
            return self.refuse(&refusal, batch);
        }
        log::info!(by = self.client.name().as_str(), addr:% = self.client.addr; "shutdown asked for");
        self.answer(answer, "null", batch);
        server.ask_drain(DEFAULT_DRAIN);
    }

    fn answer(&self, title: &str, json: &str, batch: &mut Batch) {
        let form = self.form;
        batch.write(&self.client, 0, |out| push_answer(form, title, Payload::Json(json), out));
    }

    fn refuse(&self, refusal: &Refusal, batch: &mut Batch) {
        batch.worked(REFUSAL);
        self.server.hub.refuse(&self.client, None, refusal, batch);
    }

    /// An error with a number and text of this protocol.
    fn error(&self, number: u16, words: &str, batch: &mut Batch) {
        self.server.hub.counters.refusals.add(1);
        batch.worked(REFUSAL);
        let form = self.form;
        batch.write(&self.client, 0, |out| push_error(form, number, words, out));
    }

    fn timeout(&self) -> Duration {
        Duration::from_secs(self.server.hub.limits.persistent_timeout_s)
    }

    fn is_answered(&self) -> bool {
        !self.client.is_waiting()
    }

    fn end(&mut self, farewell: Farewell, batch: &mut Batch) {
        if self.state != State::Over {
            self.state = State::Over;
            self.server.hub.close(&self.client, farewell, batch);
        }
    }
}

impl Protocol for Persistent {
    fn on_data(&mut self, batch: &mut Batch, input: Input<'_>) -> usize {
        let (unread, server) = (input.unread(), self.server.clone());
        self.last_sign = batch.now.instant;
        let mut used = 0;
        while self.state != State::Over && !batch.is_long() {
            if self.state == State::Asked {
                if !self.is_answered() {
                    break;
                }
                self.state = State::Open;
            }
            // Clients that do not read their responses get no more.
            if !self.client.outbox.is_open() {
                break;
            }
            match self.decoder.step(&unread[used..], &server.hub.limits) {
                Step::More => break,
                Step::Unit(frame, length) => {
                    used += length;
                    self.sends_long_units = length >= LONG_UNIT;
                    self.frame(frame, batch);
                }
                Step::Broken(refusal) => {
                    self.refuse(&refusal, batch);
                    self.end(Farewell::Left("a frame was too long"), batch);
                }
            }
        }
        self.has_more = used < unread.len();
        used
    }

    fn is_finished(&self) -> bool {
        self.state == State::Over
    }

    /// While a request is pending, reading continues until more frames have arrived. So a disconnect is noticed,
    /// and cancels the request.
    fn is_blocked(&self) -> bool {
        self.state == State::Asked && self.has_more && !self.is_answered()
    }

    fn has_work(&self) -> bool {
        self.state == State::Asked && self.is_answered()
    }

    fn wants_quick_ack(&self) -> bool {
        self.state != State::Asked
    }

    fn half_close_timeout(&self) -> Duration {
        HALF_CLOSE_TIMEOUT
    }

    fn sends_long_units(&self) -> bool {
        self.sends_long_units
    }

    fn deadline(&self) -> Option<Instant> {
        (self.state != State::Asked).then(|| self.last_sign + self.timeout())
    }

    fn on_deadline(&mut self, batch: &mut Batch) {
        let message = format!("nothing was said for {} s", self.timeout().as_secs());
        self.end(Farewell::Sent(Refusal::new(Code::Timeout, message)), batch);
    }

    fn on_eof(&mut self, unread: &[u8], batch: &mut Batch) {
        if !unread.is_empty() && self.state != State::Over {
            let message = "the last frame is incomplete, so it was not run";
            self.refuse(&Refusal::new(Code::BadCommand, message), batch);
        }
    }
}

/// A name as errors repeat it.
fn cut(title: &str) -> String {
    match title.char_indices().nth(MAX_SHOWN) {
        Some((at, _)) => format!("{}…", &title[..at]),
        None => title.to_owned(),
    }
}

/// Appends what the hub sends to a client, if the protocol has a message for it. The reason for closing is not
/// among them: the client's last message was prepared when it opened the connection.
fn push(form: Form, what: &Out<'_>, out: &mut Vec<u8>) {
    match what {
        Out::Answered(Some(title), _, payload) => push_answer(form, title, *payload, out),
        Out::Error(_, refusal) => push_error(form, number(refusal.code), &refusal.message, out),
        _ => {}
    }
}
