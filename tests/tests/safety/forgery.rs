//! Clients cannot forge the hub's headers, the hub's name or the names of other people.

use hubbub_shared::message::headers::RESERVED;
use hubbub_tests::client::brokers::Nats;
use hubbub_tests::{Encoding, Hub, Storage, on_every_store, wait};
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
fn reserved_headers_of_broker_clients_are_escaped() {
    let hub = Hub::with(["--nats", "127.0.0.1:0"]);
    let mut reader = hub.client(Encoding::Json);
    reader.call("subscribe ops").ok();
    let mut nats = Nats::connect(&hub, &hub.token());
    nats.exchange("HPUB ops 21 21|NATS/1.0|hops: 3||");
    assert_eq!(reader.message().get("headers"), &json!({"hops#1": "3"}));
}

fn hub_publishes_under_a_name_that_no_client_can_take(storage: &Storage) {
    let run_dir = storage.path().join("run");
    let alpha = storage.hub_named("alpha").run_dir(&run_dir).start();
    let beta = storage.hub_named("beta").run_dir(&run_dir);
    let beta = beta.data_dir(&storage.path().join("beta")).start();
    let readers = [&alpha, &beta].map(|hub| {
        wait::until("the link", || (hub.stat("peers") == 1).then_some(()));
        let mut reader = hub.operator();
        reader.call("subscribe backup").ok();
        reader
    });

    let mut eve = alpha.named(Encoding::Json, "eve");
    assert_eq!(eve.call("name $hub").code(), "bad-name");
    eve.call("heartbeat add backup").ok();
    let headers = json!({"heartbeat": "fail"});
    eve.call_json(json!({"op": "publish", "channel": "backup", "data": "", "headers": headers}))
        .ok();
    for mut reader in readers {
        assert_eq!(reader.message().get("from"), "eve");
        assert_eq!(reader.message().get("from"), "$hub");
    }

    let messages = eve.call("history backup").json()["messages"].clone();
    let import = json!({"op": "import", "messages": messages});
    alpha.operator().call_json(import).ok();
}
