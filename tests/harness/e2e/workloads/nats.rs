//! Worst-case NATS workloads.

use super::{BULK_LATENCY_LIMIT, LATENCY_LIMIT, Measure, Workload, drain};
use crate::client::brokers::Nats;
use crate::load::scaled;
use crate::{Encoding, Hub, noise, wait};

pub(super) const WORKLOADS: &[Workload] = &[
    Workload {
        name: "700 kB of binary data to 200 subscribers",
        limit: BULK_LATENCY_LIMIT,
        run: bulk,
    },
    Workload {
        name: "5,000 small publishes to 200 queue groups",
        limit: LATENCY_LIMIT,
        run: groups,
    },
    Workload {
        name: "50 clients subscribing to 900 wildcards each and disconnecting",
        limit: LATENCY_LIMIT,
        run: subscribe_and_disconnect,
    },
    Workload {
        name: "escaped text to 4 clients with 1,000 identical subscriptions each",
        limit: BULK_LATENCY_LIMIT,
        run: duplicate_subscriptions,
    },
    Workload {
        name: "2,800 requests without responders, from a client with 1,000 subscriptions",
        limit: LATENCY_LIMIT,
        run: requests,
    },
    Workload {
        name: "a message with 70,000 headers",
        limit: LATENCY_LIMIT,
        run: headers,
    },
];

/// Waits until the hub has accepted all previous operations.
pub(super) fn flush(client: &mut Nats) {
    client.socket.send("PING\r\n");
    loop {
        match client.socket.expect_line().trim_end() {
            "PONG" => return,
            "PING" => client.socket.send("PONG\r\n"),
            line => assert!(line.starts_with("INFO"), "{line}"),
        }
    }
}

fn add_subscribers(hub: &Hub, subscribe: impl Fn(usize) -> String) {
    let subscriber = |n| {
        let mut client = Nats::connect(hub, "");
        client.socket.send(subscribe(n));
        flush(&mut client);
        client.socket
    };
    drain((0..200).map(subscriber).collect());
}

fn publish(hub: &Hub, measure: Measure<'_>, payload: &[u8], count: usize) {
    let mut publisher = Nats::connect(hub, "");
    let operations = [
        format!("PUB wide {}\r\n", payload.len()).as_bytes(),
        payload,
        b"\r\n",
    ]
    .concat()
    .repeat(count);
    measure(&mut || {
        publisher.socket.send(&operations);
        flush(&mut publisher);
    });
}

fn bulk(hub: &Hub, measure: Measure<'_>) {
    add_subscribers(hub, |n| format!("SUB wide {n}\r\n"));
    publish(hub, measure, &noise(1, 700_000), 3);
}

fn groups(hub: &Hub, measure: Measure<'_>) {
    add_subscribers(hub, |n| format!("SUB wide group{n} 1\r\n"));
    publish(hub, measure, b"x", scaled(5_000));
}

fn duplicate_subscriptions(hub: &Hub, measure: Measure<'_>) {
    let _subscribers = [(); 4].map(|()| {
        let mut client = Nats::connect(hub, "");
        client.socket.send(
            (0..1_000)
                .map(|n| format!("SUB wide {n}\r\n"))
                .collect::<String>(),
        );
        flush(&mut client);
        client
    });
    let mut publisher = hub.client(Encoding::Json);
    let command =
        serde_json::json!({"op": "publish", "channel": "wide", "data": "x\n".repeat(300_000)});
    measure(&mut || {
        publisher.call_json(command.clone()).ok();
    });
}

fn requests(hub: &Hub, measure: Measure<'_>) {
    let mut client = Nats::connect(hub, "");
    client
        .socket
        .send("CONNECT {\"verbose\":false,\"headers\":true,\"no_responders\":true}\r\n");
    client.socket.send(
        (0..1_000)
            .map(|n| format!("SUB a.{}n{n} {n}\r\n", "*.".repeat(14)))
            .collect::<String>(),
    );
    flush(&mut client);
    // Fewer requests would finish within the limit even in one turn.
    let count = scaled(2_800).max(1_000);
    let requests = format!("PUB nobody a.{}y 0\r\n\r\n", "x.".repeat(14)).repeat(count);
    measure(&mut || {
        client.socket.send(&requests);
        flush(&mut client);
    });
}

fn subscribe_and_disconnect(hub: &Hub, measure: Measure<'_>) {
    let mut clients: Vec<Nats> = (0..scaled(50)).map(|_| Nats::connect(hub, "")).collect();
    measure(&mut || {
        for (c, client) in clients.iter_mut().enumerate() {
            client.socket.send(
                (0..900)
                    .map(|n| format!("SUB *.c{c}.*.{n}.> {n}\r\n"))
                    .collect::<String>(),
            );
        }
        clients.iter_mut().for_each(flush);
        clients.clear();
        wait::until("all subscriptions to end", || {
            (hub.stat("patterns") == 0).then_some(())
        });
    });
}

fn headers(hub: &Hub, measure: Measure<'_>) {
    let mut client = Nats::connect(hub, "");
    let headers: String = (0..70_000).map(|n| format!("{n:x}:x\r\n")).collect();
    let block = format!("NATS/1.0\r\n{headers}\r\n");
    measure(&mut || {
        client.socket.send(format!(
            "HPUB ops {0} {0}\r\n{block}\r\nPING\r\n",
            block.len()
        ));
        // Wait for PONG or -ERR.
        client.socket.expect_line();
    });
}
