//! Screen snapshots at several sizes, overlays, colors, and the screenshot in the documentation.

use crate::terminal::support::{
    BuilderExt, ops_terminal, row_text, text_client, wait_for_conversation, wait_for_header,
    wait_for_sidebar_entry, wait_for_status, wait_for_subscribers,
};
use hubbub_tests::{Client, Encoding, Hub, Terminal, assert_screen};
use serde_json::{Value, json};
use std::path::Path;

/// Publishes text or JSON to `#ops`.
fn publish(client: &mut Client, data: Value) {
    client
        .call_json(json!({"op": "publish", "channel": "ops", "data": data}))
        .ok();
}

/// Starts a terminal for `bob` that shows every kind of message in `#ops` and has unsent text in
/// its input line.
fn sample_conversation(hub: &Hub) -> Terminal {
    let mut clients = ["ann", "eve", "kenji"].map(|name| hub.named(Encoding::Json, name));
    for client in &mut clients {
        client.call("subscribe ops").ok();
    }
    let [ann, eve, kenji] = &mut clients;
    ann.call("topic ops Release 4.2 goes out today").ok();

    let joins = ["--join", "dev", "--join", "noise"];
    let bob = ops_terminal(hub, "bob").args(joins).size(24, 80).start();
    wait_for_conversation(&bob, "noise");
    bob.type_line("/mute");
    wait_for_status(&bob, "muted noise");
    bob.press("escape");
    wait_for_status(&bob, " ms · connected");
    bob.press("alt-2");
    wait_for_conversation(&bob, "ops");
    wait_for_subscribers(hub, "ops", 4);
    wait_for_header(&bob, "Release 4.2");

    publish(ann, json!("good morning"));
    publish(
        kenji,
        json!("おはようございます、リリースの準備ができました。"),
    );
    let long =
        "a sentence that is longer than a line of most screens, so that it goes on in the next one";
    publish(
        eve,
        json!(format!(
            "{long}, and a word without a blank: {}",
            "x".repeat(120)
        )),
    );
    publish(
        ann,
        json!({
            "build": 512, "branch": "release-4.2", "passed": true, "failed": [], "took_s": 81.4,
        }),
    );
    publish(eve, json!("bob: is that yours?"));
    bob.type_line("/me looks");
    bob.wait_for_text("bob looks");
    bob.type_line("/reverse abc");
    bob.wait_for_text("cba");
    publish(ann, json!("two lines\nin one message"));
    bob.wait_for_text("in one message");

    for channel in ["dev", "noise", "noise"] {
        eve.call(&format!("publish {channel} hello")).ok();
    }
    wait_for_sidebar_entry(&bob, 4, "noise 2");
    eve.call("msg bob psst").ok();
    wait_for_sidebar_entry(&bob, 5, "@eve 1!");
    bob.type_text("half a sentence");
    bob.wait_for_input("› half a sentence");
    // Wait until no transient notice is left in the status line.
    wait_for_status(&bob, " ms · connected · 1 server");
    for name in ["ann", "eve", "kenji"] {
        // The member list is the last part to update, and is visible only on a wider screen.
        bob.resize(24, 100);
        bob.wait_for_text(&format!("│ {name}"));
    }
    bob.resize(24, 80);
    bob
}

#[test]
fn conversation_matches_snapshots_at_several_sizes() {
    let hub = Hub::with(["--name", "alpha"]);
    let bob = sample_conversation(&hub);
    for (columns, rows) in [(40, 10), (60, 15), (80, 24), (100, 30), (160, 50)] {
        bob.resize(rows, columns);
        assert_screen(&bob, &format!("conversation-{columns}x{rows}"));
    }
}

#[test]
fn overlays_match_snapshots() {
    let hub = Hub::with(["--name", "alpha"]);
    let bob = sample_conversation(&hub);
    for (name, key, text) in [
        ("help", "f1", ""),
        ("switcher", "ctrl-k", "o"),
        ("search", "ctrl-f", "line"),
        ("copy", "alt-c", ""),
    ] {
        bob.press(key);
        bob.type_text(text);
        assert_screen(&bob, name);
        bob.press("escape");
        // The sidebar reappears once help or copy mode has closed.
        wait_for_sidebar_entry(&bob, 5, "@eve 1!");
        wait_for_status(&bob, " ms · connected");
        bob.wait_for_input("› half a sentence");
    }

    bob.press("ctrl-u");
    bob.type_text("/");
    bob.press("tab");
    assert_screen(&bob, "completion");
    bob.press("escape");
    bob.wait_for_input("› /");
    bob.press("ctrl-u");
    bob.paste("1\n2\n3\n4\n5\n6\n7\n8\n9");
    bob.press("enter");
    assert_screen(&bob, "question");
}

#[test]
fn resize_preserves_draft_cursor_and_scroll_position() {
    let hub = Hub::with(["--name", "alpha"]);
    let bob = ops_terminal(&hub, "bob").start_in_ops();
    let mut eve = text_client(&hub, "eve");
    for n in 0..60 {
        eve.call(&format!(
            "publish ops line {n} {}",
            "and more of it ".repeat(n % 11)
        ))
        .ok();
    }
    bob.wait_for_text("line 59");

    bob.type_text(
        "a draft that is longer than what a small screen has room for in one of its lines",
    );
    for _ in 0..20 {
        bob.press("left");
    }
    bob.press("page-up");
    let after_one_page = bob.wait_for_text("newer messages, press End");
    bob.press("page-up");
    bob.wait_until_absent(&after_one_page);
    bob.wait_for_text("newer messages, press End");
    wait_for_status(&bob, " ms · connected");
    bob.wait_for_text("1 member");

    let snapshot = |screen: &vt100::Screen| {
        // Skip the status line, which changes independently.
        let lines: Vec<String> = (0..24)
            .filter(|row| *row != 22)
            .map(|row| row_text(screen, row))
            .collect();
        (lines, screen.cursor_position())
    };
    let before = bob.wait_for("a complete frame", |screen| Some(snapshot(screen)));
    for (rows, columns) in [(10, 40), (50, 160), (3, 20), (24, 64)] {
        bob.resize(rows, columns);
        bob.wait_for("the cursor in the draft", |screen| {
            let is_drawn = screen.contents().contains("newer") || rows == 3;
            let (row, column) = screen.cursor_position();
            let left_of_cursor = column
                .checked_sub(1)
                .and_then(|c| screen.cell(row, c))
                .map(vt100::Cell::contents);
            (is_drawn && left_of_cursor.is_some_and(|c| !c.is_empty())).then_some(())
        });
        bob.resize(24, 100);
        bob.wait_for("the original screen", |screen| {
            (snapshot(screen) == before).then_some(())
        });
    }
    bob.type_text("X");
    bob.wait_for_text("room forX in");
}

/// Returns all non-default colors on the screen.
fn colors(terminal: &Terminal) -> Vec<vt100::Color> {
    let (rows, columns) = terminal.size();
    let cells = (0..rows).flat_map(|row| (0..columns).map(move |column| (row, column)));
    let all_colors = cells
        .map(|(row, column)| terminal.cell(row, column))
        .flat_map(|c| [c.fgcolor(), c.bgcolor()]);
    all_colors
        .filter(|color| *color != vt100::Color::Default)
        .collect()
}

/// Returns the color of the sender's `name` in the row that shows the message `text`.
fn sender_color(terminal: &Terminal, name: &str, text: &str) -> vt100::Color {
    let row = terminal.row_of(&format!("{name} │ {text}"));
    let name_column = (0..terminal.size().1).find(|column| {
        let letters = (0..3).map(|n| terminal.cell(row, column + n).contents().to_owned());
        letters.collect::<String>() == name
    });
    terminal
        .cell(row, name_column.expect("the row contains the name"))
        .fgcolor()
}

#[test]
fn name_colors_are_consistent_and_can_be_disabled() {
    let hub = Hub::with(["--name", "alpha"]);
    let bob = ops_terminal(&hub, "bob").true_color().start_in_ops();
    let dan = ops_terminal(&hub, "dan").true_color().start_in_ops();
    let light_theme = ops_terminal(&hub, "liz")
        .true_color()
        .env("COLORFGBG", "0;15")
        .start_in_ops();
    let monochrome = ops_terminal(&hub, "pat").start_in_ops();
    let mut eve = hub.named(Encoding::Json, "eve");
    let mut ann = hub.named(Encoding::Json, "ann");
    publish(&mut eve, json!("hello all"));
    publish(&mut ann, json!("hello bob, and dan, and liz, and pat"));
    publish(&mut ann, json!({"number": 7, "text": "x", "yes": true}));

    for terminal in [&bob, &dan, &light_theme, &monochrome] {
        terminal.wait_for_text("number");
    }
    for (name, text) in [("eve", "hello all"), ("ann", "hello bob")] {
        let color = sender_color(&bob, name, text);
        assert_ne!(color, vt100::Color::Default);
        assert_eq!(color, sender_color(&dan, name, text));
        assert_ne!(color, sender_color(&light_theme, name, text));
    }
    assert_ne!(
        sender_color(&bob, "eve", "hello all"),
        sender_color(&bob, "ann", "hello bob")
    );
    assert!(!colors(&bob).is_empty());

    for key in ["f1", "escape", "ctrl-k"] {
        monochrome.press(key);
        monochrome.wait_until_idle(std::time::Duration::from_millis(50));
        assert_eq!(colors(&monochrome), []);
    }
}

#[test]
fn documentation_screenshot_is_current() {
    let hub = Hub::with(["--name", "alpha"]);
    let mut clients = ["ann", "carol", "build"].map(|name| hub.named(Encoding::Json, name));
    let [ann, carol, build] = &mut clients;
    for client in [&mut *ann, &mut *carol, &mut *build] {
        client.call("subscribe ops").ok();
    }
    ann.call("topic ops Release 4.2 goes out today; on call: carol")
        .ok();

    let bob = ops_terminal(&hub, "bob")
        .args(["--join", "dev", "--join", "alerts"])
        .start();
    wait_for_conversation(&bob, "alerts");
    bob.type_line("/mute");
    wait_for_status(&bob, "muted alerts");
    bob.press("escape");
    wait_for_status(&bob, " ms · connected");
    bob.press("alt-2");
    wait_for_conversation(&bob, "ops");
    wait_for_header(&bob, "Release 4.2");

    publish(ann, json!("4.2 is tagged, the build is running"));
    publish(
        build,
        json!({
            "build": 512, "branch": "release-4.2", "passed": true, "tests": 4031, "took_s": 81.4,
        }),
    );
    publish(
        carol,
        json!("staging has run it for an hour, and the error rate is where it was. Go ahead"),
    );
    bob.wait_for_text("Go ahead");
    bob.type_line("eu-1 first then. Starting now");
    // The text is on Bob's screen while he types it, so only a subscriber can confirm it.
    while ann.event().get("data") != "eu-1 first then. Starting now" {}
    publish(build, json!("eu-1: 8 of 8 machines run 4.2"));
    publish(ann, json!("bob: p99 on eu-1 fell by a quarter, nice"));
    publish(carol, json!("/me prepares the announcement"));
    bob.wait_for_text("announcement");

    for (channel, text) in [
        ("dev", "who reviews 1187?"),
        ("dev", "I do"),
        ("alerts", "disk 81 %"),
    ] {
        carol.call(&format!("publish {channel} {text}")).ok();
    }
    carol
        .call("msg bob shall I tell the customers now, or after us-1?")
        .ok();
    wait_for_sidebar_entry(&bob, 5, "@carol 1!");
    bob.wait_for_text("│ 4 members");
    bob.type_text("us-1 is next, tell them when it is d");
    wait_for_status(&bob, " ms · connected · 1 server");
    assert_screen(&bob, "tour");
    check_screenshot("docs/guides/terminal.md");
}

/// Asserts that `document` contains the snapshot `tour.txt`. If `UPDATE_SCREENS` is set, updates
/// the document instead.
fn check_screenshot(document: &str) {
    const START: &str = "<!-- screen -->\n";
    const END: &str = "<!-- /screen -->";
    let root = Path::new(env!("CARGO_MANIFEST_DIR"));
    let mut screen = std::fs::read_to_string(root.join("e2e/terminal/screens/tour.txt")).unwrap();
    // Replace the snapshot's placeholders with plausible values.
    screen = screen
        .replace("Www dd Mmm yyyy", "Fri 20 Nov 2026")
        .replace("   N ms", " 0.4 ms");
    for minute in 2.. {
        if !screen.contains("hh:mm") {
            break;
        }
        screen = screen.replacen("hh:mm", &format!("14:{:02}", minute * 3 / 2), 1);
    }

    let path = root.join("..").join(document);
    let text = std::fs::read_to_string(&path).unwrap();
    let (before, rest) = text
        .split_once(START)
        .unwrap_or_else(|| panic!("{document} has no {START}"));
    let (actual, after) = rest
        .split_once(END)
        .unwrap_or_else(|| panic!("{document} has no {END}"));
    let expected = format!("```text\n{screen}```\n");
    if actual == expected {
        return;
    }

    let update = std::env::var_os("UPDATE_SCREENS").is_some_and(|value| value != "0");
    assert!(
        update,
        "{document} has an outdated screenshot; run with UPDATE_SCREENS=1 to update it:\n{expected}"
    );
    std::fs::write(&path, format!("{before}{START}{expected}{END}{after}")).unwrap();
}
