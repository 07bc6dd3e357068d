//! Tests for direct conversations, including users with the same name on different servers.

use super::*;
use crate::session::SentDirect;

fn sent(to: &str, text: &str) -> Option<SentDirect> {
    Some(SentDirect {
        to: to.into(),
        text: text.into(),
        channel: None,
    })
}

#[test]
fn direct_conversation_follows_user_across_servers() {
    let mut app = app_in_ops();
    set_live_servers(&mut app, &["alpha", "beta", "gamma"]);
    receive_direct(&mut app, "eve", "beta-1234ab", "psst");
    assert_eq!(conversation_names(&app), ["(hub)", "ops", "dev", "eve"]);
    assert_eq!(unread_counts(&app, "eve"), (1, 1));
    press(&mut app, "alt-a");
    type_text(&mut app, "yes?");
    press(&mut app, "enter");
    assert_eq!(
        submitted_lines(&mut app),
        [("yes?".into(), user("eve@beta"))],
        "the reply goes to the sender's server"
    );
    let sent_direct = sent("eve@beta", "yes?");
    let source = app.active().kind.clone();
    app.handle_line_result(
        &source,
        "yes?",
        LineResult {
            sent_direct,
            ..LineResult::default()
        },
    );
    set_live_servers(&mut app, &["alpha", "gamma"]);
    receive_direct(&mut app, "eve", "gamma-5678cd", "I moved");
    assert_eq!(
        entry_texts(&app),
        [
            "eve: psst",
            "bob: yes?",
            "* eve is now on gamma",
            "eve: I moved"
        ]
    );
    assert_eq!(app.active().target(), user("eve@gamma"));
    type_text(&mut app, "/msg eve hi");
    press(&mut app, "enter");
    assert_eq!(
        submitted_lines(&mut app)[0].0,
        "/msg eve@gamma hi",
        "@SERVER is appended to the recipient's name"
    );
    app.close_direct("eve");
    assert_eq!(conversation_names(&app), ["(hub)", "ops", "dev"]);
}

#[test]
fn draft_never_reaches_other_user_with_same_name() {
    let mut app = app_in_ops();
    set_live_servers(&mut app, &["alpha", "beta", "gamma"]);
    receive_direct(&mut app, "eve", "beta-1234ab", "I am eve");
    app.activate_target(&Addressee::User("eve@beta".into()));
    type_text(&mut app, "my secret is");
    receive_direct(&mut app, "Eve", "gamma-1234ab", "so am I");
    assert_eq!(
        conversation_names(&app),
        ["(hub)", "ops", "dev", "eve", "Eve@gamma"]
    );
    // A conversation with a draft stays bound to its server, even if that server is dead.
    set_live_servers(&mut app, &["alpha", "gamma", "delta"]);
    receive_direct(&mut app, "eve", "delta-1234ab", "me too");
    press(&mut app, "enter");
    assert_eq!(
        submitted_lines(&mut app),
        [("my secret is".into(), user("eve@beta"))]
    );
    assert_eq!(
        conversation_names(&app)[3..],
        ["eve", "Eve@gamma", "eve@delta"]
    );
    receive_direct(&mut app, "eve", "gamma-1234ab", "hm");
    assert_eq!(unread_counts(&app, "Eve@gamma"), (2, 2));
}

#[test]
fn anonymous_senders_share_one_saved_conversation() {
    let mut app = app_in_ops();
    for (n, server) in ["alpha", "beta", "beta", "gamma"].into_iter().enumerate() {
        receive_direct(
            &mut app,
            &format!("anon-00000{n}"),
            &format!("{server}-1234ab"),
            &format!("backup {n} done"),
        );
    }
    receive_direct(&mut app, "anon-y", "beta-1234ab", "I chose that name");
    assert_eq!(
        conversation_names(&app),
        ["(hub)", "ops", "dev", "(anonymous)", "anon-y"]
    );
    assert_eq!(unread_counts(&app, "(anonymous)"), (4, 4));
    press(&mut app, "alt-4");
    let expected_texts = [0, 1, 2, 3].map(|n| format!("anon-00000{n}: backup {n} done"));
    assert_eq!(entry_texts(&app), expected_texts);
    type_text(&mut app, "thanks");
    press(&mut app, "enter");
    assert_eq!(
        submitted_lines(&mut app),
        [],
        "there is no single recipient"
    );
    assert_eq!(app.active().draft.text(), "thanks");
    assert!(app.flash.as_ref().unwrap().0.contains("/msg NAME TEXT"));

    // Replying to an anonymous sender creates a separate conversation, which is not saved.
    let sent_direct = sent("anon-000002@beta", "thanks");
    app.handle_line_result(
        &ConversationKind::Hub,
        "/msg anon-000002@beta thanks",
        LineResult {
            sent_direct,
            ..LineResult::default()
        },
    );
    receive_direct(&mut app, "anon-000002", "beta-1234ab", "you are welcome");
    assert_eq!(unread_counts(&app, "anon-000002"), (1, 1));

    let saved = app.saved_state();
    assert_eq!(saved.users, [] as [&str; 0]);
    let mut restored = new_app("");
    restored.restore_anonymous(&saved.anonymous);
    restored.restore(&saved);
    restored.activate_initial(&[saved.active.unwrap()]);
    assert_eq!(
        (conversation_names(&restored), entry_texts(&restored)),
        (vec!["(hub)", "(anonymous)"], expected_texts.to_vec())
    );
    assert_eq!(restored.saved_state().anonymous, saved.anonymous);
    type_text(&mut restored, "/part");
    press(&mut restored, "enter");
    assert_eq!(conversation_names(&restored), ["(hub)"]);
}

#[test]
fn message_to_disconnected_user_is_not_rerouted() {
    let mut app = app_in_ops();
    receive_direct(&mut app, "eve", "beta-1234ab", "psst");
    app.activate_target(&Addressee::User("eve@beta".into()));
    type_text(&mut app, "still there?");
    press(&mut app, "enter");
    app.take_effects();
    let failures = vec!["no-such-client: eve@beta is not connected".to_owned()];
    let source = app.active().kind.clone();
    app.handle_line_result(
        &source,
        "still there?",
        LineResult {
            failures,
            ..LineResult::default()
        },
    );
    assert_eq!(submitted_lines(&mut app), []);
    assert_eq!(
        entry_texts(&app)[1..],
        [
            "! no-such-client: eve@beta is not connected; not sent: still there?",
            "* if eve has moved to another server, type /query eve"
        ]
    );
    assert_eq!(
        app.active().draft.text(),
        "still there?",
        "the draft is restored"
    );
    // Opening the conversation without `@SERVER` looks up the user's server again.
    app.activate_target(&Addressee::User("eve".into()));
    assert!(
        app.take_effects()
            .contains(&UiEffect::Query(HubQuery::UserServer("eve".into())))
    );
    app.handle_query_result(QueryResult::UserServer("eve".into(), Some("gamma".into())));
    assert_eq!(app.active().target(), user("eve@gamma"));
}

#[test]
fn flood_of_senders_does_not_evict_opened_conversation() {
    let mut app = app_in_ops();
    receive_direct(&mut app, "boss", "beta-1234ab", "call me");
    app.activate_target(&Addressee::User("boss@beta".into()));
    type_text(&mut app, "unfinished draft");
    press(&mut app, "alt-2");
    for n in 0..600 {
        receive_direct(&mut app, &format!("p{n}"), "beta-1234ab", "buy");
    }
    // Three conversations (the hub and two channels), plus the maximum of 500 direct conversations.
    assert_eq!(app.conversations.len(), 3 + 500);
    let boss = app.find_direct("boss@beta").unwrap();
    assert_eq!(app.conversations[boss].draft.text(), "unfinished draft");
    assert!(
        app.conversations[0].mentions >= 100,
        "messages beyond the limit are displayed in the hub conversation"
    );
    assert_eq!(
        app.saved_state().users,
        ["boss@beta"],
        "only conversations that the user opened are saved"
    );
}

#[test]
fn total_scrollback_size_is_bounded() {
    let mut app = app_in_ops();
    receive(&mut app, "ops", "eve", json!("not evicted"));
    let text = "x".repeat(1 << 20);
    for n in 0..600 {
        receive_direct(&mut app, &format!("p{n}"), "beta-1234ab", &text);
        if n % 20 == 0 {
            app.tick();
        }
    }
    app.tick();
    let total_bytes: usize = app.conversations.iter().map(|c| c.scrollback.bytes()).sum();
    assert!(
        total_bytes <= 128 << 20 && app.conversations.len() <= 3 + 500,
        "{total_bytes} {}",
        app.conversations.len()
    );
    assert_eq!(entry_texts(&app), ["eve: not evicted"]);
}

#[test]
fn conversation_with_the_hub_has_its_display_name() {
    let mut app = app_in_ops();
    receive_direct(&mut app, "$hub", "alpha-1234ab", "welcome");
    assert_eq!(app.conversations[3].title(), "Hubbub");
}
