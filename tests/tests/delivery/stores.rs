//! Delivery when the database is unavailable, is replaced, or does not exist.

use crate::delivery::fixture::{Fixture, advance_time, summary};
use hubbub_tests::environment::receiver::Response;
use hubbub_tests::process::binaries;
use hubbub_tests::{Backend, Cluster, Program, hub};
use std::process::Command;

#[test]
#[cfg(feature = "system")]
fn migration_carries_routes_alerts_and_monitors() {
    let target = Backend::Postgres.storage();
    let mut f = Fixture::start(hub::builder().name("alpha").data_dir(target.path()));
    let hook = f.webhook("ops", "hook", "");
    let late = f.webhook("ops", "late", "after=1h");
    let backup = f.webhook("backup", "backup", "after=0s");
    f.respond(&hook, Response::RetryAfter(3_600));
    let alert = f.run("alert open ops key=a fire")["alert"]["id"].clone();
    let attempt = f.next(&hook);
    f.wait_for_route(hook.id, "state", "failing");
    f.run("monitor add backup every=1h grace=1s kind=activity");
    f.run("silence quiet 1d");
    let lists = |f: &mut Fixture| {
        ["routes", "alerts ops a", "monitors", "silences", "pushkey"].map(|list| f.run(list))
    };
    let before = lists(&mut f);

    f.operator.send("quit");
    f.hub.terminate();
    assert!(f.hub.wait_exit().success());
    let mut migrate = Command::new(binaries::hubbubd());
    migrate.args([
        "migrate",
        "--to",
        target.postgres_url().unwrap(),
        "--name",
        "alpha",
    ]);
    migrate.arg("--data-dir").arg(target.path());
    Program::start(migrate).finish().ok();
    f.switch_to(target.hub().start());
    assert_eq!(lists(&mut f), before);

    f.respond(&hook, Response::OK);
    advance_time(&target, 90);
    assert_eq!(f.next(&hook).id(), attempt.id());
    assert_eq!(summary(&f.next(&late)), "alert.escalated fire");
    assert_eq!(f.next(&backup).json()["type"], "alert.opened");
    f.run("publish backup done");
    assert_eq!(f.next(&backup).json()["type"], "alert.resolved");
    assert_ne!(f.run("alert open ops key=b new")["alert"]["id"], alert);
}

#[test]
fn cluster_without_a_database_refuses_routes_and_alerts() {
    let cluster = Cluster::with(2, |_, hub| hub.in_memory());
    cluster.wait_joined();
    let hub = cluster.hub(0);
    let mut operator = hub.operator();
    for command in [
        "route add ops https://example.org/hook",
        "alert open ops fire",
        "silence ops 1h",
        "monitor add ops every=1h",
    ] {
        let (_, message) = operator.call(command).error();
        assert!(message.contains("database"), "{command}: {message}");
    }
    let response = hub.http("POST /ops", &["Alert: open"], "fire");
    assert!(
        response.status >= 400 && response.body.contains("database"),
        "{response:?}"
    );
}
