//! The public status page.

use crate::fixture::Fixture;
use hubbub_simulation::{DatabaseFault, MINUTE, Receiver, SECOND, World, simulate};
use hubbub_tests::environment::receiver::Response;
use serde_json::{Value, json};

simulate!(
    shows_only_what_an_admin_has_named,
    only_admins_write_on_it,
    says_when_it_is_out_of_date,
);

fn page(f: &Fixture) -> Value {
    f.hub.http("GET /v1/status", &[], "").ok()
}

fn html(f: &Fixture) -> String {
    // A link on another site leads here, through a proxy with a login of its own.
    let headers = [
        "Accept: text/html",
        "Sec-Fetch-Site: cross-site",
        "Authorization: Basic cHJveHk6c2VjcmV0",
    ];
    let response = f.hub.http("GET /v1/status", &headers, "");
    assert_eq!(response.status, 200);
    response.body
}

fn shows_only_what_an_admin_has_named(world: &World) {
    let _peer = world.hub_named("beta").start();
    let mut f = Fixture::with_accounts(world.hub());
    f.run("monitor add vault every=1d");
    assert_eq!(f.hub.http("GET /v1/status", &[], "").status, 404);

    let url = Receiver.url("jellyfin");
    f.run(&format!(
        r#"monitor add media probe={url} public="Films <b>" note="Ask <Ann>""#
    ));
    let state_after = |f: &Fixture, time| {
        world.advance(time + 6 * SECOND);
        page(f)["monitors"][0]["state"].clone()
    };
    assert_eq!(state_after(&f, SECOND), "up");
    Receiver.respond("jellyfin", Response::Status(502));
    assert_eq!(state_after(&f, MINUTE), "unstable");
    assert_eq!(state_after(&f, 2 * MINUTE), "down");
    f.run("silence media 1h disk swap");
    assert_eq!(state_after(&f, SECOND), "maintenance");

    assert!(html(&f).contains("Films &lt;b&gt;") && html(&f).contains("Ask &lt;Ann&gt;"));
    let both = html(&f) + &page(&f).to_string();
    for secret in [
        "vault",
        "jellyfin",
        "status 502",
        "swap",
        "<script",
        "alpha",
    ] {
        assert!(!both.contains(secret), "{secret}");
    }
    let monitor = page(&f)["monitors"][0].clone();
    let fields = Vec::from_iter(monitor.as_object().unwrap().keys());
    assert_eq!(fields, ["name", "note", "state", "uptime"]);

    f.run("monitor add media public=off");
    world.advance(SECOND / 2);
    assert_eq!(f.hub.http("GET /v1/status", &[], "").status, 404);
}

fn only_admins_write_on_it(world: &World) {
    let mut f = Fixture::with_accounts(world.hub());
    let mut bob = f.account("bob", "role=member");
    bob.call("monitor add backup every=1d").ok();
    assert_eq!(
        bob.call("monitor add backup public=Mine").code(),
        "not-allowed"
    );

    f.run("monitor regenerate backup");
    assert_eq!(
        f.operator.call("monitor add backup note=hi").code(),
        "bad-argument"
    );
    f.run("monitor add backup public=Backups");
    world.advance(SECOND);
    let monitor = page(&f)["monitors"][0].clone();
    assert_eq!(
        [&monitor["name"], &monitor["state"]],
        ["Backups", "unknown"]
    );
}

fn says_when_it_is_out_of_date(world: &World) {
    let mut f = Fixture::start(world.hub());
    f.run(r#"monitor add z/+ expect="== ok" public=Sensors"#);
    f.reading(world, "z/a", "ok");
    let summary = |f: &Fixture| json!([page(f)["stale"], page(f)["monitors"][0]["state"]]);
    for fault in [DatabaseFault::Down, DatabaseFault::RejectsCommits] {
        world.advance(30 * SECOND);
        assert_eq!(summary(&f), json!([false, "up"]));

        // Visits read nothing.
        world.set_database_fault(Some(fault));
        assert_eq!(summary(&f), json!([false, "up"]));
        world.advance(40 * SECOND);
        assert_eq!(summary(&f), json!([true, "unknown"]));
        assert!(html(&f).contains("out of date"));
        world.set_database_fault(None);
    }
}
