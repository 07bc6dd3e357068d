//! Minimal MQTT and HTTP clients. Unlike the harness clients, they return an error instead of
//! panicking when the server fails.

use hubbub_tests::client::brokers::{packet, text};
use std::io::{self, ErrorKind, Read, Write};
use std::net::{SocketAddr, TcpStream};
use std::time::Duration;

/// Timeout for connecting, reading and writing.
pub(super) const TIMEOUT: Duration = Duration::from_secs(3);

fn connect(addr: SocketAddr) -> io::Result<TcpStream> {
    let stream = TcpStream::connect_timeout(&addr, TIMEOUT)?;
    stream.set_nodelay(true)?;
    stream.set_read_timeout(Some(TIMEOUT))?;
    stream.set_write_timeout(Some(TIMEOUT))?;
    Ok(stream)
}

/// Sends an HTTP request, such as `GET /path`, and returns the status and the complete body.
pub(super) fn http(
    addr: SocketAddr,
    request: &str,
    token: &str,
    body: &[u8],
) -> io::Result<(u32, Vec<u8>)> {
    let mut stream = io::BufReader::new(connect(addr)?);
    let headers = format!(
        "Host: localhost\r\nAuthorization: Bearer {token}\r\nContent-Length: {}",
        body.len()
    );
    stream.get_mut().write_all(
        &[
            format!("{request} HTTP/1.1\r\n{headers}\r\n\r\n").as_bytes(),
            body,
        ]
        .concat(),
    )?;

    let mut head = String::new();
    while !head.ends_with("\r\n\r\n") {
        if io::BufRead::read_line(&mut stream, &mut head)? == 0 {
            return Err(ErrorKind::UnexpectedEof.into());
        }
    }
    let length = head
        .lines()
        .find_map(|line| line.strip_prefix("Content-Length: "));
    let mut body = vec![0; length.unwrap().parse().unwrap()];
    stream.read_exact(&mut body)?;
    // The status line starts with `HTTP/1.1 NNN`.
    Ok((head[9..12].parse().unwrap(), body))
}

/// An MQTT 3.1.1 connection.
pub(super) struct Mqtt {
    stream: TcpStream,
    /// The Session Present flag of the `CONNACK`.
    pub is_resumed: bool,
}

impl Mqtt {
    /// Connects with a clean session if `client_id` is empty, and with a persistent one otherwise.
    pub(super) fn connect(addr: SocketAddr, client_id: &str, token: &str) -> io::Result<Mqtt> {
        let mut mqtt = Mqtt {
            stream: connect(addr)?,
            is_resumed: false,
        };
        // Set the User Name and Password flags, and Clean Session if there is no client ID.
        let flags = 0xc0 | u8::from(client_id.is_empty()) << 1;
        let connect = packet(
            0x10,
            &[
                &text("MQTT"),
                &[4, flags, 0, 0],
                &text(client_id),
                &text(""),
                &text(token),
            ],
        );
        // 0x20 is CONNACK. Its body is the Session Present flag and the return code.
        match mqtt.request(&connect)? {
            (0x20, body) if body[1] == 0 => Ok(Mqtt {
                is_resumed: body[0] == 1,
                ..mqtt
            }),
            other => Err(io::Error::other(format!("connection refused: {other:?}"))),
        }
    }

    /// Subscribes with QoS 1.
    pub(super) fn subscribe(&mut self, filter: &str) -> io::Result<()> {
        // SUBSCRIBE with packet ID 1 must get a SUBACK that grants QoS 1.
        assert_eq!(
            self.request(&packet(0x82, &[&[0, 1], &text(filter), &[1]]))?,
            (0x90, vec![0, 1, 1])
        );
        Ok(())
    }

    /// Publishes with QoS 1 and waits for `PUBACK`. The hub rejects a publish by closing the
    /// connection.
    pub(super) fn publish(&mut self, topic: &str, payload: &str) -> io::Result<()> {
        let reply = self.request(&packet(0x32, &[&text(topic), &[0, 1], payload.as_bytes()]))?;
        assert_eq!(reply, (0x40, vec![0, 1]));
        Ok(())
    }

    /// Passes the payload of the next message to `handle`, and then acknowledges it.
    pub(super) fn receive(&mut self, handle: impl FnOnce(&str)) -> io::Result<()> {
        let (kind, body) = self.read()?;
        assert_eq!(kind & 0xf6, 0x32, "expected a PUBLISH with QoS 1");
        // Skip the length-prefixed topic.
        let (packet_id, payload) = body[2 + usize::from(body[1])..].split_at(2);
        handle(std::str::from_utf8(payload).unwrap());
        self.stream.write_all(&packet(0x40, &[packet_id]))
    }

    fn request(&mut self, packet: &[u8]) -> io::Result<(u8, Vec<u8>)> {
        self.stream.write_all(packet)?;
        self.read()
    }

    fn read(&mut self) -> io::Result<(u8, Vec<u8>)> {
        let mut fixed_header = [0; 2];
        self.stream.read_exact(&mut fixed_header)?;
        assert!(
            fixed_header[1] < 0x80,
            "expected a one-byte remaining length"
        );
        let mut body = vec![0; fixed_header[1].into()];
        self.stream.read_exact(&mut body)?;
        Ok((fixed_header[0], body))
    }
}
