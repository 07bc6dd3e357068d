//! Paging backward through the channels of a pattern.

use hubbub_shared::message::id::{Hlc, MessageId, Position};
use hubbub_store::messages::history::HistoryQuery;
use hubbub_store::messages::page_start;
use hubbub_tests::{Client, Encoding, Storage, on_every_store};
use serde_json::json;

on_every_store!(pages_of_a_pattern_have_every_message_once);

fn pages_of_a_pattern_have_every_message_once(storage: &Storage) {
    let hub = storage.hub().args(["--keep", "logs.kept.>=30d"]).start();
    let mut client = hub.client(Encoding::Json);
    // Channels of very different rates, durable and not, among many that do not match.
    let mut rng = fastrand::Rng::with_seed(7);
    let channels = Vec::from_iter((0..1_500).map(|_| {
        let kind = rng
            .choice(["logs.kept", "logs.other", "noise.other"])
            .unwrap();
        let spread = rng.u32(1..60);
        format!("{kind}.host{}", rng.u32(..spread))
    }));
    for (number, channel) in channels.iter().enumerate() {
        client.send_json(json!({"op": "publish", "channel": channel, "data": number}));
    }
    for _ in &channels {
        client.reply("a message").ok();
    }

    let check = |client: &mut Client| {
        for (pattern, part, limit) in [
            ("logs.>", "logs.", 50),
            ("logs.>", "logs.", 9),
            ("logs.kept.*", ".kept.", 200),
            ("*.*.host33", ".host33", 1),
        ] {
            let expected = (0..channels.len()).filter(|number| channels[*number].contains(part));
            let mut numbers = scroll_back(client, pattern, limit);
            // The two kinds of channels are ordered only approximately.
            numbers.sort_unstable();
            assert_eq!(numbers, Vec::from_iter(expected), "{pattern} {limit}");
        }
    };
    check(&mut client);
    // A search saves the messages that only the cache has.
    client.call("search anything").ok();
    check(&mut client);

    // The database points at the last page, so that little more than that is read.
    let messages = client.call("history logs.kept.* 1000").json()["messages"].clone();
    let ids = messages.as_array().unwrap().iter();
    let hlcs = Vec::from_iter(ids.map(|message| {
        let id: MessageId = message["id"].as_str().unwrap().parse().unwrap();
        id.hlc
    }));
    let mut reader = storage.open("beta").reader().unwrap();
    for limit in [1, 5, 20, 50] {
        let query = HistoryQuery {
            after: None,
            position: Position::ZERO,
            names: None,
            prefixes: &["logs.kept."],
            accept: &|name| name.starts_with("logs.kept."),
            max_messages: limit,
            max_bytes: usize::MAX,
        };
        let start = page_start::estimate(&mut *reader, &query, Hlc::MAX).unwrap();
        let count = hlcs.iter().filter(|hlc| Some(**hlc) > start).count();
        assert!(limit < count && count <= 5 * limit, "{count} for {limit}");
    }
}

/// Returns the numbers in all messages of `pattern`. Asserts that only the oldest page is short.
fn scroll_back(client: &mut Client, pattern: &str, limit: usize) -> Vec<usize> {
    let mut numbers = Vec::new();
    let mut before = json!("now");
    while !before.is_null() {
        let history =
            json!({"op": "history", "channel": pattern, "limit": limit, "before": before});
        let page = client.call_json(history).json().clone();
        let messages = page["messages"].as_array().unwrap();
        before = page["older"].clone();
        assert!(before.is_null() || messages.len() == limit, "{page}");
        numbers.extend(
            messages
                .iter()
                .map(|message| message["data"].as_u64().unwrap() as usize),
        );
    }
    numbers
}
