//! Built-in compute services: arguments, results, limits, and cancellation of expensive requests.

use hubbub_tests::{Client, Encoding, Hub, Reply, hub, in_every_encoding, wait};
use serde_json::{Value, json};
use std::time::{Duration, Instant};

in_every_encoding!(
    every_service_responds,
    invalid_arguments_are_rejected_with_hint,
    arguments_over_limit_are_too_large,
    large_responses_arrive_intact,
);

/// Response timeout, long enough for a heavily loaded machine.
const RESPONSE_TIMEOUT: Duration = Duration::from_secs(60);

/// Sends a request with the JSON value `data`. In the text encoding, a string is sent without its
/// quotes.
fn request(client: &mut Client, service: &str, data: &str) -> Reply {
    match client.encoding() {
        Encoding::Text => client.call(&format!("request {service} {}", data.trim_matches('"'))),
        Encoding::Json | Encoding::Frame => {
            let data: Value = serde_json::from_str(data).unwrap();
            client.call_json(json!({"op": "request", "service": service, "data": data}))
        }
    }
}

fn every_service_responds(encoding: Encoding) {
    let hub = Hub::start();
    let mut client = hub.client(encoding);
    for (service, data, expected) in [
        ("factor", "75", "[3,5,5]"),
        ("factor", "1", "[]"),
        ("factor", "75757575", "[3,5,5,73,101,137]"),
        (
            "factor",
            "18446744073709551615",
            "[3,5,17,257,641,65537,6700417]",
        ),
        ("factor", "18446744073709551557", "[18446744073709551557]"),
        ("fibonacci", "0", "0"),
        ("fibonacci", "12", "144"),
        ("palindrome", "\"was it a cat i saw\"", "true"),
        ("palindrome", "\"was it a dog i saw\"", "false"),
    ] {
        let reply = request(&mut client, service, data);
        assert_eq!(reply.ok(), format!("{service}: {expected}"));
        if encoding != Encoding::Text {
            assert_eq!(
                reply.json()["data"],
                serde_json::from_str::<Value>(expected).unwrap()
            );
        }
    }

    let points = client
        .call("request points")
        .ok()
        .strip_prefix("points: ")
        .unwrap()
        .to_owned();
    let points: Value = serde_json::from_str(&points).unwrap();
    assert_eq!(points["bytes"].as_str().unwrap().len(), 32);
    for coordinate in ["/a/0", "/a/1", "/b/0", "/b/1"] {
        let coordinate = points.pointer(coordinate).and_then(Value::as_f64).unwrap();
        assert!((-1.0..=1.0).contains(&coordinate), "{points}");
    }
}

fn invalid_arguments_are_rejected_with_hint(encoding: Encoding) {
    let hub = Hub::start();
    let mut client = hub.client(encoding);
    for (service, data, hint) in [
        ("factor", "-75", "such as 75"),
        ("factor", "7.5", "such as 75"),
        ("factor", "0", "no prime factorization"),
        ("fibonacci", "-1", "12"),
        ("fibonacci", "null", "12"),
        ("points", "7", "no data"),
    ] {
        let (code, message) = request(&mut client, service, data).error();
        assert!(
            code == "bad-argument" && message.contains(hint),
            "{service} {data}: {code}: {message}"
        );
    }
    if encoding != Encoding::Text {
        for (service, data) in [
            ("factor", "\"a dozen\""),
            ("fibonacci", "[12]"),
            ("palindrome", "12321"),
        ] {
            assert_eq!(
                request(&mut client, service, data).code(),
                "bad-argument",
                "{service} {data}"
            );
        }
    }
}

fn arguments_over_limit_are_too_large(encoding: Encoding) {
    let hub = hub::builder()
        .args(["--max-factor-bits", "32", "--max-fibonacci", "100"])
        .start();
    let mut client = hub.client(encoding);
    request(&mut client, "factor", "4294967295").ok();
    request(&mut client, "fibonacci", "100").ok();
    for (service, data, limit) in [
        ("factor", "4294967296", "4294967295"),
        ("fibonacci", "101", "100"),
    ] {
        let (code, message) = request(&mut client, service, data).error();
        assert!(
            code == "too-large" && message.contains(limit),
            "{service} {data}: {code}: {message}"
        );
    }
    if encoding != Encoding::Text {
        let limits = client.call_json(json!({"op": "hello"})).json()["limits"].clone();
        assert_eq!(
            (&limits["max_factor_bits"], &limits["max_fibonacci"]),
            (&json!(32), &json!(100))
        );
    }
}

fn large_responses_arrive_intact(encoding: Encoding) {
    let hub = Hub::start();
    let mut socket = hub.socket();
    socket.timeout = RESPONSE_TIMEOUT;
    for (n, digits) in [(2_000, 418), (20_000, 4_180), (121_212, 25_332)] {
        if encoding == Encoding::Text && n > 20_000 {
            continue; // the text encoding has no way to set a longer timeout
        }
        let command = format!(
            r#"{{"op":"request","id":"x","service":"fibonacci","data":{n},"timeout_ms":60000}}"#
        );
        let (request_bytes, envelope) = match encoding {
            Encoding::Text => (
                format!("request fibonacci {n}\n").into_bytes(),
                "ok fibonacci: ",
            ),
            Encoding::Json => (
                format!("{command}\n").into_bytes(),
                r#"{"re":"x","ok":{"data":}}"#,
            ),
            Encoding::Frame => {
                let length = (command.len() as u32).to_be_bytes();
                (
                    [&length[..], command.as_bytes()].concat(),
                    r#"{"re":"x","ok":{"data":}}"#,
                )
            }
        };
        socket.send(request_bytes);
        let response = match encoding {
            Encoding::Frame => socket.frame().unwrap(),
            Encoding::Text if n > 2_000 => {
                // The server sends its greeting after the first reply, so skip it here.
                assert!(socket.expect_line().starts_with("* welcome to "));
                socket.expect_line().into_bytes()
            }
            Encoding::Text | Encoding::Json => socket.expect_line().into_bytes(),
        };
        assert_eq!(
            response.len(),
            digits + envelope.len(),
            "{:.60}",
            String::from_utf8_lossy(&response)
        );
        assert_eq!(
            response.iter().filter(|b| b.is_ascii_digit()).count(),
            digits
        );
    }
}

#[test]
fn huge_integers_are_reported_as_too_large() {
    let hub = Hub::start();
    let mut socket = hub.socket();
    for (n, code) in [
        ("18446744073709551616".to_owned(), "too-large"),
        ("9".repeat(300), "too-large"),
        ("1.0".to_owned(), "bad-argument"),
    ] {
        socket.send(format!(
            "{{\"op\":\"request\",\"service\":\"factor\",\"data\":{n}}}\n"
        ));
        let line = socket.expect_line();
        assert!(line.contains(&format!(r#""code":"{code}""#)), "{line}");
    }
}

/// Sends enough expensive requests to keep a worker busy until they time out or are canceled.
fn saturate_worker(client: &mut Client, timeout_ms: u64) {
    // Each request takes only about 100 ms, so send many.
    let request = r#""op":"request","id":"x","service":"fibonacci","data":1000000"#;
    client
        .socket()
        .send(format!("{{{request},\"timeout_ms\":{timeout_ms}}}\n").repeat(100));
}

/// Asserts that the worker responds to a new client's request.
fn assert_new_client_is_served(hub: &Hub) {
    let mut client = hub.client(Encoding::Json);
    // The result has too many digits for a `Value`.
    let socket = client.socket();
    socket.timeout = RESPONSE_TIMEOUT;
    // The worker has a low priority, so on a busy machine the default timeout is too short.
    let request = r#""op":"request","id":"x","service":"fibonacci","data":5000"#;
    socket.send(format!("{{{request},\"timeout_ms\":3600000}}\n"));
    let response = socket.expect_line();
    assert!(response.contains(r#""data":3878968454"#), "{response:.120}");
}

#[test]
fn queued_work_is_canceled_on_disconnect() {
    let hub = hub::builder().args(["--workers", "1"]).start();
    let mut caller = hub.client(Encoding::Json);
    saturate_worker(&mut caller, 3_600_000);
    wait::until("the requests to be queued", || {
        (hub.stat("requests_open") > 50).then_some(())
    });
    drop(caller);
    wait::until("the requests to be canceled", || {
        (hub.stat("requests_open") == 0).then_some(())
    });
    assert_new_client_is_served(&hub);
}

#[test]
fn queued_work_is_canceled_on_timeout() {
    let hub = hub::builder().args(["--workers", "1"]).start();
    let mut caller = hub.client(Encoding::Json);
    let started = Instant::now();
    saturate_worker(&mut caller, 50);
    // The first few requests may complete in time; the rest must time out.
    let lines: Vec<String> = (0..100).map(|_| caller.socket().expect_line()).collect();
    let timeout_errors = [
        r#""code":"timeout""#,
        r#""code":"too-many","message":"fibonacci did not start within"#,
    ];
    let timed_out = lines
        .iter()
        .filter(|line| timeout_errors.iter().any(|error| line.contains(error)))
        .count();
    assert!(
        timed_out >= 90,
        "only {timed_out} requests timed out after {:?}",
        started.elapsed()
    );
    wait::until("the requests to be canceled", || {
        (hub.stat("requests_open") == 0).then_some(())
    });
    assert_new_client_is_served(&hub);
}

#[test]
fn greedy_client_does_not_starve_others() {
    let hub = hub::builder().args(["--workers", "1"]).start();
    let mut greedy = hub.client(Encoding::Json);
    saturate_worker(&mut greedy, 3_600_000);
    wait::until("the requests to be queued", || {
        (hub.stat("requests_open") > 50).then_some(())
    });
    for _ in 0..3 {
        assert_new_client_is_served(&hub);
    }
    assert!(
        hub.stat("requests_open") > 50,
        "the greedy client's requests should still be queued"
    );
}
