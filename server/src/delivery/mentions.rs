//! Finds the names that a message mentions: `@ann` anywhere in the text, or `ann:` at its start.

use hubbub_shared::encoding::Payload;
use hubbub_shared::names::fold_case;
use hubbub_shared::protocol::limits::MAX_NAME_BYTES;
use smallvec::SmallVec;

/// Only this many leading bytes of a payload are searched.
const MAX_SEARCH_BYTES: usize = 4 << 10;
/// The maximum number of names per message.
const MAX_MENTIONS: usize = 20;

/// Returns the case-folded words that are written as mentions. They need not name accounts.
///
/// Names inside structured JSON and binary payloads are data, not mentions.
#[inline]
pub(super) fn candidates(payload: Payload<'_>) -> SmallVec<[Box<str>; 1]> {
    let raw = match payload {
        Payload::Text(text) if !text.starts_with(['{', '[']) => text.as_bytes(),
        Payload::Json(json) if json.starts_with('"') => json.as_bytes(),
        _ => return SmallVec::new(),
    };
    let has = |byte, len: usize| memchr::memchr(byte, &raw[..len.min(raw.len())]).is_some();
    if !has(b'@', MAX_SEARCH_BYTES) && !has(b':', MAX_NAME_BYTES + 2) {
        return SmallVec::new();
    }

    let text = payload.to_text();
    parse(&text[..text.floor_char_boundary(MAX_SEARCH_BYTES)])
}

fn parse(text: &str) -> SmallVec<[Box<str>; 1]> {
    let is_name_char = |c: char| c.is_alphanumeric() || "_-.[]{}^|".contains(c);
    let split_name = |text: &'_ str| text.find(|c| !is_name_char(c)).unwrap_or(text.len());

    let (first, rest) = text.split_at(split_name(text));
    let addressed = (rest == ":" || rest.starts_with(": ")).then_some(first);
    // An `@` inside a word, as in an e-mail address, is not a mention.
    let tagged = text
        .match_indices('@')
        .filter(|(at, _)| !text[..*at].ends_with(char::is_alphanumeric))
        .map(|(at, _)| &text[at + 1..])
        // A dot after the name ends the sentence.
        .map(|rest| rest[..split_name(rest)].trim_end_matches('.'));

    addressed
        .into_iter()
        .chain(tagged)
        .filter(|name| (1..=MAX_NAME_BYTES).contains(&name.len()))
        .take(MAX_MENTIONS)
        .map(fold_case)
        .collect()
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
            (Payload::Bytes(b"@ann"), &[]),
        ] {
            let names = candidates(payload);
            let names: Vec<&str> = names.iter().map(|name| &**name).collect();
            assert_eq!(names, expected, "{payload:?}");
        }
    }
}
