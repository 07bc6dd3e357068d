//! Account and ACL changes apply on every server, including servers that were down at the time.

use hubbub_tests::{Client, Cluster, Encoding, settle};

/// Creates a token for `account` and logs in with it on server `index`. Returns the client and the
/// token's ID.
fn login_with_new_token(cluster: &Cluster, index: usize, account: &str) -> (Client, String) {
    let created = cluster
        .hub(0)
        .operator()
        .call(&format!("token create {account}"));
    let field = |key: &str| created.json()[key].as_str().unwrap().to_owned();
    let login = format!("login {}", field("token"));
    settle(cluster.hubs());
    let mut client = cluster.client(index, Encoding::Json);
    client.call(&login).ok();
    (client, field("id"))
}

/// Denies anonymous clients all access, and adds the account `ann`, which may read and write
/// `team.>`.
fn deny_anonymous_access(cluster: &Cluster) {
    let mut admin = cluster.hub(0).operator();
    for line in [
        "account add root role=admin",
        "account add ann can=read-write=team.>",
        "deny everyone >",
    ] {
        admin.call(line).ok();
    }
}

#[test]
fn acl_applies_on_every_server() {
    let cluster = Cluster::joined(3);
    deny_anonymous_access(&cluster);
    let (mut ann, _) = login_with_new_token(&cluster, 1, "ann");
    ann.call("subscribe team.x").ok();
    assert_eq!(ann.call("subscribe ops").code(), "not-allowed");

    let mut anonymous = cluster.client(2, Encoding::Text);
    for line in [
        "subscribe team.x",
        "history team.x",
        "publish team.x hi",
        "channels",
        "clients",
        "name ann",
    ] {
        let reply = anonymous.call(line);
        assert!(
            ["not-allowed", "name-taken"].contains(&reply.code()),
            "{line}: {reply:?}"
        );
    }

    let (mut ann_on_gamma, _) = login_with_new_token(&cluster, 2, "ann");
    ann_on_gamma.call("publish team.x hello").ok();
    assert_eq!(ann.event().get("data"), "hello");
}

#[test]
fn revoking_token_disconnects_its_client_on_another_server() {
    let cluster = Cluster::joined(3);
    deny_anonymous_access(&cluster);
    let (mut ann, id) = login_with_new_token(&cluster, 2, "ann");
    cluster
        .hub(0)
        .operator()
        .call(&format!("token delete {id}"))
        .ok();
    assert!(ann.expect_close("not-allowed").contains("revoked"));
}

#[test]
fn resumed_or_restarted_server_applies_missed_acl_changes() {
    let mut cluster = Cluster::joined(3);
    deny_anonymous_access(&cluster);
    let (mut ann, id) = login_with_new_token(&cluster, 1, "ann");
    let (mut ann_on_gamma, _) = login_with_new_token(&cluster, 2, "ann");

    cluster.pause(1);
    cluster.kill(2);
    let mut admin = cluster.hub(0).operator();
    admin.call(&format!("token delete {id}")).ok();
    admin.call("deny ann team.>").ok();
    // The connection to the killed server is closed.
    assert!(ann_on_gamma.next_event().is_none());

    cluster.resume(1);
    assert!(ann.expect_close("not-allowed").contains("revoked"));

    cluster.restart(2);
    let (mut ann, _) = login_with_new_token(&cluster, 2, "ann");
    assert_eq!(ann.call("publish team.x hi").code(), "not-allowed");
}

#[test]
fn kick_closes_connections_on_every_server() {
    let cluster = Cluster::joined(3);
    let mut admin = cluster.hub(0).operator();
    for name in ["guest", "guest@beta"] {
        let mut guest = cluster.named(1, Encoding::Json, "guest");
        crate::cluster::wait_resolvable(&cluster, "guest@beta");
        admin.call(&format!("kick {name} too loud")).ok();
        assert!(guest.expect_close("not-allowed").contains("too loud"));
    }

    deny_anonymous_access(&cluster);
    let mut connections = [0, 1, 2].map(|index| login_with_new_token(&cluster, index, "ann").0);
    connections[2].call("name laptop").ok();
    assert_eq!(admin.call("kick ann@nowhere").code(), "no-such-client");
    admin.call("kick ann@beta").ok();
    connections[1].expect_close("not-allowed");
    for index in [0, 2] {
        connections[index].call("ping").ok();
    }

    admin.call("kick ann").ok();
    for index in [0, 2] {
        connections[index].expect_close("not-allowed");
    }
    assert_eq!(admin.call("kick root").code(), "no-such-client");
}
