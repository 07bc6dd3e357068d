//! What systemd and the server tell each other, and what a reload does. These tests stand in for systemd: they speak its
//! side of the protocol (sd_notify(3), sd_listen_fds(3)).

use hubbub_tests::{hub, wait, Encoding};
use rustix::process::Signal;
use std::io::{BufRead, BufReader, Write};
use std::net::{TcpListener, TcpStream};
use std::os::fd::OwnedFd;
use std::os::unix::net::UnixDatagram;
use std::process::Child;
use std::time::Instant;

/// Passes the socket at standard input on, as systemd does: with the number 3.
const HOLDER: [&str; 4] = ["sh", "-c", "LISTEN_PID=$$ LISTEN_FDS=1 exec \"$@\" 3<&0 </dev/null", "sh"];

/// Whoever runs the tests may have started them with `nohup`, which the server would respect.
const HEARS_HANGUP: [&str; 2] = ["env", "--default-signal=HUP"];

#[test]
fn systemd_hears_when_the_server_is_ready_what_it_does_and_that_it_runs() {
    let dir = tempfile::tempdir().expect("a folder");
    let path = dir.path().join("notify");
    let socket = UnixDatagram::bind(&path).expect("a socket");
    socket.set_read_timeout(Some(wait::PATIENCE)).expect("a time limit");
    let begun = Instant::now();
    let hears = |part: &str| loop {
        assert!(begun.elapsed() < wait::PATIENCE, "the server has not said {part}");
        let mut bytes = [0; 4096];
        let length = socket.recv(&mut bytes).unwrap_or_else(|error| panic!("{part}: {error}"));
        let told = String::from_utf8_lossy(&bytes[..length]).into_owned();
        if told.contains(part) {
            return told;
        }
    };
    let builder = hub::builder().within(HEARS_HANGUP).env("NOTIFY_SOCKET", &path.display().to_string());
    let hub = builder.env("WATCHDOG_USEC", "300000").start();
    hears("READY=1");
    let _client = hub.client(Encoding::Text);
    assert!(hears("STATUS=1 clients").contains("WATCHDOG=1"));
    hears("WATCHDOG=1");
    hub.process().signal(Signal::HUP);
    hears("RELOADING=1");
    hears("READY=1");
    hub.process().signal(Signal::TERM);
    hears("STOPPING=1");
}

#[test]
fn a_restart_refuses_no_connection_if_systemd_holds_the_socket() {
    let held = TcpListener::bind("127.0.0.1:0").expect("a free port");
    let addr = held.local_addr().expect("an address");
    let builder = hub::builder().within(HOLDER);
    let start = || -> Child {
        let mut command = builder.command();
        command.args(["--listen", &addr.to_string(), "--peer-listen", "127.0.0.1:0", "--store=memory"]);
        command.args(["--data-dir", "data", "--run-dir", "run"]);
        command.stdin(OwnedFd::from(held.try_clone().expect("a copy"))).spawn().expect("a server")
    };
    for _ in 0..2 {
        // Before the server runs.
        let mut client = TcpStream::connect(addr).expect("a connection");
        client.write_all(b"ping\n").expect("room");
        let mut server = start();
        let mut line = String::new();
        BufReader::new(client).read_line(&mut line).expect("a line");
        assert!(line.starts_with("ok pong"), "{line:?}");
        hubbub_tests::process::Process(server.id()).signal(Signal::TERM);
        assert!(server.wait().expect("a child").success());
    }
}

#[test]
fn a_socket_that_no_option_names_is_an_error() {
    let held = TcpListener::bind("127.0.0.1:0").expect("a free port");
    let builder = hub::builder().within(HOLDER);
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
    let status = command.stdin(OwnedFd::from(held)).status().expect("a server");
    assert_eq!(status.code(), Some(1));
    let told = std::fs::read_to_string(builder.dir().join("stderr")).expect("its errors");
    assert!(told.contains("no option has that address"), "{told}");
}

#[test]
fn a_reload_changes_the_log_level_and_names_what_needs_a_restart() {
    let builder = hub::builder().within(HEARS_HANGUP);
    let config = builder.dir().join("hubbubd.toml");
    let write = |text: &str| std::fs::write(&config, text).expect("a file");
    write("log-level = 'error'");
    let hub = builder.args(["--config", &config.display().to_string()]).start();
    let logs = |part: &str| wait::until(part, || hub.log().contains(part).then_some(()));
    write("log-level = 'info'\nmax-clients = 99");
    hub.process().signal(Signal::HUP);
    logs("changes of these options need a restart: max-clients");
    write("max-clients = 'many'");
    hub.process().signal(Signal::HUP);
    logs("the old configuration stays in use");
    hub.client(Encoding::Text).ask("ping").ok();
}
