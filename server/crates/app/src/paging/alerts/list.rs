//! The list of alerts, which is filtered and ranked as a whole, and then cut into pages.
//!
//! Access and ownership are not in the database, so SQL cannot rank. Each request scans a few
//! columns of all candidates, whose number the quotas bound, and loads only the alerts of its page. The
//! cursor is a rank, so it outlives its alert.

use super::db::{self, AlertId};
use super::info::describe;
use super::ownership::Ownership;
use crate::context::{OwnedCall, Result, SqlResult};
use crate::paging::delivery::DeliveryTable;
use crate::paging::lists;
use hubbub_shared::clock;
use hubbub_shared::encoding::Payload;
use hubbub_shared::message::Headers;
use hubbub_shared::message::alert::AlertState;
use hubbub_shared::names::Pattern;
use hubbub_shared::protocol::access::Permission;
use hubbub_shared::protocol::command::Command;
use hubbub_shared::protocol::delivery::{AlertInfo, AlertsReply};
use hubbub_shared::protocol::error::{Code, ProtocolError};
use hubbub_shared::protocol::limits::{DEFAULT_LIST_ROWS, MAX_SEARCH_WORDS};
use hubbub_store::{Error, FromRow, Row, Sql, SqlExt};
use std::cmp::Reverse;
use std::collections::{HashMap, HashSet};
use std::fmt;
use unicode_normalization::UnicodeNormalization;

/// The length to which the list shortens the text of an alert, in bytes.
const TEXT_BYTES: usize = 300;
/// The number of rows that a scan reads at a time, which bounds the memory for their texts.
const SCAN_ROWS: usize = 1_000;

/// The arguments of `alerts` that choose a page of the list.
pub(super) struct ListQuery {
    pattern: Option<Pattern>,
    states: &'static [AlertState],
    mine: Option<bool>,
    paged: Option<bool>,
    /// The words that each alert must contain, in their [`search_form`].
    words: Vec<String>,
    after: Option<Rank>,
    limit: usize,
}

impl ListQuery {
    /// Reads the arguments other than the `pattern`.
    ///
    /// # Errors
    /// `bad-argument`, and `too-many` above [`MAX_SEARCH_WORDS`].
    pub(super) fn parse(command: &Command<'_>, pattern: Option<Pattern>) -> Result<ListQuery> {
        use AlertState::{Acked, Open, Resolved};
        let choices = ["unresolved", "open", "resolved", "all"];
        let states: &[AlertState] = match command.choice("state", &choices)? {
            Some("open") => &[Open],
            Some("resolved") => &[Resolved],
            Some("all") => &[Open, Acked, Resolved],
            _ => &[Open, Acked],
        };

        let search = search_form(&command.text("search")?.unwrap_or_default());
        let words = Vec::from_iter(search.split_whitespace().map(str::to_owned));
        if words.len() > MAX_SEARCH_WORDS {
            let message = format!("a search can have at most {MAX_SEARCH_WORDS} words");
            return Err(ProtocolError::new(Code::TooMany, message));
        }

        let invalid_cursor = || ProtocolError::bad_argument("after must be the next of a reply");
        let after = command.text("after")?;
        let after = after.map(|cursor| Rank::parse(&cursor).ok_or_else(invalid_cursor));
        let limit = command.number("limit")?.unwrap_or(u64::MAX);
        Ok(ListQuery {
            pattern,
            states,
            mine: command.flag("mine")?,
            paged: command.flag("paged")?,
            words,
            after: after.transpose()?,
            limit: limit.clamp(1, DEFAULT_LIST_ROWS as u64) as usize,
        })
    }

    /// Reads the page, shortened to about `max_bytes`.
    pub(super) fn read(
        &self,
        sql: &mut dyn Sql,
        call: &OwnedCall,
        max_bytes: usize,
    ) -> SqlResult<AlertsReply> {
        let table = call.server.delivery.table();
        let mut ranks = self.rank_matches(sql, call, &table)?;
        let total = ranks.len() as u64;
        ranks.retain(|rank| Some(*rank) > self.after);
        ranks.sort_unstable();

        let page = &ranks[..ranks.len().min(self.limit)];
        let mut alerts = describe_all(sql, &table, page)?;
        lists::truncate(&mut alerts, max_bytes);
        let truncated = alerts.len() < ranks.len();
        let last = page[..alerts.len()].last();

        // A page begins with the caller's alerts, even if some of them are resolved.
        alerts.sort_by_key(|alert| !alert.mine);
        Ok(AlertsReply {
            alerts,
            total,
            truncated,
            next: last.filter(|_| truncated).map(Rank::to_string),
            restricted: is_restricted(call, self.pattern.as_ref()),
        })
    }

    /// Returns the ranks of all readable alerts that pass the filters, in no order.
    fn rank_matches(
        &self,
        sql: &mut dyn Sql,
        call: &OwnedCall,
        table: &DeliveryTable,
    ) -> SqlResult<Vec<Rank>> {
        let now = clock::timestamp();
        let ownership = Ownership::new(table, &call.server.access, call.caller.principal(), now);
        let is_match = |alert: &Candidate| {
            let pattern = self.pattern.as_ref();
            self.states.contains(&alert.state)
                && pattern.is_none_or(|pattern| pattern.matches(&alert.channel))
                && call.may(Permission::Read, &alert.channel)
                && alert.contains(&self.words, table)
        };

        let mut ranks = Vec::new();
        let mut last_id = 0;
        loop {
            let mut candidates = self.scan(sql, last_id)?;
            let resume_id = candidates.get(SCAN_ROWS - 1).map(|alert| alert.id);
            candidates.retain(is_match);
            if let Some(wanted) = self.paged {
                let paged = select_paged(sql, &ownership, &candidates)?;
                candidates.retain(|alert| paged.contains(&alert.id) == wanted);
            }

            let foreign = select_foreign(sql, &ownership, &candidates)?;
            for alert in candidates {
                let is_foreign = foreign.contains(&alert.id);
                if self.mine.is_none_or(|mine| mine != is_foreign) {
                    ranks.push(Rank::new(&alert, is_foreign));
                }
            }
            match resume_id {
                Some(id) => last_id = id,
                None => return Ok(ranks),
            }
        }
    }

    /// Returns the next [`SCAN_ROWS`] candidates by id. They have their text only in a search.
    fn scan(&self, sql: &mut dyn Sql, after: AlertId) -> SqlResult<Vec<Candidate>> {
        macro_rules! select {
            ($condition:literal) => {
                concat!(
                    "SELECT id, channel, key, priority, skipped, is_json,
                        acked_ms IS NOT NULL AS is_acked, resolved_ms IS NOT NULL AS is_resolved,
                        CASE WHEN $3 THEN payload ELSE '' END AS payload,
                        CASE WHEN $3 THEN headers END AS headers
                    FROM alert WHERE id > $1 ",
                    $condition,
                    " ORDER BY id LIMIT $2"
                )
            };
        }
        let is_search = !self.words.is_empty();
        if let Some(channel) = &self.pattern
            && !channel.has_wildcards()
        {
            let select = select!("AND channel = $4");
            return sql.query(select, &[&after, &SCAN_ROWS, &is_search, &channel.as_str()]);
        }
        let select = if self.states.contains(&AlertState::Resolved) {
            select!("")
        } else {
            select!("AND resolved_ms IS NULL")
        };
        sql.query(select, &[&after, &SCAN_ROWS, &is_search])
    }
}

/// Returns `true` if `pattern` may match channels that the caller cannot read. This does not depend
/// on their alerts, which it would otherwise reveal.
pub(super) fn is_restricted(call: &OwnedCall, pattern: Option<&Pattern>) -> bool {
    match pattern {
        Some(channel) if !channel.has_wildcards() => !call.may(Permission::Read, channel.as_str()),
        // Whatever the rules grant, a private channel may match.
        _ => call.visibility().viewer().is_some(),
    }
}

/// What it takes to filter and rank an alert.
struct Candidate {
    id: AlertId,
    channel: String,
    key: String,
    state: AlertState,
    priority: u8,
    skipped: String,
    payload: String,
    is_json: bool,
    headers: Option<String>,
}

impl Candidate {
    /// Returns `true` if each of `words` occurs in the title, text, tags, channel, key or policy.
    fn contains(&self, words: &[String], table: &DeliveryTable) -> bool {
        if words.is_empty() {
            return true;
        }
        let headers = Headers::trusted(self.headers.as_deref());
        let payload = if self.is_json {
            Payload::Json(&self.payload)
        } else {
            Payload::Text(&self.payload)
        };
        let now = clock::timestamp();
        let policy = table.policies.select(&self.channel, self.priority, now);
        let fields: [&str; _] = [
            &headers.get("title").unwrap_or_default(),
            &payload.to_text(),
            &headers.get("tags").unwrap_or_default(),
            &self.channel,
            &self.key,
            policy.map_or("", |policy| &policy.name),
        ];
        let content = search_form(&fields.join(" "));
        words.iter().all(|word| content.contains(word))
    }
}

impl FromRow for Candidate {
    fn from_row(row: &mut Row) -> std::result::Result<Candidate, Error> {
        let state = match (row.take("is_resolved")?, row.take("is_acked")?) {
            (true, _) => AlertState::Resolved,
            (false, true) => AlertState::Acked,
            (false, false) => AlertState::Open,
        };
        Ok(Candidate {
            id: row.take("id")?,
            channel: row.take("channel")?,
            key: row.take("key")?,
            state,
            priority: row.take("priority")?,
            skipped: row.take("skipped")?,
            payload: row.take("payload")?,
            is_json: row.take("is_json")?,
            headers: row.take("headers")?,
        })
    }
}

/// An alert's place in the list, which orders by these fields. As text, it is the cursor of keyset
/// pagination, and so stays valid when its alert changes or is deleted.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
struct Rank {
    is_resolved: bool,
    is_foreign: bool,
    is_acked: bool,
    priority: Reverse<u8>,
    id: Reverse<AlertId>,
}

impl Rank {
    fn new(alert: &Candidate, is_foreign: bool) -> Rank {
        // Resolved alerts are a history, in which only the time matters.
        let is_resolved = alert.state == AlertState::Resolved;
        Rank {
            is_resolved,
            is_foreign,
            is_acked: alert.state == AlertState::Acked,
            priority: Reverse(if is_resolved { 0 } else { alert.priority }),
            id: Reverse(alert.id),
        }
    }

    fn parse(cursor: &str) -> Option<Rank> {
        let (digits, id) = cursor.split_once('-')?;
        let &[resolved, foreign, acked, priority] = digits.as_bytes() else {
            return None;
        };
        Some(Rank {
            is_resolved: resolved == b'1',
            is_foreign: foreign == b'1',
            is_acked: acked == b'1',
            priority: Reverse(char::from(priority).to_digit(10)? as u8),
            id: Reverse(id.parse().ok()?),
        })
    }
}

impl fmt::Display for Rank {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let [resolved, foreign, acked] =
            [self.is_resolved, self.is_foreign, self.is_acked].map(u8::from);
        let (priority, id) = (self.priority.0, self.id.0);
        write!(f, "{resolved}{foreign}{acked}{priority}-{id}")
    }
}

/// Returns the ids of the `alerts` that are other people's.
fn select_foreign(
    sql: &mut dyn Sql,
    ownership: &Ownership<'_>,
    alerts: &[Candidate],
) -> SqlResult<HashSet<AlertId>> {
    let is_other = |alert: &&Candidate| !ownership.follows_own(&alert.channel, alert.priority);
    let others = Vec::from_iter(alerts.iter().filter(is_other));
    let paged = select_paged(sql, ownership, others.iter().copied())?;
    let ids = others.iter().map(|alert| alert.id);
    Ok(ids.filter(|id| !paged.contains(id)).collect())
}

/// Returns the ids of the `alerts` that have paged the caller.
fn select_paged<'a>(
    sql: &mut dyn Sql,
    ownership: &Ownership<'_>,
    alerts: impl IntoIterator<Item = &'a Candidate>,
) -> SqlResult<HashSet<AlertId>> {
    let alerts = Vec::from_iter(alerts.into_iter().map(|alert| (alert.id, &*alert.skipped)));
    Ok(HashSet::from_iter(ownership.paged_among(sql, &alerts)?))
}

/// Loads and describes the alerts of a page, in its order.
fn describe_all(
    sql: &mut dyn Sql,
    table: &DeliveryTable,
    page: &[Rank],
) -> SqlResult<Vec<AlertInfo>> {
    let ids = Vec::from_iter(page.iter().map(|rank| rank.id.0));
    let retries = db::next_retries(sql, &ids)?;
    let loaded = db::load(sql, &ids)?.into_iter();
    let alerts: HashMap<_, _> = loaded.map(|alert| (alert.id, alert)).collect();
    let described = page.iter().filter_map(|rank| {
        Some(AlertInfo {
            mine: !rank.is_foreign,
            ..describe(alerts.get(&rank.id.0)?, table, &retries, TEXT_BYTES)
        })
    });
    Ok(described.collect())
}

/// Returns `text` in lowercase and without accents.
fn search_form(text: &str) -> String {
    if text.is_ascii() {
        return text.to_ascii_lowercase();
    }
    // Unicode's block "Combining Diacritical Marks".
    let is_accent = |c: &char| ('\u{300}'..='\u{36f}').contains(c);
    let letters = text.nfkd().filter(|c| !is_accent(c));
    letters.flat_map(char::to_lowercase).collect()
}
