//! Compares the hub with the peer that a row's target names.

use super::page::{result_cell, table, table_row};
use super::{Metric, Report, RowResults, format_ratio};

/// Returns a Markdown table of the rows that have a target, or `None` if there are none.
pub(super) fn targets(report: &Report) -> Option<String> {
    let mut rows = report.rows.iter().filter_map(target_row).peekable();
    rows.peek()?;
    let columns = [
        "Workload",
        "Hubbub (µs of CPU time)",
        "Peer",
        "Its result",
        "Rate, CPU time",
        "Target",
        "Met",
    ];
    Some(table(&columns, rows))
}

impl Report {
    /// Returns `true` if every row that has a target was measured with its peer, and meets it.
    pub(crate) fn meets_targets(&self) -> bool {
        let mut rows = self.rows.iter().filter(|row| row.row.target.is_some());
        rows.all(RowResults::meets_target)
    }
}

impl RowResults {
    /// Returns the hub's rate and CPU time as multiples of those of the target's peer.
    fn target_ratios(&self) -> Option<(f64, f64)> {
        let hub = self.hubs().next()?;
        let peer = self.entry(&self.row.target.as_ref()?.peer)?;
        let ratio = |metric| Some(hub.figure(metric)? / peer.figure(metric)?);
        ratio(Metric::Value).zip(ratio(Metric::Cpu))
    }

    fn meets_target(&self) -> bool {
        let (Some(target), Some((rate, cpu))) = (&self.row.target, self.target_ratios()) else {
            return false;
        };
        rate >= target.min_rate && cpu <= target.max_cpu && self.failed_hubs().next().is_none()
    }
}

fn target_row(results: &RowResults) -> Option<String> {
    let target = results.row.target.as_ref()?;
    let hub = results.hubs().next()?;
    let peer = results.entry(&target.peer);
    let (ratios, verdict) = match results.target_ratios() {
        Some((rate, cpu)) => (
            format!("{} ×, {} ×", format_ratio(rate), format_ratio(cpu)),
            if results.meets_target() {
                "yes"
            } else {
                "**no**"
            },
        ),
        None => (String::new(), "not measured"),
    };

    Some(table_row([
        results.row.title.as_str(),
        &result_cell(results, &hub.peer),
        peer.map_or(&target.peer, |peer| &peer.title),
        &result_cell(results, &target.peer),
        &ratios,
        &format!("{} ×, {} ×", target.min_rate, target.max_cpu),
        verdict,
    ]))
}
