//! The line mode (`hubbub --plain`) in a real pseudo-terminal.

use crate::cli::EXIT_USAGE;
use hubbub_tests::terminal::Builder;
use hubbub_tests::{Encoding, Hub, Program, Terminal, hub, wait};
use serde_json::json;
use std::path::Path;

const CTRL_C: &str = "\x03";
const CTRL_D: &str = "\x04";
const ARROW_UP: &str = "\x1b[A";

/// Starts `hubbub --plain` in a terminal.
fn start_plain(hub: &Hub, args: &[&str]) -> Terminal {
    builder(hub, args).start()
}

fn start_plain_with_home(hub: &Hub, args: &[&str], home: &Path) -> Terminal {
    builder(hub, args).home(home).start()
}

fn builder(hub: &Hub, args: &[&str]) -> Builder {
    Terminal::builder()
        .hub(hub)
        .args(["--plain"])
        .args(args.iter().copied())
}

#[test]
fn user_joins_sends_receives_and_quits() {
    let hub = Hub::with(["--name", "alpha"]);
    let mut eve = hub.named(Encoding::Text, "eve");
    eve.call("subscribe ops").ok();
    let terminal = start_plain(&hub, &["--name", "bob"]);
    terminal.wait_for_text("* alpha ");
    terminal.type_line("/join ops");
    terminal.wait_for_text("ops");
    wait::until("bob to subscribe", || {
        (eve.call("who ops").rows().len() == 2).then_some(())
    });

    terminal.type_line("hello from the terminal");
    assert_eq!(eve.line(), "[ops] bob: hello from the terminal");
    eve.call("publish ops hello bob").ok();
    terminal.wait_for_text("[ops] eve: hello bob");
    eve.call("msg bob psst").ok();
    terminal.wait_for_text("<eve> psst");

    terminal.type_line("/who ops");
    terminal.wait_for_text("eve");
    terminal.type_line("/msg eve hush");
    let direct_message = std::iter::repeat_with(|| eve.line())
        .find(|line| line.starts_with('<'))
        .unwrap();
    assert_eq!(direct_message, "<bob> hush");
    terminal.type_line("/whois nobody");
    terminal.wait_for_text("no-such-client");
    terminal.type_line("/nonsense");
    terminal.wait_for_text("bad-command");

    terminal.type_text(CTRL_D);
    assert_eq!(terminal.exit_code(), 0);
    wait::until("bob to disconnect", || {
        (eve.call("who ops").rows().len() == 1).then_some(())
    });
}

#[test]
fn incoming_messages_preserve_typed_input() {
    let hub = Hub::start();
    let terminal = start_plain(&hub, &["--name", "bob", "--join", "ops"]);
    let mut eve = hub.named(Encoding::Json, "eve");
    wait::until("bob to subscribe", || {
        (eve.call("publish ops first").json()["subscribers"] == 1).then_some(())
    });
    terminal.wait_for_text("[ops] eve: first");
    terminal.type_text("half a sen");
    let prompt = terminal
        .wait_for_text("half a sen")
        .split("half")
        .next()
        .unwrap()
        .to_owned();
    assert!(
        prompt.contains("ops"),
        "the prompt must show the current channel: {prompt:?}"
    );
    for n in 0..200 {
        eve.call(&format!("publish ops number {n}")).ok();
    }
    terminal.wait_for_text("[ops] eve: number 199");
    terminal.wait_for_input(&format!("{prompt}half a sen"));
    terminal.type_line("tence");
    eve.call("subscribe ops").ok();
    let history = wait::until("bob's message", || {
        let history = eve.call("history ops 1").json()["messages"][0].clone();
        (history["from"] == "bob").then_some(history)
    });
    assert_eq!(history["data"], "half a sentence");
    terminal.wait_for_input(prompt.trim_end());
}

#[test]
fn remote_escape_sequences_never_reach_terminal() {
    let hub = Hub::start();
    let terminal = start_plain(&hub, &["--name", "bob", "--join", "ops"]);
    let mut eve = hub.named(Encoding::Json, "eve");
    wait::until("bob to subscribe", || {
        (eve.call("publish ops before").json()["subscribers"] == 1).then_some(())
    });
    terminal.wait_for_text("eve: before");
    let attacks = [
        "\u{1b}[2J\u{1b}[H",
        "\u{1b}]0;owned\u{7}",
        "\u{9b}2J",
        "\u{1b}c",
        "\r\nforged: line",
        "\u{202e}reversed",
        "\u{8}\u{8}\u{8}",
        "\u{1b}[6n",
        "\u{1b}P$q\"p\u{1b}\\",
    ];
    for data in attacks {
        eve.call_json(json!({"op": "publish", "channel": "ops", "data": data}))
            .ok();
        eve.call_json(json!({"op": "publish", "channel": "ops", "data": {data: [data]}}))
            .ok();
        eve.call_json(json!({"op": "msg", "to": "bob", "data": data}))
            .ok();
        eve.call_json(json!({"op": "topic", "channel": "ops", "topic": data}))
            .ok();
    }

    let before = terminal.bytes_written();
    terminal.type_line("/topic ops");
    terminal.type_line("/channels");
    terminal.type_line("/history ops 5");
    eve.call("publish ops after").ok();
    terminal.wait_for_text("eve: after");
    assert!(terminal.bytes_written() > before);

    let text = String::from_utf8_lossy(&terminal.raw_output()).into_owned();
    for forbidden in [
        "\u{1b}[2J",
        "\u{1b}]0;",
        "\u{9b}",
        "\u{1b}c",
        "\u{202e}",
        "\u{8}\u{8}",
        "\u{1b}P",
    ] {
        assert!(
            !text.contains(forbidden),
            "{forbidden:?} reached the terminal"
        );
    }
    assert!(
        !text.lines().any(|line| line.starts_with("forged")),
        "a message injected a line"
    );
}

#[test]
fn first_ctrl_c_warns_and_second_quits() {
    let hub = Hub::start();
    let terminal = start_plain(&hub, &["--name", "bob"]);
    terminal.wait_for_text("/help");
    terminal.type_text(&format!("not to be sent{CTRL_C}"));
    terminal.wait_for_text("Ctrl-C again to quit");
    terminal.type_text(CTRL_C);
    assert_eq!(terminal.exit_code(), 0);
}

#[test]
fn terminal_is_restored_on_exit() {
    let hub = Hub::start();
    for quit in ["/quit\r", CTRL_D, &CTRL_C.repeat(2)] {
        let terminal = start_plain(&hub, &[]);
        terminal.wait_for_text("/help");
        terminal.type_text(quit);
        assert_eq!(terminal.exit_code(), 0);
        terminal.assert_restored();
    }
    // `SIGTERM` restores the terminal too.
    let terminal = start_plain(&hub, &[]);
    terminal.wait_for_text("/help");
    terminal.process().signal(rustix::process::Signal::TERM);
    terminal.exit_code();
    terminal.assert_restored();
}

#[test]
fn input_history_persists_without_secrets() {
    let hub = Hub::start();
    let home = tempfile::tempdir().unwrap();
    let terminal = start_plain_with_home(&hub, &["--join", "ops"], home.path());
    terminal.wait_for_text("/help");
    terminal.type_line("/topic ops a memorable line");
    terminal.wait_for_text("a memorable line");
    terminal.type_line(&format!("/operator {}", hub.token()));
    terminal.type_line("/ping");
    terminal.wait_for_text("pong");
    terminal.type_text(CTRL_D);
    assert_eq!(terminal.exit_code(), 0);

    let token = hub.token();
    let saved = files_under(home.path())
        .iter()
        .map(|path| std::fs::read_to_string(path).unwrap_or_default())
        .collect::<String>();
    assert!(
        saved.contains("a memorable line") && !saved.contains(&token),
        "{saved}"
    );

    let restarted = start_plain_with_home(&hub, &[], home.path());
    restarted.wait_for_text("/help");
    restarted.type_text(ARROW_UP);
    restarted.wait_for_text("/ping");
    restarted.type_text(ARROW_UP);
    restarted.wait_for_text("/topic ops a memorable line");
}

/// Returns all files in `dir` and its subdirectories.
fn files_under(dir: &Path) -> Vec<std::path::PathBuf> {
    let entries = std::fs::read_dir(dir)
        .unwrap()
        .map(|entry| entry.unwrap().path());
    entries
        .flat_map(|path| {
            if path.is_dir() {
                files_under(&path)
            } else {
                vec![path]
            }
        })
        .collect()
}

#[test]
fn welcome_text_survives_a_reconnect() {
    let data = tempfile::tempdir().unwrap();
    let hub = hub::builder().data_dir(data.path()).start();
    let terminal = start_plain(&hub, &["--name", "bob"]);
    terminal.wait_for_text("/help");
    terminal.type_line("/set welcome back at two");
    terminal.wait_for_text("ok back at two");
    // The server's greeting must not be taken for the client's own text.
    terminal.type_line("/welcome scope=server");
    terminal.wait_for_text("no welcome message is set");

    let (addr, _) = hub.kill();
    let hub = hub::builder().data_dir(data.path()).listen(addr).start();
    terminal.wait_for_text("reconnected");
    let bob = hub.client(Encoding::Json).call("whois bob");
    assert_eq!(bob.json()["welcome"], "back at two");
}

#[test]
fn replies_show_local_times_but_leave_messages_unchanged() {
    let hub = Hub::start();
    let mut ci = hub.named(Encoding::Json, "ci");
    ci.call("publish ops 2020-05-01T23:00:00.000Z").ok();
    let history = ci.call("history ops");
    let utc = history.json()["messages"][0]["at"].as_str().unwrap();
    let hour: u32 = utc[11..13].parse().unwrap();
    let local = format!("{:02}{}", (hour + 9) % 24, &utc[13..19]);

    let terminal = builder(&hub, &[]).env("TZ", "JST-9").start();
    terminal.wait_for_text("/help");
    terminal.type_line("/history #ops");
    terminal.wait_for_text(&format!(" {local} [ops] ci: 2020-05-01T23:00:00.000Z"));
}

#[test]
fn disconnect_and_reconnect_are_shown() {
    let data = tempfile::tempdir().unwrap();
    let hub = hub::builder().data_dir(data.path()).start();
    let terminal = start_plain(&hub, &["--name", "bob", "--join", "ops"]);
    terminal.wait_for_text("/help");
    let mut eve = hub.client(Encoding::Json);
    wait::until("bob to subscribe", || {
        (eve.call("publish ops hi").json()["subscribers"] == 1).then_some(())
    });

    let (addr, _) = hub.kill();
    terminal.wait_for_text("disconnected");
    let hub = hub::builder().data_dir(data.path()).listen(addr).start();
    terminal.wait_for_text("reconnected");
    let mut eve = hub.named(Encoding::Json, "eve");
    wait::until("bob to subscribe again", || {
        (eve.call("publish ops welcome back").json()["subscribers"] == 1).then_some(())
    });
    terminal.wait_for_text("eve: welcome back");
    terminal.type_line("thank you");
    wait::until("bob's message", || {
        (eve.call("history ops 1").json()["messages"][0]["data"] == "thank you").then_some(())
    });
}

#[test]
fn input_stays_responsive_during_flood() {
    let hub = Hub::start();
    let terminal = start_plain(&hub, &["--name", "bob", "--join", "flood"]);
    let mut eve = hub.named(Encoding::Json, "eve");
    wait::until("bob to subscribe", || {
        (eve.call("publish flood hi").json()["subscribers"] == 1).then_some(())
    });
    for n in 0..5_000 {
        eve.send(&format!("publish flood message number {n}"));
    }
    terminal.type_line("/name robert");
    for _ in 0..5_000 {
        eve.reply("publish").ok();
    }
    wait::until("the new name", || {
        eve.call("whois robert")
            .lines()
            .last()
            .unwrap()
            .starts_with("ok")
            .then_some(())
    });
    terminal.wait_for_text("eve: message number 4999");
    terminal.type_text(CTRL_D);
    assert_eq!(terminal.exit_code(), 0);
}

#[test]
fn plain_flag_is_ignored_when_piped_and_conflicts_with_subcommands() {
    let hub = Hub::start();
    for args in [&["--name", "bob"][..], &["--name", "bob", "--plain"]] {
        let mut script = Program::hubbub(&hub, args);
        script.feed("whoami\n");
        assert!(script.finish().ok().contains("bob"), "{args:?}");
    }
    let rejected = hubbub_tests::hubbub(&hub, ["--plain", "ping"]);
    assert!(
        rejected.failed(EXIT_USAGE).contains("--plain"),
        "{rejected:?}"
    );
}
