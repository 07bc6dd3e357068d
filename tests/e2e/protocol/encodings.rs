//! Tests of the three encodings (text, JSON lines and frames), which share one port: detection, the
//! greeting, line endings, fragmentation, size limits and invalid input.

use hubbub_tests::client::codec::frame;
use hubbub_tests::{Client, Encoding, Hub, Socket, in_every_encoding};
use serde_json::{Value, json};
use std::time::Duration;

in_every_encoding!(
    encoding_is_detected_from_first_byte,
    fragmented_input_is_reassembled,
    pipelined_commands_get_replies_in_order,
    commands_before_eof_are_processed,
    commands_before_reset_are_processed,
    quit_waits_for_earlier_replies,
    command_is_accepted_up_to_size_limit,
    invalid_utf8_is_rejected_without_disconnect,
);

fn encoding_is_detected_from_first_byte(encoding: Encoding) {
    let hub = Hub::start();
    assert_eq!(hub.client(encoding).whoami("encoding"), encoding.as_str());
}

/// Encodes `commands` as a client of `encoding` would send them.
fn encode_commands(encoding: Encoding, commands: &[&str]) -> Vec<u8> {
    let mut out = Vec::new();
    for (id, line) in commands.iter().enumerate() {
        let mut object = hubbub_tests::client::codec::to_object(line);
        object["id"] = json!(id);
        match encoding {
            Encoding::Text => out.extend(format!("{line}\r\n").bytes()),
            Encoding::Json => out.extend(format!("{object}\r\n").bytes()),
            Encoding::Frame => out.extend(frame(object.to_string().as_bytes())),
        }
    }
    out
}

/// Reads every line or frame until the server closes the connection, omitting the greeting.
fn read_to_end(encoding: Encoding, socket: &mut Socket) -> Vec<String> {
    match encoding {
        Encoding::Text | Encoding::Json => {
            let mut lines = socket.read_lines_to_end();
            lines.retain(|line| !line.starts_with("* welcome to "));
            lines
        }
        Encoding::Frame => std::iter::from_fn(|| socket.frame())
            .map(|body| String::from_utf8(body).unwrap())
            .collect(),
    }
}

const CONVERSATION: &[&str] = &[
    "ping",
    "name bob",
    "sub ops",
    "pub ops grüße 日本",
    "xyzzy",
    "close",
];

/// Removes the IDs and timestamps, which differ between runs, and sorts the lines, because a
/// published message may arrive before or after the reply to `publish`.
fn normalize(output: Vec<String>) -> Vec<String> {
    let mut lines: Vec<String> = output
        .into_iter()
        .map(|line| match serde_json::from_str::<Value>(&line) {
            Ok(mut object) => {
                for key in ["at", "origin"] {
                    object.as_object_mut().unwrap().remove(key);
                }
                if let Some(ok) = object.get_mut("ok").and_then(Value::as_object_mut) {
                    ok.retain(|key, _| !["server_time", "origin", "id"].contains(&key.as_str()));
                }
                object.to_string()
            }
            Err(_) => line,
        })
        .collect();
    lines.sort();
    lines
}

fn run_conversation(encoding: Encoding, chunk_size: usize) -> Vec<String> {
    let hub = Hub::start();
    let mut socket = hub.socket();
    for chunk in encode_commands(encoding, CONVERSATION).chunks(chunk_size) {
        socket.send(chunk);
    }
    normalize(read_to_end(encoding, &mut socket))
}

fn fragmented_input_is_reassembled(encoding: Encoding) {
    let unfragmented = run_conversation(encoding, usize::MAX);
    assert!(unfragmented.len() >= CONVERSATION.len(), "{unfragmented:?}");
    assert_eq!(run_conversation(encoding, 1), unfragmented);
    assert_eq!(run_conversation(encoding, 7), unfragmented);
}

fn pipelined_commands_get_replies_in_order(encoding: Encoding) {
    let hub = Hub::start();
    let mut client = hub.client(encoding);
    for n in 0..2_000 {
        client.send(&format!("reverse {n}!"));
    }
    for n in 0..2_000 {
        let reversed: String = format!("{n}!").chars().rev().collect();
        assert_eq!(client.reply("reverse").ok(), reversed);
    }
}

fn commands_before_eof_are_processed(encoding: Encoding) {
    let hub = Hub::start();
    let mut other = hub.named(Encoding::Json, "other");
    other.call("subscribe ops").ok();
    let mut socket = hub.socket();
    socket.send(encode_commands(encoding, &["ping", "pub ops last", "ping"]));
    socket.shutdown_write();
    assert_eq!(read_to_end(encoding, &mut socket).len(), 3);
    assert_eq!(other.event().get("data"), "last");
    let reply = other.call("clients closed");
    assert_eq!(reply.json()["clients"][0]["reason"], "closed by client");
}

fn commands_before_reset_are_processed(encoding: Encoding) {
    let hub = Hub::with(["--keep", "a=1d", "--keep", "b=1d"]);
    let mut other = hub.named(Encoding::Json, "other");
    other.call("subscribe a b").ok();
    // The script takes more than one read.
    let [a, b] = ["a", "b"].map(|channel| format!("pub {channel} {}", "x".repeat(4_000)));
    let mut script = vec!["ping"];
    script.extend([a.as_str(), b.as_str()].repeat(10));
    hub.send_and_reset(hub.socket(), encode_commands(encoding, &script));
    for _ in 0..20 {
        other.message();
    }
}

#[test]
fn kick_stops_commands_of_reset_connection() {
    let hub = Hub::start();
    let mut operator = hub.client(Encoding::Json);
    operator.call(&format!("login {}", hub.token())).ok();
    operator.call("subscribe ops chat").ok();
    // While the test holds this lock, the script waits for the commit of its first message.
    let database = hub.ready()["database"].as_str().unwrap();
    let write_lock = std::fs::File::open(format!("{database}.lock")).unwrap();
    write_lock.lock().unwrap();

    let mut socket = hub.socket();
    hub.process().pause();
    socket.send("name cron\npublish chat first\npublish ops never\n");
    socket.reset();
    hub.process().resume();
    assert_eq!(operator.message().get("data"), "first");
    operator.call("kick cron").ok();

    write_lock.unlock().unwrap();
    operator.call("publish ops marker").ok();
    assert_eq!(operator.message().get("data"), "marker");
}

fn quit_waits_for_earlier_replies(encoding: Encoding) {
    let hub = Hub::with(["--keep", "ops=1d"]);
    let mut provider = hub.client(Encoding::Json);
    provider.call("serve job").ok();
    let mut socket = hub.socket();
    let script = ["pub ops hello", "request job 1", "quit"];
    socket.send(encode_commands(encoding, &script));
    let id = provider.event().get("request_id").clone();
    provider
        .call_json(json!({"op": "respond", "request_id": id, "data": 1}))
        .ok();

    let replies = read_to_end(encoding, &mut socket);
    assert_eq!(replies.len(), 3, "{replies:?}");
    let last = replies[2].as_str();
    assert!(
        matches!(last, "ok bye" | r#"{"re":2,"ok":{"summary":"bye"}}"#),
        "{replies:?}"
    );
}

#[test]
fn json_lines_have_no_other_line_breaks() {
    const BREAKS: [char; 4] = ['\r', '\u{85}', '\u{2028}', '\u{2029}'];
    let hub = Hub::start();
    let mut native = hub.socket();
    native.send(encode_commands(Encoding::Json, &["subscribe ops"]));
    native.expect_line();
    let mut streams = ["json", "sse"].map(|kind| hub.stream(&format!("/ops/{kind}"), &[]));

    let text = "§ a\u{85}b\u{2028}c\u{2029}—";
    // A long payload is forwarded without a copy.
    let payloads = [json!(text), json!(text.repeat(5_000)), json!([text])];
    let mut writer = hub.socket();
    for data in &payloads {
        let data = data.to_string().replace('[', "[\r");
        let headers = json!({"title": text});
        writer.send(format!(
            "{{\"op\":\"publish\",\"channel\":\"ops\",\"headers\":{headers},\"data\":{data}}}\n"
        ));
    }
    let next_message = |socket: &mut Socket| loop {
        let line = socket.expect_line();
        assert!(!line.contains(BREAKS), "{line:?}");
        if line.contains("title") {
            break serde_json::from_str::<Value>(line.trim_start_matches("data: ")).unwrap();
        }
    };

    for data in &payloads {
        let message = next_message(&mut native);
        assert_eq!(message["data"], *data);
        assert_eq!(message["headers"]["title"], text);
        for stream in &mut streams {
            assert_eq!(next_message(stream)["title"], text);
        }
    }
    native.send(encode_commands(Encoding::Json, &["history ops 1"]));
    let history = next_message(&mut native);
    assert_eq!(history["ok"]["messages"][0]["data"], payloads[2]);
}

fn command_is_accepted_up_to_size_limit(encoding: Encoding) {
    let hub = Hub::with(["--max-line", "300", "--max-frame", "400"]);
    let limit = if encoding == Encoding::Text { 300 } else { 400 };
    let command_of_length = |length: usize| {
        let start = if encoding == Encoding::Text {
            "reverse "
        } else {
            r#"{"op":"reverse","id":1,"text":""#
        };
        let end = if encoding == Encoding::Text {
            ""
        } else {
            "\"}"
        };
        let command = format!(
            "{start}{}{end}",
            "x".repeat(length - start.len() - end.len())
        );
        match encoding {
            Encoding::Frame => frame(command.as_bytes()),
            _ => format!("{command}\r\n").into_bytes(),
        }
    };

    let mut client = hub.client(encoding);
    client.call("ping").ok();
    let bytes = command_of_length(limit);
    client.socket().send(bytes);
    assert!(
        client
            .reply("a command at the limit")
            .lines()
            .last()
            .unwrap()
            .starts_with("ok")
    );

    let bytes = command_of_length(limit + 1);
    client.socket().send(bytes);
    let reason = client.expect_close("too-large");
    assert!(
        reason.contains(&limit.to_string()),
        "{reason:?} does not mention the limit {limit}"
    );
}

fn invalid_utf8_is_rejected_without_disconnect(encoding: Encoding) {
    let hub = Hub::start();
    let mut client = hub.client(encoding);
    client.call("ping").ok();
    for bad in [
        &b"\xff\xfe"[..],
        b"\xc0\xaf",
        b"\xed\xa0\x80",
        b"\xf4\x90\x80\x80",
        b"\xe6\x97",
    ] {
        let command = match encoding {
            Encoding::Text => [b"publish ops ", bad, b"\n"].concat(),
            Encoding::Json => [
                br#"{"op":"publish","id":1,"channel":"ops","data":""#,
                bad,
                b"\"}\n",
            ]
            .concat(),
            Encoding::Frame => frame(&[br#"{"op":"ping","x":""#, bad, b"\"}"].concat()),
        };
        client.socket().send(command);
        assert_eq!(client.reply("bad UTF-8").code(), "not-utf8", "{bad:?}");
        client.call("ping").ok();
    }
}

/// Browsers and connection pools open connections that stay idle for a while. The server must not
/// send the text greeting on such a connection, because a client that uses frames would misread it
/// as a length prefix.
#[test]
fn nothing_is_sent_before_encoding_is_detected() {
    let hub = Hub::start();
    let mut sockets = [hub.socket(), hub.socket(), hub.socket()];
    for socket in &mut sockets {
        assert_eq!(socket.line_within(Duration::from_millis(400)), None);
    }

    let [mut text, mut json, mut framed] = sockets;
    text.send("ping\n");
    assert_eq!(text.expect_line(), "ok pong");
    let greeting = text.expect_line();
    assert!(
        greeting.starts_with("* welcome to ") && greeting.contains("anon-"),
        "{greeting}"
    );
    text.send("name ann\n");
    assert_eq!(text.expect_line(), "ok name ann");

    json.send("{\"op\":\"ping\",\"id\":\"late\"}\n");
    assert!(
        json.expect_line()
            .starts_with(r#"{"re":"late","ok":{"pong":true"#)
    );

    framed.send(frame(br#"{"op":"ping","id":1}"#));
    assert!(framed.frame().unwrap().starts_with(br#"{"re":1,"#));
}

#[test]
fn blank_line_triggers_greeting() {
    let hub = Hub::start();
    let mut socket = hub.socket();
    socket.send("\n");
    assert!(socket.expect_line().starts_with("* welcome to "));
}

#[test]
fn every_first_byte_gets_reply_in_detected_encoding() {
    let hub = Hub::start();
    // Skip notices, because the server sends its greeting if the client pauses after leading
    // whitespace.
    let next_reply = |socket: &mut hubbub_tests::Socket| {
        std::iter::repeat_with(|| socket.expect_line())
            .find(|line| !line.starts_with("* "))
            .unwrap()
    };
    for byte in 0..=255u8 {
        let mut socket = hub.socket();
        match byte {
            0..=8 => {
                // These bytes start a frame's length prefix. If `byte` is 0, the frame is one byte
                // long and complete. Otherwise, its length exceeds the limit.
                socket.send([byte, 0, 0, 1, b'x']);
                let body = socket
                    .frame()
                    .unwrap_or_else(|| panic!("no reply to first byte {byte}"));
                let reply = String::from_utf8(body).unwrap();
                let code = if byte == 0 { "bad-json" } else { "too-large" };
                assert!(reply.contains(code), "{byte}: {reply}");
            }
            0x10 => {
                // An MQTT CONNECT with protocol version 9, which the server rejects in its CONNACK.
                socket.send(b"\x10\x07\0\x04MQTT\x09");
                assert_eq!(
                    socket.read_to_end(),
                    [0x20, 2, 0, 1],
                    "MQTT has no version 9"
                );
            }
            b'{' => {
                socket.send("{\n");
                assert!(
                    socket
                        .expect_line()
                        .starts_with(r#"{"re":null,"error":{"code":"bad-json""#)
                );
            }
            b'\n' | b' ' | b'\t' => {
                socket.send([byte]);
                socket.send("ping\n");
                assert_eq!(next_reply(&mut socket), "ok pong");
            }
            _ => {
                // Most of these bytes are an invalid command. Some, such as a form feed, count as
                // whitespace and get no reply, so also send an unknown command.
                socket.send([byte, b'\n']);
                socket.send("xyzzy\n");
                let line = next_reply(&mut socket);
                assert!(line.starts_with("error "), "{byte}: {line}");
            }
        }
    }
}

#[test]
fn crlf_and_blank_lines_are_tolerated() {
    let hub = Hub::start();
    let mut text = hub.socket();
    text.send("\r\n\n  \nping\r\nreverse abc\nname bob\r\n\n");
    let mut next_reply =
        || std::iter::repeat_with(|| text.expect_line()).find(|line| !line.starts_with("* "));
    assert_eq!(
        [next_reply(), next_reply(), next_reply()].map(Option::unwrap),
        ["ok pong", "ok cba", "ok name bob"]
    );

    let mut json = hub.socket();
    json.send("{\"op\":\"ping\",\"id\":1}\r\n\r\n\n \n{\"op\":\"ping\",\"id\":2}\n");
    assert!(json.expect_line().starts_with(r#"{"re":1,"#));
    assert!(json.expect_line().starts_with(r#"{"re":2,"#));
}

#[test]
fn frame_length_is_checked_before_allocation() {
    let hub = Hub::start();
    for length in [1u32 << 20 | 1, 1 << 31, u32::MAX] {
        let mut client = hub.client(Encoding::Frame);
        client.call("ping").ok();
        let before = hub.process().rss();
        client.socket().send(length.to_be_bytes());
        let reason = client.expect_close("too-large");
        assert!(reason.contains("1048576"), "{reason}");
        let rss_growth = hub.process().rss().saturating_sub(before);
        assert!(
            rss_growth < 1 << 20,
            "the length prefix alone allocated {rss_growth} bytes"
        );
    }

    let mut client = hub.client(Encoding::Frame);
    client.call("ping").ok();
    client.socket().send(frame(b""));
    assert_eq!(client.reply("an empty frame").code(), "bad-json");
    client.call("ping").ok();
}

#[test]
fn text_encoding_escapes_control_characters() {
    let hub = Hub::start();
    let mut reader = hub.named(Encoding::Text, "reader");
    let mut writer = hub.named(Encoding::Json, "writer");
    reader.call("subscribe >").ok();
    let control_chars: Vec<char> = (0..0x20)
        .chain(0x7f..0xa0)
        .chain([0x200e, 0x200f, 0x2028, 0x2029])
        .chain(0x202a..=0x202e)
        .chain(0x2066..=0x2069)
        .filter_map(char::from_u32)
        .collect();
    let payload: String = control_chars.iter().collect();

    let send = |client: &mut Client, object: Value| client.call_json(object).ok().to_owned();
    send(
        &mut writer,
        json!({"op": "publish", "channel": "ops", "data": payload}),
    );
    send(
        &mut writer,
        json!({"op": "publish", "channel": "ops", "data": {"a": [payload], (&*payload): 1}}),
    );
    send(
        &mut writer,
        json!({"op": "msg", "to": "reader", "data": payload}),
    );
    send(
        &mut writer,
        json!({"op": "create", "channel": "topical", "topic": payload}),
    );
    send(&mut writer, json!({"op": "welcome", "text": payload}));
    send(
        &mut writer,
        json!({"op": "serve", "service": "odd", "description": payload}),
    );
    send(&mut writer, json!({"op": "hello", "client": payload}));

    let mut output: Vec<String> = Vec::new();
    for query in [
        "history ops",
        "topic topical",
        "channels",
        "whois writer",
        "services",
        "clients",
        "who ops",
    ] {
        output.extend(reader.call(query).lines().iter().cloned());
    }
    output.extend(reader.drain_events().into_iter().map(|e| e.line));
    assert!(
        output
            .iter()
            .filter(|l| l.contains("\\x1b") && l.contains('⏎'))
            .count()
            >= 5,
        "{output:?}"
    );
    for line in &output {
        let raw = line
            .chars()
            .find(|c| control_chars.contains(c) && *c != '\t');
        assert_eq!(raw, None, "unescaped {raw:?} in {line:?}");
    }
}
