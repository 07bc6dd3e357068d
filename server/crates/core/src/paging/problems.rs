//! The hub's own alerts, in the channel [`HUB_ALERTS`].
//!
//! They are level-triggered: every server periodically finds the current problems, and publishes
//! whatever makes the channel's unresolved alerts match them. The exceptions are the alerts about
//! rejected schedules and secrets, which report an event and stay until an admin resolves them.

use super::providers;
use super::timers::TimerMessage;
use crate::context::{Result, Server, SqlResult};
use crate::publish::PublishFuture;
use crate::schedules::scheduler::Rejection;
use hubbub_auth::digest;
use hubbub_auth::records::Role;
use hubbub_hub::quota::Tenant;
use hubbub_hub::{Now, Principal, TurnContext};
use hubbub_paging::alerts::{quota, transition};
use hubbub_paging::delivery::forecast::{Forecast, Observations};
use hubbub_paging::delivery::{DeliveryTable, Destination, Purpose, watchdog};
use hubbub_paging::oncall::policy::Policy;
use hubbub_paging::time::Zone;
use hubbub_persistence::acl::{self, SecretName};
use hubbub_shared::encoding::Payload;
use hubbub_shared::message::alert::{self as header, AlertState, DEFAULT_ALERT_PRIORITY};
use hubbub_shared::message::{Headers, ItemBuf};
use hubbub_shared::names::{ClientName, HUB_ALERTS, HUB_DISPLAY_NAME, display_name, quote};
use hubbub_shared::protocol::limits::{
    MAX_ALERT_MEMBERS, MAX_ALERTS, RESERVED_ALERTS_PER_PRIORITY,
};
use hubbub_shared::protocol::oncall::{CoverageProblem, Impact, Obstacle};
use hubbub_store::repository::alerts::{self, Alert};
use hubbub_store::repository::{certificates, destinations, liveness, peers, usage};
use hubbub_store::{DiskSpace, Sql};
use std::sync::Arc;
use std::time::{Duration, SystemTime};

/// The header that identifies the state of a problem that was last published.
const REVISION: &str = "revision";
/// How long an alert may page nobody, so that a connected subscriber can acknowledge it first.
const UNPAGED_GRACE_MS: i64 = 20_000;
/// The number of a problem's members that its text names.
const MAX_LISTED: usize = 20;
/// The start of the keys of the alerts about rejected schedules. Each account has its own alert, so
/// that one cannot hide the rejections of another.
const REJECTED_SCHEDULES: &str = "rejected-schedules";
/// The start of the keys of the alerts about a token or a ping URL that has ended.
const REJECTED_SECRET: &str = "rejected-secret";
/// The number of those that may be unresolved for one owner, because a member can cause them.
const MAX_REJECTED_SECRETS: usize = 10;
const PRIVATE_CHANNEL: &str = "a private channel";
const DISK_KEY: &str = "disk";
/// Disk space is low below a tenth of the disk, or below this many bytes if that is less.
const LOW_DISK_BYTES: u64 = 2 << 30;
/// A certificate expires soon during the last sixth of its lifetime, or this long before its end if
/// that is shorter. ACME clients renew it when a third is left.
const CERTIFICATE_NOTICE: Duration = Duration::from_secs(14 * 86_400);

/// Something that is wrong with the hub now.
///
/// A change of the title, the priority or the members is published. A change of the text alone is
/// not, so it may contain a measurement.
struct Problem {
    /// The alert's key. It ends with `@NAME` if only the server with that name can see the problem.
    key: String,
    title: String,
    text: String,
    priority: u8,
    /// All that are affected, if the problem is a group. Each is a word without commas.
    members: Vec<String>,
}

/// The inputs of the checks, besides the database.
pub(super) struct Inspection<'a> {
    pub server: &'a Server,
    pub table: &'a DeliveryTable,
    /// The database time, in milliseconds since the Unix epoch.
    pub now_ms: i64,
    pub disk: Option<DiskSpace>,
    /// The ID and the name of each secret that was in use, and has been rejected since the last check.
    pub rejected: Vec<(String, SecretName)>,
}

impl Inspection<'_> {
    /// Returns the messages that open, update and resolve the hub's own alerts.
    pub(super) fn alert_messages(&self, sql: &mut dyn Sql) -> SqlResult<Vec<TimerMessage>> {
        let unresolved = alerts::unresolved_in(sql, HUB_ALERTS, MAX_ALERTS)?;
        let problems = self.problems(sql, &unresolved)?;

        let mut messages = Vec::new();
        for problem in &problems {
            let alert = unresolved.iter().find(|alert| alert.key == problem.key);
            if alert.and_then(revision) != Some(problem.revision()) {
                messages.push(message(&problem.key, alert, problem.opening()));
            }
        }
        for alert in &unresolved {
            let persists = alert.key.starts_with(REJECTED_SCHEDULES)
                || alert.key.starts_with(REJECTED_SECRET)
                || problems.iter().any(|problem| problem.key == alert.key);
            if !persists && !self.belongs_to_peer(sql, alert)? {
                messages.push(message(&alert.key, Some(alert), resolution(alert)));
            }
        }
        let mut keys = Vec::from_iter(unresolved.iter().map(|alert| alert.key.clone()));
        for (id, name) in &self.rejected {
            let prefix = format!("{REJECTED_SECRET}:{}:", name.owner.replace(' ', "-"));
            if keys.iter().filter(|key| key.starts_with(&prefix)).count() < MAX_REJECTED_SECRETS {
                keys.push(format!("{prefix}{id}"));
                messages.push(rejected_secret(format!("{prefix}{id}"), id, &name.text));
            }
        }
        Ok(messages)
    }

    /// Returns the current problems.
    fn problems(&self, sql: &mut dyn Sql, unresolved: &[Alert]) -> SqlResult<Vec<Problem>> {
        let problems = [
            self.failing_targets(sql)?,
            self.coverage_gaps(sql)?,
            self.unpaged_alerts(sql)?,
            exhausted_quotas(sql)?,
            self.failing_watchdog(sql)?,
            self.low_disk(unresolved),
            self.expiring_certificate(),
            failing_renewal(sql)?,
        ];
        Ok(problems.into_iter().flatten().collect())
    }

    fn failing_targets(&self, sql: &mut dyn Sql) -> SqlResult<Option<Problem>> {
        let mut lines = Vec::new();
        let mut members = Vec::new();
        for (id, priority) in destinations::with_failed_pages(sql)? {
            if let Some(destination) = self.table.get(id) {
                lines.push((self.describe(destination), priority));
                members.push(member_id(&destination.to_string()));
            }
        }
        for kind in providers::with_failed_test(sql, self.table)? {
            let provider = providers::display_name(&kind);
            let line = format!("everything sent by {provider}, whose test has failed");
            lines.push((line, DEFAULT_ALERT_PRIORITY));
            members.push(member_id(&format!("provider {kind} (failed test)")));
        }
        let problem = Problem::group(
            "failing-targets",
            "Pages do not arrive",
            "Sending fails for:",
            "The errors are under \"How I am reached\", \"Routes\", \"On call\" or \"Mail and phone\". \
             After a repair, send a test there, which ends this alert.",
            lines,
        );
        Ok(problem.map(|problem| Problem { members, ..problem }))
    }

    /// Names a destination without its address, because the hub's alerts may be routed to outsiders.
    fn describe(&self, destination: &Destination) -> String {
        let noun = destination.target.noun();
        match &destination.purpose {
            Purpose::ContactMethod { person, .. } => format!("{person}'s {noun}"),
            Purpose::Route(source) => {
                let source = display_name(self.server.public_name(source.as_str()));
                format!("the {noun} that the route from {source} leads to")
            }
            Purpose::PolicyTarget => {
                let mut policies = self.table.policies.iter();
                let policy = policies.find(|it| it.targets().any(|id| id == destination.id));
                let name = policy.map_or("", |it| &it.name);
                format!("the {noun} in the escalation policy {name}")
            }
        }
    }

    /// Formats a Unix time in the zone of an admin, or else of a rotation, or else of this server.
    fn readable_time(&self, unix_ms: i64) -> String {
        let cache = self.server.access.cache();
        let admins = cache.accounts().filter(|it| it.role == Role::Admin);
        let of_admins = admins.filter_map(|admin| self.table.zone_of(&admin.name));
        let of_rotations = (self.table.rotations.values()).map(|it| &it.schedule().0.zone);
        let zone = of_admins.chain(of_rotations).next().cloned();
        let zone = zone.or_else(|| Zone::get(None).ok());
        zone.map(|it| it.readable(unix_ms)).unwrap_or_default()
    }

    fn describe_gap(&self, gap: &CoverageProblem) -> String {
        let recipient = match gap.recipient.split_once(':') {
            Some(("rotation", name)) => format!("the rotation {}", name.trim_end_matches("+1")),
            Some(("person", name)) => name.to_owned(),
            Some(_) => "an outside service".to_owned(),
            None => gap.recipient.clone(),
        };
        gap.describe(&recipient, |at| {
            let at = chrono::DateTime::parse_from_rfc3339(at).unwrap_or_default();
            self.readable_time(at.timestamp_millis())
        })
    }

    /// Failing targets have their own alert. The admins cannot be told that the built-in default
    /// policy reaches none of them.
    fn coverage_gaps(&self, sql: &mut dyn Sql) -> SqlResult<Option<Problem>> {
        let is_stored = |name: &str| self.table.policies.get(name) != Some(&Policy::default());
        if !self
            .table
            .policies
            .iter()
            .any(|policy| is_stored(&policy.name))
        {
            return Ok(None);
        }
        let access = &self.server.access;
        let mut observations = Observations::load(sql, access)?;
        // Failing targets have an alert of their own.
        observations.failing.clear();
        let forecast = Forecast::new(self.table, access, &observations, self.now_ms);

        let mut lines = Vec::new();
        let mut members = Vec::new();
        let gaps = forecast
            .problems()
            .filter(|it| it.impact >= Impact::StepSkipped && is_stored(&it.policy));
        for mut gap in gaps.take(MAX_ALERT_MEMBERS) {
            gap.channel = self.server.public_name(&gap.channel).to_owned();
            let priority =
                if gap.impact == Impact::NobodyPaged && gap.obstacle != Obstacle::QuietHours {
                    DEFAULT_ALERT_PRIORITY
                } else {
                    3
                };
            lines.push((self.describe_gap(&gap), priority));
            // A gap that recurs is not news each time.
            (gap.from, gap.until) = (None, None);
            members.push(member_id(&gap.to_string()));
        }
        let problem = Problem::group(
            "coverage-gaps",
            "On call has a gap in the next two weeks",
            "An alert could go unnoticed, because:",
            "The details are under \"On call\".",
            lines,
        );
        Ok(problem.map(|problem| Problem { members, ..problem }))
    }

    fn unpaged_alerts(&self, sql: &mut dyn Sql) -> SqlResult<Option<Problem>> {
        let since_ms = self.now_ms.max(liveness::last_stamp_ms(sql)?) - UNPAGED_GRACE_MS;
        let mut channels = alerts::unpaged_channels(sql, since_ms)?;
        for (channel, priority) in &mut channels {
            *channel = self.server.public_name(channel).to_owned();
            // Any member can open such an alert, and must not override the admins' quiet hours.
            *priority = DEFAULT_ALERT_PRIORITY.min(*priority);
        }
        let Some(mut problem) = Problem::group(
            "unpaged-alerts",
            "Alerts page nobody",
            "Nobody is being paged for open alerts in:",
            "Take care of them under \"Alerts\", which also says why. Then check under \"On call\" who \
             is paged.",
            channels,
        ) else {
            return Ok(None);
        };
        // Each further alert is news, even in a channel that the admins have already heard of.
        let ids = alerts::unpaged_ids(sql, since_ms, MAX_ALERT_MEMBERS)?;
        problem.members = ids.iter().map(ToString::to_string).collect();
        Ok(Some(problem))
    }

    fn failing_watchdog(&self, sql: &mut dyn Sql) -> SqlResult<Option<Problem>> {
        let route = watchdog::failing_route(sql, self.table, self.now_ms)?;
        Ok(route.map(|_| Problem {
            key: "watchdog".to_owned(),
            title: "Pings to the watchdog fail".to_owned(),
            text: "The outside service that watches the hub does not hear from it, so nobody may \
                   notice if the hub fails. The error is under \"Routes\". Check the address in \
                   the server's setting \"watchdog\"."
                .to_owned(),
            priority: DEFAULT_ALERT_PRIORITY,
            members: Vec::new(),
        }))
    }

    fn low_disk(&self, unresolved: &[Alert]) -> Option<Problem> {
        let DiskSpace { available, total } = self.disk?;
        let mut threshold = LOW_DISK_BYTES.min(total / 10);
        // Hysteresis keeps the alert from flapping.
        if unresolved.iter().any(|alert| alert.key == DISK_KEY) {
            threshold += threshold / 2;
        }
        (available < threshold).then(|| Problem {
            key: DISK_KEY.to_owned(),
            title: "The hub is running out of disk space".to_owned(),
            text: format!(
                "Its disk has {} of {} MiB left. When it is full, the hub cannot save messages, and \
                 soon after that no alerts. Free some space.",
                available >> 20,
                total >> 20
            ),
            priority: 5,
            members: Vec::new(),
        })
    }

    fn expiring_certificate(&self) -> Option<Problem> {
        let validity = self.server.cluster.tls.as_ref()?.validity()?;
        let lifetime = validity.end.duration_since(validity.start).ok()?;
        let end = validity.end.duration_since(SystemTime::UNIX_EPOCH).ok()?;
        let end_ms = end.as_millis() as i64;
        let notice_ms = CERTIFICATE_NOTICE.min(lifetime / 6).as_millis() as i64;
        let (state, priority) = match end_ms - self.now_ms {
            ..=0 => ("has expired", 5),
            remaining_ms if remaining_ms < notice_ms => ("expires soon", 4),
            _ => return None,
        };

        let name = &self.server.hub.name;
        Some(Problem {
            key: format!("certificate@{name}"),
            title: format!("The TLS certificate of the server {name} {state}"),
            text: format!(
                "Browsers, phones and scripts cannot connect from {}. Replace the certificate's files, \
                 which needs no restart. If the hub gets its own certificate, run `hubbubd status` on \
                 the server to see why that fails.",
                self.readable_time(end_ms)
            ),
            priority,
            members: Vec::new(),
        })
    }

    /// Returns `true` if an alert is about another server that is still running. The registry
    /// decides that, because servers that have lost their link would disagree.
    fn belongs_to_peer(&self, sql: &mut dyn Sql, alert: &Alert) -> SqlResult<bool> {
        match alert.key.split_once('@') {
            Some((_, name)) if name != self.server.hub.name => {
                Ok(peers::list(sql)?.iter().any(|peer| peer.name == name))
            }
            _ => Ok(false),
        }
    }
}

impl Server {
    /// Alerts the admins to a rejected schedule, unless an alert about its sender is still
    /// unresolved.
    ///
    /// # Errors
    /// `storage` or `too-many` if the alert cannot be committed.
    pub(crate) async fn report_rejected_schedule(&self, rejection: &Rejection) -> Result<()> {
        let Rejection {
            sender,
            channel,
            reason,
            ..
        } = rejection;
        let channel = if self.access.is_private(channel) {
            PRIVATE_CHANNEL.to_owned()
        } else {
            quote(channel)
        };
        let problem = Problem {
            key: match sender {
                Some(sender @ Principal::Account(..)) => format!("{REJECTED_SCHEDULES}:{sender}"),
                Some(_) => REJECTED_SCHEDULES.to_owned(),
                None => format!("{REJECTED_SCHEDULES}-corrupt"),
            },
            title: match sender {
                Some(sender) => format!("A message that {sender} scheduled was not published"),
                None => "A scheduled message was not published".to_owned(),
            },
            text: format!(
                "A message to {channel} was dropped when it was due, because {reason}. Tell whoever \
                 expects it, and then resolve this alert. The server's log lists any others."
            ),
            priority: DEFAULT_ALERT_PRIORITY,
            members: Vec::new(),
        };
        let report = message(&problem.key, None, problem.opening());
        let commit = self.publish_hub_alert(report).await?;
        commit.await.map(drop)
    }

    /// Publishes a message about one of the hub's own alerts, and returns its pending commit.
    ///
    /// # Errors
    /// `too-many` if the server has no memory or channels left.
    pub(super) async fn publish_hub_alert(&self, message: TimerMessage) -> Result<PublishFuture> {
        let mut turn = TurnContext::new(Now::read());
        let published = self.publish_timer_message(message, &mut turn);
        self.writer.finish_turn(turn).await;
        published
    }

    /// Hides the name of a private channel, because the hub's alerts may be routed to outsiders.
    pub(super) fn public_name<'a>(&self, channel: &'a str) -> &'a str {
        if self.access.is_private(channel) {
            PRIVATE_CHANNEL
        } else {
            channel
        }
    }
}

/// Returns the message that reports a rejected secret. Of all such messages, only the first is
/// published.
fn rejected_secret(key: String, id: &str, name: &str) -> TimerMessage {
    let problem = Problem {
        key,
        title: format!("The {name} is being turned away"),
        text: format!(
            "The {name} no longer works, but a script or a device still uses it, so its messages do \
             not arrive. If it is yours, connect it again. Then resolve this alert, which will not \
             return."
        ),
        priority: DEFAULT_ALERT_PRIORITY,
        members: Vec::new(),
    };
    let id = id.to_owned();
    TimerMessage {
        precondition: Arc::new(move |sql| acl::forget_use(sql, &id)),
        ..message(&problem.key, None, problem.opening())
    }
}

fn failing_renewal(sql: &mut dyn Sql) -> SqlResult<Option<Problem>> {
    Ok(certificates::current_error(sql)?.map(|error| Problem {
        key: "certificate-renewal".to_owned(),
        title: "The hub cannot get a new TLS certificate".to_owned(),
        text: format!(
            "The hub {error}.\n\nRun `hubbubd status` on the server to see the latest error."
        ),
        // If the old certificate runs out, a more urgent alert opens.
        priority: 3,
        members: Vec::new(),
    }))
}

fn exhausted_quotas(sql: &mut dyn Sql) -> SqlResult<Option<Problem>> {
    let mut senders = Vec::new();
    for name in usage::tenants_with_alerts(sql, RESERVED_ALERTS_PER_PRIORITY)? {
        if let Some(tenant) = Tenant::parse(&name)
            && quota::is_exhausted(sql, tenant)?
        {
            senders.extend(alerts::first_author(sql, &name)?);
        }
    }
    Ok(Problem::group(
        "alert-quota",
        "New alerts are being rejected",
        "These senders have too many unresolved alerts, and can open only more urgent ones:",
        "Resolve what is over, under \"Alerts\".",
        senders
            .into_iter()
            .map(|sender| (sender, DEFAULT_ALERT_PRIORITY)),
    ))
}

impl Problem {
    /// Returns the problem that `members` have, unless there are none. Each is a line of its text,
    /// with a priority.
    fn group(
        key: &str,
        title: &str,
        introduction: &str,
        advice: &str,
        members: impl IntoIterator<Item = (String, u8)>,
    ) -> Option<Problem> {
        let (lines, priorities): (Vec<_>, Vec<_>) = members.into_iter().unzip();
        let mut text = lines[..lines.len().min(MAX_LISTED)].join("\n- ");
        if lines.len() > MAX_LISTED {
            text += &format!("\n- and {} more", lines.len() - MAX_LISTED);
        }
        Some(Problem {
            key: key.to_owned(),
            title: title.to_owned(),
            text: format!("{introduction}\n- {text}\n\n{advice}"),
            priority: priorities.into_iter().max()?,
            members: lines.iter().map(|line| member_id(line)).collect(),
        })
    }

    fn revision(&self) -> String {
        let priority = self.priority.to_string();
        digest(&[&self.title, &priority, &self.members.join(",")])[..12].to_owned()
    }

    fn opening(&self) -> ItemBuf<'static> {
        let mut item = item(AlertState::Open, self.priority, &self.text);
        item.headers.set("title", &self.title);
        item.headers.set(REVISION, &self.revision());
        if !self.members.is_empty() {
            item.headers.set(header::MEMBERS, &self.members.join(","));
        }
        item
    }
}

fn member_id(line: &str) -> String {
    digest(&[line])[..8].to_owned()
}

fn revision(alert: &Alert) -> Option<String> {
    let headers = Headers::trusted(alert.headers.as_deref());
    headers.get(REVISION).map(Into::into)
}

fn resolution(alert: &Alert) -> ItemBuf<'static> {
    let prefix = transition::change_prefix(AlertState::Resolved);
    let text = format!(
        "{prefix}{HUB_DISPLAY_NAME}: {}",
        transition::payload(alert).to_text()
    );
    item(AlertState::Resolved, 2, &text)
}

fn item(state: AlertState, priority: u8, text: &str) -> ItemBuf<'static> {
    let mut headers = Headers::default();
    headers.set(header::STATE, state.as_str());
    headers.set("priority", &priority.to_string());
    ItemBuf {
        payload: Payload::Text(text).to_buf(),
        headers,
        reply: None,
    }
}

/// Returns a message that is published only if the unresolved alert with this key is still `seen`,
/// so that of several servers, only the first has an effect.
fn message(key: &str, seen: Option<&Alert>, mut message: ItemBuf<'static>) -> TimerMessage {
    message.headers.set(header::KEY, key);
    let key = key.to_owned();
    let seen = seen.map(|alert| (alert.id, revision(alert)));
    TimerMessage {
        channel: HUB_ALERTS.to_owned(),
        from: ClientName::hub(),
        message,
        precondition: Arc::new(move |sql| {
            let latest = alerts::latest(sql, HUB_ALERTS, &key)?;
            let unresolved = latest.filter(|alert| alert.resolved_ms.is_none());
            Ok(unresolved.map(|alert| (alert.id, revision(&alert))) == seen)
        }),
    }
}
