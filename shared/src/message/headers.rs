//! Message headers: string names and values, stored as a JSON object.

use crate::encoding::scan::{Scanner, parse_string};
use crate::message::{alert, amendment};
use crate::protocol::error::{Code, ProtocolError};
use crate::protocol::limits::MAX_HEADERS;
use schemars::JsonSchema;
use serde::de::Error;
use serde::{Deserialize, Deserializer, Serialize, Serializer};
use serde_json::value::RawValue;
use std::borrow::Cow;

/// The header that marks a binary payload, which text encodings carry as Base64. The apps of the
/// ntfy notification service also recognize it.
pub const BASE64: (&str, &str) = ("encoding", "base64");

/// The headers of a message whose only header is [`BASE64`], as JSON.
pub const ONLY_BASE64: &str = r#"{"encoding":"base64"}"#;

/// The header that marks a redelivery. Its value is the number of members of an MQTT shared
/// subscription that received the message without acknowledging it.
pub const MQTT_ATTEMPTS: &str = "mqtt-attempts";

/// The headers that only the hub may set, because it or its clients rely on them.
pub const RESERVED: [&str; 12] = [
    alert::ANSWER,
    alert::CHANGE,
    alert::CHOICES,
    alert::COMBINED,
    alert::COUNT,
    alert::DUPLICATE,
    alert::HOPS,
    alert::ID,
    alert::MONITOR,
    amendment::DELETED_BY,
    amendment::EDITED,
    MQTT_ATTEMPTS,
];

const INVALID_HEADERS: &str = r#"headers must be an object of strings, such as {"k":"v"}"#;

/// The headers of a message, in the order in which they were published.
///
/// They are stored as a JSON object of strings, so that encoders can copy them without parsing.
/// Lookups take linear time.
#[derive(Debug, Clone, Default, PartialEq, Eq, JsonSchema)]
#[schemars(
    with = "std::collections::BTreeMap<String, String>",
    description = "Header names and their values."
)]
pub struct Headers<'a>(Option<Cow<'a, str>>);

impl<'a> Headers<'a> {
    /// Validates and wraps the headers that a publisher has supplied, as a JSON object of strings.
    ///
    /// # Errors
    ///
    /// Returns `bad-argument` if a value is not a string, a name is repeated or [`RESERVED`], or an
    /// [`alert`] header is invalid, and `too-many` if there are more than [`MAX_HEADERS`] headers.
    pub fn parse(json: &'a str) -> Result<Headers<'a>, ProtocolError> {
        Headers::parse_without(json, &RESERVED, MAX_HEADERS)
    }

    /// Validates and wraps the headers of a message that a hub has stored.
    ///
    /// # Errors
    ///
    /// Fails like [`Headers::parse`], except that [`RESERVED`] names are allowed, and that the
    /// limit is doubled to leave room for the headers that the hub adds.
    pub fn parse_stored(json: &'a str) -> Result<Headers<'a>, ProtocolError> {
        Headers::parse_without(json, &[], 2 * MAX_HEADERS)
    }

    #[inline]
    fn parse_without(
        json: &'a str,
        reserved: &[&str],
        max: usize,
    ) -> Result<Headers<'a>, ProtocolError> {
        let mut is_unique = true;
        let mut names = Vec::new();
        let is_valid = scan_strings(json, |name| {
            if names.len() <= max {
                let name = unescape(name);
                is_unique &= !names.contains(&name);
                names.push(name);
            }
        });
        if !is_valid || !is_unique {
            return Err(ProtocolError::bad_argument(INVALID_HEADERS));
        }
        if names.len() > max {
            return Err(ProtocolError::new(
                Code::TooMany,
                format!("a message may have at most {max} headers"),
            ));
        }
        if let Some(name) = names.iter().find(|name| reserved.contains(&name.as_ref())) {
            return Err(ProtocolError::bad_argument(format!(
                "only the hub can set the header {name}; remove or rename it"
            )));
        }

        let headers = Headers(Some(json.into()));
        if names.iter().any(|name| name == alert::STATE) {
            alert::validate(&headers)?;
        }
        Ok(headers)
    }

    /// Wraps JSON that has already been validated, such as the result of [`Headers::as_json`].
    #[inline]
    pub fn trusted(json: Option<impl Into<Cow<'a, str>>>) -> Headers<'a> {
        Headers(json.map(Into::into))
    }

    /// Returns the JSON object, or `None` if the message has no headers.
    #[inline]
    pub fn as_json(&self) -> Option<&str> {
        self.0.as_deref()
    }

    /// Returns `true` if the headers are absent. An empty object counts as present.
    pub fn is_none(&self) -> bool {
        self.0.is_none()
    }

    /// Returns the length of the JSON object in bytes.
    pub fn byte_len(&self) -> usize {
        self.as_json().map_or(0, str::len)
    }

    /// Returns the value of a header.
    pub fn get(&self, name: &str) -> Option<Cow<'_, str>> {
        if !self.may_have(name) {
            return None;
        }

        let mut found = None;
        self.scan(|key, value| found = found.or((key == name).then_some(value)));
        parse_string(found?)
    }

    /// Returns `true` if the [`BASE64`] header is present.
    #[inline]
    pub fn is_base64(&self) -> bool {
        !self.is_none() && self.get(BASE64.0).as_deref() == Some(BASE64.1)
    }

    /// Calls `visit` with the name and value of each header.
    pub fn for_each<'s>(&'s self, mut visit: impl FnMut(&str, Cow<'s, str>)) {
        self.scan(|name, value| visit(name, parse_string(value).unwrap_or_default()));
    }

    /// Sets a header, replacing any previous value. Does not enforce [`MAX_HEADERS`], which applies
    /// only to publishers.
    pub fn set(&mut self, name: &str, value: &str) {
        self.remove(name);
        self.append(name, value);
    }

    /// Appends a header without checking for an existing one of the same name.
    pub fn append(&mut self, name: &str, value: &str) {
        let json = self.0.get_or_insert(Cow::Borrowed("{}")).to_mut();
        // Remove the closing brace and any whitespace before it.
        json.truncate(json.rfind(['"', '{']).map_or(0, |last| last + 1));
        if json.ends_with('"') {
            json.push(',');
        }
        for (text, end) in [(name, ":"), (value, "}")] {
            if text
                .bytes()
                .any(|byte| byte < b' ' || byte == b'"' || byte == b'\\')
            {
                json.extend([&serde_json::Value::from(text).to_string(), end]);
            } else {
                json.extend(["\"", text, "\"", end]);
            }
        }
    }

    /// Removes a header and returns its value.
    pub fn remove(&mut self, name: &str) -> Option<String> {
        let removed = self.get(name)?.into_owned();
        let mut rest = Headers::default();
        self.for_each(|key, value| {
            if key != name {
                rest.append(key, &value);
            }
        });
        *self = rest;
        Some(removed)
    }

    /// Converts to owned headers, copying them if they are borrowed.
    pub fn into_owned(self) -> Headers<'static> {
        Headers::trusted(self.0.map(Cow::into_owned))
    }

    /// Returns `false` if the JSON contains neither `name` nor an escape that could hide it. This is
    /// much cheaper than parsing.
    fn may_have(&self, name: &str) -> bool {
        let json = self.as_json().unwrap_or_default().as_bytes();
        name.bytes().next().is_none_or(|first| {
            memchr::memchr2_iter(first, b'\\', json)
                .any(|at| json[at] == b'\\' || json[at..].starts_with(name.as_bytes()))
        })
    }

    /// Calls `visit` with each name and its raw JSON value. Stops at the first syntax error.
    #[inline]
    fn scan<'s>(&'s self, mut visit: impl FnMut(&str, &'s str)) {
        let Some(json) = self.as_json() else {
            return;
        };
        let _ = Scanner::new(json).object(|name, value| visit(&unescape(name), value));
    }
}

/// Returns `true` if `json` is an object of strings. Calls `visit` with each raw name, without its
/// quotes.
#[inline]
fn scan_strings<'a>(json: &'a str, mut visit: impl FnMut(&'a str)) -> bool {
    let mut has_only_strings = true;
    let object = Scanner::new(json).object(|name, value| {
        has_only_strings &= value.starts_with('"');
        visit(name);
    });
    object.is_ok() && has_only_strings
}

/// Unescapes a JSON key given without its quotes.
fn unescape(name: &str) -> Cow<'_, str> {
    let resolved = name
        .contains('\\')
        .then(|| serde_json::from_str(&format!("\"{name}\"")).ok());
    resolved.flatten().map_or(name.into(), Cow::Owned)
}

impl Serialize for Headers<'_> {
    fn serialize<S: Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
        // Re-encode the entries, because the raw JSON may contain line breaks.
        let mut entries = Vec::new();
        self.for_each(|name, value| entries.push((name.to_owned(), value)));
        serializer.collect_map(entries)
    }
}

impl<'de> Deserialize<'de> for Headers<'_> {
    /// Accepts any object of strings, without the checks of [`Headers::parse`], so that stored
    /// messages remain readable.
    ///
    /// A stored message can fail those checks, because the hub adds headers to a dead letter,
    /// which may then exceed [`MAX_HEADERS`].
    fn deserialize<D: Deserializer<'de>>(deserializer: D) -> Result<Self, D::Error> {
        let Some(json) = Option::<Box<RawValue>>::deserialize(deserializer)? else {
            return Ok(Headers(None));
        };
        if !scan_strings(json.get(), |_| {}) {
            return Err(D::Error::custom(INVALID_HEADERS));
        }
        Ok(Headers(Some(Box::<str>::from(json).into_string().into())))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn mutation_preserves_order_and_valid_json() {
        let mut headers =
            Headers::parse("{ \"z\": \"{\",\n \"\\u0061\": \"1\" } ").expect("valid headers");
        headers.set("b\"", "\n\\");
        headers.set("a", "2");
        assert_eq!(headers.as_json(), Some(r#"{"z":"{","b\"":"\n\\","a":"2"}"#));
        assert_eq!(
            serde_json::to_string(&headers).ok().as_deref(),
            headers.as_json()
        );
        assert_eq!(
            ["z", "b\"", "a"].map(|name| headers.remove(name).expect(name)),
            ["{", "\n\\", "2"]
        );
        assert!(headers.is_none() && serde_json::from_str::<Headers<'_>>(r#"{"a":1}"#).is_err());

        let mut headers = Headers::parse("{ }").expect("valid headers");
        headers.set("a", "");
        assert_eq!(headers.as_json(), Some(r#"{"a":""}"#));
    }

    #[test]
    fn lookup_matches_whole_names_however_they_are_spelled() {
        for (json, name, expected) in [
            (r#"{"aa":"0","ab":"1"}"#, "ab", Some("1")),
            (r#"{"\u0061b":"1"}"#, "ab", Some("1")),
            (r#"{"a\/b":"1"}"#, "a/b", Some("1")),
            (r#"{"":"1"}"#, "", Some("1")),
            (r#"{"abc":"ab"}"#, "ab", None),
        ] {
            let headers = Headers::parse(json).expect("valid headers");
            assert_eq!(headers.get(name).as_deref(), expected, "{json}");
        }
    }

    #[test]
    fn duplicate_names_fail_to_parse_but_can_be_deserialized() {
        let json = r#"{"a":"1","\u0061":"2"}"#;
        assert!(Headers::parse(json).is_err());

        let sent = serde_json::to_string(&Headers::trusted(Some(json))).expect("headers serialize");
        let received: Headers<'_> = serde_json::from_str(&sent).expect("headers deserialize");
        assert_eq!(received.get("a").as_deref(), Some("1"));
    }
}
