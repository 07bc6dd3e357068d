//! Verifies that a new protocol can be built on the server's public API alone, with its own framing
//! and listener.
//!
//! The toy protocol uses netstrings (`5:hello,`). Clients send `sub NUMBER PATTERN` and
//! `pub CHANNEL TEXT`. They receive `msg NUMBER CHANNEL TEXT`, where `NUMBER` identifies the
//! subscription, and `no CODE` for errors.

use hubbub_app::{Caller, Messages, Server};
use hubbub_broker::{Client, ClientSubscription, CloseReason, Format, Item, TurnContext};
use hubbub_http::WebConfig;
use hubbub_net::connection_handler::{Input, Protocol};
use hubbub_net::listener::{Listener, Port};
use hubbub_server::protocols::Protocols;
use hubbub_shared::encoding::{Outgoing, Payload};
use hubbub_shared::names::Pattern;
use hubbub_shared::protocol::error::{Code, ProtocolError};
use std::io::{BufRead, BufReader, Read, Write};
use std::net::{SocketAddr, TcpStream};
use std::path::Path;
use std::sync::Arc;
use std::time::Duration;

static NETSTRINGS: Format = Format {
    name: "netstrings",
    encode_message: |message, number, out| {
        write_netstring(
            &format!(
                "msg {number} {} {}",
                message.channel,
                message.payload.to_str()
            ),
            out,
        );
    },
    encode_output: |outgoing, out| {
        if let Outgoing::Error(_, error) = outgoing {
            write_netstring(&format!("no {}", error.code.as_str()), out);
        }
    },
    encode_batch: None,
    zero_copy: None,
    filter: None,
    receives_messages: true,
    skips_monitor_alerts: false,
    has_ids: false,
    with_ids: None,
};

fn write_netstring(text: &str, out: &mut Vec<u8>) {
    out.extend_from_slice(format!("{}:{text},", text.len()).as_bytes());
}

struct ToyProtocol {
    server: Arc<Server>,
    client: Arc<Client>,
    caller: Caller,
}

impl ToyProtocol {
    fn execute(&self, command: &str, turn: &mut TurnContext) -> Result<(), ProtocolError> {
        let mut words = command.splitn(3, ' ');
        let mut word = || {
            words
                .next()
                .ok_or_else(|| ProtocolError::bad_argument("missing argument"))
        };
        let name = word()?;
        let first = word()?;
        let second = word()?;
        match name {
            "sub" => {
                let number = first
                    .parse()
                    .map_err(|_| ProtocolError::bad_argument("invalid subscription number"))?;
                let subscription = ClientSubscription {
                    number,
                    ..ClientSubscription::new(Pattern::parse(second)?)
                };
                self.server.subscribe(&self.client, &[subscription], turn)
            }
            "pub" => {
                let grant = self
                    .server
                    .authorize_publish(&self.caller, first, turn.now)?;
                let items = [Item::new(Payload::Text(second))];
                self.server
                    .publish(&self.caller, &grant, Messages::new(&items), turn)
                    .map(drop)
            }
            _ => Err(ProtocolError::new(
                Code::BadCommand,
                "unknown command: expected sub or pub",
            )),
        }
    }
}

impl Protocol for ToyProtocol {
    fn on_data(&mut self, turn: &mut TurnContext, input: Input<'_>) -> usize {
        let unread = input.unread();
        let mut consumed = 0;
        while let Some(colon) = unread[consumed..].iter().position(|byte| *byte == b':') {
            let length_prefix = std::str::from_utf8(&unread[consumed..consumed + colon])
                .ok()
                .and_then(|length_prefix| length_prefix.parse().ok());
            let Some(length) = length_prefix.filter(|length: &usize| *length < 1000) else {
                self.server.broker.close(
                    &self.client,
                    CloseReason::Silent("invalid netstring"),
                    turn,
                );
                return unread.len();
            };
            let start = consumed + colon + 1;
            if unread.len() <= start + length {
                break;
            }
            let body = &unread[start..start + length];
            if let Err(error) = self.execute(&String::from_utf8_lossy(body), turn) {
                self.server
                    .broker
                    .send_error(&self.client, None, &error, turn);
            }
            consumed = start + length + 1;
        }
        consumed
    }

    fn is_finished(&self) -> bool {
        !self.client.outbox.is_open()
    }
}

/// Starts a server and returns the addresses of its toy and native listeners.
fn serve() -> [SocketAddr; 2] {
    let server = hubbub_test_app::server(hubbub_test_app::config("alpha"));
    let writer = server.writer.clone();
    let web = WebConfig::default();
    let protocols = futures::executor::block_on(Protocols::start(&server, &web, Path::new("")));
    let native = protocols.expect("the database is readable").client_port();
    let toy = Port {
        format: &NETSTRINGS,
        detectors: Vec::new(),
        default_protocol: Box::new(move |client, _| {
            let caller = Caller::new(client.clone());
            Box::new(ToyProtocol {
                server: server.clone(),
                client: client.clone(),
                caller,
            })
        }),
    };
    [toy, native].map(|port| {
        let listener = Listener::bind(([127, 0, 0, 1], 0).into()).expect("a free port");
        let addr = listener.local_addr().expect("the listener is bound");
        hubbub_net::rt::spawn(listener.run(Arc::new(port), writer.clone()));
        addr
    })
}

struct Connection(BufReader<TcpStream>);

impl Connection {
    fn open(addr: SocketAddr) -> Connection {
        let stream = TcpStream::connect(addr).expect("the server is listening");
        stream
            .set_read_timeout(Some(Duration::from_secs(20)))
            .expect("a valid timeout");
        Connection(BufReader::new(stream))
    }

    fn send(&mut self, text: &str) {
        let mut out = Vec::new();
        write_netstring(text, &mut out);
        self.0
            .get_mut()
            .write_all(&out)
            .expect("the connection is open");
    }

    fn recv(&mut self) -> String {
        let mut length_prefix = Vec::new();
        self.0
            .read_until(b':', &mut length_prefix)
            .expect("a length");
        let length: usize = String::from_utf8_lossy(&length_prefix)
            .trim_end_matches(':')
            .parse()
            .expect("a number");
        let mut body = vec![0; length + 1];
        self.0.read_exact(&mut body).expect("a body and a comma");
        String::from_utf8_lossy(&body[..length]).into_owned()
    }
}

#[test]
fn custom_protocol_works_through_public_api() {
    let [toy, native] = serve();
    let [mut ann, mut bob, mut publisher] = [toy; 3].map(Connection::open);
    ann.send("sub 7 builds.*");
    bob.send("sub 9 builds.512");

    // Receiving its own message proves that a client's subscription is active.
    for (client, number) in [(&mut ann, 7), (&mut bob, 9)] {
        client.send(&format!("pub builds.512 {number} is ready"));
        while client.recv() != format!("msg {number} builds.512 {number} is ready") {}
    }

    publisher.send("pub builds.512 failed");
    let next_message = |client: &mut Connection| {
        std::iter::repeat_with(|| client.recv()).find(|m| !m.ends_with("ready"))
    };
    assert_eq!(
        next_message(&mut ann).as_deref(),
        Some("msg 7 builds.512 failed")
    );
    assert_eq!(
        next_message(&mut bob).as_deref(),
        Some("msg 9 builds.512 failed")
    );

    // The toy protocol shares permissions and channels with all other protocols.
    publisher.send("pub $sys.client.opened forged");
    assert_eq!(publisher.recv(), "no not-allowed");
    let mut native_client = Connection::open(native).0;
    native_client
        .get_mut()
        .write_all(b"publish builds.512 who looks into it?\n")
        .expect("the connection is open");
    assert_eq!(ann.recv(), "msg 7 builds.512 who looks into it?");
    let mut reply = String::new();
    native_client.read_line(&mut reply).expect("a reply");
    assert_eq!(reply, "ok published builds.512 to 2\n");
}
