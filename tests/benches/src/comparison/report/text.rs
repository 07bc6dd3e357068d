//! Renders a report as a table for the terminal.

use super::targets::targets;
use super::{COMPETITORS, Entry, LIMITS, Metric, Report, RowResults, format_value};
use crate::peers::Role;
use std::fmt::Write as _;

/// Returns the table, followed by its legend and the errors.
pub(crate) fn text(report: &Report) -> String {
    let run = &report.run;
    let mut out = format!(
        "{}, {} s in total; {}, Linux {}; server on core 0, load on core 1; 128 B payloads unless \
         noted\n\n",
        run.describe_rounds(),
        run.elapsed_seconds,
        run.cpu,
        run.kernel
    );
    if let Some(warning) = run.load_warning() {
        let _ = writeln!(out, "Warning: {warning} CPU times are less affected.\n");
    }

    for results in &report.rows {
        let row = &results.row;
        let cpu = if row.per.is_empty() {
            String::new()
        } else {
            format!("µs CPU/{}", row.per)
        };
        let _ = writeln!(
            out,
            "{:<60}{cpu:>18}{:>12}{:>9}{:>12}{:>9}",
            row.title, "× best peer", "× limit", "CPU: × best", "× limit"
        );
        for entry in &results.results {
            let _ = writeln!(out, "  {:<44}{}", entry.title, figures(results, entry));
        }
        out.push('\n');
    }

    out.push_str(
        "×: ratio to the best other server, or to the kernel limit or bare INSERTs; above 1 is \
         better.\n\
         *: limited by the load generator, not by the server; compare CPU time instead.\n\
         a + b: µs on the publishers' server and on the subscribers' server.\n\
         Hubbub saves a message before it acknowledges it, except with no history. Mosquitto and \
         Nchan save nothing.\n",
    );
    let mut entries = report.rows.iter().flat_map(|row| &row.results);
    if entries.any(|entry| entry.role == Role::WeakerDurability) {
        out.push_str(
            "deferred sync: acknowledges before the message is on disk, \
             so a power failure can lose it; excluded from the ratios.\n",
        );
    }

    if let Some(table) = targets(report) {
        let _ = writeln!(out, "\n{table}\n");
    }

    for line in &run.missing {
        let _ = writeln!(out, "missing: {line}");
    }
    for RowResults { row, results } in &report.rows {
        for entry in results {
            for error in &entry.failures {
                let _ = writeln!(out, "failed: {} {}: {error}", row.key, entry.peer);
            }
        }
    }
    out
}

/// Returns the columns that follow a server's name.
fn figures(results: &RowResults, entry: &Entry) -> String {
    let Some(median) = entry.median else {
        return format!("{:>14}", "failed");
    };
    let ratio = |metric, roles| {
        let ratio = results.ratio(entry, metric, roles);
        ratio
            .map(|(ratio, _)| format!("{ratio:.2}"))
            .unwrap_or_default()
    };
    let line = format!(
        "{:>14}{}{:>17}{:>12}{:>9}{:>12}{:>9}",
        format_value(median.value, results.row.unit),
        if results.is_load_limited(entry) {
            '*'
        } else {
            ' '
        },
        median
            .cpu_us
            .map(|us| format!("{us:.3}"))
            .unwrap_or_default(),
        ratio(Metric::Value, COMPETITORS),
        ratio(Metric::Value, LIMITS),
        ratio(Metric::Cpu, COMPETITORS),
        ratio(Metric::Cpu, LIMITS),
    );
    let sides = median
        .cpu_us_per_server
        .map(|[a, b]| format!("  {a:.3} + {b:.3}"))
        .unwrap_or_default();
    format!("{}{sides}", line.trim_end())
}
