//! TLS certificate verification and handshake, and the [`HubStream`] type that abstracts over all
//! transports.

use crate::error::Error;
use crate::rt::{self, TcpStream};
use crate::transport::addresses::{HTTP, HTTPS, MAX_ADDRESSES, TLS};
use crate::transport::websocket::WebSocket;
use futures::{AsyncRead, AsyncWrite, FutureExt};
use hubbub_shared::{Fingerprint, ProtocolError};
use hubbub_tls::{ServerVerifier, Verification};
use parking_lot::Mutex;
use rustls::client::danger::{HandshakeSignatureValid, ServerCertVerified, ServerCertVerifier};
use rustls::crypto::{self, CryptoProvider};
use rustls::pki_types::pem::PemObject;
use rustls::pki_types::{CertificateDer, PrivateKeyDer, ServerName, UnixTime};
use rustls::server::ParsedCertificate;
use rustls::{
    CertificateError, ClientConfig, ClientConnection, DigitallySignedStruct, InvalidMessage,
    RootCertStore, SignatureScheme,
};
use std::fmt;
use std::future::poll_fn;
use std::io::{self, ErrorKind, Read, Write};
use std::net::{Shutdown, SocketAddr};
use std::ops::Range;
use std::pin::Pin;
use std::sync::{Arc, LazyLock, OnceLock};
use std::task::{Context, Poll, ready};

/// The limit on rustls's outgoing buffer, in bytes.
const SEND_BUFFER_LIMIT: usize = 64 << 10;
/// The content type of a handshake record (RFC 8446 §5.1).
const HANDSHAKE_RECORD: u8 = 0x16;

/// A callback that accepts or rejects a certificate, given the server's `HOST:PORT` and the
/// fingerprint.
type FingerprintVerifier = Arc<dyn Fn(&str, Fingerprint) -> bool + Send + Sync>;

/// The client's TLS settings: which certificates to trust besides the system roots, and its own
/// certificate.
#[derive(Clone, Default)]
pub(crate) struct TlsSettings {
    pub(crate) fingerprints: Vec<Fingerprint>,
    pub(crate) verifier: Option<FingerprintVerifier>,
    /// The fingerprints of the cluster's other servers, as advertised by a trusted server.
    cluster_fingerprints: Arc<Mutex<Vec<Fingerprint>>>,
    identity: Option<Arc<(Vec<CertificateDer<'static>>, PrivateKeyDer<'static>)>>,
}

impl fmt::Debug for TlsSettings {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let has_identity = self.identity.is_some();
        f.debug_struct("TlsSettings")
            .field("fingerprints", &self.fingerprints)
            .field("identity", &has_identity)
            .finish()
    }
}

impl TlsSettings {
    /// Returns `true` if there is a pinned fingerprint or a client certificate, which would be
    /// pointless without TLS.
    pub(crate) fn implies_tls(&self) -> bool {
        !self.fingerprints.is_empty() || self.identity.is_some()
    }

    /// Records the fingerprints advertised by a trusted server. Earlier ones are retained, because
    /// a newly started server may not have discovered its peers yet.
    pub(crate) fn add_cluster_fingerprints(&self, advertised: &[Fingerprint]) {
        let mut cluster = self.cluster_fingerprints.lock();
        cluster.retain(|existing| !advertised.contains(existing));
        cluster.splice(..0, advertised.iter().copied());
        cluster.truncate(MAX_ADDRESSES);
    }

    /// Sets the PEM-encoded client certificate chain and private key.
    pub(crate) fn set_identity(&mut self, certificate: &[u8], key: &[u8]) -> Result<(), Error> {
        let chain: Result<Vec<_>, _> = CertificateDer::pem_slice_iter(certificate).collect();
        let chain = chain.ok().filter(|chain| !chain.is_empty());
        let chain =
            chain.ok_or_else(|| Error::BadArgument("no PEM-encoded certificate found".into()))?;
        let key = PrivateKeyDer::from_pem_slice(key).map_err(|_| {
            Error::BadArgument("no unencrypted PEM-encoded private key found".into())
        })?;

        // Build a throwaway config to check early that the key matches the certificate.
        let builder = ClientConfig::builder_with_provider(PROVIDER.clone())
            .with_safe_default_protocol_versions();
        let builder = builder
            .map_err(bad_argument)?
            .with_root_certificates(RootCertStore::empty());
        builder
            .with_client_auth_cert(chain.clone(), key.clone_key())
            .map_err(bad_argument)?;
        self.identity = Some(Arc::new((chain, key)));
        Ok(())
    }
}

fn bad_argument(error: rustls::Error) -> Error {
    Error::BadArgument(format!(
        "invalid client certificate: expected an X.509 version 3 certificate that matches the key \
         ({error})"
    ))
}

static PROVIDER: LazyLock<Arc<CryptoProvider>> =
    LazyLock::new(|| Arc::new(crypto::aws_lc_rs::default_provider()));

/// The verifier for the system's root certificates. Its first use performs blocking I/O.
static SYSTEM_VERIFIER: LazyLock<ServerVerifier> =
    LazyLock::new(|| ServerVerifier::new(Verification::Curl, &hubbub_tls::system_certificates()));

/// Verifies the certificate of one connection.
#[derive(Debug)]
struct Verifier {
    /// The servers that the certificate may be valid for, as pairs of `HOST:PORT` and TLS server
    /// name. The dialed address comes first. The configured addresses follow, because a hub
    /// advertises its peers by IP address, and certificates rarely list IP addresses.
    servers: Vec<(String, ServerName<'static>)>,
    settings: TlsSettings,
    trust: Trust,
    /// The fingerprint of the certificate, if it is not trusted.
    untrusted_fingerprint: OnceLock<Fingerprint>,
}

impl Verifier {
    /// Returns `true` if the certificate is trusted by its fingerprint, without a certificate
    /// authority.
    fn is_pinned(&self, certificate: &CertificateDer<'_>) -> bool {
        let fingerprint = Fingerprint::from_der(certificate);
        let is_accepted = |verify: &FingerprintVerifier| {
            self.servers
                .iter()
                .any(|(server, _)| verify(server, fingerprint))
        };
        // The callback comes first, because it may save the fingerprint.
        self.settings.verifier.as_ref().is_some_and(is_accepted)
            || self.settings.fingerprints.contains(&fingerprint)
            || self
                .settings
                .cluster_fingerprints
                .lock()
                .contains(&fingerprint)
    }
}

fn public_key(certificate: &CertificateDer<'_>) -> Option<Vec<u8>> {
    let parsed = ParsedCertificate::try_from(certificate).ok()?;
    Some(parsed.subject_public_key_info().to_vec())
}

impl ServerCertVerifier for Verifier {
    fn verify_server_cert(
        &self,
        certificate: &CertificateDer<'_>,
        intermediates: &[CertificateDer<'_>],
        _: &ServerName<'_>,
        ocsp: &[u8],
        now: UnixTime,
    ) -> Result<ServerCertVerified, rustls::Error> {
        let verify_with_roots = |(_, name): &(_, ServerName<'static>)| {
            SYSTEM_VERIFIER
                .verify_server_cert(certificate, intermediates, name, ocsp, now)
                .ok()
        };
        if let Some(verified) = self.servers.iter().find_map(verify_with_roots) {
            return Ok(verified);
        }

        // A hub that has reissued its certificate also sends its earlier certificates, whose
        // fingerprints the client may have pinned. Accept such a pin only if the earlier
        // certificate has the same public key as the current one, because the handshake proves only
        // that the server has the current key.
        let key = public_key(certificate);
        let has_same_key =
            |earlier: &CertificateDer<'_>| key.is_some() && public_key(earlier) == key;
        if self.is_pinned(certificate)
            || intermediates
                .iter()
                .any(|earlier| has_same_key(earlier) && self.is_pinned(earlier))
        {
            return Ok(ServerCertVerified::assertion());
        }
        let _ = self
            .untrusted_fingerprint
            .set(Fingerprint::from_der(certificate));
        match self.trust {
            Trust::Required => Err(CertificateError::UnknownIssuer.into()),
            Trust::Optional => Ok(ServerCertVerified::assertion()),
        }
    }

    fn verify_tls12_signature(
        &self,
        message: &[u8],
        certificate: &CertificateDer<'_>,
        signature: &DigitallySignedStruct,
    ) -> Result<HandshakeSignatureValid, rustls::Error> {
        SYSTEM_VERIFIER.verify_tls12_signature(message, certificate, signature)
    }

    fn verify_tls13_signature(
        &self,
        message: &[u8],
        certificate: &CertificateDer<'_>,
        signature: &DigitallySignedStruct,
    ) -> Result<HandshakeSignatureValid, rustls::Error> {
        SYSTEM_VERIFIER.verify_tls13_signature(message, certificate, signature)
    }

    fn supported_verify_schemes(&self) -> Vec<SignatureScheme> {
        PROVIDER
            .signature_verification_algorithms
            .supported_schemes()
    }
}

/// Pairs a `HOST:PORT` address with the TLS server name of its host.
fn with_server_name(addr: &str) -> Option<(String, ServerName<'static>)> {
    let (host, _port) = addr.rsplit_once(':')?;
    let host = host.trim_start_matches('[').trim_end_matches(']');
    Some((addr.to_owned(), ServerName::try_from(host.to_owned()).ok()?))
}

/// Returns the `HOST:PORT` of an address that can use TLS.
fn tls_authority(addr: &str) -> Option<&str> {
    let authority = addr.strip_prefix(TLS).or(addr.strip_prefix(HTTPS));
    authority.or((!addr.starts_with(HTTP)).then_some(addr))
}

/// Whether a handshake needs a trusted certificate.
#[derive(Debug, Clone, Copy)]
pub(crate) enum Trust {
    Required,
    /// The caller must check [`TlsStream::untrusted_fingerprint`].
    Optional,
}

/// The server's response to a handshake.
pub(crate) enum Handshake {
    Done(Box<TlsStream>),
    /// The server does not speak TLS. The error is for a caller that requires it.
    Plaintext(Error),
}

/// Performs the TLS handshake on a new connection to `url`.
///
/// A certificate that is valid for one of the `configured` addresses is also accepted.
pub(crate) async fn handshake(
    tcp: TcpStream,
    url: &str,
    configured: &[String],
    settings: &TlsSettings,
    trust: Trust,
) -> Result<Handshake, Error> {
    let connect_error = |source: io::Error| Error::connect(url, source);
    let addr = tls_authority(url).unwrap_or(url);

    // A host such as `fe80::1%eth0` is not a valid server name.
    let peer = tcp.peer_addr().map_err(connect_error)?;
    let server = with_server_name(addr).unwrap_or_else(|| (addr.to_owned(), peer.ip().into()));
    let name = server.1.clone();

    let configured_names = configured
        .iter()
        .filter_map(|other| with_server_name(tls_authority(other)?));
    let verifier = Arc::new(Verifier {
        servers: std::iter::once(server).chain(configured_names).collect(),
        settings: settings.clone(),
        trust,
        untrusted_fingerprint: OnceLock::new(),
    });

    let new_connection = || {
        let builder = ClientConfig::builder_with_provider(PROVIDER.clone());
        let builder = builder.with_safe_default_protocol_versions()?.dangerous();
        let builder = builder.with_custom_certificate_verifier(verifier.clone());
        let config = match settings.identity.as_deref() {
            None => builder.with_no_client_auth(),
            Some((chain, key)) => builder.with_client_auth_cert(chain.clone(), key.clone_key())?,
        };
        ClientConnection::new(Arc::new(config), name)
    };
    let mut tls = new_connection().map_err(|error| connect_error(io::Error::other(error)))?;
    tls.set_buffer_limit(Some(SEND_BUFFER_LIMIT));

    let session = TlsSession {
        tls,
        ciphertext: Vec::new(),
        unread: 0..0,
        out: Vec::new(),
        sent: 0,
    };
    let mut stream = TlsStream {
        tcp,
        session: Mutex::new(session),
        untrusted_fingerprint: None,
    };
    let result = stream.handshake().await;
    stream.untrusted_fingerprint = verifier.untrusted_fingerprint.get().copied();

    let Err(error) = result else {
        return Ok(Handshake::Done(Box::new(stream)));
    };
    if let Some(fingerprint) = stream.untrusted_fingerprint {
        let addr = addr.to_owned();
        return Err(Error::UntrustedCertificate { addr, fingerprint });
    }
    let cause = error.get_ref().and_then(|cause| cause.downcast_ref());
    if let Some(rustls::Error::InvalidMessage(InvalidMessage::InvalidContentType)) = cause {
        return Ok(Handshake::Plaintext(stream.plaintext_error(url)));
    }
    Err(connect_error(error))
}

/// A byte stream to a hub over any transport.
#[derive(Debug)]
pub(crate) enum HubStream {
    Plain(TcpStream),
    Tls(Box<TlsStream>),
    WebSocket(Box<WebSocket>),
}

impl HubStream {
    fn tcp(&self) -> &TcpStream {
        match self {
            Self::Plain(tcp) => tcp,
            Self::Tls(stream) => &stream.tcp,
            Self::WebSocket(stream) => stream.socket.tcp(),
        }
    }

    /// Returns `true` for TLS with a trusted certificate.
    pub(crate) fn is_authenticated(&self) -> bool {
        matches!(self, Self::Tls(stream) if stream.untrusted_fingerprint.is_none())
    }

    /// Returns the local and peer socket addresses.
    pub(crate) fn addrs(&self) -> Option<(SocketAddr, SocketAddr)> {
        Some((self.tcp().local_addr().ok()?, self.tcp().peer_addr().ok()?))
    }

    /// Shuts down the write half of the stream.
    pub(crate) fn shutdown(&self) {
        if let Self::WebSocket(stream) = self {
            return stream.close();
        }
        if let Self::Tls(stream) = self {
            stream.session.lock().tls.send_close_notify();
            // Best effort: if the socket is full, the TCP shutdown signals the end instead.
            let _ = poll_fn(|cx| stream.poll_send(cx)).now_or_never();
        }
        let _ = self.tcp().shutdown(Shutdown::Write);
    }
}

impl AsyncRead for &HubStream {
    fn poll_read(
        self: Pin<&mut Self>,
        cx: &mut Context<'_>,
        buf: &mut [u8],
    ) -> Poll<io::Result<usize>> {
        match *self {
            HubStream::Plain(tcp) => Pin::new(&mut &*tcp).poll_read(cx, buf),
            HubStream::Tls(stream) => stream.poll_read(cx, buf),
            HubStream::WebSocket(stream) => stream.poll_read(cx, buf),
        }
    }
}

impl AsyncWrite for &HubStream {
    fn poll_write(
        self: Pin<&mut Self>,
        cx: &mut Context<'_>,
        bytes: &[u8],
    ) -> Poll<io::Result<usize>> {
        match *self {
            HubStream::Plain(tcp) => Pin::new(&mut &*tcp).poll_write(cx, bytes),
            HubStream::Tls(stream) => stream.poll_write(cx, bytes),
            HubStream::WebSocket(stream) => stream.poll_write(cx, bytes),
        }
    }

    fn poll_flush(self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        match *self {
            HubStream::Plain(_) => Poll::Ready(Ok(())),
            HubStream::Tls(stream) => stream.poll_send(cx),
            HubStream::WebSocket(stream) => stream.poll_flush(cx),
        }
    }

    fn poll_close(self: Pin<&mut Self>, _: &mut Context<'_>) -> Poll<io::Result<()>> {
        self.shutdown();
        Poll::Ready(Ok(()))
    }
}

/// A TLS connection that a single task reads and writes.
#[derive(Debug)]
pub(crate) struct TlsStream {
    tcp: TcpStream,
    session: Mutex<TlsSession>,
    /// The fingerprint of the server's certificate, if that is not trusted.
    pub(crate) untrusted_fingerprint: Option<Fingerprint>,
}

#[derive(Debug)]
struct TlsSession {
    tls: ClientConnection,
    /// Received ciphertext. `unread` is the range not yet passed to rustls.
    ciphertext: Vec<u8>,
    unread: Range<usize>,
    /// Outgoing ciphertext, of which `sent` bytes have been written.
    out: Vec<u8>,
    sent: usize,
}

impl TlsSession {
    /// Passes received ciphertext to rustls, reading from the socket if none is buffered. Returns
    /// the number of bytes consumed, or 0 at the end of the stream.
    fn poll_fill(
        &mut self,
        tcp: &TcpStream,
        cx: &mut Context<'_>,
        read_size: usize,
    ) -> Poll<io::Result<usize>> {
        if self.unread.is_empty() {
            self.ciphertext.resize(read_size, 0);
            self.unread = 0..ready!(Pin::new(&mut &*tcp).poll_read(cx, &mut self.ciphertext))?;
        }
        let length = self
            .tls
            .read_tls(&mut &self.ciphertext[self.unread.clone()])?;
        self.unread.start += length;
        Poll::Ready(match self.tls.process_new_packets() {
            Ok(_) => Ok(length),
            Err(error) => Err(io::Error::new(ErrorKind::InvalidData, error)),
        })
    }

    fn poll_send(&mut self, tcp: &TcpStream, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        loop {
            while self.tls.wants_write() {
                self.tls.write_tls(&mut self.out)?;
            }
            if self.sent == self.out.len() {
                self.out.clear();
                self.sent = 0;
                return Poll::Ready(Ok(()));
            }
            match ready!(Pin::new(&mut &*tcp).poll_write(cx, &self.out[self.sent..]))? {
                0 => return Poll::Ready(Err(ErrorKind::WriteZero.into())),
                count => self.sent += count,
            }
        }
    }
}

impl TlsStream {
    async fn handshake(&self) -> io::Result<()> {
        poll_fn(|cx| self.poll_send(cx)).await?;

        // Loading the roots takes milliseconds, which a server without TLS should not cost.
        let mut first = [0];
        self.tcp.peek(&mut first).await?;
        if first == [HANDSHAKE_RECORD] && LazyLock::get(&SYSTEM_VERIFIER).is_none() {
            rt::spawn_blocking(|| LazyLock::force(&SYSTEM_VERIFIER)).await;
        }

        poll_fn(|cx| self.poll_handshake(cx)).await
    }

    fn poll_handshake(&self, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        /// Large enough for most certificates.
        const READ_SIZE: usize = 4 << 10;
        let session = &mut *self.session.lock();
        while session.tls.is_handshaking() {
            ready!(session.poll_send(&self.tcp, cx))?;
            match ready!(session.poll_fill(&self.tcp, cx, READ_SIZE)) {
                Ok(0) => return Poll::Ready(Err(ErrorKind::UnexpectedEof.into())),
                Ok(_) => {}
                Err(error) => {
                    // Send the TLS alert.
                    let _ = session.poll_send(&self.tcp, cx);
                    return Poll::Ready(Err(error));
                }
            }
        }
        Poll::Ready(Ok(()))
    }

    /// Returns the error to report for the server at `url`, which has responded in plaintext: the
    /// hub's own error, if the response contains one.
    fn plaintext_error(&self, url: &str) -> Error {
        let session = self.session.lock();
        let mut lines = session.ciphertext[..session.unread.end].split(|byte| *byte == b'\n');
        match lines.find_map(ProtocolError::from_closing_line) {
            Some(rejection) => Error::Rejected(rejection),
            None => Error::connect(url, io::Error::other("the server did not respond with TLS")),
        }
    }

    fn poll_read(&self, cx: &mut Context<'_>, buf: &mut [u8]) -> Poll<io::Result<usize>> {
        let session = &mut *self.session.lock();
        loop {
            match session.tls.reader().read(buf) {
                Err(error) if error.kind() == ErrorKind::WouldBlock => {}
                // Replace rustls's message, which is aimed at developers.
                Err(error) if error.kind() == ErrorKind::UnexpectedEof => {
                    let message = "connection closed without a clean TLS shutdown";
                    return Poll::Ready(Err(io::Error::new(error.kind(), message)));
                }
                read => return Poll::Ready(read),
            }
            ready!(session.poll_fill(&self.tcp, cx, buf.len()))?;
            // Send any TLS-level responses. Data that does not fit is sent with the next write.
            if session.tls.wants_write() {
                let _ = session.poll_send(&self.tcp, cx)?;
            }
        }
    }

    fn poll_write(&self, cx: &mut Context<'_>, bytes: &[u8]) -> Poll<io::Result<usize>> {
        let session = &mut *self.session.lock();
        ready!(session.poll_send(&self.tcp, cx))?;
        let written = session.tls.writer().write(bytes)?;
        // Any remainder is sent by the next write or flush.
        let _ = session.poll_send(&self.tcp, cx)?;
        Poll::Ready(Ok(written))
    }

    fn poll_send(&self, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        self.session.lock().poll_send(&self.tcp, cx)
    }
}
