//! Loading and validation of TLS certificates, and generation of a self-signed one.

use crate::files::write_atomic;
use anyhow::{Context, anyhow, bail};
use hubbub_shared::fingerprint::Fingerprint;
use hubbub_shared::{clock, config_file};
use rcgen::{CertificateParams, DnType, KeyPair, PKCS_ECDSA_P256_SHA256};
use rustls::RootCertStore;
use rustls::client::verify_server_name;
use rustls::crypto::aws_lc_rs::{default_provider, kx_group};
use rustls::pki_types::pem::PemObject;
use rustls::pki_types::{CertificateDer, PrivateKeyDer, ServerName};
use rustls::server::{
    NoServerSessionStorage, ParsedCertificate, ServerConfig, WebPkiClientVerifier,
};
use rustls::sign::CertifiedKey;
use std::fs;
use std::net::IpAddr;
use std::ops::Range;
use std::os::unix::fs::MetadataExt;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::SystemTime;
use x509_cert::Certificate;
use x509_cert::der::Decode;
use x509_cert::ext::pkix::SubjectAltName;
use x509_cert::ext::pkix::name::GeneralName;

/// File names of the self-signed certificate and its key in the data directory.
const SELF_SIGNED_CERT_FILE: &str = "tls-cert.pem";
const SELF_SIGNED_KEY_FILE: &str = "tls-key.pem";

/// Paths of the PEM files that configure TLS.
#[derive(Debug, Clone, PartialEq)]
pub struct TlsFiles {
    /// The certificate chain, leaf first.
    pub certificate: PathBuf,
    /// The private key of the leaf certificate.
    pub key: PathBuf,
    /// The CAs trusted to issue client certificates.
    pub client_ca: Option<PathBuf>,
}

/// A TLS configuration loaded from [`TlsFiles`].
pub struct LoadedTls {
    pub config: Arc<ServerConfig>,
    /// The fingerprint of the leaf certificate.
    pub fingerprint: Fingerprint,
    /// The validity period of the leaf certificate, or `None` if it cannot be parsed.
    pub validity: Option<Range<SystemTime>>,
    /// A non-fatal problem, such as an expired certificate.
    pub warning: Option<String>,
}

/// The inode, size and ctime of each file. Changes whenever a file is modified or replaced.
pub(crate) type FileVersions = Vec<Option<(u64, u64, i64, i64)>>;

impl TlsFiles {
    fn paths(&self) -> impl Iterator<Item = &PathBuf> {
        [&self.certificate, &self.key]
            .into_iter()
            .chain(&self.client_ca)
    }

    /// Returns the current version of the files, from their metadata alone.
    pub fn version(&self) -> FileVersions {
        self.paths()
            .map(|path| fs::metadata(path).ok())
            .map(|meta| meta.map(|meta| (meta.ino(), meta.len(), meta.ctime(), meta.ctime_nsec())))
            .collect()
    }

    /// Reads and validates the files, and builds the rustls configuration.
    pub fn load(&self) -> anyhow::Result<LoadedTls> {
        let chain = read_certificates(&self.certificate)?;
        let leaf = chain.first().context("the certificate chain is empty")?;
        let fingerprint = Fingerprint::from_der(leaf);
        let validity = validity(leaf);
        let warning = validity
            .as_ref()
            .and_then(validity_problem)
            .map(|problem| format!("{}: {problem}", self.certificate.display()));

        let mut provider = default_provider();
        // rustls prefers P-384 to X25519, but X25519 is many times faster, and handshakes run on
        // the thread that serves all clients.
        provider.kx_groups = vec![
            kx_group::X25519MLKEM768,
            kx_group::X25519,
            kx_group::SECP256R1,
            kx_group::SECP384R1,
        ];
        let provider = Arc::new(provider);

        let builder = ServerConfig::builder_with_provider(provider.clone())
            .with_safe_default_protocol_versions()?;
        let builder = match &self.client_ca {
            None => builder.with_no_client_auth(),
            Some(path) => {
                let mut roots = RootCertStore::empty();
                for certificate in read_certificates(path)? {
                    roots
                        .add(certificate)
                        .with_context(|| format!("{}: not a CA certificate", path.display()))?;
                }
                let verifier =
                    WebPkiClientVerifier::builder_with_provider(Arc::new(roots), provider);
                builder.with_client_cert_verifier(verifier.allow_unauthenticated().build()?)
            }
        };

        let mut config = builder
            .with_single_cert(chain, read_private_key(&self.key)?)
            .map_err(|error| self.explain(error))?;

        // Disable session resumption so that client certificates are verified on every connection.
        // Connections are long-lived, so full handshakes cost little.
        config.session_storage = Arc::new(NoServerSessionStorage {});
        config.send_tls13_tickets = 0;
        Ok(LoadedTls {
            config: Arc::new(config),
            fingerprint,
            validity,
            warning,
        })
    }

    /// Explains why rustls has rejected the certificate or its key.
    fn explain(&self, error: rustls::Error) -> anyhow::Error {
        let certificate = self.certificate.display();
        let key = self.key.display();
        if let rustls::Error::InconsistentKeys(_) = error {
            anyhow!("the private key in {key} does not match the certificate in {certificate}")
        } else {
            anyhow!("{certificate} and {key}: {error}")
        }
    }
}

/// Returns the files of the server's self-signed certificate. If the certificate does not exist
/// yet, it is created for the host names in `names` and for `public_host`.
///
/// If an existing certificate is not valid for `public_host`, it is reissued with the same key. The
/// earlier certificates follow the new one in the chain, so a client that has pinned an earlier
/// fingerprint can verify that the key is unchanged.
pub fn self_signed(
    data_dir: &Path,
    server: &str,
    mut names: Vec<String>,
    public_host: Option<&str>,
) -> anyhow::Result<TlsFiles> {
    let files = TlsFiles {
        certificate: data_dir.join(SELF_SIGNED_CERT_FILE),
        key: data_dir.join(SELF_SIGNED_KEY_FILE),
        client_ca: None,
    };
    let public_host = public_host.and_then(|host| ServerName::try_from(host).ok());
    names.extend(public_host.iter().map(|host| host.to_str().into_owned()));

    if !files.certificate.exists() {
        let key = KeyPair::generate_for(&PKCS_ECDSA_P256_SHA256)?;
        let certificate = certificate_params(server, names)?.self_signed(&key)?;
        // Write the certificate last, because its presence implies that the key exists.
        write(&files.key, key.serialize_pem().as_bytes())?;
        write(&files.certificate, certificate.pem().as_bytes())?;
    } else if let Some(host) = public_host {
        let current = read_certificates(&files.certificate)?.swap_remove(0);
        let parsed = Certificate::from_der(&current)?;
        let is_self_signed =
            parsed.tbs_certificate().issuer() == parsed.tbs_certificate().subject();
        if !is_self_signed
            || verify_server_name(&ParsedCertificate::try_from(&current)?, &host).is_ok()
        {
            return Ok(files);
        }

        let host = host.to_str();
        names.extend(host_names(&parsed));
        let mut params = certificate_params(server, names)?;
        // OpenSSL looks up trusted certificates by subject, so each one in the file needs a
        // distinct subject.
        params
            .distinguished_name
            .push(DnType::OrganizationalUnitName, &*host);
        let certificate =
            params.self_signed(&KeyPair::try_from(&read_private_key(&files.key)?)?)?;
        write(
            &files.certificate,
            &[certificate.pem().into_bytes(), read(&files.certificate)?].concat(),
        )?;
        log::warn!(
            "reissued the self-signed certificate for {host}; hubbub still accepts its earlier \
             fingerprint, but clients with a copy of {} need a new copy",
            files.certificate.display()
        );
    }
    Ok(files)
}

/// Writes a key and a self-signed certificate for `domain` to `path`, unless that file exists. They
/// are used until a certificate authority has issued a certificate.
pub fn ensure_placeholder(path: &Path, domain: &str) -> anyhow::Result<()> {
    if path.exists() {
        return Ok(());
    }
    let key = KeyPair::generate_for(&PKCS_ECDSA_P256_SHA256)?;
    let certificate = certificate_params(domain, vec![domain.to_owned()])?.self_signed(&key)?;
    let pem = key.serialize_pem() + &certificate.pem();
    write(path, pem.as_bytes())
}

/// Returns the validity period of the first certificate in `pem`. Fails unless `pem` also has its
/// key.
pub fn pem_validity(pem: &str) -> anyhow::Result<Range<SystemTime>> {
    let chain: Result<Vec<_>, _> = CertificateDer::pem_slice_iter(pem.as_bytes()).collect();
    let key = PrivateKeyDer::from_pem_slice(pem.as_bytes())?;
    let certified = CertifiedKey::from_der(chain?, key, &default_provider())?;
    validity(certified.end_entity_cert()?).context("cannot parse the certificate")
}

fn certificate_params(server: &str, mut names: Vec<String>) -> anyhow::Result<CertificateParams> {
    names.sort();
    names.dedup();
    let mut params = CertificateParams::new(names)?;
    params.distinguished_name.push(DnType::CommonName, server);
    Ok(params)
}

/// Returns the DNS names and IP addresses for which a certificate is valid.
fn host_names(certificate: &Certificate) -> Vec<String> {
    let Ok(Some((_, names))) = certificate
        .tbs_certificate()
        .get_extension::<SubjectAltName>()
    else {
        return Vec::new();
    };
    let to_string = |name: &GeneralName| match name {
        GeneralName::DnsName(name) => Some(name.to_string()),
        GeneralName::IpAddress(octets) => {
            let v4 = <[u8; 4]>::try_from(octets.as_bytes()).map(IpAddr::from);
            let ip = v4.or_else(|_| <[u8; 16]>::try_from(octets.as_bytes()).map(IpAddr::from));
            ip.ok().map(|ip| ip.to_string())
        }
        _ => None,
    };
    names.0.iter().filter_map(to_string).collect()
}

/// Returns the fingerprint of the first certificate in a PEM file.
pub fn fingerprint(path: &Path) -> anyhow::Result<Fingerprint> {
    Ok(Fingerprint::from_der(&read_certificates(path)?[0]))
}

/// Returns the identity in a client certificate: the subject's common name, or else its first DNS
/// name or email address.
pub(crate) fn subject_name(certificate: &CertificateDer<'_>) -> Option<String> {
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

/// Replaces a file with one that only its owner can read.
fn write(path: &Path, text: &[u8]) -> anyhow::Result<()> {
    write_atomic(path, text, 0o600).with_context(|| format!("cannot write {}", path.display()))
}

fn read(path: &Path) -> anyhow::Result<Vec<u8>> {
    Ok(config_file::read(path)?.into_bytes())
}

/// Reads the certificates in a PEM file. Fails if there are none.
fn read_certificates(path: &Path) -> anyhow::Result<Vec<CertificateDer<'static>>> {
    let chain: Result<Vec<_>, _> = CertificateDer::pem_slice_iter(&read(path)?).collect();
    let chain = chain.with_context(|| format!("{} is not a valid PEM file", path.display()))?;
    if chain.is_empty() {
        bail!(
            "{} contains no certificate: expected a PEM file with -----BEGIN CERTIFICATE-----",
            path.display()
        );
    }
    Ok(chain)
}

fn read_private_key(path: &Path) -> anyhow::Result<PrivateKeyDer<'static>> {
    let bytes = read(path)?;
    PrivateKeyDer::from_pem_slice(&bytes).map_err(|error| {
        let path = path.display();
        if memchr::memmem::find(&bytes, b"ENCRYPTED").is_some() {
            anyhow!(
                "the private key in {path} is encrypted; decrypt it with `openssl pkey -in \
                 {path}`"
            )
        } else {
            anyhow!(
                "{path} contains no private key: expected a PEM file with -----BEGIN PRIVATE \
                 KEY----- ({error})"
            )
        }
    })
}

/// Returns a certificate's validity period, or `None` if it cannot be parsed.
pub(crate) fn validity(certificate: &CertificateDer<'_>) -> Option<Range<SystemTime>> {
    let certificate = Certificate::from_der(certificate).ok()?;
    let validity = certificate.tbs_certificate().validity();
    Some(validity.not_before.to_system_time()..validity.not_after.to_system_time())
}

/// Returns a warning if the certificate has expired or is not yet valid. Clients reject such a
/// certificate unless they are configured to trust its fingerprint.
fn validity_problem(validity: &Range<SystemTime>) -> Option<String> {
    let now = clock::wall();
    if validity.end < now {
        let end = humantime::format_rfc3339_seconds(validity.end);
        Some(format!("the certificate expired at {end}"))
    } else if now < validity.start {
        let start = humantime::format_rfc3339_seconds(validity.start);
        Some(format!("the certificate is not valid until {start}"))
    } else {
        None
    }
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used)]
    use super::*;
    use std::os::unix::fs::PermissionsExt;

    fn generate(dir: &Path) -> TlsFiles {
        self_signed(
            dir,
            "alpha",
            vec!["localhost".into(), "127.0.0.1".into()],
            None,
        )
        .unwrap()
    }

    fn load_error(files: &TlsFiles) -> String {
        format!("{:#}", files.load().err().expect("loading should fail"))
    }

    #[test]
    fn self_signed_certificate_is_created_once_with_mode_0600() {
        let dir = tempfile::tempdir().unwrap();
        let files = generate(dir.path());
        let first = files.load().unwrap();
        assert_eq!(first.warning, None);
        let version = files.version();
        assert_eq!(generate(dir.path()), files);
        assert_eq!(
            (files.version(), files.load().unwrap().fingerprint),
            (version, first.fingerprint)
        );
        assert_eq!(fingerprint(&files.certificate).unwrap(), first.fingerprint);
        assert_eq!(
            fs::metadata(&files.key).unwrap().permissions().mode() & 0o777,
            0o600
        );
        assert_eq!(
            subject_name(&read_certificates(&files.certificate).unwrap()[0]).as_deref(),
            Some("alpha")
        );
    }

    #[test]
    fn certificate_is_reissued_only_for_new_host() {
        let dir = tempfile::tempdir().unwrap();
        let chain = |names: &[&str], host| {
            let names = names.iter().map(ToString::to_string).collect();
            let files = self_signed(dir.path(), "alpha", names, Some(host)).unwrap();
            files.load().unwrap();
            read_certificates(&files.certificate).unwrap()
        };
        let names =
            |chain: &[CertificateDer<'_>]| host_names(&Certificate::from_der(&chain[0]).unwrap());

        let first = chain(&["::1"], "a.example.org");
        assert_eq!(names(&first), ["::1", "a.example.org"]);
        assert_eq!(chain(&["10.0.0.1"], "A.example.org"), first);

        let second = chain(&[], "10.0.0.2");
        assert_eq!(names(&second), ["10.0.0.2", "::1", "a.example.org"]);
        assert_eq!(second[1..], first);
        assert_eq!(chain(&[], "10.0.0.2"), second);
    }

    #[test]
    fn error_messages_include_file_and_cause() {
        let one = tempfile::tempdir().unwrap();
        let two = tempfile::tempdir().unwrap();
        let mut files = generate(one.path());
        let other = generate(two.path());
        let certificate = files.certificate.clone();
        files.key = other.key;
        assert!(
            load_error(&files).contains("does not match the certificate in"),
            "{}",
            load_error(&files)
        );
        files.key = certificate.clone();
        assert!(
            load_error(&files).contains("tls-cert.pem contains no private key"),
            "{}",
            load_error(&files)
        );
        let encrypted = one.path().join("wrong.pem");
        fs::write(
            &encrypted,
            "-----BEGIN ENCRYPTED PRIVATE KEY-----\nAAAA\n-----END ENCRYPTED PRIVATE KEY-----\n",
        )
        .unwrap();
        files.key = encrypted.clone();
        assert!(
            load_error(&files).contains("is encrypted"),
            "{}",
            load_error(&files)
        );
        files.certificate = encrypted.clone();
        assert!(
            load_error(&files).contains("wrong.pem contains no certificate"),
            "{}",
            load_error(&files)
        );
        files.certificate = one.path().join("absent.pem");
        assert!(
            load_error(&files).contains("cannot read") && load_error(&files).contains("absent.pem"),
            "{}",
            load_error(&files)
        );
        files = TlsFiles {
            certificate,
            key: one.path().join(SELF_SIGNED_KEY_FILE),
            client_ca: Some(encrypted),
        };
        assert!(
            load_error(&files).contains("wrong.pem contains no certificate"),
            "{}",
            load_error(&files)
        );
    }
}
