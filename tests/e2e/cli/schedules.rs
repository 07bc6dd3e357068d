//! Scheduled messages: `hubbub pub --at`, `hubbub pub --in` and `hubbub schedules`.

use crate::cli::{EXIT_REJECTED, EXIT_USAGE};
use hubbub_tests::{Encoding, Hub, hubbub};

#[test]
fn delayed_message_is_published() {
    let hub = Hub::start();
    let mut reader = hub.client(Encoding::Json);
    reader.call("subscribe ops").ok();
    let output = hubbub(
        &hub,
        [
            "-n", "bob", "pub", "ops", "standup", "--in", "300ms", "-H", "a=b",
        ],
    );
    // The final "t" is the start of either "today" or "tomorrow".
    assert!(
        output.ok().starts_with("will be published to ops t") && output.ok().contains("(schedule "),
        "{output:?}"
    );
    let event = reader.event();
    assert_eq!(
        (event.line.as_str(), event.get("headers")),
        ("[ops] bob: standup", &serde_json::json!({"a": "b"}))
    );
}

#[test]
fn schedules_are_listed_and_canceled() {
    let hub = Hub::start();
    let json = hubbub(
        &hub,
        [
            "pub",
            "ops",
            "{\"a\": 1}",
            "--at",
            "tomorrow 9:30",
            "--json",
        ],
    )
    .json();
    let id = json[0]["id"].as_str().unwrap().to_owned();
    let table = hubbub(&hub, ["schedules"]).ok().to_owned();
    let row = table
        .lines()
        .nth(1)
        .unwrap_or_else(|| panic!("no row: {table}"));
    assert!(
        row.starts_with(&id) && row.contains("tomorrow at 9:30") && row.ends_with("{\"a\":1}"),
        "{table}"
    );
    assert_eq!(
        hubbub(&hub, ["schedules", "--cancel", &id]).ok(),
        format!("canceled {id}\n")
    );
    assert_eq!(hubbub(&hub, ["schedules"]).ok(), "");
    assert!(
        hubbub(&hub, ["schedules", "--cancel", &id])
            .failed(EXIT_REJECTED)
            .contains("does not exist")
    );
}

#[test]
fn invalid_times_are_explained() {
    let hub = Hub::start();
    let past = hubbub(&hub, ["pub", "ops", "x", "--at", "2020-01-01 9:30"]);
    assert!(
        past.failed(EXIT_REJECTED)
            .contains("Wed 1 Jan 2020 at 09:30"),
        "{past:?}"
    );
    for (args, expected) in [
        (["pub", "ops", "x", "--at", "whenever"], "such as 9:30"),
        (["pub", "ops", "x", "--in", "soon"], "try 500ms"),
        (
            ["pub", "ops", "-", "--in", "1h"],
            "--at and --in cannot be used",
        ),
    ] {
        assert!(
            hubbub(&hub, args).failed(EXIT_USAGE).contains(expected),
            "{args:?}"
        );
    }
}

#[test]
fn schedules_show_their_keys() {
    let hub = Hub::start();
    hubbub(
        &hub,
        ["pub", "ops", "overdue", "--in", "1h", "--key", "backup"],
    )
    .ok();
    assert!(hubbub(&hub, ["schedules"]).ok().contains(" backup "));
    assert!(hub.client(Encoding::Text).call("schedules").rows()[0].contains(" key=backup [ops] "));
}
