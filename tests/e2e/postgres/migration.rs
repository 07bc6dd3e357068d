//! `hubbubd migrate` between SQLite and PostgreSQL, in both directions.

use crate::postgres::{history, publish_with_retry, subscriber, with_postgres};
use hubbub_tests::environment::postgres;
use hubbub_tests::environment::storage::Backend;
use hubbub_tests::process::binaries;
use hubbub_tests::{Encoding, Finished, Hub, Program, hub, hubbub, isolated_command, wait};
use serde_json::json;
use std::path::Path;

/// A query that returns a row once all servers have disconnected. Each server holds an advisory
/// lock while it is connected.
const ALL_DISCONNECTED: &str =
    "SELECT 1 FROM hubbub.server HAVING bool_and(pg_try_advisory_xact_lock(7411, number))";

pub(crate) fn hubbubd<const N: usize>(args: [&str; N]) -> Finished {
    let mut command = isolated_command(binaries::hubbubd());
    command.args(args);
    Program::start(command).finish()
}

/// Returns the data that a migration must preserve.
fn contents(hub: &Hub) -> Vec<String> {
    let export = |channel| {
        hubbub(hub, ["history", channel, "--export"])
            .ok()
            .to_owned()
    };
    let query = |line| hub.operator().call(line).lines().join("\n");
    let schedule = hub.operator().call("schedules").json()["schedules"][0]["data"].to_string();
    vec![
        export("logs.shop"),
        export("chat"),
        query("topic logs.shop"),
        schedule,
    ]
}

fn stop(mut hub: Hub) {
    hub.terminate();
    assert!(hub.wait_exit().success());
}

#[test]
#[ignore = "system test"]
fn migration_round_trip_preserves_all_data() {
    let pg = postgres::shared();
    let url = pg.create_database();
    let dir = tempfile::tempdir().unwrap();
    let path = dir.path().to_str().unwrap();
    let group = "jobs group=workers ack=on";
    let alpha = || hub::builder().name("alpha").data_dir(dir.path());
    let migrate = |direction| {
        hubbubd([
            "migrate",
            direction,
            &url,
            "--name",
            "alpha",
            "--data-dir",
            path,
        ])
    };
    assert!(
        migrate("--to")
            .failed(2)
            .contains("is this the data directory?")
    );
    assert!(
        migrate("--from")
            .failed(2)
            .contains("contains no Hubbub data")
    );

    let hub = alpha().start();
    drop(subscriber(&hub, group));
    let mut admin = hub.operator();
    for line in [
        "create logs.shop keep=forever the shop",
        "publish chat hello",
        "publish jobs resize",
        "schedule chat 1h later",
        "account add ann role=admin",
        "allow everyone > read-write",
    ] {
        admin.call(line).ok();
    }
    let login = format!(
        "login {}",
        admin.call("token create ann").json()["token"]
            .as_str()
            .unwrap()
    );
    drop(admin);

    // Publish enough messages that the migration must copy them in several pages.
    let mut publisher = Program::hubbub(&hub, ["pub", "logs.shop", "-", "--header", "a=b"]);
    publisher.feed(
        (1..=5_100)
            .map(|n| format!("message {n}\n"))
            .collect::<String>(),
    );
    publisher.finish().ok();
    let before = contents(&hub);
    assert!(migrate("--to").failed(2).contains("stop it first"));
    stop(hub);

    // The file `store` records which database the data directory uses.
    let store_file = std::fs::read(dir.path().join("store")).unwrap();
    let migration = migrate("--to");
    assert!(
        migration.ok().contains("schedules (1), other jobs (1)")
            && migration.stderr.contains("100%"),
        "{migration:?}"
    );
    assert!(migrate("--to").failed(2).contains("already"));
    std::fs::write(dir.path().join("store"), store_file).unwrap();
    assert!(migrate("--to").failed(2).contains("use an empty database"));

    // Simulate an interrupted copy.
    pg.sql(&url, "UPDATE hubbub.hub SET copying_from = origin");
    assert!(
        with_postgres(&url, hub::builder())
            .try_start()
            .err()
            .unwrap()
            .contains("has not finished")
    );
    migrate("--to").ok();
    assert_eq!(
        pg.sql(
            &url,
            "SELECT messages FROM hubbub.channel WHERE name = 'logs.shop'"
        ),
        "5100"
    );

    let hub = with_postgres(&url, alpha()).start();
    assert!(!hub.log().contains("hubbubd migrate"));
    assert!(
        contents(&hub) == before,
        "the migration to PostgreSQL changed the data"
    );
    assert!(
        hubbubd(["check", "--database", "--data-dir", path])
            .failed(2)
            .contains("pg_amcheck")
    );
    assert!(
        hubbubd(["backup", "copy.db", "--data-dir", path])
            .failed(2)
            .contains("pg_dump")
    );

    let beta = with_postgres(&url, hub::builder().name("beta")).start();
    assert_eq!(
        publish_with_retry(&mut hub.client(Encoding::Json), "from alpha"),
        5_101
    );
    assert_eq!(
        publish_with_retry(&mut beta.client(Encoding::Json), "from beta"),
        5_102
    );
    let reports_group = "logs.reports group=mailers ack=on";
    drop(subscriber(&hub, reports_group));
    beta.operator().call("publish logs.reports from beta").ok();
    let before = contents(&hub);
    stop(beta);
    stop(hub);

    pg.wait_for(&url, ALL_DISCONNECTED);
    assert!(
        migrate("--from")
            .ok()
            .contains("renamed the previous file to")
    );

    assert!(
        !hubbubd(["check", "--database", "--data-dir", path])
            .ok()
            .contains("warning ")
    );
    let hub = alpha().start();
    assert!(
        contents(&hub) == before,
        "the migration back to SQLite changed the data"
    );
    assert_eq!(
        publish_with_retry(&mut hub.client(Encoding::Json), "on sqlite"),
        5_103
    );
    assert_eq!(subscriber(&hub, group).event().get("data"), "resize");
    assert_eq!(
        subscriber(&hub, reports_group).event().get("data"),
        "from beta"
    );
    hub.client(Encoding::Json).call(&login).ok();
}

#[test]
#[ignore = "system test"]
fn migration_preserves_sequence_numbers_and_gaps_without_messages() {
    let pg = postgres::shared();
    let url = pg.create_database();
    let sqlite = Backend::Sqlite.storage();
    let path = sqlite.path().to_str().unwrap();
    let alpha = || sqlite.hub();
    let migrate = |direction| {
        let args = [
            "migrate",
            direction,
            &url,
            "--name",
            "alpha",
            "--data-dir",
            path,
        ];
        hubbubd(args).ok().to_owned()
    };
    // Creates a durable channel, publishes one message and deletes the channel again.
    let next_seq = |hub: &Hub| {
        let mut admin = hub.operator();
        admin.call("create orders keep=1d").ok();
        let seq = admin.call("publish orders x").json()["seq"].clone();
        admin.call("delete orders").ok();
        seq
    };
    let has_gap = |hub: &Hub, cursor: &str| {
        let events = subscriber(hub, &format!("trimmed since={cursor}")).drain_events();
        events.iter().any(|event| event.json["code"] == "gap")
    };
    // Only a subscriber that has missed the expired messages gets a gap notice.
    let check_gaps = |hub: &Hub, old_cursor: &str| {
        assert!(has_gap(hub, old_cursor));
        let mut client = hub.client(Encoding::Json);
        client.call_json(json!({"op": "hello", "ids": true})).ok();
        let reply = client.call("subscribe trimmed");
        let [id, position] = ["id", "position"].map(|key| reply.json()[key].as_str().unwrap());
        assert!(!has_gap(hub, &format!("{id}.{position}")));
    };

    let hub = alpha().start();
    let mut admin = hub.operator();
    admin.call("create trimmed keep=1d").ok();
    let first = admin.call("publish trimmed 1").json()["id"].clone();
    let cursor = first.as_str().unwrap();
    admin.call("publish trimmed 2").ok();
    admin.call("create trimmed keep=1s").ok();
    drop(admin);
    wait::until("the messages to expire", || {
        // A change of retention starts a cleanup.
        assert!(next_seq(&hub).is_u64());
        let stored = sqlite.sql("SELECT messages FROM channel WHERE name = 'trimmed'");
        (stored == ["0"]).then_some(())
    });
    let last_seq = next_seq(&hub).as_u64().unwrap();
    check_gaps(&hub, cursor);
    stop(hub);

    migrate("--to");
    let hub = with_postgres(&url, alpha()).start();
    check_gaps(&hub, cursor);
    assert_eq!(next_seq(&hub), last_seq + 1);
    stop(hub);

    pg.wait_for(&url, ALL_DISCONNECTED);
    migrate("--from");
    let hub = alpha().start();
    check_gaps(&hub, cursor);
    assert_eq!(next_seq(&hub), last_seq + 2);
}

#[test]
#[ignore = "system test"]
fn migration_waits_for_lingering_session() {
    let pg = postgres::shared();
    let url = pg.create_database();
    let dir = tempfile::tempdir().unwrap();
    let path = dir.path().to_str().unwrap();
    let migrate = || hubbubd(["migrate", "--from", &url, "--data-dir", path]);
    assert!(migrate().failed(2).contains("contains no Hubbub data"));

    // Simulate the session of a server that has just stopped. It holds the server's advisory lock
    // until another session waits for that lock.
    let linger = "DO $$ BEGIN
        WHILE NOT EXISTS (
            SELECT FROM pg_locks WHERE NOT granted AND pg_backend_pid() = ANY(pg_blocking_pids(pid))
        ) LOOP PERFORM pg_sleep(0.01); END LOOP;
    END $$";
    let mut psql = pg.psql(&url);
    psql.args([
        "-c",
        "SELECT pg_advisory_lock(7411, number), 'locked' FROM hubbub.server",
        "-c",
        linger,
    ]);
    let mut session = Program::start(psql);
    session.expect_line();
    assert!(migrate().failed(2).contains("contains no Hubbub data"));
}

#[test]
#[ignore = "system test"]
fn local_servers_share_sqlite_file_after_migration_from_postgres() {
    let pg = postgres::shared();
    let url = pg.create_database();
    let home = tempfile::tempdir().unwrap();
    let run_dir = home.path().join("run");
    let custom_dir = home.path().join("elsewhere");
    let with_default_dir = || {
        hub::builder()
            .default_data_dir(home.path())
            .run_dir(&run_dir)
    };
    let with_custom_dir = || {
        hub::builder()
            .name("explicit")
            .data_dir(&custom_dir)
            .run_dir(&run_dir)
    };
    let migrate = |directory: Option<&Path>| {
        let mut command = isolated_command(binaries::hubbubd());
        command
            .env("XDG_DATA_HOME", home.path())
            .args(["migrate", "--from", &url])
            .args(directory);
        Program::start(command).finish()
    };

    let hubs = [with_default_dir(), with_default_dir(), with_custom_dir()]
        .map(|hub| with_postgres(&url, hub).start());
    assert_eq!(
        publish_with_retry(&mut hubs[1].client(Encoding::Json), "on postgres"),
        1
    );
    for hub in hubs {
        stop(hub);
    }
    pg.wait_for(&url, ALL_DISCONNECTED);
    migrate(None).ok();

    let hubs = [with_default_dir(), with_default_dir()].map(hub::Builder::start);
    assert_eq!(
        publish_with_retry(&mut hubs[1].client(Encoding::Json), "on sqlite"),
        2
    );
    assert!(
        with_custom_dir()
            .try_start()
            .err()
            .unwrap()
            .contains("listing the data directories")
    );
    for hub in hubs {
        stop(hub);
    }

    // The SQLite file is now newer than the PostgreSQL database, so neither invocation may
    // overwrite it.
    assert!(migrate(None).failed(2).contains("may be newer"));
    assert!(migrate(Some(&custom_dir)).ok().contains("nothing copied"));
    assert_eq!(
        history(&with_custom_dir().start(), "logs.shop"),
        ["on postgres", "on sqlite"]
    );
}
