//! Tests the output and exit codes of `hubbub legacy blob` and `hubbub legacy points` against
//! conforming and faulty mock servers.

use hubbub_testkit::{isolated_command, port};
use std::io::{Read, Write};
use std::net::{SocketAddr, TcpListener, TcpStream};
use std::process::Output;
use std::sync::LazyLock;

/// Starts a server on a free port that runs `serve` for each client on its own thread.
fn spawn_server(serve: impl Fn(TcpStream) + Clone + Send + 'static) -> SocketAddr {
    let listener = TcpListener::bind("127.0.0.1:0").unwrap();
    let addr = listener.local_addr().unwrap();
    std::thread::spawn(move || {
        for client in listener.incoming().flatten() {
            let serve = serve.clone();
            std::thread::spawn(move || serve(client));
        }
    });
    addr
}

/// Starts a server that sends `response` to every client and then waits for the client to close.
fn fixed_response_server(response: impl Into<Vec<u8>>) -> SocketAddr {
    let response = response.into();
    spawn_server(move |mut client| {
        let _ = client.write_all(&response);
        let _ = client.shutdown(std::net::Shutdown::Write);
        // Closing with unread input would reset the connection.
        let _ = std::io::copy(&mut client, &mut std::io::sink());
    })
}

fn run(addr: SocketAddr, args: &str) -> Output {
    let mut command = isolated_command(env!("CARGO_BIN_EXE_hubbub"));
    command
        .arg("legacy")
        .args(args.split(' '))
        .args(["--at", &addr.to_string()])
        .env("TZ", "UTC");
    command.output().unwrap()
}

#[track_caller]
fn expect_success(addr: SocketAddr, args: &str) -> String {
    let output = run(addr, args);
    assert_eq!(output.status.code(), Some(0), "{args}: {output:?}");
    assert!(output.stderr.is_empty(), "{args}: {output:?}");
    String::from_utf8(output.stdout).unwrap()
}

#[track_caller]
fn expect_failure(addr: SocketAddr, args: &str, exit_code: i32) -> String {
    let output = run(addr, args);
    assert_eq!(output.status.code(), Some(exit_code), "{args}: {output:?}");
    String::from_utf8(output.stderr).unwrap()
}

/// Prefixes `json` with its length as a little-endian `u32`.
fn framed(json: &str) -> Vec<u8> {
    [&(json.len() as u32).to_le_bytes()[..], json.as_bytes()].concat()
}

/// The 121,212th Fibonacci number, computed by repeated addition.
static LARGE_FIBONACCI: LazyLock<String> = LazyLock::new(|| {
    // Numbers are stored as digits ("limbs") in this base, least significant first.
    const LIMB: u64 = 1_000_000_000_000_000_000;
    let mut current = vec![0_u64];
    let mut next = vec![1_u64];
    for _ in 0..121_212 {
        let mut carry = 0;
        current.resize(next.len(), 0);
        for (a, b) in current.iter_mut().zip(&next) {
            let sum = *a + *b + carry;
            carry = u64::from(sum >= LIMB);
            *a = sum - carry * LIMB;
        }
        if carry > 0 {
            current.push(carry);
        }
        std::mem::swap(&mut current, &mut next);
    }
    let (highest, rest) = current.split_last().unwrap();
    let rest: Vec<String> = rest
        .iter()
        .rev()
        .map(|limb| format!("{limb:018}"))
        .collect();
    format!("{highest}{}", rest.concat())
});

/// Returns the blob server's response to each request that these tests send.
fn blob_response(request: &str) -> &str {
    match request {
        "{\"factor\": 75}" => "[3, 5, 5]",
        "{\"factor\": 75757575}" => "[3, 5, 5, 73, 101, 137]",
        "{\"factor\": 757575}" => "[3, 3, 5, 5, 7, 13, 37]",
        "{\"palindrome\": \"was it a cat i saw\"}" => "true",
        "{\"fibonacci\": 12}" => "144",
        "{\"fibonacci\": 121212}" => &LARGE_FIBONACCI,
        "{\"factor\": 99999999999999999999999999999999999999999999}" => {
            "{\"error\": \"value too large to process\"}"
        }
        _ => "{\"error\": \"invalid request\"}",
    }
}

/// Starts a mock blob server that accepts both length-prefixed and unframed (`--bare`) requests.
fn blob_server() -> SocketAddr {
    // This takes seconds, which must not count toward a client's timeout.
    LazyLock::force(&LARGE_FIBONACCI);
    spawn_server(|mut client| {
        let mut prefix = [0; 4];
        client.read_exact(&mut prefix).unwrap();
        if prefix[0] != b'{' {
            let mut body = vec![0; u32::from_le_bytes(prefix) as usize];
            client.read_exact(&mut body).unwrap();
            let _ = client.write_all(&framed(blob_response(std::str::from_utf8(&body).unwrap())));
            return;
        }
        let mut unframed_request = prefix.to_vec();
        while !unframed_request.ends_with(b"}") {
            let mut byte = [0];
            client.read_exact(&mut byte).unwrap();
            unframed_request.push(byte[0]);
        }
        let _ = client.write_all(
            format!(
                "{}\n",
                blob_response(std::str::from_utf8(&unframed_request).unwrap())
            )
            .as_bytes(),
        );
    })
}

#[test]
fn blob_prints_response_verbatim() {
    let server = blob_server();
    for bare_flag in ["", " --bare"] {
        assert_eq!(
            expect_success(server, &format!("blob factor 75{bare_flag}")),
            "[3, 5, 5]\n"
        );
        assert_eq!(
            expect_success(server, &format!("blob factor 75 --json{bare_flag}")),
            "[3,5,5]\n"
        );
        assert_eq!(
            expect_success(
                server,
                &format!("blob palindrome was it a cat i saw{bare_flag}")
            ),
            "true\n"
        );
        assert_eq!(
            expect_success(server, &format!("blob fibonacci 12{bare_flag}")),
            "144\n"
        );
        let long_response = expect_success(server, &format!("blob fibonacci 121212{bare_flag}"));
        assert_eq!(long_response.len(), 25_333);
        assert_eq!(
            expect_failure(server, &format!("blob factor -7{bare_flag}"), 1),
            "hubbub: invalid request\n"
        );
    }
    let huge = "9".repeat(44);
    assert_eq!(
        expect_failure(server, &format!("blob factor {huge}"), 1),
        "hubbub: value too large to process\n"
    );
}

#[test]
fn blob_reports_invalid_responses() {
    let stderr = expect_failure(
        fixed_response_server([&9_u32.to_le_bytes()[..], b"[3, 5"].concat()),
        "blob factor 75",
        3,
    );
    assert!(
        stderr.contains("response truncated after 5 of 9 bytes"),
        "{stderr}"
    );
    let stderr = expect_failure(fixed_response_server([0xff; 8]), "blob factor 75", 1);
    assert!(
        stderr.contains("length of 4294967295 bytes") && stderr.contains("limit of 16777216"),
        "{stderr}"
    );
    let stderr = expect_failure(
        fixed_response_server("* welcome to alpha\n"),
        "blob factor 75 --bare",
        1,
    );
    assert!(stderr.contains("not valid JSON"), "{stderr}");
    let stderr = expect_failure(fixed_response_server(""), "blob factor 75", 3);
    assert!(stderr.contains("without a response"), "{stderr}");
    let closed_addr = port::reserve();
    let stderr = expect_failure(closed_addr, "blob factor 75", 3);
    assert!(stderr.contains(&closed_addr.to_string()), "{stderr}");
    let unresponsive = spawn_server(|mut client| drop(client.read_to_end(&mut Vec::new())));
    let stderr = expect_failure(unresponsive, "blob factor 75 --timeout 200ms", 4);
    assert!(
        stderr.contains("no response from") && stderr.contains("within 200ms"),
        "{stderr}"
    );
}

#[test]
fn demo_log_matches_legacy_client_format() {
    for args in ["blob demo", "blob demo --bare"] {
        let log = expect_success(blob_server(), args);
        let lines: Vec<&str> = log.lines().collect();
        let expected = [
            "Sent 14 bytes: {\"factor\": 75}",
            "Received 9 bytes: [3, 5, 5]",
            "Sent 36 bytes: {\"palindrome\": \"was it a cat i saw\"}",
            "Received 4 bytes: true",
            "Sent 17 bytes: {\"fibonacci\": 12}",
            "Received 3 bytes: 144",
        ];
        assert_eq!(lines.len(), expected.len(), "{log}");
        for (line, expected) in lines.iter().zip(expected) {
            let (time, rest) = line.split_at("2026-05-01 09:30:00,123 ".len());
            assert_eq!(rest, expected);
            let pattern: String = time
                .chars()
                .map(|ch| if ch.is_ascii_digit() { '0' } else { ch })
                .collect();
            assert_eq!(pattern, "0000-00-00 00:00:00,000 ");
        }
    }
}

#[test]
fn busy_command_verifies_responses_and_reports_legacy_baseline() {
    let server = blob_server();
    for args in [
        "blob busy --clients 5 --json",
        "blob busy --clients 3 --processes --json",
        "blob busy --clients 2 --processes --bare --json",
    ] {
        let report: serde_json::Value =
            serde_json::from_str(&expect_success(server, args)).unwrap();
        let clients = report["clients"].as_u64().unwrap();
        assert_eq!(
            (&report["requests"], &report["failed"]),
            (&(4 * clients).into(), &0.into()),
            "{report}"
        );
        assert!(
            report["request_us"]["p99"]
                .as_f64()
                .is_some_and(|us| us > 0.0),
            "{report}"
        );
        // `old` holds the published results of the protocol's original server.
        assert_eq!(report["old"][0]["seconds"], 24.059);
    }
    let table = expect_success(server, "blob busy --clients 2");
    assert!(
        table.contains("the old server optimised") && table.contains("0.059"),
        "{table}"
    );
}

#[test]
fn busy_command_reports_failed_requests() {
    let faulty_server = spawn_server(|mut client| {
        let _ = client.read(&mut [0; 4096]);
        let _ = client.write_all(&framed("[3,5,5]"));
    });
    let stderr = expect_failure(faulty_server, "blob busy --clients 2", 1);
    assert!(
        stderr.contains("8 of 8 requests failed") && stderr.contains("[3,5,5] instead of"),
        "{stderr}"
    );
    assert!(
        expect_failure(port::reserve(), "blob busy --clients 2", 3)
            .contains("8 of 8 requests failed")
    );
    assert!(
        expect_failure(port::reserve(), "blob busy --clients 2 --processes", 3)
            .contains("8 of 8 requests failed")
    );
}

/// Returns the example response from the protocol's documentation.
fn points_response() -> Vec<u8> {
    let numbers = [853_531_890_u32, 3_646_191_456, 2_673_400_256, 1_713_150_221];
    let random: Vec<u8> = numbers
        .iter()
        .flat_map(|number| number.to_le_bytes())
        .collect();
    [
        b"You requested some random bytes:\n\n",
        &random[..],
        b"  \n\nYou want fries with that?\n\n",
    ]
    .concat()
}

fn points_server(bytes: Vec<u8>) -> SocketAddr {
    spawn_server(move |mut client| drop(client.write_all(&bytes)))
}

#[test]
fn points_prints_two_lines() {
    let server = points_server(points_response());
    assert_eq!(
        expect_success(server, "points"),
        "First point:  A ( -0.602543241252, 0.697890207567 )\n\
         Second point: B ( 0.244899004988, -0.202252262552 )\n"
    );
    let json: serde_json::Value =
        serde_json::from_str(&expect_success(server, "points --json")).unwrap();
    assert!((json["a"][0].as_f64().unwrap() + 0.602_543_241_252).abs() < 1e-12);
    assert_eq!(json["bytes"].as_str().unwrap().len(), 32);
}

#[test]
fn points_rejects_malformed_responses() {
    let stderr = expect_failure(points_server(points_response()[..80].to_vec()), "points", 3);
    assert!(
        stderr.contains("connection closed after 80 of 81 bytes"),
        "{stderr}"
    );
    let stderr = expect_failure(
        points_server([points_response(), vec![b'x']].concat()),
        "points",
        1,
    );
    assert!(stderr.contains("more than the 81 bytes"), "{stderr}");
    let stderr = expect_failure(points_server(b"* welcome".to_vec()), "points", 1);
    assert!(stderr.contains("not a points server"), "{stderr}");
    let unresponsive = spawn_server(|mut client| drop(client.read_to_end(&mut Vec::new())));
    assert!(expect_failure(unresponsive, "points --timeout 200ms", 4).contains("200ms"));
    expect_failure(port::reserve(), "points", 3);
}

#[test]
fn points_load_test_compares_with_blocking_server() {
    let server = points_server(points_response());
    let dir = tempfile::tempdir().unwrap();
    let svg = dir.path().join("points.svg");
    let args = format!(
        "points --clients 50 --at-once 50 --json --svg {}",
        svg.display()
    );
    let report: serde_json::Value = serde_json::from_str(&expect_success(server, &args)).unwrap();
    for side in ["listener", "blocking"] {
        let side = &report[side];
        assert_eq!(
            (&side["served"], &side["most_at_once"]),
            (&50.into(), &50.into()),
            "{report}"
        );
        assert_eq!(side["failed"]["refused"], 0);
    }
    let svg_text = std::fs::read_to_string(&svg).unwrap();
    assert!(
        svg_text.starts_with("<svg ") && svg_text.contains("50 clients, 50 at once"),
        "{svg_text}"
    );
    let output = expect_success(server, "points --clients 20 --at-once 5 --no-comparison");
    assert!(
        output.contains("the server at") && !output.contains("blocking"),
        "{output}"
    );
    expect_failure(
        server,
        "points --clients 5 --svg /nonexistent/points.svg",
        2,
    );
}

#[test]
fn points_load_test_reports_failures() {
    let stderr = expect_failure(
        points_server(points_response()[..40].to_vec()),
        "points --clients 5 --no-comparison",
        1,
    );
    assert!(
        stderr.contains("5 of 5 clients were not served") && stderr.contains("40 of 81"),
        "{stderr}"
    );
    expect_failure(port::reserve(), "points --clients 5 --no-comparison", 3);
}

#[test]
fn low_descriptor_limit_is_reported_upfront() {
    let script = format!(
        "ulimit -n 200 && exec '{}' legacy points --clients 500",
        env!("CARGO_BIN_EXE_hubbub")
    );
    let output = isolated_command("sh")
        .arg("-c")
        .arg(script)
        .output()
        .unwrap();
    let stderr = String::from_utf8(output.stderr).unwrap();
    assert_eq!(output.status.code(), Some(2), "{stderr}");
    assert!(
        stderr.contains("200 (soft limit)") && stderr.contains("200 (hard limit)"),
        "{stderr}"
    );
    assert!(stderr.contains("ulimit -Hn"), "{stderr}");
}

#[test]
fn legacy_subcommand_prefix_is_optional() {
    let mut command = isolated_command(env!("CARGO_BIN_EXE_hubbub"));
    let output = command
        .args([
            "legacy",
            "blob",
            "factor",
            "75",
            "--at",
            &blob_server().to_string(),
        ])
        .output()
        .unwrap();
    assert_eq!(
        (output.status.code(), &*output.stdout),
        (Some(0), &b"[3, 5, 5]\n"[..]),
        "{output:?}"
    );
}
