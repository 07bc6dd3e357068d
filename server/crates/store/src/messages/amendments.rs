//! Edits and deletions of stored messages.
//!
//! A message is rewritten in place. The table `amendment` records which messages were, so that each
//! server can update its history cache and its subscribers. It has at most one row for each stored
//! message.

use super::search;
use crate::feed::{self, FeedCursor};
use crate::page::{is_live, select_messages, to_columns};
use crate::sql::SqlDialect;
use crate::{
    Error, Expiry, FromRow, Page, Reader, Record, Row, Sql, SqlExt, ToParam, Transaction,
    prefix_end,
};
use hubbub_shared::message::id::{Hlc, MessageId};
use std::collections::BTreeMap;

const FEED: &str = "amendments";

/// A message that was edited or deleted.
#[derive(Debug, Clone)]
pub struct Amendment {
    pub channel: String,
    pub id: MessageId,
    /// The feed version of the change.
    pub version: i64,
}

/// Returns a page with one message, or an empty page if there is no such message. To find a staged
/// message, call [`Transaction::flush_channel`] first.
pub fn get(sql: &mut dyn Sql, channel: &str, id: MessageId) -> Result<Page, Error> {
    let select = select_messages!(
        "message WHERE channel = (SELECT id FROM channel WHERE name = $1)
            AND hlc = $4 AND server + 0 = $5"
    );
    let Expiry { now, max_age_ms } = Expiry::NEVER;
    let params: [&dyn ToParam; 5] = [&channel, &now, &max_age_ms, &id.hlc, &id.server];
    let mut page = Page::default();
    if let Some((channel, message)) = sql.query_opt(select, &params)? {
        page.push(channel, message);
    }
    Ok(page)
}

/// Returns the channels and ids of the first 200 messages after the HLC value `after` that have a
/// header with this `value`, whose name ends with `name`. Searches `channel`, and the channels
/// that start with `prefix`.
pub fn find_by_header(
    sql: &mut dyn Sql,
    prefix: &str,
    channel: Option<&str>,
    name: &str,
    value: &str,
    after: Hlc,
) -> Result<Vec<(String, MessageId)>, Error> {
    macro_rules! select_from {
        ($table:literal) => {
            concat!(
                "SELECT name, hlc, server FROM searched CROSS JOIN ",
                $table,
                " WHERE channel = searched.id AND hlc > $1 AND strpos(headers, $2) > 0"
            )
        };
    }
    let select = concat!(
        r#"WITH searched AS (
            SELECT id, name FROM channel
            WHERE name COLLATE "C" > $4 AND name COLLATE "C" < $5
            UNION SELECT id, name FROM channel WHERE name = $3) "#,
        select_from!("message"),
        " UNION ALL ",
        select_from!("staged_message"),
        " ORDER BY hlc LIMIT 200"
    );
    let header = format!(r#"{name}":{}"#, serde_json::Value::from(value));
    sql.query(
        select,
        &[&after, &header, &channel, &prefix, &prefix_end(prefix)],
    )
}

/// Replaces the payload, headers and reply channel of the message `old` with those of `new`. The
/// transaction must have locked and flushed the channel.
pub fn rewrite(
    sql: &mut dyn Transaction,
    channel: &str,
    id: MessageId,
    [old, new]: [&Record<'_>; 2],
    is_deleted: bool,
) -> Result<(), Error> {
    let version = feed::advance(sql.lock_hub()?, FEED)?.number;
    let (is_json, payload, payload_bytes) = to_columns(new.payload);
    let update = "UPDATE message
        SET is_json = $4, payload = $5, payload_bytes = $6, headers = $7, reply = $8
        WHERE channel = (SELECT id FROM channel WHERE name = $1) AND hlc = $2 AND server + 0 = $3";
    sql.execute(
        update,
        &[
            &channel,
            &id.hlc,
            &id.server,
            &is_json,
            &payload,
            &payload_bytes,
            &new.headers,
            &new.reply,
        ],
    )?;
    // SQLite computes a message's size, and PostgreSQL stores it.
    if sql.dialect() == SqlDialect::Postgres {
        let update = "UPDATE message SET bytes = $4
            WHERE channel = (SELECT id FROM channel WHERE name = $1) AND hlc = $2 AND server + 0 = $3";
        sql.execute(update, &[&channel, &id.hlc, &id.server, &new.bytes()])?;
    }
    let growth = new.bytes() as i64 - old.bytes() as i64;
    let update = "UPDATE channel SET bytes = bytes + $2, revision = revision + 1 WHERE name = $1";
    sql.execute(update, &[&channel, &growth])?;

    let upsert = "INSERT INTO amendment (channel, hlc, server, version, is_deleted)
        VALUES ($1, $2, $3, $4, $5)
        ON CONFLICT (channel, hlc, server) DO UPDATE SET version = $4, is_deleted = $5";
    sql.execute(
        upsert,
        &[&channel, &id.hlc, &id.server, &version, &is_deleted],
    )?;
    sql.request_scrub();
    search::reindex(sql, id)
}

/// Returns the cursor after the latest amendment.
pub fn cursor(sql: &mut dyn Reader) -> Result<FeedCursor, Error> {
    Ok(feed::cursor(sql, FEED)?.0)
}

/// Returns the first `limit` amendments after a version.
pub fn after(sql: &mut dyn Sql, version: i64, limit: usize) -> Result<Vec<Amendment>, Error> {
    let select = "SELECT channel, hlc, server, version FROM amendment
        WHERE version > $1 ORDER BY version LIMIT $2";
    sql.query(select, &[&version, &limit])
}

/// Returns the number of edits and deletions in the channels that start with `prefix` and pass
/// `accept`. Unlike the feed version, it reveals nothing about other channels.
pub fn revision(
    sql: &mut dyn Sql,
    prefix: &str,
    accept: impl Fn(&str) -> bool,
) -> Result<u64, Error> {
    let select = r#"SELECT name, revision FROM channel
        WHERE revision > 0 AND name COLLATE "C" >= $1 AND name COLLATE "C" < $2"#;
    let mut rows: Vec<(String, u64)> = sql.query(select, &[&prefix, &prefix_end(prefix)])?;
    rows.retain(|(name, _)| accept(name));
    Ok(rows.iter().map(|(_, revision)| revision).sum())
}

/// Deletes the amendments of messages that retention has deleted. `evicted` maps the id of each
/// channel to the HLC value up to which its messages are gone.
pub(crate) fn prune(sql: &mut dyn Sql, evicted: &BTreeMap<i64, i64>) -> Result<(), Error> {
    let select_amended = "SELECT id, name FROM channel WHERE id = ANY($1)
        AND (SELECT 1 FROM amendment WHERE amendment.channel = channel.name LIMIT 1) IS NOT NULL";
    let delete = "DELETE FROM amendment WHERE channel = $1 AND hlc <= $2";
    let ids: Vec<i64> = evicted.keys().copied().collect();
    for (id, name) in sql.query::<(i64, String)>(select_amended, &[&ids])? {
        sql.execute(delete, &[&name, &evicted.get(&id)])?;
    }
    Ok(())
}

pub(crate) fn delete_by_channel(sql: &mut dyn Sql, channel: &str) -> Result<(), Error> {
    sql.execute("DELETE FROM amendment WHERE channel = $1", &[&channel])
        .map(drop)
}

impl FromRow for Amendment {
    fn from_row(row: &mut Row) -> Result<Amendment, Error> {
        Ok(Amendment {
            channel: row.take("channel")?,
            id: MessageId::from_row(row)?,
            version: row.take("version")?,
        })
    }
}
