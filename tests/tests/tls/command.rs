//! `hubbub` and the certificates of hubs: it asks once, remembers, and refuses a changed one.

use crate::authority::Authority;
use crate::{encrypted, fingerprint, serving};
use hubbub_tests::program::hubbub_command;
use hubbub_tests::{hub, Finished, Hub, Program, Terminal};
use std::io::{self, Write};
use std::net::TcpListener;
use std::path::Path;

/// Runs `hubbub --server tls://… args…` with a home folder.
fn hubbub(home: &Path, addr: impl ToString, args: &[&str]) -> Finished {
    let mut command = hubbub_command();
    command.env("HOME", home).env("XDG_CONFIG_HOME", home.join("config"));
    command.args(["--server", &format!("tls://{}", addr.to_string())]).args(args);
    Program::start(command).finish()
}

const PING: &[&str] = &["ping", "--count", "1"];

#[test]
fn on_a_terminal_it_asks_once_whether_the_fingerprint_is_right() {
    let hub = encrypted([]);
    let home = tempfile::tempdir().unwrap();
    let start =
        || Terminal::builder().server(format!("tls://{}", hub.addr())).home(home.path()).args(PING).start();
    let terminal = start();
    terminal.sees("Is the fingerprint right? (yes/no)");
    terminal.sees(&fingerprint(&hub));
    terminal.enters("no");
    terminal.sees("is not accepted");
    let terminal = start();
    terminal.sees("Is the fingerprint right? (yes/no)");
    terminal.enters("yes");
    terminal.sees("pong from");
    let again = start();
    again.sees("pong from");
    again.sees_not("Is the fingerprint right?");
}

#[test]
fn without_a_terminal_it_says_what_would_help() {
    let hub = encrypted([]);
    let home = tempfile::tempdir().unwrap();
    let refused = hubbub(home.path(), hub.addr(), PING);
    let right = format!("hubbub --server tls://{} --fingerprint {}", hub.addr(), fingerprint(&hub));
    assert!(refused.failed(3).contains(&right) && refused.stderr.contains("SSL_CERT_FILE"), "{refused:?}");
    hubbub(home.path(), hub.addr(), &["--fingerprint", &fingerprint(&hub), "ping", "--count", "1"]).ok();
    hubbub(home.path(), hub.addr(), PING).ok();
    hubbub(home.path(), hub.addr(), &["pub", "ops", "hello"]).ok();
}

#[test]
fn a_changed_certificate_is_refused_loudly() {
    let home = tempfile::tempdir().unwrap();
    let first = encrypted([]);
    let before = fingerprint(&first);
    hubbub(home.path(), first.addr(), &["--fingerprint", &before, "ping", "--count", "1"]).ok();
    let (addr, _) = first.kill();
    let second = hub::builder().listen(addr).args(["--tls", "self-signed"]).start();
    let refused = hubbub(home.path(), addr, PING);
    let told = refused.failed(3);
    assert!(told.contains("HAS CHANGED") && told.contains(&before), "{told}");
    assert!(told.contains(&format!("--fingerprint {}", fingerprint(&second))), "{told}");
}

#[test]
fn a_certificate_of_an_authority_of_the_system_needs_no_question() {
    let folder = tempfile::tempdir().unwrap();
    let (certificate, key) = Authority::new(folder.path(), "authority").issue("server", &["localhost"]);
    let hub = hub::builder().args(serving(&certificate, &key)).start();
    let ping = |authority: &str, host: &str| {
        let mut command = hubbub_command();
        command.env("HOME", folder.path()).env("XDG_CONFIG_HOME", folder.path().join("config"));
        command.env("SSL_CERT_FILE", folder.path().join(authority)).env_remove("SSL_CERT_DIR");
        command.args(["--server", &format!("tls://{host}:{}", hub.addr().port())]).args(PING);
        Program::start(command).finish()
    };
    ping("authority.pem", "localhost").ok();
    assert!(
        ping("authority.pem", "127.0.0.1").failed(3).contains("nobody vouches"),
        "it is for another name"
    );
}

#[test]
fn a_server_without_tls_is_told_apart() {
    let home = tempfile::tempdir().unwrap();
    let hub = Hub::start();
    let told = hubbub(home.path(), hub.addr(), PING);
    assert!(told.failed(3).contains("does not answer with TLS"), "{told:?}");
}

#[test]
fn an_http_server_is_told_apart() {
    let listener = TcpListener::bind("127.0.0.1:0").unwrap();
    let addr = listener.local_addr().unwrap();
    std::thread::spawn(move || {
        for mut socket in listener.incoming().flatten() {
            let _ = socket.write_all(b"HTTP/1.1 400 Bad Request\r\n\r\n");
            let _ = io::copy(&mut socket, &mut io::sink());
        }
    });
    let mut command = hubbub_command();
    command.args(["--server", &addr.to_string()]).args(PING);
    let refused = Program::start(command).finish();
    assert!(refused.failed(3).contains(&format!("use http://{addr}")), "{refused:?}");
}
