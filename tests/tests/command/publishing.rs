//! `hubbub pub` and `hubbub msg`.

use hubbub_tests::{hubbub, Encoding, Hub, Program};
use serde_json::json;
use std::collections::BTreeSet;

#[test]
fn one_message_is_told_with_its_place() {
    let hub = Hub::start();
    let mut reader = hub.client(Encoding::Json);
    reader.ask("subscribe ops").ok();
    let done = hubbub(&hub, ["--name", "bob", "pub", "ops", "Build", "512", "failed"]);
    assert_eq!(done.ok(), "published to ops, 1 subscriber (seq 1)\n");
    assert_eq!(done.stderr, "");
    let event = reader.event();
    assert_eq!(event.line, "[ops] bob: Build 512 failed");
    let json = hubbub(
        &hub,
        ["--json", "pub", "ops", "{\"n\": [1, 2]}", "-H", "a=b", "--header", "c=d=e", "--reply", "r"],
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
fn an_attachment_is_shown_with_its_name_and_url() {
    let hub = Hub::start();
    for (args, name, before_url) in
        [(&["big", "--filename", "f.txt"][..], "f.txt", "big f.txt"), (&[], "stdin", "ann: stdin")]
    {
        let mut program =
            Program::hubbub(&hub, [&["--name", "ann", "pub", "ops", "--file", "-"], args].concat());
        program.feed("content");
        let done = program.finish();
        let (_, url) = done.ok().trim_end().split_once(&format!("\nattached {name}: ")).unwrap();
        let history = hubbub(&hub, ["history", "ops", "1"]);
        assert!(history.ok().ends_with(&format!(" {before_url} {url}\n")), "{history:?}");
        let path = &url[url.find("/file/").unwrap()..];
        assert_eq!(hub.http(&format!("GET {path}"), &[], "").body, "content");
    }
}

#[test]
fn a_notification_has_a_title_a_priority_tags_and_links() {
    let hub = Hub::start();
    let (mut reader, mut person) = (hub.client(Encoding::Json), hub.client(Encoding::Text));
    reader.ask("subscribe ops").ok();
    person.ask("subscribe ops").ok();
    let look = ["--title", "db1", "--priority", "4", "--tag", "disk", "--tag", "eu-1", "--markdown"];
    let links = ["--click", "https://db1.example", "--icon", "https://db1.example/icon.png"];
    let publish = ["--name", "ann", "pub", "ops"];
    let all = json!({
        "title": "db1", "priority": "high", "tags": "disk,eu-1", "content-type": "text/markdown",
        "click": "https://db1.example", "icon": "https://db1.example/icon.png",
    });
    for how in [&["disk full"][..], &["disk full", "--in", "10ms"], &["-"]] {
        let mut program = Program::hubbub(&hub, [&publish, how, &look, &links].concat());
        program.feed("disk full\n");
        program.finish().ok();
        assert_eq!(reader.event().get("headers"), &all);
        assert_eq!(person.line(), "[ops] ann: db1: disk full");
    }
    let line = hubbub(&hub, ["history", "ops", "1"]);
    assert!(line.ok().ends_with(" [ops] ann: db1: disk full\n"), "{line:?}");
    let rows = person.ask("history ops 1");
    assert!(rows.rows()[0].ends_with(" [ops] ann: db1: disk full"), "{rows:?}");
    hubbub(&hub, ["pub", "ops", "standup", "--title", "Today", "--in", "1h"]).ok();
    assert!(hubbub(&hub, ["schedules"]).ok().ends_with("Today: standup\n"));
    for (wrong, right) in
        [(["--priority", "6"], "min, low, default, high, max"), (["--click", "db1"], "https://")]
    {
        assert!(hubbub(&hub, [&publish, &["x"][..], &wrong].concat()).failed(2).contains(right));
    }
}

#[test]
fn scripts_that_all_have_the_same_name_are_all_heard() {
    let hub = Hub::start();
    let mut reader = hub.client(Encoding::Json);
    reader.ask("subscribe ops").ok();
    let words: BTreeSet<String> = (10..30).map(|n| n.to_string()).collect();
    let start = |word| Program::hubbub(&hub, ["--name", "backup", "pub", "ops", word]);
    let programs: Vec<Program> = words.iter().map(|word| start(word)).collect();
    for program in programs {
        program.finish().ok();
    }
    let heard: BTreeSet<String> = words.iter().map(|_| reader.line()).collect();
    assert_eq!(heard, words.iter().map(|word| format!("[ops] backup: {word}")).collect());
}

#[test]
fn lines_of_standard_input_are_messages_of_their_own() {
    let hub = Hub::start();
    let mut reader = hub.client(Encoding::Json);
    reader.ask("subscribe ops").ok();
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
    reader.ask("subscribe ops").ok();
    let mut program = Program::hubbub(&hub, ["pub", "ops", "-"]);
    let mut stdin = program.stdin();
    for n in 0..5 {
        writeln!(stdin, "{n}").unwrap();
        // The next line is written only after this one has arrived.
        assert_eq!(reader.event().get("data"), &json!(n.to_string()));
    }
    drop(stdin);
    program.finish().ok();
}

#[test]
fn all_of_standard_input_is_one_message() {
    let hub = Hub::start();
    let mut reader = hub.client(Encoding::Json);
    reader.ask("subscribe ops").ok();
    let mut program = Program::hubbub(&hub, ["pub", "ops"]);
    program.feed("one\ntwo\n");
    program.finish().ok();
    assert_eq!(reader.event().get("data"), "one\ntwo");
    hubbub(&hub, ["pub", "ops"]).failed(2);
}

#[test]
fn a_wrong_line_is_named_and_those_before_it_are_published() {
    let hub = Hub::start();
    let mut reader = hub.client(Encoding::Json);
    reader.ask("subscribe ops").ok();
    let mut program = Program::hubbub(&hub, ["pub", "ops", "-"]);
    program.feed(format!("one\ntwo\n{}\nfour\n", "x".repeat(2 << 20)));
    let failed = program.finish();
    assert!(failed.failed(2).contains("line 3") && failed.stderr.contains("2 messages"), "{failed:?}");
    assert_eq!(reader.events_so_far().len(), 2);
    let mut program = Program::hubbub(&hub, ["pub", "ops", "-", "--json"]);
    program.feed("1\n{\n3\n");
    assert!(program.finish().failed(2).contains("line 2"));
    let mut program = Program::hubbub(&hub, ["pub", "a..b", "-"]);
    program.feed("1\n2\n");
    assert!(program.finish().failed(1).contains("bad-channel"));
}

#[test]
fn a_text_may_be_repeated_with_placeholders() {
    let hub = Hub::start();
    let mut reader = hub.client(Encoding::Json);
    reader.ask("subscribe ops").ok();
    let args =
        ["pub", "ops", "beat {{Count}} {{Random 4 4}}", "--template", "--count", "3", "--interval", "10ms"];
    assert_eq!(hubbub(&hub, args).ok(), "published 3 messages to ops\n");
    for n in 1..=3 {
        let text = reader.event().get("data").as_str().unwrap().to_owned();
        assert!(text.starts_with(&format!("beat {n} ")) && text.len() == 11, "{text}");
    }
    // Without the flag a text is published as it is; old scripts may say so.
    for more in [&[][..], &["--no-templates"]] {
        hubbub(&hub, [&["pub", "ops", "beat {{Count}}"], more].concat()).ok();
        assert_eq!(reader.event().get("data"), "beat {{Count}}");
    }
    hubbub(&hub, ["pub", "ops", "-", "--template"]).failed(2);
}

#[test]
fn a_text_may_start_with_a_dash() {
    let hub = Hub::start();
    let mut reader = hub.client(Encoding::Json);
    reader.ask("subscribe ops").ok();
    for (words, text) in [
        (&["-5 degrees"][..], "-5 degrees"),
        (&["-5", "degrees", "--quiet"], "-5 degrees"),
        (&["--quiet", "- an item"], "- an item"),
        (&["--", "--quiet", "-q"], "--quiet -q"),
    ] {
        hubbub(&hub, [&["pub", "ops"], words].concat()).ok();
        assert_eq!(reader.event().get("data"), text);
    }
    assert!(hubbub(&hub, ["pub", "ops", "hi", "--quite"]).failed(2).contains("--quiet"));
    let mut bob = hub.named(Encoding::Text, "bob");
    hubbub(&hub, ["-n", "eve", "msg", "bob", "-1"]).ok();
    assert_eq!(bob.line(), "<eve> -1");
    assert_eq!(hubbub(&hub, ["reverse", "-5"]).ok(), "5-\n");
    assert_eq!(hubbub(&hub, ["request", "reverse", "-5"]).ok(), "5-\n");
    hubbub(&hub, ["topic", "ops", "-> here"]).ok();
    assert!(hubbub(&hub, ["topic", "ops"]).ok().starts_with("-> here"));
}

#[test]
fn msg_goes_to_one_client() {
    let hub = Hub::start();
    let mut bob = hub.named(Encoding::Text, "bob");
    let done = hubbub(&hub, ["--name", "eve", "msg", "bob", "Lunch?"]);
    assert_eq!(done.ok(), "sent to bob (1 client)\n");
    assert_eq!(bob.line(), "<eve> Lunch?");
    let mut program = Program::hubbub(&hub, ["-n", "eve", "msg", "bob", "--json", "-"]);
    program.feed("{\"lunch\":true}\n");
    assert!(program.finish().json()[0]["delivered_to"].is_array());
    assert_eq!(bob.line(), "<eve> {\"lunch\":true}");
}
