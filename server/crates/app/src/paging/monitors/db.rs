//! Monitors. A channel or a pattern has at most one. Each of a channel has one timer in
//! [`TIMER_QUEUE`].

use super::condition::Condition;
use super::definition::{Listing, MonitorDefinition, MonitorSchedule, MonitorSource, Recurrence};
use super::monitor::{Monitor, State};
use hubbub_notify::probe::Probe;
use hubbub_shared::Timestamp;
use hubbub_shared::names::Pattern;
use hubbub_shared::principal::Principal;
use hubbub_shared::tenant::Tenant;
use hubbub_store::messages::channels;
use hubbub_store::queue::{self, NewJob};
use hubbub_store::{Error, FromRow, HubLock, Row, Sql, SqlExt, ToParam, feed, prefix_end};
use serde::de::DeserializeOwned;
use serde::{Deserialize, Serialize};
use std::ops::Range;

/// The change feed of the definitions of monitors. Its keys are channels and patterns.
pub(super) const FEED: &str = "monitors";
/// A feed without keys, which advances with the changes that [`changed_since`] does not find: the
/// deletions of rows, and of their history.
pub(super) const DELETIONS: &str = "monitor-deletions";
/// The name of the queue of monitor timers. A timer's key is the monitor's channel.
pub const TIMER_QUEUE: &str = "monitor-timers";

/// A monitor as it is stored, without the effect of changes to the patterns that cover it.
#[derive(Clone)]
pub(crate) struct MonitorRow {
    pub definition: MonitorDefinition,
    pub state: State,
}

impl MonitorRow {
    /// Returns `true` if storing `monitor` would not change the row.
    pub(crate) fn holds(&self, monitor: &Monitor) -> bool {
        self.definition == monitor.definition && self.state == monitor.state
    }
}

/// The column `criteria`: the options that have no column of their own.
#[derive(Default, PartialEq, Serialize, Deserialize)]
#[serde(default)]
struct Criteria {
    expect: Vec<Condition>,
    warn: Vec<Condition>,
    for_s: u64,
    probe: Option<Probe>,
    exclusions: Vec<Pattern>,
    #[serde(skip_serializing_if = "std::ops::Not::not")]
    is_grace_pinned: bool,
    #[serde(skip_serializing_if = "std::ops::Not::not")]
    is_kind_pinned: bool,
    #[serde(skip_serializing_if = "Vec::is_empty")]
    needs: Vec<String>,
    #[serde(skip_serializing_if = "Option::is_none")]
    listing: Option<Listing>,
}

macro_rules! select {
    ($condition:literal) => {
        concat!(
            "SELECT channel, owner, tenant, ping_key, every_s, cron, tz, grace_s, priority,
                created_ms, armed_ms, coalesce(at_ms, success_ms) AS success_ms, excused_ms,
                failure, is_passing, is_down, counts_activity, runs, token, scope, criteria,
                inherits_schedule, verdicts, coalesce(activity_hlc, judged_hlc) AS judged_hlc
            FROM monitor LEFT JOIN monitor_activity USING (channel) WHERE ",
            $condition
        )
    };
}

/// Returns the monitor that somebody has added to a channel or a pattern.
pub fn definition(sql: &mut dyn Sql, channel: &str) -> Result<Option<MonitorDefinition>, Error> {
    let definition = sql.query_opt::<MonitorDefinition>(select!("channel = $1"), &[&channel])?;
    Ok(definition.filter(|definition| definition.source.is_explicit()))
}

/// Returns the row of a pattern or a channel, also if only patterns cover it.
pub(crate) fn find(sql: &mut dyn Sql, channel: &str) -> Result<Option<MonitorRow>, Error> {
    sql.query_opt(select!("channel = $1"), &[&channel])
}

/// Returns the channel of a monitor that has this ping key.
pub fn channel_of_key(sql: &mut dyn Sql, key: &str) -> Result<Option<String>, Error> {
    let select = "SELECT channel FROM monitor WHERE ping_key = $1 LIMIT 1";
    sql.query_opt(select, &[&key])
}

/// Returns the rows of these channels and patterns, in no particular order.
pub(crate) fn load(sql: &mut dyn Sql, channels: &[String]) -> Result<Vec<MonitorRow>, Error> {
    if channels.is_empty() {
        return Ok(Vec::new());
    }
    sql.query(select!("channel = ANY($1)"), &[&channels])
}

/// Like [`load`], without the states.
pub(super) fn definitions(
    sql: &mut dyn Sql,
    channels: &[String],
) -> Result<Vec<MonitorDefinition>, Error> {
    let rows = load(sql, channels)?.into_iter();
    Ok(rows.map(|row| row.definition).collect())
}

/// Returns a number that grows with each [`update`] and [`touch`].
pub(super) fn version(sql: &mut dyn Sql) -> Result<i64, Error> {
    sql.query_one("SELECT coalesce(max(version), 0) FROM monitor", &[])
}

/// Returns the channels whose rows have changed after a [`version`].
pub(super) fn changed_since(sql: &mut dyn Sql, version: i64) -> Result<Vec<String>, Error> {
    let select = "SELECT channel FROM monitor WHERE version > $1 AND scope <> 'pattern'";
    sql.query(select, &[&version])
}

/// Marks the row of a channel as changed.
pub(super) fn touch(sql: &mut dyn HubLock, channel: &str) -> Result<(), Error> {
    let update =
        "UPDATE monitor SET version = (SELECT max(version) + 1 FROM monitor) WHERE channel = $1";
    sql.send(update, &[&channel])
}

/// Returns the monitors of all patterns.
pub fn patterns(sql: &mut dyn Sql) -> Result<Vec<MonitorDefinition>, Error> {
    sql.query(select!("scope = 'pattern'"), &[])
}

/// Returns the monitors that have [`Criteria`].
pub fn with_criteria(sql: &mut dyn Sql) -> Result<Vec<MonitorDefinition>, Error> {
    sql.query(select!("criteria IS NOT NULL"), &[])
}

/// Returns the rows that have a verdict, a blind spot or a tolerated failure.
pub(crate) fn with_tolerances(sql: &mut dyn Sql) -> Result<Vec<MonitorRow>, Error> {
    let select = select!("verdicts LIKE '%since_ms%' OR failure IS NOT NULL");
    sql.query(select, &[])
}

/// Returns the channels and patterns to which somebody has added a monitor: first those that have an
/// unresolved alert, then the others, each in byte order.
pub fn channels(sql: &mut dyn Sql) -> Result<Vec<String>, Error> {
    let select = r#"SELECT channel FROM monitor WHERE scope IN ('channel', 'pattern')
        ORDER BY is_alerting DESC, channel COLLATE "C""#;
    sql.query(select, &[])
}

/// Returns the channels that match a pattern and have a row, in the order of [`channels()`].
pub fn matching(sql: &mut dyn Sql, pattern: &Pattern) -> Result<Vec<String>, Error> {
    let select = r#"SELECT channel FROM monitor
        WHERE scope <> 'pattern' AND channel COLLATE "C" >= $1 AND channel COLLATE "C" < $2
        ORDER BY is_alerting DESC, channel COLLATE "C""#;
    let prefix = pattern.literal_prefix();
    let mut channels: Vec<String> = sql.query(select, &[&prefix, &prefix_end(prefix)])?;
    channels.retain(|channel| pattern.matches(channel));
    Ok(channels)
}

/// Like [`matching`], but returns a single channel without looking for its row.
pub(crate) fn covered_by(sql: &mut dyn Sql, pattern: &Pattern) -> Result<Vec<String>, Error> {
    if pattern.has_wildcards() {
        return matching(sql, pattern);
    }
    Ok(vec![pattern.to_string()])
}

/// Returns the rows of the channels that match a pattern and have an unresolved alert.
pub(crate) fn alerting(sql: &mut dyn Sql, pattern: &Pattern) -> Result<Vec<MonitorRow>, Error> {
    let mut rows: Vec<MonitorRow> =
        sql.query(select!("is_alerting AND scope <> 'pattern'"), &[])?;
    rows.retain(|row| pattern.matches(&row.definition.channel));
    Ok(rows)
}

/// Returns the number of monitored channels without an unresolved alert, and the number with one.
pub fn count_by_state(sql: &mut dyn Sql) -> Result<[u64; 2], Error> {
    let select =
        "SELECT count(CASE WHEN NOT is_alerting THEN 1 END), count(CASE WHEN is_alerting THEN 1 END)
        FROM monitor WHERE scope <> 'pattern'";
    let (up, down) = sql.query_one(select, &[])?;
    Ok([up, down])
}

/// Inserts a row, which [`update`] must complete. A monitor that somebody has added also needs
/// [`update_definition`].
pub fn create(sql: &mut dyn HubLock, monitor: &MonitorDefinition) -> Result<(), Error> {
    let insert = "INSERT INTO monitor (channel, owner, tenant, ping_key, created_ms, grace_s,
            priority, armed_ms, is_passing, is_down, counts_activity, runs)
        VALUES ($1, '', $2, '', $3, 0, 0, 0, false, false, false, '[]')";
    let tenant = monitor.tenant.to_string();
    sql.send(insert, &[&monitor.channel, &tenant, &monitor.created_at])
}

/// Stores the state of an existing monitor, with the options that patterns can change.
pub(crate) fn update(
    sql: &mut dyn HubLock,
    definition: &MonitorDefinition,
    state: &State,
) -> Result<(), Error> {
    let update = "UPDATE monitor SET every_s = $2, cron = $3, tz = $4, grace_s = $5, priority = $6,
            armed_ms = $7, success_ms = $8, excused_ms = $9, failure = $10, is_passing = $11,
            is_down = $12, counts_activity = $13, runs = $14, scope = $15, inherits_schedule = $16,
            verdicts = $17, is_alerting = $18, judged_hlc = $19,
            version = (SELECT max(version) + 1 FROM monitor)
        WHERE channel = $1";
    let schedule = state.schedule.as_ref();
    let scope = match definition.source {
        MonitorSource::Job | MonitorSource::Device | MonitorSource::Probe(_) => "channel",
        MonitorSource::Pattern { .. } => "pattern",
        MonitorSource::Covered => "device",
        MonitorSource::Forgotten => "forgotten",
    };
    let inherits_schedule = definition.schedule.is_none() && !definition.source.is_pattern();
    sql.send(
        update,
        &[
            &definition.channel,
            &schedule.and_then(MonitorSchedule::every_s),
            &schedule.and_then(MonitorSchedule::cron),
            &schedule.and_then(MonitorSchedule::tz),
            &schedule.map_or(0, |schedule| schedule.grace_s),
            &definition.priority,
            &state.armed_at,
            &state.success_at,
            &state.excused_at,
            &state.failure,
            &state.is_passing,
            &state.is_down,
            &!definition.source.is_job(),
            &to_json(&state.runs),
            &scope,
            &inherits_schedule,
            &to_json(&state.verdicts),
            &state.is_alerting(),
            &state.judged_hlc,
        ],
    )?;
    let delete = "DELETE FROM monitor_activity WHERE channel = $1";
    sql.send(delete, &[&definition.channel])
}

/// Stores only [`State::success_at`] and [`State::judged_hlc`], which writes far less than
/// [`update`].
pub(crate) fn update_times(sql: &mut dyn HubLock, monitors: &[Monitor]) -> Result<(), Error> {
    let upsert = "INSERT INTO monitor_activity (channel, at_ms, activity_hlc) VALUES ($1, $2, $3)
        ON CONFLICT (channel) DO UPDATE SET at_ms = $2, activity_hlc = $3";
    let rows = monitors.iter().map(|monitor| {
        vec![
            monitor.definition.channel.to_param(),
            monitor.state.success_at.to_param(),
            monitor.state.judged_hlc.to_param(),
        ]
    });
    sql.execute_many(upsert, &rows.collect::<Vec<_>>())
        .map(drop)
}

/// Stores the [`Criteria`], the ping key, the owner and the token of an existing monitor, and tells
/// the caches of all servers.
pub fn update_definition(sql: &mut dyn HubLock, monitor: &MonitorDefinition) -> Result<(), Error> {
    let update = "UPDATE monitor SET ping_key = $2, owner = $3, token = $4, criteria = $5
        WHERE channel = $1";
    let owner = monitor.owner.as_ref().map(Principal::to_json);
    let criteria = Criteria {
        expect: monitor.expect.clone(),
        warn: monitor.warn.clone(),
        for_s: monitor.for_s,
        probe: monitor.source.probe().cloned(),
        exclusions: monitor.source.exclusions().to_vec(),
        is_grace_pinned: monitor.is_grace_pinned,
        is_kind_pinned: monitor.is_kind_pinned,
        needs: monitor.needs.clone(),
        listing: monitor.listing.clone(),
    };
    sql.send(
        update,
        &[
            &monitor.channel,
            &monitor.ping_key,
            &owner.unwrap_or_default(),
            &monitor.token,
            &(criteria != Criteria::default()).then(|| to_json(&criteria)),
        ],
    )?;
    let delete = "DELETE FROM monitor_need WHERE channel = $1";
    sql.send(delete, &[&monitor.channel])?;
    for cause in &monitor.needs {
        let insert = "INSERT INTO monitor_need (channel, cause) VALUES ($1, $2)";
        sql.send(insert, &[&monitor.channel, cause])?;
    }
    announce(sql, &monitor.channel)
}

/// Returns the channels and patterns whose monitors name one of `causes` in their needs.
pub(crate) fn needing(sql: &mut dyn Sql, causes: &[String]) -> Result<Vec<String>, Error> {
    let select = "SELECT channel FROM monitor_need WHERE cause = ANY($1)";
    sql.query(select, &[&causes])
}

/// Returns the channels that match a pattern, and that a monitor needs.
pub(crate) fn needed(sql: &mut dyn Sql, pattern: &Pattern) -> Result<Vec<String>, Error> {
    let mut causes: Vec<String> = sql.query("SELECT DISTINCT cause FROM monitor_need", &[])?;
    causes.retain(|cause| pattern.matches(cause));
    Ok(causes)
}

fn announce(sql: &mut dyn HubLock, channel: &str) -> Result<(), Error> {
    feed::record(sql, FEED, Some(to_json(&channel))).map(drop)
}

/// Records a channel that a pattern has left out for lack of quota, unless one is recorded already.
pub fn set_left_out(sql: &mut dyn HubLock, pattern: &str, channel: &str) -> Result<(), Error> {
    let update = "UPDATE monitor SET left_out = $2 WHERE channel = $1 AND left_out IS NULL";
    sql.send(update, &[&pattern, &channel])
}

/// Reverts [`set_left_out`].
pub fn clear_left_out(sql: &mut dyn HubLock, pattern: &str) -> Result<(), Error> {
    let update = "UPDATE monitor SET left_out = NULL WHERE channel = $1 AND left_out IS NOT NULL";
    sql.send(update, &[&pattern])
}

/// Returns each pattern that has left out a channel, with its tenant and that channel.
pub fn left_out(sql: &mut dyn Sql) -> Result<Vec<(String, Tenant, String)>, Error> {
    let select = "SELECT channel, tenant, left_out FROM monitor
        WHERE scope = 'pattern' AND left_out IS NOT NULL ORDER BY channel";
    sql.query(select, &[])
}

/// Returns the monitors of the first `limit` timers that are due within `period` and not leased.
pub(crate) fn with_timer_in(
    sql: &mut dyn Sql,
    period: Range<Timestamp>,
    limit: usize,
) -> Result<Vec<MonitorRow>, Error> {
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
    monitor: &MonitorDefinition,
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

/// Makes the timers of the channels that match a pattern due, so that a change of its monitor takes
/// effect on them.
pub fn expedite_timers(sql: &mut dyn HubLock, pattern: &Pattern) -> Result<(), Error> {
    let channels = covered_by(sql, pattern)?;
    // `+ 0` keeps SQLite from reading all timers through the index of due times.
    let update = "UPDATE job SET due_ms = now_ms()
        WHERE queue = (SELECT id FROM queue WHERE name = $1) AND key = ANY($2)
            AND due_ms + 0 > now_ms() AND NOT is_leased";
    sql.send(update, &[&TIMER_QUEUE, &channels])
}

/// Deletes the row of a channel or a pattern, with its timer. If somebody has added the channel's
/// monitor, the transaction must have declared a [`hubbub_store::WriteIntent`] for the channel.
pub fn delete(sql: &mut dyn HubLock, channel: &str) -> Result<(), Error> {
    let delete = "DELETE FROM monitor WHERE channel = $1 RETURNING scope";
    let Some(scope) = sql.query_opt::<String>(delete, &[&channel])? else {
        return Ok(());
    };
    feed::advance(sql, DELETIONS)?;
    queue::cancel_timers(sql, TIMER_QUEUE, &[channel.to_owned()])?;
    match &*scope {
        "channel" => channels::set_monitored(sql, channel, false)?,
        "pattern" => {}
        _ => return Ok(()),
    }
    sql.request_scrub();
    announce(sql, channel)
}

/// The owner of a monitor.
pub struct MonitorOwner {
    pub channel: String,
    pub owner: Principal,
    /// See [`MonitorDefinition::token`].
    pub token: Option<String>,
    pub has_ping_url: bool,
}

/// Returns the owners of the monitors that somebody has added.
pub fn owners(sql: &mut dyn Sql) -> Result<Vec<MonitorOwner>, Error> {
    let select = "SELECT channel, owner, token, ping_key <> '' FROM monitor
        WHERE scope IN ('channel', 'pattern') ORDER BY channel";
    let rows = sql.query(select, &[])?.into_iter();
    let owners = rows.map(|(channel, owner, token, has_ping_url)| MonitorOwner {
        channel,
        owner,
        token,
        has_ping_url,
    });
    Ok(owners.collect())
}

/// Gives the monitors of `owner` to `new_owner`.
pub fn transfer(
    sql: &mut dyn HubLock,
    owner: &Principal,
    new_owner: &Principal,
) -> Result<(), Error> {
    let update = "UPDATE monitor SET owner = $2 WHERE owner = $1 RETURNING channel, scope";
    let rows = sql.query::<(String, String)>(update, &[&owner.to_json(), &new_owner.to_json()])?;
    // The devices of a pattern have the owner that the caches know.
    for (pattern, _) in rows.iter().filter(|(_, scope)| scope == "pattern") {
        announce(sql, pattern)?;
    }
    Ok(())
}

impl FromRow for MonitorDefinition {
    fn from_row(row: &mut Row) -> Result<MonitorDefinition, Error> {
        MonitorRow::from_row(row).map(|row| row.definition)
    }
}

impl FromRow for MonitorRow {
    fn from_row(row: &mut Row) -> Result<MonitorRow, Error> {
        let criteria: Option<String> = row.take("criteria")?;
        let criteria: Criteria = from_json(criteria.as_deref().unwrap_or("{}"))?;
        let scope: String = row.take("scope")?;
        let source = match (&*scope, criteria.probe) {
            ("channel", Some(probe)) => MonitorSource::Probe(probe),
            ("channel", None) if row.take("counts_activity")? => MonitorSource::Device,
            ("channel", None) => MonitorSource::Job,
            ("pattern", _) => MonitorSource::Pattern {
                exclusions: criteria.exclusions,
            },
            ("device", _) => MonitorSource::Covered,
            ("forgotten", _) => MonitorSource::Forgotten,
            _ => return Err(Error::corrupt(scope)),
        };

        let tz = row.take("tz")?;
        let times = match row.take("cron")? {
            Some(expression) => Some(Recurrence::Cron { expression, tz }),
            None => row.take::<Option<u64>>("every_s")?.map(Recurrence::Every),
        };
        let grace_s = row.take("grace_s")?;
        let schedule = times.map(|times| MonitorSchedule { times, grace_s });
        let inherits_schedule: bool = row.take("inherits_schedule")?;

        let definition = MonitorDefinition {
            channel: row.take("channel")?,
            source,
            is_kind_pinned: criteria.is_kind_pinned,
            schedule: schedule.clone().filter(|_| !inherits_schedule),
            is_grace_pinned: criteria.is_grace_pinned,
            expect: criteria.expect,
            warn: criteria.warn,
            for_s: criteria.for_s,
            priority: row.take("priority")?,
            needs: criteria.needs,
            listing: criteria.listing,
            owner: Principal::from_json(&row.take::<String>("owner")?),
            token: row.take("token")?,
            ping_key: row.take("ping_key")?,
            tenant: row.take("tenant")?,
            created_at: row.take("created_ms")?,
        };
        let state = State {
            schedule,
            armed_at: row.take("armed_ms")?,
            success_at: row.take("success_ms")?,
            excused_at: row.take("excused_ms")?,
            failure: row.take("failure")?,
            is_passing: row.take("is_passing")?,
            is_down: row.take("is_down")?,
            runs: from_json(&row.take::<String>("runs")?)?,
            verdicts: from_json(&row.take::<String>("verdicts")?)?,
            judged_hlc: row.take("judged_hlc")?,
        };
        Ok(MonitorRow { definition, state })
    }
}

fn to_json(value: &impl Serialize) -> String {
    serde_json::to_string(value).expect("the parts of a monitor serialize to JSON")
}

fn from_json<T: DeserializeOwned>(json: &str) -> Result<T, Error> {
    serde_json::from_str(json).map_err(|error| Error::other(format!("invalid monitor: {error}")))
}
