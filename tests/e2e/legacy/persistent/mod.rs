//! The legacy protocol named `persistent`, which shares a port with the native protocol.
//!
//! The tests work at the byte level, in both of the protocol's message formats: plain JSON and
//! jsonpickle.

mod hostile;
mod library;
mod services;
mod shutdown;

use hubbub_tests::client::codec::frame;
use hubbub_tests::{Encoding, Hub, Socket};

/// The message format of a connection.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Format {
    Plain,
    Pickle,
}

const FORMATS: [Format; 2] = [Format::Plain, Format::Pickle];

impl Format {
    /// Formats a request with the JSON `data`. `kind` is the request's class name without the
    /// suffix `Request`, such as `Open` or `UUID`.
    fn request(self, kind: &str, data: &str) -> String {
        match self {
            Format::Plain => format!(
                r#"{{"name":"{}-req","data":{data}}}"#,
                kind.to_ascii_lowercase()
            ),
            Format::Pickle => {
                format!(r#"{{"py/object": "pc_protocol.mrequests.{kind}Request", "data": {data}}}"#)
            }
        }
    }

    /// Formats a response whose data is an object. `members` is the JSON text between its braces.
    fn response(self, kind: &str, members: &str) -> String {
        match self {
            Format::Plain => self.raw_response(kind, &format!("{{{members}}}")),
            Format::Pickle => {
                let class = format!("pc_protocol.mresponses.{kind}Response");
                self.raw_response(
                    kind,
                    &format!(r#"{{"py/object": "{class}.{kind}Data", {members}}}"#),
                )
            }
        }
    }

    /// Formats a response with `data` inserted verbatim.
    fn raw_response(self, kind: &str, data: &str) -> String {
        match self {
            Format::Plain => format!(
                r#"{{"name":"{}-res","data":{data}}}"#,
                kind.to_ascii_lowercase()
            ),
            Format::Pickle => {
                format!(
                    r#"{{"py/object": "pc_protocol.mresponses.{kind}Response", "data": {data}}}"#
                )
            }
        }
    }

    fn error(self, code: u16, description: &str) -> String {
        match self {
            Format::Plain => {
                format!(
                    r#"{{"name":"error","data":{{"code":{code},"description":"{description}"}}}}"#
                )
            }
            Format::Pickle => format!(
                r#"{{"py/object": "pc_protocol.error.ErrorResponse", "data": {{"py/object": "pc_protocol.error.ErrorResponse.ErrorData", "code": {code}, "description": "{description}"}}}}"#
            ),
        }
    }

    fn open_response(self, hub: &Hub) -> String {
        let pid = hub.process().0;
        match self {
            Format::Plain => self.response("Open", &format!(r#""status":"OK","process_id":{pid}"#)),
            Format::Pickle => {
                self.response("Open", &format!(r#""status": "OK", "process_id": {pid}"#))
            }
        }
    }
}

/// A raw connection that uses the `persistent` protocol.
struct Connection {
    format: Format,
    socket: Socket,
}

impl Connection {
    fn connect(hub: &Hub, format: Format) -> Connection {
        Connection {
            format,
            socket: hub.socket(),
        }
    }

    /// Connects and completes the `Open` handshake.
    fn open(hub: &Hub, format: Format) -> Connection {
        let mut conn = Connection::connect(hub, format);
        conn.send_request("Open", "null");
        conn.expect_frame(&format.open_response(hub));
        conn
    }

    fn send(&mut self, body: impl AsRef<[u8]>) {
        self.socket.send(frame(body.as_ref()));
    }

    fn send_request(&mut self, kind: &str, data: &str) {
        self.send(self.format.request(kind, data));
    }

    /// Reads the next frame, or returns `None` at end of stream.
    fn read_frame(&mut self) -> Option<String> {
        self.socket
            .frame()
            .map(|body| String::from_utf8(body).unwrap())
    }

    #[track_caller]
    fn expect_frame(&mut self, expected: &str) {
        assert_eq!(self.read_frame().as_deref(), Some(expected));
    }

    #[track_caller]
    fn expect_error(&mut self, code: u16, description: &str) {
        let error = self.format.error(code, description);
        self.expect_frame(&error);
    }

    /// Expects an error whose description contains `fragment`.
    #[track_caller]
    fn expect_error_containing(&mut self, code: u16, fragment: &str) {
        let actual = self.read_frame().expect("an error");
        let prefix = self.format.error(code, "");
        let prefix = prefix.trim_end_matches(['"', '}']);
        assert!(
            actual.starts_with(prefix) && actual.contains(fragment),
            "{actual}"
        );
    }

    #[track_caller]
    fn expect_closed(&mut self) {
        assert_eq!(self.read_frame(), None);
    }

    /// Asserts that the connection responds to a ping and has no other frames pending.
    #[track_caller]
    fn assert_alive(&mut self) {
        self.send_request("Ping", "null");
        let pong = self.format.raw_response("Ping", "null");
        self.expect_frame(&pong);
    }
}

#[test]
fn connection_opens_pings_and_closes() {
    let hub = Hub::start();
    for format in FORMATS {
        let mut conn = Connection::open(&hub, format);
        conn.send_request("Ping", "null");
        conn.expect_frame(&format.raw_response("Ping", "null"));
        // A repeated `Open` succeeds, and unexpected data is ignored.
        conn.send_request("Open", r#"{"x":1}"#);
        conn.expect_frame(&format.open_response(&hub));
        conn.send_request("Close", "null");
        conn.expect_frame(&format.raw_response("Close", "null"));
        conn.expect_closed();
    }
}

#[test]
fn wire_format_matches_original_server() {
    let hub = Hub::start();
    let pid = hub.process().0;
    let mut conn = Connection::connect(&hub, Format::Plain);
    conn.send(r#"{"name":"open","data":null}"#);
    conn.expect_frame(&format!(
        r#"{{"name":"open-res","data":{{"status":"OK","process_id":{pid}}}}}"#
    ));
    let mut conn = Connection::connect(&hub, Format::Pickle);
    conn.send(r#"{"py/object": "pc_protocol.mrequests.OpenRequest", "data": null}"#);
    conn.expect_frame(&format!(
        r#"{{"py/object": "pc_protocol.mresponses.OpenResponse", "data": {{"py/object": "pc_protocol.mresponses.OpenResponse.OpenData", "status": "OK", "process_id": {pid}}}}}"#
    ));
    conn.send(r#"{"py/object": "pc_protocol.mrequests.NonsenseRequest", "data": null}"#);
    conn.expect_frame(
        r#"{"py/object": "pc_protocol.error.ErrorResponse", "data": {"py/object": "pc_protocol.error.ErrorResponse.ErrorData", "code": 404, "description": "no such service: nonsense; list them with the services command"}}"#,
    );
}

#[test]
fn response_module_name_is_derived_from_request_module() {
    let hub = Hub::start();
    for (request, response) in [
        ("a.b.prequests", "a.b.presponses"),
        ("requests", "responses"),
    ] {
        let mut conn = Connection::connect(&hub, Format::Pickle);
        conn.send(format!(r#"{{"py/object": "{request}.OpenRequest"}}"#));
        assert!(
            conn.read_frame()
                .unwrap()
                .starts_with(&format!(r#"{{"py/object": "{response}.OpenResponse", "#))
        );
        conn.send(format!(
            r#"{{"py/object": "{request}.ReverseRequest", "data": "abc"}}"#
        ));
        conn.expect_frame(&format!(
            r#"{{"py/object": "{response}.ReverseResponse", "data": "cba"}}"#
        ));
    }
}

#[test]
fn first_message_must_be_open() {
    let hub = Hub::start();
    for format in FORMATS {
        for (kind, name) in [
            ("Ping", "ping-req"),
            ("UUID", "uuid-req"),
            ("Close", "close-req"),
        ] {
            let mut conn = Connection::connect(&hub, format);
            conn.send_request(kind, "null");
            conn.expect_error(400, &format!("Invalid open request: {name}"));
            conn.expect_closed();
        }
        let mut conn = Connection::connect(&hub, format);
        let key = if format == Format::Plain {
            "name"
        } else {
            "py/object"
        };
        let long = "x".repeat(300);
        conn.send(format!(r#"{{"{key}":"{long}"}}"#));
        conn.expect_error(400, &format!("Invalid open request: {}…", "x".repeat(64)));
        conn.expect_closed();
    }
    let mut conn = Connection::connect(&hub, Format::Plain);
    conn.send(r#"{"name":"say \"hi\""}"#);
    conn.expect_frame(
        r#"{"name":"error","data":{"code":400,"description":"Invalid open request: say \"hi\""}}"#,
    );
    conn.expect_closed();
}

#[test]
fn unknown_request_is_rejected_without_disconnecting() {
    let hub = Hub::start();
    for format in FORMATS {
        let mut conn = Connection::open(&hub, format);
        conn.send_request("Nonsense", "null");
        conn.expect_error(
            404,
            "no such service: nonsense; list them with the services command",
        );
        let key = if format == Format::Plain {
            "name"
        } else {
            "py/object"
        };
        for name in ["nonsense", "os.system", "open-res", ""] {
            conn.send(format!(r#"{{"{key}":"{name}"}}"#));
            conn.expect_error(404, &format!("unknown request {name}"));
        }
        conn.assert_alive();
    }
}

#[test]
fn persistent_clients_appear_in_client_list() {
    let hub = Hub::start();
    for format in FORMATS {
        let mut watcher = hub.client(Encoding::Json);
        let mut conn = Connection::open(&hub, format);
        let port = conn.socket.local_addr().port();
        let clients = watcher.call("clients").json()["clients"].clone();
        let has_port = |c: &&serde_json::Value| c["port"] == port;
        let row = clients
            .as_array()
            .unwrap()
            .iter()
            .find(has_port)
            .unwrap()
            .clone();
        assert_eq!(row["encoding"], "persistent");
        let name = row["name"].as_str().unwrap();
        assert_eq!(
            watcher.call(&format!("msg {name} hello")).code(),
            "not-allowed"
        );
        conn.assert_alive();
        conn.send_request("Close", "null");
        conn.expect_frame(&format.raw_response("Close", "null"));
        conn.expect_closed();
        let closed = watcher.call("clients closed").json()["clients"][0].clone();
        assert_eq!(
            (&closed["port"], &closed["reason"]),
            (&port.into(), &"closed by client".into())
        );
        assert_eq!(closed["encoding"], "persistent");
    }
}
