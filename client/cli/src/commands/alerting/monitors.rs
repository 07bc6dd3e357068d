//! `hubbub monitor`: manages the monitors that open an alert when a job or a device does not report
//! in time.

use super::{parse_duration_argument, parse_interval, time_cell};
use crate::commands::lists::print_list;
use crate::commands::messaging::publish::parse_priority;
use crate::commands::messaging::schedules::format_timestamp;
use crate::commands::runner::{Runner, TokenUse};
use clap::{ArgGroup, Args, Subcommand};
use hubbub_client::delivery::{MonitorInfo, MonitorKind, MonitorReply, MonitorsReply};
use hubbub_console::connect::Globals;
use hubbub_console::exit::Failure;
use hubbub_console::output::{Output, print_error};
use hubbub_console::table::{Table, key_values, or_dash};
use hubbub_shared::Op;
use hubbub_shared::encoding::escape::escape_text;
use hubbub_shared::encoding::text::delivery::{format_millis, format_seconds};
use serde::Serialize;

#[derive(Debug, Subcommand, Serialize)]
#[serde(tag = "action", rename_all = "lowercase")]
pub(crate) enum MonitorCommand {
    /// Add a monitor and print its ping URL, or replace the schedule of an existing one
    Add(AddMonitorArgs),
    /// List monitors
    List(MonitorsArgs),
    /// Replace the ping URL of a monitor, and print the new one
    #[command(after_help = "Example:\n  hubbub monitor regenerate backups.db")]
    Regenerate {
        /// Channel name
        channel: String,
    },
    /// Delete a monitor
    #[command(after_help = "Example:\n  hubbub monitor delete backups.db")]
    Delete {
        /// Channel name
        channel: String,
    },
}

#[derive(Debug, Args, Serialize)]
#[command(group(ArgGroup::new("schedule").required(true)))]
#[command(after_help = "\
Examples:
  hubbub monitor add backups.db --every 1d --grace 1h
  hubbub monitor add backups.db --cron '30 2 * * *' --tz Europe/Berlin
  ./backup.sh; curl -fsS -m 30 --retry 7 --retry-all-errors PING_URL/$?
  hubbub monitor add home/cellar/temperature --every 5m

A missed deadline or a reported failure opens an alert in the channel, and the next success \
resolves it.")]
pub(crate) struct AddMonitorArgs {
    /// Channel name or MQTT topic
    // The hub translates this one itself: a topic changes the default kind, and a URL is more likely
    // a site to be watched than a hub.
    #[arg(value_name = "CHANNEL|TOPIC")]
    channel: String,
    /// Count only pings, or also messages from devices and programs [default: ping, or
    /// activity for an MQTT topic]
    #[arg(long, value_parser = ["ping", "activity"])]
    kind: Option<String>,
    /// Expect a message at this interval
    #[arg(long, value_name = "DURATION", value_parser = parse_interval, group = "schedule")]
    every: Option<String>,
    /// Expect a message at the times of this cron expression
    #[arg(long, value_name = "EXPRESSION", group = "schedule")]
    cron: Option<String>,
    /// Time zone of --cron, such as Europe/Berlin [default: the server's]
    #[arg(long, value_name = "ZONE", conflicts_with = "every")]
    tz: Option<String>,
    /// How late a message may be
    #[arg(long, value_name = "DURATION", value_parser = parse_duration_argument)]
    grace: Option<String>,
    /// Priority of the alert: min, low, default, high or max [default: high]
    #[arg(long, value_name = "PRIORITY", value_parser = parse_priority)]
    priority: Option<String>,
}

#[derive(Debug, Args, Serialize)]
#[command(after_help = "\
Examples:
  hubbub monitor list 'backups.>'
  hubbub monitor list backups.db      (also shows the latest runs)")]
pub(crate) struct MonitorsArgs {
    /// List only channels that match this pattern
    #[serde(rename = "match")]
    pattern: Option<String>,
}

/// Runs `hubbub monitor`.
pub(crate) async fn monitor(globals: &Globals, command: MonitorCommand) -> Result<(), Failure> {
    let token_use = match command {
        MonitorCommand::List(_) => TokenUse::User,
        _ => TokenUse::Author,
    };
    let hub = Runner::connect(globals, token_use).await?;
    match &command {
        MonitorCommand::List(args) => hub.print(Op::Monitors, args, print_monitors).await,
        MonitorCommand::Delete { channel } => {
            let message = format!("deleted the monitor of {channel}");
            hub.confirm(Op::Monitor, &command, &message).await
        }
        MonitorCommand::Add(_) | MonitorCommand::Regenerate { .. } => put(hub, &command).await,
    }
}

fn print_monitors(list: &MonitorsReply, out: &mut Output) -> Result<(), Failure> {
    let table = Table::new(&list.monitors)
        .left("CHANNEL", |monitor| &monitor.channel)
        .left("STATE", |monitor| monitor.state)
        .left("KIND", |monitor| monitor.kind)
        .left("SCHEDULE", schedule)
        .right("GRACE", |monitor| format_seconds(monitor.grace_s))
        .left("LAST SUCCESS", |monitor| {
            time_cell(&monitor.last_success_at)
        })
        .left("DEADLINE", |monitor| time_cell(&monitor.deadline));
    print_list(out, &table, "no monitors", list.truncated, &[])?;

    for monitor in list.monitors.iter().filter(|row| !row.runs.is_empty()) {
        let runs = Table::new(&monitor.runs)
            .left("RUN", |run| format_timestamp(&run.at))
            .left("STATUS", |run| run.status)
            .right("DURATION", |run| {
                or_dash(run.duration_ms.map(format_millis))
            });
        out.line("")?;
        out.text(&runs.render(out.style))?;
    }
    Ok(())
}

/// Runs the `monitor` command, and prints the monitor with its ping URL.
async fn put(hub: Runner<'_>, command: &MonitorCommand) -> Result<(), Failure> {
    let is_regenerated = matches!(command, MonitorCommand::Regenerate { .. });
    hub.print(Op::Monitor, command, |reply: &MonitorReply, out| {
        let monitor = &reply.monitor;
        let channel = &monitor.channel;
        out.line(&match (reply.created, is_regenerated) {
            (true, _) => format!("added the monitor of {channel}"),
            (_, true) => format!("replaced the ping URL of {channel}; the old one no longer works"),
            _ => format!(
                "updated the monitor of {channel}; another job needs its own, such as {channel}.second"
            ),
        })?;

        let kind = match monitor.kind {
            MonitorKind::Ping => {
                "ping, as in YOUR_COMMAND; curl -fsS -m 30 --retry 7 --retry-all-errors \
                 -o /dev/null PING_URL/$?"
            }
            MonitorKind::Activity => "activity: messages from devices and programs count",
        };
        let mut details = vec![
            ("kind", kind.to_owned()),
            ("schedule", schedule(monitor)),
            ("grace", format_seconds(monitor.grace_s)),
        ];
        if let Some(deadline) = &monitor.deadline {
            details.push(("deadline", format_timestamp(deadline)));
        }
        details.push(("ping URL", reply.ping_url.clone()));
        out.text(&key_values(details, out.style))?;
        if reply.ping_url.contains("/v1/ping/TOKEN/") {
            out.line("In the ping URL, replace TOKEN with your token.")?;
        }

        if reply.targets == 0 {
            out.flush()?;
            print_error(&format!(
                "warning: its alert would page nobody; see hubbub oncall {}",
                escape_text(&monitor.channel)
            ));
        }
        Ok(())
    })
    .await
}

fn schedule(monitor: &MonitorInfo) -> String {
    match (monitor.every_s, &monitor.cron, &monitor.tz) {
        (Some(seconds), ..) => format!("every {}", format_seconds(seconds)),
        (_, Some(cron), Some(tz)) => format!("{cron} ({tz})"),
        (_, cron, _) => cron.clone().unwrap_or_default(),
    }
}
