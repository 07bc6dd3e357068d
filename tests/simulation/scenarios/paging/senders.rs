//! An alert ends when its own sender says so, and not before.

use crate::fixture::{Fixture, NOTHING, text};
use hubbub_broker::Rfc3339;
use hubbub_shared::clock;
use hubbub_simulation::{MINUTE, World, simulate};
use serde_json::{Value, json};

simulate!(
    pagerduty_keys_are_scoped_by_account,
    pagerduty_keys_are_scoped_by_token_and_by_routing_key,
    replaced_token_resolves_the_alerts_of_its_predecessor,
    token_resolves_no_alert_of_another_source,
    tokens_of_one_account_may_take_turns,
    key_is_plain_again_after_a_collision,
    snooze_does_not_pass_to_another_sender,
    alert_from_before_routing_keys_is_resolved,
    kuma_warnings_have_one_alert_per_subject,
    future_start_is_renewed_silently_and_resolved_early,
    late_firing_with_a_future_start_reopens_nothing,
    late_resolution_ends_no_newer_firing,
);

/// Sends a PagerDuty event with the `dedup_key` `check-1`.
#[track_caller]
fn send(f: &Fixture, routing_key: &str, action: &str, summary: &str) {
    send_with_key(f, routing_key, "check-1", action, summary);
}

#[track_caller]
fn send_with_key(f: &Fixture, routing_key: &str, key: &str, action: &str, summary: &str) {
    let event = json!({
        "routing_key": routing_key,
        "event_action": action,
        "dedup_key": key,
        "payload": {"summary": summary, "source": "checker"},
    });
    let response = f.hub.http("POST /v1/pagerduty/ops", &[], event.to_string());
    assert_eq!(response.status, 202, "{response:?}");
    assert_eq!(response.json()["dedup_key"], key);
}

/// Returns the state and the title of each unresolved alert in `ops`, sorted.
fn unresolved(f: &mut Fixture) -> Vec<String> {
    let list = f.run("alerts ops");
    let describe = |alert: &Value| format!("{} {}", text(&alert["state"]), text(&alert["title"]));
    let mut alerts = Vec::from_iter(list["alerts"].as_array().unwrap().iter().map(describe));
    alerts.sort();
    alerts
}

/// Checks that two senders with the same `dedup_key` have an alert each.
#[track_caller]
fn assert_apart(f: &mut Fixture, north: &str, south: &str) {
    send(f, north, "trigger", "shop");
    send(f, north, "acknowledge", "");
    send(f, south, "trigger", "wiki");
    send(f, south, "trigger", "wiki");
    assert_eq!(unresolved(f), ["acked shop", "open wiki"]);
    assert_eq!(f.alert("ops", "check-1")["title"], "shop");

    for _ in 0..2 {
        send(f, south, "resolve", "");
        assert_eq!(unresolved(f), ["acked shop"]);
    }
    send(f, south, "trigger", "wiki");
    for _ in 0..2 {
        send(f, north, "resolve", "");
        assert_eq!(unresolved(f), ["open wiki"]);
    }
    send(f, south, "resolve", "");
    assert_eq!(unresolved(f), NOTHING);
}

fn pagerduty_keys_are_scoped_by_account(world: &World) {
    let mut f = Fixture::with_accounts(world.hub());
    for (prefix, options) in [("bot", "can=write=ops"), ("admin", "role=admin")] {
        let [north, south] = ["north", "south"].map(|name| {
            f.run(&format!("account add {prefix}-{name} {options}"));
            f.token(&format!("{prefix}-{name}"))
        });
        send(&f, &north, "trigger", "shop");
        send(&f, &south, "acknowledge", "");
        send(&f, &south, "resolve", "");
        assert_eq!(unresolved(&mut f), ["open shop"]);
        assert_apart(&mut f, &north, &south);
    }
}

fn pagerduty_keys_are_scoped_by_token_and_by_routing_key(world: &World) {
    let mut f = Fixture::start(world.hub());
    assert_apart(&mut f, "north", "south");

    f.run("account add root role=admin");
    let [north, south] = [(); 2].map(|()| f.token("root"));
    assert_apart(&mut f, &north, &south);
}

fn replaced_token_resolves_the_alerts_of_its_predecessor(world: &World) {
    let mut f = Fixture::with_accounts(world.hub());
    f.run("account add kuma can=write=ops");
    // The key is taken, so the account's alerts get variants of it.
    let other = f.token("root");
    for is_taken in [false, true] {
        if is_taken {
            send(&f, &other, "trigger", "other");
        }
        let others = unresolved(&mut f);
        for (is_deleted, repeat) in [(false, "shop"), (true, "shop, still")] {
            let [old, new] = [(); 2].map(|()| f.token("kuma"));
            send(&f, &old, "trigger", "shop");
            if is_deleted {
                f.run(&format!("token delete {old}"));
            }
            send(&f, &new, "trigger", repeat);
            assert_eq!(unresolved(&mut f).len(), others.len() + 1);
            send(&f, &new, "resolve", "");
            assert_eq!(unresolved(&mut f), others);
        }
    }
}

fn token_resolves_no_alert_of_another_source(world: &World) {
    let mut f = Fixture::with_accounts(world.hub());
    let [north, south] = [(); 2].map(|()| f.token("root"));
    send(&f, &north, "trigger", "shop");
    // The trigger before this resolution was lost.
    let mut event = json!({
        "routing_key": south,
        "event_action": "resolve",
        "dedup_key": "check-1",
        "payload": {"summary": "wiki is up", "source": "wiki"},
    });
    f.hub.http("POST /v1/pagerduty/ops", &[], event.to_string());
    assert_eq!(unresolved(&mut f), ["open shop"]);
    send(&f, &north, "resolve", "");

    // A resolution without a source has that of its sender's earlier alert.
    let bare = json!({"routing_key": south, "event_action": "resolve", "dedup_key": "check-1"});
    event["event_action"] = "trigger".into();
    for event in [&event, &bare] {
        f.hub.http("POST /v1/pagerduty/ops", &[], event.to_string());
    }
    world.advance(MINUTE);
    send(&f, &north, "trigger", "shop");
    f.hub.http("POST /v1/pagerduty/ops", &[], bare.to_string());
    assert_eq!(unresolved(&mut f), ["open shop"]);
}

fn tokens_of_one_account_may_take_turns(world: &World) {
    let mut f = Fixture::with_accounts(world.hub());
    let [first, second] = [(); 2].map(|()| f.token("root"));
    for (opener, resolver) in [(&first, &second), (&second, &first), (&first, &second)] {
        send(&f, opener, "trigger", "shop");
        send(&f, resolver, "resolve", "");
        assert_eq!(unresolved(&mut f), NOTHING);
        world.advance(MINUTE);
    }
}

fn snooze_does_not_pass_to_another_sender(world: &World) {
    let mut f = Fixture::with_accounts(world.hub());
    let [north, south] = [(); 2].map(|()| f.token("root"));
    send(&f, &north, "trigger", "shop");
    f.run("alert ack ops key=check-1 for=2h");
    send(&f, &north, "resolve", "");
    send(&f, &south, "trigger", "wiki");
    send(&f, &north, "trigger", "shop");
    assert_eq!(unresolved(&mut f), ["acked shop", "open wiki"]);
}

fn key_is_plain_again_after_a_collision(world: &World) {
    let mut f = Fixture::start(world.hub());
    assert_apart(&mut f, "north", "south");
    send(&f, "south", "trigger", "wiki");
    assert_eq!(f.alert("ops", "check-1")["state"], "open");
}

fn alert_from_before_routing_keys_is_resolved(world: &World) {
    let mut f = Fixture::start(world.hub());
    // This is the message that an event became in 0.5.0.
    let headers = json!({"alert": "open", "sequence": "check-1", "title": "shop"});
    f.publish("ops", "source: checker", headers);
    send(&f, "north", "trigger", "shop");
    assert_eq!(unresolved(&mut f), ["open shop"]);
    send(&f, "north", "resolve", "");
    assert_eq!(unresolved(&mut f), NOTHING);
}

fn kuma_warnings_have_one_alert_per_subject(world: &World) {
    let mut f = Fixture::start(world.hub());
    let hook = f.pager("ops", "hook", "");
    let shop = "[shop][https://shop.example] server certificate shop.example";
    let mail = "[mail][https://mail.example] server certificate mail.example";
    for (key, warning, pages) in [
        (
            "undefined",
            format!("[undefined] {shop} will be expired in 21 days"),
            1,
        ),
        (
            "undefined",
            format!("[undefined] {mail} will expire in 21 days"),
            1,
        ),
        ("test", format!("{shop} will expire in 14 days"), 0),
        (
            "test",
            "Domain name shop.example will expire in 14 days".to_owned(),
            1,
        ),
        (
            "test",
            "Domain name shop.example will expire in 7 days".to_owned(),
            0,
        ),
        ("test", "Hubbub Testing".to_owned(), 1),
    ] {
        let summary = format!("[Uptime Kuma Alert] {warning}");
        send_with_key(
            &f,
            "kuma",
            &format!("Uptime Kuma/{key}"),
            "trigger",
            &summary,
        );
        assert_eq!(f.pages(&hook).len(), pages, "{warning}");
        for alert in f.run("alerts ops")["alerts"].as_array().unwrap() {
            f.run(&format!("alert ack ops {}", text(&alert["key"])));
        }
    }
}

/// Returns the time `seconds` from now.
fn time(seconds: i64) -> String {
    Rfc3339::new(clock::timestamp().add_ms(seconds * 1000)).to_string()
}

/// Reports the only member of a group. It is resolved if it has an `end`.
#[track_caller]
fn notify(f: &Fixture, format: &str, replica: &str, start: &str, end: Option<&str>) {
    let status = if end.is_some() { "resolved" } else { "firing" };
    let alert = json!({
        "status": status,
        "labels": {"alertname": "DiskFull"},
        "startsAt": start,
        "endsAt": end.unwrap_or("0001-01-01T00:00:00Z"),
    });
    let url = format!("http://{replica}");
    let group =
        json!({"status": status, "groupKey": "disk", "externalURL": url, "alerts": [alert]});
    let request = format!("POST /v1/{format}/ops");
    f.hub.http(&request, &[], group.to_string()).ok();
}

fn future_start_is_renewed_silently_and_resolved_early(world: &World) {
    let mut f = Fixture::start(world.hub());
    for (format, replica, resolved_start, end) in [
        ("alertmanager", "a", 0, 0),
        ("grafana", "a", -60, 0),
        ("alertmanager", "a", -3600, -3600),
        ("alertmanager", "b", 0, 0),
    ] {
        notify(&f, format, "a", &time(600), None);
        f.run("alert ack ops");
        for pause in [MINUTE, 20 * MINUTE] {
            world.fast_forward(pause);
            notify(&f, format, "a", &time(600), None);
            assert_eq!(f.run("alerts ops")["alerts"][0]["state"], "acked");
        }

        world.fast_forward(MINUTE);
        notify(&f, format, replica, &time(resolved_start), Some(&time(end)));
        assert_eq!(unresolved(&mut f), NOTHING);
        world.fast_forward(10 * MINUTE);
    }
}

fn late_firing_with_a_future_start_reopens_nothing(world: &World) {
    let mut f = Fixture::start(world.hub());
    let start = time(600);
    notify(&f, "alertmanager", "a", &start, None);
    world.advance(MINUTE);
    let end = time(0);
    notify(&f, "alertmanager", "a", &end, Some(&end));
    notify(&f, "alertmanager", "b", &start, None);
    assert_eq!(unresolved(&mut f), NOTHING);

    // A new firing has another start, which may be an earlier one.
    notify(&f, "alertmanager", "b", &time(60), None);
    assert_eq!(unresolved(&mut f), ["open DiskFull"]);
}

fn late_resolution_ends_no_newer_firing(world: &World) {
    let mut f = Fixture::start(world.hub());
    // Replicas behind a load balancer have the same URL.
    for (replica, new_start) in [("a", 0), ("b", 0), ("a", 600), ("b", 600)] {
        let (start, end) = (time(-600), time(-30));
        for resolved_start in [&start, &end] {
            notify(&f, "alertmanager", "a", &start, None);
            notify(&f, "alertmanager", replica, &start, None);
            notify(&f, "alertmanager", "a", resolved_start, Some(&end));
            assert_eq!(unresolved(&mut f), NOTHING);

            let new_start = time(new_start);
            notify(&f, "alertmanager", "a", &new_start, None);
            notify(&f, "alertmanager", replica, resolved_start, Some(&end));
            assert_eq!(unresolved(&mut f), ["open DiskFull"]);

            world.fast_forward(20 * MINUTE);
            notify(&f, "alertmanager", "a", &new_start, Some(&time(0)));
            assert_eq!(unresolved(&mut f), NOTHING);
            world.fast_forward(10 * MINUTE);
        }
    }

    // The hub has seen neither the earlier firing nor its first resolution.
    notify(&f, "alertmanager", "a", &time(600), None);
    notify(&f, "alertmanager", "a", &time(-600), Some(&time(-30)));
    assert_eq!(unresolved(&mut f), ["open DiskFull"]);
}
