//! The parts of `hubbubd migrate` that need no PostgreSQL: its refusals, and the copy itself.

use hubbub_tests::process::binaries;
use hubbub_tests::{Backend, Encoding, Hub, Program, Storage, isolated_command, port};
use serde_json::Value;

const JOIN: &str = "subscribe jobs group=workers ack=on";

fn stop(mut hub: Hub) {
    hub.terminate();
    assert!(hub.wait_exit().success());
}

/// Runs a migration to or from an unreachable database, and returns its error message.
fn failed_migration(storage: &Storage, direction: &str) -> String {
    let url = format!("postgres://hubbub:hunter2@{}/hubbub", port::reserve());
    let mut command = isolated_command(binaries::hubbubd());
    command.args(["migrate", direction, &url, "--name", "alpha", "--data-dir"]);
    command.arg(storage.path());
    let error = Program::start(command).finish().failed(2).to_owned();
    assert!(!error.contains("hunter2"), "{error}");
    error
}

#[test]
fn failed_migration_leaves_the_data_in_place() {
    let storage = Backend::Sqlite.storage();
    assert!(failed_migration(&storage, "--to").contains("is this the data directory?"));

    let hub = storage.hub().start();
    hub.operator().call("publish chat hello").ok();
    for direction in ["--to", "--from"] {
        assert!(failed_migration(&storage, direction).contains("stop it first"));
    }
    stop(hub);
    for direction in ["--to", "--from"] {
        assert!(failed_migration(&storage, direction).contains("cannot open postgres://"));
    }

    let hub = storage.hub().start();
    let history = hub.operator().call("history chat");
    assert_eq!(history.json()["messages"][0]["data"], "hello");
}

/// Returns the lists that a migration must preserve.
fn contents(hub: &Hub) -> [Value; 5] {
    let mut operator = hub.operator();
    [
        ("history log", "messages"),
        ("history chat", "messages"),
        ("schedules", "schedules"),
        ("alerts", "alerts"),
        ("monitors", "monitors"),
    ]
    .map(|(command, key)| {
        let rows = operator.call(command).json()[key].clone();
        assert!(rows[0].is_object(), "{command}: {rows}");
        rows
    })
}

#[test]
fn server_continues_on_a_copy_of_its_database() {
    let source = Backend::Sqlite.storage();
    let hub = source.hub().start();
    hub.operator().call(JOIN).ok();
    let mut operator = hub.operator();
    for command in [
        "account add ann role=admin",
        "create log keep=forever",
        "publish log first",
        "publish chat hello",
        "publish jobs resize",
        "alert open ops fire",
        "monitor add backup every=1d",
    ] {
        operator.call(command).ok();
    }
    // These rows fill more than one page of the copy.
    for number in 0..210 {
        operator.send(&format!("schedule chat 1h {number}"));
    }
    for _ in 0..210 {
        operator.reply("schedule").ok();
    }
    let token = operator.call("token create ann").json()["token"].clone();
    let before = contents(&hub);
    drop(operator);
    stop(hub);

    let target = Backend::Sqlite.storage();
    let copy = || {
        let mut target = target.open("alpha");
        hubbub_store::copy(&*source.open("alpha"), &mut *target, &mut |_, _| {})
    };
    assert!(copy().unwrap().tables.contains(&("schedule", 210)));
    assert!(
        copy()
            .unwrap_err()
            .message
            .contains("use an empty database")
    );

    // An interrupted copy is refused by servers, and can be retried.
    target.sql("UPDATE hub SET copying_from = origin");
    let refusal = target.hub().try_start().err().unwrap();
    assert!(refusal.contains("has not finished"), "{refusal}");
    copy().unwrap();

    let hub = target.hub().start();
    assert_eq!(contents(&hub), before);
    let mut ann = hub.client(Encoding::Json);
    ann.call(&format!("login {}", token.as_str().unwrap())).ok();
    assert_eq!(ann.call("publish log second").json()["seq"], 2);
    ann.call(JOIN).ok();
    assert_eq!(ann.message().get("data"), "resize");
}
