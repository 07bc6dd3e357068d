//! Channel lifecycle, channel name syntax and pattern matching.

use hubbub_tests::transcript::play;
use hubbub_tests::{Encoding, Hub, in_every_encoding};
use serde_json::json;

in_every_encoding!(
    channel_is_created_on_first_use,
    topics_are_set_and_shown,
    only_creator_or_operator_can_delete_channel,
    channel_names_are_validated,
    wildcards_match_whole_tokens,
    leading_wildcard_excludes_system_channels,
    overlapping_patterns_deliver_one_copy,
    unsubscribe_requires_exact_pattern,
    channels_are_listed_by_pattern,
    only_owner_can_subscribe_to_inbox,
);

fn channel_is_created_on_first_use(encoding: Encoding) {
    let script = "
        bob> channels
        bob= ok 0 channels
        bob> create one
        bob= ok …
        bob> subscribe two
        bob= ok subscribed to two
        bob> publish three hi
        bob= ok published three to 0
        bob> subscribe wild.*
        bob= ok subscribed to wild.*
        bob> channels
        bob= …one subscribers=0 messages=0 retention=30days/4.0MiB/10000msgs
        bob= …three subscribers=0 messages=1 retention=30days/4.0MiB/10000msgs
        bob= …two subscribers=1 messages=0 retention=30days/4.0MiB/10000msgs
        bob= ok 3 channels
        bob> who one
        bob= ok 0 clients
        bob> create one again
        bob= ok …
        bob> topic one
        bob= ok topic of one: again…
    ";
    play(&Hub::start(), encoding, script);
}

fn topics_are_set_and_shown(encoding: Encoding) {
    let script = "
        bob> create ops
        bob= ok …
        bob> topic ops
        bob= ok ops has no topic
        bob> topic #ops night shift
        bob= ok topic of ops: night shift (set by bob)
        eve> topic ops
        eve= ok topic of ops: night shift (set by bob)
        eve> topic new.one made by its topic
        eve= error no-such-channel: …
    ";
    play(&Hub::start(), encoding, script);
}

fn only_creator_or_operator_can_delete_channel(encoding: Encoding) {
    let hub = Hub::start();
    let script = "
        bob> create ops night shift
        bob= ok …
        bob> publish ops hi
        bob= ok …
        eve> delete ops
        eve= error not-allowed: …
        eve> subscribe ops
        eve= ok subscribed to ops
        bob> delete ops
        bob= ok deleted ops
        eve< * ops was deleted
        bob> channels
        bob= …ops subscribers=1 messages=1 retention=30days/4.0MiB/10000msgs
        bob= ok 1 channel
        bob> history ops
        bob= ok 0 messages
        bob> topic ops
        bob= ok ops has no topic
        bob> publish ops still there
        bob= ok published ops to 1
        eve< [ops] bob: still there
        eve> unsubscribe ops
        eve= ok …
        bob> delete ops
        bob= error not-allowed: …
        bob> delete $sys.client.opened
        bob= error not-allowed: …
        bob> delete nothing
        bob= error no-such-channel: …
    ";
    play(&hub, encoding, script);

    let mut operator = hub.operator();
    operator.call("subscribe ops").ok();
    operator.call("delete ops").ok();
    operator.call("unsubscribe ops").ok();
    assert_eq!(operator.call("channels ops").json()["channels"], json!([]));
}

#[test]
fn created_channels_are_limited_per_client() {
    let hub = Hub::start();
    let mut greedy = hub.client(Encoding::Json);
    for n in 0..1_000 {
        greedy.call(&format!("create flood.{n}")).ok();
    }
    assert_eq!(greedy.call("create flood.more").code(), "too-many");
    greedy.call("delete flood.7").ok();
    greedy.call("create flood.more").ok();
    hub.client(Encoding::Json)
        .call("create somebody.elses")
        .ok();
}

fn channel_names_are_validated(encoding: Encoding) {
    let hub = Hub::start();
    let mut client = hub.client(encoding);
    let name_with_tokens = |n: usize| vec!["t"; n].join(".");
    for good in [
        "a",
        "A.b.C",
        "_-+=@:/~9",
        "ø.$b",
        &"c".repeat(1024),
        &name_with_tokens(32),
    ] {
        assert_eq!(
            client.call(&format!("publish {good} hi")).ok(),
            format!("published {good} to 0")
        );
        assert_eq!(
            client.call(&format!("publish #{good} hi")).ok(),
            format!("published {good} to 0")
        );
    }
    for bad in [
        ".",
        "a.",
        ".a",
        "a..b",
        "$",
        "%C3%B8",
        "##a",
        "a,b",
        "a\\b",
        &"c".repeat(1025),
        &name_with_tokens(33),
    ] {
        assert_eq!(
            client.call(&format!("publish {bad} hi")).code(),
            "bad-channel",
            "{bad}"
        );
        assert_eq!(
            client.call(&format!("subscribe {bad}")).code(),
            "bad-channel",
            "{bad}"
        );
        assert_eq!(
            client.call(&format!("create {bad}")).code(),
            "bad-channel",
            "{bad}"
        );
    }
    for bad in ["a*", "*a", "**", "a.>b", ">.a", "a.>.b"] {
        assert_eq!(
            client.call(&format!("subscribe {bad}")).code(),
            "bad-channel",
            "{bad}"
        );
    }
    for wildcard in ["*", ">", "a.*", "*.a", "a.>"] {
        assert_eq!(
            client.call(&format!("publish {wildcard} hi")).code(),
            "bad-channel",
            "{wildcard}"
        );
        assert_eq!(
            client.call(&format!("create {wildcard}")).code(),
            "bad-channel",
            "{wildcard}"
        );
    }

    // Names are case-sensitive.
    client.call("subscribe Case").ok();
    assert_eq!(client.call("publish case hi").ok(), "published case to 0");
}

fn wildcards_match_whole_tokens(encoding: Encoding) {
    let hub = Hub::start();
    let cases: &[(&str, &[&str], &[&str])] = &[
        ("a.*", &["a.b", "a.c"], &["a", "a.b.c", "b.b", "ab"]),
        ("a.>", &["a.b", "a.b.c", "a.b.c.d"], &["a", "b.a", "ab.c"]),
        ("*", &["a", "b"], &["a.b"]),
        (">", &["a", "a.b", "a.b.c"], &[]),
        ("*.b.*", &["a.b.c", "x.b.y"], &["a.b", "a.c.c", "b.b"]),
        ("a.*.>", &["a.b.c", "a.b.c.d"], &["a.b", "a"]),
        ("*.*", &["a.b"], &["a", "a.b.c"]),
        ("a", &["a"], &["a.b", "b"]),
    ];
    for (pattern, matching, non_matching) in cases {
        let mut reader = hub.client(encoding);
        let mut writer = hub.named(encoding, "writer");
        reader.call(&format!("subscribe {pattern}")).ok();
        for channel in *matching {
            writer.call(&format!("publish {channel} to {pattern}")).ok();
            assert_eq!(reader.line(), format!("[{channel}] writer: to {pattern}"));
        }
        for channel in *non_matching {
            writer
                .call(&format!("publish {channel} not to {pattern}"))
                .ok();
        }
        reader.assert_no_events();
        for client in [&mut reader, &mut writer] {
            client.call("close").ok();
            assert_eq!(client.next_event(), None);
        }
    }
}

fn leading_wildcard_excludes_system_channels(encoding: Encoding) {
    let hub = Hub::start();
    let mut reader = hub.client(encoding);
    reader.call("subscribe > *.client.opened").ok();
    let _opened = hub.named(encoding, "newcomer");
    reader.assert_no_events();
    reader.call("subscribe $sys.>").ok();
    let _another = hub.named(encoding, "another");
    assert!(reader.line().starts_with("[$sys.client.opened] "));
}

fn overlapping_patterns_deliver_one_copy(encoding: Encoding) {
    let hub = Hub::start();
    let mut reader = hub.client(encoding);
    let mut writer = hub.named(encoding, "writer");
    reader.call("subscribe a.> a.b *.b > a.*").ok();
    assert_eq!(writer.call("publish a.b hi").ok(), "published a.b to 1");
    let event = reader.event();
    assert_eq!(event.line, "[a.b] writer: hi");
    if encoding != Encoding::Text {
        // `via` names the wildcard pattern that matched.
        assert_eq!(
            event.json.get("via"),
            None,
            "the exact subscription should take precedence"
        );
    }

    reader.call("unsubscribe a.b").ok();
    assert_eq!(writer.call("publish a.b again").ok(), "published a.b to 1");
    let event = reader.event();
    if encoding != Encoding::Text {
        let via = event.get("via").as_str().unwrap();
        assert!(["a.>", "*.b", ">", "a.*"].contains(&via), "{via}");
    }
    reader.assert_no_events();
}

fn unsubscribe_requires_exact_pattern(encoding: Encoding) {
    let hub = Hub::start();
    let mut client = hub.client(encoding);
    client.call("subscribe a.* b").ok();
    assert_eq!(client.call("unsubscribe a.b").code(), "not-subscribed");
    assert_eq!(client.call("unsubscribe a.>").code(), "not-subscribed");
    client.call("subscribe b").ok(); // subscribing is idempotent
    assert_eq!(client.call("publish b hi").ok(), "published b to 1");
    client.call("unsubscribe b").ok();
    assert_eq!(client.call("unsubscribe b").code(), "not-subscribed");
    assert_eq!(client.call("publish b hi").ok(), "published b to 0");
    client.call("part #a.*").ok();
    assert_eq!(client.call("publish a.b hi").ok(), "published a.b to 0");
}

fn channels_are_listed_by_pattern(encoding: Encoding) {
    let script = "
        bob> subscribe a.b a.c b $sys.client.opened
        bob= ok subscribed to a.b a.c b $sys.client.opened
        bob> channels a.*
        bob= …a.b subscribers=1 messages=0 retention=30days/4.0MiB/10000msgs
        bob= …a.c subscribers=1 messages=0 retention=30days/4.0MiB/10000msgs
        bob= ok 2 channels
        bob> list >
        bob= …a.b …
        bob= …a.c …
        bob= …b …
        bob= ok 3 channels
        bob> list b
        bob= …b …
        bob= ok 1 channel
        bob> listchannels nope.*
        bob= ok 0 channels
    ";
    let hub = Hub::start();
    play(&hub, encoding, script);

    let mut client = hub.client(encoding);
    client.call("subscribe $sys.client.closed").ok();
    let system_channels = client.call("channels $sys.>").lines().join("\n");
    assert!(
        system_channels.contains("$sys.client.closed"),
        "{system_channels}"
    );
}

fn only_owner_can_subscribe_to_inbox(encoding: Encoding) {
    let hub = Hub::start();
    let mut owner = hub.named(encoding, "owner");
    let mut other = hub.named(encoding, "other");
    let inbox = format!("$inbox.{}", owner.whoami("client_id"));
    owner.call(&format!("subscribe {inbox}.>")).ok();
    for pattern in [
        format!("{inbox}.>"),
        format!("{inbox}.a"),
        "$inbox.>".into(),
        "$inbox.*.>".into(),
    ] {
        assert_eq!(
            other.call(&format!("subscribe {pattern}")).code(),
            "not-allowed",
            "{pattern}"
        );
    }
    other.call(&format!("publish {inbox}.answer.1 here")).ok();
    assert_eq!(owner.line(), format!("[{inbox}.answer.1] other: here"));
}

#[test]
fn clients_cannot_write_to_system_channels() {
    let hub = Hub::start();
    let mut client = hub.client(Encoding::Json);
    client.call("subscribe $sys.>").ok();
    for channel in ["$sys.client.opened", "$sys.anything", "$other"] {
        for hash in ["", "#"] {
            assert_eq!(
                client.call(&format!("publish {hash}{channel} lie")).code(),
                "not-allowed",
                "{hash}{channel}"
            );
            client.call(&format!("topic {hash}{channel} lie")).code();
            client.call(&format!("create {hash}{channel} lie")).code();
        }
        assert_eq!(
            client.call(&format!("publish ##{channel} lie")).code(),
            "bad-channel"
        );
    }
    client.assert_no_events();
    assert_eq!(
        client.call("publish $inbox.nobody.x hi").ok(),
        "published $inbox.nobody.x to 0"
    );
}

#[test]
fn subscribe_accepts_channel_or_channels() {
    let hub = Hub::start();
    let mut client = hub.client(Encoding::Json);
    let one = client.call_json(json!({"op": "subscribe", "channel": "#a"}));
    assert_eq!(one.json(), &json!({"channels": ["a"]}));
    let many = client.call_json(json!({"op": "subscribe", "channels": ["b", "#c"]}));
    assert_eq!(many.json(), &json!({"channels": ["b", "c"]}));
    assert_eq!(
        client
            .call_json(json!({"op": "subscribe", "channels": []}))
            .code(),
        "bad-argument"
    );
    let bad = client.call_json(json!({"op": "subscribe", "channels": ["d", "e..f"]}));
    assert_eq!(bad.code(), "bad-channel");
    assert_eq!(
        client.call("publish d hi").ok(),
        "published d to 0",
        "a rejected command has no effect"
    );
    assert_eq!(
        client
            .call_json(json!({"op": "unsubscribe", "channels": ["a", "b"]}))
            .json()["channels"],
        json!(["a", "b"])
    );
}
