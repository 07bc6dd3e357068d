//! Tests for messages that replace each other.

use super::sync::{answer_counts, app_with_account, id, message, page_request};
use super::*;
use crate::full::model::paging::PageBounds;
use crate::full::model::scroll_position::ScrollPosition;
use hubbub_client::Message;

const MINUTE: i64 = 60_000;

/// Returns a message from eve in `ops` with the key `job`, whose text is its `seq`.
fn update(seq: u64) -> Message {
    let mut update = message(seq, &seq.to_string());
    update.headers.set("sequence", "job");
    update
}

fn deliver(app: &mut App, message: Message) {
    app.handle_incoming(StreamItem::Message(message));
}

fn count(app: &mut App, last: u64, unread: u64) {
    let counts = json!([{
        "channel": "ops", "notify": "mentions", "read": id(0), "last": id(last), "unread": unread,
        "mentions": 0, "revision": 0,
    }]);
    answer_counts(app, counts, |_| {});
}

#[test]
fn update_replaces_only_the_message_of_its_sender() {
    let mut app = app_in_ops();
    let mut from_other = update(2);
    from_other.from = "ann".into();
    for message in [
        update(1),
        from_other,
        message(3, "hi"),
        update(5),
        update(4),
    ] {
        deliver(&mut app, message);
    }
    assert_eq!(entry_texts(&app), ["ann: 2", "eve: hi", "eve: 5"]);

    let mut removal = update(6);
    removal.headers.set("event", "message_delete");
    deliver(&mut app, removal);
    assert_eq!(entry_texts(&app), ["ann: 2", "eve: hi"]);
}

#[test]
fn update_rings_at_a_higher_priority_or_after_a_pause() {
    let mut app = app_with_account();
    let updates = [
        (0, "1", false),
        (1, "4", true),
        (15, "4", false),
        (29, "4", false),
        (30, "5", true),
        (31, "4", false),
        (46, "4", true),
    ];
    for (seq, (minute, priority, rings)) in (1..).zip(updates) {
        app.set_now(NOON + minute * MINUTE);
        let mut update = update(seq);
        update.headers.set("priority", priority);
        update.at = DateTime::from_timestamp_millis(app.now())
            .unwrap()
            .to_rfc3339();
        deliver(&mut app, update);
        let has_rung = app.take_effects().contains(&UiEffect::Bell);
        assert_eq!(has_rung, rings, "minute {minute}");
    }
    assert_eq!(unread_counts(&app, "ops"), (1, 0));
}

#[test]
fn replaced_messages_are_neither_unread_nor_missing() {
    let mut app = app_with_account();
    let history = || [message(1, "hi"), update(2), update(3), update(4), update(5)];
    for message in &history()[2..] {
        deliver(&mut app, message.clone());
    }
    count(&mut app, 4, 2);
    assert_eq!(unread_counts(&app, "ops"), (2, 0), "5 has replaced 4 since");

    // The first page has only one message to display, so the next is loaded at once.
    app.activate(1);
    let request = page_request(&mut app);
    let bounds = PageBounds {
        newer: Some(id(3)),
        ..PageBounds::default()
    };
    app.handle_query_result(QueryResult::History(
        request,
        history()[..3].to_vec(),
        bounds,
    ));
    assert_eq!(unread_counts(&app, "ops"), (2, 0));
    let request = page_request(&mut app);
    let rest = history()[3..].to_vec();
    app.handle_query_result(QueryResult::History(request, rest, PageBounds::default()));

    assert_eq!(entry_texts(&app), ["eve: hi", "eve: 5"]);
    let mut messages = app.active_mut().scrollback.messages_mut();
    assert!(messages.all(|message| message.missing_before == 0));
}

#[test]
fn update_of_a_message_that_is_not_loaded_is_counted_again() {
    let mut app = app_with_account();
    deliver(&mut app, message(1, "hi"));
    count(&mut app, 2, 2);
    deliver(&mut app, update(3));
    count(&mut app, 3, 2);
    deliver(&mut app, update(4));
    assert_eq!(unread_counts(&app, "ops"), (2, 0));
    assert!(!app.conversations.iter().any(|c| c.sync.stale));
}

#[test]
fn view_stays_when_its_last_message_is_replaced() {
    let mut app = app_in_ops();
    for message in [message(1, "a"), message(2, "b"), update(3), message(4, "c")] {
        deliver(&mut app, message);
    }
    let anchor = |app: &App, seq| ScrollPosition::Anchored {
        id: app.active().scrollback.find_message(id(seq)).unwrap().id,
        rows_below: 0,
    };
    app.active_mut().scroll = anchor(&app, 3);
    deliver(&mut app, update(5));
    assert_eq!(app.active().scroll, anchor(&app, 2));
}
