//! Counts the unread messages that mention a name.

use super::backlog::tail_start;
use super::document::{self, Document, DocumentKey, WHOLE_PAYLOAD, select_documents};
use crate::{Error, Sql, SqlExt, ToParam};
use hubbub_shared::message::id::{Hlc, MessageId};
use hubbub_shared::names::fold_case;
use std::collections::{HashMap, HashSet};

/// The maximum number of keys, and of whole messages, that one statement returns.
const PAGE_KEYS: usize = 50_000;
const PAGE_MESSAGES: usize = 64;

/// Expands to a condition that is true for every message that mentions a name, and for few others.
/// `$4` is `@name`, `$5` is `name:`, and `$6` starts the JSON escapes that could hide either.
macro_rules! may_mention {
    () => {
        r#"substr(payload, 1, 1) <> '{' AND (
            strpos(lower(payload COLLATE "C"), $4) > 0
            OR strpos(lower(substr(payload, 1, 40) COLLATE "C"), $5) IN (1, 2)
            OR is_json AND strpos(payload, $6) > 0)"#
    };
}

/// Returns, for each channel name and read marker, the number of stored messages after the marker
/// that mention `name`, and are not `excluded`. The counts are exact if `sql` reads a
/// [`crate::snapshot`].
pub fn count_mentions(
    sql: &mut dyn Sql,
    name: &str,
    markers: &[(&str, MessageId)],
    excluded: HashSet<MessageId>,
) -> Result<Vec<u64>, Error> {
    let name = fold_case(name);
    let mut tally = MentionCounts::new(sql, markers)?;
    tally.excluded = excluded;
    let tag = format!("@{name}");
    let address = format!("{name}:");
    let escape = "\\u00";

    let select_staged = concat!(
        select_documents!(),
        "staged_message AS message WHERE id >= $2 AND channel = ANY($3) AND ",
        may_mention!()
    );
    let ids: Vec<i64> = tally.channels.keys().copied().collect();
    let oldest = markers.iter().map(|(_, marker)| marker.hlc).min();
    let rows = sql.query(
        select_staged,
        &[&WHOLE_PAYLOAD, &oldest, &ids, &tag, &address, &escape],
    )?;
    tally.add_messages(&rows, &name);

    let Some(oldest) = tally.oldest_unread else {
        return Ok(tally.counts);
    };
    let ids = std::mem::take(&mut tally.unread_channels);

    // Find the backlog's candidates. The index may also hold some of them.
    let select_tail = concat!(
        "SELECT hlc, server, channel FROM message WHERE hlc >= $1 AND channel = ANY($3) AND ",
        may_mention!(),
        " ORDER BY hlc + 0 LIMIT $2"
    );
    let select_queued = concat!(
        "SELECT hlc, server, channel FROM search_queue AS entry
        WHERE hlc >= $1 AND hlc < $7 AND channel + 0 = ANY($3) AND (
            SELECT ",
        may_mention!(),
        " FROM message WHERE message.channel = entry.channel
                AND message.hlc = entry.hlc AND message.server = entry.server)
        ORDER BY hlc LIMIT $2"
    );
    let mut backlog = HashSet::new();
    let mut add = |(id, _): DocumentKey| {
        backlog.insert(id.hlc.get() as i64);
    };
    let start = tail_start(sql)?;
    let end = start.unwrap_or(Hlc::MAX);
    let params: [&dyn ToParam; 5] = [&ids, &tag, &address, &escape, &end];
    if let Some(start) = start {
        for_each_key(sql, select_tail, start.max(oldest), &params[..4], &mut add)?;
    }
    for_each_key(sql, select_queued, oldest, &params, &mut add)?;

    for hlcs in Vec::from_iter(backlog.iter().copied()).chunks(PAGE_MESSAGES) {
        tally.add_messages(&document::load(sql, hlcs, WHOLE_PAYLOAD)?, &name);
    }

    let select_indexed = "SELECT hlc, server, channel FROM search_mention
        WHERE hlc >= $1 AND channel + 0 = ANY($3) AND name = $4
        ORDER BY hlc LIMIT $2";
    for_each_key(sql, select_indexed, oldest, &[&ids, &&*name], &mut |key| {
        if !backlog.contains(&(key.0.hlc.get() as i64)) {
            tally.add(key);
        }
    })?;
    Ok(tally.counts)
}

/// Pages through a statement that selects the first `$2` keys from the HLC value `$1` on.
fn for_each_key(
    sql: &mut dyn Sql,
    select: &'static str,
    mut from: Hlc,
    params: &[&dyn ToParam],
    visit: &mut dyn FnMut(DocumentKey),
) -> Result<(), Error> {
    loop {
        let params = [&[&from as &dyn ToParam, &PAGE_KEYS], params].concat();
        let keys: Vec<DocumentKey> = sql.query(select, &params)?;
        // The limit may have split the keys with the last HLC value, so the next page repeats them.
        let next = keys.get(PAGE_KEYS - 1).map(|(id, _)| id.hlc.max(from + 1));
        for key in keys {
            if next.is_none_or(|hlc| key.0.hlc < hlc) {
                visit(key);
            }
        }
        let Some(next) = next else { return Ok(()) };
        from = next;
    }
}

/// The counts for a list of read markers.
#[derive(Default)]
struct MentionCounts {
    counts: Vec<u64>,
    excluded: HashSet<MessageId>,
    /// By channel id, its markers and their indexes in `counts`.
    channels: HashMap<i64, Vec<(MessageId, usize)>>,
    /// The ids of the channels that may have unread rows in `message`.
    unread_channels: Vec<i64>,
    /// The HLC value of the oldest marker of these channels.
    oldest_unread: Option<Hlc>,
}

impl MentionCounts {
    fn new(sql: &mut dyn Sql, markers: &[(&str, MessageId)]) -> Result<MentionCounts, Error> {
        let names: Vec<String> = markers.iter().map(|(name, _)| (*name).to_owned()).collect();
        let select = "SELECT name, id, last_hlc FROM channel WHERE name = ANY($1)";
        let stored: HashMap<String, (i64, Hlc)> = HashMap::from_iter(sql.query(select, &[&names])?);

        let mut tally = Self {
            counts: vec![0; markers.len()],
            ..Self::default()
        };
        for (index, (name, marker)) in markers.iter().enumerate() {
            let Some(&(id, last_hlc)) = stored.get(*name) else {
                continue;
            };
            tally.channels.entry(id).or_default().push((*marker, index));
            if marker.hlc <= last_hlc {
                tally.unread_channels.push(id);
                tally.oldest_unread = tally.oldest_unread.into_iter().chain([marker.hlc]).min();
            }
        }
        Ok(tally)
    }

    /// Counts a message that mentions the name.
    fn add(&mut self, (id, channel): DocumentKey) {
        if self.excluded.contains(&id) {
            return;
        }
        for (marker, index) in self.channels.get(&channel).into_iter().flatten() {
            self.counts[*index] += u64::from(id > *marker);
        }
    }

    /// Counts those `documents` that mention `name`.
    fn add_messages(&mut self, documents: &[Document], name: &str) {
        for document in documents {
            if document.mentions().iter().any(|other| **other == *name) {
                self.add(document.key());
            }
        }
    }
}
