//! What each server does every few seconds: deletes what is too old or too much.
//! It never waits for another server's cleaning.
//!
//! Rows are deleted, not partitions dropped: each channel has a time and a size of its own, and one that is kept for ever would
//! hold every day's partition.

use super::connection::Connection;
use crate::Error;

/// For so long, keys of messages are remembered: the publisher may repeat one for two minutes.
const ONCE_MS: i64 = 150_000;
/// For so long, it is remembered that a channel was deleted: a server may be away for a month.
const DELETED_MS: i64 = 30 * 86_400_000;
/// So many times more rows are deleted at a time than in SQLite: PostgreSQL only marks them. A guess.
const CHEAPER: i64 = 10;
/// Channels in one transaction. A guess: their publishers wait for it.
const MAX_CHANNELS: i64 = 100;

/// Deletes a channel's oldest messages: those before a place, and so many bytes.
const DELETE: &str = "WITH old AS (
        SELECT place, sum(bytes) OVER (ORDER BY place, server ROWS UNBOUNDED PRECEDING) - bytes AS earlier
        FROM (SELECT place, server, bytes FROM hubbub.message WHERE channel = $1
            AND place < CASE WHEN $3::bigint > 0 THEN 9223372036854775807 ELSE $2::bigint END
            ORDER BY place, server LIMIT $4) AS oldest
    ), gone AS (
        DELETE FROM hubbub.message WHERE channel = $1
        AND place <= (SELECT max(place) FROM old WHERE place < $2 OR earlier < $3) RETURNING bytes
    ), total AS (SELECT count(*) AS messages, coalesce(sum(bytes), 0)::bigint AS bytes FROM gone)
    UPDATE hubbub.channel SET messages = greatest(channel.messages - total.messages, 0),
        bytes = greatest(channel.bytes - total.bytes, 0) FROM total WHERE id = $1 RETURNING total.messages";

/// Deletes the oldest messages of a recent channel that has too many, in the transaction that saves it.
pub const TRIM: &str = "WITH old AS (
        SELECT channel, place, server FROM (
            SELECT channel, place, server, row_number() OVER newest AS count, sum(bytes) OVER newest AS total
            FROM hubbub.message WHERE channel = $1 WINDOW newest AS (ORDER BY place DESC, server DESC)
        ) AS every WHERE count > $2 OR total > $3
    ), gone AS (
        DELETE FROM hubbub.message USING old WHERE message.channel = old.channel AND message.place = old.place
        AND message.server = old.server RETURNING message.bytes
    )
    UPDATE hubbub.channel SET messages = messages - gone.count, bytes = bytes - gone.total
    FROM (SELECT count(*) AS count, coalesce(sum(bytes), 0)::bigint AS total FROM gone) AS gone WHERE id = $1";

/// Does a part of it. Returns whether there is more to do.
pub fn clean(connection: &mut Connection, server: i32, now_ms: i64, most: i64) -> Result<bool, Error> {
    connection.script("BEGIN; SET LOCAL synchronous_commit = off")?;
    let cleaned = clean_some(connection, server, now_ms, most.saturating_mul(CHEAPER));
    let ended = connection.script(if cleaned.is_ok() { "COMMIT" } else { "ROLLBACK" });
    cleaned.and_then(|has_more| ended.map(|()| has_more))
}

fn clean_some(connection: &mut Connection, server: i32, now_ms: i64, most: i64) -> Result<bool, Error> {
    connection.execute("UPDATE hubbub.server SET seen = now() WHERE number = $1", &[&server])?;
    if !connection.one("SELECT pg_try_advisory_xact_lock(7411, -2)", &[])?.get::<_, bool>(0) {
        return Ok(false);
    }
    let delete = "DELETE FROM hubbub.once WHERE ctid = ANY (ARRAY(
        SELECT ctid FROM hubbub.once WHERE at_ms < $1 ORDER BY at_ms LIMIT $2))";
    let keys = connection.execute(delete, &[&(now_ms - ONCE_MS), &most])? as i64;
    // Those that have too much, in the order in which they are locked.
    let select = "SELECT id, name IS NULL, greatest($1::bigint - keep_ms, 0) << 13, greatest(bytes - keep_bytes, 0), messages,
            bytes
        FROM hubbub.channel WHERE name IS NULL OR kept AND (bytes > keep_bytes
            OR (SELECT min(place) FROM hubbub.message WHERE message.channel = channel.id) < (greatest($1 - keep_ms, 0) << 13))
        ORDER BY id LIMIT $2 FOR UPDATE OF channel";
    let channels = connection.rows(select, &[&now_ms, &MAX_CHANNELS])?;
    let mut left = most;
    for row in &channels {
        let (id, is_gone, too_many): (i64, bool, i64) = (row.get(0), row.get(1), row.get(3));
        let oldest = if is_gone { i64::MAX } else { row.get(2) };
        // A large message is a row for every 2,000 bytes.
        let weight = 1 + row.get::<_, i64>(5) / row.get::<_, i64>(4).max(1) / 2_000;
        let limit = left / weight + 1;
        let deleted: i64 = connection.one(DELETE, &[&id, &oldest, &too_many, &limit])?.get(0);
        if is_gone && deleted < limit {
            connection.execute("DELETE FROM hubbub.channel WHERE id = $1", &[&id])?;
        }
        left -= deleted * weight;
        if left <= 0 {
            return Ok(true);
        }
    }
    // Others do not have to know of deletions for ever.
    let delete = "DELETE FROM hubbub.channel WHERE deleted_ms < $1 AND last_place >> 13 < $1 AND NOT stays AND messages = 0";
    connection.execute(delete, &[&(now_ms - DELETED_MS)])?;
    Ok(keys == most || channels.len() as i64 == MAX_CHANNELS)
}
