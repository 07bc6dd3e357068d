//! Routes to and from people, and the conditions of routes.

use crate::fixture::{Fixture, NOTHING, device, summary, text};
use hubbub_simulation::{HOUR, MINUTE, Receiver, World, simulate, wait};
use hubbub_tests::environment::receiver::Response;
use hubbub_tests::{Client, Encoding};
use serde_json::json;

simulate!(
    person_receives_each_message_once,
    conditions_select_messages_and_alerts,
    device_ends_with_its_login_but_not_with_its_expiry,
);

fn person_receives_each_message_once(world: &World) {
    let mut f = Fixture::with_accounts(world.hub());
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
    world.fast_forward(90 * MINUTE);
    f.wait_for_route(phone.id, "waiting", 0);
    let requests = Receiver.take(&phone.path);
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
    let command = format!("route add person:ann {}", device(&Receiver.url("push")));
    let id = f.run(&command)["route"]["id"].as_u64().unwrap();
    Receiver.respond("push", Response::Status(404));
    f.run("msg ann anyone?");
    wait::until("the device's removal", || {
        f.route(id).is_none().then_some(())
    });
}

fn conditions_select_messages_and_alerts(world: &World) {
    let mut f = Fixture::start(world.hub());
    let high = f.webhook("ops", "high", "priority=high");
    let asleep = f.webhook("ops", "asleep", "hours=6-7 tz=UTC");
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

    // A higher priority reaches more routes, and pages the others again.
    f.run("alert open ops key=a priority=4 worse");
    assert_eq!(f.sent(&high), ["alert.opened worse"]);
    assert_eq!(f.sent(&pager), ["alert.opened worse"]);

    // Adding a route again replaces its conditions. The alert has outlasted the quiet hours.
    assert_eq!(f.webhook("ops", "asleep", "").id, asleep.id);
    assert_eq!(summary(&f.next(&asleep)), "alert.opened worse");
    assert_eq!(f.sent(&asleep), NOTHING);
}

#[track_caller]
fn add_route(client: &mut Client, arguments: &str) -> u64 {
    let reply = client.call(&format!("route add {arguments}"));
    reply.json()["route"]["id"].as_u64().unwrap()
}

fn add_device(client: &mut Client, name: &str) -> u64 {
    let target = device(&format!("https://push.example.org/{name}"));
    add_route(client, &format!("person:ann {target}"))
}

fn device_ends_with_its_login_but_not_with_its_expiry(world: &World) {
    let mut f = Fixture::with_accounts(world.hub());
    f.run("account add ann can=read=ops correct-horse");
    let mut ann = f.login("ann correct-horse");
    let mut register = |name: &str, options: &str| {
        let reply = ann
            .call(&format!("token create ann {options}"))
            .json()
            .clone();
        let token = text(&reply["token"]);
        let mut client = f.login(&token);
        (add_device(&mut client, name), token, client)
    };
    let (laptop, laptop_token, mut laptop_client) = register("laptop", "");
    let (tablet, tablet_token, _) = register("tablet", "");
    let (phone, phone_token, _) = register("phone", "expires=1h");
    let desktop = add_device(&mut ann, "desktop");

    laptop_client.send(&format!("token delete {laptop_token}"));
    wait::until("the logout", || f.route(laptop).is_none().then_some(()));
    f.run(&format!("token delete {tablet_token}"));
    assert!(f.route(tablet).is_none());

    world.fast_forward(2 * HOUR);
    f.hub
        .client(Encoding::Json)
        .call(&format!("login {phone_token}"))
        .error();
    f.token("ann");
    assert_eq!(
        [phone, desktop].map(|id| f.route(id).unwrap()["state"].clone()),
        ["ok", "ok"]
    );

    f.run("account change ann another-horse");
    assert_eq!([phone, desktop].map(|id| f.route(id)), [None, None]);
}
