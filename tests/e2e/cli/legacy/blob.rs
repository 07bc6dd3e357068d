//! `hubbub legacy blob`: the client for the legacy protocol named `blob`, and the commands that
//! start and stop a server for it.

use crate::cli::{EXIT_REJECTED, EXIT_USAGE};
use hubbub_tests::process::program::hubbub_command;
use hubbub_tests::process::{Process, binaries};
use hubbub_tests::{Finished, Hub, Program, hub, isolated_command, wait};
use rustix::process::Signal;
use serde_json::Value;
use std::net::TcpListener;
use std::path::Path;

fn start_hub() -> Hub {
    hub::builder()
        .args(["--legacy", "blob=127.0.0.1:0"])
        .start()
}

/// Runs `hubbub legacy blob` with the space-separated `args` against `hub`.
fn blob(hub: &Hub, args: &str) -> Finished {
    let mut command = hubbub_command();
    command
        .args(["legacy", "blob"])
        .args(args.split(' '))
        .args(["--at", &hub.legacy_addr("blob").to_string()]);
    Program::start(command).finish()
}

#[test]
fn requests_work_with_and_without_length_prefix() {
    let hub = start_hub();
    // `--bare` sends the request without a length prefix.
    for bare in ["", " --bare"] {
        assert_eq!(blob(&hub, &format!("factor 75{bare}")).ok(), "[3, 5, 5]\n");
        assert_eq!(
            blob(&hub, &format!("palindrome was it a cat i saw{bare}")).ok(),
            "true\n"
        );
        assert_eq!(blob(&hub, &format!("palindrome été{bare}")).ok(), "true\n");
        assert_eq!(blob(&hub, &format!("fibonacci 12{bare}")).ok(), "144\n");
        assert_eq!(
            blob(&hub, &format!("fibonacci -1{bare}")).failed(EXIT_REJECTED),
            "hubbub: invalid request\n"
        );
        let huge = blob(&hub, &format!("fibonacci 99999999999999{bare}"));
        assert_eq!(
            huge.failed(EXIT_REJECTED),
            "hubbub: value too large to process\n"
        );
    }
    assert_eq!(blob(&hub, "fibonacci 121212").ok().len(), 25_333);
}

#[test]
fn address_may_precede_or_follow_subcommand() {
    let hub = start_hub();
    let addr = hub.legacy_addr("blob").to_string();
    let run = |args: &[&str]| {
        let mut command = hubbub_command();
        command.args(args);
        Program::start(command).finish()
    };
    for args in [
        ["factor", "75"],
        ["palindrome", "été"],
        ["fibonacci", "12"],
        ["busy", "--clients=2"],
    ] {
        run(&[&["legacy", "blob", "--at", &addr][..], &args].concat()).ok();
        run(&[&["legacy", "blob"][..], &args, &["--at", &addr]].concat()).ok();
    }
    assert_eq!(
        run(&[
            "legacy",
            "blob",
            "--at",
            "127.0.0.1:1",
            "factor",
            "75",
            "--at",
            &addr
        ])
        .ok(),
        "[3, 5, 5]\n"
    );
    run(&["legacy", "blob", "--at", &addr, "demo"]).ok();
    assert!(
        run(&["legacy", "blob", "--at", "nowhere", "start"])
            .failed(EXIT_USAGE)
            .contains("such as 127.0.0.1:9500")
    );
}

#[test]
fn demo_log_matches_legacy_format() {
    let hub = start_hub();
    let finished = blob(&hub, "demo");
    let lines: Vec<&str> = finished
        .ok()
        .lines()
        .map(|line| &line["2026-05-01 09:30:00,123 ".len()..])
        .collect();
    assert_eq!(
        lines,
        [
            "Sent 14 bytes: {\"factor\": 75}",
            "Received 9 bytes: [3, 5, 5]",
            "Sent 36 bytes: {\"palindrome\": \"was it a cat i saw\"}",
            "Received 4 bytes: true",
            "Sent 17 bytes: {\"fibonacci\": 12}",
            "Received 3 bytes: 144",
        ]
    );
}

#[test]
fn concurrent_clients_all_receive_correct_responses() {
    let hub = start_hub();
    for args in [
        "busy --clients 20 --json --timeout 1m",
        "busy --clients 5 --processes --json --timeout 1m",
    ] {
        let report = blob(&hub, args).json().remove(0);
        assert_eq!(report["failed"], 0, "{report}");
        // Each client sends four requests.
        assert_eq!(
            report["requests"].as_u64(),
            report["clients"].as_u64().map(|n| 4 * n),
            "{report}"
        );
    }
    assert!(
        blob(&hub, "busy --clients 3 --timeout 1m")
            .ok()
            .contains("the old server optimised")
    );
}

/// Runs `hubbub legacy blob` with its runtime and data directories inside `dir`.
fn blob_in(dir: &Path, args: &[&str]) -> Finished {
    blob_in_with_env(dir, args, &[])
}

/// Like [`blob_in`], with additional environment variables.
fn blob_in_with_env(dir: &Path, args: &[&str], env: &[(&str, &str)]) -> Finished {
    let mut command = hubbub_command();
    command
        .envs(env.iter().copied())
        .args(["legacy", "blob"])
        .args(args)
        .arg("--run-dir")
        .arg(dir.join("run"))
        .arg("--data-dir")
        .arg(dir.join("data"));
    Program::start(command).finish()
}

/// A background server that is terminated on drop.
struct ServerGuard(Process);

impl ServerGuard {
    fn from_output(finished: &Finished) -> ServerGuard {
        let report = &finished.json()[0];
        ServerGuard(Process(
            report["pid"]
                .as_u64()
                .and_then(|pid| pid.try_into().ok())
                .unwrap(),
        ))
    }
}

impl Drop for ServerGuard {
    fn drop(&mut self) {
        if self.0.is_alive() {
            self.0.signal(Signal::TERM);
        }
    }
}

#[test]
fn server_start_status_and_shutdown() {
    let dir = tempfile::tempdir().unwrap();
    assert_eq!(blob_in(dir.path(), &["status"]).code, Some(EXIT_REJECTED));
    assert_eq!(
        blob_in(dir.path(), &["status"]).stdout,
        "blob server not running\n"
    );
    assert!(
        blob_in(dir.path(), &["shutdown"])
            .failed(EXIT_REJECTED)
            .contains("is not running")
    );

    let started = blob_in(dir.path(), &["start", "--at", "127.0.0.1:0", "--json"]);
    let server = ServerGuard::from_output(&started);
    let pid = server.0.0;
    let addr = started.json()[0]["address"].as_str().unwrap().to_owned();
    // The server must be a session leader, detached from the terminal. The session ID is the sixth
    // field of `stat`.
    let stat = std::fs::read_to_string(format!("/proc/{pid}/stat")).unwrap();
    let session = stat
        .rsplit_once(')')
        .unwrap()
        .1
        .split_whitespace()
        .nth(3)
        .unwrap()
        .to_owned();
    assert_eq!(session, pid.to_string());

    let status = blob_in(dir.path(), &["status"]);
    assert!(
        status
            .ok()
            .starts_with(&format!("blob server running: pid {pid}, {addr}, since 20")),
        "{status:?}"
    );
    // `own` is true for a server that `hubbub legacy blob start` has started.
    let status = blob_in(dir.path(), &["status", "--json"]).json().remove(0);
    assert_eq!(
        (&status["running"], &status["own"], &status["pid"]),
        (&true.into(), &true.into(), &pid.into())
    );
    let second_start = blob_in(dir.path(), &["start", "--at", "127.0.0.1:0"]);
    assert_eq!(
        second_start.failed(EXIT_REJECTED),
        format!("hubbub: already running: pid {pid}, {addr}\n")
    );
    let mut command = hubbub_command();
    command.args(["legacy", "blob", "factor", "75", "--at", &addr]);
    assert_eq!(Program::start(command).finish().ok(), "[3, 5, 5]\n");

    let wrong_addr = blob_in(dir.path(), &["--at", "127.0.0.1:1", "status"]);
    assert_eq!(
        (wrong_addr.code, &*wrong_addr.stdout),
        (
            Some(EXIT_REJECTED),
            "blob server not running at 127.0.0.1:1\n"
        )
    );
    let wrong_addr = blob_in(dir.path(), &["shutdown", "--at", "127.0.0.2"]);
    assert!(
        wrong_addr
            .failed(EXIT_REJECTED)
            .contains("is not running at 127.0.0.2:9500"),
        "{wrong_addr:?}"
    );
    let output_without_uptime = |args: &[&str]| {
        blob_in(dir.path(), args)
            .ok()
            .split(" (")
            .next()
            .unwrap()
            .to_owned()
    };
    assert_eq!(
        output_without_uptime(&["status", "--at", &addr]),
        output_without_uptime(&["status"])
    );

    let shutdown = blob_in(dir.path(), &["--at", &addr, "shutdown"]);
    assert_eq!(
        shutdown.ok(),
        format!("blob server ended: pid {pid}, {addr}\n")
    );
    wait::until("the process to exit", || {
        (!server.0.is_alive()).then_some(())
    });
    assert_eq!(
        blob_in(dir.path(), &["status", "--json"]).stdout,
        "{\"running\":false}\n"
    );

    let hubbubd = binaries::hubbubd();
    let args = [
        "start",
        "--at",
        "127.0.0.1:0",
        "--json",
        "--hubbubd",
        hubbubd.to_str().unwrap(),
    ];
    let server = ServerGuard::from_output(&blob_in(dir.path(), &args));
    server.0.signal(Signal::KILL);
    wait::until("the process to exit", || {
        (!server.0.is_alive()).then_some(())
    });
    // The killed server leaves its files behind. They are ignored once its last thread has exited
    // and released the file lock.
    wait::until("the status to report no server", || {
        (blob_in(dir.path(), &["status"]).code == Some(EXIT_REJECTED)).then_some(())
    });
    assert!(dir.path().join("data/hubbubd.log.old").exists());
}

#[test]
fn server_ignores_inherited_hubbub_variables() {
    let dir = tempfile::tempdir().unwrap();
    let env = [
        ("HUBBUB_UNTIL_STDIN_ENDS", "true"),
        ("HUBBUB_LEGACY", "all"),
        ("HUBBUB_JOIN", "127.0.0.1:1"),
    ];
    let started = blob_in_with_env(
        dir.path(),
        &["start", "--at", "127.0.0.1:0", "--json"],
        &env,
    );
    let server = ServerGuard::from_output(&started);
    // If the server had inherited `HUBBUB_UNTIL_STDIN_ENDS`, it would exit as soon as its standard
    // input closed, and these requests would fail.
    let addr = started.json()[0]["address"].as_str().unwrap().to_owned();
    for _ in 0..20 {
        blob_in(dir.path(), &["factor", "75", "--at", &addr]).ok();
    }
    assert!(server.0.is_alive());
    blob_in(dir.path(), &["shutdown"]).ok();
}

#[test]
fn server_resolves_address_and_inherits_no_descriptors() {
    let dir = tempfile::tempdir().unwrap();
    let file = dir.path().join("inherited");
    let mut shell = isolated_command("sh");
    shell.args(["-c", r#"exec "$@" 9>"$0""#]);
    shell.arg(&file).arg(binaries::hubbub()).args([
        "legacy",
        "blob",
        "start",
        "--at",
        "localhost:0",
    ]);
    shell
        .arg("--json")
        .arg("--run-dir")
        .arg(dir.path().join("run"));
    shell.arg("--data-dir").arg(dir.path().join("data"));
    let finished = Program::start(shell).finish();

    let server = ServerGuard::from_output(&finished);
    assert!(server.0.is_alive());
    let descriptor = std::fs::read_link(format!("/proc/{}/fd/9", server.0.0));
    assert!(!descriptor.is_ok_and(|path| path.ends_with("inherited")));
    let addr: std::net::SocketAddr = finished.json()[0]["address"]
        .as_str()
        .unwrap()
        .parse()
        .unwrap();
    assert!(addr.ip().is_loopback() && addr.port() > 0);

    // A bare port refers to the local machine.
    let mut command = hubbub_command();
    command.args([
        "legacy",
        "blob",
        "factor",
        "75",
        "--at",
        &addr.port().to_string(),
    ]);
    assert_eq!(Program::start(command).finish().ok(), "[3, 5, 5]\n");
    let port = addr.port().to_string();
    assert!(
        blob_in(dir.path(), &["status", "--at", &port])
            .ok()
            .contains(&port)
    );
    blob_in(dir.path(), &["shutdown", "--at", &port]).ok();
}

#[test]
fn only_one_concurrent_start_succeeds() {
    let dir = tempfile::tempdir().unwrap();
    let spawn_start = || {
        let path = dir.path().to_owned();
        std::thread::spawn(move || blob_in(&path, &["start", "--at", "127.0.0.1:0", "--json"]))
    };
    let results =
        [spawn_start(), spawn_start(), spawn_start()].map(|thread| thread.join().unwrap());
    let winners: Vec<&Finished> = results
        .iter()
        .filter(|finished| finished.code == Some(0))
        .collect();
    assert_eq!(winners.len(), 1, "{results:?}");
    let server = ServerGuard::from_output(winners[0]);
    for loser in results.iter().filter(|finished| finished.code != Some(0)) {
        assert!(
            loser
                .failed(EXIT_REJECTED)
                .contains(&format!("already running: pid {}", server.0.0)),
            "{loser:?}"
        );
    }
    blob_in(dir.path(), &["shutdown"]).ok();
}

#[test]
fn failed_start_prints_end_of_log() {
    let occupied = TcpListener::bind("127.0.0.1:0").unwrap();
    let addr = occupied.local_addr().unwrap().to_string();
    let dir = tempfile::tempdir().unwrap();
    let finished = blob_in(dir.path(), &["start", "--at", &addr]);
    assert!(
        finished
            .failed(EXIT_REJECTED)
            .contains(&format!("cannot listen for legacy blob clients on {addr}")),
        "{finished:?}"
    );
    assert!(
        finished
            .stderr
            .contains("hubbubd exited during startup with exit code 1"),
        "{finished:?}"
    );
    assert!(finished.stderr.contains("data/hubbubd.log"), "{finished:?}");
    let finished = blob_in(dir.path(), &["start", "--hubbubd", "/bin/false"]);
    assert!(
        finished
            .failed(EXIT_REJECTED)
            .contains("nothing was logged to"),
        "{finished:?}"
    );
}

#[test]
fn shutdown_does_not_stop_hub_that_also_serves_blob() {
    let dir = tempfile::tempdir().unwrap();
    let args = ["--name", "alpha", "--legacy", "blob=127.0.0.1:0"];
    let mut hub = hub::builder()
        .args(args)
        .run_dir(&dir.path().join("run"))
        .start();
    let pid = hub.process().0;
    let addr = hub.legacy_addr("blob");
    let status = blob_in(dir.path(), &["status"]);
    assert!(
        status.ok().starts_with(&format!(
            "blob protocol served by the hub alpha: pid {pid}, {addr}"
        )),
        "{status:?}"
    );
    let finished = blob_in(dir.path(), &["start"]);
    assert_eq!(
        finished.failed(EXIT_REJECTED),
        format!("hubbub: already running: pid {pid}, {addr} (the hub alpha)\n")
    );
    let finished = blob_in(dir.path(), &["shutdown"]);
    assert!(
        finished
            .failed(EXIT_REJECTED)
            .contains("`hubbubd shutdown --name alpha --cluster hubbub`"),
        "{finished:?}"
    );
    assert!(hub.process().is_alive());
    hub.process().signal(Signal::TERM);
    hub.wait_exit();
    let status: Value =
        serde_json::from_str(&blob_in(dir.path(), &["status", "--json"]).stdout).unwrap();
    assert_eq!(status["running"], false);
}
