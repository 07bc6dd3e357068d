//! WebSockets: ntfy's receive-only endpoint, and the native protocol.

use hubbub_tests::{Encoding, Hub, Socket};
use serde_json::{Value, json};

const HANDSHAKE: [&str; 4] = [
    "Upgrade: websocket",
    "Connection: Upgrade",
    "Sec-WebSocket-Version: 13",
    "Sec-WebSocket-Key: dGhlIHNhbXBsZSBub25jZQ==",
];

// Opcodes (RFC 6455 §5.2).
const CONTINUATION: u8 = 0;
const TEXT: u8 = 1;
const BINARY: u8 = 2;
const CLOSE: u8 = 8;
const PING: u8 = 9;
const PONG: u8 = 10;

// Close codes (RFC 6455 §7.4.1).
const NORMAL_CLOSURE: u16 = 1000;
const INVALID_PAYLOAD: u16 = 1007;

/// Encodes a client frame with an all-zero mask.
fn frame(opcode: u8, payload: impl AsRef<[u8]>) -> Vec<u8> {
    let payload = payload.as_ref();
    let length = match payload.len() {
        length @ 0..=125 => vec![0x80 | length as u8],
        length => [vec![0x80 | 126], (length as u16).to_be_bytes().to_vec()].concat(),
    };
    [vec![0x80 | opcode], length, vec![0; 4], payload.into()].concat()
}

/// Reads a frame and returns its opcode and text.
fn read_frame(socket: &mut Socket) -> (u8, String) {
    let head = socket.bytes(2);
    let length = match head[1] {
        126 => usize::from(u16::from_be_bytes(
            socket.bytes(2).try_into().expect("two bytes"),
        )),
        127 => u64::from_be_bytes(socket.bytes(8).try_into().expect("eight bytes")) as usize,
        length => length.into(),
    };
    (
        head[0] & 0x0f,
        String::from_utf8(socket.bytes(length)).expect("text"),
    )
}

/// Reads a close frame, which must be the last data on the connection, and returns its code and
/// reason.
fn read_close_frame(socket: &mut Socket) -> (u16, String) {
    let rest = socket.read_to_end();
    let [0x88, length, high, low, reason @ ..] = &rest[..] else {
        panic!("{rest:?}")
    };
    assert_eq!(usize::from(*length), 2 + reason.len(), "{rest:?}");
    (
        u16::from_be_bytes([*high, *low]),
        String::from_utf8_lossy(reason).into_owned(),
    )
}

fn read_json(socket: &mut Socket) -> Value {
    let (opcode, text) = read_frame(socket);
    assert_eq!(opcode, TEXT, "{text}");
    serde_json::from_str(&text).expect("JSON")
}

#[test]
fn ntfy_websocket_sends_one_message_per_frame() {
    let hub = Hub::start();
    let mut socket = hub.stream("/ops/ws", &HANDSHAKE);
    assert_eq!(read_json(&mut socket)["event"], "open");
    hub.http("PUT /ops", &[], "x".repeat(300)).ok();
    assert_eq!(read_json(&mut socket)["message"], "x".repeat(300));
    socket.send(frame(PING, "there?"));
    assert_eq!(read_frame(&mut socket), (PONG, "there?".into()));
    socket.send(frame(CLOSE, 4000_u16.to_be_bytes()));
    assert_eq!(read_close_frame(&mut socket), (4000, String::new()));
}

#[test]
fn native_commands_work_over_websocket() {
    let hub = Hub::start();
    let mut socket = hub.stream("/v1/connect", &HANDSHAKE);
    let mut request = |command: Value| {
        socket.send(frame(TEXT, command.to_string()));
        read_json(&mut socket)
    };
    assert_eq!(
        request(json!({"op": "hello", "name": "ann", "ids": true, "id": 1}))["ok"]["name"],
        "ann"
    );
    assert_eq!(
        request(json!({"op": "subscribe", "channel": "ops", "id": 2}))["ok"]["channels"],
        json!(["ops"])
    );
    assert_eq!(
        request(json!({"op": "nonsense", "id": 3}))["error"]["code"],
        "bad-command"
    );
    assert_eq!(
        request(json!({"op": "publish", "channel": "dev", "data": "x", "id": 5}))["ok"]["seq"],
        1
    );
    socket.send(frame(TEXT, "ping"));
    assert_eq!(read_json(&mut socket)["error"]["code"], "bad-json");

    // A fragmented message with newlines between its JSON tokens.
    let mut first = frame(TEXT, "{\n\"op\":\"ping\",");
    first[0] = TEXT; // Clear the FIN bit.
    socket.send([first, frame(CONTINUATION, "\n\"id\":4}")].concat());
    // `re` is the `id` of the command that the reply belongs to.
    assert_eq!(read_json(&mut socket)["re"], 4);

    hub.client(Encoding::Text).call("publish ops hi").ok();
    let event = read_json(&mut socket);
    assert_eq!(
        (&event["data"], event["id"].is_string()),
        (&json!("hi"), true)
    );
    hub.client(Encoding::Text).call("msg ann psst").ok();
    assert_eq!(read_json(&mut socket)["data"], "psst");
    let whois = hub.client(Encoding::Text).call("whois ann");
    assert!(
        whois.lines().concat().contains("websocket"),
        "{:?}",
        whois.lines()
    );
}

#[test]
fn pipelined_frames_are_answered_before_the_close() {
    let hub = Hub::start();
    let mut socket = hub.stream("/v1/connect", &HANDSHAKE);
    let publish = |id| {
        frame(
            TEXT,
            json!({"op": "publish", "channel": "ops", "data": "x", "id": id}).to_string(),
        )
    };
    let frames = [
        publish(1),
        publish(2),
        frame(PING, "?"),
        publish(3),
        frame(TEXT, "x"),
        publish(4),
        frame(CLOSE, ""),
    ];
    socket.send(frames.concat());
    // The replies to the publishes wait for their commit.
    assert_eq!(read_frame(&mut socket), (PONG, "?".into()));
    let mut replies = [(); 5].map(|()| read_json(&mut socket));
    replies.sort_by_key(|reply| reply["re"].as_u64());
    assert_eq!(replies[0]["error"]["code"], "bad-json");
    let seqs = replies[1..].iter().map(|reply| reply["ok"]["seq"].clone());
    assert_eq!(Vec::from_iter(seqs), [1, 2, 3, 4]);
    assert_eq!(read_frame(&mut socket).0, CLOSE);
}

#[test]
fn blank_message_is_ignored() {
    let hub = Hub::start();
    let mut socket = hub.stream("/v1/connect", &HANDSHAKE);
    socket.send(
        [
            frame(TEXT, ""),
            frame(TEXT, " \r\n"),
            frame(TEXT, r#"{"op":"ping","id":1}"#),
        ]
        .concat(),
    );
    assert_eq!(read_json(&mut socket)["re"], 1);
}

#[test]
fn shutdown_sends_no_close_frame_to_ntfy_clients() {
    let hub = Hub::start();
    let mut socket = hub.stream("/ops/ws", &HANDSHAKE);
    assert_eq!(read_json(&mut socket)["event"], "open");
    hub.operator().send("shutdown");
    // The ntfy apps do not reconnect after a clean close.
    assert!(socket.read_to_end().is_empty());
}

#[test]
fn invalid_utf8_closes_websocket_after_earlier_commands() {
    let hub = Hub::start();
    let mut native = hub.stream("/v1/connect", &HANDSHAKE);
    native.send(
        [
            frame(TEXT, r#"{"op":"ping","id":1}"#),
            frame(TEXT, b"\xc0 "),
        ]
        .concat(),
    );
    assert_eq!(read_json(&mut native)["re"], 1);
    assert_eq!(read_close_frame(&mut native).0, INVALID_PAYLOAD);

    let mut ntfy = hub.stream("/ops/ws", &HANDSHAKE);
    assert_eq!(read_json(&mut ntfy)["event"], "open");
    ntfy.send(frame(TEXT, b"\xc0 "));
    assert_eq!(read_close_frame(&mut ntfy).0, INVALID_PAYLOAD);
}

#[test]
fn server_closes_websocket_with_close_frame() {
    let hub = Hub::start();
    let connect = |name: &str| {
        let mut socket = hub.stream("/v1/connect", &HANDSHAKE);
        socket.send(frame(
            TEXT,
            json!({"op": "hello", "name": name, "id": 1}).to_string(),
        ));
        assert_eq!(read_json(&mut socket)["ok"]["name"], name);
        socket
    };

    let mut closed_by_client = connect("ann");
    closed_by_client.send(frame(TEXT, r#"{"op":"close","id":2}"#));
    assert_eq!(read_json(&mut closed_by_client)["re"], 2);
    assert_eq!(
        read_close_frame(&mut closed_by_client),
        (NORMAL_CLOSURE, String::new())
    );

    // With `poll=1`, the server closes the connection after sending the stored messages.
    let mut poll = hub.stream("/ops/ws?poll=1", &HANDSHAKE);
    assert_eq!(read_close_frame(&mut poll).0, NORMAL_CLOSURE);

    // The server closes an MQTT connection whose first packet is a PINGREQ instead of a CONNECT.
    let mut mqtt = hub.stream("/mqtt", &HANDSHAKE);
    mqtt.send(frame(BINARY, [0xc0, 0]));
    read_close_frame(&mut mqtt);

    let mut closed_by_server = connect("bob");
    hub.operator().send("shutdown");
    // A close frame with the code 1001 (Going Away) and the reason "draining".
    assert!(
        closed_by_server
            .read_to_end()
            .ends_with(b"\x88\x0a\x03\xe9draining")
    );
}

#[test]
fn handshake_without_upgrade_header_blames_the_proxy() {
    let hub = Hub::start();
    for request_line in ["GET /v1/connect", "GET /ops/ws"] {
        let response = hub.http(request_line, &HANDSHAKE[2..], "");
        assert_eq!(response.code(), 40016);
        assert!(response.body.contains("a proxy does not forward"));
        assert!(!hub.http(request_line, &[], "").body.contains("proxy"));
    }
}

#[test]
fn commands_before_reset_are_processed() {
    let hub = Hub::start();
    let mut subscriber = hub.client(Encoding::Json);
    subscriber.call("subscribe ops").ok();
    let publish = json!({"op": "publish", "channel": "ops", "data": "x".repeat(4_000), "id": 1});
    // The frames take more than one read.
    let frames = frame(TEXT, publish.to_string()).repeat(20);
    hub.send_and_reset(hub.stream("/v1/connect", &HANDSHAKE), frames);
    for _ in 0..20 {
        subscriber.message();
    }
}
