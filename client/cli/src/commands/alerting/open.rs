//! `hubbub alert`: opens an alert, and optionally waits until somebody acknowledges it.

use super::duration_argument;
use crate::commands::messaging::connection::RetryingConnection;
use crate::commands::messaging::publish::{NotificationArgs, parse_header};
use crate::commands::messaging::stdin::read_alert_text;
use crate::commands::runner::as_author;
use crate::text_args::free_text;
use clap::Args;
use clap::builder::TypedValueParser;
use hubbub_client::delivery::AlertInfo;
use hubbub_console::connect::Globals;
use hubbub_console::exit::{Exit, Failure};
use hubbub_console::output::{print_notice, print_result, print_warnings};
use hubbub_console::units::parse_timeout;
use hubbub_shared::clock;
use hubbub_shared::message::notification::shorten;
use hubbub_shared::protocol::limits::MAX_ALERT_TEXT_BYTES;
use std::time::Duration;

/// Open an alert: a message that stays open until it is resolved
#[derive(Debug, Args)]
#[command(after_help = "\
Examples:
  hubbub alert ops 'disk full' --key db1-disk
  hubbub alert ops 'disk full' --title db1 --priority max
  who=$(hubbub alert ops 'deploy failed' --wait 10m) || ./rollback.sh

The default priority is high. Opening an unresolved alert again updates its text, and pages again \
only for news, such as a higher priority. To list, acknowledge or resolve alerts, use hubbub alerts.")]
pub(crate) struct AlertArgs {
    /// Channel name
    channel: String,
    /// Text of the alert [default: all of standard input]
    #[arg(allow_hyphen_values = true, value_parser = free_text())]
    text: Vec<String>,
    /// The same as TEXT
    #[arg(
        long,
        visible_short_alias = 'm',
        value_name = "TEXT",
        conflicts_with = "text"
    )]
    #[arg(allow_hyphen_values = true, value_parser = free_text())]
    message: Option<String>,
    /// Identify the alert within its channel by this key [default: a hash of the title and TEXT]
    #[arg(long, value_name = "KEY")]
    key: Option<String>,
    /// Wait until somebody acknowledges or resolves the alert, and print only their name; exit with
    /// 4 after this time
    #[arg(long, value_name = "DURATION", value_parser = parse_timeout)]
    wait: Option<Duration>,
    /// Add a header (repeatable)
    #[arg(long = "header", short = 'H', value_name = "K=V")]
    #[arg(value_parser = free_text().try_map(|text| parse_header(&text)))]
    headers: Vec<(String, String)>,
    /// Print nothing on success, except for warnings
    #[arg(long, short = 'q')]
    quiet: bool,
    // Must come last: its help heading applies to all later fields.
    #[command(flatten)]
    notification: NotificationArgs,
}

/// Runs `hubbub alert`.
pub(crate) async fn run(globals: &Globals, mut args: AlertArgs) -> Result<(), Failure> {
    args.text.extend(args.message.take());
    reject_action_as_channel(&args.channel)?;
    args.notification.add_to(&mut args.headers)?;
    let text = if args.text.is_empty() || args.text == ["-"] {
        read_alert_text()?
    } else {
        args.text.join(" ")
    };

    let text = shorten(&text, MAX_ALERT_TEXT_BYTES);

    let mut connection =
        RetryingConnection::open_with(globals, |options| as_author(globals, options)).await?;
    let client = connection.client.clone();
    let mut alert = client.alert(&args.channel, &text);
    if let Some(key) = &args.key {
        alert = alert.key(key);
    }
    for (name, value) in args.headers {
        alert = alert.header(&name, &value);
    }
    let reply = connection.drive(alert.open()).await?;
    print_warnings(&reply.feedback);

    if let Some(timeout) = args.wait {
        if !args.quiet {
            print_notice(&reply.feedback.summary);
        }
        let alert = wait(&mut connection, &reply.alert, timeout).await?;
        if !args.quiet {
            print_responder(globals, &alert)?;
        }
    } else if !args.quiet {
        print_result(globals.json, &reply, |out| {
            out.line(&reply.feedback.summary)
        })?;
    }
    let _ = client.close().await;
    Ok(())
}

/// Rejects `hubbub alert ack ops`. It is valid in the chat and in the text protocol, but here it
/// would open an alert in the channel `ack`.
fn reject_action_as_channel(channel: &str) -> Result<(), Failure> {
    let correction = match channel {
        "open" => "hubbub alert CHANNEL TEXT".to_owned(),
        "list" => "hubbub alerts list".to_owned(),
        "ack" | "escalate" | "resolve" | "show" => format!("hubbub alerts {channel} CHANNEL [KEY]"),
        _ => return Ok(()),
    };
    Err(Failure::usage(format!(
        "use {correction}; for a channel named {channel}, write '#{channel}'"
    )))
}

async fn wait(
    connection: &mut RetryingConnection,
    alert: &AlertInfo,
    timeout: Duration,
) -> Result<AlertInfo, Failure> {
    let client = connection.client.clone();
    let started = clock::now();
    let result = connection
        .drive(client.wait_for_alert(alert, timeout))
        .await;
    result.map_err(|failure| {
        let reason = match failure.exit {
            Exit::Timeout => "the alert is still open",
            Exit::NoConnection if clock::since(started) >= timeout => "the hub is unreachable",
            _ => return failure,
        };
        let timeout = duration_argument(timeout);
        Failure::timeout(format!("no acknowledgment within {timeout}; {reason}"))
    })
}

/// Prints who acknowledged `alert`, or else who resolved it.
fn print_responder(globals: &Globals, alert: &AlertInfo) -> Result<(), Failure> {
    if alert.acked_by.is_none() {
        print_notice("the alert was resolved without an acknowledgment");
    }
    let name = alert.acked_by.as_ref().or(alert.resolved_by.as_ref());
    print_result(globals.json, alert, |out| {
        out.line(name.map_or("", String::as_str))
    })
}
