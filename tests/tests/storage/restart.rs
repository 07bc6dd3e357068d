//! A restart forgets nothing, whether the server was stopped or killed.

use hubbub_tests::{on_every_store, wait, Client, Disk, Encoding};
use serde_json::{json, Value};

on_every_store!(
    a_stopped_server_remembers_everything,
    a_killed_server_remembers_what_is_older_than_a_moment,
    a_visitor_after_a_restart_does_not_end_a_channel,
    retention_covers_saved_and_unsaved_messages_together,
);

/// The texts of a channel's history.
pub fn data(client: &mut Client, channel: &str) -> Vec<String> {
    let history = client.ask(&format!("history {channel}"));
    let texts =
        history.json()["messages"].as_array().unwrap().iter().map(|m| m["data"].as_str().unwrap().to_owned());
    texts.collect()
}

fn a_stopped_server_remembers_everything(disk: &Disk) {
    let mut hub = disk.hub().start();
    let mut bob = hub.named(Encoding::Json, "bob");
    bob.ask("create ops deploys of the shop").ok();
    for n in 1..=150 {
        bob.ask(&format!("publish ops {n}")).ok();
    }
    hub.terminate();
    assert!(hub.wait_end().success());
    let hub = disk.hub().start();
    let mut eve = hub.client(Encoding::Json);
    let channel = eve.ask("channels").json()["channels"][0].clone();
    assert_eq!(
        (&channel["name"], &channel["topic"], &channel["messages"]),
        (&json!("ops"), &json!("deploys of the shop"), &json!(150))
    );
    let kept: Vec<String> = (1..=150).map(|n| n.to_string()).collect();
    assert_eq!(data(&mut eve, "ops"), kept);
    // Numbers and ids go on.
    let last = eve.ask("history ops 1").json()["messages"][0].clone();
    let next = eve.ask("publish ops next").json().clone();
    assert_eq!(next["seq"], 151);
    assert!(next["id"].as_str() > last["id"].as_str());
}

fn a_killed_server_remembers_what_is_older_than_a_moment(disk: &Disk) {
    let hub = disk.hub().start();
    let mut bob = hub.named(Encoding::Json, "bob");
    bob.ask("publish ops hello").ok();
    let seen: Value = bob.ask("publish ops seen").json()["id"].clone();
    bob.ask("publish ops missed").ok();
    wait::until("the last message on disk", || {
        let rows = disk.sql("SELECT count(*) FROM history WHERE channel = 'ops'");
        (rows == ["3"]).then_some(())
    });
    hub.kill();
    let hub = disk.hub().start();
    let mut eve = hub.client(Encoding::Json);
    assert_eq!(data(&mut eve, "ops"), ["hello", "seen", "missed"]);
    eve.ask_object(json!({"op": "subscribe", "channel": "ops", "since": seen})).ok();
    let missed: Vec<Value> = eve.events_so_far().iter().map(|event| event.get("data").clone()).collect();
    assert_eq!(missed, ["missed"]);
}

fn a_visitor_after_a_restart_does_not_end_a_channel(disk: &Disk) {
    let mut hub = disk.hub().start();
    hub.client(Encoding::Json).ask("publish ops hello").ok();
    hub.terminate();
    assert!(hub.wait_end().success());
    let hub = disk.hub().start();
    let mut eve = hub.client(Encoding::Json);
    eve.ask("subscribe ops").ok();
    eve.ask("unsubscribe ops").ok();
    assert_eq!(data(&mut eve, "ops"), ["hello"]);
    assert_eq!(eve.ask("channels").json()["channels"][0]["messages"], 1);
}

fn retention_covers_saved_and_unsaved_messages_together(disk: &Disk) {
    let start = || disk.hub().args(["--history-messages", "10", "--history-bytes", "5000"]).start();
    let large = |n: u32| format!("{n:01400}");

    let mut hub = start();
    let mut bob = hub.named(Encoding::Json, "bob");
    for n in 1..=10 {
        bob.ask(&format!("publish many {n}")).ok();
        bob.ask(&format!("publish large {}", large(n))).ok();
    }
    hub.terminate();
    assert!(hub.wait_end().success());

    // The database holds a full history of each channel, and each new message is in memory first.
    let hub = start();
    let mut bob = hub.named(Encoding::Json, "bob");
    for n in 11..=15 {
        bob.ask(&format!("publish many {n}")).ok();
        assert_eq!(data(&mut bob, "many"), (n - 9..=n).map(|n| n.to_string()).collect::<Vec<_>>());
        bob.ask(&format!("publish large {}", large(n))).ok();
        assert_eq!(data(&mut bob, "large"), (n - 2..=n).map(large).collect::<Vec<_>>());
    }
}
