//! Reads request bodies, whole or incrementally, within the client's memory quota.

use super::error::HttpError;
use super::transport::SharedSocket;
use bytes::Bytes;
use bytesize::ByteSize;
use futures::FutureExt;
use http_body_util::BodyExt;
use hubbub_broker::quota::QuotaPermit;
use hubbub_net::connection_handler::reserve_buffer;
use hubbub_net::rt;
use hubbub_shared::clock;
use hyper::body::{Body as _, Frame, Incoming};
use std::sync::Arc;
use std::time::Duration;

/// The maximum size of a text message in bytes. Longer bodies are stored as files. ntfy's limit is
/// 4 KiB, but some of its clients send more.
pub(crate) const MAX_TEXT: usize = 32 << 10;

/// The number of body frames to read before yielding to other connections. Reading this many is
/// estimated to take well under a millisecond.
const FRAMES_PER_YIELD: usize = 128;

/// How much longer a body may take for each byte that arrives. This requires 500 bytes per second,
/// like the default of Apache's `mod_reqtimeout`.
const TIME_PER_BYTE: Duration = Duration::from_millis(2);

/// A request body. If the client sent `Expect: 100-continue`, the first read makes hyper send
/// `100 Continue`.
///
/// Reads fail with 400 if the body is malformed or truncated, with 408 if it trickles in, and with 429
/// if there is no memory to buffer it.
pub(super) struct RequestBody {
    incoming: Incoming,
    socket: Arc<SharedSocket>,
    /// Bytes received but not yet consumed.
    buffer: Bytes,
    /// The share of the client's memory quota that is reserved for `buffer`.
    permit: QuotaPermit,
    has_started_reading: bool,
    is_fully_received: bool,
    frames_read: usize,
    /// How far the sender has fallen behind the rate of [`TIME_PER_BYTE`].
    lag: Duration,
}

impl RequestBody {
    pub(super) fn new(incoming: Incoming, socket: &Arc<SharedSocket>) -> Self {
        Self {
            has_started_reading: false,
            is_fully_received: incoming.is_end_stream(),
            incoming,
            socket: socket.clone(),
            buffer: Bytes::new(),
            permit: QuotaPermit::default(),
            frames_read: 0,
            lag: Duration::ZERO,
        }
    }

    /// Returns `true` if the entire body has arrived, so the connection can accept another request.
    pub(super) fn is_fully_received(&self) -> bool {
        self.is_fully_received
    }

    /// Returns a lower bound on the number of bytes not yet consumed. It is exact unless a chunked
    /// body is still arriving.
    pub(super) fn known_length(&self) -> usize {
        let declared = usize::try_from(self.incoming.size_hint().lower()).unwrap_or(usize::MAX);
        self.buffer.len().saturating_add(declared)
    }

    /// Returns the entire body without consuming it. Fails with 413 if it exceeds `max` bytes.
    pub(super) async fn peek_all(&mut self, max: usize) -> Result<Bytes, HttpError> {
        check_length(self.known_length(), max)?;
        let bytes = self.peek(max + 1).await?;
        check_length(bytes.len(), max).map(|()| bytes)
    }

    /// Reads and ignores the body, unless reading has already started or the body is longer than
    /// `max` bytes.
    pub(super) async fn discard_if_unread(&mut self, max: usize) {
        if !self.has_started_reading {
            let _ = self.peek_all(max).await;
        }
    }

    /// Returns the next `length` bytes without consuming them, or fewer at the end of the body.
    pub(super) async fn peek(&mut self, length: usize) -> Result<Bytes, HttpError> {
        self.fill(length).await?;
        Ok(self.buffer.slice(..length.min(self.buffer.len())))
    }

    /// Consumes and returns the next `length` bytes, or fewer at the end of the body.
    pub(super) async fn read(&mut self, length: usize) -> Result<Bytes, HttpError> {
        self.fill(length).await?;
        Ok(self.buffer.split_to(length.min(self.buffer.len())))
    }

    /// Replaces a body that has been received with `bytes`, which later reads return.
    pub(super) fn replace(&mut self, bytes: Bytes) {
        self.buffer = bytes;
    }

    /// Reads until the buffer has `length` bytes, or the body ends.
    async fn fill(&mut self, length: usize) -> Result<(), HttpError> {
        if self.is_fully_received || self.buffer.len() >= length {
            return Ok(());
        }

        self.has_started_reading = true;
        let mut buffer = std::mem::take(&mut self.buffer).to_vec();
        while !self.is_fully_received && buffer.len() < length {
            let data = self.next_frame().await?;
            if buffer.is_empty() && self.is_fully_received {
                self.buffer = data;
                return Ok(());
            }

            let needed = buffer.len() + data.len();
            if needed > buffer.capacity() {
                let capacity = (2 * buffer.capacity()).min(length).max(needed);
                // Release the old reservation first, so that the buffer is not charged twice.
                self.permit = QuotaPermit::default();
                self.permit = reserve_buffer(&self.socket.client, capacity)?;
                buffer.reserve_exact(capacity - buffer.len());
            }
            buffer.extend_from_slice(&data);
            self.record_frame().await;
        }
        self.buffer = buffer.into();
        Ok(())
    }

    /// Restarts the idle timeout, and regularly yields to other connections.
    async fn record_frame(&mut self) {
        self.socket.activity.lock().last_progress = clock::now();
        self.frames_read += 1;
        if self.frames_read.is_multiple_of(FRAMES_PER_YIELD) {
            rt::acquire_time_slice().await;
        }
    }

    /// Returns the data of the next frame, which is empty for trailers and at the end of the body.
    async fn next_frame(&mut self) -> Result<Bytes, HttpError> {
        let frame = match self.incoming.frame().now_or_never() {
            Some(frame) => frame,
            None => self.wait_for_frame().await?,
        };
        let frame = frame.transpose().map_err(|_| {
            HttpError::bad_request("truncated request body or malformed chunked encoding")
        })?;
        self.is_fully_received = frame.is_none() || self.incoming.is_end_stream();
        let data = frame.and_then(|frame| frame.into_data().ok());
        let data = data.unwrap_or_default();
        self.lag = self.lag.saturating_sub(TIME_PER_BYTE * data.len() as u32);
        Ok(data)
    }

    /// Fails with 408 once the sender lags by `--idle-timeout`.
    async fn wait_for_frame(&mut self) -> Result<Option<hyper::Result<Frame<Bytes>>>, HttpError> {
        let max_lag = Duration::from_secs(self.socket.broker.limits.idle_timeout_s);
        let started = clock::now();
        let deadline = started + max_lag.saturating_sub(self.lag);
        let frame = rt::timeout_at(deadline, self.incoming.frame()).await;
        self.lag += clock::since(started);
        let message = "the request body arrives too slowly; collect it first, and then send it";
        frame.ok_or_else(|| HttpError::new(40801, message))
    }
}

/// Fails with 413 if a body of `length` bytes exceeds `max`.
pub(super) fn check_length(length: usize, max: usize) -> Result<(), HttpError> {
    if length > max {
        return Err(HttpError::new(
            41301,
            format!("request body exceeds the limit of {}", ByteSize(max as u64)),
        ));
    }
    Ok(())
}
