//! ntfy's API: streams and attachments.

use super::{AUDIT_DELAY, Spawner, Tokens, string};
use crate::ledger::{Promise, find_tag, tag};
use crate::worker::{Role, Worker};
use hubbub_tests::Socket;
use hubbub_tests::client::http::{self, Response};
use serde_json::Value;
use std::time::Duration;

const WEBSOCKET_HEADERS: &str = "Upgrade: websocket\r\nConnection: Upgrade\r\n\
    Sec-WebSocket-Version: 13\r\nSec-WebSocket-Key: dGhlIHNhbXBsZSBub25jZQ==\r\n";

const ATTACHMENT_BYTES: usize = 16_000;

pub(super) fn start(spawner: &mut Spawner<'_>) {
    let mut since = "all".to_owned();
    spawner.spawn("subscribe: SSE", Role::Consumer, move |worker, tokens| {
        resume_event_stream(worker, tokens, &mut since);
    });
    for (name, path, headers) in [
        ("subscribe: ntfy JSON", "/news.eu/json", ""),
        (
            "subscribe: ntfy WebSocket",
            "/news.us/ws",
            WEBSOCKET_HEADERS,
        ),
    ] {
        spawner.spawn(name, Role::Producer, move |worker, tokens| {
            let mut socket = open_stream(worker, path, &tokens.ann, headers);
            while worker.in_session() {
                if find_tag(&String::from_utf8_lossy(&socket.bytes(512))).is_some() {
                    worker.progress();
                }
            }
        });
    }
    spawner.spawn("attachments: upload", Role::Producer, upload);
    spawner.spawn("attachments: download", Role::Consumer, download);
}

/// Sends a request such as `GET /path` with a bearer token.
pub(super) fn request(socket: &mut Socket, request: &str, token: &str, body: &str) -> Response {
    let authorization = format!("Authorization: Bearer {token}");
    http::request_on(socket, request, &[&authorization], body)
}

fn open_stream(worker: &Worker, path: &str, token: &str, headers: &str) -> Socket {
    let mut socket = Socket::connect(worker.addrs().client);
    socket.send(format!(
        "GET {path} HTTP/1.1\r\nHost: localhost\r\nAuthorization: Bearer {token}\r\n{headers}\r\n"
    ));
    let head = http::head(&mut socket);
    assert!(
        head.starts_with("HTTP/1.1 200 ") || head.starts_with("HTTP/1.1 101 "),
        "{path}: {head}"
    );
    socket
}

/// Receives durable messages after the last one of the previous session.
fn resume_event_stream(worker: &mut Worker, tokens: &Tokens, since: &mut String) {
    let path = format!("/durable.orders.*/sse?since={since}");
    let mut socket = open_stream(worker, &path, &tokens.ann, "");
    while worker.in_session() {
        let Some(line) = socket.line_within(Duration::from_secs(1)) else {
            continue;
        };
        let line = line.expect("the event stream ended");
        if let (Some(data), Some(id)) = (line.strip_prefix("data: "), find_tag(&line)) {
            let event: Value = serde_json::from_str(data).expect("events are JSON");
            worker.ledger().arrive(id, Promise::DurableEventStream);
            *since = string(&event["id"]).to_owned();
            worker.progress();
        }
    }
}

fn attachment_content(id: u64) -> String {
    tag(id).chars().cycle().take(ATTACHMENT_BYTES).collect()
}

fn upload(worker: &mut Worker, tokens: &Tokens) {
    let mut socket = Socket::connect(worker.addrs().client);
    while worker.pause(2_000) {
        let id = worker.ledger().begin(&[Promise::Attachment], None);
        let content = attachment_content(id);
        let put = "PUT /logs?filename=build.log";
        let reply = request(&mut socket, put, &tokens.ann, &content).ok();
        let url = string(&reply["attachment"]["url"]);
        let path = &url[url.find("/file/").expect("unexpected attachment URL")..];
        worker.ledger().acknowledge(id, path);
        worker.progress();
    }
}

fn download(worker: &mut Worker, tokens: &Tokens) {
    worker.pause(3_000);
    let mut socket = Socket::connect(worker.addrs().client);
    for (id, path) in worker.ledger().awaiting(Promise::Attachment, AUDIT_DELAY) {
        let response = request(&mut socket, &format!("GET {path}"), &tokens.ann, "");
        if response.body == attachment_content(id) {
            worker.ledger().arrive(id, Promise::Attachment);
            worker.progress();
        }
    }
}
