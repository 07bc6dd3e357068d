//! `hubbub login` and `hubbub logout`, which save and remove the token that other commands use to
//! authenticate.

use clap::Args;
use futures::{FutureExt, StreamExt};
use hubbub_client::reply::TokenReply;
use hubbub_client::{Client, Code, DenialReason, Error, Event, Options};
use hubbub_console::connect::{Globals, OnDisconnect, host_without_port, locate};
use hubbub_console::credentials::{self, SavedLogin};
use hubbub_console::exit::{Exit, Failure};
use hubbub_console::output::{print_line, print_notice};
use hubbub_console::prompt;
use hubbub_shared::encoding::escape::escape_text;
use hubbub_shared::protocol::access::is_token;
use serde::de::IgnoredAny;
use serde_json::json;
use std::io::IsTerminal;

/// Tells the hub that this use of a password will not be broken by a second factor.
const LOGIN_AGENT: &str = concat!("hubbub login ", env!("CARGO_PKG_VERSION"));

/// Log in to a hub and save the credentials
#[derive(Debug, Args)]
#[command(after_help = "\
Examples:
  hubbub login
  hubbub login hub.example.org
  hubbub login tls://hub.example.org      (never unencrypted)
  hubbub login --with-token < token

Prompts for your name and password, and for a code if you use two-factor authentication, or reads them from standard input, one per line. The password is not stored: a \
new token is saved to logins.json in the configuration directory. Scripts can set HUBBUB_TOKEN instead.")]
pub(crate) struct LoginArgs {
    /// Hub address, which becomes the default until you log out [default: the --server value]
    #[arg(value_name = "SERVER")]
    hub: Option<String>,
    /// Log in with a token read from standard input
    #[arg(long)]
    with_token: bool,
}

/// Runs `hubbub login`.
pub(crate) async fn login(globals: &Globals, args: LoginArgs) -> Result<(), Failure> {
    let has_server_arg = args.hub.is_some();
    let server = args.hub.as_ref().unwrap_or(&globals.server);
    let mut globals = prefer_tls(globals, server).await?;
    let given_token;
    let client = if args.with_token {
        given_token = Some(prompt::read_secret("Token")?.trim().to_owned());
        globals.token.clone_from(&given_token);
        let connected = globals.connect(OnDisconnect::Exit).await;
        connected.map_err(|failure| failure.with_token_source("standard input"))?
    } else {
        let name = globals.name.take();
        // Connect first, so that the certificate is verified before the password prompt.
        let probe = globals.connect_with(OnDisconnect::Exit, Options::no_login);
        let _ = probe.await?.close().await;
        let name = name.map_or_else(|| prompt::read_text("Name"), Ok)?;
        let password = prompt::read_secret(&format!("Password for {}", escape_text(&name)))?;
        given_token = is_token(&password).then(|| password.clone());
        connect_with_password(&globals, &name, &password).await?
    };
    save_login(&globals, client, given_token, has_server_arg).await
}

/// Connects with a password, and prompts for a code if the account has a second factor. On a
/// terminal, it prompts again after a wrong one.
pub(crate) async fn connect_with_password(
    globals: &Globals,
    name: &str,
    password: &str,
) -> Result<Client, Failure> {
    let mut code = None;
    loop {
        let configure = |options: Options| match &code {
            Some(code) => options
                .agent(LOGIN_AGENT)
                .login_with_code(name, password, code),
            None => options.agent(LOGIN_AGENT).login(name, password),
        };
        match globals.connect_with(OnDisconnect::Exit, configure).await {
            Err(failure) if failure.denial != Some(DenialReason::CodeRequired) => {
                return Err(failure);
            }
            Err(_) if code.is_none() => {}
            Err(failure) if std::io::stdin().is_terminal() => print_notice(&failure.message),
            result => return result,
        }
        code = Some(prompt::read_text("Two-factor code (or a recovery code)")?);
    }
}

/// Prompts for the user's name, unless it is known, and password. Returns a client that is logged in
/// with them. A saved session of that account takes the place of a second factor.
pub(crate) async fn confirm_password(globals: &Globals) -> Result<Client, Failure> {
    let saved = credentials::find(&globals.addresses(None).join(","))?;
    let name = match (&globals.name, &saved) {
        (Some(name), _) => name.clone(),
        (None, Some(saved)) => saved.account.clone(),
        (None, None) if std::io::stdin().is_terminal() => prompt::read_text("Name")?,
        (None, None) => {
            return Err(Failure::usage(
                "not logged in; specify your account with --name",
            ));
        }
    };
    let password = prompt::read_secret(&format!("Current password for {}", escape_text(&name)))?;
    if let Some(saved) = saved
        && saved.from_password
        && saved.account.eq_ignore_ascii_case(&name)
        && let Ok(client) = connect_as(globals, &saved).await
    {
        client.login(&name, &password).await?;
        return Ok(client);
    }
    connect_with_password(globals, &name, &password).await
}

/// Like [`with_server`], but a host name alone uses TLS if its hub has that, and warns if not.
async fn prefer_tls(globals: &Globals, server: &str) -> Result<Globals, Failure> {
    let plain = with_server(globals, server);
    if host_without_port(&plain.server) != Some(server) {
        return Ok(plain);
    }
    let secure = with_server(globals, &format!("tls://{server}"));
    let probe = secure.options(OnDisconnect::Exit)?.no_login().connect();
    let has_tls = matches!(probe.await, Ok(_) | Err(Error::UntrustedCertificate { .. }));
    if has_tls || globals.fingerprint.is_some() || globals.cert.is_some() {
        return Ok(secure);
    }
    plain
        .connect_with(OnDisconnect::Exit, Options::no_login)
        .await?;
    print_notice(&format!(
        "warning: {server} has answered without TLS, so this login is unencrypted"
    ));
    Ok(plain)
}

/// Saves a token for the account that `client` is logged in to, and closes the client.
///
/// `given_token` is the token that it logged in with, which is saved as it is. After a login with a
/// password, a session token is saved. With `make_default`, its server becomes the default for later
/// commands.
pub(crate) async fn save_login(
    globals: &Globals,
    client: Client,
    given_token: Option<String>,
    make_default: bool,
) -> Result<(), Failure> {
    let Some(account) = client.account() else {
        let message = "cannot save the operator token, which changes whenever the server starts; \
                       create an account with hubbub account add NAME --admin";
        return Err(Failure::usage(message));
    };

    let previous = credentials::find(&globals.addresses(None).join(","))?;
    let saved = match (given_token, &previous) {
        (Some(token), Some(previous)) if token == previous.token => previous.clone(),
        (Some(token), _) => SavedLogin {
            token,
            account,
            from_password: false,
            cluster: Vec::new(),
        },
        // If an earlier password login saved a token that is still valid, keep that token.
        // Replacing it would revoke it, and log out the other programs that use it.
        (None, Some(previous))
            if previous.from_password
                && previous.account == account
                && is_login_valid(globals, previous).await? =>
        {
            previous.clone()
        }
        _ => SavedLogin {
            token: create_machine_token(&client, &account).await?,
            account,
            from_password: true,
            cluster: Vec::new(),
        },
    };
    credentials::save(&globals.addresses(None).join(","), Some(&saved))?;
    globals.remember_cluster(&client);

    let server = client.server_info().server;
    let _ = client.close().await;

    if let Some(previous) = previous
        && previous.from_password
        && previous.token != saved.token
    {
        // Ignore errors, because the previous token may already be invalid.
        let _ = revoke_token(globals, &previous).await;
    }

    print_line(&format!("logged in to {server} as {}", saved.account))?;

    if make_default {
        credentials::set_default_server(Some(&globals.server))?;
        print_notice(&match std::env::var("HUBBUB_SERVER") {
            Ok(env_server) if locate(&env_server) != globals.server => {
                format!("HUBBUB_SERVER is set, so commands still connect to {env_server}")
            }
            _ => format!(
                "the default server is now {}; use --server to override it",
                globals.server
            ),
        });
    }
    Ok(())
}

/// Returns `true` if the hub still accepts the token of `login`.
///
/// # Errors
/// Fails if the hub cannot be reached, or knows the token but refuses it, as after its expiry.
pub(crate) async fn is_login_valid(globals: &Globals, login: &SavedLogin) -> Result<bool, Failure> {
    match connect_as(globals, login).await {
        Ok(client) => {
            let _ = client.close().await;
            Ok(true)
        }
        Err(failure) if failure.denial == Some(DenialReason::InvalidToken) => Ok(false),
        Err(failure) => Err(failure),
    }
}

/// Connects with the token of `login`.
async fn connect_as(globals: &Globals, login: &SavedLogin) -> Result<Client, Failure> {
    let mut globals = globals.clone();
    globals.token = Some(login.token.clone());
    globals.connect(OnDisconnect::Exit).await
}

/// Returns `globals` with the address at which `server` is found.
pub(crate) fn with_server(globals: &Globals, server: &str) -> Globals {
    Globals {
        server: locate(server),
        ..globals.clone()
    }
}

/// Creates the session token to save on this machine. `client` has logged in with a password.
pub(crate) async fn create_machine_token(
    client: &Client,
    account: &str,
) -> Result<String, Failure> {
    let host = rustix::system::uname();
    let label = format!("hubbub on {}", host.nodename().to_string_lossy());
    // `of` is the account that the token authenticates as.
    let params = json!({ "action": "create", "of": account, "label": label });
    let reply: TokenReply = client.command("token", params).await?;
    Ok(reply.token)
}

/// Deletes the token of `login` on the hub.
async fn revoke_token(globals: &Globals, login: &SavedLogin) -> Result<(), Failure> {
    let client = match connect_as(globals, login).await {
        Ok(client) => client,
        Err(failure) => match failure.denial {
            Some(DenialReason::InvalidToken | DenialReason::TokenExpired) => return Ok(()),
            // After a ban, the token would work again. Its secret is enough to end its session.
            _ if failure.exit == Exit::Rejected => {
                globals
                    .connect_with(OnDisconnect::Exit, Options::no_login)
                    .await?
            }
            _ => return Err(failure),
        },
    };

    let is_anonymous = client.account().is_none();
    let params = json!({ "action": "delete", "of": login.token });
    match client.command("token", params).await {
        Ok(IgnoredAny) => Ok(()),
        Err(error) if is_anonymous => Err(error.into()),
        // Deleting the token ends the login of this connection, which may preempt the reply.
        Err(Error::Rejected(error)) if error.code == Code::NotAllowed => Ok(()),
        Err(_) if closing_code(&client) == Some(Code::NotAllowed) => Ok(()),
        Err(error) => Err(error.into()),
    }
}

/// Returns the error code with which the hub has closed the connection of `client`, if any.
fn closing_code(client: &Client) -> Option<Code> {
    let mut events = client.events();
    loop {
        if let Event::Closing(closing) = events.next().now_or_never()?? {
            return Some(closing.error.code);
        }
    }
}

/// Log out of a hub
#[derive(Debug, Args)]
#[command(after_help = "\
Examples:
  hubbub logout
  hubbub logout hub.example.org

After a login with a password, also revokes the saved token. A token that was saved with \
--with-token stays valid.")]
pub(crate) struct LogoutArgs {
    /// Hub address [default: the --server value]
    #[arg(value_name = "SERVER")]
    hub: Option<String>,
}

/// Runs `hubbub logout`.
pub(crate) async fn logout(globals: &Globals, args: LogoutArgs) -> Result<(), Failure> {
    let globals = with_server(globals, args.hub.as_ref().unwrap_or(&globals.server));
    let addresses = globals.addresses(None).join(",");
    let Some(login) = credentials::find(&addresses)? else {
        return Err(Failure::usage(format!(
            "not logged in to {}",
            escape_text(&addresses)
        )));
    };

    // Revoke only a token from a password login. Revoking any other token would also revoke the
    // credentials that were created with it.
    let revoked = if login.from_password {
        revoke_token(&globals, &login).await
    } else {
        Ok(())
    };

    // The token leaves this machine in any case, because the hub may be gone for good.
    credentials::save(&addresses, None)?;
    if credentials::default_server()
        .is_some_and(|default| globals.addresses(Some(&default)).join(",") == addresses)
    {
        credentials::set_default_server(None)?;
    }

    revoked.map_err(|mut failure| {
        failure.message += "\nthe login was removed from this machine, but its session is still \
                            valid; log in again, and end it with hubbub token logout";
        failure.message += &format!(" {}", escape_text(&login.account));
        failure
    })?;
    print_line(&format!("{} is logged out", login.account))?;
    if !login.from_password {
        print_notice("the token was removed from this machine, but not revoked");
    }
    Ok(())
}
