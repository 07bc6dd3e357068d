//! Lists the channels that match a history [`HistoryQuery`], a few at a time.

use super::history::{HistoryQuery, to_strings};
use crate::{Error, FromRow, Row, Sql, SqlExt};
use hubbub_shared::message::id::Hlc;

/// The channels that a query accepts, as far as they have been listed.
pub(crate) struct MatchingChannels<'a> {
    query: &'a HistoryQuery<'a>,
    /// The prefixes that remain to be listed, from last to first. None starts with another.
    prefixes: Vec<&'a str>,
    /// The last name that was examined under the current prefix, or an empty string.
    last_name: String,
    listed: Vec<ListedChannel>,
}

/// A channel's id, and the hybrid logical clock (HLC) values of its newest messages.
#[derive(Clone, Copy)]
pub(crate) struct ListedChannel {
    id: i64,
    pub last_hlc: Hlc,
    /// The HLC value of the newest non-durable message.
    pub write_behind_hlc: Hlc,
}

impl<'a> MatchingChannels<'a> {
    pub(crate) fn new(query: &'a HistoryQuery<'a>) -> MatchingChannels<'a> {
        let mut prefixes = query.prefixes.to_vec();
        prefixes.sort_unstable();
        prefixes.dedup_by(|longer, shorter| longer.starts_with(*shorter));
        if prefixes.is_empty() {
            prefixes.push("");
        }
        MatchingChannels {
            query,
            prefixes,
            last_name: String::new(),
            listed: Vec::new(),
        }
    }

    /// Examines up to `limit` more channels, or all those that the query names. Returns `true` once
    /// the list is complete.
    pub(crate) fn list_more(&mut self, sql: &mut dyn Sql, mut limit: usize) -> Result<bool, Error> {
        if let Some(names) = self.query.names
            && !self.prefixes.is_empty()
        {
            let select =
                "SELECT name, id, last_hlc, write_behind_hlc FROM channel WHERE name = ANY($1)";
            self.add(&sql.query(select, &[&to_strings(names)])?);
            self.prefixes.clear();
        }

        let select = r#"SELECT name, id, last_hlc, write_behind_hlc FROM channel
            WHERE name COLLATE "C" >= $1 AND name COLLATE "C" < $2 AND name <> $3
            ORDER BY name COLLATE "C" LIMIT $4"#;
        while let Some(&prefix) = self.prefixes.last() {
            let start = prefix.max(&self.last_name);
            let end = crate::prefix_end(prefix);
            let rows = sql.query(select, &[&start, &end, &self.last_name, &limit])?;
            self.add(&rows);
            if let Some((last, _)) = rows.get(limit - 1) {
                self.last_name.clone_from(last);
                return Ok(false);
            }
            limit -= rows.len();
            self.prefixes.pop();
            self.last_name.clear();
        }
        Ok(true)
    }

    /// Returns the ids of the listed channels that satisfy `predicate`.
    pub(crate) fn ids(&self, predicate: impl Fn(&ListedChannel) -> bool) -> Vec<i64> {
        let selected = self.listed.iter().filter(|channel| predicate(channel));
        selected.map(|channel| channel.id).collect()
    }

    fn add(&mut self, rows: &[(String, ListedChannel)]) {
        let accepted = rows.iter().filter(|(name, _)| (self.query.accept)(name));
        self.listed.extend(accepted.map(|(_, channel)| *channel));
    }
}

impl FromRow for ListedChannel {
    fn from_row(row: &mut Row) -> Result<ListedChannel, Error> {
        Ok(ListedChannel {
            id: row.take("id")?,
            last_hlc: row.take("last_hlc")?,
            write_behind_hlc: row.take("write_behind_hlc")?,
        })
    }
}
