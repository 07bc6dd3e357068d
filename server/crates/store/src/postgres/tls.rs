//! libpq's TLS parameters, and a rustls adapter for `tokio_postgres`.

use super::socket::PgSocket;
use hubbub_tls::{ServerVerifier, Verification, explain_untrusted};
use rustls::crypto::{CryptoProvider, aws_lc_rs};
use rustls::pki_types::pem::PemObject;
use rustls::pki_types::{CertificateDer, PrivateKeyDer, ServerName};
use rustls::sign::{CertifiedKey, SingleCertAndKey};
use rustls::version::{TLS12, TLS13};
use rustls::{ClientConfig, SupportedProtocolVersion};
use std::fs;
use std::io;
use std::os::unix::fs::MetadataExt;
use std::path::{Path, PathBuf};
use std::pin::Pin;
use std::sync::Arc;
use std::task::{Context, Poll};
use tokio::io::{AsyncRead, AsyncWrite, ReadBuf};
use tokio_postgres::config::{SslMode, SslNegotiation};
use tokio_postgres::tls::{ChannelBinding, TlsConnect, TlsStream};
use tokio_rustls::TlsConnector;

/// The value of `sslrootcert` that selects the system's certificates.
const SYSTEM: &str = "system";

/// The TLS parameters of a URL. Their files are read for each connection, so they can be replaced.
#[derive(Debug, Clone)]
pub(super) struct TlsOptions {
    /// The mode of the first attempt to connect.
    pub(super) mode: SslMode,
    /// The mode of a second attempt, if the server turns down the first.
    pub(super) fallback: Option<SslMode>,
    pub(super) negotiation: SslNegotiation,
    verification: Verification,
    versions: Vec<&'static SupportedProtocolVersion>,
    sends_name: bool,
    roots: Option<String>,
    certificate: Option<String>,
    key: Option<String>,
}

impl TlsOptions {
    /// Reads the options from `take`, which returns the value of a libpq parameter. `has_roots` is
    /// whether the URL itself sets `sslrootcert`. TLS is then required by default, because an
    /// attacker could otherwise avoid verification by declining TLS.
    pub(super) fn parse(
        mut take: impl FnMut(&str) -> Option<String>,
        has_roots: bool,
    ) -> Result<Self, String> {
        use SslMode::{Disable, Prefer, Require};

        let roots = take("sslrootcert");
        let is_system = roots.as_deref() == Some(SYSTEM);
        let default = if has_roots { "require" } else { "prefer" };
        let default = if is_system { "verify-full" } else { default };
        let (mode, fallback, verification) = match take("sslmode").as_deref().unwrap_or(default) {
            "verify-full" => (Require, None, Verification::PsqlFull),
            // Anybody can get a certificate for some name from a public CA.
            _ if is_system => return Err("sslrootcert=system needs sslmode=verify-full".into()),
            "verify-ca" => (Require, None, Verification::PsqlCa),
            "require" => (Require, None, Verification::None),
            "prefer" => (Prefer, Some(Disable), Verification::None),
            "allow" => (Disable, Some(Require), Verification::None),
            "disable" => (Disable, None, Verification::None),
            _ => {
                let expected = "disable, allow, prefer, require, verify-ca or verify-full";
                return Err(format!("sslmode must be {expected}"));
            }
        };

        let negotiation = match take("sslnegotiation").as_deref() {
            None | Some("postgres") => SslNegotiation::Postgres,
            Some("direct") if mode == Require => SslNegotiation::Direct,
            _ => {
                return Err(
                    "sslnegotiation must be postgres, or direct with sslmode=require or stricter"
                        .into(),
                );
            }
        };

        let mut minor_version = |name: &str| match take(name).as_deref() {
            None | Some("") => Ok(None),
            Some("TLSv1") => Ok(Some(0)),
            Some("TLSv1.1") => Ok(Some(1)),
            Some("TLSv1.2") => Ok(Some(2)),
            Some("TLSv1.3") => Ok(Some(3)),
            Some(_) => Err(format!("{name} must be TLSv1.2 or TLSv1.3")),
        };
        let min = minor_version("ssl_min_protocol_version")?.unwrap_or(2);
        let max = minor_version("ssl_max_protocol_version")?.unwrap_or(3);
        let versions = [(2, &TLS12), (3, &TLS13)].into_iter();
        let versions = versions.filter(|(minor, _)| (min..=max).contains(minor));

        Ok(TlsOptions {
            mode,
            fallback,
            negotiation,
            verification,
            versions: versions.map(|(_, version)| version).collect(),
            sends_name: take("sslsni").is_none_or(|value| value == "1"),
            roots,
            certificate: take("sslcert"),
            key: take("sslkey"),
        })
    }

    /// Reads the files, and returns the connector for `host`.
    pub(super) fn connector(&self, host: &str) -> Result<Connector, String> {
        let provider = Arc::new(aws_lc_rs::default_provider());
        let identity = self.identity(&provider)?;
        let builder = ClientConfig::builder_with_provider(provider)
            .with_protocol_versions(&self.versions)
            .map_err(|_| "the range of TLS versions must include TLSv1.2 or TLSv1.3")?
            .dangerous()
            .with_custom_certificate_verifier(Arc::new(self.verifier()?));
        let mut config = match identity {
            Some(identity) => builder.with_client_cert_resolver(Arc::new(identity)),
            None => builder.with_no_client_auth(),
        };
        // Required for direct negotiation, and sent by libpq 17 in either case.
        config.alpn_protocols = vec![b"postgresql".to_vec()];
        config.enable_sni = self.sends_name;

        let name = ServerName::try_from(host.to_owned()).map_err(|error| error.to_string())?;
        Ok(Connector(Some((Arc::new(config).into(), name))))
    }

    fn verifier(&self) -> Result<ServerVerifier, String> {
        let trusted = match (file(&self.roots, "root.crt"), self.verification) {
            (None, Verification::None) => return Ok(ServerVerifier::new(Verification::None, &[])),
            (None, _) => {
                return Err(
                    "there is no root certificate to verify the server with; add \
                            sslrootcert=FILE to the URL, or sslrootcert=system for a public CA"
                        .into(),
                );
            }
            (Some(path), _) if path.as_os_str() == SYSTEM => hubbub_tls::system_certificates(),
            (Some(path), _) => read_certificates(&path)?,
        };
        if let Some(path) = file(&None, "root.crl") {
            let problem = "certificate revocation lists are not supported";
            return Err(in_file(&path, problem));
        }

        // A root certificate is used in every mode.
        let verification = match self.verification {
            Verification::None => Verification::PsqlCa,
            stricter => stricter,
        };
        Ok(ServerVerifier::new(verification, &trusted))
    }

    /// Loads the client certificate, if there is one.
    fn identity(&self, provider: &CryptoProvider) -> Result<Option<SingleCertAndKey>, String> {
        let Some(certificate) = file(&self.certificate, "postgresql.crt") else {
            return Ok(None);
        };
        let path = file(&self.key, "postgresql.key").ok_or("sslcert needs sslkey=FILE")?;
        let metadata = fs::metadata(&path).map_err(|error| in_file(&path, error))?;
        let forbidden = if metadata.uid() == 0 { 0o037 } else { 0o077 };
        if metadata.mode() & forbidden != 0 {
            let problem = "the mode must be 0600, or 0640 if root owns the file";
            return Err(in_file(&path, problem));
        }
        let key = PrivateKeyDer::from_pem_file(&path)
            .map_err(|error| in_file(&path, format!("expected an unencrypted PEM key: {error}")))?;
        let key = provider.key_provider.load_private_key(key);
        let key = key.map_err(|error| in_file(&path, error))?;

        // `with_client_auth_cert` would refuse X.509 version 1.
        let chain = read_certificates(&certificate)?;
        Ok(Some(CertifiedKey::new(chain, key).into()))
    }
}

/// Returns the path in a parameter, or else that of `default` in `~/.postgresql`, if it exists.
fn file(parameter: &Option<String>, default: &str) -> Option<PathBuf> {
    if let Some(path) = parameter
        && !path.is_empty()
    {
        return Some(path.into());
    }
    let path = std::env::home_dir()?.join(".postgresql").join(default);
    path.exists().then_some(path)
}

fn read_certificates(path: &Path) -> Result<Vec<CertificateDer<'static>>, String> {
    let certificates: Vec<_> = CertificateDer::pem_file_iter(path)
        .and_then(Iterator::collect)
        .map_err(|error| in_file(path, error))?;
    if certificates.is_empty() {
        return Err(in_file(path, "expected a PEM certificate"));
    }
    Ok(certificates)
}

fn in_file(path: &Path, problem: impl std::fmt::Display) -> String {
    format!("{}: {problem}", path.display())
}

/// Performs the TLS handshake with one host. The default is for connections without TLS.
#[derive(Default)]
pub(super) struct Connector(Option<(TlsConnector, ServerName<'static>)>);

/// A TLS stream to a PostgreSQL server.
pub(super) struct TlsSocket(tokio_rustls::client::TlsStream<PgSocket>);

impl TlsConnect<PgSocket> for Connector {
    type Stream = TlsSocket;
    type Error = io::Error;
    type Future = Pin<Box<dyn Future<Output = io::Result<TlsSocket>> + Send>>;

    fn connect(self, stream: PgSocket) -> Self::Future {
        Box::pin(async move {
            let (tls, name) = self.0.ok_or(io::ErrorKind::Unsupported)?;
            let stream = tls.connect(name, stream).await;
            let explain = |error| explain_untrusted(error, "the file in the URL's sslrootcert");
            stream.map(TlsSocket).map_err(explain)
        })
    }
}

impl TlsStream for TlsSocket {
    fn channel_binding(&self) -> ChannelBinding {
        let chain = self.0.get_ref().1.peer_certificates().unwrap_or_default();
        let hash = chain.first().and_then(hubbub_tls::server_end_point);
        hash.map_or_else(ChannelBinding::none, ChannelBinding::tls_server_end_point)
    }
}

impl AsyncRead for TlsSocket {
    fn poll_read(
        mut self: Pin<&mut Self>,
        context: &mut Context<'_>,
        buffer: &mut ReadBuf<'_>,
    ) -> Poll<io::Result<()>> {
        Pin::new(&mut self.0).poll_read(context, buffer)
    }
}

impl AsyncWrite for TlsSocket {
    fn poll_write(
        mut self: Pin<&mut Self>,
        context: &mut Context<'_>,
        bytes: &[u8],
    ) -> Poll<io::Result<usize>> {
        Pin::new(&mut self.0).poll_write(context, bytes)
    }

    fn poll_flush(mut self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<io::Result<()>> {
        Pin::new(&mut self.0).poll_flush(context)
    }

    fn poll_shutdown(mut self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<io::Result<()>> {
        Pin::new(&mut self.0).poll_shutdown(context)
    }
}
