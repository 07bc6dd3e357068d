//! Message loss between servers, and the gap notices that report it.

use crate::cluster::library::library_client;
use hubbub_client::Delivery;
use hubbub_tests::{Backend, Client, Cluster, Encoding, Socket, hub, port, wait};
use serde_json::{Value, json};
use std::time::{Duration, Instant};

/// Waits for the notice that messages from `server` may be missing.
fn expect_gap_notice(client: &mut Client, server: &str, reason: &str) {
    let message = format!("messages from {server} may be missing: {reason}");
    let is_notice = |event: &Value| event["code"] == "gap" && event["message"] == message;
    while !is_notice(&client.event().json) {}
}

#[test]
fn first_messages_of_new_server_reach_all_subscribers() {
    let cluster = Cluster::joined(2);
    let mut listeners = [
        cluster.client(0, Encoding::Json),
        cluster.client(1, Encoding::Json),
    ];
    for listener in &mut listeners {
        listener.call("subscribe room").ok();
    }
    let addr = port::reserve();
    for n in 0..10 {
        std::thread::scope(|scope| {
            let first_client = scope.spawn(|| {
                let connect = || Socket::try_connect(addr).ok();
                let mut client =
                    Client::from_socket(wait::until("the port to open", connect), Encoding::Json);
                client.call(&format!("publish room {n}")).json()["subscribers"].clone()
            });
            let hub = cluster.builder_for(2).listen(addr).start();
            let subscribers = first_client.join().unwrap();
            // On a busy machine, the server may start serving before it has connected to its peers.
            // Subscribers then get a gap notice instead of the message.
            let started_without_peers = hub
                .wait_for_log("ready; open")
                .contains("not all peers are linked yet");
            assert!(
                subscribers == 2 || started_without_peers,
                "start {n}: {subscribers}"
            );
            for listener in &mut listeners {
                let event = listener.event().json;
                assert!(
                    event["data"].as_str() == Some(n.to_string().as_str())
                        || started_without_peers && event["code"] == "gap",
                    "{n}: {event}"
                );
            }
        });
        // Dropping `hub` killed the server, so its peers send gap notices.
        for listener in &mut listeners {
            expect_gap_notice(listener, "gamma", "the server is down");
        }
    }
}

#[test]
fn starting_with_unreachable_peer_reports_gap() {
    let mut cluster = Cluster::joined(2);
    let mut existing_client = cluster.client(1, Encoding::Json);
    existing_client.call("subscribe room").ok();
    cluster.pause(1);

    cluster.push(cluster.builder_for(2).start());
    let mut new_client = cluster.client(2, Encoding::Json);
    new_client.call("subscribe room").ok();
    new_client.call("publish room lost").ok();
    assert_eq!(new_client.message().get("data"), "lost");

    cluster.resume(1);
    expect_gap_notice(&mut existing_client, "gamma", "the server was unreachable");
    expect_gap_notice(&mut new_client, "beta", "the server was unreachable");
    new_client.call("publish room delivered").ok();
    assert_eq!(existing_client.message().get("data"), "delivered");
}

#[test]
fn subscription_not_confirmed_by_peer_gets_gap_notice() {
    // The server waits up to a quarter of the peer timeout for its peers to confirm a subscription.
    // Raise the timeout, so that the second subscription below is confirmed even on a busy machine.
    let cluster = Cluster::with(2, |_, builder| builder.args(["--peer-timeout", "3s"]));
    cluster.wait_joined();
    let mut client = cluster.client(0, Encoding::Json);
    cluster.pause(1);
    // Keep the peer suspended for longer than the heartbeat interval, but for much less than 5 s,
    // after which the servers would drop their connection.
    std::thread::sleep(Duration::from_millis(1_200));
    let started = Instant::now();
    client.call("subscribe room").ok();
    assert!(
        started.elapsed() >= Duration::from_millis(700),
        "replied too early: {:?}",
        started.elapsed()
    );

    cluster.resume(1);
    expect_gap_notice(&mut client, "beta", "the server was unreachable");
    client.call("subscribe another").ok();
    cluster
        .client(1, Encoding::Json)
        .call("publish another hello")
        .ok();
    assert_eq!(
        client.event().json["data"],
        "hello",
        "a confirmed subscription gets no gap notice"
    );
}

#[test]
fn subscribe_waits_longer_if_peer_timeout_is_longer() {
    let cluster = Cluster::with(2, |_, builder| builder.args(["--peer-timeout", "20s"]));
    cluster.wait_joined();
    let mut client = cluster.client(0, Encoding::Json);
    cluster.pause(1);
    client.send("subscribe room");
    // With the default peer timeout, the server would stop waiting for its peer after 250 ms.
    std::thread::sleep(Duration::from_millis(500));
    cluster.resume(1);
    client.reply("subscribe room").ok();

    // Keep publishing past the next heartbeat, which is when a gap notice would be sent.
    let mut publisher = cluster.client(1, Encoding::Json);
    for n in 0..15 {
        publisher.call(&format!("publish room {n}")).ok();
        assert_eq!(*client.event().get("data"), n.to_string());
        std::thread::sleep(Duration::from_millis(100));
    }
}

#[test]
fn new_subscriber_gets_no_gap_for_earlier_messages() {
    let cluster = Cluster::joined(2);
    let mut publishers = [
        cluster.client(0, Encoding::Json),
        cluster.client(1, Encoding::Json),
    ];
    for (publisher, count) in publishers.iter_mut().zip([3, 5]) {
        for _ in 0..count {
            publisher.call("publish room early").ok();
        }
    }
    let mut client = cluster.client(0, Encoding::Json);
    client.call("subscribe room").ok();
    for (publisher, first_seq) in publishers.iter_mut().zip([4, 6]) {
        for seq in first_seq..first_seq + 3 {
            publisher.call("publish room hello").ok();
            assert_eq!(client.event().json["seq"], seq);
        }
    }
}

#[test]
#[ignore = "system test"]
fn subscriber_fetches_the_messages_of_a_server_that_shares_only_the_database() {
    let storage = Backend::Postgres.storage();
    let start = |name: &str| {
        let builder = storage.with_store(hub::builder().name(name));
        builder.args(["--cluster", name]).start()
    };
    let alpha = start("alpha");
    let beta = start("beta");
    let subscriber = library_client(&alpha.addr().to_string(), "reader");
    let messages = subscriber.subscribe("door");
    let expect = |text: &str| match messages.next().1 {
        Delivery::Message(message) => assert_eq!(message.data.get(), format!("{text:?}")),
        other => panic!("expected {text}, not {other:?}"),
    };

    let mut publisher = beta.client(Encoding::Json);
    publisher.call("publish door open").ok();
    expect("open");
    publisher.call("publish door closed").ok();
    beta.kill();
    expect("closed");
}

#[test]
#[ignore = "slow system test"]
fn server_counts_as_crashed_only_until_it_returns() {
    let cluster = Cluster::joined(2);
    let mut device = cluster.client(1, Encoding::Json);
    let cursor = device.call("publish heat 20").json()["id"].clone();
    (device.socket()).send("{\"op\":\"publish\",\"channel\":\"heat\",\"data\":21}\n");
    // This saves the unacknowledged message.
    device.call("history heat before=now").ok();
    let reports_crash = || {
        let mut reader = cluster.client(0, Encoding::Json);
        let subscribe = json!({"op": "subscribe", "channels": ["heat"], "since": cursor});
        reader.call_json(subscribe).ok();
        let mut notices = reader.drain_events().into_iter();
        notices.any(|event| event.json["message"].to_string().contains("has crashed"))
    };

    cluster.pause(1);
    cluster.hub(0).wait_for_log("server is down");
    wait::until("the warning", || reports_crash().then_some(()));
    cluster.resume(1);
    cluster.wait_joined();
    wait::until("the warning to end", || (!reports_crash()).then_some(()));
}

#[test]
fn group_member_gets_gap_notice() {
    let mut cluster = Cluster::joined(2);
    let mut member = cluster.client(0, Encoding::Json);
    member.call("subscribe jobs group=workers").ok();
    let mut idle = cluster.client(0, Encoding::Json);
    idle.call("ping").ok();
    cluster.kill(1);
    expect_gap_notice(&mut member, "beta", "the server is down");
    idle.assert_no_events();
}

#[test]
fn stalled_consumer_reads_consecutive_messages_then_eof() {
    let cluster = Cluster::with(1, |_, builder| builder.args(["--stall-timeout", "1s"]));
    let hub = cluster.hub(0);
    let mut slow = hub.client(Encoding::Json);
    slow.socket().shrink_receive_buffer();
    slow.call("subscribe flood").ok();
    let mut publisher = hub.client(Encoding::Json);
    let text = "x".repeat(50_000);
    // More than the kernel buffers hold, but less than the queue limit.
    for _ in 0..120 {
        publisher.call(&format!("publish flood {text}")).ok();
    }
    wait::until("the slow consumer to be closed", || {
        (hub.stat("slow_consumers") == 1).then_some(())
    });

    let mut seq = 0;
    while let Some(line) = slow.socket().line_or_eof() {
        seq += 1;
        let event: Value = serde_json::from_slice(&line).unwrap();
        assert_eq!(
            event["seq"], seq,
            "expected neither a gap nor a closing event"
        );
    }
    assert!((1..120).contains(&seq), "{seq}");
    let closed = publisher.call("clients closed");
    let rows = closed.json()["clients"].as_array().unwrap();
    assert!(
        rows.iter()
            .any(|row| row["reason"].as_str().unwrap().starts_with("slow-consumer")),
        "{rows:?}"
    );
}
