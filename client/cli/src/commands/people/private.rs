//! `hubbub private` and `hubbub members`, which manage and list the members of a channel.

use crate::commands::lists::print_channels;
use crate::commands::runner::{Runner, TokenUse};
use crate::commands::target;
use clap::{Args, Subcommand};
use hubbub_client::people::MembersReply;
use hubbub_client::reply::ChannelsReply;
use hubbub_console::connect::Globals;
use hubbub_console::exit::Failure;
use hubbub_console::output::{Output, print_notice, print_result};
use hubbub_console::render;
use hubbub_shared::Op;
use hubbub_shared::encoding::escape::escape_text;
use serde_json::{Value, json};

#[derive(Debug, Subcommand)]
pub(crate) enum PrivateCommand {
    /// Create a channel that only you, the other members and admins can use
    #[command(after_help = "\
Example:
  hubbub private create leads ann bob

The name must be unused, unless you own the channel or are an admin.")]
    Create {
        /// Channel name
        channel: String,
        /// Account names of the other members
        #[arg(value_name = "NAME")]
        members: Vec<String>,
    },
    /// List the private channels that you can use
    #[command(after_help = "Example:\n  hubbub private list")]
    List,
    /// Add members, who can then read the whole history
    #[command(after_help = "Example:\n  hubbub private add leads carol")]
    Add(ChangeMembersArgs),
    /// Remove members
    #[command(after_help = "Example:\n  hubbub private remove leads bob")]
    Remove(ChangeMembersArgs),
    /// Make a private channel public, including its history
    #[command(after_help = "Example:\n  hubbub private off leads")]
    Off {
        /// Channel name
        channel: String,
    },
}

#[derive(Debug, Args)]
pub(crate) struct ChangeMembersArgs {
    /// Channel name
    channel: String,
    /// Account names
    #[arg(required = true, value_name = "NAME")]
    members: Vec<String>,
}

/// Runs `hubbub private`.
pub(crate) async fn private(globals: &Globals, command: PrivateCommand) -> Result<(), Failure> {
    let (action, channel, members) = match command {
        PrivateCommand::List => return list(globals).await,
        PrivateCommand::Create { channel, members } => ("create", channel, members),
        PrivateCommand::Add(args) => ("add", args.channel, args.members),
        PrivateCommand::Remove(args) => ("remove", args.channel, args.members),
        PrivateCommand::Off { channel } => ("off", channel, Vec::new()),
    };
    let mut params = json!({ "action": action, "channel": channel });
    if !members.is_empty() {
        params["members"] = Value::from_iter(members.iter().map(|name| target::person(name)));
    }

    let hub = Runner::connect(globals, TokenUse::PreferAccount).await?;
    hub.confirm(Op::Private, params).await
}

async fn list(globals: &Globals) -> Result<(), Failure> {
    let hub = Runner::connect(globals, TokenUse::PreferAccount).await?;
    let mut list: ChannelsReply = hub.call(Op::Channels, ()).await?;
    let _ = hub.client.close().await;
    list.channels.retain(|channel| channel.private);
    print_result(globals.json, &list, |out| print_channels(&list, out))
}

/// List the members of a private channel, or the followers of a public one
#[derive(Debug, Args)]
#[command(after_help = "\
Example:
  hubbub members leads

Includes the people who are offline. To list connected clients, use hubbub who.")]
pub(crate) struct MembersArgs {
    /// Channel name
    channel: String,
}

/// Runs `hubbub members`.
pub(crate) async fn members(globals: &Globals, args: MembersArgs) -> Result<(), Failure> {
    let hub = Runner::connect(globals, TokenUse::PreferAccount).await?;
    let params = json!({ "channel": args.channel });
    hub.print(Op::Members, params, print_members).await
}

fn print_members(reply: &MembersReply, out: &mut Output) -> Result<(), Failure> {
    for name in &reply.members {
        let is_owner = reply.owner.as_ref() == Some(name);
        let note = out.style.dim(if is_owner { " (owner)" } else { "" });
        out.text(&format!("@{}{note}\n", escape_text(name)))?;
    }
    out.flush()?;

    if !reply.private {
        let channel = render::channel_label(&reply.channel);
        print_notice(&format!(
            "{channel} is not private, so others may read it too"
        ));
    }
    Ok(())
}
