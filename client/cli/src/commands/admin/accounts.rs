//! The access control commands: `account`, `token`, `allow`, `deny`, `kick`, `ban` and `unban`.

use crate::commands::admin::{access, security};
use crate::commands::login::{confirm_password, create_machine_token, is_login_valid};
use crate::commands::messaging::schedules::format_timestamp;
use crate::commands::runner::{Runner, TokenUse, joined, read_if_dash};
use clap::{Args, Subcommand};
use hubbub_client::reply::{AccessReply, Done, TokenReply};
use hubbub_console::connect::Globals;
use hubbub_console::exit::Failure;
use hubbub_console::output::{print_feedback, print_notice, print_result};
use hubbub_console::{credentials, prompt};
use hubbub_shared::Op;
use hubbub_shared::encoding::escape::escape_text;
use serde_json::json;

/// Manage accounts
#[derive(Debug, Subcommand)]
pub(crate) enum AccountCommand {
    /// List accounts
    #[command(after_help = "\
Examples:
  hubbub account list

Only admins can see other accounts. Use hubbub access to see the access rules as well.")]
    List,
    /// Add an account
    #[command(after_help = "\
Examples:
  hubbub account add ann --admin
  hubbub account add bob --can 'read-write=>'
  hubbub account add deploy --no-password --can 'publish=builds.>'

Prompts for a password. If standard input is not a terminal, the password is read from its first line.")]
    Add(AddAccountArgs),
    /// Change an account's role, password or permissions
    #[command(after_help = "\
Examples:
  hubbub account change bob --admin
  hubbub account change bob --password
  hubbub account change bob --can 'read=ops.>'")]
    #[command(alias = "set")]
    Change(ChangeArgs),
    /// Delete an account with its tokens and rules
    #[command(after_help = "\
Examples:
  hubbub account delete bob

The account's connections are closed immediately.")]
    Delete {
        /// Account name
        #[arg(value_name = "NAME")]
        account: String,
        /// Only show what would stop working, such as paging
        #[arg(long)]
        dry_run: bool,
    },
    /// Change your own password
    #[command(after_help = "\
Examples:
  hubbub account password")]
    Password,
    /// Turn two-factor authentication on or off
    #[command(name = "2fa", subcommand)]
    #[command(after_help = "\
Examples:
  hubbub account 2fa on
  hubbub account 2fa off bob")]
    TwoFactor(security::TwoFactorCommand),
}

#[derive(Debug, Args)]
pub(crate) struct AddAccountArgs {
    /// Account name
    #[arg(value_name = "NAME")]
    account: String,
    #[command(flatten)]
    role: RoleArgs,
    /// Create the account without a password, for token logins only
    #[arg(long)]
    no_password: bool,
    /// Grant a permission, such as 'read=ops.>', or 'read-write=>' for all channels (repeatable)
    #[arg(long, value_name = "ACCESS=SUBJECT")]
    can: Vec<String>,
}

#[derive(Debug, Args)]
pub(crate) struct ChangeArgs {
    /// Account name
    #[arg(value_name = "NAME")]
    account: String,
    #[command(flatten)]
    role: RoleArgs,
    /// Make the account a regular user, subject to access rules
    #[arg(long, conflicts_with_all = ["admin", "member"])]
    user: bool,
    /// Prompt for a new password
    #[arg(long)]
    password: bool,
    /// Grant a permission, such as read=ops.>, keeping other rules (repeatable)
    #[arg(long, value_name = "ACCESS=SUBJECT")]
    can: Vec<String>,
    /// Only show what would stop working, such as paging
    #[arg(long)]
    dry_run: bool,
}

#[derive(Debug, Args)]
struct RoleArgs {
    /// Make the account an admin
    #[arg(long)]
    admin: bool,
    /// Make the account a member, who can use all channels that no rule denies
    #[arg(long, conflicts_with = "admin")]
    member: bool,
}

impl RoleArgs {
    fn name(&self) -> Option<&'static str> {
        if self.admin {
            Some("admin")
        } else {
            self.member.then_some("member")
        }
    }
}

/// Runs `hubbub account`.
pub(crate) async fn account(globals: &Globals, command: AccountCommand) -> Result<(), Failure> {
    match command {
        AccountCommand::List => access::list_accounts(globals).await,
        AccountCommand::Add(args) => add(globals, args).await,
        AccountCommand::Change(args) => change(globals, args).await,
        AccountCommand::Delete { account, dry_run } => {
            let params = json!({ "action": "delete", "name": account });
            change_or_preview(globals, Op::Account, params, dry_run).await
        }
        AccountCommand::Password => change_password(globals).await,
        AccountCommand::TwoFactor(command) => security::two_factor(globals, command).await,
    }
}

async fn add(globals: &Globals, args: AddAccountArgs) -> Result<(), Failure> {
    let hub = Runner::connect(globals, TokenUse::Admin).await?;

    // Check for predictable errors before prompting for a password.
    let existing: AccessReply = hub.client.command("access", ()).await?;
    if !args.role.admin && existing.accounts.is_empty() {
        let message = "the first account must be an admin; create yours with hubbub account add \
                       NAME --admin";
        return Err(Failure::usage(message));
    }
    if existing
        .accounts
        .iter()
        .any(|account| account.name.eq_ignore_ascii_case(&args.account))
    {
        let name = escape_text(&args.account);
        return Err(Failure::usage(format!(
            "account {name} already exists; see hubbub account change"
        )));
    }

    let password = read_password_if(!args.no_password, &args.account)?;
    let role = args.role.name();
    let params = json!({
        "action": "add",
        "name": args.account,
        "role": role,
        "can": joined(&args.can, ","),
        "password": password,
    });
    hub.confirm(Op::Account, params).await?;

    if role.is_none() && args.can.is_empty() {
        print_notice(&format!(
            "{0} has only the permissions granted to everyone; to grant more: hubbub allow {0} \
             '>' read-write",
            args.account
        ));
    }
    Ok(())
}

async fn change(globals: &Globals, args: ChangeArgs) -> Result<(), Failure> {
    let role = args.role.name().or(args.user.then_some("user"));
    if role.is_none() && !args.password && args.can.is_empty() {
        return Err(Failure::usage(
            "nothing to change: pass --admin, --member, --user, --password or --can",
        ));
    }

    let password = read_password_if(args.password, &args.account)?;
    let params = json!({
        "action": "change",
        "name": args.account,
        "role": role,
        "can": joined(&args.can, ","),
        "password": password,
    });
    change_or_preview(globals, Op::Account, params, args.dry_run).await
}

/// Runs a command as an admin. With `is_dry_run`, the hub saves nothing.
async fn change_or_preview(
    globals: &Globals,
    op: Op,
    mut params: serde_json::Value,
    is_dry_run: bool,
) -> Result<(), Failure> {
    if is_dry_run {
        params["dry_run"] = true.into();
    }
    let hub = Runner::connect(globals, TokenUse::Admin).await?;
    hub.confirm(op, params).await
}

fn read_password_if(is_wanted: bool, account: &str) -> Result<Option<String>, Failure> {
    if !is_wanted {
        return Ok(None);
    }
    prompt::read_new_password(&format!("for {}", escape_text(account))).map(Some)
}

/// Changes the user's own password. The hub allows this only on a connection that logged in with
/// the current password.
async fn change_password(globals: &Globals) -> Result<(), Failure> {
    let saved = credentials::find(&globals.addresses(None).join(","))?;
    let client = confirm_password(globals).await?;
    let name = client.account().unwrap_or_default();
    let new_password = prompt::read_new_password("")?;
    let reply: Done = client
        .command("password", json!({ "password": new_password }))
        .await?;

    // Replace the saved token unless it is known to have survived the change.
    if let Some(mut saved) = saved
        && saved.account.eq_ignore_ascii_case(&name)
        && (saved.from_password || !is_login_valid(globals, &saved).await.unwrap_or(false))
    {
        saved.token = create_machine_token(&client, &saved.account).await?;
        saved.from_password = true;
        credentials::save(&globals.addresses(None).join(","), Some(&saved))?;
    }
    let _ = client.close().await;

    print_result(globals.json, &reply, |out| {
        print_feedback(out, &reply.feedback, |_| Ok(()))
    })
}

/// Manage access tokens
#[derive(Debug, Subcommand)]
pub(crate) enum TokenCommand {
    /// List tokens, without their secrets
    #[command(after_help = "\
Examples:
  hubbub token list
  hubbub token list deploy

Only admins can see the tokens of other accounts.")]
    List {
        /// List only the tokens of this account
        account: Option<String>,
    },
    /// Create a token and print it
    #[command(after_help = "\
Examples:
  hubbub token create deploy --label ci --expires 90d
  hubbub token create ann --can 'publish=builds.>'
  HUBBUB_TOKEN=$(hubbub token create deploy) ./deploy.sh

The token is shown only once. It keeps working when you log out.")]
    Create(CreateTokenArgs),
    /// Delete a token and disconnect the clients that use it
    #[command(after_help = "\
Examples:
  hubbub token delete 3f9c01d2ab45

Use hubbub token list to find the ID.")]
    Delete {
        /// Token ID
        id: String,
    },
    /// End all sessions of an account, except the one on this machine
    #[command(after_help = "\
Examples:
  hubbub token logout ann

Tokens for scripts keep working. Browsers that are logged out get no more notifications.")]
    Logout {
        /// Account name
        account: String,
    },
}

#[derive(Debug, Args)]
pub(crate) struct CreateTokenArgs {
    /// Account that the token authenticates as
    account: String,
    /// Description of the token
    #[arg(long, value_name = "TEXT")]
    label: Option<String>,
    /// Restrict the token to a permission, such as publish=builds.> (repeatable)
    #[arg(long, value_name = "ACCESS=SUBJECT")]
    can: Vec<String>,
    /// Expiration time, or a duration such as 90d
    #[arg(long, value_name = "TIME")]
    expires: Option<String>,
    /// Use this secret, such as a token of ntfy, or - to read it from standard input (admins only)
    #[arg(long, value_name = "TOKEN", allow_hyphen_values = true)]
    secret: Option<String>,
}

/// Runs `hubbub token`.
pub(crate) async fn token(globals: &Globals, command: TokenCommand) -> Result<(), Failure> {
    let args = match command {
        TokenCommand::Delete { id } => {
            // `of` identifies the token to delete.
            let params = json!({ "action": "delete", "of": id });
            let hub = Runner::connect(globals, TokenUse::Admin).await?;
            return hub.confirm(Op::Token, params).await;
        }
        TokenCommand::Logout { account } => {
            let params = json!({ "action": "logout", "of": account });
            let hub = Runner::connect(globals, TokenUse::Admin).await?;
            // The operator has no session, and would end the one on this machine too.
            let saved = credentials::find(&globals.addresses(None).join(","))?;
            if let Some(saved) = saved
                && saved.account.eq_ignore_ascii_case(&account)
                && globals.token.is_none()
            {
                hub.client.login_with_token(&saved.token).await?;
            }
            return hub.confirm(Op::Token, params).await;
        }
        TokenCommand::List { account } => {
            return access::list_tokens(globals, account.as_deref()).await;
        }
        TokenCommand::Create(args) => args,
    };

    let params = json!({
        "action": "create",
        "of": args.account,
        "label": args.label,
        "can": joined(&args.can, ","),
        "expires": args.expires,
        "secret": read_if_dash(args.secret, "Token")?,
    });
    let hub = Runner::connect(globals, TokenUse::Admin).await?;
    hub.print(Op::Token, params, |reply: &TokenReply, out| {
        out.line(&reply.token)?;
        out.flush()?;
        print_notice(&format!(
            "save this token now, as it will not be shown again; pass it to programs in \
             HUBBUB_TOKEN, and revoke it with hubbub token delete {}",
            reply.id
        ));
        if let Some(at) = reply.expires_at {
            print_notice(&format!("the token expires {}", format_timestamp(at)));
        }
        Ok(())
    })
    .await
}

/// Grant access to a channel, service or user
#[derive(Debug, Args)]
#[command(after_help = "\
Examples:
  hubbub allow ann 'team.>' read-write
  hubbub allow everyone status read
  hubbub allow deploy service:restart write
  hubbub allow ann 'team.>' default       (removes the rule)")]
pub(crate) struct AllowArgs {
    /// Account name, or everyone
    who: String,
    /// Channel, pattern, service:NAME or person:NAME; '>' matches every channel, service and user
    subject: String,
    /// read, write, read-write, none, or default to remove the rule
    access: String,
}

/// Runs `hubbub allow`.
pub(crate) async fn allow(globals: &Globals, args: AllowArgs) -> Result<(), Failure> {
    let AllowArgs {
        who,
        subject,
        access,
    } = args;
    let params = json!({ "who": who, "subject": subject, "access": access });
    let hub = Runner::connect(globals, TokenUse::Admin).await?;
    hub.confirm(Op::Allow, params).await
}

/// Deny access to a channel, service or user
#[derive(Debug, Args)]
#[command(after_help = "\
Examples:
  hubbub deny everyone 'team.private.>'
  hubbub deny bob service:deploy

An account's own rules take precedence over the rules for everyone. Subscriptions that are no \
longer allowed are canceled immediately.")]
pub(crate) struct DenyArgs {
    /// Account name, or everyone
    who: String,
    /// Channel, pattern, service:NAME or person:NAME; '>' matches every channel, service and user
    subject: String,
}

/// Runs `hubbub deny`.
pub(crate) async fn deny(globals: &Globals, args: DenyArgs) -> Result<(), Failure> {
    let params = json!({ "who": args.who, "subject": args.subject });
    let hub = Runner::connect(globals, TokenUse::Admin).await?;
    hub.confirm(Op::Deny, params).await
}

/// Disconnect a client
#[derive(Debug, Args)]
#[command(after_help = "\
Examples:
  hubbub kick bob
  hubbub kick bob please update your script

The client can reconnect. Use hubbub ban to prevent that.")]
pub(crate) struct KickArgs {
    /// Account or client name; NAME@SERVER closes only the connections to that server
    #[arg(value_name = "NAME")]
    client: String,
    /// Reason to send to the client
    #[arg(allow_hyphen_values = true)]
    reason: Vec<String>,
}

/// Runs `hubbub kick`.
pub(crate) async fn kick(globals: &Globals, args: KickArgs) -> Result<(), Failure> {
    let params = json!({ "name": args.client, "reason": joined(&args.reason, " ") });
    let hub = Runner::connect(globals, TokenUse::Admin).await?;
    hub.confirm(Op::Kick, params).await
}

/// Ban an account or IP address
#[derive(Debug, Args)]
#[command(after_help = "\
Examples:
  hubbub ban bob
  hubbub ban 10.0.0.7 --for 1h too many connections")]
pub(crate) struct BanArgs {
    /// Account name or IP address
    #[arg(value_name = "NAME|ADDRESS")]
    target: String,
    /// End time of the ban, or a duration such as 1h [default: permanent]
    #[arg(long = "for", value_name = "TIME")]
    until: Option<String>,
    /// Only show what would stop working, such as paging
    #[arg(long)]
    dry_run: bool,
    /// Reason to send to the client
    reason: Vec<String>,
}

/// Runs `hubbub ban`.
pub(crate) async fn ban(globals: &Globals, args: BanArgs) -> Result<(), Failure> {
    let params = json!({
        "target": args.target,
        "for": args.until,
        "reason": joined(&args.reason, " "),
    });
    change_or_preview(globals, Op::Ban, params, args.dry_run).await
}

/// Remove a ban
#[derive(Debug, Args)]
#[command(after_help = "\
Examples:
  hubbub unban bob")]
pub(crate) struct UnbanArgs {
    /// Account name or IP address
    #[arg(value_name = "NAME|ADDRESS")]
    target: String,
}

/// Runs `hubbub unban`.
pub(crate) async fn unban(globals: &Globals, args: UnbanArgs) -> Result<(), Failure> {
    let params = json!({ "target": args.target });
    let hub = Runner::connect(globals, TokenUse::Admin).await?;
    hub.confirm(Op::Unban, params).await
}
