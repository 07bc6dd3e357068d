//! A durable channel has a single order across all servers, and every subscriber receives all of
//! its messages.

use crate::cluster::library::{TimedStream, library_client};
use crate::postgres::{Load, LoadGuard, history, publish_with_retry, start_cluster};
use futures::executor::block_on;
use hubbub_client::Delivery;
use hubbub_tests::Encoding;
use hubbub_tests::environment::postgres::{self, Postgres};
use serde_json::json;
use std::thread;

/// The number of messages to publish before each server is killed, and again while it is down.
const MESSAGES: u64 = 300;

/// Asserts that the database and every subscription have exactly the acknowledged messages, in
/// sequence order.
pub(crate) fn assert_same_history(
    mut acknowledged: Vec<(u64, String)>,
    subscriptions: &[TimedStream<Delivery>],
    pg: &Postgres,
    database: &str,
) {
    acknowledged.sort();
    let count = acknowledged.len();
    assert!(
        acknowledged
            .iter()
            .map(|(seq, _)| *seq)
            .eq(1..=count as u64),
        "missing or duplicate sequence number"
    );

    for (n, subscription) in subscriptions.iter().enumerate() {
        let mismatch = next_messages(subscription, count)
            .into_iter()
            .zip(&acknowledged)
            .find(|(received, sent)| received != *sent);
        assert_eq!(mismatch, None, "reader {n}");
    }

    // `hlc` is a message's position in the global order.
    let stored = pg.sql(
        database,
        "SELECT seq, message FROM hubbub.history WHERE channel = 'logs.shop' ORDER BY hlc",
    );
    let lines = acknowledged
        .iter()
        .map(|(seq, text)| format!("{seq}|{text}"));
    assert!(stored.lines().eq(lines), "the stored history differs");
    println!("{count} messages were acknowledged, stored and delivered");
}

/// Returns the sequence numbers and payloads of the next `count` messages, and panics on a gap.
fn next_messages(subscription: &TimedStream<Delivery>, count: usize) -> Vec<(u64, String)> {
    let mut messages = Vec::new();
    while messages.len() < count {
        match subscription.next().1 {
            Delivery::Message(message) => {
                messages.push((message.seq.get(), message.data.get().replace('"', "")))
            }
            Delivery::Gap(gap) => panic!("a gap of {} after {:?}", gap.missed, messages.last()),
            Delivery::Disconnected | Delivery::Reconnected => {}
        }
    }
    messages
}

#[test]
#[ignore = "system test"]
fn history_stays_consistent_as_servers_are_killed_in_turn() {
    let pg = postgres::shared();
    let url = pg.create_database();
    let mut cluster = start_cluster(&url);
    let readers: Vec<_> = (0..3)
        .map(|n| library_client(&cluster.addrs(n), &format!("reader{n}")))
        .collect();
    let subscriptions: Vec<_> = readers
        .iter()
        .map(|reader| reader.subscribe("logs.shop"))
        .collect();
    let load = &Load::default();

    let acknowledged = thread::scope(|scope| {
        let guard = LoadGuard(load);
        let publishers = [0, 1, 2, 3, 4, 5].map(|n| {
            let client = library_client(&cluster.addrs(n), &format!("p{n}")).client;
            scope.spawn(move || {
                load.publish(n, |text| {
                    block_on(client.publish("logs.shop", text))
                        .unwrap()
                        .seq
                        .get()
                })
            })
        });
        for index in 0..3 {
            guard.wait_for_messages(MESSAGES);
            cluster.kill(index);
            guard.wait_for_messages(MESSAGES);
            cluster.restart_in_place(index);
            cluster.wait_joined();
        }
        guard.wait_for_messages(MESSAGES);
        drop(guard);
        publishers
            .into_iter()
            .flat_map(|publisher| publisher.join().unwrap())
            .collect()
    });
    assert_same_history(acknowledged, &subscriptions, pg, &url);
}

/// Uses raw clients, because the library would hide duplicates.
#[test]
#[ignore = "system test"]
fn resuming_on_another_server_causes_no_gaps_or_duplicates() {
    let pg = postgres::shared();
    let cluster = start_cluster(&pg.create_database());
    let load = &Load::default();
    thread::scope(|scope| {
        let guard = LoadGuard(load);
        for n in 0..6 {
            let mut client = cluster.client(n % 3, Encoding::Json);
            scope.spawn(move || load.publish(n, |text| publish_with_retry(&mut client, text)));
        }
        let mut since = json!("1h");
        let mut seq = 0;
        for round in 0..30 {
            let mut reader = cluster.client(round % 3, Encoding::Json);
            reader.call_json(json!({"op": "hello", "ids": true})).ok();
            let channel = ["logs.shop", "logs.>"][round % 2];
            reader
                .call_json(json!({"op": "subscribe", "channel": channel, "since": since}))
                .ok();
            guard.wait_for_messages(10);
            for event in reader
                .drain_events()
                .iter()
                .filter(|event| event.json["event"] == "message")
            {
                seq += 1;
                assert_eq!(event.get("seq"), seq, "round {round}");
                since = event.get("id").clone();
            }
        }
    });
}

#[test]
#[ignore = "system test"]
fn disabling_echo_also_suppresses_messages_read_from_database() {
    let pg = postgres::shared();
    let cluster = start_cluster(&pg.create_database());
    thread::scope(|scope| {
        for n in 0..6 {
            let mut client = cluster.client(n % 3, Encoding::Json);
            let name = format!("p{n}");
            client
                .call_json(json!({"op": "hello", "name": name, "echo": false}))
                .ok();
            client.call("subscribe logs.shop").ok();
            scope.spawn(move || {
                for _ in 0..100 {
                    client.call("publish logs.shop hello");
                }
                assert!(
                    client
                        .drain_events()
                        .iter()
                        .all(|event| event.json["from"] != *name)
                );
            });
        }
    });
}

#[test]
#[ignore = "system test"]
fn history_paging_accepts_id_from_another_server() {
    let pg = postgres::shared();
    let cluster = start_cluster(&pg.create_database());
    for (from, to) in [(0, 1), (1, 0)] {
        let id = cluster
            .client(from, Encoding::Json)
            .call("publish logs.shop last")
            .json()["id"]
            .clone();
        let page = json!({"op": "history", "channel": "logs.shop", "after": id});
        assert_eq!(
            cluster.client(to, Encoding::Json).call_json(page).json()["messages"],
            json!([])
        );
    }
}

#[test]
#[ignore = "system test"]
fn history_outlives_server_that_accepted_messages() {
    let pg = postgres::shared();
    let mut cluster = start_cluster(&pg.create_database());
    let mut bob = cluster.named(0, Encoding::Json, "bob");
    for text in ["kept", "too"] {
        bob.call(&format!("publish logs.shop {text}")).ok();
    }
    bob.call("publish chat hello").ok();
    assert_eq!(history(cluster.hub(1), "chat"), ["hello"]);
    drop(bob);
    cluster.terminate(0);
    assert_eq!(history(cluster.hub(1), "logs.shop"), ["kept", "too"]);
    assert_eq!(history(cluster.hub(1), "chat"), ["hello"]);
}
