//! Publishes that are retried across server restarts arrive exactly once and in order.
//!
//! In a command, `once` is the idempotency key and `repeat` marks a retry.

use hubbub_tests::process::program::hubbub_command;
use hubbub_tests::{Cluster, Encoding, Program, load, wait};
use serde_json::{Value, json};
use std::io::Write;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::time::Duration;

#[test]
#[ignore = "slow system test"]
fn lines_arrive_once_and_in_order_while_each_server_restarts() {
    load::reserve_core();
    /// The most lines that may be unread, so that the reader is never closed as a slow consumer.
    const WINDOW: u64 = 1_000;

    let mut cluster = Cluster::joined(3);
    let mut reader = cluster.client(2, Encoding::Json);
    reader.call("subscribe logs").ok();
    let mut command = hubbub_command();
    let servers = format!("{},{}", cluster.hub(0).addr(), cluster.hub(1).addr());
    command.args(["--server", &servers, "pub", "logs", "-"]);
    let mut program = Program::start(command);
    let mut stdin = program.stdin();

    let stop = AtomicBool::new(false);
    let written = AtomicU64::new(0);
    let read = AtomicU64::new(0);
    std::thread::scope(|scope| {
        scope.spawn(|| {
            for number in 1.. {
                if stop.load(Ordering::Acquire) || writeln!(stdin, "{number}").is_err() {
                    break;
                }
                written.store(number, Ordering::Release);
                wait::until("the reader to catch up", || {
                    (number < read.load(Ordering::Acquire) + WINDOW).then_some(())
                });
                // Write slowly enough for the servers to keep up, but fast enough that some lines
                // are always in flight.
                if number % 10 == 0 {
                    std::thread::sleep(Duration::from_millis(1));
                }
            }
            drop(stdin);
        });
        scope.spawn(|| {
            for next in 1.. {
                let data = reader.message().get("data").clone();
                if data == "end" {
                    break;
                }
                assert_eq!(data, next.to_string(), "every line arrives once, in order");
                read.store(next, Ordering::Release);
            }
        });

        let wait_for_progress = || {
            let target = written.load(Ordering::Acquire) + 500;
            wait::until("lines to flow", || {
                (read.load(Ordering::Acquire) >= target).then_some(())
            });
        };
        for (index, is_killed) in [(0, false), (1, false), (0, true), (1, true), (0, true)] {
            wait_for_progress();
            if is_killed {
                cluster.kill(index);
            } else {
                cluster.terminate(index);
            }
            wait_for_progress();
            cluster.restart_in_place(index);
            cluster.wait_joined();
        }

        stop.store(true, Ordering::Release);
        let finished = program.finish();
        let total = written.load(Ordering::Acquire);
        assert_eq!(
            finished.ok(),
            format!("published {total} messages to logs\n")
        );
        assert_eq!(finished.stderr, "", "reconnects should print nothing");
        wait::until("the last line", || {
            (read.load(Ordering::Acquire) == total).then_some(())
        });
        cluster
            .client(2, Encoding::Json)
            .call("publish logs end")
            .ok();
    });
}

#[test]
fn retry_on_another_server_is_deduplicated() {
    let cluster = Cluster::joined(3);
    let mut reader = cluster.client(2, Encoding::Json);
    reader.call("subscribe ops").ok();
    let publish = |data: u64, repeat: bool| -> Value {
        let key = format!("k{data}");
        json!({"op": "publish", "channel": "ops", "data": data, "once": key, "repeat": repeat})
    };
    let mut first = cluster.client(0, Encoding::Json);
    let receipts: Vec<Value> = (1..=3)
        .map(|n| first.call_json(publish(n, false)).json().clone())
        .collect();

    // The second server has no subscribers, so these messages and their idempotency keys were not
    // forwarded to it. It must query its peers to detect the duplicates.
    let mut second = cluster.client(1, Encoding::Json);
    for n in [2, 3, 4, 1] {
        let reply = second.call_json(publish(n, true));
        match receipts.get(n as usize - 1) {
            Some(original) => {
                for key in ["origin", "seq", "subscribers"] {
                    assert_eq!(reply.json()[key], original[key]);
                }
            }
            None => assert_eq!(reply.json()["origin"], cluster.hub(1).origin()),
        }
    }
    for n in 1..=4 {
        assert_eq!(reader.message().get("data"), n);
    }

    // Even without the `repeat` flag, the subscriber's server drops the duplicate.
    second.call_json(publish(5, false)).ok();
    first.call_json(publish(5, false)).ok();
    first.call_json(publish(6, false)).ok();
    assert_eq!(
        (reader.message().get("data"), reader.message().get("data")),
        (&json!(5), &json!(6))
    );
}

#[test]
fn idempotency_keys_survive_crash_of_accepting_server() {
    let mut cluster = Cluster::joined(3);
    let mut reader = cluster.client(2, Encoding::Json);
    reader.call("subscribe ops").ok();
    let mut publish = json!({"op": "publish", "channel": "ops", "data": 1, "once": "k"});
    let original = cluster
        .client(0, Encoding::Json)
        .call_json(publish.clone())
        .json()
        .clone();
    assert_eq!(reader.message().get("data"), 1);

    cluster.kill(0);
    publish["repeat"] = json!(true);
    let reply = cluster.client(1, Encoding::Json).call_json(publish);
    assert_eq!(
        (&reply.json()["origin"], &reply.json()["seq"]),
        (&original["origin"], &original["seq"])
    );
    let duplicates = reader
        .drain_events()
        .into_iter()
        .filter(hubbub_tests::Event::is_message)
        .count();
    assert_eq!(duplicates, 0);
}

#[test]
fn publisher_waits_for_server_to_start() {
    let cluster = Cluster::start(1);
    let hub = cluster.builder().start();
    let (addr, _) = hub.kill();
    let mut command = hubbub_command();
    command.args(["--server", &addr.to_string(), "pub", "ops", "hello"]);
    let program = Program::start(command);
    wait::until("the publisher to start", || {
        program.process().is_alive().then_some(())
    });
    let _hub = cluster.builder().listen(addr).start();
    assert_eq!(
        program.finish().ok(),
        "published to ops, 0 subscribers (seq 1)\n"
    );
}
