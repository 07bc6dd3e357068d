//! Retries of webhooks, and failures of their targets and of the database.

use crate::fixture::{Fixture, NOTHING, history_texts, summary, text};
use hubbub_simulation::{DatabaseFault, HOUR, MINUTE, Receiver, SECOND, World, simulate, wait};
use hubbub_tests::environment::receiver::Response;

simulate!(
    temporary_failures_are_retried_with_the_same_id,
    alert_stays_ahead_of_the_backlog_of_a_busy_target,
    backlog_of_a_deleted_route_becomes_dead_letters,
    dropped_messages_are_counted,
    admins_learn_of_a_receiver_that_keeps_refusing,
    one_refused_message_is_not_reported_at_each_retry,
    message_outlasts_the_restart_of_a_receiver_behind_a_gateway,
    edited_route_keeps_its_backlog_and_what_is_not_named,
    database_outage_stops_routes_but_not_live_delivery,
    lease_of_a_hanging_send_is_renewed_until_it_times_out,
);

fn temporary_failures_are_retried_with_the_same_id(world: &World) {
    let mut f = Fixture::start(world.hub());
    let hook = f.webhook("builds.>", "ci", "");
    f.respond(&hook, Response::Status(500));
    f.run("publish builds.main broken");
    let first = f.next(&hook);
    assert_eq!(first.json()["channel"], "builds.main");
    assert!(first.headers["webhook-signature"].starts_with("v1,"));
    f.wait_until_failing(&hook);
    let route = f.route(hook.id).unwrap();
    assert_eq!(route["state"], "failing");
    assert!(text(&route["last_error"]).contains("500"), "{route}");

    f.respond(&hook, Response::RetryAfter(3_600));
    world.fast_forward(MINUTE);
    wait::until("the route to pause", || {
        let error = text(&f.route(hook.id)?["last_error"]);
        error.contains("503").then_some(())
    });
    let retries = Receiver.take(&hook.path);
    assert!(!retries.is_empty() && retries.iter().all(|retry| retry.id() == first.id()));

    // Retry-After pauses the whole route. The other route shows that the dispatcher has run.
    let marker = f.webhook("builds.>", "marker", "");
    f.respond(&hook, Response::OK);
    f.run("publish builds.main fixed");
    assert_eq!(f.sent(&marker), ["message fixed"]);
    assert_eq!(f.route(hook.id).unwrap()["waiting"], 2);

    f.run(&format!("route retry {}", hook.id));
    assert_eq!(f.sent(&hook), ["message broken", "message fixed"]);
    assert_eq!(f.route(hook.id).unwrap()["state"], "ok");

    let tested = f.run(&format!("route test {}", hook.id));
    assert_eq!(tested["results"][0]["accepted"], true);
    assert_eq!(f.next(&hook).json()["type"], "test");
}

fn backlog_of_a_deleted_route_becomes_dead_letters(world: &World) {
    let mut f = Fixture::start(world.hub());
    let hook = f.webhook("ops", "hook", "");
    f.respond(&hook, Response::Status(500));
    // These take more than one batch.
    let texts = Vec::from_iter((0..70).map(|number| format!("order {number}")));
    for text in &texts {
        f.run(&format!("publish ops {text}"));
    }
    f.wait_until_failing(&hook);

    let dead_letters = format!("$dead.route-{}", hook.id);
    let warning = text(&f.run(&format!("route delete {}", hook.id))["warning"]);
    assert!(warning.contains("70 waiting") && warning.contains(&dead_letters));
    f.hub.kill();
    let mut f = Fixture::start(world.hub());
    world.advance(MINUTE);
    let kept = history_texts(&mut f.operator, &format!("{dead_letters} 100"));
    assert_eq!(kept, texts);
}

/// A claimed job returns to its queue if it has waited for a second.
fn alert_stays_ahead_of_the_backlog_of_a_busy_target(world: &World) {
    let mut f = Fixture::start(world.hub());
    let hook = f.webhook("ops", "hook", "");
    f.run("publish ops warm-up");
    f.sent(&hook);

    f.respond(&hook, Response::Hold);
    for number in 0..100 {
        f.run(&format!("publish ops {number}"));
    }
    f.run("alert open ops urgent");
    Receiver.take(&hook.path);
    assert_eq!(summary(&f.next(&hook)), "alert.opened urgent");
}

fn database_outage_stops_routes_but_not_live_delivery(world: &World) {
    let mut f = Fixture::start(world.hub());
    let hook = f.webhook("ops", "hook", "");
    let mut subscriber = f.subscriber("ops");

    world.set_database_fault(Some(DatabaseFault::Down));
    assert_eq!(f.operator.call("publish ops live").code(), "storage");
    assert_eq!(subscriber.message().get("data"), "live");
    assert_eq!(f.operator.call("alert open ops fire").code(), "storage");
    subscriber.assert_no_events();

    world.set_database_fault(None);
    f.run("alert open ops fire");
    assert_eq!(summary(&f.next(&hook)), "alert.opened fire");
}

fn lease_of_a_hanging_send_is_renewed_until_it_times_out(world: &World) {
    let mut f = Fixture::start(world.hub());
    let _beta = world.hub_named("beta").start();
    let hook = f.webhook("ops", "hook", "");
    f.respond(&hook, Response::Hold);
    f.run("publish ops slow");
    let first = f.next(&hook);

    f.respond(&hook, Response::OK);
    world.advance(14 * SECOND);
    assert!(Receiver.take(&hook.path).is_empty());
    assert_eq!(f.next(&hook).id(), first.id());
    assert_eq!(f.sent(&hook), NOTHING);
}

fn dropped_messages_are_counted(world: &World) {
    let mut f = Fixture::start(world.hub());
    let hook = f.webhook("ops", "ci", "");
    for status in [400, 400, 200] {
        f.respond(&hook, Response::Status(status));
        f.run("publish ops hello");
        f.wait_until_idle(&hook);
    }
    let route = f.route(hook.id).unwrap();
    assert_eq!(
        (&route["state"], &route["dropped"]),
        (&"ok".into(), &2.into())
    );
    assert!(route["last_dropped_at"].is_string(), "{route}");
}

fn message_outlasts_the_restart_of_a_receiver_behind_a_gateway(world: &World) {
    let mut f = Fixture::start(world.hub());
    let hook = f.webhook("ops", "ci", "");
    for status in [401, 403, 404] {
        f.respond(&hook, Response::Status(status));
        f.run("publish ops hello");
        let refused = f.next(&hook);
        f.respond(&hook, Response::OK);
        assert_eq!(f.next(&hook).id(), refused.id());
    }
}

fn admins_learn_of_a_receiver_that_keeps_refusing(world: &World) {
    let mut f = Fixture::with_accounts(world.hub());
    let phone = f.contact("root", "phone", "");
    let hook = f.webhook("ops", "ci", "");
    f.respond(&hook, Response::Status(404));
    f.run("publish ops hello");
    world.advance(5 * MINUTE);
    assert_eq!(f.sent(&phone), NOTHING);
    world.advance(10 * MINUTE);
    let sent = f.sent(&phone);
    assert!(sent.len() == 1 && sent[0].contains("404"), "{sent:?}");
}

fn one_refused_message_is_not_reported_at_each_retry(world: &World) {
    let mut f = Fixture::with_accounts(world.hub());
    let phone = f.contact("root", "phone", "");
    let hook = f.webhook("ops", "ci", "");
    f.respond(&hook, Response::Status(403));
    f.run("publish ops blocked");
    for _ in 0..3 {
        world.advance(MINUTE);
        Receiver.respond_once(&hook.path, Response::OK, "");
        f.run("publish ops fine");
        world.fast_forward(HOUR);
    }
    assert_eq!(f.sent(&phone), NOTHING);
}

fn edited_route_keeps_its_backlog_and_what_is_not_named(world: &World) {
    let mut f = Fixture::start(world.hub());
    let old = f.webhook("ops", "old", "priority=default");
    let other = f.webhook("ops", "other", "");
    f.respond(&old, Response::RetryAfter(3_600));
    f.run("publish ops waiting");
    f.wait_until_failing(&old);

    let id = old.id;
    let duplicate = format!("route set {id} {}", Receiver.url(&other.path));
    assert_eq!(f.operator.call(&duplicate).code(), "bad-argument");
    let reply = f.run(&format!("route set {id} {}", Receiver.url("new")));
    assert!(
        reply["secret"].is_null() && reply["route"]["priority"] == 3,
        "{reply}"
    );
    assert_eq!(summary(&Receiver.next("new")), "message waiting");

    let edit =
        serde_json::json!({"op": "route", "action": "set", "route_id": id, "source": "builds.>"});
    f.operator.call_json(edit).ok();
    f.run("publish ops ignored");
    f.run("publish builds.main green");
    assert_eq!(summary(&Receiver.next("new")), "message green");
    world.advance(MINUTE);
    assert!(Receiver.take("new").is_empty());
}
