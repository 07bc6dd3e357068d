//! Routes from channels to webhooks: retries, failures, backlogs and loops.

use crate::fixture::{Fixture, NOTHING, advance_time, summary, text};
use hubbub_tests::environment::receiver::Response;
use hubbub_tests::{Backend, Storage, on_every_store, wait};
use serde_json::json;

on_every_store!(
    temporary_failures_are_retried_with_the_same_id,
    permanent_failures_become_dead_letters,
    backlog_is_bounded_and_delays_nobody_else,
    routing_loop_ends,
    cache_reads_only_changed_routes_unless_the_log_has_a_gap,
);

fn temporary_failures_are_retried_with_the_same_id(storage: &Storage) {
    let mut f = Fixture::start(storage.hub());
    let hook = f.webhook("builds.>", "ci", "");
    f.respond(&hook, Response::Status(500));
    f.run("publish builds.main broken");
    let first = f.next(&hook);
    assert_eq!(first.json()["channel"], "builds.main");
    assert!(first.headers["webhook-signature"].starts_with("v1,"));
    let route = f.wait_for_route(hook.id, "state", "failing");
    assert!(text(&route["last_error"]).contains("500"), "{route}");

    f.respond(&hook, Response::RetryAfter(3_600));
    advance_time(storage, 1);
    wait::until("the route to pause", || {
        let error = text(&f.route(hook.id)?["last_error"]);
        error.contains("503").then_some(())
    });
    let retries = f.receiver.take(&hook.path);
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

fn permanent_failures_become_dead_letters(storage: &Storage) {
    let mut f = Fixture::start(storage.hub());
    let mut root = f.account("root", "role=admin");
    let phone = f.webhook("person:root", "phone", "");
    let hook = f.webhook("ops", "hook", "");
    let mut dead = f.subscriber(&format!("$dead.route-{}", hook.id));

    f.respond(&hook, Response::Status(400));
    for message in ["one", "two"] {
        f.run(&format!("publish ops {message}"));
        assert_eq!(dead.message().get("data"), message);
    }
    assert_eq!(f.sent(&hook), ["message one", "message two"]);
    let report = text(root.event().get("data"));
    assert!(report.contains("400"), "{report}");
    assert_eq!(f.sent(&phone), [format!("direct {report}")]);

    // After a success, the next failure is reported again.
    f.respond(&hook, Response::OK);
    f.run("publish ops three");
    assert_eq!(f.sent(&hook), ["message three"]);
    f.respond(&hook, Response::Status(410));
    f.run("publish ops four");
    let report = text(root.event().get("data"));
    assert!(report.contains("disabled"), "{report}");
    f.wait_for_route(hook.id, "state", "ended");
    f.run("publish ops five");
    assert_eq!(f.sent(&hook), ["message four"]);

    f.respond(&hook, Response::OK);
    f.run(&format!("route retry {}", hook.id));
    f.run("publish ops six");
    assert_eq!(f.sent(&hook), ["message six"]);
}

fn backlog_is_bounded_and_delays_nobody_else(storage: &Storage) {
    let mut f = Fixture::start(storage.hub().args(["--max-job-bytes", "64KiB"]));
    let hanging = f.webhook("logs", "hanging", "");
    let healthy = f.webhook("ops", "healthy", "");
    let mut dead = f.subscriber(&format!("$dead.route-{}", hanging.id));
    f.respond(&hanging, Response::Hold);
    f.run("publish logs held");
    f.next(&hanging);

    f.run("publish ops prompt");
    assert_eq!(f.sent(&healthy), ["message prompt"]);
    let route = f.route(hanging.id).unwrap();
    assert!(
        route["last_error"].is_null(),
        "waited for the timeout: {route}"
    );

    f.respond(&hanging, Response::RetryAfter(3_600));
    f.wait_for_route(hanging.id, "state", "failing");
    f.run("alert open logs key=a spared");
    for number in 0..10 {
        f.run(&format!("publish logs {number}{}", "x".repeat(20_000)));
    }
    // Three of the large messages fit.
    let mut evicted: Vec<_> = (0..8)
        .map(|_| text(dead.message().get("data")).remove(0))
        .collect();
    evicted.sort();
    assert_eq!(String::from_iter(evicted), "0123456h");
    f.wait_for_route(hanging.id, "waiting", 4);

    f.respond(&hanging, Response::Hold);
    f.run(&format!("route retry {}", hanging.id));
    assert_eq!(summary(&f.next(&hanging)), "alert.opened spared");

    f.run(&format!("route delete {}", hanging.id));
    assert_eq!(f.alert("logs", "a")["deliveries"][0]["state"], "canceled");
    let queue = format!("SELECT id FROM queue WHERE id = {}", hanging.id);
    wait::until("the purge", || storage.sql(&queue).is_empty().then_some(()));
}

fn routing_loop_ends(storage: &Storage) {
    let mut f = Fixture::start(storage.hub());
    let command = format!("route add echo http://{}/echo", f.hub.addr());
    let id = f.run(&command)["route"]["id"].as_u64().unwrap();
    let mut subscriber = f.subscriber("echo");

    f.run("publish echo hello");
    for hops in [json!(null), json!("1"), json!("2"), json!("3")] {
        assert_eq!(subscriber.message().json["headers"]["hops"], hops);
    }
    f.wait_for_route(id, "waiting", 0);
    subscriber.assert_no_events();

    let hook = f.webhook("ops", "hook", "");
    f.open_looped_alert("ops", "a");
    assert_eq!(f.sent(&hook), NOTHING);
    f.run("alert open ops key=a fire");
    assert_eq!(f.sent(&hook), ["alert.opened fire"]);
}

/// A claimed job returns to its queue if it has waited for a second.
#[test]
fn alert_stays_ahead_of_the_backlog_of_a_busy_target() {
    let storage = Backend::Sqlite.storage();
    let mut f = Fixture::start(storage.hub());
    let hook = f.webhook("ops", "hook", "");
    f.run("publish ops warm-up");
    f.sent(&hook);

    f.respond(&hook, Response::Hold);
    for number in 0..100 {
        f.run(&format!("publish ops {number}"));
    }
    f.run("alert open ops urgent");
    // Claiming and returning each increment the fencing token.
    let returned = "SELECT 1 FROM job WHERE key LIKE 'alert-%' AND fence >= 2";
    let is_behind = "SELECT 1 FROM job WHERE key LIKE 'alert-%' AND NOT is_leased AND due_ms > 0";
    wait::until("the alert's job to be returned or sent", || {
        let is_sent = f
            .receiver
            .take(&hook.path)
            .iter()
            .any(|request| summary(request) == "alert.opened urgent");
        (is_sent || !storage.sql(returned).is_empty()).then_some(())
    });
    assert_eq!(storage.sql(is_behind), NOTHING);
}

fn cache_reads_only_changed_routes_unless_the_log_has_a_gap(storage: &Storage) {
    let mut f = Fixture::start(storage.hub());
    let old = f.webhook("a.old", "old", "");
    let wide = f.webhook("b.*", "wide", "");

    // This edit bypasses the log, so it takes effect only when all routes are read again.
    storage.sql("UPDATE route SET source = 'a.edited' WHERE source = 'a.old'");
    let new = f.webhook("*.old", "new", "");
    f.run(&format!("route delete {}", wide.id));
    f.run("silence other 1h");
    f.run("publish a.old first");
    f.run("publish b.old second");
    assert_eq!(f.sent(&old), ["message first"]);
    assert_eq!(f.sent(&new), ["message first", "message second"]);

    storage.sql("DELETE FROM feed_change");
    f.run("silence other off");
    f.run("publish a.edited third");
    assert_eq!(f.sent(&old), ["message third"]);
    assert!(f.receiver.take("wide").is_empty());
}
