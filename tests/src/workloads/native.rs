//! The operations of the native protocol at their largest.

use super::{drain, Measure, Workload, BULK_LIMIT, LIMIT};
use crate::{wait, Client, Encoding, Hub, Socket};
use serde_json::json;

pub(super) const WORKLOADS: &[Workload] = &[
    Workload { name: "a new name, in 500 channels that 500 patterns cover", limit: LIMIT, run: names },
    Workload { name: "channels, 10,000 of them, with 4,000 clients on >", limit: LIMIT, run: channels },
    Workload { name: "channels and who, with 1,000 patterns of 100 clients", limit: LIMIT, run: patterns },
    Workload { name: "services, 100,000 of them", limit: LIMIT, run: services },
    Workload { name: "clients closed, with the longest pattern", limit: LIMIT, run: closed },
    Workload { name: "64 KiB of publishes to groups and patterns of 100 clients", limit: LIMIT, run: groups },
    Workload { name: "a provider leaves with all requests of 30 clients", limit: LIMIT, run: provider },
    Workload { name: "a megabyte to 1,000 subscribers", limit: BULK_LIMIT, run: bulk },
    Workload { name: "4 MB of escapes to 256 groups", limit: LIMIT, run: escapes },
    Workload { name: "commands of a megabyte", limit: LIMIT, run: long_commands },
    Workload { name: "300 clients that subscribe to 1,000 patterns, and leave", limit: LIMIT, run: leaving },
    Workload { name: "new channels under 16,000 patterns that almost match", limit: LIMIT, run: near_misses },
    Workload { name: "new channels without end", limit: LIMIT, run: new_channels },
    Workload { name: "heavy requests on every worker", limit: LIMIT, run: heavy_requests },
];

fn clients(hub: &Hub, count: usize) -> Vec<Client> {
    (0..count).map(|_| hub.client(Encoding::Json)).collect()
}

/// Patterns that all cover a channel of ten times `a`.
fn covering(count: usize) -> Vec<String> {
    let token = |bits: usize, t: usize| if bits >> t & 1 == 1 { "*" } else { "a" };
    (1..=count).map(|bits| (0..10).map(|t| token(bits, t)).collect::<Vec<_>>().join(".")).collect()
}

fn near_misses(hub: &Hub, measured: Measure<'_>) {
    let pattern = |bits: usize| {
        (0..14).map(|t| if bits >> t & 1 == 1 { "*." } else { "a." }).collect::<String>() + "no"
    };
    let mut clients = clients(hub, 16);
    for (n, client) in clients.iter_mut().enumerate() {
        let patterns: Vec<_> = (1..=1_000).map(|m| pattern(1_000 * n + m)).collect();
        client.ask_object(json!({"op": "subscribe", "channels": patterns})).ok();
    }
    let publish = |n| {
        format!("{}\n", json!({"op": "publish", "channel": format!("{}{n}", "a.".repeat(14)), "data": 1}))
    };
    let burst: String = (0..120).map(publish).collect();
    measured(&mut || {
        clients[0].socket().send(&burst);
        clients[0].ask("ping").ok();
    });
}

fn names(hub: &Hub, measured: Measure<'_>) {
    let mut client = hub.client(Encoding::Json);
    let channels: Vec<String> = (0..500).map(|n| format!("{}.n{n}", ["a"; 9].join("."))).collect();
    client.ask_object(json!({"op": "subscribe", "channels": channels})).ok();
    let patterns: Vec<String> = covering(511)
        .into_iter()
        .take(500)
        .map(|p| format!("{}.*", p.rsplit_once('.').expect("ten tokens").0))
        .collect();
    let mut patterns = patterns;
    patterns.sort();
    patterns.dedup();
    client.ask_object(json!({"op": "subscribe", "channels": patterns})).ok();
    measured(&mut || {
        let names: String = (0..1_000).map(|n| format!("{{\"op\":\"name\",\"name\":\"n{n}\"}}\n")).collect();
        client.socket().send(names);
        client.ask("ping").ok();
    });
}

fn channels(hub: &Hub, measured: Measure<'_>) {
    let mut all = clients(hub, 4_000);
    all.iter_mut().for_each(|client| client.say("subscribe >"));
    all.iter_mut().for_each(|client| drop(client.reply("subscribe")));
    for client in all.iter_mut().take(11) {
        let names: Vec<String> =
            (0..990).map(|n| format!("channel.{}.{n}", client.whoami("client_id"))).collect();
        client.ask_object(json!({"op": "subscribe", "channels": names})).ok();
    }
    let mut asker = hub.client(Encoding::Json);
    measured(&mut || (0..5).for_each(|_| drop(asker.ask("channels"))));
}

fn patterns(hub: &Hub, measured: Measure<'_>) {
    let mut all = clients(hub, 100);
    for client in &mut all {
        client.ask_object(json!({"op": "subscribe", "channels": covering(1_000)})).ok();
    }
    let mut asker = hub.client(Encoding::Json);
    let beside: Vec<String> = (0..900).map(|n| format!("{}.b{n}", ["a"; 9].join("."))).collect();
    asker.ask_object(json!({"op": "subscribe", "channels": beside})).ok();
    let channel = ["a"; 10].join(".");
    measured(&mut || {
        asker.ask(&format!("who {channel}")).ok();
        asker.ask("channels").ok();
        all[0].ask(&format!("publish {channel} hi")).ok();
    });
}

fn services(hub: &Hub, measured: Measure<'_>) {
    let mut all = clients(hub, 1_000);
    for (c, client) in all.iter_mut().enumerate() {
        let offers: String =
            (0..100).map(|n| format!("{{\"op\":\"serve\",\"service\":\"s{c}.{n}\"}}\n")).collect();
        client.socket().send(offers);
    }
    all.iter_mut().for_each(|client| drop(client.ask("ping")));
    let mut asker = hub.client(Encoding::Json);
    measured(&mut || (0..5).for_each(|_| drop(asker.ask("services"))));
}

fn closed(hub: &Hub, measured: Measure<'_>) {
    for _ in 0..10 {
        let mut sockets: Vec<Socket> = (0..1_000).map(|_| hub.socket()).collect();
        sockets.iter_mut().for_each(|socket| socket.send("close\n"));
        sockets.iter_mut().for_each(|socket| drop(socket.rest()));
    }
    let mut asker = hub.client(Encoding::Json);
    measured(&mut || {
        for pattern in ["*a".repeat(500_000), "*a*".repeat(21), "*".repeat(64)] {
            asker.say_object(json!({"op": "clients", "state": "all", "match": pattern, "limit": 10_000}));
            asker.reply("clients");
        }
    });
}

fn groups(hub: &Hub, measured: Measure<'_>) {
    let mut all = clients(hub, 100);
    // What the channel cost before the groups came says nothing.
    let channel = ["a"; 10].join(".");
    all[0].ask_object(json!({"op": "subscribe", "channels": covering(1_000)})).ok();
    all[0].ask(&format!("publish {channel} first")).ok();
    for (c, client) in all.iter_mut().enumerate() {
        for (n, part) in covering(1_000).chunks(100).enumerate() {
            let group = format!("g{c}-{n}");
            client.ask_object(json!({"op": "subscribe", "channels": part, "group": group})).ok();
        }
    }
    let mut writer = hub.client(Encoding::Json);
    let line = format!("{{\"op\":\"publish\",\"channel\":\"{channel}\",\"data\":1}}\n");
    measured(&mut || {
        writer.socket().send(line.repeat(65_536 / line.len()));
        writer.ask("ping").ok();
    });
}

fn provider(hub: &Hub, measured: Measure<'_>) {
    let mut provider = hub.client(Encoding::Json);
    provider.ask("serve pit").ok();
    let mut askers = clients(hub, 30);
    for asker in &mut askers {
        let request = "{\"op\":\"request\",\"service\":\"pit\",\"timeout_ms\":600000}\n";
        asker.socket().send(request.repeat(40_000));
    }
    // The provider must read what it is asked.
    let mut stream = provider.socket().stream().try_clone().expect("the socket is open");
    std::thread::spawn(move || std::io::copy(&mut stream, &mut std::io::sink()));
    for asker in &mut askers {
        asker.say("ping");
        // Some requests are refused before.
        while asker.reply("ping").lines() != ["ok pong"] {}
    }
    measured(&mut || {
        provider.socket().stream().shutdown(std::net::Shutdown::Both).expect("the socket is open");
        wait::until("all requests to end", || (hub.stat("requests_open") == 0).then_some(()));
    });
}

/// Clients that read everything that they are sent, until the test ends.
fn readers(hub: &Hub, count: usize, commands: impl Fn(usize) -> String) {
    let mut sockets: Vec<Socket> = (0..count).map(|_| hub.socket()).collect();
    for (n, socket) in sockets.iter_mut().enumerate() {
        socket.send(commands(n));
        while !socket.must_line().contains("ok") {}
    }
    drain(sockets);
}

fn bulk(hub: &Hub, measured: Measure<'_>) {
    readers(hub, 1_000, |_| "{\"op\":\"subscribe\",\"channel\":\"wide\",\"id\":1}\n".into());
    let mut writer = hub.client(Encoding::Json);
    let load = "x".repeat(1_000_000);
    measured(&mut || (0..5).for_each(|_| drop(writer.ask(&format!("publish wide {load}")))));
}

fn escapes(hub: &Hub, measured: Measure<'_>) {
    readers(hub, 256, |n| format!("subscribe wide group=g{n}\n"));
    let mut writer = hub.client(Encoding::Json);
    let load = "\u{7f}".repeat(690_000);
    measured(&mut || {
        writer.ask_object(json!({"op": "publish", "channel": "wide", "data": load})).ok();
    });
}

fn long_commands(hub: &Hub, measured: Measure<'_>) {
    let mut client = hub.client(Encoding::Json);
    let load = "ab".repeat(500_000);
    let keys: String = (0..70_000).map(|n| format!("\"k{n}\":\"\",")).collect();
    let names: Vec<String> = (0..200_000).map(|n| format!("{}", n % 9)).collect();
    measured(&mut || {
        client.ask_object(json!({"op": "reverse", "text": load}));
        client.ask_object(json!({"op": "request", "service": "echo", "data": load}));
        client.ask_object(json!({"op": "request", "service": "reverse", "data": load}));
        client.ask_object(json!({"op": "subscribe", "channels": names}));
        client.ask_object(json!({"op": "history", "channel": "a", "since": load}));
        client.ask_object(json!({"op": load}));
        client.ask_object(json!({"op": "publish", "channel": load, "data": 1}));
        client.socket().send(format!(
            "{{\"op\":\"publish\",\"channel\":\"a\",\"data\":1,\"headers\":{{{keys}\"\":\"\"}}}}\n"
        ));
        client.reply("headers");
        client.socket().send(format!("{{{keys}\"op\":\"ping\"}}\n"));
        client.reply("keys");
        client.socket().send(format!("{{{}\"op\":\"ping\"}}\n", "\"a\":1,".repeat(150_000)));
        client.reply("the same key");
    });
}

fn leaving(hub: &Hub, measured: Measure<'_>) {
    let mut all = clients(hub, 300);
    measured(&mut || {
        for (c, client) in all.iter_mut().enumerate() {
            let names: Vec<String> = (0..1_000).map(|n| format!("*.c{c}.*.{n}.>")).collect();
            client.say_object(json!({"op": "subscribe", "channels": names}));
        }
        all.iter_mut().for_each(|client| drop(client.reply("subscribe")));
        all.iter_mut().for_each(|client| client.say("close"));
        wait::until("all to be gone", || (hub.stat("patterns") == 0).then_some(()));
    });
}

fn new_channels(hub: &Hub, measured: Measure<'_>) {
    let mut writers = clients(hub, 10);
    measured(&mut || {
        std::thread::scope(|scope| {
            for (w, writer) in writers.iter_mut().enumerate() {
                scope.spawn(move || {
                    for part in 0..20 {
                        let line =
                            |n| format!("{{\"op\":\"publish\",\"channel\":\"{w}.{part}.{n}\",\"data\":1}}\n");
                        writer.socket().send((0..10_000).map(line).collect::<String>());
                        writer.ask("ping").ok();
                    }
                });
            }
        });
    });
}

fn heavy_requests(hub: &Hub, measured: Measure<'_>) {
    let mut all = clients(hub, 4);
    let request =
        json!({"op": "request", "id": 1, "service": "fibonacci", "data": 300_000, "timeout_ms": 600_000});
    measured(&mut || {
        for client in &mut all {
            client.socket().send(format!("{request}\n").repeat(5));
        }
        for client in &mut all {
            for _ in 0..5 {
                assert!(client.socket().must_line().contains("\"ok\""));
            }
        }
    });
}
