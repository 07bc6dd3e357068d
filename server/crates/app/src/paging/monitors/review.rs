//! Decides whether the failure of a monitor that another [needs] holds its alert.
//!
//! A held alert is not opened, so that it notifies nobody in any way. The decision is made anew
//! whenever the dependent's timer fires. It holds the alert, in this order:
//!
//! 1. while a cause fails that explains the fault, and has an alert that stands in for it;
//! 2. after that, until the dependent has had time to report;
//! 3. for at most [`MAX_WAIT`], until it is known whether its causes are well.
//!
//! The timer reads the rows and alerts of the causes, so escalation and delivery know nothing of holds.

use super::cause::Cause;
use super::hold::{Fault, FaultKind};
use super::monitor::{Hold, Monitor};
use super::patterns::PatternMonitors;
use super::{db, needs, state};
use crate::context::SqlResult;
use crate::paging::alerts;
use crate::paging::delivery::{DeliveryTable, Wakeups};
use crate::paging::hub_message::HubMessage;
use crate::paging::oncall::coverage::Coverage;
use hubbub_auth::AccessControl;
use hubbub_shared::Timestamp;
use hubbub_shared::protocol::delivery::PagingStatus;
use hubbub_store::HubLock;
use hubbub_store::hints::Hint;
use std::sync::Arc;
use std::time::Duration;

/// The longest time for which an alert waits for evidence. It covers two of the slowest checks.
const MAX_WAIT: Duration = Duration::from_secs(130);
/// How long a probe's checks must have failed before a dependent can make it open its alert early.
const CONFIRMATION_TIME: Duration = Duration::from_secs(5);
/// The interval at which a held alert is reviewed.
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

impl Review<'_> {
    /// Sets or removes the [`Hold`] of a monitor. The caller must store it.
    pub(super) fn update_hold(&mut self, monitor: &mut Monitor) -> SqlResult<()> {
        let mut hold = monitor.state.verdicts.hold.take().unwrap_or_default();
        if hold.cause.is_some() {
            monitor.forgive();
        }
        if monitor.needs.is_empty() {
            return Ok(());
        }
        let Some(fault) = monitor.holdable_fault(self.now) else {
            return Ok(());
        };

        let mut causes = Vec::new();
        for cause in needs::causes(self.sql, self.patterns, &monitor.needs, self.now)? {
            if cause.definition.channel != monitor.definition.channel {
                causes.push(Cause::examine(self.sql, cause, &fault)?);
            }
        }
        // The cause of a cause is named first.
        causes.reverse();
        if self.is_covered(monitor, &fault, &causes, &mut hold)
            || self.is_recovering(monitor, &fault, &causes, &mut hold)
            || self.awaits_evidence(monitor, &fault, causes, &mut hold)?
        {
            if let FaultKind::Missed(due_at) = fault.kind
                && hold.cause.is_some()
                && due_at <= self.now
            {
                state::miss(&mut monitor.state, due_at);
            }
            monitor.state.verdicts.hold = Some(hold);
        }
        Ok(())
    }

    /// Holds the alert if that of a cause stands in for it.
    fn is_covered(
        &self,
        monitor: &Monitor,
        fault: &Fault,
        causes: &[Cause],
        hold: &mut Hold,
    ) -> bool {
        let channel = &monitor.definition.channel;
        let covers = |cause: &&Cause| self.stands_in(cause, channel, fault.priority);
        let Some(cause) = causes.iter().find(covers) else {
            return false;
        };

        hold.cause = Some(cause.channel().to_owned());
        hold.waiting_since = None;
        hold.review_at = self.now + REVIEW_INTERVAL;
        true
    }

    /// Returns `true` if nobody misses an alert of this `channel` and `priority`, given that of its
    /// cause.
    fn stands_in(&self, cause: &Cause, channel: &str, priority: u8) -> bool {
        let Some(alert) = cause.open_alert() else {
            return false;
        };
        if self.is_silenced(channel) {
            return true;
        }
        if alert.priority < priority {
            return false;
        }
        // Whoever silences an alert that has paged knows what it affects.
        if self.is_silenced(&alert.channel) {
            return cause.was_heard;
        }
        match alert.paging {
            // It is acknowledged.
            None => true,
            Some((PagingStatus::Active, _)) => true,
            // Its timer is about to page.
            Some((PagingStatus::Silenced, _)) => true,
            Some((PagingStatus::QuietHours, until)) if until <= self.now => true,
            Some(_) => {
                let followers = |channel| self.table.subscribers(channel, self.access, self.now);
                let informed = followers(&alert.channel);
                self.pages_nobody(channel, priority)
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
        let was_held = hold.cause.is_some();
        let pages_nobody = self.pages_nobody(&monitor.definition.channel, fault.priority);
        let deadlines = causes.iter().filter_map(|cause| {
            let deadline = if cause.is_failing() {
                cause.own_deadline(causes)
            } else if cause.has_alerted(fault) && (cause.was_heard || was_held || pages_nobody) {
                cause.deadline_for(monitor, fault, was_held)
            } else {
                // Nobody knows of its outage, so that must not delay a page for long.
                fault.deadline_after_blip(cause.outages.last()?)
            };
            Some((deadline?, cause))
        });
        let Some((deadline, cause)) = deadlines.max_by_key(|(deadline, _)| *deadline) else {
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
        if self.now >= since + MAX_WAIT {
            return Ok(false);
        }
        // If maintenance overruns its silence, the cause alone should page then.
        let is_silenced = self.is_silenced(&monitor.definition.channel);
        let mut is_waiting = false;
        for cause in causes {
            if is_silenced || !self.is_silenced(cause.channel()) {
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
        if let Some(alert) = cause.open_alert() {
            let is_too_low = alert.priority < fault.priority;
            if is_too_low {
                (self.messages).push(alerts::timers::raising(alert, fault.priority));
            }
            return Ok(is_too_low);
        }
        // One failed check may be a lost packet.
        let failure = cause.outages.last().filter(|_| cause.is_failing());
        let confirmed_at = failure.map_or(since, |outage| outage.start + CONFIRMATION_TIME);
        if is_probe && !cause.has_reported_since(since.max(confirmed_at)) {
            self.request_check(&cause.monitor);
            return Ok(true);
        }

        if cause.is_failing() && cause.monitor.breaks_expectation() {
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
            FaultKind::Lost(_) => since,
        };
        Ok(!cause.has_reported_since(suspected_at)
            && deadline.is_some_and(|at| at < since + MAX_WAIT))
    }

    fn pages_nobody(&self, channel: &str, priority: u8) -> bool {
        let coverage = Coverage::new(self.table, self.access);
        coverage.paged(channel, priority, self.now).is_empty()
    }

    pub(super) fn is_silenced(&self, channel: &str) -> bool {
        self.table.silence(channel, self.now).is_some()
    }

    fn request_check(&mut self, monitor: &Monitor) {
        if monitor.definition.is_probe() {
            let channel = monitor.definition.channel.clone();
            self.wakeups.hints.insert(Hint::Check(channel));
        }
    }
}
