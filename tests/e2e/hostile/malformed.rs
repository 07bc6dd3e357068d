//! Malformed input: unterminated lines, false length prefixes, deep and wide JSON, and random
//! bytes.

use crate::hostile::{MEMORY_SLACK, run_attack};
use hubbub_tests::client::codec::frame;
use hubbub_tests::{Encoding, Hub, Socket, hub, wait};
use std::time::{Duration, Instant};

/// Sends `chunk` up to `count` times, stopping when the hub closes the connection, and returns all
/// of the hub's output.
fn flood(mut socket: Socket, chunk: &[u8], count: usize) -> String {
    for _ in 0..count {
        if socket.try_send(chunk).is_err() {
            break;
        }
    }
    String::from_utf8_lossy(&socket.read_to_end()).into_owned()
}

#[test]
fn unterminated_line_closes_connection_at_limit() {
    let hub = Hub::start();
    run_attack(&hub, MEMORY_SLACK, |hub| {
        let output = flood(hub.socket(), &[b'x'; 8192], 2_000);
        assert!(
            output.contains("* closing: too-large: ") && output.contains("65536"),
            "{output}"
        );
        let mut json = hub.socket();
        json.send(b"{\"op\":\"publish\",\"channel\":\"ops\",\"data\":\"");
        let output = flood(json, &[b'x'; 8192], 2_000);
        assert!(
            output.contains("\"too-large\"") && output.contains("1048576"),
            "{output}"
        );
    });
}

#[test]
fn declared_frame_length_is_not_preallocated() {
    crate::hostile::raise_descriptor_limit();
    let hub = Hub::start();
    run_attack(&hub, MEMORY_SLACK, |hub| {
        // Preallocating these frames would take 400 MiB.
        let sockets: Vec<Socket> = (0..400)
            .map(|_| {
                let mut socket = hub.socket();
                socket.send((1u32 << 20).to_be_bytes());
                socket.send(b"{\"op\":");
                socket
            })
            .collect();
        for length in [(8u32 << 24) | 1, 0x0800_0000, (1 << 20) + 1] {
            let mut socket = hub.socket();
            socket.send(length.to_be_bytes());
            let output: Vec<Vec<u8>> = std::iter::from_fn(|| socket.frame()).collect();
            let output = String::from_utf8(output.concat()).unwrap();
            assert!(
                output.contains("\"closing\"") && output.contains("\"too-large\""),
                "{output}"
            );
            assert!(output.contains(&length.to_string()), "{output}");
        }
        drop(sockets);
    });
}

#[test]
fn partial_lines_use_memory_proportional_to_input() {
    crate::hostile::raise_descriptor_limit();
    let hub = Hub::start();
    const BYTES_PER_CLIENT: u64 = 60_000;
    const CLIENTS: u64 = 300;
    run_attack(&hub, MEMORY_SLACK + 2 * BYTES_PER_CLIENT * CLIENTS, |hub| {
        let sockets: Vec<Socket> = (0..CLIENTS)
            .map(|_| {
                let mut socket = hub.socket();
                socket.send(vec![b'x'; BYTES_PER_CLIENT as usize]);
                socket
            })
            .collect();
        drop(sockets);
    });
}

#[test]
fn malformed_json_is_rejected_without_disconnecting() {
    let hub = Hub::start();
    run_attack(&hub, MEMORY_SLACK, |hub| {
        let wide = format!(
            "{{{}}}",
            (0..2000)
                .map(|n| format!("\"k{n}\":{n}"))
                .collect::<Vec<_>>()
                .join(",")
        );
        let cases = [
            (
                format!("{{\"op\":\"ping\",\"x\":{}}}", "[".repeat(100_000)),
                "too-deep",
            ),
            (
                format!("{{\"op\":\"ping\",\"x\":{}}}", "{\"a\":".repeat(100_000)),
                "too-deep",
            ),
            (wide, "bad-json"),
            (
                format!("{{\"op\":\"ping\",{}\"x\":1}}", "\"x\":1,".repeat(1000)),
                "bad-json",
            ),
            (
                format!(
                    "{{\"op\":\"publish\",\"channel\":\"a\",\"data\":{}}}",
                    "9".repeat(100_000)
                ),
                "too-large",
            ),
            (
                format!(
                    "{{\"op\":\"publish\",\"channel\":\"a\",\"data\":1e{}}}",
                    "9".repeat(1000)
                ),
                "too-large",
            ),
            (
                format!("{{\"op\":\"{}\"}}", "x".repeat(100_000)),
                "bad-command",
            ),
            (
                format!(
                    "{{\"op\":\"publish\",\"channel\":\"{}\",\"data\":1}}",
                    "a".repeat(100_000)
                ),
                "bad-channel",
            ),
            (
                format!("{{\"op\":\"name\",\"name\":\"{}\"}}", "a".repeat(100_000)),
                "bad-name",
            ),
        ];
        let mut client = hub.client(Encoding::Frame);
        for _ in 0..20 {
            for (body, code) in &cases {
                client.socket().send(frame(body.as_bytes()));
                let reply = client.reply("bad JSON");
                let (actual, message) = reply.error();
                assert_eq!(actual, *code, "{}", &body[..60]);
                assert!(
                    message.len() < 300,
                    "the error must not echo the input, but has {} bytes",
                    message.len()
                );
            }
        }
        client.call("ping").ok();
    });
}

#[test]
fn random_input_never_hangs_connection() {
    let hub = Hub::start();
    run_attack(&hub, MEMORY_SLACK, |hub| {
        // Xorshift with a fixed seed, so that the input is reproducible.
        let mut state = 0x9e37_79b9_7f4a_7c15u64;
        let mut next = || {
            state ^= state << 13;
            state ^= state >> 7;
            state ^= state << 17;
            state
        };
        for round in 0..300 {
            let length = 1 + next() as usize % 3000;
            let mut noise: Vec<u8> = (0..length).map(|_| next() as u8).collect();
            // The first byte selects the encoding, so also try prefixes that select JSON lines and
            // length-prefixed frames.
            match round % 3 {
                0 => {}
                1 => noise[0] = b'{',
                _ => noise[..4.min(length)].copy_from_slice(&[0, 0, 0, 9][..4.min(length)]),
            }
            let mut socket = hub.socket();
            let _ = socket.try_send(&noise);
            let _ = socket.stream().shutdown(std::net::Shutdown::Write);
            socket.read_to_end(); // fails the test unless the hub closes the connection
        }
    });
    wait::until("all other clients to be removed", || {
        (hub.stat("clients") == 1).then_some(())
    });
}

#[test]
#[ignore = "slow system test"]
fn every_invalid_command_in_flood_gets_error() {
    wait::allow_long_operations();
    let hub = Hub::start();
    run_attack(&hub, MEMORY_SLACK, |hub| {
        let mut socket = hub.socket();
        let reader = socket.stream().try_clone().unwrap();
        let error_counter = std::thread::spawn(move || {
            use std::io::BufRead;
            std::io::BufReader::new(reader)
                .lines()
                .map_while(Result::ok)
                .filter(|l| l.starts_with("error "))
                .count()
        });
        for _ in 0..200 {
            socket.send("xyzzy\npublish\nname -\n\u{7f}\nsubscribe a..b\n".repeat(20));
        }
        socket.shutdown_write();
        assert_eq!(error_counter.join().unwrap(), 20_000);
    });
}

#[test]
fn connection_that_sends_no_command_times_out() {
    let hub = hub::builder().args(["--idle-timeout", "1s"]).start();
    run_attack(&hub, MEMORY_SLACK, |hub| {
        let silent: Vec<Socket> = (0..20).map(|_| hub.socket()).collect();
        // Trickling bytes that never complete a command does not reset the timeout.
        let started = Instant::now();
        let mut trickling = hub.socket();
        trickling
            .stream()
            .set_read_timeout(Some(Duration::from_millis(100)))
            .unwrap();
        loop {
            assert!(
                started.elapsed() < wait::DEFAULT_TIMEOUT,
                "the connection was never closed"
            );
            if trickling.try_send("x").is_err()
                || trickling
                    .line_within(Duration::from_millis(100))
                    .is_some_and(|l| l.is_none_or(|l| l.starts_with("* closing")))
            {
                break;
            }
        }
        let elapsed = started.elapsed();
        assert!(
            elapsed > Duration::from_millis(900),
            "disconnected after {elapsed:?}"
        );

        for mut socket in silent {
            let lines = socket.read_lines_to_end();
            assert!(
                lines
                    .last()
                    .is_some_and(|l| l.starts_with("* closing: timeout: ")),
                "{lines:?}"
            );
        }

        let mut idle_subscriber = hub.client(Encoding::Json);
        idle_subscriber.call("subscribe ops").ok();
        let mut idle_publisher = hub.client(Encoding::Frame);
        idle_publisher.call("ping").ok();
        // After its first command, a client may stay idle indefinitely. Wait for twice the timeout.
        assert_eq!(
            idle_subscriber
                .socket()
                .line_within(Duration::from_millis(2200)),
            None
        );
        idle_publisher.call("publish ops hi").ok();
        assert_eq!(idle_subscriber.event().get("data"), "hi");
    });
}
