//! Policies, silences and monitors that change while an alert is open.

use crate::fixture::{Fixture, NOTHING, summary};
use hubbub_simulation::{MINUTE, Receiver, SECOND, World, simulate, wait};
use hubbub_tests::environment::receiver::Response;
use serde_json::json;

simulate!(
    unsent_page_survives_a_change_of_policy,
    silence_and_routing_loop_do_not_end_paging,
    old_resolution_never_follows_a_new_occurrence,
    new_monitor_takes_over_an_open_alert,
    paging_resumes_when_whoever_holds_it_back_loses_access,
    acknowledgment_that_commits_after_its_revocation_is_rejected,
    command_that_commits_after_its_revocation_is_rejected,
);

/// Waits until the latest notification about the alert `a` in `ops` is in `state`.
fn wait_for_delivery(f: &mut Fixture, state: &str) {
    wait::until(&format!("a delivery that is {state}"), || {
        let alert = f.alert("ops", "a");
        (alert["deliveries"].as_array()?.last()?["state"] == state).then_some(())
    });
}

fn unsent_page_survives_a_change_of_policy(world: &World) {
    let mut f = Fixture::with_accounts(world.hub());
    let phone = f.person("ann");
    f.run("policy set old channels=ops person:ann");
    f.respond(&phone, Response::Status(500));
    f.run("alert open ops key=a fire");
    wait_for_delivery(&mut f, "retrying");

    f.run("policy set new channels=ops person:ann");
    f.run("policy delete old");
    f.respond(&phone, Response::Status(400));
    f.run(&format!("contact retry {}", phone.id));
    world.advance(SECOND);

    // The target is repaired.
    f.respond(&phone, Response::OK);
    f.run(&format!("contact retry {}", phone.id));
    wait_for_delivery(&mut f, "accepted");
}

fn silence_and_routing_loop_do_not_end_paging(world: &World) {
    let mut f = Fixture::start(world.hub());
    let primary = f.webhook("ops", "primary", "");
    let [backup] = f.escalation("ops", "", [("15m", "backup")]);
    f.run("alert open ops key=a fire");
    let first = f.next(&primary);

    f.run("silence ops 1h");
    wait::until("the silence to reach the alert", || {
        (world.sql("SELECT round FROM alert") == ["1"]).then_some(())
    });
    f.run("silence ops off");
    let second = f.next(&primary);
    assert_eq!(summary(&second), "alert.opened fire");
    assert_ne!(first.id(), second.id());

    f.open_looped_alert("ops", "a");
    world.fast_forward(16 * MINUTE);
    assert_eq!(summary(&f.next(&backup)), "alert.escalated fire");
}

fn old_resolution_never_follows_a_new_occurrence(world: &World) {
    let mut f = Fixture::start(world.hub());
    let hook = f.webhook("ops", "hook", "");
    f.run("alert open ops key=a first");
    assert_eq!(f.sent(&hook), ["alert.opened first"]);
    f.respond(&hook, Response::Status(500));
    f.run("alert resolve ops a");
    wait_for_delivery(&mut f, "retrying");

    f.respond(&hook, Response::OK);
    f.run("alert open ops key=a second");
    wait_for_delivery(&mut f, "accepted");
    let last = Receiver.take(&hook.path).pop().unwrap();
    assert_eq!(summary(&last), "alert.opened second");
    f.run(&format!("route retry {}", hook.id));
    assert_eq!(f.sent(&hook), NOTHING);
}

fn new_monitor_takes_over_an_open_alert(world: &World) {
    let mut f = Fixture::start(world.hub());
    let hook = f.pager("backup", "hook", "");
    f.run("monitor add backup every=1h");
    f.publish("backup", "disk full", json!({"heartbeat": "fail"}));
    assert_eq!(f.next(&hook).json()["type"], "alert.opened");

    assert!(f.run("monitor delete backup")["warning"].is_string());
    f.run("monitor add backup every=1h kind=activity");
    assert_eq!(f.monitor("backup")["state"], "down");
    f.run("publish backup done");
    assert_eq!(f.next(&hook).json()["type"], "alert.resolved");
}

fn paging_resumes_when_whoever_holds_it_back_loses_access(world: &World) {
    let mut f = Fixture::with_accounts(world.hub());
    let revocations = ["ban NAME", "deny NAME NAME", "account delete NAME"];
    let holds = ["silence NAME 1h", "alert ack NAME"];
    for (row, revocation) in revocations.iter().enumerate() {
        for (column, hold) in holds.iter().enumerate() {
            // Each case has an account, a channel and a target of this name.
            let name = format!("case{row}{column}");
            let mut account = f.account(&name, "role=member");
            let hook = f.webhook(&name, &name, "");
            f.run(&format!("alert open {name} fire"));
            account.call(&hold.replace("NAME", &name)).ok();
            world.advance(3 * SECOND);
            f.sent(&hook);

            f.run(&revocation.replace("NAME", &name));
            world.advance(3 * SECOND);
            assert_eq!(f.sent(&hook), ["alert.opened fire"], "{hold}, {revocation}");
        }
    }
}

fn acknowledgment_that_commits_after_its_revocation_is_rejected(world: &World) {
    let mut f = Fixture::with_accounts(world.hub());
    let mut eve = f.account("eve", "role=member");
    f.run("alert open ops key=a fire");

    let mut admin = f.hub.operator();
    f.hub.stall_database(2 * SECOND);
    admin.send("deny eve ops");
    world.advance(SECOND);
    let headers = json!({"alert": "acked", "sequence": "a"});
    let ack = json!({"op": "publish", "channel": "ops", "data": "mine", "headers": headers});
    let (_, error) = eve.call_json(ack).error();
    assert!(error.contains("no longer acknowledge"), "{error}");
    assert_eq!(f.alert("ops", "a")["state"], "open");
}

fn command_that_commits_after_its_revocation_is_rejected(world: &World) {
    let mut f = Fixture::with_accounts(world.hub());
    let mut eve = f.account("eve", "role=admin");

    // Another server commits a demotion, of which this one learns only at its next poll.
    world.sql("UPDATE account SET role = 'user' WHERE key = 'eve'");
    world.sql("UPDATE feed SET etag = 1 WHERE name = 'acl'");
    for command in [
        "rotation set ops from=00:00 tz=UTC root",
        "monitor add ops every=1h kind=ping",
        "conversation add ops",
        "calendar create",
        "silence ops 1h",
    ] {
        assert_eq!(eve.call(command).code(), "not-allowed", "{command}");
    }
}
