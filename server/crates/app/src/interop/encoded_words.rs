//! Decodes the encoded words (RFC 2047) in headers of mail and HTTP.

use base64::engine::general_purpose::{GeneralPurpose, NO_PAD, STANDARD, STANDARD_NO_PAD};
use base64::{Engine, alphabet};
use hubbub_shared::encoding::lossy::{self, Charset};

/// Replaces each `=?CHARSET?B|Q?TEXT?=` in `text`. Also accepts what the RFC forbids but senders
/// do: words without spaces around them, and a character that is split between two words.
pub fn decode_words(mut text: &str) -> String {
    let mut decoded = String::new();
    while let Some(start) = text.find("=?") {
        decoded += &text[..start];
        let Some((mut word, mut rest)) = Word::parse(&text[start..]) else {
            decoded += "=?";
            text = &text[start + 2..];
            continue;
        };

        // White space between two words is not part of the text.
        while let Some((next, after)) = Word::parse(rest.trim_start()) {
            if next.charset == word.charset {
                word.base64 = word.base64 + " " + &next.base64;
            } else {
                decoded += &std::mem::replace(&mut word, next).into_text();
            }
            rest = after;
        }
        decoded += &word.into_text();
        text = rest;
    }
    decoded + text
}

struct Word {
    /// `None` for UTF-8, and for a name that is unknown.
    charset: Option<Charset>,
    /// The content of adjacent words, separated by spaces.
    base64: String,
}

impl Word {
    /// Returns the word at the start of `text`, and what follows it. Invalid Base64 stays as it is.
    fn parse(text: &str) -> Option<(Word, &str)> {
        let (label, rest) = text.strip_prefix("=?")?.split_once('?')?;
        let (coding, rest) = rest.split_once('?')?;
        let to_base64: fn(&str) -> String = match coding {
            "b" | "B" => |text| text.replace([' ', '\t'], ""),
            "q" | "Q" => |text| STANDARD.encode(decode_q(text)),
            _ => return None,
        };
        let (encoded, rest) = rest.split_once("?=").unwrap_or((rest, ""));
        // A language may follow the name (RFC 2231).
        let name = label.split('*').next()?.to_ascii_lowercase();
        let word = Word {
            charset: lossy::declared_charset(&name.replace("cp932", "ms932")),
            base64: to_base64(encoded),
        };
        Some((word, rest))
    }

    fn into_text(self) -> String {
        let bytes = decode_b(&self.base64);
        let text = lossy::decode_as(&bytes, self.charset);
        match self.charset.map(Charset::name) {
            // This decoder reports an error between two words, because escape sequences meet there.
            Some("ISO-2022-JP") => text.replace('\u{fffd}', ""),
            _ => text.into_owned(),
        }
    }
}

/// Decodes words one by one, or as one text if any of them is invalid by itself.
fn decode_b(words: &str) -> Vec<u8> {
    let is_valid = |part| STANDARD_NO_PAD.decode(part).is_ok();
    let are_whole = words.split([' ', '=']).all(is_valid);
    let joined = words.replace(' ', if are_whole { "=" } else { "" });
    let config = NO_PAD.with_decode_allow_trailing_bits(true);
    let lenient = GeneralPurpose::new(&alphabet::STANDARD, config);
    let decode = |part: &str| lenient.decode(part).unwrap_or_else(|_| part.into());
    joined.split('=').flat_map(decode).collect()
}

/// The Q encoding is percent-encoding with `=` in place of `%`, and `_` for a space.
fn decode_q(encoded: &str) -> Vec<u8> {
    let escaped = encoded.replace('_', " ").replace('%', "%25");
    percent_encoding::percent_decode_str(&escaped.replace('=', "%")).collect()
}
