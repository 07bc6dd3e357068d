//! A sustained flood of connections that never log in, on every listener of a hub that pages.

use crate::environment::receiver::Receiver;
use crate::{Hub, Socket, hub, process, wait};
use std::collections::VecDeque;
use std::io::Write;
use std::net::{IpAddr, Ipv4Addr, SocketAddr};
use std::sync::atomic::{AtomicBool, AtomicUsize, Ordering};
use std::thread;
use std::time::{Duration, Instant};

/// The hub's `--max-memory`, in bytes. Unchecked, 500 unfinished requests would use it up.
pub const MAX_MEMORY: u64 = 64 << 20;
/// The number of connections that the attacker keeps open.
const OPEN_CONNECTIONS: usize = 3_000;
const LISTENERS: [&str; 4] = ["http", "mqtt", "nats", "smtp"];
const LEGACY_LISTENERS: [&str; 3] = ["blob", "fleet", "points"];

/// A hub with accounts, whose alerts in `ops.>` page a webhook.
pub struct Victim {
    pub hub: Hub,
    receiver: Receiver,
    /// The header with which a program authenticates.
    authorization: String,
}

impl Victim {
    /// Starts the hub, with all kinds of listeners.
    pub fn start() -> Victim {
        process::raise_descriptor_limit();
        wait::allow_long_operations();
        let hub = hub::builder()
            .args(["--tls=self-signed", "--max-clients=10000"])
            .args([format!("--max-memory={MAX_MEMORY}")])
            .args(LISTENERS.map(|name| format!("--{name}=127.0.0.1:0")))
            .args(LEGACY_LISTENERS.map(|name| format!("--legacy={name}=127.0.0.1:0")))
            .start();
        let receiver = Receiver::start();
        let mut operator = hub.operator();
        operator.call("account add ann role=admin").ok();
        operator.call("account add probe can=write=ops.>").ok();
        let policy = format!("policy set ops channels=ops.> {}", receiver.url("pager"));
        operator.call(&policy).ok();
        let reply = operator.call("token create probe");
        let token = reply.json()["token"].as_str().expect("a token");
        Victim {
            authorization: format!("Authorization: Bearer {token}"),
            hub,
            receiver,
        }
    }

    /// Opens a critical alert on a new connection, and returns the time until its page has arrived.
    /// Panics if the alert is refused. Like a real sender, it connects again if it is evicted before
    /// its request is read: among many addresses, the hub cannot tell it from a stranger until then.
    pub fn page(&self, key: &str) -> Duration {
        let started = Instant::now();
        let request =
            format!("POST /v1/alert?action=open&channel=ops.db&priority=5&key={key}&text=x");
        let request = format!(
            "{request} HTTP/1.1\r\nHost: localhost\r\nContent-Length: 0\r\n{}\r\n\r\n",
            self.authorization
        );
        let status = (0..3).find_map(|_| {
            let mut socket = self.hub.socket();
            socket.try_send(&request).ok()?;
            socket.line().filter(|line| line.starts_with("HTTP/"))
        });
        assert_eq!(status.as_deref().map(str::trim), Some("HTTP/1.1 200 OK"));
        self.await_page(key);
        started.elapsed()
    }

    /// Waits for a page about the alert with this key.
    pub fn await_page(&self, key: &str) {
        while self.receiver.next("pager").json()["alert"]["key"] != key {}
    }

    /// Runs `work` during a flood from that many `addresses`, once it has reached its full size.
    /// Returns the result, and the number of connections that the attacker has opened.
    pub fn flood<T>(&self, addresses: u32, work: impl FnOnce() -> T) -> (T, usize) {
        /// Ends the flood even if `work` panics.
        struct StopOnDrop<'a>(&'a AtomicBool);
        impl Drop for StopOnDrop<'_> {
            fn drop(&mut self) {
                self.0.store(true, Ordering::Relaxed);
            }
        }

        let attacks = attacks(&self.hub);
        let (is_over, opened) = (AtomicBool::new(false), AtomicUsize::new(0));
        let output = thread::scope(|scope| {
            let _stop = StopOnDrop(&is_over);
            scope.spawn(|| {
                let mut sockets = VecDeque::new();
                for (number, (addr, bytes)) in (0..).zip(attacks.iter().cycle()) {
                    if is_over.load(Ordering::Relaxed) {
                        return;
                    }
                    let first = u32::from(Ipv4Addr::new(127, 1, 0, 1));
                    let source = Ipv4Addr::from(first + number % addresses);
                    sockets.extend(attack(source.into(), *addr, bytes));
                    sockets.drain(..sockets.len().saturating_sub(OPEN_CONNECTIONS));
                    opened.fetch_add(1, Ordering::Relaxed);
                    // A flood that saturates the CPU is out of scope.
                    thread::sleep(Duration::from_millis(1));
                }
            });
            wait::until("the flood to reach its size", || {
                (opened.load(Ordering::Relaxed) >= OPEN_CONNECTIONS).then_some(())
            });
            work()
        });
        (output, opened.into_inner())
    }
}

/// Connects, and sends as much of `bytes` as the socket takes without blocking.
fn attack(source: IpAddr, addr: SocketAddr, bytes: &[u8]) -> Option<Socket> {
    let socket = Socket::connect_from(source, addr).ok()?;
    socket.shrink_receive_buffer();
    socket.stream().set_nonblocking(true).ok()?;
    let _ = socket.stream().write(bytes);
    Some(socket)
}

/// Returns the address and the first bytes of each way to make a hub hold memory.
fn attacks(hub: &Hub) -> Vec<(SocketAddr, Vec<u8>)> {
    let padded = |start: &[u8], length: usize| [start, &vec![b'a'; length]].concat();
    let head = padded(b"GET / HTTP/1.1\r\nX-Note: ", 15_000);
    let second_head = [
        b"GET /v1/health HTTP/1.1\r\nHost: localhost\r\n\r\n",
        &head[..],
    ]
    .concat();
    let body = padded(
        b"POST /v1/pagerduty/ops HTTP/1.1\r\nHost: localhost\r\nContent-Length: 99999\r\n\r\n",
        60_000,
    );
    let unread = b"GET /v1/openapi.json HTTP/1.1\r\nHost: localhost\r\n\r\n".repeat(3);
    // A ClientHello of 65,000 bytes, of which three records arrive.
    let record = |start: &[u8]| {
        padded(
            &[b"\x16\x03\x01\x40\x00", start].concat(),
            16_384 - start.len(),
        )
    };
    let hello = [record(b"\x01\x00\xfd\xe8"), record(b""), record(b"")].concat();
    // An MQTT CONNECT of 65,535 bytes.
    let connect = padded(b"\x10\xff\xff\x03\x00\x04MQTT\x04", 60_000);

    let client_port = [
        Vec::new(),
        head.clone(),
        second_head,
        body,
        unread,
        hello,
        connect.clone(),
        padded(b"{\"op\":\"", 4_000),
        b"help all\n".repeat(20),
    ];
    let mut attacks = Vec::from_iter(client_port.map(|bytes| (hub.addr(), bytes)));
    let starts = [
        head,
        connect,
        padded(b"CONNECT {", 4_000),
        padded(b"EHLO ", 4_000),
    ];
    attacks.extend(
        LISTENERS
            .map(|name| hub.protocol_addr(name))
            .into_iter()
            .zip(starts),
    );
    attacks.extend(
        LEGACY_LISTENERS.map(|name| (hub.legacy_addr(name), padded(b"\0\0\x0f\xff", 4_000))),
    );
    attacks.push((hub.peer_addr(), padded(b"\0", 100)));
    attacks
}
