//! What an admin decides on one server holds on all, also on those that were away.

use hubbub_tests::{wait, Client, Cluster, Encoding};

/// A client of one server with a new token of an account, and the token's id.
fn logged_in(cluster: &Cluster, at: usize, account: &str) -> (Client, String) {
    let created = cluster.hub(0).operator().ask(&format!("token create {account}"));
    let text = |key: &str| created.json()[key].as_str().unwrap().to_owned();
    let (login, mut client) = (format!("login {}", text("token")), cluster.client(at, Encoding::Json));
    wait::until("the token to be known", || {
        client.ask(&login).lines()[0].starts_with("ok").then_some(()).or_else(|| {
            client = cluster.client(at, Encoding::Json);
            None
        })
    });
    (client, text("id"))
}

fn closed_to_strangers(cluster: &Cluster) {
    let mut admin = cluster.hub(0).operator();
    for line in ["account add root role=admin", "account add ann can=read-write=team.>", "deny everyone >"] {
        admin.ask(line).ok();
    }
}

#[test]
fn rights_hold_on_every_server() {
    let cluster = Cluster::joined(3);
    closed_to_strangers(&cluster);
    let (mut ann, _) = logged_in(&cluster, 1, "ann");
    ann.ask("subscribe team.x").ok();
    assert_eq!(ann.ask("subscribe ops").code(), "not-allowed");
    let mut stranger = cluster.client(2, Encoding::Text);
    for line in ["subscribe team.x", "history team.x", "publish team.x hi", "channels", "clients", "name ann"]
    {
        let reply = stranger.ask(line);
        assert!(["not-allowed", "name-taken"].contains(&reply.code()), "{line}: {reply:?}");
    }
    let (mut other, _) = logged_in(&cluster, 2, "ann");
    other.ask("publish team.x hello").ok();
    assert_eq!(ann.event().get("data"), "hello");
}

#[test]
fn a_revoked_token_is_out_on_every_server() {
    let cluster = Cluster::joined(3);
    closed_to_strangers(&cluster);
    let (mut ann, id) = logged_in(&cluster, 2, "ann");
    cluster.hub(0).operator().ask(&format!("token delete {id}")).ok();
    assert!(ann.closed_with("not-allowed").contains("revoked"));
}

#[test]
fn a_server_that_was_away_learns_what_was_decided() {
    let mut cluster = Cluster::joined(3);
    closed_to_strangers(&cluster);
    let (mut ann, id) = logged_in(&cluster, 1, "ann");
    let (mut other, _) = logged_in(&cluster, 2, "ann");
    cluster.stop(1);
    cluster.kill(2);
    let mut admin = cluster.hub(0).operator();
    admin.ask(&format!("token delete {id}")).ok();
    admin.ask("deny ann team.>").ok();
    assert!(other.next_event().is_none());
    cluster.cont(1);
    assert!(ann.closed_with("not-allowed").contains("revoked"));
    cluster.restart(2);
    let (mut ann, _) = logged_in(&cluster, 2, "ann");
    assert_eq!(ann.ask("publish team.x hi").code(), "not-allowed");
}
