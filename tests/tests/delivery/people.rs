//! Routes to and from people, and the conditions of routes.

use crate::fixture::{Fixture, NOTHING, advance_time, device, summary};
use hubbub_tests::environment::receiver::Response;
use hubbub_tests::{Storage, on_every_store, wait};
use serde_json::json;
use std::time::{SystemTime, UNIX_EPOCH};

on_every_store!(
    person_receives_each_message_once,
    conditions_select_messages_and_alerts,
);

fn person_receives_each_message_once(storage: &Storage) {
    let mut f = Fixture::with_accounts(storage.hub());
    f.run("account add ann can=read=team.>");
    let phone = f.webhook("person:ann", "phone", "");

    f.run("publish team.chat nobody is mentioned");
    f.run("publish team.chat hello @ann");
    f.run("publish team.chat Ann: lunch?");
    f.run("publish secret about @ann");
    f.run("msg ann psst");
    assert_eq!(
        f.sent(&phone),
        ["direct psst", "mention Ann: lunch?", "mention hello @ann"]
    );

    f.run("route add team.> person:ann");
    f.run("route add team.ops person:ann");
    let shortcut = f.webhook("team.ops", "phone", "");
    f.run("publish team.ops plain");
    f.run("publish team.ops for @ann");
    f.run("alert open team.ops fire");
    f.wait_for_route(shortcut.id, "waiting", 0);
    assert_eq!(
        f.sent(&phone),
        ["alert.opened fire", "mention for @ann", "message plain"]
    );

    // A new target of the person receives the alerts that are already open.
    let pager = f.webhook("person:ann", "pager", "after=0s");
    assert_eq!(summary(&f.next(&pager)), "alert.opened fire");
    f.run("alert ack team.ops");

    // A flood collapses, but does not swallow a direct message.
    f.respond(&phone, Response::RetryAfter(3_600));
    f.run("msg ann important");
    f.next(&phone);
    f.wait_for_route(phone.id, "state", "failing");
    for number in 1..=50 {
        f.run(&format!("publish team.chat line {number}"));
    }
    f.respond(&phone, Response::OK);
    advance_time(storage, 90);
    f.wait_for_route(phone.id, "waiting", 0);
    let requests = f.receiver.take(&phone.path);
    let more = requests
        .iter()
        .filter_map(|request| request.json()["more"].as_u64());
    assert_eq!(requests.len() as u64 + more.sum::<u64>(), 51);
    assert!(requests.len() < 20, "{} requests", requests.len());
    for expected in ["direct important", "message line 50"] {
        assert!(
            requests.iter().any(|request| summary(request) == expected),
            "{expected}"
        );
    }

    // A push service reports that a subscription has expired.
    let command = format!("route add person:ann {}", device(&f.receiver.url("push")));
    let id = f.run(&command)["route"]["id"].as_u64().unwrap();
    f.receiver.respond("push", Response::Status(404));
    f.run("msg ann anyone?");
    wait::until("the device's removal", || {
        f.route(id).is_none().then_some(())
    });
}

fn conditions_select_messages_and_alerts(storage: &Storage) {
    let mut f = Fixture::start(storage.hub());
    let hour = SystemTime::now()
        .duration_since(UNIX_EPOCH)
        .unwrap()
        .as_secs()
        / 3_600;
    let later = format!("hours={}-{} tz=UTC", (hour + 6) % 24, (hour + 7) % 24);
    let high = f.webhook("ops", "high", "priority=high");
    let asleep = f.webhook("ops", "asleep", &later);
    let pager = f.webhook("ops", "pager", "after=0s");

    for priority in ["3", "4", "5"] {
        f.publish("ops", priority, json!({"priority": priority}));
    }
    f.run("alert open ops key=a priority=3 minor");
    f.run("alert open ops key=b priority=5 major");
    assert_eq!(
        f.sent(&high),
        ["alert.opened major", "message 4", "message 5"]
    );
    assert_eq!(f.sent(&asleep), ["alert.opened major", "message 5"]);
    assert_eq!(f.sent(&pager), ["alert.opened major", "alert.opened minor"]);

    // A higher priority reaches more routes, without paging the others again.
    f.run("alert open ops key=a priority=4 worse");
    assert_eq!(f.sent(&high), ["alert.opened worse"]);
    assert_eq!(f.sent(&pager), NOTHING);

    // Adding a route again replaces its conditions. The alert has outlasted the quiet hours.
    assert_eq!(f.webhook("ops", "asleep", "").id, asleep.id);
    assert_eq!(summary(&f.next(&asleep)), "alert.opened worse");
    assert_eq!(f.sent(&asleep), NOTHING);
}
