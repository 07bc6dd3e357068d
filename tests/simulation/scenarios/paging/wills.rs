//! The wills of devices whose server has gone.

use crate::fixture::{Fixture, NOTHING};
use hubbub_simulation::{HOUR, Hub, MINUTE, SECOND, World, simulate};
use hubbub_tests::client::brokers::{Connect, Mqtt};

simulate!(
    device_that_does_not_return_after_a_restart_is_down,
    device_that_does_not_move_to_another_server_is_down,
    device_may_return_without_its_will_or_within_its_keep_alive,
    stored_will_follows_its_connection_at_once,
    retained_will_is_published_if_its_device_does_not_return_after_a_crash,
);

/// Connects a device whose will is not `online`. It stays connected while the result lives.
pub(super) fn connect(hub: &Hub, topic: &'static str) -> Mqtt {
    let device = Connect {
        id: topic,
        will: Some((topic, 0)),
        ..Connect::default()
    };
    let mut device = device.connect_on(hub.socket());
    device.publish(topic, "online", false);
    device
}

fn device_that_does_not_return_after_a_restart_is_down(world: &World) {
    let mut f = Fixture::start(world.hub());
    let mut connections = vec![connect(&f.hub, "plug/slow")];
    f.run(r#"monitor add plug/+ expect="== online""#);
    for is_crash in [true, false] {
        connections.push(connect(&f.hub, "plug/dead"));
        world.advance(15 * SECOND);
        assert_eq!(f.monitor_state("plug.*"), "up");
        if is_crash {
            f.hub.kill();
        } else {
            f.hub.stop();
        }
        world.suspend(HOUR);
        f = Fixture::start(world.hub());
        world.advance(4 * MINUTE);
        connections.push(connect(&f.hub, "plug/slow"));
        assert_eq!(f.unresolved(), NOTHING);
        world.advance(MINUTE + 25 * SECOND);
        assert_eq!(f.unresolved(), ["plug.dead should-be-online"]);
    }
}

fn device_that_does_not_move_to_another_server_is_down(world: &World) {
    let [mut alpha, beta, gamma] =
        ["alpha", "beta", "gamma"].map(|name| Fixture::start(world.hub_named(name)));
    alpha.run(r#"monitor add plug/+ expect="== online""#);
    let _others = connect(&gamma.hub, "plug/stays");
    let _lost = ["plug/dead", "plug/moves"].map(|topic| connect(&beta.hub, topic));
    world.advance(30 * SECOND);
    beta.hub.kill();
    world.advance(MINUTE);
    let _moved = connect(&alpha.hub, "plug/moves");
    world.advance(5 * MINUTE);
    assert_eq!(alpha.unresolved(), ["plug.dead should-be-online"]);
}

fn device_may_return_without_its_will_or_within_its_keep_alive(world: &World) {
    let mut f = Fixture::start(world.hub());
    f.run(r#"monitor add plug/+ expect="== online""#);
    let _brief = connect(&f.hub, "plug/brief");
    let sleepy = Connect {
        keep_alive_s: 255,
        will: Some(("plug/sleepy", 0)),
        ..Connect::default()
    };
    let mut sleepy = sleepy.connect_on(f.hub.socket());
    sleepy.publish("plug/sleepy", "online", false);
    world.advance(30 * SECOND);
    f.hub.kill();

    f = Fixture::start(world.hub());
    f.reading(world, "plug/brief", "online");
    world.advance(6 * MINUTE);
    assert_eq!(f.unresolved(), NOTHING);
    world.advance(MINUTE);
    assert_eq!(f.unresolved(), ["plug.sleepy should-be-online"]);
}

fn stored_will_follows_its_connection_at_once(world: &World) {
    let mut f = Fixture::start(world.hub());
    f.run(r#"monitor add plug/+ expect="== online""#);
    for (is_crash, dead) in [(false, "plug/a"), (true, "plug/b")] {
        let leaving = connect(&f.hub, "plug/leaves");
        world.advance(32 * SECOND);
        let _dead = connect(&f.hub, dead);
        leaving.disconnect();
        if is_crash {
            world.advance(SECOND / 10);
            f.hub.kill();
        } else {
            f.hub.stop();
        }
        world.suspend(SECOND);
        f = Fixture::start(world.hub());
        world.advance(6 * MINUTE);
    }
    let expected = ["plug.a should-be-online", "plug.b should-be-online"];
    assert_eq!(f.unresolved(), expected);
}

fn retained_will_is_published_if_its_device_does_not_return_after_a_crash(world: &World) {
    let connect = |hub: &Hub, topic: &'static str| {
        let device = Connect {
            id: topic,
            will: Some((topic, 0)),
            is_will_retained: true,
            ..Connect::default()
        };
        let mut device = device.connect_on(hub.socket());
        device.publish(topic, "online", true);
        device
    };
    let mut f = Fixture::start(world.hub());
    f.run(r#"monitor add plug/watched expect="== online""#);
    let topics = ["plug/brief", "plug/dead", "plug/returns", "plug/watched"];
    let _devices = topics.map(|topic| connect(&f.hub, topic));
    let leaving = connect(&f.hub, "plug/left");
    world.advance(75 * SECOND);
    leaving.disconnect();
    world.advance(SECOND);
    f.hub.kill();

    f = Fixture::start(world.hub());
    world.advance(MINUTE);
    let _returned = connect(&f.hub, "plug/returns");
    connect(&f.hub, "plug/brief").disconnect();
    world.advance(5 * MINUTE);
    let retained = f.run("retained plug.*")["retained"].clone();
    let rows = retained.as_array().unwrap().iter();
    let gone = rows.filter(|row| row["data"] == "gone");
    let gone = Vec::from_iter(gone.map(|row| &row["channel"]));
    assert_eq!(gone, ["plug.dead", "plug.watched"]);
    assert_eq!(f.unresolved(), ["plug.watched should-be-online"]);
}
