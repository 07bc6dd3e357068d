//! Servers that are ended in good order, one after the other, while clients publish and listen.

use crate::library::{member, Items, Member};
use crate::took;
use futures::executor::block_on;
use hubbub_client::{Client, Delivery};
use hubbub_tests::{wait, Cluster, Encoding};
use std::collections::{BTreeMap, HashMap};
use std::sync::atomic::{AtomicBool, AtomicUsize, Ordering};
use std::time::{Duration, Instant};

#[test]
fn a_server_that_stops_tells_its_clients_where_to_go() {
    let mut cluster = Cluster::joined(3);
    let mut json = cluster.client(0, Encoding::Json);
    json.ask("subscribe room").ok();
    let mut text = cluster.client(0, Encoding::Text);
    text.ask("subscribe room").ok();
    let others = [cluster.hub(1).addr().to_string(), cluster.hub(2).addr().to_string()];
    cluster.terminate(0);
    let closing = loop {
        let event = json.event();
        if event.json["event"] == "closing" {
            break event.json;
        }
    };
    assert_eq!(closing["code"], "draining");
    let mut named: Vec<&str> =
        closing["try"].as_array().unwrap().iter().map(|a| a.as_str().unwrap()).collect();
    let mut wanted: Vec<&str> = others.iter().map(String::as_str).collect();
    named.sort_unstable();
    wanted.sort_unstable();
    // Although they have just met, and need not have told yet how they are.
    assert_eq!(named, wanted, "{closing}");
    let notice = text.line();
    assert!(others.iter().any(|addr| notice.contains(addr)), "a person is told as well: {notice}");
    text.closed_with("draining");
}

#[test]
fn a_server_that_stops_right_after_another_one_sends_its_clients_to_the_third() {
    for restarts in [false, true] {
        let mut cluster = Cluster::joined(3);
        let mut client = cluster.client(0, Encoding::Json);
        client.ask("ping").ok();
        cluster.terminate(1);
        if restarts {
            cluster.restart(1);
        }
        cluster.hub(0).terminate();
        let closing = std::iter::repeat_with(|| client.event().json).find(|json| json["event"] == "closing");
        let closing = closing.unwrap();
        let to = closing["try"].as_array().unwrap();
        assert!(to.iter().any(|addr| *addr == cluster.hub(2).addr().to_string()), "{closing}");
        assert!(closing["retry_ms"].as_u64().unwrap() < 200, "{closing}");
    }
}

#[test]
fn commands_that_wait_for_a_silent_server_are_answered_before_a_drain_ends() {
    // The peer timeout must be shorter than the drain, which refuses the commands that still wait at its end.
    let mut cluster = Cluster::with_default_peer_timeout(2);
    cluster.client(0, Encoding::Json).ask("create room").ok();
    cluster.stop(1);
    let commands = ["clients", "who room", "history room", "channels", "services", "subscribe room"];
    let mut waiting = commands.map(|command| {
        let mut client = cluster.client(0, Encoding::Json);
        // Once the connection is being served, the command is read before the ping below.
        client.ask("ping").ok();
        client.say(command);
        (command, client)
    });
    cluster.client(0, Encoding::Json).ask("ping").ok();
    cluster.terminate(0);
    for (command, client) in &mut waiting {
        client.reply(command).json();
        client.closed_with("draining");
    }
}

/// What one publisher was told: origin and number of each message, and when.
type Acked = HashMap<(String, u64), Instant>;

/// Publishes until told to stop; each message waits for its acknowledgement.
fn publish(client: &Client, stop: &AtomicBool, count: &AtomicUsize) -> Acked {
    let mut acked = Acked::new();
    for n in 0_u64.. {
        if stop.load(Ordering::Acquire) {
            break;
        }
        // What became of one that failed is not known; the next one will tell.
        if let Ok(published) = block_on(client.publish("flow", n)) {
            let before = acked.insert((published.origin.clone(), published.seq), Instant::now());
            assert!(before.is_none(), "acknowledged twice: {published:?}");
            count.fetch_add(1, Ordering::Relaxed);
        }
    }
    acked
}

/// What one subscriber was told.
#[derive(Default)]
struct Received {
    messages: BTreeMap<(String, u64), Instant>,
    /// By origin.
    gaps: BTreeMap<String, u64>,
    /// From losing a connection to having one again.
    away: Vec<(Instant, Instant)>,
}

impl Received {
    /// Returns whether the connection was lost between the neighbours of a missing message, near its acknowledgement.
    fn was_away(&self, origin: &str, seq: u64, acked: Instant) -> bool {
        // The first and last messages of an origin have only one neighbour, so order alone would excuse too much.
        const MARGIN: Duration = Duration::from_secs(3);
        let key = |seq| (origin.to_owned(), seq);
        let previous = self.messages.range(key(0)..key(seq)).next_back();
        let next = self.messages.range(key(seq)..key(u64::MAX)).next();
        self.away.iter().any(|(from, to)| {
            previous.is_none_or(|(_, at)| at <= to)
                && next.is_none_or(|(_, at)| at >= from)
                && acked + MARGIN >= *from
                && acked <= *to + MARGIN
        })
    }
}

/// Reads until the `end` message of each publisher, and until the subscriber is connected. A replay may contain those messages,
/// and precedes [`Delivery::Reconnected`].
fn receive(items: &Items<Delivery>, mut publishers: usize) -> Received {
    let mut received = Received::default();
    let mut lost = None;
    while publishers > 0 || lost.is_some() {
        let (at, delivery) = items.next();
        match delivery {
            Delivery::Message(message) => {
                let before = received.messages.insert((message.origin.clone(), message.seq), at);
                assert!(before.is_none(), "twice: {} {}", message.origin, message.seq);
                publishers -= usize::from(message.data.get() == r#""end""#);
            }
            Delivery::Gap(gap) => *received.gaps.entry(gap.origin).or_default() += gap.missed,
            Delivery::Disconnected => lost = lost.or(Some(at)),
            Delivery::Reconnected => received.away.extend(lost.take().map(|lost| (lost, at))),
        }
    }
    received
}

#[test]
fn three_servers_restart_one_after_the_other_and_nothing_is_lost_in_silence() {
    let mut cluster = Cluster::joined(3);
    let publishers: Vec<Member> = (0..3).map(|at| member(&cluster.addrs(at), &format!("pub{at}"))).collect();
    let subscribers: Vec<Member> = (0..3).map(|at| member(&cluster.addrs(at), &format!("sub{at}"))).collect();
    let streams: Vec<Items<Delivery>> = subscribers.iter().map(|member| member.subscribe("flow")).collect();
    let (stop, count) = (AtomicBool::new(false), AtomicUsize::new(0));
    let acked: Acked = std::thread::scope(|scope| {
        let start = |publisher: &Member| {
            let (client, stop, count) = (publisher.client.clone(), &stop, &count);
            scope.spawn(move || publish(&client, stop, count))
        };
        let running: Vec<_> = publishers.iter().map(start).collect();
        let some_more = || {
            let wanted = count.load(Ordering::Relaxed) + 600;
            wait::until("messages to flow", || (count.load(Ordering::Relaxed) >= wanted).then_some(()));
        };
        for at in 0..3 {
            some_more();
            let started = Instant::now();
            cluster.terminate(at);
            took("a server under load ended after", started.elapsed());
            cluster.restart_in_place(at);
            cluster.wait_joined();
        }
        some_more();
        stop.store(true, Ordering::Release);
        running.into_iter().flat_map(|running| running.join().unwrap()).collect()
    });
    // The last words: whoever has heard them has heard what came before.
    for publisher in &publishers {
        wait::until("everyone to be subscribed", || {
            let said = block_on(publisher.client.publish("flow", "check"));
            said.is_ok_and(|said| said.subscribers == 3).then_some(())
        });
        block_on(publisher.client.publish("flow", "end")).unwrap();
    }
    let received: Vec<Received> = streams.iter().map(|stream| receive(stream, publishers.len())).collect();
    let origins: std::collections::BTreeSet<&str> = acked.keys().map(|(origin, _)| origin.as_str()).collect();
    println!("{} messages of {} runs were acknowledged", acked.len(), origins.len());
    assert!(acked.len() >= 2_400, "{}", acked.len());
    for (at, received) in received.iter().enumerate() {
        let mut unexplained: BTreeMap<&str, Vec<u64>> = BTreeMap::new();
        let mut excused = 0;
        for ((origin, seq), when) in &acked {
            if received.messages.contains_key(&(origin.clone(), *seq)) {
                continue;
            }
            match received.was_away(origin, *seq, *when) {
                true => excused += 1,
                false => unexplained.entry(origin).or_default().push(*seq),
            }
        }
        let away: Vec<Duration> = received.away.iter().map(|(from, to)| *to - *from).collect();
        let came = received.messages.len();
        println!("sub{at}: {came} came, {excused} lost while away for {away:?}, gaps {:?}", received.gaps);
        for (origin, lost) in unexplained {
            let told = received.gaps.get(origin).copied().unwrap_or_default();
            assert!(lost.len() as u64 <= told, "sub{at} lost {lost:?} of {origin} and was told of {told}");
        }
    }
}
