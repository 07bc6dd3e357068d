//! The server-wide memory limit.
//!
//! Clients that use a lot of memory are denied more, while other clients are still served. A
//! client's memory is released when it disconnects.

use crate::hostile::{MEMORY_SLACK, raise_descriptor_limit};
use hubbub_tests::{Canary, Client, Encoding, Hub, hub, wait};
use serde_json::{Value, json};
use std::io::Write;
use std::net::Shutdown;

const LIMIT: u64 = 192 << 20;

/// An attack that makes the hub retain as much memory as possible. It takes the round number, and
/// returns the attacking clients and the number of rejected commands.
type Attack = fn(&Hub, usize) -> (Vec<Client>, usize);

/// Sends `commands` and returns the number of rejections, counting a `closing` event as one.
fn count_rejections(
    client: &mut Client,
    commands: impl IntoIterator<Item = Value> + Send,
) -> usize {
    let mut stream = client.socket().stream().try_clone().unwrap();
    // A write to a connection that the hub has closed can block for a minute. Only reading shows
    // the close.
    std::thread::scope(|scope| {
        scope.spawn(move || {
            let last = json!({"op": "ping", "id": "last"});
            let mut commands = commands.into_iter().chain([last]);
            commands.try_for_each(|command| stream.write_all(format!("{command}\n").as_bytes()))
        });
        read_rejections(client)
    })
}

/// Counts the rejections up to the reply `last`. If the hub closes the connection first, shuts it
/// down, which ends a blocked write.
fn read_rejections(client: &mut Client) -> usize {
    let mut rejections = 0;
    while let Some(line) = client.socket().line_or_eof() {
        // A client that is evicted before its first command has not chosen JSON yet.
        if line.starts_with(b"* closing: too-many:") {
            rejections += 1;
            continue;
        }
        let line: Value = serde_json::from_slice(&line).unwrap();
        if line["re"] == "last" {
            return rejections;
        }
        if let Some(code) = line["error"]["code"].as_str().or(line["code"].as_str()) {
            assert!(["too-many", "slow-consumer"].contains(&code), "{line}");
            rejections += 1;
        }
    }
    let _ = client.socket().stream().shutdown(Shutdown::Both);
    rejections
}

fn long_pattern(round: usize, client: usize, n: usize) -> String {
    format!("*.{}a.r{round}.c{client}.n{n}.>", "a234567.".repeat(9))
}

fn hoard_patterns(hub: &Hub, round: usize) -> (Vec<Client>, usize) {
    let mut rejections = 0;
    let attackers = (0..50).map(|c| {
        let mut client = hub.client(Encoding::Json);
        let patterns: Vec<String> = (0..1_000).map(|n| long_pattern(round, c, n)).collect();
        let subscribe = |chunk: &[String]| json!({"op": "subscribe", "channels": chunk});
        rejections += count_rejections(&mut client, patterns.chunks(50).map(subscribe));
        client
    });
    (attackers.collect(), rejections)
}

fn hoard_services(hub: &Hub, round: usize) -> (Vec<Client>, usize) {
    let description = "x".repeat(1_024);
    let mut rejections = 0;
    let attackers = (0..100).map(|c| {
        let mut client = hub.client(Encoding::Json);
        let service = |n| format!("s{round}.{c}.{n}.{}", "x".repeat(150));
        let serve = |n| json!({"op": "serve", "service": service(n), "description": description});
        rejections += count_rejections(&mut client, (0..100).map(serve));
        client
    });
    (attackers.collect(), rejections)
}

/// Floods subscribers that have stopped reading.
fn fill_output_queues(hub: &Hub, round: usize) -> (Vec<Client>, usize) {
    let mut attackers: Vec<Client> = (0..40).map(|_| hub.client(Encoding::Json)).collect();
    for (c, attacker) in attackers.iter_mut().enumerate() {
        attacker.socket().shrink_receive_buffer();
        attacker.call(&format!("subscribe queue.{round}.{c}")).ok();
    }
    let payload = "x".repeat(60_000);
    let publish = |n| {
        let channel = format!("queue.{round}.{}", n % 40);
        json!({"op": "publish", "channel": channel, "data": payload})
    };
    let rejections = count_rejections(&mut hub.client(Encoding::Json), (0..5_000).map(publish));
    (attackers, rejections)
}

/// Sends most of a 1 MiB frame on each connection, and never completes it.
fn send_incomplete_frames(hub: &Hub, _: usize) -> (Vec<Client>, usize) {
    let partial_frame = [&[0, 15, 255, 255][..], &vec![b' '; 900_000]].concat();
    let attackers = (0..100).map(|_| {
        let mut client = hub.client(Encoding::Frame);
        let _ = client.socket().try_send(&partial_frame);
        client
    });
    (attackers.collect(), 0)
}

fn hoard_pending_requests(hub: &Hub, round: usize) -> (Vec<Client>, usize) {
    let mut provider = hub.client(Encoding::Json);
    provider.call(&format!("serve unresponsive{round}")).ok();
    let mut stream = provider.socket().stream().try_clone().unwrap();
    std::thread::spawn(move || std::io::copy(&mut stream, &mut std::io::sink()));
    let mut rejections = 0;
    let mut attackers: Vec<Client> = (0..20).map(|_| hub.client(Encoding::Json)).collect();
    let service = format!("unresponsive{round}");
    let payload = "x".repeat(100_000);
    let request =
        json!({"op": "request", "service": service, "data": payload, "timeout_ms": 600_000});
    for attacker in &mut attackers {
        rejections += count_rejections(attacker, std::iter::repeat_n(request.clone(), 90));
    }
    attackers.push(provider);
    (attackers, rejections)
}

/// Creates many channels with history, and patterns that match all of them.
fn hoard_channels(hub: &Hub, round: usize) -> (Vec<Client>, usize) {
    let mut reader = hub.client(Encoding::Json);
    let token = |bits: usize, t: usize| {
        if bits >> t & 1 == 1 { "*." } else { "a." }
    };
    let pattern = |bits| (0..8).map(|t| token(bits, t)).collect::<String>() + ">";
    let patterns: Vec<String> = (0..256).map(pattern).collect();
    count_rejections(
        &mut reader,
        [json!({"op": "subscribe", "channels": patterns})],
    );
    let mut stream = reader.socket().stream().try_clone().unwrap();
    std::thread::spawn(move || std::io::copy(&mut stream, &mut std::io::sink()));
    let mut writer = hub.client(Encoding::Json);
    let payload = "x".repeat(500);
    let publish = |n| {
        let channel = format!("a.a.a.a.a.a.a.a.r{round}.{n}");
        json!({"op": "publish", "channel": channel, "data": payload})
    };
    let rejections = count_rejections(&mut writer, (0..100_000).map(publish));
    (vec![reader, writer], rejections)
}

#[test]
#[ignore = "slow system test"]
fn memory_stays_below_limit_and_is_released_after_attacks() {
    wait::allow_long_operations();
    raise_descriptor_limit();
    let hub = hub::builder()
        .args(["--max-memory", &LIMIT.to_string(), "--max-clients", "5000"])
        .start();
    let attacks: &[(&str, Attack)] = &[
        ("patterns", hoard_patterns),
        ("services", hoard_services),
        ("queues", fill_output_queues),
        ("frames", send_incomplete_frames),
        ("requests", hoard_pending_requests),
        ("channels", hoard_channels),
    ];

    let before = hub.stat("memory_bytes");
    let canary = Canary::start(&hub);
    let mut attackers = Vec::new();
    let mut rejections = 0;
    let mut failed_subscribes = 0;
    // The second round starts with the memory already full.
    for round in 0..2 {
        for (name, attack) in attacks {
            let (clients, rejected) = attack(&hub, round);
            attackers.extend(clients);
            rejections += rejected;
            let used = hub.stat("memory_bytes") >> 20;
            let peak = hub.process().peak_rss() >> 20;
            println!("{name}: {rejected} rejected, {used} MiB used, peak RSS {peak} MiB");

            // A failed `subscribe` restores the subscription that it has replaced. Otherwise, the
            // client would get an `access` notice, which `count_rejections` does not tolerate.
            let old = long_pattern(0, 0, 0);
            let new = long_pattern(0, 0, 1_000 + attackers.len());
            let subscribe = json!({"op": "subscribe", "channels": [old, new]});
            failed_subscribes += count_rejections(&mut attackers[0], [subscribe]);
            attackers[0].call(&format!("subscribe {old}")).ok();
        }
    }

    let mut peak = hub.process().peak_rss();
    if cfg!(debug_assertions) {
        // The limit does not allow for unoptimized code, which is several times larger.
        peak -= hub.process().file_rss();
    }
    assert!(peak < LIMIT, "peak RSS was {} MiB", peak >> 20);
    assert!(rejections > 0 && failed_subscribes > 0);

    // A client with modest needs is still served.
    let mut other = hub.client(Encoding::Json);
    other.call("subscribe a.b c.> d").ok();
    other.call("create news a small channel").ok();
    println!("{:?}", canary.assert_healthy());

    drop(attackers);
    wait::until("the memory to be released", || {
        (hub.stat("memory_bytes") < before + MEMORY_SLACK).then_some(())
    });
    assert_eq!(
        hoard_patterns(&hub, 9).1,
        0,
        "rejected although memory was released"
    );
}
