//! `hubbub legacy fleet report` and `hubbub legacy fleet runs`, which read the reports of finished
//! test runs from the hub's history.

use clap::Args;
use hubbub_client::Error;
use hubbub_client::reply::HistoryReply;
use hubbub_console::connect::{Globals, OnDisconnect};
use hubbub_console::exit::Failure;
use hubbub_console::output::{Output, print_result, warn_missing_servers};
use hubbub_console::table::{Table, format_seconds};
use hubbub_shared::encoding::escape::escape_text;
use hubbub_shared::legacy::fleet::{FleetReport, REPORTS_CHANNEL};
use hubbub_shared::protocol::error::Code;
use serde_json::json;
use serde_json::value::RawValue;

/// Print the report of a run, by default the latest
#[derive(Debug, Args)]
#[command(after_help = "\
Examples:
  hubbub legacy fleet report
  hubbub legacy fleet report alpha-20260501T093000Z
  hubbub legacy fleet report --json | jq '.clients[].status'")]
pub(super) struct ReportArgs {
    /// The run's name, as listed by `fleet runs`
    run: Option<String>,
}

/// List the runs in the hub's history
#[derive(Debug, Args)]
#[command(after_help = "\
Examples:
  hubbub legacy fleet runs
  hubbub legacy fleet runs --json | jq -r .run")]
pub(super) struct RunsArgs {}

/// Runs `hubbub legacy fleet report`.
pub(super) async fn report(globals: &Globals, args: ReportArgs) -> Result<(), Failure> {
    let reports = fetch_reports(globals).await?;
    let found = match &args.run {
        None => reports.into_iter().next_back(),
        Some(run) => reports
            .into_iter()
            .rev()
            .find(|(_, report)| report.run == *run),
    };
    let Some((raw, report)) = found else {
        return Err(Failure::rejected(match &args.run {
            Some(run) => {
                format!(
                    "no report for run {}; list the runs with `hubbub legacy fleet runs`",
                    escape_text(run)
                )
            }
            None => "this hub has no reports of finished fleet runs".to_owned(),
        }));
    };

    print_result(globals.json, &raw, |out| out.text(&format_report(&report)))
}

/// Runs `hubbub legacy fleet runs`.
pub(super) async fn runs(globals: &Globals, _: RunsArgs) -> Result<(), Failure> {
    let reports = fetch_reports(globals).await?;
    let mut out = Output::lock();
    if globals.json {
        for (raw, _) in &reports {
            out.json(raw)?;
        }
        return out.flush();
    }

    let reports: Vec<_> = reports.into_iter().map(|(_, report)| report).collect();
    let table = Table::new(&reports)
        .left("RUN", |report| &report.run)
        .left("STARTED", |report| &report.started_at)
        .right("DURATION", |report| format_seconds(report.seconds))
        .right("CLIENTS", |report| report.clients.len())
        .right("PASSED", |report| report.passed)
        .right("ABORTED", |report| report.aborted);
    out.text(&table.render(out.style))?;
    out.flush()
}

/// Formats a report for the terminal. Control characters are escaped because any client can publish
/// to the reports channel.
pub(super) fn format_report(report: &FleetReport) -> String {
    report
        .to_text()
        .lines()
        .map(|line| escape_text(line) + "\n")
        .collect()
}

/// Fetches the reports in the hub's history, oldest first, each as raw JSON and in parsed form.
async fn fetch_reports(globals: &Globals) -> Result<Vec<(Box<RawValue>, FleetReport)>, Failure> {
    let client = globals.connect(OnDisconnect::Exit).await?;
    let result: Result<HistoryReply, Error> = client
        .command("history", json!({ "channel": REPORTS_CHANNEL }))
        .await;
    let _ = client.close().await;
    let history = match result {
        Ok(history) => history,
        Err(Error::Rejected(error)) if error.code == Code::NoSuchChannel => HistoryReply::default(),
        Err(error) => return Err(error.into()),
    };
    warn_missing_servers(&history.missing);
    let parse = |data: Box<RawValue>| {
        let report = serde_json::from_str(data.get()).ok()?;
        Some((data, report))
    };
    Ok(history
        .messages
        .into_iter()
        .filter_map(|message| parse(message.data))
        .collect())
}
