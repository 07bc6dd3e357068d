//! Clients cannot forge the hub's headers, the hub's name or the names of other people.

use crate::safety::fixture::{PASSWORD, add_admin, create_token, login};
use hubbub_shared::message::headers::RESERVED;
use hubbub_shared::protocol::limits::MAX_HEADERS;
use hubbub_tests::client::brokers::Nats;
use hubbub_tests::{Encoding, Hub, Storage, on_every_store, settle};
use serde_json::json;

on_every_store!(hub_publishes_under_a_name_that_no_client_can_take);

#[test]
fn commands_reject_reserved_headers() {
    let hub = Hub::start();
    let mut eve = hub.named(Encoding::Json, "eve");
    for mut command in [
        json!({"op": "publish", "channel": "ops", "data": ""}),
        json!({"op": "schedule", "channel": "ops", "at": "1h", "data": ""}),
        json!({"op": "msg", "to": "eve", "data": ""}),
        json!({"op": "alert", "action": "open", "channel": "ops", "text": "x"}),
    ] {
        for name in RESERVED {
            command["headers"] = json!({name: "3"});
            let (_, error) = eve.call_json(command.clone()).error();
            assert!(error.contains("only the hub"), "{command}: {error}");
        }
    }

    let escaped = r#"{"channel":"ops","data":"","headers":{"\u0068ops":"3"}}"#;
    let response = hub.http("POST /v1/publish", &[], escaped);
    assert!(response.body.contains("only the hub"), "{response:?}");
    // The headers of dead letters and system events are protected by their channels.
    for channel in ["$dead.workers", "$sys.clients"] {
        eve.call(&format!("publish {channel} x")).error();
    }
}

#[test]
fn headers_that_the_hub_adds_do_not_prevent_import() {
    let hub = Hub::start();
    let mut operator = hub.operator();
    let mut headers = json!({"alert": "open"});
    for n in 1..MAX_HEADERS {
        headers[format!("h{n}")] = json!("x");
    }
    let publish = json!({"op": "publish", "channel": "ops", "data": "x", "headers": headers});
    operator.call_json(publish).ok();

    let messages = operator.call("history ops").json()["messages"].clone();
    assert!(messages[0]["headers"].as_object().unwrap().len() > MAX_HEADERS);
    operator
        .call_json(json!({"op": "import", "messages": messages}))
        .ok();
}

#[test]
fn reserved_headers_of_broker_clients_are_escaped() {
    let hub = Hub::with(["--nats", "127.0.0.1:0"]);
    let mut reader = hub.client(Encoding::Json);
    reader.call("subscribe ops").ok();
    let mut nats = Nats::connect(&hub, &hub.token());
    nats.exchange("HPUB ops 21 21|NATS/1.0|hops: 3||");
    assert_eq!(reader.message().get("headers"), &json!({"hops#1": "3"}));

    nats.exchange("SUB chat 1");
    let headers = json!({"deleted-by#1": "ann"});
    let publish = json!({"op": "publish", "channel": "chat", "data": "x", "headers": headers});
    reader.call_json(publish).ok();
    let received = nats.lines(5);
    assert!(received.contains("|deleted-by#1: ann|"), "{received}");
}

fn hub_publishes_under_a_name_that_no_client_can_take(storage: &Storage) {
    let run_dir = storage.path().join("run");
    let alpha = storage.hub_named("alpha").run_dir(&run_dir).start();
    let beta = storage.hub_named("beta").run_dir(&run_dir);
    let beta = beta.data_dir(&storage.path().join("beta")).start();
    settle([&alpha, &beta]);
    let mut readers = [&alpha, &beta].map(|hub| {
        let mut reader = hub.operator();
        reader.call("subscribe backup").ok();
        reader
    });

    let mut eve = alpha.named(Encoding::Json, "eve");
    assert_eq!(eve.call("name $hub").code(), "bad-name");
    eve.call("monitor add backup kind=activity").ok();
    let headers = json!({"heartbeat": "fail"});
    eve.call_json(json!({"op": "publish", "channel": "backup", "data": "", "headers": headers}))
        .ok();
    for reader in &mut readers {
        assert_eq!(reader.message().get("from"), "eve");
        assert_eq!(reader.message().get("from"), "$relay");
    }
    eve.call("publish backup done").ok();
    for reader in &mut readers {
        assert_eq!(reader.message().get("from"), "eve");
        assert_eq!(reader.message().get("from"), "$hub");
    }

    let messages = eve.call("history backup").json()["messages"].clone();
    let import = json!({"op": "import", "messages": messages});
    alpha.operator().call_json(import).ok();
}

#[test]
fn names_of_other_people_and_of_servers_are_reserved() {
    let hub = hubbub_tests::hub::builder().name("alpha").start();
    let mut operator = add_admin(&hub);
    let [mut mark, mut eve] = ["mark", "eve"].map(|name| {
        operator
            .call(&format!("account add {name} role=member"))
            .ok();
        login(&hub, &create_token(&mut operator, name))
    });
    operator.call("account add gone").ok();
    operator.call("account delete gone").ok();
    mark.call("profile Big Boss").ok();

    for (name, code) in [
        ("Big\u{200d} B\u{43e}ss", "name-taken"),
        ("Gone", "name-taken"),
        ("Operator", "name-taken"),
        ("the operator", "name-taken"),
        ("(hidden)", "name-taken"),
        ("A1pha", "name-taken"),
        ("Big Boss \u{200d} \u{200d} x", "bad-name"),
        ("Big Boss\u{2800}x", "bad-name"),
        ("\u{200d}$hub", "bad-name"),
        ("\u{ff04}hub", "bad-name"),
    ] {
        let reply = eve.call_json(json!({"op": "profile", "display_name": name}));
        assert_eq!(reply.code(), code, "{name}");
    }
    for name in ["Big_B0ss", "rnark", "Alpha", "0perator", "the_operator"] {
        assert_eq!(eve.call(&format!("name {name}")).code(), "name-taken");
    }
    let token = operator.call("invite create").json()["token"].clone();
    for (name, display_name) in [
        ("bigboss", ""),
        ("rnark", ""),
        ("zoe", "Big Boss"),
        ("alpha", ""),
        ("the-operator", ""),
        ("zoe", "(hidden)"),
    ] {
        let reply = hub.client(Encoding::Json).call_json(json!({
            "op": "signup", "token": token, "password": PASSWORD,
            "name": name, "display_name": display_name,
        }));
        assert_eq!(reply.code(), "name-taken", "{name}");
    }

    // A display name is free again once its owner changes it, and yields to a new account.
    mark.call("name BigBoss").ok();
    mark.call("profile Mark").ok();
    eve.call("profile Big Boss").ok();
    operator.call("account add bigboss").ok();
    assert!(eve.call("profile").json()["people"][0]["display_name"].is_null());
}
