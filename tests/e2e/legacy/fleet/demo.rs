//! `hubbub legacy fleet demo` runs a disk benchmark with a coordinator and three clients. It must leave no
//! directory or process behind.

use super::client::{ScratchDir, children_of};
use crate::legacy::{EXIT_SIGINT, EXIT_USAGE};
use hubbub_shared::legacy::fleet::FleetReport;
use hubbub_tests::process::program::hubbub_command;
use hubbub_tests::{Program, wait};
use rustix::process::Signal;
use std::path::Path;

/// Starts the demo in `scratch`.
fn demo(scratch: &ScratchDir, extra_args: &[&str]) -> Program {
    demo_with(
        &hubbub_tests::process::binaries::hubbubd(),
        scratch,
        extra_args,
    )
}

/// Starts the demo in `scratch`, with `hubbubd` as the server binary.
fn demo_with(hubbubd: &Path, scratch: &ScratchDir, extra_args: &[&str]) -> Program {
    let mut command = hubbub_command();
    command
        .args(["legacy", "fleet", "demo", "--dir"])
        .arg(scratch.path())
        .args(extra_args);
    command.arg("--hubbubd").arg(hubbubd);
    Program::start(command)
}

#[test]
fn demo_runs_three_clients_and_cleans_up() {
    let scratch = ScratchDir::new();
    let finished = demo(
        &scratch,
        &["--runtime", &scratch.run_time_s(4).to_string(), "--json"],
    )
    .finish();
    let report: FleetReport = serde_json::from_value(finished.json().remove(0)).unwrap();
    assert_eq!(
        (report.passed, report.aborted, report.clients.len()),
        (3, 0, 3),
        "{finished:?}"
    );
    let sizes: Vec<_> = report
        .clients
        .iter()
        .map(|c| (c.chunk_mb, c.file_mb))
        .collect();
    // Each client must use a different combination of sizes.
    assert!(
        sizes
            .iter()
            .all(|size| sizes.iter().filter(|other| *other == size).count() == 1),
        "{sizes:?}"
    );
    scratch.wait_until_empty();

    let mut stopped = demo(&scratch, &["--runtime", "60"]);
    stopped.wait_for_stderr("coordinator listening on");
    // The children are the server and the three clients.
    let children = children_of(stopped.process(), 4);
    stopped.process().signal(Signal::INT);
    stopped.finish().failed(EXIT_SIGINT);
    for child in &children {
        assert!(!child.is_alive(), "{child:?} is still running");
    }
    scratch.wait_until_empty();
}

#[test]
fn demo_accepts_relative_directory() {
    let scratch = ScratchDir::new();
    std::fs::create_dir(scratch.path().join("demo")).unwrap();
    for dir in [".", "demo"] {
        let mut command = hubbub_command();
        command.current_dir(scratch.path()).args([
            "legacy",
            "fleet",
            "demo",
            "--runtime",
            "60",
            "--dir",
            dir,
        ]);
        command
            .arg("--hubbubd")
            .arg(hubbub_tests::process::binaries::hubbubd());
        let mut program = Program::start(command);
        program.wait_for_stderr("coordinator listening on");
        program.process().signal(Signal::INT);
        program.finish().failed(EXIT_SIGINT);
    }
    std::fs::remove_dir(scratch.path().join("demo")).unwrap();
    scratch.wait_until_empty();
}

#[test]
fn demo_reports_server_exit_status() {
    let scratch = ScratchDir::new();
    let finished = demo_with("/bin/false".as_ref(), &scratch, &[]).finish();
    let stderr = finished.failed(EXIT_USAGE);
    assert!(
        stderr.contains("/bin/false exited during startup with exit code 1; its log is empty"),
        "{stderr}"
    );
    scratch.wait_until_empty();
}

#[test]
fn killed_demo_leaves_no_processes() {
    let scratch = ScratchDir::new();
    let mut killed = demo(&scratch, &["--runtime", "60"]);
    killed.wait_for_stderr("coordinator listening on");
    let children = children_of(killed.process(), 4);
    killed.process().signal(Signal::KILL);
    wait::until("the server and the clients to exit", || {
        children.iter().all(|child| !child.is_alive()).then_some(())
    });
}

#[test]
fn demo_reports_missing_server_binary() {
    let scratch = ScratchDir::new();
    let mut command = hubbub_command();
    command
        .args([
            "legacy",
            "fleet",
            "demo",
            "--hubbubd",
            "/nowhere/hubbubd",
            "--dir",
        ])
        .arg(scratch.path());
    assert!(
        Program::start(command)
            .finish()
            .failed(EXIT_USAGE)
            .contains("/nowhere/hubbubd is not an executable file")
    );
    scratch.wait_until_empty();
}
