//! Channel metadata is committed before its reply, and every server follows the database.

use crate::fixture::{account, history, login, token, with_admin};
use hubbub_store::repository::channels::{self, Metadata};
use hubbub_store::{Adds, Durability};
use hubbub_tests::disk::Store;
use hubbub_tests::{on_every_store, wait, Cluster, Disk, Hub};
use serde_json::json;

on_every_store!(
    a_change_applies_on_every_server_before_its_reply,
    unsaved_messages_do_not_outlive_a_deletion_and_a_new_creation,
    ownership_and_quota_belong_to_the_account_and_survive_a_restart,
    admins_are_notified_of_the_channels_of_a_deleted_account,
    a_server_that_has_not_seen_a_channel_protects_its_stored_messages,
);

fn stop(mut hub: Hub) {
    hub.terminate();
    assert!(hub.wait_end().success());
}

fn a_change_applies_on_every_server_before_its_reply(disk: &Disk) {
    let store = disk.store_args();
    let cluster = Cluster::with(2, move |_, builder| builder.args(store.clone()));
    cluster.wait_joined();
    let [mut admin, mut publisher] = [0, 1].map(|at| cluster.hub(at).operator());

    // Durable messages have the origin of the database.
    for (line, is_durable) in
        [("create ops", false), ("create ops keep=1d", true), ("create ops keep=none", false)]
    {
        admin.ask(line).ok();
        let receipt = publisher.ask("publish ops old");
        assert_eq!(receipt.json()["origin"] != cluster.hub(1).origin(), is_durable, "{line}");
    }
    admin.ask("topic ops deploys").ok();
    assert_eq!(publisher.ask("topic ops").json()["topic"], "deploys");

    admin.ask("delete ops").ok();
    publisher.ask("publish ops new").ok();
    assert_eq!(publisher.ask("topic ops").json()["topic"], "");
    assert_eq!(history(&mut admin, "ops"), ["new"]);
}

fn unsaved_messages_do_not_outlive_a_deletion_and_a_new_creation(disk: &Disk) {
    let hub = disk.hub().start();
    let mut client = hub.operator();
    client.ask("create ops first").ok();

    // Another server changes the channel without a hint. Its lock keeps the message from being saved before.
    let mut database = disk.open("beta");
    let adds = [Adds { channel: "ops".to_owned(), keys: Vec::new() }];
    let mut transaction = database.begin(Durability::Disk, &adds).unwrap();
    client.ask("publish ops old").ok();
    channels::delete(&mut *transaction, "ops").unwrap();
    channels::put(&mut *transaction, "ops", &Metadata { is_permanent: true, ..Metadata::default() }).unwrap();
    transaction.commit().unwrap();

    wait::until("the poll", || (client.ask("topic ops").whole()["ok"]["topic"] == "").then_some(()));
    wait::until("the history to be dropped", || {
        (client.ask("history ops").whole()["ok"]["messages"] == json!([])).then_some(())
    });
    client.ask("publish ops new").ok();
    drop(client);
    stop(hub);
    assert_eq!(disk.sql("SELECT message FROM history WHERE channel = 'ops'"), ["new"]);
}

fn ownership_and_quota_belong_to_the_account_and_survive_a_restart(disk: &Disk) {
    let start = || disk.hub().args(["--max-channels", "20"]).start();
    let hub = start();
    let bob = account(&mut with_admin(&hub), "bob", "read-write=>");
    for n in 0..10 {
        login(&hub, &bob).ask(&format!("create c{n}")).ok();
    }
    stop(hub);

    let hub = start();
    let mut owner = login(&hub, &bob);
    assert_eq!(owner.ask("create more").code(), "too-many");
    for line in ["create c0 keep=2d", "delete c0", "create more"] {
        owner.ask(line).ok();
    }

    let mut operator = hub.operator();
    operator.ask_object(json!({"op": "account", "action": "delete", "name": "bob"})).ok();
    let mut namesake = login(&hub, &account(&mut operator, "bob", "read-write=>"));
    assert_eq!(namesake.ask("delete more").code(), "not-allowed");
    operator.ask("delete more").ok();
}

fn admins_are_notified_of_the_channels_of_a_deleted_account(disk: &Disk) {
    let hub = disk.hub().start();
    let mut operator = with_admin(&hub);
    operator.ask("account add zoe role=admin").ok();
    let [bob, _] = ["bob", "eve"].map(|name| account(&mut operator, name, "read-write=>"));
    for line in ["create ops", "create builds"] {
        login(&hub, &bob).ask(line).ok();
    }

    let online = login(&hub, &token(&mut operator, "ann"));
    for name in ["eve", "bob"] {
        operator.ask_object(json!({"op": "account", "action": "delete", "name": name})).ok();
    }
    for mut admin in [online, login(&hub, &token(&mut operator, "zoe"))] {
        let event = admin.event();
        assert_eq!(event.get("from"), "$hub");
        assert_eq!(
            event.get("data"),
            "the account bob was deleted, and its channels now belong to the admins: builds ops"
        );
    }
}

fn a_server_that_has_not_seen_a_channel_protects_its_stored_messages(disk: &Disk) {
    let hub = disk.hub().args(["--history-age=100y"]).start();
    let mut operator = with_admin(&hub);
    let mut eve = login(&hub, &account(&mut operator, "eve", "read-write=>"));

    let mut database = disk.open("beta");
    let mut transaction = database.begin(Durability::Disk, &[]).unwrap();
    let record =
        hubbub_store::Record { place: 1 << 53, seq: 1, origin: "beta-1", from: "ann", ..Default::default() };
    for channel in ["audit", "unseen"] {
        transaction.save(channel, &record).unwrap();
    }
    transaction.commit().unwrap();

    assert_eq!(eve.ask("create audit keep=1d").code(), "not-allowed");
    eve.ask("create audit").ok();
    assert_eq!(eve.ask("delete audit").code(), "not-allowed");
    operator.ask("delete unseen").ok();
    assert_eq!(disk.sql("SELECT channel FROM history WHERE origin = 'beta-1'"), ["audit"]);
}

#[test]
fn a_change_that_is_not_committed_has_no_effect() {
    let disk = Store::Sqlite.disk().unwrap();
    let hub = disk.hub().start();
    let mut client = hub.operator();
    client.ask("create ops first").ok();
    client.ask("publish ops evidence").ok();

    disk.sql("CREATE TRIGGER outage BEFORE UPDATE OF version ON channel BEGIN SELECT raise(ABORT, 'injected'); END");
    for line in ["topic ops second", "create ops keep=1d", "delete ops"] {
        assert_eq!(client.ask(line).code(), "storage", "{line}");
    }
    assert_eq!(client.ask("topic ops").json()["topic"], "first");
    assert_eq!(history(&mut client, "ops"), ["evidence"]);
}
