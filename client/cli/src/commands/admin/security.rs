//! `hubbub account 2fa` and `hubbub rekey`.

use crate::commands::login::confirm_password;
use crate::commands::messaging::schedules::format_timestamp;
use crate::commands::runner::{Runner, TokenUse};
use clap::{Args, Subcommand};
use hubbub_client::Error;
use hubbub_console::connect::Globals;
use hubbub_console::exit::Failure;
use hubbub_console::output::{Output, print_feedback, print_notice, print_result};
use hubbub_console::prompt;
use hubbub_shared::Op;
use hubbub_shared::encoding::escape::escape_text;
use hubbub_shared::protocol::error::Code;
use hubbub_shared::protocol::security::{RecoveryCodesReply, RekeyReply, TotpSetupReply};
use serde_json::json;
use std::io::{IsTerminal, stderr, stdin};

#[derive(Debug, Subcommand)]
pub(crate) enum TwoFactorCommand {
    /// Require a code from an authenticator app whenever you log in
    #[command(after_help = "\
Examples:
  hubbub account 2fa on

Prompts for your password, shows a QR code for the app, and prints recovery codes. Scripts and devices that use your \
password then need a token. It names them first.")]
    On,
    /// Stop requiring a code, for yourself or, as an admin, for somebody else
    #[command(after_help = "\
Examples:
  hubbub account 2fa off
  hubbub account 2fa off bob")]
    Off {
        /// Account name [default: your own, which needs your password]
        #[arg(value_name = "NAME")]
        account: Option<String>,
    },
}

/// Runs `hubbub account 2fa`.
pub(crate) async fn two_factor(
    globals: &Globals,
    command: TwoFactorCommand,
) -> Result<(), Failure> {
    let TwoFactorCommand::Off { account } = command else {
        return turn_on(globals).await;
    };
    let params = json!({ "action": "off", "account": account });

    if let Some(name) = &account {
        let admin = Runner::connect(globals, TokenUse::Admin).await?;
        let own = admin.client.account();
        if !own.is_some_and(|own| own.eq_ignore_ascii_case(name)) {
            return admin.confirm(Op::Totp, params).await;
        }
    }

    let client = confirm_password(globals).await?;
    let hub = Runner { globals, client };
    hub.confirm(Op::Totp, params).await
}

async fn turn_on(globals: &Globals) -> Result<(), Failure> {
    let client = confirm_password(globals).await?;
    let hub = Runner { globals, client };
    let setup: TotpSetupReply = hub.call(Op::Totp, json!({ "action": "setup" })).await?;
    for it in &setup.password_uses {
        print_notice(&format!(
            "warning: this uses your password, and will stop working until it has a token: {} from \
             {}, last used {}",
            escape_text(&it.protocol),
            escape_text(&it.address),
            format_timestamp(it.used_at)
        ));
    }
    if stderr().is_terminal()
        && let Some(code) = hub.qr_code(&setup.uri).await
    {
        eprint!("{code}");
    }
    print_notice(&format!(
        "scan the QR code with an authenticator app, or enter this key there: {}",
        escape_text(&setup.secret)
    ));

    let reply: RecoveryCodesReply = loop {
        let code = prompt::read_text("Code from the app")?;
        let params = json!({ "action": "on", "secret": setup.secret, "code": code });
        match hub.client.command("totp", params).await {
            Err(Error::Rejected(error))
                if error.code == Code::BadArgument && stdin().is_terminal() =>
            {
                print_notice(&escape_text(&error.message));
            }
            reply => break reply?,
        }
    };
    print_result(globals.json, &reply, |out| {
        let mut codes = reply.recovery_codes.iter();
        codes.try_for_each(|code| out.line(code))
    })?;
    print_notice(
        "two-factor authentication is on; keep these recovery codes in a safe place, as they will \
         not be shown again; each replaces a code from the app once",
    );
    print_notice(
        "your sessions need no code; hubbub token list shows them, and hubbub token logout ends them",
    );
    let _ = hub.client.close().await;
    Ok(())
}

/// Replace the hub's own keys after a backup has leaked
#[derive(Debug, Args)]
#[command(after_help = "\
Examples:
  hubbub rekey --dry-run
  hubbub rekey

Says what will stop working, and asks before it changes anything. Also lists the secrets that you must replace by hand.")]
pub(crate) struct RekeyArgs {
    /// Only show what would stop working, and what to replace by hand
    #[arg(long)]
    dry_run: bool,
    /// Do not ask
    #[arg(long, conflicts_with = "dry_run")]
    yes: bool,
}

/// Runs `hubbub rekey`.
pub(crate) async fn rekey(globals: &Globals, args: RekeyArgs) -> Result<(), Failure> {
    let hub = Runner::connect(globals, TokenUse::Admin).await?;
    if args.dry_run || args.yes {
        return hub
            .print(Op::Rekey, json!({ "dry_run": args.dry_run }), print_rekey)
            .await;
    }

    let preview: RekeyReply = hub.call(Op::Rekey, json!({ "dry_run": true })).await?;
    print_result(globals.json, &preview, |out| {
        print_feedback(out, &preview.feedback, |out| print_rekey(&preview, out))
    })?;
    if !stdin().is_terminal() || prompt::read_text("Type yes to replace the keys")?.trim() != "yes"
    {
        return Err(Failure::usage(
            "nothing was changed; confirm with yes, or pass --yes",
        ));
    }
    hub.confirm(Op::Rekey, ()).await
}

fn print_rekey(reply: &RekeyReply, out: &mut Output) -> Result<(), Failure> {
    for effect in &reply.effects {
        out.line(&format!("- {effect}"))?;
    }
    if !reply.replace_by_hand.is_empty() {
        out.line("A backup also has these secrets, which you must replace by hand:")?;
    }
    for secret in &reply.replace_by_hand {
        out.line(&format!("- {secret}"))?;
    }
    if reply.truncated {
        out.line("- and more: see hubbub routes, hubbub contacts and hubbub monitors")?;
    }
    Ok(())
}
