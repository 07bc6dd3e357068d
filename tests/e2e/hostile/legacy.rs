//! Attacks on the listeners for the legacy protocols: random bytes, false length prefixes, trickled
//! input, resets and too many clients. Clients on the regular port must be unaffected.

use crate::hostile::{MEMORY_SLACK, run_attack};
use hubbub_tests::{Hub, Socket, hub, noise, wait};

const PROTOCOLS: [&str; 3] = ["blob", "fleet", "points"];

fn with_legacy(options: &[&str]) -> Hub {
    let listeners = PROTOCOLS
        .iter()
        .flat_map(|protocol| ["--legacy".to_owned(), format!("{protocol}=127.0.0.1:0")]);
    hub::builder()
        .args(listeners)
        .args(options.iter().copied())
        .start()
}

#[test]
fn random_input_affects_only_its_own_connection() {
    let hub = with_legacy(&["--idle-timeout", "2s"]);
    run_attack(&hub, MEMORY_SLACK, |hub| {
        for round in 0..100 {
            for protocol in PROTOCOLS {
                let mut socket = hub.legacy(protocol);
                let _ = socket.try_send(noise(
                    round * 7 + protocol.len() as u64,
                    1 + (round as usize * 37) % 4_000,
                ));
                socket.shutdown_write();
                socket.read_to_end();
            }
            // The first byte selects length-prefixed framing, and the body is garbage.
            let mut socket = hub.socket();
            let mut frame = b"\0\0\0\x40{\"name\":\"open-req\",\"data\":".to_vec();
            frame.extend(noise(round, 200));
            let _ = socket.try_send(frame);
            socket.shutdown_write();
            socket.read_to_end();
        }
    });
}

#[test]
fn declared_blob_length_is_not_preallocated() {
    crate::hostile::raise_descriptor_limit();
    let hub = with_legacy(&[]);
    run_attack(&hub, MEMORY_SLACK, |hub| {
        let incomplete: Vec<Socket> = (0..400)
            .map(|_| {
                let mut socket = hub.legacy("blob");
                socket.send((1_u32 << 20).to_le_bytes());
                socket.send(b"{\"palindrome\": \"");
                socket
            })
            .collect();
        let mut other = hub.legacy("blob");
        other.send("{\"factor\": 75}");
        assert_eq!(other.expect_line(), "[3, 5, 5]");
        drop(incomplete);
    });
}

#[test]
fn trickled_input_does_not_reset_idle_timeout() {
    let hub = with_legacy(&["--idle-timeout", "2s"]);
    run_attack(&hub, MEMORY_SLACK, |hub| {
        let mut trickling = hub.legacy("blob");
        // Send single bytes that never complete a request.
        wait::until("the connection to be closed", || {
            trickling.try_send("[").err()
        });
        // The `points` protocol sends a response of 81 bytes and closes the connection.
        assert_eq!(hub.legacy("points").read_to_end().len(), 81);
    });
}

#[test]
fn reset_storm_leaks_no_clients() {
    crate::hostile::raise_descriptor_limit();
    let hub = with_legacy(&[]);
    run_attack(&hub, MEMORY_SLACK, |hub| {
        for _ in 0..300 {
            for protocol in PROTOCOLS {
                hub.legacy(protocol).reset();
            }
        }
        // Only the two connections of `run_attack` and the one that fetches the stats remain.
        wait::until("the reset clients to be removed", || {
            (hub.stat("clients") <= 3).then_some(())
        });
    });
}

#[test]
fn connection_over_client_limit_is_closed_silently() {
    let hub = with_legacy(&["--max-clients", "6"]);
    run_attack(&hub, MEMORY_SLACK, |hub| {
        let held: Vec<Socket> = (0..6).map(|_| hub.legacy("fleet")).collect();
        assert_eq!(hub.legacy("fleet").read_to_end(), b"");
        assert_eq!(hub.legacy("points").read_to_end(), b"");
        drop(held);
    });
    wait::until("a client slot to become free", || {
        (hub.legacy("points").read_to_end().len() == 81).then_some(())
    });
}
