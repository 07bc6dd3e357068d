//! Schedules belong to the database, not to a server, and their senders replace and cancel them by key.

use super::restart::data;
use hubbub_tests::{hubbub, on_every_store, wait, Client, Cluster, Disk, Encoding, Hub};
use serde_json::{json, Value};

on_every_store!(
    a_schedule_is_listed_and_cancelled_after_its_server_has_left,
    a_key_replaces_and_cancels_only_within_its_account_and_channel,
    a_sequence_id_postpones_and_cancels_a_delayed_notification,
    the_schedules_of_a_banned_account_do_not_come_back,
    the_quota_of_an_anonymous_address_survives_a_restart,
);

/// Returns one field of all listed schedules.
fn listed(client: &mut Client, field: &str) -> Vec<Value> {
    let reply = client.ask("schedules");
    reply.json()["schedules"].as_array().unwrap().iter().map(|row| row[field].clone()).collect()
}

/// Creates an account that may use all channels, and logs in.
fn account(hub: &Hub, name: &str) -> Client {
    let mut operator = hub.operator();
    operator.ask(&format!("account add {name} can=read-write=>")).ok();
    let reply = operator.ask(&format!("token create {name}"));
    let mut client = hub.client(Encoding::Json);
    client.ask(&format!("login {}", reply.json()["token"].as_str().unwrap())).ok();
    client
}

fn with_admin(disk: &Disk) -> Hub {
    let hub = disk.hub().start();
    hub.operator().ask("account add root role=admin").ok();
    hub
}

fn a_schedule_is_listed_and_cancelled_after_its_server_has_left(disk: &Disk) {
    let hub = disk.hub().start();
    let id = hub.named(Encoding::Json, "bob").ask("schedule ops 1h x").json()["id"].clone();
    hub.kill();

    let hub = disk.hub_named("beta").start();
    let mut bob = hub.named(Encoding::Json, "bob");
    assert_eq!(listed(&mut bob, "id"), std::slice::from_ref(&id));
    bob.ask_object(json!({"op": "cancel", "schedule_id": id})).ok();
    assert_eq!(disk.sql("SELECT (SELECT count(*) FROM job) + (SELECT count(*) FROM schedule)"), ["0"]);
}

fn a_key_replaces_and_cancels_only_within_its_account_and_channel(disk: &Disk) {
    let hub = with_admin(disk);
    let [mut bob, mut eve] = ["bob", "eve"].map(|name| account(&hub, name));
    let id = bob.ask("schedule ops key=backup 1h first").json()["id"].clone();
    bob.ask("schedule dev key=backup 2h other channel").ok();
    eve.ask("schedule ops key=backup 3h other account").ok();
    assert_eq!(bob.ask("schedule ops key=backup 4h key=second").json()["id"], id);
    assert_eq!(listed(&mut bob, "data"), ["other channel", "other account", "key=second"]);
    assert_eq!(listed(&mut bob, "key"), ["backup"; 3]);

    eve.ask("cancel channel=ops key=backup").ok();
    for line in ["cancel channel=ops key=backup", "cancel key=backup", "cancel", "schedule ops key=é 1h x"] {
        assert_eq!(eve.ask(line).code(), "bad-argument", "{line}");
    }
    eve.ask("subscribe ops").ok();
    bob.ask("schedule ops key=backup 1ms third").ok();
    assert_eq!(eve.event().line, "[ops] bob: third");
    wait::until("the timer to be deleted", || (listed(&mut bob, "data") == ["other channel"]).then_some(()));
}

fn a_sequence_id_postpones_and_cancels_a_delayed_notification(disk: &Disk) {
    let hub = disk.hub().start();
    let mut operator = hub.operator();
    let mut stream = hub.stream("/ops/json", &[]);
    stream.must_line();
    let mut next = || serde_json::from_str::<Value>(&stream.must_line()).unwrap();

    hub.http("POST /ops/watchdog", &["In: 1h"], "first").ok();
    hub.http("POST /ops", &["In: 2h", "X-Sequence-ID: watchdog"], "second").ok();
    hub.http("DELETE /dev/watchdog", &[], "").ok();
    assert_eq!(listed(&mut operator, "data"), ["second"]);
    hub.http("DELETE /ops/watchdog", &[], "").ok();
    assert!(listed(&mut operator, "data").is_empty());
    // An earlier notification with this sequence id may still be shown.
    assert_eq!(next()["event"], "message_delete");

    // Without a sequence id, the id in the reply serves as one.
    let id = hub.http("POST /ops", &["In: 1ms", "Title: t"], "third").ok()["id"].clone();
    let message = next();
    assert_eq!([&message["sequence_id"], &message["title"]], [&id, &json!("t")]);
    let id = hub.http("POST /ops", &["In: 1h"], "fourth").ok()["id"].clone();
    hub.http(&format!("POST /ops/{}", id.as_str().unwrap()), &["In: 1ms"], "fifth").ok();
    let message = next();
    assert_eq!([&message["sequence_id"], &message["message"]], [&id, &json!("fifth")]);
    wait::until("the timers to be deleted", || listed(&mut operator, "id").is_empty().then_some(()));
}

fn the_schedules_of_a_banned_account_do_not_come_back(disk: &Disk) {
    let hub = with_admin(disk);
    for name in ["bob", "eve"] {
        account(&hub, name).ask("schedule ops 1h x").ok();
    }
    hub.operator().ask("ban eve").ok();
    hub.operator().ask("unban eve").ok();
    hub.kill();
    assert_eq!(listed(&mut disk.hub().start().operator(), "from"), ["bob"]);
}

fn the_quota_of_an_anonymous_address_survives_a_restart(disk: &Disk) {
    let schedule = |hub: &Hub, key: u8| {
        let data = "x".repeat(1_000_000);
        let command =
            json!({"op": "schedule", "channel": "ops", "key": key.to_string(), "at": "1h", "data": data});
        hub.client(Encoding::Json).ask_object(command)
    };
    let hub = disk.hub().start();
    for key in 0..8 {
        schedule(&hub, key).ok();
    }
    hub.kill();

    let hub = disk.hub().start();
    assert_eq!(schedule(&hub, 8).code(), "too-many");
    // A replacement needs no more room.
    schedule(&hub, 0).ok();
    hub.client(Encoding::Json).ask("cancel channel=ops key=1").ok();
    schedule(&hub, 8).ok();
}

#[test]
fn servers_that_share_a_file_publish_each_schedule_once() {
    each_schedule_is_published_once(&Cluster::with(2, |_, hub| hub.args(["--keep", "ops=1d"])));
}

#[test]
fn servers_that_share_postgres_publish_each_schedule_once() {
    let Some(server) = hubbub_tests::postgres::shared() else { return };
    let url = server.database();
    each_schedule_is_published_once(&Cluster::with(2, move |_, hub| {
        hub.args(["--store", &url, "--keep", "ops=1d"])
    }));
}

fn each_schedule_is_published_once(cluster: &Cluster) {
    cluster.wait_joined();
    let mut bob = cluster.client(0, Encoding::Json);
    let expected: Vec<String> = (10..50).map(|n| format!("m{n}")).collect();
    for (n, text) in expected.iter().enumerate() {
        bob.ask(&format!("schedule ops {}ms {text}", 1 + n % 7 * 10)).ok();
    }

    wait::until("all timers to fire", || (data(&mut bob, "ops").len() >= expected.len()).then_some(()));
    assert!(listed(&mut bob, "id").is_empty());
    let mut published = data(&mut bob, "ops");
    published.sort();
    assert_eq!(published, expected);
}

#[test]
fn the_command_line_replaces_and_cancels_by_key() {
    let hub = Hub::start();
    for text in ["first", "second"] {
        hubbub(&hub, ["pub", "ops", text, "--in", "1h", "--schedule-key", "backup"]).ok();
    }
    assert_eq!(listed(&mut hub.operator(), "data"), ["second"]);
    assert_eq!(hubbub(&hub, ["schedules", "ops", "--cancel-key", "backup"]).ok(), "cancelled backup\n");
    assert!(listed(&mut hub.operator(), "data").is_empty());
    hubbub(&hub, ["pub", "ops", "x", "--schedule-key", "backup"]).failed(2);
}
