//! An upgrade cannot hurt the database of an older release.
//!
//! That its contents keep working is tested in `tests/simulation/scenarios/upgrade`.

use hubbub_store::{Durability, ErrorKind, Postgres, Sqlite};
use hubbub_tests::prerequisite::Tmpfs;
use hubbub_tests::process::binaries;
use hubbub_tests::{Backend, Program, Storage, hub, isolated_command, on_every_store, wait};
use rusqlite::Connection;
use rusqlite::types::Value;
use std::fs;
use std::os::unix::fs::{PermissionsExt, symlink};
use std::path::Path;

on_every_store!(
    running_server_of_an_older_release_prevents_migration,
    servers_are_upgraded_by_restarting_them_in_turn
);

const BACKUP: &str = concat!("hubbub-before-", env!("CARGO_PKG_VERSION"), ".db");

/// Creates a database of release 0.3.0 in `dir`, and then runs `sql` on it.
fn create_old_database(dir: &Path, sql: &str) {
    let database = Connection::open(dir.join("hubbub.db")).unwrap();
    let dump = include_str!("../../fixtures/0.3.0/sqlite.sql");
    database.execute_batch(dump).unwrap();
    database.execute_batch(sql).unwrap();
}

/// Returns the version, the schema and some rows that the migrations change.
fn contents(file: &Path) -> Vec<Value> {
    let database = Connection::open(file).unwrap();
    let select = "SELECT user_version FROM pragma_user_version
        UNION SELECT sql FROM sqlite_schema
        UNION SELECT definition FROM rotation
        UNION SELECT name || is_durable FROM channel";
    let mut select = database.prepare(select).unwrap();
    let rows = select.query_map([], |row| row.get(0)).unwrap();
    rows.map(Result::unwrap).collect()
}

fn leave_free(tmpfs: &Tmpfs, bytes: u64) {
    let filler = fs::File::options().write(true).open(tmpfs.fill()).unwrap();
    let size = filler.metadata().unwrap().len();
    filler.set_len(size - bytes).unwrap();
}

#[test]
fn backup_precedes_migration() {
    let dir = tempfile::tempdir().unwrap();
    let database = dir.path().join("hubbub.db");
    let backup = dir.path().join(BACKUP);
    create_old_database(dir.path(), "");
    let old = contents(&database);
    fs::write(&backup, "from an earlier attempt").unwrap();
    fs::write(backup.with_extension("partial"), "killed").unwrap();

    // A terminal shows only the warnings of the startup.
    let builder = hub::builder().args(["--log-level=warn"]);
    let hub = builder.data_dir(dir.path()).start();
    hub.wait_for_log(backup.to_str().unwrap());
    assert_ne!(contents(&database), old);
    assert_eq!(contents(&backup), old);
    let mode = fs::metadata(&backup).unwrap().permissions().mode();
    assert_eq!(mode & 0o777, 0o600);
    hub.kill();

    fs::remove_file(&backup).unwrap();
    let _hub = hub::builder().data_dir(dir.path()).start();
    assert!(!backup.exists(), "an ordinary start saves no backup");
}

#[test]
#[ignore = "system test"]
fn nothing_changes_without_room_for_the_backup() {
    let dir = tempfile::tempdir().unwrap();
    let tmpfs = Tmpfs::mount(dir.path(), 32 << 20);
    let database = dir.path().join("hubbub.db");
    let grow = "PRAGMA journal_mode = WAL; CREATE TABLE filler AS SELECT zeroblob(4 << 20)";
    create_old_database(dir.path(), grow);
    let old = fs::read(&database).unwrap();

    // The second copy would fit, but would leave no room for messages.
    for free in [1 << 20, 8 << 20] {
        leave_free(&tmpfs, free);
        let started = hub::builder().data_dir(dir.path()).try_start();
        let error = started.err().unwrap();
        assert!(error.contains("more on that disk"), "{error}");
        assert!(fs::read(&database).unwrap() == old);
        assert!(!dir.path().join(BACKUP).exists());
    }

    // The backup of an earlier attempt makes room for its replacement.
    leave_free(&tmpfs, 14 << 20);
    fs::write(dir.path().join(BACKUP), vec![0; 4 << 20]).unwrap();
    let _hub = hub::builder().data_dir(dir.path()).start();
    assert!(!contents(&dir.path().join(BACKUP)).is_empty());
}

#[test]
fn subcommand_names_the_backup_beside_a_linked_database() {
    let dir = tempfile::tempdir().unwrap();
    let disk = tempfile::tempdir().unwrap();
    create_old_database(disk.path(), "");
    symlink(disk.path().join("hubbub.db"), dir.path().join("hubbub.db")).unwrap();

    let mut command = isolated_command(binaries::hubbubd());
    command
        .args(["rotate-secret", "--data-dir"])
        .arg(dir.path());
    let finished = Program::start(command).finish();
    finished.ok();
    let backup = disk.path().join(BACKUP);
    assert!(backup.exists());
    assert!(
        finished.stderr.contains(backup.to_str().unwrap()),
        "{finished:?}"
    );
}

#[test]
fn killed_migration_leaves_old_database_intact() {
    let dir = tempfile::tempdir().unwrap();
    let database = dir.path().join("hubbub.db");
    // A later migration updates this table. It then writes more than SQLite caches, and hangs.
    let hang = "CREATE TABLE filler (data BLOB);
        CREATE TRIGGER hang AFTER UPDATE ON monitor BEGIN
            INSERT INTO filler VALUES (zeroblob(24 << 20));
            SELECT count(*) FROM (WITH RECURSIVE n AS (SELECT 1 UNION ALL SELECT 1 FROM n) SELECT * FROM n);
        END";
    create_old_database(dir.path(), hang);
    let old = contents(&database);

    let builder = hub::builder().data_dir(dir.path());
    let mut command = builder.command();
    command.args([
        "--listen=127.0.0.1:0",
        "--peer-listen=127.0.0.1:0",
        "--run-dir=run",
        "--data-dir",
    ]);
    command.arg(dir.path());
    let server = Program::start(command);
    wait::until("the migration to write", || {
        let log = fs::metadata(dir.path().join("hubbub.db-wal")).ok()?;
        (log.len() > 4 << 20).then_some(())
    });
    drop(server);
    assert_eq!(contents(&database), old);

    let connection = Connection::open(&database).unwrap();
    connection.execute_batch("DROP TRIGGER hang").unwrap();
    let _hub = builder.start();
    assert_ne!(contents(&database), old);
}

fn running_server_of_an_older_release_prevents_migration(storage: &Storage) {
    let _old = storage.hub_named("veteran").start();
    let opened = if let Some(url) = storage.postgres_url() {
        storage.sql("UPDATE hub SET version = 106");
        Postgres::open(url.parse().unwrap(), "novice").map(drop)
    } else {
        wait::until("the server to register", || {
            storage.sql("SELECT name FROM peer").pop()
        });
        storage.sql("PRAGMA user_version = 106");
        Sqlite::open(storage.path()).map(drop)
    };

    let error = opened.unwrap_err();
    assert_eq!(error.kind, ErrorKind::InUse, "{error}");
    assert!(error.message.contains("stop the server veteran"), "{error}");
    assert!(!storage.path().join(BACKUP).exists());
}

fn servers_are_upgraded_by_restarting_them_in_turn(storage: &Storage) {
    // Beta finds an SQLite database through alpha's entry in the runtime directory.
    let dir = tempfile::tempdir().unwrap();
    let run_dir = dir.path().join("run");
    let new_alpha = || storage.hub_named("alpha").run_dir(&run_dir);
    let new_beta = || {
        storage
            .hub_named("beta")
            .run_dir(&run_dir)
            .data_dir(dir.path())
    };
    let mut alpha = new_alpha().start();
    let mut beta = new_beta().start();
    beta.operator().call("create orders keep=1d").ok();
    // An earlier version turns the running servers into those of an older release.
    let (select, update) = match storage.postgres_url() {
        Some(_) => ("SELECT version FROM hub", "UPDATE hub SET version = 113"),
        None => ("PRAGMA user_version", "PRAGMA user_version = 113"),
    };
    assert_eq!(storage.sql(select), ["121"], "undo the new migration below");
    storage.sql(update);

    alpha.terminate();
    alpha.wait_exit();
    let builder = new_alpha();
    let log = builder.dir().join("stdout");
    let starting = std::thread::spawn(|| builder.start());
    wait::until("the new server to wait for the old one", || {
        let log = fs::read_to_string(&log).ok()?;
        log.contains("stop the server beta; retrying").then_some(())
    });
    beta.operator().call("publish orders before").ok();

    for undo in [
        "DROP INDEX alert_delivery_waiting",
        "DROP INDEX monitor_version",
        "DROP INDEX monitor_alerting",
        "DROP INDEX monitor_added",
        "ALTER TABLE monitor DROP COLUMN version",
        "ALTER TABLE alert_delivery DROP COLUMN recheck_ms",
        "DROP TABLE past_silence",
        "DROP TABLE monitor_need",
        "DROP TABLE monitor_change",
        "DROP INDEX message_keyed",
        "ALTER TABLE alert DROP COLUMN question",
        "DROP TABLE monitor_will",
        "DROP TABLE quota_use",
        "ALTER TABLE conversation DROP COLUMN unmuted",
        "ALTER TABLE destination DROP COLUMN is_partial",
        "ALTER TABLE destination DROP COLUMN dropped",
        "ALTER TABLE destination DROP COLUMN dropped_ms",
        "DROP TABLE lost_server",
        "DROP TABLE network_partition",
        "DROP TABLE unmarked_write_behind",
        "DROP INDEX message_typed",
        "DROP INDEX message_attached",
        "DROP INDEX attachment_check",
        "DROP INDEX attachment_kept",
        "ALTER TABLE channel DROP COLUMN typed_messages",
        "ALTER TABLE channel DROP COLUMN typed_bytes",
        "ALTER TABLE attachment DROP COLUMN check_ms",
        "ALTER TABLE attachment DROP COLUMN is_kept",
        "ALTER TABLE attachment DROP COLUMN has_had_message",
    ] {
        storage.sql(undo);
    }
    if storage.postgres_url().is_some() {
        for undo in [
            "DROP INDEX monitor_channel_bytes",
            "ALTER TABLE hub DROP COLUMN restricted_function",
            "ALTER TABLE hub DROP CONSTRAINT hub_pkey",
            "ALTER TABLE schedule DROP CONSTRAINT schedule_pkey, ADD UNIQUE (job)",
            "ALTER TABLE staged_message DROP CONSTRAINT staged_message_pkey",
        ] {
            storage.sql(undo);
        }
    }
    beta.terminate();
    beta.wait_exit();
    let _beta = new_beta().start();
    let alpha = starting.join().unwrap();
    storage.sql("SELECT end_hlc FROM network_partition");
    let history = alpha.operator().call("history orders");
    assert_eq!(history.json()["messages"][0]["data"], "before");
    wait::until("both servers to show their version", || {
        let table = hubbub_tests::hubbub(&alpha, ["servers"]);
        (table.ok().matches(env!("CARGO_PKG_VERSION")).count() == 2).then_some(())
    });
}

#[test]
#[ignore = "system test"]
fn server_that_has_missed_an_upgrade_stops_writing() {
    let storage = Backend::Postgres.storage();
    let hub = storage.hub().start();
    let mut operator = hub.operator();
    operator.call("create orders keep=1d").ok();

    hub.pause();
    storage.sql(
        "SELECT pg_terminate_backend(pid, 5000) FROM pg_stat_activity
        WHERE datname = current_database() AND pid <> pg_backend_pid()",
    );
    storage.sql("UPDATE hub SET version = 1000");
    hub.process().resume();

    hub.wait_for_log("belongs to another release of Hubbub (schema version 1000");
    // An outage often begins with a lost connection, so its later causes must be logged too.
    storage.sql("UPDATE hub SET version = 1001");
    hub.wait_for_log("belongs to another release of Hubbub (schema version 1001");
    assert_eq!(hub.http("POST /orders", &[], "too late").status, 503);
    assert!(
        storage
            .sql("SELECT message FROM history WHERE channel = 'orders'")
            .is_empty()
    );
    wait::until("the paging check to fail", || {
        (hub.http("GET /v1/health/paging", &[], "").status == 503).then_some(())
    });
}

#[test]
#[ignore = "system test"]
fn any_connection_of_an_older_release_prevents_migration() {
    let storage = Backend::Postgres.storage();
    let mut indexer = storage.open("veteran").concurrent_writer().unwrap();
    drop(indexer.begin(Durability::Sync, &[]).unwrap());
    storage.sql("UPDATE hub SET version = 106; DELETE FROM server");

    let url = storage.postgres_url().unwrap().parse().unwrap();
    let error = Postgres::open(url, "novice").map(drop).unwrap_err();
    assert_eq!(error.kind, ErrorKind::InUse, "{error}");
}

#[test]
#[ignore = "slow system test"]
fn migration_may_outlast_the_statement_timeout() {
    let storage = Backend::Postgres.storage();
    storage.sql(
        "CREATE SEQUENCE public.statements;
        CREATE FUNCTION public.delay() RETURNS event_trigger LANGUAGE plpgsql AS $$ BEGIN
            IF nextval('public.statements') = 1 THEN PERFORM pg_sleep(12); END IF;
        END $$;
        CREATE EVENT TRIGGER delay ON ddl_command_start WHEN TAG IN ('CREATE INDEX')
            EXECUTE FUNCTION public.delay()",
    );
    Postgres::open(storage.postgres_url().unwrap().parse().unwrap(), "novice").unwrap();
    assert_eq!(
        storage.sql("SELECT is_called FROM public.statements"),
        ["t"]
    );
}
