//! Monitors.

use crate::delivery::fixture::{Fixture, NOTHING, Webhook, summary};
use hubbub_tests::{Storage, on_every_store, wait};
use serde_json::json;

on_every_store!(monitor_cannot_be_acknowledged_in_advance);

#[track_caller]
fn expect(f: &mut Fixture, webhook: &Webhook, prefix: &str) {
    let summary = summary(&f.next(webhook));
    assert!(summary.starts_with(prefix), "{summary} is not {prefix}");
    assert_eq!(f.sent(webhook), NOTHING);
}

fn monitor_cannot_be_acknowledged_in_advance(storage: &Storage) {
    let mut f = Fixture::start(storage.hub());
    f.run("monitor add backup every=1h");
    f.run("alert open backup key=heartbeat decoy");
    f.run("alert ack backup heartbeat");

    let hook = f.pager("backup", "hook", "0s");
    f.publish("backup", "disk full", json!({"heartbeat": "fail"}));
    expect(&mut f, &hook, "alert.opened The job failed: disk full");

    f.run("alert ack backup heartbeat");
    f.publish("backup", "still full", json!({"heartbeat": "fail"}));
    let alert = wait::until("the second failure", || {
        Some(f.alert("backup", "heartbeat")).filter(|alert| alert["count"] == 3)
    });
    assert_eq!(alert["state"], "acked");
}
