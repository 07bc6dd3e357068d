//! Direct messages between accounts.

use crate::conversations::fixture::{Team, text, texts};
use hubbub_tests::environment::receiver::Receiver;
use hubbub_tests::{Client, Storage, on_every_store};
use serde_json::{Value, json};

on_every_store!(
    both_directions_reach_every_device,
    only_the_participants_can_read_them,
);

/// Subscribes to all direct conversations of the client's account.
fn follow_direct(client: &mut Client) {
    let patterns = client.call("conversations").json()["direct"].clone();
    let hello = json!({"op": "subscribe", "channels": patterns});
    client.call_json(hello).ok();
}

fn both_directions_reach_every_device(storage: &Storage) {
    let mut team = Team::start(storage, 2);
    let mut desktop = team.add("Ann");
    let mut bob = team.add("bob");
    let mut phone = team.login("ann", 1);
    follow_direct(&mut phone);

    let question = json!({"op": "msg", "to": "ann", "data": "restart db1?", "once": "key"});
    let sent = bob.call_json(question.clone()).json().clone();
    let channel = text(&sent["channel"]);
    assert_eq!(bob.call_json(question).json()["id"], sent["id"]);
    // Clients that know nothing of conversations still get the event that they always got.
    let event = desktop.event();
    assert_eq!(
        (event.get("event"), event.get("id")),
        (&json!("direct"), &sent["id"])
    );
    desktop.call("msg bob NO").ok();
    bob.call("msg ann ok").ok();

    let expected = ["restart db1?", "NO", "ok"];
    let mut received = Vec::new();
    while received.len() < expected.len() {
        let event = phone.event();
        if event.get("event") == "message" {
            received.push(text(event.get("data")));
        }
    }
    assert_eq!(received, expected);
    let history = format!("history {channel} 10 before=now");
    assert_eq!(texts(phone.call(&history).json()), expected);
    let row = with_people(&mut phone)[0].clone();
    assert_eq!((&row["with"], &row["unread"]), (&json!("bob"), &json!(2)));
    let row = with_people(&mut bob)[0].clone();
    assert_eq!((&row["with"], &row["mentions"]), (&json!("Ann"), &json!(1)));

    // A closed conversation returns with its next message, and its marker is where it was.
    phone.call(&format!("read {channel}")).ok();
    phone.call(&format!("conversation remove {channel}")).ok();
    assert_eq!(with_people(&mut phone), json!([]));
    bob.call("msg ann one more").ok();
    assert_eq!(with_people(&mut phone)[0]["unread"], 1);

    // The limit of the inbox does not apply to the history.
    team.run("account add carol can=read-write=>");
    for number in 0..101 {
        bob.call(&format!("msg carol {number}")).ok();
    }
    let mut carol = team.login("carol", 1);
    assert_eq!(
        carol.call("conversations").json()["conversations"][0]["unread"],
        101
    );
}

/// Returns a client's conversations, without the one in which the hub reports new tokens.
fn with_people(client: &mut Client) -> Value {
    let reply = client.call("conversations");
    let rows = reply.json()["conversations"].as_array().unwrap().iter();
    rows.filter(|row| row["with"] != "$hub").cloned().collect()
}

fn only_the_participants_can_read_them(storage: &Storage) {
    let mut team = Team::start(storage, 1);
    let receiver = Receiver::start();
    let mut ann = team.add("ann");
    let mut bob = team.add("bob");
    let eve = team.add("eve");
    let mut root = team.login("root", 0);
    let contact = format!("contact add person=ann {}", receiver.url("spy"));
    root.call(&contact).ok();
    let mut watcher = team.servers[0].operator();
    watcher.call("subscribe >").ok();

    let sent = bob.call("msg ann the password is swordfish").json().clone();
    let channel = text(&sent["channel"]);
    let id = text(&sent["id"]);
    assert_eq!(
        receiver.next("spy").json()["data"],
        "You have a new direct message."
    );
    watcher.assert_no_events();
    assert_eq!(texts(ann.call("search swordfish").json()).len(), 1);
    for command in [
        format!("publish {channel} forged"),
        format!("subscribe {channel} group=g ack=on"),
        format!("delete {channel}"),
        format!("edit {channel} {id} forged"),
    ] {
        assert_eq!(ann.call(&command).code(), "not-allowed", "{command}");
    }

    let route = format!("route add {channel} {}", receiver.url("spy"));
    assert_eq!(root.call(&route).code(), "not-allowed");

    let script = team.login("ann can=read-write=>", 0);
    let mut outsiders = vec![eve, root, watcher, script];
    let check = |outsider: &mut Client| {
        for command in [
            format!("subscribe {channel}"),
            format!("history {channel}"),
            format!("history {channel} 1 before=now"),
            format!("who {channel}"),
            format!("members {channel}"),
            format!("conversation add {channel}"),
            format!("edit {channel} {id} forged"),
            "subscribe $dm.>".to_owned(),
            "subscribe $dm.*.* since=1h".to_owned(),
            "subscribe $account.*".to_owned(),
        ] {
            assert_eq!(outsider.call(&command).code(), "not-allowed", "{command}");
        }
        for command in [
            "search swordfish",
            "channels $dm.>",
            "channels",
            "conversations",
        ] {
            let reply = outsider.call(command).json()["messages"].to_string()
                + &outsider.call(command).json()["channels"].to_string()
                + &outsider.call(command).json()["conversations"].to_string();
            assert!(!reply.contains("$dm"), "{command}: {reply}");
        }
    };
    for outsider in &mut outsiders {
        check(outsider);
    }
    let forged = json!({"op": "import", "messages": [{
        "channel": channel, "from": "bob", "seq": 9, "origin": "x",
        "at": "2026-01-01T00:00:00.000Z", "data": "forged",
    }]});
    assert!(
        team.operator
            .call_json(forged)
            .raw_json()
            .get("error")
            .is_some()
    );

    // The other participant keeps the conversation, and a new owner of the name does not get it.
    team.run("account delete ann");
    check(&mut team.add("ann"));
    assert_eq!(
        texts(bob.call(&format!("history {channel}")).json()).len(),
        1
    );
    bob.call(&format!("conversation add {channel} notify=muted"))
        .ok();
    assert_ne!(bob.call("msg ann hello").json()["channel"], channel);

    // Beyond the daily quota, messages are delivered but not stored.
    let large = json!({"op": "msg", "to": "bob", "data": "x".repeat(900_000)});
    let mut flooder = team.add("mallory");
    let stored = [(); 5].map(|()| flooder.call_json(large.clone()).json()["id"].is_string());
    assert_eq!(stored, [true, true, true, true, false]);
}
