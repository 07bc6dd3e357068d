//! What one channel knows of its messages: where they are in the log, and which it keeps itself. It is part of the
//! channel's state, under the channel's lock.

use super::log::{Log, Position};
use super::past::Past;
use super::record::{New, Stored};
use super::{Keep, Since};
use crate::message::{Item, Publisher};
use std::sync::Arc;

/// The messages that a channel remembers.
#[derive(Default)]
pub struct Remembered {
    /// The newest record in the log.
    newest: Position,
    /// Records that are too old to be remembered, or nearly. The last mark is renewed after half as many messages as
    /// are remembered, or as many bytes, so all of those come after the first.
    marks: [Position; 3],
    marked_seq: u64,
    bytes_since_mark: usize,
    /// Messages that are not in the log any more, or wait to be saved.
    past: Option<Arc<Past>>,
    /// Everything up to this number is in `past` or saved.
    kept_seq: u64,
    /// Everything up to this number was saved, or dropped before that.
    saved_seq: u64,
    /// Whether a list in the log has the channel, because there are later messages.
    pub is_listed: bool,
}

/// Why reading ended.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum End {
    /// It found what was asked for.
    Found,
    /// A channel remembers no more than that. Has the place of the next message, if the log still has that.
    Limit(Option<u64>),
    /// There are no more records.
    NoMore,
}

impl Remembered {
    /// Nothing yet. Everything up to this number may be on disk.
    pub fn after(last_seq: u64) -> Remembered {
        Remembered { kept_seq: last_seq, saved_seq: last_seq, marked_seq: last_seq, ..Remembered::default() }
    }

    /// Adds messages to the log. Returns where the first of them is.
    pub fn append(
        &mut self,
        log: &mut Log,
        publisher: &Publisher<'_>,
        items: &[Item<'_>],
        (first_seq, first_place, at_ms): (u64, u64, i64),
        keep: Keep,
    ) -> Position {
        let mut first = Position::default();
        for (n, item) in (0..).zip(items).skip(items.len().saturating_sub(keep.messages)) {
            let (seq, place) = (first_seq + n, first_place + n);
            let mut shared = publisher.received.and_then(|received| received.share(item.payload.as_bytes()));
            let mut new = New::of(place, at_ms, publisher.name, item, shared.is_some());
            let bytes = new.texts() + shared.as_ref().map_or(0, |shared| shared.bytes.len());
            if bytes > keep.bytes {
                (new, shared) = (New::missing(place, at_ms), None);
            } else {
                self.bytes_since_mark += bytes;
            }
            self.newest = log.append(self.newest, &new, shared);
            if first == Position::default() {
                first = self.newest;
            }
            if seq > self.marked_seq + keep.messages as u64 / 2 || self.bytes_since_mark > keep.bytes {
                self.marks = [self.marks[1], self.marks[2], self.newest];
                (self.marked_seq, self.bytes_since_mark) = (seq, 0);
            }
        }
        first
    }

    /// A position before which nothing is wanted any more.
    pub fn wanted_from(&self) -> Position {
        self.marks[0]
    }

    /// How many messages only the log has.
    pub fn only_in_log(&self, last_seq: u64) -> u64 {
        last_seq - self.kept_seq
    }

    /// Copies what only the log has. Returns how many bytes that are.
    pub fn keep(&mut self, log: &Log, last_seq: u64, keep: Keep) -> usize {
        let new = self.only_in_log(last_seq);
        let most = (new as usize).min(keep.messages);
        let (found, _) = newest(log.records(self.newest), Since::Start, most, keep, last_seq);
        let is_next = found.len() as u64 == new;
        self.kept_seq = last_seq;
        match self.past.as_mut().filter(|past| is_next && past.last_seq() == last_seq - new) {
            Some(past) => {
                let past = Arc::make_mut(past);
                past.append(&found, last_seq);
                past.trim(keep.messages, keep.bytes);
            }
            None => self.past = Some(Arc::new(Past::new(&found, last_seq))),
        }
        found.iter().map(|stored| stored.bytes.len()).sum()
    }

    /// The last messages since some point, at most `limit`.
    pub fn read(&self, log: &Log, since: Since, limit: usize, last_seq: u64, keep: Keep) -> Past {
        let (mut found, mut end) = newest(log.records(self.newest), since, limit, keep, last_seq);
        let next = last_seq - found.len() as u64;
        let has_next = |own: &&Past| (own.first_seq()..=own.last_seq()).contains(&next);
        if let Some(own) = self.past.as_deref().filter(|own| end == End::NoMore && has_next(own)) {
            let mut older: Vec<Stored<'_>> =
                own.stored().take((next + 1 - own.first_seq()) as usize).collect();
            older.reverse();
            let texts: usize = found.iter().map(|stored| stored.texts()).sum();
            let rest = Keep { messages: keep.messages - found.len(), bytes: keep.bytes - texts };
            let (older, older_end) = newest(older.into_iter(), since, limit - found.len(), rest, next);
            found.extend(older);
            end = older_end;
        }
        let mut past = Past::new(&found, last_seq);
        past.evicted_place = match end {
            End::Found => None,
            End::Limit(place) => place,
            End::NoMore => self.lost_before(&past),
        };
        past
    }

    /// What waits to be saved.
    pub fn unsaved(&self) -> Option<Arc<Past>> {
        self.past.clone()
    }

    /// Returns a place up to which messages were dropped since the last save, if any were.
    pub fn dropped_until(&self) -> Option<u64> {
        self.lost_before(self.past.as_ref()?)
    }

    /// Returns the place before `past` if messages between it and the saved ones are missing.
    fn lost_before(&self, past: &Past) -> Option<u64> {
        let first = past.stored().next()?;
        (past.first_seq() > self.saved_seq + 1).then_some(first.place() - 1)
    }

    /// Everything up to this number is on disk.
    pub fn saved(&mut self, seq: u64) {
        self.saved_seq = self.saved_seq.max(seq);
        match &mut self.past {
            Some(past) if past.last_seq() > seq => Arc::make_mut(past).drop_until(seq),
            _ => self.past = None,
        }
    }

    /// Forgets everything.
    pub fn forget(&mut self, last_seq: u64) {
        // The log may still list the channel.
        *self = Remembered { is_listed: self.is_listed, ..Remembered::after(last_seq) };
    }

    /// Drops what is not in the log.
    pub fn forget_past(&mut self) {
        self.past = None;
    }

    /// Memory that only this channel uses, in bytes.
    pub fn memory(&self) -> usize {
        self.past.as_deref().map_or(0, Past::memory)
    }
}

/// The first of these records, which come the newest first, within the limits.
fn newest<'a>(
    records: impl Iterator<Item = Stored<'a>>,
    since: Since,
    limit: usize,
    keep: Keep,
    last_seq: u64,
) -> (Vec<Stored<'a>>, End) {
    let (mut found, mut texts, mut seq) = (Vec::new(), 0, last_seq);
    if limit == 0 {
        return (found, End::Found);
    }
    for stored in records {
        texts += stored.texts();
        if !since.covers(seq, stored.place(), stored.at_ms()) {
            return (found, End::Found);
        }
        if texts > keep.bytes || found.len() == keep.messages {
            return (found, End::Limit(Some(stored.place())));
        }
        found.push(stored);
        seq -= 1;
        if found.len() == limit {
            return (found, End::Found);
        }
    }
    let end = if found.len() == keep.messages { End::Limit(None) } else { End::NoMore };
    (found, end)
}
