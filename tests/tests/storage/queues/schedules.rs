//! Schedules survive restarts, and overdue ones are published at startup.

use crate::history::restart::history_texts;
use hubbub_tests::{Encoding, Storage, on_every_store, wait};

on_every_store!(overdue_schedules_are_published_in_order_after_crash);

fn overdue_schedules_are_published_in_order_after_crash(storage: &Storage) {
    let hub = storage.hub().start();
    let mut bob = hub.named(Encoding::Json, "bob");
    let ids = [("2h", "second"), ("1h", "first"), ("3h", "third")].map(|(delay, text)| {
        let reply = bob.call(&format!("schedule ops {delay} {text}"));
        reply.json()["id"].as_str().unwrap().to_owned()
    });
    hub.kill();
    // Simulate 2.5 hours of downtime.
    let moved = storage.sql("UPDATE job SET due_ms = due_ms - 9000000 RETURNING id");
    assert_eq!(moved.len(), 3);

    let mut hub = storage.hub().start();
    let mut eve = hub.named(Encoding::Json, "eve");
    // A client that reconnects promptly receives the overdue messages live.
    eve.call("subscribe ops").ok();
    let received =
        [eve.event(), eve.event()].map(|event| event.json["data"].as_str().unwrap().to_owned());
    assert_eq!(received, ["first", "second"]);
    let published = wait::within(wait::DEFAULT_TIMEOUT, || {
        let channel_exists = !eve.call("channels").json()["channels"]
            .as_array()
            .unwrap()
            .is_empty();
        channel_exists
            .then(|| history_texts(&mut eve, "ops"))
            .filter(|all| all.len() == 2)
    });
    assert_eq!(published.expect("two messages"), ["first", "second"]);
    assert_eq!(eve.call("history ops").json()["messages"][0]["from"], "bob");
    let remaining = eve.call("schedules").json()["schedules"].clone();
    assert_eq!(
        (remaining.as_array().unwrap().len(), &remaining[0]["id"]),
        (1, &ids[2].clone().into())
    );

    // Published and canceled schedules do not reappear after a restart.
    hub.named(Encoding::Json, "bob")
        .call(&format!("cancel {}", ids[2]))
        .ok();
    hub.terminate();
    assert!(hub.wait_exit().success());
    let hub = storage.hub().start();
    let mut eve = hub.client(Encoding::Json);
    assert!(
        eve.call("schedules").json()["schedules"]
            .as_array()
            .unwrap()
            .is_empty()
    );
    assert_eq!(history_texts(&mut eve, "ops"), ["first", "second"]);
}
