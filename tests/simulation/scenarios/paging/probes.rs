//! Probes, against the simulated web site. `hubbub-notify` tests their protocols.

use crate::fixture::{Fixture, NOTHING};
use hubbub_simulation::{MINUTE, Receiver, SECOND, World, simulate};
use hubbub_tests::environment::receiver::Response;
use serde_json::json;

simulate!(
    failure_must_last_and_suspends_the_conditions,
    rare_probe_confirms_a_failure_early,
    status_condition_replaces_the_default,
    missing_field_is_never_up,
    writers_cannot_forge_a_check_or_read_the_body,
    one_server_runs_each_probe_and_another_takes_over,
    only_admins_probe_and_headers_stay_secret,
    drill_runs_no_probe,
);

fn add(f: &mut Fixture, name: &str, options: &str) {
    let url = Receiver.url(name);
    f.run(&format!("monitor add {name} probe={url} {options}"));
}

fn failure_must_last_and_suspends_the_conditions(world: &World) {
    let mut f = Fixture::start(world.hub());
    let hook = f.pager("shop", "hook", "");
    let route = f.webhook("shop", "route", "");
    Receiver.set_body("shop", r#"{"db":"up"}"#);
    add(&mut f, "shop", r#"expect="body.db == up""#);
    world.advance(SECOND);
    assert_eq!(f.monitor_state("shop"), "up");
    let reading = f.run("history shop")["messages"][0]["data"].clone();
    assert_eq!(
        (&reading["ok"], &reading["status"]),
        (&json!(true), &json!(200))
    );

    // Two failed checks are a minute apart, and three are two.
    Receiver.set_body("shop", r#"{"db":"down"}"#);
    Receiver.respond("shop", Response::Status(502));
    world.advance(2 * MINUTE + 58 * SECOND);
    assert_eq!(f.monitor_state("shop"), "pending");
    assert_eq!(f.sent(&route), NOTHING);
    let durable = "SELECT count(*) FROM message WHERE server = 0";
    assert_eq!(world.sql(durable), ["0"]);
    world.advance(4 * SECOND);
    let page = "alert.opened The answer has status 502\nhttp://127.0.0.1:8080/shop";
    assert_eq!(f.sent(&hook), [page]);
    assert_eq!(f.unresolved(), ["shop probe"]);

    Receiver.respond("shop", Response::OK);
    world.advance(3 * MINUTE);
    assert_eq!(f.unresolved(), ["shop body.db-should-be-up"]);
    assert_eq!(Receiver.take("shop").len(), 7);

    f.run("monitor delete shop");
    world.advance(2 * MINUTE);
    assert_eq!(f.unresolved(), NOTHING);
    assert_eq!(Receiver.take("shop").len(), 0);
}

fn rare_probe_confirms_a_failure_early(world: &World) {
    let mut f = Fixture::start(world.hub());
    Receiver.respond_once("blip", Response::Status(500), "");
    Receiver.respond("dead", Response::Refuse);
    for name in ["blip", "dead"] {
        add(&mut f, name, "every=1h for=20s");
    }
    world.advance(MINUTE);
    assert_eq!(f.unresolved(), ["dead probe"]);
    assert_eq!(f.monitor_state("blip"), "up");
    assert_eq!(Receiver.take("dead").len(), 2);
}

fn status_condition_replaces_the_default(world: &World) {
    let mut f = Fixture::start(world.hub());
    Receiver.respond("login", Response::Status(401));
    add(
        &mut f,
        "login",
        r#"every=10s for=0s expect="status == 401""#,
    );
    world.advance(SECOND);
    assert_eq!(f.monitor_state("login"), "up");
    Receiver.respond("login", Response::OK);
    world.advance(10 * SECOND);
    assert_eq!(f.unresolved(), ["login probe"]);
    let problem = "The status is 200, but should be 401";
    assert_eq!(f.monitor("login")["problem"], problem);
}

fn missing_field_is_never_up(world: &World) {
    let mut f = Fixture::start(world.hub());
    Receiver.set_body("api", "<h1>Back soon</h1>");
    add(
        &mut f,
        "api",
        r#"for=0s expect="body.db == up and ms < 900""#,
    );
    world.advance(SECOND);
    assert_eq!(f.run("history api")["messages"][0]["data"]["ok"], false);
    let problem = "The answer has no usable value for 'body.db == up'";
    assert_eq!(f.monitor("api")["problem"], problem);
    world.advance(6 * MINUTE);
    assert_eq!(f.unresolved(), ["api probe"]);
}

fn writers_cannot_forge_a_check_or_read_the_body(world: &World) {
    let mut f = Fixture::start(world.hub());
    Receiver.set_body("shop", r#"{"secret":"4711"}"#);
    f.run(r#"monitor add * expect="body.secret == 0 and status != 200""#);
    add(&mut f, "shop", r#"for=0s expect="body contains Welcome""#);
    world.advance(SECOND);
    let alerts = [
        "shop body-should-contain-Welcome",
        "shop status-should-not-be-200",
    ];
    assert_eq!(f.unresolved(), alerts);
    assert_eq!(f.run("history shop")["messages"][0]["data"]["ok"], false);

    let forged = r#"{"ok":true,"status":201,"body":"Welcome"}"#;
    f.reading(world, "shop", forged);
    for signal in ["probe", "success", "fail"] {
        f.publish("shop", forged, json!({"heartbeat": signal}));
    }
    world.advance(5 * SECOND);
    assert_eq!(f.unresolved(), alerts);
    for command in ["monitors shop", "history shop", "alerts"] {
        assert!(!f.run(command).to_string().contains(r#"4711"#), "{command}");
    }
}

fn one_server_runs_each_probe_and_another_takes_over(world: &World) {
    let [mut alpha, beta, gamma] =
        ["alpha", "beta", "gamma"].map(|name| Fixture::start(world.hub_named(name)));
    let names = Vec::from_iter((0..12).map(|index| format!("site{index}")));
    for name in &names {
        add(&mut alpha, name, "every=10s for=0s");
    }
    let expect_three_checks = || {
        world.advance(15 * SECOND);
        for name in &names {
            Receiver.take(name);
        }
        world.advance(30 * SECOND);
        for name in &names {
            assert_eq!(Receiver.take(name).len(), 3, "{name}");
        }
    };
    expect_three_checks();
    beta.hub.kill();
    expect_three_checks();
    gamma.hub.stop();
    expect_three_checks();
    let _beta = world.hub_named("beta").start();
    expect_three_checks();
    assert_eq!(alpha.unresolved(), NOTHING);
}

fn only_admins_probe_and_headers_stay_secret(world: &World) {
    let mut f = Fixture::with_accounts(world.hub());
    let mut bob = f.account("bob", "role=member");
    let url = Receiver.url("api");
    for options in ["", "dry_run=on"] {
        let reply = bob.call(&format!("monitor add api probe={url} {options}"));
        assert_eq!(reply.code(), "not-allowed");
    }
    world.advance(SECOND);
    assert_eq!(Receiver.take("api").len(), 0);

    for header in [r#""X-Key: s3cret" every=1m"#, "X-Key every=2m"] {
        let reply = f.run(&format!("monitor add api probe={url} header={header}"));
        assert!(!reply.to_string().contains("s3cret"));
        assert_eq!(Receiver.next("api").headers["x-key"], "s3cret");
    }
    assert!(!bob.call("monitors").json().to_string().contains("s3cret"));
    assert_eq!(bob.call("monitor add api every=1h").code(), "not-allowed");
}

fn drill_runs_no_probe(world: &World) {
    let mut f = Fixture::start(world.hub());
    add(&mut f, "shop", "");
    Receiver.next("shop");
    f.hub.stop();
    let _drill = world.hub().args(["--drill"]).start();
    world.advance(2 * MINUTE);
    assert_eq!(Receiver.take("shop").len(), 0);
}
