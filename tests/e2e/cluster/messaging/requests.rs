//! Service requests across servers: provider selection, failover and timeouts.

use hubbub_tests::{Client, Cluster, Encoding, Event, in_every_encoding, wait};
use serde_json::json;
use std::time::{Duration, Instant};

in_every_encoding!(
    request_is_served_by_remote_provider,
    request_fails_over_when_provider_disconnects,
);

/// Extracts the ID from a request event of the form `request ID SERVICE CALLER: TEXT`.
fn request_id(event: &Event, service: &str) -> String {
    let words: Vec<&str> = event.line.split(' ').collect();
    assert!(words[0] == "request" && words[2] == service, "{event:?}");
    words[1].to_owned()
}

/// Responds to the next request with `text`, and returns the request's event line.
fn respond(provider: &mut Client, service: &str, text: &str) -> String {
    let event = provider.event();
    let id = request_id(&event, service);
    provider.call(&format!("respond {id} {text}")).ok();
    event.line
}

fn request_is_served_by_remote_provider(encoding: Encoding) {
    let cluster = Cluster::joined(2);
    let mut provider = cluster.client(0, encoding);
    // The reply confirms that all servers have registered the service.
    provider.call("serve shout makes it loud").ok();
    for caller_encoding in Encoding::ALL {
        let mut client = cluster.named(
            1,
            caller_encoding,
            &format!("caller-{}", caller_encoding.as_str()),
        );
        client.send("request shout hello  there");
        let line = respond(&mut provider, "shout", "HELLO  THERE");
        assert!(
            line.ends_with(&format!(
                " shout caller-{}: hello  there",
                caller_encoding.as_str()
            )),
            "{line}"
        );
        assert_eq!(client.reply("request").ok(), "shout: HELLO  THERE");
    }
}

#[test]
fn json_and_errors_are_relayed_unchanged() {
    let cluster = Cluster::joined(2);
    let mut provider = cluster.client(0, Encoding::Json);
    provider.call("serve sum").ok();
    let mut client = cluster.named(1, Encoding::Frame, "bob");
    let long = "ü".repeat(100_000);
    for data in [
        json!({"of": [1, 2]}),
        json!(null),
        json!("text"),
        json!(1.5),
        json!([long]),
    ] {
        client.send_json(json!({"op": "request", "service": "sum", "data": data}));
        let event = provider.event();
        assert_eq!(
            (event.get("data"), event.get("from")),
            (&data, &json!("bob"))
        );
        let id = event.get("request_id");
        provider
            .call_json(json!({"op": "respond", "request_id": id, "data": {"got": data}}))
            .ok();
        assert_eq!(
            client.reply("request").json(),
            &json!({"data": {"got": data}})
        );
    }

    client.send("request sum x");
    let id = provider.event().get("request_id").clone();
    provider
        .call_json(json!({"op": "respond", "request_id": id, "error": "x is not a number"}))
        .ok();
    let (code, message) = client.reply("request").error();
    assert!(
        code == "internal" && message.contains("x is not a number"),
        "{code}: {message}"
    );
}

#[test]
fn local_providers_are_preferred() {
    let cluster = Cluster::joined(2);
    let mut remote = cluster.client(1, Encoding::Json);
    remote.call("serve work").ok();
    let mut local = cluster.client(0, Encoding::Json);
    local.call("serve work").ok();
    let mut client = cluster.client(0, Encoding::Json);
    for _ in 0..10 {
        client.send("request work please");
        respond(&mut local, "work", "done");
        client.reply("request").ok();
    }
    remote.assert_no_events();

    local.call("unserve work").ok();
    client.send("request work please");
    respond(&mut remote, "work", "done elsewhere");
    assert_eq!(client.reply("request").ok(), "work: done elsewhere");
}

fn request_fails_over_when_provider_disconnects(encoding: Encoding) {
    let cluster = Cluster::joined(3);
    let mut providers: Vec<Client> = [0, 1, 1, 2]
        .into_iter()
        .map(|index| cluster.client(index, encoding))
        .collect();
    for provider in &mut providers {
        provider.call("serve work").ok();
    }
    let mut client = cluster.named(0, encoding, "bob");
    client.send("request work important");
    while providers.len() > 1 {
        let assigned = wait::until("a provider to receive the request", || {
            providers
                .iter_mut()
                .position(|provider| !provider.drain_events().is_empty())
        });
        drop(providers.swap_remove(assigned));
    }
    let line = respond(&mut providers[0], "work", "done at last");
    assert!(line.ends_with(" work bob: important"), "{line}");
    assert_eq!(client.reply("request").ok(), "work: done at last");

    client.send("request work again");
    providers[0].event();
    drop(providers);
    assert_eq!(client.reply("request").code(), "no-responders");
    assert_eq!(client.call("request work again").code(), "no-responders");
    assert_eq!(
        client.call("request never.offered").code(),
        "no-such-service"
    );
    for hub in cluster.hubs() {
        assert_eq!(hub.stat("requests_open"), 0);
    }
}

#[test]
fn request_fails_over_when_server_of_provider_crashes() {
    let mut cluster = Cluster::joined(3);
    let mut first = cluster.client(1, Encoding::Json);
    first.call("serve work").ok();
    let mut client = cluster.client(0, Encoding::Json);
    client.send("request work a");
    first.event();
    let mut second = cluster.client(2, Encoding::Json);
    second.call("serve work").ok();
    cluster.kill(1);
    respond(&mut second, "work", "by the second");
    assert_eq!(client.reply("request").ok(), "work: by the second");

    client.send("request work b");
    second.event();
    cluster.kill(2);
    assert_eq!(client.reply("request").code(), "no-responders");
}

#[test]
fn request_to_remote_provider_times_out() {
    let cluster = Cluster::joined(2);
    let mut provider = cluster.client(0, Encoding::Json);
    provider.call("serve slow").ok();
    let mut client = cluster.client(1, Encoding::Json);
    let started = Instant::now();
    let reply =
        client.call_json(json!({"op": "request", "service": "slow", "data": 1, "timeout_ms": 300}));
    let (code, message) = reply.error();
    assert!(
        code == "timeout" && message.contains("300"),
        "{code}: {message}"
    );
    let elapsed = started.elapsed();
    assert!(elapsed >= Duration::from_millis(300), "{elapsed:?}");

    let id = provider.event().get("request_id").clone();
    wait::until("the provider's server to drop the request", || {
        (cluster.hub(0).stat("requests_open") == 0).then_some(())
    });
    let reply = provider.call_json(json!({"op": "respond", "request_id": id, "data": "late"}));
    assert_eq!(reply.code(), "bad-argument");
    client.assert_no_events();
}

#[test]
fn services_are_listed_once_with_all_their_providers() {
    let cluster = Cluster::joined(3);
    let mut providers: Vec<Client> = (0..3)
        .map(|index| cluster.client(index, Encoding::Json))
        .collect();
    let mut extra = cluster.client(2, Encoding::Json);
    for provider in providers.iter_mut().chain([&mut extra]) {
        provider.call("serve work does things").ok();
    }
    for (index, provider) in providers[..2].iter_mut().enumerate() {
        let mut client = cluster.client(index, Encoding::Json);
        for _ in 0..3 {
            client.send("request work x");
            respond(provider, "work", "done");
            client.reply("request").ok();
        }
    }

    for index in 0..3 {
        let reply = cluster.client(index, Encoding::Json).call("services");
        let services = reply.json()["services"].as_array().unwrap().clone();
        let names: Vec<&str> = services
            .iter()
            .map(|row| row["name"].as_str().unwrap())
            .collect();
        let builtin = [
            "echo",
            "factor",
            "fibonacci",
            "normalize",
            "palindrome",
            "points",
            "reverse",
            "uuid",
        ];
        assert_eq!(
            names,
            [&builtin[..], &["work"]].concat(),
            "each service should be listed once"
        );
        let work = &services[builtin.len()];
        assert_eq!(
            (&work["providers"], &work["requests"]),
            (&json!(4), &json!(6)),
            "{work}"
        );
        assert_eq!(work["description"], "does things");
    }
}
