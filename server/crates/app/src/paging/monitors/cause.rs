//! The alerts and outages of a cause, as far as they may explain a dependent's fault.

use super::history;
use super::hold::{Fault, FaultKind};
use super::monitor::Monitor;
use crate::paging::alerts;
use crate::paging::alerts::db::Alert;
use hubbub_shared::Timestamp;
use hubbub_shared::message::alert::HEARTBEAT_KEY;
use hubbub_store::{Error, Sql};
use std::ops::Range;

/// A monitor that a dependent needs.
pub(super) struct Cause {
    pub monitor: Monitor,
    /// Its most urgent unresolved alert, or else the one that was resolved last. It is no warning.
    alert: Option<Alert>,
    /// Whether that alert has been acknowledged, or sent to anybody.
    pub was_heard: bool,
    /// Its outages that began after the dependent had last reported well. See [`history::outages`].
    pub outages: Vec<Range<Timestamp>>,
}

impl Cause {
    /// Reads the alerts and the outages of a `monitor` that may explain a dependent's `fault`.
    pub(super) fn examine(
        sql: &mut dyn Sql,
        monitor: Monitor,
        fault: &Fault,
    ) -> Result<Cause, Error> {
        let channel = &monitor.definition.channel;
        let errors = monitor.rules.iter().filter(|rule| !rule.is_warning);
        let schedule_key = (!monitor.definition.is_probe()).then_some(HEARTBEAT_KEY);
        let mut alerts = Vec::new();
        for key in errors.map(|rule| rule.key()).chain(schedule_key) {
            alerts.extend(alerts::db::latest(sql, channel, key)?);
        }

        let mut outages = history::outages(sql, channel, fault.well_at)?;
        if outages.is_empty() {
            let further = further_fault(&monitor, &alerts);
            outages.extend(further.filter(|outage| outage.start > fault.well_at));
        }

        let rank = |alert: &Alert| (alert.resolved_at.unwrap_or(Timestamp::MAX), alert.priority);
        let alert = alerts.into_iter().max_by_key(rank);
        let was_heard = match &alert {
            Some(alert) if !outages.is_empty() => {
                alert.acked_at.is_some() || !alerts::db::recipients(sql, alert.id)?.is_empty()
            }
            _ => false,
        };
        Ok(Cause {
            monitor,
            alert,
            was_heard,
            outages,
        })
    }

    pub(super) fn channel(&self) -> &str {
        &self.monitor.definition.channel
    }

    /// Returns `true` if it fails now, and that may explain the dependent's fault.
    pub(super) fn is_failing(&self) -> bool {
        (self.outages.last()).is_some_and(|outage| outage.end == Timestamp::MAX)
    }

    /// Returns its unresolved alert, if it [is failing](Cause::is_failing).
    pub(super) fn open_alert(&self) -> Option<&Alert> {
        let alert = self.alert.as_ref();
        alert.filter(|alert| alert.is_unresolved() && self.is_failing())
    }

    /// Returns `true` if it has had an alert since the dependent's `fault` began.
    pub(super) fn has_alerted(&self, fault: &Fault) -> bool {
        let alert = self.alert.as_ref();
        alert.is_some_and(|alert| alert.resolved_at.is_none_or(|at| fault.began_by(at)))
    }

    /// Returns until when a `dependent` may report, now that this cause is well again. Returns `None` if
    /// its outages do not explain the `fault`. Any does if that `was_held`.
    pub(super) fn deadline_for(
        &self,
        dependent: &Monitor,
        fault: &Fault,
        was_held: bool,
    ) -> Option<Timestamp> {
        let noticed_by = match fault.kind {
            FaultKind::Missed(at) | FaultKind::Failed(at) if !was_held => {
                at.add_ms(self.monitor.detection_ms())
            }
            _ => Timestamp::MAX,
        };
        dependent.deadline_after_outages(fault, &self.outages, noticed_by)
    }

    /// Returns until when this cause may report, if it is a probe that was held by one of `others`,
    /// and that has recovered.
    pub(super) fn own_deadline(&self, others: &[Cause]) -> Option<Timestamp> {
        let state = &self.monitor.state;
        let is_holder = |other: &&Cause| Some(other.channel()) == state.held_by();
        let holder = others.iter().find(is_holder)?;
        (self.monitor.definition.is_probe() && !holder.is_failing()).then(|| state.held_until())
    }

    /// Returns `true` if it has reported since `at`, or a check of it has begun.
    pub(super) fn has_reported_since(&self, at: Timestamp) -> bool {
        self.monitor.state.success_at >= Some(at)
    }
}

/// Returns the latest fault of a monitor that was down already, and so has stored no change for it.
/// `alerts` are its latest ones.
fn further_fault(monitor: &Monitor, alerts: &[Alert]) -> Option<Range<Timestamp>> {
    let unresolved = alerts.iter().filter(|alert| alert.is_unresolved());
    let down_since = unresolved.map(|alert| alert.opened_at).min()?;
    let reported =
        (alerts.iter()).map(|alert| alert.opened_at..alert.resolved_at.unwrap_or(Timestamp::MAX));
    let tolerated = monitor.active_rules().filter_map(|(rule, state)| {
        let state = state.filter(|state| !state.is_open && state.fault().is_some())?;
        (!rule.is_warning).then(|| state.since.sub_ms(state.bad_ms)..Timestamp::MAX)
    });
    let faults = reported.chain(tolerated);
    (faults.filter(|fault| fault.start > down_since)).max_by_key(|fault| fault.start)
}
