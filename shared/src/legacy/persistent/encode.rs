//! Encoding of frames for the legacy *persistent* protocol.
//!
//! The protocol has two dialects. The plain dialect is compact JSON. The other is the format of
//! Python's jsonpickle library, with a space after each comma and colon to match the legacy server.

use super::classes::{data_class, name_to_stem, request_class};
use super::decode::without_class;
use super::{Dialect, OPEN};
use crate::encoding::escape::push_json_string;
use crate::encoding::{Payload, json, set_frame_length};
use crate::names::quote;
use std::fmt;

/// The name of an error response in the plain dialect.
pub const ERROR: &str = "error";
/// The class of an error response in the jsonpickle dialect.
pub const ERROR_CLASS: &str = "pc_protocol.error.ErrorResponse";

/// Appends a response frame with the given name or class.
pub fn push_response(dialect: Dialect, type_name: &str, payload: Payload<'_>, out: &mut Vec<u8>) {
    push_message(dialect, type_name, out, |out| match (dialect, payload) {
        (Dialect::Pickle, Payload::Json(raw)) => {
            json::push_spaced(&without_class(raw), out);
        }
        _ => json::push_payload(payload, out),
    });
}

/// Appends an error frame.
pub fn push_error(dialect: Dialect, status: u16, description: &str, out: &mut Vec<u8>) {
    let (type_name, colon, comma) = match dialect {
        Dialect::Plain => (ERROR, ":", ","),
        Dialect::Pickle => (ERROR_CLASS, ": ", ", "),
    };
    push_message(dialect, type_name, out, |out| {
        out.extend_from_slice(
            format!("{{\"code\"{colon}{status}{comma}\"description\"{colon}").as_bytes(),
        );
        push_json_string(description, out);
        out.push(b'}');
    });
}

/// Appends a request frame for `name`, such as `ping` or `uuid`.
///
/// `write_data` appends the payload as JSON. `module_prefix` is the part of the class name before
/// `requests`.
///
/// # Errors
///
/// Fails if `name` cannot be mapped to a class or `write_data` fails. `out` is then left unchanged.
pub fn push_request<E>(
    dialect: Dialect,
    module_prefix: &str,
    name: &str,
    out: &mut Vec<u8>,
    write_data: impl FnOnce(&mut Vec<u8>) -> Result<(), E>,
) -> Result<(), EncodeError<E>> {
    let start = out.len();
    let type_name = match dialect {
        Dialect::Plain => format!("{name}-req"),
        Dialect::Pickle => {
            let stem = name_to_stem(name).ok_or_else(|| EncodeError::Name(name.to_owned()))?;
            request_class(module_prefix, &stem)
        }
    };
    let mut result = Ok(());
    push_message(dialect, &type_name, out, |out| result = write_data(out));
    if result.is_err() {
        out.truncate(start);
    }
    result.map_err(EncodeError::Data)
}

/// An error from encoding a request.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum EncodeError<E> {
    /// The request name cannot be mapped to a class.
    Name(String),
    /// The payload could not be serialized.
    Data(E),
}

impl<E: fmt::Display> fmt::Display for EncodeError<E> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            EncodeError::Name(name) => write!(
                f,
                "cannot map {} to a class: each word needs at least two letters, as in {OPEN} or \
                 big-thing",
                quote(name)
            ),
            EncodeError::Data(error) => write!(f, "cannot serialize as JSON: {error}"),
        }
    }
}

fn push_message(
    dialect: Dialect,
    type_name: &str,
    out: &mut Vec<u8>,
    write_data: impl FnOnce(&mut Vec<u8>),
) {
    let at = out.len();
    out.extend_from_slice(&[0; 4]);
    match dialect {
        Dialect::Plain => {
            out.extend_from_slice(br#"{"name":"#);
            push_json_string(type_name, out);
            out.extend_from_slice(br#","data":"#);
            write_data(out);
        }
        Dialect::Pickle => {
            out.extend_from_slice(br#"{"py/object": "#);
            push_json_string(type_name, out);
            out.extend_from_slice(br#", "data": "#);
            push_with_class(type_name, out, write_data);
        }
    }
    out.push(b'}');
    set_frame_length(out, at, 0);
}

/// Appends the payload with its class as the first member. Values other than objects are written
/// unchanged.
fn push_with_class(type_name: &str, out: &mut Vec<u8>, write_data: impl FnOnce(&mut Vec<u8>)) {
    let start = out.len();
    out.extend_from_slice(br#"{"py/object": "#);
    push_json_string(&data_class(type_name), out);
    out.push(b',');

    // Write the payload directly to `out`. If it is an object, its opening brace is redundant and
    // is replaced with a space.
    let at = out.len();
    write_data(out);
    match out[at..].trim_ascii() {
        [b'{', inner @ .., b'}'] if inner.trim_ascii().is_empty() => {
            out.truncate(at - 1);
            out.push(b'}');
        }
        [b'{', ..] => {
            let brace = at + memchr::memchr(b'{', &out[at..]).unwrap_or_default();
            out[brace] = b' ';
        }
        _ => drop(out.drain(start..at)),
    }
}

#[cfg(test)]
mod tests {
    use super::super::classes::DEFAULT_MODULE_PREFIX;
    use super::super::{LegacyMessage, PING};
    use super::*;
    use proptest::prelude::*;

    fn body(frame: &[u8]) -> &str {
        let (length, body) = frame
            .split_first_chunk::<4>()
            .expect("a frame has a length");
        assert_eq!(u32::from_be_bytes(*length) as usize, body.len());
        std::str::from_utf8(body).expect("frames are UTF-8")
    }

    fn encode_response(dialect: Dialect, type_name: &str, payload: Payload<'_>) -> String {
        let mut out = Vec::new();
        push_response(dialect, type_name, payload, &mut out);
        body(&out).to_owned()
    }

    #[test]
    fn responses_match_legacy_format() {
        let data = Payload::Json(r#"{"status":"OK","process_id":5}"#);
        assert_eq!(
            encode_response(Dialect::Plain, "open-res", data),
            r#"{"name":"open-res","data":{"status":"OK","process_id":5}}"#
        );
        assert_eq!(
            encode_response(Dialect::Pickle, "pc_protocol.mresponses.OpenResponse", data),
            r#"{"py/object": "pc_protocol.mresponses.OpenResponse", "data": {"py/object": "pc_protocol.mresponses.OpenResponse.OpenData", "status": "OK", "process_id": 5}}"#
        );
        let class = "pc_protocol.mresponses.XResponse";
        for (payload, data) in [
            (Payload::Json("null"), "null"),
            (Payload::Json("[3,5,5]"), "[3, 5, 5]"),
            (Payload::Text("{\"a\"}"), r#""{\"a\"}""#),
            (
                Payload::Json("{ }"),
                r#"{"py/object": "pc_protocol.mresponses.XResponse.XData"}"#,
            ),
            (
                Payload::Json(r#" {"py/object":"evil.Class","a":{}}"#),
                r#"{"py/object": "pc_protocol.mresponses.XResponse.XData", "a": {}}"#,
            ),
        ] {
            let expected = format!(r#"{{"py/object": "{class}", "data": {data}}}"#);
            assert_eq!(encode_response(Dialect::Pickle, class, payload), expected);
        }
    }

    #[test]
    fn errors_have_code_and_description() {
        let error = |dialect| {
            let mut out = Vec::new();
            push_error(dialect, 400, "say \"open\"", &mut out);
            body(&out).to_owned()
        };
        assert_eq!(
            error(Dialect::Plain),
            r#"{"name":"error","data":{"code":400,"description":"say \"open\""}}"#
        );
        assert_eq!(
            error(Dialect::Pickle),
            r#"{"py/object": "pc_protocol.error.ErrorResponse", "data": {"py/object": "pc_protocol.error.ErrorResponse.ErrorData", "code": 400, "description": "say \"open\""}}"#
        );
    }

    #[test]
    fn failed_request_leaves_buffer_unchanged() {
        let mut out = Vec::new();
        let null = |out: &mut Vec<u8>| {
            out.extend_from_slice(b"null");
            Ok::<(), &str>(())
        };
        push_request(Dialect::Plain, DEFAULT_MODULE_PREFIX, PING, &mut out, null)
            .expect("a request");
        assert_eq!(body(&out), r#"{"name":"ping-req","data":null}"#);
        out.clear();
        push_request(
            Dialect::Pickle,
            DEFAULT_MODULE_PREFIX,
            "uuid",
            &mut out,
            null,
        )
        .expect("a request");
        assert_eq!(
            body(&out),
            r#"{"py/object": "pc_protocol.mrequests.UUIDRequest", "data": null}"#
        );
        let before = out.len();
        let error = push_request(Dialect::Plain, DEFAULT_MODULE_PREFIX, "x", &mut out, |_| {
            Err("no")
        })
        .expect_err("no data");
        assert_eq!((error, out.len()), (EncodeError::Data("no"), before));
        let error = push_request(
            Dialect::Pickle,
            DEFAULT_MODULE_PREFIX,
            "a-b",
            &mut out,
            null,
        )
        .expect_err("no class");
        assert!(error.to_string().contains("a-b") && out.len() == before);
    }

    proptest! {
        #[test]
        fn data_round_trips_in_both_dialects(
            pairs in prop::collection::btree_map("\\PC{0,6}", any::<i32>(), 0..5),
            text in "\\PC{0,9}",
        ) {
            let object = serde_json::to_string(&pairs).expect("map serializes");
            for dialect in [Dialect::Plain, Dialect::Pickle] {
                let mut out = Vec::new();
                push_request(dialect, DEFAULT_MODULE_PREFIX, "some-thing", &mut out, |out| {
                    out.extend_from_slice(object.as_bytes());
                    Ok::<(), ()>(())
                }).expect("a request");
                let message = LegacyMessage::parse(body(&out), dialect).expect("a message");
                let request_name = message.request_name();
                prop_assert_eq!(request_name.as_deref(), Some("some-thing"));
                let decoded: std::collections::BTreeMap<String, i32> =
                    serde_json::from_str(&message.payload()).expect("an object");
                prop_assert_eq!(&decoded, &pairs);
                let type_name = message.response_type_name().expect("request has a response type");
                let response = encode_response(dialect, &type_name, Payload::Text(&text));
                let response = LegacyMessage::parse(&response, dialect).expect("a message");
                let decoded_text = serde_json::from_str::<String>(response.data).ok();
                prop_assert_eq!(decoded_text, Some(text.clone()));
            }
        }
    }
}
