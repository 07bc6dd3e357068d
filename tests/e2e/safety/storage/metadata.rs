//! Channel metadata changes are committed before the reply, and the database is authoritative for
//! every server.

use crate::safety::fixture::{add_account, add_admin, create_token, history, login};
use hubbub_shared::message::Seq;
use hubbub_shared::message::id::Hlc;
use hubbub_store::messages::channels::{self, StoredMetadata};
use hubbub_store::{Durability, WriteIntent};
use hubbub_tests::environment::storage::Backend;
use hubbub_tests::{Cluster, Hub, Storage, on_every_store, wait};
use serde_json::json;

on_every_store!(
    change_applies_on_every_server_before_reply,
    unflushed_messages_do_not_survive_channel_recreation,
    account_ownership_and_quota_survive_restart,
    admins_are_notified_of_orphaned_channels,
    user_cannot_erase_stored_messages_of_uncached_channel,
);

fn stop(mut hub: Hub) {
    hub.terminate();
    assert!(hub.wait_exit().success());
}

fn change_applies_on_every_server_before_reply(storage: &Storage) {
    let store = storage.store_args();
    let cluster = Cluster::with(2, move |_, builder| builder.args(store.clone()));
    cluster.wait_joined();
    let [mut admin, mut publisher] = [0, 1].map(|index| cluster.hub(index).operator());

    // A message's `origin` names the source of its sequence number. For durable messages, that is
    // the database rather than the server.
    for (line, is_durable) in [
        ("create ops", false),
        ("create ops keep=1d", true),
        ("create ops keep=none", false),
    ] {
        admin.call(line).ok();
        let receipt = publisher.call("publish ops old");
        assert_eq!(
            receipt.json()["origin"] != cluster.hub(1).origin(),
            is_durable,
            "{line}"
        );
    }
    admin.call("topic ops deploys").ok();
    assert_eq!(publisher.call("topic ops").json()["topic"], "deploys");

    admin.call("delete ops").ok();
    publisher.call("publish ops new").ok();
    assert_eq!(publisher.call("topic ops").json()["topic"], "");
    assert_eq!(history(&mut admin, "ops"), ["new"]);
}

fn unflushed_messages_do_not_survive_channel_recreation(storage: &Storage) {
    let hub = storage.hub().start();
    let mut client = hub.operator();
    client.call("create ops first").ok();

    // Simulate a peer that deletes and recreates the channel without notifying this server. The
    // open transaction keeps this server from writing the message `old` to the database first.
    let mut database = storage.open("beta");
    let intents = [WriteIntent {
        channel: "ops".to_owned(),
        keys: Vec::new(),
    }];
    let mut transaction = database.begin(Durability::Sync, &intents).unwrap();
    client.publish_without_reply("ops", "old");
    channels::delete(transaction.lock_hub().unwrap(), "ops").unwrap();
    channels::put(
        &mut *transaction,
        "ops",
        &StoredMetadata {
            is_permanent: true,
            ..StoredMetadata::default()
        },
    )
    .unwrap();
    transaction.commit().unwrap();

    wait::until("the server to notice the change", || {
        (client.call("topic ops").raw_json()["ok"]["topic"] == "").then_some(())
    });
    wait::until("the history to be dropped", || {
        (client.call("history ops").raw_json()["ok"]["messages"] == json!([])).then_some(())
    });
    client.call("publish ops new").ok();
    drop(client);
    stop(hub);
    assert_eq!(
        storage.sql("SELECT message FROM history WHERE channel = 'ops'"),
        ["new"]
    );
}

fn account_ownership_and_quota_survive_restart(storage: &Storage) {
    let start = || storage.hub().args(["--max-channels", "20"]).start();
    let hub = start();
    let bob = add_account(&mut add_admin(&hub), "bob", "read-write=>");
    for n in 0..10 {
        login(&hub, &bob).call(&format!("create c{n}")).ok();
    }
    stop(hub);

    let hub = start();
    let mut owner = login(&hub, &bob);
    assert_eq!(owner.call("create more").code(), "too-many");
    for line in ["create c0 keep=2d", "delete c0", "create more"] {
        owner.call(line).ok();
    }

    let mut operator = hub.operator();
    operator
        .call_json(json!({"op": "account", "action": "delete", "name": "bob"}))
        .ok();
    let mut new_bob = login(&hub, &add_account(&mut operator, "bob", "read-write=>"));
    assert_eq!(new_bob.call("delete more").code(), "not-allowed");
    operator.call("delete more").ok();
}

fn admins_are_notified_of_orphaned_channels(storage: &Storage) {
    let hub = storage.hub().start();
    let mut operator = add_admin(&hub);
    operator.call("account add zoe role=admin").ok();
    let [bob, _] = ["bob", "eve"].map(|name| add_account(&mut operator, name, "read-write=>"));
    for line in ["create ops", "create builds"] {
        login(&hub, &bob).call(line).ok();
    }

    let online = login(&hub, &create_token(&mut operator, "ann"));
    for name in ["eve", "bob"] {
        operator
            .call_json(json!({"op": "account", "action": "delete", "name": name}))
            .ok();
    }
    for mut admin in [online, login(&hub, &create_token(&mut operator, "zoe"))] {
        let event = admin.event();
        assert_eq!(event.get("from"), "$hub");
        assert_eq!(
            event.get("data"),
            "The account bob is deleted.\nThe admins now own the channels:\n- builds\n- ops"
        );
    }
}

fn user_cannot_erase_stored_messages_of_uncached_channel(storage: &Storage) {
    let hub = storage.hub().args(["--history-age=100y"]).start();
    let mut operator = add_admin(&hub);
    let mut eve = login(&hub, &add_account(&mut operator, "eve", "read-write=>"));

    // Write directly to the database, so that the server has neither channel in its cache.
    let mut database = storage.open("beta");
    let mut transaction = database.begin(Durability::Sync, &[]).unwrap();
    let record = hubbub_store::Record {
        hlc: Hlc::new(1 << 53),
        seq: Seq::new(1),
        origin: "beta-1",
        from: "ann",
        ..Default::default()
    };
    for channel in ["audit", "unseen"] {
        transaction.save(channel, &record).unwrap();
    }
    transaction.commit().unwrap();

    assert_eq!(eve.call("create audit keep=1d").code(), "not-allowed");
    eve.call("create audit").ok();
    assert_eq!(eve.call("delete audit").code(), "not-allowed");
    operator.call("delete unseen").ok();
    assert_eq!(
        storage.sql("SELECT channel FROM history WHERE origin = 'beta-1'"),
        ["audit"]
    );
}

#[test]
fn uncommitted_change_has_no_effect() {
    let storage = Backend::Sqlite.storage();
    let hub = storage.hub().start();
    let mut client = hub.operator();
    client.call("create ops first").ok();
    client.call("publish ops evidence").ok();

    storage.sql(
        "CREATE TRIGGER outage BEFORE UPDATE OF version ON channel BEGIN SELECT raise(ABORT, \
         'injected'); END",
    );
    for line in ["topic ops second", "create ops keep=1d", "delete ops"] {
        assert_eq!(client.call(line).code(), "storage", "{line}");
    }
    assert_eq!(client.call("topic ops").json()["topic"], "first");
    assert_eq!(history(&mut client, "ops"), ["evidence"]);
}
