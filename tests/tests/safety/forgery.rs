//! Clients cannot forge the hub's headers, the hub's name or the names of other people.

use hubbub_shared::message::headers::RESERVED;
use hubbub_tests::client::brokers::Nats;
use hubbub_tests::{Encoding, Hub};
use serde_json::json;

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
