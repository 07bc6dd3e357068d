//! Messages as sent by publishers: a payload, headers and a reply channel.
//!
//! [`ItemBuf`] can own its contents and is used for storage and queues. [`Item`] borrows them, for
//! fan-out and history.

pub mod actions;
pub mod alert;
pub mod amendment;
mod counter;
pub mod cursor;
pub(crate) mod encode;
pub mod headers;
pub mod id;
pub mod mentions;
pub mod notification;
pub mod run;
pub mod update;

pub use encode::push_batch;
pub use headers::{BASE64, Headers, ONLY_BASE64};
pub use id::Seq;

use crate::encoding::{MessageRef, Payload, PayloadBuf, PayloadKind};
use base64::prelude::{BASE64_STANDARD, Engine};
use serde::{Deserialize, Serialize};
use std::borrow::Cow;

/// The `seq` of a transient message, which is delivered only to live subscribers and never stored.
/// It does not consume a sequence number, so it leaves no gap in its channel.
pub const TRANSIENT_SEQ: Seq = Seq::ZERO;

/// A message without the metadata that the hub assigns on acceptance. `ItemBuf<'static>` owns its
/// contents.
///
/// Serde writes the payload as [text](Payload::to_text). The server stores MQTT will messages in
/// that form.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
#[serde(from = "Serialized", into = "Serialized")]
pub struct ItemBuf<'a> {
    /// The message body.
    pub payload: PayloadBuf<'a>,
    /// The headers set by the publisher.
    pub headers: Headers<'a>,
    /// The channel to reply to.
    pub reply: Option<Cow<'a, str>>,
}

/// A borrowed [`ItemBuf`], used as an element of a batch.
#[derive(Debug, Clone, PartialEq)]
pub struct Item<'a> {
    /// The message body.
    pub payload: Payload<'a>,
    /// The headers as a JSON object; see [`Headers::as_json`].
    pub headers: Option<&'a str>,
    /// The channel to reply to.
    pub reply: Option<Cow<'a, str>>,
}

impl<'a> ItemBuf<'a> {
    /// Creates a text message without a reply channel.
    pub fn text(text: impl Into<Cow<'a, str>>, headers: Headers<'a>) -> ItemBuf<'a> {
        ItemBuf {
            payload: PayloadBuf::Text(text.into()),
            headers,
            reply: None,
        }
    }

    /// Creates a message from raw bytes.
    ///
    /// The payload is binary if `headers` contains [`BASE64`] or `bytes` is not UTF-8, in which
    /// case that header is added. Otherwise it is text.
    #[inline]
    pub fn from_bytes(
        bytes: &'a [u8],
        mut headers: Headers<'a>,
        reply: Option<Cow<'a, str>>,
    ) -> ItemBuf<'a> {
        let payload = if headers.is_base64() {
            Payload::Bytes(bytes)
        } else {
            let payload = Payload::detect(bytes);
            match payload {
                Payload::Bytes(_) if headers.is_none() => {
                    headers = Headers::trusted(Some(ONLY_BASE64));
                }
                Payload::Bytes(_) => headers.set(BASE64.0, BASE64.1),
                Payload::Text(_) | Payload::Json(_) => {}
            }
            payload
        };
        ItemBuf {
            payload: payload.into(),
            headers,
            reply,
        }
    }

    /// Returns the bytes that were published. The inverse of [`ItemBuf::from_bytes`].
    pub fn to_bytes(&self) -> Cow<'_, [u8]> {
        let headers = if self.headers.is_base64() {
            self.headers.as_json()
        } else {
            None
        };
        unpack(self.payload.get(), headers, |_, _| {})
    }

    /// Returns the combined size of the payload, headers and reply channel in bytes.
    pub fn byte_len(&self) -> usize {
        self.payload.get().len()
            + self.headers.byte_len()
            + self.reply.as_deref().map_or(0, str::len)
    }

    /// Borrows the message as an [`Item`].
    #[inline]
    pub fn item(&self) -> Item<'_> {
        let reply = self.reply.as_deref().map(Cow::Borrowed);
        Item {
            payload: self.payload.get(),
            headers: self.headers.as_json(),
            reply,
        }
    }

    /// Converts to an owned message, copying any borrowed data.
    pub fn into_owned(self) -> ItemBuf<'static> {
        let reply = self.reply.map(|reply| reply.into_owned().into());
        ItemBuf {
            payload: self.payload.into_owned(),
            headers: self.headers.into_owned(),
            reply,
        }
    }
}

impl<'a> Item<'a> {
    /// Returns the combined size of the payload, headers and reply channel in bytes.
    #[inline]
    pub fn byte_len(&self) -> usize {
        self.payload.len()
            + self.headers.map_or(0, str::len)
            + self.reply.as_deref().map_or(0, str::len)
    }

    /// Combines this item with the metadata of its batch. `first` is the batch's first message, and
    /// `n` is this item's index.
    #[inline]
    pub fn in_batch(&'a self, first: &MessageRef<'a>, n: usize) -> MessageRef<'a> {
        MessageRef {
            seq: first.seq + n as u64,
            id: first.id.map(|first| first.offset_by(n)),
            payload: self.payload,
            headers: self.headers,
            reply: self.reply.as_deref(),
            ..*first
        }
    }

    /// Creates an item without headers or a reply channel.
    #[inline]
    pub fn new(payload: Payload<'a>) -> Item<'a> {
        Item {
            payload,
            headers: None,
            reply: None,
        }
    }

    /// Converts the item to an [`ItemBuf`] that borrows the same payload and headers.
    pub fn to_borrowed_message(&self) -> ItemBuf<'a> {
        ItemBuf {
            payload: self.payload.into(),
            headers: Headers::trusted(self.headers),
            reply: self.reply.clone(),
        }
    }

    /// Copies the item into an owned [`ItemBuf`].
    pub fn to_message(&self) -> ItemBuf<'static> {
        self.to_borrowed_message().into_owned()
    }
}

/// Returns the raw payload, decoding it if it was published as Base64 text.
///
/// Calls `visit` for each header. The [`BASE64`] header is skipped, unless the payload turns out
/// not to be valid Base64.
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

impl From<ItemBuf<'_>> for Serialized {
    fn from(item: ItemBuf<'_>) -> Serialized {
        Serialized {
            payload: item.payload.get().to_text().into(),
            headers: item.headers.as_json().map(Into::into),
            reply: item.reply.map(Into::into),
        }
    }
}

impl From<Serialized> for ItemBuf<'_> {
    fn from(item: Serialized) -> Self {
        ItemBuf {
            reply: item.reply.map(Into::into),
            ..ItemBuf::text(item.payload, Headers::trusted(item.headers))
        }
    }
}
