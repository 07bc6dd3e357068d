//! Keeps an attachment for as long as a message refers to it.
//!
//! A file is uploaded before its message, and messages are deleted in many ways. So nothing links the
//! two. Instead, the cleanup looks for each file's message from time to time, and at least daily.
//!
//! The files of typed messages, and of channels with a retention that is not automatic, are *kept*:
//! they are evicted last, and the admins get an alert before that happens.

use super::db;
use hubbub_shared::Timestamp;
use hubbub_shared::message::id::Hlc;
use hubbub_store::{Error, Sql, SqlExt, ToParam, is_automatic, is_typed};

/// How long an attachment is stored without a message, such as a scheduled one, in milliseconds.
pub const UNUSED_LIFETIME_MS: i64 = 7 * DAY_MS;
const DAY_MS: i64 = 86_400_000;
/// The shortest time between two searches for a file's message.
const MIN_CHECK_INTERVAL_MS: i64 = 60_000;
/// How far the clock of a server may be behind that of the database.
const MAX_SKEW_MS: i64 = 3_600_000;
/// The number of attachments in one call of [`check_due`].
const BATCH: usize = 100;

/// The result of looking for an attachment's message.
#[derive(Clone, Copy)]
pub(super) struct Check {
    id: i64,
    /// Whether the attachment is kept, or `None` if it has no message.
    is_kept: Option<bool>,
    /// When to look again, or `None` if the attachment has expired.
    next_at: Option<Timestamp>,
}

impl Check {
    pub(super) fn has_expired(&self) -> bool {
        self.next_at.is_none()
    }
}

/// Returns whether a new file is kept. `channel` is `None` if it is sent to a person.
pub(super) fn is_kept_in(sql: &mut dyn Sql, channel: Option<&str>) -> Result<bool, Error> {
    let Some(channel) = channel else {
        return Ok(true);
    };
    let select = concat!(
        "SELECT 1 FROM channel WHERE name = $1 AND NOT ",
        is_automatic!()
    );
    sql.exists(select, &[&channel])
}

/// Looks for the messages of the next attachments that are due at `now`.
pub(super) fn check_due(sql: &mut dyn Sql, now: Timestamp) -> Result<Vec<Check>, Error> {
    let select = "SELECT id, name, created_ms FROM attachment
        WHERE state = 1 AND check_ms <= $1 ORDER BY check_ms LIMIT $2";
    let due: Vec<(i64, String, Timestamp)> = sql.query(select, &[&now, &BATCH])?;

    // The first condition is that of the partial index `message_attached`. A mail lists its further
    // files in the text.
    let find_message = concat!(
        "SELECT coalesce(",
        is_typed!(),
        ", false) OR (SELECT NOT ",
        is_automatic!(),
        " FROM channel WHERE id = message.channel)
        FROM message
        WHERE headers LIKE '%/file/%' AND hlc > $1
            AND (strpos(headers, $2) > 0 OR strpos(payload, $2) > 0)
        ORDER BY hlc LIMIT 1"
    );
    let mut checks = Vec::new();
    for (id, name, created_at) in due {
        let after = Hlc::at(created_at.sub_ms(MAX_SKEW_MS));
        let is_kept = sql.query_opt::<bool>(find_message, &[&after, &name])?;
        let age_ms = now.ms_since(created_at);
        let expires_at = created_at.add_ms(UNUSED_LIFETIME_MS);
        let next_at = if is_kept.is_some() {
            Some(now.add_ms(DAY_MS))
        } else {
            let retry_at = now.add_ms(age_ms.clamp(MIN_CHECK_INTERVAL_MS, DAY_MS));
            (now < expires_at).then(|| retry_at.min(expires_at))
        };
        checks.push(Check {
            id,
            is_kept,
            next_at,
        });
    }
    Ok(checks)
}

/// Records the results of [`check_due`], and deletes the attachments that have expired.
pub(super) fn apply(sql: &mut dyn Sql, checks: &[Check]) -> Result<(), Error> {
    // A deletion locks the usage before the rows.
    db::lock_usage(sql)?;
    // A file stays kept while it waits for its message, but not once that is gone.
    let update = "UPDATE attachment
        SET is_kept = coalesce($2, is_kept AND NOT has_had_message),
            has_had_message = has_had_message OR $2 IS NOT NULL, check_ms = $3
        WHERE id = $1";
    let mut rows = Vec::new();
    let mut expired = Vec::new();
    for Check {
        id,
        is_kept,
        next_at,
    } in checks
    {
        match next_at {
            Some(at) => rows.push(vec![id.to_param(), is_kept.to_param(), at.to_param()]),
            None => expired.push(*id),
        }
    }
    sql.execute_many(update, &rows)?;
    db::delete(sql, &expired)
}
