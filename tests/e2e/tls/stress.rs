//! TLS under load, with slow consumers and with hostile clients.

use crate::tls::{fingerprint, self_signed_certificate, self_signed_hub, session};
use futures::StreamExt;
use futures::executor::block_on;
use futures::future::join_all;
use hubbub_client::{Delivery, Options};
use hubbub_tests::{Canary, Encoding, Hub, Socket, wait};
use rustls::{ClientConnection, StreamOwned};
use std::io::{Read, Write};
use std::net::TcpStream;
use std::time::Duration;

#[test]
#[ignore = "slow system test"]
fn two_hundred_clients_receive_all_messages_in_order() {
    wait::allow_long_operations();
    const CLIENTS: usize = 200;
    const MESSAGES: u64 = 300;
    let hub = self_signed_hub([]);
    let options = Options::new(format!("tls://{}", hub.addr()))
        .fingerprint(fingerprint(&hub).parse().unwrap());
    // Allow a long timeout, because all handshakes share one thread on each side.
    let options = options.connect_timeout(wait::DEFAULT_TIMEOUT);
    block_on(async {
        let clients = join_all((0..CLIENTS).map(|_| options.clone().connect())).await;
        let clients: Vec<_> = clients.into_iter().map(Result::unwrap).collect();
        let mut subscriptions = Vec::new();
        for client in &clients {
            subscriptions.push(client.subscribe(["crowd"]).await.unwrap());
        }
        let publishing = async {
            for n in 0..MESSAGES {
                clients[n as usize % CLIENTS]
                    .publish("crowd", "x".repeat(n as usize * 7))
                    .await
                    .unwrap();
            }
        };
        let receiving = join_all(subscriptions.iter_mut().map(|subscription| async {
            for expected in 1..=MESSAGES {
                match subscription.next().await {
                    Some(Delivery::Message(message)) => assert_eq!(message.seq.get(), expected),
                    other => panic!("expected message {expected}, got {other:?}"),
                }
            }
        }));
        futures::join!(publishing, receiving);
    });
}

/// Connects a TLS subscriber with a small socket receive buffer.
fn subscriber(hub: &Hub) -> StreamOwned<ClientConnection, TcpStream> {
    let socket = hub.socket();
    socket.shrink_receive_buffer();
    let mut stream = StreamOwned::new(
        session(&self_signed_certificate(hub), None),
        socket.stream().try_clone().unwrap(),
    );
    stream.write_all(b"subscribe flood\n").unwrap();
    stream.read_exact(&mut [0; 3]).unwrap();
    stream
}

/// Publishes `messages` messages of 50 kB each.
///
/// Choose a count that overflows the kernel's socket buffers but stays below `--max-queue`.
fn flood(hub: &Hub, messages: usize) {
    let mut writer = hub.client(Encoding::Json);
    let payload = "x".repeat(50_000);
    for _ in 0..messages {
        writer.call(&format!("publish flood {payload}")).ok();
    }
}

#[test]
fn stalled_reader_is_disconnected() {
    let hub = self_signed_hub(["--stall-timeout", "1s"]);
    let _stalled = subscriber(&hub);
    flood(&hub, 120);
    wait::until("the slow consumer to be disconnected", || {
        (hub.stat("slow_consumers") == 1).then_some(())
    });
}

#[test]
fn slow_but_progressing_reader_stays_connected() {
    const MESSAGES: usize = 80;
    let hub = self_signed_hub(["--stall-timeout", "2s"]);
    let mut slow = subscriber(&hub);
    slow.sock
        .set_read_timeout(Some(wait::DEFAULT_TIMEOUT))
        .unwrap();
    // Read concurrently, because publishing may itself take longer than the stall timeout.
    let reader = std::thread::spawn(move || {
        // Reading 4 MB takes about 5 s, which exceeds the stall timeout. Each pause is far shorter
        // than the timeout.
        let mut buffer = vec![0; 40_000];
        let mut bytes_read = 0;
        while bytes_read < MESSAGES * 50_000 {
            bytes_read += slow.read(&mut buffer).unwrap();
            std::thread::sleep(Duration::from_millis(20));
        }
        slow
    });
    flood(&hub, MESSAGES);
    let _slow = reader.join().unwrap();
    assert_eq!(hub.stat("slow_consumers"), 0);
}

/// Returns an encoded ClientHello.
fn client_hello(hub: &Hub) -> Vec<u8> {
    let mut bytes = Vec::new();
    session(&self_signed_certificate(hub), None)
        .write_tls(&mut bytes)
        .unwrap();
    bytes
}

#[test]
fn unfinished_handshakes_time_out() {
    let hub = self_signed_hub(["--idle-timeout", "1s"]);
    let hello = client_hello(&hub);
    for length in [hello.len(), hello.len() / 2] {
        let mut socket = hub.socket();
        socket.send(&hello[..length]);
        socket.read_to_end();
    }
}

#[test]
fn unfinished_handshakes_are_cheap() {
    const CONNECTIONS: usize = 400;
    let hub = self_signed_hub(["--idle-timeout", "60s"]);
    let hello = client_hello(&hub);
    let canary = Canary::start(&hub);
    let before = hub.process().rss();
    let sockets: Vec<Socket> = (0..CONNECTIONS)
        .map(|n| {
            let mut socket = hub.socket();
            // Half of the clients send a complete ClientHello and then stall.
            socket.send(
                &hello[..if n % 2 == 0 {
                    hello.len()
                } else {
                    hello.len() / 2
                }],
            );
            socket
        })
        .collect();

    wait::until("all connections to be accepted", || {
        (hub.stat("clients") >= CONNECTIONS as u64).then_some(())
    });
    let per_connection = hub.process().rss().saturating_sub(before) / CONNECTIONS as u64;
    assert!(
        per_connection < 64 << 10,
        "each connection uses {per_connection} bytes"
    );
    drop(sockets);
    wait::until("all connections to close", || {
        (hub.stat("clients") <= 4).then_some(())
    });
    canary.assert_healthy();
}

#[test]
fn malformed_handshakes_are_rejected() {
    let hub = self_signed_hub([]);
    let canary = Canary::start(&hub);
    let hello = client_hello(&hub);
    let mut corrupt_hello = hello.clone();
    corrupt_hello[60..].reverse();
    let oversized_record = [&[0x16, 3, 1, 0xff, 0xff][..], &[7; 70_000]].concat();
    let oversized_handshake = [
        &[0x16, 3, 1, 0x40, 0, 1, 0xff, 0xff, 0xff][..],
        &[0; 20_000],
    ]
    .concat();
    for bytes in [
        &b"\x16garbage, and more of it\n"[..],
        &corrupt_hello,
        &oversized_record,
        &oversized_handshake,
    ] {
        let mut socket = hub.socket();
        // The server may close the connection before the write completes.
        let _ = socket.try_send(bytes);
        let _ = socket.try_send(bytes);
        let response = socket.read_to_end();
        // The response is a TLS alert (0x15), or nothing if the connection was reset.
        assert!(response.is_empty() || response[0] == 0x15, "{response:?}");
    }

    // A client that closes in the middle of the handshake.
    let mut socket = hub.socket();
    socket.send(&hello[..100]);
    socket.shutdown_write();
    socket.read_to_end();
    canary.assert_healthy();
    wait::until("all connections to close", || {
        (hub.stat("clients") <= 2).then_some(())
    });
}
