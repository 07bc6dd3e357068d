//! Options for connecting to other services.

use crate::OutboundProxy;
use hubbub_tls::{ServerVerifier, Verification};
use rustls::ClientConfig;
use rustls::crypto::CryptoProvider;
use rustls::crypto::aws_lc_rs::default_provider;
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
        Arc::new(tls_config(default_provider(), self.load_verifier()))
    }

    /// Returns a verifier for the trusted roots. Blocks while it loads the system's certificates.
    pub(crate) fn load_verifier(&self) -> ServerVerifier {
        let mut trusted = hubbub_tls::system_certificates();
        trusted.extend_from_slice(&self.extra_roots);
        ServerVerifier::new(Verification::Curl, &trusted)
    }
}

/// Returns the TLS settings of a client that accepts the certificates that `verifier` does.
pub(crate) fn tls_config(provider: CryptoProvider, verifier: ServerVerifier) -> ClientConfig {
    ClientConfig::builder_with_provider(Arc::new(provider))
        .with_safe_default_protocol_versions()
        .expect("the provider supports the default versions")
        .dangerous()
        .with_custom_certificate_verifier(Arc::new(verifier))
        .with_no_client_auth()
}
