//! The cost of many patterns, and of patterns with many devices.

use crate::fixture::{Fixture, text};
use hubbub_shared::protocol::uptime::Uptime;
use hubbub_simulation::{SECOND, World, simulate};
use hubbub_tests::Encoding;
use serde_json::{Value, json};
use std::ops::Range;

simulate!(
    list_reads_only_the_devices_that_it_shows_or_that_have_changed,
    change_of_a_pattern_does_not_read_the_others,
    row_of_a_pattern_follows_its_devices,
    sample_of_channels_has_all_those_of_people,
);

fn report(world: &World, f: &Fixture, devices: Range<usize>, data: &str) {
    let mut device = f.hub.client(Encoding::Json);
    for index in devices {
        let channel = format!("meters.unit{index}");
        let publish = json!({ "op": "publish", "channel": channel, "data": data });
        device.call_json(publish).ok();
    }
    world.advance(5 * SECOND);
}

fn list_reads_only_the_devices_that_it_shows_or_that_have_changed(world: &World) {
    let mut f = Fixture::start(world.hub());
    f.run(r#"monitor add meters.* expect="< 5" every=1h"#);
    report(world, &f, 0..300, "1");
    let holds = |list: &Value| list["monitors"][0]["conditions"][0]["holds"].clone();
    assert_eq!(holds(&f.run("monitors")), true);

    report(world, &f, 0..300, "1");
    report(world, &f, 299..301, "9");
    let mut list = Value::Null;
    let rows = world.rows_read(|| list = f.run("monitors"));
    assert!(rows < 60, "{rows} rows");
    let row = &list["monitors"][0];
    assert_eq!(row["state"], "down");
    assert_eq!(row["device_count"], 301);
    assert_eq!(holds(&list), false);
    assert_eq!(row["devices"][1]["channel"], "meters.unit300");

    report(world, &f, 0..100, "9");
    let list = f.run("monitors");
    assert_eq!(list["monitors"][0]["problem"], "102 devices are down");

    for index in (0..100).chain(299..301) {
        f.run(&format!("silence meters.unit{index} 1h"));
    }
    let row = &f.run("monitors")["monitors"][0];
    assert_eq!(
        (&row["state"], &row["problem"]),
        (&json!("up"), &Value::Null)
    );
}

fn change_of_a_pattern_does_not_read_the_others(world: &World) {
    let mut f = Fixture::start(world.hub());
    for index in 0..100 {
        f.run(&format!(r#"monitor add site{index}.* expect="< 5""#));
    }
    for change in [r#"add depot.* expect="< 5""#, "delete depot.*"] {
        let rows = world.rows_read(|| drop(f.run(&format!("monitor {change}"))));
        assert!(rows < 100, "{change}: {rows} rows");
    }
}

/// Compares the list with the reply to `monitor add`, which loads all devices, while another server
/// changes them at random.
fn row_of_a_pattern_follows_its_devices(world: &World) {
    const ADD: &str = r#"monitor add meters.* expect="x < 5" warn="y < 5" every=40s grace=20s"#;
    let mut f = Fixture::start(world.hub());
    let mut beta = Fixture::start(world.hub_named("beta"));
    f.run(&format!("{ADD} for=10s"));
    report(world, &beta, 0..30, r#"{"x":1}"#);

    let mut random = fastrand::Rng::with_seed(1);
    for _ in 0..80 {
        let first = random.usize(..30);
        let channel = format!("meters.unit{first}");
        let devices = first..first + random.usize(1..4);
        match random.u8(..16) {
            0 => drop(beta.operator.call(&format!("monitor forget {channel}"))),
            1 => drop(beta.run(&format!("silence {channel} 30s"))),
            2 => drop(beta.run("silence meters.* 15s")),
            3 => report(world, &beta, devices, r#"{"x":"unknown"}"#),
            4 | 5 => report(world, &beta, devices, r#"{"x":9}"#),
            6 => report(world, &beta, devices, r#"{"x":1,"y":9}"#),
            7..10 => report(world, &beta, 0..30, r#"{"x":1,"y":1}"#),
            _ => world.advance(random.u32(..15) * SECOND),
        }
        world.advance(SECOND);

        let mut row = f.run("monitors span=5m")["monitors"][0].clone();
        let expected = &f.run(&format!("{ADD} dry_run=validate"))["monitor"];
        for device in row
            .get_mut("devices")
            .and_then(Value::as_array_mut)
            .into_iter()
            .flatten()
        {
            device.as_object_mut().unwrap().remove("uptime");
        }
        row.as_object_mut().unwrap().remove("uptime");
        assert_eq!(row, *expected);
        check_average(&f.run("monitors meters.* span=5m")["monitors"][0]);
    }
}

#[track_caller]
fn check_average(pattern: &Value) {
    let seconds = |monitor: &Value| {
        let uptime: Uptime = serde_json::from_value(monitor["uptime"].clone()).unwrap();
        let bars = uptime.bars.iter();
        Vec::from_iter(bars.flat_map(|bar| [bar.up_s, bar.down_s, bar.maintenance_s]))
    };
    let devices = Vec::from_iter(pattern["devices"].as_array().unwrap().iter().map(seconds));
    for (index, average) in seconds(pattern).into_iter().enumerate() {
        let total: u64 = devices.iter().map(|device| device[index]).sum();
        let expected = total.div_ceil(devices.len() as u64);
        assert!(average.abs_diff(expected) <= 1, "{pattern}");
    }
}

fn sample_of_channels_has_all_those_of_people(world: &World) {
    let mut f = Fixture::start(world.hub());
    report(world, &f, 0..5, "1");
    f.run("create team.ops Who is on call");
    f.run("create uploads");

    let mut client = f.hub.client(Encoding::Json);
    let reply = client.call_json(json!({ "op": "channels", "sample": 2 }));
    let list = reply.json();
    let rows = list["channels"].as_array().unwrap().iter();
    let names = Vec::from_iter(rows.map(|row| text(&row["name"])));
    assert_eq!(names, ["meters.unit0", "team.ops", "uploads"]);
    assert_eq!(list["omitted"], 4);
}
