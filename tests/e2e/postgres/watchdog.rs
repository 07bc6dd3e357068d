//! One hub watches another through `--watchdog`. The simulation tests the rules.

use crate::postgres::with_postgres;
use hubbub_tests::environment::postgres::Postgres;
use hubbub_tests::environment::receiver::Receiver;
use hubbub_tests::{Hub, hub, wait};

#[test]
#[ignore = "system test"]
fn hub_pages_when_the_database_of_the_hub_that_it_watches_is_stopped() {
    wait::allow_long_operations();
    let receiver = Receiver::start();
    let watcher = Hub::start();
    let mut operator = watcher.operator();
    let monitor = operator.call("monitor add hubs.main every=5s grace=5s");
    let ping_url = monitor.json()["ping_url"].as_str().unwrap().to_owned();
    let mut pings = watcher.operator();
    pings.call("subscribe hubs.main").ok();

    let mut pg = Postgres::start(&[]);
    let url = pg.create_database();
    let watched = with_postgres(&url, hub::builder());
    let watched = watched.args(["--watchdog", &ping_url]).start();
    let route = format!("route add $sys.alerts {}", receiver.url("admins"));
    watched.operator().call(&route).ok();
    // The hub pings a minute after its last ping. Forgetting that makes it ping at its next check.
    for _ in 0..2 {
        pings.message();
        let forget =
            "UPDATE hubbub.destination SET success_ms = NULL WHERE success_ms > 0 RETURNING 1";
        wait::until("the record of the ping", || {
            pg.sql(&url, forget).starts_with('1').then_some(())
        });
    }
    pings.message();
    assert_eq!(watched.http("GET /v1/health/paging", &[], "").status, 200);
    let route = format!("route add hubs.main {}", receiver.url("pager"));
    operator.call(&route).ok();

    pg.stop();
    let page = receiver.next("pager").json();
    assert_eq!(page["type"], "alert.opened");
    assert_eq!(page["headers"]["title"], "hubs.main is down");
    let notice = receiver.next("admins").json();
    assert_eq!(notice["headers"]["title"], "The hub cannot page");
    assert_eq!(watched.http("GET /v1/health/paging", &[], "").status, 503);
    assert_eq!(watched.http("GET /v1/health", &[], "").status, 200);
}
