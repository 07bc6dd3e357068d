//! An authority that issues certificates for the tests.

use rcgen::{BasicConstraints, CertificateParams, DnType, IsCa, Issuer, KeyPair};
use std::path::{Path, PathBuf};

/// An authority, and the folder with its files.
pub struct Authority {
    dir: PathBuf,
    issuer: Issuer<'static, KeyPair>,
}

impl Authority {
    /// A new one, whose certificate is in `NAME.pem`.
    pub fn new(dir: &Path, name: &str) -> Authority {
        let mut params = CertificateParams::default();
        params.is_ca = IsCa::Ca(BasicConstraints::Unconstrained);
        params.distinguished_name.push(DnType::CommonName, name);
        let key = KeyPair::generate().unwrap();
        std::fs::write(dir.join(format!("{name}.pem")), params.self_signed(&key).unwrap().pem()).unwrap();
        Authority { dir: dir.to_owned(), issuer: Issuer::new(params, key) }
    }

    /// Issues a certificate for a name. Returns the files of the certificate and its key.
    pub fn issue(&self, name: &str, hosts: &[&str]) -> (PathBuf, PathBuf) {
        self.issue_with(name, hosts, |_| {})
    }

    /// The same with some more properties.
    pub fn issue_with(
        &self,
        name: &str,
        hosts: &[&str],
        customize: impl FnOnce(&mut CertificateParams),
    ) -> (PathBuf, PathBuf) {
        let hosts: Vec<String> = hosts.iter().map(|host| (*host).to_owned()).collect();
        let mut params = CertificateParams::new(hosts).unwrap();
        params.distinguished_name.push(DnType::CommonName, name);
        customize(&mut params);
        let key = KeyPair::generate().unwrap();
        let certificate = params.signed_by(&key, &self.issuer).unwrap();
        let paths = (self.dir.join(format!("{name}-cert.pem")), self.dir.join(format!("{name}-key.pem")));
        std::fs::write(&paths.1, key.serialize_pem()).unwrap();
        std::fs::write(&paths.0, certificate.pem()).unwrap();
        paths
    }
}
