//! Commands that print a list: `clients`, `servers`, `channels`, `who`, `services` and `groups`.

use crate::commands::runner::{Runner, TokenUse};
use clap::{Args, ValueEnum};
use hubbub_client::reply::{ChannelsReply, ClientsReply, GroupsReply, ServersReply, ServicesReply};
use hubbub_console::connect::Globals;
use hubbub_console::exit::Failure;
use hubbub_console::output::{Output, print_notice, warn_missing_servers};
use hubbub_console::render;
use hubbub_console::table::Table;
use hubbub_shared::Op;
use hubbub_shared::datetime::format_local;
use hubbub_shared::encoding::escape::escape_text;
use serde::Serialize;
use serde_json::json;
use std::io::IsTerminal;

/// The connection state by which `hubbub clients` filters its list.
#[derive(Debug, Clone, Copy, Serialize, ValueEnum)]
#[serde(rename_all = "lowercase")]
enum ClientState {
    Open,
    Closed,
    All,
}

/// Whether to list the clients of one server or of the whole cluster.
#[derive(Debug, Clone, Copy, Serialize, ValueEnum)]
#[serde(rename_all = "lowercase")]
enum ListScope {
    Server,
    Cluster,
}

/// List clients
#[derive(Debug, Args)]
#[command(after_help = "\
Examples:
  hubbub clients
  hubbub clients 'bob*'
  hubbub clients closed --limit 20
  hubbub clients --json | jq -r '.clients[].name'")]
pub(crate) struct ClientsArgs {
    /// Filter by state (open, closed or all) and by name, where * matches any characters
    #[arg(value_name = "STATE|PATTERN", num_args = 0..=2)]
    filters: Vec<String>,
    /// Maximum number of clients to list
    #[arg(long, value_name = "N")]
    limit: Option<u64>,
    /// List the clients of this server or of the whole cluster
    #[arg(long, value_enum)]
    scope: Option<ListScope>,
}

/// Runs `hubbub clients`.
pub(crate) async fn clients(globals: &Globals, args: ClientsArgs) -> Result<(), Failure> {
    let (state, pattern) = parse_filters(&args.filters)?;
    let params =
        json!({ "state": state, "match": pattern, "limit": args.limit, "scope": args.scope });
    let hub = Runner::connect(globals, TokenUse::User).await?;
    hub.print(Op::Clients, params, |list: &ClientsReply, out| {
        // Truncation is expected with an explicit limit, so do not warn about it.
        let truncated = list.truncated && args.limit.is_none();
        let table = render::clients(&list.clients);
        print_list(out, &table, "no clients", truncated, &list.missing)
    })
    .await
}

/// Parses the arguments of `clients [open|closed|all] [PATTERN]`.
fn parse_filters(filters: &[String]) -> Result<(Option<ClientState>, Option<&str>), Failure> {
    match filters {
        [] => Ok((None, None)),
        [filter] => match ClientState::from_str(filter, true) {
            Ok(state) => Ok((Some(state), None)),
            Err(_) => Ok((None, Some(filter))),
        },
        [state, pattern, ..] => match ClientState::from_str(state, true) {
            Ok(state) => Ok((Some(state), Some(pattern))),
            Err(_) => Err(Failure::usage(format!(
                "invalid state \"{}\": expected open, closed or all",
                escape_text(state)
            ))),
        },
    }
}

/// List the servers in the cluster
#[derive(Debug, Args)]
#[command(after_help = "\
Examples:
  hubbub servers
  hubbub servers --json | jq '.servers[] | select(.state != \"alive\")'")]
pub(crate) struct ServersArgs {}

/// Runs `hubbub servers`.
pub(crate) async fn servers(globals: &Globals, _: ServersArgs) -> Result<(), Failure> {
    let hub = Runner::connect(globals, TokenUse::User).await?;
    hub.print(Op::Servers, (), |list: &ServersReply, out| {
        let table = render::servers(&list.servers);
        print_list(out, &table, "no servers", false, &[])?;
        let Some(store) = &list.store else {
            return Ok(());
        };
        out.bytes(&hubbub_console::output::format_notice(&store.description))
    })
    .await
}

/// List channels
#[derive(Debug, Args)]
#[command(after_help = "\
Examples:
  hubbub channels
  hubbub channels 'ops.>'")]
pub(crate) struct ChannelsArgs {
    /// List only channels that match this pattern
    pattern: Option<String>,
}

/// Runs `hubbub channels`.
pub(crate) async fn channels(globals: &Globals, args: ChannelsArgs) -> Result<(), Failure> {
    let params = json!({ "match": args.pattern });
    let hub = Runner::connect(globals, TokenUse::User).await?;
    hub.print(Op::Channels, params, print_channels).await
}

pub(crate) fn print_channels(list: &ChannelsReply, out: &mut Output) -> Result<(), Failure> {
    let table = Table::new(&list.channels)
        .left("NAME", |channel| {
            let note = if channel.private { " (private)" } else { "" };
            format!("{}{note}", render::channel_label(&channel.name))
        })
        .right("SUBSCRIBERS", |channel| channel.subscribers)
        .right("MESSAGES", |channel| channel.messages)
        .left("RETENTION", |channel| {
            let note = if channel.durable { ", durable" } else { "" };
            format!("{}{note}", channel.retention)
        })
        .left("CREATED", |channel| format_local(channel.created_at))
        .left("TOPIC", |channel| &channel.topic);
    print_list(out, &table, "no channels", list.truncated, &list.missing)
}

/// List the subscribers of a channel
#[derive(Debug, Args)]
#[command(after_help = "\
Examples:
  hubbub who ops")]
pub(crate) struct WhoArgs {
    /// Channel name
    channel: String,
}

/// Runs `hubbub who`.
pub(crate) async fn who(globals: &Globals, args: WhoArgs) -> Result<(), Failure> {
    let hub = Runner::connect(globals, TokenUse::User).await?;
    let params = json!({ "channel": args.channel });
    hub.print(Op::Who, params, |list: &ClientsReply, out| {
        let table = render::clients(&list.clients);
        print_list(out, &table, "no subscribers", list.truncated, &list.missing)
    })
    .await
}

/// List services
#[derive(Debug, Args)]
#[command(after_help = "\
Examples:
  hubbub services")]
pub(crate) struct ServicesArgs {}

/// Runs `hubbub services`.
pub(crate) async fn services(globals: &Globals, _: ServicesArgs) -> Result<(), Failure> {
    let hub = Runner::connect(globals, TokenUse::User).await?;
    hub.print(Op::Services, (), print_services).await
}

fn print_services(list: &ServicesReply, out: &mut Output) -> Result<(), Failure> {
    let table = Table::new(&list.services)
        .left("NAME", |service| &service.name)
        .right("PROVIDERS", |service| service.providers)
        .right("REQUESTS", |service| service.requests)
        .right("ERRORS", |service| service.errors)
        .right("P50 µs", |service| service.p50_us)
        .right("P99 µs", |service| service.p99_us)
        .left("DESCRIPTION", |service| &service.description);
    print_list(out, &table, "no services", false, &list.missing)
}

/// List and manage work queues (consumer groups with acknowledgment)
#[derive(Debug, Args)]
#[command(after_help = "\
Examples:
  hubbub groups
  hubbub groups --json | jq '.groups[] | select(.waiting > 100)'
  hubbub groups --retry workers jobs
  hubbub groups --delete workers 'images.*'")]
pub(crate) struct GroupsArgs {
    /// Delete a group and its pending messages
    #[arg(long, num_args = 2, value_names = ["GROUP", "CHANNEL"], conflicts_with = "retry")]
    delete: Option<Vec<String>>,
    /// Redeliver the dead letters of a group
    #[arg(long, num_args = 2, value_names = ["GROUP", "CHANNEL"])]
    retry: Option<Vec<String>>,
}

/// Runs `hubbub groups`.
pub(crate) async fn groups(globals: &Globals, args: GroupsArgs) -> Result<(), Failure> {
    let (action, group, channel) = match (args.delete.as_deref(), args.retry.as_deref()) {
        (Some([group, channel]), _) => ("delete", group, channel),
        (_, Some([group, channel])) => ("retry", group, channel),
        _ => {
            let hub = Runner::connect(globals, TokenUse::User).await?;
            return hub.print(Op::Groups, (), print_groups).await;
        }
    };

    let hub = Runner::connect(globals, TokenUse::PreferOperator).await?;
    let params = json!({ "action": action, "group": group, "channel": channel });
    hub.confirm(Op::Group, params).await
}

fn print_groups(list: &GroupsReply, out: &mut Output) -> Result<(), Failure> {
    let table = Table::new(&list.groups)
        .left("GROUP", |group| &group.group)
        .left("CHANNEL", |group| &group.channel)
        .right("MEMBERS", |group| group.members)
        .right("WAITING", |group| group.waiting)
        .right("IN FLIGHT", |group| group.in_flight);
    print_list(out, &table, "no groups", false, &list.missing)
}

/// Prints a table, with notices on standard error if it is incomplete or empty.
///
/// `truncated` means that the hub omitted rows, and `missing_servers` names the servers that did
/// not respond.
pub(crate) fn print_list<T>(
    out: &mut Output,
    table: &Table<'_, T>,
    empty_notice: &str,
    truncated: bool,
    missing_servers: &[String],
) -> Result<(), Failure> {
    let table = table.render(out.style);
    out.text(&table)?;
    warn_missing_servers(missing_servers);
    if truncated {
        print_notice("list truncated; use a pattern to narrow it");
    }
    report_empty(table.is_empty(), empty_notice)
}

/// Prints `empty_notice` if the list is empty and standard output is a terminal. Scripts get no
/// output.
pub(crate) fn report_empty(empty: bool, empty_notice: &str) -> Result<(), Failure> {
    if empty && std::io::stdout().is_terminal() {
        print_notice(empty_notice);
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn client_filters_are_parsed() {
        let parse = |w: &[&str]| {
            let words: Vec<String> = w.iter().map(|w| (*w).to_owned()).collect();
            parse_filters(&words)
                .map(|(s, p)| (s.is_some(), p.map(str::to_owned)))
                .ok()
        };
        assert_eq!(parse(&[]), Some((false, None)));
        assert_eq!(parse(&["closed"]), Some((true, None)));
        assert_eq!(parse(&["bob*"]), Some((false, Some("bob*".into()))));
        assert_eq!(parse(&["ALL", "bob*"]), Some((true, Some("bob*".into()))));
        assert_eq!(parse(&["bob*", "all"]), None);
    }
}
