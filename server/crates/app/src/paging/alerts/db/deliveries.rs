//! The record of the notifications that were sent about each alert.

use super::{Alert, AlertId};
use hubbub_shared::Timestamp;
use hubbub_shared::protocol::delivery::{DeliveryReason, DeliveryState};
use hubbub_shared::protocol::limits::PRIVATE_TOPIC_TTL;
use hubbub_store::queue::QueueId;
use hubbub_store::{Error, FromRow, HubLock, Row, Sql, SqlExt};
use std::collections::HashMap;

/// The identity and recipient of one notification about an alert.
#[derive(Debug, Clone)]
pub struct NewDelivery {
    pub alert: AlertId,
    /// The alert's [`Alert::round`].
    pub round: i64,
    /// Distinguishes the notifications that one destination receives in a round.
    pub step: i64,
    /// Identifies the address, so that two destinations with the same one send only once.
    pub fingerprint: String,
    pub destination: QueueId,
    /// The escalation policy that pages the destination, or `None` if the alert is only forwarded.
    pub policy: Option<String>,
    /// The type of the target.
    pub kind: String,
    /// The case-folded name of the recipient's account.
    pub person: Option<String>,
    pub reason: DeliveryReason,
}

/// A notification about an alert, with its progress.
#[derive(Debug, Clone)]
pub struct DeliveryRecord {
    pub details: NewDelivery,
    pub state: DeliveryState,
    pub attempts: u32,
    pub error: Option<String>,
    pub queued_at: Timestamp,
    pub updated_at: Timestamp,
}

/// A notification that is queued or being retried.
#[derive(Debug, Clone, Copy)]
pub struct PendingNotice {
    /// The id of the row that records it.
    pub record: i64,
    pub alert: AlertId,
    pub reason: DeliveryReason,
}

/// The pages that one destination has had in a round. Times are those of their latest progress.
#[derive(Debug, Clone, Copy)]
pub struct PageSummary {
    pub count: usize,
    pub first: Timestamp,
    pub last: Timestamp,
    pub last_step: i64,
}

macro_rules! select_deliveries {
    ($condition:literal) => {
        concat!(
            "SELECT alert, round, step, fingerprint, destination, policy, kind, person, reason, state,
                attempts, error, queued_ms, updated_ms
            FROM alert_delivery WHERE ",
            $condition
        )
    };
}

/// Selects the notifications on the destination `$2` about all occurrences of the alert `$1`.
macro_rules! select_thread {
    ($rest:literal) => {
        concat!(
            "SELECT id, alert, reason, state FROM alert_delivery
            WHERE destination = $2 AND thread = (SELECT channel || ' ' || key FROM alert WHERE id = $1)
                AND ",
            $rest
        )
    };
}

/// The condition that a row of `alert_delivery` is a page that may reach its target or has done so.
macro_rules! may_have_paged {
    () => {
        "step >= 0 AND (state IN ('accepted', 'waiting') OR is_unconfirmed OR EXISTS (SELECT 1
            FROM job AS page
            WHERE page.queue = destination AND page.key = 'page-' || alert.id AND page.is_leased))"
    };
}

/// Returns the ids of a channel's unresolved alerts of which a page may have reached a target.
pub fn paged_in(sql: &mut dyn Sql, channel: &str) -> Result<Vec<AlertId>, Error> {
    let select = concat!(
        "SELECT id FROM alert WHERE channel = $1 AND resolved_ms IS NULL
            AND EXISTS (SELECT 1 FROM alert_delivery WHERE alert = alert.id AND ",
        may_have_paged!(),
        ")"
    );
    sql.query(select, &[&channel])
}

/// Returns the ids of the jobs that tell a target of the resolution of one of a channel's alerts,
/// after a page may have reached it. That includes the jobs that an earlier deletion has left.
pub(crate) fn pending_resolutions(sql: &mut dyn Sql, channel: &str) -> Result<Vec<i64>, Error> {
    let select = concat!(
        "SELECT DISTINCT job.id FROM alert JOIN alert_delivery ON alert = alert.id
            JOIN job ON job.queue = destination AND job.key = 'alert-' || alert.id || '-resolved'
        WHERE alert.channel = $1 AND ",
        may_have_paged!(),
        " UNION SELECT id FROM job JOIN destination ON destination.queue = job.queue
        WHERE channel = $1 AND key LIKE 'alert-%-resolved'
            AND key NOT IN (SELECT 'alert-' || id || '-resolved' FROM alert WHERE channel = $1)"
    );
    sql.query(select, &[&channel])
}

/// Records a notification as queued, and returns its id. Returns `None` if the destination already
/// has one for this round and step.
///
/// An unsent notification is replaced if it was canceled with an error, or if its destination was
/// deleted.
pub fn add_delivery(sql: &mut dyn HubLock, delivery: &NewDelivery) -> Result<Option<i64>, Error> {
    let insert = "INSERT INTO alert_delivery (alert, round, step, fingerprint, destination, policy, kind,
            person, reason, state, queued_ms, updated_ms, thread)
        VALUES ($1, $2, $3, $4, $5, $6, $7, $8, $9, 'queued', now_ms(), now_ms(),
            (SELECT channel || ' ' || key FROM alert WHERE id = $1))
        ON CONFLICT (alert, round, step, fingerprint) DO UPDATE
        SET destination = excluded.destination, policy = excluded.policy, person = excluded.person, state = 'queued',
            error = NULL, updated_ms = now_ms()
        WHERE alert_delivery.state = 'canceled' AND alert_delivery.error IS NOT NULL
            OR alert_delivery.state IN ('canceled', 'failed')
                AND NOT EXISTS (SELECT 1 FROM destination WHERE queue = alert_delivery.destination)
        RETURNING id";
    sql.query_opt(
        insert,
        &[
            &delivery.alert,
            &delivery.round,
            &delivery.step,
            &delivery.fingerprint,
            &delivery.destination,
            &delivery.policy,
            &delivery.kind,
            &delivery.person,
            &delivery.reason.to_string(),
        ],
    )
}

/// Moves the notifications without an escalation policy from the previous round to the current one,
/// so that they are not sent again.
pub fn carry_over_forwards(sql: &mut dyn HubLock, alert: &Alert) -> Result<(), Error> {
    let update = "UPDATE alert_delivery SET round = $2
        WHERE alert = $1 AND round = $3 AND policy IS NULL AND step >= 0";
    sql.send(update, &[&alert.id, &alert.round, &(alert.round - 1)])
}

/// Returns `true` if the notification with this id belongs to the current round of its alert.
pub fn is_in_current_round(sql: &mut dyn Sql, record: i64) -> Result<bool, Error> {
    let select = "SELECT EXISTS (SELECT 1 FROM alert_delivery JOIN alert ON alert.id = alert
        WHERE alert_delivery.id = $1 AND alert_delivery.round = alert.round)";
    sql.query_one(select, &[&record])
}

/// Returns the highest step of the pages that `policy` has sent about an alert after `since`.
pub fn last_step(
    sql: &mut dyn Sql,
    alert: AlertId,
    policy: &str,
    since: Timestamp,
) -> Result<Option<u64>, Error> {
    let select = "SELECT max(step) FROM alert_delivery
        WHERE alert = $1 AND policy = $2 AND queued_ms > $3 AND step >= 0";
    sql.query_one(select, &[&alert, &policy, &since])
}

/// Returns those of `alerts` about which an escalation policy has paged the account with this
/// case-folded name after `since`.
pub fn paged_among(
    sql: &mut dyn Sql,
    alerts: &[AlertId],
    person: &str,
    since: Timestamp,
) -> Result<Vec<AlertId>, Error> {
    let select = "SELECT DISTINCT alert FROM alert_delivery
        WHERE alert = ANY($1) AND person = $2 AND policy IS NOT NULL AND queued_ms > $3";
    sql.query(select, &[&alerts, &person, &since])
}

/// Records the outcome of an attempt to send a notification.
pub fn update_delivery(
    sql: &mut dyn HubLock,
    id: i64,
    state: DeliveryState,
    error: Option<&str>,
) -> Result<(), Error> {
    let update = "UPDATE alert_delivery SET state = $2, error = $3, attempts = attempts + 1,
            updated_ms = now_ms()
        WHERE id = $1 AND state NOT IN ('accepted', 'waiting')";
    sql.send(update, &[&id, &state.to_string(), &error])
}

/// Returns since when the page with this id waits for a check of its probe, if it does.
pub(crate) fn recheck_since(sql: &mut dyn Sql, id: i64) -> Result<Option<Timestamp>, Error> {
    let select = "SELECT recheck_ms FROM alert_delivery WHERE id = $1 AND recheck_ms <= now_ms()";
    sql.query_opt(select, &[&id])
}

/// Sets [`recheck_since`].
pub(crate) fn set_recheck_since(
    sql: &mut dyn HubLock,
    id: i64,
    since: Option<Timestamp>,
) -> Result<(), Error> {
    let update = "UPDATE alert_delivery SET recheck_ms = $2 WHERE id = $1";
    sql.send(update, &[&id, &since])
}

/// Returns `true` if a destination has pending pages that were queued before its latest error.
pub(crate) fn has_delayed_pages(sql: &mut dyn Sql, destination: QueueId) -> Result<bool, Error> {
    let select = "SELECT 1 FROM alert_delivery JOIN destination ON queue = destination
        WHERE destination = $1 AND state IN ('queued', 'retrying') AND step >= 0
            AND queued_ms <= error_ms
        LIMIT 1";
    sql.exists(select, &[&destination])
}

/// Returns the id of the latest page about an alert that was sent to a destination.
pub fn latest_sent_page(
    sql: &mut dyn Sql,
    alert: AlertId,
    destination: QueueId,
) -> Result<Option<i64>, Error> {
    // `+ 0` keeps SQLite from reading all of the destination's rows.
    let select = "SELECT max(id) FROM alert_delivery
        WHERE alert = $1 AND destination + 0 = $2 AND step >= 0 AND state IN ('accepted', 'waiting')";
    sql.query_one(select, &[&alert, &destination])
}

/// Returns the number of notifications about alerts that wait for an ntfy app in a private topic.
pub fn count_waiting(sql: &mut dyn Sql, destination: QueueId) -> Result<u64, Error> {
    let select = "SELECT count(*) FROM alert_delivery
        WHERE destination = $1 AND state = 'waiting' AND updated_ms + $2 > now_ms()";
    sql.query_one(select, &[&destination, &PRIVATE_TOPIC_TTL])
}

/// Records that an app has taken the notifications of [`count_waiting`], or only the one that was
/// `published_at` that time. Returns when the first of them was queued.
pub fn take_waiting(
    sql: &mut dyn HubLock,
    destination: QueueId,
    published_at: Option<Timestamp>,
) -> Result<Option<Timestamp>, Error> {
    // The margin allows for the difference between the clocks of a server and PostgreSQL.
    let update = "UPDATE alert_delivery SET state = 'accepted', updated_ms = now_ms()
        WHERE destination = $1 AND state = 'waiting' AND updated_ms + $2 > now_ms()
            AND coalesce($3, queued_ms) BETWEEN queued_ms - 1000 AND updated_ms + 1000
        RETURNING queued_ms";
    let queued: Vec<Timestamp> =
        sql.query(update, &[&destination, &PRIVATE_TOPIC_TTL, &published_at])?;
    Ok(queued.into_iter().min())
}

/// Records that a notification may have arrived, although its attempt has timed out.
pub fn mark_unconfirmed(sql: &mut dyn HubLock, id: i64) -> Result<(), Error> {
    let update = "UPDATE alert_delivery SET is_unconfirmed = true WHERE id = $1";
    sql.send(update, &[&id])
}

/// Records that a notification was canceled after `attempts` had begun. If the outcome of one is
/// unknown, as after a crash, it may have arrived.
pub fn cancel_delivery(
    sql: &mut dyn HubLock,
    id: i64,
    attempts: u32,
    error: Option<&str>,
) -> Result<(), Error> {
    let update = "UPDATE alert_delivery SET state = 'canceled',
            is_unconfirmed = is_unconfirmed OR attempts < $2, error = $3, updated_ms = now_ms()
        WHERE id = $1 AND state NOT IN ('accepted', 'waiting')";
    sql.send(update, &[&id, &attempts, &error])?;
    if error.is_some() {
        // Copy the error to the pages that this one has replaced, so that `add_delivery` can queue
        // them again too.
        let replaced = "UPDATE alert_delivery SET error = $2
            WHERE state = 'canceled' AND error IS NULL AND step >= 0 AND (alert, round, destination)
                = (SELECT alert, round, destination FROM alert_delivery WHERE id = $1)";
        sql.send(replaced, &[&id, &error])?;
    }
    Ok(())
}

/// Records the result of a call or a text message, in the pages with these ids that it stood for.
/// Returns their alerts.
pub(crate) fn settle_pages(
    sql: &mut dyn HubLock,
    ids: &[i64],
    has_failed: bool,
    error: Option<&str>,
) -> Result<Vec<AlertId>, Error> {
    // The time stays, because the next repeat counts from it.
    let update = "UPDATE alert_delivery SET error = $3,
            state = CASE WHEN $2 THEN 'failed' WHEN state = 'waiting' THEN 'accepted' ELSE state END
        WHERE id = ANY($1) RETURNING alert";
    sql.query(update, &[&ids, &has_failed, &error])
}

/// Records that the pending pages about `alerts` on a destination, or else their resolutions, were
/// counted in another. Returns their ids.
pub fn mark_bundled(
    sql: &mut dyn HubLock,
    destination: QueueId,
    alerts: &[AlertId],
    are_pages: bool,
) -> Result<Vec<i64>, Error> {
    let update = "UPDATE alert_delivery SET state = 'bundled', error = NULL, updated_ms = now_ms()
        WHERE alert = ANY($2) AND destination = $1 AND state IN ('queued', 'retrying')
            AND CASE WHEN $3 THEN step >= 0 ELSE reason = 'resolved' END
        RETURNING id";
    sql.query(update, &[&destination, &alerts, &are_pages])
}

/// Records that the acknowledgment `link` for `alert` also stands for the `counted` alerts. Of the
/// links for one alert, the 100 that were sent last are retained.
pub fn add_bundle(
    sql: &mut dyn HubLock,
    link: &str,
    alert: AlertId,
    counted: &[AlertId],
) -> Result<(), Error> {
    let delete = "DELETE FROM alert_bundle WHERE link IN (SELECT link FROM alert_bundle
        WHERE alert = $1 ORDER BY sent_ms DESC LIMIT 100 OFFSET 99)";
    sql.send(delete, &[&alert])?;
    let insert = "INSERT INTO alert_bundle VALUES ($1, $2, $3, now_ms())
        ON CONFLICT (link) DO UPDATE SET sent_ms = excluded.sent_ms";
    let counted = serde_json::to_string(counted).expect("numbers serialize to JSON");
    sql.send(insert, &[&link, &alert, &counted])
}

/// Returns the alerts that [`add_bundle`] has recorded for `link`, if any.
pub fn bundled(sql: &mut dyn Sql, link: &str) -> Result<Vec<AlertId>, Error> {
    let select = "SELECT counted FROM alert_bundle WHERE link = $1";
    let json: String = sql.query_opt(select, &[&link])?.unwrap_or_default();
    Ok(serde_json::from_str(&json).unwrap_or_default())
}

/// Marks the pending notifications of unresolved alerts to deleted destinations as canceled.
pub(crate) fn cancel_deliveries(
    sql: &mut dyn HubLock,
    destinations: &[QueueId],
) -> Result<(), Error> {
    let update = "UPDATE alert_delivery SET state = 'canceled', updated_ms = now_ms()
        WHERE alert IN (SELECT id FROM alert WHERE resolved_ms IS NULL)
            AND destination = ANY($1) AND state IN ('queued', 'retrying')";
    sql.send(update, &[&destinations])
}

/// Allows [`add_delivery`] to replace the failed notifications of unresolved alerts on a destination.
pub fn reset_failed_deliveries(sql: &mut dyn HubLock, destination: QueueId) -> Result<(), Error> {
    let update = "UPDATE alert_delivery SET state = 'canceled'
        WHERE alert IN (SELECT id FROM alert WHERE resolved_ms IS NULL AND acked_ms IS NULL)
            AND destination = $1 AND state = 'failed'";
    sql.send(update, &[&destination])
}

/// Returns the pending notifications on a destination about any occurrence of an alert, oldest first.
pub fn pending_notices(
    sql: &mut dyn Sql,
    alert: AlertId,
    destination: QueueId,
) -> Result<Vec<PendingNotice>, Error> {
    let select = select_thread!("state IN ('queued', 'retrying') ORDER BY id");
    sql.query(select, &[&alert, &destination])
}

/// Returns `true` if a destination's target may have received a page about any occurrence of an alert,
/// and since then neither a resolution nor a bundle that counts a later occurrence.
pub fn wants_follow_up(
    sql: &mut dyn Sql,
    alert: AlertId,
    destination: QueueId,
) -> Result<bool, Error> {
    let select = select_thread!(
        "(state IN ('accepted', 'waiting') OR is_unconfirmed AND step >= 0
            OR state = 'bundled' AND alert > $1)
        ORDER BY id DESC LIMIT 1"
    );
    let last: Option<(PendingNotice, DeliveryState)> =
        sql.query_opt(select, &[&alert, &destination])?;
    let Some((notice, state)) = last else {
        return Ok(false);
    };
    let is_superseded = state == DeliveryState::Bundled && notice.alert > alert;
    Ok(notice.reason != DeliveryReason::Resolved && !is_superseded)
}

/// Returns `true` if the last that a destination's target has heard of any occurrence of an alert was a
/// bundle that counted its page.
pub(crate) fn was_counted(
    sql: &mut dyn Sql,
    alert: AlertId,
    destination: QueueId,
) -> Result<bool, Error> {
    let select =
        select_thread!("state IN ('accepted', 'waiting', 'bundled') ORDER BY id DESC LIMIT 1");
    let last: Option<(PendingNotice, DeliveryState)> =
        sql.query_opt(select, &[&alert, &destination])?;
    Ok(last
        .is_some_and(|(notice, state)| state == DeliveryState::Bundled && notice.reason.is_page()))
}

/// Returns the pages of an alert's current round, by the fingerprint of their destination.
pub fn page_summaries(
    sql: &mut dyn Sql,
    alert: &Alert,
) -> Result<HashMap<String, PageSummary>, Error> {
    let select = "SELECT fingerprint, count, first_ms,
            CASE WHEN state = 'canceled' AND error IS NOT NULL THEN queued_ms ELSE updated_ms END
                AS last_ms,
            last_step
        FROM (
            SELECT count(*) AS count, min(updated_ms) AS first_ms, max(id) AS last,
                max(step) AS last_step
            FROM alert_delivery WHERE alert = $1 AND round = $2 AND step >= 0 GROUP BY fingerprint
        ) AS summary JOIN alert_delivery ON id = last";
    sql.query(select, &[&alert.id, &alert.round])
        .map(HashMap::from_iter)
}

/// Finds the open alerts whose first page of the round was queued before `before`, and which
/// have reached nobody since. Returns the channel, the priority and the destination of their
/// pending pages, without duplicates. Notifications to a person that no escalation policy has sent
/// do not count.
pub fn overdue_pages(
    sql: &mut dyn Sql,
    before: Timestamp,
) -> Result<Vec<(String, u8, QueueId)>, Error> {
    let select = "SELECT DISTINCT alert.channel, alert.priority, pending.destination
        FROM alert JOIN alert_delivery AS pending
            ON pending.alert = alert.id AND pending.round = alert.round
        WHERE alert.resolved_ms IS NULL AND alert.acked_ms IS NULL AND alert.opened_ms < $1
            AND pending.state IN ('queued', 'retrying') AND pending.step >= 0
            AND (pending.policy IS NOT NULL OR pending.person IS NULL)
            AND EXISTS (SELECT 1 FROM alert_delivery AS page
                WHERE page.alert = alert.id AND page.round = alert.round AND page.queued_ms < $1)
            AND NOT EXISTS (SELECT 1 FROM alert_delivery AS page
                WHERE page.alert = alert.id AND page.round = alert.round AND page.step >= 0
                    AND (page.state IN ('accepted', 'bundled')
                        OR page.state = 'waiting' AND page.kind IN ('sms', 'call'))
                    AND (page.policy IS NOT NULL OR page.person IS NULL))";
    sql.query(select, &[&before])
}

/// Returns when a failed page about each of `alerts` is next attempted.
pub fn next_retries(
    sql: &mut dyn Sql,
    alerts: &[AlertId],
) -> Result<HashMap<AlertId, Timestamp>, Error> {
    let select = "SELECT alert, min(CASE WHEN due_ms > updated_ms THEN due_ms ELSE updated_ms END)
        FROM alert_delivery JOIN job ON job.queue = destination AND job.key = 'page-' || alert
        WHERE alert = ANY($1) AND state = 'retrying' AND policy IS NOT NULL GROUP BY alert";
    sql.query(select, &[&alerts]).map(HashMap::from_iter)
}

/// Returns the latest `limit` notifications about each of the `alerts`, newest first.
pub fn deliveries(
    sql: &mut dyn Sql,
    alerts: &[AlertId],
    limit: usize,
) -> Result<Vec<Vec<DeliveryRecord>>, Error> {
    let select = select_deliveries!("alert = $1 ORDER BY id DESC LIMIT $2");
    sql.query_each(select, alerts, &[&limit])
}

/// Returns the latest notification about an alert on each destination.
pub fn recipients(sql: &mut dyn Sql, alert: AlertId) -> Result<Vec<NewDelivery>, Error> {
    let select = select_deliveries!(
        "id IN (SELECT max(id) FROM alert_delivery WHERE alert = $1 GROUP BY destination) ORDER BY id"
    );
    sql.query(select, &[&alert])
}

/// Deletes the record of an alert's older notifications, so that it stays bounded. What remains are
/// the latest `retained` rows, each destination's latest row in each state, and the rows of the
/// current `round` other than repeats.
pub fn trim_deliveries(
    sql: &mut dyn HubLock,
    alert: AlertId,
    round: i64,
    retained: usize,
) -> Result<(), Error> {
    let delete = "DELETE FROM alert_delivery WHERE alert = $1 AND (round < $2 OR reason = 'repeated')
        AND id <= (SELECT id FROM alert_delivery WHERE alert = $1 ORDER BY id DESC LIMIT 1 OFFSET $3)
        AND id NOT IN (SELECT max(id) FROM alert_delivery WHERE alert = $1 GROUP BY destination, state)";
    sql.send(delete, &[&alert, &round, &retained])
}

impl FromRow for PendingNotice {
    fn from_row(row: &mut Row) -> Result<PendingNotice, Error> {
        Ok(PendingNotice {
            record: row.take("id")?,
            alert: row.take("alert")?,
            reason: row.take("reason")?,
        })
    }
}

impl FromRow for PageSummary {
    fn from_row(row: &mut Row) -> Result<PageSummary, Error> {
        Ok(PageSummary {
            count: row.take("count")?,
            first: row.take("first_ms")?,
            last: row.take("last_ms")?,
            last_step: row.take("last_step")?,
        })
    }
}

impl FromRow for NewDelivery {
    fn from_row(row: &mut Row) -> Result<NewDelivery, Error> {
        Ok(NewDelivery {
            alert: row.take("alert")?,
            round: row.take("round")?,
            step: row.take("step")?,
            fingerprint: row.take("fingerprint")?,
            destination: row.take("destination")?,
            policy: row.take("policy")?,
            kind: row.take("kind")?,
            person: row.take("person")?,
            reason: row.take("reason")?,
        })
    }
}

impl FromRow for DeliveryRecord {
    fn from_row(row: &mut Row) -> Result<DeliveryRecord, Error> {
        Ok(DeliveryRecord {
            details: NewDelivery::from_row(row)?,
            state: row.take("state")?,
            attempts: row.take("attempts")?,
            error: row.take("error")?,
            queued_at: row.take("queued_ms")?,
            updated_at: row.take("updated_ms")?,
        })
    }
}
