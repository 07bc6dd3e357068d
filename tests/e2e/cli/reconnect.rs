//! The behavior of `hubbub` when its connection is lost and restored.

use crate::cli::EXIT_NO_CONNECTION;
use hubbub_tests::{Encoding, Program, hub, hubbub};

#[test]
fn subscriptions_and_services_are_restored_after_reconnect() {
    let data = tempfile::tempdir().unwrap();
    let hub = hub::builder().data_dir(data.path()).start();
    let mut sub = Program::hubbub(&hub, ["--name", "listener", "sub", "ops", "a.>"]);
    sub.wait_for_stderr("subscribed");
    let mut serve = Program::hubbub(&hub, ["serve", "upper", "--exec", "tr a-z A-Z"]);
    serve.wait_for_stderr("serving");
    hub.client(Encoding::Json).call("publish ops before").ok();
    assert!(sub.expect_line().ends_with(": before"));

    let (addr, _) = hub.kill();
    sub.wait_for_stderr("disconnected");
    let hub = hub::builder().data_dir(data.path()).listen(addr).start();
    sub.wait_for_stderr("reconnected");
    serve.wait_for_stderr("reconnected");
    let mut bob = hub.named(Encoding::Json, "bob");
    hubbub_tests::wait::until("the subscription and the service to be restored", || {
        let is_subscribed = bob.call("publish a.b after").json()["subscribers"] == 1;
        let is_serving = !bob
            .call("request upper hi")
            .lines()
            .last()
            .unwrap()
            .starts_with("error");
        (is_subscribed && is_serving).then_some(())
    });
    assert_eq!(sub.expect_line(), "[a.b] bob: after");
    assert_eq!(hubbub(&hub, ["request", "upper", "again"]).ok(), "AGAIN\n");
    let who = bob.call("who ops");
    assert_eq!(
        who.json()["clients"][0]["name"],
        "listener",
        "the name must be restored"
    );
}

#[test]
fn name_of_dead_connection_can_be_reused() {
    let hub = hub::builder().start();
    let mut old = Program::hubbub(&hub, ["--name", "backup", "sub", "ops"]);
    old.wait_for_stderr("subscribed");
    // To the hub, a paused process looks like a connection that failed silently.
    old.process().pause();
    let mut new = Program::hubbub(&hub, ["--name", "backup", "sub", "ops"]);
    new.wait_for_stderr("subscribed");
    let mut bob = hub.named(Encoding::Json, "bob");
    let who = bob.call("who ops");
    let names: Vec<_> = who.json()["clients"]
        .as_array()
        .unwrap()
        .iter()
        .map(|row| &row["name"])
        .collect();
    assert_eq!(names, ["backup", "backup"]);
    bob.call("msg backup hi").ok();
    new.wait_for_stderr("hi");
    old.process().resume();
}

#[test]
fn publisher_reports_progress_when_reconnect_times_out() {
    use std::io::Write;
    let hub = hub::builder().start();
    let mut reader = hub.client(Encoding::Json);
    reader.call("subscribe ops").ok();
    let mut program = Program::hubbub(&hub, ["pub", "ops", "-", "--timeout", "2s"]);
    let mut stdin = program.stdin();
    writeln!(stdin, "one").unwrap();
    reader.event();
    hub.kill();
    for _ in 0..10_000 {
        if writeln!(stdin, "more").is_err() {
            break;
        }
    }
    drop(stdin);
    let finished = program.finish();
    assert!(
        finished.failed(EXIT_NO_CONNECTION).contains("accepted"),
        "the error must report the progress: {finished:?}"
    );
}
