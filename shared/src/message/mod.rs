//! What a publisher sends: a payload, headers and a reply channel. [`Message`] can own them, and is what the server stores
//! and queues. [`Item`] only borrows them, for the fan-out and the history.

pub(crate) mod headers;

pub use headers::Headers;

use crate::encoding::{Payload, PayloadBuf};
use std::borrow::Cow;

/// A message, without what the hub adds when it accepts one. `Message<'static>` borrows nothing.
#[derive(Debug, Clone, PartialEq)]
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

impl Message<'_> {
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
