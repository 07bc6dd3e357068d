//! Decides whether to trust a server's certificate, for every outgoing TLS connection.
//!
//! webpki accepts only what public CAs issue today. Operators also have certificates that OpenSSL
//! accepts, and therefore curl and psql: X.509 version 1, a self-signed one that is marked as a CA,
//! and one with its name in the Common Name. If webpki refuses a chain, a second check admits
//! those. It evaluates no name constraints, and refuses a chain that has any.

mod certificate;
#[cfg(test)]
mod tests;

pub use certificate::{server_end_point, validity};

use certificate::{X509, is_signature_valid, public_key};
use rustls::client::danger::{HandshakeSignatureValid, ServerCertVerified, ServerCertVerifier};
use rustls::crypto::{self, WebPkiSupportedAlgorithms};
use rustls::pki_types::{CertificateDer, ServerName, UnixTime};
use rustls::{CertificateError, DigitallySignedStruct, Error, SignatureScheme};
use std::io;
use std::ops::Range;
use std::time::Duration;
use webpki::{EndEntityCert, KeyUsage, VerifiedPath, anchor_from_trusted_cert};

/// How many of the CA certificates that a server sends are considered. Real chains have up to four.
/// If they all have the same name, webpki tries every permutation.
const MAX_INTERMEDIATES: usize = 4;

/// The requirements for a server's certificate. The handshake's signature is always checked.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Verification {
    /// Nothing, as with psql if it has no root certificate.
    None,
    /// A valid chain to a trusted, self-signed certificate, as with psql's `verify-ca`.
    PsqlCa,
    /// That, and the host's name, as with psql's `verify-full`.
    PsqlFull,
    /// A valid chain to any trusted certificate, and the host's name, as with curl.
    Curl,
}

/// A verifier for rustls that trusts the certificates that curl or psql would.
#[derive(Debug)]
pub struct ServerVerifier {
    verification: Verification,
    trusted: Vec<X509>,
    algorithms: WebPkiSupportedAlgorithms,
}

impl ServerVerifier {
    /// Creates a verifier. Ignores any of the `trusted` certificates that is malformed.
    pub fn new(verification: Verification, trusted: &[CertificateDer<'_>]) -> ServerVerifier {
        ServerVerifier {
            verification,
            trusted: trusted.iter().flat_map(X509::parse).collect(),
            algorithms: crypto::aws_lc_rs::default_provider().signature_verification_algorithms,
        }
    }

    /// Verifies a server's certificate for `host`, and returns the validity period of the first
    /// certificate whose expiry breaks the chain, as times since the Unix epoch. A CA's certificate
    /// does not count if another chain does without it, as with an old cross-signature.
    ///
    /// # Errors
    ///
    /// Fails like [`ServerCertVerifier::verify_server_cert`].
    pub fn verified_validity(
        &self,
        certificate: &CertificateDer<'_>,
        intermediates: &[CertificateDer<'_>],
        host: &ServerName<'_>,
        now: UnixTime,
    ) -> Result<Range<Duration>, Error> {
        let leaf = X509::parse(certificate)?;
        let sent = usable_intermediates(intermediates, now);
        self.verify(&leaf, &sent, host, now)?;

        // Usually all issuers outlive the server's certificate, and nothing more is verified.
        let remaining = Duration::from_secs(now.as_secs())..leaf.validity().end;
        let is_named = |issuer: &&X509| {
            let mut chain = sent.iter().chain([&leaf]);
            chain.any(|certificate| certificate.names_as_issuer(issuer))
        };
        let mut periods: Vec<_> = (sent.iter().chain(&self.trusted))
            .filter(|issuer| remaining.contains(&issuer.validity().end))
            .filter(is_named)
            .map(X509::validity)
            .collect();
        periods.sort_by_key(|period| period.end);
        let breaking = periods.into_iter().find(|period| {
            let afterwards = UnixTime::since_unix_epoch(period.end + Duration::from_secs(1));
            self.verify(&leaf, &sent, host, afterwards).is_err()
        });
        Ok(breaking.unwrap_or(leaf.validity()))
    }

    fn verify(
        &self,
        leaf: &X509,
        sent: &[X509],
        host: &ServerName<'_>,
        now: UnixTime,
    ) -> Result<(), CertificateError> {
        leaf.check_server(now)?;

        let is_curl = self.verification == Verification::Curl;
        let (mut anchors, mut intermediates): (Vec<_>, Vec<_>) = self
            .trusted
            .iter()
            .partition(|trusted| is_curl || trusted.is_self_issued());
        intermediates.extend(sent);
        intermediates.retain(|intermediate| intermediate.is_ca(now));
        // Of a system's 150 roots, only those that the chain names are worth parsing for webpki.
        anchors.retain(|anchor| {
            let mut chain = intermediates.iter().chain([&leaf]);
            let is_named = chain.any(|certificate| certificate.names_as_issuer(anchor));
            anchor.der == leaf.der || (is_named && anchor.is_root_ca(now))
        });

        let host = (self.verification != Verification::PsqlCa).then_some(host);
        let by_webpki = self.verify_with_webpki(leaf, &anchors, &intermediates, host, now);
        // webpki does not apply name constraints to the Common Name.
        if by_webpki.is_ok() && leaf.alt_hosts().next().is_some() {
            return Ok(());
        }

        let mut current = leaf;
        for depth in 0..=MAX_INTERMEDIATES + 1 {
            if current.has_name_constraints() {
                return Err(CertificateError::UnhandledCriticalExtension);
            }
            if anchors.iter().any(|anchor| anchor.der == current.der) {
                return host.map_or(Ok(()), |host| leaf.check_name(host));
            }
            let mut issuers = anchors.iter().chain(&intermediates);
            current = issuers
                .find(|issuer| {
                    issuer.allows_path_length(depth)
                        && issuer.has_signed(current, self.algorithms.all)
                })
                .ok_or(CertificateError::UnknownIssuer)?;
        }
        Err(CertificateError::UnknownIssuer)
    }

    fn verify_with_webpki(
        &self,
        leaf: &X509,
        anchors: &[&X509],
        intermediates: &[&X509],
        host: Option<&ServerName<'_>>,
        now: UnixTime,
    ) -> Result<(), webpki::Error> {
        // webpki ignores the path length constraint of a trust anchor.
        let check_length = |path: &VerifiedPath<'_>| {
            let length = path.intermediate_certificates().count();
            let mut exceeded = anchors
                .iter()
                .filter(|anchor| !anchor.allows_path_length(length));
            if exceeded
                .any(|anchor| anchor_from_trusted_cert(&anchor.der).as_ref() == Ok(path.anchor()))
            {
                return Err(webpki::Error::PathLenConstraintViolated);
            }
            Ok(())
        };
        let anchors: Vec<_> = anchors
            .iter()
            .flat_map(|anchor| anchor_from_trusted_cert(&anchor.der))
            .collect();
        let intermediates: Vec<_> = intermediates.iter().map(|ca| ca.der.clone()).collect();

        let leaf = EndEntityCert::try_from(&leaf.der)?;
        let algorithms = self.algorithms.all;
        let usage = KeyUsage::server_auth();
        leaf.verify_for_usage(
            algorithms,
            &anchors,
            &intermediates,
            now,
            usage,
            None,
            Some(&check_length),
        )?;
        host.map_or(Ok(()), |host| leaf.verify_is_valid_for_subject_name(host))
    }
}

impl ServerCertVerifier for ServerVerifier {
    fn verify_server_cert(
        &self,
        certificate: &CertificateDer<'_>,
        intermediates: &[CertificateDer<'_>],
        host: &ServerName<'_>,
        _: &[u8],
        now: UnixTime,
    ) -> Result<ServerCertVerified, Error> {
        if self.verification != Verification::None {
            let sent = usable_intermediates(intermediates, now);
            self.verify(&X509::parse(certificate)?, &sent, host, now)?;
        }
        Ok(ServerCertVerified::assertion())
    }

    fn verify_tls12_signature(
        &self,
        message: &[u8],
        certificate: &CertificateDer<'_>,
        signed: &DigitallySignedStruct,
    ) -> Result<HandshakeSignatureValid, Error> {
        let is_valid = self.algorithms.mapping.iter().any(|(scheme, algorithms)| {
            *scheme == signed.scheme
                && algorithms.iter().any(|algorithm| {
                    is_signature_valid(certificate, *algorithm, message, signed.signature())
                })
        });
        if !is_valid {
            return Err(CertificateError::BadSignature.into());
        }
        Ok(HandshakeSignatureValid::assertion())
    }

    fn verify_tls13_signature(
        &self,
        message: &[u8],
        certificate: &CertificateDer<'_>,
        signed: &DigitallySignedStruct,
    ) -> Result<HandshakeSignatureValid, Error> {
        let key = public_key(certificate).ok_or(CertificateError::BadEncoding)?;
        crypto::verify_tls13_signature_with_raw_key(message, &key, signed, &self.algorithms)
    }

    fn supported_verify_schemes(&self) -> Vec<SignatureScheme> {
        self.algorithms.supported_schemes()
    }
}

/// Returns the first few of the certificates that a server has `sent` that are CAs at `now`.
fn usable_intermediates(sent: &[CertificateDer<'_>], now: UnixTime) -> Vec<X509> {
    let parsed = sent.iter().flat_map(X509::parse);
    let cas = parsed.filter(|certificate| certificate.is_ca(now));
    cas.take(MAX_INTERMEDIATES).collect()
}

/// Loads the system's trusted certificates, or those in `SSL_CERT_FILE` and `SSL_CERT_DIR`. Blocks.
pub fn system_certificates() -> Vec<CertificateDer<'static>> {
    rustls_native_certs::load_native_certs().certs
}

/// Rewrites the error of a handshake that failed for lack of trust, so that it says to add a
/// certificate to `store`. Returns other errors unchanged.
pub fn explain_untrusted(error: io::Error, store: &str) -> io::Error {
    let cause = error.get_ref().and_then(|cause| cause.downcast_ref());
    if cause != Some(&Error::InvalidCertificate(CertificateError::UnknownIssuer)) {
        return error;
    }
    let message = format!(
        "the certificate is not from a trusted, unexpired CA; to trust it, add its root CA's \
         certificate, or itself if it is self-signed, to {store} (a certificate that violates \
         RFC 5280 is ignored there)"
    );
    io::Error::new(error.kind(), message)
}
