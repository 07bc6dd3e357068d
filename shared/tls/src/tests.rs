//! The expiry of chains, and attacks that no ordinary server can stage.
//! The system tests compare the rest with psql and curl.

#![allow(clippy::unwrap_used)]

use super::*;
use rcgen::{
    BasicConstraints, CertificateParams, CertifiedKey, CustomExtension, DnType, IsCa, Issuer,
    KeyPair, date_time_ymd,
};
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

#[test]
fn chain_expires_with_the_first_certificate_that_it_needs() {
    let new_year = |year| Duration::from_secs(date_time_ymd(year, 1, 1).unix_timestamp() as u64);
    let keys = [(); 4].map(|()| KeyPair::generate().unwrap());
    let [old_root, root, middle, leaf] = [0, 1, 2, 3];
    let params = |subject: usize, end| {
        let mut params = CertificateParams::new(["localhost".to_owned()]).unwrap();
        let name = subject.to_string();
        params.distinguished_name.push(DnType::CommonName, name);
        params.not_after = date_time_ymd(end, 1, 1);
        if subject != leaf {
            params.is_ca = IsCa::Ca(BasicConstraints::Unconstrained);
        }
        params
    };
    let issue = |&(subject, issuer, end): &(usize, usize, i32)| {
        let issuer = Issuer::new(params(issuer, end), &keys[issuer]);
        let certificate = params(subject, end).signed_by(&keys[subject], &issuer);
        certificate.unwrap().der().clone()
    };

    // Each certificate is its subject, its issuer and the year of its expiry.
    let roots = [(old_root, old_root, 2032), (root, root, 2090)];
    let verifier = ServerVerifier::new(Verification::Curl, &roots.each_ref().map(issue));
    let server = issue(&(leaf, middle, 2040));
    let host = ServerName::try_from("localhost").unwrap();
    let now = UnixTime::since_unix_epoch(new_year(2030));
    for (sent, expected) in [
        (&[(middle, root, 2050)][..], 2040),
        (&[(middle, root, 2035)], 2035),
        (&[(middle, old_root, 2050)], 2032),
        (&[(middle, root, 2050), (root, old_root, 2025)], 2040),
        (&[(middle, root, 2050), (root, old_root, 2031)], 2040),
        (&[(middle, old_root, 2031), (middle, root, 2036)], 2036),
    ] {
        let chain = Vec::from_iter(sent.iter().map(issue));
        let validity = verifier.verified_validity(&server, &chain, &host, now);
        assert_eq!(validity.unwrap().end, new_year(expected), "{sent:?}");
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
