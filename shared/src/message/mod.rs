//! What a publisher sends: a payload, headers and a reply channel. [`Message`] can own them, and is what the server stores
//! and queues. [`Item`] only borrows them, for the fan-out and the history.

pub(crate) mod encode;
pub mod headers;

pub use encode::push_batch;
pub use headers::{Headers, BASE64};

use crate::encoding::{MessageRef, Payload, PayloadBuf, PayloadKind};
use base64::prelude::{Engine, BASE64_STANDARD};
use serde::{Deserialize, Serialize};
use std::borrow::Cow;

/// The `seq` of a transient message: one that only live subscribers get, and that is never stored. It is not counted, so the other
/// messages of its channel have no gap.
pub const TRANSIENT_SEQ: u64 = 0;

/// A message, without what the hub adds when it accepts one. `Message<'static>` borrows nothing.
///
/// It serializes with its payload as [text](Payload::to_text), which is how MQTT's wills are stored.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
#[serde(from = "Serialized", into = "Serialized")]
pub struct Message<'a> {
    /// The payload.
    pub payload: PayloadBuf<'a>,
    /// The headers.
    pub headers: Headers<'a>,
    /// The channel to reply to.
    pub reply: Option<Cow<'a, str>>,
}

/// A borrowed [`Message`].
#[derive(Debug, Clone, PartialEq)]
pub struct Item<'a> {
    /// The payload.
    pub payload: Payload<'a>,
    /// See [`Headers::as_json`].
    pub headers: Option<&'a str>,
    /// The channel to reply to.
    pub reply: Option<Cow<'a, str>>,
}

impl<'a> Message<'a> {
    /// Creates a message whose payload is text if it is UTF-8, unless it has the header [`BASE64`]. Otherwise adds that header.
    #[inline]
    pub fn from_bytes(bytes: &'a [u8], mut headers: Headers<'a>, reply: Option<Cow<'a, str>>) -> Message<'a> {
        let kind = if headers.is_base64() { PayloadKind::Bytes } else { PayloadKind::Text };
        let payload = Payload::new(kind, bytes).unwrap_or_else(|| {
            headers.set(BASE64.0, BASE64.1);
            Payload::Bytes(bytes)
        });
        Message { payload: payload.into(), headers, reply }
    }

    /// Returns the bytes that were published. The inverse of [`Message::from_bytes`].
    pub fn to_bytes(&self) -> Cow<'_, [u8]> {
        unpack(self.payload.get(), self.headers.as_json().filter(|_| self.headers.is_base64()), |_, _| {})
    }

    /// Returns the size of its payload, headers and reply channel together.
    pub fn bytes(&self) -> usize {
        self.payload.get().len() + self.headers.bytes() + self.reply.as_deref().map_or(0, str::len)
    }

    /// Borrows it.
    #[inline]
    pub fn item(&self) -> Item<'_> {
        let reply = self.reply.as_deref().map(Cow::Borrowed);
        Item { payload: self.payload.get(), headers: self.headers.as_json(), reply }
    }

    /// Copies whatever it borrows.
    pub fn into_owned(self) -> Message<'static> {
        let reply = self.reply.map(|reply| reply.into_owned().into());
        Message { payload: self.payload.into_owned(), headers: self.headers.into_owned(), reply }
    }
}

impl<'a> Item<'a> {
    /// Returns it as the message that comes `n` after `first` in the same run.
    #[inline]
    pub fn in_batch(&'a self, first: &MessageRef<'a>, n: usize) -> MessageRef<'a> {
        MessageRef {
            seq: first.seq + n as u64,
            id: first.id.map(|first| first.after(n)),
            payload: self.payload,
            headers: self.headers,
            reply: self.reply.as_deref(),
            ..*first
        }
    }

    /// Creates one without headers.
    #[inline]
    pub fn new(payload: Payload<'a>) -> Item<'a> {
        Item { payload, headers: None, reply: None }
    }

    /// Copies it.
    pub fn to_message(&self) -> Message<'static> {
        let (payload, headers) = (self.payload.into(), Headers::trusted(self.headers));
        Message { payload, headers, reply: self.reply.clone() }.into_owned()
    }
}

/// Returns the bytes that were published, and decodes them if they came as Base64 text. Calls `each` for the other headers.
#[inline]
pub fn unpack<'a>(
    payload: Payload<'a>,
    headers: Option<&str>,
    mut visit: impl FnMut(&str, &str),
) -> Cow<'a, [u8]> {
    let mut bytes = match payload {
        Payload::Json(_) => match payload.to_text() {
            Cow::Borrowed(text) => Cow::Borrowed(text.as_bytes()),
            Cow::Owned(text) => Cow::Owned(text.into_bytes()),
        },
        _ => Cow::Borrowed(payload.as_bytes()),
    };
    Headers::trusted(headers).for_each(|name, value| {
        if (name, &*value) != BASE64 {
            visit(name, &value);
        } else if payload.kind() != PayloadKind::Bytes {
            match BASE64_STANDARD.decode(&bytes) {
                Ok(decoded) => bytes = decoded.into(),
                Err(_) => visit(name, &value),
            }
        }
    });
    bytes
}

#[derive(Serialize, Deserialize)]
struct Serialized {
    payload: String,
    headers: Option<String>,
    reply: Option<String>,
}

impl From<Message<'_>> for Serialized {
    fn from(Message { payload, headers, reply }: Message<'_>) -> Serialized {
        let (headers, reply) = (headers.as_json().map(Into::into), reply.map(Into::into));
        Serialized { payload: payload.get().to_text().into(), headers, reply }
    }
}

impl From<Serialized> for Message<'_> {
    fn from(Serialized { payload, headers, reply }: Serialized) -> Self {
        let (headers, reply) = (Headers::trusted(headers), reply.map(Into::into));
        Message { payload: PayloadBuf::Text(payload.into()), headers, reply }
    }
}
