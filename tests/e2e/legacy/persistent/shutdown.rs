//! Tests for the legacy protocol named `persistent`: how an idle timeout, a drain or a shutdown
//! closes its connections, and which clients may request a shutdown.

use super::{Connection, FORMATS, Format};
use hubbub_tests::client::codec::frame;
use hubbub_tests::{Encoding, Hub};
use serde_json::json;
use std::time::{Duration, Instant};

const NOT_ALLOWED: &str = "shutdown requires the operator token in the token field of the data, \
     or a loopback connection to a server started with --allow-shutdown";

#[test]
fn idle_connection_receives_close_response() {
    let hub = Hub::with(["--persistent-timeout", "1s"]);
    for format in FORMATS {
        let started = Instant::now();
        let mut conn = Connection::open(&hub, format);
        conn.expect_frame(&format.raw_response("Close", "null"));
        conn.expect_closed();
        assert!(
            started.elapsed() >= Duration::from_secs(1),
            "{:?}",
            started.elapsed()
        );
        let closed = hub.client(Encoding::Json).call("clients closed").json()["clients"][0].clone();
        assert_eq!(closed["reason"], "timeout: no data received for 1 s");
    }
}

#[test]
fn pending_request_suspends_idle_timeout() {
    let hub = Hub::with(["--persistent-timeout", "3s"]);
    let mut worker = hub.client(Encoding::Json);
    worker.call("serve slow").ok();
    let mut conn = Connection::open(&hub, Format::Plain);
    conn.send_request("Slow", "null");
    conn.expect_error(408, "slow did not respond within 5000 ms");
    conn.assert_alive();
    conn.expect_frame(&Format::Plain.raw_response("Close", "null"));
    conn.expect_closed();
}

#[test]
fn drain_sends_close_response() {
    let mut hub = Hub::start();
    let mut conns = FORMATS.map(|format| Connection::open(&hub, format));
    let mut custom_module = Connection::connect(&hub, Format::Pickle);
    custom_module.send(r#"{"py/object": "a.prequests.OpenRequest", "data": null}"#);
    custom_module.read_frame().unwrap();
    hub.terminate();
    for conn in &mut conns {
        let close = conn.format.raw_response("Close", "null");
        conn.expect_frame(&close);
        conn.expect_closed();
    }
    custom_module.expect_frame(r#"{"py/object": "a.presponses.CloseResponse", "data": null}"#);
    custom_module.expect_closed();
    drop((conns, custom_module));
    assert!(hub.wait_exit().success());
}

#[test]
fn shutdown_requires_operator() {
    let hub = Hub::start();
    for format in FORMATS {
        let mut conn = Connection::open(&hub, format);
        conn.send_request("Shutdown", "null");
        conn.expect_error(403, NOT_ALLOWED);
        conn.assert_alive();
    }
}

#[test]
fn allow_shutdown_flag_lets_any_local_client_stop_server() {
    for format in FORMATS {
        let mut hub = Hub::with(["--allow-shutdown"]);
        let mut other = Connection::open(&hub, format);
        let mut conn = Connection::open(&hub, format);
        conn.send_request("Shutdown", "null");
        conn.expect_frame(&format.raw_response("Shutdown", "null"));
        for conn in [&mut conn, &mut other] {
            conn.expect_frame(&format.raw_response("Close", "null"));
            conn.expect_closed();
        }
        drop((conn, other));
        assert!(hub.wait_exit().success());
    }
}

#[test]
fn open_during_shutdown_is_rejected() {
    for format in FORMATS {
        let mut hub = Hub::with(["--allow-shutdown"]);
        let mut conn = Connection::open(&hub, format);
        let both = [
            format.request("Shutdown", "null"),
            format.request("Open", "null"),
        ];
        conn.socket
            .send(both.map(|body| frame(body.as_bytes())).concat());
        conn.expect_frame(&format.raw_response("Shutdown", "null"));
        conn.expect_error(400, "Shutting down, not accepting connections.");
        conn.expect_closed();
        drop(conn);
        assert!(hub.wait_exit().success());
    }
}

#[test]
fn operator_token_authorizes_shutdown() {
    for format in FORMATS {
        let mut hub = Hub::start();
        let mut conn = Connection::open(&hub, format);
        conn.send_request("Shutdown", r#"{"token": "wrong"}"#);
        conn.expect_error(403, NOT_ALLOWED);
        conn.send_request("Shutdown", &format!(r#"{{"token": "{}"}}"#, hub.token()));
        conn.expect_frame(&format.raw_response("Shutdown", "null"));
        conn.expect_frame(&format.raw_response("Close", "null"));
        conn.expect_closed();
        drop(conn);
        assert!(hub.wait_exit().success());
    }
}

#[test]
fn shutdown_waits_for_pending_responses() {
    for format in FORMATS {
        let mut hub = Hub::with(["--allow-shutdown"]);
        let mut other = Connection::open(&hub, format);
        let mut conn = Connection::open(&hub, format);
        let mut worker = hub.client(Encoding::Json);
        worker.call("serve slow").ok();
        other.send_request("Slow", "null");
        let request = worker.event();
        conn.send_request("Shutdown", "null");
        conn.expect_frame(&format.raw_response("Shutdown", "null"));
        conn.expect_frame(&format.raw_response("Close", "null"));
        let id = request.get("request_id").clone();
        worker
            .call_json(json!({"op": "respond", "request_id": id, "data": "done"}))
            .ok();
        other.expect_frame(&format.raw_response("Slow", r#""done""#));
        other.expect_frame(&format.raw_response("Close", "null"));
        for conn in [&mut conn, &mut other] {
            conn.expect_closed();
        }
        drop((conn, other, worker));
        assert!(hub.wait_exit().success());
    }
}
