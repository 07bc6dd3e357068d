//! How peers and clients handle a server that crashes or hangs.

use crate::cluster::library::library_client;
use crate::cluster::{SequenceTracker, report_time, sys_events, wait_resolvable};
use hubbub_client::Delivery;
use hubbub_tests::cluster::{NAMES, missing, view};
use hubbub_tests::{Client, Cluster, Encoding, Program, wait};
use serde_json::{Value, json};
use std::collections::BTreeSet;
use std::time::{Duration, Instant};

/// Waits until every watcher's `clients` command lists exactly `count` clients on `server`.
///
/// Call this before killing `server`. Otherwise, the harness's own connections may still be open
/// and would be reported as lost too.
fn wait_client_count(watchers: &mut [Client], server: &str, count: usize) {
    for watcher in watchers {
        wait::until("helper connections to close", || {
            let reply = watcher.call("clients");
            let rows = reply.json()["clients"].as_array().unwrap();
            let found = rows.iter().filter(|row| row["server"] == server).count();
            (found == count).then_some(())
        });
    }
}

/// Waits for the events that report `server` as down and `clients` as lost, and asserts that each
/// arrives once.
fn expect_lost_events(watcher: &mut Client, server: &str, clients: &[&str]) {
    let mut pending: BTreeSet<&str> = clients.iter().copied().collect();
    let mut is_down = false;
    while !is_down || !pending.is_empty() {
        let event = watcher.message();
        let data = event.get("data");
        match event.get("channel").as_str().unwrap() {
            "$sys.server.down" => {
                assert_eq!(data["name"], server);
                assert!(
                    !std::mem::replace(&mut is_down, true),
                    "duplicate down event for {server}"
                );
            }
            "$sys.client.closed" if data["reason"] == "server-lost" => {
                let name = data["name"].as_str().unwrap();
                assert_eq!(data["server"], server);
                assert!(
                    pending.remove(name),
                    "duplicate event or unexpected client: {data}"
                );
            }
            "$sys.client.closed" => {} // the harness's polling connections
            other => panic!("{other}: {data}"),
        }
    }
}

#[test]
fn crash_is_reported_once_and_clients_fail_over() {
    let mut cluster = Cluster::joined(3);
    let mut watchers: Vec<Client> = [1, 1, 2]
        .into_iter()
        .map(|index| cluster.client(index, Encoding::Json))
        .collect();
    for watcher in &mut watchers {
        watcher
            .call("subscribe $sys.server.* $sys.client.closed")
            .ok();
    }
    let lib = library_client(&cluster.addrs(0), "lib");
    let deliveries = lib.subscribe("room");
    let mut sub = Program::hubbub(cluster.hub(0), ["--name", "sub", "sub", "room"]);
    sub.wait_for_stderr("subscribed");
    let mut kim = cluster.named(0, Encoding::Text, "kim");
    let _lou = cluster.named(0, Encoding::Frame, "lou");
    for name in ["lib@alpha", "sub@alpha", "kim@alpha", "lou@alpha"] {
        wait_resolvable(&cluster, name);
    }
    wait_client_count(&mut watchers, "alpha", 4);

    cluster.kill(0);
    let killed_at = Instant::now();
    let (reconnected_at, server) = lib.wait_reconnected();
    let downtime = reconnected_at - killed_at;
    report_time("library client reconnect", downtime);
    assert_ne!(server, "alpha");
    sub.wait_for_stderr("* connected to ");
    report_time("hubbub sub reconnect", killed_at.elapsed());
    for watcher in &mut watchers {
        expect_lost_events(watcher, "alpha", &["lib", "sub", "kim", "lou"]);
    }
    let mut lines = std::iter::from_fn(|| kim.socket().line_or_eof());
    // Kim uses a raw socket, so does not reconnect and receives nothing after the greeting.
    assert_eq!(lines.find(|line| !line.starts_with(b"* welcome to ")), None);

    let mut bob = cluster.named(1, Encoding::Json, "bob");
    assert_eq!(
        bob.call("publish room hello").json()["subscribers"],
        2,
        "both clients should have resubscribed"
    );
    assert_eq!(sub.expect_line(), "[room] bob: hello");
    let expect_message = |expected: &str| loop {
        if let (_, Delivery::Message(message)) = deliveries.next() {
            assert_eq!(message.data.get(), format!("{expected:?}"));
            return;
        }
    };
    expect_message("hello");
    for index in [1, 2] {
        let reply = cluster.client(index, Encoding::Json).call("clients [ls]*b");
        assert!(missing(&reply.json()["missing"]).is_empty());
        assert!(
            reply.json()["clients"]
                .as_array()
                .unwrap()
                .iter()
                .all(|client| client["server"] != "alpha")
        );
    }

    // Restart the server twice: first on new ports, then on the same ports.
    let mut anns: Vec<Client> = Vec::new();
    for round in 0..2 {
        if round == 0 {
            cluster.restart(0);
        } else {
            wait_resolvable(&cluster, "ann@alpha");
            wait_client_count(&mut watchers, "alpha", 1);
            cluster.kill(0);
            for watcher in &mut watchers {
                expect_lost_events(watcher, "alpha", &["ann"]);
            }
            cluster.restart_in_place(0);
        }
        report_time(
            "rejoin after restart",
            cluster.wait_joined_within(wait::DEFAULT_TIMEOUT),
        );
        for watcher in &mut watchers {
            let events = watcher.drain_events();
            let server_events: Vec<_> = events
                .iter()
                .filter(|event| event.is_message() && event.get("channel") != "$sys.client.closed")
                .collect();
            assert_eq!(server_events.len(), 1, "{server_events:?}");
            assert_eq!(server_events[0].get("channel"), "$sys.server.joined");
            let lost = events
                .iter()
                .filter(|event| event.is_message() && event.get("data")["reason"] == "server-lost");
            assert_eq!(lost.count(), 0);
        }
        let mut ann = cluster.named(0, Encoding::Text, "ann");
        assert_eq!(ann.call("publish room again").ok(), "published room to 2");
        assert_eq!(sub.expect_line(), "[room] ann: again");
        expect_message("again");
        anns.push(ann);
    }
}

/// Suspends the last of three servers until its peers have declared it dead if `expect_dead` is set,
/// and otherwise for a time that they must tolerate.
fn check_suspended_server(expect_dead: bool) {
    const TOLERATED: Duration = Duration::from_secs(3);
    let cluster = Cluster::with_default_peer_timeout(3);
    let names = ["ann", "bob", "carl"];
    let mut clients: Vec<Client> = (0..3)
        .map(|index| cluster.named(index, Encoding::Json, names[index]))
        .collect();
    let mut trackers: Vec<SequenceTracker> = Vec::new();
    for client in &mut clients {
        client.call("subscribe room").ok();
        trackers.push(SequenceTracker::default());
    }
    let mut requester = cluster.client(1, Encoding::Json);
    let mut watcher = cluster.client(0, Encoding::Json);
    watcher.call("subscribe $sys.server.*").ok();
    for (index, name) in names.iter().enumerate() {
        wait_resolvable(&cluster, &format!("{name}@{}", NAMES[index]));
    }
    let mut client_watcher = cluster.client(0, Encoding::Json);
    client_watcher.call("subscribe $sys.client.*").ok();

    cluster.pause(2);
    let paused_at = Instant::now();
    let reply = requester.call("clients");
    let elapsed = paused_at.elapsed();
    report_time("client list with a suspended server", elapsed);
    assert_eq!(missing(&reply.json()["missing"]), ["gamma"]);
    let listed = reply.json()["clients"].as_array().unwrap();
    assert!(
        listed.iter().any(|client| client["name"] == "ann")
            && listed.iter().any(|client| client["name"] == "bob")
    );

    // An overloaded server takes several times as long to declare a peer dead.
    let mut server_events = Vec::new();
    let mut n = 0;
    while paused_at.elapsed() < TOLERATED || (expect_dead && server_events.is_empty()) {
        assert!(
            paused_at.elapsed() < wait::DEFAULT_TIMEOUT,
            "gamma was not declared dead"
        );
        server_events.extend(sys_events(&mut watcher));

        // The remaining servers keep delivering. Waiting for the disk would prolong the suspension.
        let (ann, other_clients) = clients.split_at_mut(1);
        ann[0].publish_without_reply("room", &n.to_string());
        loop {
            let event = other_clients[0].message();
            trackers[1].record(&event);
            if *event.get("data") == json!(n.to_string()) {
                break;
            }
        }
        n += 1;
        std::thread::sleep(Duration::from_millis(20)); // publish interval
    }

    cluster.resume(2);
    report_time(
        "convergence after resuming",
        cluster.wait_joined_within(wait::DEFAULT_TIMEOUT),
    );

    // Messages flow between all servers again, without duplicates.
    wait::until("messages to flow again", || {
        let reaches_all =
            |client: &mut Client| client.call("publish room flows").json()["subscribers"] == 3;
        clients
            .iter_mut()
            .map(reaches_all)
            .fold(true, |all, reached| all & reached)
            .then_some(())
    });
    for (from, client) in clients.iter_mut().enumerate() {
        client.call(&format!("publish room last-of-{from}")).ok();
    }
    for (client, tracker) in clients.iter_mut().zip(&mut trackers) {
        let mut final_messages = 0;
        while final_messages < 3 {
            let event = client.message();
            tracker.record(&event);
            final_messages +=
                usize::from(event.get("data").as_str().unwrap().starts_with("last-of"));
        }
    }
    if !expect_dead {
        assert_eq!(
            trackers[2].missed, 0,
            "messages published during the suspension must not be lost"
        );
    }

    for hub in cluster.hubs() {
        let reply = hub.client(Encoding::Json).call("clients");
        for name in names {
            let rows = reply.json()["clients"]
                .as_array()
                .unwrap()
                .iter()
                .filter(|client| client["name"] == name);
            assert_eq!(
                rows.count(),
                1,
                "{name} at {}: {:?}",
                hub.addr(),
                reply.json()
            );
        }
    }

    server_events.extend(sys_events(&mut watcher));
    if expect_dead {
        assert_eq!(
            server_events,
            ["$sys.server.down gamma", "$sys.server.joined gamma"]
        );
    } else {
        assert_eq!(
            server_events, [""; 0],
            "no server should have been declared dead"
        );
    }

    let mut carl_events = client_watcher.drain_events();
    carl_events.retain(|event| event.is_message() && event.get("data")["name"] == "carl");
    let carl_events: Vec<_> = carl_events
        .iter()
        .map(|event| (event.get("channel"), &event.get("data")["reason"]))
        .collect();
    if expect_dead {
        let lost = (&json!("$sys.client.closed"), &json!("server-lost"));
        assert_eq!(
            carl_events,
            [lost, (&json!("$sys.client.opened"), &Value::Null)]
        );
    } else {
        assert!(carl_events.is_empty(), "{carl_events:?}");
    }

    for index in [0, 1] {
        let log = cluster.hub(index).log();
        assert!(
            !log.contains("declared this server dead"),
            "only gamma may be declared dead:\n{log}"
        );
    }
    assert_eq!(view(&mut requester).alive, NAMES[..3]);
}

#[test]
fn briefly_suspended_server_loses_nothing() {
    check_suspended_server(/* expect_dead */ false);
}

#[test]
fn server_is_declared_dead_during_long_suspension_and_rejoins() {
    check_suspended_server(/* expect_dead */ true);
}
