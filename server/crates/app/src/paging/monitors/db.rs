//! Monitors. A channel has at most one, and each has one timer in [`TIMER_QUEUE`].

use hubbub_shared::Timestamp;
use hubbub_shared::principal::Principal;
use hubbub_shared::protocol::delivery::RunStatus;
use hubbub_shared::tenant::Tenant;
use hubbub_store::messages::channels;
use hubbub_store::queue::{self, NewJob};
use hubbub_store::{Error, FromRow, HubLock, Row, Sql, SqlExt, ToParam};
use serde::{Deserialize, Serialize};
use std::ops::Range;

/// The name of the queue of monitor timers. A timer's key is the monitor's channel.
pub const TIMER_QUEUE: &str = "monitor-timers";

/// A stored monitor.
#[derive(Clone, Default, PartialEq, Eq)]
pub struct Monitor {
    pub channel: String,
    /// The principal that has created the ping key and may change the monitor. `None` if the stored
    /// value is corrupt.
    pub owner: Option<Principal>,
    /// The ID of the token with which `owner` has created the ping key.
    pub token: Option<String>,
    /// The tenant whose quota the monitor counts toward.
    pub tenant: Tenant,
    /// The secret in the monitor's ping URL.
    pub ping_key: String,
    /// Whether the messages of devices and programs count as signs of life, besides pings.
    pub counts_activity: bool,
    /// The expected interval between messages, in seconds. `None` if `cron` is set.
    pub every_s: Option<u64>,
    pub cron: Option<String>,
    /// The IANA time zone of `cron`.
    pub tz: Option<String>,
    pub grace_s: u64,
    /// The priority of the monitor's alert.
    pub priority: u8,
    pub created_at: Timestamp,
    /// When the monitor was created or rescheduled, its alert was resolved by hand, or the run of an
    /// early ping was due. The next message is expected relative to the later of this and
    /// `success_at`.
    pub armed_at: Timestamp,
    /// When the last sign of life arrived.
    pub success_at: Option<Timestamp>,
    /// The time up to which runs are excused, if an outage has excused one since the last success.
    pub excused_at: Option<Timestamp>,
    /// The description of a reported failure that has not opened the alert yet.
    pub failure: Option<String>,
    /// Whether a sign of life has arrived since the last failure or missed deadline.
    pub is_passing: bool,
    /// Whether the monitor has opened its alert, and the alert is unresolved.
    pub is_down: bool,
    /// The latest runs, oldest first.
    pub runs: Vec<Run>,
}

/// A run of a monitored job. See [`hubbub_shared::protocol::delivery::RunInfo`].
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Run {
    #[serde(rename = "at_ms")]
    pub at: Timestamp,
    pub status: RunStatus,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub duration_ms: Option<u64>,
    /// The ID that the job has given the run. It is kept only while the run is in progress.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub id: Option<String>,
}

macro_rules! select {
    ($condition:literal) => {
        concat!(
            "SELECT channel, owner, tenant, ping_key, every_s, cron, tz, grace_s, priority,
                created_ms, armed_ms, coalesce(at_ms, success_ms) AS success_ms, excused_ms,
                failure, is_passing, is_down, counts_activity, runs, token
            FROM monitor LEFT JOIN monitor_activity USING (channel) WHERE ",
            $condition
        )
    };
}

/// Returns a channel's monitor.
pub fn get(sql: &mut dyn Sql, channel: &str) -> Result<Option<Monitor>, Error> {
    sql.query_opt(select!("channel = $1"), &[&channel])
}

/// Returns the monitors of these channels, in no particular order.
pub fn load(sql: &mut dyn Sql, channels: &[String]) -> Result<Vec<Monitor>, Error> {
    sql.query(select!("channel = ANY($1)"), &[&channels])
}

/// Returns the channels of all monitors: first those that are down, then the others, each in byte
/// order.
pub fn channels(sql: &mut dyn Sql) -> Result<Vec<String>, Error> {
    let select = r#"SELECT channel FROM monitor ORDER BY is_down DESC, channel COLLATE "C""#;
    sql.query(select, &[])
}

/// Returns the number of monitors that are not down, and the number that are.
pub fn count_by_state(sql: &mut dyn Sql) -> Result<[u64; 2], Error> {
    let select =
        "SELECT count(CASE WHEN NOT is_down THEN 1 END), count(CASE WHEN is_down THEN 1 END)
        FROM monitor";
    let (up, down) = sql.query_one(select, &[])?;
    Ok([up, down])
}

/// Stores a new monitor. The channel's row must exist, and the transaction must have declared a
/// [`hubbub_store::WriteIntent`] for it.
pub fn create(sql: &mut dyn HubLock, monitor: &Monitor) -> Result<(), Error> {
    let insert = "INSERT INTO monitor (channel, owner, tenant, ping_key, created_ms, grace_s,
            priority, armed_ms, is_passing, is_down, counts_activity, runs)
        VALUES ($1, '', $2, '', $3, 0, 0, 0, false, false, false, '[]')";
    let tenant = monitor.tenant.to_string();
    sql.execute(insert, &[&monitor.channel, &tenant, &monitor.created_at])?;
    set_ping_key(sql, monitor)?;
    update(sql, monitor)?;
    channels::set_monitored(sql, &monitor.channel, true)
}

/// Stores the schedule and state of an existing monitor.
pub fn update(sql: &mut dyn HubLock, monitor: &Monitor) -> Result<(), Error> {
    let update = "UPDATE monitor SET every_s = $2, cron = $3, tz = $4, grace_s = $5, priority = $6,
            armed_ms = $7, success_ms = $8, excused_ms = $9, failure = $10, is_passing = $11,
            is_down = $12, counts_activity = $13, runs = $14
        WHERE channel = $1";
    let runs = serde_json::to_string(&monitor.runs).expect("runs serialize to JSON");
    sql.execute(
        update,
        &[
            &monitor.channel,
            &monitor.every_s,
            &monitor.cron,
            &monitor.tz,
            &monitor.grace_s,
            &monitor.priority,
            &monitor.armed_at,
            &monitor.success_at,
            &monitor.excused_at,
            &monitor.failure,
            &monitor.is_passing,
            &monitor.is_down,
            &monitor.counts_activity,
            &runs,
        ],
    )?;
    let delete = "DELETE FROM monitor_activity WHERE channel = $1";
    sql.execute(delete, &[&monitor.channel]).map(drop)
}

/// Stores only [`Monitor::success_at`], which writes far less than [`update`].
pub fn update_success(sql: &mut dyn HubLock, monitors: &[Monitor]) -> Result<(), Error> {
    let upsert = "INSERT INTO monitor_activity (channel, at_ms) VALUES ($1, $2)
        ON CONFLICT (channel) DO UPDATE SET at_ms = $2";
    let rows = monitors
        .iter()
        .map(|it| vec![it.channel.to_param(), it.success_at.to_param()]);
    sql.execute_many(upsert, &rows.collect::<Vec<_>>())
        .map(drop)
}

/// Returns the monitors of the first `limit` timers that are due within `period` and not leased.
pub fn with_timer_in(
    sql: &mut dyn Sql,
    period: Range<Timestamp>,
    limit: usize,
) -> Result<Vec<Monitor>, Error> {
    let select = "SELECT key FROM job
        WHERE queue = (SELECT id FROM queue WHERE name = $1) AND due_ms > $2 AND due_ms < $3
            AND NOT is_leased
        ORDER BY due_ms LIMIT $4";
    let channels: Vec<String> =
        sql.query(select, &[&TIMER_QUEUE, &period.start, &period.end, &limit])?;
    load(sql, &channels)
}

/// Sets a monitor's timer to `due_at`, or to now.
pub fn set_timer(
    sql: &mut dyn HubLock,
    monitor: &Monitor,
    due_at: Option<Timestamp>,
) -> Result<(), Error> {
    let timer = NewJob {
        key: Some(&monitor.channel),
        channel: Some(&monitor.channel),
        due_at,
        priority: monitor.priority,
        ..NewJob::default()
    };
    queue::set_timer(sql, TIMER_QUEUE, timer)
}

/// Deletes a channel's monitor with its timer. The transaction must have declared a
/// [`hubbub_store::WriteIntent`] for the channel.
pub fn delete(sql: &mut dyn HubLock, channel: &str) -> Result<(), Error> {
    if sql.execute("DELETE FROM monitor WHERE channel = $1", &[&channel])? == 0 {
        return Ok(());
    }
    sql.request_scrub();
    queue::cancel_timers(sql, TIMER_QUEUE, &[channel.to_owned()])?;
    channels::set_monitored(sql, channel, false)
}

/// Returns the channel, [`Monitor::owner`] and [`Monitor::token`] of every monitor.
pub fn owners(sql: &mut dyn Sql) -> Result<Vec<(String, Principal, Option<String>)>, Error> {
    let select = "SELECT channel, owner, token FROM monitor ORDER BY channel";
    sql.query(select, &[])
}

/// Stores the ping key, the owner and the token of an existing monitor.
pub fn set_ping_key(sql: &mut dyn HubLock, it: &Monitor) -> Result<(), Error> {
    let update = "UPDATE monitor SET ping_key = $2, owner = $3, token = $4 WHERE channel = $1";
    let owner = it.owner.as_ref().map_or(String::new(), Principal::to_json);
    sql.execute(update, &[&it.channel, &it.ping_key, &owner, &it.token])
        .map(drop)
}

/// Gives the monitors of `owner` to `new_owner`.
pub fn transfer(
    sql: &mut dyn HubLock,
    owner: &Principal,
    new_owner: &Principal,
) -> Result<(), Error> {
    let update = "UPDATE monitor SET owner = $2 WHERE owner = $1";
    sql.execute(update, &[&owner.to_json(), &new_owner.to_json()])
        .map(drop)
}

impl FromRow for Monitor {
    fn from_row(row: &mut Row) -> Result<Monitor, Error> {
        Ok(Monitor {
            channel: row.take("channel")?,
            owner: Principal::from_json(&row.take::<String>("owner")?),
            token: row.take("token")?,
            tenant: row.take("tenant")?,
            ping_key: row.take("ping_key")?,
            every_s: row.take("every_s")?,
            cron: row.take("cron")?,
            tz: row.take("tz")?,
            grace_s: row.take("grace_s")?,
            priority: row.take("priority")?,
            created_at: row.take("created_ms")?,
            armed_at: row.take("armed_ms")?,
            success_at: row.take("success_ms")?,
            excused_at: row.take("excused_ms")?,
            failure: row.take("failure")?,
            is_passing: row.take("is_passing")?,
            is_down: row.take("is_down")?,
            counts_activity: row.take("counts_activity")?,
            runs: serde_json::from_str(&row.take::<String>("runs")?)
                .map_err(|error| Error::other(format!("invalid runs: {error}")))?,
        })
    }
}
