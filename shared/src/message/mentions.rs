//! Finds the names that a message mentions: `@ann` anywhere in the text, or `ann:` at its start.

use crate::encoding::Payload;
use crate::names::fold_case;
use crate::protocol::limits::MAX_NAME_BYTES;
use smallvec::SmallVec;

/// Only this many leading bytes of a payload are searched.
pub const MAX_SEARCH_BYTES: usize = 4 << 10;
/// The maximum number of names per message.
pub const MAX_MENTIONS: usize = 20;

/// Returns the case-folded words that are written as mentions. They need not name accounts.
///
/// Names inside structured JSON and binary payloads are data, not mentions.
#[inline]
pub fn candidates(payload: Payload<'_>) -> SmallVec<[Box<str>; 1]> {
    let raw = match payload {
        Payload::Text(text) if !is_structured(text) => text.as_bytes(),
        Payload::Json(json) if json.starts_with('"') => json.as_bytes(),
        _ => return SmallVec::new(),
    };
    let has = |byte, len: usize| memchr::memchr(byte, &raw[..len.min(raw.len())]).is_some();
    if !has(b'@', MAX_SEARCH_BYTES) && !has(b':', MAX_NAME_BYTES + 2) {
        return SmallVec::new();
    }

    let text = payload.to_text();
    if is_structured(&text) {
        return SmallVec::new();
    }
    parse(&text[..text.floor_char_boundary(MAX_SEARCH_BYTES)])
}

/// Returns `true` if a text starts like a JSON object or array, rather than like `[prod] disk full`.
#[inline]
fn is_structured(text: &str) -> bool {
    matches!(text.as_bytes(), [b'{', ..] | [b'[', b'{' | b'[' | b'"', ..])
}

fn parse(text: &str) -> SmallVec<[Box<str>; 1]> {
    let is_name_char = |c: char| c.is_ascii_alphanumeric() || "_-.[]{}^|".contains(c);
    let split_name = |text: &'_ str| text.find(|c| !is_name_char(c)).unwrap_or(text.len());

    let (first, rest) = text.split_at(split_name(text));
    let addressed =
        (rest == ":" || rest.starts_with(": ") || rest.starts_with(":\n")).then_some(first);
    // An `@` inside a word, as in an e-mail address, is not a mention.
    let tagged = text
        .match_indices('@')
        .filter(|(at, _)| !text[..*at].ends_with(|c: char| c.is_ascii_alphanumeric()))
        .map(|(at, _)| &text[at + 1..])
        .map(|rest| trim_punctuation(&rest[..split_name(rest)]));

    addressed
        .into_iter()
        .chain(tagged)
        .filter(|name| (1..=MAX_NAME_BYTES).contains(&name.len()))
        .take(MAX_MENTIONS)
        .map(fold_case)
        .collect()
}

/// Removes a dot that ends the sentence, and a bracket that was opened before the name.
fn trim_punctuation(word: &str) -> &str {
    let word = word.trim_end_matches('.');
    let closes_outer = |name: &&str| !name.contains('[');
    word.strip_suffix(']').filter(closes_outer).unwrap_or(word)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn finds_tagged_and_addressed_names() {
        for (payload, expected) in [
            (
                Payload::Text("Ann: ask @Bob, or (@c.d)."),
                &["ann", "bob", "c.d"][..],
            ),
            (Payload::Json(r#""look\n@ann.""#), &["ann"]),
            (Payload::Text("ann, mail bob@example.org"), &[]),
            (Payload::Text("https://example.org @"), &[]),
            (Payload::Json(r#"{"by":"@ann"}"#), &[]),
            (Payload::Text("[prod] [@ann] 你好@bob你好"), &["ann", "bob"]),
            (Payload::Text(r#"["@ann"]"#), &[]),
            (Payload::Bytes(b"@ann"), &[]),
        ] {
            let names = candidates(payload);
            let names: Vec<&str> = names.iter().map(|name| &**name).collect();
            assert_eq!(names, expected, "{payload:?}");
        }
    }
}
