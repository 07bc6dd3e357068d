//! A JSON client that sends pre-encoded commands, so that generating load costs little CPU time.

use anyhow::{Context, Result, ensure};
use hubbub_tests::{Hub, wait};
use serde_json::{Value, json};
use std::io::{BufRead, BufReader, Write};
use std::net::TcpStream;

/// A connection that is authenticated as the operator.
pub struct Connection {
    stream: BufReader<TcpStream>,
    line: String,
}

impl Connection {
    pub fn open(hub: &Hub) -> Result<Connection> {
        let stream = TcpStream::connect(hub.addr())?;
        stream.set_nodelay(true)?;
        stream.set_read_timeout(Some(wait::DEFAULT_TIMEOUT))?;
        stream.set_write_timeout(Some(wait::DEFAULT_TIMEOUT))?;
        let mut connection = Connection {
            stream: BufReader::new(stream),
            line: String::new(),
        };
        connection.call(json!({ "op": "operator", "token": hub.token() }))?;
        Ok(connection)
    }

    /// Sends lines of JSON. The hub replies to a command without an `id` only if it fails, which
    /// the next read reports.
    pub fn send(&mut self, lines: &[u8]) -> Result<()> {
        self.stream
            .get_mut()
            .write_all(lines)
            .context("cannot write to the hub")
    }

    /// Returns the next reply or event. Fails if it is an error.
    pub fn read_line(&mut self) -> Result<&str> {
        self.line.clear();
        let length = self
            .stream
            .read_line(&mut self.line)
            .context("cannot read from the hub")?;
        ensure!(length > 0, "the hub closed the connection");
        ensure!(
            !self.line.contains(r#""error":{"#),
            "the hub replied {}",
            self.line.trim_end()
        );
        Ok(&self.line)
    }

    /// Sends a command and waits until it has succeeded.
    pub fn call(&mut self, command: Value) -> Result<()> {
        self.call_all([command])
    }

    /// Pipelines commands and waits until all have succeeded. Discards events.
    pub fn call_all(&mut self, commands: impl IntoIterator<Item = Value>) -> Result<()> {
        let mut lines = String::new();
        let mut pending = 0;
        for mut command in commands {
            pending += 1;
            command["id"] = pending.into();
            lines += &format!("{command}\n");
        }
        self.send(lines.as_bytes())?;
        while pending > 0 {
            if self.read_line()?.starts_with(r#"{"re":"#) {
                pending -= 1;
            }
        }
        Ok(())
    }

    /// Makes a round trip, which also reports the errors of earlier commands.
    pub fn ping(&mut self) -> Result<()> {
        self.call(json!({ "op": "ping" }))
    }

    pub fn subscribe(&mut self, pattern: &str) -> Result<()> {
        self.call(json!({ "op": "subscribe", "channels": [pattern] }))
    }

    pub fn add_route(&mut self, source: &str, target: &str) -> Result<()> {
        self.call(json!({ "op": "route", "action": "add", "source": source, "target": target }))
    }

    pub fn add_contact(&mut self, person: &str, target: &str) -> Result<()> {
        self.call(json!({ "op": "contact", "action": "add", "person": person, "target": target }))
    }
}

/// Encodes a command that publishes `text` without asking for a reply.
pub fn publish_line(channel: &str, text: &str) -> String {
    format!(
        "{}\n",
        json!({ "op": "publish", "channel": channel, "data": text })
    )
}
