//! `hubbub invite`: creates, lists and deletes invitations.

use crate::commands::lists::print_list;
use crate::commands::runner::{Runner, TokenUse};
use clap::{Args, Subcommand};
use hubbub_client::Client;
use hubbub_client::people::{InviteInfo, InvitesReply, QrReply};
use hubbub_console::connect::Globals;
use hubbub_console::exit::Failure;
use hubbub_console::link::{invitation, loopback_warning};
use hubbub_console::output::{Output, print_notice};
use hubbub_console::qr;
use hubbub_console::table::{Table, or_dash};
use hubbub_shared::Op;
use hubbub_shared::datetime::format_local;
use serde_json::json;
use std::io::IsTerminal;

/// Create a link with which people can sign up
#[derive(Debug, Args)]
#[command(after_help = "\
Examples:
  hubbub invite
  hubbub invite Carol --expires 2d --channels general,ops
  hubbub invite Support --uses 10
  hubbub invite list
  hubbub invite delete 3f9c01d2ab45

Only admins can invite. The link works in a browser or with hubbub signup. On a terminal, \
it is also drawn as a QR code.")]
pub(crate) struct InviteArgs {
    #[command(subcommand)]
    command: Option<InviteCommand>,
    /// Note on whom the invitation is for
    label: Option<String>,
    /// Number of people who can sign up with the link [default: 1]
    #[arg(long, value_name = "N")]
    uses: Option<u32>,
    /// Expiration time, or a duration such as 2d [default: 7d]
    #[arg(long, value_name = "TIME")]
    expires: Option<String>,
    /// Comma-separated channels that the new account starts with [default: the server's
    /// --default-channels]
    #[arg(long, value_name = "CHANNELS")]
    channels: Option<String>,
}

#[derive(Debug, Subcommand)]
enum InviteCommand {
    /// List the open invitations, with their links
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
    let has_options = args.label.is_some()
        || args.uses.is_some()
        || args.expires.is_some()
        || args.channels.is_some();
    if args.command.is_some() && has_options {
        return Err(Failure::usage(
            "LABEL, --uses, --expires and --channels apply only to a new invitation",
        ));
    }

    let hub = Runner::connect(globals, TokenUse::Admin).await?;
    match &args.command {
        None => create(globals, hub.client, &args).await,
        Some(InviteCommand::List) => {
            let addr = hub.client.addr();
            let print = |list: &InvitesReply, out: &mut Output| print_invitations(list, &addr, out);
            hub.print(Op::Invites, (), print).await
        }
        Some(InviteCommand::Delete { id }) => {
            // `label` holds the ID of the invitation to delete.
            let params = json!({ "action": "delete", "label": id });
            hub.confirm(Op::Invite, params).await
        }
    }
}

async fn create(globals: &Globals, client: Client, args: &InviteArgs) -> Result<(), Failure> {
    let params = json!({
        "action": "create",
        "label": args.label,
        "uses": args.uses,
        "expires": args.expires,
        "channels": args.channels,
    });
    let mut reply: InviteInfo = client.command("invite", params).await?;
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
        let times = match reply.max_uses {
            1 => "once".to_owned(),
            uses => format!("{uses} times"),
        };
        print_notice(&format!(
            "the link works {times}, until {}; revoke it with hubbub invite delete {}",
            format_local(reply.expires_at),
            reply.id
        ));
    }
    out.flush()?;

    if let Some(warning) = loopback_warning(&link) {
        print_notice(warning);
    }
    let _ = client.close().await;
    Ok(())
}

fn print_invitations(list: &InvitesReply, addr: &str, out: &mut Output) -> Result<(), Failure> {
    let link = |invite: &InviteInfo| match &invite.url {
        Some(url) => url.clone(),
        None => invitation(addr, &invite.token),
    };
    let table = Table::new(&list.invites)
        .left("ID", |invite| &invite.id)
        .left("USED", |invite| {
            format!("{} of {}", invite.uses, invite.max_uses)
        })
        .left("EXPIRES", |invite| format_local(invite.expires_at))
        .left("CREATED BY", |invite| or_dash(invite.created_by.as_ref()))
        .left("CHANNELS", |invite| invite.channels.join(","))
        .left("LABEL", |invite| &invite.label)
        .left("LINK", link);

    print_list(out, &table, "no open invitations", false, &[])
}
