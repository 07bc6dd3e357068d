//! The hub tells a subscriber where messages may be missing.

use super::{delay_flush, history};
use crate::fixture::{Fixture, text};
use hubbub_shared::message::id::MessageId;
use hubbub_simulation::{DatabaseFault, Hub, MINUTE, SECOND, World, simulate};
use hubbub_tests::Encoding;
use hubbub_tests::client::brokers::{self, Connect, packet};
use serde_json::json;

simulate!(
    replay_after_a_crash_suspects_only_write_behind_channels,
    crash_that_loses_the_first_readings_of_a_channel_is_reported,
    history_names_the_start_of_a_partition_that_has_ended,
    isolated_server_names_the_partition_to_a_restarted_peer,
);

/// Publishes a message with QoS 0, and waits until the hub has accepted it.
fn publish_reading(world: &World, hub: &Hub, topic: &str) {
    let mut device = Connect::default().connect_on(hub.socket());
    let reading = packet(0x30, &[&brokers::text(topic), &[0], b"21"]);
    device.socket.send(reading);
    world.advance(SECOND / 100);
}

fn has_gap(f: &Fixture, pattern: &str, cursor: &str) -> bool {
    let mut subscriber = f.subscriber(&format!("{pattern} since={cursor}"));
    let events = subscriber.drain_events();
    events.iter().any(|event| event.json["code"] == "gap")
}

fn publish(hub: &Hub, data: &str) -> MessageId {
    let reply = hub.operator().call(&format!("publish ops {data}"));
    text(&reply.json()["id"]).parse().unwrap()
}

fn partition_start(hub: &Hub, after: MessageId) -> Option<MessageId> {
    let command = json!({"op": "history", "channel": "ops", "after": after});
    let reply = hub.client(Encoding::Json).call_json(command);
    serde_json::from_value(reply.json()["partition_start"].clone()).unwrap()
}

fn replay_after_a_crash_suspects_only_write_behind_channels(world: &World) {
    let mut f = Fixture::start(world.hub());
    let cursor = text(&f.run("publish home.door open")["id"]);
    publish_reading(world, &f.hub, "home/heat");
    world.advance(5 * SECOND);
    world.set_database_fault(Some(DatabaseFault::RejectsCommits));
    assert_eq!(f.hub.http("POST /home.door", &[], "ajar").status, 503);
    world.set_database_fault(None);
    world.advance(5 * SECOND);
    f.hub.stop();

    let f = Fixture::start(world.hub());
    assert!(!has_gap(&f, "home.*", &cursor));
    f.hub.kill();

    let mut f = Fixture::start(world.hub());
    assert!(has_gap(&f, "home.heat", &cursor));
    assert!(has_gap(&f, "home.*", &cursor));
    assert!(!has_gap(&f, "home.door", &cursor));
    let later = text(&f.run("publish home.door closed")["id"]);
    assert!(!has_gap(&f, "home.*", &later));
}

fn crash_that_loses_the_first_readings_of_a_channel_is_reported(world: &World) {
    let mut f = Fixture::start(world.hub());
    f.run("create kept keep=1d");
    let cursor = publish(&f.hub, "acknowledged").to_string();
    delay_flush(world, &f.hub);
    publish_reading(world, &f.hub, "home/heat");
    f.hub.kill();

    let mut f = Fixture::start(world.hub());
    assert_eq!(f.run("history home.*")["messages"], json!([]));
    assert!(has_gap(&f, "home.heat", &cursor));
    assert!(has_gap(&f, "home.*", &cursor));
    assert!(!has_gap(&f, "kept", &cursor));

    // After the next flush, the database knows which channel it is.
    let cursor = publish(&f.hub, "later").to_string();
    delay_flush(world, &f.hub);
    publish_reading(world, &f.hub, "home/heat");
    world.advance(3 * SECOND);
    f.hub.kill();

    let f = Fixture::start(world.hub());
    assert!(has_gap(&f, "home.heat", &cursor));
    assert!(!has_gap(&f, "ops", &cursor));
    assert!(!has_gap(&f, "unused.*", &cursor));
}

fn history_names_the_start_of_a_partition_that_has_ended(world: &World) {
    let alpha = world.hub().start();
    let beta = world.hub_named("beta").start();
    let before = publish(&alpha, "before");
    world.advance(MINUTE);
    world.partition();
    let missed = publish(&beta, "missed");
    world.advance(5 * MINUTE);
    let during = publish(&alpha, "during");
    world.heal();
    world.advance(SECOND);
    let after = publish(&alpha, "after");

    let check = |hub: &Hub| {
        let start = partition_start(hub, during).unwrap();
        assert!(start < missed);
        assert!(missed.timestamp().ms_since(start.timestamp()) <= 2_000);
        assert_eq!(partition_start(hub, before), None);
        assert_eq!(partition_start(hub, after), None);
    };
    check(&alpha);
    alpha.stop();
    beta.stop();
    check(&world.hub_named("gamma").start());
}

fn isolated_server_names_the_partition_to_a_restarted_peer(world: &World) {
    let alpha = world.hub().start();
    let beta = world.hub_named("beta").start();
    world.advance(5 * SECOND);
    world.partition();
    let missed = publish(&beta, "missed");
    world.advance(5 * MINUTE);
    let during = publish(&alpha, "during");
    alpha.stop();

    let alpha = world.hub().start();
    assert!(partition_start(&alpha, during).unwrap() < missed);
    assert_eq!(history(&alpha), ["missed", "during"]);
}
