//! `hubbub unread` and `hubbub read`, which use the read markers that the hub stores for an
//! account.

use crate::commands::conversations::history::print_message;
use crate::commands::lists::{print_list, report_empty};
use crate::commands::target;
use clap::Args;
use hubbub_client::conversation::{ConversationInfo, ConversationsReply};
use hubbub_client::{Client, DenialReason};
use hubbub_console::connect::{Globals, OnDisconnect};
use hubbub_console::exit::Failure;
use hubbub_console::output::{Output, OutputFormat, print_result};
use hubbub_console::render;
use hubbub_console::table::Table;
use hubbub_shared::encoding::escape::escape_text;
use hubbub_shared::message::alert::is_probe_reading;
use hubbub_shared::names::Pattern;

/// The maximum number of messages to request at a time.
const PAGE_SIZE: usize = 500;

/// List your conversations that have unread messages
#[derive(Debug, Args)]
#[command(after_help = "\
Examples:
  hubbub unread
  hubbub unread --all
  hubbub unread --json | jq '[.conversations[].mentions] | add'
  echo '/conversation add ops notify=muted' | hubbub
  echo '/conversation remove ops' | hubbub

Your conversations are the channels that you have joined in the terminal or web client, or added \
as above, and your direct messages. They belong to your account, so you must be logged in.")]
pub(crate) struct UnreadArgs {
    /// Include the conversations without unread messages
    #[arg(long)]
    all: bool,
}

/// Runs `hubbub unread`.
pub(crate) async fn unread(globals: &Globals, args: UnreadArgs) -> Result<(), Failure> {
    let client = globals.connect(OnDisconnect::Exit).await?;
    let mut list = conversations(&client, None).await?;
    let _ = client.close().await;
    list.conversations
        .retain(|conversation| args.all || conversation.unread > 0);

    let table = Table::new(&list.conversations)
        .left("CONVERSATION", |conversation| match &conversation.with {
            Some(name) => format!("@{name}"),
            None => render::channel_label(&conversation.channel).into_owned(),
        })
        .right("UNREAD", |conversation| conversation.unread)
        .right("MENTIONS", |conversation| conversation.mentions)
        .left("NOTIFY", |row| render::level_name(row.notify));

    print_result(globals.json, &list, |out| {
        print_list(out, &table, "no unread messages", false, &[])
    })
}

/// Print the unread messages of a conversation, and mark them as read
#[derive(Debug, Args)]
#[command(after_help = "\
Examples:
  hubbub read ops
  hubbub read @bob
  hubbub read 'builds.>' --quiet

The messages are marked as read on all your devices. With --json, prints one message per line. A \
pattern requires --quiet.")]
pub(crate) struct ReadArgs {
    /// One of your conversations, as listed by hubbub unread --all
    #[arg(value_name = "CHANNEL|@NAME")]
    channel: String,
    /// Mark the messages as read without printing them
    #[arg(long, short = 'q')]
    quiet: bool,
}

/// Runs `hubbub read`.
pub(crate) async fn read(globals: &Globals, args: ReadArgs) -> Result<(), Failure> {
    if !args.quiet && Pattern::parse(&args.channel).is_ok_and(|name| name.has_wildcards()) {
        return Err(Failure::usage(
            "cannot print the messages of a pattern; add --quiet to mark them as read",
        ));
    }

    let client = globals.connect(OnDisconnect::Exit).await?;
    let channel = target::resolve(&client, &args.channel).await?;
    let mut list = conversations(&client, Some(&channel)).await?;
    let Some(conversation) = list.conversations.pop() else {
        let message = format!(
            "{} is not one of your conversations; see hubbub unread --all",
            escape_text(&args.channel)
        );
        return Err(Failure::rejected(message));
    };

    if args.quiet {
        client.mark_read(&channel, None).await?;
    } else if conversation.unread == 0 {
        report_empty(true, "no unread messages")?;
    } else {
        print_unread(&client, &conversation, globals.output_format(false)).await?;
    }
    let _ = client.close().await;
    Ok(())
}

/// Prints the messages after the read marker. The marker advances only past messages that have been
/// written to standard output.
async fn print_unread(
    client: &Client,
    conversation: &ConversationInfo,
    format: OutputFormat,
) -> Result<(), Failure> {
    let channel = &conversation.channel;
    let mut out = Output::lock();
    let mut after = Some(conversation.read);
    while let Some(id) = after {
        let page = client.history_after(channel, id, PAGE_SIZE).await?;
        for message in &page.messages {
            if !is_probe_reading(&message.from, message.headers.as_json()) {
                print_message(&mut out, message, format, /* show_id */ false)?;
            }
        }
        out.flush()?;

        // The marker must not pass messages that a server has failed to return.
        if let Some(warning) = render::missing_servers_warning(&page.missing) {
            return Err(Failure::rejected(warning));
        }
        if let Some(last) = page.messages.last().and_then(|message| message.id) {
            client.mark_read(channel, Some(last)).await?;
        }
        after = page.until;
    }
    Ok(())
}

/// Lists conversations, and fails if the hub stores none for this kind of login.
async fn conversations(
    client: &Client,
    channel: Option<&str>,
) -> Result<ConversationsReply, Failure> {
    let list = client.conversations(channel).await?;
    if list.changes.is_none() {
        let message = "read markers require an account, and a token that is not restricted";
        return Err(Failure {
            denial: Some(DenialReason::LoginRequired),
            ..Failure::rejected(message)
        });
    }
    Ok(list)
}
