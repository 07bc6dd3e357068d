//! On a full disk, only publishes to durable channels fail, and they recover once space is freed.
//! Alerts use a reserve.

use hubbub_tests::environment::receiver::Receiver;
use hubbub_tests::prerequisite::Tmpfs;
use hubbub_tests::process::binaries;
use hubbub_tests::transcript::play;
use hubbub_tests::{Backend, Client, Encoding, Program, hub, isolated_command, wait};
use std::os::unix::fs::chown;

#[test]
#[ignore = "system test"]
fn full_disk_blocks_only_durable_channels_until_freed() {
    let dir = tempfile::tempdir().unwrap();
    let tmpfs = Tmpfs::mount(dir.path(), 4 << 20);
    let hub = hub::builder().name("alpha").data_dir(dir.path()).start();
    play(
        &hub,
        Encoding::Text,
        "
        bob> create alerts keep=forever
        bob= ok created alerts; it is durable, with the retention forever
        bob> publish alerts before
        bob= ok published alerts to 0
        ",
    );

    let mut operator = hub.client(Encoding::Json);
    operator.call("subscribe $sys.server.disk").ok();
    let filler_file = tmpfs.fill();
    // The first few writes may still succeed.
    let error = wait::until("a publish to be rejected", || {
        let reply = hub
            .client(Encoding::Json)
            .call(&format!("publish alerts {}", "x".repeat(50_000)));
        reply.raw_json().get("error").cloned()
    });
    assert_eq!(error["code"], "storage");
    assert!(
        error["message"].as_str().unwrap().contains("full"),
        "{error}"
    );
    assert!(
        operator.event().get("data")["problem"]
            .as_str()
            .unwrap()
            .contains("full")
    );
    play(
        &hub,
        Encoding::Text,
        "
        eve> subscribe ops alerts
        eve= ok subscribed to ops alerts
        bob> publish ops still here
        bob= ok published ops to 1
        eve< [ops] bob: still here
        bob> history ops
        bob= …still here
        bob= ok 1 message
        ",
    );

    // Short messages may still fit in database pages that are already allocated. Publish until
    // those are full too.
    let mut bob = hub.client(Encoding::Json);
    let mut stored = vec!["before".to_owned()];
    let rejection = loop {
        let text = format!("short{}", stored.len());
        let reply = bob.call(&format!("publish alerts {text}"));
        if reply.raw_json().get("ok").is_none() {
            break reply;
        }
        stored.push(text);
    };
    assert_eq!(rejection.code(), "storage");

    std::fs::remove_file(filler_file).unwrap();
    wait::until("a publish to succeed", || {
        hub.client(Encoding::Json)
            .call("publish alerts after")
            .raw_json()
            .get("ok")
            .cloned()
    });
    assert!(operator.event().get("data")["problem"].is_null());

    hub.kill();
    let hub = hub::builder().name("alpha").data_dir(dir.path()).start();
    let history = hub.client(Encoding::Json).call("history alerts").json()["messages"].clone();
    let data: Vec<&str> = history
        .as_array()
        .unwrap()
        .iter()
        .map(|m| m["data"].as_str().unwrap())
        .collect();
    stored.push("after".to_owned());
    assert_eq!(
        data.into_iter()
            .filter(|data| !data.starts_with('x'))
            .collect::<Vec<_>>(),
        stored
    );
    drop(hub);
    drop(tmpfs);
}

#[test]
#[ignore = "system test"]
fn deleting_channel_frees_disk_space() {
    let dir = tempfile::tempdir().unwrap();
    let tmpfs = Tmpfs::mount(dir.path(), 8 << 20);
    let hub = hub::builder()
        .args(["--keep", "big=forever,small=1d"])
        .data_dir(dir.path())
        .start();
    let mut admin = hub.operator();
    let mut try_publish = |channel: &str, bytes: usize| {
        admin
            .call(&format!("publish {channel} {}", "x".repeat(bytes)))
            .raw_json()
            .get("ok")
            .is_some()
    };
    let is_healthy = || hub.http("GET /v1/health", &[], "").ok()["healthy"] == true;
    while try_publish("big", 100_000) {}
    while try_publish("big", 1_000) {}
    wait::until("the full disk to be reported", || {
        (!is_healthy()).then_some(())
    });

    hub.operator().call("delete big").ok();
    wait::until("a publish to succeed", || {
        try_publish("small", 500_000).then_some(())
    });
    wait::until("the recovery to be reported", || is_healthy().then_some(()));
    drop(hub);
    drop(tmpfs);
}

#[test]
#[ignore = "system test"]
fn critical_alerts_page_after_a_channel_has_filled_the_disk() {
    critical_alerts_page(|admin, _| {
        for bytes in [100_000, 1_000] {
            let publish = format!("publish logs {}", "x".repeat(bytes));
            while admin.call(&publish).raw_json().get("ok").is_some() {}
        }
        // Minor alerts have a share of the reserve, but cannot use it up.
        let text = "x".repeat(4_000);
        let accepted = (0..).take_while(|key| {
            let open = format!("alert open noise key={key} {text}");
            admin.call(&open).raw_json().get("ok").is_some()
        });
        assert!(accepted.count() >= 10);
    });
}

#[test]
#[ignore = "system test"]
fn critical_alerts_page_after_another_program_has_filled_the_disk() {
    critical_alerts_page(|_, tmpfs| drop(tmpfs.fill()));
}

#[test]
#[ignore = "system test"]
fn log_pings_leave_the_reserve_to_other_pings() {
    let dir = tempfile::tempdir().unwrap();
    let tmpfs = Tmpfs::mount(dir.path(), 4 << 20);
    let builder = hub::builder().args(["--keep", "job=forever"]);
    let hub = builder.data_dir(dir.path()).start();
    let reply = hub.operator().call("monitor add job every=1d");
    let url = reply.json()["ping_url"].as_str().unwrap();
    let path = &url[url.find("/v1/ping/").unwrap()..];

    let output = "x".repeat(10_000);
    let ping = |signal| {
        hub.http(&format!("POST {path}/{signal}"), &[], &output)
            .status
    };
    while ping("log") == 200 {}
    assert_eq!(ping("0"), 200);
    drop(hub);
    drop(tmpfs);
}

#[test]
#[ignore = "system test"]
fn hub_restarts_on_a_disk_that_keeps_filling_up() {
    for backend in [Backend::Sqlite, Backend::Postgres] {
        let dir = tempfile::tempdir().unwrap();
        let tmpfs = Tmpfs::mount(dir.path(), 64 << 20);
        let storage = backend.storage_in(dir);
        let start = || storage.hub().run_dir(&storage.path().join("run")).start();
        let mut hub = start();
        hub.operator().call("alert open ops down").ok();

        for round in 0..9 {
            tmpfs.fill();
            if round % 3 == 2 {
                hub.kill();
            } else {
                hub.terminate();
                hub.wait_exit();
            }
            tmpfs.fill();
            hub = start();
            tmpfs.fill();

            let open = format!("alert open ops key={round} priority=5 down");
            hub.operator().call(&open).ok();
            // Only SQLite has a reserve for the pid file, and the last rounds have used it up.
            if matches!(backend, Backend::Sqlite) && round < 6 {
                let mut status = isolated_command(binaries::hubbubd());
                status.args(["status", "--run-dir"]).arg(hub.run_dir());
                assert!(Program::start(status).finish().ok().contains("uptime"));
            }
        }
        drop(hub);
        drop(tmpfs);
    }
}

#[test]
#[ignore = "system test"]
fn hub_pages_and_restarts_after_root_has_filled_the_disk() {
    let dir = tempfile::tempdir().unwrap();
    let disk = Tmpfs::mount_ext4(dir.path(), 400 << 20, 4096);
    let start = || {
        let user = [
            "setpriv",
            "--reuid=65534",
            "--regid=65534",
            "--clear-groups",
        ];
        let builder = hub::builder().wrapper(user).data_dir(dir.path());
        for path in [dir.path(), builder.dir()] {
            chown(path, Some(65_534), Some(65_534)).unwrap();
        }
        builder.start()
    };
    let size = |name| dir.path().join(name).metadata().unwrap().len();
    let receiver = Receiver::start();
    let pages = |hub: &hub::Hub, name: &str| {
        for key in 0..20 {
            let open = format!("alert open ops key={name}{key} priority=5 down");
            hub.operator().call(&open).ok();
            assert_eq!(receiver.next("pager").json()["type"], "alert.opened");
        }
    };

    let mut hub = start();
    let policy = format!("policy set ops channels=ops {}", receiver.url("pager"));
    hub.operator().call(&policy).ok();
    hub.terminate();
    hub.wait_exit();

    let filler = disk.fill();
    hub = start();
    hub.wait_for_log("backups will fail until the next start");
    hub.operator().call("publish chat still here").ok();
    pages(&hub, "restarted");
    hub.kill();
    hub = start();
    pages(&hub, "crashed");
    hub.kill();

    std::fs::remove_file(filler).unwrap();
    hub = start();
    wait::until("the ballast", || {
        dir.path().join("hubbub.db.reserve").exists().then_some(())
    });
    hub.operator().call("alert ack ops restarted0").ok();
    disk.fill();
    pages(&hub, "running");
    for key in 0.. {
        let open = format!("alert open db key={key} priority=5 {}", "x".repeat(4_000));
        if hub.operator().call(&open).raw_json().get("ok").is_none() {
            break;
        }
    }
    assert!(size("hubbub.db.reserve") >= 15 << 20);
}

#[test]
#[ignore = "system test"]
fn hub_starts_although_the_runtime_directory_is_full() {
    let dir = tempfile::tempdir().unwrap();
    let tmpfs = Tmpfs::mount(dir.path(), 1 << 20);
    tmpfs.fill();
    let hub = hub::builder().run_dir(&dir.path().join("run")).start();
    hub.wait_for_log("commands may need --data-dir");
    hub.operator().call("alert open ops down").ok();
}

#[test]
#[ignore = "system test"]
fn stopped_hub_can_be_backed_up_from_a_full_disk() {
    let dir = tempfile::tempdir().unwrap();
    let tmpfs = Tmpfs::mount(dir.path(), 16 << 20);
    let mut hub = hub::builder().data_dir(dir.path()).start();
    hub.terminate();
    hub.wait_exit();
    tmpfs.fill();

    let mut backup = isolated_command(binaries::hubbubd());
    backup.arg("backup").arg(hub.dir().join("copy.db"));
    backup.arg("--data-dir").arg(dir.path());
    Program::start(backup).finish().ok();
}

/// Checks that after `fill`, critical alerts are sent and acknowledged, and the admins are told.
fn critical_alerts_page(fill: impl Fn(&mut Client, &Tmpfs)) {
    let dir = tempfile::tempdir().unwrap();
    let tmpfs = Tmpfs::mount(dir.path(), 16 << 20);
    let builder = hub::builder().args(["--keep", "logs=forever"]);
    let hub = builder.data_dir(dir.path()).start();
    let receiver = Receiver::start();
    let mut admin = hub.operator();
    admin.call("account add ann role=admin").ok();
    for (command, path) in [
        ("contact add person=ann", "ann"),
        ("policy set noise channels=noise", "noise"),
        ("policy set ops channels=ops", "pager"),
    ] {
        admin
            .call(&format!("{command} {}", receiver.url(path)))
            .ok();
    }

    fill(&mut admin, &tmpfs);
    let publish = format!("publish logs {}", "x".repeat(100_000));
    for key in 0..50 {
        admin
            .call(&format!("alert open ops key={key} priority=5 down"))
            .ok();
        assert_eq!(receiver.next("pager").json()["type"], "alert.opened");
        admin.call(&format!("alert ack ops {key}")).ok();
        assert_eq!(admin.call(&publish).code(), "storage");
    }
    assert_eq!(receiver.next("ann").json()["alert"]["key"], "disk");
    drop(hub);
    drop(tmpfs);
}
