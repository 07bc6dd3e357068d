//! Tests for `hubbub pub`, which publishes to a channel, and `hubbub msg`, which sends a direct
//! message.

use crate::cli::{EXIT_REJECTED, EXIT_USAGE};
use hubbub_tests::{Encoding, Hub, Program, hubbub};
use serde_json::json;
use std::collections::BTreeSet;

#[test]
fn pub_prints_subscriber_count_and_sequence_number() {
    let hub = Hub::start();
    let mut reader = hub.client(Encoding::Json);
    reader.call("subscribe ops").ok();
    let finished = hubbub(
        &hub,
        ["--name", "bob", "pub", "ops", "Build", "512", "failed"],
    );
    assert_eq!(finished.ok(), "published to ops, 1 subscriber (seq 1)\n");
    assert_eq!(finished.stderr, "");
    let event = reader.event();
    assert_eq!(event.line, "[ops] bob: Build 512 failed");

    let json = hubbub(
        &hub,
        [
            "--json",
            "pub",
            "ops",
            "{\"n\": [1, 2]}",
            "-H",
            "a=b",
            "--header",
            "c=d=e",
            "--reply",
            "r",
        ],
    );
    assert_eq!(json.json()[0]["seq"], 2);
    assert_eq!(json.json()[0]["subscribers"], 1);
    let event = reader.event();
    assert_eq!(event.get("data"), &json!({"n": [1, 2]}));
    assert_eq!(event.get("headers"), &json!({"a": "b", "c": "d=e"}));
    assert_eq!(event.get("reply"), "r");

    assert_eq!(hubbub(&hub, ["pub", "-q", "ops", "hush"]).ok(), "");
}

#[test]
fn attachment_is_shown_with_name_and_url() {
    let hub = Hub::start();
    for (args, name, before_url) in [
        (&["big", "--filename", "f.txt"][..], "f.txt", "big f.txt"),
        (&[], "stdin", "ann: stdin"),
    ] {
        let mut program = Program::hubbub(
            &hub,
            [&["--name", "ann", "pub", "ops", "--file", "-"], args].concat(),
        );
        program.feed("content");
        let finished = program.finish();
        let (_, url) = finished
            .ok()
            .trim_end()
            .split_once(&format!("\nattached {name}: "))
            .unwrap();
        let history = hubbub(&hub, ["history", "ops", "1"]);
        assert!(
            history.ok().ends_with(&format!(" {before_url} {url}\n")),
            "{history:?}"
        );
        let path = &url[url.find("/file/").unwrap()..];
        assert_eq!(hub.http(&format!("GET {path}"), &[], "").body, "content");
    }
}

#[test]
fn notification_flags_set_title_priority_tags_and_links() {
    let hub = Hub::start();
    let mut reader = hub.client(Encoding::Json);
    let mut text_client = hub.client(Encoding::Text);
    reader.call("subscribe ops").ok();
    text_client.call("subscribe ops").ok();
    let style = [
        "--title",
        "db1",
        "--priority",
        "4",
        "--tag",
        "disk",
        "--tag",
        "eu-1",
        "--markdown",
    ];
    let links = [
        "--click",
        "https://db1.example",
        "--icon",
        "https://db1.example/icon.png",
    ];
    let publish = ["--name", "ann", "pub", "ops"];
    let headers = json!({
        "title": "db1", "priority": "high", "tags": "disk,eu-1", "content-type": "text/markdown",
        "click": "https://db1.example", "icon": "https://db1.example/icon.png",
    });
    for source in [&["disk full"][..], &["disk full", "--in", "10ms"], &["-"]] {
        let mut program = Program::hubbub(&hub, [&publish, source, &style, &links].concat());
        program.feed("disk full\n");
        program.finish().ok();
        assert_eq!(reader.event().get("headers"), &headers);
        assert_eq!(text_client.line(), "[ops] ann: db1: disk full");
    }

    let line = hubbub(&hub, ["history", "ops", "1"]);
    assert!(
        line.ok()
            .ends_with(" [ops] ann: db1: disk full #disk #eu-1 https://db1.example\n"),
        "{line:?}"
    );
    let rows = text_client.call("history ops 1");
    assert!(
        rows.rows()[0].ends_with(" [ops] ann: db1: disk full"),
        "{rows:?}"
    );
    hubbub(
        &hub,
        ["pub", "ops", "standup", "--title", "Today", "--in", "1h"],
    )
    .ok();
    assert!(
        hubbub(&hub, ["schedules"])
            .ok()
            .ends_with("Today: standup\n")
    );

    for (invalid, expected_error) in [
        (["--priority", "6"], "min, low, default, high, max"),
        (["--click", "db1"], "https://"),
    ] {
        assert!(
            hubbub(&hub, [&publish, &["x"][..], &invalid].concat())
                .failed(EXIT_USAGE)
                .contains(expected_error)
        );
    }
}

#[test]
fn concurrent_publishers_can_share_name() {
    let hub = Hub::start();
    let mut reader = hub.client(Encoding::Json);
    reader.call("subscribe ops").ok();
    let words: BTreeSet<String> = (10..30).map(|n| n.to_string()).collect();
    let start = |word| Program::hubbub(&hub, ["--name", "backup", "pub", "ops", word]);
    let programs: Vec<Program> = words.iter().map(|word| start(word)).collect();
    for program in programs {
        program.finish().ok();
    }
    let received: BTreeSet<String> = words.iter().map(|_| reader.line()).collect();
    assert_eq!(
        received,
        words
            .iter()
            .map(|word| format!("[ops] backup: {word}"))
            .collect()
    );
}

#[test]
fn dash_argument_publishes_each_stdin_line_separately() {
    let hub = Hub::start();
    let mut reader = hub.client(Encoding::Json);
    reader.call("subscribe ops").ok();
    let mut program = Program::hubbub(&hub, ["pub", "ops", "-"]);
    program.feed("one\r\n\ntwo  words\nlast without an end");
    assert_eq!(program.finish().ok(), "published 4 messages to ops\n");
    for line in ["one", "", "two  words", "last without an end"] {
        assert_eq!(reader.event().get("data"), line);
    }

    let mut program = Program::hubbub(&hub, ["pub", "ops", "-", "--json"]);
    program.feed("{\"a\":1}\n\n2\n");
    assert_eq!(program.finish().json(), [json!({"published": 2})]);
    assert_eq!(reader.event().get("data"), &json!({"a": 1}));
    assert_eq!(reader.event().get("data"), &json!(2));
}

#[test]
fn lines_arrive_as_they_are_written() {
    use std::io::Write;
    let hub = Hub::start();
    let mut reader = hub.client(Encoding::Json);
    reader.call("subscribe ops").ok();
    let mut program = Program::hubbub(&hub, ["pub", "ops", "-"]);
    let mut stdin = program.stdin();
    for n in 0..5 {
        writeln!(stdin, "{n}").unwrap();
        // The next line is written only after this one has been delivered.
        assert_eq!(reader.event().get("data"), &json!(n.to_string()));
    }
    drop(stdin);
    program.finish().ok();
}

#[test]
fn stdin_without_dash_is_one_message() {
    let hub = Hub::start();
    let mut reader = hub.client(Encoding::Json);
    reader.call("subscribe ops").ok();
    let mut program = Program::hubbub(&hub, ["pub", "ops"]);
    program.feed("one\ntwo\n");
    program.finish().ok();
    assert_eq!(reader.event().get("data"), "one\ntwo");
    hubbub(&hub, ["pub", "ops"]).failed(EXIT_USAGE);
}

#[test]
fn invalid_line_is_reported_after_publishing_earlier_lines() {
    let hub = Hub::start();
    let mut reader = hub.client(Encoding::Json);
    reader.call("subscribe ops").ok();
    let mut program = Program::hubbub(&hub, ["pub", "ops", "-"]);
    program.feed(format!("one\ntwo\n{}\nfour\n", "x".repeat(2 << 20)));
    let finished = program.finish();
    assert!(
        finished.failed(EXIT_USAGE).contains("line 3") && finished.stderr.contains("2 messages"),
        "{finished:?}"
    );
    assert_eq!(reader.drain_events().len(), 2);

    let mut program = Program::hubbub(&hub, ["pub", "ops", "-", "--json"]);
    program.feed("1\n{\n3\n");
    assert!(program.finish().failed(EXIT_USAGE).contains("line 2"));

    let mut program = Program::hubbub(&hub, ["pub", "a..b", "-"]);
    program.feed("1\n2\n");
    assert!(
        program
            .finish()
            .failed(EXIT_REJECTED)
            .contains("bad-channel")
    );
}

#[test]
fn template_placeholders_are_expanded() {
    let hub = Hub::start();
    let mut reader = hub.client(Encoding::Json);
    reader.call("subscribe ops").ok();
    let args = [
        "pub",
        "ops",
        "beat {{Count}} {{Random 4 4}}",
        "--template",
        "--count",
        "3",
        "--interval",
        "10ms",
    ];
    assert_eq!(hubbub(&hub, args).ok(), "published 3 messages to ops\n");
    for n in 1..=3 {
        let text = reader.event().get("data").as_str().unwrap().to_owned();
        assert!(
            text.starts_with(&format!("beat {n} ")) && text.len() == 11,
            "{text}"
        );
    }

    // Without `--template`, the text is published verbatim.
    hubbub(&hub, ["pub", "ops", "beat {{Count}}"]).ok();
    assert_eq!(reader.event().get("data"), "beat {{Count}}");
    hubbub(&hub, ["pub", "ops", "-", "--template"]).failed(EXIT_USAGE);
}

#[test]
fn text_may_start_with_dash() {
    let hub = Hub::start();
    let mut reader = hub.client(Encoding::Json);
    reader.call("subscribe ops").ok();
    for (args, text) in [
        (&["-5 degrees"][..], "-5 degrees"),
        (&["-5", "degrees", "--quiet"], "-5 degrees"),
        (&["--quiet", "- an item"], "- an item"),
        (&["--", "--quiet", "-q"], "--quiet -q"),
    ] {
        hubbub(&hub, [&["pub", "ops"], args].concat()).ok();
        assert_eq!(reader.event().get("data"), text);
    }

    assert!(
        hubbub(&hub, ["pub", "ops", "hi", "--quite"])
            .failed(EXIT_USAGE)
            .contains("--quiet")
    );
    let mut bob = hub.named(Encoding::Text, "bob");
    hubbub(&hub, ["-n", "eve", "msg", "bob", "-1"]).ok();
    assert_eq!(bob.line(), "<eve> -1");
    assert_eq!(hubbub(&hub, ["reverse", "-5"]).ok(), "5-\n");
    assert_eq!(hubbub(&hub, ["request", "reverse", "-5"]).ok(), "5-\n");
    hubbub(&hub, ["topic", "ops", "-> here"]).ok();
    assert!(hubbub(&hub, ["topic", "ops"]).ok().starts_with("-> here"));
}

#[test]
fn msg_sends_direct_message() {
    let hub = Hub::start();
    let mut bob = hub.named(Encoding::Text, "bob");
    let finished = hubbub(&hub, ["--name", "eve", "msg", "bob", "Lunch?"]);
    assert_eq!(finished.ok(), "sent to bob (1 client)\n");
    assert_eq!(bob.line(), "<eve> Lunch?");

    let mut program = Program::hubbub(&hub, ["-n", "eve", "msg", "bob", "--json", "-"]);
    program.feed("{\"lunch\":true}\n");
    assert!(program.finish().json()[0]["delivered_to"].is_array());
    assert_eq!(bob.line(), "<eve> {\"lunch\":true}");
}
