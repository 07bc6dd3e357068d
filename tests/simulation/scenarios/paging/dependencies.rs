//! Monitors that need others.

use super::wills;
use crate::fixture::{Fixture, NOTHING, Webhook, text};
use hubbub_simulation::{HOUR, MINUTE, Receiver, SECOND, World, simulate};
use hubbub_tests::environment::receiver::Response;
use serde_json::{Value, json};

simulate!(
    cause_pages_once_and_names_its_dependents,
    dependent_that_still_fails_pages_after_its_time,
    rare_cause_is_checked_afresh_on_any_server,
    healthy_cause_delays_a_page_by_one_check,
    dependent_that_has_reported_since_is_not_held,
    cause_pages_at_the_highest_priority_that_it_holds,
    cause_that_tells_nobody_holds_nothing,
    hub_without_a_policy_opens_one_alert,
    flaky_cause_cannot_hide_a_dead_dependent,
    link_that_returns_during_a_check_pages_nobody,
    maintenance_that_overruns_pages_the_cause,
    cause_with_an_older_fault_holds_when_it_dies,
    rare_job_waits_a_day_at_most,
    one_lost_check_neither_pages_nor_hides,
    link_that_stutters_before_it_dies_pages_once,
    outage_of_which_nobody_was_told_excuses_no_run,
    silenced_cause_holds_only_if_it_has_paged,
    wills_are_held_like_silence,
    warning_is_no_cause,
    chain_pages_its_root,
    bridge_holds_silence_but_no_bad_reading,
    job_gets_its_next_run_but_only_once,
    cycles_and_unknown_causes_are_refused,
);

fn probe(f: &mut Fixture, name: &str, options: &str) {
    let url = Receiver.url(name);
    f.run(&format!("monitor add {name} probe={url} {options}"));
}

fn respond(names: &[&str], response: Response) {
    for name in names {
        Receiver.respond(name, response);
    }
}

/// Starts a hub on which `a` and `b` need `router`, and all are up.
fn network(world: &World, router: &str, sites: &str) -> (Fixture, Webhook) {
    let mut f = Fixture::start(world.hub());
    let hook = f.pager(">", "hook", "repeat=1d");
    probe(&mut f, "router", router);
    for name in ["a", "b"] {
        probe(&mut f, name, &format!("needs=router {sites}"));
    }
    world.advance(90 * SECOND);
    (f, hook)
}

/// Returns the type and the channel of each notification about a monitor since the last call.
fn events(f: &Fixture, hook: &Webhook) -> Vec<String> {
    f.wait_until_idle(hook);
    let events = Receiver.take(&hook.path).into_iter().map(|it| it.json());
    let describe = |event: Value| format!("{} {}", text(&event["type"]), text(&event["channel"]));
    let mut events = Vec::from_iter(events.map(describe).filter(|event| !event.contains('$')));
    events.sort();
    events
}

fn cause_pages_once_and_names_its_dependents(world: &World) {
    let (mut f, hook) = network(world, "", "");
    respond(&["router", "a", "b"], Response::Hold);
    world.advance(4 * MINUTE);
    let pages = f.pages(&hook);
    assert!(
        pages[0].ends_with("/router\nThis affects a, b"),
        "{pages:?}"
    );
    assert_eq!(
        (pages.len(), f.unresolved()),
        (1, vec!["router probe".into()])
    );
    let held = f.monitor("a");
    assert_eq!([&held["state"], &held["held_by"]], ["down", "router"]);

    // A restart loses no hold, and the sites take longer to boot than their host.
    f.hub.kill();
    let mut f = Fixture::start(world.hub());
    Receiver.respond("router", Response::OK);
    world.advance(150 * SECOND);
    respond(&["a", "b"], Response::OK);
    world.advance(10 * MINUTE);
    assert_eq!(events(&f, &hook), ["alert.resolved router"]);
    let well = f.monitor("a");
    assert_eq!(
        (&well["state"], &well["held_by"]),
        (&json!("up"), &Value::Null)
    );
}

fn dependent_that_still_fails_pages_after_its_time(world: &World) {
    let (mut f, hook) = network(world, "", "every=15m");
    respond(&["router", "a", "b"], Response::Refuse);
    world.advance(19 * MINUTE);
    assert_eq!(events(&f, &hook), ["alert.opened router"]);

    // Neither is due for a check, so their last ones must not decide.
    respond(&["router", "a"], Response::OK);
    Receiver.respond("b", Response::Status(502));
    world.advance(150 * SECOND);
    assert_eq!(events(&f, &hook), ["alert.resolved router"]);
    world.advance(2 * MINUTE);
    let page = format!(
        "alert.opened The answer has status 502\n{}",
        Receiver.url("b")
    );
    assert_eq!(f.pages(&hook), [page]);
    assert_eq!(f.monitor_state("a"), "up");
}

fn rare_cause_is_checked_afresh_on_any_server(world: &World) {
    let _peers = ["beta", "gamma"].map(|name| world.hub_named(name).start());
    let (mut f, hook) = network(world, "every=1h for=30m", "every=10s for=0s");
    respond(&["router", "a", "b"], Response::Refuse);
    world.advance(20 * SECOND);
    assert_eq!(events(&f, &hook), ["alert.opened router"]);

    // While it holds an alert, its recovery does not wait for its interval either.
    respond(&["router", "a"], Response::OK);
    world.advance(4 * MINUTE);
    assert_eq!(f.unresolved(), ["b probe"]);
}

fn healthy_cause_delays_a_page_by_one_check(world: &World) {
    let (mut f, hook) = network(world, "every=1h", "every=10s for=0s");
    Receiver.take("router");
    Receiver.respond("a", Response::Refuse);
    world.advance(11 * SECOND);
    assert_eq!(events(&f, &hook), ["alert.opened a"]);
    assert_eq!(Receiver.take("router").len(), 1);
    assert!(f.monitor("a")["held_by"].is_null());
}

fn dependent_that_has_reported_since_is_not_held(world: &World) {
    let (mut f, hook) = network(world, "", "");
    // The router has merely stopped answering pings.
    Receiver.respond("router", Response::Refuse);
    world.advance(5 * MINUTE);
    f.run("alert ack router probe");
    Receiver.respond("a", Response::Refuse);
    world.advance(4 * MINUTE);
    assert_eq!(events(&f, &hook), ["alert.opened a", "alert.opened router"]);
}

fn cause_pages_at_the_highest_priority_that_it_holds(world: &World) {
    let (mut f, hook) = network(world, "priority=2", "");
    f.run("monitor add backup every=10m grace=1m priority=5 needs=router");
    respond(&["router", "a", "b"], Response::Refuse);
    world.advance(4 * MINUTE);
    assert_eq!(events(&f, &hook), ["alert.opened router"]);
    assert_eq!(f.alert("router", "probe")["priority"], 4);

    f.run("alert ack router probe");
    world.advance(8 * MINUTE);
    assert_eq!(events(&f, &hook), ["alert.opened router"]);
    assert_eq!(f.alert("router", "probe")["priority"], 5);
    assert_eq!(f.unresolved(), ["router probe"]);
}

fn cause_that_tells_nobody_holds_nothing(world: &World) {
    let (mut f, hook) = network(world, "every=10s for=0s", "every=10s for=0s");
    for (change, undo, warning) in [
        (
            "policy set hook channels=a,b",
            "policy set hook channels=>",
            "",
        ),
        ("monitor delete router", "monitors", "2 monitors"),
    ] {
        respond(&["router", "a", "b"], Response::Refuse);
        world.advance(MINUTE);
        assert_eq!(events(&f, &hook), ["alert.opened router"], "{change}");

        let reply = f.run(change);
        assert!(reply["warnings"].to_string().contains(warning), "{reply}");
        world.advance(12 * SECOND);
        let mut opened = events(&f, &hook);
        opened.retain(|event| event.starts_with("alert.opened"));
        assert_eq!(opened, ["alert.opened a", "alert.opened b"], "{change}");

        respond(&["router", "a", "b"], Response::OK);
        world.advance(5 * MINUTE);
        f.run(undo);
        world.advance(MINUTE);
        events(&f, &hook);
    }
}

fn hub_without_a_policy_opens_one_alert(world: &World) {
    let mut f = Fixture::start(world.hub());
    f.webhook(">", "everything", "");
    probe(&mut f, "router", "");
    for name in ["a", "b"] {
        probe(&mut f, name, "needs=router");
    }
    // Whoever reads this route would not learn of the router.
    f.webhook("b", "only-b", "");
    world.advance(MINUTE);
    respond(&["router", "a", "b"], Response::Refuse);
    world.advance(5 * MINUTE);
    assert_eq!(f.unresolved(), ["b probe", "router probe"]);
}

fn flaky_cause_cannot_hide_a_dead_dependent(world: &World) {
    let (mut f, _hook) = network(world, "every=10s for=0s", "");
    respond(&["router", "a"], Response::Refuse);
    for _ in 0..8 {
        Receiver.respond("router", Response::Refuse);
        world.advance(10 * SECOND);
        Receiver.respond("router", Response::OK);
        world.advance(40 * SECOND);
    }
    assert_eq!(f.unresolved(), ["a probe", "router probe"]);
}

fn link_that_returns_during_a_check_pages_nobody(world: &World) {
    let (f, hook) = network(world, "every=10s for=1h", "every=10m for=0s");
    world.advance(10 * MINUTE - 45 * SECOND);
    Receiver.respond("router", Response::Refuse);
    Receiver.respond_once("a", Response::Hold, "");
    Receiver.take("a");
    Receiver.next("a");
    Receiver.respond("router", Response::OK);
    world.advance(5 * MINUTE);
    assert_eq!(events(&f, &hook), NOTHING);
}

fn maintenance_that_overruns_pages_the_cause(world: &World) {
    let (mut f, hook) = network(world, "for=5m", "");
    f.run("silence > 10m");
    respond(&["router", "a", "b"], Response::Refuse);
    world.advance(15 * MINUTE);
    assert_eq!(events(&f, &hook), ["alert.opened router"]);
}

fn cause_with_an_older_fault_holds_when_it_dies(world: &World) {
    let mut f = Fixture::start(world.hub());
    f.pager(">", "hook", "");
    f.run(r#"monitor add host every=1m expect="disk < 90""#);
    probe(&mut f, "a", "needs=host");
    for _ in 0..3 {
        f.reading(world, "host", r#"{"disk":95}"#);
        world.advance(50 * SECOND);
    }
    Receiver.respond("a", Response::Refuse);
    world.advance(10 * MINUTE);
    assert_eq!(f.unresolved().len(), 2);
    assert_eq!(f.monitor("a")["held_by"], "host");

    Receiver.set_body("proxy", "degraded");
    probe(&mut f, "proxy", r#"for=10m expect="body contains fine""#);
    probe(&mut f, "b", "needs=proxy");
    world.advance(15 * MINUTE);
    respond(&["proxy", "b"], Response::Refuse);
    world.advance(5 * MINUTE);
    assert_eq!(f.monitor("b")["held_by"], "proxy");
}

fn rare_job_waits_a_day_at_most(world: &World) {
    let mut f = Fixture::start(world.hub());
    let hook = f.pager(">", "hook", "repeat=1d");
    f.run(r#"monitor add nas expect="== online""#);
    f.run("monitor add report every=7d needs=nas");

    // The outage is noticed a minute after the run was due.
    world.fast_forward(7 * 24 * HOUR + MINUTE);
    f.reading(world, "nas", "offline");
    world.fast_forward(2 * HOUR);
    Receiver.take(&hook.path);
    f.reading(world, "nas", "online");
    let title = f.next(&hook).json()["headers"]["title"].clone();
    assert!(text(&title).ends_with("but report has yet to recover"));

    world.fast_forward(25 * HOUR);
    assert_eq!(f.unresolved(), NOTHING);
    world.fast_forward(2 * HOUR);
    assert_eq!(f.unresolved(), ["report heartbeat"]);
    assert_eq!(f.monitor("report")["runs"].as_array().unwrap().len(), 1);
}

fn one_lost_check_neither_pages_nor_hides(world: &World) {
    let (mut f, hook) = network(world, "every=1h", "every=10s");
    let url = text(&f.run("monitor add job every=1d needs=router")["ping_url"]);
    let path = &url[url.find("/v1/").unwrap()..];
    Receiver.respond("a", Response::Refuse);
    world.advance(100 * SECOND);

    Receiver.respond_once("router", Response::Status(503), "");
    f.hub.http(&format!("GET {path}/fail"), &[], "");
    world.advance(40 * SECOND);
    assert_eq!(events(&f, &hook), ["alert.opened a", "alert.opened job"]);
    assert_eq!(f.monitor("job")["problem"], "A run has failed");
}

fn link_that_stutters_before_it_dies_pages_once(world: &World) {
    let (f, hook) = network(world, "", "every=10s");
    Receiver.take("router");
    Receiver.respond_once("router", Response::Refuse, "");
    Receiver.next("router");
    world.advance(20 * SECOND);
    respond(&["router", "a", "b"], Response::Refuse);
    world.advance(10 * MINUTE);
    assert_eq!(events(&f, &hook), ["alert.opened router"]);
}

fn outage_of_which_nobody_was_told_excuses_no_run(world: &World) {
    let mut f = Fixture::start(world.hub());
    f.pager(">", "hook", "");
    f.run(r#"monitor add nas expect="== online""#);
    f.run("monitor add job every=1h grace=10m needs=nas");
    world.fast_forward(58 * MINUTE);
    f.run("silence nas 6m");
    f.reading(world, "nas", "offline");
    world.advance(5 * MINUTE);
    f.reading(world, "nas", "online");
    world.advance(8 * MINUTE);
    assert_eq!(f.unresolved(), ["job heartbeat"]);
}

fn silenced_cause_holds_only_if_it_has_paged(world: &World) {
    let (mut f, hook) = network(world, "", "");
    respond(&["router", "a", "b"], Response::Refuse);
    world.advance(4 * MINUTE);
    let reply = f.run("silence router 1h");
    assert!(reply["warnings"].to_string().contains("2 monitors"));
    world.advance(4 * MINUTE);
    respond(&["router", "a", "b"], Response::OK);
    world.advance(4 * MINUTE);
    let told = ["alert.opened router", "alert.resolved router"];
    assert_eq!(events(&f, &hook), told);

    respond(&["router", "a", "b"], Response::Refuse);
    world.advance(4 * MINUTE);
    assert_eq!(events(&f, &hook), ["alert.opened a", "alert.opened b"]);
}

fn wills_are_held_like_silence(world: &World) {
    let (mut f, hook) = network(world, "", "");
    f.run(r#"monitor add plug/+ expect="== online" needs=router"#);
    let plugs = ["plug/lamp", "plug/dead"].map(|topic| wills::connect(&f.hub, topic));
    world.advance(20 * SECOND);
    Receiver.respond("router", Response::Refuse);
    drop(plugs);
    world.advance(5 * MINUTE);
    assert_eq!(events(&f, &hook), ["alert.opened router"]);

    Receiver.respond("router", Response::OK);
    world.advance(MINUTE);
    f.reading(world, "plug/lamp", "online");
    world.advance(3 * MINUTE);
    let told = ["alert.opened plug.dead", "alert.resolved router"];
    assert_eq!(events(&f, &hook), told);
}

fn warning_is_no_cause(world: &World) {
    Receiver.set_body("router", "good");
    let (f, hook) = network(world, r#"warn="body contains good""#, "");
    Receiver.set_body("router", "slow");
    Receiver.respond("a", Response::Refuse);
    world.advance(4 * MINUTE);
    assert_eq!(events(&f, &hook), ["alert.opened a", "alert.opened router"]);
}

fn chain_pages_its_root(world: &World) {
    let (mut f, hook) = network(world, "every=1h", "every=1h");
    probe(&mut f, "app", "every=10s for=0s needs=a,b");
    world.advance(MINUTE);
    respond(&["router", "a", "b", "app"], Response::Refuse);
    world.advance(MINUTE);
    assert_eq!(events(&f, &hook), ["alert.opened router"]);
    assert_eq!(f.monitor("app")["held_by"], "router");

    respond(&["router", "b"], Response::OK);
    world.advance(10 * MINUTE);
    let told = ["alert.opened a", "alert.resolved router"];
    assert_eq!(events(&f, &hook), told);
    assert_eq!(f.monitor("app")["held_by"], "a");
}

fn bridge_holds_silence_but_no_bad_reading(world: &World) {
    let mut f = Fixture::start(world.hub());
    f.pager(">", "hook", "");
    f.run(r#"monitor add z/bridge expect="state == online" for=1h"#);
    f.run(r#"monitor add z/+ every=5m expect="leak == false" needs=z/bridge"#);
    f.run(r#"monitor add freezer expect="age(seen) < 8m" needs=z/bridge"#);
    let report = |f: &Fixture, devices: &[&str]| {
        for device in devices {
            f.reading(world, device, r#"{"leak":false}"#);
        }
        let now = hubbub_shared::clock::timestamp().unix_ms();
        f.reading(world, "freezer", &json!({"seen": now}).to_string());
    };
    f.reading(world, "z/bridge", r#"{"state":"online"}"#);
    report(&f, &["z/cellar", "z/bath", "z/attic"]);

    f.reading(world, "z/bridge", r#"{"state":"offline"}"#);
    world.advance(20 * MINUTE);
    assert_eq!(f.unresolved(), ["z.bridge state-should-be-online"]);
    // A new schedule is no sign of life.
    f.run("monitor add z/+ every=6m");
    world.advance(SECOND);
    assert_eq!(f.monitor_state("z.attic"), "down");
    f.reading(world, "z/bath", r#"{"leak":true}"#);
    assert_eq!(f.unresolved()[0], "z.bath leak-should-be-false");
    // A pattern is not shown as held while one of its devices has an alert.
    assert!(f.monitor("z.*")["held_by"].is_null());

    f.reading(world, "z/bridge", r#"{"state":"online"}"#);
    for _ in 0..4 {
        world.advance(4 * MINUTE);
        report(&f, &["z/cellar", "z/bath"]);
    }
    assert_eq!(f.unresolved(), ["z.attic heartbeat"]);
}

fn job_gets_its_next_run_but_only_once(world: &World) {
    let mut f = Fixture::start(world.hub());
    f.pager(">", "hook", "");
    f.run(r#"monitor add nas expect="== online""#);
    let [good, _dead] = ["good", "dead"].map(|name| {
        let reply = f.run(&format!("monitor add {name} every=1h grace=10m needs=nas"));
        let url = text(&reply["ping_url"]);
        url[url.find("/v1/").unwrap()..].to_owned()
    });
    let nas = |f: &Fixture, state| f.reading(world, "nas", state);

    // The outage covers the time of the runs, and ends before their deadline.
    world.fast_forward(58 * MINUTE);
    nas(&f, "offline");
    world.advance(2 * MINUTE);
    f.hub.http(&format!("GET {good}/fail"), &[], "");
    world.advance(3 * MINUTE);
    nas(&f, "online");
    world.fast_forward(55 * MINUTE);
    assert_eq!(f.unresolved(), NOTHING);
    assert_eq!(f.monitor("dead")["held_by"], "nas");

    f.hub.http(&format!("GET {good}"), &[], "");
    nas(&f, "offline");
    world.advance(5 * MINUTE);
    nas(&f, "online");
    world.fast_forward(HOUR / 2);
    assert_eq!(f.unresolved(), ["dead heartbeat"]);
    assert_eq!(f.monitor_state("good"), "up");
}

fn cycles_and_unknown_causes_are_refused(world: &World) {
    let mut f = Fixture::with_accounts(world.hub());
    f.run("monitor add a every=1h");
    f.run("monitor add b every=1h needs=a");
    f.run("monitor add c every=1h needs=b");
    for (options, reason) in [
        ("a needs=a", "itself"),
        ("a needs=c", "cycle"),
        ("a needs=c dry_run=on", "cycle"),
        ("b needs=a,typo", "typo has no monitor"),
        ("b needs=z.*", "pattern"),
    ] {
        let reply = f.operator.call(&format!("monitor add {options}"));
        assert!(
            format!("{reply:?}").contains(reason),
            "{options}: {reply:?}"
        );
    }

    let mut bob = f.account("bob", "role=member");
    f.run("allow bob a read");
    let reply = bob.call("monitor add own every=1h needs=a");
    assert_eq!(reply.code(), "not-allowed");

    // A need outlasts its monitor, and does not block other changes.
    f.run("monitor delete a");
    assert_eq!(
        f.run("monitor add b every=2h")["monitor"]["spec"]["needs"],
        json!(["a"])
    );
    assert!(f.run("monitor add b needs=off")["monitor"]["spec"]["needs"].is_null());
}
