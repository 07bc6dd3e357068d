//! A blocking client for the native protocol, in any encoding.
//!
//! Tests write commands in the text syntax. Replies and events are rendered as the lines that a
//! text client would receive, along with the original JSON if there is any.

pub mod brokers;
pub mod codec;
pub mod http;
pub mod socket;

use crate::client::codec::{Codec, FrameCodec, JsonCodec, Received, TextCodec, parse_error};
use crate::client::socket::Socket;
use hubbub_shared::names::direct::is_notices_channel;
use hubbub_shared::{Code, Encoding};
use serde_json::Value;
use std::collections::VecDeque;
use std::net::SocketAddr;

/// A native protocol connection.
pub struct Client {
    encoding: Encoding,
    codec: Box<dyn Codec>,
    socket: Socket,
    events: VecDeque<Event>,
}

/// An event pushed by the hub.
#[derive(Debug, Clone, PartialEq)]
pub struct Event {
    /// The event as a text client would receive it.
    pub line: String,
    /// The JSON object; null for a text client.
    pub json: Value,
}

/// The reply to one command.
#[derive(Debug)]
pub struct Reply {
    request: String,
    lines: Vec<String>,
    json: Value,
}

impl Client {
    /// Connects to `addr`. Panics on failure.
    pub fn connect(addr: SocketAddr, encoding: Encoding) -> Client {
        Client::from_socket(Socket::connect(addr), encoding)
    }

    /// Wraps an existing connection.
    pub fn from_socket(socket: Socket, encoding: Encoding) -> Client {
        let codec: Box<dyn Codec> = match encoding {
            Encoding::Text => Box::new(TextCodec::default()),
            Encoding::Json => Box::new(JsonCodec::default()),
            Encoding::Frame => Box::new(FrameCodec::default()),
        };
        Client {
            encoding,
            codec,
            socket,
            events: VecDeque::new(),
        }
    }

    pub fn encoding(&self) -> Encoding {
        self.encoding
    }

    pub fn socket(&mut self) -> &mut Socket {
        &mut self.socket
    }

    /// Sends a command without waiting for the reply.
    pub fn send(&mut self, line: &str) {
        let bytes = self.codec.encode_line(line);
        self.socket.send(bytes);
    }

    /// Sends a command given as a JSON object, without waiting for the reply.
    pub fn send_json(&mut self, command: Value) {
        let bytes = self.codec.encode_object(command);
        self.socket.send(bytes);
    }

    /// Sends a command and waits for the reply. Events that arrive first are buffered.
    pub fn call(&mut self, line: &str) -> Reply {
        self.send(line);
        self.reply(line)
    }

    /// Like [`Client::call`], for a command given as a JSON object.
    pub fn call_json(&mut self, command: Value) -> Reply {
        let request = command.to_string();
        self.send_json(command);
        self.reply(&request)
    }

    /// Publishes in the JSON encoding without an ID, so that nothing waits for the database.
    pub fn publish_without_reply(&mut self, channel: &str, data: &str) {
        let command = serde_json::json!({"op": "publish", "channel": channel, "data": data});
        self.socket.send(format!("{command}\n"));
        self.call("ping").ok();
    }

    /// Waits for the next reply, buffering events. `request` is used only in panic messages.
    pub fn reply(&mut self, request: &str) -> Reply {
        loop {
            match self.receive() {
                Some(Received::Reply(lines, json)) => {
                    return Reply {
                        request: request.to_owned(),
                        lines,
                        json,
                    };
                }
                Some(Received::Event(line, json)) => self.events.push_back(Event { line, json }),
                None => panic!(
                    "connection closed before the reply to {request:?}; buffered events: {:?}",
                    self.events
                ),
            }
        }
    }

    /// Returns the next event. Panics if a reply arrives first or the connection closes.
    pub fn event(&mut self) -> Event {
        self.next_event()
            .expect("expected an event, but the connection closed")
    }

    /// Returns the next event, or `None` at the end of the stream.
    pub fn next_event(&mut self) -> Option<Event> {
        if let Some(event) = self.events.pop_front() {
            return Some(event);
        }
        match self.receive()? {
            Received::Event(line, json) => Some(Event { line, json }),
            Received::Reply(lines, _) => panic!("expected an event, got a reply: {lines:?}"),
        }
    }

    /// Returns the next message, skipping notices.
    ///
    /// The number and position of notices depend on timing if a server has been paused or killed,
    /// or was slow to connect to its peers.
    pub fn message(&mut self) -> Event {
        loop {
            let event = self.event();
            if event.get("event") != "notice" {
                assert!(event.is_message(), "expected a message, got {event:?}");
                return event;
            }
        }
    }

    /// Returns the next event as a text line.
    pub fn line(&mut self) -> String {
        self.event().line
    }

    /// Asserts that no events are pending.
    ///
    /// A ping acts as the barrier: its reply follows all events that were queued before it.
    pub fn assert_no_events(&mut self) {
        self.call("ping").ok();
        assert!(
            self.events.is_empty(),
            "unexpected events: {:?}",
            self.events
        );
    }

    /// Returns all events that the hub queued for this client before the call.
    pub fn drain_events(&mut self) -> Vec<Event> {
        self.call("ping").ok();
        self.events.drain(..).collect()
    }

    /// Asserts that the hub sends a `closing` event with `code` and then closes the connection.
    ///
    /// Skips earlier events, and returns the message of the `closing` event.
    pub fn expect_close(&mut self, code: &str) -> String {
        let prefix = format!("* closing: {code}: ");
        let mut message = None;
        loop {
            match self
                .events
                .pop_front()
                .map(|e| Received::Event(e.line, e.json))
                .or_else(|| self.receive())
            {
                Some(Received::Event(line, _)) if line.starts_with("* closing: ") => {
                    assert!(
                        line.starts_with(&prefix),
                        "expected close code {code}, got {line:?}"
                    );
                    message = Some(line[prefix.len()..].to_owned());
                }
                Some(other) => assert!(
                    message.is_none(),
                    "received {other:?} after the closing event"
                ),
                None => {
                    return message.unwrap_or_else(|| {
                        panic!("connection closed without a closing event; expected {code}")
                    });
                }
            }
        }
    }

    /// Returns the field `key` of the reply to `whoami`, in any encoding.
    pub fn whoami(&mut self, key: &str) -> String {
        let reply = self.call("whoami");
        reply.ok();
        let fields = crate::client::codec::fields(reply.rows());
        fields
            .get(key)
            .unwrap_or_else(|| panic!("whoami has no {key}: {fields:?}"))
            .clone()
    }

    fn receive(&mut self) -> Option<Received> {
        let timeout = self.socket.timeout;
        loop {
            let received = self.codec.receive(&mut self.socket, timeout);
            match received
                .unwrap_or_else(|| panic!("received nothing from the hub within {timeout:?}"))
            {
                Some(Received::Event(line, _))
                    if line.strip_prefix("<$hub> ").is_some_and(is_security_notice) => {}
                Some(Received::Event(_, event))
                    if event["event"] == "message"
                        && event["channel"].as_str().is_some_and(is_notices_channel) => {}
                received => return received,
            }
        }
    }
}

/// Returns `true` if `text` tells a person of a change to their account, or of guessing. A [`Client`]
/// skips these, because nearly every test's set-up causes some, and they arrive at any time.
pub fn is_security_notice(text: &str) -> bool {
    text.starts_with("The hub's keys were replaced")
        || text.contains("If you did not expect that")
        || text.contains("If that was not you")
}

impl Event {
    /// Returns `true` if the event is a message. Always `false` for a text client.
    pub fn is_message(&self) -> bool {
        self.json["event"] == "message"
    }

    /// Returns a member of the JSON object. Panics if it is missing.
    pub fn get(&self, key: &str) -> &Value {
        self.json
            .get(key)
            .unwrap_or_else(|| panic!("no {key} in {}", self.json))
    }
}

impl Reply {
    /// Returns the text after `ok` in the status line. Panics if the command failed.
    #[track_caller]
    pub fn ok(&self) -> &str {
        let status = self.status_line();
        assert!(
            status == "ok" || status.starts_with("ok "),
            "{:?} got the reply {status:?}",
            self.request
        );
        status.strip_prefix("ok").unwrap_or_default().trim_start()
    }

    /// Returns the lines before the status line.
    pub fn rows(&self) -> &[String] {
        &self.lines[..self.lines.len() - 1]
    }

    /// Returns all lines, including the status line.
    pub fn lines(&self) -> &[String] {
        &self.lines
    }

    /// Returns the `ok` object of a JSON or frame reply. Panics if the command failed.
    #[track_caller]
    pub fn json(&self) -> &Value {
        self.ok();
        self.json
            .get("ok")
            .unwrap_or_else(|| panic!("{:?} got the reply {:?}", self.request, self.lines))
    }

    /// Returns the complete object of a JSON or frame reply.
    pub fn raw_json(&self) -> &Value {
        &self.json
    }

    /// Returns the error code. Panics if the command succeeded.
    #[track_caller]
    pub fn code(&self) -> &'static str {
        self.error().0
    }

    /// Returns the error code and message. Panics if the command succeeded.
    #[track_caller]
    pub fn error(&self) -> (&'static str, String) {
        let status = self.status_line();
        let error = parse_error(status)
            .unwrap_or_else(|| panic!("{:?} got the reply {status:?}", self.request));
        assert!(
            Code::ALL.contains(&error.code) && !error.message.is_empty(),
            "{status}"
        );
        (error.code.as_str(), error.message.into_owned())
    }

    fn status_line(&self) -> &str {
        self.lines.last().expect("reply is empty")
    }
}
