//! When probes are checked, for how long, and what happens if the hub cannot check them.

use crate::fixture::{Fixture, NOTHING};
use hubbub_simulation::{MINUTE, Receiver, SECOND, World, simulate};
use hubbub_tests::environment::receiver::Response;

simulate!(
    good_check_is_confirmed_within_a_minute,
    timeout_is_kept_and_needs_a_probe,
    checks_that_the_hub_cannot_make_share_one_alert,
);

fn add(f: &mut Fixture, name: &str, options: &str) {
    let url = Receiver.url(name);
    f.run(&format!("monitor add {name} probe={url} {options}"));
}

fn good_check_is_confirmed_within_a_minute(world: &World) {
    let mut f = Fixture::start(world.hub());
    add(&mut f, "shop", "every=10m for=0s");
    let checks_within = |minutes| {
        world.advance(minutes * MINUTE);
        Receiver.take("shop").len()
    };
    // The checks are at the minutes 0, 1, 11, 21, 22 and 32.
    assert_eq!(checks_within(2), 2);
    Receiver.respond_once("shop", Response::Refuse, "");
    assert_eq!(checks_within(18), 1);
    assert_eq!(f.unresolved(), ["shop probe"]);
    assert_eq!(checks_within(3), 2);
    assert_eq!(f.unresolved(), NOTHING);
    assert_eq!(checks_within(8), 0);
}

fn timeout_is_kept_and_needs_a_probe(world: &World) {
    let mut f = Fixture::start(world.hub());
    Receiver.respond("shop", Response::Hold);
    add(&mut f, "shop", "timeout=30s");
    add(&mut f, "shop", "every=5m");
    world.advance(MINUTE);
    assert_eq!(f.monitor("shop")["spec"]["timeout"], "30s");
    let history = f.run("history shop").to_string();
    assert!(history.contains("no answer within 30 seconds"), "{history}");

    for options in ["shop timeout=61s", "shop timeout=0s", "job timeout=5s"] {
        let reply = f.operator.call(&format!("monitor add {options}"));
        assert_eq!(reply.code(), "bad-argument", "{options}");
    }
    f.run("monitor add shop timeout=10s");
    assert!(f.monitor("shop")["spec"]["timeout"].is_null());
    f.run("monitor add shop timeout=1m");
    f.run("monitor add shop probe=off");
}

/// Returns the number of unresolved alerts about probes that the hub cannot check.
fn unchecked_alerts(f: &mut Fixture) -> usize {
    let list = f.run("alerts $sys.alerts").to_string();
    list.matches("unchecked-probes@").count()
}

fn checks_that_the_hub_cannot_make_share_one_alert(world: &World) {
    let mut f = Fixture::start(world.hub());
    let names = ["blog", "shop", "wiki"];
    for name in names {
        Receiver.set_exhausted(name, true);
        add(&mut f, name, "for=0s");
    }
    world.advance(20 * SECOND);
    assert_eq!(unchecked_alerts(&mut f), 0);
    world.advance(7 * MINUTE);
    assert_eq!(unchecked_alerts(&mut f), 1);
    assert_eq!(f.monitor_state("shop"), "late");
    assert_eq!(f.unresolved(), NOTHING);
    assert_eq!(f.run("history shop")["messages"], serde_json::json!([]));

    Receiver.set_exhausted("blog", false);
    Receiver.set_exhausted("shop", false);
    f.run("monitor delete wiki");
    world.advance(MINUTE);
    assert_eq!(unchecked_alerts(&mut f), 0);
    assert_eq!(f.monitor_state("shop"), "up");
}
