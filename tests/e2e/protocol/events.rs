//! `$sys` events and welcome messages.

use hubbub_tests::{Encoding, Hub, in_every_encoding};
use serde_json::json;

in_every_encoding!(
    client_lifecycle_events_are_published,
    client_welcome_is_sent_once_per_sender,
    server_welcome_is_sent_to_new_clients,
);

fn client_lifecycle_events_are_published(encoding: Encoding) {
    let hub = Hub::start();
    let mut watcher = hub.named(encoding, "watcher");
    watcher.call("subscribe $sys.client.*").ok();
    let mut bob = hub.client(Encoding::Json);
    let id = bob.whoami("client_id");
    let anon = bob.whoami("name");
    bob.call("name bob").ok();
    bob.call("close").ok();

    let events: Vec<String> = (0..3).map(|_| watcher.line()).collect();
    for (line, channel, parts) in [
        (&events[0], "[$sys.client.opened] ", [&id, &anon]),
        (&events[1], "[$sys.client.named] ", [&id, &"bob".to_owned()]),
        (
            &events[2],
            "[$sys.client.closed] ",
            [&id, &"bob".to_owned()],
        ),
    ] {
        assert!(line.starts_with(channel), "{events:#?}");
        assert!(
            parts.iter().all(|part| line.contains(*part)),
            "{line} should contain {parts:?}"
        );
    }
    assert!(events[2].contains("closed by client"), "{}", events[2]);
    watcher.assert_no_events();
}

fn client_welcome_is_sent_once_per_sender(encoding: Encoding) {
    let hub = Hub::start();
    let mut bob = hub.named(encoding, "bob");
    let mut eve = hub.named(encoding, "eve");
    bob.call("welcome I answer after lunch").ok();
    assert_eq!(bob.call("motd").ok(), "I answer after lunch");
    assert!(
        eve.call("whois bob")
            .lines()
            .join("\n")
            .contains("welcome: I answer after lunch")
    );
    eve.assert_no_events();

    eve.call("msg bob hi").ok();
    assert_eq!(eve.line(), "* welcome from bob: I answer after lunch");
    eve.call("msg bob hi again").ok();
    eve.assert_no_events();
    assert_eq!([bob.line(), bob.line()], ["<eve> hi", "<eve> hi again"]);
    bob.assert_no_events();
}

fn server_welcome_is_sent_to_new_clients(encoding: Encoding) {
    let hub = Hub::start();
    let mut operator = hub.operator();
    operator
        .call("welcome scope=server maintenance at noon")
        .ok();
    assert_eq!(
        operator.call("welcome scope=server").ok(),
        "maintenance at noon"
    );

    match encoding {
        Encoding::Text => {
            let mut socket = hub.socket();
            socket.send("ping\n");
            let lines = [
                socket.expect_line(),
                socket.expect_line(),
                socket.expect_line(),
            ];
            assert_eq!(
                (&*lines[0], &*lines[2]),
                ("ok pong", "* maintenance at noon")
            );
        }
        _ => {
            let mut client = hub.client(encoding);
            client.call_json(json!({"op": "hello"})).ok();
            let event = client.event();
            assert_eq!(
                (event.get("event"), event.get("code")),
                (&json!("notice"), &json!("welcome"))
            );
            assert!(
                event
                    .get("message")
                    .as_str()
                    .unwrap()
                    .contains("maintenance at noon")
            );
            client.assert_no_events();
        }
    }
}

#[test]
fn client_events_have_sequence_numbers() {
    let hub = Hub::start();
    let mut watcher = hub.client(Encoding::Json);
    watcher.call("subscribe $sys.client.opened").ok();
    let others: Vec<_> = (0..5).map(|_| hub.client(Encoding::Json)).collect();
    let first = watcher.event();
    for n in 1..others.len() as u64 {
        let next = watcher.event();
        assert_eq!(
            next.get("seq").as_u64(),
            first.get("seq").as_u64().map(|s| s + n)
        );
        // `origin` identifies the server incarnation that published the event.
        assert_eq!(next.get("origin"), &hub.ready()["origin"]);
        for key in ["client_id", "name", "ip", "port"] {
            assert!(next.get("data").get(key).is_some(), "no {key} in {next:?}");
        }
    }
}
