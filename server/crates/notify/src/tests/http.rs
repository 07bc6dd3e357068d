//! The behavior that all HTTP targets share.

use super::server::{HttpServer, accept_tls, drip, listen, read_request, response};
use super::*;
use crate::Verdict;
use crate::endpoint::PostUrl;
use crate::http::PostRequest;
use std::io::Write;
use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};

#[test]
fn statuses_are_classified() {
    let after = |seconds| Verdict::Retry(Some(Duration::from_secs(seconds)));
    let sender = sender();
    for (head, verdict) in [
        ("200 OK", Verdict::Accepted),
        ("204 No Content", Verdict::Accepted),
        ("400 Bad Request", Verdict::Rejected),
        ("404 Not Found", Verdict::Retry(None)),
        ("408 Request Timeout", Verdict::Retry(None)),
        ("410 Gone", Verdict::Gone),
        ("429 Too Many Requests", after(60)),
        ("429 Too Many Requests\r\nRetry-After: 7", after(7)),
        ("500 Internal Server Error", Verdict::Retry(None)),
        ("503 Service Unavailable\r\nRetry-After: 9", after(9)),
    ] {
        let outcome = send(&sender, &HttpServer::start(head, "").url, &message("hi"));
        assert_eq!(
            (outcome.verdict, Some(&*outcome.response)),
            (verdict, head.lines().next())
        );
    }
}

#[test]
fn redirects_are_not_followed() {
    let destination = HttpServer::start("200 OK", "");
    let server = HttpServer::start(&format!("302 Found\r\nLocation: {}", destination.url), "");

    let outcome = send(&sender(), &server.url, &message("hi"));
    assert_eq!(outcome.verdict, Verdict::Rejected);
    assert!(
        outcome
            .response
            .starts_with("302 Found: redirects are not followed")
    );
}

#[test]
fn credentials_are_sent_and_their_echoes_redacted() {
    let echo = "no\r\n\x1b %2Fhook%2Fs3cr3t-path s3cr3t-path s3cr3t-query p@ss YW5uOnBAc3M=";
    let server = HttpServer::start("403 Forbidden", echo);
    let url = server.url.replace("//", "//ann:p%40ss@") + "/hook/s3cr3t-path?key=s3cr3t-query";

    let outcome = send(&sender(), &url, &message("hi"));
    assert_eq!(outcome.response, "403 Forbidden: no *** *** *** *** ***");
    let request = server.request();
    assert_eq!(request.path, "/hook/s3cr3t-path?key=s3cr3t-query");
    assert_eq!(request.headers["authorization"], "Basic YW5uOnBAc3M=");
}

#[test]
fn loopback_is_blocked_in_every_spelling() {
    let sender = sender();
    let hosts = "localhost LOCALHOST. a.localhost 127.0.0.1 127.1 2130706433 0x7f000001 0177.0.0.1 \
        0 %31%32%37.0.0.1 [::1] [::] [::ffff:127.0.0.1] [::127.0.0.1] [64:ff9b::7f00:1] \
        [2002:7f00:1::] example.org@127.0.0.1";
    let urls = hosts
        .split_whitespace()
        .map(|host| format!("https://{host}/"));

    for url in urls.chain(["http://example.org/".to_owned()]) {
        let target = target(&url);
        assert!(
            sender
                .check_target(&target, &NO_PROVIDERS, Network::Public)
                .is_err(),
            "{url}"
        );
        assert_eq!(
            sender.check_target(&target, &NO_PROVIDERS, Network::Any),
            Ok(())
        );
        let outcome = sender.send(&target, &message("hi"), context(Network::Public));
        assert_eq!(outcome.verdict, Verdict::Rejected, "{url}");
    }
    assert_eq!(
        sender.check_target(
            &target("https://example.org/"),
            &NO_PROVIDERS,
            Network::Public
        ),
        Ok(())
    );
}

#[test]
fn resolver_blocks_private_addresses_even_with_a_pooled_connection() {
    let sender = sender();
    let address = https_server();
    let outcome = send(&sender, &format!("https://{address}"), &message("hi"));
    assert_eq!(outcome.response, "200 OK: fine");

    // The second lookup of the name is answered from the cache.
    let name = address.replace("127.0.0.1", "localhost");
    for host in [&address, &name, &name] {
        let endpoint = &PostUrl::parse(&format!("https://{host}")).expect("the URL is valid");
        let request = PostRequest {
            endpoint,
            headers: &[],
            body: Some(&[]),
            network: Network::Public,
            hops: 1,
            deadline: sender.http.deadline(),
        };
        let outcome = sender.http.post(&request).err().expect("the request fails");
        assert_eq!(outcome.verdict, Verdict::Rejected);
        assert!(outcome.response.contains("private address"));
    }
}

#[test]
fn untrusted_certificate_is_refused_without_quoting_the_url() {
    let url = format!("https://{}/s3cr3t", https_server());
    let outcome = send(&Sender::new(SenderConfig::default()), &url, &message("hi"));
    assert_eq!(outcome.verdict, Verdict::Retry(None));
    assert!(
        outcome.response.contains("SSL_CERT_FILE") && !outcome.response.contains("s3cr3t"),
        "{outcome:?}"
    );
}

#[test]
fn connections_are_reused_and_replaced_when_stale() {
    let connections = Arc::new(AtomicUsize::new(0));
    let counter = connections.clone();
    let address = listen(move |mut stream| {
        counter.fetch_add(1, Ordering::SeqCst);
        for _ in 0..3 {
            read_request(&mut stream)?;
            stream.write_all(response("200 OK", "fine").as_bytes())?;
        }
        read_request(&mut stream).map(drop)
    });

    let sender = sender();
    for _ in 0..6 {
        let outcome = send(&sender, &format!("http://{address}"), &message("hi"));
        assert_eq!(outcome.response, "200 OK: fine");
    }
    assert_eq!(connections.load(Ordering::SeqCst), 2);
}

#[test]
fn dripping_headers_time_out() {
    let address = listen(|stream| drip(stream, "HTTP/1.1 200 OK\r\nx-slow: "));
    let outcome = send(
        &sender_with(SHORT_TIMEOUT),
        &format!("http://{address}"),
        &message("hi"),
    );
    assert_eq!(
        outcome,
        SendOutcome::new(Verdict::Retry(None), "timed out after 300ms")
    );
}

#[test]
fn dripping_tls_handshake_times_out() {
    // The header of a handshake record of 16,191 bytes.
    let address = listen(|stream| drip(stream, "\x16\x03\x03??"));
    let sender = sender_with(SHORT_TIMEOUT);
    let outcome = send(&sender, &format!("https://{address}"), &message("hi"));
    assert_eq!(outcome.response, "timed out after 300ms");
}

#[test]
fn page_that_is_too_large_is_shortened_until_it_fits() {
    let mut page = alert(DeliveryReason::Opened);
    page.message = message(&format!("start {} error", "x".repeat(4000))).message;
    page.message.headers.set("click", &"y".repeat(2000));
    let address = listen(|mut stream| {
        loop {
            let body = read_request(&mut stream)?.body;
            let status = if body.len() > 1500 {
                "413 Too Large"
            } else {
                "200 OK"
            };
            let echo = String::from_utf8_lossy(&body).replace('x', "");
            stream.write_all(response(status, &echo).as_bytes())?;
        }
    });

    let url = format!("http://{address}");
    let push = format!("webpush:{url}#p256dh={P256DH}&auth={AUTH}");
    assert_eq!(send(&sender(), &push, &page).verdict, Verdict::Accepted);
    for target in [format!("slack:{url}"), url.clone()] {
        let outcome = send(&sender(), &target, &page);
        assert_eq!(outcome.verdict, Verdict::Accepted);
        assert!(outcome.response.contains("start […] error"), "{outcome:?}");
    }

    page.kind = OutboundKind::Message;
    assert_eq!(send(&sender(), &url, &page).verdict, Verdict::Rejected);
}

#[test]
fn dripping_and_endless_bodies_are_abandoned() {
    let head = "HTTP/1.1 200 OK\r\ncontent-length: 9999999999999\r\n\r\n";
    let dripping = listen(move |stream| drip(stream, head));
    let endless = listen(move |mut stream| {
        stream.write_all(head.as_bytes())?;
        loop {
            stream.write_all(&[b'x'; 4096])?;
        }
    });

    for address in [dripping, endless] {
        let outcome = send(&sender(), &format!("http://{address}"), &message("hi"));
        assert_eq!(outcome.verdict, Verdict::Accepted);
        assert!(outcome.response.len() <= 500);
    }
}

fn https_server() -> String {
    listen(|stream| {
        let mut stream = accept_tls(stream);
        loop {
            read_request(&mut stream)?;
            stream.write_all(response("200 OK", "fine").as_bytes())?;
        }
    })
}
