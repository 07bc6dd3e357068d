//! Hub commands over HTTP (`/v1/<command>`).
//!
//! Error codes follow ntfy: the HTTP status, followed by two digits that identify the cause.

use hubbub_tests::client::http::request_on;
use hubbub_tests::{Encoding, Hub};
use serde_json::json;

#[test]
fn arguments_come_from_query_or_json_body() {
    let hub = Hub::start();
    hub.http("PUT /ops", &[], "first").ok();
    let published = hub
        .http(
            "POST /v1/publish",
            &[],
            r#"{"channel":"ops","data":{"n":2},"headers":{"title":"t"}}"#,
        )
        .ok();
    assert_eq!(published["seq"], 2);
    let history = hub
        .http("GET /v1/history?channel=ops&limit=1", &[], "")
        .ok();
    assert_eq!(history["messages"][0]["data"], json!({"n": 2}));
    assert_eq!(
        hub.http("POST /v1/history", &[], r#"{"channel":"ops"}"#)
            .ok()["messages"][0]["data"],
        "first"
    );
    let reply = hub
        .http("POST /v1/request", &[], r#"{"service":"echo","data":"x"}"#)
        .ok();
    assert_eq!(reply, json!({"data": "x"}));
    assert_eq!(hub.http("GET /v1/ping", &[], "").ok()["pong"], true);
    assert_eq!(
        hub.http("GET /v1/health", &[], "").ok(),
        json!({"healthy": true})
    );
    // The field `once` holds the idempotency key.
    let idempotent = r#"{"channel":"once","data":1,"once":"k-1"}"#;
    let [first, duplicate] =
        [(); 2].map(|()| hub.http("POST /v1/publish", &[], idempotent).ok()["seq"].clone());
    assert_eq!((first, duplicate), (json!(1), json!(1)));
}

#[test]
fn invalid_command_is_rejected_with_explanation() {
    let hub = Hub::start();
    for (request_line, body, code, expected_text) in [
        ("GET /v1/nonsense", "", 40401, "openapi.json"),
        ("GET /v1/subscribe", "", 40000, "/v1/connect"),
        ("GET /v1/publish?channel=ops&data=x", "", 40500, "POST"),
        ("GET /v1/topic?channel=ops&topic=x", "", 40500, "POST"),
        (
            "GET /v1/topic",
            r#"{"channel":"ops","topic":"x"}"#,
            40500,
            "POST",
        ),
        ("GET /v1/history", "", 40000, "channel"),
        ("GET /v1/history?channel=ops&last=3", "", 40000, "limit"),
        ("POST /v1/history", "[]", 40024, "object"),
        (
            "POST /v1/history",
            r#"{"op":"shutdown"}"#,
            40024,
            "duplicate key",
        ),
        ("POST /v1/shutdown", "", 40301, "admin"),
        ("GET /v1/whois?name=nobody", "", 40401, "nobody"),
    ] {
        let response = hub.http(request_line, &[], body);
        assert_eq!(response.code(), code, "{request_line}: {response:?}");
        assert!(
            response.body.contains(expected_text),
            "{request_line}: {response:?}"
        );
    }
}

#[test]
fn pipelined_request_waits_for_previous_response() {
    let hub = Hub::start();
    let mut provider = hub.client(Encoding::Json);
    provider.call("serve slow").ok();
    let mut socket = hub.socket();
    let body = r#"{"service":"slow","data":1}"#;
    let slow_request = format!(
        "POST /v1/request HTTP/1.1\r\nHost: localhost\r\nContent-Length: {}\r\n\r\n{body}",
        body.len()
    );
    socket.send(format!(
        "{slow_request}GET /v1/ping HTTP/1.1\r\nHost: localhost\r\n\r\n"
    ));
    let request_id = provider
        .event()
        .get("request_id")
        .as_str()
        .expect("an id")
        .to_owned();
    provider.call(&format!("respond {request_id} done")).ok();
    assert_eq!(
        hubbub_tests::client::http::read(&mut socket).ok(),
        json!({"data": "done"})
    );
    assert_eq!(
        hubbub_tests::client::http::read(&mut socket).ok()["pong"],
        true
    );
    assert_eq!(
        request_on(&mut socket, "GET /v1/ping", &[], "").ok()["pong"],
        true
    );
}
