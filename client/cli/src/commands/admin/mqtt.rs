//! `hubbub mqtt`: lists and deletes retained messages and persistent sessions.

use crate::commands::lists::print_list;
use clap::{Args, Subcommand};
use hubbub_client::Client;
use hubbub_client::reply::{RetainedReply, SessionsReply};
use hubbub_console::ansi::plain_text;
use hubbub_console::connect::{Globals, OnDisconnect};
use hubbub_console::exit::Failure;
use hubbub_console::output::{Output, raw_payload};
use hubbub_console::table::{Table, or_dash};
use hubbub_shared::encoding::escape::escape_text;
use serde_json::{Value, json};

#[derive(Debug, Subcommand)]
pub(crate) enum MqttCommand {
    /// List retained messages
    #[command(after_help = "Example:\n  hubbub mqtt retained 'home.>'")]
    Retained(RetainedArgs),
    /// Delete a retained message
    #[command(after_help = "Example:\n  hubbub mqtt unretain home.kitchen.temp")]
    Unretain {
        /// Channel name
        channel: String,
    },
    /// List persistent sessions
    #[command(after_help = "Example:\n  hubbub mqtt sessions")]
    Sessions {
        /// List only sessions with this client ID or client name
        client: Option<String>,
    },
    /// Delete a persistent session and its queued messages
    #[command(after_help = "Example:\n  hubbub mqtt discard 17")]
    Discard {
        /// Session ID, as shown by hubbub mqtt sessions
        id: String,
    },
}

#[derive(Debug, Args)]
pub(crate) struct RetainedArgs {
    /// List only this channel, or the channels that match this pattern. For a pattern, long values
    /// are omitted
    pattern: Option<String>,
}

/// Runs `hubbub mqtt`.
pub(crate) async fn run(globals: &Globals, command: MqttCommand) -> Result<(), Failure> {
    let client = globals.connect(OnDisconnect::Exit).await?;
    // Ignore a failed operator login, because the user may have permission without it. If not, the
    // hub rejects the command.
    let _ = globals.login_as_operator(&client).await;
    match command {
        MqttCommand::Retained(args) => list_retained(globals, client, args.pattern).await,
        MqttCommand::Sessions { client: name } => list_sessions(globals, client, name).await,
        MqttCommand::Discard { id } => {
            let confirmation = format!("discarded session {}\n", escape_text(&id));
            globals
                .run_command_on(
                    client,
                    "discard",
                    json!({ "session_id": id }),
                    |_: &Value, out| out.text(&confirmation),
                )
                .await
        }
        MqttCommand::Unretain { channel } => {
            let confirmation = format!(
                "deleted the retained message of {}\n",
                escape_text(&channel)
            );
            globals
                .run_command_on(
                    client,
                    "unretain",
                    json!({ "channel": channel }),
                    |_: &Value, out| out.text(&confirmation),
                )
                .await
        }
    }
}

async fn list_retained(
    globals: &Globals,
    client: Client,
    pattern: Option<String>,
) -> Result<(), Failure> {
    let params = pattern.map_or(json!({}), |pattern| json!({ "match": pattern }));
    let command = globals.run_command_on(client, "retained", params, print_retained);
    command.await
}

fn print_retained(list: &RetainedReply, out: &mut Output) -> Result<(), Failure> {
    let table = Table::new(&list.retained)
        .left("CHANNEL", |message| &message.channel)
        .right("BYTES", |message| message.bytes)
        .left("PUBLISHED", |message| &message.at)
        .left("EXPIRES", |message| or_dash(message.expires_at.as_ref()))
        .left("VALUE", |message| match &message.data {
            None => "(not shown)".to_owned(),
            Some(_) if message.headers.is_base64() => "(binary)".to_owned(),
            Some(data) => plain_text(&raw_payload(data)).into_owned(),
        });
    print_list(out, &table, "no retained messages", list.truncated, &[])
}

async fn list_sessions(
    globals: &Globals,
    client: Client,
    name: Option<String>,
) -> Result<(), Failure> {
    let params = name.map_or(json!({}), |name| json!({ "name": name }));
    let command = globals.run_command_on(client, "sessions", params, print_sessions);
    command.await
}

fn print_sessions(list: &SessionsReply, out: &mut Output) -> Result<(), Failure> {
    let table = Table::new(&list.sessions)
        .left("ID", |session| &session.id)
        .left("NAME", |session| &session.name)
        .left("CLIENT ID", |session| &session.client_id)
        .right("SUBSCRIPTIONS", |session| session.subscriptions)
        .right("QUEUED", |session| session.queued)
        .left("EXPIRES", |session| {
            session.expires_at.as_deref().unwrap_or("connected")
        });
    print_list(out, &table, "no persistent sessions", list.truncated, &[])
}
