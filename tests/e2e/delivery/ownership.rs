//! What an admin creates is never under the control of somebody who claimed the name first.

use crate::delivery::fixture::Fixture;
use hubbub_tests::{Client, hub};
use serde_json::json;

/// Starts a hub, and returns it with a client of the member `eve`.
fn start() -> (Fixture, Client) {
    let mut f = Fixture::with_accounts(hub::builder());
    let eve = f.account("eve", "role=member");
    (f, eve)
}

#[track_caller]
fn assert_owned_by_eve(f: &mut Fixture, command: &str) {
    let (_, message) = f.operator.call(command).error();
    assert!(message.contains("belongs to eve;"), "{command}: {message}");
}

#[test]
fn admin_takes_channel_over_by_setting_retention() {
    let (mut f, mut eve) = start();
    eve.call("create audit keep=1d").ok();
    assert_owned_by_eve(&mut f, "create audit");
    let reply = f.run("create audit keep=1d");
    assert_eq!(reply["warning"], "you have taken audit over from eve");
    f.hub.wait_for_log("taken over from eve");
    eve.call("create leads keep=1d").ok();
    f.run("private create leads eve");
    assert!(f.run("channels leads").to_string().contains("forever"));

    for command in ["delete audit", "private create audit", "delete leads"] {
        assert_eq!(eve.call(command).code(), "not-allowed", "{command}");
    }
}

#[test]
fn private_channel_is_not_adopted() {
    let (mut f, mut eve) = start();
    eve.call("private create hr root").ok();
    for command in [
        "private create hr root",
        "create hr keep=1d",
        "monitor add hr",
    ] {
        assert_owned_by_eve(&mut f, command);
    }

    f.run("private remove hr eve");
    f.run("private add hr eve");
    f.run("create hr keep=1d");
    assert_eq!(eve.call("private off hr").code(), "not-allowed");
    assert_eq!(
        f.operator.call("private create hr root").code(),
        "not-allowed"
    );
}

#[test]
fn monitor_is_neither_adopted_nor_unplugged() {
    let (mut f, mut eve) = start();
    eve.call("create backup").ok();
    eve.call("monitor add backup").ok();
    assert_owned_by_eve(&mut f, "monitor add backup every=1h");
    let ping = format!("GET /v1/ping/{}/backup?create=1", f.token("root"));
    assert_eq!(f.hub.http(&ping, &[], "").status, 403);

    f.run("monitor delete backup");
    f.run("monitor add backup every=1h");
    for command in [
        "private create backup",
        "delete backup",
        "monitor add backup",
    ] {
        assert_eq!(eve.call(command).code(), "not-allowed", "{command}");
    }
}

#[test]
fn takeover_adopts_no_monitor_or_silence() {
    let (mut f, mut eve) = start();
    eve.call("create db").ok();
    for (claim, remedy) in [
        ("monitor add db", "monitor delete db"),
        ("silence db 1d", "silence db off"),
    ] {
        eve.call(claim).ok();
        assert_owned_by_eve(&mut f, "create db keep=30d");
        assert_owned_by_eve(&mut f, "private create db root");
        eve.call("publish db still public").ok();
        f.run(remedy);
    }
    f.run("create db keep=30d");

    // The channel now belongs to the admins, so this is not a takeover.
    eve.call("silence db 1h").ok();
    f.run("create db keep=60d");

    eve.call("create web.eu").ok();
    eve.call("silence web.* 1d").ok();
    assert_owned_by_eve(&mut f, "create web.eu keep=30d");
}

#[test]
fn invitation_and_route_name_owner_of_private_channel() {
    let (mut f, mut eve) = start();
    let mut ann = f.account("ann", "role=admin");
    eve.call("private create hr ann").ok();
    assert_owned_by_eve(&mut f, "invite create channels=hr");
    ann.call("invite create channels=hr").ok();
    let warning = f.run("route add hr https://example.org/hook")["warning"].to_string();
    assert!(warning.contains("belongs to eve"), "{warning}");
}

#[test]
fn work_queue_is_not_adopted() {
    let (mut f, mut eve) = start();
    f.run("allow eve orders read");
    eve.call("subscribe orders group=workers ack=on").ok();
    assert_owned_by_eve(&mut f, "subscribe orders group=workers ack=on");

    eve.call("subscribe jobs group=workers ack=on").ok();
    f.run("subscribe jobs group=workers ack=on");
    assert_eq!(eve.call("group delete workers jobs").code(), "not-allowed");
}

#[test]
fn create_reports_existing_channel() {
    let (mut f, _) = start();
    assert_eq!(f.run("create new"), json!({"summary": "created new"}));
    f.run("publish used x");
    for command in ["create new", "create used"] {
        assert_eq!(f.run(command)["existed"], true);
    }
}

#[test]
fn import_does_not_adopt_channel() {
    let (mut f, mut eve) = start();
    eve.call("create audit keep=1d").ok();
    eve.call("private create hr").ok();
    let import = |channel| {
        json!({"op": "import", "messages": [{
            "channel": channel, "from": "root", "seq": 1, "origin": "old",
            "at": "2020-01-01T00:00:00.000Z", "data": "salaries",
        }]})
    };
    for channel in ["audit", "hr"] {
        let (_, message) = f.operator.call_json(import(channel)).error();
        assert!(message.contains("belongs to eve;"), "{message}");
    }

    f.run("create audit keep=forever");
    assert_eq!(f.operator.call_json(import("audit")).json()["added"], 1);
}
