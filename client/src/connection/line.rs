//! Encodes commands as JSON lines.

use crate::client::consumer::GroupMembership;
use crate::client::since::Since;
use crate::error::Error;
use hubbub_shared::encoding::escape::push_json_string;
use hubbub_shared::names::Pattern;
use serde::Serialize;
use std::collections::HashMap;
use std::io::Write as _;

/// The ending of a command that is resent after a reconnect. `repeat` makes the server check
/// whether another server has already accepted the command.
pub(crate) const REPEAT_SUFFIX: &[u8] = b",\"repeat\":true}\n";
/// The ending of the first publish that is retried after a `storage` error. `resume` makes the hub
/// accept durable publishes again, if `hello` has set `ordered`.
pub(crate) const RESUME_SUFFIX: &[u8] = b",\"resume\":true}\n";
/// The maximum number of bytes added to a line when it is resent: an ID and one of the suffixes.
pub(crate) const MAX_RESEND_OVERHEAD: usize =
    r#","id":18446744073709551615"#.len() + REPEAT_SUFFIX.len();

/// The maximum number of channels with their own idempotency key counter.
const MAX_KEY_COUNTERS: usize = 1_000;

/// A partially encoded command. The JSON object stays open until [`CommandLine::finish`] adds the
/// command ID.
#[derive(Debug)]
pub(crate) struct CommandLine {
    bytes: Vec<u8>,
    has_key: bool,
}

impl CommandLine {
    /// Starts a command without arguments.
    pub(crate) fn new(op: &str) -> Self {
        let mut line = Vec::with_capacity(256);
        line.extend_from_slice(br#"{"op":"#);
        push_json_string(op, &mut line);
        Self {
            bytes: line,
            has_key: false,
        }
    }

    /// Starts a `publish` command. `channel` must already be validated, because this hot path does
    /// not escape it.
    ///
    /// The idempotency key precedes the data, because the hub parses a command faster if its data
    /// comes last.
    pub(crate) fn publish(
        channel: &str,
        key: Option<(&str, u64)>,
        data: impl Serialize,
    ) -> Result<Self, Error> {
        let mut line = Self {
            bytes: Vec::with_capacity(256),
            has_key: false,
        };
        line.bytes
            .extend_from_slice(br#"{"op":"publish","channel":""#);
        line.bytes.extend_from_slice(channel.as_bytes());
        line.bytes.push(b'"');
        if let Some((prefix, number)) = key {
            line = line.idempotency_key(prefix, number);
        }
        line.bytes.extend_from_slice(br#","data":"#);
        line.push_value(data)?;
        Ok(line)
    }

    /// Starts a command whose arguments are the members of `args`, which must serialize to an
    /// object or to `null`.
    pub(crate) fn with_args(op: &str, args: impl Serialize) -> Result<Self, Error> {
        let mut line = Self::new(op);
        let start = line.bytes.len();
        line.push_value(args)?;
        match line.bytes[start..].trim_ascii() {
            b"null" | b"{}" => line.bytes.truncate(start),
            [b'{', .., b'}'] => {
                let len_without_brace = line.bytes[start..].trim_ascii_end().len() - 1;
                line.bytes.truncate(start + len_without_brace);
                line.bytes[start] = b',';
            }
            _ => {
                return Err(Error::BadArgument(format!(
                    "the arguments of {op} must be an object"
                )));
            }
        }
        Ok(line)
    }

    /// Starts a `subscribe` command.
    pub(crate) fn subscribe(
        patterns: &[Pattern],
        membership: Option<&GroupMembership>,
        since: Option<Since>,
    ) -> Self {
        let line = command_with_channels("subscribe", patterns);
        // Group members share the messages between them, so a member never resumes from a cursor.
        // Only a new consumer group can start in the past, through its configuration.
        let Some(GroupMembership { group, config }) = membership else {
            return line.optional_text("since", since);
        };
        let line = line.text("group", group);
        let Some(config) = config else {
            return line;
        };
        line.optional_text("since", config.since)
            .flag("ack", true)
            .number("in_flight", config.max_in_flight as u64)
            .text("wait", &format!("{}ms", config.ack_timeout.as_millis()))
            .number("attempts", u64::from(config.max_attempts))
    }

    /// Starts a `history` command for the page of a channel or pattern that follows `after`.
    pub(crate) fn history_after(pattern: &str, after: Since) -> Self {
        Self::new("history")
            .text("channel", pattern)
            .text("after", &after.to_boundary())
    }

    /// Starts a `serve` command.
    pub(crate) fn serve(service: &str, description: &str) -> Self {
        let line = Self::new("serve").text("service", service);
        match description {
            "" => line,
            description => line.text("description", description),
        }
    }

    /// Starts an error response to a service request.
    pub(crate) fn respond_error(request_id: &str, error: &str) -> Self {
        Self::new("respond")
            .text("request_id", request_id)
            .text("error", error)
    }

    /// Starts a command that hands a service request back to the hub, for another provider.
    pub(crate) fn release_request(request_id: &str) -> Self {
        Self::new("release").text("request_id", request_id)
    }

    /// Starts a command that hands a job back to the hub, without using up an attempt.
    pub(crate) fn release_job(delivery: &str) -> Self {
        Self::new("release").text("delivery", delivery)
    }

    /// Adds a string argument, unless `value` is `None`.
    pub(crate) fn optional_text(self, key: &str, value: Option<impl ToString>) -> Self {
        match value {
            Some(value) => self.text(key, &value.to_string()),
            None => self,
        }
    }

    /// Adds a string argument.
    pub(crate) fn text(mut self, key: &str, value: &str) -> Self {
        self.push_key(key);
        push_json_string(value, &mut self.bytes);
        self
    }

    /// Adds an integer argument.
    pub(crate) fn number(mut self, key: &str, value: u64) -> Self {
        self.push_key(key);
        write!(self.bytes, "{value}").expect("writing to a Vec cannot fail");
        self
    }

    /// Adds a boolean argument.
    pub(super) fn flag(mut self, key: &str, value: bool) -> Self {
        self.push_key(key);
        self.bytes
            .extend_from_slice(if value { b"true" } else { b"false" });
        self
    }

    /// Adds an argument of any serializable type.
    pub(crate) fn value(mut self, key: &str, value: impl Serialize) -> Result<Self, Error> {
        self.push_key(key);
        self.push_value(value)?;
        Ok(self)
    }

    /// Adds an idempotency key, which lets the hub detect a resent command. Its wire name is
    /// `once`.
    pub(crate) fn idempotency_key(mut self, prefix: &str, number: u64) -> Self {
        write!(self.bytes, r#","once":"{prefix}{number}""#).expect("writing to a Vec cannot fail");
        self.has_key = true;
        self
    }

    /// Returns `true` if the command has an idempotency key.
    pub(crate) fn has_key(&self) -> bool {
        self.has_key
    }

    /// Adds the command ID, if any, and terminates the line.
    pub(crate) fn finish(mut self, id: Option<u64>) -> Vec<u8> {
        if let Some(id) = id {
            self = self.number("id", id);
        }
        self.bytes.extend_from_slice(b"}\n");
        self.bytes
    }

    fn push_key(&mut self, key: &str) {
        self.bytes.push(b',');
        push_json_string(key, &mut self.bytes);
        self.bytes.push(b':');
    }

    fn push_value(&mut self, value: impl Serialize) -> Result<(), Error> {
        let start = self.bytes.len();
        serde_json::to_writer(&mut self.bytes, &value)
            .map_err(|error| Error::BadArgument(format!("cannot serialize as JSON: {error}")))?;
        // A `RawValue` is written verbatim and may contain newlines. They can only occur between
        // tokens, so replacing them is safe.
        let mut from = start;
        while let Some(offset) = memchr::memchr(b'\n', &self.bytes[from..]) {
            from += offset;
            self.bytes[from] = b' ';
        }
        Ok(())
    }
}

/// Appends a finished line to `out`, replacing its closing brace and newline with `suffix`.
pub(crate) fn push_with_suffix(line: &[u8], suffix: &[u8], out: &mut Vec<u8>) {
    out.extend_from_slice(line.strip_suffix(b"}\n").unwrap_or(line));
    out.extend_from_slice(suffix);
}

/// Returns a copy of a finished line with a command ID added.
pub(crate) fn with_id(line: &[u8], id: u64) -> Vec<u8> {
    let mut out = Vec::new();
    push_with_suffix(line, format!(",\"id\":{id}}}\n").as_bytes(), &mut out);
    out
}

/// Generates the numeric part of idempotency keys. Numbers are consecutive per channel, because the
/// hub stores consecutive keys as a single range.
#[derive(Debug, Default)]
pub(crate) struct KeyCounters {
    by_channel: HashMap<String, u64>,
    highest: u64,
}

impl KeyCounters {
    /// Returns the next number for `channel`.
    pub(crate) fn next(&mut self, channel: &str) -> u64 {
        let number = if let Some(last) = self.by_channel.get_mut(channel) {
            *last += 1;
            *last
        } else {
            if self.by_channel.len() == MAX_KEY_COUNTERS {
                self.by_channel.clear();
            }
            // This channel may have had a counter that was evicted. Start above the highest number
            // used so far, so that no key is repeated.
            self.by_channel.insert(channel.to_owned(), self.highest + 1);
            self.highest + 1
        };
        self.highest = self.highest.max(number);
        number
    }
}

pub(crate) fn unsubscribe(patterns: &[Pattern], id: u64) -> Vec<u8> {
    command_with_channels("unsubscribe", patterns).finish(Some(id))
}

fn command_with_channels(op: &str, patterns: &[Pattern]) -> CommandLine {
    let mut line = CommandLine::new(op);
    line.push_key("channels");
    for (n, pattern) in patterns.iter().enumerate() {
        line.bytes.push(if n == 0 { b'[' } else { b',' });
        push_json_string(pattern.as_str(), &mut line.bytes);
    }
    line.bytes.push(b']');
    line
}

pub(crate) fn unserve(service: &str, id: u64) -> Vec<u8> {
    CommandLine::new("unserve")
        .text("service", service)
        .finish(Some(id))
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used)]
    use super::*;
    use crate::client::consumer::ConsumerConfig;
    use crate::connection::hello;
    use crate::connection::login::LoginIdentity;
    use crate::options::Options;
    use serde_json::json;
    use serde_json::value::RawValue;

    fn text(line: Vec<u8>) -> String {
        String::from_utf8(line).unwrap()
    }

    #[test]
    fn keys_increase_per_channel_and_never_repeat() {
        let mut keys = KeyCounters::default();
        assert_eq!(
            ["a", "a", "b", "a", "b"].map(|channel| keys.next(channel)),
            [1, 2, 3, 3, 4]
        );
        let used = keys.highest;
        for n in 0..MAX_KEY_COUNTERS {
            keys.next(&format!("c{n}"));
        }
        assert!(keys.by_channel.len() <= MAX_KEY_COUNTERS && keys.next("a") > used);
    }

    #[test]
    fn arguments_must_be_object_or_null() {
        let encode = |args: serde_json::Value| {
            CommandLine::with_args("whois", args).map(|l| text(l.finish(Some(7))))
        };
        assert_eq!(
            encode(json!({"name": "bob"})).unwrap(),
            "{\"op\":\"whois\",\"name\":\"bob\",\"id\":7}\n"
        );
        assert_eq!(encode(json!({})).unwrap(), "{\"op\":\"whois\",\"id\":7}\n");
        assert_eq!(
            encode(json!(null)).unwrap(),
            "{\"op\":\"whois\",\"id\":7}\n"
        );
        for bad in [json!([1]), json!("bob"), json!(7)] {
            assert!(matches!(encode(bad), Err(Error::BadArgument(_))));
        }
        let raw = RawValue::from_string(" {\"a\" : 1\n}".trim().into()).unwrap();
        let line = CommandLine::with_args("ping", raw).unwrap().finish(None);
        assert_eq!(text(line), "{\"op\":\"ping\",\"a\" : 1 }\n");
    }

    #[test]
    fn newlines_never_split_command() {
        let raw = RawValue::from_string("{\n  \"a\\nb\": [\n1]}".into()).unwrap();
        let line = CommandLine::new("publish")
            .text("channel", "a\nb")
            .value("data", raw)
            .unwrap()
            .finish(None);
        assert_eq!(
            text(line),
            "{\"op\":\"publish\",\"channel\":\"a\\nb\",\"data\":{   \"a\\nb\": [ 1]}}\n"
        );
    }

    #[test]
    fn encodes_subscribe_hello_and_serve() {
        let patterns = ["ops", "deploys.>"].map(|p| Pattern::parse(p).unwrap());
        let bob = LoginIdentity {
            name: Some("bob"),
            login: None,
        };
        let workers = |config| GroupMembership {
            group: "workers".into(),
            config,
        };
        assert_eq!(
            text(CommandLine::subscribe(&patterns, Some(&workers(None)), None).finish(Some(3))),
            "{\"op\":\"subscribe\",\"channels\":[\"ops\",\"deploys.>\"],\"group\":\"workers\",\
             \"id\":3}\n"
        );
        assert_eq!(
            text(
                CommandLine::subscribe(
                    &patterns[..1],
                    Some(&workers(Some(ConsumerConfig::default()))),
                    None
                )
                .finish(None)
            ),
            "{\"op\":\"subscribe\",\"channels\":[\"ops\"],\"group\":\"workers\",\"ack\":true,\
             \"in_flight\":1,\"wait\":\"30000ms\",\"attempts\":5}\n"
        );
        assert_eq!(
            text(hello(
                bob,
                &Options::new("")
                    .agent("test")
                    .echo(false)
                    .heartbeat(Some(30))
                    .time_zone(Some("Asia/Tokyo"))
                    .reconnect(false),
                true
            )),
            "{\"op\":\"hello\",\"client\":\"test\",\"name\":\"bob\",\"echo\":false,\
             \"tz\":\"Asia/Tokyo\",\"heartbeat\":30,\"follow\":true,\"ids\":true,\"id\":0}\n"
        );
        assert_eq!(
            text(CommandLine::serve("add", "").finish(Some(1))),
            "{\"op\":\"serve\",\"service\":\"add\",\"id\":1}\n"
        );
    }
}
