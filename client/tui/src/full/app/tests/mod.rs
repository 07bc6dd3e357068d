//! State machine tests: each feeds keys and hub events to an [`App`] and checks its state and
//! effects.

#![allow(clippy::unwrap_used)]

mod direct;
mod patterns;
mod sync;
mod typing;
mod updates;

use super::{App, HubQuery, LineResult, Mode, QueryResult, SessionIdentity, UiEffect};
use crate::full::config::theme::Theme;
use crate::full::config::{TuiConfig, parse};
use crate::full::input::keys::parse_key;
use crate::full::model::conversation::ConversationKind;
use crate::full::model::entry::EntryKind;
use crate::parser::Addressee;
use crate::stream::StreamItem;
use chrono::DateTime;
use crossterm::event::{KeyCode, KeyEvent, KeyModifiers};
use hubbub_client::{Event, Gap};
use hubbub_shared::names::Pattern;
use ratatui::layout::Rect;
use serde_json::json;

/// A Thursday, 12:00 UTC.
pub(crate) const NOON: i64 = 1_777_550_400_000;

/// Creates an app for user `bob` on server `alpha`, with a 60 × 10 message pane.
pub(crate) fn new_app(config: &str) -> App {
    let config: TuiConfig = parse(config).unwrap();
    let theme = Theme::new(crate::full::config::theme::ThemeChoice::None, |_| None);
    let identity = SessionIdentity {
        name: "bob".into(),
        server: "alpha".into(),
        account: None,
    };
    let mut app = App::new(config, theme, identity, NOON);
    app.clock = |timestamp| {
        DateTime::from_timestamp_millis(timestamp)
            .unwrap()
            .naive_utc()
    };
    app.last_frame.messages = Rect::new(0, 0, 60, 10);
    app
}

/// Sets the joined channels to exactly `channels`, leaving any others. The hub has no messages in
/// them yet.
pub(crate) fn join(app: &mut App, channels: &[&str]) {
    let patterns: Vec<Pattern> = channels
        .iter()
        .map(|c| Pattern::parse(c).unwrap())
        .collect();
    app.sync_channels(&patterns);
    for conversation in &mut app.conversations {
        (conversation.sync.stale, conversation.sync.settled) = (false, true);
        conversation.paging.loaded = true;
    }
}

/// Creates an app that has joined `ops` and `dev`, with `ops` active.
fn app_in_ops() -> App {
    let mut app = new_app("");
    join(&mut app, &["ops", "dev"]);
    app.activate(1);
    app.take_effects();
    app
}

pub(crate) fn press(app: &mut App, keys: &str) {
    for key in keys.split(' ') {
        let (code, modifiers) = parse_key(key).unwrap();
        app.handle_key(&KeyEvent::new(code, modifiers));
    }
}

pub(crate) fn type_text(app: &mut App, text: &str) {
    for c in text.chars() {
        app.handle_key(&KeyEvent::new(KeyCode::Char(c), KeyModifiers::NONE));
    }
}

pub(crate) fn receive(app: &mut App, channel: &str, from: &str, data: serde_json::Value) {
    let seq = app.now() - NOON + 1;
    receive_with_seq(app, channel, from, "beta-0000bb", seq.unsigned_abs(), data);
}

fn receive_with_seq(
    app: &mut App,
    channel: &str,
    from: &str,
    origin: &str,
    seq: u64,
    data: serde_json::Value,
) {
    let timestamp = DateTime::from_timestamp_millis(app.now())
        .unwrap()
        .to_rfc3339();
    let message = json!({
        "channel": channel, "from": from, "seq": seq, "origin": origin, "at": timestamp,
        "data": data,
    });
    app.handle_incoming(StreamItem::Message(
        serde_json::from_value(message).unwrap(),
    ));
}

/// Delivers a message with these headers to `dev`.
pub(crate) fn receive_notification(app: &mut App, headers: serde_json::Value) {
    let message = json!({
        "channel": "dev", "from": "eve", "seq": 1, "origin": "beta-0000bb", "at": "",
        "data": "disk full", "headers": headers,
    });
    app.handle_incoming(StreamItem::Message(
        serde_json::from_value(message).unwrap(),
    ));
}

fn receive_direct(app: &mut App, from: &str, origin: &str, text: &str) {
    let timestamp = DateTime::from_timestamp_millis(app.now())
        .unwrap()
        .to_rfc3339();
    let direct = json!({ "from": from, "origin": origin, "at": timestamp, "data": text });
    app.handle_incoming(StreamItem::Event(Event::Direct(
        serde_json::from_value(direct).unwrap(),
    )));
}

/// Drains the effects and returns the submitted lines with their targets.
fn submitted_lines(app: &mut App) -> Vec<(String, Option<Addressee>)> {
    let line = |effect| match effect {
        UiEffect::Execute { line, target, .. } => Some((line, target)),
        _ => None,
    };
    app.take_effects().into_iter().filter_map(line).collect()
}

fn channel(name: &str) -> Option<Addressee> {
    Some(Addressee::Channel(name.into()))
}

fn user(name: &str) -> Option<Addressee> {
    Some(Addressee::User(name.into()))
}

fn entry_texts(app: &App) -> Vec<String> {
    app.active()
        .scrollback
        .iter()
        .map(|entry| entry.plain_text().into_owned())
        .collect()
}

fn conversation_names(app: &App) -> Vec<&str> {
    app.conversations.iter().map(|c| c.name()).collect()
}

/// Returns the numbers of unread messages and unread mentions.
fn unread_counts(app: &App, name: &str) -> (u64, u64) {
    let c = app.conversations.iter().find(|c| c.name() == name).unwrap();
    (c.unread, c.mentions)
}

fn advance_clock(app: &mut App, ms: i64) {
    app.set_now(app.now() + ms);
    app.tick();
}

/// Reports `servers` as the live servers.
fn set_live_servers(app: &mut App, servers: &[&str]) {
    app.handle_query_result(QueryResult::Servers(
        servers.iter().map(|name| name.to_string()).collect(),
    ));
}

#[test]
fn draft_and_scroll_position_are_per_conversation() {
    let mut app = app_in_ops();
    for n in 0..100 {
        receive(&mut app, "ops", "eve", json!(format!("line {n}")));
    }
    type_text(&mut app, "unfinished draft");
    press(&mut app, "page-up");
    let position = app.active().scroll;
    assert!(!position.is_following());
    press(&mut app, "alt-down");
    type_text(&mut app, "for dev");
    press(&mut app, "alt-up");
    assert_eq!(
        (app.active().draft.text().as_str(), app.active().scroll),
        ("unfinished draft", position)
    );
    receive(&mut app, "ops", "eve", json!("one more"));
    assert_eq!(
        app.active().scroll,
        position,
        "new messages must not move the view"
    );
    app.last_frame.messages = Rect::new(0, 0, 30, 5);
    press(&mut app, "shift-up shift-down");
    press(&mut app, "end");
    assert!(app.active().scroll.is_following());
    press(&mut app, "alt-down");
    assert_eq!(app.active().draft.text(), "for dev");
}

#[test]
fn unread_counts_reset_on_activation() {
    let mut app = app_in_ops();
    receive(&mut app, "ops", "eve", json!("seen"));
    receive(&mut app, "dev", "eve", json!("one"));
    receive(&mut app, "dev", "eve", json!("two, @Bob?"));
    receive(&mut app, "dev", "eve", json!({"user": "bob"}));
    assert_eq!(
        (unread_counts(&app, "ops"), unread_counts(&app, "dev")),
        ((0, 0), (3, 1))
    );
    assert_eq!(app.title(), "(1) ops · hubbub");
    press(&mut app, "alt-a");
    assert_eq!(
        (app.active().name(), unread_counts(&app, "dev")),
        ("dev", (0, 0))
    );
    assert_eq!(app.title(), "dev · hubbub");
    press(&mut app, "alt-a");
    assert_eq!(app.flash.as_ref().unwrap().0, "no unread messages");
}

/// A message counts as skipped if it scrolled past without ever being drawn.
#[test]
fn skipped_messages_are_counted_until_end_is_pressed() {
    let mut app = app_in_ops();
    receive(&mut app, "ops", "eve", json!("one"));
    app.active_mut().record_frame(1);
    for n in 0..500 {
        receive(&mut app, "ops", "eve", json!(n));
    }
    app.active_mut().record_frame(10);
    assert_eq!(app.active().skipped, 490);
    press(&mut app, "end");
    assert_eq!(app.active().skipped, 0);
    type_text(&mut app, "ab");
    press(&mut app, "home end");
    type_text(&mut app, "c");
    assert_eq!(
        app.active().draft.text(),
        "abc",
        "without skipped messages, End moves to the end of the line"
    );
}

#[test]
fn inactive_conversation_counts_no_skipped_messages() {
    let mut app = app_in_ops();
    app.activate(2);
    for n in 0..50 {
        receive(&mut app, "ops", "eve", json!(n));
    }
    // Leaving `dev` activates the conversation above it.
    join(&mut app, &["ops"]);
    assert_eq!((app.active().name(), app.active().unread), ("ops", 50));
    assert!(
        !app.active().is_following(),
        "it opens at the first unread message"
    );
    press(&mut app, "end");
    app.active_mut().record_frame(10);
    assert_eq!(app.active().skipped, 0);
}

#[test]
fn scrolling_works_after_visible_entries_are_evicted() {
    let mut app = new_app("scrollback = 100");
    join(&mut app, &["ops"]);
    app.activate(1);
    for n in 0..100 {
        receive(&mut app, "ops", "eve", json!(n));
    }
    press(&mut app, "ctrl-home");
    for n in 0..150 {
        receive(&mut app, "ops", "eve", json!(n));
    }
    assert_eq!(app.active().scrollback.len(), 100);
    let view = app
        .viewport(app.active_index, ratatui::layout::Rect::new(0, 0, 60, 10))
        .visible_rows(app.active().scroll);
    assert!(!view.is_empty());
    press(&mut app, "page-down page-up ctrl-end");
    assert!(app.active().scroll.is_following());
}

#[test]
fn bell_rings_for_mentions_unless_watching_or_muted() {
    let rings = |app: &mut App| app.take_effects().contains(&UiEffect::Bell);
    let mut app = app_in_ops();
    receive(&mut app, "dev", "eve", json!("bob is only a word here"));
    assert!(!rings(&mut app));
    receive(&mut app, "dev", "eve", json!("@bob!"));
    assert!(rings(&mut app));
    receive_direct(&mut app, "eve", "beta-1234ab", "psst");
    assert!(!rings(&mut app), "the bell is rate-limited");
    advance_clock(&mut app, 2_000);
    receive_direct(&mut app, "eve", "beta-1234ab", "psst");
    assert!(rings(&mut app));
    advance_clock(&mut app, 2_000);
    type_text(&mut app, "x");
    receive(&mut app, "ops", "eve", json!("bob: here"));
    assert!(!rings(&mut app), "the user is watching");
    app.set_focused(false);
    receive(&mut app, "ops", "eve", json!("bob: are you there?"));
    assert!(rings(&mut app), "the terminal is not focused");
    assert_eq!(unread_counts(&app, "ops"), (1, 1));
    app.set_focused(true);
    assert_eq!(unread_counts(&app, "ops"), (0, 0));
    advance_clock(&mut app, 2_000);
    press(&mut app, "alt-3 alt-m alt-2");
    receive(&mut app, "dev", "eve", json!("@bob!"));
    assert!(!rings(&mut app), "dev is muted");
    assert_eq!(
        (unread_counts(&app, "dev"), app.title().as_str()),
        ((1, 1), "(2) ops · hubbub"),
        "only the two direct messages count"
    );

    let mut bell_all = new_app("bell = \"all\"");
    join(&mut bell_all, &["ops"]);
    receive(&mut bell_all, "ops", "eve", json!("anything"));
    assert!(rings(&mut bell_all));
    let mut bell_never = new_app("bell = \"never\"\nhighlight = [\"outage\"]");
    join(&mut bell_never, &["ops"]);
    receive(&mut bell_never, "ops", "eve", json!("bob: an Outage!"));
    assert!(!rings(&mut bell_never));
    assert_eq!(unread_counts(&bell_never, "ops"), (1, 1));
}

#[test]
fn unmuting_restores_the_level() {
    use hubbub_shared::protocol::conversation::NotifyLevel;

    let mut app = app_in_ops();
    app.set_notify(app.active_index, NotifyLevel::All);
    press(&mut app, "alt-m");
    assert!(app.active().is_muted());
    press(&mut app, "alt-m");
    assert_eq!(app.active().notify, NotifyLevel::All);
}

#[test]
fn page_rings_even_if_muted_but_not_twice_with_its_message() {
    let rings = |app: &mut App, is_page: bool, id: u64| {
        advance_clock(app, 2_000);
        if is_page {
            let page = json!({
                "change": "paged", "alert_id": id, "channel": "dev", "key": "db1",
                "summary": "disk full", "priority": 4, "more": 0,
            });
            app.handle_incoming(StreamItem::Change(serde_json::from_value(page).unwrap()));
        } else {
            receive_notification(app, json!({ "alert": "open", "alert-id": id.to_string() }));
        }
        app.take_effects().contains(&UiEffect::Bell)
    };
    let mut app = app_in_ops();
    assert!(rings(&mut app, false, 1) && !rings(&mut app, true, 1));
    assert!(rings(&mut app, true, 2) && !rings(&mut app, false, 2));
    press(&mut app, "alt-3 alt-m");
    assert!(!rings(&mut app, false, 3) && rings(&mut app, true, 3));
    advance_clock(&mut app, 30_000);
    assert!(rings(&mut app, true, 3), "a repeat rings again");
}

#[test]
fn notification_shows_metadata_and_rings_by_priority() {
    let rings = |app: &mut App, headers| {
        advance_clock(app, 2_000);
        app.take_effects();
        receive_notification(app, headers);
        app.take_effects().contains(&UiEffect::Bell)
    };
    let mut app = app_in_ops();
    for (priority, should_ring) in [
        ("min", false),
        ("default", false),
        ("high", true),
        ("5", true),
    ] {
        assert_eq!(
            rings(&mut app, json!({ "priority": priority })),
            should_ring,
            "{priority}"
        );
    }
    assert_eq!(
        unread_counts(&app, "dev"),
        (4, 0),
        "only mentions are counted"
    );
    app.config.highlight = vec!["db1".into()];
    assert!(
        rings(&mut app, json!({"title": "Bob's db1"})),
        "a title can contain a highlighted word"
    );
    let file = json!({"name": "df.txt", "url": "https://hub/file/1"}).to_string();
    receive_notification(
        &mut app,
        json!({"title": "db1", "tags": "disk, eu-1", "click": "https://db1", "attachment": file}),
    );
    app.activate(2);
    assert_eq!(
        entry_texts(&app)[5],
        "eve: db1: disk full df.txt https://hub/file/1 #disk #eu-1 https://db1"
    );
    let mut bell_all = new_app("bell = \"all\"");
    join(&mut bell_all, &["dev"]);
    assert!(rings(&mut bell_all, json!({})) && !rings(&mut bell_all, json!({"priority": "low"})));
}

#[test]
fn late_message_precedes_later_ones_from_its_origin() {
    let mut app = app_in_ops();
    for seq in [1, 4, 2, 3, 5] {
        let id = hubbub_client::MessageId {
            hlc: hubbub_client::Hlc::new(seq),
            server: 1,
        };
        let message = json!({
            "channel": "ops", "from": "eve", "seq": seq, "origin": "beta-0000bb", "id": id,
            "at": "2026-04-30T12:00:00Z", "data": seq,
        });
        let message = serde_json::from_value(message).unwrap();
        app.handle_incoming(StreamItem::Message(message));
    }
    let expected = [1, 2, 3, 4, 5].map(|seq| format!("eve: {seq}"));
    assert_eq!(entry_texts(&app), expected);
}

#[test]
fn disconnect_and_missed_messages_are_reported() {
    let mut app = app_in_ops();
    receive_direct(&mut app, "eve", "beta-1234ab", "psst");
    receive_with_seq(&mut app, "ops", "eve", "beta-0000bb", 1, json!("one"));
    type_text(&mut app, "half");
    app.handle_incoming(StreamItem::Event(Event::Disconnected {
        reason: "connection reset".into(),
    }));
    app.take_effects();
    advance_clock(&mut app, 2_500);
    assert_eq!(
        (app.connection.lost_at, app.take_effects()),
        (Some(NOON), vec![]),
        "no queries while disconnected"
    );
    app.handle_incoming(StreamItem::Gap(Gap {
        channel: "ops".into(),
        origin: "beta-0000bb".into(),
        missed: 2,
    }));
    receive_with_seq(&mut app, "ops", "eve", "beta-0000bb", 4, json!("four"));
    app.handle_incoming(StreamItem::Event(Event::Reconnected {
        name: "bob".into(),
        server: "gamma".into(),
        addr: "127.0.0.1:7413".into(),
        previous_server: "alpha".into(),
    }));
    assert_eq!(
        entry_texts(&app),
        ["eve: one", "* 2 messages missed", "eve: four"]
    );
    assert_eq!(
        app.flash.as_ref().unwrap().0,
        "connected to gamma at 127.0.0.1:7413 as bob"
    );
    assert_eq!(app.active().draft.text(), "half");
    app.activate_target(&Addressee::User("eve".into()));
    assert_eq!(
        entry_texts(&app)[1],
        "* offline for 2.5 s; any messages sent meanwhile were lost"
    );
}

#[test]
fn idle_terminal_leaves_messages_unread_until_input() {
    let mut app = app_in_ops();
    advance_clock(&mut app, 29_000);
    receive(&mut app, "ops", "eve", json!("bob: seen"));
    assert_eq!(unread_counts(&app, "ops"), (0, 0));

    advance_clock(&mut app, 1_000);
    receive(&mut app, "ops", "eve", json!("bob: the shop is down"));
    app.mark_frame_read();
    assert_eq!(unread_counts(&app, "ops"), (1, 1));

    type_text(&mut app, "x");
    assert_eq!(unread_counts(&app, "ops"), (0, 0));
}

#[test]
fn return_during_an_outage_still_restores_the_welcome_text() {
    let mut app = new_app("");
    app.take_effects();
    let restore = HubQuery::SetWelcome("hi, I am bob".into());
    app.handle_query_result(QueryResult::Failed(restore.clone(), None));
    assert_eq!(app.take_effects(), [UiEffect::Query(restore)]);
}

#[test]
fn away_status_is_set_when_idle_and_cleared_on_input() {
    let mut app = new_app("away-after = \"10m\"");
    advance_clock(&mut app, 599_000);
    assert!(app.away.is_none());
    advance_clock(&mut app, 2_000);
    let text = "away since 12:00".to_owned();
    assert!(
        app.take_effects()
            .contains(&UiEffect::Query(HubQuery::SetAway(text.clone())))
    );
    // The away message is stored in the user's welcome text, so the previous text must be restored
    // afterward.
    app.handle_query_result(QueryResult::AwaySet {
        text,
        previous_welcome: "hi, I am bob".into(),
    });
    type_text(&mut app, "x");
    assert_eq!(
        app.take_effects(),
        [UiEffect::Query(HubQuery::SetWelcome("hi, I am bob".into()))]
    );
    assert!(app.away.is_none());
    // The user returns before the hub has replied.
    app.run_local(crate::local_commands::LocalOp::Away, "at lunch");
    type_text(&mut app, "x");
    app.take_effects();
    app.handle_query_result(QueryResult::AwaySet {
        text: "at lunch".into(),
        previous_welcome: "hi, I am bob".into(),
    });
    assert_eq!(
        app.take_effects(),
        [UiEffect::Query(HubQuery::SetWelcome("hi, I am bob".into()))]
    );
}

#[test]
fn message_appears_in_every_matching_conversation() {
    let mut app = new_app("");
    join(&mut app, &["ops.>", "ops.db"]);
    receive(&mut app, "ops.db", "eve", json!("to the channel"));
    receive(&mut app, "ops.web", "eve", json!("to the pattern"));
    assert_eq!(
        (unread_counts(&app, "ops.db"), unread_counts(&app, "ops.>")),
        ((1, 0), (2, 0))
    );
    app.activate(1);
    let entry = app.active().scrollback.last().unwrap();
    let EntryKind::Message(message) = &entry.kind else {
        panic!("expected a message")
    };
    assert_eq!(message.channel.as_deref(), Some("ops.web"));
    type_text(&mut app, "hi");
    press(&mut app, "enter");
    assert_eq!(
        submitted_lines(&mut app),
        [("hi".into(), None)],
        "a pattern is not a valid target"
    );
    type_text(&mut app, "/part");
    press(&mut app, "enter");
    assert_eq!(submitted_lines(&mut app)[0].0, "/part ops.>");
    join(&mut app, &["ops.db"]);
    assert_eq!(conversation_names(&app), ["(hub)", "ops.db"]);
}

#[test]
fn saved_state_restores_conversations() {
    let mut app = app_in_ops();
    receive_direct(&mut app, "eve", "beta-1234ab", "psst");
    receive_direct(&mut app, "mallory", "beta-1234ab", "never answered");
    app.activate_target(&Addressee::User("eve@beta".into()));
    press(&mut app, "alt-3 alt-m");
    let saved = app.saved_state();
    let mut restored = new_app("");
    join(&mut restored, &["ops", "dev"]);
    restored.restore(&saved);
    restored.activate_initial(&[saved.active.clone().unwrap()]);
    assert_eq!(
        conversation_names(&restored),
        ["(hub)", "ops", "dev", "eve"]
    );
    assert_eq!(
        restored.conversations[3].target(),
        user("eve@beta"),
        "the server is restored too"
    );
    assert_eq!(
        (restored.active().name(), restored.active().is_muted()),
        ("dev", true)
    );
    assert!(matches!(
        restored.active().kind,
        ConversationKind::Channel(_)
    ));
}
