//! Zero-copy parsing of messages in the legacy *persistent* protocol.
//!
//! The protocol has two dialects: plain JSON, and the format of Python's jsonpickle library, which
//! identifies a message by the class name in its `py/object` member.

use super::classes::RequestClass;
use super::{CLOSE, Dialect, ERROR, ERROR_CLASS, MAX_TYPE_NAME_BYTES, OPEN};
use crate::encoding::json::parse_string;
use crate::encoding::scan::{ScanError, Scanner};
use crate::names::quote;
use crate::protocol::error::{Code, ProtocolError};
use serde::Deserialize;
use std::borrow::Cow;

/// A request or response.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct LegacyMessage<'a> {
    /// The format that the message was sent in.
    pub dialect: Dialect,
    /// The value of `name` in the plain dialect, or the class name in the jsonpickle dialect.
    pub type_name: Cow<'a, str>,
    /// The raw JSON payload, or `null` if absent.
    pub data: &'a str,
}

/// The raw values of the relevant members of a message object.
#[derive(Default)]
struct RawMembers<'a> {
    op: Option<&'a str>,
    name: Option<&'a str>,
    class: Option<&'a str>,
    data: Option<&'a str>,
    /// The `py/state` member, which jsonpickle writes for classes that define their own state.
    state: Option<&'a str>,
    duplicate_key: Option<&'a str>,
}

impl<'a> RawMembers<'a> {
    /// Scans `text`, returning the members found before any error, and the result of the scan.
    fn scan(text: &'a str) -> (Self, Result<(), ScanError>) {
        let mut members = RawMembers::default();
        let scanned = Scanner::new(text).object(|key, value| {
            let slot = match key {
                "op" => &mut members.op,
                "name" => &mut members.name,
                "py/object" => &mut members.class,
                "data" => &mut members.data,
                "py/state" => &mut members.state,
                _ => return,
            };
            if slot.replace(value).is_some() {
                members.duplicate_key = Some(key);
            }
        });
        (members, scanned)
    }

    fn dialect(&self) -> Option<Dialect> {
        match (self.op, self.class, self.name) {
            (Some(_), ..) | (None, None, None) => None,
            (None, Some(_), _) => Some(Dialect::Pickle),
            (None, None, Some(_)) => Some(Dialect::Plain),
        }
    }
}

/// Detects the dialect from a connection's first frame. Syntax errors after the `name` or
/// `py/object` member are ignored.
pub(super) fn detect_dialect(text: &str) -> Option<Dialect> {
    RawMembers::scan(text).0.dialect()
}

impl<'a> LegacyMessage<'a> {
    /// Parses a message. Fails if it is malformed or uses a different dialect.
    pub fn parse(text: &'a str, dialect: Dialect) -> Result<Self, ProtocolError> {
        let (members, scanned) = RawMembers::scan(text);
        scanned.map_err(ScanError::into_protocol_error)?;
        if let Some(key) = members.duplicate_key {
            let message = format!("duplicate key {}", quote(key));
            return Err(ProtocolError::new(Code::BadJson, message));
        }
        if members.op.is_some() {
            let message = "op is not supported in the persistent protocol; open another \
                           connection for native commands";
            return Err(ProtocolError::new(Code::BadCommand, message));
        }

        let type_name = match dialect {
            Dialect::Plain if members.class.is_some() => None,
            Dialect::Plain => members.name,
            Dialect::Pickle => members.class,
        };
        let Some(raw) = type_name else {
            let key = dialect.key();
            let message = format!(
                "missing key {}: all messages must use the format of the connection's first frame",
                quote(key)
            );
            return Err(ProtocolError::new(Code::BadCommand, message));
        };
        let bounded = Some(raw).filter(|raw| raw.len() <= MAX_TYPE_NAME_BYTES);
        let Some(type_name) = bounded.and_then(parse_string) else {
            let message = format!(
                "{} must be a string of at most {MAX_TYPE_NAME_BYTES} bytes",
                dialect.key()
            );
            return Err(ProtocolError::bad_argument(message));
        };

        let data = members.data.unwrap_or("null");
        if dialect == Dialect::Pickle
            && (members.state.is_some() || uses_jsonpickle_directive(data))
        {
            let message =
                "py/id, py/state and py/reduce are not supported; send the data as plain members";
            return Err(ProtocolError::bad_argument(message));
        }
        Ok(LegacyMessage {
            dialect,
            type_name,
            data,
        })
    }

    /// Parses a response in the exact layout that this crate emits, without validating its data.
    ///
    /// Returns `None` for any other layout. The caller should then use [`LegacyMessage::parse`].
    pub fn parse_canonical(text: &'a str, dialect: Dialect) -> Option<Self> {
        let (key, type_name, rest) = Scanner::new(text).first_member().ok()?;
        let data = rest
            .strip_prefix(',')?
            .trim_ascii_start()
            .strip_prefix("\"data\"")?;
        let data = data
            .trim_ascii_start()
            .strip_prefix(':')?
            .trim_ascii_end()
            .strip_suffix('}')?;
        let type_name = parse_string(type_name)?;
        (key == dialect.key()).then_some(LegacyMessage {
            dialect,
            type_name,
            data: data.trim_ascii(),
        })
    }

    /// Returns the request name, such as `ping` or `uuid`, or `None` if the message is not a
    /// request.
    pub fn request_name(&self) -> Option<Cow<'_, str>> {
        match self.dialect {
            Dialect::Plain if self.type_name == OPEN => Some(Cow::Borrowed(OPEN)),
            Dialect::Plain => self
                .type_name
                .strip_suffix("-req")
                .filter(|name| !name.is_empty())
                .map(Cow::Borrowed),
            Dialect::Pickle => {
                RequestClass::parse(&self.type_name).map(|class| Cow::Owned(class.name()))
            }
        }
    }

    /// Returns the name or class of the matching response, or `None` if the message is not a
    /// request.
    pub fn response_type_name(&self) -> Option<String> {
        match self.dialect {
            Dialect::Plain => self.request_name().map(|name| format!("{name}-res")),
            Dialect::Pickle => {
                RequestClass::parse(&self.type_name).map(|class| class.response_class())
            }
        }
    }

    /// Returns `true` for a close response, whether or not the client requested it.
    pub fn is_close(&self) -> bool {
        match self.dialect {
            Dialect::Plain => self.type_name.strip_suffix("-res") == Some(CLOSE),
            Dialect::Pickle => self.type_name.ends_with("responses.CloseResponse"),
        }
    }

    /// Returns the status code and description of an error response, or `None` for other messages.
    pub fn error(&self) -> Option<(u16, String)> {
        #[derive(Deserialize)]
        struct ErrorData {
            #[serde(default)]
            code: u16,
            #[serde(default)]
            description: String,
        }

        let error = match self.dialect {
            Dialect::Plain => ERROR,
            Dialect::Pickle => ERROR_CLASS,
        };
        if self.type_name != error {
            return None;
        }
        let data = serde_json::from_str::<ErrorData>(self.data).ok();
        Some(data.map_or_else(
            || (0, self.data.to_owned()),
            |data| (data.code, data.description),
        ))
    }

    /// Returns the payload without its `py/object` member.
    pub fn payload(&self) -> Cow<'a, str> {
        match self.dialect {
            Dialect::Plain => Cow::Borrowed(self.data),
            Dialect::Pickle => without_class(self.data),
        }
    }
}

/// Returns `true` if jsonpickle would resolve the value as a reference or construct an object from
/// it.
fn uses_jsonpickle_directive(raw: &str) -> bool {
    const KEYS: [&str; 3] = ["py/id", "py/state", "py/reduce"];
    let mut found = false;
    if memchr::memmem::find(raw.as_bytes(), b"\"py/").is_some() {
        // A scan error means that the value is not an object, and so has no keys.
        let _ = Scanner::new(raw).object(|key, _| found |= KEYS.contains(&key));
    }
    found
}

/// Removes the top-level `py/object` member from a JSON value. Nested objects are left unchanged.
pub(super) fn without_class(raw: &str) -> Cow<'_, str> {
    const KEY: &str = "py/object";
    if memchr::memmem::find(raw.as_bytes(), b"\"py/object\"").is_none() {
        return Cow::Borrowed(raw);
    }

    let offset_of = |part: &str| part.as_ptr() as usize - raw.as_ptr() as usize;
    let mut stripped = String::from("{");
    let mut found = false;
    let mut end = None;
    let scanned = Scanner::new(raw).object(|key, value| {
        // Includes the quote before the key.
        let start = offset_of(key) - 1;
        let comma = end.map_or("", |end| &raw[end..start]);
        end = Some(offset_of(value) + value.len());
        if key == KEY {
            found = true;
        } else {
            let comma = if stripped.len() > 1 { comma } else { "" };
            stripped.extend([comma, &raw[start..offset_of(value) + value.len()]]);
        }
    });

    match end {
        Some(end) if found && scanned.is_ok() => {
            stripped.push_str(raw[end..].trim_end());
            Cow::Owned(stripped)
        }
        _ => Cow::Borrowed(raw),
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use proptest::prelude::*;

    fn plain(text: &str) -> Result<LegacyMessage<'_>, Code> {
        LegacyMessage::parse(text, Dialect::Plain).map_err(|error| error.code)
    }

    fn pickle(text: &str) -> Result<LegacyMessage<'_>, Code> {
        LegacyMessage::parse(text, Dialect::Pickle).map_err(|error| error.code)
    }

    #[test]
    fn jsonpickle_references_are_rejected() {
        for data in [
            r#"{"py/id": 1}"#,
            r#"{"py/object": "a.B", "py/state": {"a": 1}}"#,
        ] {
            let text = format!(r#"{{"py/object": "a.XRequest", "data": {data}}}"#);
            assert_eq!(pickle(&text), Err(Code::BadArgument), "{text}");
        }
        let state = r#"{"py/object": "a.XRequest", "py/state": {"data": {"title": "x"}}}"#;
        assert_eq!(pickle(state), Err(Code::BadArgument));
        // Nested references are treated as plain data.
        let inner = r#"{"py/object": "a.XRequest", "data": {"title": {"py/id": 1}}}"#;
        assert!(pickle(inner).is_ok());
        assert!(plain(r#"{"name": "x-req", "data": {"py/id": 1}}"#).is_ok());
    }

    #[test]
    fn first_frame_determines_dialect() {
        for (frame, dialect) in [
            (r#"{"name":"open-req","data":null}"#, Some(Dialect::Plain)),
            (
                r#" {"data": null, "py/object": "a.B", "name": 5} "#,
                Some(Dialect::Pickle),
            ),
            (r#"{"name":7}"#, Some(Dialect::Plain)),
            (r#"{"op":"name","name":"bob"}"#, None),
            (r#"{"data":1}"#, None),
            ("[]", None),
            ("{", None),
            ("", None),
            (
                r#"{"name":"open-req","data":[nonsense"#,
                Some(Dialect::Plain),
            ),
        ] {
            assert_eq!(Dialect::detect(frame.as_bytes()), dialect, "{frame}");
        }
        assert_eq!(Dialect::detect(b"{\"name\":\"\xff\"}"), None);
    }

    #[test]
    fn request_and_response_names_are_derived() {
        let request_name = |text| plain(text).expect(text).request_name().map(Cow::into_owned);
        assert_eq!(request_name(r#"{"name":"open"}"#).as_deref(), Some("open"));
        assert_eq!(
            request_name(r#"{"name":"open-req"}"#).as_deref(),
            Some("open")
        );
        assert_eq!(
            request_name(r#"{"name":"big-thing-req","x":1}"#).as_deref(),
            Some("big-thing")
        );
        assert_eq!(request_name(r#"{"name":"-req"}"#), None);
        assert_eq!(request_name(r#"{"name":"ping"}"#), None);
        let message = plain(r#"{"data": {"a": 1} ,"name":"p\u0069ng-req"}"#).expect("a message");
        assert_eq!(
            (message.data, message.response_type_name().as_deref()),
            (r#"{"a": 1}"#, Some("ping-res"))
        );
        let message =
            pickle(r#"{"py/object":"pc_protocol.mrequests.UUIDRequest"}"#).expect("a message");
        assert_eq!(message.request_name().as_deref(), Some("uuid"));
        assert_eq!(
            message.response_type_name().as_deref(),
            Some("pc_protocol.mresponses.UUIDResponse")
        );
        assert_eq!(message.data, "null");
        assert_eq!(
            pickle(r#"{"py/object":"os.system"}"#)
                .expect("a message")
                .response_type_name(),
            None
        );
    }

    #[test]
    fn invalid_messages_map_to_error_codes() {
        assert_eq!(plain("[]"), Err(Code::BadJson));
        assert_eq!(plain(r#"{"name":"a","name":"b"}"#), Err(Code::BadJson));
        assert_eq!(plain(r#"{"op":"ping","name":"a"}"#), Err(Code::BadCommand));
        assert_eq!(
            plain(r#"{"py/object":"a","name":"a"}"#),
            Err(Code::BadCommand)
        );
        assert_eq!(pickle(r#"{"name":"a"}"#), Err(Code::BadCommand));
        assert_eq!(plain(r#"{"name":7}"#), Err(Code::BadArgument));
        assert_eq!(
            plain(&format!(r#"{{"name":"{}"}}"#, "x".repeat(400))),
            Err(Code::BadArgument)
        );
        assert_eq!(
            plain(&format!(r#"{{"name":"a","data":{}}}"#, "[".repeat(50))),
            Err(Code::TooDeep)
        );
    }

    #[test]
    fn only_top_level_class_is_stripped() {
        for (with, without) in [
            (r#"{"py/object": "a.B", "t": 1}"#, r#"{"t": 1}"#),
            (r#"{"py/object":"a.B"}"#, "{}"),
            (
                r#"{ "t" : {"py/object":"a.C"}, "py/object":"a.B", "u":[ ] }"#,
                r#"{"t" : {"py/object":"a.C"}, "u":[ ] }"#,
            ),
            (
                r#"{"py/object":"a","v":1, "py/object":"os.X", "w": 2,"py/object":"b"}"#,
                r#"{"v":1, "w": 2}"#,
            ),
            (
                r#"{"t":{"py/object":"a.C"}}"#,
                r#"{"t":{"py/object":"a.C"}}"#,
            ),
            (r#"["py/object"]"#, r#"["py/object"]"#),
            ("null", "null"),
            ("{}", "{}"),
        ] {
            assert_eq!(without_class(with), without);
        }
    }

    #[test]
    fn fast_path_accepts_only_canonical_layout() {
        let response = LegacyMessage::parse_canonical(
            r#"{"name":"uuid-res","data":{"a":1} }"#,
            Dialect::Plain,
        );
        assert_eq!(
            response.map(|a| (a.type_name, a.data)),
            Some(("uuid-res".into(), r#"{"a":1}"#))
        );
        let response = LegacyMessage::parse_canonical(
            r#"{"py/object": "a.B", "data": null}"#,
            Dialect::Pickle,
        );
        assert_eq!(
            response.map(|a| (a.type_name, a.data)),
            Some(("a.B".into(), "null"))
        );
        for other in [
            r#"{"data":1,"name":"x"}"#,
            r#"{"name":"x"}"#,
            r#"{"name":7,"data":1}"#,
            "{}",
            "[",
            "",
        ] {
            assert_eq!(
                LegacyMessage::parse_canonical(other, Dialect::Plain),
                None,
                "{other}"
            );
        }
    }

    #[test]
    fn errors_are_distinguished_from_responses() {
        let error = |text| plain(text).expect("a message").error();
        let parsed = error(r#"{"name":"error","data":{"code":404,"description":"no"}}"#);
        assert_eq!(parsed, Some((404, "no".to_owned())));
        assert_eq!(
            error(r#"{"name":"error","data":"gone"}"#),
            Some((0, "\"gone\"".to_owned()))
        );
        assert_eq!(error(r#"{"name":"ping-res"}"#), None);
    }

    proptest! {
        #[test]
        fn arbitrary_input_never_panics(
            text in r#"\{?("(name|py/object|data|op)":("[a-z.\\u]{0,9}"|null|\{("py/object":)?|[0-9]),?){0,4}\}?"#,
        ) {
            for dialect in [Dialect::Plain, Dialect::Pickle] {
                if let Ok(message) = LegacyMessage::parse(&text, dialect) {
                    let payload = message.payload();
                    let parsed = serde_json::from_str::<serde_json::Value>(&payload);
                    prop_assert!(parsed.is_ok(), "{payload}");
                }
                let _ = LegacyMessage::parse_canonical(&text, dialect);
            }
            let _ = Dialect::detect(text.as_bytes());
        }

        #[test]
        fn fast_path_agrees_with_parser(
            name in "[a-z-]{1,9}",
            data in "[0-9]{1,3}|\"[a-z},:]{0,9}\"|[{]\"a\":[0-9][}]",
        ) {
            prop_assume!(!data.starts_with('0') || data.len() == 1);
            let text = format!(r#"{{"name":"{name}","data":{data}}}"#);
            prop_assert_eq!(
                LegacyMessage::parse_canonical(&text, Dialect::Plain),
                LegacyMessage::parse(&text, Dialect::Plain).ok()
            );
        }
    }
}
