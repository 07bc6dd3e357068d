//! The hub's own alerts are as urgent as their consequence, and end with their cause.

use crate::fixture::Fixture;
use hubbub_shared::names::HUB_ALERTS;
use hubbub_simulation::{DAY, HOUR, MINUTE, Receiver, SECOND, World, simulate};
use hubbub_tests::environment::receiver::Response;
use std::time::Duration;

simulate!(
    report_of_an_unpaged_alert_has_its_priority,
    alert_that_claims_a_routing_loop_cannot_override_quiet_hours,
    failing_method_is_urgent_only_if_nobody_has_the_page,
    acknowledged_failure_pages_for_the_next_alert_that_it_loses,
    gap_becomes_urgent_a_day_ahead_and_then_stays_acknowledged,
    low_disk_becomes_more_urgent_as_it_fills,
    any_success_of_a_provider_ends_its_outage,
);

/// Starts a hub whose admin has a phone with these options, and gets each page once.
fn start(world: &World, options: &str) -> Fixture {
    let mut f = Fixture::with_accounts(world.hub());
    f.contact("root", "root", options);
    f.run("policy set default repeat=1d admins");
    f
}

/// Lets `duration` pass, and returns the priorities of the admin's pages about the hub's alert `key`.
fn pages(world: &World, duration: Duration, key: &str) -> Vec<u8> {
    world.fast_forward(duration.saturating_sub(MINUTE));
    world.advance(MINUTE);
    let events = Receiver.take("root").into_iter().map(|it| it.json());
    events
        .filter(|event| event["alert"]["key"] == key && event["type"] != "alert.resolved")
        .map(|event| {
            event["headers"]["priority"]
                .as_str()
                .unwrap()
                .parse()
                .unwrap()
        })
        .collect()
}

fn report_of_an_unpaged_alert_has_its_priority(world: &World) {
    const KEY: &str = "unpaged-alerts";
    let mut f = start(world, "hours=00:05-22:00 tz=UTC");
    f.run("account add absent role=member");
    f.run("policy set ops channels=ops person:absent");
    f.run("alert open ops key=a priority=4 smoke");
    assert!(pages(world, MINUTE, KEY).is_empty());
    f.run("alert open ops key=b priority=5 fire");
    assert_eq!(pages(world, MINUTE, KEY), [5]);

    let mut report_after = |priority: u8| {
        f.run(&format!("alert open ops key=b priority={priority} fire"));
        world.advance(10 * SECOND);
        f.alert(HUB_ALERTS, KEY)["priority"].clone()
    };
    assert_eq!([report_after(3), report_after(5)], [4, 5]);

    // A lesser alert that joins is news, but not as urgent as what has been acknowledged.
    f.run("alert ack $sys.alerts unpaged-alerts");
    world.fast_forward(10 * MINUTE);
    f.run("alert open ops key=c priority=3 warm");
    assert_eq!(pages(world, MINUTE, KEY), [3]);
    f.run("alert ack $sys.alerts unpaged-alerts");
    f.run("alert open ops key=a priority=5 smoke");
    assert_eq!(pages(world, MINUTE, KEY), [5]);
    f.run("alert ack $sys.alerts unpaged-alerts");
    f.run("alert resolve ops b");
    assert!(pages(world, MINUTE, KEY).is_empty());
}

fn alert_that_claims_a_routing_loop_cannot_override_quiet_hours(world: &World) {
    let mut f = start(world, "");
    let login = format!("Authorization: Bearer {}", f.token("root"));
    let request = "POST /v1/alert?action=open&channel=ops&priority=5&text=looped";
    f.hub.http(request, &[&login, "Hubbub-Hops: 3"], "").ok();
    assert_eq!(pages(world, MINUTE, "unpaged-alerts"), [4]);
}

fn failing_method_is_urgent_only_if_nobody_has_the_page(world: &World) {
    const KEY: &str = "failing-targets";
    let mut f = start(world, "");
    let [ann, bob] = ["ann", "bob"].map(|name| f.person(name));
    f.run("policy set ops channels=ops person:ann 10m=person:bob");
    f.respond(&ann, Response::Status(500));
    f.run("alert open ops key=a priority=5 fire");
    assert_eq!(pages(world, MINUTE, KEY), [3]);

    f.respond(&bob, Response::Status(500));
    f.run("alert open ops key=b priority=5 flood");
    assert_eq!(pages(world, MINUTE, KEY).last(), Some(&5));
}

fn acknowledged_failure_pages_for_the_next_alert_that_it_loses(world: &World) {
    const KEY: &str = "failing-targets";
    let mut f = start(world, "");
    let ann = f.person("ann");
    f.run("policy set ops channels=ops person:ann");
    f.respond(&ann, Response::Status(500));
    for _ in 0..2 {
        f.run("alert open ops key=a priority=5 fire");
        assert_eq!(pages(world, MINUTE, KEY).last(), Some(&5));
        f.run("alert ack $sys.alerts failing-targets");
        f.run("alert resolve ops a");
        assert!(pages(world, HOUR, KEY).is_empty());
    }
}

fn gap_becomes_urgent_a_day_ahead_and_then_stays_acknowledged(world: &World) {
    const KEY: &str = "coverage-gaps";
    let mut f = start(world, "");
    f.run("policy set default ack_timeout=1h");
    f.person("ann");
    f.run(r#"rotation set ops ann hours="Mon-Fri 0-24" tz=UTC"#);
    f.run("policy set ops channels=ops rotation:ops");
    assert_eq!(pages(world, MINUTE, KEY), [3]);
    f.run("alert ack $sys.alerts");
    assert!(pages(world, 3 * DAY + 23 * HOUR, KEY).is_empty());
    assert_eq!(pages(world, HOUR, KEY), [4]);

    f.run("alert ack $sys.alerts");
    for _ in 0..8 {
        assert!(pages(world, DAY, KEY).is_empty());
    }
}

fn low_disk_becomes_more_urgent_as_it_fills(world: &World) {
    let _f = start(world, "");
    for (percent, priority) in [(9, 3), (4, 4), (1, 5)] {
        world.set_available_disk(percent);
        assert_eq!(pages(world, MINUTE, "disk"), [priority]);
    }
}

fn any_success_of_a_provider_ends_its_outage(world: &World) {
    const BOT: &str = "bot12:secret/sendMessage";
    let mut f = start(world, "");
    f.run("provider set telegram http://12:secret@127.0.0.1:8080");
    for (chat, name) in (1..).zip(["ann", "bob", "cat"]) {
        f.run(&format!("account add {name} role=member"));
        f.run(&format!("contact add person={name} telegram:{chat}"));
    }
    f.run("policy set ops channels=ops person:ann,person:bob");

    // A refusal may concern only its recipient, so another's success says nothing about it.
    for (status, expected) in [(503, "resolved"), (400, "open")] {
        Receiver.respond(BOT, Response::Status(status));
        f.run("alert open ops key=a fire");
        world.advance(MINUTE);
        f.run("alert resolve ops");
        Receiver.respond(BOT, Response::OK);
        world.advance(MINUTE);
        assert_eq!(f.alert(HUB_ALERTS, "failing-targets")["state"], "open");

        f.run("contact test person=cat");
        world.advance(15 * SECOND);
        assert_eq!(f.alert(HUB_ALERTS, "failing-targets")["state"], expected);
    }
}
