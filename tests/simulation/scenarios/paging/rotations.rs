//! Rotations: hand-overs, overrides and edits, also while an alert is open.

use crate::fixture::{Fixture, NOTHING, text};
use hubbub_simulation::{DAY, HOUR, MINUTE, Receiver, SECOND, World, simulate};
use hubbub_tests::environment::receiver::Response;
use serde_json::{Value, json};

simulate!(
    open_alert_follows_hand_overs_while_clocks_change,
    open_alert_follows_an_override_and_its_end,
    pending_page_moves_to_the_next_person,
    edit_applies_from_the_next_hand_over,
    shift_outside_the_hours_uses_no_turn,
    first_person_is_the_first_on_call,
    default_hand_over_is_at_the_start_of_the_hours,
    months_are_those_of_the_calendar,
    days_of_an_override_are_those_of_the_calendar,
    override_keeps_the_hours_unless_it_would_do_nothing,
    next_person_is_the_one_whom_oncall_shows,
    upgrade_keeps_who_is_on_call_and_the_order,
);

const OPENED: [&str; 1] = ["alert.opened fire"];

fn open_alert_follows_hand_overs_while_clocks_change(world: &World) {
    // Berlin skips from 02:00 to 03:00 on Sunday, 2035-03-25. This is noon on the Friday before.
    world.suspend(81 * DAY + 12 * HOUR);
    let mut f = Fixture::with_accounts(world.hub());
    let [ann, next @ ..] = ["ann", "bob", "cat", "dan"].map(|name| f.person(name));
    f.run("rotation set ops ann bob cat dan every=1d from=02:30 tz=Europe/Berlin");
    f.run("policy set ops channels=ops repeat=1d rotation:ops");
    f.run("alert open ops fire");
    assert_eq!(f.pages(&ann), OPENED);

    // The hand-overs are at 01:30, 01:30 and 00:30 UTC.
    world.fast_forward(MINUTE);
    for (phone, shift) in next.iter().zip([13 * HOUR + 30 * MINUTE, DAY, 23 * HOUR]) {
        world.fast_forward(shift - 2 * MINUTE);
        assert_eq!(f.pages(phone), NOTHING, "{}", phone.path);
        world.fast_forward(2 * MINUTE);
        assert_eq!(f.pages(phone), OPENED, "{}", phone.path);
    }

    // Ann has had no repeat after her shift, but learns how the alert ends.
    f.run("alert resolve ops");
    assert_eq!(f.pages(&ann), ["alert.resolved fire"]);
}

fn open_alert_follows_an_override_and_its_end(world: &World) {
    let mut f = Fixture::with_accounts(world.hub());
    let [ann, bob, cat] = ["ann", "bob", "cat"].map(|name| f.person(name));
    f.run("rotation set ops ann bob tz=UTC");
    f.run("policy set ops channels=ops repeat=10m rotation:ops");
    f.run("alert open ops fire");
    assert_eq!(f.pages(&ann), OPENED);

    let token = f.token("bob");
    f.login(&token).call("rotation override ops for=1h").ok();
    world.advance(7 * SECOND);
    assert_eq!(f.pages(&bob), OPENED);

    // The newest override wins.
    f.run("rotation override ops cat from=00:05 for=20m");
    world.fast_forward(24 * MINUTE);
    assert_eq!(f.pages(&cat), ["alert.opened fire", "alert.repeated fire"]);
    assert_eq!(f.pages(&bob), NOTHING);
    world.fast_forward(MINUTE);
    assert_eq!(f.pages(&bob), ["alert.repeated fire"]);
    assert_eq!(f.pages(&ann), NOTHING);

    f.run("rotation cancel ops 1");
    world.advance(2 * SECOND);
    assert_eq!(f.pages(&ann), ["alert.repeated fire"]);
}

fn pending_page_moves_to_the_next_person(world: &World) {
    let mut f = Fixture::with_accounts(world.hub());
    let [ann, bob] = ["ann", "bob"].map(|name| f.person(name));
    f.run("rotation set ops ann bob every=1h from=00:02 tz=UTC");
    f.run("policy set ops channels=ops repeat=1d rotation:ops");
    f.respond(&ann, Response::Status(500));
    f.run("alert open ops key=a fire");
    world.fast_forward(2 * MINUTE + 2 * SECOND);
    assert_eq!(f.pages(&bob), OPENED);

    Receiver.take(&ann.path);
    f.respond(&ann, Response::OK);
    world.fast_forward(50 * MINUTE);
    assert_eq!(f.pages(&ann), NOTHING);
    assert_eq!(f.alert("ops", "a")["deliveries"][0]["state"], "canceled");

    // The page that has never arrived does not count when it is her turn again.
    world.fast_forward(10 * MINUTE);
    assert_eq!(f.pages(&ann), OPENED);
}

/// Returns who is on call, and who is next.
fn on_call(f: &mut Fixture) -> [String; 2] {
    let steps = &f.run("oncall ops")["policies"][0]["steps"];
    [0, 1].map(|index| text(&steps[index]["recipients"][0]["person"]))
}

fn edit_applies_from_the_next_hand_over(world: &World) {
    let mut f = Fixture::with_accounts(world.hub());
    let [ann, bob, cat, _] = ["ann", "bob", "cat", "dan"].map(|name| f.person(name));
    f.run("rotation set ops ann bob cat every=1d from=09:00 tz=UTC");
    f.run("policy set ops channels=ops repeat=1d rotation:ops 1d=rotation:ops+1");

    let edited = f.run("rotation set ops cat dan");
    let applies_at = text(&edited["rotation"]["applies_at"]);
    assert!(applies_at.starts_with("2035-01-01T09:00"), "{edited}");
    f.hub.kill();
    let mut f = Fixture::start(world.hub());
    f.run("alert open ops fire");
    assert_eq!(f.pages(&ann), OPENED);

    world.fast_forward(9 * HOUR + MINUTE);
    assert_eq!(f.pages(&cat), OPENED);
    assert_eq!(f.pages(&bob), NOTHING);
    assert_eq!(on_call(&mut f), ["cat", "dan"]);

    f.run("rotation set ops bob ann immediately=on");
    assert_eq!(on_call(&mut f), ["bob", "ann"]);
    world.advance(2 * SECOND);
    assert_eq!(f.pages(&bob), OPENED);
}

/// Starts a hub with four members. It is Monday, 2035-01-01, 00:00 UTC.
fn team(world: &World) -> Fixture {
    let mut f = Fixture::with_accounts(world.hub());
    for name in ["ann", "bob", "cat", "dan"] {
        f.person(name);
    }
    f
}

/// Lists the shifts of a rotation, each as its person and its start in UTC: `ann 01-31T09:00`.
fn shifts(f: &mut Fixture, arguments: &str) -> String {
    let reply = f.run(&format!("rotations {arguments}"));
    let shifts = reply["rotations"][0]["shifts"].as_array().unwrap();
    let describe = |it: &Value| format!("{} {}", text(&it["person"]), &text(&it["start"])[5..16]);
    Vec::from_iter(shifts.iter().map(describe)).join(", ")
}

fn shift_outside_the_hours_uses_no_turn(world: &World) {
    let mut f = team(world);
    f.run(r#"rotation set ops ann bob cat every=1d from=00:00 hours="Mon-Fri 9-17" tz=UTC"#);
    assert_eq!(
        shifts(&mut f, "ops from=2035-01-05T00:00 for=5d"),
        "bob 01-05T09:00, cat 01-08T09:00, ann 01-09T09:00"
    );
    // 52 weeks have 260 turns.
    assert_eq!(
        shifts(&mut f, "ops from=2035-12-31T00:00 for=1d"),
        "cat 12-31T09:00"
    );

    // An edit on Saturday does not take away Monday's turn.
    world.suspend(5 * DAY + HOUR);
    f.run("rotation set ops ann bob cat dan");
    assert_eq!(
        shifts(&mut f, "ops for=4d"),
        "cat 01-08T09:00, dan 01-09T09:00"
    );
}

fn first_person_is_the_first_on_call(world: &World) {
    let mut f = team(world);
    // Saturday, before the time of the hand-over.
    world.suspend(5 * DAY + 2 * HOUR);
    let options = r#"from="Mon 09:00" hours="Mon-Fri 9-17" tz=UTC"#;
    for every in ["12h", "1d", "1w"] {
        f.run(&format!(
            "rotation set ops every={every} {options} ann bob cat"
        ));
        assert_eq!(shifts(&mut f, "ops for=3d"), "ann 01-08T09:00", "{every}");
        f.run("rotation set ops ann bob cat dan");
        assert_eq!(shifts(&mut f, "ops for=3d"), "ann 01-08T09:00", "{every}");
        f.run("rotation set ops cat bob immediately=on");
        assert_eq!(shifts(&mut f, "ops for=3d"), "cat 01-08T09:00", "{every}");
        f.run("rotation delete ops");
    }

    // What remains of a shift is a turn.
    f.run(r#"rotation set ops from="Tue 09:00" hours="Mon-Fri 9-17" tz=UTC ann bob"#);
    assert_eq!(
        shifts(&mut f, "ops for=4d"),
        "ann 01-08T09:00, bob 01-09T09:00"
    );
}

fn default_hand_over_is_at_the_start_of_the_hours(world: &World) {
    let mut f = team(world);
    for (every, from) in [
        ("1w", "Mon 08:00"),
        ("1month", "08:00"),
        ("1d", "Mon 08:00"),
    ] {
        f.run("rotation delete ops");
        let reply = f.run(&format!(
            "rotation set ops every={every} hours=8-20 tz=UTC ann bob"
        ));
        assert_eq!(reply["rotation"]["from"], from);
    }
    assert_eq!(
        shifts(&mut f, "ops for=2d"),
        "ann 01-01T08:00, bob 01-02T08:00"
    );

    let edited = f.run("rotation set ops hours=7-20");
    assert_eq!(edited["rotation"]["from"], "Mon 08:00");
}

fn months_are_those_of_the_calendar(world: &World) {
    let mut f = team(world);
    for (options, expected) in [
        (
            "every=1month from=2035-01-31T09:00",
            "ann 01-31T08:00, bob 02-28T08:00, ann 03-31T07:00",
        ),
        (
            "every=1month",
            "bob 01-01T08:00, ann 02-01T08:00, bob 03-01T08:00, ann 04-01T07:00",
        ),
        (
            r#"every=2months from="Tue 09:00""#,
            "ann 12-05T08:00, bob 02-06T08:00",
        ),
        (
            "every=1y from=2034-02-01T09:00",
            "ann 02-01T08:00, bob 02-01T08:00",
        ),
    ] {
        f.run(&format!(
            "rotation set ops {options} tz=Europe/Berlin ann bob"
        ));
        let listed = shifts(&mut f, "ops from=2035-01-02T00:00 for=3months");
        assert_eq!(listed, expected, "{options}");
        f.run("rotation delete ops");
    }

    // An edit that applies on February 28 remembers the 31st.
    f.run("rotation set ops every=1month from=2035-01-31T09:00 tz=UTC ann bob");
    world.suspend(40 * DAY);
    f.run("rotation set ops ann cat bob");
    assert_eq!(
        shifts(&mut f, "ops for=2months"),
        "ann 01-31T09:00, cat 02-28T09:00, bob 03-31T09:00"
    );
}

fn days_of_an_override_are_those_of_the_calendar(world: &World) {
    let mut f = team(world);
    f.run("rotation set ops ann tz=Europe/Berlin");
    // Clocks go forward on March 25.
    for (length, end) in [
        ("1d", "2035-03-25T07:00"),
        ("24h", "2035-03-25T08:00"),
        ("86400s", "2035-03-25T08:00"),
        ("1w2h", "2035-03-31T09:00"),
        ("1month", "2035-04-24T07:00"),
    ] {
        let command = "rotation override ops from=2035-03-24T09:00 dry_run=on bob";
        let reply = f.run(&format!("{command} for={length}"));
        let added = &reply["rotation"]["overrides"][0];
        assert!(text(&added["end"]).starts_with(end), "{length}: {added}");
    }
}

fn override_keeps_the_hours_unless_it_would_do_nothing(world: &World) {
    let mut f = team(world);
    f.run(r#"rotation set ops ann bob from="Mon 00:00" hours="Mon-Fri 8-20" tz=UTC"#);
    let add = |f: &mut Fixture, arguments: &str| {
        f.run(&format!("rotation override ops {arguments}"))["changes"].to_string()
    };
    let weekend = "ops from=2035-01-04T21:00 for=4d";

    let change = add(&mut f, "cat");
    assert!(
        change.contains("until Mon 8 Jan at 00:00 UTC, only during"),
        "{change}"
    );
    assert_eq!(add(&mut f, "cat"), "[]");
    assert_eq!(shifts(&mut f, weekend), "cat 01-05T08:00, bob 01-08T08:00");

    let change = add(&mut f, r#"dan from="Sat 10:00" for=8h"#);
    assert!(change.contains("also outside"), "{change}");
    assert_eq!(
        shifts(&mut f, weekend),
        "cat 01-05T08:00, dan 01-06T10:00, bob 01-08T08:00"
    );

    add(&mut f, "cat hours=off");
    assert_eq!(shifts(&mut f, weekend), "cat 01-01T00:00, bob 01-08T08:00");
    let (_, message) = f
        .operator
        .call("rotation override ops cat hours=8-9")
        .error();
    assert!(message.contains("covers all hours"), "{message}");
}

fn next_person_is_the_one_whom_oncall_shows(world: &World) {
    let mut f = team(world);
    f.run(r#"rotation set ops ann bob from="Mon 00:00" hours="Mon-Fri 0-8" tz=UTC"#);
    f.run("policy set ops channels=ops rotation:ops 1d=rotation:ops+1");
    for (command, expected) in [
        ("rotations", ["ann", "bob"]),
        ("rotation override ops dan", ["dan", "bob"]),
    ] {
        f.run(command);
        assert_eq!(on_call(&mut f), expected, "{command}");
        let shown = &f.run("oncall")["rotations"][0]["shifts"];
        assert_eq!([0, 1].map(|index| text(&shown[index]["person"])), expected);
    }

    // Outside the hours, the next person is not paged either.
    let steps = &f.run("oncall ops at=2035-01-10T12:00Z")["policies"][0]["steps"];
    assert_eq!(steps[1]["recipients"][0]["obstacle"], "off-hours");
}

fn upgrade_keeps_who_is_on_call_and_the_order(world: &World) {
    const HOUR_MS: i64 = 3_600_000;
    // The Unix time of an hour on a day of January 2035.
    let at = |day: i64, hour: i64| 2_051_222_400_000 + ((day - 1) * 24 + hour) * HOUR_MS;
    let version = |people: &str, every_s: u64, start: i64| {
        let people = people
            .split(' ')
            .map(|name| json!({"name": name, "serial": 1}));
        let hours = (every_s == 86_400).then(|| json!({"days": 31, "start": 540, "end": 1020}));
        let schedule = json!({
            "people": Vec::from_iter(people), "every_s": every_s, "from": {"Once": start},
            "zone": "UTC", "hours": hours,
        });
        json!({"schedule": schedule, "applies_ms": start, "start": start, "first": 0})
    };
    let weekdays = version("a b c d e f g", 86_400, at(1, 9));
    let monthly = version("a b c", 2_630_016, at(1, 9));
    let mut late_edit = version("x y", 604_800, at(8, 9));
    late_edit["applies_ms"] = at(13, 9).into();
    late_edit["schedule"]["hours"] = weekdays["schedule"]["hours"].clone();
    let weekend = json!({
        "id": 1, "person": {"name": "z", "serial": 1}, "period": {"start": at(12, 16), "end": at(13, 16)},
    });

    for (versions, overrides, upgraded_ms, listing, expected) in [
        // Friday's is the twelfth shift, but only the tenth turn.
        (
            json!([weekdays]),
            json!([weekend]),
            at(12, 12),
            "from=2035-01-11T00:00 for=6d",
            "d 01-11T09:00, e 01-12T09:00, z 01-12T16:00, f 01-15T09:00, g 01-16T09:00",
        ),
        // On Saturday, Monday's shift is kept.
        (
            json!([weekdays]),
            json!([]),
            at(13, 12),
            "from=2035-01-19T00:00 for=4d",
            "e 01-19T09:00, f 01-22T09:00",
        ),
        (
            json!([weekdays, version("x y w", 86_400, at(13, 9))]),
            json!([]),
            at(12, 12),
            "from=2035-01-12T00:00 for=5d",
            "e 01-12T09:00, x 01-15T09:00, y 01-16T09:00",
        ),
        (
            json!([weekdays, version("x y w", 86_400, at(16, 9))]),
            json!([]),
            at(12, 12),
            "from=2035-01-12T00:00 for=5d",
            "e 01-12T09:00, f 01-15T09:00, x 01-16T09:00",
        ),
        // The first shift of this weekly edit has no hours, but remains a turn.
        (
            json!([version("a b", 604_800, at(6, 9)), late_edit]),
            json!([]),
            at(12, 12),
            "from=2035-01-15T00:00 for=1d",
            "y 01-15T09:00",
        ),
        // By the calendar, the shift of b would have ended the day before.
        (
            json!([monthly]),
            json!([]),
            at(61, 12),
            "from=2035-03-02T12:00 for=2months",
            "b 01-31T19:33, c 03-03T06:07, a 04-01T09:00, b 05-01T09:00",
        ),
    ] {
        // The migration adds `upgraded_ms` to what 0.3.0 has stored.
        let stored = json!({
            "name": "ops", "versions": versions, "overrides": overrides, "last_override_id": 1,
            "upgraded_ms": upgraded_ms,
        });
        world.sql("DELETE FROM rotation");
        world.sql(&format!("INSERT INTO rotation VALUES ('ops', '{stored}')"));
        let mut f = Fixture::start(world.hub());
        assert_eq!(shifts(&mut f, &format!("ops {listing}")), expected);
        f.hub.kill();
    }
}
