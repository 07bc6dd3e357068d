//! Persistent MQTT sessions and retained messages across reconnects, restarts and servers.

use crate::brokers::wire::{
    DISCONNECT, DUP, MIN_ERROR_CODE, NO_RETAIN, PUBACK, PUBCOMP, PUBLISH_QOS_1_RETAINED,
    PUBLISH_QOS_2, PUBREC, PUBREL, QOS_0, QOS_1, QOS_2, RECEIVE_MAXIMUM, RETAIN,
    SERVER_SHUTTING_DOWN, SESSION_TAKEN_OVER, SUCCESS, id_without_properties,
};
use hubbub_tests::client::brokers::{Connect, packet, text};
use hubbub_tests::{Cluster, Encoding, Hub, Storage, on_every_store};

/// A client with a persistent session.
const APP: Connect<'_> = Connect {
    id: "app",
    expiry_s: 255,
    keep_alive_s: 0,
    properties: &[],
    will: None,
    is_will_retained: false,
    token: "",
};

on_every_store!(
    durable_message_is_queued_for_session_before_puback,
    durable_message_commits_with_its_session_copies,
    connected_session_is_disconnected_on_stored_queue_overflow,
    acknowledged_state_survives_crash,
    in_flight_messages_resume_after_restart
);

fn acknowledged_state_survives_crash(storage: &Storage) {
    let hub = storage.hub().start();
    let mut app = APP.connect(&hub);
    let mut sensor = Connect {
        id: "sensor",
        ..APP
    }
    .connect(&hub);
    app.subscribe("a/#", QOS_1);
    app.disconnect();
    for (topic, payload) in [("state/a", "on"), ("state/b", "on"), ("state/b", "")] {
        sensor.publish(topic, payload, RETAIN);
    }
    let qos_2_publish = packet(
        PUBLISH_QOS_2,
        &[&text("a"), &id_without_properties(7), b"before"],
    );
    sensor.socket.send(&qos_2_publish);
    sensor.expect(PUBREC);
    hub.kill();

    let hub = storage.hub().start();
    let mut sensor = Connect {
        id: "sensor",
        ..APP
    }
    .connect(&hub);
    sensor
        .socket
        .send([qos_2_publish, packet(PUBREL, &[&[0, 7]])].concat());
    assert_eq!([sensor.expect(PUBREC), sensor.expect(PUBCOMP)], [[0, 7]; 2]);
    hub.client(Encoding::Text).call("publish a.b after").ok();
    let mut app = APP.connect(&hub);
    assert_eq!(
        (
            app.session_present,
            &*app.receive_and_ack(),
            &*app.receive_and_ack()
        ),
        (true, "a before", "a/b after")
    );
    app.subscribe("state/+", QOS_0);
    assert_eq!(app.receive_and_ack(), "state/a on");
    app.assert_no_packets();
}

fn durable_message_is_queued_for_session_before_puback(storage: &Storage) {
    let hub = storage.hub().args(["--keep", "a=1d"]).start();
    let mut app = APP.connect(&hub);
    let mut sensor = Connect::default().connect(&hub);
    app.subscribe("a", QOS_1);
    app.disconnect();
    for n in 0..10 {
        assert_eq!(sensor.publish("a", &n.to_string(), NO_RETAIN), SUCCESS);
    }
    hub.kill();

    let hub = storage.hub().start();
    let mut app = APP.connect(&hub);
    for n in 0..10 {
        assert_eq!(app.receive_and_ack(), format!("a {n}"));
    }
}

/// A durable message and its copy for each subscribed session are stored in one transaction.
fn durable_message_commits_with_its_session_copies(storage: &Storage) {
    const NO_LOCAL: u8 = 4;
    let hub = storage.hub().args(["--keep", "a=1d"]).start();
    let mut offline = APP.connect(&hub);
    let mut online = Connect { id: "here", ..APP }.connect(&hub);
    assert_eq!(
        [
            offline.subscribe("a", QOS_1),
            online.subscribe("a", NO_LOCAL | QOS_1)
        ],
        [QOS_1, QOS_1]
    );
    offline.disconnect();
    assert_eq!(online.publish("a", "own", NO_RETAIN), SUCCESS);
    let mut writer = hub.client(Encoding::Json);
    assert_eq!(writer.call("publish a native").json()["subscribers"], 2);
    assert_eq!(online.message().text, "a native");
    hub.kill();

    let hub = storage.hub().start();
    for (id, expected) in [("app", &["a own", "a native"][..]), ("here", &["a native"])] {
        let mut app = Connect { id, ..APP }.connect(&hub);
        for payload in expected {
            assert_eq!(app.receive_and_ack(), *payload);
        }
        app.assert_no_packets();
    }
}

fn connected_session_is_disconnected_on_stored_queue_overflow(storage: &Storage) {
    let hub = storage
        .hub()
        .args([
            "--keep",
            "a=1d",
            "--max-queue",
            "64KiB",
            "--max-frame",
            "16KiB",
            "--max-line",
            "16KiB",
        ])
        .start();
    let mut app = APP.connect(&hub);
    app.subscribe("a", QOS_1);
    let mut writer = hub.client(Encoding::Text);
    for n in 0..20 {
        writer
            .call(&format!("publish a {n}{}", "x".repeat(10_000)))
            .ok();
    }
    // The client reads until the server closes the connection, but acknowledges nothing.
    app.socket.read_to_end();

    assert!(APP.connect(&hub).receive_and_ack().starts_with("a 0x"));
}

fn in_flight_messages_resume_after_restart(storage: &Storage) {
    let mut hub = storage.hub().start();
    let mut app = APP.connect(&hub);
    app.subscribe("a", QOS_2);
    // The client sends PUBREC for the first message only.
    let [half_acked, unacked] = ["1", "2"].map(|n| {
        hub.client(Encoding::Text)
            .call(&format!("publish a {n}"))
            .ok();
        app.message()
    });
    app.socket.send(packet(PUBREC, &[&half_acked.packet_id]));
    app.expect(PUBREL);
    hub.terminate();
    assert_eq!(app.expect(DISCONNECT)[0], SERVER_SHUTTING_DOWN);
    hub.wait_exit();

    let hub = storage.hub().start();
    let mut app = APP.connect(&hub);
    assert_eq!(app.expect(PUBREL), half_acked.packet_id);
    let resent = app.message();
    assert_eq!(
        (&*resent.text, resent.flags, resent.packet_id),
        ("a 2", DUP | (QOS_2 << 1), unacked.packet_id)
    );
}

#[test]
fn sessions_and_messages_expire_and_reconnect_cancels_will() {
    let hub = Hub::start();
    let mut app = APP.connect(&hub);
    let mut reader = Connect::default().connect(&hub);
    app.subscribe("a", QOS_1);
    app.disconnect();
    reader.subscribe("will/+", QOS_0);
    // This message has a Message Expiry Interval (0x02) of one second.
    reader.socket.send(packet(
        PUBLISH_QOS_1_RETAINED,
        &[&text("a"), &[0, 1, 5, 0x02, 0, 0, 0, 1], b"for a second"],
    ));
    reader.expect(PUBACK);

    // The second connection resumes the session within the will delay, which cancels the will.
    let reconnecting = Connect {
        id: "back",
        will: Some(("will/back", 1)),
        ..APP
    };
    let _connections = (reconnecting.connect(&hub), reconnecting.connect(&hub));

    // This session expires before its will delay of 200 s has passed, which publishes the will.
    let short_lived = Connect {
        id: "short",
        expiry_s: 2,
        will: Some(("will/short", 200)),
        ..APP
    };
    drop(short_lived.connect(&hub));
    // The test client's will message always has the payload "gone".
    assert_eq!(reader.receive_and_ack(), "will/short gone");
    assert!(!short_lived.connect(&hub).session_present);
    let mut app = APP.connect(&hub);
    app.subscribe("a", QOS_1);
    app.assert_no_packets();
}

#[test]
fn offline_session_queues_only_first_ten_thousand_messages() {
    let hub = Hub::start();
    let mut app = APP.connect(&hub);
    let mut writer = hub.client(Encoding::Text);
    app.subscribe("a", QOS_1);
    app.disconnect();
    writer.call("quiet on").ok();
    writer.socket().send(
        (0..10_100)
            .map(|n| format!("publish a {n}\n"))
            .collect::<String>(),
    );
    writer.call("ping").ok();
    hub.wait_for_log("MQTT session queue is full; dropping new messages");

    let mut app = APP.connect(&hub);
    for n in 0..10_000 {
        assert_eq!(app.receive_and_ack(), format!("a {n}"));
    }
    app.assert_no_packets();
}

#[test]
fn session_follows_client_to_another_server() {
    let cluster = Cluster::joined(2);
    let mut first = APP.connect(cluster.hub(0));
    first.subscribe("a", QOS_1);
    cluster
        .client(1, Encoding::Text)
        .call("publish a unanswered")
        .ok();
    first.message();

    let mut second = APP.connect(cluster.hub(1));
    assert_eq!(
        (first.expect(DISCONNECT)[0], &*second.receive_and_ack()),
        (SESSION_TAKEN_OVER, "a unanswered")
    );
    cluster
        .client(0, Encoding::Text)
        .call("publish a next")
        .ok();
    assert_eq!(second.receive_and_ack(), "a next");
    second.assert_no_packets();

    let _clean = Connect { expiry_s: 0, ..APP }.connect(cluster.hub(0));
    assert_eq!(second.expect(DISCONNECT)[0], SESSION_TAKEN_OVER);
}

#[test]
fn peers_queue_messages_for_session_of_stopped_server() {
    for stop in [Cluster::terminate, Cluster::kill] {
        let mut cluster = Cluster::joined(3);
        let mut app = APP.connect(cluster.hub(0));
        app.subscribe("a", QOS_1);
        cluster.wait_joined();
        stop(&mut cluster, 0);

        for index in [1, 2] {
            assert_eq!(
                Connect::default()
                    .connect(cluster.hub(index))
                    .publish("a", "missed", NO_RETAIN),
                SUCCESS
            );
        }
        Connect::default()
            .connect(cluster.hub(1))
            .publish("state", "on", RETAIN);
        let mut app = APP.connect(cluster.hub(2));
        assert_eq!(
            [app.receive_and_ack(), app.receive_and_ack()],
            ["a missed"; 2]
        );

        cluster.restart(0);
        cluster.wait_joined();
        let mut late = Connect::default().connect(cluster.hub(0));
        late.subscribe("state", QOS_0);
        assert_eq!(late.receive_and_ack(), "state on");
        late.publish("a", "live", NO_RETAIN);
        assert_eq!(app.receive_and_ack(), "a live");
        app.assert_no_packets();
    }
}

#[test]
fn shared_subscription_queues_for_last_member_to_disconnect() {
    let cluster = Cluster::joined(2);
    let last = Connect { id: "last", ..APP };
    let mut offline = APP.connect(cluster.hub(0));
    let mut worker = last.connect(cluster.hub(0));
    assert_eq!(
        [&mut offline, &mut worker].map(|member| member.subscribe("$share/g/jobs/+", QOS_1)),
        [QOS_1, QOS_1]
    );
    let mut writer = Connect::default().connect(cluster.hub(1));
    offline.disconnect();
    for _ in 0..4 {
        writer.publish("jobs/a", "now", NO_RETAIN);
        assert_eq!(worker.receive_and_ack(), "jobs/a now");
    }
    worker.disconnect();
    writer.publish("jobs/a", "later", NO_RETAIN);
    assert_eq!(
        last.connect(cluster.hub(0)).receive_and_ack(),
        "jobs/a later"
    );
}

#[test]
#[ignore = "slow system test"]
fn client_switching_between_servers_misses_no_messages() {
    let cluster = Cluster::joined(3);
    let mut app = APP.connect(cluster.hub(0));
    let mut writer = cluster.client(2, Encoding::Text);
    app.subscribe("a", QOS_1);
    cluster.wait_joined();
    let publisher = std::thread::spawn(move || {
        for n in 0..3_000 {
            writer.call(&format!("publish a {n}"));
        }
    });
    let mut seen = std::collections::HashSet::new();
    while seen.len() < 3_000 {
        if seen.insert(app.receive_and_ack()) && seen.len() % 100 == 0 {
            app.disconnect();
            app = APP.connect(cluster.hub(seen.len() / 100 % 2));
        }
    }
    publisher.join().unwrap();
}

#[test]
fn retained_delivery_resumes_after_reconnect() {
    let hub = Hub::start();
    let mut writer = Connect::default().connect(&hub);
    for n in 0..10 {
        assert!(writer.publish(&format!("a/{n}"), "x", RETAIN) < MIN_ERROR_CODE);
    }
    Connect {
        properties: &[RECEIVE_MAXIMUM, 0, 1],
        ..APP
    }
    .connect(&hub)
    .subscribe("a/+", QOS_1);
    let mut app = APP.connect(&hub);
    while app.receive_and_ack() != "a/9 x" {}
}
