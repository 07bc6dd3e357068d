//! Resuming from a cursor never skips a durable message, and reports a gap if messages are no
//! longer available.

use hubbub_shared::Timestamp;
use hubbub_shared::message::cursor::Cursor;
use hubbub_shared::message::id::{Hlc, MessageId, Position};
use hubbub_tests::{Client, Encoding, Hub, Storage, on_every_store, wait};
use serde_json::{Value, json};
use std::thread;
use std::time::{Duration, SystemTime};

on_every_store!(
    pattern_cursor_resumes_across_servers_under_load,
    ids_follow_fastest_clock_but_time_filters_use_timestamps,
    replay_finds_match_after_many_unrelated_messages,
    cursor_older_than_retention_reports_gap,
    evicted_channel_reports_gap,
    gap_is_reported_before_eviction_watermark_is_stored,
);

/// One year in units of the hybrid logical clock.
const YEAR: u64 = Hlc::at(Timestamp::from_unix_ms(365 * 86_400_000)).get();

fn start(storage: &Storage, name: &str) -> Hub {
    let mut hub = storage.hub_named(name).run_dir(&storage.path().join("run"));
    if name != "alpha" {
        hub = hub.data_dir(&storage.path().join(name));
    }
    hub.args(["--keep", "k.*.durable=forever"]).start()
}

fn wait_until_clustered<const N: usize>(hubs: [Hub; N]) -> [Hub; N] {
    hubbub_tests::cluster::wait_converged(&hubs.each_ref(), wait::DEFAULT_TIMEOUT);
    hubs
}

fn parse_id(value: &Value) -> MessageId {
    value.as_str().unwrap().parse().unwrap()
}

fn subscribe(hub: &Hub, pattern: &str, since: &str) -> Client {
    let mut client = hub.client(Encoding::Json);
    client.call_json(json!({"op": "hello", "ids": true})).ok();
    client
        .call_json(json!({"op": "subscribe", "channel": pattern, "since": since}))
        .ok();
    client
}

fn messages(client: &mut Client) -> Vec<Value> {
    let events = client.drain_events().into_iter().map(|event| event.json);
    events.filter(|event| event["event"] == "message").collect()
}

/// Uses raw connections, because the client library would hide duplicates.
fn pattern_cursor_resumes_across_servers_under_load(storage: &Storage) {
    let hubs = wait_until_clustered(["alpha", "beta"].map(|name| start(storage, name)));
    let mut received = Vec::new();
    let mut cursor = Cursor {
        id: MessageId::default(),
        position: Some(Position::ZERO),
    };
    let mut resume = |hub: &Hub| {
        for message in messages(&mut subscribe(hub, "k.>", &cursor.to_string())) {
            let id = parse_id(&message["id"]);
            cursor = Cursor::advance(Some(cursor), id);
            received.extend(id.position());
        }
    };

    let mut acknowledged: Vec<Position> = thread::scope(|scope| {
        let publishers = [0, 1, 2, 3].map(|n| {
            let mut client = hubs[n % 2].client(Encoding::Json);
            let mut publish =
                move |kind| parse_id(&client.call(&format!("publish k.{n}.{kind} x")).json()["id"]);
            let ids = (0..50).flat_map(move |_| [publish("durable"), publish("live")]);
            scope.spawn(move || ids.filter_map(MessageId::position).collect::<Vec<_>>())
        });
        for hub in hubs
            .iter()
            .cycle()
            .take_while(|_| !publishers.iter().all(|thread| thread.is_finished()))
        {
            resume(hub);
        }
        publishers
            .into_iter()
            .flat_map(|thread| thread.join().unwrap())
            .collect()
    });
    resume(&hubs[0]);

    acknowledged.sort_unstable();
    assert_eq!((acknowledged.len(), received), (200, acknowledged));
}

fn ids_follow_fastest_clock_but_time_filters_use_timestamps(storage: &Storage) {
    let slow = start(storage, "alpha");
    let mut bob = slow.client(Encoding::Json);
    let now = parse_id(&bob.call("publish k.a.durable first").json()["id"]);
    // Simulate a write by a server whose clock was a year ahead. `last_hlc` is the clock value of
    // the channel's latest message, from which a new server initializes its clock.
    storage.sql(&format!(
        "UPDATE channel SET last_hlc = {} WHERE name = 'k.a.durable'",
        now.hlc + YEAR
    ));
    let [slow, fast] = wait_until_clustered([slow, start(storage, "beta")]);

    let ahead = parse_id(
        &fast
            .client(Encoding::Json)
            .call("publish k.a.live second")
            .json()["id"],
    );
    assert!(ahead.hlc > now.hlc + YEAR);
    wait::until("the slow server's message IDs to catch up", || {
        (parse_id(&bob.call("publish other x").json()["id"]) > ahead).then_some(())
    });
    bob.call("publish k.b.durable third").ok();
    bob.call("publish k.b.live fourth").ok();

    let texts = |since: &str| {
        let messages = messages(&mut subscribe(&slow, "k.>", since));
        messages
            .iter()
            .map(|message| message["data"].clone())
            .collect::<Vec<_>>()
    };
    assert_eq!(
        texts(
            &Cursor {
                id: ahead,
                position: now.position()
            }
            .to_string()
        ),
        ["third", "fourth"]
    );
    assert_eq!(texts("1h"), ["first", "second", "third", "fourth"]);

    let tomorrow =
        hubbub_client::Since::from(SystemTime::now() + Duration::from_secs(86_400)).to_string();
    assert_eq!(texts(&tomorrow), [""; 0]);
    for channel in ["k.b.durable", "k.b.live"] {
        assert_eq!(
            bob.call(&format!("history {channel} since={tomorrow}"))
                .json()["messages"],
            json!([])
        );
    }
}

/// Each page of a replay scans a limited number of rows, so the first pages here are empty. The
/// replay must continue past them.
fn replay_finds_match_after_many_unrelated_messages(storage: &Storage) {
    let hub = start(storage, "alpha");
    let mut bob = hub.client(Encoding::Json);
    let noise = json!({"op": "publish", "channel": "k.noise.durable", "data": 0});
    bob.socket().send(format!("{noise}\n").repeat(9_000));
    bob.call("publish k.wanted.durable needle").ok();

    for pattern in ["k.wanted.*", "k.wanted.durable"] {
        let found = messages(&mut subscribe(&hub, pattern, "1h"));
        assert_eq!(
            found
                .iter()
                .map(|message| &message["data"])
                .collect::<Vec<_>>(),
            ["needle"]
        );
    }
}

/// Sequence numbers are per server process, so a client cannot use them to detect a gap across a
/// restart. The server has to report the gap.
fn cursor_older_than_retention_reports_gap(storage: &Storage) {
    let start = || {
        storage
            .hub()
            .args(["--history-messages", "4", "--keep", "k.durable=1d/1KiB"])
            .start()
    };
    let gaps = |hub: &Hub, pattern: &str, since: MessageId| {
        let events = subscribe(hub, pattern, &since.to_string()).drain_events();
        events
            .iter()
            .filter(|event| event.json["code"] == "gap")
            .count()
    };
    let mut hub = start();
    let mut bob = hub.client(Encoding::Json);
    let mut publish = |channel: &str| -> Vec<MessageId> {
        let line = format!("publish {channel} {}", "x".repeat(200));
        (0..10)
            .map(|_| parse_id(&bob.call(&line).json()["id"]))
            .collect()
    };
    let durable = publish("k.durable");
    let live = publish("k.live");
    assert_eq!(
        [gaps(&hub, "k.live", live[0]), gaps(&hub, "k.live", live[7])],
        [1, 0]
    );

    drop(bob);
    hub.terminate();
    hub.wait_exit();
    let hub = start();
    assert_eq!(
        [gaps(&hub, "k.*", live[0]), gaps(&hub, "k.*", live[7])],
        [1, 0]
    );
    wait::until("the retention to apply", || {
        (gaps(&hub, "k.durable", durable[0]) == 1).then_some(())
    });
    assert_eq!(gaps(&hub, "k.durable", durable[7]), 0);
}

/// Returns the payloads and the notice codes that a replay sends.
fn replayed(hub: &Hub, pattern: &str, since: MessageId) -> Vec<Value> {
    let events = subscribe(hub, pattern, &since.to_string()).drain_events();
    events
        .iter()
        .map(|event| {
            event
                .json
                .get("data")
                .unwrap_or(&event.json["code"])
                .clone()
        })
        .collect()
}

/// Publishes to enough new channels that a hub with `--max-channels 20` evicts all of its idle
/// channels.
fn flood(client: &mut Client) {
    for n in 0..60 {
        client.publish_without_reply(&format!("flood.{n}"), "x");
    }
}

fn evicted_channel_reports_gap(storage: &Storage) {
    let start = || storage.hub().args(["--max-channels", "20"]).start();
    let stop = |mut hub: Hub| {
        hub.terminate();
        hub.wait_exit();
    };
    let hub = start();
    hub.operator().call("create stable").ok();
    let [_, seen, _] = ["stable old", "ops.a seen", "ops.a missed"].map(|line| {
        parse_id(
            &hub.client(Encoding::Json)
                .call(&format!("publish {line}"))
                .json()["id"],
        )
    });
    stop(hub);

    let hub = start();
    assert_eq!(replayed(&hub, "ops.*", seen), ["missed"]);
    flood(&mut hub.client(Encoding::Json));
    stop(hub);

    let hub = storage.hub().args(["--max-channels", "1000"]).start();
    let later = parse_id(&hub.client(Encoding::Json).call("publish stable new").json()["id"]);
    for pattern in ["ops.a", "ops.*"] {
        assert_eq!(replayed(&hub, pattern, seen), ["gap"], "{pattern}");
        assert_eq!(replayed(&hub, pattern, later), [""; 0], "{pattern}");
    }
    assert_eq!(replayed(&hub, "stable", seen), ["new"]);
}

/// The eviction watermark is the database's record that channels were evicted. The gap must be
/// reported even before that record is written.
fn gap_is_reported_before_eviction_watermark_is_stored(storage: &Storage) {
    let hub = storage.hub().args(["--max-channels", "20"]).start();
    let mut bob = hub.client(Encoding::Json);
    // Nothing can be saved while this transaction is open.
    let mut database = storage.open("blocker");
    let intents = [hubbub_store::WriteIntent {
        channel: "ops.a".into(),
        keys: Vec::new(),
    }];
    let transaction = database
        .begin(hubbub_store::Durability::Relaxed, &intents)
        .unwrap();
    bob.publish_without_reply("ops.a", "seen");
    let seen = parse_id(&bob.call("history ops.a").json()["messages"][0]["id"]);
    bob.publish_without_reply("ops.a", "missed");
    flood(&mut bob);
    assert_eq!(replayed(&hub, "ops.a", seen), ["gap"]);
    assert_eq!(replayed(&hub, "ops.*", seen), ["gap"]);

    drop(transaction);
    wait::until("the watermark", || {
        (storage.sql("SELECT count(*) FROM eviction_watermark") == ["1"]).then_some(())
    });
    // If the writer had picked up the message before the eviction, the message is now stored and is
    // replayed. Otherwise it is lost, and the gap must still be reported.
    let events = replayed(&hub, "ops.a", seen);
    assert!(
        events == ["gap"] || events == ["gap", "missed"] || events == ["missed"],
        "{events:?}"
    );
}

#[test]
fn gap_is_reported_when_in_memory_messages_expire() {
    let cluster =
        hubbub_tests::Cluster::with(1, |_, hub| hub.in_memory().args(["--history-age=1s"]));
    let mut bob = cluster.client(0, Encoding::Json);
    let [seen, _] = ["seen", "old"]
        .map(|text| parse_id(&bob.call(&format!("publish ops {text}")).json()["id"]));
    wait::until("the expiry", || {
        crate::storage::history::restart::history_texts(&mut bob, "ops")
            .is_empty()
            .then_some(())
    });
    assert_eq!(replayed(cluster.hub(0), "ops", seen), ["gap"]);
}
