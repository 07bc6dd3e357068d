//! The tokenizer, which splits messages and queries into words.
//!
//! A word is a run of letters and digits, without case and accents. Scripts that do not separate
//! their words with spaces yield each character and each pair of adjacent characters (bigrams).

use hubbub_shared::protocol::error::{Code, ProtocolError};
use hubbub_shared::protocol::limits::MAX_SEARCH_WORDS;
use std::borrow::Cow;
use unicode_normalization::UnicodeNormalization;
use unicode_normalization::char::is_combining_mark;

/// The distinct words of a query. There is at least one.
#[derive(Debug, Clone)]
pub struct Words(pub(super) Vec<String>);

impl Words {
    /// Splits `text` into words. No character has a special meaning.
    ///
    /// # Errors
    ///
    /// `bad-argument` if there is no word, and `too-many` above [`MAX_SEARCH_WORDS`].
    pub fn parse(text: &str) -> Result<Words, ProtocolError> {
        let mut words: Vec<String> = Vec::new();
        for_each_word(text, &mut |word| {
            if words.len() <= MAX_SEARCH_WORDS && !words.iter().any(|known| known == word) {
                words.push(word.to_owned());
            }
        });

        if words.is_empty() {
            return Err(ProtocolError::bad_argument(
                "a search needs a word of letters or digits, as in: search cert expired",
            ));
        }
        if words.len() > MAX_SEARCH_WORDS {
            let message = format!("a search can have at most {MAX_SEARCH_WORDS} words");
            return Err(ProtocolError::new(Code::TooMany, message));
        }
        Ok(Words(words))
    }
}

/// Calls `visit` with each word of `text`. Skips ANSI control sequences, such as colors.
pub(super) fn for_each_word(text: &str, visit: &mut dyn FnMut(&str)) {
    let mut folded = String::with_capacity(text.len());
    for (index, mut part) in text.split('\x1b').enumerate() {
        if index > 0
            && let Some(sequence) = part.strip_prefix('[')
        {
            // ECMA-48, section 5.4: parameter and intermediate bytes, then one final byte.
            let rest = sequence.trim_start_matches(|c| matches!(c, ' '..='?'));
            part = rest.get(1..).unwrap_or(rest);
        }
        fold(part, &mut folded);
    }

    // The offsets of the current word, and of the previous character if it starts a bigram.
    let mut word = None;
    let mut bigram = None;
    for (at, c) in folded.char_indices() {
        let is_letter = c.is_alphanumeric() || !c.is_ascii() && is_combining_mark(c);
        if is_letter && !is_unspaced(c) {
            word.get_or_insert(at);
            bigram = None;
            continue;
        }

        if let Some(start) = word.take() {
            visit(&folded[start..at]);
        }
        if is_letter {
            let end = at + c.len_utf8();
            visit(&folded[at..end]);
            if let Some(start) = bigram {
                visit(&folded[start..end]);
            }
        }
        bigram = is_letter.then_some(at);
    }
    if let Some(start) = word {
        visit(&folded[start..]);
    }
}

/// Returns the searchable text of a JSON value, which may be truncated or followed by other text.
///
/// Of objects and arrays, only the string values are kept, as in PostgreSQL's `to_tsvector`. Keys
/// and numbers would fill the index and the results with sensor readings.
pub(super) fn json_text(json: &str) -> String {
    let mut text = String::new();
    let mut rest = json;
    let mut depth = 0_usize;
    while let Some(at) = rest.bytes().position(|byte| b"\"{}[]".contains(&byte)) {
        if depth == 0 {
            text.extend([&rest[..at], " "]);
        }
        let delimiter = rest.as_bytes()[at];
        rest = &rest[at + 1..];
        match delimiter {
            b'{' | b'[' => depth += 1,
            b'}' | b']' => depth = depth.saturating_sub(1),
            _ => {
                let string;
                (string, rest) = split_string(rest);
                if depth == 0 || !rest.trim_start().starts_with(':') {
                    text.extend([&unescape(string), " "]);
                }
            }
        }
    }
    if depth == 0 {
        text.push_str(rest);
    }
    text
}

/// Splits a JSON text at the quote that closes the string in which it starts.
fn split_string(json: &str) -> (&str, &str) {
    let mut is_escaped = false;
    let end = json.bytes().position(|byte| {
        let is_end = byte == b'"' && !is_escaped;
        is_escaped = byte == b'\\' && !is_escaped;
        is_end
    });
    end.map_or((json, ""), |end| (&json[..end], &json[end + 1..]))
}

/// Replaces the escape sequences in a JSON string.
fn unescape(json: &str) -> Cow<'_, str> {
    if !json.contains('\\') {
        return json.into();
    }

    let code_unit = |text: &str| u16::from_str_radix(text.strip_prefix("\\u")?.get(..4)?, 16).ok();
    let mut text = String::with_capacity(json.len());
    let mut rest = json;
    while let Some(at) = rest.find('\\') {
        text.push_str(&rest[..at]);
        rest = &rest[at..];

        let units = std::iter::from_fn(|| code_unit(rest).inspect(|_| rest = &rest[6..]));
        let length = text.len();
        text.extend(char::decode_utf16(units).map(|c| c.unwrap_or(' ')));
        if text.len() == length {
            // All other escapes stand for characters that separate words.
            text.push(' ');
            rest = rest.get(2..).unwrap_or(&rest[1..]);
        }
    }
    (text + rest).into()
}

/// Appends `text` to `folded` in lowercase, without accents, and with compatibility characters such
/// as ligatures replaced.
fn fold(text: &str, folded: &mut String) {
    if text.is_ascii() {
        let start = folded.len();
        folded.push_str(text);
        folded[start..].make_ascii_lowercase();
        return;
    }

    // Combining diacritical marks, and variation selectors.
    let is_ignored = |c: &char| matches!(c, '\u{300}'..='\u{36f}' | '\u{fe00}'..='\u{fe0f}');
    let lowercase = text.nfkd().flat_map(char::to_lowercase);
    for c in lowercase.filter(|c| !is_ignored(c)).nfc() {
        // Unicode does not decompose these letters.
        match c {
            'ß' => folded.push_str("ss"),
            'ς' => folded.push('σ'),
            'ø' => folded.push('o'),
            'ł' => folded.push('l'),
            'đ' => folded.push('d'),
            'ı' => folded.push('i'),
            _ => folded.push(c),
        }
    }
}

/// Returns `true` for Thai, Lao, Myanmar, Khmer, Chinese and Japanese, and for Korean, which joins
/// particles to its words.
fn is_unspaced(c: char) -> bool {
    matches!(c,
        '\u{e00}'..='\u{eff}'
        | '\u{1000}'..='\u{109f}'
        | '\u{1780}'..='\u{17ff}'
        | '\u{3005}'..='\u{9fff}'
        | '\u{ac00}'..='\u{d7af}'
        | '\u{f900}'..='\u{faff}'
        | '\u{20000}'..='\u{3ffff}')
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn splits_and_folds_words() {
        for (json, expected) in [
            ("Cert EXPIRED: db_1.example", "cert expired db 1 example"),
            (
                "Größe, CAFÉ cafe\u{301} ﬁn Łódź",
                "grosse cafe cafe fin lodz",
            ),
            ("ΟΔΟΣ οδός", "οδοσ οδοσ"),
            ("नमस्ते ⚠️ok", "नमस्ते ok"),
            ("TLS証明書。が", "tls 証 明 証明 書 明書 が"),
            (r#""\u001b[1;31mfail\u001b[0med""#, "failed"),
            (
                r#"{"a":"x\ny\\n \u00e9\ud840\udc00\ud840z"}"#,
                "x y n e 𠀀 z",
            ),
            (r#"{"n" : 1,"a":[2,{"b":"c\"d"}]} e"#, "c d e"),
            (r#"["cut \u00"#, "cut 00"),
            (r#""\é\"#, "e"),
        ] {
            let mut words = Vec::new();
            for_each_word(&json_text(json), &mut |word| words.push(word.to_owned()));
            assert_eq!(words.join(" "), expected);
        }
    }
}
