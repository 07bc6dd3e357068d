//! How `hubbub` ends: the exit codes, and the one table from the library's errors to them.

use hubbub_client::{persistent, Error};
use hubbub_shared::encoding::escape::escape_text;
use hubbub_shared::persistent::status_code;
use hubbub_shared::refusal::{Code, ProtocolError};
use std::io;

/// The exit codes that scripts rely on. The larger of two is the worse one.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
#[repr(u8)]
pub enum Exit {
    /// All was done.
    Success = 0,
    /// The server or a service refused, a response broke the protocol, or a benchmark lost messages.
    Rejected = 1,
    /// The command line, the input or a local file is wrong.
    Usage = 2,
    /// No hub was reached, or it went away.
    NoConnection = 3,
    /// A time limit was reached.
    Timeout = 4,
}

/// What is said about exit codes at the end of `--help`.
pub const HELP: &str = "\
Exit codes:
  0  done
  1  refused by the server or a service, an unexpected response, or a
     benchmark that lost messages
  2  wrong usage or input, or a local file that cannot be used
  3  no connection
  4  time limit";

/// The end of a command before its aim: an exit code, and a line for standard error, or several.
#[derive(Debug)]
pub struct Failure {
    /// With which code to end.
    pub exit: Exit,
    /// What to say; empty says nothing.
    pub message: String,
}

impl Failure {
    /// An end with a code and a line.
    pub fn new(exit: Exit, message: impl Into<String>) -> Self {
        Failure { exit, message: message.into() }
    }

    /// Wrong usage or input, or a local file that cannot be used.
    pub fn usage(message: impl Into<String>) -> Self {
        Failure::new(Exit::Usage, message)
    }

    /// A time limit.
    pub fn timeout(message: impl Into<String>) -> Self {
        Failure::new(Exit::Timeout, message)
    }

    /// The end of a subscription or a service, by a refusal or with the connection.
    pub fn stream_ended(error: Option<ProtocolError>) -> Self {
        error.map_or_else(|| Failure::new(Exit::NoConnection, "the connection ended"), Failure::from)
    }

    /// An end without a word.
    pub fn silent(exit: Exit) -> Self {
        Failure::new(exit, "")
    }
}

impl From<ProtocolError> for Failure {
    fn from(error: ProtocolError) -> Self {
        let exit = match error.code {
            Code::Timeout => Exit::Timeout,
            _ => Exit::Rejected,
        };
        Failure::new(exit, escape_text(&error.to_string()))
    }
}

impl From<Error> for Failure {
    fn from(error: Error) -> Self {
        let exit = match error {
            Error::Rejected(error) => return error.into(),
            Error::Connect { .. } | Error::Disconnected { .. } => Exit::NoConnection,
            Error::Timeout { .. } => Exit::Timeout,
            Error::BadArgument { .. } => Exit::Usage,
            // What is no hub, or none of our kind, is no connection to a hub.
            _ => Exit::NoConnection,
        };
        Failure::new(exit, escape_text(&error.to_string()))
    }
}

/// For the persistent protocol, in which errors have numbers.
impl From<persistent::Error> for Failure {
    fn from(error: persistent::Error) -> Self {
        match error {
            persistent::Error::Client(error) => error.into(),
            persistent::Error::Rejected { code, .. } if code == status_code(Code::Timeout) => {
                Failure::timeout(escape_text(&error.to_string()))
            }
            _ => Failure::new(Exit::Rejected, escape_text(&error.to_string())),
        }
    }
}

/// For what is written to standard output. A reader that went away (`| head`) has seen enough: that
/// is a quiet end, not a failure.
impl From<io::Error> for Failure {
    fn from(error: io::Error) -> Self {
        match error.kind() {
            io::ErrorKind::BrokenPipe => Failure::silent(Exit::Success),
            _ => Failure::usage(format!("cannot write to standard output: {error}")),
        }
    }
}
