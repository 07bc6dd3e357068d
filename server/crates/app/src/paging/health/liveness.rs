//! Detects outages of the hub, and corrections of the database clock.
//!
//! While anything has a deadline, every server regularly *stamps* the time. A gap between two
//! stamps is an outage, whether the servers were stopped or frozen, the database was down or the
//! clock jumped forward. A stamp in the future shows that the clock was set back.
//!
//! Stamps are written to one row. To spare its disk, a server without peers keeps most of them in
//! memory. If it crashes, the outage therefore seems to begin slightly earlier than it did.

use crate::paging::delivery::db::destinations;
use crate::paging::delivery::receipts;
use crate::paging::{alerts, monitors, silences};
use hubbub_shared::{Timestamp, clock};
use hubbub_store::{Error, HubLock, Sql, SqlExt, Transaction};
use parking_lot::Mutex;
use std::ops::Range;
use std::time::{Duration, Instant};

/// How often a server must call [`Liveness::renew`].
pub(crate) const STAMP_INTERVAL: Duration = Duration::from_secs(2);
/// The longest time for which stamps are kept in memory. It is also at most a tenth of any
/// monitor's period and grace period.
const MAX_UNWRITTEN_MS: i64 = 120_000;
/// The largest distance between two stamps that is neither an outage nor a step of the clock.
const MAX_GAP_MS: i64 = 3_000;
/// A gap below this may be a slow commit, which only delays pings. It is an outage only if a grace
/// period is too short for such a delay.
const MAX_STALL_MS: i64 = 15_000;
/// The number of outages that are retained. In uptimes, an older one has the state before it.
const MAX_OUTAGES: usize = 2_000;
/// The number of outages that can extend the deadlines of monitors.
const MAX_RECENT_OUTAGES: usize = 100;

/// A server's liveness stamps.
#[derive(Default)]
pub(crate) struct Liveness {
    /// From the stored stamp to the latest one in memory. It is obsolete once another is stored.
    unwritten: Mutex<Option<Range<Timestamp>>>,
    /// This server's latest stamp, on the database's clock and on the monotonic one.
    latest_tick: Mutex<Option<(Timestamp, Instant)>>,
}

impl Liveness {
    /// Stamps the time, in memory if possible. Even then, it must run in a write transaction, so
    /// that a database that blocks writes causes a gap.
    pub(crate) fn renew(&self, sql: &mut dyn Transaction) -> Result<(), Error> {
        let select = "SELECT alive_ms, now_ms(), (SELECT count(*) FROM peer) > 1
            OR EXISTS (SELECT 1 FROM silence WHERE until_ms <= now_ms())
            OR EXISTS (
                SELECT 1 FROM monitor
                WHERE grace_s > 0 AND grace_s * 100 < now_ms() - alive_ms
                    OR every_s * 100 < now_ms() - alive_ms)
            FROM hub";
        let (stored, now, is_due): (Timestamp, Timestamp, bool) = sql.query_one(select, &[])?;
        if is_due
            || now.ms_since(stored) >= MAX_UNWRITTEN_MS
            || !(0..MAX_GAP_MS).contains(&now.ms_since(self.latest(stored)))
        {
            return self.stamp(sql.lock_hub()?, false).map(drop);
        }
        *self.unwritten.lock() = Some(stored..now);
        *self.latest_tick.lock() = Some((now, clock::now()));
        Ok(())
    }

    /// Returns the database time. If the clock has just been set, this first corrects the stored
    /// times, so that they can be compared with it.
    pub(crate) fn now(&self, sql: &mut dyn HubLock) -> Result<Timestamp, Error> {
        let now = hubbub_store::now(sql)?;
        if self.drift_ms(Timestamp::EPOCH, now).abs() > MAX_GAP_MS {
            return self.stamp(sql, false);
        }
        Ok(now)
    }

    /// Returns how much more time has passed on the database's clock than on the monotonic one since
    /// this server's latest stamp. The former counts only from `earliest`.
    fn drift_ms(&self, earliest: Timestamp, now: Timestamp) -> i64 {
        let Some((stamped_at, instant)) = *self.latest_tick.lock() else {
            return 0;
        };
        now.ms_since(stamped_at.max(earliest)) - clock::since(instant).as_millis() as i64
    }

    /// Stores a stamp. Returns the database time.
    ///
    /// If the caller knows that the hub `was_down`, even a short gap is recorded as an outage.
    pub(crate) fn stamp(&self, sql: &mut dyn HubLock, was_down: bool) -> Result<Timestamp, Error> {
        let (stored, now) = sql.query_one("SELECT alive_ms, now_ms() FROM hub", &[])?;
        let alive_at = self.latest(stored);
        sql.execute("UPDATE hub SET alive_ms = $1", &[&now])?;

        // A clock that is set back must not revive a silence that has ended.
        silences::db::delete_ended(sql)?;
        // A peer's stamp after a step shows that the peer has accounted for it.
        let drift_ms = self.drift_ms(alive_at, now);
        *self.latest_tick.lock() = Some((now, clock::now()));
        if drift_ms > MAX_GAP_MS {
            log::warn!(seconds = drift_ms / 1000; "the database clock was set forward");
            advance(sql, now, drift_ms)?;
        }
        let step_ms = alive_at.ms_since(now);
        if step_ms > MAX_GAP_MS {
            log::warn!(seconds = step_ms / 1000; "the database clock was set back");
            rewind(sql, now, step_ms)?;
        } else if was_down || is_outage(sql, now.ms_since(alive_at))? {
            let insert =
                "INSERT INTO outage (start_ms, end_ms) VALUES ($1, $2) ON CONFLICT DO NOTHING";
            sql.execute(insert, &[&alive_at, &now])?;
            let trim = "DELETE FROM outage
                WHERE end_ms NOT IN (SELECT end_ms FROM outage ORDER BY end_ms DESC LIMIT $1)";
            sql.execute(trim, &[&MAX_OUTAGES])?;
        }
        Ok(now)
    }

    /// Like [`Liveness::stamp`], but does nothing if the stored stamp is close to `now`. Call this
    /// before storing a deadline that must survive a correction of the clock.
    pub(crate) fn ensure_stamp(&self, sql: &mut dyn HubLock, now: Timestamp) -> Result<(), Error> {
        if now.ms_since(last_stamp(sql)?) > MAX_GAP_MS {
            self.stamp(sql, false)?;
        }
        Ok(())
    }

    /// Returns the latest stamp, given the one that is `stored`.
    fn latest(&self, stored: Timestamp) -> Timestamp {
        match &*self.unwritten.lock() {
            Some(unwritten) if unwritten.start == stored => unwritten.end,
            _ => stored,
        }
    }
}

/// Stands in for the stamps that a peer has kept in memory while it was alone, if it has been running
/// since the stored one.
pub(crate) fn join(sql: &mut dyn Sql, peer_uptime: Duration) -> Result<(), Error> {
    let update = "UPDATE hub SET alive_ms = now_ms() WHERE now_ms() - alive_ms BETWEEN 0 AND $1";
    let max_age_ms = (MAX_UNWRITTEN_MS + MAX_GAP_MS).min(peer_uptime.as_millis() as i64);
    sql.execute(update, &[&max_age_ms]).map(drop)
}

/// Returns `true` if the hub has a monitor, a silence that has begun or an unresolved alert, or if
/// the clock was set back. Otherwise it needs no stamps.
pub(crate) fn is_needed(sql: &mut dyn Sql) -> Result<bool, Error> {
    let select = "SELECT EXISTS (SELECT 1 FROM monitor)
        OR EXISTS (SELECT 1 FROM silence
            WHERE NOT is_planned OR since_ms <= now_ms() AND recurrence IS NULL)
        OR EXISTS (SELECT 1 FROM alert WHERE resolved_ms IS NULL)
        OR EXISTS (SELECT 1 FROM hub WHERE alive_ms > now_ms() + $1)";
    sql.query_one(select, &[&MAX_GAP_MS])
}

/// Returns the time of the stored stamp. If it is in the future, the stored times have yet to
/// be corrected for a clock that was set back.
pub(crate) fn last_stamp(sql: &mut dyn Sql) -> Result<Timestamp, Error> {
    sql.query_one("SELECT alive_ms FROM hub", &[])
}

fn is_outage(sql: &mut dyn Sql, gap_ms: i64) -> Result<bool, Error> {
    if !(MAX_GAP_MS..MAX_STALL_MS).contains(&gap_ms) {
        return Ok(gap_ms >= MAX_STALL_MS);
    }
    let select = "SELECT EXISTS (SELECT 1 FROM monitor WHERE grace_s > 0 AND grace_s * 1000 < $1)";
    sql.query_one(select, &[&(2 * gap_ms)])
}

/// Returns the latest outages, oldest first.
pub(crate) fn outages(sql: &mut dyn Sql) -> Result<Vec<Range<Timestamp>>, Error> {
    let select = "SELECT start_ms, end_ms FROM outage ORDER BY end_ms DESC LIMIT $1";
    let rows = sql.query(select, &[&MAX_RECENT_OUTAGES])?.into_iter();
    Ok(rows.rev().map(|(start, end)| start..end).collect())
}

/// Returns all outages that have ended after `since`.
pub(crate) fn outages_since(
    sql: &mut dyn Sql,
    since: Timestamp,
) -> Result<Vec<Range<Timestamp>>, Error> {
    let select = "SELECT start_ms, end_ms FROM outage WHERE end_ms > $1";
    let rows = sql.query(select, &[&since])?.into_iter();
    Ok(rows.map(|(start, end)| start..end).collect())
}

/// Corrects the stored times after the clock was set forward by `step_ms`, so that no tolerance ends
/// and no page is repeated early. An alert that has paged still escalates: a suspended machine sees such
/// a step too, and its page has then really gone unanswered.
fn advance(sql: &mut dyn HubLock, now: Timestamp, step_ms: i64) -> Result<(), Error> {
    monitors::clock_step::shift(sql, step_ms)?;
    let stepped_at = now.sub_ms(step_ms);
    for statement in [
        "UPDATE alert SET paging_since_ms = paging_since_ms + $2
            WHERE resolved_ms IS NULL AND acked_ms IS NULL AND paging_since_ms BETWEEN 1 AND $1
                AND NOT EXISTS (SELECT 1 FROM alert_delivery
                    WHERE alert_delivery.alert = alert.id AND alert_delivery.round = alert.round
                        AND policy IS NOT NULL)",
        "UPDATE alert SET acked_until_ms = acked_until_ms + $2
            WHERE resolved_ms IS NULL AND acked_ms <= $1",
        "UPDATE alert_delivery SET updated_ms = updated_ms + $2
            WHERE updated_ms <= $1 AND alert IN (SELECT id FROM alert WHERE resolved_ms IS NULL)",
    ] {
        sql.execute(statement, &[&stepped_at, &step_ms])?;
    }
    Ok(())
}

/// Corrects the stored times after the clock was set back by `step_ms`. Makes the timers of alerts,
/// monitors and receipts due now, so that their handlers reschedule them.
fn rewind(sql: &mut dyn HubLock, now: Timestamp, step_ms: i64) -> Result<(), Error> {
    monitors::clock_step::shift(sql, -step_ms)?;
    monitors::history::rewind(sql, now)?;
    let unpaged = "UPDATE alert SET paging_status_ms = paging_status_ms - $1
        WHERE paging_status = 'nobody'";
    sql.execute(unpaged, &[&step_ms])?;
    let escalations = "UPDATE alert SET paging_since_ms = paging_since_ms - $2
        WHERE resolved_ms IS NULL AND paging_since_ms > $1";
    sql.execute(escalations, &[&now, &step_ms])?;
    // Each repeat stays as far from the previous page as it was.
    let pages = "UPDATE alert_delivery SET updated_ms = updated_ms - $2
        WHERE updated_ms > $1 AND alert IN (SELECT id FROM alert WHERE resolved_ms IS NULL)";
    sql.execute(pages, &[&now, &step_ms])?;
    let timers = "UPDATE job SET due_ms = $1, created_ms = $1
        WHERE due_ms > $1 AND queue IN (SELECT id FROM queue WHERE name IN ($2, $3, $4))";
    sql.execute(
        timers,
        &[
            &now,
            &alerts::db::TIMER_QUEUE,
            &monitors::db::TIMER_QUEUE,
            &receipts::TIMER_QUEUE,
        ],
    )?;
    let leases = "UPDATE job SET due_ms = $1
        WHERE is_leased AND due_ms > $1 AND queue IN (SELECT queue FROM destination)";
    let lease_end = now + destinations::LEASE_DURATION;
    sql.execute(leases, &[&lease_end])?;

    for statement in [
        "DELETE FROM outage WHERE end_ms > $1",
        "DELETE FROM past_silence WHERE end_ms > $1",
        // Too low a count risks only a refusal by the service.
        "DELETE FROM quota_use WHERE expires_ms > $1",
        "UPDATE job SET due_ms = $1
            WHERE NOT is_leased AND due_ms > $1 AND queue IN (SELECT queue FROM destination)",
        // A delivery that is released becomes due at its creation time.
        "UPDATE job SET created_ms = $1
            WHERE created_ms > $1 AND queue IN (SELECT queue FROM destination)",
        "UPDATE destination SET paused_until_ms = 0 WHERE paused_until_ms > $1",
        "UPDATE destination SET bucket_full_ms = 0 WHERE bucket_full_ms > $1",
        "UPDATE silence SET since_ms = $1, until_ms = until_ms - since_ms + $1
            WHERE since_ms > $1 AND NOT is_planned",
        "UPDATE alert SET acked_ms = $1, acked_until_ms = acked_until_ms - acked_ms + $1
            WHERE resolved_ms IS NULL AND acked_ms > $1",
        "UPDATE alert_delivery SET queued_ms = $1
            WHERE state IN ('queued', 'retrying') AND queued_ms > $1",
        "UPDATE alert SET reminded_ms = $1 WHERE resolved_ms IS NULL AND reminded_ms > $1",
        "UPDATE alert SET next_news_ms = $1 WHERE resolved_ms IS NULL AND next_news_ms > $1",
    ] {
        sql.execute(statement, &[&now])?;
    }
    destinations::bump_version(sql, &[])
}
