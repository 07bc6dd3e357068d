//! A socket whose futures run on a dedicated thread that blocks in `poll(2)`.
//!
//! The async runtime's reactor is not used, because it belongs to the thread that serves clients.
//! That thread would be woken for every database response and every new timeout.

use super::url::Host;
use hubbub_shared::clock;
use rustix::event::{self, PollFd, PollFlags, Timespec};
use socket2::{Domain, SockAddr, TcpKeepalive, Type};
use std::io::{self, Read, Write};
use std::net::{Shutdown, TcpStream, ToSocketAddrs};
use std::pin::{Pin, pin};
use std::sync::Arc;
use std::sync::atomic::AtomicBool;
use std::sync::atomic::Ordering::Relaxed;
use std::task::{Context, Poll, Wake, Waker, ready};
use std::time::{Duration, Instant};
use tokio::io::{AsyncRead, AsyncWrite, ReadBuf};

/// The idle time after which TCP keepalive probes start.
const KEEPALIVE: Duration = Duration::from_secs(10);

/// A connection to PostgreSQL. Clones share it.
///
/// It registers no waker, so its I/O makes progress only within [`PgSocket::block_on`].
#[derive(Clone)]
pub(super) struct PgSocket(Arc<SocketState>);

struct SocketState {
    socket: socket2::Socket,
    /// Whether a read or a write has returned `WouldBlock` since the last wait.
    wants_read: AtomicBool,
    wants_write: AtomicBool,
    /// Whether the future has woken itself and must be polled again before waiting.
    is_woken: AtomicBool,
}

impl Wake for SocketState {
    fn wake(self: Arc<Self>) {
        self.is_woken.store(true, Relaxed);
    }
}

impl PgSocket {
    /// Connects to the first reachable address of `host`. `timeout` is divided among the addresses.
    pub(super) fn connect(host: &Host, timeout: Duration) -> io::Result<PgSocket> {
        let socket = match host {
            Host::Unix(dir, port) => {
                let socket = socket2::Socket::new(Domain::UNIX, Type::STREAM, None)?;
                // Connect in non-blocking mode, so that a full backlog fails instead of blocking.
                socket.set_nonblocking(true)?;
                socket.connect(&SockAddr::unix(dir.join(format!(".s.PGSQL.{port}")))?)?;
                socket
            }
            Host::Tcp(name, port, None) => connect_tcp((name.as_str(), *port), timeout)?,
            Host::Tcp(_, port, Some(address)) => connect_tcp((*address, *port), timeout)?,
        };
        let [wants_read, wants_write, is_woken] = [false; 3].map(AtomicBool::new);
        Ok(Self(Arc::new(SocketState {
            socket,
            wants_read,
            wants_write,
            is_woken,
        })))
    }

    /// Runs a future that waits only on this socket. Returns `None` if it is not ready after
    /// `timeout`. The socket is polled at least once.
    pub(super) fn block_on<T>(
        &self,
        timeout: Duration,
        future: impl Future<Output = T>,
    ) -> Option<T> {
        let deadline = clock::now() + timeout;
        let waker = Waker::from(self.0.clone());
        let mut future = pin!(future);
        loop {
            if let Poll::Ready(output) = future.as_mut().poll(&mut Context::from_waker(&waker)) {
                return Some(output);
            }
            if !self.0.is_woken.swap(false, Relaxed) && !self.wait(deadline) {
                return None;
            }
        }
    }

    /// Waits until a blocked read or write may succeed. Returns `false` if the deadline comes
    /// first.
    fn wait(&self, deadline: Instant) -> bool {
        let state = &*self.0;
        let mut interest = PollFlags::empty();
        interest.set(PollFlags::IN, state.wants_read.load(Relaxed));
        interest.set(PollFlags::OUT, state.wants_write.load(Relaxed));

        let timeout = Timespec::try_from(deadline.saturating_duration_since(clock::now())).ok();
        if interest.is_empty()
            || event::poll(
                &mut [PollFd::new(&state.socket, interest)],
                timeout.as_ref(),
            ) == Ok(0)
        {
            return false;
        }
        // After an error such as `EINTR`, the I/O is simply tried again.
        state.wants_read.store(false, Relaxed);
        state.wants_write.store(false, Relaxed);
        true
    }
}

fn connect_tcp(host: impl ToSocketAddrs, timeout: Duration) -> io::Result<socket2::Socket> {
    let no_address = io::Error::new(io::ErrorKind::NotFound, "the host has no address");
    let mut connected = Err(no_address);
    let addrs: Vec<_> = host.to_socket_addrs()?.collect();
    for addr in &addrs {
        connected =
            connected.or_else(|_| TcpStream::connect_timeout(addr, timeout / addrs.len() as u32));
    }
    let socket = socket2::Socket::from(connected?);
    socket.set_nonblocking(true)?;
    socket.set_tcp_nodelay(true)?;
    let keepalive = TcpKeepalive::new().with_time(KEEPALIVE);
    socket.set_tcp_keepalive(&keepalive.with_interval(KEEPALIVE / 3))?;
    Ok(socket)
}

/// Tries a non-blocking I/O operation. Skips it if it has already returned `WouldBlock` since the
/// last [`PgSocket::wait`].
fn try_io(
    is_blocked: &AtomicBool,
    operation: impl FnOnce() -> io::Result<usize>,
) -> Poll<io::Result<usize>> {
    if is_blocked.load(Relaxed) {
        return Poll::Pending;
    }
    match operation() {
        Err(error) if error.kind() == io::ErrorKind::WouldBlock => {
            is_blocked.store(true, Relaxed);
            Poll::Pending
        }
        result => Poll::Ready(result),
    }
}

impl AsyncRead for PgSocket {
    fn poll_read(
        self: Pin<&mut Self>,
        _: &mut Context<'_>,
        buffer: &mut ReadBuf<'_>,
    ) -> Poll<io::Result<()>> {
        let len = ready!(try_io(&self.0.wants_read, || (&self.0.socket)
            .read(buffer.initialize_unfilled())))?;
        buffer.advance(len);
        Poll::Ready(Ok(()))
    }
}

impl AsyncWrite for PgSocket {
    fn poll_write(
        self: Pin<&mut Self>,
        _: &mut Context<'_>,
        bytes: &[u8],
    ) -> Poll<io::Result<usize>> {
        try_io(&self.0.wants_write, || (&self.0.socket).write(bytes))
    }

    fn poll_flush(self: Pin<&mut Self>, _: &mut Context<'_>) -> Poll<io::Result<()>> {
        Poll::Ready(Ok(()))
    }

    fn poll_shutdown(self: Pin<&mut Self>, _: &mut Context<'_>) -> Poll<io::Result<()>> {
        Poll::Ready(self.0.socket.shutdown(Shutdown::Write))
    }
}
