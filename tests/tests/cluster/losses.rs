//! What subscribers miss, and how they learn of it.

use hubbub_tests::{port, wait, Client, Cluster, Encoding, Socket};
use serde_json::Value;
use std::time::{Duration, Instant};

/// Waits for the notice that messages from a server may be missing.
fn told_of_gap(client: &mut Client, server: &str, why: &str) {
    let message = format!("messages from {server} may be missing: {why}");
    let is_it = |event: &Value| event["code"] == "gap" && event["message"] == message;
    while !is_it(&client.event().json) {}
}

#[test]
fn the_first_messages_of_a_server_that_starts_reach_everybody() {
    let cluster = Cluster::joined(2);
    let mut listeners = [cluster.client(0, Encoding::Json), cluster.client(1, Encoding::Json)];
    for listener in &mut listeners {
        listener.ask("subscribe room").ok();
    }
    let free = port::reserve();
    for n in 0..10 {
        std::thread::scope(|scope| {
            let first_client = scope.spawn(|| {
                let connect = || Socket::try_connect(free).ok();
                let mut client = Client::over(wait::until("the port to open", connect), Encoding::Json);
                client.ask(&format!("publish room {n}")).json()["subscribers"].clone()
            });
            let hub = cluster.of(2).listen(free).start();
            let subscribers = first_client.join().unwrap();
            // On a busy machine, linking may take longer than the server waits. Then a notice comes instead.
            let is_late = hub.logged("ready; open").contains("not all other servers answer yet");
            assert!(subscribers == 2 || is_late, "start {n}: {subscribers}");
            for listener in &mut listeners {
                let event = listener.event().json;
                assert!(
                    event["data"].as_str() == Some(n.to_string().as_str())
                        || is_late && event["code"] == "gap",
                    "{n}: {event}"
                );
            }
        });
        // The server is killed now, which the others declare.
        listeners.iter_mut().for_each(|listener| told_of_gap(listener, "gamma", "it is down"));
    }
}

#[test]
fn a_server_that_starts_without_reaching_another_one_declares_what_is_missing() {
    let mut cluster = Cluster::joined(2);
    let mut old = cluster.client(1, Encoding::Json);
    old.ask("subscribe room").ok();
    cluster.stop(1);
    cluster.push(cluster.of(2).start());
    let mut new = cluster.client(2, Encoding::Json);
    new.ask("subscribe room").ok();
    new.ask("publish room unheard").ok();
    assert_eq!(new.message().get("data"), "unheard");
    cluster.cont(1);
    told_of_gap(&mut old, "gamma", "it was out of reach");
    told_of_gap(&mut new, "beta", "it was out of reach");
    new.ask("publish room heard").ok();
    assert_eq!(old.message().get("data"), "heard");
}

#[test]
fn a_subscription_that_a_silent_server_did_not_confirm_is_told_of_the_gap() {
    // A subscription waits a quarter of this, which leaves a busy server time to confirm the second one.
    let cluster = Cluster::with(2, |_, builder| builder.args(["--peer-timeout", "3s"]));
    cluster.wait_joined();
    let mut client = cluster.client(0, Encoding::Json);
    cluster.stop(1);
    // Longer than the pause between heartbeats, and far from the 5 s after which the link is replaced.
    std::thread::sleep(Duration::from_millis(1_200));
    let asked = Instant::now();
    client.ask("subscribe room").ok();
    assert!(asked.elapsed() >= Duration::from_millis(700), "it waits: {:?}", asked.elapsed());
    cluster.cont(1);
    told_of_gap(&mut client, "beta", "it was out of reach");
    client.ask("subscribe another").ok();
    cluster.client(1, Encoding::Json).ask("publish another hello").ok();
    assert_eq!(client.event().json["data"], "hello", "confirmed, so there is no notice");
}

#[test]
fn a_subscription_waits_longer_with_a_longer_peer_timeout() {
    let cluster = Cluster::with(2, |_, builder| builder.args(["--peer-timeout", "20s"]));
    cluster.wait_joined();
    let mut client = cluster.client(0, Encoding::Json);
    cluster.stop(1);
    client.say("subscribe room");
    // Twice the default wait.
    std::thread::sleep(Duration::from_millis(500));
    cluster.cont(1);
    client.reply("subscribe room").ok();

    // A gap notice would follow the next heartbeat.
    let mut publisher = cluster.client(1, Encoding::Json);
    for n in 0..15 {
        publisher.ask(&format!("publish room {n}")).ok();
        assert_eq!(*client.event().get("data"), n.to_string());
        std::thread::sleep(Duration::from_millis(100));
    }
}

#[test]
fn a_new_subscriber_counts_from_the_first_message_of_each_origin() {
    let cluster = Cluster::joined(2);
    let mut publishers = [cluster.client(0, Encoding::Json), cluster.client(1, Encoding::Json)];
    for (publisher, before) in publishers.iter_mut().zip([3, 5]) {
        for _ in 0..before {
            publisher.ask("publish room early").ok();
        }
    }
    let mut client = cluster.client(0, Encoding::Json);
    client.ask("subscribe room").ok();
    for (publisher, first) in publishers.iter_mut().zip([4, 6]) {
        for seq in first..first + 3 {
            publisher.ask("publish room hello").ok();
            assert_eq!(client.event().json["seq"], seq);
        }
    }
}

#[test]
fn a_member_of_a_group_is_told_of_a_gap_like_any_subscriber() {
    let mut cluster = Cluster::joined(2);
    let mut member = cluster.client(0, Encoding::Json);
    member.ask("subscribe jobs group=workers").ok();
    let mut idle = cluster.client(0, Encoding::Json);
    idle.ask("ping").ok();
    cluster.kill(1);
    told_of_gap(&mut member, "beta", "it is down");
    idle.nothing_more();
}

#[test]
fn a_slow_consumer_that_reads_too_late_finds_a_closed_connection() {
    let cluster = Cluster::with(1, |_, builder| builder.args(["--stall-timeout", "1s"]));
    let hub = cluster.hub(0);
    let mut slow = hub.client(Encoding::Json);
    slow.socket().shrink_receive_buffer();
    slow.ask("subscribe flood").ok();
    let mut publisher = hub.client(Encoding::Json);
    let text = "x".repeat(50_000);
    // More than the kernel takes, less than the limit of the queue.
    for _ in 0..120 {
        publisher.ask(&format!("publish flood {text}")).ok();
    }
    wait::until("the slow consumer to be closed", || (hub.stat("slow_consumers") == 1).then_some(()));
    let mut seq = 0;
    while let Some(line) = slow.socket().line_or_end() {
        seq += 1;
        let event: Value = serde_json::from_slice(&line).unwrap();
        assert_eq!(event["seq"], seq, "no gap, and no closing event");
    }
    assert!((1..120).contains(&seq), "{seq}");
    let closed = publisher.ask("clients closed");
    let rows = closed.json()["clients"].as_array().unwrap();
    assert!(rows.iter().any(|row| row["reason"].as_str().unwrap().starts_with("slow-consumer")), "{rows:?}");
}
