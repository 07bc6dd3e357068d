//! Attacks that no ordinary server can stage. The system tests compare the rest with psql and curl.

#![allow(clippy::unwrap_used)]

use super::*;
use rcgen::{CertificateParams, CertifiedKey, CustomExtension, KeyPair};
use rustls::sign::SingleCertAndKey;
use rustls::version::{TLS12, TLS13};
use rustls::{ClientConfig, ClientConnection, Connection, ServerConfig, ServerConnection};
use std::sync::Arc;

#[test]
fn trusted_certificate_is_useless_without_its_key() {
    let CertifiedKey { cert, signing_key } =
        rcgen::generate_simple_self_signed(["localhost".to_owned()]).unwrap();
    let other_key = KeyPair::generate().unwrap();
    for version in [&TLS12, &TLS13] {
        for verification in [Verification::None, Verification::Curl] {
            assert_eq!(
                handshake(cert.der(), &signing_key, version, verification),
                Ok(())
            );
            assert_eq!(
                handshake(cert.der(), &other_key, version, verification),
                Err(CertificateError::BadSignature.into())
            );
        }
    }
}

#[test]
fn policy_extensions_may_be_critical() {
    let key = KeyPair::generate().unwrap();
    let unhandled = Err(CertificateError::UnhandledCriticalExtension.into());
    // The four policy extensions (RFC 5280, section 4.2.1), and an unassigned number.
    for (number, expected) in [
        (32, Ok(())),
        (33, Ok(())),
        (36, Ok(())),
        (54, Ok(())),
        (127, unhandled),
    ] {
        let empty_sequence = vec![0x30, 0];
        let mut extension = CustomExtension::from_oid_content(&[2, 5, 29, number], empty_sequence);
        extension.set_criticality(true);
        let mut params = CertificateParams::new(["localhost".to_owned()]).unwrap();
        params.custom_extensions.push(extension);
        let certificate = params.self_signed(&key).unwrap();
        let result = handshake(certificate.der(), &key, &TLS13, Verification::Curl);
        assert_eq!(result, expected, "2.5.29.{number}");
    }
}

/// Connects to a server that presents the trusted `certificate`, and signs with `key`.
fn handshake(
    certificate: &CertificateDer<'static>,
    key: &KeyPair,
    version: &'static rustls::SupportedProtocolVersion,
    verification: Verification,
) -> Result<(), Error> {
    let provider = Arc::new(crypto::aws_lc_rs::default_provider());
    let key = key.serialize_der().try_into().unwrap();
    let key = provider.key_provider.load_private_key(key)?;
    let chain = vec![certificate.clone()];
    let verifier = ServerVerifier::new(verification, &chain);
    let identity = SingleCertAndKey::from(rustls::sign::CertifiedKey::new(chain, key));
    let server = ServerConfig::builder_with_provider(provider.clone())
        .with_protocol_versions(&[version])?
        .with_no_client_auth()
        .with_cert_resolver(Arc::new(identity));
    let client = ClientConfig::builder_with_provider(provider)
        .with_safe_default_protocol_versions()?
        .dangerous()
        .with_custom_certificate_verifier(Arc::new(verifier))
        .with_no_client_auth();

    let name = "localhost".try_into().unwrap();
    let mut sender = Connection::from(ClientConnection::new(Arc::new(client), name)?);
    let mut receiver = Connection::from(ServerConnection::new(Arc::new(server))?);
    while sender.is_handshaking() || receiver.is_handshaking() {
        let mut flight = Vec::new();
        sender.write_tls(&mut flight).unwrap();
        let mut unread = flight.as_slice();
        while !unread.is_empty() {
            receiver.read_tls(&mut unread).unwrap();
            receiver.process_new_packets()?;
        }
        std::mem::swap(&mut sender, &mut receiver);
    }
    Ok(())
}
