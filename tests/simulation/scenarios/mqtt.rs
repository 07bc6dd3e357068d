//! Persistent MQTT sessions and retained messages.

use hubbub_simulation::{DatabaseFault, Hub, SECOND, World, simulate, wait};
use hubbub_tests::client::brokers::{Connect, Mqtt, packet, text};

simulate!(
    unretain_finds_message_buffered_on_peer,
    expired_retained_messages_free_quota,
    queued_messages_survive_crash_of_server_holding_session,
    new_subscription_receives_retained_message_buffered_on_peer,
    live_message_before_suback_does_not_hide_newer_retained_message,
    repeated_subscription_keeps_live_messages_before_suback,
    shared_subscription_queues_only_when_all_members_are_offline,
    peer_publishes_delayed_will_and_expires_session,
    connected_sessions_receive_messages_during_database_outage,
    message_held_only_in_memory_is_not_acknowledged,
    session_expires_on_time_across_a_crash,
    unsubscribe_survives_a_crash,
    released_packet_id_can_be_reused_after_a_crash,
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

// The first byte of each packet type (MQTT 5.0 §2.1).
const PUBLISH: u8 = 0x30;
const PUBACK: u8 = 0x40;
const PUBREC: u8 = 0x50;
const PUBREL: u8 = 0x62;
const PUBCOMP: u8 = 0x70;
const SUBSCRIBE: u8 = 0x82;
const SUBACK: u8 = 0x90;
const UNSUBSCRIBE: u8 = 0xA2;
const UNSUBACK: u8 = 0xB0;

// The flags of a `PUBLISH`.
const RETAIN: u8 = 0x01;
const QOS_1: u8 = 0x02;
const QOS_2: u8 = 0x04;
const DUPLICATE: u8 = 0x08;

fn client(hub: &Hub) -> Mqtt {
    Connect::default().connect_on(hub.socket())
}

fn unretain_finds_message_buffered_on_peer(world: &World) {
    let [alpha, beta] = ["alpha", "beta"].map(|name| world.hub_named(name).start());
    let mut camera = client(&alpha);
    // A large QoS 0 message stays in the buffer for seconds. The properties are empty.
    let image = [&text("camera")[..], &[0], &[b'x'; 40_000]];
    camera.socket.send(packet(PUBLISH | RETAIN, &image));
    camera.assert_no_packets();

    let mut operator = beta.operator();
    operator.call("unretain camera").ok();
    assert_eq!(operator.call("unretain camera").code(), "bad-argument");
}

fn expired_retained_messages_free_quota(world: &World) {
    let hub = world
        .hub()
        .args(["--max-memory", "64MiB", "--history-bytes", "256KiB"])
        .start();
    let mut sensor = client(&hub);
    let payload = "x".repeat(500_000);
    for n in 0..16 {
        // Packet ID 1, and a Message Expiry Interval of one second.
        let id_and_expiry = [0, 1, 5, 0x02, 0, 0, 0, 1];
        sensor.socket.send(packet(
            PUBLISH | QOS_1 | RETAIN,
            &[
                &text(&format!("old/{n}")),
                &id_and_expiry,
                payload.as_bytes(),
            ],
        ));
        sensor.expect(PUBACK);
    }

    wait::until("the rows to expire", || {
        (world.sql("SELECT count(*) FROM mqtt_retained") == ["0"]).then_some(())
    });
    // The quota is tracked in the cache, which is updated after the commit.
    wait::until("the quota to be released", || {
        (sensor.publish("new", &payload, true) < UNSPECIFIED_ERROR).then_some(())
    });
}

fn queued_messages_survive_crash_of_server_holding_session(world: &World) {
    let [alpha, beta] = ["alpha", "beta"].map(|name| world.hub_named(name).start());
    let mut app = APP.connect_on(alpha.socket());
    app.subscribe("a", 1);
    assert_eq!(client(&alpha).publish("a", "local", false), 0);
    let mut remote = client(&beta);
    assert_eq!(remote.publish("a", "remote", false), 0);
    assert_eq!(
        [app.message().text, app.message().text],
        ["a local", "a remote"]
    );

    alpha.kill();
    assert_eq!(remote.publish("a", "later", false), 0);
    let mut app = APP.connect_on(beta.socket());
    assert_eq!(
        [
            app.receive_and_ack(),
            app.receive_and_ack(),
            app.receive_and_ack()
        ],
        ["a local", "a remote", "a later"]
    );
    app.assert_no_packets();
}

fn new_subscription_receives_retained_message_buffered_on_peer(world: &World) {
    let [alpha, beta] = ["alpha", "beta"].map(|name| world.hub_named(name).start());
    let mut sensor = client(&alpha);
    for state in ["on", "off"] {
        sensor.socket.send(packet(
            PUBLISH | RETAIN,
            &[&text("state"), &[0], state.as_bytes()],
        ));
        sensor.assert_no_packets();
        let mut app = client(&beta);
        app.subscribe("state", 0);
        assert_eq!(app.receive_and_ack(), format!("state {state}"));
    }
}

fn live_message_before_suback_does_not_hide_newer_retained_message(world: &World) {
    let [alpha, beta] = ["alpha", "beta"].map(|name| world.hub_named(name).start());
    let mut remote = client(&alpha);
    let mut local = client(&beta);
    // When alpha resumes, the seed decides whether it reads the message or the subscription first.
    for round in 0..10 {
        let topic = format!("state/{round}");
        let mut app = client(&beta);
        alpha.freeze(SECOND / 10);
        remote.start_publish(&topic, "new", true);
        app.socket
            .send(packet(SUBSCRIBE, &[&[0, 1, 0], &text(&topic), &[0]]));
        world.advance(SECOND / 100);
        local.publish(&topic, "old", true);
        remote.puback();

        app.expect(SUBACK);
        while app.receive_and_ack() != format!("{topic} new") {}
        app.assert_no_packets();
    }
}

fn repeated_subscription_keeps_live_messages_before_suback(world: &World) {
    let [alpha, beta] = ["alpha", "beta"].map(|name| world.hub_named(name).start());
    let mut app = client(&beta);
    app.subscribe("state", 0);
    alpha.freeze(SECOND / 10);
    let filters = [&[0, 1, 0][..], &text("other"), &[0], &text("state"), &[0]];
    app.socket.send(packet(SUBSCRIBE, &filters));
    world.advance(SECOND / 100);
    let mut local = client(&beta);
    local.publish("state", "on", true);
    local.publish("state", "off", true);

    app.expect(SUBACK);
    assert_eq!(app.receive_and_ack(), "state on");
    assert_eq!(app.receive_and_ack(), "state off");
    app.assert_no_packets();
}

fn shared_subscription_queues_only_when_all_members_are_offline(world: &World) {
    let hub = world.hub().start();
    let mut offline = APP.connect_on(hub.socket());
    let mut online = client(&hub);
    let mut sender = client(&hub);
    assert_eq!(
        [&mut offline, &mut online].map(|member| member.subscribe("$share/g/jobs", 1)),
        [1, 1]
    );
    offline.disconnect();
    sender.publish("jobs", "now", false);
    assert_eq!(online.receive_and_ack(), "jobs now");
    online.disconnect();
    sender.publish("jobs", "later", false);

    let mut offline = APP.connect_on(hub.socket());
    assert_eq!(offline.receive_and_ack(), "jobs later");
    offline.assert_no_packets();
}

fn peer_publishes_delayed_will_and_expires_session(world: &World) {
    let [alpha, beta] = ["alpha", "beta"].map(|name| world.hub_named(name).start());
    let mut reader = client(&beta);
    reader.subscribe("will", 0);
    let _device = Connect {
        expiry_s: 2,
        will: Some(("will", 1)),
        ..APP
    }
    .connect_on(alpha.socket());
    alpha.stop();

    assert_eq!(reader.receive_and_ack(), "will gone");
    let mut operator = beta.operator();
    wait::until("the session to expire", || {
        (operator.call("sessions").json()["sessions"][0].is_null()).then_some(())
    });
    reader.assert_no_packets();
}

fn connected_sessions_receive_messages_during_database_outage(world: &World) {
    let (alpha, beta, mut app) = start_with_outage(world);
    for hub in [&alpha, &beta] {
        let mut sensor = client(hub);
        sensor.start_publish("a", "x", false);
        assert_eq!(app.receive_and_ack(), "a x");
        assert_eq!(
            [sensor.puback(), sensor.publish("b", "x", false)],
            [0, UNSPECIFIED_ERROR]
        );
    }
    assert_eq!(client(&beta).subscribe("state", 0), 0);

    world.set_database_fault(None);
    let mut sensor = client(&alpha);
    // `app` no longer acknowledges messages, so a publish can succeed only by being committed.
    wait::until("a publish to be committed again", || {
        (sensor.publish("a", "x", false) == 0).then_some(())
    });
}

fn message_held_only_in_memory_is_not_acknowledged(world: &World) {
    let (alpha, beta, mut app) = start_with_outage(world);
    let mut sensors = [&alpha, &alpha, &beta].map(client);
    for sensor in &mut sensors {
        sensor.start_publish("a", "unacknowledged", false);
        assert_eq!(app.message().text, "a unacknowledged");
    }
    assert_eq!(sensors.each_mut().map(Mqtt::puback), [UNSPECIFIED_ERROR; 3]);

    let [.., mut remote] = sensors;
    remote.start_publish("a", "lost", false);
    assert_eq!(app.message().text, "a lost");
    alpha.kill();
    assert_eq!(remote.puback(), UNSPECIFIED_ERROR);
}

/// Starts two servers, and takes the database down. The returned client is connected to the first
/// server and subscribed to `a`. A second, offline session is subscribed to `b`.
fn start_with_outage(world: &World) -> (Hub, Hub, Mqtt) {
    let [alpha, beta] = ["alpha", "beta"].map(|name| world.hub_named(name).start());
    let mut app = APP.connect_on(alpha.socket());
    let mut offline = OFFLINE.connect_on(alpha.socket());
    assert_eq!([app.subscribe("a", 1), offline.subscribe("b", 1)], [1, 1]);
    offline.disconnect();
    world.advance(2 * SECOND);
    world.set_database_fault(Some(DatabaseFault::Down));
    (alpha, beta, app)
}

fn session_expires_on_time_across_a_crash(world: &World) {
    let hub = world.hub().start();
    for session in [APP, OFFLINE] {
        session.connect_on(hub.socket()).disconnect();
    }
    world.fast_forward(100 * SECOND);
    hub.kill();

    let hub = world.hub().start();
    world.fast_forward(150 * SECOND);
    assert!(APP.connect_on(hub.socket()).session_present);
    world.fast_forward(10 * SECOND);
    assert!(!OFFLINE.connect_on(hub.socket()).session_present);
}

fn unsubscribe_survives_a_crash(world: &World) {
    let hub = world.hub().start();
    let mut app = APP.connect_on(hub.socket());
    app.subscribe("old", 1);
    app.subscribe("current", 1);
    // Packet ID 1, and no properties.
    app.socket
        .send(packet(UNSUBSCRIBE, &[&[0, 1, 0], &text("old")]));
    app.expect(UNSUBACK);
    hub.kill();

    let hub = world.hub().start();
    let mut app = APP.connect_on(hub.socket());
    for topic in ["old", "current"] {
        client(&hub).publish(topic, "news", false);
    }
    assert_eq!(app.receive_and_ack(), "current news");
}

fn released_packet_id_can_be_reused_after_a_crash(world: &World) {
    for payload in ["before", "after"] {
        let hub = world.hub().start();
        let mut subscriber = client(&hub);
        subscriber.subscribe("a", 0);
        let mut app = APP.connect_on(hub.socket());
        // Packet ID 1, and no properties. A duplicate is dropped if its ID is still in use.
        let parts = [&text("a")[..], &[0, 1, 0], payload.as_bytes()];
        app.socket.send(packet(PUBLISH | DUPLICATE | QOS_2, &parts));
        app.expect(PUBREC);
        world.advance(3 * SECOND);
        app.socket.send(packet(PUBREL, &[&[0, 1]]));
        app.expect(PUBCOMP);
        assert_eq!(subscriber.message().text, format!("a {payload}"));
        hub.kill();
    }
}
