//! All protocols of the client port speak through TLS as they do without it, and beside it.

use crate::{answered, encrypted, lines, own_certificate, session};
use hubbub_tests::wire::frame;
use hubbub_tests::{hub, prerequisite, Encoding, Hub, Socket};
use std::io::{Read, Write};
use std::net::SocketAddr;
use std::process::Stdio;

#[test]
fn every_encoding_speaks_through_tls() {
    let hub = encrypted([]);
    let said = lines(&hub, "ping\npublish ops hello\nclose\n");
    assert!(
        said.starts_with("ok pong\n") && said.contains("ok published ops") && said.ends_with("ok bye\n"),
        "{said}"
    );
    let json = lines(&hub, "{\"op\":\"ping\",\"id\":7}\n{\"op\":\"close\",\"id\":8}\n");
    assert!(json.contains("\"re\":7") && json.contains("\"re\":8"), "{json}");
    let frames = [frame(br#"{"op":"ping","id":7}"#), frame(br#"{"op":"close","id":8}"#)].concat();
    let framed = answered(hub.addr(), session(&own_certificate(&hub), None), &frames);
    assert_eq!(framed[..3], [0, 0, 0]);
    let framed = String::from_utf8_lossy(&framed);
    assert!(framed.contains("\"re\":7") && framed.contains("\"re\":8"), "{framed}");
    let http = lines(&hub, "GET /v1/health HTTP/1.1\r\nHost: x\r\nConnection: close\r\n\r\n");
    assert!(http.starts_with("HTTP/1.1 200 ") && http.ends_with("{\"healthy\":true}\n"), "{http}");
}

#[test]
fn the_persistent_protocol_speaks_through_tls() {
    use hubbub_shared::persistent::{push_request, Form, CLOSE, OPEN};
    let hub = encrypted([]);
    let mut requests = Vec::new();
    for request in [OPEN, CLOSE] {
        push_request(Form::Plain, "m", request, &mut requests, |out: &mut Vec<u8>| {
            out.extend_from_slice(b"null");
            Ok::<_, std::io::Error>(())
        })
        .unwrap();
    }
    let answer = answered(hub.addr(), session(&own_certificate(&hub), None), &requests);
    let answer = String::from_utf8_lossy(&answer);
    assert!(answer.contains("open") && answer.contains("process_id"), "{answer}");
}

#[test]
fn plain_and_encrypted_clients_share_the_port() {
    let hub = encrypted([]);
    let mut plain = hub.client(Encoding::Text);
    plain.ask("subscribe ops").ok();
    lines(&hub, "publish ops from an encrypted one\nclose\n");
    assert!(plain.event().line.ends_with("from an encrypted one"));
    // Long enough for many records, in both directions.
    let long = "x".repeat(60_000);
    let said = lines(&hub, &format!("subscribe ops\npublish ops {long}\nclose\n"));
    assert!(said.contains(&long), "{} bytes", said.len());
    assert!(plain.event().line.ends_with(&long));
}

#[test]
fn without_a_certificate_there_is_no_tls() {
    let hub = Hub::start();
    let mut socket = hub.socket();
    socket.send(b"\x16\x03\x01\n");
    assert!(socket.must_line().starts_with("error "), "it is a line of text");
}

#[test]
fn openssl_connects() {
    let hub = encrypted([]);
    for version in ["-tls1_2", "-tls1_3"] {
        let Some(mut command) = prerequisite::program("openssl") else { return };
        command.args([
            "s_client",
            "-quiet",
            "-verify_return_error",
            version,
            "-connect",
            &hub.addr().to_string(),
        ]);
        command.arg("-CAfile").arg(own_certificate(&hub));
        command.stdin(Stdio::piped()).stdout(Stdio::piped()).stderr(Stdio::null());
        let mut child = command.spawn().unwrap();
        child.stdin.as_mut().unwrap().write_all(b"ping\nclose\n").unwrap();
        let mut said = String::new();
        child.stdout.as_mut().unwrap().read_to_string(&mut said).unwrap();
        child.wait().unwrap();
        assert_eq!(said, "ok pong\nok bye\n", "{version}");
    }
}

#[test]
fn clients_of_other_machines_must_encrypt_if_that_is_required() {
    let Some(ip) = prerequisite::external_ip() else { return };
    let hub =
        hub::builder().listen("0.0.0.0:0").args(["--insecure", "--tls", "self-signed,required"]).start();
    let addr = SocketAddr::new(ip, hub.addr().port());
    let mut plain = Socket::connect(addr);
    plain.send("ping\n");
    let said = plain.rest_lines();
    let right = format!("hubbub --server tls://{addr}");
    assert!(said.len() == 1 && said[0].contains("not-allowed") && said[0].contains(&right), "{said:?}");
    let encrypted = answered(addr, session(&own_certificate(&hub), None), b"ping\nclose\n");
    assert!(encrypted.starts_with(b"ok pong\n"));
    let mut own = Socket::connect(SocketAddr::from(([127, 0, 0, 1], addr.port())));
    own.send("ping\n");
    assert_eq!(own.must_line(), "ok pong");
}
