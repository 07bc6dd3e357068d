//! `hubbub invite`: creates, lists and deletes single-use invitations.

use crate::commands::lists::print_list;
use crate::commands::runner::{Runner, TokenUse};
use clap::{Args, Subcommand};
use hubbub_client::Client;
use hubbub_client::people::{InviteReply, InvitesReply, QrReply};
use hubbub_console::connect::Globals;
use hubbub_console::exit::Failure;
use hubbub_console::link::{invitation, loopback_warning};
use hubbub_console::output::{Output, print_notice};
use hubbub_console::qr;
use hubbub_console::table::{Table, or_dash};
use hubbub_shared::Op;
use serde_json::json;
use std::io::IsTerminal;

/// Create a link with which one person can sign up
#[derive(Debug, Args)]
#[command(after_help = "\
Examples:
  hubbub invite
  hubbub invite Carol --expires 2d --channels general,ops
  hubbub invite list
  hubbub invite delete 3f9c01d2ab45

Only admins can invite. The link works once, in a browser or with hubbub signup, and cannot be shown \
again. On a terminal, it is also drawn as a QR code.")]
pub(crate) struct InviteArgs {
    #[command(subcommand)]
    command: Option<InviteCommand>,
    /// Note on whom the invitation is for
    label: Option<String>,
    /// Expiration time, or a duration such as 2d [default: 7d]
    #[arg(long, value_name = "TIME")]
    expires: Option<String>,
    /// Channels that the new account starts with [default: the server's --default-channels]
    #[arg(long, value_name = "A,B")]
    channels: Option<String>,
}

#[derive(Debug, Subcommand)]
enum InviteCommand {
    /// List the unused invitations
    #[command(after_help = "Example:\n  hubbub invite list")]
    List,
    /// Delete an invitation, so that its link stops working
    #[command(after_help = "Example:\n  hubbub invite delete 3f9c01d2ab45")]
    Delete {
        /// Invitation ID, as shown by hubbub invite list
        id: String,
    },
}

/// Runs `hubbub invite`.
pub(crate) async fn run(globals: &Globals, args: InviteArgs) -> Result<(), Failure> {
    let has_options = args.label.is_some() || args.expires.is_some() || args.channels.is_some();
    if args.command.is_some() && has_options {
        return Err(Failure::usage(
            "LABEL, --expires and --channels apply only to a new invitation",
        ));
    }

    let hub = Runner::connect(globals, TokenUse::Admin).await?;
    match &args.command {
        None => create(globals, hub.client, &args).await,
        Some(InviteCommand::List) => hub.print(Op::Invites, (), print_invitations).await,
        Some(InviteCommand::Delete { id }) => {
            // `label` holds the ID of the invitation to delete.
            let params = json!({ "action": "delete", "label": id });
            let message = format!("deleted invitation {id}");
            hub.confirm(Op::Invite, params, &message).await
        }
    }
}

async fn create(globals: &Globals, client: Client, args: &InviteArgs) -> Result<(), Failure> {
    let params = json!({
        "action": "create",
        "label": args.label,
        "expires": args.expires,
        "channels": args.channels,
    });
    let mut reply: InviteReply = client.command("invite", params).await?;
    let link = reply
        .url
        .get_or_insert_with(|| invitation(&client.addr(), &reply.token))
        .clone();

    let mut out = Output::lock();
    if globals.json {
        out.value(&reply)?;
    } else {
        if std::io::stdout().is_terminal() {
            match client.command("qr", json!({ "text": link })).await {
                Ok(QrReply { rows }) => out.text(&qr::render(&rows))?,
                Err(error) => print_notice(&format!("cannot draw a QR code: {error}")),
            }
        }
        out.line(&link)?;
        out.flush()?;
        print_notice(&format!(
            "the link works once, until {}; revoke it with hubbub invite delete {}",
            reply.invite.expires_at, reply.invite.id
        ));
    }
    out.flush()?;

    if let Some(warning) = loopback_warning(&link) {
        print_notice(warning);
    }
    let _ = client.close().await;
    Ok(())
}

fn print_invitations(list: &InvitesReply, out: &mut Output) -> Result<(), Failure> {
    let table = Table::new(&list.invites)
        .left("ID", |invite| &invite.id)
        .left("EXPIRES", |invite| &invite.expires_at)
        .left("CREATED BY", |invite| or_dash(invite.created_by.as_ref()))
        .left("CHANNELS", |invite| invite.channels.join(","))
        .left("LABEL", |invite| &invite.label);

    print_list(out, &table, "no unused invitations", false, &[])
}
