//! Deduplication of retried publishes, direct messages and requests by their idempotency key, whose
//! wire name is `once`.

use hubbub_tests::{Encoding, Hub};
use serde_json::{Value, json};

fn publish(channel: &str, data: u64, key: &str) -> Value {
    json!({"op": "publish", "channel": channel, "data": data, "once": key})
}

fn assert_duplicate_gets_original_reply(encoding: Encoding) {
    let hub = Hub::start();
    let mut reader = hub.client(Encoding::Json);
    reader.call("subscribe ops dev").ok();
    let mut bob = hub.client(encoding);
    let first = bob.call_json(publish("ops", 1, "a1")).json().clone();
    assert_eq!(
        (&first["seq"], &first["subscribers"]),
        (&json!(1), &json!(1))
    );
    bob.call("publish ops 2").ok();

    // Retry on a new connection, as a client would after reconnecting. `repeat` marks the command
    // as a retry.
    let mut reconnected = hub.client(encoding);
    let mut command = publish("ops", 1, "a1");
    command["repeat"] = json!(true);
    assert_eq!(reconnected.call_json(command).json(), &first);
    assert_eq!(
        reconnected.call_json(publish("dev", 3, "a1")).json()["seq"],
        1,
        "keys are scoped by channel"
    );
    assert_eq!(
        reconnected.call_json(publish("ops", 4, "a2")).json()["seq"],
        3
    );

    let data = reader
        .drain_events()
        .iter()
        .map(|event| event.get("data").clone())
        .collect::<Vec<_>>();
    assert_eq!(data, [json!(1), json!("2"), json!(3), json!(4)]);
}

#[test]
fn duplicate_gets_original_reply_in_json() {
    assert_duplicate_gets_original_reply(Encoding::Json);
}

#[test]
fn duplicate_gets_original_reply_in_frames() {
    assert_duplicate_gets_original_reply(Encoding::Frame);
}

#[test]
fn duplicates_are_detected_within_pipelined_batch() {
    let hub = Hub::start();
    let mut reader = hub.client(Encoding::Json);
    reader.call("subscribe ops").ok();
    let mut socket = hub.socket();
    let line = |data: u64, id: u64| {
        let mut command = publish("ops", data, &format!("x{data}"));
        command["id"] = json!(id);
        format!("{command}\n")
    };

    let batches: [&[u64]; 3] = [&[3, 4, 5], &[1, 2, 3, 4, 5, 6, 7, 6], &[9, 8, 9, 7]];
    let mut seqs = Vec::new();
    for batch in batches {
        socket.send(
            (1..)
                .zip(batch)
                .map(|(id, data)| line(*data, id))
                .collect::<String>(),
        );
        for id in 1..=batch.len() {
            let reply: Value = serde_json::from_str(&socket.expect_line()).unwrap();
            assert_eq!(reply["re"], id);
            seqs.push(reply["ok"]["seq"].as_u64().unwrap());
        }
    }

    assert_eq!(seqs, [1, 2, 3, 4, 5, 1, 2, 3, 6, 7, 6, 8, 9, 8, 7]);
    let events = reader.drain_events();
    let data: Vec<_> = events
        .iter()
        .map(|event| event.get("data").as_u64().unwrap())
        .collect();
    assert_eq!(data, [3, 4, 5, 1, 2, 6, 7, 9, 8]);
}

#[test]
fn keys_are_validated_and_rejections_are_not_cached() {
    let hub = Hub::start();
    let mut bob = hub.client(Encoding::Json);
    for invalid in ["", "é", "a\tb", &"x".repeat(65)] {
        assert_eq!(
            bob.call_json(publish("ops", 1, invalid)).code(),
            "bad-argument",
            "{invalid:?}"
        );
    }
    for _ in 0..2 {
        assert_eq!(
            bob.call_json(publish("$sys.forged", 1, "a")).code(),
            "not-allowed"
        );
    }
    assert_eq!(bob.call_json(publish("ops", 1, "\"\\ 1")).json()["seq"], 1);
    assert_eq!(bob.call_json(publish("ops", 1, "\"\\ 1")).json()["seq"], 1);
}

#[test]
fn duplicate_direct_message_is_delivered_once() {
    let hub = Hub::start();
    let mut bob = hub.named(Encoding::Text, "bob");
    let mut eve = hub.named(Encoding::Json, "eve");
    let command = |text: &str| json!({"op": "msg", "to": "bob", "data": text, "once": text});
    let first = eve.call_json(command("one")).json().clone();
    assert_eq!(eve.call_json(command("one")).json(), &first);
    eve.call_json(command("two")).ok();
    assert_eq!(
        (bob.line(), bob.line()),
        ("<eve> one".into(), "<eve> two".into())
    );
    bob.assert_no_events();
}

#[test]
fn retried_request_runs_once_across_connections() {
    let hub = Hub::start();
    let mut provider = hub.client(Encoding::Json);
    provider.call("serve upper").ok();
    let command = json!({"op": "request", "service": "upper", "data": "x", "once": "r1"});
    let mut first = hub.client(Encoding::Json);
    first.send_json(command.clone());
    let id = provider
        .event()
        .get("request_id")
        .as_str()
        .unwrap()
        .to_owned();
    drop(first);

    let mut second = hub.client(Encoding::Frame);
    second.send_json(command.clone());
    second.call_json(json!({"op": "whoami"})).ok();
    provider.call(&format!("respond {id} X")).ok();
    assert_eq!(second.reply("request").json()["data"], "X");
    assert_eq!(
        hub.client(Encoding::Json).call_json(command).json()["data"],
        "X"
    );
    provider.assert_no_events();
}
