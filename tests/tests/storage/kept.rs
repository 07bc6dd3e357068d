//! Kept channels: what was acknowledged is on disk, whatever happens to the server.

use hubbub_tests::transcript::play;
use hubbub_tests::{on_every_store, wait, Cluster, Disk, Encoding, Hub, Program};
use serde_json::{json, Value};
use std::collections::BTreeMap;
use std::io::Write;
use std::sync::{Arc, Mutex};
use std::thread;
use std::time::Duration;

/// How often the server is killed. More is better, and takes longer: `HUBBUB_KILLS=300`.
fn kills() -> usize {
    std::env::var("HUBBUB_KILLS").ok().and_then(|kills| kills.parse().ok()).unwrap_or(12)
}

on_every_store!(
    a_message_is_on_disk_before_it_is_acknowledged_and_delivered,
    a_history_that_is_too_long_for_a_reply_says_so,
    a_channel_that_is_deleted_and_kept_again_starts_anew,
    a_publisher_notices_that_a_channel_is_kept_now,
    rules_have_old_messages_deleted,
    a_key_is_known_after_a_crash,
    the_count_of_messages_includes_those_of_a_killed_server,
    pipelined_lines_are_retried_in_order_and_stored_once,
    a_failed_publish_fences_the_pipeline_until_it_resumes,
    no_acknowledged_message_is_lost_however_often_the_server_is_killed,
);

fn start(disk: &Disk) -> Hub {
    disk.hub().args(["--keep", "audit.>=forever"]).start()
}

fn the_count_of_messages_includes_those_of_a_killed_server(disk: &Disk) {
    let store = disk.store_args();
    let mut cluster = Cluster::with(2, move |_, builder| builder.args(store.clone()));
    cluster.wait_joined();
    cluster.hub(0).operator().ask("create alerts keep=forever").ok();
    for at in [0, 1, 1] {
        cluster.hub(at).operator().ask("publish alerts hello").ok();
    }

    cluster.kill(1);
    let mut operator = cluster.hub(0).operator();
    wait::until("the count", || {
        (operator.ask("channels alerts").json()["channels"][0]["messages"] == 3).then_some(())
    });
}

fn a_message_is_on_disk_before_it_is_acknowledged_and_delivered(disk: &Disk) {
    let hub = start(disk);
    let script = "
        bob> create alerts keep=30d what went wrong
        bob= ok created alerts
        eve> subscribe alerts audit.logins
        eve= ok subscribed to alerts audit.logins
        bob> publish alerts disk full
        bob= ok published alerts to 1
        eve< [alerts] bob: disk full
        bob> publish audit.logins ann
        bob= ok published audit.logins to 1
        eve< [audit.logins] bob: ann
        bob> create alerts keep=soon
        bob= error bad-argument: …
    ";
    play(&hub, Encoding::Text, script);
    hub.kill();
    let hub = start(disk);
    let script = "
        bob> history alerts
        bob= …[alerts] bob: disk full
        bob= ok 1 message
        bob> history audit.logins
        bob= …[audit.logins] bob: ann
        bob= ok 1 message
        bob> topic alerts
        bob= ok topic of alerts: what went wrong (set by bob)
    ";
    play(&hub, Encoding::Text, script);
}

fn a_history_that_is_too_long_for_a_reply_says_so(disk: &Disk) {
    let hub = start(disk);
    let mut bob = hub.client(Encoding::Json);
    let text = "x".repeat(50_000);
    for _ in 0..60 {
        bob.ask_object(json!({"op": "publish", "channel": "audit.logins", "data": text})).ok();
    }
    let history = |line: &str| {
        let reply = hub.client(Encoding::Json).ask(line);
        let reply = reply.json();
        (reply["messages"].as_array().unwrap().len(), reply["truncated"] == true)
    };
    assert_eq!(history("history audit.logins 3"), (3, false));
    let (count, is_cut) = history("history audit.logins");
    assert!(is_cut && count > 3 && count < 60, "{count}");
}

fn data(hub: &Hub, channel: &str) -> Vec<String> {
    let history = hub.client(Encoding::Json).ask(&format!("history {channel}"));
    let messages = history.json()["messages"].as_array().unwrap().clone();
    messages.iter().map(|message| message["data"].as_str().unwrap().to_owned()).collect()
}

fn a_channel_that_is_deleted_and_kept_again_starts_anew(disk: &Disk) {
    let hub = start(disk);
    let mut bob = hub.named(Encoding::Text, "bob");
    for line in [
        "create alerts",
        "publish alerts old",
        "delete alerts",
        "create alerts keep=30d",
        "publish alerts new",
    ] {
        bob.ask(line).ok();
    }
    assert_eq!(data(&hub, "alerts"), ["new"]);
    hub.kill();
    assert_eq!(data(&start(disk), "alerts"), ["new"]);
}

fn a_publisher_notices_that_a_channel_is_kept_now(disk: &Disk) {
    let hub = start(disk);
    let (mut bob, mut eve) = (hub.named(Encoding::Json, "bob"), hub.operator());
    for n in 1..=3 {
        bob.ask(&format!("publish alerts {n}")).ok();
    }
    eve.ask("delete alerts").ok();
    eve.ask("create alerts keep=30d").ok();
    bob.ask("publish alerts kept").ok();
    hub.kill();
    assert_eq!(data(&start(disk), "alerts"), ["kept"]);
}

fn rules_have_old_messages_deleted(disk: &Disk) {
    let hub = disk.hub().args(["--keep", "audit.>=1s,small=forever/2500"]).start();
    let mut bob = hub.client(Encoding::Json);
    bob.ask("publish audit.a old").ok();
    for _ in 0..5 {
        bob.ask(&format!("publish small {}", "x".repeat(1000))).ok();
    }
    wait::until("the end of their time", || {
        let left = disk.sql("SELECT channel FROM history WHERE channel IN ('audit.a', 'small')");
        (left == ["small", "small"]).then_some(())
    });
}

fn a_key_is_known_after_a_crash(disk: &Disk) {
    let publish = json!({"op": "publish", "channel": "audit.a", "data": "once", "once": "k1"});
    let ids =
        [0, 1].map(|_| start(disk).client(Encoding::Json).ask_object(publish.clone()).json()["id"].clone());
    assert_eq!(ids[0], ids[1]);
    assert_eq!(data(&start(disk), "audit.a"), ["once"]);
}

/// One publisher's numbers: acknowledged ones, and the last one sent.
type Acknowledged = Arc<Mutex<BTreeMap<u64, (String, u64)>>>;

/// Publishes numbers until the server is gone. Returns the next one.
fn publish(hub: &Hub, name: &str, mut next: u64, acknowledged: &Acknowledged) -> u64 {
    let mut socket = hub.socket();
    loop {
        let numbers = next..next + 20;
        let command = |n| json!({"op": "publish", "channel": "audit.load", "data": [name, n], "id": n});
        let commands: String = numbers.clone().map(|n| format!("{}\n", command(n))).collect();
        next = numbers.end;
        if socket.try_send(commands).is_err() {
            return next;
        }
        for _ in numbers {
            let line = socket.line_or_end().unwrap_or_default();
            let Ok(reply) = serde_json::from_slice::<Value>(&line) else { return next };
            let (id, seq) = (reply["ok"]["id"].as_str().unwrap(), reply["ok"]["seq"].as_u64().unwrap());
            acknowledged.lock().unwrap().insert(reply["re"].as_u64().unwrap(), (id.to_owned(), seq));
        }
    }
}

fn no_acknowledged_message_is_lost_however_often_the_server_is_killed(disk: &Disk) {
    const PUBLISHERS: usize = 3;
    let acknowledged: Vec<Acknowledged> = (0..PUBLISHERS).map(|_| Acknowledged::default()).collect();
    let mut next = [0; PUBLISHERS];
    let mut rng = fastrand::Rng::with_seed(1);
    for _ in 0..kills() {
        let hub = start(disk);
        let count = || acknowledged[0].lock().unwrap().len();
        let before = count();
        thread::scope(|scope| {
            let publishers: Vec<_> = (0..PUBLISHERS)
                .map(|n| {
                    let (hub, acknowledged, next) = (&hub, &acknowledged[n], next[n]);
                    scope.spawn(move || publish(hub, &format!("p{n}"), next, acknowledged))
                })
                .collect();
            wait::within(wait::PATIENCE, || (count() > before).then_some(()));
            thread::sleep(Duration::from_millis(rng.u64(5..120)));
            hub.process().signal(rustix::process::Signal::KILL);
            publishers.into_iter().enumerate().for_each(|(n, thread)| next[n] = thread.join().unwrap());
        });
        drop(hub);
    }
    let hub = start(disk);
    drop(hub);
    let rows = disk.sql("SELECT id, seq, message FROM history WHERE channel = 'audit.load' ORDER BY place");
    let mut found: Vec<BTreeMap<u64, (String, u64)>> = vec![BTreeMap::new(); PUBLISHERS];
    let (mut last_id, mut last_seq) = (String::new(), 0);
    for row in rows {
        let mut columns = row.splitn(3, '|');
        let (id, seq) = (columns.next().unwrap().to_owned(), columns.next().unwrap().parse().unwrap());
        let (name, n): (String, u64) = serde_json::from_str(columns.next().unwrap()).unwrap();
        assert!(id > last_id && seq == last_seq + 1, "{id} after {last_id}, {seq} after {last_seq}");
        let of_publisher = &mut found[name[1..].parse::<usize>().unwrap()];
        assert!(
            of_publisher.last_key_value().is_none_or(|(last, _)| *last < n),
            "{name} {n} is out of order"
        );
        of_publisher.insert(n, (id.clone(), seq));
        (last_id, last_seq) = (id, seq);
    }
    let mut total = 0;
    for (acknowledged, found) in acknowledged.iter().zip(&found) {
        for (n, place) in acknowledged.lock().unwrap().iter() {
            assert_eq!(found.get(n), Some(place), "{n} was acknowledged");
            total += 1;
        }
    }
    assert!(total > kills(), "{total} messages were acknowledged");
    println!("{total} acknowledged messages survived {} kills", kills());
}

/// Makes the commits of keyed publishes fail, or succeed again.
fn set_failing(disk: &Disk, is_failing: bool) {
    let (from, to) = if is_failing { ("once", "unavailable") } else { ("unavailable", "once") };
    disk.sql(&format!("ALTER TABLE {from} RENAME TO {to}"));
}

fn stored(hub: &Hub) -> Vec<Value> {
    let reply = hub.operator().ask("history orders 1000");
    reply.json()["messages"].as_array().unwrap().iter().map(|message| message["data"].clone()).collect()
}

fn pipelined_lines_are_retried_in_order_and_stored_once(disk: &Disk) {
    let hub = disk.hub().args(["--keep", "orders=1d"]).start();
    let mut publisher = Program::hubbub(&hub, ["-t", "1d", "pub", "orders", "-"]);
    let mut input = publisher.stdin();
    let lines: Vec<String> = (0..900).map(|n| n.to_string()).collect();

    set_failing(disk, true);
    writeln!(input, "{}", lines[..600].join("\n")).unwrap();
    hub.logged("messages of kept channels are refused");
    set_failing(disk, false);
    writeln!(input, "{}", lines[600..].join("\n")).unwrap();
    drop(input);

    publisher.finish().ok();
    assert_eq!(stored(&hub), lines);
}

fn a_failed_publish_fences_the_pipeline_until_it_resumes(disk: &Disk) {
    let hub = disk.hub().args(["--keep", "orders=1d"]).start();
    let publish = |n: u32, resume: bool| json!({"op": "publish", "channel": "orders", "data": n, "once": format!("k{n}"), "resume": resume});
    let (mut ordered, mut other) = (hub.client(Encoding::Json), hub.client(Encoding::Json));
    ordered.ask_object(json!({"op": "hello", "ordered": true})).ok();

    set_failing(disk, true);
    assert_eq!(ordered.ask_object(publish(1, false)).code(), "storage");
    assert_eq!(other.ask_object(publish(8, false)).code(), "storage");
    set_failing(disk, false);
    other.ask_object(publish(9, false)).ok();
    assert_eq!(ordered.ask_object(publish(2, false)).code(), "storage");
    ordered.ask("publish chat live").ok();

    ordered.ask_object(publish(1, true)).ok();
    ordered.ask_object(publish(2, false)).ok();
    assert_eq!(stored(&hub), [9, 1, 2]);
}
