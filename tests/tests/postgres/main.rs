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
fn on(url: &str, hub: hub::Builder) -> hub::Builder {
    hub.args(["--store", url, "--keep", "logs.>=forever"])
}

/// Three of them.
fn cluster(url: &str) -> Cluster {
    let url = url.to_owned();
    let cluster = Cluster::with(3, move |_, hub| on(&url, hub));
    cluster.wait_joined();
    cluster
}

fn subscriber(hub: &Hub, to: &str) -> Client {
    let mut client = hub.client(Encoding::Json);
    client.ask(&format!("subscribe {to}")).ok();
    client
}

/// The payloads of a channel's last hour.
fn history(hub: &Hub, channel: &str) -> Vec<Value> {
    let events = subscriber(hub, &format!("{channel} since=1h")).events_so_far();
    events.iter().filter_map(|event| event.json.get("data").cloned()).collect()
}

/// A publish to `logs.shop` whose text is its key.
fn keyed(text: &str) -> Value {
    json!({"op": "publish", "channel": "logs.shop", "data": text, "once": text})
}

/// Repeats such a publish until it is taken, and returns its number.
fn insist(client: &mut Client, text: &str) -> u64 {
    let taken = wait::within(3 * wait::PATIENCE, || {
        let reply = client.ask_object(keyed(text));
        let seq = reply.whole()["ok"]["seq"].as_u64();
        assert!(seq.is_some() || reply.refusal().1.contains("try again later"), "{reply:?}");
        seq
    });
    taken.expect("the database is back")
}

/// Waits until a server promises this, and returns its health.
fn promises(hub: &Hub, promise: &str) -> Value {
    let health = || hub.http("GET /v1/health", &[], "").ok();
    wait::until(promise, || Some(health()).filter(|health| health["store"]["promise"] == promise))
}

/// What publishing threads share with their test.
#[derive(Default)]
struct Load {
    is_over: AtomicBool,
    published: AtomicU64,
}

/// Ends the load when it is dropped, also by a test that fails.
struct Running<'a>(&'a Load);

impl Load {
    /// Publishes until the load is over. Returns the numbers and the texts.
    fn publish(&self, publisher: usize, mut one: impl FnMut(&str) -> u64) -> Vec<(u64, String)> {
        let mut all = Vec::new();
        while !self.is_over.load(Ordering::Relaxed) {
            let text = format!("{publisher}-{}", all.len() + 1);
            all.push((one(&text), text));
            self.published.fetch_add(1, Ordering::Relaxed);
        }
        all
    }
}

impl Running<'_> {
    /// Waits for so many more messages.
    fn more(&self, messages: u64) {
        let count = || self.0.published.load(Ordering::Relaxed);
        let until = count() + messages;
        wait::within(3 * wait::PATIENCE, || (count() >= until).then_some(())).expect("more messages");
    }
}

impl Drop for Running<'_> {
    fn drop(&mut self) {
        self.0.is_over.store(true, Ordering::Relaxed);
    }
}
