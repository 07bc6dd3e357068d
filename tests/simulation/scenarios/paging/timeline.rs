//! What an alert remembers: its changes, its notes, and a snooze.

use crate::fixture::{Fixture, NOTHING, text};
use hubbub_shared::protocol::limits::MAX_ALERT_EVENTS;
use hubbub_simulation::{DAY, HOUR, SECOND, World, simulate};
use hubbub_tests::Encoding;
use serde_json::Value;

simulate!(
    timeline_keeps_every_event_with_its_author,
    notes_displace_no_change,
    snooze_outlasts_a_flap_unless_it_gets_worse,
    snooze_ends_with_a_persons_resolution_or_a_quiet_day,
);

/// Returns the events of the latest alert `disk`, such as `note ann restarted`.
fn events(f: &mut Fixture) -> Vec<String> {
    let describe = |event: &Value| {
        let parts = ["kind", "by", "note"].map(|name| event[name].as_str());
        Vec::from_iter(parts.into_iter().flatten()).join(" ")
    };
    let alert = f.alert("ops", "disk");
    Vec::from_iter(alert["events"].as_array().unwrap().iter().map(describe))
}

fn timeline_keeps_every_event_with_its_author(world: &World) {
    let mut f = Fixture::with_accounts(world.hub());
    let [mut ann, mut bob] = ["ann", "bob"].map(|name| f.account(name, "role=member"));
    let mut script = f.account("script", "can=write=ops");
    script.call("alert open ops key=disk priority=4 full").ok();
    ann.call("alert ack ops key=disk note=cleaning").ok();
    script.call("alert open ops key=disk priority=5 full").ok();
    bob.call("alert ack ops disk").ok();
    assert_eq!(
        script.call("alert note ops key=disk x").code(),
        "not-allowed"
    );
    script.call("alert resolve ops disk").ok();
    bob.call("alert note ops key=disk a log had grown").ok();

    assert_eq!(
        events(&mut f),
        [
            "opened script",
            "acked ann",
            "note ann cleaning",
            "reopened script",
            "acked bob",
            "resolved script",
            "note bob a log had grown",
        ]
    );
    let unreadable = script.call("alerts ops disk");
    assert!(unreadable.json()["alerts"][0]["events"].is_null());
}

fn notes_displace_no_change(world: &World) {
    let mut f = Fixture::start(world.hub());
    f.run("alert open ops key=disk full");
    for number in 0..=MAX_ALERT_EVENTS {
        f.run(&format!("alert note ops key=disk n{number}"));
        if number == MAX_ALERT_EVENTS / 2 {
            f.run("alert ack ops disk");
        }
    }
    let events = events(&mut f);
    assert_eq!(events.len(), MAX_ALERT_EVENTS + 2);
    assert!(events.iter().any(|event| event.starts_with("acked")));
    assert!(events[1].ends_with(" n0") && events.last().unwrap().ends_with(" n400"));
}

fn snooze_outlasts_a_flap_unless_it_gets_worse(world: &World) {
    let mut f = Fixture::start(world.hub());
    let pager = f.pager("ops", "pager", "repeat=1d");
    f.run("alert open ops key=disk priority=4 full");
    f.run("alert ack ops key=disk for=4h note=ordered");
    f.run("alert resolve ops disk");
    f.sent(&pager);

    world.fast_forward(HOUR);
    f.run("alert open ops key=disk priority=4 full");
    world.fast_forward(2 * HOUR);
    assert_eq!(f.sent(&pager), NOTHING);
    let inherited = events(&mut f);
    assert!(inherited[1].starts_with("still-snoozed") && inherited[2].ends_with("ordered"));
    world.fast_forward(HOUR + SECOND);
    assert_eq!(f.sent(&pager).len(), 1);

    f.run("alert ack ops key=disk for=4h");
    f.run("alert resolve ops disk");
    f.run("alert open ops key=disk priority=5 full");
    assert_eq!(f.alert("ops", "disk")["state"], "open");

    // Without accounts, a person is known only by her name.
    let mut ann = f.hub.named(Encoding::Json, "ann");
    let mut script = f.hub.named(Encoding::Json, "script");
    script.call("alert open ops key=db down").ok();
    ann.call("alert ack ops key=db for=4h").ok();
    ann.call("alert resolve ops db").ok();
    script.call("alert open ops key=db down").ok();
    assert_eq!(f.alert("ops", "db")["state"], "open");
}

fn snooze_ends_with_a_persons_resolution_or_a_quiet_day(world: &World) {
    let mut f = Fixture::with_accounts(world.hub());
    let tokens = ["ann", "script"].map(|name| {
        f.run(&format!("account add {name} role=member"));
        f.token(name)
    });
    for (resolver, pause, state) in [(1, HOUR, "acked"), (0, HOUR, "open"), (1, 2 * DAY, "open")] {
        f.login(&tokens[1])
            .call("alert open ops key=disk full")
            .ok();
        f.login(&tokens[0])
            .call("alert ack ops key=disk for=7d")
            .ok();
        f.login(&tokens[resolver])
            .call("alert resolve ops disk")
            .ok();
        world.fast_forward(pause);
        f.login(&tokens[1])
            .call("alert open ops key=disk full")
            .ok();
        assert_eq!(text(&f.alert("ops", "disk")["state"]), state);
    }
}
