//! Options for connecting to other services.

use rustls::pki_types::CertificateDer;
use std::time::Duration;

/// The options that the HTTP and SMTP clients share.
#[derive(Clone)]
pub(crate) struct TransportOptions {
    /// The time limit of an attempt.
    pub(crate) timeout: Duration,
    /// Root certificates to trust in addition to the system's.
    pub(crate) extra_roots: Vec<CertificateDer<'static>>,
}
