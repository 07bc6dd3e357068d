//! No notification is lost when the server that is responsible for it stops.

use crate::delivery::fixture::Fixture;
use hubbub_tests::environment::receiver::Response;
use hubbub_tests::{Storage, on_every_store};

on_every_store!(draining_server_returns_its_leases);

fn draining_server_returns_its_leases(storage: &Storage) {
    let mut f = Fixture::start(storage.hub());
    let hook = f.webhook("held", "held", "");
    f.respond(&hook, Response::Hold);
    f.run("publish held a");
    let attempt = f.next(&hook);
    f.operator.send("quit");
    f.hub.terminate();
    assert!(f.hub.wait_exit().success());

    let jobs = "SELECT count(*) FROM job JOIN destination USING (queue) WHERE NOT is_leased";
    assert_eq!(storage.sql(jobs), ["1"]);
    f.respond(&hook, Response::OK);
    f.switch_to(storage.hub().start());
    assert_eq!(f.next(&hook).id(), attempt.id());
}
