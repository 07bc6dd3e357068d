//! Connection floods, resets, the client limit, and dead TCP peers.

use crate::hostile::{MEMORY_SLACK, raise_descriptor_limit, run_attack};
use hubbub_tests::{Encoding, Hub, Socket, hub, wait};
use std::time::{Duration, Instant};

#[test]
fn server_survives_connection_flood() {
    let hub = Hub::start();
    run_attack(&hub, MEMORY_SLACK, |hub| {
        std::thread::scope(|scope| {
            for _ in 0..4 {
                scope.spawn(|| {
                    for _ in 0..500 {
                        // Ignore errors: ephemeral ports may run out briefly.
                        drop(Socket::try_connect(hub.addr()));
                    }
                });
            }
        });
        wait::until("the flood's clients to be removed", || {
            (hub.stat("clients") <= 3).then_some(())
        });
    });
    // Logging is limited to ten lines per second, rather than one per connection.
    let logged = hub.log().len();
    assert!(logged < 100_000, "{logged} bytes were logged");
}

#[test]
fn server_survives_reset_storm() {
    let hub = Hub::start();
    run_attack(&hub, MEMORY_SLACK, |hub| {
        let mut writer = hub.client(Encoding::Json);
        for n in 0..500 {
            let mut socket = hub.socket();
            match n % 4 {
                0 => {}
                1 => socket.send("subscribe storm\n"),
                2 => socket.send("{\"op\":\"subscribe\",\"channel\":\"storm\"}\n{\"op\":\"pub"),
                _ => socket.send("subscribe storm\nclients all\nhelp\nhelp\n"),
            }
            socket.reset();
            writer.call("publish storm boom").ok();
        }
        wait::until("the reset clients to be removed", || {
            (hub.stat("clients") <= 4).then_some(())
        });
        assert_eq!(writer.call("who storm").rows().len(), 0);
    });
}

#[test]
fn client_limit_rejects_only_new_connections() {
    let hub = hub::builder().args(["--max-clients", "20"]).start();
    let mut clients: Vec<_> = (0..20).map(|_| hub.client(Encoding::Json)).collect();
    for client in &mut clients {
        client.call("ping").ok();
    }

    for _ in 0..50 {
        let mut rejected = hub.socket();
        let output = rejected.read_lines_to_end().join("\n");
        assert!(
            output.contains("too-many") && output.contains("20"),
            "{output:?}"
        );
    }
    for client in &mut clients {
        client.call("ping").ok();
    }

    let mut last = clients.pop().unwrap();
    last.call("close").ok();
    assert_eq!(last.next_event(), None);
    let mut next = wait::until("the freed slot to be usable", || {
        let mut socket = hub.socket();
        socket.send("ping\n");
        (socket.expect_line() == "ok pong").then_some(socket)
    });

    next.send("stats\n");
    let stat_line = std::iter::repeat_with(|| next.expect_line())
        .find(|l| l.contains("clients_refused"))
        .unwrap();
    let count: u64 = stat_line.rsplit(' ').next().unwrap().parse().unwrap();
    assert!(count >= 50, "{stat_line}");
}

#[test]
fn flood_beyond_client_limit_spares_existing_clients() {
    raise_descriptor_limit();
    let hub = hub::builder().args(["--max-clients", "50"]).start();
    run_attack(&hub, MEMORY_SLACK, |hub| {
        let deadline = Instant::now() + Duration::from_secs(3);
        let mut held = Vec::new();
        while Instant::now() < deadline {
            held.extend((0..100).filter_map(|_| Socket::try_connect(hub.addr()).ok()));
            held.drain(..held.len().saturating_sub(300));
        }
        drop(held);
        wait::until("new clients to be accepted again", || {
            let mut socket = Socket::try_connect(hub.addr()).ok()?;
            socket.try_send("ping\n").ok()?;
            (socket.line()? == "ok pong").then_some(())
        });
    });
}

#[test]
fn tcp_keepalive_is_enabled() {
    let hub = Hub::start();
    let mut client = hub.client(Encoding::Json);
    client.call("ping").ok();
    // A dead peer cannot be simulated here, so inspect the keepalive timer in /proc/net/tcp.
    let local = proc_net_addr(hub.addr());
    let remote = proc_net_addr(client.socket().local_addr());
    let keepalive = wait::until("the connection's keep-alive timer", || {
        let table = std::fs::read_to_string("/proc/net/tcp").unwrap();
        let row = table
            .lines()
            .find(|l| l.contains(&format!("{local} {remote}")))?;
        let timer = row.split_whitespace().nth(5)?.to_owned();
        // Timer type 02 is the keepalive timer. It is followed by the remaining ticks in hex.
        timer.starts_with("02:").then_some(timer)
    });
    let ticks = u64::from_str_radix(&keepalive[3..], 16).unwrap();
    let seconds = ticks / rustix::param::clock_ticks_per_second();
    assert!(
        seconds <= 60,
        "the first keepalive probe is due in {seconds} s"
    );
}

/// Formats an address as in /proc/net/tcp.
fn proc_net_addr(addr: std::net::SocketAddr) -> String {
    let std::net::IpAddr::V4(ip) = addr.ip() else {
        panic!("{addr} is not IPv4")
    };
    format!(
        "{:08X}:{:04X}",
        u32::from_le_bytes(ip.octets()),
        addr.port()
    )
}

#[test]
fn full_server_tells_an_http_sender_to_retry() {
    let hub = hub::builder().args(["--max-clients", "1"]).start();
    let _operator = hub.operator();
    // The server waits only briefly for a request before it answers in its own protocol.
    let response = hubbub_tests::wait::until("an HTTP response", || {
        let mut socket = hub.socket();
        socket.send("POST /ops HTTP/1.1\r\nHost: localhost\r\n\r\n");
        let response = String::from_utf8(socket.read_to_end()).unwrap();
        response.starts_with("HTTP/1.1 503").then_some(response)
    });
    assert!(response.contains("Retry-After: 5\r\n"), "{response}");
}
