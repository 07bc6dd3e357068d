//! Servers that share a PostgreSQL database: common history, global ordering and failover.
//!
//! Behavior common to all stores is tested in the `storage` suite.

mod failover;
mod faults;
mod maintenance;
mod migration;
mod ordering;
mod outages;
mod publications;
mod readiness;
mod shared_state;
mod sql_publish;
mod watchdog;

use hubbub_tests::{Client, Cluster, Encoding, Hub, hub, wait};
use serde_json::{Value, json};
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};

/// Configures a server to use the database at `url` and to make the channels `logs.>` durable.
fn with_postgres(url: &str, hub: hub::Builder) -> hub::Builder {
    hub.args(["--store", url, "--keep", "logs.>=forever"])
}

/// Starts a three-server cluster on the database at `url`.
fn start_cluster(url: &str) -> Cluster {
    let url = url.to_owned();
    let cluster = Cluster::with(3, move |_, hub| with_postgres(&url, hub));
    cluster.wait_joined();
    cluster
}

/// Connects a client and subscribes it. `args` are the arguments of the `subscribe` command.
fn subscriber(hub: &Hub, args: &str) -> Client {
    let mut client = hub.client(Encoding::Json);
    client.call(&format!("subscribe {args}")).ok();
    client
}

/// Returns the payloads published to `channel` in the last hour.
fn history(hub: &Hub, channel: &str) -> Vec<Value> {
    let events = subscriber(hub, &format!("{channel} since=1h")).drain_events();
    events
        .iter()
        .filter_map(|event| event.json.get("data").cloned())
        .collect()
}

/// Returns a command that publishes `text` to `logs.shop`, with `text` as its idempotency key
/// (`once`).
fn keyed_publish(text: &str) -> Value {
    json!({"op": "publish", "channel": "logs.shop", "data": text, "once": text})
}

/// Retries [`keyed_publish`] until it succeeds, and returns the sequence number.
fn publish_with_retry(client: &mut Client, text: &str) -> u64 {
    let accepted = wait::within(3 * wait::DEFAULT_TIMEOUT, || {
        let reply = client.call_json(keyed_publish(text));
        let seq = reply.raw_json()["ok"]["seq"].as_u64();
        let is_retryable = |message: &str| message.contains("try again later");
        assert!(seq.is_some() || is_retryable(&reply.error().1), "{reply:?}");
        seq
    });
    accepted.expect("the database did not recover")
}

/// Waits until the health endpoint reports the given durability `level`, and
/// returns the response.
fn wait_for_durability(hub: &Hub, level: &str) -> Value {
    let health = || hub.http("GET /v1/health", &[], "").ok();
    wait::until(level, || {
        Some(health()).filter(|health| health["store"]["durability"] == level)
    })
}

/// State shared between a test and its publisher threads.
#[derive(Default)]
struct Load {
    is_stopped: AtomicBool,
    published: AtomicU64,
}

/// Stops the publishers when dropped, so that a failing test does not hang.
struct LoadGuard<'a>(&'a Load);

impl Load {
    /// Calls `publish_one` until the load is stopped. Returns each message's sequence number and
    /// payload.
    fn publish(
        &self,
        publisher: usize,
        mut publish_one: impl FnMut(&str) -> u64,
    ) -> Vec<(u64, String)> {
        let mut acknowledged = Vec::new();
        while !self.is_stopped.load(Ordering::Relaxed) {
            let text = format!("{publisher}-{}", acknowledged.len() + 1);
            acknowledged.push((publish_one(&text), text));
            self.published.fetch_add(1, Ordering::Relaxed);
        }
        acknowledged
    }
}

impl LoadGuard<'_> {
    /// Waits until `messages` more messages have been published.
    fn wait_for_messages(&self, messages: u64) {
        let count = || self.0.published.load(Ordering::Relaxed);
        let target = count() + messages;
        wait::within(3 * wait::DEFAULT_TIMEOUT, || {
            (count() >= target).then_some(())
        })
        .expect("publishers made no progress");
    }
}

impl Drop for LoadGuard<'_> {
    fn drop(&mut self) {
        self.0.is_stopped.store(true, Ordering::Relaxed);
    }
}
