//! The uptimes of monitors.

use crate::fixture::Fixture;
use hubbub_shared::protocol::limits::MAX_STATE_CHANGES;
use hubbub_shared::protocol::uptime::Uptime;
use hubbub_simulation::{HOUR, MINUTE, Receiver, SECOND, World, simulate};
use hubbub_tests::environment::receiver::Response;

simulate!(
    time_counts_and_not_checks,
    maintenance_and_downtime_count_as_neither,
    recurring_silence_counts_after_it_is_lifted,
    resolving_by_hand_is_no_answer,
    pattern_has_the_average_of_its_devices,
    changes_are_bounded,
);

#[track_caller]
fn uptime(f: &mut Fixture, channel: &str, span: &str) -> Uptime {
    let reply = f.run(&format!("monitors {channel} span={span}"));
    serde_json::from_value(reply["monitors"][0]["uptime"].clone()).unwrap()
}

/// Returns the minutes up, down and in maintenance.
#[track_caller]
fn minutes(f: &mut Fixture, channel: &str, span: &str) -> [u64; 3] {
    let bars = uptime(f, channel, span).bars;
    let seconds = bars.iter().fold([0; 3], |[up, down, maintenance], bar| {
        [
            up + bar.up_s,
            down + bar.down_s,
            maintenance + bar.maintenance_s,
        ]
    });
    seconds.map(|seconds| (seconds + 30) / 60)
}

fn time_counts_and_not_checks(world: &World) {
    let mut f = Fixture::start(world.hub());
    f.run(&format!(
        "monitor add shop probe={} every=10s",
        Receiver.url("shop")
    ));
    world.advance(9 * MINUTE + 5 * SECOND);
    Receiver.respond("shop", Response::Hold);
    f.run("monitor add shop every=5m");
    world.advance(11 * MINUTE - 5 * SECOND);
    assert_eq!(minutes(&mut f, "shop", "30d"), [9, 11, 0]);
    assert_eq!(
        uptime(&mut f, "shop", "30d").percent.map(f64::floor),
        Some(45.0)
    );

    // The state at the start of a span comes from an earlier change.
    let recent = uptime(&mut f, "shop", "5m");
    assert_eq!(recent.percent, Some(0.0));
    assert!(recent.bars.iter().all(|bar| bar.down_s == 10));
    assert_eq!(f.operator.call("monitors span=91d").code(), "bad-argument");
}

fn maintenance_and_downtime_count_as_neither(world: &World) {
    let mut f = Fixture::start(world.hub());
    f.run(r#"monitor add home.nas expect="== online""#);
    world.fast_forward(5 * MINUTE);
    assert_eq!(uptime(&mut f, "home.nas", "1d").percent, None);
    f.reading(world, "home/nas", "online");
    world.fast_forward(10 * MINUTE);

    f.run("silence home.> 20m");
    f.run("silence home.nas 1h");
    f.reading(world, "home/nas", "offline");
    assert!(f.monitor("home.nas")["maintenance_until"].is_string());
    world.fast_forward(30 * MINUTE);
    f.run("silence home.nas off");
    world.fast_forward(10 * MINUTE);

    f.hub.stop();
    world.suspend(HOUR);
    let mut f = Fixture::start(world.hub());
    f.reading(world, "home/nas", "online");
    world.fast_forward(20 * MINUTE);
    assert_eq!(minutes(&mut f, "home.nas", "1d"), [30, 10, 30]);

    // A reading that cannot be judged is no evidence.
    f.reading(world, "home/nas", "unavailable");
    world.fast_forward(20 * MINUTE);
    assert_eq!(minutes(&mut f, "home.nas", "1d"), [30, 10, 30]);
}

fn recurring_silence_counts_after_it_is_lifted(world: &World) {
    let mut f = Fixture::start(world.hub());
    f.run(r#"monitor add nas expect="== online""#);
    f.reading(world, "nas", "online");
    f.run("silence nas forever hours=2-3 tz=UTC");
    world.fast_forward(50 * HOUR + 30 * MINUTE);
    assert_eq!(minutes(&mut f, "nas", "30d"), [48 * 60, 0, 150]);
    f.run("silence nas off hours=2-3 tz=UTC");
    world.fast_forward(HOUR);
    assert_eq!(minutes(&mut f, "nas", "30d"), [49 * 60, 0, 150]);
}

fn resolving_by_hand_is_no_answer(world: &World) {
    let mut f = Fixture::start(world.hub());
    f.run("monitor add job every=1m grace=1m");
    Receiver.respond("dead", Response::Refuse);
    f.run(&format!(
        "monitor add dead probe={} every=1h for=0s",
        Receiver.url("dead")
    ));
    world.advance(5 * MINUTE);
    f.run("alert resolve dead probe");
    f.run("alert resolve job heartbeat");
    world.advance(MINUTE);
    assert!(f.monitor("dead")["last_success_at"].is_null());
    assert_eq!(minutes(&mut f, "dead", "1h"), [0, 6, 0]);
    assert_eq!(minutes(&mut f, "job", "1h"), [0, 4, 0]);
}

fn pattern_has_the_average_of_its_devices(world: &World) {
    let mut f = Fixture::start(world.hub());
    f.run(r#"monitor add z/+ expect="leak == false" warn="battery > 15""#);
    f.reading(world, "z/a", r#"{"leak":false,"battery":3}"#);
    f.reading(world, "z/b", r#"{"leak":true}"#);
    world.fast_forward(HOUR);
    assert_eq!(minutes(&mut f, "z.*", "1d"), [30, 30, 0]);
    let devices = f.monitor("z.*")["devices"].clone();
    let percents = [0, 1].map(|index| devices[index]["uptime"]["percent"].clone());
    assert_eq!(percents, [0.0, 100.0]);
}

fn changes_are_bounded(world: &World) {
    let mut f = Fixture::start(world.hub());
    f.run(r#"monitor add door expect="== shut" for=1d"#);
    f.reading(world, "door", "shut");
    let count = || world.sql("SELECT count(*) FROM monitor_change");
    let insert = format!(
        "WITH RECURSIVE n(i) AS (SELECT 1 UNION ALL SELECT i + 1 FROM n WHERE i < {MAX_STATE_CHANGES})
        INSERT INTO monitor_change SELECT 'door', (SELECT min(at_ms) FROM monitor_change) - i, i % 2 = 0
        FROM n RETURNING 1"
    );
    world.sql(&insert);
    f.reading(world, "door", "open");
    assert_eq!(count(), [MAX_STATE_CHANGES.to_string()]);

    // One old change remains, for the state at the start of the longest span.
    world.suspend(91 * 24 * HOUR);
    f.reading(world, "door", "shut");
    world.advance(5 * SECOND);
    assert_eq!(count(), ["2"]);
}
