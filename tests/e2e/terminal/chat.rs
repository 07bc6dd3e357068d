//! Chatting in the terminal UI: channels, direct messages and slash commands.

use crate::terminal::support::{
    MEMBER_LIST_COLUMN, MESSAGES_COLUMN, MESSAGES_WIDTH, SIDEBAR_WIDTH, start_user, text_client,
    wait_for_conversation, wait_for_header, wait_for_sidebar_entry, wait_for_status,
};
use hubbub_tests::{Encoding, Hub, Terminal, hub, wait};

#[test]
fn users_and_script_chat_in_channel() {
    let hub = Hub::with(["--name", "alpha"]);
    let bob = start_user(&hub, "bob");
    let ann = Terminal::start(&hub, &["--name", "ann"]);
    wait_for_conversation(&ann, "(hub)");
    ann.type_line("/join #ops");
    wait_for_conversation(&ann, "ops");
    let mut build = text_client(&hub, "build");
    build.call("subscribe ops").ok();

    bob.type_line("is anybody here?");
    for terminal in [&ann, &bob] {
        terminal.wait_for_text("bob │ is anybody here?");
    }
    assert_eq!(build.line(), "[ops] bob: is anybody here?");
    ann.type_line("I am");
    bob.wait_for_text("ann │ I am");
    assert_eq!(build.line(), "[ops] ann: I am");
    build.call("publish ops build 512 failed").ok();
    for terminal in [&bob, &ann] {
        terminal.wait_for_text("build │ build 512 failed");
        for name in ["│ 3 members", "│ ann", "│ bob", "│ build"] {
            terminal.wait_for(name, |screen| {
                screen
                    .rows(MEMBER_LIST_COLUMN, SIDEBAR_WIDTH)
                    .any(|row| row.trim_end() == name)
                    .then_some(())
            });
        }
    }

    ann.type_line("/me sighs");
    bob.wait_for_text("* │ ann sighs");
    bob.type_line("//etc/passwd is a path");
    ann.wait_for_text("bob │ /etc/passwd is a path");

    bob.type_line("/part");
    wait_for_conversation(&bob, "(hub)");
    bob.wait_until_absent("2 ops");
    bob.type_line("nobody hears this");
    bob.wait_for_text("! │ not-subscribed: no recipient");
    bob.wait_for_input("› nobody hears this");
}

#[test]
fn direct_messages_open_conversations() {
    let hub = Hub::with(["--name", "alpha"]);
    let ann = start_user(&hub, "ann");
    let bob = start_user(&hub, "bob");
    let mut build = text_client(&hub, "build");
    build.call("msg bob disk is full").ok();
    // The third sidebar entry shows one unread message. The `!` marks it as needing attention.
    wait_for_sidebar_entry(&bob, 3, "@build 1!");
    ann.type_line("/msg bob psst");
    ann.wait_for_text("sent to bob");
    wait_for_sidebar_entry(&bob, 4, "@ann 1!");
    wait_for_sidebar_entry(&ann, 3, "@bob");

    ann.type_line("/query bob");
    wait_for_conversation(&ann, "@bob");
    ann.wait_for_text("ann │ psst");
    ann.type_line("are you there?");
    wait_for_sidebar_entry(&bob, 4, "@ann 2!");

    // Alt-A jumps to the next conversation with unread messages.
    bob.press("alt-a");
    wait_for_conversation(&bob, "@build");
    bob.wait_for_text("build │ disk is full");
    bob.press("alt-a");
    wait_for_conversation(&bob, "@ann");
    bob.wait_for_text("ann │ are you there?");
    wait_for_sidebar_entry(&bob, 4, "@ann");
    bob.type_line("yes");
    ann.wait_for_text("bob │ yes");
    bob.press("alt-a");
    wait_for_status(&bob, "no unread messages");
    bob.type_line("/msg build I know");
    assert_eq!(build.line(), "<bob> I know");

    bob.type_line("/query nobody-there hello?");
    wait_for_conversation(&bob, "@nobody-there");
    bob.wait_for_text("! │ no-such-client");
    bob.type_line("/part");
    bob.wait_for("the conversation to leave the sidebar", |screen| {
        (!screen
            .rows(0, SIDEBAR_WIDTH)
            .any(|row| row.contains("nobody-there")))
        .then_some(())
    });
}

#[test]
fn name_and_topic_changes_reach_other_users() {
    let hub = hub::builder()
        .allow_remote_clients()
        .args(["--name", "alpha"])
        .start();
    let ann = start_user(&hub, "ann");
    let bob = start_user(&hub, "bob");
    wait_for_status(&bob, " bob@alpha · ");
    bob.type_line("/nick robert");
    wait_for_status(&bob, " robert@alpha · ");
    bob.type_line("it is still me");
    ann.wait_for_text("robert │ it is still me");
    ann.wait_for("the new name in the member list", |screen| {
        screen
            .rows(MEMBER_LIST_COLUMN, SIDEBAR_WIDTH)
            .any(|row| row.trim_end() == "│ robert")
            .then_some(())
    });

    ann.type_line("/topic ops deploys on Friday");
    for terminal in [&ann, &bob] {
        wait_for_header(terminal, " ops deploys on Friday");
    }
    bob.type_line("/topic");
    bob.wait_for_text("topic of ops: deploys on Friday (set by ann)");

    // A name that is in use is rejected, and the current name stays.
    let _eve = hub.remote_client(Encoding::Text, "eve");
    bob.type_line("/nick eve");
    bob.wait_for_text("! │ name-taken");
    wait_for_status(&bob, " robert@alpha · ");
}

#[test]
fn direct_message_reaches_every_terminal_of_user() {
    let hub = Hub::with(["--name", "alpha"]);
    let bob = start_user(&hub, "bob");
    let ann_terminals = [start_user(&hub, "ann"), start_user(&hub, "ann")];
    bob.type_line("/msg ann are you there?");
    for ann in &ann_terminals {
        wait_for_sidebar_entry(ann, 3, "@bob 1!");
        ann.press("alt-3");
        ann.wait_for_text("bob │ are you there?");
    }
    bob.press("alt-2");
    bob.type_line("anybody else?");
    // Both of Ann's terminals count as one member and show her messages.
    bob.wait_for_text("2 members");
    ann_terminals[0].press("alt-2");
    ann_terminals[0].type_line("only me");
    ann_terminals[1].press("alt-2");
    for terminal in [&ann_terminals[0], &ann_terminals[1], &bob] {
        terminal.wait_for_text("ann │ only me");
    }
    bob.type_line("/whois ann");
    bob.wait_for_text("connections: 2");
}

#[test]
fn command_replies_appear_in_current_conversation() {
    let hub = Hub::with(["--name", "alpha"]);
    let bob = start_user(&hub, "bob");
    let mut eve = text_client(&hub, "eve");
    eve.call("subscribe ops dev").ok();
    eve.call("welcome gone fishing").ok();
    let mut upper = hub.named(Encoding::Json, "upper");
    upper.call("serve upper makes it large").ok();
    eve.call("publish ops hello").ok();
    bob.wait_for_text("eve │ hello");
    for (line, expected) in [
        ("/whois eve", "gone fishing"),
        ("/who", "2 clients"),
        ("/names dev", "1 client"),
        ("/list", "2 channels"),
        ("/history 5", "1 message"),
        ("/servers", "1 server"),
        ("/clients", "3 clients"),
        ("/services", "upper providers=1"),
        ("/reverse abc", "* │ cba"),
        ("/welcome be right back", "be right back"),
        ("/ping", "pong"),
        ("/topic dev", "dev"),
        ("/whois nobody", "! │ no-such-client"),
        // The suggestion "did you mean /join?" wraps after its first word.
        ("/jion dev", "you mean /join?"),
        ("/serach x", "you mean"),
    ] {
        bob.type_line("/clear");
        bob.wait_for("an empty conversation", |screen| {
            (!screen
                .rows(MESSAGES_COLUMN, MESSAGES_WIDTH)
                .any(|row| row.contains("│ ")))
            .then_some(())
        });
        bob.type_line(line);
        bob.wait_for_text(expected);
        bob.wait_for_input("›");
    }

    bob.type_line("/help");
    bob.wait_for_text("/ack [KEY] · acknowledge the open alert");
    bob.wait_for_text("/name /clients /servers");
    bob.type_line("/help admin");
    bob.wait_for_text("same as drain");
    bob.type_line("/help keys");
    bob.wait_for_text("/keys: show the key bindings");
    bob.type_line("/help join");
    bob.wait_for_text("subscribe");

    bob.type_line("/call upper some words");
    let request = upper.event();
    let id = request
        .get("request_id")
        .as_str()
        .expect("a request has an ID")
        .to_owned();
    upper.call(&format!("respond {id} SOME WORDS")).ok();
    bob.wait_for_text("SOME WORDS");
}

#[test]
fn user_responds_to_service_request() {
    let hub = Hub::start();
    let bob = start_user(&hub, "bob");
    bob.type_line("/serve approve says yes or no");
    bob.wait_for_text("serving approve");
    let mut eve = hub.named(Encoding::Json, "eve");
    eve.send("request approve deploy 512?");
    wait_for_sidebar_entry(&bob, 1, "(hub) 1!");
    bob.press("alt-1");
    bob.wait_for_text("request from eve to approve: deploy 512?");
    let screen = bob.wait_for_text("reply with /respond ");
    let request_id = screen
        .split("/respond ")
        .nth(1)
        .and_then(|rest| rest.split(' ').next())
        .unwrap();
    bob.type_line(&format!("/respond {request_id} go on"));
    assert!(
        eve.reply("request approve")
            .json()
            .to_string()
            .contains("go on")
    );
}

#[test]
fn quit_restores_terminal_and_disconnects() {
    let hub = Hub::start();
    let default_modes = hubbub_tests::terminal::Modes::default();
    for command in ["/quit", "/exit"] {
        let bob = start_user(&hub, "bob");
        assert_ne!(bob.modes(), default_modes);
        bob.type_line(command);
        assert_eq!(bob.exit_code(), 0);
        bob.assert_restored();
        bob.wait_until_absent("ops");
    }
    let mut eve = text_client(&hub, "eve");
    wait::until("the terminals to disconnect", || {
        (eve.call("clients").rows().len() == 1).then_some(())
    });
}
