//! Private channels: who may use them, and that no wildcard exposes them.

use crate::conversations::fixture::{Team, publish, server, text, texts};
use hubbub_tests::client::brokers::Connect;
use hubbub_tests::environment::receiver::Receiver;
use hubbub_tests::{Backend, Client, Storage, on_every_store, wait};
use serde_json::json;

on_every_store!(only_members_use_private_channel);

#[track_caller]
fn assert_denied(client: &mut Client, lines: &[&str]) {
    for line in lines {
        assert_eq!(client.call(line).code(), "not-allowed", "{line}");
    }
}

fn only_members_use_private_channel(storage: &Storage) {
    let mut team = Team::start(storage, 2);
    let [mut ann, _, _] = ["ann", "bob", "eve"].map(|name| team.add(name));
    let [mut bob, mut eve] = ["bob", "eve"].map(|name| team.login(name, 1));
    team.run("account add ci can=write=builds.>");

    // A channel that is in use cannot be captured.
    publish(&mut eve, "used", "hi");
    eve.call("subscribe awaited").ok();
    eve.call("conversation add followed").ok();
    for name in ["used", "awaited", "followed", "general"] {
        let (_, message) = ann.call(&format!("private create {name}")).error();
        assert!(message.contains("is in use"), "{name}: {message}");
    }
    let (_, message) = ann.call("private create leads ci").error();
    assert!(message.contains("allow ci leads"), "{message}");

    assert_eq!(
        *ann.call("private create leads Bob").json(),
        json!({
            "channel": "leads", "private": true, "owner": "ann", "members": ["ann", "bob"],
            "summary": "leads is private: @ann @bob"
        })
    );
    let row = bob.call("channels leads").json()["channels"][0].clone();
    assert_eq!(
        (&row["private"], &row["durable"]),
        (&json!(true), &json!(true))
    );
    bob.call("subscribe leads").ok();
    publish(&mut ann, "leads", "secret");
    assert_eq!(bob.message().get("data"), "secret");
    ann.call("alert open leads secret").ok();
    ann.call("schedule leads 1h secret").ok();

    assert_denied(
        &mut eve,
        &[
            "subscribe leads",
            "history leads",
            "publish leads hi",
            "members leads",
            "who leads",
            "delete leads",
            "silence leads 1h",
            "conversation add leads notify=all",
            "oncall leads",
            "private add leads eve",
            "private create leads",
        ],
    );
    for line in [
        "channels",
        "whois bob",
        "clients",
        "alerts",
        "schedules",
        "search secret",
    ] {
        let reply = eve.call(line).json().to_string();
        assert!(!reply.contains("leads"), "{line}: {reply}");
    }
    assert_denied(&mut bob, &["private remove leads ann", "private off leads"]);
    assert!(text(&team.run("allow eve leads read")["warning"]).contains("private add"));

    // Any member adds, and a removal ends the subscription on every server.
    bob.call("private add leads eve").ok();
    assert_eq!(texts(eve.call("history leads").json())[0], "secret");
    let listed = |client: &mut Client| client.call("conversations").json().to_string();
    assert!(listed(&mut eve).contains("leads"));
    eve.call("private remove leads eve").ok();
    assert!(!listed(&mut eve).contains("leads"));
    ann.call("private remove leads bob").ok();
    while !bob.line().contains("subscription to leads was revoked") {}

    // Privacy outlasts the channel, its members and the servers.
    team.run("delete leads");
    team.run("account delete ann");
    team.servers.clear();
    team.servers.push(server(storage, "alpha").start());
    team.operator = team.servers[0].operator();
    let mut later_ann = team.add("ann");
    assert_denied(
        &mut later_ann,
        &["publish leads hi", "private create leads"],
    );
    team.run("private off leads");
    publish(&mut later_ann, "leads", "public");
}

#[test]
fn wildcards_never_match_private_channel() {
    let storage = Backend::Sqlite.storage();
    let receiver = Receiver::start();
    let mut team = Team::start(&storage, 2);
    let mut ann = team.add("ann");
    // An admin may read the channel, so only the wildcard rule can hide it.
    let token = team.token("root");
    let device = Connect {
        id: "device",
        expiry_s: 200,
        token: &token,
        ..Connect::default()
    };
    let mut mqtt = device.connect(&team.servers[0]);
    mqtt.publish("team/leads", "secret, retained", true);
    mqtt.publish("team/open", "retained", true);
    publish(&mut ann, "team.leads", "secret, from memory");
    let mut listeners = Vec::new();
    for (options, server) in [("", 0), ("", 1), ("group=q", 1), ("group=w ack=on", 0)] {
        let mut listener = team.login("root", server);
        listener.call(&format!("subscribe team.> {options}")).ok();
        listeners.push(listener);
    }
    team.run(&format!("route add team.> {}", receiver.url("all")));
    team.run(&format!("route add team.leads {}", receiver.url("exact")));

    team.run("private create team.leads ann");
    mqtt.subscribe("team/#", 1);
    assert_eq!(mqtt.receive_and_ack(), "team/open retained");
    mqtt.assert_no_packets();
    mqtt.disconnect();
    publish(&mut ann, "team.leads", "secret");
    assert_eq!(receiver.next("exact").json()["data"], "secret");
    // Durable messages arrive in order, so `end` proves that the secret was skipped.
    team.run("create team.end keep=1d");
    publish(&mut ann, "team.end", "end");

    for listener in &mut listeners {
        assert_eq!(listener.message().get("data"), "end");
    }
    assert_eq!(receiver.next("all").json()["data"], "end");
    assert_eq!(
        device.connect(&team.servers[1]).receive_and_ack(),
        "team/end end"
    );
    for (options, server) in [("", 0), ("", 1), ("group=late ack=on in_flight=10", 0)] {
        let mut late = team.login("root", server);
        late.call(&format!("subscribe team.> since=1h {options}"))
            .ok();
        loop {
            let message = late.message();
            assert_ne!(message.get("channel"), "team.leads", "{options}");
            if message.get("data") == "end" {
                break;
            }
        }
    }
    for line in [
        "history team.>",
        "history team.* after=1h",
        "history >",
        "history > before=now",
    ] {
        let history = team.operator.call(line).json()["messages"].to_string();
        assert!(history.contains("team.end"), "{line}: {history}");
        assert!(!history.contains("secret"), "{line}: {history}");
    }

    // An outsider cannot silence the channel with a wildcard either.
    team.add("eve").call("silence team.> 1h").ok();
    publish(&mut ann, "team.leads", "not silenced");
    assert_eq!(receiver.next("exact").json()["data"], "not silenced");

    // A dead letter is discarded, because an outsider could read it.
    team.run("allow eve $dead.mine read");
    ann.call("subscribe team.leads group=mine ack=on attempts=1")
        .ok();
    team.run("publish team.leads fails");
    let delivery = text(ann.message().get("delivery"));
    ann.call(&format!("nack {delivery}")).ok();
    wait::until("the dead letter to be discarded", || {
        let is_logged =
            |hub: &hubbub_tests::Hub| hub.log().contains("dead letter of a private channel");
        team.servers.iter().any(is_logged).then_some(())
    });

    team.run("private off team.leads");
    publish(&mut ann, "team.leads", "public");
    assert_eq!(listeners[1].message().get("data"), "public");
}

#[test]
fn frozen_server_does_not_serve_removed_member() {
    let storage = Backend::Sqlite.storage();
    let mut team = Team::start(&storage, 2);
    let [mut ann, _] = ["ann", "bob"].map(|name| team.add(name));
    ann.call("private create leads bob").ok();
    let [mut subscriber, mut reader] = [(); 2].map(|()| team.login("bob", 1));
    subscriber.call("subscribe leads").ok();

    team.servers[1].pause();
    ann.call("private remove leads bob").ok();
    publish(&mut ann, "leads", "secret");
    reader.send("history leads");
    team.servers[1].process().resume();

    assert_eq!(reader.reply("history leads").code(), "not-allowed");
    loop {
        let line = subscriber.line();
        assert!(!line.contains("secret"), "{line}");
        if line.contains("subscription to leads was revoked") {
            break;
        }
    }
}

#[test]
fn history_of_pattern_skips_pages_of_private_messages() {
    let storage = Backend::Sqlite.storage();
    let mut team = Team::start(&storage, 1);
    let mut ann = team.add("ann");
    team.run("private create team.leads ann");
    team.run("create team.open keep=1d");
    publish(&mut ann, "team.open", "first");
    // These fill several pages.
    for _ in 0..24 {
        publish(&mut ann, "team.leads", &"x".repeat(60_000));
    }
    publish(&mut ann, "team.open", "last");

    let page = ann.call("history team.> after=1h").json().clone();
    // A shorter page would reveal the size of the private messages.
    assert_eq!(texts(&page), ["first", "last"]);
    let history = ann.call("history team.>").json().clone();
    assert_eq!(texts(&history), ["first", "last"]);

    team.run("deny ann team.open");
    assert_denied(&mut ann, &["history team.>", "history team.> after=1h"]);
}
