//! Checks the `$sys.client.*` and `$sys.server.*` events that each subscriber (a watcher) receives.
//! They must be consistent with each other and eventually match the actual state.

use crate::faults::guarantees::{CLOSED_ONCE, CLUSTER_EVENTS, Violations};
use crate::faults::history::{Entry, History, Time};
use serde_json::Value;
use std::collections::HashMap;

/// The state of the cluster according to the events that one connection has received.
#[derive(Debug, Default)]
struct Watcher {
    /// The `id` of the last `subscribe` command.
    subscribe_id: Value,
    /// When that subscription was confirmed.
    since: Option<Time>,
    /// Whether each client is connected, keyed by client id.
    clients: HashMap<String, bool>,
    /// Whether each server is up, keyed by origin (an ID that changes on every restart).
    servers: HashMap<String, bool>,
}

#[derive(Debug, Default)]
pub(crate) struct EventChecker {
    watchers: HashMap<usize, Watcher>,
}

impl EventChecker {
    pub(crate) fn observe(
        &mut self,
        history: &History,
        at: Time,
        entry: &Entry,
        violations: &mut Violations,
    ) {
        match entry {
            Entry::Sent { conn, command }
                if command["op"] == "subscribe"
                    && command["channel"].to_string().starts_with("\"$sys.") =>
            {
                self.watchers.entry(*conn).or_default().subscribe_id = command["id"].clone();
            }
            Entry::Received { conn, object } => {
                let Some(watcher) = self.watchers.get_mut(conn) else {
                    return;
                };
                if object.get("ok").is_some() && object["re"] == watcher.subscribe_id {
                    watcher.since = Some(at);
                }
                let channel = object["channel"].as_str().unwrap_or_default();
                if let Some(event) = channel.strip_prefix("$sys.") {
                    let server = history.conns[conn].server;
                    if let Some((guarantee, reason)) = watcher.apply(event, &object["data"]) {
                        let details = format!(
                            "watcher {conn} of server {server}: {reason}: {event} {}",
                            object["data"]
                        );
                        violations.push(guarantee, at, details);
                    }
                }
            }
            Entry::Closed { conn, .. } => drop(self.watchers.remove(conn)),
            _ => {}
        }
    }

    /// Checks that every watcher's view matches the actual state.
    pub(crate) fn finish_round(
        &mut self,
        history: &History,
        at: Time,
        violations: &mut Violations,
    ) {
        for (conn, watcher) in &mut self.watchers {
            let Some(since) = watcher.since else {
                continue;
            };
            let server = history.conns[conn].server;
            let mut report = |details: String| {
                violations.push(
                    CLUSTER_EVENTS,
                    at,
                    format!("watcher {conn} of server {server} {details}"),
                );
            };
            for (client_conn, client) in &history.conns {
                let Some(id) = &client.client_id else {
                    continue;
                };
                let client_server = client.server;
                let opened = client.opened.as_secs_f64();
                let label = format!(
                    "client {client_conn} of server {client_server}, {id}, \
                     connected at {opened:.3} s"
                );
                match (client.closed, watcher.clients.get(id)) {
                    (None, None) if client.opened > since => {
                        report(format!("missed the opened event of {label}"))
                    }
                    // A client that connected and disconnected while its server was unreachable
                    // need not be reported.
                    (Some(_), None)
                        if client.opened > since
                            && !history.was_disrupted(server, client_server, client.opened) =>
                    {
                        report(format!("missed the opened event of {label}"));
                    }
                    (None, Some(false)) => {
                        report(format!("saw a spurious closed event for {label}"))
                    }
                    (Some(closed), Some(true)) => {
                        report(format!(
                            "missed the closed event at {:.3} s of {label}",
                            closed.as_secs_f64()
                        ));
                    }
                    _ => {}
                }
            }

            let is_running =
                |origin: &str| history.servers.values().any(|info| info.origin == origin);
            for (origin, up) in watcher
                .servers
                .iter()
                .filter(|(origin, up)| **up != is_running(origin))
            {
                report(format!(
                    "considers {origin} {}",
                    if *up { "up" } else { "down" }
                ));
            }

            watcher.clients.retain(|_, connected| *connected);
            watcher.servers.retain(|_, up| *up);
        }
    }
}

impl Watcher {
    /// Applies an event. If it contradicts earlier events, returns the violated guarantee and a
    /// description.
    fn apply(
        &mut self,
        event: &str,
        data: &Value,
    ) -> Option<(crate::faults::guarantees::Guarantee, &'static str)> {
        let id = |key: &str| data[key].as_str().unwrap_or_default().to_owned();
        match event {
            "client.opened" => (self.clients.insert(id("client_id"), true) == Some(true))
                .then_some((CLUSTER_EVENTS, "opened twice")),
            "client.closed" => {
                let previous = self.clients.insert(id("client_id"), false);
                (previous == Some(false)).then_some((CLOSED_ONCE, "closed twice"))
            }
            "server.joined" => (self.servers.insert(id("origin"), true) == Some(true))
                .then_some((CLUSTER_EVENTS, "joined twice")),
            "server.left" | "server.down" => (self.servers.insert(id("origin"), false)
                == Some(false))
            .then_some((CLUSTER_EVENTS, "left twice")),
            _ => None,
        }
    }
}
