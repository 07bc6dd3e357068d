//! `hubbub people` and `hubbub profile`, which list accounts and set their display names.

use crate::commands::lists::print_list;
use crate::commands::runner::{Runner, TokenUse, joined};
use crate::commands::target;
use clap::Args;
use hubbub_client::people::PeopleReply;
use hubbub_console::connect::Globals;
use hubbub_console::exit::Failure;
use hubbub_console::output::Output;
use hubbub_console::table::Table;
use hubbub_shared::Op;
use serde_json::json;

/// List the accounts, and whether they are online
#[derive(Debug, Args)]
#[command(after_help = "\
Examples:
  hubbub people
  hubbub people --json | jq -r '.people[] | select(.online) | .name'")]
pub(crate) struct PeopleArgs {
    /// List only this account
    #[arg(value_name = "NAME")]
    account: Option<String>,
}

/// Runs `hubbub people`.
pub(crate) async fn people(globals: &Globals, args: PeopleArgs) -> Result<(), Failure> {
    let params = json!({ "name": args.account.as_deref().map(target::person) });
    let hub = Runner::connect(globals, TokenUse::User).await?;
    hub.print(Op::People, params, print_people).await
}

/// Show or set your display name
#[derive(Debug, Args)]
#[command(after_help = "\
Examples:
  hubbub profile
  hubbub profile 'Zoë Müller'
  hubbub profile ''                      (removes the display name)
  hubbub profile --account bob 'Bob Li'

Mentions and commands always use the account name.")]
pub(crate) struct ProfileArgs {
    /// New display name
    display_name: Vec<String>,
    /// Use another account, which only admins can change
    #[arg(long, value_name = "NAME")]
    account: Option<String>,
}

/// Runs `hubbub profile`.
pub(crate) async fn profile(globals: &Globals, args: ProfileArgs) -> Result<(), Failure> {
    let params = json!({
        "account": args.account.as_deref().map(target::person),
        "display_name": joined(&args.display_name, " "),
    });
    let hub = Runner::connect(globals, TokenUse::PreferAccount).await?;
    hub.print(Op::Profile, params, print_people).await
}

fn print_people(list: &PeopleReply, out: &mut Output) -> Result<(), Failure> {
    let status = |online| if online { "online" } else { "offline" };
    let table = Table::new(&list.people)
        .left("NAME", |person| format!("@{}", person.name))
        .left("STATUS", |person| status(person.online))
        .left("KIND", |person| match (person.admin, person.bot) {
            (true, _) => "admin",
            (false, true) => "bot",
            (false, false) => "person",
        })
        .left(
            "2FA",
            |person| if person.second_factor { "yes" } else { "" },
        )
        .left("DISPLAY NAME", |person| {
            person.display_name.as_deref().unwrap_or("")
        });

    print_list(out, &table, "no accounts", list.truncated, &[])
}
