//! Read markers, unread counts and scrollback.

use crate::conversations::fixture::{Team, publish, server, text, texts};
use hubbub_tests::environment::receiver::Receiver;
use hubbub_tests::{Backend, Client, Encoding, Storage, on_every_store, wait};
use serde_json::{Value, json};

on_every_store!(
    counts_are_exact_on_every_device,
    only_the_latest_update_is_unread,
    devices_without_an_account_get_the_same_counts,
    reading_or_muting_cancels_a_pending_push,
    #[ignore = "slow system test"]
    a_backlog_of_other_channels_hides_no_messages,
);

#[track_caller]
fn conversation(client: &mut Client, channel: &str) -> Value {
    client.call(&format!("conversations {channel}")).json()["conversations"][0].clone()
}

#[track_caller]
fn counts(client: &mut Client, channel: &str) -> (Value, Value) {
    let row = conversation(client, channel);
    (row["unread"].clone(), row["mentions"].clone())
}

/// Subscribes to the changes of the client's conversations, as an open app does.
fn follow_changes(client: &mut Client) {
    let changes = text(&client.call("conversations").json()["changes"]);
    client.call(&format!("subscribe {changes}")).ok();
}

fn counts_are_exact_on_every_device(storage: &Storage) {
    let mut team = Team::start(storage, 2);
    let mut desktop = team.add("ann");
    let bob = team.add("bob");
    let mut phone = team.login("ann", 1);
    let mut writers = [bob, team.login("bob", 1)];
    team.run("create builds.kept keep=1d");
    follow_changes(&mut phone);
    publish(&mut writers[1], "ops", "before ann joined, @ann");
    for channel in ["ops", "builds.kept", "builds.*"] {
        desktop.call(&format!("conversation add {channel}")).ok();
        let change = json!({"change": "updated", "channel": channel});
        assert_eq!(phone.message().get("data"), &change);
    }

    // Both servers accept messages, and none has to reach the database first.
    let mut ids = Vec::new();
    for number in 0..500 {
        let data = match number {
            40 | 300 => format!("{number}, @ann"),
            _ => format!("{number}, not for @anna"),
        };
        ids.push((publish(&mut writers[number / 100 % 2], "ops", &data), data));
    }
    ids.sort();
    let kept: Vec<_> = ["one", "ann: two", "three"]
        .map(|data| publish(&mut writers[0], "builds.kept", data))
        .into();
    publish(&mut writers[1], "builds.other", "four");
    assert_eq!(counts(&mut phone, "ops"), (json!(500), json!(2)));
    assert_eq!(counts(&mut phone, "builds.kept"), (json!(3), json!(1)));
    assert_eq!(counts(&mut phone, "builds.*"), (json!(4), json!(1)));
    assert_eq!(conversation(&mut phone, "ops")["last"], ids[499].0);

    desktop.call(&format!("read ops {}", ids[149].0)).ok();
    let change = json!({"change": "read", "channel": "ops", "read": ids[149].0});
    assert_eq!(phone.message().get("data"), &change);
    // A marker never moves back, and cannot hide future messages.
    phone.call(&format!("read ops {}", ids[9].0)).ok();
    assert_eq!(phone.call("read ops zzzzzzz00000").code(), "bad-argument");
    assert_eq!(counts(&mut phone, "ops"), (json!(350), json!(1)));
    phone.call(&format!("read builds.kept {}", kept[0])).ok();
    phone.message();
    writers[0]
        .call(&format!("redact builds.kept {}", kept[1]))
        .ok();
    assert_eq!(counts(&mut desktop, "builds.kept"), (json!(1), json!(0)));

    let mut pages = Vec::new();
    let mut before = json!("now");
    while let Some(cursor) = before.as_str() {
        let page = phone
            .call(&format!("history ops 70 before={cursor}"))
            .json()
            .clone();
        assert!(page["expired"].is_null());
        pages.insert(0, texts(&page));
        before = page["older"].clone();
    }
    let expected: Vec<_> = ids.iter().map(|(_, data)| data.clone()).collect();
    assert_eq!(pages.concat()[1..], expected);

    // The state survives a restart, but not its account.
    desktop.call("conversation add ops notify=muted").ok();
    desktop.call("conversation remove builds.*").ok();
    drop((desktop, phone, writers));
    for hub in team.servers.drain(..) {
        hub.kill();
    }
    team.servers.push(server(storage, "alpha").start());
    team.operator = team.servers[0].operator();
    let mut laptop = team.login("ann", 0);
    assert_eq!(counts(&mut laptop, "ops"), (json!(350), json!(1)));
    assert_eq!(conversation(&mut laptop, "ops")["notify"], "muted");
    assert!(conversation(&mut laptop, "builds.*").is_null());
    team.run("deny ann ops");
    assert!(conversation(&mut laptop, "ops").is_null());
    team.run("account delete ann");
    assert_eq!(
        team.add("ann").call("conversations").json()["conversations"],
        json!([])
    );

    let mut bob = team.login("bob", 0);
    for number in 0..64 {
        bob.call(&format!("conversation add p{number}.*")).ok();
    }
    assert_eq!(bob.call("conversation add p64.>").code(), "too-many");
    bob.call("conversation add p0.* notify=all").ok();
}

fn only_the_latest_update_is_unread(storage: &Storage) {
    let mut team = Team::start(storage, 1);
    let (mut ann, mut bob) = (team.add("ann"), team.add("bob"));
    team.run("create jobs.kept keep=1d");
    ann.call("conversation add jobs.*").ok();

    for channel in ["jobs.plain", "jobs.kept"] {
        ann.call(&format!("conversation add {channel}")).ok();
        let mut update = |headers: Value, data: &str| {
            let request =
                json!({"op": "publish", "channel": channel, "data": data, "headers": headers});
            text(&bob.call_json(request).json()["id"])
        };
        let first = update(json!({"sequence": "a"}), "@ann, it has started");
        for epoch in 0..300 {
            update(json!({"sequence": "a"}), &format!("epoch {epoch}"));
            update(json!({"sequence": "b"}), &format!("@ann, step {epoch}"));
        }
        update(json!({"sequence": "c"}), "@ann, never mind");
        update(json!({"sequence": "c", "event": "message_delete"}), "");
        update(json!({}), "done");
        assert_eq!(counts(&mut ann, channel), (json!(3), json!(1)), "{channel}");

        ann.call(&format!("read {channel} {first}")).ok();
        assert_eq!(counts(&mut ann, channel), (json!(3), json!(1)), "{channel}");
    }
    assert_eq!(counts(&mut ann, "jobs.*"), (json!(6), json!(2)));
}

fn devices_without_an_account_get_the_same_counts(storage: &Storage) {
    let hub = storage.hub().args(["--history-messages", "20"]).start();
    let mut ann = hub.named(Encoding::Json, "ann");
    let mut bob = hub.client(Encoding::Json);
    assert_eq!(ann.call("conversation add ops").code(), "not-allowed");

    let first = publish(&mut bob, "ops", "read");
    publish(&mut bob, "ops", "for @ann");
    publish(&mut bob, "ops", "for everyone");
    publish(&mut bob, "dev", "old");
    let command = json!({"op": "conversations", "markers": {"ops": first, "dev": null}});
    let reply = ann.call_json(command).json().clone();
    assert!(reply["changes"].is_null());
    let [dev, ops] = [0, 1].map(|index| &reply["conversations"][index]);
    assert_eq!((&dev["unread"], &ops["unread"]), (&json!(0), &json!(2)));
    assert_eq!(ops["mentions"], 1);

    // The oldest page says that retention has removed what came before it.
    for number in 0..60 {
        publish(&mut bob, "ops", &number.to_string());
    }
    let page = ann.call("history ops 100 before=now").json().clone();
    assert_eq!(
        (&page["expired"], &page["older"]),
        (&json!(true), &Value::Null)
    );
    assert_eq!(texts(&page).last().unwrap(), "59");
}

fn reading_or_muting_cancels_a_pending_push(storage: &Storage) {
    let mut team = Team::start(storage, 1);
    let receiver = Receiver::start();
    let mut ann = team.add("ann");
    let mut bob = team.add("bob");
    team.run(&format!("contact add person=ann {}", receiver.url("phone")));
    ann.call("conversation add ops").ok();
    ann.call("conversation add noise.* notify=muted").ok();
    follow_changes(&mut ann);

    let seen = publish(&mut bob, "ops", "@ann seen");
    publish(&mut bob, "noise.a", "@ann muted");
    publish(&mut bob, "ops", "@ann missed");
    let direct = bob.call("msg ann seen too").json().clone();
    ann.call(&format!("read ops {seen}")).ok();
    ann.call(&format!("read {}", text(&direct["channel"]))).ok();

    wait::until("the contact method's queue to empty", || {
        (team.run("contacts")["contacts"][0]["waiting"] == 0).then_some(())
    });
    let sent = receiver.take("phone");
    let sent: Vec<_> = sent
        .iter()
        .map(|request| request.json()["data"].clone())
        .collect();
    assert_eq!(sent, ["@ann missed"]);
}

fn a_backlog_of_other_channels_hides_no_messages(storage: &Storage) {
    const SENSORS: usize = 20_000;
    const BATCH: usize = 500;
    let mut team = Team::start(storage, 2);
    let mut ann = team.add("ann");
    let mut remote = team.login("ann", 1);
    ann.call("conversation add ops").ok();

    // The database needs seconds for this many channels. Channels that changed before and after
    // `ops` keep it in the middle of the backlog.
    for first in (0..SENSORS).step_by(BATCH) {
        if first == SENSORS / 2 {
            publish(&mut team.operator, "ops", "restarting db1");
        }
        for n in first..first + BATCH {
            team.operator.send(&format!("publish sensor.{n} warm"));
        }
        for _ in 0..BATCH {
            team.operator.reply("publish").ok();
        }
    }

    let page = remote.call("history ops before=now");
    assert_eq!(texts(page.json()), ["restarting db1"]);
    publish(&mut ann, "ops", "done, @ann");
    assert_eq!(counts(&mut ann, "ops"), (json!(2), json!(1)));
    for n in (0..SENSORS).step_by(SENSORS / 10) {
        let page = ann.call(&format!("history sensor.{n} before=now"));
        assert_eq!(page.json()["messages"][0]["seq"], 1, "sensor.{n}");
        // On a stalled disk, a search gives up waiting for the newest messages, and says so.
        let found = wait::until("a complete search", || {
            let found = ann.call(&format!("search channel=sensor.{} warm", n + 1));
            (found.json()["incomplete"] != true).then(|| found.json().clone())
        });
        assert_eq!(texts(&found), ["warm"], "sensor.{}: {found}", n + 1);
    }
}

#[test]
fn commands_fail_rather_than_overlook_unsaved_messages() {
    let storage = Backend::Sqlite.storage();
    let mut team = Team::start(&storage, 1);
    let mut ann = team.add("ann");
    let database = rusqlite::Connection::open(storage.path().join("hubbub.db")).unwrap();
    database.execute_batch("BEGIN IMMEDIATE").unwrap();

    ann.publish_without_reply("ops", "unsaved");
    let page = ann.call("history ops");
    assert_eq!(texts(page.json()), ["unsaved"]);
    let id = page.json()["messages"][0]["id"].as_str().unwrap();
    assert_eq!(ann.call(&format!("redact ops {id}")).code(), "storage");
    assert_eq!(ann.call("history ops before=now").code(), "storage");
    let found = ann.call("search channel=ops unsaved");
    assert_eq!(*found.json(), json!({"messages": [], "incomplete": true}));

    drop(database);
    let page = ann.call("history ops before=now");
    assert_eq!(texts(page.json()), ["unsaved"]);
    let found = ann.call("search channel=ops unsaved");
    assert_eq!(texts(found.json()), ["unsaved"]);
    assert_eq!(found.json().get("incomplete"), None);
}

#[test]
fn reading_after_each_message_keeps_the_history_limit() {
    let storage = Backend::Sqlite.storage();
    let mut team = Team::start_with(&storage, 1, |hub| hub.args(["--history-messages", "4"]));
    let mut ann = team.add("ann");
    for number in 0..30 {
        publish(&mut ann, "ops", &format!("update {number}"));
        let stored = texts(ann.call("history ops before=now").json());
        assert_eq!(stored.last(), Some(&format!("update {number}")));
        assert!(stored.len() <= 10, "{stored:?}");
        // A search of all channels makes the writer work through its backlog.
        ann.call("search update").ok();
    }
}
