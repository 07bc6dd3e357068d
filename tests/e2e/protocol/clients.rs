//! Listing open and closed connections with `clients`, `whois` and `who`.

use hubbub_tests::{Client, Encoding, Hub, in_every_encoding, wait};
use serde_json::{Value, json};

in_every_encoding!(
    open_clients_are_listed_with_subscriptions,
    closed_clients_are_listed_with_reason,
    name_filter_is_case_insensitive_glob,
    whois_matches_whoami,
    who_includes_wildcard_subscribers,
);

fn open_clients_are_listed_with_subscriptions(encoding: Encoding) {
    let hub = Hub::start();
    let mut bob = hub.named(encoding, "bob");
    bob.call("subscribe ops a.*").ok();
    let _eve = hub.named(Encoding::Frame, "eve");
    let _silent = hub.socket();

    let reply = wait::until("three clients", || {
        Some(bob.call("clients")).filter(|r| r.rows().len() == 3)
    });
    let rows = reply.rows().join("\n");
    assert_eq!(reply.ok(), "3 clients", "{rows}");
    let row = |name: &str| {
        reply
            .rows()
            .iter()
            .find(|r| r.trim_start().starts_with(name))
            .unwrap()
    };
    let port = bob.socket().local_addr().port();
    let bob_row = row("bob");
    assert!(
        bob_row.contains(&format!("127.0.0.1:{port} {}", encoding.as_str())),
        "{bob_row}"
    );
    assert!(
        bob_row.contains("channels=ops,a.*") || bob_row.contains("channels=a.*,ops"),
        "{bob_row}"
    );
    assert!(row("eve").contains(" frame "));
    assert!(row("anon-").contains(" undecided "));
}

fn closed_clients_are_listed_with_reason(encoding: Encoding) {
    let hub = Hub::with(["--max-line", "500", "--max-frame", "500"]);
    let mut watcher = hub.named(Encoding::Json, "watcher");
    let mut graceful = hub.named(encoding, "graceful");
    graceful.call("subscribe ops").ok();
    graceful.call("publish ops one").ok();
    graceful.call("publish ops two").ok();
    graceful.call("close").ok();

    let mut oversized = hub.named(encoding, "oversized");
    let long = format!("reverse {}", "x".repeat(600));
    oversized.send(&long);
    oversized.expect_close("too-large");
    drop(hub.named(encoding, "dropped"));

    let rows = wait::until("three closed clients", || {
        let rows = watcher.call("clients closed").json()["clients"]
            .as_array()
            .unwrap()
            .clone();
        (rows.len() == 3).then_some(rows)
    });
    let row = |name: &str| {
        rows.iter()
            .find(|r| r["name"] == name)
            .unwrap_or_else(|| panic!("{name}: {rows:?}"))
    };
    assert_eq!(row("graceful")["reason"], "closed by client");
    assert_eq!(row("graceful")["messages_in"], 2);
    assert_eq!(row("graceful")["messages_out"], 2);
    assert!(
        row("oversized")["reason"]
            .as_str()
            .unwrap()
            .contains("too-large"),
        "{:?}",
        row("oversized")
    );
    assert_eq!(row("dropped")["reason"], "closed by client");
    for row in &rows {
        assert!(
            row["closed_at"].as_str().unwrap() >= row["connected_at"].as_str().unwrap(),
            "{row}"
        );
    }

    let all = watcher.call("clients all");
    assert_eq!(all.json()["clients"].as_array().unwrap().len(), 4);
    let closed: Vec<&Value> = all.json()["clients"]
        .as_array()
        .unwrap()
        .iter()
        .filter(|c| c.get("closed_at").is_some())
        .collect();
    assert_eq!(closed.len(), 3);

    let mut client = hub.client(encoding);
    let listing = client.call("clients closed graceful").rows().join("\n");
    assert!(
        listing.contains("closed=closed by client") && listing.contains("in=2 out=2"),
        "{listing}"
    );
}

fn name_filter_is_case_insensitive_glob(encoding: Encoding) {
    let hub = Hub::start();
    let _others: Vec<Client> = ["web-1", "web-2", "WEB-3", "db-1", "a.b"]
        .iter()
        .map(|n| hub.named(Encoding::Json, n))
        .collect();
    let mut client = hub.named(encoding, "caller");
    for (pattern, count) in [
        ("web-*", 3),
        ("*-1", 2),
        ("Web-1", 1),
        ("*", 6),
        ("web", 0),
        ("*b*", 5),
        ("a.b", 1),
        ("a*b", 1),
        ("axb", 0),
        ("open web-*", 3),
        ("all *-1", 2),
        ("closed *", 0),
    ] {
        let reply = client.call(&format!("clients {pattern}"));
        assert_eq!(reply.rows().len(), count, "{pattern}: {:?}", reply.rows());
    }
}

fn whois_matches_whoami(encoding: Encoding) {
    let hub = Hub::start();
    let mut bob = hub.named(encoding, "bob");
    bob.call("subscribe ops").ok();
    bob.call("welcome hello").ok();
    let mut eve = hub.named(encoding, "eve");
    let whoami_fields = hubbub_tests::client::codec::fields(bob.call("whoami").rows());
    let whois_fields = hubbub_tests::client::codec::fields(eve.call("whois BOB").rows());
    for key in [
        "client_id",
        "name",
        "ip",
        "port",
        "server",
        "encoding",
        "channels",
        "welcome",
    ] {
        assert_eq!(whoami_fields[key], whois_fields[key], "{key}");
    }
    assert_eq!(
        (
            whoami_fields["channels"].as_str(),
            whoami_fields["welcome"].as_str()
        ),
        ("ops", "hello")
    );
}

fn who_includes_wildcard_subscribers(encoding: Encoding) {
    let hub = Hub::start();
    let mut exact = hub.named(encoding, "exact");
    exact.call("subscribe a.b").ok();
    let mut wildcard = hub.named(encoding, "wild");
    wildcard.call("subscribe a.> a.*").ok();
    let mut other = hub.named(encoding, "other");
    other.call("subscribe a.c").ok();
    let reply = other.call("who a.b");
    let mut names: Vec<&str> = reply
        .rows()
        .iter()
        .filter_map(|r| r.split_whitespace().next())
        .collect();
    names.sort_unstable();
    assert_eq!(names, ["exact", "wild"]);
}

#[test]
fn list_is_truncated_at_limit() {
    let hub = Hub::start();
    let _others: Vec<Client> = (0..5).map(|_| hub.client(Encoding::Json)).collect();
    let mut client = hub.client(Encoding::Json);
    let truncated = client.call_json(json!({"op": "clients", "limit": 2}));
    assert_eq!(truncated.json()["clients"].as_array().unwrap().len(), 2);
    assert_eq!(truncated.json()["truncated"], true);

    let complete = client.call_json(json!({"op": "clients", "scope": "server"}));
    assert_eq!(complete.json()["clients"].as_array().unwrap().len(), 6);
    assert_eq!(complete.json().get("truncated"), None);
    assert_eq!(
        client
            .call_json(json!({"op": "clients", "scope": "galaxy"}))
            .code(),
        "bad-argument"
    );

    let mut text = hub.client(Encoding::Text);
    let reply = text.call("clients limit=2");
    assert!(
        reply.rows().len() == 2 && reply.ok().contains("(truncated)"),
        "{reply:?}"
    );
}

#[test]
fn list_larger_than_outbox_is_truncated_without_disconnect() {
    // `--max-queue` limits the size of each client's outbox.
    let hub = Hub::with(["--max-queue", "64KiB"]);
    let _others: Vec<Client> = (0..300)
        .map(|n| hub.named(Encoding::Json, &format!("client-00{n}")))
        .collect();
    let mut client = hub.client(Encoding::Json);
    let truncated = client.call("clients all");
    let rows = truncated.json()["clients"].as_array().unwrap().len();
    assert!(
        truncated.json()["truncated"] == true && (10..300).contains(&rows),
        "{rows} rows"
    );
    client.call("ping").ok();
}
