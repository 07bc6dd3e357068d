//! Starts this build on data written by an earlier version, and checks every kind of durable state.
//! `tests/fixtures/upgrade/generate.py` shows how the data was created.

#![allow(clippy::unwrap_used)]

use hubbub_tests::brokers::Connect;
use hubbub_tests::hub::{self, Builder};
use hubbub_tests::{cluster, postgres, wait, Client, Cluster, Encoding, Hub};
use serde_json::{json, Value};
use std::fs;
use std::path::{Path, PathBuf};
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::Arc;

/// A fixture, and a temporary directory for its servers.
struct Fixture {
    source: PathBuf,
    manifest: Value,
    root: tempfile::TempDir,
}

impl Fixture {
    fn open(name: &str) -> Fixture {
        let source = Path::new(env!("CARGO_MANIFEST_DIR")).join("fixtures/upgrade/0.2.0").join(name);
        let manifest: Value =
            serde_json::from_slice(&fs::read(source.join("manifest.json")).unwrap()).unwrap();
        let root = tempfile::tempdir().unwrap();
        let attachments = root.path().join("alpha/files");
        fs::create_dir_all(&attachments).unwrap();
        for (name, content) in manifest["files"].as_object().unwrap() {
            fs::write(attachments.join(name), content.as_str().unwrap()).unwrap();
        }
        Fixture { source, manifest, root }
    }

    fn load_sqlite(&self, server: &str) {
        let directory = self.root.path().join(server);
        fs::create_dir_all(&directory).unwrap();
        let dump = fs::read_to_string(self.source.join(format!("{server}.sql"))).unwrap();
        rusqlite::Connection::open(directory.join("hubbub.db")).unwrap().execute_batch(&dump).unwrap();
    }

    fn server(&self, name: &str) -> Builder {
        let root = self.root.path();
        // The dead letter in the fixture outlives the default retention.
        let builder = hub::builder().args(["--keep", "$dead.>=forever"]);
        builder.name(name).data_dir(&root.join(name)).run_dir(&root.join("run"))
    }

    fn token(&self, label: &str) -> &str {
        self.manifest["tokens"][label].as_str().unwrap()
    }

    /// Checks a single server, and that a second start still finds what the first one has upgraded.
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
        assert!(hub.wait_end().success());

        let hub = server().start();
        self.check_access(&hub);
        self.check_channels(&hub);
    }

    fn check_access(&self, hub: &Hub) {
        let rules = login(hub, "ann correct horse").ask("access").json().to_string();
        assert!(rules.contains("192.0.2.7"), "the address ban is missing: {rules}");
        for credential in ["bob correct horse", self.token("bob")] {
            let mut bob = login(hub, credential);
            bob.ask("publish team.new allowed").ok();
            for denied in ["publish team.secret x", "subscribe other", "account add zoe"] {
                assert_eq!(bob.ask(denied).code(), "not-allowed", "{denied}");
            }
        }

        let mut narrow = login(hub, self.token("narrow"));
        narrow.ask("publish team.builds allowed").ok();
        assert_eq!(narrow.ask("publish team.new x").code(), "not-allowed");

        let mut anonymous = hub.client(Encoding::Json);
        anonymous.ask("subscribe status").ok();
        assert_eq!(anonymous.ask("subscribe team.ops").code(), "not-allowed");

        for label in ["revoked", "expired", "eve", "mallory"] {
            let reply = hub.client(Encoding::Json).ask(&format!("login {}", self.token(label)));
            assert_eq!(reply.code(), "not-allowed", "{label}");
        }
    }

    fn check_channels(&self, hub: &Hub) {
        let mut bob = login(hub, self.token("bob"));
        let topic = bob.ask("topic team.ops");
        assert_eq!([&topic.json()["topic"], &topic.json()["set_by"]], ["Release 4.2", "bob"]);

        let messages = bob.ask("history team.ops").json()["messages"].clone();
        assert_eq!(messages[0]["id"], self.manifest["message_id"]);
        assert_eq!([&messages[0]["from"], &messages[0]["data"]], ["bob", "build 512 failed"]);
        assert_eq!(messages[0]["headers"], json!({"title": "CI"}));
        assert_eq!(messages[1]["data"], json!({"build": 513, "path": "C:\\new\\it's ✓"}));
        assert_eq!(history(hub, "team.chat"), ["hello"]);
        assert_eq!(history(hub, "audit"), [0, 1, 2, 3, 4]);
        assert_eq!(history(hub, "$dead.workers"), ["impossible"]);
        assert!(history(hub, "team.old").is_empty());
    }

    /// The stored key names no account, so it must not suppress the message of one.
    fn check_idempotency_key(&self, hub: &Hub) {
        let publish = json!({"op": "publish", "channel": "team.ops", "data": "again", "once": "build-512"});
        let ids =
            [(); 2].map(|()| login(hub, self.token("bob")).ask_object(publish.clone()).json()["id"].clone());
        assert!(ids[0] == ids[1] && ids[0] != self.manifest["message_id"], "{ids:?}");
    }

    fn check_attachment(&self, hub: &Hub) {
        let authorization = format!("Authorization: Bearer {}", self.token("bob"));
        let message = login(hub, self.token("bob")).ask("history photos").json().to_string();
        let name = self.manifest["files"].as_object().unwrap().keys().next().unwrap();
        assert!(message.contains(name), "{message}");
        assert_eq!(hub.http(&format!("GET /file/{name}"), &[&authorization], "").body, "quarterly report");
    }

    fn check_offline_message(&self, hub: &Hub) {
        let message = login(hub, self.token("carol")).event();
        assert_eq!([message.get("from"), message.get("data")], ["bob", "call me"]);
    }

    fn check_mqtt(&self, hub: &Hub) {
        let mut app =
            Connect { id: "app", expiry_s: 255, token: self.token("bob"), ..Connect::default() }.to(hub);
        assert!(app.was_there);
        assert_eq!(app.take(), "team/sensors/door open");
        hub.operator().ask("publish team.sensors.door closed").ok();
        assert_eq!(app.take(), "team/sensors/door closed");
        app.subscribe("team/lamp", 0);
        assert_eq!(app.take(), "team/lamp on");
    }

    fn check_jobs(&self, hub: &Hub, expected: &[&str]) {
        let mut bob = login(hub, self.token("bob"));
        bob.ask("subscribe team.jobs group=workers ack=on").ok();
        let mut jobs = Vec::new();
        for _ in expected {
            let job = bob.event();
            bob.ask(&format!("ack {}", job.get("delivery").as_str().unwrap())).ok();
            jobs.push(job.get("data").as_str().unwrap().to_owned());
        }
        jobs.sort();
        assert_eq!(jobs, expected);
    }

    fn check_schedules(&self, hub: &Hub, pending: usize) {
        wait::until("the overdue schedule", || (history(hub, "team.due") == ["overdue"]).then_some(()));
        let mut bob = login(hub, self.token("bob"));
        let schedules = bob.ask("schedules team.later").json()["schedules"].as_array().unwrap().clone();
        assert_eq!(schedules.len(), pending);
        for schedule in schedules {
            bob.ask(&format!("cancel {}", schedule["id"].as_str().unwrap())).ok();
        }
    }
}

#[track_caller]
fn login(hub: &Hub, credential: &str) -> Client {
    let mut client = hub.client(Encoding::Json);
    client.ask(&format!("login {credential}")).ok();
    client
}

/// Returns the payloads in a channel's history, or none if the channel does not exist.
fn history(hub: &Hub, channel: &str) -> Vec<Value> {
    let reply = hub.operator().ask(&format!("history {channel}"));
    let messages = reply.whole()["ok"]["messages"].as_array().into_iter().flatten();
    messages.map(|message| message["data"].clone()).collect()
}

/// Selects the channels that still have the retention of the fixture.
const SAME_RETENTION: &str = "kept AND (name = 'audit' AND keep_ms IS NULL
    OR name = 'team.ops' AND keep_ms = 3153600000000 AND keep_bytes = 1048576)";

#[test]
fn sqlite_data_survives_an_upgrade() {
    let fixture = Fixture::open("sqlite");
    fixture.load_sqlite("alpha");
    fixture.check_standalone(|| fixture.server("alpha"));

    let database = rusqlite::Connection::open(fixture.root.path().join("alpha/hubbub.db")).unwrap();
    let count = format!("SELECT count(*) FROM channel WHERE {SAME_RETENTION}");
    assert_eq!(database.query_row(&count, [], |row| row.get(0)), Ok(2));
}

#[test]
fn postgres_data_survives_an_upgrade() {
    let Some(postgres) = postgres::shared() else { return };
    let (fixture, url) = (Fixture::open("postgres"), postgres.database());
    let loaded = postgres.psql(&url).arg("-f").arg(fixture.source.join("alpha.sql")).output().unwrap();
    assert!(loaded.status.success(), "{loaded:?}");
    fixture.check_standalone(|| fixture.server("alpha").args(["--store", &url]));

    assert_eq!(
        postgres.sql(&url, &format!("SELECT count(*) FROM hubbub.channel WHERE {SAME_RETENTION}")),
        "2"
    );
}

#[test]
fn diverged_files_of_a_local_cluster_survive_an_upgrade_and_deletions_win() {
    let fixture = Fixture::open("cluster");
    let [alpha, beta] = ["alpha", "beta"].map(|name| {
        fixture.load_sqlite(name);
        fixture.server(name).start()
    });
    cluster::wait_one_hub(&[&alpha, &beta], wait::PATIENCE);
    wait::until("the deletions to reach beta", || history(&beta, "team.old").is_empty().then_some(()));

    for hub in [&alpha, &beta] {
        fixture.check_access(hub);
        fixture.check_channels(hub);
        assert_eq!(history(hub, "team.ops")[2], "from beta");
    }
    fixture.check_attachment(&alpha);
    fixture.check_offline_message(&beta);
    fixture.check_mqtt(&alpha);
    fixture.check_jobs(&beta, &["from beta", "resize"]);
    fixture.check_schedules(&alpha, 2);
}

/// Starts the last release instead of this build.
fn last_release(builder: Builder) -> Builder {
    let path = std::env::var("HUBBUB_TESTS_LAST_RELEASE").expect("the path of the released hubbubd");
    builder.within(["sh", "-c", &format!("shift; exec '{path}' \"$@\""), "sh"])
}

#[test]
#[ignore = "a release check: set HUBBUB_TESTS_LAST_RELEASE to the path of the released hubbubd"]
fn people_talk_on_while_a_cluster_is_upgraded() {
    let is_new = Arc::new(AtomicBool::new(false));
    let which = is_new.clone();
    let mut cluster = Cluster::with(3, move |_, builder| match which.load(Ordering::Relaxed) {
        true => builder,
        false => last_release(builder),
    });
    cluster.wait_joined();
    is_new.store(true, Ordering::Relaxed);
    for upgraded in 0..3 {
        cluster.terminate(upgraded);
        cluster.restart_in_place(upgraded);
        cluster.wait_joined();
        let talks = |from: &Hub, to: &Hub| {
            let (mut ann, mut bob) = (from.named(Encoding::Text, "ann"), to.named(Encoding::Text, "bob"));
            bob.ask("subscribe ops").ok();
            ann.ask("publish ops still here").ok();
            assert_eq!(bob.line(), "[ops] ann: still here");
            ann.ask("msg bob hi").ok();
            assert!(bob.line().ends_with("<ann> hi"));
        };
        // In both directions between old and new.
        talks(cluster.hub(upgraded), cluster.hub((upgraded + 1) % 3));
        talks(cluster.hub((upgraded + 1) % 3), cluster.hub(upgraded));
    }
}
