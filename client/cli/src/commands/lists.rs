//! Commands that print a list: `clients`, `servers`, `channels`, `who`, `services` and `groups`.

use clap::{Args, ValueEnum};
use hubbub_client::reply::{ChannelsReply, ClientsReply, GroupsReply, ServersReply, ServicesReply};
use hubbub_console::connect::{Globals, OnDisconnect};
use hubbub_console::exit::Failure;
use hubbub_console::output::{Output, print_error, print_notice};
use hubbub_console::render;
use hubbub_console::table::Table;
use hubbub_shared::encoding::escape::escape_text;
use serde_json::json;
use std::io::IsTerminal;

/// The connection state by which `hubbub clients` filters its list.
#[derive(Debug, Clone, Copy, ValueEnum)]
enum State {
    Open,
    Closed,
    All,
}

/// Whether to list the clients of one server or of the whole cluster.
#[derive(Debug, Clone, Copy, ValueEnum)]
enum Scope {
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
    scope: Option<Scope>,
}

/// Runs `hubbub clients`.
pub(crate) async fn clients(globals: &Globals, args: ClientsArgs) -> Result<(), Failure> {
    let (state, pattern) = parse_filters(&args.filters)?;
    let mut params = serde_json::Map::new();
    let scope = args
        .scope
        .and_then(|s| s.to_possible_value())
        .map(|v| v.get_name().to_owned());
    let state = state
        .and_then(|s| s.to_possible_value())
        .map(|v| v.get_name().to_owned());
    for (key, value) in [
        ("state", json!(state)),
        ("match", json!(pattern)),
        ("limit", json!(args.limit)),
        ("scope", json!(scope)),
    ] {
        if !value.is_null() {
            params.insert(key.to_owned(), value);
        }
    }

    globals
        .run_command("clients", params, |list: &ClientsReply, out| {
            // Truncation is expected with an explicit limit, so do not warn about it.
            let truncated = list.truncated && args.limit.is_none();
            print_list(
                out,
                &render::clients(&list.clients),
                "no clients",
                truncated,
                &list.missing,
            )
        })
        .await
}

/// Parses the arguments of `clients [open|closed|all] [PATTERN]`.
fn parse_filters(filters: &[String]) -> Result<(Option<State>, Option<&str>), Failure> {
    match filters {
        [] => Ok((None, None)),
        [filter] => match State::from_str(filter, true) {
            Ok(state) => Ok((Some(state), None)),
            Err(_) => Ok((None, Some(filter))),
        },
        [state, pattern, ..] => match State::from_str(state, true) {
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
    globals
        .run_command("servers", (), |list: &ServersReply, out| {
            print_list(
                out,
                &render::servers(&list.servers),
                "no servers",
                false,
                &[],
            )?;
            let Some(store) = &list.store else {
                return Ok(());
            };
            out.bytes(&hubbub_console::output::format_notice(&store.about))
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
    let params = args.pattern.map_or(json!({}), |p| json!({ "match": p }));
    globals
        .run_command("channels", params, print_channels)
        .await
}

fn print_channels(list: &ChannelsReply, out: &mut Output) -> Result<(), Failure> {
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
        .left("CREATED", |channel| &channel.created_at)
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
    globals
        .run_command(
            "who",
            json!({ "channel": args.channel }),
            |list: &ClientsReply, out| {
                print_list(
                    out,
                    &render::clients(&list.clients),
                    "no subscribers",
                    list.truncated,
                    &list.missing,
                )
            },
        )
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
    globals.run_command("services", (), print_services).await
}

fn print_services(list: &ServicesReply, out: &mut Output) -> Result<(), Failure> {
    let table = Table::new(&list.services)
        .left("NAME", |service| &service.name)
        .right("PROVIDERS", |service| service.providers)
        .right("REQUESTS", |service| service.requests)
        .right("ERRORS", |service| service.errors)
        .right("P50 µs", |service| service.p50_us)
        .right("P99 µs", |service| service.p99_us)
        .left("ABOUT", |service| &service.about);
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
    let change = match (args.delete.as_deref(), args.retry.as_deref()) {
        (Some([group, channel]), _) => Some(("delete", group, channel)),
        (_, Some([group, channel])) => Some(("retry", group, channel)),
        _ => None,
    };
    if let Some((action, group, channel)) = change {
        // Logging in with the server's operator token allows changing other users' groups. Ignore a
        // failed login, because users can always change their own groups.
        let client = globals.connect(OnDisconnect::Exit).await?;
        let _ = globals.login_as_operator(&client).await;
        let command = json!({ "action": action, "group": group, "channel": channel });
        let group = format!("group {} on {}", escape_text(group), escape_text(channel));
        let confirmation = |reply: &serde_json::Value| match reply["retried"].as_u64() {
            Some(1) => format!("retried 1 dead letter of {group}\n"),
            Some(count) => format!("retried {count} dead letters of {group}\n"),
            None => format!("deleted {group}\n"),
        };
        return globals
            .run_command_on(
                client,
                "group",
                command,
                |reply: &serde_json::Value, out| out.text(&confirmation(reply)),
            )
            .await;
    }

    globals.run_command("groups", (), print_groups).await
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

/// Warns about servers that did not respond. A partial list does not fail the command.
pub(crate) fn warn_missing_servers(servers: &[String]) {
    if let Some(warning) = render::missing_servers_warning(servers) {
        print_error(&warning);
    }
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
