//! The changes of an alert and the notes about it. Events are added, and never changed.
//!
//! An alert's *timeline* is these events, with its deliveries and skipped recipients. Events are
//! deleted with their alert, so reports read a separate table of facts.

use super::db::{Alert, AlertId};
use hubbub_shared::Timestamp;
use hubbub_shared::protocol::delivery::{AlertEvent, AlertEventKind};
use hubbub_shared::protocol::limits::MAX_ALERT_EVENTS;
use hubbub_store::{Error, HubLock, Sql, SqlExt};

/// Records a change that `author` has made to `alert` at a time.
pub(crate) fn add_change(
    sql: &mut dyn HubLock,
    alert: &Alert,
    kind: AlertEventKind,
    author: &str,
    at: Timestamp,
) -> Result<(), Error> {
    let insert = "INSERT INTO alert_event (alert, kind, author, at_ms, until_ms)
        VALUES ($1, $2, $3, $4, $5)";
    let until = match kind {
        AlertEventKind::Acked | AlertEventKind::StillSnoozed => alert.acked_until,
        _ => None,
    };
    sql.send(
        insert,
        &[&alert.id, &kind.to_string(), &author, &at, &until],
    )?;
    if kind == AlertEventKind::Opened {
        return Ok(());
    }
    trim(sql, alert.id, false)
}

/// Records a note, unless the alert has been deleted.
pub(crate) fn add_note(
    sql: &mut dyn HubLock,
    alert: AlertId,
    author: &str,
    note: &str,
) -> Result<(), Error> {
    let insert = "INSERT INTO alert_event (alert, kind, author, at_ms, note)
        SELECT id, 'note', $2, now_ms(), $3 FROM alert WHERE id = $1";
    sql.send(insert, &[&alert, &author, &note])?;
    trim(sql, alert, true)
}

/// Returns the events of each of the `alerts`, oldest first.
pub(crate) fn events(sql: &mut dyn Sql, alerts: &[AlertId]) -> Result<Vec<Vec<AlertEvent>>, Error> {
    let select = "SELECT kind, author, at_ms, until_ms, note FROM alert_event
        WHERE alert = $1 ORDER BY id";
    let to_event = |((kind, by), at, until, note)| AlertEvent {
        kind,
        by,
        at,
        until,
        note,
    };
    let timelines = sql.query_each(select, alerts, &[])?.into_iter();
    let timelines = timelines.map(|rows| rows.into_iter().map(to_event).collect());
    Ok(timelines.collect())
}

/// Returns the author and the text of the last note about an alert.
pub(crate) fn last_note(
    sql: &mut dyn Sql,
    alert: AlertId,
) -> Result<Option<(String, String)>, Error> {
    let select = "SELECT author, note FROM alert_event WHERE alert = $1 AND note IS NOT NULL
        ORDER BY id DESC LIMIT 1";
    sql.query_opt(select, &[&alert])
}

/// Deletes the middle one of an alert's notes, or else of its changes, if there is one too many.
/// They are counted separately, so that notes cannot displace a change.
fn trim(sql: &mut dyn HubLock, alert: AlertId, is_note: bool) -> Result<(), Error> {
    let delete =
        "WITH event AS (SELECT id FROM alert_event WHERE alert = $1 AND (kind = 'note') = $2)
        DELETE FROM alert_event WHERE id = (SELECT id FROM event ORDER BY id LIMIT 1 OFFSET $3)
            AND (SELECT count(*) FROM event) > 2 * $3";
    sql.send(delete, &[&alert, &is_note, &(MAX_ALERT_EVENTS / 2)])
}
