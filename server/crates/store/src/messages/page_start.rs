//! Finds where the last page of several channels starts, so that it can be read forward.

use super::history::{HistoryQuery, MAX_CHANNELS, SCAN_FACTOR};
use super::matching_channels::MatchingChannels;
use crate::{Error, Sql, SqlExt};
use hubbub_shared::message::id::Hlc;
use std::cmp::Reverse;

/// Returns an HLC value such that more than a page of the query's messages lie between it and
/// `before`, and only a few pages. Returns `None` if there are only a few pages in all.
///
/// This is an estimate: it counts expired messages, and does not count staged ones.
pub fn estimate(
    sql: &mut dyn Sql,
    query: &HistoryQuery<'_>,
    before: Hlc,
) -> Result<Option<Hlc>, Error> {
    let count = query.max_messages + 1;
    let mut channels = MatchingChannels::new(query);
    let mut oldest = None;
    if !channels.list_more(sql, SCAN_FACTOR * count)? {
        oldest = scan_all_channels(sql, query, before, count)?;
    }
    if oldest.is_none() {
        while !channels.list_more(sql, MAX_CHANNELS)? {}
        oldest = search_channels(sql, channels.ids(|_| true), before, count)?;
    }
    Ok(oldest.map(|hlc| hlc.saturating_sub(1)))
}

/// Returns the HLC value of the newest `count`th match, if it is among the newest messages of all
/// channels.
fn scan_all_channels(
    sql: &mut dyn Sql,
    query: &HistoryQuery<'_>,
    before: Hlc,
    count: usize,
) -> Result<Option<Hlc>, Error> {
    let select = "SELECT hlc, (SELECT name FROM channel WHERE id = newest.channel) FROM (
            SELECT * FROM (SELECT hlc, channel FROM message WHERE server = 0 AND hlc < $1
                ORDER BY hlc DESC LIMIT $2) AS durable
            UNION ALL SELECT * FROM (SELECT hlc, channel FROM message WHERE server <> 0 AND hlc < $1
                ORDER BY hlc DESC LIMIT $2) AS write_behind
        ) AS newest
        ORDER BY hlc DESC LIMIT $2";
    let rows: Vec<(Hlc, Option<String>)> = sql.query(select, &[&before, &(SCAN_FACTOR * count)])?;
    let mut matches = (rows.iter()).filter(|(_, name)| name.as_deref().is_some_and(query.accept));
    Ok(matches.nth(count - 1).map(|(hlc, _)| *hlc))
}

/// Returns an HLC value from which on the channels `ids` have at least `count` messages.
///
/// If k channels each have n messages since some time, they have k * n together. No other channel has
/// more than n, so the next round tries only these k, with a greater n.
fn search_channels(
    sql: &mut dyn Sql,
    mut ids: Vec<i64>,
    before: Hlc,
    count: usize,
) -> Result<Option<Hlc>, Error> {
    let select_nth = "SELECT id, (SELECT hlc FROM message
            WHERE message.channel = channel.id AND hlc > $2 AND hlc < $3
            ORDER BY hlc DESC LIMIT 1 OFFSET $4)
        FROM channel WHERE id = ANY($1)";
    let mut oldest = None;
    let mut n = count.div_ceil(ids.len().max(1));
    while !ids.is_empty() && n < count * SCAN_FACTOR {
        let after = oldest.unwrap_or(Hlc::ZERO);
        let mut nths: Vec<(Hlc, i64)> = Vec::new();
        for chunk in ids.chunks(MAX_CHANNELS) {
            let rows: Vec<(i64, Option<Hlc>)> =
                sql.query(select_nth, &[&chunk, &after, &before, &(n - 1)])?;
            nths.extend(rows.into_iter().filter_map(|(id, hlc)| Some((hlc?, id))));
        }
        nths.sort_unstable_by_key(|nth| Reverse(*nth));

        let k = count.div_ceil(n);
        oldest = nths.get(k - 1).map(|(hlc, _)| *hlc).or(oldest);
        ids = nths.iter().take(k).map(|(_, id)| *id).collect();
        n *= SCAN_FACTOR;
    }
    Ok(oldest)
}
