//! `hubbub alerts`: lists, shows, acknowledges and resolves alerts.

use super::report::{self, ReportArgs};
use super::selection::{Selection, unreadable};
use crate::commands::lists::print_list;
use crate::commands::messaging::schedules::format_timestamp;
use crate::commands::runner::{Runner, TokenUse};
use clap::{Args, Subcommand};
use hubbub_client::delivery::{AlertInfo, AlertReply, AlertsReply, DeliveryReason, PagingStatus};
use hubbub_client::{AlertFilter, Client, Error};
use hubbub_console::connect::Globals;
use hubbub_console::exit::{Exit, Failure};
use hubbub_console::output::print_feedback;
use hubbub_console::output::{print_error, print_notice, print_result};
use hubbub_console::render;
use hubbub_console::style::Style;
use hubbub_console::table::{Table, key_values, or_dash};
use hubbub_console::units::parse_period;
use hubbub_shared::Op;
use hubbub_shared::Timestamp;
use hubbub_shared::datetime::format_local;
use hubbub_shared::encoding::escape::escape_text;
use hubbub_shared::encoding::text::delivery::{alert_summary, alerts_scope};
use hubbub_shared::message::alert::AlertState;
use hubbub_shared::message::notification::Notification;
use hubbub_shared::names::{display_name, validate_channel_name};
use hubbub_shared::protocol::limits::MAX_ALERTS_PER_CHANGE;
use hubbub_shared::protocol::spec::Priority;
use serde_json::Value;
use std::collections::VecDeque;
use std::time::Duration;
use std::{iter, mem};

/// About the number of rows that a terminal shows at once.
const SCREEN_ROWS: usize = 40;

/// List, show, acknowledge or resolve alerts
#[derive(Debug, Args)]
#[command(after_help = "\
Examples:
  hubbub alerts
  hubbub alerts 'ops.>' --all
  hubbub alerts show ops db1-disk
  hubbub alerts resolve ops db1-disk
  hubbub alerts report --month 2027-01")]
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
    /// Show an alert with its timeline: changes, notes, notifications, and who was skipped
    #[command(after_help = "\
Example:
  hubbub alerts show ops db1-disk

A notification is accepted once the other service has taken it. Only an acknowledgment shows that \
a person has seen it.")]
    Show(AlertKeyArgs),
    /// Acknowledge alerts, which stops their repeats and escalation
    Ack(AckArgs),
    /// Start the next step of an alert's escalation policy now, which undoes an acknowledgment
    #[command(after_help = "Example:\n  hubbub alerts escalate ops db1-disk")]
    Escalate(Selection),
    /// Resolve alerts
    #[command(
        mut_arg("names", |names| names.required_unless_present("all")),
        after_help = "\
Examples:
  hubbub alerts resolve ops db1-disk db2-disk
  hubbub alerts resolve 12 13
  hubbub alerts resolve 'ops.>' --all"
    )]
    Resolve(Selection),
    /// Add a note to the timeline of an alert
    #[command(after_help = "\
Examples:
  hubbub alerts note ops db1-disk 'deleted old logs; watch it tomorrow'
  hubbub alerts note 12 'the vendor has been told'

A hand-over shows the last note of each unresolved alert.")]
    Note(NoteArgs),
    /// Count the alerts and pages of a period, by escalation policy
    Report(ReportArgs),
}

#[derive(Debug, Args)]
struct NoteArgs {
    /// A channel and the key of its alert, or the ID of an alert
    #[arg(value_name = "NAME", required = true, num_args = 1..)]
    names: Vec<String>,
    /// The note, in quotes
    text: String,
}

#[derive(Debug, Args)]
struct AlertKeyArgs {
    /// Channel name, or the ID of an alert
    channel: String,
    /// Key of the alert [default: the channel's only unresolved alert]
    #[arg(value_name = "KEY")]
    alert_key: Option<String>,
}

#[derive(Debug, Args)]
#[command(after_help = "\
Examples:
  hubbub ack
  hubbub ack ops db1-disk --for 2h --note 'cleaning up'
  hubbub ack db1-disk 12 13
  hubbub ack 'ops.>' --all

hubbub ack and hubbub alerts ack are the same.")]
pub(crate) struct AckArgs {
    #[command(flatten)]
    selection: Selection,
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
    if let Some(AlertsCommand::Resolve(selection)) = &args.action
        && selection.names.is_empty()
    {
        return Err(Failure::usage(
            "--all needs a channel or a pattern; for all channels, run hubbub alerts resolve '>' --all",
        ));
    }

    let runner = Runner::connect(globals, TokenUse::Author).await?;
    let client = &runner.client;
    match &args.action {
        None => list(globals, client, &args.list).await?,
        Some(AlertsCommand::List(args)) => list(globals, client, args).await?,
        Some(AlertsCommand::Show(alert)) => show(globals, client, alert).await?,
        Some(AlertsCommand::Ack(args)) => {
            change(&runner, "ack", &args.selection, args.duration).await?
        }
        Some(AlertsCommand::Escalate(alerts)) => change(&runner, "escalate", alerts, None).await?,
        Some(AlertsCommand::Resolve(alerts)) => change(&runner, "resolve", alerts, None).await?,
        Some(AlertsCommand::Report(args)) => return report::run(runner, args).await,
        Some(AlertsCommand::Note(NoteArgs { names, text })) => {
            let alerts = Selection {
                names: names.clone(),
                note: Some(text.clone()),
                ..Selection::default()
            };
            change(&runner, "note", &alerts, None).await?
        }
    }
    let _ = runner.client.close().await;
    Ok(())
}

/// Applies `action` to each selected alert. If the hub refuses one, continues with the others, and
/// fails at the end with a count.
async fn change(
    runner: &Runner<'_>,
    action: &str,
    selection: &Selection,
    duration: Option<Duration>,
) -> Result<(), Failure> {
    let mut selected = VecDeque::from(selection.find(runner, action == "ack").await?);
    let total = selected.len();
    let mut done = 0;
    let mut printed = Ok(());
    let mut last_failure: Option<Failure> = None;
    while let Some(mut args) = selected.pop_front() {
        let ids = selected.iter().map_while(|next| next["alert_id"].as_u64());
        let more_ids = Vec::from_iter(ids.take(MAX_ALERTS_PER_CHANGE - 1));
        if !more_ids.is_empty() {
            args["more_ids"] = more_ids.into();
        }
        args["action"] = action.into();
        if let Some(duration) = duration {
            args["for"] = format!("{}ms", duration.as_millis()).into();
        }
        if let Some(note) = &selection.note {
            args["note"] = note.as_str().into();
        }

        match send_change(runner, &args).await {
            // A closed output, as with `| head`, must not leave the other alerts unchanged.
            Ok(mut first) => {
                let more = mem::take(&mut first.more);
                selected.drain(..more.len().min(selected.len()));
                for reply in iter::once(first).chain(more) {
                    done += 1;
                    printed = printed.and_then(|()| print_change(runner.globals, &reply));
                }
            }
            Err(failure) => {
                if let Some(earlier) = last_failure
                    && earlier.message != failure.message
                {
                    print_error(&earlier.message);
                }
                let is_refusal = failure.exit == Exit::Rejected;
                last_failure = Some(failure);
                if !is_refusal {
                    break;
                }
            }
        }
    }

    let Some(mut failure) = last_failure else {
        if total > SCREEN_ROWS {
            print_notice(&format!("done for all {total} alerts"));
        }
        return printed;
    };
    if total > 1 {
        let failed = total - done;
        failure.message = format!("failed for {failed} of {total} alerts: {}", failure.message);
    }
    Err(failure)
}

async fn send_change(runner: &Runner<'_>, args: &Value) -> Result<AlertReply, Failure> {
    match runner.client.change_alert(args).await {
        // The runner can log in as the operator.
        Err(Error::Rejected(error)) if error.requires_login() => runner.call(Op::Alert, args).await,
        reply => Ok(reply?),
    }
}

async fn list(globals: &Globals, client: &Client, args: &ListArgs) -> Result<(), Failure> {
    let (filter, empty_notice) = match (args.all, args.resolved) {
        (true, _) => (AlertFilter::All, "no alerts"),
        (_, true) => (AlertFilter::Resolved, "no resolved alerts"),
        _ => (AlertFilter::Unresolved, "no unresolved alerts"),
    };
    let list = client.alerts(args.pattern.as_deref(), filter).await?;

    let mut table = Table::new(&list.alerts);
    if list.alerts.iter().any(|alert| !alert.mine) {
        table = table.left("MINE", |alert| if alert.mine { "yes" } else { "no" });
    }
    let table = table
        .left("CHANNEL", |alert| &alert.channel)
        .left("KEY", |alert| &alert.key)
        .left("STATE", |alert| match alert.paging {
            _ if let Some(state) = question_state(alert) => state,
            _ if alert.silenced_until.is_some() => format!("{},silenced", alert.state),
            None | Some(PagingStatus::Active) => alert.state.to_string(),
            Some(PagingStatus::Nobody) => format!("{},pages-nobody", alert.state),
            Some(status) => format!("{},{status}", alert.state),
        })
        .left("BY", |alert| {
            or_dash(last_change(alert).1.map(|by| display_name(by)))
        })
        .left("PRIORITY", |alert| Priority(alert.priority).to_string())
        .right("COUNT", |alert| alert.count)
        .right("ID", |alert| alert.id)
        .left("OPENED", |alert| format_timestamp(alert.opened_at))
        .left("TEXT", text_cell);
    print_result(globals.json, &list, |out| {
        let empty_notice = format!("{empty_notice}{}", alerts_scope(&list));
        print_list(out, &table, &empty_notice, list.truncated, &[])?;
        if list.alerts.len() > SCREEN_ROWS {
            out.flush()?;
            print_total(&list);
        }
        Ok(())
    })
}

/// Returns the choices of a question, or how it has ended.
fn question_state(alert: &AlertInfo) -> Option<String> {
    let question = alert.question.as_ref()?;
    Some(match &question.answer {
        Some(answer) => format!("answered {answer}"),
        None if alert.resolved_at.is_some() => "withdrawn".to_owned(),
        None => format!("asks {}", question.choices.join("|")),
    })
}

/// Counts the alerts of a list whose first rows have scrolled out of view.
fn print_total(list: &AlertsReply) {
    let is_open = |alert: &&AlertInfo| alert.state == AlertState::Open;
    let open = list.alerts.iter().filter(is_open).count();
    let mut notice = format!("{} alerts{}", list.total, alerts_scope(list));
    if open > 0 {
        notice += &format!(", {open} of them open; the most urgent are at the top");
    }
    print_notice(&notice);
}

/// Returns the start of an alert's title and text. `hubbub alerts show` prints all of it.
pub(super) fn text_cell(alert: &AlertInfo) -> String {
    const MAX_CHARS: usize = 80;
    let summary = alert_summary(alert);
    match summary.char_indices().nth(MAX_CHARS) {
        Some((end, _)) => format!("{}…", &summary[..end]),
        None => summary,
    }
}

async fn show(globals: &Globals, client: &Client, selector: &AlertKeyArgs) -> Result<(), Failure> {
    // The operator also sees the errors of deliveries. Other users need no such login.
    globals.prefer_operator(client).await;
    let alert = find(client, selector).await?;
    print_result(globals.json, &alert, |out| {
        out.text(&key_values(&details(&alert), out.style))?;
        if !alert.events.is_empty() {
            out.text(&format!("\n{}", timeline(&alert, out.style)))?;
        }
        Ok(())
    })
}

/// Looks up one alert. If a number can be a channel or an ID, prefers the channel.
async fn find(client: &Client, selector: &AlertKeyArgs) -> Result<AlertInfo, Failure> {
    let channel = validate_channel_name(&selector.channel)?;
    let key = match &selector.alert_key {
        Some(key) => key.clone(),
        None => {
            let list = client
                .alerts(Some(channel), AlertFilter::Unresolved)
                .await?;
            if list.alerts.is_empty()
                && let Ok(id) = channel.parse()
                && let Some(alert) = client.alert_by_id(id).await?
            {
                return Ok(alert);
            }
            only_key(channel, &list)?
        }
    };
    client.find_alert(channel, &key).await?.ok_or_else(|| {
        let message = format!("found no alert {key} in {channel}; see hubbub alerts --all");
        Failure::rejected(escape_text(&message))
    })
}

fn only_key(channel: &str, unresolved: &AlertsReply) -> Result<String, Failure> {
    let count = match &unresolved.alerts[..] {
        [alert] => return Ok(alert.key.clone()),
        [] if unresolved.restricted => return Err(unreadable(channel)),
        [] => "no",
        _ => "several",
    };
    let message =
        format!("{channel} has {count} unresolved alerts; pass a KEY from hubbub alerts --all");
    Err(Failure::rejected(escape_text(&message)))
}

fn details(alert: &AlertInfo) -> Vec<(&'static str, Option<String>)> {
    let event = |at: Option<Timestamp>, by: &Option<String>| {
        let at = format_timestamp(at?);
        Some(format!("{at} by {}", display_name(by.as_ref()?)))
    };
    let opened_at = format_timestamp(alert.opened_at);
    let opened = format!("{opened_at} by {}", display_name(&alert.opened_by));
    let time = |at: Option<Timestamp>| at.map(format_timestamp);
    let notification = Notification::from_headers(&alert.headers);
    let mut links = render::links(&notification);
    if let Some(file) = &notification.attachment {
        links.push(format!("{}: {}", file.name, file.url));
    }
    let mut details = vec![
        ("channel", Some(alert.channel.clone())),
        ("key", Some(alert.key.clone())),
        ("id", Some(alert.id.to_string())),
        (
            "state",
            Some(question_state(alert).unwrap_or(alert.state.to_string())),
        ),
        ("title", alert.title.clone()),
        ("text", Some(alert.text.clone())),
        (
            "tags",
            Some(notification.tags.join(", ")).filter(|it| !it.is_empty()),
        ),
        ("priority", Some(Priority(alert.priority).to_string())),
        ("count", Some(alert.count.to_string())),
        ("opened", Some(opened)),
        ("escalated", event(alert.escalated_at, &alert.escalated_by)),
        ("acked", event(alert.acked_at, &alert.acked_by)),
        (
            "expires",
            time(alert.question.as_ref().map(|question| question.expires_at)),
        ),
        ("reopens", time(alert.acked_until)),
        ("resolved", event(alert.resolved_at, &alert.resolved_by)),
        ("silenced by", alert.silenced_by.clone()),
        ("silence ends", time(alert.silenced_until)),
        ("policy", alert.policy.clone()),
        ("paging", alert.paging.map(|status| status.to_string())),
        ("next page", time(alert.next_page_at)),
    ];
    details.extend(links.into_iter().map(|link| ("link", Some(link))));
    details
}

/// A change of an alert, a note or a notification about it, or a recipient that was skipped.
struct TimelineRow<'a> {
    at: Timestamp,
    reason: String,
    policy: Option<&'a str>,
    who: String,
    detail: String,
}

fn timeline(alert: &AlertInfo, style: Style) -> String {
    let events = alert.events.iter().map(|event| {
        let until = event.until.map(format_local);
        let detail = until.map(|until| format!("until {until}"));
        TimelineRow {
            at: event.at,
            reason: event.kind.to_string(),
            policy: None,
            who: display_name(&event.by).to_owned(),
            detail: detail.or(event.note.clone()).unwrap_or_default(),
        }
    });
    let skipped = alert.skipped.iter().map(|skip| TimelineRow {
        at: skip.at,
        reason: skip.label().to_owned(),
        policy: None,
        who: skip.recipient.clone(),
        detail: skip.obstacle.predicate(&skip.recipient).to_owned(),
    });
    let sent = alert.deliveries.iter().map(|delivery| {
        let mut outcome = format!("{} {}", delivery.state, format_local(delivery.updated_at));
        if delivery.attempts > 1 {
            outcome += &format!(" after {} attempts", delivery.attempts);
        }
        if let Some(error) = &delivery.error {
            outcome += &format!(": {error}");
        }
        let target = format!("{} {}", delivery.kind, delivery.destination);
        TimelineRow {
            at: delivery.queued_at,
            reason: match delivery.reason {
                DeliveryReason::Opened if delivery.policy.is_some() => "page".to_owned(),
                DeliveryReason::Opened => "forward".to_owned(),
                DeliveryReason::Escalated => "escalation".to_owned(),
                DeliveryReason::Repeated => "repeat".to_owned(),
                DeliveryReason::Acked | DeliveryReason::Resolved => "follow-up".to_owned(),
            },
            policy: delivery.policy.as_deref(),
            who: match &delivery.person {
                Some(person) => format!("{person} ({target})"),
                None => target,
            },
            detail: outcome,
        }
    });
    // The sort is stable, so a change and a skipped recipient are listed before a page that was sent
    // at the same time.
    let mut rows: Vec<_> = events.chain(skipped).chain(sent).collect();
    rows.sort_by_key(|row| row.at);

    // Deliveries can be seconds apart, so relative times would be too coarse.
    Table::new(&rows)
        .left("TIME", |row| format_local(row.at))
        .left("EVENT", |row| &row.reason)
        .left("POLICY", |row| or_dash(row.policy))
        .left("WHO", |row| &row.who)
        .left("DETAILS", |row| &row.detail)
        .render(style)
}

/// Prints an alert's state after `ack`, `escalate` or `resolve`. The line says so if the alert was
/// already in that state.
fn print_change(globals: &Globals, reply: &AlertReply) -> Result<(), Failure> {
    print_result(globals.json, reply, |out| {
        print_feedback(out, &reply.feedback, |_| Ok(()))
    })
}

/// Returns how `alert` entered its current state, and who caused that.
fn last_change(alert: &AlertInfo) -> (&'static str, Option<&String>) {
    match alert.state {
        AlertState::Open => ("opened", Some(&alert.opened_by)),
        AlertState::Acked => ("acknowledged", alert.acked_by.as_ref()),
        AlertState::Resolved => ("resolved", alert.resolved_by.as_ref()),
    }
}
