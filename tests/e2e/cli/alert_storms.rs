//! Lists and bulk actions with more alerts than one reply or the rate limit allows.

use crate::cli::EXIT_REJECTED;
use hubbub_shared::protocol::limits::DEFAULT_LIST_ROWS;
use hubbub_tests::{Encoding, Finished, Hub, hubbub, wait};

fn run(hub: &Hub, line: &str) -> Finished {
    hubbub(hub, line.split(' '))
}

fn open_warnings(hub: &Hub, channel: &str, count: usize) {
    let mut operator = hub.operator();
    for number in 0..count {
        let command = format!("alert open {channel} key=w{number} priority=2 battery low");
        operator.call(&command).ok();
    }
}

/// Counts the open alerts, except the hub's own. It opens one once others have paged nobody for 20 seconds.
fn count_open(hub: &Hub) -> u64 {
    let reply = hub.operator().call("alerts * state=open limit=1");
    reply.json()["total"].as_u64().unwrap()
}

/// Adds the account ann with these permissions, and returns a token for it.
fn token_for(hub: &Hub, permissions: &str) -> String {
    let mut operator = hub.operator();
    operator.call("account add root role=admin").ok();
    operator
        .call(&format!("account add ann can={permissions}"))
        .ok();
    let reply = operator.call("token create ann");
    reply.json()["token"].as_str().unwrap().to_owned()
}

#[test]
#[ignore = "slow system test"]
fn list_and_ack_reach_beyond_the_first_page() {
    wait::allow_long_operations();
    let hub = Hub::start();
    open_warnings(&hub, "ops", 2);
    run(&hub, "alert lab --key oldest --priority min leak").ok();
    open_warnings(&hub, "meters", DEFAULT_LIST_ROWS + 5);

    let listed = run(&hub, "alerts");
    assert_eq!(
        listed.ok().matches("battery low").count(),
        DEFAULT_LIST_ROWS + 7
    );
    assert!(run(&hub, "ack oldest").ok().contains("oldest in lab"));
    assert_eq!(run(&hub, "ack ops --all").ok().lines().count(), 2);
    assert_eq!(count_open(&hub), DEFAULT_LIST_ROWS as u64 + 5);
    run(&hub, "ack --all").ok();
    assert_eq!(count_open(&hub), 0);
}

#[test]
fn text_reply_says_how_to_get_the_next_page() {
    let hub = Hub::start();
    open_warnings(&hub, "ops", 3);
    let reply = hub.client(Encoding::Text).call("alerts limit=2");
    let text = reply.lines().join("\n");
    assert!(
        text.contains("2 of 3 alerts; for the next, add after="),
        "{text}"
    );
}

#[test]
fn bulk_action_waits_for_the_rate_limit() {
    // The burst is 10 commands.
    let hub = Hub::with(["--user-messages", "2"]);
    let token = token_for(&hub, "read-write=ops");
    open_warnings(&hub, "ops", 13);
    run(&hub, &format!("--token {token} ack --all --include-others")).ok();
    assert_eq!(count_open(&hub), 0);
}

#[test]
fn bulk_action_counts_what_the_hub_has_refused() {
    let hub = Hub::start();
    let token = token_for(&hub, "read=ops");
    open_warnings(&hub, "ops", 3);
    let refused = run(
        &hub,
        &format!("--token {token} alerts resolve ops --all --include-others"),
    );
    assert!(
        refused
            .failed(EXIT_REJECTED)
            .contains("failed for 3 of 3 alerts")
    );
}

#[test]
fn hidden_alerts_do_not_pass_for_none() {
    let hub = Hub::start();
    let token = token_for(&hub, "read=status");
    open_warnings(&hub, "ops", 1);
    for (command, error) in [
        ("ack ops --all", "you may not read ops"),
        ("alerts show ops", "you may not read ops"),
        ("ack", "in the channels that you may read"),
    ] {
        let finished = run(&hub, &format!("--token {token} {command}"));
        assert!(finished.failed(EXIT_REJECTED).contains(error), "{command}");
    }
}
