//! The limits of lists hide nothing that the caller needs, on its own server or on another one.

use hubbub_tests::{wait, Cluster, Encoding};
use serde_json::json;

#[test]
fn lists_are_filtered_before_they_are_truncated() {
    // A list may fill a quarter of the queue.
    let limits = ["--max-queue", "64KiB", "--max-frame", "16KiB", "--max-line", "16KiB"];
    let cluster = Cluster::with(2, move |_, builder| builder.args(limits));
    cluster.wait_joined();
    let mut admin = cluster.hub(0).operator();
    admin.ask("account add root role=admin").ok();
    admin.ask("deny everyone >").ok();
    let rights = "can=read=shown,read=service:shown,read=person:shown";
    admin.ask(&format!("account add bob {rights}")).ok();
    let tokens = ["bob".to_owned(), format!("root {rights}")]
        .map(|of| admin.ask(&format!("token create {of}")).json()["token"].as_str().unwrap().to_owned());
    let mut remote_admin = cluster.hub(1).operator();
    wait::until("the tokens to replicate", || {
        (remote_admin.ask("access").json()["tokens"].as_array()?.len() == tokens.len()).then_some(())
    });

    // The hidden rows sort first, and overflow every list.
    let padding = "x".repeat(1000);
    for n in 0..100 {
        admin.ask(&format!("subscribe hidden.{n}.{0}.{0}.{0}", &padding[..60])).ok();
    }
    for n in 0..20 {
        admin.ask(&format!("serve hidden.{n} {padding}")).ok();
        admin.ask(&format!("schedule hidden 1h {padding}")).ok();
    }
    admin.ask("subscribe shown").ok();
    let mut shown = cluster.hub(0).operator();
    for line in ["name shown", "subscribe shown", "serve shown", "schedule shown 2h x"] {
        shown.ask(line).ok();
    }

    let lists = ["channels", "clients", "clients *h* limit=1", "who shown", "services", "schedules"];
    admin.ask("name other").ok();
    for list in lists {
        assert_eq!(admin.ask(list).json()["truncated"], true, "{list}");
    }
    for hub in cluster.hubs() {
        for token in &tokens {
            let mut client = hub.client(Encoding::Json);
            client.ask(&format!("login {token}")).ok();
            for list in lists {
                let reply = wait::until("both servers to answer", || {
                    Some(client.ask(list).json().clone()).filter(|reply| reply["missing"][0].is_null())
                });
                let text = reply.to_string();
                assert!(text.contains("shown") && !text.contains("hidden"), "{list}: {text}");
                assert_ne!(reply["truncated"], true, "{list}");
            }
        }
    }
}

#[test]
fn history_returns_a_message_that_exceeds_the_limit_of_a_list() {
    let limits = ["--max-queue", "64KiB", "--max-frame", "16KiB", "--max-line", "16KiB"];
    let cluster = Cluster::with(2, move |_, builder| builder.args(limits));
    cluster.wait_joined();
    let payloads = ["a", "b"].map(|letter| letter.repeat(16_200));
    let mut publisher = cluster.hub(0).client(Encoding::Json);
    let ids = payloads.each_ref().map(|data| {
        publisher.ask_object(json!({"op": "publish", "channel": "big", "data": data})).json()["id"].clone()
    });
    let first = ids[0].as_str().unwrap();

    for hub in cluster.hubs() {
        let mut client = hub.client(Encoding::Json);
        for (arguments, expected, truncated) in [
            (String::new(), 1, true),
            (format!("since={first}"), 1, false),
            ("after=0".to_owned(), 0, false),
            (format!("after={first}"), 1, false),
        ] {
            let reply = wait::until("both servers to answer", || {
                let reply = client.ask(&format!("history big {arguments}"));
                Some(reply.json().clone()).filter(|reply| reply["missing"][0].is_null())
            });
            assert_eq!(reply["messages"].as_array().unwrap().len(), 1, "{arguments}");
            assert_eq!(reply["messages"][0]["data"], payloads[expected], "{arguments}");
            assert_eq!(reply["truncated"] == true, truncated, "{arguments}");
        }
    }
}
