//! The MQTT state in the database: shared by servers, bounded, and manageable by admins.

use hubbub_tests::brokers::{packet, text, Connect, Mqtt};
use hubbub_tests::disk::Store;
use hubbub_tests::postgres::Postgres;
use hubbub_tests::prerequisite::Tmpfs;
use hubbub_tests::{hub, hubbub, on_every_store, wait, Cluster, Disk, Hub};

on_every_store!(
    retained_messages_are_bytes_and_go_with_their_channel,
    expired_retained_messages_free_their_room,
    acknowledged_messages_outlive_the_server_of_a_connected_session,
    a_takeover_repeats_only_what_was_not_acknowledged,
    a_new_subscription_gets_what_another_server_has_buffered,
    an_absent_member_collects_as_soon_as_the_last_connected_one_leaves,
    servers_read_only_the_subscriptions_that_have_changed,
    a_message_with_qos_2_writes_only_its_packet_id,
    an_early_pubrel_does_not_overtake_its_packet_id,
    another_server_publishes_a_delayed_will_and_expires_the_session,
    admins_list_and_discard_sessions,
    a_durable_message_reaches_a_subscription_that_the_index_lacks,
);

const APP: Connect<'_> =
    Connect { id: "app", expiry_s: 255, keep_alive_s: 0, properties: &[], will: None, token: "" };
const AWAY: Connect<'_> = Connect { id: "away", ..APP };
const REFUSED: u8 = 0x80;

fn client(hub: &Hub) -> Mqtt {
    Connect::default().to(hub)
}

fn retained_messages_are_bytes_and_go_with_their_channel(disk: &Disk) {
    let hub = disk.hub().start();
    let mut sensor = client(&hub);
    sensor.socket.send(packet(0x31, &[&text("a/bytes"), &[0, 0xff, 0, 0xfe]]));
    for topic in ["a/channel", "a/command"] {
        assert!(sensor.publish(topic, "x", true) < REFUSED);
    }
    assert_eq!(disk.sql("SELECT length(payload) FROM mqtt_retained WHERE channel = 'a.bytes'"), ["3"]);

    let mut operator = hub.operator();
    operator.ask("delete a.channel").ok();
    hubbub(&hub, ["mqtt", "unretain", "a.command", "--token", &hub.token()]).ok();
    let listed = operator.ask("retained a.*").json()["retained"].clone();
    assert_eq!((listed.as_array().unwrap().len(), &listed[0]["channel"]), (1, &"a.bytes".into()));

    let check = |hub: &Hub| {
        let mut app = client(hub);
        app.subscribe("a/+", 0);
        assert!(app.expect(0x31).ends_with(&[0, 0xff, 0, 0xfe]));
        app.nothing_more();
    };
    check(&hub);
    hub.kill();
    check(&disk.hub().start());
}

fn expired_retained_messages_free_their_room(disk: &Disk) {
    let hub = disk.hub().args(["--max-memory", "64MiB", "--history-bytes", "256KiB"]).start();
    let (mut sensor, payload) = (client(&hub), "x".repeat(500_000));
    for n in 0..16 {
        let for_a_second = [0, 1, 5, 0x02, 0, 0, 0, 1];
        sensor.socket.send(packet(0x33, &[&text(&format!("old/{n}")), &for_a_second, payload.as_bytes()]));
        sensor.expect(0x40);
    }

    wait::until("the rows to expire", || {
        (disk.sql("SELECT count(*) FROM mqtt_retained") == ["0"]).then_some(())
    });
    // The cache, which has the quota, follows the commit.
    wait::until("their room to be free", || (sensor.publish("new", &payload, true) < REFUSED).then_some(()));
}

/// Starts two linked servers on one database.
fn pair(disk: &Disk) -> Cluster {
    let args = disk.store_args();
    let cluster = Cluster::with(2, move |_, builder| builder.args(args.clone()));
    cluster.wait_joined();
    cluster
}

fn acknowledged_messages_outlive_the_server_of_a_connected_session(disk: &Disk) {
    let mut cluster = pair(disk);
    let mut app = APP.to(cluster.hub(0));
    app.subscribe("a", 1);
    assert_eq!(client(cluster.hub(0)).publish("a", "local", false), 0);
    let mut remote = client(cluster.hub(1));
    assert_eq!(remote.publish("a", "remote", false), 0);
    assert_eq!([app.message().text, app.message().text], ["a local", "a remote"]);

    cluster.kill(0);
    assert_eq!(remote.publish("a", "later", false), 0);
    let mut app = APP.to(cluster.hub(1));
    assert_eq!([app.take(), app.take(), app.take()], ["a local", "a remote", "a later"]);
    app.nothing_more();
}

fn a_takeover_repeats_only_what_was_not_acknowledged(disk: &Disk) {
    let cluster = pair(disk);
    let (mut first, mut sensor) = (APP.to(cluster.hub(0)), client(cluster.hub(1)));
    first.subscribe("a", 1);
    assert_eq!(["1", "2"].map(|n| sensor.publish("a", n, false)), [0; 2]);
    assert_eq!(first.take(), "a 1");
    let unanswered = first.message();
    first.nothing_more();

    let mut second = APP.to(cluster.hub(1));
    assert_eq!(first.expect(0xe0)[0], 0x8e);
    let again = second.message();
    assert_eq!((&*again.text, again.flags, again.packet), ("a 2", 8 | 2, unanswered.packet));
    second.nothing_more();
}

fn a_new_subscription_gets_what_another_server_has_buffered(disk: &Disk) {
    let cluster = pair(disk);
    let mut sensor = client(cluster.hub(0));
    for state in ["on", "off"] {
        sensor.socket.send(packet(0x31, &[&text("state"), &[0], state.as_bytes()]));
        sensor.nothing_more();
        let mut app = client(cluster.hub(1));
        app.subscribe("state", 0);
        assert_eq!(app.take(), format!("state {state}"));
    }
}

fn an_absent_member_collects_as_soon_as_the_last_connected_one_leaves(disk: &Disk) {
    let hub = disk.hub().start();
    let (mut away, mut here, mut sender) = (APP.to(&hub), client(&hub), client(&hub));
    assert_eq!([&mut away, &mut here].map(|member| member.subscribe("$share/g/jobs", 1)), [1, 1]);
    away.leave();
    sender.publish("jobs", "now", false);
    assert_eq!(here.take(), "jobs now");
    here.leave();
    sender.publish("jobs", "later", false);

    let mut away = APP.to(&hub);
    assert_eq!(away.take(), "jobs later");
    away.nothing_more();
}

fn servers_read_only_the_subscriptions_that_have_changed(disk: &Disk) {
    let hub = disk.hub().start();
    let (mut app, mut sender) = (APP.to(&hub), client(&hub));
    assert_eq!(["kept", "lowered", "ended"].map(|filter| app.subscribe(filter, 1)), [1; 3]);
    // A server that read the row again would follow this.
    disk.sql("UPDATE mqtt_subscription SET filter = 'forged' WHERE filter = 'kept'");
    app.subscribe("lowered", 0);
    app.socket.send(packet(0xa2, &[&[0, 2, 0], &text("ended")]));
    app.expect(0xb0);
    // It gets the number of the ended one.
    app.subscribe("new", 1);
    app.leave();

    for topic in ["kept", "forged", "lowered", "ended", "new"] {
        sender.publish(topic, "x", false);
    }
    assert_eq!(disk.sql("SELECT channel FROM job WHERE channel IS NOT NULL ORDER BY id"), ["kept", "new"]);
}

fn a_message_with_qos_2_writes_only_its_packet_id(disk: &Disk) {
    let hub = disk.hub().start();
    let mut app = APP.to(&hub);
    app.subscribe("in", 1);
    let state = || disk.sql("SELECT version, (SELECT count(*) FROM mqtt_received) FROM mqtt_session");
    let before = state();

    app.socket.send(packet(0x34, &[&text("out"), &[0, 7, 0], b"x"]));
    app.expect(0x50);
    assert_eq!(state(), [before[0].replace("|0", "|1")]);
    app.socket.send(packet(0x62, &[&[0, 7]]));
    app.expect(0x70);
    assert_eq!(state(), before);
}

/// Returns a `PUBLISH` with QoS 2 and the packet id 7.
fn exactly_once(topic: &str, payload: &str, retain: bool) -> Vec<u8> {
    packet(0x34 | u8::from(retain), &[&text(topic), &[0, 7, 0], payload.as_bytes()])
}

/// Makes every insert into a table fail, until the trigger `outage` is dropped.
fn fail_inserts(disk: &Disk, table: &str) {
    disk.sql(&format!(
        "CREATE TRIGGER outage BEFORE INSERT ON {table} BEGIN SELECT raise(ABORT, 'injected'); END"
    ));
}

#[test]
fn a_will_is_published_if_its_session_cannot_be_resumed() {
    for delay_s in [0, 1] {
        let disk = Store::Sqlite.disk().unwrap();
        let hub = disk.hub().start();
        let (mut watcher, device) = (client(&hub), Connect { will: Some(("state", delay_s)), ..APP });
        watcher.subscribe("state", 0);
        let _old = device.to(&hub);

        fail_inserts(&disk, "mqtt_session");
        assert_eq!(device.to(&hub).code, REFUSED);
        assert_eq!(watcher.take(), "state gone");
    }
}

#[test]
fn a_refused_message_leaves_the_retained_one_unchanged() {
    for (topic, table, payload) in [
        ("live", "mqtt_retained", "new"),
        ("live", "mqtt_received", "new"),
        ("live", "job", ""),
        ("log", "message", "new"),
    ] {
        let disk = Store::Sqlite.disk().unwrap();
        let hub = disk.hub().args(["--keep", "log=1d"]).start();
        let mut away = AWAY.to(&hub);
        away.subscribe(topic, 2);
        away.leave();
        let mut app = APP.to(&hub);
        assert_eq!(app.publish(topic, "old", true), 0);

        fail_inserts(&disk, table);
        app.socket.send(exactly_once(topic, payload, true));
        assert_eq!(app.expect(0x50), [0, 7, REFUSED], "{table}");
        disk.sql("DROP TRIGGER outage");

        // This commits whatever is still buffered.
        assert!(app.publish("other", "x", true) < REFUSED);
        let stored = format!("SELECT CAST(payload AS TEXT) FROM mqtt_retained WHERE channel = '{topic}'");
        assert_eq!(disk.sql(&stored), ["old"], "{table}");
        app.subscribe(topic, 0);
        assert_eq!(app.take(), format!("{topic} old"), "{table}");
    }
}

#[test]
fn the_packet_id_of_a_failed_message_is_never_stored() {
    for (topic, table) in
        [("log", "message"), ("log", "mqtt_retained"), ("live", "mqtt_retained"), ("live", "job")]
    {
        let disk = Store::Sqlite.disk().unwrap();
        let hub = disk.hub().args(["--keep", "log=1d"]).start();
        let mut away = AWAY.to(&hub);
        away.subscribe(topic, 2);
        away.leave();
        let mut app = APP.to(&hub);
        // The id stays if it is ever stored, as it does when the server or the connection ends before it is released.
        disk.sql("CREATE TRIGGER stays BEFORE DELETE ON mqtt_received BEGIN SELECT raise(IGNORE); END");
        fail_inserts(&disk, table);

        app.socket.send(exactly_once(topic, "x", table == "mqtt_retained"));
        assert_eq!(app.expect(0x50), [0, 7, REFUSED], "{topic}, {table}");
        assert_eq!(disk.sql("SELECT count(*) FROM mqtt_received"), ["0"], "{topic}, {table}");
    }
}

#[test]
fn a_durable_message_is_not_stored_without_its_packet_id() {
    let disk = Store::Sqlite.disk().unwrap();
    let hub = disk.hub().args(["--keep", "log=1d"]).start();
    let mut app = APP.to(&hub);
    let stored = || disk.sql("SELECT count(*) FROM message JOIN channel ON channel = id WHERE name = 'log'");
    fail_inserts(&disk, "mqtt_received");
    app.socket.send([exactly_once("log", "x", false), vec![0xe0, 0]].concat());
    app.socket.rest();
    let mut app = APP.to(&hub);
    assert_eq!(stored(), ["0"]);

    disk.sql("DROP TRIGGER outage");
    app.socket.send(exactly_once("log", "x", false));
    app.expect(0x50);
    hub.kill();
    let hub = disk.hub().args(["--keep", "log=1d"]).start();
    let mut app = APP.to(&hub);
    app.socket.send(exactly_once("log", "x", false));
    app.expect(0x50);
    assert_eq!(stored(), ["1"]);
}

#[test]
fn a_copy_for_a_session_is_not_stored_without_its_packet_id() {
    let disk = Store::Sqlite.disk().unwrap();
    let hub = disk.hub().start();
    let mut away = AWAY.to(&hub);
    away.subscribe("live", 2);
    away.leave();
    let mut app = APP.to(&hub);
    fail_inserts(&disk, "mqtt_received");
    app.socket.send([exactly_once("live", "x", false), vec![0xe0, 0]].concat());
    app.socket.rest();
    disk.sql("DROP TRIGGER outage");

    // The first resend is stored, and the second one is dropped.
    let resend = |hub: &Hub| {
        let mut app = APP.to(hub);
        app.socket.send(exactly_once("live", "x", false));
        assert_eq!(app.expect(0x50), [0, 7]);
    };
    resend(&hub);
    hub.kill();
    let hub = disk.hub().start();
    resend(&hub);
    let mut away = AWAY.to(&hub);
    assert_eq!(away.take(), "live x");
    away.nothing_more();
}

#[test]
fn a_packet_id_is_not_stored_before_the_copy_for_a_connected_session() {
    let disk = Store::Sqlite.disk().unwrap();
    let hub = disk.hub().start();
    let (mut away, mut here) = (AWAY.to(&hub), Connect { id: "here", ..APP }.to(&hub));
    assert_eq!([&mut away, &mut here].map(|reader| reader.subscribe("live", 1)), [1, 1]);
    away.leave();
    let mut app = APP.to(&hub);
    disk.sql(
        "CREATE TRIGGER outage BEFORE INSERT ON job
        WHEN NEW.queue = (SELECT id FROM mqtt_session WHERE client_id = 'here')
        BEGIN SELECT raise(ABORT, 'injected'); END",
    );

    app.socket.send([exactly_once("live", "x", false), vec![0xe0, 0]].concat());
    assert_eq!(here.take(), "live x");
    app.socket.rest();
    assert_eq!(disk.sql("SELECT count(*) FROM mqtt_received"), ["0"]);
}

fn an_early_pubrel_does_not_overtake_its_packet_id(disk: &Disk) {
    let hub = disk.hub().args(["--keep", "log=1d"]).start();
    let mut away = AWAY.to(&hub);
    away.subscribe("+", 1);
    away.leave();

    let mut app = APP.to(&hub);
    let messages = [("log", "1"), ("live", "2"), ("log", "3"), ("live", "4")];
    let exchanges =
        messages.map(|(topic, n)| [exactly_once(topic, n, false), packet(0x62, &[&[0, 7]])].concat());
    app.socket.send(exchanges.concat());
    for _ in messages {
        app.expect(0x50);
        app.expect(0x70);
    }
    assert_eq!(disk.sql("SELECT count(*) FROM mqtt_received"), ["0"]);
    let mut away = AWAY.to(&hub);
    assert_eq!(messages.map(|_| away.take()), ["log 1", "live 2", "log 3", "live 4"]);
}

fn another_server_publishes_a_delayed_will_and_expires_the_session(disk: &Disk) {
    let mut cluster = pair(disk);
    let mut reader = client(cluster.hub(1));
    reader.subscribe("will", 0);
    let _device = Connect { expiry_s: 2, will: Some(("will", 1)), ..APP }.to(cluster.hub(0));
    cluster.terminate(0);

    assert_eq!(reader.take(), "will gone");
    let mut operator = cluster.hub(1).operator();
    wait::until("the session to expire", || {
        (operator.ask("sessions").json()["sessions"][0].is_null()).then_some(())
    });
    reader.nothing_more();
}

fn admins_list_and_discard_sessions(disk: &Disk) {
    let hub = disk.hub().start();
    let (mut app, mut operator) = (APP.to(&hub), hub.operator());
    app.subscribe("a/#", 1);
    assert_eq!(["a/1", "a/2"].map(|topic| client(&hub).publish(topic, "x", false)), [0; 2]);
    operator.ask("delete a.1").ok();
    let listed = operator.ask("sessions app").json()["sessions"][0].clone();
    assert_eq!((&listed["subscriptions"], &listed["queued"]), (&1.into(), &1.into()));

    hubbub(&hub, ["mqtt", "discard", listed["id"].as_str().unwrap(), "--token", &hub.token()]).ok();
    app.socket.rest();
    assert_eq!(disk.sql("SELECT (SELECT count(*) FROM job) + (SELECT count(*) FROM mqtt_usage)"), ["0"]);
    assert!(!APP.to(&hub).was_there);
}

fn a_durable_message_reaches_a_subscription_that_the_index_lacks(disk: &Disk) {
    let hub = disk.hub().args(["--keep", "log=1d"]).start();
    let (mut app, mut sensor) = (APP.to(&hub), client(&hub));
    app.subscribe("log", 0);

    // Without this table, the index cannot follow the change that another server would make for a new `SUBSCRIBE`.
    disk.sql("ALTER TABLE mqtt_deletion RENAME TO hidden");
    disk.sql("UPDATE mqtt_subscription SET filter = 'log/#', options = 1");
    disk.sql("UPDATE mqtt_session SET version = version + 1");
    disk.sql("UPDATE mqtt_feed SET version = version + 1 WHERE name = 'sessions'");
    assert!(sensor.publish("log", "x", false) < REFUSED);
    assert_eq!(disk.sql("SELECT queued FROM mqtt_session"), ["1"]);
}

#[test]
fn a_stalled_server_serves_the_subscriptions_that_it_has_missed() {
    let disk = Store::Sqlite.disk().unwrap();
    let cluster = pair(&disk);
    let (mut app, mut sensor) = (APP.to(cluster.hub(0)), client(cluster.hub(1)));
    let mut events = cluster.hub(0).operator();
    events.ask("subscribe $sys.server.down").ok();
    cluster.stop(1);
    while !events.line().contains("$sys.server.down") {}

    assert_eq!(app.subscribe("a", 1), 1);
    sensor.start_publish("a", "x", false);
    cluster.cont(1);
    assert!(sensor.puback() < REFUSED);
    assert_eq!(app.take(), "a x");
}

#[test]
fn an_anonymous_reader_has_no_more_sessions_than_connections() {
    let hub = Hub::with(["--user-connections", "3"]);
    let mut operator = hub.operator();
    for line in ["account add ann role=admin", "deny everyone >", "allow everyone status read"] {
        operator.ask(line).ok();
    }
    let codes = ["a", "b", "c", "d", "a"].map(|id| {
        let mut reader = Connect { id, ..APP }.to(&hub);
        reader.socket.send([0xe0, 0]);
        reader.socket.rest();
        reader.code
    });
    assert_eq!(codes, [0, 0, 0, 0x97, 0]);
    assert_eq!(Connect { token: &hub.token(), ..APP }.to(&hub).code, 0);
}

#[test]
fn a_full_disk_refuses_acknowledgements_and_delivers_live() {
    let folder = tempfile::tempdir().unwrap();
    let Some(disk) = Tmpfs::mount(folder.path(), 4 << 20) else { return };
    let hub = hub::builder().args(["--keep", "log=1d"]).data_dir(folder.path()).start();
    let (mut sensor, mut app) = (client(&hub), client(&hub));
    app.subscribe("state", 1);

    let ballast = disk.fill();
    wait::until("a refusal", || {
        (sensor.publish("filler", &"x".repeat(50_000), true) == REFUSED).then_some(())
    });
    // A short message may still fit.
    let long = "x".repeat(200_000);
    assert_eq!(sensor.publish("state", &long, true), REFUSED);
    assert!(app.take() == format!("state {long}"));

    // Of messages that wait together, only those whose commit has failed are refused.
    let publish = |id, topic, size| packet(0x32, &[&text(topic), &[0, id, 0], &vec![b'x'; size]]);
    sensor.socket.send([publish(1, "log", long.len()), publish(2, "live", 1)].concat());
    assert_eq!([sensor.expect(0x40)[2], sensor.expect(0x40)[2]].map(|code| code == REFUSED), [true, false]);

    std::fs::remove_file(ballast).unwrap();
    wait::until("room on the disk", || (sensor.publish("state", "off", true) < REFUSED).then_some(()));
}

/// Starts two servers on PostgreSQL, and kills that. Returns a session on the first server, which has subscribed to `a`.
/// Another one has subscribed to `b`, and is away.
fn outage(configure: fn(hub::Builder) -> hub::Builder) -> Option<(Cluster, Postgres, Mqtt)> {
    let mut database = Postgres::start(&[])?;
    let url = database.database();
    let cluster = Cluster::with(2, move |_, builder| configure(builder).args(["--store", &url]));
    cluster.wait_joined();
    let (mut app, mut away) = (APP.to(cluster.hub(0)), AWAY.to(cluster.hub(0)));
    assert_eq!([app.subscribe("a", 1), away.subscribe("b", 1)], [1, 1]);
    away.leave();
    // This commits the end of the other connection, and brings both indexes up to date.
    app.subscribe("c", 1);
    wait::until("the second index", || (client(cluster.hub(1)).publish("b", "x", false) == 0).then_some(()));

    database.kill();
    Some((cluster, database, app))
}

#[test]
fn connected_sessions_get_messages_while_the_database_is_down() {
    let Some((cluster, mut database, mut app)) = outage(|builder| builder) else { return };
    for hub in cluster.hubs() {
        let mut sensor = client(hub);
        sensor.start_publish("a", "x", false);
        assert_eq!(app.take(), "a x");
        assert_eq!([sensor.puback(), sensor.publish("b", "x", false)], [0, REFUSED]);
    }
    assert_eq!(client(cluster.hub(1)).subscribe("state", 0), 0);

    database.restart();
    let mut sensor = client(cluster.hub(0));
    wait::until("a commit instead of the subscriber's PUBACK", || {
        (sensor.publish("a", "x", false) == 0).then_some(())
    });
}

#[test]
fn a_message_that_is_only_in_memory_is_not_acknowledged() {
    let Some((mut cluster, _database, mut app)) = outage(hub::Builder::default_peer_timeout) else { return };
    let mut sensors = [0, 0, 1].map(|at| client(cluster.hub(at)));
    for sensor in &mut sensors {
        sensor.start_publish("a", "unacknowledged", false);
        assert_eq!(app.message().text, "a unacknowledged");
    }
    assert_eq!(sensors.each_mut().map(Mqtt::puback), [REFUSED; 3]);

    let [.., mut remote] = sensors;
    remote.start_publish("a", "lost", false);
    assert_eq!(app.message().text, "a lost");
    cluster.kill(0);
    assert_eq!(remote.puback(), REFUSED);
}

#[test]
fn a_server_without_the_database_serves_a_new_subscription_on_another() {
    let Some(database) = Postgres::start(&[]) else { return };
    let url = database.database();
    database.sql(&url, "CREATE ROLE cut_off SUPERUSER LOGIN");
    let urls = [url.clone(), url.replace("hubbub@", "cut_off@")];
    let cluster = Cluster::with(2, move |at, builder| builder.args(["--store", &urls[at]]));
    cluster.wait_joined();
    let mut sensor = client(cluster.hub(1));

    database.sql(&url, "ALTER ROLE cut_off NOLOGIN");
    let terminate = "SELECT count(pg_terminate_backend(pid)) FROM pg_stat_activity WHERE usename = 'cut_off'";
    wait::until("its connections to end", || (database.sql(&url, terminate).trim() == "0").then_some(()));

    let mut app = APP.to(cluster.hub(0));
    assert_eq!(app.subscribe("a", 1), 1);
    sensor.start_publish("a", "x", false);
    assert_eq!(app.take(), "a x");
    assert!(sensor.puback() < REFUSED);
}

#[test]
fn a_connected_session_gets_new_messages_after_the_database_has_lost_commits() {
    let Some(disk) = Store::Postgres.disk() else { return };
    let cluster = pair(&disk);
    let (mut app, mut sensor) = (APP.to(cluster.hub(0)), client(cluster.hub(1)));
    app.subscribe("a", 1);
    assert_eq!(sensor.publish("a", "before", false), 0);
    assert_eq!(app.take(), "a before");
    wait::until("an empty queue", || (disk.sql("SELECT queued FROM mqtt_session") == ["0"]).then_some(()));

    // A crash leaves this state if the commits since the subscription were not flushed.
    disk.sql("UPDATE mqtt_session SET last_position = 0");
    assert_eq!(["1", "2"].map(|n| sensor.publish("a", n, false)), [0; 2]);
    assert_eq!(app.take(), "a 1");
    assert_eq!(app.take(), "a 2");
}

#[test]
fn without_a_shared_database_a_session_collects_from_other_servers() {
    let cluster = Cluster::with(2, |_, builder| builder.live_only());
    cluster.wait_joined();
    let (mut app, mut sensor) = (APP.to(cluster.hub(0)), client(cluster.hub(1)));
    app.subscribe("a", 1);
    sensor.publish("a", "live", false);
    assert_eq!(app.take(), "a live");
    app.leave();
    sensor.publish("a", "missed", false);

    assert!(!APP.to(cluster.hub(1)).was_there);
    let mut app = APP.to(cluster.hub(0));
    assert_eq!(app.take(), "a missed");
    app.nothing_more();
}
