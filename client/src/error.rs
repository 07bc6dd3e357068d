//! The errors of this library.

use hubbub_shared::{Fingerprint, ProtocolError};
use std::time::Duration;

/// The reason why a call failed.
///
/// ```no_run
/// use hubbub_client::{Code, Error, Options};
///
/// # async_std::task::block_on(async {
/// # let addr = "127.0.0.1:7411";
/// let client = match Options::new(addr).name("bob").connect().await {
///     Err(Error::Refused(refusal)) if refusal.code == Code::NameTaken => {
///         println!("{}", refusal.message);
///         Options::new(addr).connect().await?
///     }
///     Err(Error::Connect { addr, source }) => panic!("nobody listens on {addr}: {source}"),
///     other => other?,
/// };
/// # drop(client);
/// # Ok::<(), Box<dyn std::error::Error>>(())
/// # }).unwrap();
/// ```
#[derive(Debug, thiserror::Error)]
#[non_exhaustive]
pub enum Error {
    /// The hub refused the command. Names and lengths that it would refuse are checked here first, with the same
    /// code and message. The connection stays open.
    #[error("{0}")]
    Rejected(#[from] ProtocolError),
    /// No connection could be made. With several addresses, this is the last failure.
    #[error("cannot connect to {addr}: {source}")]
    Connect {
        /// The address, as it was given.
        addr: String,
        /// The error of the operating system.
        source: std::io::Error,
    },
    /// The certificate of a hub is unknown: no authority of the system vouches for it, and its fingerprint is not
    /// among those that were [given](crate::Options::fingerprint).
    #[error("nobody vouches for the certificate of {addr}; its fingerprint is {fingerprint}")]
    UntrustedCertificate {
        /// The hub's address, as `HOST:DEFAULT_PORT`.
        addr: String,
        /// The fingerprint, to compare with the one that the hub logs when it starts.
        fingerprint: Fingerprint,
    },
    /// Something took longer than its timeout. The hub may have executed the command or not.
    #[error("{operation} timed out after {after:?}")]
    Timeout {
        /// What was waited for.
        operation: String,
        /// The timeout.
        after: Duration,
    },
    /// The connection was lost or closed. The hub may have executed the command or not. Publishes, direct messages and requests are repeated
    /// first if the client reconnects.
    #[error("disconnected: {reason}")]
    Disconnected {
        /// The reason, as far as it is known.
        reason: String,
    },
    /// The hub's reply does not fit the command.
    #[error("the hub answered with something else: {0}")]
    BadReply(String),
    /// An argument that no hub could accept.
    #[error("{0}")]
    BadArgument(String),
}

impl Error {
    pub(crate) fn disconnected(reason: impl Into<String>) -> Self {
        Error::Disconnected { reason: reason.into() }
    }
}
