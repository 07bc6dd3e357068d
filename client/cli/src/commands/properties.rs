//! Commands that show or change a single client, channel or server: `whois`, `stats`, `create`,
//! `delete`, `topic`, `welcome`, `get name` and `set name`. The `reverse` command is also defined
//! here.

use crate::commands::runner::{Runner, TokenUse, joined};
use crate::text_args::free_text;
use clap::{Args, ValueEnum};
use hubbub_client::reply::{ClientInfo, NameReply, StatsReply, TextReply, TopicReply};
use hubbub_console::connect::Globals;
use hubbub_console::exit::Failure;
use hubbub_console::output::print_notice;
use hubbub_console::table::{format_seconds, key_values};
use hubbub_shared::Op;
use hubbub_shared::datetime::format_local;
use hubbub_shared::encoding::escape::escape_text;
use hubbub_shared::encoding::text::quoted_list;
use serde::Serialize;
use serde_json::{Value, json};

/// Show details of a client
#[derive(Debug, Args)]
#[command(after_help = "\
Examples:
  hubbub whois bob
  hubbub whois bob@alpha --json
  hubbub whois")]
pub(crate) struct WhoisArgs {
    /// Client name, or NAME@SERVER in a cluster [default: this connection]
    #[arg(value_name = "NAME")]
    client: Option<String>,
}

/// Runs `hubbub whois`.
pub(crate) async fn whois(globals: &Globals, args: WhoisArgs) -> Result<(), Failure> {
    let (op, params) = match args.client {
        Some(name) => (Op::Whois, json!({ "name": name })),
        None => (Op::Whoami, json!({})),
    };
    let hub = Runner::connect(globals, TokenUse::User).await?;
    hub.print(op, params, |info: &ClientInfo, out| {
        out.text(&key_values(&client_details(info), out.style))
    })
    .await
}

fn client_details(info: &ClientInfo) -> Vec<(&'static str, Option<String>)> {
    let connections = info
        .connections
        .map(|n| format!("{n} (showing the latest)"));
    vec![
        ("name", Some(info.name.clone())),
        ("account", info.account.clone()),
        ("server", Some(info.server.clone())),
        ("client_id", Some(info.client_id.clone())),
        ("ip", Some(info.ip.clone())),
        ("port", Some(info.port.to_string())),
        ("connected_at", Some(format_local(info.connected_at))),
        ("duration", Some(format_seconds(info.duration_s))),
        ("encoding", Some(info.encoding.clone())),
        ("channels", Some(quoted_list(&info.channels))),
        ("welcome", Some(info.welcome.clone().unwrap_or_default())),
        ("connections", connections),
        ("client", info.client.clone()),
        ("closed_at", info.closed_at.map(format_local)),
        ("reason", info.reason.clone()),
        ("messages_in", info.messages_in.map(|n| n.to_string())),
        ("messages_out", info.messages_out.map(|n| n.to_string())),
    ]
}

/// Show server statistics
#[derive(Debug, Args)]
#[command(after_help = "\
Examples:
  hubbub stats
  hubbub stats --json | jq .messages_out")]
pub(crate) struct StatsArgs {}

/// Runs `hubbub stats`.
pub(crate) async fn stats(globals: &Globals, _: StatsArgs) -> Result<(), Failure> {
    let hub = Runner::connect(globals, TokenUse::User).await?;
    hub.print(Op::Stats, (), |stats: &StatsReply, out| {
        let Ok(Value::Object(mut counters)) = serde_json::to_value(stats) else {
            return Ok(());
        };
        if stats.redacted {
            print_notice("only admins can see the traffic counters");
            counters.retain(|key, value| key != "redacted" && value.as_f64() != Some(0.0));
        }
        let rows = counters.iter().map(|(key, value)| {
            let value = match (key.as_str(), value) {
                ("uptime_s", Value::Number(n)) => format_seconds(n.as_f64().unwrap_or_default()),
                (_, Value::String(text)) => text.clone(),
                (_, other) => other.to_string(),
            };
            (key.strip_suffix("_s").unwrap_or(key), Some(value))
        });
        out.text(&key_values(&Vec::from_iter(rows), out.style))
    })
    .await
}

/// Create a channel that persists without subscribers
#[derive(Debug, Args)]
#[command(after_help = "\
Examples:
  hubbub create ops
  hubbub create ops 'Builds and deployments'
  hubbub create alerts --keep 30d   (durable, with 30 days of retention)")]
pub(crate) struct CreateArgs {
    /// Channel name
    channel: String,
    /// Make the channel durable with this retention, such as 30d; none removes the setting
    #[arg(long, value_name = "RETENTION")]
    keep: Option<String>,
    /// Let a shorter retention delete messages at once
    #[arg(long)]
    force: bool,
    /// Channel topic, optionally preceded by keep=RETENTION and force=on, which equal the options
    #[arg(allow_hyphen_values = true, value_parser = free_text())]
    topic: Vec<String>,
}

/// Runs `hubbub create`.
pub(crate) async fn create(globals: &Globals, args: CreateArgs) -> Result<(), Failure> {
    // Options may precede the topic, as in the `create` command of the hub's text protocol.
    let mut keep = args.keep.as_deref();
    let mut force = args.force;
    let mut words = args.topic.as_slice();
    while let [word, rest @ ..] = words {
        if matches!(word.as_str(), "force=on" | "--force") {
            force = true;
        } else if let Some(value) = word.strip_prefix("keep=") {
            if keep.replace(value).is_some() {
                return Err(Failure::usage("pass either --keep or keep=, not both"));
            }
        } else {
            break;
        }
        words = rest;
    }
    let topic = joined(words, " ");
    let force = force.then_some(true);
    let params = json!({ "channel": args.channel, "topic": topic, "keep": keep, "force": force });

    let hub = Runner::connect(globals, TokenUse::User).await?;
    hub.confirm(Op::Create, params).await
}

/// Delete a channel with its topic, history, alerts and monitor
#[derive(Debug, Args)]
#[command(after_help = "\
Example:
  hubbub delete ops

Only the channel's owner or an admin can delete it.")]
pub(crate) struct DeleteArgs {
    /// Channel name
    channel: String,
}

/// Runs `hubbub delete`.
pub(crate) async fn delete(globals: &Globals, args: DeleteArgs) -> Result<(), Failure> {
    let hub = Runner::connect(globals, TokenUse::Admin).await?;
    let params = json!({ "channel": args.channel });
    hub.confirm(Op::Delete, params).await
}

/// Show or set the topic of a channel
#[derive(Debug, Args)]
#[command(after_help = "\
Examples:
  hubbub topic ops
  hubbub topic ops 'Builds and deployments'")]
pub(crate) struct TopicArgs {
    /// Channel name
    channel: String,
    /// New topic
    #[arg(allow_hyphen_values = true, value_parser = free_text())]
    topic: Vec<String>,
}

/// Runs `hubbub topic`.
pub(crate) async fn topic(globals: &Globals, args: TopicArgs) -> Result<(), Failure> {
    let params = json!({ "channel": args.channel, "topic": joined(&args.topic, " ") });
    let hub = Runner::connect(globals, TokenUse::User).await?;
    hub.print(Op::Topic, params, |reply: &TopicReply, out| {
        let attribution = match (&reply.set_by, reply.set_at) {
            (Some(by), Some(at)) => {
                escape_text(&format!("  (set by {by} on {})", format_local(at)))
            }
            _ => String::new(),
        };
        match reply.topic.as_str() {
            "" => out.text(&format!("{}\n", out.style.dim("no topic"))),
            topic => out.text(&format!(
                "{}{}\n",
                escape_text(topic),
                out.style.dim(&attribution)
            )),
        }
    })
    .await
}

/// Reverse text using the built-in service
#[derive(Debug, Args)]
#[command(after_help = "\
Examples:
  hubbub reverse 'Grüße, Welt'")]
pub(crate) struct ReverseArgs {
    /// Text to reverse
    #[arg(required = true, allow_hyphen_values = true, value_parser = free_text())]
    text: Vec<String>,
}

/// Runs `hubbub reverse`.
pub(crate) async fn reverse(globals: &Globals, args: ReverseArgs) -> Result<(), Failure> {
    let params = json!({ "text": args.text.join(" ") });
    let hub = Runner::connect(globals, TokenUse::User).await?;
    hub.print(Op::Reverse, params, |reply: &TextReply, out| {
        out.line(&reply.text)
    })
    .await
}

/// The scope of a welcome message.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, ValueEnum)]
#[serde(rename_all = "lowercase")]
enum WelcomeScope {
    /// The server's message, shown to all new clients
    Server,
    /// This connection's message
    Me,
}

/// Show or set a welcome message
#[derive(Debug, Args)]
#[command(after_help = "\
Examples:
  hubbub welcome --scope server
  hubbub welcome --scope server 'Maintenance on Friday at 9'

Only admins can set the server's welcome message. Your own lasts only as long as the connection; to keep one, run \
hubbub --name bob and type /set welcome TEXT.")]
pub(crate) struct WelcomeArgs {
    /// New welcome message
    #[arg(allow_hyphen_values = true, value_parser = free_text())]
    text: Vec<String>,
    /// Which welcome message to show or set
    #[arg(long, value_enum, default_value = "me")]
    scope: WelcomeScope,
}

/// Runs `hubbub welcome`.
pub(crate) async fn welcome(globals: &Globals, args: WelcomeArgs) -> Result<(), Failure> {
    let params = json!({ "scope": args.scope, "text": joined(&args.text, " ") });
    let hub = Runner::connect(globals, TokenUse::User).await?;
    if args.scope == WelcomeScope::Server && !args.text.is_empty() {
        globals.login_as_operator(&hub.client).await?;
    }
    if args.scope == WelcomeScope::Me {
        print_notice(
            "this welcome message applies only to this connection; use --scope server for the \
             server's",
        );
    }

    hub.print(Op::Welcome, params, |reply: &TextReply, out| {
        match reply.text.as_str() {
            "" => out.text(&format!("{}\n", out.style.dim("no welcome message is set"))),
            text => out.line(text),
        }
    })
    .await
}

/// Show or set the name of this connection
#[derive(Debug, Args)]
#[command(after_help = "\
Examples:
  hubbub get name

A name lasts only as long as the connection. To use one for another command, run hubbub --name bob COMMAND.")]
pub(crate) struct NameArgs {
    /// New name
    new_name: Option<String>,
}

/// Runs `hubbub get name` and `hubbub set name`.
pub(crate) async fn name(globals: &Globals, args: NameArgs) -> Result<(), Failure> {
    if args.new_name.is_some() {
        print_notice("the name applies only to this connection; use --name with other commands");
    }
    let params = json!({ "name": args.new_name });
    let hub = Runner::connect(globals, TokenUse::User).await?;
    hub.print(Op::Name, params, |reply: &NameReply, out| {
        out.line(&reply.name)
    })
    .await
}
