//! The codec of the legacy *persistent* protocol, which sends many requests over one connection.
//!
//! Its clients connect to the regular client port and send length-prefixed frames. A frame is
//! either plain JSON, such as `{"name":"open-req","data":null}`, or in the format of Python's
//! jsonpickle library, which has a class name instead of `name`. Class names are treated as text
//! (see [`classes`]), and no class is ever loaded.

pub mod classes;
mod decode;
mod encode;

pub use decode::LegacyMessage;
pub use encode::{ERROR, ERROR_CLASS, push_error, push_request, push_response};

use crate::protocol::error::Code;

/// The message format of a connection, determined by its first frame.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash)]
pub enum Dialect {
    /// Messages are identified by `name`.
    Plain,
    /// Messages are identified by `py/object`, a Python class name.
    Pickle,
}

impl Dialect {
    /// Returns the key that holds a message's type name.
    pub const fn key(self) -> &'static str {
        match self {
            Dialect::Plain => "name",
            Dialect::Pickle => "py/object",
        }
    }

    /// Detects the dialect from a connection's first frame. Returns `None` if the frame belongs to
    /// another protocol.
    pub fn detect(frame: &[u8]) -> Option<Dialect> {
        decode::detect_dialect(simdutf8::basic::from_utf8(frame).ok()?)
    }
}

/// The request that opens a connection.
pub const OPEN: &str = "open";
/// The keep-alive request.
pub const PING: &str = "ping";
/// The request that closes a connection.
pub const CLOSE: &str = "close";
/// The request that stops the server.
pub const SHUTDOWN: &str = "shutdown";

/// The requests handled by the protocol itself. They shadow services of the same name.
pub const RESERVED_NAMES: [&str; 4] = [OPEN, PING, CLOSE, SHUTDOWN];

/// The maximum length of a message's name or class. Longer ones are rejected with error 400.
pub const MAX_TYPE_NAME_BYTES: usize = 400;

/// Maps an error code to the protocol's numeric status, which follows HTTP.
pub const fn status_code(code: Code) -> u16 {
    match code {
        Code::BadCommand
        | Code::BadJson
        | Code::BadArgument
        | Code::BadName
        | Code::BadChannel
        | Code::TooDeep
        | Code::NotUtf8 => 400,
        Code::NotAllowed => 403,
        Code::NoSuchClient | Code::NoSuchChannel | Code::NoSuchService => 404,
        Code::Timeout | Code::SlowConsumer => 408,
        Code::NameTaken | Code::Ambiguous | Code::NotSubscribed => 409,
        Code::TooLarge => 413,
        Code::TooMany | Code::RateLimited => 429,
        Code::Internal => 500,
        Code::NoResponders | Code::Draining | Code::Storage => 503,
    }
}
