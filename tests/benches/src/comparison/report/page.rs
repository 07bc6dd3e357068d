//! Rewrites the generated sections of the results page, and its chart.
//!
//! A section named `NAME` lies between the lines `<!-- generated: NAME -->` and
//! `<!-- /generated -->`. The rest of the page is written by hand, and is left unchanged.

use super::chart::chart;
use super::verdict::Verdict;
use super::{Entry, LIMITS, Metric, Report, RowResults, format_number, format_ratio, format_value};
use crate::comparison::scenarios::Unit;
use crate::peers::Role;
use anyhow::{Context, Result};
use std::fs;
use std::path::Path;

/// The chart's path, relative to the page.
const CHART: &str = "../images/performance.svg";

const END_MARKER: &str = "<!-- /generated -->";

/// The like-with-like comparisons: the keys of the hub without history, and of the server that its
/// protocol belongs to.
const SAME_PROTOCOL: [(&str, &str); 3] = [
    ("hubbub-nats-no-history", "nats"),
    ("hubbub-mqtt-no-history", "mosquitto"),
    ("hubbub-sse-no-history", "nchan-sse"),
];

/// Checks that the page exists and has all sections, so that a long run is not wasted.
pub(crate) fn check_page(path: &Path) -> Result<()> {
    render_file(path, &Report::new(super::RunInfo::collect(1, 0.0))).map(drop)
}

/// Writes `report` to the page at `path`, and to its chart.
///
/// # Errors
///
/// Fails if a file cannot be read or written, or if the page lacks a section.
pub(crate) fn write_page(path: &Path, report: &Report) -> Result<()> {
    let files = [
        (path.with_file_name(CHART), chart(report)?),
        (path.to_owned(), render_file(path, report)?),
    ];
    for (path, text) in files {
        fs::write(&path, text).with_context(|| format!("cannot write {}", path.display()))?;
    }
    Ok(())
}

fn render_file(path: &Path, report: &Report) -> Result<String> {
    let page = fs::read_to_string(path).map_err(Into::into);
    page.and_then(|page| render(page, report))
        .with_context(|| format!("cannot update {}", path.display()))
}

/// Returns `page` with the contents of its generated sections replaced.
pub(super) fn render(mut page: String, report: &Report) -> Result<String> {
    let chart = format!("![Hubbub's ratio to the best other server in each workload]({CHART})");
    let sections = [
        ("run", format!("{chart}\n\n{}", describe_run(report))),
        ("tables", tables(report)),
        ("like-with-like", like_with_like(report)),
    ];
    for (name, text) in sections {
        let marker = format!("<!-- generated: {name} -->\n");
        let start = page
            .find(&marker)
            .with_context(|| format!("missing {}", marker.trim()))?;
        let start = start + marker.len();
        let length = page[start..]
            .find(END_MARKER)
            .filter(|length| !page[start..start + length].contains("<!-- generated:"))
            .with_context(|| format!("the section {name} does not end with {END_MARKER}"))?;
        page.replace_range(start..start + length, &format!("\n{text}\n\n"));
    }
    Ok(page)
}

/// Lists the duration, the machine and the versions, and whatever limits the run's validity.
fn describe_run(report: &Report) -> String {
    let run = &report.run;
    let versions = run
        .versions
        .iter()
        .map(|(program, v)| format!("{program} {v}"));
    let mut lines = vec![
        format!(
            "- **Run:** {}, {} per workload, {} minutes in total.",
            run.date,
            run.describe_rounds(),
            run.elapsed_seconds.div_ceil(60)
        ),
        format!(
            "- **Machine:** two cores of {}, Linux {}.",
            run.cpu, run.kernel
        ),
        format!(
            "- **Versions:** {}.",
            versions.collect::<Vec<_>>().join(", ")
        ),
        format!("- **Result:** {}", count_losses(report)),
    ];

    if run.rounds < 3 || run.seconds < 1.0 {
        lines.push("- **Warning:** This run is too short for reliable figures.".to_owned());
    }
    if report.has_failures() {
        let warning = "Some servers failed, so some losses may be missing.";
        lines.push(format!("- **Warning:** {warning}"));
    }
    lines.extend(
        run.load_warning()
            .map(|text| format!("- **Warning:** {text}")),
    );
    lines.extend(
        run.missing
            .iter()
            .map(|text| format!("- **Not measured:** {text}")),
    );
    lines.join("\n")
}

/// Says in how many rows a configuration of the hub loses or has failed.
fn count_losses(report: &Report) -> String {
    let ranked = Vec::from_iter(report.rows.iter().filter(|row| row.is_ranked()));
    let is_loss = |row: &&&RowResults| {
        row.failed_hubs().next().is_some() || row.verdicts().iter().any(Verdict::is_loss)
    };
    format!(
        "Hubbub loses in {} of the {} rows that compare it with other servers.",
        ranked.iter().filter(is_loss).count(),
        ranked.len()
    )
}

/// Returns a table of the ratios of the hub without history, each to the server of [`SAME_PROTOCOL`].
pub(super) fn like_with_like(report: &Report) -> String {
    let rows = report.rows.iter().filter_map(|results| {
        let ratios = SAME_PROTOCOL.map(|(hub, peer)| {
            let verdict = results.verdict(results.entry(hub)?, |other| other.peer == peer);
            verdict.as_ref().map(format_verdict)
        });
        let cells = ratios.iter().map(|ratio| ratio.as_deref().unwrap_or(""));
        let row = table_row([results.row.title.as_str()].into_iter().chain(cells));
        ratios.iter().any(Option::is_some).then_some(row)
    });
    table(&["Workload", "nats-server", "Mosquitto", "Nchan"], rows)
}

/// Returns a heading and a table for each suite, with the hub in its default configuration.
fn tables(report: &Report) -> String {
    let tables = report.suites().map(|suite| {
        let mut servers: Vec<&Entry> = Vec::new();
        for entry in suite.iter().flat_map(|row| &row.results) {
            let is_known = servers.iter().any(|known| known.peer == entry.peer);
            if !is_known && entry.role != Role::HubWithoutHistory {
                servers.push(entry);
            }
        }

        let (last_column, last_cell): (_, fn(&RowResults) -> String) =
            if suite[0].has_database_limit() {
                ("Compared with this limit", limit_cell)
            } else {
                ("Ratio", ratio_cell)
            };
        let titles = servers.iter().map(|server| server.title.as_str());
        let columns: Vec<_> = ["Workload"]
            .into_iter()
            .chain(titles)
            .chain([last_column])
            .collect();
        let rows = suite.iter().map(|results| {
            let mut cells = vec![results.row.title.clone()];
            cells.extend(
                servers
                    .iter()
                    .map(|server| result_cell(results, &server.peer)),
            );
            cells.push(last_cell(results));
            table_row(cells.iter().map(String::as_str))
        });
        format!("### {}\n\n{}", suite[0].row.suite, table(&columns, rows))
    });
    tables.collect::<Vec<_>>().join("\n\n")
}

pub(super) fn result_cell(results: &RowResults, peer: &str) -> String {
    let Some(entry) = results.entry(peer) else {
        return "n/a".to_owned();
    };
    let Some(median) = entry.median else {
        return "failed".to_owned();
    };

    let mut cell = format_value(median.value, results.row.unit);
    if results.is_load_limited(entry) {
        cell += "†";
    }
    if let Some(cpu_us) = median.cpu_us {
        cell += &format!(" ({})", format_number(cpu_us));
    }
    if !entry.failures.is_empty() {
        cell += ", failed in some rounds";
    }
    cell
}

/// Returns the ratio of the hub's weakest and strongest configuration.
fn ratio_cell(results: &RowResults) -> String {
    match &results.verdicts()[..] {
        [] => String::new(),
        [only] => format_verdict(only),
        [worst, .., best] => format!("{} to {}", format_verdict(worst), format_verdict(best)),
    }
}

/// Returns the ratio, in bold if it is a loss.
fn format_verdict(verdict: &Verdict<'_>) -> String {
    let bold = if verdict.is_loss() { "**" } else { "" };
    format!("{bold}{}{bold}", format_ratio(verdict.ratio))
}

/// Returns the hub's rate as a percentage of the limit's, or its time as a multiple.
fn limit_cell(results: &RowResults) -> String {
    let hub = results.hubs().next();
    let Some((ratio, _)) = hub.and_then(|hub| results.ratio(hub, Metric::Value, LIMITS)) else {
        return String::new();
    };
    if results.row.unit == Unit::Rate {
        format!("{:.0} % of the rate", ratio * 100.0)
    } else {
        format!("{} × the time", format_ratio(1.0 / ratio))
    }
}

pub(super) fn table(columns: &[&str], rows: impl Iterator<Item = String>) -> String {
    let head = [
        table_row(columns.iter().copied()),
        "|---".repeat(columns.len()) + "|",
    ];
    head.into_iter().chain(rows).collect::<Vec<_>>().join("\n")
}

pub(super) fn table_row<'a>(cells: impl IntoIterator<Item = &'a str>) -> String {
    format!("| {} |", cells.into_iter().collect::<Vec<_>>().join(" | "))
}
