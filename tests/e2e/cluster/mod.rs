//! Clusters of real servers: discovery, cross-server messaging, and behavior under crashes, hangs,
//! restarts and network partitions.

mod access;
mod channel_deletion;
mod failures;
pub(crate) mod library;
mod link_congestion;
mod membership;
mod messaging;
mod proxy_protocol;
mod queries;

use hubbub_tests::{Client, Cluster, Encoding, Event, wait};
use std::collections::HashMap;
use std::time::Duration;

/// Waits until every server can resolve `name`, which has the form `client@server`.
fn wait_resolvable(cluster: &Cluster, name: &str) {
    for hub in cluster.hubs() {
        let mut client = hub.client(Encoding::Text);
        wait::until(&format!("{name} to be resolvable"), || {
            client
                .call(&format!("whois {name}"))
                .lines()
                .last()
                .unwrap()
                .starts_with("ok")
                .then_some(())
        });
        let short_name = name.split('@').next().unwrap();
        // A name without `@server` is resolved through a separate table, which may be updated
        // later.
        wait::until(&format!("{short_name} to be resolvable"), || {
            let reply = client.call(&format!("whois {short_name}"));
            (!reply.lines().last().unwrap().starts_with("error no-such")).then_some(())
        });
    }
}

/// Returns the `$sys` events that `watcher` has received so far, each formatted as `channel name`.
fn sys_events(watcher: &mut Client) -> Vec<String> {
    let describe = |event: hubbub_tests::Event| {
        let channel = event.get("channel").as_str().unwrap().to_owned();
        format!("{channel} {}", event.get("data")["name"].as_str().unwrap())
    };
    watcher
        .drain_events()
        .into_iter()
        .filter(Event::is_message)
        .map(describe)
        .collect()
}

/// Prints a measured duration. Run `cargo test -- --nocapture` to see it.
fn report_time(label: &str, time: Duration) {
    println!("{label}: {time:?}");
}

/// Tracks sequence numbers per channel and origin (the server process that assigned them). Panics
/// on duplicate or reordered messages.
#[derive(Debug, Default)]
struct SequenceTracker {
    last_seq: HashMap<(String, String), u64>,
    /// The number of messages skipped between received ones.
    missed: u64,
}

impl SequenceTracker {
    fn record(&mut self, event: &Event) {
        let field = |key: &str| event.get(key).as_str().unwrap().to_owned();
        let seq = event.get("seq").as_u64().unwrap();
        let last = self
            .last_seq
            .entry((field("origin"), field("channel")))
            .or_insert(seq - 1);
        assert!(
            seq > *last,
            "duplicate or reordered message: {event:?} after {last}"
        );
        self.missed += seq - *last - 1;
        *last = seq;
    }
}
