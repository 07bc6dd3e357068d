//! The operator token, and graceful shutdown by command or signal.

use hubbub_tests::{Client, Encoding, Hub, Socket, hub, in_every_encoding, wait};
use rustix::process::Signal;
use serde_json::json;
use std::os::unix::fs::PermissionsExt;

in_every_encoding!(
    ten_wrong_tokens_close_connection,
    drain_notifies_all_clients,
    sigterm_notifies_all_clients
);

#[test]
fn operator_token_is_private_and_grants_access() {
    let hub = Hub::start();
    let file = hub.data_dir().join("operator.token");
    assert_eq!(
        std::fs::metadata(&file).unwrap().permissions().mode() & 0o777,
        0o600
    );
    assert!(hub.token().len() >= 32, "{:?} is too short", hub.token());
    assert_ne!(hub.token(), Hub::start().token());

    for encoding in Encoding::ALL {
        let mut client = hub.client(encoding);
        assert_eq!(client.call("welcome scope=server no").code(), "not-allowed");
        client.call(&format!("operator {}", hub.token())).ok();
        client.call("welcome scope=server yes").ok();
    }
}

#[test]
fn operator_token_is_never_logged() {
    let hub = hub::builder().args(["--log-level", "trace"]).start();
    let mut operator = hub.operator();
    operator.call("operator wrong-token").code();
    operator.call("clients all").ok();
    let log = hub.log();
    assert!(
        !log.contains(&hub.token()) && !log.contains("wrong-token"),
        "{log}"
    );
}

fn ten_wrong_tokens_close_connection(encoding: Encoding) {
    let hub = Hub::start();
    let mut guesser = hub.client(encoding);
    for n in 1..10 {
        assert_eq!(
            guesser.call(&format!("operator guess-{n}")).code(),
            "not-allowed"
        );
    }
    guesser.send("operator guess-10");
    assert_eq!(guesser.reply("the last guess").code(), "not-allowed");
    guesser.expect_close("not-allowed");

    let mut other = hub.client(encoding);
    other.call(&format!("operator {}", hub.token())).ok();
}

/// Asserts that every connection is closed with the code `draining`, and that the server exits
/// cleanly.
fn assert_drained(mut hub: Hub, clients: Vec<Client>) {
    for mut client in clients {
        let reason = client.expect_close("draining");
        assert!(!reason.is_empty());
    }
    assert_eq!(hub.wait_exit().code(), Some(0), "{}", hub.log());
    assert!(
        !hub.dir().join("ready.json").exists(),
        "the ready file was not removed"
    );
}

fn drain_notifies_all_clients(encoding: Encoding) {
    let hub = Hub::start();
    let mut clients: Vec<Client> = (0..5).map(|_| hub.client(encoding)).collect();
    for client in &mut clients {
        client.call("subscribe ops").ok();
    }
    let mut operator = hub.client(encoding);
    operator.call(&format!("operator {}", hub.token())).ok();
    operator.call("drain").ok();
    clients.push(operator);
    assert_drained(hub, clients);
}

fn sigterm_notifies_all_clients(encoding: Encoding) {
    let hub = Hub::start();
    let mut clients: Vec<Client> = (0..5).map(|_| hub.client(encoding)).collect();
    for client in &mut clients {
        client.call("ping").ok();
    }
    hub.terminate();
    assert_drained(hub, clients);
}

#[test]
fn closing_event_includes_retry_delay_and_other_servers() {
    let hub = Hub::start();
    let mut client = hub.client(Encoding::Json);
    client.call("ping").ok();
    hub.terminate();
    let closing = std::iter::from_fn(|| client.next_event())
        .find(|e| e.get("event") == "closing")
        .unwrap();
    let keys: Vec<&String> = closing.json.as_object().unwrap().keys().collect();
    assert_eq!(
        keys,
        ["alternate_servers", "code", "event", "message", "retry_ms"]
    );
    assert!(
        closing.get("retry_ms").as_u64().unwrap() > 0
            && closing.get("alternate_servers").is_array()
    );
}

#[test]
fn drain_delivers_acknowledged_messages() {
    let hub = Hub::start();
    let mut reader = hub.client(Encoding::Json);
    reader.call("subscribe ops").ok();
    let mut writer = hub.client(Encoding::Json);
    let mut operator = hub.operator();
    let payload = "x".repeat(500);
    for n in 0..3_000 {
        writer.send(&format!("publish ops {n} {payload}"));
    }

    // Wait for the first reply before draining. The drain command uses another connection, so it
    // could otherwise be processed before any publish.
    let mut acknowledged = u64::from(next_reply_is_ok(&mut writer).unwrap());
    operator.send("drain");
    // The subscriber has not read anything yet, so the messages that did not fit in its socket
    // buffer are still in its outbox on the server.
    while let Some(is_ok) = next_reply_is_ok(&mut writer) {
        acknowledged += u64::from(is_ok);
    }

    let mut received = 0;
    while let Some(event) = reader.next_event() {
        if event.get("event") == "message" {
            received += 1;
            assert_eq!(event.get("seq"), received);
        } else {
            assert!(
                ["notice", "closing"].contains(&event.get("event").as_str().unwrap()),
                "{event:?}"
            );
        }
    }
    assert!(
        acknowledged > 0 && received >= acknowledged,
        "received {received} of {acknowledged} acknowledged messages"
    );
}

/// Reads a line and returns whether it is an `ok` reply, or `None` at the end of the stream.
fn next_reply_is_ok(client: &mut Client) -> Option<bool> {
    let line = client.socket().line()?;
    Some(line.contains("\"ok\""))
}

#[test]
fn drain_deadline_closes_stalled_client() {
    let (mut hub, _stalled) = hub_with_stalled_client("60s");
    let mut operator = hub.operator();
    operator
        .call_json(json!({"op": "drain", "deadline_ms": 500}))
        .ok();
    assert_eq!(hub.wait_exit().code(), Some(0));
}

/// Starts a drain with one request in flight. Returns the hub, the worker, the request ID and the
/// caller.
fn drain_with_pending_request(deadline: &str) -> (Hub, Client, String, Client) {
    let hub = hub::builder().args(["--drain-deadline", deadline]).start();
    let mut worker = hub.client(Encoding::Json);
    let mut caller = hub.client(Encoding::Json);
    worker.call("serve deploy").ok();
    caller.send_json(
        json!({"op": "request", "service": "deploy", "data": "shop", "timeout_ms": 60_000}),
    );
    let id = worker
        .event()
        .get("request_id")
        .as_str()
        .unwrap()
        .to_owned();

    let mut idle = hub.client(Encoding::Json);
    idle.call("ping").ok();
    hub.terminate();
    idle.expect_close("draining");
    (hub, worker, id, caller)
}

#[test]
fn drain_waits_for_in_flight_requests() {
    let (mut hub, mut worker, id, mut caller) = drain_with_pending_request("60s");

    assert_eq!(worker.call("request echo more").code(), "draining");
    worker
        .call_json(json!({"op": "respond", "request_id": id, "data": "done"}))
        .ok();
    assert_eq!(caller.reply("the request").json()["data"], "done");
    for client in [&mut worker, &mut caller] {
        client.expect_close("draining");
    }
    drop((worker, caller));
    assert_eq!(hub.wait_exit().code(), Some(0));
}

#[test]
fn drain_ends_with_the_last_replay() {
    let mut hub = hub::builder().args(["--drain-deadline", "10m"]).start();
    let mut writer = hub.client(Encoding::Json);
    writer.call("create ops keep=1d").ok();
    // More than the socket buffers hold, so that the replay has to wait for the reader.
    let publish = format!("publish ops {}", "x".repeat(50_000));
    for _ in 0..400 {
        writer.call(&publish).ok();
    }
    let mut reader = hub.client(Encoding::Json);
    reader.send("subscribe ops since=all");
    reader.socket().expect_line();

    hub.terminate();
    writer.expect_close("draining");
    drop(writer);
    while reader.socket().line().is_some() {}
    drop(reader);
    assert_eq!(hub.wait_exit().code(), Some(0));
}

#[test]
fn pending_request_fails_at_drain_deadline() {
    let (mut hub, mut worker, _, mut caller) = drain_with_pending_request("1s");
    assert_eq!(caller.reply("the request").code(), "draining");
    for client in [&mut worker, &mut caller] {
        client.expect_close("draining");
    }
    drop((worker, caller));
    assert_eq!(hub.wait_exit().code(), Some(0));
}

#[test]
fn first_signal_does_not_abort_drain_started_by_operator() {
    let mut hub = Hub::start();
    let mut worker = hub.client(Encoding::Json);
    let mut caller = hub.client(Encoding::Json);
    worker.call("serve deploy").ok();
    caller.send("request deploy shop");
    let id = worker.event().get("request_id").clone();

    hub.operator()
        .call_json(json!({"op": "drain", "deadline_ms": 60_000}))
        .ok();
    hub.wait_for_log("\"draining\",\"clients\"");
    hub.terminate();
    hub.wait_for_log("stop signal received");

    worker
        .call_json(json!({"op": "respond", "request_id": id, "data": "done"}))
        .ok();
    assert_eq!(caller.reply("the request").json()["data"], "done");
    drop((worker, caller));
    assert_eq!(hub.wait_exit().code(), Some(0));
}

/// Starts a hub with a stalled subscriber, whose full outbox delays a drain.
fn hub_with_stalled_client(deadline: &str) -> (Hub, Client) {
    let hub = hub::builder()
        .args(["--drain-deadline", deadline, "--stall-timeout", "60s"])
        .start();
    let mut stalled = hub.client(Encoding::Json);
    stalled.socket().shrink_receive_buffer();
    stalled.call("subscribe ops").ok();
    let mut writer = hub.client(Encoding::Json);
    let payload = "x".repeat(60_000);
    for _ in 0..100 {
        writer.call(&format!("publish ops {payload}")).ok();
    }
    (hub, stalled)
}

#[test]
fn new_connections_are_rejected_during_drain() {
    let (mut hub, mut stalled) = hub_with_stalled_client("60s");
    let mut other = hub.client(Encoding::Json);
    other.call("ping").ok();

    hub.terminate();
    // A connection that races with the signal may be accepted, but must then be closed with
    // `draining`.
    wait::until(
        "new connections to be rejected",
        || match Socket::try_connect(hub.addr()) {
            Err(_) => Some(()),
            Ok(mut socket) => socket
                .read_lines_to_end()
                .iter()
                .any(|l| l.contains("draining"))
                .then_some(()),
        },
    );

    other.expect_close("draining");
    assert!(
        hub.is_running(),
        "exited before flushing the stalled client's outbox"
    );
    while stalled.next_event().is_some() {}
    drop(stalled);
    assert_eq!(hub.wait_exit().code(), Some(0));
}

#[test]
fn second_signal_aborts_drain() {
    let (mut hub, stalled) = hub_with_stalled_client("60s");
    let mut other = hub.client(Encoding::Json);
    other.call("ping").ok();
    hub.terminate();
    other.expect_close("draining");
    hub.terminate();
    hub.wait_exit();
    drop(stalled);
}

#[test]
fn client_with_pending_request_receives_closing_event() {
    let mut hub = Hub::start();
    let mut provider = hub.client(Encoding::Json);
    provider.call("serve slow").ok();
    let mut requester = hub.client(Encoding::Json);
    requester.send("request slow hi");
    provider.event();

    hub.terminate();
    let mut lines = Vec::new();
    while let Some(line) = requester.socket().line() {
        lines.push(line);
    }
    assert!(
        lines
            .iter()
            .any(|l| l.contains("\"closing\"") && l.contains("\"draining\"")),
        "{lines:?}"
    );
    assert_eq!(hub.wait_exit().code(), Some(0));
}

#[test]
fn shutdown_command_and_sigint_exit_cleanly() {
    let mut hub = Hub::start();
    hub.operator().call("shutdown").ok();
    assert_eq!(hub.wait_exit().code(), Some(0));

    let mut hub = Hub::start();
    hub.process().signal(Signal::INT);
    assert_eq!(hub.wait_exit().code(), Some(0));
}

#[test]
fn killed_server_restarts_on_same_directory_and_port() {
    let hub = Hub::start();
    let token = hub.token();
    let mut client = hub.client(Encoding::Json);
    client.call("subscribe ops").ok();

    let data = tempfile::tempdir().unwrap();
    let original = hub::builder().data_dir(data.path()).start();
    let old_token = original.token();
    let (addr, data_dir) = original.kill();

    let restarted = hub::builder().data_dir(&data_dir).listen(addr).start();
    restarted.client(Encoding::Text).call("ping").ok();
    restarted.operator().call("ping").ok();
    assert_eq!(old_token.len(), restarted.token().len());
    assert_ne!(token, restarted.token());
}
