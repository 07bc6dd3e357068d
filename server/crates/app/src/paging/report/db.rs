//! The fact table of reports, whose rows outlast their alerts.
//!
//! It has a row for each policy that an alert has followed, and one for each person whom a round of
//! that alert has reached. Each sender has a quota of rows.

use crate::paging::alerts::db::{Alert, AlertId};
use crate::paging::time::DAY_MS;
use hubbub_shared::Timestamp;
use hubbub_shared::protocol::limits::{MAX_REPORT_ROWS_PER_SENDER, REPORT_MONTHS};
use hubbub_store::{Error, FromRow, HubLock, Row, Sql, SqlExt};

/// The number of rows that [`read`] returns at most.
pub(super) const PAGE_ROWS: usize = 2_000;
/// How long a row is retained, which includes the current month.
const RETENTION_MS: i64 = (REPORT_MONTHS as i64 + 1) * 31 * DAY_MS;
/// A sender's rows are counted and trimmed after one insertion in this many, chosen at random so
/// that no sender can avoid it.
const TRIM_ODDS: usize = 250;
/// The number of expired rows that are deleted at a time, and of channels that are trimmed.
const TRIM_BATCH: usize = 8 * TRIM_ODDS;

/// An alert under one policy, or a page.
pub(super) struct Fact {
    pub id: i64,
    /// When the alert began to follow the policy, or when the page was accepted.
    pub at: Timestamp,
    pub channel: String,
    pub key: String,
    pub policy: String,
    pub subject: FactSubject,
}

pub(super) enum FactSubject {
    Alert {
        headline: String,
        /// The time of the first acknowledgment.
        acked_at: Option<Timestamp>,
        resolved_at: Option<Timestamp>,
    },
    /// A page to the account with this case-folded name.
    Page(String),
}

/// Records that an alert follows `policy`, unless it has done so before.
pub(crate) fn add_alert(
    sql: &mut dyn HubLock,
    alert: &Alert,
    policy: &str,
    headline: &str,
) -> Result<(), Error> {
    let insert =
        "INSERT INTO alert_fact (kind, at_ms, sender, channel, alert, key, policy, headline)
        VALUES ('alert', now_ms(), $1, $2, $3, $4, $5, $6) ON CONFLICT DO NOTHING RETURNING sender";
    let sender = alert.reporters.first().map_or("", String::as_str);
    let senders = sql.query(
        insert,
        &[
            &sender,
            &alert.channel,
            &alert.id,
            &alert.key,
            &policy,
            &headline,
        ],
    )?;
    trim_occasionally(sql, senders)
}

/// Records the notifications with these ids, which have been accepted, if they are the first pages
/// to their person in their round.
pub(crate) fn add_pages(sql: &mut dyn HubLock, deliveries: &[i64]) -> Result<(), Error> {
    let insert = "INSERT INTO alert_fact (kind, at_ms, sender, channel, alert, key, policy, person, round)
        SELECT 'page', now_ms(), sender, channel, page.alert, key, page.policy, page.person, page.round
        FROM alert_delivery AS page JOIN alert_fact AS fact
            ON fact.alert = page.alert AND fact.policy = page.policy AND fact.kind = 'alert'
        WHERE page.id = ANY($1) AND page.person IS NOT NULL AND step >= 0
        ON CONFLICT DO NOTHING RETURNING sender";
    let senders = sql.query(insert, &[&deliveries])?;
    trim_occasionally(sql, senders)
}

/// Records the time of an alert's acknowledgment, unless it has had one, and that of its resolution.
pub(crate) fn set_response(sql: &mut dyn HubLock, alert: &Alert) -> Result<(), Error> {
    let update = "UPDATE alert_fact SET acked_ms = coalesce(acked_ms, $2), resolved_ms = $3
        WHERE alert = $1 AND kind = 'alert'";
    // An alert that is resolved may have been acknowledged only through an earlier one's snooze.
    let acked_at = alert.acked_at.filter(|_| alert.is_unresolved());
    sql.send(update, &[&alert.id, &acked_at, &alert.resolved_at])
}

/// Removes the headline of an alert in `channel`, because its message was deleted.
pub(crate) fn erase_headline(
    sql: &mut dyn HubLock,
    channel: &str,
    alert: AlertId,
) -> Result<(), Error> {
    let update = "UPDATE alert_fact SET headline = ''
        WHERE alert = $1 AND kind = 'alert' AND channel = $2";
    sql.send(update, &[&alert, &channel])
}

pub(crate) fn delete_by_channel(sql: &mut dyn HubLock, channel: &str) -> Result<(), Error> {
    sql.send("DELETE FROM alert_fact WHERE channel = $1", &[&channel])
}

/// Returns the facts that follow the one with this time and id, and are before `end`.
pub(super) fn read(
    sql: &mut dyn Sql,
    (at, id): (Timestamp, i64),
    end: Timestamp,
) -> Result<Vec<Fact>, Error> {
    let select = "SELECT id, at_ms, channel, key, policy, headline, acked_ms, resolved_ms, person
        FROM alert_fact WHERE (at_ms, id) > ($1, $2) AND at_ms < $3 AND kind <> 'gap'
        ORDER BY at_ms, id LIMIT $4";
    sql.query(select, &[&at, &id, &end, &PAGE_ROWS])
}

/// Returns the channels that lack facts from `start` on, each with the time until which they do.
pub(super) fn gaps(sql: &mut dyn Sql, start: Timestamp) -> Result<Vec<(String, Timestamp)>, Error> {
    // `|| ''` keeps SQLite from reading all facts through the index of channels.
    let select =
        "SELECT channel || '', max(at_ms) FROM alert_fact WHERE kind = 'gap' AND at_ms >= $1
        GROUP BY 1";
    sql.query(select, &[&start])
}

/// Keeps the table bounded, after a row was added for each of `senders`.
fn trim_occasionally(sql: &mut dyn HubLock, senders: Vec<String>) -> Result<(), Error> {
    for sender in senders {
        if fastrand::usize(..TRIM_ODDS) == 0 {
            trim(sql, &sender)?;
        }
    }
    Ok(())
}

/// Deletes expired rows, and those that exceed the quota of `sender`, from its largest channels. Each
/// of those gets a gap in their place.
fn trim(sql: &mut dyn HubLock, sender: &str) -> Result<(), Error> {
    let expire = "DELETE FROM alert_fact
        WHERE id IN (SELECT id FROM alert_fact WHERE at_ms < now_ms() - $1 ORDER BY at_ms LIMIT $2)";
    sql.execute(expire, &[&RETENTION_MS, &TRIM_BATCH])?;

    let select = "SELECT channel, count(*) FROM alert_fact WHERE sender = $1
        GROUP BY channel ORDER BY 2 DESC, 1";
    let channels: Vec<(String, usize)> = sql.query(select, &[&sender])?;
    let total: usize = channels.iter().map(|(_, count)| count).sum();
    let mut excess = total.saturating_sub(MAX_REPORT_ROWS_PER_SENDER);
    for (channel, count) in channels.into_iter().take(TRIM_BATCH) {
        if excess == 0 {
            break;
        }
        let evict = "DELETE FROM alert_fact WHERE id IN (SELECT id FROM alert_fact
            WHERE channel = $1 AND sender = $2 ORDER BY at_ms LIMIT $3) RETURNING at_ms";
        let times: Vec<Timestamp> = sql.query(evict, &[&channel, &sender, &(excess + 1)])?;
        excess = excess.saturating_sub(times.len());
        // A gap in place of a single row would free nothing.
        if count > 1 {
            let gap =
                "INSERT INTO alert_fact (kind, at_ms, sender, channel) VALUES ('gap', $1, $2, $3)";
            sql.execute(gap, &[&times.iter().max().copied(), &sender, &channel])?;
        }
    }
    Ok(())
}

impl FromRow for Fact {
    fn from_row(row: &mut Row) -> Result<Fact, Error> {
        let person: String = row.take("person")?;
        let subject = if person.is_empty() {
            FactSubject::Alert {
                headline: row.take("headline")?,
                acked_at: row.take("acked_ms")?,
                resolved_at: row.take("resolved_ms")?,
            }
        } else {
            FactSubject::Page(person)
        };
        Ok(Fact {
            id: row.take("id")?,
            at: row.take("at_ms")?,
            channel: row.take("channel")?,
            key: row.take("key")?,
            policy: row.take("policy")?,
            subject,
        })
    }
}
