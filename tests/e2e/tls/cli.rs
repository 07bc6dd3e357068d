//! Certificate handling in the `hubbub` CLI: trust on first use, and rejection of changed
//! certificates.

use crate::tls::authority::Authority;
use crate::tls::{certificate_args, fingerprint, self_signed_hub};
use hubbub_tests::process::program::hubbub_command;
use hubbub_tests::{Finished, Hub, Program, Terminal, hub};
use std::io::{self, Write};
use std::net::TcpListener;
use std::path::Path;

/// Runs `hubbub --server tls://<addr> <args>` with `home` as the home directory.
fn hubbub(home: &Path, addr: impl ToString, args: &[&str]) -> Finished {
    let mut command = hubbub_command();
    command
        .env("HOME", home)
        .env("XDG_CONFIG_HOME", home.join("config"));
    command
        .args(["--server", &format!("tls://{}", addr.to_string())])
        .args(args);
    Program::start(command).finish()
}

const PING: &[&str] = &["ping", "--count", "1"];

#[test]
fn terminal_prompts_for_fingerprint_until_accepted() {
    let hub = self_signed_hub([]);
    let home = tempfile::tempdir().unwrap();
    let start = || {
        Terminal::builder()
            .server(format!("tls://{}", hub.addr()))
            .home(home.path())
            .args(PING)
            .start()
    };
    let terminal = start();
    terminal.wait_for_text("Trust this certificate? (yes/no)");
    terminal.wait_for_text(&fingerprint(&hub));
    terminal.type_line("no");
    terminal.wait_for_text("was not accepted");

    let terminal = start();
    terminal.wait_for_text("Trust this certificate? (yes/no)");
    terminal.type_line("yes");
    terminal.wait_for_text("pong from");

    let terminal = start();
    terminal.wait_for_text("pong from");
    terminal.wait_until_absent("Trust this certificate?");
}

#[test]
fn non_interactive_error_suggests_fingerprint_option() {
    let hub = self_signed_hub([]);
    let home = tempfile::tempdir().unwrap();
    let output = hubbub(home.path(), hub.addr(), PING);
    let suggestion = format!(
        "hubbub --server tls://{} --fingerprint {}",
        hub.addr(),
        fingerprint(&hub)
    );
    assert!(
        output.failed(3).contains(&suggestion) && output.stderr.contains("SSL_CERT_FILE"),
        "{output:?}"
    );
    hubbub(
        home.path(),
        hub.addr(),
        &["--fingerprint", &fingerprint(&hub), "ping", "--count", "1"],
    )
    .ok();
    hubbub(home.path(), hub.addr(), PING).ok();
    hubbub(home.path(), hub.addr(), &["pub", "ops", "hello"]).ok();
}

#[test]
fn changed_certificate_is_rejected_with_warning() {
    let home = tempfile::tempdir().unwrap();
    let first = self_signed_hub([]);
    let before = fingerprint(&first);
    hubbub(
        home.path(),
        first.addr(),
        &["--fingerprint", &before, "ping", "--count", "1"],
    )
    .ok();
    let (addr, _) = first.kill();
    let second = hub::builder()
        .listen(addr)
        .args(["--tls", "self-signed"])
        .start();
    let output = hubbub(home.path(), addr, PING);
    let stderr = output.failed(3);
    assert!(
        stderr.contains("HAS CHANGED") && stderr.contains(&before),
        "{stderr}"
    );
    assert!(
        stderr.contains(&format!("--fingerprint {}", fingerprint(&second))),
        "{stderr}"
    );
}

#[test]
fn certificate_from_system_ca_needs_no_prompt() {
    let dir = tempfile::tempdir().unwrap();
    let (certificate, key) =
        Authority::new(dir.path(), "authority").issue("server", &["localhost"]);
    let hub = hub::builder()
        .args(certificate_args(&certificate, &key))
        .start();
    let ping = |authority: &str, host: &str| {
        let mut command = hubbub_command();
        command
            .env("HOME", dir.path())
            .env("XDG_CONFIG_HOME", dir.path().join("config"));
        command
            .env("SSL_CERT_FILE", dir.path().join(authority))
            .env_remove("SSL_CERT_DIR");
        command
            .args(["--server", &format!("tls://{host}:{}", hub.addr().port())])
            .args(PING);
        Program::start(command).finish()
    };
    ping("authority.pem", "localhost").ok();
    assert!(
        ping("authority.pem", "127.0.0.1")
            .failed(3)
            .contains("not signed by a trusted CA"),
        "the certificate is for a different host name"
    );
}

#[test]
fn plaintext_server_is_diagnosed() {
    let home = tempfile::tempdir().unwrap();
    let hub = Hub::start();
    let output = hubbub(home.path(), hub.addr(), PING);
    assert!(
        output.failed(3).contains("did not respond with TLS"),
        "{output:?}"
    );
}

#[test]
fn http_server_is_diagnosed() {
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
    let output = Program::start(command).finish();
    assert!(
        output.failed(3).contains(&format!("use http://{addr}")),
        "{output:?}"
    );
}
