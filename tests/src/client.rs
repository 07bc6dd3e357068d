//! A client in any encoding. Tests send commands as lines of text, and get replies and events as the lines that a
//! text client would see, plus the JSON if there is any.

use crate::socket::Socket;
use crate::wire::{refusal, Frames, Heard, Json, Text, Wire};
use hubbub_shared::{Code, Encoding};
use serde_json::Value;
use std::collections::VecDeque;
use std::net::SocketAddr;
use std::time::Duration;

/// A connection that uses one of the encodings.
pub struct Client {
    encoding: Encoding,
    wire: Box<dyn Wire>,
    socket: Socket,
    events: VecDeque<Event>,
}

/// An event.
#[derive(Debug, Clone, PartialEq)]
pub struct Event {
    /// The line that a text client would get.
    pub line: String,
    /// The JSON object; null for a text client.
    pub json: Value,
}

/// The reply to one command.
#[derive(Debug)]
pub struct Reply {
    asked: String,
    lines: Vec<String>,
    json: Value,
}

impl Client {
    /// Connects.
    pub fn connect(addr: SocketAddr, encoding: Encoding) -> Client {
        Client::over(Socket::connect(addr), encoding)
    }

    /// Uses an existing connection with an encoding.
    pub fn over(socket: Socket, encoding: Encoding) -> Client {
        let wire: Box<dyn Wire> = match encoding {
            Encoding::Text => Box::new(Text::default()),
            Encoding::Json => Box::new(Json::default()),
            Encoding::Frame => Box::new(Frames::default()),
        };
        Client { encoding, wire, socket, events: VecDeque::new() }
    }

    /// Its encoding.
    pub fn encoding(&self) -> Encoding {
        self.encoding
    }

    /// The underlying connection.
    pub fn socket(&mut self) -> &mut Socket {
        &mut self.socket
    }

    /// Sends a command, and does not wait for the reply.
    pub fn say(&mut self, line: &str) {
        let bytes = self.wire.command(line);
        self.socket.send(bytes);
    }

    /// Sends a command that only JSON can express, and does not wait for the reply.
    pub fn say_object(&mut self, command: Value) {
        let bytes = self.wire.object(command);
        self.socket.send(bytes);
    }

    /// Sends a command, and waits for the reply. Earlier events are kept.
    pub fn ask(&mut self, line: &str) -> Reply {
        self.say(line);
        self.reply(line)
    }

    /// Sends a command that only JSON can express, and waits for the reply.
    pub fn ask_object(&mut self, command: Value) -> Reply {
        let asked = command.to_string();
        self.say_object(command);
        self.reply(&asked)
    }

    /// The next reply. Earlier events are kept.
    pub fn reply(&mut self, asked: &str) -> Reply {
        loop {
            match self.hear() {
                Some(Heard::Reply(lines, json)) => return Reply { asked: asked.to_owned(), lines, json },
                Some(Heard::Event(line, json)) => self.events.push_back(Event { line, json }),
                None => panic!("the hub closed instead of replying to {asked:?}; it sent {:?}", self.events),
            }
        }
    }

    /// The next event. It must come before any reply.
    pub fn event(&mut self) -> Event {
        self.next_event().expect("the hub closed the connection; expected an event")
    }

    /// The next event; `None` at the end of the stream.
    pub fn next_event(&mut self) -> Option<Event> {
        if let Some(event) = self.events.pop_front() {
            return Some(event);
        }
        match self.hear()? {
            Heard::Event(line, json) => Some(Event { line, json }),
            Heard::Reply(lines, _) => panic!("expected an event, and got a reply: {lines:?}"),
        }
    }

    /// The next message of a JSON or frame client. Skips notices, whose number and position depend on timing
    /// once a server has been paused, killed, or slow to link.
    pub fn message(&mut self) -> Event {
        loop {
            let event = self.event();
            if event.get("event") != "notice" {
                assert!(event.is_message(), "expected a message, and got {event:?}");
                return event;
            }
        }
    }

    /// The line of the next event.
    pub fn line(&mut self) -> String {
        self.event().line
    }

    /// Checks that no other events were sent. Everything that the hub has queued for this client before the call
    /// arrives before the reply to a ping.
    pub fn nothing_more(&mut self) {
        self.ask("ping").ok();
        assert!(self.events.is_empty(), "the hub sent unexpected events: {:?}", self.events);
    }

    /// All events sent before the call.
    pub fn events_so_far(&mut self) -> Vec<Event> {
        self.ask("ping").ok();
        self.events.drain(..).collect()
    }

    /// Checks that the hub sends a closing event with this code and then closes the connection. Earlier events are
    /// ignored. Returns the message.
    pub fn closed_with(&mut self, code: &str) -> String {
        let start = format!("* closing: {code}: ");
        let mut seen = None;
        loop {
            match self.events.pop_front().map(|e| Heard::Event(e.line, e.json)).or_else(|| self.hear()) {
                Some(Heard::Event(line, _)) if line.starts_with("* closing: ") => {
                    assert!(line.starts_with(&start), "closed with {line:?} and not with {code}");
                    seen = Some(line[start.len()..].to_owned());
                }
                Some(other) => assert!(seen.is_none(), "{other:?} came after the closing event"),
                None => return seen.unwrap_or_else(|| panic!("closed without a closing event {code}")),
            }
        }
    }

    /// A value that the hub knows about this client: a row of `whoami`, in any encoding.
    pub fn whoami(&mut self, key: &str) -> String {
        let reply = self.ask("whoami");
        reply.ok();
        let fields = crate::wire::fields(reply.rows());
        fields.get(key).unwrap_or_else(|| panic!("whoami has no {key}: {fields:?}")).clone()
    }

    /// Sets how long a reply may take.
    pub fn set_patience(&mut self, patience: Duration) {
        self.socket.patience = patience;
    }

    fn hear(&mut self) -> Option<Heard> {
        let patience = self.socket.patience;
        self.wire
            .heard(&mut self.socket, patience)
            .unwrap_or_else(|| panic!("the hub sent nothing within {patience:?}"))
    }
}

impl Event {
    /// Whether it is a message. Always false for a text client.
    pub fn is_message(&self) -> bool {
        self.json["event"] == "message"
    }

    /// A member of the object.
    pub fn get(&self, key: &str) -> &Value {
        self.json.get(key).unwrap_or_else(|| panic!("no {key} in {}", self.json))
    }
}

impl Reply {
    /// The text after `ok` in the last line. Panics if the command was refused.
    #[track_caller]
    pub fn ok(&self) -> &str {
        let last = self.last();
        assert!(last == "ok" || last.starts_with("ok "), "{:?} got the reply {last:?}", self.asked);
        last.strip_prefix("ok").unwrap_or_default().trim_start()
    }

    /// The rows before the last line.
    pub fn rows(&self) -> &[String] {
        &self.lines[..self.lines.len() - 1]
    }

    /// All lines.
    pub fn lines(&self) -> &[String] {
        &self.lines
    }

    /// The `ok` object of a JSON or frame client.
    #[track_caller]
    pub fn json(&self) -> &Value {
        self.ok();
        self.json.get("ok").unwrap_or_else(|| panic!("{:?} got the reply {:?}", self.asked, self.lines))
    }

    /// The whole object of a JSON or frame client.
    pub fn whole(&self) -> &Value {
        &self.json
    }

    /// The code of the refusal. Panics if the command succeeded.
    #[track_caller]
    pub fn code(&self) -> &'static str {
        self.refusal().0
    }

    /// The code and the message of the refusal. Panics if the command succeeded.
    #[track_caller]
    pub fn refusal(&self) -> (&'static str, String) {
        let last = self.last();
        let refusal = refusal(last).unwrap_or_else(|| panic!("{:?} got the reply {last:?}", self.asked));
        assert!(Code::ALL.contains(&refusal.code) && !refusal.message.is_empty(), "{last}");
        (refusal.code.as_str(), refusal.message.into_owned())
    }

    fn last(&self) -> &str {
        self.lines.last().expect("a reply has a last line")
    }
}
