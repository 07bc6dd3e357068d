//! Persistence of channels and their history across graceful restarts and crashes.

use hubbub_tests::{Client, Encoding, Storage, on_every_store, wait};
use serde_json::{Value, json};

on_every_store!(
    graceful_restart_preserves_channels_and_history,
    flushed_history_survives_crash,
    unsubscribe_after_restart_does_not_remove_channel,
    retention_counts_flushed_and_unflushed_messages,
);

/// Returns the text payloads in the history of `channel`.
pub(crate) fn history_texts(client: &mut Client, channel: &str) -> Vec<String> {
    let history = client.call(&format!("history {channel}"));
    let texts = history.json()["messages"]
        .as_array()
        .unwrap()
        .iter()
        .map(|m| m["data"].as_str().unwrap().to_owned());
    texts.collect()
}

fn graceful_restart_preserves_channels_and_history(storage: &Storage) {
    let mut hub = storage.hub().start();
    let mut bob = hub.named(Encoding::Json, "bob");
    bob.call("create ops deploys of the shop").ok();
    for n in 1..=150 {
        bob.call(&format!("publish ops {n}")).ok();
    }
    hub.terminate();
    assert!(hub.wait_exit().success());

    let hub = storage.hub().start();
    let mut eve = hub.client(Encoding::Json);
    let channel = eve.call("channels").json()["channels"][0].clone();
    assert_eq!(
        (&channel["name"], &channel["topic"], &channel["messages"]),
        (&json!("ops"), &json!("deploys of the shop"), &json!(150))
    );
    let expected: Vec<String> = (1..=150).map(|n| n.to_string()).collect();
    assert_eq!(history_texts(&mut eve, "ops"), expected);

    // Sequence numbers and IDs continue from before the restart.
    let last = eve.call("history ops 1").json()["messages"][0].clone();
    let next = eve.call("publish ops next").json().clone();
    assert_eq!(next["seq"], 151);
    assert!(next["id"].as_str() > last["id"].as_str());
}

fn flushed_history_survives_crash(storage: &Storage) {
    let hub = storage.hub().start();
    let mut bob = hub.named(Encoding::Json, "bob");
    bob.call("publish ops hello").ok();
    let seen: Value = bob.call("publish ops seen").json()["id"].clone();
    bob.call("publish ops missed").ok();
    wait::until("the last message to be flushed", || {
        let rows = storage.sql("SELECT count(*) FROM history WHERE channel = 'ops'");
        (rows == ["3"]).then_some(())
    });

    hub.kill();
    let hub = storage.hub().start();
    let mut eve = hub.client(Encoding::Json);
    assert_eq!(history_texts(&mut eve, "ops"), ["hello", "seen", "missed"]);
    eve.call_json(json!({"op": "subscribe", "channel": "ops", "since": seen}))
        .ok();
    let missed: Vec<Value> = eve
        .drain_events()
        .iter()
        .map(|event| event.get("data").clone())
        .collect();
    assert_eq!(missed, ["missed"]);
}

fn unsubscribe_after_restart_does_not_remove_channel(storage: &Storage) {
    let mut hub = storage.hub().start();
    hub.client(Encoding::Json).call("publish ops hello").ok();
    hub.terminate();
    assert!(hub.wait_exit().success());
    let hub = storage.hub().start();
    let mut eve = hub.client(Encoding::Json);
    eve.call("subscribe ops").ok();
    eve.call("unsubscribe ops").ok();
    assert_eq!(history_texts(&mut eve, "ops"), ["hello"]);
    assert_eq!(eve.call("channels").json()["channels"][0]["messages"], 1);
}

fn retention_counts_flushed_and_unflushed_messages(storage: &Storage) {
    let start = || {
        storage
            .hub()
            .args(["--history-messages", "10", "--history-bytes", "5000"])
            .start()
    };
    let large = |n: u32| format!("{n:01400}");

    let mut hub = start();
    let mut bob = hub.named(Encoding::Json, "bob");
    for n in 1..=10 {
        bob.call(&format!("publish many {n}")).ok();
        bob.call(&format!("publish large {}", large(n))).ok();
    }
    hub.terminate();
    assert!(hub.wait_exit().success());

    // Both channels are already at their limits in the database, while new messages are at first
    // held only in memory.
    let hub = start();
    let mut bob = hub.named(Encoding::Json, "bob");
    for n in 11..=15 {
        bob.call(&format!("publish many {n}")).ok();
        assert_eq!(
            history_texts(&mut bob, "many"),
            (n - 9..=n).map(|n| n.to_string()).collect::<Vec<_>>()
        );
        bob.call(&format!("publish large {}", large(n))).ok();
        assert_eq!(
            history_texts(&mut bob, "large"),
            (n - 2..=n).map(large).collect::<Vec<_>>()
        );
    }
}
