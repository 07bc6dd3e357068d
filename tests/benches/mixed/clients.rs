//! Connects the long-lived clients, with blocking I/O, and encodes HTTP requests.

use crate::servers::Servers;
use crate::workload;
use anyhow::{Context, Result, ensure};
use hubbub_benches::peers::http::{UPGRADE, frame_head, push_frame};
use hubbub_tests::Socket;
use hubbub_tests::client::brokers::{Connect, Mqtt};
use hubbub_tests::client::http;
use serde_json::{Value, json};

pub(crate) fn sensor(servers: &Servers, number: usize) -> Result<Socket> {
    Ok(connect_mqtt(servers, &format!("sensor{number}"))?.socket)
}

pub(crate) fn dashboard(servers: &Servers, number: usize) -> Result<Socket> {
    let mut client = connect_mqtt(servers, &format!("dashboard{number}"))?;
    let code = client.subscribe("sensors/#", 0);
    ensure!(code == 0, "a subscription was refused with code {code}");
    Ok(client.socket)
}

/// Opens a WebSocket that is subscribed to the browser's channels, and may watch for changes.
pub(crate) fn browser(servers: &Servers, number: usize, is_watching: bool) -> Result<Socket> {
    let mut socket = Socket::connect(servers.http);
    let mut channels = workload::followed_channels(number);
    let Some(credentials) = &servers.credentials else {
        upgrade(&mut socket, &format!("/{}/ws", channels.join(",")))?;
        // ntfy confirms the subscription with an `open` event.
        read_frame(&mut socket)?;
        return Ok(socket);
    };

    upgrade(&mut socket, "/v1/connect")?;
    let mut call = |mut command: Value| {
        command["id"] = 0.into();
        socket.send(frame(&command));
        let mut reply = read_frame(&mut socket)?;
        ensure!(reply["ok"].is_object(), "{command} got the reply {reply}");
        Ok(reply["ok"].take())
    };
    call(json!({ "op": "hello", "ids": true, "token": credentials.browsers[number] }))?;
    for channel in &channels {
        call(json!({ "op": "conversation", "action": "add", "channel": channel }))?;
    }
    let mut reply = call(json!({ "op": "conversations" }))?;
    channels.push(serde_json::from_value(reply["changes"].take())?);
    channels.extend(serde_json::from_value::<Vec<_>>(reply["direct"].take())?);
    call(json!({ "op": "subscribe", "channels": channels }))?;
    if is_watching {
        let kinds = workload::RELOADS.map(|(kinds, ..)| kinds).concat();
        call(json!({ "op": "watch", "kinds": kinds }))?;
    }
    Ok(socket)
}

/// Encodes a command as a WebSocket frame.
pub(crate) fn frame(command: &Value) -> Vec<u8> {
    let mut out = Vec::new();
    push_frame(&[command.to_string().as_bytes()], &mut out);
    out
}

/// Encodes a `POST` request. Each line of `headers` ends with CRLF.
pub(crate) fn post(path: &str, headers: &str, body: &str) -> String {
    let length = body.len();
    format!(
        "POST {path} HTTP/1.1\r\nHost: localhost\r\n{headers}Content-Length: {length}\r\n\r\n{body}"
    )
}

fn connect_mqtt(servers: &Servers, id: &str) -> Result<Mqtt> {
    let connect = Connect {
        id,
        token: servers.credentials.as_ref().map_or("", |c| &c.devices),
        ..Connect::default()
    };
    let client = connect.connect_on(Socket::connect(servers.mqtt));
    ensure!(client.code == 0, "{id} was refused: code {}", client.code);
    Ok(client)
}

fn upgrade(socket: &mut Socket, path: &str) -> Result<()> {
    socket.send(format!("GET {path}{UPGRADE}"));
    let head = http::head(socket);
    ensure!(head.starts_with("HTTP/1.1 101"), "{path} got {head}");
    Ok(())
}

fn read_frame(socket: &mut Socket) -> Result<Value> {
    let mut head = Vec::new();
    loop {
        head.extend(socket.bytes(1));
        if let Some((_, length)) = frame_head(&head) {
            return serde_json::from_slice(&socket.bytes(length)).context("a frame is not JSON");
        }
    }
}
