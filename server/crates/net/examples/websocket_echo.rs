//! An echo server built on the hub's WebSocket codec, for the Autobahn test suite
//! (`tests/system/interop/autobahn.py`).
//!
//! Prints its port and runs until killed.

use hubbub_net::websocket::{WsDecoded, WsDecoder, push_frame, push_pong};
use std::io::{self, BufRead, BufReader, Read, Write};
use std::net::{Shutdown, TcpListener, TcpStream};
use tungstenite::handshake::derive_accept_key;
use tungstenite::protocol::frame::coding::OpCode;

/// Maximum message size in bytes. The suite's largest message is 16 MiB.
const MAX_MESSAGE: usize = 16 << 20;

fn main() -> io::Result<()> {
    let listener = TcpListener::bind("127.0.0.1:0")?;
    println!("{}", listener.local_addr()?.port());
    loop {
        let (socket, _) = listener.accept()?;
        std::thread::spawn(move || echo(&socket));
    }
}

fn echo(mut socket: &TcpStream) -> io::Result<()> {
    socket.set_nodelay(true)?;
    let mut reader = BufReader::new(socket);
    let mut accept = String::new();
    for line in reader.by_ref().lines() {
        match line?.split_once(':') {
            Some((name, key)) if name.eq_ignore_ascii_case("sec-websocket-key") => {
                accept = derive_accept_key(key.trim().as_bytes());
            }
            None if !accept.is_empty() => break,
            _ => {}
        }
    }
    let head = "HTTP/1.1 101 Switching Protocols\r\nUpgrade: websocket\r\nConnection: Upgrade";
    socket.write_all(format!("{head}\r\nSec-WebSocket-Accept: {accept}\r\n\r\n").as_bytes())?;

    let mut decoder = WsDecoder::default();
    let mut unread = Vec::new();
    let mut buffer = [0; 8192];
    while !decoder.is_closed() {
        match reader.read(&mut buffer)? {
            0 => return Ok(()),
            length => unread.extend_from_slice(&buffer[..length]),
        }
        let mut out = Vec::new();
        while let Some((received, consumed)) = decoder.next(&unread, MAX_MESSAGE) {
            unread.drain(..consumed);
            match received {
                WsDecoded::Pending => {}
                WsDecoded::Message(kind, payload) => {
                    push_frame(OpCode::Data(kind), &mut out, |out| out.extend(payload));
                }
                WsDecoded::Ping(payload) => push_pong(&payload, &mut out),
                WsDecoded::Close(close) => close.push(&mut out),
            }
        }
        socket.write_all(&out)?;
    }

    // Drain the input, as the hub does, so that a TCP reset does not discard the close frame.
    socket.shutdown(Shutdown::Write)?;
    io::copy(&mut reader, &mut io::sink()).map(drop)
}
