//! `hubbub login` and `hubbub logout`: a token for this machine, which every later command uses by itself.

use crate::connect::{Globals, Lost};
use crate::exit::Failure;
use crate::logins::{self, Saved};
use crate::output::{aside, Output};
use crate::secret;
use clap::Args;
use hubbub_client::reply::TokenReply;
use hubbub_client::{Client, Error, Options};
use hubbub_shared::encoding::escape::shown;
use serde_json::{json, Value};

/// Log in to a hub, for all later commands
#[derive(Debug, Args)]
#[command(after_help = "\
Examples:
  hubbub login
  hubbub login https://hub.example.org
  hubbub login tls://hub.example.org
  hubbub login --with-token < token

This asks for your name and password, or reads them from standard input, one a line. What is saved is not the \
password but a new token, in logins.json in the configuration folder. Scripts can set HUBBUB_TOKEN instead.")]
pub struct LoginArgs {
    /// The hub's address, which later commands use until you log out [default: that of --server]
    #[arg(value_name = "SERVER")]
    hub: Option<String>,
    /// Log in with a token instead; it is read from standard input
    #[arg(long)]
    with_token: bool,
}

/// `hubbub login`
pub async fn login(globals: &Globals, args: LoginArgs) -> Result<(), Failure> {
    let is_named = args.hub.is_some();
    let mut globals = at(globals, args.hub);
    let before = logins::find(&globals.addresses(None).join(","))?;
    let client = if args.with_token {
        let token = secret::ask_secret("Token")?;
        globals.token = Some(token.trim().to_owned());
        globals.connect(Lost::End).await?
    } else {
        let name = globals.name.take();
        // Before anybody types a password: this may ask whether it is the right server.
        let _ = globals.connect_with(Lost::End, Options::no_login).await?.close().await;
        let name = name.map_or_else(|| secret::ask("Name"), Ok)?;
        let password = secret::ask_secret(&format!("Password of {}", shown(&name)))?;
        globals.connect_with(Lost::End, |options| options.login(name, password)).await?
    };
    let Some(account) = client.account() else {
        let message =
            "this is the operator token, which is new at each start of the server; make an account for \
                       yourself with hubbub account add NAME --admin";
        return Err(Failure::local(message));
    };
    let from_password = !args.with_token;
    let saved = match &before {
        // Replacing an equivalent login would revoke the tokens that were created with it.
        Some(before)
            if from_password && before.from_password && is_valid(&globals, before, &account).await =>
        {
            before.clone()
        }
        _ => Saved { token: own_token(&globals, &client, &account).await?, account, from_password },
    };
    logins::keep(&globals.addresses(None).join(","), Some(&saved))?;
    let mut out = Output::new();
    out.text(&format!("logged in to {} as {}\n", shown(&client.server().server), shown(&saved.account)))?;
    out.flush()?;
    let _ = client.close().await;
    // Revoking the token that was given would revoke the new one, which is derived from it.
    if let Some(before) =
        before.filter(|before| *before != saved && Some(&before.token) != globals.token.as_ref())
    {
        // The one of an earlier login is of no use any more, and perhaps ended long ago.
        let _ = give_up(&globals, &before).await;
    }
    if is_named {
        logins::set_default_server(Some(&globals.server))?;
        aside(&match std::env::var("HUBBUB_SERVER") {
            Ok(other) if other != globals.server => {
                format!("commands go to {other} as long as HUBBUB_SERVER is set")
            }
            _ => format!("commands go to {} from now on; --server names another hub", globals.server),
        });
    }
    Ok(())
}

/// Returns whether the hub still accepts a saved login, for this account.
async fn is_valid(globals: &Globals, login: &Saved, account: &str) -> bool {
    let globals = Globals { token: Some(login.token.clone()), ..globals.clone() };
    let Ok(client) = globals.connect(Lost::End).await else { return false };
    let is_same_account = client.account().is_some_and(|own| own == account);
    let _ = client.close().await;
    is_same_account
}

/// The options for the server that was named.
fn at(globals: &Globals, hub: Option<String>) -> Globals {
    let server = hub.unwrap_or_else(|| globals.server.clone());
    Globals { server, ..globals.clone() }
}

/// A new token for this machine alone. A token that may do less than its account cannot make another: it is kept itself.
pub async fn own_token(globals: &Globals, client: &Client, account: &str) -> Result<String, Failure> {
    let host = rustix::system::uname();
    let label = format!("hubbub on {}", host.nodename().to_string_lossy());
    let asked = json!({ "action": "create", "of": account, "label": label });
    match (client.command::<TokenReply>("token", asked).await, &globals.token) {
        (Ok(new), _) => Ok(new.token),
        (Err(Error::Refused(_)), Some(given)) => Ok(given.clone()),
        (Err(why), _) => Err(why.into()),
    }
}

/// Has the hub delete a token.
async fn give_up(globals: &Globals, login: &Saved) -> Result<(), Failure> {
    let globals = Globals { token: Some(login.token.clone()), ..globals.clone() };
    let deleting = async {
        let client = globals.connect(Lost::End).await?;
        let _: Value = client.command("token", json!({ "action": "delete", "of": login.token })).await?;
        Ok(())
    };
    match deleting.await {
        // It was deleted before, or the hub has closed this connection with the token.
        Err(Failure { message, .. }) if message.contains("not-allowed") => Ok(()),
        other => other,
    }
}

/// Forget the login to a hub
#[derive(Debug, Args)]
#[command(after_help = "\
Examples:
  hubbub logout
  hubbub logout hub.example.org

The hub deletes the token, too, and the tokens that you created with it for your own account.")]
pub struct LogoutArgs {
    /// The hub's address [default: that of --server]
    #[arg(value_name = "SERVER")]
    hub: Option<String>,
}

/// `hubbub logout`
pub async fn logout(globals: &Globals, args: LogoutArgs) -> Result<(), Failure> {
    let globals = at(globals, args.hub);
    let addresses = globals.addresses(None).join(",");
    let Some(login) = logins::find(&addresses)? else {
        return Err(Failure::local(format!("you are not logged in at {}", shown(&addresses))));
    };
    let given_up = give_up(&globals, &login).await;
    logins::keep(&addresses, None)?;
    if logins::default_server()
        .is_some_and(|default| globals.addresses(Some(&default)).join(",") == addresses)
    {
        logins::set_default_server(None)?;
    }
    let mut out = Output::new();
    out.text(&format!("{} is logged out\n", shown(&login.account)))?;
    out.flush()?;
    if let Err(why) = given_up {
        aside(&format!("the hub may still know the token ({}); hubbub access lists it", why.message));
    }
    Ok(())
}
