//! `hubbub edit` and `hubbub redact`, which change a stored message in place.

use crate::commands::messaging::publish::message_payload;
use crate::commands::messaging::stdin::text_or_stdin;
use crate::commands::runner::{Runner, TokenUse};
use crate::commands::target;
use crate::text_args::free_text;
use clap::Args;
use hubbub_client::MessageId;
use hubbub_console::connect::{Globals, OnDisconnect};
use hubbub_console::exit::Failure;
use hubbub_console::output::print_result;
use serde_json::json;

/// Replace the text of a message that you sent
#[derive(Debug, Args)]
#[command(after_help = "\
Examples:
  hubbub edit ops Ve5QRQ800H39 'Maintenance starts at 10'
  hubbub edit @bob Ve5QRQ800H39 'Lunch at 1?'

Find the ID with hubbub history --ids or hubbub search. On a hub without accounts, pass the --name \
under which you sent the message. Alerts cannot be edited.")]
pub(crate) struct EditArgs {
    /// Channel name, or @NAME for your direct messages with a person
    #[arg(value_name = "CHANNEL|@NAME")]
    channel: String,
    /// Message ID
    id: MessageId,
    /// New text, or `-` to read it from standard input
    #[arg(required = true, allow_hyphen_values = true, value_parser = free_text())]
    text: Vec<String>,
}

/// Runs `hubbub edit`.
pub(crate) async fn edit(globals: &Globals, args: EditArgs) -> Result<(), Failure> {
    let text = text_or_stdin(globals, &args.text).await?;
    let data = message_payload(&text, globals.json)?;

    let client = globals.connect(OnDisconnect::Exit).await?;
    let channel = target::resolve(&client, &args.channel).await?;
    client.edit(&channel, args.id, data).await?;
    let _ = client.close().await;
    confirm(globals, "edited", args.id)
}

/// Delete a message and its attachment
#[derive(Debug, Args)]
#[command(after_help = "\
Examples:
  hubbub redact ops Ve5QRQ800H39
  hubbub redact @bob Ve5QRQ800H39

Find the ID with hubbub history --ids or hubbub search. You can delete your own messages, and admins \
can delete any message in a channel. Copies that routes or scripts have received are not deleted.")]
pub(crate) struct RedactArgs {
    /// Channel name, or @NAME for your direct messages with a person
    #[arg(value_name = "CHANNEL|@NAME")]
    channel: String,
    /// Message ID
    id: MessageId,
}

/// Runs `hubbub redact`.
pub(crate) async fn redact(globals: &Globals, args: RedactArgs) -> Result<(), Failure> {
    let client = Runner::connect(globals, TokenUse::PreferAccount)
        .await?
        .client;
    let channel = target::resolve(&client, &args.channel).await?;
    client.redact(&channel, args.id).await?;
    let _ = client.close().await;
    confirm(globals, "deleted", args.id)
}

fn confirm(globals: &Globals, action: &str, id: MessageId) -> Result<(), Failure> {
    print_result(globals.json, &json!({}), |out| {
        out.line(&format!("{action} {id}"))
    })
}
