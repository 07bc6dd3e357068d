//! What reaches a person besides pages, and the conditions of routes.

use crate::fixture::{Fixture, NOTHING, device, summary, text};
use hubbub_simulation::{HOUR, MINUTE, Receiver, SECOND, World, simulate, wait};
use hubbub_tests::environment::receiver::Response;
use hubbub_tests::{Client, Encoding};
use serde_json::json;

simulate!(
    person_receives_each_message_once,
    flood_does_not_hide_urgent_messages_of_other_channels,
    notification_level_selects_chat_for_all_devices_but_never_pages,
    burst_notifies_only_if_it_stays_unread,
    conditions_select_messages_and_alerts,
    device_ends_with_its_login_but_not_with_its_expiry,
);

fn person_receives_each_message_once(world: &World) {
    let mut f = Fixture::with_accounts(world.hub());
    let mut ann = f.account("ann", "can=read=team.>");
    let phone = f.contact("ann", "phone", "");

    f.run("publish team.chat nobody is mentioned");
    f.run("publish team.chat hello @ann");
    f.run("publish team.chat Ann: lunch?");
    f.run("publish secret about @ann");
    f.run("msg ann psst");
    assert_eq!(
        f.sent(&phone),
        ["direct psst", "mention Ann: lunch?", "mention hello @ann"]
    );

    ann.call("conversation add team.> notify=all").ok();
    ann.call("conversation add team.ops notify=all").ok();
    // A route to the same address prevails, so the mention arrives as its message.
    let shortcut = f.webhook("team.ops", "phone", "");
    f.run("publish team.ops plain");
    f.run("publish team.ops for @ann");
    f.run("alert open team.ops fire");
    f.wait_until_idle(&shortcut);
    assert_eq!(
        f.sent(&phone),
        ["alert.opened fire", "message for @ann", "message plain"]
    );

    // A new contact method receives the alerts that are already open.
    let pager = f.contact("ann", "pager", "");
    assert_eq!(summary(&f.next(&pager)), "alert.opened fire");
    f.run("alert ack team.ops");
    assert_eq!(f.sent(&shortcut), ["alert.acked fire"]);

    // A flood collapses, but does not swallow a direct message.
    f.respond(&phone, Response::RetryAfter(3_600));
    f.run("msg ann important");
    f.next(&phone);
    f.wait_until_failing(&phone);
    for number in 1..=50 {
        f.run(&format!("publish team.chat line {number}"));
    }
    f.respond(&phone, Response::OK);
    world.fast_forward(90 * MINUTE);
    f.wait_until_idle(&phone);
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
    let command = format!("contact add person=ann {}", device(&Receiver.url("push")));
    let id = f.run(&command)["contact"]["id"].as_u64().unwrap();
    Receiver.respond("push", Response::Status(404));
    f.run("msg ann anyone?");
    wait::until("the device's removal", || {
        f.contact_method(id).is_none().then_some(())
    });
}

fn notification_level_selects_chat_for_all_devices_but_never_pages(world: &World) {
    let mut f = Fixture::with_accounts(world.hub());
    let mut ann = f.account("ann", "role=member");
    let devices = ["phone", "laptop"].map(|path| f.contact("ann", path, ""));
    let delayed = f.contact("ann", "delayed", "after=5m");
    f.run("policy set ops channels=ops priority=5 person:ann");

    let page = "alert.opened major";
    for (level, expected) in [
        (
            "all",
            &[page, "alert.opened minor", "mention @ann", "message chat"][..],
        ),
        ("mentions", &[page, "mention @ann"]),
        ("muted", &[page]),
    ] {
        ann.call(&format!("conversation add ops notify={level}"))
            .ok();
        f.run("publish ops chat");
        f.run("publish ops @ann");
        f.run(&format!("alert open ops key={level}-3 priority=3 minor"));
        f.run(&format!("alert open ops key={level}-5 priority=5 major"));
        for device in &devices {
            assert_eq!(f.sent(device), expected, "{level}");
        }
        f.run(&format!("alert ack ops {level}-3"));
        f.run(&format!("alert ack ops {level}-5"));
    }
    assert_eq!(f.sent(&delayed), NOTHING);

    ann.call("conversation remove ops").ok();
    f.run("alert open ops priority=5 major");
    assert_eq!(f.sent(&devices[0]), [page]);
}

fn burst_notifies_only_if_it_stays_unread(world: &World) {
    let mut f = Fixture::with_accounts(world.hub());
    let mut ann = f.account("ann", "role=member");
    let phone = f.contact("ann", "phone", "");
    ann.call("conversation add ops notify=all").ok();
    // A client that follows these changes counts as open.
    let changes = ann.call("conversations").json()["changes"].clone();
    ann.call_json(json!({"op": "subscribe", "channel": changes}))
        .ok();
    let token = f.token("root");
    let mut pipe = f.hub.socket();
    pipe.send(format!("login {token}\n"));
    world.advance(SECOND);

    for is_reading in [true, false] {
        for _ in 0..12 {
            for _ in 0..8 {
                f.run("publish ops chat");
            }
            // These arrive as one batch.
            pipe.send("publish ops line\n".repeat(40));
            world.advance(SECOND);
            if is_reading {
                ann.call("read ops").ok();
            }
        }
        world.advance(MINUTE);
        let requests = Receiver.take(&phone.path);
        let counts = (requests.iter()).map(|sent| 1 + sent.json()["more"].as_u64().unwrap_or(0));
        assert_eq!(counts.sum::<u64>(), if is_reading { 0 } else { 12 * 48 });
    }
}

fn conditions_select_messages_and_alerts(world: &World) {
    let mut f = Fixture::start(world.hub());
    let high = f.webhook("ops", "high", "priority=high");
    let asleep = f.webhook("ops", "asleep", "hours=6-7 tz=UTC");
    let pager = f.pager("ops", "pager", "");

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

    // Adding a route again changes its conditions. The alert has outlasted the quiet hours.
    assert_eq!(f.webhook("ops", "asleep", "hours=off").id, asleep.id);
    assert_eq!(summary(&f.next(&asleep)), "alert.opened worse");
    assert_eq!(f.sent(&asleep), NOTHING);
}

fn add_device(client: &mut Client, name: &str) -> u64 {
    let target = device(&format!("https://push.example.org/{name}"));
    let reply = client.call(&format!("contact add {target}"));
    reply.json()["contact"]["id"].as_u64().unwrap()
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
    wait::until("the logout", || {
        f.contact_method(laptop).is_none().then_some(())
    });
    f.run(&format!("token delete {tablet_token}"));
    assert!(f.contact_method(tablet).is_none());

    world.fast_forward(2 * HOUR);
    f.hub
        .client(Encoding::Json)
        .call(&format!("login {phone_token}"))
        .error();
    f.token("ann");
    assert_eq!(
        [phone, desktop].map(|id| f.contact_method(id).is_some()),
        [true, true]
    );

    f.run("account change ann another-horse");
    assert_eq!(
        [phone, desktop].map(|id| f.contact_method(id)),
        [None, None]
    );
}

fn flood_does_not_hide_urgent_messages_of_other_channels(world: &World) {
    let mut f = Fixture::with_accounts(world.hub());
    let mut ann = f.account("ann", "role=member");
    let phone = f.contact("ann", "phone", "");
    ann.call("conversation add home.> notify=all").ok();

    for _ in 0..30 {
        f.run("publish home.nas copied");
    }
    f.publish("home.cellar", "water", json!({"priority": "5"}));
    f.publish("home.door", "rang", json!({"priority": "4"}));
    world.advance(MINUTE);
    let mut sent = f.sent(&phone);
    sent.retain(|summary| summary != "message copied");
    assert_eq!(sent, ["message rang", "message water"]);
}
