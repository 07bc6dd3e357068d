//! Finds the messages of a page of [`crate::Reader::replay`], without reading their payloads.

use crate::page::{is_dense, SCAN_FACTOR};
use crate::repository::retention::is_live;
use crate::Expiry;
use rusqlite::{Connection, OptionalExtension, Result};
use std::collections::{BinaryHeap, HashSet};
use std::rc::Rc;

/// The location of a message. Keys sort like message ids.
#[derive(PartialEq, Eq, PartialOrd, Ord)]
pub(super) struct Key {
    place: i64,
    server: u16,
    /// Whether `rowid` is of the table `staged_message` instead of `message`.
    pub is_staged: bool,
    pub rowid: i64,
    pub channel: Rc<str>,
}

impl Key {
    fn read(row: &rusqlite::Row<'_>, channel: Rc<str>) -> Result<Key> {
        Ok(Key { place: row.get(0)?, server: row.get(1)?, is_staged: false, rowid: row.get(2)?, channel })
    }
}

/// The first keys after a place, in order.
pub(super) struct Keys {
    pub keys: Vec<Key>,
    pub has_more: bool,
}

/// A query for the first `most` messages after a place.
pub(super) struct Search<'a> {
    pub connection: &'a Connection,
    pub after: i64,
    pub most: usize,
    pub expiry: Expiry,
}

impl Search<'_> {
    /// Searches the named channels.
    pub fn named(&self, names: &[&str]) -> Result<Keys> {
        let mut select = self.connection.prepare_cached("SELECT id FROM channel WHERE name = ?1")?;
        let mut channels = Vec::new();
        for name in names {
            let id = select.query_row([name], |row| row.get(0)).optional()?;
            channels.extend(id.map(|id| (id, Rc::from(*name))));
        }
        let names: HashSet<&str> = names.iter().copied().collect();
        self.add_staged(self.by_channel(&channels)?, &mut |name| names.contains(name))
    }

    /// Searches the channels that `accept` selects.
    pub fn matching(&self, accept: &mut dyn FnMut(&str) -> bool) -> Result<Keys> {
        if let Some(keys) = self.by_place(accept)? {
            return self.add_staged(keys, accept);
        }

        let select = "SELECT id, name FROM channel WHERE write_behind_place > ?1 AND name IS NOT NULL";
        let mut select = self.connection.prepare_cached(select)?;
        let (mut rows, mut channels) = (select.query([self.after])?, Vec::new());
        while let Some(row) = rows.next()? {
            let name = row.get_ref(1)?.as_str()?;
            if accept(name) {
                channels.push((row.get(0)?, name.into()));
            }
        }
        self.add_staged(self.by_channel(&channels)?, accept)
    }

    /// Adds the staged messages of the places that the keys cover.
    fn add_staged(
        &self,
        Keys { mut keys, has_more }: Keys,
        accept: &mut dyn FnMut(&str) -> bool,
    ) -> Result<Keys> {
        let until = keys.last().filter(|_| has_more).map_or(i64::MAX, |last| last.place);
        let mut select = self.connection.prepare_cached(concat!(
            "SELECT place, server, staged_message.id, name FROM staged_message CROSS JOIN channel ON channel.id = channel
            WHERE staged_message.id > ?1 AND place > ?1 AND place <= ?2 AND ",
            is_live!("?3", "?4"),
        ))?;
        let mut rows = select.query([self.after, until, self.expiry.now_ms, self.expiry.max_age_ms])?;
        while let Some(row) = rows.next()? {
            if let Some(name) = row.get_ref(3)?.as_str_or_null()?.filter(|name| accept(name)) {
                keys.push(Key { is_staged: true, ..Key::read(row, name.into())? });
            }
        }
        keys.sort();
        Ok(Keys { keys, has_more })
    }

    /// Scans a bounded part of the index of places. Returns `None` if too few of its messages are accepted.
    fn by_place(&self, accept: &mut dyn FnMut(&str) -> bool) -> Result<Option<Keys>> {
        let mut select = self.connection.prepare_cached(concat!(
            "SELECT place, server, message.rowid, CASE WHEN ",
            is_live!("?2", "?3"),
            " THEN name END FROM message LEFT JOIN channel ON channel.id = message.channel
            WHERE server <> 0 AND place > ?1 ORDER BY place, server",
        ))?;
        let mut rows = select.query([self.after, self.expiry.now_ms, self.expiry.max_age_ms])?;
        let mut keys = Vec::new();
        for _ in 0..self.most.saturating_mul(SCAN_FACTOR) {
            let Some(row) = rows.next()? else { return Ok(Some(Keys { keys, has_more: false })) };
            if let Some(name) = row.get_ref(3)?.as_str_or_null()?.filter(|name| accept(name)) {
                if keys.len() == self.most {
                    return Ok(Some(Keys { keys, has_more: true }));
                }
                keys.push(Key::read(row, name.into())?);
            }
        }

        let places = keys.chunk_by(|a, b| a.place == b.place).count();
        Ok(is_dense(places, self.most).then_some(Keys { keys, has_more: true }))
    }

    /// Reads the index of each channel, and selects the first keys of all with a bounded max-heap.
    fn by_channel(&self, channels: &[(i64, Rc<str>)]) -> Result<Keys> {
        // The unary plus keeps the planner from choosing the index of places.
        let mut select = self.connection.prepare_cached(concat!(
            "SELECT place, server, message.rowid FROM channel JOIN message ON message.channel = channel.id
            WHERE channel.id = ?1 AND place > ?2 AND place <= write_behind_place AND +server <> 0 AND ",
            is_live!("?3", "?4"),
            " ORDER BY place, server",
        ))?;
        let (mut first, mut has_more) = (BinaryHeap::new(), false);
        for (id, name) in channels {
            let mut rows = select.query([*id, self.after, self.expiry.now_ms, self.expiry.max_age_ms])?;
            while let Some(row) = rows.next()? {
                let key = Key::read(row, name.clone())?;
                if first.len() == self.most {
                    has_more = true;
                    if first.peek().is_none_or(|last| key > *last) {
                        break;
                    }
                    first.pop();
                }
                first.push(key);
            }
        }
        Ok(Keys { keys: first.into_sorted_vec(), has_more })
    }
}
