//! The in-memory format of messages in the history cache: a fixed-size header followed by
//! variable-length fields.
//!
//! The log and [`RecordBuffer`](super::RecordBuffer) share this format, so moving a record between
//! them is a single copy.

use crate::message::Item;
use crate::outbox::buffers::SharedSlice;
use hubbub_shared::Timestamp;
use hubbub_shared::encoding::Payload;
use hubbub_shared::message::id::Hlc;

/// A decoded history record. The channel and sequence number are not stored, because they follow
/// from the record's location.
#[derive(Debug, Clone, PartialEq)]
pub struct CachedRecord<'a> {
    /// The hybrid logical clock value of the message's ID (see [`hubbub_shared::message::id`]).
    pub hlc: Hlc,
    /// When the message was accepted.
    pub at: Timestamp,
    /// The publisher's name.
    pub from: &'a str,
    pub item: Item<'a>,
}

impl CachedRecord<'_> {
    /// Returns the size that counts toward [`HistoryLimits::bytes`](super::HistoryLimits::bytes):
    /// publisher, payload, headers and reply channel.
    pub fn content_len(&self) -> usize {
        let optional = [self.item.headers, self.item.reply.as_deref()];
        self.from.len()
            + self.item.payload.len()
            + optional.into_iter().flatten().map(str::len).sum::<usize>()
    }
}

/// An encoded record, along with its payload if that is stored by reference.
#[derive(Debug, Clone, Copy)]
pub struct RawRecord<'a> {
    pub bytes: &'a [u8],
    pub shared: Option<&'a SharedSlice>,
}

const HLC_OFFSET: usize = 0;
const TIMESTAMP_OFFSET: usize = 8;
/// The lengths of the publisher's name, payload, headers and reply channel, as four `u32`s.
const LENGTHS_OFFSET: usize = 16;
const FLAGS_OFFSET: usize = 32;
const HEADER_LEN: usize = 33;

const IS_JSON: u8 = 1;
/// The payload is stored by reference, outside the record.
const IS_SHARED: u8 = 2;
/// The message was too large to cache. The record occupies its sequence number but has no content.
const IS_PLACEHOLDER: u8 = 4;
const IS_BYTES: u8 = 8;

/// The header and fields of a record that is about to be appended.
pub struct RecordParts<'a> {
    header: [u8; HEADER_LEN],
    parts: [&'a [u8]; 4],
}

impl<'a> RecordParts<'a> {
    /// Prepares a record. If `is_shared` is set, the payload is omitted because it is stored by
    /// reference.
    #[inline]
    pub fn new(
        hlc: Hlc,
        at: Timestamp,
        from: &'a str,
        item: &'a Item<'_>,
        is_shared: bool,
    ) -> RecordParts<'a> {
        let (payload, kind) = match item.payload {
            Payload::Text(text) => (text.as_bytes(), 0),
            Payload::Json(raw) => (raw.as_bytes(), IS_JSON),
            Payload::Bytes(bytes) => (bytes, IS_BYTES),
        };
        let parts = [
            from.as_bytes(),
            if is_shared { &[] } else { payload },
            item.headers.unwrap_or_default().as_bytes(),
            item.reply.as_deref().unwrap_or_default().as_bytes(),
        ];
        // Each length fits in 32 bits, because messages are far smaller than 4 GiB.
        let lengths = parts
            .iter()
            .rev()
            .fold(0u128, |packed, part| packed << 32 | part.len() as u128);
        let mut header = [0; HEADER_LEN];
        header[HLC_OFFSET..TIMESTAMP_OFFSET].copy_from_slice(&hlc.get().to_le_bytes());
        header[TIMESTAMP_OFFSET..LENGTHS_OFFSET].copy_from_slice(&at.unix_ms().to_le_bytes());
        header[LENGTHS_OFFSET..FLAGS_OFFSET].copy_from_slice(&lengths.to_le_bytes());
        header[FLAGS_OFFSET] = kind | if is_shared { IS_SHARED } else { 0 };
        RecordParts { header, parts }
    }

    /// Prepares a placeholder for a message that is too large to cache.
    pub fn placeholder(hlc: Hlc, at: Timestamp) -> RecordParts<'static> {
        let item = Item::new(Payload::Text(""));
        let mut record = RecordParts::new(hlc, at, "", &item, false);
        record.header[FLAGS_OFFSET] = IS_PLACEHOLDER;
        RecordParts {
            header: record.header,
            parts: [&[]; 4],
        }
    }

    /// Returns the total length of the fields, excluding the header.
    #[inline]
    pub fn content_len(&self) -> usize {
        self.parts.iter().map(|part| part.len()).sum()
    }

    #[inline]
    pub fn len(&self) -> usize {
        HEADER_LEN + self.content_len()
    }

    #[inline(always)]
    pub fn append_to(&self, out: &mut Vec<u8>) {
        out.extend_from_slice(&self.header);
        for part in self.parts {
            if !part.is_empty() {
                out.extend_from_slice(part);
            }
        }
    }
}

/// Returns the encoded length of the first record in `bytes`.
#[inline]
pub(super) fn length(bytes: &[u8]) -> usize {
    HEADER_LEN + lengths(bytes).iter().sum::<usize>()
}

/// Returns `true` if the first record in `bytes` stores its payload by reference.
#[inline]
pub(super) fn is_shared(bytes: &[u8]) -> bool {
    bytes[FLAGS_OFFSET] & IS_SHARED != 0
}

/// Returns the `N` bytes at `offset` in the header of the first record in `bytes`.
#[inline]
fn header_field<const N: usize>(bytes: &[u8], offset: usize) -> [u8; N] {
    *bytes[offset..]
        .first_chunk()
        .expect("a record starts with a header")
}

fn lengths(bytes: &[u8]) -> [usize; 4] {
    let packed = u128::from_le_bytes(header_field(bytes, LENGTHS_OFFSET));
    [0, 32, 64, 96].map(|shift| (packed >> shift) as u32 as usize)
}

impl<'a> RawRecord<'a> {
    #[inline]
    pub fn hlc(self) -> Hlc {
        Hlc::new(u64::from_le_bytes(header_field(self.bytes, HLC_OFFSET)))
    }

    /// Returns when the message was accepted.
    #[inline]
    pub fn at(self) -> Timestamp {
        let bytes = header_field(self.bytes, TIMESTAMP_OFFSET);
        Timestamp::from_unix_ms(i64::from_le_bytes(bytes))
    }

    pub fn is_placeholder(self) -> bool {
        self.bytes[FLAGS_OFFSET] & IS_PLACEHOLDER != 0
    }

    /// Returns the total length of the fields, which counts toward the channel's limits.
    #[inline]
    pub fn content_len(self) -> usize {
        self.bytes.len() - HEADER_LEN + self.shared.map_or(0, |shared| shared.bytes.len())
    }

    pub fn decode(self) -> CachedRecord<'a> {
        let mut rest = &self.bytes[HEADER_LEN..];
        let [from, payload, headers, reply] = lengths(self.bytes).map(|length| {
            let part;
            (part, rest) = rest.split_at(length);
            part
        });
        let payload = self.shared.map_or(payload, |shared| &shared.bytes);
        let [from, headers, reply] = [from, headers, reply].map(as_str);
        let item = Item {
            payload: match self.bytes[FLAGS_OFFSET] & (IS_JSON | IS_BYTES) {
                0 => Payload::Text(as_str(payload)),
                IS_JSON => Payload::Json(as_str(payload)),
                _ => Payload::Bytes(payload),
            },
            headers: Some(headers).filter(|text| !text.is_empty()),
            reply: Some(reply).filter(|text| !text.is_empty()).map(Into::into),
        };
        CachedRecord {
            hlc: self.hlc(),
            at: self.at(),
            from,
            item,
        }
    }
}

fn as_str(part: &[u8]) -> &str {
    std::str::from_utf8(part).expect("records are made of valid UTF-8")
}
