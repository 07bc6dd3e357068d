//! Behavior specific to JSON lines and frames: command IDs, keys, nesting depth and numbers.

use hubbub_tests::{Encoding, Hub, hub};
use serde_json::{Value, json};

/// Sends `line` on a new JSON connection and returns the unparsed reply.
fn raw_reply(hub: &Hub, line: &str) -> String {
    let mut socket = hub.socket();
    socket.send("{\"op\":\"ping\"}\n"); // selects the encoding; has no ID, so gets no reply
    socket.send(format!("{line}\n"));
    socket.expect_line()
}

fn error_code(reply: &str) -> String {
    let value: Value = serde_json::from_str(reply).unwrap();
    value["error"]["code"]
        .as_str()
        .unwrap_or_else(|| panic!("not an error: {reply}"))
        .to_owned()
}

#[test]
fn id_is_echoed_verbatim() {
    let hub = Hub::start();
    for id in [
        "1",
        "-0",
        "1e3",
        "1.50",
        "\"a\"",
        "\"\"",
        "\"\\u0041\\n\"",
        "\"日本\"",
        "18446744073709551616",
    ] {
        let reply = raw_reply(&hub, &format!(r#"{{"op":"ping","id":{id}}}"#));
        // The `re` field of a reply contains the command's ID.
        assert!(
            reply.starts_with(&format!(r#"{{"re":{id},"ok":{{"#)),
            "{id}: {reply}"
        );
    }
}

#[test]
fn id_must_be_short_string_or_number() {
    let hub = Hub::start();
    for id in ["true", "[1]", "{}", &format!("\"{}\"", "x".repeat(300))] {
        let reply = raw_reply(&hub, &format!(r#"{{"op":"ping","id":{id}}}"#));
        assert!(
            reply.starts_with(r#"{"re":null,"error":{"code":"bad-argument""#),
            "{id}: {reply}"
        );
    }
}

#[test]
fn command_without_id_gets_reply_only_on_error() {
    let hub = Hub::start();
    let mut socket = hub.socket();
    socket.send(
        "{\"op\":\"name\",\"name\":\"quiet\"}\n\
         {\"op\":\"publish\",\"channel\":\"ops\",\"data\":1}\n",
    );
    socket.send(
        "{\"op\":\"whois\",\"name\":\"nobody\"}\n\
         {\"op\":\"whoami\",\"id\":null}\n\
         {\"op\":\"whoami\",\"id\":7}\n",
    );
    let error = socket.expect_line();
    assert!(
        error.starts_with(r#"{"re":null,"error":{"code":"no-such-client","message":"#),
        "{error}"
    );
    let reply = socket.expect_line();
    assert!(
        reply.starts_with(r#"{"re":7,"ok":{"#) && reply.contains(r#""name":"quiet""#),
        "{reply}"
    );
}

#[test]
fn malformed_command_is_rejected_without_disconnect() {
    let hub = Hub::start();
    let nested_arrays = |n: usize| format!("{}1{}", "[".repeat(n), "]".repeat(n));
    let cases = [
        ("{", "bad-json"),
        ("{}", "bad-command"),
        (r#"{"op":"ping"}}"#, "bad-json"),
        (r#"{"op":"ping"} {"op":"ping"}"#, "bad-json"),
        ("[]", "bad-json"),
        ("\"ping\"", "bad-json"),
        ("nul", "bad-json"),
        (r#"{"op":7}"#, "bad-command"),
        (r#"{"op":"ping",}"#, "bad-json"),
        (r#"{'op':'ping'}"#, "bad-json"),
        (r#"{"op":"ping","op":"ping"}"#, "bad-json"),
        (r#"{"op":"ping","x":1,"x":2}"#, "bad-json"),
        (r#"{"\u006fp":"ping"}"#, "bad-json"),
        (r#"{"op":"publish","channel":"a","data":01}"#, "bad-json"),
        (
            r#"{"op":"publish","channel":"a","data":1e999}"#,
            "too-large",
        ),
        (r#"{"op":"publish","channel":"a","data":-}"#, "bad-json"),
        (r#"{"op":"publish","channel":"a","data":NaN}"#, "bad-json"),
        (
            r#"{"op":"publish","channel":"a","data":"\ud800"}"#,
            "bad-json",
        ),
        (
            r#"{"op":"publish","channel":"a","data":"\x41"}"#,
            "bad-json",
        ),
        (
            "{\"op\":\"publish\",\"channel\":\"a\",\"data\":\"a\tb\"}",
            "bad-json",
        ),
        (
            &format!(
                r#"{{"op":"publish","channel":"a","data":{}}}"#,
                nested_arrays(32)
            ),
            "too-deep",
        ),
        (
            &format!(
                r#"{{"op":"publish","channel":"a","data":{}}}"#,
                nested_arrays(100_000)
            ),
            "too-deep",
        ),
        (
            &format!(r#"{{"op":"ping","x":{}}}"#, "[".repeat(100_000)),
            "too-deep",
        ),
    ];

    let mut socket = hub.socket();
    socket.send("{\"op\":\"ping\"}\n");
    for (line, code) in cases {
        socket.send(format!("{line}\n"));
        let reply = socket.expect_line();
        assert_eq!(
            error_code(&reply),
            code,
            "{}: {reply}",
            &line[..line.len().min(80)]
        );
        socket.send("{\"op\":\"ping\",\"id\":1}\n");
        assert!(socket.expect_line().starts_with(r#"{"re":1,"ok""#));
    }

    let reply = raw_reply(
        &hub,
        &format!(
            r#"{{"op":"publish","id":1,"channel":"a","data":{}}}"#,
            nested_arrays(31)
        ),
    );
    assert!(
        reply.starts_with(r#"{"re":1,"ok""#),
        "depth 32, including the command object, is allowed: {reply}"
    );
}

#[test]
fn error_reply_includes_id_if_parsable() {
    let hub = Hub::start();
    let cases = [
        (r#"{"id":1,"op":"nonsense"}"#, "1", "bad-command"),
        (
            r#"{"op":"publish","id":"p","channel":"ops"}"#,
            "\"p\"",
            "bad-argument",
        ),
        (r#"{"op":"ping","op":"ping","id":3}"#, "3", "bad-json"),
        (r#"{"op":"quiet","state":"on","id":4}"#, "4", "bad-command"),
        (r#"{"op":"subscribe","id":5}"#, "5", "bad-argument"),
        (
            r#"{"op":"publish","id":6,"channel":7,"data":1}"#,
            "6",
            "bad-argument",
        ),
        (
            r#"{"op":"history","id":7,"channel":"ops","limit":-1}"#,
            "7",
            "bad-argument",
        ),
        (
            r#"{"op":"subscribe","id":8,"channels":["a",1]}"#,
            "8",
            "bad-argument",
        ),
        (
            r#"{"op":"clients","id":9,"state":"asleep"}"#,
            "9",
            "bad-argument",
        ),
    ];
    for (line, id, code) in cases {
        let reply = raw_reply(&hub, line);
        assert!(
            reply.starts_with(&format!(r#"{{"re":{id},"error":{{"code":"{code}","#)),
            "{line}: {reply}"
        );
    }
}

#[test]
fn unknown_keys_and_key_order_are_ignored() {
    let hub = Hub::start();
    let reply = raw_reply(
        &hub,
        r#" { "later" : [ {} ] , "text" : "abc" , "id" : 5 , "op" : "REVERSE" } "#,
    );
    assert_eq!(reply, r#"{"re":5,"ok":{"text":"cba"}}"#);
}

#[test]
fn json_payloads_are_delivered_verbatim() {
    let hub = Hub::start();
    let mut reader = hub.client(Encoding::Json);
    reader.call("subscribe shapes").ok();
    let mut writer = hub.socket();
    for data in [
        "null",
        "true",
        "0",
        "-0",
        "1.0",
        "1e3",
        "123456789012345678901234567890",
        "\"\"",
        "\"\\u0041\\/\"",
        "[]",
        "{}",
        r#"{"b":1,"a":2,"b":3}"#,
        r#"["日本","\ud83d\ude00"]"#,
    ] {
        writer.send(format!(
            "{{\"op\":\"publish\",\"channel\":\"shapes\",\"data\":{data}}}\n"
        ));
        let line = reader.socket().expect_line();
        assert!(line.contains(&format!("\"data\":{data}")), "{data}: {line}");
    }
}

#[test]
fn hello_sets_name_and_returns_limits() {
    let hub = hub::builder()
        .allow_remote_clients()
        .args([
            "--name",
            "alpha",
            "--max-frame",
            "100000",
            "--max-queue",
            "200000",
        ])
        .start();
    let mut clients = [hub.client(Encoding::Json), hub.client(Encoding::Frame)];
    for client in &mut clients {
        let name = format!("bob-{}", client.encoding().as_str());
        let reply = client.call_json(json!({"op": "hello", "name": name, "client": "test/1"}));
        let ok = reply.json();
        assert_eq!(
            (&ok["name"], &ok["server"]),
            (&json!(name), &json!("alpha"))
        );
        assert!(!ok["version"].as_str().unwrap().is_empty());
        assert_eq!(ok["limits"]["max_frame"], 100_000);
        assert_eq!(ok["limits"]["max_queue"], 200_000);
        assert_eq!(ok["client_id"], client.whoami("client_id"));
        let whois = client.call(&format!("whois {name}"));
        assert_eq!(whois.json()["client"], "test/1");
    }

    let _eve = hub.remote_client(Encoding::Json, "eve");
    let mut client = hub.client(Encoding::Json);
    let conflict = client.call_json(json!({"op": "hello", "name": "EVE"}));
    assert_eq!(conflict.code(), "name-taken");
    assert!(client.whoami("name").starts_with("anon-"));
}

#[test]
fn missed_heartbeats_close_connection() {
    let hub = Hub::start();
    let mut silent = hub.client(Encoding::Json);
    silent
        .call_json(json!({"op": "hello", "heartbeat": 1}))
        .ok();
    let mut alive = hub.client(Encoding::Json);
    alive.call_json(json!({"op": "hello", "heartbeat": 1})).ok();

    let mut pings = 0;
    for _ in 0..5 {
        assert_eq!(alive.event().json, json!({"event": "ping"}));
        alive.call("ping").ok();
    }

    loop {
        let event = silent.event();
        if event.json == json!({"event": "ping"}) {
            pings += 1;
        } else {
            assert_eq!(event.get("event"), "closing");
            assert_eq!(event.get("code"), "timeout");
            break;
        }
    }
    assert_eq!(pings, 3, "should close after three missed heartbeats");
    assert_eq!(silent.next_event(), None);
}
