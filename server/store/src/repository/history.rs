//! Reads the history forwards: durable messages by their position, merged with the others.

use super::retention::is_live;
use crate::page::from_columns;
use crate::{Error, Expiry, Page, Reader, Record, Sql};
use hubbub_shared::message_id::MessageId;

/// A page scans at most this many times its number of messages.
const SCAN_FACTOR: usize = 4;
/// Up to this many channels are read by their own index, instead of scanning the messages of all channels.
const MAX_INDEXED: usize = 8;

/// Selects messages in ascending order.
pub struct Query<'a> {
    /// The place after which non-durable messages are read, or `None` to omit them.
    pub after: Option<u64>,
    /// The position after which durable messages are read.
    pub position: u64,
    /// The channels, if they are known by name. `accept` must agree.
    pub names: Option<&'a [&'a str]>,
    /// Selects channels by their name.
    pub accept: &'a dyn Fn(&str) -> bool,
    /// The limit on messages of each of the two kinds.
    pub most: usize,
    /// The limit on their bytes. The first message of each kind may exceed it.
    pub bytes: usize,
}

/// Returns the position of the last committed durable message. All that are committed later have greater ones.
pub fn last_position(sql: &mut dyn Sql) -> Result<u64, Error> {
    sql.query_opt("SELECT position FROM durable_position", &[])?.map_or(Ok(0), |row| row.get(0))
}

/// Records that messages of a channel up to a place were dropped before they could be saved.
pub fn record_eviction(sql: &mut dyn Sql, channel: &str, place: u64) -> Result<(), Error> {
    sql.execute(
        "UPDATE channel SET evicted_place = $2 WHERE name = $1 AND evicted_place < $2",
        &[&channel, &place],
    )
    .map(drop)
}

/// Returns the channels of a query that have lost messages after its start, each with the id of the last one.
///
/// The server number of that id only shows whether the channel is durable.
pub fn evictions(sql: &mut dyn Sql, query: &Query<'_>) -> Result<Vec<(String, MessageId)>, Error> {
    let after = query.after.unwrap_or(u64::MAX);
    let rows = match query.names {
        Some(names) => {
            let select = "SELECT name, evicted_place, kept FROM channel WHERE name = ANY($1)";
            sql.query(select, &[&names.iter().map(|&name| name.to_owned()).collect::<Vec<_>>()])?
        }
        None => {
            // The constant condition selects the partial index.
            let select =
                "SELECT name, evicted_place, kept FROM channel WHERE evicted_place > 0 AND evicted_place > $1
                AND evicted_place > CASE WHEN kept THEN $2 ELSE CAST($3 AS BIGINT) END AND name IS NOT NULL";
            sql.query(select, &[&after.min(query.position), &query.position, &after])?
        }
    };

    let mut found = Vec::new();
    for row in rows {
        let (name, place, is_durable) = (row.get(0)?, row.get(1)?, row.get(2)?);
        let (start, server) =
            if is_durable { (query.position, MessageId::DURABLE) } else { (after, u16::MAX) };
        if place > start && (query.accept)(name) {
            found.push((name.to_owned(), MessageId { place, server }));
        }
    }
    Ok(found)
}

/// Returns the first messages of a query, in the order of their ids. Continue at [`Page::resume_after`], even if the page is empty.
pub fn read(reader: &mut dyn Reader, query: &Query<'_>) -> Result<Page, Error> {
    let mut durable = Page::default();
    // Live delivery, which reads only durable messages, does not depend on the retention.
    let expiry = if query.after.is_some() { reader.expiry() } else { Expiry::NEVER };
    // Otherwise a later statement could see a commit that an earlier one has missed.
    reader.snapshot(&mut |sql| read_durable(sql, query, expiry).map(|page| durable = page))?;
    let Some(after) = query.after else { return Ok(durable) };
    let others = reader.replay(after, query.names, &mut { query.accept }, query.most, query.bytes)?;
    Ok(Page::merge(durable, others))
}

fn read_durable(sql: &mut dyn Sql, query: &Query<'_>, expiry: Expiry) -> Result<Page, Error> {
    let Query { position, names, accept, most, bytes, .. } = *query;
    let (limit, scans) = match names.filter(|names| names.len() <= MAX_INDEXED) {
        Some(names) => {
            // `server + 0` keeps the planner from choosing the index of positions.
            let select = "SELECT place, message.bytes, CAST($1 AS TEXT) FROM message
                WHERE channel = (SELECT id FROM channel WHERE name = $1) AND place > $2 AND server + 0 = 0
                ORDER BY place LIMIT $3";
            let scan = |name: &&str| sql.query(select, &[name, &position, &(most + 1)]);
            (most + 1, names.iter().map(scan).collect::<Result<_, _>>()?)
        }
        None => {
            let select = "SELECT place, message.bytes,
                    (SELECT name FROM channel WHERE id = message.channel)
                FROM message WHERE server = 0 AND place > $1 ORDER BY place LIMIT $2";
            (most * SCAN_FACTOR, vec![sql.query(select, &[&position, &(most * SCAN_FACTOR)])?])
        }
    };

    let (mut keys, mut end) = (Vec::new(), None::<u64>);
    for rows in &scans {
        for row in rows {
            if row.get::<Option<&str>>(2)?.is_some_and(accept) {
                keys.push((row.get::<u64>(0)?, row.get::<usize>(1)?));
            }
        }
        if let Some(last) = rows.last().filter(|_| rows.len() == limit) {
            end = Some(end.unwrap_or(u64::MAX).min(last.get(0)?));
        }
    }
    keys.retain(|(position, _)| end.is_none_or(|end| *position <= end));
    keys.sort_unstable();

    let mut total = 0;
    let fitting = keys.iter().take(most).take_while(|(_, size)| {
        total += size;
        total <= bytes
    });
    let positions: Vec<i64> =
        keys.iter().take(fitting.count().max(1)).map(|(position, _)| *position as i64).collect();
    if positions.len() < keys.len() {
        end = positions.last().map(|position| *position as u64);
    }

    let mut page = Page::default();
    if !positions.is_empty() {
        let select = concat!(
            "SELECT (SELECT name FROM channel WHERE id = message.channel AND ",
            is_live!("$2", "$3"),
            "), place, seq, (SELECT name FROM origin WHERE id = message.origin), at_ms, sender, is_json, payload, headers, reply,
                payload_bytes
            FROM message WHERE server = 0 AND place = ANY($1) ORDER BY place"
        );
        for row in sql.query(select, &[&positions, &expiry.now_ms, &expiry.max_age_ms])? {
            let Some(channel) = row.get::<Option<&str>>(0)?.filter(|name| accept(name)) else { continue };
            let payload = from_columns(row.get(6)?, row.get(7)?, row.get(10)?);
            let record = Record {
                place: row.get(1)?,
                seq: row.get(2)?,
                origin: row.get(3)?,
                server: Some(MessageId::DURABLE),
                at_ms: row.get(4)?,
                from: row.get(5)?,
                payload,
                headers: row.get(8)?,
                reply: row.get(9)?,
            };
            page.append(channel, &record);
        }
    }
    page.end_at(end);
    Ok(page)
}
