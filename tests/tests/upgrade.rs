//! Starts this build on data written by an earlier version, and checks every kind of durable state.
//! `tests/fixtures/upgrade/generate.py` shows how the data was created.

#![allow(clippy::unwrap_used)]

use hubbub_tests::client::brokers::Connect;
use hubbub_tests::environment::postgres;
use hubbub_tests::hub::{self, Builder};
use hubbub_tests::process::binaries;
use hubbub_tests::{Client, Encoding, Finished, Hub, Program, cluster, wait};
use serde_json::{Value, json};
use std::fs;
use std::path::{Path, PathBuf};
use std::process::Command;

/// Data written by an earlier version, and a temporary directory in which to run servers on it.
struct Fixture {
    version: &'static str,
    source: PathBuf,
    /// The tokens, IDs and files that were recorded when the data was generated.
    manifest: Value,
    root: tempfile::TempDir,
}

impl Fixture {
    /// Opens the fixture `name` that version 0.2.0 wrote.
    fn open(name: &str) -> Fixture {
        Fixture::with_version("0.2.0", name)
    }

    fn with_version(version: &'static str, name: &str) -> Fixture {
        let source = Path::new(env!("CARGO_MANIFEST_DIR"))
            .join("fixtures/upgrade")
            .join(version)
            .join(name);
        let manifest: Value =
            serde_json::from_slice(&fs::read(source.join("manifest.json")).unwrap()).unwrap();
        let root = tempfile::tempdir().unwrap();
        let attachments = root.path().join("alpha/files");
        fs::create_dir_all(&attachments).unwrap();
        for (name, content) in manifest["files"].as_object().unwrap() {
            fs::write(attachments.join(name), content.as_str().unwrap()).unwrap();
        }
        Fixture {
            version,
            source,
            manifest,
            root,
        }
    }

    /// Returns a server's SQL dump, with the channels `team.…` renamed to `téam.…` to cover
    /// non-ASCII names.
    ///
    /// Earlier versions percent-encoded such characters in channel names, but not in MQTT topics.
    fn dump(&self, server: &str) -> String {
        let dump = fs::read_to_string(self.source.join(format!("{server}.sql"))).unwrap();
        dump.replace("team.", "t%C3%A9am.")
            .replace("team/", "téam/")
    }

    fn load_sqlite(&self, server: &str) {
        let directory = self.root.path().join(server);
        fs::create_dir_all(&directory).unwrap();
        let dump = self.dump(server);
        let database = rusqlite::Connection::open(directory.join("hubbub.db")).unwrap();
        // The dump has its tables in alphabetical order, not in dependency order.
        database
            .execute_batch(&format!("PRAGMA foreign_keys = OFF; {dump}"))
            .unwrap();
    }

    fn server(&self, name: &str) -> Builder {
        let root = self.root.path();
        // Without this option, the fixture's dead letter would be deleted, because it is older than
        // the default retention.
        let builder = hub::builder().args(["--keep", "$dead.>=forever"]);
        builder
            .name(name)
            .data_dir(&root.join(name))
            .run_dir(&root.join("run"))
    }

    fn token(&self, label: &str) -> &str {
        self.manifest["tokens"][label].as_str().unwrap()
    }

    /// Checks the upgraded data on a single server, then again after a restart.
    fn check_standalone(&self, server: impl Fn() -> Builder) {
        let mut hub = server().start();
        self.check_access(&hub);
        self.check_channels(&hub);
        self.check_idempotency_key(&hub);
        self.check_attachment(&hub);
        self.check_offline_message(&hub);
        self.check_mqtt(&hub);
        self.check_jobs(&hub, &["resize"]);
        self.check_schedules(&hub, 1);
        hub.terminate();
        assert!(hub.wait_exit().success());

        let hub = server().start();
        let age = hub.operator().call("hello").json()["limits"]["history_age_s"].clone();
        assert_eq!(
            age, 3_155_760_000_u64,
            "the upgrade must raise the age limit, so that old history is not deleted"
        );
        self.check_access(&hub);
        self.check_channels(&hub);
    }

    fn check_access(&self, hub: &Hub) {
        let rules = login(hub, "ann correct horse")
            .call("access")
            .json()
            .to_string();
        assert!(
            rules.contains("192.0.2.7"),
            "the address ban is missing: {rules}"
        );
        for credential in ["bob correct horse", self.token("bob")] {
            let mut bob = login(hub, credential);
            bob.call("publish téam.new allowed").ok();
            for denied in [
                "publish téam.secret x",
                "subscribe other",
                "account add zoe",
            ] {
                assert_eq!(bob.call(denied).code(), "not-allowed", "{denied}");
            }
        }

        // The token labeled `narrow` can only publish to `téam.builds`.
        let mut scoped_client = login(hub, self.token("narrow"));
        scoped_client.call("publish téam.builds allowed").ok();
        assert_eq!(
            scoped_client.call("publish téam.new x").code(),
            "not-allowed"
        );

        let mut anonymous = hub.client(Encoding::Json);
        anonymous.call("subscribe status").ok();
        assert_eq!(anonymous.call("subscribe téam.ops").code(), "not-allowed");

        // The account `eve` was deleted, and `mallory` was banned.
        for label in ["revoked", "expired", "eve", "mallory"] {
            let reply = hub
                .client(Encoding::Json)
                .call(&format!("login {}", self.token(label)));
            assert_eq!(reply.code(), "not-allowed", "{label}");
        }
    }

    fn check_channels(&self, hub: &Hub) {
        let mut bob = login(hub, self.token("bob"));
        let topic = bob.call("topic téam.ops");
        assert_eq!(
            [&topic.json()["topic"], &topic.json()["set_by"]],
            ["Release 4.2", "bob"]
        );

        let messages = bob.call("history téam.ops").json()["messages"].clone();
        assert_eq!(messages[0]["id"], self.manifest["message_id"]);
        assert_eq!(
            [&messages[0]["from"], &messages[0]["data"]],
            ["bob", "build 512 failed"]
        );
        assert_eq!(messages[0]["headers"], json!({"title": "CI"}));
        assert_eq!(
            messages[1]["data"],
            json!({"build": 513, "path": "C:\\new\\it's ✓"})
        );
        assert_eq!(history(hub, "téam.chat"), ["hello"]);
        assert_eq!(history(hub, "audit"), [0, 1, 2, 3, 4]);
        // In one fixture, the dead letter is still queued, and is published only after startup.
        let letters = wait::until("the dead letter", || {
            Some(history(hub, "$dead.workers")).filter(|messages| !messages.is_empty())
        });
        assert_eq!(letters, ["impossible"]);
        assert!(history(hub, "téam.old").is_empty());
    }

    /// Checks that the fixture's idempotency key still deduplicates a retry.
    ///
    /// Version 0.2.0 did not scope keys to an account. Its key must therefore not match bob's
    /// publish, which gets a new message ID.
    fn check_idempotency_key(&self, hub: &Hub) {
        // `once` is the wire name of the idempotency key.
        let publish =
            json!({"op": "publish", "channel": "téam.ops", "data": "again", "once": "build-512"});
        let ids = [(); 2].map(|()| {
            login(hub, self.token("bob"))
                .call_json(publish.clone())
                .json()["id"]
                .clone()
        });
        assert_eq!(ids[0], ids[1]);
        assert_eq!(
            ids[0] != self.manifest["message_id"],
            self.version == "0.2.0",
            "{ids:?}"
        );
    }

    fn check_attachment(&self, hub: &Hub) {
        let authorization = format!("Authorization: Bearer {}", self.token("bob"));
        let message = login(hub, self.token("bob"))
            .call("history photos")
            .json()
            .to_string();
        let file = self.manifest["files"].as_object().unwrap().keys().next();
        let name = file.map_or_else(
            || self.manifest["attachment"].as_str().unwrap(),
            String::as_str,
        );
        assert!(message.contains(name), "{message}");
        assert_eq!(
            hub.http(&format!("GET /file/{name}"), &[&authorization], "")
                .body,
            "quarterly report"
        );
    }

    fn check_offline_message(&self, hub: &Hub) {
        let message = login(hub, self.token("carol")).event();
        assert_eq!(
            [message.get("from"), message.get("data")],
            ["bob", "call me"]
        );
    }

    fn check_mqtt(&self, hub: &Hub) {
        let mut app = Connect {
            id: "app",
            expiry_s: 255,
            token: self.token("bob"),
            ..Connect::default()
        }
        .connect(hub);
        assert!(app.session_present);
        assert_eq!(app.receive_and_ack(), "téam/sensors/door open");
        hub.operator().call("publish téam.sensors.door closed").ok();
        assert_eq!(app.receive_and_ack(), "téam/sensors/door closed");
        app.subscribe("téam/lamp", 0);
        assert_eq!(app.receive_and_ack(), "téam/lamp on");
    }

    fn check_jobs(&self, hub: &Hub, expected: &[&str]) {
        let mut bob = login(hub, self.token("bob"));
        bob.call("subscribe téam.jobs group=workers ack=on").ok();
        let mut jobs = Vec::new();
        for _ in expected {
            let job = bob.event();
            bob.call(&format!("ack {}", job.get("delivery").as_str().unwrap()))
                .ok();
            jobs.push(job.get("data").as_str().unwrap().to_owned());
        }
        jobs.sort();
        assert_eq!(jobs, expected);
    }

    fn check_schedules(&self, hub: &Hub, pending: usize) {
        wait::until("the overdue schedule", || {
            (history(hub, "téam.due") == ["overdue"]).then_some(())
        });
        let mut bob = login(hub, self.token("bob"));
        let schedules = bob.call("schedules téam.later").json()["schedules"]
            .as_array()
            .unwrap()
            .clone();
        assert_eq!(schedules.len(), pending);
        for schedule in schedules {
            bob.call(&format!("cancel {}", schedule["id"].as_str().unwrap()))
                .ok();
        }
    }
}

#[track_caller]
fn login(hub: &Hub, credential: &str) -> Client {
    let mut client = hub.client(Encoding::Json);
    client.call(&format!("login {credential}")).ok();
    client
}

/// Returns the payloads in a channel's history, or none if the channel does not exist.
fn history(hub: &Hub, channel: &str) -> Vec<Value> {
    let reply = hub.operator().call(&format!("history {channel}"));
    let messages = reply.raw_json()["ok"]["messages"]
        .as_array()
        .into_iter()
        .flatten();
    messages.map(|message| message["data"].clone()).collect()
}

/// An SQL condition that matches the fixture's two durable (`kept`) channels if their retention is
/// unchanged.
const RETENTION_IS_UNCHANGED: &str = "kept AND (name = 'audit' AND keep_ms IS NULL
    OR name = 'téam.ops' AND keep_ms = 3153600000000 AND keep_bytes = 1048576)";

/// The versions that have single-server fixtures. `72804867` is the first Git commit in which
/// servers share a database.
const VERSIONS: [&str; 2] = ["0.2.0", "72804867"];

#[test]
fn sqlite_data_survives_upgrade() {
    for version in VERSIONS {
        let fixture = Fixture::with_version(version, "sqlite");
        fixture.load_sqlite("alpha");
        fixture.check_standalone(|| fixture.server("alpha"));

        let database =
            rusqlite::Connection::open(fixture.root.path().join("alpha/hubbub.db")).unwrap();
        let count = format!("SELECT count(*) FROM channel WHERE {RETENTION_IS_UNCHANGED}");
        assert_eq!(database.query_row(&count, [], |row| row.get(0)), Ok(2));
    }
}

#[test]
#[cfg(feature = "system")]
fn postgres_data_survives_upgrade() {
    let postgres = postgres::shared();
    for version in VERSIONS {
        let fixture = Fixture::with_version(version, "postgres");
        let url = postgres.create_database();
        let dump = fixture.root.path().join("alpha.sql");
        fs::write(&dump, fixture.dump("alpha")).unwrap();
        let loaded = postgres.psql(&url).arg("-f").arg(dump).output().unwrap();
        assert!(loaded.status.success(), "{loaded:?}");
        fixture.check_standalone(|| fixture.server("alpha").args(["--store", &url]));

        let count = format!("SELECT count(*) FROM hubbub.channel WHERE {RETENTION_IS_UNCHANGED}");
        assert_eq!(postgres.sql(&url, &count), "2");
    }
}

#[test]
fn migrate_recognizes_file_merged_by_earlier_version() {
    let fixture = Fixture::with_version("72804867", "sqlite");
    let cluster_fixture = Fixture::open("cluster");
    fixture.load_sqlite("alpha");
    cluster_fixture.load_sqlite("beta");
    let source = cluster_fixture.root.path().join("beta");
    let database = rusqlite::Connection::open(fixture.root.path().join("alpha/hubbub.db")).unwrap();
    database
        .execute("ATTACH ?1 AS beta", [source.join("hubbub.db").to_str()])
        .unwrap();
    // Record the merge as that version did, with the source's server ID (`number`) but no path.
    database
        .execute("INSERT INTO merged_file SELECT number FROM beta.server", [])
        .unwrap();
    drop(database);

    let merge = migrate(&fixture, &["--data-dir", "alpha", source.to_str().unwrap()]);
    assert!(merge.ok().contains("already merged"));
}

fn migrate(fixture: &Fixture, args: &[&str]) -> Finished {
    let mut command = Command::new(binaries::hubbubd());
    command
        .arg("migrate")
        .args(args)
        .current_dir(fixture.root.path())
        .env("XDG_DATA_HOME", fixture.root.path());
    Program::start(command).finish()
}

/// Checks that both servers serve the data from both of the merged databases.
fn check_merged(fixture: &Fixture, [alpha, beta]: &[Hub; 2]) {
    cluster::wait_converged(&[alpha, beta], wait::DEFAULT_TIMEOUT);
    for hub in [alpha, beta] {
        fixture.check_access(hub);
        fixture.check_channels(hub);
        fixture.check_attachment(hub);
        assert_eq!(history(hub, "téam.ops")[2], "from beta");
    }
    fixture.check_offline_message(beta);
    fixture.check_mqtt(alpha);
    fixture.check_jobs(beta, &["from beta", "resize"]);
    fixture.check_schedules(alpha, 2);
}

#[test]
fn diverged_databases_merge_in_either_direction_and_preserve_deletions() {
    for (target, source) in [("alpha", "beta"), ("beta", "alpha")] {
        let fixture = Fixture::open("cluster");
        fixture.load_sqlite(target);
        fixture.load_sqlite(source);
        let read_source = || fs::read(fixture.root.path().join(source).join("hubbub.db")).unwrap();
        let original = read_source();

        // The target is upgraded first, as if its service had been restarted.
        let mut first = fixture.server(target).start();
        assert!(
            fixture
                .server(source)
                .try_start()
                .err()
                .unwrap()
                .contains("hubbubd migrate")
        );
        assert!(
            migrate(&fixture, &["--data-dir", target, source])
                .failed(2)
                .contains("stop it first")
        );
        first.terminate();
        first.wait_exit();

        migrate(&fixture, &["--data-dir", target, source]).ok();
        assert!(
            migrate(&fixture, &["--data-dir", target, source])
                .ok()
                .contains("already merged")
        );
        assert!(read_source() == original, "the source was changed");
        check_merged(
            &fixture,
            &["alpha", "beta"].map(|name| fixture.server(name).start()),
        );
    }
}

#[test]
#[cfg(feature = "system")]
fn diverged_databases_are_merged_into_postgres() {
    let postgres = postgres::shared();
    let fixture = Fixture::open("cluster");
    let url = postgres.create_database();
    fixture.load_sqlite("alpha");
    fixture.load_sqlite("beta");

    migrate(&fixture, &["--data-dir", "alpha", "beta", "--to", &url]).ok();
    check_merged(
        &fixture,
        &["alpha", "beta"].map(|name| fixture.server(name).args(["--store", &url]).start()),
    );
}

#[test]
fn named_cluster_fails_to_start_if_old_database_is_unclaimed() {
    let fixture = Fixture::open("sqlite");
    let root = fixture.root.path();
    let base = fixture.root.path().join("hubbub");
    fixture.load_sqlite("alpha");
    fs::rename(root.join("alpha"), &base).unwrap();
    let server_in_cluster = |cluster: &str| {
        let builder = hub::builder()
            .default_data_dir(root)
            .data_dir(&base)
            .run_dir(&root.join("run"));
        builder.args(["--cluster", cluster])
    };
    let assert_start_fails = || {
        let log = server_in_cluster("blue")
            .try_start()
            .err()
            .expect("startup should fail");
        assert!(
            log.contains("may contain this cluster's data and accounts"),
            "{log}"
        );
    };

    // The old database may belong to the default cluster or to `blue`, so the `blue` server must
    // fail to start. Its data directory depends on whether the default cluster's server is running,
    // so test both cases.
    let default_server = server_in_cluster("hubbub").start();
    assert_start_fails();
    default_server.kill();
    assert_start_fails();

    // The error suggests two fixes. First, mark the database as belonging to the default cluster.
    let marker = fs::read_to_string(base.join("store")).unwrap();
    fs::write(base.join("store"), format!("{marker}cluster-known\n")).unwrap();
    server_in_cluster("red").start().kill();
    // Undo that, and instead move the database to the directory of the cluster `blue`.
    fs::write(base.join("store"), marker).unwrap();
    for entry in fs::read_dir(&base).unwrap() {
        let name = entry.unwrap().file_name().into_string().unwrap();
        if name.starts_with("hubbub.db") || name == "store" {
            fs::rename(base.join(&name), base.join("@blue").join(&name)).unwrap();
        }
    }
    fixture.check_access(&server_in_cluster("blue").start());
}

#[test]
fn single_old_database_is_adopted_but_several_require_merge() {
    for (name, servers) in [("sqlite", &["alpha"][..]), ("cluster", &["alpha", "beta"])] {
        let fixture = Fixture::open(name);
        let root = fixture.root.path();
        fs::create_dir(root.join("hubbub")).unwrap();
        for server in servers {
            fixture.load_sqlite(server);
            fs::rename(root.join(server), root.join("hubbub").join(server)).unwrap();
        }
        // The harness reads the operator token from `data_dir`.
        let server = |name: &str| {
            fixture
                .server(name)
                .default_data_dir(root)
                .data_dir(&root.join("hubbub").join(name))
        };

        // A server adopts only the database in its own directory, because the other directories may
        // belong to another cluster.
        assert!(
            server("gamma")
                .try_start()
                .err()
                .unwrap()
                .contains("hubbubd migrate")
        );
        if servers.len() > 1 {
            assert!(
                server("alpha")
                    .try_start()
                    .err()
                    .unwrap()
                    .contains("hubbubd migrate")
            );
            migrate(&fixture, &[]).ok();
        }
        let hub = server("alpha").start();
        fixture.check_access(&hub);
        fixture.check_channels(&hub);
        fixture.check_attachment(&hub);
    }
}
