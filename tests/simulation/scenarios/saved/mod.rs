//! An acknowledgment means saved: the journal and its recovery.

mod gaps;
mod retries;

use crate::fixture::{Fixture, NOTHING, history_texts, text};
use hubbub_simulation::{DatabaseFault, Hub, MINUTE, SECOND, World, simulate, wait};
use hubbub_tests::client::brokers::Connect;
use hubbub_tests::{Backend, Client, Encoding};
use serde_json::{Value, json};

simulate!(
    restart_recovers_messages_and_their_counters,
    reply_waits_for_the_commit_and_delivery_does_not,
    pipelined_publishes_to_many_channels_share_a_commit,
    messages_without_a_history_need_no_database,
    peer_recovers_the_journal_before_each_kind_of_read,
    frozen_server_does_not_repeat_recovered_messages,
    failed_recovery_is_reported_and_repeated,
    damaged_journal_row_spares_the_others,
    journal_is_truncated_and_keeps_no_deleted_message,
    recovery_does_not_bring_back_a_deleted_channel,
    journal_restores_what_the_cache_has_dropped,
    refused_messages_that_the_cache_has_dropped_leave_a_gap,
    unconfirmed_flush_does_not_shorten_the_history,
    flood_keeps_only_its_retention_in_the_journal,
    refused_flood_makes_no_message_obsolete,
    burst_gets_its_rows_when_it_ends,
    due_schedule_survives_a_crash,
    mqtt_is_acknowledged_while_the_database_is_down,
    pipelined_readings_of_a_monitor_stay_non_durable,
);

/// Uses up the flushes that a quiet server does at once, so that its next messages stay in the journal
/// for over a second.
fn delay_flush(world: &World, hub: &Hub) {
    for _ in 0..4 {
        hub.http("POST /noise", &[], "x").ok();
        world.advance(SECOND / 4);
    }
}

/// Returns the texts of a channel's rows.
fn rows(world: &World, channel: &str) -> Vec<String> {
    world.sql(&format!(
        "SELECT message FROM history WHERE channel = '{channel}' ORDER BY hlc"
    ))
}

/// Publishes messages to `ops` that are acknowledged, and have no row yet.
fn publish_to_journal(world: &World, hub: &Hub, texts: &[&str]) -> Vec<Value> {
    delay_flush(world, hub);
    let mut client = hub.operator();
    let publish = |text| client.call(&format!("publish ops {text}")).json().clone();
    let replies = texts.iter().map(publish).collect();
    let saved = rows(world, "ops");
    assert!(
        !saved.iter().any(|row| texts.contains(&&**row)),
        "{saved:?}"
    );
    replies
}

fn history(hub: &Hub) -> Vec<String> {
    history_texts(&mut hub.operator(), "ops")
}

fn received(subscriber: &mut Client) -> Vec<String> {
    let events = subscriber.drain_events().into_iter();
    let messages = events.filter(|event| event.is_message());
    messages.map(|event| text(event.get("data"))).collect()
}

/// Sends a POST to `ops` without waiting for its response. Each of the `headers` ends with CRLF.
fn start_post(hub: &Hub, headers: &str, body: &str) -> hubbub_tests::Socket {
    let mut socket = hub.socket();
    let length = body.len();
    socket.send(format!(
        "POST /ops HTTP/1.1\r\nHost: localhost\r\n{headers}Content-Length: {length}\r\n\r\n{body}"
    ));
    socket
}

fn restart_recovers_messages_and_their_counters(world: &World) {
    let hub = world.hub().start();
    let replies = publish_to_journal(world, &hub, &["one", "two"]);
    let before = hub.operator().call("history ops").json()["messages"].clone();
    hub.kill();

    let mut f = Fixture::start(world.hub());
    assert_eq!(f.run("history ops")["messages"], before);
    assert_eq!(f.run("channels ops")["channels"][0]["messages"], 2);
    let next = f.run("publish ops three");
    assert_eq!(next["seq"], replies[1]["seq"].as_u64().unwrap() + 1);
}

fn reply_waits_for_the_commit_and_delivery_does_not(world: &World) {
    let f = Fixture::start(world.hub());
    let mut subscriber = f.subscriber("ops");
    let mut text_client = f.hub.client(Encoding::Text);
    let mut keyed = f.hub.client(Encoding::Json);
    let mut mqtt = Connect::default().connect_on(f.hub.socket());

    f.hub.stall_database(SECOND);
    let mut post = start_post(&f.hub, "", "post");
    text_client.send("publish ops text");
    // The library confirms publishes without an ID by a later ping.
    let publish = r#"{"op":"publish","channel":"ops","data":"keyed","once":"k1"}"#;
    (keyed.socket()).send(format!("{publish}\n{{\"op\":\"ping\",\"id\":1}}\n"));
    mqtt.start_publish("ops", "mqtt", false);
    world.advance(SECOND / 2);
    assert_eq!(received(&mut subscriber).len(), 4);

    f.hub.kill();
    for socket in [&mut post, text_client.socket(), keyed.socket()] {
        assert_eq!(socket.read_lines_to_end(), NOTHING);
    }
    assert!(mqtt.socket.read_to_end().is_empty());
}

fn pipelined_publishes_to_many_channels_share_a_commit(world: &World) {
    let f = Fixture::start(world.hub());
    let mut subscriber = f.subscriber("ops.*");
    let mut client = f.hub.client(Encoding::Json);
    f.hub.stall_database(SECOND);
    for n in 0..200 {
        client.send(&format!("publish ops.{n} x"));
    }
    world.advance(SECOND / 2);
    assert_eq!(received(&mut subscriber).len(), 200);

    world.advance(SECOND);
    assert_eq!(world.sql("SELECT count(*) FROM journal"), ["1"]);
}

fn messages_without_a_history_need_no_database(world: &World) {
    let alpha = world.hub().start();
    let beta = world.hub_named("beta").args(["--history-messages=0"]);
    let beta = beta.start();
    world.set_database_fault(Some(DatabaseFault::Down));
    alpha.http("POST /ops", &["Cache: no"], "transient").ok();
    beta.http("POST /ops", &[], "no history").ok();
    assert_eq!(alpha.http("POST /ops", &[], "kept").status, 503);
}

fn peer_recovers_the_journal_before_each_kind_of_read(world: &World) {
    let mut beta = Fixture::start(world.hub_named("beta"));
    let reads = [
        "history ops",
        "history ops before=now",
        "history ops after=1h",
        "history *",
        "search WORD",
    ];
    for (n, read) in reads.into_iter().enumerate() {
        let alpha = world.hub().start();
        let word = format!("word{n}");
        publish_to_journal(world, &alpha, &[&word]);
        alpha.kill();

        let command = read.replace("WORD", &word);
        let reply = beta.run(&command);
        let messages = reply["messages"].as_array().unwrap().iter();
        let count = messages.filter(|message| message["data"] == word).count();
        assert_eq!(count, 1, "{command}: {reply}");
    }
}

fn frozen_server_does_not_repeat_recovered_messages(world: &World) {
    let alpha = world.hub().start();
    let beta = world.hub_named("beta").start();
    // SQLite stages the flushes of a channel that has a row.
    alpha.http("POST /ops", &[], "first").ok();
    publish_to_journal(world, &alpha, &["second", "third"]);
    alpha.freeze(5 * SECOND);
    let expected = ["first", "second", "third"];
    assert_eq!(history(&beta), expected);

    world.advance(MINUTE);
    assert_eq!(rows(world, "ops"), expected);
    alpha.stop();
    let count = world.sql("SELECT messages FROM channel WHERE name = 'ops'");
    assert_eq!(count, ["3"]);
}

fn failed_recovery_is_reported_and_repeated(world: &World) {
    let hub = world.hub().start();
    hub.http("POST /ops", &[], "flushed").ok();
    publish_to_journal(world, &hub, &["journaled"]);
    hub.kill();

    world.set_database_fault(Some(DatabaseFault::Full));
    let mut f = Fixture::start(world.hub());
    assert_eq!(f.run("history ops")["missing"], json!(["the database"]));

    // The new run's truncation leaves the old run's rows alone.
    world.set_database_fault(None);
    f.run("publish ops new");
    world.advance(MINUTE);
    assert_eq!(history(&f.hub), ["flushed", "journaled", "new"]);
}

#[test]
#[ignore = "system test"]
fn failover_that_undoes_a_flush_or_a_truncation_loses_nothing() {
    World::run(Backend::Postgres, 0, |world| {
        let hub = world.hub().start();
        // A failover undoes over half a second.
        for n in 0..22 {
            let text = n.to_string();
            publish_to_journal(world, &hub, &[&text]);
            world.advance(n * SECOND / 2);
            world.fail_over();
            world.set_database_fault(None);
            world.advance(25 * SECOND);
            assert_eq!(rows(world, "ops").last(), Some(&text));
            assert_eq!(world.sql("SELECT origin FROM journal"), NOTHING);
        }
    });
}

fn damaged_journal_row_spares_the_others(world: &World) {
    let hub = world.hub().start();
    publish_to_journal(world, &hub, &["one", "two", "three"]);
    hub.kill();
    world.sql(
        "UPDATE journal SET entries = substr(entries, 1, 9)
        WHERE id = (SELECT max(id) - 1 FROM journal)",
    );

    assert_eq!(history(&world.hub().start()), ["one", "three"]);
    let log = world.log();
    assert!(
        log.iter()
            .any(|line| line.contains("invalid journal entry"))
    );
}

fn journal_is_truncated_and_keeps_no_deleted_message(world: &World) {
    let alpha = world.hub().start();
    let mut beta = Fixture::start(world.hub_named("beta"));
    let journal = || world.sql("SELECT origin FROM journal");
    let replies = publish_to_journal(world, &alpha, &["secret"]);
    beta.run(&format!("redact ops {}", text(&replies[0]["id"])));
    world.advance(SECOND / 10);
    assert_eq!(journal(), NOTHING);

    publish_to_journal(world, &alpha, &["also secret"]);
    beta.run("delete ops");
    world.advance(SECOND / 10);
    assert_eq!(journal(), NOTHING);

    publish_to_journal(world, &alpha, &["ordinary"]);
    world.advance(10 * SECOND);
    assert_eq!(journal(), NOTHING);
    assert_eq!(rows(world, "ops"), ["ordinary"]);
}

fn recovery_does_not_bring_back_a_deleted_channel(world: &World) {
    let alpha = world.hub().start();
    let mut beta = Fixture::start(world.hub_named("beta"));
    beta.run("create ops");
    publish_to_journal(world, &alpha, &["deleted"]);
    alpha.kill();
    beta.run("delete ops");

    let _alpha = world.hub().start();
    world.advance(MINUTE);
    assert_eq!(rows(world, "ops"), NOTHING);
}

fn journal_restores_what_the_cache_has_dropped(world: &World) {
    let hub = world.hub().args(["--history-total-bytes=1MiB"]).start();
    let mut client = hub.client(Encoding::Json);
    let texts = Vec::from_iter((0..300).map(|n| format!("{n:>10000}")));
    hub.stall_database(SECOND);
    for text in &texts {
        client.send_json(json!({"op": "publish", "channel": "ops", "data": text, "id": 1}));
    }
    for _ in &texts {
        client.reply("publish").ok();
    }

    world.advance(SECOND);
    assert_eq!(rows(world, "ops").len(), texts.len());
    let evicted = world.sql("SELECT evicted_hlc FROM channel WHERE name = 'ops'");
    assert_eq!(evicted, ["0"]);
}

fn refused_messages_that_the_cache_has_dropped_leave_a_gap(world: &World) {
    let hub = world.hub().args(["--history-total-bytes=1MiB"]).start();
    let mut client = hub.operator();
    world.set_database_fault(Some(DatabaseFault::RejectsCommits));
    for n in 0..300 {
        let reply = client.call(&format!("publish ops {n:0>10000}"));
        assert_eq!(reply.code(), "storage");
    }
    world.set_database_fault(None);
    client.call("publish ops saved").ok();

    world.advance(5 * SECOND);
    assert!(rows(world, "ops").len() < 300);
    let evicted = world.sql("SELECT name FROM channel WHERE name = 'ops' AND evicted_hlc > 0");
    assert_eq!(evicted, ["ops"]);
}

fn unconfirmed_flush_does_not_shorten_the_history(world: &World) {
    let hub = world.hub().args(["--history-messages=8"]).start();
    let mut client = hub.operator();
    let texts = Vec::from_iter((0..8).map(|n| n.to_string()));
    for (index, text) in texts.iter().enumerate() {
        if index == 1 {
            world.set_database_fault(Some(DatabaseFault::LosesConfirmations));
        }
        client.call(&format!("publish ops {text}"));
        world.advance(10 * SECOND);
        world.set_database_fault(None);
    }
    assert_eq!(rows(world, "ops"), texts);
}

fn flood_keeps_only_its_retention_in_the_journal(world: &World) {
    let start = || world.hub().args(["--history-messages=8"]).start();
    let hub = start();
    let texts = Vec::from_iter((0..60).map(|n| n.to_string()));
    let texts = Vec::from_iter(texts.iter().map(String::as_str));
    let replies = publish_to_journal(world, &hub, &texts);
    let journal_rows = world.sql("SELECT id FROM journal").len();
    assert!(journal_rows < 30, "{journal_rows}");
    hub.kill();

    let hub = start();
    assert_eq!(history(&hub), texts[52..]);
    // Recovery has not seen this message, nor the next ones.
    let mut reader = hub.client(Encoding::Json);
    let cursor = text(&replies[20]["id"]);
    reader.call(&format!("subscribe ops since={cursor}")).ok();
    let events = reader.drain_events();
    assert!(events.iter().any(|event| event.json["code"] == "gap"));
}

fn refused_flood_makes_no_message_obsolete(world: &World) {
    let start = || world.hub().args(["--history-messages=8"]).start();
    let hub = start();
    publish_to_journal(world, &hub, &["a", "b", "c"]);
    let mut client = hub.operator();
    world.set_database_fault(Some(DatabaseFault::RejectsCommits));
    for _ in 0..16 {
        assert_eq!(client.call("publish ops refused").code(), "storage");
    }
    world.set_database_fault(None);
    client.call("publish ops d").ok();
    hub.kill();

    assert_eq!(history(&start()), ["a", "b", "c", "d"]);
}

fn burst_gets_its_rows_when_it_ends(world: &World) {
    let hub = world.hub().start();
    delay_flush(world, &hub);
    let mut client = hub.client(Encoding::Json);
    let mut publish = |count| {
        for _ in 0..count {
            client.send_json(json!({"op": "publish", "channel": "ops", "data": "x", "id": 1}));
        }
        for _ in 0..count {
            client.reply("publish").ok();
        }
    };
    publish(2_500);
    for _ in 0..60 {
        world.advance(SECOND / 20);
        publish(1);
    }
    assert_eq!(rows(world, "ops").len(), 0);

    world.advance(3 * SECOND);
    assert_eq!(rows(world, "ops").len(), 2_560);
}

fn due_schedule_survives_a_crash(world: &World) {
    let mut f = Fixture::start(world.hub());
    let mut subscriber = f.subscriber("ops");
    // The scheduler postpones what it finds at its start.
    world.advance(SECOND);
    f.run("schedule ops 1.2s reminder");
    delay_flush(world, &f.hub);
    subscriber.message();
    wait::until("the schedule's deletion", || {
        world.sql("SELECT 1 FROM schedule").is_empty().then_some(())
    });
    assert_eq!(rows(world, "ops"), NOTHING);
    f.hub.kill();

    assert_eq!(history(&world.hub().start()), ["reminder"]);
}

fn mqtt_is_acknowledged_while_the_database_is_down(world: &World) {
    let f = Fixture::start(world.hub());
    let _subscriber = f.subscriber("ops");
    let mut device = Connect::default().connect_on(f.hub.socket());
    for fault in [DatabaseFault::Down, DatabaseFault::Full] {
        world.set_database_fault(Some(fault));
        assert_eq!(device.publish("ops", "first", false), 0);
        // Once the outage is known, nothing waits for the database's timeouts.
        f.hub.stall_database(10 * SECOND);
        let started = hubbub_shared::clock::now();
        assert_eq!(device.publish("ops", "second", false), 0);
        assert!(hubbub_shared::clock::since(started) < SECOND);
        world.set_database_fault(None);
        world.advance(15 * SECOND);
    }
    assert_eq!(rows(world, "ops"), ["first", "second"].repeat(2));
}

fn pipelined_readings_of_a_monitor_stay_non_durable(world: &World) {
    let mut f = Fixture::start(world.hub());
    f.run("monitor add ops kind=activity every=1h");
    let mut subscriber = f.subscriber("ops");
    let mut device = Connect::default().connect_on(f.hub.socket());
    f.hub.stall_database(SECOND);
    for reading in ["1", "2"] {
        device.start_publish("ops", reading, false);
        world.advance(SECOND / 10);
    }
    assert_eq!(received(&mut subscriber), ["1", "2"]);
}
