//! The transport abstraction, implemented for TCP sockets, TLS sessions and in-memory pipes.
//!
//! The broker only stores each connection's stream. All I/O happens outside this crate.

use std::io::{self, IoSlice};
use std::net::Shutdown;
use std::task::{Context, Poll};

/// A non-blocking byte stream. Operations that cannot make progress fail with
/// [`io::ErrorKind::WouldBlock`].
pub trait Stream: Send + Sync {
    /// Reads into the spare capacity of `buffer`. Returns 0 at the end of the stream.
    fn try_read(&self, buffer: &mut Vec<u8>) -> io::Result<usize>;

    /// Writes as many bytes as possible. A short write means that the stream is full.
    fn try_write(&self, slices: &[IoSlice<'_>]) -> io::Result<usize>;

    /// Flushes data that [`Stream::try_write`] buffered internally, such as encrypted records.
    fn try_flush(&self) -> io::Result<()> {
        Ok(())
    }

    /// Returns the total bytes sent by a stream that buffers internally. A growing value shows that
    /// the other end is reading.
    fn bytes_sent(&self) -> u64 {
        0
    }

    /// Estimates the memory that the stream holds, in bytes.
    fn memory_size(&self) -> usize {
        0
    }

    /// Returns `true` if written bytes count as network traffic. Returns `false` for an in-memory
    /// [`Pipe`](crate::Pipe), whose bytes are counted when they reach the socket.
    fn is_socket(&self) -> bool {
        true
    }

    /// Polls until the stream is readable or has failed.
    fn poll_readable(&self, context: &mut Context<'_>) -> Poll<()>;

    /// Polls until the stream is writable or has failed.
    fn poll_writable(&self, context: &mut Context<'_>) -> Poll<()>;

    fn shutdown(&self, how: Shutdown);

    /// Acknowledges received data immediately, on transports with delayed ACKs.
    fn quick_ack(&self) {}

    /// Returns `true` if the connection was reset or timed out, in which case written data may have
    /// been lost.
    fn is_reset(&self) -> bool {
        false
    }

    /// Returns `true` if a proxy relays the connection with the PROXY protocol.
    fn is_proxied(&self) -> bool {
        false
    }

    /// Sets whether the next byte may begin a TLS handshake, as the first byte does by default. A
    /// protocol with STARTTLS disables this until the client asks, and must then enforce
    /// `--tls required` itself. Has no effect without a certificate, or once TLS has begun.
    fn set_detects_tls(&self, _is_enabled: bool) {}

    /// Returns `true` if a TLS handshake has completed.
    fn is_encrypted(&self) -> bool {
        false
    }

    /// Returns the name in the client's verified TLS certificate, and the start of the
    /// certificate's validity in seconds since the Unix epoch.
    fn peer_identity(&self) -> Option<(String, u64)> {
        None
    }
}
