//! Standard output of one command: buffered, flushed when there is nothing more to say for the
//! moment, coloured only on a terminal. Standard error: one line a trouble.

use crate::exit::Failure;
use crate::style::Style;
use hubbub_shared::encoding::escape::{is_printable_ascii, needs_escape, push_escaped, escape_text};
use hubbub_shared::encoding::{json, text, Payload};
use serde_json::value::RawValue;
use std::io::{self, BufWriter, StdoutLock, Write};

/// How payloads and replies are written.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum OutputFormat {
    /// For people: escaped, aligned, perhaps coloured.
    Human,
    /// As the hub wrote it: one JSON value a line.
    Json,
    /// Payloads as they are, one a line.
    Raw,
}

/// Standard output.
pub struct Output {
    writer: BufWriter<StdoutLock<'static>>,
    /// Its colours.
    pub style: Style,
}

impl Output {
    /// Takes standard output for the rest of the run.
    pub fn new() -> Self {
        let stdout = io::stdout();
        let style = Style::detect(&stdout);
        Output { writer: BufWriter::with_capacity(64 << 10, stdout.lock()), style }
    }

    /// Writes a text as it is.
    pub fn text(&mut self, text: &str) -> Result<(), Failure> {
        self.bytes(text.as_bytes())
    }

    /// Writes bytes as they are.
    pub fn bytes(&mut self, bytes: &[u8]) -> Result<(), Failure> {
        Ok(self.writer.write_all(bytes)?)
    }

    /// Writes one line of JSON.
    pub fn json(&mut self, value: &RawValue) -> Result<(), Failure> {
        let mut line = Vec::with_capacity(value.get().len() + 1);
        push_json(value.get(), &mut line);
        line.push(b'\n');
        self.bytes(&line)
    }

    /// Writes one line that a payload is.
    pub fn payload(&mut self, data: &RawValue, format: OutputFormat) -> Result<(), Failure> {
        let mut line = Vec::with_capacity(data.get().len() + 1);
        push_payload(data, format, &mut line);
        line.push(b'\n');
        self.bytes(&line)
    }

    /// Hands everything on.
    pub fn flush(&mut self) -> Result<(), Failure> {
        Ok(self.writer.flush()?)
    }
}

/// Appends a payload in one of the forms, without a line end.
pub fn push_payload(data: &RawValue, format: OutputFormat, out: &mut Vec<u8>) {
    match format {
        OutputFormat::Human => text::push_payload(Payload::Json(data.get()), out),
        OutputFormat::Json => push_json(data.get(), out),
        OutputFormat::Raw => match json::parse_string(data.get()) {
            Some(text) => out.extend_from_slice(text.as_bytes()),
            None => out.extend_from_slice(json::compact(data.get()).as_bytes()),
        },
    }
}

/// Appends valid JSON on one line, in which characters that could move a terminal's cursor are
/// written as escapes: it stays the same JSON, since they stand in strings only.
pub fn push_json(raw: &str, out: &mut Vec<u8>) {
    let compact = json::compact(raw);
    if is_printable_ascii(compact.as_bytes()) {
        return out.extend_from_slice(compact.as_bytes());
    }
    let mut utf8 = [0; 4];
    for ch in compact.chars() {
        if needs_escape(ch) {
            out.extend_from_slice(format!("\\u{:04x}", ch as u32).as_bytes());
        } else {
            out.extend_from_slice(ch.encode_utf8(&mut utf8).as_bytes());
        }
    }
}

/// The payload as a command gets it on its standard input: a text as it is, other JSON compact.
pub fn raw_payload(data: &RawValue) -> String {
    let mut out = Vec::new();
    push_payload(data, OutputFormat::Raw, &mut out);
    String::from_utf8(out).expect("JSON is UTF-8")
}

/// A line for people about something that came from the hub: escaped, with `*` before it.
pub fn format_notice(message: &str) -> Vec<u8> {
    let mut line = b"* ".to_vec();
    push_escaped(message, &mut line);
    line.push(b'\n');
    line
}

/// Tells standard error, in one line, what happened without being the end.
pub fn print_notice(message: &str) {
    let line = format_notice(message);
    let _ = io::stderr().write_all(&line);
}

/// Tells standard error why the command ends: a line for each reason.
pub fn print_error(message: &str) {
    let style = Style::detect(&io::stderr());
    for line in message.lines() {
        let _ = writeln!(io::stderr(), "{} {}", style.error("hubbub:"), escape_text(line));
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn render(data: &str, format: OutputFormat) -> String {
        let data = RawValue::from_string(data.to_owned()).expect("JSON");
        let mut out = Vec::new();
        push_payload(&data, format, &mut out);
        String::from_utf8(out).expect("UTF-8")
    }

    #[test]
    fn only_raw_format_preserves_control_characters() {
        let data = r#""a\u001b[2J\nb""#;
        assert_eq!(render(data, OutputFormat::Human), "a\\x1b[2J⏎b");
        assert_eq!(render(data, OutputFormat::Raw), "a\x1b[2J\nb");
        assert_eq!(render(data, OutputFormat::Json), data);
    }

    #[test]
    fn json_escaping_preserves_value() {
        let data = "[\"ü\u{9b}2J\u{202e}\", {\"\u{7f}\": 1}]";
        let printed = render(data, OutputFormat::Json);
        assert_eq!(printed, r#"["ü\u009b2J\u202e",{"\u007f":1}]"#);
        let parse = |text: &str| serde_json::from_str::<serde_json::Value>(text).expect("JSON");
        assert_eq!(parse(&printed), parse(data));
    }

    #[test]
    fn json_is_compact_in_every_format() {
        for format in [OutputFormat::Human, OutputFormat::Json, OutputFormat::Raw] {
            assert_eq!(render("{ \"a\" : [1, 2] }", format), r#"{"a":[1,2]}"#);
        }
    }
}
