//! Heavy requests: whoever has the hub compute as much as it lets does not get in the way of others.

use crate::{endure, SLACK};
use hubbub_tests::{hub, wait, Encoding, Hub, Socket};
use serde_json::json;
use std::time::Instant;

/// The most that a client may ask for: the Fibonacci number of 1,000,000.
const HEAVY: &str =
    "{\"op\":\"request\",\"id\":\"x\",\"service\":\"fibonacci\",\"data\":1000000,\"timeout_ms\":3600000}\n";

#[test]
fn light_requests_overtake_a_running_heavy_request() {
    let hub = hub::builder().args(["--workers", "1"]).start();
    endure(&hub, SLACK, |hub| {
        let mut bystander = hub.client(Encoding::Json);
        bystander.ask("subscribe ops").ok();
        let mut attackers: Vec<Socket> = (0..4).map(|_| hub.socket()).collect();
        for attacker in &mut attackers {
            attacker.send(HEAVY.repeat(100));
        }

        // If light work waited for the worker, a heavy request would complete during every round.
        wait::until("a round in which no heavy request completes", || {
            let open = hub.stat("requests_open");
            bystander.ask("publish ops hi").ok();
            bystander.event();
            assert_eq!(bystander.ask("request palindrome abba").ok(), "palindrome: true");
            (open > 200 && hub.stat("requests_open") == open).then_some(())
        });
        let line = attackers[0].must_line();
        assert!(line.starts_with(r#"{"re":"x","ok":{"data":19532821287"#), "{line:.60}");
    });
    wait::until("the work to be forgotten", || (hub.stat("requests_open") == 0).then_some(()));
}

/// Checks that another client's heavy request overtakes the backlog.
fn assert_gets_a_turn(hub: &Hub) {
    let request =
        json!({"op": "request", "id": 1, "service": "fibonacci", "data": 5000, "timeout_ms": 3_600_000});
    // The harness cannot parse a number of this size.
    let mut socket = hub.socket();
    socket.send(format!("{request}\n"));
    let line = socket.must_line();
    assert!(line.starts_with(r#"{"re":1,"ok":"#), "{line:.60}");
    assert!(hub.stat("requests_open") > 1_000, "the backlog was served first");
}

#[test]
fn a_flood_of_heavy_requests_is_refused_and_leaves_room_for_others() {
    let hub = hub::builder().args(["--workers", "1"]).start();
    endure(&hub, SLACK, |hub| {
        let mut flood = hub.socket();
        let started = Instant::now();
        flood.send(HEAVY.repeat(11_000));
        // Half of the places, and no more; what is done meanwhile makes room for few.
        let refused =
            (0..11_000 - 8_500).filter(|_| flood.must_line().contains(r#""code":"too-many""#)).count();
        assert!(refused > 2_200, "{refused} were refused");
        println!("11,000 heavy requests were taken or refused in {:?}", started.elapsed());
        assert_gets_a_turn(hub);
    });
    wait::until("the work to be forgotten", || (hub.stat("requests_open") == 0).then_some(()));
}

#[test]
fn a_host_with_a_connection_for_each_request_is_one_caller() {
    crate::many_descriptors();
    let hub = hub::builder().args(["--workers", "1", "--legacy", "blob=127.0.0.1:0"]).start();
    // Each of these connections has buffers, and a request in the ledger.
    let bound = SLACK + (64 << 20);
    endure(&hub, bound, |hub| {
        let flood: Vec<Socket> = (0..4_500)
            .map(|_| {
                let mut socket = hub.legacy("blob");
                socket.send("{\"fibonacci\": 1000000}\n");
                socket
            })
            .collect();
        wait::until("the host's places to be taken", || (hub.stat("requests_open") > 2_000).then_some(()));
        assert_gets_a_turn(hub);
        drop(flood);
    });
    wait::until("the work to be forgotten", || (hub.stat("requests_open") == 0).then_some(()));
}
