//! The persistent protocol, which older clients speak in frames on the client port:
//! `{"name":"open-req","data":null}`, or the form of jsonpickle, with a class in place of the name. The server and
//! the client library parse and write its messages here, and decide themselves what to do with them.
//!
//! Class names are text to be mapped ([`classes`]), never code to be loaded.

pub mod classes;
mod read;
mod write;

pub use read::Message;
pub use write::{push_response, push_error, push_request, ERROR, ERROR_CLASS};

use crate::refusal::Code;

/// The form of all messages on a connection.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash)]
pub enum Dialect {
    /// Messages have a `name`.
    Plain,
    /// Messages have a `py/object`, a class of the old Python clients.
    Pickle,
}

impl Dialect {
    /// The key that identifies a message.
    pub const fn key(self) -> &'static str {
        match self {
            Dialect::Plain => "name",
            Dialect::Pickle => "py/object",
        }
    }

    /// The form of a connection that starts with this frame; `None` if it is not a message of this protocol.
    pub fn detect(frame: &[u8]) -> Option<Dialect> {
        read::detect_dialect(simdutf8::basic::from_utf8(frame).ok()?)
    }
}

/// Opens a connection.
pub const OPEN: &str = "open";
/// Keeps an idle connection open.
pub const PING: &str = "ping";
/// Closes a connection.
pub const CLOSE: &str = "close";
/// Stops the server.
pub const SHUTDOWN: &str = "shutdown";

/// Requests that the protocol handles itself. A service with one of these names cannot be called.
pub const RESERVED_NAMES: [&str; 4] = [OPEN, PING, CLOSE, SHUTDOWN];

/// Bytes of a message's name or class. A guess: the longest name of a service, and as much again for modules; over
/// it: error 400.
pub const MAX_TYPE_NAME_BYTES: usize = 400;

/// The error number for a code. The numbers are HTTP's.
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
