//! `hubbub invite`: creates, lists and deletes single-use invitations.

use crate::commands::lists::print_list;
use clap::{Args, Subcommand};
use hubbub_client::Client;
use hubbub_client::people::{InviteReply, InvitesReply, QrReply};
use hubbub_console::connect::Globals;
use hubbub_console::exit::Failure;
use hubbub_console::link::invitation;
use hubbub_console::output::{Output, print_notice};
use hubbub_console::qr;
use hubbub_console::table::{Align, Table};
use hubbub_shared::encoding::escape::escape_text;
use serde_json::{Value, json};
use std::io::IsTerminal;
use std::net::IpAddr;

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

    let client = globals.connect_as_admin().await?;
    match &args.command {
        None => create(globals, client, &args).await,
        Some(InviteCommand::List) => {
            globals
                .run_command_on(client, "invites", (), print_invitations)
                .await
        }
        Some(InviteCommand::Delete { id }) => {
            // `label` holds the ID of the invitation to delete.
            let params = json!({ "action": "delete", "label": id });
            globals
                .run_command_on(client, "invite", params, |_: &Value, out| {
                    out.text(&format!("deleted invitation {}\n", escape_text(id)))
                })
                .await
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
        out.text(&format!("{}\n", escape_text(&link)))?;
        out.flush()?;
        print_notice(&format!(
            "the link works once, until {}; revoke it with hubbub invite delete {}",
            reply.invite.expires_at, reply.invite.id
        ));
    }
    out.flush()?;

    if is_loopback(&link) {
        print_notice(
            "the link works only on this machine; start the server with --base-url, or replace the \
             link's address with one that others can reach, and use https:// if the server has --tls",
        );
    }
    let _ = client.close().await;
    Ok(())
}

fn print_invitations(list: &InvitesReply, out: &mut Output) -> Result<(), Failure> {
    let mut table = Table::new(&[
        ("ID", Align::Left),
        ("EXPIRES", Align::Left),
        ("CREATED BY", Align::Left),
        ("CHANNELS", Align::Left),
        ("LABEL", Align::Left),
    ]);
    for invite in &list.invites {
        table.add_row([
            invite.id.clone(),
            invite.expires_at.clone(),
            invite.created_by.as_deref().unwrap_or("-").to_owned(),
            invite.channels.join(","),
            invite.label.clone(),
        ]);
    }
    let table = table.render(out.style);
    print_list(out, &table, "no unused invitations", false, &[])
}

/// Returns `true` if the host of `url` is the machine on which it is opened.
fn is_loopback(url: &str) -> bool {
    let authority = url.split('/').nth(2).unwrap_or_default();
    let host = match authority.strip_prefix('[') {
        Some(ipv6) => ipv6.split(']').next(),
        None => authority.split(':').next(),
    };
    let is_local = |ip: IpAddr| ip.is_loopback() || ip.is_unspecified();
    host.is_some_and(|host| host == "localhost" || host.parse().is_ok_and(is_local))
}

#[cfg(test)]
mod tests {
    use super::*;
    use hubbub_console::link::base_url;

    #[test]
    fn link_is_derived_from_server_address() {
        for (addr, url, is_local) in [
            ("127.0.0.1:7411", "http://127.0.0.1:7411", true),
            ("tls://[::1]:7411", "https://[::1]:7411", true),
            ("http://localhost:80", "http://localhost", true),
            ("https://hub.example:443", "https://hub.example", false),
            ("10.0.0.7:8080", "http://10.0.0.7:8080", false),
        ] {
            assert_eq!((base_url(addr).as_str(), is_loopback(url)), (url, is_local));
        }
    }
}
