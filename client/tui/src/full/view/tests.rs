//! Rendering tests against an in-memory terminal.

#![allow(clippy::unwrap_used)]

use super::draw;
use crate::full::app::tests::{join, new_app, press, receive, receive_notification, type_text};
use crate::full::app::{App, QueryResult};
use crate::full::model::conversation::Participant;
use crate::stream::StreamItem;
use hubbub_client::{Event, Gap};
use proptest::prelude::*;
use ratatui::Terminal;
use ratatui::backend::TestBackend;
use serde_json::json;

/// Renders a frame and returns its rows without trailing spaces.
fn render(app: &mut App, columns: u16, rows: u16) -> Vec<String> {
    let mut terminal = Terminal::new(TestBackend::new(columns, rows)).unwrap();
    let mut layout = None;
    terminal
        .draw(|frame| layout = Some(draw(app, frame)))
        .unwrap();
    app.last_frame = layout.unwrap();
    let buffer = terminal.backend().buffer();
    let row = |y| {
        (0..columns)
            .map(|x| buffer[(x, y)].symbol())
            .collect::<String>()
    };
    (0..rows).map(|y| row(y).trim_end().to_owned()).collect()
}

fn sample_app() -> App {
    let mut app = new_app("");
    join(&mut app, &["ops", "dev"]);
    app.activate(1);
    let topic = json!({"topic": "deploys and builds", "set_by": null, "set_at": null});
    app.handle_query_result(QueryResult::Topic(
        "ops".into(),
        serde_json::from_value(topic).unwrap(),
    ));
    let members = vec![
        Participant::new("eve", "beta"),
        Participant::new("bob", "alpha"),
    ];
    app.handle_query_result(QueryResult::Members("ops".into(), members));
    receive(
        &mut app,
        "ops",
        "eve",
        json!("Build 512 failed, see the log of the third step"),
    );
    receive(&mut app, "dev", "eve", json!("@bob?"));
    app
}

#[test]
fn separator_is_above_first_unread_message() {
    let mut app = new_app("");
    join(&mut app, &["ops", "dev"]);
    app.activate(1);
    receive(&mut app, "ops", "eve", json!("already read"));
    app.activate(2);
    app.activate(1);
    let rows = render(&mut app, 80, 24);
    assert!(!rows.iter().any(|row| row.contains(" new ")), "{rows:#?}");

    app.activate(2);
    receive(&mut app, "ops", "eve", json!("not read yet"));
    app.activate(1);
    let rows = render(&mut app, 80, 24);
    let order = ["already read", " new ", "not read yet"]
        .map(|text| rows.iter().position(|row| row.contains(text)).expect(text));
    assert!(order.is_sorted(), "{rows:#?}");
}

#[test]
fn text_is_shown_verbatim_except_for_escape_sequences() {
    let mut app = sample_app();
    let text = "\x1b[1;31mrm\x1b[0m -rf /var/*/tmp/*.log \x1b[2J _a_ `b`";
    receive(&mut app, "ops", "eve", json!(text));
    let rows = render(&mut app, 63, 8);
    assert!(
        rows[5].ends_with("│ rm -rf /var/*/tmp/*.log  _a_ `b`"),
        "{rows:#?}"
    );
}

#[test]
fn wide_screen_shows_both_sidebars() {
    let mut app = sample_app();
    type_text(&mut app, "on it");
    assert_eq!(
        render(&mut app, 90, 8),
        [
            " ops deploys and builds",
            "1 (hub)          │                                                       │ 2 members",
            "2 ops            │                                                       │ bob",
            "3 dev          1!│─── Thu 30 Apr 2026 ───────────────────────────────────│ eve beta",
            "                 │12:00 eve Build 512 failed, see the log of the third   │",
            "                 │  step                                                 │",
            " bob@alpha · connected · 1 server [3:dev 1!]",
            "› on it",
        ]
    );
}

#[test]
fn message_style_reflects_priority() {
    let mut app = new_app("");
    join(&mut app, &["dev"]);
    app.activate(1);
    let theme = app.theme.clone();
    for (priority, style) in [
        ("low", theme.dim),
        ("high", theme.gap),
        ("max", theme.error),
    ] {
        receive_notification(&mut app, json!({"title": "db1", "priority": priority}));
        let mut terminal = Terminal::new(TestBackend::new(60, 8)).unwrap();
        terminal.draw(|frame| drop(draw(&mut app, frame))).unwrap();
        let buffer = terminal.backend().buffer();
        let row: Vec<_> = (0..60).map(|x| &buffer[(x, 5)]).collect();
        let text: String = row.iter().map(|cell| cell.symbol()).collect();
        let offset = text.find("disk full").unwrap_or_else(|| panic!("{text}"));
        assert_eq!(
            row[text[..offset].chars().count()].modifier,
            style.add_modifier,
            "{priority}"
        );
    }
}

#[test]
fn narrow_screen_hides_sidebars() {
    let mut app = sample_app();
    app.handle_incoming(StreamItem::Event(Event::Disconnected {
        reason: "gone".into(),
    }));
    assert_eq!(
        render(&mut app, 40, 10),
        [
            " ops deploys and builds",
            "",
            "",
            "",
            "",
            "─── Thu 30 Apr 2026 ────────────────────",
            "12:00 eve Build 512 failed, see the log",
            "  of the third step",
            " bob@alpha · offline for 0 s, reconnecti",
            "!",
        ]
    );
}

#[test]
fn input_box_grows_up_to_limit() {
    let mut app = sample_app();
    for n in 0..20 {
        type_text(&mut app, &format!("line {n}"));
        press(&mut app, "alt-enter");
    }
    let rows = render(&mut app, 40, 12);
    let draft_rows = rows.iter().filter(|row| row.contains("line")).count();
    assert!(
        draft_rows == 3 && rows[10].ends_with("line 19"),
        "{rows:#?}"
    );
    assert!(rows.iter().any(|row| row.contains("bob@alpha")));
}

#[test]
fn popups_render_at_any_size() {
    let mut app = sample_app();
    for (keys, expected) in [
        ("f1", "Keys:"),
        ("ctrl-k", "go to:"),
        ("ctrl-r", "history:"),
        ("ctrl-f", "search:"),
    ] {
        press(&mut app, keys);
        assert!(
            render(&mut app, 100, 30)
                .iter()
                .any(|row| row.contains(expected)),
            "{expected}"
        );
        for size in [(40, 10), (10, 3), (1, 1), (3, 2)] {
            render(&mut app, size.0, size.1);
        }
        press(&mut app, "esc");
    }
}

/// One step of a randomized session.
#[derive(Debug, Clone)]
enum Step {
    Keys(&'static str),
    Type(String),
    Paste(String),
    Message(&'static str, String),
    Json(String),
    Disconnect,
    Reconnect,
    Gap(u64),
    Resize(u16, u16),
    /// Leaves every channel except `ops`.
    Part,
    Join,
}

fn any_step() -> impl Strategy<Value = Step> {
    const KEYS: &[&str] = &[
        "enter",
        "esc",
        "tab",
        "shift-tab",
        "up",
        "down",
        "left",
        "right",
        "home",
        "end",
        "page-up",
        "page-down",
        "ctrl-home",
        "ctrl-end",
        "alt-up",
        "alt-down",
        "alt-1",
        "alt-2",
        "alt-9",
        "alt-a",
        "alt-b",
        "alt-p",
        "alt-e",
        "alt-m",
        "alt-c",
        "ctrl-f",
        "ctrl-k",
        "ctrl-r",
        "f1",
        "backspace",
        "delete",
        "ctrl-w",
        "ctrl-u",
        "alt-enter",
        "space",
        "ctrl-c",
        "ctrl-p",
        "ctrl-n",
        "shift-up",
        "g",
        "j",
        "k",
        "y",
    ];
    prop_oneof![
        8 => prop::sample::select(KEYS).prop_map(Step::Keys),
        2 => "[/#@a-z日é\u{301}👍 ]{0,8}".prop_map(Step::Type),
        1 => "\\PC{0,30}(\n\\PC{0,10}){0,8}".prop_map(Step::Paste),
        3 => (prop::sample::select(&["ops", "dev", "nowhere"][..]), any::<String>())
            .prop_map(|(channel, text)| Step::Message(channel, text)),
        1 => any::<String>().prop_map(Step::Json),
        1 => Just(Step::Disconnect),
        1 => Just(Step::Reconnect),
        1 => (0u64..5).prop_map(Step::Gap),
        3 => (1u16..130, 1u16..40).prop_map(|(columns, rows)| Step::Resize(columns, rows)),
        1 => Just(Step::Part),
        1 => Just(Step::Join),
    ]
}

proptest! {
    #![proptest_config(ProptestConfig { cases: 96, ..ProptestConfig::default() })]

    /// Rendering must not panic or emit control characters after any sequence of events.
    #[test]
    #[ignore = "slow system test"]
    fn arbitrary_events_render_without_control_characters(
        steps in prop::collection::vec(any_step(), 0..80),
    ) {
        let mut app = new_app("scrollback = 100");
        join(&mut app, &["ops", "dev"]);
        app.activate(1);
        let mut size = (100, 24);
        for step in steps {
            app.set_now(app.now() + 40);
            match step {
                Step::Keys(keys) => press(&mut app, keys),
                Step::Type(text) => type_text(&mut app, &text),
                Step::Paste(text) => app.handle_paste(&text),
                Step::Message(channel, text) => receive(&mut app, channel, "eve", json!(text)),
                Step::Json(text) => {
                    receive(&mut app, "ops", "eve", json!({ text.clone(): [text, 1, null] }))
                }
                Step::Disconnect => {
                    app.handle_incoming(StreamItem::Event(Event::Disconnected { reason: "x".into() }))
                }
                Step::Reconnect => app.handle_incoming(StreamItem::Event(Event::Reconnected {
                    name: "bob".into(),
                    server: "beta".into(),
                    addr: "b:1".into(),
                    previous_server: "alpha".into(),
                })),
                Step::Gap(missed) => app.handle_incoming(StreamItem::Gap(Gap {
                    channel: "ops".into(), origin: "a-1".into(), missed,
                })),
                Step::Resize(columns, rows) => size = (columns, rows),
                Step::Part => join(&mut app, &["ops"]),
                Step::Join => join(&mut app, &["ops", "dev", "more.>"]),
            }
            app.tick();
            app.take_effects();
            let rows = render(&mut app, size.0, size.1);
            prop_assert!(rows.iter().all(|row| !row.chars().any(char::is_control)), "{rows:#?}");
            prop_assert!(app.active_index < app.conversations.len());
        }
    }
}
