//! Silences: periods during which destinations do not send the messages of a channel or pattern.
//!
//! Servers cache the silences together with the destinations, under [`destinations::version`].
//! [`crate::paging::health::liveness::Liveness::stamp`] deletes those that have ended. Their periods
//! remain, because they do not count toward the uptime of monitors.

use crate::paging::delivery::db::destinations;
use crate::paging::time::{Hours, Zone};
use hubbub_shared::Timestamp;
use hubbub_shared::principal::Principal;
use hubbub_shared::protocol::limits::MAX_UPTIME_SPAN;
use hubbub_shared::tenant::Tenant;
use hubbub_store::{Error, FromRow, HubLock, Row, Sql, SqlExt, ToParam};
use std::ops::Range;

/// The number of periods of ended silences that are retained.
const MAX_PAST_PERIODS: usize = 10_000;

/// Expands to the columns of a [`Silence`].
macro_rules! columns {
    () => {
        "pattern, tenant, author, reason, since_ms, until_ms, principal, is_planned, recurrence"
    };
}

/// A stored silence.
#[derive(Debug, Clone, PartialEq)]
pub struct Silence {
    /// The channel or pattern. Together with `is_planned` and `since`, it identifies the silence.
    pub pattern: String,
    /// The tenant whose quota the silence counts toward.
    pub tenant: Tenant,
    /// The name that lists show as the author.
    pub author: String,
    /// The principal that set the silence.
    pub principal: Principal,
    pub reason: String,
    pub since: Timestamp,
    pub until: Timestamp,
    /// Whether its author has chosen the start. It remains so after the silence has begun.
    pub is_planned: bool,
    /// The weekly hours to which the silence is limited. It is then planned, and `until` may be
    /// [`Timestamp::MAX`].
    pub recurrence: Option<(Hours, Zone)>,
}

impl Silence {
    /// Returns the period in which the silence is in effect at `now`, or else the next one.
    pub fn period(&self, now: Timestamp) -> Range<Timestamp> {
        let Some((hours, zone)) = &self.recurrence else {
            return self.since..self.until;
        };
        let period = match hours.period_at(zone, now) {
            (true, period) => period,
            (false, pause) => hours.period_at(zone, pause.end).1,
        };
        period.start.max(self.since).min(self.until)..period.end.min(self.until)
    }

    /// Returns the parts of `window` in which the silence is in effect.
    fn periods_in(&self, window: &Range<Timestamp>) -> Vec<Range<Timestamp>> {
        let mut periods = Vec::new();
        let mut from = window.start.max(self.since);
        while from < window.end.min(self.until) {
            let period = self.period(from);
            periods.push(period.start.max(from)..period.end.min(window.end));
            from = period.end.max(from.add_ms(1));
        }
        periods.retain(|period| !period.is_empty());
        periods
    }

    /// Returns `false` until the [period](Silence::period) of a planned silence begins. An unplanned
    /// silence has always begun, even if the clock was set back.
    pub fn has_begun(&self, now: Timestamp) -> bool {
        !self.is_planned || self.period(now).start <= now
    }

    /// Returns the weekly hours, if the silence recurs.
    pub fn hours(&self) -> Option<Hours> {
        self.recurrence.as_ref().map(|(hours, _)| *hours)
    }
}

/// Returns the silences that are in effect or planned, sorted by their end.
pub(crate) fn current(sql: &mut dyn Sql) -> Result<Vec<Silence>, Error> {
    let select = concat!(
        "SELECT ",
        columns!(),
        " FROM silence WHERE until_ms > now_ms() ORDER BY until_ms, pattern, since_ms"
    );
    sql.query(select, &[])
}

/// Returns the periods of all silences that overlap `window`, ended or not, each with its pattern.
pub(crate) fn periods(
    sql: &mut dyn Sql,
    window: &Range<Timestamp>,
) -> Result<Vec<(String, Range<Timestamp>)>, Error> {
    let select = "SELECT pattern, start_ms, end_ms FROM past_silence WHERE end_ms > $1";
    let past = sql.query(select, &[&window.start])?.into_iter();
    let mut periods = Vec::from_iter(past.map(|(pattern, start, end)| (pattern, start..end)));
    for silence in sql.query::<Silence>(concat!("SELECT ", columns!(), " FROM silence"), &[])? {
        for period in silence.periods_in(window) {
            periods.push((silence.pattern.clone(), period));
        }
    }
    Ok(periods)
}

/// Stores a silence, replacing any with the same identity.
pub(crate) fn put(sql: &mut dyn HubLock, silence: &Silence) -> Result<(), Error> {
    delete(sql, silence)?;
    // If the clock were set back, a silence that has ended could get the same start as this one.
    delete_ended(sql)?;
    let insert = "INSERT INTO silence
            (pattern, tenant, author, reason, since_ms, until_ms, principal, is_planned, recurrence)
        VALUES ($1, $2, $3, $4, $5, $6, $7, $8, $9)";
    let recurrence = silence.recurrence.as_ref().map(serde_json::to_string);
    sql.execute(
        insert,
        &[
            &silence.pattern,
            &silence.tenant.to_string(),
            &silence.author,
            &silence.reason,
            &silence.since,
            &silence.until,
            &silence.principal.to_json(),
            &silence.is_planned,
            &recurrence.and_then(Result::ok),
        ],
    )?;
    destinations::bump_version_for(sql, &[], &[&silence.pattern])
}

/// Deletes a silence, if it exists.
pub(crate) fn delete(sql: &mut dyn HubLock, silence: &Silence) -> Result<(), Error> {
    let delete = concat!(
        "DELETE FROM silence WHERE pattern = $1 AND is_planned = $2 AND since_ms = $3 RETURNING ",
        columns!()
    );
    let key: [&dyn ToParam; 3] = [&silence.pattern, &silence.is_planned, &silence.since];
    let deleted = sql.query(delete, &key)?;
    archive(sql, &deleted)
}

/// Deletes the silences that have ended.
pub(crate) fn delete_ended(sql: &mut dyn HubLock) -> Result<(), Error> {
    let delete = concat!(
        "DELETE FROM silence WHERE until_ms <= now_ms() RETURNING ",
        columns!()
    );
    let deleted = sql.query(delete, &[])?;
    archive(sql, &deleted)
}

/// Stores the periods in which the `deleted` silences were in effect, and tells the caches.
fn archive(sql: &mut dyn HubLock, deleted: &[Silence]) -> Result<(), Error> {
    if deleted.is_empty() {
        return Ok(());
    }
    let now = hubbub_store::now(sql)?;
    let window = now - MAX_UPTIME_SPAN..now;
    let insert = "INSERT INTO past_silence (pattern, start_ms, end_ms) VALUES ($1, $2, $3)
        ON CONFLICT DO NOTHING";
    for silence in deleted {
        for period in silence.periods_in(&window) {
            sql.execute(insert, &[&silence.pattern, &period.start, &period.end])?;
        }
    }
    let trim = "DELETE FROM past_silence WHERE end_ms <= coalesce(
        (SELECT end_ms FROM past_silence WHERE end_ms > $1 ORDER BY end_ms DESC LIMIT 1 OFFSET $2), $1)";
    sql.execute(trim, &[&window.start, &MAX_PAST_PERIODS])?;
    let channels = Vec::from_iter(deleted.iter().map(|silence| silence.pattern.as_str()));
    destinations::bump_version_for(sql, &[], &channels)
}

/// Deletes the periods of a channel's ended silences.
pub(crate) fn forget(sql: &mut dyn HubLock, channel: &str) -> Result<(), Error> {
    sql.execute("DELETE FROM past_silence WHERE pattern = $1", &[&channel])
        .map(drop)
}

impl FromRow for Silence {
    fn from_row(row: &mut Row) -> Result<Silence, Error> {
        let json: Option<String> = row.take("recurrence")?;
        let (until, recurrence) = match json.map(|json| serde_json::from_str(&json)).transpose() {
            Ok(recurrence) => (row.take("until_ms")?, recurrence),
            // Without its hours, the silence would hold all pages.
            Err(_) => (Timestamp::EPOCH, None),
        };
        Ok(Silence {
            pattern: row.take("pattern")?,
            tenant: row.take("tenant")?,
            author: row.take("author")?,
            principal: row.take("principal")?,
            reason: row.take("reason")?,
            since: row.take("since_ms")?,
            until,
            recurrence,
            is_planned: row.take("is_planned")?,
        })
    }
}
