//! Rewrites the generated sections of the results page, and its chart.
//!
//! A section named `NAME` lies between the lines `<!-- generated: NAME -->` and
//! `<!-- /generated -->`. The rest of the page is written by hand, and is left unchanged.

use super::chart::chart;
use super::targets::targets;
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

/// The like-with-like comparisons: a protocol, and the keys of the server that it belongs to, of the
/// hub with history and of the hub without.
const SAME_PROTOCOL: [(&str, &str, [&str; 2]); 3] = [
    ("NATS", "nats", ["hubbub-nats", "hubbub-nats-no-history"]),
    (
        "MQTT",
        "mosquitto",
        ["hubbub-mqtt", "hubbub-mqtt-no-history"],
    ),
    ("HTTP", "nchan-sse", ["hubbub-sse", "hubbub-sse-no-history"]),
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
        ("losses", losses(report)),
        ("like-with-like", like_with_like(report)),
        ("tables", tables(report)),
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
    ];

    if run.rounds < 3 || run.seconds < 1.0 {
        lines.push("- **Warning:** This run is too short for reliable figures.".to_owned());
    }
    if report.has_failures() {
        let warning = "Some servers failed, so the list of losses may be incomplete.";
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

/// Lists every row in which a configuration of the hub loses or failed, worst first.
pub(super) fn losses(report: &Report) -> String {
    let ranked: Vec<_> = report.rows.iter().filter(|row| row.is_ranked()).collect();
    let mut losses = Vec::new();
    for results in &ranked {
        let failed = names(results.failed_hubs());
        let mut verdicts = results.verdicts();
        verdicts.retain(Verdict::is_loss);

        if !failed.is_empty() {
            let behind = names(verdicts.iter().map(|verdict| verdict.hub));
            let failed = format!("{failed}: failed");
            losses.push((
                0.0,
                table_row([results.row.title.as_str(), "", &failed, "", "", &behind]),
            ));
        } else if let [worst, others @ ..] = &verdicts[..] {
            losses.push((worst.ratio, loss_row(results, worst, others)));
        }
    }
    let rows = format!("{} rows that compare it with other servers", ranked.len());
    if losses.is_empty() {
        return format!("Hubbub loses in none of the {rows}.");
    }

    losses.sort_by(|a, b| a.0.total_cmp(&b.0));
    let summary = format!("Hubbub loses in {} of the {rows}.", losses.len());
    let columns = [
        "Workload",
        "Measure",
        "Hubbub",
        "Best other server",
        "Ratio",
        "Also behind",
    ];
    let rows = losses.into_iter().map(|(_, row)| row);
    format!("{summary}\n\n{}", table(&columns, rows))
}

fn loss_row(results: &RowResults, worst: &Verdict<'_>, others: &[Verdict<'_>]) -> String {
    let row = &results.row;
    let (measure, unit) = match (worst.metric, row.unit) {
        (Metric::Cpu, _) => (format!("CPU time per {}", row.per), Unit::Micros),
        (Metric::Value, Unit::Rate) => ("rate".to_owned(), row.unit),
        (Metric::Value, Unit::Kib) => ("memory".to_owned(), row.unit),
        (Metric::Value, Unit::Micros | Unit::Millis) => ("time".to_owned(), row.unit),
    };
    let cell = |entry: &Entry| {
        let figure = entry.figure(worst.metric).unwrap_or_default();
        format!("{} ({})", format_value(figure, unit), names([entry]))
    };
    table_row([
        row.title.as_str(),
        &measure,
        &cell(worst.hub),
        &cell(worst.best),
        &format_ratio(worst.ratio),
        &names(others.iter().map(|verdict| verdict.hub)),
    ])
}

/// Joins the titles of servers. The hub's are shortened to their protocol.
fn names<'a>(entries: impl IntoIterator<Item = &'a Entry>) -> String {
    let names = entries
        .into_iter()
        .map(|entry| entry.title.trim_start_matches("Hubbub, "));
    names.collect::<Vec<_>>().join(", ")
}

/// Returns a table for each of [`SAME_PROTOCOL`], with the rows that were measured without history.
pub(super) fn like_with_like(report: &Report) -> String {
    let mut tables = Vec::new();
    for (protocol, peer, hubs @ [_, no_history]) in SAME_PROTOCOL {
        let Some(server) = report.rows.iter().find_map(|row| row.entry(peer)) else {
            continue;
        };
        let columns = [
            &format!("Workload over {protocol}"),
            &server.title,
            "Hubbub",
            "Ratio",
            "Without history",
            "Ratio",
        ];
        let measured = report
            .rows
            .iter()
            .filter(|row| row.entry(no_history).is_some());
        let rows = measured.map(|results| {
            let mut cells = vec![results.row.title.clone(), result_cell(results, peer)];
            for key in hubs {
                let hub = results.entry(key);
                let verdict = hub.and_then(|hub| results.verdict(hub, |other| other.peer == peer));
                cells.push(result_cell(results, key));
                cells.push(verdict.as_ref().map(format_verdict).unwrap_or_default());
            }
            table_row(cells.iter().map(String::as_str))
        });
        tables.push(table(&columns, rows));
    }
    tables.join("\n\n")
}

/// Returns a heading and a table for the targets and for each suite, with the hub in its default
/// configuration.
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
    let targets = targets(report).map(|table| format!("### Targets\n\n{table}"));
    let tables = targets.into_iter().chain(tables);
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
