//! TLS on the client port of a real `hubbubd`: protocols, certificates, trust and hostile clients.

mod acme;
pub(crate) mod authority;
mod certificates;
mod cli;
mod cluster;
mod memory;
mod outgoing;
mod protocols;
mod starttls;
mod stress;

use hubbub_tests::{Hub, hub};
use rustls::crypto::aws_lc_rs::default_provider;
use rustls::pki_types::pem::PemObject;
use rustls::pki_types::{CertificateDer, PrivateKeyDer, ServerName};
use rustls::{ClientConfig, ClientConnection, RootCertStore, StreamOwned};
use std::io::{Read, Write};
use std::net::{SocketAddr, TcpStream};
use std::path::{Path, PathBuf};
use std::sync::Arc;

/// Starts a hub with a self-signed certificate.
fn self_signed_hub<const N: usize>(args: [&str; N]) -> Hub {
    hub::builder()
        .args(["--tls", "self-signed"])
        .args(args)
        .start()
}

/// Returns the options that make a hub serve `certificate`.
fn certificate_args(certificate: &Path, key: &Path) -> [String; 4] {
    let to_string = |path: &Path| path.to_str().unwrap().to_owned();
    [
        "--tls-cert".into(),
        to_string(certificate),
        "--tls-key".into(),
        to_string(key),
    ]
}

/// Returns the path of a hub's self-signed certificate.
fn self_signed_certificate(hub: &Hub) -> PathBuf {
    hub.data_dir().join("tls-cert.pem")
}

/// Returns the certificate fingerprint that the hub logged most recently.
fn fingerprint(hub: &Hub) -> String {
    let log = hub.wait_for_log("SHA256:");
    let start = log.rfind("SHA256:").unwrap();
    log[start..start + "SHA256:".len() + 64].to_owned()
}

/// Creates a client session that trusts the certificates in `trusted`. `identity` is a client
/// certificate and its key.
fn session(trusted: &Path, identity: Option<(&Path, &Path)>) -> ClientConnection {
    let mut roots = RootCertStore::empty();
    for certificate in CertificateDer::pem_file_iter(trusted).unwrap() {
        roots.add(certificate.unwrap()).unwrap();
    }
    let builder = ClientConfig::builder_with_provider(Arc::new(default_provider()));
    let builder = builder
        .with_safe_default_protocol_versions()
        .unwrap()
        .with_root_certificates(roots);
    let config = match identity {
        None => builder.with_no_client_auth(),
        Some((certificate, key)) => {
            let chain = CertificateDer::pem_file_iter(certificate)
                .unwrap()
                .map(Result::unwrap)
                .collect();
            builder
                .with_client_auth_cert(chain, PrivateKeyDer::from_pem_file(key).unwrap())
                .unwrap()
        }
    };
    ClientConnection::new(Arc::new(config), ServerName::try_from("localhost").unwrap()).unwrap()
}

/// Sends `bytes` over TLS, and returns everything received until the server's `close_notify`.
fn exchange(addr: SocketAddr, session: ClientConnection, bytes: &[u8]) -> Vec<u8> {
    let socket = TcpStream::connect(addr).unwrap();
    socket
        .set_read_timeout(Some(hubbub_tests::wait::DEFAULT_TIMEOUT))
        .unwrap();
    let mut stream = StreamOwned::new(session, socket);
    stream.write_all(bytes).unwrap();
    let mut response = Vec::new();
    stream.read_to_end(&mut response).unwrap();
    response
}

/// Like [`exchange`], but with text and for a hub with a self-signed certificate.
fn exchange_text(hub: &Hub, text: &str) -> String {
    String::from_utf8(exchange(
        hub.addr(),
        session(&self_signed_certificate(hub), None),
        text.as_bytes(),
    ))
    .unwrap()
}
