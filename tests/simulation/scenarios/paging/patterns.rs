//! Monitors of patterns.

use crate::fixture::{Fixture, NOTHING, text};
use hubbub_shared::protocol::limits::MAX_MONITORS_PER_TENANT;
use hubbub_simulation::{Receiver, SECOND, World, simulate};
use serde_json::json;

simulate!(
    conditions_apply_to_the_devices_that_send_their_field,
    own_monitor_replaces_only_the_schedule,
    owner_can_exclude_and_forget_devices,
    private_channels_are_not_covered,
    admins_learn_of_a_device_that_is_left_out,
    pattern_changes_neither_the_reports_nor_the_kind_of_other_monitors,
    device_without_a_usable_value_is_not_up,
    pattern_starts_from_the_latest_readings,
    member_has_few_conditions_on_patterns_and_admins_learn_of_them,
);

const ZIGBEE: &str = r#"monitor add z2m/+ expect="leak == false" warn="battery > 15""#;

fn conditions_apply_to_the_devices_that_send_their_field(world: &World) {
    let mut f = Fixture::start(world.hub());
    let beta = Fixture::start(world.hub_named("beta"));
    // The channel exists before its pattern.
    beta.reading(world, "z2m/sink", r#"{"leak":false}"#);
    f.run(&format!("{ZIGBEE} every=20s grace=1s"));
    f.run("create z2m.durable keep=1d");

    f.reading(world, "z2m/lamp", r#"{"state":"ON"}"#);
    beta.reading(world, "z2m/sink", r#"{"leak":false}"#);
    assert!(f.monitor("z2m.lamp").is_null());
    assert_eq!(f.monitor_state("z2m.*"), "no-data");

    beta.reading(world, "z2m/sink", r#"{"leak":true,"battery":90}"#);
    f.reading(world, "z2m/durable", r#"{"battery":3}"#);
    f.reading(world, "z2m/bridge/state", r#"{"leak":true}"#);
    let alerts = [
        "z2m.durable battery-should-be-above-15",
        "z2m.sink leak-should-be-false",
    ];
    assert_eq!(f.unresolved(), alerts);

    let list = f.run("monitors");
    let [row] = &list["monitors"].as_array().unwrap()[..] else {
        panic!("{list}");
    };
    assert_eq!(
        (&row["state"], &row["device_count"]),
        (&json!("down"), &json!(2))
    );
    let devices = row["devices"].as_array().unwrap().iter();
    let names: Vec<_> = devices.map(|device| text(&device["channel"])).collect();
    assert_eq!(names, ["z2m.sink", "z2m.durable"]);
    assert_eq!(f.monitor("z2m/+")["devices"].as_array().unwrap().len(), 2);

    // An alert does not make the readings of a device commits.
    let durable = "SELECT name FROM channel WHERE is_durable AND name LIKE 'z2m%'";
    assert_eq!(world.sql(durable), ["z2m.durable"]);

    world.advance(22 * SECOND);
    assert_eq!(f.unresolved().len(), 4);
    f.run("monitor delete z2m/+");
    world.advance(2 * SECOND);
    assert_eq!(f.unresolved(), NOTHING);
    assert_eq!(world.sql("SELECT count(*) FROM monitor"), ["0"]);
}

fn own_monitor_replaces_only_the_schedule(world: &World) {
    let mut f = Fixture::start(world.hub());
    f.run(&format!("{ZIGBEE} every=10s grace=1s"));
    f.run("monitor add z2m.rare every=1d kind=ping");
    f.run(r#"monitor add z2m/fussy warn="battery > 50""#);
    for topic in ["z2m/rare", "z2m/fussy"] {
        f.reading(world, topic, r#"{"leak":true,"battery":90}"#);
    }
    world.advance(12 * SECOND);
    let alerts = [
        "z2m.fussy heartbeat",
        "z2m.fussy leak-should-be-false",
        "z2m.rare leak-should-be-false",
    ];
    assert_eq!(f.unresolved(), alerts);

    for command in [
        "delete z2m.fussy",
        "add z2m.fussy every=10s",
        "delete z2m.rare",
    ] {
        f.run(&format!("monitor {command}"));
        world.advance(SECOND);
        assert_eq!(f.unresolved(), alerts, "{command}");
    }
    f.reading(world, "z2m/rare", r#"{"leak":false}"#);
    world.advance(2 * SECOND);
    assert_eq!(f.monitor_state("z2m.rare"), "up");
}

fn owner_can_exclude_and_forget_devices(world: &World) {
    let mut f = Fixture::with_accounts(world.hub());
    let [mut ann, mut bob] = ["ann", "bob"].map(|name| f.account(name, "role=member"));
    let mut bridge = f.account("bridge", "can=publish=z2m.>");
    let mut report_leaks = || {
        for device in ["a", "b"] {
            bridge
                .call(&format!(r#"publish z2m.{device} {{"leak":true}}"#))
                .ok();
        }
        world.advance(3 * SECOND);
    };
    ann.call(ZIGBEE).ok();
    report_leaks();

    for command in ["monitor forget z2m/a", &format!("{ZIGBEE} exclude=z2m/b")] {
        assert_eq!(bob.call(command).code(), "not-allowed");
        ann.call(command).ok();
    }
    world.advance(SECOND);
    assert_eq!(f.unresolved(), NOTHING);
    assert_eq!(f.monitor("z2m.*")["device_count"], 0);
    report_leaks();
    assert_eq!(f.unresolved(), ["z2m.a leak-should-be-false"]);
}

fn private_channels_are_not_covered(world: &World) {
    let mut f = Fixture::with_accounts(world.hub());
    let mut ann = f.account("ann", "role=member");
    let mut bob = f.account("bob", "role=member");
    ann.call("private create z2m.secret").ok();
    bob.call(ZIGBEE).ok();
    let token = f.token("ann");
    let device = hubbub_tests::client::brokers::Connect {
        token: &token,
        ..Default::default()
    };
    let mut device = device.connect_on(f.hub.socket());
    device.publish("z2m/secret", r#"{"leak":true}"#, false);
    world.advance(3 * SECOND);

    assert_eq!(world.sql("SELECT channel FROM monitor"), ["z2m.*"]);
    assert!(bob.call(ZIGBEE).json()["reading"].is_null());
}

fn admins_learn_of_a_device_that_is_left_out(world: &World) {
    let mut f = Fixture::start(world.hub());
    f.run(ZIGBEE);
    f.run(r#"monitor add other.* expect="leak == false""#);
    f.reading(world, "z2m/first", r#"{"leak":false}"#);
    // This uses up the quota of the first pattern, but not that of the second.
    world.sql(&format!(
        "UPDATE quota_usage SET used = {MAX_MONITORS_PER_TENANT}
        WHERE tenant = (SELECT tenant FROM monitor WHERE channel = 'z2m.first')"
    ));
    for topic in ["z2m/second", "other/first"] {
        f.reading(world, topic, r#"{"leak":true}"#);
    }
    assert_eq!(f.unresolved(), ["other.first leak-should-be-false"]);
    world.advance(6 * SECOND);
    let alert = f.alert("$sys.alerts", "monitor-quota");
    assert!(alert.to_string().contains("left out z2m.second"), "{alert}");

    f.run("monitor forget z2m/first");
    world.advance(6 * SECOND);
    assert_eq!(f.alert("$sys.alerts", "monitor-quota")["state"], "resolved");
}

fn pattern_changes_neither_the_reports_nor_the_kind_of_other_monitors(world: &World) {
    let mut f = Fixture::start(world.hub());
    f.run(r#"monitor add z2m.> warn="battery > 15" expect="contains e" every=1h"#);
    f.run("monitor add z2m/chatty every=2s");
    f.run(r#"monitor add z2m/broken every=2s expect="temp < 5""#);
    for topic in ["z2m/chatty", "z2m/broken", "z2m/job"] {
        f.reading(world, topic, r#"{"battery":90}"#);
    }
    for _ in 0..8 {
        f.reading(world, "z2m/chatty", r#"{"temp":1}"#);
        f.reading(world, "z2m/broken", r#"{"temp":"unavailable"}"#);
    }
    assert_eq!(f.unresolved(), ["z2m.broken heartbeat"]);
    assert_eq!(
        f.run("monitor add z2m.job every=1d")["monitor"]["kind"],
        "ping"
    );

    f.run(&format!(
        "monitor add z2m.site probe={}",
        Receiver.url("site")
    ));
    world.advance(SECOND);
    f.run("monitor delete z2m.site");
    assert!(f.monitor("z2m.site").is_null());
}

fn device_without_a_usable_value_is_not_up(world: &World) {
    let mut f = Fixture::start(world.hub());
    f.run(r#"monitor add freezer.* expect="< -15""#);
    f.run(ZIGBEE);
    f.reading(world, "freezer/a", "unavailable");
    f.reading(world, "z2m/lamp", r#"{"state":"ON"}"#);
    assert_eq!(f.monitor_state("freezer.a"), "no-data");
    assert_eq!(f.monitor("z2m.*")["device_count"], 0);
}

fn member_has_few_conditions_on_patterns_and_admins_learn_of_them(world: &World) {
    let mut f = Fixture::with_accounts(world.hub());
    let mut bob = f.account("bob", "role=member");
    let ten = Vec::from_iter((0..10).map(|limit| format!("> {limit}"))).join(" and ");
    for pattern in ["a.*", "b.*", "a.*"] {
        bob.call(&format!(r#"monitor add {pattern} expect="{ten}""#))
            .ok();
    }
    assert_eq!(bob.call("monitor add c.* every=1h").code(), "too-many");

    let reply = f.run("account delete bob").to_string();
    assert!(reply.contains("the monitor of a.*"), "{reply}");
}

fn pattern_starts_from_the_latest_readings(world: &World) {
    let mut f = Fixture::start(world.hub());
    let beta = Fixture::start(world.hub_named("beta"));
    beta.reading(world, "z2m/wet", r#"{"leak":true}"#);
    for topic in ["z2m/low", "z2m/gone"] {
        f.reading(world, topic, r#"{"battery":12}"#);
    }
    f.reading(world, "z2m/lamp", r#"{"state":"ON"}"#);
    world.advance(3 * SECOND);
    let preview = f.run(&format!("{ZIGBEE} exclude=z2m/gone dry_run=on"));
    let devices = preview["monitor"]["devices"].as_array().unwrap().iter();
    let names = Vec::from_iter(devices.map(|device| text(&device["channel"])));
    assert_eq!(names, ["z2m.low", "z2m.wet"]);
    assert_eq!(preview["monitor"]["state"], "pending");

    let added = f.run(&format!("{ZIGBEE} every=1d"));
    assert_eq!(added["monitor"]["device_count"], 3);
    world.advance(SECOND);
    assert_eq!(f.unresolved().len(), 3);

    // Neither the message that clears its topic nor a new limit brings a device back.
    f.run("monitor forget z2m/gone");
    world.advance(SECOND);
    f.reading(world, "z2m/gone", "");
    f.run(r#"monitor add z2m/+ warn="battery > 20" expect=off every=1d"#);
    world.advance(3 * SECOND);
    assert_eq!(f.unresolved(), ["z2m.low battery-should-be-above-20"]);
    assert_eq!(f.monitor("z2m.*")["device_count"], 2);
}
