//! Reading and replaying channel history, and the limits on its size.

use crate::storage::history::restart::history_texts;
use hubbub_tests::transcript::play;
use hubbub_tests::{Encoding, Hub, Storage, hub, on_every_store, settle};
use serde_json::{Value, json};

on_every_store!(
    history_is_identical_in_every_encoding,
    history_entry_matches_message_event,
    since_omits_earlier_messages,
    history_respects_count_and_size_limits,
    oversized_message_is_delivered_but_not_stored,
    subscribe_since_replays_missed_messages,
    replay_continues_past_message_that_fills_page,
    nul_characters_can_be_stored,
    retention_covers_imported_messages,
    oversized_message_evicts_nothing,
    eviction_before_flush_keeps_history_contiguous,
);

fn history_is_identical_in_every_encoding(storage: &Storage) {
    for encoding in [Encoding::Text, Encoding::Json, Encoding::Frame] {
        check_recent_messages_are_returned(&storage.new_with_same_backend(), encoding);
        check_oldest_messages_are_evicted(&storage.new_with_same_backend(), encoding);
    }
}

fn check_recent_messages_are_returned(storage: &Storage, encoding: Encoding) {
    let script = "
        bob> publish ops one
        bob= ok published ops to 0
        bob> publish ops two
        bob= ok published ops to 0
        bob> publish other else
        bob= ok published other to 0
        bob> publish ops three
        bob= ok published ops to 0
        eve> history ops
        eve= …Z [ops] bob: one
        eve= …Z [ops] bob: two
        eve= …Z [ops] bob: three
        eve= ok 3 messages
        eve> history #ops 2
        eve= …[ops] bob: two
        eve= …[ops] bob: three
        eve= ok 2 messages
        eve> history ops 0
        eve= ok 0 messages
        eve> history ops 0 after=1h
        eve= error bad-argument: limit must be at least 1 …
        eve> history ops 0 before=now
        eve= error bad-argument: limit must be at least 1 …
        eve> history nope
        eve= error no-such-channel: …
    ";
    play(&storage.hub().start(), encoding, script);
}

fn check_oldest_messages_are_evicted(storage: &Storage, encoding: Encoding) {
    let hub = storage.hub().args(["--history-messages", "100"]).start();
    let mut client = hub.client(encoding);
    for n in 1..=130 {
        client.call(&format!("publish ops {n}")).ok();
    }
    let rows = client.call("history ops").rows().to_vec();
    assert_eq!(rows.len(), 100);
    assert!(
        rows[0].ends_with(": 31") && rows[99].ends_with(": 130"),
        "{} … {}",
        rows[0],
        rows[99]
    );
    assert_eq!(client.call("history ops 1000000").rows().len(), 100);
}

fn history_entry_matches_message_event(storage: &Storage) {
    let hub = storage.hub().start();
    let mut client = hub.named(Encoding::Json, "bob");
    client.call_json(json!({"op": "hello", "ids": true})).ok();
    client.call("subscribe ops").ok();
    let publish = json!({
        "op": "publish", "channel": "ops", "data": {"a": [1]},
        "headers": {"k": "v"}, "reply": "r",
    });
    client.call_json(publish).ok();
    let mut event = client.event().json;
    event.as_object_mut().unwrap().remove("event");
    let history = client.call("history ops");
    assert_eq!(history.json()["messages"], json!([event]));
}

fn since_omits_earlier_messages(storage: &Storage) {
    let hub = storage.hub().start();
    let mut client = hub.client(Encoding::Json);
    for n in 1..=5 {
        client.call(&format!("publish ops {n}")).ok();
    }
    let seqs = |reply: &Value| -> Vec<u64> {
        reply["messages"]
            .as_array()
            .unwrap()
            .iter()
            .map(|m| m["seq"].as_u64().unwrap())
            .collect()
    };
    let since = client.call_json(json!({"op": "history", "channel": "ops", "since": 3}));
    assert_eq!(seqs(since.json()), [4, 5]);
    let none = client.call_json(json!({"op": "history", "channel": "ops", "since": 5}));
    assert_eq!(seqs(none.json()), [0; 0]);
    let mut text = hub.client(Encoding::Text);
    assert_eq!(text.call("history ops since=4").rows().len(), 1);
}

fn history_respects_count_and_size_limits(storage: &Storage) {
    let hub = storage
        .hub()
        .args([
            "--history-messages",
            "10",
            "--history-bytes",
            "5000",
            "--history-total-bytes",
            "12000",
        ])
        .start();
    let mut client = hub.client(Encoding::Json);
    let count = |client: &mut hubbub_tests::Client, channel: &str| {
        client.call(&format!("history {channel}")).json()["messages"]
            .as_array()
            .unwrap()
            .len()
    };

    for n in 0..30 {
        client.call(&format!("publish small {n}")).ok();
    }
    assert_eq!(count(&mut client, "small"), 10, "per-channel message limit");

    let kilobyte = "x".repeat(1000);
    for _ in 0..30 {
        client.call(&format!("publish big {kilobyte}")).ok();
    }
    let retained = count(&mut client, "big");
    assert!(
        (1..5).contains(&retained),
        "per-channel size limit: {retained} messages of 1000 bytes in 5000 bytes"
    );

    for n in 0..20 {
        for _ in 0..4 {
            client.call(&format!("publish many.{n} {kilobyte}")).ok();
        }
    }
    assert!(hub.stat("history_bytes") <= 12_000);
    assert_eq!(
        count(&mut client, "small"),
        10,
        "a busy channel must not evict a quiet one"
    );
    assert!(count(&mut client, "many.19") >= 1);

    let other = storage.new_with_same_backend();
    let without_history = other.hub().args(["--history-messages", "0"]).start();
    let mut client = without_history.client(Encoding::Json);
    client.call("publish ops hi").ok();
    assert_eq!(count(&mut client, "ops"), 0);
}

fn oversized_message_is_delivered_but_not_stored(storage: &Storage) {
    let hub = storage.hub().args(["--history-bytes", "1000"]).start();
    let mut client = hub.client(Encoding::Json);
    client.call("subscribe ops").ok();
    client
        .call(&format!("publish ops {}", "x".repeat(2000)))
        .ok();
    assert_eq!(client.event().get("data").as_str().unwrap().len(), 2000);
    assert_eq!(client.call("history ops").rows().len(), 0);
}

/// Subscribes to `ops` with `since` and returns the replayed payloads.
fn replay(client: &mut hubbub_tests::Client, since: Value) -> Vec<String> {
    client
        .call_json(json!({"op": "subscribe", "channel": "ops", "since": since}))
        .ok();
    client
        .drain_events()
        .iter()
        .map(|event| event.get("data").as_str().unwrap().to_owned())
        .collect()
}

fn subscribe_since_replays_missed_messages(storage: &Storage) {
    let hub = storage.hub().start();
    let mut bob = hub.named(Encoding::Json, "bob");
    let mut eve = hub.client(Encoding::Json);
    let ids: Vec<Value> = (1..=5)
        .map(|n| bob.call(&format!("publish ops {n}")).json()["id"].clone())
        .collect();
    assert_eq!(replay(&mut eve, ids[2].clone()), ["4", "5"]);
    bob.call("publish ops 6").ok();
    assert_eq!(eve.event().get("data"), "6");
    assert_eq!(
        replay(&mut eve, "10m".into()),
        ["1", "2", "3", "4", "5", "6"]
    );

    let invalid = eve.call_json(json!({"op": "subscribe", "channel": "ops", "since": 3}));
    assert_eq!(invalid.code(), "bad-argument");
    let group = json!({"op": "subscribe", "channel": "ops", "group": "g", "since": "1h"});
    assert_eq!(eve.call_json(group).code(), "bad-argument");

    let script = "
        ann> subscribe ops since=1h
        ann< [ops] bob: 1
        ann< [ops] bob: 2
        ann< [ops] bob: 3
        ann< [ops] bob: 4
        ann< [ops] bob: 5
        ann< [ops] bob: 6
        ann= ok subscribed to ops
    ";
    play(&hub, Encoding::Text, script);
}

fn replay_continues_past_message_that_fills_page(storage: &Storage) {
    let hub = storage.hub().args(["--keep", "ops=1h"]).start();
    let mut bob = hub.client(Encoding::Json);
    for length in [600_000, 1, 600_000, 2] {
        bob.call(&format!("publish ops {}", "x".repeat(length)))
            .ok();
    }
    let lengths: Vec<usize> = replay(&mut bob, "1h".into())
        .iter()
        .map(String::len)
        .collect();
    assert_eq!(lengths, [600_000, 1, 600_000, 2]);
}

fn nul_characters_can_be_stored(storage: &Storage) {
    let hub = storage.hub().args(["--keep", "ops=1h"]).start();
    let mut bob = hub.client(Encoding::Json);
    bob.call_json(json!({"op": "create", "channel": "ops", "topic": "a\0b"}))
        .ok();
    hub.client(Encoding::Text).call("publish ops c\0d").ok();
    assert_eq!(replay(&mut bob, "1h".into()), ["c\0d"]);
}

fn retention_covers_imported_messages(storage: &Storage) {
    let source = Hub::start();
    let mut client = source.client(Encoding::Json);
    for n in 1..=10 {
        client.call(&format!("publish ops {n}")).ok();
    }
    let messages = client.call("history ops").json()["messages"].clone();

    let hub = storage.hub().args(["--history-messages", "10"]).start();
    let mut operator = hub.operator();
    operator
        .call_json(json!({"op": "import", "messages": messages}))
        .ok();
    for n in 11..=15 {
        operator.call(&format!("publish ops {n}")).ok();
        assert_eq!(
            history_texts(&mut operator, "ops"),
            (n - 9..=n).map(|n| n.to_string()).collect::<Vec<_>>()
        );
    }
}

fn oversized_message_evicts_nothing(storage: &Storage) {
    let start = |bytes: &str| storage.hub().args(["--history-bytes", bytes]).start();
    let mut hub = start("10000");
    let mut client = hub.client(Encoding::Json);
    for text in ["one", "two", &"x".repeat(2000)] {
        client.call(&format!("publish ops {text}")).ok();
    }
    hub.terminate();
    assert!(hub.wait_exit().success());

    let hub = start("1900");
    assert_eq!(
        history_texts(&mut hub.client(Encoding::Json), "ops"),
        ["one", "two"]
    );
}

fn eviction_before_flush_keeps_history_contiguous(storage: &Storage) {
    let start = || storage.hub().args(["--history-bytes", "1000"]).start();
    let mut hub = start();
    let mut client = hub.client(Encoding::Json);
    client.call("publish ops short").ok();
    settle([&hub]);

    // `short` and the last message would fit within the limit together. However, the message
    // between them is evicted, so `short` must be evicted too, or the history would have a gap.
    let texts = ["a", "b"].map(|letter| letter.repeat(900));
    let lines = texts.each_ref().map(|text| {
        format!(
            "{}\n",
            json!({"op": "publish", "channel": "ops", "data": text})
        )
    });
    client.socket().send(lines.concat());
    assert_eq!(history_texts(&mut client, "ops"), texts[1..]);

    drop(client);
    hub.terminate();
    assert!(hub.wait_exit().success());
    assert_eq!(
        history_texts(&mut start().client(Encoding::Json), "ops"),
        texts[1..]
    );
}

#[test]
#[ignore = "system test"]
fn unconnected_server_returns_full_history_of_durable_channel() {
    let server = hubbub_tests::environment::postgres::shared();
    let url = server.create_database();
    // The servers share the database but not the runtime directory, so they do not discover each
    // other.
    let [alpha, beta] = ["alpha", "beta"].map(|name| {
        hub::builder()
            .name(name)
            .args(["--store", &url, "--history-messages", "100"])
            .start()
    });
    let mut client = alpha.client(Encoding::Json);
    client.call("create ops keep=1d").ok();
    for _ in 0..110 {
        client
            .call(&format!("publish ops {}", "x".repeat(4000)))
            .ok();
    }
    assert_eq!(
        history_texts(&mut beta.client(Encoding::Json), "ops").len(),
        110
    );
}
