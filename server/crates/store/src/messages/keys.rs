//! The stored idempotency keys of messages on non-durable channels.
//!
//! A key is saved no later than its message. It shows that the message was published, and under which
//! ID, but not that it has a row. Servers read the keys into their deduplication caches when those may
//! be incomplete.

use crate::{Error, FromRow, Row, Sql, SqlExt, ToParam};
use hubbub_broker::PublishOutcome;
use hubbub_broker::dedup::{IdempotencyKeys, PublishReceipt, PublishedKeys};
use hubbub_shared::message::id::MessageId;
use hubbub_shared::protocol::limits::MAX_DEDUP_ENTRIES;
use hubbub_shared::{Timestamp, clock};

/// Saves ranges of keys, or renews them. `local_origin` applies to receipts without an origin.
pub fn save(sql: &mut dyn Sql, ranges: &[PublishedKeys], local_origin: &str) -> Result<(), Error> {
    if ranges.is_empty() {
        return Ok(());
    }
    // A retry may cover only the start of a range. A different ID means that the key has expired from
    // the cache, and was used again.
    let upsert = "INSERT INTO publish_key AS old
            (channel, prefix, number, count, origin, seq, hlc, server, at_ms)
        VALUES ($1, $2, $3, $4, $5, $6, $7, $8, $9)
        ON CONFLICT (channel, prefix, number) DO UPDATE
        SET count = CASE WHEN old.hlc = excluded.hlc AND old.count > excluded.count
                THEN old.count ELSE excluded.count END,
            origin = excluded.origin, seq = excluded.seq, hlc = excluded.hlc,
            server = excluded.server, at_ms = excluded.at_ms";
    let now = clock::timestamp();
    let mut rows = Vec::with_capacity(ranges.len());
    for range in ranges {
        let PublishReceipt { origin, published } = &range.receipt;
        rows.push(vec![
            str::to_param(&range.channel),
            str::to_param(&range.keys.prefix),
            range.keys.number.to_param(),
            range.keys.count.to_param(),
            origin.as_deref().unwrap_or(local_origin).to_param(),
            published.first_seq.to_param(),
            published.first_id.hlc.to_param(),
            published.first_id.server.to_param(),
            now.to_param(),
        ]);
    }
    sql.execute_many(upsert, &rows).map(drop)
}

/// Returns up to `limit` of a channel's ranges with this prefix, from the one with `number` on.
pub fn starting_at(
    sql: &mut dyn Sql,
    channel: &str,
    prefix: &str,
    number: u64,
    limit: usize,
) -> Result<Vec<PublishedKeys>, Error> {
    let select = "SELECT * FROM publish_key
        WHERE channel = $1 AND prefix = $2 AND number + count > $3 ORDER BY number LIMIT $4";
    sql.query(select, &[&channel, &prefix, &number, &limit])
}

/// Returns the newest ranges that fit in a deduplication cache, oldest first.
pub fn recent(sql: &mut dyn Sql) -> Result<Vec<PublishedKeys>, Error> {
    let select = "SELECT * FROM publish_key ORDER BY at_ms DESC LIMIT $1";
    let mut ranges = sql.query(select, &[&MAX_DEDUP_ENTRIES])?;
    ranges.reverse();
    Ok(ranges)
}

/// Deletes about `limit` of the ranges that were saved before `cutoff`. Returns their number.
pub(crate) fn expire(sql: &mut dyn Sql, cutoff: Timestamp, limit: usize) -> Result<u64, Error> {
    let delete = "DELETE FROM publish_key
        WHERE at_ms <= (SELECT max(at_ms)
            FROM (SELECT at_ms FROM publish_key WHERE at_ms < $1 ORDER BY at_ms LIMIT $2) AS oldest)";
    sql.execute(delete, &[&cutoff, &limit])
}

impl FromRow for PublishedKeys {
    fn from_row(row: &mut Row) -> Result<PublishedKeys, Error> {
        Ok(PublishedKeys {
            channel: row.take::<String>("channel")?.into(),
            keys: IdempotencyKeys {
                index: 0,
                count: row.take("count")?,
                prefix: row.take::<String>("prefix")?.into(),
                number: row.take("number")?,
            },
            receipt: PublishReceipt {
                origin: Some(row.take::<String>("origin")?.into()),
                published: PublishOutcome {
                    first_seq: row.take("seq")?,
                    first_id: MessageId::from_row(row)?,
                    receivers: 0,
                },
            },
        })
    }
}
