//! A database whose tables are published for logical replication, as for change data capture.

use hubbub_tests::environment::postgres;
use hubbub_tests::environment::receiver::Receiver;
use hubbub_tests::{Backend, Hub, hub, wait};
use std::path::Path;

const PUBLISH_ALL: &str = "CREATE PUBLICATION changes FOR ALL TABLES";

fn assert_pages(hub: &Hub) {
    let receiver = Receiver::start();
    let mut operator = hub.operator();
    let route = format!("route add shop {}", receiver.url("pager"));
    operator.call(&route).ok();
    operator.call("alert open shop key=disk disk full").ok();
    assert_eq!(receiver.next("pager").json()["type"], "alert.opened");
    operator.call("alert resolve shop disk").ok();
    assert_eq!(receiver.next("pager").json()["type"], "alert.resolved");
}

fn is_healthy(hub: &Hub) -> bool {
    hub.http("GET /v1/health", &[], "").json()["healthy"] == true
}

#[test]
#[ignore = "system test"]
fn every_table_has_a_replica_identity() {
    let storage = Backend::Postgres.storage();
    drop(storage.open("alpha"));
    let without_identity = storage.sql(
        "SELECT relname FROM pg_class
        WHERE relnamespace = 'hubbub'::regnamespace AND relkind = 'r'
            AND pg_get_replica_identity_index(oid) IS NULL",
    );
    assert_eq!(without_identity, Vec::<String>::new());
}

#[test]
#[ignore = "system test"]
fn hub_is_created_in_a_published_database() {
    let storage = Backend::Postgres.storage();
    storage.sql(PUBLISH_ALL);
    assert_pages(&storage.hub().start());
}

#[test]
#[ignore = "system test"]
fn published_database_of_each_release_is_upgraded() {
    let pg = postgres::shared();
    for (release, workaround) in [
        ("0.3.0", ""),
        ("0.4.0", "ALTER TABLE hubbub.hub ADD PRIMARY KEY (version)"),
        (
            "0.5.0",
            "ALTER TABLE hubbub.schedule REPLICA IDENTITY USING INDEX schedule_job_key",
        ),
    ] {
        let url = pg.create_database();
        let fixtures = Path::new(env!("CARGO_MANIFEST_DIR")).join("fixtures");
        let dump = fixtures.join(release).join("postgres.sql");
        let restore = pg.psql(&url).arg("-f").arg(dump).output().unwrap();
        assert!(restore.status.success(), "{restore:?}");
        pg.sql(&url, &format!("{PUBLISH_ALL}; {workaround}"));

        // Opening the database starts no task, so the fixture's routes send nothing.
        hubbub_store::Postgres::open(url.parse().unwrap(), "novice").unwrap();
        assert_eq!(pg.sql(&url, "SELECT count(*) FROM hubbub.schedule"), "1");
        pg.sql(
            &url,
            "UPDATE hubbub.hub SET alive_ms = 0;
            DELETE FROM hubbub.job WHERE id IN (SELECT job FROM hubbub.schedule)",
        );
    }
}

#[test]
#[ignore = "system test"]
fn hub_is_unhealthy_while_postgres_refuses_the_writes_of_paging() {
    wait::allow_long_operations();
    let pg = postgres::shared();
    let url = pg.create_database();
    let hub = hub::builder().args(["--store", &url]).start();
    pg.sql(&url, PUBLISH_ALL);

    pg.sql(&url, "ALTER TABLE hubbub.hub REPLICA IDENTITY NOTHING");
    wait::until("the hub to notice", || (!is_healthy(&hub)).then_some(()));
    // Other writes still succeed, which proves nothing about paging.
    hub.operator().call("create orders keep=1d").ok();
    assert!(!is_healthy(&hub));
    assert_eq!(hub.http("GET /v1/health/paging", &[], "").status, 503);

    pg.sql(&url, "ALTER TABLE hubbub.hub REPLICA IDENTITY DEFAULT");
    wait::until("the hub to recover", || is_healthy(&hub).then_some(()));
    assert_pages(&hub);
}
