//! `hubbub signup`: creates an account with an invitation, and logs in to it.

use crate::commands::login::{connect_with_password, save_login};
use clap::Args;
use hubbub_client::Options;
use hubbub_console::connect::{Globals, OnDisconnect};
use hubbub_console::exit::Failure;
use hubbub_console::link::INVITE_INFIX;
use hubbub_console::prompt;
use hubbub_shared::names::validate_client_name;
use serde::de::IgnoredAny;
use serde_json::{Value, json};

/// Create your account with an invitation link, and log in
#[derive(Debug, Args)]
#[command(after_help = "\
Examples:
  hubbub signup 'https://hub.example.org/?invite#TOKEN'
  hubbub signup --name zoe --display-name 'Zoë Müller'

Prompts for a name and a new password, or reads them from standard input, one per line. The link's \
hub becomes the default server, as with hubbub login SERVER.")]
pub(crate) struct SignupArgs {
    /// Invitation link, or only its token to use --server [default: prompt for it, which hides it
    /// from other users of this machine]
    link: Option<String>,
    /// Name to show next to your account name, in any script
    #[arg(long, value_name = "TEXT")]
    display_name: Option<String>,
}

/// Runs `hubbub signup`.
pub(crate) async fn run(globals: &Globals, args: SignupArgs) -> Result<(), Failure> {
    let link = match args.link {
        Some(link) => link,
        None => prompt::read_secret("Invitation link")?,
    };
    let (hub, token) = parse_link(link.trim())?;
    let name = globals.name.clone();
    let globals = Globals {
        server: hub.unwrap_or(&globals.server).to_owned(),
        name: None,
        token: None,
        ..globals.clone()
    };

    // Check the server's certificate and the invitation before prompting.
    send_signup(&globals, json!({ "token": token })).await?;
    let name = name.map_or_else(|| prompt::read_text("Choose a name"), Ok)?;
    validate_client_name(&name).map_err(|error| Failure::usage(error.message))?;
    let password = prompt::read_new_password(&format!("for {name}"))?;
    let params = json!({
        "token": token,
        "name": name,
        "password": password,
        "display_name": args.display_name,
    });
    send_signup(&globals, params).await?;

    let log_in = async {
        let client = connect_with_password(&globals, &name, &password).await?;
        save_login(&globals, client, /* given_token */ None, hub.is_some()).await
    };
    log_in.await.map_err(|mut failure| {
        failure.message += &format!(
            "\nthe account {name} was created; log in with hubbub login {}",
            globals.server
        );
        failure
    })
}

/// Sends `signup` on a connection of its own, because a hub may close an anonymous connection while
/// the user is typing.
async fn send_signup(globals: &Globals, params: Value) -> Result<(), Failure> {
    let client = globals
        .connect_with(OnDisconnect::Exit, Options::no_login)
        .await?;
    let reply = client.command("signup", params).await;
    let _: IgnoredAny =
        reply.map_err(|error| Failure::from(error).with_token_source("the invitation"))?;
    let _ = client.close().await;
    Ok(())
}

/// Splits an invitation into the hub's URL, unless it is a bare token, and the token.
fn parse_link(link: &str) -> Result<(Option<&str>, &str), Failure> {
    let (hub, token) = match link.split_once(INVITE_INFIX) {
        Some((hub, token)) => (Some(hub), token),
        None => (None, link),
    };
    if token.is_empty() || token.contains(['/', '?', '#']) {
        return Err(Failure::usage(format!(
            "invalid invitation: expected a link such as \
             'https://hub.example.org{INVITE_INFIX}TOKEN'"
        )));
    }
    Ok((hub, token))
}
