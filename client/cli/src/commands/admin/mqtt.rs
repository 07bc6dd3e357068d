//! `hubbub mqtt`: lists and deletes retained messages and persistent sessions.

use crate::commands::lists::print_list;
use crate::commands::runner::{Runner, TokenUse};
use clap::{Args, Subcommand};
use hubbub_client::reply::{RetainedReply, SessionsReply};
use hubbub_console::connect::Globals;
use hubbub_console::exit::Failure;
use hubbub_console::output::{Output, raw_payload};
use hubbub_console::table::{Table, or_dash};
use hubbub_shared::Op;
use hubbub_shared::datetime::format_local;
use hubbub_shared::encoding::terminal;
use serde_json::json;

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
    let hub = Runner::connect(globals, TokenUse::PreferOperator).await?;
    match command {
        MqttCommand::Retained(args) => {
            let params = json!({ "match": args.pattern });
            hub.print(Op::Retained, params, print_retained).await
        }
        MqttCommand::Sessions { client } => {
            let params = json!({ "name": client });
            hub.print(Op::Sessions, params, print_sessions).await
        }
        MqttCommand::Discard { id } => {
            let params = json!({ "session_id": id });
            hub.confirm(Op::Discard, params).await
        }
        MqttCommand::Unretain { channel } => {
            let params = json!({ "channel": channel });
            hub.confirm(Op::Unretain, params).await
        }
    }
}

fn print_retained(list: &RetainedReply, out: &mut Output) -> Result<(), Failure> {
    let table = Table::new(&list.retained)
        .left("CHANNEL", |message| &message.channel)
        .right("BYTES", |message| message.bytes)
        .left("PUBLISHED", |message| format_local(message.at))
        .left("EXPIRES", |message| {
            or_dash(message.expires_at.map(format_local))
        })
        .left("VALUE", |message| match &message.data {
            None => "(not shown)".to_owned(),
            Some(_) if message.headers.is_base64() => "(binary)".to_owned(),
            Some(data) => terminal::render(&raw_payload(data)).into_owned(),
        });
    print_list(out, &table, "no retained messages", list.truncated, &[])
}

fn print_sessions(list: &SessionsReply, out: &mut Output) -> Result<(), Failure> {
    let table = Table::new(&list.sessions)
        .left("ID", |session| &session.id)
        .left("NAME", |session| &session.name)
        .left("CLIENT ID", |session| &session.client_id)
        .right("SUBSCRIPTIONS", |session| session.subscriptions)
        .right("QUEUED", |session| session.queued)
        .left("EXPIRES", |session| {
            session
                .expires_at
                .map_or("connected".to_owned(), format_local)
        });
    print_list(out, &table, "no persistent sessions", list.truncated, &[])
}
