//! Key bindings, mouse input and pasting.

use crate::terminal::support::{
    BuilderExt, home_with_config, ops_terminal, start_user, text_client, wait_for_conversation,
    wait_for_sidebar_entry, wait_for_status,
};
use hubbub_tests::terminal::Button;
use hubbub_tests::{Client, Encoding, Hub, Terminal, wait};
use rustix::process::Signal;

/// Publishes `count` numbered messages to `channel`.
fn publish_numbered(client: &mut Client, channel: &str, prefix: &str, count: usize) {
    for n in 0..count {
        client.call(&format!("publish {channel} {prefix} {n}")).ok();
    }
}

#[test]
fn tab_completes_commands_channels_names_and_services() {
    let hub = Hub::start();
    let bob = start_user(&hub, "bob");
    let mut eve = text_client(&hub, "eve");
    eve.call("subscribe ops dev.web dev.db").ok();
    eve.call("name mallory").ok();

    bob.type_text("/a");
    bob.press("tab");
    bob.wait_for_input("› /ack");
    bob.wait_for_text("acknowledge the open alert");
    bob.press("tab");
    bob.wait_for_input("› /alerts");
    bob.press("down");
    bob.wait_for_input("› /ack");
    bob.press("shift-tab");
    bob.wait_for_input("› /alerts");
    bob.press("escape");
    bob.wait_for_input("› /a");
    bob.wait_until_absent("acknowledge the open alert");
    bob.press("ctrl-u");

    bob.type_text("/join dev.");
    bob.press("tab");
    bob.wait_for("both channels", |screen| {
        let text = screen.contents();
        (text.contains(" dev.db ") && text.contains(" dev.web ")).then_some(())
    });
    bob.wait_for_input("› /join dev.db");
    bob.press("tab");
    bob.wait_for_input("› /join dev.web");
    // The first Enter accepts the completion, and the second submits the line.
    bob.press("enter");
    bob.press("enter");
    wait_for_conversation(&bob, "dev.web");

    bob.type_text("/whois mal");
    bob.press("tab");
    bob.wait_for_input("› /whois mallory");
    // The completion popup may or may not be open, depending on when the client list arrived. If it
    // is open, the first Enter only closes it.
    bob.press("enter");
    bob.press("enter");
    bob.wait_for_text("name: mallory");

    bob.type_text("/call fib");
    bob.press("tab");
    bob.wait_for_input("› /call fibonacci");
    bob.press("ctrl-u");

    eve.call("publish dev.web hi").ok();
    bob.wait_for_text("mallory │ hi");
    bob.type_text("mal");
    bob.press("tab");
    bob.wait_for_input("› mallory:");
}

#[test]
fn input_history_persists_without_secrets() {
    let hub = Hub::start();
    let home = home_with_config("");
    let bob = ops_terminal(&hub, "bob").home(home.path()).start_in_ops();
    bob.type_line("the first line");
    bob.wait_for_text("bob │ the first line");
    bob.type_line("/topic the first topic");
    bob.type_line(&format!("/operator {}", hub.token()));
    bob.wait_for_text("logged in as operator");
    bob.type_line("/nick robert");
    wait_for_status(&bob, " robert@");
    bob.type_line("/quit");
    assert_eq!(bob.exit_code(), 0);

    let saved = std::fs::read_to_string(home.path().join("state/hubbub/history")).unwrap();
    assert_eq!(saved, "/topic the first topic\n/nick robert\n/quit\n");
    let bob = ops_terminal(&hub, "bob").home(home.path()).start_in_ops();
    bob.type_text("begun");
    for (key, expected) in [
        ("up", "› /quit"),
        ("up", "› /nick robert"),
        ("up", "› /topic the first topic"),
        ("up", "› /topic the first topic"),
        ("down", "› /nick robert"),
        ("down", "› /quit"),
        ("down", "› begun"),
    ] {
        bob.press(key);
        bob.wait_for_input(expected);
    }

    bob.press("ctrl-r");
    bob.wait_for_text("history: ");
    bob.type_text("first");
    bob.wait_for_text("history: first  1");
    bob.press("enter");
    bob.wait_for_input("› /topic the first topic");
    assert!(!bob.screen().contains(&hub.token()));
}

#[test]
fn keys_search_and_click_switch_conversations() {
    let hub = Hub::start();
    let bob = ops_terminal(&hub, "bob")
        .args(["--join", "dev", "--join", "web"])
        .start();
    wait_for_conversation(&bob, "web");
    bob.type_text("a draft");
    for (key, expected) in [
        ("alt-1", "(hub)"),
        ("alt-2", "ops"),
        ("alt-3", "dev"),
        ("alt-9", "dev"),
        ("alt-down", "web"),
        ("alt-down", "(hub)"),
        ("alt-up", "web"),
        ("alt-left", "dev"),
        ("alt-right", "web"),
    ] {
        bob.press(key);
        wait_for_conversation(&bob, expected);
    }
    bob.wait_for_input("› a draft");

    bob.press("ctrl-k");
    bob.wait_for_text("go to:");
    bob.type_text("op");
    bob.press("enter");
    wait_for_conversation(&bob, "ops");

    let row = bob.row_of("3 dev");
    bob.click(row, 4);
    wait_for_conversation(&bob, "dev");
    bob.type_line("/go web");
    wait_for_conversation(&bob, "web");
}

#[test]
fn scrollback_responds_to_keys_and_mouse_wheel() {
    let hub = Hub::start();
    let bob = start_user(&hub, "bob");
    let mut eve = text_client(&hub, "eve");
    publish_numbered(&mut eve, "ops", "line number", 100);
    bob.wait_for_text("line number 99");
    bob.press("page-up");
    bob.wait_for_text("newer messages, press End");
    bob.wait_until_absent("line number 99");
    bob.press("page-down");
    bob.wait_for_text("line number 99");
    bob.wait_until_absent("press End");

    bob.scroll(Button::WheelUp, 5, 40);
    bob.wait_for_text("3 newer messages, press End");
    // A new message does not move the viewport.
    eve.call("publish ops one more").ok();
    bob.wait_for_text("4 newer messages, press End");
    bob.scroll(Button::WheelDown, 5, 40);
    bob.wait_for_text("1 newer message, press End");

    bob.press("ctrl-home");
    bob.wait_for_text("line number 0");
    bob.press("ctrl-end");
    bob.wait_for_text("one more");
    bob.wait_until_absent("press End");
    bob.press("shift-up");
    bob.wait_for_text("1 newer message, press End");
    bob.press("end");
    bob.wait_until_absent("press End");
}

#[test]
fn folded_messages_expand_by_click_and_key() {
    let hub = Hub::start();
    let bob = start_user(&hub, "bob");
    let mut build = hub.named(Encoding::Json, "build");
    let steps: Vec<_> = (0..30)
        .map(|n| serde_json::json!({"step": n, "well": true}))
        .collect();
    build
        .call_json(serde_json::json!({"op": "publish", "channel": "ops", "data": {"steps": steps}}))
        .ok();
    let row = bob.row_of("build │ {steps: [");
    bob.wait_until_absent("\"step\": 29");
    bob.click(row, 60);
    bob.wait_for_text("\"step\": 29");
    bob.press("alt-e");
    bob.row_of("build │ {steps: [");
    bob.press("alt-e");
    bob.wait_for_text("\"step\": 29");
}

#[test]
fn search_steps_through_matches() {
    let hub = Hub::start();
    let bob = start_user(&hub, "bob");
    let mut eve = text_client(&hub, "eve");
    for word in ["a needle here", "hay", "the second Needle"] {
        eve.call(&format!("publish ops {word}")).ok();
        publish_numbered(&mut eve, "ops", "hay", 40);
    }
    eve.call("publish ops the last message").ok();
    bob.wait_for_text("the last message");
    bob.type_text("a draft");
    bob.press("ctrl-f");
    bob.wait_for_text("search:");
    bob.type_text("needle");
    bob.wait_for_text("the second Needle");
    bob.press("enter");
    bob.wait_for_text("a needle here");
    bob.press("enter");
    bob.wait_for_text("no more matches; Esc to close");
    bob.press("down");
    bob.wait_for_text("the second Needle");
    bob.press("escape");
    bob.wait_for_input("› a draft");
    bob.press("end");
    bob.wait_for_text("the last message");
}

#[test]
fn copy_mode_copies_to_clipboard() {
    let hub = Hub::start();
    let bob = start_user(&hub, "bob");
    let mut eve = text_client(&hub, "eve");
    publish_numbered(&mut eve, "ops", "line", 3);
    bob.wait_for_text("line 2");
    bob.press("alt-c");
    wait_for_status(&bob, "copy: Space starts a range");
    assert!(
        !bob.modes().mouse,
        "copy mode must release the mouse for native selection"
    );
    for key in ["up", "space", "up"] {
        bob.press(key);
    }
    wait_for_status(&bob, "Space cancels the range");
    bob.press("enter");
    wait_for_status(&bob, "copied 2 messages");
    assert_eq!(bob.clipboard().as_deref(), Some("eve: line 0\neve: line 1"));
    assert!(bob.modes().mouse);
}

#[test]
fn only_long_paste_requires_confirmation() {
    let hub = Hub::start();
    let bob = start_user(&hub, "bob");
    let mut eve = hub.named(Encoding::Json, "eve");
    eve.call("subscribe ops").ok();
    bob.paste("one\ntwo\nthree");
    bob.wait_for_text("three");
    bob.press("enter");
    assert_eq!(eve.event().get("data"), "one\ntwo\nthree");

    let many = (0..20)
        .map(|n| format!("line {n}"))
        .collect::<Vec<_>>()
        .join("\n");
    bob.paste(&many);
    bob.wait_for_text("line 19");
    bob.press("enter");
    bob.wait_for_text("Send 20 lines to ops as one message?");
    bob.press("escape");
    bob.wait_until_absent("Send 20 lines");
    bob.wait_for_text("line 19");
    bob.press("enter");
    bob.wait_for_text("Send 20 lines");
    bob.press("y");
    assert_eq!(eve.event().get("data"), many.as_str());
    bob.wait_for_input("›");
    eve.assert_no_events();
}

#[test]
fn first_ctrl_c_clears_draft_and_second_quits() {
    let hub = Hub::start();
    let bob = start_user(&hub, "bob");
    bob.type_text("not to be sent");
    bob.press("ctrl-c");
    wait_for_status(&bob, "press Ctrl-C again to quit");
    bob.wait_for_input("›");
    bob.press("up");
    bob.wait_for_input("› not to be sent");
    // With a draft, Ctrl-D deletes a character.
    for key in ["home", "ctrl-d", "ctrl-d", "ctrl-d", "ctrl-d"] {
        bob.press(key);
    }
    bob.wait_for_input("› to be sent");
    bob.press("end");
    bob.press("ctrl-u");
    // On an empty line, Ctrl-D has the same effect as the first Ctrl-C.
    bob.press("ctrl-d");
    wait_for_status(&bob, "press Ctrl-C again to quit");
    bob.press("ctrl-c");
    assert_eq!(bob.exit_code(), 0);
    bob.assert_restored();
}

#[test]
fn keys_toggle_sidebars_and_mute_conversation() {
    let hub = Hub::start();
    let bob = start_user(&hub, "bob");
    bob.wait_for_text("│ 1 member");
    bob.press("alt-p");
    bob.wait_until_absent("1 member");
    bob.press("alt-b");
    bob.wait_until_absent("2 ops");
    bob.press("alt-p");
    bob.press("alt-b");
    bob.wait_for_text("│ 1 member");
    wait_for_sidebar_entry(&bob, 2, "ops");

    bob.press("alt-m");
    wait_for_status(&bob, "muted ops");
    bob.wait_for_text(" ops (Muted)");
    bob.press("alt-1");
    bob.wait_for_text("notices from the hub");
    let mut eve = text_client(&hub, "eve");
    eve.call("publish ops bob, are you there?").ok();
    wait_for_sidebar_entry(&bob, 2, "ops 1");
    let row = bob.row_of("2 ops");
    assert!(
        bob.cell(row, 2).dim(),
        "a muted conversation must be dimmed"
    );
    assert_eq!(bob.bells(), 0);
}

#[test]
fn ctrl_l_redraws_screen() {
    let hub = Hub::start();
    let bob = start_user(&hub, "bob");
    bob.wait_for_text("1 member");
    let before = bob.raw_output().len();
    bob.press("ctrl-l");
    wait::until("a full redraw", || {
        let bytes = bob.raw_output();
        let new = String::from_utf8_lossy(&bytes[before..]).into_owned();
        (new.contains("\x1b[2J") && new.contains("1 member")).then_some(())
    });
}

#[test]
fn ctrl_z_suspends_and_fg_resumes() {
    let hub = Hub::with(["--name", "alpha"]);
    let script = "set -m; \"$0\" --server \"$1\" --name bob --join ops; echo in the shell again; \
                  read -r line; echo \"read $line\"; fg >/dev/null; echo \"ended with $?\"";
    let hubbub = hubbub_tests::process::binaries::hubbub();
    let args = [
        "-c".into(),
        script.into(),
        hubbub.into_os_string(),
        hub.addr().to_string().into(),
    ];
    let shell = Terminal::builder()
        .program("sh")
        .args::<std::ffi::OsString>(args)
        .start();
    wait_for_conversation(&shell, "ops");
    shell.type_text("a draft");
    shell.wait_for_input("› a draft");

    shell.press("ctrl-z");
    shell.wait_for_text("in the shell again");
    shell.assert_restored();
    let ui_pid = child_of(shell.pid());
    // "T" is the state of a stopped process.
    assert_eq!(state_of(ui_pid), "T");

    shell.type_line("meanwhile");
    wait::until("the shell to read the line", || {
        String::from_utf8_lossy(&shell.raw_output())
            .contains("read meanwhile")
            .then_some(())
    });
    wait_for_conversation(&shell, "ops");
    shell.wait_for_input("› a draft");
    assert!(shell.modes().alternate_screen && !shell.local_flags().contains("ICANON"));

    hubbub_tests::process::Process(ui_pid).signal(Signal::TERM);
    shell.wait_for_text("ended with ");
    assert_eq!(shell.exit_code(), 0);
    shell.assert_restored();
}

#[test]
fn enter_sends_after_a_stop_signal_and_fg() {
    let hub = Hub::start();
    let mut eve = hub.named(Encoding::Json, "eve");
    eve.call("subscribe ops").ok();
    for (options, signal) in [
        ("", Signal::TSTP),
        ("", Signal::STOP),
        ("--plain", Signal::TSTP),
    ] {
        // Like an interactive shell, the script resets the terminal when its job stops.
        let script = format!(
            "set -m; \"$0\" --server \"$1\" --join ops {options}; stty sane; echo stopped; \
             read -r line; fg >/dev/null"
        );
        let hubbub = hubbub_tests::process::binaries::hubbub();
        let args = [
            "-c".into(),
            script.into(),
            hubbub.into_os_string(),
            hub.addr().to_string().into(),
        ];
        let shell = Terminal::builder()
            .program("sh")
            .args::<std::ffi::OsString>(args)
            .start();
        let mut send = |text: &str| {
            wait::until("raw mode", || {
                (!shell.local_flags().contains("ICANON")).then_some(())
            });
            shell.type_line(text);
            assert_eq!(eve.event().get("data"), text, "{options}");
        };
        shell.wait_for_text("ops");
        send("before");

        let client = hubbub_tests::process::Process(child_of(shell.pid()));
        client.signal(signal);
        // The signal may interrupt a frame, which the screen does not show until it is complete.
        wait::until("the shell to take over", || {
            String::from_utf8_lossy(&shell.raw_output())
                .contains("stopped")
                .then_some(())
        });
        shell.type_line("");
        send("after");
        client.signal(Signal::TERM);
        assert_eq!(shell.exit_code(), 0);
    }
}

/// Returns the PID of the only child of `parent`.
fn child_of(parent: u32) -> u32 {
    let children =
        std::fs::read_to_string(format!("/proc/{parent}/task/{parent}/children")).unwrap();
    children
        .trim()
        .parse()
        .unwrap_or_else(|_| panic!("expected one child of {parent}: {children:?}"))
}

/// Returns the state letter from `/proc/PID/stat`.
fn state_of(pid: u32) -> String {
    let stat = std::fs::read_to_string(format!("/proc/{pid}/stat")).unwrap();
    stat.rsplit_once(") ").unwrap().1[..1].to_owned()
}

#[test]
fn typeahead_is_not_lost() {
    let hub = Hub::start();
    let bob = start_user(&hub, "bob");
    let mut eve = hub.named(Encoding::Json, "eve");
    eve.call("subscribe ops").ok();
    let line = |n| format!("line {n} of what a hand typed ahead");
    bob.type_text(&(0..60).map(|n| line(n) + "\r").collect::<String>());
    for n in 0..60 {
        assert_eq!(eve.event().get("data"), line(n).as_str());
    }

    // Input during a resize is not lost either.
    for n in 0..20 {
        bob.resize(24, 100 - n);
        bob.type_line(&format!("line {n}"));
        assert_eq!(eve.event().get("data"), format!("line {n}").as_str());
    }
}
