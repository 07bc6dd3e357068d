//! Worst-case workloads for the native protocol.

use super::{BULK_LATENCY_LIMIT, LATENCY_LIMIT, Measure, Workload, drain};
use crate::load::scaled;
use crate::{Client, Encoding, Hub, Socket, wait};
use serde_json::json;

pub(super) const WORKLOADS: &[Workload] = &[
    Workload {
        name: "repeatedly renaming a client that is subscribed to 500 channels and 500 patterns",
        limit: LATENCY_LIMIT,
        run: renames,
    },
    Workload {
        name: "listing 10,000 channels, with 4,000 clients subscribed to >",
        limit: LATENCY_LIMIT,
        run: list_channels,
    },
    Workload {
        name: "listing channels and subscribers, \
               with 100 clients subscribed to 1,000 patterns each",
        limit: LATENCY_LIMIT,
        run: list_with_many_patterns,
    },
    Workload {
        name: "listing 100,000 services",
        limit: LATENCY_LIMIT,
        run: list_services,
    },
    Workload {
        name: "listing closed clients, filtered by a maximum-length pattern",
        limit: LATENCY_LIMIT,
        run: list_closed_clients,
    },
    Workload {
        name: "64 KiB of publishes to 1,000 groups with 100 matching patterns each",
        limit: LATENCY_LIMIT,
        run: publish_to_groups,
    },
    Workload {
        name: "a provider disconnecting with pending requests from 30 clients",
        limit: LATENCY_LIMIT,
        run: provider_disconnect,
    },
    Workload {
        name: "3,000 providers of 100 services each disconnecting",
        limit: LATENCY_LIMIT,
        run: mass_provider_disconnect,
    },
    Workload {
        name: "messages of 1 MB to 1,000 subscribers",
        limit: BULK_LATENCY_LIMIT,
        run: bulk,
    },
    Workload {
        name: "a message that is 4 MB after escaping, delivered to 256 groups",
        limit: LATENCY_LIMIT,
        run: escaped_payload,
    },
    Workload {
        name: "commands of 1 MB",
        limit: LATENCY_LIMIT,
        run: long_commands,
    },
    Workload {
        name: "300 clients subscribing to 1,000 patterns each and disconnecting",
        limit: LATENCY_LIMIT,
        run: subscribe_and_disconnect,
    },
    Workload {
        name: "publishing to new channels that 16,000 patterns almost match",
        limit: LATENCY_LIMIT,
        run: almost_matching_patterns,
    },
    Workload {
        name: "continuous channel creation",
        limit: LATENCY_LIMIT,
        run: new_channels,
    },
    Workload {
        name: "CPU-heavy requests on every worker thread",
        limit: LATENCY_LIMIT,
        run: heavy_requests,
    },
];

fn connect_clients(hub: &Hub, count: usize) -> Vec<Client> {
    (0..count).map(|_| hub.client(Encoding::Json)).collect()
}

/// Returns `count` distinct patterns that all match `a.a.a.a.a.a.a.a.a.a`.
fn matching_patterns(count: usize) -> Vec<String> {
    let token = |bits: usize, t: usize| {
        if bits >> t & 1 == 1 { "*" } else { "a" }
    };
    (1..=count)
        .map(|bits| {
            (0..10)
                .map(|t| token(bits, t))
                .collect::<Vec<_>>()
                .join(".")
        })
        .collect()
}

fn almost_matching_patterns(hub: &Hub, measure: Measure<'_>) {
    let pattern = |bits: usize| {
        (0..14)
            .map(|t| if bits >> t & 1 == 1 { "*." } else { "a." })
            .collect::<String>()
            + "no"
    };
    let mut clients = connect_clients(hub, 16);
    for (n, client) in clients.iter_mut().enumerate() {
        let patterns: Vec<_> = (1..=1_000).map(|m| pattern(1_000 * n + m)).collect();
        client
            .call_json(json!({"op": "subscribe", "channels": patterns}))
            .ok();
    }
    let publish = |n| {
        format!(
            "{}\n",
            json!({"op": "publish", "channel": format!("{}{n}", "a.".repeat(14)), "data": 1})
        )
    };
    let burst: String = (0..scaled(120)).map(publish).collect();
    measure(&mut || {
        clients[0].socket().send(&burst);
        clients[0].call("ping").ok();
    });
}

fn renames(hub: &Hub, measure: Measure<'_>) {
    let mut client = hub.client(Encoding::Json);
    let channels: Vec<String> = (0..500)
        .map(|n| format!("{}.n{n}", ["a"; 9].join(".")))
        .collect();
    client
        .call_json(json!({"op": "subscribe", "channels": channels}))
        .ok();
    let mut patterns: Vec<String> = matching_patterns(511)
        .into_iter()
        .take(500)
        .map(|p| {
            format!(
                "{}.*",
                p.rsplit_once('.').expect("pattern has several tokens").0
            )
        })
        .collect();
    patterns.sort();
    patterns.dedup();
    client
        .call_json(json!({"op": "subscribe", "channels": patterns}))
        .ok();
    measure(&mut || {
        let names: String = (0..scaled(1_000))
            .map(|n| format!("{{\"op\":\"name\",\"name\":\"n{n}\"}}\n"))
            .collect();
        client.socket().send(names);
        client.call("ping").ok();
    });
}

fn list_channels(hub: &Hub, measure: Measure<'_>) {
    let mut clients = connect_clients(hub, 4_000);
    for client in &mut clients {
        client.send("subscribe >");
    }
    for client in &mut clients {
        client.reply("subscribe");
    }
    for client in clients.iter_mut().take(11) {
        let id = client.whoami("client_id");
        let names: Vec<String> = (0..990).map(|n| format!("channel.{id}.{n}")).collect();
        client
            .call_json(json!({"op": "subscribe", "channels": names}))
            .ok();
    }
    let mut requester = hub.client(Encoding::Json);
    measure(&mut || {
        for _ in 0..5 {
            requester.call("channels");
        }
    });
}

fn list_with_many_patterns(hub: &Hub, measure: Measure<'_>) {
    let mut clients = connect_clients(hub, 100);
    for client in &mut clients {
        client
            .call_json(json!({"op": "subscribe", "channels": matching_patterns(1_000)}))
            .ok();
    }
    let mut requester = hub.client(Encoding::Json);
    let siblings: Vec<String> = (0..900)
        .map(|n| format!("{}.b{n}", ["a"; 9].join(".")))
        .collect();
    requester
        .call_json(json!({"op": "subscribe", "channels": siblings}))
        .ok();
    let channel = ["a"; 10].join(".");
    measure(&mut || {
        requester.call(&format!("who {channel}")).ok();
        requester.call("channels").ok();
        clients[0].call(&format!("publish {channel} hi")).ok();
    });
}

fn list_services(hub: &Hub, measure: Measure<'_>) {
    let mut clients = connect_clients(hub, scaled(1_000));
    for (client_index, client) in clients.iter_mut().enumerate() {
        let registrations: String = (0..100)
            .map(|n| format!("{{\"op\":\"serve\",\"service\":\"s{client_index}.{n}\"}}\n"))
            .collect();
        client.socket().send(registrations);
    }
    for client in &mut clients {
        client.call("ping");
    }
    let mut requester = hub.client(Encoding::Json);
    measure(&mut || {
        for _ in 0..5 {
            requester.call("services");
        }
    });
}

fn list_closed_clients(hub: &Hub, measure: Measure<'_>) {
    for _ in 0..scaled(10) {
        let mut sockets: Vec<Socket> = (0..1_000).map(|_| hub.socket()).collect();
        for socket in &mut sockets {
            socket.send("close\n");
        }
        for socket in &mut sockets {
            socket.read_to_end();
        }
    }
    let mut requester = hub.client(Encoding::Json);
    measure(&mut || {
        for pattern in ["*a".repeat(500_000), "*a*".repeat(21), "*".repeat(64)] {
            requester.send_json(
                json!({"op": "clients", "state": "all", "match": pattern, "limit": 10_000}),
            );
            requester.reply("clients");
        }
    });
}

fn publish_to_groups(hub: &Hub, measure: Measure<'_>) {
    let mut clients = connect_clients(hub, 100);
    // Publish once before the groups exist. If the hub cached a cost estimate for the channel at
    // this point, the estimate would be far too low afterwards.
    let channel = ["a"; 10].join(".");
    clients[0]
        .call_json(json!({"op": "subscribe", "channels": matching_patterns(1_000)}))
        .ok();
    clients[0].call(&format!("publish {channel} first")).ok();
    for (client_index, client) in clients.iter_mut().enumerate() {
        for (n, patterns) in matching_patterns(1_000).chunks(100).enumerate() {
            let group = format!("g{client_index}-{n}");
            client
                .call_json(json!({"op": "subscribe", "channels": patterns, "group": group}))
                .ok();
        }
    }
    let mut publisher = hub.client(Encoding::Json);
    let line = format!("{{\"op\":\"publish\",\"channel\":\"{channel}\",\"data\":1}}\n");
    measure(&mut || {
        publisher
            .socket()
            .send(line.repeat(scaled(65_536) / line.len()));
        publisher.call("ping").ok();
    });
}

fn provider_disconnect(hub: &Hub, measure: Measure<'_>) {
    let mut provider = hub.client(Encoding::Json);
    provider.call("serve sink").ok();
    let mut requesters = connect_clients(hub, 30);
    for requester in &mut requesters {
        let request = "{\"op\":\"request\",\"service\":\"sink\",\"timeout_ms\":600000}\n";
        requester.socket().send(request.repeat(scaled(40_000)));
    }
    // Discard the requests, so that the provider is not closed as a slow consumer.
    let mut stream = provider
        .socket()
        .stream()
        .try_clone()
        .expect("failed to clone the socket");
    std::thread::spawn(move || std::io::copy(&mut stream, &mut std::io::sink()));
    for requester in &mut requesters {
        requester.send("ping");
        // Skip the errors for rejected requests.
        while requester.reply("ping").lines() != ["ok pong"] {}
    }
    measure(&mut || {
        provider
            .socket()
            .stream()
            .shutdown(std::net::Shutdown::Both)
            .expect("failed to shut down the socket");
        wait::until("all requests to complete", || {
            (hub.stat("requests_open") == 0).then_some(())
        });
    });
}

fn mass_provider_disconnect(hub: &Hub, measure: Measure<'_>) {
    let commands: String = (0..100)
        .map(|n| format!("{}\n", json!({"op": "serve", "service": format!("s{n}")})))
        .collect();
    let mut providers = connect_clients(hub, scaled(3_000));
    for provider in &mut providers {
        provider.socket().send(&commands);
        provider.call("ping").ok();
    }
    let mut observer = hub.client(Encoding::Json);
    let mut provider_count = || {
        let reply = observer.call("services");
        let services = reply.json()["services"].as_array().expect("not a list");
        let last = services.iter().find(|service| service["name"] == "s99");
        last.and_then(|service| service["providers"].as_u64())
    };
    assert_eq!(provider_count(), Some(providers.len() as u64));
    measure(&mut || {
        providers.clear();
        wait::until("all providers to be removed", || {
            provider_count().is_none().then_some(())
        });
    });
}

/// Connects `count` clients that send `commands` and then discard all input.
fn add_subscribers(hub: &Hub, count: usize, commands: impl Fn(usize) -> String) {
    let mut sockets: Vec<Socket> = (0..count).map(|_| hub.socket()).collect();
    for (n, socket) in sockets.iter_mut().enumerate() {
        socket.send(commands(n));
        while !socket.expect_line().contains("ok") {}
    }
    drain(sockets);
}

fn bulk(hub: &Hub, measure: Measure<'_>) {
    add_subscribers(hub, scaled(1_000), |_| {
        "{\"op\":\"subscribe\",\"channel\":\"wide\",\"id\":1}\n".into()
    });
    let mut publisher = hub.client(Encoding::Json);
    let payload = "x".repeat(1_000_000);
    measure(&mut || {
        for _ in 0..5 {
            publisher.call(&format!("publish wide {payload}"));
        }
    });
}

fn escaped_payload(hub: &Hub, measure: Measure<'_>) {
    add_subscribers(hub, scaled(256), |n| format!("subscribe wide group=g{n}\n"));
    let mut publisher = hub.client(Encoding::Json);
    let payload = "\u{7f}".repeat(690_000);
    measure(&mut || {
        publisher
            .call_json(json!({"op": "publish", "channel": "wide", "data": payload}))
            .ok();
    });
}

fn long_commands(hub: &Hub, measure: Measure<'_>) {
    let mut client = hub.client(Encoding::Json);
    let payload = "ab".repeat(500_000);
    let keys: String = (0..70_000).map(|n| format!("\"k{n}\":\"\",")).collect();
    let names: Vec<String> = (0..200_000).map(|n| format!("{}", n % 9)).collect();
    measure(&mut || {
        client.call_json(json!({"op": "reverse", "text": payload}));
        client.call_json(json!({"op": "request", "service": "echo", "data": payload}));
        client.call_json(json!({"op": "request", "service": "reverse", "data": payload}));
        client.call_json(json!({"op": "subscribe", "channels": names}));
        client.call_json(json!({"op": "history", "channel": "a", "since": payload}));
        client.call_json(json!({"op": payload}));
        client.call_json(json!({"op": "publish", "channel": payload, "data": 1}));
        client.socket().send(format!(
            "{{\"op\":\"publish\",\"channel\":\"a\",\"data\":1,\"headers\":{{{keys}\"\":\"\"}}}}\n"
        ));
        client.reply("headers");
        client.socket().send(format!("{{{keys}\"op\":\"ping\"}}\n"));
        client.reply("keys");
        client.socket().send(format!(
            "{{{}\"op\":\"ping\"}}\n",
            "\"a\":1,".repeat(150_000)
        ));
        client.reply("the same key");
    });
}

fn subscribe_and_disconnect(hub: &Hub, measure: Measure<'_>) {
    let mut clients = connect_clients(hub, scaled(300));
    measure(&mut || {
        for (client_index, client) in clients.iter_mut().enumerate() {
            let names: Vec<String> = (0..1_000)
                .map(|n| format!("*.c{client_index}.*.{n}.>"))
                .collect();
            client.send_json(json!({"op": "subscribe", "channels": names}));
        }
        for client in &mut clients {
            client.reply("subscribe");
        }
        for client in &mut clients {
            client.send("close");
        }
        wait::until("all subscriptions to be removed", || {
            (hub.stat("patterns") == 0).then_some(())
        });
    });
}

fn new_channels(hub: &Hub, measure: Measure<'_>) {
    let mut publishers = connect_clients(hub, 10);
    measure(&mut || {
        std::thread::scope(|scope| {
            for (publisher_index, publisher) in publishers.iter_mut().enumerate() {
                scope.spawn(move || {
                    for round in 0..20 {
                        let line = |n| {
                            let channel = format!("{publisher_index}.{round}.{n}");
                            format!("{{\"op\":\"publish\",\"channel\":\"{channel}\",\"data\":1}}\n")
                        };
                        let lines: String = (0..scaled(10_000)).map(line).collect();
                        publisher.socket().send(lines);
                        publisher.call("ping").ok();
                    }
                });
            }
        });
    });
}

fn heavy_requests(hub: &Hub, measure: Measure<'_>) {
    let mut clients = connect_clients(hub, 4);
    let request = json!({
        "op": "request",
        "id": 1,
        "service": "fibonacci",
        "data": 300_000,
        "timeout_ms": 600_000,
    });
    measure(&mut || {
        for client in &mut clients {
            client.socket().send(format!("{request}\n").repeat(5));
        }
        for client in &mut clients {
            for _ in 0..5 {
                assert!(client.socket().expect_line().contains("\"ok\""));
            }
        }
    });
}
