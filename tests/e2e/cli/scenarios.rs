//! End-to-end scenarios: ordering under load, isolation from slow consumers, and reconnecting after
//! a drain.

use hubbub_tests::{Encoding, Hub, Program, hub, wait};
use rustix::process::Signal;
use serde_json::Value;
use std::io::Write;

const LINES: usize = 100_000;

#[test]
#[ignore = "slow system test"]
fn every_subscriber_receives_all_messages_in_order() {
    // The queue is large enough for all messages. Otherwise a reader thread that is descheduled
    // could be disconnected as a slow consumer.
    let hub = Hub::with(["--max-queue", "64MiB"]);
    let mut text = hub.socket();
    text.send("subscribe ops\n");
    assert_eq!(text.expect_line(), "ok subscribed to ops");
    assert!(text.expect_line().starts_with("* welcome"));
    let mut json = hub.socket();
    json.send("{\"op\":\"subscribe\",\"channel\":\"ops\",\"id\":1}\n");
    json.expect_line();
    let mut sub = Program::hubbub(&hub, ["sub", "ops", "--raw", "--count", &LINES.to_string()]);
    sub.wait_for_stderr("subscribed");

    let text_reader = std::thread::spawn(move || {
        for n in 0..LINES {
            let line = text.expect_line();
            assert!(
                line.starts_with("[ops] ") && line.ends_with(&format!(": line {n}")),
                "{n}: {line}"
            );
        }
    });
    let json_reader = std::thread::spawn(move || {
        // Parse afterward: in a debug build, parsing while reading could get this client closed as
        // a slow consumer.
        let lines: Vec<String> = (0..LINES).map(|_| json.expect_line()).collect();
        for (n, line) in lines.iter().enumerate() {
            let event: Value = serde_json::from_str(line).unwrap();
            assert_eq!(event["seq"], n as u64 + 1);
            assert_eq!(event["data"], format!("line {n}"));
        }
    });

    let mut publisher = Program::hubbub(&hub, ["pub", "ops", "-"]);
    let mut stdin = publisher.stdin();
    let feeder = std::thread::spawn(move || {
        let mut out = std::io::BufWriter::new(&mut stdin);
        for n in 0..LINES {
            writeln!(out, "line {n}").unwrap();
        }
    });
    let cli_reader = std::thread::spawn(move || {
        for n in 0..LINES {
            assert_eq!(sub.expect_line(), format!("line {n}"));
        }
        sub.finish().ok().to_owned()
    });

    feeder.join().unwrap();
    assert_eq!(
        publisher.finish().ok(),
        format!("published {LINES} messages to ops\n")
    );
    text_reader.join().unwrap();
    json_reader.join().unwrap();
    assert_eq!(cli_reader.join().unwrap(), "");
}

#[test]
fn stalled_subscriber_is_disconnected_without_affecting_others() {
    let hub = hub::builder().args(["--max-queue", "256KiB"]).start();
    let mut stopped = Program::hubbub(&hub, ["--name", "stopped", "sub", "ops"]);
    stopped.wait_for_stderr("subscribed");
    let mut healthy = hub.client(Encoding::Json);
    healthy.call("subscribe ops").ok();
    let mut text_client = hub.named(Encoding::Text, "person");
    text_client.call("subscribe ops").ok();

    stopped.process().pause();
    let mut writer = hub.named(Encoding::Json, "writer");
    let padding = "x".repeat(8000);
    let mut sent = 0;
    let closed_client = wait::until("the stalled subscriber to be disconnected", || {
        for _ in 0..50 {
            sent += 1;
            writer.call(&format!("publish ops {sent} {padding}")).ok();
            assert_eq!(healthy.event().get("seq"), sent);
            assert!(
                text_client
                    .line()
                    .starts_with(&format!("[ops] writer: {sent} "))
            );
        }
        let closed = writer.call("clients closed stopped");
        closed.json()["clients"]
            .as_array()
            .unwrap()
            .first()
            .cloned()
    });
    assert!(
        closed_client["reason"]
            .as_str()
            .unwrap()
            .contains("slow-consumer"),
        "{closed_client}"
    );

    stopped.process().resume();
    stopped.wait_for_stderr("slow-consumer");
    stopped.wait_for_stderr("reconnected");
    hubbub_tests::wait::until("the subscription to be restored", || {
        (writer.call("publish ops back").json()["subscribers"] == 3).then_some(())
    });
}

#[test]
fn sigterm_notifies_clients_and_they_reconnect() {
    let data = tempfile::tempdir().unwrap();
    let mut first = hub::builder().data_dir(data.path()).start();
    let mut sub = Program::hubbub(&first, ["--name", "listener", "sub", "ops"]);
    sub.wait_for_stderr("subscribed");
    let mut text_client = first.client(Encoding::Text);
    text_client.call("subscribe ops").ok();

    let addr = first.addr();
    first.process().signal(Signal::TERM);
    text_client.expect_close("draining");
    assert_eq!(first.wait_exit().code(), Some(0));
    sub.wait_for_stderr("draining");

    let second = hub::builder().data_dir(data.path()).listen(addr).start();
    sub.wait_for_stderr("reconnected");
    let mut bob = second.named(Encoding::Json, "bob");
    wait::until("the subscription to be restored", || {
        (bob.call("publish ops back").json()["subscribers"] == 1).then_some(())
    });
    assert_eq!(sub.expect_line(), "[ops] bob: back");
}
