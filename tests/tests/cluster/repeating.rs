//! Publishers that go on while their servers restart: everything arrives once, and in order.

use hubbub_tests::program::hubbub_command;
use hubbub_tests::{wait, Cluster, Encoding, Program};
use serde_json::{json, Value};
use std::io::Write;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::time::Duration;

#[test]
fn lines_arrive_once_and_in_order_while_each_server_restarts() {
    let mut cluster = Cluster::joined(3);
    let mut reader = cluster.client(2, Encoding::Json);
    reader.ask("subscribe logs").ok();
    let mut command = hubbub_command();
    let servers = format!("{},{}", cluster.hub(0).addr(), cluster.hub(1).addr());
    command.args(["--server", &servers, "pub", "logs", "-"]);
    let mut program = Program::start(command);
    let mut stdin = program.stdin();
    let (is_enough, written, read) = (AtomicBool::new(false), AtomicU64::new(0), AtomicU64::new(0));
    std::thread::scope(|scope| {
        scope.spawn(|| {
            for number in 1.. {
                if is_enough.load(Ordering::Acquire) || writeln!(stdin, "{number}").is_err() {
                    break;
                }
                written.store(number, Ordering::Release);
                // Slow enough that the links are never behind; some lines are always under way.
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
        let some_more = || {
            let wanted = written.load(Ordering::Acquire) + 500;
            wait::until("lines to flow", || (read.load(Ordering::Acquire) >= wanted).then_some(()));
        };
        for (at, is_killed) in [(0, false), (1, false), (0, true), (1, true), (0, true)] {
            some_more();
            match is_killed {
                true => cluster.kill(at),
                false => cluster.terminate(at),
            }
            some_more();
            cluster.restart_in_place(at);
            cluster.wait_joined();
        }
        is_enough.store(true, Ordering::Release);
        let finished = program.finish();
        let all = written.load(Ordering::Acquire);
        assert_eq!(finished.ok(), format!("published {all} messages to logs\n"));
        assert_eq!(finished.stderr, "", "scripts hear nothing of it");
        wait::until("the last line", || (read.load(Ordering::Acquire) == all).then_some(()));
        cluster.client(2, Encoding::Json).ask("publish logs end").ok();
    });
}

#[test]
fn a_message_repeated_at_another_server_is_known_there() {
    let cluster = Cluster::joined(3);
    let mut reader = cluster.client(2, Encoding::Json);
    reader.ask("subscribe ops").ok();
    let publish = |data: u64, repeat: bool| -> Value {
        json!({"op": "publish", "channel": "ops", "data": data, "once": format!("k{data}"), "repeat": repeat})
    };
    let mut first = cluster.client(0, Encoding::Json);
    let answers: Vec<Value> = (1..=3).map(|n| first.ask_object(publish(n, false)).json().clone()).collect();
    // It has no subscribers, so it has heard nothing of them, and asks.
    let mut second = cluster.client(1, Encoding::Json);
    for n in [2, 3, 4, 1] {
        let answer = second.ask_object(publish(n, true));
        match answers.get(n as usize - 1) {
            Some(before) => ["origin", "seq", "subscribers"].iter().for_each(|key| {
                assert_eq!(answer.json()[key], before[key]);
            }),
            None => assert_eq!(answer.json()["origin"], cluster.hub(1).origin()),
        }
    }
    for n in 1..=4 {
        assert_eq!(reader.message().get("data"), n);
    }
    // Even if nobody asks, a server never gives its subscribers the same message twice.
    second.ask_object(publish(5, false)).ok();
    first.ask_object(publish(5, false)).ok();
    first.ask_object(publish(6, false)).ok();
    assert_eq!((reader.message().get("data"), reader.message().get("data")), (&json!(5), &json!(6)));
}

#[test]
fn a_killed_server_has_told_the_others_what_it_took() {
    let mut cluster = Cluster::joined(3);
    let mut reader = cluster.client(2, Encoding::Json);
    reader.ask("subscribe ops").ok();
    let mut publish = json!({"op": "publish", "channel": "ops", "data": 1, "once": "k"});
    let before = cluster.client(0, Encoding::Json).ask_object(publish.clone()).json().clone();
    assert_eq!(reader.message().get("data"), 1);
    cluster.kill(0);
    publish["repeat"] = json!(true);
    let answer = cluster.client(1, Encoding::Json).ask_object(publish);
    assert_eq!((&answer.json()["origin"], &answer.json()["seq"]), (&before["origin"], &before["seq"]));
    let more = reader.events_so_far().into_iter().filter(hubbub_tests::Event::is_message).count();
    assert_eq!(more, 0);
}

#[test]
fn a_publisher_waits_for_a_hub_that_is_not_there_yet() {
    let cluster = Cluster::start(1);
    let hub = cluster.builder().start();
    let (addr, _) = hub.kill();
    let mut command = hubbub_command();
    command.args(["--server", &addr.to_string(), "pub", "ops", "hello"]);
    let program = Program::start(command);
    wait::until("it to run", || program.process().is_alive().then_some(()));
    let _hub = cluster.builder().listen(addr).start();
    assert_eq!(program.finish().ok(), "published to ops, 0 subscribers (seq 1)\n");
}
