//! Contact methods, rotations and escalation policies apply on every server.

use crate::delivery::fixture::{Fixture, NOTHING, Webhook, server, text};
use hubbub_tests::environment::receiver::Response;
use hubbub_tests::{Encoding, Storage, on_every_store, settle};
use serde_json::json;

on_every_store!(changes_on_one_server_decide_whom_another_pages);

/// Returns what a contact method has received about alerts, without the notices of hand-overs.
fn pages(f: &mut Fixture, contact: &Webhook) -> Vec<String> {
    let mut sent = f.sent(contact);
    sent.retain(|summary| summary.starts_with("alert."));
    sent
}

fn changes_on_one_server_decide_whom_another_pages(storage: &Storage) {
    let mut f = Fixture::with_accounts(server(storage, "alpha"));
    let beta = server(storage, "beta").start();
    settle([&f.hub, &beta]);
    let mut remote = beta.operator();
    for name in ["ann", "bob", "carol"] {
        f.run(&format!("account add {name} role=member"));
    }
    let ann = f.contact("ann", "ann");
    let bob = f.contact("bob", "bob");
    f.run("rotation set day ann bob");
    f.run("policy set ops channels=ops person:carol 10m=rotation:day 20m=rotation:day+1");

    // Carol has no contact method, so only her open client rings.
    let mut carol = f.hub.client(Encoding::Json);
    carol.call(&format!("login {}", f.token("carol"))).ok();
    let changes = text(&carol.call("conversations").json()["changes"]);
    carol.call(&format!("subscribe {changes}")).ok();
    settle([&f.hub, &beta]);
    remote.call("alert open ops key=a fire").ok();
    assert_eq!(pages(&mut f, &ann), ["alert.escalated fire"]);
    assert_eq!(pages(&mut f, &bob), NOTHING);
    assert_eq!(carol.message().get("data")["summary"], "fire");
    assert_eq!(f.alert("ops", "a")["skipped"][0]["recipient"], "carol");
    f.run("alert ack ops a");

    remote.call("rotation override day for=1h bob").ok();
    f.run("alert open ops key=b flood");
    assert_eq!(pages(&mut f, &bob), ["alert.escalated flood"]);
    assert_eq!(pages(&mut f, &ann), NOTHING);
    f.run("alert ack ops b");

    // A failed page starts the next step at once.
    f.run("rotation cancel day 1");
    f.respond(&ann, Response::RetryAfter(3_600));
    remote.call("alert open ops key=c smoke").ok();
    while f.next(&bob).json()["data"] != "smoke" {}
    assert_eq!(f.alert("ops", "c")["paging"], "active");

    f.run("policy delete ops");
    f.run("rotation delete day");
    assert_eq!(remote.call("rotations").json()["rotations"], json!([]));
    let alert = remote.call("alert open ops key=d sparks");
    assert_eq!(alert.json()["alert"]["policy"], "default");
}
