//! Direct messages, lists and history give the same results on every server.

use crate::cluster::wait_resolvable;
use hubbub_shared::protocol::limits::MAX_JSON_DEPTH;
use hubbub_tests::cluster::{NAMES, missing};
use hubbub_tests::{Client, Cluster, Encoding, in_every_encoding, wait};
use serde_json::{Value, json};

in_every_encoding!(
    direct_message_finds_recipient_on_any_server,
    direct_message_reaches_all_connections_of_recipient,
    welcome_text_of_remote_client_is_shown_once,
    query_fails_only_if_no_server_has_channel,
);

fn direct_message_finds_recipient_on_any_server(encoding: Encoding) {
    let cluster = Cluster::with(3, |_, hub| hub.allow_remote_clients());
    cluster.wait_joined();
    let mut ann = cluster.named(0, encoding, "ann");
    let mut bob = cluster.named(1, encoding, "bob");
    // The two Carls count as different users, because they connect from different addresses.
    let carl = cluster.hub(2).remote_client(encoding, "Carl");
    let mut carls = [cluster.named(1, encoding, "carl"), carl];
    for name in ["ann@alpha", "bob@beta", "carl@beta", "Carl@gamma"] {
        wait_resolvable(&cluster, name);
    }

    ann.call("msg bob by the bare name").ok();
    assert_eq!(bob.line(), "<ann> by the bare name");
    ann.call("msg BOB@Beta exactly").ok();
    assert_eq!(bob.line(), "<ann> exactly");
    bob.call("msg ann back").ok();
    assert_eq!(ann.line(), "<bob> back");

    let (code, message) = ann.call("msg carl which one?").error();
    assert_eq!(code, "ambiguous");
    assert!(
        message.contains("carl@beta") && message.contains("carl@gamma"),
        "{message}"
    );
    ann.call("msg carl@gamma you").ok();
    assert_eq!(carls[1].line(), "<ann> you");
    bob.call("msg carl the local one").ok();
    assert_eq!(carls[0].line(), "<bob> the local one");

    for unknown in ["dora", "dora@beta", "ann@beta", "bob@nowhere"] {
        assert_eq!(
            ann.call(&format!("msg {unknown} hello")).code(),
            "no-such-client",
            "{unknown}"
        );
    }
    for client in [&mut ann, &mut bob].into_iter().chain(&mut carls) {
        client.assert_no_events();
    }

    drop(bob);
    wait::until("bob's disconnect to propagate", || {
        (ann.call("whois bob").lines()[0].starts_with("error no-such-client")).then_some(())
    });
}

fn direct_message_reaches_all_connections_of_recipient(encoding: Encoding) {
    let cluster = Cluster::joined(3);
    let mut bob = cluster.named(0, encoding, "bob");
    let mut anns = [1, 2, 2].map(|index| cluster.named(index, encoding, "ann"));
    for name in ["ann@beta", "ann@gamma"] {
        wait_resolvable(&cluster, name);
    }
    wait::until("all of ann's connections to be listed", || {
        bob.call("whois ann")
            .lines()
            .join(" ")
            .contains("connections")
            .then_some(())
    });

    for to in ["ann", "ann@beta", "ann@gamma"] {
        bob.call(&format!("msg {to} hi")).ok();
        assert!(anns.iter_mut().all(|ann| ann.line() == "<bob> hi"), "{to}");
    }
    let [first, ..] = &mut anns;
    first.call("msg ann a note to myself").ok();
    assert!(
        anns.iter_mut()
            .all(|ann| ann.line() == "<ann> a note to myself")
    );
    if encoding != Encoding::Text {
        // `once` is the idempotency key, and `repeat` marks a retry. The retried message is
        // delivered once and receives the original reply.
        let mut command = json!({"op": "msg", "to": "ann", "data": 1, "once": "a1"});
        for _ in 0..2 {
            let reply = bob.call_json(command.clone());
            assert_eq!(
                reply.json()["delivered_to"].as_array().map(Vec::len),
                Some(3)
            );
            command["repeat"] = json!(true);
        }
        for ann in &mut anns {
            assert_eq!(ann.event().get("data"), 1);
        }
        let whois = bob.call("whois ann@beta");
        assert_eq!(
            (&whois.json()["server"], &whois.json()["connections"]),
            (&json!("beta"), &json!(3))
        );
    }
    for ann in &mut anns {
        ann.assert_no_events();
    }
}

fn welcome_text_of_remote_client_is_shown_once(encoding: Encoding) {
    let cluster = Cluster::joined(2);
    let mut ann = cluster.named(0, encoding, "ann");
    let mut eve = cluster.named(0, encoding, "eve");
    let mut bob = cluster.named(1, encoding, "bob");
    bob.call("welcome back at noon").ok();
    wait_resolvable(&cluster, "bob@beta");
    for client in [&mut ann, &mut eve] {
        client.call("msg bob one").ok();
        assert_eq!(client.line(), "* welcome from bob: back at noon");
        client.call("msg bob@beta two").ok();
        client.assert_no_events();
    }
    for line in ["<ann> one", "<ann> two", "<eve> one", "<eve> two"] {
        assert_eq!(bob.line(), line);
    }
}

fn query_fails_only_if_no_server_has_channel(encoding: Encoding) {
    let cluster = Cluster::joined(2);
    let mut ann = cluster.named(0, encoding, "ann");
    for command in ["who room", "history room"] {
        assert_eq!(ann.call(command).code(), "no-such-channel", "{command}");
    }
    let mut bob = cluster.named(1, encoding, "bob");
    bob.call("subscribe room").ok();
    bob.call("publish room hello").ok();
    for command in ["who room", "history room"] {
        assert!(
            ann.call(command)
                .lines()
                .iter()
                .any(|line| line.contains("bob")),
            "{command}"
        );
    }
    // An empty result is not an error if the channel exists.
    ann.call("history room after=2100-01-01T00:00:00Z").ok();
    assert_eq!(
        ann.call("history nope after=2100-01-01T00:00:00Z").code(),
        "no-such-channel"
    );
}

#[test]
fn maximally_nested_payload_appears_in_remote_history() {
    let cluster = Cluster::joined(2);
    let mut ann = cluster.named(0, Encoding::Json, "ann");
    let mut bob = cluster.named(1, Encoding::Json, "bob");
    ann.call("subscribe room").ok();
    let deep = format!(
        "{}1{}",
        "[".repeat(MAX_JSON_DEPTH - 1),
        "]".repeat(MAX_JSON_DEPTH - 1)
    );
    let data: Value = serde_json::from_str(&deep).unwrap();
    ann.call_json(json!({ "op": "publish", "channel": "room", "data": data }))
        .json();
    assert_eq!(ann.event().get("data").to_string(), deep);
    let history = bob.call("history room");
    // `missing` lists the servers that did not respond.
    assert!(missing(&history.json()["missing"]).is_empty());
    assert_eq!(history.json()["messages"][0]["data"].to_string(), deep);
}

/// Returns the rows of `reply[key]`, sorted and without time-dependent fields.
fn normalized_rows(reply: &Value, key: &str) -> Vec<Value> {
    assert!(reply.get("missing").is_none(), "{reply}");
    let mut rows = reply[key]
        .as_array()
        .unwrap_or_else(|| panic!("no {key} in {reply}"))
        .clone();
    for row in &mut rows {
        let row = row.as_object_mut().unwrap();
        for field in ["duration_s", "p50_us", "p99_us"] {
            row.remove(field);
        }
    }
    // The harness's own anonymous connections may still be closing.
    rows.retain(|row| {
        !row["name"]
            .as_str()
            .is_some_and(|name| name.starts_with("anon-"))
    });
    rows.sort_by_key(Value::to_string);
    rows
}

#[test]
fn every_server_returns_same_results() {
    let cluster = Cluster::joined(3);
    let mut observers: Vec<Client> = (0..3)
        .map(|index| cluster.named(index, Encoding::Json, &format!("tester{index}")))
        .collect();
    let mut ann = cluster.client(0, Encoding::Json);
    ann.call_json(json!({"op": "hello", "name": "ann", "client": "editor/1"}))
        .ok();
    ann.call("welcome hello there").ok();
    ann.call("subscribe ops.> chat").ok();
    let mut bob = cluster.named(1, Encoding::Text, "bob");
    bob.call("subscribe ops.deploy").ok();
    bob.call("create plans future work").ok();
    let mut eve = cluster.named(2, Encoding::Frame, "eve");
    eve.call("subscribe chat group=g").ok();
    eve.call("topic chat about everything").ok();
    for n in 0..4 {
        for client in [&mut ann, &mut bob, &mut eve] {
            client.call(&format!("publish ops.deploy {n}")).ok();
            client.call(&format!("publish chat {n}")).ok();
        }
    }
    for name in [
        "ann@alpha",
        "bob@beta",
        "eve@gamma",
        "tester0@alpha",
        "tester1@beta",
        "tester2@gamma",
    ] {
        wait_resolvable(&cluster, name);
    }

    let mut query_all = |command: &str, key: &str| -> Vec<Value> {
        let mut results = observers
            .iter_mut()
            .map(|observer| normalized_rows(observer.call(command).json(), key));
        let first = results.next().unwrap();
        for (index, result) in results.enumerate() {
            assert_eq!(
                result,
                first,
                "{command} on {} and on {}",
                NAMES[index + 1],
                NAMES[0]
            );
        }
        first
    };
    let names = |rows: &[Value]| {
        let mut names: Vec<String> = rows
            .iter()
            .map(|row| row["name"].as_str().unwrap().to_owned())
            .collect();
        names.sort();
        names
    };

    let clients = query_all("clients", "clients");
    assert_eq!(
        names(&clients),
        ["ann", "bob", "eve", "tester0", "tester1", "tester2"]
    );
    let row = clients.iter().find(|row| row["name"] == "ann").unwrap();
    assert_eq!(
        (&row["server"], &row["client"], &row["welcome"]),
        (&json!("alpha"), &json!("editor/1"), &json!("hello there"))
    );
    assert_eq!(
        names(&query_all("clients *e*", "clients")),
        ["eve", "tester0", "tester1", "tester2"]
    );
    assert_eq!(
        names(&query_all("who ops.deploy", "clients")),
        ["ann", "bob"]
    );
    assert_eq!(names(&query_all("who chat", "clients")), ["ann", "eve"]);
    let channels = query_all("channels", "channels");
    assert_eq!(names(&channels), ["chat", "ops.deploy", "plans"]);
    let chat = channels.iter().find(|row| row["name"] == "chat").unwrap();
    assert_eq!(
        (&chat["subscribers"], &chat["messages"]),
        (&json!(2), &json!(12))
    );
    assert_eq!(chat["topic"], "about everything");
    let history = query_all("history chat", "messages");
    assert_eq!(history.len(), 12);
    assert_eq!(query_all("history chat 5", "messages").len(), 5);

    for observer in &mut observers {
        let whois = observer.call("whois ann");
        assert_eq!(whois.json()["server"], "alpha");
        assert_eq!(whois.json()["channels"], json!(["ops.>", "chat"]));
        assert_eq!(
            observer.call("topic chat").json()["topic"],
            "about everything"
        );
        assert_eq!(observer.call("topic chat").json()["set_by"], "eve");
        assert_eq!(observer.call("topic plans").json()["topic"], "future work");
        let local = observer.call_json(json!({"op": "clients", "scope": "server"}));
        assert_eq!(
            normalized_rows(local.json(), "clients").len(),
            2,
            "expected the observer and one other client"
        );
    }
}

#[test]
fn merged_history_is_chronological_and_keeps_publish_order() {
    let cluster = Cluster::joined(3);
    let mut clients: Vec<Client> = (0..3)
        .map(|index| cluster.client(index, Encoding::Json))
        .collect();
    for n in 0..30 {
        clients[n % 3].call(&format!("publish log {n}")).ok();
    }
    for client in &mut clients {
        let history = client.call("history log").json()["messages"].clone();
        let history = history.as_array().unwrap();
        let data: Vec<i64> = history
            .iter()
            .map(|message| message["data"].as_str().unwrap().parse().unwrap())
            .collect();
        let timestamps: Vec<&str> = history
            .iter()
            .map(|message| message["at"].as_str().unwrap())
            .collect();
        assert!(timestamps.is_sorted(), "{timestamps:?}");
        for server in 0..3 {
            let from_server: Vec<i64> = data.iter().copied().filter(|n| n % 3 == server).collect();
            assert!(
                from_server.is_sorted() && from_server.len() == 10,
                "{data:?}"
            );
        }
    }
}

#[test]
fn pipelined_commands_get_complete_replies_in_order() {
    let cluster = Cluster::joined(3);
    let mut clients: Vec<Client> = (0..3)
        .map(|index| cluster.named(index, Encoding::Json, &format!("p{index}")))
        .collect();
    for client in &mut clients {
        client.call("subscribe ops").ok();
    }
    for (index, server) in NAMES[..3].iter().enumerate() {
        wait_resolvable(&cluster, &format!("p{index}@{server}"));
    }

    for round in 0..30 {
        let mut socket = cluster.hub(round % 3).socket();
        socket.send(
            "clients p*\nwho ops\nwhois p1\nsubscribe ops\nping\npublish ops hi\nhistory ops \
             1\nquit\n",
        );
        let lines = socket.read_lines_to_end();
        // The status line of each reply, and the number of rows that precede it.
        let mut replies: Vec<(&str, usize)> = Vec::new();
        let mut rows = 0;
        for line in &lines {
            if line.starts_with("ok") || line.starts_with("error") {
                replies.push((line, std::mem::take(&mut rows)));
            } else if line.starts_with("  ") {
                rows += 1;
            } else {
                assert!(
                    line.ends_with(": hi"),
                    "the only event should be the client's own message: {lines:#?}"
                );
            }
        }
        let (statuses, rows): (Vec<&str>, Vec<usize>) = replies.into_iter().unzip();
        assert!(
            statuses.len() == 8 && statuses.iter().all(|status| status.starts_with("ok")),
            "{lines:#?}"
        );
        assert_eq!(
            (statuses[4], statuses[5]),
            ("ok pong", "ok published ops to 4"),
            "{lines:#?}"
        );
        // `clients` and `who` list three rows each, `whois` more than five, and `history` one.
        assert!(
            rows[..2] == [3, 3] && rows[2] > 5 && rows[3..] == [0, 0, 0, 1, 0],
            "{rows:?} {lines:#?}"
        );
        for client in &mut clients {
            assert_eq!(client.message().get("data"), "hi");
        }
    }
}
