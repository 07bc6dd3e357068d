//! Access rules and invitations across servers and restarts.

use crate::fixture::Fixture;
use hubbub_simulation::{Hub, World, simulate};
use hubbub_tests::Encoding;
use serde_json::json;

simulate!(deleted_rule_grants_nothing_on_a_peer_or_after_a_crash);
simulate!(invitation_admits_its_limit_across_servers_and_restarts);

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
    let created = f.run("invite create uses=3");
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
