//! New clients that accept redirects are balanced across servers.

use crate::cluster::library::library_client;
use futures::executor::block_on;
use hubbub_client::Options;
use hubbub_tests::{Client, Cluster, Encoding, wait};
use serde_json::{Value, json};

/// Sends `hello` to the first server, and returns the client and the full reply.
fn hello(cluster: &Cluster, encoding: Encoding, follow_redirects: bool) -> (Client, Value) {
    let mut client = cluster.client(0, encoding);
    let reply =
        client.call_json(json!({"op": "hello", "follow": follow_redirects, "name": "newcomer"}));
    let reply = reply.raw_json().clone();
    (client, reply)
}

#[test]
fn clients_are_redirected_to_less_loaded_server() {
    let cluster = Cluster::joined(2);
    let existing_clients: Vec<Client> =
        (0..40).map(|_| cluster.client(0, Encoding::Json)).collect();
    let idle_addr = cluster.hub(1).addr().to_string();
    for encoding in [Encoding::Json, Encoding::Frame] {
        // Redirects begin once the peer has reported its load.
        let (mut redirected, reply) = wait::until("a redirect", || {
            let (client, reply) = hello(&cluster, encoding, true);
            reply.get("error").is_some().then_some((client, reply))
        });
        assert_eq!(reply["error"]["code"], "too-many", "{reply}");
        assert!(
            reply["error"]["message"]
                .as_str()
                .unwrap()
                .contains(&idle_addr),
            "{reply}"
        );
        let closing = redirected.event().json;
        assert_eq!(
            (&closing["event"], &closing["code"]),
            (&json!("closing"), &json!("too-many"))
        );
        assert_eq!(closing["alternate_servers"], json!([idle_addr]));
        assert!(
            redirected.next_event().is_none(),
            "the connection should be closed"
        );
    }

    // Clients that decline redirects, or do not opt in, are not redirected.
    let (mut declining, reply) = hello(&cluster, Encoding::Json, false);
    assert_eq!(reply["ok"]["server"], "alpha");
    assert_eq!(declining.call("ping").ok(), "pong");
    let mut default_client = cluster.client(0, Encoding::Frame);
    assert_eq!(
        default_client.call_json(json!({"op": "hello"})).json()["server"],
        "alpha"
    );
    for n in 0..10 {
        let mut text_client = cluster.named(0, Encoding::Text, &format!("text{n}"));
        assert_eq!(text_client.call("ping").ok(), "pong");
    }

    // The library follows redirects transparently.
    let addr = cluster.hub(0).addr().to_string();
    let lib = library_client(&addr, "lib");
    assert_eq!(lib.client.server_info().server, "beta");
    assert_eq!(lib.client.addr(), idle_addr);
    assert!(
        lib.events.drain().is_empty(),
        "a redirect should emit no events"
    );
    let without_redirects =
        block_on(Options::new(&addr).follow_redirects(false).connect()).unwrap();
    assert_eq!(without_redirects.server_info().server, "alpha");

    // Most new clients go to the less loaded server.
    let newcomers: Vec<_> = (0..30)
        .map(|n| library_client(&addr, &format!("more{n}")))
        .collect();
    let on_alpha = newcomers
        .iter()
        .filter(|newcomer| newcomer.client.server_info().server == "alpha")
        .count();
    assert!(
        on_alpha <= 10,
        "{on_alpha} of 30 new clients stayed on the busy server"
    );
    drop(existing_clients);
}
