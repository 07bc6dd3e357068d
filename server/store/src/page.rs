//! Messages copied out of the database, in one buffer. Filled by every [`crate::Reader`].

use crate::{Payload, Record};
use hubbub_shared::encoding::PayloadKind;
use std::convert::Infallible;
use std::ops::Range;

/// A pattern replay scans this many times the messages of a page by place, before it resorts to the index of each channel.
pub(crate) const SCAN_FACTOR: usize = 4;

/// Returns whether such a scan has found enough `places` for a page of `most` messages. The last place may be incomplete.
pub(crate) fn is_dense(places: usize, most: usize) -> bool {
    places > 1 + most / 16
}

/// Some messages, the oldest first.
#[derive(Debug, Default, Clone)]
pub struct Page {
    entries: Vec<Entry>,
    texts: String,
    /// The payloads that are not text.
    bytes: Vec<u8>,
    channels: Vec<Box<str>>,
    /// With a number that the reader knows them by. A page has few.
    origins: Vec<(i64, Box<str>, Option<u16>)>,
    pub(crate) has_more: bool,
    /// The last place that it covers, if that is not the one of its last message.
    end: Option<u64>,
}

#[derive(Debug, Clone)]
struct Entry {
    place: u64,
    seq: u64,
    at_ms: i64,
    channel: u32,
    origin: u32,
    kind: PayloadKind,
    /// Where its texts begin.
    start: usize,
    /// Their lengths: publisher, headers, reply.
    lengths: [Option<usize>; 3],
    /// Its payload, in `bytes` or `texts` according to `kind`.
    payload: Range<usize>,
}

/// A message as its row has it.
pub(crate) struct Found<'a> {
    pub place: u64,
    pub seq: u64,
    pub at_ms: i64,
    /// The number of the origin.
    pub origin: i64,
    /// Its publisher, headers and reply.
    pub texts: [Option<&'a str>; 3],
    pub payload: Payload<'a>,
}

impl Found<'_> {
    /// Returns the bytes that it takes in a page.
    pub fn len(&self) -> usize {
        self.payload.len() + self.texts.iter().flatten().map(|text| text.len()).sum::<usize>()
    }
}

/// Restores a payload from the columns `is_json`, `payload` and `payload_bytes`.
pub(crate) fn from_columns<'a>(is_json: bool, text: &'a str, bytes: Option<&'a [u8]>) -> Payload<'a> {
    match bytes {
        Some(bytes) => Payload::Bytes(bytes),
        None if is_json => Payload::Json(text),
        None => Payload::Text(text),
    }
}

/// The inverse of [`from_columns`].
pub(crate) fn to_columns(payload: Payload<'_>) -> (bool, &str, Option<&[u8]>) {
    match payload {
        Payload::Text(text) => (false, text, None),
        Payload::Json(raw) => (true, raw, None),
        Payload::Bytes(bytes) => (false, "", Some(bytes)),
    }
}

impl Page {
    /// The messages with their channels.
    pub fn iter(&self) -> impl DoubleEndedIterator<Item = (&str, Record<'_>)> + ExactSizeIterator {
        self.entries.iter().map(|entry| (&*self.channels[entry.channel as usize], self.record(entry)))
    }

    /// How many messages it has.
    pub fn len(&self) -> usize {
        self.entries.len()
    }

    /// Whether it has none.
    pub fn is_empty(&self) -> bool {
        self.entries.is_empty()
    }

    /// Whether the limits left out some that were asked for.
    pub fn has_more(&self) -> bool {
        self.has_more
    }

    /// Returns the place after which the next page starts, or `None` if there is none. For pages that were read forwards.
    pub fn resume_after(&self) -> Option<u64> {
        self.end.or(self.entries.last().map(|entry| entry.place)).filter(|_| self.has_more)
    }

    /// Records the last place that it covers, or `None` if there are no later messages.
    pub(crate) fn end_at(&mut self, end: Option<u64>) {
        (self.has_more, self.end) = (end.is_some(), end);
    }

    /// Merges two pages that were read forwards. The result covers what both cover.
    pub(crate) fn merge(first: Page, second: Page) -> Page {
        if first.is_empty() && !first.has_more {
            return second;
        }
        let end = first.resume_after().into_iter().chain(second.resume_after()).min();
        let mut all: Vec<_> = first.iter().chain(second.iter()).collect();
        all.retain(|(_, record)| end.is_none_or(|end| record.place <= end));
        all.sort_by_key(|(_, record)| record.place);

        let mut page = Page::default();
        all.iter().for_each(|(channel, record)| page.append(channel, record));
        page.end_at(end);
        page
    }

    /// Appends a message, without limits.
    pub(crate) fn append(&mut self, channel: &str, record: &Record<'_>) {
        let Record { place, seq, origin, server, at_ms, from, payload, headers, reply } = *record;
        let known = self.origins.iter().rposition(|known| (&*known.1, known.2) == (origin, server));
        let found = Found {
            place,
            seq,
            at_ms,
            origin: known.unwrap_or(self.origins.len()) as i64,
            texts: [Some(from), headers, reply],
            payload,
        };
        let channel = self.add_channel(channel);
        let Ok(_) = self
            .push(&found, channel, (usize::MAX, usize::MAX), || Ok::<_, Infallible>((origin.into(), server)));
    }

    fn record(&self, entry: &Entry) -> Record<'_> {
        let mut at = entry.start;
        let [from, headers, reply] = entry.lengths.map(|length| {
            let text = length.map(|length| &self.texts[at..at + length]);
            at += length.unwrap_or_default();
            text
        });
        let payload = match entry.kind {
            PayloadKind::Text => Payload::Text(&self.texts[entry.payload.clone()]),
            PayloadKind::Json => Payload::Json(&self.texts[entry.payload.clone()]),
            PayloadKind::Bytes => Payload::Bytes(&self.bytes[entry.payload.clone()]),
        };
        let (_, origin, server) = &self.origins[entry.origin as usize];
        Record {
            place: entry.place,
            seq: entry.seq,
            origin,
            server: *server,
            at_ms: entry.at_ms,
            from: from.unwrap_or_default(),
            payload,
            headers,
            reply,
        }
    }

    /// The number of a channel for `push`.
    pub(crate) fn add_channel(&mut self, name: &str) -> u32 {
        self.channels.push(name.into());
        self.channels.len() as u32 - 1
    }

    /// Whether one more message with so many bytes stays within the limits. The first one always does.
    pub(crate) fn has_room(&self, length: usize, most: usize, bytes: usize) -> bool {
        self.entries.len() < most
            && (self.entries.is_empty() || self.texts.len() + self.bytes.len() + length <= bytes)
    }

    /// Adds a message, unless it is beyond the limits. Returns whether it was added. `name` finds the name of an origin, and
    /// the server that it is from, if that is another one.
    pub(crate) fn push<E>(
        &mut self,
        found: &Found<'_>,
        channel: u32,
        (most, bytes): (usize, usize),
        name: impl FnOnce() -> Result<(Box<str>, Option<u16>), E>,
    ) -> Result<bool, E> {
        if !self.has_room(found.len(), most, bytes) {
            self.has_more = true;
            return Ok(false);
        }
        let known = self.origins.iter().rposition(|origin| origin.0 == found.origin);
        let origin = match known {
            Some(index) => index,
            None => {
                let (name, server) = name()?;
                self.origins.push((found.origin, name, server));
                self.origins.len() - 1
            }
        };
        let start = self.texts.len();
        found.texts.iter().flatten().for_each(|text| self.texts.push_str(text));
        let Found { place, seq, at_ms, payload, .. } = *found;
        let end = match payload {
            Payload::Text(text) | Payload::Json(text) => {
                self.texts.push_str(text);
                self.texts.len()
            }
            Payload::Bytes(bytes) => {
                self.bytes.extend_from_slice(bytes);
                self.bytes.len()
            }
        };
        let lengths = found.texts.map(|text| text.map(str::len));
        self.entries.push(Entry {
            place,
            seq,
            at_ms,
            channel,
            origin: origin as u32,
            kind: payload.kind(),
            start,
            lengths,
            payload: end - payload.len()..end,
        });
        Ok(true)
    }

    /// Leaves the last place to the next page, if there is one: several servers may have used it, and the limit may have
    /// come between their messages.
    pub(crate) fn end_between_places(&mut self) {
        let Some(last) = self.entries.last().filter(|_| self.has_more).map(|entry| entry.place) else {
            return;
        };
        if let Some(before) = self.entries.iter().rposition(|entry| entry.place < last) {
            self.entries.truncate(before + 1);
        }
    }

    /// Turns the order around.
    pub(crate) fn reverse(&mut self) {
        self.entries.reverse();
    }
}
