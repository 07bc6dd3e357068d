//! `hubbub sub`: output formats, exit conditions, groups and `--exec`.

use crate::cli::{EXIT_SIGINT, EXIT_USAGE};
use hubbub_tests::{Encoding, Hub, Program};
use serde_json::{Value, json};

/// Starts `hubbub sub …` and waits until it is subscribed.
fn sub(hub: &Hub, args: &[&str]) -> Program {
    let mut program = Program::hubbub(hub, [&["sub"], args].concat());
    program.wait_for_stderr("subscribed to ");
    program
}

#[test]
fn messages_are_printed_as_text_raw_and_json() {
    let hub = Hub::start();
    let mut text = sub(&hub, &["ops.>", "--count", "3"]);
    let mut raw = sub(&hub, &["ops.*", "--raw", "--count", "3"]);
    let mut json = sub(&hub, &["ops.a", "--json", "--count", "3"]);
    let mut bob = hub.named(Encoding::Json, "bob");
    for data in [json!("plain\u{1b}[2J\ntext"), json!({"b": [1]}), json!(7)] {
        bob.call_json(json!({"op": "publish", "channel": "ops.a", "data": data}))
            .ok();
    }

    assert_eq!(text.expect_line(), "[ops.a] bob: plain⏎text");
    assert_eq!(text.expect_line(), "[ops.a] bob: {\"b\":[1]}");
    assert_eq!(text.expect_line(), "[ops.a] bob: 7");
    assert_eq!(
        [raw.expect_line(), raw.expect_line()],
        ["plain\u{1b}[2J", "text"]
    );
    assert_eq!([raw.expect_line(), raw.expect_line()], ["{\"b\":[1]}", "7"]);
    for (n, data) in [json!("plain\u{1b}[2J\ntext"), json!({"b": [1]}), json!(7)]
        .iter()
        .enumerate()
    {
        let line = json.expect_line();
        assert!(
            line.starts_with(r#"{"event":"message","channel":"ops.a","from":"bob","seq":"#),
            "{line}"
        );
        let event: Value = serde_json::from_str(&line).unwrap();
        assert_eq!((&event["data"], &event["seq"]), (data, &json!(n + 1)));
    }
    for program in [text, raw, json] {
        assert_eq!(program.finish().ok(), "");
    }
}

#[test]
fn each_line_is_flushed_immediately() {
    let hub = Hub::start();
    let mut program = sub(&hub, &["ops"]);
    let mut bob = hub.named(Encoding::Json, "bob");
    for n in 0..5 {
        bob.call(&format!("publish ops {n}")).ok();
        assert_eq!(program.expect_line(), format!("[ops] bob: {n}"));
    }
    program.process().signal(rustix::process::Signal::TERM);
    let finished = program.finish();
    assert!(
        finished.code.is_none() || finished.code == Some(0) || finished.code == Some(EXIT_SIGINT),
        "{finished:?}"
    );
}

#[test]
fn exits_successfully_once_count_is_reached() {
    let hub = Hub::start();
    let program = sub(&hub, &["ops", "--count", "1", "--timeout", "20s"]);
    hub.client(Encoding::Json).call("publish ops hi").ok();
    program.finish().ok();
}

#[test]
fn group_members_share_messages() {
    let hub = Hub::start();
    let mut members: Vec<Program> = (0..2)
        .map(|_| sub(&hub, &["jobs", "--group", "workers", "--raw"]))
        .collect();
    let mut bob = hub.client(Encoding::Json);
    for n in 0..20 {
        assert_eq!(
            bob.call(&format!("publish jobs {n}")).json()["subscribers"],
            1
        );
    }
    bob.call("subscribe jobs").ok();
    let who = bob.call("who jobs");
    assert_eq!(who.json()["clients"].as_array().unwrap().len(), 3);

    let mut received: Vec<u32> = Vec::new();
    for member in &mut members {
        received.push(member.expect_line().parse().unwrap());
    }
    while received.len() < 20 {
        // The distribution is unspecified, so poll every member until all messages have arrived.
        for member in &mut members {
            while let Some(line) = member.try_line() {
                received.push(line.parse().unwrap());
            }
        }
    }
    received.sort_unstable();
    assert_eq!(received, (0..20).collect::<Vec<u32>>());
}

#[test]
fn exec_runs_for_each_message() {
    let hub = Hub::start();
    let script = "read line; echo \"$HUBBUB_CHANNEL $HUBBUB_FROM $HUBBUB_SEQ $HUBBUB_DATA $line\"";
    let mut program = sub(&hub, &["ops.*", "--exec", script, "--count", "3"]);
    let mut bob = hub.named(Encoding::Json, "bob");
    for n in 1..=3 {
        bob.call(&format!("publish ops.a m{n}")).ok();
    }
    for n in 1..=3 {
        assert_eq!(program.expect_line(), format!("ops.a bob {n} m{n} m{n}"));
    }
    program.finish().ok();
}

#[test]
fn scripts_skip_the_alerts_of_a_devices_monitor() {
    let hub = Hub::start();
    let mut operator = hub.operator();
    operator.call("monitor add cellar kind=activity").ok();
    operator.call("subscribe cellar").ok();
    let raw = sub(&hub, &["cellar", "--raw", "--count", "2"]);
    let exec = sub(&hub, &["cellar", "--exec", "cat; echo", "--count", "2"]);

    let mut sensor = hub.client(Encoding::Json);
    let failure = serde_json::json!({"op": "publish", "channel": "cellar", "data": "wet", "headers": {"heartbeat": "fail"}});
    sensor.call_json(failure).ok();
    while operator.message().json["headers"]["alert"] != "open" {}
    sensor.call("publish cellar dry").ok();
    for mut program in [raw, exec] {
        assert_eq!(
            [program.expect_line(), program.expect_line()],
            ["wet", "dry"]
        );
        program.finish().ok();
    }
}

#[test]
fn notification_fields_reach_exec_and_text_output() {
    let hub = Hub::start();
    let script =
        "echo \"$HUBBUB_PRIORITY $HUBBUB_TITLE|$HUBBUB_TAGS|$HUBBUB_CLICK|$HUBBUB_ATTACHMENT\"";
    let mut program = sub(&hub, &["ops", "--exec", script, "--count", "2"]);
    let mut reader = sub(&hub, &["ops", "--count", "2"]);
    let mut bob = hub.named(Encoding::Json, "bob");
    let attachment = json!({"name": "df.txt", "url": "https://hub/file/1"}).to_string();
    let headers = json!({
        "title": "db1", "priority": "urgent", "tags": "disk, eu-1", "click": "https://db1",
        "attachment": attachment,
    });
    bob.call_json(
        json!({"op": "publish", "channel": "ops", "data": "disk full", "headers": headers}),
    )
    .ok();
    assert_eq!(
        program.expect_line(),
        "5 db1|disk,eu-1|https://db1|https://hub/file/1"
    );
    assert_eq!(
        reader.expect_line(),
        "[ops] bob: db1: disk full df.txt https://hub/file/1 #disk #eu-1 https://db1"
    );
    bob.call("publish ops hello").ok();
    assert_eq!(program.expect_line(), "3 |||");
    assert_eq!(reader.expect_line(), "[ops] bob: hello");
}

#[test]
fn message_payload_cannot_inject_shell_commands() {
    let hub = Hub::start();
    let dir = tempfile::tempdir().unwrap();
    let marker = dir.path().join("trapped");
    let mut program = sub(&hub, &["ops", "--exec", "cat; echo", "--count", "1"]);
    let data = format!(
        "$(touch {0}); `touch {0}`; touch {0} \" ' \\",
        marker.display()
    );
    hub.client(Encoding::Json)
        .call_json(json!({"op": "publish", "channel": "ops", "data": data}))
        .ok();
    assert_eq!(program.expect_line(), data);
    program.finish().ok();
    assert!(!marker.exists());
}

#[test]
fn since_sets_start_position_of_new_group() {
    let hub = Hub::start();
    let mut publisher = hub.client(Encoding::Json);
    let args = ["sub", "jobs", "--group", "workers", "--since", "1h"];
    let run = |extra: &[&str]| Program::hubbub(&hub, [&args, extra].concat()).finish();

    // The second run joins the existing group, so the first job is not repeated.
    for job in ["first", "second"] {
        publisher.call(&format!("publish jobs {job}")).ok();
        assert_eq!(run(&["--exec", "cat", "--count", "1"]).ok(), job);
    }

    assert!(run(&[]).failed(EXIT_USAGE).contains("requires --exec"));
    assert!(
        run(&["--exec", "cat", "--no-ack"])
            .failed(EXIT_USAGE)
            .contains("--no-ack")
    );
}
