//! Tests that `hubbub bench` counts messages accurately and reports losses.

use hubbub_test_server::Hub;
use hubbub_testkit::isolated_command;
use serde_json::Value;
use std::io::{BufRead, BufReader, Read};
use std::process::{Command, Output, Stdio};

fn command(hub: &Hub, args: &[&str]) -> Command {
    let mut command = isolated_command(env!("CARGO_BIN_EXE_hubbub"));
    command
        .args(["--server", hub.addr(), "--timeout", "20s", "bench"])
        .args(args);
    command
}

fn run(hub: &Hub, args: &[&str]) -> Output {
    command(hub, args).output().expect("hubbub runs")
}

fn parse_report(output: &Output, exit_code: i32) -> Value {
    assert_eq!(output.status.code(), Some(exit_code), "{output:?}");
    serde_json::from_slice(&output.stdout).expect("one JSON object")
}

#[test]
fn every_message_is_accounted_for() {
    let hub = Hub::start("alpha");
    let args = [
        "pub", "test", "--pubs", "2", "--subs", "3", "--msgs", "1001", "--size", "16", "--json",
    ];
    for extra_args in [&[][..], &["--ack"], &["--rate", "20k"], &["--window", "1"]] {
        let report = parse_report(&run(&hub, &[&args[..], extra_args].concat()), 0);
        assert_eq!(report["publishers"]["messages"], 1001, "{report}");
        assert_eq!(report["subscribers"]["messages"], 3003, "{report}");
        assert_eq!(report["subscribers"]["bytes"], 3003 * 16, "{report}");
        assert_eq!(report["end_to_end_us"]["count"], 3003, "{report}");
        // `others` counts the messages from clients outside the benchmark.
        for field in ["lost", "gaps", "repeated", "others"] {
            assert_eq!(report[field], 0, "{report}");
        }
        assert_eq!(
            report["acknowledged_us"]["count"].as_u64(),
            (extra_args == ["--ack"]).then_some(1001),
            "{report}"
        );
    }
}

#[test]
fn rejected_publish_fails_benchmark_and_prints_no_report() {
    let hub = Hub::start("alpha");
    for extra_args in [&[][..], &["--ack"], &["--subs", "1", "--window", "9"]] {
        let output = run(
            &hub,
            &[&["pub", "$sys.test", "--msgs", "600"], extra_args].concat(),
        );
        assert_eq!(output.status.code(), Some(1), "{output:?}");
        assert!(output.stdout.is_empty(), "{output:?}");
        assert!(
            String::from_utf8_lossy(&output.stderr).contains("not-allowed"),
            "{output:?}"
        );
    }
}

#[test]
fn subscriber_reports_lost_messages() {
    let hub = Hub::start("alpha");
    let mut command = command(&hub, &["sub", "test", "--msgs", "5", "--json"]);
    let mut child = command
        .stdout(Stdio::piped())
        .stderr(Stdio::piped())
        .spawn()
        .expect("hubbub runs");
    let mut stderr = BufReader::new(child.stderr.take().expect("a pipe"));
    let mut stderr_text = String::new();
    stderr.read_line(&mut stderr_text).expect("a line");
    assert_eq!(stderr_text, "* subscribed to test\n");
    // Sequence numbers 2 and 3 are skipped, as if those messages had been lost.
    for (seq, word) in [(1, "one"), (4, "four"), (5, "five")] {
        hub.inject_from_peer("beta-1", seq, "test", &format!("{word:?}"));
    }
    let output = child.wait_with_output().expect("hubbub exits");
    let report = parse_report(&output, 1);
    assert_eq!(report["subscribers"]["messages"], 3, "{report}");
    assert_eq!(report["subscribers"]["bytes"], 11, "{report}");
    assert_eq!(
        (&report["lost"], &report["gaps"]),
        (&2.into(), &2.into()),
        "{report}"
    );
    stderr_text.clear();
    stderr.read_to_string(&mut stderr_text).expect("UTF-8");
    assert_eq!(stderr_text, "hubbub: of 5 messages, 2 did not arrive\n");
}

#[test]
fn every_request_is_accounted_for() {
    let hub = Hub::start("alpha");
    let args = [
        "request",
        "parrot",
        "--serve",
        "--msgs",
        "500",
        "--callers",
        "3",
        "--in-flight",
        "7",
        "--json",
    ];
    for extra_args in [&[][..], &["--rate", "5k"]] {
        let report = parse_report(&run(&hub, &[&args[..], extra_args].concat()), 0);
        assert_eq!(report["callers"]["messages"], 500, "{report}");
        assert_eq!(report["answered_us"]["count"], 500, "{report}");
        assert_eq!(
            (&report["lost"], &report["failed"]),
            (&0.into(), &0.into()),
            "{report}"
        );
    }
    let output = run(&hub, &["request", "parrot"]);
    assert_eq!(output.status.code(), Some(1), "{output:?}");
    let output = run(
        &hub,
        &["request", "parrot", "--serve", "--in-flight", "1001"],
    );
    assert_eq!(output.status.code(), Some(2), "{output:?}");
}
