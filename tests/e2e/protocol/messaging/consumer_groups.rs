//! Consumer groups: acknowledgment, redelivery and dead letters.

use hubbub_tests::{Client, Encoding, Event, Hub, in_every_encoding};
use serde_json::json;

in_every_encoding!(
    job_is_redelivered_until_acked,
    in_flight_limit_caps_deliveries,
    job_is_dead_lettered_after_last_attempt,
    invalid_options_and_acks_are_rejected,
);

/// Parses a job event into its delivery ID, attempt number and payload.
fn parse_job(event: &Event) -> (String, u64, String) {
    let (prefix, data) = event
        .line
        .split_once("] ")
        .unwrap_or_else(|| panic!("{event:?}"));
    let words: Vec<&str> = prefix.split(' ').collect();
    let attempt = words.get(3).map_or(1, |attempt| attempt.parse().unwrap());
    (
        words[1].to_owned(),
        attempt,
        data.split_once(": ").unwrap().1.to_owned(),
    )
}

fn next_job(client: &mut Client) -> (String, u64, String) {
    parse_job(&client.event())
}

fn job_is_redelivered_until_acked(encoding: Encoding) {
    let hub = Hub::start();
    let mut members: Vec<Client> = (0..2).map(|_| hub.client(encoding)).collect();
    members[0].call("subscribe jobs group=workers ack=on").ok();
    let mut bob = hub.named(encoding, "bob");
    assert_eq!(bob.call("publish jobs resize").ok(), "published jobs to 1");
    let (delivery, attempt, data) = next_job(&mut members[0]);
    assert_eq!((attempt, &*data), (1, "resize"));

    // A nack triggers redelivery.
    members[0].call(&format!("nack {delivery}")).ok();
    let (delivery, attempt, _) = next_job(&mut members[0]);
    assert_eq!(attempt, 2);
    // `working` extends the acknowledgment timeout.
    members[0].call(&format!("working {delivery}")).ok();
    members[0].assert_no_events();

    // When the member disconnects, the job is redelivered to another member.
    members[1].call("subscribe jobs group=workers ack=on").ok();
    members.remove(0).call("close").ok();
    let (delivery, attempt, data) = next_job(&mut members[0]);
    assert_eq!((attempt, &*data), (3, "resize"));

    members[0].call(&format!("ack {delivery}")).ok();
    members[0].call("unsubscribe jobs").ok();
    members[0].call("subscribe jobs group=workers ack=on").ok();
    members[0].assert_no_events();
}

fn in_flight_limit_caps_deliveries(encoding: Encoding) {
    let hub = Hub::start();
    let mut member = hub.client(encoding);
    member
        .call("subscribe jobs.* group=workers ack=on in_flight=3")
        .ok();
    let mut bob = hub.named(encoding, "bob");
    for n in 1..=5 {
        bob.call(&format!("publish jobs.a {n}")).ok();
    }

    let jobs: Vec<_> = (0..3).map(|_| next_job(&mut member)).collect();
    member.assert_no_events();
    assert_eq!(
        jobs.iter().map(|(_, _, data)| &**data).collect::<Vec<_>>(),
        ["1", "2", "3"]
    );
    let groups = hub.client(Encoding::Json).call("groups").json().clone();
    let row = json!({
        "group": "workers", "channel": "jobs.*",
        "members": 1, "waiting": 2, "in_flight": 3,
    });
    assert_eq!(groups, json!({ "groups": [row] }));

    member.call(&format!("ack {}", jobs[1].0)).ok();
    assert_eq!(next_job(&mut member).2, "4");
    member.assert_no_events();
}

fn job_is_dead_lettered_after_last_attempt(encoding: Encoding) {
    let hub = Hub::start();
    let mut watcher = hub.client(Encoding::Json);
    watcher.call("subscribe $dead.workers").ok();
    let mut member = hub.client(encoding);
    member
        .call("subscribe jobs group=workers ack=on attempts=2 wait=3s")
        .ok();
    hub.named(encoding, "bob")
        .call("publish jobs impossible")
        .ok();

    let (delivery, _, _) = next_job(&mut member);
    member.call(&format!("nack {delivery} 10ms")).ok();
    assert_eq!(next_job(&mut member).1, 2);
    let dead_letter = watcher.event();
    assert_eq!(
        (dead_letter.get("from"), dead_letter.get("data")),
        (&json!("bob"), &json!("impossible"))
    );
    let history = hub.client(Encoding::Json).call("history jobs");
    let headers = json!({
        "channel": "jobs", "source-id": history.json()["messages"][0]["id"],
        "pattern": "jobs", "attempts": "2", "reason": "not acknowledged within 3 s",
    });
    assert_eq!(dead_letter.get("headers"), &headers);
    member.assert_no_events();
}

fn invalid_options_and_acks_are_rejected(encoding: Encoding) {
    let hub = Hub::start();
    let mut member = hub.client(encoding);
    for invalid in [
        "subscribe jobs ack=on",
        "subscribe jobs group=a wait=5s",
        "subscribe jobs group=a since=1m",
        "subscribe jobs group=a ack=on in_flight=0",
        "subscribe jobs group=a ack=on wait=soon",
        "subscribe jobs group=a ack=on since=17",
        "ack 1234abcd",
        "nack x",
    ] {
        assert_eq!(member.call(invalid).code(), "bad-argument", "{invalid}");
    }
    assert_eq!(
        member.call("subscribe $sys.> group=a ack=on").code(),
        "not-allowed"
    );

    member.call("subscribe jobs group=a ack=on").ok();
    let mut bob = hub.named(encoding, "bob");
    bob.call("publish jobs x").ok();
    let (delivery, _, _) = next_job(&mut member);
    assert_eq!(
        bob.call(&format!("ack {delivery}")).code(),
        "bad-argument",
        "delivered to another client"
    );
    member.call(&format!("ack {delivery}")).ok();
    assert_eq!(
        member.call(&format!("ack {delivery}")).code(),
        "bad-argument",
        "already acknowledged"
    );
}

#[test]
fn new_group_can_start_from_history() {
    let hub = Hub::start();
    let mut bob = hub.client(Encoding::Json);
    for n in 1..=3 {
        bob.call(&format!("publish jobs {n}")).ok();
    }

    let mut member = hub.client(Encoding::Json);
    member
        .call("subscribe jobs group=late ack=on in_flight=9 since=1m")
        .ok();
    let payloads: Vec<String> = (0..3).map(|_| next_job(&mut member).2).collect();
    assert_eq!(payloads, ["1", "2", "3"]);

    let mut other = hub.client(Encoding::Json);
    other.call("subscribe jobs group=new ack=on").ok();
    other.assert_no_events();
}

#[test]
fn new_group_starts_after_given_message_id() {
    let hub = Hub::with(["--keep", "durable=1d"]);
    let mut bob = hub.client(Encoding::Json);
    for channel in ["durable", "cached"] {
        let ids =
            [1, 2, 3].map(|n| bob.call(&format!("publish {channel} {n}")).json()["id"].clone());
        let since = ids[1].as_str().unwrap();

        let mut member = hub.client(Encoding::Json);
        member
            .call(&format!(
                "subscribe {channel} group=late ack=on since={since}"
            ))
            .ok();
        assert_eq!(next_job(&mut member).2, "3", "{channel}");
    }
}
