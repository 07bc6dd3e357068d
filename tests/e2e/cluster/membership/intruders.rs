//! Unauthenticated traffic on the peer port gets no response and does not affect the cluster.

use crate::cluster::{report_time, sys_events};
use hubbub_tests::cluster::wait_converged;
use hubbub_tests::{Canary, Cluster, Encoding, Socket, hub, noise, wait};
use std::collections::VecDeque;
use std::net::UdpSocket;
use std::time::{Duration, Instant};

/// The allowed RSS growth in bytes, for pending handshakes, buffers and allocator overhead.
const MAX_RSS_GROWTH: u64 = 32 << 20;

#[test]
fn unauthenticated_peer_connections_get_no_response() {
    let mut cluster = Cluster::joined(2);
    // The canary is a well-behaved client that must see no loss or long delay.
    let canary = Canary::start(cluster.hub(0));
    let before = cluster.hub(0).process().rss();
    let attacks: Vec<(&str, Vec<u8>)> = vec![
        ("nothing", Vec::new()),
        ("one byte", vec![0]),
        ("half a length prefix", vec![0, 0]),
        ("only a length prefix", vec![0, 0, 1, 0]),
        (
            "a huge length",
            [&[0xff; 4][..], &noise(1, 1 << 16)].concat(),
        ),
        (
            "another huge length",
            [&[0x7f, 0xff, 0xff, 0xff][..], &noise(2, 1 << 16)].concat(),
        ),
        (
            "half a message",
            [&[0, 0, 2, 0][..], &noise(3, 0x100)].concat(),
        ),
        (
            "a whole message of noise",
            [&[0, 0, 2, 0][..], &noise(4, 0x200)].concat(),
        ),
        (
            "a version and noise",
            [&[0, 0, 2, 0, 1][..], &noise(5, 0x1ff)].concat(),
        ),
        ("zeros", vec![0; 1 << 16]),
        ("noise", noise(6, 1 << 16)),
        ("plain text", b"an HTTP request".to_vec()),
        ("a command", b"clients\nquit\n".to_vec()),
        (
            "a frame",
            hubbub_tests::client::codec::frame(br#"{"op":"ping","id":1}"#),
        ),
    ];

    let started = Instant::now();
    let mut sockets: Vec<(&str, Socket)> = Vec::new();
    for (label, bytes) in &attacks {
        let mut socket = Socket::connect(cluster.hub(0).peer_addr());
        // The server may close the connection before the write completes.
        let _ = socket.try_send(bytes);
        sockets.push((label, socket));
    }
    // Far more than the limit of concurrent handshakes.
    let idle: Vec<Socket> = (0..400)
        .filter_map(|_| Socket::try_connect(cluster.hub(0).peer_addr()).ok())
        .collect();

    for (label, mut socket) in sockets {
        let response = socket.read_to_end();
        assert!(response.is_empty(), "{label} got a response: {response:?}");
    }
    for mut socket in idle {
        assert!(socket.read_to_end().is_empty());
    }
    report_time("closing all intruders", started.elapsed());

    let growth = cluster.hub(0).process().peak_rss().saturating_sub(before);
    assert!(growth < MAX_RSS_GROWTH, "grew by {} KiB", growth >> 10);
    canary.assert_healthy();
    cluster.push(cluster.builder_for(2).start());
    cluster.wait_joined();
}

#[test]
fn idle_connections_do_not_prevent_peer_from_joining() {
    let mut cluster = Cluster::start(1);
    let addr = cluster.hub(0).peer_addr();
    std::thread::scope(|scope| {
        let mut idle: VecDeque<Socket> = (0..60).flat_map(|_| Socket::try_connect(addr)).collect();
        let joining = scope.spawn(|| {
            cluster.push(cluster.builder_for(1).start());
            cluster.wait_joined();
        });
        // Keep replacing the idle connections before they time out, so that the joining server
        // cannot succeed just by waiting for a free handshake slot.
        while !joining.is_finished() {
            idle.extend(Socket::try_connect(addr));
            idle.pop_front();
            std::thread::sleep(Duration::from_millis(10));
        }
    });
}

#[test]
#[ignore = "slow system test"]
fn invalid_datagrams_are_ignored() {
    const PACKETS: u64 = 20_000;
    let cluster = Cluster::joined(2);
    let mut watcher = cluster.client(1, Encoding::Json);
    watcher.call("subscribe $sys.server.*").ok();
    let canary = Canary::start(cluster.hub(0));
    let before = cluster.hub(0).process().rss();
    let socket = UdpSocket::bind("127.0.0.1:0").unwrap();
    socket.connect(cluster.hub(0).peer_addr()).unwrap();

    let start = Instant::now();
    for n in 0..PACKETS {
        let length = match n % 10 {
            0 => 0,
            1 => 1_401 + (n as usize * 7) % 8_000,
            2 => 65_000,
            _ => (n as usize * 31) % 1_400,
        };
        let mut packet = noise(n, length);
        if let Some(version) = packet.first_mut()
            && n % 3 == 0
        {
            *version = 1; // the supported protocol version
        }
        let _ = socket.send(&packet);
    }

    canary.assert_healthy();
    let growth = cluster.hub(0).process().peak_rss().saturating_sub(before);
    assert!(growth < MAX_RSS_GROWTH, "grew by {} KiB", growth >> 10);
    socket.set_nonblocking(true).unwrap();
    let response = socket.recv(&mut [0; 2_000]);
    assert!(
        response.is_err(),
        "invalid datagrams must get no response: {response:?}"
    );
    let warnings = cluster
        .hub(0)
        .log()
        .matches("cannot decrypt a packet")
        .count();
    let minutes = start.elapsed().as_secs() as usize / 60;
    assert!(
        (1..=1 + minutes).contains(&warnings),
        "expected one warning per minute, got {warnings}"
    );
    cluster.wait_joined();
    watcher.assert_no_events();
}

#[test]
fn replayed_datagrams_do_not_revive_dead_server() {
    let mut cluster = Cluster::joined(2);
    let mut watcher = cluster.client(1, Encoding::Json);
    watcher.call("subscribe $sys.server.*").ok();
    // Capture valid datagrams by pointing a server's `--join` at our own socket.
    let capture_socket = UdpSocket::bind("127.0.0.1:0").unwrap();
    capture_socket
        .set_read_timeout(Some(wait::DEFAULT_TIMEOUT))
        .unwrap();
    let join = capture_socket.local_addr().unwrap().to_string();
    let mut victim = hub::builder()
        .name("victim")
        .args(["--join", &join])
        .start();
    let mut packets: Vec<Vec<u8>> = Vec::new();
    let mut buffer = [0; 2_000];
    while packets.len() < 3 {
        let length = capture_socket.recv(&mut buffer).unwrap();
        packets.push(buffer[..length].to_vec());
    }

    victim.process().signal(rustix::process::Signal::KILL);
    victim.wait_exit();
    for _ in 0..200 {
        for packet in &packets {
            capture_socket
                .send_to(packet, cluster.hub(0).peer_addr())
                .unwrap();
        }
    }
    // The first replayed datagram may be accepted, so the killed server may appear alive until
    // failure detection marks it down.
    wait::until("the killed server to be down or unlisted", || {
        let servers = cluster.client(1, Encoding::Json).call("servers").json()["servers"].clone();
        servers
            .as_array()
            .unwrap()
            .iter()
            .all(|server| server["name"] != "victim" || server["state"] == "down")
            .then_some(())
    });
    for packet in packets.iter().cycle().take(300) {
        capture_socket
            .send_to(packet, cluster.hub(0).peer_addr())
            .unwrap();
    }
    wait_converged(&[cluster.hub(0), cluster.hub(1)], wait::DEFAULT_TIMEOUT);
    // Start another server. Its join triggers gossip, which would spread any remaining record of
    // the killed server.
    cluster.push(cluster.builder_for(2).start());
    cluster.wait_joined();

    let events = sys_events(&mut watcher);
    let joined = events
        .iter()
        .filter(|event| *event == "$sys.server.joined victim")
        .count();
    let down = events
        .iter()
        .filter(|event| *event == "$sys.server.down victim")
        .count();
    assert!(joined <= 1 && down == joined, "{events:?}");
}
