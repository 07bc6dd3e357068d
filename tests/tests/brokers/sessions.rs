//! Persistent sessions and retained messages of MQTT: across connections, restarts and servers.

use hubbub_tests::brokers::{packet, text, Connect};
use hubbub_tests::{on_every_store, Cluster, Disk, Encoding, Hub};

const APP: Connect<'_> =
    Connect { id: "app", expiry_s: 255, keep_alive_s: 0, properties: &[], will: None, token: "" };

on_every_store!(
    a_message_of_a_kept_channel_is_in_the_session_when_it_is_acknowledged,
    a_durable_message_commits_with_its_copies_for_sessions,
    a_connected_session_whose_stored_queue_overflows_is_disconnected,
    what_was_acknowledged_survives_a_kill,
    what_was_in_flight_goes_on_after_a_restart
);

fn what_was_acknowledged_survives_a_kill(disk: &Disk) {
    let hub = disk.hub().start();
    let (mut app, mut sensor) = (APP.to(&hub), Connect { id: "sensor", ..APP }.to(&hub));
    app.subscribe("a/#", 1);
    app.leave();
    for (topic, payload) in [("state/a", "on"), ("state/b", "on"), ("state/b", "")] {
        sensor.publish(topic, payload, true);
    }
    let exactly_once = packet(0x34, &[&text("a"), &[0, 7, 0], b"before"]);
    sensor.socket.send(&exactly_once);
    sensor.expect(0x50);
    hub.kill();

    let hub = disk.hub().start();
    let mut sensor = Connect { id: "sensor", ..APP }.to(&hub);
    sensor.socket.send([exactly_once, packet(0x62, &[&[0, 7]])].concat());
    assert_eq!([sensor.expect(0x50), sensor.expect(0x70)], [[0, 7]; 2]);
    hub.client(Encoding::Text).ask("publish a.b after").ok();
    let mut app = APP.to(&hub);
    assert_eq!((app.was_there, &*app.take(), &*app.take()), (true, "a before", "a/b after"));
    app.subscribe("state/+", 0);
    assert_eq!(app.take(), "state/a on");
    app.nothing_more();
}

fn a_message_of_a_kept_channel_is_in_the_session_when_it_is_acknowledged(disk: &Disk) {
    let hub = disk.hub().args(["--keep", "a=1d"]).start();
    let (mut app, mut sensor) = (APP.to(&hub), Connect::default().to(&hub));
    app.subscribe("a", 1);
    app.leave();
    (0..10).for_each(|n| assert_eq!(sensor.publish("a", &n.to_string(), false), 0));
    hub.kill();
    let hub = disk.hub().start();
    let mut app = APP.to(&hub);
    (0..10).for_each(|n| assert_eq!(app.take(), format!("a {n}")));
}

fn a_durable_message_commits_with_its_copies_for_sessions(disk: &Disk) {
    const NO_LOCAL: u8 = 4;
    let hub = disk.hub().args(["--keep", "a=1d"]).start();
    let (mut away, mut here) = (APP.to(&hub), Connect { id: "here", ..APP }.to(&hub));
    assert_eq!([away.subscribe("a", 1), here.subscribe("a", NO_LOCAL | 1)], [1, 1]);
    away.leave();
    assert_eq!(here.publish("a", "own", false), 0);
    let mut writer = hub.client(Encoding::Json);
    assert_eq!(writer.ask("publish a native").json()["subscribers"], 2);
    assert_eq!(here.message().text, "a native");
    hub.kill();

    let hub = disk.hub().start();
    for (id, expected) in [("app", &["a own", "a native"][..]), ("here", &["a native"])] {
        let mut app = Connect { id, ..APP }.to(&hub);
        expected.iter().for_each(|text| assert_eq!(app.take(), *text));
        app.nothing_more();
    }
}

fn a_connected_session_whose_stored_queue_overflows_is_disconnected(disk: &Disk) {
    let hub = disk
        .hub()
        .args(["--keep", "a=1d", "--max-queue", "64KiB", "--max-frame", "16KiB", "--max-line", "16KiB"])
        .start();
    let mut app = APP.to(&hub);
    app.subscribe("a", 1);
    let mut writer = hub.client(Encoding::Text);
    for n in 0..20 {
        writer.ask(&format!("publish a {n}{}", "x".repeat(10_000))).ok();
    }
    // It reads until the hub closes the connection, but acknowledges nothing.
    app.socket.rest();

    assert!(APP.to(&hub).take().starts_with("a 0x"));
}

fn what_was_in_flight_goes_on_after_a_restart(disk: &Disk) {
    let mut hub = disk.hub().start();
    let mut app = APP.to(&hub);
    app.subscribe("a", 2);
    let [received, unanswered] = ["1", "2"].map(|n| {
        hub.client(Encoding::Text).ask(&format!("publish a {n}")).ok();
        app.message()
    });
    app.socket.send(packet(0x50, &[&received.packet]));
    app.expect(0x62);
    hub.terminate();
    assert_eq!(app.expect(0xe0)[0], 0x8b);
    hub.wait_end();

    let hub = disk.hub().start();
    let mut app = APP.to(&hub);
    assert_eq!(app.expect(0x62), received.packet);
    let again = app.message();
    assert_eq!((&*again.text, again.flags, again.packet), ("a 2", 8 | 4, unanswered.packet));
}

#[test]
fn sessions_and_messages_expire_and_a_client_that_is_back_in_time_has_no_will() {
    let hub = Hub::start();
    let (mut app, mut reader) = (APP.to(&hub), Connect::default().to(&hub));
    app.subscribe("a", 1);
    app.leave();
    reader.subscribe("will/+", 0);
    reader.socket.send(packet(0x33, &[&text("a"), &[0, 1, 5, 0x02, 0, 0, 0, 1], b"for a second"]));
    reader.expect(0x40);
    let back = Connect { id: "back", will: Some(("will/back", 1)), ..APP };
    let _both = (back.to(&hub), back.to(&hub));
    let short = Connect { id: "short", expiry_s: 2, will: Some(("will/short", 200)), ..APP };
    drop(short.to(&hub));
    assert_eq!(reader.take(), "will/short gone");
    assert!(!short.to(&hub).was_there);
    let mut app = APP.to(&hub);
    app.subscribe("a", 1);
    app.nothing_more();
}

#[test]
fn a_session_keeps_its_first_ten_thousand_messages() {
    let hub = Hub::start();
    let (mut app, mut writer) = (APP.to(&hub), hub.client(Encoding::Text));
    app.subscribe("a", 1);
    app.leave();
    writer.ask("quiet on").ok();
    writer.socket().send((0..10_100).map(|n| format!("publish a {n}\n")).collect::<String>());
    writer.ask("ping").ok();
    hub.logged("the queue of an MQTT session is full");
    let mut app = APP.to(&hub);
    (0..10_000).for_each(|n| assert_eq!(app.take(), format!("a {n}")));
    app.nothing_more();
}

#[test]
fn a_session_moves_to_the_server_where_its_client_connects() {
    let cluster = Cluster::joined(2);
    let mut first = APP.to(cluster.hub(0));
    first.subscribe("a", 1);
    cluster.client(1, Encoding::Text).ask("publish a unanswered").ok();
    first.message();
    let mut second = APP.to(cluster.hub(1));
    assert_eq!((first.expect(0xe0)[0], &*second.take()), (0x8e, "a unanswered"));
    cluster.client(0, Encoding::Text).ask("publish a next").ok();
    assert_eq!(second.take(), "a next");
    second.nothing_more();
    let _clean = Connect { expiry_s: 0, ..APP }.to(cluster.hub(0));
    assert_eq!(second.expect(0xe0)[0], 0x8e);
}

#[test]
fn the_other_servers_collect_for_a_session_whose_server_is_gone() {
    for end in [Cluster::terminate, Cluster::kill] {
        let mut cluster = Cluster::joined(3);
        let mut app = APP.to(cluster.hub(0));
        app.subscribe("a", 1);
        cluster.wait_joined();
        end(&mut cluster, 0);
        for at in [1, 2] {
            assert_eq!(Connect::default().to(cluster.hub(at)).publish("a", "missed", false), 0);
        }
        Connect::default().to(cluster.hub(1)).publish("state", "on", true);
        let mut app = APP.to(cluster.hub(2));
        assert_eq!([app.take(), app.take()], ["a missed"; 2]);
        cluster.restart(0);
        cluster.wait_joined();
        let mut late = Connect::default().to(cluster.hub(0));
        late.subscribe("state", 0);
        assert_eq!(late.take(), "state on");
        late.publish("a", "live", false);
        assert_eq!(app.take(), "a live");
        app.nothing_more();
    }
}

#[test]
fn a_member_that_is_away_collects_for_its_group_only_if_it_was_the_last() {
    let cluster = Cluster::joined(2);
    let last = Connect { id: "last", ..APP };
    let (mut away, mut worker) = (APP.to(cluster.hub(0)), last.to(cluster.hub(0)));
    assert_eq!([&mut away, &mut worker].map(|member| member.subscribe("$share/g/jobs/+", 1)), [1, 1]);
    let mut writer = Connect::default().to(cluster.hub(1));
    away.leave();
    for _ in 0..4 {
        writer.publish("jobs/a", "now", false);
        assert_eq!(worker.take(), "jobs/a now");
    }
    worker.leave();
    writer.publish("jobs/a", "later", false);
    assert_eq!(last.to(cluster.hub(0)).take(), "jobs/a later");
}

#[test]
fn a_client_that_keeps_moving_misses_nothing_of_a_third_server() {
    let cluster = Cluster::joined(3);
    let (mut app, mut writer) = (APP.to(cluster.hub(0)), cluster.client(2, Encoding::Text));
    app.subscribe("a", 1);
    cluster.wait_joined();
    let writing =
        std::thread::spawn(move || (0..3_000).for_each(|n| drop(writer.ask(&format!("publish a {n}")))));
    let mut seen = std::collections::HashSet::new();
    while seen.len() < 3_000 {
        if seen.insert(app.take()) && seen.len() % 100 == 0 {
            app.leave();
            app = APP.to(cluster.hub(seen.len() / 100 % 2));
        }
    }
    writing.join().unwrap();
}

#[test]
fn retained_messages_go_on_after_a_broken_connection() {
    let hub = Hub::start();
    let mut writer = Connect::default().to(&hub);
    (0..10).for_each(|n| assert!(writer.publish(&format!("a/{n}"), "x", true) < 0x80));
    Connect { properties: &[0x21, 0, 1], ..APP }.to(&hub).subscribe("a/+", 1);
    let mut app = APP.to(&hub);
    while app.take() != "a/9 x" {}
}
