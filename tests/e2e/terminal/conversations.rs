//! Conversations that the hub stores: unread counts, scrollback, search, amendments and people.

use crate::terminal::support::{
    BuilderExt, home_with_config, ops_terminal, wait_for_conversation, wait_for_header,
    wait_for_sidebar_entry, wait_for_status,
};
use hubbub_tests::client::brokers::Connect;
use hubbub_tests::terminal::Builder;
use hubbub_tests::{Client, Encoding, Hub, Program, Terminal, wait};
use serde_json::{Value, json};

/// Creates an account, of which the first must be an admin. Returns a connection of that account,
/// and a token for it.
fn add_account(hub: &Hub, name: &str, role: &str) -> (Client, String) {
    let mut operator = hub.operator();
    operator
        .call(&format!("account add {name} role={role} can=read-write=>"))
        .ok();
    let reply = operator.call(&format!("token create {name}"));
    let token = reply.json()["token"].as_str().unwrap().to_owned();
    let mut client = hub.client(Encoding::Json);
    client
        .call_json(json!({"op": "hello", "token": token}))
        .ok();
    (client, token)
}

fn terminal_of(hub: &Hub, token: &str) -> Builder {
    Terminal::builder().hub(hub).env("HUBBUB_TOKEN", token)
}

/// Publishes `line 1.` to `line COUNT.` to `ops`. The one in the middle mentions `bob`.
fn publish_lines(client: &mut Client, count: usize) {
    for n in 1..=count {
        let mention = if n == count / 2 { " @bob" } else { "" };
        client.send(&format!("publish ops line {n}.{mention}"));
    }
    for _ in 0..count {
        client.reply("publish").ok();
    }
}

/// Waits until the hub lists the account's conversation `ops` with `value` under `key`.
#[track_caller]
fn wait_for_ops(client: &mut Client, key: &str, value: Value) {
    wait::until(&format!("{key} to be {value}"), || {
        (client.call("conversations ops").json()["conversations"][0][key] == value).then_some(())
    });
}

/// Presses `key` until `text` is on the screen.
#[track_caller]
fn press_until(terminal: &Terminal, key: &str, text: &str) {
    wait::until(text, || {
        terminal.press(key);
        terminal.screen().contains(text).then_some(())
    });
}

fn quit(terminal: &Terminal) {
    terminal.type_line("/quit");
    assert_eq!(terminal.exit_code(), 0);
}

#[test]
fn new_device_opens_in_a_channel_and_shows_the_current_state_of_alerts() {
    let hub = Hub::start();
    let (mut ann, token) = add_account(&hub, "ann", "admin");
    ann.call("conversation add ops").ok();
    ann.call("monitor add ops every=1s grace=1s").ok();
    let terminal = terminal_of(&hub, &token).start();
    wait_for_conversation(&terminal, "ops");
    terminal.wait_for_text("Hubbub │ [alert heartbeat open]");
    quit(&terminal);

    ann.call("alert ack ops").ok();
    let terminal = terminal_of(&hub, &token).start();
    terminal.wait_for_text("Hubbub │ [alert heartbeat acked]");
    let screen = terminal.screen();
    assert!(!screen.contains("[alert heartbeat open]"), "{screen}");
}

#[test]
fn device_keeps_exact_counts_and_pages_through_history() {
    let hub = Hub::start();
    let home = home_with_config("scrollback = 100");
    let start = || ops_terminal(&hub, "bob").home(home.path());
    let mut eve = hub.named(Encoding::Json, "eve");
    let bob = start().start_in_ops();
    eve.call("publish ops before the weekend").ok();
    bob.wait_for_text("before the weekend");
    quit(&bob);

    publish_lines(&mut eve, 150);
    Connect::default()
        .connect(&hub)
        .publish("temp", "21.5", true);
    let bob = start().args(["--join", "temp"]).start();
    wait_for_header(&bob, " temp retained: 21.5");
    wait_for_sidebar_entry(&bob, 2, "ops 150 1!");

    bob.press("alt-2");
    bob.wait_for_text("unread messages, press End");
    let rows = ["before the weekend", "─ new ─", "line 1."].map(|text| bob.row_of(text));
    assert!(rows.is_sorted(), "{}", bob.screen());
    press_until(&bob, "page-down", "line 150.");
    wait_for_sidebar_entry(&bob, 2, "ops");
    // The scrollback is too small for all messages, so the first ones are loaded again.
    press_until(&bob, "page-up", "before the weekend");

    bob.type_line("/search from=eve line 75");
    bob.wait_for_text("1 result");
    bob.press("enter");
    bob.wait_for_text("│ line 76.");
}

#[test]
fn pattern_loads_its_unread_messages_and_stays_subscribed() {
    let hub = Hub::start();
    let (mut phone, token) = add_account(&hub, "bob", "admin");
    phone.call("conversation add builds.>").ok();
    phone.call("publish builds.web first").ok();
    phone.call("publish builds.db second").ok();

    let bob = terminal_of(&hub, &token).start();
    bob.wait_for_text("2 builds.>");
    bob.press("alt-2");
    bob.wait_for_text("first");
    bob.wait_for_text("second");
    let progress = json!({"op": "publish", "channel": "builds.db", "data": "10%\rthird\r"});
    phone.call_json(progress).ok();
    bob.wait_for_text("[builds.db] third ");
    wait::until("the pattern to be read", || {
        (phone.call("conversations").json()["conversations"][0]["unread"] == 0).then_some(())
    });
    assert_eq!(bob.screen().matches("third").count(), 1);

    bob.type_line("/invite create");
    bob.wait_for_text("warning: the link works only on this");
}

#[test]
fn account_shares_list_markers_and_levels_with_other_devices() {
    let hub = Hub::start();
    let home = home_with_config("");
    let anonymous = ops_terminal(&hub, "bob").home(home.path()).start_in_ops();
    anonymous.type_line("/notify all");
    wait_for_status(&anonymous, "notifications for ops: All messages");
    quit(&anonymous);

    // The first session with an account imports the device's list.
    let (mut eve, _) = add_account(&hub, "eve", "admin");
    let (mut phone, token) = add_account(&hub, "bob", "user");
    let start = || terminal_of(&hub, &token).home(home.path()).start();
    let bob = start();
    wait_for_ops(&mut phone, "notify", json!("all"));
    eve.call("private create leads bob").ok();
    bob.wait_for_text("3 🔒leads");
    bob.press("alt-3");
    wait_for_header(&bob, "private channel");
    bob.wait_for_text("○eve");

    publish_lines(&mut eve, 4);
    wait_for_sidebar_entry(&bob, 2, "ops 4 1!");
    phone.call("read ops").ok();
    wait_for_sidebar_entry(&bob, 2, "ops");
    eve.call("publish ops one more").ok();
    wait_for_ops(&mut phone, "unread", json!(1));
    bob.type_line("/go ops");
    wait_for_ops(&mut phone, "unread", json!(0));
    bob.press("alt-m");
    wait_for_ops(&mut phone, "notify", json!("muted"));
    quit(&bob);

    // The saved list is not imported again.
    phone.call("conversation remove ops").ok();
    let bob = start();
    bob.wait_for_text("2 🔒leads");
    bob.type_line("/part leads");
    wait::until("the list to be empty", || {
        (phone.call("conversations").json()["conversations"] == json!([])).then_some(())
    });
}

#[test]
fn direct_messages_have_history_files_and_amendments() {
    let hub = Hub::start();
    let (mut eve, eve_token) = add_account(&hub, "eve", "admin");
    let (_, token) = add_account(&hub, "bob", "user");
    eve.call("profile Ève Ñ").ok();
    eve.call("msg bob are you there?").ok();
    let bob = terminal_of(&hub, &token).start();
    wait_for_sidebar_entry(&bob, 2, "@eve 1!");
    bob.press("alt-2");
    wait_for_conversation(&bob, "@eve Ève Ñ");
    bob.type_line("yes");
    bob.wait_for_text("bob │ yes");

    let plain = terminal_of(&hub, &eve_token).args(["--plain"]).start();
    plain.wait_for_text("* unread: @bob 1;");
    bob.type_line("it is hunter2");
    plain.wait_for_text("bob: it is hunter2");
    bob.wait_for_text("bob │ it is hunter2");
    bob.type_line("/edit");
    bob.wait_for_input("› /edit it is hunter2");
    bob.type_line("2");
    bob.wait_for_text("bob │ it is hunter22 (edited)");
    plain.wait_for_text("bob: it is hunter22 (edited)");
    bob.type_line("/history");
    bob.wait_for_text("3 messages");
    bob.type_line("/redact");
    bob.wait_for_text("Delete this message for everybody?");
    bob.press("enter");
    bob.wait_for_text("bob │ (deleted)");
    plain.wait_for_text("(deleted by bob)");

    let file = bob.home().join("df.txt");
    std::fs::write(&file, "disk full\n").unwrap();
    bob.type_line(&format!("/upload {} look", file.display()));
    bob.wait_for_text("   disk full");
    bob.press("enter");
    bob.wait_for_text("bob │ look df.txt");
    plain.wait_for_text("bob: look df.txt");
    plain.type_line("/msg bob thanks");
    bob.wait_for_text("eve │ thanks");
    plain.type_line("/history @bob");
    plain.wait_for_text("ok 5 messages");

    let history = std::fs::read_to_string(bob.home().join("state/hubbub/history")).unwrap();
    assert!(!(history + &bob.screen()).contains("hunter2"));
    // Each message is printed once, and once more by `/history`.
    for (text, count) in [("$dm", 0), ("look", 2), ("thanks", 2)] {
        let screen = plain.screen();
        // Where a line wraps depends on the length of the date.
        let unwrapped = screen.replace('\n', "");
        assert_eq!(unwrapped.matches(text).count(), count, "{text}:\n{screen}");
    }
}

#[test]
fn question_is_answered_in_both_interfaces() {
    let hub = Hub::start();
    let (_, asker) = add_account(&hub, "ann", "admin");
    let (mut bob, token) = add_account(&hub, "bob", "member");
    for (id, args) in [(1, &[][..]), (2, &["--plain"])] {
        let terminal = terminal_of(&hub, &token).args(args).start();
        // Only a client that follows its account is asked.
        wait::until("the terminal to connect", || {
            let clients = bob.call("clients").json()["clients"].to_string();
            clients.contains("$account.").then_some(())
        });
        let script = Program::hubbub(&hub, ["--token", &asker, "ask", "@bob", "Lunch?"]);
        terminal.wait_for_text("Lunch?");
        terminal.wait_for_text(&format!("answer with /answer {id} yes or /answer {id} no"));
        terminal.type_line(&format!("/answer {id} yes"));
        terminal.wait_for_text(&format!("question {id} was answered yes by bob"));
        assert_eq!(script.finish().ok(), "yes\n");
    }
}

#[test]
fn page_rings_in_both_interfaces_without_joining_its_channel() {
    let hub = Hub::start();
    let (mut ann, _) = add_account(&hub, "ann", "admin");
    let (_, token) = add_account(&hub, "bob", "member");
    let added = ann.call("contact add person=bob http://127.0.0.1:9/");
    let contact = &added.json()["contact"]["id"];
    ann.call("policy set db channels=db person:bob").ok();
    let full = terminal_of(&hub, &token).start();
    let plain = terminal_of(&hub, &token).args(["--plain"]).start();
    // The notice of the new contact method may or may not be stored yet.
    plain.wait_for_text("unread");
    // The other interface shows this conversation only once it follows the account's changes.
    plain.type_line("/conversation add ops");
    wait_for_sidebar_entry(&full, 2, "ops");

    plain.type_line(&format!("/contact delete {contact} dry_run=on"));
    plain.wait_for_text("ok would delete");

    ann.call("alert open db key=db1 disk full").ok();
    for terminal in [&full, &plain] {
        terminal.wait_for_text("PAGE in db: disk full");
        terminal.wait_for_text("acknowledge with /alert ack db key=db1");
        wait::until("the bell", || (terminal.bells() == 1).then_some(()));
    }
    full.type_line("/alert ack db key=db1");
    wait::until("the acknowledgment", || {
        (ann.call("alerts db").json()["alerts"][0]["acked_by"] == "bob").then_some(())
    });

    // The pages that a silence has held back come together.
    ann.call("silence db 1h").ok();
    for key in ["db2", "db3", "db4"] {
        ann.call(&format!("alert open db key={key} slow")).ok();
    }
    ann.call("silence db off").ok();
    plain.wait_for_text("acknowledge with /ack all");
    ann.call("alert open ops unseen").ok();
    wait::until("the acknowledgments", || {
        plain.type_line("/ack all");
        let list = ann.call("alerts db");
        let mut alerts = list.json()["alerts"].as_array().unwrap().iter();
        alerts.all(|it| it["acked_by"] == "bob").then_some(())
    });
    assert_eq!(ann.call("alerts ops").json()["alerts"][0]["state"], "open");
}
