//! Hubs that share a PostgreSQL database: one history, one order, and what happens when machines die. What holds for every store
//! is in the suite `storage`.

#![allow(clippy::unwrap_used)]

#[allow(dead_code)]
#[path = "../cluster/library.rs"]
mod library;

mod failover;
mod moving;
mod order;
mod publishing;
mod resuming;
mod sharing;
mod trouble;

use hubbub_tests::{hub, wait, Client, Cluster, Encoding, Hub};
use serde_json::{json, Value};
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};

/// A server with this database, where `logs.>` is kept.
fn with_postgres(url: &str, hub: hub::Builder) -> hub::Builder {
    hub.args(["--store", url, "--keep", "logs.>=forever"])
}

/// Three of them.
fn start_cluster(url: &str) -> Cluster {
    let url = url.to_owned();
    let cluster = Cluster::with(3, move |_, hub| with_postgres(&url, hub));
    cluster.wait_joined();
    cluster
}

fn subscriber(hub: &Hub, args: &str) -> Client {
    let mut client = hub.client(Encoding::Json);
    client.call(&format!("subscribe {args}")).ok();
    client
}

/// The payloads of a channel's last hour.
fn history(hub: &Hub, channel: &str) -> Vec<Value> {
    let events = subscriber(hub, &format!("{channel} since=1h")).drain_events();
    events.iter().filter_map(|event| event.json.get("data").cloned()).collect()
}

/// A publish to `logs.shop` whose text is its key.
fn keyed_publish(text: &str) -> Value {
    json!({"op": "publish", "channel": "logs.shop", "data": text, "once": text})
}

/// Repeats such a publish until it is taken, and returns its number.
fn publish_with_retry(client: &mut Client, text: &str) -> u64 {
    let accepted = wait::within(3 * wait::DEFAULT_TIMEOUT, || {
        let reply = client.call_json(keyed_publish(text));
        let seq = reply.raw_json()["ok"]["seq"].as_u64();
        assert!(seq.is_some() || reply.error().1.contains("try again later"), "{reply:?}");
        seq
    });
    accepted.expect("the database is back")
}

/// Waits until a server promises this, and returns its health.
fn wait_for_durability(hub: &Hub, promise: &str) -> Value {
    let health = || hub.http("GET /v1/health", &[], "").ok();
    wait::until(promise, || Some(health()).filter(|health| health["store"]["promise"] == promise))
}

/// What publishing threads share with their test.
#[derive(Default)]
struct Load {
    is_stopped: AtomicBool,
    published: AtomicU64,
}

/// Ends the load when it is dropped, also by a test that fails.
struct LoadGuard<'a>(&'a Load);

impl Load {
    /// Publishes until the load is over. Returns the numbers and the texts.
    fn publish(&self, publisher: usize, mut publish_one: impl FnMut(&str) -> u64) -> Vec<(u64, String)> {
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
    /// Waits for so many more messages.
    fn wait_for_messages(&self, messages: u64) {
        let count = || self.0.published.load(Ordering::Relaxed);
        let target = count() + messages;
        wait::within(3 * wait::DEFAULT_TIMEOUT, || (count() >= target).then_some(())).expect("more messages");
    }
}

impl Drop for LoadGuard<'_> {
    fn drop(&mut self) {
        self.0.is_stopped.store(true, Ordering::Relaxed);
    }
}
