//! `hubbub mqtt`: lists and deletes retained messages and persistent sessions.

use crate::commands::lists::print_list;
use clap::{Args, Subcommand};
use hubbub_client::Client;
use hubbub_client::reply::{RetainedReply, SessionsReply};
use hubbub_console::ansi::plain_text;
use hubbub_console::connect::{Globals, OnDisconnect};
use hubbub_console::exit::Failure;
use hubbub_console::output::raw_payload;
use hubbub_console::table::{Align, Table};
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
    let command =
        globals.run_command_on(client, "retained", params, |list: &RetainedReply, out| {
            let mut table = Table::new(&[
                ("CHANNEL", Align::Left),
                ("BYTES", Align::Right),
                ("PUBLISHED", Align::Left),
                ("EXPIRES", Align::Left),
                ("VALUE", Align::Left),
            ]);
            for message in &list.retained {
                let expires = message.expires_at.as_deref().unwrap_or("-").to_owned();
                let value = match &message.data {
                    None => "(not shown)".to_owned(),
                    Some(_) if message.headers.is_base64() => "(binary)".to_owned(),
                    Some(data) => plain_text(&raw_payload(data)).into_owned(),
                };
                table.add_row([
                    message.channel.clone(),
                    message.bytes.to_string(),
                    message.at.clone(),
                    expires,
                    value,
                ]);
            }
            print_list(
                out,
                &table.render(out.style),
                "no retained messages",
                list.truncated,
                &[],
            )
        });
    command.await
}

async fn list_sessions(
    globals: &Globals,
    client: Client,
    name: Option<String>,
) -> Result<(), Failure> {
    let params = name.map_or(json!({}), |name| json!({ "name": name }));
    let command =
        globals.run_command_on(client, "sessions", params, |list: &SessionsReply, out| {
            let mut table = Table::new(&[
                ("ID", Align::Left),
                ("NAME", Align::Left),
                ("CLIENT ID", Align::Left),
                ("SUBSCRIPTIONS", Align::Right),
                ("QUEUED", Align::Right),
                ("EXPIRES", Align::Left),
            ]);
            for session in &list.sessions {
                table.add_row([
                    session.id.clone(),
                    session.name.clone(),
                    escape_text(&session.client_id).to_string(),
                    session.subscriptions.to_string(),
                    session.queued.to_string(),
                    session
                        .expires_at
                        .clone()
                        .unwrap_or_else(|| "connected".to_owned()),
                ]);
            }
            print_list(
                out,
                &table.render(out.style),
                "no persistent sessions",
                list.truncated,
                &[],
            )
        });
    command.await
}
