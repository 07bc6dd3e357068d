//! Only an explicit command or a stored retention policy deletes data.

use crate::safety::fixture::{add_account, add_admin, history, login, pipeline};
use hubbub_tests::environment::storage::Backend;
use hubbub_tests::{Client, Cluster, Hub, Storage, hub, on_every_store, settle, wait};

on_every_store!(
    restart_without_keep_option_preserves_durable_channel,
    retention_is_committed_with_first_message,
    broader_rule_does_not_shorten_stored_retention,
    explicit_change_replaces_stored_retention,
    channel_stays_durable_when_max_channels_is_exceeded,
    stored_keep_rule_applies_when_channels_exceed_cache,
    dead_letters_survive_sigkill,
    dead_letter_retention_is_configurable,
);

/// Starts a hub, runs `commands` as the operator, and shuts the hub down. The shutdown flushes
/// every modified channel and applies its retention.
fn run_and_stop(storage: &Storage, options: &[&str], commands: &[&str]) {
    let mut hub = storage.hub().args(options.iter().copied()).start();
    pipeline(&mut hub.operator(), commands);
    hub.terminate();
    assert!(hub.wait_exit().success());
}

fn stored_messages(storage: &Storage, channel: &str) -> usize {
    storage
        .sql(&format!(
            "SELECT seq FROM history WHERE channel = '{channel}'"
        ))
        .len()
}

/// Returns the name and the retention, in hours, of each durable channel.
fn durable_channels(storage: &Storage) -> Vec<String> {
    storage.sql("SELECT name, max_age_ms / 3600000 FROM channel WHERE is_durable ORDER BY name")
}

fn restart_without_keep_option_preserves_durable_channel(storage: &Storage) {
    run_and_stop(storage, &["--keep", "audit=9h"], &["publish audit x"; 300]);
    for command in ["ping", "create audit", "topic audit logins", "ping"] {
        run_and_stop(storage, &[], &[command, "publish audit y"]);
    }
    assert_eq!(durable_channels(storage), ["audit|9"]);
    let hub = storage.hub().start();
    assert_eq!(
        hub.operator().call("history audit").json()["messages"]
            .as_array()
            .unwrap()
            .len(),
        304
    );
}

fn retention_is_committed_with_first_message(storage: &Storage) {
    let hub = storage.hub().args(["--keep", "audit.>=9h"]).start();
    let channels = ["audit.a", "audit.b", "audit.c"];
    pipeline(
        &mut hub.operator(),
        &channels.map(|channel| format!("publish {channel} x")),
    );
    hub.kill();
    assert_eq!(
        durable_channels(storage),
        channels.map(|channel| format!("{channel}|9"))
    );
}

fn broader_rule_does_not_shorten_stored_retention(storage: &Storage) {
    run_and_stop(
        storage,
        &["--keep", "a=9h,>=1h"],
        &["publish a x", "create b keep=8h", "publish c x"],
    );
    run_and_stop(storage, &["--keep", ">=1h"], &[]);
    assert_eq!(durable_channels(storage), ["a|9", "b|8", "c|1"]);
}

fn explicit_change_replaces_stored_retention(storage: &Storage) {
    run_and_stop(
        storage,
        &["--keep", ">=9h"],
        &["publish a x", "publish b x", "publish c x"],
    );
    run_and_stop(storage, &["--keep", "a=2h,>=5h"], &[]);
    assert_eq!(durable_channels(storage), ["a|2", "b|5", "c|5"]);
    run_and_stop(
        storage,
        &[],
        &[
            "create a keep=1h",
            "create b keep=none",
            "delete c",
            "publish c y",
        ],
    );
    assert_eq!(durable_channels(storage), ["a|1"]);
}

fn channel_stays_durable_when_max_channels_is_exceeded(storage: &Storage) {
    run_and_stop(storage, &[], &["publish a x", "publish b x"]);
    run_and_stop(
        storage,
        &[],
        &["create z keep=9h", "publish z 1", "publish z 2"],
    );
    run_and_stop(
        storage,
        &["--max-channels", "2", "--history-messages", "1"],
        &["publish z 3"],
    );
    assert_eq!(stored_messages(storage, "z"), 3);
}

fn stored_keep_rule_applies_when_channels_exceed_cache(storage: &Storage) {
    let publishes: Vec<_> = (0..30).map(|n| format!("publish audit.{n} x")).collect();
    run_and_stop(
        storage,
        &["--keep", "audit.>=9h"],
        &publishes.iter().map(String::as_str).collect::<Vec<_>>(),
    );
    run_and_stop(
        storage,
        &["--max-channels", "100"],
        &["publish audit.plain x"],
    );
    assert_eq!(durable_channels(storage).len(), 30);

    run_and_stop(
        storage,
        &["--max-channels", "20"],
        &[
            "publish audit.29 y",
            "publish audit.new x",
            "publish other x",
        ],
    );
    // Durable messages have 0 in the `server` column.
    assert_eq!(
        storage.sql("SELECT count(*) FROM message WHERE server = 0"),
        ["32"]
    );
    assert_eq!(durable_channels(storage)[30..], ["audit.new|9"]);
}

/// Publishes `count` jobs to a non-durable channel and nacks each one. Returns a client subscribed
/// to the dead letters.
fn fail_jobs(hub: &Hub, count: usize) -> Client {
    let mut worker = hub.operator();
    let mut subscriber = hub.operator();
    subscriber.call("subscribe $dead.w").ok();
    worker.call("subscribe jobs group=w ack=on attempts=1").ok();
    pipeline(&mut hub.operator(), &vec!["publish jobs x"; count]);
    for _ in 0..count {
        let job = worker.event();
        worker
            .call(&format!("nack {}", job.get("delivery").as_str().unwrap()))
            .ok();
    }
    subscriber
}

fn dead_letters_survive_sigkill(storage: &Storage) {
    let hub = storage.hub().start();
    let mut subscriber = fail_jobs(&hub, 500);
    for _ in 0..500 {
        assert_eq!(subscriber.event().get("data"), "x");
    }
    hub.kill();

    let hub = storage.hub().start();
    assert_eq!(
        hub.operator().call("history $dead.w").json()["messages"]
            .as_array()
            .unwrap()
            .len(),
        500
    );
}

fn dead_letter_retention_is_configurable(storage: &Storage) {
    let mut hub = storage.hub().start();
    fail_jobs(&hub, 1);
    hub.terminate();
    assert!(hub.wait_exit().success());
    assert_eq!(
        storage.sql("SELECT count(*) FROM job WHERE channel IS NOT NULL"),
        ["0"]
    );
    assert_eq!(durable_channels(storage), ["$dead.w|720"]);

    for hours in [1, 9_000] {
        run_and_stop(storage, &["--keep", &format!("$dead.>={hours}h")], &[]);
        run_and_stop(storage, &[], &[]);
        assert_eq!(durable_channels(storage), [format!("$dead.w|{hours}")]);
    }
}

#[test]
fn dead_letter_is_retried_until_committed() {
    let storage = Backend::Sqlite.storage();
    run_and_stop(&storage, &[], &[]);
    storage.sql(
        "CREATE TRIGGER outage BEFORE INSERT ON message WHEN new.headers LIKE '%attempts%'
         BEGIN SELECT raise(ABORT, 'injected failure'); END",
    );
    let hub = storage.hub().start();
    let mut subscriber = fail_jobs(&hub, 1);
    hub.wait_for_log("injected failure");
    subscriber.assert_no_events();

    storage.sql("DROP TRIGGER outage");
    assert_eq!(subscriber.event().get("data"), "x");
    assert_eq!(stored_messages(&storage, "$dead.w"), 1);
}

#[test]
fn dead_letters_are_delivered_without_database() {
    let hub = Hub::with(["--store=memory"]);
    assert_eq!(fail_jobs(&hub, 1).event().get("data"), "x");
}

#[test]
fn omitted_attachment_budget_keeps_stored_value() {
    let storage = Backend::Sqlite.storage();
    run_and_stop(&storage, &["--files", "100GiB"], &[]);
    // Insert a complete (`state` 1) attachment that counts as 2 GiB, which exceeds the default
    // budget.
    storage.sql(
        "INSERT INTO attachment (name, state, owner, created_ms, size, charged)
        VALUES ('large.bin', 1, 'a7', unixepoch() * 1000, 0, 2 << 30)",
    );
    storage.sql("INSERT INTO attachment_usage VALUES ('a7', 2 << 30), ('*', 2 << 30)");

    storage
        .hub()
        .start()
        .http("PUT /ops", &["Filename: a.txt"], "small")
        .ok();
    assert_eq!(
        storage.sql("SELECT state FROM attachment WHERE name = 'large.bin'"),
        ["1"]
    );
}

#[test]
fn only_keep_none_removes_stored_retention_through_peer() {
    let storage = Backend::Sqlite.storage();
    run_and_stop(
        &storage,
        &["--keep", ">=9h"],
        &["create a first", "create b first"],
    );
    let mut alpha = storage.hub().start();
    let beta = hub::builder().name("beta").run_dir(alpha.run_dir()).start();
    settle([&alpha, &beta]);

    pipeline(
        &mut beta.operator(),
        &["create b keep=none", "topic a second"],
    );
    let mut operator = alpha.operator();
    wait::until("the topic", || {
        (operator.call("topic a").json()["topic"] == "second").then_some(())
    });
    drop(operator);
    alpha.terminate();
    assert!(alpha.wait_exit().success());
    assert_eq!(durable_channels(&storage), ["a|9"]);
}

#[test]
fn topic_change_preserves_retention_when_peer_has_keep_option() {
    let storage = Backend::Sqlite.storage();
    run_and_stop(&storage, &["--keep", "audit=9h"], &["create audit first"]);
    let mut alpha = storage.hub().start();
    let beta = hub::builder()
        .name("beta")
        .args(["--keep", "audit=9h"])
        .run_dir(alpha.run_dir())
        .start();
    beta.operator().call("create audit second").ok();

    let mut operator = alpha.operator();
    wait::until("the topic", || {
        (operator.call("topic audit").json()["topic"] == "second").then_some(())
    });
    drop(operator);
    alpha.terminate();
    assert!(alpha.wait_exit().success());
    assert_eq!(durable_channels(&storage), ["audit|9"]);
}

#[test]
fn channel_flood_does_not_evict_other_tenants() {
    let hub = Hub::with(["--max-channels", "50"]);
    let mut operator = add_admin(&hub);
    login(&hub, &add_account(&mut operator, "bob", "write=ops"))
        .call("publish ops evidence")
        .ok();
    operator.call("publish status evidence").ok();
    let mut eve = login(&hub, &add_account(&mut operator, "eve", "read-write=eve.>"));

    for n in 0..200 {
        let steps = [
            "publish $inbox.x.N x",
            "publish eve.a.N x",
            "subscribe eve.b.N",
            "publish eve.b.N x",
            "unsubscribe eve.b.N",
        ];
        pipeline(
            &mut eve,
            &steps.map(|step| step.replace('N', &n.to_string())),
        );
    }
    assert_eq!(
        ["ops", "status"].map(|channel| history(&mut operator, channel)),
        [["evidence"]; 2]
    );
}

#[test]
fn channel_creator_cannot_erase_messages_of_others() {
    let hub = Hub::start();
    let mut operator = add_admin(&hub);
    let mut eve = login(&hub, &add_account(&mut operator, "eve", "read-write=>"));
    for retention in ["1s", "forever/1B"] {
        assert_eq!(
            eve.call(&format!("create audit keep={retention}")).code(),
            "not-allowed",
            "{retention}"
        );
    }

    eve.call("create audit").ok();
    operator.call("create audit keep=forever").ok();
    for line in [
        "create audit keep=1d",
        "create audit keep=none",
        "delete audit",
    ] {
        assert_eq!(eve.call(line).code(), "not-allowed", "{line}");
    }
}

#[test]
fn channel_creator_cannot_delete_schedules_of_others() {
    let hub = Hub::start();
    let mut operator = add_admin(&hub);
    let mut eve = login(&hub, &add_account(&mut operator, "eve", "read-write=>"));
    let id = operator.call("schedule alerts 1h overdue").json()["id"]
        .as_str()
        .unwrap()
        .to_owned();

    eve.call("create alerts").ok();
    assert_eq!(eve.call("delete alerts").code(), "not-allowed");
    operator.call(&format!("cancel {id}")).ok();
    eve.call("delete alerts").ok();
}

#[test]
fn channel_flood_on_peer_does_not_evict_local_channels() {
    let cluster = Cluster::with(2, |_, builder| builder.args(["--max-channels", "50"]));
    cluster.wait_joined();
    let mut operator = add_admin(cluster.hub(0));
    operator.call("publish status evidence").ok();
    let eve = add_account(&mut operator, "eve", "read-write=eve.>");
    let [mut subscriber, mut publisher] = [0, 1].map(|index| login(cluster.hub(index), &eve));
    subscriber.call("subscribe eve.>").ok();
    wait::until("the subscription", || {
        (publisher.call("publish eve.first x").json()["subscribers"] == 1).then_some(())
    });

    pipeline(
        &mut publisher,
        &(0..200)
            .map(|n| format!("publish eve.{n} x"))
            .collect::<Vec<_>>(),
    );
    while subscriber.event().get("channel") != "eve.199" {}
    assert_eq!(history(&mut operator, "status"), ["evidence"]);
}
