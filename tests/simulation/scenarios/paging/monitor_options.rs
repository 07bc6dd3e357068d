//! A second `monitor add`, which changes only the options that it names.

use crate::fixture::{Fixture, NOTHING, text};
use hubbub_simulation::{Receiver, SECOND, World, simulate};
use serde_json::json;

simulate!(
    new_warning_keeps_the_condition_and_its_alert,
    option_takes_those_that_depend_on_it_along,
    only_a_default_grace_period_follows_the_interval,
    off_creates_no_monitor_and_removes_no_key,
    condition_on_a_job_says_that_messages_count,
    new_limit_judges_a_device_with_the_account_of_a_person,
    job_counts_messages_only_on_request,
    new_limit_takes_over_a_fault_without_its_reading,
    fault_keeps_its_age_only_under_a_new_limit,
    pattern_says_which_changes_resolve_alerts,
    new_address_starts_without_verdicts,
    removed_schedule_says_that_its_alert_is_resolved,
    secrets_stay_with_their_host,
    every_option_outlasts_a_change_of_another,
    replace_states_everything,
    concurrent_changes_are_both_kept,
    strangers_learn_nothing_of_the_options,
);

fn new_warning_keeps_the_condition_and_its_alert(world: &World) {
    let mut f = Fixture::start(world.hub());
    f.run(r#"monitor add freezer expect="temp < -15" priority=max"#);
    f.reading(world, "freezer", r#"{"temp":-4,"battery":90}"#);
    let reply = f.run(r#"monitor add freezer warn="battery > 15""#);
    assert_eq!(
        reply["summary"],
        "updated the monitor of freezer: set warn to battery > 15; kept expect temp < -15, \
         priority max"
    );
    assert_eq!(reply["warnings"][0]["code"], "pages-nobody");
    world.advance(5 * SECOND);
    assert_eq!(f.unresolved(), ["freezer temp-should-be-below--15"]);

    f.run("monitor add freezer expect=off");
    world.advance(SECOND);
    assert_eq!(f.unresolved(), NOTHING);
    let refusal = f.operator.call("monitor add freezer warn=off");
    assert_eq!(refusal.code(), "bad-argument");
}

fn option_takes_those_that_depend_on_it_along(world: &World) {
    let mut f = Fixture::start(world.hub());
    let cron = r#"cron="0 3 * * *""#;
    for (options, spec) in [
        ("every=1d grace=2h", json!({ "every": "1d", "grace": "2h" })),
        (
            &format!("{cron} tz=Asia/Tokyo"),
            json!({ "cron": "0 3 * * *", "tz": "Asia/Tokyo", "grace": "2h" }),
        ),
        (
            "cron=@daily grace=off",
            json!({ "cron": "@daily", "tz": "Asia/Tokyo" }),
        ),
        ("every=5m grace=1m", json!({ "every": "5m", "grace": "1m" })),
        (r#"expect="> 0" every=off"#, json!({ "expect": ["> 0"] })),
        (
            "expect=off every=1h",
            json!({ "kind": "activity", "every": "1h" }),
        ),
        ("kind=off", json!({ "every": "1h" })),
    ] {
        f.run(&format!("monitor add backup {options}"));
        assert_eq!(f.monitor("backup")["spec"], spec, "{options}");
    }
}

fn only_a_default_grace_period_follows_the_interval(world: &World) {
    let mut f = Fixture::start(world.hub());
    for (channel, options, grace_s) in [("given", "grace=5m", 300), ("default", "", 3600)] {
        f.run(&format!("monitor add {channel} every=5m {options}"));
        f.run(&format!("monitor add {channel} every=1d"));
        assert_eq!(f.monitor(channel)["grace_s"], grace_s);
    }

    let spelled_out = json!({
        "op": "monitor", "action": "add", "channel": "default", "every": "1d", "grace": "1h",
        "replace": true
    });
    assert_eq!(f.operator.call_json(spelled_out).json()["unchanged"], true);
}

fn off_creates_no_monitor_and_removes_no_key(world: &World) {
    let mut f = Fixture::start(world.hub());
    f.run("monitor add backup every=1d");
    for arguments in ["freezr warn=off", "freezr every=off", "backup ping_key=off"] {
        let refusal = f.operator.call(&format!("monitor add {arguments}"));
        assert_eq!(refusal.code(), "bad-argument", "{arguments}");
    }
    assert!(f.monitor("freezr").is_null());
}

fn condition_on_a_job_says_that_messages_count(world: &World) {
    let mut f = Fixture::start(world.hub());
    f.run("monitor add backup every=1d");
    let reply = f.run(r#"monitor add backup warn="errors == 0""#);
    assert!(text(&reply["summary"]).contains("changed kind from ping to activity"));
    assert!(text(&reply["warning"]).contains("now counts as a sign of life"));

    let reply = f.run("monitor add backup warn=off grace=2h");
    assert_eq!(
        reply["summary"],
        "updated the monitor of backup: set grace to 2h; removed warn errors == 0; kept every 1d"
    );
}

fn new_limit_judges_a_device_with_the_account_of_a_person(world: &World) {
    let mut f = Fixture::with_accounts(world.hub());
    f.run(r#"monitor add freezer expect="< -15""#);
    let token = f.token("root can=write=freezer");
    f.login(&token).call("publish freezer 3").ok();
    world.advance(5 * SECOND);

    let reply = f.run(r#"monitor add freezer expect="< -10""#);
    assert!(text(&reply["warning"]).contains("the alert of the former condition on the reading"));
    world.advance(5 * SECOND);
    assert_eq!(f.monitor_state("freezer"), "down");
    assert_eq!(f.unresolved(), ["freezer should-be-below--10"]);

    let own_login = f.token("root");
    f.login(&own_login).call("publish freezer 99").ok();
    f.run(r#"monitor add freezer expect="< 50""#);
    world.advance(5 * SECOND);
    assert_eq!(f.unresolved(), ["freezer should-be-below-50"]);
}

fn job_counts_messages_only_on_request(world: &World) {
    let mut f = Fixture::start(world.hub());
    f.run("monitor add named every=1d kind=ping");
    let url = text(&f.run("monitor add pinged every=1d")["ping_url"]);
    let path = &url[url.find("/v1/").unwrap()..];
    f.hub.http(&format!("GET {path}/1"), &[], "");
    world.advance(SECOND);

    for channel in ["named", "pinged"] {
        let add = format!(r#"monitor add {channel} warn="contains done""#);
        assert_eq!(f.operator.call(&add).code(), "bad-argument");
        let whole = json!({
            "op": "monitor", "action": "add", "channel": channel, "every": "1d",
            "warn": "contains done", "replace": true
        });
        assert_eq!(f.operator.call_json(whole).code(), "bad-argument");
        f.reading(world, channel, "done");
        assert_eq!(f.monitor(channel)["kind"], "ping");
        assert_eq!(f.unresolved(), ["pinged heartbeat"]);

        let reply = f.run(&format!("{add} kind=activity"));
        assert_eq!(reply["monitor"]["kind"], "activity");
    }
}

fn new_limit_takes_over_a_fault_without_its_reading(world: &World) {
    let mut f = Fixture::start(world.hub());
    for name in ["freezer", "rooms.*"] {
        f.run(&format!(r#"monitor add {name} expect="temp < -15" for=1m"#));
    }
    for (topic, temp) in [("freezer", 3), ("rooms/cellar", 3), ("rooms/shed", -12)] {
        f.reading(world, topic, &format!(r#"{{"temp":{temp}}}"#));
        for _ in 0..25 {
            f.reading(world, topic, r#"{"battery":90}"#);
        }
    }
    world.advance(60 * SECOND);
    assert_eq!(f.unresolved().len(), 3);

    let reply = f.run(r#"monitor add freezer expect="temp < -10" dry_run=on"#);
    assert!(text(&reply["warning"]).contains("the alert of the former condition on temp"));
    f.run(r#"monitor add freezer expect="temp < -10""#);
    let reply = f.run(r#"monitor add rooms.* expect="temp < -10""#);
    assert!(text(&reply["warning"]).contains("resolves 2 alerts"));
    world.advance(5 * SECOND);
    let expected = ["freezer", "rooms.cellar"].map(|it| format!("{it} temp-should-be-below--10"));
    assert_eq!(f.unresolved(), expected);
}

fn fault_keeps_its_age_only_under_a_new_limit(world: &World) {
    let mut f = Fixture::start(world.hub());
    for name in ["replaced", "added", "rooms.*"] {
        f.run(&format!(r#"monitor add {name} expect="< 5" for=1m"#));
    }
    for topic in ["replaced", "added", "rooms/hall"] {
        f.reading(world, topic, "11");
    }
    world.advance(50 * SECOND);
    f.run(r#"monitor add replaced expect="< 10""#);
    f.run(r#"monitor add added expect="< 5 and < 10""#);
    f.run(r#"monitor add rooms.* expect="< 10""#);
    world.advance(20 * SECOND);
    assert_eq!(
        f.unresolved(),
        [
            "added should-be-below-5",
            "replaced should-be-below-10",
            "rooms.hall should-be-below-10"
        ]
    );
}

fn pattern_says_which_changes_resolve_alerts(world: &World) {
    let mut f = Fixture::start(world.hub());
    f.run(r#"monitor add rooms.* expect="< 5" every=2s"#);
    f.reading(world, "rooms/hall", "11");
    world.advance(10 * SECOND);
    assert_eq!(f.unresolved().len(), 2);

    for (options, expected) in [
        ("every=off dry_run=on", "resolves 1 alert of"),
        ("exclude=rooms.hall", "resolves 2 alerts of"),
    ] {
        let reply = f.run(&format!("monitor add rooms.* {options}"));
        assert!(text(&reply["warning"]).contains(expected), "{reply}");
    }
    world.advance(SECOND);
    assert_eq!(f.unresolved(), NOTHING);
}

fn new_address_starts_without_verdicts(world: &World) {
    let mut f = Fixture::start(world.hub());
    let [old, new] = ["old", "new"].map(|path| Receiver.url(path));
    f.run(&format!(
        r#"monitor add api probe={old} expect="status == 200""#
    ));
    world.advance(5 * SECOND);
    assert_eq!(f.monitor_state("api"), "up");

    let reply = f.run(&format!("monitor add api probe={new}"));
    assert_eq!(reply["monitor"]["state"], "new");
    assert!(reply["monitor"]["conditions"][0]["holds"].is_null());
    world.advance(5 * SECOND);
    assert_eq!(f.monitor_state("api"), "up");
}

fn removed_schedule_says_that_its_alert_is_resolved(world: &World) {
    let mut f = Fixture::start(world.hub());
    f.run(r#"monitor add fridge every=2s grace=1s expect="< 5""#);
    world.advance(10 * SECOND);
    assert_eq!(f.unresolved(), ["fridge heartbeat"]);

    let reply = f.run("monitor add fridge every=off");
    assert!(text(&reply["warning"]).contains("resolves the alert for the missing report"));
    world.advance(SECOND);
    assert_eq!(f.unresolved(), NOTHING);
}

fn secrets_stay_with_their_host(world: &World) {
    let mut f = Fixture::start(world.hub());
    let options = r#"header="X-Key: s3cret" insecure=on every=30s"#;
    let [old, new] = ["old", "new"].map(|path| Receiver.url(path));
    f.run(&format!("monitor add api probe={old} {options}"));
    f.run(&format!("monitor add api probe={new}"));
    assert_eq!(Receiver.next("new").headers["x-key"], "s3cret");
    assert_eq!(f.monitor("api")["kind"], "probe");
    assert_eq!(f.monitor("api")["spec"]["insecure"], true);
    let reply = f.run("monitor add api header=X-Key:other insecure=off dry_run=validate");
    assert!(text(&reply["summary"]).contains("changed a secret"));

    let elsewhere = new.replace("127.0.0.1", "localhost");
    let reply = f.run(&format!(
        "monitor add api probe={elsewhere} dry_run=validate"
    ));
    let spec = json!({ "probe": elsewhere, "every": "30s" });
    assert_eq!(reply["monitor"]["spec"], spec);
    let summary = reply["summary"].to_string();
    assert!(summary.contains("removed header X-Key; removed insecure; kept every 30s"));
}

fn every_option_outlasts_a_change_of_another(world: &World) {
    let mut f = Fixture::start(world.hub());
    let conditions = r#"expect="ms < 900" warn="ms < 500" for=5m"#;
    let url = Receiver.url("web");
    for (channel, options) in [
        (
            "job",
            "kind=activity cron=@daily tz=Asia/Tokyo grace=2h".to_owned(),
        ),
        (
            "rooms.*",
            format!("every=1h exclude=rooms.hall,#rooms.a/b {conditions}"),
        ),
        (
            "web",
            format!("probe={url}?key=1 header=A:b insecure=on every=30s {conditions}"),
        ),
    ] {
        let before = f.run(&format!("monitor add {channel} {options}"));
        let after = f.run(&format!("monitor add {channel} priority=max"));
        let mut expected = before["monitor"]["spec"].clone();
        expected["priority"] = "max".into();
        assert_eq!(after["monitor"]["spec"], expected);
        assert_eq!(after["ping_url"], before["ping_url"]);
    }
}

fn replace_states_everything(world: &World) {
    let mut f = Fixture::start(world.hub());
    f.run(r#"monitor add fridge expect="< 5" for=5m"#);
    let command = json!({
        "op": "monitor", "action": "add", "channel": "fridge", "every": "1h", "replace": true
    });
    f.operator.call_json(command).ok();
    assert_eq!(f.monitor("fridge")["spec"], json!({ "every": "1h" }));
}

fn concurrent_changes_are_both_kept(world: &World) {
    let mut f = Fixture::start(world.hub());
    f.run("monitor add backup every=1d");
    let mut clients = ["grace=2h", "priority=max", "for=5m"].map(|option| {
        let mut client = f.hub.operator();
        client.send(&format!("monitor add backup {option}"));
        client
    });
    for client in &mut clients {
        client.reply("monitor add").json();
    }
    let spec = json!({ "every": "1d", "grace": "2h", "for": "5m", "priority": "max" });
    assert_eq!(f.monitor("backup")["spec"], spec);
}

fn strangers_learn_nothing_of_the_options(world: &World) {
    let mut f = Fixture::with_accounts(world.hub());
    let mut bob = f.account("bob", "role=member");
    f.run(r#"monitor add safe expect="code == 4711""#);
    let refusal = bob.call(r#"monitor add safe warn="code == 4711""#);
    assert_eq!(refusal.code(), "not-allowed");
}
