//! Writes results to buffered standard output, and notices and errors to standard error.

use crate::exit::Failure;
use crate::render::missing_servers_warning;
use crate::style::Style;
use hubbub_shared::encoding::escape::{
    escape_text, is_printable_ascii, needs_escape, push_escaped,
};
use hubbub_shared::encoding::json;
use hubbub_shared::encoding::terminal;
use hubbub_shared::protocol::feedback::Feedback;
use serde::Serialize;
use serde_json::value::RawValue;
use std::io::{self, BufWriter, StdoutLock, Write};

/// The format in which payloads and replies are printed.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum OutputFormat {
    /// Escaped, aligned and optionally colored.
    Human,
    /// One JSON value per line.
    Json,
    /// Unescaped payloads, one per line.
    Raw,
}

/// A buffered, locked handle to standard output.
pub struct Output {
    writer: BufWriter<StdoutLock<'static>>,
    pub style: Style,
}

impl Output {
    /// Locks standard output until the value is dropped.
    pub fn lock() -> Self {
        let stdout = io::stdout();
        let style = Style::detect(&stdout);
        Output {
            writer: BufWriter::with_capacity(64 << 10, stdout.lock()),
            style,
        }
    }

    /// Writes text without escaping.
    pub fn text(&mut self, text: &str) -> Result<(), Failure> {
        self.bytes(text.as_bytes())
    }

    /// Writes `text` as one escaped line.
    pub fn line(&mut self, text: &str) -> Result<(), Failure> {
        self.text(&(escape_text(text) + "\n"))
    }

    /// Writes bytes without escaping.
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

    /// Serializes `value` as one line of JSON.
    pub fn value(&mut self, value: &impl Serialize) -> Result<(), Failure> {
        self.json(&serde_json::value::to_raw_value(value).map_err(io::Error::from)?)
    }

    /// Writes a payload followed by a newline.
    pub fn payload(&mut self, data: &RawValue, format: OutputFormat) -> Result<(), Failure> {
        let mut line = Vec::with_capacity(data.get().len() + 1);
        push_payload(data, format, &mut line);
        line.push(b'\n');
        self.bytes(&line)
    }

    pub fn flush(&mut self) -> Result<(), Failure> {
        Ok(self.writer.flush()?)
    }
}

/// Prints the result of a command: `value` as one line of JSON if `json` is set, and otherwise the
/// output of `print`.
pub fn print_result(
    json: bool,
    value: &impl Serialize,
    print: impl FnOnce(&mut Output) -> Result<(), Failure>,
) -> Result<(), Failure> {
    let mut out = Output::lock();
    if json {
        out.value(value)?;
    } else {
        print(&mut out)?;
    }
    out.flush()
}

/// Prints `text` to standard output as one escaped line.
pub fn print_line(text: &str) -> Result<(), Failure> {
    let mut out = Output::lock();
    out.line(text)?;
    out.flush()
}

/// Appends a payload in `format`, without a trailing newline. The format for people shows the
/// [plain text](terminal::render), and escapes all other control characters.
pub fn push_payload(data: &RawValue, format: OutputFormat, out: &mut Vec<u8>) {
    match format {
        OutputFormat::Human => match json::parse_string(data.get()) {
            Some(text) => push_escaped(&terminal::render(&text), out),
            None => push_escaped(&json::compact(data.get()), out),
        },
        OutputFormat::Json => push_json(data.get(), out),
        OutputFormat::Raw => match json::parse_string(data.get()) {
            Some(text) => out.extend_from_slice(text.as_bytes()),
            None => out.extend_from_slice(json::compact(data.get()).as_bytes()),
        },
    }
}

/// Appends valid JSON in compact form, escaping characters that could control a terminal.
///
/// Such characters can only occur inside JSON strings, so escaping them does not change the value.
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

/// Returns a payload in the form that is passed to an `--exec` command: a JSON string is unquoted,
/// and other JSON is compacted.
pub fn raw_payload(data: &RawValue) -> String {
    let mut out = Vec::new();
    push_payload(data, OutputFormat::Raw, &mut out);
    String::from_utf8(out).expect("JSON is UTF-8")
}

/// Formats `message` as an escaped line prefixed with `* `.
pub fn format_notice(message: &str) -> Vec<u8> {
    let mut line = b"* ".to_vec();
    push_escaped(message, &mut line);
    line.push(b'\n');
    line
}

/// Prints an informational line to standard error.
pub fn print_notice(message: &str) {
    let line = format_notice(message);
    let _ = io::stderr().write_all(&line);
}

/// Prints a reply: its summary, then its `details`, and then its warnings on standard error.
pub fn print_feedback(
    out: &mut Output,
    feedback: &Feedback,
    details: impl FnOnce(&mut Output) -> Result<(), Failure>,
) -> Result<(), Failure> {
    if !feedback.summary.is_empty() {
        out.line(&feedback.summary)?;
    }
    details(out)?;
    out.flush()?;
    print_warnings(feedback);
    Ok(())
}

/// Prints the warnings of a reply to standard error.
pub fn print_warnings(feedback: &Feedback) {
    for warning in feedback.warnings() {
        format!("warning: {warning}").lines().for_each(print_notice);
    }
}

/// Prints a client's own warning, if any, to standard error, after what was written to `out`.
pub fn print_warning(out: &mut Output, warning: Option<&str>) -> Result<(), Failure> {
    out.flush()?;
    if let Some(warning) = warning {
        format!("warning: {warning}").lines().for_each(print_notice);
    }
    Ok(())
}

/// Prints an error to standard error, prefixing each line with `hubbub:`.
pub fn print_error(message: &str) {
    let prefix = Style::detect(&io::stderr()).error("hubbub:");
    for line in message.lines() {
        let _ = writeln!(io::stderr(), "{prefix} {}", escape_text(line));
    }
}

/// Warns about servers that did not respond. A partial list does not fail the command.
pub fn warn_missing_servers(servers: &[String]) {
    if let Some(warning) = missing_servers_warning(servers) {
        print_error(&warning);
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
        // Removing the color sequence must not form another sequence.
        let nested = r#""\u001b\u001b[31m[2J\u0007""#;
        assert_eq!(render(nested, OutputFormat::Human), "[2J\\x07");

        let data = r#""a\u001b[2J\nb""#;
        assert_eq!(render(data, OutputFormat::Human), "a⏎b");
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
