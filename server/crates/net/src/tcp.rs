//! The TCP implementation of [`Stream`], and a counter of open client sockets.

use crate::rt::{ReadWaiter, Socket};
use event_listener::Event;
use hubbub_broker::Stream;
use rustix::buffer::spare_capacity;
use std::io::{self, ErrorKind, IoSlice, Write};
use std::net::{Shutdown, SocketAddr};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::task::{Context, Poll};

/// A TCP connection.
pub struct Tcp {
    // Field order matters: the socket must be closed before it is counted as closed.
    socket: Socket,
    _guard: Option<SocketGuard>,
    readable: ReadWaiter,
    /// Whether a read or write has failed. The kernel reports a reset only once.
    has_failed: AtomicBool,
    is_proxied: bool,
}

impl Tcp {
    /// Wraps a socket. `guard` is held until the connection is dropped.
    pub fn new(socket: Socket, guard: Option<SocketGuard>) -> Tcp {
        Tcp {
            socket,
            _guard: guard,
            readable: ReadWaiter::default(),
            has_failed: AtomicBool::new(false),
            is_proxied: false,
        }
    }

    /// Marks the connection as relayed with the PROXY protocol.
    pub(crate) fn proxied(mut self) -> Tcp {
        self.is_proxied = true;
        self
    }

    /// Returns the next byte without consuming it, or `None` at EOF.
    pub(crate) fn peek(&self) -> io::Result<Option<u8>> {
        let mut first = [0];
        let length = self.socket.get_ref().peek(&mut first)?;
        Ok((length > 0).then_some(first[0]))
    }

    /// Returns the local address of the connection.
    pub(crate) fn local_addr(&self) -> io::Result<SocketAddr> {
        self.socket.get_ref().local_addr()
    }

    fn record_error(&self, error: &io::Error) {
        if !matches!(error.kind(), ErrorKind::WouldBlock | ErrorKind::Interrupted) {
            self.has_failed.store(true, Ordering::Relaxed);
        }
    }
}

impl Stream for Tcp {
    fn try_read(&self, buffer: &mut Vec<u8>) -> io::Result<usize> {
        let result = rustix::io::read(&self.socket, spare_capacity(buffer));
        result
            .map_err(io::Error::from)
            .inspect_err(|error| self.record_error(error))
    }

    fn try_write(&self, slices: &[IoSlice<'_>]) -> io::Result<usize> {
        let result = match slices {
            [slice] => self.socket.get_ref().write(slice),
            slices => self.socket.get_ref().write_vectored(slices),
        };
        result.inspect_err(|error| self.record_error(error))
    }

    fn poll_readable(&self, context: &mut Context<'_>) -> Poll<()> {
        self.readable.poll(&self.socket, context)
    }

    fn poll_writable(&self, context: &mut Context<'_>) -> Poll<()> {
        self.socket.poll_writable(context).map(|_| ())
    }

    fn shutdown(&self, how: Shutdown) {
        let _ = self.socket.get_ref().shutdown(how);
    }

    fn is_reset(&self) -> bool {
        if let Ok(Some(error)) = self.socket.get_ref().take_error() {
            self.record_error(&error);
        }
        self.has_failed.load(Ordering::Relaxed)
    }

    fn is_proxied(&self) -> bool {
        self.is_proxied
    }

    fn quick_ack(&self) {
        #[cfg(target_os = "linux")]
        let _ = socket2::SockRef::from(self.socket.get_ref()).set_tcp_quickack(true);
    }
}

/// Counts open client sockets, including those of connections that are closing.
#[derive(Default)]
pub struct SocketCounter {
    open: AtomicU64,
    /// Notified when a socket is closed.
    pub closed: Event,
}

/// Counts as one open socket until it is dropped.
pub struct SocketGuard(Arc<SocketCounter>);

impl SocketCounter {
    /// Returns the number of open sockets.
    pub fn count(&self) -> u64 {
        self.open.load(Ordering::Acquire)
    }

    /// Counts a socket as open until the returned guard is dropped.
    pub fn register(self: &Arc<Self>) -> SocketGuard {
        self.open.fetch_add(1, Ordering::AcqRel);
        SocketGuard(self.clone())
    }
}

impl Drop for SocketGuard {
    fn drop(&mut self) {
        self.0.open.fetch_sub(1, Ordering::AcqRel);
        self.0.closed.notify(usize::MAX);
    }
}
