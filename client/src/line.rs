//! Builds the lines that a client sends. A command stays open until it is sent, because its `id` is added then. It
//! does no I/O.

use crate::error::Error;
use crate::login::Who;
use crate::since::Since;
use crate::terms::{Member, Terms};
use hubbub_shared::encoding::escape::push_json_string;
use hubbub_shared::names::Pattern;
use serde::Serialize;
use std::collections::HashMap;
use std::io::Write as _;

/// The end of a repeated command.
pub(crate) const REPEAT: &[u8] = b",\"repeat\":true}\n";
/// The end of the first publish of a retry round.
pub(crate) const RESUME: &[u8] = b",\"resume\":true}\n";
/// The most bytes that a line grows by when it is sent again: an id, and one of these ends.
pub(crate) const MAX_GROWTH: usize = r#","id":18446744073709551615"#.len() + REPEAT.len();

/// How many channels have keys of their own. A guess: few clients publish to more.
const MAX_COUNTED: usize = 1_000;

/// A command without its end.
#[derive(Debug)]
pub(crate) struct Line {
    bytes: Vec<u8>,
    has_key: bool,
}

impl Line {
    /// Starts a command without arguments.
    pub(crate) fn new(op: &str) -> Self {
        let mut line = Vec::with_capacity(256);
        line.extend_from_slice(br#"{"op":"#);
        push_json_string(op, &mut line);
        Line { bytes: line, has_key: false }
    }

    /// A publish to a channel whose name was checked. This is the hot path.
    /// The key comes before the data, because a hub reads commands faster whose data comes last.
    pub(crate) fn publish(
        channel: &str,
        key: Option<(&str, u64)>,
        data: impl Serialize,
    ) -> Result<Self, Error> {
        let mut line = Line { bytes: Vec::with_capacity(256), has_key: false };
        line.bytes.extend_from_slice(br#"{"op":"publish","channel":""#);
        line.bytes.extend_from_slice(channel.as_bytes());
        line.bytes.push(b'"');
        if let Some((start, number)) = key {
            line = line.once(start, number);
        }
        line.bytes.extend_from_slice(br#","data":"#);
        line.push_value(data)?;
        Ok(line)
    }

    /// Starts a command with the members of an object as arguments, or with none for `()`.
    pub(crate) fn with_args(op: &str, args: impl Serialize) -> Result<Self, Error> {
        let mut line = Line::new(op);
        let start = line.bytes.len();
        line.push_value(args)?;
        match line.bytes[start..].trim_ascii() {
            b"null" | b"{}" => line.bytes.truncate(start),
            [b'{', .., b'}'] => {
                let inner = line.bytes[start..].trim_ascii_end().len() - 1;
                line.bytes.truncate(start + inner);
                line.bytes[start] = b',';
            }
            _ => return Err(Error::BadArgument(format!("the arguments of {op} must be an object"))),
        }
        Ok(line)
    }

    /// Subscribes to channels.
    pub(crate) fn subscribe(patterns: &[Pattern], member: Option<&Member>, since: Option<Since>) -> Self {
        let line = channels("subscribe", patterns);
        // The members of a group share the messages, so it has no past.
        let Some(Member { group, terms }) = member else {
            return match since {
                Some(since) => line.text("since", &since.to_string()),
                None => line,
            };
        };
        let line = line.text("group", group);
        let Some(Terms { in_flight, wait, attempts }) = terms else { return line };
        let line = line.flag("ack", true).number("in_flight", *in_flight as u64);
        line.text("wait", &format!("{}ms", wait.as_millis())).number("attempts", u64::from(*attempts))
    }

    /// Offers a service.
    pub(crate) fn serve(service: &str, about: &str) -> Self {
        let line = Line::new("serve").text("service", service);
        match about {
            "" => line,
            about => line.text("about", about),
        }
    }

    /// Adds a string.
    pub(crate) fn text(mut self, key: &str, value: &str) -> Self {
        self.push_key(key);
        push_json_string(value, &mut self.bytes);
        self
    }

    /// Adds a number.
    pub(crate) fn number(mut self, key: &str, value: u64) -> Self {
        self.push_key(key);
        write!(self.bytes, "{value}").expect("a vector takes all");
        self
    }

    /// Adds a boolean.
    fn flag(mut self, key: &str, value: bool) -> Self {
        self.push_key(key);
        self.bytes.extend_from_slice(if value { b"true" } else { b"false" });
        self
    }

    /// Adds any value.
    pub(crate) fn value(mut self, key: &str, value: impl Serialize) -> Result<Self, Error> {
        self.push_key(key);
        self.push_value(value)?;
        Ok(self)
    }

    /// Adds the key by which the hub recognises it if it is repeated.
    pub(crate) fn once(mut self, start: &str, number: u64) -> Self {
        write!(self.bytes, r#","once":"{start}{number}""#).expect("a vector takes all");
        self.has_key = true;
        self
    }

    /// Whether it has such a key.
    pub(crate) fn has_key(&self) -> bool {
        self.has_key
    }

    /// Closes the command.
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
            .map_err(|why| Error::BadArgument(format!("cannot be written as JSON: {why}")))?;
        // Raw JSON is written unchanged. A line break in it can only be between tokens.
        let mut from = start;
        while let Some(at) = memchr::memchr(b'\n', &self.bytes[from..]) {
            from += at;
            self.bytes[from] = b' ';
        }
        Ok(())
    }
}

/// Appends a finished line with another end.
pub(crate) fn push_with_end(line: &[u8], end: &[u8], out: &mut Vec<u8>) {
    out.extend_from_slice(line.strip_suffix(b"}\n").unwrap_or(line));
    out.extend_from_slice(end);
}

/// Adds an id to a finished line that has none.
pub(crate) fn with_id(line: &[u8], id: u64) -> Vec<u8> {
    let mut out = Vec::new();
    push_with_end(line, format!(",\"id\":{id}}}\n").as_bytes(), &mut out);
    out
}

/// The numbers of the last keys. They count up for each channel, because a hub remembers such keys as one.
#[derive(Debug, Default)]
pub(crate) struct LastKeys {
    by_channel: HashMap<String, u64>,
    highest: u64,
}

impl LastKeys {
    /// The number of the next key.
    pub(crate) fn next(&mut self, channel: &str) -> u64 {
        let number = if let Some(last) = self.by_channel.get_mut(channel) {
            *last += 1;
            *last
        } else {
            if self.by_channel.len() == MAX_COUNTED {
                self.by_channel.clear();
            }
            // Higher than what was used for this channel before it was forgotten.
            self.by_channel.insert(channel.to_owned(), self.highest + 1);
            self.highest + 1
        };
        self.highest = self.highest.max(number);
        number
    }
}

/// What a client wants to get.
#[derive(Clone, Copy)]
pub(crate) struct Wants {
    /// Its own messages.
    pub(crate) echo: bool,
    /// Direct messages.
    pub(crate) direct: bool,
    /// A sign of life after so many seconds.
    pub(crate) heartbeat: Option<u64>,
    /// The refusal of all durable publishes after a failed one, which it retries.
    pub(crate) ordered: bool,
}

/// The first line of a connection.
pub(crate) fn hello(who: Who<'_>, agent: &str, wants: Wants, follow: bool) -> Vec<u8> {
    let mut line = who.add_to(Line::new("hello").text("client", agent));
    for (name, value) in [("echo", wants.echo), ("direct", wants.direct)] {
        if !value {
            line = line.flag(name, false);
        }
    }
    if let Some(seconds) = wants.heartbeat {
        line = line.number("heartbeat", seconds);
    }
    if wants.ordered {
        line = line.flag("ordered", true);
    }
    line.flag("follow", follow).flag("ids", true).finish(Some(0))
}

pub(crate) fn unsubscribe(patterns: &[Pattern], id: u64) -> Vec<u8> {
    channels("unsubscribe", patterns).finish(Some(id))
}

fn channels(op: &str, patterns: &[Pattern]) -> Line {
    let mut line = Line::new(op);
    line.push_key("channels");
    for (n, pattern) in patterns.iter().enumerate() {
        line.bytes.push(if n == 0 { b'[' } else { b',' });
        push_json_string(pattern.as_str(), &mut line.bytes);
    }
    line.bytes.push(b']');
    line
}

pub(crate) fn unserve(service: &str, id: u64) -> Vec<u8> {
    Line::new("unserve").text("service", service).finish(Some(id))
}

/// The reply that a request has failed.
pub(crate) fn respond_error(request_id: &str, error: &str, id: u64) -> Vec<u8> {
    Line::new("respond").text("request_id", request_id).text("error", error).finish(Some(id))
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used)]
    use super::*;
    use serde_json::json;
    use serde_json::value::RawValue;

    fn text(line: Vec<u8>) -> String {
        String::from_utf8(line).unwrap()
    }

    #[test]
    fn keys_count_up_for_each_channel_and_never_come_again() {
        let mut keys = LastKeys::default();
        assert_eq!(["a", "a", "b", "a", "b"].map(|channel| keys.next(channel)), [1, 2, 3, 3, 4]);
        let used = keys.highest;
        for n in 0..MAX_COUNTED {
            keys.next(&format!("c{n}"));
        }
        assert!(keys.by_channel.len() <= MAX_COUNTED && keys.next("a") > used);
    }

    #[test]
    fn arguments_are_the_members_of_an_object() {
        let with = |args: serde_json::Value| Line::with_args("whois", args).map(|l| text(l.finish(Some(7))));
        assert_eq!(with(json!({"name": "bob"})).unwrap(), "{\"op\":\"whois\",\"name\":\"bob\",\"id\":7}\n");
        assert_eq!(with(json!({})).unwrap(), "{\"op\":\"whois\",\"id\":7}\n");
        assert_eq!(with(json!(null)).unwrap(), "{\"op\":\"whois\",\"id\":7}\n");
        for bad in [json!([1]), json!("bob"), json!(7)] {
            assert!(matches!(with(bad), Err(Error::BadArgument(_))));
        }
        let raw = RawValue::from_string(" {\"a\" : 1\n}".trim().into()).unwrap();
        let line = Line::with_args("ping", raw).unwrap().finish(None);
        assert_eq!(text(line), "{\"op\":\"ping\",\"a\" : 1 }\n");
    }

    #[test]
    fn every_command_is_one_line() {
        let raw = RawValue::from_string("{\n  \"a\\nb\": [\n1]}".into()).unwrap();
        let line = Line::new("publish").text("channel", "a\nb").value("data", raw).unwrap().finish(None);
        assert_eq!(text(line), "{\"op\":\"publish\",\"channel\":\"a\\nb\",\"data\":{   \"a\\nb\": [ 1]}}\n");
    }

    #[test]
    fn the_lines_of_the_session() {
        let patterns = ["ops", "deploys.>"].map(|p| Pattern::parse(p).unwrap());
        let bob = Who { name: Some("bob"), login: None };
        let workers = |terms| Member { group: "workers".into(), terms };
        assert_eq!(
            text(Line::subscribe(&patterns, Some(&workers(None)), None).finish(Some(3))),
            "{\"op\":\"subscribe\",\"channels\":[\"ops\",\"deploys.>\"],\"group\":\"workers\",\"id\":3}\n"
        );
        assert_eq!(
            text(Line::subscribe(&patterns[..1], Some(&workers(Some(Terms::default()))), None).finish(None)),
            "{\"op\":\"subscribe\",\"channels\":[\"ops\"],\"group\":\"workers\",\"ack\":true,\"in_flight\":1,\"wait\":\"30000ms\",\"attempts\":5}\n"
        );
        assert_eq!(
            text(hello(bob, "test", Wants { echo: false, direct: true, heartbeat: Some(30), ordered: false }, true)),
            "{\"op\":\"hello\",\"client\":\"test\",\"name\":\"bob\",\"echo\":false,\"heartbeat\":30,\"follow\":true,\"ids\":true,\"id\":0}\n"
        );
        assert_eq!(
            text(Line::serve("add", "").finish(Some(1))),
            "{\"op\":\"serve\",\"service\":\"add\",\"id\":1}\n"
        );
    }
}
