//! Heartbeat monitors.

use crate::fixture::{Fixture, NOTHING, Webhook, summary};
use hubbub_simulation::{DatabaseFault, MINUTE, SECOND, World, simulate};
use hubbub_tests::environment::receiver::Response;
use serde_json::json;

simulate!(
    monitor_follows_its_job,
    deleting_a_channel_deletes_its_alerts_monitor_and_deliveries,
    deadline_during_a_database_outage_gets_another_grace_period,
);

#[track_caller]
fn expect(f: &mut Fixture, webhook: &Webhook, prefix: &str) {
    let summary = summary(&f.next(webhook));
    assert!(summary.starts_with(prefix), "{summary} is not {prefix}");
    assert_eq!(f.sent(webhook), NOTHING);
}

fn monitor_follows_its_job(world: &World) {
    let mut f = Fixture::start(world.hub());
    let hook = f.webhook("backup", "hook", "after=0s");
    let added = f.run("heartbeat add backup every=1h grace=1s");
    assert_eq!(
        (&added["heartbeat"]["state"], &added["targets"]),
        (&json!("new"), &json!(1))
    );
    assert_eq!(
        f.operator.call("create backup keep=none").code(),
        "not-allowed"
    );

    world.fast_forward(61 * MINUTE);
    expect(
        &mut f,
        &hook,
        "alert.opened No heartbeat since the monitor was created",
    );
    assert_eq!(f.monitor("backup")["state"], "down");
    f.run("publish backup done");
    expect(&mut f, &hook, "alert.resolved");
    assert_eq!(f.monitor("backup")["state"], "up");

    f.publish("backup", "disk full", json!({"heartbeat": "fail"}));
    expect(&mut f, &hook, "alert.opened The job failed: disk full");

    // Resolving the alert by hand restarts the clock.
    f.run("alert resolve backup heartbeat");
    expect(&mut f, &hook, "alert.resolved");
    world.fast_forward(61 * MINUTE);
    expect(&mut f, &hook, "alert.opened No heartbeat since");
    f.run("publish backup done");
    expect(&mut f, &hook, "alert.resolved");

    // After a start, the grace period limits the run time.
    f.run("heartbeat add backup every=1h grace=10m");
    f.publish("backup", "started", json!({"heartbeat": "start"}));
    assert_eq!(f.monitor("backup")["state"], "running");
    f.run("heartbeat add backup every=1h grace=1s");
    expect(&mut f, &hook, "alert.opened The job started");

    for schedule in [
        r#"cron="61 * * * *""#,
        r#"cron="0 0 * * *" tz=Mars/Olympus"#,
        r#"cron="0 0 * * *" every=1h"#,
    ] {
        let reply = f
            .operator
            .call(&format!("heartbeat add nightly {schedule}"));
        assert_eq!(reply.code(), "bad-argument");
    }
    f.run(r#"heartbeat add nightly cron="30 2 * * *" grace=1m tz=UTC"#);
    let deadline = f.monitor("nightly")["deadline"].to_string();
    assert!(deadline.contains("T02:31:00"), "{deadline}");
    assert_eq!(f.run("heartbeat add nightly every=1d")["created"], false);
    f.run("heartbeat delete nightly");
    f.run("create nightly keep=none");
}

fn deleting_a_channel_deletes_its_alerts_monitor_and_deliveries(world: &World) {
    let mut f = Fixture::start(world.hub());
    let hook = f.webhook("ops", "hook", "");
    f.respond(&hook, Response::RetryAfter(3_600));
    f.run("heartbeat add ops every=1h");
    f.run("alert open ops key=a fire");
    f.next(&hook);
    f.wait_for_route(hook.id, "state", "failing");
    f.run("publish ops queued");

    f.run("delete ops");
    assert!(f.alert("ops", "a").is_null() && f.monitor("ops").is_null());
    for table in ["job", "alert_delivery"] {
        assert_eq!(
            world.sql(&format!("SELECT count(*) FROM {table}")),
            ["0"],
            "{table}"
        );
    }

    // A route is a subscription, so it outlives the channel.
    f.respond(&hook, Response::OK);
    f.run(&format!("route retry {}", hook.id));
    f.run("alert open ops key=a anew");
    assert_eq!(f.sent(&hook), ["alert.opened anew"]);
}

fn deadline_during_a_database_outage_gets_another_grace_period(world: &World) {
    let mut f = Fixture::start(world.hub());
    let hook = f.webhook("backup", "hook", "after=0s");
    f.run("heartbeat add backup every=1h grace=5m");
    world.fast_forward(65 * MINUTE - 10 * SECOND);

    world.set_database_fault(Some(DatabaseFault::Down));
    assert_eq!(f.operator.call("publish backup done").code(), "storage");
    world.advance(20 * SECOND);
    world.set_database_fault(None);
    world.fast_forward(4 * MINUTE);
    assert_eq!(f.sent(&hook), NOTHING);
    world.fast_forward(2 * MINUTE);
    expect(&mut f, &hook, "alert.opened No heartbeat");
}
