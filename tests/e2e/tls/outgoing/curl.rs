//! Certificates, tried with curl and with the hub's webhooks, its mail and the `hubbub` command.

use super::{generate_certificates, rows};
use hubbub_tests::prerequisite::program;
use hubbub_tests::process::program::hubbub_command;
use hubbub_tests::{Program, hub};
use rustls::crypto::aws_lc_rs::default_provider;
use rustls::pki_types::pem::PemObject;
use rustls::pki_types::{CertificateDer, PrivateKeyDer};
use rustls::sign::{CertifiedKey, SingleCertAndKey};
use rustls::{ServerConfig, ServerConnection, StreamOwned};
use std::io::{self, BufRead, BufReader, Read, Write};
use std::net::{TcpListener, TcpStream};
use std::path::Path;
use std::process::Command;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::{fs, thread};

/// The certificates in `SSL_CERT_FILE`.
const TRUSTED: &str = "root old-root flat-root limited-root odd-root rsa self-leaf";

/// Each row has the server's certificate, the host, and `trusted` or a part of the hub's error.
const CASES: &str = "
    modern       localhost  trusted
    modern       127.0.0.1  trusted
    rsa          localhost  trusted
    self-leaf    localhost  trusted
    v1           localhost  trusted
    v1-address   127.0.0.1  trusted
    ns-server    localhost  trusted
    of-branch    localhost  trusted
    of-fourth    localhost  trusted

    rsa          127.0.0.1  not valid for name
    named        127.0.0.1  not valid for name
    numbered     localhost  not valid for name
    elsewhere    localhost  not valid for name
    two-names    localhost  not valid for name
    v1-expired   localhost  certificate expired
    for-clients  localhost  InvalidPurpose
    ns-client    localhost  InvalidPurpose
    for-signing  localhost  InvalidPurpose
    critical     localhost  CriticalExtension
    of-limited   localhost  CriticalExtension
    v1-self      localhost  SSL_CERT_FILE
    of-forged    localhost  SSL_CERT_FILE
    of-old       localhost  SSL_CERT_FILE
    of-odd       localhost  SSL_CERT_FILE
    of-flat      localhost  SSL_CERT_FILE
    of-mute      localhost  SSL_CERT_FILE
    of-twin      localhost  SSL_CERT_FILE
    of-server    localhost  SSL_CERT_FILE
    of-leaf      localhost  SSL_CERT_FILE
";

type Session = fn(TcpStream, ServerConnection, &AtomicBool) -> io::Result<()>;

#[test]
#[ignore = "system test"]
fn hub_connects_where_curl_does() {
    let dir = generate_certificates();
    let dir = dir.path();
    let read = |name| fs::read_to_string(dir.join(format!("{name}.crt"))).unwrap();
    let bundle = dir.join("bundle");
    fs::write(&bundle, TRUSTED.split(' ').map(read).collect::<String>()).unwrap();
    let hub = hub::builder()
        .env("SSL_CERT_FILE", bundle.to_str().unwrap())
        .start();
    let mut operator = hub.operator();

    let mut failures = Vec::new();
    for row in rows(CASES) {
        let words: Vec<_> = row.split_whitespace().collect();
        let expected = words[2..].join(" ");
        let has_request = Arc::new(AtomicBool::new(false));
        let serve = |session| {
            let port = listen(dir, words[0], session, has_request.clone());
            format!("{}:{port}", words[1])
        };
        let mut check = |client: &str, output: String, needle: &str| {
            let is_trusted = has_request.swap(false, Ordering::SeqCst);
            if is_trusted != (expected == "trusted") || !(is_trusted || output.contains(needle)) {
                failures.push(format!("{row}\n{client}: {output}"));
            }
        };
        let run = |mut command: Command| {
            command.env("SSL_CERT_FILE", &bundle).env("HOME", dir);
            command
                .env_remove("SSL_CERT_DIR")
                .env_remove("CURL_CA_BUNDLE");
            Program::start(command).finish().stderr
        };

        let url = format!("https://{}", serve(https));
        let mut curl = program("curl");
        curl.args(["-sS", &url]);
        check("curl", run(curl), "SSL");

        let mut hubbub = hubbub_command();
        hubbub.args(["--server", &url, "ping", "--count", "1"]);
        check("hubbub", run(hubbub), "SSL_CERT_FILE");

        let added = operator.call(&format!("route add ops {url}"));
        let reply = operator.call(&format!("route test {}", added.json()["route"]["id"]));
        check("webhook", reply.raw_json().to_string(), &expected);

        let relay = format!("smtp://{}?tls=required", serve(smtp));
        let command = format!("provider set mail {relay} from=hub@example.org");
        operator.call(&command).ok();
        let reply = operator.call("provider test mail mailto:ann@example.org");
        check("mail", reply.raw_json().to_string(), &expected);
    }
    assert!(failures.is_empty(), "{}", failures.join("\n"));
}

/// Serves connections with the certificate called `name`, and returns the port. The session sets
/// `has_request` when it receives one over TLS.
fn listen(dir: &Path, name: &str, session: Session, has_request: Arc<AtomicBool>) -> u16 {
    let provider = Arc::new(default_provider());
    let chain = CertificateDer::pem_file_iter(dir.join(format!("{name}.crt"))).unwrap();
    let key = PrivateKeyDer::from_pem_file(dir.join(format!("{name}.key"))).unwrap();
    let key = provider.key_provider.load_private_key(key).unwrap();
    let identity = CertifiedKey::new(chain.map(Result::unwrap).collect(), key);
    let config = ServerConfig::builder_with_provider(provider)
        .with_safe_default_protocol_versions()
        .unwrap()
        .with_no_client_auth()
        .with_cert_resolver(Arc::new(SingleCertAndKey::from(identity)));
    let config = Arc::new(config);

    let listener = TcpListener::bind("127.0.0.1:0").unwrap();
    let port = listener.local_addr().unwrap().port();
    thread::spawn(move || {
        for tcp in listener.incoming().flatten() {
            let tls = ServerConnection::new(config.clone()).unwrap();
            let _ = session(tcp, tls, &has_request);
        }
    });
    port
}

fn https(tcp: TcpStream, tls: ServerConnection, has_request: &AtomicBool) -> io::Result<()> {
    let mut stream = StreamOwned::new(tls, tcp);
    stream.read_exact(&mut [0])?;
    has_request.store(true, Ordering::SeqCst);
    stream.write_all(b"HTTP/1.1 403 Forbidden\r\nconnection: close\r\ncontent-length: 0\r\n\r\n")
}

fn smtp(mut tcp: TcpStream, tls: ServerConnection, has_request: &AtomicBool) -> io::Result<()> {
    for reply in ["220 ready\r\n", "250-relay\r\n250 STARTTLS\r\n"] {
        tcp.write_all(reply.as_bytes())?;
        BufReader::new(&tcp).read_line(&mut String::new())?;
    }
    tcp.write_all(b"220 go ahead\r\n")?;

    let mut stream = StreamOwned::new(tls, tcp);
    stream.read_exact(&mut [0])?;
    has_request.store(true, Ordering::SeqCst);
    stream.write_all(b"554 enough\r\n")
}
