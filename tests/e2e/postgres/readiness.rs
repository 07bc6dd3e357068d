//! Some servers of a cluster lose the database. `paging.rs` tests the same behind HAProxy.

use crate::cluster::library::library_client;
use crate::postgres::{keyed_publish, subscriber, wait_for_durability, with_postgres};
use futures::executor::block_on;
use hubbub_tests::client::brokers::Connect;
use hubbub_tests::environment::postgres;
use hubbub_tests::environment::relay::{Cut, Relay};
use hubbub_tests::{Cluster, Encoding, Hub, wait};

/// Starts three servers, each with its own way to the database.
fn start_relayed() -> (Cluster, [Relay; 3]) {
    let pg = postgres::shared();
    let url = pg.create_database();
    let relays = [(); 3].map(|()| Relay::start(pg.port()));
    let urls = relays.each_ref().map(|relay| relay.replace_port(&url));
    let cluster = Cluster::with(3, move |n, hub| with_postgres(&urls[n], hub));
    cluster.wait_joined();
    (cluster, relays)
}

fn readiness(hub: &Hub) -> u32 {
    hub.http("GET /v1/health/ready", &[], "").status
}

fn wait_for_readiness(hub: &Hub, status: u32) {
    wait::until(&format!("readiness {status}"), || {
        (readiness(hub) == status).then_some(())
    });
}

#[test]
#[ignore = "system test"]
fn server_sheds_its_senders_only_while_a_peer_can_store() {
    let (cluster, relays) = start_relayed();
    let cut_off = cluster.hub(0);
    let mut eve = subscriber(cut_off, "chat");
    let library = library_client(&cut_off.addr().to_string(), "script");
    let mut sensor = Connect::default().connect(cut_off);
    assert_eq!(readiness(cut_off), 200);

    relays[0].set(Some(Cut::Reset));
    // On a busy machine, the first attempt can time out.
    let publish = || block_on(library.client.publish("logs.shop", "moved")).ok();
    let stored = wait::until("the publish to succeed", publish);
    assert_eq!(stored.seq.get(), 1);
    assert_ne!(library.wait_reconnected().1, "alpha");
    assert_eq!([readiness(cut_off), readiness(cluster.hub(1))], [503, 200]);
    assert_eq!(cut_off.http("GET /v1/health", &[], "").status, 200);

    let refused = cut_off.http("POST /logs.shop", &[], "by http");
    assert_eq!((refused.status, refused.code()), (503, 50701));
    assert!(refused.head.contains("Retry-After: 5"), "{refused:?}");
    assert!(refused.head.contains("Connection: close"), "{refused:?}");
    // Not even a token that is newer than this server's cache gets a permanent refusal.
    let token = ["Authorization: Bearer tk_unknown"];
    assert_eq!(cut_off.http("GET /chat/publish", &token, "").status, 503);
    assert_eq!(cut_off.http("GET /metrics", &[], "").status, 200);
    sensor.start_publish("logs/shop", "by mqtt", false);
    while sensor.packet().0 != 0xE0 {}

    // While no server can store, all of them carry live traffic.
    relays[1].set(Some(Cut::Reset));
    relays[2].set(Some(Cut::Reset));
    for hub in cluster.hubs() {
        wait_for_durability(hub, "unavailable");
    }
    for hub in cluster.hubs() {
        wait_for_readiness(hub, 200);
    }
    let mut bob = cut_off.client(Encoding::Json);
    assert_eq!(bob.call_json(keyed_publish("lost")).code(), "storage");
    assert_eq!(bob.call("publish chat live").code(), "storage");
    assert_eq!(eve.message().get("data"), "live");
}
