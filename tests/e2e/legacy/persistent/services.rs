//! Service requests over the legacy `persistent` protocol: built-in services, services that clients
//! provide, and provider failures.

use super::{Connection, FORMATS, Format};
use hubbub_tests::client::codec::frame;
use hubbub_tests::{Cluster, Encoding, Hub, wait};
use serde_json::{Value, json};
use std::time::{Duration, Instant};

#[test]
fn built_in_services_respond() {
    let hub = Hub::start();
    for format in FORMATS {
        let mut conn = Connection::open(&hub, format);
        conn.send_request("Reverse", r#""stressed""#);
        conn.expect_frame(&format.raw_response("Reverse", r#""desserts""#));
        conn.send_request("Echo", r#"{"a": [1, {"b": null}]}"#);
        conn.expect_frame(&format.response("Echo", r#""a": [1, {"b": null}]"#));
        conn.send_request("Echo", "[3, 5, 5]");
        conn.expect_frame(&format.raw_response("Echo", "[3, 5, 5]"));
        conn.send_request("UUID", r#"{"title": "a \"book\""}"#);
        let response: Value = serde_json::from_str(&conn.read_frame().unwrap()).unwrap();
        assert_eq!(response["data"]["title"], "a \"book\"");
        let uuid = response["data"]["uuid"].as_str().unwrap();
        assert!(
            uuid.len() == 32 && uuid.bytes().all(|b| b.is_ascii_hexdigit()),
            "{uuid}"
        );
        conn.send_request("UUID", "[1]");
        conn.expect_error_containing(400, "uuid takes");
    }
    assert_eq!(hub.stat("requests_open"), 0);
}

#[test]
fn pickle_class_is_stripped_from_request_data() {
    let hub = Hub::start();
    let mut conn = Connection::open(&hub, Format::Pickle);
    let class = "pc_protocol.mrequests.EchoRequest.EchoData";
    conn.send_request(
        "Echo",
        &format!(r#"{{"py/object": "{class}", "a": 1, "b": {{"py/object": "x.Y"}}}}"#),
    );
    conn.expect_frame(&Format::Pickle.response("Echo", r#""a": 1, "b": {"py/object": "x.Y"}"#));
    conn.send_request("Echo", &format!(r#"{{"a":1,"py/object":"{class}"}}"#));
    conn.expect_frame(&Format::Pickle.response("Echo", r#""a": 1"#));
    conn.send_request("Echo", &format!(r#"{{"py/object": "{class}"}}"#));
    conn.expect_frame(r#"{"py/object": "pc_protocol.mresponses.EchoResponse", "data": {"py/object": "pc_protocol.mresponses.EchoResponse.EchoData"}}"#);
    // In the plain format, `py/object` is ordinary data.
    let mut conn = Connection::open(&hub, Format::Plain);
    conn.send_request("Echo", r#"{"py/object":"x.Y"}"#);
    conn.expect_frame(&Format::Plain.raw_response("Echo", r#"{"py/object":"x.Y"}"#));
}

#[test]
fn service_provided_by_client_receives_request_and_responds() {
    let hub = Hub::start();
    let mut worker = hub.client(Encoding::Json);
    worker.call("serve big-thing").ok();
    for format in FORMATS {
        let mut conn = Connection::open(&hub, format);
        match format {
            Format::Plain => conn.send(r#"{"name":"big-thing-req","data":{"n":7}}"#),
            Format::Pickle => conn.send_request("BigThing", r#"{"py/object": "x.Y", "n":7}"#),
        }
        let request = worker.event();
        assert_eq!(request.get("data"), &json!({"n": 7}));
        let id = request.get("request_id").clone();
        worker
            .call_json(json!({"op": "respond", "request_id": id, "data": {"twice": 14}}))
            .ok();
        match format {
            Format::Plain => conn.expect_frame(r#"{"name":"big-thing-res","data":{"twice":14}}"#),
            Format::Pickle => conn.expect_frame(&format.response("BigThing", r#""twice": 14"#)),
        }

        match format {
            Format::Plain => conn.send(r#"{"name":"big-thing-req"}"#),
            Format::Pickle => conn.send_request("BigThing", "null"),
        }
        let request = worker.event();
        assert_eq!(request.get("data"), &Value::Null);
        let id = request.get("request_id").clone();
        worker
            .call_json(json!({"op": "respond", "request_id": id, "error": "out of order"}))
            .ok();
        conn.expect_error(500, "big-thing: out of order");
        conn.assert_alive();
    }
}

#[test]
fn request_fails_over_when_provider_disconnects() {
    let hub = Hub::start();
    for format in FORMATS {
        let mut workers =
            [hub.client(Encoding::Json), hub.client(Encoding::Json)].map(|mut worker| {
                worker.call("serve shout").ok();
                worker
            });
        let mut conn = Connection::open(&hub, format);
        conn.send_request("Shout", r#""hi""#);
        // The provider that receives the request disconnects without responding.
        let chosen = wait::until("a provider to receive the request", || {
            workers
                .iter_mut()
                .position(|worker| !worker.drain_events().is_empty())
        });
        let [a, b] = workers;
        let (dying, mut other) = if chosen == 0 { (a, b) } else { (b, a) };
        drop(dying);
        let id = other.event().get("request_id").clone();
        other
            .call_json(json!({"op": "respond", "request_id": id, "data": "HI"}))
            .ok();
        conn.expect_frame(&format.raw_response("Shout", r#""HI""#));

        conn.send_request("Shout", r#""hi""#);
        other.event();
        drop(other);
        conn.expect_error(
            503,
            "all providers of shout disconnected without responding",
        );
        conn.send_request("Shout", "null");
        conn.expect_error(503, "all providers of shout have disconnected");
        conn.assert_alive();
    }
}

#[test]
fn request_without_response_times_out() {
    let hub = Hub::start();
    let mut worker = hub.client(Encoding::Json);
    worker.call("serve slow").ok();
    let mut conns = FORMATS.map(|format| Connection::open(&hub, format));
    for conn in &mut conns {
        conn.send_request("Slow", "null");
    }
    for conn in &mut conns {
        conn.expect_error(408, "slow did not respond within 5000 ms");
        conn.assert_alive();
    }
}

#[test]
fn responses_preserve_request_order() {
    let hub = Hub::start();
    let mut worker = hub.client(Encoding::Json);
    worker.call("serve slow").ok();
    for format in FORMATS {
        let mut conn = Connection::open(&hub, format);
        let requests = [
            ("Slow", "1"),
            ("Ping", "null"),
            ("Echo", "2"),
            ("Slow", "3"),
            ("Echo", "4"),
        ];
        let pipelined: Vec<u8> = requests
            .iter()
            .flat_map(|(kind, data)| frame(format.request(kind, data).as_bytes()))
            .collect();
        conn.socket.send(pipelined);
        for n in [1, 3] {
            let request = worker.event();
            assert_eq!(request.get("data"), &json!(n));
            // The server holds back later requests until this one has a response.
            assert!(worker.drain_events().is_empty());
            let id = request.get("request_id").clone();
            worker
                .call_json(json!({"op": "respond", "request_id": id, "data": n * 10}))
                .ok();
        }
        conn.expect_frame(&format.raw_response("Slow", "10"));
        conn.expect_frame(&format.raw_response("Ping", "null"));
        conn.expect_frame(&format.raw_response("Echo", "2"));
        conn.expect_frame(&format.raw_response("Slow", "30"));
        conn.expect_frame(&format.raw_response("Echo", "4"));
    }
}

#[test]
fn disconnect_cancels_pending_request() {
    let hub = Hub::start();
    let mut worker = hub.client(Encoding::Json);
    worker.call("serve slow").ok();
    for format in FORMATS {
        let mut conn = Connection::open(&hub, format);
        conn.send_request("Slow", "null");
        let id = worker.event().get("request_id").clone();
        drop(conn);
        wait::until("the request to be dropped", || {
            (hub.stat("requests_open") == 0).then_some(())
        });
        let late = worker.call_json(json!({"op": "respond", "request_id": id, "data": 1}));
        assert_eq!(late.code(), "bad-argument");
    }
}

/// Legacy clients write the length and the body separately, with Nagle's algorithm enabled. The
/// second write waits for the ACK of the first, which delayed ACKs can hold back for 40 ms.
#[test]
fn split_write_does_not_stall_on_delayed_ack() {
    let hub = Hub::start();
    for format in FORMATS {
        let mut conn = Connection::open(&hub, format);
        conn.socket.stream().set_nodelay(false).unwrap();
        let request = frame(format.request("Echo", "7").as_bytes());
        let mut round_trip = || {
            let started = Instant::now();
            conn.socket.send(&request[..4]);
            conn.socket.send(&request[4..]);
            conn.expect_frame(&format.raw_response("Echo", "7"));
            started.elapsed()
        };
        // Warm up first, because Linux acknowledges the first segments of a connection immediately.
        // After that, delayed ACKs would slow every round trip, whereas a busy machine slows only
        // some.
        for _ in 0..30 {
            round_trip();
        }
        assert!(
            (0..300).any(|_| round_trip() < Duration::from_millis(30)),
            "every round trip stalled"
        );
    }
}

#[test]
fn request_reaches_provider_on_peer() {
    let cluster = Cluster::start(2);
    let mut worker = cluster.client(1, Encoding::Json);
    worker.call("serve far").ok();
    let hub = cluster.hub(0);
    wait::until("the service to propagate", || {
        let services = hub.client(Encoding::Json).call("services").json()["services"].clone();
        services
            .as_array()?
            .iter()
            .any(|s| s["name"] == "far")
            .then_some(())
    });
    for format in FORMATS {
        let mut conn = Connection::open(hub, format);
        conn.send_request("Far", r#"{"n":1}"#);
        let request = worker.event();
        assert_eq!(request.get("data"), &json!({"n": 1}));
        let id = request.get("request_id").clone();
        worker
            .call_json(json!({"op": "respond", "request_id": id, "data": "far away"}))
            .ok();
        conn.expect_frame(&format.raw_response("Far", r#""far away""#));
    }
}
