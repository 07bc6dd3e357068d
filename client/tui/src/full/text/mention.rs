//! Mention detection and case-insensitive substring search.

use hubbub_shared::encoding::json as wire;

/// Only this many leading bytes of a payload are searched for mentions.
const MAX_SEARCH_BYTES: usize = 32 << 10;

/// Returns `true` if the JSON payload `raw` is a string that contains one of `words` as a whole
/// word, ignoring ASCII case. Names inside structured JSON are data, not mentions.
pub(crate) fn mentions_any(raw: &str, words: &[String]) -> bool {
    let end = raw.floor_char_boundary(MAX_SEARCH_BYTES);
    // Truncate a long payload and add a closing quote. Drop trailing backslashes, which could
    // escape that quote.
    let truncated;
    let raw = if end < raw.len() {
        truncated = format!("{}\"", raw[..end].trim_end_matches('\\'));
        &truncated
    } else {
        raw
    };
    if !raw.starts_with('"')
        || !words
            .iter()
            .any(|word| find_ignore_case(raw, word, 0).is_some())
    {
        return false;
    }

    // Unescape before checking word boundaries. In raw JSON, a word after an escaped line break
    // would appear to be preceded by the letter `n`.
    let Some(text) = wire::parse_string(raw) else {
        return false;
    };
    words.iter().any(|word| contains_word(&text, word))
}

/// Returns `true` if `text` contains `word` as a whole word.
fn contains_word(text: &str, word: &str) -> bool {
    let mut from = 0;
    while let Some(pos) = find_ignore_case(text, word, from) {
        let end = pos + word.len();
        let is_word_char = |c: char| c.is_alphanumeric() || c == '_' || c == '-';
        // A dot before the word makes it part of a longer name. A dot after the word is allowed,
        // because it may end a sentence.
        let before = text[..pos].chars().next_back();
        let after = text[end..].chars().next();
        if !before.is_some_and(|c| is_word_char(c) || c == '.') && !after.is_some_and(is_word_char)
        {
            return true;
        }
        from = pos + text[pos..].chars().next().map_or(1, char::len_utf8);
    }
    false
}

/// Returns the offset of the first occurrence of `needle` at or after `from`, ignoring ASCII case.
pub(crate) fn find_ignore_case(text: &str, needle: &str, from: usize) -> Option<usize> {
    let text = text.as_bytes();
    let needle = needle.as_bytes();
    if needle.is_empty() || text.len() < needle.len() || from > text.len() - needle.len() {
        return None;
    }
    let lower = needle[0].to_ascii_lowercase();
    let upper = needle[0].to_ascii_uppercase();
    let starts = memchr::memchr2_iter(lower, upper, &text[from..=text.len() - needle.len()]);
    starts
        .map(|pos| from + pos)
        .find(|&pos| text[pos..pos + needle.len()].eq_ignore_ascii_case(needle))
}

#[cfg(test)]
mod tests {
    use super::*;
    use proptest::prelude::*;

    #[test]
    fn mention_must_be_whole_word_in_string() {
        let mentions_bob =
            |raw: &str| mentions_any(raw, &["bob".to_owned(), "deploy failed".to_owned()]);
        for raw in [
            r#""bob: hi""#,
            r#""hi Bob""#,
            r#""(BOB)""#,
            r#""thanks,\nbob.""#,
            r#""a Deploy failed!""#,
        ] {
            assert!(mentions_bob(raw), "{raw}");
        }
        for raw in [
            r#""bobby""#,
            r#""kebob""#,
            r#""bob-2""#,
            r#""b.bob""#,
            r#"{"user":"bob"}"#,
            "17",
            r#""""#,
        ] {
            assert!(!mentions_bob(raw), "{raw}");
        }
    }

    proptest! {
        #[test]
        fn reported_offset_is_real_match(
            text in any::<String>(),
            needle in "[a-zA-Zü日]{0,3}",
            from in 0usize..40,
        ) {
            if let Some(pos) = find_ignore_case(&text, &needle, from) {
                let tail = text[pos..].to_ascii_lowercase();
                prop_assert!(pos >= from && tail.starts_with(&needle.to_ascii_lowercase()));
            }
            let raw = serde_json::to_string(&text).expect("strings always serialize");
            mentions_any(&raw, &[needle]);
        }
    }
}
