//! MQTT retained messages, at most one per channel.
//!
//! Servers buffer their updates, so updates can arrive out of order. Conflicts are resolved by
//! last-writer-wins, using the publish time on the database clock.

use hubbub_shared::message::{Headers, ItemBuf};
use hubbub_shared::tenant::Tenant;
use hubbub_shared::{Timestamp, clock};
use hubbub_store::feed::{self, FeedChanges, FeedCursor};
use hubbub_store::{
    Error, FromRow, HubLock, Param, Reader, Row, Sql, SqlExt, ToParam, Transaction,
};
use std::collections::HashMap;
use std::ops::Range;
use std::time::Instant;

const FEED: &str = "retained";

/// A retained message.
#[derive(Debug, Clone, PartialEq)]
pub struct Retained {
    /// The tenant that the message is charged to.
    pub owner: Tenant,
    pub expires_at: Option<Timestamp>,
    pub message: ItemBuf<'static>,
}

/// A change to one channel's retained message.
#[derive(Debug)]
pub struct Update<'a> {
    pub channel: &'a str,
    /// The new retained message, or `None` to delete it.
    pub message: Option<Retained>,
    /// The publish time.
    pub at: Instant,
    /// A lower bound on the recorded publish time.
    ///
    /// Converting `at` to the database clock is imprecise. This bound ensures that the update is
    /// still ordered after the caller's earlier updates to the channel.
    pub not_before: Timestamp,
}

/// The result of [`save`].
#[derive(Debug)]
pub struct SaveOutcome {
    /// The table's versions before and after the save.
    pub versions: Range<i64>,
    /// The database clock.
    pub now: Timestamp,
    /// The publish time of each update on the database clock, in input order.
    pub published_at: Vec<Timestamp>,
    /// The channels whose update was skipped because a later one was already stored, each with its
    /// current message.
    pub superseded: Vec<(String, Option<Retained>)>,
}

/// The size limit of [`RetainedSummary::preview`].
pub const MAX_PREVIEW_BYTES: usize = 128;

/// A retained message as it is listed.
#[derive(Debug)]
pub struct RetainedSummary {
    pub channel: String,
    /// The payload length.
    pub bytes: u64,
    /// The publish time.
    pub updated_at: Timestamp,
    pub expires_at: Option<Timestamp>,
    /// The payload, if it is UTF-8 and at most [`MAX_PREVIEW_BYTES`] long.
    pub preview: Option<String>,
}

/// Applies updates, each to a different channel. Skips an update if a later one is already stored.
pub fn save(sql: &mut dyn Transaction, updates: &[Update<'_>]) -> Result<SaveOutcome, Error> {
    let sql = sql.lock_hub()?;
    let now = clock::now();
    let version = feed::advance(sql, FEED)?;
    // Ages come from the monotonic clock, so the servers' wall clocks do not matter.
    let published_at = |update: &Update<'_>| {
        let age_ms = now.saturating_duration_since(update.at).as_millis() as i64;
        version
            .now
            .sub_ms(age_ms)
            .max(update.not_before)
            .min(version.now)
    };

    let channels = Vec::from_iter(updates.iter().map(|update| update.channel.to_owned()));
    let last_updated = last_updates(sql, &channels)?;
    let mut current = Vec::new();
    let mut superseded = Vec::new();
    let select =
        "SELECT owner, expires_ms, headers, reply, payload FROM mqtt_retained WHERE channel = $1";
    for update in updates {
        let at = published_at(update);
        // An update is superseded if the stored one is later. A stored time in the future is
        // ignored, because it means that the database clock was set back.
        let stored_at = last_updated.get(update.channel);
        if stored_at.is_some_and(|stored| (at.add_ms(1)..=version.now).contains(stored)) {
            let stored = sql.query_opt(select, &[&update.channel])?;
            superseded.push((update.channel.to_owned(), stored));
        } else {
            current.push((update.channel, update.message.as_ref(), at));
        }
    }
    write(sql, version, &current)?;
    Ok(SaveOutcome {
        versions: version.number - 1..version.number,
        now: version.now,
        published_at: updates.iter().map(published_at).collect(),
        superseded,
    })
}

/// Sets or deletes a channel's retained message as of `at`, unless a later update is stored.
pub fn import(
    sql: &mut dyn HubLock,
    channel: &str,
    message: Option<&Retained>,
    at: Timestamp,
) -> Result<(), Error> {
    let version = feed::advance(sql, FEED)?;
    let last_updated = last_updates(sql, &[channel.to_owned()])?;
    if last_updated.get(channel).is_some_and(|last| *last > at) {
        return Ok(());
    }
    write(sql, version, &[(channel, message, at)])
}

/// Deletes a channel's retained message, superseding any buffered updates. Returns whether it
/// existed.
pub fn delete(sql: &mut dyn HubLock, channel: &str) -> Result<bool, Error> {
    let version = feed::advance(sql, FEED)?;
    version.log_deletions(sql, &[(channel, version.now)])?;
    sql.request_scrub();
    Ok(sql.execute("DELETE FROM mqtt_retained WHERE channel = $1", &[&channel])? > 0)
}

/// Returns a channel's retained message, unless it has expired.
pub fn get(sql: &mut dyn Sql, channel: &str) -> Result<Option<Retained>, Error> {
    let select = "SELECT owner, expires_ms, headers, reply, payload FROM mqtt_retained
        WHERE channel = $1 AND (expires_ms IS NULL OR expires_ms > now_ms())";
    sql.query_opt(select, &[&channel])
}

/// Deletes expired messages. Each deletion is logged with the message's publish time, so that it
/// still supersedes the older updates that other servers have buffered.
pub fn delete_expired(sql: &mut dyn Transaction) -> Result<(), Error> {
    let sql = sql.lock_hub()?;
    let delete =
        "DELETE FROM mqtt_retained WHERE expires_ms <= now_ms() RETURNING channel, updated_ms";
    let rows: Vec<(String, Timestamp)> = sql.query(delete, &[])?;
    if rows.is_empty() {
        return Ok(());
    }

    feed::advance(sql, FEED)?.log_deletions(sql, &rows)
}

/// Returns the changes after a cursor, with the channel of each message.
pub fn changes(
    sql: &mut dyn Reader,
    since: FeedCursor,
) -> Result<FeedChanges<(String, Retained)>, Error> {
    feed::changes(sql, FEED, since, |sql, after| {
        let select = "SELECT channel, owner, expires_ms, headers, reply, payload
            FROM mqtt_retained
            WHERE version > $1";
        sql.query(select, &[&after])
    })
}

/// Describes the unexpired messages of `channels`, in byte order.
pub fn summaries(sql: &mut dyn Sql, channels: &[String]) -> Result<Vec<RetainedSummary>, Error> {
    let select = "SELECT channel, CAST(length(payload) AS BIGINT) AS bytes, updated_ms, expires_ms,
            CASE WHEN length(payload) <= CAST($2 AS BIGINT) THEN payload END AS preview
        FROM mqtt_retained
        WHERE channel = ANY($1) AND (expires_ms IS NULL OR expires_ms > now_ms())";
    let mut summaries: Vec<RetainedSummary> =
        sql.query(select, &[&channels, &MAX_PREVIEW_BYTES])?;
    summaries.sort_by(|a, b| a.channel.cmp(&b.channel));
    Ok(summaries)
}

/// Returns the time of each channel's last update or logged deletion.
pub(crate) fn last_updates(
    sql: &mut dyn Sql,
    channels: &[String],
) -> Result<HashMap<String, Timestamp>, Error> {
    let select = "SELECT key, deleted_ms FROM feed_tombstone WHERE feed = $2 AND key = ANY($1)
        UNION ALL SELECT channel, updated_ms FROM mqtt_retained WHERE channel = ANY($1) ORDER BY 2";
    Ok(HashMap::from_iter(sql.query(select, &[&channels, &FEED])?))
}

fn write(
    sql: &mut dyn Sql,
    version: feed::FeedVersion,
    updates: &[(&str, Option<&Retained>, Timestamp)],
) -> Result<(), Error> {
    let mut rows = Vec::new();
    let mut deleted = Vec::new();
    let encoded: Vec<_> = updates
        .iter()
        .map(|(_, row, _)| row.map(|row| (row.owner.to_string(), row.message.to_bytes())))
        .collect();
    for (&(channel, row, at), encoded) in updates.iter().zip(&encoded) {
        let Some((row, (owner, payload))) = row.zip(encoded.as_ref()) else {
            deleted.push((channel, at));
            continue;
        };
        let message = &row.message;
        rows.push(vec![
            Param::Text(channel),
            Param::Int(version.number),
            Param::Int(at.unix_ms()),
            Param::Text(owner),
            row.expires_at.to_param(),
            message.headers.as_json().map_or(Param::Null, Param::Text),
            message.reply.as_deref().map_or(Param::Null, Param::Text),
            Param::Bytes(payload),
        ]);
    }

    let upsert = "INSERT INTO mqtt_retained
            (channel, version, updated_ms, owner, expires_ms, headers, reply, payload)
        VALUES ($1, $2, $3, $4, $5, $6, $7, $8)
        ON CONFLICT (channel) DO UPDATE
        SET version = excluded.version, updated_ms = excluded.updated_ms,
            owner = excluded.owner, expires_ms = excluded.expires_ms, headers = excluded.headers,
            reply = excluded.reply, payload = excluded.payload";
    sql.execute_many(upsert, &rows)?;
    let keys = Vec::from_iter(deleted.iter().map(|(name, _)| vec![Param::Text(name)]));
    sql.execute_many("DELETE FROM mqtt_retained WHERE channel = $1", &keys)?;
    version.log_deletions(sql, &deleted)
}

impl FromRow for Retained {
    fn from_row(row: &mut Row) -> Result<Retained, Error> {
        let headers: Option<String> = row.take("headers")?;
        let reply: Option<String> = row.take("reply")?;
        let payload: Vec<u8> = row.take("payload")?;
        let message =
            ItemBuf::from_bytes(&payload, Headers::trusted(headers), reply.map(Into::into));
        Ok(Retained {
            owner: row.take("owner")?,
            expires_at: row.take("expires_ms")?,
            message: message.into_owned(),
        })
    }
}

impl FromRow for RetainedSummary {
    fn from_row(row: &mut Row) -> Result<RetainedSummary, Error> {
        let preview: Option<Vec<u8>> = row.take("preview")?;
        Ok(RetainedSummary {
            channel: row.take("channel")?,
            bytes: row.take("bytes")?,
            updated_at: row.take("updated_ms")?,
            expires_at: row.take("expires_ms")?,
            preview: preview.and_then(|raw| String::from_utf8(raw).ok()),
        })
    }
}
