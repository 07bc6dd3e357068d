//! Tests for the state that is shared with the hub, in orders of events that are hard to provoke
//! with a real one, and for the switcher's directory.

use super::*;
use crate::full::app::PageRequest;
use crate::full::model::paging::{PageBounds, PageSpec};
use hubbub_client::conversation::ConversationChange;
use hubbub_client::{Message, MessageId};
use hubbub_shared::message::id::Position;
use serde_json::{Value, from_value};

pub(super) fn id(seq: u64) -> MessageId {
    MessageId::durable(Position::new(10 * seq))
}

pub(super) fn message(seq: u64, text: &str) -> Message {
    let message = json!({
        "channel": "ops", "from": "eve", "seq": seq, "origin": "db", "at": "", "id": id(seq),
        "data": text,
    });
    from_value(message).unwrap()
}

pub(super) fn take_queries(app: &mut App) -> Vec<HubQuery> {
    let query = |effect| match effect {
        UiEffect::Query(query) => Some(query),
        _ => None,
    };
    app.take_effects().into_iter().filter_map(query).collect()
}

/// Lets a second pass, and answers the request for counts that is then due.
pub(super) fn answer_counts(
    app: &mut App,
    conversations: Value,
    before_reply: impl FnOnce(&mut App),
) {
    app.set_now(app.now() + 1_000);
    let request = take_queries(app).into_iter().find_map(|query| match query {
        HubQuery::Counts(request) => Some(request),
        _ => None,
    });
    before_reply(app);
    let reply = json!({ "conversations": conversations, "changes": "$account.bob~1" });
    app.handle_query_result(QueryResult::Counts(
        request.unwrap(),
        from_value(reply).unwrap(),
    ));
}

fn ops(read: u64, last: u64, revision: u64) -> Value {
    json!([{
        "channel": "ops", "notify": "mentions", "read": id(read), "last": id(last),
        "unread": last - read, "mentions": 1, "revision": revision,
    }])
}

pub(super) fn page_request(app: &mut App) -> PageRequest {
    let request = take_queries(app).into_iter().find_map(|query| match query {
        HubQuery::History(request) => Some(request),
        _ => None,
    });
    request.unwrap()
}

fn answer_page(app: &mut App, request: PageRequest, seqs: std::ops::Range<u64>, has_newer: bool) {
    let bounds = PageBounds {
        newer: has_newer.then(|| id(seqs.end - 1)),
        ..PageBounds::default()
    };
    let messages = seqs.map(|seq| message(seq, &seq.to_string())).collect();
    app.handle_query_result(QueryResult::History(request, messages, bounds));
}

pub(super) fn app_with_account() -> App {
    let mut app = new_app("");
    app.identity.account = Some("bob".into());
    app.set_has_feeds(true);
    app.sync_channels(&[Pattern::parse("ops").unwrap()]);
    app
}

#[test]
fn counts_stay_exact_while_messages_race_with_replies() {
    let mut app = app_with_account();
    let live =
        |app: &mut App, seq, text| app.handle_incoming(StreamItem::Message(message(seq, text)));
    answer_counts(&mut app, ops(2, 100, 0), |app| {
        live(app, 99, "counted by the hub");
        live(app, 101, "@bob too late for the hub's count");
    });
    live(
        &mut app,
        100,
        "counted by the hub, and delivered after its reply",
    );
    assert_eq!(unread_counts(&app, "ops"), (99, 2));

    // Only what has been on the screen is read.
    app.activate(1);
    let request = page_request(&mut app);
    assert_eq!(request.page, PageSpec::Around(id(2)));
    answer_page(&mut app, request, 1..21, true);
    let bottom = app.active().scrollback.find_message(id(8)).unwrap().id;
    app.last_frame.row_entries = vec![Some(bottom)];
    assert!(app.mark_frame_read());
    assert_eq!(unread_counts(&app, "ops"), (93, 2));
    app.tick();
    assert!(take_queries(&mut app).contains(&HubQuery::MarkRead("ops".into(), id(8))));

    // A message that arrives while the last page is in flight follows that page.
    press(&mut app, "page-down");
    let request = page_request(&mut app);
    live(&mut app, 102, "102");
    answer_page(&mut app, request, 21..102, false);
    let expected: Vec<String> = (1..=102).map(|seq| format!("eve: {seq}")).collect();
    assert_eq!(entry_texts(&app), expected);

    let channel = "ops".into();
    let read = id(102);
    app.handle_incoming(StreamItem::Change(ConversationChange::Read {
        channel,
        read,
    }));
    assert_eq!(unread_counts(&app, "ops"), (0, 0));
}

#[test]
fn silence_is_shown_in_the_conversations_that_it_covers() {
    let mut app = app_in_ops();
    for (channel, until) in [
        ("web", None),
        (">", Some("2027-01-09T02:00:00Z")),
        ("ops", None),
    ] {
        let change = json!({
            "change": "silence", "channel": channel, "by": "ann", "reason": "upgrade",
            "since": "2027-01-08T22:00:00Z", "until": until,
        });
        app.handle_incoming(StreamItem::Change(from_value(change).unwrap()));
    }
    let texts = entry_texts(&app);
    assert_eq!(texts.len(), 2, "{texts:?}");
    assert!(
        texts[0].ends_with("ann silenced > from Fri 8 Jan 22:00 until Sat 9 Jan 02:00: upgrade")
    );
    assert!(texts[1].ends_with("ann lifted the silence of ops from Fri 8 Jan 22:00: upgrade"));
}

#[test]
fn first_message_is_unread_even_if_the_first_count_overtakes_it() {
    let mut app = new_app("");
    app.sync_channels(&[Pattern::parse("ops").unwrap()]);
    answer_counts(&mut app, ops(5, 5, 0), |_| {});
    app.handle_incoming(StreamItem::Message(message(5, "hello")));
    assert_eq!(unread_counts(&app, "ops"), (1, 0));
}

#[test]
fn messages_watched_before_the_first_count_are_not_a_backlog() {
    let mut app = app_with_account();
    app.activate(1);
    answer_counts(&mut app, ops(2, 3, 0), |app| {
        app.handle_incoming(StreamItem::Message(message(3, "@bob")));
    });
    assert_eq!(page_request(&mut app).page, PageSpec::Latest);
    assert_eq!(unread_counts(&app, "ops"), (0, 0));
}

#[test]
fn deleted_text_survives_neither_in_a_late_page_nor_a_reconnect() {
    let mut app = app_with_account();
    answer_counts(&mut app, ops(2, 2, 0), |_| {});
    app.activate(1);
    let outdated = page_request(&mut app);
    app.handle_incoming(StreamItem::Event(Event::Amended(message(2, ""))));
    answer_page(&mut app, outdated, 1..3, false);
    assert_eq!(entry_texts(&app), [""; 0]);
    let request = page_request(&mut app);
    answer_page(&mut app, request, 1..2, false);
    assert_eq!(entry_texts(&app), ["eve: 1"]);

    let mut app = app_with_account();
    answer_counts(&mut app, ops(2, 2, 0), |_| {});
    app.activate(1);
    let request = page_request(&mut app);
    answer_page(&mut app, request, 1..3, false);
    for (revision, is_kept) in [(0, true), (1, false)] {
        app.resync();
        answer_counts(&mut app, ops(2, 2, revision), |_| {});
        assert_eq!(entry_texts(&app).len() == 2, is_kept);
    }
    assert_eq!(page_request(&mut app).page, PageSpec::Latest);
}

#[test]
fn messages_of_a_deleted_channel_disappear() {
    let mut app = app_with_account();
    answer_counts(&mut app, ops(2, 2, 0), |_| {});
    app.activate(1);
    let request = page_request(&mut app);
    answer_page(&mut app, request, 1..3, false);

    let notice = json!({ "code": "deleted", "channel": "ops", "message": "ops was deleted" });
    app.handle_incoming(StreamItem::Event(Event::Notice(
        from_value(notice).unwrap(),
    )));
    answer_counts(&mut app, ops(2, 2, 1), |_| {});
    assert!(
        entry_texts(&app)
            .iter()
            .all(|text| !text.starts_with("eve:"))
    );
}

#[test]
fn only_a_real_tombstone_counts_as_deleted() {
    let mut app = app_in_ops();
    receive_notification(&mut app, json!({ "deleted-by": "admin" }));
    assert_eq!(unread_counts(&app, "dev"), (1, 0));
    app.activate(2);
    assert_eq!(entry_texts(&app), ["eve: disk full"]);
}

#[test]
fn deleted_text_survives_neither_in_search_results_nor_in_command_output() {
    let mut app = app_with_account();
    answer_counts(&mut app, ops(2, 2, 0), |_| {});
    let take_search = |app: &mut App| {
        let serial = take_queries(app).into_iter().find_map(|query| match query {
            HubQuery::Search(serial, _) => Some(serial),
            _ => None,
        });
        serial.unwrap()
    };
    let answer = |app: &mut App, serial| {
        let page = from_value(json!({ "messages": [message(2, "s3cret")] })).unwrap();
        app.handle_query_result(QueryResult::Search(serial, page));
        matches!(&app.mode, Mode::Results(results) if results.hits.len() == 1)
    };
    app.send("/search s3cret".into());
    let closed = take_search(&mut app);
    press(&mut app, "esc");
    app.send("/search".into());
    let outdated = take_search(&mut app);
    assert!(!answer(&mut app, closed));
    let elsewhere = Message {
        channel: "dev".into(),
        ..message(2, "")
    };
    app.handle_incoming(StreamItem::Event(Event::Amended(elsewhere)));
    assert!(!answer(&mut app, outdated));
    let current = take_search(&mut app);
    assert!(answer(&mut app, current));

    for line in ["/history ops", "/who ops"] {
        let result = LineResult {
            output: format!("row\nok {line}"),
            ..LineResult::default()
        };
        app.handle_line_result(&ConversationKind::Hub, line, result);
    }
    app.resync();
    answer_counts(&mut app, ops(2, 2, 1), |_| {});
    assert_eq!(entry_texts(&app), ["/who ops\nrow"]);
}

#[test]
fn rejected_read_marker_is_sent_again_only_after_a_delay() {
    let mut app = app_with_account();
    answer_counts(&mut app, ops(2, 3, 0), |_| {});
    app.conversations[1].mark_read();
    let query = HubQuery::MarkRead("ops".into(), id(3));
    app.handle_query_result(QueryResult::Failed(query.clone(), Some("no".into())));
    answer_counts(&mut app, ops(2, 3, 0), |_| {});
    for (ms, is_sent) in [(8_000, false), (1_000, true)] {
        advance_clock(&mut app, ms);
        assert_eq!(take_queries(&mut app).contains(&query), is_sent);
    }
}

#[test]
fn switcher_collapses_machine_channels_and_creates_only_on_request() {
    let mut app = app_with_account();
    let channel = |name: String, followers: u64| {
        let info = json!({
            "name": name, "topic": "", "subscribers": 0, "messages": 0, "created_at": "2027-01-01T00:00:00.000Z",
            "followers": followers,
        });
        from_value(info).unwrap()
    };
    let sensors = (0..4_000).map(|n| channel(format!("home.room{}.t{n}", n % 2), 0));
    let channels = sensors.chain([channel("team".into(), 3), channel("carol".into(), 0)]);
    app.handle_query_result(QueryResult::Channels(channels.collect()));
    let carol = json!([{ "name": "carol", "display_name": "Карол", "online": false }]);
    app.handle_query_result(QueryResult::People(from_value(carol).unwrap()));
    let rows = |app: &App| match &app.mode {
        Mode::Switcher(switcher) => {
            let rows = switcher.rows().iter();
            rows.map(|row| format!("{}: {}", row.title, row.about))
                .collect::<Vec<_>>()
        }
        _ => panic!("expected the switcher"),
    };

    press(&mut app, "ctrl-k up enter");
    assert_eq!(
        rows(&app)[2..],
        [
            "team: join channel",
            "@carol (Карол): person, offline",
            "carol: join channel",
            "▾ home: 4000 channels",
            "  ▸ home.room0: 2000 channels",
            "  ▸ home.room1: 2000 channels",
        ]
    );

    type_text(&mut app, "carl0");
    press(&mut app, "enter");
    assert_eq!(submitted_lines(&mut app), []);
    assert_eq!(rows(&app)[0], "+ carl0: create a public channel");
    press(&mut app, "down enter");
    assert_eq!(submitted_lines(&mut app)[0].0, "/join carl0");

    press(&mut app, "ctrl-k");
    type_text(&mut app, "carol");
    press(&mut app, "enter");
    assert_eq!(app.active().label(), "@carol");
}
