//! Tests for wildcard conversations, which are replayed instead of paged.

use super::sync::{answer_counts, id, message};
use super::*;
use crate::full::model::entry::id_before;
use hubbub_client::{Message, MessageId};

/// Answers the counts of `ops.>`, and of the private channel `ops.hr`.
fn count(app: &mut App, read: u64, last: u64, revision: u64) {
    let row = |channel: &str, last: u64| {
        json!({
            "channel": channel, "notify": "mentions", "read": id(read), "last": id(last),
            "unread": last - read, "mentions": 0, "revision": revision,
            "private": channel == "ops.hr",
        })
    };
    answer_counts(
        app,
        json!([row("ops.>", last), row("ops.hr", read)]),
        |_| {},
    );
}

/// Opens `ops.>`, which was read up to message 2.
fn open_pattern(last: u64) -> App {
    let mut app = new_app("");
    app.identity.account = Some("bob".into());
    app.set_has_feeds(true);
    app.sync_channels(&["ops.>", "ops.hr"].map(|name| Pattern::parse(name).unwrap()));
    count(&mut app, 2, last, 0);
    app.activate(1);
    app
}

fn message_in(channel: &str, seq: u64) -> Message {
    Message {
        channel: channel.into(),
        ..message(seq, &seq.to_string())
    }
}

/// Returns the start and the serial number of the requested replay, if any.
fn take_replay(app: &mut App) -> Option<(MessageId, u64)> {
    let replays = app
        .take_effects()
        .into_iter()
        .filter_map(|effect| match effect {
            UiEffect::Query(HubQuery::History(_)) => panic!("a pattern cannot be paged"),
            UiEffect::Replay { since, serial, .. } => Some((since, serial)),
            _ => None,
        });
    Vec::from_iter(replays).pop()
}

#[test]
fn pattern_is_replayed_without_private_channels_and_again_after_amendments() {
    let mut app = open_pattern(4);
    let (_, outdated) = take_replay(&mut app).unwrap();
    app.handle_incoming(StreamItem::Event(Event::Amended(message_in("ops.db", 3))));
    let (since, serial) = take_replay(&mut app).unwrap();
    assert_eq!(since, id(2));
    app.handle_replayed(outdated, Ok(vec![message_in("ops.db", 1)]));
    let messages = [("ops.db", 3), ("ops.web", 4), ("ops.hr", 5)];
    app.handle_replayed(
        serial,
        Ok(messages.map(|(c, seq)| message_in(c, seq)).into()),
    );
    app.handle_incoming(StreamItem::Message(message_in("ops.hr", 6)));
    assert_eq!(entry_texts(&app), ["eve: 3", "eve: 4"]);
    assert_eq!(unread_counts(&app, "ops.>"), (2, 0));
    assert!(app.mark_frame_read());

    app.sync.busy = false;
    app.resync();
    count(&mut app, 4, 4, 1);
    assert_eq!(entry_texts(&app), [""; 0]);
    assert_eq!(take_replay(&mut app).unwrap().0, id_before(id(3)));
}

#[test]
fn pattern_with_too_many_unread_messages_shows_a_gap_and_becomes_read() {
    let mut app = open_pattern(2_003);
    press(&mut app, "ctrl-home page-up");
    assert_eq!(take_replay(&mut app), None);
    assert!(entry_texts(&app)[0].starts_with("* 2001 earlier unread messages not shown"));
    assert_eq!(unread_counts(&app, "ops.>"), (0, 0));
}

#[test]
fn pattern_stays_unread_until_its_messages_are_replayed() {
    let reopen = |app: &mut App| {
        app.activate(0);
        app.activate(1);
        take_replay(app).unwrap()
    };

    // The counts arrive only after the conversation was opened, as they do after a failure.
    let mut app = open_pattern(2);
    app.resync();
    count(&mut app, 2, 4, 0);
    assert!(!app.mark_frame_read());

    let (_, serial) = reopen(&mut app);
    app.handle_replayed(serial, Err("database error".into()));
    assert_eq!(entry_texts(&app), ["* history unavailable: database error"]);
    assert!(!app.mark_frame_read() && app.active().sync.stale);
    assert_eq!((take_replay(&mut app), app.active().unread), (None, 2));

    // Message 3 has expired, and only another subscription receives message 5.
    let (since, serial) = reopen(&mut app);
    assert_eq!(since, id(2));
    app.handle_incoming(StreamItem::Message(message_in("ops.db", 5)));
    app.handle_replayed(serial, Ok(vec![message_in("ops.db", 4)]));
    let texts = entry_texts(&app);
    assert!(texts[0].starts_with("* 1 earlier unread message not shown"));
    assert_eq!(texts[1..], ["eve: 4", "eve: 5"]);
    assert!(app.mark_frame_read());
}
