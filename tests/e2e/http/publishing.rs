//! Publishing through the ntfy-compatible HTTP API, and how the messages appear to subscribers.
//!
//! A *topic* is ntfy's name for a channel. Error codes also follow ntfy: the HTTP status, followed
//! by two digits that identify the cause.

use hubbub_tests::client::http::{read, request_on};
use hubbub_tests::{Encoding, Hub};
use serde_json::json;

#[test]
fn publish_reaches_every_kind_of_subscriber() {
    let hub = Hub::start();
    let mut text_client = hub.named(Encoding::Text, "ann");
    let mut json_client = hub.named(Encoding::Json, "bob");
    text_client.call("subscribe ops").ok();
    json_client.call("subscribe ops").ok();
    let mut stream = hub.stream("/ops/json", &[]);
    // Skip the `open` event.
    stream.expect_line();

    let reply = hub
        .http(
            "PUT /ops",
            &["Title: db1", "Priority: high", "Tags: warning, disk"],
            "disk full",
        )
        .ok();
    assert_eq!(
        (&reply["event"], &reply["topic"]),
        (&json!("message"), &json!("ops"))
    );
    assert_eq!(
        (&reply["title"], &reply["priority"]),
        (&json!("db1"), &json!(4))
    );
    assert_eq!(
        (&reply["tags"], &reply["message"]),
        (&json!(["warning", "disk"]), &json!("disk full"))
    );
    assert!(text_client.line().ends_with(": db1: disk full"));

    // Without accounts, a user name needs no password (`curl -u backup:`).
    hub.http("PUT /ops", &["Authorization: Basic YmFja3VwOg=="], "done")
        .ok();
    assert_eq!(text_client.line(), "[ops] backup: done");

    let mut keep_alive = hub.socket();
    request_on(
        &mut keep_alive,
        "PUT /ops",
        &["Authorization: Basic YmFja3VwOg=="],
        "1",
    )
    .ok();
    request_on(&mut keep_alive, "PUT /ops", &[], "2").ok();
    assert_eq!(text_client.line(), "[ops] backup: 1");
    assert!(
        text_client.line().starts_with("[ops] anon-"),
        "the next request must be anonymous"
    );

    let event = json_client.event();
    assert_eq!(
        event.get("headers"),
        &json!({"title": "db1", "priority": "4", "tags": "warning, disk"})
    );
    let line: serde_json::Value = serde_json::from_str(&stream.expect_line()).expect("JSON");
    assert_eq!(line, reply, "the stream event must equal the response");
}

#[test]
fn message_comes_from_body_header_query_or_json() {
    let hub = Hub::start();
    let long = "x".repeat(8_000);
    for (request_line, headers, body, expected) in [
        ("POST /a", &[][..], " hi \n", "hi"),
        ("POST /a", &["X-Message: two\\nlines"], "", "two\nlines"),
        ("PUT /a?message=from+the+query", &[], "", "from the query"),
        ("GET /a/publish?m=by%20link", &[], "", "by link"),
        // "triggered" is ntfy's default text for an empty message.
        ("POST /a", &[], "", "triggered"),
        (
            "POST /a",
            &["Message: the header"],
            "and the body",
            "the header\nand the body",
        ),
        (
            "POST /a",
            &["Message: =?utf-8?b?VMM=?= =?utf-8?b?vHI=?="],
            "",
            "Tür",
        ),
        (
            "POST /",
            &[],
            r#"{"topic":"a","text":"full","token":"x"}"#,
            "text: full",
        ),
        ("POST /a", &["Message: =?utf-8?b?VMO8cg==?="], "", "Tür"),
        (
            "POST /",
            &[],
            r#"{"topic":"a","message":"as JSON","title":null,"click":null}"#,
            "as JSON",
        ),
        (
            "POST /",
            &[],
            r#"{"Topic":"a","filename":"no.txt"}"#,
            "triggered",
        ),
        ("POST /a", &[], &long, &long),
        // U+212A, the Kelvin sign, becomes shorter in bytes when it is lowercased.
        (
            "POST /a",
            &["Actions: http, Go, http://a, headers.\u{212a}=b"],
            "the sign for Kelvin",
            "the sign for Kelvin",
        ),
    ] {
        assert_eq!(
            hub.http(request_line, headers, body).ok()["message"],
            expected,
            "{request_line}"
        );
    }
    // Some libraries split the fields between headers and the JSON body.
    let published = hub
        .http(
            "POST /",
            &["X-Priority: 5", "X-Title: no"],
            r#"{"topic":"a","title":"yes"}"#,
        )
        .ok();
    assert_eq!(
        (&published["priority"], &published["title"]),
        (&json!(5), &json!("yes"))
    );
}

#[test]
fn email_and_call_publish_with_a_warning() {
    let hub = Hub::start();
    for (request_line, headers, body) in [
        ("POST /a", &["Email: a@b"][..], "x"),
        ("POST /a?call=yes", &[], "x"),
        (
            "POST /",
            &[],
            r#"{"topic":"a","message":"x","email":"a@b"}"#,
        ),
    ] {
        let reply = hub.http(request_line, headers, body).ok();
        assert!(reply["warning"].as_str().unwrap().contains("no mail"));
    }
    assert_eq!(hub.http("POST /a", &[], "x").ok().get("warning"), None);
    let stored = hub.stream("/a/json?poll=1", &[]).read_lines_to_end();
    assert_eq!(stored.len(), 4);
    assert!(!stored.concat().contains("warning"));
}

#[test]
fn long_title_and_tags_are_shortened() {
    let hub = Hub::start();
    let long = "x".repeat(2000);
    let reply = hub
        .http(&format!("POST /a?title={long}&tags={long}"), &[], "x")
        .ok();
    let lengths = [&reply["title"], &reply["tags"][0]].map(|text| text.as_str().unwrap().len());
    assert_eq!(lengths, [1024, 512]);
    let tags = ["disk"; 200];
    let reply = hub
        .http(&format!("POST /a?tags={}", tags.join(",")), &[], "x")
        .ok();
    assert!(reply["tags"].to_string().contains("[…]"));
}

#[test]
fn token_needs_no_body() {
    let hub = Hub::start();
    hub.operator()
        .call("account add ann role=admin correct-horse")
        .ok();
    // The password of `ann` in Base64, once as a header and once more for the query.
    let header = "Authorization: Basic YW5uOmNvcnJlY3QtaG9yc2U=";
    let query = "?authorization=QmFzaWMgWVc1dU9tTnZjbkpsWTNRdGFHOXljMlU9";
    for (query, headers) in [("", &[header][..]), (query, &[])] {
        let reply = hub
            .http(&format!("POST /v1/account/token{query}"), headers, "")
            .ok();
        assert!(reply["token"].as_str().unwrap().starts_with("tk_"));
    }
}

#[test]
fn invalid_requests_are_rejected_with_ntfy_codes() {
    let hub = Hub::start();
    for (request_line, headers, body, code) in [
        ("POST /a", &["Priority: 9"][..], "x", 40007),
        ("POST /a", &["Actions: jump"], "x", 40018),
        ("POST /a", &["Icon: me.png"], "x", 40021),
        ("POST /a", &["Delay: soon"], "x", 40004),
        ("POST /a", &["Delay: 8d", "Filename: a"], "x", 40015),
        ("POST /a", &["Attach: door.jpg"], "x", 40013),
        ("POST /", &[], "{", 40024),
        ("POST /", &[], r#"{"topic":"a","priority":"5"}"#, 40024),
        ("POST /", &[], r#"{"message":"nowhere"}"#, 40009),
        ("POST /a%22b", &[], "x", 40009),
        ("POST /$sys.x", &[], "x", 40301),
        ("GET /a/json?since=yesterday", &[], "", 40008),
        ("GET /a/ws", &[], "", 40016),
        ("GET /a/b/c", &[], "", 40401),
        ("PATCH /a", &[], "", 40401),
        ("DELETE /a/b.c", &[], "", 40049),
    ] {
        let response = hub.http(request_line, headers, body);
        assert_eq!(
            response.code(),
            code,
            "{request_line} {headers:?}: {response:?}"
        );
        let keys: Vec<_> = response
            .json()
            .as_object()
            .expect("an object")
            .keys()
            .cloned()
            .collect();
        assert_eq!(
            keys,
            ["code", "error", "http"],
            "ntfy clients reject other keys"
        );
    }
    assert!(
        hub.http("GET /a/json?poll=1", &[], "").body.is_empty(),
        "nothing was published"
    );
}

#[test]
fn connection_serves_consecutive_requests() {
    let hub = Hub::start();
    let mut socket = hub.socket();
    for n in 0..3 {
        assert_eq!(
            request_on(&mut socket, "PUT /ops", &[], format!("{n}")).ok()["message"],
            format!("{n}")
        );
    }

    // Pipelined chunked requests, then one with `Expect: 100-continue`.
    let chunked = "POST /ops HTTP/1.1\r\nHost: localhost\r\nTransfer-Encoding: chunked\r\n\r\n\
         3\r\nabc\r\n1\r\nd\r\n0\r\n\r\n";
    socket.send(chunked.repeat(3));
    for _ in 0..3 {
        assert_eq!(read(&mut socket).ok()["message"], "abcd");
    }
    socket.send(
        "PUT /ops HTTP/1.1\r\nHost: localhost\r\nContent-Length: 2\r\nExpect: 100-continue\r\n\r\n",
    );
    assert_eq!(read(&mut socket).status, 100);
    socket.send("hi");
    assert_eq!(read(&mut socket).ok()["message"], "hi");
    assert_eq!(
        request_on(&mut socket, "PUT /ops", &["Connection: close"], "bye").status,
        200
    );
    assert_eq!(socket.line(), None);
}

#[test]
fn messages_can_be_scheduled_deleted_and_cleared() {
    let hub = Hub::start();
    let mut stream = hub.stream("/ops/json", &[]);
    stream.expect_line();
    let mut next =
        || serde_json::from_str::<serde_json::Value>(&stream.expect_line()).expect("JSON");

    let now = hub.http("PUT /other", &[], "").ok()["time"]
        .as_u64()
        .expect("a time");
    let scheduled = hub.http("PUT /ops", &["In: 2h", "Title: soon"], "hi").ok();
    assert!(
        scheduled["time"].as_u64().expect("a time") >= now + 7200 && scheduled["title"] == "soon",
        "{scheduled}"
    );
    let at = format!("At: {}", now + 3600);
    assert_eq!(hub.http("PUT /ops", &[&at], "hi").ok()["time"], now + 3600);
    hub.http("PUT /ops", &["Delay: tomorrow, 10am"], "standup")
        .ok();
    assert_eq!(hub.client(Encoding::Text).call("schedules").rows().len(), 3);

    let id = scheduled["id"].as_str().expect("an id");
    let deleted = hub.http(&format!("DELETE /ops/{id}"), &[], "").ok();
    assert_eq!(
        (&deleted["event"], &deleted["sequence_id"]),
        (&json!("message_delete"), &json!(id))
    );
    assert_eq!(hub.client(Encoding::Text).call("schedules").rows().len(), 2);

    // The path segment `door` is ntfy's sequence ID, by which later requests refer to the message.
    hub.http("PUT /ops/door", &[], "open").ok();
    hub.http("DELETE /ops/door", &[], "").ok();
    hub.http("PUT /ops/door/clear", &[], "").ok();
    let events = [next(), next(), next()];
    assert_eq!(
        events
            .each_ref()
            .map(|event| event["event"].as_str().unwrap_or_default()),
        ["message", "message_delete", "message_clear"]
    );
    assert!(
        events.iter().all(|event| event["sequence_id"] == "door"),
        "{events:?}"
    );
    assert_eq!(
        (&events[0]["message"], &events[1]["message"]),
        (&json!("open"), &json!(null))
    );
}

#[test]
fn durable_publish_responds_after_commit() {
    let hub = Hub::with(["--keep", "audit=30d"]);
    let mut socket = hub.socket();
    for n in 0..3 {
        let reply = request_on(&mut socket, "PUT /audit", &["Title: kept"], format!("{n}")).ok();
        assert_eq!(
            (&reply["message"], &reply["title"]),
            (&json!(format!("{n}")), &json!("kept"))
        );
    }
    assert_eq!(hub.http("GET /audit/json?poll=1", &[], "").status, 200);
}

#[test]
fn matrix_pushes_and_webhook_templates_are_supported() {
    let hub = Hub::start();
    let push = "/_matrix/push/v1/notify";
    assert_eq!(
        hub.http(&format!("GET {push}"), &[], "").ok(),
        json!({"unifiedpush": {"gateway": "matrix"}})
    );
    let notify = |key: &str| json!({"notification": {"devices": [{"pushkey": key}]}}).to_string();
    let mut stream = hub.stream("/upAbc/json", &[]);
    stream.expect_line();
    let body = notify("http://localhost:7411/upAbc?up=1");
    assert_eq!(
        hub.http(&format!("POST {push}"), &[], &body).ok()["rejected"],
        json!([])
    );
    let message: serde_json::Value = serde_json::from_str(&stream.expect_line()).expect("JSON");
    assert_eq!(message["message"], body);
    let other = "https://elsewhere.example/upAbc";
    assert_eq!(
        hub.http(&format!("POST {push}"), &[], notify(other)).ok(),
        json!({"rejected": [other]})
    );

    let alert = r#"{"status": "firing", "title": "CPU", "message": "90 %"}"#;
    let published = hub.http("POST /ops?template=grafana", &[], alert).ok();
    assert_eq!(
        (&published["title"], &published["message"]),
        (&json!("🚨 CPU"), &json!("90 %"))
    );
    assert_eq!(
        hub.http("POST /ops?tpl=1&t=a&m={{.title}}", &[], alert)
            .ok()["message"],
        "CPU"
    );
    assert_eq!(
        hub.http("POST /ops?tpl=none-such", &[], alert).code(),
        40047
    );
}

#[test]
fn templates_in_headers_override_built_in_template() {
    let hub = Hub::start();
    let headers = [
        "Title: Oven {{.id}}",
        r#"Priority: {{if eq .status "firing"}}high{{else}}low{{end}}"#,
        r#"Tags: {{join "," .tags}}"#,
        "Click: https://ovens/{{.id}}",
        "Icon: {{if .icon}}{{.icon}}{{end}}",
        "Actions: view, Look, https://ovens/{{.id}}",
        "Attach: https://ovens/{{.id}}.jpg",
    ];
    let body = json!({
        "status": "firing", "title": "Hot", "message": "312", "externalURL": "https://grafana",
        "id": 12345678, "tags": ["a", "b"],
    });
    let published = hub
        .http("POST /ops?template=grafana", &headers, body.to_string())
        .ok();
    assert_eq!(
        json!(
            ["title", "message", "priority", "tags", "click", "icon"]
                .map(|field| &published[field])
        ),
        json!([
            "Oven 12345678",
            "312",
            4,
            ["a", "b"],
            "https://ovens/12345678",
            null
        ])
    );
    assert_eq!(published["actions"][0]["url"], "https://ovens/12345678");
    assert_eq!(published["attachment"]["name"], "12345678.jpg");
}

#[test]
fn header_named_event_does_not_hide_message() {
    let hub = Hub::start();
    let body = json!({"channel": "ops", "data": "order 7", "headers": {"event": "created"}});
    hub.http("POST /v1/publish", &[], body.to_string()).ok();
    let polled = hub.stream("/ops/json?poll=1", &[]).expect_line();
    assert!(
        polled.contains(r#""event":"message","topic":"ops","message":"order 7""#),
        "{polled}"
    );
    assert_eq!(hub.stream("/ops/raw?poll=1", &[]).expect_line(), "order 7");
}

#[test]
fn open_event_has_current_time_and_replay_cursor() {
    let hub = Hub::start();
    let published = hub.http("POST /ops", &[], "before").ok();
    let open: serde_json::Value =
        serde_json::from_str(&hub.stream("/ops/json?since=all", &[]).expect_line()).expect("JSON");
    assert!(
        open["time"].as_u64() >= published["time"].as_u64(),
        "{open}"
    );

    let cursor = hub
        .stream("/ops/sse?since=all", &[])
        .expect_line()
        .replace("id:", "Last-Event-ID:");
    assert_eq!(
        hub.stream("/ops/raw?poll=1", &[&cursor]).expect_line(),
        "before"
    );
}

#[test]
fn anonymous_script_is_told_how_to_send_a_token() {
    let hub = Hub::start();
    hub.operator().call("account add ann role=admin").ok();
    let response = hub.http("POST /ops", &[], "hello");
    let error = response.json()["error"].to_string();
    assert!(error.contains("Authorization: Bearer TOKEN"), "{error}");
}
