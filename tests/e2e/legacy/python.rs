//! Runs the Python clients in `system/interop/legacy` against the legacy protocols, whose original
//! clients were also written in Python.
//!
//! The scripts use only the standard library, and were written from the protocol descriptions
//! alone. They exit with 1 after an error response, 2 after a connection failure, and 64 for
//! invalid arguments.

use super::with_legacy;
use hubbub_shared::Encoding;
use hubbub_shared::legacy::fleet::{FleetReport, FleetStatus};
use hubbub_tests::process::program::Finished;
use hubbub_tests::{ClosedPort, Hub, Program, prerequisite, wait};
use rustix::process::Signal;
use serde_json::{Value, json};
use std::path::Path;

/// Starts `script` against the server at `addr`.
fn start(script: &str, addr: impl ToString, args: &[&str]) -> Program {
    let mut command = prerequisite::program("python3");
    // -I and -S ignore the environment and site packages; -B avoids writing bytecode files.
    command.args(["-I", "-B", "-S", "-X", "utf8"]);
    command.arg(
        Path::new(env!("CARGO_MANIFEST_DIR"))
            .join("system/interop/legacy")
            .join(script),
    );
    command.arg("--at").arg(addr.to_string()).args(args);
    Program::start(command)
}

fn run(script: &str, addr: impl ToString, args: &[&str]) -> Finished {
    start(script, addr, args).finish()
}

/// Validates and removes the timestamp of each log line.
fn strip_timestamps(log: &str) -> Vec<String> {
    let line = |line: &str| {
        let (date, message) = line.split_at(23);
        let shape: String = date
            .chars()
            .map(|ch| if ch.is_ascii_digit() { '0' } else { ch })
            .collect();
        assert_eq!(shape, "0000-00-00 00:00:00,000", "{line}");
        message.trim_start().to_owned()
    };
    log.lines().map(line).collect()
}

#[test]
#[ignore = "system test"]
fn blob_client_logs_requests_and_responses() {
    let hub = with_legacy("blob");
    let expected = [
        r#"Sent 14 bytes: {"factor": 75}"#,
        "Received 9 bytes: [3, 5, 5]",
        r#"Sent 36 bytes: {"palindrome": "was it a cat i saw"}"#,
        "Received 4 bytes: true",
        r#"Sent 17 bytes: {"fibonacci": 12}"#,
        "Received 3 bytes: 144",
    ];
    for args in [&["--check"][..], &["--check", "--bare"]] {
        assert_eq!(
            strip_timestamps(run("blob_client.py", hub.legacy_addr("blob"), args).ok()),
            expected,
            "{args:?}"
        );
    }
}

#[test]
#[ignore = "system test"]
fn blob_client_verifies_large_results() {
    let hub = with_legacy("blob");
    let requests = [
        r#"{"factor": 75757575}"#,
        r#"{"factor": 18446744073709551557}"#,
        r#"{"factor": 18446744073709551615}"#,
        r#"{"factor": 18446743979220271189}"#,
        r#"{"fibonacci": 121212}"#,
        r#"{"fibonacci": 0}"#,
        r#"{"palindrome": "Ein Esel lese nie"}"#,
    ];
    let mut args = vec!["--check"];
    args.extend(requests.iter().flat_map(|request| ["--send", *request]));
    let log = strip_timestamps(run("blob_client.py", hub.legacy_addr("blob"), &args).ok());
    assert!(
        log.iter()
            .any(|line| line.starts_with("Received 25332 bytes: ")),
        "the length of F(121212)"
    );
}

#[test]
#[ignore = "system test"]
fn blob_client_fails_on_error_responses() {
    let hub = with_legacy("blob");
    let invalid = r#"Received 28 bytes: {"error": "invalid request"}"#;
    let too_large = r#"Received 39 bytes: {"error": "value too large to process"}"#;
    for (request, expected) in [
        (r#"{"reverse": "x"}"#, invalid),
        (r#"{"factor": "75"}"#, invalid),
        (r#"{"palindrome": 7}"#, invalid),
        (r#"{"fibonacci": -1}"#, invalid),
        (r#"[1]"#, invalid),
        (r#"{"fibonacci": 99999999999}"#, too_large),
    ] {
        let finished = run(
            "blob_client.py",
            hub.legacy_addr("blob"),
            &["--send", request],
        );
        assert_eq!(
            (
                finished.code,
                strip_timestamps(&finished.stdout)[1].as_str()
            ),
            (Some(1), expected),
            "{finished:?}"
        );
    }
    run("blob_client.py", ClosedPort::reserve().addr(), &[]).failed(2);
}

#[test]
#[ignore = "system test"]
fn concurrent_blob_clients_are_served() {
    let hub = with_legacy("blob");
    let finished = run(
        "blob_client.py",
        hub.legacy_addr("blob"),
        &["--check", "--clients", "100"],
    );
    let log = strip_timestamps(finished.ok());
    let count = |start: &str| log.iter().filter(|line| line.starts_with(start)).count();
    assert_eq!((count("Sent "), count("Received ")), (300, 300));
    assert_eq!(
        log.last().map(String::as_str),
        Some("100 clients, 100 of them answered")
    );
}

#[test]
#[ignore = "system test"]
fn points_client_unpacks_two_points() {
    let hub = with_legacy("points");
    let finished = run("points_client.py", hub.legacy_addr("points"), &[]);
    let lines: Vec<&str> = finished.ok().lines().collect();
    assert_eq!(lines.len(), 2, "{lines:?}");
    for (line, start) in lines
        .iter()
        .zip(["First point:  A ( ", "Second point: B ( "])
    {
        let numbers = line
            .strip_prefix(start)
            .and_then(|rest| rest.strip_suffix(" )"))
            .unwrap_or_else(|| panic!("{line}"));
        let (x, y) = numbers.split_once(", ").unwrap();
        for number in [x, y] {
            assert!(
                (-1.0..=1.0).contains(&number.parse::<f64>().unwrap()),
                "{line}"
            );
            assert_eq!(
                number.split_once('.').map(|(_, digits)| digits.len()),
                Some(12),
                "{line}"
            );
        }
    }
    run("points_client.py", ClosedPort::reserve().addr(), &[]).failed(2);
}

#[test]
#[ignore = "system test"]
fn concurrent_points_clients_are_served() {
    let hub = with_legacy("points");
    let finished = run(
        "points_client.py",
        hub.legacy_addr("points"),
        &["--concurrency", "200"],
    );
    assert_eq!(finished.ok(), "served 200, failed 0, different 200\n");
}

#[test]
#[ignore = "system test"]
fn fleet_clients_appear_in_report() {
    let hub = with_legacy("fleet");
    let scratch = tempfile::tempdir().unwrap();
    let dir = scratch.path().to_str().unwrap();
    let client = |seconds: &str, chunk: &str, file: &str| {
        let common_args = [
            "--heartbeat-every",
            "0.2",
            "--stats-every",
            "0.3",
            "--pause",
            "0.02",
            "--dir",
            dir,
        ];
        let args = [
            "--runtime",
            seconds,
            "--chunk-size",
            chunk,
            "--file-size",
            file,
        ];
        start(
            "fleet_client.py",
            hub.legacy_addr("fleet"),
            &[&args[..], &common_args].concat(),
        )
    };
    // A fleet run ends when its last client disconnects. This connection keeps the run open until
    // the other clients have finished.
    let mut placeholder = hub.legacy("fleet");
    placeholder.send("get_cid\n");
    assert_eq!(placeholder.expect_line(), "set_cid:100");
    let mut quick = client("2", "1", "3");
    assert_eq!(
        [quick.expect_line(), quick.expect_line()],
        ["> get_cid", "< set_cid:101"]
    );
    let mut large = client("3", "2", "4");
    assert_eq!(
        [large.expect_line(), large.expect_line()],
        ["> get_cid", "< set_cid:102"]
    );
    let mut killed = client("600", "1", "1");
    assert_eq!(
        [killed.expect_line(), killed.expect_line()],
        ["> get_cid", "< set_cid:103"]
    );
    assert_eq!(killed.expect_line(), "> ready");
    while killed.expect_line() != "> file_roll" {}
    killed.process().signal(Signal::KILL);

    let mut file_rolls = Vec::new();
    for client in [quick, large] {
        let finished = client.finish();
        let count = |line: &str| {
            finished
                .ok()
                .lines()
                .filter(|output_line| output_line.starts_with(line))
                .count()
        };
        assert!(
            count("> hb") > 2 && count("> send_stats:") > 2 && count("> file_roll") > 0,
            "{finished:?}"
        );
        assert_eq!((count("< run_tests"), count("> done")), (1, 1));
        file_rolls.push(count("> file_roll") as u64);
    }
    placeholder.send("done\n");
    assert_eq!(placeholder.read_to_end(), b"");
    let mut report: FleetReport = wait::until("the report of the run", || {
        let files = std::fs::read_dir(hub.data_dir().join("fleet")).ok()?;
        let path = files
            .filter_map(|file| Some(file.ok()?.path()))
            .find(|path| path.extension().is_some_and(|e| e == "json"))?;
        serde_json::from_str(&std::fs::read_to_string(path).ok()?).ok()
    });
    assert_eq!(
        (report.passed, report.aborted, report.clients.len()),
        (3, 1, 4),
        "{report:?}"
    );
    let text = report.to_text();
    assert!(text.contains("PASS") && text.contains("ABORTED"), "{text}");
    report.clients.remove(0);
    let status: Vec<FleetStatus> = report.clients.iter().map(|client| client.status).collect();
    assert_eq!(
        status,
        [FleetStatus::Pass, FleetStatus::Pass, FleetStatus::Aborted]
    );
    let sizes: Vec<_> = report
        .clients
        .iter()
        .map(|client| (client.chunk_mb, client.file_mb))
        .collect();
    assert_eq!(
        sizes,
        [
            (Some(1.0), Some(3.0)),
            (Some(2.0), Some(4.0)),
            (Some(1.0), Some(1.0))
        ]
    );
    for (client, file_rolls) in report.clients.iter().zip(file_rolls) {
        // The hub starts its clock when it reads `start`, possibly late, so it may measure less
        // than the client's run time.
        assert!(client.ran_s > 1.0, "{client:?}");
        assert!(
            client.cpu_percent.is_some_and(|cpu| cpu > 0.0)
                && client.memory_percent.is_some_and(|memory| memory > 0.0),
            "{client:?}"
        );
        assert_eq!(client.files, file_rolls, "{client:?}");
    }
    run("fleet_client.py", ClosedPort::reserve().addr(), &[]).failed(2);
    run(
        "fleet_client.py",
        ClosedPort::reserve().addr(),
        &["--chunk-size", "9", "--file-size", "8"],
    )
    .failed(64);
}

#[test]
#[ignore = "system test"]
fn persistent_client_works_with_plain_json_and_jsonpickle() {
    let hub = Hub::start();
    let pid = hub.process().0;
    for format_flags in [&[][..], &["--pickle"]] {
        let finished = run("persistent_client.py", hub.addr(), format_flags);
        let lines: Vec<&str> = finished.ok().lines().collect();
        assert_eq!(
            lines[..2],
            [&*format!("open: OK, process {pid}"), "ping"],
            "{format_flags:?}"
        );
        assert!(lines[2].starts_with("uuid: "), "{lines:?}");
        let normalized = lines[3]
            .strip_prefix("normalize: ")
            .unwrap_or_else(|| panic!("{lines:?}"));
        let normalized: Value = serde_json::from_str(normalized).unwrap();
        assert_eq!(
            (&normalized["normalized"], &normalized["kind"]),
            (&json!("Hans Müller"), &json!("person"))
        );
        assert_eq!(lines[4..], ["close"]);
    }
    run("persistent_client.py", ClosedPort::reserve().addr(), &[]).failed(2);
}

#[test]
#[ignore = "system test"]
fn persistent_client_receives_documented_errors() {
    let hub = Hub::start();
    for format_flags in [&["--keep-going"][..], &["--keep-going", "--pickle"]] {
        let args = |args: &[&'static str]| [format_flags, args].concat();
        // If the first request is not `open`, the server rejects it and closes the connection.
        let before_open = run(
            "persistent_client.py",
            hub.addr(),
            &args(&["ping", "until-closed"]),
        );
        assert!(
            before_open
                .stdout
                .starts_with("rejected: 400: Invalid open request: "),
            "{before_open:?}"
        );
        let after_open = run(
            "persistent_client.py",
            hub.addr(),
            &args(&["open", "ask:nobody=1", "ask:echo=[1]", "close"]),
        );
        let lines: Vec<&str> = after_open.ok().lines().collect();
        assert!(lines[1].starts_with("rejected: "), "{lines:?}");
        assert_eq!(
            lines[2..],
            ["echo: [1]", "close"],
            "an error must not close the connection"
        );
        // Shutdown is rejected without an operator token or `--allow-shutdown`.
        let shutdown = run(
            "persistent_client.py",
            hub.addr(),
            &args(&["open", "shutdown", "ping", "close"]),
        );
        assert!(
            shutdown.ok().contains("\nrejected: ") && shutdown.stdout.ends_with("ping\nclose\n"),
            "{shutdown:?}"
        );
    }
}

#[test]
#[ignore = "system test"]
fn persistent_connection_times_out_unless_pinged() {
    let hub = Hub::with(["--persistent-timeout", "3s"]);
    for format_flags in [
        &["--ping-every", "0.5"][..],
        &["--ping-every", "0.5", "--pickle"],
    ] {
        let idle = [format_flags, &["open", "idle=7", "uuid=x", "close"]].concat();
        let lines: Vec<String> = run("persistent_client.py", hub.addr(), &idle)
            .ok()
            .lines()
            .map(str::to_owned)
            .collect();
        assert!(
            lines[1].starts_with("idle: ") && lines[3] == "close",
            "{lines:?}"
        );
        let silent = [format_flags, &["open", "until-closed"]].concat();
        assert!(
            run("persistent_client.py", hub.addr(), &silent)
                .ok()
                .ends_with("closed by the server\n")
        );
    }
}

#[test]
#[ignore = "system test"]
fn loopback_client_shuts_down_server_when_allowed() {
    for format_flags in [&[][..], &["--pickle"]] {
        let mut hub = Hub::with(["--allow-shutdown"]);
        let args = [format_flags, &["open", "uuid=x", "shutdown"]].concat();
        assert!(
            run("persistent_client.py", hub.addr(), &args)
                .ok()
                .ends_with("\nshutdown\n")
        );
        assert!(hub.wait_exit().success());
    }
}

/// Starts a `normalize` worker and waits until the hub has registered it.
fn start_worker(hub: &Hub, args: &[&str]) -> Program {
    let mut worker = start("normalize_worker.py", hub.addr(), args);
    assert_eq!(worker.expect_line(), "serving");
    worker
}

#[test]
#[ignore = "system test"]
fn external_worker_overrides_built_in_normalize() {
    let hub = Hub::start();
    let normalize = |format_flags: &[&'static str]| {
        let finished = run(
            "persistent_client.py",
            hub.addr(),
            &[
                format_flags,
                &["open", "normalize=dr. JANE o'neill", "close"],
            ]
            .concat(),
        );
        let line = finished
            .ok()
            .lines()
            .nth(1)
            .unwrap()
            .strip_prefix("normalize: ")
            .unwrap()
            .to_owned();
        serde_json::from_str::<Value>(&line).unwrap()
    };
    assert_eq!(
        normalize(&[])["normalized"],
        "Jane O'Neill",
        "expected the built-in service"
    );
    let first = start_worker(&hub, &["--name", "first"]);
    for format_flags in [&[][..], &["--pickle"]] {
        let response = normalize(format_flags);
        assert_eq!(
            (&response["normalized"], &response["worker"]),
            (&json!("Jane O'neill"), &json!("first"))
        );
    }
    let response = hub
        .client(Encoding::Text)
        .call("request normalize MR. JOHN SMITH")
        .ok()
        .to_owned();
    assert_eq!(response, "normalize: John Smith");
    first.process().signal(Signal::KILL);
    drop(first);
    wait::until("the built-in service to take over", || {
        (normalize(&[])["normalized"] == "Jane O'Neill").then_some(())
    });
}

#[test]
#[ignore = "system test"]
fn request_fails_over_when_worker_is_killed() {
    let hub = Hub::start();
    // With `--hold`, a worker accepts requests but never responds.
    let mut unresponsive = start_worker(&hub, &["--hold"]);
    // Start the second worker now and connect it later, so that its startup does not count toward
    // the request timeout.
    let mut second = start(
        "normalize_worker.py",
        hub.addr(),
        &["--name", "second", "--wait-for-stdin"],
    );
    assert_eq!(second.expect_line(), "ready");
    let mut caller = start(
        "persistent_client.py",
        hub.addr(),
        &["open", "normalize=mr. JOHN smith", "ping", "close"],
    );
    assert!(caller.expect_line().starts_with("open: "));
    assert_eq!(
        unresponsive.expect_line(),
        r#"request: {"name": "mr. JOHN smith"}"#
    );
    second.feed("go\n");
    assert_eq!(second.expect_line(), "serving");
    assert_eq!(
        caller.try_line(),
        None,
        "the request must stay with the first worker"
    );
    unresponsive.process().signal(Signal::KILL);
    assert_eq!(
        second.expect_line(),
        r#"request: {"name": "mr. JOHN smith"}"#
    );
    let response = caller.expect_line();
    assert!(
        response.contains(r#""normalized": "John Smith""#)
            && response.contains(r#""worker": "second""#),
        "{response}"
    );
    assert_eq!(
        [caller.expect_line(), caller.expect_line()],
        ["ping", "close"]
    );
    assert_eq!(caller.finish().code, Some(0));

    // With no worker left, the built-in service responds.
    let mut last = start_worker(&hub, &["--hold"]);
    second.process().signal(Signal::KILL);
    drop(second);
    let mut caller = start(
        "persistent_client.py",
        hub.addr(),
        &["--pickle", "open", "normalize=acme, inc", "close"],
    );
    assert!(caller.expect_line().starts_with("open: "));
    last.expect_line();
    last.process().signal(Signal::KILL);
    let response = caller.expect_line();
    assert!(
        response.contains(r#""normalized": "Acme Inc.""#) && !response.contains("worker"),
        "{response}"
    );
    assert_eq!(
        (caller.expect_line(), caller.finish().code),
        ("close".to_owned(), Some(0))
    );
}
