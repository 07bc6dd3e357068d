//! Stores alerts.
//!
//! A row is one *occurrence* of an alert, from opening to resolution. Each has one timer in
//! [`TIMER_QUEUE`].

mod deliveries;

pub use self::deliveries::*;

use super::question::Question;
use hubbub_shared::Timestamp;
use hubbub_shared::encoding::Payload;
use hubbub_shared::message::Headers;
use hubbub_shared::message::alert::{self as header, AlertState};
use hubbub_shared::names::{HUB_ALERTS, HUB_SENDER, Pattern};
use hubbub_shared::principal::Principal;
use hubbub_shared::protocol::delivery::PagingStatus;
use hubbub_shared::tenant::Tenant;
use hubbub_store::queue::{self, NewJob};
use hubbub_store::{Error, FromRow, HubLock, Row, Sql, SqlExt};
use serde::{Deserialize, Serialize};
use std::collections::BTreeSet;
use std::iter;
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
    /// Set if the alert waits for an answer, or has done so.
    pub question: Option<Question>,
}

impl Alert {
    /// Returns `true` if the alert's messages have the header [`header::MONITOR`].
    pub(crate) fn has_monitor_header(&self) -> bool {
        self.headers().get(header::MONITOR).is_some()
    }

    /// Returns `true` if the alert neither repeats nor escalates, because it only says that a monitor
    /// lacks usable values.
    pub(crate) fn notifies_once(&self) -> bool {
        self.key == header::BLIND_KEY && self.has_monitor_header()
    }

    /// Returns `true` if a monitor has resolved its own alert.
    pub(crate) fn has_recovered(&self) -> bool {
        self.resolved_by.as_deref() == Some(HUB_SENDER)
            && (self.key == header::HEARTBEAT_KEY || self.has_monitor_header())
    }

    /// Returns `true` if a monitor has resolved its own alert within [`MAX_BRIEF_FAULT`], as after
    /// a single bad reading. Its first pages are still sent, or nobody would learn of the fault.
    pub(crate) fn is_brief_fault(&self) -> bool {
        self.has_recovered()
            && self.resolved_at <= Some(self.opened_at + MAX_BRIEF_FAULT)
            && self.acked_at.is_none()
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

macro_rules! select {
    ($condition:literal) => {
        concat!(
            "SELECT id, channel, key, tenant, opened_by, opened_ms, message_id, payload, is_json,
                headers, priority, members, open_count, round, paging_since_ms, acked_by, acked_ms,
                acked_until_ms, resolved_by, resolved_ms, sender, reporters, acked_principal,
                paging_status, paging_status_ms, announced_priority, next_news_ms,
                has_deferred_news, skipped, paused_after_ms, policy_digest, reminded_ms,
                escalated_by, escalated_ms, token, snooze, question
            FROM alert WHERE ",
            $condition
        )
    };
}

/// The condition that an alert, outside the channel `$2`, has paged nobody since the time `$1`. The
/// asker of a question learns that by itself.
macro_rules! is_unpaged {
    () => {
        "paging_status = 'nobody' AND paging_status_ms <= $1 AND channel <> $2 AND question IS NULL"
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
    sql.send(update, &[&id])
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
        "resolved_ms IS NULL AND paging_status = 'active' AND channel <> $2 AND question IS NULL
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
            snooze = $26, question = $27
        WHERE id = $1";
    let snooze = alert.snooze.as_ref().map(serde_json::to_string);
    let question = alert.question.as_ref().map(serde_json::to_string);
    sql.send(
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
            &question.and_then(Result::ok),
        ],
    )
}

/// Stores [`Alert::paging`] and [`Alert::skipped`], which [`update`] does not.
pub fn update_paging(sql: &mut dyn HubLock, alert: &Alert) -> Result<(), Error> {
    let update = "UPDATE alert SET paging_status = $2, paging_status_ms = $3, skipped = $4
        WHERE id = $1";
    let (status, at) = alert.paging.unzip();
    let status = status.map(|status| status.to_string());
    sql.send(update, &[&alert.id, &status, &at, &alert.skipped])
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

/// Returns the ids of the unresolved alerts whose channel matches one of `patterns`.
pub(crate) fn matching(
    sql: &mut dyn Sql,
    patterns: &[Pattern],
) -> Result<BTreeSet<AlertId>, Error> {
    let (wildcards, channels): (Vec<_>, Vec<_>) =
        patterns.iter().partition(|pattern| pattern.has_wildcards());
    let channels = Vec::from_iter(channels.iter().map(ToString::to_string));
    let select = "SELECT id FROM alert WHERE channel = ANY($1) AND resolved_ms IS NULL";
    let mut ids = BTreeSet::from_iter(sql.query::<AlertId>(select, &[&channels])?);

    // One scan serves all wildcards. The database drops the rows that lack their common prefix.
    let prefixes = wildcards.iter().map(|pattern| pattern.literal_prefix());
    let common = prefixes.reduce(|common, prefix| {
        let equal = iter::zip(common.bytes(), prefix.bytes()).take_while(|(a, b)| a == b);
        &common[..common.floor_char_boundary(equal.count())]
    });
    if let Some(prefix) = common {
        let select =
            "SELECT id, channel FROM alert WHERE resolved_ms IS NULL AND strpos(channel, $1) = 1";
        for (id, channel) in sql.query::<(AlertId, String)>(select, &[&prefix])? {
            if wildcards.iter().any(|pattern| pattern.matches(&channel)) {
                ids.insert(id);
            }
        }
    }
    Ok(ids)
}

/// Makes the timers of the unresolved alerts whose channel matches one of `patterns` due now.
///
/// Timers that are already due or claimed keep their place in the queue. Otherwise, repeated calls
/// could postpone them forever.
pub fn expedite_timers(sql: &mut dyn HubLock, patterns: &[Pattern]) -> Result<(), Error> {
    let alerts = matching(sql, patterns)?;
    let keys: Vec<String> = alerts.iter().map(ToString::to_string).collect();
    // `+ 0` keeps SQLite from reading all timers through the index of due times.
    let update = "UPDATE job SET due_ms = now_ms()
        WHERE queue = (SELECT id FROM queue WHERE name = $1) AND key = ANY($2)
            AND due_ms + 0 > now_ms() AND NOT is_leased";
    sql.send(update, &[&TIMER_QUEUE, &keys])
}

/// Deletes occurrences with their timers and their record of deliveries.
pub fn delete(sql: &mut dyn HubLock, ids: &[AlertId]) -> Result<(), Error> {
    if ids.is_empty() {
        return Ok(());
    }
    let keys: Vec<String> = ids.iter().map(ToString::to_string).collect();
    queue::cancel_timers(sql, TIMER_QUEUE, &keys)?;
    sql.send("DELETE FROM alert WHERE id = ANY($1)", &[&ids])
}

/// Makes an alert count toward the history of `tenant`. It must be resolved.
pub fn transfer_resolved(sql: &mut dyn HubLock, id: AlertId, tenant: Tenant) -> Result<(), Error> {
    // With a condition on `resolved_ms`, PostgreSQL may scan the index of all resolved alerts.
    let update = "UPDATE alert SET tenant = $2 WHERE id = $1";
    sql.send(update, &[&id, &tenant.to_string()])
}

/// Deletes a tenant's resolved alerts, except for the `retained` that were resolved last and for
/// those with pending notifications. The cost is linear in `retained`.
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

pub(crate) fn delete_by_channel(sql: &mut dyn HubLock, channel: &str) -> Result<(), Error> {
    let ids = sql.query("SELECT id FROM alert WHERE channel = $1", &[&channel])?;
    delete(sql, &ids)
}

impl FromRow for Alert {
    fn from_row(row: &mut Row) -> Result<Alert, Error> {
        let tenant: String = row.take("tenant")?;
        let reporters: String = row.take("reporters")?;
        let status: Option<PagingStatus> = row.take("paging_status")?;
        let snooze: Option<String> = row.take("snooze")?;
        let question: Option<String> = row.take("question")?;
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
            question: question.and_then(|json| serde_json::from_str(&json).ok()),
        })
    }
}
