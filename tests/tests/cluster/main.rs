//! Several real servers that behave as one hub: how they find each other, what clients see of it, and
//! what is left of it when servers die, hang, restart, or cannot reach each other.

#![allow(clippy::unwrap_used)] // a test that unwraps what is not there fails, as it should

mod access;
mod answers;
mod asking;
mod catching_up;
mod crashes;
mod deleting;
mod discovery;
mod intruders;
mod library;
mod load;
mod losses;
mod messages;
mod partitions;
mod repeating;
mod requests;
mod rolling;
mod schedules;
mod secrets;

use hubbub_tests::network as namespaces;
use hubbub_tests::{wait, Client, Cluster, Encoding, Event};
use std::collections::HashMap;
use std::time::Duration;

/// Waits until every server knows a client, given as `name@server`.
fn wait_resolvable(cluster: &Cluster, name: &str) {
    for hub in cluster.hubs() {
        let mut client = hub.client(Encoding::Text);
        wait::until(&format!("{name} to be known"), || {
            client.call(&format!("whois {name}")).lines().last().unwrap().starts_with("ok").then_some(())
        });
        let bare = name.split('@').next().unwrap();
        // The directory knows it too, by which bare names are found.
        wait::until(&format!("{bare} to be known"), || {
            let reply = client.call(&format!("whois {bare}"));
            (!reply.lines().last().unwrap().starts_with("error no-such")).then_some(())
        });
    }
}

/// The events that a watcher of `$sys` channels was sent so far, as `channel name`.
fn sys_events(watcher: &mut Client) -> Vec<String> {
    let describe = |event: hubbub_tests::Event| {
        let channel = event.get("channel").as_str().unwrap().to_owned();
        format!("{channel} {}", event.get("data")["name"].as_str().unwrap())
    };
    watcher.drain_events().into_iter().filter(Event::is_message).map(describe).collect()
}

/// Prints how long something took; `cargo test -- --nocapture` shows it.
fn report_time(label: &str, time: Duration) {
    println!("{label}: {time:?}");
}

/// What a subscriber has heard of each origin's messages of each channel: never the same twice.
#[derive(Debug, Default)]
struct SequenceTracker {
    last: HashMap<(String, String), u64>,
    /// How many are missing between those that came.
    missed: u64,
}

impl SequenceTracker {
    fn record(&mut self, event: &Event) {
        let field = |key: &str| event.get(key).as_str().unwrap().to_owned();
        let seq = event.get("seq").as_u64().unwrap();
        let last = self.last.entry((field("origin"), field("channel"))).or_insert(seq - 1);
        assert!(seq > *last, "a duplicate, or out of order: {event:?} after {last}");
        self.missed += seq - *last - 1;
        *last = seq;
    }
}
