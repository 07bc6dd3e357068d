//! Byte-level tests of the legacy protocol named `blob`. Each connection carries one JSON request,
//! which is either bare or prefixed with a 4-byte little-endian length.

use hubbub_shared::Encoding;
use hubbub_tests::{Hub, Socket, port, wait};
use std::time::Duration;

/// Prefixes `json` with its length, as the original clients do.
fn framed(json: &str) -> Vec<u8> {
    let mut bytes = (json.len() as u32).to_le_bytes().to_vec();
    bytes.extend_from_slice(json.as_bytes());
    bytes
}

/// Sends `bytes` on a new connection, and returns everything received until the server closes it.
fn exchange(hub: &Hub, bytes: impl AsRef<[u8]>) -> Vec<u8> {
    let mut socket = hub.legacy("blob");
    socket.send(bytes);
    socket.read_to_end()
}

/// Sends a length-prefixed request and returns the body of the response.
fn call(hub: &Hub, json: &str) -> String {
    let response = exchange(hub, framed(json));
    let (length, body) = response.split_at(4);
    assert_eq!(
        u32::from_le_bytes(length.try_into().unwrap()) as usize,
        body.len(),
        "for {json}"
    );
    String::from_utf8(body.to_vec()).unwrap()
}

#[test]
fn recorded_exchange_matches_byte_for_byte() {
    let hub = super::with_legacy("blob");
    let request = b"\x0e\0\0\0{\"factor\": 75}";
    assert_eq!(exchange(&hub, request), b"\x09\0\0\0[3, 5, 5]");
    assert_eq!(exchange(&hub, &request[4..]), b"[3, 5, 5]\n");
}

#[test]
fn requests_get_documented_responses() {
    let hub = super::with_legacy_options("blob", &["--max-fibonacci", "200000"]);
    let invalid = r#"{"error": "invalid request"}"#;
    let too_large = r#"{"error": "value too large to process"}"#;
    let long = "9".repeat(400);
    let cases = [
        (r#"{"factor": 75}"#, "[3, 5, 5]"),
        (r#"{"factor":75757575}"#, "[3, 5, 5, 73, 101, 137]"),
        (r#"{"factor": 757575}"#, "[3, 3, 5, 5, 7, 13, 37]"),
        (
            r#"{"factor": 18446744073709551557}"#,
            "[18446744073709551557]",
        ),
        (
            r#"{"factor": 18446744073709551615}"#,
            "[3, 5, 17, 257, 641, 65537, 6700417]",
        ),
        (r#"{"palindrome": "was it a cat i saw"}"#, "true"),
        (r#"{"palindrome": "was it a dog i saw"}"#, "false"),
        (r#"{"palindrome": " \n\t"}"#, "true"),
        (r#"{"fibonacci": 12}"#, "144"),
        (r#"{"fibonacci": 0}"#, "0"),
        (
            r#"{"fibonacci": 200}"#,
            "280571172992510140037611932413038677189525",
        ),
        (r#"{"factor": "75"}"#, invalid),
        (r#"{"factor": 7.5}"#, invalid),
        (r#"{"factor": -75}"#, invalid),
        (r#"{"factor": null}"#, invalid),
        (r#"{"palindrome": 11}"#, invalid),
        (r#"{"fibonacci": -1}"#, invalid),
        (r#"{"fibonacci": [12]}"#, invalid),
        (r#"{"prime": 7}"#, invalid),
        (r#"[{"factor": 75}]"#, invalid),
        (r#"{"factor": 18446744073709551616}"#, too_large),
        (r#"{"fibonacci": 200001}"#, too_large),
        (r#"{"f\u0061ctor": 75}"#, "[3, 5, 5]"),
        (&format!(r#"{{"factor": {long}}}"#), too_large),
        (&format!(r#"{{"fibonacci": {long}}}"#), too_large),
        (&format!(r#"{{"prime": {long}}}"#), invalid),
    ];
    for (request, response) in cases {
        assert_eq!(call(&hub, request), response, "for {request}");
        let bare = String::from_utf8(exchange(&hub, format!("{request}\n"))).unwrap();
        if request.starts_with('{') {
            assert_eq!(bare, format!("{response}\n"), "for bare {request}");
        }
    }
}

#[test]
fn large_fibonacci_number_is_exact() {
    let hub = super::with_legacy("blob");
    let digits = call(&hub, r#"{"fibonacci": 121212}"#);
    assert_eq!(digits.len(), 25_332);
    assert!(digits.bytes().all(|digit| digit.is_ascii_digit()));
    // Verify the last digits by computing the recurrence modulo 10^18.
    let mut a = 0_u64;
    let mut b = 1_u64;
    for _ in 0..121_212 {
        (a, b) = (b, (a + b) % 1_000_000_000_000_000_000);
    }
    assert!(
        digits.ends_with(&a.to_string()),
        "{}",
        &digits[digits.len() - 20..]
    );
}

#[test]
fn requests_count_in_service_statistics() {
    let hub = super::with_legacy("blob");
    call(&hub, r#"{"factor": 75}"#);
    call(&hub, r#"{"factor": 0}"#);
    let row = service_row(&hub, "factor");
    assert!(row.contains("requests=2 errors=1"), "{row}");
}

/// Returns the row for `service` in the output of `services`.
fn service_row(hub: &Hub, service: &str) -> String {
    let rows = hub
        .client(Encoding::Text)
        .call("services")
        .rows()
        .join("\n");
    let prefix = format!("{service} ");
    rows.lines()
        .find(|row| row.trim_start().starts_with(&prefix))
        .unwrap()
        .to_owned()
}

/// A request that takes on the order of 100 ms.
const SLOW_REQUEST: &str = r#"{"fibonacci": 1000000}"#;
/// The number of digits in the response to [`SLOW_REQUEST`].
const SLOW_RESPONSE_DIGITS: usize = 208_988;

#[test]
fn disconnect_cancels_pending_request() {
    // The requests would occupy the single worker for several minutes. The final wait therefore
    // succeeds only if they are canceled.
    let hub = super::with_legacy_options("blob", &["--workers", "1", "--max-fibonacci", "5000000"]);
    let mut sockets: Vec<Socket> = (0..300).map(|_| hub.legacy("blob")).collect();
    for socket in &mut sockets {
        socket.send(framed(r#"{"fibonacci": 5000000}"#));
    }
    wait::until("the requests to be queued", || {
        (hub.stat("requests_open") > 150).then_some(())
    });
    drop(sockets);
    let drained = wait::within(wait::DEFAULT_TIMEOUT, || {
        (hub.stat("requests_open") == 0).then_some(())
    });
    assert!(
        drained.is_some(),
        "{} requests are still open",
        hub.stat("requests_open")
    );
}

#[test]
fn half_closed_client_receives_response() {
    let hub = super::with_legacy("blob");
    // The server computes the first result inline, and the second on a worker thread.
    for (request, response) in [
        (r#"{"factor": 75}"#, "[3, 5, 5]"),
        (
            r#"{"factor": 18446744030759878681}"#,
            "[4294967291, 4294967291]",
        ),
    ] {
        let mut socket = hub.legacy("blob");
        socket.send(framed(request));
        socket.shutdown_write();
        assert_eq!(socket.read_to_end(), framed(response));
    }
}

#[test]
fn concurrent_requests_are_all_served() {
    let hub = super::with_legacy_options("blob", &["--workers", "1"]);
    let mut clients: Vec<Socket> = (0..24).map(|_| hub.legacy("blob")).collect();
    // The worker has a low priority. On a busy machine, as many slow requests would time out.
    for socket in &mut clients {
        socket.send(framed(r#"{"fibonacci": 100000}"#));
    }
    for mut socket in clients {
        assert_eq!(socket.read_to_end().len(), 4 + 20_899);
    }
}

#[test]
fn short_request_overtakes_backlog() {
    let hub = super::with_legacy_options("blob", &["--workers", "1"]);
    let mut slow_clients: Vec<Socket> = (0..24).map(|_| hub.legacy("blob")).collect();
    for socket in &mut slow_clients {
        socket.send(framed(SLOW_REQUEST));
    }
    wait::until("the requests to be queued", || {
        (hub.stat("requests_open") > 16).then_some(())
    });
    assert_eq!(
        call(&hub, r#"{"factor": 18446744030759878681}"#),
        "[4294967291, 4294967291]"
    );
    assert!(hub.stat("requests_open") > 4);

    // The overtaken requests still complete. Waiting for all would time out on a busy machine.
    let served = slow_clients.len() - hub.stat("requests_open") as usize;
    for socket in slow_clients.iter_mut().take(served + 1) {
        socket.timeout = Duration::from_secs(60);
        assert_eq!(socket.read_to_end().len(), 4 + SLOW_RESPONSE_DIGITS);
    }
}

#[test]
fn bare_json_request_gets_newline_terminated_response() {
    let hub = super::with_legacy("blob");
    assert_eq!(
        exchange(&hub, "{\"reverse\": 1}\n"),
        b"{\"error\": \"invalid request\"}\n"
    );
    assert_eq!(exchange(&hub, "{}"), b"{\"error\": \"invalid request\"}\n");
    for truncated in ["{", "{\"f", "{\"factor\":"] {
        let mut socket: Socket = hub.legacy("blob");
        socket.send(truncated);
        socket.shutdown_write();
        assert_eq!(
            socket.read_to_end(),
            b"{\"error\": \"invalid request\"}\n",
            "{truncated}"
        );
    }
}

#[test]
fn malformed_request_is_rejected() {
    let hub = super::with_legacy("blob");
    for json in [
        "",
        "null",
        "[]",
        "75",
        "\"factor\"",
        "{}",
        "{\"echo\": 1}",
        "{\"factor\": 1, \"fibonacci\": 2}",
        "{x",
    ] {
        assert_eq!(
            call(&hub, json),
            r#"{"error": "invalid request"}"#,
            "for {json}"
        );
    }
}

#[test]
fn length_prefix_starting_with_brace_is_not_bare_json() {
    let hub = super::with_legacy("blob");
    let json = format!("{{\"echo\": \"{}\"}}", "x".repeat(123 - 12));
    assert_eq!((json.len(), framed(&json)[0]), (123, b'{'));
    assert_eq!(call(&hub, &json), r#"{"error": "invalid request"}"#);
}

#[test]
fn oversized_request_is_rejected_before_body_arrives() {
    let hub = super::with_legacy_options("blob", &["--max-frame", "1KiB"]);
    let error = b"\x27\0\0\0{\"error\": \"value too large to process\"}";
    assert_eq!(exchange(&hub, 1025_u32.to_le_bytes()), error);
    assert_eq!(exchange(&hub, [0xff; 4]), error);
    assert_eq!(
        exchange(&hub, format!("{{\"{}", "x".repeat(2000))),
        &error[4..].iter().chain(b"\n").copied().collect::<Vec<_>>()[..]
    );
}

#[test]
fn blob_clients_appear_in_client_list() {
    let hub = super::with_legacy("blob");
    let mut ann = hub.client(Encoding::Json);
    let mut blob = hub.legacy("blob");
    let find_blob_client = |ann: &mut hubbub_tests::Client, state: &str| {
        let reply = ann.call_json(serde_json::json!({"op": "clients", "state": state}));
        let clients = reply.json()["clients"].as_array().unwrap().clone();
        clients
            .into_iter()
            .find(|client| client["encoding"] == "blob")
    };
    let open = wait::until("the client to be listed as open", || {
        find_blob_client(&mut ann, "open")
    });
    assert_eq!(open["port"], blob.local_addr().port());
    blob.send("{}");
    blob.read_to_end();
    let closed = wait::until("the client to be listed as closed", || {
        find_blob_client(&mut ann, "closed")
    });
    // The reason `answered` means that the server closed the connection after its response.
    assert_eq!(
        (&closed["client_id"], &closed["reason"]),
        (&open["client_id"], &"answered".into())
    );
}

#[test]
fn idle_connection_times_out() {
    let hub = super::with_legacy_options("blob", &["--idle-timeout", "1s"]);
    let mut partial = hub.legacy("blob");
    partial.send(b"\x0e\0");
    assert_eq!(
        (hub.legacy("blob").read_to_end(), partial.read_to_end()),
        (Vec::new(), Vec::new())
    );
}

#[test]
fn drain_closes_listener_and_finishes_pending_requests() {
    let listener = format!("blob={}", port::reserve());
    let mut hub = Hub::with([
        "--legacy",
        &listener,
        "--workers",
        "1",
        "--drain-deadline",
        "60s",
    ]);
    let mut incomplete = hub.legacy("blob");
    incomplete.send(b"\x0e\0");
    let addr = hub.legacy_addr("blob");

    // An accepted request still completes, even when it is queued behind another client's work.
    let mut other = hub.socket();
    other.send("request fibonacci 1000000\n".repeat(20));
    let mut pending = hub.legacy("blob");
    pending.send(framed(SLOW_REQUEST));
    wait::until("the request to be accepted", || {
        service_row(&hub, "fibonacci")
            .contains("requests=21")
            .then_some(())
    });

    hub.terminate();
    assert_eq!(
        String::from_utf8_lossy(&incomplete.read_to_end()),
        "\x1f\0\0\0{\"error\": \"server is stopping\"}"
    );
    let response = pending.read_to_end();
    assert_eq!(
        (response.len(), response.last()),
        (4 + SLOW_RESPONSE_DIGITS, Some(&b'5')),
        "expected F(1000000) and nothing else"
    );
    drop((incomplete, pending, other));
    assert!(hub.wait_exit_within(Duration::from_secs(60)).success());
    assert!(Socket::try_connect(addr).is_err());
}
