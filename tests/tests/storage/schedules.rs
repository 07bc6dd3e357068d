//! Scheduled messages survive restarts, and what was due meanwhile is published at the start.

use super::restart::data;
use hubbub_tests::{on_every_store, wait, Disk, Encoding};

on_every_store!(what_was_due_while_the_server_was_killed_is_published_in_order);

fn what_was_due_while_the_server_was_killed_is_published_in_order(disk: &Disk) {
    let hub = disk.hub().start();
    let mut bob = hub.named(Encoding::Json, "bob");
    let ids = [("2h", "second"), ("1h", "first"), ("3h", "third")].map(|(age, text)| {
        let reply = bob.ask(&format!("schedule ops {age} {text}"));
        reply.json()["id"].as_str().unwrap().to_owned()
    });
    hub.kill();
    // As if some hours had passed.
    let moved = disk.sql("UPDATE job SET due_ms = due_ms - 9000000 RETURNING id");
    assert_eq!(moved.len(), 3);

    let mut hub = disk.hub().start();
    let mut eve = hub.named(Encoding::Json, "eve");
    // Who reconnects soon hears them.
    eve.ask("subscribe ops").ok();
    let heard = [eve.event(), eve.event()].map(|event| event.json["data"].as_str().unwrap().to_owned());
    assert_eq!(heard, ["first", "second"]);
    let published = wait::within(wait::PATIENCE, || {
        let is_there = !eve.ask("channels").json()["channels"].as_array().unwrap().is_empty();
        is_there.then(|| data(&mut eve, "ops")).filter(|all| all.len() == 2)
    });
    assert_eq!(published.expect("two messages"), ["first", "second"]);
    assert_eq!(eve.ask("history ops").json()["messages"][0]["from"], "bob");
    let left = eve.ask("schedules").json()["schedules"].clone();
    assert_eq!((left.as_array().unwrap().len(), &left[0]["id"]), (1, &ids[2].clone().into()));

    // Neither what was published nor what was cancelled comes back.
    hub.named(Encoding::Json, "bob").ask(&format!("cancel {}", ids[2])).ok();
    hub.terminate();
    assert!(hub.wait_end().success());
    let hub = disk.hub().start();
    let mut eve = hub.client(Encoding::Json);
    assert!(eve.ask("schedules").json()["schedules"].as_array().unwrap().is_empty());
    assert_eq!(data(&mut eve, "ops"), ["first", "second"]);
}
