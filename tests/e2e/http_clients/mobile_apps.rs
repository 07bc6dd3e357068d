//! Compatibility with ntfy's mobile apps and with the services that publish to them. The tests send
//! the same requests as those programs. A *topic* is ntfy's name for a channel.
//!
//! The apps fail silently on unexpected responses: they miss messages or reconnect in a loop.

use crate::http_clients::hub_with_accounts;
use hubbub_tests::{Cluster, Encoding, Hub, Socket, hub};
use serde_json::{Value, json};
use std::collections::BTreeSet;

/// Fetches the stored messages at `path` as the Android app does, and parses every line as JSON.
///
/// Panics on an empty line, because the apps cannot parse one either.
fn poll(hub: &Hub, path: &str) -> Vec<Value> {
    let lines = hub
        .stream(
            path,
            &["User-Agent: ntfy/1.25.0 (play; Android 15; SDK 35)"],
        )
        .read_lines_to_end();
    lines
        .iter()
        .map(|line| serde_json::from_str(line).unwrap_or_else(|e| panic!("{e}: {line:?}")))
        .collect()
}

fn next_event(stream: &mut Socket) -> Value {
    serde_json::from_str(&stream.expect_line()).unwrap()
}

fn texts(messages: &[Value]) -> Vec<&str> {
    messages
        .iter()
        .map(|message| message["message"].as_str().unwrap())
        .collect()
}

fn id(message: &Value) -> &str {
    message["id"].as_str().unwrap()
}

#[test]
fn every_publish_method_returns_200_and_message() {
    let hub = Hub::start();
    let mut stream = hub.stream(
        "/ops/json",
        &["User-Agent: ntfy/1.25.0 (play; Android 15; SDK 35)"],
    );
    assert_eq!(next_event(&mut stream)["event"], "open");
    let binary = b"\xff\0\x01".as_slice();
    for (sender, request_line, headers, body, text) in [
        (
            "Android",
            "PUT /ops?title=T%C3%BCr&priority=4&tags=door%2Cwarning",
            &[][..],
            b"open".as_slice(),
            "open",
        ),
        (
            "iOS",
            "POST /ops",
            &["Title: Tür", "Priority: 4", "Tags: door,warning"],
            b"open",
            "open",
        ),
        (
            "web",
            "PUT /",
            &[],
            r#"{"topic":"ops","message":"open","title":"Tür"}"#.as_bytes(),
            "open",
        ),
        (
            "Sonarr",
            "POST /ops",
            &[
                "X-Title: Grabbed",
                "X-Message: S01E02",
                "X-Priority: 3",
                "X-Tags: ",
            ],
            b"",
            "S01E02",
        ),
        (
            "Uptime Kuma",
            "POST /",
            &[],
            br#"{"topic":"ops","message":"down","priority":5,"tags":["red"]}"#,
            "down",
        ),
        (
            "shoutrrr",
            "POST /ops",
            &[
                "Title: up",
                "Cache: no",
                "Firebase: no",
                "Markdown: no",
                "Delay: ",
            ],
            b"new",
            "new",
        ),
        (
            "a browser's fetch",
            "POST /ops",
            &["Priority: u=1, i"],
            b"hi",
            "hi",
        ),
        (
            "a link",
            "GET /ops/publish?message=by+link",
            &[],
            b"",
            "by link",
        ),
        (
            "Mastodon",
            "POST /ops?up=1",
            &["Authorization: vapid t=eyJ0", "TTL: 60"],
            binary,
            "/wAB",
        ),
    ] {
        // Some senders treat 201 or 204 as a failure.
        let reply = hub.http(request_line, headers, body).ok();
        assert_eq!(
            (&reply["message"], &reply["event"]),
            (&json!(text), &json!("message")),
            "{sender}"
        );
        assert_eq!(next_event(&mut stream), reply, "{sender}");
        assert!(
            reply
                .as_object()
                .unwrap()
                .values()
                .all(|value| !value.is_null()),
            "{sender}: {reply}"
        );
    }
}

#[test]
fn multi_topic_stream_resumes_after_id_from_any_topic() {
    let hub = Hub::start();
    let topics = ["ops", "alarms", "doors"];
    let sent: Vec<Value> = (0..9)
        .map(|n| {
            hub.http(&format!("PUT /{}", topics[n % 3]), &[], n.to_string())
                .ok()
        })
        .collect();
    let mut stream = hub.stream(
        &format!("/{}/json?since={}", topics.join(","), id(&sent[3])),
        &[],
    );
    assert_eq!(next_event(&mut stream)["event"], "open");
    hub.http("PUT /doors", &[], "live").ok();
    let received: Vec<Value> = (0..6).map(|_| next_event(&mut stream)).collect();
    assert_eq!(texts(&received), ["4", "5", "6", "7", "8", "live"]);
    // Once an hour, the app polls each topic separately with the same ID.
    assert_eq!(
        texts(&poll(
            &hub,
            &format!("/ops/json?poll=1&since={}", id(&sent[3]))
        )),
        ["6"]
    );
}

#[test]
fn message_ids_are_unique_across_topics_and_servers() {
    let cluster = Cluster::joined(2);
    let mut writers: Vec<_> = cluster
        .hubs()
        .iter()
        .map(|hub| hub.client(Encoding::Text))
        .collect();
    for n in 0..100 {
        writers[n % 2]
            .call(&format!("publish topic{} {n}", n % 5))
            .ok();
        cluster
            .hub(n % 2)
            .http(&format!("PUT /topic{}", n % 5), &[], n.to_string())
            .ok();
    }
    let messages = poll(
        cluster.hub(0),
        "/topic0,topic1,topic2,topic3,topic4/json?poll=1",
    );
    // The app deduplicates by ID across all topics.
    let ids: BTreeSet<&str> = messages.iter().map(id).collect();
    assert_eq!((messages.len(), ids.len()), (200, 200));
    assert!(
        ids.iter()
            .all(|id| id.len() == 12 && id.bytes().all(|byte| byte.is_ascii_alphanumeric()))
    );
}

#[test]
fn ios_app_fetches_single_message_by_id() {
    let hub = Hub::start();
    let sent: Vec<Value> = (0..3)
        .map(|n| hub.http("PUT /ops", &["Title: T"], n.to_string()).ok())
        .collect();
    assert_eq!(
        poll(&hub, &format!("/ops/json?poll=1&id={}", id(&sent[1]))),
        [sent[1].clone()]
    );
    assert_eq!(
        poll(&hub, &format!("/ops/json?poll=1&since={}", id(&sent[1]))),
        [sent[2].clone()]
    );
}

#[test]
fn stream_never_contains_empty_line() {
    let hub = Hub::start();
    let mut urgent_stream = hub.stream("/ops/json?priority=5", &[]);
    assert_eq!(next_event(&mut urgent_stream)["event"], "open");
    for (request_line, headers, body) in [
        ("PUT /ops", &[][..], "not urgent"),
        ("PUT /ops/door", &[], "two\n\nlines\n"),
        ("PUT /ops/door/clear", &[], ""),
        ("DELETE /ops/door", &[], ""),
        ("PUT /ops", &["Priority: 5"], ""),
    ] {
        hub.http(request_line, headers, body).ok();
    }
    hub.client(Encoding::Json)
        .call("publish ops {\"build\": 512}")
        .ok();
    // "triggered" is ntfy's default text for an empty message.
    assert_eq!(next_event(&mut urgent_stream)["message"], "triggered");
    let events: Vec<Value> = poll(&hub, "/ops/json?poll=1")
        .iter()
        .map(|event| event["event"].clone())
        .collect();
    assert_eq!(
        events,
        [
            "message",
            "message",
            "message_clear",
            "message_delete",
            "message",
            "message"
        ]
    );
}

#[test]
fn auth_status_indicates_whether_login_is_required() {
    let (hub, token) = hub_with_accounts();
    // Browsers cannot set headers on a WebSocket, so they pass the `Authorization` value in the
    // query. This is the value of `valid` below, in Base64.
    let auth_in_query = "/ops/auth?auth=QmFzaWMgWVc1dU9tTnZjbkpsWTNRdGFHOXljMlU9";
    let valid = "Authorization: Basic YW5uOmNvcnJlY3QtaG9yc2U=";
    let invalid = "Authorization: Basic YW5uOndyb25n";
    for (path, headers, status) in [
        ("/ops,alarms/auth", &[][..], 403),
        ("/ops,alarms/auth", &[valid], 200),
        ("/ops,alarms/auth", &[invalid], 401),
        (
            "/ops/auth",
            &[&*format!("Authorization: Bearer {token}")],
            200,
        ),
        ("/ops/auth", &["Authorization: WebPush eyJ0"], 403),
        (auth_in_query, &[], 200),
        // A rejection must not look like a finished stream, or the app would reconnect immediately.
        ("/ops/json", &[], 403),
        ("/ops/ws", &[invalid], 401),
    ] {
        let response = hub.http(&format!("GET {path}"), headers, "");
        assert_eq!(response.status, status, "{path} {headers:?}: {response:?}");
        if status != 200 {
            // Home Assistant fails if the error has any key besides these three.
            let keys: Vec<String> = response
                .json()
                .as_object()
                .unwrap()
                .keys()
                .cloned()
                .collect();
            assert_eq!(keys, ["code", "error", "http"]);
            assert!(
                !response.head.contains("WWW-Authenticate"),
                "browsers would show a login dialog"
            );
        }
    }
}

#[test]
fn offline_app_catches_up_after_server_restart() {
    let dir = tempfile::tempdir().unwrap();
    let mut first = hub::builder().data_dir(dir.path()).start();
    let seen = first.http("PUT /ops", &[], "seen").ok();
    first.http("PUT /alarms", &["Title: Leak"], "missed").ok();
    let mut stream = first.stream("/ops,alarms/json", &[]);
    assert_eq!(next_event(&mut stream)["event"], "open");

    first.terminate();
    first.wait_exit();
    assert_eq!(stream.read_lines_to_end(), Vec::<String>::new());

    let second = hub::builder().data_dir(dir.path()).start();
    let missed = poll(
        &second,
        &format!("/ops,alarms/json?poll=1&since={}", id(&seen)),
    );
    assert_eq!(
        (texts(&missed), &missed[0]["title"]),
        (vec!["missed"], &json!("Leak"))
    );
}

#[test]
fn unified_push_discovery_and_publish_work() {
    let hub = Hub::start();
    let discovery = json!({"unifiedpush": {"version": 1}});
    assert_eq!(
        hub.http("GET /upAbCdEfGhIjKl?up=1", &[], "").ok(),
        discovery
    );
    // A UnifiedPush application server sends encrypted payloads without logging in. The request
    // must succeed, because most errors make that server drop the device's registration.
    let push = [
        "Content-Encoding: aes128gcm",
        "Authorization: vapid t=eyJ0, k=BA1H",
        "TTL: 86400",
        "Urgency: high",
    ];
    let sent = hub
        .http("POST /upAbCdEfGhIjKl?up=1", &push, b"\x01\xffsecret\n")
        .ok();
    assert_eq!(
        (&sent["message"], &sent["encoding"]),
        (&json!("Af9zZWNyZXQK"), &json!("base64"))
    );
}
