//! Minimal MQTT and NATS clients that give tests control over every packet.

use crate::{Hub, Socket};
use serde_json::{Value, json};

/// Encodes an MQTT packet from its first byte and the parts of its body.
pub fn packet(kind: u8, parts: &[&[u8]]) -> Vec<u8> {
    let body = parts.concat();
    let mut out = vec![kind];
    let mut length = body.len();
    while length >= 0x80 {
        out.push(length as u8 | 0x80);
        length >>= 7;
    }
    out.push(length as u8);
    [out, body].concat()
}

/// Encodes a length-prefixed MQTT string.
pub fn text(text: &str) -> Vec<u8> {
    [&(text.len() as u16).to_be_bytes(), text.as_bytes()].concat()
}

/// The fields of an MQTT 5 `CONNECT` packet.
#[derive(Clone, Copy, Default)]
pub struct Connect<'a> {
    /// The client identifier.
    pub id: &'a str,
    /// The session expiry interval in seconds. Zero also sets Clean Start.
    pub expiry_s: u8,
    /// The keep-alive interval in seconds.
    pub keep_alive_s: u8,
    /// Additional encoded properties.
    pub properties: &'a [u8],
    /// The will's topic and its delay in seconds.
    pub will: Option<(&'a str, u8)>,
    pub is_will_retained: bool,
    /// The access token, sent as the password.
    pub token: &'a str,
}

impl Connect<'_> {
    /// Connects to the hub's client listener and waits for `CONNACK`.
    pub fn connect(self, hub: &Hub) -> Mqtt {
        self.connect_on(hub.socket())
    }

    /// Sends `CONNECT` on an existing connection and waits for `CONNACK`.
    pub fn connect_on(self, socket: Socket) -> Mqtt {
        // The Password, Will Retain, Clean Start and Will flags.
        let flags = 0x40
            | u8::from(self.is_will_retained) << 5
            | u8::from(self.expiry_s == 0) << 1
            | u8::from(self.will.is_some()) << 2;
        // Protocol version, flags, keep-alive, property length, and Session Expiry Interval (0x11).
        let variable_header = [
            5,
            flags,
            0,
            self.keep_alive_s,
            5 + self.properties.len() as u8,
            0x11,
            0,
            0,
            0,
            self.expiry_s,
        ];
        // The will consists of one property, Will Delay Interval (0x18), followed by its topic and
        // payload.
        let will = self.will.map(|(topic, delay_s)| {
            [vec![5, 0x18, 0, 0, 0, delay_s], text(topic), text("gone")].concat()
        });

        let mut client = Mqtt {
            socket,
            session_present: false,
            code: 0,
        };
        client.socket.send(packet(
            0x10,
            &[
                &text("MQTT"),
                &variable_header,
                self.properties,
                &text(self.id),
                &will.unwrap_or_default(),
                &text(self.token),
            ],
        ));
        let connack = client.expect(0x20);
        Mqtt {
            session_present: connack[0] == 1,
            code: connack[1],
            ..client
        }
    }
}

/// An MQTT 5 client.
pub struct Mqtt {
    pub socket: Socket,
    /// The Session Present flag of `CONNACK`.
    pub session_present: bool,
    /// The reason code of `CONNACK`.
    pub code: u8,
}

/// A received `PUBLISH` packet.
#[derive(Debug, PartialEq)]
pub struct Message {
    /// The topic, a space, and the payload.
    pub text: String,
    /// The fixed header flags: DUP (bit 3), QoS (bits 2 and 1) and RETAIN (bit 0).
    pub flags: u8,
    /// The packet identifier, or zero for QoS 0.
    pub packet_id: [u8; 2],
}

impl Message {
    /// Decodes a packet from its first byte and its body. Panics unless it is a `PUBLISH`.
    #[track_caller]
    pub fn decode(kind: u8, body: &[u8]) -> Message {
        assert_eq!(kind & 0xf0, 0x30, "{}", body.escape_ascii());
        let (topic, rest) = body[2..].split_at(u16::from_be_bytes([body[0], body[1]]).into());
        let (packet_id, rest) = if kind & 6 > 0 {
            ([rest[0], rest[1]], &rest[2..])
        } else {
            ([0; 2], rest)
        };
        let text = [topic, &rest[1 + usize::from(rest[0])..]]
            .map(String::from_utf8_lossy)
            .join(" ");
        Message {
            text,
            flags: kind & 0x0f,
            packet_id,
        }
    }
}

impl Mqtt {
    /// Reads a packet and returns its body. Panics unless its first byte is `kind`.
    #[track_caller]
    pub fn expect(&mut self, kind: u8) -> Vec<u8> {
        let (actual, body) = self.packet();
        assert_eq!(actual, kind, "{}", body.escape_ascii());
        body
    }

    /// Reads a packet and returns its first byte and its body.
    pub fn packet(&mut self) -> (u8, Vec<u8>) {
        let kind = self.socket.bytes(1)[0];
        let mut length = 0;
        for shift in [0, 7, 14, 21] {
            let byte = self.socket.bytes(1)[0];
            length |= usize::from(byte & 0x7f) << shift;
            if byte < 0x80 {
                break;
            }
        }
        (kind, self.socket.bytes(length))
    }

    /// Subscribes, and returns the reason code.
    #[track_caller]
    pub fn subscribe(&mut self, filter: &str, options: u8) -> u8 {
        self.socket
            .send(packet(0x82, &[&[0, 1, 0], &text(filter), &[options]]));
        self.expect(0x90)[3]
    }

    /// Publishes with QoS 1, and returns the reason code.
    #[track_caller]
    pub fn publish(&mut self, topic: &str, payload: &str, retain: bool) -> u8 {
        self.start_publish(topic, payload, retain);
        self.puback()
    }

    /// Publishes with QoS 1, without waiting for `PUBACK`.
    pub fn start_publish(&mut self, topic: &str, payload: &str, retain: bool) {
        self.socket.send(packet(
            0x32 | u8::from(retain),
            &[&text(topic), &[0, 1, 0], payload.as_bytes()],
        ));
    }

    /// Returns the reason code of the next packet, which must be `PUBACK`.
    #[track_caller]
    pub fn puback(&mut self) -> u8 {
        self.expect(0x40).get(2).copied().unwrap_or(0)
    }

    /// Reads a message without acknowledging it.
    #[track_caller]
    pub fn message(&mut self) -> Message {
        let (kind, body) = self.packet();
        Message::decode(kind, &body)
    }

    /// Reads a message, acknowledges it if it has QoS 1, and returns its [text](Message::text).
    #[track_caller]
    pub fn receive_and_ack(&mut self) -> String {
        let message = self.message();
        if message.flags & 6 == 2 {
            self.socket.send(packet(0x40, &[&message.packet_id]));
        }
        message.text
    }

    /// Asserts that no packets are pending, by checking that `PINGRESP` directly follows a
    /// `PINGREQ`.
    #[track_caller]
    pub fn assert_no_packets(&mut self) {
        self.socket.send([0xc0, 0]);
        self.expect(0xd0);
    }

    /// Sends `DISCONNECT` and waits for the hub to close the connection.
    pub fn disconnect(mut self) {
        self.socket.send([0xe0, 0]);
        self.socket.read_to_end();
    }
}

/// A NATS client.
pub struct Nats {
    pub socket: Socket,
    /// The most recently read `INFO` object.
    pub info: Value,
}

impl Nats {
    /// Connects and sends `CONNECT`. An empty `token` connects anonymously.
    pub fn connect(hub: &Hub, token: &str) -> Nats {
        Nats::connect_on(Socket::connect(hub.protocol_addr("nats")), token)
    }

    /// Like [`Nats::connect`], on an existing connection.
    pub fn connect_on(socket: Socket, token: &str) -> Nats {
        let mut nats = Nats {
            socket,
            info: Value::Null,
        };
        nats.next_info();
        let options = json!({
            "verbose": false,
            "pedantic": false,
            "headers": true,
            "no_responders": true,
            "auth_token": token,
        });
        nats.socket.send(format!("CONNECT {options}\r\n"));
        nats
    }

    /// Reads an `INFO` line.
    pub fn next_info(&mut self) -> &Value {
        self.info = serde_json::from_str(&self.socket.expect_line()["INFO".len()..])
            .expect("INFO is not valid JSON");
        &self.info
    }

    /// Sends `lines` followed by `PING`, and returns the lines received before `PONG`. In both
    /// directions, `|` stands for CRLF.
    pub fn exchange(&mut self, lines: &str) -> String {
        let separator = if lines.is_empty() { "" } else { "|" };
        self.socket
            .send(format!("{lines}{separator}PING|").replace('|', "\r\n"));
        let lines = std::iter::from_fn(|| Some(self.socket.line()?.trim_end().to_owned()));
        lines
            .take_while(|line| line != "PONG")
            .collect::<Vec<_>>()
            .join("|")
    }

    /// Reads `count` lines and joins them with `|`.
    pub fn lines(&mut self, count: usize) -> String {
        (0..count)
            .map(|_| self.socket.expect_line().trim_end().to_owned())
            .collect::<Vec<_>>()
            .join("|")
    }
}
