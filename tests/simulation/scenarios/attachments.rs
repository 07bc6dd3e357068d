//! The expiry of attachments.

use crate::fixture::text;
use hubbub_simulation::{DAY, DatabaseFault, HOUR, Hub, MINUTE, World, simulate, wait};

simulate!(expired_and_incomplete_attachments_are_hidden_and_removed);

/// Publishes a file, and returns its name.
fn upload(hub: &Hub) -> String {
    let response = hub.http("PUT /ops", &["Filename: a"], "x").ok();
    let url = text(&response["attachment"]["url"]);
    url.rsplit('/').next().unwrap().to_owned()
}

fn download_status(hub: &Hub, name: &str) -> u32 {
    hub.http(&format!("GET /file/{name}"), &[], "").status
}

fn expired_and_incomplete_attachments_are_hidden_and_removed(world: &World) {
    let hub = world.hub().start();
    let expired = upload(&hub);
    world.fast_forward(7 * DAY - MINUTE);
    assert_eq!(download_status(&hub, &expired), 200);
    let recent = upload(&hub);

    // The crash interrupts an upload after its first chunk.
    let mut socket = hub.socket();
    socket.send("PUT /ops HTTP/1.1\r\nHost: localhost\r\nContent-Length: 600000\r\n\r\n");
    socket.send([0; 300_000]);
    let incomplete = wait::until("the first chunk", || {
        world
            .sql("SELECT name FROM attachment WHERE state = 0")
            .pop()
    });
    hub.kill();

    let hub = world.hub().start();
    assert_eq!(download_status(&hub, &incomplete), 404);
    world.set_database_fault(Some(DatabaseFault::RejectsCommits));
    world.fast_forward(2 * MINUTE);
    assert_eq!(download_status(&hub, &expired), 404);
    world.set_database_fault(None);

    world.fast_forward(HOUR);
    assert_eq!(download_status(&hub, &recent), 200);
    let rows = "SELECT (SELECT count(*) FROM attachment), (SELECT count(*) FROM attachment_chunk)";
    assert_eq!(world.sql(rows), ["1|1"]);
    assert_eq!(
        world.sql("SELECT DISTINCT bytes FROM attachment_usage"),
        ["4096"]
    );
}
