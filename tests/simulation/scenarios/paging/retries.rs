//! Repeats and retries last until somebody acknowledges.

use crate::fixture::{Fixture, NOTHING, summary};
use hubbub_simulation::{DAY, HOUR, MINUTE, Receiver, SECOND, World, simulate};
use hubbub_tests::environment::receiver::Response;
use serde_json::json;

simulate!(
    #[ignore = "slow system test"]
    repeats_slow_down_but_never_end,
    repeats_count_from_the_first_page_that_was_sent,
    page_is_retried_every_minute_and_as_soon_as_its_target_works,
    failing_resolution_does_not_block_the_next_page,
    page_that_may_have_arrived_gets_its_resolution,
    alert_says_whether_it_pages,
    next_page_is_the_retry_of_a_failed_one,
    clock_that_is_set_back_does_not_extend_an_acknowledgment,
    clock_that_is_set_back_keeps_the_time_of_the_next_repeat,
    clock_that_is_set_back_delays_no_page_and_resolves_no_problem,
);

fn repeats_slow_down_but_never_end(world: &World) {
    let mut f = Fixture::start(world.hub());
    let pager = f.pager("ops", "pager", "");
    let chat = f.webhook("ops", "chat", "");
    f.run("alert open ops fire");
    assert_eq!(f.sent(&pager), ["alert.opened fire"]);

    // The repeats are due after 5, 10, 20, 40 and 80 minutes, and then hourly.
    world.fast_forward(81 * MINUTE);
    assert_eq!(f.sent(&pager).len(), 5);
    world.fast_forward(10 * DAY);
    assert_eq!(f.sent(&pager).len(), 240);
    assert_eq!(f.sent(&chat), ["alert.opened fire"]);
    let rows = world.sql("SELECT count(*) FROM alert_delivery").remove(0);
    assert!(rows.parse::<u32>().unwrap() < 210, "{rows} rows");

    f.run("alert ack ops");
    world.fast_forward(2 * HOUR);
    assert_eq!(f.sent(&pager), NOTHING);
}

fn repeats_count_from_the_first_page_that_was_sent(world: &World) {
    let mut f = Fixture::with_accounts(world.hub());
    let pager = f.contact("root", "pager", "hours=8-22 tz=UTC");
    f.run("policy set ops channels=ops repeat=7m admins");
    f.run("alert open ops fire");
    world.fast_forward(8 * HOUR + 6 * MINUTE);
    assert_eq!(f.pages(&pager), ["alert.opened fire"]);
    world.fast_forward(9 * MINUTE);
    assert_eq!(f.pages(&pager), ["alert.repeated fire"; 2]);
}

fn page_is_retried_every_minute_and_as_soon_as_its_target_works(world: &World) {
    let mut f = Fixture::start(world.hub());
    let hook = f.webhook("ops", "hook", "");
    f.respond(&hook, Response::Status(404));
    f.run("alert open ops fire");
    world.fast_forward(2 * MINUTE);

    for response in [
        Response::Status(400),
        Response::RetryAfter(3_600),
        Response::Status(404),
    ] {
        f.respond(&hook, response);
        Receiver.take(&hook.path);
        world.fast_forward(3 * MINUTE + 5 * SECOND);
        assert!(Receiver.take(&hook.path).len() >= 3, "{response:?}");
    }

    f.run(&format!("route retry {}", hook.id));
    world.advance(2 * SECOND);
    Receiver.take(&hook.path);
    f.respond(&hook, Response::OK);
    f.run("publish ops back");
    world.advance(3 * SECOND);
    let sent: Vec<_> = Receiver.take(&hook.path).iter().map(summary).collect();
    assert_eq!(sent, ["message back", "alert.opened fire"]);
}

fn failing_resolution_does_not_block_the_next_page(world: &World) {
    let mut f = Fixture::start(world.hub());
    let hook = f.webhook("ops", "hook", "");
    f.run("alert open ops key=a first");
    f.sent(&hook);
    f.respond(&hook, Response::Status(404));
    f.run("alert resolve ops a");
    world.fast_forward(HOUR);
    Receiver.take(&hook.path);

    f.run("alert open ops key=a second");
    world.advance(SECOND);
    let sent: Vec<_> = Receiver.take(&hook.path).iter().map(summary).collect();
    assert_eq!(sent, ["alert.resolved first", "alert.opened second"]);

    // Nor does a failing acknowledgment block the resolution.
    f.respond(&hook, Response::OK);
    f.sent(&hook);
    f.respond(&hook, Response::Status(400));
    f.run("alert ack ops a");
    world.fast_forward(HOUR);
    Receiver.take(&hook.path);
    f.run("alert resolve ops a");
    world.advance(SECOND);
    let sent: Vec<_> = Receiver.take(&hook.path).iter().map(summary).collect();
    assert_eq!(sent, ["alert.acked second", "alert.resolved second"]);
}

fn page_that_may_have_arrived_gets_its_resolution(world: &World) {
    let mut f = Fixture::start(world.hub());
    let pager = f.pager("ops", "pager", "");
    f.respond(&pager, Response::Hold);
    f.run("alert open ops fire");
    f.next(&pager);
    f.hub.kill();

    Receiver.respond(&pager.path, Response::OK);
    let mut f = Fixture::start(world.hub());
    f.run("alert resolve ops");
    assert_eq!(f.sent(&pager), ["alert.resolved fire"]);

    // The outcome of an attempt that times out is unknown too.
    f.respond(&pager, Response::Hold);
    f.run("alert open ops flood");
    f.wait_until_failing(&pager);
    Receiver.take(&pager.path);
    f.respond(&pager, Response::OK);
    f.run("alert resolve ops");
    assert_eq!(f.sent(&pager), ["alert.resolved flood"]);
}

fn alert_says_whether_it_pages(world: &World) {
    let mut f = Fixture::with_accounts(world.hub());
    for (channel, delay, conditions, priority, status, next_page) in [
        ("a", "15m", Some(""), 4, "active", "T00:15"),
        (
            "b",
            "0s",
            Some("hours=8-22 tz=UTC"),
            4,
            "quiet-hours",
            "T08:00",
        ),
        ("c", "0s", Some("priority=max"), 3, "below-priority", "null"),
        ("d", "0s", Some("priority=max"), 4, "nobody", "null"),
        ("e", "0s", None, 4, "nobody", "null"),
    ] {
        // Each channel has a person, a policy and a route of its name. A route pages nobody.
        f.run(&format!("account add {channel} role=member"));
        if let Some(conditions) = conditions {
            f.contact(channel, channel, conditions);
        }
        f.run(&format!(
            "policy set {channel} channels={channel} {delay}=person:{channel}"
        ));
        f.webhook(channel, "chat", "");
        let alert = &f.run(&format!(
            "alert open {channel} priority={priority} key=k fire"
        ))["alert"];
        assert_eq!(alert["paging"], status, "{alert}");
        assert!(
            alert["next_page_at"].to_string().contains(next_page),
            "{alert}"
        );
    }

    f.account("ann", "role=member").call("silence a 2h").ok();
    let alert = f.alert("a", "k");
    assert_eq!(
        [&alert["paging"], &alert["silenced_by"]],
        ["silenced", "ann"]
    );
    assert_eq!(f.run("alert ack b")["alert"]["paging"], json!(null));
}

fn next_page_is_the_retry_of_a_failed_one(world: &World) {
    let mut f = Fixture::start(world.hub());
    let pager = f.pager("ops", "pager", "");
    f.respond(&pager, Response::Status(500));
    f.run("alert open ops key=a fire");
    world.advance(SECOND);
    let next_page = f.alert("ops", "a")["next_page_at"].to_string();
    assert!(next_page.contains("T00:00:05"), "{next_page}");
    let listed = &f.run("alerts")["alerts"][0];
    assert_eq!(listed["next_page_at"].to_string(), next_page);

    f.respond(&pager, Response::OK);
    world.advance(10 * SECOND);
    let repeat = f.alert("ops", "a")["next_page_at"].to_string();
    let seconds = ["T00:05:05", "T00:05:06"];
    assert!(seconds.iter().any(|at| repeat.contains(at)), "{repeat}");
}

fn clock_that_is_set_back_does_not_extend_an_acknowledgment(world: &World) {
    let mut f = Fixture::start(world.hub());
    let pager = f.pager("ops", "pager", "");
    f.run("alert open ops fire");
    f.sent(&pager);
    world.jump_clock(86_400);
    f.run("alert ack ops for=30m");
    world.advance(5 * SECOND);
    world.jump_clock(-86_400);
    f.sent(&pager);
    world.advance(5 * SECOND);
    world.fast_forward(31 * MINUTE);
    assert_eq!(f.sent(&pager), ["alert.opened fire"]);
}

fn clock_that_is_set_back_keeps_the_time_of_the_next_repeat(world: &World) {
    let mut f = Fixture::start(world.hub());
    let pager = f.pager("ops", "pager", "repeat=30m");
    f.run("alert open ops key=fire fire");
    world.advance(10 * MINUTE);
    assert_eq!(f.sent(&pager), ["alert.opened fire"]);

    world.jump_clock(-3_600);
    // This report arrives before the hub has noticed the step.
    f.run("alert open ops key=fire fire");
    world.advance(19 * MINUTE);
    assert_eq!(f.sent(&pager), NOTHING);
    world.advance(2 * MINUTE);
    assert_eq!(f.sent(&pager), ["alert.repeated fire"]);
}

fn clock_that_is_set_back_delays_no_page_and_resolves_no_problem(world: &World) {
    let mut f = Fixture::with_accounts(world.hub());
    let phone = f.contact("root", "phone", "");
    let [backup] = f.escalation("ops", "", [("1m", "backup")]);
    f.run("account add bob role=member");
    f.run("policy set void channels=void person:bob");
    f.run("alert open ops fire");
    f.run("alert open void smoke");
    world.advance(30 * SECOND);
    // One is about the policy, and one about the alert.
    assert_eq!(f.sent(&phone).len(), 2);
    let report = f.alert("$sys.alerts", "unpaged-alerts")["id"].clone();

    world.jump_clock(-3_600);
    world.advance(5 * SECOND);
    Receiver.take(&phone.path);
    f.run("alert open db flood");
    world.advance(SECOND);
    let sent = Vec::from_iter(Receiver.take(&phone.path).iter().map(summary));
    assert_eq!(sent, ["alert.opened flood"]);

    world.advance(27 * SECOND);
    assert_eq!(f.sent(&backup), ["alert.escalated fire"]);
    let current = f.alert("$sys.alerts", "unpaged-alerts");
    assert_eq!(
        (&current["id"], &current["state"]),
        (&report, &"open".into())
    );
}
