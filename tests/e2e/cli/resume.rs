//! Tests that `hubbub sub` misses no messages when it replays history (`--since`), continues from a
//! saved cursor (`--resume`), or loses its server.

use crate::cli::EXIT_USAGE;
use hubbub_tests::process::program::hubbub_command;
use hubbub_tests::{Cluster, Encoding, Hub, Program, hub, settle, wait};
use rustix::process::Signal;
use std::collections::HashMap;
use std::io::{BufRead, BufReader, Write};
use std::net::{Shutdown, TcpListener, TcpStream};
use std::path::Path;
use std::time::Duration;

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

/// Relays one client to `hub`, without the lines in either direction that `is_lost` selects. Returns
/// the relay's address.
fn lossy_relay(hub: &Hub, is_lost: fn(&str) -> bool) -> String {
    let listener = TcpListener::bind("127.0.0.1:0").unwrap();
    let addr = listener.local_addr().unwrap().to_string();
    let server = TcpStream::connect(hub.addr()).unwrap();
    let forward = move |from: &TcpStream, mut to: &TcpStream| {
        for line in BufReader::new(from).lines().map_while(Result::ok) {
            if !is_lost(&line) && writeln!(to, "{line}").is_err() {
                break;
            }
        }
        let _ = to.shutdown(Shutdown::Write);
    };
    std::thread::spawn(move || {
        let (client, _) = listener.accept().unwrap();
        std::thread::scope(|scope| {
            scope.spawn(|| forward(&client, &server));
            forward(&server, &client);
        });
    });
    addr
}

/// Returns `true` if `line` delivers the message with one of these sequence numbers.
fn delivers(line: &str, seqs: &[u32]) -> bool {
    let has_seq = |seq| line.contains(&format!(r#""seq":{seq},"#));
    line.starts_with(r#"{"event":"message""#) && seqs.iter().any(has_seq)
}

#[test]
fn skipped_messages_are_fetched_in_order() {
    let hub = Hub::start();
    let state = tempfile::tempdir().unwrap();
    let relay = lossy_relay(&hub, |line| delivers(line, &[2, 3, 5]));
    let mut subscriber = start_subscriber(&relay, state.path(), &["--count", "6"]);
    publish(&hub, 1..=6);
    expect_numbers(&mut subscriber, 1..=6);
    let finished = subscriber.finish();
    assert!(!finished.stderr.contains("gap"), "{finished:?}");
}

#[test]
fn next_run_fetches_what_the_previous_one_could_not() {
    let hub = Hub::start();
    let state = tempfile::tempdir().unwrap();
    // No jump reveals that the first message is missing.
    let is_lost = |line: &str| delivers(line, &[1, 3]) || line.contains(r#""op":"history""#);
    let args = ["--resume", "mailer", "--count", "3"];
    let first = start_subscriber(&lossy_relay(&hub, is_lost), state.path(), &args);
    publish(&hub, 1..=5);
    assert_eq!(first.finish().ok(), "2\n4\n5\n");

    publish(&hub, 6..=6);
    let second = start_subscriber(&hub.addr().to_string(), state.path(), &args);
    assert_eq!(second.finish().ok(), "1\n3\n6\n");
}

#[test]
#[ignore = "slow system test"]
fn next_run_gets_a_long_text_that_could_not_be_downloaded() {
    let hub = Hub::start();
    let state = tempfile::tempdir().unwrap();
    let text = "x".repeat(100_000);
    // The relay serves no second connection, which a download needs.
    let relay = lossy_relay(&hub, |_| false);
    let first = start_subscriber(&relay, state.path(), &["--resume", "mailer"]);
    publish(&hub, 1..=1);
    hub.http("POST /ops", &[], &text).ok();
    publish(&hub, 2..=2);
    wait::allow_long_operations();
    let first = first.finish();
    assert!(first.code != Some(0) && first.stdout == "1\n", "{first:?}");

    let args = ["--resume", "mailer", "--count", "2"];
    let second = start_subscriber(&hub.addr().to_string(), state.path(), &args);
    assert!(second.finish().ok() == format!("{text}\n2\n"));
}

#[test]
#[ignore = "slow system test"]
fn subscriber_gets_what_its_paused_server_missed() {
    let cluster = Cluster::with(2, |_, builder| builder.default_peer_timeout());
    cluster.wait_joined();
    let state = tempfile::tempdir().unwrap();
    let addr = cluster.hub(1).addr().to_string();
    let mut subscriber = start_subscriber(&addr, state.path(), &["--count", "3"]);
    cluster.pause(1);
    wait::allow_long_operations();
    cluster.hub(0).wait_for_log("server is down");
    publish(cluster.hub(0), 1..=3);
    cluster.resume(1);

    expect_numbers(&mut subscriber, 1..=3);
    let finished = subscriber.finish();
    assert!(!finished.stderr.contains("miss"), "{finished:?}");
}

#[test]
fn signal_saves_the_position_of_the_last_printed_message() {
    let hub = Hub::start();
    let state = tempfile::tempdir().unwrap();
    let addr = hub.addr().to_string();
    for (first, signal) in [(1, Signal::TERM), (3, Signal::INT), (5, Signal::TERM)] {
        let mut subscriber = start_subscriber(&addr, state.path(), &["--resume", "mailer"]);
        let last = first + 1;
        publish(&hub, first..=last);
        expect_numbers(&mut subscriber, first..=last);
        subscriber.process().signal(signal);
        subscriber.finish().failed(128 + signal.as_raw());
    }
}

#[test]
fn failed_command_is_retried_before_later_messages() {
    let hub = Hub::start();
    let state = tempfile::tempdir().unwrap();
    let addr = hub.addr().to_string();
    let command = r#"test -e "$XDG_STATE_HOME/up" && echo $HUBBUB_DATA"#;
    let args = ["--resume", "mailer", "--count", "2", "--exec", command];
    let mut first = start_subscriber(&addr, state.path(), &args);
    publish(&hub, 1..=2);
    first.wait_for_stderr("message 1 on ops: the command failed");
    drop(first);

    let mut second = start_subscriber(&addr, state.path(), &args);
    second.wait_for_stderr("message 1 on ops: the command failed");
    std::fs::write(state.path().join("up"), "").unwrap();
    assert_eq!(second.finish().ok(), "1\n2\n");
}

#[test]
fn message_is_skipped_after_ten_minutes_of_failures() {
    let hub = Hub::start();
    let state = tempfile::tempdir().unwrap();
    let addr = hub.addr().to_string();
    let command = "test $HUBBUB_DATA != 1 && echo $HUBBUB_DATA";
    let args = ["--resume", "mailer", "--count", "2", "--exec", command];
    let first = start_subscriber(&addr, state.path(), &args);
    publish(&hub, 1..=2);
    let path = state.path().join("hubbub/resume/mailer.json");
    let mut file = wait::until("the failure to be saved", || {
        let file: serde_json::Value = serde_json::from_slice(&std::fs::read(&path).ok()?).ok()?;
        file["failing_since"].is_object().then_some(file)
    });
    drop(first);

    for time in file["failing_since"].as_object_mut().unwrap().values_mut() {
        let ten_minutes = Duration::from_secs(600).as_millis() as u64;
        *time = (time.as_u64().unwrap() - ten_minutes).into();
    }
    std::fs::write(&path, file.to_string()).unwrap();
    let mut second = start_subscriber(&addr, state.path(), &args);
    second.wait_for_stderr("message 1 on ops: skipped");
    assert_eq!(second.finish().ok(), "2\n");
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

    let invalid = hubbub_tests::hubbub(&hub, ["sub", "ops", "--since", "3600"]);
    assert!(
        invalid.failed(EXIT_USAGE).contains("needs its unit"),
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
