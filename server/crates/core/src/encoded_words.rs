//! Decodes the encoded words (RFC 2047) in headers of mail and HTTP.

use base64::Engine;
use base64::engine::general_purpose::STANDARD_PAD_INDIFFERENT;
use charset::Charset;
use hubbub_shared::encoding::lossy;

/// Ends each word in ISO-2022-JP. Its decoder rejects the escape sequence that would follow.
const RESET_TO_ASCII: &[u8] = b"\x1b(B";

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
            if next.charset == word.charset && !word.bytes.ends_with(RESET_TO_ASCII) {
                word.bytes.extend(next.bytes);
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
    bytes: Vec<u8>,
}

impl Word {
    /// Returns the word at the start of `text`, and what follows it. Invalid Base64 stays as it is.
    fn parse(text: &str) -> Option<(Word, &str)> {
        let (label, rest) = text.strip_prefix("=?")?.split_once('?')?;
        let (coding, rest) = rest.split_once('?')?;
        let decode = match coding {
            "b" | "B" => decode_b,
            "q" | "Q" => decode_q,
            _ => return None,
        };
        let (encoded, rest) = rest.split_once("?=").unwrap_or((rest, ""));
        let charset = Charset::for_label_no_replacement(label.as_bytes());
        let word = Word {
            charset: charset.filter(|charset| charset.name() != "UTF-8"),
            bytes: decode(encoded),
        };
        Some((word, rest))
    }

    fn into_text(self) -> String {
        match self.charset {
            Some(charset) => charset.decode(&self.bytes).0.into_owned(),
            None => lossy::decode(&self.bytes).into_owned(),
        }
    }
}

fn decode_b(encoded: &str) -> Vec<u8> {
    let bytes = STANDARD_PAD_INDIFFERENT.decode(encoded.replace(' ', ""));
    bytes.unwrap_or_else(|_| encoded.into())
}

/// The Q encoding is percent-encoding with `=` in place of `%`, and `_` for a space.
fn decode_q(encoded: &str) -> Vec<u8> {
    let escaped = encoded.replace('_', " ").replace('%', "%25");
    percent_encoding::percent_decode_str(&escaped.replace('=', "%")).collect()
}
