//! Access rules across servers and restarts.

use crate::fixture::Fixture;
use hubbub_simulation::{World, simulate};
use hubbub_tests::Encoding;

simulate!(deleted_rule_grants_nothing_on_a_peer_or_after_a_crash);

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
