//! Tests the example session in the README, and the two-word aliases that start with `list`, `get`
//! or `set`, over TCP and in the CLI and terminal clients.

use hubbub_tests::transcript::{matches, play};
use hubbub_tests::{Encoding, Hub, Program, Terminal, hubbub, in_every_encoding};

in_every_encoding!(two_word_aliases_are_recognized);

/// Returns each command of the README's example session with its expected output.
fn readme_session() -> Vec<(&'static str, &'static str)> {
    let (_, rest) = include_str!("../../../README.md")
        .split_once("<!-- conversation -->")
        .unwrap();
    let block = rest.split("```").nth(1).unwrap();
    let steps: Vec<_> = block
        .split("\n> ")
        .skip(1)
        .map(|step| step.split_once('\n').unwrap())
        .collect();
    assert!(!steps.is_empty());
    steps
}

#[test]
fn readme_session_works_over_tcp() {
    let hub = Hub::with(["--name", "alpha"]);
    let mut socket = hub.socket();
    for (command, output) in readme_session() {
        socket.send(format!("{command}\n"));
        for expected in output.lines() {
            let line = socket.expect_line();
            assert!(
                matches(expected, &line),
                "{command}: expected {expected:?}, got {line:?}"
            );
        }
    }
}

#[test]
fn readme_session_works_from_script() {
    let hub = Hub::with(["--name", "alpha"]);
    let mut script = Program::hubbub(&hub, ["--name", "bob"]);
    let (commands, outputs): (Vec<_>, Vec<_>) = readme_session().into_iter().unzip();
    script.feed(commands.join("\n"));
    let finished = script.finish();
    let expected = outputs
        .iter()
        .flat_map(|output| output.lines())
        .filter(|line| line.starts_with("ok "));
    let replies = finished.ok().lines().filter(|line| line.starts_with("ok "));
    assert_eq!(replies.collect::<Vec<_>>(), expected.collect::<Vec<_>>());
}

fn two_word_aliases_are_recognized(encoding: Encoding) {
    let script = "
        bob> /SET Name ann
        bob= ok name ann
        bob> set name
        bob= error bad-argument: set name needs a value…
        bob> get name
        bob= ok name ann
        bob> set welcome back at two
        bob= ok back at two
        bob> get welcome
        bob= ok back at two
        bob> set colour red
        bob= error bad-command: expected set name or set welcome
        bob> list clients nobody*
        bob= ok 0 clients
        bob> list channels clients
        bob= ok 0 channels
        bob> list groups
        bob= ok 0 groups
        bob> list schedules
        bob= ok 0 schedules
    ";
    play(&Hub::start(), encoding, script);
}

#[test]
fn get_rejects_value() {
    let hub = Hub::start();
    for line in [
        "get name eve",
        "get  welcome hi",
        r#"{"op":"get name","name":"eve","id":1}"#,
    ] {
        let mut socket = hub.socket();
        socket.send(format!("{line}\n"));
        assert!(socket.expect_line().contains("takes no value"), "{line}");
    }
}

#[test]
fn help_shows_two_word_aliases() {
    let hub = Hub::start();
    for line in ["help", "help set", "help set name"] {
        assert!(
            hub.client(Encoding::Text)
                .call(line)
                .lines()
                .concat()
                .contains("set name, get name"),
            "{line}"
        );
    }
}

#[test]
fn plain_and_full_screen_terminals_accept_two_word_aliases() {
    for mode in [Some("--plain"), None] {
        let hub = Hub::with(["--name", "alpha"]);
        // Subscribe from another client, because subscribing in the terminal would switch windows
        // and hide earlier replies.
        let mut subscriber = hub.client(Encoding::Text);
        subscriber.call("subscribe ops").ok();
        let terminal = Terminal::builder()
            .hub(&hub)
            .args(["--name", "bob"])
            .args(mode)
            .start();
        terminal.wait_for_text("alpha");
        terminal.type_line("/set name ann");
        terminal.type_line("/set welcome back at two");
        for (line, expected) in [
            ("/whois ann", "welcome: back at two"),
            ("/list clients", "2 clients"),
            ("/list servers", "alpha alive"),
            ("/list channels", "ops subscribers=1"),
            ("/get colour", "expected get name"),
        ] {
            terminal.type_line(line);
            terminal.wait_for_text(expected);
        }
    }
}

#[test]
fn cli_subcommands_match_protocol_commands() {
    let hub = Hub::with(["--name", "alpha"]);
    let mut ann = hub.named(Encoding::Text, "ann");
    ann.call("subscribe ops").ok();
    for (list, row) in [
        ("clients", "ann"),
        ("servers", "alpha"),
        ("channels", "ops"),
        ("services", "reverse"),
    ] {
        assert!(hubbub(&hub, ["list", list]).ok().contains(row), "{list}");
    }

    assert_eq!(hubbub(&hub, ["--name", "bob", "get", "name"]).ok(), "bob\n");
    assert_eq!(hubbub(&hub, ["set", "name", "carol"]).ok(), "carol\n");
    assert_eq!(
        hubbub(&hub, ["set", "welcome", "back", "at", "two"]).ok(),
        "back at two\n"
    );

    let token = hub.token();
    hubbub(
        &hub,
        [
            "--token", &token, "welcome", "--scope", "server", "everyone",
        ],
    )
    .ok();
    let client_scoped = hubbub(&hub, ["--token", &token, "welcome", "mine"]);
    assert_eq!(client_scoped.ok(), "mine\n");
    assert!(
        client_scoped.stderr.contains("--scope server"),
        "{client_scoped:?}"
    );
    assert_eq!(ann.call("get welcome scope=server").ok(), "everyone");
}
