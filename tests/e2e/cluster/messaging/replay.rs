//! Replay with `subscribe … since=…` in a cluster: a subscriber that moves between servers misses
//! no messages.

use hubbub_tests::{Client, Cluster, Encoding};
use serde_json::{Value, json};
use std::collections::BTreeMap;
use std::sync::atomic::{AtomicBool, Ordering};
use std::thread;
use std::time::Duration;

/// Publishes consecutive numbers on server `index` until `stop` is set, and returns the count.
fn publish(cluster: &Cluster, index: usize, stop: &AtomicBool) -> u64 {
    let mut client = cluster.client(index, Encoding::Json);
    for n in 1.. {
        if stop.load(Ordering::Relaxed) {
            return n - 1;
        }
        client
            .call_json(
                json!({"op": "publish", "channel": format!("load.{}", n % 3), "data": [index, n]}),
            )
            .ok();
        thread::sleep(Duration::from_millis(1));
    }
    0
}

/// Enables message IDs and subscribes, replaying from `since`, which is a message ID or a duration.
fn subscribe(client: &mut Client, since: Value) {
    client.call_json(json!({"op": "hello", "ids": true})).ok();
    client
        .call_json(json!({"op": "subscribe", "channel": "load.*", "since": since}))
        .ok();
}

#[test]
fn subscriber_moving_between_servers_misses_nothing() {
    let cluster = Cluster::joined(3);
    let stop = AtomicBool::new(false);
    let mut received = BTreeMap::<String, Value>::new();
    let mut cursor = json!("1h");
    let mut collect = |client: &mut Client, cursor: &mut Value| {
        for event in client
            .drain_events()
            .into_iter()
            .filter(hubbub_tests::Event::is_message)
        {
            let id = event.get("id").as_str().unwrap().to_owned();
            received.insert(id.clone(), event.get("data").clone());
            if cursor.as_str() == Some("1h") || cursor.as_str() < Some(&id) {
                *cursor = id.into();
            }
        }
    };

    let published: Vec<u64> = thread::scope(|scope| {
        let publishers: Vec<_> = (0..3)
            .map(|index| {
                scope.spawn({
                    let cluster = &cluster;
                    let stop = &stop;
                    move || publish(cluster, index, stop)
                })
            })
            .collect();
        for round in 0..12 {
            let mut client = cluster.client(round % 3, Encoding::Json);
            subscribe(&mut client, cursor.clone());
            thread::sleep(Duration::from_millis(30));
            collect(&mut client, &mut cursor);
            drop(client);
            thread::sleep(Duration::from_millis(30));
        }
        stop.store(true, Ordering::Relaxed);
        publishers
            .into_iter()
            .map(|publisher| publisher.join().unwrap())
            .collect()
    });

    let mut client = cluster.client(0, Encoding::Json);
    subscribe(&mut client, cursor.clone());
    collect(&mut client, &mut cursor);
    for (index, count) in published.into_iter().enumerate() {
        let from_server: Vec<u64> = received
            .values()
            .filter(|data| data[0] == index)
            .map(|data| data[1].as_u64().unwrap())
            .collect();
        assert_eq!(
            from_server,
            (1..=count).collect::<Vec<_>>(),
            "server {index}"
        );
    }
}

#[test]
fn unsaved_messages_are_read_after_channel_becomes_durable() {
    let cluster = Cluster::joined(2);
    let mut publisher = cluster.client(0, Encoding::Json);
    let mut reader = cluster.client(1, Encoding::Json);
    // A server saves its first few batches early, so later rounds have more unsaved messages.
    for round in 0..12 {
        let channel = format!("room{round}");
        let publish = |n| json!({"op": "publish", "channel": channel, "data": n});
        for n in 0..3 {
            publisher.call_json(publish(n)).ok();
        }
        let make_durable = [
            json!({"op": "create", "channel": channel, "keep": "1d"}),
            json!({"op": "alert", "action": "open", "channel": channel, "text": "down"}),
        ];
        publisher.call_json(make_durable[round % 2].clone()).ok();
        publisher.call_json(publish(3)).ok();

        let history = reader.call(&format!("history {channel}"));
        let messages = history.json()["messages"].as_array().unwrap().iter();
        let numbers = messages.filter_map(|message| message["data"].as_u64());
        assert_eq!(Vec::from_iter(numbers), [0, 1, 2, 3], "{channel}");

        reader.call(&format!("subscribe {channel} since=1h")).ok();
        let events = reader.drain_events();
        let numbers = events
            .iter()
            .filter_map(|event| event.json["data"].as_u64());
        assert_eq!(Vec::from_iter(numbers), [0, 1, 2, 3], "{channel}");
    }
}

#[test]
fn since_latest_includes_unsaved_messages_of_peers() {
    let cluster = Cluster::joined(2);
    let mut publisher = cluster.client(0, Encoding::Json);
    for line in ["pub door open", "pub door shut", "pub lamp on"] {
        publisher.call(line).ok();
    }

    let path = "/lamp,door/raw?poll=1&since=latest";
    let lines = cluster.hub(1).stream(path, &[]).read_lines_to_end();
    assert_eq!(lines, ["shut", "on"]);
}
