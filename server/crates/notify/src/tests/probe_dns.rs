//! Probes of name servers.

use super::SHORT_TIMEOUT;
use super::probe::{check, error_of, parse, probe, run_briefly};
use super::server::listen;
use std::io::{Read, Write};
use std::net::UdpSocket;
use std::thread;

const A: u8 = 1;
const CNAME: u8 = 5;
const MX: u8 = 15;
const TXT: u8 = 16;
/// The first byte of the flags of a response, and of a truncated one.
const RESPONSE: u8 = 0x81;
const TRUNCATED: u8 = 0x83;

/// The types and the data of records.
type Records = &'static [(u8, &'static [u8])];

fn respond(query: &[u8], flags: [u8; 2], records: Records) -> Vec<u8> {
    let mut message = query.to_vec();
    message[2..4].copy_from_slice(&flags);
    message[7] = records.len() as u8;
    for (kind, data) in records {
        // The owner points to the name of the question.
        message.extend([0xc0, 12, 0, *kind, 0, 1, 0, 0, 0, 60, 0, data.len() as u8]);
        message.extend(*data);
    }
    message
}

/// Answers the datagrams to `socket`, and returns the address of a probe that asks it.
fn serve(socket: UdpSocket, answer: impl Fn(&[u8]) -> Vec<u8> + Send + 'static) -> String {
    let address = socket.local_addr().expect("the socket is bound");
    thread::spawn(move || {
        let mut query = [0; 512];
        while let Ok((len, client)) = socket.recv_from(&mut query) {
            let _ = socket.send_to(&answer(&query[..len]), client);
        }
    });
    format!("dns://{address}/shop.example")
}

fn bind() -> UdpSocket {
    UdpSocket::bind("127.0.0.1:0").expect("a port is free")
}

fn name_server(code: u8, records: Records) -> String {
    serve(bind(), move |query| {
        respond(query, [RESPONSE, code], records)
    })
}

#[test]
fn addresses_are_normalized() {
    for (text, address) in [
        ("DNS:Shop.Example.", "dns:shop.example"),
        ("dns://shop.example", "dns:shop.example"),
        ("dns://a.example/?type=ns", "dns:a.example?type=NS"),
        ("dns:///a.example?CLASS=IN;TYPE=A", "dns:a.example"),
        ("dns:bücher.example", "dns:xn--bcher-kva.example"),
        ("dns:_a.example?type=16", "dns:_a.example?type=TXT"),
        ("dns://NS.example:53/nas", "dns://ns.example/nas"),
        ("dns://[::1]:54/a?type=mx", "dns://[::1]:54/a?type=MX"),
    ] {
        let parsed = probe(text, &[]);
        assert_eq!(parsed.public_address(), address);
        assert_eq!(probe(address, &[]), parsed);
    }
    for (text, expected) in [
        ("dns:", "needs a name"),
        ("dns://192.168.1.1", "needs a name"),
        ("dns://ns.example:53", "needs a name"),
        ("dns:a..example", "needs a name"),
        ("dns:a.example/b", "needs a name"),
        ("dns:a.example?type=AXFR", "needs a type"),
        ("dns:a.example?type=mail", "needs a type"),
        ("dns:a.example?class=CH", "only a type"),
        ("dns://ann:pw@ns.example/a", "cannot have a user"),
    ] {
        let error = parse(text, &[], None).expect_err(text);
        assert!(error.contains(expected), "{text}: {error}");
    }
}

#[test]
fn all_records_of_the_type_are_sorted_answers() {
    let address = name_server(
        0,
        &[
            (CNAME, b"\x03CDN\xc0\x0c"),
            (A, &[10, 0, 0, 2]),
            (A, &[10, 0, 0, 1]),
            (MX, b"\0\x0a\x04mail\xc0\x0c"),
            (MX, b"\0\0\0"),
            (TXT, b"\x07v=spf1 \x05-all."),
        ],
    );
    for (kind, expected) in [
        ("A", &["10.0.0.1", "10.0.0.2"][..]),
        ("CNAME", &["cdn.shop.example"]),
        ("MX", &["0 .", "10 mail.shop.example"]),
        ("TXT", &["v=spf1 -all."]),
    ] {
        let outcome = check(&format!("{address}?type={kind}"));
        assert_eq!(outcome.answers.unwrap_or_default(), expected);
    }
}

#[test]
fn a_truncated_answer_is_fetched_over_tcp() {
    // The port that is free for TCP may be taken for UDP.
    let socket = std::iter::repeat_with(|| {
        UdpSocket::bind(listen(|mut stream| {
            let mut len = [0; 2];
            stream.read_exact(&mut len)?;
            let mut query = vec![0; len[1].into()];
            stream.read_exact(&mut query)?;
            let message = respond(&query, [RESPONSE, 0], &[(A, &[10, 0, 0, 1])]);
            stream.write_all(&[&[0, message.len() as u8], &*message].concat())
        }))
    });
    let socket = socket.take(100).flatten().next().expect("a port is free");
    let address = serve(socket, |query| respond(query, [TRUNCATED, 0], &[]));
    assert_eq!(check(&address).answers.unwrap_or_default(), ["10.0.0.1"]);
}

#[test]
fn failures_are_named() {
    let alias = name_server(0, &[(CNAME, b"\x03cdn\xc0\x0c")]);
    for (address, expected) in [
        (
            name_server(2, &[]),
            "cannot resolve shop.example (SERVFAIL)",
        ),
        (
            name_server(3, &[]),
            "shop.example does not exist (NXDOMAIN)",
        ),
        (name_server(4, &[]), "the error NOTIMP"),
        (name_server(5, &[]), "refuses to resolve"),
        (alias, "shop.example has no A record"),
        (name_server(0, &[(A, &[1])]), "not valid DNS"),
        (serve(bind(), <[u8]>::to_vec), "not valid DNS"),
        (serve(bind(), |_| Vec::new()), "not valid DNS"),
    ] {
        let error = error_of(&address);
        assert!(error.contains(expected), "{expected}: {error}");
    }

    let silent = bind();
    let address = silent.local_addr().expect("the socket is bound");
    let outcome = run_briefly(&probe(&format!("dns://{address}/a"), &[]), SHORT_TIMEOUT);
    assert!(
        outcome
            .error
            .is_some_and(|error| error.contains("no answer"))
    );
}
