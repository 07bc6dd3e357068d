//! Every protocol on the client port works over TLS, alongside plaintext clients.

use crate::tls::{exchange, exchange_text, self_signed_certificate, self_signed_hub, session};
use hubbub_tests::client::codec::frame;
use hubbub_tests::process::program::hubbub_command;
use hubbub_tests::{Encoding, Hub, Program, Socket, hub, prerequisite};
use std::io::{Read, Write};
use std::net::SocketAddr;
use std::process::Stdio;

#[test]
fn every_encoding_works_over_tls() {
    let hub = self_signed_hub([]);
    let response = exchange_text(&hub, "ping\npublish ops hello\nclose\n");
    assert!(
        response.starts_with("ok pong\n")
            && response.contains("ok published ops")
            && response.ends_with("ok bye\n"),
        "{response}"
    );

    let json = exchange_text(
        &hub,
        "{\"op\":\"ping\",\"id\":7}\n{\"op\":\"close\",\"id\":8}\n",
    );
    // The `re` field of a reply contains the command's ID.
    assert!(
        json.contains("\"re\":7") && json.contains("\"re\":8"),
        "{json}"
    );

    let frames = [
        frame(br#"{"op":"ping","id":7}"#),
        frame(br#"{"op":"close","id":8}"#),
    ]
    .concat();
    let framed = exchange(
        hub.addr(),
        session(&self_signed_certificate(&hub), None),
        &frames,
    );
    assert_eq!(framed[..3], [0, 0, 0]);
    let framed = String::from_utf8_lossy(&framed);
    assert!(
        framed.contains("\"re\":7") && framed.contains("\"re\":8"),
        "{framed}"
    );

    let http = exchange_text(
        &hub,
        "GET /v1/health HTTP/1.1\r\nHost: x\r\nConnection: close\r\n\r\n",
    );
    assert!(
        http.starts_with("HTTP/1.1 200 ") && http.ends_with("{\"healthy\":true}\n"),
        "{http}"
    );
}

#[test]
fn legacy_persistent_protocol_works_over_tls() {
    use hubbub_shared::legacy::persistent::{CLOSE, Dialect, OPEN, push_request};
    let hub = self_signed_hub([]);
    let mut requests = Vec::new();
    for request in [OPEN, CLOSE] {
        push_request(
            Dialect::Plain,
            "m",
            request,
            &mut requests,
            |out: &mut Vec<u8>| {
                out.extend_from_slice(b"null");
                Ok::<_, std::io::Error>(())
            },
        )
        .unwrap();
    }
    let response = exchange(
        hub.addr(),
        session(&self_signed_certificate(&hub), None),
        &requests,
    );
    let response = String::from_utf8_lossy(&response);
    assert!(
        response.contains("open") && response.contains("process_id"),
        "{response}"
    );
}

#[test]
fn plaintext_and_tls_clients_share_port() {
    let hub = self_signed_hub([]);
    let mut plain = hub.client(Encoding::Text);
    plain.call("subscribe ops").ok();
    exchange_text(&hub, "publish ops sent over TLS\nclose\n");
    assert!(plain.event().line.ends_with("sent over TLS"));

    // Long enough to span several TLS records in each direction.
    let long = "x".repeat(60_000);
    let response = exchange_text(&hub, &format!("subscribe ops\npublish ops {long}\nclose\n"));
    assert!(response.contains(&long), "{} bytes", response.len());
    assert!(plain.event().line.ends_with(&long));
}

#[test]
fn tls_is_disabled_without_certificate() {
    let hub = Hub::start();
    let mut socket = hub.socket();
    socket.send(b"\x16\x03\x01\n");
    assert!(
        socket.expect_line().starts_with("error "),
        "the bytes should be parsed as a text command"
    );
}

#[test]
#[ignore = "system test"]
fn openssl_connects() {
    let hub = self_signed_hub([]);
    for version in ["-tls1_2", "-tls1_3"] {
        let mut command = prerequisite::program("openssl");
        command.args([
            "s_client",
            "-quiet",
            "-verify_return_error",
            version,
            "-connect",
            &hub.addr().to_string(),
        ]);
        command.arg("-CAfile").arg(self_signed_certificate(&hub));
        command
            .stdin(Stdio::piped())
            .stdout(Stdio::piped())
            .stderr(Stdio::null());
        let mut child = command.spawn().unwrap();
        child
            .stdin
            .as_mut()
            .unwrap()
            .write_all(b"ping\nclose\n")
            .unwrap();
        let mut response = String::new();
        child
            .stdout
            .as_mut()
            .unwrap()
            .read_to_string(&mut response)
            .unwrap();
        child.wait().unwrap();
        assert_eq!(response, "ok pong\nok bye\n", "{version}");
    }
}

#[test]
#[ignore = "system test"]
fn required_tls_applies_only_to_remote_clients() {
    let ip = prerequisite::external_ip();
    let hub = hub::builder()
        .listen("0.0.0.0:0")
        .args(["--insecure", "--tls", "self-signed,required"])
        .start();
    let addr = SocketAddr::new(ip, hub.addr().port());
    let mut plain = Socket::connect(addr);
    plain.send("ping\n");
    let response = plain.read_lines_to_end();
    let suggestion = format!("hubbub --server tls://{addr}");
    assert!(
        response.len() == 1
            && response[0].contains("not-allowed")
            && response[0].contains(&suggestion),
        "{response:?}"
    );

    let mut http = Socket::connect(addr);
    http.send("POST /ops HTTP/1.1\r\nHost: hub\r\nContent-Length: 1\r\n\r\nx");
    let response = http.read_lines_to_end().join("\n");
    assert!(
        response.starts_with("HTTP/1.1 400 ") && response.contains("use https://"),
        "{response}"
    );

    let mut command = hubbub_command();
    command.args(["--server", &format!("http://{addr}"), "pub", "ops", "x"]);
    let finished = Program::start(command).finish();
    assert!(finished.failed(1).contains("use https://"), "{finished:?}");

    let encrypted = exchange(
        addr,
        session(&self_signed_certificate(&hub), None),
        b"ping\nclose\n",
    );
    assert!(encrypted.starts_with(b"ok pong\n"));
    let mut loopback = Socket::connect(SocketAddr::from(([127, 0, 0, 1], addr.port())));
    loopback.send("ping\n");
    assert_eq!(loopback.expect_line(), "ok pong");
}

#[test]
fn required_tls_rejects_proxied_plaintext() {
    let hub = hub::builder()
        .allow_remote_clients()
        .args(["--tls", "self-signed,required"])
        .start();
    let mut remote = hub.remote_socket();
    remote.send("ping\n");
    assert!(remote.expect_line().contains("not-allowed"));
    hub.client(Encoding::Text).call("ping").ok();
}

#[test]
fn commands_before_reset_are_processed() {
    let hub = self_signed_hub(["--keep", "a=1d", "--keep", "b=1d"]);
    let mut subscriber = hub.client(Encoding::Json);
    subscriber.call("subscribe a b").ok();
    let socket = hub.socket();
    let mut tls = session(&self_signed_certificate(&hub), None);
    tls.complete_io(&mut socket.stream()).unwrap();

    let script = "publish a 1\npublish b 2\n".repeat(3);
    tls.writer().write_all(script.as_bytes()).unwrap();
    let mut ciphertext = Vec::new();
    tls.write_tls(&mut ciphertext).unwrap();
    hub.send_and_reset(socket, ciphertext);
    for _ in 0..6 {
        subscriber.message();
    }
}
