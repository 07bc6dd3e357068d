//! What each server does every few seconds: deletes what is too old or too much.
//! It never waits for another server's cleaning.
//!
//! Rows are deleted, not partitions dropped: each channel has a time and a size of its own, and one that is kept for ever would
//! hold every day's partition.

use super::connection::Connection;
use crate::repository::retention::Cleaner;
use crate::{Error, Expiry};

/// For so long, it is remembered that a channel was deleted: a server may be away for a month.
const DELETED_MS: i64 = 30 * 86_400_000;
/// So many times more rows are deleted at a time than in SQLite: PostgreSQL only marks them. A guess.
const CHEAPER: usize = 10;

/// Deletes the oldest messages of a recent channel that has too many, in the transaction that saves it.
pub const TRIM: &str = "WITH old AS (
        SELECT channel, place, server FROM (
            SELECT channel, place, server, row_number() OVER newest AS count, sum(bytes) OVER newest AS total
            FROM hubbub.message WHERE channel = $1 WINDOW newest AS (ORDER BY place DESC, server DESC)
        ) AS every WHERE count > $2 OR total > $3
    ), gone AS (
        DELETE FROM hubbub.message USING old WHERE message.channel = old.channel AND message.place = old.place
        AND message.server = old.server RETURNING message.bytes, message.place
    )
    UPDATE hubbub.channel SET messages = messages - gone.count, bytes = bytes - gone.total,
        evicted_place = greatest(evicted_place, gone.place)
    FROM (SELECT count(*) AS count, max(place) AS place, coalesce(sum(bytes), 0)::bigint AS total FROM gone) AS gone WHERE id = $1";

/// Does a part of it. Returns whether there is more to do.
pub fn clean(
    connection: &mut Connection,
    server: i32,
    cleaner: &mut Cleaner,
    expiry: Expiry,
    most: usize,
) -> Result<bool, Error> {
    connection.script("BEGIN; SET LOCAL synchronous_commit = off")?;
    let cleaned = clean_some(connection, server, cleaner, expiry, most.saturating_mul(CHEAPER));
    let ended = connection.script(if cleaned.is_ok() { "COMMIT" } else { "ROLLBACK" });
    cleaned.and_then(|has_more| ended.map(|()| has_more))
}

fn clean_some(
    connection: &mut Connection,
    server: i32,
    cleaner: &mut Cleaner,
    expiry: Expiry,
    most: usize,
) -> Result<bool, Error> {
    connection.execute("UPDATE hubbub.server SET seen = now() WHERE number = $1", &[&server])?;
    if !connection.one("SELECT pg_try_advisory_xact_lock(7411, -2)", &[])?.get::<_, bool>(0) {
        return Ok(false);
    }

    let delete = "DELETE FROM hubbub.once WHERE ctid = ANY (ARRAY(
        SELECT ctid FROM hubbub.once WHERE at_ms < $1 ORDER BY at_ms LIMIT $2))";
    let keys = connection.execute(delete, &[&cleaner.keys.cutoff_ms(expiry.now_ms), &(most as i64)])?;
    let is_sweep = cleaner.sweep.is_some();
    let has_more = cleaner.clean(connection, expiry, most)?;
    if is_sweep {
        // Others do not have to know of deletions for ever.
        let delete = "DELETE FROM hubbub.channel WHERE deleted_ms < $1 AND last_place >> 13 < $1 AND NOT stays AND messages = 0";
        connection.execute(delete, &[&(expiry.now_ms - DELETED_MS)])?;
    }
    Ok(has_more || keys == most as u64)
}
