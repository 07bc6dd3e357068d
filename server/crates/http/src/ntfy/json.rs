//! Parses JSON as leniently as ntfy, which uses Go's decoder.

use hubbub_shared::encoding::{lossy, tree};
use serde::de::{Deserialize, Error, IgnoredAny};
use serde_json::{Map, Value};
use std::borrow::Cow;

/// The fields that [`describe`] omits, because they are settings or are shown elsewhere.
const SETTINGS: &str = "appid as_user channel firebase icon_emoji icon_url link_names mrkdwn parse \
    priority template thread_ts title unfurl_links unfurl_media unifiedpush username";
/// How the names of credentials end, in lower case and without separators.
const CREDENTIALS: &str =
    "accesskey apikey auth authorization password privatekey secret secretkey token";

/// Parses the value in `bytes`, and ignores what follows unless that is another one. Invalid UTF-8 is
/// read as Windows-1252, and an unpaired surrogate as U+FFFD.
pub(crate) fn parse(bytes: &[u8]) -> serde_json::Result<Value> {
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
pub(crate) fn repair(bytes: &[u8]) -> Cow<'_, str> {
    replace_unpaired_surrogates(lossy::decode(bytes))
}

/// Returns an object's non-null members with lowercased keys, or `None` if `value` is not an
/// object.
pub(super) fn members(value: Value) -> Option<Map<String, Value>> {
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

/// Returns a line of text for a field that a format does not know, so that it is not lost. Returns
/// `None` for a setting or a credential.
pub(crate) fn describe(name: &str, value: &Value) -> Option<String> {
    let name = name.trim();
    let is_setting = SETTINGS.split(' ').any(|it| name.eq_ignore_ascii_case(it));
    if is_setting || name.starts_with("extras") || is_credential(name) && value != "" {
        return None;
    }
    Some(match value {
        Value::String(text) if text.is_empty() => format!("{name}\n"),
        Value::String(text) => format!("{name}: {text}\n"),
        other => format!("{name}: {}\n", without_credentials(other)),
    })
}

fn is_credential(name: &str) -> bool {
    let name = name.to_ascii_lowercase().replace(['_', '-'], "");
    CREDENTIALS.split(' ').any(|suffix| name.ends_with(suffix))
}

/// Returns a copy without the members that hold credentials. The JSON parser's nesting limit bounds
/// the recursion.
fn without_credentials(value: &Value) -> Value {
    match value {
        Value::Array(items) => items.iter().map(without_credentials).collect(),
        Value::Object(members) => members
            .iter()
            .filter(|(name, _)| !is_credential(name))
            .map(|(name, value)| (name.as_str(), without_credentials(value)))
            .collect(),
        other => other.clone(),
    }
}

/// [Describes](describe) each of `fields`.
pub(crate) fn describe_all(fields: &Map<String, Value>) -> String {
    let lines = fields.iter().map(|(name, value)| describe(name, value));
    lines.flatten().collect()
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
    fn credentials_are_not_described() {
        let fields = serde_json::json!({
            "Token": "s", "api_key": "s", "config": [{"host": "db", "Password": "s"}], "lost token": "", "key": "OPS-1",
        });
        let text = describe_all(fields.as_object().expect("an object"));
        assert_eq!(
            text,
            "config: [{\"host\":\"db\"}]\nkey: OPS-1\nlost token\n"
        );
    }

    #[test]
    fn only_unpaired_surrogates_are_replaced() {
        let parsed = parse(br#""\ud83d\ud83d\ude00\ude00 \\ud83d \ud83d""#).expect("a string");
        assert_eq!(parsed, "\u{fffd}😀\u{fffd} \\ud83d \u{fffd}");
        assert!(parse("\"\\é\\".as_bytes()).is_err());
    }
}
