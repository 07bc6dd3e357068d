//! Graceful shutdown and rolling restarts while clients publish and subscribe.

use crate::cluster::library::{LibraryClient, TimedStream, library_client};
use crate::cluster::report_time;
use futures::executor::block_on;
use hubbub_client::{Client, Delivery};
use hubbub_tests::{Cluster, Encoding, wait};
use std::collections::{BTreeMap, HashMap};
use std::sync::atomic::{AtomicBool, AtomicUsize, Ordering};
use std::time::{Duration, Instant};

#[test]
fn draining_server_redirects_clients_to_peers() {
    let mut cluster = Cluster::joined(3);
    let mut json_client = cluster.client(0, Encoding::Json);
    json_client.call("subscribe room").ok();
    let mut text_client = cluster.client(0, Encoding::Text);
    text_client.call("subscribe room").ok();
    let other_server_addrs = [
        cluster.hub(1).addr().to_string(),
        cluster.hub(2).addr().to_string(),
    ];

    cluster.terminate(0);
    let closing = loop {
        let event = json_client.event();
        if event.json["event"] == "closing" {
            break event.json;
        }
    };
    assert_eq!(closing["code"], "draining");

    let mut suggested: Vec<&str> = closing["alternate_servers"]
        .as_array()
        .unwrap()
        .iter()
        .map(|addr| addr.as_str().unwrap())
        .collect();
    let mut expected: Vec<&str> = other_server_addrs.iter().map(String::as_str).collect();
    suggested.sort_unstable();
    expected.sort_unstable();
    // Both peers are suggested, even if they have not reported their load yet.
    assert_eq!(suggested, expected, "{closing}");

    let notice = text_client.line();
    assert!(
        other_server_addrs.iter().any(|addr| notice.contains(addr)),
        "text clients should also get an address: {notice}"
    );
    text_client.expect_close("draining");
}

#[test]
fn consecutive_shutdowns_redirect_to_remaining_server() {
    for restart_stopped_server in [false, true] {
        let mut cluster = Cluster::joined(3);
        let mut client = cluster.client(0, Encoding::Json);
        client.call("ping").ok();
        cluster.terminate(1);
        if restart_stopped_server {
            cluster.restart(1);
        }
        cluster.hub(0).terminate();
        let closing =
            std::iter::repeat_with(|| client.event().json).find(|json| json["event"] == "closing");
        let closing = closing.unwrap();
        let suggested = closing["alternate_servers"].as_array().unwrap();
        assert!(
            suggested
                .iter()
                .any(|addr| *addr == cluster.hub(2).addr().to_string()),
            "{closing}"
        );
        assert!(closing["retry_ms"].as_u64().unwrap() < 200, "{closing}");
    }
}

#[test]
fn commands_awaiting_unresponsive_peer_complete_before_drain_ends() {
    // The peer timeout must be shorter than the graceful shutdown (the drain). Otherwise, the
    // commands would still be pending when the drain ends, and would be rejected.
    let mut cluster = Cluster::with_default_peer_timeout(2);
    cluster.client(0, Encoding::Json).call("create room").ok();
    cluster.pause(1);
    let commands = [
        "clients",
        "who room",
        "history room",
        "channels",
        "services",
        "subscribe room",
    ];
    let mut waiting = commands.map(|command| {
        let mut client = cluster.client(0, Encoding::Json);
        // Make sure that the server has accepted this connection, so that it reads the command
        // before the ping that follows this loop.
        client.call("ping").ok();
        client.send(command);
        (command, client)
    });
    cluster.client(0, Encoding::Json).call("ping").ok();
    cluster.terminate(0);
    for (command, client) in &mut waiting {
        client.reply(command).json();
        client.expect_close("draining");
    }
}

/// The time of each acknowledgment, keyed by the message's origin (the server process that accepted
/// it) and sequence number.
type AckTimes = HashMap<(String, u64), Instant>;

/// Publishes one message at a time until `stop` is set.
fn publish(client: &Client, stop: &AtomicBool, count: &AtomicUsize) -> AckTimes {
    let mut acked = AckTimes::new();
    for n in 0_u64.. {
        if stop.load(Ordering::Acquire) {
            break;
        }
        // A failed publish has an unknown outcome, so only acknowledged ones are recorded.
        if let Ok(published) = block_on(client.publish("flow", n)) {
            let previous = acked.insert(
                (published.origin.clone(), published.seq.get()),
                Instant::now(),
            );
            assert!(previous.is_none(), "acknowledged twice: {published:?}");
            count.fetch_add(1, Ordering::Relaxed);
        }
    }
    acked
}

/// The deliveries that one subscriber received.
#[derive(Default)]
struct Received {
    /// The arrival time of each message, keyed by origin and sequence number.
    messages: BTreeMap<(String, u64), Instant>,
    /// The number of messages reported as missed, by origin.
    gaps: BTreeMap<String, u64>,
    /// The start and end of each period without a connection.
    outages: Vec<(Instant, Instant)>,
}

impl Received {
    /// Returns `true` if a disconnect explains why a message is missing.
    ///
    /// The disconnect must fall after the arrival of the previous message from the same origin, and
    /// before the arrival of the next one. It must also be close in time to the message's
    /// acknowledgment.
    fn outage_explains_loss(&self, origin: &str, seq: u64, acked_at: Instant) -> bool {
        // The first message has no predecessor and the last has no successor, so without a time
        // limit, too many losses would be excused.
        const MARGIN: Duration = Duration::from_secs(3);
        let key = |seq| (origin.to_owned(), seq);
        let previous = self.messages.range(key(0)..key(seq)).next_back();
        let next = self.messages.range(key(seq)..key(u64::MAX)).next();
        self.outages.iter().any(|(from, to)| {
            previous.is_none_or(|(_, at)| at <= to)
                && next.is_none_or(|(_, at)| at >= from)
                && acked_at + MARGIN >= *from
                && acked_at <= *to + MARGIN
        })
    }
}

/// Reads until every publisher's `end` message has arrived and the subscriber is connected.
///
/// Both conditions are needed. After a reconnect, the `end` messages may be replayed before
/// [`Delivery::Reconnected`] arrives.
fn receive(deliveries: &TimedStream<Delivery>, mut remaining_publishers: usize) -> Received {
    let mut received = Received::default();
    let mut disconnected_at = None;
    while remaining_publishers > 0 || disconnected_at.is_some() {
        let (at, delivery) = deliveries.next();
        match delivery {
            Delivery::Message(message) => {
                let previous = received
                    .messages
                    .insert((message.origin.clone(), message.seq.get()), at);
                assert!(
                    previous.is_none(),
                    "duplicate: {} {}",
                    message.origin,
                    message.seq
                );
                remaining_publishers -= usize::from(message.data.get() == r#""end""#);
            }
            Delivery::Gap(gap) => *received.gaps.entry(gap.origin).or_default() += gap.missed,
            Delivery::Disconnected => disconnected_at = disconnected_at.or(Some(at)),
            Delivery::Reconnected => received.outages.extend(
                disconnected_at
                    .take()
                    .map(|disconnected_at| (disconnected_at, at)),
            ),
        }
    }
    received
}

#[test]
#[ignore = "slow system test"]
fn rolling_restart_causes_no_unreported_loss() {
    let mut cluster = Cluster::joined(3);
    let publishers: Vec<LibraryClient> = (0..3)
        .map(|index| library_client(&cluster.addrs(index), &format!("pub{index}")))
        .collect();
    let subscribers: Vec<LibraryClient> = (0..3)
        .map(|index| library_client(&cluster.addrs(index), &format!("sub{index}")))
        .collect();
    let streams: Vec<TimedStream<Delivery>> = subscribers
        .iter()
        .map(|subscriber| subscriber.subscribe("flow"))
        .collect();
    let stop = AtomicBool::new(false);
    let count = AtomicUsize::new(0);
    let acked: AckTimes = std::thread::scope(|scope| {
        let start = |publisher: &LibraryClient| {
            let client = publisher.client.clone();
            let stop = &stop;
            let count = &count;
            scope.spawn(move || publish(&client, stop, count))
        };
        let threads: Vec<_> = publishers.iter().map(start).collect();
        let wait_for_progress = || {
            let target = count.load(Ordering::Relaxed) + 600;
            wait::until("messages to flow", || {
                (count.load(Ordering::Relaxed) >= target).then_some(())
            });
        };
        for index in 0..3 {
            wait_for_progress();
            let started = Instant::now();
            cluster.terminate(index);
            report_time("shutdown under load", started.elapsed());
            cluster.restart_in_place(index);
            cluster.wait_joined();
        }
        wait_for_progress();
        stop.store(true, Ordering::Release);
        threads
            .into_iter()
            .flat_map(|thread| thread.join().unwrap())
            .collect()
    });

    // Each `end` message marks the end of its publisher's stream.
    for publisher in &publishers {
        wait::until("everyone to be subscribed", || {
            let receipt = block_on(publisher.client.publish("flow", "check"));
            receipt
                .is_ok_and(|receipt| receipt.subscribers == 3)
                .then_some(())
        });
        block_on(publisher.client.publish("flow", "end")).unwrap();
    }

    let received: Vec<Received> = streams
        .iter()
        .map(|stream| receive(stream, publishers.len()))
        .collect();
    let origins: std::collections::BTreeSet<&str> =
        acked.keys().map(|(origin, _)| origin.as_str()).collect();
    println!(
        "{} messages from {} server processes were acknowledged",
        acked.len(),
        origins.len()
    );
    assert!(acked.len() >= 2_400, "{}", acked.len());
    for (index, received) in received.iter().enumerate() {
        let mut unexplained: BTreeMap<&str, Vec<u64>> = BTreeMap::new();
        let mut excused = 0;
        for ((origin, seq), acked_at) in &acked {
            if received.messages.contains_key(&(origin.clone(), *seq)) {
                continue;
            }
            if received.outage_explains_loss(origin, *seq, *acked_at) {
                excused += 1;
            } else {
                unexplained.entry(origin).or_default().push(*seq);
            }
        }
        let outages: Vec<Duration> = received
            .outages
            .iter()
            .map(|(from, to)| *to - *from)
            .collect();
        let delivered = received.messages.len();
        println!(
            "sub{index}: {delivered} delivered, {excused} lost in outages of {outages:?}, gaps \
             {:?}",
            received.gaps
        );
        for (origin, lost) in unexplained {
            let reported = received.gaps.get(origin).copied().unwrap_or_default();
            assert!(
                lost.len() as u64 <= reported,
                "sub{index} lost {lost:?} from {origin}, but only {reported} were reported"
            );
        }
    }
}
