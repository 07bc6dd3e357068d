//! Commands that inspect or control the server itself.

use super::context::{Call, Outcome, OwnedCall, Result, Server, reply_done};
use hubbub_broker::quota::memory;
use hubbub_broker::{Now, Principal};
use hubbub_shared::encoding::text;
use hubbub_shared::protocol::command::{
    ArgKind, COMMANDS, CommandSpec, Encodings, two_word_aliases,
};
use hubbub_shared::protocol::error::ProtocolError;
use hubbub_shared::protocol::help::{BASICS, find_topic, topic_names};
use hubbub_shared::protocol::reply::{
    CommandHelp, HelpReply, ParseReply, PongReply, Reply, ServersReply, StatsReply,
};
use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

/// The default time allowed for a drain (a graceful shutdown), during which clients receive their
/// queued output.
pub const DEFAULT_DRAIN_TIMEOUT: Duration = Duration::from_secs(5);
/// The longest drain timeout that an operator may request.
const MAX_DRAIN_TIMEOUT: Duration = Duration::from_secs(3600);

/// Describes a command, or lists those of a topic or all of them. Without an argument, a text
/// client gets the basic commands, and a JSON client gets all.
pub(super) fn help(call: Call<'_>) -> Result<Outcome> {
    let is_text = call.caller.uses_text_protocol();
    let excluded = if is_text {
        Encodings::JsonOnly
    } else {
        Encodings::TextOnly
    };
    let is_available = |spec: &&CommandSpec| spec.encodings != excluded;
    let word = call.command.text("command")?.unwrap_or_default();
    let word = word.trim().trim_start_matches('/');

    let commands = if word.is_empty() && is_text {
        BASICS.iter().map(|op| brief_help(op.spec())).collect()
    } else if word.is_empty() || word.eq_ignore_ascii_case("all") {
        COMMANDS
            .iter()
            .filter(is_available)
            .map(full_help)
            .collect()
    } else if let Some(topic) = find_topic(word) {
        let specs = topic.iter().map(|op| op.spec());
        specs.filter(is_available).map(full_help).collect()
    } else if two_word_aliases(word).next().is_some() {
        two_word_aliases(word)
            .map(|(_, spec)| full_help(spec))
            .collect()
    } else {
        let spec =
            CommandSpec::find(word).ok_or_else(|| CommandSpec::unknown_command_error(word))?;
        vec![full_help(spec)]
    };
    Ok(Outcome::Reply(Reply::Help(HelpReply {
        commands,
        topics: topic_names(),
    })))
}

/// Translates a line of the text protocol into the name and the arguments of a JSON command, so that
/// a JSON client needs no parser of its own for what its user types.
pub(super) fn parse(call: Call<'_>) -> Result<Outcome> {
    let line = call.command.required("line")?;
    let command = text::parse(&line)?;
    let mut args = BTreeMap::new();
    for arg in command.spec.args.iter().filter(|arg| command.has(arg.name)) {
        let value = match arg.kind {
            ArgKind::Words => command.words(arg.name)?.into(),
            _ => command.required(arg.name)?.into(),
        };
        args.insert(arg.name.to_owned(), value);
    }
    let op = command.spec.name.to_owned();
    Ok(Outcome::Reply(Reply::Parse(ParseReply { op, args })))
}

fn full_help(spec: &CommandSpec) -> CommandHelp {
    CommandHelp {
        name: spec.name.to_owned(),
        aliases: spec.aliases.iter().map(|a| (*a).to_owned()).collect(),
        usage: spec.usage.to_owned(),
        description: spec.about.to_owned(),
        arguments: spec.args.iter().map(|a| a.name.to_owned()).collect(),
    }
}

/// Returns a command's help without the details, which follow the description's first semicolon.
fn brief_help(spec: &CommandSpec) -> CommandHelp {
    let mut help = full_help(spec);
    if let Some(end) = help.description.find(';') {
        help.description.truncate(end);
    }
    help
}

pub(super) fn servers(call: Call<'_>) -> Result<Outcome> {
    let servers = call.server.cluster.list(&call.server.broker, call.turn.now);
    let store = call.server.store.health();
    let reply = ServersReply { servers, store };
    Ok(Outcome::Reply(Reply::Servers(reply)))
}

/// Replies once all earlier commands of the connection have completed, including publishes that are
/// waiting for a commit.
pub(super) async fn ping(call: Arc<OwnedCall>) -> Result<Reply> {
    call.until(|client| !client.has_pipeline()).await?;
    Ok(Reply::Pong(PongReply {
        pong: true,
        server_time: Now::read().wall,
    }))
}

pub(super) fn stats(call: Call<'_>) -> Result<Outcome> {
    let Server {
        broker, cluster, ..
    } = &**call.server;
    let counters = &broker.counters;
    let (gossip_bytes_in, gossip_bytes_out) = cluster.gossip_bytes();
    let (services, requests_open, requests_total) = call.server.services.counts();
    let is_operator = *call.caller.principal() == Principal::Operator;
    Ok(Outcome::Reply(Reply::Stats(Box::new(StatsReply {
        server: broker.name.clone(),
        version: env!("CARGO_PKG_VERSION").to_owned(),
        pid: std::process::id(),
        uptime_s: cluster.uptime_s(call.turn.now),
        clients: broker.clients.count() as u64,
        clients_total: counters.clients_total.get(),
        clients_refused: counters.clients_rejected.get(),
        channels: broker.channels.count() as u64,
        subscriptions: broker.channels.subscription_count(),
        patterns: broker.channels.matcher.len(),
        messages_in: counters.messages_in.get(),
        messages_out: counters.messages_out.get(),
        bytes_in: counters.bytes_in.get(),
        bytes_out: counters.bytes_out.get(),
        slow_consumers: counters.slow_consumers.get(),
        errors: counters.errors.get(),
        services,
        requests_open,
        requests_total,
        history_bytes: broker.channels.history.memory(),
        memory_bytes: memory::used() as u64,
        peers: cluster.peers.all().len() as u64,
        gossip_bytes_in,
        gossip_bytes_out,
        link_bytes_in: counters.link_bytes_in.get(),
        link_bytes_out: counters.link_bytes_out.get(),
        paging: call.server.paging_health().err().unwrap_or("ok").to_owned(),
        setup_url: is_operator.then(|| call.server.setup_url()).flatten(),
        redacted: false,
    }))))
}

pub(super) fn drain(call: Call<'_>) -> Result<Outcome> {
    let timeout_ms = call.command.number("deadline_ms")?;
    let timeout = timeout_ms.map_or(DEFAULT_DRAIN_TIMEOUT, Duration::from_millis);
    if timeout > MAX_DRAIN_TIMEOUT {
        let max_ms = MAX_DRAIN_TIMEOUT.as_millis();
        let message = format!("deadline_ms must be at most {max_ms}");
        return Err(ProtocolError::bad_argument(message));
    }
    let actor = call.caller.actor();
    log::info!(
        by = actor.id.as_str(), within_ms = timeout.as_millis() as u64;
        "drain requested"
    );
    call.server.request_drain(timeout);
    let name = &call.server.cluster.name;
    reply_done(format!(
        "{name} is draining, within {} ms",
        timeout.as_millis()
    ))
}
