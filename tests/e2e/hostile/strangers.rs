//! Clients without a login have a small share of the memory and of the disk, and cannot stop paging.

use hubbub_tests::client::http;
use hubbub_tests::flood::{MAX_MEMORY, Victim};
use hubbub_tests::{Encoding, Hub, Socket, wait};
use std::net::Ipv4Addr;

const ATTACKER: Ipv4Addr = Ipv4Addr::new(127, 0, 0, 9);

fn unfinished_request() -> String {
    format!("GET / HTTP/1.1\r\nX-Note: {}", "a".repeat(15_000))
}

/// Opens connections from [`ATTACKER`] that send `bytes`, and waits until the hub has read them.
fn hold(hub: &Hub, count: usize, bytes: &str) -> Vec<Socket> {
    let open = |number| {
        let mut socket = Socket::connect_from(ATTACKER.into(), hub.addr()).unwrap();
        let _ = socket.try_send(bytes);
        if number % 20 == 19 {
            hub.client(Encoding::Text).call("ping").ok();
        }
        socket
    };
    (0..count).map(open).collect()
}

#[test]
#[ignore = "slow system test"]
fn flood_of_every_listener_stops_no_alert_and_no_monitor() {
    // Each of these few addresses holds more than the sender. Against very many, the outcome depends on
    // the speed of the machine, which the `latency` benchmark measures.
    for (addresses, rule) in [
        (1, None),
        (8, None),
        (1, Some("allow everyone status read")),
    ] {
        let victim = Victim::start();
        let mut operator = victim.hub.operator();
        if let Some(rule) = rule {
            operator.call(rule).ok();
        }
        victim.flood(addresses, || {
            victim.page("disk");
            operator.call("monitor add ops.backup every=1s").ok();
            victim.await_page("heartbeat");
            victim.hub.http("GET /v1/health/paging", &[], "").ok();
        });
        // With a rule, strangers may use their quota until the hub has noticed that they are gone.
        wait::until(&format!("the memory of {addresses} {rule:?}"), || {
            (victim.hub.stat("memory_bytes") < MAX_MEMORY / 4).then_some(())
        });
    }
}

#[test]
fn eviction_spares_other_addresses_and_authorized_connections() {
    let victim = Victim::start();
    let hub = &victim.hub;
    let mut operator = hub.operator();
    operator.call("allow everyone status read").ok();
    let connect = |line: &str| {
        let socket = Socket::connect_from(ATTACKER.into(), hub.addr()).unwrap();
        let mut client = hubbub_tests::Client::from_socket(socket, Encoding::Text);
        client.call(line).ok();
        client
    };
    let mut neighbor = connect(&format!("login {}", hub.token()));
    let mut reader = connect("subscribe status");
    // This is older than the attack, and as unfinished.
    let mut slow = hub.socket();
    slow.send("GET /v1/health HTTP/1.1\r\n");

    let before = hub.stat("memory_bytes");
    let mut held = hold(hub, 600, &unfinished_request());
    held[0].read_to_end();
    let growth = hub.stat("memory_bytes").saturating_sub(before);
    assert!(growth < MAX_MEMORY / 10, "grew by {} KiB", growth >> 10);

    slow.send("Host: localhost\r\n\r\n");
    http::read(&mut slow).ok();
    neighbor.call("publish status up").ok();
    assert!(reader.line().ends_with(" up"));
    victim.page("disk");
}

#[test]
fn requests_of_an_account_leave_the_reserve_to_alerts() {
    let victim = Victim::start();
    let mut operator = victim.hub.operator();
    let reply = operator.call("token create ann");
    let token = reply.json()["token"].as_str().unwrap();
    // No quota limits an admin, and each connection keeps the buffer of its large request.
    let request = format!(
        "GET /v1/ping HTTP/1.1\r\nHost: localhost\r\nAuthorization: Bearer {token}\r\nX-Note: {}\r\n\r\n",
        "a".repeat(15_000)
    );
    let _held = hold(&victim.hub, 1_200, &request);
    assert!(victim.hub.stat("memory_bytes") > MAX_MEMORY / 3);

    victim.page("disk");
    operator.call("monitor add ops.backup every=1s").ok();
    victim.await_page("heartbeat");
}

#[test]
#[ignore = "slow system test"]
fn paging_is_unhealthy_while_no_alert_could_open() {
    let hub = Hub::with(["--max-channels", "16"]);
    let mut operator = hub.operator();
    let health = |status| {
        wait::until("the paging health to change", || {
            (hub.http("GET /v1/health/paging", &[], "").status == status).then_some(())
        });
    };
    health(200);
    let mut hoarder = hub.operator();
    for number in 0..16 {
        hoarder.call(&format!("subscribe c{number}"));
    }
    assert_eq!(operator.call("alert open ops x").code(), "too-many");
    health(503);

    drop(hoarder);
    health(200);
    operator.call("alert open ops x").ok();
}
