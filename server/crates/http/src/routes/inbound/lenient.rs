//! Reads the bodies that shell scripts produce: forms, and JSON that was assembled by hand.

use crate::error::HttpError;
use crate::ntfy::json;
use crate::request::{check_json_size, declared_charset, form_pairs};
use bytes::Bytes;
use futures::FutureExt;
use hubbub_shared::encoding::lossy::{self, Charset};
use mediatype::MediaType;
use serde_json::{Map, Value};
use std::borrow::Cow;
use std::convert::Infallible;
use std::iter::Peekable;
use std::str::Chars;

/// The largest body that is repaired, in bytes. Escaping can make it six times as long.
const MAX_REPAIR_BYTES: usize = 1 << 20;

/// The member in which [`parse`] lists the unknown fields of a form, one per line. JSON cannot have
/// it, because its keys are lowercased.
pub(super) const OTHER_FIELDS: &str = "Other";

/// The fields of a body, and the name and content of each of its files.
type Form = (Value, Vec<(String, Bytes)>);

/// Parses a JSON body, or returns an object with the fields of a form that are in `names`, and with
/// [`OTHER_FIELDS`]. Fails like [`parse_json`], and with 400 if a multipart form is malformed.
pub(super) fn parse(body: &Bytes, content_type: &str, names: &[&str]) -> Result<Form, HttpError> {
    if let Ok(boundary) = multer::parse_boundary(content_type) {
        // The whole body is in memory, so the parser never has to wait.
        let fields = multipart_fields(body.clone(), boundary, names).now_or_never();
        return fields
            .and_then(Result::ok)
            .ok_or_else(|| HttpError::bad_request("the body is not a complete multipart form"));
    }

    // Otherwise `Content-Type` is no guide, because `curl -d` labels JSON as a form.
    if is_json(body) {
        return Ok((parse_json(body)?, Vec::new()));
    }
    let mut object = Map::new();
    for (name, value) in form_pairs(body, charset_of(content_type)) {
        insert_field(&mut object, &name, &value, names);
    }
    Ok((object.into(), Vec::new()))
}

fn charset_of(content_type: &str) -> Option<Charset> {
    declared_charset(&MediaType::parse(content_type).ok()?)
}

/// Adds a form's field to `object`, or to its member [`OTHER_FIELDS`] unless it is in `names`. Such
/// a field is often the rest of a text with an `&` in it.
fn insert_field(object: &mut Map<String, Value>, name: &str, value: &str, names: &[&str]) {
    if names.contains(&name) {
        object.insert(name.to_owned(), value.into());
    } else if let Value::String(lines) = object.entry(OTHER_FIELDS).or_insert("".into()) {
        lines.extend(json::describe(name, &value.into()));
    }
}

/// Returns `true` if a body starts like a JSON object or array, and so is not a form.
pub(super) fn is_json(body: &[u8]) -> bool {
    matches!(body.trim_ascii_start(), [b'{' | b'[', ..])
}

/// Parses JSON, [repairing](repair) it if necessary. Fails with 400 if that does not help, and with
/// 413 if it has too many values.
pub(super) fn parse_json(body: &[u8]) -> Result<Value, HttpError> {
    check_json_size(body)?;
    let mut parsed = json::parse(body);
    if parsed.is_err() && body.len() <= MAX_REPAIR_BYTES {
        let repaired = repair(&lossy::decode(body));
        check_json_size(repaired.as_bytes())?;
        parsed = json::parse(repaired.as_bytes()).or(parsed);
    }
    parsed.map(lowercase_keys).map_err(HttpError::not_json)
}

/// Returns a string as it is, nothing for `null`, and any other value as JSON.
pub(super) fn to_text(value: &Value) -> String {
    match value {
        Value::Null => String::new(),
        Value::String(text) => text.clone(),
        other => other.to_string(),
    }
}

/// Returns the elements of an array, or else the value itself.
pub(super) fn one_or_many(value: &Value) -> &[Value] {
    value
        .as_array()
        .map_or(std::slice::from_ref(value), Vec::as_slice)
}

/// Returns the value that a string contains as JSON, or else the value itself.
pub(super) fn unquote(value: &Value) -> Cow<'_, Value> {
    let parsed = value
        .as_str()
        .and_then(|json| parse_json(json.as_bytes()).ok());
    parsed.map_or(Cow::Borrowed(value), Cow::Owned)
}

async fn multipart_fields(body: Bytes, boundary: String, names: &[&str]) -> multer::Result<Form> {
    let stream = futures::stream::iter([Ok::<_, Infallible>(body)]);
    let mut form = multer::Multipart::new(stream, boundary);
    let mut object = Map::new();
    let mut files = Vec::new();
    while let Some(field) = form.next_field().await? {
        let name = field.name().unwrap_or_default().to_owned();
        let file_name = field.file_name().map(str::to_owned);
        let charset = field
            .content_type()
            .and_then(|mime| charset_of(mime.as_ref()));
        let content = field.bytes().await?;
        match file_name {
            Some(_) if content.is_empty() => {}
            Some(file) if !names.contains(&name.as_str()) => files.push((file, content)),
            _ => insert_field(
                &mut object,
                &name,
                &lossy::decode_as(&content, charset),
                names,
            ),
        }
    }
    Ok((object.into(), files))
}

/// Converts all keys to lower case, because Gotify and Mattermost ignore their case. The parser's
/// nesting limit bounds the recursion.
fn lowercase_keys(value: Value) -> Value {
    match value {
        Value::Array(items) => items.into_iter().map(lowercase_keys).collect(),
        Value::Object(members) => members
            .into_iter()
            .map(|(key, value)| (key.to_ascii_lowercase(), value))
            .map(|(key, value)| match key.as_str() {
                // These members hold the sender's content, whose keys keep their case.
                "content" | "message" | "text" | "title" | "value" => (key, value),
                _ => (key, lowercase_keys(value)),
            })
            .collect(),
        other => other,
    }
}

/// Repairs the invalid JSON that Slack accepts: control characters and stray backslashes in
/// strings, single quotes, keys without quotes, and trailing commas.
fn repair(text: &str) -> String {
    let mut out = String::with_capacity(text.len());
    let mut chars = text.chars().peekable();
    while let Some(c) = chars.next() {
        match c {
            '"' | '\'' => repair_string(c, &mut chars, &mut out),
            ':' if !out.ends_with('"') => {
                let key = out
                    .trim_end_matches(|c: char| c.is_alphanumeric() || c == '_')
                    .len();
                out.insert(key, '"');
                out.push_str("\":");
            }
            '}' | ']' if out.ends_with(',') => {
                out.pop();
                out.push(c);
            }
            _ if c.is_ascii_whitespace() => {}
            _ => out.push(c),
        }
    }
    out
}

/// Appends the string that `quote` has opened, and consumes it from `chars`.
fn repair_string(quote: char, chars: &mut Peekable<Chars<'_>>, out: &mut String) {
    let starts_escape = |mut rest: Peekable<Chars<'_>>| match rest.next() {
        Some('u') => rest.take(4).all(|c| c.is_ascii_hexdigit()),
        next => next.is_some_and(|c| r#""\/bfnrt"#.contains(c)),
    };
    out.push('"');
    while let Some(c) = chars.next() {
        match c {
            _ if c == quote => return out.push('"'),
            '\\' if chars.next_if_eq(&'\'').is_some() => out.push('\''),
            '\\' if starts_escape(chars.clone()) => {
                out.push(c);
                out.extend(chars.next());
            }
            '\\' | '"' => out.extend(['\\', c]),
            ..' ' => out.push_str(&format!("\\u{:04x}", u32::from(c))),
            _ => out.push(c),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use proptest::prelude::*;
    use serde_json::json;

    #[test]
    fn hand_written_json_is_repaired() {
        for (body, text) in [
            ("{\"text\": \"a\r\n\tb\x1b\"}", "a\r\n\tb\x1b"),
            (r#"{'text': 'it\'s "a": b,]'}"#, r#"it's "a": b,]"#),
            (
                r#"{ Text : "C:\Users\usr\\x\n\u00e9", }"#,
                "C:\\Users\\usr\\x\né",
            ),
        ] {
            assert_eq!(
                parse_json(body.as_bytes()),
                Ok(json!({"text": text})),
                "{body}"
            );
        }
        for body in [r#"{"text": "cut"#, r#"{"text": disk full}"#] {
            assert!(parse_json(body.as_bytes()).is_err(), "{body}");
        }
    }

    proptest! {
        #[test]
        fn repair_bounds_the_growth_of_any_text(text in r#"([\[\]{}:,'"\\u0\n]|(?s:.)){0,64}"#) {
            prop_assert!(repair(&text).len() <= 6 * text.len());
        }

        #[test]
        fn repair_keeps_the_meaning_of_valid_json(key: String, text: String) {
            let value = json!({key: [text, 1.5, null, {}]});
            let repaired = repair(&format!("{value:#}"));
            prop_assert_eq!(serde_json::from_str::<Value>(&repaired).ok(), Some(value));
        }
    }
}
