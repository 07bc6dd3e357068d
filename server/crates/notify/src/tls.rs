//! TLS beneath ureq and lettre, whose own TLS cannot use another certificate verifier.

use async_std::net::TcpStream;
use futures::future::Either;
use futures::{AsyncRead, AsyncWrite};
use futures_rustls::TlsConnector;
use futures_rustls::client::TlsStream;
use hubbub_shared::clock;
use hubbub_tls::explain_untrusted;
use lettre::transport::smtp::client::AsyncTokioStream;
use rustls::pki_types::ServerName;
use rustls::{ClientConfig, ClientConnection, StreamOwned};
use std::fmt;
use std::io::{self, Read, Write};
use std::net::SocketAddr;
use std::pin::Pin;
use std::sync::Arc;
use std::task::{Context, Poll, ready};
use tokio::io::ReadBuf;
use ureq::unversioned::transport::time::{Duration, Instant};
use ureq::unversioned::transport::{
    Buffers, ConnectionDetails, Connector, LazyBuffers, NextTimeout, Transport, TransportAdapter,
};

/// Where an operator adds a certificate, as errors describe it.
const TRUST_STORE: &str =
    "the system's certificates or the file in SSL_CERT_FILE, and restart the server";

/// The step of a ureq connector that encrypts the connections of `https` URLs.
#[derive(Debug)]
pub(crate) struct HttpsConnector(pub(crate) Arc<ClientConfig>);

impl<Tcp: Transport> Connector<Tcp> for HttpsConnector {
    type Out = Box<dyn Transport>;

    fn connect(
        &self,
        details: &ConnectionDetails<'_>,
        tcp: Option<Tcp>,
    ) -> Result<Option<Self::Out>, ureq::Error> {
        let tcp: Self::Out = Box::new(tcp.ok_or(ureq::Error::ConnectionFailed)?);
        if !details.needs_tls() {
            return Ok(Some(tcp));
        }

        let name = server_name(details.uri.host().unwrap_or_default())?;
        let mut tls = ClientConnection::new(self.0.clone(), name).map_err(io::Error::other)?;
        let mut socket = TransportAdapter::new(tcp, details.current_time.clone());
        // Connecting has used a part of the time.
        let mut timeout = details.timeout;
        if let Instant::Exact(deadline) = details.now + timeout.after {
            timeout.after = Duration::Exact(deadline.saturating_duration_since(clock::now()));
        }
        socket.set_timeout(timeout);
        tls.complete_io(&mut socket)
            .map_err(|error| explain_untrusted(error, TRUST_STORE))?;

        let config = details.config;
        Ok(Some(Box::new(HttpsTransport {
            stream: StreamOwned::new(tls, socket),
            buffers: LazyBuffers::new(config.input_buffer_size(), config.output_buffer_size()),
        })))
    }
}

struct HttpsTransport {
    stream: StreamOwned<ClientConnection, TransportAdapter>,
    buffers: LazyBuffers,
}

impl fmt::Debug for HttpsTransport {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        self.stream.sock.get_ref().fmt(f)
    }
}

impl Transport for HttpsTransport {
    fn buffers(&mut self) -> &mut dyn Buffers {
        &mut self.buffers
    }

    fn transmit_output(&mut self, len: usize, timeout: NextTimeout) -> Result<(), ureq::Error> {
        self.stream.sock.set_timeout(timeout);
        self.stream.write_all(&self.buffers.output()[..len])?;
        Ok(self.stream.flush()?)
    }

    fn await_input(&mut self, timeout: NextTimeout) -> Result<bool, ureq::Error> {
        self.stream.sock.set_timeout(timeout);
        let len = self.stream.read(self.buffers.input_append_buf())?;
        self.buffers.input_appended(len);
        Ok(len > 0)
    }

    fn is_open(&mut self) -> bool {
        self.stream.sock.get_mut().is_open()
    }

    fn is_tls(&self) -> bool {
        true
    }
}

/// A connection to a mail relay, with the I/O traits that lettre requires.
#[derive(Debug)]
pub(crate) struct SmtpStream {
    /// Bytes that are read before those of the relay.
    pub(crate) prefix: &'static [u8],
    stream: Either<TcpStream, TlsStream<TcpStream>>,
}

impl SmtpStream {
    pub(crate) fn plain(tcp: TcpStream) -> SmtpStream {
        SmtpStream {
            prefix: b"",
            stream: Either::Left(tcp),
        }
    }

    /// Performs the TLS handshake with `host`.
    pub(crate) async fn encrypted(
        tcp: TcpStream,
        host: &str,
        config: Arc<ClientConfig>,
    ) -> io::Result<SmtpStream> {
        let tls = TlsConnector::from(config)
            .connect(server_name(host)?, tcp)
            .await
            .map_err(|error| explain_untrusted(error, TRUST_STORE))?;
        Ok(SmtpStream {
            prefix: b"",
            stream: Either::Right(tls),
        })
    }
}

impl AsyncTokioStream for SmtpStream {
    fn peer_addr(&self) -> io::Result<SocketAddr> {
        match &self.stream {
            Either::Left(tcp) => tcp.peer_addr(),
            Either::Right(tls) => tls.get_ref().0.peer_addr(),
        }
    }
}

impl tokio::io::AsyncRead for SmtpStream {
    fn poll_read(
        mut self: Pin<&mut Self>,
        context: &mut Context<'_>,
        buffer: &mut ReadBuf<'_>,
    ) -> Poll<io::Result<()>> {
        let space = buffer.initialize_unfilled();
        let len = if self.prefix.is_empty() {
            ready!(Pin::new(&mut self.stream).poll_read(context, space))?
        } else {
            self.prefix.read(space)?
        };
        buffer.advance(len);
        Poll::Ready(Ok(()))
    }
}

impl tokio::io::AsyncWrite for SmtpStream {
    fn poll_write(
        mut self: Pin<&mut Self>,
        context: &mut Context<'_>,
        bytes: &[u8],
    ) -> Poll<io::Result<usize>> {
        Pin::new(&mut self.stream).poll_write(context, bytes)
    }

    fn poll_flush(mut self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<io::Result<()>> {
        Pin::new(&mut self.stream).poll_flush(context)
    }

    fn poll_shutdown(mut self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<io::Result<()>> {
        Pin::new(&mut self.stream).poll_close(context)
    }
}

pub(crate) fn server_name(host: &str) -> io::Result<ServerName<'static>> {
    ServerName::try_from(host.trim_matches(['[', ']']).to_owned()).map_err(io::Error::other)
}
