//! The largest and hostile NATS operations.

use super::{drain, Measure, Workload, BULK_LIMIT, LIMIT};
use crate::brokers::Nats;
use crate::{noise, wait, Encoding, Hub};

pub(super) const WORKLOADS: &[Workload] = &[
    Workload { name: "700 kB of binary data to 200 subscribers", limit: BULK_LIMIT, run: bulk },
    Workload { name: "5,000 small publishes to 200 queue groups", limit: LIMIT, run: groups },
    Workload { name: "50 clients that subscribe to 900 wildcards, and leave", limit: LIMIT, run: leaving },
    Workload { name: "escaped text to 4,000 subscriptions of four clients", limit: BULK_LIMIT, run: copies },
    Workload { name: "2,800 unanswered requests beside 1,000 subscriptions", limit: LIMIT, run: requests },
    Workload { name: "a message with 70,000 headers", limit: LIMIT, run: headers },
];

/// Waits until the hub has accepted all previous operations.
pub(super) fn flush(client: &mut Nats) {
    client.socket.send("PING\r\n");
    loop {
        match client.socket.must_line().trim_end() {
            "PONG" => return,
            "PING" => client.socket.send("PONG\r\n"),
            line => assert!(line.starts_with("INFO"), "{line}"),
        }
    }
}

fn subscribers(hub: &Hub, subscribe: impl Fn(usize) -> String) {
    let subscriber = |n| {
        let mut client = Nats::to(hub, "");
        client.socket.send(subscribe(n));
        flush(&mut client);
        client.socket
    };
    drain((0..200).map(subscriber).collect());
}

fn publish(hub: &Hub, measured: Measure<'_>, payload: &[u8], count: usize) {
    let mut publisher = Nats::to(hub, "");
    let operations =
        [format!("PUB wide {}\r\n", payload.len()).as_bytes(), payload, b"\r\n"].concat().repeat(count);
    measured(&mut || {
        publisher.socket.send(&operations);
        flush(&mut publisher);
    });
}

fn bulk(hub: &Hub, measured: Measure<'_>) {
    subscribers(hub, |n| format!("SUB wide {n}\r\n"));
    publish(hub, measured, &noise(1, 700_000), 3);
}

fn groups(hub: &Hub, measured: Measure<'_>) {
    subscribers(hub, |n| format!("SUB wide group{n} 1\r\n"));
    publish(hub, measured, b"x", 5_000);
}

fn copies(hub: &Hub, measured: Measure<'_>) {
    let _subscribers = [(); 4].map(|()| {
        let mut client = Nats::to(hub, "");
        client.socket.send((0..1_000).map(|n| format!("SUB wide {n}\r\n")).collect::<String>());
        flush(&mut client);
        client
    });
    let mut publisher = hub.client(Encoding::Json);
    let command = serde_json::json!({"op": "publish", "channel": "wide", "data": "x\n".repeat(300_000)});
    measured(&mut || {
        publisher.ask_object(command.clone()).ok();
    });
}

fn requests(hub: &Hub, measured: Measure<'_>) {
    let mut client = Nats::to(hub, "");
    client.socket.send("CONNECT {\"verbose\":false,\"headers\":true,\"no_responders\":true}\r\n");
    client
        .socket
        .send((0..1_000).map(|n| format!("SUB a.{}n{n} {n}\r\n", "*.".repeat(14))).collect::<String>());
    flush(&mut client);
    let requests = format!("PUB nobody a.{}y 0\r\n\r\n", "x.".repeat(14)).repeat(2_800);
    measured(&mut || {
        client.socket.send(&requests);
        flush(&mut client);
    });
}

fn leaving(hub: &Hub, measured: Measure<'_>) {
    let mut clients: Vec<Nats> = (0..50).map(|_| Nats::to(hub, "")).collect();
    measured(&mut || {
        for (c, client) in clients.iter_mut().enumerate() {
            client.socket.send((0..900).map(|n| format!("SUB *.c{c}.*.{n}.> {n}\r\n")).collect::<String>());
        }
        clients.iter_mut().for_each(flush);
        clients.clear();
        wait::until("all subscriptions to end", || (hub.stat("patterns") == 0).then_some(()));
    });
}

fn headers(hub: &Hub, measured: Measure<'_>) {
    let mut client = Nats::to(hub, "");
    let headers: String = (0..70_000).map(|n| format!("{n:x}:x\r\n")).collect();
    let block = format!("NATS/1.0\r\n{headers}\r\n");
    measured(&mut || {
        client.socket.send(format!("HPUB ops {0} {0}\r\n{block}\r\nPING\r\n", block.len()));
        // A PONG or an -ERR.
        client.socket.must_line();
    });
}
