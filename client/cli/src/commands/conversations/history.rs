//! `hubbub history`: prints the stored messages of a channel, pattern or direct conversation.

use crate::commands::lists::report_empty;
use crate::commands::messaging::transfer;
use crate::commands::runner::{Runner, TokenUse};
use crate::commands::target;
use clap::Args;
use hubbub_client::direct::is_direct_channel;
use hubbub_client::reply::HistoryReply;
use hubbub_client::{Code, Error, Message};
use hubbub_console::connect::Globals;
use hubbub_console::exit::Failure;
use hubbub_console::output::{
    Output, OutputFormat, print_notice, print_result, warn_missing_servers,
};
use hubbub_console::render;
use hubbub_shared::Op;
use hubbub_shared::datetime::format_local;
use hubbub_shared::encoding::escape::escape_text;
use serde_json::json;

/// Print the recent messages of a channel, pattern or direct conversation
#[derive(Debug, Args)]
#[command(after_help = "\
Examples:
  hubbub history ops
  hubbub history @bob 20 --ids
  hubbub history ops 5 --raw
  hubbub history 'ops.>' --since 10m
  hubbub history ops 50 --before 2d
  hubbub history ops --export > ops.jsonl
  hubbub history ops --json | jq -c '.messages[].data'")]
pub(crate) struct HistoryArgs {
    /// Channel name or pattern, or @NAME for your direct messages with a person
    #[arg(value_name = "CHANNEL|@NAME")]
    channel: String,
    /// Print only the last N messages
    #[arg(value_name = "N")]
    limit: Option<u64>,
    /// Print only messages after a time such as 'yesterday 9:30', an age such as 10m, a message ID
    /// or a sequence number
    #[arg(long, value_name = "WHEN")]
    since: Option<String>,
    /// Print the last messages before a message ID, a time or an age
    #[arg(long, value_name = "WHEN", conflicts_with = "since")]
    before: Option<String>,
    /// Start each line with the message ID, for use with edit, redact and --before
    #[arg(long, conflicts_with = "raw")]
    ids: bool,
    /// Print only the payloads, unescaped
    #[arg(long, conflicts_with = "json")]
    raw: bool,
    /// Print all retained messages as JSON Lines, for hubbub import
    #[arg(long, conflicts_with_all = ["limit", "raw", "before"])]
    export: bool,
}

/// Runs `hubbub history`.
pub(crate) async fn run(globals: &Globals, args: HistoryArgs) -> Result<(), Failure> {
    if args.export {
        return transfer::export(globals, &args.channel, args.since).await;
    }

    let hub = Runner::connect(globals, TokenUse::User).await?;
    let channel = target::resolve(&hub.client, &args.channel).await?;
    let params = json!({
        "channel": channel,
        "limit": args.limit,
        "since": args.since,
        "before": args.before,
    });

    let format = globals.output_format(args.raw);
    let print = |list: &HistoryReply, out: &mut Output| print_page(out, list, format, args.ids);
    if !is_direct_channel(&channel) {
        return hub.print(Op::History, params, print).await;
    }

    let list = match hub.client.command("history", params).await {
        // The channel of a direct conversation is created by its first message.
        Err(Error::Rejected(error)) if error.code == Code::NoSuchChannel => HistoryReply::default(),
        reply => reply?,
    };
    let _ = hub.client.close().await;
    print_result(globals.json, &list, |out| print(&list, out))
}

fn print_page(
    out: &mut Output,
    list: &HistoryReply,
    format: OutputFormat,
    show_ids: bool,
) -> Result<(), Failure> {
    for message in &list.messages {
        print_message(out, message, format, show_ids)?;
    }
    out.flush()?;

    warn_missing_servers(&list.missing);
    if let Some(id) = list.older {
        print_notice(&format!("for older messages, use --before {id}"));
    } else if list.expired {
        print_notice("older messages have expired");
    } else if list.truncated {
        print_notice("older messages omitted; use --export to get all of them");
    }
    report_empty(list.messages.is_empty(), "no messages")
}

/// Prints a stored message. For people, the line starts with the time, and before that with the ID
/// if `show_id` is set. Tombstones have no payload, so the raw format omits them.
pub(super) fn print_message(
    out: &mut Output,
    message: &Message,
    format: OutputFormat,
    show_id: bool,
) -> Result<(), Failure> {
    if format == OutputFormat::Raw && message.deleted_by().is_some() {
        return Ok(());
    }

    let mut line = Vec::new();
    if format == OutputFormat::Human {
        let at = escape_text(&format_local(message.time().unwrap_or_default()));
        let prefix = match message.id {
            Some(id) if show_id => format!("{id} {at}"),
            _ => at,
        };
        line = format!("{} ", out.style.dim(&prefix)).into_bytes();
    }
    render::push_message(message, format, out.style, &mut line);
    out.bytes(&line)
}
