//! The bell, the window title, focus tracking and the away status.

use crate::terminal::support::{
    home_with_config, ops_terminal, text_client, wait_for_conversation, wait_for_sidebar_entry,
    wait_for_status,
};
use hubbub_tests::{Hub, Terminal, hubbub, wait};
use std::time::Duration;

/// Starts a terminal for `bob` that joins `#ops` and `#dev` and shows `#ops`.
fn start_bob(hub: &Hub, home: &tempfile::TempDir) -> Terminal {
    let bob = ops_terminal(hub, "bob")
        .args(["--join", "dev"])
        .home(home.path())
        .start();
    wait_for_conversation(&bob, "dev");
    bob.press("alt-2");
    wait_for_conversation(&bob, "ops");
    bob
}

/// Waits until the bell has rung `times` times in total.
#[track_caller]
fn wait_for_bells(terminal: &Terminal, times: usize) {
    wait::until(
        &format!("{times} bells (currently {})", terminal.bells()),
        || (terminal.bells() == times).then_some(()),
    );
}

/// Waits until the window title is `title`.
#[track_caller]
fn wait_for_title(terminal: &Terminal, title: &str) {
    let matched = wait::within(wait::DEFAULT_TIMEOUT, || {
        (terminal.title() == title).then_some(())
    });
    assert!(
        matched.is_some(),
        "the title is {:?}, expected {title:?}",
        terminal.title()
    );
}

#[test]
fn mentions_ring_bell_and_update_title() {
    let hub = Hub::start();
    let home = home_with_config("highlight = ['outage']");
    let bob = start_bob(&hub, &home);
    let mut eve = text_client(&hub, "eve");
    wait_for_title(&bob, "ops · hubbub");
    eve.call("publish dev nothing of note").ok();
    wait_for_sidebar_entry(&bob, 3, "dev 1");
    assert_eq!(bob.bells(), 0);
    eve.call("publish dev @Bob?").ok();
    wait_for_bells(&bob, 1);
    wait_for_title(&bob, "(1) ops · hubbub");
    eve.call("publish dev an OUTAGE").ok();
    // The entry shows three unread messages, of which one is a mention (`!`).
    wait_for_sidebar_entry(&bob, 3, "dev 3 1!");
    wait_for_title(&bob, "(1) ops · hubbub");
    bob.press("alt-3");
    wait_for_title(&bob, "dev · hubbub");
    eve.call("msg bob psst").ok();
    wait_for_title(&bob, "(1) dev · hubbub");
    bob.type_line("/quit");
    assert_eq!(bob.exit_code(), 0);
    assert_eq!(bob.title(), "", "the title must be restored");
}

#[test]
fn bell_settings_all_and_never_are_honored() {
    let hub = Hub::start();
    let loud_home = home_with_config("bell = 'all'");
    let silent_home = home_with_config("bell = 'never'\ntitle = false");
    let loud = ops_terminal(&hub, "loud")
        .args(["--join", "dev"])
        .home(loud_home.path())
        .start();
    let silent = ops_terminal(&hub, "silent")
        .args(["--join", "dev"])
        .home(silent_home.path())
        .start();
    for terminal in [&loud, &silent] {
        wait_for_conversation(terminal, "dev");
        terminal.press("alt-2");
        wait_for_conversation(terminal, "ops");
    }
    let mut eve = text_client(&hub, "eve");
    eve.call("publish dev nothing of note, @silent").ok();
    wait_for_bells(&loud, 1);
    wait_for_sidebar_entry(&silent, 3, "dev 1!");
    eve.call("msg silent psst").ok();
    wait_for_sidebar_entry(&silent, 4, "@eve 1!");
    assert_eq!((silent.bells(), silent.title().as_str()), (0, ""));
}

#[test]
fn bell_rings_when_unfocused_but_not_when_muted() {
    let hub = Hub::start();
    let home = home_with_config("");
    let bob = start_bob(&hub, &home);
    let mut eve = text_client(&hub, "eve");
    assert!(bob.modes().focus);
    bob.type_text("x");
    bob.wait_for_input("› x");
    eve.call("publish ops bob: this is seen").ok();
    bob.wait_for_text("this is seen");
    assert_eq!(bob.bells(), 0);

    // Send the focus-out sequence, then publish until the UI has processed it.
    bob.send(b"\x1b[O");
    wait::until("the bell", || {
        eve.call("publish ops bob: is this seen?").ok();
        (bob.bells() > 0).then_some(())
    });

    // Send the focus-in sequence.
    bob.send(b"\x1b[I");
    bob.type_text("y");
    bob.wait_for_input("› xy");
    let bells_before = bob.bells();
    eve.call("publish ops bob: now?").ok();
    bob.wait_for_text("bob: now?");
    assert_eq!(bob.bells(), bells_before);

    bob.press("alt-3");
    wait_for_conversation(&bob, "dev");
    bob.press("alt-m");
    wait_for_status(&bob, "muted dev");
    bob.press("alt-2");
    wait_for_conversation(&bob, "ops");
    eve.call("publish dev bob: in a silent place").ok();
    wait_for_sidebar_entry(&bob, 3, "dev 1");
    assert_eq!(
        (bob.bells(), bob.title().as_str()),
        (bells_before, "ops · hubbub")
    );
}

#[test]
fn high_priority_notification_rings_and_shows_details() {
    let hub = Hub::start();
    let home = home_with_config("");
    let bob = start_bob(&hub, &home);
    let publish = |priority, text| {
        let flags = [
            "--title",
            "db1",
            "--priority",
            priority,
            "--tag",
            "disk",
            "--click",
            "https://db1.example",
        ];
        hubbub(
            &hub,
            [&["--name", "eve", "pub", "dev", text], &flags[..]].concat(),
        )
        .ok();
    };
    publish("default", "disk at 80 %");
    wait_for_sidebar_entry(&bob, 3, "dev 1");
    assert_eq!(bob.bells(), 0);
    publish("high", "disk full");
    wait_for_bells(&bob, 1);
    wait_for_sidebar_entry(&bob, 3, "dev 2");
    bob.press("alt-3");
    bob.wait_for_text("eve │ db1: disk at 80 % #disk https://db1.example");
    bob.wait_for_text("eve │ db1: disk full #disk https://db1.example");
}

#[test]
fn away_status_lasts_until_next_key() {
    let hub = Hub::start();
    let home = home_with_config("");
    let bob = start_bob(&hub, &home);
    let mut eve = text_client(&hub, "eve");
    // `/away` temporarily replaces the welcome text, which is the profile text that `whois` shows.
    let mut wait_for_welcome = |expected: &str| {
        wait::until(&format!("the welcome {expected:?}"), || {
            eve.call("whois bob")
                .rows()
                .iter()
                .any(|row| row.trim() == expected)
                .then_some(())
        });
    };
    bob.type_line("/welcome ask me anything");
    wait_for_welcome("welcome: ask me anything");
    bob.type_line("/away at lunch");
    wait_for_welcome("welcome: at lunch");
    wait_for_status(&bob, " · at lunch");
    bob.wait_until_idle(Duration::from_millis(20));
    bob.type_text("b");
    wait_for_welcome("welcome: ask me anything");
    bob.wait_for("the away status to be cleared", |screen| {
        (!crate::terminal::support::status_line(screen).contains("at lunch")).then_some(())
    });
    bob.wait_for_input("› b");
}

#[test]
fn only_a_new_alert_rings_and_ack_applies_to_current_channel() {
    let hub = Hub::start();
    let home = home_with_config("");
    let bob = start_bob(&hub, &home);
    let mut eve = text_client(&hub, "eve");
    eve.call("alert open dev key=db1 priority=3 disk full").ok();
    wait_for_bells(&bob, 1);
    eve.call("alert open dev key=db1 priority=5 bob, the disk is full")
        .ok();
    wait_for_sidebar_entry(&bob, 3, "dev 2");

    bob.press("alt-3");
    bob.wait_for_text("[alert db1 open] disk full");
    bob.type_line("/ack");
    bob.wait_for_text("[alert db1 acked] disk full");
    bob.wait_until_absent("[alert db1 open]");
    bob.type_line("/alerts");
    bob.wait_for_text("acked_by=bob");
    bob.type_line("/alert resolve db1");
    bob.wait_for_text("[alert db1 resolved] disk full");
}
