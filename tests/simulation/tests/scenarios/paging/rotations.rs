//! Rotations: hand-overs, overrides and edits, also while an alert is open.

use crate::fixture::{Fixture, NOTHING, text};
use hubbub_simulation::{DAY, HOUR, MINUTE, Receiver, SECOND, World, simulate};
use hubbub_tests::environment::receiver::Response;

simulate!(
    open_alert_follows_hand_overs_while_clocks_change,
    open_alert_follows_an_override_and_its_end,
    pending_page_moves_to_the_next_person,
    edit_applies_from_the_next_hand_over,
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
