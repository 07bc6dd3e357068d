//! MQTT sessions and retained messages in the database: sharing between servers, limits, failures
//! and administration.

use hubbub_tests::client::brokers::{Connect, Mqtt, packet, text};
use hubbub_tests::environment::postgres::Postgres;
use hubbub_tests::environment::storage::Backend;
use hubbub_tests::prerequisite::Tmpfs;
use hubbub_tests::{Cluster, Hub, Storage, hub, hubbub, on_every_store, wait};

on_every_store!(
    retained_messages_are_binary_and_deleted_with_channel,
    takeover_resends_only_unacknowledged_messages,
    wildcards_find_retained_messages_of_all_servers,
    servers_reload_only_changed_subscriptions,
    qos2_publish_stores_packet_id_without_rewriting_session,
    early_pubrel_does_not_overtake_packet_id_write,
    admins_list_and_discard_sessions,
    durable_message_reaches_subscription_missing_from_index,
);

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
/// A second persistent session, which the tests disconnect so that messages are queued for it.
const OFFLINE: Connect<'_> = Connect { id: "away", ..APP };
/// The MQTT 5 reason code for an unspecified error. All lower codes indicate success.
const UNSPECIFIED_ERROR: u8 = 0x80;
const SESSION_TAKEN_OVER: u8 = 0x8e;
const QUOTA_EXCEEDED: u8 = 0x97;

// The first byte of each packet type (MQTT 5.0 §2.1).
const PUBLISH: u8 = 0x30;
const PUBACK: u8 = 0x40;
const PUBREC: u8 = 0x50;
const PUBREL: u8 = 0x62;
const PUBCOMP: u8 = 0x70;
const UNSUBSCRIBE: u8 = 0xa2;
const UNSUBACK: u8 = 0xb0;
const DISCONNECT: u8 = 0xe0;

// The flags of a `PUBLISH`.
const RETAIN: u8 = 0x01;
const QOS_1: u8 = 0x02;
const QOS_2: u8 = 0x04;
const DUP: u8 = 0x08;

fn client(hub: &Hub) -> Mqtt {
    Connect::default().connect(hub)
}

fn retained_messages_are_binary_and_deleted_with_channel(storage: &Storage) {
    let hub = storage.hub().start();
    let mut sensor = client(&hub);
    sensor.socket.send(packet(
        PUBLISH | RETAIN,
        &[&text("a/bytes"), &[0, 0xff, 0, 0xfe]],
    ));
    for topic in ["a/channel", "a/command"] {
        assert!(sensor.publish(topic, "x", true) < UNSPECIFIED_ERROR);
    }
    assert_eq!(
        storage.sql("SELECT length(payload) FROM mqtt_retained WHERE channel = 'a.bytes'"),
        ["3"]
    );

    let mut operator = hub.operator();
    operator.call("delete a.channel").ok();
    hubbub(
        &hub,
        ["mqtt", "unretain", "a.command", "--token", &hub.token()],
    )
    .ok();
    let listed = operator.call("retained a.*").json()["retained"].clone();
    assert_eq!(
        (listed.as_array().unwrap().len(), &listed[0]["channel"]),
        (1, &"a.bytes".into())
    );

    let check = |hub: &Hub| {
        let mut app = client(hub);
        app.subscribe("a/+", 0);
        assert!(app.expect(PUBLISH | RETAIN).ends_with(&[0, 0xff, 0, 0xfe]));
        app.assert_no_packets();
    };
    check(&hub);
    hub.kill();
    check(&storage.hub().start());
}

/// Starts a cluster of two servers that share one database.
fn start_pair(storage: &Storage) -> Cluster {
    let args = storage.store_args();
    let cluster = Cluster::with(2, move |_, builder| builder.args(args.clone()));
    cluster.wait_joined();
    cluster
}

fn takeover_resends_only_unacknowledged_messages(storage: &Storage) {
    let cluster = start_pair(storage);
    let mut first = APP.connect(cluster.hub(0));
    let mut sensor = client(cluster.hub(1));
    first.subscribe("a", 1);
    assert_eq!(["1", "2"].map(|n| sensor.publish("a", n, false)), [0; 2]);
    assert_eq!(first.receive_and_ack(), "a 1");
    let unacked = first.message();
    first.assert_no_packets();

    let mut second = APP.connect(cluster.hub(1));
    assert_eq!(first.expect(DISCONNECT)[0], SESSION_TAKEN_OVER);
    let resent = second.message();
    assert_eq!(
        (&*resent.text, resent.flags, resent.packet_id),
        ("a 2", DUP | QOS_1, unacked.packet_id)
    );
    second.assert_no_packets();
}

fn wildcards_find_retained_messages_of_all_servers(storage: &Storage) {
    let cluster = start_pair(storage);
    let mut sensor = client(cluster.hub(0));
    for topic in ["c/2/x", "a/1/x", "a/1/y", "b/x", "b/1/x/deep", "gone/1/x"] {
        assert!(sensor.publish(topic, "v", true) < UNSPECIFIED_ERROR);
    }
    assert!(sensor.publish("gone/1/x", "", true) < UNSPECIFIED_ERROR);

    let mut operator = cluster.hub(1).operator();
    for (pattern, expected) in [
        ("*.*.x", &["a.1.x", "c.2.x"][..]),
        ("*.1.>", &["a.1.x", "a.1.y", "b.1.x.deep"]),
        ("a.*.y", &["a.1.y"]),
        ("*.*", &["b.x"]),
    ] {
        let reply = operator.call(&format!("retained {pattern}"));
        let rows = reply.json()["retained"].as_array().unwrap().iter();
        let listed: Vec<_> = rows.map(|row| row["channel"].as_str().unwrap()).collect();
        assert_eq!(listed, expected);

        let mut app = client(cluster.hub(1));
        let to_mqtt = |name: &str| name.replace('.', "/").replace('*', "+").replace('>', "#");
        app.subscribe(&to_mqtt(pattern), 0);
        for channel in expected {
            assert_eq!(app.receive_and_ack(), format!("{} v", to_mqtt(channel)));
        }
        app.assert_no_packets();
    }
}

fn servers_reload_only_changed_subscriptions(storage: &Storage) {
    let hub = storage.hub().start();
    let mut app = APP.connect(&hub);
    let mut sender = client(&hub);
    assert_eq!(
        ["kept", "lowered", "ended"].map(|filter| app.subscribe(filter, 1)),
        [1; 3]
    );
    // Alter one subscription directly in the database. The server would see the forged filter only
    // if it reloaded subscriptions that the client did not change.
    storage.sql("UPDATE mqtt_subscription SET filter = 'forged' WHERE filter = 'kept'");
    app.subscribe("lowered", 0);
    app.socket
        .send(packet(UNSUBSCRIBE, &[&[0, 2, 0], &text("ended")]));
    app.expect(UNSUBACK);
    // This subscription reuses the ID of the removed one.
    app.subscribe("new", 1);
    app.disconnect();

    for topic in ["kept", "forged", "lowered", "ended", "new"] {
        sender.publish(topic, "x", false);
    }
    assert_eq!(
        storage.sql("SELECT channel FROM job WHERE channel IS NOT NULL ORDER BY id"),
        ["kept", "new"]
    );
}

fn qos2_publish_stores_packet_id_without_rewriting_session(storage: &Storage) {
    let hub = storage.hub().start();
    let mut app = APP.connect(&hub);
    app.subscribe("in", 1);
    let state =
        || storage.sql("SELECT version, (SELECT count(*) FROM mqtt_received) FROM mqtt_session");
    let before = state();

    app.socket
        .send(packet(PUBLISH | QOS_2, &[&text("out"), &[0, 7, 0], b"x"]));
    app.expect(PUBREC);
    assert_eq!(state(), [before[0].replace("|0", "|1")]);
    app.socket.send(packet(PUBREL, &[&[0, 7]]));
    app.expect(PUBCOMP);
    assert_eq!(state(), before);
}

/// Returns a `PUBLISH` with QoS 2 and the packet id 7.
fn qos2_publish(topic: &str, payload: &str, retain: bool) -> Vec<u8> {
    packet(
        PUBLISH | QOS_2 | u8::from(retain),
        &[&text(topic), &[0, 7, 0], payload.as_bytes()],
    )
}

/// Makes every insert into a table fail, until the trigger `outage` is dropped.
fn fail_inserts(storage: &Storage, table: &str) {
    storage.sql(&format!(
        "CREATE TRIGGER outage BEFORE INSERT ON {table} BEGIN SELECT raise(ABORT, 'injected'); END"
    ));
}

#[test]
fn large_qos0_retained_messages_are_saved_lazily() {
    let storage = Backend::Sqlite.storage();
    let mut hub = storage.hub().start();
    storage.sql("CREATE TABLE saved (channel TEXT)");
    storage.sql(
        "CREATE TRIGGER log BEFORE INSERT ON mqtt_retained
        BEGIN INSERT INTO saved VALUES (NEW.channel); END",
    );
    let mut camera = client(&hub);
    let image = |n: usize| format!("{n:02}").repeat(25_000);
    for n in 0..20 {
        let body = [&text("image")[..], &[0], image(n).as_bytes()].concat();
        camera.socket.send(packet(PUBLISH | RETAIN, &[&body]));
        // Each of these forces a save.
        assert!(camera.publish("motion", "on", true) < UNSPECIFIED_ERROR);
    }
    let saves = storage.sql("SELECT count(*) FROM saved WHERE channel = 'image'");
    assert!(saves[0].parse::<u32>().unwrap() < 5, "{saves:?}");

    // An acknowledged message is committed, whatever its size.
    assert!(camera.publish("still", &image(0), true) < UNSPECIFIED_ERROR);
    let select = "SELECT count(*) FROM saved WHERE channel = 'still'";
    assert_eq!(storage.sql(select), ["1"]);

    hub.terminate();
    hub.wait_exit();
    let hub = storage.hub().start();
    let mut app = client(&hub);
    app.subscribe("image", 0);
    assert!(app.receive_and_ack() == format!("image {}", image(19)));
}

#[test]
fn will_is_published_if_session_cannot_resume() {
    for delay_s in [0, 1] {
        let storage = Backend::Sqlite.storage();
        let hub = storage.hub().start();
        let mut watcher = client(&hub);
        let device = Connect {
            will: Some(("state", delay_s)),
            ..APP
        };
        watcher.subscribe("state", 0);
        let _old = device.connect(&hub);

        fail_inserts(&storage, "mqtt_session");
        assert_eq!(device.connect(&hub).code, UNSPECIFIED_ERROR);
        assert_eq!(watcher.receive_and_ack(), "state gone");
    }
}

#[test]
fn rejected_publish_leaves_retained_message_unchanged() {
    for (topic, table, payload) in [
        ("live", "mqtt_retained", "new"),
        ("live", "mqtt_received", "new"),
        ("live", "job", ""),
        ("log", "message", "new"),
    ] {
        let storage = Backend::Sqlite.storage();
        let hub = storage.hub().args(["--keep", "log=1d"]).start();
        let mut offline = OFFLINE.connect(&hub);
        offline.subscribe(topic, 2);
        offline.disconnect();
        let mut app = APP.connect(&hub);
        assert_eq!(app.publish(topic, "old", true), 0);

        fail_inserts(&storage, table);
        app.socket.send(qos2_publish(topic, payload, true));
        assert_eq!(app.expect(PUBREC), [0, 7, UNSPECIFIED_ERROR], "{table}");
        storage.sql("DROP TRIGGER outage");

        // This publish flushes any buffered retained updates.
        assert!(app.publish("other", "x", true) < UNSPECIFIED_ERROR);
        let stored =
            format!("SELECT CAST(payload AS TEXT) FROM mqtt_retained WHERE channel = '{topic}'");
        assert_eq!(storage.sql(&stored), ["old"], "{table}");
        app.subscribe(topic, 0);
        assert_eq!(app.receive_and_ack(), format!("{topic} old"), "{table}");
    }
}

#[test]
fn packet_id_of_failed_publish_is_never_stored() {
    for (topic, table) in [
        ("log", "message"),
        ("log", "mqtt_retained"),
        ("live", "mqtt_retained"),
        ("live", "job"),
    ] {
        let storage = Backend::Sqlite.storage();
        let hub = storage.hub().args(["--keep", "log=1d"]).start();
        let mut offline = OFFLINE.connect(&hub);
        offline.subscribe(topic, 2);
        offline.disconnect();
        let mut app = APP.connect(&hub);
        // Block deletions, so that the test also detects a packet ID that is stored and then
        // removed. Such an ID would remain if the server crashed or the client disconnected in
        // between.
        storage.sql(
            "CREATE TRIGGER retain BEFORE DELETE ON mqtt_received BEGIN SELECT raise(IGNORE); END",
        );
        fail_inserts(&storage, table);

        app.socket
            .send(qos2_publish(topic, "x", table == "mqtt_retained"));
        assert_eq!(
            app.expect(PUBREC),
            [0, 7, UNSPECIFIED_ERROR],
            "{topic}, {table}"
        );
        assert_eq!(
            storage.sql("SELECT count(*) FROM mqtt_received"),
            ["0"],
            "{topic}, {table}"
        );
    }
}

#[test]
fn durable_message_and_packet_id_are_stored_atomically() {
    let storage = Backend::Sqlite.storage();
    let hub = storage.hub().args(["--keep", "log=1d"]).start();
    let mut app = APP.connect(&hub);
    let stored = || {
        storage.sql("SELECT count(*) FROM message JOIN channel ON channel = id WHERE name = 'log'")
    };
    fail_inserts(&storage, "mqtt_received");
    app.socket
        .send([qos2_publish("log", "x", false), vec![DISCONNECT, 0]].concat());
    app.socket.read_to_end();
    let mut app = APP.connect(&hub);
    assert_eq!(stored(), ["0"]);

    storage.sql("DROP TRIGGER outage");
    app.socket.send(qos2_publish("log", "x", false));
    app.expect(PUBREC);
    hub.kill();
    let hub = storage.hub().args(["--keep", "log=1d"]).start();
    let mut app = APP.connect(&hub);
    app.socket.send(qos2_publish("log", "x", false));
    app.expect(PUBREC);
    assert_eq!(stored(), ["1"]);
}

#[test]
fn queued_message_and_packet_id_are_stored_atomically() {
    let storage = Backend::Sqlite.storage();
    let hub = storage.hub().start();
    let mut offline = OFFLINE.connect(&hub);
    offline.subscribe("live", 2);
    offline.disconnect();
    let mut app = APP.connect(&hub);
    fail_inserts(&storage, "mqtt_received");
    app.socket
        .send([qos2_publish("live", "x", false), vec![DISCONNECT, 0]].concat());
    app.socket.read_to_end();
    storage.sql("DROP TRIGGER outage");

    // The first retransmission is stored, and the second is dropped as a duplicate.
    let resend = |hub: &Hub| {
        let mut app = APP.connect(hub);
        app.socket.send(qos2_publish("live", "x", false));
        assert_eq!(app.expect(PUBREC), [0, 7]);
    };
    resend(&hub);
    hub.kill();
    let hub = storage.hub().start();
    resend(&hub);
    let mut offline = OFFLINE.connect(&hub);
    assert_eq!(offline.receive_and_ack(), "live x");
    offline.assert_no_packets();
}

#[test]
fn packet_id_is_not_stored_if_queueing_for_session_fails() {
    let storage = Backend::Sqlite.storage();
    let hub = storage.hub().start();
    let mut offline = OFFLINE.connect(&hub);
    let mut online = Connect { id: "here", ..APP }.connect(&hub);
    assert_eq!(
        [&mut offline, &mut online].map(|reader| reader.subscribe("live", 1)),
        [1, 1]
    );
    offline.disconnect();
    let mut app = APP.connect(&hub);
    storage.sql(
        "CREATE TRIGGER outage BEFORE INSERT ON job
        WHEN NEW.queue = (SELECT id FROM mqtt_session WHERE client_id = 'here')
        BEGIN SELECT raise(ABORT, 'injected'); END",
    );

    app.socket
        .send([qos2_publish("live", "x", false), vec![DISCONNECT, 0]].concat());
    assert_eq!(online.receive_and_ack(), "live x");
    app.socket.read_to_end();
    assert_eq!(storage.sql("SELECT count(*) FROM mqtt_received"), ["0"]);
}

fn early_pubrel_does_not_overtake_packet_id_write(storage: &Storage) {
    let hub = storage.hub().args(["--keep", "log=1d"]).start();
    let mut offline = OFFLINE.connect(&hub);
    offline.subscribe("+", 1);
    offline.disconnect();

    let mut app = APP.connect(&hub);
    let messages = [("log", "1"), ("live", "2"), ("log", "3"), ("live", "4")];
    let exchanges = messages
        .map(|(topic, n)| [qos2_publish(topic, n, false), packet(PUBREL, &[&[0, 7]])].concat());
    app.socket.send(exchanges.concat());
    for _ in messages {
        app.expect(PUBREC);
        app.expect(PUBCOMP);
    }
    assert_eq!(storage.sql("SELECT count(*) FROM mqtt_received"), ["0"]);
    let mut offline = OFFLINE.connect(&hub);
    assert_eq!(
        messages.map(|_| offline.receive_and_ack()),
        ["log 1", "live 2", "log 3", "live 4"]
    );
}

fn admins_list_and_discard_sessions(storage: &Storage) {
    let hub = storage.hub().start();
    let mut app = APP.connect(&hub);
    let mut operator = hub.operator();
    app.subscribe("a/#", 1);
    assert_eq!(
        ["a/1", "a/2"].map(|topic| client(&hub).publish(topic, "x", false)),
        [0; 2]
    );
    operator.call("delete a.1").ok();
    let listed = operator.call("sessions app").json()["sessions"][0].clone();
    assert_eq!(
        (&listed["subscriptions"], &listed["queued"]),
        (&1.into(), &1.into())
    );

    hubbub(
        &hub,
        [
            "mqtt",
            "discard",
            listed["id"].as_str().unwrap(),
            "--token",
            &hub.token(),
        ],
    )
    .ok();
    app.socket.read_to_end();
    assert_eq!(
        storage.sql("SELECT (SELECT count(*) FROM job) + (SELECT count(*) FROM mqtt_usage)"),
        ["0"]
    );
    assert!(!APP.connect(&hub).session_present);
}

fn durable_message_reaches_subscription_missing_from_index(storage: &Storage) {
    let hub = storage.hub().args(["--keep", "log=1d"]).start();
    let mut app = APP.connect(&hub);
    let mut sensor = client(&hub);
    app.subscribe("log", 0);

    // Simulate a `SUBSCRIBE` on another server. Renaming this table keeps this server from
    // refreshing its in-memory index of subscriptions.
    storage.sql("ALTER TABLE feed_tombstone RENAME TO hidden");
    storage.sql("UPDATE mqtt_subscription SET filter = 'log/#', options = 1");
    storage.sql("UPDATE mqtt_session SET version = version + 1");
    storage.sql("UPDATE feed SET version = version + 1 WHERE name = 'sessions'");
    assert!(sensor.publish("log", "x", false) < UNSPECIFIED_ERROR);
    assert_eq!(storage.sql("SELECT queued FROM mqtt_session"), ["1"]);
}

#[test]
fn stalled_server_serves_subscriptions_made_during_stall() {
    let storage = Backend::Sqlite.storage();
    let cluster = start_pair(&storage);
    let mut app = APP.connect(cluster.hub(0));
    let mut sensor = client(cluster.hub(1));
    let mut events = cluster.hub(0).operator();
    events.call("subscribe $sys.server.down").ok();
    cluster.pause(1);
    while !events.line().contains("$sys.server.down") {}

    assert_eq!(app.subscribe("a", 1), 1);
    sensor.start_publish("a", "x", false);
    cluster.resume(1);
    assert!(sensor.puback() < UNSPECIFIED_ERROR);
    assert_eq!(app.receive_and_ack(), "a x");
}

#[test]
fn anonymous_sessions_are_capped_at_connection_limit() {
    let hub = Hub::with(["--user-connections", "3"]);
    let mut operator = hub.operator();
    for line in [
        "account add ann role=admin",
        "deny everyone >",
        "allow everyone status read",
    ] {
        operator.call(line).ok();
    }
    let codes = ["a", "b", "c", "d", "a"].map(|id| {
        let mut reader = Connect { id, ..APP }.connect(&hub);
        reader.socket.send([DISCONNECT, 0]);
        reader.socket.read_to_end();
        reader.code
    });
    assert_eq!(codes, [0, 0, 0, QUOTA_EXCEEDED, 0]);
    assert_eq!(
        Connect {
            token: &hub.token(),
            ..APP
        }
        .connect(&hub)
        .code,
        0
    );
}

#[test]
#[ignore = "system test"]
fn full_disk_yields_error_puback_but_message_is_delivered() {
    let dir = tempfile::tempdir().unwrap();
    let tmpfs = Tmpfs::mount(dir.path(), 4 << 20);
    let hub = hub::builder()
        .args(["--keep", "log=1d"])
        .data_dir(dir.path())
        .start();
    let mut sensor = client(&hub);
    let mut app = client(&hub);
    app.subscribe("state", 1);

    let filler_file = tmpfs.fill();
    wait::until("a publish to be rejected", || {
        (sensor.publish("filler", &"x".repeat(50_000), true) == UNSPECIFIED_ERROR).then_some(())
    });
    // A short message may still fit.
    let long = "x".repeat(200_000);
    assert_eq!(sensor.publish("state", &long, true), UNSPECIFIED_ERROR);
    assert!(app.receive_and_ack() == format!("state {long}"));

    // Of several pipelined messages, only those whose commit failed are rejected.
    let publish = |id, topic, size| {
        packet(
            PUBLISH | QOS_1,
            &[&text(topic), &[0, id, 0], &vec![b'x'; size]],
        )
    };
    sensor
        .socket
        .send([publish(1, "log", long.len()), publish(2, "live", 1)].concat());
    assert_eq!(
        [sensor.expect(PUBACK)[2], sensor.expect(PUBACK)[2]].map(|code| code == UNSPECIFIED_ERROR),
        [true, false]
    );

    std::fs::remove_file(filler_file).unwrap();
    wait::until("a publish to succeed", || {
        (sensor.publish("state", "off", true) < UNSPECIFIED_ERROR).then_some(())
    });
}

#[test]
#[ignore = "system test"]
fn server_without_database_access_serves_new_remote_subscription() {
    let database = Postgres::start(&[]);
    let url = database.create_database();
    database.sql(&url, "CREATE ROLE cut_off SUPERUSER LOGIN");
    let urls = [url.clone(), url.replace("hubbub@", "cut_off@")];
    let cluster = Cluster::with(2, move |server, builder| {
        builder.args(["--store", &urls[server]])
    });
    cluster.wait_joined();
    let mut sensor = client(cluster.hub(1));

    database.sql(&url, "ALTER ROLE cut_off NOLOGIN");
    let terminate =
        "SELECT count(pg_terminate_backend(pid)) FROM pg_stat_activity WHERE usename = 'cut_off'";
    wait::until("the role's connections to close", || {
        (database.sql(&url, terminate).trim() == "0").then_some(())
    });

    let mut app = APP.connect(cluster.hub(0));
    assert_eq!(app.subscribe("a", 1), 1);
    sensor.start_publish("a", "x", false);
    assert_eq!(app.receive_and_ack(), "a x");
    assert!(sensor.puback() < UNSPECIFIED_ERROR);
}

#[test]
#[ignore = "system test"]
fn delivery_continues_after_database_loses_commits() {
    let storage = Backend::Postgres.storage();
    let cluster = start_pair(&storage);
    let mut app = APP.connect(cluster.hub(0));
    let mut sensor = client(cluster.hub(1));
    app.subscribe("a", 1);
    assert_eq!(sensor.publish("a", "before", false), 0);
    assert_eq!(app.receive_and_ack(), "a before");
    wait::until("an empty queue", || {
        (storage.sql("SELECT queued FROM mqtt_session") == ["0"]).then_some(())
    });

    // Simulate a database crash that loses every commit made since the subscription.
    storage.sql("UPDATE mqtt_session SET last_position = 0");
    assert_eq!(["1", "2"].map(|n| sensor.publish("a", n, false)), [0; 2]);
    assert_eq!(app.receive_and_ack(), "a 1");
    assert_eq!(app.receive_and_ack(), "a 2");
}

#[test]
fn session_queues_remote_messages_without_shared_database() {
    let cluster = Cluster::with(2, |_, builder| builder.in_memory());
    cluster.wait_joined();
    let mut app = APP.connect(cluster.hub(0));
    let mut sensor = client(cluster.hub(1));
    app.subscribe("a", 1);
    sensor.publish("a", "live", false);
    assert_eq!(app.receive_and_ack(), "a live");
    app.disconnect();
    sensor.publish("a", "missed", false);

    assert!(!APP.connect(cluster.hub(1)).session_present);
    let mut app = APP.connect(cluster.hub(0));
    assert_eq!(app.receive_and_ack(), "a missed");
    app.assert_no_packets();
}
