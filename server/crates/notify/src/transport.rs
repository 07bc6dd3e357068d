//! Options for connecting to other services.

use crate::OutboundProxy;
use hubbub_tls::{ServerVerifier, Verification};
use rustls::ClientConfig;
use rustls::pki_types::CertificateDer;
use std::sync::Arc;
use std::time::Duration;

/// The options that the HTTP and SMTP clients share.
#[derive(Clone)]
pub(crate) struct TransportOptions {
    /// The time limit of an attempt.
    pub(crate) timeout: Duration,
    /// Root certificates to trust in addition to the system's.
    pub(crate) extra_roots: Vec<CertificateDer<'static>>,
    /// The proxy for HTTP. Mail does not use it.
    pub(crate) proxy: Option<OutboundProxy>,
}

impl TransportOptions {
    /// Returns the TLS settings of a client. Blocks while it loads the system's certificates.
    pub(crate) fn load_tls_config(&self) -> Arc<ClientConfig> {
        Arc::new(tls_config(self.load_verifier()))
    }

    /// Returns a verifier for the trusted roots. Blocks while it loads the system's certificates.
    pub(crate) fn load_verifier(&self) -> ServerVerifier {
        let mut trusted = hubbub_tls::system_certificates();
        trusted.extend_from_slice(&self.extra_roots);
        ServerVerifier::new(Verification::Curl, &trusted)
    }
}

/// Returns the TLS settings of a client that accepts the certificates that `verifier` does.
pub(crate) fn tls_config(verifier: ServerVerifier) -> ClientConfig {
    let provider = Arc::new(rustls::crypto::aws_lc_rs::default_provider());
    ClientConfig::builder_with_provider(provider)
        .with_safe_default_protocol_versions()
        .expect("the provider supports the default versions")
        .dangerous()
        .with_custom_certificate_verifier(Arc::new(verifier))
        .with_no_client_auth()
}
