//! `hubbub alerts report`: the figures for a monthly review, as tables or as CSV.

use crate::commands::runner::Runner;
use clap::Args;
use hubbub_client::report::{PolicyReport, ReportReply};
use hubbub_console::exit::Failure;
use hubbub_console::output::{Output, print_notice};
use hubbub_console::table::Table;
use hubbub_shared::Op;
use hubbub_shared::encoding::text::pluralize;
use hubbub_shared::encoding::text::report::response_times;
use hubbub_shared::names::display_name;
use serde::Serialize;

/// The length of the bar of the day with most alerts, in columns.
const BAR_WIDTH: u64 = 40;

#[derive(Debug, Args, Serialize)]
#[command(after_help = "\
Examples:
  hubbub alerts report
  hubbub alerts report ops --month 2027-01
  hubbub alerts report --from 2026-10-01 --to 2026-12-31 --csv > quarter.csv

A page counts once per alert and person, and again if the alert reopens. Night is from 22:00 to \
08:00 in that person's time zone.")]
pub(super) struct ReportArgs {
    /// Report only on this escalation policy
    policy: Option<String>,
    /// One of the last 13 months, such as 2027-01 [default: the last 30 days]
    #[arg(long, conflicts_with_all = ["from", "to"])]
    month: Option<String>,
    /// First day, such as 2027-01-01
    #[arg(long, value_name = "DATE")]
    from: Option<String>,
    /// Last day [default: today]
    #[arg(long, value_name = "DATE")]
    to: Option<String>,
    /// Time zone of the days, such as Europe/Berlin [default: yours]
    #[arg(long, value_name = "ZONE")]
    tz: Option<String>,
    /// Print CSV, with one figure per row
    #[arg(long)]
    #[serde(skip)]
    csv: bool,
}

/// Runs `hubbub alerts report`.
pub(super) async fn run(hub: Runner<'_>, args: &ReportArgs) -> Result<(), Failure> {
    if args.csv && hub.globals.json {
        return Err(Failure::usage("use either --csv or --json"));
    }

    hub.print(Op::Report, args, |reply: &ReportReply, out| {
        if reply.truncated {
            print_notice("output truncated; name a policy to see the others");
        }
        if args.csv {
            return out.bytes(&to_csv(reply).expect("rows of equal length fit into memory"));
        }

        let ReportReply { from, to, tz, .. } = reply;
        let heading = if reply.policies.is_empty() {
            "No alerts"
        } else {
            "Alerts"
        };
        out.line(&format!("{heading} from {from} to {to} ({tz})"))?;
        reply
            .policies
            .iter()
            .try_for_each(|it| print_policy(it, out))
    })
    .await
}

fn print_policy(policy: &PolicyReport, out: &mut Output) -> Result<(), Failure> {
    let heading = format!(
        "Policy {}: {}",
        policy.policy,
        pluralize(policy.alerts, "alert")
    );
    out.text(&format!("\n{}\n", out.style.name(&heading)))?;
    for line in response_times(policy) {
        out.line(&line)?;
    }

    let days = Vec::from_iter(
        policy
            .alerts_per_day
            .iter()
            .filter(|(_, count)| **count > 0),
    );
    let highest = days.iter().map(|(_, count)| **count).max().unwrap_or(1);
    let days = Table::new(&days)
        .left("DAY", |(day, _)| day)
        .right("ALERTS", |(_, count)| count)
        .left("", |(_, count)| {
            "█".repeat((*count * BAR_WIDTH).div_ceil(highest) as usize)
        });
    let people = Table::new(&policy.people)
        .left("PERSON", |person| &person.person)
        .right("PAGES", |person| person.pages)
        .right("AT NIGHT", |person| person.night_pages)
        .left("ZONE", |person| &person.tz);
    let noisiest = Table::new(&policy.noisiest)
        .right("ALERTS", |alert| alert.alerts)
        .right("PAGES", |alert| alert.pages)
        .left("CHANNEL", |alert| display_name(&alert.channel))
        .left("NOISIEST", |alert| &alert.title);

    let style = out.style;
    for table in [
        days.render(style),
        people.render(style),
        noisiest.render(style),
    ] {
        if !table.is_empty() {
            out.text(&format!("\n{table}"))?;
        }
    }
    Ok(())
}

fn to_csv(reply: &ReportReply) -> csv::Result<Vec<u8>> {
    let mut csv = csv::Writer::from_writer(Vec::new());
    csv.write_record(["policy", "figure", "subject", "value"])?;
    for policy in &reply.policies {
        let mut row = |figure: &str, subject: &str, value: u64| {
            csv.serialize((as_text(&policy.policy), figure, as_text(subject), value))
        };
        for (day, count) in &policy.alerts_per_day {
            row("alerts_per_day", day, *count)?;
        }
        for person in &policy.people {
            row("pages", &person.person, person.pages)?;
            row("night_pages", &person.person, person.night_pages)?;
        }
        for (figure, times) in [
            ("time_to_ack", &policy.time_to_ack),
            ("time_to_resolve", &policy.time_to_resolve),
        ] {
            let Some(times) = times else { continue };
            row(figure, "count", times.count)?;
            row(figure, "median_s", times.median_s)?;
            row(figure, "mean_s", times.mean_s)?;
        }
        for alert in &policy.noisiest {
            let subject = format!("{} ({} {})", alert.title, alert.channel, alert.key);
            row("noisiest_alerts", &subject, alert.alerts)?;
            row("noisiest_pages", &subject, alert.pages)?;
        }
    }
    csv.into_inner().map_err(|error| error.into_error().into())
}

/// Keeps a spreadsheet from running a cell as a formula, as OWASP's page on CSV injection advises.
fn as_text(cell: &str) -> String {
    let prefix = if cell.starts_with(['=', '+', '-', '@']) {
        "'"
    } else {
        ""
    };
    format!("{prefix}{cell}")
}
