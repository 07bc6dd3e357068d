//! Parsing of untrusted JSON into a [`Value`].
//!
//! With its feature `raw_value`, `serde_json` treats an object whose first key is `RESERVED_KEY`
//! as a string of embedded JSON, and parses that with a new nesting limit. A few kilobytes can then
//! overflow the stack, so such objects are rejected.

use serde::Deserialize;
use serde::de::Error;
use serde_json::{Deserializer, Value};

const RESERVED_KEY: &str = "$serde_json::private::RawValue";
/// The length of [`RESERVED_KEY`] with its quotes, if every character is written as `\uXXXX`.
const MAX_ESCAPED_BYTES: usize = 6 * RESERVED_KEY.len() + 2;

/// Parses a JSON text. Fails like [`serde_json::from_slice`], and like [`check_keys`].
pub fn parse(json: &[u8]) -> serde_json::Result<Value> {
    check_keys(json)?;
    serde_json::from_slice(json)
}

/// Fails if an object in `json` has the key that `serde_json` reserves. Call this before parsing
/// untrusted input into any type that contains a [`Value`].
pub fn check_keys(json: &[u8]) -> serde_json::Result<()> {
    // Any key counts, because a `Value` sorts its keys, and `from_value` interprets them again.
    for start in memchr::memchr2_iter(b'{', b',', json) {
        let rest = json[start + 1..].trim_ascii_start();
        let key = &rest[..rest.len().min(MAX_ESCAPED_BYTES)];
        if matches!(key, [b'"', b'$' | b'\\', ..])
            && String::deserialize(&mut Deserializer::from_slice(key))
                .is_ok_and(|key| key == RESERVED_KEY)
        {
            return Err(Error::custom(format!("the key {RESERVED_KEY} is reserved")));
        }
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn reserved_key_is_rejected_in_any_spelling() {
        let escaped = RESERVED_KEY.bytes().map(|byte| format!("\\u{byte:04x}"));
        for key in [RESERVED_KEY.to_owned(), escaped.collect()] {
            let json = format!("[{{\n \"{key}\":\"7\"}}]");
            let unchecked: Value = serde_json::from_str(&json).expect("JSON");
            assert_eq!(unchecked[0], 7, "serde_json no longer reserves the key");
            assert!(parse(json.as_bytes()).is_err());
            assert!(parse(format!(r#"{{"a":0,"{key}":"7"}}"#).as_bytes()).is_err());
        }
        assert!(parse(format!(r#"{{"$ref":"{RESERVED_KEY}"}}"#).as_bytes()).is_ok());
    }
}
