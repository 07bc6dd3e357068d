//! `hubbub mqtt`: lists and deletes what the hub stores for MQTT clients.

use crate::connect::{Globals, Lost};
use crate::exit::Failure;
use crate::lists::print;
use crate::table::{Side, Table};
use clap::Subcommand;
use hubbub_client::reply::{RetainedReply, SessionsReply};
use hubbub_client::Client;
use hubbub_shared::encoding::escape::shown;
use serde_json::{json, Value};

#[derive(Debug, Subcommand)]
pub enum MqttCommand {
    /// List the retained messages
    #[command(after_help = "Example:\n  hubbub mqtt retained 'home.>'")]
    Retained {
        /// List only channels that match this pattern
        pattern: Option<String>,
    },
    /// Delete a retained message
    #[command(after_help = "Example:\n  hubbub mqtt unretain home.kitchen.temp")]
    Unretain {
        /// Its channel
        channel: String,
    },
    /// List the persistent sessions
    #[command(after_help = "Example:\n  hubbub mqtt sessions")]
    Sessions {
        /// List only those with this client id or client name
        client: Option<String>,
    },
    /// Delete a persistent session with its messages
    #[command(after_help = "Example:\n  hubbub mqtt discard 17")]
    Discard {
        /// Its id in the list
        id: String,
    },
}

pub async fn run(globals: &Globals, command: MqttCommand) -> Result<(), Failure> {
    let client = globals.connect(Lost::End).await?;
    // The user may be an admin already. If not, the hub refuses the command and says why.
    let _ = globals.become_operator(&client).await;
    match command {
        MqttCommand::Retained { pattern } => retained(globals, client, pattern).await,
        MqttCommand::Sessions { client: name } => sessions(globals, client, name).await,
        MqttCommand::Discard { id } => {
            let said = format!("discarded session {}\n", shown(&id));
            globals
                .ask_on(client, "discard", json!({ "session_id": id }), |_: &Value, out| out.text(&said))
                .await
        }
        MqttCommand::Unretain { channel } => {
            let said = format!("deleted the retained message of {}\n", shown(&channel));
            globals
                .ask_on(client, "unretain", json!({ "channel": channel }), |_: &Value, out| out.text(&said))
                .await
        }
    }
}

async fn retained(globals: &Globals, client: Client, pattern: Option<String>) -> Result<(), Failure> {
    let arguments = pattern.map_or(json!({}), |pattern| json!({ "match": pattern }));
    let listed = globals.ask_on(client, "retained", arguments, |list: &RetainedReply, out| {
        let mut table = Table::new(&[
            ("CHANNEL", Side::Left),
            ("BYTES", Side::Right),
            ("PUBLISHED", Side::Left),
            ("EXPIRES", Side::Left),
        ]);
        for one in &list.retained {
            let expires = one.expires_at.clone().unwrap_or_default();
            table.row([one.channel.clone(), one.bytes.to_string(), one.at.clone(), expires]);
        }
        print(out, &table.render(out.style), "nothing is retained", list.truncated, &[])
    });
    listed.await
}

async fn sessions(globals: &Globals, client: Client, name: Option<String>) -> Result<(), Failure> {
    let arguments = name.map_or(json!({}), |name| json!({ "name": name }));
    let listed = globals.ask_on(client, "sessions", arguments, |list: &SessionsReply, out| {
        let mut table = Table::new(&[
            ("ID", Side::Left),
            ("NAME", Side::Left),
            ("CLIENT ID", Side::Left),
            ("SUBSCRIPTIONS", Side::Right),
            ("QUEUED", Side::Right),
            ("EXPIRES", Side::Left),
        ]);
        for one in &list.sessions {
            table.row([
                one.id.clone(),
                one.name.clone(),
                shown(&one.client_id).to_string(),
                one.subscriptions.to_string(),
                one.queued.to_string(),
                one.expires_at.clone().unwrap_or_else(|| "connected".to_owned()),
            ]);
        }
        print(out, &table.render(out.style), "there are no persistent sessions", list.truncated, &[])
    });
    listed.await
}
