//! Silences stop routes, but not subscribers.

use crate::fixture::{Fixture, NOTHING, summary};
use hubbub_tests::{Storage, on_every_store};

on_every_store!(silence_holds_alerts_until_it_is_lifted_or_ends);

fn silence_holds_alerts_until_it_is_lifted_or_ends(storage: &Storage) {
    let mut f = Fixture::start(storage.hub());
    let hook = f.webhook("ops.>", "hook", "");
    f.run("alert open ops.db key=old earlier");
    assert_eq!(f.sent(&hook), ["alert.opened earlier"]);

    f.run("silence ops.* 1h maintenance");
    assert_eq!(f.run("silences")["silences"][0]["reason"], "maintenance");
    let mut subscriber = f.subscriber("ops.db");
    f.run("publish ops.db noise");
    f.run("alert open ops.db key=a lasting");
    for expected in ["noise", "lasting"] {
        assert_eq!(subscriber.message().get("data"), expected);
    }
    assert!(f.alert("ops.db", "a")["silenced_until"].is_string());

    // Only those who were paged learn of a resolution.
    f.run("alert open ops.db key=b brief");
    f.run("alert resolve ops.db b");
    f.run("alert resolve ops.db old");
    assert_eq!(f.sent(&hook), ["alert.resolved earlier"]);

    assert_eq!(f.operator.call("silence ops.db off").code(), "bad-argument");
    f.run("silence ops.* off");
    assert_eq!(summary(&f.next(&hook)), "alert.opened lasting");

    f.run("silence ops.web 1h");
    f.run("alert open ops.web outlasting");
    assert_eq!(f.sent(&hook), NOTHING);
    f.run("silence ops.web 1s");
    assert_eq!(summary(&f.next(&hook)), "alert.opened outlasting");
    assert_eq!(f.sent(&hook), NOTHING);
}
