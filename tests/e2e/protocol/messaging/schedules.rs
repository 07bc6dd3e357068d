//! Scheduled messages.

use hubbub_tests::transcript::play;
use hubbub_tests::{Encoding, Hub, hub, in_every_encoding};
use serde_json::json;

in_every_encoding!(
    scheduled_message_is_published_when_due,
    schedules_are_listed_and_canceled
);

fn scheduled_message_is_published_when_due(encoding: Encoding) {
    let script = "
        eve> subscribe ops
        eve= ok subscribed to ops
        bob> schedule ops 200ms  two  words
        bob= ok scheduled … for …Z
        eve< [ops] bob:  two  words
        bob> schedules
        bob= ok 0 schedules
        eve.
    ";
    play(&Hub::start(), encoding, script);
}

fn schedules_are_listed_and_canceled(encoding: Encoding) {
    let hub = Hub::start();
    let script = "
        bob> schedule ops.web 2h second
        bob= ok scheduled …
        bob> schedule ops.db 1h first
        bob= ok scheduled …
        bob> schedule other 1h else
        bob= ok scheduled …
        eve> schedules ops.*
        eve= …Z [ops.db] bob: first
        eve= …Z [ops.web] bob: second
        eve= ok 2 schedules
        eve> channels
        eve= ok 0 channels
        eve> cancel Ve5QRQ800H39
        eve= error bad-argument: schedule Ve5QRQ800H39 does not exist; use schedules to list them
        eve> cancel first
        eve= error bad-argument: \"first\" is not a schedule id; use schedules to list them
    ";
    play(&hub, encoding, script);

    let rows = hub
        .client(encoding)
        .call("schedules ops.db")
        .rows()
        .to_vec();
    let id = rows[0].split_whitespace().next().unwrap();
    let cancel = format!("cancel {id}");
    assert_eq!(
        hub.named(encoding, "mallory").call(&cancel).code(),
        "not-allowed"
    );
    hub.named(encoding, "bob").call(&cancel).ok();
    assert_eq!(
        hub.named(encoding, "bob").call(&cancel).code(),
        "bad-argument"
    );

    let other = hub.client(encoding).call("schedules other").rows()[0].clone();
    hub.operator()
        .call(&format!(
            "cancel {}",
            other.split_whitespace().next().unwrap()
        ))
        .ok();
    assert_eq!(hub.client(encoding).call("schedules").rows().len(), 1);
}

#[test]
fn invalid_schedules_are_rejected_with_hint() {
    let hub = Hub::start();
    let mut client = hub.client(Encoding::Text);
    for (line, code, hint) in [
        ("schedule ops", "bad-argument", "requires at"),
        ("schedule ops 20m", "bad-argument", "requires data"),
        (
            "schedule ops whenever standup",
            "bad-argument",
            "such as 9:30",
        ),
        (
            "schedule ops 2020-01-01T00:00:00Z standup",
            "bad-argument",
            "is in the past",
        ),
        (
            "schedule ops 2years standup",
            "bad-argument",
            "at most a year",
        ),
        ("schedule a..b 1h x", "bad-channel", ""),
        ("schedule $sys.client.opened 1h x", "not-allowed", ""),
        ("schedule $inbox.x.y 1h x", "not-allowed", "inbox"),
    ] {
        let reply = client.call(line);
        assert_eq!(reply.code(), code, "{line}");
        assert!(reply.lines()[0].contains(hint), "{:?}", reply.lines());
    }
}

#[test]
fn scheduled_headers_and_json_are_preserved() {
    let hub = Hub::start();
    let mut bob = hub.named(Encoding::Json, "bob");
    bob.call("subscribe ops").ok();
    let message =
        json!({"channel": "ops", "data": {"a": [1]}, "headers": {"k": "v"}, "reply": "r"});
    let mut command = message.clone();
    command["op"] = json!("schedule");
    command["at"] = json!("1h");
    let reply = bob.call_json(command.clone());
    assert!(
        reply.json()["id"].is_string() && reply.json()["in_memory"].is_null(),
        "{:?}",
        reply.json()
    );
    let listed = bob.call("schedules").json()["schedules"][0].clone();

    command["at"] = json!("1ms");
    bob.call_json(command).ok();
    let event = bob.event().json;
    for key in ["channel", "data", "headers", "reply"] {
        assert_eq!(
            (&event[key], &listed[key]),
            (&message[key], &message[key]),
            "{key}"
        );
    }
    assert_eq!(
        (&event["from"], &listed["from"]),
        (&json!("bob"), &json!("bob"))
    );
}

#[test]
fn memory_store_warns_that_schedules_are_volatile() {
    let hub = hub::builder().args(["--store=memory"]).start();
    let mut client = hub.client(Encoding::Text);
    let reply = client.call("schedule ops 1h x").lines()[0].clone();
    assert!(
        reply.ends_with("Z; it will be lost if this server restarts"),
        "{reply}"
    );
    assert_eq!(client.call("schedules").rows().len(), 1);
}
