//! Accounts, schedules, jobs and channels are stored in the database and outlive any single server.

use crate::postgres::{publish_with_retry, subscriber, with_postgres};
use hubbub_tests::environment::postgres;
use hubbub_tests::{Encoding, Hub, hub};

/// Starts a server with an empty data directory.
fn fresh_server(url: &str, name: &str) -> Hub {
    with_postgres(url, hub::builder().name(name)).start()
}

#[test]
#[ignore = "system test"]
fn new_server_loads_accounts_acls_and_revocations() {
    let pg = postgres::shared();
    let url = pg.create_database();
    let first = fresh_server(&url, "alpha");
    let mut admin = first.operator();
    for line in [
        "account add root role=admin",
        "account add ann can=read-write=team.>",
        "deny everyone >",
    ] {
        admin.call(line).ok();
    }
    let [valid, revoked] = [0; 2].map(|_| admin.call("token create ann").json().clone());
    admin
        .call(&format!("token delete {}", revoked["id"].as_str().unwrap()))
        .ok();
    first.kill();

    let second = fresh_server(&url, "beta");
    let [valid, revoked] =
        [valid, revoked].map(|token| format!("login {}", token["token"].as_str().unwrap()));
    let mut ann = second.client(Encoding::Json);
    assert_eq!(ann.call("publish team.x hi").code(), "not-allowed");
    ann.call(&valid).ok();
    ann.call("publish team.x hi").ok();
    assert_eq!(ann.call("publish ops hi").code(), "not-allowed");
    assert_eq!(
        second.client(Encoding::Json).call(&revoked).code(),
        "not-allowed"
    );
}

#[test]
#[ignore = "system test"]
fn job_outlives_its_server() {
    let pg = postgres::shared();
    let url = pg.create_database();
    let group = "logs.shop group=workers ack=on";
    let first = fresh_server(&url, "alpha");
    drop(subscriber(&first, group));
    publish_with_retry(&mut first.client(Encoding::Json), "resize");
    first.kill();
    assert_eq!(
        subscriber(&fresh_server(&url, "beta"), group)
            .message()
            .get("data"),
        "resize"
    );
}

#[test]
#[ignore = "system test"]
fn database_url_is_reported_without_password() {
    let pg = postgres::shared();
    let url = pg.url("absent").replace('@', ":sesame@") + "?password=sesame";
    let log = with_postgres(&url, hub::builder())
        .try_start()
        .err()
        .unwrap();
    assert!(
        log.contains("does not exist") && !log.contains("sesame"),
        "{log}"
    );
    let checked = crate::postgres::migration::hubbubd(["check", "--store", &url]);
    assert!(
        checked.ok().contains("hubbub:***@") && !checked.ok().contains("sesame"),
        "{checked:?}"
    );
}

#[test]
#[ignore = "system test"]
fn retention_is_removed_only_by_explicit_keep_none() {
    let pg = postgres::shared();
    let url = pg.create_database();
    let [alpha, beta] = ["alpha", "beta"].map(|name| fresh_server(&url, name));
    for (hub, line, expected_row) in [
        (&alpha, "create o keep=1h", "t|3600000"),
        (&beta, "create o hi", "t|3600000"),
        (&alpha, "create o keep=none", "f|"),
    ] {
        hub.operator().call(line).ok();
        assert_eq!(
            pg.sql(
                &url,
                "SELECT is_durable, max_age_ms FROM hubbub.channel WHERE name = 'o'"
            ),
            expected_row,
            "{line}"
        );
    }
}

#[test]
#[ignore = "system test"]
fn resumed_server_delivers_new_channel_from_first_message() {
    let pg = postgres::shared();
    let url = pg.create_database();
    let [alpha, beta] = ["alpha", "beta"].map(|name| fresh_server(&url, name));
    let mut reader = subscriber(&beta, "logs.>");
    beta.process().pause();
    publish_with_retry(&mut alpha.client(Encoding::Json), "first");
    // Keep beta suspended until the message is six seconds old.
    pg.wait_for(
        &url,
        "SELECT 1 FROM hubbub.history WHERE message = 'first' AND time < now() - interval '6s'",
    );
    beta.process().signal(rustix::process::Signal::CONT);
    assert_eq!(reader.message().get("data"), "first");
}

#[test]
#[ignore = "system test"]
fn channel_eviction_causes_no_duplicate_deliveries() {
    let pg = postgres::shared();
    let url = pg.create_database();
    let alpha = fresh_server(&url, "alpha");
    let beta = with_postgres(&url, hub::builder().name("beta"))
        .args(["--max-channels", "20"])
        .start();
    let mut writer = alpha.client(Encoding::Json);
    let mut reader = subscriber(&beta, "logs.>");
    for n in 0..40 {
        writer.call(&format!("publish logs.{n} x"));
    }
    let received: std::collections::BTreeSet<String> =
        (0..40).map(|_| reader.message().line).collect();
    assert_eq!(received.len(), 40);
    publish_with_retry(&mut writer, "last");
    assert_eq!(reader.message().get("data"), "last");
}

#[test]
#[ignore = "system test"]
fn channels_of_stopped_server_are_listed() {
    let pg = postgres::shared();
    let url = pg.create_database();
    let [mut alpha, beta] = ["alpha", "beta"].map(|name| fresh_server(&url, name));
    for channel in ["ops.b", "ops.a", "ops-x", "web"] {
        alpha
            .client(Encoding::Json)
            .call(&format!("publish {channel} x"))
            .ok();
    }
    alpha.terminate();
    assert!(alpha.wait_exit().success());

    let names = |command: &str| -> Vec<_> {
        let list = beta.client(Encoding::Json).call(command).json()["channels"].clone();
        list.as_array()
            .unwrap()
            .iter()
            .map(|row| row["name"].clone())
            .collect()
    };
    assert_eq!(names("channels"), ["ops-x", "ops.a", "ops.b", "web"]);
    assert_eq!(names("channels ops.*"), ["ops.a", "ops.b"]);
    assert_eq!(names("channels web"), ["web"]);
}
