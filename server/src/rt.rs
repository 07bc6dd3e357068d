//! The border to the async runtime. Everything that the server uses from async-std and async-io comes through this
//! file, so another runtime would be a change of this file only.

#![allow(clippy::disallowed_types, clippy::disallowed_methods)] // the only place where they are allowed

use std::future::Future;
use std::io;
use std::io::Write;
use std::net::{SocketAddr, TcpListener, TcpStream, ToSocketAddrs, UdpSocket};
use std::os::unix::net::UnixStream;
use std::pin::Pin;
use std::sync::OnceLock;
use std::task::{ready, Context, Poll};
use std::time::{Duration, Instant};

/// A non-blocking TCP connection.
pub type Socket = async_io::Async<TcpStream>;
/// A non-blocking listening socket.
pub type Acceptor = async_io::Async<TcpListener>;
/// A non-blocking UDP socket.
pub type DatagramSocket = async_io::Async<UdpSocket>;

/// A fair mutex that may be held across an `await`.
pub type Mutex<T> = async_std::sync::Mutex<T>;

/// Starts a detached task.
pub fn spawn(future: impl Future<Output = ()> + Send + 'static) {
    // Dropping the handle detaches the task.
    drop(async_std::task::spawn(future));
}

/// Runs a future on the executor's threads and blocks until it is done. The future must not run on the calling
/// thread: that thread would poll the reactor, and hand every readiness event to another thread.
pub fn run<T: Send + 'static>(future: impl Future<Output = T> + Send + 'static) -> T {
    futures::executor::block_on(async_std::task::spawn(future))
}

/// Opens a TCP connection.
pub async fn connect(addr: SocketAddr) -> io::Result<Socket> {
    Socket::connect(addr).await
}

/// Resolves a host and port.
pub async fn resolve(host_and_port: String) -> io::Result<Vec<SocketAddr>> {
    unblock(move || host_and_port.to_socket_addrs().map(Iterator::collect)).await
}

/// Runs blocking work on a thread for that purpose.
pub async fn unblock<T: Send + 'static>(work: impl FnOnce() -> T + Send + 'static) -> T {
    async_std::task::spawn_blocking(work).await
}

/// Frees a large value on a thread for blocking work.
pub fn drop_in_background(value: impl Send + 'static) {
    drop(async_std::task::spawn_blocking(move || drop(value)));
}

/// Sleeps.
pub async fn sleep(duration: Duration) {
    async_io::Timer::after(duration).await;
}

/// Lets all other ready tasks run first, including those whose sockets are ready: it waits for a socket that is
/// always readable, which takes one turn of the reactor. (A plain yield lets only tasks run that are already awake,
/// and a timer of zero length does not wait at all.)
pub async fn yield_now() {
    type Pair = (async_io::Async<UnixStream>, UnixStream);
    static ALWAYS_READABLE: OnceLock<Option<Pair>> = OnceLock::new();
    let pair = ALWAYS_READABLE.get_or_init(|| {
        let (reader, mut writer) = UnixStream::pair().ok()?;
        writer.write_all(&[0]).ok()?;
        Some((async_io::Async::new(reader).ok()?, writer))
    });
    match pair {
        Some((readable, _)) => drop(readable.readable().await),
        None => async_std::task::yield_now().await,
    }
}

/// Waits until a task may do its next piece of long work, of about a millisecond. All long work on this server takes
/// turns: after some pieces, everything that is ready runs first, however many tasks have long work.
pub async fn acquire_time_slice() {
    /// How long pieces run one after the other. It delays everybody else. A guess.
    const YIELD_INTERVAL: Duration = Duration::from_millis(5);
    /// When the other tasks had their last turn.
    static LAST_YIELD: OnceLock<async_std::sync::Mutex<Instant>> = OnceLock::new();
    let last_yield = LAST_YIELD.get_or_init(|| async_std::sync::Mutex::new(Instant::now()));
    let mut last_yield = last_yield.lock().await;
    if last_yield.elapsed() >= YIELD_INTERVAL {
        yield_now().await;
        *last_yield = Instant::now();
    }
}

/// A timer for a deadline that moves on all the time. To set a timer wakes the reactor, so this one is set again only when
/// it has rung too early, or would ring too late.
#[derive(Default)]
pub struct LazyTimer(Option<Box<(Instant, async_io::Timer)>>);

impl LazyTimer {
    /// Ready when the deadline has come.
    pub fn poll(&mut self, deadline: Option<Instant>, context: &mut Context<'_>) -> Poll<()> {
        let Some(deadline) = deadline else {
            self.0 = None;
            return Poll::Pending;
        };
        loop {
            self.0.take_if(|armed| armed.0 > deadline);
            let (at, timer) =
                &mut **self.0.get_or_insert_with(|| Box::new((deadline, async_io::Timer::at(deadline))));
            ready!(Pin::new(timer).poll(context));
            let is_due = *at == deadline;
            self.0 = None;
            if is_due {
                return Poll::Ready(());
            }
        }
    }
}

/// Waits for a future until a deadline; `None` if the deadline came first.
pub async fn timeout_at<T>(deadline: Instant, future: impl Future<Output = T>) -> Option<T> {
    let future = std::pin::pin!(future);
    match futures::future::select(future, async_io::Timer::at(deadline)).await {
        futures::future::Either::Left((value, _)) => Some(value),
        futures::future::Either::Right(_) => None,
    }
}
