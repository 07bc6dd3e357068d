//! What a monitor watches, and how. Readings and timers never change this.

use super::advice;
use super::condition::Condition;
use super::rules::{Rule, RuleSubject, WARNING_PRIORITY};
use hubbub_notify::probe::Probe;
use hubbub_shared::Timestamp;
use hubbub_shared::message::alert::DEFAULT_ALERT_PRIORITY;
use hubbub_shared::names::Pattern;
use hubbub_shared::principal::Principal;
use hubbub_shared::protocol::delivery::MonitorKind;
use hubbub_shared::tenant::Tenant;
use serde::{Deserialize, Serialize};
use std::time::Duration;

/// The options and the owner of a monitor.
#[derive(Clone, Default, PartialEq, Eq)]
pub struct MonitorDefinition {
    /// The channel or the pattern.
    pub channel: String,
    pub(crate) source: MonitorSource,
    /// Whether somebody has given the kind of a job, although that is the default.
    pub(crate) is_kind_pinned: bool,
    /// The monitor's own schedule. A channel without one follows that of a pattern, if any.
    pub(crate) schedule: Option<MonitorSchedule>,
    /// Whether somebody has given the grace period although it equals its default, so that it must
    /// not follow the interval.
    pub(crate) is_grace_pinned: bool,
    pub(crate) expect: Vec<Condition>,
    /// Conditions whose alerts have [`WARNING_PRIORITY`].
    pub(crate) warn: Vec<Condition>,
    /// How long a fault must last before its alert opens, in seconds.
    pub for_s: u64,
    /// The priority of the monitor's alerts, except for warnings.
    pub priority: u8,
    /// The channels of the monitors whose failure holds this one's alerts.
    pub(crate) needs: Vec<String>,
    /// How the status page shows the monitor, if it does.
    pub(crate) listing: Option<Listing>,
    /// The principal that has created the ping key and may change the monitor. `None` if the stored
    /// value is corrupt.
    pub owner: Option<Principal>,
    /// The ID of the token with which `owner` has created the ping key.
    pub token: Option<String>,
    /// The secret in the ping URL. It is empty unless the source [takes
    /// pings](MonitorSource::takes_pings).
    pub ping_key: String,
    /// The tenant whose quota the monitor counts toward.
    pub tenant: Tenant,
    pub created_at: Timestamp,
}

/// The texts that an admin has written for the visitors of the status page.
#[derive(Clone, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Listing {
    pub name: String,
    pub note: Option<String>,
}

/// Where a monitor's signs of life and readings come from.
#[derive(Clone, Default, PartialEq, Eq)]
pub(crate) enum MonitorSource {
    /// The pings of a job.
    #[default]
    Job,
    /// The messages of a device or a program, and pings.
    Device,
    /// The hub's own checks of an address.
    Probe(Probe),
    /// The devices on all channels that match the pattern, and none of the `exclusions`.
    Pattern { exclusions: Vec<Pattern> },
    /// The messages of a device that only patterns cover.
    Covered,
    /// Nothing, because no pattern covers the device any longer. Its timer resolves its alerts, and
    /// deletes it.
    Forgotten,
}

impl MonitorSource {
    /// Returns `true` if somebody has added the monitor.
    pub(crate) fn is_explicit(&self) -> bool {
        !matches!(self, MonitorSource::Covered | MonitorSource::Forgotten)
    }

    /// Returns `true` if somebody has added the monitor to a single channel.
    pub(crate) fn is_channel(&self) -> bool {
        self.is_explicit() && !self.is_pattern()
    }

    pub(crate) fn kind(&self) -> MonitorKind {
        match self {
            MonitorSource::Job => MonitorKind::Ping,
            MonitorSource::Probe(_) => MonitorKind::Probe,
            _ => MonitorKind::Activity,
        }
    }

    pub(crate) fn is_pattern(&self) -> bool {
        matches!(self, MonitorSource::Pattern { .. })
    }

    pub(crate) fn is_job(&self) -> bool {
        matches!(self, MonitorSource::Job)
    }

    /// Returns `true` if the monitor has a ping URL.
    pub(crate) fn takes_pings(&self) -> bool {
        matches!(self, MonitorSource::Job | MonitorSource::Device)
    }

    pub(crate) fn probe(&self) -> Option<&Probe> {
        match self {
            MonitorSource::Probe(probe) => Some(probe),
            _ => None,
        }
    }

    /// Returns the channels that a pattern does not cover.
    pub(crate) fn exclusions(&self) -> &[Pattern] {
        match self {
            MonitorSource::Pattern { exclusions } => exclusions,
            _ => &[],
        }
    }
}

/// When signs of life are expected.
#[derive(Clone, PartialEq, Eq)]
pub(crate) struct MonitorSchedule {
    pub times: Recurrence,
    /// How late one may be, in seconds.
    pub grace_s: u64,
}

#[derive(Clone, PartialEq, Eq)]
pub(crate) enum Recurrence {
    /// This many seconds after the previous one.
    Every(u64),
    /// At the times of a cron expression, in an IANA time zone.
    Cron {
        expression: String,
        tz: Option<String>,
    },
}

impl MonitorSchedule {
    pub(crate) fn every_s(&self) -> Option<u64> {
        match self.times {
            Recurrence::Every(seconds) => Some(seconds),
            Recurrence::Cron { .. } => None,
        }
    }

    pub(crate) fn cron(&self) -> Option<String> {
        match &self.times {
            Recurrence::Every(_) => None,
            Recurrence::Cron { expression, .. } => Some(expression.clone()),
        }
    }

    pub(crate) fn tz(&self) -> Option<String> {
        match &self.times {
            Recurrence::Every(_) => None,
            Recurrence::Cron { tz, .. } => tz.clone(),
        }
    }
}

impl MonitorDefinition {
    /// Returns the definition for a channel that only patterns cover.
    pub(crate) fn covered(channel: &str, created_at: Timestamp) -> MonitorDefinition {
        MonitorDefinition {
            channel: channel.to_owned(),
            source: MonitorSource::Covered,
            priority: DEFAULT_ALERT_PRIORITY,
            created_at,
            ..MonitorDefinition::default()
        }
    }

    pub(crate) fn is_probe(&self) -> bool {
        self.source.probe().is_some()
    }

    /// Returns [`Rule::check_lifetime_ms`]: a probe's interval and its timeout together.
    pub(crate) fn check_lifetime_ms(&self) -> Option<i64> {
        let every = Duration::from_secs(self.schedule.as_ref()?.every_s()?);
        Some((every + self.source.probe()?.timeout()).as_millis() as i64)
    }

    pub(crate) fn conditions(&self) -> impl Iterator<Item = &Condition> {
        self.expect.iter().chain(&self.warn)
    }

    pub(crate) fn has_conditions(&self) -> bool {
        self.conditions().next().is_some()
    }

    /// Returns the rules that follow from the conditions and the probe.
    pub(crate) fn rules(&self) -> Vec<Rule> {
        let mut errors = Vec::from_iter(self.expect.iter().cloned().map(RuleSubject::Condition));
        let mut warnings = Vec::from_iter(self.warn.iter().cloned().map(RuleSubject::Condition));
        if self.is_probe() {
            errors.insert(0, RuleSubject::Probe);
            warnings.push(RuleSubject::Certificate);
        }

        let errors = errors.into_iter().map(|subject| self.rule(subject, false));
        let warnings = warnings.into_iter().map(|subject| self.rule(subject, true));
        errors.chain(warnings).collect()
    }

    fn rule(&self, subject: RuleSubject, is_warning: bool) -> Rule {
        let vacuity = match &subject {
            RuleSubject::Condition(condition) => advice::vacuity(self.source.probe(), condition),
            RuleSubject::Probe | RuleSubject::Certificate => None,
        };
        Rule {
            subject,
            vacuity,
            priority: if is_warning {
                WARNING_PRIORITY
            } else {
                self.priority
            },
            is_warning,
            for_s: self.for_s,
            pattern: None,
            check_lifetime_ms: self.check_lifetime_ms(),
            is_scheduled: self.schedule.is_some(),
        }
    }
}
