//! What a channel remembers, and how much of it.

use crate::restart::data;
use hubbub_tests::transcript::play;
use hubbub_tests::{hub, on_every_store, wait, Disk, Encoding, Hub};
use serde_json::{json, Value};

on_every_store!(
    the_history_is_the_same_in_every_encoding,
    a_remembered_message_is_the_event_without_its_first_key,
    since_leaves_out_what_is_known,
    messages_bytes_and_the_total_are_bounded_by_the_options,
    a_message_larger_than_the_limit_is_delivered_and_not_remembered,
    a_subscriber_that_was_away_gets_what_it_missed,
    a_subscriber_catches_up_beyond_a_message_that_fills_a_page,
    the_character_zero_does_not_stop_the_database,
    retention_covers_imported_messages,
    an_oversized_message_evicts_nothing,
    a_message_that_is_dropped_before_it_is_saved_leaves_no_hole,
);

fn the_history_is_the_same_in_every_encoding(disk: &Disk) {
    for encoding in [Encoding::Text, Encoding::Json, Encoding::Frame] {
        the_last_messages_are_remembered(&disk.another(), encoding);
        the_oldest_go_first(&disk.another(), encoding);
    }
}

fn the_last_messages_are_remembered(disk: &Disk, encoding: Encoding) {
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
        eve> history nope
        eve= error no-such-channel: …
    ";
    play(&disk.hub().start(), encoding, script);
}

fn the_oldest_go_first(disk: &Disk, encoding: Encoding) {
    let hub = disk.hub().args(["--history-messages", "100"]).start();
    let mut client = hub.client(encoding);
    for n in 1..=130 {
        client.ask(&format!("publish ops {n}")).ok();
    }
    let rows = client.ask("history ops").rows().to_vec();
    assert_eq!(rows.len(), 100);
    assert!(rows[0].ends_with(": 31") && rows[99].ends_with(": 130"), "{} … {}", rows[0], rows[99]);
    assert_eq!(client.ask("history ops 1000000").rows().len(), 100);
}

fn a_remembered_message_is_the_event_without_its_first_key(disk: &Disk) {
    let hub = disk.hub().start();
    let mut client = hub.named(Encoding::Json, "bob");
    client.ask_object(json!({"op": "hello", "ids": true})).ok();
    client.ask("subscribe ops").ok();
    let publish =
        json!({"op": "publish", "channel": "ops", "data": {"a": [1]}, "headers": {"k": "v"}, "reply": "r"});
    client.ask_object(publish).ok();
    let mut event = client.event().json;
    event.as_object_mut().unwrap().remove("event");
    let history = client.ask("history ops");
    assert_eq!(history.json()["messages"], json!([event]));
}

fn since_leaves_out_what_is_known(disk: &Disk) {
    let hub = disk.hub().start();
    let mut client = hub.client(Encoding::Json);
    for n in 1..=5 {
        client.ask(&format!("publish ops {n}")).ok();
    }
    let seqs = |reply: &Value| -> Vec<u64> {
        reply["messages"].as_array().unwrap().iter().map(|m| m["seq"].as_u64().unwrap()).collect()
    };
    let since = client.ask_object(json!({"op": "history", "channel": "ops", "since": 3}));
    assert_eq!(seqs(since.json()), [4, 5]);
    let none = client.ask_object(json!({"op": "history", "channel": "ops", "since": 99}));
    assert_eq!(seqs(none.json()), [0; 0]);
    let mut text = hub.client(Encoding::Text);
    assert_eq!(text.ask("history ops since=4").rows().len(), 1);
}

fn messages_bytes_and_the_total_are_bounded_by_the_options(disk: &Disk) {
    let hub = disk
        .hub()
        .args(["--history-messages", "10", "--history-bytes", "5000", "--history-total-bytes", "12000"])
        .start();
    let mut client = hub.client(Encoding::Json);
    let count = |client: &mut hubbub_tests::Client, channel: &str| {
        client.ask(&format!("history {channel}")).json()["messages"].as_array().unwrap().len()
    };
    for n in 0..30 {
        client.ask(&format!("publish small {n}")).ok();
    }
    assert_eq!(count(&mut client, "small"), 10, "messages of a channel");
    let kilobyte = "x".repeat(1000);
    for _ in 0..30 {
        client.ask(&format!("publish big {kilobyte}")).ok();
    }
    let kept = count(&mut client, "big");
    assert!((1..5).contains(&kept), "bytes of a channel: {kept} messages of 1000 bytes within 5000");
    for n in 0..20 {
        for _ in 0..4 {
            client.ask(&format!("publish many.{n} {kilobyte}")).ok();
        }
    }
    assert!(hub.stat("history_bytes") <= 12_000);
    assert_eq!(count(&mut client, "small"), 10, "a busy channel does not push out a quiet one");
    assert!(count(&mut client, "many.19") >= 1);

    let other = disk.another();
    let forgetful = other.hub().args(["--history-messages", "0"]).start();
    let mut client = forgetful.client(Encoding::Json);
    client.ask("publish ops hi").ok();
    assert_eq!(count(&mut client, "ops"), 0);
}

fn a_message_larger_than_the_limit_is_delivered_and_not_remembered(disk: &Disk) {
    let hub = disk.hub().args(["--history-bytes", "1000"]).start();
    let mut client = hub.client(Encoding::Json);
    client.ask("subscribe ops").ok();
    client.ask(&format!("publish ops {}", "x".repeat(2000))).ok();
    assert_eq!(client.event().get("data").as_str().unwrap().len(), 2000);
    assert_eq!(client.ask("history ops").rows().len(), 0);
}

/// The data of the messages that a client gets before the next reply.
fn missed(client: &mut hubbub_tests::Client, since: Value) -> Vec<String> {
    client.ask_object(json!({"op": "subscribe", "channel": "ops", "since": since})).ok();
    client.events_so_far().iter().map(|event| event.get("data").as_str().unwrap().to_owned()).collect()
}

fn a_subscriber_that_was_away_gets_what_it_missed(disk: &Disk) {
    let hub = disk.hub().start();
    let (mut bob, mut eve) = (hub.named(Encoding::Json, "bob"), hub.client(Encoding::Json));
    let ids: Vec<Value> =
        (1..=5).map(|n| bob.ask(&format!("publish ops {n}")).json()["id"].clone()).collect();
    assert_eq!(missed(&mut eve, ids[2].clone()), ["4", "5"]);
    bob.ask("publish ops 6").ok();
    assert_eq!(eve.event().get("data"), "6");
    assert_eq!(missed(&mut eve, "10m".into()), ["1", "2", "3", "4", "5", "6"]);
    let wrong = eve.ask_object(json!({"op": "subscribe", "channel": "ops", "since": 3}));
    assert_eq!(wrong.code(), "bad-argument");
    let group = json!({"op": "subscribe", "channel": "ops", "group": "g", "since": "1h"});
    assert_eq!(eve.ask_object(group).code(), "bad-argument");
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

fn a_subscriber_catches_up_beyond_a_message_that_fills_a_page(disk: &Disk) {
    let hub = disk.hub().args(["--keep", "ops=1h"]).start();
    let mut bob = hub.client(Encoding::Json);
    for length in [600_000, 1, 600_000, 2] {
        bob.ask(&format!("publish ops {}", "x".repeat(length))).ok();
    }
    let lengths: Vec<usize> = missed(&mut bob, "1h".into()).iter().map(String::len).collect();
    assert_eq!(lengths, [600_000, 1, 600_000, 2]);
}

fn the_character_zero_does_not_stop_the_database(disk: &Disk) {
    let hub = disk.hub().args(["--keep", "ops=1h"]).start();
    let mut bob = hub.client(Encoding::Json);
    bob.ask_object(json!({"op": "create", "channel": "ops", "topic": "a\0b"})).ok();
    hub.client(Encoding::Text).ask("publish ops c\0d").ok();
    assert_eq!(missed(&mut bob, "1h".into()), ["c\0d"]);
}

fn retention_covers_imported_messages(disk: &Disk) {
    let source = Hub::start();
    let mut client = source.client(Encoding::Json);
    for n in 1..=10 {
        client.ask(&format!("publish ops {n}")).ok();
    }
    let messages = client.ask("history ops").json()["messages"].clone();

    let hub = disk.hub().args(["--history-messages", "10"]).start();
    let mut operator = hub.operator();
    operator.ask_object(json!({"op": "import", "messages": messages})).ok();
    for n in 11..=15 {
        operator.ask(&format!("publish ops {n}")).ok();
        assert_eq!(data(&mut operator, "ops"), (n - 9..=n).map(|n| n.to_string()).collect::<Vec<_>>());
    }
}

fn an_oversized_message_evicts_nothing(disk: &Disk) {
    let start = |bytes: &str| disk.hub().args(["--history-bytes", bytes]).start();
    let mut hub = start("10000");
    let mut client = hub.client(Encoding::Json);
    for text in ["one", "two", &"x".repeat(2000)] {
        client.ask(&format!("publish ops {text}")).ok();
    }
    hub.terminate();
    assert!(hub.wait_end().success());

    let hub = start("1900");
    assert_eq!(data(&mut hub.client(Encoding::Json), "ops"), ["one", "two"]);
}

fn a_message_that_is_dropped_before_it_is_saved_leaves_no_hole(disk: &Disk) {
    let start = || disk.hub().args(["--history-bytes", "1000"]).start();
    let mut hub = start();
    let mut client = hub.client(Encoding::Json);
    client.ask("publish ops short").ok();
    wait::until("the save", || disk.sql("SELECT seq FROM history WHERE channel = 'ops'").pop());

    // The first message would fit beside the last one.
    let texts = ["a", "b"].map(|letter| letter.repeat(900));
    let lines = texts
        .each_ref()
        .map(|text| format!("{}\n", json!({"op": "publish", "channel": "ops", "data": text})));
    client.socket().send(lines.concat());
    assert_eq!(data(&mut client, "ops"), texts[1..]);

    drop(client);
    hub.terminate();
    assert!(hub.wait_end().success());
    assert_eq!(data(&mut start().client(Encoding::Json), "ops"), texts[1..]);
}

#[test]
fn a_server_that_missed_the_creation_of_a_durable_channel_returns_all_of_it() {
    let Some(server) = hubbub_tests::postgres::shared() else { return };
    let url = server.database();
    // They share the database, but not a run directory, so they are not linked.
    let [alpha, beta] = ["alpha", "beta"]
        .map(|name| hub::builder().name(name).args(["--store", &url, "--history-messages", "100"]).start());
    let mut client = alpha.client(Encoding::Json);
    client.ask("create ops keep=1d").ok();
    for _ in 0..110 {
        client.ask(&format!("publish ops {}", "x".repeat(4000))).ok();
    }
    assert_eq!(data(&mut beta.client(Encoding::Json), "ops").len(), 110);
}
