//! Decides for each row how the hub compares with the best other server.
//!
//! The rule is deliberately strict: every configuration of the hub is compared with the best
//! server, by the row's value and by CPU time, and the lower ratio counts.

use super::{COMPETITORS, Entry, Metric, RowResults};
use crate::peers::Role;

/// The lowest ratio that is displayed as 1.00.
const TIE: f64 = 0.995;

/// How one configuration of the hub compares with the best other server in one row.
pub(super) struct Verdict<'a> {
    pub best: &'a Entry,
    /// How many times better the hub is, in the metric in which it does worst. Below 1, it loses.
    pub ratio: f64,
}

impl Verdict<'_> {
    pub(super) fn is_loss(&self) -> bool {
        self.ratio < TIE
    }
}

impl RowResults {
    /// Returns the configurations of the hub that failed in at least one round.
    pub(super) fn failed_hubs(&self) -> impl Iterator<Item = &Entry> {
        self.hubs().filter(|hub| !hub.failures.is_empty())
    }

    /// Returns `true` if the hub can lose this row. Against a limit, only a failure is a loss.
    pub(super) fn is_ranked(&self) -> bool {
        !self.has_database_limit() || self.failed_hubs().next().is_some()
    }

    pub(super) fn hubs(&self) -> impl Iterator<Item = &Entry> {
        self.results.iter().filter(|entry| entry.role == Role::Hub)
    }

    /// Returns a verdict for each configuration of the hub that could be compared, worst first.
    pub(super) fn verdicts(&self) -> Vec<Verdict<'_>> {
        let is_competitor = |other: &Entry| COMPETITORS.contains(&other.role);
        let verdicts = self
            .hubs()
            .filter_map(|hub| self.verdict(hub, is_competitor));
        let mut verdicts: Vec<_> = verdicts.collect();
        verdicts.sort_by(|a, b| a.ratio.total_cmp(&b.ratio));
        verdicts
    }

    /// Compares `hub` with the best of the servers that `is_compared` selects.
    pub(super) fn verdict<'a>(
        &'a self,
        hub: &'a Entry,
        is_compared: impl Fn(&Entry) -> bool,
    ) -> Option<Verdict<'a>> {
        let compare = |metric| {
            let (ratio, best) = self.ratio_among(hub, metric, &is_compared)?;
            Some(Verdict { best, ratio })
        };
        match (compare(Metric::Value), compare(Metric::Cpu)) {
            // A rate that the load generator limited says nothing about the server.
            (Some(value), Some(cpu)) if cpu.ratio < value.ratio || self.is_load_limited(hub) => {
                Some(cpu)
            }
            (value, _) => value,
        }
    }
}
