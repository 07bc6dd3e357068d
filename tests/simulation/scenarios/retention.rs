//! Machines do not push out people, and no command discards messages unasked.

use crate::fixture::{Fixture, history_texts, text};
use hubbub_simulation::{DAY, HOUR, Hub, MINUTE, SECOND, World, simulate};
use hubbub_tests::{Client, Encoding};
use serde_json::{Value, json};

simulate!(
    typed_messages_outlast_the_default_limits,
    typed_message_outlasts_a_flood_before_the_next_flush,
    typed_messages_leave_the_whole_limit_to_machines,
    typed_messages_outlast_the_retention_that_alerts_bring,
    chosen_age_applies_to_typed_messages,
    chosen_size_takes_typed_messages_last,
    full_channel_of_typed_messages_is_not_shrunk_for_each,
    shorter_retention_deletes_only_if_forced,
    expired_messages_need_no_force,
    import_keeps_every_message_or_fails,
    messages_of_a_private_channel_are_imported_only_into_one,
);

/// Publishes to `ops` as the web client does.
fn type_message(hub: &Hub, message: &str) {
    let mut client = hub.client(Encoding::Json);
    let hello = json!({"op": "hello", "client": "hubbub web", "ids": true});
    client.call_json(hello).ok();
    client.call(&format!("publish ops {message}")).ok();
}

/// Publishes messages of `bytes` bytes to `ops`, and waits for the cleanup.
fn flood(world: &World, hub: &Hub, count: usize, bytes: usize) {
    let mut client = hub.client(Encoding::Json);
    let publish = json!({"op": "publish", "channel": "ops", "data": "x".repeat(bytes), "id": 1});
    for _ in 0..count {
        client.send_json(publish.clone());
        client.reply("publish").ok();
    }
    world.advance(30 * SECOND);
}

fn rows(world: &World) -> Vec<String> {
    world.sql("SELECT message FROM history WHERE channel = 'ops' ORDER BY hlc")
}

/// Asserts that each way of reading `ops` starts with `expected`.
#[track_caller]
fn assert_oldest(client: &mut Client, expected: &str) {
    for read in [
        "history ops",
        "history ops after=000000000000",
        "history ops before=now",
        &format!("search {expected}"),
    ] {
        let reply = client.call(read);
        assert_eq!(reply.json()["messages"][0]["data"], expected, "{read}");
    }
}

fn typed_messages_outlast_the_default_limits(world: &World) {
    let mut f = Fixture::start(world.hub().args(["--history-messages=8"]));
    f.run("publish ops first");
    type_message(&f.hub, "remark");
    flood(world, &f.hub, 40, 1);
    assert_oldest(&mut f.hub.operator(), "remark");
    assert!(rows(world).len() <= 11);
    assert_eq!(
        world.sql("SELECT name FROM channel WHERE name = 'ops' AND NOT is_durable"),
        ["ops"]
    );

    world.fast_forward_roughly(32 * DAY);
    assert_eq!(rows(world), ["remark"]);
    assert_oldest(&mut f.hub.operator(), "remark");
}

fn typed_message_outlasts_a_flood_before_the_next_flush(world: &World) {
    let start = || world.hub().args(["--history-messages=8"]).start();
    let hub = start();
    hub.http("POST /ops", &[], "first").ok();
    type_message(&hub, "remark");
    for _ in 0..60 {
        hub.http("POST /ops", &[], "x").ok();
    }
    hub.kill();
    assert_oldest(&mut start().operator(), "remark");
}

fn typed_messages_leave_the_whole_limit_to_machines(world: &World) {
    let hub = world.hub().args(["--history-messages=8"]).start();
    for _ in 0..20 {
        type_message(&hub, "remark");
    }
    flood(world, &hub, 40, 1);
    let texts = history_texts(&mut hub.operator(), "ops");
    assert_eq!(texts, [&["remark"; 20][..], &["x"; 8]].concat());
}

fn typed_messages_outlast_the_retention_that_alerts_bring(world: &World) {
    let mut f = Fixture::start(world.hub());
    type_message(&f.hub, "remark");
    f.run("alert open ops key=disk full");
    f.run("alert resolve ops disk");
    flood(world, &f.hub, 50, 100_000);
    assert!(rows(world).len() < 45);
    assert_eq!(rows(world)[0], "remark");

    world.fast_forward_roughly(32 * DAY);
    assert_eq!(rows(world), ["remark"]);
    assert_oldest(&mut f.hub.operator(), "remark");
}

fn chosen_age_applies_to_typed_messages(world: &World) {
    let hub = world.hub().args(["--history-age=1d"]).start();
    type_message(&hub, "remark");
    world.fast_forward_roughly(4 * DAY);
    let mut operator = hub.operator();
    assert_eq!(operator.call("create ops keep=2d").code(), "bad-argument");
    operator.call("create ops keep=2d force=on").ok();
    world.advance(MINUTE);
    assert!(rows(world).is_empty());
}

fn chosen_size_takes_typed_messages_last(world: &World) {
    let mut f = Fixture::start(world.hub());
    f.run("create ops keep=forever/10KiB");
    type_message(&f.hub, "remark");
    flood(world, &f.hub, 30, 1_000);
    assert_eq!(rows(world)[0], "remark");
    assert!(rows(world).len() < 12);

    // Otherwise, no message of a machine could stay.
    for _ in 0..12 {
        type_message(&f.hub, &"y".repeat(1_000));
    }
    flood(world, &f.hub, 1, 1);
    assert_ne!(rows(world)[0], "remark");
    assert_eq!(rows(world).last().unwrap(), "x");
}

fn full_channel_of_typed_messages_is_not_shrunk_for_each(world: &World) {
    let mut f = Fixture::start(world.hub());
    f.run("create ops keep=forever/128KiB");
    let remark = json!({"op": "publish", "channel": "ops", "data": "x".repeat(60), "headers": {"typed": "true"}, "id": 1});
    for _ in 0..2_000 {
        f.operator.send_json(remark.clone());
    }
    for _ in 0..2_000 {
        f.operator.reply("publish").ok();
    }
    world.advance(30 * SECOND);
    let mut counts = vec![rows(world).len()];
    assert!((1_001..2_000).contains(&counts[0]), "{counts:?}");

    for _ in 0..8 {
        flood(world, &f.hub, 1, 60);
        counts.push(rows(world).len());
    }
    let shrinks = counts
        .array_windows()
        .filter(|[before, after]| after <= before);
    assert!(shrinks.count() <= 1, "{counts:?}");
}

fn shorter_retention_deletes_only_if_forced(world: &World) {
    let hub = world.hub().args(["--history-messages=8"]).start();
    hub.operator().call("create ops keep=forever").ok();
    flood(world, &hub, 20, 1_000);
    world.fast_forward(HOUR);
    let mut operator = hub.operator();
    for keep in ["6m", "forever/10KiB", "none"] {
        let reply = operator.call(&format!("create ops keep={keep}"));
        assert_eq!(reply.code(), "bad-argument", "{keep}");
    }
    operator.call("create ops keep=1d/1MiB").ok();
    world.advance(MINUTE);
    assert_eq!(rows(world).len(), 20);

    operator.call("create ops keep=6m force=on").ok();
    world.advance(MINUTE);
    assert!(rows(world).is_empty());
}

fn expired_messages_need_no_force(world: &World) {
    let mut f = Fixture::start(world.hub());
    world.advance(MINUTE);
    f.run("publish ops reading");
    world.advance(MINUTE);
    world.fast_forward(30 * DAY);
    assert_eq!(rows(world), ["reading"]);
    f.run("create ops keep=30d");
}

/// Returns the messages of `ops` as if they were those of `channel`.
fn export(f: &mut Fixture, channel: &str) -> Vec<Value> {
    let reply = f.run("history ops");
    let mut messages = reply["messages"].as_array().unwrap().clone();
    for message in &mut messages {
        message["channel"] = channel.into();
    }
    messages
}

fn import_keeps_every_message_or_fails(world: &World) {
    let mut f = Fixture::start(
        world
            .hub()
            .args(["--history-messages=8", "--history-age=1d"]),
    );
    f.run("create ops keep=forever");
    flood(world, &f.hub, 9, 1);
    let messages = export(&mut f, "copy");
    let import = |messages: &[Value]| {
        let command = json!({"op": "import", "messages": messages});
        f.hub.operator().call_json(command)
    };
    assert_eq!(import(&messages).code(), "bad-argument");
    world.fast_forward_roughly(2 * DAY);
    assert_eq!(import(&messages[..1]).code(), "bad-argument");

    f.hub.operator().call("create copy keep=forever").ok();
    assert_eq!(import(&messages).json()["added"], 9);
    world.advance(MINUTE);
    assert_eq!(history_texts(&mut f.hub.operator(), "copy").len(), 9);

    f.hub.operator().call("create copy keep=1d force=on").ok();
    assert_eq!(import(&messages).json()["expired"], 9);
}

fn messages_of_a_private_channel_are_imported_only_into_one(world: &World) {
    let mut f = Fixture::with_accounts(world.hub());
    f.run("publish ops salaries");
    let mut messages = export(&mut f, "leads");
    messages[0]["private"] = true.into();
    let import = json!({"op": "import", "messages": messages});
    let refusal = f.hub.operator().call_json(import.clone());
    assert_eq!(refusal.code(), "bad-argument");

    f.run("private create leads root");
    f.hub.operator().call_json(import).ok();
    assert_eq!(
        text(&f.run("history leads")["messages"][0]["data"]),
        "salaries"
    );
}
