//! Integration with systemd, and configuration reloads.
//!
//! The tests implement systemd's side of sd_notify(3) and sd_listen_fds(3).

use hubbub_tests::{Encoding, hub, wait};
use rustix::process::Signal;
use std::io::{BufRead, BufReader, Write};
use std::net::{TcpListener, TcpStream};
use std::os::fd::OwnedFd;
use std::os::unix::net::UnixDatagram;
use std::process::Child;
use std::time::Instant;

/// A wrapper command that moves its standard input, which must be a socket, to file descriptor 3,
/// where systemd would pass it.
const SOCKET_ACTIVATION: [&str; 4] = [
    "sh",
    "-c",
    "LISTEN_PID=$$ LISTEN_FDS=1 exec \"$@\" 3<&0 </dev/null",
    "sh",
];

/// A wrapper command that restores the default SIGHUP action. Without it, the server would ignore
/// the signal when the tests run under `nohup`.
const RESET_SIGHUP: [&str; 2] = ["env", "--default-signal=HUP"];

#[test]
fn server_sends_readiness_status_and_watchdog_notifications() {
    let dir = tempfile::tempdir().expect("failed to create a temporary directory");
    let path = dir.path().join("notify");
    let socket = UnixDatagram::bind(&path).expect("failed to bind the socket");
    socket
        .set_read_timeout(Some(wait::DEFAULT_TIMEOUT))
        .expect("failed to set the read timeout");

    let start = Instant::now();
    let wait_for = |expected: &str| loop {
        assert!(
            start.elapsed() < wait::DEFAULT_TIMEOUT,
            "timed out waiting for {expected}"
        );
        let mut bytes = [0; 4096];
        let length = socket
            .recv(&mut bytes)
            .unwrap_or_else(|error| panic!("{expected}: {error}"));
        let notification = String::from_utf8_lossy(&bytes[..length]).into_owned();
        if notification.contains(expected) {
            return notification;
        }
    };

    let builder = hub::builder()
        .wrapper(RESET_SIGHUP)
        .env("NOTIFY_SOCKET", &path.display().to_string());
    let hub = builder.env("WATCHDOG_USEC", "300000").start();
    wait_for("READY=1");
    let _client = hub.client(Encoding::Text);
    assert!(wait_for("STATUS=1 clients").contains("WATCHDOG=1"));
    wait_for("WATCHDOG=1");

    hub.process().signal(Signal::HUP);
    wait_for("RELOADING=1");
    wait_for("READY=1");
    hub.process().signal(Signal::TERM);
    wait_for("STOPPING=1");
}

#[test]
fn socket_activation_accepts_connections_across_restart() {
    let listener = TcpListener::bind("127.0.0.1:0").expect("failed to bind");
    let addr = listener.local_addr().expect("no local address");
    let builder = hub::builder().wrapper(SOCKET_ACTIVATION);
    let start = || -> Child {
        let mut command = builder.command();
        command.args([
            "--listen",
            &addr.to_string(),
            "--peer-listen",
            "127.0.0.1:0",
            "--store=memory",
        ]);
        command.args(["--data-dir", "data", "--run-dir", "run"]);
        let socket = listener.try_clone().expect("failed to clone the socket");
        command
            .stdin(OwnedFd::from(socket))
            .spawn()
            .expect("failed to start the server")
    };

    for _ in 0..2 {
        // Connect before the server starts.
        let mut client = TcpStream::connect(addr).expect("failed to connect");
        client.write_all(b"ping\n").expect("failed to write");
        let mut server = start();
        let mut line = String::new();
        BufReader::new(client)
            .read_line(&mut line)
            .expect("failed to read");
        assert!(line.starts_with("ok pong"), "{line:?}");
        hubbub_tests::process::Process(server.id()).signal(Signal::TERM);
        assert!(
            server
                .wait()
                .expect("failed to wait for the server")
                .success()
        );
    }
}

#[test]
fn startup_fails_if_no_option_matches_inherited_socket() {
    let listener = TcpListener::bind("127.0.0.1:0").expect("failed to bind");
    let builder = hub::builder().wrapper(SOCKET_ACTIVATION);
    let mut command = builder.command();
    command.args([
        "--listen",
        "127.0.0.1:0",
        "--peer-listen",
        "127.0.0.1:0",
        "--data-dir",
        "data",
        "--run-dir",
        "run",
    ]);
    let status = command
        .stdin(OwnedFd::from(listener))
        .status()
        .expect("failed to run the server");
    assert_eq!(status.code(), Some(1));
    let stderr =
        std::fs::read_to_string(builder.dir().join("stderr")).expect("failed to read stderr");
    assert!(stderr.contains("no option uses that address"), "{stderr}");
}

#[test]
fn reload_applies_log_level_and_reports_options_needing_restart() {
    let builder = hub::builder().wrapper(RESET_SIGHUP);
    let config = builder.dir().join("hubbubd.toml");
    let write =
        |text: &str| std::fs::write(&config, text).expect("failed to write the configuration");
    write("log-level = 'error'");
    let hub = builder
        .args(["--config", &config.display().to_string()])
        .start();
    let wait_for_log =
        |expected: &str| wait::until(expected, || hub.log().contains(expected).then_some(()));

    write("log-level = 'info'\nmax-clients = 99");
    hub.process().signal(Signal::HUP);
    wait_for_log("restart required to apply these options: max-clients");

    write("max-clients = 'many'");
    hub.process().signal(Signal::HUP);
    wait_for_log("keeping the previous configuration");
    hub.client(Encoding::Text).call("ping").ok();
}

#[test]
fn units_wait_for_an_address_that_appears_late() {
    let service = include_str!("../../packaging/hubbubd.service");
    let (unit, service) = service.split_once("[Service]").unwrap();
    assert!(unit.contains("\nStartLimitIntervalSec=0\n"));
    assert!(service.contains("\nRestart=on-failure\nRestartSec="));
    assert!(!service.contains("RestartPreventExitStatus"));
    assert!(include_str!("../../packaging/examples/hubbubd.socket").contains("\nFreeBind=yes\n"));
}
