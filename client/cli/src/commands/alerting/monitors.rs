//! `hubbub monitor`: manages the monitors that open an alert when a job or a device does not report
//! in time, a reading breaks a condition, or an address does not answer.

use super::{parse_duration_argument, parse_interval, time_cell};
use crate::commands::lists::print_list;
use crate::commands::messaging::publish::parse_priority;
use crate::commands::messaging::schedules::format_timestamp;
use crate::commands::runner::{Runner, TokenUse, read_if_dash};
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

const PING_COMMAND: &str = "curl -fsS -m 30 --retry 7 --retry-all-errors -o /dev/null PING_URL/$?";

#[derive(Debug, Subcommand, Serialize)]
#[serde(tag = "action", rename_all = "lowercase")]
pub(crate) enum MonitorCommand {
    /// Add a monitor, or replace all options of an existing one
    Add(Box<AddMonitorArgs>),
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
        /// Channel name or pattern
        channel: String,
    },
    /// Drop a device from the patterns that cover it, until it reports again
    #[command(after_help = "Example:\n  hubbub monitor forget zigbee2mqtt/old-sensor")]
    Forget {
        /// Channel name
        channel: String,
    },
}

#[derive(Debug, Args, Serialize)]
#[command(group(ArgGroup::new("check").required(true).multiple(true)))]
#[command(after_help = "\
Examples:
  hubbub monitor add backups.db --every 1d --grace 1h
  hubbub monitor add backups.db --cron '30 2 * * *' --tz Europe/Berlin
  ./backup.sh; curl -fsS -m 30 --retry 7 --retry-all-errors PING_URL/$?
  hubbub monitor add home/freezer/temp --every 10m --expect '< -15' --for 20m
  hubbub monitor add 'zigbee2mqtt/+' --warn 'battery > 15'
  hubbub monitor add web.shop --probe https://shop.example.org

A missed deadline, a reported failure, a bad reading or a failed check opens an alert in the \
channel. It resolves when all is well again.")]
pub(crate) struct AddMonitorArgs {
    /// Channel name, MQTT topic or pattern
    // The hub translates this one itself: a topic changes the default kind, and a URL is more likely
    // a site to be watched than a hub.
    #[arg(value_name = "CHANNEL|TOPIC")]
    channel: String,
    /// Count only pings, or also messages from devices and programs [default: ping, or
    /// activity for an MQTT topic and with conditions]
    #[arg(long, value_parser = ["ping", "activity"])]
    kind: Option<String>,
    /// Expect a message at this interval, or probe at it [default for a probe: 1m]
    #[arg(long, value_name = "DURATION", value_parser = parse_interval, group = "check")]
    every: Option<String>,
    /// Expect a message at the times of this cron expression
    #[arg(
        long,
        value_name = "EXPRESSION",
        group = "check",
        conflicts_with = "every"
    )]
    cron: Option<String>,
    /// Time zone of --cron, such as Europe/Berlin [default: the server's]
    #[arg(long, value_name = "ZONE", conflicts_with = "every")]
    tz: Option<String>,
    /// How late a message may be
    #[arg(long, value_name = "DURATION", value_parser = parse_duration_argument)]
    grace: Option<String>,
    /// A condition for each reading, such as '< -15' or 'battery > 15', with ==, !=, <, <=, >, >= or
    /// contains. Can be repeated
    #[arg(long, value_name = "CONDITION", group = "check")]
    expect: Vec<String>,
    /// Like --expect, with an alert of default priority
    #[arg(long, value_name = "CONDITION", group = "check")]
    warn: Vec<String>,
    /// How long a fault must last before its alert opens [default: 0s, or 2m for a probe]
    #[arg(long = "for", value_name = "DURATION", value_parser = parse_tolerance)]
    #[serde(rename = "for")]
    tolerance: Option<String>,
    /// A device that the pattern does not cover. Can be repeated
    #[arg(long, value_name = "DEVICE")]
    exclude: Vec<String>,
    /// Check this http, https, tcp, tls or ping address (admins only)
    #[arg(long, value_name = "URL", group = "check")]
    probe: Option<String>,
    /// Send this secret header with the probe. A name alone keeps its value. Can be repeated
    #[arg(long, value_name = "NAME: VALUE", requires = "probe")]
    header: Vec<String>,
    /// Accept any certificate from the probed address, even an expired one
    #[arg(long, requires = "probe")]
    insecure: bool,
    /// Put this secret in the ping URL, such as a UUID of Healthchecks, or - to read it from standard
    /// input (admins only)
    #[arg(long, value_name = "KEY", allow_hyphen_values = true)]
    ping_key: Option<String>,
    /// Only show the verdict on the latest reading, or on one check
    #[arg(long)]
    dry_run: bool,
    /// Priority of the alert: min, low, default, high or max [default: high]
    #[arg(long, value_name = "PRIORITY", value_parser = parse_priority)]
    priority: Option<String>,
}

fn parse_tolerance(text: &str) -> Result<String, String> {
    match text {
        "0" | "0s" | "0m" => Ok("0s".to_owned()),
        _ => parse_duration_argument(text),
    }
}

#[derive(Debug, Args, Serialize)]
#[command(after_help = "\
Examples:
  hubbub monitor list 'backups.>'
  hubbub monitor list backups.db      (also shows the latest runs)
  hubbub monitor list 'zigbee2mqtt/+' (also shows all devices of that monitor)")]
pub(crate) struct MonitorsArgs {
    /// List only channels that match this pattern
    #[serde(rename = "match")]
    pattern: Option<String>,
}

/// Runs `hubbub monitor`.
pub(crate) async fn monitor(globals: &Globals, mut command: MonitorCommand) -> Result<(), Failure> {
    if let MonitorCommand::Add(args) = &mut command {
        args.ping_key = read_if_dash(args.ping_key.take(), "Ping key")?;
    }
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
        MonitorCommand::Forget { channel } => {
            let message = format!("forgot {channel} until it reports again");
            hub.confirm(Op::Monitor, &command, &message).await
        }
        MonitorCommand::Add(_) | MonitorCommand::Regenerate { .. } => put(hub, &command).await,
    }
}

fn print_monitors(list: &MonitorsReply, out: &mut Output) -> Result<(), Failure> {
    let mut rows = Vec::new();
    for monitor in &list.monitors {
        rows.push((monitor.channel.clone(), monitor));
        let devices = monitor.devices.iter();
        rows.extend(devices.map(|device| (format!("- {}", device.channel), device)));
    }
    let mut table = Table::new(&rows)
        .left("CHANNEL", |(name, _)| name)
        .left("STATE", |(_, monitor)| monitor.state_name())
        .left("KIND", |(_, monitor)| kind_name(monitor))
        .left("SCHEDULE", |(_, monitor)| or_dash(schedule(monitor)))
        .right("GRACE", |(_, monitor)| or_dash(grace(monitor)))
        .left("LAST REPORT", |(_, monitor)| {
            time_cell(&monitor.last_success_at)
        })
        .left("DEADLINE", |(_, monitor)| time_cell(&monitor.deadline));
    if rows.iter().any(|(_, monitor)| summary(monitor).is_some()) {
        table = table.left("DETAILS", |(_, monitor)| or_dash(summary(monitor)));
    }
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

/// Runs the `monitor` command, and prints the monitor with its verdict or its ping URL.
async fn put(hub: Runner<'_>, command: &MonitorCommand) -> Result<(), Failure> {
    hub.print(Op::Monitor, command, |reply: &MonitorReply, out| {
        let monitor = &reply.monitor;
        let channel = &monitor.channel;
        out.line(&match command {
            MonitorCommand::Add(args) if args.dry_run => "dry run: nothing was changed".to_owned(),
            MonitorCommand::Add(_) if reply.created => format!("added the monitor of {channel}"),
            MonitorCommand::Add(_) if monitor.kind == MonitorKind::Ping => format!(
                "updated the monitor of {channel}; another job needs its own, such as {channel}.second"
            ),
            MonitorCommand::Add(_) => format!("replaced all options of the monitor of {channel}"),
            _ if reply.ping_url.is_empty() => format!("you now own the monitor of {channel}"),
            _ => format!("replaced the ping URL of {channel}; the old one no longer works"),
        })?;

        out.text(&key_values(&details(reply), out.style))?;
        if reply.ping_url.contains("/v1/ping/TOKEN/") && monitor.conditions.is_empty() {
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

/// Returns the lines that describe a monitor that was added.
fn details(reply: &MonitorReply) -> Vec<(&'static str, Option<String>)> {
    let monitor = &reply.monitor;
    let kind = match (&monitor.probe, monitor.kind) {
        (Some(probe), _) => format!("probe of {}", probe.address),
        (None, MonitorKind::Ping) => format!("ping, as in YOUR_COMMAND; {PING_COMMAND}"),
        (None, MonitorKind::Activity) => {
            "activity: messages from devices and programs count".to_owned()
        }
    };
    let mut lines = vec![
        ("kind", Some(kind)),
        ("schedule", schedule(monitor)),
        ("grace", grace(monitor)),
        (
            "deadline",
            monitor.deadline.as_deref().map(format_timestamp),
        ),
        ("for", monitor.for_s.map(format_seconds)),
    ];
    if let Some(reading) = &reply.reading {
        let at = format_timestamp(&reading.at);
        let text = format!("{} ({}, {at})", reading.data, reading.channel);
        lines.push(("latest reading", Some(text)));
    }
    for condition in &monitor.conditions {
        let verdict = match condition.holds {
            Some(true) => "holds",
            Some(false) => "FAILS",
            None => "no value yet",
        };
        let name = if condition.is_warning {
            "warn"
        } else {
            "expect"
        };
        lines.push((name, Some(format!("{}: {verdict}", condition.condition))));
    }
    lines.push((
        "devices",
        monitor.device_count.map(|count| count.to_string()),
    ));
    for device in &monitor.devices {
        let line = device
            .problem
            .as_ref()
            .map(|it| format!("{}: {it}", device.channel));
        lines.push(("device", line));
    }
    lines.push(("details", monitor.problem.clone()));
    lines.push(("note", reply.warning.clone()));
    // A device with conditions publishes its readings, and needs no ping URL.
    if !reply.ping_url.is_empty() && monitor.conditions.iter().all(|it| it.pattern.is_some()) {
        lines.push(("ping URL", Some(reply.ping_url.clone())));
    }
    lines
}

fn kind_name(monitor: &MonitorInfo) -> String {
    match (monitor.device_count, &monitor.probe) {
        (Some(1), _) => "1 device".to_owned(),
        (Some(count), _) => format!("{count} devices"),
        (None, Some(_)) => "probe".to_owned(),
        (None, None) => monitor.kind.to_string(),
    }
}

/// Returns a monitor's problem, or else what it checks besides its schedule.
fn summary(monitor: &MonitorInfo) -> Option<String> {
    let address = monitor.probe.iter().map(|probe| probe.address.as_str());
    let conditions = monitor.conditions.iter().map(|it| it.condition.as_str());
    let checks = Vec::from_iter(address.chain(conditions)).join(", ");
    let checks = (!checks.is_empty()).then_some(checks);
    monitor.problem.clone().or(checks)
}

fn schedule(monitor: &MonitorInfo) -> Option<String> {
    match (monitor.every_s, &monitor.cron, &monitor.tz) {
        (Some(seconds), ..) => Some(format!("every {}", format_seconds(seconds))),
        (_, Some(cron), Some(tz)) => Some(format!("{cron} ({tz})")),
        (_, cron, _) => cron.clone(),
    }
}

fn grace(monitor: &MonitorInfo) -> Option<String> {
    (monitor.grace_s > 0).then(|| format_seconds(monitor.grace_s))
}
