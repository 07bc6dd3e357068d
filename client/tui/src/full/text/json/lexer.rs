//! A JSON tokenizer, and functions that prepare string tokens for display.

use super::Highlight;
use crate::full::text::sanitize::{Unprintable, sanitize_with, truncate, width};
use hubbub_shared::encoding::escape::needs_escape;
use std::borrow::Cow;

/// Returns `true` for JSON whitespace.
pub(super) fn is_space(ch: char) -> bool {
    matches!(ch, ' ' | '\t' | '\n' | '\r')
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum TokenKind {
    Open,
    Close,
    Comma,
    Colon,
    String,
    Number,
    Literal,
}

impl TokenKind {
    pub(super) fn highlight(self) -> Highlight {
        match self {
            TokenKind::Open | TokenKind::Close | TokenKind::Comma | TokenKind::Colon => {
                Highlight::Punctuation
            }
            TokenKind::String => Highlight::String,
            TokenKind::Number => Highlight::Number,
            TokenKind::Literal => Highlight::Literal,
        }
    }
}

/// Splits valid JSON into tokens. On invalid input, it yields arbitrary tokens but does not panic.
#[derive(Clone, Copy)]
pub(super) struct Lexer<'a> {
    pub raw: &'a str,
    /// The current byte offset.
    pub pos: usize,
}

impl<'a> Lexer<'a> {
    /// Returns the offset and kind of the next token.
    fn locate_next(&self) -> Option<(usize, TokenKind)> {
        let bytes = &self.raw.as_bytes()[self.pos..];
        let space_len = bytes.iter().position(|b| !is_space(*b as char))?;
        let kind = match bytes[space_len] {
            b'{' | b'[' => TokenKind::Open,
            b'}' | b']' => TokenKind::Close,
            b',' => TokenKind::Comma,
            b':' => TokenKind::Colon,
            b'"' => TokenKind::String,
            b'-' | b'0'..=b'9' => TokenKind::Number,
            _ => TokenKind::Literal,
        };
        Some((self.pos + space_len, kind))
    }

    /// Returns the kind of the next token without consuming it.
    pub(super) fn peek(&self) -> Option<TokenKind> {
        self.locate_next().map(|(_, kind)| kind)
    }

    /// Consumes the next token and returns its kind and source text.
    pub(super) fn next(&mut self) -> Option<(TokenKind, &'a str)> {
        let (start, kind) = self.locate_next()?;
        let bytes = &self.raw.as_bytes()[start..];
        let len = match kind {
            TokenKind::String => string_len(bytes),
            TokenKind::Number | TokenKind::Literal => bytes
                .iter()
                .position(|b| is_space(*b as char) || b"{}[],:\"".contains(b))
                .unwrap_or(bytes.len()),
            _ => 1,
        };
        self.pos = start + len;
        Some((kind, &self.raw[start..self.pos]))
    }

    /// Skips the remaining members of the current object or array, and its closing bracket. The
    /// lexer must be at the start of a member. Returns the number of members skipped.
    pub(super) fn skip_members(&mut self) -> usize {
        let mut depth = 0usize;
        let mut members = 1;
        while let Some((kind, _)) = self.next() {
            match kind {
                TokenKind::Open => depth += 1,
                TokenKind::Close if depth == 0 => break,
                TokenKind::Close => depth -= 1,
                TokenKind::Comma if depth == 0 => members += 1,
                _ => {}
            }
        }
        members
    }
}

/// Returns the length of the string token at the start of `bytes`, including its quotes.
fn string_len(bytes: &[u8]) -> usize {
    let mut pos = 1;
    while let Some(found) = memchr::memchr2(b'"', b'\\', &bytes[pos.min(bytes.len())..]) {
        pos += found;
        if bytes[pos] == b'"' {
            return pos + 1;
        }
        // Skip the backslash and the byte that it escapes. In invalid JSON, that byte may start a
        // multi-byte character. In that case skip only the backslash, so that `pos` stays on a
        // character boundary.
        pos += 1 + usize::from(bytes.get(pos + 1).is_some_and(u8::is_ascii));
    }
    bytes.len()
}

/// Returns a string token verbatim, except that unprintable characters become `\u` escapes.
pub(super) fn escape_unprintable(token: &str) -> Cow<'_, str> {
    sanitize_with(token, |ch, _, out| escape(ch, out))
}

fn escape(ch: char, out: &mut String) {
    for unit in ch.encode_utf16(&mut [0; 2]) {
        out.push_str(&format!("\\u{unit:04x}"));
    }
}

/// Renders a string token in at most `max_columns`. Returns the text and whether it was truncated.
///
/// Escapes of printable characters are decoded, because many encoders escape all non-ASCII text.
/// Invisible characters are dropped.
pub(super) fn render_string(token: &str, max_columns: usize) -> (String, bool) {
    let inner = &token[1..token.len() - usize::from(token.len() > 1 && token.ends_with('"'))];
    let mut text = String::from('"');
    let mut rest = inner;
    // Also bound the number of characters, because combining marks have no width.
    for _ in 0..4 * max_columns {
        let Some(ch) = rest.chars().next() else {
            break;
        };
        let (resolved, len) = match ch {
            '\\' => match decode_escape(rest) {
                (Some(ch), len) if !needs_escape(ch) && !matches!(ch, '"' | '\\') => {
                    (Some(ch), len)
                }
                (_, len) => (None, len),
            },
            _ => (Some(ch), ch.len_utf8()),
        };
        match resolved {
            Some(ch) => text.push(ch),
            None => text.push_str(&rest[..len]),
        }
        rest = &rest[len..];
    }

    let sanitized = sanitize_with(&text, |ch, reason, out| match reason {
        Unprintable::Hidden => {}
        _ => escape(ch, out),
    });
    if rest.is_empty() && width(&sanitized) < max_columns {
        return (format!("{sanitized}\""), false);
    }
    let mut sanitized = sanitized.into_owned();
    if !rest.is_empty() {
        sanitized.push('…');
    }
    (
        format!("{}\"", truncate(&sanitized, max_columns.saturating_sub(1))),
        true,
    )
}

/// Decodes the escape at the start of `text`, returning the character and the escape's length. The
/// character is `None` unless the escape is `\/` or a valid `\u` sequence.
fn decode_escape(text: &str) -> (Option<char>, usize) {
    let unit = |pos: usize| {
        let hex = text.get(pos..pos + 6)?.strip_prefix("\\u")?;
        u16::from_str_radix(hex, 16).ok()
    };
    match text[1..].chars().next() {
        Some('/') => (Some('/'), 2),
        Some('u') => {
            let units = [unit(0), unit(6)];
            let single = char::decode_utf16(units[0]).next().and_then(Result::ok);
            let pair = char::decode_utf16(units.into_iter().flatten())
                .next()
                .and_then(Result::ok);
            match (units[0], single, pair) {
                (None, ..) => (None, 1),
                (_, Some(single), _) => (Some(single), 6),
                (_, None, Some(pair)) => (Some(pair), 12),
                (_, None, None) => (None, 6),
            }
        }
        Some(ch) => (None, 1 + ch.len_utf8()),
        None => (None, 1),
    }
}
