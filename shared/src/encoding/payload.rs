//! The payload of a message: text, JSON or bytes.

use super::json;
use base64::prelude::{BASE64_STANDARD, Engine};
use serde::{Deserialize, Serialize};
use serde_json::value::RawValue;
use std::borrow::Cow;

/// A borrowed payload, as it was published.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Payload<'a> {
    /// Text that is not JSON. JSON encodings write it as a string.
    Text(&'a str),
    /// One valid JSON value.
    Json(&'a str),
    /// Arbitrary bytes. Encodings that cannot carry binary data write them as Base64, and the
    /// message has the header `encoding: base64` to indicate that.
    Bytes(&'a [u8]),
}

/// The empty text.
impl Default for Payload<'_> {
    fn default() -> Self {
        Payload::Text("")
    }
}

/// The variant of a [`Payload`], for storing alongside its bytes.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default, Serialize, Deserialize)]
#[serde(rename_all = "lowercase")]
pub enum PayloadKind {
    /// [`Payload::Text`].
    #[default]
    Text,
    /// [`Payload::Json`].
    Json,
    /// [`Payload::Bytes`].
    Bytes,
}

/// A [`Payload`] that may own its content.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "lowercase")]
pub enum PayloadBuf<'a> {
    /// [`Payload::Text`].
    Text(Cow<'a, str>),
    /// [`Payload::Json`].
    Json(Cow<'a, str>),
    /// [`Payload::Bytes`].
    Bytes(Cow<'a, [u8]>),
}

impl<'a> Payload<'a> {
    /// Restores a payload from [`Payload::kind`] and [`Payload::as_bytes`]. Returns `None` if text
    /// or JSON is not UTF-8.
    ///
    /// Does not validate JSON.
    #[inline]
    pub fn new(kind: PayloadKind, bytes: &'a [u8]) -> Option<Payload<'a>> {
        match kind {
            PayloadKind::Text => simdutf8::basic::from_utf8(bytes).ok().map(Payload::Text),
            PayloadKind::Json => simdutf8::basic::from_utf8(bytes).ok().map(Payload::Json),
            PayloadKind::Bytes => Some(Payload::Bytes(bytes)),
        }
    }

    /// Wraps `bytes` as text if they are UTF-8, and as binary otherwise.
    #[inline]
    pub fn detect(bytes: &'a [u8]) -> Payload<'a> {
        // Unlike `basic`, `compat` stops at the first invalid byte.
        simdutf8::compat::from_utf8(bytes).map_or(Payload::Bytes(bytes), Payload::Text)
    }

    /// Returns the payload's variant.
    #[inline]
    pub fn kind(self) -> PayloadKind {
        match self {
            Payload::Text(_) => PayloadKind::Text,
            Payload::Json(_) => PayloadKind::Json,
            Payload::Bytes(_) => PayloadKind::Bytes,
        }
    }

    /// Returns the bytes that were published.
    #[inline]
    pub fn as_bytes(self) -> &'a [u8] {
        match self {
            Payload::Text(text) | Payload::Json(text) => text.as_bytes(),
            Payload::Bytes(bytes) => bytes,
        }
    }

    /// Returns the length of [`Payload::as_bytes`].
    #[inline]
    pub fn len(self) -> usize {
        self.as_bytes().len()
    }

    /// Returns `true` if the payload is empty.
    pub fn is_empty(self) -> bool {
        self.len() == 0
    }

    /// Returns text and JSON verbatim, and bytes as Base64.
    #[inline]
    pub fn to_str(self) -> Cow<'a, str> {
        match self {
            Payload::Text(text) | Payload::Json(text) => text.into(),
            Payload::Bytes(bytes) => BASE64_STANDARD.encode(bytes).into(),
        }
    }

    /// Like [`Payload::to_str`], but unquotes a JSON string. Used for protocols without JSON
    /// payloads.
    #[inline]
    pub fn to_text(self) -> Cow<'a, str> {
        match self {
            Payload::Json(raw) => json::parse_string(raw).unwrap_or(raw.into()),
            _ => self.to_str(),
        }
    }

    /// Converts the payload to a single-line JSON value. Returns `None` if it is invalid JSON.
    pub fn to_json(self) -> Option<Box<RawValue>> {
        let mut json = Vec::new();
        json::push_payload(self, &mut json);
        RawValue::from_string(String::from_utf8(json).ok()?).ok()
    }

    /// Copies the payload into an owned buffer.
    pub fn to_buf(self) -> PayloadBuf<'static> {
        PayloadBuf::from(self).into_owned()
    }
}

impl PayloadBuf<'_> {
    /// Borrows the contents as a [`Payload`].
    #[inline]
    pub fn get(&self) -> Payload<'_> {
        match self {
            PayloadBuf::Text(text) => Payload::Text(text),
            PayloadBuf::Json(raw) => Payload::Json(raw),
            PayloadBuf::Bytes(bytes) => Payload::Bytes(bytes),
        }
    }

    /// Converts to an owned payload, copying the contents if they are borrowed.
    pub fn into_owned(self) -> PayloadBuf<'static> {
        match self {
            PayloadBuf::Text(text) => PayloadBuf::Text(text.into_owned().into()),
            PayloadBuf::Json(raw) => PayloadBuf::Json(raw.into_owned().into()),
            PayloadBuf::Bytes(bytes) => PayloadBuf::Bytes(bytes.into_owned().into()),
        }
    }
}

impl<'a> From<Payload<'a>> for PayloadBuf<'a> {
    #[inline]
    fn from(payload: Payload<'a>) -> Self {
        match payload {
            Payload::Text(text) => PayloadBuf::Text(text.into()),
            Payload::Json(raw) => PayloadBuf::Json(raw.into()),
            Payload::Bytes(bytes) => PayloadBuf::Bytes(bytes.into()),
        }
    }
}
