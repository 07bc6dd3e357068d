//! The building blocks of text replies: rows, counts and quoted names.

use crate::encoding::escape::push_escaped;
use std::borrow::Cow;

/// Wraps `name` in double quotes if it contains a space, for use as a command argument.
#[inline]
pub fn quoted(name: &str) -> Cow<'_, str> {
    if name.as_bytes().contains(&b' ') {
        format!("\"{name}\"").into()
    } else {
        name.into()
    }
}

/// Writes the indented rows that precede an `ok` line.
pub(super) struct RowWriter<'a> {
    pub out: &'a mut Vec<u8>,
}

impl RowWriter<'_> {
    pub(super) fn row(&mut self, text: &str) {
        self.out.extend_from_slice(b"  ");
        push_escaped(text, self.out);
        self.out.push(b'\n');
    }
}

pub(super) fn pluralize(n: usize, noun: &str) -> String {
    format!("{n} {noun}{}", if n == 1 { "" } else { "s" })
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
