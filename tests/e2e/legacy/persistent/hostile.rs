//! Tests that malformed input in the legacy protocol named `persistent` produces an error. The
//! connection stays open as long as the framing is intact.

use super::{Connection, FORMATS, Format};
use hubbub_tests::client::codec::frame;
use hubbub_tests::{Encoding, Hub};

#[test]
fn malformed_message_is_rejected_without_disconnecting() {
    let hub = Hub::start();
    for format in FORMATS {
        let mut conn = Connection::open(&hub, format);
        let key = if format == Format::Plain {
            "name"
        } else {
            "py/object"
        };
        let deep = format!(r#"{{"{key}":"echo-req","data":{}}}"#, "[".repeat(100_000));
        let long = format!(r#"{{"{key}":"{}"}}"#, "x".repeat(1000));
        let many_keys: String = (0..20_000).map(|n| format!(r#","k{n}":{n}"#)).collect();
        for (body, fragment) in [
            ("", "invalid JSON"),
            ("\0\0\0\0", "invalid JSON"),
            ("{", "invalid JSON"),
            ("[]", "expected an object"),
            ("null", "expected an object"),
            ("{}", "missing key"),
            (r#"{"op":"ping","id":1}"#, "for native commands"),
            (
                r#"{"op":"ping","name":"ping-req","py/object":"a.requests.PingRequest"}"#,
                "native commands",
            ),
            (&format!(r#"{{"{key}":7}}"#), "must be a string"),
            (&format!(r#"{{"{key}":null}}"#), "must be a string"),
            (&format!(r#"{{"{key}":"a","{key}":"b"}}"#), "duplicate key"),
            (&long, "must be a string of at most 400 bytes"),
            (&deep, "deep"),
            (&format!(r#"{{"x":1{many_keys}}}"#), "missing key"),
        ] {
            conn.send(body);
            conn.expect_error_containing(400, fragment);
        }
        conn.send(b"{\"name\":\"\xff\"}");
        conn.expect_error(400, "message is not valid UTF-8");
        conn.assert_alive();
    }
}

#[test]
fn formats_cannot_be_mixed_on_one_connection() {
    let hub = Hub::start();
    for (format, other) in [
        (Format::Plain, Format::Pickle),
        (Format::Pickle, Format::Plain),
    ] {
        let mut conn = Connection::open(&hub, format);
        conn.send(other.request("Ping", "null"));
        conn.expect_error_containing(400, "the connection's first frame");
        conn.assert_alive();
    }
}

#[test]
fn first_frame_selects_protocol_permanently() {
    let hub = Hub::start();
    // None of these frames is a `persistent` request, so each selects the native protocol. The last
    // is a native command without an `id`, which gets no reply.
    for first in [
        r#"{"op":"ping","id":1}"#,
        "nonsense",
        "[]",
        r#"{"op":"name","name":"open-req"}"#,
    ] {
        let mut conn = Connection::connect(&hub, Format::Plain);
        conn.send(first);
        let expects_reply = first != r#"{"op":"name","name":"open-req"}"#;
        if expects_reply {
            assert!(conn.read_frame().unwrap().starts_with(r#"{"re":"#));
        }
        conn.send(r#"{"name":"open-req","data":null}"#);
        let reply = conn.read_frame().unwrap();
        assert!(
            reply.starts_with(r#"{"re":null,"error":{"code":"bad-command""#),
            "{reply}"
        );
    }
}

#[test]
fn malformed_first_frame_gets_error_in_legacy_format() {
    let hub = Hub::start();
    let deep = format!(r#"{{"name":"open-req","data":{}}}"#, "[".repeat(1000));
    for (body, fragment) in [
        (r#"{"name":7}"#, "must be a string"),
        (r#"{"name":"open-req","data":"#, "JSON"),
        (&deep, "deep"),
    ] {
        let mut conn = Connection::connect(&hub, Format::Plain);
        conn.send(body);
        conn.expect_error_containing(400, fragment);
        conn.expect_closed();
    }
}

#[test]
fn large_frame_is_accepted_and_oversized_frame_disconnects() {
    let hub = Hub::start();
    for format in FORMATS {
        let mut conn = Connection::open(&hub, format);
        let text = format!("\"{}\"", "ü".repeat(500_000));
        conn.send_request("Echo", &text);
        conn.expect_frame(&format.raw_response("Echo", &text));
        let object = format!(r#""t": {text}"#);
        conn.send_request("Echo", &format!("{{{object}}}"));
        conn.expect_frame(&format.response("Echo", &object));
        conn.socket.send((1_u32 << 20 | 1).to_be_bytes());
        conn.expect_error(
            413,
            "a frame may have at most 1048576 bytes, but its length prefix is 1048577",
        );
        conn.expect_closed();
        // The server detects the `persistent` protocol from the first complete frame. It never
        // reads an oversized frame, so this error uses the native protocol.
        let mut conn = Connection::connect(&hub, format);
        conn.socket.send([0x08, 0xff, 0xff, 0xff]);
        assert!(conn.read_frame().unwrap().contains("too-large"));
    }
}

#[test]
fn frames_may_be_fragmented_or_pipelined() {
    let hub = Hub::start();
    for format in FORMATS {
        let bytes: Vec<u8> = [
            ("Open", "null"),
            ("Echo", "1"),
            ("Ping", "null"),
            ("Close", "null"),
        ]
        .iter()
        .flat_map(|(kind, data)| frame(format.request(kind, data).as_bytes()))
        .collect();
        for chunk_size in [1, 7, bytes.len()] {
            let mut conn = Connection::connect(&hub, format);
            for chunk in bytes.chunks(chunk_size) {
                conn.socket.send(chunk);
            }
            conn.expect_frame(&format.open_response(&hub));
            conn.expect_frame(&format.raw_response("Echo", "1"));
            conn.expect_frame(&format.raw_response("Ping", "null"));
            conn.expect_frame(&format.raw_response("Close", "null"));
            conn.expect_closed();
        }
    }
}

#[test]
fn truncated_frame_is_not_executed() {
    let hub = Hub::start();
    for format in FORMATS {
        let mut conn = Connection::open(&hub, format);
        let ping = frame(format.request("Ping", "null").as_bytes());
        conn.socket.send(&ping[..ping.len() - 1]);
        conn.socket.shutdown_write();
        conn.expect_error(400, "the last frame is incomplete and was not executed");
        conn.expect_closed();
    }
}

#[test]
fn hostile_clients_do_not_affect_others() {
    let hub = Hub::start();
    let mut good = Connection::open(&hub, Format::Pickle);
    for n in 0_u32..200 {
        let mut conn = Connection::connect(&hub, Format::Plain);
        let body = format!(
            r#"{{"name":"{}","data":{}"#,
            "\u{1}".repeat(n as usize % 9),
            "{".repeat(n as usize)
        );
        // The hub may already have closed the connection.
        let _ = conn.socket.try_send(frame(body.as_bytes()));
        // A pseudorandom length prefix.
        let _ = conn
            .socket
            .try_send(n.wrapping_mul(2_654_435_761).to_be_bytes());
        if n % 3 == 0 {
            conn.socket.reset();
        }
        good.assert_alive();
    }
    let mut watcher = hub.client(Encoding::Json);
    assert!(watcher.call("ping").json()["server_time"].is_string());
}
