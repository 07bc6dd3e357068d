//! Tests that truncating a long list reply never hides rows that the caller needs, whether those
//! rows come from the local server or from a peer.

use hubbub_tests::{Cluster, Encoding, settle, wait};
use serde_json::json;

#[test]
fn lists_are_filtered_before_they_are_truncated() {
    // A list reply may use a quarter of `--max-queue`.
    let limits = [
        "--max-queue",
        "64KiB",
        "--max-frame",
        "16KiB",
        "--max-line",
        "16KiB",
    ];
    let cluster = Cluster::with(2, move |_, builder| builder.args(limits));
    cluster.wait_joined();
    let mut admin = cluster.hub(0).operator();
    admin.call("account add root role=admin").ok();
    admin.call("deny everyone >").ok();
    let permissions = "can=read=shown,read=service:shown,read=person:shown";
    admin.call(&format!("account add bob {permissions}")).ok();
    let tokens = ["bob".to_owned(), format!("root {permissions}")].map(|arguments| {
        admin.call(&format!("token create {arguments}")).json()["token"]
            .as_str()
            .unwrap()
            .to_owned()
    });
    settle(cluster.hubs());

    // The rows named `hidden`, which the tokens cannot read, sort first and are enough to truncate
    // every list.
    let padding = "x".repeat(1000);
    for n in 0..100 {
        admin
            .call(&format!("subscribe hidden.{n}.{0}.{0}.{0}", &padding[..60]))
            .ok();
    }
    for n in 0..20 {
        admin.call(&format!("serve hidden.{n} {padding}")).ok();
        admin.call(&format!("schedule hidden 1h {padding}")).ok();
    }
    admin.call("subscribe shown").ok();
    let mut visible_client = cluster.hub(0).operator();
    for line in [
        "name shown",
        "subscribe shown",
        "serve shown",
        "schedule shown 2h x",
    ] {
        visible_client.call(line).ok();
    }

    let lists = [
        "channels",
        "clients",
        "clients *h* limit=1",
        "who shown",
        "services",
        "schedules",
    ];
    admin.call("name other").ok();
    for list in lists {
        assert_eq!(admin.call(list).json()["truncated"], true, "{list}");
    }
    for hub in cluster.hubs() {
        for token in &tokens {
            let mut client = hub.client(Encoding::Json);
            client.call(&format!("login {token}")).ok();
            for list in lists {
                let reply = wait::until("both servers to respond", || {
                    Some(client.call(list).json().clone())
                        // `missing` lists the servers that did not respond.
                        .filter(|reply| reply["missing"][0].is_null())
                });
                // Only admins see the addresses of others.
                let text = reply.to_string().replace(r#""ip":"(hidden)""#, "");
                assert!(
                    text.contains("shown") && !text.contains("hidden"),
                    "{list}: {text}"
                );
                assert_ne!(reply["truncated"], true, "{list}");
            }
        }
    }
}

#[test]
fn history_returns_message_larger_than_list_limit() {
    let limits = [
        "--max-queue",
        "64KiB",
        "--max-frame",
        "16KiB",
        "--max-line",
        "16KiB",
    ];
    let cluster = Cluster::with(2, move |_, builder| builder.args(limits));
    cluster.wait_joined();
    let payloads = ["a", "b"].map(|letter| letter.repeat(16_200));
    let mut publisher = cluster.hub(0).client(Encoding::Json);
    let ids = payloads.each_ref().map(|data| {
        publisher
            .call_json(json!({"op": "publish", "channel": "big", "data": data}))
            .json()["id"]
            .clone()
    });
    let first = ids[0].as_str().unwrap();

    for hub in cluster.hubs() {
        let mut client = hub.client(Encoding::Json);
        for (arguments, payload_index, truncated) in [
            (String::new(), 1, true),
            (format!("since={first}"), 1, false),
            ("after=0".to_owned(), 0, false),
            (format!("after={first}"), 1, false),
        ] {
            let reply = wait::until("both servers to respond", || {
                let reply = client.call(&format!("history big {arguments}"));
                Some(reply.json().clone()).filter(|reply| reply["missing"][0].is_null())
            });
            assert_eq!(
                reply["messages"].as_array().unwrap().len(),
                1,
                "{arguments}"
            );
            assert_eq!(
                reply["messages"][0]["data"], payloads[payload_index],
                "{arguments}"
            );
            assert_eq!(reply["truncated"] == true, truncated, "{arguments}");
        }
    }
}
