//! Schedules are stored in the database, independent of any server, and can be replaced or canceled
//! by key.

use crate::storage::history::restart::history_texts;
use hubbub_tests::{Client, Cluster, Encoding, Hub, Storage, hubbub, on_every_store, wait};
use serde_json::{Value, json};

on_every_store!(
    delayed_notification_is_replaced_and_canceled_by_sequence_id,
    anonymous_quota_usage_survives_restart,
);

/// Lists all schedules, and returns the value of `field` for each.
fn list_schedules(client: &mut Client, field: &str) -> Vec<Value> {
    let reply = client.call("schedules");
    reply.json()["schedules"]
        .as_array()
        .unwrap()
        .iter()
        .map(|row| row[field].clone())
        .collect()
}

fn delayed_notification_is_replaced_and_canceled_by_sequence_id(storage: &Storage) {
    let hub = storage.hub().start();
    let mut operator = hub.operator();
    let mut stream = hub.stream("/ops/json", &[]);
    stream.expect_line();
    let mut next = || serde_json::from_str::<Value>(&stream.expect_line()).unwrap();

    hub.http("POST /ops/watchdog", &["In: 1h"], "first").ok();
    hub.http(
        "POST /ops",
        &["In: 2h", "X-Sequence-ID: watchdog"],
        "second",
    )
    .ok();
    hub.http("DELETE /dev/watchdog", &[], "").ok();
    assert_eq!(list_schedules(&mut operator, "data"), ["second"]);
    hub.http("DELETE /ops/watchdog", &[], "").ok();
    assert!(list_schedules(&mut operator, "data").is_empty());
    // Subscribers get a delete event, because they may still be showing an earlier notification
    // with this sequence ID.
    assert_eq!(next()["event"], "message_delete");

    // If the request has no sequence ID, the ID in the reply is used as the sequence ID.
    let id = hub
        .http("POST /ops", &["In: 1ms", "Title: t"], "third")
        .ok()["id"]
        .clone();
    let message = next();
    assert_eq!(
        [&message["sequence_id"], &message["title"]],
        [&id, &json!("t")]
    );
    let id = hub.http("POST /ops", &["In: 1h"], "fourth").ok()["id"].clone();
    hub.http(
        &format!("POST /ops/{}", id.as_str().unwrap()),
        &["In: 1ms"],
        "fifth",
    )
    .ok();
    let message = next();
    assert_eq!(
        [&message["sequence_id"], &message["message"]],
        [&id, &json!("fifth")]
    );
    wait::until("the schedules to be deleted", || {
        list_schedules(&mut operator, "id").is_empty().then_some(())
    });
}

fn anonymous_quota_usage_survives_restart(storage: &Storage) {
    let schedule = |hub: &Hub, key: u8| {
        let data = "x".repeat(1_000_000);
        let command = json!({
            "op": "schedule", "channel": "ops", "key": key.to_string(),
            "at": "1h", "data": data,
        });
        hub.client(Encoding::Json).call_json(command)
    };
    let hub = storage.hub().start();
    for key in 0..8 {
        schedule(&hub, key).ok();
    }
    hub.kill();

    let hub = storage.hub().start();
    assert_eq!(schedule(&hub, 8).code(), "too-many");
    // A replacement uses no additional quota.
    schedule(&hub, 0).ok();
    hub.client(Encoding::Json)
        .call("cancel channel=ops key=1")
        .ok();
    schedule(&hub, 8).ok();
}

#[test]
fn sqlite_cluster_publishes_each_schedule_once() {
    check_schedules_are_published_once(&Cluster::with(2, |_, hub| hub.args(["--keep", "ops=1d"])));
}

#[test]
#[ignore = "system test"]
fn postgres_cluster_publishes_each_schedule_once() {
    let server = hubbub_tests::environment::postgres::shared();
    let url = server.create_database();
    check_schedules_are_published_once(&Cluster::with(2, move |_, hub| {
        hub.args(["--store", &url, "--keep", "ops=1d"])
    }));
}

fn check_schedules_are_published_once(cluster: &Cluster) {
    cluster.wait_joined();
    let mut bob = cluster.client(0, Encoding::Json);
    let expected: Vec<String> = (10..50).map(|n| format!("m{n}")).collect();
    for (n, text) in expected.iter().enumerate() {
        bob.call(&format!("schedule ops {}ms {text}", 1 + n % 7 * 10))
            .ok();
    }

    wait::until("all schedules to be published", || {
        (history_texts(&mut bob, "ops").len() >= expected.len()).then_some(())
    });
    assert!(list_schedules(&mut bob, "id").is_empty());
    let mut published = history_texts(&mut bob, "ops");
    published.sort();
    assert_eq!(published, expected);
}

#[test]
fn cli_replaces_and_cancels_by_key() {
    let hub = Hub::start();
    for (text, option) in [("first", "--schedule-key"), ("second", "--key")] {
        hubbub(&hub, ["pub", "ops", text, "--in", "1h", option, "backup"]).ok();
    }
    assert_eq!(list_schedules(&mut hub.operator(), "data"), ["second"]);
    let canceled = hubbub(&hub, ["schedules", "ops", "--cancel-key", "backup"]);
    assert!(canceled.ok().starts_with("canceled "), "{canceled:?}");
    assert!(list_schedules(&mut hub.operator(), "data").is_empty());
}
