//! Published and direct messages: format, ordering, sequence numbers, echo and headers.

use hubbub_tests::{Client, Encoding, Hub, in_every_encoding};
use serde_json::json;
use std::collections::HashMap;

in_every_encoding!(
    concurrent_publishers_preserve_order_and_sequence,
    direct_message_reaches_only_recipient,
    text_payload_is_preserved_exactly,
    rejected_publish_does_not_corrupt_prefix_cache,
    large_messages_arrive_intact_and_in_order,
);

fn concurrent_publishers_preserve_order_and_sequence(encoding: Encoding) {
    const PUBLISHERS: usize = 4;
    const MESSAGES_PER_PUBLISHER: usize = 500;
    let hub = Hub::with([
        "--threads",
        if encoding == Encoding::Text { "1" } else { "4" },
    ]);
    let mut exact = hub.client(Encoding::Json);
    exact.call("subscribe race.a race.b").ok();
    let mut wildcard = hub.client(Encoding::Json);
    wildcard.call("subscribe race.>").ok();
    let mut text = hub.client(Encoding::Text);
    text.call("subscribe race.*").ok();

    std::thread::scope(|scope| {
        for p in 0..PUBLISHERS {
            let mut publisher = hub.named(encoding, &format!("p{p}"));
            scope.spawn(move || {
                for n in 0..MESSAGES_PER_PUBLISHER {
                    publisher.send(&format!(
                        "publish race.{} {n}",
                        if n % 2 == 0 { 'a' } else { 'b' }
                    ));
                }
                for _ in 0..MESSAGES_PER_PUBLISHER {
                    publisher.reply("publish").ok();
                }
            });
        }
    });

    let mut received = Vec::new();
    for client in [&mut exact, &mut wildcard] {
        received.push(check_order(client, PUBLISHERS * MESSAGES_PER_PUBLISHER));
        client.assert_no_events();
    }
    assert_eq!(received[0], received[1], "subscribers saw different orders");

    let mut last_payloads: HashMap<String, i64> = HashMap::new();
    for _ in 0..PUBLISHERS * MESSAGES_PER_PUBLISHER {
        let line = text.line();
        let (source, n) = line.split_once(": ").unwrap();
        let n: i64 = n.parse().unwrap();
        let previous = last_payloads.insert(source.to_owned(), n);
        // Each publisher alternates between two channels, so its consecutive payloads on one
        // channel differ by 2.
        assert!(
            previous.is_none_or(|previous| previous == n - 2),
            "{line} after {previous:?}"
        );
    }
    text.assert_no_events();
}

fn large_messages_arrive_intact_and_in_order(encoding: Encoding) {
    let hub = Hub::with(["--max-line", "512KiB", "--history-bytes", "256KiB"]);
    let mut exact = [(); 2].map(|()| hub.client(Encoding::Json));
    for client in &mut exact {
        client.call("subscribe long short").ok();
    }
    let mut wildcard = hub.client(Encoding::Frame);
    wildcard.call("subscribe *").ok();
    let mut text = hub.client(Encoding::Text);
    text.call("subscribe long short").ok();

    let mut publisher = hub.named(encoding, "ann");
    let sent: Vec<(&str, String)> = (0..60)
        .map(|n| {
            let (channel, length) = if n % 7 == 3 {
                ("short", 10)
            } else {
                ("long", 40_000 + n * 1_500)
            };
            // Mix in characters that some encodings must escape.
            let special = ["", "\"", "ü", "\\"][n % 4];
            (
                channel,
                format!(
                    "{n} {special}{}",
                    ["ab", "cde", "f"][n % 3].repeat(length / 2)
                ),
            )
        })
        .collect();

    std::thread::scope(|scope| {
        scope.spawn(|| {
            for (channel, data) in &sent {
                publisher.send(&format!("publish {channel} {data}"));
            }
            for _ in &sent {
                publisher.reply("publish").ok();
            }
        });
        for (channel, data) in &sent {
            for client in exact.iter_mut().chain([&mut wildcard]) {
                let event = client.event();
                assert_eq!(
                    (event.get("channel").as_str(), event.get("data").as_str()),
                    (Some(*channel), Some(&**data))
                );
            }
            assert_eq!(text.line(), format!("[{channel}] ann: {data}"));
        }
    });

    // The history holds only the newest messages that fit in `--history-bytes`.
    let history = wildcard.call("history long 10").json().clone();
    let history: Vec<_> = history["messages"]
        .as_array()
        .unwrap()
        .iter()
        .map(|m| m["data"].as_str().unwrap())
        .collect();
    let long: Vec<_> = sent
        .iter()
        .filter(|(channel, _)| *channel == "long")
        .map(|(_, data)| &**data)
        .collect();
    assert!(
        !history.is_empty() && long.ends_with(&history),
        "{} messages in history",
        history.len()
    );
}

/// Reads `count` messages and returns them grouped by channel. Asserts that sequence numbers have
/// no gaps and that each publisher's messages are in order.
fn check_order(client: &mut Client, count: usize) -> HashMap<String, Vec<String>> {
    let mut channels: HashMap<String, Vec<String>> = HashMap::new();
    let mut last_payloads: HashMap<(String, String), i64> = HashMap::new();
    for _ in 0..count {
        let event = client.event();
        let text = |key| event.get(key).as_str().unwrap().to_owned();
        let received = channels.entry(text("channel")).or_default();
        assert_eq!(
            event.get("seq"),
            received.len() as u64 + 1,
            "sequence gap at {event:?}"
        );
        let n: i64 = text("data").parse().unwrap();
        let previous = last_payloads.insert((text("channel"), text("from")), n);
        assert!(
            previous.is_none_or(|previous| previous == n - 2),
            "{event:?} after {previous:?}"
        );
        received.push(format!("{} {n}", text("from")));
    }
    channels
}

fn direct_message_reaches_only_recipient(encoding: Encoding) {
    let hub = Hub::start();
    let mut bob = hub.named(encoding, "bob");
    let mut eve = hub.named(encoding, "eve");
    let mut other = hub.named(encoding, "other");
    other.call("subscribe >").ok();

    let reply = eve.call("msg BOB the build  is red");
    reply.ok();
    if encoding != Encoding::Text {
        assert_eq!(
            reply.json()["delivered_to"],
            json!([bob.whoami("client_id")])
        );
    }

    let event = bob.event();
    assert_eq!(event.line, "<eve> the build  is red");
    if encoding != Encoding::Text {
        let keys: Vec<&String> = event.json.as_object().unwrap().keys().collect();
        assert_eq!(keys, ["at", "data", "event", "from", "origin"]);
        assert_eq!(event.get("event"), "direct");
    }

    eve.call("msg eve to myself").ok();
    assert_eq!(eve.line(), "<eve> to myself");
    for client in [&mut bob, &mut eve, &mut other] {
        client.assert_no_events();
    }
}

fn text_payload_is_preserved_exactly(encoding: Encoding) {
    let hub = Hub::start();
    let mut reader = hub.client(Encoding::Json);
    reader.call("subscribe ops").ok();
    let mut writer = hub.client(encoding);
    for text in [
        "a  b",
        " leading",
        "\"quoted\" \\ back",
        "{\"not\":\"parsed\"}",
        "日本 👩‍👩‍👧‍👦",
        "a\tb",
        "=x group=y",
    ] {
        writer.call(&format!("publish ops {text}")).ok();
        assert_eq!(reader.event().get("data"), text);
    }
}

#[test]
fn message_event_matches_documented_format() {
    let hub = Hub::with(["--name", "alpha"]);
    let mut text = hub.client(Encoding::Text);
    let mut framed = hub.client(Encoding::Frame);
    let mut bob = hub.named(Encoding::Json, "bob");
    let mut reader = hub.client(Encoding::Json);
    for client in [&mut text, &mut framed, &mut reader] {
        client.call("subscribe ops").ok();
    }

    let published = bob.call_json(json!({
        "op": "publish", "channel": "#ops",
        "data": {"text": "Build 512 failed\nsee log", "n": [1, 2]},
        "headers": {"severity": "high"}, "reply": "ops.answers",
    }));
    let ok = published.json().clone();
    assert_eq!((&ok["seq"], &ok["subscribers"]), (&json!(1), &json!(3)));

    // `origin` identifies the server process: it is the server's name plus a random suffix.
    let line = reader.socket().expect_line();
    let start = r#"{"event":"message","channel":"ops","from":"bob","seq":1,"origin":"alpha-"#;
    assert!(line.starts_with(start), "{line}");
    let event: serde_json::Value = serde_json::from_str(&line).unwrap();
    assert_eq!(event["origin"], ok["origin"]);
    assert_eq!(hub.ready()["origin"], ok["origin"]);
    let origin_suffix = ok["origin"]
        .as_str()
        .unwrap()
        .strip_prefix("alpha-")
        .unwrap();
    assert!(
        origin_suffix.len() == 6 && origin_suffix.bytes().all(|b| b.is_ascii_hexdigit()),
        "{origin_suffix}"
    );
    let at = event["at"].as_str().unwrap();
    assert!(
        at.len() == 24 && at.ends_with('Z') && &at[10..11] == "T" && &at[19..20] == ".",
        "{at}"
    );
    assert_eq!(event["headers"], json!({"severity": "high"}));
    assert_eq!(event["reply"], "ops.answers");
    assert_eq!(event.get("via"), None);

    assert_eq!(
        text.line(),
        r#"[ops] bob: {"n":[1,2],"text":"Build 512 failed\nsee log"}"#
    );
    let body: serde_json::Value =
        serde_json::from_slice(&framed.socket().frame().unwrap()).unwrap();
    assert_eq!(body, event, "frames carry the same objects");
    bob.call_json(json!({"op": "publish", "channel": "ops", "data": "two\nlines"}))
        .ok();
    assert_eq!(text.line(), "[ops] bob: two⏎lines");
}

#[test]
fn multiline_json_is_delivered_on_one_line() {
    let hub = Hub::start();
    let mut json_client = hub.client(Encoding::Json);
    let mut text = hub.client(Encoding::Text);
    for client in [&mut json_client, &mut text] {
        client.call("subscribe ops").ok();
    }
    let mut framed = hub.named(Encoding::Frame, "bob");

    let pretty = "{\n\t\"op\": \"publish\",\r\n \"id\": 1, \"channel\": \"ops\",\n \
                  \"data\": {\n  \"a b\": [1,\n 2]\n }\n}";
    let bytes = hubbub_tests::client::codec::frame(pretty.as_bytes());
    framed.socket().send(bytes);
    framed.reply("a pretty-printed command").ok();
    let line = json_client.socket().expect_line();
    assert!(line.contains(r#""data":{"a b":[1,2]}}"#), "{line}");
    assert_eq!(text.line(), r#"[ops] bob: {"a b":[1,2]}"#);
}

#[test]
fn invalid_headers_and_reply_channels_are_rejected() {
    let hub = Hub::start();
    let mut bob = hub.client(Encoding::Json);
    for headers in [
        json!("x"),
        json!({"a": 1}),
        json!(["a"]),
        json!({"a": {"b": "c"}}),
    ] {
        let publish = json!({"op": "publish", "channel": "ops", "data": 1, "headers": headers});
        assert_eq!(bob.call_json(publish).code(), "bad-argument", "{headers}");
    }
    let publish =
        |reply: &str| json!({"op": "publish", "channel": "ops", "data": 1, "reply": reply});
    assert_eq!(bob.call_json(publish("a..b")).code(), "bad-channel");
    assert_eq!(bob.call_json(publish("a.*")).code(), "bad-channel");
    bob.call_json(publish("$inbox.x.y")).ok();
}

#[test]
fn echo_off_suppresses_own_messages() {
    let hub = Hub::start();
    let mut silent = hub.client(Encoding::Json);
    silent
        .call_json(json!({"op": "hello", "name": "silent", "echo": false}))
        .ok();
    silent.call("subscribe ops").ok();
    let mut other = hub.named(Encoding::Json, "other");
    other.call("subscribe ops").ok();
    assert_eq!(silent.call("publish ops mine").json()["subscribers"], 1);
    assert_eq!(other.call("publish ops theirs").json()["subscribers"], 2);
    assert_eq!(silent.event().get("from"), "other");
    silent.assert_no_events();
    assert_eq!(other.drain_events().len(), 2);
}

#[test]
fn sequence_numbers_are_per_channel() {
    let hub = Hub::start();
    let mut bob = hub.client(Encoding::Json);
    for n in 1..=3 {
        assert_eq!(bob.call("publish a hi").json()["seq"], n);
        assert_eq!(bob.call("publish b hi").json()["seq"], n);
    }
}

#[test]
fn evicted_channel_does_not_reuse_sequence_numbers() {
    let hub = Hub::with(["--max-channels", "10"]);
    let mut bob = hub.client(Encoding::Json);
    for n in 1..=3 {
        assert_eq!(bob.call("publish a hi").json()["seq"], n);
    }
    for n in 0..50 {
        bob.call(&format!("publish other.{n} hi")).ok();
    }
    // Eviction is asynchronous if the channel's messages must be deleted from the database.
    let is_evicted =
        || (bob.call("history a").raw_json()["error"]["code"] == "no-such-channel").then_some(());
    hubbub_tests::wait::until("the channel to be evicted", is_evicted);
    let seq = bob.call("publish a hi").json()["seq"].as_u64().unwrap();
    assert!(seq > 3, "sequence number {seq} was reused");
}

/// The `origin` of a message identifies the server process that assigned its sequence number.
#[test]
fn restart_changes_origin() {
    let hub = Hub::with(["--name", "alpha"]);
    let before = hub.ready()["origin"].clone();
    let (addr, _) = hub.kill();
    let hub = hubbub_tests::hub::builder()
        .args(["--name", "alpha"])
        .listen(addr)
        .start();
    assert_ne!(hub.ready()["origin"], before);
    let published = hub.client(Encoding::Json).call("publish ops hi");
    assert_eq!(published.json()["seq"], 1);
}

/// The parser caches the start of the previous `publish` command, so that it need not parse the
/// same channel name again. A rejected publish must not update that cache.
fn rejected_publish_does_not_corrupt_prefix_cache(encoding: Encoding) {
    let hub = Hub::start();
    let mut ann = hub.client(Encoding::Text);
    ann.call("subscribe ops").ok();
    let mut bob = hub.named(encoding, "bob");
    for invalid in ["$sys.x", "a..b", "a.*"] {
        bob.call("publish ops before").ok();
        let code = bob
            .call(&format!("publish {invalid} one"))
            .code()
            .to_owned();
        assert_eq!(
            bob.call(&format!("publish {invalid} two")).code(),
            code,
            "{invalid}"
        );
        bob.call("publish ops after").ok();
        assert_eq!(
            [ann.line(), ann.line()],
            ["[ops] bob: before", "[ops] bob: after"]
        );
    }

    // Repeat with pipelined commands.
    if encoding != Encoding::Text {
        for channel in ["ops", "ops", "$sys.x", "$sys.x", "ops", "ops"] {
            bob.send_json(json!({"op": "publish", "channel": channel, "data": "x"}));
        }
        for _ in 0..4 {
            assert_eq!(ann.line(), "[ops] bob: x");
        }
    }
    ann.assert_no_events();
}
