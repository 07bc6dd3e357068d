//! `subscribe … since=…` over several servers: a subscriber that moves from one to another while others publish misses
//! nothing, and gets nothing twice but what may come again.

use hubbub_tests::{Client, Cluster, Encoding};
use serde_json::{json, Value};
use std::collections::BTreeMap;
use std::sync::atomic::{AtomicBool, Ordering};
use std::thread;
use std::time::Duration;

/// Publishes numbers on one server until it is told to stop. Returns how many.
fn publish(cluster: &Cluster, at: usize, stop: &AtomicBool) -> u64 {
    let mut client = cluster.client(at, Encoding::Json);
    for n in 1.. {
        if stop.load(Ordering::Relaxed) {
            return n - 1;
        }
        client
            .ask_object(json!({"op": "publish", "channel": format!("load.{}", n % 3), "data": [at, n]}))
            .ok();
        thread::sleep(Duration::from_millis(1));
    }
    0
}

fn subscribe(client: &mut Client, since: Value) {
    client.ask_object(json!({"op": "hello", "ids": true})).ok();
    client.ask_object(json!({"op": "subscribe", "channel": "load.*", "since": since})).ok();
}

#[test]
fn who_moves_from_server_to_server_misses_nothing() {
    let cluster = Cluster::joined(3);
    let stop = AtomicBool::new(false);
    let (mut seen, mut last) = (BTreeMap::<String, Value>::new(), json!("1h"));
    let mut take = |client: &mut Client, last: &mut Value| {
        for event in client.events_so_far().into_iter().filter(hubbub_tests::Event::is_message) {
            let id = event.get("id").as_str().unwrap().to_owned();
            seen.insert(id.clone(), event.get("data").clone());
            if last.as_str() == Some("1h") || last.as_str() < Some(&id) {
                *last = id.into();
            }
        }
    };
    let published: Vec<u64> = thread::scope(|scope| {
        let publishers: Vec<_> = (0..3)
            .map(|at| {
                scope.spawn({
                    let (cluster, stop) = (&cluster, &stop);
                    move || publish(cluster, at, stop)
                })
            })
            .collect();
        for round in 0..12 {
            let mut client = cluster.client(round % 3, Encoding::Json);
            subscribe(&mut client, last.clone());
            thread::sleep(Duration::from_millis(30));
            take(&mut client, &mut last);
            drop(client);
            thread::sleep(Duration::from_millis(30));
        }
        stop.store(true, Ordering::Relaxed);
        publishers.into_iter().map(|publisher| publisher.join().unwrap()).collect()
    });
    let mut client = cluster.client(0, Encoding::Json);
    subscribe(&mut client, last.clone());
    take(&mut client, &mut last);
    for (at, count) in published.into_iter().enumerate() {
        let of_server: Vec<u64> =
            seen.values().filter(|data| data[0] == at).map(|data| data[1].as_u64().unwrap()).collect();
        assert_eq!(of_server, (1..=count).collect::<Vec<_>>(), "server {at}");
    }
}
