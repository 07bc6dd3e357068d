//! Accounts, tokens, rules, the server welcome and offline messages are in the database that all servers share.

use hubbub_tests::{cluster, hub, on_every_store, wait, Client, Disk, Encoding, Hub};
use serde_json::{json, Value};

on_every_store!(
    a_change_applies_on_another_server_before_its_reply,
    racing_servers_keep_one_admin_and_one_account_per_name,
    a_deleted_account_leaves_only_its_name,
    a_restored_backup_is_followed_and_opens_nothing,
    the_welcome_and_the_last_use_of_a_token_survive_a_restart,
    a_failed_commit_changes_nothing,
    a_later_import_merges_and_resurrects_nothing,
    an_offline_message_outlasts_a_reset_and_is_delivered_once,
);

/// Starts a second server of the same hub.
fn join(disk: &Disk, first: &Hub) -> Hub {
    let second = disk.with_store(hub::builder().name("beta").run_dir(first.run_dir())).start();
    cluster::wait_one_hub(&[first, &second], wait::PATIENCE);
    second
}

/// Adds the admin `ann` and the user `eve`, and returns the operator's connection and a token of `eve`.
fn team(hub: &Hub) -> (Client, String) {
    let mut operator = hub.operator();
    operator.ask("account add ann role=admin").ok();
    operator.ask("account add eve can=read-write=>").ok();
    let token = token(&mut operator, "eve");
    (operator, token)
}

fn token(issuer: &mut Client, account: &str) -> String {
    issuer.ask(&format!("token create {account}")).json()["token"].as_str().unwrap().to_owned()
}

fn login(hub: &Hub, token: &str) -> Option<Client> {
    let mut client = hub.client(Encoding::Json);
    let is_accepted = client.ask(&format!("login {token}")).whole().get("ok").is_some();
    is_accepted.then_some(client)
}

fn count(disk: &Disk, rows: &str) -> usize {
    disk.sql(&format!("SELECT count(*) FROM {rows}"))[0].parse().unwrap()
}

fn stop(mut hub: Hub) {
    hub.terminate();
    assert!(hub.wait_end().success());
}

fn a_change_applies_on_another_server_before_its_reply(disk: &Disk) {
    let alpha = disk.hub().start();
    let beta = join(disk, &alpha);
    let (mut operator, token) = team(&alpha);

    let mut eve = login(&beta, &token).unwrap();
    operator.ask("deny eve ops").ok();
    assert_eq!(eve.ask("subscribe ops").code(), "not-allowed");
    operator.ask("welcome scope=server hello").ok();
    assert_eq!(eve.ask("welcome scope=server").json()["text"], "hello");
    operator.ask(&format!("token delete {token}")).ok();
    assert!(login(&beta, &token).is_none());
    assert!(eve.closed_with("not-allowed").contains("revoked"));
}

fn racing_servers_keep_one_admin_and_one_account_per_name(disk: &Disk) {
    let alpha = disk.hub().start();
    let beta = join(disk, &alpha);
    team(&alpha);
    let mut operators = [alpha.operator(), beta.operator()];
    let mut race = |commands: [&str; 2]| {
        operators.iter_mut().zip(commands).for_each(|(operator, command)| operator.say(command));
        let replies = operators.iter_mut().zip(commands).map(|(operator, command)| operator.reply(command));
        replies.filter(|reply| reply.whole().get("ok").is_some()).count()
    };

    assert_eq!(race(["account add bob role=admin", "account add Bob role=admin"]), 1);
    assert_eq!(race(["account delete ann", "account change bob role=user"]), 1);
    assert_eq!(count(disk, "account WHERE role = 'admin'"), 1);
    race(["account change eve another-horse", "account delete eve"]);
    assert_eq!(count(disk, "account WHERE key = 'eve'"), 0);
}

fn a_deleted_account_leaves_only_its_name(disk: &Disk) {
    let hub = disk.hub().start();
    let (mut operator, token) = team(&hub);
    login(&hub, &token).unwrap().ask("msg ann goodbye").ok();
    for command in ["ban eve", "msg eve unread", "account delete eve"] {
        operator.ask(command).ok();
    }
    let rows = ["token", "acl_rule", "ban", "inbox", "job"].map(|table| count(disk, table));
    assert_eq!(rows, [0, 0, 0, 1, 1], "only the message to ann is left");

    operator.ask("account delete ann").ok();
    assert_eq!(count(disk, "job"), 0);
    hub.kill();
    let hub = disk.hub().start();
    assert_eq!(hub.client(Encoding::Json).ask("subscribe ops").code(), "not-allowed");
    assert_eq!(hub.operator().ask("name eve").code(), "name-taken");
}

fn a_restored_backup_is_followed_and_opens_nothing(disk: &Disk) {
    let hub = disk.hub().start();
    let (mut operator, token) = team(&hub);
    let mut eve = login(&hub, &token).unwrap();

    // A backup without the token, followed by another change with the same version. No hint announces it.
    disk.sql("DELETE FROM token");
    disk.sql("UPDATE acl_change SET nonce = 1 WHERE version = (SELECT max(version) FROM acl_change)");
    assert!(eve.closed_with("not-allowed").contains("revoked"));

    for table in ["acl_state", "account", "account_name", "acl_change"] {
        disk.sql(&format!("DELETE FROM {table}"));
    }
    wait::until("the empty backup", || {
        (operator.ask("access").json()["accounts"] == json!([])).then_some(())
    });
    assert_eq!(hub.client(Encoding::Json).ask("subscribe ops").code(), "not-allowed");
    operator.ask("account add ann role=admin").ok();
}

fn the_welcome_and_the_last_use_of_a_token_survive_a_restart(disk: &Disk) {
    let hub = disk.hub().start();
    hub.operator().ask("welcome scope=server Hello team").ok();
    hub.client(Encoding::Json).ask("subscribe ops").ok();
    login(&hub, &team(&hub).1).unwrap();
    stop(hub);

    let hub = disk.hub().start();
    let mut operator = hub.operator();
    assert_eq!(operator.ask("welcome scope=server").json()["text"], "Hello team");
    assert!(operator.ask("access").json()["tokens"][0]["used_at"].is_string());
}

fn a_failed_commit_changes_nothing(disk: &Disk) {
    let hub = disk.hub().start();
    let (mut operator, token) = team(&hub);
    let message = json!({"op": "msg", "to": "ann", "data": "hi", "once": "k1"});

    // Both commands use this table.
    disk.sql("ALTER TABLE inbox RENAME TO unavailable");
    assert_eq!(operator.ask("account delete eve").code(), "storage");
    assert_eq!(operator.ask_object(message.clone()).code(), "storage");
    login(&hub, &token).unwrap().ask("publish ops x").ok();
    assert!(!hub.log().contains("deleted"), "the audit trail has only committed changes");

    disk.sql("ALTER TABLE unavailable RENAME TO inbox");
    operator.ask("account delete eve").ok();
    operator.ask_object(message.clone()).ok();
    hub.kill();
    let hub = disk.hub().start();
    assert!(login(&hub, &token).is_none());
    hub.operator().ask_object(message).ok();
    assert_eq!(count(disk, "job"), 1);
}

fn a_later_import_merges_and_resurrects_nothing(disk: &Disk) {
    let stage = |key: &str, at_ms: i64, entry: Value| {
        let entry = if entry.is_null() { "NULL".to_owned() } else { format!("'{entry}'") };
        disk.sql(&format!(
            "INSERT INTO access VALUES ('{key}', {at_ms}, {entry})
            ON CONFLICT (key) DO UPDATE SET at_ms = excluded.at_ms, entry = excluded.entry WHERE access.entry = ''"
        ));
    };
    let account = |name: &str, at_ms| {
        stage(&format!("account/{name}"), at_ms, json!({"Account": {"name": name, "role": "admin"}}));
    };
    stop(disk.hub().start());
    ["ann", "bob", "eve"].into_iter().for_each(|name| account(name, 1));
    stage("rule/bob/ops", 1, json!({"Rule": "read"}));
    stage("rule/eve/ops", 1, json!({"Rule": "read"}));

    let hub = disk.hub().start();
    for command in ["account delete eve", "account add carol", "account add dave", "account delete dave"] {
        hub.operator().ask(command).ok();
    }
    let token = token(&mut hub.operator(), "bob");
    stop(hub);
    ["carol", "dave", "eve", "fred"].into_iter().for_each(|name| account(name, 2));
    stage("account/bob", 2, Value::Null);

    let hub = disk.hub().start();
    assert_eq!(
        disk.sql("SELECT key, role FROM account ORDER BY key"),
        ["ann|admin", "carol|user", "fred|admin"]
    );
    assert!(login(&hub, &token).is_none());
    assert_eq!(count(disk, "acl_rule"), 0);
}

fn an_offline_message_outlasts_a_reset_and_is_delivered_once(disk: &Disk) {
    let alpha = disk.hub().start();
    let beta = join(disk, &alpha);
    let (mut operator, token) = team(&alpha);
    operator.ask("msg eve call me").ok();

    let mut broken = alpha.socket();
    broken.send(format!("login {token}\n"));
    while !broken.must_line().contains("call me") {}
    broken.reset();

    let mut readers = [&alpha, &beta].map(|hub| login(hub, &token).unwrap());
    let mut received = Vec::new();
    wait::until("the message", || {
        received.extend(readers.iter_mut().flat_map(Client::events_so_far));
        (!received.is_empty()).then_some(())
    });
    received.extend(readers.iter_mut().flat_map(Client::events_so_far));
    assert_eq!(received.iter().map(|event| event.get("data")).collect::<Vec<_>>(), ["call me"]);
    drop(readers);
    wait::until("the inbox to be empty", || (count(disk, "job") == 0).then_some(()));
}
