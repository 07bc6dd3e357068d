//! Memory has one limit for the whole server, whatever clients make it keep. Those who take much are refused more,
//! others find room, and everything is free again when the clients have gone.

use crate::{many_descriptors, SLACK};
use hubbub_tests::{hub, wait, Canary, Client, Encoding, Hub};
use serde_json::{json, Value};

const LIMIT: u64 = 192 << 20;

/// Clients that make the hub keep as much as it lets them, each in another way. Returns how often they were refused.
type Hog = fn(&Hub, usize) -> (Vec<Client>, usize);

/// Sends commands, and returns how many were refused. The hub may also close the connection, and says why.
fn refused(client: &mut Client, commands: impl IntoIterator<Item = Value>) -> usize {
    let mut refusals = 0;
    for command in commands {
        if client.socket().try_send(format!("{command}\n")).is_err() {
            break;
        }
    }
    let _ = client.socket().try_send("{\"op\":\"ping\",\"id\":\"last\"}\n");
    while let Some(line) = client.socket().line_or_end() {
        let line: Value = serde_json::from_slice(&line).unwrap();
        if line["re"] == "last" {
            break;
        }
        if let Some(code) = line["error"]["code"].as_str().or(line["code"].as_str()) {
            assert!(["too-many", "slow-consumer"].contains(&code), "{line}");
            refusals += 1;
        }
    }
    refusals
}

fn patterns(hub: &Hub, round: usize) -> (Vec<Client>, usize) {
    let mut refusals = 0;
    let hogs = (0..50).map(|c| {
        let mut client = hub.client(Encoding::Json);
        let pattern = |n| format!("*.{}a.r{round}.c{c}.n{n}.>", "a234567.".repeat(9));
        let patterns: Vec<String> = (0..1_000).map(pattern).collect();
        let subscribe = |part: &[String]| json!({"op": "subscribe", "channels": part});
        refusals += refused(&mut client, patterns.chunks(50).map(subscribe));
        client
    });
    (hogs.collect(), refusals)
}

fn services(hub: &Hub, round: usize) -> (Vec<Client>, usize) {
    let (about, mut refusals) = ("x".repeat(1_024), 0);
    let hogs = (0..100).map(|c| {
        let mut client = hub.client(Encoding::Json);
        let service = |n| format!("s{round}.{c}.{n}.{}", "x".repeat(150));
        let serve = |n| json!({"op": "serve", "service": service(n), "about": about});
        refusals += refused(&mut client, (0..100).map(serve));
        client
    });
    (hogs.collect(), refusals)
}

/// Readers that stop reading.
fn queues(hub: &Hub, round: usize) -> (Vec<Client>, usize) {
    let mut hogs: Vec<Client> = (0..40).map(|_| hub.client(Encoding::Json)).collect();
    for (c, hog) in hogs.iter_mut().enumerate() {
        hog.socket().shrink_receive_buffer();
        hog.ask(&format!("subscribe queue.{round}.{c}")).ok();
    }
    let load = "x".repeat(60_000);
    let publish = |n| json!({"op": "publish", "channel": format!("queue.{round}.{}", n % 40), "data": load});
    let refusals = refused(&mut hub.client(Encoding::Json), (0..5_000).map(publish));
    (hogs, refusals)
}

/// Frames without an end.
fn frames(hub: &Hub, _: usize) -> (Vec<Client>, usize) {
    let start = [&[0, 15, 255, 255][..], &vec![b' '; 900_000]].concat();
    let hogs = (0..100).map(|_| {
        let mut client = hub.client(Encoding::Frame);
        let _ = client.socket().try_send(&start);
        client
    });
    (hogs.collect(), 0)
}

fn requests(hub: &Hub, round: usize) -> (Vec<Client>, usize) {
    let mut provider = hub.client(Encoding::Json);
    provider.ask(&format!("serve pit{round}")).ok();
    let mut stream = provider.socket().stream().try_clone().unwrap();
    std::thread::spawn(move || std::io::copy(&mut stream, &mut std::io::sink()));
    let mut refusals = 0;
    let mut hogs: Vec<Client> = (0..20).map(|_| hub.client(Encoding::Json)).collect();
    let (service, load) = (format!("pit{round}"), "x".repeat(100_000));
    let request = json!({"op": "request", "service": service, "data": load, "timeout_ms": 600_000});
    for hog in &mut hogs {
        refusals += refused(hog, std::iter::repeat_n(request.clone(), 90));
    }
    hogs.push(provider);
    (hogs, refusals)
}

/// Channels with a history, and patterns that cover them all.
fn channels(hub: &Hub, round: usize) -> (Vec<Client>, usize) {
    let mut reader = hub.client(Encoding::Json);
    let token = |bits: usize, t: usize| if bits >> t & 1 == 1 { "*." } else { "a." };
    let pattern = |bits| (0..8).map(|t| token(bits, t)).collect::<String>() + ">";
    let patterns: Vec<String> = (0..256).map(pattern).collect();
    refused(&mut reader, [json!({"op": "subscribe", "channels": patterns})]);
    let mut stream = reader.socket().stream().try_clone().unwrap();
    std::thread::spawn(move || std::io::copy(&mut stream, &mut std::io::sink()));
    let mut writer = hub.client(Encoding::Json);
    let load = "x".repeat(500);
    let publish =
        |n| json!({"op": "publish", "channel": format!("a.a.a.a.a.a.a.a.r{round}.{n}"), "data": load});
    let refusals = refused(&mut writer, (0..100_000).map(publish));
    (vec![reader, writer], refusals)
}

#[test]
fn everything_together_stays_within_the_total_and_is_free_again() {
    wait::allow_long_operations();
    many_descriptors();
    let hub = hub::builder().args(["--max-memory", &LIMIT.to_string(), "--max-clients", "5000"]).start();
    let hogs: &[(&str, Hog)] = &[
        ("patterns", patterns),
        ("services", services),
        ("queues", queues),
        ("frames", frames),
        ("requests", requests),
        ("channels", channels),
    ];
    let before = hub.stat("memory_bytes");
    let canary = Canary::start(&hub);
    let (mut all, mut refusals) = (Vec::new(), 0);
    // The second round starts with the memory already full.
    for round in 0..2 {
        for (name, hog) in hogs {
            let (clients, refused) = hog(&hub, round);
            all.extend(clients);
            refusals += refused;
            let (used, peak) = (hub.stat("memory_bytes") >> 20, hub.process().peak_rss() >> 20);
            println!("{name}: {refused} refused, {used} MiB used, at most {peak} MiB resident");
        }
    }
    let peak = hub.process().peak_rss();
    assert!(peak < LIMIT, "the hub took {} MiB", peak >> 20);
    assert!(refusals > 0);
    // Somebody who needs little finds room.
    let mut other = hub.client(Encoding::Json);
    other.ask("subscribe a.b c.> d").ok();
    other.ask("create kept by somebody").ok();
    println!("{:?}", canary.unharmed());
    drop(all);
    wait::until("the memory to be free again", || (hub.stat("memory_bytes") < before + SLACK).then_some(()));
    assert_eq!(patterns(&hub, 9).1, 0, "refused although there is room again");
}
