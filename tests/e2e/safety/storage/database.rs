//! A server does not start if its accounts or ACL rules are missing or corrupt, and its data files
//! are private.

use crate::safety::fixture::{PASSWORD, add_admin, create_token, login, try_login};
use hubbub_tests::environment::storage::Backend;
use hubbub_tests::hub::{self, Builder};
use hubbub_tests::{Encoding, Hub, Storage, isolated_command, on_every_store};
use std::fs::{self, Permissions};
use std::os::unix::fs::PermissionsExt;
use std::path::Path;

on_every_store!(
    database_older_than_baseline_is_refused,
    corrupt_row_prevents_startup,
    emptied_access_tables_prevent_startup,
    disabling_database_does_not_bypass_accounts,
    orphaned_rule_still_denies_anonymous_access,
);

#[test]
fn check_shows_local_times() {
    let storage = Backend::Sqlite.storage();
    create_restricted_hub(&storage);
    // The upper bits of a message ID hold its time, here 2020-05-01T23:00:00Z.
    storage.sql("UPDATE message SET hlc = 1588374000000 << 13 WHERE rowid = 1");

    let mut check = isolated_command(hubbub_tests::process::binaries::hubbubd());
    check
        .env("TZ", "JST-9")
        .args(["check", "--database", "--data-dir"])
        .arg(storage.path());
    let report = hubbub_tests::Program::start(check).finish();
    assert!(
        report.stdout.contains("oldest    2 May 2020 08:00:00"),
        "{report:?}"
    );
}

/// Creates a hub that denies anonymous access, stops it, and returns an admin's token.
fn create_restricted_hub(storage: &Storage) -> String {
    let mut hub = storage.hub().start();
    let mut operator = hub.operator();
    for line in [
        "account add ann role=admin",
        "deny everyone >",
        "publish ops needle",
    ] {
        operator.call(line).ok();
    }
    let token = operator.call("token create ann").json()["token"]
        .as_str()
        .unwrap()
        .to_owned();
    drop(operator);
    hub.terminate();
    assert!(hub.wait_exit().success());
    token
}

#[track_caller]
fn assert_requires_login(hub: &Hub, token: &str) {
    let mut client = hub.client(Encoding::Json);
    assert_eq!(client.call("subscribe ops").code(), "not-allowed");
    client.call(&format!("login {token}")).ok();
}

/// Asserts that startup fails and logs `expected`. Tries twice, because a service manager would
/// retry.
#[track_caller]
fn assert_startup_fails(server: impl Fn() -> Builder, expected: &str) {
    for _ in 0..2 {
        let log = server().try_start().err().expect("startup should fail");
        assert!(
            log.starts_with("exit status: 1") && log.contains(expected),
            "{log}"
        );
    }
}

fn remove_sqlite_files(directory: &Path) {
    for entry in fs::read_dir(directory).unwrap().map(Result::unwrap) {
        if entry.file_name().to_string_lossy().starts_with("hubbub.db") {
            fs::remove_file(entry.path()).unwrap();
        }
    }
}

#[test]
fn corrupt_or_missing_file_prevents_startup_until_resolved() {
    let storage = Backend::Sqlite.storage();
    let token = create_restricted_hub(&storage);
    let file = storage.path().join("hubbub.db");
    let backup = fs::read(&file).unwrap();
    let mut bad_page = backup.clone();
    // The file header holds the page size at offset 16.
    let page_size = usize::from(u16::from_be_bytes([backup[16], backup[17]]));
    let page = backup
        .windows(6)
        .position(|bytes| bytes == b"needle")
        .unwrap()
        / page_size
        * page_size;
    bad_page[page..page + 8].fill(0xff);

    for content in [
        &bad_page[..],
        &backup[..backup.len() / 2],
        b"not a database",
        b"",
    ] {
        fs::write(&file, content).unwrap();
        assert_startup_fails(|| storage.hub(), "restore a backup");
        assert!(
            fs::read(&file).unwrap() == content,
            "the corrupt file was modified"
        );
    }
    remove_sqlite_files(storage.path());
    assert_startup_fails(|| storage.hub(), "missing");

    fs::write(&file, backup).unwrap();
    assert_requires_login(&storage.hub().start(), &token);

    remove_sqlite_files(storage.path());
    assert_startup_fails(|| storage.hub(), "missing");
    // The marker file `store` records that the directory had a database. Without it, the hub starts
    // empty.
    fs::remove_file(storage.path().join("store")).unwrap();
    storage
        .hub()
        .start()
        .client(Encoding::Json)
        .call("subscribe ops")
        .ok();
}

#[test]
fn accounts_and_revocations_survive_wal_loss() {
    let storage = Backend::Sqlite.storage();
    let hub = storage.hub().start();
    let mut operator = add_admin(&hub);
    let [valid, revoked] = [(); 2].map(|()| create_token(&mut operator, "ann"));
    operator.call(&format!("token delete {revoked}")).ok();
    hub.kill();
    fs::remove_file(storage.path().join("hubbub.db-wal")).unwrap();

    let hub = storage.hub().start();
    assert_requires_login(&hub, &valid);
    assert!(try_login(&hub, &revoked).is_none());
}

#[test]
fn logout_survives_wal_loss() {
    let storage = Backend::Sqlite.storage();
    let hub = storage.hub().start();
    let mut operator = add_admin(&hub);
    operator
        .call(&format!("account change ann {PASSWORD}"))
        .ok();
    let session = create_token(&mut login(&hub, &format!("ann {PASSWORD}")), "ann");
    // An ACL change triggers a checkpoint, which moves the token from the WAL to the database file.
    operator.call("allow everyone public read").ok();
    let mut client = login(&hub, &session);
    client.send(&format!("token delete {session}"));
    client.expect_close("not-allowed");
    // Wait for the logout to commit by making another change, since commits are ordered. Creating a
    // token is suitable because it does not trigger a checkpoint.
    create_token(&mut operator, "ann");
    hub.kill();
    fs::remove_file(storage.path().join("hubbub.db-wal")).unwrap();

    assert!(try_login(&storage.hub().start(), &session).is_none());
}

#[test]
fn check_and_startup_fail_until_missing_rows_are_repaired() {
    for (corruption, remedy) in [
        (
            "DELETE FROM channel",
            "DELETE FROM message WHERE channel NOT IN (SELECT id FROM channel)",
        ),
        (
            "DELETE FROM hub",
            "INSERT INTO hub (origin) VALUES ('hub-repaired')",
        ),
    ] {
        let storage = Backend::Sqlite.storage();
        let token = create_restricted_hub(&storage);
        storage.sql(corruption);
        let mut check = isolated_command(hubbub_tests::process::binaries::hubbubd());
        check
            .args(["check", "--database", "--data-dir"])
            .arg(storage.path());
        let report = hubbub_tests::Program::start(check).finish();
        assert!(
            report.code == Some(1) && report.stdout.contains(remedy),
            "{report:?}"
        );

        assert_startup_fails(|| storage.hub(), remedy);
        storage.sql(remedy);
        assert_requires_login(&storage.hub().start(), &token);
    }
}

#[test]
fn startup_checks_apply_without_marker_file() {
    let storage = Backend::Sqlite.storage();
    create_restricted_hub(&storage);
    fs::remove_file(storage.path().join("store")).unwrap();
    assert_startup_fails(|| storage.hub().args(["--store=memory"]), "has accounts");
    fs::remove_file(storage.path().join("hubbub.db")).unwrap();
    assert_startup_fails(|| storage.hub(), "missing");
}

#[test]
#[ignore = "system test"]
fn omitted_store_option_or_emptied_postgres_prevents_startup() {
    let storage = Backend::Postgres.storage();
    let token = create_restricted_hub(&storage);
    assert_startup_fails(
        || hub::builder().data_dir(storage.path()),
        "start it with --store",
    );

    storage.sql("ALTER SCHEMA hubbub RENAME TO backup");
    assert_startup_fails(|| storage.hub(), "pg_dump");
    storage.sql("ALTER SCHEMA backup RENAME TO hubbub");
    assert_requires_login(&storage.hub().start(), &token);

    let empty = storage.new_with_same_backend();
    fs::remove_file(storage.path().join("store")).unwrap();
    empty
        .hub()
        .data_dir(storage.path())
        .start()
        .client(Encoding::Json)
        .call("subscribe ops")
        .ok();
}

#[test]
#[ignore = "system test"]
fn switching_to_postgres_requires_migration() {
    let postgres = Backend::Postgres.storage();
    let storage = Backend::Sqlite.storage();
    let token = create_restricted_hub(&storage);
    assert_startup_fails(
        || postgres.hub().data_dir(storage.path()),
        "hubbubd migrate --to",
    );
    assert_requires_login(&storage.hub().start(), &token);
}

fn database_older_than_baseline_is_refused(storage: &Storage) {
    create_restricted_hub(storage);
    storage.sql(match storage.postgres_url() {
        Some(_) => "UPDATE hub SET version = 43",
        None => "PRAGMA user_version = 45",
    });
    assert_startup_fails(|| storage.hub(), "hubbub history CHANNEL --export");
}

fn corrupt_row_prevents_startup(storage: &Storage) {
    let token = create_restricted_hub(storage);
    for (table, column, bad, good) in [
        ("acl_rule", "access", "'nome'", "'none'"),
        ("acl_rule", "subject", "'h..r'", "'>'"),
        ("account", "role", "'admim'", "'admin'"),
        ("token", "restrictions", "'[\"raed=x\"]'", "NULL"),
    ] {
        storage.sql(&format!("UPDATE {table} SET {column} = {bad}"));
        assert_startup_fails(|| storage.hub(), &format!("in table {table} is corrupt"));
        storage.sql(&format!("UPDATE {table} SET {column} = {good}"));
    }
    assert_requires_login(&storage.hub().start(), &token);
}

fn emptied_access_tables_prevent_startup(storage: &Storage) {
    create_restricted_hub(storage);
    for table in ["token", "acl_rule", "account", "account_name"] {
        storage.sql(&format!("DELETE FROM {table}"));
    }
    assert_startup_fails(|| storage.hub(), "had accounts, but they are missing");
    storage.sql("DELETE FROM acl_state");
    assert_startup_fails(|| storage.hub(), "lost its accounts");
}

fn orphaned_rule_still_denies_anonymous_access(storage: &Storage) {
    create_restricted_hub(storage);
    storage.sql("DELETE FROM account");
    storage.sql("DELETE FROM account_name");
    // The remaining rule now applies to the deleted account instead of everyone.
    storage.sql("UPDATE acl_rule SET grantee = 'ann', subject = 'hr'");
    assert_eq!(
        storage
            .hub()
            .start()
            .client(Encoding::Json)
            .call("subscribe ops")
            .code(),
        "not-allowed"
    );
}

fn disabling_database_does_not_bypass_accounts(storage: &Storage) {
    let token = create_restricted_hub(storage);
    assert_startup_fails(
        || {
            hub::builder()
                .data_dir(storage.path())
                .args(["--store=memory"])
        },
        "accounts",
    );
    assert_requires_login(&storage.hub().start(), &token);
}

#[test]
fn data_files_are_private_in_existing_directory() {
    let storage = Backend::Sqlite.storage();
    let make_public = |name: &str| {
        fs::set_permissions(storage.path().join(name), Permissions::from_mode(0o755)).unwrap()
    };
    make_public(".");
    let acme_key = "acme-hub.example.org.pem";
    fs::write(storage.path().join(acme_key), "restored").unwrap();
    make_public(acme_key);

    // The first start creates the files; the second finds them world-readable.
    for _ in 0..2 {
        let server = storage
            .hub()
            .wrapper(["sh", "-c", "umask 0; exec \"$@\"", "sh"]);
        let hub = server.args(["--tls", "self-signed"]).start();
        hub.http("PUT /ops", &["Filename: a.txt"], "secret").ok();
        hub.kill();
        for name in [
            "hubbub.db",
            "hubbub.db-wal",
            "hubbub.db-shm",
            "hubbub.db.lock",
            "hubbub.db.turnstile",
            "store",
            "tls-key.pem",
            acme_key,
            "operator.token",
        ] {
            assert_eq!(
                fs::metadata(storage.path().join(name))
                    .unwrap()
                    .permissions()
                    .mode()
                    & 0o077,
                0,
                "{name}"
            );
            make_public(name);
        }
    }
}

#[test]
fn new_local_server_loads_accounts_while_peer_is_paused() {
    let storage = Backend::Sqlite.storage();
    let token = create_restricted_hub(&storage);
    let alpha = storage.hub().start();
    alpha.pause();

    assert_requires_login(
        &hub::builder().name("beta").run_dir(alpha.run_dir()).start(),
        &token,
    );
}
