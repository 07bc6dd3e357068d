//! Network partitions and packet loss, simulated with network namespaces and firewall rules.

use crate::cluster::{SequenceTracker, report_time, sys_events};
use hubbub_tests::cluster::{NAMES, view, wait_converged};
use hubbub_tests::{Client, Encoding, Hub, Network, wait};
use std::time::{Duration, Instant};

const PARTITION_DURATION: Duration = Duration::from_secs(8);

/// One client per server, each subscribed to `room`.
struct Participants {
    clients: Vec<Client>,
    trackers: Vec<SequenceTracker>,
}

impl Participants {
    fn connect(hubs: &[Hub]) -> Participants {
        let subscribe = |(index, hub): (usize, &Hub)| {
            let mut client = hub.named(Encoding::Json, &format!("p{index}"));
            client.call("subscribe room").ok();
            client
        };
        let clients: Vec<Client> = hubs.iter().enumerate().map(subscribe).collect();
        Participants {
            trackers: clients.iter().map(|_| SequenceTracker::default()).collect(),
            clients,
        }
    }

    /// Publishes `payload` from client `from`, and waits until all `receivers` have received it.
    fn publish(&mut self, from: usize, payload: &str, receivers: &[usize]) {
        self.clients[from]
            .call(&format!("publish room {payload}"))
            .ok();
        for index in receivers {
            loop {
                let event = self.clients[*index].message();
                self.trackers[*index].record(&event);
                if event.get("data") == payload {
                    break;
                }
            }
        }
    }

    /// Asserts that every client receives messages from every other client, and that every server
    /// lists each client exactly once.
    fn assert_connected(&mut self, hubs: &[Hub]) {
        wait::until("messages to reach everyone", || {
            let reaches_all =
                |client: &mut Client| client.call("publish room test").json()["subscribers"] == 3;
            self.clients
                .iter_mut()
                .map(reaches_all)
                .fold(true, |all, reached| all & reached)
                .then_some(())
        });
        for from in 0..3 {
            self.publish(from, &format!("final message from {from}"), &[0, 1, 2]);
        }
        for hub in hubs {
            let reply = hub.client(Encoding::Json).call("clients p*");
            let rows = reply.json()["clients"].as_array().unwrap();
            let mut names: Vec<&str> = rows
                .iter()
                .map(|row| row["name"].as_str().unwrap())
                .collect();
            names.sort_unstable();
            assert_eq!(
                names,
                ["p0", "p1", "p2"],
                "each client should be listed once"
            );
        }
    }
}

/// Isolates the last of three servers with `partition`, then heals the network and checks the
/// recovery.
fn check_partition(partition: impl Fn(&Network)) {
    let network = Network::new(3);
    let hubs = network.start_servers();
    let all: Vec<&Hub> = hubs.iter().collect();
    report_time(
        "cluster formation in namespaces",
        wait_converged(&all, wait::DEFAULT_TIMEOUT),
    );
    let mut participants = Participants::connect(&hubs);
    let mut watchers: Vec<Client> = hubs.iter().map(|hub| hub.client(Encoding::Json)).collect();
    for watcher in &mut watchers {
        watcher.call("subscribe $sys.server.*").ok();
    }
    participants.assert_connected(&hubs);

    partition(&network);
    let started = Instant::now();
    let wait_alive = |index: usize, expected: &[&str]| {
        let mut client = hubs[index].client(Encoding::Json);
        wait::until("the other side to be declared dead", || {
            let view = view(&mut client);
            // Wait until suspected peers are declared dead. Do not require this of the isolated
            // server: as long as it still receives their packets, it only suspects them.
            let is_settled = index == 2
                || view
                    .not_alive
                    .iter()
                    .all(|other| !other.contains("suspect"));
            (view.alive == expected && is_settled).then_some(())
        });
    };

    // Both sides keep serving before and after they detect the partition.
    participants.publish(0, "still here", &[0, 1]);
    participants.publish(2, "me too", &[2]);
    wait_alive(0, &NAMES[..2]);
    wait_alive(1, &NAMES[..2]);
    wait_alive(2, &NAMES[2..3]);
    report_time("partition detection on both sides", started.elapsed());
    for n in 0.. {
        participants.publish(1, &format!("a{n}"), &[0, 1]);
        participants.publish(2, &format!("b{n}"), &[2]);
        if started.elapsed() >= PARTITION_DURATION {
            break;
        }
        std::thread::sleep(Duration::from_millis(100)); // publish interval
    }

    network.heal(2);
    report_time(
        "convergence after healing",
        wait_converged(&all, wait::DEFAULT_TIMEOUT),
    );
    participants.assert_connected(&hubs);
    let events: Vec<Vec<String>> = watchers.iter_mut().map(sys_events).collect();
    for events in &events[..2] {
        assert_eq!(
            *events,
            ["$sys.server.down gamma", "$sys.server.joined gamma"]
        );
    }
    // The isolated server declares its peers dead only if it no longer receives from them.
    let count = |prefix: &str| {
        events[2]
            .iter()
            .filter(|event| event.starts_with(prefix))
            .count()
    };
    let down = count("$sys.server.down");
    let joined = count("$sys.server.joined");
    assert!(down == joined && down <= 2, "{:?}", events[2]);
}

#[test]
#[ignore = "system test"]
fn both_sides_serve_during_partition_and_merge_afterward() {
    check_partition(|network| {
        network.block_inbound(2, "");
        network.block_outbound(2);
    });
}

#[test]
#[ignore = "system test"]
fn server_rejoins_after_inbound_partition() {
    check_partition(|network| network.block_inbound(2, ""));
}

#[test]
#[ignore = "system test"]
fn server_rejoins_after_outbound_partition() {
    check_partition(|network| network.block_outbound(2));
}

#[test]
#[ignore = "system test"]
fn servers_on_one_network_discover_each_other() {
    let network = Network::new(3);
    let hubs = network.start_servers_with_multicast();
    let all: Vec<&Hub> = hubs.iter().collect();
    report_time(
        "discovery on the local network",
        wait_converged(&all, wait::DEFAULT_TIMEOUT),
    );
    Participants::connect(&hubs).assert_connected(&hubs);
}

#[test]
#[ignore = "system test"]
fn twenty_percent_packet_loss_marks_no_server_down() {
    let network = Network::new(3);
    let hubs = network.start_servers();
    let all: Vec<&Hub> = hubs.iter().collect();
    wait_converged(&all, wait::DEFAULT_TIMEOUT);
    let mut participants = Participants::connect(&hubs);
    let mut watchers: Vec<Client> = hubs.iter().map(|hub| hub.client(Encoding::Json)).collect();
    for watcher in &mut watchers {
        watcher.call("subscribe $sys.server.*").ok();
    }

    for index in 0..3 {
        // Drop every fifth packet.
        network.block_inbound(index, "numgen inc mod 5 == 0");
    }
    let started = Instant::now();
    let mut published = 0;
    while started.elapsed() < Duration::from_secs(10) {
        for client in &mut participants.clients {
            client.call("publish room something").ok();
            published += 1;
        }
        std::thread::sleep(Duration::from_millis(50)); // publish interval
    }

    for index in 0..3 {
        network.heal(index);
    }
    report_time(
        "convergence after packet loss",
        wait_converged(&all, wait::DEFAULT_TIMEOUT),
    );
    participants.assert_connected(&hubs);
    for watcher in &mut watchers {
        assert_eq!(
            sys_events(watcher),
            [""; 0],
            "no server should have been declared dead"
        );
    }
    let missed: Vec<u64> = participants
        .trackers
        .iter()
        .map(|tracker| tracker.missed)
        .collect();
    println!("published {published} messages; missed: {missed:?}");
}
