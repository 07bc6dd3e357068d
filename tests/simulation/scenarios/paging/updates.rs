//! What people and programs get of messages that replace each other.

use super::services::{HOOK, HUB, wake_up_path};
use crate::fixture::{Fixture, NOTHING, Webhook, text};
use hubbub_simulation::{MINUTE, Receiver, SECOND, World, simulate};
use hubbub_tests::Client;
use hubbub_tests::client::http;
use serde_json::{Value, json};

simulate!(
    person_is_notified_once_and_a_program_of_every_update,
    higher_priority_or_a_pause_notifies_again,
    repeated_result_of_a_run_notifies_once,
    first_message_that_a_destination_accepts_notifies_it,
    series_belongs_to_one_sender_and_outlasts_a_restart,
    app_gets_updates_silently_and_rings_for_news,
    app_gets_the_update_that_ends_an_urgent_message,
    flood_of_updates_is_paced_and_ends_with_the_last,
    updates_wake_no_iphone,
);

/// Starts a hub with the member ann, who follows `jobs` at the notification `level`.
fn start(world: &World, level: &str) -> (Fixture, Client) {
    let hub = world.hub().args(["--base-url", HUB]);
    let mut f = Fixture::with_accounts(hub);
    let mut ann = f.account("ann", "role=member");
    ann.call(&format!("conversation add jobs notify={level}"))
        .ok();
    (f, ann)
}

fn update(f: &mut Fixture, text: &str, priority: u8) {
    let headers = json!({"sequence": "train", "priority": priority.to_string()});
    f.publish("jobs", text, headers);
}

/// The ntfy app on Android, which does not ring for a replacement.
struct App {
    contact: Webhook,
    topic: String,
}

/// What an [`App`] has done with the events of its topic.
#[derive(Debug, Default)]
struct Phone {
    /// The texts that have rung.
    rung: Vec<String>,
    /// The texts that are displayed.
    screen: Vec<String>,
    events: usize,
}

impl App {
    fn add(ann: &mut Client) -> App {
        let reply = ann.call("contact add ntfy").json().clone();
        let contact = Webhook {
            id: reply["contact"]["id"].as_u64().unwrap(),
            path: "ntfy".to_owned(),
        };
        let url = text(&reply["topic_url"]);
        let topic = url.rsplit('/').next().unwrap().to_owned();
        App { contact, topic }
    }

    fn phone(&self, f: &Fixture) -> Phone {
        f.wait_until_idle(&self.contact);
        // A response to HTTP/1.0 is not chunked.
        let mut socket = f.hub.socket();
        socket.send(format!("GET /{}/json?poll=1 HTTP/1.0\r\n\r\n", self.topic));
        http::head(&mut socket);

        let mut phone = Phone::default();
        let mut shown: Vec<Value> = Vec::new();
        for line in socket.read_lines_to_end() {
            let event: Value = line.parse().unwrap();
            // Security notices have no key.
            if event["sequence_id"].is_null() {
                continue;
            }
            phone.events += 1;
            let has_key = |other: &mut Value| other["sequence_id"] == event["sequence_id"];
            let is_replacement = shown.extract_if(.., has_key).count() > 0;
            if event["event"] == "message" {
                if event["priority"].as_u64() > Some(2) {
                    assert!(!is_replacement, "{event}");
                    phone.rung.push(text(&event["message"]));
                }
                shown.push(event);
            }
        }
        phone.screen = shown.iter().map(|event| text(&event["message"])).collect();
        phone
    }
}

fn person_is_notified_once_and_a_program_of_every_update(world: &World) {
    let (mut f, _ann) = start(world, "all");
    let phone = f.contact("ann", "ann", "");
    let program = f.webhook("jobs", "program", "");
    f.run(&format!("route add jobs slack:{}", Receiver.url("chat")));
    for epoch in 1..=10 {
        update(&mut f, &format!("epoch {epoch}"), 3);
        world.advance(10 * SECOND);
    }
    assert_eq!(f.sent(&phone), ["message epoch 1"]);
    assert_eq!(Receiver.take("chat").len(), 1);
    assert_eq!(f.sent(&program).len(), 10);
}

fn higher_priority_or_a_pause_notifies_again(world: &World) {
    let (mut f, _ann) = start(world, "all");
    let phone = f.contact("ann", "ann", "");
    let updates = [
        (0, 3, true),
        (14, 3, false),
        (14, 3, false),
        (0, 4, true),
        (0, 2, false),
        (0, 4, true),
        (15, 4, true),
    ];
    for (index, (minutes, priority, notifies)) in updates.into_iter().enumerate() {
        world.fast_forward(minutes * MINUTE);
        update(&mut f, "state", priority);
        assert_eq!(f.sent(&phone).len(), usize::from(notifies), "{index}");
    }

    let removal = json!({"sequence": "train", "event": "message_delete"});
    f.publish("jobs", "deleted", removal);
    update(&mut f, "anew", 3);
    assert_eq!(f.sent(&phone), ["message anew"]);

    update(&mut f, "@ann look", 3);
    update(&mut f, "@ann please", 3);
    assert_eq!(f.sent(&phone), ["mention @ann look"]);
}

fn repeated_result_of_a_run_notifies_once(world: &World) {
    let (mut f, _ann) = start(world, "all");
    let phone = f.contact("ann", "ann", "");
    let run = json!({"age_ms": 0, "duration_ms": 5, "has_failed": true}).to_string();
    for _ in 0..2 {
        let headers = json!({"sequence": "run-1", "priority": "4", "run": run});
        f.publish("jobs", "failed", headers);
        world.fast_forward(20 * MINUTE);
    }
    assert_eq!(f.sent(&phone), ["message failed"]);
}

fn first_message_that_a_destination_accepts_notifies_it(world: &World) {
    let (mut f, mut ann) = start(world, "mentions");
    let phone = f.contact("ann", "ann", "");
    update(&mut f, "running", 1);
    update(&mut f, "failed", 4);
    update(&mut f, "failed again", 4);
    assert_eq!(f.sent(&phone), ["message failed"]);

    update(&mut f, "retrying", 3);
    assert_eq!(f.sent(&phone), NOTHING);
    ann.call("conversation add jobs notify=all").ok();
    update(&mut f, "still retrying", 3);
    assert_eq!(f.sent(&phone), ["message still retrying"]);
}

fn series_belongs_to_one_sender_and_outlasts_a_restart(world: &World) {
    let (mut f, _ann) = start(world, "all");
    let phone = f.contact("ann", "ann", "");
    let token = f.token("ann can=publish=jobs");
    let bearer = format!("Authorization: Bearer {token}");
    f.hub.http("PUT /jobs/train", &[&bearer], "other").ok();
    update(&mut f, "first", 3);
    assert_eq!(f.sent(&phone), ["message first", "message other"]);

    f.hub.kill();
    let mut f = Fixture::start(world.hub());
    update(&mut f, "second", 3);
    assert_eq!(f.sent(&phone), NOTHING);
}

fn app_gets_updates_silently_and_rings_for_news(world: &World) {
    let (mut f, mut ann) = start(world, "all");
    let app = App::add(&mut ann);
    for epoch in 1..=10 {
        update(&mut f, &format!("epoch {epoch}"), 3);
    }
    let phone = app.phone(&f);
    assert_eq!(phone.rung, ["epoch 1"]);
    assert_eq!(phone.screen, ["epoch 10"]);

    update(&mut f, "epoch 11", 3);
    update(&mut f, "failed", 4);
    world.fast_forward(15 * MINUTE);
    update(&mut f, "failed again", 4);
    let phone = app.phone(&f);
    assert_eq!(phone.rung, ["epoch 1", "failed", "failed again"]);
    assert_eq!(phone.screen, ["failed again"]);

    let removal = json!({"sequence": "train", "event": "message_delete"});
    f.publish("jobs", "deleted", removal);
    assert_eq!(app.phone(&f).screen, NOTHING);
}

fn app_gets_the_update_that_ends_an_urgent_message(world: &World) {
    let (mut f, mut ann) = start(world, "mentions");
    let app = App::add(&mut ann);
    update(&mut f, "down", 5);
    update(&mut f, "up", 3);
    update(&mut f, "still up", 3);
    let phone = app.phone(&f);
    assert_eq!(phone.rung, ["down"]);
    assert_eq!(phone.screen, ["up"]);
}

fn flood_of_updates_is_paced_and_ends_with_the_last(world: &World) {
    let (mut f, mut ann) = start(world, "all");
    let app = App::add(&mut ann);
    drop(ann);
    for step in 1..=100 {
        update(&mut f, &format!("step {step}"), 3);
        world.advance(SECOND / 5);
    }
    world.advance(10 * SECOND);
    let phone = app.phone(&f);
    assert_eq!(phone.rung, ["step 1"]);
    assert_eq!(phone.screen, ["step 100"]);
    assert!(phone.events < 20, "{phone:?}");
}

fn updates_wake_no_iphone(world: &World) {
    let (mut f, _ann) = start(world, "all");
    f.run(&format!(
        "contact add person=ann ntfy-ios:{}",
        Receiver.url(HOOK)
    ));
    world.advance(MINUTE);
    let wake_ups = wake_up_path(world);
    Receiver.take(&wake_ups);
    for epoch in 1..=5 {
        update(&mut f, &format!("epoch {epoch}"), 3);
        world.advance(10 * SECOND);
    }
    assert_eq!(Receiver.take(&wake_ups).len(), 1);
}
