//! Keeps the messages of machines from pushing out those that people have typed.
//!
//! A typed message has the header `typed`. An *automatic* retention, which nobody has chosen, does not
//! apply to it: the limits of a non-durable channel, and those that alerts give a channel. Any other
//! limit on the size takes the other messages first.

use crate::{Error, Sql, SqlExt};
use hubbub_shared::message::id::Hlc;
use hubbub_shared::{Retention, Timestamp};
use std::ops::Range;

/// Expands to an SQL condition on `message` that the partial index `message_typed` serves. It is NULL
/// for a message without headers.
#[macro_export]
macro_rules! is_typed {
    () => {
        r#"headers LIKE '%"typed":%'"#
    };
}

/// Expands to an SQL condition on `channel` that is true if its retention is automatic. Alerts give a
/// channel 4 MiB, and 30 days or a longer `--history-age`.
#[macro_export]
macro_rules! is_automatic {
    () => {
        "(NOT is_durable OR coalesce(max_bytes = 4194304 AND max_age_ms >= 2592000000, false))"
    };
}

/// Like [`is_automatic!`], for the retention of a durable channel.
pub fn is_automatic(Retention { seconds, bytes }: Retention) -> bool {
    bytes == Some(4 << 20) && seconds >= Some(30 * 86_400)
}

/// The number of some messages, and their total size in bytes.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub struct Usage {
    pub messages: i64,
    pub bytes: i64,
}

/// Counts the typed messages of the channel with this id.
pub(super) fn count(sql: &mut dyn Sql, channel: i64) -> Result<Usage, Error> {
    let select = concat!(
        "SELECT count(*), CAST(coalesce(sum(message.bytes), 0) AS BIGINT) FROM message
        WHERE channel = $1 AND ",
        is_typed!()
    );
    let (messages, bytes) = sql.query_one(select, &[&channel])?;
    Ok(Usage { messages, bytes })
}

/// Returns the usage of a channel, which the transaction must have flushed. With `skips_typed`, it
/// excludes the typed messages.
pub fn usage(sql: &mut dyn Sql, channel: &str, skips_typed: bool) -> Result<Usage, Error> {
    let select = "SELECT id, messages, bytes FROM channel WHERE name = $1";
    let Some((id, messages, bytes)) = sql.query_opt::<(i64, i64, i64)>(select, &[&channel])? else {
        return Ok(Usage::default());
    };
    let mut skipped = Usage::default();
    if skips_typed {
        skipped = count(sql, id)?;
    }
    Ok(Usage {
        messages: messages - skipped.messages,
        bytes: bytes - skipped.bytes,
    })
}

/// Returns `true` if a flushed channel has a message from `period` that is typed, or one that is not.
pub fn has_between(
    sql: &mut dyn Sql,
    channel: &str,
    period: Range<Timestamp>,
    is_typed: bool,
) -> Result<bool, Error> {
    let select = concat!(
        "SELECT 1 FROM message
        WHERE channel = (SELECT id FROM channel WHERE name = $1) AND hlc >= $2 AND hlc < $3
            AND coalesce(",
        is_typed!(),
        ", false) = $4 LIMIT 1"
    );
    let [start, end] = [period.start, period.end].map(|at| Hlc::at(at.max(Timestamp::EPOCH)));
    sql.exists(select, &[&channel, &start, &end, &is_typed])
}

/// Makes the cleanup consider the typed messages of channels whose retention has changed. It has
/// stopped tracking the age of those that outlasted an automatic one.
pub(crate) fn track_again(sql: &mut dyn Sql, channels: &[String]) -> Result<(), Error> {
    let update = concat!(
        "WITH oldest AS (
            SELECT id, (SELECT at_ms FROM message WHERE message.channel = channel.id AND ",
        is_typed!(),
        " ORDER BY hlc LIMIT 1) AS at_ms
            FROM channel WHERE name = ANY($1))
        UPDATE channel SET oldest_ms = oldest.at_ms FROM oldest
        WHERE channel.id = oldest.id AND oldest.at_ms < coalesce(oldest_ms, oldest.at_ms + 1)"
    );
    sql.execute(update, &[&channels]).map(drop)
}
