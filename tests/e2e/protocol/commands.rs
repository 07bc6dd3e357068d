//! Tests every command and alias in every encoding, and the error codes that a standalone server
//! can return.

use hubbub_shared::protocol::command::{COMMANDS, Encodings};
use hubbub_tests::transcript::play;
use hubbub_tests::{Encoding, Hub, hub, in_every_encoding};
use serde_json::json;
use std::collections::BTreeSet;

in_every_encoding!(
    every_command_and_alias_is_recognized,
    help_lists_commands_and_describes_one,
    common_commands_produce_expected_transcript,
    errors_have_code_and_explanation,
    command_names_ignore_case_and_leading_slash,
    reverse_preserves_grapheme_clusters,
    close_replies_then_disconnects,
    ip_and_connected_match_whoami,
    stats_reflect_client_activity,
    servers_lists_local_server,
);

/// Returns valid arguments for `command` when it is sent by a client named bob.
fn valid_arguments(command: &str) -> &'static str {
    match command {
        "name" => "bob",
        "whois" => "bob",
        "create" => "fresh a topic",
        "topic" | "who" | "history" => "ops",
        "members" | "lookup" => "ops",
        "search" => "some text",
        "subscribe" => "ops a.* group=g",
        "unsubscribe" => "ops",
        "publish" => "ops some text",
        "msg" => "bob a word",
        "schedule" => "ops 1h some text",
        "schedules" => "ops",
        "alert" => "open paged fire",
        "silence" => "paged 1h",
        "monitor" => "add backup every=1d",
        "request" => "reverse abc",
        "serve" => "echo2 repeats its input",
        "reverse" => "abc",
        "parse" => "cancel channel=ops key=k",
        "welcome" => "hello there",
        "quiet" => "off",
        _ => "",
    }
}

fn every_command_and_alias_is_recognized(encoding: Encoding) {
    let hub = Hub::start();
    for spec in COMMANDS {
        // Two-word aliases are covered by the `safety` suite.
        for word in std::iter::once(&spec.name)
            .chain(spec.aliases)
            .filter(|word| !word.contains(' '))
        {
            // Each alias gets a fresh client, with the name and subscription that some commands
            // need.
            let mut bob = hub.client(encoding);
            bob.call(&format!("name bob-{word}")).ok();
            bob.call("subscribe ops").ok();
            let line = format!("{word} {}", valid_arguments(spec.name))
                .replace("bob", &format!("bob-{word}"));
            let supported = match spec.encodings {
                Encodings::All => true,
                Encodings::TextOnly => encoding == Encoding::Text,
                Encodings::JsonOnly => encoding != Encoding::Text,
            };
            match spec.name {
                _ if !supported => {
                    assert_eq!(bob.call(line.trim()).code(), "bad-command", "{line}")
                }
                "login" => {
                    bob.call(&format!("{word} {}", hub.token())).ok();
                }
                "access" | "account" | "token" | "allow" | "deny" | "kick" | "ban" | "unban" => {
                    let mut admin = hub.operator();
                    admin.call("allow everyone > read-write").ok();
                    admin.call("account add root role=admin").ok();
                    let name = format!("bob-{word}");
                    let arguments = match *word {
                        "account" => "change root role=admin",
                        "token" => "create root",
                        "allow" => "root > read-write",
                        "deny" => "root closed",
                        "kick" => name.as_str(),
                        "ban" | "unban" => "10.1.2.3",
                        _ => "",
                    };
                    admin.call("ban 10.1.2.3").ok();
                    admin.call(format!("{word} {arguments}").trim()).ok();
                    admin.call("account delete root").ok();
                }
                // These need accounts, which the `conversations` suite has.
                "totp" => assert_eq!(bob.call("totp setup").code(), "not-allowed"),
                "profile" | "invites" | "rekey" => assert_eq!(bob.call(word).code(), "not-allowed"),
                "private" | "invite" | "signup" => {
                    let line = format!("{word} create leads");
                    assert_eq!(bob.call(&line).code(), "not-allowed")
                }
                "conversation" => {
                    assert_eq!(bob.call("conversation add ops").code(), "not-allowed")
                }
                "calendar" => assert_eq!(bob.call("calendar create").code(), "not-allowed"),
                "read" => assert_eq!(bob.call("read ops").code(), "not-allowed"),
                "edit" | "redact" => {
                    let text = if *word == "edit" { "new text" } else { "" };
                    let line = format!("{word} ops 000000000001 {text}");
                    assert_eq!(bob.call(line.trim()).code(), "bad-argument")
                }
                "qr" => {
                    hub.operator().call("qr https://hub.example.org").ok();
                }
                "password" => assert_eq!(bob.call("password something else").code(), "not-allowed"),
                "discard" | "unretain" => {
                    assert_eq!(
                        hub.operator().call(&format!("{word} 1")).code(),
                        "bad-argument"
                    )
                }
                "route" => {
                    let line = format!("{word} add builds https://ci.example.org/hook");
                    hub.operator().call(&line).ok();
                }
                "contact" | "contacts" => {
                    let line = format!("{word} test");
                    assert_eq!(bob.call(&line).code(), "not-allowed")
                }
                "provider" | "providers" => {
                    let arguments = if *word == "provider" {
                        "delete mail"
                    } else {
                        ""
                    };
                    hub.operator()
                        .call(format!("{word} {arguments}").trim())
                        .ok();
                }
                "rotation" => assert_eq!(bob.call("rotation override ops").code(), "not-allowed"),
                "policy" => {
                    let line = "policy set ops channels=ops admins";
                    hub.operator().call(line).ok();
                }
                "retained" | "sessions" | "routes" => {
                    hub.operator().call(&format!("{word} ops")).ok();
                }
                "ask" | "await" | "answer" | "import" => {
                    assert_eq!(bob.call(word).code(), "bad-argument")
                }
                "drain" | "shutdown" => assert_eq!(bob.call(word).code(), "not-allowed"),
                "ack" | "nack" | "working" | "release" => {
                    assert_eq!(
                        bob.call(&format!("{word} no-such-delivery")).code(),
                        "bad-argument"
                    );
                }
                "respond" => assert_eq!(bob.call("respond no-such-id text").code(), "bad-argument"),
                "delete" => {
                    bob.call("create mine").ok();
                    bob.call(&format!("{word} mine")).ok();
                }
                "cancel" => {
                    bob.call("schedule mine 1h text").ok();
                    let id = bob.call("schedules mine").rows()[0]
                        .split_whitespace()
                        .next()
                        .unwrap()
                        .to_owned();
                    bob.call(&format!("cancel {id}")).ok();
                }
                "group" => {
                    bob.call("subscribe mine group=g ack=on").ok();
                    bob.call("unsubscribe mine").ok();
                    bob.call("group retry g mine").ok();
                    bob.call("group delete g mine").ok();
                }
                "unserve" => {
                    bob.call("serve mine").ok();
                    bob.call("unserve mine").ok();
                }
                _ => {
                    bob.call(line.trim()).ok();
                }
            }
        }
    }
}

fn help_lists_commands_and_describes_one(encoding: Encoding) {
    let hub = Hub::start();
    let mut client = hub.client(encoding);
    let help = client.call("help all");
    let listed: BTreeSet<&str> = help
        .rows()
        .iter()
        .filter_map(|row| row.split_whitespace().next())
        .collect();
    for spec in COMMANDS {
        let in_all_encodings = spec.encodings == Encodings::All;
        assert!(
            !in_all_encodings || listed.contains(spec.name),
            "help does not list {}",
            spec.name
        );
    }

    let details = client.call("help nick").lines().join("\n");
    assert!(
        details.contains("name [NEW]") && details.contains("nick"),
        "{details}"
    );
    assert_eq!(client.call("help xyzzy").code(), "bad-command");
}

#[test]
fn text_help_fits_on_one_screen_and_leads_to_topics() {
    let hub = Hub::start();
    let mut client = hub.client(Encoding::Text);
    let lines = client.call("help").lines().to_vec();
    let screen = lines.join("\n");
    // The typed command and the cursor take a row each.
    assert!(lines.len() <= 22, "{screen}");
    assert!(
        lines.iter().all(|line| line.chars().count() <= 80),
        "{screen}"
    );
    for name in "name clients servers subscribe publish msg reverse welcome".split(' ') {
        assert!(screen.contains(&format!("  {name} ")), "{screen}");
    }

    let topics = lines
        .iter()
        .find_map(|line| line.strip_prefix("  topics: "));
    for topic in topics.unwrap().split(", ") {
        client.call(&format!("help {topic}")).ok();
    }
    let paging = client.call("help paging").lines().join("\n");
    assert!(
        paging.contains("  oncall ") && !paging.contains("  publish "),
        "{paging}"
    );
}

#[test]
fn json_help_lists_all_commands() {
    let hub = Hub::start();
    let help = hub.client(Encoding::Json).call("help");
    let specs = COMMANDS
        .iter()
        .filter(|it| it.encodings != Encodings::TextOnly);
    assert_eq!(
        help.json()["commands"].as_array().unwrap().len(),
        specs.count()
    );
}

fn common_commands_produce_expected_transcript(encoding: Encoding) {
    let script = "
        bob> ping
        bob= ok pong
        bob> name
        bob= ok name bob
        bob> name robert
        bob= ok name robert
        bob> create ops the operations
        bob= ok …
        bob> topic ops
        bob= ok topic of ops: the operations…
        bob> subscribe #ops
        bob= ok subscribed to ops
        eve> join ops a.*
        eve= ok subscribed to ops a.*
        eve> topic ops everything else
        eve= ok topic of ops: everything else (set by eve)
        eve> publish ops Build 512 failed
        eve= ok published ops to 2
        bob< [ops] eve: Build 512 failed
        eve< [ops] eve: Build 512 failed
        eve> pub a.b hi
        eve= ok published a.b to 1
        eve< [a.b] eve: hi
        eve> pub nobody.listens hi
        eve= ok published nobody.listens to 0
        eve> msg robert psst
        eve= ok sent to robert
        bob< <eve> psst
        bob> who ops
        bob= …robert …
        bob= …eve …
        bob= ok 2 clients
        bob> channels
        bob= …a.b subscribers=1 messages=1 retention=30days/4.0MiB/10000msgs
        bob= …nobody.listens subscribers=0 messages=1 retention=30days/4.0MiB/10000msgs
        bob= …ops subscribers=2 messages=1 retention=30days/4.0MiB/10000msgs — everything else
        bob= ok 3 channels
        bob> history ops
        bob= …[ops] eve: Build 512 failed
        bob= ok 1 message
        bob> part ops
        bob= ok unsubscribed from ops
        eve> pub ops gone
        eve= ok published ops to 1
        eve< [ops] eve: gone
        bob> request reverse stressed
        bob= ok reverse: desserts
        bob> reverse stressed
        bob= ok desserts
        bob> welcome
        bob= ok…
        bob> welcome I am in meetings
        bob= ok I am in meetings
        bob.
        eve.
    ";
    play(&Hub::start(), encoding, script);
}

fn errors_have_code_and_explanation(encoding: Encoding) {
    let hub = hub::builder()
        .allow_remote_clients()
        .args(["--max-line", "4000"])
        .start();
    let mut other = hub.remote_client(Encoding::Json, "taken");
    other.call("subscribe ops").ok();
    let mut client = hub.named(encoding, "bob");
    let long = "x".repeat(1100);

    let cases = [
        ("xyzzy", "bad-command", "help"),
        ("publish ops", "bad-argument", "data"),
        ("publish", "bad-argument", "channel"),
        ("subscribe", "bad-argument", "channel"),
        ("history ops many", "bad-argument", "integer"),
        ("name -bob", "bad-name", "1 to 32"),
        ("name bøb", "bad-name", "1 to 32"),
        ("name TAKEN", "name-taken", "TAKEN"),
        ("publish a..b hi", "bad-channel", "empty"),
        ("publish a.* hi", "bad-channel", "wildcards"),
        ("publish a.> hi", "bad-channel", "wildcards"),
        ("subscribe a*", "bad-channel", "whole token"),
        ("subscribe >.a", "bad-channel", "end"),
        ("create %C3%B8", "bad-channel", "ø"),
        ("channels a..b", "bad-channel", "empty"),
        ("publish $sys.client.opened hi", "not-allowed", "reserved"),
        ("create $sys.mine", "not-allowed", "reserved"),
        ("whois nobody", "no-such-client", "nobody"),
        ("msg nobody hi", "no-such-client", "nobody"),
        ("who nope", "no-such-channel", "nope"),
        ("history nope", "no-such-channel", "nope"),
        ("topic nope", "no-such-channel", "nope"),
        ("request nope hi", "no-such-service", "nope"),
        ("serve reverse", "not-allowed", "reverse"),
        ("serve echo", "not-allowed", "echo"),
        ("serve uuid", "not-allowed", "uuid"),
        ("unserve nope", "no-such-service", "nope"),
        ("unsubscribe ops", "not-subscribed", "ops"),
        ("drain", "not-allowed", "operator"),
        ("shutdown", "not-allowed", "operator"),
        ("operator wrong", "not-allowed", "operator.token"),
        ("welcome scope=server hi", "not-allowed", "operator"),
        (&format!("create big {long}"), "too-large", "too long by 76"),
        (&format!("topic ops {long}"), "too-large", "too long by 76"),
        (&format!("welcome {long}"), "too-large", "too long by 76"),
        (&format!("serve big {long}"), "too-large", "1024"),
    ];

    let mut failures = Vec::new();
    for (line, code, expected_text) in cases {
        let reply = client.call(line);
        let last = reply.lines().last().unwrap();
        if !last.starts_with(&format!("error {code}: ")) || !last.contains(expected_text) {
            failures.push(format!(
                "{}: got {last}; expected {code} with {expected_text:?}",
                line.chars().take(40).collect::<String>()
            ));
        }
    }

    assert!(failures.is_empty(), "{failures:#?}");
    client.assert_no_events();
}

fn command_names_ignore_case_and_leading_slash(encoding: Encoding) {
    let hub = Hub::start();
    let mut client = hub.client(encoding);
    for line in ["PING", "Ping", "/ping", "/PiNg"] {
        // The slash exists only in the text encoding; the harness strips it for JSON.
        assert_eq!(client.call(line).ok(), "pong");
    }
}

fn reverse_preserves_grapheme_clusters(encoding: Encoding) {
    let hub = Hub::start();
    let mut client = hub.client(encoding);
    for (text, reversed) in [
        ("abc", "cba"),
        ("a b  c", "c  b a"),
        ("grüße", "eßürg"),
        ("noe\u{308}l", "le\u{308}on"),
        ("👩‍👩‍👧‍👦🇩🇪a", "a🇩🇪👩‍👩‍👧‍👦"),
        ("한국어", "어국한"),
    ] {
        assert_eq!(client.call(&format!("reverse {text}")).ok(), reversed);
        assert_eq!(
            client.call(&format!("call reverse {text}")).ok(),
            format!("reverse: {reversed}")
        );
    }
}

fn close_replies_then_disconnects(encoding: Encoding) {
    let hub = Hub::start();
    for word in ["close", "quit", "exit", "bye"] {
        let mut client = hub.client(encoding);
        client.call(word).ok();
        assert_eq!(
            client.next_event(),
            None,
            "connection still open after {word}"
        );
    }
}

fn ip_and_connected_match_whoami(encoding: Encoding) {
    let hub = Hub::start();
    let mut client = hub.client(encoding);
    assert_eq!(client.call("ip").rows(), ["  ip: 127.0.0.1"]);
    let connected = client.call("connected");
    let connected_at = client.whoami("connected_at");
    let connected_at = connected_at.split_once(" (").unwrap().0;
    assert!(
        connected.rows()[0].contains(connected_at),
        "{connected:?} and {connected_at}"
    );
    let port = client.socket().local_addr().port().to_string();
    assert_eq!(client.whoami("port"), port);
    assert_eq!(client.whoami("ip"), "127.0.0.1");
}

fn stats_reflect_client_activity(encoding: Encoding) {
    let hub = Hub::start();
    let mut client = hub.client(encoding);
    client.call("subscribe ops a.*").ok();
    let before = hubbub_tests::client::codec::fields(client.call("stats").rows());

    for _ in 0..5 {
        client.call("publish ops hi").ok();
    }
    client.call("whois nobody").code();

    let reply = client.call("stats");
    let stats = hubbub_tests::client::codec::fields(reply.rows());
    let number = |key: &str| {
        stats[key]
            .parse::<f64>()
            .unwrap_or_else(|_| panic!("{key} of {stats:?}"))
    };
    for key in ["messages_in", "messages_out"] {
        assert_eq!(
            number(key) - before[key].parse::<f64>().unwrap(),
            5.0,
            "{key}"
        );
    }
    assert_eq!(number("subscriptions"), 2.0);
    assert_eq!(number("patterns"), 1.0);
    assert_eq!(number("errors"), 1.0);
    assert_eq!(number("clients"), 1.0);
    assert_eq!(number("pid"), f64::from(hub.process().0));
    assert!(number("bytes_in") > 50.0 && number("uptime_s") > 0.0);
}

fn servers_lists_local_server(encoding: Encoding) {
    let hub = Hub::with(["--name", "alpha"]);
    let mut client = hub.client(encoding);
    let reply = client.call("servers");
    let row = &reply.rows()[0];
    for part in [
        "alpha alive",
        &format!("pid={}", hub.process().0),
        "clients=1",
        &hub.addr().to_string(),
    ] {
        assert!(row.contains(part), "{part:?} is not in {row:?}");
    }
    assert_eq!(reply.rows().len(), 1);
}

#[test]
fn quiet_suppresses_publish_replies() {
    let hub = Hub::start();
    let mut client = hub.client(Encoding::Text);
    client.call("subscribe ops").ok();
    client.call("quiet on").ok();
    client.send("publish ops hi");
    assert!(client.line().ends_with(": hi"));
    client.assert_no_events();
    assert_eq!(client.call("publish a..b hi").code(), "bad-channel");
    client.call("quiet off").ok();
    assert_eq!(client.call("publish ops hi").ok(), "published ops to 1");
    assert_eq!(client.call("quiet maybe").code(), "bad-argument");
}

#[test]
fn subscription_service_and_header_limits_are_enforced() {
    let hub = Hub::with(["--max-subscriptions", "1000"]);
    let mut client = hub.client(Encoding::Json);
    let channels: Vec<String> = (0..1000).map(|n| format!("c.{n}")).collect();
    client
        .call_json(json!({"op": "subscribe", "channels": channels}))
        .ok();
    let (code, message) = client.call("subscribe c.1000").error();
    assert!(
        code == "too-many" && message.contains("1000"),
        "{code}: {message}"
    );
    client.call("subscribe c.7").ok(); // already subscribed, so it does not count
    client.call("unsubscribe c.7").ok();
    client.call("subscribe c.1000").ok();

    for n in 0..100 {
        client.call(&format!("serve s{n}")).ok();
    }
    assert_eq!(client.call("serve s100").code(), "too-many");

    let headers: serde_json::Map<_, _> = (0..65).map(|n| (format!("h{n}"), json!("v"))).collect();
    let publish = json!({"op": "publish", "channel": "ops", "data": 1, "headers": headers});
    assert_eq!(client.call_json(publish).code(), "too-many");
}

#[test]
fn parsed_line_runs_as_a_json_command() {
    let hub = Hub::start();
    let mut client = hub.client(Encoding::Json);
    let mut run = |line: &str| {
        let parsed = client.call_json(json!({"op": "parse", "line": line}));
        let mut command = parsed.json()["args"].clone();
        command["op"] = parsed.json()["op"].clone();
        client.call_json(command).json().clone()
    };

    run("schedule ops key=k 1h later");
    run("cancel channel=ops key=k");
    assert_eq!(run("list schedules")["schedules"], json!([]));

    let joined = run(r#"join ops "living room""#);
    assert_eq!(joined["channels"], json!(["ops", "living room"]));

    run("pub builds 1");
    run("pub builds 2");
    assert_eq!(run("history builds 1")["messages"][0]["data"], "2");
}
