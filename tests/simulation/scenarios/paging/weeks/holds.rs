//! The fourth invariant: a fault that lasts has an alert, unless that of a cause stands in for it.
//! Then it gets none.
//!
//! The faults are the model's. The alerts are the hub's, and each must be acknowledged, be silenced,
//! have paged, or have been reported to the admin.

use super::monitors::{KEEPER, Kind, Monitor, PREFIX};
use super::uptime::State;
use super::{REACTION, Week};
use hubbub_shared::message::alert::AlertState;
use hubbub_shared::protocol::delivery::{
    AlertInfo, AlertsReply, MonitorState, MonitorsReply, PagingStatus,
};
use hubbub_shared::{Timestamp, clock};
use hubbub_simulation::Receiver;
use std::collections::BTreeSet;
use std::time::Duration;

const CHECK_INTERVAL: Duration = Duration::from_secs(5);
/// How late the model may learn of a report, or the hub of a change.
const LAG: Duration = Duration::from_secs(2);
/// The longest time for which an alert waits for evidence about its causes.
const MAX_WAIT: Duration = Duration::from_secs(130);
/// How soon the hub notices a change that concerns only the held monitor.
const REVIEW_INTERVAL: Duration = Duration::from_secs(60);

/// What the checks have seen of a monitor.
#[derive(Debug)]
pub(super) struct Watch {
    /// All its alerts.
    alerts: Vec<AlertInfo>,
    /// The ids of those that have been open while it was not silenced, and so may have paged.
    paged_alerts: BTreeSet<u64>,
    /// The last time at which it is known to need no alert.
    excused_until: Timestamp,
    /// The last time at which it may wait for evidence.
    waits_until: Timestamp,
    /// The last time at which a cause was a reason to show it as held.
    covered_until: Timestamp,
    /// The id of the alert that was sure to hold it at the last check. A change of a policy may end
    /// that for a moment.
    pub holding_alert: Option<u64>,
    is_held: bool,
    /// Since when an alert has had to page or to be reported.
    unheard_since: Option<Timestamp>,
}

/// Why the alert of a cause stands in for that of a dependent.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Cover {
    Acknowledged,
    Paging,
    /// Neither alert reaches anybody, and the cause's is reported to the admin.
    Reported,
    /// The dependent is silenced.
    Muted,
}

impl Watch {
    pub(super) fn new() -> Watch {
        Watch {
            alerts: Vec::new(),
            paged_alerts: BTreeSet::new(),
            excused_until: clock::timestamp(),
            waits_until: Timestamp::EPOCH,
            covered_until: Timestamp::EPOCH,
            holding_alert: None,
            is_held: false,
            unheard_since: None,
        }
    }

    pub(super) fn has_alert(&self) -> bool {
        self.unresolved().next().is_some()
    }

    /// Suspends the checks until `end`, because the hub has had a fault.
    pub(super) fn excuse_until(&mut self, end: Timestamp) {
        self.excused_until = self.excused_until.max(end);
        self.covered_until = self.covered_until.max(end);
        self.holding_alert = None;
        self.unheard_since = None;
    }

    fn unresolved(&self) -> impl Iterator<Item = &AlertInfo> {
        (self.alerts.iter()).filter(|alert| alert.state != AlertState::Resolved)
    }
}

/// Returns why an unresolved `alert` of a `cause` stands in for that of a `dependent`, if it does.
fn cover(cause: &Monitor, alert: &AlertInfo, dependent: &Monitor) -> Option<Cover> {
    match alert.paging {
        _ if dependent.is_silenced() => Some(Cover::Muted),
        _ if alert.priority < dependent.priority => None,
        _ if alert.state == AlertState::Acked => Some(Cover::Acknowledged),
        _ if cause.is_silenced() => {
            (cause.watch.paged_alerts.contains(&alert.id)).then_some(Cover::Paging)
        }
        Some(PagingStatus::Active) => Some(Cover::Paging),
        _ => (!dependent.is_staffed).then_some(Cover::Reported),
    }
}

impl Week<'_> {
    /// Checks the alerts of all monitors, at most once in [`CHECK_INTERVAL`].
    pub(super) fn check_holds(&mut self) {
        if clock::since(self.holds_checked_at) < CHECK_INTERVAL {
            return;
        }
        self.holds_checked_at = clock::now();
        let mut client = self.client();
        let mut list = |command: String| client.call(&command).json().clone();
        // In this order, the alerts include the cause of any hold that has just begun.
        let monitors = list(format!("monitors {PREFIX}.*"));
        let MonitorsReply { monitors, .. } = serde_json::from_value(monitors).unwrap();
        let alerts = list(format!("alerts {PREFIX}.* state=all limit=200"));
        let AlertsReply { alerts, .. } = serde_json::from_value(alerts).unwrap();

        // Causes come before their dependents.
        for index in 0..self.monitors.len() {
            let monitor = &mut self.monitors[index];
            let info = monitors.iter().find(|info| info.channel == monitor.channel);
            let info = info.unwrap();
            assert!(info.held_by.is_none() || info.state == MonitorState::Down);
            let own = alerts.iter().filter(|alert| alert.channel == info.channel);
            let earlier = std::mem::replace(&mut monitor.watch.alerts, own.cloned().collect());
            let silenced_since = monitor.silenced_since.filter(|_| monitor.is_silenced());
            let is_heard =
                |alert: &&AlertInfo| silenced_since.is_none_or(|at| alert.opened_at < at);
            let heard = monitor.watch.alerts.iter().filter(is_heard);
            (monitor.watch.paged_alerts).extend(heard.map(|alert| alert.id));

            self.check_pages_once(index, &earlier);
            self.update_excuses(index, info.held_by.is_some());
            self.check_is_covered(index, info.held_by.as_deref());
            self.check_is_heard(index);
        }
    }

    /// Returns the causes of a monitor that may have failed since it last reported well.
    fn suspects(&self, monitor: &Monitor) -> impl Iterator<Item = &Monitor> {
        let causes = monitor.causes.iter().map(|index| &self.monitors[*index]);
        causes.filter(|cause| cause.failed_at + LAG >= monitor.well_at)
    }

    /// Checks that no alert has been added to the `earlier` ones while a cause stood in for it.
    fn check_pages_once(&mut self, index: usize, earlier: &[AlertInfo]) {
        let monitor = &self.monitors[index];
        let causes = self.suspects(monitor).filter(|cause| {
            let is_settled = cause.doubtful_until < clock::timestamp() && !cause.is_silenced();
            is_settled && cause.state == State::Down && cause.up_at > monitor.well_at + LAG
        });
        let holding_alert = causes.flat_map(|cause| {
            let alerts = cause.watch.unresolved();
            alerts.filter(move |alert| cover(cause, alert, monitor).is_some())
        });
        let holding_alert = holding_alert.map(|alert| alert.id).min();

        let is_new = monitor.watch.alerts.len() > earlier.len();
        let is_needless = holding_alert.is_some() && holding_alert == monitor.watch.holding_alert;
        assert!(
            !is_new || !is_needless || has_bad_reading(monitor),
            "{} has paged beside alert {holding_alert:?}",
            monitor.channel
        );
        self.monitors[index].watch.holding_alert = holding_alert;
    }

    /// Notes the reasons for which a monitor needs no alert now.
    fn update_excuses(&mut self, index: usize, is_held: bool) {
        let now = clock::timestamp();
        let monitor = &self.monitors[index];
        let mut reasons = Vec::new();
        for cause in self.suspects(monitor) {
            for alert in &cause.watch.alerts {
                if let Some(resolved_at) = alert.resolved_at {
                    let is_recovering = now < resolved_at + monitor.time_to_report();
                    if is_recovering && (cause.up_at >= alert.opened_at) {
                        reasons.push(("Recovering".to_owned(), now));
                    }
                } else if let Some(cover) = cover(cause, alert, monitor) {
                    let until = match cover {
                        Cover::Acknowledged | Cover::Paging => now,
                        Cover::Reported | Cover::Muted => now + REVIEW_INTERVAL,
                    };
                    reasons.push((format!("{cover:?}"), until));
                }
            }
        }
        let mut causes = monitor.causes.iter().map(|index| &self.monitors[*index]);
        let may_wait = !has_bad_reading(monitor) && causes.any(|cause| !cause.is_silenced());

        // The fault must be confirmed first, also after its alert was resolved by hand.
        let mut excused_until = match monitor.kind {
            _ if monitor.watch.has_alert() => now + monitor.time_to_report(),
            _ if monitor.state != State::Down => now,
            Kind::Probe(_) => monitor.failed_at + monitor.time_to_report(),
            Kind::Job(_) | Kind::Device => monitor.failed_at,
        };
        let covered_until = reasons.iter().map(|(_, until)| *until).max();
        if !has_bad_reading(monitor) {
            excused_until = excused_until.max(covered_until.unwrap_or(Timestamp::EPOCH));
        }

        let watch = &mut self.monitors[index].watch;
        watch.covered_until =
            covered_until.map_or(watch.covered_until, |until| watch.covered_until.max(until));
        watch.excused_until = watch.excused_until.max(excused_until);
        if may_wait {
            watch.waits_until = now;
        }

        let was_held = std::mem::replace(&mut watch.is_held, is_held);
        let mut count = |name: String, amount| *self.counts.entry(name).or_default() += amount;
        count("holds".to_owned(), u64::from(is_held && !was_held));
        let has_paged = was_held && !is_held && watch.has_alert();
        count("holds that paged".to_owned(), u64::from(has_paged));
        if is_held {
            let reason = reasons.first().map_or("Waiting", |(name, _)| name);
            count(format!("held {reason} s"), CHECK_INTERVAL.as_secs());
        }
    }

    /// Checks that a monitor has an alert or an excuse, and that the hub shows no hold without one.
    fn check_is_covered(&self, index: usize, held_by: Option<&str>) {
        let monitor = &self.monitors[index];
        let watch = &monitor.watch;
        let latest = clock::timestamp() - CHECK_INTERVAL - LAG;
        let wait_end = (watch.excused_until + MAX_WAIT).min(watch.waits_until + CHECK_INTERVAL);
        assert!(
            latest <= watch.excused_until.max(wait_end),
            "{} has no alert, and is held by {held_by:?}: {watch:?}",
            monitor.channel
        );

        if let Some(held_by) = held_by {
            let mut causes = monitor.causes.iter().map(|index| &self.monitors[*index]);
            assert!(
                causes.any(|cause| cause.channel == held_by)
                    && latest <= watch.covered_until + MAX_WAIT,
                "{} is held by {held_by} without a reason: {watch:?}",
                monitor.channel
            );
        }
    }

    /// Checks that a monitor's open alerts have paged, or have been reported to the admin.
    fn check_is_heard(&mut self, index: usize) {
        let now = clock::timestamp();
        for request in Receiver.take(KEEPER) {
            let event = request.json();
            if event["type"] != "alert.resolved" {
                self.keeper_alerts.extend(event["alert"]["id"].as_u64());
            }
            if event["more"].as_u64() > Some(0) {
                self.keeper_bundle_at = now;
            }
        }

        let monitor = &self.monitors[index];
        let is_heard = |alert: &AlertInfo| {
            if alert.state == AlertState::Acked || monitor.is_silenced() {
                true
            } else if monitor.is_staffed {
                self.keeper_alerts.contains(&alert.id) || self.keeper_bundle_at > alert.opened_at
            } else {
                let reply = self.client().call("alerts $sys.alerts unpaged-alerts");
                let report = &reply.json()["alerts"][0];
                report["state"] != "resolved"
                    && report["priority"].as_u64() >= Some(alert.priority.into())
                    && report["text"].to_string().contains(&alert.channel)
            }
        };
        let are_heard = monitor.watch.unresolved().all(is_heard);

        let watch = &mut self.monitors[index].watch;
        let since = watch.unheard_since.take().unwrap_or(now);
        if !are_heard {
            watch.unheard_since = Some(since);
            assert!(now < since + REACTION, "unheard: {:?}", watch.alerts);
        }
    }
}

/// Returns `true` if a monitor is a device whose latest reading was bad, which no cause explains.
fn has_bad_reading(monitor: &Monitor) -> bool {
    monitor.kind == Kind::Device && monitor.has_bad_report
}
