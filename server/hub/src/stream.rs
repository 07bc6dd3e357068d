//! The trait for what carries the bytes of a connection: a TCP socket, an encrypted session, a streaming response.
//! The hub stores it next to the outbox for the writer, and never calls it.

use std::io::{self, IoSlice};
use std::net::Shutdown;
use std::task::{Context, Poll};

/// The bytes of a connection. No method blocks; if nothing can be read or written now, the error is
/// [`io::ErrorKind::WouldBlock`].
pub trait Stream: Send + Sync {
    /// Reads into the spare capacity of a buffer; 0 at the end of the stream.
    fn try_read(&self, buffer: &mut Vec<u8>) -> io::Result<usize>;

    /// Writes as many of these bytes as fit now. A short write means that the stream is full.
    fn try_write(&self, slices: &[IoSlice<'_>]) -> io::Result<usize>;

    /// Sends what [`Stream::try_write`] accepted but buffered, as encryption does.
    fn try_flush(&self) -> io::Result<()> {
        Ok(())
    }

    /// How many bytes it has sent so far, if it buffers. As long as this grows, the other side reads.
    fn bytes_sent(&self) -> u64 {
        0
    }

    /// Returns whether what is written counts as sent to the network. A pipe's reader counts what it forwards.
    fn is_socket(&self) -> bool {
        true
    }

    /// Ready when there is something to read, or an error.
    fn poll_readable(&self, context: &mut Context<'_>) -> Poll<()>;

    /// Ready when something can be written, or on an error.
    fn poll_writable(&self, context: &mut Context<'_>) -> Poll<()>;

    /// Shuts down one direction, or both.
    fn shutdown(&self, how: Shutdown);

    /// Acknowledges received data at once, if the transport would delay that.
    fn quick_ack(&self) {}

    /// Returns whether the connection was reset or has timed out, so that the peer may not have read what was written.
    fn is_reset(&self) -> bool {
        false
    }

    /// Returns whether a TLS handshake has completed.
    fn is_encrypted(&self) -> bool {
        false
    }

    /// Returns the name in the peer's verified certificate, and the start of its validity in seconds since the Unix epoch.
    fn peer_identity(&self) -> Option<(String, u64)> {
        None
    }
}
