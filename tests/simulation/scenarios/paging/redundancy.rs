//! The hub misses a server or the database's replica. Simulated servers do not register, so the
//! tests write the registry.

use crate::fixture::Fixture;
use hubbub_simulation::{MINUTE, SECOND, World, simulate};
use serde_json::{Value, json};

simulate!(
    lost_server_is_reported_until_it_is_back_or_replaced,
    resolving_the_alert_accepts_the_loss,
);

/// Registers a server whose row stays fresh.
fn start_server(world: &World, name: &str) {
    let row = format!("'{name}', '{name}', '127.0.0.1:7412', 9000000000000");
    world.sql(&format!("INSERT INTO peer VALUES ({row})"));
    world.advance(10 * SECOND);
}

fn crash_server(world: &World, name: &str) {
    world.sql(&format!(
        "UPDATE peer SET renewed_ms = 0, id = id || 'x' WHERE name = '{name}'"
    ));
}

fn alert(f: &mut Fixture) -> Value {
    let alert = f.alert("$sys.alerts", "redundancy");
    json!([alert["state"], alert["priority"], alert["count"]])
}

fn lost_server_is_reported_until_it_is_back_or_replaced(world: &World) {
    let mut f = Fixture::start(world.hub());
    start_server(world, "beta");
    start_server(world, "gamma");

    // A quick restart is no loss.
    crash_server(world, "beta");
    world.advance(15 * SECOND);
    start_server(world, "beta");
    world.advance(MINUTE);
    assert_eq!(alert(&mut f), json!([null, null, null]));

    crash_server(world, "beta");
    world.advance(30 * SECOND);
    assert_eq!(alert(&mut f), json!(["open", 3, 1]));
    world.sql("DELETE FROM peer WHERE name = 'beta'");
    f.run("alert ack $sys.alerts redundancy");
    world.advance(10 * MINUTE);
    assert_eq!(alert(&mut f)[0], "acked");

    crash_server(world, "gamma");
    world.advance(30 * SECOND);
    assert_eq!(alert(&mut f)[0], "open");
    let metrics = f.hub.http("GET /metrics", &[], "").body;
    assert!(metrics.contains("hubbub_redundancy_lost{kind=\"server\"} 2"));

    start_server(world, "gamma");
    assert_eq!(alert(&mut f)[0], "open");
    start_server(world, "delta");
    assert_eq!(alert(&mut f)[0], "resolved");
}

fn resolving_the_alert_accepts_the_loss(world: &World) {
    let mut f = Fixture::start(world.hub());
    start_server(world, "beta");
    start_server(world, "gamma");
    crash_server(world, "beta");
    world.advance(30 * SECOND);
    f.run("alert resolve $sys.alerts redundancy");
    world.advance(10 * MINUTE);
    assert_eq!(alert(&mut f)[0], "resolved");

    crash_server(world, "gamma");
    world.advance(30 * SECOND);
    let alert = f.alert("$sys.alerts", "redundancy");
    assert_eq!(alert["state"], "open");
    assert!(!alert["text"].as_str().unwrap().contains("beta"), "{alert}");
}
