//! Canonical encoding of the tokens in a channel name.
//!
//! A token is one dot-separated part of a channel name. It can represent any text, such as a level
//! of an MQTT topic. Characters that are invisible or have a syntactic meaning in some protocol are
//! percent-encoded, and all others are literal.
//!
//! [`encode`] maps different texts to different tokens, and a token is valid only if `encode`
//! produces it. Every channel therefore has exactly one name, and names can be compared bytewise.

use crate::encoding::escape::needs_escape;
use percent_encoding::{percent_decode_str, percent_encode_byte};
use std::borrow::Cow;
use unicode_normalization::char::canonical_combining_class;
use unicode_normalization::{IsNormalized, is_nfc, is_nfc_quick};

/// The token that represents the empty string.
pub const EMPTY: &str = "%";

/// Returns `true` if `byte` is an ASCII character that never needs escaping in a token.
#[inline]
pub const fn is_plain(byte: u8) -> bool {
    const PLAIN: &[u8] =
        b"0123456789ABCDEFGHIJKLMNOPQRSTUVWXYZabcdefghijklmnopqrstuvwxyz_-+=@:/~!&'()";
    const TABLE: [bool; 256] = {
        let mut table = [false; 256];
        let mut index = 0;
        while index < PLAIN.len() {
            table[PLAIN[index] as usize] = true;
            index += 1;
        }
        table
    };
    TABLE[byte as usize]
}

/// Appends the canonical token for `text`. In the first token of a name (`is_first`), a leading `$`
/// is escaped, because it would mark a system channel.
pub fn encode(text: &str, is_first: bool, out: &mut String) {
    if text.is_empty() {
        return out.push_str(EMPTY);
    }
    if text.bytes().all(is_plain) {
        return out.push_str(text);
    }

    let is_normalized = is_nfc(text);
    // The previous character, or `None` if it was escaped.
    let mut previous = None;
    for (at, ch) in text.char_indices() {
        let before = &text[..at];
        let after = &text[at + ch.len_utf8()..];
        let is_literal = match ch {
            ' ' => {
                !before.is_empty()
                    && !after.is_empty()
                    && !before.ends_with(' ')
                    && !after.starts_with(' ')
            }
            '%' => text != EMPTY && !starts_with_hex_byte(after),
            '$' => !(is_first && at == 0),
            _ if ch.is_ascii() => is_plain(ch as u8),
            _ if is_invisible(ch) => previous.is_some_and(|previous| is_valid_joiner(previous, ch)),
            // In text that is not normalized, escape combining characters. Otherwise a decomposed
            // `ü` would look like the composed one.
            _ => is_normalized || is_stable_under_nfc(ch),
        };
        if is_literal {
            out.push(ch);
        } else {
            push_escaped(ch, out);
        }
        previous = is_literal.then_some(ch);
    }
}

/// Decodes a token. Returns `None` if the result is not UTF-8.
pub fn decode(token: &str) -> Option<Cow<'_, str>> {
    if token == EMPTY {
        return Some(Cow::Borrowed(""));
    }
    percent_decode_str(token).decode_utf8().ok()
}

/// Appends the percent-encoding of `ch`, with upper-case digits.
pub fn push_escaped(ch: char, out: &mut String) {
    out.extend(ch.encode_utf8(&mut [0; 4]).bytes().map(percent_encode_byte));
}

fn starts_with_hex_byte(text: &str) -> bool {
    text.as_bytes()
        .get(..2)
        .is_some_and(|digits| digits.iter().all(u8::is_ascii_hexdigit))
}

/// Returns whether a character is white space, a control character, a noncharacter, a replacement
/// character, or has the Unicode property `Default_Ignorable_Code_Point`. Stored names depend on
/// this set, so it must not change.
fn is_invisible(ch: char) -> bool {
    needs_escape(ch)
        || ch as u32 & 0xfffe == 0xfffe
        || matches!(ch,
            '\u{a0}' | '\u{ad}' | '\u{34f}' | '\u{115f}' | '\u{1160}' | '\u{1680}' | '\u{17b4}'
            | '\u{17b5}' | '\u{180b}'..='\u{180f}' | '\u{2000}'..='\u{200f}'
            | '\u{2028}'..='\u{202f}' | '\u{205f}'..='\u{206f}' | '\u{2800}' | '\u{3000}'
            | '\u{3164}' | '\u{fdd0}'..='\u{fdef}' | '\u{fe00}'..='\u{fe0f}' | '\u{feff}'
            | '\u{ffa0}' | '\u{fff0}'..='\u{fffd}' | '\u{1bca0}'..='\u{1bca3}'
            | '\u{1d173}'..='\u{1d17a}' | '\u{e0000}'..='\u{e0fff}')
}

/// Returns whether `ch` is a joiner or variation selector that can change how `previous` is drawn.
/// This happens in Arabic and Indic scripts and in emoji.
fn is_valid_joiner(previous: char, ch: char) -> bool {
    match previous {
        '\u{600}'..='\u{dff}' => matches!(ch, '\u{200c}' | '\u{200d}'),
        '\u{2190}'..='\u{2bff}' | '\u{1f000}'..='\u{1faff}' => {
            matches!(ch, '\u{200d}' | '\u{fe0e}' | '\u{fe0f}')
        }
        '\u{fe0f}' => ch == '\u{200d}',
        _ => false,
    }
}

/// Returns whether Normalization Form C (UAX #15) leaves `ch` unchanged regardless of the preceding
/// character.
fn is_stable_under_nfc(ch: char) -> bool {
    canonical_combining_class(ch) == 0 && is_nfc_quick(std::iter::once(ch)) == IsNormalized::Yes
}

#[cfg(test)]
mod tests {
    use super::*;
    use proptest::prelude::*;

    fn encoded(text: &str) -> String {
        let mut token = String::new();
        encode(text, true, &mut token);
        token
    }

    #[test]
    fn visible_text_is_not_escaped() {
        for text in [
            "büro",
            "детская комната",
            "告警",
            "Bob's lamp (left)",
            "50%",
            "a$b",
            "❤️",
            "🏳️‍🌈",
            "می‌خواهم",
        ] {
            assert_eq!(encoded(text), text);
        }
    }

    #[test]
    fn syntax_and_invisible_text_are_escaped() {
        for (text, token) in [
            ("v1.2", "v1%2E2"),
            (" a  b ", "%20a%20%20b%20"),
            ("$SYS", "%24SYS"),
            ("%41", "%2541"),
            ("%", "%25"),
            ("bu\u{308}ro", "bu%CC%88ro"),
            ("офис\u{200d}", "офис%E2%80%8D"),
            ("a\u{a0}b", "a%C2%A0b"),
        ] {
            assert_eq!(encoded(text), token);
        }
    }

    #[test]
    fn controls_and_non_space_whitespace_are_escaped() {
        for ch in
            ('\0'..=char::MAX).filter(|ch| (ch.is_whitespace() || ch.is_control()) && *ch != ' ')
        {
            assert!(encoded(&format!("a{ch}b")).starts_with("a%"), "{ch:?}");
        }
    }

    proptest! {
        #[test]
        fn tokens_round_trip(text in "([a4 %.$ü❤\u{308}\u{200d}\u{fe0f}]|%2E|%25){0,8}|.{0,8}") {
            let token = encoded(&text);
            prop_assert_eq!(decode(&token), Some(text.into()));
        }
    }
}
