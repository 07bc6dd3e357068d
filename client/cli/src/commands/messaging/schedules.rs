//! Scheduled messages: `hubbub pub --at`, `hubbub pub --in` and `hubbub schedules`.

use crate::commands::lists::print_list;
use crate::commands::messaging::publish::OutgoingPayload;
use crate::commands::runner::{Runner, TokenUse};
use chrono::{DateTime, Local};
use clap::Args;
use hubbub_client::reply::{ScheduleReply, SchedulesReply};
use hubbub_console::connect::Globals;
use hubbub_console::exit::Failure;
use hubbub_console::output::{Output, OutputFormat, push_payload};
use hubbub_console::table::{Table, or_dash};
use hubbub_shared::Timestamp;
use hubbub_shared::encoding::escape::escape_text;
use hubbub_shared::encoding::text::push_title_and_attachment;
use hubbub_shared::{Op, clock, datetime};
use serde::Serialize;
use serde_json::json;
use std::collections::BTreeMap;

/// The parameters of the `schedule` command.
#[derive(Serialize)]
pub(crate) struct ScheduleRequest<'a> {
    pub channel: &'a str,
    /// The message replaces any that the same sender has scheduled in this channel with this key.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub key: Option<&'a str>,
    pub at: String,
    pub data: OutgoingPayload<'a>,
    #[serde(skip_serializing_if = "BTreeMap::is_empty")]
    pub headers: BTreeMap<String, String>,
    pub reply: Option<&'a str>,
}

/// Schedules a message and prints when it will be published.
pub(crate) async fn schedule(
    globals: &Globals,
    request: ScheduleRequest<'_>,
    quiet: bool,
) -> Result<(), Failure> {
    let channel = request.channel;
    let hub = Runner::connect(globals, TokenUse::User).await?;
    if quiet {
        let _: ScheduleReply = hub.client.command("schedule", request).await?;
        let _ = hub.client.close().await;
        return Ok(());
    }
    hub.print(Op::Schedule, request, |reply: &ScheduleReply, out| {
        let warning = if reply.in_memory {
            "; it will be lost if the server restarts"
        } else {
            ""
        };
        let channel = escape_text(channel);
        let when = format_timestamp(reply.at);
        out.text(&format!(
            "will be published to {channel} {when} (schedule {}){warning}\n",
            reply.id
        ))
    })
    .await
}

/// Checks the syntax of a time, which the hub resolves.
pub(crate) fn check_time(text: &str) -> Result<String, String> {
    match text.parse::<datetime::When>() {
        Ok(_) => Ok(text.to_owned()),
        Err(error) => Err(error.message.into_owned()),
    }
}

/// Formats a time relative to now, in the local time zone.
pub(crate) fn format_timestamp(at: Timestamp) -> String {
    let time = DateTime::from_timestamp_millis(at.unix_ms()).unwrap_or_default();
    datetime::format_relative(&time.with_timezone(&Local), &clock::local())
}

/// List or cancel scheduled messages
#[derive(Debug, Args)]
#[command(after_help = "\
Examples:
  hubbub pub ops standup --at 9:30
  hubbub schedules
  hubbub schedules 'ops.>'
  hubbub schedules --cancel VPm9zqR00H39
  hubbub schedules ops --cancel-key backup

To cancel a message, use the same --name that scheduled it. Admins can cancel any message.")]
pub(crate) struct SchedulesArgs {
    /// List only channels that match this pattern
    pattern: Option<String>,
    /// Cancel the message with this ID
    #[arg(long, value_name = "ID", conflicts_with = "pattern")]
    cancel: Option<String>,
    /// Cancel the message that you scheduled with this key; PATTERN names its channel
    #[arg(long, value_name = "KEY", requires = "pattern")]
    cancel_key: Option<String>,
}

/// Runs `hubbub schedules`.
pub(crate) async fn schedules(globals: &Globals, args: SchedulesArgs) -> Result<(), Failure> {
    if let Some(id) = args.cancel {
        let hub = Runner::connect(globals, TokenUse::PreferOperator).await?;
        let params = json!({ "schedule_id": id });
        return hub.confirm(Op::Cancel, params).await;
    }
    if let Some(key) = args.cancel_key {
        // Each user has separate keys. Do not log in as the server's operator, because the hub
        // would then search the operator's keys instead.
        let hub = Runner::connect(globals, TokenUse::User).await?;
        let params = json!({ "channel": args.pattern, "key": key });
        return hub.confirm(Op::Cancel, params).await;
    }

    let params = json!({ "match": args.pattern });
    let hub = Runner::connect(globals, TokenUse::User).await?;
    hub.print(Op::Schedules, params, print_schedules).await
}

fn print_schedules(list: &SchedulesReply, out: &mut Output) -> Result<(), Failure> {
    let table = Table::new(&list.schedules)
        .left("ID", |entry| entry.id)
        .left("WHEN", |entry| format_timestamp(entry.at))
        .left("CHANNEL", |entry| &entry.channel)
        .left("KEY", |entry| or_dash(entry.key.as_ref()))
        .left("FROM", |entry| &entry.from)
        .left("MESSAGE", |entry| {
            let mut message = Vec::new();
            push_title_and_attachment(entry.headers.as_json(), &mut message);
            push_payload(&entry.data, OutputFormat::Raw, &mut message);
            String::from_utf8_lossy_owned(message)
        });
    print_list(
        out,
        &table,
        "no scheduled messages",
        list.truncated,
        &list.missing,
    )
}
