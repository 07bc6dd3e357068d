//! Encrypted connections: which servers are trusted, the handshake, and a stream that is either plain or encrypted.
//! [`crate::connection`] connects through [`connect_socket`]. It knows nothing of what is said.

use crate::addresses::{HTTP, HTTPS, MAX_ADDRESSES, TLS};
use crate::error::Error;
use crate::rt::{self, TcpStream};
use crate::websocket::WebSocket;
use futures::{AsyncRead, AsyncWrite, FutureExt};
use hubbub_shared::{Fingerprint, Refusal};
use parking_lot::Mutex;
use rustls::client::danger::{HandshakeSignatureValid, ServerCertVerified, ServerCertVerifier};
use rustls::client::WebPkiServerVerifier;
use rustls::crypto::{self, CryptoProvider};
use rustls::pki_types::pem::PemObject;
use rustls::pki_types::{CertificateDer, PrivateKeyDer, ServerName, UnixTime};
use rustls::server::ParsedCertificate;
use rustls::{
    CertificateError, ClientConfig, ClientConnection, DigitallySignedStruct, RootCertStore, SignatureScheme,
};
use std::fmt;
use std::future::poll_fn;
use std::io::{self, ErrorKind, Read, Write};
use std::net::{Shutdown, SocketAddr};
use std::ops::Range;
use std::pin::Pin;
use std::sync::{Arc, OnceLock};
use std::task::{ready, Context, Poll};

/// How many encrypted bytes may wait for a hub that does not read. A guess.
const BUFFERED: usize = 64 << 10;
/// The first bytes of the protocol's records (RFC 8446, 5.1).
const RECORDS: std::ops::RangeInclusive<u8> = 0x14..=0x17;

/// Decides about a server: gets its `HOST:PORT` and the fingerprint of its certificate.
type Known = Arc<dyn Fn(&str, Fingerprint) -> bool + Send + Sync>;

/// Who is trusted besides the system's authorities, and who this client is.
#[derive(Clone, Default)]
pub(crate) struct Trust {
    pub(crate) fingerprints: Vec<Fingerprint>,
    pub(crate) known: Option<Known>,
    /// Those of the other servers of the cluster, which a trusted one has told.
    cluster: Arc<Mutex<Vec<Fingerprint>>>,
    identity: Option<Arc<(Vec<CertificateDer<'static>>, PrivateKeyDer<'static>)>>,
}

impl fmt::Debug for Trust {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let has_identity = self.identity.is_some();
        f.debug_struct("Trust")
            .field("fingerprints", &self.fingerprints)
            .field("identity", &has_identity)
            .finish()
    }
}

impl Trust {
    /// Takes what a trusted server told of the others. Earlier ones stay for a while: a server that has just started may
    /// not know the others yet.
    pub(crate) fn learn(&self, told: &[Fingerprint]) {
        let mut known = self.cluster.lock();
        known.retain(|before| !told.contains(before));
        known.splice(..0, told.iter().copied());
        known.truncate(MAX_ADDRESSES);
    }

    /// Takes the certificate that proves who this client is, and its private key, both as PEM.
    pub(crate) fn identify(&mut self, certificate: &[u8], key: &[u8]) -> Result<(), Error> {
        let chain: Result<Vec<_>, _> = CertificateDer::pem_slice_iter(certificate).collect();
        let chain = chain.ok().filter(|chain| !chain.is_empty());
        let chain = chain.ok_or_else(|| Error::BadArgument("there is no certificate in PEM form".into()))?;
        let key = PrivateKeyDer::from_pem_slice(key).map_err(|_| {
            Error::BadArgument("there is no private key without a password in PEM form".into())
        })?;
        // Finds out now whether they belong together.
        let roots = ClientConfig::builder_with_provider(base().provider.clone())
            .with_safe_default_protocol_versions();
        let builder = roots.map_err(bad_argument)?.with_root_certificates(RootCertStore::empty());
        builder.with_client_auth_cert(chain.clone(), key.clone_key()).map_err(bad_argument)?;
        self.identity = Some(Arc::new((chain, key)));
        Ok(())
    }
}

fn bad_argument(why: rustls::Error) -> Error {
    Error::BadArgument(format!("the client certificate cannot be used: {why}"))
}

/// What all connections share.
struct Base {
    provider: Arc<CryptoProvider>,
    /// Asks the system's authorities, if it has any.
    system: OnceLock<Option<Arc<WebPkiServerVerifier>>>,
}

fn base() -> &'static Base {
    static BASE: OnceLock<Base> = OnceLock::new();
    let new = || Base { provider: Arc::new(crypto::aws_lc_rs::default_provider()), system: OnceLock::new() };
    BASE.get_or_init(new)
}

/// Reads the certificates of the system's authorities.
fn system() -> Option<Arc<WebPkiServerVerifier>> {
    let mut roots = RootCertStore::empty();
    roots.add_parsable_certificates(rustls_native_certs::load_native_certs().certs);
    WebPkiServerVerifier::builder_with_provider(Arc::new(roots), base().provider.clone()).build().ok()
}

/// Checks the certificate of one server.
#[derive(Debug)]
struct Verifier {
    /// The servers whose certificate it may be, as `HOST:PORT` and by name: first the one that is connected to, then those
    /// that the user gave. A hub names the others of its cluster by their IP addresses, which few certificates have.
    servers: Vec<(String, ServerName<'static>)>,
    trust: Trust,
    /// The fingerprint that was not known.
    stranger: OnceLock<Fingerprint>,
}

impl Verifier {
    fn is_pinned(&self, certificate: &CertificateDer<'_>) -> bool {
        let fingerprint = Fingerprint::of(certificate);
        let is_accepted = |known: &Known| self.servers.iter().any(|(server, _)| known(server, fingerprint));
        self.trust.fingerprints.contains(&fingerprint)
            || self.trust.cluster.lock().contains(&fingerprint)
            || self.trust.known.as_ref().is_some_and(is_accepted)
    }
}

fn public_key(certificate: &CertificateDer<'_>) -> Option<Vec<u8>> {
    Some(ParsedCertificate::try_from(certificate).ok()?.subject_public_key_info().to_vec())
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
        let vouched = |(_, name): &(_, ServerName<'static>)| {
            let system = base().system.get()?.as_ref()?;
            system.verify_server_cert(certificate, intermediates, name, ocsp, now).ok()
        };
        if let Some(verified) = self.servers.iter().find_map(vouched) {
            return Ok(verified);
        }

        // A hub that has reissued its certificate sends the earlier ones too. One of them counts only if it has the same key,
        // whose possession the handshake proves.
        let key = public_key(certificate);
        let has_same_key = |earlier: &CertificateDer<'_>| key.is_some() && public_key(earlier) == key;
        if self.is_pinned(certificate)
            || intermediates.iter().any(|earlier| has_same_key(earlier) && self.is_pinned(earlier))
        {
            return Ok(ServerCertVerified::assertion());
        }
        let _ = self.stranger.set(Fingerprint::of(certificate));
        Err(CertificateError::UnknownIssuer.into())
    }

    fn verify_tls12_signature(
        &self,
        message: &[u8],
        certificate: &CertificateDer<'_>,
        signature: &DigitallySignedStruct,
    ) -> Result<HandshakeSignatureValid, rustls::Error> {
        let algorithms = &base().provider.signature_verification_algorithms;
        crypto::verify_tls12_signature(message, certificate, signature, algorithms)
    }

    fn verify_tls13_signature(
        &self,
        message: &[u8],
        certificate: &CertificateDer<'_>,
        signature: &DigitallySignedStruct,
    ) -> Result<HandshakeSignatureValid, rustls::Error> {
        let algorithms = &base().provider.signature_verification_algorithms;
        crypto::verify_tls13_signature(message, certificate, signature, algorithms)
    }

    fn supported_verify_schemes(&self) -> Vec<SignatureScheme> {
        base().provider.signature_verification_algorithms.supported_schemes()
    }
}

/// An address `HOST:PORT`, and the name of its host.
fn named(addr: &str) -> Option<(String, ServerName<'static>)> {
    let host = addr.rsplit_once(':')?.0.trim_start_matches('[').trim_end_matches(']');
    Some((addr.to_owned(), ServerName::try_from(host.to_owned()).ok()?))
}

/// Returns the `HOST:PORT` of an address that requires TLS.
fn encrypted_host(addr: &str) -> Option<&str> {
    addr.strip_prefix(TLS).or(addr.strip_prefix(HTTPS))
}

/// Connects to an address, over TLS if it begins with `tls://` or `https://`. It performs no WebSocket handshake.
/// A certificate may also be that of one of the `configured` addresses.
pub(crate) async fn connect_socket(
    given: &str,
    configured: &[String],
    trust: &Trust,
) -> Result<Stream, Error> {
    let failed = |source: io::Error| Error::Connect { addr: given.to_owned(), source };
    let Some(addr) = encrypted_host(given) else {
        return rt::connect(given.strip_prefix(HTTP).unwrap_or(given))
            .await
            .map(Stream::Plain)
            .map_err(failed);
    };
    let server = named(addr).ok_or_else(|| Error::BadArgument(format!("{addr} has no valid host name")))?;
    let name = server.1.clone();
    if base().system.get().is_none() {
        let found = rt::unblock(system).await;
        base().system.get_or_init(|| found);
    }
    let others = configured.iter().filter_map(|other| named(encrypted_host(other)?));
    let verifier = Arc::new(Verifier {
        servers: std::iter::once(server).chain(others).collect(),
        trust: trust.clone(),
        stranger: OnceLock::new(),
    });
    let config = || {
        let builder = ClientConfig::builder_with_provider(base().provider.clone());
        let builder = builder.with_safe_default_protocol_versions()?.dangerous();
        let builder = builder.with_custom_certificate_verifier(verifier.clone());
        let config = match trust.identity.as_deref() {
            None => builder.with_no_client_auth(),
            Some((chain, key)) => builder.with_client_auth_cert(chain.clone(), key.clone_key())?,
        };
        ClientConnection::new(Arc::new(config), name)
    };
    let mut tls = config().map_err(|why| failed(io::Error::other(why)))?;
    tls.set_buffer_limit(Some(BUFFERED));
    let tcp = rt::connect(addr).await.map_err(failed)?;
    let session = Session { tls, sealed: Vec::new(), unread: 0..0, out: Vec::new(), sent: 0 };
    let stream = Encrypted { tcp, session: Mutex::new(session) };
    match poll_fn(|context| stream.poll_handshake(context)).await {
        Ok(()) => Ok(Stream::Tls(Box::new(stream))),
        Err(why) => Err(match (verifier.stranger.get(), stream.plain_answer()) {
            (Some(fingerprint), _) => Error::Untrusted { addr: addr.to_owned(), fingerprint: *fingerprint },
            (None, Some(Some(refusal))) => Error::Refused(refusal),
            (None, Some(None)) => failed(io::Error::other("the server does not answer with TLS")),
            (None, None) => failed(why),
        }),
    }
}

/// A connection to a hub.
#[derive(Debug)]
pub(crate) enum Stream {
    Plain(TcpStream),
    Tls(Box<Encrypted>),
    WebSocket(Box<WebSocket>),
}

impl Stream {
    fn tcp(&self) -> &TcpStream {
        match self {
            Stream::Plain(tcp) => tcp,
            Stream::Tls(stream) => &stream.tcp,
            Stream::WebSocket(stream) => stream.socket.tcp(),
        }
    }

    /// The local address and that of the hub.
    pub(crate) fn addrs(&self) -> Option<(SocketAddr, SocketAddr)> {
        self.tcp().local_addr().ok().zip(self.tcp().peer_addr().ok())
    }

    /// Says that nothing more will be written.
    pub(crate) fn end(&self) {
        if let Stream::WebSocket(stream) = self {
            return stream.close();
        }
        if let Stream::Tls(stream) = self {
            stream.session.lock().tls.send_close_notify();
            // If the socket takes nothing more, the end of the connection says the same.
            let _ = poll_fn(|context| stream.poll_send(context)).now_or_never();
        }
        let _ = self.tcp().shutdown(Shutdown::Write);
    }
}

impl AsyncRead for &Stream {
    fn poll_read(
        self: Pin<&mut Self>,
        context: &mut Context<'_>,
        room: &mut [u8],
    ) -> Poll<io::Result<usize>> {
        match *self {
            Stream::Plain(tcp) => Pin::new(&mut &*tcp).poll_read(context, room),
            Stream::Tls(stream) => stream.poll_read(context, room),
            Stream::WebSocket(stream) => stream.poll_read(context, room),
        }
    }
}

impl AsyncWrite for &Stream {
    fn poll_write(self: Pin<&mut Self>, context: &mut Context<'_>, bytes: &[u8]) -> Poll<io::Result<usize>> {
        match *self {
            Stream::Plain(tcp) => Pin::new(&mut &*tcp).poll_write(context, bytes),
            Stream::Tls(stream) => stream.poll_write(context, bytes),
            Stream::WebSocket(stream) => stream.poll_write(context, bytes),
        }
    }

    fn poll_flush(self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<io::Result<()>> {
        match *self {
            Stream::Plain(_) => Poll::Ready(Ok(())),
            Stream::Tls(stream) => stream.poll_send(context),
            Stream::WebSocket(stream) => stream.poll_flush(context),
        }
    }

    fn poll_close(self: Pin<&mut Self>, _: &mut Context<'_>) -> Poll<io::Result<()>> {
        self.end();
        Poll::Ready(Ok(()))
    }
}

/// An encrypted connection. One task reads and writes.
#[derive(Debug)]
pub(crate) struct Encrypted {
    tcp: TcpStream,
    session: Mutex<Session>,
}

#[derive(Debug)]
struct Session {
    tls: ClientConnection,
    /// Received bytes, and the part that is not decrypted yet.
    sealed: Vec<u8>,
    unread: Range<usize>,
    /// Encrypted bytes, and how many of them are sent.
    out: Vec<u8>,
    sent: usize,
}

impl Session {
    /// Reads once if nothing is left, and decrypts a part. Returns its length, which is 0 at the end of the stream.
    fn poll_fill(
        &mut self,
        tcp: &TcpStream,
        context: &mut Context<'_>,
        room: usize,
    ) -> Poll<io::Result<usize>> {
        if self.unread.is_empty() {
            self.sealed.resize(room, 0);
            self.unread = 0..ready!(Pin::new(&mut &*tcp).poll_read(context, &mut self.sealed))?;
        }
        let length = self.tls.read_tls(&mut &self.sealed[self.unread.clone()])?;
        self.unread.start += length;
        let processed = self.tls.process_new_packets();
        Poll::Ready(processed.map(|_| length).map_err(|why| io::Error::new(ErrorKind::InvalidData, why)))
    }

    fn poll_send(&mut self, tcp: &TcpStream, context: &mut Context<'_>) -> Poll<io::Result<()>> {
        loop {
            while self.tls.wants_write() {
                self.tls.write_tls(&mut self.out)?;
            }
            if self.sent == self.out.len() {
                self.out.clear();
                self.sent = 0;
                return Poll::Ready(Ok(()));
            }
            match ready!(Pin::new(&mut &*tcp).poll_write(context, &self.out[self.sent..]))? {
                0 => return Poll::Ready(Err(ErrorKind::WriteZero.into())),
                count => self.sent += count,
            }
        }
    }
}

impl Encrypted {
    fn poll_handshake(&self, context: &mut Context<'_>) -> Poll<io::Result<()>> {
        /// Bytes per read. Most certificates fit.
        const ROOM: usize = 4 << 10;
        let session = &mut *self.session.lock();
        while session.tls.is_handshaking() {
            ready!(session.poll_send(&self.tcp, context))?;
            match ready!(session.poll_fill(&self.tcp, context, ROOM)) {
                Ok(0) => return Poll::Ready(Err(ErrorKind::UnexpectedEof.into())),
                Ok(_) => {}
                Err(why) => {
                    // Tells the server why.
                    let _ = session.poll_send(&self.tcp, context);
                    return Poll::Ready(Err(why));
                }
            }
        }
        Poll::Ready(Ok(()))
    }

    /// What a server said that does not speak TLS here, or not with this client: its refusal, if it is one.
    fn plain_answer(&self) -> Option<Option<Refusal>> {
        let session = self.session.lock();
        let received = &session.sealed[..session.unread.end];
        let is_plain = received.first().is_some_and(|first| !RECORDS.contains(first));
        is_plain.then(|| received.split(|byte| *byte == b'\n').find_map(Refusal::of_closing_line))
    }

    fn poll_read(&self, context: &mut Context<'_>, room: &mut [u8]) -> Poll<io::Result<usize>> {
        let session = &mut *self.session.lock();
        loop {
            match session.tls.reader().read(room) {
                Err(why) if why.kind() == ErrorKind::WouldBlock => {}
                // The library's text is for programmers.
                Err(why) if why.kind() == ErrorKind::UnexpectedEof => {
                    let message = "the connection was cut without a goodbye";
                    return Poll::Ready(Err(io::Error::new(why.kind(), message)));
                }
                read => return Poll::Ready(read),
            }
            ready!(session.poll_fill(&self.tcp, context, room.len()))?;
            // Answers of the protocol itself. What does not fit now goes with the next write.
            if session.tls.wants_write() {
                let _ = session.poll_send(&self.tcp, context)?;
            }
        }
    }

    fn poll_write(&self, context: &mut Context<'_>, bytes: &[u8]) -> Poll<io::Result<usize>> {
        let session = &mut *self.session.lock();
        ready!(session.poll_send(&self.tcp, context))?;
        let written = session.tls.writer().write(bytes)?;
        // The rest goes with the next write, or the flush that follows the last one.
        let _ = session.poll_send(&self.tcp, context)?;
        Poll::Ready(Ok(written))
    }

    fn poll_send(&self, context: &mut Context<'_>) -> Poll<io::Result<()>> {
        self.session.lock().poll_send(&self.tcp, context)
    }
}
