//! Client-side codecs for the three native encodings.
//!
//! Every codec accepts commands in the text syntax and renders replies and events as text lines, so
//! that one test covers all encodings.

use crate::client::socket::Socket;
use hubbub_shared::encoding::{DirectRef, Encoding, MessageRef, Outgoing, Payload, text};
use hubbub_shared::protocol::command::{ArgKind, CommandSpec, Value as Arg};
use hubbub_shared::protocol::error::ProtocolError;
use hubbub_shared::protocol::event::{self, Incoming};
use hubbub_shared::protocol::reply::Reply;
use serde_json::{Map, Value, json};
use std::collections::{BTreeMap, VecDeque};
use std::time::Duration;

/// A reply or event received from the hub.
#[derive(Debug)]
pub enum Received {
    /// A reply's text lines and its JSON object, which is null in the text encoding.
    Reply(Vec<String>, Value),
    /// An event's text line and its JSON object, which is null in the text encoding.
    Event(String, Value),
}

/// The client side of an encoding.
pub trait Codec: Send {
    /// Encodes a command given in the text syntax.
    fn encode_line(&mut self, line: &str) -> Vec<u8>;
    /// Encodes a command given as a JSON object without an `id`.
    fn encode_object(&mut self, command: Value) -> Vec<u8>;
    /// Reads the next reply or event. Returns `None` on timeout and `Some(None)` at the end of the
    /// stream.
    fn receive(&mut self, socket: &mut Socket, timeout: Duration) -> Option<Option<Received>>;
}

/// The text encoding.
#[derive(Default)]
pub struct TextCodec {
    rows: Vec<String>,
}

impl Codec for TextCodec {
    fn encode_line(&mut self, line: &str) -> Vec<u8> {
        format!("{line}\n").into_bytes()
    }

    fn encode_object(&mut self, command: Value) -> Vec<u8> {
        panic!("text cannot express {command}")
    }

    fn receive(&mut self, socket: &mut Socket, timeout: Duration) -> Option<Option<Received>> {
        loop {
            let Some(line) = socket.line_within(timeout)? else {
                return Some(None);
            };
            if line.starts_with("  ") {
                self.rows.push(line);
            } else if line.starts_with("ok") || line.starts_with("error ") {
                let mut lines = std::mem::take(&mut self.rows);
                lines.push(line);
                return Some(Some(Received::Reply(lines, Value::Null)));
            } else if line.starts_with("* welcome to ") && line.contains(", a Hubbub hub (") {
                // Skip the greeting, which follows the first reply.
            } else {
                assert!(
                    self.rows.is_empty(),
                    "{line:?} interrupted the rows of a reply"
                );
                let is_event = line.starts_with(['[', '<', '*']) || line.starts_with("request ");
                assert!(is_event, "not a line of the text encoding: {line:?}");
                return Some(Some(Received::Event(line, Value::Null)));
            }
        }
    }
}

/// The JSON lines encoding.
#[derive(Default)]
pub struct JsonCodec {
    pending: PendingCommands,
}

impl Codec for JsonCodec {
    fn encode_line(&mut self, line: &str) -> Vec<u8> {
        let command = to_object(line);
        self.encode_object(command)
    }

    fn encode_object(&mut self, command: Value) -> Vec<u8> {
        format!("{}\n", self.pending.register(command)).into_bytes()
    }

    fn receive(&mut self, socket: &mut Socket, timeout: Duration) -> Option<Option<Received>> {
        let Some(line) = socket.line_within(timeout)? else {
            return Some(None);
        };
        Some(Some(self.pending.decode(line.as_bytes())))
    }
}

/// The length-prefixed frame encoding.
#[derive(Default)]
pub struct FrameCodec {
    pending: PendingCommands,
}

impl Codec for FrameCodec {
    fn encode_line(&mut self, line: &str) -> Vec<u8> {
        let command = to_object(line);
        self.encode_object(command)
    }

    fn encode_object(&mut self, command: Value) -> Vec<u8> {
        frame(self.pending.register(command).as_bytes())
    }

    fn receive(&mut self, socket: &mut Socket, timeout: Duration) -> Option<Option<Received>> {
        Some(
            socket
                .frame_within(timeout)?
                .map(|body| self.pending.decode(&body)),
        )
    }
}

/// Prefixes `body` with its length.
pub fn frame(body: &[u8]) -> Vec<u8> {
    let length = u32::try_from(body.len()).expect("frame is too long");
    [&length.to_be_bytes(), body].concat()
}

/// The JSON commands that await a reply, with their IDs.
#[derive(Default)]
struct PendingCommands {
    last_id: u64,
    commands: VecDeque<(u64, Value)>,
}

impl PendingCommands {
    /// Assigns the next ID to `command` and serializes it.
    fn register(&mut self, mut command: Value) -> String {
        self.last_id += 1;
        self.commands.push_back((self.last_id, command.clone()));
        command["id"] = json!(self.last_id);
        command.to_string()
    }

    fn decode(&mut self, bytes: &[u8]) -> Received {
        let raw_text = String::from_utf8_lossy(bytes);
        let object: Value =
            serde_json::from_slice(bytes).unwrap_or_else(|e| panic!("{e}: {raw_text}"));
        match Incoming::parse(bytes).unwrap_or_else(|e| panic!("{e}: {raw_text}")) {
            Incoming::Reply { re, result } => {
                assert!(
                    raw_text.starts_with("{\"re\":"),
                    "re is not the first key: {raw_text}"
                );
                // `re` holds the ID of the command that the reply belongs to.
                let re = re.and_then(|raw| raw.get().parse::<u64>().ok());
                // Replies to the `request` command may arrive out of order, so match by ID. An
                // error without an ID belongs to no command.
                let index = self.commands.iter().position(|(id, _)| Some(*id) == re);
                let command = index
                    .and_then(|index| self.commands.remove(index))
                    .map(|(_, c)| c)
                    .unwrap_or_default();
                let lines = match result {
                    Ok(_) => render_ok(&command, &object["ok"]),
                    Err(error) => {
                        let mut out = Vec::new();
                        Encoding::Text.push(&Outgoing::Error(None, &error), &mut out);
                        to_lines(out)
                    }
                };
                Received::Reply(lines, object)
            }
            Incoming::Event(event) => {
                assert!(
                    raw_text.starts_with("{\"event\":"),
                    "event is not the first key: {raw_text}"
                );
                Received::Event(render_event(&event), object)
            }
        }
    }
}

/// Converts a text command to the equivalent JSON object.
pub fn to_object(line: &str) -> Value {
    let (_, word, _) = text::split_command(line);
    let mut object = Map::new();
    object.insert("op".into(), json!(word));
    // If the line does not parse, only `op` is sent, and the hub is expected to reject the command.
    if let Ok(command) = text::parse(line) {
        for (arg, value) in command.spec.args.iter().zip(command.values) {
            let Some(Arg::Text(value)) = value else {
                continue;
            };
            let value = match (arg.kind, arg.name) {
                (ArgKind::Words, _) => {
                    json!(hubbub_shared::encoding::text::split_arguments(value).collect::<Vec<_>>())
                }
                (_, "limit" | "since" | "after" | "deadline_ms" | "in_flight" | "attempts") => {
                    value.parse::<u64>().map_or(json!(value), |n| json!(n))
                }
                (_, "ack" | "dry_run" | "immediately") if value != "validate" => {
                    json!(value == "on")
                }
                _ => json!(value),
            };
            object.insert(arg.name.into(), value);
        }
    }
    Value::Object(object)
}

/// Renders an `ok` object as text lines. Summaries that exist only in the text encoding, such as
/// `created ops`, are omitted.
fn render_ok(command: &Value, ok: &Value) -> Vec<String> {
    if command.is_null() {
        return vec!["ok".into()]; // The test wrote the command directly to the socket.
    }

    let argument = |key: &str| command[key].as_str().unwrap_or_default();
    let channel = argument("channel").trim_start_matches('#');
    let spec = CommandSpec::find(argument("op")).expect("the hub accepted the command");
    let mut reply = Reply::parse(spec.replies, &ok.to_string(), argument)
        .unwrap_or_else(|e| panic!("{e} in {ok}"));

    let mut out = Vec::new();
    match &mut reply {
        Reply::Published(reply) => {
            text::push_published(channel, reply.subscribers, &mut out);
            return to_lines(out);
        }
        Reply::Topic(reply) => reply.channel = channel.to_owned(),
        Reply::Subscribed(reply) if spec.name == "subscribe" => reply.summary = "subscribed to",
        Reply::Subscribed(reply) => reply.summary = "unsubscribed from",
        Reply::Done(done) => assert_eq!(ok, &json!(done), "unexpected reply to {}", spec.name),
        _ => {}
    }
    text::push_ok(&reply, &mut out);
    to_lines(out)
}

fn render_event(event: &event::ServerEvent) -> String {
    let mut out = Vec::new();
    match event {
        event::ServerEvent::Message(m) => {
            let message = MessageRef {
                channel: &m.channel,
                from: &m.from,
                seq: m.seq,
                id: m.id,
                origin: &m.origin,
                at: &m.at,
                payload: Payload::Json(m.data.get()),
                via: m.via.as_deref(),
                headers: None,
                reply: m.reply.as_deref(),
            };
            match &m.delivery {
                Some(delivery) => text::push_job(&message, delivery, m.attempt, &mut out),
                None => text::push_message(&message, &mut out),
            }
        }
        event::ServerEvent::Amended(message) => {
            Encoding::Text.push(&Outgoing::Amended(message), &mut out)
        }
        event::ServerEvent::Direct(d) => Encoding::Text.push(
            &Outgoing::Direct(DirectRef {
                from: &d.from,
                origin: &d.origin,
                at: &d.at,
                payload: Payload::Json(d.data.get()),
                stored: None,
                is_quiet: false,
            }),
            &mut out,
        ),
        event::ServerEvent::Request(r) => text::push_request(
            &r.request_id,
            &r.service,
            &r.from,
            Payload::Json(r.data.get()),
            &mut out,
        ),
        event::ServerEvent::Notice(n) => text::push_notice(&n.message, &mut out),
        event::ServerEvent::Closing(c) => {
            Encoding::Text.push(&Outgoing::Closing(&c.error, 0, &[]), &mut out)
        }
        event::ServerEvent::Ping => text::push_notice("ping", &mut out),
        event::ServerEvent::Unknown(name) => panic!("unknown event: {name}"),
    }
    to_lines(out).remove(0)
}

fn to_lines(bytes: Vec<u8>) -> Vec<String> {
    String::from_utf8(bytes)
        .expect("invalid UTF-8")
        .lines()
        .map(str::to_owned)
        .collect()
}

/// Collects the rows of the form `key: value` into a map.
pub fn fields(rows: &[String]) -> BTreeMap<String, String> {
    rows.iter()
        .filter_map(|row| row.trim_start().split_once(": "))
        .map(|(key, value)| (key.to_owned(), value.to_owned()))
        .collect()
}

/// Parses a line of the form `error code: message`.
pub fn parse_error(line: &str) -> Option<ProtocolError> {
    let (code, message) = line.strip_prefix("error ")?.split_once(": ")?;
    serde_json::from_value(json!({"code": code, "message": message})).ok()
}
