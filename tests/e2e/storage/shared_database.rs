//! All servers of a hub share one database. Any server can be replaced, and a server can join the
//! cluster only if it uses the same database.

use hubbub_store::{SqlExt, SqliteReader};
use hubbub_tests::client::brokers::Connect;
use hubbub_tests::cluster::{view, wait_converged};
use hubbub_tests::environment::storage::Backend;
use hubbub_tests::hub::{self, Builder};
use hubbub_tests::process::binaries;
use hubbub_tests::{
    Client, Cluster, Encoding, Finished, Hub, Program, Storage, isolated_command, on_every_store,
    wait,
};
use serde_json::{Value, json};
use std::collections::BTreeSet;
use std::fs;
use std::path::Path;
use std::sync::Mutex;
use std::sync::atomic::{AtomicBool, Ordering};

on_every_store!(
    latest_message_per_channel_survives_restart,
    acknowledged_data_survives_server_replacement_under_load
);

fn history(hub: &Hub, channel: &str) -> Vec<Value> {
    let reply = hub.operator().call(&format!("history {channel}"));
    reply.json()["messages"]
        .as_array()
        .unwrap()
        .iter()
        .map(|message| message["data"].clone())
        .collect()
}

fn create_token(admin: &mut Client) -> String {
    admin.call("token create ann").json()["token"]
        .as_str()
        .unwrap()
        .to_owned()
}

fn accepts_token(hub: &Hub, token: &str) -> bool {
    hub.client(Encoding::Json)
        .call(&format!("login {token}"))
        .raw_json()
        .get("ok")
        .is_some()
}

/// Uploads a file, and returns the path of its URL.
fn upload(hub: &Hub, token: &str, content: &str) -> String {
    let reply = hub
        .http(
            "PUT /photos",
            &["Filename: a.txt", &format!("Authorization: Bearer {token}")],
            content,
        )
        .ok();
    let url = reply["attachment"]["url"].as_str().unwrap();
    url[url.find("/file/").unwrap()..].to_owned()
}

fn stop(hub: &mut Hub) {
    hub.terminate();
    assert!(hub.wait_exit().success());
}

fn hubbubd(args: &[&str], home: &Path) -> Finished {
    let mut command = isolated_command(binaries::hubbubd());
    command
        .args(args)
        .env("XDG_DATA_HOME", home)
        .env("XDG_RUNTIME_DIR", home);
    Program::start(command).finish()
}

/// A transient message is one that is published with the ntfy header `Cache: no`.
#[test]
fn transient_message_is_delivered_live_but_never_stored() {
    let cluster = Cluster::with(2, |_, hub| hub.args(["--keep", "kept=1d"]));
    cluster.wait_joined();
    let local = cluster.hub(0);
    let remote = cluster.hub(1);
    for channel in ["chat", "kept"] {
        let mut worker = local.operator();
        worker
            .call(&format!("subscribe {channel} group={channel} ack=on"))
            .ok();
        worker.call(&format!("unsubscribe {channel}")).ok();
        let session = |id: &str| {
            Connect {
                id: &format!("{id}-{channel}"),
                expiry_s: 250,
                ..Connect::default()
            }
            .connect(remote)
        };
        let [mut offline, mut online] = ["absent", "present"].map(session);
        assert_eq!(
            [offline.subscribe(channel, 1), online.subscribe(channel, 1)],
            [1, 1]
        );
        offline.disconnect();
        let mut subscribers = [local, remote].map(|hub| hub.client(Encoding::Json));
        for subscriber in &mut subscribers {
            subscriber.call(&format!("subscribe {channel}")).ok();
        }

        let mut ids = Vec::new();
        let mut seqs = Vec::new();
        for (text, cache) in [
            ("one", "Cache: yes"),
            ("live", "Cache: no"),
            ("two", "Cache: yes"),
        ] {
            ids.push(
                local.http(&format!("POST /{channel}"), &[cache], text).ok()["id"]
                    .as_str()
                    .unwrap()
                    .to_owned(),
            );
            let events = subscribers.each_mut().map(Client::message);
            assert!(
                events.iter().all(|event| event.get("data") == text),
                "{events:?}"
            );
            seqs.push(events[1].get("seq").as_u64().unwrap());
            let message = online.message();
            // Bits 1 and 2 of the flags hold the QoS. The transient message has QoS 0, and the
            // others QoS 1.
            assert_eq!(
                (message.text.ends_with(text), message.flags & 6),
                (true, if text == "live" { 0 } else { 2 })
            );
        }
        // A transient message has no sequence number, shown as 0.
        assert_eq!(seqs, [seqs[0], 0, seqs[0] + 1]);

        for hub in [local, remote] {
            assert_eq!(history(hub, channel), ["one", "two"]);
            assert_eq!(
                hub.stream(&format!("/{channel}/raw?poll=1"), &[])
                    .read_lines_to_end(),
                ["one", "two"]
            );
            let resumed = hub
                .stream(&format!("/{channel}/json?poll=1&since={}", ids[1]), &[])
                .read_lines_to_end()
                .concat();
            assert!(
                resumed.contains(r#":"two""#)
                    && !resumed.contains(r#":"live""#)
                    && !resumed.contains(r#""gap""#)
            );
        }
        let groups = local.operator().call("groups").json()["groups"].clone();
        assert!(
            groups
                .as_array()
                .unwrap()
                .iter()
                .all(|group| group["waiting"] == 2),
            "{groups}"
        );
        let mut reconnected = session("absent");
        assert!(
            reconnected.receive_and_ack().ends_with("one")
                && reconnected.receive_and_ack().ends_with("two")
        );
    }
    // A delayed message must be stored, so it cannot be transient.
    assert_eq!(
        local
            .http("POST /chat?in=1h", &["Cache: no"], "later")
            .code(),
        40002
    );
}

#[test]
fn last_remaining_server_has_all_state() {
    let mut cluster = Cluster::joined(3);
    let mut admin = cluster.hub(0).operator();
    admin.call("account add ann role=admin").ok();
    let token = create_token(&mut admin);
    let mut worker = cluster.hub(0).operator();
    worker.call("subscribe jobs group=workers ack=on").ok();
    worker.call("unsubscribe jobs").ok();
    let mut files = Vec::new();
    for hub in &cluster.hubs()[..2] {
        for line in [
            "publish chat hello",
            "publish jobs resize",
            "schedule chat 1h later",
        ] {
            hub.operator().call(line).ok();
        }
        files.push(upload(hub, &token, "report"));
    }
    drop((admin, worker));
    cluster.terminate(0);
    cluster.terminate(1);

    let last = cluster.hub(2);
    assert!(accepts_token(last, &token));
    assert_eq!(history(last, "chat"), ["hello", "hello"]);
    assert_eq!(
        last.operator().call("schedules").json()["schedules"]
            .as_array()
            .unwrap()
            .len(),
        2
    );
    assert_eq!(
        last.operator().call("groups").json()["groups"][0]["waiting"],
        2
    );
    for path in files {
        assert_eq!(last.http(&format!("GET {path}"), &[], "").body, "report");
    }
}

/// Starts a server with a new name and an empty data directory.
fn start_replacement(storage: &Storage, run_dir: &Path, generation: usize) -> Hub {
    let builder = hub::builder()
        .name(&format!("pod-{generation}"))
        .args(["--keep", "orders=1d"]);
    // On PostgreSQL, the servers share nothing but the database.
    match storage.postgres_url() {
        Some(url) => builder.args(["--store", url]).start(),
        None => builder
            .run_dir(run_dir)
            .data_dir(&storage.path().join(generation.to_string()))
            .start(),
    }
}

/// Publishes until the connection fails, and returns the acknowledged payloads. Sets `has_started`
/// after ten acknowledgments.
fn publish_until_killed(
    hub: std::net::SocketAddr,
    token: &str,
    prefix: usize,
    has_started: &AtomicBool,
) -> Vec<String> {
    use std::io::{BufRead, BufReader, Write};

    let mut socket = std::net::TcpStream::connect(hub).unwrap();
    let mut replies = BufReader::new(socket.try_clone().unwrap()).lines();
    let mut request = |mut command: Value| {
        command["id"] = 1.into();
        socket.write_all(format!("{command}\n").as_bytes()).ok()?;
        let mut events = replies
            .by_ref()
            .map_while(|line| serde_json::from_str::<Value>(&line.ok()?).ok());
        events
            .find(|event| event["re"] == 1)
            .map(|reply| reply.get("ok").is_some())
    };
    assert_eq!(request(json!({"op": "login", "token": token})), Some(true));

    let mut acknowledged = Vec::new();
    for n in 0.. {
        let data = format!("{prefix}-{n}");
        match request(json!({"op": "publish", "channel": "orders", "data": data})) {
            Some(true) => acknowledged.push(data),
            Some(false) => {}
            None => break,
        }
        has_started.store(acknowledged.len() >= 10, Ordering::Relaxed);
    }
    acknowledged
}

fn acknowledged_data_survives_server_replacement_under_load(storage: &Storage) {
    const REPLACEMENTS: usize = 4;
    let run_dir = storage.path().join("run");
    let mut hubs: Vec<Hub> = (0..3)
        .map(|generation| start_replacement(storage, &run_dir, generation))
        .collect();
    wait_converged(&hubs.iter().collect::<Vec<_>>(), wait::DEFAULT_TIMEOUT);
    let mut admin = hubs[0].operator();
    admin.call("account add ann role=admin").ok();
    let token = create_token(&mut admin);
    admin.call("subscribe orders group=workers ack=on").ok();
    admin.call("unsubscribe orders").ok();
    let connect = |hub: &Hub| {
        Connect {
            id: "app",
            expiry_s: 255,
            token: &token,
            ..Connect::default()
        }
        .connect(hub)
    };
    connect(&hubs[0]).subscribe("door", 1);

    let orders = Mutex::new(BTreeSet::new());
    let mut files = Vec::new();
    let mut revoked = Vec::new();
    for generation in 3..3 + REPLACEMENTS {
        let victim = hubs.remove(0);
        let has_started = AtomicBool::new(false);
        let addr = victim.addr();
        std::thread::scope(|scope| {
            scope.spawn(|| {
                orders.lock().unwrap().extend(publish_until_killed(
                    addr,
                    &token,
                    generation,
                    &has_started,
                ))
            });
            wait::until("the publisher to start", || {
                has_started.load(Ordering::Relaxed).then_some(())
            });
            let mut admin = victim.operator();
            files.push(upload(&victim, &token, &generation.to_string()));
            admin.call("schedule reminders 1h later").ok();
            let revoked_token = create_token(&mut admin);
            admin.call(&format!("token delete {revoked_token}")).ok();
            revoked.push(revoked_token);
            victim.kill();
        });
        hubs.push(start_replacement(storage, &run_dir, generation));
    }

    let last = &hubs[2];
    let orders = orders.into_inner().unwrap();
    let mut reader = last.operator();
    reader.call("subscribe orders since=1h").ok();
    let stored: Vec<_> = reader
        .drain_events()
        .iter()
        .filter_map(|event| event.json.get("data").cloned())
        .collect();
    let distinct: BTreeSet<_> = stored
        .iter()
        .map(|data| data.as_str().unwrap().to_owned())
        .collect();
    assert!(
        distinct.is_superset(&orders) && distinct.len() == stored.len(),
        "{orders:?} {stored:?}"
    );
    assert_eq!(
        last.operator().call("groups").json()["groups"][0]["waiting"],
        stored.len()
    );
    assert_eq!(
        last.operator().call("schedules").json()["schedules"]
            .as_array()
            .unwrap()
            .len(),
        REPLACEMENTS
    );
    for (generation, path) in (3..).zip(files) {
        assert_eq!(
            last.http(&format!("GET {path}"), &[], "").body,
            generation.to_string()
        );
    }
    assert!(accepts_token(last, &token) && !revoked.iter().any(|token| accepts_token(last, token)));
    assert!(connect(last).session_present);
}

#[test]
fn eviction_spares_channel_with_remote_subscribers() {
    let cluster = Cluster::with(2, |_, hub| hub.args(["--max-channels", "8"]));
    cluster.wait_joined();
    let mut database = SqliteReader::open(cluster.hub(0).data_dir()).unwrap();
    let mut stored = || {
        let select = "SELECT channel FROM history WHERE message = 'old' ORDER BY 1";
        database.query::<String>(select, &[]).unwrap()
    };
    let mut publisher = cluster.hub(0).operator();
    let mut subscriber = cluster.hub(1).operator();
    subscriber.call("subscribe watched").ok();
    for channel in ["watched", "unused"] {
        publisher.call(&format!("publish {channel} old")).ok();
    }
    wait::until("both messages to be flushed", || {
        (stored() == ["unused", "watched"]).then_some(())
    });

    for n in 0..30 {
        publisher.call(&format!("publish new.{n} x")).ok();
    }
    wait::until("the eviction", || {
        (!stored().contains(&"unused".to_owned())).then_some(())
    });
    assert_eq!(stored(), ["watched"]);
}

#[test]
fn data_directory_records_path_of_shared_database() {
    let mut cluster = Cluster::joined(2);
    cluster.hub(0).operator().call("publish chat hello").ok();
    let file = cluster.hub(0).data_dir().join("hubbub.db");
    assert_eq!(
        cluster.hub(1).ready()["database"],
        cluster.hub(0).ready()["database"]
    );
    cluster.terminate(0);
    cluster.terminate(1);

    cluster.restart(1);
    assert_eq!(history(cluster.hub(1), "chat"), ["hello"]);
    cluster.terminate(1);

    fs::remove_file(&file).unwrap();
    let log = cluster
        .builder_for(1)
        .try_start()
        .err()
        .expect("startup should fail");
    assert!(log.contains("missing") && !file.exists(), "{log}");
}

#[test]
fn local_server_with_different_database_fails_to_start() {
    let cluster = Cluster::joined(1);
    let storage = Backend::Sqlite.storage();
    stop(&mut storage.hub().start());

    let log = cluster
        .builder()
        .name("beta")
        .data_dir(storage.path())
        .try_start()
        .err()
        .expect("startup should fail");
    assert!(log.contains("choose an empty --data-dir"), "{log}");
}

#[test]
fn default_database_path_depends_only_on_cluster_name() {
    let home = tempfile::tempdir().unwrap();
    let server = |name: &str, cluster: &str| -> Builder {
        let builder = hub::builder()
            .default_data_dir(home.path())
            .run_dir(&home.path().join("run"));
        builder.name(name).args(["--cluster", cluster])
    };
    let hubs: Vec<Hub> = std::thread::scope(|scope| {
        let servers = [("a", "hubbub"), ("b", "hubbub"), ("c", "blue")];
        let threads =
            servers.map(|(name, cluster)| scope.spawn(move || server(name, cluster).start()));
        threads
            .into_iter()
            .map(|thread| thread.join().unwrap())
            .collect()
    });

    let base = home.path().canonicalize().unwrap().join("hubbub");
    let files = hubs
        .iter()
        .map(|hub| Path::new(hub.ready()["database"].as_str().unwrap()));
    assert!(files.eq(["hubbub.db", "hubbub.db", "@blue/hubbub.db"].map(|file| base.join(file))));
    let copy = home.path().join("copy.db");
    let output = hubbubd(
        &["backup", copy.to_str().unwrap(), "--cluster", "blue"],
        home.path(),
    );
    assert!(output.ok().contains("@blue"), "{output:?}");
}

#[test]
fn backup_finds_database_or_explains_why_none_exists() {
    let home = tempfile::tempdir().unwrap();
    let run_dir = home.path().join("run");
    let copy = home.path().join("copy.db");
    let unnamed = || {
        hub::builder()
            .default_data_dir(home.path())
            .run_dir(&run_dir)
    };
    let run = |args: &[&str]| {
        hubbubd(
            &[args, &["--run-dir", run_dir.to_str().unwrap()]].concat(),
            home.path(),
        )
    };
    let backup = |args: &[&str]| run(&[&["backup", copy.to_str().unwrap()], args].concat());
    let assert_fails = |finished: Finished, reason: &str| {
        assert!(finished.stderr.contains(reason), "{finished:?}")
    };

    let _first = unnamed().start();
    let mut second = unnamed().args(["--cluster", "blue"]).start();
    let directory = home
        .path()
        .join("hubbub")
        .join(second.ready()["name"].as_str().unwrap());
    let by_directory = ["--data-dir", directory.to_str().unwrap()];
    assert!(backup(&by_directory).ok().contains("@blue"));
    stop(&mut second);
    assert_fails(backup(&by_directory), "which --cluster selects");

    let _in_memory = unnamed()
        .name("volatile")
        .args(["--cluster", "red", "--store", "memory"])
        .start();
    assert_fails(
        backup(&["--name", "volatile"]),
        "--store memory has no database",
    );
    assert_fails(
        run(&["--store", "memory", "backup", copy.to_str().unwrap()]),
        "--store memory has no database",
    );
    assert_fails(
        run(&["rotate-secret", "--store", "memory"]),
        "--cluster-secret-file",
    );
}

#[test]
fn named_server_does_not_abandon_database_in_its_directory() {
    let home = tempfile::tempdir().unwrap();
    let directory = home.path().join("hubbub/a");
    stop(&mut hub::builder().data_dir(&directory).start());

    let server = hub::builder().name("a").default_data_dir(home.path());
    let log = server.try_start().err().expect("startup should fail");
    assert!(log.contains("choose one with --data-dir"), "{log}");
}

#[test]
fn server_with_restored_or_different_database_cannot_join() {
    let cluster = Cluster::joined(2);
    let alpha = cluster.hub(0);
    let copy = tempfile::tempdir().unwrap();
    let file = copy.path().join("hubbub.db");
    hubbubd(
        &[
            "backup",
            file.to_str().unwrap(),
            "--data-dir",
            alpha.data_dir().to_str().unwrap(),
        ],
        copy.path(),
    )
    .ok();

    let server_with_own_database = |name| {
        let own_run_dir = copy.path().join(name);
        cluster
            .builder()
            .name(name)
            .run_dir(&own_run_dir)
            .args(["--join", &alpha.peer_addr().to_string()])
    };
    for hub in [
        server_with_own_database("restored")
            .data_dir(copy.path())
            .start(),
        server_with_own_database("other").start(),
    ] {
        hub.wait_for_log("with the same database");
        wait_converged(&[&hub], wait::DEFAULT_TIMEOUT);
    }
    let membership = view(&mut alpha.operator());
    assert_eq!(
        (membership.alive, membership.not_alive),
        (vec!["alpha".to_owned(), "beta".to_owned()], vec![])
    );
}

#[test]
fn cluster_secret_rotates_without_restart() {
    let mut cluster = Cluster::joined(2);
    let directory = cluster.hub(0).data_dir().to_owned();
    hubbubd(
        &["rotate-secret", "--data-dir", directory.to_str().unwrap()],
        cluster.dir(),
    )
    .ok();

    // Activate the new secret immediately, skipping the delay and the overlap period.
    let database = rusqlite::Connection::open(directory.join("hubbub.db")).unwrap();
    assert_eq!(
        database.execute(
            "UPDATE cluster_secret SET active_ms = 1 WHERE active_ms > 0",
            []
        ),
        Ok(1)
    );
    cluster.push(cluster.builder_for(2).start());
    cluster.wait_joined();
}

#[test]
fn stalled_lock_holder_is_logged_and_live_traffic_continues() {
    let hub = Hub::with(["--keep", "orders=1d"]);
    let mut client = hub.client(Encoding::Json);
    client.call("subscribe chat").ok();
    let lock = fs::File::open(hub.data_dir().join("hubbub.db.lock")).unwrap();
    lock.lock().unwrap();

    client.publish_without_reply("chat", "live");
    assert_eq!(client.event().get("data"), "live");
    assert_eq!(client.call("publish orders refused").code(), "storage");
    hub.wait_for_log(&format!(
        "process {} has held the write lock",
        std::process::id()
    ));
    assert_eq!(hub.http("GET /v1/health", &[], "").ok()["healthy"], false);

    lock.unlock().unwrap();
    client.call("publish orders accepted").ok();
    assert_eq!(history(&hub, "orders"), ["accepted"]);
}

#[test]
fn memory_store_supports_stateful_commands_only_when_standalone() {
    let commands = [
        "create orders keep=1d",
        "topic orders paid",
        "delete orders",
        "schedule chat 1h later",
        "subscribe jobs group=workers ack=on",
        "account add ann role=admin",
    ];
    let standalone = Hub::with(["--store", "memory"]);
    for command in commands {
        standalone.operator().call(command).ok();
    }
    assert!(!standalone.data_dir().join("hubbub.db").exists());

    let cluster = Cluster::with(2, |_, hub| hub.in_memory());
    cluster.wait_joined();
    let also_refused = [
        "allow everyone chat read",
        "alert open ops disk",
        "cancel 1",
        "conversations",
        "group delete jobs workers",
        "monitor add backup",
        "history chat before=1h",
        "members chat",
        "private create leads ann",
        "contact delete 1",
        "policy delete ops",
        "provider delete mail",
        "rotation delete ops",
        "route delete 1",
        "schedules",
        "search hello",
        "silence ops 1h",
    ];
    for command in commands.into_iter().chain(also_refused) {
        let reply = cluster.hub(0).operator().call(command);
        assert!(
            reply.code() == "storage" && reply.raw_json().to_string().contains("--store postgres"),
            "{command}: {reply:?}"
        );
    }
    for list in [
        "access",
        "alerts",
        "channels",
        "groups",
        "monitors",
        "contacts",
        "oncall",
        "policies",
        "providers",
        "retained",
        "rotations",
        "routes",
        "sessions",
        "silences",
    ] {
        cluster.hub(0).operator().call(list).ok();
    }
    cluster.hub(0).operator().call("publish chat hello").ok();
    assert_eq!(history(cluster.hub(1), "chat"), ["hello"]);
}

fn latest_message_per_channel_survives_restart(storage: &Storage) {
    let start = || storage.hub().args(["--keep", "door=1d"]).start();
    let latest = |hub: &Hub| -> Vec<Value> {
        let mut stream = hub.stream("/door,empty,lamp/json?poll=1&since=latest", &[]);
        let lines = std::iter::from_fn(|| stream.line());
        lines
            .map(|line| serde_json::from_str::<Value>(&line).unwrap()["message"].clone())
            .collect()
    };
    let mut hub = start();
    for line in [
        "publish lamp off",
        "publish lamp on",
        "publish door open",
        "publish door shut",
    ] {
        hub.operator().call(line).ok();
    }

    assert_eq!(latest(&hub), ["on", "shut"]);
    stop(&mut hub);
    assert_eq!(latest(&start()), ["on", "shut"]);
}

#[test]
fn channels_of_stopped_server_are_listed_subject_to_acls() {
    // A list reply may use a quarter of `--max-queue`.
    let limits = [
        "--max-queue",
        "64KiB",
        "--max-frame",
        "16KiB",
        "--max-line",
        "16KiB",
    ];
    let mut cluster = Cluster::with(2, move |_, builder| builder.args(limits));
    cluster.wait_joined();
    let mut writer = cluster.hub(0).operator();
    // These channels sort before `ops`, and there are enough of them to truncate the list.
    for n in 0..100 {
        writer.call(&format!("publish hidden.{n} x")).ok();
    }
    writer.call("publish ops one").ok();
    writer.call("publish ops two").ok();
    let before = writer.call("channels ops").json()["channels"].clone();
    assert_eq!(before[0]["messages"], 2);
    stop(cluster.hub_mut(0));

    let mut admin = cluster.hub(1).operator();
    assert_eq!(admin.call("channels ops").json()["channels"], before);
    assert_eq!(admin.call("channels").json()["truncated"], true);

    admin.call("account add root role=admin").ok();
    admin.call("account add ann can=read=ops").ok();
    let mut ann = cluster.client(1, Encoding::Json);
    ann.call(&format!("login {}", create_token(&mut admin)))
        .ok();
    let list = ann.call("channels").json().clone();
    assert_eq!(list["channels"], before);
    assert_ne!(list["truncated"], true);

    admin.call("publish ops three").ok();
    assert_eq!(
        ann.call("channels").json()["channels"][0]["created_at"],
        before[0]["created_at"]
    );
}
