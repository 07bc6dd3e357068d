//! Readings without a usable value, and values that grow old.

use crate::fixture::{Fixture, NOTHING, text};
use hubbub_shared::clock;
use hubbub_simulation::{DAY, HOUR, MINUTE, Receiver, SECOND, World, simulate};
use hubbub_tests::client::http;
use serde_json::json;

simulate!(
    blind_conditions_notify_once_also_across_downtime,
    later_blind_condition_is_not_hidden_by_the_first,
    stored_condition_that_can_hardly_fail_is_blind,
    partial_updates_are_normal,
    longer_schedule_extends_the_hour,
    each_expectation_has_its_own_deadline,
    pattern_minds_only_the_devices_that_have_had_a_value,
    device_keeps_its_schedule_when_the_pattern_gets_other_conditions,
    new_limit_does_not_revive_a_dead_sensor,
    blind_warning_of_a_probe_does_not_quote_the_body,
    value_ages_between_readings,
    long_body_is_judged_although_it_becomes_a_file,
);

fn blind_conditions_notify_once_also_across_downtime(world: &World) {
    let mut f = Fixture::start(world.hub());
    let [hook, later] = f.escalation("freezer", "", [("0s", "hook"), ("10m", "later")]);
    f.run(r#"monitor add freezer expect="> -30 and < -15""#);
    f.reading(world, "freezer", "-18");
    f.reading(world, "freezer", "nan");
    assert_eq!(f.monitor_state("freezer"), "no-data");
    f.hub.stop();
    world.suspend(59 * MINUTE);
    f = Fixture::start(world.hub());
    f.reading(world, "freezer", "nan");
    assert_eq!(f.unresolved(), NOTHING);

    world.advance(MINUTE);
    let alert = f.alert("freezer", "no-data");
    assert_eq!(alert["priority"], 3);
    assert!(text(&alert["text"]).contains("'< -15': the reading is nan"));
    world.fast_forward(3 * HOUR);
    assert_eq!([&hook, &later].map(|hook| f.sent(hook).len()), [1, 0]);
    assert_eq!(f.alert("freezer", "no-data")["paging"], "notified");

    f.run("alert resolve freezer no-data");
    f.reading(world, "freezer", "nan");
    world.fast_forward(2 * HOUR);
    assert_eq!(f.unresolved(), NOTHING);
    assert_eq!(f.monitor_state("freezer"), "no-data");
    f.reading(world, "freezer", "-18");
    assert_eq!(f.monitor_state("freezer"), "up");
}

fn stored_condition_that_can_hardly_fail_is_blind(world: &World) {
    let mut f = Fixture::start(world.hub());
    Receiver.set_body("shop", "error: no database");
    let url = Receiver.url("shop");
    f.run(&format!(
        r#"monitor add shop probe={url} expect="body != 0""#
    ));
    f.run(r#"monitor add pump expect="state != 0""#);
    f.run(r#"monitor add room expect="name == 0""#);
    f.reading(world, "pump", r#"{"state":1}"#);
    f.hub.stop();
    // An earlier release has accepted these conditions.
    for (channel, limit) in [("shop", "error"), ("pump", "error,fault"), ("room", "a,b")] {
        world.sql(&format!(
            "UPDATE monitor SET criteria = replace(criteria, '= 0', '= {limit}')
            WHERE channel = '{channel}'"
        ));
    }

    f = Fixture::start(world.hub());
    assert_eq!(f.monitor_state("pump"), "no-data");
    for _ in 0..2 {
        f.reading(world, "pump", r#"{"state":"error"}"#);
        f.reading(world, "room", r#"{"name":"a,b"}"#);
        let states = ["shop", "pump", "room"].map(|channel| f.monitor_state(channel));
        assert_eq!(states, ["no-data", "no-data", "up"]);
        world.advance(31 * MINUTE);
    }
    assert_eq!(f.unresolved(), ["pump no-data", "shop no-data"]);
    assert!(text(&f.alert("shop", "no-data")["text"]).contains("body not contains TEXT"));

    f.run(r#"monitor add pump expect="state != error and state != fault""#);
    f.reading(world, "pump", r#"{"state":"idle"}"#);
    assert_eq!(f.monitor_state("pump"), "up");
    assert_eq!(f.unresolved(), ["shop no-data"]);
}

fn later_blind_condition_is_not_hidden_by_the_first(world: &World) {
    let mut f = Fixture::start(world.hub());
    let hook = f.pager("freezer", "hook", "");
    f.run(r#"monitor add freezer expect="temp < -15" warn="batery > 15""#);
    f.reading(world, "freezer", r#"{"temp":-18,"battery":80}"#);
    world.fast_forward(HOUR);
    let typo = r#"No usable value for 'batery > 15': the reading is {"temp":-18,"battery":80}"#;
    assert_eq!(f.alert("freezer", "no-data")["text"], typo);

    f.reading(world, "freezer", r#"{"temp":null,"battery":80}"#);
    world.fast_forward(HOUR + MINUTE);
    assert!(text(&f.alert("freezer", "no-data")["text"]).ends_with("temp is null"));
    assert_eq!(f.sent(&hook).len(), 2);

    f.run(r#"monitor add freezer warn="battery > 15""#);
    world.advance(SECOND);
    assert_eq!(f.unresolved(), ["freezer no-data"]);
    f.reading(world, "freezer", r#"{"temp":-18}"#);
    world.advance(3 * SECOND);
    assert_eq!(f.unresolved(), NOTHING);
}

fn partial_updates_are_normal(world: &World) {
    let mut f = Fixture::start(world.hub());
    f.run(r#"monitor add sink expect="leak == false" warn="battery > 15""#);
    f.run(r#"monitor add remote every=1h warn="battery > 15""#);
    for channel in ["sink", "remote"] {
        for reading in [r#"{"leak":false}"#, r#"{"battery":80}"#] {
            f.reading(world, channel, reading);
        }
    }
    for _ in 0..4 {
        world.fast_forward(50 * MINUTE);
        for channel in ["sink", "remote"] {
            f.reading(world, channel, r#"{"linkquality":40}"#);
            assert_eq!(f.monitor_state(channel), "up");
        }
    }
    assert_eq!(world.sql("SELECT count(*) FROM alert"), ["0"]);
}

fn longer_schedule_extends_the_hour(world: &World) {
    let mut f = Fixture::start(world.hub());
    f.run(r#"monitor add meter every=3h grace=1m warn="battery > 15""#);
    for expected in [&[][..], &["meter no-data"]] {
        f.reading(world, "meter", r#"{"battery":null}"#);
        world.fast_forward(2 * HOUR);
        assert_eq!(f.unresolved(), expected);
    }
}

fn each_expectation_has_its_own_deadline(world: &World) {
    let mut f = Fixture::start(world.hub());
    let hook = f.pager("room", "hook", "");
    // Committed readings take another path than those that are saved later.
    for keep in ["none", "1d"] {
        f.run(r#"monitor add room expect="temp < 30 and co2 < 900" every=1m grace=10s"#);
        f.run(&format!("create room keep={keep}"));
        let mut send = |readings: &[&str]| {
            for reading in readings {
                f.reading(world, "room", reading);
                world.advance(25 * SECOND);
            }
            f.sent(&hook)
        };
        let [temp, co2] = [r#"{"temp":20}"#, r#"{"co2":400}"#];
        assert_eq!(send(&[temp, co2, temp, co2, temp, co2]), NOTHING);
        let page = "alert.opened No usable value for temp for over 70 seconds";
        assert_eq!(send(&[co2; 4]), [page]);
        // When one field returns and the other has stopped, that is still the same incident.
        assert_eq!(send(&["{}", "{}", "{}", temp, temp]), NOTHING);
        assert_eq!(send(&[co2]).len(), 1);
        f.reading(world, "room", r#"{"temp":20,"co2":400}"#);
        assert_eq!(f.monitor_state("room"), "up");
    }
}

fn pattern_minds_only_the_devices_that_have_had_a_value(world: &World) {
    let mut f = Fixture::start(world.hub());
    f.run(r#"monitor add home.> warn="battery > 15" every=1d"#);
    f.run(r#"monitor add home.*.availability expect="state == online""#);
    f.reading(world, "home/bridge/info", r#"{"version":"2.6.0"}"#);
    f.reading(world, "home/plug", r#"{"battery":null}"#);
    f.reading(world, "home/door/availability", r#"{"state":"online"}"#);
    f.reading(world, "home/door", r#"{"battery":80}"#);
    world.fast_forward_roughly(2 * DAY);
    assert_eq!(f.unresolved(), ["home.door heartbeat"]);
}

fn device_keeps_its_schedule_when_the_pattern_gets_other_conditions(world: &World) {
    let mut f = Fixture::start(world.hub());
    f.run(r#"monitor add home.* expect="leak == false" every=10s grace=1s"#);
    f.reading(world, "home/sink", r#"{"leak":false}"#);
    world.advance(15 * SECOND);
    f.run(r#"monitor add home.* expect="water_leak == false""#);
    world.advance(5 * SECOND);
    assert_eq!(f.unresolved(), ["home.sink heartbeat"]);
}

fn new_limit_does_not_revive_a_dead_sensor(world: &World) {
    let mut f = Fixture::start(world.hub());
    let hook = f.pager(">", "hook", "repeat=1d");
    f.run(r#"monitor add room.* expect="t < 5" every=10m"#);
    f.run(r#"monitor add cellar expect="t < 5""#);
    let send = |f: &Fixture, reading| {
        for topic in ["room/a", "cellar"] {
            f.reading(world, topic, reading);
        }
    };
    send(&f, r#"{"t":1}"#);
    send(&f, r#"{"t":null}"#);
    world.fast_forward(HOUR + MINUTE);
    assert_eq!(f.sent(&hook).len(), 2);

    for monitor in ["room.*", "cellar"] {
        f.run(&format!(r#"monitor add {monitor} expect="t < 6""#));
    }
    send(&f, r#"{"t":null}"#);
    world.fast_forward(2 * HOUR);
    assert_eq!(f.unresolved(), ["cellar no-data", "room.a heartbeat"]);
    assert_eq!(f.sent(&hook), NOTHING);
    send(&f, r#"{"t":1}"#);
    world.advance(3 * SECOND);
    assert_eq!(f.unresolved(), NOTHING);
}

fn blind_warning_of_a_probe_does_not_quote_the_body(world: &World) {
    let mut f = Fixture::start(world.hub());
    Receiver.set_body("api", r#"{"secret":"4711"}"#);
    let url = Receiver.url("api");
    f.run(&format!(
        r#"monitor add api probe={url} every=10m warn="body.queue < 9""#
    ));
    // In a longer step, the probe would miss its checks.
    for _ in 0..31 {
        world.fast_forward(2 * MINUTE);
    }
    let problem = "The answer has no usable value for 'body.queue < 9'";
    assert_eq!(f.alert("api", "no-data")["text"], problem);
    assert_eq!(f.unresolved(), ["api no-data"]);
}

fn value_ages_between_readings(world: &World) {
    let mut f = Fixture::start(world.hub());
    f.run(r#"monitor add backup expect="age(done) < 1h""#);
    let report = |f: &Fixture| {
        let reading = json!({"done": clock::timestamp().unix_ms() / 1000 - 600});
        f.reading(world, "backup", &reading.to_string());
    };
    for _ in 0..3 {
        report(&f);
        world.fast_forward(49 * MINUTE);
        assert_eq!(f.monitor_state("backup"), "up");
    }
    world.advance(MINUTE + SECOND);
    let alert = f.alert("backup", "age(done)-should-be-below-1h");
    assert!(text(&alert["text"]).starts_with("done is more than 1h old: "));
    report(&f);
    world.advance(3 * SECOND);
    assert_eq!(f.unresolved(), NOTHING);

    // A device cannot report to a hub that is down.
    f.hub.stop();
    world.suspend(2 * HOUR);
    f = Fixture::start(world.hub());
    world.advance(MINUTE);
    assert_eq!(f.unresolved(), NOTHING);
    world.advance(MINUTE + SECOND);
    assert_eq!(f.unresolved().len(), 1);
}

fn long_body_is_judged_although_it_becomes_a_file(world: &World) {
    let mut f = Fixture::start(world.hub());
    f.run(r#"monitor add nas expect="failed == 0""#);
    f.run(r#"monitor add log expect="not contains ERROR""#);
    for (channel, start, padding, state) in [
        ("nas", r#"{"failed":0"#, 40_000, "up"),
        ("nas", r#"{"failed":2"#, 40_000, "down"),
        ("log", "fine", 40_000, "up"),
        ("log", "fine", 400_000, "no-data"),
        ("log", "ERROR", 400_000, "down"),
    ] {
        let body = format!("{start}{}}}", " ".repeat(padding));
        let length = body.len();
        let mut socket = f.hub.socket();
        socket.send(format!(
            "POST /{channel} HTTP/1.0\r\nContent-Length: {length}\r\n\r\n{body}"
        ));
        http::head(&mut socket);
        world.advance(3 * SECOND);
        assert_eq!(f.monitor_state(channel), state, "{start} {padding}");
    }
}
