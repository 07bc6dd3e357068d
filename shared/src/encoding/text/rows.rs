//! The building blocks of text replies: rows, counts and quoted names.

use crate::encoding::escape::push_escaped;
use crate::protocol::feedback::Feedback;
use crate::timestamp::Timestamp;
use std::borrow::Cow;
use std::fmt::Display;
use std::time::Duration;

/// Wraps `name` in double quotes if it contains a space, for use as a command argument.
#[inline]
pub fn quoted(name: &str) -> Cow<'_, str> {
    if name.as_bytes().contains(&b' ') {
        format!("\"{name}\"").into()
    } else {
        name.into()
    }
}

/// Quotes a name for a POSIX shell if it needs that, for a command in a hint.
pub fn shell_word(name: &str) -> Cow<'_, str> {
    if name
        .chars()
        .all(|c| c.is_alphanumeric() || "._-/:@+,=%".contains(c))
    {
        name.into()
    } else {
        format!("'{}'", name.replace('\'', r"'\''")).into()
    }
}

/// Writes the indented rows that precede an `ok` line.
pub(super) struct RowWriter<'a> {
    pub out: &'a mut Vec<u8>,
    pub format_time: fn(Timestamp) -> String,
}

impl RowWriter<'_> {
    /// Formats a time for the reader of the reply.
    pub(super) fn time(&self, at: Timestamp) -> String {
        (self.format_time)(at)
    }

    /// Returns ` NAME=TIME`, or an empty string if there is no time.
    pub(super) fn time_field(&self, name: &str, time: Option<Timestamp>) -> String {
        field(name, time.map(|time| self.time(time)))
    }

    pub(super) fn row(&mut self, text: &str) {
        self.out.extend_from_slice(b"  ");
        push_escaped(text, self.out);
        self.out.push(b'\n');
    }

    /// Writes the warnings of a reply, and returns the summary for its `ok` line.
    pub(super) fn feedback(&mut self, feedback: &Feedback) -> String {
        for warning in feedback.warnings() {
            self.warning(Some(&warning.to_string()));
        }
        feedback.summary.clone()
    }

    /// Like [`Self::feedback`], for a reply that has a summary only if its command changes something.
    pub(super) fn feedback_or(&mut self, feedback: &Feedback, description: String) -> String {
        match self.feedback(feedback) {
            summary if summary.is_empty() => description,
            summary => summary,
        }
    }

    pub(super) fn warning(&mut self, warning: Option<&str>) {
        if let Some(warning) = warning {
            for line in format!("warning: {warning}").lines() {
                self.row(line);
            }
        }
    }
}

/// Formats a duration in one unit, rounded down: `90 seconds`, `25 hours`, `3 days`.
pub fn approximate_duration(duration: Duration) -> String {
    match duration.as_secs() {
        seconds @ ..120 => pluralize(seconds, "second"),
        seconds @ ..7200 => pluralize(seconds / 60, "minute"),
        seconds @ ..172_800 => pluralize(seconds / 3600, "hour"),
        seconds => pluralize(seconds / 86_400, "day"),
    }
}

/// Formats a count with a singular or plural noun: `1 message`, `2 messages`.
pub fn pluralize(count: impl Display, noun: &str) -> String {
    let count = count.to_string();
    match noun.strip_suffix("cy") {
        _ if count == "1" => format!("1 {noun}"),
        Some(stem) => format!("{count} {stem}cies"),
        None => format!("{count} {noun}s"),
    }
}

/// Returns ` NAME=VALUE`, or an empty string if there is no value.
pub(super) fn field(name: &str, value: Option<impl Display>) -> String {
    value.map_or(String::new(), |value| format!(" {name}={value}"))
}

/// Returns `prefix` followed by the value, or an empty string if there is no value.
pub(super) fn prefixed(prefix: &str, value: Option<impl Display>) -> String {
    value.map_or(String::new(), |value| format!("{prefix}{value}"))
}

/// Returns `text` if `condition` holds, and otherwise an empty string.
pub(super) fn text_if(condition: bool, text: &str) -> &str {
    if condition { text } else { "" }
}

/// Returns ` — TEXT`, or an empty string if there is no text.
pub(super) fn remark(text: &str) -> String {
    if text.is_empty() {
        String::new()
    } else {
        format!(" — {text}")
    }
}

/// Returns the summary of a list: its length, and why it is incomplete. `missing` names the servers
/// that did not respond.
pub(super) fn list_summary<T>(
    items: &[T],
    noun: &str,
    truncated: bool,
    missing: &[String],
) -> String {
    with_omission_notes(pluralize(items.len(), noun), truncated, missing)
}

pub(super) fn with_omission_notes(
    mut summary: String,
    truncated: bool,
    missing: &[String],
) -> String {
    if truncated {
        summary.push_str(" (truncated); use a PATTERN to narrow the list");
    }
    if !missing.is_empty() {
        summary.push_str(&format!("; no response from {}", missing.join(", ")));
    }
    summary
}
