//! Tests that untrusted content cannot move the cursor, change the title, ring the bell or corrupt
//! the layout.
//!
//! Each attack is sent as text, as JSON, as a channel topic, as a direct message and as a welcome
//! text, which is the profile text that `/whois` shows.

use crate::terminal::attack_corpus::{attacks, find_leaks, is_hidden, truncate};
use crate::terminal::support::{BuilderExt, home_with_config, ops_terminal};
use hubbub_tests::{Client, Encoding, Hub, Terminal, wait};
use serde_json::{Value, json};
use std::ops::Range;
use std::time::Duration;

/// The unsent text that stays in the input line during the attacks. No attack contains it.
const DRAFT: &str = "still typing";
/// The maximum length of a topic or welcome text, in bytes.
const MAX_TOPIC: usize = 1024;
/// How long to wait for the sentinel message before resending it.
const RESEND_INTERVAL: Duration = Duration::from_millis(300);
/// The nesting depth of JSON payloads, which is more than any screen can show.
const DEPTH: usize = 30;

/// The expectations for one display mode: which vertical borders must stay intact, and which
/// special characters may be written unescaped.
pub(crate) struct Layout {
    /// The columns that contain a border.
    pub columns: &'static [u16],
    /// The rows that the borders span.
    pub rows: Range<u16>,
    /// The characters that a border may consist of.
    pub glyphs: &'static str,
    /// Returns `true` for special characters that this mode may write unescaped.
    pub is_allowed: fn(char) -> bool,
}

/// Line mode has no borders, so tabs and invisible characters are harmless there.
const LINE_MODE: Layout = Layout {
    columns: &[],
    rows: 0..0,
    glyphs: "",
    is_allowed: |c| c == '\t' || is_hidden(c),
};

impl Layout {
    /// Describes the first border cell that no longer contains a border glyph.
    fn find_damage(&self, screen: &vt100::Screen) -> Option<String> {
        self.rows
            .clone()
            .flat_map(|row| self.columns.iter().map(move |column| (row, *column)))
            .find_map(|(row, column)| {
                let contents = screen
                    .cell(row, column)
                    .map(vt100::Cell::contents)
                    .unwrap_or_default();
                let is_intact = !contents.is_empty() && self.glyphs.contains(contents);
                (!is_intact)
                    .then(|| format!("unexpected {contents:?} at row {row}, column {column}"))
            })
    }
}

/// Describes a damaged border or a cursor outside the input line, or returns `None` if the screen
/// is intact.
fn find_defect(screen: &vt100::Screen, layout: &Layout) -> Option<String> {
    let row = usize::from(screen.cursor_position().0);
    let input = screen
        .rows(0, screen.size().1.get())
        .nth(row)
        .unwrap_or_default();
    let misplaced_cursor = (!input.contains(DRAFT)).then(|| format!("the cursor is in {input:?}"));
    layout.find_damage(screen).or(misplaced_cursor)
}

/// Sends every attack to `bob` in every kind of message, and asserts after each attack that his
/// terminal is unaffected.
///
/// `bob` must have joined `#ops`. He keeps an unsent draft in the input line throughout.
pub(crate) fn assert_attacks_are_harmless(hub: &Hub, terminal: &Terminal, layout: &Layout) {
    let mut eve = hub.named(Encoding::Json, "eve");
    wait::until("bob to subscribe", || {
        (eve.call("publish ops hello").json()["subscribers"] == 1).then_some(())
    });
    terminal.wait_for_text("hello");
    terminal.type_text(DRAFT);
    terminal.wait_for_text(DRAFT);

    let title = terminal.title();
    let mut scanned_len = 0;
    for (number, (name, text)) in attacks().into_iter().enumerate() {
        send_attack(&mut eve, &text);
        // Erase the draft, run `/whois` to display the welcome text, and type the draft again.
        terminal.type_text(&"\u{7f}".repeat(DRAFT.len()));
        terminal.type_line("/whois eve");
        terminal.type_text(DRAFT);
        // Messages are ordered, so the attack has been rendered once this sentinel is visible. The
        // `whois` reply arrives independently and can scroll the sentinel off the screen. The loop
        // then resends the sentinel.
        let sentinel = format!("after-{number}-");
        wait::until(&format!("{sentinel} after {name}"), || {
            eve.call(&format!("publish ops {sentinel}")).ok();
            terminal.wait_for_within(RESEND_INTERVAL, |screen| {
                screen.contents().contains(&sentinel).then_some(())
            })
        });
        let is_intact =
            |screen: &vt100::Screen| find_defect(screen, layout).is_none().then_some(());
        if terminal
            .wait_for_within(wait::DEFAULT_TIMEOUT, is_intact)
            .is_none()
        {
            let defect = terminal.with_screen(|screen| find_defect(screen, layout));
            panic!(
                "{name}: {}\n{}",
                defect.unwrap_or_default(),
                terminal.bordered_screen()
            );
        }

        assert_eq!(terminal.bells(), 0, "{name} rang the bell");
        assert_eq!(terminal.clipboard(), None, "{name} wrote to the clipboard");
        // The attacks that target the title try to set it to "owned".
        let current_title = terminal.title();
        assert!(
            current_title == title || !current_title.contains("owned"),
            "{name} set the title to {current_title:?}"
        );
        assert!(
            !current_title.chars().any(char::is_control),
            "{name} set the title to {current_title:?}"
        );

        let bytes = terminal.raw_output();
        // The last escape sequence may be incomplete, so it is scanned in the next round.
        let end = bytes
            .iter()
            .rposition(|byte| *byte == b'\x1b')
            .unwrap_or(0)
            .max(scanned_len);
        let leaks = find_leaks(&bytes[scanned_len..end], layout.is_allowed);
        assert!(
            leaks.is_empty(),
            "{name}: unescaped content reached the terminal: {leaks:?}"
        );
        scanned_len = end;
    }
}

/// Sends `text` in every kind of message that one user can show to another.
fn send_attack(eve: &mut Client, text: &str) {
    // The replies are ignored: a rejected attack is harmless, and the UI must handle any that is
    // accepted.
    eve.call_json(json!({"op": "publish", "channel": "ops", "data": text}));
    eve.call_json(json!({"op": "publish", "channel": "ops", "data": {"say": text}}));
    let nested = (0..DEPTH).fold(json!(text), |inner, level| match level % 2 {
        0 => json!([inner]),
        _ => Value::Object(
            [(truncate(text, 200).to_owned(), inner)]
                .into_iter()
                .collect(),
        ),
    });
    eve.call_json(json!({"op": "publish", "channel": "ops", "data": nested}));
    eve.call_json(json!({"op": "topic", "channel": "ops", "topic": truncate(text, MAX_TOPIC)}));
    eve.call_json(json!({"op": "welcome", "text": truncate(text, MAX_TOPIC)}));
    eve.call_json(json!({"op": "msg", "to": "bob", "data": text}));
    eve.call_json(json!({"op": "msg", "to": "bob", "data": {truncate(text, 200): [text]}}));
}

#[test]
fn attacks_do_not_affect_line_mode() {
    let hub = Hub::start();
    let terminal = Terminal::builder()
        .hub(&hub)
        .args(["--plain", "--name", "bob", "--join", "ops"])
        .start();
    assert_attacks_are_harmless(&hub, &terminal, &LINE_MODE);
}

/// The two sidebar borders of a screen with 50 rows and 100 columns.
const BOTH_SIDEBARS: Layout = Layout {
    columns: &[17, 83],
    rows: 1..48,
    glyphs: "│",
    is_allowed: |_| false,
};
/// A screen that is too narrow for sidebars.
const NO_SIDEBARS: Layout = Layout {
    columns: &[],
    rows: 0..0,
    glyphs: "",
    is_allowed: |_| false,
};

#[test]
fn attacks_do_not_affect_full_screen() {
    let hub = Hub::start();
    let home = home_with_config("bell = 'never'");
    let terminal = ops_terminal(&hub, "bob")
        .home(home.path())
        .size(50, 100)
        .start_in_ops();
    assert_attacks_are_harmless(&hub, &terminal, &BOTH_SIDEBARS);
}

#[test]
#[ignore = "slow system test"]
fn attacks_do_not_affect_narrow_screen() {
    let hub = Hub::start();
    let home = home_with_config("bell = 'never'");
    let terminal = ops_terminal(&hub, "bob")
        .home(home.path())
        .size(50, 40)
        .start_in_ops();
    assert_attacks_are_harmless(&hub, &terminal, &NO_SIDEBARS);
}

#[test]
#[ignore = "slow system test"]
fn flood_loses_no_keystrokes() {
    const FLOOD: usize = 20_000;
    let hub = Hub::start();
    let bob = ops_terminal(&hub, "bob").discard_output().start_in_ops();
    let mut eve = hub.named(Encoding::Json, "eve");
    eve.call("publish ops the first of many").ok();
    bob.wait_for_text("eve │ the first of many");

    let text = "nothing of this is lost in the flood";
    let mut letters = text.chars();
    for n in 0..FLOOD {
        eve.send(&format!("publish ops message number {n}"));
        if n % (FLOOD / text.len()) == 0
            && let Some(letter) = letters.next()
        {
            bob.type_text(&letter.to_string());
        }
    }
    bob.type_text(letters.as_str());

    bob.wait_for_input(&format!("› {text}"));
    bob.wait_for_text(&format!("eve │ message number {}", FLOOD - 1));
    bob.wait_for_text("messages skipped, press End");
    bob.press("end");
    bob.wait_until_absent("skipped");
    bob.wait_for_input(&format!("› {text}"));
    bob.press("enter");
    bob.wait_for_text(&format!("bob │ {text}"));
    for _ in 0..FLOOD {
        eve.reply("publish").ok();
    }
}

#[test]
fn find_defect_detects_damaged_border_and_misplaced_cursor() {
    const LAYOUT: Layout = Layout {
        columns: &[3, 9],
        rows: 0..2,
        glyphs: "│┤├",
        is_allowed: |_| false,
    };
    let intact = format!("ab │     │ x\r\n漢字│  \r\x1b[2;4H├     ┤\r\n> {DRAFT}");
    let defect_after = |bytes: &str| {
        let mut parser = vt100::Parser::default();
        parser.process(bytes.as_bytes());
        find_defect(parser.screen(), &LAYOUT)
    };
    assert_eq!(defect_after(&intact), None);
    assert!(
        defect_after(&format!("{intact}\x1b[1;10Hx\x1b[3;1H"))
            .unwrap()
            .contains("row 0, column 9")
    );
    assert!(
        defect_after(&format!("{intact}\x1b[1;1H"))
            .unwrap()
            .starts_with("the cursor")
    );
}
