//! The life of an alert: escalation, acknowledgment and silences.

use crate::fixture::{Fixture, NOTHING, summary, text};
use hubbub_simulation::{DAY, HOUR, MINUTE, Receiver, World, simulate, wait};
use hubbub_tests::environment::receiver::Response;
use serde_json::json;

simulate!(
    alert_rings_once_per_round,
    acknowledgment_stops_escalation_and_resolution_comes_last,
    silence_holds_alerts_until_it_is_lifted_or_ends,
    reopened_alert_names_sender_of_its_text,
    lower_hop_count_does_not_postpone_an_escalation,
    ignored_alert_repeats_on_time_for_a_week,
);

fn alert_rings_once_per_round(world: &World) {
    let mut f = Fixture::start(world.hub());
    let hook = f.webhook("ops", "hook", "");
    let mut subscriber = f.subscriber("ops");
    let open = |members| json!({"alert": "open", "sequence": "disk", "alert-members": members});

    f.publish("ops", "90%", open("db1"));
    f.publish("ops", "95%", open("db1"));
    let [first, second] = [(); 2].map(|()| subscriber.message().get("headers").clone());
    assert_eq!(
        (&first["priority"], &first["alert-duplicate"]),
        (&json!("4"), &json!(null))
    );
    assert_eq!(
        (&second["alert-count"], &second["alert-duplicate"]),
        (&json!("2"), &json!("true"))
    );
    assert_eq!(first["alert-id"], second["alert-id"]);
    assert_eq!(f.sent(&hook), ["alert.opened 90%"]);

    f.run("alert ack ops disk");
    assert_eq!(f.sent(&hook), ["alert.acked 95%"]);
    f.publish("ops", "96%", open("db1"));
    let alert = f.alert("ops", "disk");
    assert_eq!(
        (&alert["state"], &alert["count"]),
        (&json!("acked"), &json!(3))
    );
    assert_eq!(f.sent(&hook), NOTHING);

    f.publish("ops", "two disks", open("db1,db2"));
    let reopened = f.next(&hook);
    assert_eq!(summary(&reopened), "alert.opened two disks");

    f.run("alert ack ops for=1h disk");
    assert_eq!(f.sent(&hook), ["alert.acked two disks"]);
    world.fast_forward(61 * MINUTE);
    let expired = f.next(&hook);
    assert_eq!(summary(&expired), "alert.opened two disks");
    assert_ne!(expired.id(), reopened.id());

    let resolved = f.run("alert resolve ops")["alert"].clone();
    assert_eq!(resolved["count"], 4);
    assert_eq!(f.sent(&hook), ["alert.resolved two disks"]);
    assert_eq!(f.run("alerts ops")["alerts"], json!([]));
    assert_eq!(
        f.run("alerts ops state=all")["alerts"][0]["id"],
        resolved["id"]
    );

    let next = f.run("alert open ops key=disk again")["alert"].clone();
    assert!(next["id"] != resolved["id"] && next["count"] == 1, "{next}");
    assert!(
        f.hub
            .http("GET /metrics", &[], "")
            .body
            .contains("hubbub_alerts")
    );
}

fn acknowledgment_stops_escalation_and_resolution_comes_last(world: &World) {
    let mut f = Fixture::start(world.hub());
    let [primary, backup] =
        f.escalation("ops", "repeat=10m", [("0s", "primary"), ("15m", "backup")]);
    f.run("alert open ops key=a handled");
    f.run("alert open ops key=b ignored");
    assert_eq!(
        f.sent(&primary),
        ["alert.opened handled", "alert.opened ignored"]
    );
    assert_eq!(f.sent(&backup), NOTHING);

    f.run("alert ack ops a");
    world.fast_forward(16 * MINUTE);
    assert_eq!(summary(&f.next(&backup)), "alert.escalated ignored");
    assert_eq!(summary(&f.next(&primary)), "alert.repeated ignored");
    f.run("alert resolve ops a");
    f.run("alert resolve ops b");
    assert_eq!(
        f.sent(&primary),
        ["alert.resolved handled", "alert.resolved ignored"]
    );
    assert_eq!(f.sent(&backup), ["alert.resolved ignored"]);
    let deliveries = f.alert("ops", "b")["deliveries"]
        .as_array()
        .unwrap()
        .clone();
    assert_eq!(deliveries.len(), 5);
    assert!(
        deliveries
            .iter()
            .all(|delivery| delivery["state"] == "accepted")
    );

    // The alert is acknowledged and resolved while its first page is still being retried.
    let log = f.webhook("db", "log", "");
    f.respond(&log, Response::Status(500));
    f.run("alert open db key=c flapping");
    f.wait_until_failing(&log);
    f.respond(&log, Response::RetryAfter(3_600));
    f.run("alert ack db");
    wait::until("the route to pause", || {
        text(&f.route(log.id)?["last_error"])
            .contains("503")
            .then_some(())
    });
    f.run("alert resolve db");
    let attempts = Receiver.take(&log.path);
    assert!(
        attempts
            .iter()
            .all(|attempt| attempt.json()["type"] == "alert.opened")
    );

    f.respond(&log, Response::OK);
    f.run(&format!("route retry {}", log.id));
    for expected in ["alert.opened", "alert.acked", "alert.resolved"] {
        assert_eq!(f.next(&log).json()["type"], expected);
    }
}

fn silence_holds_alerts_until_it_is_lifted_or_ends(world: &World) {
    let mut f = Fixture::start(world.hub());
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
    world.fast_forward(HOUR);
    assert_eq!(summary(&f.next(&hook)), "alert.opened outlasting");
    assert_eq!(f.sent(&hook), NOTHING);
}

fn reopened_alert_names_sender_of_its_text(world: &World) {
    let mut f = Fixture::with_accounts(world.hub());
    let mut eve = f.account("eve", "role=member");
    f.run("alert open ops key=a fire");
    eve.call("alert open ops key=a notice").ok();
    f.run("alert ack ops key=a for=1s");

    let reopened = wait::until("the reopening", || {
        f.run("history ops")["messages"].get(3).cloned()
    });
    assert_eq!(reopened["data"], "notice");
    assert_eq!(reopened["from"], "eve");
}

fn lower_hop_count_does_not_postpone_an_escalation(world: &World) {
    let mut f = Fixture::start(world.hub());
    f.hub
        .http("POST /ops/a", &["Alert: open", "Hubbub-Hops: 1"], "fire")
        .ok();
    let [backup] = f.escalation("ops", "", [("15m", "backup")]);
    world.fast_forward(10 * MINUTE);
    f.run("alert open ops key=a fire");
    world.fast_forward(6 * MINUTE);
    assert_eq!(f.sent(&backup), ["alert.escalated fire"]);
}

fn ignored_alert_repeats_on_time_for_a_week(world: &World) {
    let mut f = Fixture::start(world.hub());
    let hook = f.pager("ops", "hook", "repeat=12h");
    f.run("alert open ops fire");
    assert_eq!(f.sent(&hook), ["alert.opened fire"]);

    world.fast_forward(7 * DAY - MINUTE);
    assert_eq!(f.sent(&hook), ["alert.repeated fire"; 13]);
    world.fast_forward(2 * MINUTE);
    assert_eq!(f.sent(&hook), ["alert.repeated fire"]);
}
