//! The certificates for clients that connect over TLS: reads and checks their files, and makes a self-signed one. Called
//! at the start, when the files change, and by `hubbubd check`. It holds no connection and starts no task.

use crate::files::write_whole;
use anyhow::{bail, Context};
use hubbub_shared::fingerprint::Fingerprint;
use rcgen::{CertificateParams, DnType, KeyPair, PKCS_ECDSA_P256_SHA256};
use rustls::client::verify_server_name;
use rustls::crypto::aws_lc_rs::{default_provider, kx_group};
use rustls::pki_types::pem::PemObject;
use rustls::pki_types::{CertificateDer, PrivateKeyDer, ServerName};
use rustls::server::{NoServerSessionStorage, ParsedCertificate, ServerConfig, WebPkiClientVerifier};
use rustls::RootCertStore;
use std::fs;
use std::io::Read;
use std::net::IpAddr;
use std::os::unix::fs::MetadataExt;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::SystemTime;
use x509_cert::der::Decode;
use x509_cert::ext::pkix::name::GeneralName;
use x509_cert::ext::pkix::SubjectAltName;
use x509_cert::Certificate;

/// The files of the self-signed certificate, in the data folder.
const OWN_CERTIFICATE: &str = "tls-cert.pem";
const OWN_KEY: &str = "tls-key.pem";
/// The longest file, in bytes. The list of all public authorities has some 200 KiB.
const MAX_FILE: u64 = 4 << 20;

/// The files that a server's TLS depends on.
#[derive(Debug, Clone, PartialEq)]
pub struct Files {
    /// The certificate, followed by those of the authorities between it and the root.
    pub certificate: PathBuf,
    /// Its private key.
    pub key: PathBuf,
    /// The authorities whose certificates clients may show.
    pub client_ca: Option<PathBuf>,
}

/// What was read from the files.
pub struct Loaded {
    /// How TLS is spoken.
    pub config: ServerConfig,
    /// The certificate's fingerprint.
    pub fingerprint: Fingerprint,
    /// A problem that does not prevent a start.
    pub warning: Option<String>,
}

/// Which version of the files is there. It changes when one of them is written to or replaced.
pub type Version = Vec<Option<(u64, u64, i64, i64)>>;

impl Files {
    fn all(&self) -> impl Iterator<Item = &PathBuf> {
        [&self.certificate, &self.key].into_iter().chain(&self.client_ca)
    }

    /// The version of the files. Reads none of them.
    pub fn version(&self) -> Version {
        let look = |path: &PathBuf| fs::metadata(path).ok();
        let version = self.all().map(look);
        version.map(|it| it.map(|it| (it.ino(), it.len(), it.ctime(), it.ctime_nsec()))).collect()
    }

    /// Reads and checks the files.
    pub fn load(&self) -> anyhow::Result<Loaded> {
        let chain = certificates(&self.certificate)?;
        let own = chain.first().context("a chain has a first certificate")?;
        let fingerprint = Fingerprint::of(own);
        let warning = out_of_date(own).map(|why| format!("{}: {why}", self.certificate.display()));
        let mut provider = default_provider();
        // The library prefers P-384 to X25519. One thread serves everybody, and X25519 is many times faster.
        provider.kx_groups =
            vec![kx_group::X25519MLKEM768, kx_group::X25519, kx_group::SECP256R1, kx_group::SECP384R1];
        let provider = Arc::new(provider);
        let builder =
            ServerConfig::builder_with_provider(provider.clone()).with_safe_default_protocol_versions()?;
        let builder = match &self.client_ca {
            None => builder.with_no_client_auth(),
            Some(path) => {
                let mut roots = RootCertStore::empty();
                for certificate in certificates(path)? {
                    roots
                        .add(certificate)
                        .with_context(|| format!("{}: not an authority's certificate", path.display()))?;
                }
                let verifier = WebPkiClientVerifier::builder_with_provider(Arc::new(roots), provider);
                builder.with_client_cert_verifier(verifier.allow_unauthenticated().build()?)
            }
        };
        let mut config =
            builder.with_single_cert(chain, private_key(&self.key)?).map_err(|error| match error {
                rustls::Error::InconsistentKeys(_) => anyhow::anyhow!(
                    "the private key in {} does not belong to the certificate in {}",
                    self.key.display(),
                    self.certificate.display()
                ),
                error => {
                    anyhow::anyhow!("{} and {}: {error}", self.certificate.display(), self.key.display())
                }
            })?;
        // A connection lasts long, and a handshake costs little. So no session is kept for the next one, and a client
        // certificate is checked each time.
        config.session_storage = Arc::new(NoServerSessionStorage {});
        config.send_tls13_tickets = 0;
        Ok(Loaded { config, fingerprint, warning })
    }
}

/// Returns the files of the server's self-signed certificate, which the first call creates for `names` and `public_host`.
///
/// An existing certificate that lacks `public_host` is reissued for the same key. Its predecessors follow it in the chain, so
/// that a client that has pinned one of their fingerprints can verify that the key is unchanged.
pub fn self_signed(
    data_dir: &Path,
    server: &str,
    mut names: Vec<String>,
    public_host: Option<&str>,
) -> anyhow::Result<Files> {
    let files =
        Files { certificate: data_dir.join(OWN_CERTIFICATE), key: data_dir.join(OWN_KEY), client_ca: None };
    let write = |path: &Path, text: &[u8]| {
        write_whole(path, text, 0o600).with_context(|| format!("cannot write {}", path.display()))
    };
    let public_host = public_host.and_then(|host| ServerName::try_from(host).ok());
    names.extend(public_host.iter().map(|host| host.to_str().into_owned()));

    if !files.certificate.exists() {
        let key = KeyPair::generate_for(&PKCS_ECDSA_P256_SHA256)?;
        let certificate = params(server, names)?.self_signed(&key)?;
        // The certificate comes last: it shows that both are there.
        write(&files.key, key.serialize_pem().as_bytes())?;
        write(&files.certificate, certificate.pem().as_bytes())?;
    } else if let Some(host) = public_host {
        let current = certificates(&files.certificate)?.swap_remove(0);
        let parsed = Certificate::from_der(&current)?;
        let is_self_signed = parsed.tbs_certificate().issuer() == parsed.tbs_certificate().subject();
        if !is_self_signed || verify_server_name(&ParsedCertificate::try_from(&current)?, &host).is_ok() {
            return Ok(files);
        }

        let host = host.to_str();
        names.extend(host_names(&parsed));
        let mut params = params(server, names)?;
        // OpenSSL finds a trusted certificate by its subject, so each one in the file needs its own.
        params.distinguished_name.push(DnType::OrganizationalUnitName, &*host);
        let certificate = params.self_signed(&KeyPair::try_from(&private_key(&files.key)?)?)?;
        write(&files.certificate, &[certificate.pem().into_bytes(), read(&files.certificate)?].concat())?;
        log::warn!(
            "reissued the self-signed certificate for {host}; hubbub still accepts its earlier fingerprint, but clients with \
             a copy of {} need a new copy",
            files.certificate.display()
        );
    }
    Ok(files)
}

fn params(server: &str, mut names: Vec<String>) -> anyhow::Result<CertificateParams> {
    names.sort();
    names.dedup();
    let mut params = CertificateParams::new(names)?;
    params.distinguished_name.push(DnType::CommonName, server);
    Ok(params)
}

/// Returns the DNS names and IP addresses for which a certificate is valid.
fn host_names(certificate: &Certificate) -> Vec<String> {
    let Ok(Some((_, names))) = certificate.tbs_certificate().get_extension::<SubjectAltName>() else {
        return Vec::new();
    };
    let text = |name: &GeneralName| match name {
        GeneralName::DnsName(name) => Some(name.to_string()),
        GeneralName::IpAddress(octets) => {
            let v4 = <[u8; 4]>::try_from(octets.as_bytes()).map(IpAddr::from);
            let ip = v4.or_else(|_| <[u8; 16]>::try_from(octets.as_bytes()).map(IpAddr::from));
            ip.ok().map(|ip| ip.to_string())
        }
        _ => None,
    };
    names.0.iter().filter_map(text).collect()
}

/// The fingerprint of the certificate in a file.
pub fn fingerprint(path: &Path) -> anyhow::Result<Fingerprint> {
    Ok(Fingerprint::of(&certificates(path)?[0]))
}

/// The name in a client's certificate: the subject's common name, or else the first DNS name or email address.
pub fn name(certificate: &CertificateDer<'_>) -> Option<String> {
    let certificate = Certificate::from_der(certificate).ok()?;
    let certificate = certificate.tbs_certificate();
    if let Ok(Some(name)) = certificate.subject().common_name() {
        return Some(name.value().into_owned());
    }
    let (_, names) = certificate.get_extension::<SubjectAltName>().ok()??;
    names.0.iter().find_map(|name| match name {
        GeneralName::DnsName(name) | GeneralName::Rfc822Name(name) => Some(name.to_string()),
        _ => None,
    })
}

/// Returns the start of a certificate's validity, in seconds since the Unix epoch.
pub fn not_before(certificate: &CertificateDer<'_>) -> Option<u64> {
    let certificate = Certificate::from_der(certificate).ok()?;
    Some(certificate.tbs_certificate().validity().not_before.to_unix_duration().as_secs())
}

fn read(path: &Path) -> anyhow::Result<Vec<u8>> {
    let mut bytes = Vec::new();
    let read = fs::File::open(path).and_then(|file| file.take(MAX_FILE).read_to_end(&mut bytes));
    read.with_context(|| format!("cannot read {}", path.display()))?;
    Ok(bytes)
}

/// The certificates in a PEM file, at least one.
fn certificates(path: &Path) -> anyhow::Result<Vec<CertificateDer<'static>>> {
    let found: Result<Vec<_>, _> = CertificateDer::pem_slice_iter(&read(path)?).collect();
    let found = found.with_context(|| format!("{} is not a valid PEM file", path.display()))?;
    if found.is_empty() {
        bail!(
            "{} has no certificate: it must be a PEM file, with -----BEGIN CERTIFICATE-----",
            path.display()
        );
    }
    Ok(found)
}

fn private_key(path: &Path) -> anyhow::Result<PrivateKeyDer<'static>> {
    let bytes = read(path)?;
    PrivateKeyDer::from_pem_slice(&bytes).map_err(|error| {
        let path = path.display();
        if memchr::memmem::find(&bytes, b"ENCRYPTED").is_some() {
            anyhow::anyhow!(
                "the private key in {path} has a password; remove it with `openssl pkey -in {path}`"
            )
        } else {
            anyhow::anyhow!(
                "{path} has no private key in PEM form, such as -----BEGIN PRIVATE KEY----- ({error})"
            )
        }
    })
}

/// Whether the certificate has expired or is not valid yet. Clients will refuse it, unless they know its fingerprint.
fn out_of_date(certificate: &CertificateDer<'_>) -> Option<String> {
    let certificate = Certificate::from_der(certificate).ok()?;
    let validity = certificate.tbs_certificate().validity();
    let (from, until) = (validity.not_before.to_system_time(), validity.not_after.to_system_time());
    let now = SystemTime::now();
    if until < now {
        Some(format!("the certificate expired at {}", humantime::format_rfc3339_seconds(until)))
    } else if now < from {
        Some(format!("the certificate is valid only from {}", humantime::format_rfc3339_seconds(from)))
    } else {
        None
    }
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used)]
    use super::*;
    use std::os::unix::fs::PermissionsExt;

    fn made(dir: &Path) -> Files {
        self_signed(dir, "alpha", vec!["localhost".into(), "127.0.0.1".into()], None).unwrap()
    }

    fn told(files: &Files) -> String {
        format!("{:#}", files.load().err().expect("it is wrong"))
    }

    #[test]
    fn a_self_signed_certificate_is_made_once_and_kept_private() {
        let dir = tempfile::tempdir().unwrap();
        let files = made(dir.path());
        let first = files.load().unwrap();
        assert_eq!(first.warning, None);
        let version = files.version();
        assert_eq!(made(dir.path()), files);
        assert_eq!((files.version(), files.load().unwrap().fingerprint), (version, first.fingerprint));
        assert_eq!(fingerprint(&files.certificate).unwrap(), first.fingerprint);
        assert_eq!(fs::metadata(&files.key).unwrap().permissions().mode() & 0o777, 0o600);
        assert_eq!(name(&certificates(&files.certificate).unwrap()[0]).as_deref(), Some("alpha"));
    }

    #[test]
    fn a_certificate_is_reissued_once_for_a_new_public_host_and_keeps_its_names() {
        let dir = tempfile::tempdir().unwrap();
        let chain = |names: &[&str], host| {
            let names = names.iter().map(ToString::to_string).collect();
            let files = self_signed(dir.path(), "alpha", names, Some(host)).unwrap();
            files.load().unwrap();
            certificates(&files.certificate).unwrap()
        };
        let names = |chain: &[CertificateDer<'_>]| host_names(&Certificate::from_der(&chain[0]).unwrap());

        let first = chain(&["::1"], "a.example.org");
        assert_eq!(names(&first), ["::1", "a.example.org"]);
        assert_eq!(chain(&["10.0.0.1"], "A.example.org"), first);

        let second = chain(&[], "10.0.0.2");
        assert_eq!(names(&second), ["10.0.0.2", "::1", "a.example.org"]);
        assert_eq!(second[1..], first);
        assert_eq!(chain(&[], "10.0.0.2"), second);
    }

    #[test]
    fn an_error_names_the_file_and_what_is_wrong() {
        let (one, two) = (tempfile::tempdir().unwrap(), tempfile::tempdir().unwrap());
        let (mut files, other) = (made(one.path()), made(two.path()));
        let certificate = files.certificate.clone();
        files.key = other.key;
        assert!(told(&files).contains("does not belong to the certificate in"), "{}", told(&files));
        files.key = certificate.clone();
        assert!(told(&files).contains("tls-cert.pem has no private key"), "{}", told(&files));
        let wrong = one.path().join("wrong.pem");
        fs::write(
            &wrong,
            "-----BEGIN ENCRYPTED PRIVATE KEY-----\nAAAA\n-----END ENCRYPTED PRIVATE KEY-----\n",
        )
        .unwrap();
        files.key = wrong.clone();
        assert!(told(&files).contains("has a password"), "{}", told(&files));
        files.certificate = wrong.clone();
        assert!(told(&files).contains("wrong.pem has no certificate"), "{}", told(&files));
        files.certificate = one.path().join("absent.pem");
        assert!(
            told(&files).contains("cannot read") && told(&files).contains("absent.pem"),
            "{}",
            told(&files)
        );
        files = Files { certificate, key: one.path().join(OWN_KEY), client_ca: Some(wrong) };
        assert!(told(&files).contains("wrong.pem has no certificate"), "{}", told(&files));
    }
}
