//! Formats JSON payloads with syntax highlighting, either folded to one line or expanded over many.
//!
//! Member order is preserved, numbers appear exactly as written, and the output is sanitized.
//! Formatting takes linear time, and the recursion depth is bounded however deeply the input is
//! nested. Callers should cache the result for large payloads.

mod lexer;

use super::sanitize::{sanitize, sanitize_line, truncate, width};
use hubbub_shared::encoding::text::pluralize;
use lexer::{Lexer, TokenKind, escape_unprintable, is_space, render_string};
use serde_json::value::RawValue;
use std::ops::Range;

/// Maximum width of a folded payload: two or three rows of a typical window.
pub(crate) const MAX_FOLDED_COLUMNS: usize = 200;

/// Maximum number of lines in an expanded payload, excluding the final "… N more lines".
pub(crate) const MAX_EXPANDED_LINES: usize = 500;

/// Nesting depth beyond which an abbreviated payload shows only member counts. A folded payload is
/// abbreviated if it would exceed [`MAX_FOLDED_COLUMNS`].
const MAX_FOLDED_DEPTH: usize = 4;

/// Maximum width of a key in an abbreviated payload.
const MAX_KEY_COLUMNS: usize = 40;
/// Maximum width of a scalar value in an abbreviated payload.
const MAX_SCALAR_COLUMNS: usize = 60;

/// If fewer columns than this remain, a scalar value is omitted instead of being truncated.
const MIN_SCALAR_COLUMNS: usize = 12;

/// Columns reserved for `, …N more}`, allowing 11 digits for the count.
const OMITTED_COUNT_COLUMNS: usize = 20;

/// Text annotated for syntax highlighting.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub(crate) struct HighlightedText {
    /// The sanitized text.
    pub text: String,
    /// Sorted, non-overlapping byte ranges of `text`. Bytes outside any range are unstyled.
    pub spans: Vec<(Range<usize>, Highlight)>,
}

/// The syntax class of a span, which selects its style.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Highlight {
    /// An object key.
    Key,
    /// A string, including its quotes.
    String,
    Number,
    /// `true`, `false` or `null`.
    Literal,
    /// Brackets, commas, colons and truncation markers.
    Punctuation,
}

impl HighlightedText {
    fn push(&mut self, piece: &str, highlight: Highlight) {
        let start = self.text.len();
        self.text.push_str(piece);
        self.spans.push((start..self.text.len(), highlight));
    }
}

/// Returns `true` if `raw` starts like an object or array.
pub(crate) fn is_structured(raw: &str) -> bool {
    raw.trim_start_matches(is_space).starts_with(['{', '['])
}

fn is_valid(raw: &str) -> bool {
    serde_json::from_str::<&RawValue>(raw).is_ok()
}

/// Formats `raw` on one line of at most [`MAX_FOLDED_COLUMNS`], such as
/// `{state: "failed", b: […12], …7 more}`. Invalid JSON is treated as plain text.
pub(crate) fn folded(raw: &str) -> HighlightedText {
    if !is_valid(raw) {
        let end = raw
            .char_indices()
            .nth(4 * MAX_FOLDED_COLUMNS)
            .map_or(raw.len(), |(pos, _)| pos);
        return HighlightedText {
            text: truncate(&sanitize_line(&raw[..end]), MAX_FOLDED_COLUMNS).into_owned(),
            spans: Vec::new(),
        };
    }
    let mut writer = FoldWriter {
        raw,
        out: HighlightedText::default(),
        columns: 0,
    };
    if writer.try_write_full(0, MAX_FOLDED_COLUMNS).is_none() {
        writer.write_abbreviated(0, MAX_FOLDED_COLUMNS);
    }
    writer.out
}

/// Pretty-prints `raw` with two-space indentation.
///
/// The result is equivalent JSON. If it would exceed [`MAX_EXPANDED_LINES`], it is truncated and a
/// final line gives the number of omitted lines. Invalid JSON is treated as plain text.
pub(crate) fn expanded(raw: &str) -> HighlightedText {
    let mut out = HighlightedText::default();
    let mut lines = 1;
    if !is_valid(raw) {
        let text = sanitize(raw);
        lines = text.split('\n').count();
        let end = text
            .match_indices('\n')
            .nth(MAX_EXPANDED_LINES - 1)
            .map_or(text.len(), |(pos, _)| pos);
        out.text = text[..end].to_string();
    } else {
        let mut lexer = Lexer { raw, pos: 0 };
        let mut depth = 0usize;
        while let Some((kind, token)) = lexer.next() {
            let break_after = match kind {
                TokenKind::Open if lexer.peek() == Some(TokenKind::Close) => false,
                TokenKind::Open => {
                    depth += 1;
                    true
                }
                TokenKind::Comma => true,
                _ => false,
            };
            if lines <= MAX_EXPANDED_LINES {
                match kind {
                    TokenKind::String => {
                        out.push(&escape_unprintable(token), string_highlight(&lexer))
                    }
                    TokenKind::Colon => out.push(": ", Highlight::Punctuation),
                    _ => out.push(token, kind.highlight()),
                }
            }
            let next_is_close = lexer.peek() == Some(TokenKind::Close) && kind != TokenKind::Open;
            if next_is_close {
                depth = depth.saturating_sub(1);
            }
            if break_after || next_is_close {
                lines += 1;
                if lines <= MAX_EXPANDED_LINES {
                    out.text.push('\n');
                    out.text.extend(std::iter::repeat_n("  ", depth));
                }
            }
        }
    }

    if lines > MAX_EXPANDED_LINES {
        let more = pluralize(lines - MAX_EXPANDED_LINES, "more line");
        out.text.push('\n');
        out.push(&format!("… {more}"), Highlight::Punctuation);
    }
    out
}

/// Classifies the string that `lexer` has just consumed as a key or a value.
fn string_highlight(lexer: &Lexer<'_>) -> Highlight {
    match lexer.peek() {
        Some(TokenKind::Colon) => Highlight::Key,
        _ => Highlight::String,
    }
}

/// Returns `true` if `key` can be displayed without quotes.
fn is_identifier(key: &str) -> bool {
    key.starts_with(|c: char| c.is_ascii_alphabetic() || c == '_')
        && key
            .bytes()
            .all(|b| b.is_ascii_alphanumeric() || matches!(b, b'_' | b'-'))
}

/// Writes a payload on one line, tracking its width. In its methods, `limit` is the maximum width
/// of the whole line, not of the part being written.
struct FoldWriter<'a> {
    raw: &'a str,
    out: HighlightedText,
    columns: usize,
}

impl<'a> FoldWriter<'a> {
    fn write(&mut self, piece: &str, highlight: Highlight) {
        self.columns += width(piece);
        self.out.push(piece, highlight);
    }

    fn checkpoint(&self) -> (usize, usize, usize) {
        (self.out.text.len(), self.out.spans.len(), self.columns)
    }

    fn rollback(&mut self, checkpoint: (usize, usize, usize)) {
        self.out.text.truncate(checkpoint.0);
        self.out.spans.truncate(checkpoint.1);
        self.columns = checkpoint.2;
    }

    /// Writes an object key in at most `max_columns`. Returns `false` if it was truncated.
    fn write_key(&mut self, token: &str, max_columns: usize) -> bool {
        let inner = &token[1..token.len() - 1];
        if is_identifier(inner) {
            let text = truncate(inner, max_columns);
            self.write(&text, Highlight::Key);
            text.len() == inner.len()
        } else {
            let (text, truncated) = render_string(token, max_columns);
            self.write(&text, Highlight::Key);
            !truncated
        }
    }

    /// Writes the complete value at `pos` and returns its end offset. Writes nothing and returns
    /// `None` if it would exceed `limit`.
    fn try_write_full(&mut self, pos: usize, limit: usize) -> Option<usize> {
        let checkpoint = self.checkpoint();
        let mut lexer = Lexer { raw: self.raw, pos };
        let mut depth = 0usize;
        while let Some((kind, token)) = lexer.next() {
            let remaining = limit.saturating_sub(self.columns);
            let fits = match kind {
                TokenKind::String if lexer.peek() == Some(TokenKind::Colon) => {
                    self.write_key(token, remaining)
                }
                TokenKind::String => {
                    let (text, truncated) = render_string(token, remaining);
                    self.write(&text, Highlight::String);
                    !truncated
                }
                // Reject oversized numbers without measuring their width.
                _ if token.len() > remaining => false,
                TokenKind::Comma | TokenKind::Colon => {
                    let piece = if kind == TokenKind::Comma { ", " } else { ": " };
                    self.write(piece, Highlight::Punctuation);
                    true
                }
                _ => {
                    self.write(token, kind.highlight());
                    true
                }
            };
            if !fits || self.columns > limit {
                break;
            }
            match kind {
                TokenKind::Open => depth += 1,
                TokenKind::Close => depth = depth.saturating_sub(1),
                _ => {}
            }
            if depth == 0 {
                return Some(lexer.pos);
            }
        }
        self.rollback(checkpoint);
        None
    }

    /// Writes an abbreviated form of a value that does not fit.
    fn write_abbreviated(&mut self, pos: usize, limit: usize) {
        let mut lexer = Lexer { raw: self.raw, pos };
        match lexer.next() {
            Some((TokenKind::Open, open)) => {
                self.write_container(open, lexer.pos, limit, 1);
            }
            Some((kind, token)) => self.write_scalar(kind, token, limit),
            None => {}
        }
    }

    fn write_scalar(&mut self, kind: TokenKind, token: &str, max_columns: usize) {
        match kind {
            TokenKind::String => {
                self.write(&render_string(token, max_columns).0, Highlight::String)
            }
            _ => self.write(&truncate(token, max_columns), kind.highlight()),
        }
    }

    /// Writes as many members as fit of the object or array whose contents start at `pos`, followed
    /// by the number of omitted members. Returns the offset just past the closing bracket.
    fn write_container(&mut self, open: &str, mut pos: usize, limit: usize, depth: usize) -> usize {
        let close = if open == "{" { "}" } else { "]" };
        self.write(open, Highlight::Punctuation);
        for written in 0.. {
            let checkpoint = self.checkpoint();
            if written > 0 {
                self.write(", ", Highlight::Punctuation);
            }
            let member_limit = limit.saturating_sub(OMITTED_COUNT_COLUMNS);
            let Some(end) = self.write_member(pos, member_limit, depth) else {
                self.rollback(checkpoint);
                let mut lexer = Lexer { raw: self.raw, pos };
                let omitted = lexer.skip_members();
                let omitted_note = if written > 0 {
                    format!(", …{omitted} more{close}")
                } else {
                    format!("…{omitted}{close}")
                };
                self.write(&omitted_note, Highlight::Punctuation);
                return lexer.pos;
            };
            let mut lexer = Lexer {
                raw: self.raw,
                pos: end,
            };
            let more = matches!(lexer.next(), Some((TokenKind::Comma, _)));
            pos = lexer.pos;
            if !more {
                break;
            }
        }
        self.write(close, Highlight::Punctuation);
        pos
    }

    /// Writes one member, abbreviated if necessary, and returns its end offset. Returns `None` if
    /// it does not fit; the caller must then roll back.
    fn write_member(&mut self, pos: usize, limit: usize, depth: usize) -> Option<usize> {
        let mut lexer = Lexer { raw: self.raw, pos };
        let mut value_start = lexer;
        let (mut kind, mut token) = lexer.next()?;
        if lexer.peek() == Some(TokenKind::Colon) {
            self.write_key(token, MAX_KEY_COLUMNS);
            self.write(": ", Highlight::Punctuation);
            lexer.next();
            value_start = lexer;
            (kind, token) = lexer.next()?;
        }

        let remaining = limit.checked_sub(self.columns)?;
        if let Some(end) = self.try_write_full(value_start.pos, limit) {
            return Some(end);
        }
        if kind != TokenKind::Open {
            if remaining < MIN_SCALAR_COLUMNS {
                return None;
            }
            self.write_scalar(kind, token, remaining.min(MAX_SCALAR_COLUMNS));
            return Some(lexer.pos);
        }

        let contents_start = lexer.pos;
        let members = lexer.skip_members();
        // Unless this is the last member, leave half of the remaining width for those that follow.
        let budget = if lexer.peek() == Some(TokenKind::Close) {
            remaining
        } else {
            remaining / 2
        };
        if depth < MAX_FOLDED_DEPTH && budget > OMITTED_COUNT_COLUMNS {
            let limit = self.columns + budget;
            return Some(self.write_container(token, contents_start, limit, depth + 1));
        }

        let piece = format!("{token}…{members}{}", if token == "{" { "}" } else { "]" });
        if width(&piece) > remaining {
            return None;
        }
        self.write(&piece, Highlight::Punctuation);
        Some(lexer.pos)
    }
}

#[cfg(test)]
mod tests;
