//! CPU-heavy requests must not delay other clients.

use crate::hostile::{MEMORY_SLACK, run_attack};
use hubbub_tests::{Encoding, Hub, Socket, hub, wait};
use serde_json::json;
use std::time::Instant;

/// The most expensive request allowed: the 1,000,000th Fibonacci number.
const HEAVY_REQUEST: &str = "{\"op\":\"request\",\"id\":\"x\",\"service\":\"fibonacci\",\
                             \"data\":1000000,\"timeout_ms\":3600000}\n";

#[test]
fn light_requests_overtake_running_heavy_request() {
    let hub = hub::builder().args(["--workers", "1"]).start();
    run_attack(&hub, MEMORY_SLACK, |hub| {
        let mut light_client = hub.client(Encoding::Json);
        light_client.call("subscribe ops").ok();
        let mut attackers: Vec<Socket> = (0..4).map(|_| hub.socket()).collect();
        for attacker in &mut attackers {
            attacker.send(HEAVY_REQUEST.repeat(100));
        }

        // If light requests had to wait for the single worker, a heavy request would complete
        // during every iteration.
        wait::until("an iteration in which no heavy request completes", || {
            let open = hub.stat("requests_open");
            light_client.call("publish ops hi").ok();
            light_client.event();
            assert_eq!(
                light_client.call("request palindrome abba").ok(),
                "palindrome: true"
            );
            (open > 200 && hub.stat("requests_open") == open).then_some(())
        });
        let line = attackers[0].expect_line();
        assert!(
            line.starts_with(r#"{"re":"x","ok":{"data":19532821287"#),
            "{line:.60}"
        );
    });
    wait::until("the open requests to be dropped", || {
        (hub.stat("requests_open") == 0).then_some(())
    });
}

/// Checks that a heavy request from another client is served before the attacker's backlog.
fn assert_overtakes_backlog(hub: &Hub) {
    let request = json!({
        "op": "request",
        "id": 1,
        "service": "fibonacci",
        "data": 5000,
        "timeout_ms": 3_600_000,
    });
    // Use a raw socket, because the harness's client cannot parse a number this large.
    let mut socket = hub.socket();
    socket.send(format!("{request}\n"));
    let line = socket.expect_line();
    assert!(line.starts_with(r#"{"re":1,"ok":"#), "{line:.60}");
    assert!(
        hub.stat("requests_open") > 1_000,
        "the backlog was served first"
    );
}

#[test]
fn heavy_request_flood_leaves_capacity_for_others() {
    let hub = hub::builder().args(["--workers", "1"]).start();
    run_attack(&hub, MEMORY_SLACK, |hub| {
        let mut flood = hub.socket();
        let started = Instant::now();
        flood.send(HEAVY_REQUEST.repeat(11_000));
        // One caller may fill only half of the server's request slots, so the rest of the flood is
        // rejected. A few more are accepted as earlier requests complete.
        let rejected = (0..11_000 - 8_500)
            .map(|_| flood.expect_line())
            .filter(|line| line.contains(r#""code":"too-many""#))
            .count();
        assert!(rejected > 2_200, "only {rejected} were rejected");
        println!(
            "11,000 heavy requests were accepted or rejected in {:?}",
            started.elapsed()
        );
        assert_overtakes_backlog(hub);
    });
    wait::until("the open requests to be dropped", || {
        (hub.stat("requests_open") == 0).then_some(())
    });
}

#[test]
fn connections_from_one_host_share_request_quota() {
    wait::allow_long_operations();
    crate::hostile::raise_descriptor_limit();
    let hub = hub::builder()
        .args(["--workers", "1", "--legacy", "blob=127.0.0.1:0"])
        .start();
    // Each connection holds buffers and a pending request.
    let max_growth = MEMORY_SLACK + (64 << 20);
    run_attack(&hub, max_growth, |hub| {
        let flood: Vec<Socket> = (0..4_500)
            .map(|_| {
                let mut socket = hub.legacy("blob");
                socket.send("{\"fibonacci\": 1000000}\n");
                socket
            })
            .collect();
        wait::until("the host to fill its request slots", || {
            (hub.stat("requests_open") > 2_000).then_some(())
        });
        assert_overtakes_backlog(hub);
        drop(flood);
    });
    wait::until("the open requests to be dropped", || {
        (hub.stat("requests_open") == 0).then_some(())
    });
}
