//! Why a check failed, in the words of its alert.

use domain::base::iana::{Rcode, Rtype};
use hubbub_shared::encoding::text::pluralize;
use rustix::io::Errno;
use rustls::CertificateError;
use std::io::{self, ErrorKind};
use std::time::Duration;

/// Why this system could not make a check. It says nothing about the target.
#[derive(Debug, thiserror::Error)]
pub enum LocalError {
    /// The system refuses ICMP datagram sockets.
    #[error("the hub's system does not allow ping (see net.ipv4.ping_group_range)")]
    PingForbidden,
    /// The process lacks a file descriptor, a thread or memory.
    #[error("the hub is out of resources: {0}")]
    Exhausted(#[from] io::Error),
    /// Other checks hold all the memory that is set aside for large bodies.
    #[error("the hub is reading too many large answers at once")]
    NoMemory,
}

/// The cause of a failed check. Its message is the same for each check, and contains no secret.
#[derive(Debug, thiserror::Error)]
pub(super) enum CheckError {
    #[error(transparent)]
    Local(#[from] LocalError),
    #[error("Nothing is checked, because this is a drill")]
    Drill,
    #[error("The address is invalid")]
    InvalidAddress,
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
    #[error("There is no answer within {}", pluralize(.0.as_secs_f32(), "second"))]
    Timeout(Duration),
    #[error("The connection fails: {0}")]
    Io(io::Error),

    #[error("The answer is not TLS")]
    NotTls,
    #[error("The answer is not TLS; if the site has no certificate, use http://")]
    NotHttps,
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
    #[error("The response is not complete within {}", pluralize(.0.as_secs_f32(), "second"))]
    SlowBody(Duration),
    #[error("The response cannot be decompressed")]
    Undecodable,
    #[error("The server sends too much")]
    Flood,

    #[error("The answer is not valid DNS")]
    NotDns,
    #[error("The name {0} does not exist (NXDOMAIN)")]
    NoSuchName(String),
    #[error("The name {name} has no {kind} record")]
    NoRecord { name: String, kind: Rtype },
    #[error("The name server cannot resolve {0} (SERVFAIL)")]
    ServerFailure(String),
    #[error("The name server refuses to resolve {0} (REFUSED)")]
    QueryRefused(String),
    #[error("The name server answers with the error {0}")]
    DnsError(Rcode),
}

impl CheckError {
    /// Classifies an error of a socket, of TLS or of HTTP, in a check that may take `timeout`.
    pub(super) fn from_io(error: io::Error, timeout: Duration) -> CheckError {
        match error.kind() {
            _ if is_exhaustion(&error) => LocalError::Exhausted(error).into(),
            ErrorKind::ConnectionRefused => CheckError::Refused,
            ErrorKind::ConnectionReset | ErrorKind::ConnectionAborted | ErrorKind::BrokenPipe => {
                CheckError::Reset
            }
            ErrorKind::HostUnreachable | ErrorKind::NetworkUnreachable => CheckError::Unreachable,
            ErrorKind::UnexpectedEof => CheckError::Closed,
            ErrorKind::TimedOut => CheckError::Timeout(timeout),
            ErrorKind::QuotaExceeded => CheckError::Flood,
            _ => (error.downcast::<rustls::Error>().map(CheckError::from))
                .or_else(|error| error.downcast::<hyper::Error>().map(CheckError::from))
                .unwrap_or_else(CheckError::Io),
        }
    }
}

impl From<hyper::Error> for CheckError {
    fn from(error: hyper::Error) -> CheckError {
        if error.is_parse_too_large() {
            CheckError::LargeHeaders
        } else if error.is_parse() {
            CheckError::NotHttp
        } else {
            CheckError::Closed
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

/// Returns `true` if `error` says that this system lacks a descriptor or memory.
pub(super) fn is_exhaustion(error: &io::Error) -> bool {
    let errno = Errno::from_io_error(error);
    error.kind() == ErrorKind::OutOfMemory
        || matches!(errno, Some(Errno::MFILE | Errno::NFILE | Errno::NOBUFS))
}
