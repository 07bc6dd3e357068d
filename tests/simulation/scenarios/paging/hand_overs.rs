//! The notices and the test around a hand-over.

use crate::fixture::{Fixture, is_notice};
use hubbub_simulation::{DAY, HOUR, MINUTE, Receiver, SECOND, World, simulate};
use hubbub_tests::environment::receiver::{Request, Response};

simulate!(
    hand_over_is_announced_once_by_several_servers,
    weekly_hours_do_not_interrupt_a_turn,
    short_overrides_flood_nobody,
    unused_rotation_announces_nothing,
    only_the_current_turn_is_announced_after_an_outage,
    hand_over_is_announced_after_the_clock_is_set_back,
    admins_learn_before_the_shift_that_no_method_works,
    notice_lists_the_unresolved_alerts_that_its_reader_takes_over,
);

/// Starts a hub on which ann and bob take turns from Monday 00:00 UTC, and awaits ann's first notice.
fn start(world: &World, options: &str) -> Fixture {
    let mut f = Fixture::new(world.hub().start());
    f.run("account add root role=admin");
    for name in ["ann", "bob"] {
        f.run(&format!("account add {name} can=read=>"));
        f.run(&format!("contact add person={name} {}", Receiver.url(name)));
    }
    f.run(&format!(
        "rotation set ops from=00:00 tz=UTC {options} ann bob"
    ));
    f.run("policy set ops channels=ops rotation:ops");
    assert!(
        describe(&Receiver.next("ann")).starts_with("direct You are now on call for ops, until ")
    );
    f
}

fn describe(request: &Request) -> String {
    let event = request.json();
    ["type", "data"]
        .map(|key| event[key].as_str().unwrap())
        .join(" ")
}

/// Asserts that the notifications of a contact method since the last call start with `expected`.
#[track_caller]
fn assert_sent(path: &str, expected: &[&str]) {
    let mut requests = Receiver.take(path);
    requests.retain(|request| !is_notice(&request.json()));
    let sent: Vec<_> = requests.iter().map(describe).collect();
    let is_match = std::iter::zip(&sent, expected).all(|(sent, start)| sent.starts_with(start));
    assert!(is_match && sent.len() == expected.len(), "{path}: {sent:?}");
}

const TEST: &str = "test You are on call for ops from";
const INCOMING: &str = "direct You are now on call for ops";
const OUTGOING: &str = "direct You are no longer on call for ops.";

fn hand_over_is_announced_once_by_several_servers(world: &World) {
    let f = start(world, "every=1d");
    let _beta = world.hub_named("beta").start();
    world.fast_forward(22 * HOUR + 59 * MINUTE);
    assert_sent("bob", &[]);
    world.fast_forward(2 * MINUTE);
    assert_sent("bob", &[&format!("{TEST} Tue 2 Jan at 00:00 UTC")]);

    f.hub.kill();
    let mut f = Fixture::new(world.hub().start());
    f.run("rotation override ops from=2035-02-01T00:00 for=1h bob");
    world.fast_forward(HOUR);
    assert_sent("ann", &[&format!("{OUTGOING} It is now the turn of bob.")]);
    assert_sent(
        "bob",
        &[&format!("{INCOMING}, until Wed 3 Jan at 00:00 UTC.")],
    );

    f.run("rotation override ops for=3h ann");
    world.fast_forward(4 * HOUR);
    assert_sent("ann", &[INCOMING, OUTGOING]);
    assert_sent("bob", &[OUTGOING, TEST, INCOMING]);

    let state = || world.sql("SELECT alive_ms + (SELECT sum(fence) FROM job) FROM hub");
    let before = state();
    world.advance(20 * SECOND);
    assert_eq!(state(), before);
    f.run("policy delete ops");
    f.run("rotation delete ops");
    world.advance(2 * SECOND);
    assert!(
        world
            .sql("SELECT key FROM job WHERE key LIKE 'rotation:%'")
            .is_empty()
    );
}

fn short_overrides_flood_nobody(world: &World) {
    let mut f = start(world, "");
    for _ in 0..100 {
        f.run("rotation override ops for=1s bob");
        world.advance(3 * SECOND);
    }
    for name in ["ann", "bob"] {
        let count = Receiver.take(name).len();
        assert!(count <= 7, "{name} got {count}");
    }
}

fn unused_rotation_announces_nothing(world: &World) {
    let mut f = start(world, "every=1d");
    f.run(&format!("contact add person=root {}", Receiver.url("root")));
    f.run("policy delete ops");
    f.run("rotation set spare bob");
    world.fast_forward(DAY + HOUR);
    for path in ["ann", "bob", "root"] {
        assert_sent(path, &[]);
    }

    f.run("policy set default rotation:ops");
    world.advance(2 * SECOND);
    assert_sent("ann", &[]);
    assert_sent("bob", &[INCOMING]);
}

fn weekly_hours_do_not_interrupt_a_turn(world: &World) {
    let _f = start(world, "hours=\"Mon-Fri 0-8\"");
    world.fast_forward(4 * DAY + 7 * HOUR);
    assert_sent("ann", &[]);
    world.fast_forward(2 * HOUR);
    assert_sent("ann", &[OUTGOING]);
    assert_sent("bob", &[]);
    world.fast_forward(5 * DAY);
    assert_sent("ann", &[]);
    assert_sent(
        "bob",
        &[TEST, &format!("{INCOMING}, until Fri 12 Jan at 08:00 UTC.")],
    );
}

fn only_the_current_turn_is_announced_after_an_outage(world: &World) {
    let mut f = start(world, "every=1d");
    for (days, incoming, other) in [(5, "bob", "ann"), (2, "bob", "ann"), (1, "ann", "bob")] {
        world.advance(SECOND);
        f.hub.kill();
        world.suspend(days * DAY + 2 * HOUR);
        f = Fixture::new(world.hub().start());
        world.advance(5 * SECOND);
        assert_sent(incoming, &[INCOMING]);
        assert_sent(other, &[]);
    }
}

fn hand_over_is_announced_after_the_clock_is_set_back(world: &World) {
    let _f = start(world, "every=1d");
    world.jump_clock(100 * 86_400);
    world.advance(MINUTE);
    world.jump_clock(-100 * 86_400);
    world.advance(10 * SECOND);
    world.fast_forward(DAY);
    assert_sent("bob", &[TEST, INCOMING]);
}

fn admins_learn_before_the_shift_that_no_method_works(world: &World) {
    let mut f = start(world, "every=1d");
    for (path, options) in [
        ("late", "after=5m hours=23:20-8 tz=UTC"),
        ("quiet", "hours=8-22 tz=UTC"),
    ] {
        f.run(&format!(
            "contact add person=bob {options} {}",
            Receiver.url(path)
        ));
    }
    f.run(&format!(
        "contact add person=ann after=5m {}",
        Receiver.url("spare")
    ));
    Receiver.respond("ann", Response::Status(500));
    world.fast_forward(23 * HOUR + 10 * MINUTE);
    assert_sent("late", &[]);
    world.fast_forward(20 * MINUTE);
    assert_sent("late", &[TEST]);

    // One working method is enough.
    world.fast_forward(DAY);
    assert_sent("quiet", &[]);
    assert_sent("spare", &[TEST]);
    assert!(f.alert("$sys.alerts", "failing-targets").is_null());

    Receiver.respond("spare", Response::Status(400));
    world.fast_forward(2 * DAY);
    let alert = f.alert("$sys.alerts", "failing-targets");
    assert_eq!(alert["state"], "open");
    assert!(alert.to_string().contains("ann's webhook"), "{alert}");
}

fn notice_lists_the_unresolved_alerts_that_its_reader_takes_over(world: &World) {
    let mut f = start(world, "every=1d");
    f.run("policy set ops channels=ops.* priority=4");
    f.run("deny bob ops.secret");
    for alert in [
        "ops.db priority=5 disk full",
        "ops.web key=slow title=Slow details",
        "ops.web key=minor priority=3 another policy's priority",
        "ops.secret unreadable",
        "ops.old resolved",
        "shop another policy's channel",
    ] {
        f.run(&format!("alert open {alert}"));
    }
    let token = f.token("root");
    f.login(&token).call("alert ack ops.db").ok();
    f.run("alert resolve ops.old");
    let next_notice = |path: &str| {
        Receiver.take(path);
        world.fast_forward(DAY + MINUTE);
        let mut sent = Receiver.take(path).into_iter().map(|it| describe(&it));
        sent.find(|text| text.starts_with(INCOMING)).unwrap()
    };
    let notice = next_notice("bob");
    let list =
        "Unresolved alerts:\n- disk full (ops.db), acknowledged by root\n- Slow (ops.web), open";
    assert!(notice.ends_with(list), "{notice}");

    // The policy need not apply at the time of the hand-over.
    f.run("policy set ops hours=18-20 tz=UTC");
    for key in 0..10 {
        f.run(&format!("alert open ops.many key={key} one of many"));
        f.run(&format!("alert ack ops.many key={key}"));
    }
    f.run("deny ann person:root");
    let notice = next_notice("ann");
    assert!(!notice.contains("root"), "{notice}");
    assert_eq!(notice.matches("\n- ").count(), 10, "{notice}");
    assert!(notice.contains("disk full") && notice.contains("There are more"));
}
