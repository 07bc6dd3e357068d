//! STARTTLS on the listener for inbound mail.

use super::{self_signed_certificate, session};
use hubbub_tests::{Hub, Socket, hub};
use rustls::StreamOwned;
use serde_json::json;
use std::io::{Read, Write};
use std::net::Ipv4Addr;

fn start() -> Hub {
    let args = ["--smtp", "127.0.0.1:0", "--tls", "self-signed,required"];
    hub::builder().allow_remote_clients().args(args).start()
}

/// Connects as a client on another machine, and returns the reply to its `EHLO`.
fn connect(hub: &Hub) -> (Socket, String) {
    let proxy = Ipv4Addr::new(127, 0, 0, 2).into();
    let mut socket = Socket::connect_from(proxy, hub.protocol_addr("smtp")).unwrap();
    socket.send("PROXY TCP4 192.0.2.1 198.51.100.1 4711 25\r\nEHLO nas\r\n");
    let mut reply = String::new();
    while !reply.contains("250 ") {
        reply += &socket.expect_line();
    }
    (socket, reply)
}

#[test]
fn required_tls_precedes_logins_and_mail_and_discards_pipelined_plaintext() {
    let hub = start();
    let (mut socket, offer) = connect(&hub);
    assert!(
        offer.contains("STARTTLS") && !offer.contains("AUTH"),
        "{offer}"
    );
    socket.send("AUTH LOGIN\r\nMAIL FROM:<a@nas>\r\nSTARTTLS\r\nEHLO injected\r\n");
    for code in ["530", "530", "220"] {
        assert_eq!(&socket.expect_line()[..3], code);
    }

    let session = session(&self_signed_certificate(&hub), None);
    let mut stream = StreamOwned::new(session, socket.stream().try_clone().unwrap());
    let commands = "MAIL FROM:<a@nas>\r\nEHLO nas\r\nMAIL FROM:<a@nas>\r\nRCPT TO:<ops@hub>\r\n\
                    DATA\r\n\r\nhello\r\n.\r\nQUIT\r\n";
    stream.write_all(commands.as_bytes()).unwrap();
    let mut replies = String::new();
    stream.read_to_string(&mut replies).unwrap();
    assert!(replies.starts_with("503 "), "{replies}");
    assert!(
        replies.contains("AUTH") && !replies.contains("STARTTLS"),
        "{replies}"
    );
    assert!(replies.contains("250 2.0.0 published\r\n221 "), "{replies}");
}

#[test]
fn plaintext_in_place_of_the_handshake_is_not_executed() {
    let hub = start();
    // On loopback, the stream itself does not reject plaintext.
    let mut socket = Socket::connect(hub.protocol_addr("smtp"));
    socket.send("STARTTLS\r\n");
    for _ in 0..2 {
        assert!(socket.expect_line().starts_with("220 "));
    }
    socket.send("EHLO injected\r\n");
    assert_eq!(
        socket.read_to_end(),
        b"421 4.3.2 expected a TLS handshake\r\n"
    );
}

#[test]
fn login_before_starttls_is_forgotten() {
    let hub = start();
    let assert_forgotten = |login: &str, recipient: &str| {
        let mut socket = Socket::connect(hub.protocol_addr("smtp"));
        let envelope = format!("MAIL FROM:<a@nas>\r\nRCPT TO:<{recipient}>\r\n");
        socket.send(format!(
            "HELO nas\r\nAUTH PLAIN {login}\r\n{envelope}STARTTLS\r\n"
        ));
        for code in ["220", "250", "235", "250", "250", "220"] {
            assert_eq!(&socket.expect_line()[..3], code);
        }

        let session = session(&self_signed_certificate(&hub), None);
        let mut stream = StreamOwned::new(session, socket.stream().try_clone().unwrap());
        write!(stream, "HELO nas\r\n{envelope}QUIT\r\n").unwrap();
        let mut replies = String::new();
        stream.read_to_string(&mut replies).unwrap();
        assert!(replies.contains("550 5.7.1"), "{replies}");
    };

    // "ops@localhost" and "tk_any" select an address, as long as the hub has no accounts.
    assert_forgotten("AG9wc0Bsb2NhbGhvc3QAdGtfYW55", "ops@example.org");
    let account = json!({
        "op": "account", "action": "add", "name": "root", "role": "admin", "password": "pass-word-9",
    });
    hub.operator().call_json(account).ok();
    // "root" and "pass-word-9".
    assert_forgotten("AHJvb3QAcGFzcy13b3JkLTk=", "ops@hub.lan");
}
