//! The table `search_index`: FTS5 on SQLite, and a `tsvector` with a GIN index on PostgreSQL.
//!
//! FTS5 returns its matches in HLC order and stops at the limit. GIN collects all matches first,
//! which takes too long for a common word. On PostgreSQL, an entry therefore also has terms for the
//! periods that contain it, and a search moves backward through windows of time. A window grows
//! while it has few matches. Sampling ends it where the matches become dense.

use super::terms::{Term, join};
use crate::sql::SqlDialect;
use crate::{Error, HlcRange, Sql, SqlExt};
use hubbub_shared::clock;
use hubbub_shared::message::id::Hlc;
use std::collections::BTreeMap;
use std::time::Duration;

/// The lengths of the periods, as bits of an HLC value: from 4 seconds to 2 years.
const PERIOD_SHIFTS: [u32; 7] = [25, 29, 33, 37, 41, 45, 49];
/// The maximum number of periods that cover a window, unless it exceeds 16 of the longest.
const MAX_PERIODS: u64 = 17;
/// The number of entries that are read in HLC order before the GIN index is used.
const PROBED_ENTRIES: usize = 2_000;
/// If this many of them match, reading on in HLC order is cheaper than the GIN index.
const DENSE_MATCHES: usize = PROBED_ENTRIES / 8;
/// A window with more matches than this is too wide.
const MAX_WINDOW_MATCHES: usize = 2_000;
/// The factor by which a window grows. It shrinks by twice as much.
const WINDOW_GROWTH: u64 = 4;
/// How often a window is sampled. Each round locates dense matches 64 times more precisely.
const SAMPLING_ROUNDS: usize = 2;
/// The time after which a scan stops searching windows. They are slow only for common words that
/// rarely occur together.
const WINDOWS_BUDGET: Duration = Duration::from_millis(50);
/// Keeps an entry below the size limit of a `tsvector`, which is 1 MB.
const MAX_TERMS: usize = 100_000;

/// Adds or replaces the entries for these HLC values.
pub(super) fn insert(sql: &mut dyn Sql, entries: BTreeMap<Hlc, Vec<Term>>) -> Result<(), Error> {
    let dialect = sql.dialect();
    let mut hlcs = Vec::new();
    let mut texts = Vec::new();
    for (hlc, mut terms) in entries {
        terms.sort_unstable();
        terms.dedup();
        terms.truncate(MAX_TERMS);
        if dialect == SqlDialect::Postgres {
            terms.extend(PERIOD_SHIFTS.map(|shift| Term::period(shift, hlc.get() >> shift)));
        }
        hlcs.push(hlc.get() as i64);
        texts.push(join(terms, " "));
    }

    match dialect {
        // Ascending rowids let FTS5 write the whole batch as one segment.
        SqlDialect::Sqlite => hlcs.iter().zip(&texts).try_for_each(|(hlc, text)| {
            let insert = "INSERT OR REPLACE INTO search_index (rowid, terms) VALUES ($1, $2)";
            sql.execute(insert, &[hlc, text]).map(drop)
        }),
        SqlDialect::Postgres => {
            let insert = "INSERT INTO search_index (hlc, terms)
                SELECT hlc, terms::tsvector
                FROM unnest($1::bigint[], $2::text[]) AS new (hlc, terms)
                ON CONFLICT (hlc) DO UPDATE SET terms = excluded.terms";
            sql.execute(insert, &[&hlcs, &texts]).map(drop)
        }
    }
}

/// Removes the entries for these HLC values.
pub(super) fn remove(sql: &mut dyn Sql, hlcs: &[i64]) -> Result<(), Error> {
    let delete = match sql.dialect() {
        SqlDialect::Sqlite => "DELETE FROM search_index WHERE rowid = ANY($1)",
        SqlDialect::Postgres => "DELETE FROM search_index WHERE hlc = ANY($1)",
    };
    sql.execute(delete, &[&hlcs]).map(drop)
}

/// The result of one step of a backward scan.
pub(super) struct Candidates {
    /// The HLC values that may belong to matching messages, newest first.
    pub hlcs: Vec<i64>,
    /// The HLC value before which the scan continues, or `None` if it is complete.
    pub resume_before: Option<Hlc>,
    /// Whether the scan must be left for the next page.
    pub is_over_budget: bool,
}

impl Candidates {
    /// Wraps the result of a query for the `limit` newest HLC values.
    pub(super) fn new(hlcs: Vec<i64>, limit: usize) -> Candidates {
        Candidates {
            resume_before: hlcs.get(limit - 1).map(|hlc| Hlc::new(*hlc as u64)),
            hlcs,
            is_over_budget: false,
        }
    }
}

/// A backward scan of the index.
pub(super) struct Scan {
    /// An entry must have a term of each of these groups. There is at least one.
    pub required: Vec<Vec<Term>>,
    /// The width of the next window in HLC units, or `None` to read entries in HLC order instead.
    window: Option<u64>,
    /// The total time spent searching windows.
    elapsed: Duration,
}

impl Scan {
    pub(super) fn new(required: Vec<Vec<Term>>) -> Scan {
        Scan {
            required,
            window: None,
            elapsed: Duration::ZERO,
        }
    }

    /// Returns up to `limit` of the newest candidates in `range`.
    pub(super) fn next(
        &mut self,
        sql: &mut dyn Sql,
        range: HlcRange,
        limit: usize,
    ) -> Result<Candidates, Error> {
        if sql.dialect() == SqlDialect::Sqlite {
            let select = "SELECT rowid FROM search_index
                WHERE search_index MATCH $1 AND rowid > $2 AND rowid < $3
                ORDER BY rowid DESC LIMIT $4";
            let query = self.expression(" AND ", " OR ");
            let rows = sql.query(select, &[&query, &range.after, &range.before, &limit])?;
            return Ok(Candidates::new(rows, limit));
        }

        let query = self.expression(" & ", " | ");
        let mut candidates = match self.window {
            None => self.probe(sql, &query, range)?,
            Some(width) => self.search_window(sql, &query, range, width)?,
        };
        if candidates.hlcs.len() > limit {
            candidates.hlcs.truncate(limit);
            candidates.resume_before = candidates.hlcs.last().map(|hlc| Hlc::new(*hlc as u64));
            // The matches are dense, so a narrower window finds the next ones.
            self.window = self.window.map(|width| width / WINDOW_GROWTH.pow(2));
        }
        Ok(candidates)
    }

    fn expression(&self, and: &str, or: &str) -> String {
        let groups = self.required.iter();
        let groups = groups.map(|terms| format!("({})", join(terms.iter().copied(), or)));
        groups.collect::<Vec<_>>().join(and)
    }

    /// Filters the newest entries in `range`. If few match, the time that they span sizes the first
    /// window.
    fn probe(
        &mut self,
        sql: &mut dyn Sql,
        query: &str,
        range: HlcRange,
    ) -> Result<Candidates, Error> {
        let select = "SELECT hlc, terms @@ (SELECT $1::text::tsquery) FROM search_index
            WHERE hlc > $2 AND hlc < $3
            ORDER BY hlc DESC LIMIT $4";
        let rows: Vec<(i64, bool)> = sql.query(
            select,
            &[&query, &range.after, &range.before, &PROBED_ENTRIES],
        )?;
        let probed = rows.iter().map(|(hlc, _)| *hlc).collect();
        let mut candidates = Candidates::new(probed, PROBED_ENTRIES);
        let matches = rows.iter().filter(|(_, is_match)| *is_match);
        candidates.hlcs = matches.map(|(hlc, _)| *hlc).collect();
        if let (Some((newest, _)), Some(oldest)) = (rows.first(), candidates.resume_before)
            && candidates.hlcs.len() < DENSE_MATCHES
        {
            self.window = Some((Hlc::new(*newest as u64) - oldest) * WINDOW_GROWTH.pow(2));
        }
        Ok(candidates)
    }

    /// Looks up the last `width` HLC values of `range` in the GIN index. Makes no progress if there
    /// are too many matches.
    fn search_window(
        &mut self,
        sql: &mut dyn Sql,
        query: &str,
        range: HlcRange,
        width: u64,
    ) -> Result<Candidates, Error> {
        let min_width = 1 << PERIOD_SHIFTS[0];
        let width = width.max(min_width);
        let after = range.before.saturating_sub(width).max(range.after);
        let after = narrow(sql, query, HlcRange { after, ..range })?;
        let (after, periods) = cover(HlcRange { after, ..range });

        let select = "SELECT hlc
            FROM search_window($1::text::tsquery, $2::text::tsquery, $3, $4, $5) AS hlc
            ORDER BY hlc DESC";
        let periods = join(periods, " | ");
        let limit = MAX_WINDOW_MATCHES + 1;
        let started = clock::now();
        let rows = sql.query(select, &[&periods, &query, &after, &range.before, &limit])?;
        let elapsed = clock::since(started);
        self.elapsed += elapsed;
        let is_over_budget = self.elapsed > WINDOWS_BUDGET;
        if rows.len() == limit {
            let width = range.before - after;
            self.window = (width > min_width).then_some(width / (2 * WINDOW_GROWTH));
            return Ok(Candidates {
                hlcs: Vec::new(),
                resume_before: Some(range.before),
                is_over_budget,
            });
        }

        if elapsed * (WINDOW_GROWTH as u32) < WINDOWS_BUDGET {
            self.window = Some(width.saturating_mul(WINDOW_GROWTH));
        }
        let select_older = "SELECT hlc + 1 FROM search_index
            WHERE hlc > $1 AND hlc <= $2
            ORDER BY hlc DESC LIMIT 1";
        Ok(Candidates {
            resume_before: sql.query_opt(select_older, &[&range.after, &after])?,
            is_over_budget,
            hlcs: rows,
        })
    }
}

/// Samples the entries at 64 points of `window`. Returns its start, moved up to the third newest
/// match. One match can be chance, and a window that ended there would hold hardly any other.
fn narrow(sql: &mut dyn Sql, query: &str, mut window: HlcRange) -> Result<Hlc, Error> {
    let select = "SELECT DISTINCT hlc - 1
        FROM generate_series(0, 63) AS point, LATERAL (
            SELECT hlc, terms FROM search_index
            WHERE hlc > $2::bigint + ($3::bigint - $2) / 64 * point AND hlc < $3
            ORDER BY hlc LIMIT 4) AS sample
        WHERE terms @@ (SELECT $1::text::tsquery)
        ORDER BY 1 DESC OFFSET 2 LIMIT 1";
    for _ in 0..SAMPLING_ROUNDS {
        let dense = sql.query_opt(select, &[&query, &window.after, &window.before])?;
        let Some(after) = dense else { break };
        window.after = after;
    }
    Ok(window.after)
}

/// Returns the terms of the periods that cover `window`, and its start. That is moved up to the
/// start of a period, so that the index does not collect the matches just before the window.
fn cover(window: HlcRange) -> (Hlc, impl Iterator<Item = Term>) {
    let mut after = window.after.get();
    let before = window.before.get();
    let [shortest, .., longest] = PERIOD_SHIFTS;
    let shift = PERIOD_SHIFTS
        .into_iter()
        .find(|shift| (before >> shift) - (after >> shift) < MAX_PERIODS)
        .unwrap_or(longest);
    if shift > shortest {
        after |= (1 << shift) - 1;
    }
    let numbers = (after + 1) >> shift..=before >> shift;
    (
        Hlc::new(after),
        numbers.map(move |number| Term::period(shift, number)),
    )
}
