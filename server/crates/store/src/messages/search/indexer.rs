//! Keeps the index consistent with the table `message`.
//!
//! On PostgreSQL, other servers change messages while a batch is indexed. The indexer therefore
//! locks the rows of its messages. It never waits for a lock, and gives up the batch instead.

use super::backlog::Watermarks;
use super::document::{self, Document, DocumentKey, WHOLE_PAYLOAD};
use super::inverted_index;
use super::terms::Term;
use crate::sql::SqlDialect;
use crate::{BatchSize, Database, Durability, Error, Param, Sql, SqlExt, ToParam, Transaction};
use hubbub_shared::message::id::{Hlc, MessageId};
use hubbub_shared::protocol::limits::MAX_SEARCHED_BYTES;
use std::collections::{BTreeMap, HashSet};
use std::ops::RangeInclusive;

/// The size of a small batch, in messages or in bytes of text.
const BATCH_MESSAGES: usize = 128;
const BATCH_BYTES: usize = 32 << 10;
/// How many small batches must be waiting before a large one is indexed, and how many it holds at
/// most. The maximum was measured to halve the pages that SQLite writes.
const LARGE_BATCH: RangeInclusive<usize> = 4..=16;
/// How many times cheaper it is to load a byte than to index it.
const LOAD_FACTOR: usize = 16;

/// Indexes one batch of messages in a transaction of its own. Returns `true` if it did, in which
/// case it should be called again.
///
/// Writes nothing unless a full batch is waiting, because a small commit costs almost as many disk
/// writes as a large one. Queries scan the remainder.
pub fn index(database: &mut dyn Database, size: BatchSize) -> Result<bool, Error> {
    if database.is_nearly_full() {
        return Ok(false);
    }

    let mut transaction = database.begin(Durability::Relaxed, &[])?;
    let watermarks = Watermarks::read(&mut *transaction)?;
    let Some(batch) = next_batch(&mut *transaction, watermarks, size)? else {
        // Unlike a rollback, a commit preserves the writer's caches.
        return transaction.commit().map(|()| false);
    };
    transaction.skip_zeroing()?;
    if !index_batch(&mut *transaction, watermarks, &batch)? {
        return Ok(false);
    }
    transaction.commit().map(|()| true)
}

/// Removes a message's old words and mentions from the index, and queues it to be indexed again.
/// Must be called by the transaction that has rewritten its row in `message`.
pub(crate) fn reindex(sql: &mut dyn Transaction, id: MessageId) -> Result<(), Error> {
    let enqueue = "INSERT INTO search_queue (hlc, server, channel)
        SELECT hlc, server, channel FROM message WHERE server = 0 AND hlc = $1
        UNION ALL SELECT hlc, server, channel FROM message WHERE server <> 0 AND hlc = $1
        ON CONFLICT DO NOTHING";
    sql.execute(enqueue, &[&id.hlc])?;
    sql.execute("DELETE FROM search_mention WHERE hlc = $1", &[&id.hlc])?;
    inverted_index::remove(sql, &[id.hlc.get() as i64])
}

/// Removes the index entries of messages that this transaction has deleted. Messages that still
/// exist are unaffected, even if they have one of these HLC values.
pub(crate) fn forget(sql: &mut dyn Sql, mut hlcs: Vec<i64>) -> Result<(), Error> {
    macro_rules! delete_from {
        ($table:literal) => {
            concat!(
                "DELETE FROM ",
                $table,
                " AS entry WHERE hlc = ANY($1) AND (
                    SELECT 1 FROM message WHERE message.channel = entry.channel
                        AND message.hlc = entry.hlc AND message.server = entry.server
                ) IS NULL"
            )
        };
    }
    hlcs.sort_unstable();
    hlcs.dedup();
    sql.execute(delete_from!("search_queue"), &[&hlcs])?;

    // Under heavy load, most messages are trimmed before they are indexed.
    let watermarks = Watermarks::read(sql)?;
    let newest_indexed = watermarks.durable.hlc().max(watermarks.write_behind).get() as i64;
    hlcs.retain(|hlc| *hlc <= newest_indexed);
    if hlcs.is_empty() {
        return Ok(());
    }
    sql.execute(delete_from!("search_mention"), &[&hlcs])?;

    let select_shared = "SELECT hlc FROM message WHERE server = 0 AND hlc = ANY($1)
        UNION ALL SELECT hlc FROM message WHERE server <> 0 AND hlc = ANY($1)";
    let shared = HashSet::<i64>::from_iter(sql.query(select_shared, &[&hlcs])?);
    hlcs.retain(|hlc| !shared.contains(hlc));
    inverted_index::remove(sql, &hlcs)
}

/// Returns the oldest messages ahead of the watermarks, followed by queued ones, or `None` if they
/// do not fill a batch.
fn next_batch(
    sql: &mut dyn Sql,
    watermarks: Watermarks,
    size: BatchSize,
) -> Result<Option<Vec<DocumentKey>>, Error> {
    let select_new = "SELECT * FROM (
            SELECT hlc, server, channel,
                octet_length(payload) + coalesce(octet_length(headers), 0)
            FROM message WHERE server = 0 AND hlc > $1 ORDER BY hlc LIMIT $3) AS durable
        UNION ALL SELECT * FROM (
            SELECT hlc, server, channel,
                octet_length(payload) + coalesce(octet_length(headers), 0)
            FROM message WHERE server <> 0 AND hlc > $2 ORDER BY hlc LIMIT $3) AS write_behind
        ORDER BY hlc";
    let select_queued = "SELECT hlc, server, channel, coalesce((
                SELECT octet_length(payload) + coalesce(octet_length(headers), 0) FROM message
                WHERE message.channel = entry.channel
                    AND message.hlc = entry.hlc AND message.server = entry.server), 0)
        FROM search_queue AS entry
        WHERE hlc <= CASE WHEN server = 0 THEN $1 ELSE CAST($2 AS BIGINT) END
        ORDER BY hlc LIMIT $3";

    let (min_batches, max_batches) = match size {
        BatchSize::Small => (1, 1),
        BatchSize::Large => LARGE_BATCH.into_inner(),
    };
    let max_messages = max_batches * BATCH_MESSAGES;
    let max_bytes = max_batches * BATCH_BYTES;
    let mut batch = Vec::new();
    let mut bytes = 0;
    for select in [select_new, select_queued] {
        let params: [&dyn ToParam; 3] =
            [&watermarks.durable, &watermarks.write_behind, &max_messages];
        for (key, size) in sql.query::<(DocumentKey, usize)>(select, &params)? {
            batch.push(key);
            bytes += size.min(MAX_SEARCHED_BYTES) + size / LOAD_FACTOR;
            if batch.len() == max_messages || bytes >= max_bytes {
                return Ok(Some(batch));
            }
        }
    }
    let is_enough =
        batch.len() >= min_batches * BATCH_MESSAGES || bytes >= min_batches * BATCH_BYTES;
    Ok(is_enough.then_some(batch))
}

/// Rebuilds the entries of the messages in `batch`. Returns `false` if another server interfered,
/// in which case the transaction must be rolled back.
fn index_batch(
    sql: &mut dyn Sql,
    mut watermarks: Watermarks,
    batch: &[DocumentKey],
) -> Result<bool, Error> {
    let lock = "SELECT 1 FROM search_progress
        WHERE durable_hlc = $1 AND write_behind_hlc = $2
        FOR UPDATE SKIP LOCKED";
    if !sql.exists(lock, &[&watermarks.durable, &watermarks.write_behind])? {
        return Ok(false);
    }

    let hlcs: Vec<i64> = batch.iter().map(|(id, _)| id.hlc.get() as i64).collect();
    let locked = lock_messages(sql, &hlcs)?;
    let documents = document::load(sql, &hlcs, WHOLE_PAYLOAD)?;
    let mut known: HashSet<_> = documents.iter().map(Document::key).collect();
    if locked.is_some_and(|locked| !known.is_subset(&locked)) {
        return Ok(false);
    }

    // A queued message that is neither loaded nor in the batch was stored a moment ago.
    known.extend(batch);
    let dequeue = "DELETE FROM search_queue WHERE hlc = ANY($1) RETURNING hlc, server, channel";
    let dequeued: Vec<DocumentKey> = sql.query(dequeue, &[&hlcs])?;
    if !dequeued.iter().all(|key| known.contains(key)) {
        return Ok(false);
    }

    write_entries(sql, &documents)?;
    for (id, _) in batch {
        watermarks.advance(*id);
    }
    let update = "UPDATE search_progress SET durable_hlc = $1, write_behind_hlc = $2";
    sql.execute(update, &[&watermarks.durable, &watermarks.write_behind])?;
    Ok(true)
}

/// Locks the messages with these HLC values, except those that are locked already. Returns `None`
/// on SQLite, where a transaction has the whole database locked.
fn lock_messages(sql: &mut dyn Sql, hlcs: &[i64]) -> Result<Option<HashSet<DocumentKey>>, Error> {
    if sql.dialect() == SqlDialect::Sqlite {
        return Ok(None);
    }
    let mut locked = HashSet::new();
    for lock in [
        "SELECT hlc, server, channel FROM message WHERE server = 0 AND hlc = ANY($1)
            FOR UPDATE SKIP LOCKED",
        "SELECT hlc, server, channel FROM message WHERE server <> 0 AND hlc = ANY($1)
            FOR UPDATE SKIP LOCKED",
    ] {
        locked.extend(sql.query::<DocumentKey>(lock, &[&hlcs])?);
    }
    Ok(Some(locked))
}

fn write_entries(sql: &mut dyn Sql, documents: &[Document]) -> Result<(), Error> {
    let mut entries: BTreeMap<Hlc, Vec<Term>> = BTreeMap::new();
    let mut mentions = Vec::new();
    for document in documents {
        document.push_terms(entries.entry(document.id.hlc).or_default());
        for name in document.mentions() {
            mentions.push((document.key(), name));
        }
    }

    let insert = "INSERT INTO search_mention (hlc, server, channel, name)
        VALUES ($1, $2, $3, $4)
        ON CONFLICT DO NOTHING";
    let rows = mentions.iter().map(|((id, channel), name)| {
        let server = id.server.to_param();
        vec![
            id.hlc.to_param(),
            server,
            channel.to_param(),
            Param::Text(name),
        ]
    });
    sql.execute_many(insert, &rows.collect::<Vec<_>>())?;

    entries.retain(|_, terms| !terms.is_empty());
    inverted_index::insert(sql, entries)
}
