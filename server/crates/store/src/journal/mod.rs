//! The journal: a write-ahead log for acknowledged messages of non-durable channels.
//!
//! Each group commit appends one row with all its messages, which is far cheaper than a row and its
//! index entries for each. The history writer flushes the same messages from the cache later, as far
//! as the retention keeps them, and then truncates the journal (`threads/journal.rs`).
//!
//! Only *recovery* reads the journal. It saves the messages of a server that has crashed or does not
//! respond. That server may still flush them itself, so both must skip the messages that have a row.
//!
//! Recovery also runs at a start. Recovery, a flush and a publisher's retry may each save a message,
//! always under its first ID. For that, its idempotency key is saved no later than its row, and all
//! peers get the key when the message is delivered.

mod entry;

use self::entry::Entry;
pub use self::entry::JournalEntry;
use crate::messages::{keys, retention};
use crate::{
    BatchSize, Database, Durability, Error, Sql, SqlExt, Transaction, WriteIntent, count_fitting,
};
use hubbub_broker::dedup::PublishedKeys;
use std::collections::BTreeSet;
use std::ops::RangeInclusive;

/// The ID of a row is its server's number, followed by a counter of this many bits.
const COUNTER_BITS: u32 = 47;
const MAX_COUNTER: i64 = (1 << COUNTER_BITS) - 1;
/// The limits of a [`Segment`], which takes about 10 ms to recover. It has at least one row.
const SEGMENT_ROWS: usize = 1_000;
const SEGMENT_BYTES: usize = 256 << 10;

/// Rows that one run of a server has appended.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Span {
    pub origin: String,
    pub(crate) ids: RangeInclusive<i64>,
}

impl Span {
    /// Returns the number of the server.
    fn server(&self) -> u16 {
        (self.ids.start() >> COUNTER_BITS) as u16
    }
}

/// Returns the rows of each server's oldest run that has any.
pub fn spans(sql: &mut dyn Sql) -> Result<Vec<Span>, Error> {
    // This is a loose index scan: it visits only the first and the last row of each server.
    let select = "WITH RECURSIVE head (id) AS (
            SELECT min(id) FROM journal
            UNION ALL
            SELECT (SELECT min(id) FROM journal WHERE id > (head.id | $1))
            FROM head WHERE id IS NOT NULL)
        SELECT (SELECT origin FROM journal WHERE id = head.id), id,
            (SELECT max(id) FROM journal WHERE id <= (head.id | $1))
        FROM head WHERE id IS NOT NULL";
    let rows: Vec<(String, i64, i64)> = sql.query(select, &[&MAX_COUNTER])?;
    let span = |(origin, first, last)| Span {
        origin,
        ids: first..=last,
    };
    Ok(rows.into_iter().map(span).collect())
}

/// Returns the idempotency keys in `span` that have this channel and prefix.
pub fn find_keys(
    sql: &mut dyn Sql,
    mut span: Span,
    channel: &str,
    prefix: &str,
) -> Result<Vec<PublishedKeys>, Error> {
    let mut ranges = Vec::new();
    while let Some(segment) = Segment::read(sql, &span)? {
        let rows = segment.rows.iter().flat_map(|row| Entry::decode_all(row));
        for entry in rows.flatten().filter(|entry| entry.channel == channel) {
            let keys = entry.keys(&span.origin, span.server());
            ranges.extend(keys.filter(|range| range.keys.prefix == prefix));
        }
        span.ids = segment.span.ids.end() + 1..=*span.ids.end();
    }
    Ok(ranges)
}

/// Returns the ID for the next row of the server with this number.
pub(crate) fn next_id(sql: &mut dyn Sql, server: u16) -> Result<i64, Error> {
    let first = i64::from(server) << COUNTER_BITS;
    let select = "SELECT coalesce(max(id) + 1, $1) FROM journal WHERE id BETWEEN $1 AND $2";
    sql.query_one(select, &[&first, &(first | MAX_COUNTER)])
}

/// Deletes the rows of `span`.
pub(crate) fn delete(sql: &mut dyn Sql, span: &Span) -> Result<(), Error> {
    // A later run of the server may have reused the IDs of rows that were recovered.
    let delete = "DELETE FROM journal WHERE id BETWEEN $1 AND $2 AND origin = $3";
    sql.execute(delete, &[span.ids.start(), span.ids.end(), &span.origin])
        .map(drop)
}

/// Recovers the rows of all servers, which must have stopped.
pub fn recover_all(database: &mut dyn Database) -> Result<(), Error> {
    recover(database, None, |_| true)
}

/// Recovers the rows of this server's earlier runs. `limits` are those of [`retention::trim`].
pub(crate) fn recover_own(database: &mut dyn Database, limits: (u64, u64)) -> Result<(), Error> {
    let server = database.server();
    recover(database, Some(limits), |span| span.server() == server)
}

fn recover(
    database: &mut dyn Database,
    limits: Option<(u64, u64)>,
    is_selected: impl Fn(&Span) -> bool,
) -> Result<(), Error> {
    let mut reader = database.reader()?;
    let recovery = Recovery {
        server: database.server(),
        limits,
        channels: None,
    };
    loop {
        let mut remaining = spans(&mut *reader)?;
        remaining.retain(&is_selected);
        if remaining.is_empty() {
            return Ok(());
        }
        for span in remaining {
            while let Some(segment) = Segment::read(&mut *reader, &span)? {
                let intents = segment.intents(&recovery);
                database.transact(Durability::Relaxed, &intents, |transaction| {
                    segment.recover(transaction, &recovery)
                })?;
            }
        }
    }
}

/// The parameters of a recovery.
#[derive(Clone, Copy)]
pub(crate) struct Recovery<'a> {
    /// The number of the server that does it.
    pub server: u16,
    /// The limits to which the channels are trimmed, if they are known.
    pub limits: Option<(u64, u64)>,
    /// The channels to recover, or `None` for all. The others must have been flushed.
    pub channels: Option<&'a BTreeSet<String>>,
}

/// The first rows of a [`Span`], which are recovered in one transaction.
pub(crate) struct Segment {
    span: Span,
    rows: Vec<Vec<u8>>,
}

impl Segment {
    /// Returns `None` if `span` has no rows left.
    pub(crate) fn read(sql: &mut dyn Sql, span: &Span) -> Result<Option<Segment>, Error> {
        let Span { origin, ids } = span;
        let select = "SELECT id, length(entries) FROM journal
            WHERE id BETWEEN $1 AND $2 AND origin = $3 ORDER BY id LIMIT $4";
        let sizes: Vec<(i64, usize)> =
            sql.query(select, &[ids.start(), ids.end(), origin, &SEGMENT_ROWS])?;
        let Some((first, _)) = sizes.first() else {
            return Ok(None);
        };
        let lengths = sizes.iter().map(|(_, length)| *length);
        let (last, _) = sizes[count_fitting(lengths, SEGMENT_ROWS, SEGMENT_BYTES).max(1) - 1];

        let select =
            "SELECT entries FROM journal WHERE id BETWEEN $1 AND $2 AND origin = $3 ORDER BY id";
        Ok(Some(Segment {
            rows: sql.query(select, &[first, &last, origin])?,
            span: Span {
                origin: origin.clone(),
                ids: *first..=last,
            },
        }))
    }

    /// Returns the channels that [`Segment::recover`] writes.
    pub(crate) fn intents(&self, recovery: &Recovery<'_>) -> Vec<WriteIntent> {
        let entries = self.entries(recovery).into_iter().flatten();
        let names = BTreeSet::from_iter(entries.map(|entry| entry.channel));
        names.into_iter().map(WriteIntent::new).collect()
    }

    /// Saves the messages and their idempotency keys, and deletes the rows.
    pub(crate) fn recover(
        &self,
        transaction: &mut dyn Transaction,
        recovery: &Recovery<'_>,
    ) -> Result<(), Error> {
        let origin = &self.span.origin;
        let server = self.span.server();
        // Deleting first frees pages for the messages.
        delete(transaction, &self.span)?;
        // A message that is about to be deleted must leave no copy in the files.
        transaction.request_scrub();
        transaction.merge_staged()?;

        let mut channels = BTreeSet::new();
        let mut published_keys = Vec::new();
        for entry in self.entries(recovery) {
            // Failing would keep the intact rows from ever being recovered.
            let Ok(entry) = entry.inspect_err(|error| log::error!("{error}")) else {
                continue;
            };
            let name = entry.channel;
            if transaction.channel_state(name)?.deleted_version > entry.epoch {
                continue;
            }
            let mut last = None;
            for record in entry.records(origin, server) {
                // The history skips a message that exceeds its limit alone.
                if recovery
                    .limits
                    .is_none_or(|(_, bytes)| record.bytes() <= bytes)
                {
                    transaction.save(name, &record)?;
                }
                last = Some(record);
            }
            // Each server has its own counters.
            if let Some(last) = last
                && server == recovery.server
            {
                transaction.update_counters(name, last.seq, entry.message_count, last.at)?;
            }
            published_keys.extend(entry.keys(origin, server));
            channels.insert(name);
        }

        keys::save(transaction, &published_keys, origin)?;
        if let Some(limits) = recovery.limits {
            for name in channels {
                retention::trim(transaction, name, limits, BatchSize::Large)?;
            }
        }
        Ok(())
    }

    /// Returns the entries to recover, and an error for each row that cannot be decoded.
    fn entries(&self, recovery: &Recovery<'_>) -> Vec<Result<Entry<'_>, Error>> {
        let mut selected = Vec::new();
        for row in &self.rows {
            match Entry::decode_all(row) {
                Ok(mut entries) => {
                    if let Some(channels) = recovery.channels {
                        entries.retain(|entry| channels.contains(entry.channel));
                    }
                    selected.extend(entries.into_iter().map(Ok));
                }
                Err(error) => selected.push(Err(error)),
            }
        }
        selected
    }
}
