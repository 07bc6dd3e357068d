//! Per-protocol output encoding. A message is encoded once for all subscribers that share a
//! [`Format`].

use hubbub_shared::encoding::{Encoding, MessageRef, Outgoing};
use hubbub_shared::message::{Item, push_batch};

/// The output encoding of one protocol.
///
/// Each protocol defines its format as a static, and formats are compared by address.
pub struct Format {
    /// The name shown by the `clients` command.
    pub name: &'static str,
    /// Encodes a channel message. The `u64` is the client-assigned
    /// [`crate::ClientSubscription::number`].
    pub encode_message: fn(&MessageRef<'_>, u64, &mut Vec<u8>),
    /// An optional fast path that encodes a whole batch, given its first message.
    pub encode_batch: Option<EncodeBatch>,
    /// Encodes any other output, such as replies and errors. Writes nothing if the protocol has no
    /// equivalent.
    pub encode_output: fn(&Outgoing<'_>, &mut Vec<u8>),
    /// Encodes large payloads without copying them, if the protocol allows it.
    pub zero_copy: Option<ZeroCopyEncoder>,
    /// Set for formats that use the subscription number as the ID of a message filter, instead of
    /// encoding it. The function returns `true` if a message passes the given filter. Filter 0
    /// passes everything.
    pub filter: Option<fn(u64, &MessageRef<'_>) -> bool>,
    /// Whether clients can receive messages from other clients.
    pub receives_messages: bool,
    /// Whether subscribers expect only a device's readings in its channel, and so receive nothing
    /// about [its monitor's alerts](hubbub_shared::message::alert::is_monitor_alert). Their
    /// subscriptions must have handlers.
    pub skips_monitor_alerts: bool,
    /// Whether encoded messages include their IDs.
    pub has_ids: bool,
    /// The variant of this format that includes IDs, for clients that request them.
    pub with_ids: Option<&'static Format>,
}

/// Encodes a batch, given its first message and all of its items.
pub type EncodeBatch = fn(&MessageRef<'_>, &[Item<'_>], &mut Vec<u8>);

/// Encodes the bytes before and after a payload, so that the payload itself need not be copied.
#[derive(Clone, Copy)]
pub struct ZeroCopyEncoder {
    /// Returns the payload's bytes if they can be sent as they are, or `None` if they need
    /// escaping.
    pub payload: for<'a> fn(&MessageRef<'a>) -> Option<&'a [u8]>,
    /// Encodes a message without its payload, given the subscription number and the payload's
    /// length. Returns the offset at which to insert the payload.
    pub encode_envelope: fn(&MessageRef<'_>, u64, usize, &mut Vec<u8>) -> usize,
}

impl Format {
    /// Creates a format for a protocol whose clients receive replies but no messages.
    pub const fn replies_only(
        name: &'static str,
        encode_output: fn(&Outgoing<'_>, &mut Vec<u8>),
    ) -> Format {
        Format {
            name,
            encode_message: |_, _, _| {},
            encode_batch: None,
            encode_output,
            zero_copy: None,
            filter: None,
            receives_messages: false,
            skips_monitor_alerts: false,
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

/// Defines the format for one of the native protocol's encodings.
macro_rules! native {
    ($name:literal, $encoding:ident, $has_ids:literal, $with_ids:expr) => {
        Format {
            name: $name,
            encode_message: |message, _, out| Encoding::$encoding.push_message(message, out),
            encode_batch: Some(|first, items, out| {
                push_batch(Encoding::$encoding, first, items, out)
            }),
            encode_output: |output, out| Encoding::$encoding.push(output, out),
            zero_copy: Some(ZeroCopyEncoder {
                payload: |message| {
                    Encoding::$encoding
                        .verbatim_payload(message.payload)
                        .map(str::as_bytes)
                },
                encode_envelope: |message, _, length, out| {
                    Encoding::$encoding.push_without_payload(message, length, out)
                },
            }),
            filter: None,
            receives_messages: true,
            skips_monitor_alerts: false,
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
/// Length-prefixed JSON frames.
pub static FRAME: Format = native!("frame", Frame, false, Some(&FRAME_IDS));
static FRAME_IDS: Format = native!("frame", Frame, true, None);
/// The format of a client that has not sent anything yet, and whose encoding is therefore unknown.
/// Uses text lines.
pub static BEFORE_HANDSHAKE: Format = native!("undecided", Text, false, None);

pub fn for_encoding(encoding: Encoding) -> &'static Format {
    match encoding {
        Encoding::Text => &TEXT,
        Encoding::Json => &JSON,
        Encoding::Frame => &FRAME,
    }
}
