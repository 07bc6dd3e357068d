//! The examples of docs/guides/monitors.md, with the topics and payloads of real devices.

use crate::fixture::{Fixture, NOTHING};
use hubbub_shared::clock;
use hubbub_simulation::{HOUR, MINUTE, SECOND, World, simulate};
use hubbub_tests::client::brokers::{self, Mqtt};

simulate!(
    wills_page_unless_the_device_only_restarts,
    zigbee2mqtt_pattern_pages_only_for_devices,
    zigbee2mqtt_availability_pages_for_the_device_that_is_offline,
    zigbee2mqtt_cannot_revive_a_sensor_from_its_cache,
    tasmota_pages_for_a_broken_sensor_while_another_reports,
    esphome_pages_for_a_sensor_that_sends_nan,
    shelly_tells_of_a_sensor_that_it_cannot_read,
    home_assistant_does_not_resolve_a_leak_by_losing_its_sensor,
    rtl_433_reports_each_field_on_its_own_topic,
);

const GUIDE: &str = include_str!("../../../../docs/guides/monitors.md");

/// Returns the guide's `monitor add` for `topic`, in the syntax of the text protocol.
#[track_caller]
fn example(topic: &str) -> String {
    let options = GUIDE
        .lines()
        .filter_map(|line| line.strip_prefix("hubbub monitor add ")?.split_once(" --"))
        .find_map(|(name, options)| (name.trim_matches('\'') == topic).then_some(options))
        .unwrap_or_else(|| panic!("the guide has no monitor of {topic}"));
    // The protocol takes each option once, and `and` joins conditions.
    let options = options.replace("' --expect '", " and ").replace('\'', "\"");
    let options = options.split(" --");
    let options: Vec<_> = options.map(|option| option.replacen(' ', "=", 1)).collect();
    format!("monitor add {topic} {}", options.join(" "))
}

/// Returns the channels that have unresolved alerts, sorted.
fn alerting(f: &mut Fixture) -> Vec<String> {
    let alerts = f.unresolved();
    let names = alerts.iter().filter_map(|alert| alert.split(' ').next());
    let mut channels: Vec<_> = names.map(str::to_owned).collect();
    channels.dedup();
    channels
}

/// Connects with MQTT 5 and a retained will, and publishes `birth` to the will's topic.
fn connect(f: &Fixture, topic: &str, birth: &str, will: &str) -> Mqtt {
    let mut device = Mqtt {
        socket: f.hub.socket(),
        session_present: false,
        code: 0,
    };
    // The version, the flags Will Retain, Will and Clean Start, no keep-alive, and no properties.
    let header = [5, 0x26, 0, 0, 0];
    let no_will_properties = [0];
    device.socket.send(brokers::packet(
        0x10,
        &[
            &brokers::text("MQTT"),
            &header,
            &brokers::text("device"),
            &no_will_properties,
            &brokers::text(topic),
            &brokers::text(will),
        ],
    ));
    device.expect(0x20);
    assert!(device.publish(topic, birth, true) < 0x80);
    device
}

fn wills_page_unless_the_device_only_restarts(world: &World) {
    let mut f = Fixture::start(world.hub());
    // The monitor, the topic, and the payloads of the birth message and the will.
    let devices = [
        // https://github.com/Koenkk/zigbee2mqtt/blob/master/lib/mqtt.ts
        (
            "zigbee2mqtt/bridge/state",
            "zigbee2mqtt/bridge/state",
            r#"{"state":"online"}"#,
            r#"{"state":"offline"}"#,
        ),
        // https://github.com/arendst/Tasmota/blob/development/tasmota/my_user_config.h
        ("tele/+/LWT", "tele/freezer/LWT", "Online", "Offline"),
        // https://github.com/esphome/esphome/blob/dev/esphome/components/mqtt/__init__.py
        ("cellar/status", "cellar/status", "online", "offline"),
        // https://shelly-api-docs.shelly.cloud/gen2/0.14/ComponentsAndServices/Mqtt/
        (
            "shelly-boiler/online",
            "shelly-boiler/online",
            "true",
            "false",
        ),
        // https://github.com/merbanan/rtl_433/blob/master/src/output_mqtt.c
        (
            "rtl_433/+/availability",
            "rtl_433/pi/availability",
            "online",
            "offline",
        ),
    ];
    for (monitor, topic, birth, will) in devices {
        f.run(&example(monitor));
        drop(connect(&f, topic, birth, will));
        world.fast_forward(MINUTE);
        let device = connect(&f, topic, birth, will);
        world.fast_forward(3 * MINUTE);
        assert_eq!(f.unresolved(), NOTHING, "{topic}");

        drop(device);
        world.fast_forward(3 * MINUTE);
        assert_eq!(alerting(&mut f), [topic.replace('/', ".")]);

        connect(&f, topic, birth, will).disconnect();
        world.fast_forward(2 * MINUTE);
        assert_eq!(f.unresolved(), NOTHING, "{topic}");
    }
}

/// Publishes what Zigbee2MQTT and its clients do besides the state of sensors. See
/// <https://github.com/Koenkk/zigbee2mqtt/blob/master/lib/types/api.ts>, and `bridge.ts`,
/// `availability.ts` and `publish.ts` in `lib/extension`. Long payloads are shortened.
fn publish_zigbee2mqtt_chatter(f: &Fixture, world: &World) {
    for (topic, payload) in [
        ("bridge/state", r#"{"state":"online"}"#),
        ("bridge/info", r#"{"permit_join":false,"version":"2.15.0"}"#),
        (
            "bridge/devices",
            r#"[{"friendly_name":"cellar/leak","power_source":"Battery"}]"#,
        ),
        ("bridge/groups", "[]"),
        (
            "bridge/logging",
            r#"{"level":"info","message":"Connected","namespace":"z2m"}"#,
        ),
        (
            "bridge/health",
            r#"{"response_time":1767225600000,"devices":{}}"#,
        ),
        ("bridge/request/permit_join", r#"{"time":254}"#),
        (
            "bridge/response/permit_join",
            r#"{"data":{"time":254},"status":"ok"}"#,
        ),
        ("cellar/leak/availability", r#"{"state":"online"}"#),
        (
            "lamp",
            r#"{"brightness":254,"linkquality":120,"state":"OFF"}"#,
        ),
        ("lamp/availability", r#"{"state":"online"}"#),
        ("lamp/set", r#"{"state":"ON"}"#),
        ("lamp/set/state", "ON"),
        ("lamp/get", r#"{"state":""}"#),
        ("remote/action", "single"),
        // A request for a sensor's battery level names the field.
        ("cellar/leak/get", r#"{"battery":""}"#),
        // Renaming a device clears its old topics.
        ("0x00158d0001a2b3c4", ""),
        ("0x00158d0001a2b3c4/availability", ""),
    ] {
        f.reading(world, &format!("zigbee2mqtt/{topic}"), payload);
    }
}

/// <https://www.zigbee2mqtt.io/devices/SJCGQ11LM.html>
fn zigbee2mqtt_pattern_pages_only_for_devices(world: &World) {
    let mut f = Fixture::start(world.hub());
    f.run(&format!("{} every=1h", example("zigbee2mqtt/#")));
    f.run(&example("zigbee2mqtt/bridge/state"));
    f.run(&example("zigbee2mqtt/+/availability"));
    let report = |f: &Fixture, battery: u8, leak: bool| {
        let state = format!(
            r#"{{"battery":{battery},"battery_low":false,"linkquality":87,"water_leak":{leak}}}"#
        );
        f.reading(world, "zigbee2mqtt/cellar/leak", &state);
    };

    publish_zigbee2mqtt_chatter(&f, world);
    for _ in 0..4 {
        report(&f, 100, false);
        world.fast_forward(50 * MINUTE);
    }
    assert_eq!(f.unresolved(), NOTHING);

    report(&f, 9, true);
    let alerts = [
        "zigbee2mqtt.cellar.leak battery-should-be-above-15",
        "zigbee2mqtt.cellar.leak water_leak-should-be-false",
    ];
    assert_eq!(f.unresolved(), alerts);
    report(&f, 100, false);
    world.fast_forward(2 * MINUTE);
    assert_eq!(f.unresolved(), NOTHING);

    world.fast_forward(2 * HOUR);
    assert_eq!(alerting(&mut f), ["zigbee2mqtt.cellar.leak"]);
}

/// <https://github.com/Koenkk/zigbee2mqtt/blob/master/lib/extension/availability.ts>
fn zigbee2mqtt_availability_pages_for_the_device_that_is_offline(world: &World) {
    let mut f = Fixture::start(world.hub());
    let monitor = example("zigbee2mqtt/+/availability");
    f.run(&monitor);
    f.run(&monitor.replace("+/", "+/+/"));
    publish_zigbee2mqtt_chatter(&f, world);
    world.fast_forward(2 * HOUR);
    assert_eq!(f.unresolved(), NOTHING);

    for device in ["cellar/leak", "lamp"] {
        let topic = format!("zigbee2mqtt/{device}/availability");
        f.reading(world, &topic, r#"{"state":"offline"}"#);
    }
    world.fast_forward(11 * MINUTE);
    let channels = [
        "zigbee2mqtt.cellar.leak.availability",
        "zigbee2mqtt.lamp.availability",
    ];
    assert_eq!(alerting(&mut f), channels);
}

/// `formatDate` in <https://github.com/Koenkk/zigbee2mqtt/blob/master/lib/util/utils.ts> writes
/// `last_seen`, and `lib/controller.ts` publishes the cached states at each start.
fn zigbee2mqtt_cannot_revive_a_sensor_from_its_cache(world: &World) {
    let mut f = Fixture::start(world.hub());
    let monitor = example("zigbee2mqtt/freezer");
    let now = clock::local().to_utc();
    // The values of the option, in the order of their channels.
    let formats = [
        ("ISO_8601", now.format(r#""%FT%T%.3fZ""#)),
        ("ISO_8601_local", (now + HOUR).format(r#""%FT%T+01:00""#)),
        ("epoch", now.format("%s%3f")),
    ];
    for (name, _) in &formats {
        f.run(&monitor.replace("freezer", name));
    }
    let publish_states = |f: &Fixture| {
        for (name, last_seen) in &formats {
            let state = format!(r#"{{"last_seen":{last_seen},"temperature":-18.4}}"#);
            f.reading(world, &format!("zigbee2mqtt/{name}"), &state);
        }
    };

    for _ in 0..2 {
        publish_states(&f);
        world.fast_forward(55 * MINUTE);
    }
    assert_eq!(f.unresolved(), NOTHING);
    world.fast_forward(15 * MINUTE);
    let channels = formats
        .each_ref()
        .map(|(name, _)| format!("zigbee2mqtt.{name}"));
    assert_eq!(alerting(&mut f), channels);

    publish_states(&f);
    world.fast_forward(2 * MINUTE);
    assert_eq!(alerting(&mut f), channels);
}

/// `Ds18x20Show` omits a sensor that does not answer; see
/// <https://github.com/arendst/Tasmota/blob/development/tasmota/tasmota_xsns_sensor/xsns_05_ds18x20.ino>.
/// `lib/default/Ext-printf` writes NaN as `null`.
fn tasmota_pages_for_a_broken_sensor_while_another_reports(world: &World) {
    let mut f = Fixture::start(world.hub());
    f.run(&example("tele/freezer/SENSOR"));
    let report = |f: &Fixture, temperature: Option<&str>, periods: u32| {
        let thermometer = temperature.map_or(String::new(), |value| {
            format!(r#""DS18B20":{{"Id":"0316A279C254","Temperature":{value}}},"#)
        });
        let room = r#""AM2301":{"Temperature":21.3,"Humidity":48.0,"DewPoint":9.8}"#;
        let sensors =
            format!(r#"{{"Time":"2027-01-09T10:40:13",{thermometer}{room},"TempUnit":"C"}}"#);
        for _ in 0..periods {
            f.reading(world, "tele/freezer/SENSOR", &sensors);
            world.fast_forward(5 * MINUTE);
        }
    };

    for fault in [Some("-9.5"), Some("null"), None] {
        report(&f, Some("-18.4"), 3);
        assert_eq!(f.unresolved(), NOTHING, "before {fault:?}");
        report(&f, fault, 3);
        assert_eq!(alerting(&mut f), ["tele.freezer.SENSOR"], "{fault:?}");
    }
}

/// `publish_float_` writes NaN as `nan`, or as `None` with the option `publish_nan_as_none`; see
/// <https://github.com/esphome/esphome/blob/dev/esphome/components/mqtt/mqtt_component.cpp>.
fn esphome_pages_for_a_sensor_that_sends_nan(world: &World) {
    const TOPIC: &str = "cellar/sensor/humidity/state";
    let mut f = Fixture::start(world.hub());
    f.run(&example(TOPIC));
    let report = |f: &Fixture, value: &str, minutes: u32| {
        for _ in 0..minutes {
            f.reading(world, TOPIC, value);
            world.fast_forward(MINUTE);
        }
    };

    for fault in ["82.5", "nan", "None"] {
        report(&f, "55.0", 5);
        report(&f, "nan", 1);
        report(&f, "55.0", 1);
        assert_eq!(f.unresolved(), NOTHING, "before {fault}");
        report(&f, fault, 11);
        assert_eq!(alerting(&mut f), [TOPIC.replace('/', ".")], "{fault}");
    }
}

/// <https://shelly-api-docs.shelly.cloud/gen2/ComponentsAndServices/Temperature/>
fn shelly_tells_of_a_sensor_that_it_cannot_read(world: &World) {
    const TOPIC: &str = "shelly-boiler/status/temperature:100";
    let mut f = Fixture::start(world.hub());
    f.run(&example(TOPIC));

    f.reading(world, TOPIC, r#"{"id":100,"tC":38.2,"tF":100.8}"#);
    assert_eq!(f.unresolved().len(), 1);
    f.reading(world, TOPIC, r#"{"id":100,"tC":55.0,"tF":131.0}"#);
    world.fast_forward(2 * HOUR);
    assert_eq!(f.unresolved(), NOTHING);

    // The status is sent only when it changes.
    f.reading(
        world,
        TOPIC,
        r#"{"id":100,"tC":null,"tF":null,"errors":["read"]}"#,
    );
    world.fast_forward(59 * MINUTE);
    assert_eq!(f.unresolved(), NOTHING);
    world.fast_forward(3 * MINUTE);
    assert_eq!(f.run("alerts")["alerts"][0]["priority"], 3);
}

/// <https://github.com/home-assistant/core/blob/dev/homeassistant/components/mqtt_statestream/__init__.py>
fn home_assistant_does_not_resolve_a_leak_by_losing_its_sensor(world: &World) {
    const TOPIC: &str = "ha/binary_sensor/cellar_leak/state";
    let mut f = Fixture::start(world.hub());
    f.run(&example(TOPIC));

    for (state, alerts) in [
        ("off", 0),
        ("unavailable", 0),
        ("unknown", 0),
        ("on", 1),
        ("unavailable", 1),
        ("unknown", 1),
        ("off", 0),
    ] {
        f.reading(world, TOPIC, state);
        world.fast_forward(2 * MINUTE);
        assert_eq!(f.unresolved().len(), alerts, "{state}");
    }
}

/// <https://github.com/merbanan/rtl_433/blob/master/src/output_mqtt.c>, and the sensor of
/// its page on operation.
fn rtl_433_reports_each_field_on_its_own_topic(world: &World) {
    let mut f = Fixture::start(world.hub());
    let topic = |field: &str| format!("rtl_433/pi/devices/Nexus-TH/2/42/{field}");
    let channels = ["battery_ok", "temperature_C"].map(|field| topic(field).replace('/', "."));
    f.run(&example(&topic("temperature_C")));
    f.run(&example(&topic("battery_ok")));
    let report = |f: &Fixture, temperature: &str, battery_ok: &str| {
        f.reading(world, &topic("battery_ok"), battery_ok);
        f.reading(world, &topic("temperature_C"), temperature);
        world.advance(2 * SECOND);
    };

    report(&f, "20.5", "1");
    assert_eq!(f.unresolved(), NOTHING);
    report(&f, "-2", "0");
    assert_eq!(alerting(&mut f), channels);
}
