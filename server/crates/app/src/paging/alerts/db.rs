//! Alerts, and the record of the notifications that were sent about each.
//!
//! A row is one *occurrence* of an alert, from opening to resolution. Each has one timer in
//! [`TIMER_QUEUE`].

use hubbub_shared::Timestamp;
use hubbub_shared::encoding::Payload;
use hubbub_shared::message::Headers;
use hubbub_shared::message::alert::{self as header, AlertState};
use hubbub_shared::names::{HUB_ALERTS, HUB_SENDER, Pattern};
use hubbub_shared::principal::Principal;
use hubbub_shared::protocol::delivery::{DeliveryReason, DeliveryState, PagingStatus};
use hubbub_shared::protocol::limits::PRIVATE_TOPIC_TTL;
use hubbub_shared::tenant::Tenant;
use hubbub_store::queue::{self, NewJob, QueueId};
use hubbub_store::{Error, FromRow, HubLock, Row, Sql, SqlExt};
use serde::{Deserialize, Serialize};
use std::collections::{BTreeSet, HashMap};
use std::time::Duration;

/// The name of the queue of alert timers. A timer's key is the alert's id.
pub const TIMER_QUEUE: &str = "alert-timers";

/// The value that is stored as the tenant of alerts that the hub opens itself. They need no quota:
/// besides a few about the hub, there is at most one per monitor, and one per account with rejected
/// schedules.
pub(crate) const HUB_TENANT: &str = "hub";

/// The longest duration of an alert that [is a brief fault](Alert::is_brief_fault).
const MAX_BRIEF_FAULT: Duration = Duration::from_secs(60);

/// The id of an occurrence. It is never reused.
pub type AlertId = i64;

/// What an acknowledgment with a chosen duration covers, also in the alert's next occurrences.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Snooze {
    /// The hashed names of the group's members that were firing.
    pub members: BTreeSet<String>,
}

/// One occurrence of an alert.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct Alert {
    pub id: AlertId,
    pub channel: String,
    pub key: String,
    /// The tenant whose quota the alert counts toward, or `None` if the hub has opened it.
    pub tenant: Option<Tenant>,
    /// The id of the token that has opened the alert. Empty if that was no token.
    pub token: String,
    pub opened_by: String,
    pub opened_at: Timestamp,
    /// The id of the message that last opened or reopened the alert.
    pub message_id: String,
    /// The sender of the latest `open` message.
    pub sender: String,
    /// The payload of the latest `open` message, possibly shortened.
    pub payload: String,
    /// Whether `payload` is a JSON value rather than text.
    pub is_json: bool,
    /// The headers of the latest `open` message, as a JSON object.
    pub headers: Option<String>,
    pub priority: u8,
    /// The priority with which the alert last paged or was acknowledged.
    pub announced_priority: u8,
    /// The members of the alert group and their senders, as JSON. Empty if it has none.
    pub members: String,
    /// The earliest time at which a new member makes the open alert page again.
    pub next_news_at: Timestamp,
    /// Whether a new member is waiting for `next_news_at`.
    pub has_deferred_news: bool,
    /// The number of `open` messages.
    pub open_count: u64,
    /// Identifies the distinct senders of the `open` messages, each with one word.
    pub reporters: Vec<String>,
    /// The number of times that paging has restarted, as after news or a silence.
    pub round: i64,
    /// The time from which the delays of the escalation steps are measured. `None` until escalation
    /// starts.
    pub paging_since: Option<Timestamp>,
    /// The elapsed escalation time, in milliseconds, at which escalation pauses because nobody may
    /// be paged.
    pub paused_after_ms: Option<i64>,
    /// A digest of the escalation policy and the steps that `paging_since` refers to.
    pub policy_digest: Option<String>,
    /// The paging status while the alert is open. It comes with the time of the next page if one is
    /// planned, and otherwise with the time since which it has applied.
    pub paging: Option<(PagingStatus, Timestamp)>,
    /// The recipients that could not be paged, as JSON. Empty if there are none.
    pub skipped: String,
    /// The name of the last person to escalate the alert manually.
    pub escalated_by: Option<String>,
    pub escalated_at: Option<Timestamp>,
    pub acked_by: Option<String>,
    /// The principal behind the latest acknowledgment.
    pub acked_principal: Option<Principal>,
    pub acked_at: Option<Timestamp>,
    /// When the acknowledgment expires.
    pub acked_until: Option<Timestamp>,
    /// Set if somebody has chosen `acked_until`. Both outlast a resolution by the alert's sender.
    pub snooze: Option<Snooze>,
    /// When somebody was last reminded of the acknowledged alert.
    pub reminded_at: Option<Timestamp>,
    pub resolved_by: Option<String>,
    pub resolved_at: Option<Timestamp>,
}

impl Alert {
    /// Returns `true` if the alert's messages have the header [`header::MONITOR`].
    pub(crate) fn has_monitor_header(&self) -> bool {
        self.headers().get(header::MONITOR).is_some()
    }

    /// Returns `true` if a monitor has resolved its own alert within [`MAX_BRIEF_FAULT`], as after
    /// a single bad reading. Its first pages are still sent, or nobody would learn of the fault.
    pub(crate) fn is_brief_fault(&self) -> bool {
        self.resolved_by.as_deref() == Some(HUB_SENDER)
            && self.resolved_at <= Some(self.opened_at + MAX_BRIEF_FAULT)
            && self.acked_at.is_none()
            && (self.key == header::HEARTBEAT_KEY || self.has_monitor_header())
    }

    /// Returns the current state.
    pub fn state(&self) -> AlertState {
        match (self.resolved_at, self.acked_at) {
            (Some(_), _) => AlertState::Resolved,
            (None, Some(_)) => AlertState::Acked,
            (None, None) => AlertState::Open,
        }
    }

    /// Returns `true` if the alert is open or acknowledged.
    pub fn is_unresolved(&self) -> bool {
        self.resolved_at.is_none()
    }

    /// Returns the stored headers of the latest `open` message.
    pub fn headers(&self) -> Headers<'_> {
        Headers::trusted(self.headers.as_deref())
    }

    /// Returns the stored payload of the latest `open` message.
    pub fn payload(&self) -> Payload<'_> {
        if self.is_json {
            Payload::Json(&self.payload)
        } else {
            Payload::Text(&self.payload)
        }
    }
}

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

macro_rules! select {
    ($condition:literal) => {
        concat!(
            "SELECT id, channel, key, tenant, opened_by, opened_ms, message_id, payload, is_json,
                headers, priority, members, open_count, round, paging_since_ms, acked_by, acked_ms,
                acked_until_ms, resolved_by, resolved_ms, sender, reporters, acked_principal,
                paging_status, paging_status_ms, announced_priority, next_news_ms,
                has_deferred_news, skipped, paused_after_ms, policy_digest, reminded_ms,
                escalated_by, escalated_ms, token, snooze
            FROM alert WHERE ",
            $condition
        )
    };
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

/// The condition that an alert, outside the channel `$2`, has paged nobody since the time `$1`.
macro_rules! is_unpaged {
    () => {
        "paging_status = 'nobody' AND paging_status_ms <= $1 AND channel <> $2"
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

/// Returns the stored form of [`Alert::tenant`].
pub fn tenant_key(tenant: Option<Tenant>) -> String {
    tenant.map_or_else(|| HUB_TENANT.to_owned(), |tenant| tenant.to_string())
}

/// Returns the occurrence with this id.
pub fn get(sql: &mut dyn Sql, id: AlertId) -> Result<Option<Alert>, Error> {
    sql.query_opt(select!("id = $1"), &[&id])
}

/// Returns the latest occurrence of an alert. All earlier ones are resolved.
pub fn latest(sql: &mut dyn Sql, channel: &str, key: &str) -> Result<Option<Alert>, Error> {
    let select = select!("channel = $1 AND key = $2 ORDER BY id DESC LIMIT 1");
    sql.query_opt(select, &[&channel, &key])
}

/// Returns the open or acknowledged occurrence of an alert.
pub fn unresolved(sql: &mut dyn Sql, channel: &str, key: &str) -> Result<Option<Alert>, Error> {
    Ok(latest(sql, channel, key)?.filter(Alert::is_unresolved))
}

/// Returns the open occurrence that has followed a resolved one.
pub fn successor(sql: &mut dyn Sql, alert: &Alert) -> Result<Option<Alert>, Error> {
    if alert.resolved_at.is_none() {
        return Ok(None);
    }
    let latest = latest(sql, &alert.channel, &alert.key)?;
    Ok(latest.filter(|latest| latest.state() == AlertState::Open))
}

/// Returns the occurrences with these ids, newest first.
pub fn load(sql: &mut dyn Sql, ids: &[AlertId]) -> Result<Vec<Alert>, Error> {
    sql.query(select!("id = ANY($1) ORDER BY id DESC"), &[&ids])
}

/// Returns the ids of the `limit` most urgent unresolved alerts whose channels pass `accept`. The cost is
/// linear in the number of all unresolved alerts.
pub fn most_urgent(
    sql: &mut dyn Sql,
    limit: usize,
    accept: impl Fn(&str) -> bool,
) -> Result<Vec<AlertId>, Error> {
    let select =
        "SELECT channel, id FROM alert WHERE resolved_ms IS NULL ORDER BY priority DESC, id DESC";
    let rows: Vec<(String, AlertId)> = sql.query(select, &[])?;
    let accepted = rows.into_iter().filter(|(channel, _)| accept(channel));
    Ok(accepted.map(|(_, id)| id).take(limit).collect())
}

/// Returns up to `limit` of a channel's unresolved alerts, the open ones first.
pub fn unresolved_in(sql: &mut dyn Sql, channel: &str, limit: usize) -> Result<Vec<Alert>, Error> {
    let select =
        select!("channel = $1 AND resolved_ms IS NULL ORDER BY acked_ms IS NOT NULL LIMIT $2");
    sql.query(select, &[&channel, &limit])
}

/// Returns `true` if anybody but `tenant` has reported one of a channel's unresolved alerts.
pub fn has_other_reporters(
    sql: &mut dyn Sql,
    channel: &str,
    tenant: Tenant,
) -> Result<bool, Error> {
    let select = "SELECT EXISTS (SELECT 1 FROM alert
        WHERE channel = $1 AND resolved_ms IS NULL AND (tenant <> $2 OR reporters LIKE '% %'))";
    sql.query_one(select, &[&channel, &tenant.to_string()])
}

/// Returns the id, the channel and the acknowledgment's principal of each acknowledged alert.
pub fn acknowledged(sql: &mut dyn Sql) -> Result<Vec<(AlertId, String, Principal)>, Error> {
    let select = "SELECT id, channel, acked_principal FROM alert
        WHERE resolved_ms IS NULL AND acked_ms IS NOT NULL AND acked_principal IS NOT NULL";
    sql.query(select, &[])
}

/// Records a reminder of the unresolved alerts that `author` has acknowledged without a time limit,
/// other than the hub's own. Returns their ids.
pub fn mark_reminded(sql: &mut dyn HubLock, author: &str) -> Result<Vec<AlertId>, Error> {
    let update = "UPDATE alert SET reminded_ms = now_ms()
        WHERE resolved_ms IS NULL AND acked_by = $1 AND acked_until_ms IS NULL AND channel <> $2
        RETURNING id";
    sql.query(update, &[&author, &HUB_ALERTS])
}

/// Makes the acknowledgment of an alert expire now, so that its timer reopens it.
pub fn expire_acknowledgment(sql: &mut dyn HubLock, id: AlertId) -> Result<(), Error> {
    let update = "UPDATE alert SET acked_until_ms = now_ms() WHERE id = $1";
    sql.execute(update, &[&id]).map(drop)
}

/// Returns the number of open alerts and the number of acknowledged ones.
pub fn count_unresolved(sql: &mut dyn Sql) -> Result<[u64; 2], Error> {
    let select = "SELECT count(*) - count(acked_ms), count(acked_ms) FROM alert
        WHERE resolved_ms IS NULL";
    let (open, acked) = sql.query_one(select, &[])?;
    Ok([open, acked])
}

/// Returns the number of the unresolved alerts with this tenant and [`Alert::token`] that have at
/// least this priority.
pub fn count_urgent(
    sql: &mut dyn Sql,
    tenant: Tenant,
    token: &str,
    priority: u8,
) -> Result<usize, Error> {
    let select = "SELECT count(*) FROM alert
        WHERE tenant = $1 AND token = $2 AND priority >= $3 AND resolved_ms IS NULL";
    sql.query_one(select, &[&tenant.to_string(), &token, &priority])
}

/// Returns the [`Alert::token`] that has opened most of a tenant's unresolved alerts, and its
/// [`Alert::opened_by`].
pub fn main_sender(sql: &mut dyn Sql, tenant: Tenant) -> Result<Option<(String, String)>, Error> {
    let select = "SELECT token, min(opened_by) FROM alert WHERE tenant = $1 AND resolved_ms IS NULL
        GROUP BY token ORDER BY count(*) DESC, token LIMIT 1";
    sql.query_opt(select, &[&tenant.to_string()])
}

/// Returns the channels whose open alerts have paged nobody since `since` or longer, each with
/// the highest priority of those alerts. The hub's own alerts do not count.
pub fn unpaged_channels(sql: &mut dyn Sql, since: Timestamp) -> Result<Vec<(String, u8)>, Error> {
    let select = concat!(
        "SELECT channel, max(priority) FROM alert WHERE ",
        is_unpaged!(),
        r#" GROUP BY channel ORDER BY channel COLLATE "C""#
    );
    sql.query(select, &[&since, &HUB_ALERTS])
}

/// Returns the `limit` most urgent alerts that [`unpaged_channels`]
/// counts, newest first within each priority.
pub fn unpaged(sql: &mut dyn Sql, since: Timestamp, limit: usize) -> Result<Vec<Alert>, Error> {
    let select = concat!(
        select!(""),
        is_unpaged!(),
        " ORDER BY priority DESC, id DESC LIMIT $3"
    );
    sql.query(select, &[&since, &HUB_ALERTS, &limit])
}

/// Like [`unpaged`], for the alerts of which no page of this round has arrived, because their
/// destinations have been failing since `since`.
pub fn undelivered(sql: &mut dyn Sql, since: Timestamp, limit: usize) -> Result<Vec<Alert>, Error> {
    let select = select!(
        "resolved_ms IS NULL AND paging_status = 'active' AND channel <> $2
            AND EXISTS (SELECT 1 FROM alert_delivery JOIN destination ON queue = destination
                WHERE alert = alert.id AND round = alert.round AND policy IS NOT NULL
                    AND state IN ('queued', 'retrying', 'failed') AND queued_ms <= $1
                    AND failed_priority > 0)
            AND NOT EXISTS (SELECT 1 FROM alert_delivery
                WHERE alert = alert.id AND round = alert.round AND policy IS NOT NULL
                    AND (state IN ('accepted', 'bundled') OR state = 'waiting' AND kind IN ('sms', 'call')
                        OR state = 'queued' AND queued_ms > $1))
        ORDER BY priority DESC, id DESC LIMIT $3"
    );
    sql.query(select, &[&since, &HUB_ALERTS, &limit])
}

/// Stores a new occurrence, and sets its id.
pub fn create(sql: &mut dyn HubLock, alert: &mut Alert) -> Result<(), Error> {
    let insert =
        "INSERT INTO alert (channel, key, tenant, opened_by, opened_ms, message_id, payload,
            is_json, priority, members, open_count, round, token)
        VALUES ($1, $2, $3, $4, $5, '', '', false, 0, '', 0, 0, $6) RETURNING id";
    alert.id = sql.query_one(
        insert,
        &[
            &alert.channel,
            &alert.key,
            &tenant_key(alert.tenant),
            &alert.opened_by,
            &alert.opened_at,
            &alert.token,
        ],
    )?;
    update(sql, alert)
}

/// Stores the content and state of an existing occurrence.
pub fn update(sql: &mut dyn HubLock, alert: &Alert) -> Result<(), Error> {
    let update = "UPDATE alert SET message_id = $2, payload = $3, is_json = $4, headers = $5,
            priority = $6, members = $7, open_count = $8, round = $9, paging_since_ms = $10,
            acked_by = $11, acked_ms = $12, acked_until_ms = $13, resolved_by = $14,
            resolved_ms = $15, sender = $16, reporters = $17, acked_principal = $18,
            announced_priority = $19, next_news_ms = $20, has_deferred_news = $21,
            paused_after_ms = $22, policy_digest = $23, escalated_by = $24, escalated_ms = $25,
            snooze = $26
        WHERE id = $1";
    let snooze = alert.snooze.as_ref().map(serde_json::to_string);
    sql.execute(
        update,
        &[
            &alert.id,
            &alert.message_id,
            &alert.payload,
            &alert.is_json,
            &alert.headers,
            &alert.priority,
            &alert.members,
            &alert.open_count,
            &alert.round,
            &alert.paging_since,
            &alert.acked_by,
            &alert.acked_at,
            &alert.acked_until,
            &alert.resolved_by,
            &alert.resolved_at,
            &alert.sender,
            &alert.reporters.join(" "),
            &alert.acked_principal.as_ref().map(Principal::to_json),
            &alert.announced_priority,
            &alert.next_news_at,
            &alert.has_deferred_news,
            &alert.paused_after_ms,
            &alert.policy_digest,
            &alert.escalated_by,
            &alert.escalated_at,
            &snooze.and_then(Result::ok),
        ],
    )
    .map(drop)
}

/// Stores [`Alert::paging`] and [`Alert::skipped`], which [`update`] does not.
pub fn update_paging(sql: &mut dyn HubLock, alert: &Alert) -> Result<(), Error> {
    let update = "UPDATE alert SET paging_status = $2, paging_status_ms = $3, skipped = $4
        WHERE id = $1";
    let (status, at) = alert.paging.unzip();
    let status = status.map(|status| status.to_string());
    sql.execute(update, &[&alert.id, &status, &at, &alert.skipped])
        .map(drop)
}

/// Sets an alert's timer to `due_at`.
pub fn set_timer(
    sql: &mut dyn HubLock,
    alert: AlertId,
    priority: u8,
    due_at: Timestamp,
) -> Result<(), Error> {
    let timer = NewJob {
        key: Some(&alert.to_string()),
        due_at: Some(due_at),
        priority,
        ..NewJob::default()
    };
    queue::set_timer(sql, TIMER_QUEUE, timer)
}

/// Makes the timers of the unresolved alerts whose channel matches one of `patterns` due now.
///
/// Timers that are already due or claimed keep their place in the queue. Otherwise, repeated calls
/// could postpone them forever.
pub fn expedite_timers(sql: &mut dyn HubLock, patterns: &[Pattern]) -> Result<(), Error> {
    let alerts = if patterns.iter().any(Pattern::has_wildcards) {
        let accept = |channel: &str| patterns.iter().any(|pattern| pattern.matches(channel));
        most_urgent(sql, usize::MAX, accept)?
    } else {
        let channels: Vec<String> = patterns.iter().map(ToString::to_string).collect();
        let select = "SELECT id FROM alert WHERE channel = ANY($1) AND resolved_ms IS NULL";
        sql.query(select, &[&channels])?
    };

    let keys: Vec<String> = alerts.iter().map(ToString::to_string).collect();
    let update = "UPDATE job SET due_ms = now_ms()
        WHERE queue = (SELECT id FROM queue WHERE name = $1) AND key = ANY($2)
            AND due_ms > now_ms() AND NOT is_leased";
    sql.execute(update, &[&TIMER_QUEUE, &keys]).map(drop)
}

/// Deletes occurrences with their timers and their record of deliveries.
pub fn delete(sql: &mut dyn HubLock, ids: &[AlertId]) -> Result<(), Error> {
    if ids.is_empty() {
        return Ok(());
    }
    let keys: Vec<String> = ids.iter().map(ToString::to_string).collect();
    queue::cancel_timers(sql, TIMER_QUEUE, &keys)?;
    sql.execute("DELETE FROM alert WHERE id = ANY($1)", &[&ids])
        .map(drop)
}

/// Makes a resolved alert count toward the history of `tenant`.
pub fn transfer_resolved(sql: &mut dyn HubLock, id: AlertId, tenant: Tenant) -> Result<(), Error> {
    let update = "UPDATE alert SET tenant = $2 WHERE id = $1 AND resolved_ms IS NOT NULL";
    sql.execute(update, &[&id, &tenant.to_string()]).map(drop)
}

/// Deletes a tenant's resolved alerts, except for the `retained` that were resolved last and for
/// those with pending notifications.
pub fn trim_resolved(
    sql: &mut dyn HubLock,
    tenant: Option<Tenant>,
    retained: usize,
) -> Result<(), Error> {
    let select = "SELECT id FROM (
            SELECT id FROM alert WHERE tenant = $1 AND resolved_ms IS NOT NULL
            ORDER BY resolved_ms DESC LIMIT 100 OFFSET $2
        ) AS old
        WHERE NOT EXISTS (SELECT 1 FROM alert_delivery JOIN destination ON destination.queue = destination + 0
            WHERE alert = old.id AND state IN ('queued', 'retrying'))";
    let ids = sql.query(select, &[&tenant_key(tenant), &retained])?;
    delete(sql, &ids)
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

pub(crate) fn delete_by_channel(sql: &mut dyn HubLock, channel: &str) -> Result<(), Error> {
    let ids = sql.query("SELECT id FROM alert WHERE channel = $1", &[&channel])?;
    delete(sql, &ids)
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
    sql.execute(update, &[&alert.id, &alert.round, &(alert.round - 1)])
        .map(drop)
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
    sql.execute(update, &[&id, &state.to_string(), &error])
        .map(drop)
}

/// Returns the id of the latest page about an alert that was sent to a destination.
pub fn latest_sent_page(
    sql: &mut dyn Sql,
    alert: AlertId,
    destination: QueueId,
) -> Result<Option<i64>, Error> {
    let select = "SELECT max(id) FROM alert_delivery
        WHERE alert = $1 AND destination = $2 AND step >= 0 AND state IN ('accepted', 'waiting')";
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
    sql.execute(update, &[&id]).map(drop)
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
    sql.execute(update, &[&id, &attempts, &error])?;
    if error.is_some() {
        // Copy the error to the pages that this one has replaced, so that `add_delivery` can queue
        // them again too.
        let replaced = "UPDATE alert_delivery SET error = $2
            WHERE state = 'canceled' AND error IS NULL AND step >= 0 AND (alert, round, destination)
                = (SELECT alert, round, destination FROM alert_delivery WHERE id = $1)";
        sql.execute(replaced, &[&id, &error])?;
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
    sql.execute(delete, &[&alert])?;
    let insert = "INSERT INTO alert_bundle VALUES ($1, $2, $3, now_ms())
        ON CONFLICT (link) DO UPDATE SET sent_ms = excluded.sent_ms";
    let counted = serde_json::to_string(counted).expect("numbers serialize to JSON");
    sql.execute(insert, &[&link, &alert, &counted]).map(drop)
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
    sql.execute(update, &[&destinations]).map(drop)
}

/// Allows [`add_delivery`] to replace the failed notifications of unresolved alerts on a destination.
pub fn reset_failed_deliveries(sql: &mut dyn HubLock, destination: QueueId) -> Result<(), Error> {
    let update = "UPDATE alert_delivery SET state = 'canceled'
        WHERE alert IN (SELECT id FROM alert WHERE resolved_ms IS NULL AND acked_ms IS NULL)
            AND destination = $1 AND state = 'failed'";
    sql.execute(update, &[&destination]).map(drop)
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

/// Returns the latest `limit` notifications about an alert, oldest first.
pub fn deliveries(
    sql: &mut dyn Sql,
    alert: AlertId,
    limit: usize,
) -> Result<Vec<DeliveryRecord>, Error> {
    let select = select_deliveries!("alert = $1 ORDER BY id DESC LIMIT $2");
    let mut rows = sql.query(select, &[&alert, &limit])?;
    rows.reverse();
    Ok(rows)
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
    sql.execute(delete, &[&alert, &round, &retained]).map(drop)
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

impl FromRow for Alert {
    fn from_row(row: &mut Row) -> Result<Alert, Error> {
        let tenant: String = row.take("tenant")?;
        let reporters: String = row.take("reporters")?;
        let status: Option<PagingStatus> = row.take("paging_status")?;
        let snooze: Option<String> = row.take("snooze")?;
        Ok(Alert {
            id: row.take("id")?,
            channel: row.take("channel")?,
            key: row.take("key")?,
            tenant: (tenant != HUB_TENANT).then(|| Tenant::from_stored(&tenant)),
            token: row.take("token")?,
            opened_by: row.take("opened_by")?,
            opened_at: row.take("opened_ms")?,
            message_id: row.take("message_id")?,
            sender: row.take("sender")?,
            payload: row.take("payload")?,
            is_json: row.take("is_json")?,
            headers: row.take("headers")?,
            priority: row.take("priority")?,
            announced_priority: row.take("announced_priority")?,
            members: row.take("members")?,
            next_news_at: row.take("next_news_ms")?,
            has_deferred_news: row.take("has_deferred_news")?,
            open_count: row.take("open_count")?,
            reporters: reporters.split_whitespace().map(str::to_owned).collect(),
            round: row.take("round")?,
            paging_since: row.take("paging_since_ms")?,
            paused_after_ms: row.take("paused_after_ms")?,
            policy_digest: row.take("policy_digest")?,
            paging: status.zip(row.take("paging_status_ms")?),
            skipped: row.take("skipped")?,
            escalated_by: row.take("escalated_by")?,
            escalated_at: row.take("escalated_ms")?,
            acked_by: row.take("acked_by")?,
            acked_principal: row.take("acked_principal")?,
            acked_at: row.take("acked_ms")?,
            acked_until: row.take("acked_until_ms")?,
            snooze: snooze.and_then(|json| serde_json::from_str(&json).ok()),
            reminded_at: row.take("reminded_ms")?,
            resolved_by: row.take("resolved_by")?,
            resolved_at: row.take("resolved_ms")?,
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
