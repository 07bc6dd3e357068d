//! Counts the stored messages that follow a read marker.
//!
//! Counting rows takes time in proportion to their number. Where the messages have consecutive
//! sequence numbers, as those of a durable channel do, the count is a subtraction instead. That
//! leaves non-durable channels with several origins, whose size retention keeps small, and those
//! of probes, whose readings are not unread. Messages with a key are read one by one, because they may
//! have been replaced.

use super::replaced::Replaced;
use hubbub_shared::message::Seq;
use hubbub_shared::message::id::{Hlc, MessageId, Position};
use hubbub_store::sql::FromValue;
use hubbub_store::{Error, PAGE_ROWS, Row, Sql, SqlExt, ToParam};
use std::collections::HashMap;

/// The state of a conversation relative to a read marker.
#[derive(Debug, Default)]
pub(crate) struct Unread {
    /// The number of messages after the marker, not counting probes' readings and those that are
    /// `replaced`.
    pub count: u64,
    pub replaced: Replaced,
    /// The id of the newest message.
    pub last: Option<MessageId>,
    /// The number of edits and deletions so far.
    pub revision: u64,
}

/// Selects a column of the channel's first message in an order, among those that meet a condition.
/// The result is named `END_COLUMN`.
macro_rules! first {
    ($end:literal, $column:literal, $order:literal $(, $condition:expr)?) => {
        concat!(
            "(SELECT message.", $column, " FROM message WHERE message.channel = channel.id ",
            $($condition,)? " ORDER BY hlc ", $order, ", server ", $order, " LIMIT 1) AS ",
            $end, "_", $column, ", "
        )
    };
}

/// The condition that a message follows the marker `($2, $3)`.
macro_rules! and_is_unread {
    () => {
        "AND hlc >= $2 AND (hlc > $2 OR server > $3)"
    };
}

/// The condition that a message is [a probe's reading](hubbub_shared::message::alert::is_probe_reading).
macro_rules! is_reading {
    () => {
        r#"(sender = '$hub' AND coalesce(headers, '') LIKE '%"heartbeat":"probe"%')"#
    };
}

/// The condition that a message may have a key. It matches the index `message_keyed`.
macro_rules! is_keyed {
    () => {
        r#"headers LIKE '%"sequence":%'"#
    };
}

/// Selects the newest and the oldest message of some channels, and the next one after the marker.
/// A channel `has_probe` if one of its latest messages is a reading.
macro_rules! select_ends {
    ($condition:literal) => {
        concat!(
            "SELECT ",
            first!("newest", "hlc", "DESC"),
            first!("newest", "server", "DESC"),
            first!("newest", "seq", "DESC"),
            first!("newest", "origin", "DESC"),
            first!("oldest", "seq", "ASC"),
            first!("oldest", "origin", "ASC"),
            first!("next", "seq", "ASC", and_is_unread!()),
            first!("next", "origin", "ASC", and_is_unread!()),
            "CASE WHEN is_durable AND monitored = 0 THEN false
                ELSE EXISTS (SELECT 1 FROM (SELECT sender, headers FROM message
                WHERE message.channel = channel.id ORDER BY hlc DESC, server DESC LIMIT 16) AS latest
                WHERE ",
            is_reading!(),
            ") END AS has_probe, (SELECT max(hlc) FROM message
                WHERE message.channel = channel.id AND ",
            is_keyed!(),
            ") AS keyed_hlc, id, name, messages, write_behind_hlc, revision
            FROM channel WHERE ",
            $condition
        )
    };
}

/// The sequence number and the id of the origin of a message.
type Numbered = (Seq, i64);

/// Returns the total of `channels` for one marker.
pub(crate) fn count(
    sql: &mut dyn Sql,
    channels: &[String],
    marker: MessageId,
    staged: &Staged,
) -> Result<Unread, Error> {
    // PostgreSQL plans a statement with a list parameter anew each time, which here takes longer
    // than running it.
    let (select, names): (_, &dyn ToParam) = match channels {
        [name] => (select_ends!("name = $1"), name),
        _ => (select_ends!("name = ANY($1)"), &channels),
    };
    let rows = sql.query_rows(select, &[names, &marker.hlc, &marker.server])?;
    let mut unread = Unread::default();
    let mut uncounted = Vec::<i64>::new();
    let mut probed = Vec::<i64>::new();
    for mut row in rows {
        unread.revision += row.take::<u64>("revision")?;
        let last = take_pair(&mut row, "newest_hlc", "newest_server")?;
        unread.last = unread
            .last
            .max(last.map(|(hlc, server)| MessageId { hlc, server }));
        let newest = take_pair(&mut row, "newest_seq", "newest_origin")?;
        let oldest = take_pair(&mut row, "oldest_seq", "oldest_origin")?;
        let next = take_pair(&mut row, "next_seq", "next_origin")?;
        let (Some(newest), Some(oldest), Some(next)) = (newest, oldest, next) else {
            continue;
        };

        let id: i64 = row.take("id")?;
        if row.take::<Option<Hlc>>("keyed_hlc")? >= Some(marker.hlc) {
            let name: String = row.take("name")?;
            add_keyed(sql, id, &name, marker, &mut unread.replaced)?;
        }

        let stored: u64 = row.take("messages")?;
        let last_write_behind: Hlc = row.take("write_behind_hlc")?;
        let is_consecutive =
            last_write_behind <= marker.hlc || distance(oldest, newest) == Some(stored);
        let has_probe: bool = row.take("has_probe")?;
        match distance(next, newest) {
            _ if has_probe => probed.push(id),
            _ if next == oldest => unread.count += stored,
            Some(count) if is_consecutive => unread.count += count,
            _ => uncounted.push(id),
        }
    }

    if !uncounted.is_empty() {
        let select = "SELECT count(*) FROM message
            WHERE channel = ANY($1) AND hlc >= $2 AND (hlc > $2 OR server > $3)";
        unread.count += sql.query_one::<u64>(select, &[&uncounted, &marker.hlc, &marker.server])?;
    }
    if !probed.is_empty() {
        // Beside a probe, all other messages are durable, which the primary key shows. `+ 0` keeps
        // the planner from scanning the durable messages of all channels.
        let select = concat!(
            "SELECT count(*) FROM message WHERE channel = ANY($1) AND server + 0 = 0 ",
            and_is_unread!(),
            " AND NOT ",
            is_reading!()
        );
        unread.count += sql.query_one::<u64>(select, &[&probed, &marker.hlc, &marker.server])?;
    }

    staged.add_to(&mut unread, channels, marker);
    let replaced = unread.replaced.senders.len() as u64;
    unread.count = unread.count.saturating_sub(replaced);
    Ok(unread)
}

/// Adds the messages after `marker` that may have a key to `replaced`, except for staged ones.
fn add_keyed(
    sql: &mut dyn Sql,
    channel_id: i64,
    channel: &str,
    mut marker: MessageId,
    replaced: &mut Replaced,
) -> Result<(), Error> {
    let select = concat!(
        "SELECT hlc, server, sender, headers FROM message WHERE channel = $1 AND ",
        is_keyed!(),
        " ",
        and_is_unread!(),
        " ORDER BY hlc, server + 0 LIMIT $4"
    );
    loop {
        let params: [&dyn ToParam; 4] = [&channel_id, &marker.hlc, &marker.server, &PAGE_ROWS];
        let page: Vec<(MessageId, String, String)> = sql.query(select, &params)?;
        for (id, sender, headers) in &page {
            replaced.add(channel, *id, sender, headers);
        }
        match page.get(PAGE_ROWS - 1) {
            Some((last, ..)) => marker = *last,
            None => return Ok(()),
        }
    }
}

/// Returns how many messages after `marker` in a durable channel are from `sender`.
pub(crate) fn count_from(
    sql: &mut dyn Sql,
    channel: &str,
    marker: MessageId,
    sender: &str,
) -> Result<u64, Error> {
    let select = "SELECT count(*) FROM message
        WHERE message.channel = (SELECT id FROM channel WHERE name = $1)
            AND hlc >= $2 AND (hlc > $2 OR server > $3) AND sender = $4";
    sql.query_one(select, &[&channel, &marker.hlc, &marker.server, &sender])
}

/// Returns the id of a channel's newest message, staged or not.
pub(crate) fn last_id(sql: &mut dyn Sql, channel: &str) -> Result<Option<MessageId>, Error> {
    let channels = [channel.to_owned()];
    let end = MessageId::durable(Position::MAX);
    let staged = Staged::load(sql, &channels)?;
    Ok(count(sql, &channels, end, &staged)?.last)
}

/// Returns the names of up to `limit` channels that extend `prefix`, pass `accept`, and may
/// have messages after `marker`.
pub(crate) fn changed_channels(
    sql: &mut dyn Sql,
    prefix: &str,
    marker: MessageId,
    limit: usize,
    accept: impl Fn(&str) -> bool,
) -> Result<Vec<String>, Error> {
    let select = r#"SELECT name, id FROM channel
        WHERE name COLLATE "C" > $1 AND name COLLATE "C" < $2 AND messages > 0
            AND (last_hlc >= $3 OR id IN (SELECT channel FROM staged_message))
        ORDER BY name COLLATE "C" LIMIT $4"#;
    let end = hubbub_store::prefix_end(prefix);
    let rows = hubbub_store::first_accepted::<i64>(limit, accept, |last| {
        let after = last.map_or(prefix, |(name, _)| name);
        sql.query(select, &[&after, &end, &marker.hlc, &PAGE_ROWS])
    })?;
    Ok(rows.into_iter().map(|(name, _)| name).collect())
}

/// The messages in SQLite's staging table, by channel. The table has no index by channel, so it is
/// read once for all conversations, in the same snapshot as [`count`].
pub(crate) struct Staged(HashMap<String, Vec<StagedMessage>>);

/// The id, the sender, and the headers if they may have a key.
type StagedMessage = (MessageId, String, Option<String>);

impl Staged {
    /// Reads the staged messages of `channels`, except for probes' readings.
    pub(crate) fn load(sql: &mut dyn Sql, channels: &[String]) -> Result<Staged, Error> {
        let select = concat!(
            "SELECT hlc, server, sender, CASE WHEN ",
            is_keyed!(),
            " THEN headers END, (SELECT name FROM channel WHERE id = staged_message.channel)
            FROM staged_message WHERE channel IN (SELECT id FROM channel WHERE name = ANY($1))
                AND NOT ",
            is_reading!()
        );
        let mut messages = HashMap::<_, Vec<_>>::new();
        for (message, channel) in sql.query(select, &[&channels])? {
            messages.entry(channel).or_default().push(message);
        }
        Ok(Staged(messages))
    }

    fn add_to(&self, unread: &mut Unread, channels: &[String], marker: MessageId) {
        for channel in channels {
            for (id, sender, headers) in self.0.get(channel).into_iter().flatten() {
                unread.last = unread.last.max(Some(*id));
                if *id <= marker {
                    continue;
                }
                unread.count += 1;
                if let Some(headers) = headers {
                    unread.replaced.add(channel, *id, sender, headers);
                }
            }
        }
    }
}

/// Returns how many sequence numbers the range from `first` to `last` has, if they share an origin.
fn distance(first: Numbered, last: Numbered) -> Option<u64> {
    (first.1 == last.1).then(|| (last.0 + 1).get().checked_sub(first.0.get()))?
}

/// Takes two columns that are `NULL` together.
fn take_pair<A: FromValue, B: FromValue>(
    row: &mut Row,
    a: &str,
    b: &str,
) -> Result<Option<(A, B)>, Error> {
    Ok(row.take::<Option<A>>(a)?.zip(row.take(b)?))
}
