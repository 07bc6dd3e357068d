//! `hubbub alerts`: lists, shows, acknowledges and resolves alerts.

use super::priority_name;
use crate::commands::lists::print_list;
use crate::commands::messaging::schedules::format_timestamp;
use crate::commands::runner::{Runner, TokenUse};
use chrono::{DateTime, Local};
use clap::{Args, Subcommand};
use hubbub_client::delivery::{AlertInfo, AlertReply, PagingStatus};
use hubbub_client::{AlertFilter, Client};
use hubbub_console::connect::Globals;
use hubbub_console::exit::{Exit, Failure};
use hubbub_console::output::print_result;
use hubbub_console::style::Style;
use hubbub_console::table::{Table, key_values, or_dash};
use hubbub_console::units::parse_period;
use hubbub_shared::encoding::escape::escape_text;
use hubbub_shared::encoding::text::delivery::alert_summary;
use hubbub_shared::message::alert::AlertState;
use hubbub_shared::names::{display_name, validate_channel_name};
use std::time::Duration;

/// List, show, acknowledge or resolve alerts
#[derive(Debug, Args)]
#[command(after_help = "\
Examples:
  hubbub alerts
  hubbub alerts 'ops.>' --all
  hubbub alerts show ops db1-disk
  hubbub alerts resolve ops db1-disk")]
pub(crate) struct AlertsArgs {
    #[command(flatten)]
    list: ListArgs,
    #[command(subcommand)]
    action: Option<AlertsCommand>,
}

#[derive(Debug, Default, PartialEq, Args)]
struct ListArgs {
    /// List only channels that match this pattern
    pattern: Option<String>,
    /// Also list resolved alerts
    #[arg(long, short = 'a', conflicts_with = "resolved")]
    all: bool,
    /// List only resolved alerts
    #[arg(long)]
    resolved: bool,
}

#[derive(Debug, Subcommand)]
enum AlertsCommand {
    /// List alerts; this is the default
    #[command(after_help = "Example:\n  hubbub alerts list 'ops.>' --all")]
    List(ListArgs),
    /// Show an alert, the notifications that were sent about it, and who was skipped
    #[command(after_help = "\
Example:
  hubbub alerts show ops db1-disk

A notification is accepted once the other service has taken it. Only an acknowledgment shows that \
a person has seen it.")]
    Show(AlertKeyArgs),
    /// Acknowledge an alert, which stops its repeats and escalation
    Ack(AckArgs),
    /// Resolve an alert
    #[command(after_help = "Example:\n  hubbub alerts resolve ops db1-disk")]
    Resolve(AlertKeyArgs),
}

#[derive(Debug, Args)]
struct AlertKeyArgs {
    /// Channel name
    channel: String,
    /// Key of the alert [default: the channel's only unresolved alert]
    #[arg(value_name = "KEY")]
    alert_key: Option<String>,
}

#[derive(Debug, Args)]
#[command(after_help = "\
Examples:
  hubbub ack
  hubbub ack ops db1-disk --for 2h

hubbub ack and hubbub alerts ack are the same.")]
pub(crate) struct AckArgs {
    /// Channel name [default: that of the only open alert]
    channel: Option<String>,
    /// Key of the alert [default: the channel's only open alert]
    #[arg(value_name = "KEY")]
    alert_key: Option<String>,
    /// Reopen the alert after this time, unless it has been resolved
    #[arg(long = "for", value_name = "DURATION", value_parser = parse_period)]
    duration: Option<Duration>,
}

impl From<AckArgs> for AlertsArgs {
    fn from(args: AckArgs) -> Self {
        AlertsArgs {
            list: ListArgs::default(),
            action: Some(AlertsCommand::Ack(args)),
        }
    }
}

/// Runs `hubbub alerts`.
pub(crate) async fn run(globals: &Globals, args: AlertsArgs) -> Result<(), Failure> {
    if args.action.is_some() && args.list != ListArgs::default() {
        return Err(Failure::usage(
            "the action must come first, as in hubbub alerts ack ops db1-disk",
        ));
    }

    let client = Runner::connect(globals, TokenUse::Author).await?.client;
    match &args.action {
        None => list(globals, &client, &args.list).await?,
        Some(AlertsCommand::List(args)) => list(globals, &client, args).await?,
        Some(AlertsCommand::Show(alert)) => show(globals, &client, alert).await?,
        Some(AlertsCommand::Ack(args)) => ack(globals, &client, args).await?,
        Some(AlertsCommand::Resolve(alert)) => {
            let key = alert.alert_key.as_deref();
            print_change(globals, &client.resolve_alert(&alert.channel, key).await?)?;
        }
    }
    let _ = client.close().await;
    Ok(())
}

async fn ack(globals: &Globals, client: &Client, args: &AckArgs) -> Result<(), Failure> {
    let (channel, key) = match &args.channel {
        Some(channel) => (channel.clone(), args.alert_key.clone()),
        None => only_open_alert(client)
            .await
            .map(|it| (it.channel, Some(it.key)))?,
    };
    let reply = client.ack_alert(&channel, key.as_deref(), args.duration);
    print_change(globals, &reply.await?)
}

/// Returns the only open alert that the user may read. If there are several, the error lists them.
async fn only_open_alert(client: &Client) -> Result<AlertInfo, Failure> {
    let mut list = client.alerts(None, AlertFilter::Unresolved).await?;
    list.alerts.retain(|alert| alert.state == AlertState::Open);
    let mut message = match list.alerts.len() {
        1 if !list.truncated => return Ok(list.alerts.remove(0)),
        0 if !list.truncated => "no alert is waiting for an acknowledgment".to_owned(),
        _ => "several alerts are open; name one with hubbub ack CHANNEL KEY".to_owned(),
    };
    for alert in &list.alerts {
        let row = format!("{} {}: {}", alert.channel, alert.key, text_cell(alert));
        message += &format!("\n  {}", escape_text(&row));
    }
    Err(Failure::new(Exit::Rejected, message))
}

async fn list(globals: &Globals, client: &Client, args: &ListArgs) -> Result<(), Failure> {
    let (filter, empty_notice) = match (args.all, args.resolved) {
        (true, _) => (AlertFilter::All, "no alerts"),
        (_, true) => (AlertFilter::Resolved, "no resolved alerts"),
        _ => (AlertFilter::Unresolved, "no unresolved alerts"),
    };
    let list = client.alerts(args.pattern.as_deref(), filter).await?;

    let table = Table::new(&list.alerts)
        .left("CHANNEL", |alert| &alert.channel)
        .left("KEY", |alert| &alert.key)
        .left("STATE", |alert| match alert.paging {
            _ if alert.silenced_until.is_some() => format!("{},silenced", alert.state),
            None | Some(PagingStatus::Active) => alert.state.to_string(),
            Some(PagingStatus::Nobody) => format!("{},pages-nobody", alert.state),
            Some(status) => format!("{},{status}", alert.state),
        })
        .left("BY", |alert| {
            or_dash(last_change(alert).1.map(|by| display_name(by)))
        })
        .left("PRIORITY", |alert| priority_name(alert.priority))
        .right("COUNT", |alert| alert.count)
        .left("OPENED", |alert| format_timestamp(&alert.opened_at))
        .left("TEXT", text_cell);
    print_result(globals.json, &list, |out| {
        print_list(out, &table, empty_notice, list.truncated, &[])
    })
}

/// Returns the start of an alert's title and text. `hubbub alerts show` prints all of it.
fn text_cell(alert: &AlertInfo) -> String {
    const MAX_CHARS: usize = 80;
    let summary = alert_summary(alert);
    match summary.char_indices().nth(MAX_CHARS) {
        Some((end, _)) => format!("{}…", &summary[..end]),
        None => summary,
    }
}

async fn show(globals: &Globals, client: &Client, selector: &AlertKeyArgs) -> Result<(), Failure> {
    let channel = validate_channel_name(&selector.channel)?;
    // The operator also sees the errors of deliveries. Other users need no such login.
    globals.prefer_operator(client).await;
    let key = match &selector.alert_key {
        Some(key) => key.clone(),
        None => only_unresolved_key(client, channel).await?,
    };
    let Some(alert) = client.find_alert(channel, &key).await? else {
        let message = format!("{channel} has no alert {key}; see hubbub alerts --all");
        return Err(Failure::new(Exit::Rejected, escape_text(&message)));
    };

    print_result(globals.json, &alert, |out| {
        out.text(&key_values(details(&alert), out.style))?;
        if !alert.deliveries.is_empty() || !alert.skipped.is_empty() {
            out.text(&format!("\n{}", timeline(&alert, out.style)))?;
        }
        Ok(())
    })
}

async fn only_unresolved_key(client: &Client, channel: &str) -> Result<String, Failure> {
    let list = client
        .alerts(Some(channel), AlertFilter::Unresolved)
        .await?;
    let count = match list.alerts.as_slice() {
        [alert] => return Ok(alert.key.clone()),
        [] => "no",
        _ => "several",
    };
    let message =
        format!("{channel} has {count} unresolved alerts; pass a KEY from hubbub alerts --all");
    Err(Failure::new(Exit::Rejected, escape_text(&message)))
}

fn details(alert: &AlertInfo) -> impl Iterator<Item = (&'static str, String)> {
    let event = |at: Option<&String>, by: Option<&String>| {
        Some(format!(
            "{} by {}",
            format_timestamp(at?),
            display_name(by?)
        ))
    };
    let time = |at: &Option<String>| at.as_deref().map(format_timestamp);
    let details = [
        ("channel", Some(alert.channel.clone())),
        ("key", Some(alert.key.clone())),
        ("id", Some(alert.id.to_string())),
        ("state", Some(alert.state.to_string())),
        ("title", alert.title.clone()),
        ("text", Some(alert.text.clone())),
        ("priority", Some(priority_name(alert.priority))),
        ("count", Some(alert.count.to_string())),
        (
            "opened",
            event(Some(&alert.opened_at), Some(&alert.opened_by)),
        ),
        (
            "acked",
            event(alert.acked_at.as_ref(), alert.acked_by.as_ref()),
        ),
        ("reopens", time(&alert.acked_until)),
        (
            "resolved",
            event(alert.resolved_at.as_ref(), alert.resolved_by.as_ref()),
        ),
        ("silenced by", alert.silenced_by.clone()),
        ("silence ends", time(&alert.silenced_until)),
        ("policy", alert.policy.clone()),
        ("paging", alert.paging.map(|status| status.to_string())),
        ("next page", time(&alert.next_page_at)),
    ];
    details
        .into_iter()
        .filter_map(|(name, value)| Some((name, value?)))
}

/// A notification about an alert, or a recipient that was skipped.
struct TimelineRow<'a> {
    at: &'a str,
    reason: String,
    policy: Option<&'a str>,
    recipient: String,
    outcome: String,
}

fn timeline(alert: &AlertInfo, style: Style) -> String {
    // Deliveries can be seconds apart, so relative times would be too coarse.
    let exact_time = |at: &str| match DateTime::parse_from_rfc3339(at) {
        Ok(time) => time.with_timezone(&Local).format("%-d %b %T").to_string(),
        Err(_) => at.to_owned(),
    };
    let skipped = alert.skipped.iter().map(|skip| TimelineRow {
        at: &skip.at,
        reason: skip.label().to_owned(),
        policy: None,
        recipient: skip.recipient.clone(),
        outcome: skip.obstacle.predicate(&skip.recipient).to_owned(),
    });
    let sent = alert.deliveries.iter().map(|delivery| {
        let mut outcome = format!("{} {}", delivery.state, exact_time(&delivery.updated_at));
        if delivery.attempts > 1 {
            outcome += &format!(" after {} attempts", delivery.attempts);
        }
        if let Some(error) = &delivery.error {
            outcome += &format!(": {error}");
        }
        let target = format!("{} {}", delivery.kind, delivery.destination);
        TimelineRow {
            at: &delivery.queued_at,
            reason: delivery.reason.to_string(),
            policy: delivery.policy.as_deref(),
            recipient: match &delivery.person {
                Some(person) => format!("{person} ({target})"),
                None => target,
            },
            outcome,
        }
    });
    // The sort is stable, so a skip precedes the page that it has brought forward.
    let mut rows: Vec<_> = skipped.chain(sent).collect();
    rows.sort_by_key(|row| DateTime::parse_from_rfc3339(row.at).ok());

    Table::new(&rows)
        .left("TIME", |row| exact_time(row.at))
        .left("EVENT", |row| &row.reason)
        .left("POLICY", |row| or_dash(row.policy))
        .left("RECIPIENT", |row| &row.recipient)
        .left("OUTCOME", |row| &row.outcome)
        .render(style)
}

/// Prints an alert's state after `ack` or `resolve`. Somebody else may have been first.
fn print_change(globals: &Globals, reply: &AlertReply) -> Result<(), Failure> {
    let alert = &reply.alert;
    let (state, by) = last_change(alert);
    let already = if reply.duplicate { "was already " } else { "" };
    let mut line = format!("alert {} in {} {already}{state}", alert.key, alert.channel);
    if let Some(by) = by {
        line += &format!(" by {}", display_name(by));
    }
    if let (AlertState::Acked, Some(until)) = (alert.state, &alert.acked_until) {
        line += &format!("; it reopens {}", format_timestamp(until));
    }
    print_result(globals.json, reply, |out| out.line(&line))
}

/// Returns how `alert` entered its current state, and who caused that.
fn last_change(alert: &AlertInfo) -> (&'static str, Option<&String>) {
    match alert.state {
        AlertState::Open => ("opened", Some(&alert.opened_by)),
        AlertState::Acked => ("acknowledged", alert.acked_by.as_ref()),
        AlertState::Resolved => ("resolved", alert.resolved_by.as_ref()),
    }
}
