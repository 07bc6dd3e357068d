//! HTTP/1.1 framing, persistent connections, `HEAD` and content codings.
//!
//! A *poll* (`?poll=1`) is a stream that returns the stored messages and then ends.

use hubbub_tests::client::http::{self, head, request_on};
use hubbub_tests::{Encoding, Hub, Socket};
use std::io::Read;

#[test]
fn ambiguous_request_is_rejected_and_closes_connection() {
    let hub = Hub::start();
    for headers in [
        "Content-Length: 0",
        "Host: localhost\r\nHost: other",
        "Host: localhost\r\nContent-Length: 3\r\nContent-Length: 4",
        "Host: localhost\r\nContent-Length: +3",
        "Host: localhost\r\nTransfer-Encoding: gzip, chunked",
        "Host: localhost\r\nTransfer-Encoding: chunked\r\nTransfer-Encoding: chunked",
    ] {
        let mut socket = hub.socket();
        socket.send(format!("POST /ops HTTP/1.1\r\n{headers}\r\n\r\n0\r\n\r\n"));
        assert_eq!(http::read(&mut socket).status, 400, "{headers}");
        assert_eq!(socket.line(), None, "{headers}");
    }
    assert_eq!(hub.stat("messages_in"), 0);

    // Request smuggling: a proxy that trusts `Content-Length` sees the second request as part of
    // the first one's body.
    let mut socket = hub.socket();
    let smuggled = "0\r\n\r\nGET /v1/health HTTP/1.1\r\nHost: localhost\r\n\r\n";
    let headers = format!(
        "Host: localhost\r\nContent-Length: {}\r\nTransfer-Encoding: chunked",
        smuggled.len()
    );
    socket.send(format!("POST /ops HTTP/1.1\r\n{headers}\r\n\r\n{smuggled}"));
    http::read(&mut socket);
    assert_eq!(socket.line(), None);
}

#[test]
fn streams_are_chunked_except_in_http_1_0() {
    let hub = Hub::start();
    hub.http("POST /ops", &[], "one").ok();
    let poll = |version: &str| {
        let mut socket = hub.socket();
        socket.send(format!(
            "GET /ops/raw?poll=1 HTTP/{version}\r\nHost: localhost\r\nConnection: close\r\n\r\n"
        ));
        String::from_utf8(socket.read_to_end()).expect("text")
    };
    assert!(
        poll("1.1").ends_with("\r\n\r\n4\r\none\n\r\n0\r\n\r\n"),
        "{}",
        poll("1.1")
    );
    assert!(poll("1.0").ends_with("\r\n\r\none\n"), "{}", poll("1.0"));
}

/// Reads a chunked response, and leaves the connection usable.
fn read_chunked(socket: &mut Socket) -> String {
    let head: Vec<_> = std::iter::repeat_with(|| socket.expect_line())
        .take_while(|line| line != "\r")
        .collect();
    assert!(
        head[0].contains("200 OK") && !head.concat().contains("close"),
        "{head:?}"
    );
    let mut body = Vec::new();
    loop {
        let size =
            usize::from_str_radix(socket.expect_line().trim(), 16).expect("the size of a chunk");
        body.extend(&socket.bytes(size + 2)[..size]);
        if size == 0 {
            return String::from_utf8(body).expect("text");
        }
    }
}

#[test]
fn polls_and_downloads_keep_connection_alive() {
    let hub = Hub::start();
    let text = "t".repeat(30_000);
    let content = "c".repeat(600_000);
    let published = hub.http("PUT /files", &[], &content).ok();
    let name = published["attachment"]["url"]
        .as_str()
        .expect("a url")
        .rsplit('/')
        .next()
        .expect("a name");
    // Publish more than a stream's buffers can hold.
    for _ in 0..20 {
        hub.http("POST /ops", &[], &text).ok();
    }

    // The second round simulates a proxy.
    let mut socket = hub.socket();
    for (round, header) in ["Accept: */*", "X-Forwarded-For: 127.0.0.2"]
        .into_iter()
        .enumerate()
    {
        let get =
            |path: &str| format!("GET {path} HTTP/1.1\r\nHost: localhost\r\n{header}\r\n\r\n");
        let paths = [
            "/ops/raw?poll=1",
            &format!("/file/{name}"),
            "/none/json?poll=1",
            "/file/none",
            "/v1/ping",
        ];
        socket.send(paths.map(get).concat());
        assert!(read_chunked(&mut socket) == format!("{text}\n").repeat(20 + round));
        assert!(http::read(&mut socket).body == content);
        assert_eq!(read_chunked(&mut socket), "");
        assert_eq!([0; 2].map(|_| http::read(&mut socket).status), [404, 200]);

        // The poll must not leave a subscription behind.
        assert_eq!(
            request_on(&mut socket, "POST /ops", &[header], &text).ok()["message"],
            text
        );
    }
}

#[test]
fn pipelined_responses_do_not_wait_for_incomplete_request() {
    let hub = Hub::start();
    let post = |n: usize| {
        format!("POST /ops HTTP/1.1\r\nHost: localhost\r\nContent-Length: 3\r\n\r\n{n:03}")
    };
    let upgrade = "GET /ops/ws HTTP/1.1\r\nHost: localhost\r\nUpgrade: websocket\r\n\
         Sec-WebSocket-Key: a\r\n\r\n";
    for (trailing_input, status) in [
        ("POST /ops HT", None),
        (upgrade, Some(101)),
        ("\0\r\n\r\n", Some(400)),
    ] {
        let mut socket = hub.socket();
        socket.send((0..300).map(post).collect::<String>() + trailing_input);
        for n in 0..300 {
            assert_eq!(http::read(&mut socket).ok()["message"], format!("{n:03}"));
        }
        assert_eq!(status.map(|_| http::read(&mut socket).status), status);
    }
}

#[test]
fn half_closed_client_receives_response() {
    let hub = Hub::with(["--keep", "ops=1d"]);
    let mut socket = hub.socket();
    socket.send("POST /ops HTTP/1.1\r\nHost: localhost\r\nContent-Length: 2\r\n\r\nhi");
    socket.shutdown_write();
    assert_eq!(http::read(&mut socket).ok()["message"], "hi");
    assert_eq!(socket.line(), None);
}

#[test]
fn truncated_body_is_not_published() {
    let hub = Hub::start();
    for framing in [
        "Content-Length: 9\r\n\r\nhi",
        "Transfer-Encoding: chunked\r\n\r\n2\r\nhi\r\n",
    ] {
        let mut socket = hub.socket();
        socket.send(format!(
            "POST /ops HTTP/1.1\r\nHost: localhost\r\n{framing}"
        ));
        socket.shutdown_write();
        socket.read_to_end();
    }
    assert_eq!(hub.stat("messages_in"), 0);
}

#[test]
fn unescaped_url_is_accepted() {
    let hub = Hub::start();
    let mut socket = hub.socket();
    for _ in 0..2 {
        let published =
            request_on(&mut socket, r#"POST /ops.a?title="Tür"<#1>"#, &[], "<\"#>").ok();
        assert_eq!(
            [&published["title"], &published["message"]],
            [r#""Tür"<#1>"#, "<\"#>"]
        );
    }
    assert_eq!(
        hub.stream("/ops.>/raw?poll=1", &[])
            .read_lines_to_end()
            .len(),
        2
    );
}

#[test]
fn head_mirrors_get_without_side_effects() {
    let hub = Hub::start();
    let mut socket = hub.socket();
    for path in [
        "/",
        "/v1/health",
        "/v1/ping",
        "/openapi.json",
        "/metrics",
        "/ops/json",
        "/ops/auth",
    ] {
        assert_eq!(
            request_on(&mut hub.socket(), &format!("HEAD {path}"), &[], "").status,
            200,
            "{path}"
        );
    }
    for path in ["/ops/publish", "/v1/publish?channel=ops&data=x"] {
        let response = request_on(&mut socket, &format!("HEAD {path}"), &[], "");
        assert!(
            response.status == 405 && response.head.contains("Allow: POST"),
            "{response:?}"
        );
    }
    request_on(&mut socket, "GET /v1/health", &[], "").ok();
    assert_eq!(hub.stat("messages_in"), 0);
}

#[test]
fn api_prefix_is_not_treated_as_channel() {
    assert_eq!(Hub::start().http("POST /v1", &[], "hi").status, 404);
}

#[test]
fn web_client_is_gzipped_when_accepted() {
    let hub = Hub::start();
    let plain = hub.http(
        "GET /static/hubbub.css",
        &["Accept-Encoding: gzip;q=0, identity"],
        "",
    );
    let mut socket = hub.socket();
    let headers = "Host: localhost\r\nAccept-Encoding: br, gzip\r\nConnection: close";
    socket.send(format!(
        "GET /static/hubbub.css HTTP/1.1\r\n{headers}\r\n\r\n"
    ));
    assert!(head(&mut socket).contains("Content-Encoding: gzip"));

    let compressed = socket.read_to_end();
    let mut text = String::new();
    flate2::read::GzDecoder::new(&compressed[..])
        .read_to_string(&mut text)
        .expect("gzip");
    assert!(text == plain.body && compressed.len() < text.len() / 2);
}

#[test]
fn client_list_includes_streams_but_not_idle_connections() {
    let hub = Hub::start();
    let mut idle = hub.socket();
    request_on(&mut idle, "GET /v1/health", &[], "").ok();
    let _stream = hub.stream("/ops/json", &[]);

    let listed = hub.client(Encoding::Json).call("clients").json().clone();
    let mut encodings: Vec<_> = listed["clients"]
        .as_array()
        .expect("a list")
        .iter()
        .map(|row| row["encoding"].as_str().expect("a name"))
        .collect();
    encodings.sort_unstable();
    encodings.dedup();
    assert_eq!(encodings, ["json", "json-stream"]);
}

#[test]
fn abandoned_polls_leak_no_clients() {
    let hub = Hub::start();
    let mut publisher = hub.socket();
    for _ in 0..40 {
        request_on(&mut publisher, "POST /ops", &[], "x".repeat(30_000)).ok();
        let poll = hub.stream("/ops/json?poll=1", &[]);
        poll.shrink_receive_buffer();
        poll.reset();
    }
    hubbub_tests::wait::until("the polling clients to be removed", || {
        let listed = request_on(&mut publisher, "GET /v1/clients", &[], "").body;
        (!listed.contains("json-stream")).then_some(())
    });
}

#[test]
fn unread_stream_is_closed_as_slow_consumer() {
    let hub = Hub::with(["--stall-timeout", "1s"]);
    let stream = hub.stream("/ops/json", &[]);
    stream.shrink_receive_buffer();
    let mut publisher = hub.socket();
    hubbub_tests::wait::until("the stream to be closed", || {
        for _ in 0..10 {
            request_on(&mut publisher, "POST /ops", &[], "x".repeat(30_000)).ok();
        }
        (hub.stat("slow_consumers") == 1).then_some(())
    });
}

#[test]
fn pipelined_requests_before_reset_are_processed() {
    let hub = Hub::with(["--keep", "ops=1d"]);
    let mut subscriber = hub.client(Encoding::Json);
    subscriber.call("subscribe ops").ok();
    let request = "POST /ops HTTP/1.1\r\nHost: localhost\r\nContent-Length: 2\r\n\r\nhi";
    hub.send_and_reset(hub.socket(), request.repeat(5));
    for _ in 0..5 {
        subscriber.message();
    }
}
