//! Conditions on the readings of one channel.

use crate::fixture::{Fixture, NOTHING};
use hubbub_simulation::{DatabaseFault, MINUTE, SECOND, World, simulate};
use hubbub_tests::Encoding;
use hubbub_tests::client::brokers::Connect;
use serde_json::json;

simulate!(
    fault_must_last_and_so_must_the_recovery,
    each_condition_has_its_own_alert,
    one_bad_reading_notifies_once,
    unusable_readings_change_no_verdict_and_are_no_report,
    restart_neither_hides_a_fault_nor_pages_twice,
    will_is_a_reading_but_chat_is_not,
    adding_judges_the_latest_reading,
    changing_a_condition_resolves_its_alert,
    alert_that_is_resolved_by_hand_reopens_with_the_next_bad_reading,
    late_reading_does_not_replace_a_newer_verdict,
    commit_that_overtakes_a_reading_replaces_only_its_own_fields,
    good_readings_do_not_rewrite_the_monitor,
    conditions_need_read,
    mistakes_are_refused,
);

fn fault_must_last_and_so_must_the_recovery(world: &World) {
    let mut f = Fixture::start(world.hub());
    let hook = f.pager("freezer.temp", "hook", "");
    // Committed readings take another path than those that are saved later.
    for keep in ["none", "1d"] {
        f.run(r#"monitor add freezer/temp expect="< -15" for=3m"#);
        f.run(&format!("create freezer.temp keep={keep}"));
        // Otherwise the second alert would count as flapping.
        world.fast_forward(hubbub_simulation::HOUR);
        for (reading, state) in [("-9", "pending"), ("-18", "up"), ("-10", "pending")] {
            f.reading(world, "freezer/temp", reading);
            world.fast_forward(2 * MINUTE);
            assert_eq!(f.monitor_state("freezer.temp"), state);
        }
        f.reading(world, "freezer/temp", "-4.5");
        world.advance(58 * SECOND);
        assert_eq!(f.sent(&hook), NOTHING);
        world.advance(2 * SECOND);
        let page = "alert.opened The reading is -4.5, but should be below -15";
        assert_eq!(f.sent(&hook), [page]);

        for reading in ["-16", "-14", "-16"] {
            f.reading(world, "freezer/temp", reading);
            world.fast_forward(58 * SECOND);
            assert_eq!(f.monitor_state("freezer.temp"), "down");
        }
        world.advance(2 * SECOND);
        assert_eq!(f.monitor_state("freezer.temp"), "up");
        assert_eq!(f.sent(&hook).len(), 1);
    }
}

fn each_condition_has_its_own_alert(world: &World) {
    let mut f = Fixture::start(world.hub());
    f.run(r#"monitor add sink expect="leak == false" warn="battery > 15" priority=5"#);
    f.reading(world, "sink", r#"{"leak":false,"battery":9}"#);
    assert_eq!(f.monitor_state("sink"), "warning");
    assert_eq!(f.alert("sink", "battery-should-be-above-15")["priority"], 3);
    f.run("alert ack sink battery-should-be-above-15");

    f.reading(world, "sink", r#"{"leak":true,"battery":8}"#);
    let leak = f.alert("sink", "leak-should-be-false");
    assert_eq!(
        (&leak["state"], &leak["priority"]),
        (&json!("open"), &json!(5))
    );
    assert_eq!(f.monitor_state("sink"), "down");
    f.reading(world, "sink", r#"{"leak":false}"#);
    assert_eq!(f.unresolved(), ["sink battery-should-be-above-15"]);

    f.run(r#"monitor add sink expect="battery > 15" warn=off"#);
    world.advance(SECOND);
    assert_eq!(f.alert("sink", "battery-should-be-above-15")["priority"], 5);
}

fn one_bad_reading_notifies_once(world: &World) {
    let mut f = Fixture::start(world.hub());
    let hook = f.pager("door", "hook", "");
    f.run(r#"monitor add door expect="== closed""#);
    let mut device = f.hub.client(Encoding::Text);
    let burst = ["closed", "open", "closed"].map(|state| format!("publish door {state}"));
    device.send(&burst.join("\n"));
    world.advance(5 * SECOND);
    let text = r#"The reading is "open", but should be "closed""#;
    let expected = ["opened", "resolved"].map(|kind| format!("alert.{kind} {text}"));
    assert_eq!(f.sent(&hook), expected);

    // A device that flaps while the database is down takes bounded memory, and is not forgotten.
    world.set_database_fault(Some(DatabaseFault::Down));
    for _ in 0..50 {
        device.send(&burst.join("\n"));
        world.advance(SECOND / 10);
    }
    world.set_database_fault(None);
    world.advance(80 * SECOND);
    assert!(f.sent(&hook).starts_with(&expected));
    assert_eq!(f.monitor_state("door"), "up");
}

fn unusable_readings_change_no_verdict_and_are_no_report(world: &World) {
    let mut f = Fixture::start(world.hub());
    f.run(r#"monitor add typo expect="temp < 5 and batery > 15""#);
    f.reading(world, "typo", r#"{"temp":3,"battery":80}"#);
    assert_eq!(f.monitor_state("typo"), "no-data");
    assert_eq!(
        f.monitor("typo")["problem"],
        r#"No usable value for 'batery > 15': the reading is {"temp":3,"battery":80}"#
    );

    f.run(r#"monitor add cellar expect="< 5" every=10s grace=5s"#);
    f.reading(world, "cellar", "3");
    f.reading(world, "cellar", "unavailable");
    assert_eq!(f.monitor_state("cellar"), "no-data");
    f.reading(world, "cellar", "7");
    for _ in 0..4 {
        f.reading(world, "cellar", "unavailable");
        world.advance(4 * SECOND);
    }
    assert_eq!(
        f.unresolved(),
        ["cellar heartbeat", "cellar should-be-below-5"]
    );
    f.reading(world, "cellar", "4");
    world.advance(2 * SECOND);
    assert_eq!(f.monitor_state("cellar"), "up");

    // Without a schedule, silence is no fault.
    world.fast_forward(3 * hubbub_simulation::DAY);
    assert_eq!(f.unresolved(), ["cellar heartbeat", "typo no-data"]);
}

fn restart_neither_hides_a_fault_nor_pages_twice(world: &World) {
    let mut f = Fixture::start(world.hub());
    let hook = f.pager("tank", "hook", "");
    f.run(r#"monitor add tank expect="> 10" for=30s"#);
    for _ in 0..3 {
        f.reading(world, "tank", "2");
        f.hub.kill();
        f = Fixture::start(world.hub());
        world.advance(22 * SECOND);
    }
    assert_eq!(f.sent(&hook).len(), 1);
    assert_eq!(f.alert("tank", "should-be-above-10")["count"], 1);
}

fn will_is_a_reading_but_chat_is_not(world: &World) {
    let mut f = Fixture::with_accounts(world.hub());
    let mut ann = f.account("ann", "role=member");
    let token = f.token("ann");
    let mut chat = f.hub.client(Encoding::Json);
    chat.call_json(json!({"op": "hello", "token": token, "client": "hubbub chat", "ids": true}))
        .ok();
    chat.call("publish plug.status I plugged it in").ok();
    ann.call(r#"monitor add plug/status expect="== online""#)
        .ok();
    chat.call("publish plug.status is it online?").ok();
    world.advance(3 * SECOND);
    assert_eq!(f.monitor_state("plug.status"), "new");
    // A script may use a person's login.
    ann.call("publish plug.status online").ok();
    assert_eq!(f.monitor_state("plug.status"), "up");

    let connect = |f: &Fixture| {
        let plug = Connect {
            id: "plug",
            will: Some(("plug/status", 0)),
            token: &token,
            ..Connect::default()
        };
        let mut plug = plug.connect_on(f.hub.socket());
        plug.publish("plug/status", "online", false);
        world.advance(SECOND);
        plug
    };
    drop(connect(&f));
    world.advance(SECOND);
    assert_eq!(f.unresolved(), ["plug.status should-be-online"]);

    // The hub's own restart is not the device's fault.
    let _plug = connect(&f);
    f.hub.stop();
    f = Fixture::start(world.hub());
    world.advance(3 * SECOND);
    assert_eq!(f.monitor_state("plug.status"), "up");
}

fn adding_judges_the_latest_reading(world: &World) {
    let mut f = Fixture::start(world.hub());
    f.reading(world, "sink", r#"{"leak":true}"#);
    f.publish("sink", r#"{"leak":false}"#, json!({"typed": "true"}));

    let preview = f.run(r#"monitor add sink expect="leak == false" dry_run=on"#);
    assert_eq!(preview["reading"]["data"], r#"{"leak":true}"#);
    assert_eq!(preview["monitor"]["conditions"][0]["holds"], false);
    world.advance(SECOND);
    assert!(f.monitor("sink").is_null());

    f.run(r#"monitor add sink expect="leak == false""#);
    world.advance(SECOND);
    assert_eq!(f.unresolved(), ["sink leak-should-be-false"]);
}

fn changing_a_condition_resolves_its_alert(world: &World) {
    let mut f = Fixture::start(world.hub());
    f.run(r#"monitor add fridge expect="< 5" every=5s grace=1s"#);
    f.reading(world, "fridge", "6");
    world.advance(7 * SECOND);
    f.run(r#"monitor add fridge expect="< 5" every=5s grace=1s"#);
    world.advance(SECOND);
    assert_eq!(
        f.unresolved(),
        ["fridge heartbeat", "fridge should-be-below-5"]
    );

    f.run(r#"monitor add fridge expect="< 8" every=off"#);
    world.advance(SECOND);
    assert_eq!(f.unresolved(), NOTHING);
    assert_eq!(f.monitor_state("fridge"), "up");

    f.reading(world, "fridge", "9");
    f.run("monitor delete fridge");
    world.advance(SECOND);
    assert_eq!(f.unresolved(), NOTHING);
    assert_eq!(world.sql("SELECT count(*) FROM monitor"), ["0"]);
}

fn alert_that_is_resolved_by_hand_reopens_with_the_next_bad_reading(world: &World) {
    let mut f = Fixture::start(world.hub());
    f.run(r#"monitor add fridge expect="< 5""#);
    f.reading(world, "fridge", "6");
    f.run("alert resolve fridge should-be-below-5");
    world.advance(3 * SECOND);
    assert_eq!(f.monitor_state("fridge"), "down");
    assert_eq!(f.unresolved(), NOTHING);
    f.reading(world, "fridge", "6");
    world.advance(2 * SECOND);
    assert_eq!(f.unresolved(), ["fridge should-be-below-5"]);
}

fn late_reading_does_not_replace_a_newer_verdict(world: &World) {
    let [mut alpha, beta] = ["alpha", "beta"].map(|name| Fixture::start(world.hub_named(name)));
    alpha.run(r#"monitor add fridge expect="< 5""#);
    for (older, newer, state) in [("9", "1", "up"), ("1", "9", "down")] {
        beta.reading(world, "fridge", newer);
        alpha.hub.stall_database(2 * SECOND);
        let mut device = Connect::default().connect_on(alpha.hub.socket());
        device.start_publish("fridge", older, false);
        world.advance(SECOND / 2);
        beta.reading(world, "fridge", newer);
        world.advance(5 * SECOND);
        assert_eq!(alpha.monitor_state("fridge"), state);
    }
    // The late bad reading has counted too.
    let count = "SELECT count(*) FROM alert WHERE channel = 'fridge'";
    assert_eq!(world.sql(count), ["2"]);
}

fn commit_that_overtakes_a_reading_replaces_only_its_own_fields(world: &World) {
    let mut f = Fixture::start(world.hub());
    f.run("create durable keep=1d");
    f.run(r#"monitor add sink expect="leak == false and battery > 15" for=1s"#);
    let mut bridge = f.hub.client(Encoding::Text);
    for (committed, state) in [(r#"{"leak":false}"#, "up"), (r#"{"battery":89}"#, "down")] {
        f.reading(world, "sink", r#"{"leak":false,"battery":90}"#);
        // While a connection waits for a commit, its readings are committed too.
        bridge.send(&format!(
            "publish sink {{\"leak\":true}}\npublish durable 1\npublish sink {committed}"
        ));
        world.advance(5 * SECOND);
        assert_eq!(f.monitor_state("sink"), state);
    }
}

fn good_readings_do_not_rewrite_the_monitor(world: &World) {
    let mut f = Fixture::start(world.hub());
    f.run(r#"monitor add fridge expect="< 5" every=1h"#);
    f.reading(world, "fridge", "1");
    let row = || world.sql("SELECT verdicts || success_ms || judged_hlc FROM monitor");
    let first = row();
    for reading in ["2", "3", "4"] {
        f.reading(world, "fridge", reading);
        world.advance(3 * SECOND);
    }
    assert_eq!(row(), first);
    let durable = "SELECT count(*) FROM message WHERE server = 0";
    assert_eq!(world.sql(durable), ["0"]);
}

fn conditions_need_read(world: &World) {
    let mut f = Fixture::with_accounts(world.hub());
    let mut writer = f.account("writer", "");
    f.run("allow writer vault.> write");
    f.run(r#"monitor add vault.> expect="code == 0""#);
    writer.call(r#"publish vault.door {"code":4711}"#).ok();
    world.advance(SECOND);
    for arguments in [
        r#"vault.door expect="code > 1""#,
        r#"vault.door warn="code > 1" dry_run=on"#,
        "vault.* every=1h",
    ] {
        let reply = writer.call(&format!("monitor add {arguments}"));
        assert_eq!(reply.code(), "not-allowed", "{arguments}");
    }
    let added = writer.call("monitor add vault.door every=1h");
    assert!(!added.json().to_string().contains("4711"));
}

fn mistakes_are_refused(world: &World) {
    let mut f = Fixture::start(world.hub());
    for arguments in [
        r#"a expect="warm""#,
        r#"a expect="< 1" expect="> 0""#,
        r#"a expect="< 1" warn="< 1""#,
        r#"a expect="< 1" kind=ping"#,
        r#"a expect="< 1" grace=5m"#,
        "a every=1h exclude=b",
        "a every=1h insecure=on",
        "a probe=shop.example.org",
        "a probe=http://shop.example.org every=5s",
        r#"a probe=http://shop.example.org expect="db == up""#,
        r#"a probe=tcp://shop.example.org:22 expect="status == 200""#,
        r#"a probe=http://shop.example.org expect="status == ok""#,
        r#"a probe=http://shop.example.org expect="body != Error""#,
        r#"a probe=http://shop.example.org expect="ms contains 5""#,
        r#"a probe=tcp://shop.example.org:22 warn="cert_days > 14""#,
        r#"a probe=dns:example.org expect="answers == 192.0.2.7""#,
        "a.* probe=http://shop.example.org",
    ] {
        let reply = f.operator.call(&format!("monitor add {arguments}"));
        assert_eq!(reply.code(), "bad-argument", "{arguments}");
    }
    assert_eq!(world.sql("SELECT count(*) FROM monitor"), ["0"]);
}
