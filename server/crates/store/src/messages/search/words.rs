//! The tokenizer, which splits messages and queries into words.
//!
//! A word is a run of letters and digits, without case and optional marks. In scripts that do not
//! separate their words with spaces, such a run can be a whole sentence.

use hubbub_shared::encoding::terminal;
use std::borrow::Cow;
use unicode_normalization::UnicodeNormalization;
use unicode_normalization::char::is_combining_mark;

/// Separates the parts of a message that a phrase cannot span, such as its title and its text.
pub(super) const FIELD_END: &str = "\0";
/// Stands for every invisible boundary between words in a [folded](fold) text.
pub(super) const ZERO_WIDTH_SPACE: char = '\u{200b}';

/// A word in a [folded](fold) text.
pub(super) struct Word<'a> {
    /// The text between the previous word and this one.
    pub separator: &'a str,
    pub text: &'a str,
    /// The `t` or `z` after a number, as in `2026-05-01t09:30z`, or else empty.
    pub suffix: &'a str,
    /// Whether a number and a dot precede this word.
    pub continues_number: bool,
    /// All text after the suffix.
    pub rest: &'a str,
}

/// Returns the words of a [folded](fold) text.
pub(super) fn split(folded: &str) -> impl Iterator<Item = Word<'_>> {
    let is_letter = |c: char| c.is_alphanumeric() || !c.is_ascii() && is_combining_mark(c);
    let is_digit = |c: char| c.is_ascii_digit();
    let continues_word = move |c| is_letter(c) && !is_digit(c) && !is_unspaced_letter(c);
    let mut rest = folded;
    let mut follows_number = false;
    std::iter::from_fn(move || {
        let mut start = rest.find(is_letter)?;
        // The `v` of a version is a separator, so that `1.2` finds `v1.2`.
        if matches!(rest.as_bytes()[start..], [b'v', b'0'..=b'9', ..]) {
            start += 1;
        }
        let (separator, tail) = rest.split_at(start);

        let digits = tail.find(|c| !is_digit(c)).unwrap_or(tail.len());
        let after_suffix = tail[digits..].strip_prefix(['t', 'z']);
        let has_suffix =
            digits > 0 && after_suffix.is_some_and(|after| !after.starts_with(continues_word));
        let end = if has_suffix {
            digits
        } else {
            let starts_unspaced = is_unspaced(tail);
            tail.find(|c| !is_letter(c) || is_unspaced_letter(c) != starts_unspaced)
                .unwrap_or(tail.len())
        };
        let suffix;
        (suffix, rest) = tail[end..].split_at(usize::from(has_suffix));
        let continues_number = follows_number && separator == ".";
        follows_number = end == digits && !has_suffix;
        Some(Word {
            separator,
            text: &tail[..end],
            suffix,
            continues_number,
            rest,
        })
    })
}

/// Returns `true` if `word` is in a script that does not separate its words with spaces.
pub(super) fn is_unspaced(word: &str) -> bool {
    word.starts_with(is_unspaced_letter)
}

/// Appends `text` to `folded` in lowercase, without optional marks and terminal escape sequences,
/// and with variants such as ligatures and full-width forms replaced.
pub(super) fn fold(text: &str, folded: &mut String) {
    // A terminal overwrites what precedes a carriage return, but some devices end their lines so.
    let lines = text.replace('\r', "\n");
    fold_characters(&terminal::render(&lines), folded);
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
            text.extend([&rest[..at], FIELD_END]);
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
                    text.extend([&unescape(string), FIELD_END]);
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
            // An escape stands for its punctuation, or else for a control character.
            let punctuation = rest.chars().nth(1).filter(char::is_ascii_punctuation);
            text.push(punctuation.unwrap_or(' '));
            rest = rest.get(2..).unwrap_or(&rest[1..]);
        }
    }
    (text + rest).into()
}

fn fold_characters(text: &str, folded: &mut String) {
    if text.is_ascii() {
        let start = folded.len();
        folded.push_str(text);
        folded[start..].make_ascii_lowercase();
        return;
    }

    let lowercase = text
        .chars()
        .flat_map(detach_symbol)
        .nfkd()
        .flat_map(char::to_lowercase);
    for c in lowercase.filter(|c| !is_optional(*c)).nfc() {
        // Unicode does not decompose these characters.
        match c {
            'ß' => folded.push_str("ss"),
            'æ' => folded.push_str("ae"),
            'œ' => folded.push_str("oe"),
            'ς' => folded.push('σ'),
            'ø' => folded.push('o'),
            'ł' => folded.push('l'),
            'đ' => folded.push('d'),
            'ı' => folded.push('i'),
            // Alef wasla, teh marbuta, alef maksura, and the Persian yeh and kaf.
            '\u{671}' => folded.push('\u{627}'),
            '\u{629}' => folded.push('\u{647}'),
            '\u{649}' | '\u{6cc}' => folded.push('\u{64a}'),
            '\u{6a9}' => folded.push('\u{643}'),
            // Arabic and Persian digits.
            '\u{660}'..='\u{669}' | '\u{6f0}'..='\u{6f9}' => {
                folded.extend(char::from_digit(u32::from(c) % 16, 10));
            }
            // Typographic punctuation, and the Hebrew geresh and maqaf.
            '‘' | '’' | '\u{5f3}' => folded.push('\''),
            '“' | '”' | '„' | '«' | '»' => folded.push('"'),
            '\u{2010}'..='\u{2015}' | '\u{2212}' | '\u{5be}' => folded.push('-'),
            // The zero-width space and non-joiner. Unspaced scripts use them inconsistently.
            ZERO_WIDTH_SPACE | '\u{200c}' if folded.ends_with(is_unspaced_letter) => {}
            // The non-joiner separates the parts of Persian words. Elsewhere, it only affects shapes.
            '\u{200c}' if folded.ends_with(|c| matches!(c, '\u{600}'..='\u{6ff}')) => {
                folded.push(ZERO_WIDTH_SPACE)
            }
            '\u{200c}' => {}
            _ => folded.push(c),
        }
    }
}

/// Keeps a symbol that decomposes into letters or digits, such as `№` or `①`, from joining the
/// adjacent words. Trademark signs and the emoji among such symbols only separate words.
fn detach_symbol(c: char) -> impl Iterator<Item = char> {
    let is_emoji = matches!(c, '™' | '℠' | 'ℹ' | 'Ⓜ' | '\u{20e3}' | '🅰'..='🆉');
    let is_symbol = matches!(c, '①'..='⓿')
        || !c.is_ascii() && !c.is_alphanumeric() && c.nfkd().any(char::is_alphanumeric);
    let edge = is_symbol.then_some(ZERO_WIDTH_SPACE);
    let c = if is_emoji { ZERO_WIDTH_SPACE } else { c };
    edge.into_iter().chain([c]).chain(edge)
}

/// Returns `true` for a character that people leave out when they type a word. The vowel signs of
/// Indic and Southeast Asian scripts and the Japanese voicing marks are not optional.
fn is_optional(c: char) -> bool {
    match c {
        // The marks of Latin, Greek, Cyrillic, Hebrew, Arabic, Syriac, Samaritan and Mandaic.
        '\u{300}'..='\u{74f}' | '\u{800}'..='\u{8ff}' if is_combining_mark(c) => true,
        // Further diacritical marks, Devanagari's nukta and accents, and the Arabic tatweel.
        '\u{1ab0}'..='\u{1aff}' | '\u{1dc0}'..='\u{1dff}' | '\u{20d0}'..='\u{20ff}' => true,
        '\u{fe20}'..='\u{fe2f}' | '\u{93c}' | '\u{951}'..='\u{954}' | '\u{640}' => true,
        // Variation selectors.
        '\u{180b}'..='\u{180f}' | '\u{fe00}'..='\u{fe0f}' | '\u{e0100}'..='\u{e01ef}' => true,
        // The soft hyphen, joiners and directional controls.
        '\u{ad}' | '\u{61c}' | '\u{200d}'..='\u{200f}' | '\u{202a}'..='\u{202e}' => true,
        '\u{2060}'..='\u{2069}' | '\u{feff}' => true,
        _ => false,
    }
}

/// Returns `true` for Thai, Lao, Myanmar, Khmer, the Tai scripts, Chinese, Japanese and Yi, and for
/// Korean, which joins particles to its words.
fn is_unspaced_letter(c: char) -> bool {
    !c.is_ascii()
        && matches!(c,
            '\u{e00}'..='\u{eff}'
            | '\u{1000}'..='\u{109f}'
            | '\u{1780}'..='\u{17ff}'
            | '\u{1950}'..='\u{1aaf}'
            | '\u{3005}'..='\u{a4cf}'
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
            ("boiler fault\rtemp 91", "boiler fault temp 91"),
            ("ΟΔΟΣ οδός", "οδοσ οδοσ"),
            ("नमस्ते ⚠️ok", "नमस्ते ok"),
            ("क्\u{200c}ष", "क्ष"),
            ("TLS証明書。が", "tls 証明書 が"),
            (r#""\u001b[1;31mfail\u001b[0med""#, "failed"),
            (
                r#"{"a":"x\ny\\n \u00e9\ud840\udc00\ud840z"}"#,
                "x y n e 𠀀 z",
            ),
            (r#"{"n" : 1,"a":[2,{"b":"c\"d"}]} e"#, "c d e"),
            (r#"["cut \u00"#, "cut 00"),
            (r#""\é\"#, "e"),
        ] {
            let mut folded = String::new();
            fold(&json_text(json), &mut folded);
            let words: Vec<_> = split(&folded).map(|word| word.text).collect();
            assert_eq!(words.join(" "), expected);
        }
    }
}
