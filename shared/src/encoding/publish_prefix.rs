//! A parsing fast path for repeated publishes.
//!
//! Consecutive publishes on a connection usually differ only in their payload and channel name.
//! [`PublishPrefix`] caches the bytes before the payload. A later command with the same prefix then
//! needs no full parse.

use super::scan::Scanner;
use super::utf8::offset;
use super::{Encoding, Payload};
use crate::names::has_prefix;
use crate::protocol::command::{Command, Op, Value};
use std::ops::Range;

/// The maximum length of a cached prefix, in bytes.
const MAX_PREFIX_LEN: usize = 300;

/// The cached bytes of a publish command, up to its payload.
#[derive(Debug, Default)]
pub struct PublishPrefix {
    bytes: Vec<u8>,
    /// The range in `bytes` of the *name*, the part that may vary between publishes. It is either
    /// the channel name or the idempotency key. The offsets are `u16` to save memory, because every
    /// connection has a prefix.
    name: (u16, u16),
}

impl PublishPrefix {
    /// Caches the prefix of `command` if it is a publish that has no options and ends with its
    /// payload. Otherwise clears the cache.
    pub fn update(&mut self, raw_command: &[u8], command: &Command<'_>) {
        self.bytes.clear();
        // The arguments are, in order: `channel`, `data`, `headers`, `reply`, `once` (the
        // idempotency key), `repeat` (marks a retry) and `resume`.
        let [Some(channel), Some(data), None, None, None, _, None, ..] = command.values else {
            return;
        };
        if command.spec.op != Op::Publish || command.id.is_some() {
            return;
        }
        // In JSON, the name is quoted and the payload is followed by a closing brace.
        let (quote_len, name) = match channel {
            Value::Text(text) => (0, text),
            Value::Json(raw) => (1, raw),
        };
        let (Value::Text(payload) | Value::Json(payload)) = data;
        self.store(raw_command, quote_len, name, payload);
    }

    /// Like [`Self::update`], but for a publish with an idempotency key. The key is the variable
    /// part instead of the channel name, so [`Self::match_any_name`] returns the key of a later
    /// publish.
    pub fn update_with_key(&mut self, raw_command: &[u8], command: &Command<'_>) {
        self.bytes.clear();
        let [
            Some(_),
            Some(Value::Json(data)),
            None,
            None,
            Some(Value::Json(key)),
            None,
            None,
            ..,
        ] = command.values
        else {
            return;
        };
        if command.spec.op == Op::Publish && command.id.is_none() {
            self.store(raw_command, 1, key, data);
        }
    }

    /// Caches the bytes of `raw_command` before `payload`. `quote_len` is 1 for JSON and 0 for
    /// text. It is the length of each quote around `name`, and also of the closing brace after
    /// `payload`.
    fn store(&mut self, raw_command: &[u8], quote_len: usize, name: &str, payload: &str) {
        let name = range_in(raw_command, name);
        let payload = range_in(raw_command, payload);
        // `match_any_name` assumes that every name is followed by the same delimiter as the cached
        // one. If that were a tab, it would read past the end of a name that is followed by a
        // space.
        let has_usable_delimiter = raw_command.get(name.end) != Some(&b'\t');
        if has_usable_delimiter
            && payload.start <= MAX_PREFIX_LEN
            && name.end <= payload.start
            && payload.end + quote_len == raw_command.len()
        {
            self.bytes.extend_from_slice(&raw_command[..payload.start]);
            // Both offsets are at most `MAX_PREFIX_LEN`.
            self.name = (
                (name.start + quote_len) as u16,
                (name.end - quote_len) as u16,
            );
        }
    }

    /// Clears the cached prefix.
    pub fn clear(&mut self) {
        self.bytes.clear();
    }

    /// Replaces the channel name in the cached prefix.
    pub fn set_name(&mut self, name: &str) {
        let start = usize::from(self.name.0);
        let end = usize::from(self.name.1);
        match u16::try_from(start + name.len()) {
            Ok(new_end) => {
                self.bytes.splice(start..end, name.bytes());
                self.name.1 = new_end;
            }
            Err(_) => self.clear(),
        }
    }

    /// Returns the payload if `raw_command` starts with the cached prefix. On `None`, the caller
    /// must parse the whole command.
    #[inline]
    pub fn match_exact<'a>(&self, encoding: Encoding, raw_command: &'a str) -> Option<Payload<'a>> {
        if self.bytes.is_empty() {
            return None;
        }
        parse_payload(encoding, strip_prefix(raw_command, &self.bytes)?)
    }

    /// Matches a command whose prefix differs only in the name. Returns the payload and the result
    /// of `lookup` for that name.
    ///
    /// The name is neither unescaped nor validated, so `lookup` must accept only exact, valid
    /// names.
    #[inline]
    pub fn match_any_name<'a, T>(
        &self,
        encoding: Encoding,
        raw_command: &'a str,
        lookup: impl FnOnce(&'a str) -> Option<T>,
    ) -> Option<(Payload<'a>, T)> {
        if self.bytes.is_empty() {
            return None;
        }
        let start = usize::from(self.name.0);
        let end = usize::from(self.name.1);
        let before = &self.bytes[..start];
        let after = &self.bytes[end..];
        let rest = strip_prefix(raw_command, before)?;
        let end = memchr::memchr(*after.first()?, rest.as_bytes())?;
        let (name, rest) = rest.split_at_checked(end)?;
        let rest = strip_prefix(rest, after)?;
        let found = lookup(name)?;
        Some((parse_payload(encoding, rest)?, found))
    }
}

/// Returns the range of `text`, which must be a slice of `raw_command`.
fn range_in(raw_command: &[u8], text: &str) -> Range<usize> {
    let start = offset(raw_command, text.as_bytes());
    start..start.saturating_add(text.len())
}

#[inline]
fn strip_prefix<'a>(raw_command: &'a str, prefix: &[u8]) -> Option<&'a str> {
    let rest = raw_command.get(prefix.len()..)?;
    has_prefix(raw_command, prefix).then_some(rest)
}

#[inline]
fn parse_payload(encoding: Encoding, rest: &str) -> Option<Payload<'_>> {
    match encoding {
        Encoding::Text if rest.is_empty() => None,
        Encoding::Text => Some(Payload::Text(rest)),
        Encoding::Json | Encoding::Frame => {
            Scanner::new(rest).last_member().ok().map(Payload::Json)
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::names::validate_channel_name;
    use proptest::prelude::*;

    /// Caches the prefix of `first`, and returns whether `match_exact` and `match_any_name` match
    /// `second`. Asserts that the full parser agrees with each match.
    fn fast_path_matches(encoding: Encoding, first: &str, second: &str) -> (bool, bool) {
        let mut prefix = PublishPrefix::default();
        let Some(Ok(command)) = encoding.parse(first.as_bytes()) else {
            return (false, false);
        };
        prefix.update(first.as_bytes(), &command);
        let exact_match = prefix.match_exact(encoding, second);
        if let Some(payload) = exact_match {
            let name = command
                .text("channel")
                .expect("a text")
                .expect("an argument");
            assert_parser_agrees(encoding, second, &name, payload);
        }
        // Reject invalid names, as a lookup of existing channels would.
        let lookup = |name| validate_channel_name(name).is_ok().then_some(name);
        let any_name_match = prefix.match_any_name(encoding, second, lookup);
        if let Some((payload, name)) = any_name_match {
            assert_parser_agrees(encoding, second, name, payload);
            prefix.set_name(name);
            assert_eq!(prefix.match_exact(encoding, second), Some(payload));
        }
        (exact_match.is_some(), any_name_match.is_some())
    }

    fn assert_parser_agrees(
        encoding: Encoding,
        raw_command: &str,
        name: &str,
        payload: Payload<'_>,
    ) {
        let Some(Ok(full)) = encoding.parse(raw_command.as_bytes()) else {
            panic!("{raw_command:?} is not a command")
        };
        let data = match payload {
            Payload::Text(text) => Value::Text(text),
            Payload::Json(raw) => Value::Json(raw),
            Payload::Bytes(_) => unreachable!("the native encodings carry text"),
        };
        assert_eq!((full.spec.op, full.id), (Op::Publish, None));
        assert_eq!(full.text("channel").expect("a text").as_deref(), Some(name));
        assert_eq!(full.values[1], Some(data));
        assert!(full.values[2..].iter().all(Option::is_none));
    }

    #[test]
    fn repeated_publish_matches_cached_prefix() {
        let json = |channel: &str, data: &str| {
            format!(r#"{{"op":"publish","channel":"{channel}","data":{data}}}"#)
        };
        let exact_match = (true, true);
        let name_differs = (false, true);
        let no_match = (false, false);
        assert_eq!(
            fast_path_matches(Encoding::Text, "publish ops one", "publish ops  two"),
            exact_match
        );
        assert_eq!(
            fast_path_matches(Encoding::Text, "publish ops one", "publish op two"),
            name_differs
        );
        for encoding in [Encoding::Json, Encoding::Frame] {
            let fast_path_matches =
                |second: &str| fast_path_matches(encoding, &json("a", "1"), second);
            assert_eq!(fast_path_matches(&json("a", r#"{"x":[1,2]}"#)), exact_match);
            assert_eq!(fast_path_matches(&json("b.c", r#""a\"}""#)), name_differs);
            for data in [r#"1,"id":2"#, "[1"] {
                assert_eq!(
                    (
                        fast_path_matches(&json("a", data)),
                        fast_path_matches(&json("b", data))
                    ),
                    (no_match, no_match)
                );
            }
            assert_eq!(fast_path_matches(&json(r#"a\","data":"b"#, "1")), no_match);
        }
        for second in [
            "publish ops",
            "publish ops ",
            "publish  ops two",
            "publish",
            "ping",
        ] {
            assert_eq!(
                fast_path_matches(Encoding::Text, "publish ops one", second),
                no_match
            );
        }
        let misleading = r#"{"op":"publish","data":1,"channel":"a","x":1}"#;
        assert_eq!(
            fast_path_matches(Encoding::Json, misleading, misleading),
            no_match
        );
    }

    #[test]
    fn keyed_prefix_extracts_next_idempotency_key() {
        let line = |key: &str, data: &str| {
            format!(r#"{{"op":"publish","channel":"a","once":"{key}","data":{data}}}"#)
        };
        let mut prefix = PublishPrefix::default();
        let first = line("k-1", "1");
        let Some(Ok(command)) = Encoding::Json.parse(first.as_bytes()) else {
            panic!("a command")
        };
        prefix.update(first.as_bytes(), &command);
        assert_eq!(
            prefix.match_exact(Encoding::Json, &first),
            None,
            "a keyed publish must not match exactly"
        );
        prefix.update_with_key(first.as_bytes(), &command);
        let next = |line: &str| {
            let found = prefix.match_any_name(Encoding::Json, line, |key| Some(key.to_owned()));
            found.map(|(payload, key)| (payload.to_str().into_owned(), key))
        };
        assert_eq!(
            next(&line("k-2", "[2]")),
            Some(("[2]".to_owned(), "k-2".to_owned()))
        );
        assert_eq!(next(&line("k-2", r#"2,"repeat":true"#)), None);
        assert_eq!(next(&line("k-2", "2").replace("\"a\"", "\"b\"")), None);
    }

    proptest! {
        #[test]
        fn fast_path_agrees_with_parser(
            start in r#"(publish|pub|/PUB|ping)[ \t]{1,2}"#,
            names in prop::array::uniform2("[#a-c]{1,2}[ \t]{0,2}"),
            tails in prop::array::uniform2("[ a-c]{0,4}"),
            keys in r#"\{"op":"(publish|ping)",("id":1,)?"channel":""#,
            json_names in prop::array::uniform2(r##"[a\\"#]{1,2}"##),
            more in r#"",("x":1,)?"#,
            values in prop::array::uniform2(
                r#"("data":)?(1|"a"|\[1|\{"a":1\}|"\\""),?("reply":"r")?\}? ?"#
            ),
        ) {
            let text = |n: usize| format!("{start}{}{}", names[n], tails[n]);
            let json = |n: usize| format!("{keys}{}{more}{}", json_names[n], values[n]);
            fast_path_matches(Encoding::Text, &text(0), &text(1));
            fast_path_matches(Encoding::Json, &json(0), &json(1));
        }
    }
}
