//! The properties of one X.509 certificate (RFC 5280), as OpenSSL judges them.

use rustls::CertificateError;
use rustls::pki_types::{
    CertificateDer, ServerName, SignatureVerificationAlgorithm, SubjectPublicKeyInfoDer, UnixTime,
};
use sha2::{Digest, Sha256, Sha384, Sha512};
use std::net::IpAddr;
use std::ops::Range;
use std::time::Duration;
use webpki::{RawPublicKeyEntity, anchor_from_trusted_cert, spki_for_anchor};
use x509_cert::der::oid::{AssociatedOid, ObjectIdentifier};
use x509_cert::der::{AnyRef, Decode, Encode};
use x509_cert::ext::Extension;
use x509_cert::ext::pkix::name::GeneralName;
use x509_cert::ext::pkix::{
    BasicConstraints, CertificatePolicies, CrlDistributionPoints, ExtendedKeyUsage,
    InhibitAnyPolicy, KeyUsage, NameConstraints, PolicyConstraints, PolicyMappings, SubjectAltName,
};
use x509_cert::spki::AlgorithmIdentifierOwned;
use x509_cert::{Certificate, Version};

const COMMON_NAME: ObjectIdentifier = ObjectIdentifier::new_unwrap("2.5.4.3");
const SERVER_AUTH: ObjectIdentifier = ObjectIdentifier::new_unwrap("1.3.6.1.5.5.7.3.1");
const NETSCAPE_TYPE: ObjectIdentifier = ObjectIdentifier::new_unwrap("2.16.840.1.113730.1.1");
const RSA_PSS: ObjectIdentifier = ObjectIdentifier::new_unwrap("1.2.840.113549.1.1.10");

/// The extensions that may be critical. As in OpenSSL, any policy is acceptable.
const KNOWN_EXTENSIONS: [ObjectIdentifier; 10] = [
    BasicConstraints::OID,
    CertificatePolicies::OID,
    CrlDistributionPoints::OID,
    InhibitAnyPolicy::OID,
    PolicyConstraints::OID,
    PolicyMappings::OID,
    NameConstraints::OID,
    ExtendedKeyUsage::OID,
    KeyUsage::OID,
    SubjectAltName::OID,
];

/// Returns the `tls-server-end-point` channel binding of a certificate (RFC 5929, section 4.1), or
/// `None` if its signature uses no known hash function, as with Ed25519.
pub fn server_end_point(der: &CertificateDer<'_>) -> Option<Vec<u8>> {
    let certificate = Certificate::from_der(der).ok()?;
    let mut algorithm = certificate.signature_algorithm().clone();
    if algorithm.oid == RSA_PSS {
        let parameters = algorithm.parameters?;
        let fields: Vec<AnyRef<'_>> = parameters.decode_as().ok()?;
        algorithm = AlgorithmIdentifierOwned::from_der(fields.first()?.value()).ok()?;
    }

    // Each hash function with RSA, with ECDSA, and by itself.
    Some(match algorithm.oid.to_string().as_str() {
        // SHA-256 replaces MD5 and SHA-1.
        "1.2.840.113549.1.1.4" | "1.2.840.113549.1.1.5" | "1.2.840.10045.4.1" => {
            Sha256::digest(der).to_vec()
        }
        "1.2.840.113549.1.1.11" | "1.2.840.10045.4.3.2" | "2.16.840.1.101.3.4.2.1" => {
            Sha256::digest(der).to_vec()
        }
        "1.2.840.113549.1.1.12" | "1.2.840.10045.4.3.3" | "2.16.840.1.101.3.4.2.2" => {
            Sha384::digest(der).to_vec()
        }
        "1.2.840.113549.1.1.13" | "1.2.840.10045.4.3.4" | "2.16.840.1.101.3.4.2.3" => {
            Sha512::digest(der).to_vec()
        }
        _ => return None,
    })
}

/// Returns a certificate's validity period as times since the Unix epoch, or `None` if it is
/// malformed.
pub fn validity(der: &CertificateDer<'_>) -> Option<Range<Duration>> {
    Certificate::from_der(der).ok().as_ref().map(period)
}

fn period(certificate: &Certificate) -> Range<Duration> {
    let validity = certificate.tbs_certificate().validity();
    validity.not_before.to_unix_duration()..validity.not_after.to_unix_duration()
}

/// A certificate, and the extensions that restrict its use.
#[derive(Debug)]
pub(crate) struct X509 {
    pub(crate) der: CertificateDer<'static>,
    parsed: Certificate,
    constraints: Option<BasicConstraints>,
    key_usage: Option<KeyUsage>,
    purposes: Option<ExtendedKeyUsage>,
    alt_names: Option<SubjectAltName>,
}

impl X509 {
    pub(crate) fn parse(der: &CertificateDer<'_>) -> Result<X509, CertificateError> {
        let parsed = Certificate::from_der(der).map_err(|_| CertificateError::BadEncoding)?;
        Ok(X509 {
            der: der.clone().into_owned(),
            constraints: extension(&parsed)?,
            key_usage: extension(&parsed)?,
            purposes: extension(&parsed)?,
            alt_names: extension(&parsed)?,
            parsed,
        })
    }

    /// Returns the validity period as times since the Unix epoch.
    pub(crate) fn validity(&self) -> Range<Duration> {
        period(&self.parsed)
    }

    pub(crate) fn is_self_issued(&self) -> bool {
        self.names_as_issuer(self)
    }

    /// Returns `true` if this certificate's issuer is the subject of `other`.
    pub(crate) fn names_as_issuer(&self, other: &X509) -> bool {
        self.parsed.tbs_certificate().issuer() == other.parsed.tbs_certificate().subject()
    }

    /// Fails unless a TLS server may present this certificate at `now`.
    pub(crate) fn check_server(&self, now: UnixTime) -> Result<(), CertificateError> {
        let is_for_tls = |usage: KeyUsage| {
            usage.digital_signature() || usage.key_encipherment() || usage.key_agreement()
        };
        // In this bit string, the second bit stands for servers.
        let excludes_servers = |extension: &Extension| {
            let bits = extension.extn_value.as_bytes().get(3);
            extension.extn_id == NETSCAPE_TYPE && bits.is_none_or(|bits| bits & 0x40 == 0)
        };
        if !self.key_usage.is_none_or(is_for_tls) || self.has_extension(excludes_servers) {
            return Err(CertificateError::InvalidPurpose);
        }
        self.check_usable(now)
    }

    /// Returns `true` if this certificate may issue those of servers at `now`.
    pub(crate) fn is_ca(&self, now: UnixTime) -> bool {
        self.constraints.is_some() && self.is_root_ca(now)
    }

    /// Like [`X509::is_ca`], for a trusted certificate, which may predate basic constraints.
    pub(crate) fn is_root_ca(&self, now: UnixTime) -> bool {
        let is_version_1 = self.parsed.tbs_certificate().version() == Version::V1;
        let is_marked = match &self.constraints {
            Some(constraints) => constraints.ca,
            None => self.key_usage.is_some() || (is_version_1 && self.is_self_issued()),
        };
        is_marked
            && self.key_usage.is_none_or(|usage| usage.key_cert_sign())
            && self.check_usable(now).is_ok()
    }

    fn check_usable(&self, time: UnixTime) -> Result<(), CertificateError> {
        if self.has_extension(|it| it.critical && !KNOWN_EXTENSIONS.contains(&it.extn_id)) {
            return Err(CertificateError::UnhandledCriticalExtension);
        }
        let validity = self.parsed.tbs_certificate().validity();
        let not_before = UnixTime::since_unix_epoch(validity.not_before.to_unix_duration());
        let not_after = UnixTime::since_unix_epoch(validity.not_after.to_unix_duration());
        if time < not_before {
            return Err(CertificateError::NotValidYetContext { time, not_before });
        }
        if time > not_after {
            return Err(CertificateError::ExpiredContext { time, not_after });
        }
        match &self.purposes {
            Some(purposes) if !purposes.0.contains(&SERVER_AUTH) => {
                Err(CertificateError::InvalidPurpose)
            }
            _ => Ok(()),
        }
    }

    /// Returns `true` if `length` other CAs may be between this one and a server.
    pub(crate) fn allows_path_length(&self, length: usize) -> bool {
        let constraints = self.constraints.as_ref();
        let limit = constraints.and_then(|constraints| constraints.path_len_constraint);
        limit.is_none_or(|limit| length <= limit.into())
    }

    pub(crate) fn has_name_constraints(&self) -> bool {
        self.has_extension(|extension| extension.extn_id == NameConstraints::OID)
    }

    fn has_extension(&self, predicate: impl Fn(&Extension) -> bool) -> bool {
        let extensions = self.parsed.tbs_certificate().extensions();
        extensions.into_iter().flatten().any(predicate)
    }

    pub(crate) fn has_signed(
        &self,
        other: &X509,
        algorithms: &[&dyn SignatureVerificationAlgorithm],
    ) -> bool {
        if !other.names_as_issuer(self) {
            return false;
        }
        // The signature covers the original bytes, which encoding `parsed` might not reproduce.
        let fields = Vec::<AnyRef<'_>>::from_der(&other.der);
        let Ok([signed, algorithm_id, _]) = fields.as_deref() else {
            return false;
        };
        let signature = other.parsed.signature().raw_bytes();
        signed.to_der().is_ok_and(|signed| {
            algorithms.iter().any(|algorithm| {
                algorithm.signature_alg_id().as_ref() == algorithm_id.value()
                    && is_signature_valid(&self.der, *algorithm, &signed, signature)
            })
        })
    }

    /// Returns the alternative host names and addresses.
    pub(crate) fn alt_hosts(&self) -> impl Iterator<Item = &GeneralName> {
        let names = self.alt_names.iter().flat_map(|names| &names.0);
        names.filter(|name| matches!(name, GeneralName::DnsName(_) | GeneralName::IpAddress(_)))
    }

    /// Fails unless the certificate names `host`. The Common Name counts only if there is no
    /// alternative host, and no second Common Name: psql would read the first, and curl the last.
    pub(crate) fn check_name(&self, host: &ServerName<'_>) -> Result<(), CertificateError> {
        let is_address = matches!(host, ServerName::IpAddress(_));
        let mut presented = Vec::new();
        let mut ignored = Vec::new();
        for name in self.alt_hosts() {
            match name {
                GeneralName::DnsName(name) if is_address => ignored.push(name.to_string()),
                GeneralName::DnsName(name) => presented.push(name.to_string()),
                GeneralName::IpAddress(ip) => presented.push(address_text(ip.as_bytes())),
                _ => {}
            }
        }
        let subject = self.parsed.tbs_certificate().subject();
        let common_names = subject.iter().filter(|part| part.oid == COMMON_NAME);
        if self.alt_hosts().next().is_none()
            && common_names.count() == 1
            && let Ok(Some(name)) = subject.common_name()
        {
            presented.push(name.value().into_owned());
        }

        let text = host.to_str();
        let is_match = |name: &String| match (name.strip_prefix("*."), text.split_once('.')) {
            (Some(domain), Some((_, parent))) if !is_address => {
                domain.eq_ignore_ascii_case(parent) && domain.contains('.')
            }
            _ => name.eq_ignore_ascii_case(&text),
        };
        if presented.iter().any(is_match) {
            return Ok(());
        }
        presented.extend(ignored);
        Err(CertificateError::NotValidForNameContext {
            expected: host.to_owned(),
            presented: presented.iter().map(|name| format!("{name:?}")).collect(),
        })
    }
}

/// Returns a certificate's public key. webpki reads version 1 only as a trust anchor.
pub(crate) fn public_key(der: &CertificateDer<'_>) -> Option<SubjectPublicKeyInfoDer<'static>> {
    Some(spki_for_anchor(&anchor_from_trusted_cert(der).ok()?))
}

/// Returns `true` if the key of `signer` made `signature`.
pub(crate) fn is_signature_valid(
    signer: &CertificateDer<'_>,
    algorithm: &dyn SignatureVerificationAlgorithm,
    message: &[u8],
    signature: &[u8],
) -> bool {
    public_key(signer).is_some_and(|key| {
        RawPublicKeyEntity::try_from(&key)
            .and_then(|key| key.verify_signature(algorithm, message, signature))
            .is_ok()
    })
}

/// Decodes an extension. Fails if it is malformed or repeated.
fn extension<'a, T: Decode<'a> + AssociatedOid>(
    certificate: &'a Certificate,
) -> Result<Option<T>, CertificateError> {
    match certificate.tbs_certificate().get_extension() {
        Ok(found) => Ok(found.map(|(_, extension)| extension)),
        Err(_) => Err(CertificateError::BadEncoding),
    }
}

/// Formats an IP address. Returns an empty string, which matches no host, if it is malformed.
fn address_text(octets: &[u8]) -> String {
    let v4 = <[u8; 4]>::try_from(octets).map(IpAddr::from);
    let address = v4.or_else(|_| <[u8; 16]>::try_from(octets).map(IpAddr::from));
    address.map_or_else(|_| String::new(), |address| address.to_string())
}
