//! Tests for input handling: sending, completion, search, copy mode and local commands.

use super::*;

#[test]
fn input_is_sent_to_active_conversation() {
    let mut app = app_in_ops();
    type_text(&mut app, "hello");
    press(&mut app, "enter");
    press(&mut app, "alt-3");
    type_text(&mut app, "/who");
    press(&mut app, "enter");
    press(&mut app, "alt-1");
    type_text(&mut app, "/list");
    press(&mut app, "enter");
    assert_eq!(
        submitted_lines(&mut app),
        [
            ("hello".into(), channel("ops")),
            ("/who".into(), channel("dev")),
            ("/list".into(), None)
        ]
    );
}

#[test]
fn long_paste_requires_confirmation() {
    let mut app = app_in_ops();
    app.handle_paste("one\r\ntwo\nthree");
    press(&mut app, "enter");
    assert_eq!(
        submitted_lines(&mut app),
        [("one\ntwo\nthree".into(), channel("ops"))]
    );
    app.handle_paste("1\n2\n3\n4\n5\n6");
    press(&mut app, "enter");
    let Mode::Confirm(confirm) = &app.mode else {
        panic!("expected a confirmation")
    };
    assert_eq!(confirm.question, "Send 6 lines to ops as one message?");
    press(&mut app, "esc");
    assert_eq!(
        (submitted_lines(&mut app), app.active().draft.lines().len()),
        (vec![], 6)
    );
    press(&mut app, "enter enter");
    assert_eq!(
        submitted_lines(&mut app),
        [("1\n2\n3\n4\n5\n6".into(), channel("ops"))]
    );
    app.handle_paste(&"x".repeat(600_000));
    assert!(
        app.active().draft.is_empty()
            && app
                .flash
                .as_ref()
                .unwrap()
                .0
                .starts_with("too long: 600000")
    );
}

#[test]
fn double_ctrl_c_quits() {
    let mut app = app_in_ops();
    type_text(&mut app, "not to be sent");
    press(&mut app, "ctrl-c");
    assert_eq!(app.flash.as_ref().unwrap().0, "press Ctrl-C again to quit");
    assert!(app.active().draft.is_empty() && !app.take_effects().contains(&UiEffect::Quit));
    press(&mut app, "up");
    assert_eq!(
        app.active().draft.text(),
        "not to be sent",
        "the cleared draft can be recalled"
    );
    press(&mut app, "ctrl-c");
    assert!(
        !app.take_effects().contains(&UiEffect::Quit),
        "a key pressed in between cancels the first Ctrl-C"
    );
    press(&mut app, "ctrl-c");
    assert!(app.take_effects().contains(&UiEffect::Quit));
}

#[test]
fn history_is_recalled_by_arrows_and_search() {
    let mut app = app_in_ops();
    app.input_history = ["/join ops", "deploy starts", "/whois eve"]
        .map(str::to_owned)
        .into();
    press(&mut app, "up up");
    assert_eq!(app.active().draft.text(), "deploy starts");
    press(&mut app, "down down");
    assert!(app.active().draft.is_empty());
    press(&mut app, "ctrl-r");
    type_text(&mut app, "depl");
    press(&mut app, "enter");
    assert_eq!(
        (
            app.active().draft.text().as_str(),
            submitted_lines(&mut app)
        ),
        ("deploy starts", vec![])
    );
    press(&mut app, "ctrl-u");
    type_text(&mut app, "/operator s3cret");
    press(&mut app, "enter");
    assert!(!app.input_history.iter().any(|line| line.contains("s3cret")));
    assert!(
        !app.take_effects()
            .iter()
            .any(|e| matches!(e, UiEffect::SaveHistory(line) if line.contains("s3cret")))
    );
}

#[test]
fn switcher_selects_conversation_by_fuzzy_match() {
    let mut app = new_app("");
    join(&mut app, &["ops.deploy", "ops.db", "dev"]);
    receive(&mut app, "dev", "eve", json!("@bob?"));
    press(&mut app, "ctrl-k");
    let Mode::Switcher(switcher) = &app.mode else {
        panic!("expected the switcher")
    };
    assert_eq!(
        switcher.rows()[0].title,
        "dev",
        "conversations with mentions come first"
    );
    type_text(&mut app, "odb");
    press(&mut app, "enter");
    assert_eq!(app.active().name(), "ops.db");
    press(&mut app, "ctrl-k esc");
    assert_eq!(app.active().name(), "ops.db");
}

#[test]
fn tab_completes_and_fetches_names() {
    let mut app = app_in_ops();
    advance_clock(&mut app, 10_000);
    app.take_effects();
    type_text(&mut app, "/query e");
    press(&mut app, "tab");
    assert!(
        app.take_effects()
            .contains(&UiEffect::Query(HubQuery::Clients))
    );
    assert_eq!(
        app.active().draft.text(),
        "/query e",
        "no names are cached yet"
    );
    app.handle_query_result(QueryResult::Clients(vec![
        "eve".into(),
        "bob".into(),
        "erin".into(),
    ]));
    assert_eq!(
        app.active().draft.text(),
        "/query eve ",
        "the pending completion is applied"
    );
    press(&mut app, "tab");
    assert_eq!(app.active().draft.text(), "/query erin ");
    press(&mut app, "esc");
    assert_eq!(app.active().draft.text(), "/query e");
    press(&mut app, "ctrl-u");
    type_text(&mut app, "/to");
    press(&mut app, "tab");
    type_text(&mut app, "de");
    press(&mut app, "tab");
    assert_eq!(app.active().draft.text(), "/topic dev ");
    press(&mut app, "ctrl-u");
    receive(&mut app, "ops", "mallory", json!("hi"));
    type_text(&mut app, "mal");
    press(&mut app, "tab");
    assert_eq!(app.active().draft.text(), "mallory: ");
}

#[test]
fn unsent_line_is_restored_to_draft() {
    let mut app = app_in_ops();
    type_text(&mut app, "important text");
    press(&mut app, "enter");
    let source = app.active().kind.clone();
    let failures = vec!["not connected".to_owned()];
    app.handle_line_result(
        &source,
        "important text",
        LineResult {
            failures,
            ..LineResult::default()
        },
    );
    assert_eq!(app.active().draft.text(), "important text");
    assert_eq!(
        entry_texts(&app),
        ["! not connected; not sent: important text"]
    );
    app.active_mut().draft.take();
    let failures = vec!["publish took longer than 5s".to_owned()];
    app.handle_line_result(
        &source,
        "in doubt",
        LineResult {
            failures,
            in_doubt: true,
            ..LineResult::default()
        },
    );
    assert!(
        app.active().draft.is_empty(),
        "restoring the draft could send a duplicate"
    );
    assert!(entry_texts(&app)[1].ends_with("may not have been sent: in doubt"));
    press(&mut app, "up");
    assert_eq!(app.active().draft.text(), "in doubt");
}

#[test]
fn delivered_but_unsaved_message_does_not_return_to_the_draft() {
    let mut app = app_in_ops();
    let error = hubbub_shared::protocol::error::ProtocolError::unsaved().to_string();
    let result = LineResult {
        failures: vec![error.clone()],
        ..LineResult::default()
    };
    app.handle_line_result(&app.active().kind.clone(), "hello", result);
    assert!(app.active().draft.is_empty());
    assert!(entry_texts(&app)[0].ends_with(&error));
}

#[test]
fn reply_appears_in_source_conversation_with_summary_first() {
    let mut app = app_in_ops();
    let result = |lines: &str| LineResult {
        output: lines.into(),
        ..LineResult::default()
    };
    let ops = app.active().kind.clone();
    press(&mut app, "alt-3");
    app.handle_line_result(&ops, "/who", result("  bob\n  eve\nok 2 clients\n"));
    app.handle_line_result(&ops, "/create x", result("ok created x\n"));
    app.handle_line_result(&ops, "/msg eve x", result(""));
    press(&mut app, "alt-2");
    assert_eq!(
        entry_texts(&app),
        ["2 clients\n  bob\n  eve", "* created x"]
    );
}

#[test]
fn search_steps_through_matches() {
    let mut app = app_in_ops();
    for n in 0..200 {
        let text = if n % 50 == 10 {
            format!("Needle {n}")
        } else {
            format!("hay {n}")
        };
        receive(&mut app, "ops", "eve", json!(text));
    }
    press(&mut app, "ctrl-f");
    type_text(&mut app, "needle");
    let current_match = |app: &App| match &app.mode {
        Mode::Search(search) => {
            let scrollback = &app.active().scrollback;
            search
                .match_id
                .and_then(|id| scrollback.index_of(id))
                .map(|n| scrollback.get(n).unwrap().plain_text().into_owned())
        }
        _ => None,
    };
    assert_eq!(current_match(&app).as_deref(), Some("eve: Needle 160"));
    press(&mut app, "enter enter");
    assert_eq!(current_match(&app).as_deref(), Some("eve: Needle 60"));
    press(&mut app, "down");
    assert_eq!(current_match(&app).as_deref(), Some("eve: Needle 110"));
    let rows = app
        .viewport(app.active_index, ratatui::layout::Rect::new(0, 0, 60, 10))
        .visible_rows(app.active().scroll);
    let text: Vec<String> = rows
        .iter()
        .map(|r| r.segments.iter().map(|(t, _)| t.as_str()).collect())
        .collect();
    assert!(
        text.iter().any(|row| row.contains("Needle 110")),
        "{text:?}"
    );
    type_text(&mut app, "x");
    assert!(
        matches!(&app.mode, Mode::Search(search) if search.exhausted && search.match_id.is_none())
    );
    press(&mut app, "esc end");
    assert!(app.active().scroll.is_following());
}

#[test]
fn messages_are_copied_as_plain_text() {
    let mut app = app_in_ops();
    for text in ["one", "two", "three"] {
        receive(&mut app, "ops", "eve", json!(text));
    }
    receive(&mut app, "ops", "eve", json!({"a": 1}));
    press(&mut app, "alt-c up space up enter");
    let effects = app.take_effects();
    assert!(
        effects.contains(&UiEffect::Copy("eve: two\neve: three".into())),
        "{effects:?}"
    );
    press(&mut app, "alt-c enter");
    assert!(
        app.take_effects()
            .contains(&UiEffect::Copy("eve: {\"a\":1}".into()))
    );
}

#[test]
fn expand_key_toggles_json_folding() {
    let mut app = app_in_ops();
    receive(
        &mut app,
        "ops",
        "eve",
        json!({"state": "failed", "steps": [1, 2]}),
    );
    let rows = |app: &App| {
        let rows = app
            .viewport(app.active_index, ratatui::layout::Rect::new(0, 0, 60, 10))
            .visible_rows(app.active().scroll);
        let text = |r: &crate::full::view::layout::ScreenRow| {
            r.segments
                .iter()
                .map(|(t, _)| t.as_str())
                .collect::<String>()
        };
        rows.iter()
            .skip(1)
            .map(|r| text(r).split('│').nth(1).unwrap().trim_end().to_owned())
            .collect::<Vec<_>>()
    };
    assert_eq!(rows(&app), [" {state: \"failed\", steps: [1, 2]}"]);
    press(&mut app, "alt-e");
    assert_eq!(
        rows(&app)[..3],
        [" {", "   \"state\": \"failed\",", "   \"steps\": ["]
    );
    press(&mut app, "alt-e");
    assert_eq!(rows(&app).len(), 1);
}

#[test]
fn delayed_join_reply_does_not_interrupt_typing() {
    let mut app = app_in_ops();
    let source = app.active().kind.clone();
    type_text(&mut app, "to ops");
    app.switch_after_command(&source, channel("dev").as_ref(), None);
    assert_eq!(app.active().name(), "ops");
    press(&mut app, "ctrl-u alt-1");
    app.switch_after_command(&source, channel("dev").as_ref(), Some(2));
    assert_eq!(
        (app.active().name(), app.flash.as_ref().unwrap().0.as_str()),
        ("(hub)", "joined dev")
    );
    press(&mut app, "alt-2");
    app.switch_after_command(&source, channel("dev").as_ref(), None);
    assert_eq!(app.active().name(), "dev");
}

#[test]
fn copy_mode_freezes_view_and_suspends_mouse_capture() {
    let mut app = new_app("scrollback = 100");
    join(&mut app, &["ops", "dev"]);
    app.activate(1);
    receive(&mut app, "ops", "eve", json!("to be copied"));
    press(&mut app, "alt-c");
    assert!(
        app.take_effects().contains(&UiEffect::CaptureMouse(false))
            && !app.active().scroll.is_following()
    );
    for n in 0..150 {
        receive(&mut app, "ops", "eve", json!(n));
    }
    press(&mut app, "enter");
    let effects = app.take_effects();
    assert!(
        !effects
            .iter()
            .any(|effect| matches!(effect, UiEffect::Copy(_))),
        "the selection was evicted: {effects:?}"
    );
    assert!(effects.contains(&UiEffect::CaptureMouse(true)));
    for keys in ["alt-3", "f1 esc"] {
        press(&mut app, "alt-2 alt-c");
        assert!(
            app.take_effects().contains(&UiEffect::CaptureMouse(false)),
            "{keys}"
        );
        press(&mut app, keys);
        assert!(
            app.take_effects().contains(&UiEffect::CaptureMouse(true)),
            "{keys}"
        );
        assert!(matches!(app.mode, Mode::Typing), "{keys}");
    }
}

#[test]
fn local_commands_update_state() {
    use crate::local_commands::LocalOp;
    let mut app = app_in_ops();
    receive(&mut app, "ops", "eve", json!("a needle"));
    app.run_local(LocalOp::Go, "#DEV");
    assert_eq!(app.active().name(), "dev");
    app.run_local(LocalOp::Go, "2");
    assert_eq!(app.active().name(), "ops");
    app.run_local(LocalOp::Go, "nowhere");
    assert!(entry_texts(&app)[1].starts_with("! no conversation named nowhere"));
    app.run_local(LocalOp::Mute, "dev");
    assert!(app.conversations[2].is_muted());
    app.run_local(LocalOp::Find, "needle");
    assert!(matches!(&app.mode, Mode::Search(search) if search.match_id.is_some()));
    press(&mut app, "esc");
    app.run_local(LocalOp::Keys, "");
    assert!(matches!(app.mode, Mode::Help(0)));
    press(&mut app, "down down up esc");
    assert!(matches!(app.mode, Mode::Typing));
    app.run_local(LocalOp::Clear, "");
    assert_eq!(entry_texts(&app), [] as [&str; 0]);
}

#[test]
fn disconnect_cancels_pending_queries() {
    let mut app = app_in_ops();
    advance_clock(&mut app, 10_000);
    type_text(&mut app, "/query e");
    press(&mut app, "tab");
    app.handle_incoming(StreamItem::Event(Event::Disconnected {
        reason: "connection reset".into(),
    }));
    assert!(app.take_effects().contains(&UiEffect::CancelQueries) && !app.is_fetching_names());
    // A response that was already in flight is still applied.
    app.handle_query_result(QueryResult::Clients(vec!["eve".into()]));
    assert_eq!(app.active().draft.text(), "/query eve ");
    assert!(
        matches!(app.mode, Mode::Typing),
        "a single candidate opens no popup"
    );
}
