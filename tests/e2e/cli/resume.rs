//! Tests that `hubbub sub` misses no messages when it replays history (`--since`), continues from a
//! saved cursor (`--resume`), or loses its server.

use crate::cli::EXIT_USAGE;
use hubbub_tests::process::program::hubbub_command;
use hubbub_tests::{Cluster, Encoding, Hub, Program, hub, settle, wait};
use std::collections::HashMap;
use std::io::Write;
use std::path::Path;

/// Starts `hubbub sub ops` with `state` as its state directory, and waits until it has subscribed.
fn start_subscriber(servers: &str, state: &Path, args: &[&str]) -> Program {
    let mut command = hubbub_command();
    command
        .env("XDG_STATE_HOME", state)
        .args(["--server", servers, "sub", "ops"])
        .args(args);
    if !args.contains(&"--exec") {
        command.arg("--raw");
    }
    let mut program = Program::start(command);
    program.wait_for_stderr("subscribed to ");
    program
}

fn publish(hub: &Hub, numbers: std::ops::RangeInclusive<u32>) {
    let mut publisher = hub.client(Encoding::Json);
    for n in numbers {
        publisher.call(&format!("publish ops {n}")).ok();
    }
}

/// Asserts that the next lines of output are `numbers`.
#[track_caller]
fn expect_numbers(program: &mut Program, numbers: std::ops::RangeInclusive<u32>) {
    for n in numbers {
        assert_eq!(program.expect_line(), n.to_string());
    }
}

#[test]
fn since_replays_history() {
    let hub = Hub::start();
    let state = tempfile::tempdir().unwrap();
    let addr = hub.addr().to_string();
    publish(&hub, 1..=3);
    let id = hub.client(Encoding::Json).call("history ops").json()["messages"][1]["id"].clone();
    let mut since_age = start_subscriber(&addr, state.path(), &["--since", "1h"]);
    expect_numbers(&mut since_age, 1..=3);
    let mut since_id = start_subscriber(
        &addr,
        state.path(),
        &["--since", id.as_str().unwrap(), "--count", "2"],
    );
    publish(&hub, 4..=4);
    expect_numbers(&mut since_id, 3..=4);
    expect_numbers(&mut since_age, 4..=4);
    since_id.finish().ok();

    let invalid = hubbub_tests::hubbub(&hub, ["sub", "ops", "--since", "yesterday"]);
    assert!(
        invalid.failed(EXIT_USAGE).contains("an age such as 10m"),
        "{invalid:?}"
    );
}

#[test]
fn resume_continues_after_client_and_server_crashes() {
    let data = tempfile::tempdir().unwrap();
    let state = tempfile::tempdir().unwrap();
    let hub = hub::builder().name("alpha").data_dir(data.path()).start();
    let addr = hub.addr().to_string();
    publish(&hub, 1..=3);
    let resume_args = ["--resume", "mailer"];
    let mut first = start_subscriber(&addr, state.path(), &resume_args);
    let mut command = hubbub_command();
    command
        .env("XDG_STATE_HOME", state.path())
        .args(["--server", &addr, "sub", "ops", "--resume", "mailer"]);
    assert!(
        Program::start(command)
            .finish()
            .failed(EXIT_USAGE)
            .contains("in use by another process")
    );

    publish(&hub, 4..=6);
    expect_numbers(&mut first, 4..=6);
    let file = state.path().join("hubbub/resume/mailer.json");
    // The cursor file records the sequence number of the last message.
    wait::until("the cursor to be saved", || {
        std::fs::read_to_string(&file)
            .is_ok_and(|text| text.contains(",6]"))
            .then_some(())
    });

    // Dropping the program kills it.
    drop(first);
    publish(&hub, 7..=9);
    settle([&hub]);
    hub.kill();

    let hub = hub::builder().name("alpha").data_dir(data.path()).start();
    publish(&hub, 10..=10);
    let addr = hub.addr().to_string();
    let mut second = start_subscriber(&addr, state.path(), &["--resume", "mailer", "--count", "4"]);
    expect_numbers(&mut second, 7..=10);
    second.finish().ok();

    publish(&hub, 11..=12);
    // The cursor advances past a message only after the `--exec` command has exited. This command
    // kills `hubbub` at message 12, so that message is delivered again.
    let command = "read n; test $n = 12 && kill -9 $PPID; echo did $n";
    let mut third = start_subscriber(
        &addr,
        state.path(),
        &["--resume", "mailer", "--exec", command],
    );
    assert_eq!(third.expect_line(), "did 11");
    third.finish();
    let mut fourth = start_subscriber(&addr, state.path(), &["--resume", "mailer", "--count", "1"]);
    expect_numbers(&mut fourth, 12..=12);
    fourth.finish().ok();
}

#[test]
fn subscriber_misses_nothing_across_server_crashes() {
    let data = tempfile::tempdir().unwrap();
    let state = tempfile::tempdir().unwrap();
    let start = |listen: &str| {
        hub::builder()
            .name("alpha")
            .data_dir(data.path())
            .listen(listen)
            .start()
    };
    let mut hub = start(&hubbub_tests::port::reserve().to_string());
    let mut subscriber = start_subscriber(&hub.addr().to_string(), state.path(), &[]);
    for round in 0..5 {
        publish(&hub, 100 * round + 1..=100 * round + 50);
        expect_numbers(&mut subscriber, 100 * round + 1..=100 * round + 50);
        let (addr, _) = hub.kill();
        hub = start(&addr.to_string());
        // The subscriber reconnects at some point during these publishes.
        publish(&hub, 100 * round + 51..=100 * round + 100);
        expect_numbers(&mut subscriber, 100 * round + 51..=100 * round + 100);
    }
}

#[test]
#[ignore = "slow system test"]
fn failover_under_load_delivers_each_message_once() {
    let args = ["--history-messages", "100000", "--history-bytes", "64MiB"];
    let mut cluster = Cluster::with(3, move |_, builder| builder.args(args));
    cluster.wait_joined();
    let state = tempfile::tempdir().unwrap();
    // The subscriber uses the first two servers, and the publishers use the third.
    let servers = format!("{},{}", cluster.hub(0).addr(), cluster.hub(1).addr());
    let mut subscriber = start_subscriber(&servers, state.path(), &["--resume", "mover"]);
    let mut publishers = ["a", "b"].map(|name| {
        let mut publisher = Program::hubbub(cluster.hub(2), ["pub", "ops", "-"]);
        (name, publisher.stdin(), publisher)
    });
    let mut written = 0;
    let mut received_counts = HashMap::from([("a".to_owned(), 0), ("b".to_owned(), 0)]);
    // Each round kills the subscriber's current server. The subscriber fails over to the other
    // server, which the previous round restarted.
    for server in [0, 1, 0, 1] {
        for n in written..written + 2_000 {
            for (name, stdin, _) in &mut publishers {
                writeln!(stdin, "{name} {n}").unwrap();
            }
            if n == written + 1_000 {
                cluster.kill(server);
            }
        }
        written += 2_000;
        while received_counts.values().any(|n| *n < written) {
            let line = subscriber.expect_line();
            let (name, n) = line.split_once(' ').unwrap();
            let next = received_counts.get_mut(name).unwrap();
            assert_eq!(n.parse::<u32>().unwrap(), *next, "publisher {name}");
            *next += 1;
        }
        subscriber.wait_for_stderr("* connected to ");
        cluster.restart_in_place(server);
        cluster.wait_joined();
    }
    for (_, stdin, publisher) in publishers {
        drop(stdin);
        assert_eq!(publisher.finish().ok(), "published 8000 messages to ops\n");
    }
}

#[test]
fn cursor_file_is_stored_in_xdg_state_directory() {
    let hub = Hub::start();
    let root = tempfile::tempdir().unwrap();
    let path = |name: &str| root.path().join(name);
    let start = |variables: &[(&str, &Path)]| {
        let mut command = hubbub_command();
        command
            .env_clear()
            .envs(variables.iter().copied())
            .current_dir(root.path())
            .args(["--server", &hub.addr().to_string()])
            .args(["sub", "ops", "--resume", "mailer"]);
        Program::start(command)
    };
    let expect_directory = |variables: &[(&str, &Path)], base: &str| {
        start(variables).wait_for_stderr("subscribed to ");
        assert!(path(base).join("hubbub/resume").is_dir(), "{variables:?}");
    };

    let home = path("home");
    let relative = Path::new("relative");
    expect_directory(&[("HOME", &home), ("XDG_STATE_HOME", &path("a"))], "a");
    expect_directory(
        &[("HOME", &home), ("XDG_STATE_HOME", relative)],
        "home/.local/state",
    );
    expect_directory(&[("XDG_STATE_HOME", &path("b"))], "b");
    let finished = start(&[]).finish();
    assert!(
        finished
            .failed(EXIT_USAGE)
            .contains("neither XDG_STATE_HOME nor HOME")
    );
}
