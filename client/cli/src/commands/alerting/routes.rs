//! `hubbub route`: manages the routes that forward messages to outside targets.

use super::targets::{self, ConditionArgs, print_secret, read_target, status_columns};
use crate::commands::lists::print_list;
use crate::commands::runner::{Runner, TokenUse};
use clap::{Args, Subcommand};
use hubbub_client::delivery::{RouteInfo, RouteReply, RoutesReply};
use hubbub_console::connect::Globals;
use hubbub_console::exit::Failure;
use hubbub_console::output::{Output, print_warning};
use hubbub_console::table::{Table, or_dash};
use hubbub_shared::Op;
use hubbub_shared::encoding::text::delivery::format_conditions;
use serde_json::json;

#[derive(Debug, Subcommand)]
pub(crate) enum RouteCommand {
    /// Add a route, or replace the conditions of an existing one
    Add(Box<AddRouteArgs>),
    /// List routes with their backlog, last success and last error
    List(RoutesArgs),
    /// Delete a route and the notifications that wait for it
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
    /// Send a route's waiting notifications now, instead of at their next retry
    #[command(after_help = "Example:\n  hubbub route retry 3")]
    Retry(RouteIdArg),
}

#[derive(Debug, Args)]
pub(crate) struct DeleteRouteArgs {
    /// Route ID, as shown by hubbub route list, or the route's source
    #[arg(value_name = "ID|SOURCE")]
    route: String,
    /// With a source: the target
    target: Option<String>,
}

#[derive(Debug, Args)]
pub(crate) struct RouteIdArg {
    /// Route ID, as shown by hubbub route list
    id: u64,
}

#[derive(Debug, Args)]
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
    conditions: ConditionArgs,
}

#[derive(Debug, Args)]
#[command(after_help = "\
Examples:
  hubbub route list 'ops.>'
  hubbub route list --json | jq '.routes[] | select(.state != \"ok\")'")]
pub(crate) struct RoutesArgs {
    /// List only routes whose source matches this pattern
    pattern: Option<String>,
}

/// Runs `hubbub route`.
pub(crate) async fn route(globals: &Globals, command: RouteCommand) -> Result<(), Failure> {
    let (params, confirmation) = match command {
        RouteCommand::Add(args) => return add(globals, *args).await,
        RouteCommand::List(args) => return list(globals, args).await,
        RouteCommand::Test(RouteIdArg { id }) => {
            let hub = Runner::connect(globals, TokenUse::PreferOperator).await?;
            let params = json!({ "action": "test", "route_id": id });
            return targets::test(globals, hub, Op::Route, params).await;
        }
        RouteCommand::Delete(DeleteRouteArgs { route, target }) => {
            // The target may contain a secret, so it is not printed.
            let confirmation = match target {
                Some(_) => format!("deleted the route from {route}"),
                None => format!("deleted route {route}"),
            };
            let params = json!({ "action": "delete", "source": route, "target": target });
            (params, confirmation)
        }
        RouteCommand::Retry(RouteIdArg { id }) => (
            json!({ "action": "retry", "route_id": id }),
            format!("retrying route {id}"),
        ),
    };
    let hub = Runner::connect(globals, TokenUse::PreferOperator).await?;
    hub.confirm(Op::Route, params, &confirmation).await
}

async fn list(globals: &Globals, args: RoutesArgs) -> Result<(), Failure> {
    let params = json!({ "match": args.pattern });
    let hub = Runner::connect(globals, TokenUse::PreferOperator).await?;
    hub.print(Op::Routes, params, print_routes).await
}

async fn add(globals: &Globals, args: AddRouteArgs) -> Result<(), Failure> {
    let mut params = json!(args.conditions);
    params["action"] = "add".into();
    params["source"] = args.source.into();
    params["target"] = read_target(&args.target)?.into();

    let hub = Runner::connect(globals, TokenUse::PreferOperator).await?;
    hub.print(Op::Route, params, |reply: &RouteReply, out| {
        out.line(&confirmation(reply))?;
        print_secret(out, reply.secret.as_deref())?;
        print_warning(out, reply.warning.as_deref())
    })
    .await
}

fn confirmation(reply: &RouteReply) -> String {
    let RouteInfo {
        id, source, target, ..
    } = &reply.route;
    let verb = if reply.created { "added" } else { "updated" };
    let line = format!("{verb} route {id} from {source} to {target}");
    match format_conditions(&reply.route.conditions).as_str() {
        "" => line,
        conditions => format!("{line} ({conditions})"),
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
