//! Parses JSON as leniently as ntfy, which uses Go's decoder.

use super::{lossy, tree};
use serde::de::{Deserialize, Error, IgnoredAny};
use serde_json::{Map, Value};
use std::borrow::Cow;

/// Parses the value in `bytes`, and ignores what follows unless that is another one. Invalid UTF-8 is
/// read as Windows-1252, and an unpaired surrogate as U+FFFD.
pub fn parse(bytes: &[u8]) -> serde_json::Result<Value> {
    let text = repair(bytes);
    tree::check_keys(text.as_bytes())?;
    let mut values = serde_json::Deserializer::from_str(&text);
    let value = Value::deserialize(&mut values)?;
    if IgnoredAny::deserialize(&mut values).is_ok() {
        return Err(Error::custom("it has several values; send one per request"));
    }
    Ok(value)
}

/// Returns the text that [`parse`] reads for `bytes`.
pub fn repair(bytes: &[u8]) -> Cow<'_, str> {
    replace_unpaired_surrogates(lossy::decode(bytes))
}

/// Returns an object's non-null members with lowercased keys, or `None` if `value` is not an
/// object.
pub fn members(value: Value) -> Option<Map<String, Value>> {
    let Value::Object(object) = value else {
        return None;
    };
    let present = object.into_iter().filter(|(_, value)| !value.is_null());
    Some(
        present
            .map(|(key, value)| (key.to_ascii_lowercase(), value))
            .collect(),
    )
}

/// Replaces unpaired surrogate escapes with U+FFFD. Senders produce them by truncating a UTF-16
/// string in the middle of an emoji.
fn replace_unpaired_surrogates(mut text: Cow<'_, str>) -> Cow<'_, str> {
    let code_unit = |text: &str, at: usize| {
        u16::from_str_radix(text.get(at..at + 6)?.strip_prefix("\\u")?, 16).ok()
    };

    let mut at = 0;
    while let Some(offset) = text
        .as_bytes()
        .get(at..)
        .and_then(|rest| memchr::memchr(b'\\', rest))
    {
        at += offset;
        // Skip a surrogate pair (12 bytes), a replaced `\uXXXX` (6), or the start of any other
        // escape (2).
        at += match (code_unit(&text, at), code_unit(&text, at + 6)) {
            (Some(0xd800..=0xdbff), Some(0xdc00..=0xdfff)) => 12,
            (Some(0xd800..=0xdfff), _) => {
                text.to_mut().replace_range(at..at + 6, "\\ufffd");
                6
            }
            _ => 2,
        };
    }
    text
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_unpaired_surrogates_are_replaced() {
        let parsed = parse(br#""\ud83d\ud83d\ude00\ude00 \\ud83d \ud83d""#).expect("a string");
        assert_eq!(parsed, "\u{fffd}😀\u{fffd} \\ud83d \u{fffd}");
        assert!(parse("\"\\é\\".as_bytes()).is_err());
    }
}
