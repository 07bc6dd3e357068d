//! The exit codes of `hubbub`, and the conversion of errors to exit codes and messages.

use crate::render::label_direct_channels;
use hubbub_client::Error;
use hubbub_client::legacy::persistent;
use hubbub_shared::encoding::escape::escape_text;
use hubbub_shared::legacy::persistent::status_code;
use hubbub_shared::protocol::error::{Code, DenialReason, ProtocolError};
use std::io;
use std::os::unix::process::ExitStatusExt;
use std::process::ExitStatus;

/// The process exit code. Scripts rely on these values, which are ordered by severity.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
#[repr(u8)]
pub enum Exit {
    Success = 0,
    /// The server or a service returned an error, a response violated the protocol, a search
    /// found nothing, or a benchmark lost messages.
    Rejected = 1,
    /// The arguments or input are invalid, or a local file is unusable.
    Usage = 2,
    /// The hub is unreachable, or the connection was lost.
    NoConnection = 3,
    Timeout = 4,
    /// `config diff` has found a difference.
    Differs = 5,
    /// The answer to `ask` is no.
    Declined = 6,
}

/// The exit code section of `--help`.
pub const HELP: &str = "\
Exit codes:
  0  success
  1  error from the server or a service, unexpected response,
     no match for a search, or messages lost in a benchmark
  2  invalid usage or input, or unusable local file
  3  connection failed or lost
  4  timeout
  5  config diff found a difference
  6  the answer to ask is no";

/// An early termination of a command, with its exit code and error message.
#[derive(Debug)]
pub struct Failure {
    pub exit: Exit,
    /// The text for standard error, possibly several lines. Nothing is printed if it is empty.
    pub message: String,
    /// The reason that the hub gave for denying permission, if any.
    pub denial: Option<DenialReason>,
}

impl Failure {
    pub fn new(exit: Exit, message: impl Into<String>) -> Self {
        Failure {
            exit,
            message: message.into(),
            denial: None,
        }
    }

    /// Creates a failure for invalid usage or input, or an unusable local file.
    pub fn usage(message: impl Into<String>) -> Self {
        Failure::new(Exit::Usage, message)
    }

    /// Creates a failure for an error from the server or a service, or an unexpected response.
    pub fn rejected(message: impl Into<String>) -> Self {
        Failure::new(Exit::Rejected, message)
    }

    /// Creates a failure for a connection that could not be opened or was lost.
    pub fn no_connection(message: impl Into<String>) -> Self {
        Failure::new(Exit::NoConnection, message)
    }

    pub fn timeout(message: impl Into<String>) -> Self {
        Failure::new(Exit::Timeout, message)
    }

    /// Creates a failure for a subscription or service that has ended. `error` is the reason given
    /// by the hub, or `None` if the connection closed.
    pub fn stream_ended(error: Option<ProtocolError>) -> Self {
        error.map_or_else(
            || Failure::no_connection("connection closed"),
            Failure::from,
        )
    }

    /// If the hub has rejected a token, says where it came from, so that the saved login is not blamed.
    pub fn with_token_source(mut self, source: &str) -> Self {
        if self.denial == Some(DenialReason::InvalidToken) {
            self.denial = None;
            self.message += &format!("\nthe token came from {source}");
        }
        self
    }

    /// Creates a failure that exits without printing anything.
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
        let message = label_direct_channels(&error.to_string());
        Failure {
            denial: error.reason,
            ..Failure::new(exit, escape_text(&message))
        }
    }
}

impl From<Error> for Failure {
    fn from(error: Error) -> Self {
        let exit = match error {
            Error::Rejected(error) => return error.into(),
            Error::Connect { .. } | Error::Disconnected { .. } => Exit::NoConnection,
            Error::Timeout { .. } => Exit::Timeout,
            Error::BadArgument { .. } => Exit::Usage,
            // For example, the address belongs to a program that is not a hub.
            _ => Exit::NoConnection,
        };
        Failure::new(exit, escape_text(&error.to_string()))
    }
}

impl From<persistent::Error> for Failure {
    fn from(error: persistent::Error) -> Self {
        match error {
            persistent::Error::Client(error) => error.into(),
            persistent::Error::Rejected { code, .. } if code == status_code(Code::Timeout) => {
                Failure::timeout(escape_text(&error.to_string()))
            }
            _ => Failure::rejected(escape_text(&error.to_string())),
        }
    }
}

/// Converts errors from writing to standard output. A broken pipe (`| head`) exits silently with
/// code 0.
impl From<io::Error> for Failure {
    fn from(error: io::Error) -> Self {
        match error.kind() {
            io::ErrorKind::BrokenPipe => Failure::silent(Exit::Success),
            _ => Failure::usage(format!("cannot write to standard output: {error}")),
        }
    }
}

/// Formats a child process's exit status as `exit code 3` or `signal 9`.
pub fn describe_status(status: ExitStatus) -> String {
    match (status.code(), status.signal()) {
        (Some(code), _) => format!("exit code {code}"),
        (None, Some(signal)) => format!("signal {signal}"),
        (None, None) => status.to_string(),
    }
}
