//! Query subcommands and their text and JSON output.

use crate::cli::EXIT_REJECTED;
use hubbub_tests::{Client, Encoding, Hub, hubbub};
use serde_json::{Value, json};

/// Starts a hub with three messages in `ops`. Also returns the client `bob`, which subscribes to
/// `ops` and provides the service `upper`.
fn populated_hub() -> (Hub, Client) {
    let hub = Hub::with(["--name", "alpha"]);
    let mut bob = hub.named(Encoding::Json, "bob");
    bob.call("create ops the\u{a0}operations").ok();
    bob.call("subscribe ops a.*").ok();
    bob.call("serve upper makes it loud").ok();
    bob.call("welcome I am Bob").ok();
    for n in 1..=3 {
        bob.call(&format!("publish ops message {n}")).ok();
    }
    bob.drain_events();
    (hub, bob)
}

/// Runs `hubbub … --json` and returns the single value it prints.
fn run_json(hub: &Hub, args: &[&str]) -> Value {
    let mut values = hubbub(hub, [args, &["--json"]].concat()).json();
    assert_eq!(values.len(), 1, "{args:?}");
    values.remove(0)
}

#[test]
fn lists_are_printed_as_tables() {
    let (hub, _bob) = populated_hub();
    let assert_table = |args: &[&str], columns: &[&str], row: &[&str]| {
        let out = hubbub(&hub, args).ok().to_owned();
        let header = out
            .lines()
            .next()
            .unwrap_or_else(|| panic!("{args:?} printed nothing"));
        for part in columns {
            assert!(header.contains(part), "{args:?}: no {part} in {header:?}");
        }
        let found = out
            .lines()
            .skip(1)
            .find(|line| row.iter().all(|part| line.contains(part)));
        assert!(found.is_some(), "{args:?}: no row with {row:?} in\n{out}");
        assert!(!out.contains('\u{1b}'), "piped output must not be colored");
    };

    assert_table(
        &["clients"],
        &["NAME", "ADDRESS", "ENCODING"],
        &["bob@alpha", "127.0.0.1:", "json", "ops a.*"],
    );
    assert_table(
        &["servers"],
        &["NAME", "STATE", "CLIENTS"],
        &["alpha*", "alive", &hub.addr().to_string()],
    );
    assert_table(
        &["channels"],
        &["NAME", "SUBSCRIBERS", "TOPIC"],
        &["ops", "1", "3", "operations"],
    );
    assert_table(&["who", "ops"], &["NAME"], &["bob@alpha"]);
    assert_table(
        &["services"],
        &["NAME", "PROVIDERS", "DESCRIPTION"],
        &["upper", "1", "makes it loud"],
    );
    hub.named(Encoding::Text, "gone").call("close").ok();
    assert_table(
        &["clients", "closed", "gone"],
        &["NAME", "CLOSED"],
        &["gone@alpha", "closed by client"],
    );
}

#[test]
fn json_output_matches_hub_reply() {
    let (hub, mut bob) = populated_hub();
    for (args, command, list_key) in [
        (&["clients", "bob*"][..], "clients bob*", "clients"),
        (&["servers"], "servers", "servers"),
        (&["channels", "*"], "channels *", "channels"),
        (&["who", "ops"], "who ops", "clients"),
        (&["services"], "services", "services"),
        (&["history", "ops"], "history ops", "messages"),
    ] {
        let printed = run_json(&hub, args);
        let reply = bob.call(command).json().clone();
        let without_volatile_fields = |list: &Value| -> Vec<Value> {
            let mut rows = list.as_array().unwrap().clone();
            for row in rows.iter_mut().filter_map(Value::as_object_mut) {
                row.retain(|key, _| {
                    !["duration_s", "uptime_s", "load", "clients"].contains(&key.as_str())
                });
            }
            rows
        };
        assert_eq!(
            without_volatile_fields(&printed[list_key]),
            without_volatile_fields(&reply[list_key]),
            "{args:?}"
        );
    }

    assert_eq!(run_json(&hub, &["whois", "bob"])["welcome"], "I am Bob");
    assert_eq!(run_json(&hub, &["whois", "bob@alpha"])["server"], "alpha");
    assert_eq!(run_json(&hub, &["whois", "--name", "me"])["name"], "me");
    assert_eq!(run_json(&hub, &["stats"])["pid"], hub.process().0);
    assert_eq!(run_json(&hub, &["topic", "ops"])["set_by"], "bob");
    assert_eq!(run_json(&hub, &["reverse", "abc"]), json!({"text": "cba"}));
    assert_eq!(
        run_json(&hub, &["create", "fresh"]),
        json!({"summary": "created fresh"})
    );
    assert_eq!(run_json(&hub, &["ping", "--count", "1"])["n"], 1);
    assert_eq!(
        run_json(&hub, &["request", "echo", "[1, 2]"]),
        json!([1, 2])
    );
}

#[test]
fn single_results_are_printed_as_lines() {
    let (hub, _bob) = populated_hub();
    let whois = hubbub(&hub, ["whois", "bob"]).ok().to_owned();
    for part in [
        "name: ",
        "bob",
        "server: ",
        "alpha",
        "encoding: ",
        "json",
        "ops a.*",
        "I am Bob",
    ] {
        assert!(whois.contains(part), "no {part} in\n{whois}");
    }
    assert!(hubbub(&hub, ["stats"]).ok().contains("messages_in:"));
    assert_eq!(
        hubbub(&hub, ["reverse", "Grüße,", "Welt"]).ok(),
        "tleW ,eßürG\n"
    );
    assert_eq!(
        hubbub(&hub, ["create", "fresh", "a", "topic"]).ok(),
        "created fresh\n"
    );
    assert_eq!(
        hubbub(&hub, ["create", "fresh"]).ok(),
        "fresh already exists\n"
    );
    assert_eq!(
        hubbub(&hub, ["create", "alerts", "keep=1d", "what", "broke"]).ok(),
        "created alerts; it is durable, with the retention 1d\n"
    );
    assert_eq!(
        hubbub(&hub, ["create", "alerts", "--keep", "2d"]).ok(),
        "alerts already exists; it is durable, with the retention 2d\n"
    );
    assert!(
        hubbub(&hub, ["topic", "alerts"])
            .ok()
            .contains("what broke")
    );
    assert!(
        hubbub(&hub, ["create", "alerts", "keep=soon"])
            .stderr
            .contains("a duration such as 30d")
    );
    assert!(hubbub(&hub, ["topic", "fresh"]).ok().starts_with("a topic"));
    assert!(
        hubbub(&hub, ["topic", "fresh", "another"])
            .ok()
            .starts_with("another")
    );
    let pings = hubbub(&hub, ["ping", "--count", "3", "--interval", "1ms"])
        .ok()
        .to_owned();
    assert_eq!(
        pings
            .lines()
            .filter(|line| line.starts_with("pong from alpha: "))
            .count(),
        3,
        "{pings}"
    );
}

#[test]
fn history_is_printed_oldest_first() {
    let (hub, _bob) = populated_hub();
    let lines: Vec<String> = hubbub(&hub, ["history", "ops"])
        .ok()
        .lines()
        .map(str::to_owned)
        .collect();
    assert_eq!(lines.len(), 3);
    assert!(
        lines[0].ends_with("[ops] bob: message 1") && !lines[0].starts_with('['),
        "{lines:?}"
    );
    assert_eq!(
        hubbub(&hub, ["history", "ops", "2", "--raw"]).ok(),
        "message 2\nmessage 3\n"
    );
    assert_eq!(
        hubbub(&hub, ["history", "ops", "--since", "2", "--raw"]).ok(),
        "message 3\n"
    );
}

#[test]
fn history_of_a_pattern_finds_the_end_of_many_pages() {
    let hub = Hub::start();
    let mut publisher = hubbub_tests::Program::hubbub(&hub, ["pub", "ops.busy", "-"]);
    publisher.feed(String::from_iter((1..=3000).map(|n| format!("{n}\n"))));
    publisher.finish().ok();
    hubbub(&hub, ["pub", "ops.calm", "last"]).ok();

    let history = hubbub(&hub, ["-t", "1m", "history", "ops.>", "3", "--raw"]);
    assert_eq!(history.ok(), "2999\n3000\nlast\n");
}

#[test]
fn history_accepts_patterns() {
    let hub = Hub::with(["--keep", "ops.db=1d"]);
    let mut client = hub.client(Encoding::Text);
    for line in ["ops.web a", "ops.db b", "chat c", "ops.web d"] {
        client.call(&format!("publish {line}")).ok();
    }

    for (args, expected) in [
        (&["ops.>"][..], "a\nb\nd\n"),
        (&["ops.*", "2"], "b\nd\n"),
        (&["*.db", "--since", "1h"], "b\n"),
        (&["none.>"], ""),
    ] {
        let output = hubbub(&hub, [&["history", "--raw"], args].concat());
        assert_eq!(output.ok(), expected, "{args:?}");
    }
    let exported = hubbub(&hub, ["history", "ops.>", "--export"]);
    assert_eq!(exported.json().len(), 3);
}

#[test]
fn request_prints_response() {
    let hub = Hub::start();
    assert_eq!(
        hubbub(&hub, ["request", "reverse", "stressed"]).ok(),
        "desserts\n"
    );
    assert_eq!(
        hubbub(&hub, ["call", "echo", "two", "words"]).ok(),
        "two words\n"
    );
    assert!(
        hubbub(&hub, ["request", "uuid", "a book"])
            .ok()
            .contains("a book")
    );
    assert_eq!(
        hubbub(&hub, ["request", "echo", "a\u{1b}[1m\u{7}b"]).ok(),
        "a\\x07b\n"
    );
    assert_eq!(
        hubbub(&hub, ["request", "echo", "--raw", "a\u{1b}b"]).ok(),
        "a\u{1b}b\n"
    );
}

#[test]
fn builtin_services_accept_plain_arguments() {
    let hub = Hub::start();
    let request = |args: &[&str]| {
        hubbub(&hub, [&["request"], args].concat())
            .ok()
            .trim_end()
            .to_owned()
    };
    assert_eq!(request(&["factor", "75757575"]), "[3,5,5,73,101,137]");
    assert_eq!(request(&["fibonacci", "12"]), "144");
    assert_eq!(request(&["palindrome", "was it a cat i saw"]), "true");
    assert_eq!(request(&["normalize", "DR. MÜLLER,  anna"]), "Anna Müller");
    assert!(request(&["points"]).starts_with("{\"bytes\":\""));
    // The result has too many digits for any JSON library's number type, but must be printed in
    // full.
    for args in [
        &["fibonacci", "121212"][..],
        &["fibonacci", "121212", "--json"],
    ] {
        assert_eq!(request(args).len(), 25_332, "{args:?}");
    }
    let rejected = hubbub(&hub, ["request", "factor", "a dozen"]);
    assert!(
        rejected
            .failed(EXIT_REJECTED)
            .starts_with("hubbub: bad-argument: "),
        "{rejected:?}"
    );
}

#[test]
fn number_beyond_float_range_is_rejected_immediately() {
    let hub = Hub::start();
    let nines = "9".repeat(400);
    let finished = hubbub(
        &hub,
        ["--json", "--timeout", "1h", "request", "factor", &nines],
    );
    assert!(
        finished.failed(EXIT_REJECTED).contains("too-large"),
        "{finished:?}"
    );
}

#[test]
fn times_for_people_are_local() {
    let hub = Hub::start();
    let mut ann = hub.named(Encoding::Json, "ann");
    ann.call("create ops builds").ok();
    ann.call("publish ops cold").ok();
    hub.named(Encoding::Json, "bob").call("quit").ok();
    let run = |line: &str| {
        let mut command = hubbub_tests::process::program::hubbub_command();
        command
            .env("TZ", "JST-9")
            .args(["--server", &hub.addr().to_string()]);
        command.args(line.split(' '));
        hubbub_tests::Program::start(command)
            .finish()
            .ok()
            .to_owned()
    };

    let history = ann.call("history ops");
    let utc = history.json()["messages"][0]["at"].as_str().unwrap();
    let hour: u32 = utc[11..13].parse().unwrap();
    let local = format!(" {:02}{} [ops]", (hour + 9) % 24, &utc[13..19]);
    for line in ["history ops", "search cold"] {
        assert!(run(line).contains(&local), "{line}");
    }
    for line in ["channels", "topic ops", "whois ann", "clients closed"] {
        let output = run(line);
        assert!(!output.contains(&utc[..11]), "{output}");
    }
    assert!(run("history ops --json").contains(utc));
}
