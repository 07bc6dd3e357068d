//! The client's error type.

use hubbub_shared::{Code, Fingerprint, ProtocolError};
use std::time::Duration;

/// An error returned by a client operation.
///
/// ```no_run
/// use hubbub_client::{Code, Error, Options};
///
/// # async_std::task::block_on(async {
/// # let addr = "127.0.0.1:7411";
/// let client = match Options::new(addr).name("bob").connect().await {
///     Err(Error::Rejected(error)) if error.code == Code::NameTaken => {
///         println!("{}", error.message);
///         Options::new(addr).connect().await?
///     }
///     Err(Error::Connect { addr, source }) => panic!("cannot connect to {addr}: {source}"),
///     other => other?,
/// };
/// # drop(client);
/// # Ok::<(), Box<dyn std::error::Error>>(())
/// # }).unwrap();
/// ```
#[derive(Debug, thiserror::Error)]
#[non_exhaustive]
pub enum Error {
    /// The hub rejected the command. The connection stays open.
    ///
    /// Invalid names and oversized commands are rejected locally, with the error code that the hub
    /// would use.
    #[error("{0}")]
    Rejected(#[from] ProtocolError),
    /// The connection could not be established. If several addresses were tried, this is the last
    /// failure.
    #[error("cannot connect to {addr}: {source}")]
    Connect {
        /// The address that was tried.
        addr: String,
        /// The underlying I/O error.
        source: std::io::Error,
    },
    /// The server's certificate was not issued by a trusted certificate authority, and its
    /// fingerprint has not been accepted with
    /// [`Options::fingerprint`](crate::Options::fingerprint).
    #[error("the certificate of {addr} is not trusted; its fingerprint is {fingerprint}")]
    UntrustedCertificate {
        /// The server's address, as `HOST:PORT`.
        addr: String,
        /// The certificate's fingerprint. Compare it with the fingerprint that the server logs at
        /// startup.
        fingerprint: Fingerprint,
    },
    /// An operation timed out. The hub may or may not have executed the command.
    #[error("{operation} timed out after {after:?}")]
    Timeout {
        /// A description of the operation.
        operation: String,
        /// The timeout that elapsed.
        after: Duration,
    },
    /// The connection was lost or closed. The hub may or may not have executed the command.
    ///
    /// With reconnection enabled, publishes, direct messages and requests are resent instead of
    /// failing immediately.
    #[error("disconnected: {reason}")]
    Disconnected {
        /// A human-readable description of the cause.
        reason: String,
    },
    /// The hub's reply is malformed or does not match the command.
    #[error("unexpected reply from the hub: {0}")]
    BadReply(String),
    /// An argument is invalid, so no command was sent.
    #[error("{0}")]
    BadArgument(String),
}

impl Error {
    /// Returns the hub's error code if the error is a rejection.
    pub(crate) fn code(&self) -> Option<Code> {
        match self {
            Error::Rejected(error) => Some(error.code),
            _ => None,
        }
    }

    pub(crate) fn connect(addr: &str, source: std::io::Error) -> Self {
        Error::Connect {
            addr: addr.to_owned(),
            source,
        }
    }

    pub(crate) fn disconnected(reason: impl Into<String>) -> Self {
        Error::Disconnected {
            reason: reason.into(),
        }
    }

    pub(crate) fn timeout(operation: impl Into<String>, after: Duration) -> Self {
        Error::Timeout {
            operation: operation.into(),
            after,
        }
    }
}
