//! `hubbub route`: manages the routes that forward messages to outside targets.

use super::targets::{self, print_secret, read_target, status_columns};
use crate::commands::lists::print_list;
use crate::commands::runner::{Runner, TokenUse};
use crate::spec_args::SpecArgs;
use clap::{Args, Subcommand};
use hubbub_client::delivery::{RouteReply, RoutesReply};
use hubbub_console::connect::Globals;
use hubbub_console::exit::Failure;
use hubbub_console::output::Output;
use hubbub_console::table::{Table, or_dash};
use hubbub_shared::Op;
use hubbub_shared::encoding::text::delivery::format_conditions;
use hubbub_shared::protocol::spec::RouteSpec;
use serde::Serialize;

#[derive(Debug, Subcommand, Serialize)]
#[serde(tag = "action", rename_all = "lowercase")]
pub(crate) enum RouteCommand {
    /// Add a route, or change the given options of an existing one
    Add(Box<AddRouteArgs>),
    /// Change a route's source, target or conditions. It keeps its waiting notifications
    Set(Box<SetRouteArgs>),
    /// List routes with their backlog, last success and last error
    List(RoutesArgs),
    /// Delete a route, and keep its waiting notifications as dead letters
    #[command(
        after_help = "Examples:\n  hubbub route delete 3\n  hubbub route delete ops ntfy-ios"
    )]
    Delete(DeleteRouteArgs),
    /// Send a test notification and print the response of the target
    #[command(after_help = "\
Example:
  hubbub route test 3

Exits with 1 unless the target accepted the notification.")]
    Test(RouteIdArg),
    /// Send a route's waiting notifications now, and resume it if it has ended
    #[command(after_help = "Example:\n  hubbub route retry 3")]
    Retry(RouteIdArg),
}

#[derive(Debug, Args, Serialize)]
pub(crate) struct DeleteRouteArgs {
    /// Route ID, as shown by hubbub route list, or the route's source
    #[arg(value_name = "ID|SOURCE")]
    #[serde(rename = "source")]
    route: String,
    /// With a source: the target
    target: Option<String>,
}

#[derive(Debug, Args, Serialize)]
pub(crate) struct RouteIdArg {
    /// Route ID, as shown by hubbub route list
    #[serde(rename = "route_id")]
    id: u64,
}

#[derive(Debug, Args, Serialize)]
#[command(after_help = "\
Targets:
  https://HOST/PATH            a signed webhook; its secret is printed once
  mailto:ADDRESS               e-mail; see hubbub provider
  slack:URL, discord:URL       an incoming webhook of that service
  telegram:BOT_TOKEN/CHAT_ID   a Telegram chat; append :TOPIC_ID for a topic
  apprise:URL                  an Apprise API server
  ntfy-ios, ntfy-ios:URL       instant notifications in ntfy's iOS app

Examples:
  hubbub route add 'builds.>' https://ci.example/hook
  hubbub route add ops - --priority high < slack-target.txt
  hubbub route add ops mailto:team@example.org --hours 8-22

A route forwards each message and alert once. To page people until somebody acknowledges, use \
hubbub policy.")]
pub(crate) struct AddRouteArgs {
    /// Channel or pattern
    source: String,
    /// Where to send the messages, or `-` to read it from standard input, which keeps a secret URL
    /// out of the shell's history
    target: String,
    #[command(flatten)]
    #[serde(flatten)]
    spec: SpecArgs<RouteSpec>,
}

#[derive(Debug, Args, Serialize)]
#[command(after_help = "\
Examples:
  hubbub route set 3 https://ci.example/new-hook
  hubbub route set 3 --source 'builds.>' --hours off")]
pub(crate) struct SetRouteArgs {
    /// Route ID, as shown by hubbub route list
    #[serde(rename = "route_id")]
    id: u64,
    /// The new target, or `-` to read it from standard input
    target: Option<String>,
    /// The new channel or pattern
    #[arg(long, value_name = "CHANNEL")]
    source: Option<String>,
    #[command(flatten)]
    #[serde(flatten)]
    spec: SpecArgs<RouteSpec>,
}

#[derive(Debug, Args, Serialize)]
#[command(after_help = "\
Examples:
  hubbub route list 'ops.>'
  hubbub route list --json | jq '.routes[] | select(.state != \"ok\")'")]
pub(crate) struct RoutesArgs {
    /// List only routes whose source matches this pattern
    #[serde(rename = "match")]
    pattern: Option<String>,
}

/// Runs `hubbub route`.
pub(crate) async fn route(globals: &Globals, mut command: RouteCommand) -> Result<(), Failure> {
    match &mut command {
        RouteCommand::Add(args) => args.target = read_target(&args.target)?,
        RouteCommand::Set(args) => {
            args.target = args.target.as_deref().map(read_target).transpose()?
        }
        _ => {}
    }

    let hub = Runner::connect(globals, TokenUse::PreferOperator).await?;
    match &command {
        RouteCommand::Add(_) | RouteCommand::Set(_) => {
            let print =
                |reply: &RouteReply, out: &mut Output| print_secret(out, reply.secret.as_deref());
            hub.print(Op::Route, &command, print).await
        }
        RouteCommand::List(args) => hub.print(Op::Routes, args, print_routes).await,
        RouteCommand::Test(_) => targets::test(hub, Op::Route, &command).await,
        RouteCommand::Delete(_) | RouteCommand::Retry(_) => hub.confirm(Op::Route, &command).await,
    }
}

fn print_routes(list: &RoutesReply, out: &mut Output) -> Result<(), Failure> {
    let table = Table::new(&list.routes)
        .right("ID", |route| route.id)
        .left("SOURCE", |route| &route.source)
        .left("TARGET", |route| &route.target)
        .left("CONDITIONS", |route| {
            or_dash(Some(format_conditions(&route.conditions)).filter(|text| !text.is_empty()))
        })
        .left("ADDED BY", |route| or_dash(route.added_by.as_ref()));
    let table = status_columns(table, |route| &route.status);
    print_list(out, &table, "no routes", list.truncated, &[])
}
