//! Probes: their syntax, and their checks of healthy, broken and hostile servers.

use super::server::{self, HttpServer, drip, listen, read_request, response};
use super::{LONG_TIMEOUT, SHORT_TIMEOUT, sender};
use crate::probe::BodyNeed::{self, Nothing, Whole};
use crate::probe::{CheckOutcome, CheckPlan, LocalError, MAX_BODY_BYTES, Probe, USER_AGENT};
use crate::transport::TransportOptions;
use crate::{Sender, SenderConfig};
use hubbub_shared::Timestamp;
use rcgen::{BasicConstraints, CertificateParams, CertifiedIssuer, DnType, IsCa, KeyPair};
use rustls::pki_types::PrivatePkcs8KeyDer;
use rustls::server::Acceptor;
use rustls::{ServerConfig, ServerConnection, StreamOwned};
use socket2::SockRef;
use std::io::{self, ErrorKind, Read, Write};
use std::ops::Range;
use std::sync::{Arc, LazyLock, mpsc};
use std::time::Duration;
use ureq::middleware::MiddlewareNext;
use ureq::{Body, SendBody, http};

static CA: LazyLock<CertifiedIssuer<'static, KeyPair>> = LazyLock::new(|| {
    let mut params = CertificateParams::default();
    params.is_ca = IsCa::Ca(BasicConstraints::Unconstrained);
    params.distinguished_name.push(DnType::CommonName, "CA");
    let key = KeyPair::generate().expect("the algorithm is supported");
    CertifiedIssuer::self_signed(params, key).expect("the parameters are valid")
});

/// A sender that trusts only [`CA`] and the system's roots.
pub(super) static SENDER: LazyLock<Sender> = LazyLock::new(|| {
    let options = TransportOptions {
        timeout: LONG_TIMEOUT,
        extra_roots: vec![CA.der().clone()],
        proxy: None,
    };
    Sender::with_options(SenderConfig::default(), options)
});

pub(super) fn parse(
    address: &str,
    headers: &[&str],
    previous: Option<&Probe>,
) -> Result<Probe, String> {
    let headers: Vec<_> = headers.iter().map(|it| it.to_string()).collect();
    Probe::parse(address, &headers, false, previous).map_err(|error| error.0)
}

pub(super) fn probe(address: &str, headers: &[&str]) -> Probe {
    parse(address, headers, None).expect(address)
}

pub(super) fn plan(body: BodyNeed) -> CheckPlan {
    CheckPlan {
        body,
        ..CheckPlan::default()
    }
}

pub(super) fn run(sender: &Sender, probe: &Probe, body: BodyNeed) -> CheckOutcome {
    let outcome = sender.check_within(probe, &plan(body), LONG_TIMEOUT);
    outcome.expect("the system can make the check")
}

pub(super) fn run_briefly(probe: &Probe, timeout: Duration) -> CheckOutcome {
    let outcome = SENDER.check_within(probe, &plan(Whole), timeout);
    outcome.expect("the system can make the check")
}

pub(super) fn check(address: &str) -> CheckOutcome {
    run(&SENDER, &probe(address, &[]), Whole)
}

pub(super) fn error_of(address: &str) -> String {
    check(address).error.unwrap_or_default()
}

/// Starts a server that answers a request with `bytes`, and closes the connection.
pub(super) fn answering(bytes: impl Into<Vec<u8>>) -> String {
    let bytes = bytes.into();
    listen(move |mut stream| {
        let _ = stream.read(&mut [0; 4096])?;
        stream.write_all(&bytes)
    })
}

/// Starts a server that answers with `start`, and then repeats `rest` as fast as it can.
pub(super) fn flooding(start: &'static str, rest: &str) -> String {
    let rest = rest.repeat(100);
    listen(move |mut stream| {
        read_request(&mut stream)?;
        stream.write_all(start.as_bytes())?;
        loop {
            stream.write_all(rest.as_bytes())?;
        }
    })
}

/// Starts an HTTPS server whose certificate is from [`CA`], and valid between two new years.
fn https_server(name: &str, years: Range<i32>, head: &str) -> String {
    let mut params = CertificateParams::new([name.to_owned()]).expect("the name is valid");
    params.not_before = rcgen::date_time_ymd(years.start, 1, 1);
    params.not_after = rcgen::date_time_ymd(years.end, 1, 1);
    let key = KeyPair::generate().expect("the algorithm is supported");
    let certificate = params.signed_by(&key, &CA).expect("the CA can sign");
    let key = PrivatePkcs8KeyDer::from(key.serialize_der());
    let provider = Arc::new(rustls::crypto::aws_lc_rs::default_provider());
    let mut config = ServerConfig::builder_with_provider(provider)
        .with_safe_default_protocol_versions()
        .expect("the provider supports the default versions")
        .with_no_client_auth()
        .with_single_cert(vec![certificate.der().clone()], key.into())
        .expect("the key matches the certificate");

    config.alpn_protocols = vec![b"http/1.1".to_vec()];
    let config = Arc::new(config);
    let head = head.to_owned();
    listen(move |stream| {
        let connection = ServerConnection::new(config.clone()).map_err(io::Error::other)?;
        let mut stream = StreamOwned::new(connection, stream);
        read_request(&mut stream)?;
        let protocol = stream.conn.alpn_protocol().map(String::from_utf8_lossy);
        let body = format!("{:?}", (stream.conn.handshake_kind(), protocol));
        stream.write_all(response(&head, &body).as_bytes())
    })
}

fn new_year(year: i32) -> Timestamp {
    Timestamp::from_unix_ms(rcgen::date_time_ymd(year, 1, 1).unix_timestamp() * 1000)
}

#[test]
fn addresses_are_normalized_and_parse_back() {
    for (text, address) in [
        (" HTTPS://Shop.Example:443#top", "https://shop.example/"),
        ("http://ann:pw@[::1]:81/a?b=c", "http://[::1]:81/a?b=c"),
        ("tcp://DB.local:5432/", "tcp://db.local:5432"),
        ("tls://bücher.example", "tls://xn--bcher-kva.example"),
        ("ping://[0::1]", "ping://[::1]"),
    ] {
        let probe = probe(text, &[]);
        assert_eq!(probe.address(), address);
        let again = Probe::parse(address, &probe.header_names(), false, Some(&probe));
        assert_eq!(again.as_ref(), Ok(&probe));
        let json = serde_json::to_string(&probe).expect("a probe is JSON");
        assert_eq!(serde_json::from_str::<Probe>(&json).ok(), Some(probe));
    }
}

#[test]
fn at_sign_in_a_path_or_a_query_is_not_a_password() {
    for address in [
        "https://a.example/react@18/index.js",
        "http://a.example:4873/@scope/name",
        "http://a.example:8080/check?mail=ann@a.example",
        "http://10.0.0.7:8080/logo@2x.png",
    ] {
        assert!(parse(address, &[], None).is_ok(), "{address}");
    }
}

#[test]
fn invalid_probes_are_refused_without_quoting_secrets() {
    let long = format!("https://a.example/{}", "x".repeat(3000));
    let large = format!("A: {}", "x".repeat(9000));
    let cases: [(&str, &[&str], &str); 21] = [
        ("shop.example.org", &[], "has no scheme; use one such as"),
        ("shop.example.org:443", &[], "has no scheme"),
        ("ftp://ann:SECRET@a.example", &[], "unknown scheme"),
        ("http://ann:7/SECRET@a.example", &[], "encode a password"),
        ("http://ann:/SECRET@a.example/", &[], "encode a password"),
        ("http://ann:7?SECRET@a.example", &[], "encode a password"),
        ("http://ann:x#SECRET@a.example", &[], "encode a password"),
        ("http://ann:x@y/SECRET@a.example", &[], "encode a password"),
        ("https://", &[], "is invalid"),
        ("ping://", &[], "is invalid"),
        ("tcp://a.example", &[], "needs a port"),
        ("tcp://a.example:0", &[], "port 0"),
        ("ping://a.example:1", &[], "cannot have a port"),
        ("tls://SECRET@a.example", &[], "a path or a user"),
        (&long, &[], "too long"),
        ("tls://a.example", &["A: b"], "need an HTTP address"),
        ("http://a.example", &["SECRET"], "needs a value"),
        ("http://a.example", &["A: SECRET\r\nB: c"], "one line"),
        ("http://a.example", &["Content-Length: 1"], "sends none"),
        ("http://u:SECRET@a.example", &["authorization: b"], "twice"),
        ("http://a.example", &[&large], "at most"),
    ];
    for (address, headers, expected) in cases {
        let error = parse(address, headers, None).expect_err(address);
        assert!(error.contains(expected), "{address}: {error}");
        assert!(!error.contains("SECRET"), "{error}");
    }
    assert!(Probe::parse("tcp://a.example:1", &[], true, None).is_err());
}

#[test]
fn a_stored_header_is_kept_only_for_its_origin() {
    let old = probe("https://ann:SECRET@a.example/?k=SECRET", &["Key: SECRET"]);
    assert_eq!(format!("{old:?}"), "Probe(https://a.example/)");
    assert_eq!(old.header_names(), ["Key", "Authorization"]);

    let kept = parse(
        "https://bob:new@a.example/b",
        &["key", "Authorization"],
        Some(&old),
    );
    assert_eq!(
        kept,
        Ok(probe("https://bob:new@a.example/b", &["key: SECRET"]))
    );
    for other in [
        "http://a.example",
        "https://b.example",
        "https://a.example:1",
    ] {
        assert!(parse(other, &["Key"], Some(&old)).is_err(), "{other}");
    }
}

#[test]
fn any_status_is_an_answer() {
    let server = HttpServer::start("502 Bad Gateway", "sorry");
    let address = server.url.replace("//", "//ann:pw@") + "/a?b#c";
    let probe = probe(&address, &["Host: shop.example"]);
    let outcome = run(&SENDER, &probe, Whole);
    assert_eq!((outcome.error, outcome.status), (None, Some(502)));
    assert_eq!(outcome.body, "sorry");

    let request = server.request();
    assert_eq!(request.path, "/a?b");
    assert_eq!(request.headers["host"], "shop.example");
    assert_eq!(request.headers["authorization"], "Basic YW5uOnB3");
    assert_eq!(request.headers["user-agent"], USER_AGENT);
    assert_eq!(request.headers["accept-encoding"], "gzip");
    assert!(run(&SENDER, &probe, Nothing).body.is_empty());
}

#[test]
fn an_interim_response_is_skipped() {
    let host = answering("HTTP/1.1 103 Early Hints\r\n\r\nHTTP/1.1 204 No Content\r\n\r\n");
    assert_eq!(check(&format!("http://{host}")).status, Some(204));
}

#[test]
fn failures_are_named() {
    let reset = listen(|mut stream| {
        read_request(&mut stream)?;
        SockRef::from(&stream).set_linger(Some(Duration::ZERO))
    });
    let ssh = answering("SSH-2.0-OpenSSH_9.2\r\n");
    let short = answering("HTTP/1.1 200 OK\r\ncontent-length: 9\r\n\r\nabc");
    let chunks = answering("HTTP/1.1 200 OK\r\ntransfer-encoding: chunked\r\n\r\n1\r\na\r\n");
    let mailto = answering(response("302 Found\r\nlocation: mailto:a@b", ""));
    let moved = answering(response("302 Found\r\nlocation: http://127.0.0.1:1/?k", ""));
    let cycle = answering(response("302 Found\r\nlocation: /", ""));
    let headers = flooding("HTTP/1.1 200 OK\r\na: ", "b");
    for (scheme, host, expected) in [
        (
            "tcp",
            "a..invalid:1",
            "The name a..invalid does not resolve",
        ),
        ("tcp", "127.0.0.1:1", "The connection is refused"),
        ("https", "127.0.0.1:1", "The connection is refused"),
        ("tcp", "224.0.0.1:1", "The host is unreachable"),
        ("tcp", &ssh, ""),
        ("http", &reset, "The connection is reset"),
        (
            "http",
            &answering(""),
            "The connection is closed without an answer",
        ),
        (
            "tls",
            &answering(""),
            "The connection is closed without an answer",
        ),
        ("http", &ssh, "The answer is not valid HTTP"),
        ("tls", &ssh, "The answer is not TLS"),
        (
            "https",
            &ssh,
            "The answer is not TLS; if the site has no certificate, use http://",
        ),
        ("http", &short, "The response is cut off"),
        ("http", &chunks, "The response is cut off"),
        (
            "http",
            &headers,
            "The headers of the response are too large",
        ),
        ("http", &mailto, "A redirect leads to an invalid address"),
        (
            "http",
            &moved,
            "The connection is refused, after a redirect to http://127.0.0.1:1",
        ),
        (
            "http",
            &cycle,
            "The redirects form a loop, or there are more than 20",
        ),
    ] {
        assert_eq!(error_of(&format!("{scheme}://{host}")), expected);
    }
}

#[test]
fn one_deadline_ends_a_slow_server() {
    let silent = "There is no answer within 0.3 seconds";
    let slow = "The response is not complete within 0.3 seconds";
    for (scheme, start, expected) in [
        ("http", "HTTP/1.1 200 OK\r\na: ", silent),
        ("tls", "\x16\x03\x03\x10\x00", silent),
        (
            "http",
            "HTTP/1.1 200 OK\r\ncontent-length: 9999\r\n\r\n",
            slow,
        ),
        (
            "http",
            "HTTP/1.1 200 OK\r\ncontent-type: text/html\r\n\r\n",
            slow,
        ),
    ] {
        let host = listen(move |stream| drip(stream, start));
        let probe = probe(&format!("{scheme}://{host}"), &[]);
        let outcome = run_briefly(&probe, SHORT_TIMEOUT);
        assert_eq!(outcome.error.as_deref(), Some(expected), "{start}");
        assert!(outcome.duration >= SHORT_TIMEOUT);
    }
}

#[test]
fn large_pages_and_streams_are_up() {
    let outcome = check(&format!(
        "http://{}",
        flooding("HTTP/1.1 200 OK\r\n\r\n", "data")
    ));
    assert_eq!((outcome.error, outcome.body.len()), (None, MAX_BODY_BYTES));
    assert!(outcome.is_body_cut);

    let head = "HTTP/1.1 200 OK\r\ncontent-type: multipart/x-mixed-replace; boundary=b\r\n\r\n";
    let camera = listen(move |stream| drip(stream, head));
    let camera = probe(&format!("http://{camera}"), &[]);
    let outcome = run(&SENDER, &camera, Nothing);
    assert!(outcome.error.is_none() && outcome.duration < LONG_TIMEOUT);
    let outcome = run_briefly(&camera, 3 * SHORT_TIMEOUT);
    assert!(outcome.error.is_none() && outcome.body.starts_with('x'));
}

#[test]
fn endless_framing_ends_before_the_deadline() {
    let start = "HTTP/1.1 200 OK\r\ntransfer-encoding: chunked\r\n\r\n0\r\n";
    let line = format!("a: {}\r\n", "x".repeat(4000));
    let error = error_of(&format!("http://{}", flooding(start, &line)));
    assert_eq!(error, "The response is cut off");

    let hints = format!("HTTP/1.1 103 Early Hints\r\n{line}\r\n");
    let error = error_of(&format!("http://{}", flooding("", &hints)));
    assert_eq!(error, "The server sends too much");
}

#[test]
fn headers_do_not_follow_a_redirect_to_another_origin() {
    let other = HttpServer::start("200 OK", "");
    let away = format!("307 Elsewhere\r\nlocation: {}/c", other.url);
    let (record, keys) = mpsc::channel();
    let first = listen(move |mut stream| {
        let request = read_request(&mut stream)?;
        let _ = record.send(request.headers.get("key").cloned());
        let head = match request.path.as_str() {
            "/a" => "301 Moved\r\nlocation: b",
            _ => &away,
        };
        stream.write_all(response(head, "moved").as_bytes())
    });

    let probe = probe(
        &format!("http://ann:pw@{first}/a"),
        &["Key: k", "Host: a.example"],
    );
    assert_eq!(run(&SENDER, &probe, Nothing).status, Some(200));
    assert_eq!(keys.try_iter().flatten().collect::<Vec<_>>(), ["k", "k"]);
    let headers = other.request().headers;
    assert!(!headers.contains_key("key") && !headers.contains_key("authorization"));
    assert!(other.url.ends_with(&headers["host"]));
}

#[test]
fn certificates_are_judged_and_dated() {
    for (name, years, expected) in [
        ("127.0.0.1", 2020..2200, None),
        ("127.0.0.1", 2020..2021, Some("The certificate has expired")),
        (
            "127.0.0.1",
            2199..2200,
            Some("The certificate is not valid yet"),
        ),
        (
            "a.example",
            2020..2200,
            Some("The certificate is for another name than 127.0.0.1"),
        ),
    ] {
        let host = https_server(name, years.clone(), "200 OK");
        let validity = Some(new_year(years.start)..new_year(years.end));
        for scheme in ["https", "tls"] {
            let address = format!("{scheme}://{host}");
            let outcome = check(&address);
            assert_eq!(outcome.error.as_deref(), expected);
            assert_eq!(outcome.certificate, validity);

            let insecure = Probe::parse(&address, &[], true, None).expect("it has a certificate");
            let outcome = run(&SENDER, &insecure, Nothing);
            assert_eq!(
                (outcome.error, outcome.certificate),
                (None, validity.clone())
            );
        }
    }
}

#[test]
fn an_untrusted_server_receives_no_request() {
    let (record, received) = mpsc::channel();
    let host = listen(move |stream| {
        let _ = record.send(read_request(&mut server::accept_tls(stream)).is_ok());
        Ok(())
    });
    let address = format!("https://{host}");
    assert!(error_of(&address).starts_with("The certificate is not trusted"));
    assert_eq!(received.recv(), Ok(false));

    run(&sender(), &probe(&address, &[]), Nothing);
    assert_eq!(received.recv(), Ok(true));
}

#[test]
fn a_handshake_is_full_and_names_the_host_header_and_the_protocol() {
    let host = https_server("shop.example", 2020..2200, "200 OK");
    let probe = probe(&format!("https://{host}"), &["host: shop.example:8443"]);
    for _ in 0..2 {
        assert_eq!(
            run(&SENDER, &probe, Whole).body,
            r#"(Some(Full), Some("http/1.1"))"#
        );
    }
}

#[test]
fn a_tls_probe_names_no_protocol() {
    let (record, offers) = mpsc::channel();
    let host = listen(move |mut stream| {
        let mut acceptor = Acceptor::default();
        loop {
            acceptor.read_tls(&mut stream)?;
            if let Ok(Some(accepted)) = acceptor.accept() {
                let _ = record.send(accepted.client_hello().alpn().is_some());
                return Ok(());
            }
        }
    });
    check(&format!("tls://{host}"));
    assert_eq!(offers.recv(), Ok(false));
}

#[test]
fn the_certificate_that_expires_first_is_reported() {
    let mut host = https_server("127.0.0.1", 2020..2200, "200 OK");
    for end in [2100, 2150] {
        let head = format!("302 Found\r\nlocation: https://{host}");
        host = https_server("127.0.0.1", 2020..end, &head);
    }
    let outcome = check(&format!("https://{host}"));
    assert_eq!(outcome.status, Some(200));
    assert_eq!(outcome.certificate, Some(new_year(2020)..new_year(2100)));
}

#[test]
fn ping_works_or_says_how_to_allow_it() {
    let address = "ping://127.0.0.1";
    match probe(address, &[]).check_allowed() {
        Ok(()) => assert_eq!(check(address).error, None),
        Err(error) => {
            assert!(error.0.contains("net.ipv4.ping_group_range"));
            let result = SENDER.check(&probe(address, &[]), &plan(Nothing));
            assert!(matches!(result, Err(LocalError::PingForbidden)));
        }
    }
    assert_eq!(probe("tcp://127.0.0.1:1", &[]).check_allowed(), Ok(()));
}

#[test]
fn an_override_answers_except_in_a_drill() {
    fn respond(
        request: http::Request<SendBody<'_>>,
        _: MiddlewareNext<'_>,
    ) -> Result<http::Response<Body>, ureq::Error> {
        if request.uri().path() == "/down" {
            return Err(io::Error::from(ErrorKind::ConnectionRefused).into());
        }
        request
            .into_body()
            .into_reader()
            .read_to_end(&mut Vec::new())?;
        Ok(http::Response::new(Body::builder().data("hello")))
    }

    let mut sender = Sender::new(SenderConfig {
        http_override: Some(respond),
        ..SenderConfig::default()
    });
    let up = probe("https://shop.example", &[]);
    let outcome = run(&sender, &up, Whole);
    assert_eq!((outcome.status, outcome.body), (Some(200), "hello".into()));
    let outcome = run(&sender, &probe("https://shop.example/down", &[]), Whole);
    assert_eq!(outcome.error.as_deref(), Some("The connection is refused"));

    sender.settings.is_drill = true;
    assert!(
        run(&sender, &up, Whole)
            .error
            .is_some_and(|it| it.contains("drill"))
    );
}
