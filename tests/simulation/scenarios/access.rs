//! Access rules and invitations across servers and restarts.

use crate::fixture::Fixture;
use hubbub_shared::protocol::limits::MAX_PEOPLE_CHANGES_PER_DAY;
use hubbub_simulation::{Hub, World, simulate};
use hubbub_tests::Encoding;
use serde_json::json;

simulate!(
    deleted_rule_grants_nothing_on_a_peer_or_after_a_crash,
    invitation_admits_its_limit_across_servers_and_restarts,
    password_changes_have_their_own_quota,
    setup_link_creates_one_admin_once,
    member_cannot_claim_an_empty_channel_that_others_rely_on,
);

fn deleted_rule_grants_nothing_on_a_peer_or_after_a_crash(world: &World) {
    let mut f = Fixture::with_accounts(world.hub());
    let peer = world.hub_named("beta").start();
    f.run("allow everyone news read");
    peer.client(Encoding::Json).call("subscribe news").ok();

    f.run("allow everyone news default");
    f.hub.kill();
    for hub in [peer, world.hub().start()] {
        let reply = hub.client(Encoding::Json).call("subscribe news");
        assert_eq!(reply.code(), "not-allowed");
    }
}

/// Signs up two people at the same time, each on one of `hubs`. Returns how many succeed.
fn race_to_sign_up(hubs: [&Hub; 2], token: &str, names: [&str; 2]) -> usize {
    let mut guests = hubs.map(|hub| hub.client(Encoding::Json));
    for (guest, name) in guests.iter_mut().zip(names) {
        let password = "horse battery";
        guest
            .send_json(json!({"op": "signup", "token": token, "name": name, "password": password}));
    }
    let replies = guests.iter_mut().map(|guest| guest.reply("signup"));
    replies
        .filter(|reply| reply.raw_json().get("ok").is_some())
        .count()
}

fn invitation_admits_its_limit_across_servers_and_restarts(world: &World) {
    let mut f = Fixture::with_accounts(world.hub());
    let peer = world.hub_named("beta").start();
    for uses in ["0", "1001", "many"] {
        let reply = f.hub.operator().call(&format!("invite create uses={uses}"));
        assert_eq!(reply.code(), "bad-argument", "{uses}");
    }
    let (_, message) = f.hub.operator().call("invite create expires=31d").error();
    assert!(message.contains("within 30 days"), "{message}");
    let created = f.run("invite create uses=3 expires=30d");
    let token = created["token"].as_str().unwrap();
    let first = race_to_sign_up([&f.hub, &peer], token, ["kim", "lee"]);
    assert_eq!(first, 2);

    f.hub.kill();
    let hub = world.hub().start();
    let open = || hub.operator().call("invites").json()["invites"].clone();
    let mut expected = created.clone();
    expected["uses"] = 2.into();
    assert_eq!(open(), json!([expected]));

    assert_eq!(race_to_sign_up([&hub, &peer], token, ["max", "zoe"]), 1);
    world.advance(std::time::Duration::from_secs(2));
    assert_eq!(open(), json!([]));
}

fn password_changes_have_their_own_quota(world: &World) {
    let mut f = Fixture::with_accounts(world.hub());
    f.run("account add kim role=member correct-horse");
    let mut kim = f.hub.client(Encoding::Json);
    kim.call("login kim correct-horse").ok();

    // Attempts that fail count too, and need no hashing.
    for _ in 0..MAX_PEOPLE_CHANGES_PER_DAY {
        assert_eq!(kim.call("password short").code(), "bad-argument");
    }
    assert_eq!(kim.call("password battery-staple").code(), "too-many");
    kim.call("profile Kim Lee").ok();
}

fn setup_link_creates_one_admin_once(world: &World) {
    let setup_token = |hub: &Hub| {
        let url = hub.operator().call("stats").json()["setup_url"].clone();
        Some(url.as_str()?.split_once("/?invite#")?.1.to_owned())
    };
    let check =
        |hub: &Hub, token: &str| hub.client(Encoding::Json).call(&format!("signup {token}"));
    let needs_setup =
        |hub: &Hub| hub.client(Encoding::Json).call("hello").json()["needs_setup"] == true;

    let hub = world.hub().start();
    let token = setup_token(&hub).unwrap();
    assert!(needs_setup(&hub));
    let anonymous = hub.client(Encoding::Json).call("stats");
    assert!(anonymous.json()["setup_url"].is_null());
    assert_eq!(check(&hub, &token[..token.len() - 1]).code(), "not-allowed");

    hub.kill();
    let hub = world.hub().start();
    let peer = world.hub_named("beta").start();
    for hub in [&hub, &peer] {
        check(hub, &token).ok();
    }
    assert_eq!(race_to_sign_up([&hub, &peer], &token, ["ann", "eve"]), 1);
    let people = hub.operator().call("people").json()["people"].clone();
    assert_eq!(people.as_array().unwrap().len(), 1);
    assert_eq!(people[0]["admin"], true);
    assert!(setup_token(&peer).is_none() && !needs_setup(&peer));

    // Without its last account, the hub has a new link. An old invitation does not become one.
    let invitation = hub.operator().call("invite create").json()["token"].clone();
    let admin = people[0]["name"].as_str().unwrap();
    hub.operator().call(&format!("account delete {admin}")).ok();
    for old in [&token, invitation.as_str().unwrap()] {
        assert_eq!(race_to_sign_up([&hub, &peer], old, ["kim", "lee"]), 0);
    }
    check(&hub, &setup_token(&peer).unwrap()).ok();
}

fn member_cannot_claim_an_empty_channel_that_others_rely_on(world: &World) {
    let mut alpha = Fixture::with_accounts(world.hub());
    let beta = Fixture::start(world.hub_named("beta"));
    let mut eve = alpha.account("eve", "role=member");
    alpha.run("account add ann role=member");
    alpha.run("allow everyone anonymous.> write");
    alpha.run("account add sensor can=read-write=program.>");
    alpha.token("ann can=write=token.>");
    alpha.token("eve can=write=own.>");
    alpha.token("sensor can=write=own.>");
    let _subscriber = beta.subscriber("remote");
    eve.call("subscribe remote").ok();

    for channel in ["anonymous.db", "program.db", "token.db", "remote"] {
        let reply = eve.call(&format!("private create {channel}"));
        assert_eq!(reply.code(), "not-allowed", "{channel}");
    }
    eve.call("private create own.db").ok();
    let reply = eve.call("private create token.db ann");
    assert_eq!(reply.code(), "not-allowed");
}
