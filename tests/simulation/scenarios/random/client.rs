//! An asynchronous client of the JSON protocol. Its methods return `None` if the connection closes.

use super::Run;
use hubbub_simulation::Pipe;
use hubbub_tests::client::codec::{Codec, JsonCodec};
use serde_json::Value;
use std::collections::VecDeque;
use std::io::Write;

pub(super) struct Connection {
    pipe: Pipe,
    codec: JsonCodec,
    input: Vec<u8>,
    events: VecDeque<Value>,
}

impl Connection {
    /// Logs in to a random server as an admin.
    pub(super) async fn open(run: &Run) -> Option<Connection> {
        Connection::log_in(run, &run.token).await
    }

    pub(super) async fn log_in(run: &Run, token: &str) -> Option<Connection> {
        let mut connection = Connection {
            pipe: run.connect()?,
            codec: JsonCodec::default(),
            input: Vec::new(),
            events: VecDeque::new(),
        };
        connection.call(&format!("login {token}")).await?;
        Some(connection)
    }

    /// Runs a command in the text syntax. Returns `None` unless it is known to have succeeded.
    pub(super) async fn call(&mut self, line: &str) -> Option<Value> {
        self.pipe.write_all(&self.codec.encode_line(line)).ok()?;
        self.reply().await
    }

    pub(super) async fn call_json(&mut self, command: Value) -> Option<Value> {
        self.pipe
            .write_all(&self.codec.encode_object(command))
            .ok()?;
        self.reply().await
    }

    /// Sends a command without waiting for its reply.
    pub(super) fn send(&mut self, command: &Value) -> Option<()> {
        self.pipe.write_all(format!("{command}\n").as_bytes()).ok()
    }

    /// Returns the `id` of the next command that is answered, and whether it has succeeded.
    pub(super) async fn outcome(&mut self) -> Option<(u64, bool)> {
        loop {
            let object = self.receive().await?;
            if let Some(id) = object["re"].as_u64() {
                return Some((id, object.get("ok").is_some()));
            }
        }
    }

    /// Returns the next message, skipping other events.
    pub(super) async fn message(&mut self) -> Option<Value> {
        loop {
            let event = match self.events.pop_front() {
                Some(event) => event,
                None => self.receive().await?,
            };
            if event["event"] == "message" {
                return Some(event);
            }
            log::info!("{event}");
        }
    }

    async fn reply(&mut self) -> Option<Value> {
        loop {
            let object = self.receive().await?;
            if object["event"].is_null() {
                if object["ok"].is_null() {
                    log::info!("{object}");
                }
                return object.get("ok").cloned();
            }
            self.events.push_back(object);
        }
    }

    async fn receive(&mut self) -> Option<Value> {
        loop {
            if let Some(end) = self.input.iter().position(|byte| *byte == b'\n') {
                let line = String::from_utf8(self.input.drain(..=end).collect()).unwrap();
                assert!(!line.contains(r#""code":"internal""#), "{line}");
                // A draining server says goodbye in text if it does not know the encoding yet.
                return serde_json::from_str(&line).ok();
            }
            self.pipe.receive(&mut self.input).await?;
        }
    }
}

#[track_caller]
pub(super) fn text(value: &Value) -> String {
    value.as_str().unwrap().to_owned()
}
