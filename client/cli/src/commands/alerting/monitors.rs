//! `hubbub monitor`: manages the monitors that open an alert when a job or a device does not report
//! in time, a reading breaks a condition, or an address does not answer.

use super::{monitor_list, parse_duration_argument};
use crate::commands::messaging::schedules::format_timestamp;
use crate::commands::runner::{Runner, TokenUse, read_if_dash};
use crate::spec_args::{SPEC_TIMEOUT, SpecArgs};
use clap::{Args, Subcommand};
use hubbub_client::delivery::{MonitorInfo, MonitorKind, MonitorReply, MonitorsReply};
use hubbub_console::connect::Globals;
use hubbub_console::exit::Failure;
use hubbub_console::output::Output;
use hubbub_console::table::key_values;
use hubbub_console::units::parse_timeout;
use hubbub_shared::Op;
use hubbub_shared::duration::format_seconds;
use hubbub_shared::protocol::limits::MAX_PROBE_TIMEOUT;
use hubbub_shared::protocol::spec::MonitorSpec;
use serde::Serialize;
use serde_json::json;
use std::time::Duration;

/// How long to wait for the reply to a dry run, which may include the slowest check.
const DRY_RUN_TIMEOUT: Duration = MAX_PROBE_TIMEOUT.saturating_add(Duration::from_secs(15));

const RUN_COMMAND: &str = "hubbub run PING_URL -- YOUR_COMMAND";
const PING_COMMAND: &str = "curl -fsS -m 30 --retry 7 --retry-all-errors -o /dev/null PING_URL/$?";

#[derive(Debug, Subcommand, Serialize)]
#[serde(tag = "action", rename_all = "lowercase")]
pub(crate) enum MonitorCommand {
    /// Add a monitor, or change the given options of an existing one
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
#[command(
    mut_arg("every", |every| every.conflicts_with_all(["cron", "tz"])),
    mut_arg(SPEC_TIMEOUT, |timeout| timeout.short('t')),
    mut_arg("ping_key", |key| key.allow_hyphen_values(true))
)]
#[command(after_help = "\
Examples:
  hubbub monitor add backups.db --every 1d --grace 1h
  hubbub monitor add backups.db --cron '30 2 * * *' --tz Europe/Berlin
  hubbub run backups.db -- ./backup.sh
  hubbub monitor add home/freezer/temp --every 10m --expect '< -15' --for 20m
  hubbub monitor add 'zigbee2mqtt/+' --warn 'battery > 15'
  hubbub monitor add web.shop --probe https://shop.example.org
  hubbub monitor add web.shop --needs net.router
  hubbub monitor add web.shop --public 'Online shop'

A missed deadline, a reported failure, a bad reading or a failed check opens an alert in the \
channel. It resolves when all is well again.

An existing monitor keeps the options that you leave out. The value off removes one, as in \
--warn off. --ping-key - reads the key from standard input.")]
pub(crate) struct AddMonitorArgs {
    /// Channel name, MQTT topic or pattern
    // The hub translates this one itself: a topic changes the default kind, and a URL is more likely
    // a site to be watched than a hub.
    #[arg(value_name = "CHANNEL|TOPIC")]
    channel: String,
    #[command(flatten)]
    #[serde(flatten)]
    spec: SpecArgs<MonitorSpec>,
    /// Only show the verdict on the latest reading, or on one check
    #[arg(long)]
    dry_run: bool,
    /// Timeout for connecting to the hub and for its reply [default: 5s; 75s with --dry-run]
    // This renames the global option with the same ID, which frees `--timeout` for the probe.
    #[arg(id = "timeout", long = "hub-timeout", value_name = "DURATION", value_parser = parse_timeout)]
    #[serde(skip)]
    hub_timeout: Option<Duration>,
}

#[derive(Debug, Args, Serialize)]
#[command(after_help = "\
Examples:
  hubbub monitor list 'backups.>'
  hubbub monitor list --span 24h
  hubbub monitor list backups.db      (also shows its schedule and latest runs)
  hubbub monitor list 'zigbee2mqtt/+' (also shows all devices of that monitor)

Faults come first, and a cause before what it holds. Each cell of a bar is a 30th of the span:
  ▁ up  ▄ short failure  █ long failure  ░ maintenance  · no data")]
pub(crate) struct MonitorsArgs {
    /// List only channels that match this pattern
    #[serde(rename = "match")]
    pattern: Option<String>,
    /// Period of the uptime, from 1m to 90d [default: 30d]
    #[arg(long, value_name = "DURATION", value_parser = parse_duration_argument)]
    #[serde(skip_serializing_if = "Option::is_none")]
    span: Option<String>,
}

/// Runs `hubbub monitor`.
pub(crate) async fn monitor(globals: &Globals, mut command: MonitorCommand) -> Result<(), Failure> {
    let mut globals = globals.clone();
    if let MonitorCommand::Add(args) = &mut command {
        let default_timeout = args.dry_run.then_some(DRY_RUN_TIMEOUT);
        globals.timeout = args.hub_timeout.or(globals.timeout).or(default_timeout);
        for key in args.spec.values_mut("ping_key") {
            *key = read_if_dash(Some(key.clone()), "Ping key")?.unwrap_or_default();
        }
    }
    let token_use = match command {
        MonitorCommand::List(_) => TokenUse::User,
        _ => TokenUse::Author,
    };
    let hub = Runner::connect(&globals, token_use).await?;
    match &command {
        MonitorCommand::List(args) => {
            hub.print(Op::Monitors, args, |list: &MonitorsReply, out| {
                monitor_list::print(list, args.pattern.as_deref(), out)
            })
            .await
        }
        MonitorCommand::Delete { .. } | MonitorCommand::Forget { .. } => {
            hub.confirm(Op::Monitor, &command).await
        }
        MonitorCommand::Add(args) => {
            require_check(&hub, args).await?;
            hub.print(Op::Monitor, &command, print_monitor).await
        }
        MonitorCommand::Regenerate { .. } => hub.print(Op::Monitor, &command, print_monitor).await,
    }
}

/// Fails if `args` would create a monitor without saying what it checks, as after a typo in the name
/// of an existing one.
async fn require_check(hub: &Runner<'_>, args: &AddMonitorArgs) -> Result<(), Failure> {
    let checks = ["every", "cron", "expect", "warn", "probe"];
    if checks.iter().any(|check| args.spec.has(check)) {
        return Ok(());
    }
    let params = json!({ "action": "add", "channel": args.channel, "dry_run": "validate" });
    let reply: MonitorReply = hub.call(Op::Monitor, params).await?;
    if reply.created {
        return Err(Failure::usage(format!(
            "{} has no monitor yet, and a new one needs one of --{}",
            reply.monitor.channel,
            checks.join(", --")
        )));
    }
    Ok(())
}

/// Prints a monitor with its verdict or its ping URL.
fn print_monitor(reply: &MonitorReply, out: &mut Output) -> Result<(), Failure> {
    out.text(&key_values(&details(reply), out.style))?;
    if reply.ping_url.contains("/v1/ping/TOKEN/") && reply.monitor.conditions.is_empty() {
        out.line("In the ping URL, replace TOKEN with your token.")?;
    }
    Ok(())
}

/// Returns the lines that describe a monitor's options, and the verdicts of its conditions.
pub(super) fn describe(monitor: &MonitorInfo) -> Vec<(&'static str, Option<String>)> {
    let kind = match (&monitor.probe, monitor.kind) {
        (Some(probe), _) => format!("probe of {}", probe.address),
        (None, MonitorKind::Ping) => "ping: the job reports each run".to_owned(),
        (None, _) => "activity: messages from devices and programs count".to_owned(),
    };
    let mut lines = vec![
        ("kind", Some(kind)),
        ("schedule", schedule(monitor)),
        ("grace", grace(monitor)),
        ("deadline", monitor.deadline.map(format_timestamp)),
        ("for", monitor.for_s.map(format_seconds)),
    ];
    if let Some(spec) = &monitor.spec {
        let needs = (!spec.needs.is_empty()).then(|| spec.needs.join(", "));
        lines.push(("needs", needs));
        lines.push(("public", spec.public.clone()));
        lines.push(("note", spec.note.clone()));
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
    lines
}

/// Returns the lines that describe a monitor that was added.
fn details(reply: &MonitorReply) -> Vec<(&'static str, Option<String>)> {
    let monitor = &reply.monitor;
    let mut lines = describe(monitor);
    if let Some(reading) = &reply.reading {
        let at = format_timestamp(reading.at);
        let text = format!("{} ({}, {at})", reading.data, reading.channel);
        lines.push(("latest reading", Some(text)));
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
    // A device with conditions publishes its readings, and needs no ping URL.
    if !reply.ping_url.is_empty() && monitor.conditions.iter().all(|it| it.pattern.is_some()) {
        lines.push(("ping URL", Some(reply.ping_url.clone())));
        if monitor.kind == MonitorKind::Ping {
            lines.push(("use it as", Some(RUN_COMMAND.to_owned())));
            lines.push(("or", Some(format!("YOUR_COMMAND; {PING_COMMAND}"))));
        }
    }
    lines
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
