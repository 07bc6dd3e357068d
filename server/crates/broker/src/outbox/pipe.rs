//! An in-memory buffer between a client's outbox (its output queue) and a protocol library that
//! owns the socket.
//!
//! The server's writer fills the pipe. The *reader* is the task that passes the bytes on to the
//! library.

use crate::outbox::stream::Stream;
use crate::quota::memory;
use parking_lot::Mutex;
use std::io::{self, ErrorKind, IoSlice};
use std::net::Shutdown;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::task::{Context, Poll, Waker};

/// Capacity of a bounded pipe, in bytes. This usually suffices for the messages from one read of a
/// publisher's socket.
const CAPACITY: usize = 128 << 10;
/// Capacity under memory pressure. It is small because each pipe holds its own copy of the bytes,
/// whereas outboxes share them.
const SMALL_CAPACITY: usize = 8 << 10;

/// Receives a client's output in place of its socket. See
/// [`Client::redirect`](crate::Client::redirect).
///
/// The writer treats it as a [`Stream`], so ordering, backpressure and slow-consumer handling work
/// as on any connection.
#[derive(Default)]
pub struct Pipe {
    state: Mutex<PipeState>,
    is_detached: AtomicBool,
    forwarded_bytes: AtomicU64,
}

/// Limits how much a [`Pipe`] buffers.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub enum FlowControl {
    /// Buffers up to a fixed capacity ahead of the reader.
    #[default]
    Bounded,
    /// Accepts nothing. Output remains in the outbox until [`Pipe::detach`].
    Paused,
}

#[derive(Default)]
struct PipeState {
    bytes: Vec<u8>,
    /// The number of bytes accepted since the reader last flushed all output to the socket.
    unsent_bytes: usize,
    flow: FlowControl,
    /// [`Shutdown::Write`] once the last byte is written, or [`Shutdown::Both`] if the connection
    /// was aborted.
    shutdown: Option<Shutdown>,
    reader: Option<Waker>,
    writer: Option<Waker>,
}

impl PipeState {
    fn free_capacity(&self) -> usize {
        let capacity = match self.flow {
            FlowControl::Bounded if memory::is_low() => SMALL_CAPACITY,
            FlowControl::Bounded => CAPACITY,
            FlowControl::Paused => 0,
        };
        capacity.saturating_sub(self.bytes.len())
    }
}

impl Pipe {
    pub fn set_flow(&self, flow: FlowControl) {
        let mut state = self.state.lock();
        state.flow = flow;
        wake(&mut state.writer);
    }

    /// Directs the client's output back to its socket. The pipe must be empty.
    pub fn detach(&self) {
        self.is_detached.store(true, Ordering::Release);
        wake(&mut self.state.lock().writer);
    }

    pub(crate) fn is_detached(&self) -> bool {
        self.is_detached.load(Ordering::Acquire)
    }

    /// Removes and returns all buffered bytes. Returns `None` once the outbox is closed and the
    /// pipe is empty.
    ///
    /// # Errors
    /// `BrokenPipe` if the connection was aborted.
    pub fn poll_take(&self, context: &Context<'_>) -> Poll<Option<io::Result<Vec<u8>>>> {
        let mut state = self.state.lock();
        match state.shutdown {
            Some(Shutdown::Both) => Poll::Ready(Some(Err(ErrorKind::BrokenPipe.into()))),
            _ if !state.bytes.is_empty() => {
                wake(&mut state.writer);
                Poll::Ready(Some(Ok(std::mem::take(&mut state.bytes))))
            }
            Some(_) => Poll::Ready(None),
            None => {
                state.reader = Some(context.waker().clone());
                Poll::Pending
            }
        }
    }

    /// Records that the reader has flushed the socket. Returns `true` if there was unsent output
    /// and all of it has now been sent.
    pub fn record_flush(&self) -> bool {
        let mut state = self.state.lock();
        state.bytes.is_empty() && std::mem::take(&mut state.unsent_bytes) > 0
    }

    /// Records that the library has been given `bytes` bytes that did not pass through the pipe.
    pub(crate) fn record_unsent(&self, bytes: usize) {
        self.state.lock().unsent_bytes += bytes;
    }

    pub(crate) fn unsent_bytes(&self) -> usize {
        self.state.lock().unsent_bytes
    }

    /// Records that the reader wrote `bytes` bytes to the socket, which shows that the client has
    /// not stalled.
    pub fn record_forwarded(&self, bytes: usize) {
        self.forwarded_bytes
            .fetch_add(bytes as u64, Ordering::Relaxed);
    }
}

fn wake(waker: &mut Option<Waker>) {
    if let Some(waker) = waker.take() {
        waker.wake();
    }
}

impl Stream for Pipe {
    fn try_read(&self, _: &mut Vec<u8>) -> io::Result<usize> {
        Err(ErrorKind::Unsupported.into())
    }

    fn try_write(&self, slices: &[IoSlice<'_>]) -> io::Result<usize> {
        let mut state = self.state.lock();
        if state.shutdown.is_some() {
            return Err(ErrorKind::BrokenPipe.into());
        }
        let accepted = state
            .free_capacity()
            .min(slices.iter().map(|slice| slice.len()).sum());
        if accepted == 0 {
            return Err(ErrorKind::WouldBlock.into());
        }

        state.unsent_bytes = state.unsent_bytes.saturating_add(accepted);
        state.bytes.reserve(accepted);
        let mut remaining = accepted;
        for slice in slices {
            let part = &slice[..remaining.min(slice.len())];
            state.bytes.extend_from_slice(part);
            remaining -= part.len();
        }
        wake(&mut state.reader);
        Ok(accepted)
    }

    fn bytes_sent(&self) -> u64 {
        self.forwarded_bytes.load(Ordering::Relaxed)
    }

    fn is_socket(&self) -> bool {
        false
    }

    fn poll_readable(&self, _: &mut Context<'_>) -> Poll<()> {
        Poll::Ready(())
    }

    fn poll_writable(&self, context: &mut Context<'_>) -> Poll<()> {
        let mut state = self.state.lock();
        if state.free_capacity() > 0 || state.shutdown.is_some() || self.is_detached() {
            return Poll::Ready(());
        }
        state.writer = Some(context.waker().clone());
        Poll::Pending
    }

    fn shutdown(&self, how: Shutdown) {
        let mut state = self.state.lock();
        if state.shutdown != Some(Shutdown::Both) {
            state.shutdown = Some(how);
        }
        wake(&mut state.reader);
        wake(&mut state.writer);
    }
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used)]
    use super::*;

    fn take(pipe: &Pipe) -> Poll<Option<Result<usize, ErrorKind>>> {
        let result = pipe.poll_take(&Context::from_waker(Waker::noop()));
        result
            .map_ok(|bytes| bytes.len())
            .map_err(|error| error.kind())
    }

    #[test]
    fn bytes_are_unsent_until_read_and_flushed() {
        let pipe = Pipe::default();
        pipe.try_write(&[IoSlice::new(b"x")]).unwrap();
        assert!(!pipe.record_flush() && pipe.unsent_bytes() == 1);
        assert!(take(&pipe).is_ready() && pipe.unsent_bytes() == 1);
        assert!(pipe.record_flush() && pipe.unsent_bytes() == 0);
    }

    #[test]
    fn full_pipe_accepts_writes_after_read() {
        let pipe = Pipe::default();
        let half = vec![b'x'; CAPACITY / 2 + 1];
        let write = || {
            pipe.try_write(&[IoSlice::new(&half), IoSlice::new(&half)])
                .map_err(|error| error.kind())
        };
        pipe.set_flow(FlowControl::Bounded);
        assert_eq!(
            [write(), write()],
            [Ok(CAPACITY), Err(ErrorKind::WouldBlock)]
        );
        assert_eq!(
            [take(&pipe), take(&pipe)],
            [Poll::Ready(Some(Ok(CAPACITY))), Poll::Pending]
        );

        write().unwrap();
        pipe.shutdown(Shutdown::Write);
        assert_eq!(
            [take(&pipe), take(&pipe)],
            [Poll::Ready(Some(Ok(CAPACITY))), Poll::Ready(None)]
        );
        pipe.shutdown(Shutdown::Both);
        assert_eq!(take(&pipe), Poll::Ready(Some(Err(ErrorKind::BrokenPipe))));
    }
}
