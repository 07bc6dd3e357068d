//! Monitors. A channel or a pattern has at most one. Each of a channel has one timer in
//! [`TIMER_QUEUE`].

use super::condition::Condition;
use super::rules::{Rule, RuleState, RuleSubject, WARNING_PRIORITY};
use hubbub_notify::probe::Probe;
use hubbub_shared::Timestamp;
use hubbub_shared::message::id::Hlc;
use hubbub_shared::names::Pattern;
use hubbub_shared::principal::Principal;
use hubbub_shared::protocol::delivery::RunStatus;
use hubbub_shared::tenant::Tenant;
use hubbub_store::messages::channels;
use hubbub_store::queue::{self, NewJob};
use hubbub_store::{Error, FromRow, HubLock, Row, Sql, SqlExt, ToParam, feed, prefix_end};
use serde::de::DeserializeOwned;
use serde::{Deserialize, Serialize};
use std::collections::BTreeMap;
use std::ops::Range;

/// The change feed of the definitions of monitors. Its keys are channels and patterns.
pub(super) const FEED: &str = "monitors";
/// The name of the queue of monitor timers. A timer's key is the monitor's channel.
pub const TIMER_QUEUE: &str = "monitor-timers";

/// A stored monitor.
#[derive(Clone, Default, PartialEq, Eq)]
pub struct Monitor {
    /// The channel or the pattern.
    pub channel: String,
    pub(crate) scope: Scope,
    pub(crate) criteria: Criteria,
    /// The principal that has created the ping key and may change the monitor. `None` if the stored
    /// value is corrupt.
    pub owner: Option<Principal>,
    /// The ID of the token with which `owner` has created the ping key.
    pub token: Option<String>,
    /// The tenant whose quota the monitor counts toward.
    pub tenant: Tenant,
    /// The secret in the monitor's ping URL. It is empty for a probe, a pattern and its devices.
    pub ping_key: String,
    /// Whether the messages of devices and programs count as signs of life, besides pings.
    pub counts_activity: bool,
    /// The expected interval between messages, in seconds. `None` if `cron` is set, or if silence is
    /// no fault.
    pub every_s: Option<u64>,
    pub cron: Option<String>,
    /// The IANA time zone of `cron`.
    pub tz: Option<String>,
    pub grace_s: u64,
    /// Whether the monitor has no schedule of its own, so that the fields above are a pattern's.
    pub inherits_schedule: bool,
    /// The priority of the monitor's alerts, except for warnings.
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
    /// Whether the monitor has opened its alert for a missed deadline or a failed job, and the alert
    /// is unresolved.
    pub is_down: bool,
    /// The latest runs, oldest first.
    pub runs: Vec<Run>,
    pub(crate) verdicts: Verdicts,
    /// Every rule has been judged by the reading with this ID, or by a later one.
    pub judged_hlc: Hlc,
    /// The monitor's own rules and those of patterns. They are not stored, but set by
    /// [`super::patterns::PatternMonitors::apply`].
    pub(crate) rules: Vec<Rule>,
}

/// Why a row exists.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub(crate) enum Scope {
    /// Somebody has added a monitor to this channel.
    #[default]
    Channel,
    /// Somebody has added a monitor to this pattern.
    Pattern,
    /// Only patterns cover this channel.
    Device,
    /// Nothing covers this channel any longer. Its timer resolves its alerts, and deletes the row.
    Forgotten,
}

/// The options of a monitor besides its schedule.
#[derive(Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub(crate) struct Criteria {
    pub expect: Vec<Condition>,
    /// Conditions whose alerts have [`WARNING_PRIORITY`].
    pub warn: Vec<Condition>,
    /// How long a fault must last before its alert opens, in seconds.
    pub for_s: u64,
    pub probe: Option<Probe>,
    /// The channels that a pattern does not cover.
    pub exclusions: Vec<Pattern>,
}

/// The state that a monitor derives from its readings.
#[derive(Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub(crate) struct Verdicts {
    /// The state of each rule that has had a usable value, by the key of its alert.
    pub rules: BTreeMap<String, RuleState>,
    /// If the latest reading had no usable value, a sentence that says so.
    pub unusable: Option<String>,
    /// When the job first reported the [`Monitor::failure`].
    #[serde(rename = "failed_ms")]
    pub failed_at: Timestamp,
}

impl Scope {
    const ALL: [Scope; 4] = [
        Scope::Channel,
        Scope::Pattern,
        Scope::Device,
        Scope::Forgotten,
    ];

    fn as_str(self) -> &'static str {
        match self {
            Scope::Channel => "channel",
            Scope::Pattern => "pattern",
            Scope::Device => "device",
            Scope::Forgotten => "forgotten",
        }
    }

    /// Returns `true` if somebody has added the monitor.
    pub(crate) fn is_explicit(self) -> bool {
        matches!(self, Scope::Channel | Scope::Pattern)
    }
}

impl Monitor {
    pub(crate) fn is_probe(&self) -> bool {
        self.criteria.probe.is_some()
    }

    /// Returns `true` if silence is a fault.
    pub(crate) fn has_schedule(&self) -> bool {
        self.every_s.is_some() || self.cron.is_some()
    }

    /// Returns `true` if any of the monitor's alerts is unresolved.
    pub(crate) fn is_alerting(&self) -> bool {
        self.is_down || self.verdicts.rules.values().any(|state| state.is_open)
    }

    /// Copies the schedule of `source`. The clock restarts only if the times differ, because
    /// configuration management adds the same monitor again and again.
    pub(crate) fn set_schedule(&mut self, source: &Monitor, now: Timestamp) {
        if self.every_s != source.every_s || self.cron != source.cron || self.tz != source.tz {
            self.armed_at = now;
        }
        self.every_s = source.every_s;
        self.cron.clone_from(&source.cron);
        self.tz.clone_from(&source.tz);
        self.grace_s = source.grace_s;
    }

    /// Returns the monitor's own conditions.
    pub(crate) fn conditions(&self) -> impl Iterator<Item = &Condition> {
        self.criteria.expect.iter().chain(&self.criteria.warn)
    }

    /// Returns the rules that follow from the monitor's own criteria.
    pub(crate) fn own_rules(&self) -> Vec<Rule> {
        let Criteria { expect, warn, .. } = &self.criteria;
        let mut errors = Vec::from_iter(expect.iter().cloned().map(RuleSubject::Condition));
        let mut warnings = Vec::from_iter(warn.iter().cloned().map(RuleSubject::Condition));
        if self.is_probe() {
            errors.insert(0, RuleSubject::Probe);
            warnings.push(RuleSubject::Certificate);
        }

        let errors = errors.into_iter().map(|subject| self.rule(subject, false));
        let warnings = warnings.into_iter().map(|subject| self.rule(subject, true));
        errors.chain(warnings).collect()
    }

    fn rule(&self, subject: RuleSubject, is_warning: bool) -> Rule {
        Rule {
            subject,
            priority: if is_warning {
                WARNING_PRIORITY
            } else {
                self.priority
            },
            is_warning,
            for_s: self.criteria.for_s,
            pattern: None,
            is_probed: self.is_probe(),
            is_scheduled: !self.inherits_schedule,
        }
    }

    /// Returns the rules that apply, each with its state. Those of a pattern apply once the device
    /// has sent their field.
    pub(crate) fn active_rules(&self) -> impl Iterator<Item = (&Rule, Option<&RuleState>)> {
        self.rules.iter().filter_map(|rule| {
            let state = self.verdicts.rules.get(rule.key());
            // Every device sends the whole reading.
            let needs_no_field = self.scope == Scope::Device
                && rule.condition().is_some_and(|it| it.field.is_none());
            (rule.pattern.is_none() || state.is_some() || needs_no_field).then_some((rule, state))
        })
    }

    /// Returns `true` if only patterns have covered the channel, and none of them checks it now.
    pub(crate) fn is_obsolete(&self) -> bool {
        !self.scope.is_explicit() && !self.has_schedule() && self.active_rules().next().is_none()
    }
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
                failure, is_passing, is_down, counts_activity, runs, token, scope, criteria,
                inherits_schedule, verdicts, coalesce(activity_hlc, judged_hlc) AS judged_hlc
            FROM monitor LEFT JOIN monitor_activity USING (channel) WHERE ",
            $condition
        )
    };
}

/// Returns the monitor that somebody has added to a channel or a pattern.
pub fn get(sql: &mut dyn Sql, channel: &str) -> Result<Option<Monitor>, Error> {
    Ok(find(sql, channel)?.filter(|monitor| monitor.scope.is_explicit()))
}

/// Like [`get`], but also returns the row of a channel that only patterns cover.
pub fn find(sql: &mut dyn Sql, channel: &str) -> Result<Option<Monitor>, Error> {
    sql.query_opt(select!("channel = $1"), &[&channel])
}

/// Returns the channel of a monitor that has this ping key.
pub fn channel_of_key(sql: &mut dyn Sql, key: &str) -> Result<Option<String>, Error> {
    let select = "SELECT channel FROM monitor WHERE ping_key = $1 LIMIT 1";
    sql.query_opt(select, &[&key])
}

/// Returns the rows of these channels and patterns, in no particular order.
pub fn load(sql: &mut dyn Sql, channels: &[String]) -> Result<Vec<Monitor>, Error> {
    sql.query(select!("channel = ANY($1)"), &[&channels])
}

/// Returns the monitors of all patterns.
pub fn patterns(sql: &mut dyn Sql) -> Result<Vec<Monitor>, Error> {
    sql.query(select!("scope = 'pattern'"), &[])
}

/// Returns the monitors that have [`Criteria`].
pub fn with_criteria(sql: &mut dyn Sql) -> Result<Vec<Monitor>, Error> {
    sql.query(select!("criteria IS NOT NULL"), &[])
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

/// Returns the number of monitored channels without an unresolved alert, and the number with one.
pub fn count_by_state(sql: &mut dyn Sql) -> Result<[u64; 2], Error> {
    let select =
        "SELECT count(CASE WHEN NOT is_alerting THEN 1 END), count(CASE WHEN is_alerting THEN 1 END)
        FROM monitor WHERE scope <> 'pattern'";
    let (up, down) = sql.query_one(select, &[])?;
    Ok([up, down])
}

/// Stores a new row. A monitor that somebody has added also needs [`update_definition`].
pub fn create(sql: &mut dyn HubLock, monitor: &Monitor) -> Result<(), Error> {
    let insert = "INSERT INTO monitor (channel, owner, tenant, ping_key, created_ms, grace_s,
            priority, armed_ms, is_passing, is_down, counts_activity, runs)
        VALUES ($1, '', $2, '', $3, 0, 0, 0, false, false, false, '[]')";
    let tenant = monitor.tenant.to_string();
    sql.execute(insert, &[&monitor.channel, &tenant, &monitor.created_at])?;
    update(sql, monitor)
}

/// Stores the schedule and state of an existing monitor.
pub fn update(sql: &mut dyn HubLock, monitor: &Monitor) -> Result<(), Error> {
    let update = "UPDATE monitor SET every_s = $2, cron = $3, tz = $4, grace_s = $5, priority = $6,
            armed_ms = $7, success_ms = $8, excused_ms = $9, failure = $10, is_passing = $11,
            is_down = $12, counts_activity = $13, runs = $14, scope = $15, inherits_schedule = $16,
            verdicts = $17, is_alerting = $18, judged_hlc = $19
        WHERE channel = $1";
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
            &to_json(&monitor.runs),
            &monitor.scope.as_str(),
            &monitor.inherits_schedule,
            &to_json(&monitor.verdicts),
            &monitor.is_alerting(),
            &monitor.judged_hlc,
        ],
    )?;
    let delete = "DELETE FROM monitor_activity WHERE channel = $1";
    sql.execute(delete, &[&monitor.channel]).map(drop)
}

/// Stores only [`Monitor::success_at`] and [`Monitor::judged_hlc`], which writes far less than
/// [`update`].
pub fn update_times(sql: &mut dyn HubLock, monitors: &[Monitor]) -> Result<(), Error> {
    let upsert = "INSERT INTO monitor_activity (channel, at_ms, activity_hlc) VALUES ($1, $2, $3)
        ON CONFLICT (channel) DO UPDATE SET at_ms = $2, activity_hlc = $3";
    let rows = monitors.iter().map(|it| {
        vec![
            it.channel.to_param(),
            it.success_at.to_param(),
            it.judged_hlc.to_param(),
        ]
    });
    sql.execute_many(upsert, &rows.collect::<Vec<_>>())
        .map(drop)
}

/// Stores the criteria, the ping key, the owner and the token of an existing monitor, and tells the
/// caches of all servers.
pub fn update_definition(sql: &mut dyn HubLock, it: &Monitor) -> Result<(), Error> {
    let update = "UPDATE monitor SET ping_key = $2, owner = $3, token = $4, criteria = $5
        WHERE channel = $1";
    let owner = it.owner.as_ref().map_or(String::new(), Principal::to_json);
    let criteria = (it.criteria != Criteria::default()).then(|| to_json(&it.criteria));
    sql.execute(
        update,
        &[&it.channel, &it.ping_key, &owner, &it.token, &criteria],
    )?;
    announce(sql, &it.channel)
}

fn announce(sql: &mut dyn HubLock, channel: &str) -> Result<(), Error> {
    feed::record(sql, FEED, Some(to_json(&channel))).map(drop)
}

/// Records a channel that a pattern has left out for lack of quota, unless one is recorded already.
pub fn set_left_out(sql: &mut dyn HubLock, pattern: &str, channel: &str) -> Result<(), Error> {
    let update = "UPDATE monitor SET left_out = $2 WHERE channel = $1 AND left_out IS NULL";
    sql.execute(update, &[&pattern, &channel]).map(drop)
}

/// Reverts [`set_left_out`].
pub fn clear_left_out(sql: &mut dyn HubLock, pattern: &str) -> Result<(), Error> {
    let update = "UPDATE monitor SET left_out = NULL WHERE channel = $1 AND left_out IS NOT NULL";
    sql.execute(update, &[&pattern]).map(drop)
}

/// Returns each pattern that has left out a channel, with its tenant and that channel.
pub fn left_out(sql: &mut dyn Sql) -> Result<Vec<(String, Tenant, String)>, Error> {
    let select = "SELECT channel, tenant, left_out FROM monitor
        WHERE scope = 'pattern' AND left_out IS NOT NULL ORDER BY channel";
    sql.query(select, &[])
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

/// Makes the timers of the channels that match a pattern due, so that a change of its monitor takes
/// effect on them.
pub fn expedite_timers(sql: &mut dyn HubLock, pattern: &Pattern) -> Result<(), Error> {
    let channels = matching(sql, pattern)?;
    let update = "UPDATE job SET due_ms = now_ms()
        WHERE queue = (SELECT id FROM queue WHERE name = $1) AND key = ANY($2)
            AND due_ms > now_ms() AND NOT is_leased";
    sql.execute(update, &[&TIMER_QUEUE, &channels]).map(drop)
}

/// Deletes the row of a channel or a pattern, with its timer. If somebody has added the channel's
/// monitor, the transaction must have declared a [`hubbub_store::WriteIntent`] for the channel.
pub fn delete(sql: &mut dyn HubLock, channel: &str) -> Result<(), Error> {
    let delete = "DELETE FROM monitor WHERE channel = $1 RETURNING scope";
    let Some(scope) = sql.query_opt::<String>(delete, &[&channel])? else {
        return Ok(());
    };
    queue::cancel_timers(sql, TIMER_QUEUE, &[channel.to_owned()])?;
    match parse_scope(scope)? {
        Scope::Channel => channels::set_monitored(sql, channel, false)?,
        Scope::Pattern => {}
        Scope::Device | Scope::Forgotten => return Ok(()),
    }
    sql.request_scrub();
    announce(sql, channel)
}

/// The owner of a monitor.
pub struct MonitorOwner {
    pub channel: String,
    pub owner: Principal,
    /// See [`Monitor::token`].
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
            runs: from_json(&row.take::<String>("runs")?)?,
            scope: parse_scope(row.take("scope")?)?,
            criteria: from_json(
                row.take::<Option<String>>("criteria")?
                    .as_deref()
                    .unwrap_or("{}"),
            )?,
            inherits_schedule: row.take("inherits_schedule")?,
            verdicts: from_json(&row.take::<String>("verdicts")?)?,
            judged_hlc: row.take("judged_hlc")?,
            rules: Vec::new(),
        })
    }
}

fn parse_scope(text: String) -> Result<Scope, Error> {
    let scope = Scope::ALL.into_iter().find(|scope| scope.as_str() == text);
    scope.ok_or_else(|| Error::corrupt(text))
}

fn to_json(value: &impl Serialize) -> String {
    serde_json::to_string(value).expect("the parts of a monitor serialize to JSON")
}

fn from_json<T: DeserializeOwned>(json: &str) -> Result<T, Error> {
    serde_json::from_str(json).map_err(|error| Error::other(format!("invalid monitor: {error}")))
}
