//! Request/reply: built-in and client-provided services, load balancing, and failure handling.

use hubbub_tests::{Client, Encoding, Hub, in_every_encoding, wait};
use serde_json::{Value, json};
use std::collections::HashSet;

in_every_encoding!(
    builtin_text_services_respond,
    provider_serves_requesters_in_any_encoding,
    requests_are_balanced_across_providers,
    provider_disconnect_fails_pending_requests,
    only_assigned_provider_can_respond_and_only_once,
    service_list_shows_counters_and_descriptions,
    unserve_removes_provider,
    request_fails_over_to_next_provider,
);

/// Extracts the ID from a request event, such as `request ID normalize bob: text`.
fn request_id(event: &hubbub_tests::Event, service: &str) -> String {
    let words: Vec<&str> = event.line.split(' ').collect();
    assert!(words[0] == "request" && words[2] == service, "{event:?}");
    words[1].to_owned()
}

fn builtin_text_services_respond(encoding: Encoding) {
    let hub = Hub::start();
    let mut client = hub.client(encoding);
    assert_eq!(
        client.call("request reverse stressed").ok(),
        "reverse: desserts"
    );
    assert_eq!(
        client.call("request echo  as  it is").ok(),
        "echo:  as  it is"
    );
    let name = client
        .call("request normalize Prof. Dr.-Ing. MÜLLER, hans-peter")
        .ok()
        .to_owned();
    assert_eq!(name, "normalize: Hans-Peter Müller");
    let mut ids = HashSet::new();
    for _ in 0..50 {
        let response = client
            .call("request uuid a book")
            .ok()
            .strip_prefix("uuid: ")
            .unwrap()
            .to_owned();
        let response: Value = serde_json::from_str(&response).unwrap();
        let id = response["uuid"].as_str().unwrap().to_owned();
        assert!(
            id.len() == 32 && id.bytes().all(|b| b.is_ascii_hexdigit()),
            "{id}"
        );
        assert_eq!(response["title"], "a book");
        assert!(ids.insert(id));
    }
}

fn provider_serves_requesters_in_any_encoding(encoding: Encoding) {
    let hub = Hub::start();
    let mut provider = hub.named(encoding, "worker");
    provider.call("serve shout makes it loud").ok();
    for requester_encoding in Encoding::ALL {
        let mut client = hub.named(
            requester_encoding,
            &format!("caller-{}", requester_encoding.as_str()),
        );
        client.send("request shout hello there");
        let request = provider.event();
        let id = request_id(&request, "shout");
        assert_eq!(
            request.line,
            format!(
                "request {id} shout caller-{}: hello there",
                requester_encoding.as_str()
            )
        );
        provider.call(&format!("respond {id} HELLO THERE")).ok();
        assert_eq!(client.reply("request").ok(), "shout: HELLO THERE");
    }
}

fn requests_are_balanced_across_providers(encoding: Encoding) {
    let hub = Hub::start();
    let mut providers: Vec<Client> = (0..3).map(|_| hub.client(encoding)).collect();
    for provider in &mut providers {
        provider.call("serve work").ok();
    }

    let mut client = hub.client(Encoding::Json);
    for n in 0..30 {
        client.send(&format!("request work {n}"));
    }
    client.call("ping").ok();

    let mut counts = Vec::new();
    for provider in &mut providers {
        let requests = provider.drain_events();
        for request in &requests {
            provider
                .call(&format!("respond {} done", request_id(request, "work")))
                .ok();
        }
        counts.push(requests.len());
    }
    assert_eq!(counts.iter().sum::<usize>(), 30, "{counts:?}");
    assert!(
        counts.iter().all(|n| *n >= 5),
        "unbalanced distribution: {counts:?}"
    );
    for _ in 0..30 {
        assert_eq!(client.reply("request").ok(), "work: done");
    }
}

fn provider_disconnect_fails_pending_requests(encoding: Encoding) {
    let hub = Hub::start();
    let mut provider = hub.client(encoding);
    provider.call("serve work").ok();
    let mut client = hub.client(encoding);
    client.send("request work please");
    provider.event();
    drop(provider);
    let (code, message) = client.reply("request").error();
    assert_eq!(code, "no-responders", "{message}");
    assert_eq!(
        client.call("request work again").code(),
        "no-responders",
        "a service remains known after its last provider disconnects"
    );
    assert_eq!(
        client.call("request never.offered").code(),
        "no-such-service"
    );
    assert_eq!(hub.stat("requests_open"), 0);
}

fn only_assigned_provider_can_respond_and_only_once(encoding: Encoding) {
    let hub = Hub::start();
    let mut provider = hub.client(encoding);
    provider.call("serve work").ok();
    let mut impostor = hub.client(encoding);
    let mut client = hub.client(encoding);
    client.send("request work please");
    let id = request_id(&provider.event(), "work");

    let code = impostor.call(&format!("respond {id} forged")).code();
    assert!(["not-allowed", "bad-argument"].contains(&code), "{code}");
    provider.call(&format!("respond {id} real")).ok();
    assert_eq!(client.reply("request").ok(), "work: real");
    assert_eq!(
        provider.call(&format!("respond {id} twice")).code(),
        "bad-argument"
    );
    assert_eq!(provider.call("respond 7 what").code(), "bad-argument");
    client.assert_no_events();
}

fn service_list_shows_counters_and_descriptions(encoding: Encoding) {
    let hub = Hub::start();
    let mut provider = hub.client(encoding);
    provider.call("serve work does things").ok();
    let mut client = hub.client(encoding);
    client.call("request reverse abc").ok();

    let rows = client.call("services").rows().to_vec();
    let names: Vec<&str> = rows
        .iter()
        .filter_map(|r| r.split_whitespace().next())
        .collect();
    let row = |name: &str| {
        let index = names
            .iter()
            .position(|n| *n == name)
            .unwrap_or_else(|| panic!("no {name} in {names:?}"));
        rows[index].as_str()
    };
    for name in [
        "echo",
        "factor",
        "fibonacci",
        "normalize",
        "palindrome",
        "points",
        "uuid",
    ] {
        assert!(
            row(name).contains("providers=1 requests=0"),
            "{}",
            row(name)
        );
    }
    assert!(
        row("reverse").contains("providers=1 requests=1 errors=0"),
        "{}",
        row("reverse")
    );
    assert!(
        row("work").contains("providers=1 requests=0 errors=0")
            && row("work").ends_with("— does things"),
        "{}",
        row("work")
    );
}

fn unserve_removes_provider(encoding: Encoding) {
    let hub = Hub::start();
    let mut provider = hub.client(encoding);
    provider.call("serve work").ok();
    provider.call("unserve work").ok();
    let mut client = hub.client(encoding);
    assert_eq!(client.call("request work hi").code(), "no-responders");
    assert_eq!(provider.call("unserve work").code(), "no-such-service");
    provider.call("serve work").ok();
    client.send("request work hi");
    let id = request_id(&provider.event(), "work");
    provider.call(&format!("respond {id} back again")).ok();
    assert_eq!(client.reply("request").ok(), "work: back again");
}

fn request_fails_over_to_next_provider(encoding: Encoding) {
    let hub = Hub::start();
    let mut providers: Vec<Client> = (0..3).map(|_| hub.client(encoding)).collect();
    for provider in &mut providers {
        provider.call("serve work").ok();
    }

    let mut client = hub.named(encoding, "bob");
    client.send("request work important");
    // Disconnect each provider that receives the request, until only one is left to respond.
    while providers.len() > 1 {
        let assigned = wait::until("a provider to receive the request", || {
            providers
                .iter_mut()
                .position(|p| !p.drain_events().is_empty())
        });
        drop(providers.swap_remove(assigned));
    }
    let event = providers[0].event();
    let id = request_id(&event, "work");
    assert_eq!(event.line, format!("request {id} work bob: important"));
    providers[0]
        .call(&format!("respond {id} done at last"))
        .ok();
    assert_eq!(client.reply("request").ok(), "work: done at last");
    client.assert_no_events();
}

#[test]
fn direct_message_cannot_forge_request() {
    let hub = Hub::start();
    let mut provider = hub.named(Encoding::Text, "worker");
    provider.call("serve upper").ok();
    let mut ann = hub.client(Encoding::Json);
    ann.send("request upper hello");
    let request = provider.line();
    let forged = request.replace("hello", "EVIL");
    let mut eve = hub.named(Encoding::Json, "eve");
    for text in [
        format!("upper 1: {forged}"),
        format!("\n{forged}"),
        format!("\r\n{forged}"),
        forged,
    ] {
        eve.call_json(json!({"op": "msg", "to": "worker", "data": text}))
            .ok();
        let line = provider.line();
        assert!(
            line.starts_with("<eve> ") && request.starts_with("request "),
            "{request}: {line}"
        );
        provider.assert_no_events();
    }
}

#[test]
fn json_passes_through_service_unchanged() {
    let hub = Hub::start();
    let mut provider = hub.client(Encoding::Json);
    provider.call("serve sum").ok();
    let mut client = hub.named(Encoding::Frame, "bob");
    for data in [
        json!({"of": [1, 2]}),
        json!(null),
        json!([]),
        json!("text"),
        json!(1.5),
    ] {
        client.send_json(json!({"op": "request", "service": "sum", "data": data}));
        let event = provider.event();
        let keys: Vec<&String> = event.json.as_object().unwrap().keys().collect();
        assert_eq!(keys, ["data", "event", "from", "request_id", "service"]);
        assert_eq!(
            (event.get("data"), event.get("from")),
            (&data, &json!("bob"))
        );
        let response = json!({
            "op": "respond",
            "request_id": event.get("request_id"),
            "data": {"got": data},
        });
        provider.call_json(response).ok();
        assert_eq!(
            client.reply("request").json(),
            &json!({"data": {"got": data}})
        );
        let echoed = client.call_json(json!({"op": "request", "service": "echo", "data": data}));
        assert_eq!(echoed.json()["data"], data);
    }
}

#[test]
fn provider_can_respond_with_error() {
    let hub = Hub::start();
    let mut provider = hub.client(Encoding::Json);
    provider.call("serve sum").ok();
    let mut client = hub.client(Encoding::Json);
    client.send("request sum x");
    let id = provider.event().get("request_id").clone();

    let both = json!({"op": "respond", "request_id": id, "data": 1, "error": "no"});
    assert_eq!(provider.call_json(both).code(), "bad-argument");
    let neither = json!({"op": "respond", "request_id": id});
    assert_eq!(provider.call_json(neither).code(), "bad-argument");
    provider
        .call_json(json!({"op": "respond", "request_id": id, "error": "x is no number"}))
        .ok();
    let (_, message) = client.reply("request").error();
    assert!(message.contains("x is no number"), "{message}");

    let services = client.call("services");
    let sum = services.json()["services"]
        .as_array()
        .unwrap()
        .iter()
        .find(|s| s["name"] == "sum")
        .cloned();
    assert_eq!(sum.unwrap()["errors"], 1);
}

#[test]
fn request_times_out() {
    let hub = Hub::start();
    let mut provider = hub.client(Encoding::Json);
    provider.call("serve slow").ok();
    let mut client = hub.client(Encoding::Json);
    let started = std::time::Instant::now();
    let timed_out =
        client.call_json(json!({"op": "request", "service": "slow", "data": 1, "timeout_ms": 200}));
    let (code, message) = timed_out.error();
    assert!(
        code == "timeout" && message.contains("200"),
        "{code}: {message}"
    );
    assert!(started.elapsed().as_millis() >= 200);

    let id = provider.event().get("request_id").clone();
    let response = provider.call_json(json!({"op": "respond", "request_id": id, "data": "late"}));
    assert_eq!(response.code(), "bad-argument", "the request has expired");
    client.assert_no_events();
    let excessive_timeout =
        json!({"op": "request", "service": "slow", "data": 1, "timeout_ms": 3_600_001});
    assert_eq!(client.call_json(excessive_timeout).code(), "bad-argument");
}

#[test]
fn requests_complete_out_of_order() {
    let hub = Hub::start();
    let mut provider = hub.client(Encoding::Json);
    provider.call("serve work").ok();
    let mut client = hub.client(Encoding::Json);
    client.socket().send(
        "{\"op\":\"request\",\"id\":\"first\",\"service\":\"work\",\"data\":1}\n\
         {\"op\":\"request\",\"id\":\"second\",\"service\":\"work\",\"data\":2}\n\
         {\"op\":\"ping\",\"id\":\"third\"}\n",
    );
    assert!(
        client
            .socket()
            .expect_line()
            .starts_with(r#"{"re":"third""#),
        "the ping waited for a pending request"
    );
    let ids: Vec<Value> = (0..2)
        .map(|_| provider.event().get("request_id").clone())
        .collect();
    for (index, command_id) in [(1, "second"), (0, "first")] {
        provider
            .call_json(json!({"op": "respond", "request_id": ids[index], "data": command_id}))
            .ok();
        assert_eq!(
            client.socket().expect_line(),
            format!(r#"{{"re":"{command_id}","ok":{{"data":"{command_id}"}}}}"#)
        );
    }
}

#[test]
fn requester_disconnect_cancels_request() {
    let hub = Hub::start();
    let mut provider = hub.client(Encoding::Json);
    provider.call("serve work").ok();
    let mut client = hub.client(Encoding::Json);
    client.send("request work hi");
    let id = provider.event().get("request_id").clone();

    drop(client);
    wait::until("the request to be canceled", || {
        (hub.stat("requests_open") == 0).then_some(())
    });
    let response = provider.call_json(json!({"op": "respond", "request_id": id, "data": 1}));
    assert_eq!(response.code(), "bad-argument");
    provider.call("ping").ok();
}

#[test]
fn half_closed_requester_receives_responses() {
    let hub = Hub::start();
    let mut provider = hub.client(Encoding::Json);
    provider.call("serve slow").ok();
    let mut requester = hub.socket();
    requester.send("request slow one\nrequest slow two\n");
    requester.shutdown_write();
    for _ in 0..2 {
        let id = provider.event().get("request_id").clone();
        provider
            .call_json(json!({"op": "respond", "request_id": id, "data": "here"}))
            .ok();
    }
    // Ignore the server's greeting, which may follow the responses.
    assert_eq!(
        requester.read_lines_to_end()[..2],
        ["ok slow: here", "ok slow: here"]
    );
}

#[test]
fn client_can_call_own_service() {
    let hub = Hub::start();
    let mut client = hub.named(Encoding::Json, "bob");
    client.call("serve think").ok();
    client.send("request think deeply");
    let event = client.event();
    assert_eq!(event.get("from"), "bob");
    client.send_json(json!({"op": "respond", "request_id": event.get("request_id"), "data": "42"}));
    let mut replies = vec![
        client.reply("request or respond").lines().to_vec(),
        client.reply("request or respond").lines().to_vec(),
    ];
    replies.sort();
    assert!(replies[0][0].starts_with("ok responded"), "{replies:?}");
    assert_eq!(replies[1], ["ok think: 42"]);
}
