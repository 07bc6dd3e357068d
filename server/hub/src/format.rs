//! How clients are written to. Each protocol has its own format. The hub encodes a message once for all subscribers
//! with the same format.

use hubbub_shared::encoding::{Encoding, MessageRef, Outgoing};
use hubbub_shared::message::{push_batch, Item};

/// How the clients of one protocol are written to. Each protocol defines one as a static; two formats are equal if
/// they are the same static.
pub struct Format {
    /// The name that `clients` shows.
    pub name: &'static str,
    /// Appends a channel message. The number is the subscriber's own for its subscription
    /// ([`crate::Subscription::number`]).
    pub encode_message: fn(&MessageRef<'_>, u64, &mut Vec<u8>),
    /// A faster way to call [`Format::message`] for each message of a run, given the first one.
    pub encode_batch: Option<EncodeBatch>,
    /// Appends anything else that the hub sends to a client. Writes nothing if the protocol has no message for it.
    pub encode_output: fn(&Outgoing<'_>, &mut Vec<u8>),
    /// Writes large payloads without copying them, if the protocol can.
    pub zero_copy: Option<ZeroCopyEncoder>,
    /// Set if the number of a subscription selects a filter and does not affect the encoding. Returns whether a message
    /// passes. The number 0 passes all.
    pub filter: Option<fn(u64, &MessageRef<'_>) -> bool>,
    /// Whether its clients can receive messages from other clients.
    pub receives_messages: bool,
    /// Whether messages have their ids.
    pub has_ids: bool,
    /// The same format with ids, for clients that ask for them.
    pub with_ids: Option<&'static Format>,
}

/// Appends [`Item::in_batch`] of each item.
pub type EncodeBatch = fn(&MessageRef<'_>, &[Item<'_>], &mut Vec<u8>);

/// How to write a message around a payload that stays unchanged.
#[derive(Clone, Copy)]
pub struct ZeroCopyEncoder {
    /// The payload as a message contains it, if that is a slice of the original.
    pub payload: for<'a> fn(&MessageRef<'a>) -> Option<&'a [u8]>,
    /// Appends the message without its payload of this length, and returns the offset at which the payload belongs.
    pub encode_envelope: fn(&MessageRef<'_>, u64, usize, &mut Vec<u8>) -> usize,
}

impl Format {
    /// The format of a protocol whose clients get replies but no messages.
    pub const fn replies_only(name: &'static str, encode_output: fn(&Outgoing<'_>, &mut Vec<u8>)) -> Format {
        Format {
            name,
            encode_message: |_, _, _| {},
            encode_batch: None,
            encode_output,
            zero_copy: None,
            filter: None,
            receives_messages: false,
            has_ids: false,
            with_ids: None,
        }
    }
}

impl PartialEq for Format {
    fn eq(&self, other: &Format) -> bool {
        std::ptr::eq(self, other)
    }
}

impl std::fmt::Debug for Format {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.write_str(self.name)
    }
}

/// The format of one of the hub's own encodings.
macro_rules! native {
    ($name:literal, $encoding:ident, $has_ids:literal, $with_ids:expr) => {
        Format {
            name: $name,
            encode_message: |message, _, out| Encoding::$encoding.push_message(message, out),
            encode_batch: Some(|first, items, out| push_batch(Encoding::$encoding, first, items, out)),
            encode_output: |output, out| Encoding::$encoding.push(output, out),
            zero_copy: Some(ZeroCopyEncoder {
                payload: |message| Encoding::$encoding.verbatim(message.payload).map(str::as_bytes),
                encode_envelope: |message, _, length, out| Encoding::$encoding.push_without_payload(message, length, out),
            }),
            filter: None,
            receives_messages: true,
            has_ids: $has_ids,
            with_ids: $with_ids,
        }
    };
}

/// Text lines.
pub static TEXT: Format = native!("text", Text, false, None);
/// JSON lines.
pub static JSON: Format = native!("json", Json, false, Some(&JSON_IDS));
static JSON_IDS: Format = native!("json", Json, true, None);
/// Frames of JSON.
pub static FRAME: Format = native!("frame", Frame, false, Some(&FRAME_IDS));
static FRAME_IDS: Format = native!("frame", Frame, true, None);
/// A client that has not sent a byte yet. It gets text.
pub static UNDECIDED: Format = native!("undecided", Text, false, None);

/// The format of an encoding.
pub fn for_encoding(encoding: Encoding) -> &'static Format {
    match encoding {
        Encoding::Text => &TEXT,
        Encoding::Json => &JSON,
        Encoding::Frame => &FRAME,
    }
}
