//! Tests that a replay loses no messages, either when it switches to live delivery or when it is
//! larger than the subscriber's outbox (`--max-queue`).

use crate::safety::fixture::{add_account, add_admin};
use hubbub_shared::message::id::MessageId;
use hubbub_tests::environment::storage::Storage;
use hubbub_tests::process::program::hubbub_command;
use hubbub_tests::{Client, Cluster, Encoding, Hub, Program, wait};
use serde_json::{Value, json};
use std::sync::mpsc::{TryRecvError, channel};

/// How many times each test switches from replay to live delivery. Only some of the switches race
/// with a publish.
const ROUNDS: usize = 40;

/// Runs `test` while several clients publish to the durable channel `k.a`. `threads` is the
/// server's `--threads` option.
fn with_concurrent_publishers(threads: &str, test: impl FnOnce(&Hub)) {
    let hub = Hub::with(["--keep", "k.>=1d", "--threads", threads]);
    hub.operator().call("publish k.a first").ok();
    std::thread::scope(|scope| {
        let _stop_on_drop = [(); 3].map(|()| {
            let (stop, stopped) = channel::<()>();
            let mut publisher = hub.client(Encoding::Json);
            scope.spawn(move || {
                while stopped.try_recv() == Err(TryRecvError::Empty) {
                    publisher.call("publish k.a x").ok();
                }
            });
            stop
        });
        test(&hub);
    });
}

/// Returns the id and the sequence number of the latest message.
fn latest(hub: &Hub) -> (String, u64) {
    let history = hub.client(Encoding::Json).call("history k.a 1");
    let message = &history.json()["messages"][0];
    (
        message["id"].as_str().unwrap().to_owned(),
        message["seq"].as_u64().unwrap(),
    )
}

#[track_caller]
fn assert_contiguous(mut seqs: Vec<u64>) {
    // A message may be read from the database just before it is delivered live.
    seqs.sort_unstable();
    assert_eq!(seqs.windows(2).find(|pair| pair[1] > pair[0] + 1), None);
}

#[test]
fn replayed_messages_report_pattern_that_matched() {
    with_concurrent_publishers("1", |hub| {
        for _ in 0..ROUNDS {
            let mut client = hub.client(Encoding::Json);
            client
                .call(&format!("subscribe k.> since={}", latest(hub).0))
                .ok();
            for event in client.drain_events() {
                assert_eq!(event.get("via"), "k.>");
            }
        }
    });
}

#[test]
fn overlapping_replay_and_live_subscription_are_both_complete() {
    with_concurrent_publishers("1", |hub| {
        for [live, replayed] in [["k.a", "k.>"], ["k.>", "k.a"], ["k.*", "k.>"]].repeat(ROUNDS / 2)
        {
            let mut socket = hub.socket();
            let (since, seq) = latest(hub);
            let first = json!({"op": "subscribe", "channel": live});
            let second = json!({"op": "subscribe", "channel": replayed, "since": since, "id": 1});
            socket.send(format!("{first}\n{second}\n"));
            let mut lines =
                std::iter::repeat_with(|| socket.expect_line().parse::<Value>().unwrap());

            // The reply to the second `subscribe` ends the replay. Until then, each message counts
            // only for the subscription that its `via` field names. After the reply, the server
            // sends a single copy of each message for both subscriptions.
            let mut live_seqs = Vec::new();
            let mut replay_seqs = vec![seq];
            for message in lines.by_ref().take_while(|line| line["re"] != 1) {
                let is_live = message["via"].as_str().unwrap_or("k.a") == live;
                let seqs = if is_live {
                    &mut live_seqs
                } else {
                    &mut replay_seqs
                };
                seqs.push(message["seq"].as_u64().unwrap());
            }
            let next = lines.next().unwrap()["seq"].as_u64().unwrap();
            for mut seqs in [live_seqs, replay_seqs] {
                seqs.push(next);
                assert_contiguous(seqs);
            }
        }
    });
}

#[test]
fn http_stream_filter_applies_during_switch_to_live() {
    with_concurrent_publishers("1", |hub| {
        for _ in 0..ROUNDS {
            let path = format!("/k.a/json?poll=1&priority=5&since={}", latest(hub).0);
            let body = hub.stream(&path, &[]).read_lines_to_end().concat();
            assert!(!body.contains("message"), "{body}");
        }
    });
}

#[test]
fn resumed_pattern_subscription_prints_every_durable_message() {
    with_concurrent_publishers("1", |hub| {
        let state = tempfile::tempdir().unwrap();
        let mut printed = 0;
        for _ in 0..ROUNDS / 4 {
            // Request more than the backlog, so that the subscriber reaches live delivery.
            let count = latest(hub).1 + 200 - printed;
            let mut command = hubbub_command();
            command
                .env("XDG_STATE_HOME", state.path())
                .args(["--server", &hub.addr().to_string()]);
            command
                .args(format!("sub k.> --json --resume x --since 1h --count {count}").split(' '));
            for message in Program::start(command).finish().json() {
                printed += 1;
                assert_eq!(message["seq"], printed, "{message}");
            }
        }
    });
}

/// Message IDs must increase together with sequence numbers.
///
/// A replay is sorted by ID. If the two orders disagreed, a client would see the sequence number go
/// backward, and would discard that message as a duplicate.
#[test]
#[ignore = "slow system test"]
fn ids_ascend_with_sequence_numbers_on_several_threads() {
    with_concurrent_publishers("3", |hub| {
        let mut client = hub.client(Encoding::Json);
        client.call_json(json!({"op": "hello", "ids": true})).ok();
        client.call("subscribe k.a").ok();
        let ids: Vec<MessageId> = (0..3000)
            .map(|_| client.event().get("id").as_str().unwrap().parse().unwrap())
            .collect();
        assert_eq!(ids.windows(2).find(|pair| pair[0] >= pair[1]), None);
    });
}

/// Publishes `count` messages of 8 KB, round-robin across servers and channels, and asserts that a
/// replay delivers each message exactly once.
fn assert_replays_all(hubs: &[Hub], channel_count: usize, count: usize) {
    let mut publishers: Vec<_> = hubs.iter().map(|hub| hub.client(Encoding::Json)).collect();
    for n in 0..count {
        publish(
            &mut publishers[n % hubs.len()],
            &format!("k.{}", n % channel_count),
            n,
            8000,
        );
    }

    let mut subscriber = hubs[0].client(Encoding::Json);
    subscriber.call("subscribe k.> since=1h").ok();
    let mut replayed = received_numbers(&mut subscriber);
    if hubs.len() > 1 {
        // Messages from different servers are unordered within a millisecond.
        replayed.sort_unstable();
    }
    assert_eq!(replayed, Vec::from_iter(0..count));
}

fn publish(publisher: &mut Client, channel: &str, number: usize, bytes: usize) {
    publisher
        .call_json(
            json!({"op": "publish", "channel": channel, "data": [number, "x".repeat(bytes)]}),
        )
        .ok();
}

/// Returns the `number` that [`publish`] put in each message received so far.
fn received_numbers(subscriber: &mut Client) -> Vec<usize> {
    subscriber
        .drain_events()
        .iter()
        .map(|event| event.get("data")[0].as_u64().unwrap() as usize)
        .collect()
}

#[test]
fn replay_from_memory_may_exceed_outbox_limit() {
    for database in ["--store=hubbub.db", "--store=memory"] {
        assert_replays_all(&[Hub::with(["--max-queue", "128KiB", database])], 10, 200);
    }
}

hubbub_tests::on_every_store!(replay_from_database_may_exceed_outbox_limit);

fn replay_from_database_may_exceed_outbox_limit(storage: &Storage) {
    assert_replays_all(
        &[storage
            .hub()
            .args(["--max-queue", "128KiB", "--keep", "k.>=1d"])
            .start()],
        1,
        200,
    );
}

#[test]
fn replay_from_cluster_may_exceed_outbox_limit() {
    let cluster = Cluster::with(3, |_, hub| hub.args(["--max-queue", "512KiB"]));
    cluster.wait_joined();
    assert_replays_all(cluster.hubs(), 10, 200);
}

#[test]
fn replay_applies_backpressure_when_memory_is_low() {
    const COUNT: usize = 300;
    let hub = Hub::with(["--max-memory", "48MiB", "--keep", "k.>=1d"]);
    let mut publisher = hub.client(Encoding::Json);
    for n in 0..COUNT {
        publish(&mut publisher, "k.a", n, 50_000);
    }

    // Do not read until the socket buffers are full and the replay has stalled.
    let mut subscriber = hub.client(Encoding::Json);
    subscriber.send("subscribe k.> since=1h");
    let mut sent = Vec::new();
    wait::until("the replay to pause", || {
        sent.push(hub.stat("messages_out"));
        let recent = sent.last_chunk::<10>()?;
        (recent[0] > 0 && recent[0] == recent[9]).then_some(())
    });

    subscriber.reply("subscribe").ok();
    assert_eq!(received_numbers(&mut subscriber), Vec::from_iter(0..COUNT));
}

#[test]
fn cursor_does_not_skip_temporarily_denied_channel() {
    let hub = Hub::with(["--keep", "k.>=1d"]);
    let mut operator = add_admin(&hub);
    let token = add_account(&mut operator, "bob", "read=k.>");
    let state = tempfile::tempdir().unwrap();
    let subscribe = || {
        let mut command = hubbub_command();
        command.env("XDG_STATE_HOME", state.path());
        command.args(["--server", &hub.addr().to_string(), "--token", &token]);
        command.args("sub k.a k.b --raw --resume x --since 1h --count 3".split(' '));
        Program::start(command)
    };

    let mut first = subscribe();
    operator.call("publish k.a 1").ok();
    assert_eq!(first.expect_line(), "1");
    for command in [
        "deny bob k.a",
        "publish k.a 2",
        "publish k.b 3",
        "publish k.b 4",
    ] {
        operator.call(command).ok();
    }
    let first = first.finish();
    assert!(
        first.failed(1).contains("k.a") && first.stdout.is_empty(),
        "{first:?}"
    );

    operator.call("allow bob k.a default").ok();
    assert_eq!(subscribe().finish().ok(), "2\n3\n4\n");
}

#[test]
fn replay_terminates_when_cursor_is_at_page_boundary() {
    let cluster = Cluster::with(2, |_, hub| hub.in_memory());
    cluster.wait_joined();
    let mut publisher = cluster.client(0, Encoding::Json);
    for n in 0..22 {
        publish(&mut publisher, &format!("k.{n:02}"), n, 200_000);
    }

    // A page holds about ten messages of this size.
    for cursor in 8..12 {
        let history = publisher.call(&format!("history k.{cursor:02}"));
        let since = history.json()["messages"][0]["id"].as_str().unwrap();
        let mut subscriber = cluster.client(0, Encoding::Json);
        subscriber
            .call(&format!("subscribe k.> since={since}"))
            .ok();
        assert_eq!(
            received_numbers(&mut subscriber),
            Vec::from_iter(cursor + 1..22)
        );
    }
}
