//! The UI during server failures: notices, failover, and preserving unsent input (*drafts*).

use crate::terminal::support::{
    BuilderExt, MESSAGES_COLUMN, MESSAGES_WIDTH, ops_terminal, status_line, text_client,
    wait_for_conversation, wait_for_sidebar_entry, wait_for_status, wait_for_subscribers,
};
use hubbub_tests::{Cluster, Encoding, Terminal, hub, wait};

/// Starts a terminal that connects to `server` first, joins `ops` and `dev`, and shows `ops`.
fn connect_to(cluster: &Cluster, server: usize, name: &str) -> Terminal {
    let servers = cluster.addrs(server);
    let args = ["--name", name, "--join", "ops", "--join", "dev"];
    let terminal = Terminal::builder().server(servers).args(args).start();
    wait_for_conversation(&terminal, "dev");
    terminal.press("alt-2");
    wait_for_conversation(&terminal, "ops");
    terminal
}

#[test]
fn failover_preserves_drafts_and_conversations() {
    let mut cluster = Cluster::joined(3);
    let bob = connect_to(&cluster, 0, "bob");
    let ann = connect_to(&cluster, 1, "ann");
    wait_for_status(&bob, " bob@alpha · ");
    wait_for_status(&bob, " · 3 servers");
    let mut eve = text_client(cluster.hub(2), "eve");
    wait::until("both terminals to subscribe", || {
        let reply = eve.call("publish dev before");
        reply.ok().contains("to 2").then_some(())
    });
    eve.call("msg bob psst").ok();
    wait_for_sidebar_entry(&bob, 4, "@eve 1!");

    bob.type_line("all is well");
    ann.wait_for_text("bob │ all is well");
    bob.type_text("half a sentence");
    bob.press("alt-3");
    bob.wait_for_input("›");
    bob.type_text("another half");
    bob.press("alt-2");
    bob.wait_for_input("› half a sentence");

    cluster.kill(0);
    bob.wait_for("another server in the status line", |screen| {
        let status = status_line(screen);
        (status.starts_with(" bob@")
            && !status.starts_with(" bob@alpha")
            && status.contains("· connected"))
        .then_some(())
    });
    bob.wait_for_input("› half a sentence");
    wait_for_status(&bob, " · 2 servers");

    bob.press("enter");
    ann.wait_for_text("bob │ half a sentence");
    ann.type_line("welcome back");
    bob.wait_for_text("ann │ welcome back");
    bob.press("alt-3");
    bob.wait_for_input("› another half");
    bob.wait_for_text("eve │ before");
    bob.press("alt-4");
    bob.wait_for_text("messages sent meanwhile were lost");
}

/// Waits until the status line shows an offline time of more than `seconds`, and returns that time
/// in seconds.
#[track_caller]
fn wait_until_offline_longer_than(terminal: &Terminal, seconds: u64) -> u64 {
    terminal.wait_for(
        &format!("more than {seconds} s without a connection"),
        |screen| {
            let status = status_line(screen);
            let (_, rest) = status.split_once("offline for ")?;
            let (count, _) = rest.split_once(" s, reconnecting")?;
            count.parse::<u64>().ok().filter(|count| *count > seconds)
        },
    )
}

#[test]
fn outage_shows_elapsed_time_and_allows_typing() {
    let data = tempfile::tempdir().unwrap();
    let hub = hub::builder().name("alpha").data_dir(data.path()).start();
    let bob = ops_terminal(&hub, "bob").start_in_ops();
    wait_for_subscribers(&hub, "ops", 1);
    wait_for_status(&bob, "· connected");

    let (addr, _) = hub.kill();
    let seconds = wait_until_offline_longer_than(&bob, 0);
    // The prompt changes to `!` while the client is offline.
    bob.wait_for_input("!");
    bob.type_text("typed in the dark");
    bob.wait_for_input("! typed in the dark");
    wait_until_offline_longer_than(&bob, seconds);

    let hub = hub::builder()
        .name("alpha")
        .data_dir(data.path())
        .listen(addr)
        .start();
    wait_for_status(&bob, "reconnected to alpha as bob");
    bob.wait_for_input("› typed in the dark");
    wait_for_subscribers(&hub, "ops", 1);
    let mut eve = hub.named(Encoding::Json, "eve");
    eve.call("publish ops here we are again").ok();
    bob.wait_for_text("eve │ here we are again");
    bob.press("enter");
    wait::until("bob's message", || {
        (eve.call("history ops 1").json()["messages"][0]["data"] == "typed in the dark")
            .then_some(())
    });
}

#[test]
fn missed_messages_are_shown_in_order() {
    let mut cluster = Cluster::joined(2);
    let bob = connect_to(&cluster, 0, "bob");
    let mut eve = text_client(cluster.hub(1), "eve");
    wait::until("bob to subscribe", || {
        eve.call("publish ops one")
            .ok()
            .contains("to 1")
            .then_some(())
    });
    bob.wait_for_text("eve │ one");

    cluster.hub(0).pause();
    for word in ["two", "three", "four"] {
        eve.call(&format!("publish ops {word}")).ok();
    }
    cluster.kill(0);
    wait_for_status(&bob, " bob@beta · ");
    eve.call("publish ops five").ok();
    bob.wait_for("all messages in order", |screen| {
        let rows = screen
            .rows(MESSAGES_COLUMN, MESSAGES_WIDTH)
            .map(|row| row.trim_end().to_owned())
            .collect::<Vec<_>>()
            .join("\n");
        let offsets =
            ["one", "two", "three", "four", "five"].map(|word| rows.find(&format!("│ {word}")));
        (offsets.iter().all(Option::is_some) && offsets.is_sorted()).then_some(())
    });
    // Nothing is missing, so the outage leaves no trace in the conversation.
    bob.wait_until_absent("miss");
    bob.wait_until_absent("* │");
}

#[test]
fn unresponsive_server_triggers_failover() {
    let cluster = Cluster::joined(2);
    let bob = connect_to(&cluster, 0, "bob");
    wait_for_status(&bob, " bob@alpha · ");
    wait_for_status(&bob, " · 2 servers");
    cluster.hub(0).pause();
    wait_for_status(&bob, " bob@beta · ");
    bob.press("alt-1");
    bob.wait_for_text("disconnected: no data from the hub");
    cluster.hub(0).process().resume();
}
