//! Accounts, tokens, ACLs, the server's welcome message and offline messages in the shared
//! database.

use hubbub_tests::{Client, Encoding, Hub, Storage, hub, on_every_store, settle, wait};
use serde_json::json;

on_every_store!(
    change_applies_on_peer_before_reply,
    concurrent_changes_preserve_last_admin_and_unique_names,
    deleted_account_leaves_only_reserved_name,
    restored_backup_is_reloaded_and_anonymous_access_stays_denied,
    welcome_and_token_last_use_survive_restart,
    failed_commit_changes_nothing,
    offline_message_is_delivered_once_after_connection_reset,
);

/// Starts a second server of the same hub.
fn start_peer(storage: &Storage, first: &Hub) -> Hub {
    let second = storage
        .with_store(hub::builder().name("beta").run_dir(first.run_dir()))
        .start();
    settle([first, &second]);
    second
}

/// Adds the admin `ann` and the user `eve`. Returns the operator's connection and a token for
/// `eve`.
fn add_accounts(hub: &Hub) -> (Client, String) {
    let mut operator = hub.operator();
    operator.call("account add ann role=admin").ok();
    operator.call("account add eve can=read-write=>").ok();
    let token = create_token(&mut operator, "eve");
    (operator, token)
}

fn create_token(issuer: &mut Client, account: &str) -> String {
    issuer.call(&format!("token create {account}")).json()["token"]
        .as_str()
        .unwrap()
        .to_owned()
}

fn login(hub: &Hub, token: &str) -> Option<Client> {
    let mut client = hub.client(Encoding::Json);
    let is_accepted = client
        .call(&format!("login {token}"))
        .raw_json()
        .get("ok")
        .is_some();
    is_accepted.then_some(client)
}

fn count_rows(storage: &Storage, table_and_filter: &str) -> usize {
    storage.sql(&format!("SELECT count(*) FROM {table_and_filter}"))[0]
        .parse()
        .unwrap()
}

fn stop(mut hub: Hub) {
    hub.terminate();
    assert!(hub.wait_exit().success());
}

fn change_applies_on_peer_before_reply(storage: &Storage) {
    let alpha = storage.hub().start();
    let beta = start_peer(storage, &alpha);
    let (mut operator, token) = add_accounts(&alpha);

    let mut eve = login(&beta, &token).unwrap();
    operator.call("deny eve ops").ok();
    assert_eq!(eve.call("subscribe ops").code(), "not-allowed");
    operator.call("welcome scope=server hello").ok();
    assert_eq!(eve.call("welcome scope=server").json()["text"], "hello");
    operator.call(&format!("token delete {token}")).ok();
    assert!(login(&beta, &token).is_none());
    assert!(eve.expect_close("not-allowed").contains("revoked"));
}

fn concurrent_changes_preserve_last_admin_and_unique_names(storage: &Storage) {
    let alpha = storage.hub().start();
    let beta = start_peer(storage, &alpha);
    add_accounts(&alpha);
    let mut operators = [alpha.operator(), beta.operator()];
    // Sends one command to each server simultaneously, and returns how many succeeded.
    let mut race = |commands: [&str; 2]| {
        for (operator, command) in operators.iter_mut().zip(commands) {
            operator.send(command);
        }
        let replies = operators
            .iter_mut()
            .zip(commands)
            .map(|(operator, command)| operator.reply(command));
        replies
            .filter(|reply| reply.raw_json().get("ok").is_some())
            .count()
    };

    assert_eq!(
        race(["account add bob role=admin", "account add Bob role=admin"]),
        1
    );
    assert_eq!(
        race(["account delete ann", "account change bob role=user"]),
        1
    );
    assert_eq!(count_rows(storage, "account WHERE role = 'admin'"), 1);
    race(["account change eve another-horse", "account delete eve"]);
    assert_eq!(count_rows(storage, "account WHERE key = 'eve'"), 0);
}

fn deleted_account_leaves_only_reserved_name(storage: &Storage) {
    let hub = storage.hub().start();
    let (mut operator, token) = add_accounts(&hub);
    login(&hub, &token).unwrap().call("msg ann goodbye").ok();
    for command in ["ban eve", "msg eve unread", "account delete eve"] {
        operator.call(command).ok();
    }
    let rows = ["token", "acl_rule", "ban", "inbox", "job"].map(|table| count_rows(storage, table));
    assert_eq!(rows, [0, 0, 0, 1, 1], "only the message to ann is left");

    operator.call("account delete ann").ok();
    assert_eq!(count_rows(storage, "job"), 0);
    hub.kill();
    let hub = storage.hub().start();
    assert_eq!(
        hub.client(Encoding::Json).call("subscribe ops").code(),
        "not-allowed"
    );
    assert_eq!(hub.operator().call("name eve").code(), "name-taken");
}

fn restored_backup_is_reloaded_and_anonymous_access_stays_denied(storage: &Storage) {
    let hub = storage.hub().start();
    let (mut operator, token) = add_accounts(&hub);
    let mut eve = login(&hub, &token).unwrap();

    // Simulate restoring a backup that lacks the token, followed by an unrelated change. That
    // change reuses the latest version number, and differs from the original only in its etag. The
    // server is not notified, and has to detect the difference itself.
    storage.sql("DELETE FROM token");
    storage.sql("UPDATE feed SET etag = 1 WHERE name = 'acl'");
    assert!(eve.expect_close("not-allowed").contains("revoked"));

    for table in [
        "acl_state",
        "account",
        "account_name",
        "feed",
        "feed_change",
    ] {
        storage.sql(&format!("DELETE FROM {table}"));
    }
    wait::until("the empty backup to be loaded", || {
        (operator.call("access").json()["accounts"] == json!([])).then_some(())
    });
    assert_eq!(
        hub.client(Encoding::Json).call("subscribe ops").code(),
        "not-allowed"
    );
    operator.call("account add ann role=admin").ok();
}

fn welcome_and_token_last_use_survive_restart(storage: &Storage) {
    let hub = storage.hub().start();
    hub.operator().call("welcome scope=server Hello team").ok();
    hub.client(Encoding::Json).call("subscribe ops").ok();
    login(&hub, &add_accounts(&hub).1).unwrap();
    stop(hub);

    let hub = storage.hub().start();
    let mut operator = hub.operator();
    assert_eq!(
        operator.call("welcome scope=server").json()["text"],
        "Hello team"
    );
    assert!(operator.call("access").json()["tokens"][0]["used_at"].is_string());
}

fn failed_commit_changes_nothing(storage: &Storage) {
    let hub = storage.hub().start();
    let (mut operator, token) = add_accounts(&hub);
    // `once` is the wire name of the idempotency key.
    let message = json!({"op": "msg", "to": "ann", "data": "hi", "once": "k1"});

    // Both commands use this table.
    storage.sql("ALTER TABLE inbox RENAME TO unavailable");
    assert_eq!(operator.call("account delete eve").code(), "storage");
    assert_eq!(operator.call_json(message.clone()).code(), "storage");
    login(&hub, &token).unwrap().call("publish ops x").ok();
    assert!(
        !hub.log().contains("deleted"),
        "the audit log must contain only committed changes"
    );

    storage.sql("ALTER TABLE unavailable RENAME TO inbox");
    operator.call("account delete eve").ok();
    operator.call_json(message.clone()).ok();
    hub.kill();
    let hub = storage.hub().start();
    assert!(login(&hub, &token).is_none());
    hub.operator().call_json(message).ok();
    assert_eq!(count_rows(storage, "job"), 1);
}

fn offline_message_is_delivered_once_after_connection_reset(storage: &Storage) {
    let alpha = storage.hub().start();
    let beta = start_peer(storage, &alpha);
    let (mut operator, token) = add_accounts(&alpha);
    operator.call("msg eve call me").ok();

    let mut broken = alpha.socket();
    broken.send(format!("login {token}\n"));
    while !broken.expect_line().contains("call me") {}
    broken.reset();

    let mut readers = [&alpha, &beta].map(|hub| login(hub, &token).unwrap());
    let mut received = Vec::new();
    wait::until("the message", || {
        received.extend(readers.iter_mut().flat_map(Client::drain_events));
        (!received.is_empty()).then_some(())
    });
    received.extend(readers.iter_mut().flat_map(Client::drain_events));
    assert_eq!(
        received
            .iter()
            .map(|event| event.get("data"))
            .collect::<Vec<_>>(),
        ["call me"]
    );
    drop(readers);
    wait::until("the inbox to be empty", || {
        (count_rows(storage, "job") == 0).then_some(())
    });
}
