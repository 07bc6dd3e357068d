//! Queries on the stored messages of channels.
//!
//! Messages are ordered by their hybrid logical clock (HLC) value. Durable messages have the
//! server number 0, and their HLC value is their *position* in commit order.
//! All other messages are *write-behind*: they are
//! stored after they have been delivered. Forward reads merge both kinds, and backward reads return
//! the newest messages of one channel.
//!
//! A read first finds the HLC values and sizes of matching messages, and then fetches the messages
//! that fit in the page. Each statement has only one usable index, so that a plan cached for an
//! empty table also suits a full one.

use super::matching_channels::MatchingChannels;
use crate::page::{count_fitting, is_live, select_messages};
use crate::{Error, Expiry, HlcRange, Page, Reader, Record, Sql, SqlExt, ToParam, Transaction};
use hubbub_shared::message::id::{Hlc, MessageId, Position};
use std::collections::HashSet;

/// A scan across all channels reads at most this many pages of rows in order to fill one page.
pub(super) const SCAN_FACTOR: usize = 4;
/// Queries for up to this many channels use the per-channel index for durable messages, instead of
/// scanning all channels.
const MAX_INDEXED_CHANNELS: usize = 8;
/// The maximum number of channels in one statement. Bounds memory use.
pub(super) const MAX_CHANNELS: usize = 10_000;
/// The maximum number of messages that [`newest`] returns. Bounds memory use.
const MAX_NEWEST: usize = 50_000;

/// The parameters of a forward [`read`].
pub struct HistoryQuery<'a> {
    /// The HLC value after which non-durable messages are read, or `None` to omit them.
    pub after: Option<Hlc>,
    /// The position after which durable messages are read.
    pub position: Position,
    /// The exact channel names, if known. Must be consistent with `accept`.
    pub names: Option<&'a [&'a str]>,
    /// Every accepted name starts with one of these. Empty if nothing is known about the names.
    pub prefixes: &'a [&'a str],
    /// Filters channels by name.
    pub accept: &'a dyn Fn(&str) -> bool,
    /// The maximum number of messages. May be exceeded to keep messages with the same HLC value on
    /// one page.
    pub max_messages: usize,
    /// The maximum total size in bytes. The first message is returned even if it is larger.
    pub max_bytes: usize,
}

/// Returns the position of the last committed durable message. Later commits have greater
/// positions.
pub fn last_position(sql: &mut dyn Sql) -> Result<Position, Error> {
    let stored = sql.query_opt("SELECT position FROM durable_position", &[])?;
    Ok(stored.unwrap_or(Position::ZERO))
}

/// Imports a historical message and returns `true` if it was stored. If a different message has the
/// same id, the next free HLC value is used.
///
/// `record.server` must be set, and [`Transaction::flush_channel`] must have been called.
pub fn import(
    sql: &mut dyn Transaction,
    channel: &str,
    mut record: Record<'_>,
) -> Result<bool, Error> {
    if record.hlc <= sql.channel_state(channel)?.last_hlc {
        let select_is_same =
            "SELECT seq = $4 AND (SELECT name FROM origin WHERE id = message.origin) = $5
            FROM message
            WHERE channel = (SELECT id FROM channel WHERE name = $1)
                AND hlc = $2 AND server = $3";
        while let Some(is_same) = sql.query_opt(
            select_is_same,
            &[
                &channel,
                &record.hlc,
                &record.server,
                &record.seq,
                &record.origin,
            ],
        )? {
            if is_same {
                return Ok(false);
            }
            record.hlc += 1;
        }
    }
    sql.save(channel, &record).map(|()| true)
}

/// Records that a channel's messages up to `hlc` were dropped before they could be saved.
pub fn record_eviction(sql: &mut dyn Sql, channel: &str, hlc: Hlc) -> Result<(), Error> {
    let update = "UPDATE channel SET evicted_hlc = $2 WHERE name = $1 AND evicted_hlc < $2";
    sql.execute(update, &[&channel, &hlc]).map(drop)
}

/// Records the messages that were lost when channels were evicted from memory.
///
/// Each entry holds a channel's name, the HLC value of its last unsaved message, and the HLC value
/// of its last stored message. Either value is 0 if there is no such message.
///
/// A channel that still has a row has lost only its unsaved messages. That loss is recorded in the
/// row. It also raises the eviction watermark that all channels share, in case the row is deleted
/// later.
pub fn record_evicted_channels(
    sql: &mut dyn Sql,
    channels: &[(&str, Hlc, Hlc)],
) -> Result<(), Error> {
    if channels.is_empty() {
        return Ok(());
    }
    let names = Vec::from_iter(channels.iter().map(|(name, ..)| name.to_string()));
    let select = "SELECT name FROM channel WHERE name = ANY($1)";
    let names_with_row = HashSet::<String>::from_iter(sql.query(select, &[&names])?);

    let mut watermark = Hlc::ZERO;
    for &(name, unsaved, stored) in channels {
        watermark = watermark.max(unsaved);
        if !names_with_row.contains(name) {
            watermark = watermark.max(stored);
        } else if unsaved > Hlc::ZERO {
            record_eviction(sql, name, unsaved)?;
        }
    }
    raise_watermark(sql, watermark)
}

/// Raises the eviction watermark: the HLC value up to which channels whose rows were deleted may
/// have lost messages. All channels share one watermark.
///
/// Locking a channel afterward in the same transaction could deadlock.
pub(crate) fn raise_watermark(sql: &mut dyn Sql, hlc: Hlc) -> Result<(), Error> {
    if hlc == Hlc::ZERO {
        return Ok(());
    }
    let upsert = "INSERT INTO eviction_watermark (id, hlc)
        VALUES (1, $1)
        ON CONFLICT (id) DO UPDATE
        SET hlc = excluded.hlc
        WHERE eviction_watermark.hlc < excluded.hlc";
    sql.execute(upsert, &[&hlc]).map(drop)
}

/// Returns the `patterns` that may have lost messages newer than `after` because a channel's row
/// was evicted. Each is paired with the greatest id that could have been lost.
///
/// The watermark does not record which channels were evicted. The result therefore includes every
/// pattern with wildcards, and every channel whose row may have been created since `after`.
pub fn possible_evictions<'a>(
    sql: &mut dyn Sql,
    patterns: impl Iterator<Item = &'a str>,
    after: Hlc,
) -> Result<Vec<(String, MessageId)>, Error> {
    let select = "SELECT hlc FROM eviction_watermark WHERE hlc > $1";
    let Some(hlc) = sql.query_opt(select, &[&after])? else {
        return Ok(Vec::new());
    };
    let id = MessageId::last_with(hlc);

    let mut patterns: Vec<String> = patterns.map(str::to_owned).collect();
    // Select the channels that already existed at `after`.
    let select = "SELECT name FROM channel WHERE name = ANY($1) AND ((is_permanent OR is_durable)
            AND created_ms < $3
        OR (SELECT min(hlc) FROM message WHERE message.channel = channel.id) <= $2)";
    // Add one, because `after` may lie just before the message at which the client resumes.
    let intact = sql.query(select, &[&patterns, &(after + 1), &after.timestamp()])?;
    let intact = HashSet::<String>::from_iter(intact);
    patterns.retain(|pattern| !intact.contains(pattern.as_str()));
    Ok(patterns.into_iter().map(|pattern| (pattern, id)).collect())
}

/// Returns the HLC value up to which a channel has lost messages, or 0.
pub fn evicted_hlc(sql: &mut dyn Sql, channel: &str) -> Result<Hlc, Error> {
    let select = "SELECT evicted_hlc FROM channel WHERE name = $1";
    Ok(sql.query_opt(select, &[&channel])?.unwrap_or(Hlc::ZERO))
}

/// Returns `true` if a channel has had messages before the HLC value `before`, whether or not they
/// are still stored.
pub fn had_messages_before(sql: &mut dyn Sql, channel: &str, before: Hlc) -> Result<bool, Error> {
    let select = "SELECT 1 FROM channel WHERE name = $1 AND (evicted_hlc > 0
        OR (SELECT min(hlc) FROM message WHERE message.channel = channel.id) < $2)";
    sql.exists(select, &[&channel, &before])
}

/// Returns the matching channels that have lost messages after the query's start, each with the id
/// of the last lost message.
///
/// The server number in that id does not identify a server. It is `MessageId::DURABLE` for a
/// durable channel, and `u16::MAX` otherwise.
pub fn evictions(
    sql: &mut dyn Sql,
    query: &HistoryQuery<'_>,
) -> Result<Vec<(String, MessageId)>, Error> {
    let after = query.after.unwrap_or(Hlc::MAX);
    let rows: Vec<(String, Hlc, bool)> = match query.names {
        Some(names) => {
            let select = "SELECT name, evicted_hlc, is_durable FROM channel WHERE name = ANY($1)";
            sql.query(select, &[&to_strings(names)])?
        }
        None => {
            // The redundant `evicted_hlc > 0` lets the planner use the partial index.
            let select = "SELECT name, evicted_hlc, is_durable FROM channel
                WHERE evicted_hlc > 0 AND evicted_hlc > $1
                    AND evicted_hlc > CASE WHEN is_durable THEN $2 ELSE CAST($3 AS BIGINT) END
                    AND name IS NOT NULL";
            let start = after.min(query.position.hlc());
            sql.query(select, &[&start, &query.position, &after])?
        }
    };

    let mut evicted = Vec::new();
    for (name, hlc, is_durable) in rows {
        let (start, server) = if is_durable {
            (query.position.hlc(), MessageId::DURABLE)
        } else {
            (after, u16::MAX)
        };
        if hlc > start && (query.accept)(&name) {
            evicted.push((name, MessageId { hlc, server }));
        }
    }
    Ok(evicted)
}

/// Returns the newest messages of a channel within `range`, up to `max_messages` and `max_bytes`.
/// The newest message is returned even if it exceeds `max_bytes`.
///
/// Outside a [`crate::snapshot`], a concurrent commit can leave the page incomplete.
pub fn newest(
    reader: &mut dyn Reader,
    channel: &str,
    range: HlcRange,
    max_messages: usize,
    max_bytes: usize,
) -> Result<Page, Error> {
    /// Selects the rows of channel `$1` with HLC values between `$4` and `$5` from both `message`
    /// and `staged_message`.
    macro_rules! from_both {
        ($start:expr, $end:expr) => {
            concat!(
                from_both!($start, "message WHERE ", $end),
                " UNION ALL ",
                from_both!($start, "staged_message AS message WHERE id > $4 AND ", $end)
            )
        };
        ($start:expr, $table:expr, $end:expr) => {
            concat!(
                $start,
                $table,
                "channel = (SELECT id FROM channel WHERE name = $1) AND hlc > $4 AND hlc < $5",
                $end
            )
        };
    }
    let Expiry { now, max_age_ms } = reader.expiry();
    let max_messages = max_messages.min(MAX_NEWEST);

    let select = from_both!(
        "SELECT * FROM (SELECT hlc, message.bytes FROM ",
        concat!(
            " AND ",
            is_live!(),
            " ORDER BY hlc DESC LIMIT $6) AS newest"
        )
    );
    let HlcRange { after, before } = range;
    let limit = max_messages + 1;
    let params: [&dyn ToParam; 6] = [&channel, &now, &max_age_ms, &after, &before, &limit];
    let mut keys: Vec<(Hlc, usize)> = reader.query(select, &params)?;
    keys.sort_unstable_by(|a, b| b.cmp(a));
    let count = count_fitting(keys.iter().map(|(_, size)| *size), max_messages, max_bytes);

    let mut page = Page::default();
    if count > 0 {
        let after = keys[count - 1].0 - 1;
        let before = keys[0].0 + 1;
        let select = from_both!(select_messages!(""), "");
        for (channel, message) in
            reader.query(select, &[&channel, &now, &max_age_ms, &after, &before])?
        {
            page.push(channel, message);
        }
    }
    page.end = keys.get(count).map(|(hlc, _)| *hlc);
    page.sort_and_keep_last(count);
    Ok(page)
}

/// Returns the newest typed messages of a channel after the HLC value `after`, whatever their age.
pub fn newest_typed(
    sql: &mut dyn Sql,
    channel: &str,
    after: Hlc,
    limit: usize,
) -> Result<Page, Error> {
    let select = concat!(
        select_messages!("message WHERE channel = (SELECT id FROM channel WHERE name = $1) AND "),
        crate::is_typed!(),
        " AND hlc > $4 ORDER BY hlc DESC LIMIT $5"
    );
    let Expiry { now, max_age_ms } = Expiry::NEVER;
    let mut page = Page::default();
    for (channel, message) in sql.query(select, &[&channel, &now, &max_age_ms, &after, &limit])? {
        page.push(channel, message);
    }
    page.sort_and_keep_last(limit);
    Ok(page)
}

/// Returns the first page of a query, ordered by id. The caller must continue from
/// [`Page::resume_after`], even if the page is empty.
///
/// A page costs about as much as the cheaper of two plans: scanning all messages in order, or
/// listing the channels that have the query's prefixes and searching each of them.
pub fn read(reader: &mut dyn Reader, query: &HistoryQuery<'_>) -> Result<Page, Error> {
    read_until(reader, query, None)
}

/// Like [`read`], but the page ends no later than the HLC value `end`.
pub fn read_until(
    reader: &mut dyn Reader,
    query: &HistoryQuery<'_>,
    end: Option<Hlc>,
) -> Result<Page, Error> {
    // A query without `after` reads durable messages for delivery to live subscribers, which must
    // receive them even if they have expired.
    let expiry = if query.after.is_some() {
        reader.expiry()
    } else {
        Expiry::NEVER
    };
    let names: Option<HashSet<&str>> = query.names.map(|names| names.iter().copied().collect());
    let accept = &|name: &str| match &names {
        Some(names) => names.contains(name),
        None => (query.accept)(name),
    };
    let query = &HistoryQuery { accept, ..*query };

    // Without a snapshot, a later statement could see a commit that an earlier one missed.
    crate::snapshot(reader, |sql| {
        let mut search = PageSearch {
            sql,
            query,
            channels: MatchingChannels::new(query),
            found: Vec::new(),
            end,
        };
        // In this order, the page's end limits the search for durable messages in channels that
        // have none.
        if let Some(after) = query.after {
            search.find_write_behind(after)?;
        }
        search.find_durable()?;
        search.fetch(expiry)
    })
}

/// Copies channel names into a list that can be a statement parameter.
pub(crate) fn to_strings(names: &[&str]) -> Vec<String> {
    names.iter().map(|&name| name.to_owned()).collect()
}

/// The index or table in which a message is looked up by HLC value.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
enum HlcIndex {
    Durable,
    WriteBehind,
    /// SQLite's staging table, which holds recent write-behind messages.
    Staged,
}

impl HlcIndex {
    /// Returns the statement that selects the messages with the HLC values in `$1`.
    fn select(self) -> &'static str {
        match self {
            Self::Durable => select_messages!("message WHERE server = 0 AND hlc = ANY($1)"),
            Self::WriteBehind => select_messages!("message WHERE server <> 0 AND hlc = ANY($1)"),
            Self::Staged => select_messages!("staged_message AS message WHERE hlc = ANY($1)"),
        }
    }
}

/// Selects the HLC value, size and channel name of the first `$3` messages with HLC values in
/// `($1, $2]`.
macro_rules! select_keys {
    ($from_where:literal) => {
        concat!(
            "SELECT hlc, message.bytes, (SELECT name FROM channel WHERE id = message.channel) \
             FROM ",
            $from_where,
            " AND hlc > $1 AND hlc <= $2 ORDER BY hlc LIMIT $3"
        )
    };
}

/// Selects the id of each channel in `$1`, and the HLC value of the message at offset `$3` among
/// its messages after `$2` that meet a condition.
macro_rules! select_nth {
    ($condition:literal) => {
        concat!(
            "SELECT id, (SELECT hlc FROM message WHERE message.channel = channel.id AND ",
            $condition,
            " AND hlc > $2 ORDER BY hlc LIMIT 1 OFFSET $3) FROM channel WHERE id = ANY($1)"
        )
    };
}

/// The state of the search for one page of [`read`].
struct PageSearch<'a> {
    sql: &'a mut dyn Sql,
    query: &'a HistoryQuery<'a>,
    channels: MatchingChannels<'a>,
    /// The HLC value, size and source of each message found so far.
    found: Vec<(Hlc, usize, HlcIndex)>,
    /// The HLC value up to which every scan so far is complete, or `None` if no scan stopped early.
    end: Option<Hlc>,
}

impl PageSearch<'_> {
    fn find_durable(&mut self) -> Result<(), Error> {
        let position = self.query.position;
        let last_position = last_position(self.sql)?;
        if last_position <= position {
            return Ok(());
        }

        let select = select_keys!("message WHERE server = 0");
        let names = self.query.names;
        if names.is_some_and(|names| names.len() <= MAX_INDEXED_CHANNELS)
            || !self.scan_all_channels(HlcIndex::Durable, select, position.hlc())?
        {
            self.scan_matching_channels(HlcIndex::Durable, position.hlc(), last_position.hlc())?;
        }
        Ok(())
    }

    fn find_write_behind(&mut self, after: Hlc) -> Result<(), Error> {
        let names = self.query.names;
        let select = select_keys!("message WHERE server <> 0");
        if names.is_some() || !self.scan_all_channels(HlcIndex::WriteBehind, select, after)? {
            self.scan_matching_channels(HlcIndex::WriteBehind, after, Hlc::MAX)?;
        }

        let select = select_keys!(
            "staged_message AS message WHERE id > $1
                AND ($4 OR channel IN (SELECT id FROM channel WHERE name = ANY($5)))"
        );
        let params: [&dyn ToParam; 2] = [&names.is_none(), &to_strings(names.unwrap_or_default())];
        let end = self.scan_repeatedly(HlcIndex::Staged, select, after, &params)?;
        self.stop_at(end);
        Ok(())
    }

    /// Finds messages by scanning those of all channels in order. Returns `false`, and finds
    /// nothing, if it is cheaper to search the matching channels individually.
    fn scan_all_channels(
        &mut self,
        source: HlcIndex,
        select: &'static str,
        after: Hlc,
    ) -> Result<bool, Error> {
        let previous_len = self.found.len();
        let max_messages = self.query.max_messages;
        let mut end = self.scan_repeatedly(source, select, after, &[])?;
        let matches = self.found.len() - previous_len;

        // A few channels are cheap to search, so scan on only if they have much of the history.
        if end.is_some()
            && matches <= max_messages / 2
            && self.channels.list_more(self.sql, 1 + max_messages / 8)?
        {
            self.found.truncate(previous_len);
            return Ok(false);
        }

        // If matches are rare, scan and list in turns, and use whichever finishes first.
        let is_sparse = matches <= SCAN_FACTOR + max_messages / 16;
        while let Some(after) = end
            && is_sparse
            && self.found.len() - previous_len <= max_messages
        {
            let limit = SCAN_FACTOR * (max_messages + 1);
            if self.channels.list_more(self.sql, limit)? {
                self.found.truncate(previous_len);
                return Ok(false);
            }
            end = self.scan(source, select, after, Hlc::MAX, &[])?;
        }
        self.stop_at(end);
        Ok(true)
    }

    /// Finds the messages with HLC values in `(after, until]` using the per-channel index.
    fn scan_matching_channels(
        &mut self,
        source: HlcIndex,
        after: Hlc,
        until: Hlc,
    ) -> Result<(), Error> {
        while !self.channels.list_more(self.sql, MAX_CHANNELS)? {}
        // `server + 0` stops the planner from choosing the HLC index.
        let (ids, select_nth, select) = if source == HlcIndex::Durable {
            (
                self.channels.ids(|channel| channel.last_hlc > after),
                select_nth!("server + 0 = 0 AND hlc <= $4"),
                select_keys!("message WHERE channel = ANY($4) AND server + 0 = 0"),
            )
        } else {
            (
                self.channels
                    .ids(|channel| channel.write_behind_hlc > after),
                select_nth!(
                    "server + 0 <> 0
                    AND hlc <= CASE WHEN write_behind_hlc < $4 THEN write_behind_hlc ELSE $4 END"
                ),
                select_keys!("message WHERE channel = ANY($4) AND server + 0 <> 0"),
            )
        };

        // Narrow the range of HLC values first, so that only about one page has to be sorted:
        //
        // Find the nth message of each channel, and choose k such that k * n messages fill a page.
        // The k channels whose nth message comes earliest fill the page on their own, so it ends no
        // later than the last of these k messages. No other channel has more than n messages before
        // that point, so repeat the step for only these k channels, with a greater n.
        let limit = self.query.max_messages + 1;
        let mut busiest = ids.clone();
        let mut n = limit.div_ceil(ids.len().max(1));
        while !busiest.is_empty() && n < limit * SCAN_FACTOR {
            let mut hlcs: Vec<(Hlc, i64)> = Vec::new();
            let until = self.end.map_or(until, |end| end.min(until));
            for chunk in busiest.chunks(MAX_CHANNELS) {
                let rows: Vec<(i64, Option<Hlc>)> = self
                    .sql
                    .query(select_nth, &[&chunk, &after, &(n - 1), &until])?;
                hlcs.extend(rows.into_iter().filter_map(|(id, hlc)| Some((hlc?, id))));
            }
            hlcs.sort_unstable();

            let k = limit.div_ceil(n);
            self.stop_at(hlcs.get(k - 1).map(|(hlc, _)| *hlc));
            busiest = hlcs.iter().take(k).map(|(_, id)| *id).collect();
            n *= SCAN_FACTOR;
        }

        for chunk in ids.chunks(MAX_CHANNELS) {
            let end = self.scan(source, select, after, until, &[&chunk])?;
            self.stop_at(end);
        }
        Ok(())
    }

    /// Repeats [`PageSearch::scan`] until a page is full, at most [`SCAN_FACTOR`] times.
    fn scan_repeatedly(
        &mut self,
        source: HlcIndex,
        select: &'static str,
        mut after: Hlc,
        params: &[&dyn ToParam],
    ) -> Result<Option<Hlc>, Error> {
        let target_len = self.found.len() + self.query.max_messages;
        for _ in 0..SCAN_FACTOR {
            let Some(last) = self.scan(source, select, after, Hlc::MAX, params)? else {
                return Ok(None);
            };
            after = last;
            if self.found.len() > target_len {
                break;
            }
        }
        Ok(Some(after))
    }

    /// Runs a [`select_keys`] statement with additional `params`, up to `until` or the end of the
    /// page. Returns the last HLC value if there may be more messages.
    fn scan(
        &mut self,
        source: HlcIndex,
        select: &'static str,
        after: Hlc,
        until: Hlc,
        params: &[&dyn ToParam],
    ) -> Result<Option<Hlc>, Error> {
        let until = self.end.map_or(until, |end| end.min(until));
        let limit = self.query.max_messages + 1;
        let params = [&[&after as &dyn ToParam, &until, &limit], params].concat();
        let rows: Vec<(Hlc, usize, Option<String>)> = self.sql.query(select, &params)?;
        for (count, (hlc, size, channel)) in (1..).zip(&rows) {
            if channel.as_deref().is_some_and(self.query.accept) {
                self.found.push((*hlc, *size, source));
            } else if count == limit {
                // This message does not match, but the limit may have cut off a matching one with
                // the same HLC value. Record the value so that `fetch` looks it up.
                self.found.push((*hlc, 0, source));
            }
        }
        Ok(rows.get(limit - 1).map(|(hlc, ..)| *hlc))
    }

    /// Lowers the end of the page to `end`, unless it is already lower.
    fn stop_at(&mut self, end: Option<Hlc>) {
        self.end = self.end.into_iter().chain(end).min();
    }

    /// Fetches the earliest messages found, as many as fit in a page.
    fn fetch(mut self, Expiry { now, max_age_ms }: Expiry) -> Result<Page, Error> {
        let query = self.query;
        self.found.sort_unstable();
        let sizes = self.found.iter().map(|(_, size, _)| *size);
        let count = count_fitting(sizes, query.max_messages.max(1), query.max_bytes);
        if count < self.found.len() {
            self.stop_at(Some(self.found[count - 1].0));
        }

        let mut page = Page::default();
        for source in [HlcIndex::Durable, HlcIndex::WriteBehind, HlcIndex::Staged] {
            let keys = self
                .found
                .iter()
                .filter(|key| key.2 == source && self.end.is_none_or(|end| key.0 <= end));
            let hlcs: Vec<i64> = keys.map(|key| key.0.get() as i64).collect();
            if hlcs.is_empty() {
                continue;
            }
            let rows: Vec<(Option<String>, _)> = self
                .sql
                .query(source.select(), &[&hlcs, &now, &max_age_ms])?;
            for (channel, message) in rows {
                if let Some(channel) = channel
                    && (query.accept)(&channel)
                {
                    page.push(channel, message);
                }
            }
        }
        page.end = self.end;
        page.sort_and_keep_last(usize::MAX);
        Ok(page)
    }
}
