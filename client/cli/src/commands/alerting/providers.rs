//! `hubbub provider`: manages the services that send mail and reach phones.

use super::targets::{self, read_target};
use super::time_cell;
use crate::commands::lists::print_list;
use crate::commands::runner::{Runner, TokenUse};
use clap::Subcommand;
use hubbub_client::delivery::{PROVIDER_KINDS, ProvidersReply};
use hubbub_console::connect::Globals;
use hubbub_console::exit::Failure;
use hubbub_console::output::{Output, print_notice};
use hubbub_console::table::{Table, or_dash};
use hubbub_shared::Op;
use serde::Serialize;

#[derive(Debug, Subcommand, Serialize)]
#[serde(tag = "action", rename_all = "lowercase")]
pub(crate) enum ProviderCommand {
    /// Set a provider on all servers; what is left out keeps its value
    #[command(after_help = "\
URLs, with special characters percent-encoded:
  mail       smtp://USER:PASSWORD@HOST[:PORT], with STARTTLS
             (smtps:// for TLS, ?tls=none for neither)
  twilio     https://ACCOUNT_SID:TOKEN@api.twilio.com, or with an API key
             https://KEY_SID:SECRET@api.twilio.com/ACCOUNT_SID
  pushover   https://APP_TOKEN@api.pushover.net
  telegram   https://BOT_TOKEN@api.telegram.org

Example:
  hubbub provider set twilio - --from +12025550100 < twilio-url.txt")]
    #[command(alias = "add")]
    Set {
        /// The provider
        #[arg(value_parser = PROVIDER_KINDS.to_vec())]
        kind: String,
        /// The URL with the credentials, or `-` to read it from standard input
        url: Option<String>,
        /// The sender's address for mail, or the phone number for twilio
        #[arg(long, value_name = "SENDER")]
        from: Option<String>,
    },
    /// List the providers, without their secrets
    #[command(after_help = "Example:\n  hubbub provider list")]
    List,
    /// Send a test notification; exit with 1 unless the provider accepts it
    #[command(after_help = "Example:\n  hubbub provider test twilio sms:+12025550187")]
    Test {
        /// The provider
        #[arg(value_parser = PROVIDER_KINDS.to_vec())]
        kind: String,
        /// A target as for hubbub contact add, or `-` to read it from standard input
        #[arg(value_name = "TARGET")]
        url: String,
    },
    /// Delete a provider
    #[command(after_help = "Example:\n  hubbub provider delete twilio --dry-run")]
    Delete {
        /// The provider
        #[arg(value_parser = PROVIDER_KINDS.to_vec())]
        kind: String,
        /// Only show who would no longer be reached
        #[arg(long)]
        dry_run: bool,
    },
}

/// Runs `hubbub provider`.
pub(crate) async fn run(globals: &Globals, mut command: ProviderCommand) -> Result<(), Failure> {
    if let ProviderCommand::Set { url: Some(url), .. } | ProviderCommand::Test { url, .. } =
        &mut command
    {
        *url = read_target(url)?;
    }

    let hub = Runner::connect(globals, TokenUse::Admin).await?;
    match &command {
        ProviderCommand::Set { kind, .. } => {
            hub.confirm(Op::Provider, &command).await?;
            print_notice(&format!("try it with: hubbub provider test {kind} TARGET"));
            Ok(())
        }
        ProviderCommand::List => hub.print(Op::Providers, (), print_providers).await,
        ProviderCommand::Test { .. } => targets::test(hub, Op::Provider, &command).await,
        ProviderCommand::Delete { .. } => hub.confirm(Op::Provider, &command).await,
    }
}

fn print_providers(list: &ProvidersReply, out: &mut Output) -> Result<(), Failure> {
    let table = Table::new(&list.providers)
        .left("KIND", |it| &it.kind)
        .left("URL", |it| &it.url)
        .left("USER", |it| or_dash(it.user.as_ref()))
        .left("FROM", |it| or_dash(it.from.as_ref()))
        .right("TARGETS", |it| it.targets)
        .left("STATE", |it| it.state)
        .left("CHECKED", |it| time_cell(it.checked_at))
        .left("ERROR", |it| or_dash(it.last_error.as_ref()));
    print_list(out, &table, "no providers", false, &[])
}
