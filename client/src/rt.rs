//! The border to the async runtime. Sockets, tasks and timers of async-std are used only through this file, so
//! another runtime would be a change of this file only.

use std::future::Future;
use std::io;
use std::time::Duration;

pub(crate) use async_std::net::TcpStream;
pub(crate) use async_std::task::{sleep, spawn, spawn_blocking, yield_now, JoinHandle};

/// Connects to `HOST:DEFAULT_PORT`, trying all addresses of the host. Small writes are sent at once, because they are
/// already collected before they reach the socket.
pub(crate) async fn connect(addr: &str) -> io::Result<TcpStream> {
    let stream = TcpStream::connect(addr).await?;
    stream.set_nodelay(true)?;
    Ok(stream)
}

/// The result of a future, or `None` after the timeout.
pub(crate) async fn timeout<F: Future>(duration: Duration, future: F) -> Option<F::Output> {
    async_std::future::timeout(duration, future).await.ok()
}
