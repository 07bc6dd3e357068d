//! The second invariant: nobody is woken unless something needs them now, and every earlier step has
//! had its full time or could reach nobody.

use super::model::{DAY_S, MethodKey, Plan, Step};
use super::{REACTION, REPEAT, Week, now_s, seconds};
use hubbub_shared::clock;
use serde_json::Value;
use std::collections::BTreeSet;
use std::time::{Duration, Instant};

/// The longest delay of a first step, which passes even while nobody can be paged.
const FIRST_STEP: Duration = Duration::from_secs(120);
/// How far the hub's escalation clock may be ahead, because it notices a change late.
const TOLERANCE: Duration = Duration::from_secs(60);

/// How far an alert can have escalated.
#[derive(Debug, Default, Clone)]
pub(super) struct Escalation {
    /// The name and the steps of its policy.
    policy: Option<(&'static str, Vec<Step>)>,
    /// An upper bound of the time for which somebody has been paged.
    pub elapsed: Duration,
    is_running: bool,
    /// The methods whose turn has come.
    started: BTreeSet<MethodKey>,
    /// The earlier escalations, each with its end. An alert that soon returns to a policy goes on.
    replaced: Vec<(Instant, Escalation)>,
}

impl Escalation {
    /// Lets `step` pass, after which `plan` applies. Returns the methods that may be paged.
    pub(super) fn advance(&mut self, step: Duration, plan: Option<&Plan>) -> Vec<MethodKey> {
        let was_running = self.is_running;
        self.replaced
            .retain(|(at, _)| clock::since(*at) < REPEAT + step);
        for (_, earlier) in &mut self.replaced {
            earlier.elapsed += step;
        }
        if was_running {
            self.elapsed += step;
        }
        if let Some(plan) = plan
            && let Some(name) = plan.policy
        {
            self.follow((name, plan.steps.clone()));
        }

        self.is_running = plan.is_some_and(|plan| !plan.delays_s.is_empty());
        if !self.is_running {
            let lag = if was_running {
                TOLERANCE
            } else {
                Duration::ZERO
            };
            self.elapsed = FIRST_STEP.max(self.elapsed + lag);
        }
        let mut allowed = Vec::new();
        for (method, delay_s) in plan.iter().flat_map(|plan| &plan.delays_s) {
            if seconds(*delay_s) <= self.elapsed + TOLERANCE || self.started.contains(method) {
                self.started.insert(*method);
                allowed.push(*method);
            }
        }
        allowed
    }

    fn follow(&mut self, policy: (&'static str, Vec<Step>)) {
        let policy = Some(policy);
        if self.policy == policy {
            return;
        }
        let mut replaced = std::mem::take(&mut self.replaced);
        let left = std::mem::take(self);
        let name = |it: &Option<(&'static str, _)>| it.as_ref().map(|(name, _)| *name);
        for (_, earlier) in &replaced {
            // The hub may also have missed a brief change.
            if name(&earlier.policy) == name(&policy) {
                self.elapsed = self.elapsed.max(earlier.elapsed).max(left.elapsed);
                self.started
                    .extend(earlier.started.iter().chain(&left.started));
            }
        }
        replaced.push((clock::now(), left));
        self.policy = policy;
        self.replaced = replaced;
    }
}

impl Week<'_> {
    /// Records the gaps about which the hub may wake the admin, during the last `step` or now.
    pub(super) fn record_gaps(&mut self, step: Duration) {
        let period = now_s() - (step + REACTION).as_secs() as i64..now_s() + DAY_S + 1;
        if self.model.has_gap(period.clone(), |_| false) {
            self.reasons.insert(("coverage-gaps", 4), clock::now());
        }
        if self
            .model
            .has_gap(period, |it| self.addresses[&it].may_fail())
        {
            self.reasons.insert(("failing-targets", 4), clock::now());
        }
    }

    /// Records the alerts about which the hub may wake the admin, according to their current plans.
    pub(super) fn record_unreached(&mut self) {
        let mut reasons = Vec::new();
        for alert in self.alerts.values() {
            let Some(plan) = &alert.plan else {
                continue;
            };
            if plan.delays_s.is_empty() && !plan.is_quiet {
                reasons.push(("unpaged-alerts", alert.priority));
            }
            let methods = plan.delays_s.keys();
            let failing = methods.filter(|it| self.addresses[it].may_fail()).count();
            let has_arrived = alert.paged_at.values().any(|at| *at > alert.round_at);
            if failing > 0 && (failing == plan.delays_s.len() || !has_arrived) {
                reasons.push(("failing-targets", alert.priority));
            }
        }
        let now = clock::now();
        self.reasons.extend(reasons.into_iter().map(|it| (it, now)));
    }

    /// Checks that an urgent page about one of the hub's own alerts had a reason.
    pub(super) fn assert_justified(&self, event: &Value, step: Duration) {
        let priority: u8 = event["headers"]["priority"]
            .as_str()
            .unwrap()
            .parse()
            .unwrap();
        let is_justified = self.reasons.iter().any(|((key, highest), at)| {
            event["alert"]["key"] == *key
                && priority <= *highest
                && clock::since(*at) < REACTION + step
        });
        assert!(
            priority < 4 || is_justified,
            "the admin was woken needlessly: {event}: {:?}",
            self.model
        );
    }
}
