//! Durable channels: acknowledged messages survive any crash.

use hubbub_tests::transcript::play;
use hubbub_tests::{Cluster, Encoding, Hub, Program, Storage, on_every_store, wait};
use serde_json::{Value, json};
use std::collections::BTreeMap;
use std::io::Write;
use std::sync::{Arc, Mutex};
use std::thread;
use std::time::Duration;

/// Returns how many times the crash test kills the server. Set `HUBBUB_KILLS=300` for a thorough
/// run.
fn kill_count() -> usize {
    std::env::var("HUBBUB_KILLS")
        .ok()
        .and_then(|kills| kills.parse().ok())
        .unwrap_or(12)
}

on_every_store!(
    message_is_committed_before_ack_and_delivery,
    oversized_history_reply_is_marked_truncated,
    channel_recreated_as_durable_starts_empty,
    making_channel_durable_affects_already_connected_publisher,
    retention_rules_delete_old_messages,
    idempotency_key_survives_crash,
    message_count_includes_publishes_on_killed_server,
    pipelined_lines_are_retried_in_order_and_stored_once,
    failed_publish_blocks_ordered_client_until_resumed,
    acknowledged_messages_survive_repeated_crashes,
);

fn start(storage: &Storage) -> Hub {
    storage.hub().args(["--keep", "audit.>=forever"]).start()
}

fn message_count_includes_publishes_on_killed_server(storage: &Storage) {
    let store = storage.store_args();
    let mut cluster = Cluster::with(2, move |_, builder| builder.args(store.clone()));
    cluster.wait_joined();
    cluster
        .hub(0)
        .operator()
        .call("create alerts keep=forever")
        .ok();
    for server in [0, 1, 1] {
        cluster
            .hub(server)
            .operator()
            .call("publish alerts hello")
            .ok();
    }

    cluster.kill(1);
    let mut operator = cluster.hub(0).operator();
    wait::until("the message count to reach 3", || {
        (operator.call("channels alerts").json()["channels"][0]["messages"] == 3).then_some(())
    });
}

fn message_is_committed_before_ack_and_delivery(storage: &Storage) {
    let hub = start(storage);
    let script = "
        bob> create alerts keep=30d what went wrong
        bob= ok created alerts; it is durable, with the retention 30d
        eve> subscribe alerts audit.logins
        eve= ok subscribed to alerts audit.logins
        bob> publish alerts disk full
        bob= ok published alerts to 1
        eve< [alerts] bob: disk full
        bob> publish audit.logins ann
        bob= ok published audit.logins to 1
        eve< [audit.logins] bob: ann
        bob> create alerts keep=soon
        bob= error bad-argument: …
    ";
    play(&hub, Encoding::Text, script);
    hub.kill();
    let hub = start(storage);
    let script = "
        bob> history alerts
        bob= …[alerts] bob: disk full
        bob= ok 1 message
        bob> history audit.logins
        bob= …[audit.logins] bob: ann
        bob= ok 1 message
        bob> topic alerts
        bob= ok topic of alerts: what went wrong (set by bob)
    ";
    play(&hub, Encoding::Text, script);
}

fn oversized_history_reply_is_marked_truncated(storage: &Storage) {
    let hub = start(storage);
    let mut bob = hub.client(Encoding::Json);
    let text = "x".repeat(50_000);
    for _ in 0..60 {
        bob.call_json(json!({"op": "publish", "channel": "audit.logins", "data": text}))
            .ok();
    }
    let history = |line: &str| {
        let reply = hub.client(Encoding::Json).call(line);
        let reply = reply.json();
        (
            reply["messages"].as_array().unwrap().len(),
            reply["truncated"] == true,
        )
    };
    assert_eq!(history("history audit.logins 3"), (3, false));
    let (count, is_truncated) = history("history audit.logins");
    assert!(is_truncated && count > 3 && count < 60, "{count}");
}

fn history_texts(hub: &Hub, channel: &str) -> Vec<String> {
    let history = hub
        .client(Encoding::Json)
        .call(&format!("history {channel}"));
    let messages = history.json()["messages"].as_array().unwrap().clone();
    messages
        .iter()
        .map(|message| message["data"].as_str().unwrap().to_owned())
        .collect()
}

fn channel_recreated_as_durable_starts_empty(storage: &Storage) {
    let hub = start(storage);
    let mut bob = hub.named(Encoding::Text, "bob");
    for line in [
        "create alerts",
        "publish alerts old",
        "delete alerts",
        "create alerts keep=30d",
        "publish alerts new",
    ] {
        bob.call(line).ok();
    }
    assert_eq!(history_texts(&hub, "alerts"), ["new"]);
    hub.kill();
    assert_eq!(history_texts(&start(storage), "alerts"), ["new"]);
}

fn making_channel_durable_affects_already_connected_publisher(storage: &Storage) {
    let hub = start(storage);
    let mut bob = hub.named(Encoding::Json, "bob");
    let mut eve = hub.operator();
    for n in 1..=3 {
        bob.call(&format!("publish alerts {n}")).ok();
    }
    eve.call("delete alerts").ok();
    eve.call("create alerts keep=30d").ok();
    bob.call("publish alerts kept").ok();
    hub.kill();
    assert_eq!(history_texts(&start(storage), "alerts"), ["kept"]);
}

fn retention_rules_delete_old_messages(storage: &Storage) {
    let hub = storage
        .hub()
        .args(["--keep", "audit.>=1s,small=forever/2500"])
        .start();
    let mut bob = hub.client(Encoding::Json);
    bob.call("publish audit.a old").ok();
    for _ in 0..5 {
        bob.call(&format!("publish small {}", "x".repeat(1000)))
            .ok();
    }
    wait::until("retention to delete the old messages", || {
        let remaining =
            storage.sql("SELECT channel FROM history WHERE channel IN ('audit.a', 'small')");
        (remaining == ["small", "small"]).then_some(())
    });
}

fn idempotency_key_survives_crash(storage: &Storage) {
    // `once` is the wire name of the idempotency key.
    let publish = json!({"op": "publish", "channel": "audit.a", "data": "once", "once": "k1"});
    let ids = [0, 1].map(|_| {
        start(storage)
            .client(Encoding::Json)
            .call_json(publish.clone())
            .json()["id"]
            .clone()
    });
    assert_eq!(ids[0], ids[1]);
    assert_eq!(history_texts(&start(storage), "audit.a"), ["once"]);
}

/// The acknowledged publishes of one publisher. Maps the integer in each payload to the message ID
/// and sequence number in the reply.
type Acknowledged = Arc<Mutex<BTreeMap<u64, (String, u64)>>>;

/// Publishes consecutive integers, starting at `next`, until the connection closes. Returns the
/// first unused integer.
fn publish_until_closed(hub: &Hub, name: &str, mut next: u64, acknowledged: &Acknowledged) -> u64 {
    let mut socket = hub.socket();
    loop {
        let numbers = next..next + 20;
        let command =
            |n| json!({"op": "publish", "channel": "audit.load", "data": [name, n], "id": n});
        let commands: String = numbers
            .clone()
            .map(|n| format!("{}\n", command(n)))
            .collect();
        next = numbers.end;
        if socket.try_send(commands).is_err() {
            return next;
        }
        for _ in numbers {
            let line = socket.line_or_eof().unwrap_or_default();
            let Ok(reply) = serde_json::from_slice::<Value>(&line) else {
                return next;
            };
            let id = reply["ok"]["id"].as_str().unwrap();
            let seq = reply["ok"]["seq"].as_u64().unwrap();
            acknowledged
                .lock()
                .unwrap()
                .insert(reply["re"].as_u64().unwrap(), (id.to_owned(), seq));
        }
    }
}

fn acknowledged_messages_survive_repeated_crashes(storage: &Storage) {
    const PUBLISHERS: usize = 3;
    let acknowledged: Vec<Acknowledged> =
        (0..PUBLISHERS).map(|_| Acknowledged::default()).collect();
    let mut next = [0; PUBLISHERS];
    let mut rng = fastrand::Rng::with_seed(1);

    for _ in 0..kill_count() {
        let hub = start(storage);
        let count = || acknowledged[0].lock().unwrap().len();
        let before = count();
        thread::scope(|scope| {
            let publishers: Vec<_> = (0..PUBLISHERS)
                .map(|n| {
                    let hub = &hub;
                    let acknowledged = &acknowledged[n];
                    let next = next[n];
                    scope.spawn(move || {
                        publish_until_closed(hub, &format!("p{n}"), next, acknowledged)
                    })
                })
                .collect();
            wait::within(wait::DEFAULT_TIMEOUT, || (count() > before).then_some(()));
            thread::sleep(Duration::from_millis(rng.u64(5..120)));
            hub.process().signal(rustix::process::Signal::KILL);
            for (n, thread) in publishers.into_iter().enumerate() {
                next[n] = thread.join().unwrap();
            }
        });
        drop(hub);
    }

    let hub = start(storage);
    drop(hub);
    let rows = storage
        .sql("SELECT id, seq, message FROM history WHERE channel = 'audit.load' ORDER BY hlc");
    let mut stored: Vec<BTreeMap<u64, (String, u64)>> = vec![BTreeMap::new(); PUBLISHERS];
    let mut last_id = String::new();
    let mut last_seq = 0;
    for row in rows {
        let mut columns = row.splitn(3, '|');
        let id = columns.next().unwrap().to_owned();
        let seq = columns.next().unwrap().parse().unwrap();
        let (name, n): (String, u64) = serde_json::from_str(columns.next().unwrap()).unwrap();
        assert!(
            id > last_id && seq == last_seq + 1,
            "{id} after {last_id}, {seq} after {last_seq}"
        );
        let publisher_rows = &mut stored[name[1..].parse::<usize>().unwrap()];
        assert!(
            publisher_rows
                .last_key_value()
                .is_none_or(|(last, _)| *last < n),
            "{name} {n} is out of order"
        );
        publisher_rows.insert(n, (id.clone(), seq));
        (last_id, last_seq) = (id, seq);
    }

    let mut total = 0;
    for (acknowledged, stored) in acknowledged.iter().zip(&stored) {
        for (n, receipt) in acknowledged.lock().unwrap().iter() {
            assert_eq!(
                stored.get(n),
                Some(receipt),
                "{n} was acknowledged but is not stored"
            );
            total += 1;
        }
    }
    assert!(
        total > kill_count(),
        "only {total} messages were acknowledged"
    );
    println!(
        "{total} acknowledged messages survived {} kills",
        kill_count()
    );
}

/// While `is_failing` is set, makes every publish that has an idempotency key fail. This works by
/// renaming the table that stores the keys.
fn set_failing(storage: &Storage, is_failing: bool) {
    let (from, to) = if is_failing {
        ("idempotency_key", "unavailable")
    } else {
        ("unavailable", "idempotency_key")
    };
    storage.sql(&format!("ALTER TABLE {from} RENAME TO {to}"));
}

fn stored_orders(hub: &Hub) -> Vec<Value> {
    let reply = hub.operator().call("history orders 1000");
    reply.json()["messages"]
        .as_array()
        .unwrap()
        .iter()
        .map(|message| message["data"].clone())
        .collect()
}

fn pipelined_lines_are_retried_in_order_and_stored_once(storage: &Storage) {
    let hub = storage.hub().args(["--keep", "orders=1d"]).start();
    let mut publisher = Program::hubbub(&hub, ["-t", "1d", "pub", "orders", "-"]);
    let mut input = publisher.stdin();
    let lines: Vec<String> = (0..900).map(|n| n.to_string()).collect();

    set_failing(storage, true);
    writeln!(input, "{}", lines[..600].join("\n")).unwrap();
    hub.wait_for_log("their publishers get an error");
    set_failing(storage, false);
    writeln!(input, "{}", lines[600..].join("\n")).unwrap();
    drop(input);

    publisher.finish().ok();
    assert_eq!(stored_orders(&hub), lines);
}

fn failed_publish_blocks_ordered_client_until_resumed(storage: &Storage) {
    let hub = storage.hub().args(["--keep", "orders=1d"]).start();
    // After a failed publish, an `ordered` client's durable publishes are rejected until it sends
    // one with `resume` set.
    let publish = |n: u32, resume: bool| {
        json!({
            "op": "publish", "channel": "orders", "data": n,
            "once": format!("k{n}"), "resume": resume,
        })
    };
    let mut ordered = hub.client(Encoding::Json);
    let mut other = hub.client(Encoding::Json);
    ordered
        .call_json(json!({"op": "hello", "ordered": true}))
        .ok();

    set_failing(storage, true);
    assert_eq!(ordered.call_json(publish(1, false)).code(), "storage");
    assert_eq!(other.call_json(publish(8, false)).code(), "storage");
    set_failing(storage, false);
    other.call_json(publish(9, false)).ok();
    assert_eq!(ordered.call_json(publish(2, false)).code(), "storage");
    ordered.call("publish chat live").ok();

    ordered.call_json(publish(1, true)).ok();
    ordered.call_json(publish(2, false)).ok();
    assert_eq!(stored_orders(&hub), [9, 1, 2]);
}
