//! The hub's own alerts, in the channel [`HUB_ALERTS`].
//!
//! They are level-triggered: every server periodically finds the current problems, and opens,
//! updates or resolves alerts until the unresolved ones match them. The alerts about rejected
//! schedules and secrets, and about evicted files, are opened by that event instead, and end a day after it.
//!
//! The priority of each is that of its [`Consequence`].

use super::unchecked::UNCHECKED_PROBES;
use super::{liveness, watchdog};
use crate::accounts::db::acl::{self, SecretName};
use crate::attachments::{self, Attachments};
use crate::context::{Result, Server, SqlResult, usage};
use crate::paging::alerts::commands::change_item;
use crate::paging::alerts::db::Alert;
use crate::paging::alerts::{self, quota, transition};
use crate::paging::delivery::commands::providers;
use crate::paging::delivery::db::destinations;
use crate::paging::delivery::{DeliveryTable, Destination, Purpose};
use crate::paging::hub_message::{HubMessage, alert_item};
use crate::paging::monitors;
use crate::paging::oncall::forecast::{Forecast, Observations};
use crate::paging::oncall::policy::Policy;
use crate::paging::time::{DAY_MS, Zone, certificate_notice};
use crate::publish::submission::PublishFuture;
use crate::queues;
use crate::schedules::scheduler::Rejection;
use futures::FutureExt;
use hubbub_auth::digest;
use hubbub_auth::records::Role;
use hubbub_broker::Principal;
use hubbub_cluster::discovery::db::{peers, redundancy};
use hubbub_shared::Timestamp;
use hubbub_shared::message::ItemBuf;
use hubbub_shared::message::alert::{self as header, AlertState, DEFAULT_ALERT_PRIORITY};
use hubbub_shared::message::notification::{DEFAULT_PRIORITY, URGENT_PRIORITY};
use hubbub_shared::names::{HUB_ALERTS, HUB_DISPLAY_NAME, display_name, fold_case, quote};
use hubbub_shared::protocol::limits::{
    CONSUMER_GROUP_TTL, MAX_ALERT_MEMBERS, MAX_ALERTS, RESERVED_ALERTS_PER_PRIORITY,
};
use hubbub_shared::protocol::oncall::{CoverageProblem, Impact, Obstacle};
use hubbub_store::{DiskSpace, Sql};
use std::collections::HashSet;
use std::sync::Arc;
use std::time::{Duration, SystemTime};

/// The header that identifies the state of a problem that was last published.
const REVISION: &str = "revision";
/// The header with the priority of a problem's worst member, when it was last published.
const WORST: &str = "worst-priority";
/// The header with the ID of a rejected secret.
const SECRET: &str = "secret-id";
/// How long an alert may page nobody, so that a connected subscriber can acknowledge it first.
const UNPAGED_GRACE: Duration = Duration::from_secs(20);
/// The number of a problem's members that its text names.
const MAX_LISTED: usize = 20;
/// The start of the keys of the alerts about rejected schedules. Each account has its own alert, so
/// that one cannot hide the rejections of another.
const REJECTED_SCHEDULES: &str = "rejected-schedules";
/// The start of the keys of the alerts about a token or a ping URL that was revoked or has expired.
const REJECTED_SECRET: &str = "rejected-secret";
/// The number of those that may be unresolved for one owner, because a member can cause them.
const MAX_REJECTED_SECRETS: usize = 10;
const MAX_PRIORITY: u8 = 5;
const PRIVATE_CHANNEL: &str = "a private channel";
pub(crate) const REDUNDANCY_KEY: &str = "redundancy";
const DISK_KEY: &str = "disk";
const FILES_KEY: &str = "files";
const EVICTED_FILES_KEY: &str = "evicted-files";
/// Disk space is low below a tenth of the disk, or below this many bytes if that is less.
const LOW_DISK_BYTES: u64 = 2 << 30;

/// The severity of a problem.
#[derive(Clone, Copy)]
enum Consequence {
    /// An alert of this priority reaches nobody.
    Lost(u8),
    /// Within a day, an alert of this priority would reach nobody.
    Imminent(u8),
    /// Pages still reach somebody, or will for more than a day.
    Minor,
}

impl Consequence {
    /// Returns the consequence of a gap in paging that begins in `delay_ms` milliseconds.
    fn of_gap(delay_ms: i64) -> Consequence {
        if delay_ms <= DAY_MS {
            Consequence::Imminent(URGENT_PRIORITY)
        } else {
            Consequence::Minor
        }
    }

    /// Returns the priority of the hub's alert. Only [`Consequence::Lost`] can have priority 5,
    /// which overrides quiet hours.
    fn priority(self) -> u8 {
        match self {
            Consequence::Lost(priority) => priority,
            Consequence::Imminent(priority) => priority.min(URGENT_PRIORITY),
            Consequence::Minor => DEFAULT_PRIORITY,
        }
    }
}

/// One of the things that a [`Problem`] affects.
struct Affected {
    /// A word without commas.
    id: String,
    consequence: Consequence,
}

/// Something that is wrong with the hub now.
///
/// A change of the title, the priority or the members is published. A change of the text alone is
/// not, so it may contain a measurement.
struct Problem {
    /// The alert's key. It ends with `@NAME` if only the server with that name can see the problem.
    key: String,
    title: String,
    text: String,
    consequence: Consequence,
    /// All that are affected, if the problem is a group.
    members: Vec<Affected>,
}

/// The inputs of the checks, besides the database.
pub(crate) struct Inspection<'a> {
    pub server: &'a Server,
    pub table: &'a DeliveryTable,
    /// The database time.
    pub now: Timestamp,
    pub disk: Option<DiskSpace>,
    /// The ID and the name of each secret that was in use, and has been rejected since the last check.
    pub rejected: Vec<(String, SecretName)>,
}

impl Inspection<'_> {
    /// Returns the messages that open, update and resolve the hub's own alerts.
    pub(crate) fn alert_messages(&self, sql: &mut dyn Sql) -> SqlResult<Vec<HubMessage>> {
        let unresolved = alerts::db::unresolved_in(sql, HUB_ALERTS, MAX_ALERTS)?;
        let problems = self.problems(sql, &unresolved)?;

        let mut messages = Vec::new();
        for problem in &problems {
            let alert = unresolved.iter().find(|alert| alert.key == problem.key);
            let opening = problem.opening(alert);
            if alert.and_then(revision).as_deref() != opening.headers.get(REVISION).as_deref() {
                messages.push(message(&problem.key, alert, opening));
            }
        }
        for alert in &unresolved {
            let persists = problems.iter().any(|problem| problem.key == alert.key);
            if !persists && !self.persists_unseen(sql, alert)? {
                messages.push(message(&alert.key, Some(alert), resolution(alert)));
            }
        }
        let mut keys = Vec::from_iter(unresolved.iter().map(|alert| alert.key.clone()));
        for (id, name) in &self.rejected {
            let prefix = format!("{REJECTED_SECRET}:{}:", name.owner.replace(' ', "-"));
            if keys.iter().filter(|key| key.starts_with(&prefix)).count() < MAX_REJECTED_SECRETS {
                keys.push(format!("{prefix}{id}"));
                messages.push(rejected_secret(&format!("{prefix}{id}"), id, &name.text));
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
            unmonitored_devices(sql)?,
            self.unchecked_probes(),
            self.abandoned_queues(sql)?,
            self.failing_watchdog(sql)?,
            self.low_disk(unresolved),
            self.low_file_space(sql)?,
            self.expiring_certificate(),
            failing_renewal(sql)?,
            lost_redundancy(sql)?,
        ];
        Ok(problems.into_iter().flatten().collect())
    }

    fn failing_targets(&self, sql: &mut dyn Sql) -> SqlResult<Option<Problem>> {
        let mut lines = Vec::new();
        let mut members = Vec::new();
        let failed = destinations::with_failed_pages(sql)?;
        if !failed.is_empty() {
            let since = self.now - UNPAGED_GRACE;
            let undelivered = alerts::db::undelivered(sql, since, MAX_ALERT_MEMBERS / 2)?;
            members.extend(undelivered.iter().map(Affected::alert));
            let gaps = self.imminent_failures(sql)?;
            for (id, priority) in failed {
                let Some(destination) = self.table.get(id) else {
                    continue;
                };
                let target = format!("target:{id}");
                let consequence = if gaps.contains(destination.person().unwrap_or(&target)) {
                    Consequence::Imminent(priority)
                } else {
                    Consequence::Minor
                };
                lines.push(self.describe(destination));
                members.push(Affected::new(&destination.to_string(), consequence));
            }
        }
        for kind in providers::with_failed_test(sql, self.table)? {
            let provider = providers::display_name(&kind);
            let line = format!("everything sent by {provider}, whose test has failed");
            lines.push(line);
            let name = format!("provider {kind} (failed test)");
            members.push(Affected::new(&name, Consequence::Minor));
        }
        Ok(Problem::group(
            "failing-targets",
            "Pages do not arrive",
            "Sending fails for:",
            "The errors are under \"How I am reached\", \"Routes\", \"On call\" or \"Mail and phone\". \
             This alert ends when sending works again, which a test there can show.",
            &lines,
            members,
        ))
    }

    /// Returns the case-folded names of the people and the outside targets whose failure would
    /// leave an alert without anybody within a day.
    fn imminent_failures(&self, sql: &mut dyn Sql) -> SqlResult<HashSet<String>> {
        let access = &self.server.access;
        let observations = Observations::load(sql, access)?;
        let forecast = Forecast::new(self.table, access, &observations, self.now);
        let failures = forecast.problems().filter(|gap| {
            gap.obstacle == Obstacle::Failing
                && matches!(self.consequence(gap), Consequence::Imminent(_))
        });
        let names = failures.map(|gap| gap.person.unwrap_or(gap.recipient));
        Ok(names.map(|name| fold_case(&name).into()).collect())
    }

    /// Returns the severity of a gap in coverage. Quiet hours are minor, because they are intended
    /// and only delay a page.
    fn consequence(&self, gap: &CoverageProblem) -> Consequence {
        if gap.impact != Impact::NobodyPaged || gap.obstacle == Obstacle::QuietHours {
            return Consequence::Minor;
        }
        let start = gap.from.unwrap_or(self.now);
        Consequence::of_gap(start.ms_since(self.now))
    }

    fn abandoned_queues(&self, sql: &mut dyn Sql) -> SqlResult<Option<Problem>> {
        let mut lines = Vec::new();
        let mut members = Vec::new();
        for group in queues::db::abandoned(sql, CONSUMER_GROUP_TTL)? {
            let channel = self.server.public_name(&group.pattern);
            lines.push(format!("{} on {channel}", group.name));
            members.push(Affected::new(&group.queue.to_string(), Consequence::Minor));
        }
        Ok(Problem::group(
            "abandoned-queues",
            "Jobs wait for a worker",
            "These work queues have jobs, but have had no worker for 30 days:",
            "Start a worker, or delete a queue and its jobs with `hubbub groups --delete`.",
            &lines,
            members,
        ))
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
                let policy = policies.find(|it| it.uses_target(destination.id));
                let name = policy.map_or("", |it| &it.name);
                format!("the {noun} in the escalation policy {name}")
            }
        }
    }

    /// Formats a time in the zone of an admin, or else of a rotation, or else of this server.
    fn readable_time(&self, at: Timestamp) -> String {
        let cache = self.server.access.cache();
        let admins = cache.accounts().filter(|it| it.role == Role::Admin);
        let of_admins = admins.filter_map(|admin| self.table.zone_of(&admin.name));
        let of_rotations = (self.table.rotations.values()).map(|it| &it.schedule().0.zone);
        let zone = of_admins.chain(of_rotations).next().cloned();
        let zone = zone.or_else(|| Zone::get(None).ok());
        zone.map(|it| it.readable(at)).unwrap_or_default()
    }

    /// Returns the problem that policies have gaps in the next two weeks. The built-in default
    /// policy is left out, because it has a gap only if no admin can be notified.
    fn coverage_gaps(&self, sql: &mut dyn Sql) -> SqlResult<Option<Problem>> {
        let is_stored = |name: &str| self.table.policies.get(name) != Some(&Policy::default());
        if !self.table.policies.iter().any(|it| is_stored(&it.name)) {
            return Ok(None);
        }
        let access = &self.server.access;
        let mut observations = Observations::load(sql, access)?;
        // Failing targets have an alert of their own.
        observations.failing.clear();
        let forecast = Forecast::new(self.table, access, &observations, self.now);

        let mut lines = Vec::new();
        let mut members = Vec::new();
        let gaps = forecast
            .problems()
            .filter(|it| it.impact >= Impact::StepSkipped && is_stored(&it.policy));
        for mut gap in gaps.take(MAX_ALERT_MEMBERS / 2) {
            gap.channel = self.server.public_name(&gap.channel).to_owned();
            lines.push(gap.describe(|at| self.readable_time(at)));
            // The member's name omits the times, and for quiet hours the person. A gap that recurs,
            // shrinks or moves to the next person's quiet hours therefore does not page again.
            let person = match gap.obstacle {
                Obstacle::QuietHours => "",
                _ => gap.person.as_deref().unwrap_or_default(),
            };
            let name = format!(
                "{} {} {person} {:?}",
                gap.policy, gap.recipient, gap.obstacle
            );
            members.push(Affected::new(&name, Consequence::Minor));
            if gap.impact == Impact::NobodyPaged {
                members.push(Affected::new(&(name + " total"), self.consequence(&gap)));
            }
        }
        Ok(Problem::group(
            "coverage-gaps",
            "On call has a gap in the next two weeks",
            "An alert could go unnoticed, because:",
            "The details are under \"On call\".",
            &lines,
            members,
        ))
    }

    fn unpaged_alerts(&self, sql: &mut dyn Sql) -> SqlResult<Option<Problem>> {
        let since = self.now.max(liveness::last_stamp(sql)?) - UNPAGED_GRACE;
        let channels = alerts::db::unpaged_channels(sql, since)?;
        if channels.is_empty() {
            return Ok(None);
        }
        let names = channels
            .iter()
            .map(|(name, _)| self.server.public_name(name));
        let unpaged = alerts::db::unpaged(sql, since, MAX_ALERT_MEMBERS)?;
        Ok(Problem::group(
            "unpaged-alerts",
            "Alerts page nobody",
            "Nobody is being paged for open alerts in:",
            "Take care of them under \"Alerts\", which also says why. Then check under \"On call\" who \
             is paged.",
            &Vec::from_iter(names.map(str::to_owned)),
            unpaged.iter().map(Affected::alert).collect(),
        ))
    }

    fn failing_watchdog(&self, sql: &mut dyn Sql) -> SqlResult<Option<Problem>> {
        let title = "Pings to the watchdog fail";
        let text = "The outside service that watches the hub does not hear from it, so nobody may \
                    notice if the hub fails. The error is under \"Routes\". Check the address in \
                    the server's setting \"watchdog\".";
        let is_failing = watchdog::is_failing(sql, self.table, self.now)?;
        Ok(is_failing.then(|| Problem::new("watchdog", title, text, Consequence::Minor)))
    }

    fn low_disk(&self, unresolved: &[Alert]) -> Option<Problem> {
        let DiskSpace { available, total } = self.disk?;
        let mut threshold = LOW_DISK_BYTES.min(total / 10);
        let consequence = if available <= threshold / 10 {
            Consequence::Lost(MAX_PRIORITY)
        } else if available <= threshold / 2 {
            Consequence::Imminent(MAX_PRIORITY)
        } else {
            Consequence::Minor
        };
        // Hysteresis keeps the alert from flapping.
        if unresolved.iter().any(|alert| alert.key == DISK_KEY) {
            threshold += threshold / 2;
        }
        let title = "The hub is running out of disk space";
        let text = format!(
            "Its disk has {} of {} MiB left. When it is full, the hub cannot save messages, and \
             soon after that no alerts. Free some space.",
            available >> 20,
            total >> 20
        );
        (available < threshold).then(|| Problem::new(DISK_KEY, title, &text, consequence))
    }

    fn low_file_space(&self, sql: &mut dyn Sql) -> SqlResult<Option<Problem>> {
        let budget = self.server.paging.file_budget.get().copied().unwrap_or(0);
        let title = "The hub is running out of room for files";
        let text = format!(
            "Files may take {} MiB, and those of one member about half of what is free. Soon, new \
             files will push out the oldest ones that people have sent or that a channel keeps. \
             Start the server with a larger --files, or delete messages with files.",
            budget.div_ceil(1 << 20)
        );
        let is_low = attachments::quota::is_running_out(sql, budget)?;
        Ok(is_low.then(|| Problem::new(FILES_KEY, title, &text, Consequence::Minor)))
    }

    fn unchecked_probes(&self) -> Option<Problem> {
        let probes = self.server.paging.unchecked.overdue();
        let priority = probes.iter().map(|(_, probe)| probe.priority).max()?;
        let lines = probes.iter().map(|(channel, probe)| {
            let channel = self.server.public_name(channel);
            format!("{channel}, because {}", probe.reason)
        });
        let name = &self.server.broker.name;
        Problem::group(
            &format!("{UNCHECKED_PROBES}@{name}"),
            &format!("The server {name} cannot check some addresses"),
            "An outage would go unnoticed for:",
            "The addresses may be fine. This alert ends when they are checked again.",
            &Vec::from_iter(lines),
            // One member stands for all, so that each further probe does not page again.
            vec![Affected::new("probes", Consequence::Lost(priority))],
        )
    }

    fn expiring_certificate(&self) -> Option<Problem> {
        let validity = self.server.cluster.tls.as_ref()?.validity()?;
        let lifetime = validity.end.duration_since(validity.start).ok()?;
        let end = validity.end.duration_since(SystemTime::UNIX_EPOCH).ok()?;
        let end = Timestamp::EPOCH + end;
        let notice_ms = certificate_notice(lifetime).as_millis() as i64;
        let (state, consequence) = match end.ms_since(self.now) {
            ..=0 => ("has expired", Consequence::Lost(MAX_PRIORITY)),
            remaining_ms if remaining_ms < notice_ms => {
                ("expires soon", Consequence::of_gap(remaining_ms))
            }
            _ => return None,
        };

        let name = &self.server.broker.name;
        let key = format!("certificate@{name}");
        let title = format!("The TLS certificate of the server {name} {state}");
        let text = format!(
            "Browsers, phones and scripts cannot connect from {}. Replace the certificate's files, \
             which needs no restart. If the hub gets its own certificate, run `hubbubd status` on \
             the server to see why that fails.",
            self.readable_time(end)
        );
        Some(Problem::new(&key, &title, &text, consequence))
    }

    /// Returns `true` if an alert must stay unresolved although this server has not found its
    /// problem: it is about an event of the last day, or about another server that is still
    /// running. The database's registry says which are running, because servers that have lost
    /// their link would disagree.
    fn persists_unseen(&self, sql: &mut dyn Sql, alert: &Alert) -> SqlResult<bool> {
        if alert.key.starts_with(REJECTED_SCHEDULES) || alert.key == EVICTED_FILES_KEY {
            return Ok(self.now.ms_since(alert.opened_at) < DAY_MS);
        }
        if alert.key.starts_with(REJECTED_SECRET) {
            return acl::is_being_rejected(sql, &alert.headers().get(SECRET).unwrap_or_default());
        }
        match alert.key.split_once('@') {
            Some((_, name)) if name != self.server.broker.name => {
                Ok(peers::list(sql)?.iter().any(|peer| peer.name == name))
            }
            _ => Ok(false),
        }
    }
}

impl Server {
    /// Creates the attachment store, of at most `budget` bytes. The admins are alerted before it evicts
    /// a kept file.
    pub fn open_attachments(self: &Arc<Self>, budget: u64) -> Attachments {
        let _ = self.paging.file_budget.set(budget);
        let server = self.clone();
        let warn = move || {
            let server = server.clone();
            async move {
                if let Err(error) = server.report_eviction().await {
                    log::warn!("cannot report that files are evicted: {}", error.message);
                }
            }
            .boxed()
        };
        Attachments::new(&self.store, budget, Box::new(warn))
    }

    /// Alerts the admins to the eviction of kept files, unless they have been warned. A large upload or
    /// a burst can outrun the periodic check.
    async fn report_eviction(&self) -> Result<()> {
        let title = "New files are pushing out old ones";
        let text = "A new file did not fit, so the hub deletes the oldest ones that people have sent or \
                    that a channel keeps. Start the server with a larger --files.";
        let mut item =
            Problem::new(EVICTED_FILES_KEY, title, text, Consequence::Minor).opening(None);
        item.headers.set(header::KEY, EVICTED_FILES_KEY);
        let report = HubMessage::new(HUB_ALERTS, item, |sql| {
            Ok(
                alerts::db::unresolved(sql, HUB_ALERTS, FILES_KEY)?.is_none()
                    && alerts::db::unresolved(sql, HUB_ALERTS, EVICTED_FILES_KEY)?.is_none(),
            )
        });
        self.publish_hub_alert(report).await?.await.map(drop)
    }

    /// Alerts the admins to a rejected schedule, unless an alert about its sender is still
    /// unresolved and as urgent.
    ///
    /// # Errors
    /// `storage` or `too-many` if the alert cannot be committed.
    pub(crate) async fn report_rejected_schedule(&self, rejection: &Rejection) -> Result<()> {
        let Rejection { sender, reason, .. } = rejection;
        let channel = if self.access.is_private(&rejection.channel) {
            PRIVATE_CHANNEL.to_owned()
        } else {
            quote(&rejection.channel)
        };
        let key = match sender {
            Some(sender @ Principal::Account(..)) => format!("{REJECTED_SCHEDULES}:{sender}"),
            Some(_) => REJECTED_SCHEDULES.to_owned(),
            None => format!("{REJECTED_SCHEDULES}-corrupt"),
        };
        let title = match sender {
            Some(sender) => format!("A message that {sender} scheduled was not published"),
            None => "A scheduled message was not published".to_owned(),
        };
        let text = format!(
            "A message to {channel} was dropped when it was due, because {reason}. Tell whoever \
             expects it. The server's log lists any others."
        );
        let priority = rejection.alert_priority;
        let consequence = priority.map_or(Consequence::Minor, Consequence::Lost);
        let mut item = Problem::new(&key, &title, &text, consequence).opening(None);
        item.headers.set(header::KEY, &key);

        let report = HubMessage::new(HUB_ALERTS, item, move |sql| {
            let current = alerts::db::unresolved(sql, HUB_ALERTS, &key)?;
            Ok(current.is_none_or(|alert| alert.priority < consequence.priority()))
        });
        let commit = self.publish_hub_alert(report).await?;
        commit.await.map(drop)
    }

    /// Publishes a message about one of the hub's own alerts, and returns its pending commit.
    ///
    /// # Errors
    /// `too-many` if the server has no memory or channels left.
    pub(crate) async fn publish_hub_alert(&self, message: HubMessage) -> Result<PublishFuture> {
        let mut turn = self.writer.turn();
        let published = self.publish_hub_message(message, &mut turn);
        turn.finish().await;
        published
    }

    /// Hides the name of a private channel, because the hub's alerts may be routed to outsiders.
    pub(crate) fn public_name<'a>(&self, channel: &'a str) -> &'a str {
        if self.access.is_private(channel) {
            PRIVATE_CHANNEL
        } else {
            channel
        }
    }
}

/// Returns the message that reports a rejected secret. It is published once, until the rejections have
/// paused for a day.
fn rejected_secret(key: &str, id: &str, name: &str) -> HubMessage {
    let title = format!("The {name} is being turned away");
    let text = format!(
        "The {name} no longer works, but a script or a device still uses it, so its messages do \
         not arrive. If it is yours, connect it again. This alert ends a day after the last attempt, \
         or when you resolve it."
    );
    let consequence = Consequence::Lost(DEFAULT_ALERT_PRIORITY);
    let mut item = Problem::new(key, &title, &text, consequence).opening(None);
    item.headers.set(SECRET, id);
    item.headers.set(header::KEY, key);
    let id = id.to_owned();
    HubMessage::new(HUB_ALERTS, item, move |sql| {
        acl::mark_rejection_reported(sql, &id)
    })
}

fn failing_renewal(sql: &mut dyn Sql) -> SqlResult<Option<Problem>> {
    Ok(hubbub_acme::db::current_error(sql)?.map(|error| {
        let title = "The hub cannot get a new TLS certificate";
        let text = format!(
            "The hub {error}.\n\nRun `hubbubd status` on the server to see the latest error."
        );
        // If the old certificate expires, a more urgent alert opens.
        Problem::new("certificate-renewal", title, &text, Consequence::Minor)
    }))
}

fn lost_redundancy(sql: &mut dyn Sql) -> SqlResult<Option<Problem>> {
    let lost = redundancy::lost(sql)?;
    let lines = lost.iter().map(|name| match name.as_str() {
        redundancy::REPLICA => "the database's replica".to_owned(),
        name => format!("the server {name}, which is down or cannot reach the database"),
    });
    let members = lost
        .iter()
        .map(|name| Affected::new(name, Consequence::Minor));
    Ok(Problem::group(
        REDUNDANCY_KEY,
        "The hub has lost redundancy",
        "The hub still works, but another failure could stop it. It is missing:",
        "This alert ends when that is back. If it is gone for good, resolve this alert.",
        &Vec::from_iter(lines),
        members.collect(),
    ))
}

fn unmonitored_devices(sql: &mut dyn Sql) -> SqlResult<Option<Problem>> {
    let mut lines = Vec::new();
    let mut members = Vec::new();
    for (pattern, device) in monitors::patterns::overflowing(sql)? {
        lines.push(format!("{pattern}, which has left out {device}"));
        members.push(Affected::new(&pattern, Consequence::Minor));
    }
    Ok(Problem::group(
        "monitor-quota",
        "Some devices are not monitored",
        "The owners of these monitors have too many devices, so new ones are not covered:",
        "Exclude or forget some devices, under \"Monitors\".",
        &lines,
        members,
    ))
}

fn exhausted_quotas(sql: &mut dyn Sql) -> SqlResult<Option<Problem>> {
    let mut senders = Vec::new();
    let mut members = Vec::new();
    for tenant in usage::tenants_with_alerts(sql, RESERVED_ALERTS_PER_PRIORITY)? {
        if quota::is_exhausted(sql, tenant)?
            && let Some((token, sender)) = alerts::db::main_sender(sql, tenant)?
        {
            let urgent = alerts::db::count_urgent(sql, tenant, &token, URGENT_PRIORITY)?;
            let consequence = if urgent < RESERVED_ALERTS_PER_PRIORITY {
                Consequence::Minor
            } else {
                Consequence::Imminent(URGENT_PRIORITY)
            };
            members.push(Affected::new(&sender, consequence));
            senders.push(sender);
        }
    }
    Ok(Problem::group(
        "alert-quota",
        "New alerts are being rejected",
        "These senders have too many unresolved alerts, and can open only more urgent ones:",
        "Resolve what is over, under \"Alerts\".",
        &senders,
        members,
    ))
}

impl Affected {
    /// Returns the member for an alert that reaches nobody. Each such alert is a member of its own,
    /// so that it pages the admins even if they know of the cause.
    fn alert(alert: &Alert) -> Affected {
        // An alert in a routing loop is less severe: it has paged at an earlier hub, and any
        // publisher can forge the hop count.
        let consequence = if transition::is_looping(alert) {
            Consequence::Imminent(alert.priority)
        } else {
            Consequence::Lost(alert.priority)
        };
        Affected {
            id: alert.id.to_string(),
            consequence,
        }
    }

    fn new(name: &str, consequence: Consequence) -> Affected {
        Affected {
            id: digest(&[name])[..8].to_owned(),
            consequence,
        }
    }
}

impl Problem {
    /// Creates a problem that is not a group.
    fn new(key: &str, title: &str, text: &str, consequence: Consequence) -> Problem {
        Problem {
            key: key.to_owned(),
            title: title.to_owned(),
            text: text.to_owned(),
            consequence,
            members: Vec::new(),
        }
    }

    /// Returns the problem that `members` have, unless there are none. Its text lists `lines`.
    fn group(
        key: &str,
        title: &str,
        introduction: &str,
        advice: &str,
        lines: &[String],
        members: Vec<Affected>,
    ) -> Option<Problem> {
        let mut text = lines[..lines.len().min(MAX_LISTED)].join("\n- ");
        if lines.len() > MAX_LISTED {
            text += &format!("\n- and {} more", lines.len() - MAX_LISTED);
        }
        let consequences = members.iter().map(|member| member.consequence);
        let worst = consequences.max_by_key(|it| it.priority())?;
        let text = format!("{introduction}\n- {text}\n\n{advice}");
        let mut problem = Problem::new(key, title, &text, worst);
        problem.members = members;
        Some(problem)
    }

    /// Returns the message that opens the problem's alert, or updates the unresolved `alert`.
    ///
    /// A member's name includes the highest priority that it has had, so it counts as a new member
    /// when it gets worse. An acknowledged alert reopens with the priority of its new members only.
    fn opening(&self, alert: Option<&Alert>) -> ItemBuf<'static> {
        let is_member = transition::membership(alert);
        let mut names = Vec::new();
        let mut news = None;
        for Affected { id, consequence } in &self.members {
            let name = |priority| format!("{id}-{priority}");
            let priority = consequence.priority();
            let known = (priority..=MAX_PRIORITY).map(name).find(|it| is_member(it));
            if known.is_none() {
                news = news.max(Some(priority));
            }
            names.push(known.unwrap_or_else(|| name(priority)));
        }
        let worst = self.consequence.priority();
        let was_as_bad = |alert: &&Alert| {
            let headers = alert.headers();
            headers.get(WORST).and_then(|text| text.parse().ok()) >= Some(worst)
        };
        let priority = match (alert.filter(was_as_bad), news) {
            (Some(alert), Some(news)) if alert.state() == AlertState::Acked => news,
            (Some(alert), _) => worst.min(alert.priority).max(news.unwrap_or(0)),
            (None, _) => worst,
        };

        let members = names.join(",");
        let revision = digest(&[&self.title, &worst.to_string(), &members]);
        let mut item = item(AlertState::Open, priority, &self.text);
        item.headers.set("title", &self.title);
        item.headers.set(REVISION, &revision[..12]);
        item.headers.set(WORST, &worst.to_string());
        if !members.is_empty() {
            item.headers.set(header::MEMBERS, &members);
        }
        item
    }
}

fn revision(alert: &Alert) -> Option<String> {
    alert.headers().get(REVISION).map(Into::into)
}

fn resolution(alert: &Alert) -> ItemBuf<'static> {
    let mut item = change_item(alert, AlertState::Resolved, HUB_DISPLAY_NAME);
    item.headers.set("priority", "2");
    item
}

fn item(state: AlertState, priority: u8, text: &str) -> ItemBuf<'static> {
    let mut item = alert_item(state, text.to_owned());
    item.headers.set("priority", &priority.to_string());
    item
}

/// Returns a message that is published only if the unresolved alert with this key is still `seen`,
/// so that of several servers, only the first has an effect.
fn message(key: &str, seen: Option<&Alert>, mut message: ItemBuf<'static>) -> HubMessage {
    message.headers.set(header::KEY, key);
    let key = key.to_owned();
    let seen = seen.map(|alert| (alert.id, revision(alert)));
    HubMessage::new(HUB_ALERTS, message, move |sql| {
        let current = alerts::db::unresolved(sql, HUB_ALERTS, &key)?;
        Ok(current.map(|alert| (alert.id, revision(&alert))) == seen)
    })
}
