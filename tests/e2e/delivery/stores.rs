//! Delivery when the database is unavailable, is replaced, or does not exist.

use crate::delivery::fixture::{Fixture, advance_time, summary};
use hubbub_tests::environment::receiver::Response;
use hubbub_tests::process::binaries;
use hubbub_tests::{Backend, Cluster, Program, hub, isolated_command};

#[test]
#[ignore = "system test"]
fn migration_carries_everything_that_pages() {
    let target = Backend::Postgres.storage();
    let mut f = Fixture::start(hub::builder().name("alpha").data_dir(target.path()));
    let hook = f.webhook("ops", "hook", "");
    let late = f.pager("ops", "late", "1h");
    f.run("account add root role=admin");
    let mut ann = f.account("ann", "role=member");
    let backup = f.contact("ann", "backup");
    ann.call("conversation add chat notify=all").ok();
    drop(ann);
    f.run("rotation set day ann");
    f.run("policy set backup channels=backup repeat=10m rotation:day");
    assert_eq!(f.next(&backup).json()["type"], "direct");
    assert!(f.sent(&backup).is_empty());
    f.run("rotation override day for=2d ann");
    f.respond(&hook, Response::RetryAfter(3_600));
    let alert = f.run("alert open ops key=a fire")["alert"]["id"].clone();
    let attempt = f.next(&hook);
    f.wait_for(hook.id, "state", "failing");
    f.run("monitor add backup every=1h grace=1s kind=activity");
    f.run("silence quiet 1d");
    f.run("provider set mail smtp://hub:secret@mail.invalid from=hub@example.org");
    let lists = |f: &mut Fixture| {
        let rotation = f.run("rotations")["rotations"][0].take();
        let lists = [
            "routes",
            "contacts",
            "policies",
            "alerts ops a",
            "monitors",
            "silences",
            "providers",
            "pushkey",
        ];
        (lists.map(|list| f.run(list)), rotation["overrides"].clone())
    };
    let before = lists(&mut f);

    f.operator.send("quit");
    f.hub.terminate();
    assert!(f.hub.wait_exit().success());
    let mut migrate = isolated_command(binaries::hubbubd());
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
    let page = f.next(&backup).json();
    assert_eq!(
        [&page["type"], &page["channel"]],
        ["alert.opened", "backup"],
        "{page}"
    );
    f.run("publish backup done");
    let follow_up = f.next(&backup).json();
    assert_eq!(follow_up["type"], "alert.resolved", "{follow_up}");
    f.run("publish chat followed");
    assert_eq!(summary(&f.next(&backup)), "message followed");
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
        "contact add person=ann https://example.org/hook",
        "rotation set ops ann",
        "policy set ops channels=ops admins",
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
