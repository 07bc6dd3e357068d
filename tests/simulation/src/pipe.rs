//! An in-memory connection with unbounded buffers.

use crate::executor;
use hubbub_broker::Stream;
use hubbub_net::tcp::SocketGuard;
use hubbub_tests::client::socket::Transport;
use hubbub_tests::wait::DEFAULT_TIMEOUT;
use parking_lot::Mutex;
use std::collections::VecDeque;
use std::future::poll_fn;
use std::io::{self, ErrorKind, IoSlice, Read, Write};
use std::net::Shutdown;
use std::sync::Arc;
use std::task::{Context, Poll, Waker};

/// One end of a connection. Dropping it closes the connection.
#[derive(Default)]
pub struct Pipe {
    input: Arc<Mutex<Buffer>>,
    output: Arc<Mutex<Buffer>>,
    /// Counts a server's end as an open socket.
    pub(crate) guard: Option<SocketGuard>,
}

#[derive(Default)]
struct Buffer {
    bytes: VecDeque<u8>,
    is_closed: bool,
    reader: Option<Waker>,
}

impl Buffer {
    fn is_readable(&self) -> bool {
        self.is_closed || !self.bytes.is_empty()
    }

    fn wake(&mut self) {
        if let Some(reader) = self.reader.take() {
            reader.wake();
        }
    }

    fn close(&mut self) {
        self.is_closed = true;
        self.wake();
    }
}

impl Pipe {
    /// Returns a handle to the other end.
    pub(crate) fn opposite(&self) -> Pipe {
        Pipe {
            input: self.output.clone(),
            output: self.input.clone(),
            guard: None,
        }
    }

    /// Waits for input and appends it to `buffer`. Returns `None` at the end of the stream.
    pub async fn receive(&self, buffer: &mut Vec<u8>) -> Option<()> {
        poll_fn(|context| self.poll_readable(context)).await;
        let length = buffer.len();
        buffer.extend(self.input.lock().bytes.drain(..));
        (buffer.len() > length).then_some(())
    }
}

impl Drop for Pipe {
    fn drop(&mut self) {
        self.shutdown(Shutdown::Both);
    }
}

impl Stream for Pipe {
    fn try_read(&self, buffer: &mut Vec<u8>) -> io::Result<usize> {
        let mut input = self.input.lock();
        if !input.is_readable() {
            return Err(ErrorKind::WouldBlock.into());
        }
        let count = input.bytes.len().min(buffer.capacity() - buffer.len());
        buffer.extend_from_slice(&input.bytes.make_contiguous()[..count]);
        input.bytes.drain(..count);
        Ok(count)
    }

    fn try_write(&self, slices: &[IoSlice<'_>]) -> io::Result<usize> {
        let mut output = self.output.lock();
        if output.is_closed {
            return Err(ErrorKind::BrokenPipe.into());
        }
        output.wake();
        output.bytes.write_vectored(slices)
    }

    fn poll_readable(&self, context: &mut Context<'_>) -> Poll<()> {
        let mut input = self.input.lock();
        if input.is_readable() {
            return Poll::Ready(());
        }
        input.reader = Some(context.waker().clone());
        Poll::Pending
    }

    fn poll_writable(&self, _: &mut Context<'_>) -> Poll<()> {
        Poll::Ready(())
    }

    fn shutdown(&self, how: Shutdown) {
        if how != Shutdown::Write {
            self.input.lock().close();
        }
        if how != Shutdown::Read {
            self.output.lock().close();
        }
    }
}

/// Runs the simulation until there is input. Tasks must use [`Pipe::receive`] instead.
impl Read for Pipe {
    fn read(&mut self, buffer: &mut [u8]) -> io::Result<usize> {
        if !executor::run_until(DEFAULT_TIMEOUT, || self.input.lock().is_readable()) {
            return Err(ErrorKind::TimedOut.into());
        }
        self.input.lock().bytes.read(buffer)
    }
}

impl Write for Pipe {
    fn write(&mut self, bytes: &[u8]) -> io::Result<usize> {
        self.try_write(&[IoSlice::new(bytes)])
    }

    fn flush(&mut self) -> io::Result<()> {
        Ok(())
    }
}

impl Transport for Pipe {}
