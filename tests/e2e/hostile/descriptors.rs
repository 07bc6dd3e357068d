//! Exhaustion of file descriptors and disk space.

use crate::hostile::{MEMORY_SLACK, raise_descriptor_limit, run_attack};
use hubbub_tests::prerequisite::Tmpfs;
use hubbub_tests::process::binaries;
use hubbub_tests::{Encoding, Socket, hub, isolated_command, wait};
use std::process::Stdio;
use std::time::Duration;

#[test]
fn client_limit_reserves_descriptors_for_server() {
    let hub = hub::builder().descriptor_limit(128).start();
    run_attack(&hub, MEMORY_SLACK, |hub| {
        let mut held: Vec<Socket> = Vec::new();
        let rejection = loop {
            assert!(held.len() < 128, "no connection was rejected");
            let mut socket = hub.socket();
            socket.send("ping\n");
            let line = socket.expect_line();
            if line != "ok pong" {
                break line;
            }
            held.push(socket);
        };
        // 128 descriptors, minus 64 reserved by the server, minus the two connections that
        // `run_attack` opens.
        assert_eq!(held.len(), 62);
        assert!(
            rejection.contains("too-many") && rejection.contains("64"),
            "{rejection}"
        );
        held.pop();
        wait::until("new clients to be accepted again", || {
            let mut socket = hub.socket();
            socket.try_send("ping\n").ok()?;
            (socket.line()? == "ok pong").then_some(())
        });
    });
}

#[test]
fn descriptor_exhaustion_does_not_spin_accept_loop() {
    raise_descriptor_limit();
    // The client limit exceeds the descriptor limit.
    let hub = hub::builder()
        .descriptor_limit(80)
        .args(["--max-clients", "10000"])
        .start();
    run_attack(&hub, MEMORY_SLACK, |hub| {
        let mut flood: Vec<Socket> = (0..200).map(|_| hub.socket()).collect();
        wait::until("the descriptors to be exhausted", || {
            (hub.process().descriptors() >= 78).then_some(())
        });
        let before = hub.process().cpu_time();
        std::thread::sleep(Duration::from_secs(2)); // the measurement interval
        let used = hub.process().cpu_time() - before;
        assert!(
            used < Duration::from_millis(500),
            "the accept loop used {used:?} in 2 s"
        );
        flood.clear();
        wait::until("new clients to be accepted again", || {
            let mut socket = Socket::try_connect(hub.addr()).ok()?;
            socket.try_send("ping\n").ok()?;
            (socket.line()? == "ok pong").then_some(())
        });
    });
    wait::until("the flood's sockets to be closed", || {
        (hub.process().descriptors() < 40).then_some(())
    });
}

#[test]
fn server_keeps_running_when_log_writes_fail() {
    let dir = tempfile::tempdir().unwrap();
    let ready = dir.path().join("ready.json");
    let mut child = isolated_command(binaries::hubbubd())
        .args([
            "--listen",
            "127.0.0.1:0",
            "--peer-listen",
            "127.0.0.1:0",
            "--log-level",
            "debug",
        ])
        .arg("--data-dir")
        .arg(dir.path().join("data"))
        .arg("--run-dir")
        .arg(dir.path().join("run"))
        .arg("--ready-file")
        .arg(&ready)
        .stdout(
            std::fs::OpenOptions::new()
                .write(true)
                .open("/dev/full")
                .unwrap(),
        )
        .stderr(Stdio::null())
        .spawn()
        .unwrap();

    let info: serde_json::Value = wait::until("the ready file", || {
        serde_json::from_str(&std::fs::read_to_string(&ready).ok()?).ok()
    });
    let addr = info["client_addr"].as_str().unwrap().parse().unwrap();
    for _ in 0..50 {
        let mut client = hubbub_tests::Client::connect(addr, Encoding::Json);
        client.call("publish ops hi").ok();
    }

    hubbub_tests::process::Process(child.id()).signal(rustix::process::Signal::TERM);
    let status = wait::until("the server to exit", || child.try_wait().unwrap());
    assert_eq!(status.code(), Some(0));
}

#[test]
#[ignore = "system test"]
fn full_disk_at_startup_is_reported() {
    let dir = tempfile::tempdir().unwrap();
    let disk = Tmpfs::mount(dir.path(), 4096);
    disk.fill();
    let run_dir = tempfile::tempdir().unwrap();
    let output = isolated_command("timeout")
        .arg("20")
        .arg(binaries::hubbubd())
        .args([
            "--listen",
            "127.0.0.1:0",
            "--peer-listen",
            "127.0.0.1:0",
            "--data-dir",
        ])
        .arg(dir.path().join("data"))
        .arg("--run-dir")
        .arg(run_dir.path())
        .output()
        .unwrap();
    let err = String::from_utf8_lossy(&output.stderr);
    assert_eq!(output.status.code(), Some(1), "{err}");
    assert!(
        err.contains(&*dir.path().to_string_lossy()) && err.contains("space"),
        "{err}"
    );
    assert!(!err.contains("panicked"), "{err}");
}
