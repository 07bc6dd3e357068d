//! Adapts a client's socket to hyper's I/O traits.

use bytes::{Buf, Bytes};
use hubbub_broker::{Broker, Client, Pipe, Stream};
use hubbub_net::connection_handler::{classify_read_error, return_read_buffer, take_read_buffer};
use hubbub_net::writer::WriteTarget;
use hubbub_shared::clock;
use hyper::rt::{Read, ReadBufCursor, Write};
use parking_lot::Mutex;
use std::io::{self, ErrorKind, IoSlice};
use std::pin::Pin;
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::task::{Context, Poll, ready};
use std::time::Instant;

/// The maximum number of response bytes to coalesce into one write when requests are pipelined.
/// This holds about sixty publish replies.
const MAX_COALESCED: usize = 16 << 10;
/// The estimated memory of an HTTP connection without its input, in bytes. Measurements show 13 kB
/// while it is idle, and about 30 kB in all during a small request.
const IDLE_BYTES: usize = 20 << 10;
/// The memory that hyper and rustls use for a client that does not read, in bytes.
const BLOCKED_BYTES: usize = 128 << 10;

/// Connection state shared by the transport, the request handler and the timeouts.
pub(super) struct HttpActivity {
    /// When a request or body data was last received, or when response data was last sent. An
    /// incomplete request head does not count.
    pub last_progress: Instant,
    /// Whether the last write would have blocked.
    pub is_write_blocked: bool,
    /// Whether the connection is between requests, so that the next bytes belong to a request head.
    pub awaits_head: bool,
    /// The number of requests handled since the last socket read. If it exceeds 1, the client is
    /// pipelining.
    pub requests_since_read: usize,
    /// The bytes received for the current request.
    pub request_bytes: usize,
    /// The most bytes that any request has had, to which hyper's buffer may have grown.
    pub max_request_bytes: usize,
    /// Whether the current response is streamed, like a subscription or a download.
    pub is_streaming: bool,
    /// Whether a read has returned EOF.
    pub reached_eof: bool,
    /// The close reason after a failed read or write.
    pub failure: Option<&'static str>,
}

impl HttpActivity {
    /// Records that a request head has arrived. Returns the number of requests before it in the same
    /// read.
    pub(super) fn begin_request(&mut self) -> usize {
        self.awaits_head = false;
        self.last_progress = clock::now();
        self.requests_since_read += 1;
        self.requests_since_read - 1
    }

    /// Records that the next bytes belong to another request.
    pub(super) fn finish_request(&mut self) {
        self.awaits_head = true;
        self.request_bytes = 0;
    }

    /// Estimates the memory of the connection's HTTP state and buffers, in bytes.
    pub(super) fn memory_size(&self) -> usize {
        // Input is copied twice, and a longer body is streamed or has a permit of its own.
        let input = 3 * self.max_request_bytes.min(64 << 10);
        let output = if self.is_write_blocked {
            BLOCKED_BYTES
        } else {
            0
        };
        IDLE_BYTES + input.next_multiple_of(4 << 10) + output
    }
}

/// The I/O object that hyper uses for one connection.
pub(super) struct Transport {
    pub socket: Arc<SharedSocket>,
    /// Bytes read from the socket but not yet passed to hyper.
    pub unread: Bytes,
}

/// The socket behind a [`Transport`], which remains accessible while hyper owns the transport.
///
/// Responses to pipelined requests are coalesced into one write, so [`SharedSocket::poll_drain`]
/// must be called after each poll of the hyper connection.
///
/// hyper's own `pipeline_flush` option is unsuitable. It buffers streamed bodies without limit, and
/// it delays responses while the next request is incomplete.
pub(super) struct SharedSocket {
    pub broker: Arc<Broker>,
    pub client: Arc<Client>,
    /// The in-memory pipe through which the client's message stream reaches hyper.
    pub pipe: Arc<Pipe>,
    pub activity: Mutex<HttpActivity>,
    coalesced: Mutex<Coalesced>,
}

/// Responses that are buffered to be sent in one write.
#[derive(Default)]
struct Coalesced {
    bytes: Vec<u8>,
    needs_flush: bool,
}

impl Transport {
    /// Wraps a client's socket. `unread` holds the bytes already read during protocol detection.
    pub(super) fn new(broker: Arc<Broker>, client: Arc<Client>, unread: Vec<u8>) -> Transport {
        let activity = HttpActivity {
            last_progress: clock::now(),
            is_write_blocked: false,
            awaits_head: true,
            requests_since_read: 0,
            request_bytes: unread.len(),
            max_request_bytes: unread.len(),
            is_streaming: false,
            reached_eof: false,
            failure: None,
        };
        let unread = escape_target(&unread).unwrap_or(unread).into();
        Transport {
            socket: Arc::new(SharedSocket {
                broker,
                pipe: client.redirect(),
                client,
                activity: Mutex::new(activity),
                coalesced: Mutex::default(),
            }),
            unread,
        }
    }

    /// Performs one read into `buffer` and stores any excess in `self.unread`.
    fn try_read(&mut self, buffer: &mut ReadBufCursor<'_>) -> io::Result<()> {
        let mut received = take_read_buffer();
        let result = self.socket.stream()?.try_read(&mut received);
        self.socket
            .broker
            .counters
            .bytes_in
            .add(received.len() as u64);

        let mut activity = self.socket.activity.lock();
        activity.requests_since_read = 0;
        activity.reached_eof = matches!(result, Ok(0));
        activity.request_bytes += received.len();
        activity.max_request_bytes = activity.max_request_bytes.max(activity.request_bytes);
        if activity.awaits_head && !received.is_empty() {
            self.socket
                .client
                .has_request
                .store(false, Ordering::Relaxed);
        }
        let escaped = activity
            .awaits_head
            .then(|| escape_target(&received))
            .flatten();
        let bytes = escaped.as_deref().unwrap_or(&received);
        let (fitting, excess) = bytes.split_at(bytes.len().min(buffer.remaining()));
        buffer.put_slice(fitting);
        self.unread = Bytes::copy_from_slice(excess);
        return_read_buffer(received);
        result.map(drop)
    }
}

impl SharedSocket {
    /// Returns `true` if the client has closed its side of the connection, which hyper does not
    /// notice during a request. This discards input, so no further request may be served.
    pub(super) fn has_hung_up(&self) -> bool {
        let mut discarded = take_read_buffer();
        let result = self
            .stream()
            .and_then(|stream| stream.try_read(&mut discarded));
        return_read_buffer(discarded);
        match result {
            Ok(len) => len == 0,
            Err(error) => error.kind() != ErrorKind::WouldBlock,
        }
    }

    /// Sends the coalesced responses.
    pub(super) fn poll_drain(&self, context: &mut Context<'_>) -> Poll<io::Result<()>> {
        let coalesced = &mut *self.coalesced.lock();
        while !coalesced.bytes.is_empty() {
            let written = ready!(self.poll_write(context, &[IoSlice::new(&coalesced.bytes)]))?;
            if written == 0 {
                return Poll::Ready(Err(ErrorKind::WriteZero.into()));
            }
            coalesced.bytes = coalesced.bytes.split_off(written);
        }
        if coalesced.needs_flush {
            ready!(self.poll_flush(context))?;
            *coalesced = Coalesced::default();
        }
        Poll::Ready(Ok(()))
    }

    /// Buffers response data if more responses are likely to follow immediately. Returns the number
    /// of bytes buffered, or `None` if the caller must write them.
    fn coalesce(&self, slices: &[IoSlice<'_>]) -> Option<usize> {
        let is_pipelined = self.activity.lock().requests_since_read > 1;
        let mut coalesced = self.coalesced.lock();
        let length = slices.iter().map(|slice| slice.len()).sum();
        if !is_pipelined && coalesced.bytes.is_empty()
            || coalesced.bytes.len() + length > MAX_COALESCED
        {
            return None;
        }
        for slice in slices {
            coalesced.bytes.extend_from_slice(slice);
        }
        coalesced.needs_flush = true;
        Some(length)
    }

    fn poll_write(
        &self,
        context: &mut Context<'_>,
        slices: &[IoSlice<'_>],
    ) -> Poll<io::Result<usize>> {
        let written = match ready!(self.poll_write_op(context, |stream| stream.try_write(slices))) {
            Ok(written) => written,
            Err(error) => {
                self.discard_response(error)?;
                return Poll::Ready(Ok(slices.iter().map(|slice| slice.len()).sum()));
            }
        };
        self.activity.lock().last_progress = clock::now();
        self.broker.counters.bytes_out.add(written as u64);
        self.pipe.record_forwarded(written);
        Poll::Ready(Ok(written))
    }

    fn poll_flush(&self, context: &mut Context<'_>) -> Poll<io::Result<()>> {
        if let Err(error) = ready!(self.poll_write_op(context, |stream| stream.try_flush())) {
            self.discard_response(error)?;
        }
        if self.pipe.record_flush() {
            self.client.on_drained();
        }
        Poll::Ready(Ok(()))
    }

    /// Hides a write error from hyper, which would drop the pipelined requests that have already
    /// arrived. Returns `error` if the response is streamed, because it might never end.
    fn discard_response(&self, error: io::Error) -> io::Result<()> {
        let mut activity = self.activity.lock();
        if activity.is_streaming {
            return Err(error);
        }
        activity.failure = Some("connection reset");
        Ok(())
    }

    fn stream(&self) -> io::Result<&dyn Stream> {
        self.client
            .stream()
            .ok_or_else(|| ErrorKind::NotConnected.into())
    }

    /// Retries `write` until it no longer returns `WouldBlock`, recording progress for the stall
    /// timeout.
    fn poll_write_op<T>(
        &self,
        context: &mut Context<'_>,
        write: impl Fn(&dyn Stream) -> io::Result<T>,
    ) -> Poll<io::Result<T>> {
        let stream = self.stream()?;
        loop {
            let sent_before = stream.bytes_sent();
            let result = write(stream);
            let is_blocked = result
                .as_ref()
                .is_err_and(|error| error.kind() == ErrorKind::WouldBlock);
            let mut activity = self.activity.lock();
            if stream.bytes_sent() != sent_before || is_blocked && !activity.is_write_blocked {
                activity.last_progress = clock::now();
            }
            activity.is_write_blocked = is_blocked;
            drop(activity);
            if !is_blocked {
                return Poll::Ready(result);
            }
            ready!(stream.poll_writable(context));
        }
    }
}

impl Read for Transport {
    fn poll_read(
        mut self: Pin<&mut Self>,
        context: &mut Context<'_>,
        mut buffer: ReadBufCursor<'_>,
    ) -> Poll<io::Result<()>> {
        // Report EOF once the hub has closed the client.
        if !self.socket.client.outbox.is_open() {
            return Poll::Ready(Ok(()));
        }
        if !self.unread.is_empty() {
            let length = self.unread.len().min(buffer.remaining());
            buffer.put_slice(&self.unread[..length]);
            self.unread.advance(length);
            if self.unread.is_empty() {
                self.unread = Bytes::new();
            }
            return Poll::Ready(Ok(()));
        }

        loop {
            // Wait for the reactor before every read, so that other connections are not starved.
            ready!(self.socket.stream()?.poll_readable(context));
            let Err(error) = self.try_read(&mut buffer) else {
                return Poll::Ready(Ok(()));
            };
            if let Some(failure) =
                classify_read_error(&error, &self.socket.client, &self.socket.broker)
            {
                self.socket.activity.lock().failure = Some(failure);
                return Poll::Ready(Err(error));
            }
        }
    }
}

impl Write for Transport {
    fn poll_write(
        self: Pin<&mut Self>,
        context: &mut Context<'_>,
        bytes: &[u8],
    ) -> Poll<io::Result<usize>> {
        self.poll_write_vectored(context, &[IoSlice::new(bytes)])
    }

    fn poll_write_vectored(
        self: Pin<&mut Self>,
        context: &mut Context<'_>,
        slices: &[IoSlice<'_>],
    ) -> Poll<io::Result<usize>> {
        if let Some(length) = self.socket.coalesce(slices) {
            return Poll::Ready(Ok(length));
        }
        ready!(self.socket.poll_drain(context))?;
        self.socket.poll_write(context, slices)
    }

    fn is_write_vectored(&self) -> bool {
        true
    }

    fn poll_flush(self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<io::Result<()>> {
        if self.socket.coalesced.lock().needs_flush {
            return Poll::Ready(Ok(()));
        }
        self.socket.poll_flush(context)
    }

    fn poll_shutdown(self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<io::Result<()>> {
        // The driver shuts the socket down once hyper has finished.
        self.socket.poll_drain(context)
    }
}

/// Percent-encodes bytes in a request target that hyper would reject or truncate. Returns `None` if
/// there are none, or if `bytes` does not start with a request line.
///
/// curl and many scripts send URLs unescaped, such as `/ops.>/json` or `?title="x"`, and ntfy
/// accepts them.
fn escape_target(bytes: &[u8]) -> Option<Vec<u8>> {
    let needs_escaping = |byte: &u8| matches!(byte, b'"' | b'<' | b'>' | b'`' | b'#' | 0x80..);
    let line = &bytes[..memchr::memchr(b'\n', bytes)?];
    if !line.iter().any(needs_escaping) {
        return None;
    }
    let start = memchr::memchr(b' ', line)?;
    let end = memchr::memrchr(b' ', line)?;
    if !line[..start].iter().all(u8::is_ascii_uppercase) || !line[end..].starts_with(b" HTTP/1.") {
        return None;
    }

    let mut escaped = line[..start].to_vec();
    for byte in &line[start..end] {
        if needs_escaping(byte) {
            escaped.extend_from_slice(percent_encoding::percent_encode_byte(*byte).as_bytes());
        } else {
            escaped.push(*byte);
        }
    }
    escaped.extend_from_slice(&bytes[end..]);
    Some(escaped)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_request_target_is_escaped() {
        let escaped =
            escape_target(b"GET /a.>/json?t=\"\xfc#\" HTTP/1.1\r\nTitle: \"x\"\r\n\r\n<b>");
        let expected = b"GET /a.%3E/json?t=%22%FC%23%22 HTTP/1.1\r\nTitle: \"x\"\r\n\r\n<b>";
        assert_eq!(escaped.as_deref(), Some(&expected[..]));
        for unchanged in [
            "GET /a HTTP/1.1\r\nTitle: \"x\"\r\n",
            "Title: \"x\" HTTP/1.1\r\n",
            "GET /\"",
            "\"\n",
        ] {
            assert_eq!(escape_target(unchanged.as_bytes()), None, "{unchanged:?}");
        }
    }
}
