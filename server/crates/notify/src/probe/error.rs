//! Why a check failed, in the words of its alert.

use rustls::CertificateError;
use std::io::{self, ErrorKind};
use std::time::Duration;

/// Why this system could not make a check. It says nothing about the target.
#[derive(Debug, thiserror::Error)]
pub enum LocalError {
    /// The system refuses ICMP datagram sockets.
    #[error("the hub's system does not allow ping (see net.ipv4.ping_group_range)")]
    PingForbidden,
    /// The process lacks a file descriptor, a thread, a port or memory.
    #[error("the hub is out of resources: {0}")]
    Exhausted(#[from] io::Error),
}

/// The cause of a failed check. Its message is the same for each check, and contains no secret.
#[derive(Debug, thiserror::Error)]
pub(super) enum CheckError {
    #[error("Nothing is checked, because this is a drill")]
    Drill,
    #[error("The address is invalid")]
    InvalidAddress,
    #[error("The hub's system does not allow ping (see net.ipv4.ping_group_range)")]
    PingForbidden,
    #[error("The name {0} does not resolve")]
    Unresolved(String),
    #[error("The host is unreachable")]
    Unreachable,
    #[error("The connection is refused")]
    Refused,
    #[error("The connection is reset")]
    Reset,
    #[error("The connection is closed without an answer")]
    Closed,
    #[error("There is no answer within {} seconds", .0.as_secs_f32())]
    Timeout(Duration),
    #[error("The connection fails: {0}")]
    Io(io::Error),

    #[error("The answer is not TLS")]
    NotTls,
    #[error("The TLS handshake fails: {0}")]
    Tls(rustls::Error),
    #[error("The certificate has expired")]
    Expired,
    #[error("The certificate is not valid yet")]
    NotValidYet,
    #[error("The certificate is for another name than {0}")]
    Misnamed(String),
    #[error("The certificate is not trusted (self-signed, an unknown CA, or a broken chain)")]
    Untrusted,
    #[error("The certificate is malformed, or not meant for a server")]
    UnusableCertificate,

    #[error("The answer is not valid HTTP")]
    NotHttp,
    #[error("The headers of the response are too large")]
    LargeHeaders,
    #[error("The redirects form a loop, or there are more than {0}")]
    RedirectLoop(usize),
    #[error("A redirect leads to an invalid address")]
    InvalidRedirect,
    #[error("A public site redirects to a private address")]
    PrivateRedirect,
    #[error("The response is cut off")]
    Truncated,
    #[error("The response is not complete within {} seconds", .0.as_secs_f32())]
    SlowBody(Duration),
}

impl CheckError {
    /// Classifies an error of a socket or of TLS, in a check that may take `timeout`.
    pub(super) fn from_io(error: io::Error, timeout: Duration) -> CheckError {
        match error.kind() {
            ErrorKind::ConnectionRefused => CheckError::Refused,
            ErrorKind::ConnectionReset | ErrorKind::ConnectionAborted | ErrorKind::BrokenPipe => {
                CheckError::Reset
            }
            ErrorKind::HostUnreachable | ErrorKind::NetworkUnreachable => CheckError::Unreachable,
            ErrorKind::UnexpectedEof => CheckError::Closed,
            ErrorKind::TimedOut => CheckError::Timeout(timeout),
            _ => match error.downcast::<rustls::Error>() {
                Ok(error) => error.into(),
                Err(error) => CheckError::Io(error),
            },
        }
    }

    /// Classifies an error of a request, in a check that may take `timeout`.
    pub(super) fn from_http(error: ureq::Error, timeout: Duration) -> CheckError {
        match error {
            ureq::Error::Io(error) => CheckError::from_io(error, timeout),
            ureq::Error::Timeout(_) => CheckError::Timeout(timeout),
            ureq::Error::LargeResponseHeader(..) => CheckError::LargeHeaders,
            // The messages of the others can quote the URL or the response.
            _ => CheckError::NotHttp,
        }
    }
}

impl From<rustls::Error> for CheckError {
    fn from(error: rustls::Error) -> CheckError {
        match error {
            rustls::Error::InvalidCertificate(error) => match error {
                CertificateError::ExpiredContext { .. } => CheckError::Expired,
                CertificateError::NotValidYetContext { .. } => CheckError::NotValidYet,
                CertificateError::NotValidForNameContext { expected, .. } => {
                    CheckError::Misnamed(expected.to_str().into_owned())
                }
                CertificateError::UnknownIssuer => CheckError::Untrusted,
                _ => CheckError::UnusableCertificate,
            },
            rustls::Error::InvalidMessage(_) => CheckError::NotTls,
            error => CheckError::Tls(error),
        }
    }
}
