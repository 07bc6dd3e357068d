//! Checks replies and disconnects: every command gets exactly one timely reply, and every close
//! carries a reason.

use crate::faults::delivery::DeliveryChecker;
use crate::faults::guarantees::{
    CLOSING_AFTER_QUEUED_DATA, CLOSING_IS_LAST, CLOSING_REASON, CLOSING_RETRY_DELAY,
    CLOSING_SUGGESTS_PEERS, DRAIN_COMPLETES_REQUESTS, Guarantee, LIST_DEADLINE, ONE_REPLY,
    REQUEST_DEADLINE, REQUEST_FAILOVER, SUBSCRIBE_DEADLINE, Violations,
};
use crate::faults::history::{Conn, Entry, Fault, History, Time};
use serde_json::Value;
use std::collections::{BTreeMap, HashMap, HashSet};
use std::time::Duration;

/// Generous margin added to every time limit for slow machines.
const SLACK: Duration = Duration::from_secs(8);
/// If a command was sent less than this long before a graceful shutdown (a drain) began, the server
/// may never have read it.
const DRAIN_RACE_WINDOW: Duration = Duration::from_secs(2);

/// Commands that gather a list from all servers.
const LIST_COMMANDS: [&str; 5] = ["clients", "channels", "who", "services", "history"];

#[derive(Debug)]
struct PendingCommand {
    sent_at: Time,
    command: Value,
}

/// A client that provides a service.
#[derive(Debug)]
struct Provider {
    service: String,
    /// When the `serve` command was confirmed.
    since: Option<Time>,
}

#[derive(Debug, Default)]
pub(crate) struct ReplyChecker {
    /// Commands awaiting a reply, keyed by connection and `id`.
    pending: BTreeMap<(usize, u64), PendingCommand>,
    /// The publishes that were still unacknowledged when a draining server closed their connection,
    /// as `(connection, id, close time)`.
    unacked_publishes: Vec<(usize, u64, Time)>,
    providers: HashMap<usize, Provider>,
    /// The highest `id` that has been answered on each connection, and the time of that reply.
    latest_replies: HashMap<usize, (u64, Time)>,
    /// The `data` of each request that has reached a provider.
    forwarded_requests: HashSet<Value>,
}

impl ReplyChecker {
    pub(crate) fn observe(
        &mut self,
        history: &History,
        at: Time,
        entry: &Entry,
        violations: &mut Violations,
    ) {
        match entry {
            Entry::Sent { conn, command } => {
                if command["op"] == "serve" {
                    let service = command["service"].as_str().unwrap_or_default().to_owned();
                    self.providers.insert(
                        *conn,
                        Provider {
                            service,
                            since: None,
                        },
                    );
                }
                let id = command["id"].as_u64().unwrap_or_default();
                self.pending.insert(
                    (*conn, id),
                    PendingCommand {
                        sent_at: at,
                        command: command.clone(),
                    },
                );
            }
            Entry::Received { conn, object } => {
                let client = &history.conns[conn];
                if client
                    .closing
                    .as_ref()
                    .is_some_and(|(closed_at, _)| *closed_at < at)
                {
                    violations.push(
                        CLOSING_IS_LAST,
                        at,
                        format!("client {conn} received {object} after `closing`"),
                    );
                } else if object["event"] == "closing" {
                    check_closing(history, client, at, object, violations);
                } else if object["event"] == "request" {
                    self.forwarded_requests.insert(object["data"].clone());
                } else if object.get("re").is_some() {
                    self.on_reply(history, at, *conn, object, violations);
                }
            }
            Entry::Closed { conn, by_client } => {
                self.providers.remove(conn);
                self.on_disconnect(history, at, *conn, *by_client, violations);
            }
            _ => {}
        }
    }

    fn on_reply(
        &mut self,
        history: &History,
        at: Time,
        conn: usize,
        object: &Value,
        violations: &mut Violations,
    ) {
        // In a reply, `re` is the `id` of the command.
        let pending = object["re"]
            .as_u64()
            .and_then(|id| self.pending.remove(&(conn, id)));
        let Some(pending) = pending else {
            violations.push(
                ONE_REPLY,
                at,
                format!("client {conn} received an unsolicited or duplicate reply: {object}"),
            );
            return;
        };

        let id = object["re"].as_u64().unwrap_or_default();
        let latest = self.latest_replies.entry(conn).or_insert((id, at));
        if id > latest.0 {
            *latest = (id, at);
        }

        let server = history.conns[&conn].server;
        let op = pending.command["op"].as_str().unwrap_or_default();
        match op {
            "serve" => {
                self.providers
                    .entry(conn)
                    .and_modify(|p| p.since = object.get("ok").map(|_| at));
            }
            "request" => self.check_request(history, at, server, &pending, object, violations),
            _ => {}
        }

        let time_limit: Option<(Guarantee, Duration)> = match op {
            "subscribe" => Some((SUBSCRIBE_DEADLINE, Duration::from_millis(250))),
            "request" => {
                let limit = pending.command["timeout_ms"].as_u64().unwrap_or(5000);
                Some((REQUEST_DEADLINE, Duration::from_millis(limit)))
            }
            op if LIST_COMMANDS.contains(&op) => Some((LIST_DEADLINE, Duration::from_secs(1))),
            _ => None,
        };
        let elapsed = at - pending.sent_at;
        let was_paused = history.had_fault(server, &[Fault::Pause, Fault::Hang], pending.sent_at);
        if let Some((guarantee, _)) =
            time_limit.filter(|(_, limit)| elapsed > *limit + SLACK && !was_paused)
        {
            violations.push(
                guarantee,
                at,
                format!(
                    "client {conn} waited {elapsed:?} for the reply to {}",
                    pending.command
                ),
            );
        }
    }

    /// Checks the reply to a request. A request must succeed if a provider was registered and
    /// reachable the whole time.
    fn check_request(
        &self,
        history: &History,
        at: Time,
        server: usize,
        pending: &PendingCommand,
        object: &Value,
        violations: &mut Violations,
    ) {
        let describe = || {
            format!(
                "a client of server {server} sent {} and received {object}",
                pending.command
            )
        };
        if let Some(ok) = object.get("ok") {
            if ok["data"] != pending.command["data"] {
                violations.push(REQUEST_FAILOVER, at, describe());
            }
            return;
        }

        let is_available = |(conn, provider): (&usize, &Provider)| {
            let provider_server = history.conns[conn].server;
            // A new service takes a moment to propagate to the other servers.
            let is_propagated = provider
                .since
                .is_some_and(|since| since + SLACK < pending.sent_at);
            provider.service == pending.command["service"]
                && is_propagated
                && !history.was_disrupted(server, provider_server, pending.sent_at)
        };
        if let Some((conn, _)) = self
            .providers
            .iter()
            .find(|provider| is_available(*provider))
        {
            violations.push(
                REQUEST_FAILOVER,
                at,
                format!(
                    "{}, although client {conn} provides the service",
                    describe()
                ),
            );
        }
    }

    fn on_disconnect(
        &mut self,
        history: &History,
        at: Time,
        conn: usize,
        by_client: bool,
        violations: &mut Violations,
    ) {
        let client = &history.conns[&conn];
        let latest_reply = self.latest_replies.remove(&conn);
        let mut outstanding = Vec::new();
        self.pending.retain(|(owner, id), pending| {
            if *owner == conn {
                outstanding.push((*id, pending.sent_at, pending.command.clone()));
            }
            *owner != conn
        });

        if by_client || history.termination_time(Fault::Kill, client).is_some() {
            return;
        }
        if client.closing.is_none() {
            violations.push(
                CLOSING_AFTER_QUEUED_DATA,
                at,
                format!(
                    "client {conn} of server {} was disconnected without `closing`",
                    client.server
                ),
            );
            return;
        }

        // Use the start of the drain, since the client may have noticed the close much later.
        let drain_started = history.termination_time(Fault::Drain, client).unwrap_or(at);
        for (id, sent_at, command) in outstanding {
            let was_paused =
                history.had_fault(client.server, &[Fault::Pause, Fault::Hang], sent_at);
            let was_forwarded =
                command["op"] == "request" && self.forwarded_requests.contains(&command["data"]);
            // A slow server that was still answering earlier commands may not have read this one.
            let was_queued = !was_forwarded
                && latest_reply.is_some_and(|(answered, answered_at)| {
                    answered < id && answered_at + DRAIN_RACE_WINDOW >= drain_started
                });
            if sent_at + DRAIN_RACE_WINDOW < drain_started && !was_paused && !was_queued {
                let details = format!(
                    "client {conn} sent {command} at {sent_at:.3?}, but was disconnected \
                     before a reply"
                );
                violations.push(DRAIN_COMPLETES_REQUESTS, at, details);
            } else if command["op"] == "publish" {
                self.unacked_publishes.push((conn, id, at));
            }
        }
    }

    /// Returns the number of commands awaiting a reply on open connections.
    pub(crate) fn pending_count(&self) -> usize {
        self.pending.len()
    }

    pub(crate) fn finish_round(
        &mut self,
        delivery: &DeliveryChecker,
        at: Time,
        violations: &mut Violations,
    ) {
        for ((conn, _), pending) in &self.pending {
            let command = &pending.command;
            let sent_at = pending.sent_at;
            violations.push(
                ONE_REPLY,
                at,
                format!("client {conn} received no reply to {command}, sent at {sent_at:.3?}"),
            );
        }
        for (conn, id, at) in self
            .unacked_publishes
            .drain(..)
            .filter(|(_, id, _)| delivery.was_received(*id))
        {
            let details = format!(
                "message {id} was delivered, but client {conn} was disconnected before the reply"
            );
            violations.push(ONE_REPLY, at, details);
        }
    }
}

/// Checks that a `closing` event was caused by a drain, and that its reconnect delay (`retry_ms`)
/// and suggested servers (`alternate_servers`) are valid.
fn check_closing(
    history: &History,
    client: &Conn,
    at: Time,
    closing: &Value,
    violations: &mut Violations,
) {
    let server = client.server;
    let mut report = |guarantee, reason: &str| {
        violations.push(
            guarantee,
            at,
            format!("a client of server {server} received {closing}: {reason}"),
        );
    };
    if closing["code"] != "draining" || history.termination_time(Fault::Drain, client).is_none() {
        report(CLOSING_REASON, "no injected fault explains the close");
        return;
    }
    if closing.get("text").is_some() {
        return; // the text encoding has no `retry_ms` or `alternate_servers`
    }

    let suggested: Vec<&str> = closing["alternate_servers"]
        .as_array()
        .into_iter()
        .flatten()
        .filter_map(Value::as_str)
        .collect();
    let retry = closing["retry_ms"].as_u64().unwrap_or(u64::MAX);
    let is_in_range = if suggested.is_empty() {
        (200..=1500).contains(&retry)
    } else {
        retry < 200
    };
    if !is_in_range {
        report(CLOSING_RETRY_DELAY, "retry_ms is out of range");
    }

    let peers = history.servers.iter().filter(|(peer, _)| **peer != server);
    let peers: Vec<(usize, &str)> = peers
        .map(|(peer, info)| (*peer, info.addr.as_str()))
        .collect();
    for addr in &suggested {
        match peers.iter().find(|(_, peer)| peer == addr) {
            None => report(
                CLOSING_SUGGESTS_PEERS,
                &format!("{addr} is not the address of a peer"),
            ),
            Some((peer, _)) if history.is_known_dead(*peer, at) => {
                report(
                    CLOSING_SUGGESTS_PEERS,
                    &format!("{addr} has been down for a long time"),
                );
            }
            Some(_) => {}
        }
    }
    let reachable = peers
        .iter()
        .any(|(peer, _)| history.should_reach(server, *peer, at));
    if suggested.is_empty() && reachable {
        report(
            CLOSING_SUGGESTS_PEERS,
            "`alternate_servers` is empty although peers are reachable",
        );
    }
}
