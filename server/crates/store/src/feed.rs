//! Change feeds, from which every server updates its caches.
//!
//! A transaction that modifies cached tables allocates the next version of their feed under a lock,
//! so versions increase in commit order. It records what has changed in one of two ways:
//!
//! - It tags its rows with the version, and leaves tombstones for deleted ones. These are pruned up
//!   to a version called the *horizon*. A cache follows the rows with a [`FeedCursor`].
//! - If the cache spans several tables, it passes their keys to [`record`]. The cache remembers the
//!   feed's [`etag`].
//!
//! A cache from which the feed does not continue, as after a long outage or a restore, is reloaded.

use crate::{Error, HubLock, Param, Reader, Sql, SqlExt};
use hubbub_shared::Timestamp;
use serde::de::DeserializeOwned;

/// The number of recent versions whose deletions stay in the log. On a busy hub, that is estimated
/// to cover a few minutes.
const DELETION_LOG_VERSIONS: i64 = 10_000;
/// The number of recent versions whose keys [`record`] keeps. A connected server reads each change
/// as it is made, and any other polls once a second.
const KEY_LOG_VERSIONS: i64 = 1_000;

/// A cache's position in a feed. The default value stands for an empty table.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub struct FeedCursor {
    /// The [`Reader::generation`] (a count of reconnects) at which the version was read. After a
    /// failover, the same version may refer to different rows.
    generation: u64,
    /// The version of the table.
    pub version: i64,
}

impl FeedCursor {
    /// Returns `true` if a cache at `earlier` can be updated incrementally to this cursor.
    ///
    /// That is impossible after a reconnect, because a failover may have lost commits and reused
    /// their versions. It is also impossible if the database was restored from a backup.
    pub fn is_reachable_from(self, earlier: FeedCursor) -> bool {
        self.generation == earlier.generation && self.version >= earlier.version
    }
}

/// The changes to a table since a given version.
#[derive(Debug)]
pub struct FeedChanges<T> {
    /// The cursor for the next read. `rows` may include changes that are newer than this cursor,
    /// and the next read returns those again.
    pub cursor: FeedCursor,
    /// Whether `rows` is the entire table, which replaces the cache's contents.
    pub is_snapshot: bool,
    /// The keys of deleted rows, unless this is a snapshot. Apply them before `rows`.
    pub deleted: Vec<String>,
    /// The new and changed rows.
    pub rows: Vec<T>,
}

impl<T> FeedChanges<T> {
    /// Converts the rows.
    pub fn map<U>(self, convert: impl FnMut(T) -> U) -> FeedChanges<U> {
        FeedChanges {
            cursor: self.cursor,
            is_snapshot: self.is_snapshot,
            deleted: self.deleted,
            rows: self.rows.into_iter().map(convert).collect(),
        }
    }
}

/// One version of a feed.
#[derive(Debug, Clone, Copy)]
pub struct FeedVersion {
    feed: &'static str,
    pub number: i64,
    etag: i64,
    /// The database time at which the version was allocated.
    pub now: Timestamp,
}

/// Allocates the next version of a feed.
///
/// All feeds share the hub lock. Separate locks could deadlock, because a transaction combines many
/// writes and would acquire the locks in any order.
pub fn advance(sql: &mut dyn HubLock, feed: &'static str) -> Result<FeedVersion, Error> {
    let etag = fastrand::i64(1..);
    let upsert = "INSERT INTO feed (name, version, etag, horizon)
        VALUES ($1, 1, $2, 0)
        ON CONFLICT (name) DO UPDATE
        SET version = feed.version + 1, etag = $2
        RETURNING version, now_ms()";
    let (number, now) = sql.query_one(upsert, &[&feed, &etag])?;
    Ok(FeedVersion {
        feed,
        number,
        etag,
        now,
    })
}

/// Returns a random number that identifies a feed's latest version, or 0 before the first. Unlike
/// the version's number, it is not reused after a rollback, a failover or a restore.
pub fn etag(sql: &mut dyn Sql, feed: &str) -> Result<i64, Error> {
    let stored = sql.query_opt("SELECT etag FROM feed WHERE name = $1", &[&feed])?;
    Ok(stored.unwrap_or(0))
}

/// Advances a feed, logs the `keys` of the changed rows as JSON, and returns the new [`etag`].
/// `None` stands for all rows.
pub fn record(
    sql: &mut dyn HubLock,
    feed: &'static str,
    keys: Option<String>,
) -> Result<i64, Error> {
    let FeedVersion { number, etag, .. } = advance(sql, feed)?;
    let insert = "INSERT INTO feed_change (feed, version, etag, keys) VALUES ($1, $2, $3, $4)";
    sql.execute(insert, &[&feed, &number, &etag, &keys])?;
    let prune = "DELETE FROM feed_change WHERE feed = $1 AND version <= $2";
    sql.execute(prune, &[&feed, &(number - KEY_LOG_VERSIONS)])?;
    Ok(etag)
}

/// Returns the keys of the changes that lead from one [`etag`] to a later one, or `None` if all
/// rows must be read again.
pub fn keys_between<K: DeserializeOwned>(
    sql: &mut dyn Sql,
    feed: &str,
    from: i64,
    to: i64,
) -> Result<Option<Vec<K>>, Error> {
    let select = "SELECT etag, keys FROM feed_change WHERE feed = $1 AND version > (
            SELECT version FROM feed_change WHERE feed = $1 AND etag = $2
            ORDER BY version DESC LIMIT 1)
        ORDER BY version";
    let mut changes = Vec::new();
    for (etag, json) in sql.query::<(i64, Option<String>)>(select, &[&feed, &from])? {
        let Some(Ok(keys)) = json.as_deref().map(serde_json::from_str) else {
            break;
        };
        changes.push(keys);
        if etag == to {
            return Ok(Some(changes));
        }
    }
    Ok(None)
}

impl FeedVersion {
    /// Logs the deleted keys with their deletion times, and prunes old log entries.
    pub fn log_deletions(
        self,
        sql: &mut dyn Sql,
        keys: &[(impl AsRef<str>, Timestamp)],
    ) -> Result<(), Error> {
        if keys.is_empty() {
            return Ok(());
        }
        let upsert = "INSERT INTO feed_tombstone (feed, key, version, deleted_ms)
            VALUES ($1, $2, $3, $4)
            ON CONFLICT (feed, key) DO UPDATE
            SET version = excluded.version, deleted_ms = excluded.deleted_ms";
        let rows = keys.iter().map(|(key, at)| {
            vec![
                Param::Text(self.feed),
                Param::Text(key.as_ref()),
                Param::Int(self.number),
                Param::Int(at.unix_ms()),
            ]
        });
        sql.execute_many(upsert, &rows.collect::<Vec<_>>())?;

        // A single version can have many deletions, so bound the number of entries too.
        let select_nth = "SELECT version
            FROM feed_tombstone
            WHERE feed = $1
            ORDER BY version DESC LIMIT 1 OFFSET $2";
        let mut horizon = self.number - DELETION_LOG_VERSIONS;
        if keys.len() > 1 {
            let nth_newest =
                sql.query_opt(select_nth, &[&self.feed, &(5 * DELETION_LOG_VERSIONS)])?;
            horizon = horizon.max(nth_newest.unwrap_or(0));
        }
        let prune = "DELETE FROM feed_tombstone WHERE feed = $1 AND version <= $2";
        if sql.execute(prune, &[&self.feed, &horizon])? > 0 {
            let update = "UPDATE feed SET horizon = $2 WHERE name = $1";
            sql.execute(update, &[&self.feed, &horizon])?;
        }
        Ok(())
    }
}

/// Returns the changes after `since`. `rows_after` reads the rows whose version exceeds its
/// argument.
pub fn changes<T>(
    sql: &mut dyn Reader,
    feed: &str,
    since: FeedCursor,
    rows_after: impl FnOnce(&mut dyn Sql, i64) -> Result<Vec<T>, Error>,
) -> Result<FeedChanges<T>, Error> {
    let (cursor, horizon) = cursor(sql, feed)?;
    let mut changes = FeedChanges {
        cursor,
        is_snapshot: false,
        deleted: Vec::new(),
        rows: Vec::new(),
    };
    if cursor == since {
        return Ok(changes);
    }

    if cursor.is_reachable_from(since) && horizon <= since.version {
        let select = "SELECT key FROM feed_tombstone WHERE feed = $1 AND version > $2";
        let keys = sql.query(select, &[&feed, &since.version])?;
        // Check the horizon again, because the log may have been pruned in the meantime.
        if version_and_horizon(sql, feed)?.1 <= since.version {
            changes.deleted = keys;
            changes.rows = rows_after(sql, since.version)?;
            return Ok(changes);
        }
    }
    changes.is_snapshot = true;
    changes.rows = rows_after(sql, 0)?;
    Ok(changes)
}

/// Returns the cursor at the end of a feed and the feed's horizon.
pub fn cursor(sql: &mut dyn Reader, feed: &str) -> Result<(FeedCursor, i64), Error> {
    let (version, horizon) = version_and_horizon(sql, feed)?;
    Ok((
        FeedCursor {
            generation: sql.generation(),
            version,
        },
        horizon,
    ))
}

/// Returns a feed's latest version and its horizon, the version up to which the deletion log has
/// been pruned.
pub fn version_and_horizon(sql: &mut dyn Sql, feed: &str) -> Result<(i64, i64), Error> {
    let select = "SELECT version, horizon FROM feed WHERE name = $1";
    Ok(sql.query_opt(select, &[&feed])?.unwrap_or((0, 0)))
}
