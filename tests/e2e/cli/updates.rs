//! Tests for the key and the buttons of a message, and for input that does not end.

use crate::cli::EXIT_USAGE;
use hubbub_tests::{Encoding, Hub, Program, hubbub};
use serde_json::{Value, json};
use std::io::Write;

const OPEN: &str = "view, Open, https://ci.example.org/1";

#[test]
fn key_and_buttons_arrive_in_every_form() {
    let hub = Hub::start();
    let mut reader = hub.client(Encoding::Json);
    reader.call("subscribe ops").ok();
    let as_json = json!([{"action": "view", "label": "Open", "url": "https://ci.example.org/1"}]);
    let forms = [
        ("--action", OPEN.to_owned()),
        ("--actions", as_json.to_string()),
        ("--header", format!("actions={OPEN}")),
        ("--header", format!("X-Actions={as_json}")),
    ];
    for command in ["pub", "alert"] {
        for (option, value) in &forms {
            let copy = "--action=copy, Code, 42";
            hubbub(
                &hub,
                [command, "ops", "--key", "a", option, value, copy, "ready"],
            )
            .ok();
            let event = reader.event();
            let headers = event.get("headers");
            assert_eq!(headers["sequence"], "a");
            let buttons: Value =
                serde_json::from_str(headers["actions"].as_str().unwrap()).unwrap();
            assert_eq!(buttons[0]["url"], "https://ci.example.org/1", "{value}");
            assert_eq!(buttons[1]["value"], "42");
            assert!(buttons[0]["id"].is_string() && buttons[0]["id"] != buttons[1]["id"]);
        }
    }
}

#[test]
fn button_that_would_be_dropped_is_refused() {
    let hub = Hub::start();
    let cases = [
        ("view, Open".to_owned(), "has no URL"),
        ("view, Open, ci.example.org".to_owned(), "is invalid"),
        ("jump, Open, https://a".to_owned(), "unknown variant"),
        (
            r#"[{"action":"view","url":"https://a"}]"#.to_owned(),
            "label",
        ),
        ([OPEN; 3].join(";"), "at most 3 buttons"),
        (OPEN.to_owned() + &"1".repeat(2048), "bytes in all"),
    ];
    for command in ["pub", "alert"] {
        for (value, reason) in &cases {
            let header = format!("actions={value}");
            let refused = hubbub(
                &hub,
                [command, "ops", "-H", &header, "--action", OPEN, "ready"],
            );
            assert!(refused.failed(EXIT_USAGE).contains(reason), "{refused:?}");
        }
    }
}

#[test]
fn private_key_is_never_the_key_of_a_message() {
    let hub = Hub::start();
    let dir = tempfile::tempdir().unwrap();
    let write = |name: &str, label: &str| {
        let path = dir.path().join(name);
        std::fs::write(
            &path,
            format!("-----BEGIN {label}-----\n-----END {label}-----\n"),
        )
        .unwrap();
        path.to_str().unwrap().to_owned()
    };
    let key = &write("ann.pem", "EC PRIVATE KEY");
    let certificate = &write("hub.pem", "CERTIFICATE");

    let lines: [&[&str]; 6] = [
        &["pub", "ops", "--key", key, "hi"],
        &["alert", "ops", &format!("--key={key}"), "hi"],
        &["--key", key, "pub", "ops", "hi"],
        &["ping", "--key", key],
        &[
            "pub",
            "ops",
            "--cert",
            certificate,
            "--key",
            "missing.key",
            "hi",
        ],
        &["ping", "--cert", certificate],
    ];
    for line in lines {
        let refused = hubbub(&hub, line);
        assert!(
            refused.failed(EXIT_USAGE).contains("--cert-key"),
            "{refused:?}"
        );
    }
    hubbub(&hub, ["pub", "ops", "--key", "", "hi"]).failed(EXIT_USAGE);
    hubbub(&hub, ["alert", "ops", "--key", certificate, "expires"]).ok();
}

#[test]
fn alert_says_that_it_waits_for_the_end_of_its_input() {
    let hub = Hub::start();
    let mut alert = Program::hubbub(&hub, ["alert", "logs", "-"]);
    let mut input = alert.stdin();
    input.write_all(b"first\n").unwrap();
    alert.wait_for_stderr("waiting for the end of standard input");
    input.write_all(b"second\n").unwrap();
    drop(input);
    alert.finish().ok();

    let alerts = hub.operator().call("alerts").json()["alerts"].clone();
    assert_eq!(alerts.as_array().unwrap().len(), 1);
}
