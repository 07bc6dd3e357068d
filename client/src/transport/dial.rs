//! Opens the socket for an address, and decides whether it is encrypted.
//!
//! A scheme decides that. Without one, a connection to another machine uses TLS if the hub has it.
//! This does not depend on the client's credentials, because it may log in at any time.

use crate::error::Error;
use crate::rt::{self, TcpStream};
use crate::transport::addresses::{HTTP, HTTPS, TLS};
use crate::transport::tls::{self, Handshake, HubStream, TlsSettings, Trust};
use futures::io::BufReader;
use futures::{AsyncBufReadExt, AsyncReadExt, AsyncWriteExt, TryStreamExt};
use hubbub_shared::ProtocolError;
use std::io;

/// How much of the response to a ping is read. It may follow a welcome message.
const MAX_PING_RESPONSE: u64 = 64 << 10;

/// Connects to `url`. Does not perform the WebSocket handshake.
///
/// A certificate that is valid for one of the `configured` addresses is also accepted.
pub(crate) async fn connect(
    url: &str,
    configured: &[String],
    settings: &TlsSettings,
) -> Result<HubStream, Error> {
    if let Some(addr) = url.strip_prefix(HTTP) {
        return Ok(HubStream::Plain(connect_tcp(url, addr).await?));
    }

    if let Some(addr) = url.strip_prefix(TLS).or(url.strip_prefix(HTTPS)) {
        return require_tls(connect_tcp(url, addr).await?, url, configured, settings).await;
    }

    let tcp = connect_tcp(url, url).await?;
    let peer = tcp.peer_addr();
    if peer.is_ok_and(|peer| peer.ip().to_canonical().is_loopback()) {
        return Ok(HubStream::Plain(tcp));
    }
    if settings.implies_tls() {
        return require_tls(tcp, url, configured, settings).await;
    }
    prefer_tls(tcp, url, configured, settings).await
}

async fn require_tls(
    tcp: TcpStream,
    url: &str,
    configured: &[String],
    settings: &TlsSettings,
) -> Result<HubStream, Error> {
    match tls::handshake(tcp, url, configured, settings, Trust::Required).await? {
        Handshake::Done(stream) => Ok(HubStream::Tls(stream)),
        Handshake::Plaintext(error) => Err(error),
    }
}

/// Encrypts a new connection to `addr`, or replaces it if the hub responds in plaintext. Any other
/// failure of the handshake is an error.
///
/// If the certificate is not trusted, the connection is used only in place of an unencrypted one that
/// the hub would accept (opportunistic security, RFC 7435).
async fn prefer_tls(
    tcp: TcpStream,
    addr: &str,
    configured: &[String],
    settings: &TlsSettings,
) -> Result<HubStream, Error> {
    let stream = match tls::handshake(tcp, addr, configured, settings, Trust::Optional).await? {
        Handshake::Done(stream) => stream,
        Handshake::Plaintext(_) => return Ok(HubStream::Plain(connect_tcp(addr, addr).await?)),
    };

    if let Some(fingerprint) = stream.untrusted_fingerprint
        && !accepts_plaintext(addr).await.unwrap_or(false)
    {
        let addr = addr.to_owned();
        return Err(Error::UntrustedCertificate { addr, fingerprint });
    }
    Ok(HubStream::Tls(stream))
}

/// Returns `true` if the hub at `addr` replies to a command without TLS.
async fn accepts_plaintext(addr: &str) -> io::Result<bool> {
    let mut tcp = rt::connect(addr).await?;
    tcp.write_all(b"{\"op\":\"ping\",\"id\":0}\n").await?;

    // Text, such as a refusal, is all that the hub sends before it has accepted a command.
    let mut lines = BufReader::new(tcp.take(MAX_PING_RESPONSE)).lines();
    while let Some(line) = lines.try_next().await? {
        if line.starts_with('{') {
            return Ok(true);
        }
        if ProtocolError::from_closing_line(line.as_bytes()).is_some() {
            break;
        }
    }
    Ok(false)
}

async fn connect_tcp(url: &str, addr: &str) -> Result<TcpStream, Error> {
    let connected = rt::connect(addr).await;
    connected.map_err(|source| Error::connect(url, source))
}
