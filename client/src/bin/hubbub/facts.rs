//! The subcommands that ask or set one thing: `whois`, `stats`, `create`, `topic`, `reverse`,
//! `welcome`.

use crate::connect::{Globals, Lost};
use crate::exit::Failure;
use crate::output::aside;
use crate::table::{facts, lasted};
use crate::words::free_text;
use clap::{Args, ValueEnum};
use hubbub_client::reply::{ClientInfo, NameReply, StatsReply, TextReply, TopicReply};
use hubbub_shared::encoding::escape::shown;
use hubbub_shared::encoding::text::quoted_list;
use serde_json::{json, Value};

/// Show what the hub knows of a client
#[derive(Debug, Args)]
#[command(after_help = "\
Examples:
  hubbub whois bob
  hubbub whois bob@alpha --json
  hubbub whois")]
pub struct WhoisArgs {
    /// The client's name, or NAME@SERVER in a cluster [default: this connection]
    #[arg(value_name = "NAME")]
    client: Option<String>,
}

/// `hubbub whois`
pub async fn whois(globals: &Globals, args: WhoisArgs) -> Result<(), Failure> {
    let (op, asked) = match args.client {
        Some(name) => ("whois", json!({ "name": name })),
        None => ("whoami", json!({})),
    };
    globals.ask(op, asked, |info: &ClientInfo, out| out.text(&facts(client_facts(info), out.style))).await
}

fn client_facts(info: &ClientInfo) -> Vec<(&'static str, String)> {
    let mut facts = vec![
        ("name", info.name.clone()),
        ("server", info.server.clone()),
        ("client_id", info.client_id.clone()),
        ("ip", info.ip.clone()),
        ("port", info.port.to_string()),
        ("connected_at", info.connected_at.clone()),
        ("duration", lasted(info.duration_s)),
        ("encoding", info.encoding.clone()),
        ("channels", quoted_list(&info.channels)),
        ("welcome", info.welcome.clone().unwrap_or_default()),
    ];
    if let Some(account) = &info.account {
        facts.insert(1, ("account", account.clone()));
    }
    let optional = [
        ("connections", info.connections.map(|n| format!("{n}, this is the latest"))),
        ("client", info.client.clone()),
        ("closed_at", info.closed_at.clone()),
        ("reason", info.reason.clone()),
        ("messages_in", info.messages_in.map(|n| n.to_string())),
        ("messages_out", info.messages_out.map(|n| n.to_string())),
    ];
    facts.extend(optional.into_iter().filter_map(|(key, value)| Some((key, value?))));
    facts
}

/// Show the counters of the server
#[derive(Debug, Args)]
#[command(after_help = "\
Examples:
  hubbub stats
  hubbub stats --json | jq .messages_out")]
pub struct StatsArgs {}

/// `hubbub stats`
pub async fn stats(globals: &Globals, _: StatsArgs) -> Result<(), Failure> {
    globals
        .ask("stats", (), |stats: &StatsReply, out| {
            let Ok(Value::Object(counters)) = serde_json::to_value(stats) else { return Ok(()) };
            let shown = counters.iter().map(|(key, value)| {
                let value = match (key.as_str(), value) {
                    ("uptime_s", Value::Number(n)) => lasted(n.as_f64().unwrap_or_default()),
                    (_, Value::String(text)) => text.clone(),
                    (_, other) => other.to_string(),
                };
                (key.strip_suffix("_s").unwrap_or(key), value)
            });
            out.text(&facts(shown, out.style))
        })
        .await
}

/// Create a channel that stays
#[derive(Debug, Args)]
#[command(after_help = "\
Examples:
  hubbub create ops
  hubbub create ops 'Builds and deployments'
  hubbub create alerts keep=30d     (each message is on disk first)")]
pub struct CreateArgs {
    /// The channel
    channel: String,
    /// How long its messages are kept, as keep=TIME, and its topic
    #[arg(allow_hyphen_values = true, value_parser = free_text())]
    topic: Vec<String>,
}

/// `hubbub create`
pub async fn create(globals: &Globals, args: CreateArgs) -> Result<(), Failure> {
    let said = format!("created {}\n", shown(&args.channel));
    // As at the hub's own prompt.
    let keep = args.topic.first().and_then(|word| word.strip_prefix("keep="));
    let mut asked = with_text(json!({ "channel": args.channel }), "topic", &args.topic[keep.iter().len()..]);
    if let Some(keep) = keep {
        asked["keep"] = json!(keep);
    }
    globals.ask("create", asked, |_: &Value, out| out.text(&said)).await
}

/// Delete a channel with its topic and history
#[derive(Debug, Args)]
#[command(after_help = "\
Example:
  hubbub delete ops

This is for admins, and for the account that created the channel.")]
pub struct DeleteArgs {
    /// The channel
    channel: String,
}

/// `hubbub delete`
pub async fn delete(globals: &Globals, args: DeleteArgs) -> Result<(), Failure> {
    let client = globals.connect_as_admin().await?;
    let said = format!("deleted {}\n", shown(&args.channel));
    globals
        .ask_on(client, "delete", json!({ "channel": args.channel }), |_: &Value, out| out.text(&said))
        .await
}

/// Show or set what a channel is about
#[derive(Debug, Args)]
#[command(after_help = "\
Examples:
  hubbub topic ops
  hubbub topic ops 'Builds and deployments'")]
pub struct TopicArgs {
    /// The channel
    channel: String,
    /// The new topic
    #[arg(allow_hyphen_values = true, value_parser = free_text())]
    topic: Vec<String>,
}

/// `hubbub topic`
pub async fn topic(globals: &Globals, args: TopicArgs) -> Result<(), Failure> {
    let asked = with_text(json!({ "channel": args.channel }), "topic", &args.topic);
    globals
        .ask("topic", asked, |reply: &TopicReply, out| {
            let by = match (&reply.set_by, &reply.set_at) {
                (Some(by), Some(at)) => format!("  (set by {} at {})", shown(by), shown(at)),
                _ => String::new(),
            };
            match reply.topic.as_str() {
                "" => out.text(&format!("{}\n", out.style.dim("no topic"))),
                topic => out.text(&format!("{}{}\n", shown(topic), out.style.dim(&by))),
            }
        })
        .await
}

/// Reverse a text
#[derive(Debug, Args)]
#[command(after_help = "\
Examples:
  hubbub reverse 'Grüße, Welt'")]
pub struct ReverseArgs {
    /// The text
    #[arg(required = true, allow_hyphen_values = true, value_parser = free_text())]
    text: Vec<String>,
}

/// `hubbub reverse`
pub async fn reverse(globals: &Globals, args: ReverseArgs) -> Result<(), Failure> {
    let asked = json!({ "text": args.text.join(" ") });
    globals
        .ask("reverse", asked, |reply: &TextReply, out| out.text(&format!("{}\n", shown(&reply.text))))
        .await
}

/// Whose welcome.
#[derive(Debug, Clone, Copy, PartialEq, Eq, ValueEnum)]
enum Scope {
    /// The server's, for all new clients
    Server,
    /// That of this connection
    Me,
}

/// Show or set a welcome
#[derive(Debug, Args)]
#[command(after_help = "\
Examples:
  hubbub welcome --scope server
  hubbub welcome --scope server 'Maintenance on Friday at 9'

Only admins can set the server's welcome. Your own lasts as long as the connection: to keep one, run hubbub --name bob and type /set welcome TEXT.")]
pub struct WelcomeArgs {
    /// The new greeting
    #[arg(allow_hyphen_values = true, value_parser = free_text())]
    text: Vec<String>,
    /// Whose greeting
    #[arg(long, value_enum, default_value = "me")]
    scope: Scope,
}

/// `hubbub welcome`
pub async fn welcome(globals: &Globals, args: WelcomeArgs) -> Result<(), Failure> {
    let scope = if args.scope == Scope::Server { "server" } else { "me" };
    let asked = with_text(json!({ "scope": scope }), "text", &args.text);
    let client = globals.connect(Lost::End).await?;
    if args.scope == Scope::Server && !args.text.is_empty() {
        globals.become_operator(&client).await?;
    }
    if args.scope == Scope::Me {
        aside(
            "this is your own welcome, which ends with this connection; use --scope server for the server's",
        );
    }
    globals
        .ask_on(client, "welcome", asked, |reply: &TextReply, out| match reply.text.as_str() {
            "" => out.text(&format!("{}\n", out.style.dim("no welcome is set"))),
            text => out.text(&format!("{}\n", shown(text))),
        })
        .await
}

/// Show or set the name of this connection
#[derive(Debug, Args)]
#[command(after_help = "\
Examples:
  hubbub get name

A name lasts as long as the connection: to use one for a command, run hubbub --name bob COMMAND.")]
pub struct NameArgs {
    /// The new name
    new: Option<String>,
}

/// `hubbub get name` and `hubbub set name`
pub async fn name(globals: &Globals, args: NameArgs) -> Result<(), Failure> {
    if args.new.is_some() {
        aside("a name ends with its connection; use --name for other commands");
    }
    let asked = with_text(json!({}), "name", args.new.as_slice());
    let client = globals.connect(Lost::End).await?;
    globals
        .ask_on(client, "name", asked, |reply: &NameReply, out| {
            out.text(&format!("{}\n", shown(&reply.name)))
        })
        .await
}

/// Adds the words of a text to the arguments of a command, unless there are none.
fn with_text(mut args: Value, key: &str, words: &[String]) -> Value {
    if !words.is_empty() {
        args[key] = json!(words.join(" "));
    }
    args
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_text_is_left_out_when_there_is_none() {
        assert_eq!(with_text(json!({"a": 1}), "t", &[]), json!({"a": 1}));
        assert_eq!(with_text(json!({}), "t", &["x".into(), "y".into()]), json!({"t": "x y"}));
        // An empty word is a text: it takes a topic away.
        assert_eq!(with_text(json!({}), "t", &[String::new()]), json!({"t": ""}));
    }
}
