//! Renders log events as single lines. Line breaks and terminal control sequences in an event are
//! always escaped.

use chrono::{DateTime, SecondsFormat};
use hubbub_shared::encoding::escape::{escape_text, needs_escape};
use hubbub_shared::{Timestamp, clock};
use log::Level;
use serde::de::{Deserialize, Deserializer, MapAccess, Visitor};
use serde_json::Value;
use std::borrow::Cow;
use std::fmt::{self, Write};

/// The format of log lines.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum LogFormat {
    /// Human-readable: time, level, message, then `key=value` fields.
    Text,
    /// One JSON object per line: `time`, `level`, `msg`, then the fields.
    Json,
    /// Text for the systemd journal: a priority prefix, the message and the fields. The journal
    /// adds the time.
    Journal,
}

/// Rendering options.
#[derive(Debug, Clone, Copy)]
pub(super) struct LogStyle {
    pub format: LogFormat,
    /// Whether to use ANSI colors. Applies only to [`LogFormat::Text`].
    pub color: bool,
}

/// A log event, as parsed from the JSON output of the femme logger.
#[derive(Debug, PartialEq)]
pub(super) struct LogEvent {
    time: Timestamp,
    level: Level,
    message: String,
    fields: Vec<(String, Value)>,
}

/// Returns the level that has this number in femme's output.
fn parse_level(number: u64) -> Option<Level> {
    match number {
        10 => Some(Level::Trace),
        20 => Some(Level::Debug),
        30 => Some(Level::Info),
        40 => Some(Level::Warn),
        50 => Some(Level::Error),
        _ => None,
    }
}

/// Returns a level's ANSI color and its journal prefix (see sd-daemon(3)).
fn color_and_prefix(level: Level) -> (&'static str, &'static str) {
    match level {
        Level::Trace => (DIM, "<7>"),
        Level::Debug => ("\x1b[34m", "<7>"),
        Level::Info => ("\x1b[32m", "<6>"),
        Level::Warn => ("\x1b[33m", "<4>"),
        Level::Error => ("\x1b[31m", "<3>"),
    }
}

const RESET: &str = "\x1b[0m";
const DIM: &str = "\x1b[2m";
/// The keys that every JSON event has. If a field has one of these names, `_` is appended to it.
const RESERVED_KEYS: [&str; 3] = ["time", "level", "msg"];

impl LogEvent {
    /// Creates a warning of the logger itself, with one field.
    pub(super) fn warning(message: &str, key: &str, value: Value) -> Self {
        Self {
            time: clock::timestamp(),
            level: Level::Warn,
            message: message.to_owned(),
            fields: vec![(key.to_owned(), value)],
        }
    }

    /// Parses a line of femme's output. Any other line becomes the message of an info event.
    pub(super) fn parse(line: &[u8], now: Timestamp) -> Self {
        Self::parse_femme(line).unwrap_or_else(|| Self {
            time: now,
            level: Level::Info,
            message: String::from_utf8_lossy(line).trim_end().to_owned(),
            fields: Vec::new(),
        })
    }

    fn parse_femme(line: &[u8]) -> Option<LogEvent> {
        let Pairs(pairs) = serde_json::from_slice(line).ok()?;
        let mut pairs = pairs.into_iter();
        // Require femme's key order, so that a field with a reserved name cannot override the real
        // value.
        let mut next_key = |key: &str| {
            let (name, value) = pairs.next()?;
            (name == key).then_some(value)
        };
        let level = parse_level(next_key("level")?.as_u64()?)?;
        let time = Timestamp::from_unix_ms(next_key("time")?.as_i64()?);
        let Value::String(message) = next_key("msg")? else {
            return None;
        };
        Some(Self {
            time,
            level,
            message,
            fields: pairs.collect(),
        })
    }

    /// Renders the event as one line, including the trailing newline.
    pub(super) fn render(&self, style: LogStyle) -> String {
        let mut line = match style.format {
            LogFormat::Json => self.render_json(),
            LogFormat::Text => self.render_text(style.color),
            LogFormat::Journal => self.render_journal(),
        };
        line.push('\n');
        line
    }

    fn time(&self) -> String {
        let time = DateTime::from_timestamp_millis(self.time.unix_ms()).unwrap_or_default();
        time.to_rfc3339_opts(SecondsFormat::Millis, true)
    }

    fn render_text(&self, color: bool) -> String {
        let message = escape_text(&self.message);
        // See `print_plain`.
        if matches!(&self.fields[..], [(key, _)] if key == "plain") {
            return message.to_string();
        }

        let time = self.time();
        let level = self.level.as_str();
        let (ansi, _) = color_and_prefix(self.level);
        let mut line = if color {
            format!("{DIM}{time}{RESET} {ansi}{level:<5}{RESET} {message}")
        } else {
            format!("{time} {level:<5} {message}")
        };
        self.push_fields(color, &mut line);
        line
    }

    fn render_journal(&self) -> String {
        let (_, prefix) = color_and_prefix(self.level);
        let mut line = format!("{prefix}{}", escape_text(&self.message));
        self.push_fields(false, &mut line);
        line
    }

    fn push_fields(&self, color: bool, line: &mut String) {
        for (key, value) in &self.fields {
            let value = match value {
                Value::String(text) if is_bare_value(text) => Cow::Borrowed(text.as_str()),
                value => Cow::Owned(escape_controls(&value.to_string())),
            };
            let key = escape_text(key);
            // Writing to a String cannot fail.
            let _ = if color {
                write!(line, " {DIM}{key}={RESET}{value}")
            } else {
                write!(line, " {key}={value}")
            };
        }
    }

    fn render_json(&self) -> String {
        let level = self.level.as_str().to_ascii_lowercase();
        let mut line = format!(
            "{{\"time\":\"{}\",\"level\":\"{level}\",\"msg\":{}",
            self.time(),
            quoted(&self.message)
        );
        for (key, value) in &self.fields {
            let suffix = if RESERVED_KEYS.contains(&key.as_str()) {
                "_"
            } else {
                ""
            };
            let _ = write!(line, ",{}:{value}", quoted(&format!("{key}{suffix}")));
        }
        line.push('}');
        escape_controls(&line)
    }
}

/// Returns `true` if `text` is unambiguous after `key=` without quotes.
fn is_bare_value(text: &str) -> bool {
    !text.is_empty()
        && !text
            .chars()
            .any(|ch| needs_escape(ch) || ch.is_whitespace() || "\"=\\".contains(ch))
}

fn quoted(text: &str) -> String {
    Value::from(text).to_string()
}

/// Escapes the control characters that serde_json leaves as is: DEL, C1, bidi overrides and line
/// separators. They only occur inside strings, where `\uNNNN` is equivalent.
fn escape_controls(json: &str) -> String {
    let mut out = String::with_capacity(json.len() + 16);
    for ch in json.chars() {
        if needs_escape(ch) {
            let _ = write!(out, "\\u{:04x}", ch as u32);
        } else {
            out.push(ch);
        }
    }
    out
}

/// A JSON object that preserves key order and duplicate keys.
struct Pairs(Vec<(String, Value)>);

impl<'de> Deserialize<'de> for Pairs {
    fn deserialize<D: Deserializer<'de>>(deserializer: D) -> Result<Self, D::Error> {
        struct PairsVisitor;
        impl<'de> Visitor<'de> for PairsVisitor {
            type Value = Pairs;

            fn expecting(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
                f.write_str("an object")
            }

            fn visit_map<A: MapAccess<'de>>(self, mut map: A) -> Result<Pairs, A::Error> {
                let mut pairs = Vec::new();
                while let Some(pair) = map.next_entry()? {
                    pairs.push(pair);
                }
                Ok(Pairs(pairs))
            }
        }
        deserializer.deserialize_map(PairsVisitor)
    }
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used)]
    use super::*;
    use proptest::prelude::*;

    const TEXT: LogStyle = LogStyle {
        format: LogFormat::Text,
        color: false,
    };
    const JSON: LogStyle = LogStyle {
        format: LogFormat::Json,
        color: false,
    };
    const COLOR: LogStyle = LogStyle {
        format: LogFormat::Text,
        color: true,
    };
    /// 2026-05-01T09:30:00.123Z
    const TIME: Timestamp = Timestamp::from_unix_ms(1_777_627_800_123);

    fn femme_line(rest: &str) -> Vec<u8> {
        let time_ms = TIME.unix_ms();
        format!("{{\"level\":30,\"time\":{time_ms},\"msg\":{rest}}}\n").into_bytes()
    }

    #[test]
    fn renders_each_format() {
        let event = LogEvent::parse(
            &femme_line(concat!(
                r#""client closed","client":"bob","reason":"slow consumer","#,
                r#""bytes":8388608,"ok":true,"none":null"#,
            )),
            Timestamp::EPOCH,
        );
        assert_eq!(
            event.render(TEXT),
            "2026-05-01T09:30:00.123Z INFO  client closed client=bob reason=\"slow consumer\" \
             bytes=8388608 ok=true none=null\n"
        );
        assert_eq!(
            event.render(JSON),
            "{\"time\":\"2026-05-01T09:30:00.123Z\",\"level\":\"info\",\"msg\":\"client \
             closed\",\"client\":\"bob\",\"reason\":\"slow \
             consumer\",\"bytes\":8388608,\"ok\":true,\"none\":null}\n"
        );
        let colored = event.render(COLOR);
        assert!(
            colored.contains("\x1b[32mINFO \x1b[0m client closed"),
            "{colored:?}"
        );
    }

    #[test]
    fn line_breaks_and_control_sequences_are_escaped() {
        let message = r#""a\nb\u001b[2Jc\u009b\u202ed","name":"x\ny z=\"1\" \u007f""#;
        let event = LogEvent::parse(&femme_line(message), Timestamp::EPOCH);
        assert_eq!(
            event.render(TEXT),
            "2026-05-01T09:30:00.123Z INFO  a⏎b\\x1b[2Jc\\u{9b}\\u{202e}d \
             name=\"x\\ny z=\\\"1\\\" \\u007f\"\n"
        );
        assert_eq!(
            event.render(JSON),
            "{\"time\":\"2026-05-01T09:30:00.123Z\",\"level\":\"info\",\
             \"msg\":\"a\\nb\\u001b[2Jc\\u009b\\u202ed\",\
             \"name\":\"x\\ny z=\\\"1\\\" \\u007f\"}\n"
        );
    }

    #[test]
    fn fields_cannot_override_reserved_keys() {
        let event = LogEvent::parse(
            &femme_line(r#""real","msg":"forged","level":"error","time":0"#),
            Timestamp::EPOCH,
        );
        assert_eq!(
            event.render(JSON),
            "{\"time\":\"2026-05-01T09:30:00.123Z\",\"level\":\"info\",\"msg\":\"real\",\
             \"msg_\":\"forged\",\"level_\":\"error\",\"time_\":0}\n"
        );
    }

    #[test]
    fn non_femme_output_becomes_info_event() {
        for (line, expected) in [
            ("printed by a library\n", "printed by a library"),
            ("{\"level\":30}\n", "{\"level\":30}"),
            (
                "{\"level\":31,\"time\":1,\"msg\":\"x\"}",
                "{\"level\":31,\"time\":1,\"msg\":\"x\"}",
            ),
            ("", ""),
        ] {
            let line = LogEvent::parse(line.as_bytes(), TIME).render(TEXT);
            assert_eq!(line, format!("2026-05-01T09:30:00.123Z INFO  {expected}\n"));
        }
        let line = LogEvent::parse(b"\xff\x1b[2J", TIME).render(TEXT);
        assert_eq!(line, "2026-05-01T09:30:00.123Z INFO  \u{fffd}\\x1b[2J\n");
    }

    #[test]
    fn femme_levels_map_to_names() {
        for (number, name) in [
            (10, "TRACE"),
            (20, "DEBUG"),
            (30, "INFO "),
            (40, "WARN "),
            (50, "ERROR"),
        ] {
            let line = format!("{{\"level\":{number},\"time\":0,\"msg\":\"m\"}}");
            let line = LogEvent::parse(line.as_bytes(), Timestamp::EPOCH).render(TEXT);
            assert_eq!(line, format!("1970-01-01T00:00:00.000Z {name} m\n"));
        }
    }

    proptest! {
        #[test]
        fn any_bytes_become_one_safe_line(
            bytes in proptest::collection::vec(any::<u8>(), 0..200),
            at in any::<i64>().prop_map(Timestamp::from_unix_ms),
        ) {
            for style in [TEXT, JSON] {
                let line = LogEvent::parse(&bytes, at).render(style);
                let body = line.strip_suffix('\n').unwrap();
                prop_assert!(!body.chars().any(|ch| ch != '\t' && needs_escape(ch)), "{body:?}");
                if style.format == LogFormat::Json {
                    prop_assert!(serde_json::from_str::<Value>(body).is_ok(), "{body}");
                }
            }
        }

        #[test]
        fn any_event_becomes_one_safe_line(
            message in any::<String>(),
            key in any::<String>(),
            value in any::<String>(),
        ) {
            let rest = format!("{},{}:{}", quoted(&message), quoted(&key), quoted(&value));
            let line = femme_line(&rest);
            let json = LogEvent::parse(&line, Timestamp::EPOCH).render(JSON);
            let parsed: Value = serde_json::from_str(&json).unwrap();
            prop_assert_eq!(&parsed["msg"], &message);
            let text = LogEvent::parse(&line, Timestamp::EPOCH).render(TEXT);
            for line in [json, text] {
                let body = line.strip_suffix('\n').unwrap();
                prop_assert!(!body.chars().any(|ch| ch != '\t' && needs_escape(ch)));
            }
        }
    }
}
