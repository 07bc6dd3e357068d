//! Finds the newest messages that contain a set of phrases.
//!
//! The backlog and the index are scanned one after the other, each from new to old. A scan stops
//! where older matches would no longer fit in the page, or when it has used up its budget. The page
//! ends at the latest point at which any scan stopped.

use super::backlog::tail_start;
use super::document::{self, Document, DocumentKey, select_documents};
use super::inverted_index::{Candidates, Scan};
use super::phrases::Phrases;
use super::terms::Term;
use crate::page::{StoredMessage, count_fitting, is_live, select_messages};
use crate::sql::SqlDialect;
use crate::{Error, Expiry, HlcRange, Page, Reader, Sql, SqlExt};
use hubbub_shared::Timestamp;
use hubbub_shared::message::id::{Hlc, MessageId};
use hubbub_shared::protocol::limits::MAX_SEARCHED_BYTES;
use std::cmp::Reverse;
use std::collections::{BTreeMap, HashMap};

/// The number of candidates that are looked up at a time, and the number that are loaded at a time.
const STEP_MESSAGES: usize = 256;
const LOADED_MESSAGES: usize = 64;
/// The budget of one scan, in steps and in bytes of text that are loaded or compared.
const MAX_STEPS: usize = 32;
pub const MAX_SCAN_BYTES: usize = 4 << 20;
/// What it costs to load a message, apart from its text, in the same unit.
const MESSAGE_COST: usize = 1 << 10;
/// If a query accepts at most this many channels, the index filters by channel.
const MAX_CHANNEL_TERMS: usize = 128;
/// The maximum number of channels that are listed to find the accepted ones.
const MAX_LISTED_CHANNELS: usize = 20_000;

/// The parameters of [`find`].
pub struct SearchQuery<'a> {
    pub phrases: &'a Phrases,
    /// The sender's name, in any case.
    pub from: Option<&'a str>,
    /// The exact channel name, if known.
    pub channel: Option<&'a str>,
    /// Filters channels by name.
    pub accept: &'a dyn Fn(&str) -> bool,
    /// The exclusive lower bound on message ids.
    pub after: MessageId,
    /// The exclusive upper bound on message ids.
    pub before: MessageId,
    /// The maximum number of messages. At least 1.
    pub max_messages: usize,
    /// The maximum total size in bytes. The newest match is returned even if it is larger.
    pub max_bytes: usize,
}

/// The result of [`find`].
#[derive(Debug, Default)]
pub struct SearchMatches {
    pub page: Page,
    /// The [`SearchQuery::before`] that continues the search, or `None` if it is complete. The work
    /// per call is bounded, so even an empty page can have a next one. The value depends on
    /// messages that the query does not accept, so it must not be sent to a client.
    pub next: Option<MessageId>,
    /// The messages from `next` on that the query accepts and that were compared with its phrases,
    /// newest first. Each has its cost, in the unit of [`MAX_SCAN_BYTES`].
    pub compared: Vec<(MessageId, usize)>,
}

/// Returns the newest unexpired messages that match `query`, whether or not they are indexed yet.
pub fn find(reader: &mut dyn Reader, query: &SearchQuery<'_>) -> Result<SearchMatches, Error> {
    let expiry = reader.expiry();
    let after = query.after.hlc.saturating_sub(1);
    let before = query
        .before
        .hlc
        .saturating_add(u64::from(query.before.server > 0));
    crate::snapshot(reader, |sql| {
        let mut search = IndexSearch {
            sql,
            query,
            expiry,
            range: HlcRange { after, before },
            is_cut_short: false,
            found: BTreeMap::new(),
            compared: BTreeMap::new(),
            channels: HashMap::new(),
        };
        search.run()?;
        search.fetch()
    })
}

struct IndexSearch<'a> {
    sql: &'a mut dyn Sql,
    query: &'a SearchQuery<'a>,
    expiry: Expiry,
    /// The HLC values that the page can still include.
    range: HlcRange,
    /// Whether a scan has used up its budget.
    is_cut_short: bool,
    /// The newest matches and their sizes: at most one more than fits in the page.
    found: BTreeMap<DocumentKey, usize>,
    /// See [`SearchMatches::compared`].
    compared: BTreeMap<DocumentKey, usize>,
    /// By channel id, the time before which messages have expired, or `None` if the query does not
    /// accept the channel.
    channels: HashMap<i64, Option<Timestamp>>,
}

impl IndexSearch<'_> {
    fn run(&mut self) -> Result<(), Error> {
        let mut channel = None;
        if let Some(name) = self.query.channel {
            let select = "SELECT id FROM channel WHERE name = $1";
            channel = self.sql.query_opt(select, &[&name])?;
            if channel.is_none() {
                return Ok(());
            }
        }

        if self.sql.dialect() == SqlDialect::Sqlite {
            self.scan_staged(channel)?;
        }
        let mut terms = self.query.phrases.required_terms();
        terms.extend(self.query.from.map(|name| vec![Term::sender(name)]));
        if terms.is_empty() && channel.is_none() {
            match self.accepted_channels()? {
                Some(channels) if channels.is_empty() => return Ok(()),
                channels => terms.extend(channels),
            }
        }
        if terms.is_empty() {
            return self.scan_messages(channel, Hlc::new(1));
        }
        self.scan_backlog(channel)?;
        self.scan_index(channel, terms)
    }

    /// Scans SQLite's staging table. Its `id` is never less than `hlc`.
    fn scan_staged(&mut self, channel: Option<i64>) -> Result<(), Error> {
        // A message of plain ASCII, without escapes, title, tags or attachment, must have each word.
        let select = concat!(
            select_documents!("id"),
            r"staged_message AS message
            WHERE id > $2 AND id < $3 AND hlc < $4 AND channel = coalesce($5, channel)
                AND (payload LIKE $7 OR headers GLOB '*title*' OR headers GLOB '*attachment*'
                    OR headers GLOB '*tags*' OR payload GLOB '*\*' OR payload GLOB $8
                    OR length(payload) < octet_length(payload))
            ORDER BY id DESC LIMIT $6"
        );
        let word = format!("%{}%", self.query.phrases.longest_word());
        let escape = "*\x1b*";
        let mut before_id = i64::MAX;
        let mut work = 0;
        loop {
            let HlcRange { after, before } = self.range;
            let max_chars = MAX_SEARCHED_BYTES;
            let limit = STEP_MESSAGES;
            let rows: Vec<(Document, i64)> = self.sql.query(
                select,
                &[
                    &max_chars, &after, &before_id, &before, &channel, &limit, &word, &escape,
                ],
            )?;
            let (documents, ids): (_, Vec<_>) = rows.into_iter().unzip();
            self.check(documents, &mut work)?;
            match ids.get(limit - 1) {
                Some(last) => before_id = *last,
                None => return Ok(()),
            }
        }
    }

    /// Scans the messages that are ahead of the watermarks or queued.
    fn scan_backlog(&mut self, channel: Option<i64>) -> Result<(), Error> {
        let start = tail_start(self.sql)?;
        if let Some(start) = start {
            self.scan_messages(channel, start)?;
        }

        let select_queued = "SELECT hlc FROM search_queue
            WHERE hlc > $1 AND hlc < $2
            ORDER BY hlc DESC LIMIT $3";
        self.scan(|this, HlcRange { after, before }| {
            let before = before.min(start.unwrap_or(Hlc::MAX));
            let limit = STEP_MESSAGES;
            let rows = this.sql.query(select_queued, &[&after, &before, &limit])?;
            Ok(Candidates::new(rows, limit))
        })
    }

    /// Scans the messages from the HLC value `start` on, without the index.
    fn scan_messages(&mut self, channel: Option<i64>, start: Hlc) -> Result<(), Error> {
        let select_all = "SELECT * FROM (
                SELECT hlc FROM message WHERE server = 0 AND hlc > $1 AND hlc < $2
                ORDER BY hlc DESC LIMIT $3) AS durable
            UNION ALL SELECT * FROM (
                SELECT hlc FROM message WHERE server <> 0 AND hlc > $1 AND hlc < $2
                ORDER BY hlc DESC LIMIT $3) AS write_behind
            ORDER BY hlc DESC LIMIT $3";
        let select_channel = "SELECT hlc FROM message
            WHERE hlc > $1 AND hlc < $2 AND channel = $4
            ORDER BY hlc DESC LIMIT $3";
        self.scan(|this, HlcRange { after, before }| {
            let after = after.max(start - 1);
            let limit = STEP_MESSAGES;
            let rows = match channel {
                Some(id) => this
                    .sql
                    .query(select_channel, &[&after, &before, &limit, &id]),
                None => this.sql.query(select_all, &[&after, &before, &limit]),
            };
            Ok(Candidates::new(rows?, limit))
        })
    }

    fn scan_index(&mut self, channel: Option<i64>, terms: Vec<Vec<Term>>) -> Result<(), Error> {
        let mut scan = Scan::new(terms);
        scan.required
            .extend(channel.map(|id| vec![Term::channel(id)]));

        // Listing the channels takes time, so do it only once the index yields a rejected one.
        self.channels.retain(|_, cutoff| cutoff.is_some());
        let mut may_list = channel.is_none();
        let mut limit = STEP_MESSAGES;
        self.scan(|this, range| {
            if may_list && this.channels.values().any(Option::is_none) {
                may_list = false;
                match this.accepted_channels()? {
                    Some(channels) if channels.is_empty() => {
                        return Ok(Candidates::new(Vec::new(), STEP_MESSAGES));
                    }
                    channels => scan.required.extend(channels),
                }
            }
            let candidates = scan.next(this.sql, range, limit);
            // FTS5 passes all newer matches on its way to the range, so few lookups must suffice.
            limit = MAX_SCAN_BYTES / MESSAGE_COST;
            candidates
        })
    }

    /// Checks the candidates that `step` returns for ever older ranges.
    fn scan(
        &mut self,
        mut step: impl FnMut(&mut Self, HlcRange) -> Result<Candidates, Error>,
    ) -> Result<(), Error> {
        let mut before = self.range.before;
        let mut work = 0;
        for _ in 0..MAX_STEPS {
            let after = self.range.after;
            let candidates = step(self, HlcRange { after, before })?;
            for hlcs in candidates.hlcs.chunks(LOADED_MESSAGES) {
                let documents = document::load(self.sql, hlcs, MAX_SEARCHED_BYTES)?;
                self.check(documents, &mut work)?;

                before = Hlc::new(hlcs[hlcs.len() - 1] as u64);
                if before <= self.range.after + 1 {
                    return Ok(());
                }
            }

            match candidates.resume_before {
                Some(hlc) if hlc > self.range.after + 1 => before = hlc,
                _ => return Ok(()),
            }
            if candidates.is_over_budget {
                break;
            }
        }
        self.range.after = before - 1;
        self.is_cut_short = true;
        Ok(())
    }

    /// Adds the matching `documents` to the result, and their cost to the `work` of the
    /// scan. Ends the page at the message that uses up the budget.
    fn check(&mut self, mut documents: Vec<Document>, work: &mut usize) -> Result<(), Error> {
        let query = self.query;
        documents.sort_unstable_by_key(|document| Reverse(document.id));
        self.load_channels(&documents)?;

        for document in documents {
            if document.id.hlc <= self.range.after {
                break;
            }
            let mut cost = MESSAGE_COST + document.text_bytes();
            if self.channels[&document.channel].is_some_and(|cutoff| document.at >= cutoff)
                && (query.after < document.id && document.id < query.before)
                && query
                    .from
                    .is_none_or(|name| name.eq_ignore_ascii_case(&document.sender))
            {
                if query.phrases.are_in(&document.folded_text(), &mut cost) {
                    self.found.insert(document.key(), document.bytes);
                }
                self.compared.insert(document.key(), cost);
            }
            *work += cost;
            if *work >= MAX_SCAN_BYTES {
                self.range.after = document.id.hlc - 1;
                self.is_cut_short = true;
            }
        }

        while self.found.len() > query.max_messages + 1 {
            self.found.pop_first();
        }
        if let Some(((oldest, _), _)) = self.found.first_key_value()
            && self.found.len() > query.max_messages
        {
            self.range.after = self.range.after.max(oldest.hlc.saturating_sub(1));
        }
        Ok(())
    }

    /// Adds the channels of `documents` to [`IndexSearch::channels`].
    fn load_channels(&mut self, documents: &[Document]) -> Result<(), Error> {
        let mut ids: Vec<i64> = documents.iter().map(|document| document.channel).collect();
        ids.retain(|id| !self.channels.contains_key(id));
        if ids.is_empty() {
            return Ok(());
        }

        self.channels.extend(ids.iter().map(|id| (*id, None)));
        // An automatic retention spares some messages, which only their rows tell.
        let select = concat!(
            "SELECT id, name, CASE WHEN NOT ",
            crate::is_automatic!(),
            " THEN max_age_ms END FROM channel WHERE id = ANY($1)"
        );
        let rows: Vec<(i64, Option<String>, Option<i64>)> = self.sql.query(select, &[&ids])?;
        for (id, name, max_age_ms) in rows {
            if name.is_some_and(|name| self.accepts(&name)) {
                let max_age_ms = max_age_ms.unwrap_or(i64::MAX);
                let cutoff = self.expiry.now.sub_ms(max_age_ms);
                self.channels.insert(id, Some(cutoff));
            }
        }
        Ok(())
    }

    fn accepts(&self, channel: &str) -> bool {
        self.query.channel.is_none_or(|name| name == channel) && (self.query.accept)(channel)
    }

    /// Returns the terms of the accepted channels that have messages, or `None` if filtering by
    /// them would not pay: they are too many, or hold most of the messages.
    fn accepted_channels(&mut self) -> Result<Option<Vec<Term>>, Error> {
        let select =
            "SELECT id, name, messages FROM channel WHERE messages > 0 ORDER BY id LIMIT $1";
        let rows: Vec<(i64, Option<String>, u64)> =
            self.sql.query(select, &[&MAX_LISTED_CHANNELS])?;
        if rows.len() == MAX_LISTED_CHANNELS {
            return Ok(None);
        }

        let mut terms = Vec::new();
        let mut accepted = 0;
        let mut total = 0;
        for (id, name, messages) in rows {
            total += messages;
            if name.is_some_and(|name| self.accepts(&name)) {
                terms.push(Term::channel(id));
                accepted += messages;
            }
            if terms.len() > MAX_CHANNEL_TERMS {
                return Ok(None);
            }
        }
        Ok((accepted <= total - total / 4).then_some(terms))
    }

    /// Fetches the newest matches, as many as fit in a page.
    fn fetch(mut self) -> Result<SearchMatches, Error> {
        let mut next = self.is_cut_short.then_some(MessageId {
            hlc: self.range.after + 1,
            server: 0,
        });
        self.found.retain(|(id, _), _| id.hlc > self.range.after);

        let sizes = self.found.values().rev().copied();
        let count = count_fitting(sizes, self.query.max_messages, self.query.max_bytes);
        let keys: Vec<DocumentKey> = self.found.keys().rev().take(count).copied().collect();
        if count < self.found.len() {
            next = keys.last().map(|(id, _)| *id);
        }

        let compared = self
            .compared
            .iter()
            .rev()
            .map(|((id, _), cost)| (*id, *cost));
        let mut matches = SearchMatches {
            page: Page::default(),
            next,
            compared: compared.filter(|(id, _)| Some(*id) >= next).collect(),
        };
        if keys.is_empty() {
            return Ok(matches);
        }
        let select = concat!(
            select_messages!("message WHERE server = 0 AND hlc = ANY($1) UNION ALL "),
            select_messages!("message WHERE server <> 0 AND hlc = ANY($1) UNION ALL "),
            select_messages!("staged_message AS message WHERE id >= $4 AND hlc = ANY($1)")
        );
        let hlcs: Vec<i64> = keys.iter().map(|(id, _)| id.hlc.get() as i64).collect();
        let Expiry { now, max_age_ms } = self.expiry;
        let oldest = hlcs.last().copied();
        let rows: Vec<(Option<String>, StoredMessage, i64)> = self
            .sql
            .query(select, &[&hlcs, &now, &max_age_ms, &oldest])?;
        for (name, message, channel) in rows {
            // Messages of other channels, which the caller may not read, can have the same id.
            if let Some(name) = name
                && keys.contains(&(message.id, channel))
            {
                matches.page.push(name, message);
            }
        }
        matches.page.sort_and_keep_last(usize::MAX);
        Ok(matches)
    }
}
