//! JSON payloads for people: folded to one short line, or expanded over many, with the ranges of keys,
//! strings and numbers for the colours. Order and spelling stay as written, and all text is safe for cells.
//! Pure, linear in the payload, and safe for any nesting. The caller keeps the result, because a payload of 1
//! MiB must not be parsed for every frame.

mod lex;

use super::safe::{truncate, sanitize, sanitize_line, width};
use lex::{verbatim, is_space, readable, TokenKind, Lexer};
use serde_json::value::RawValue;
use std::ops::Range;

/// Columns of a folded payload at the most: two or three rows of a usual window.
pub const MAX_FOLDED_COLUMNS: usize = 200;

/// Lines of an expanded payload at the most, before the line that counts the others: ten screens.
pub const MAX_EXPANDED_LINES: usize = 500;

/// Containers within containers of which a folded payload that does not fit shows members.
const MAX_FOLDED_DEPTH: usize = 4;

/// Columns of a key, and of another scalar, in a folded payload that does not fit.
const MAX_KEY_COLUMNS: usize = 40;
const MAX_SCALAR_COLUMNS: usize = 60;

/// With fewer columns than this a scalar is left out instead of shortened.
const MIN_SCALAR_COLUMNS: usize = 12;

/// Columns that `, …N more}` takes at the most; a count has 11 digits at the most.
const TAIL_COLUMNS: usize = 20;

/// A text with its tokens.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct HighlightedText {
    /// Safe text.
    pub text: String,
    /// Byte ranges of it, in order, not overlapping; what is in none has no colour of its own.
    pub spans: Vec<(Range<usize>, Highlight)>,
}

/// The kind of a token.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Highlight {
    /// The name of a member.
    Key,
    /// A string, quotes included.
    String,
    /// A number, as it was written.
    Number,
    /// `true`, `false` or `null`.
    Literal,
    /// Brackets, commas, colons, and the counts of what was left out.
    Punctuation,
}

impl HighlightedText {
    fn push(&mut self, piece: &str, highlight: Highlight) {
        let start = self.text.len();
        self.text.push_str(piece);
        self.spans.push((start..self.text.len(), highlight));
    }
}

/// Whether a payload is an object or an array, by its first character.
pub fn is_structured(raw: &str) -> bool {
    raw.trim_start_matches(is_space).starts_with(['{', '['])
}

fn is_valid(raw: &str) -> bool {
    serde_json::from_str::<&RawValue>(raw).is_ok()
}

/// A payload on one line of at most [`MAX_FOLDED_COLUMNS`] columns: `{state: "failed", b: […12], …7 more}`.
/// What is no JSON is shown as text.
pub fn folded(raw: &str) -> HighlightedText {
    if !is_valid(raw) {
        let end = raw.char_indices().nth(4 * MAX_FOLDED_COLUMNS).map_or(raw.len(), |(pos, _)| pos);
        return HighlightedText { text: truncate(&sanitize_line(&raw[..end]), MAX_FOLDED_COLUMNS).into_owned(), spans: Vec::new() };
    }
    let mut writer = FoldWriter { raw, out: HighlightedText::default(), columns: 0 };
    if writer.try_write_full(0, MAX_FOLDED_COLUMNS).is_none() {
        writer.write_abbreviated(0, MAX_FOLDED_COLUMNS);
    }
    writer.out
}

/// A payload over many lines, indented by 2 spaces: real JSON that means the same, unless it has
/// more than [`MAX_EXPANDED_LINES`]; then the last line counts the others. What is no JSON is
/// shown as text.
pub fn expanded(raw: &str) -> HighlightedText {
    let mut out = HighlightedText::default();
    let mut lines = 1;
    if !is_valid(raw) {
        let text = sanitize(raw);
        lines = text.split('\n').count();
        let end = text.match_indices('\n').nth(MAX_EXPANDED_LINES - 1).map_or(text.len(), |(pos, _)| pos);
        out.text = text[..end].to_string();
    } else {
        let mut lexer = Lexer { raw, pos: 0 };
        let mut depth = 0usize;
        while let Some((kind, token)) = lexer.next() {
            let breaks = match kind {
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
                    TokenKind::String => out.push(&verbatim(token), string_highlight(&lexer)),
                    TokenKind::Colon => out.push(": ", Highlight::Punctuation),
                    _ => out.push(token, kind.highlight()),
                }
            }
            let closes = lexer.peek() == Some(TokenKind::Close) && kind != TokenKind::Open;
            if closes {
                depth = depth.saturating_sub(1);
            }
            if breaks || closes {
                lines += 1;
                if lines <= MAX_EXPANDED_LINES {
                    out.text.push('\n');
                    out.text.extend(std::iter::repeat_n("  ", depth));
                }
            }
        }
    }
    if let Some(more) = lines.checked_sub(MAX_EXPANDED_LINES).filter(|more| *more > 0) {
        out.text.push('\n');
        out.push(&format!("… {more} more line{}", if more == 1 { "" } else { "s" }), Highlight::Punctuation);
    }
    out
}

fn string_highlight(lexer: &Lexer<'_>) -> Highlight {
    match lexer.peek() {
        Some(TokenKind::Colon) => Highlight::Key,
        _ => Highlight::String,
    }
}

/// Whether a key reads as one without its quotes.
fn is_identifier(key: &str) -> bool {
    key.starts_with(|c: char| c.is_ascii_alphabetic() || c == '_')
        && key.bytes().all(|b| b.is_ascii_alphanumeric() || matches!(b, b'_' | b'-'))
}

/// Writes a payload on one line, and knows how long it has become. Its bounds are columns of the line.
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

    fn write_key(&mut self, token: &str, max_columns: usize) -> bool {
        let inner = &token[1..token.len() - 1];
        if is_identifier(inner) {
            let text = truncate(inner, max_columns);
            self.write(&text, Highlight::Key);
            text.len() == inner.len()
        } else {
            let (text, truncated) = readable(token, max_columns);
            self.write(&text, Highlight::Key);
            !truncated
        }
    }

    /// Writes the value at `at` in full and says where it ends, or writes nothing when it passes the limit.
    fn try_write_full(&mut self, pos: usize, limit: usize) -> Option<usize> {
        let checkpoint = self.checkpoint();
        let mut lexer = Lexer { raw: self.raw, pos };
        let mut depth = 0usize;
        while let Some((kind, token)) = lexer.next() {
            let remaining = limit.saturating_sub(self.columns);
            let fits = match kind {
                TokenKind::String if lexer.peek() == Some(TokenKind::Colon) => self.write_key(token, remaining),
                TokenKind::String => {
                    let (text, truncated) = readable(token, remaining);
                    self.write(&text, Highlight::String);
                    !truncated
                }
                // Without a look at all digits of a number of a million.
                _ if token.len() > remaining => false,
                TokenKind::Comma | TokenKind::Colon => {
                    self.write(if kind == TokenKind::Comma { ", " } else { ": " }, Highlight::Punctuation);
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

    /// Writes a value that does not fit the line.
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
            TokenKind::String => self.write(&readable(token, max_columns).0, Highlight::String),
            _ => self.write(&truncate(token, max_columns), kind.highlight()),
        }
    }

    /// Writes a container from behind its bracket, the first members and the count of the others;
    /// says where it ends.
    fn write_container(&mut self, open: &str, mut pos: usize, limit: usize, depth: usize) -> usize {
        let close = if open == "{" { "}" } else { "]" };
        self.write(open, Highlight::Punctuation);
        for written in 0.. {
            let checkpoint = self.checkpoint();
            if written > 0 {
                self.write(", ", Highlight::Punctuation);
            }
            let Some(end) = self.write_member(pos, limit.saturating_sub(TAIL_COLUMNS), depth) else {
                self.rollback(checkpoint);
                let mut lexer = Lexer { raw: self.raw, pos };
                let omitted = lexer.skip_members();
                let tail =
                    if written > 0 { format!(", …{omitted} more{close}") } else { format!("…{omitted}{close}") };
                self.write(&tail, Highlight::Punctuation);
                return lexer.pos;
            };
            let mut lexer = Lexer { raw: self.raw, pos: end };
            let more = lexer.next().is_some_and(|(kind, _)| kind == TokenKind::Comma);
            pos = lexer.pos;
            if !more {
                break;
            }
        }
        self.write(close, Highlight::Punctuation);
        pos
    }

    /// Writes one member of a container, shortened if need be, and says where it ends. None: there
    /// is no room for it, and what was written of it is to be taken back.
    fn write_member(&mut self, pos: usize, limit: usize, depth: usize) -> Option<usize> {
        let mut lexer = Lexer { raw: self.raw, pos };
        let mut value = lexer;
        let (mut kind, mut token) = lexer.next()?;
        if lexer.peek() == Some(TokenKind::Colon) {
            self.write_key(token, MAX_KEY_COLUMNS);
            self.write(": ", Highlight::Punctuation);
            lexer.next();
            value = lexer;
            (kind, token) = lexer.next()?;
        }
        let remaining = limit.checked_sub(self.columns)?;
        if let Some(end) = self.try_write_full(value.pos, limit) {
            return Some(end);
        }
        if kind != TokenKind::Open {
            (remaining >= MIN_SCALAR_COLUMNS).then(|| self.write_scalar(kind, token, remaining.min(MAX_SCALAR_COLUMNS)))?;
            return Some(lexer.pos);
        }
        let contents_start = lexer.pos;
        let members = lexer.skip_members();
        // Half of what is left, so that the members behind it are seen as well.
        let budget = if lexer.peek() == Some(TokenKind::Close) { remaining } else { remaining / 2 };
        if depth < MAX_FOLDED_DEPTH && budget > TAIL_COLUMNS {
            return Some(self.write_container(token, contents_start, self.columns + budget, depth + 1));
        }
        let piece = format!("{token}…{members}{}", if token == "{" { "}" } else { "]" });
        (width(&piece) <= remaining).then(|| self.write(&piece, Highlight::Punctuation))?;
        Some(lexer.pos)
    }
}

#[cfg(test)]
mod tests;
