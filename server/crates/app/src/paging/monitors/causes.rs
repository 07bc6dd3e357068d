//! Decides whether the failure of a monitor that another [needs](super::needs) holds its alert.
//!
//! A held alert is not opened, so that it notifies nobody in any way. The decision is made anew
//! whenever the dependent's timer fires. It holds the alert, in this order:
//!
//! 1. while a cause that explains the fault has an alert that stands in for it;
//! 2. after that, until the dependent has had time to report;
//! 3. for at most [`MAX_WAIT`], until it is known whether its causes are well.

use super::hold::{Fault, FaultKind};
use super::monitor::{Hold, Monitor};
use super::patterns::PatternMonitors;
use super::{db, history, needs, state, texts};
use crate::context::SqlResult;
use crate::paging::alerts;
use crate::paging::alerts::db::Alert;
use crate::paging::delivery::{DeliveryTable, Wakeups};
use crate::paging::hub_message::HubMessage;
use crate::paging::oncall::coverage::Coverage;
use hubbub_auth::AccessControl;
use hubbub_shared::Timestamp;
use hubbub_shared::message::alert::HEARTBEAT_KEY;
use hubbub_shared::names::Pattern;
use hubbub_shared::protocol::delivery::PagingStatus;
use hubbub_store::HubLock;
use hubbub_store::hints::Hint;
use std::sync::Arc;
use std::time::Duration;

/// The longest time for which an alert waits for evidence. It covers two of the slowest checks.
const MAX_WAIT: Duration = Duration::from_secs(130);
/// The interval at which a held alert is reviewed, and a probe that holds it is checked.
const REVIEW_INTERVAL: Duration = Duration::from_secs(60);
/// The bounds of the interval at which a waiting alert is reviewed. Within them, it is half the wait.
const MIN_POLL_MS: i64 = 200;
const MAX_POLL_MS: i64 = 5_000;

/// A transaction, and the state that it needs to decide on held alerts.
pub(super) struct Review<'a> {
    pub sql: &'a mut dyn HubLock,
    pub patterns: &'a PatternMonitors,
    pub table: &'a DeliveryTable,
    pub access: &'a Arc<AccessControl>,
    pub now: Timestamp,
    pub wakeups: &'a mut Wakeups,
    /// The messages that raise the priorities of causes are added to these.
    pub messages: &'a mut Vec<HubMessage>,
}

/// A monitor that a dependent needs.
struct Cause {
    monitor: Monitor,
    /// Its most urgent unresolved alert, or else the one that was resolved last. It is no warning.
    alert: Option<Alert>,
    /// When its latest fault began, if the dependent has not reported well since.
    failed_at: Option<Timestamp>,
}

impl Cause {
    fn channel(&self) -> &str {
        &self.monitor.definition.channel
    }

    /// Returns `true` if it has reported since `at`, or a check of it has begun.
    fn has_reported_since(&self, at: Timestamp) -> bool {
        self.monitor.state.success_at >= Some(at)
    }
}

impl Review<'_> {
    /// Sets or removes the [`Hold`] of a monitor. The caller must store it.
    pub(super) fn update_hold(&mut self, monitor: &mut Monitor) -> SqlResult<()> {
        let mut hold = monitor.state.verdicts.hold.take().unwrap_or_default();
        if hold.cause.is_some() {
            monitor.forgive();
        }
        let fault = monitor.holdable_fault(self.now);
        let Some(fault) = fault.filter(|_| !monitor.needs.is_empty()) else {
            return Ok(());
        };

        let mut causes = Vec::new();
        for cause in needs::causes(self.sql, self.patterns, &monitor.needs, self.now)? {
            if cause.definition.channel != monitor.definition.channel {
                causes.push(self.examine(cause, &fault)?);
            }
        }
        // The cause of a cause is named first.
        causes.reverse();
        if self.is_covered(monitor, &fault, &causes, &mut hold)
            || self.is_recovering(monitor, &fault, &causes, &mut hold)
            || self.awaits_evidence(monitor, &fault, causes, &mut hold)?
        {
            monitor.state.verdicts.hold = Some(hold);
        }
        Ok(())
    }

    fn examine(&mut self, monitor: Monitor, fault: &Fault) -> SqlResult<Cause> {
        let channel = &monitor.definition.channel;
        let errors = monitor.rules.iter().filter(|rule| !rule.is_warning);
        let schedule_key = (!monitor.definition.is_probe()).then_some(HEARTBEAT_KEY);
        let mut alerts = Vec::new();
        for key in errors.map(|rule| rule.key()).chain(schedule_key) {
            alerts.extend(alerts::db::latest(self.sql, channel, key)?);
        }
        let rank = |alert: &Alert| (alert.resolved_at.unwrap_or(Timestamp::MAX), alert.priority);
        let failed_at = history::failed_at(self.sql, channel)?;
        Ok(Cause {
            alert: alerts.into_iter().max_by_key(rank),
            failed_at: failed_at.filter(|at| *at > fault.well_at),
            monitor,
        })
    }

    /// Holds the alert if that of a cause stands in for it.
    fn is_covered(
        &mut self,
        monitor: &Monitor,
        fault: &Fault,
        causes: &[Cause],
        hold: &mut Hold,
    ) -> bool {
        let channel = &monitor.definition.channel;
        let covers = |cause: &&Cause| {
            let alert = cause.alert.as_ref().filter(|alert| alert.is_unresolved());
            cause.failed_at.is_some()
                && alert.is_some_and(|alert| self.stands_in(alert, channel, fault.priority))
        };
        let Some(cause) = causes.iter().find(covers) else {
            return false;
        };

        // A probe with a long interval would hold its dependents long after it has recovered.
        if !cause.has_reported_since(self.now - REVIEW_INTERVAL) {
            self.request_check(&cause.monitor);
        }
        if let Some(recovered_at) = hold.recovered_at.take() {
            hold.spent_ms += self.now.ms_since(recovered_at).max(0);
        }
        hold.cause = Some(cause.channel().to_owned());
        hold.waiting_since = None;
        hold.review_at = self.now + REVIEW_INTERVAL;
        true
    }

    /// Returns `true` if nobody misses an alert of this `channel` and `priority`, given that of its
    /// cause.
    fn stands_in(&self, alert: &Alert, channel: &str, priority: u8) -> bool {
        if self.is_silenced(channel) {
            return true;
        }
        if alert.priority < priority {
            return false;
        }
        match alert.paging {
            // It is acknowledged.
            None => true,
            Some(_) if self.is_silenced(&alert.channel) => false,
            Some((PagingStatus::Active, _)) => true,
            // Its timer is about to page.
            Some((PagingStatus::QuietHours | PagingStatus::Silenced, at)) if at <= self.now => true,
            Some(_) => {
                let coverage = Coverage::new(self.table, self.access);
                let followers = |channel| self.table.subscribers(channel, self.access, self.now);
                let informed = followers(&alert.channel);
                coverage.paged(channel, priority, self.now).is_empty()
                    && (followers(channel).iter())
                        .all(|follower| informed.iter().any(|other| other.id == follower.id))
            }
        }
    }

    /// Holds the alert if a cause has recovered so recently that the monitor could not report yet.
    fn is_recovering(
        &mut self,
        monitor: &Monitor,
        fault: &Fault,
        causes: &[Cause],
        hold: &mut Hold,
    ) -> bool {
        let deadlines = causes.iter().filter_map(|cause| {
            let alert = cause.alert.as_ref()?;
            let outage = cause.failed_at?.min(alert.opened_at)..alert.resolved_at?;
            // Resolving an alert by hand is no recovery.
            let has_recovered = history::is_up(&cause.monitor, self.now) != Some(false);
            let deadline = monitor.deadline_after_outage(fault, hold, &outage)?;
            (has_recovered && fault.well_at < outage.end).then_some((deadline, outage.end, cause))
        });
        let Some((deadline, recovered_at, cause)) = deadlines.max_by_key(|(at, ..)| *at) else {
            return false;
        };

        // A probe pages only for a check that has begun after that time.
        let needs_check = matches!(fault.kind, FaultKind::Probed(_))
            && monitor.state.success_at < Some(deadline)
            && self.now < deadline + MAX_WAIT;
        if self.now < deadline {
            hold.review_at = deadline;
        } else if needs_check {
            self.request_check(monitor);
            hold.review_at = self.now.add_ms(MAX_POLL_MS);
        } else {
            return false;
        }
        hold.cause = Some(cause.channel().to_owned());
        hold.recovered_at = Some(recovered_at);
        hold.waiting_since = None;
        true
    }

    /// Holds the alert if a cause may be about to stand in for it, and hastens that.
    fn awaits_evidence(
        &mut self,
        monitor: &Monitor,
        fault: &Fault,
        causes: Vec<Cause>,
        hold: &mut Hold,
    ) -> SqlResult<bool> {
        let since = *hold.waiting_since.get_or_insert(self.now);
        if self.now >= since + MAX_WAIT || self.is_silenced(&monitor.definition.channel) {
            return Ok(false);
        }
        let mut is_waiting = false;
        for cause in causes {
            if !self.is_silenced(cause.channel()) {
                is_waiting |= self.hasten(cause, fault, since)?;
            }
        }
        let poll_ms = (self.now.ms_since(since) / 2).clamp(MIN_POLL_MS, MAX_POLL_MS);
        hold.review_at = self.now.add_ms(poll_ms).min(since + MAX_WAIT);
        Ok(is_waiting)
    }

    /// Takes the next step toward an alert of a cause that stands in for the `fault`, whose alert has
    /// waited `since` then. Returns `false` if no such alert is to be expected.
    fn hasten(&mut self, mut cause: Cause, fault: &Fault, since: Timestamp) -> SqlResult<bool> {
        let is_probe = cause.monitor.definition.is_probe();
        let alert = cause.alert.as_ref().filter(|alert| alert.is_unresolved());
        if let Some(alert) = alert.filter(|_| cause.failed_at.is_some()) {
            let is_too_low = alert.priority < fault.priority;
            if is_too_low {
                (self.messages).push(alerts::timers::raising(alert, fault.priority));
            }
            return Ok(is_too_low);
        }
        if is_probe && !cause.has_reported_since(since) {
            self.request_check(&cause.monitor);
            return Ok(true);
        }

        if cause.failed_at.is_some() && cause.monitor.breaks_expectation() {
            // The dependent's fault has outlasted its own tolerance, which confirms this one.
            let Monitor {
                definition,
                state,
                rules,
                ..
            } = &mut cause.monitor;
            for rule in rules.iter().filter(|rule| !rule.is_warning) {
                let rule_state = state.verdicts.rules.entry(rule.key().to_owned());
                rule_state.and_modify(|rule_state| rule_state.report());
            }
            db::update(self.sql, definition, state)?;
            state::wake(self.sql, definition, self.wakeups)?;
            return Ok(true);
        }

        // A job or a device cannot be asked, but its next report may be due soon.
        let deadline = state::deadline(&cause.monitor).filter(|_| !is_probe);
        let suspected_at = match fault.kind {
            FaultKind::Missed(at) | FaultKind::Failed(at) => at,
            FaultKind::Probed(ms) => since.sub_ms(ms),
            FaultKind::Aged(_) => since,
        };
        Ok(!cause.has_reported_since(suspected_at)
            && deadline.is_some_and(|at| at < since + MAX_WAIT))
    }

    /// Returns a sentence about the dependents of a channel's monitor, and the highest priority of those
    /// that its alert is about to hold. Returns `None` if it has none.
    pub(super) fn impact(&mut self, channel: &str) -> SqlResult<Option<(String, u8)>> {
        let dependents = needs::dependents(self.sql, &[channel.to_owned()])?;
        if dependents.is_empty() {
            return Ok(None);
        }
        let mut channels = Vec::new();
        for name in &dependents {
            match Pattern::parse(name)? {
                pattern if pattern.has_wildcards() => {
                    channels.extend(db::matching(self.sql, &pattern)?);
                }
                _ => channels.push(name.clone()),
            }
        }
        channels.retain(|name| name != channel && !self.is_silenced(name));

        let mut priority = 0;
        for row in db::load(self.sql, &channels)? {
            let dependent = self.patterns.complete(row, self.now);
            if !dependent.needs.is_empty() {
                priority = priority.max(dependent.endangered_priority(self.now).unwrap_or(0));
            }
        }
        let names = dependents.iter().map(String::as_str);
        let named = names.filter(|name| !self.access.is_private(name));
        Ok(Some((texts::impact(named, dependents.len()), priority)))
    }

    fn is_silenced(&self, channel: &str) -> bool {
        self.table.silence(channel, self.now).is_some()
    }

    fn request_check(&mut self, monitor: &Monitor) {
        if monitor.definition.is_probe() {
            let channel = monitor.definition.channel.clone();
            self.wakeups.hints.insert(Hint::Check(channel));
        }
    }
}
