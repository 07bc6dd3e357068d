//! The `terminal.toml` configuration file, and state that persists between sessions.

use crate::terminal::EXIT_USAGE;
use crate::terminal::support::{
    BuilderExt, ENTER_ALTERNATE_SCREEN, home_with_config, ops_terminal, wait_for_conversation,
    wait_for_sidebar_entry, wait_for_status, wait_for_subscribers,
};
use hubbub_tests::{Encoding, Hub, Terminal};

/// Starts a terminal for `bob` with `home` as its home directory and no `--join`.
fn start_with_home(hub: &Hub, home: &tempfile::TempDir) -> Terminal {
    Terminal::builder()
        .hub(hub)
        .args(["--name", "bob"])
        .home(home.path())
        .start()
}

#[test]
fn user_config_applies_unless_overridden_by_flag() {
    let hub = Hub::with(["--name", "alpha"]);
    // The setting `people` controls the member list.
    let home = home_with_config(
        "name = 'robert'\njoin = ['ops', 'dev']\npeople = false\ntime = ''\n[keys]\nswitcher = \
         'ctrl-g'",
    );
    let bob = Terminal::builder().hub(&hub).home(home.path()).start();
    wait_for_conversation(&bob, "ops");
    wait_for_status(&bob, " robert@alpha");
    bob.wait_until_absent("1 member");
    bob.type_line("hello");
    bob.wait_for_text("│       robert │ hello");
    bob.press("ctrl-k");
    bob.press("ctrl-g");
    bob.wait_for_text("go to:");
    bob.press("escape");
    bob.wait_for_input("›");
    bob.press("f1");
    bob.wait_for_text("Ctrl-G  ");

    let other = home.path().join("other.toml");
    std::fs::write(&other, "join = ['web']\nrejoin = false").unwrap();
    let args = ["--name", "ann", "--config", other.to_str().unwrap()];
    let ann = Terminal::builder()
        .hub(&hub)
        .home(home.path())
        .args(args)
        .start();
    wait_for_conversation(&ann, "web");
    wait_for_status(&ann, " ann@alpha");
    ann.wait_until_absent("dev");
}

#[test]
fn config_errors_are_reported_with_location_before_startup() {
    let hub = Hub::start();
    let home = home_with_config(
        "bel = 'never'\nscrollback = 7\n[keys]\nswitcher = 'ctrl-kk'\nswicher = 'ctrl-g'\n",
    );
    let bob = start_with_home(&hub, &home);
    assert_eq!(bob.exit_code(), EXIT_USAGE);
    bob.wait_for("one line per error", |screen| {
        let rows: Vec<String> = screen.rows(0, screen.size().1.get()).collect();
        (rows
            .iter()
            .filter(|row| row.starts_with("hubbub: "))
            .count()
            == 3)
            .then_some(())
    });
    for expected in [
        "terminal.toml:1:1: unknown setting \"bel\"; did you mean bell?",
        "terminal.toml:2:14: scrollback: ",
    ] {
        bob.wait_for(expected, |screen| {
            unwrapped_text(screen).contains(expected).then_some(())
        });
    }
    assert_ui_never_started(&bob);

    let home = home_with_config("[keys]\nswicher = 'ctrl-g'\n");
    let bob = start_with_home(&hub, &home);
    assert_eq!(bob.exit_code(), EXIT_USAGE);
    bob.wait_for("the suggestion", |screen| {
        unwrapped_text(screen)
            .contains("did you mean switcher?")
            .then_some(())
    });

    let bob = Terminal::start(&hub, &["--config", "nowhere.toml"]);
    assert_eq!(bob.exit_code(), EXIT_USAGE);
    bob.wait_for_text("cannot read nowhere.toml: ");
    assert_ui_never_started(&bob);
}

/// Returns the screen's rows joined without separators, so that wrapped text can be matched.
fn unwrapped_text(screen: &vt100::Screen) -> String {
    screen.rows(0, screen.size().1.get()).collect()
}

/// Asserts that the program never entered the alternate screen, and left the terminal modes
/// unchanged.
fn assert_ui_never_started(terminal: &Terminal) {
    let bytes = terminal.raw_output();
    assert!(
        !String::from_utf8_lossy(&bytes).contains(ENTER_ALTERNATE_SCREEN),
        "the alternate screen was entered"
    );
    terminal.assert_restored();
}

#[test]
fn previous_session_is_restored() {
    let hub = Hub::start();
    let home = home_with_config("");
    let bob = start_with_home(&hub, &home);
    wait_for_conversation(&bob, "(hub)");
    bob.type_line("/join web ops noise");
    wait_for_conversation(&bob, "noise");
    bob.type_line("/mute");
    wait_for_status(&bob, "muted noise");
    bob.type_line("/query eve");
    wait_for_conversation(&bob, "@eve");
    bob.press("alt-3");
    wait_for_conversation(&bob, "ops");
    bob.type_line("/quit");
    assert_eq!(bob.exit_code(), 0);

    let bob = start_with_home(&hub, &home);
    wait_for_conversation(&bob, "ops");
    wait_for_sidebar_entry(&bob, 2, "web");
    wait_for_sidebar_entry(&bob, 4, "noise");
    wait_for_sidebar_entry(&bob, 5, "@eve");
    bob.press("alt-4");
    wait_for_conversation(&bob, "noise (Muted)");
    wait_for_subscribers(&hub, "web", 1);

    // A channel passed with `--join` is shown instead of the restored one.
    let bob2 = ops_terminal(&hub, "bob2")
        .args(["--join", "dev"])
        .home(home.path())
        .start();
    wait_for_conversation(&bob2, "dev");
    wait_for_sidebar_entry(&bob2, 2, "web");
}

#[test]
fn anonymous_direct_messages_appear_in_next_session() {
    let hub = Hub::start();
    let home = home_with_config("");
    let bob = start_with_home(&hub, &home);
    wait_for_conversation(&bob, "(hub)");
    for n in 1..=3 {
        hub.client(Encoding::Text)
            .call(&format!("msg bob backup {n} done"))
            .ok();
    }
    wait_for_sidebar_entry(&bob, 2, "(anonymous) 3!");
    bob.press("alt-2");
    bob.wait_for_text("│ backup 3 done");
    bob.type_line("thanks");
    wait_for_status(&bob, "reply with /msg NAME TEXT");
    bob.press("ctrl-u");
    bob.type_line("/quit");
    assert_eq!(bob.exit_code(), 0);

    let bob = start_with_home(&hub, &home);
    wait_for_conversation(&bob, "(anonymous)");
    bob.wait_for_text("│ backup 1 done");
    bob.wait_for_text("  anon-");
}

#[test]
fn rejoin_can_be_disabled_and_corrupt_state_is_ignored() {
    let hub = Hub::start();
    let home = home_with_config("rejoin = false");
    let bob = ops_terminal(&hub, "bob").home(home.path()).start_in_ops();
    bob.type_line("/quit");
    assert_eq!(bob.exit_code(), 0);
    let state = home.path().join("state/hubbub/terminal.json");
    assert!(std::fs::read_to_string(&state).unwrap().contains("\"ops\""));

    let bob = start_with_home(&hub, &home);
    wait_for_conversation(&bob, "(hub)");
    bob.wait_for_text("/help lists the commands");
    bob.wait_until_absent("2 ops");
    bob.type_line("/quit");
    assert_eq!(bob.exit_code(), 0);

    std::fs::write(&state, "{\"servers\": [{\u{1b}[2J").unwrap();
    let bob = ops_terminal(&hub, "bob").home(home.path()).start_in_ops();
    bob.type_line("hello");
    bob.wait_for_text("bob │ hello");
    bob.type_line("/quit");
    assert_eq!(bob.exit_code(), 0);
    assert!(std::fs::read_to_string(&state).unwrap().contains("\"ops\""));
}
