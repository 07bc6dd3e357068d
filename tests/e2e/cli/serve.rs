//! `hubbub serve`, which exposes a shell command as a service.

use crate::cli::{EXIT_REJECTED, EXIT_TIMEOUT};
use hubbub_tests::{Encoding, Hub, Program, hubbub};
use rustix::process::Signal;

fn serve(hub: &Hub, args: &[&str]) -> Program {
    let mut program = Program::hubbub(hub, [&["serve"], args].concat());
    program.wait_for_stderr("serving ");
    program
}

#[test]
fn command_output_becomes_response() {
    let hub = Hub::start();
    let _upper = serve(
        &hub,
        &[
            "upper",
            "--exec",
            "tr a-z A-Z",
            "--description",
            "makes it loud",
        ],
    );
    assert_eq!(
        hubbub(&hub, ["request", "upper", "hello there"]).ok(),
        "HELLO THERE\n"
    );
    assert!(hubbub(&hub, ["services"]).ok().contains("makes it loud"));
    let _who = serve(
        &hub,
        &[
            "who",
            "--exec",
            "echo \"$HUBBUB_FROM asks $HUBBUB_SERVICE: $HUBBUB_DATA\"",
        ],
    );
    assert_eq!(
        hubbub(&hub, ["--name", "bob", "request", "who", "a b"]).ok(),
        "bob asks who: a b\n"
    );
    let _json = serve(
        &hub,
        &[
            "wrap",
            "--json",
            "--exec",
            "printf '{\"got\":%s}' \"$(cat)\"",
        ],
    );
    assert_eq!(
        hubbub(&hub, ["request", "wrap", "--json", "[1]"]).ok(),
        "{\"got\":[1]}\n"
    );
}

#[test]
fn failed_command_returns_error_to_caller() {
    let hub = Hub::start();
    let mut program = serve(
        &hub,
        &["bad", "--exec", "echo out; echo no such thing >&2; exit 3"],
    );
    let finished = hubbub(&hub, ["request", "bad", "x"]);
    assert!(
        finished.failed(EXIT_REJECTED).contains("no such thing"),
        "{finished:?}"
    );
    program.wait_for_stderr("no such thing");
    let _slow = serve(&hub, &["slow", "--exec", "sleep 30", "--timeout", "200ms"]);
    let timed_out = hubbub(&hub, ["request", "slow", "x"]);
    assert!(
        timed_out.code == Some(EXIT_REJECTED) || timed_out.code == Some(EXIT_TIMEOUT),
        "{timed_out:?}"
    );
    assert!(!timed_out.stderr.is_empty());
}

#[test]
fn requests_run_in_parallel() {
    let hub = Hub::start();
    // Each command waits for the other to start, so running them sequentially would deadlock.
    let dir = tempfile::tempdir().unwrap();
    let script = format!(
        "cd '{}'; touch \"$HUBBUB_DATA\"; until [ -e a ] && [ -e b ]; do sleep 0.01; done; echo \
         both",
        dir.path().display()
    );
    let _service = serve(&hub, &["meet", "--parallel", "2", "--exec", &script]);
    let first = Program::hubbub(&hub, ["request", "meet", "a"]);
    let second = Program::hubbub(&hub, ["request", "meet", "b"]);
    assert_eq!(first.finish().ok(), "both\n");
    assert_eq!(second.finish().ok(), "both\n");
}

#[test]
fn sigterm_unregisters_service_and_finishes_pending_requests() {
    let hub = Hub::start();
    let dir = tempfile::tempdir().unwrap();
    let script = format!(
        "cd '{}'; touch started; until [ -e go ]; do sleep 0.01; done; echo done",
        dir.path().display()
    );
    let service = serve(&hub, &["work", "--exec", &script]);
    let request = Program::hubbub(&hub, ["request", "work", "x", "--timeout", "20s"]);
    hubbub_tests::wait::until("the command to start", || {
        dir.path().join("started").exists().then_some(())
    });

    service.process().signal(Signal::TERM);
    let mut other = hub.client(Encoding::Json);
    hubbub_tests::wait::until("the service to be unregistered", || {
        let reply = other.call_json(serde_json::json!({"op": "services"}));
        let is_unregistered = !reply.json()["services"]
            .as_array()
            .unwrap()
            .iter()
            .any(|row| row["name"] == "work" && row["providers"] == 1);
        is_unregistered.then_some(())
    });

    std::fs::write(dir.path().join("go"), "").unwrap();
    assert_eq!(request.finish().ok(), "done\n");
    service.finish().ok();
}

#[test]
fn request_payload_cannot_inject_shell_commands() {
    let hub = Hub::start();
    let dir = tempfile::tempdir().unwrap();
    let marker = dir.path().join("trapped");
    let _echo = serve(&hub, &["copy", "--exec", "cat"]);
    let data = format!("$(touch {0}); `touch {0}` '; touch {0}", marker.display());
    assert_eq!(
        hubbub(&hub, ["request", "copy", &data]).ok(),
        format!("{data}\n")
    );
    assert!(!marker.exists());
}
