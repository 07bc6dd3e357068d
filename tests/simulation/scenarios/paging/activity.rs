//! Monitors of devices, whose readings are not durable.

use crate::fixture::{Fixture, NOTHING, history_texts};
use hubbub_simulation::{DatabaseFault, Hub, MINUTE, SECOND, World, simulate};
use hubbub_tests::Encoding;
use serde_json::json;
use std::time::Duration;

simulate!(
    readings_stay_write_behind_and_alerts_are_durable,
    crash_causes_no_false_alarm_and_hides_no_dead_device,
    device_has_time_to_reconnect,
    reading_that_is_due_before_the_reconnect_is_excused,
    rare_reading_is_recorded_at_once,
    reading_just_before_the_deadline_counts_on_any_server,
    unsaved_reading_does_not_undo_a_failure,
    reading_does_not_overtake_a_failure,
    readings_count_once_the_database_is_back,
    channel_can_be_made_durable_and_back,
);

const MOMENT: Duration = Duration::from_millis(50);

fn publish_reading(hub: &Hub) {
    hub.client(Encoding::Json).call("publish cellar 12.5").ok();
}

fn start(world: &World, schedule: &str) -> Fixture {
    let mut f = Fixture::start(world.hub());
    f.run(&format!("monitor add cellar kind=activity {schedule}"));
    f
}

fn alert_count(world: &World) -> Vec<String> {
    world.sql("SELECT count(*) FROM alert")
}

fn readings_stay_write_behind_and_alerts_are_durable(world: &World) {
    let mut f = start(world, "every=10s");
    let hook = f.pager("cellar", "hook", "");
    let mut subscriber = f.subscriber("cellar");
    for _ in 0..2 {
        for _ in 0..5 {
            publish_reading(&f.hub);
            world.advance(10 * SECOND);
        }
        world.advance(9 * SECOND);
        assert_eq!(f.monitor("cellar")["state"], "late");
        world.advance(2 * SECOND);
        assert_eq!(f.monitor("cellar")["state"], "down");
    }

    assert_eq!(f.sent(&hook).len(), 3, "opened, resolved and opened");
    assert_eq!(subscriber.drain_events().len(), 13);
    assert_eq!(history_texts(&mut f.operator, "cellar").len(), 13);
    let durable = "SELECT count(*) FROM message WHERE server = 0
        AND channel = (SELECT id FROM channel WHERE name = 'cellar')";
    assert_eq!(world.sql(durable), ["3"]);
}

fn crash_causes_no_false_alarm_and_hides_no_dead_device(world: &World) {
    let mut f = start(world, "every=10s grace=5s");
    for downtime_s in [0, 3, 12, 90] {
        for _ in 0..3 {
            world.advance(10 * SECOND);
            publish_reading(&f.hub);
        }
        f.hub.kill();
        // The device keeps its rhythm, and its readings are lost while the hub is down.
        world.advance(downtime_s * SECOND);
        f = Fixture::start(world.hub());
        world.advance((10 - downtime_s % 10) * SECOND);
        publish_reading(&f.hub);
    }
    assert_eq!(alert_count(world), ["0"]);

    for _ in 0..8 {
        world.advance(4 * SECOND);
        f.hub.kill();
        f = Fixture::start(world.hub());
    }
    assert_eq!(f.monitor("cellar")["state"], "down");
}

fn device_has_time_to_reconnect(world: &World) {
    let mut f = start(world, "every=10s grace=5s");
    for (downtime_s, backoff_s) in [(33, 30), (600, 120)] {
        publish_reading(&f.hub);
        world.advance(5 * SECOND);
        f.hub.kill();
        world.advance(downtime_s * SECOND);
        f = Fixture::start(world.hub());
        world.advance((backoff_s + 5) * SECOND);
        assert_eq!(alert_count(world), ["0"]);
    }
    world.advance(15 * SECOND);
    assert_eq!(f.monitor("cellar")["state"], "down");
}

fn reading_that_is_due_before_the_reconnect_is_excused(world: &World) {
    let mut f = start(world, "every=5m grace=1m");
    publish_reading(&f.hub);
    world.advance(100 * SECOND);
    f.hub.kill();
    world.advance(150 * SECOND);
    f = Fixture::start(world.hub());
    // The reading at 300 s is lost, and the next is due at 600 s.
    world.advance(400 * SECOND);
    assert_eq!(alert_count(world), ["0"]);
    world.advance(15 * SECOND);
    assert_eq!(f.monitor("cellar")["state"], "down");
}

fn rare_reading_is_recorded_at_once(world: &World) {
    let mut f = start(world, "every=10m grace=1m");
    for _ in 0..2 {
        // The reading is early, so no outage would excuse its loss.
        world.advance(7 * MINUTE + SECOND / 2);
        publish_reading(&f.hub);
        world.advance(MOMENT);
    }
    f.hub.kill();
    f = Fixture::start(world.hub());
    world.advance(10 * MINUTE);
    assert_eq!(alert_count(world), ["0"]);
    world.advance(MINUTE + SECOND);
    assert_eq!(f.monitor("cellar")["state"], "down");
}

fn reading_just_before_the_deadline_counts_on_any_server(world: &World) {
    let f = start(world, "every=5s grace=2s");
    let beta = world.hub_named("beta").start();
    for round in 0..20 {
        publish_reading(if round % 3 == 0 { &f.hub } else { &beta });
        world.advance(7 * SECOND - 4 * MOMENT);
    }
    assert_eq!(alert_count(world), ["0"]);
    world.advance(SECOND);
    assert_eq!(alert_count(world), ["1"]);
}

fn unsaved_reading_does_not_undo_a_failure(world: &World) {
    let mut f = start(world, "every=1h");
    for _ in 0..2 {
        publish_reading(&f.hub);
        world.advance(MOMENT);
    }
    f.publish("cellar", "flooded", json!({"heartbeat": "fail"}));
    world.advance(5 * SECOND);
    assert_eq!(f.monitor("cellar")["state"], "down");
    publish_reading(&f.hub);
    world.advance(3 * SECOND);
    assert_eq!(f.monitor("cellar")["state"], "up");
}

fn reading_does_not_overtake_a_failure(world: &World) {
    let mut f = start(world, "every=1h");
    let mut subscriber = f.subscriber("cellar");
    let failure = json!({"op": "publish", "channel": "cellar", "data": "flooded", "headers": {"heartbeat": "fail"}});
    let reading = json!({"op": "publish", "channel": "cellar", "data": "dry"});
    f.hub.stall_database(SECOND);
    let mut device = f.hub.client(Encoding::Json);
    device.send_json(failure);
    world.advance(MOMENT);
    device.send_json(reading);
    for text in ["flooded", "dry"] {
        assert_eq!(subscriber.message().json["data"], text);
    }
    world.advance(3 * SECOND);
    assert_eq!(f.monitor("cellar")["state"], "up");
}

fn readings_count_once_the_database_is_back(world: &World) {
    let mut f = start(world, "every=10s");
    let hook = f.pager("cellar", "hook", "");
    world.set_database_fault(Some(DatabaseFault::Down));
    for _ in 0..6 {
        world.advance(8 * SECOND);
        f.reading(world, "cellar", "12.5");
    }
    world.set_database_fault(None);
    world.advance(5 * SECOND);
    assert_eq!(f.monitor("cellar")["state"], "up");
    assert_eq!(f.pages(&hook), NOTHING);
}

fn channel_can_be_made_durable_and_back(world: &World) {
    let mut f = start(world, "every=10s");
    for keep in ["30d", "none"] {
        f.run(&format!("create cellar keep={keep}"));
        for _ in 0..4 {
            publish_reading(&f.hub);
            world.advance(10 * SECOND);
        }
    }
    assert_eq!(alert_count(world), ["0"]);
    assert_eq!(
        world.sql("SELECT count(*) FROM message WHERE server = 0"),
        ["4"]
    );

    // The pings of a job need a durable channel.
    f.run("monitor add cellar kind=ping");
    assert_eq!(
        f.operator.call("create cellar keep=none").code(),
        "not-allowed"
    );
}
