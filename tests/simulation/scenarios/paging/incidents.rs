//! One fault is one incident: tolerances, flapping, and steps of the clock.

use crate::fixture::{Fixture, NOTHING};
use hubbub_simulation::{HOUR, MINUTE, Receiver, SECOND, World, simulate};
use hubbub_tests::environment::receiver::Response;

simulate!(
    good_time_counts_down,
    site_that_mostly_fails_opens_one_alert,
    site_that_fails_in_two_ways_by_turns_opens_an_alert,
    probe_needs_two_good_checks,
    alert_that_returns_takes_longer_to_resolve,
    setting_the_clock_changes_no_tolerance,
    setting_the_clock_forward_escalates_but_neither_repeats_nor_ends_a_delay,
    downtime_is_no_evidence_against_a_site,
    job_stays_down_when_its_alert_is_resolved_by_hand,
);

fn probe(f: &mut Fixture, name: &str, options: &str) {
    let url = Receiver.url(name);
    f.run(&format!("monitor add {name} probe={url} {options}"));
}

fn good_time_counts_down(world: &World) {
    let mut f = Fixture::start(world.hub());
    f.run(r#"monitor add freezer expect="< -15" for=10m"#);
    for (reading, minutes) in [("-9", 8), ("-18", 3), ("-9", 4)] {
        f.reading(world, "freezer", reading);
        world.fast_forward(minutes * MINUTE);
    }
    world.advance(55 * SECOND);
    assert_eq!(f.unresolved(), NOTHING);
    world.advance(10 * SECOND);
    assert_eq!(f.unresolved(), ["freezer should-be-below--15"]);
}

fn site_that_mostly_fails_opens_one_alert(world: &World) {
    let mut f = Fixture::start(world.hub());
    let hook = f.pager("shop", "hook", "");
    for status in [502, 502, 502, 200].repeat(8) {
        Receiver.respond_once("shop", Response::Status(status), "");
    }
    probe(&mut f, "shop", "every=10s for=30s");
    world.advance(5 * MINUTE);
    assert_eq!(f.sent(&hook).len(), 1);
    assert_eq!(f.unresolved(), ["shop probe"]);
}

fn site_that_fails_in_two_ways_by_turns_opens_an_alert(world: &World) {
    let mut f = Fixture::start(world.hub());
    let hook = f.pager("shop", "hook", "repeat=1h");
    for (status, body) in [(502, ""), (502, ""), (200, "Sorry"), (200, "Cart")].repeat(5) {
        Receiver.respond_once("shop", Response::Status(status), body);
    }
    probe(&mut f, "shop", r#"expect="body not contains Sorry""#);
    world.advance(3 * MINUTE);
    assert_eq!(f.unresolved(), ["shop body-should-not-contain-Sorry"]);
    // No two checks in a row are good.
    world.advance(16 * MINUTE);
    assert_eq!(f.sent(&hook).len(), 1);
}

fn probe_needs_two_good_checks(world: &World) {
    let mut f = Fixture::start(world.hub());
    Receiver.respond_once("shop", Response::Status(502), "");
    probe(&mut f, "shop", "every=1h for=0s");
    world.advance(2 * MINUTE - 5 * SECOND);
    assert_eq!(Receiver.take("shop").len(), 2);
    assert_eq!(f.unresolved(), ["shop probe"]);
    world.advance(10 * SECOND);
    assert_eq!(f.unresolved(), NOTHING);
}

fn alert_that_returns_takes_longer_to_resolve(world: &World) {
    let mut f = Fixture::start(world.hub());
    f.run(r#"monitor add fridge expect="< 8""#);
    for minutes in [0, 1, 2, 4, 8, 16, 30, 30] {
        for reading in ["8.1", "7.9"] {
            f.reading(world, "fridge", reading);
        }
        if minutes > 0 {
            world.fast_forward(minutes * MINUTE - 2 * SECOND);
            assert_eq!(f.unresolved().len(), 1, "{minutes} minutes");
        }
        world.advance(4 * SECOND);
        assert_eq!(f.unresolved(), NOTHING, "{minutes} minutes");
    }

    world.fast_forward(HOUR);
    for reading in ["8.1", "7.9"] {
        f.reading(world, "fridge", reading);
    }
    assert_eq!(f.unresolved(), NOTHING);
}

fn setting_the_clock_changes_no_tolerance(world: &World) {
    let mut f = Fixture::start(world.hub());
    f.run(r#"monitor add freezer expect="< -15" for=2m"#);
    f.run("monitor add job every=7d for=2m");
    Receiver.respond("shop", Response::Status(503));
    probe(&mut f, "shop", "every=10s for=2m");
    f.reading(world, "freezer", "-9");
    f.publish("job", "failed", serde_json::json!({"heartbeat": "fail"}));
    for step_s in [3600, -7200, 30] {
        world.advance(29 * SECOND);
        world.jump_clock(step_s);
    }
    world.advance(20 * SECOND);
    assert_eq!(f.unresolved(), NOTHING);
    world.advance(30 * SECOND);
    assert_eq!(f.unresolved().len(), 3);
}

fn setting_the_clock_forward_escalates_but_neither_repeats_nor_ends_a_delay(world: &World) {
    let mut f = Fixture::start(world.hub());
    let hooks = f.escalation("ops", "repeat=10m", [("0s", "first"), ("10m", "second")]);
    let [patient] = f.escalation("lab", "repeat=1d", [("10m", "patient")]);
    f.run("alert open ops fire");
    f.run("alert open lab warm");
    world.advance(5 * SECOND);
    world.jump_clock(3700);
    world.advance(10 * SECOND);
    assert_eq!(hooks.each_ref().map(|hook| f.sent(hook).len()), [1, 1]);
    world.fast_forward(9 * MINUTE);
    assert_eq!(f.sent(&patient), NOTHING);
    world.advance(MINUTE + 5 * SECOND);
    assert_eq!(f.sent(&patient).len(), 1);
}

fn downtime_is_no_evidence_against_a_site(world: &World) {
    let mut f = Fixture::start(world.hub());
    Receiver.respond("shop", Response::Status(503));
    probe(&mut f, "shop", "for=20m");
    world.advance(5 * SECOND);
    f.hub.stop();
    world.suspend(HOUR);
    f = Fixture::start(world.hub());
    world.advance(5 * MINUTE);
    assert_eq!(f.monitor_state("shop"), "pending");
}

fn job_stays_down_when_its_alert_is_resolved_by_hand(world: &World) {
    let mut f = Fixture::start(world.hub());
    f.run("monitor add backup every=1m grace=1s");
    world.advance(62 * SECOND);
    f.run("alert resolve backup heartbeat");
    world.advance(3 * SECOND);
    assert_eq!(f.unresolved(), NOTHING);
    assert_eq!(f.monitor_state("backup"), "down");
}
