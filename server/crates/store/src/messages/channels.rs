//! Channel metadata: topic (a short description), retention, owner and permanence.
//!
//! Every change tags the channel's row with the next version of a change feed, from which servers
//! update their caches. A deleted channel leaves an empty row as a tombstone, so the feed needs no
//! deletion log. A transaction must lock each channel that it changes by declaring a
//! [`crate::WriteIntent`].

use super::amendments;
use super::retention::typed;
use crate::feed::{self, FeedCursor};
use crate::sql::SqlDialect;
use crate::{
    ChannelRow, Database, Error, FromRow, HubLock, Param, Reader, Row, Sql, SqlExt, SqlValue,
    ToParam, Transaction, prefix_end,
};
use hubbub_shared::message::Seq;
use hubbub_shared::tenant::Tenant;
use hubbub_shared::{Retention, Timestamp, Topic};

const FEED: &str = "channels";
/// The maximum number of rows per page in [`for_each`], [`for_each_row`] and [`with_messages`]. Rows
/// are small, because a topic is at most a kilobyte.
const PAGE_ROWS: usize = 1_000;
/// The largest retention limit. Small enough that an age in milliseconds fits in a hybrid logical
/// clock (HLC) value.
const MAX_LIMIT: u64 = i64::MAX as u64 >> 14;

/// The [`disk_share`](StoredMetadata::disk_share) of the public channels that keep their history
/// without anybody having chosen a retention. Those that a non-admin has started are in the part
/// `team/TENANT`.
pub const TEAM_DISK_SHARE: &str = "team";

/// Returns `PARENT` for a disk share named `PARENT/PART`, and otherwise the share itself.
pub fn parent_share(share: &str) -> &str {
    share.split_once('/').map_or(share, |(parent, _)| parent)
}

/// The settings of a channel. The default applies to channels that were never explicitly created.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct StoredMetadata {
    /// Whether the channel exists until it is deleted.
    pub is_permanent: bool,
    pub topic: Option<Topic>,
    /// The retention limits, if the channel is durable.
    pub retention: Option<Retention>,
    /// The owner, who can delete the channel without being an admin.
    pub owner: Option<String>,
    /// The tenant whose quota the channel counts toward.
    pub tenant: Option<Tenant>,
    /// The share of the [disk budget](crate::Budget) that a durable channel counts toward. `None`
    /// if the channel is not durable, or has its retention from an admin or a rule.
    pub disk_share: Option<String>,
}

/// A channel's stored settings and state.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct StoredChannel {
    pub name: String,
    pub metadata: StoredMetadata,
    pub has_messages: bool,
    /// Whether the channel has a monitor.
    pub is_monitored: bool,
    /// The feed version at which the channel was last deleted, or 0 if it never was.
    pub deleted_version: i64,
}

impl StoredChannel {
    /// Returns whether the channel has settings or messages.
    pub fn is_used(&self) -> bool {
        self.has_messages || self.metadata != StoredMetadata::default()
    }
}

/// A channel that has messages in the database.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct ChannelSummary {
    pub name: String,
    /// Empty if the channel has no topic.
    pub topic: String,
    /// The retention limits, if the channel is durable.
    pub retention: Option<Retention>,
    /// The number of stored messages, excluding any that are still in SQLite's staging table.
    pub messages: u64,
    pub created_at: Timestamp,
}

macro_rules! select {
    ($condition:literal) => {
        concat!(
            "SELECT name, is_permanent, topic, topic_by, topic_at_ms, is_durable,
                max_age_ms, max_bytes,
                owner, tenant, messages > 0 AS has_messages, deleted_version, disk_share,
                monitored <> 0 AS is_monitored, id
            FROM channel
            WHERE name IS NOT NULL AND ",
            $condition
        )
    };
}

/// Returns a cursor at the current end of the change feed.
pub fn cursor(sql: &mut dyn Reader) -> Result<FeedCursor, Error> {
    feed::cursor(sql, FEED).map(|(cursor, _)| cursor)
}

/// Returns a channel, with default settings if it has no row.
pub fn get(sql: &mut dyn Sql, name: &str) -> Result<StoredChannel, Error> {
    let stored = sql.query_opt(select!("name = $1"), &[&name])?;
    Ok(stored.unwrap_or_else(|| StoredChannel {
        name: name.to_owned(),
        ..StoredChannel::default()
    }))
}

/// Returns a page of the non-empty channels whose names start with `prefix` and sort after `after`,
/// in byte order. An empty page marks the end.
pub fn with_messages(
    sql: &mut dyn Sql,
    prefix: &str,
    after: &str,
) -> Result<Vec<ChannelSummary>, Error> {
    // For a channel that was deleted and then reused, the column `created_ms` holds the time of the
    // deletion, so the time of its oldest message is returned instead.
    let select = r#"SELECT name, coalesce(topic, '') AS topic, is_durable, max_age_ms, max_bytes,
            messages,
            CASE WHEN deleted_version > 0 THEN coalesce(oldest_ms, created_ms) ELSE created_ms END
                AS created_ms
        FROM channel
        WHERE name COLLATE "C" >= $1 AND name COLLATE "C" < $2 AND name <> $3 AND messages > 0
        ORDER BY name COLLATE "C" LIMIT $4"#;
    let start = prefix.max(after);
    let end = prefix_end(prefix);
    sql.query(select, &[&start, &end, &after, &PAGE_ROWS])
}

/// Returns the channels that were changed or deleted after a version.
pub fn changed_after(sql: &mut dyn Sql, version: i64) -> Result<Vec<StoredChannel>, Error> {
    // `<> 0` matches the partial index. With `> 0`, SQLite would scan from 0 instead of from
    // `version`.
    sql.query(select!("version <> 0 AND version > $1"), &[&version])
}

/// Calls `visit` for every permanent, durable or deleted channel.
pub fn for_each(sql: &mut dyn Sql, mut visit: impl FnMut(StoredChannel)) -> Result<(), Error> {
    let select = select!(
        "(is_permanent OR is_durable OR deleted_version > 0) AND id > $1 ORDER BY id LIMIT $2"
    );
    let mut after = 0_i64;
    loop {
        let rows = sql.query(select, &[&after, &PAGE_ROWS])?;
        if rows.is_empty() {
            return Ok(());
        }
        for (channel, id) in rows {
            visit(channel);
            after = id;
        }
    }
}

/// Calls `visit` for every channel, including deleted ones, with the counters of the server that has
/// opened `database`.
pub fn for_each_row(
    database: &dyn Database,
    mut visit: impl FnMut(ChannelRow<'_>),
) -> Result<(), Error> {
    macro_rules! select_rows {
        ($counters:literal) => {
            concat!(
                "SELECT id, name, created_ms, is_permanent, is_durable, max_age_ms, max_bytes,
                    messages > 0 AS has_messages, disk_share IS NOT NULL AS has_disk_share, ",
                $counters,
                " WHERE id > $2 AND name IS NOT NULL ORDER BY id LIMIT $3"
            )
        };
    }
    let mut sql = database.reader()?;
    let select = match sql.dialect() {
        // Only the first server on the file (slot 0) restores the `published` counts, because
        // channel lists add up the counts of all running servers.
        SqlDialect::Sqlite => select_rows!(
            "last_seq, CASE WHEN EXISTS (SELECT 1 FROM server WHERE number = $1 AND slot > 0)
                THEN 0 ELSE published END AS published FROM channel"
        ),
        SqlDialect::Postgres => select_rows!(
            "coalesce(channel_counter.last_seq, 0) AS last_seq, coalesce(published, 0) AS published
            FROM channel LEFT JOIN channel_counter
                ON channel_counter.channel = id AND channel_counter.channel > $2 AND server = $1"
        ),
    };

    let mut after = 0_i64;
    loop {
        let rows = sql.query_rows(select, &[&database.server(), &after, &PAGE_ROWS])?;
        if rows.is_empty() {
            return Ok(());
        }
        for mut row in rows {
            after = row.take("id")?;
            visit(ChannelRow {
                name: &row.take::<String>("name")?,
                created_at: row.take("created_ms")?,
                last_seq: row.take("last_seq")?,
                published: row.take("published")?,
                is_permanent: row.take("is_permanent")?,
                retention: take_retention(&mut row)?,
                has_messages: row.take("has_messages")?,
                has_disk_share: row.take("has_disk_share")?,
            });
        }
    }
}

/// Returns how many of the channels that are charged to a tenant belong to `owner`. The cost is
/// linear in the number of the former.
pub fn count_owned(sql: &mut dyn Sql, tenant: Tenant, owner: &str) -> Result<usize, Error> {
    let select =
        "SELECT count(*) FROM channel WHERE tenant = $1 AND owner = $2 AND name IS NOT NULL";
    sql.query_one(select, &[&tenant.to_string(), &owner])
}

/// Returns whether a channel has a stored message from anybody but `sender`.
pub fn has_other_senders(sql: &mut dyn Sql, name: &str, sender: &str) -> Result<bool, Error> {
    let select = "SELECT 1 FROM channel WHERE name = $1 AND (
        EXISTS (SELECT 1 FROM message m WHERE m.channel = channel.id AND m.sender <> $2)
        OR EXISTS (SELECT 1 FROM staged_message m WHERE m.channel = channel.id AND m.sender <> $2))";
    sql.exists(select, &[&name, &sender])
}

/// Returns the names of an owner's channels, in alphabetical order.
pub fn owned_by(sql: &mut dyn Sql, owner: &str) -> Result<Vec<String>, Error> {
    // Every channel with an owner also has a tenant, and only `tenant` is indexed.
    let select =
        "SELECT name FROM channel WHERE tenant IS NOT NULL AND owner = $1 AND name IS NOT NULL";
    let mut names: Vec<String> = sql.query(select, &[&owner])?;
    names.sort_unstable();
    Ok(names)
}

/// Returns whether a channel has a retained MQTT message, or any jobs, such as scheduled or queued
/// messages. Notifications about alerts do not count.
pub fn has_pending_work(sql: &mut dyn Sql, name: &str) -> Result<bool, Error> {
    let select = "SELECT EXISTS (SELECT 1 FROM job WHERE channel = $1
            AND (priority = 0 OR NOT EXISTS (SELECT 1 FROM destination WHERE destination.queue = job.queue)))
        OR EXISTS (SELECT 1 FROM mqtt_retained WHERE channel = $1)";
    sql.query_one(select, &[&name])
}

/// Returns `true` if a flushed channel can grow by `bytes` and keep a quarter of its size limit
/// free for new messages. The limit is `default_limit` bytes unless the channel is durable.
pub fn has_room(
    sql: &mut dyn Sql,
    name: &str,
    bytes: usize,
    default_limit: u64,
) -> Result<bool, Error> {
    let select = "SELECT NOT EXISTS (SELECT 1 FROM channel
        WHERE name = $1 AND bytes + $2 > CASE WHEN is_durable THEN max_bytes ELSE $3 END / 4 * 3)";
    sql.query_one(select, &[&name, &bytes, &default_limit])
}

/// Replaces the settings of a channel.
pub fn put(sql: &mut dyn Transaction, name: &str, metadata: &StoredMetadata) -> Result<(), Error> {
    sql.flush_channel(name)?;
    let version = feed::advance(sql.lock_hub()?, FEED)?.number;

    let topic = metadata.topic.as_ref();
    let [ms, bytes] = retention_params(metadata.retention.unwrap_or_default());
    let upsert = "INSERT INTO channel (name, version, is_permanent, topic, topic_by, topic_at_ms,
            is_durable, max_age_ms, max_bytes, owner, tenant, disk_share, created_ms)
        VALUES ($1, $2, $3, $4, $5, $6, $7, $8, $9, $10, $11, $12, now_ms())
        ON CONFLICT (name) DO UPDATE
        SET version = $2, is_permanent = $3, topic = $4, topic_by = $5, topic_at_ms = $6,
            is_durable = $7, max_age_ms = $8, max_bytes = $9, owner = $10,
                tenant = $11, disk_share = $12";
    sql.execute(
        upsert,
        &[
            &name,
            &version,
            &metadata.is_permanent,
            &topic.map(|topic| &topic.text),
            &topic.map(|topic| &topic.by),
            &topic.map(|topic| topic.at),
            &metadata.retention.is_some(),
            &ms,
            &bytes,
            &metadata.owner,
            &metadata.tenant.map(|tenant| tenant.to_string()),
            &metadata.disk_share,
        ],
    )?;
    typed::track_again(sql, &[name.to_owned()])
}

/// Records whether an existing channel has a monitor.
pub fn set_monitored(sql: &mut dyn Transaction, name: &str, value: bool) -> Result<(), Error> {
    sql.flush_channel(name)?;
    let version = feed::advance(sql.lock_hub()?, FEED)?.number;
    let update = "UPDATE channel SET monitored = $2, version = $3 WHERE name = $1";
    sql.execute(update, &[&name, &value, &version]).map(drop)
}

/// Sets the retention of channels, skipping any that were changed after the feed version
/// `read_version`.
pub fn set_retention(
    sql: &mut dyn Transaction,
    channels: &[(impl AsRef<str>, Retention)],
    read_version: i64,
) -> Result<(), Error> {
    for (name, _) in channels {
        sql.flush_channel(name.as_ref())?;
    }
    let version = feed::advance(sql.lock_hub()?, FEED)?.number;

    let upsert =
        "INSERT INTO channel (name, version, is_durable, max_age_ms, max_bytes, created_ms)
        VALUES ($1, $2, true, $3, $4, now_ms())
        ON CONFLICT (name) DO UPDATE
        SET version = $2, is_durable = true, max_age_ms = $3, max_bytes = $4, disk_share = NULL
        WHERE channel.version <= $5";
    let rows = channels.iter().map(|(name, retention)| {
        let [ms, bytes] = retention_params(*retention);
        vec![
            Param::Text(name.as_ref()),
            Param::Int(version),
            ms,
            bytes,
            Param::Int(read_version),
        ]
    });
    sql.execute_many(upsert, &rows.collect::<Vec<_>>())?;
    let names = channels.iter().map(|(name, _)| name.as_ref().to_owned());
    typed::track_again(sql, &Vec::from_iter(names))
}

/// Removes the stored retention of up to `limit` empty channels that are durable only because of a
/// rule, and have had no message for `idle_ms`. Returns `true` if there were any.
///
/// They become ordinary channels created at `now`, whose rows can be purged. The rule makes such
/// a channel durable again with its next message. Locking a channel afterward in the same
/// transaction could deadlock.
pub(crate) fn release_abandoned(
    sql: &mut dyn Transaction,
    now: Timestamp,
    idle_ms: i64,
    limit: usize,
) -> Result<bool, Error> {
    let select = "SELECT id FROM channel
        WHERE is_durable AND NOT is_permanent AND messages = 0 AND monitored = 0
            AND last_hlc >> 13 < $1 AND created_ms < $1
            AND NOT EXISTS (SELECT 1 FROM alert WHERE alert.channel = channel.name)
        LIMIT $2 FOR UPDATE SKIP LOCKED";
    let ids: Vec<i64> = sql.query(select, &[&now.sub_ms(idle_ms), &limit])?;
    if ids.is_empty() {
        return Ok(false);
    }

    let version = feed::advance(sql.lock_hub()?, FEED)?.number;
    let update = "UPDATE channel
        SET version = $2, is_durable = false, max_age_ms = NULL, max_bytes = NULL, created_ms = $3,
            deleted_ms = NULL
        WHERE id = ANY($1)";
    sql.execute(update, &[&ids, &version, &now])?;

    let raise = "INSERT INTO eviction_watermark (id, hlc, seq)
        SELECT 1, 0, max(last_seq) FROM channel WHERE id = ANY($1)
        ON CONFLICT (id) DO UPDATE SET seq = excluded.seq
        WHERE eviction_watermark.seq < excluded.seq";
    sql.execute(raise, &[&ids]).map(|_| true)
}

/// Returns the number that the sequence of a channel's durable messages must start after, in case
/// the name was used before: the highest of any abandoned channel. Returns 0 if imported messages
/// have started the sequence already.
pub fn sequence_watermark(sql: &mut dyn Sql, name: &str) -> Result<Seq, Error> {
    // `+ 0` keeps the planner from scanning the durable messages of all channels.
    let select = "SELECT seq FROM eviction_watermark WHERE id = 1 AND seq > 0 AND NOT EXISTS (
        SELECT 1 FROM message
        WHERE channel = (SELECT id FROM channel WHERE name = $1) AND server + 0 = 0)";
    let stored = sql.query_opt(select, &[&name])?;
    Ok(stored.unwrap_or(Seq::ZERO))
}

/// Deletes a channel with its settings and messages. If the name is used again, sequence numbers
/// continue from the deleted channel's last one.
pub fn delete(sql: &mut dyn HubLock, name: &str) -> Result<(), Error> {
    let version = feed::advance(sql, FEED)?;
    sql.request_scrub();
    // A new revision tells a client that was offline to discard the messages that it has.
    let select = "SELECT revision + 1 FROM channel WHERE name = $1";
    let revision: i64 = sql.query_opt(select, &[&name])?.unwrap_or(1);
    sql.reset_channel(name)?;
    let update = "UPDATE channel
        SET version = $2, deleted_version = $2, deleted_ms = $3, revision = $4
        WHERE name = $1";
    sql.execute(update, &[&name, &version.number, &version.now, &revision])?;
    amendments::delete_by_channel(sql, name)
}

/// Returns the last sequence number that the database has assigned to a durable message of a
/// channel, or 0.
pub(crate) fn durable_seq(sql: &mut dyn Sql, name: &str) -> Result<Seq, Error> {
    let select = match sql.dialect() {
        SqlDialect::Sqlite => "SELECT durable_seq FROM channel WHERE name = $1",
        SqlDialect::Postgres => "SELECT last_seq FROM channel WHERE name = $1",
    };
    sql.query_one(select, &[&name])
}

/// Copies a channel's settings, and the state that outlives its messages, to its row in another
/// database. The messages must have been copied already.
pub(crate) fn copy(
    source: &mut dyn Sql,
    target: &mut dyn Transaction,
    name: &str,
) -> Result<(), Error> {
    let select = "SELECT name, created_ms, is_permanent, topic, topic_by, topic_at_ms,
        is_durable, max_age_ms,
            max_bytes, owner, tenant, deleted_ms, monitored, evicted_hlc, last_hlc,
            disk_share, revision
        FROM channel
        WHERE name = $1";
    let update = "UPDATE channel
        SET created_ms = $2, is_permanent = $3, topic = $4, topic_by = $5, topic_at_ms = $6,
            is_durable = $7, max_age_ms = $8, max_bytes = $9, owner = $10, tenant = $11,
            deleted_ms = $12, monitored = $13, evicted_hlc = $14,
            last_hlc = CASE WHEN last_hlc < $15 THEN $15 ELSE last_hlc END, disk_share = $16,
            revision = $17
        WHERE name = $1";
    let row: Vec<SqlValue> = source.query_one(select, &[&name])?;
    target.flush_channel(name)?;
    let params = row.iter().map(ToParam::to_param).collect();
    target.execute_many(update, &[params]).map(drop)
}

/// Returns the values of the columns `max_age_ms` and `max_bytes`.
fn retention_params(retention: Retention) -> [Param<'static>; 2] {
    let max_age_ms = retention.seconds.map(|s| s.saturating_mul(1000));
    [max_age_ms, retention.bytes]
        .map(|limit| limit.map_or(Param::Null, |limit| Param::Int(limit.min(MAX_LIMIT) as i64)))
}

/// Takes a channel's retention limits from its row. Returns `None` if it is not durable.
fn take_retention(row: &mut Row) -> Result<Option<Retention>, Error> {
    let retention = Retention {
        seconds: row.take::<Option<u64>>("max_age_ms")?.map(|ms| ms / 1000),
        bytes: row.take("max_bytes")?,
    };
    Ok(row.take::<bool>("is_durable")?.then_some(retention))
}

impl FromRow for StoredChannel {
    fn from_row(row: &mut Row) -> Result<StoredChannel, Error> {
        let topic = match row.take("topic")? {
            Some(text) => Some(Topic {
                text,
                by: row.take("topic_by")?,
                at: row.take("topic_at_ms")?,
            }),
            None => None,
        };
        Ok(StoredChannel {
            name: row.take("name")?,
            metadata: StoredMetadata {
                is_permanent: row.take("is_permanent")?,
                topic,
                retention: take_retention(row)?,
                owner: row.take("owner")?,
                tenant: row.take("tenant")?,
                disk_share: row.take("disk_share")?,
            },
            has_messages: row.take("has_messages")?,
            is_monitored: row.take("is_monitored")?,
            deleted_version: row.take("deleted_version")?,
        })
    }
}

impl FromRow for ChannelSummary {
    fn from_row(row: &mut Row) -> Result<ChannelSummary, Error> {
        Ok(ChannelSummary {
            name: row.take("name")?,
            topic: row.take("topic")?,
            retention: take_retention(row)?,
            messages: row.take("messages")?,
            created_at: row.take("created_ms")?,
        })
    }
}
