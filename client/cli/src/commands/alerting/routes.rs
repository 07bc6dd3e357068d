//! `hubbub route` and `hubbub routes`: manage the routes that send messages to outside targets.

use super::{duration_argument, time_cell};
use crate::commands::lists::print_list;
use crate::commands::messaging::publish::parse_priority;
use crate::commands::runner::{Runner, TokenUse};
use clap::{Args, Subcommand};
use hubbub_client::delivery::{RouteInfo, RouteReply, RoutesReply};
use hubbub_console::connect::Globals;
use hubbub_console::exit::{Exit, Failure};
use hubbub_console::output::{Output, print_error, print_notice, print_result};
use hubbub_console::prompt;
use hubbub_console::table::{Table, or_dash};
use hubbub_console::units::{parse_duration, parse_timeout};
use hubbub_shared::Op;
use hubbub_shared::encoding::escape::escape_text;
use hubbub_shared::encoding::text::delivery::format_conditions;
use hubbub_shared::encoding::text::pluralize;
use serde_json::json;
use std::time::Duration;

#[derive(Debug, Subcommand)]
pub(crate) enum RouteCommand {
    /// Add a route, or replace the conditions of an existing one
    Add(Box<AddRouteArgs>),
    /// Delete a route and the notifications that wait for it
    #[command(
        after_help = "Examples:\n  hubbub route delete 3\n  hubbub route delete ops person:ann"
    )]
    Delete(DeleteRouteArgs),
    /// Send a test notification and print the response of each target
    #[command(after_help = "\
Example:
  hubbub route test 3

Exits with 1 unless every target accepted the notification.")]
    Test(RouteIdArg),
    /// Send a route's waiting notifications now, instead of at their next retry
    #[command(after_help = "Example:\n  hubbub route retry 3")]
    Retry(RouteIdArg),
}

#[derive(Debug, Args)]
pub(crate) struct DeleteRouteArgs {
    /// Route ID, as shown by hubbub routes, or the route's source
    #[arg(value_name = "ID|SOURCE")]
    route: String,
    /// With a source: the target. A route with --after can only be deleted by its ID
    target: Option<String>,
}

#[derive(Debug, Args)]
pub(crate) struct RouteIdArg {
    /// Route ID, as shown by hubbub routes
    id: u64,
}

#[derive(Debug, Args)]
#[command(after_help = "\
Targets:
  https://HOST/PATH            a signed webhook; its secret is printed once
  person:NAME                  the devices and other routes of an account
  mailto:ADDRESS               e-mail; the server needs --smtp
  slack:URL, discord:URL       an incoming webhook of that service
  telegram:BOT_TOKEN/CHAT_ID   a Telegram chat
  apprise:URL                  an Apprise API server
  ntfy-ios, ntfy-ios:URL       instant notifications in ntfy's iOS app

Examples:
  hubbub route add 'builds.>' https://ci.example/hook
  hubbub route add ops - --priority high < slack-target.txt
  hubbub route add ops person:ann --hours 8-22      (what reaches Ann)
  hubbub route add person:ann mailto:ann@example.org    (how she is reached)
  hubbub route add ops person:ann --repeat 5m
  hubbub route add ops person:bob --after 15m       (escalation)")]
pub(crate) struct AddRouteArgs {
    /// Channel, pattern or person:NAME
    source: String,
    /// Where to send the messages, or `-` to read it from standard input, which keeps a secret URL
    /// out of the shell's history
    target: String,
    /// Send only messages with at least this priority: min, low, default, high or max
    #[arg(long, value_name = "PRIORITY", value_parser = parse_priority)]
    priority: Option<String>,
    /// Send only during these hours, such as 8-22; priority max is always sent
    #[arg(long, value_name = "FROM-TO")]
    hours: Option<String>,
    /// Time zone of --hours, such as Europe/Berlin [default: the server's]
    #[arg(long, value_name = "ZONE", requires = "hours")]
    tz: Option<String>,
    /// Send only alerts; the same as --after 0s
    #[arg(long, conflicts_with = "after")]
    alerts_only: bool,
    /// Send only alerts, once they have been unacknowledged for this long
    #[arg(long, value_name = "DURATION", value_parser = parse_duration)]
    after: Option<Duration>,
    /// Send an unacknowledged alert again at this interval, which must be at least 30s
    /// [default: 5m, growing to 1h; never for a route that forwards a channel to a shared target]
    #[arg(long, value_name = "DURATION", value_parser = parse_timeout)]
    repeat: Option<Duration>,
    /// Stop repeating after this time [default: once the alert is acknowledged]
    #[arg(long, value_name = "DURATION", value_parser = parse_timeout, requires = "repeat")]
    until: Option<Duration>,
}

/// List routes with their backlog, last success and last error
#[derive(Debug, Args)]
#[command(after_help = "\
Examples:
  hubbub routes
  hubbub routes 'ops.>'
  hubbub routes --json | jq '.routes[] | select(.state != \"ok\")'")]
pub(crate) struct RoutesArgs {
    /// List only routes whose source matches this pattern
    pattern: Option<String>,
}

/// Runs `hubbub route`.
pub(crate) async fn route(globals: &Globals, command: RouteCommand) -> Result<(), Failure> {
    let (params, confirmation) = match command {
        RouteCommand::Add(args) => return add(globals, *args).await,
        RouteCommand::Test(RouteIdArg { id }) => return test(globals, id).await,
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

/// Runs `hubbub routes`.
pub(crate) async fn routes(globals: &Globals, args: RoutesArgs) -> Result<(), Failure> {
    let params = json!({ "match": args.pattern });
    let hub = Runner::connect(globals, TokenUse::PreferOperator).await?;
    hub.print(Op::Routes, params, print_routes).await
}

async fn add(globals: &Globals, args: AddRouteArgs) -> Result<(), Failure> {
    let target = if args.target == "-" {
        prompt::read_secret("Target")?.trim().to_owned()
    } else {
        args.target
    };
    let after = args.after.or(args.alerts_only.then_some(Duration::ZERO));
    let params = json!({
        "action": "add",
        "source": args.source,
        "target": target,
        "priority": args.priority,
        "hours": args.hours,
        "tz": args.tz,
        "after": after.map(duration_argument),
        "repeat": args.repeat.map(duration_argument),
        "until": args.until.map(duration_argument),
    });

    let hub = Runner::connect(globals, TokenUse::PreferOperator).await?;
    hub.print(Op::Route, params, |reply: &RouteReply, out| {
        out.line(&confirmation(reply))?;
        if let Some(secret) = &reply.secret {
            out.line(&format!("secret: {secret}"))?;
            out.flush()?;
            print_notice("the secret verifies the webhook's signatures; it is shown only once");
        }
        if let Some(warning) = &reply.warning {
            out.flush()?;
            print_error(&format!("warning: {}", escape_text(warning)));
        }
        Ok(())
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

async fn test(globals: &Globals, id: u64) -> Result<(), Failure> {
    let client = Runner::connect(globals, TokenUse::PreferOperator)
        .await?
        .client;
    let reply = client.test_route(id).await?;
    let _ = client.close().await;

    let outcome = |accepted| if accepted { "accepted" } else { "failed" };
    let table = Table::new(&reply.results)
        .right("ROUTE", |result| result.id)
        .left("TARGET", |result| &result.target)
        .left("RESULT", |result| outcome(result.accepted))
        .left("RESPONSE", |result| &result.response);
    print_result(globals.json, &reply, |out| {
        out.text(&table.render(out.style))
    })?;

    let failures = reply.results.iter().filter(|result| !result.accepted);
    let message = match (failures.count(), reply.results.len()) {
        (_, 0) => format!("route {id} leads to no target, so nothing was sent"),
        (0, _) => return Ok(()),
        (failed, total) => format!(
            "{failed} of {} did not accept the test",
            pluralize(total, "target")
        ),
    };
    Err(Failure::new(Exit::Rejected, message))
}

fn print_routes(list: &RoutesReply, out: &mut Output) -> Result<(), Failure> {
    let table = Table::new(&list.routes)
        .right("ID", |route| route.id)
        .left("SOURCE", |route| &route.source)
        .left("TARGET", |route| &route.target)
        .left("CONDITIONS", |route| {
            or_dash(Some(format_conditions(&route.conditions)).filter(|text| !text.is_empty()))
        })
        .left("ADDED BY", |route| or_dash(route.added_by.as_ref()))
        .left("STATE", |route| route.status.state)
        .right("WAITING", |route| route.status.waiting)
        .left("LAST SUCCESS", |route| {
            time_cell(&route.status.last_success_at)
        })
        .left("LAST ERROR", |route| match &route.status.last_error {
            Some(error) => format!("{}: {error}", time_cell(&route.status.last_error_at)),
            None => time_cell(&route.status.last_error_at),
        });
    print_list(out, &table, "no routes", list.truncated, &[])
}
