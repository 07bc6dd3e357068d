//! Startup failures, restoring the terminal on exit, and extreme screen sizes.

use crate::terminal::support::{
    ENTER_ALTERNATE_SCREEN, ops_terminal, start_user, text_client, wait_for_conversation,
    wait_for_status,
};
use crate::terminal::{EXIT_NO_CONNECTION, EXIT_REJECTED};
use hubbub_tests::{Encoding, Hub, Terminal, hub};
use rustix::process::Signal;

#[test]
fn signals_restore_terminal() {
    let hub = Hub::start();
    for signal in [Signal::TERM, Signal::HUP, Signal::INT] {
        let bob = start_user(&hub, "bob");
        bob.type_text("a draft");
        bob.wait_for_input("› a draft");
        bob.process().signal(signal);
        assert_eq!(bob.exit_code(), 0, "{signal:?}");
        bob.assert_restored();
        bob.wait_until_absent("a draft");
    }
}

#[test]
fn hub_shutdown_is_shown_and_ui_keeps_running() {
    let mut hub = Hub::with(["--name", "alpha"]);
    let bob = start_user(&hub, "bob");
    wait_for_status(&bob, "· connected");
    hub.terminate();
    wait_for_status(&bob, "offline for ");
    assert!(hub.wait_exit().success());
    bob.type_text("still here");
    bob.wait_for_input("! still here");
    bob.press("ctrl-c");
    bob.wait_for_input("!");
    bob.press("ctrl-c");
    assert_eq!(bob.exit_code(), 0);
    bob.assert_restored();
}

#[test]
fn connection_failure_prints_address_without_starting_ui() {
    let hub = Hub::start();
    let (addr, _) = hub.kill();
    let bob = Terminal::builder().server(addr).start();
    assert_eq!(bob.exit_code(), EXIT_NO_CONNECTION);
    let line = bob.wait_for_text("hubbub: ");
    assert!(line.contains(&addr.to_string()), "{line}");
    assert!(!String::from_utf8_lossy(&bob.raw_output()).contains(ENTER_ALTERNATE_SCREEN));
    bob.assert_restored();
}

#[test]
fn name_conflict_fails_without_starting_ui() {
    let hub = hub::builder().allow_remote_clients().start();
    let _eve = hub.remote_client(Encoding::Text, "eve");
    let bob = Terminal::start(&hub, &["--name", "eve"]);
    assert_eq!(bob.exit_code(), EXIT_REJECTED);
    bob.wait_for_text("hubbub: name-taken: ");
    assert!(!String::from_utf8_lossy(&bob.raw_output()).contains(ENTER_ALTERNATE_SCREEN));
    bob.assert_restored();
}

#[test]
fn extreme_sizes_do_not_crash() {
    let hub = Hub::start();
    let mut eve = text_client(&hub, "eve");
    for (rows, columns) in [(1, 1), (2, 5), (5, 2), (3, 3), (200, 500)] {
        let bob = ops_terminal(&hub, "bob").size(rows, columns).start();
        bob.wait_for("the alternate screen", |screen| {
            screen.alternate_screen().then_some(())
        });
        bob.type_text("ab");
        for key in [
            "f1", "ctrl-c", "ctrl-k", "ctrl-c", "ctrl-f", "ctrl-c", "alt-c", "ctrl-c", "page-up",
        ] {
            bob.press(key);
        }
        // The `vt100` emulator panics on a wide character in a single-column screen.
        let wide = if columns == 1 { "" } else { "漢字" };
        eve.call(&format!(
            "publish ops words {wide} {{\"a\": [1, 2, 3]}} and more words"
        ))
        .ok();
        bob.resize(24, 100);
        wait_for_conversation(&bob, "ops");
        // Scroll to the end, because Page Up may have been handled after the message arrived.
        bob.press("ctrl-end");
        bob.wait_for_text("and more words");
        // A large frame may still be on its way, and `vt100` panics if it wraps in a single row.
        bob.resize_pty(rows, columns);
        bob.press("ctrl-u");
        bob.type_line("/quit");
        assert_eq!(bob.exit_code(), 0, "{rows} × {columns}");
        bob.assert_restored();
    }
}
